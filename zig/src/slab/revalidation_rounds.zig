//! Forced revalidation of all objects, for a cluster node that may be missing purges.
//!
//! During a round, every object that was stored before the round began must be revalidated once
//! before it is served. Unlike a soft purge, a round does not change any object. It therefore works
//! while the disk is frozen, and ending it restores all hits. Outside a round, the check costs one
//! load per hit.
//!
//! The first round begins when the purge deadline passes, and another one after each interval.
//! neuro.features.purge.lag_monitor extends the deadline while the node has all purges. The serving
//! threads check it whenever they read the clock, so it also holds if Python is blocked or the
//! process was paused. Its clock is CLOCK_BOOTTIME, which counts a suspend of the host and cannot
//! be set.

const std = @import("std");
const sys = @import("../sys.zig");
const Mutex = @import("../threads.zig").Mutex;
const Object = @import("../arena/object_layout.zig").Object;
const Slab = @import("slab.zig").Slab;
const isUpTo = @import("purge/purge.zig").isUpTo;

const Round = packed struct(u64) {
    /// Never reused, so the marks of earlier rounds need not be cleared.
    number: u31 = 0,
    is_active: bool = false,
    /// The newest generation that must be revalidated.
    generation: u32 = 0,
};

pub const Rounds = struct {
    current: std.atomic.Value(Round) = .init(.{}),
    /// The monotonic time at which the current round began, or 0 outside a round.
    began_us: std.atomic.Value(u64) = .init(0),
    /// When the next round begins. A node without peers has no deadline.
    deadline_us: std.atomic.Value(u64) = .init(std.math.maxInt(u64)),
    interval_us: u64 = 0,
    /// Serializes all changes.
    mutex: Mutex = .{},

    /// Set the deadline, and end the current round if the deadline is in the future. One that has
    /// passed does not affect the schedule of rounds that have already begun.
    pub fn setDeadline(self: *Rounds, deadline_us: u64, interval_us: u64, boot_us: u64) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        self.interval_us = interval_us;
        if (self.isActive()) {
            if (deadline_us <= boot_us) return;
            self.advance(null);
        }
        self.deadline_us.store(deadline_us, .release);
    }

    pub inline fn hasDeadlinePassed(self: *const Rounds, boot_us: u64) bool {
        return boot_us >= self.deadline_us.load(.acquire);
    }

    fn beginNext(self: *Rounds, generation: *const std.atomic.Value(u32), boot_us: u64) void {
        @branchHint(.cold);
        self.mutex.lock();
        defer self.mutex.unlock();
        if (!self.hasDeadlinePassed(boot_us)) return;
        self.advance(generation.load(.monotonic));
        // Last, so that a thread that reads the new deadline also reads the new round.
        self.deadline_us.store(boot_us +| self.interval_us, .release);
    }

    /// Begin a round for the objects up to `generation`, or end the round if that is null.
    fn advance(self: *Rounds, generation: ?u32) void {
        self.began_us.store(if (generation == null) 0 else sys.monotonicMicroseconds(), .seq_cst);
        const number = self.current.load(.monotonic).number +% 1;
        self.current.store(
            .{
                .number = number,
                .is_active = generation != null,
                .generation = generation orelse 0,
            },
            .monotonic,
        );
    }

    pub fn isActive(self: *const Rounds) bool {
        return self.current.load(.monotonic).is_active;
    }
};

/// Begin a round if the deadline has passed at `boot_us`, a time of CLOCK_BOOTTIME.
pub inline fn enforceDeadline(slab: *Slab, boot_us: u64) void {
    const rounds = &slab.revalidation;
    if (rounds.hasDeadlinePassed(boot_us)) rounds.beginNext(&slab.generation, boot_us);
}

/// Whether the object must be revalidated before it is served, even if it is fresh.
pub inline fn isDue(slab: *const Slab, object: *const Object) bool {
    const round = slab.revalidation.current.load(.monotonic);
    if (!round.is_active) return false;
    return isUpTo(object.generation.load(.monotonic), round.generation) and
        markOf(slab, object).load(.monotonic) != round.number;
}

/// Exempt an object from the rest of the current round.
pub fn markRevalidated(slab: *Slab, object: *const Object) void {
    const round = slab.revalidation.current.load(.monotonic);
    if (round.is_active) markOf(slab, object).store(round.number, .monotonic);
}

/// Give a relocated object its own mark, instead of that of the slot's previous object.
pub fn copyMark(slab: *Slab, from: *const Object, to: *const Object) void {
    if (slab.revalidation.isActive()) {
        markOf(slab, to).store(markOf(slab, from).load(.monotonic), .monotonic);
    }
}

fn markOf(slab: *const Slab, object: *const Object) *std.atomic.Value(u32) {
    return slab.pages.counters.revalidatedAt(slab.refOf(object));
}
