//! The headers and cookies that keep a response out of the cache, and the setting that helps.
//!
//! A cause is `KIND:NAME`, such as `header:x-app-version`, and never contains a value. Clients
//! choose the names, so their number, length and characters are limited. A list of causes is
//! separated by commas. `ctl explain` calls this module through neuro/telemetry/miss_causes.py.

const std = @import("std");
const name_words = @import("../http/proxying/name_words.zig");
const containsAny = name_words.containsAny;
const containsPair = name_words.containsPair;
const isAny = name_words.isAny;
const mayBeCredential = name_words.mayBeCredential;
const Scratch = @import("../http/scratch.zig").Scratch;

const count_max = 8;
/// Enough for WordPress, whose cookie names end in a hash.
const cause_bytes_max = 96;

const Names = []const []const u8;

pub const List = struct {
    buffer: [count_max * (cause_bytes_max + "?,".len)]u8 = undefined,
    length: usize = 0,
    count: usize = 0,

    pub fn text(self: *const List) []const u8 {
        return self.buffer[0..self.length -| 1];
    }

    /// Add the causes behind a reason code. `request` has the lines of
    /// rules/origin/miss_causes.zig, and `response` the origin's header lines.
    pub fn collect(
        self: *List,
        reason: []const u8,
        request: []const u8,
        response: []const u8,
    ) void {
        var lines = std.mem.tokenizeScalar(u8, request, '\n');
        while (lines.next()) |line| {
            const kind, const name = cut(line, ':');
            self.add(kind, name);
        }
        const is_vary = isAny(reason, &.{ "vary-star", "vary-names", "vary-values", "vary-miss" });
        if (!is_vary and !isAny(reason, &.{ "set-cookie", "private", "no-store" })) return;
        lines = std.mem.tokenizeScalar(u8, response, '\n');
        while (lines.next()) |line| {
            const name, const value = cut(std.mem.trimEnd(u8, line, "\r"), ':');
            if (isAny(name, &.{"set-cookie"}) and isAny(reason, &.{"set-cookie"})) {
                const pair = std.mem.trim(u8, std.mem.sliceTo(value, ';'), " \t");
                const cookie, const content = cut(pair, '=');
                self.add("set-cookie", if (std.mem.allEqual(u8, content, '=')) "" else cookie);
            } else if (is_vary and isAny(name, &.{"vary"})) {
                var members = std.mem.tokenizeAny(u8, value, ", \t");
                while (members.next()) |member| {
                    if (!isAny(member, &.{"accept-encoding"})) self.add("vary", member);
                }
            } else if (isAny(name, directive_headers) and containsAny(value, &.{reason})) {
                self.add("response-header", name);
            }
        }
    }

    /// Append a cause unless it is present. `?` stands for whatever is omitted from its name.
    fn add(self: *List, kind: []const u8, name: []const u8) void {
        if (self.count == count_max or !isAny(kind, kinds)) return;
        var cause = std.ArrayList(u8).initBuffer(self.buffer[self.length..]);
        cause.appendSliceAssumeCapacity(kind);
        cause.appendAssumeCapacity(':');
        const shown = name[0..@min(name.len, cause_bytes_max - cause.items.len)];
        const is_cookie = std.mem.endsWith(u8, kind, "cookie");
        const is_vary_star = isAny(kind, &.{"vary"}) and isAny(name, &.{"*"});
        for (shown) |byte| cause.appendAssumeCapacity(switch (byte) {
            'A'...'Z' => if (is_cookie) byte else std.ascii.toLower(byte),
            'a'...'z', '0'...'9', '_', '.', '-' => byte,
            else => if (is_vary_star) '*' else '?',
        });
        if (name.len == 0 or shown.len < name.len) cause.appendAssumeCapacity('?');
        if (has(self.text(), cause.items)) return;
        cause.appendAssumeCapacity(',');
        self.length += cause.items.len;
        self.count += 1;
    }
};

const directive_headers: Names = &.{ "cache-control", "cdn-cache-control", "surrogate-control" };
const kinds: Names = &.{
    "header", "cookie", "session-cookie", "set-cookie", "vary", "response-header",
};

/// Return the result of `List.collect`.
pub fn list(
    scratch: *Scratch,
    reason: []const u8,
    request: []const u8,
    response: []const u8,
) Scratch.Error![]const u8 {
    var causes = List{};
    causes.collect(reason, request, response);
    return try scratch.concat(&.{causes.text()});
}

// ---------------------------------------------------------------- suggestions

pub const Suggestion = struct {
    /// When the change is appropriate.
    text: []const u8,
    /// The TOML lines to add to the site.
    lines: []const u8,
};

/// The current values in `[site.key]`, with which a suggested list starts.
pub const Key = struct {
    headers: Names = &.{},
    ignored_headers: Names = &.{},
    cookies: Names = &.{},
};

