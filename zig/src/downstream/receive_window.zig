//! Sizes the receive window of an HTTP/2 or HTTP/3 stream.
//!
//! A client can send one window per round trip, and the node may have to hold all of it in memory.
//! A window therefore starts small, and grows only when its reader has run out of bytes. It grows
//! to what the reader consumes in about 0.5 s at its peak rate, which covers the bandwidth-delay
//! product of most paths without a measurement of the delay.
//!
//! A window cannot be taken back, so its growth is reserved in the buffer budget until the stream
//! ends. The connection window is replenished on arrival, so a stalled upload blocks only its own
//! stream.

const std = @import("std");
const BufferBudget = @import("../shared/limits/buffer_budget.zig").BufferBudget;

pub const initial_bytes = 65535;
/// Enough for 1 Gbit/s at 100 ms, although HTTP/2 returns credit only after half of a window.
pub const bytes_max = 32 << 20;
/// Windows up to this size can use a part of the budget that larger ones leave free.
const small_bytes = 512 << 10;
/// A sample is short, so that it measures a burst without the wait for credit that follows.
const sample_ms = 16;
const samples_per_window = 32;

pub const ReceiveWindow = struct {
    bytes: u32 = initial_bytes,
    sample_bytes: u32 = 0,
    peak_sample_bytes: u32 = 0,
    sample_end_ms: u64 = 0,

    pub fn recordConsumed(self: *ReceiveWindow, count: u32, now_ms: u64) void {
        if (now_ms >= self.sample_end_ms) {
            self.sample_end_ms = now_ms + sample_ms;
            self.sample_bytes = 0;
        }
        self.sample_bytes +|= count;
        self.peak_sample_bytes = @max(self.peak_sample_bytes, self.sample_bytes);
    }

    /// Grow as far as the rate and the budget allow, and return the increase. Racing threads may
    /// each exceed the budget's share by one increase.
    pub fn grow(self: *ReceiveWindow, budget: *BufferBudget) u32 {
        const wanted = @min(self.peak_sample_bytes *| samples_per_window, bytes_max);
        if (wanted <= self.bytes or budget.isUnderPressure()) return 0;
        const others = budget.window_bytes.load(.monotonic) - (self.bytes - initial_bytes);
        const share = budget.windowBytesMax();
        // Taking half of what is left keeps room for the next upload.
        const large = (share -| others) / 2;
        const small = @min(small_bytes, share + share / 2 -| others);
        const increase: u32 = @min(wanted, @max(large, small)) -| self.bytes;
        _ = budget.window_bytes.fetchAdd(increase, .monotonic);
        self.bytes += increase;
        return increase;
    }

    pub fn release(self: *ReceiveWindow, budget: *BufferBudget) void {
        if (self.bytes == initial_bytes) return;
        _ = budget.window_bytes.fetchSub(self.bytes - initial_bytes, .monotonic);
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

test "receive windows together stay within their share of the budget" {
    var budget = BufferBudget{ .bytes_max = 256 << 20 };
    var windows: [200]ReceiveWindow = @splat(.{});
    for (&windows) |*window| {
        window.recordConsumed(4 << 20, 0);
        _ = window.grow(&budget);
    }
    try std.testing.expectEqual(small_bytes, windows[60].bytes);
    try std.testing.expect(budget.window_bytes.raw <= 96 << 20);
    for (&windows) |*window| window.release(&budget);
    try std.testing.expectEqual(0, budget.window_bytes.raw);
}
