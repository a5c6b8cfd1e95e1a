//! C ABI of the change feed: nc_slab_watch and nc_slab_poll_changes in include/neurocache.h.

const std = @import("std");
const abi = @import("slab_abi.zig");
const changes = @import("change_feed.zig");
const Slab = @import("slab.zig").Slab;

comptime {
    // test/abi_check.c asserts the same size.
    std.debug.assert(@sizeOf(changes.Change) == 32);
}

export fn nc_slab_watch(slab: *Slab, count: u32) abi.Status {
    changes.watch(slab, count) catch |reason| return abi.statusOf(reason);
    return .ok;
}

export fn nc_slab_poll_changes(slab: *Slab, out: [*]changes.Change, count: u32, dropped: *u64) u32 {
    return changes.poll(slab, out[0..count], dropped);
}
