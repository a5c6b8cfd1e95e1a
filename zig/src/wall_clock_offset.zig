//! Object timestamps that are unaffected by steps of the wall clock.
//!
//! Stored creation and expiry times advance with the boot clock, which includes suspend, so ages
//! stay correct when the date is changed. This file tracks the offset between that time base and
//! the wall clock; callers pass and receive current wall-clock times. It reads no clock itself.
//!
//! The offset is per process, not per slab. A cache file records the offset of its timestamps
//! (arena/superblock.zig).

const std = @import("std");
const Atomic = std.atomic.Value;

/// Smaller differences are routine clock adjustments and are ignored.
const step_s_min = 2;
const us_per_s = 1_000_000;
/// Timestamps from here on mean "never" (TIME_NEVER, and the value before it for slices).
const never = std.math.maxInt(u32) - 1;
const unknown = std.math.minInt(i64);

/// Wall-clock seconds minus stored seconds.
var shift: Atomic(i64) = .init(0);
/// Wall clock minus boot clock, in microseconds, at a shift of 0.
var origin: Atomic(i64) = .init(unknown);

/// Update the offset from simultaneous readings of the wall clock and the boot clock.
pub fn record(wall_us: u64, boot_us: u64) void {
    const distance = @as(i64, @intCast(wall_us)) - @as(i64, @intCast(boot_us));
    const known = origin.load(.monotonic);
    if (known == unknown) {
        _ = origin.cmpxchgStrong(
            unknown,
            distance - shift.load(.monotonic) * us_per_s,
            .monotonic,
            .monotonic,
        );
        return;
    }
    const now = @divFloor(distance - known + us_per_s / 2, us_per_s);
    if (@abs(now - shift.load(.monotonic)) >= step_s_min) shift.store(now, .monotonic);
}

pub fn current() i64 {
    return shift.load(.monotonic);
}

/// Adopt the offset of a cache file. Returns false if this process already uses a different one.
pub fn adopt(written: i64) bool {
    if (origin.load(.monotonic) == unknown) shift.store(written, .monotonic);
    return @abs(written - shift.load(.monotonic)) < step_s_min;
}

pub fn toWall(stored: u32) u32 {
    return move(stored, shift.load(.monotonic));
}

pub fn fromWall(time_s: u32) u32 {
    return move(time_s, -shift.load(.monotonic));
}

fn move(time_s: u32, by: i64) u32 {
    if (by == 0 or time_s >= never) return time_s;
    return @intCast(std.math.clamp(@as(i64, time_s) + by, 0, never - 1));
}

test "timestamps follow wall clock steps in both directions" {
    defer {
        origin.store(unknown, .monotonic);
        shift.store(0, .monotonic);
    }
    record(1_000_000 * us_per_s, 50 * us_per_s);
    const born = fromWall(1_000_000);
    record(1_000_011 * us_per_s, 60 * us_per_s);
    try std.testing.expectEqual(1_000_000, toWall(born));
    record(1_003_660 * us_per_s - 400_000, 110 * us_per_s);
    try std.testing.expectEqual(1_003_600, toWall(born));
    record(4_000 * us_per_s, 120 * us_per_s);
    try std.testing.expectEqual(3_930, toWall(born));
    try std.testing.expectEqual(born, fromWall(toWall(born)));
    try std.testing.expectEqual(std.math.maxInt(u32), toWall(fromWall(std.math.maxInt(u32))));
    try std.testing.expect(!adopt(0) and adopt(current()));
}
