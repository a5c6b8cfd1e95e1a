//! Matches request cookies against a site's list of cookies that do not affect the response.
//!
//! Most browser hits run this check, so it makes a single pass.
//! proxy/audience_check.zig uses the result. The list is in
//! neuro/engine/http/proxying.py.

const std = @import("std");
const char_scan = @import("../http/char_scan.zig");
const wildcard = @import("wildcard.zig");
const Headers = @import("../http/headers.zig").Headers;
const Request = @import("../http/request_semantics.zig").Request;

const Name = struct {
    /// The first 8 bytes as a big-endian integer, which decides most comparisons.
    start: u64,
    text: []const u8,
    /// Whether this matches any name that starts with `text`.
    is_prefix: bool = false,

    fn of(text: []const u8) Name {
        var start: u64 = 0;
        for (text[0..@min(text.len, 8)], 0..) |byte, at| {
            start |= @as(u64, byte) << @intCast(56 - 8 * at);
        }
        return .{ .start = start, .text = text };
    }
};

pub const IgnoredCookies = struct {
    names: []const Name = &.{},
    /// Patterns with a "*" before their last byte. They are rare, and tried one by one.
    wildcards: []const wildcard.Pattern = &.{},

    /// Build the matcher from names and prefixes (ending in "*"). They must be sorted, and none may
    /// cover another. Patterns with an inner "*" come last.
    pub fn init(
        memory: std.mem.Allocator,
        patterns: []const []const u8,
    ) error{OutOfMemory}!IgnoredCookies {
        const count = for (patterns, 0..) |pattern, index| {
            if (std.mem.indexOfScalar(u8, pattern[0..pattern.len -| 1], '*') != null) break index;
        } else patterns.len;
        const names = try memory.alloc(Name, count);
        for (patterns[0..count], names) |pattern, *name| {
            const is_prefix = std.mem.endsWith(u8, pattern, "*");
            name.* = .of(pattern[0 .. pattern.len - @intFromBool(is_prefix)]);
            name.is_prefix = is_prefix;
        }
        const wildcards = try memory.alloc(wildcard.Pattern, patterns.len - count);
        for (patterns[count..], wildcards) |text, *pattern| pattern.* = try .init(memory, text);
        return .{ .names = names, .wildcards = wildcards };
    }

    pub const Wire = []const []const u8;
    pub const fromWire = init;

    /// Whether all of the request's cookies are ignored, so that it has no session cookie.
    pub fn areAllOf(self: IgnoredCookies, request: *const Request) bool {
        var lines = request.values(.cookie);
        while (lines.next()) |line| {
            if (!self.areAllIn(line)) return false;
        }
        return true;
    }

    /// Like `areAllOf`, for a list of headers.
    pub fn areAllAmong(self: IgnoredCookies, request: Headers) bool {
        for (request.lines) |line| {
            if (line.is("cookie") and !self.areAllIn(line.value)) return false;
        }
        return true;
    }

    /// Like `areAllOf`, for one Cookie value.
    pub fn areAllIn(self: IgnoredCookies, line: []const u8) bool {
        var at: usize = 0;
        while (at < line.len) : (at += 1) {
            if (line[at] == ';' or line[at] == ' ' or line[at] == '\t') continue;
            const start = at;
            while (at < line.len and line[at] != '=' and line[at] != ';') at += 1;
            const has_value = at < line.len and line[at] == '=';
            const cookie_name = if (has_value) line[start..at] else char_scan.trim(line[start..at]);
            if (!self.has(cookie_name)) {
                return false;
            }
            at = char_scan.cookieEnd(line, at);
            // Some servers start a new cookie after a character that is invalid in a value.
            while (at < line.len and line[at] != ';') : (at += 1) {
                if (line[at] == '=') return false;
            }
        }
        return true;
    }

    /// Whether a cookie name is ignored. Only the last entry that sorts at or before it can match.
    pub fn has(self: IgnoredCookies, text: []const u8) bool {
        const start = Name.of(text).start;
        var behind = self.countUpTo(start);
        while (behind > 0) : (behind -= 1) {
            const name = &self.names[behind - 1];
            if (std.mem.startsWith(u8, text, name.text) and
                (name.is_prefix or text.len == name.text.len))
            {
                return true;
            }
            if (name.start != start) break;
        }
        return wildcard.matchesAny(self.wildcards, .exact, text);
    }

    fn countUpTo(self: IgnoredCookies, start: u64) usize {
        if (self.names.len == 0) return 0;
        var low: usize = 0;
        var count = self.names.len;
        while (count > 1) {
            const half = count / 2;
            low = if (self.names[low + half].start <= start) low + half else low;
            count -= half;
        }
        return low + @intFromBool(self.names[low].start <= start);
    }
};

