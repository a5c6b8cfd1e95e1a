//! Shifts Date and Expires of a stored response that has been revalidated.
//!
//! If a 304 only advances both headers by the same amount, a large object keeps its bytes and only
//! its timestamps are updated. Hits then rebase the headers to the time at which Age was 0. Only
//! IMF-fixdate values are rebased. See docs/development/decisions/0349.

const std = @import("std");
const char_scan = @import("../char_scan.zig");
const date = @import("../date.zig");
const Lines = @import("../response_parser.zig").Lines;

/// Only responses with larger bodies are rebased. Smaller bodies are copied after the headers.
pub const moved_body_bytes = 16384;

/// A smaller body is cheap to copy under new headers, so its head is always rewritten.
const copied_body_bytes_max = 65536;

/// Whether a revalidated object can keep its stored headers: they are unchanged, or rebasing
/// reproduces the `updated` ones, apart from the time that the 304 took to arrive. Overwrites
/// `stored`.
pub fn mayKeepHead(stored: []u8, updated: []const u8, body_length: u64, born: u64) bool {
    if (std.mem.eql(u8, stored, updated)) return true;
    if (body_length <= copied_body_bytes_max) return false;
    const date_s = date.parse((Lines.find(updated, "date") orelse return false).value, born) orelse
        return false;
    if (born > date_s) return false;
    move(stored, date_s, date_s);
    return std.mem.eql(u8, stored, updated);
}

/// Advance Date to `born`, and Expires by the same amount. `head` is a copy of the stored
/// CRLF-terminated header lines.
pub fn move(head: []u8, born: u64, now_s: u64) void {
    const at = find(head, "date:") orelse return;
    const date_s = date.parse(at, now_s) orelse return;
    if (born <= date_s) return;
    const expires = find(head, "expires:");
    const expires_s = if (expires) |text| date.parse(text, now_s) else null;
    date.format(at, born);
    if (expires_s) |moment_s| date.format(expires.?, moment_s + (born - date_s));
}

/// Return a header's value if the header occurs once and has the length of an IMF-fixdate.
fn find(head: []u8, name: []const u8) ?*[date.imf_length]u8 {
    var found: ?*[date.imf_length]u8 = null;
    var at: usize = 0;
    while (std.mem.indexOfPos(u8, head, at, "\r\n")) |end| : (at = end + 2) {
        const line = head[at..end];
        if (line.len < name.len or !char_scan.equalsIgnoringCase(line[0..name.len], name)) continue;
        const value = char_scan.trim(line[name.len..]);
        if (found != null or value.len != date.imf_length) return null;
        const start = @intFromPtr(value.ptr) - @intFromPtr(head.ptr);
        found = head[start..][0..date.imf_length];
    }
    return found;
}

test "Date and Expires shift equally, and only forward" {
    const text = "ETag: \"a\"\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\n" ++
        "expires: Sun, 06 Nov 1994 08:59:37 GMT\r\n";
    var head = text.*;
    move(&head, 784111777, 784112000);
    try std.testing.expectEqualStrings(text, &head);
    move(&head, 784111777 + 61, 784112000);
    try std.testing.expectEqualStrings(
        "ETag: \"a\"\r\nDate: Sun, 06 Nov 1994 08:50:38 GMT\r\n" ++
            "expires: Sun, 06 Nov 1994 09:00:38 GMT\r\n",
        &head,
    );
    var odd = "Date: yesterday\r\n".*;
    move(&odd, 784111777, 784112000);
    try std.testing.expectEqualStrings("Date: yesterday\r\n", &odd);
}
