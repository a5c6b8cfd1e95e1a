//! The C ABI of changes: nc_slab_watch and nc_slab_poll_changes of include/neurocache.h.
//!
//! Owns: the translation. Never: what is noted.

const std = @import("std");
const abi = @import("slab_abi.zig");
const changes = @import("change_feed.zig");
const Slab = @import("slab.zig").Slab;

comptime {
    // The same figure stands in test/abi_check.c.
    std.debug.assert(@sizeOf(changes.Change) == 32);
}

export fn nc_slab_watch(slab: *Slab, count: u32) abi.Status {
    changes.watch(slab, count) catch |reason| return abi.statusOf(reason);
    return .ok;
}

export fn nc_slab_poll_changes(slab: *Slab, out: [*]changes.Change, count: u32, dropped: *u64) u32 {
    return changes.poll(slab, out[0..count], dropped);
}
