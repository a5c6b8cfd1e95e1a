//! C ABI of the slab's eviction policy; see include/neurocache.h.

const std = @import("std");
const actor = @import("../../eviction/actor.zig");
const admission = @import("../admission.zig");
const object_registration = @import("../object_registration.zig");
const Eviction = @import("eviction.zig").Eviction;
const Request = @import("../../eviction/simulator.zig").Request;
const Settings = @import("../../eviction/simulator_abi.zig").Settings;
const Slab = @import("../slab.zig").Slab;
const Status = @import("../slab_abi.zig").Status;

const State = extern struct {
    lease_counts: [actor.leases.len]u64,
    rejection_count: u64,
    object_count: u64,
    marker_count: u64,
    html_count: u64,
    used_bytes: u64,
    has_been_full: u64,
};

const ObjectUsage = extern struct {
    access_count: u32,
    fetch_time_us: u32,
    lease: f32,
    is_released: u32,
};

export fn nc_slab_set_policy(slab: *Slab, settings: *const Settings) Status {
    slab.lock();
    defer slab.unlock();
    return if (settings.applyTo(&slab.eviction.policy)) .ok else .invalid;
}

export fn nc_slab_tick(slab: *Slab, wall_s: u32) void {
    slab.eviction.policy.clock.setWall(wall_s);
}

export fn nc_slab_admit(slab: *Slab, request: *const Request) u32 {
    return @backingInt(admission.decide(slab, request.toMiss(), true));
}

export fn nc_slab_read_eviction(slab: *Slab, out: *State) void {
    slab.lock();
    defer slab.unlock();
    const policy = &slab.eviction.policy;
    out.* = .{
        .lease_counts = policy.lease_counts,
        .rejection_count = slab.eviction.rejection_count,
        .object_count = policy.object_count,
        .marker_count = slab.eviction.marker_count,
        .html_count = slab.eviction.html_count,
        .used_bytes = policy.used_bytes,
        .has_been_full = @intFromBool(slab.eviction.has_been_full),
    };
}

export fn nc_slab_start_sample(slab: *Slab, shift: u32) u64 {
    slab.eviction.sample.start(std.math.lossyCast(u5, shift));
    return slab.eviction.sample.end.load(.monotonic);
}

export fn nc_slab_read_sample(slab: *Slab, cursor: *u64, out: [*]Request, count: u64) u64 {
    return slab.eviction.sample.read(cursor, out[0..count]);
}

export fn nc_object_read_usage(slab: *Slab, handle: u64, out: *ObjectUsage) Status {
    const pinned = slab.objectOf(handle) orelse return .invalid;
    slab.lock();
    defer slab.unlock();
    const object = object_registration.current(slab, pinned);
    const usage = slab.usageOf(object);
    out.* = .{
        .access_count = @as(u32, object.frequency) + usage.recent().hits,
        .fetch_time_us = @intFromFloat(object.traits.fetch_time.microseconds()),
        .lease = actor.leases[usage.lease],
        .is_released = @intFromBool(!object.isIndexed() or Eviction.isReleased(slab, object)),
    };
    return .ok;
}

comptime {
    // test/abi_check.c asserts the same sizes.
    std.debug.assert(@sizeOf(State) == 88);
    std.debug.assert(@sizeOf(ObjectUsage) == 16);
}
