//! Interleaves other tasks with an event loop iteration or a pool job.
//!
//! At a socket call, an unlock or a cache lookup, the running thread may be interrupted by other
//! tasks, which then run to their end on the same stack. That is a schedule that real threads can
//! have, provided that the interrupted thread holds no mutex.

const std = @import("std");
const operator = @import("operator.zig");
const world = @import("world.zig");

/// Whether an engine thread or a pool thread is running, as opposed to Python or a model.
pub var is_in_engine = false;
pub var held_mutex_count: u32 = 0;
var is_preempted = false;

/// Possibly run other tasks now. `key` is the cache key that is about to be looked up, if any.
pub fn offer(key: ?[]const u8) void {
    if (!is_in_engine or is_preempted or held_mutex_count > 0) return;
    const purges = key != null and world.oneIn(world.scenario.purge_during_lookup);
    if (!purges and !world.oneIn(world.scenario.preemption)) return;

    const errno = std.c._errno().*;
    defer std.c._errno().* = errno;
    is_in_engine, is_preempted = .{ false, true };
    defer is_in_engine, is_preempted = .{ true, false };
    world.trace("thread is preempted", .{});
    defer world.trace("thread continues", .{});
    if (purges) return operator.purgeAtOnce(key.?);
    for (0..1 + world.below(4)) |_| _ = world.runNext(world.now_us + world.scenario.latency_us);
}
