//! Which cookies say nothing about whom a response is for.
//!
//! Owns: a site's list of their names, and the one look at a request's cookies, which most hits of browsers pay for.
//! Never: the names themselves, or what follows for an answer (proxy/shareability.zig). Python's twin is
//! neuro/http/proxying/ignored_cookies.py.

const std = @import("std");
const scan = @import("../http/scan.zig");
const Request = @import("../http/request.zig").Request;

const Name = struct {
    /// The first eight bytes as a number in the order of texts: most comparisons need no more.
    start: u64,
    text: []const u8,
    /// Stands for any name that begins so.
    is_open: bool = false,

    fn of(text: []const u8) Name {
        var start: u64 = 0;
        for (text[0..@min(text.len, 8)], 0..) |byte, at| start |= @as(u64, byte) << @intCast(56 - 8 * at);
        return .{ .start = start, .text = text };
    }
};

pub const Harmless = struct {
    names: []const Name = &.{},
    /// Patterns with a "*" before their last byte. They are rare, and tried one by one.
    wildcards: []const []const u8 = &.{},

    /// Names, and beginnings of names with a "*" at their end; sorted, and none is covered by another one.
    /// Patterns with an inner "*" come last.
    pub fn init(memory: std.mem.Allocator, patterns: []const []const u8) error{OutOfMemory}!Harmless {
        const count = for (patterns, 0..) |pattern, index| {
            if (std.mem.indexOfScalar(u8, pattern[0..pattern.len -| 1], '*') != null) break index;
        } else patterns.len;
        const names = try memory.alloc(Name, count);
        for (patterns[0..count], names) |pattern, *name| {
            const is_open = std.mem.endsWith(u8, pattern, "*");
            name.* = .of(pattern[0 .. pattern.len - @intFromBool(is_open)]);
            name.is_open = is_open;
        }
        return .{ .names = names, .wildcards = patterns[count..] };
    }

    /// Whether none of a request's cookies may mean a person.
    pub fn areAllOf(self: Harmless, request: *const Request) bool {
        var lines = request.values(.cookie);
        while (lines.next()) |line| if (!self.areAllIn(line)) return false;
        return true;
    }

    fn areAllIn(self: Harmless, line: []const u8) bool {
        var at: usize = 0;
        while (at < line.len) : (at += 1) {
            if (line[at] == ';' or line[at] == ' ' or line[at] == '\t') continue;
            const start = at;
            while (at < line.len and line[at] != '=' and line[at] != ';') at += 1;
            const has_value = at < line.len and line[at] == '=';
            if (!self.has(if (has_value) line[start..at] else scan.trim(line[start..at]))) return false;
            at = scan.cookieEnd(line, at);
            // Behind a letter that no cookie has some servers find another cookie.
            while (at < line.len and line[at] != ';') : (at += 1) if (line[at] == '=') return false;
        }
        return true;
    }

    /// It can only be the last one that does not stand behind it.
    fn has(self: Harmless, text: []const u8) bool {
        const start = Name.of(text).start;
        var behind = self.countUpTo(start);
        while (behind > 0) : (behind -= 1) {
            const name = &self.names[behind - 1];
            if (std.mem.startsWith(u8, text, name.text) and (name.is_open or text.len == name.text.len)) return true;
            if (name.start != start) break;
        }
        for (self.wildcards) |pattern| if (matchesWildcard(pattern, text)) return true;
        return false;
    }

    fn countUpTo(self: Harmless, start: u64) usize {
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

/// Whether a pattern with at least one "*" matches all of `name`, case-sensitively.
/// Mirrored in neuro/http/proxying/name_patterns.py.
fn matchesWildcard(pattern: []const u8, name: []const u8) bool {
    var parts = std.mem.splitScalar(u8, pattern, '*');
    const first = parts.first();
    if (!std.mem.startsWith(u8, name, first)) return false;
    var rest = name[first.len..];
    while (parts.next()) |part| {
        if (parts.peek() == null) return std.mem.endsWith(u8, rest, part);
        rest = rest[(std.mem.indexOf(u8, rest, part) orelse return false) + part.len ..];
    }
    return false;
}

const testing = std.testing;

test "a cookie is found by its name or by how that begins" {
    const patterns = [_][]const u8{ "CookieConsent", "CookieConsentBulk-*", "CookieControl", "_ga", "_ga_*", "_pk_*" };
    const harmless = try Harmless.init(testing.allocator, &patterns);
    defer testing.allocator.free(harmless.names);
    for ([_][]const u8{ "CookieConsent", "CookieConsentBulk-1", "CookieControl", "_ga", "_ga_", "_ga_1", "_pk_id.1.2" }) |name| {
        try testing.expect(harmless.has(name));
    }
    for ([_][]const u8{ "", "A", "_", "_g", "_gat", "_ga-1", "_pk", "_pl_", "session", "cookieconsent", "CookieCo", "CookieConsentB" }) |name| {
        try testing.expect(!harmless.has(name));
    }
    try testing.expect(!(Harmless{}).has("_ga"));
    const all = try Harmless.init(testing.allocator, &.{"*"});
    defer testing.allocator.free(all.names);
    try testing.expect(all.has("session"));
}

fn areAllInPlainly(harmless: Harmless, line: []const u8) bool {
    var pairs = std.mem.splitScalar(u8, line, ';');
    while (pairs.next()) |pair| {
        const text = scan.trim(pair);
        const end = std.mem.indexOfScalar(u8, text, '=') orelse text.len;
        if (text.len > 0 and !harmless.has(text[0..end])) return false;
        var is_odd = false;
        for (text[end..]) |letter| switch (letter) {
            '=' => if (is_odd) return false,
            0x21, 0x23...0x2b, 0x2d...0x3a, 0x3c, 0x3e...0x5b, 0x5d...0x7e => {},
            else => is_odd = true,
        };
    }
    return true;
}

test "one pass over a line says what a look at each of its cookies says" {
    const harmless = try Harmless.init(testing.allocator, &.{ "a", "b*" });
    defer testing.allocator.free(harmless.names);
    const pieces = [_][]const u8{ "a", "a=", "; a=", "; b", "c", "=", ";", " ", "\t", "0123456789" };
    var generator = std.Random.DefaultPrng.init(3);
    const random = generator.random();
    var harmless_count: usize = 0;
    for (0..200_000) |_| {
        var room: [100]u8 = undefined;
        var line = std.ArrayList(u8).initBuffer(&room);
        for (0..random.uintAtMost(usize, 10)) |_| {
            const choice = random.uintAtMost(usize, pieces.len);
            line.appendSliceAssumeCapacity(if (choice < pieces.len) pieces[choice] else &.{random.int(u8)});
        }
        const expected = areAllInPlainly(harmless, line.items);
        try testing.expectEqual(expected, harmless.areAllIn(line.items));
        harmless_count += @intFromBool(expected);
    }
    try testing.expect(harmless_count > 20_000 and harmless_count < 180_000);
}
