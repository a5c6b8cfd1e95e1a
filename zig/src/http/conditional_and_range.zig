//! Evaluates conditional and range requests against a stored response (RFC 9110 sections 13 and
//! 14).
//!
//! It decides whether a hit becomes a 200, 206, 304 or 416. If-Match and If-Unmodified-Since go to
//! Python, because RFC 9111 section 4.3.2 leaves them to the origin.

const std = @import("std");
const scan = @import("char_scan.zig");
const date = @import("date.zig");
const Request = @import("request_semantics.zig").Request;

pub const Stored = struct {
    status: u16 = 200,
    /// The stored header lines, each ending in CRLF.
    headers: []const u8 = "",
    /// The ETag with its quotes and any W/ prefix, or empty if there is none.
    etag: []const u8,
    /// Last-Modified in Unix seconds, or 0 if there is none.
    last_modified_s: u64,
    length: u64,
};

pub const Range = struct { first: u64, last: u64 };

pub const Decision = union(enum) {
    full,
    not_modified,
    partial: Range,
    unsatisfiable,

    /// Return the offset of the first selected byte of a body of `length` bytes, and one past the last.
    pub fn bounds(self: Decision, length: u64) [2]u64 {
        return switch (self) {
            .full => .{ 0, length },
            .partial => |range| .{ range.first, range.last + 1 },
            .not_modified, .unsatisfiable => .{ 0, 0 },
        };
    }
};

/// Choose how to serve a GET or HEAD from a stored response, in the order of RFC 9110 section
/// 13.2.2. Preconditions apply to any 2xx, and ranges only to 200.
pub fn decide(request: *const Request, stored: Stored, now_s: u64) Decision {
    if (stored.status < 200 or stored.status > 299) return .full;
    if (request.has(.if_none_match)) {
        var lines = request.values(.if_none_match);
        var list = EntityTagList{ .etag = stored.etag };
        while (lines.next()) |line| list.addLine(line);
        if (list.isMatch()) return .not_modified;
    } else if (request.has(.if_modified_since) and !request.isRepeated(.if_modified_since)) {
        if (date.parse(request.value(.if_modified_since), now_s)) |since_s| {
            // Without Last-Modified, fall back to Date (RFC 9111 section 4.3.2).
            const modified_s = if (stored.last_modified_s != 0) stored.last_modified_s else dateOf(stored, now_s);
            if (modified_s) |time_s| if (time_s <= since_s) return .not_modified;
        }
    }
    // Range is defined for GET only (section 14.2).
    if (stored.status != 200) return .full;
    if (request.method != .get or !request.has(.range) or request.isRepeated(.range)) return .full;
    if (request.has(.if_range) and !ifRangeHolds(request, stored, now_s)) return .full;
    return decideRange(request.value(.range), stored.length);
}

fn ifRangeHolds(request: *const Request, stored: Stored, now_s: u64) bool {
    if (request.isRepeated(.if_range)) return false;
    const value = request.value(.if_range);
    if (value.len > 0 and value[0] == '"') {
        // Strong comparison: a stored weak ETag starts with W/ and so never matches.
        return stored.etag.len > 0 and std.mem.eql(u8, value, stored.etag);
    }
    if (stored.last_modified_s == 0) return false;
    if (date.parse(value, now_s) != stored.last_modified_s) return false;
    // Last-Modified is a strong validator if it is at least one second before Date (section
    // 8.8.2.2).
    const date_s = dateOf(stored, now_s) orelse return false;
    return date_s > stored.last_modified_s;
}

/// Return the stored Date in Unix seconds, or null if it is missing, repeated or invalid.
fn dateOf(stored: Stored, now_s: u64) ?u64 {
    const name = "date:";
    var lines = std.mem.splitSequence(u8, stored.headers, "\r\n");
    var found: ?[]const u8 = null;
    while (lines.next()) |line| {
        if (line.len < name.len or !scan.equalsIgnoringCase(line[0..name.len], name)) continue;
        if (found != null) return null;
        found = scan.trim(line[name.len..]);
    }
    return date.parse(found orelse return null, now_s);
}

/// Whether the headers give an explicit freshness lifetime. Otherwise it is heuristic (RFC 9111
/// section 4.2.2) or configured, and only Python knows which.
pub fn hasExplicitLifetime(headers: []const u8) bool {
    var lines = std.mem.splitSequence(u8, headers, "\r\n");
    while (lines.next()) |line| {
        if (std.ascii.startsWithIgnoreCase(line, "expires:")) return true;
        const colon = std.mem.indexOfScalar(u8, line, ':') orelse continue;
        if (!std.ascii.endsWithIgnoreCase(line[0..colon], "cache-control")) continue;
        for ([_][]const u8{ "max-age", "s-maxage" }) |name| {
            if (std.ascii.findIgnoreCase(line, name) != null) return true;
        }
    }
    return false;
}

fn withoutWeakness(etag: []const u8) []const u8 {
    return if (std.mem.startsWith(u8, etag, "W/")) etag[2..] else etag;
}

