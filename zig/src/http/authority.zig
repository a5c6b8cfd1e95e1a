//! Normalizes authorities and splits request targets (RFC 9110 section 4.2.3, RFC 9112 section
//! 3.2).
//!
//! A normalized host is lowercase and has no default port, trailing dot or userinfo. Ambiguous
//! input is rejected, because two spellings of a host would give one resource two cache keys. Paths
//! are kept byte for byte, without percent-decoding.

const std = @import("std");
const char_scan = @import("char_scan.zig");

/// Enough for a DNS name of 253 characters, plus brackets and a port.
pub const authority_bytes_max = 264;
const default_port = 80;

pub const Authority = struct {
    bytes: [authority_bytes_max]u8 = undefined,
    length: usize = 0,

    pub fn slice(self: *const Authority) []const u8 {
        return self.bytes[0..self.length];
    }
};

/// Write the normalized form of `text` to `out`. Returns false if it is not a valid `host[:port]`.
pub fn normalize(text: []const u8, out: *Authority) bool {
    if (text.len == 0) return false;
    const host_length = if (text[0] == '[') bracketedLength(text) else nameLength(text);
    if (host_length == 0) return false;
    var host = text[0..host_length];
    const rest = text[host_length..];
    var port: ?u64 = null;
    if (rest.len > 0) {
        if (rest[0] != ':') return false;
        if (rest.len > 1) {
            port = char_scan.parseDecimal(rest[1..]) orelse return false;
            if (port.? > 65535) return false;
        }
    }
    if (host[host.len - 1] == '.') host = host[0 .. host.len - 1];
    if (host.len == 0 or host.len > 255) return false;
    if (text[0] != '[' and !hasGoodLabels(host)) return false;
    for (host, out.bytes[0..host.len]) |c, *slot| slot.* = char_scan.lower(c);
    out.length = host.len;
    if (port) |number| {
        if (number != default_port) {
            out.bytes[out.length] = ':';
            out.length += 1 + char_scan.writeDecimal(out.bytes[out.length + 1 ..], number);
        }
    }
    return true;
}

/// Remove a scheme's default port, given as a suffix such as ":443".
pub fn dropPort(authority: *Authority, port: []const u8) void {
    if (std.mem.endsWith(u8, authority.slice(), port)) authority.length -= port.len;
}

fn nameLength(text: []const u8) usize {
    for (text, 0..) |c, i| switch (c) {
        'a'...'z', 'A'...'Z', '0'...'9', '-', '.', '_' => {},
        ':' => return i,
        else => return 0,
    };
    return text.len;
}

/// Whether no label is empty. After one trailing dot is stripped, a second could select a different
/// site at the origin.
fn hasGoodLabels(host: []const u8) bool {
    var before: u8 = '.';
    for (host) |c| {
        if (c == '.' and before == '.') return false;
        before = c;
    }
    return before != '.';
}

/// Return the length of a bracketed IPv6 literal, or 0 if invalid. Zones and IPvFuture are
/// rejected.
fn bracketedLength(text: []const u8) usize {
    const close = std.mem.indexOfScalar(u8, text, ']') orelse return 0;
    const inside = text[1..close];
    if (inside.len < 2 or inside.len > 45 or std.mem.indexOfScalar(u8, inside, ':') == null) {
        return 0;
    }
    for (inside) |c| switch (c) {
        '0'...'9', 'a'...'f', 'A'...'F', ':', '.' => {},
        else => return 0,
    };
    return close + 1;
}

pub const Target = struct {
    /// The path and query. Empty for absolute-form without a path.
    path: []const u8,
    /// Present for absolute-form only, as sent.
    authority: ?[]const u8,
};

/// Split an origin-form or absolute-form target, which must be visible ASCII. Returns null for any
/// other form, and for schemes other than http.
pub fn splitTarget(target: []const u8) ?Target {
    if (std.mem.indexOfScalar(u8, target, '#') != null) return null;
    if (target[0] == '/') return .{ .path = target, .authority = null };
    const scheme = "http://";
    if (target.len <= scheme.len) return null;
    if (!char_scan.equalsIgnoringCase(target[0..scheme.len], scheme)) return null;
    const rest = target[scheme.len..];
    const end = std.mem.indexOfAny(u8, rest, "/?") orelse rest.len;
    // The origin-form of "http://host?query" would need an inserted "/". No client sends this, so
    // reject it.
    if (end < rest.len and rest[end] == '?') return null;
    return .{ .path = rest[end..], .authority = rest[0..end] };
}

test "equivalent hosts normalize to the same form" {
    var out = Authority{};
    const good = [_][2][]const u8{
        .{ "Example.ORG", "example.org" },       .{ "example.org.", "example.org" },
        .{ "example.org:80", "example.org" },    .{ "example.org:", "example.org" },
        .{ "example.org.:080", "example.org" },  .{ "a:8080", "a:8080" },
        .{ "a:08080", "a:8080" },                .{ "[::1]", "[::1]" },
        .{ "[FE80::1]:8443", "[fe80::1]:8443" }, .{ "127.0.0.1:1", "127.0.0.1:1" },
    };
    for (good) |pair| {
        try std.testing.expect(normalize(pair[0], &out));
        try std.testing.expectEqualStrings(pair[1], out.slice());
    }
    for ([_][]const u8{
        "",            "user@host", "a b",   "a/b",    "a:b",    "a:65536",
        "a:1:2",       ".",         "..",    "a..b",   ".a",     "[::1",
        "[]",          "::1",       "[g::]", "[::1]x", "a\x00b", "a%41",
        "a,b",         ":8080",     "a:-1",  "a:+1",   "a?b",    "[1.2.3.4]",
        "[fe80::1%1]", "a#b",
    }) |bad| {
        try std.testing.expect(!normalize(bad, &out));
    }
}

test "targets are split or rejected" {
    try std.testing.expectEqualStrings("/a?b", splitTarget("/a?b").?.path);
    const absolute = splitTarget("HTTP://Host:1/x?y").?;
    try std.testing.expectEqualStrings("/x?y", absolute.path);
    try std.testing.expectEqualStrings("Host:1", absolute.authority.?);
    try std.testing.expectEqualStrings("", splitTarget("http://h").?.path);
    for ([_][]const u8{
        "a",
        "/a#b",
        "https://h/",
        "ftp://h/",
        "http://",
        "*",
        "h:80",
        "http://h?q",
    }) |bad| {
        try std.testing.expectEqual(null, splitTarget(bad));
    }
}
