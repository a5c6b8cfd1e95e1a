//! Limits on the number of items in a message: list members, cookies, query parameters and path
//! segments.
//!
//! Parsing costs time per item, not per byte, and HPACK or QPACK can repeat 4 KiB of items with one
//! byte. The byte limits of request_parser.zig alone would let a request of 26 bytes cost 26 ms.
//! These limits are checked for every protocol, before anything else reads the items. Delimiters
//! are counted without regard to quoting, so that the count is an upper bound for every parser.
//! Source: RFC 9110 sections 5.4 and 17.5.

const std = @import("std");
const Head = @import("request_parser.zig").Head;
const char_scan = @import("char_scan.zig");

/// Delimiters per header in `parsed_lists`, over all its lines: enough for 64 weighted members.
/// Browsers send about 10.
pub const list_delimiters_max = 128;
/// Bytes per parsed list, the limit that nginx and Apache apply to any header line.
pub const list_bytes_max = 8192;
/// Browsers keep at most 180 cookies per domain.
pub const cookies_max = 512;
/// Commas in all other headers together. Any header is split at commas if `Vary` or the cache key
/// names it.
pub const other_commas_max = 2048;
/// PHP and Django accept 1,000.
pub const query_parameters_max = 1024;
pub const path_segments_max = 512;
/// Delimiters in all parsed lists of a response together. Origins send about 10.
pub const response_delimiters_max = 512;

/// Members, parameters and escapes in quoted strings.
const list_delimiters = ",;\\";

/// The headers whose members the proxy interprets. Range is not among them: too many ranges are
/// ignored.
const parsed_lists = [_][]const u8{
    "accept",     "accept-encoding", "accept-language", "cache-control", "cdn-loop",
    "connection", "forwarded",       "if-match",        "if-none-match", "pragma",
    "te",         "via",             "x-forwarded-for",
};

/// The response headers whose members are sorted or hashed, apart from Cache-Control and its
/// targeted forms. Surrogate keys have their own limit; see caching/tags.zig.
const parsed_response_lists = [_][]const u8{
    "cache-group-invalidation",
    "cache-groups",
    "connection",
    "content-digest",
    "repr-digest",
    "surrogate-control",
    "vary",
};

/// Return how much a header line counts toward `response_delimiters_max`.
pub fn countResponseDelimiters(name: []const u8, value: []const u8) usize {
    const is_parsed = for (parsed_response_lists) |known| {
        if (char_scan.equalsIgnoringCase(name, known)) break true;
    } else std.ascii.endsWithIgnoreCase(name, "cache-control");
    return if (is_parsed) countAny(value, list_delimiters) else 0;
}

/// Returns 0 if the request is within the limits, 414 if its target is not, and 431 if its headers
/// are not.
pub fn check(head: *const Head) u16 {
    if (head.target.len > path_segments_max) {
        const path = std.mem.sliceTo(head.target, '?');
        if (countAny(path, "/") > path_segments_max) return 414;
        if (countAny(head.target[path.len..], "&") >= query_parameters_max) return 414;
    }
    // Fast path: in nearly every request, the entire head is within the smallest limit.
    if (head.bytes.len <= list_bytes_max and
        countAny(head.bytes, list_delimiters) <= list_delimiters_max)
    {
        return 0;
    }
    return if (areHeadersWithinLimits(head)) 0 else 431;
}

fn areHeadersWithinLimits(head: *const Head) bool {
    var lists: [parsed_lists.len]struct { bytes: usize = 0, delimiters: usize = 0 } = @splat(.{});
    var cookies: usize = 0;
    var other_commas: usize = 0;
    for (head.headers) |header| {
        const name = header.name(head.bytes);
        const value = header.value(head.bytes);
        if (findParsedList(name)) |index| {
            const list = &lists[index];
            list.bytes += value.len;
            list.delimiters += countAny(value, list_delimiters);
            if (list.bytes > list_bytes_max or list.delimiters > list_delimiters_max) return false;
        } else {
            if (std.ascii.eqlIgnoreCase(name, "cookie")) cookies += 1 + countAny(value, ";");
            other_commas += countAny(value, ",");
            if (cookies > cookies_max or other_commas > other_commas_max) return false;
        }
    }
    return true;
}

fn findParsedList(name: []const u8) ?usize {
    for (parsed_lists, 0..) |known, index| {
        if (std.ascii.eqlIgnoreCase(name, known)) return index;
    }
    return null;
}

/// Counts the bytes that are one of `wanted`.
fn countAny(bytes: []const u8, comptime wanted: []const u8) usize {
    const Lanes = @Vector(16, u8);
    var count: usize = 0;
    var rest = bytes;
    while (rest.len >= 16) : (rest = rest[16..]) {
        const lanes: Lanes = rest[0..16].*;
        var found: u16 = 0;
        inline for (wanted) |byte| found |= @bitCast(lanes == @as(Lanes, @splat(byte)));
        count += @popCount(found);
    }
    for (rest) |byte| count += @intFromBool(std.mem.indexOfScalar(u8, wanted, byte) != null);
    return count;
}