const testing = std.testing;

test "cookies match by name or prefix" {
    const patterns = [_][]const u8{
        "CookieConsent",
        "CookieConsentBulk-*",
        "CookieControl",
        "_ga",
        "_ga_*",
        "_pk_*",
    };
    const ignored = try IgnoredCookies.init(testing.allocator, &patterns);
    defer testing.allocator.free(ignored.names);
    for ([_][]const u8{
        "CookieConsent",
        "CookieConsentBulk-1",
        "CookieControl",
        "_ga",
        "_ga_",
        "_ga_1",
        "_pk_id.1.2",
    }) |name| {
        try testing.expect(ignored.has(name));
    }
    for ([_][]const u8{
        "",
        "A",
        "_",
        "_g",
        "_gat",
        "_ga-1",
        "_pk",
        "_pl_",
        "session",
        "cookieconsent",
        "CookieCo",
        "CookieConsentB",
    }) |name| {
        try testing.expect(!ignored.has(name));
    }
    try testing.expect(!(IgnoredCookies{}).has("_ga"));
    const all = try IgnoredCookies.init(testing.allocator, &.{"*"});
    defer testing.allocator.free(all.names);
    try testing.expect(all.has("session"));
}

fn areAllInReference(ignored: IgnoredCookies, line: []const u8) bool {
    var pairs = std.mem.splitScalar(u8, line, ';');
    while (pairs.next()) |pair| {
        const text = char_scan.trim(pair);
        const end = std.mem.indexOfScalar(u8, text, '=') orelse text.len;
        if (text.len > 0 and !ignored.has(text[0..end])) return false;
        var is_odd = false;
        for (text[end..]) |letter| switch (letter) {
            '=' => if (is_odd) return false,
            0x21, 0x23...0x2b, 0x2d...0x3a, 0x3c, 0x3e...0x5b, 0x5d...0x7e => {},
            else => is_odd = true,
        };
    }
    return true;
}

test "the single-pass check matches the reference implementation" {
    const ignored = try IgnoredCookies.init(testing.allocator, &.{ "a", "b*" });
    defer testing.allocator.free(ignored.names);
    const pieces = [_][]const u8{
        "a",
        "a=",
        "; a=",
        "; b",
        "c",
        "=",
        ";",
        " ",
        "\t",
        "0123456789",
    };
    var generator = std.Random.DefaultPrng.init(3);
    const random = generator.random();
    var ignored_count: usize = 0;
    for (0..200_000) |_| {
        var storage: [100]u8 = undefined;
        var line = std.ArrayList(u8).initBuffer(&storage);
        for (0..random.uintAtMost(usize, 10)) |_| {
            const choice = random.uintAtMost(usize, pieces.len);
            const piece: []const u8 = if (choice < pieces.len)
                pieces[choice]
            else
                &.{random.int(u8)};
            line.appendSliceAssumeCapacity(piece);
        }
        const expected = areAllInReference(ignored, line.items);
        try testing.expectEqual(expected, ignored.areAllIn(line.items));
        ignored_count += @intFromBool(expected);
    }
    try testing.expect(ignored_count > 20_000 and ignored_count < 180_000);
}
