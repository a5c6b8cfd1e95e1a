//! Sizes the receive window of an HTTP/2 or HTTP/3 stream.
//!
//! A client can send one window per round trip, and the node may have to hold all of it in memory.
//! A window therefore starts small, and is widened to 512 KiB once the body has a reader. It grows
//! further only when that reader has run out of bytes: to what the reader consumes in about 0.5 s
//! at its peak rate, which covers the bandwidth-delay product of most paths without a measurement
//! of the delay.
//!
//! A window cannot be taken back, so its growth is reserved in the buffer budget until the stream
//! ends. Widening has a separate limit, so that request bodies which hold all growth do not prevent
//! it. The connection window is replenished on arrival, so a stalled request body blocks only its
//! own stream.

const std = @import("std");
const BufferBudget = @import("../shared/limits/buffer_budget.zig").BufferBudget;

pub const initial_bytes = 65535;
/// Enough for 1 Gbit/s at 100 ms, although HTTP/2 returns credit only after half of a window.
pub const bytes_max = 32 << 20;
const wide_bytes = 512 << 10;
/// Widened windows per thread, 64 MiB in total.
const wide_count_max = 128;
/// A window grows to at most this multiple of the bytes delivered. Slow start needs a factor of 2.
const growth_factor_max = 4;
/// A sample is short, so that it measures a burst without the wait for credit that follows.
const sample_ms = 16;
const samples_per_window = 32;

pub const ReceiveWindow = struct {
    bytes: u32 = initial_bytes,
    is_wide: bool = false,
    /// The part of `bytes` that is reserved in the budget.
    growth_bytes: u32 = 0,
    consumed_bytes: u32 = 0,
    sample_bytes: u32 = 0,
    peak_sample_bytes: u32 = 0,
    sample_end_ms: u64 = 0,

    pub fn recordConsumed(self: *ReceiveWindow, count: u32, now_ms: u64) void {
        if (now_ms >= self.sample_end_ms) {
            self.sample_end_ms = now_ms + sample_ms;
            self.sample_bytes = 0;
        }
        self.consumed_bytes +|= count;
        self.sample_bytes +|= count;
        self.peak_sample_bytes = @max(self.peak_sample_bytes, self.sample_bytes);
    }

    /// Widen the window if the thread's `wide_count` allows it, and return the increase.
    pub fn widen(self: *ReceiveWindow, budget: *const BufferBudget, wide_count: *u32) u32 {
        const increase = wide_bytes -| self.bytes;
        if (increase == 0 or wide_count.* >= wide_count_max or budget.isUnderPressure()) return 0;
        wide_count.* += 1;
        self.is_wide = true;
        self.bytes = wide_bytes;
        return increase;
    }

    /// Grow as far as the rate and the budget allow, and return the increase. Racing threads may
    /// each exceed the budget's share by one increase.
    pub fn grow(self: *ReceiveWindow, budget: *BufferBudget) u32 {
        const limit = self.consumed_bytes *| growth_factor_max;
        const wanted = @min(self.peak_sample_bytes *| samples_per_window, limit, bytes_max);
        if (wanted <= self.bytes or budget.isUnderPressure()) return 0;
        const others = budget.window_bytes.load(.monotonic) - self.growth_bytes;
        // Taking half of what is left keeps capacity for the next request body.
        const allowed = (budget.windowBytesMax() -| others) / 2;
        const increase: u32 = @min(wanted, allowed) -| self.bytes;
        _ = budget.window_bytes.fetchAdd(increase, .monotonic);
        self.growth_bytes += increase;
        self.bytes += increase;
        return increase;
    }

    pub fn release(self: *ReceiveWindow, budget: *BufferBudget, wide_count: *u32) void {
        if (self.bytes == initial_bytes) return;
        wide_count.* -= @intFromBool(self.is_wide);
        _ = budget.window_bytes.fetchSub(self.growth_bytes, .monotonic);
        self.* = .{};
    }
};

test "a receive window follows the rate, unless the budget is under pressure" {
    var budget = BufferBudget{ .bytes_max = 1 << 30 };
    var window = ReceiveWindow{};
    for (0..5000) |now_ms| window.recordConsumed(1000, now_ms);
    _ = window.grow(&budget);
    try std.testing.expectEqual(512_000, window.bytes);
    window.recordConsumed(4 << 20, 5000);
    budget.under_pressure.raw = true;
    try std.testing.expectEqual(0, window.grow(&budget));
    budget.under_pressure.raw = false;
    _ = window.grow(&budget);
    try std.testing.expectEqual(bytes_max, window.bytes);
}

test "a short burst causes little growth" {
    var budget = BufferBudget{ .bytes_max = 1 << 30 };
    var window = ReceiveWindow{};
    window.recordConsumed(400_000, 0);
    _ = window.grow(&budget);
    try std.testing.expectEqual(1_600_000, window.bytes);
}

test "receive windows are bounded, and are widened even if others hold all growth" {
    var budget = BufferBudget{ .bytes_max = 64 << 20 };
    var wide_count: u32 = 0;
    var windows: [200]ReceiveWindow = @splat(.{});
    var total: u64 = 0;
    for (&windows) |*window| {
        window.recordConsumed(4 << 20, 0);
        total += window.widen(&budget, &wide_count) + window.grow(&budget);
    }
    try std.testing.expectEqual(wide_bytes, windows[127].bytes);
    try std.testing.expect(budget.window_bytes.raw <= 16 << 20 and total <= 80 << 20);
    for (&windows) |*window| window.release(&budget, &wide_count);
    try std.testing.expectEqual(0, budget.window_bytes.raw + wide_count);
}
