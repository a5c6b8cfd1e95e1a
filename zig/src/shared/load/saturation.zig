//! Detects that the engine has no time to spare, so that optional work can stop.
//!
//! A thread is busy if it has hardly waited for events during a whole window. Time in which other
//! threads have its core counts as busy, because its clients wait meanwhile. The engine is
//! saturated while most of its threads are busy. One connection therefore cannot saturate a node
//! with several threads.

const std = @import("std");

const window_us = std.time.us_per_s;
/// Above this utilization, the queueing delay grows faster than a prefetch can make up for.
const busy_percent_min = 90;
/// A thread that has used less CPU time was paused or starved, which shedding would not help.
const cpu_percent_min = 10;
/// How long saturation lasts after the last busy window. Shedding itself ends the busy windows, and
/// optional work must not resume each second.
const hold_ms = 5_000;

/// The utilization of one thread. Only `isBusy` may be called from other threads.
pub const ThreadMeter = struct {
    began_us: u64 = 0,
    began_cpu_us: u64 = 0,
    idle_us: u64 = 0,
    busy_until_us: std.atomic.Value(u64) = .init(0),

    /// Record a wait for events, and return whether the caller must end the window.
    pub fn recordWait(self: *ThreadMeter, began_us: u64, ended_us: u64) bool {
        self.idle_us += ended_us -| began_us;
        return ended_us -| self.began_us >= window_us;
    }

    /// Start the next window. `cpu_us` is the thread's CPU time so far.
    pub fn endWindow(self: *ThreadMeter, now_us: u64, cpu_us: u64) void {
        const length_us = now_us - self.began_us;
        const is_busy = 100 * (length_us -| self.idle_us) >= busy_percent_min * length_us and
            100 * (cpu_us -| self.began_cpu_us) >= cpu_percent_min * length_us;
        // The windows of different threads are not aligned.
        self.busy_until_us.store(if (is_busy) now_us + 2 * window_us else 0, .monotonic);
        self.began_us = now_us;
        self.began_cpu_us = cpu_us;
        self.idle_us = 0;
    }

    pub fn isBusy(self: *const ThreadMeter, now_us: u64) bool {
        return now_us < self.busy_until_us.load(.monotonic);
    }
};

pub const Saturation = struct {
    until_ms: std.atomic.Value(u64) = .init(0),

    pub fn record(self: *Saturation, busy_count: usize, thread_count: usize, now_ms: u64) void {
        if (2 * busy_count > thread_count) self.begin(now_ms, hold_ms);
    }

    pub fn begin(self: *Saturation, now_ms: u64, duration_ms: u64) void {
        self.until_ms.store(now_ms +| duration_ms, .monotonic);
    }

    /// Return for how long the engine still counts as saturated, or 0.
    pub fn findRemainingMs(self: *const Saturation, now_ms: u64) u64 {
        return self.until_ms.load(.monotonic) -| now_ms;
    }
};

test "a thread is busy only if it neither waits nor is paused" {
    const Case = struct { idle_us: u64, cpu_us: u64, is_busy: bool };
    for ([_]Case{
        .{ .idle_us = 50_000, .cpu_us = 900_000, .is_busy = true },
        .{ .idle_us = 50_000, .cpu_us = 300_000, .is_busy = true },
        .{ .idle_us = 200_000, .cpu_us = 800_000, .is_busy = false },
        .{ .idle_us = 0, .cpu_us = 5_000, .is_busy = false },
    }) |case| {
        var meter = ThreadMeter{};
        try std.testing.expect(!meter.recordWait(0, case.idle_us));
        try std.testing.expect(meter.recordWait(window_us, window_us));
        meter.endWindow(window_us, case.cpu_us);
        try std.testing.expectEqual(case.is_busy, meter.isBusy(window_us));
        try std.testing.expect(!meter.isBusy(3 * window_us));
    }
}

test "saturation needs most threads, and ends by itself" {
    var saturation = Saturation{};
    saturation.record(1, 2, 0);
    try std.testing.expectEqual(0, saturation.findRemainingMs(0));
    saturation.record(2, 3, 0);
    try std.testing.expectEqual(1, saturation.findRemainingMs(hold_ms - 1));
    try std.testing.expectEqual(0, saturation.findRemainingMs(hold_ms));
}
