//! Date and Expires of a head that was confirmed since it was stored.
//!
//! Owns: their move to the moment from which the object counts its age. A 304 that changes nothing but these
//! two, and both alike, changes the times of a large object and leaves its bytes alone (neuro.cache.date_rebase is
//! the twin, and decides when that may be). Never: heads whose dates have another form than a server writes.

const std = @import("std");
const scan = @import("../http/scan.zig");
const date = @import("../http/date.zig");

/// Only heads of longer bodies are moved; shorter ones are copied behind their head.
pub const moved_body_bytes = 16384;

/// `head` is a copy of stored field lines, each with its CRLF.
pub fn move(head: []u8, born: u64, now_s: u64) void {
    const at = find(head, "date:") orelse return;
    const date_s = date.parse(at, now_s) orelse return;
    if (born <= date_s) return;
    const expires = find(head, "expires:");
    const expires_s = if (expires) |text| date.parse(text, now_s) else null;
    date.format(at, born);
    if (expires_s) |moment_s| date.format(expires.?, moment_s + (born - date_s));
}

/// The value of the only line of a name, if it is a date in the form that is sent.
fn find(head: []u8, name: []const u8) ?*[date.imf_length]u8 {
    var found: ?*[date.imf_length]u8 = null;
    var at: usize = 0;
    while (std.mem.indexOfPos(u8, head, at, "\r\n")) |end| : (at = end + 2) {
        const line = head[at..end];
        if (line.len < name.len or !scan.equalsIgnoringCase(line[0..name.len], name)) continue;
        const value = scan.trim(line[name.len..]);
        if (found != null or value.len != date.imf_length) return null;
        const start = @intFromPtr(value.ptr) - @intFromPtr(head.ptr);
        found = head[start..][0..date.imf_length];
    }
    return found;
}

test "both dates move by the same time, and only forward" {
    const text = "ETag: \"a\"\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\nexpires: Sun, 06 Nov 1994 08:59:37 GMT\r\n";
    var head = text.*;
    move(&head, 784111777, 784112000);
    try std.testing.expectEqualStrings(text, &head);
    move(&head, 784111777 + 61, 784112000);
    try std.testing.expectEqualStrings(
        "ETag: \"a\"\r\nDate: Sun, 06 Nov 1994 08:50:38 GMT\r\nexpires: Sun, 06 Nov 1994 09:00:38 GMT\r\n",
        &head,
    );
    var odd = "Date: yesterday\r\n".*;
    move(&odd, 784111777, 784112000);
    try std.testing.expectEqualStrings("Date: yesterday\r\n", &odd);
}
