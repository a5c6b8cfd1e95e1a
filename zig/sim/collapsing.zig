//! Checks at the origins that concurrent cold misses for a resource cause one request per node.
//!
//! A request that has waited for another may have to fetch again, for example after a purge or if
//! the response is private. The check therefore ends with the first response or purge. That is
//! before the engine stops waiting after 3 s, because an origin pauses at most twice until then.

const std = @import("std");
const world = @import("world.zig");
const Resource = @import("content.zig").Resource;

var plain_ids: std.AutoHashMapUnmanaged(u64, void) = .empty;

/// Record a client's request for a whole body, without a header that could select another response.
pub fn recordPlain(id: u64) void {
    world.must(plain_ids.put(world.allocator, id, {}));
}

/// Check a request that has reached an origin.
pub fn checkFetch(resource: *Resource, id: u64) void {
    if (world.scenario.hasFaults() or !resource.is_cold or !plain_ids.contains(id)) return;
    world.count("checked cold fetches", 1);
    resource.cold_fetch_count += 1;
    if (resource.cold_fetch_count > world.scenario.node_count) {
        world.fail("request {d}: a concurrent miss was not collapsed", .{id});
    }
}
