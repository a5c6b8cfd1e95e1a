//! Forced revalidation of all objects, for a cluster node that may be missing purges.
//!
//! During a round, every object that was stored before the round began must be revalidated once
//! before it is served. Unlike a soft purge, a round does not change any object. It therefore works
//! while the disk is frozen, and ending it restores all hits. Outside a round, the check costs one
//! load per hit. neuro.features.purge.lag_monitor decides when rounds begin.

const std = @import("std");
const sys = @import("../sys.zig");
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

    /// Begin a round for the objects up to `generation`, or end the round if that is null. Calls
    /// must not be concurrent.
    pub fn advance(self: *Rounds, generation: ?u32) void {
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
