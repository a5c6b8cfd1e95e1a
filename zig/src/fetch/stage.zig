//! The state machine of a cache miss: its stages, the data that exists only in one of them, and the
//! allowed transitions.
//!
//! `Miss.enter` is the only function that changes the stage. It checks these tables, and releases
//! what the payload of the previous stage owns.

const std = @import("std");
const CacheFill = @import("storing/cache_fill.zig").CacheFill;
const Lock = @import("../shared/cache_lock.zig").Lock;

pub const Stage = union(enum) {
    /// The first stage of a miss. It waits here until Python has loaded the site's configuration,
    /// or while a browser's request to preload an image is delayed on purpose.
    routing: struct { query_count: u8 = 0, has_delayed: bool = false },
    /// Waiting for the response of an authentication server.
    authorizing,
    /// Buffering the request body, looking up the cache, and choosing where to fetch from.
    looking_up,
    /// Waiting while a cached body from before a restart is read from disk and checked for
    /// corruption.
    verifying: *JobWait,
    /// Waiting for another request's fetch. The miss counts among the waiters of `lock`.
    waiting: struct { lock: *Lock, deadline_ms: u64 },
    /// Waiting in the queue for a connection to the origin, whose connections are limited.
    queued: struct { since_ms: u64, query_id: u64 },
    /// Waiting for the response of another node of the cluster.
    peering,
    /// Waiting for the origin's response headers.
    fetching,
    /// Holding back the response to a write request, such as a POST, until the removal of the
    /// cached responses that it has changed is on disk.
    invalidating: *JobWait,
    /// Waiting for the rest of a body that is processed as a whole: a small cacheable response, an
    /// image that will be converted, or a download for Python.
    buffering,
    /// Waiting for Python to convert an image.
    converting,
    /// Writing the response to the cache.
    filling: *CacheFill,
    /// Streaming a response that is not stored.
    passing,
    /// Relaying an upgraded connection, such as a WebSocket. downstream/tunnel.zig moves the bytes,
    /// and the miss exists only so that the connection counts toward the limit on tunnels.
    tunneling,
    /// Sending a large file that is cached in slices. For each request for missing slices, the miss
    /// goes to the stage `peering` or `fetching`, and then returns.
    slicing,
    /// The client has left, but the origin is still working on its request. The request keeps
    /// counting toward the origin's connection limit until the origin responds.
    aborted,
    finished,

    pub const Tag = std.meta.Tag(Stage);

    /// A flag in a thread pool job that shows whether a miss still waits for that job. The job runs
    /// to its end even if the miss finishes first. `is_active` is then false, and the job must not
    /// use the miss, which may have been freed.
    pub const JobWait = struct { is_active: bool = true };

    /// Whether the state machine of a cache miss allows a transition from one stage to another. The
    /// transition to `finished` is always allowed.
    pub fn allowsTransition(from: Tag, to: Tag) bool {
        return to == .finished or std.mem.indexOfScalar(Tag, successorsOf(from), to) != null;
    }

    fn successorsOf(stage: Tag) []const Tag {
        // The stages that can follow once a source has been chosen: another attempt at an origin or
        // a peer, or sending a cached file from its slices.
        const sources = [_]Tag{ .queued, .fetching, .peering, .slicing };
        const responses = [_]Tag{ .invalidating, .filling, .passing, .tunneling };
        return switch (stage) {
            .routing => &.{ .looking_up, .queued, .authorizing },
            .authorizing => &.{ .routing, .aborted },
            .verifying, .waiting => &.{.looking_up},
            .looking_up => &(sources ++ [_]Tag{ .verifying, .waiting }),
            .queued => &.{ .fetching, .slicing, .authorizing },
            .peering => &(sources ++ responses),
            .fetching => &(sources ++ responses ++ [_]Tag{ .buffering, .converting, .aborted }),
            .invalidating => &.{ .fetching, .peering },
            .buffering => &(sources ++ [_]Tag{ .buffering, .converting, .filling, .passing }),
            .converting => &.{.buffering},
            .filling => &.{ .buffering, .passing, .slicing },
            .slicing => &(sources ++ [_]Tag{.looking_up}),
            .passing, .tunneling, .aborted, .finished => &.{},
        };
    }

    /// The resources that a miss can hold across stages: an upstream request, a place in the
    /// origin's connection limit, a cache lock, a pinned stale response, and a download of slices.
    pub const Resources = packed struct {
        fetch: bool = false,
        origin_slot: bool = false,
        cache_lock: bool = false,
        stale_pin: bool = false,
        transfer: bool = false,
    };

    /// Whether it is valid for a miss to hold exactly these resources when it enters a stage. For
    /// example, a miss that waits for another request's fetch must hold none. Each transition
    /// asserts this, to catch leaks.
    pub fn allowsResources(stage: Tag, has: Resources) bool {
        return switch (stage) {
            .routing, .waiting, .finished => has == Resources{},
            // A waiter that is allowed to fetch too holds the lock during its next lookup.
            .looking_up, .verifying => has == Resources{ .cache_lock = has.cache_lock },
            .queued, .tunneling => !has.fetch and !has.origin_slot,
            .authorizing => has == Resources{ .fetch = true, .origin_slot = true },
            .aborted => has.fetch and has.origin_slot and !has.cache_lock and !has.transfer,
            .peering => has.fetch and !has.origin_slot,
            .fetching => has.fetch and has.origin_slot,
            .invalidating, .buffering, .converting, .filling => has.fetch and !has.transfer,
            .passing => has.fetch and !has.cache_lock and !has.stale_pin and !has.transfer,
            .slicing => has.transfer and !has.cache_lock and !has.stale_pin,
        };
    }
};

const testing = std.testing;

fn findReachable(start: Stage.Tag) std.EnumSet(Stage.Tag) {
    const stages = std.enums.values(Stage.Tag);
    var reached = std.EnumSet(Stage.Tag).initOne(start);
    for (stages) |_| for (stages) |from| for (stages) |to| {
        if (reached.contains(from) and Stage.allowsTransition(from, to)) reached.insert(to);
    };
    return reached;
}

test "miss stages: all are reachable, and a finished miss stays finished" {
    try testing.expectEqual(std.enums.values(Stage.Tag).len, findReachable(.routing).count());
    try testing.expectEqual(1, findReachable(.finished).count());
}

test "miss stages: a response that is being relayed is never fetched or stored again" {
    try testing.expectEqual(2, findReachable(.passing).count());
    try testing.expectEqual(2, findReachable(.tunneling).count());
}

test "miss stages: a waiter gets a response only through another lookup" {
    for (std.enums.values(Stage.Tag)) |to| {
        const is_expected = to == .looking_up or to == .finished;
        try testing.expectEqual(is_expected, Stage.allowsTransition(.waiting, to));
    }
}

test "miss stages: no cache lock is held while the client sets the pace" {
    try testing.expect(Stage.allowsResources(.passing, .{ .fetch = true }));
    try testing.expect(!Stage.allowsResources(.passing, .{ .fetch = true, .cache_lock = true }));
    try testing.expect(!Stage.allowsResources(.slicing, .{ .transfer = true, .cache_lock = true }));
}
