//! Token bucket that protects HTTP/2 connections from control frame floods.
//!
//! It charges for frames that cost work without advancing a request: resets, pings, settings,
//! priorities, empty DATA and tiny window updates (CVE-2019-9511 to 9518, CVE-2023-44487,
//! CVE-2025-8671). It refills with time and with bytes sent, so a long download can update its
//! window freely. HTTP/3 charges only for requests that end without a response.
//!
//! It also limits the CONTINUATION frames of a header block (CVE-2024-28182).

const std = @import("std");
const nghttp2 = @import("nghttp2.zig");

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
    pub fn chargeFrame(self: *FloodBudget, header: *const nghttp2.FrameHeader, now_ms: u64) bool {
        if (header.kind == nghttp2.Kind.headers) self.rewardRequest();
        const is_continuation = header.kind == nghttp2.Kind.continuation;
        self.continuation_count = if (is_continuation) self.continuation_count + 1 else 0;
        if (self.continuation_count > nghttp2.continuations_max) return false;
        return self.charge(switch (header.kind) {
            nghttp2.Kind.data => @intFromBool(header.length == 0 and header.flags & nghttp2.flag_end_stream == 0),
            nghttp2.Kind.headers => 0,
            nghttp2.Kind.reset_stream => reset_cost,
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
    const ping = nghttp2.FrameHeader{ .length = 8, .stream = 0, .kind = 6, .flags = 0, .reserved = 0 };
    const reset = nghttp2.FrameHeader{ .length = 4, .stream = 1, .kind = 3, .flags = 0, .reserved = 0 };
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
