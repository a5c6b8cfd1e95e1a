//! Token bucket that protects HTTP/2 connections from control frame floods.
//!
//! It charges for frames that cost work without advancing a request: resets, pings, settings,
//! priorities, empty DATA and tiny window updates (CVE-2019-9511 to 9518, CVE-2023-44487,
//! CVE-2025-8671). It refills with time and with bytes sent, so a long download can update its
//! window freely. HTTP/3 charges only for requests that end without a response.
//!
//! It also limits the CONTINUATION frames of a header block (CVE-2024-28182).

const std = @import("std");
const c = @import("c");

/// CONTINUATION frames per header block, which is the library's default.
pub const continuations_max = 8;
/// Bucket capacity: a burst of 200 resets or 1,000 pings.
const capacity = 1000;
const per_second = 20;
const reset_cost = 5;
/// Body bytes that earn one window update. Each request earns two more, which covers short
/// responses.
const bytes_per_token = 2048;
const request_reward = 2;

pub const FloodBudget = struct {
    left: u32 = capacity,
    since_ms: u64 = 0,
    continuation_count: u32 = 0,

    /// Charge for a received frame. Returns false if the budget is exhausted.
    pub fn chargeFrame(self: *FloodBudget, header: *const c.nghttp2_frame_hd, now_ms: u64) bool {
        if (header.type == c.NGHTTP2_HEADERS) self.rewardRequest();
        const is_continuation = header.type == c.NGHTTP2_CONTINUATION;
        self.continuation_count = if (is_continuation) self.continuation_count + 1 else 0;
        if (self.continuation_count > continuations_max) return false;
        const is_end = header.flags & c.NGHTTP2_FLAG_END_STREAM != 0;
        return self.charge(switch (header.type) {
            c.NGHTTP2_DATA => @intFromBool(header.length == 0 and !is_end),
            c.NGHTTP2_HEADERS => 0,
            c.NGHTTP2_RST_STREAM => reset_cost,
            else => 1,
        }, now_ms);
    }

    /// Charge for a reset that we sent, since a client can provoke those. Returns false if the
    /// budget is exhausted.
    pub fn chargeReset(self: *FloodBudget, now_ms: u64) bool {
        return self.charge(reset_cost, now_ms);
    }

    pub fn reward(self: *FloodBudget, byte_count: usize) void {
        self.add(byte_count / bytes_per_token);
    }

    pub fn rewardRequest(self: *FloodBudget) void {
        self.add(request_reward);
    }

    fn add(self: *FloodBudget, amount: u64) void {
        self.left = @intCast(@min(self.left + amount, capacity));
    }

    fn charge(self: *FloodBudget, cost: u32, now_ms: u64) bool {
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

test "floods exhaust the budget, and downloads and time refill it" {
    const ping = c.nghttp2_frame_hd{ .length = 8, .type = c.NGHTTP2_PING };
    const reset = c.nghttp2_frame_hd{ .length = 4, .stream_id = 1, .type = c.NGHTTP2_RST_STREAM };
    var flood_budget = FloodBudget{ .since_ms = 5 };
    for (0..capacity) |_| try std.testing.expect(flood_budget.chargeFrame(&ping, 5));
    try std.testing.expect(!flood_budget.chargeFrame(&ping, 5));
    try std.testing.expect(flood_budget.chargeFrame(&ping, 55));
    try std.testing.expect(!flood_budget.chargeFrame(&ping, 55));
    flood_budget.reward(bytes_per_token);
    try std.testing.expect(flood_budget.chargeFrame(&ping, 55));
    flood_budget = .{ .since_ms = 5 };
    for (0..capacity / reset_cost) |_| try std.testing.expect(flood_budget.chargeFrame(&reset, 5));
    try std.testing.expect(!flood_budget.chargeFrame(&reset, 5));
}