/// Suggest the setting that removes `causes` for the path pattern `path`. Returns null if the
/// origin or a rule excludes the response on purpose, or if no setting is likely to be safe.
pub fn suggest(
    scratch: *Scratch,
    path: []const u8,
    reason: []const u8,
    causes: []const u8,
    key: Key,
) Scratch.Error!?Suggestion {
    const headers = try select(scratch, causes, "header");
    const cookies = try select(scratch, causes, "session-cookie");
    const response_rule = "[[site.response_headers]]\npath = ";
    const paths = try formatArray(scratch, &.{path}, &.{});
    if (isAny(reason, &.{"unkeyed-header"})) return suggestForUnkeyed(scratch, headers, key);
    if (isAny(reason, &.{"set-cookie"})) {
        // A full list of causes may omit a cookie.
        if (std.mem.count(u8, causes, ",") + 1 == count_max) return null;
        if (any(try select(scratch, causes, reason), mayBeCredential)) return null;
        return .{
            .text = "If the response is the same for all users and none needs its cookie",
            .lines = try scratch.concat(&.{ response_rule, paths, "\nremove = [\"Set-Cookie\"]" }),
        };
    }
    if (has(causes, "vary:*")) return .{
        .text = "If the response is the same for all clients",
        .lines = try scratch.concat(&.{
            response_rule, paths, "\nset = { Vary = \"Accept-Encoding\" }",
        }),
    };
    if (cookies.len > 0 and headers.len == 0 and !any(cookies, mayAffectResponse)) return .{
        .text = "If these cookies never identify a user or affect a response",
        .lines = try scratch.concat(&.{
            "[[site.request_headers]]\nmethods = [\"GET\"]\nremove_cookies = ",
            try formatArray(scratch, cookies, &.{}),
        }),
    };
    if (isAny(reason, &.{ "cookie-without-freshness", "authorization", "bypass" })) {
        // Unlike ignoring a credential, removing it cannot share a response that needs a login.
        for (headers) |*name| name.* = try capitalize(scratch, name.*);
        const cookie: Names = if (cookies.len > 0 or headers.len == 0) &.{"Cookie"} else &.{};
        return .{
            .text = "If the response is public and the same for all users",
            .lines = try scratch.print(
                "[[site.request_headers]]\npath = {s}\nmethods = [\"GET\"]\nremove = {s}",
                .{ paths, try formatArray(scratch, headers, cookie) },
            ),
        };
    }
    if (has(causes, "vary:cookie")) return .{
        .text = "With `Vary: Cookie`, clients with different cookies do not share the response. " ++
            "If it depends on no cookie other than NAME for anonymous users",
        .lines = try scratch.concat(&.{
            try extendKey(scratch, key, "cookies", &.{"NAME"}),
            "\n[[site.bypass]]\nsigned_in = true",
        }),
    };
    return null;
}

fn suggestForUnkeyed(scratch: *Scratch, headers: Names, key: Key) Scratch.Error!?Suggestion {
    var names: std.ArrayList([]const u8) = .empty;
    for (headers) |name| {
        if (!containsAny(name, &.{"?"})) try scratch.append(&names, name);
    }
    if (names.items.len == 0) return null;
    if (any(names.items, mayBeCredential)) return .{
        .text = "If requests with the same values may share a response",
        .lines = try extendKey(scratch, key, "headers", names.items),
    };
    return .{
        .text = try scratch.concat(&.{
            "The safe setting is `headers = ",
            try formatArray(scratch, key.headers, names.items),
            "` in `[site.key]`. If no response depends on these headers",
        }),
        .lines = try extendKey(scratch, key, "ignored_headers", names.items),
    };
}

/// Only a few kinds of cookies are suggested for removal, because a login can have any name.
fn mayAffectResponse(cookie: []const u8) bool {
    if (mayBeCredential(cookie)) return true;
    var words = std.mem.splitScalar(u8, cookie, '_');
    while (words.next()) |word| {
        if (isAny(word, &.{ "ab", "utm" })) return false;
    }
    return !containsAny(cookie, &.{ "theme", "consent", "banner", "analytics", "tracking" }) and
        !containsPair(cookie, "dark", "mode");
}

fn extendKey(scratch: *Scratch, key: Key, comptime setting: []const u8, names: Names) ![]const u8 {
    const array = try formatArray(scratch, @field(key, setting), names);
    return try scratch.concat(&.{ "[site.key]\n" ++ setting ++ " = ", array });
}

/// Format a TOML array of the distinct strings in `first` and `second`.
fn formatArray(scratch: *Scratch, first: Names, second: Names) ![]const u8 {
    var seen: std.StringHashMapUnmanaged(void) = .empty;
    var items: std.ArrayList([]const u8) = .empty;
    for ([_]Names{ first, second }) |names| for (names) |name| {
        if (!try scratch.insert(&seen, name)) continue;
        try scratch.append(&items, try scratch.print("{f}", .{std.json.fmt(name, .{})}));
    };
    return try scratch.concat(&.{ "[", try scratch.join(", ", items.items), "]" });
}

fn capitalize(scratch: *Scratch, header: []const u8) ![]const u8 {
    const copy = try scratch.concat(&.{header});
    for (copy, 0..) |*byte, at| {
        if (at == 0 or header[at - 1] == '-') byte.* = std.ascii.toUpper(byte.*);
    }
    return copy;
}

/// Return the names of the causes of one kind.
fn select(scratch: *Scratch, causes: []const u8, wanted: []const u8) ![][]const u8 {
    var names: std.ArrayList([]const u8) = .empty;
    var each = std.mem.tokenizeScalar(u8, causes, ',');
    while (each.next()) |cause| {
        const kind, const name = cut(cause, ':');
        if (std.mem.eql(u8, kind, wanted)) try scratch.append(&names, name);
    }
    return names.items;
}

fn has(causes: []const u8, wanted: []const u8) bool {
    var each = std.mem.tokenizeScalar(u8, causes, ',');
    while (each.next()) |cause| {
        if (std.mem.eql(u8, cause, wanted)) return true;
    }
    return false;
}

fn any(names: Names, predicate: fn ([]const u8) bool) bool {
    for (names) |name| {
        if (predicate(name)) return true;
    }
    return false;
}

fn cut(text: []const u8, separator: u8) struct { []const u8, []const u8 } {
    return std.mem.cutScalar(u8, text, separator) orelse .{ text, "" };
}
