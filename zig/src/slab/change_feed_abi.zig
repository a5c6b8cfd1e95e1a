//! C ABI of the change feed: nc_slab_watch and nc_slab_poll_changes in include/neurocache.h.

const std = @import("std");
const slab_abi = @import("slab_abi.zig");
const change_feed = @import("change_feed.zig");
const Slab = @import("slab.zig").Slab;

comptime {
    // test/abi_check.c asserts the same size.
    std.debug.assert(@sizeOf(change_feed.Change) == 32);
}

export fn nc_slab_watch(slab: *Slab, count: u32) slab_abi.Status {
    change_feed.watch(slab, count) catch |reason| return slab_abi.statusOf(reason);
    return .ok;
}

export fn nc_slab_poll_changes(
    slab: *Slab,
    out: [*]change_feed.Change,
    count: u32,
    dropped: *u64,
) u32 {
    return change_feed.poll(slab, out[0..count], dropped);
}