/// The members of If-None-Match, compared weakly with the stored entity-tag. Malformed members match nothing, and "*"
/// matches only as the sole member. Must agree with `matches_none_match` in neuro/http/caching/conditional_requests.py on any input.
const EntityTagList = struct {
    /// Valid, or empty if the response has none.
    etag: []const u8,
    member_count: usize = 0,
    has_star: bool = false,
    has_etag: bool = false,
    /// An unclosed quote continues on the next line, because the lines form one list (RFC 9110 section 5.3).
    is_quoted: bool = false,

    fn addLine(self: *EntityTagList, line: []const u8) void {
        var start: ?usize = if (self.is_quoted) null else 0;
        var at: usize = 0;
        while (at < line.len) : (at += 1) switch (line[at]) {
            '"' => self.is_quoted = !self.is_quoted,
            '\\' => at += @intFromBool(self.is_quoted),
            ',' => if (!self.is_quoted) {
                if (start) |first| self.addMember(line[first..at]);
                start = at + 1;
            },
            else => {},
        };
        if (start) |first| self.addMember(line[first..]);
    }

    fn addMember(self: *EntityTagList, text: []const u8) void {
        const member = scan.trim(text);
        if (member.len == 0) return;
        self.member_count += 1;
        if (std.mem.eql(u8, member, "*")) self.has_star = true;
        if (self.etag.len > 0 and std.mem.eql(u8, withoutWeakness(member), withoutWeakness(self.etag))) self.has_etag = true;
    }

    fn isMatch(self: *const EntityTagList) bool {
        return self.has_etag or (self.has_star and self.member_count == 1);
    }
};

/// Evaluate a single byte range. Multiple ranges (which Python serves), other units and malformed
/// values yield `full`.
fn decideRange(value: []const u8, length: u64) Decision {
    const unit = "bytes=";
    if (value.len <= unit.len or !scan.equalsIgnoringCase(value[0..unit.len], unit)) return .full;
    const spec = scan.trim(value[unit.len..]);
    const dash = std.mem.indexOfScalar(u8, spec, '-') orelse return .full;
    const before = spec[0..dash];
    const after = spec[dash + 1 ..];
    if (before.len == 0) {
        const suffix = parsePosition(after) orelse return .full;
        if (suffix == 0) return .unsatisfiable;
        // A suffix range of an empty body is satisfiable (section 14.1.2), but no 206 can express
        // it.
        if (length == 0) return .full;
        return .{ .partial = .{ .first = length -| suffix, .last = length - 1 } };
    }
    const first = parsePosition(before) orelse return .full;
    var last: u64 = std.math.maxInt(u64);
    if (after.len > 0) {
        last = parsePosition(after) orelse return .full;
        if (last < first) return .full;
    }
    if (first >= length) return .unsatisfiable;
    return .{ .partial = .{ .first = first, .last = @min(last, length - 1) } };
}

/// Parse a byte position. More than 18 digits saturate, since no body is that long.
fn parsePosition(digits: []const u8) ?u64 {
    if (digits.len == 0) return null;
    for (digits) |c| if (c < '0' or c > '9') return null;
    return scan.parseDecimal(digits) orelse std.math.maxInt(u64);
}

test "single ranges" {
    const Case = struct { []const u8, u64, Decision };
    const ignored: Decision = .full;
    for ([_]Case{
        .{ "bytes=0-0", 10, .{ .partial = .{ .first = 0, .last = 0 } } },
        .{ "Bytes=2-", 10, .{ .partial = .{ .first = 2, .last = 9 } } },
        .{ "bytes=-3", 10, .{ .partial = .{ .first = 7, .last = 9 } } },
        .{ "bytes=-30", 10, .{ .partial = .{ .first = 0, .last = 9 } } },
        .{ "bytes=5-99999999999999999999", 10, .{ .partial = .{ .first = 5, .last = 9 } } },
        .{ "bytes=10-", 10, .unsatisfiable },
        .{ "bytes=99999999999999999999-", 10, .unsatisfiable },
        .{ "bytes=-0", 10, .unsatisfiable },
        .{ "bytes=0-", 0, .unsatisfiable },
        .{ "bytes=-5", 0, ignored },
        .{ "bytes=5-4", 10, ignored },
        .{ "bytes=0-1,3-4", 10, ignored },
        .{ "bytes=a-b", 10, ignored },
        .{ "bytes=+1-2", 10, ignored },
        .{ "items=0-1", 10, ignored },
        .{ "bytes=", 10, ignored },
        .{ "bytes=-", 10, ignored },
        .{ "bytes=1", 10, ignored },
    }) |case| try std.testing.expectEqualDeep(case[2], decideRange(case[0], case[1]));
}

fn listMatches(line: []const u8, etag: []const u8) bool {
    var list = EntityTagList{ .etag = etag };
    list.addLine(line);
    return list.isMatch();
}

test "entity-tag lists are compared weakly" {
    try std.testing.expect(listMatches("x, \"b\"", "\"b\""));
    try std.testing.expect(!listMatches("\"b\" x", "\"b\""));
    try std.testing.expect(!listMatches("*, \"a\"", "\"b\""));
    try std.testing.expect(listMatches("\"a\", W/\"b\"", "\"b\""));
    try std.testing.expect(listMatches("\"b\"", "W/\"b\""));
    try std.testing.expect(listMatches(" * ", ""));
    try std.testing.expect(listMatches("\"a,b\",\"c\"", "\"a,b\""));
    try std.testing.expect(!listMatches("\"a,b\"", "\"a\""));
    try std.testing.expect(!listMatches("b", "\"b\""));
    try std.testing.expect(!listMatches("w/\"b\"", "\"b\""));
    try std.testing.expect(!listMatches("\"b", "\"b\""));
    try std.testing.expect(!listMatches("", "\"b\""));
}
