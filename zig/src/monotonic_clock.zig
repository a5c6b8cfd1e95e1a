//! Moments that a step of the wall clock does not move.
//!
//! Owns: the shift between the wall clock and the time in which objects keep when they were born and when
//! they expire. That time runs with the clock since the machine started, its sleep included, so an age grows
//! by a second a second, whatever somebody does to the date. Callers see moments of the wall clock as it is
//! now, on both ways. Never: clocks; whoever reads one tells.
//!
//! The shift is the process's, not a slab's: a machine has one date. An arena file says which shift its
//! moments were written with (superblock.zig).

const std = @import("std");
const Atomic = std.atomic.Value;

/// Smaller steps are those of a clock that is set right all the time.
const step_s_min = 2;
const us_per_s = 1_000_000;
/// From here on a moment means "never" (TIME_NEVER, and the one before it for slices).
const never = std.math.maxInt(u32) - 1;
const unknown = std.math.minInt(i64);

/// Wall seconds less stored seconds.
var shift: Atomic(i64) = .init(0);
/// Microseconds of the wall clock less those since the start when the shift was 0.
var origin: Atomic(i64) = .init(unknown);

/// Both clocks, read together.
pub fn note(wall_us: u64, boot_us: u64) void {
    const distance = @as(i64, @intCast(wall_us)) - @as(i64, @intCast(boot_us));
    const known = origin.load(.monotonic);
    if (known == unknown) {
        _ = origin.cmpxchgStrong(unknown, distance - shift.load(.monotonic) * us_per_s, .monotonic, .monotonic);
        return;
    }
    const now = @divFloor(distance - known + us_per_s / 2, us_per_s);
    if (@abs(now - shift.load(.monotonic)) >= step_s_min) shift.store(now, .monotonic);
}

pub fn current() i64 {
    return shift.load(.monotonic);
}

/// Goes on with moments that another process has written; false: this one has others already.
pub fn adopt(written: i64) bool {
    if (origin.load(.monotonic) == unknown) shift.store(written, .monotonic);
    return @abs(written - shift.load(.monotonic)) < step_s_min;
}

pub fn toWall(stored: u32) u32 {
    return move(stored, shift.load(.monotonic));
}

pub fn fromWall(moment: u32) u32 {
    return move(moment, -shift.load(.monotonic));
}

fn move(moment: u32, by: i64) u32 {
    if (by == 0 or moment >= never) return moment;
    return @intCast(std.math.clamp(@as(i64, moment) + by, 0, never - 1));
}

test "a step of the wall clock moves every moment with it, and back" {
    defer {
        origin.store(unknown, .monotonic);
        shift.store(0, .monotonic);
    }
    note(1_000_000 * us_per_s, 50 * us_per_s);
    const born = fromWall(1_000_000);
    note(1_000_011 * us_per_s, 60 * us_per_s);
    try std.testing.expectEqual(1_000_000, toWall(born));
    note(1_003_660 * us_per_s - 400_000, 110 * us_per_s);
    try std.testing.expectEqual(1_003_600, toWall(born));
    note(4_000 * us_per_s, 120 * us_per_s);
    try std.testing.expectEqual(3_930, toWall(born));
    try std.testing.expectEqual(born, fromWall(toWall(born)));
    try std.testing.expectEqual(std.math.maxInt(u32), toWall(fromWall(std.math.maxInt(u32))));
    try std.testing.expect(!adopt(0) and adopt(current()));
}
