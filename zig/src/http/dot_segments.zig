//! Removal of `.` and `..` segments from a request target (RFC 3986 section 5.2.4).
//!
//! A dot may be written as `%2e`, as in browsers (WHATWG URL). All other bytes stay as the client
//! sent them, including escapes, empty segments and the query.

const std = @import("std");

/// Returns `target` itself if it has no dot segments, else its normal form in `out`; null if `out`
/// is too small.
pub fn remove(target: []const u8, out: []u8) ?[]const u8 {
    if (!mayHaveDotSegment(target)) return target;
    if (target.len > out.len) return null;
    const path_end = std.mem.indexOfScalar(u8, target, '?') orelse target.len;
    var length: usize = 0;
    var segments = std.mem.splitScalar(u8, target[1..path_end], '/');
    while (segments.next()) |segment| {
        const dots = countDots(segment);
        if (dots == 2) length = std.mem.lastIndexOfScalar(u8, out[0..length], '/') orelse 0;
        if (dots != 0 and segments.peek() != null) continue;
        // A final dot segment names a directory, so its slash stays.
        const kept = if (dots == 0) segment else "";
        out[length] = '/';
        @memcpy(out[length + 1 ..][0..kept.len], kept);
        length += 1 + kept.len;
    }
    const query = target[path_end..];
    @memcpy(out[length..][0..query.len], query);
    return out[0 .. length + query.len];
}

fn mayHaveDotSegment(target: []const u8) bool {
    var previous: u8 = 0;
    for (target, 0..) |byte, index| {
        if (byte == '?') break;
        if (previous == '/' and
            (byte == '.' or (byte == '%' and startsWithEncodedDot(target[index..]))))
        {
            return true;
        }
        previous = byte;
    }
    return false;
}

/// Returns 1 for a `.` segment, 2 for a `..` segment and 0 for any other.
fn countDots(segment: []const u8) usize {
    var rest = segment;
    var count: usize = 0;
    while (rest.len > 0) : (count += 1) {
        if (count == 2) return 0;
        rest = if (rest[0] == '.')
            rest[1..]
        else if (startsWithEncodedDot(rest))
            rest[3..]
        else
            return 0;
    }
    return count;
}

fn startsWithEncodedDot(text: []const u8) bool {
    return text.len >= 3 and text[0] == '%' and text[1] == '2' and text[2] | 0x20 == 'e';
}

test "dot segments are removed and all other bytes stay" {
    var out: [32]u8 = undefined;
    for ([_][2][]const u8{
        .{ "/a/b/c/./../../g", "/a/g" },
        .{ "/../../a", "/a" },
        .{ "/a/%2E%2e/b?/../c", "/b?/../c" },
        .{ "/a/b/..", "/a/" },
        .{ "/a/.", "/a/" },
        .{ "/..", "/" },
        .{ "/a//../b", "/a/b" },
        .{ "/.a//...", "/.a//..." },
        .{ "/..%2fa/..;", "/..%2fa/..;" },
        .{ "*", "*" },
    }) |pair| {
        try std.testing.expectEqualStrings(pair[1], remove(pair[0], &out).?);
    }
    try std.testing.expectEqual(null, remove("/./a", out[0..2]));
}
