//! Decides whether a hit becomes a 200, 206, 304 or 416, by applying caching/validation.zig and
//! caching/range.zig to a parsed request and a stored object.
//!
//! If-Match and If-Unmodified-Since bypass the cache, because RFC 9111 section 4.3.2 leaves them to
//! the origin.

const std = @import("std");
const char_scan = @import("char_scan.zig");
const date = @import("date.zig");
const caching_range = @import("caching/range.zig");
const request_semantics = @import("request_semantics.zig");
const validation = @import("caching/validation.zig");
const Request = request_semantics.Request;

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

    /// Return the offset of the first selected byte of a body of `length` bytes, and one past the
    /// last.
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
    if (!request.has(.if_none_match) and
        !request.has(.if_modified_since) and
        !request.has(.range))
    {
        return .full;
    }
    const headers = IndexedHeaders{ .request = request };
    // Finding Date takes a scan of the stored headers, which most conditional requests do not need.
    const needs_date = request.has(.if_range) or
        (request.has(.if_modified_since) and stored.last_modified_s == 0);
    const validators = validation.Validators{
        .etag = if (stored.etag.len > 0) stored.etag else null,
        .modified_s = if (stored.last_modified_s != 0) @intCast(stored.last_modified_s) else null,
        .date_s = if (needs_date) dateOf(stored, @intCast(now_s)) else null,
    };
    if (validation.isNotModified(headers, validators, @intCast(now_s))) return .not_modified;
    // Range is defined for GET only (section 14.2).
    if (stored.status != 200 or request.method != .get) return .full;
    const range_header = validation.applicableRange(headers, validators, @intCast(now_s)) orelse {
        return .full;
    };
    return decideRange(range_header, stored.length);
}

/// The lookups of `Headers`, implemented with the request parser's index.
const IndexedHeaders = struct {
    request: *const Request,

    fn known(comptime name: []const u8) request_semantics.Known {
        comptime var tag = name[0..name.len].*;
        comptime std.mem.replaceScalar(u8, &tag, '-', '_');
        return @field(request_semantics.Known, &tag);
    }

    pub fn has(self: IndexedHeaders, comptime name: []const u8) bool {
        return self.request.has(known(name));
    }

    pub fn single(self: IndexedHeaders, comptime name: []const u8) ?[]const u8 {
        if (self.has(name) and !self.request.isRepeated(known(name))) {
            return self.request.value(known(name));
        }
        return null;
    }

    pub fn values(self: IndexedHeaders, comptime name: []const u8) request_semantics.ValueIterator {
        return self.request.values(known(name));
    }
};

/// Return the stored Date in Unix seconds, or null if it is missing, repeated or invalid.
fn dateOf(stored: Stored, now_s: i64) ?i64 {
    const name = "date:";
    var lines = std.mem.splitSequence(u8, stored.headers, "\r\n");
    var found: ?[]const u8 = null;
    while (lines.next()) |line| {
        if (line.len < name.len or !char_scan.equalsIgnoringCase(line[0..name.len], name)) continue;
        if (found != null) return null;
        found = char_scan.trim(line[name.len..]);
    }
    return date.parseSigned(found orelse return null, now_s);
}

/// Evaluate Range. Several parts, which only caching/reply.zig builds, yield `full`.
fn decideRange(value: []const u8, length: u64) Decision {
    var buffer: [caching_range.ranges_max]caching_range.Span = undefined;
    return switch (caching_range.select(value, length, &buffer)) {
        .complete => .full,
        .unsatisfiable => .unsatisfiable,
        .spans => |spans| if (spans.len == 1)
            .{ .partial = .{ .first = spans[0].offset, .last = spans[0].end() - 1 } }
        else
            .full,
    };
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
        .{ "bytes=0-1,300-400", 1000, ignored },
        .{ "bytes=a-b", 10, ignored },
        .{ "bytes=+1-2", 10, ignored },
        .{ "items=0-1", 10, ignored },
        .{ "bytes=", 10, ignored },
        .{ "bytes=-", 10, ignored },
        .{ "bytes=1", 10, ignored },
    }) |case| {
        try std.testing.expectEqualDeep(case[2], decideRange(case[0], case[1]));
    }
}
