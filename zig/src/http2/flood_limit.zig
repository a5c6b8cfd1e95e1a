//! How much a client may ask of an HTTP/2 connection without asking for anything.
//!
//! Owns: a budget for frames that cost us work and bring no request on: resets, pings, settings, priorities, empty
//! data, windows opened by a few bytes (CVE-2019-9511 to 9518, CVE-2023-44487, CVE-2025-8671). It grows with time
//! and with the bytes that the client takes, so that a long download may open its window as often as it likes.
//! HTTP/3 counts only requests that end without their answer.
//! Never: sizes of heads and counts of CONTINUATION frames; those have limits of their own in libnghttp2.

const std = @import("std");
const nghttp2 = @import("nghttp2.zig");

/// 200 resets at once, or 1,000 pings.
const most = 1000;
const per_second = 20;
const reset_cost = 5;
/// Body bytes for which a client may open its window once; a short answer has two windows of its own.
const bytes_for_one = 2048;
const request_reward = 2;

pub const Patience = struct {
    left: u32 = most,
    since_ms: u64 = 0,

    /// False: it has run out.
    pub fn take(self: *Patience, header: *const nghttp2.FrameHeader, now_ms: u64) bool {
        if (header.kind == nghttp2.Kind.headers) self.rewardRequest();
        return self.charge(switch (header.kind) {
            nghttp2.Kind.data => @intFromBool(header.length == 0 and header.flags & nghttp2.flag_end_stream == 0),
            nghttp2.Kind.headers => 0,
            nghttp2.Kind.reset_stream => reset_cost,
            else => 1,
        }, now_ms);
    }

    /// We had to reset a stream, which a client can bring about by its mistakes.
    pub fn takeReset(self: *Patience, now_ms: u64) bool {
        return self.charge(reset_cost, now_ms);
    }

    pub fn reward(self: *Patience, byte_count: usize) void {
        self.add(byte_count / bytes_for_one);
    }

    pub fn rewardRequest(self: *Patience) void {
        self.add(request_reward);
    }

    fn add(self: *Patience, amount: u64) void {
        self.left = @intCast(@min(self.left + amount, most));
    }

    fn charge(self: *Patience, cost: u32, now_ms: u64) bool {
        if (cost == 0) return true;
        const grown = (now_ms -| self.since_ms) * per_second / 1000;
        if (grown > 0) {
            self.add(grown);
            self.since_ms = now_ms;
        }
        if (self.left < cost) return false;
        self.left -= cost;
        return true;
    }
};

test "floods run out of it, downloads and time renew it" {
    const ping = nghttp2.FrameHeader{ .length = 8, .stream = 0, .kind = 6, .flags = 0, .reserved = 0 };
    const reset = nghttp2.FrameHeader{ .length = 4, .stream = 1, .kind = 3, .flags = 0, .reserved = 0 };
    var patience = Patience{ .since_ms = 5 };
    for (0..most) |_| try std.testing.expect(patience.take(&ping, 5));
    try std.testing.expect(!patience.take(&ping, 5));
    try std.testing.expect(patience.take(&ping, 55));
    try std.testing.expect(!patience.take(&ping, 55));
    patience.reward(bytes_for_one);
    try std.testing.expect(patience.take(&ping, 55));
    patience = .{ .since_ms = 5 };
    for (0..most / reset_cost) |_| try std.testing.expect(patience.take(&reset, 5));
    try std.testing.expect(!patience.take(&reset, 5));
}
