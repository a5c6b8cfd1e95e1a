//! Measures how long an event loop has been late, for example under a CPU quota.
//!
//! While a thread has origin fetches, it reads the clock at least once per `heartbeat_ms`. A much
//! longer gap between two readings is a stall, in which it could not observe the origins.

const std = @import("std");

pub const heartbeat_ms = 50;
pub const gap_us_max = (heartbeat_ms + 25) * std.time.us_per_ms;

pub const StallMeter = struct {
    /// The sum of all long gaps. Only its increase during a fetch has a meaning.
    total_us: u64 = 0,

    pub fn recordGap(self: *StallMeter, gap_us: u64) void {
        if (gap_us > gap_us_max) self.total_us += gap_us;
    }
};

/// The running median of an origin's time to first byte, which replaces samples from a stall.
pub const TypicalLatency = struct {
    /// 0 until the first response. Threads may overwrite each other's updates.
    median_us: std.atomic.Value(u64) = .init(0),

    /// Return the latency of a response for which the origin took between `least_us` and `most_us`.
    /// A stall thus makes an origin neither slower nor faster, unless these bounds prove it.
    pub fn estimate(self: *TypicalLatency, least_us: u64, most_us: u64) u64 {
        const stored_us = self.median_us.load(.monotonic);
        const median_us = if (stored_us == 0) most_us else stored_us;
        const latency_us = std.math.clamp(median_us, least_us, most_us);
        const step_us = 1 + median_us / 8;
        const next_us = std.math.clamp(latency_us, median_us -| step_us, median_us + step_us);
        self.median_us.store(next_us, .monotonic);
        return latency_us;
    }
};

test "stalls do not change an origin's latency, and do not hide a proven slowdown" {
    var typical = TypicalLatency{};
    try std.testing.expectEqual(170, typical.estimate(170, 170));
    for (0..100) |_| try std.testing.expectEqual(170, typical.estimate(20, 1200));
    try std.testing.expectEqual(3000, typical.estimate(3000, 4000));
    try std.testing.expect(typical.estimate(20, 1200) < 200);
    try std.testing.expectEqual(5, typical.estimate(0, 5));
}
