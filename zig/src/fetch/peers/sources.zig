//! Chooses the peers that a miss tries, in order, before or instead of the origin.
//!
//! Rendezvous hashing assigns each key to an owner, which fetches it for the other nodes. The
//! cluster's object directory also lists the *holders* of large and popular objects, the nodes that
//! have a copy. A request is never forwarded twice: a holder serves only from its cache, and an
//! owner queries only holders.

const std = @import("std");
const cluster = @import("../../shared/cluster.zig");
const NodeId = cluster.NodeId;
const Operation = @import("../../http/peer_protocol.zig").Operation;

/// The most peers that a miss queries for a cached copy. Each query adds a round trip before the
/// origin is contacted.
const lookups_max = 2;
const fallbacks_max = 2;

pub const Source = struct { node: NodeId, operation: Operation };

pub const Listing = @import("../messages/topics.zig").Listing;

pub const Input = struct {
    key: []const u8,
    own: NodeId,
    route: *const cluster.Route,
    holders: []const NodeId = &.{},
    /// The ID of the peer whose request this node is handling, or 0 if the request is not from a
    /// peer.
    requester: NodeId = 0,
    may_fetch: bool = true,
    /// Whether this node has joined the cluster recently. The keys for which it is now responsible
    /// are then still cached by the nodes that were responsible before. Those are next in the
    /// rendezvous hash order, so it queries them.
    is_new: bool = false,
    /// Whether to request a cached copy even from peers that are farther away than the origin.
    /// Cache warming does so, because no client waits.
    accepts_slow: bool = false,
};

pub const Sources = struct {
    items: [lookups_max + fallbacks_max]Source = undefined,
    count: u8 = 0,
    taken_count: u8 = 0,
    is_owner: bool = false,
    are_previous_owners: bool = false,

    pub fn choose(input: *const Input) Sources {
        const owner = findOwner(input.key, input.route) orelse input.own;
        var self = Sources{ .is_owner = owner == input.own or input.requester != 0 };
        if (self.is_owner) {
            self.addLookups(input, input.holders, 0, lookups_max);
            self.are_previous_owners = self.count == 0 and input.is_new;
            if (self.are_previous_owners) {
                self.addLookups(input, input.route.owners, 0, lookups_max);
            }
            return self;
        }
        self.addLookups(input, input.holders, owner, 1);
        self.add(owner, if (input.may_fetch) .fetch else .lookup);
        if (contains(input.holders, owner)) std.mem.reverse(Source, self.items[0..self.count]);
        return self;
    }

    pub fn addFallbacks(self: *Sources, route: *const cluster.Route, operation: Operation) void {
        for (route.fallbacks[0..@min(route.fallbacks.len, fallbacks_max)]) |node| {
            self.add(node, operation);
        }
    }

    pub fn next(self: *Sources) ?Source {
        if (self.taken_count == self.count) return null;
        defer self.taken_count += 1;
        return self.items[self.taken_count];
    }

    /// Step back in the list of peers to try, so that `next` returns the same peer again.
    pub fn repeat(self: *Sources) void {
        self.taken_count -= 1;
    }

    /// Step back in the list of peers to try, so that `next` returns the same peer again. This
    /// time, that peer may serve only from its cache, and must not fetch from the origin.
    pub fn repeatAsLookup(self: *Sources) void {
        self.repeat();
        self.items[self.taken_count].operation = .lookup;
    }

    fn add(self: *Sources, node: NodeId, operation: Operation) void {
        self.items[self.count] = .{ .node = node, .operation = operation };
        self.count += 1;
    }

    /// Add up to `count` of the candidate nodes to the list of peers to query for a cached copy.
    /// Nearby nodes come first, and otherwise the rendezvous hash of the key decides. This node,
    /// the requesting peer and `excluded` are skipped.
    fn addLookups(
        self: *Sources,
        input: *const Input,
        candidates: []const NodeId,
        excluded: NodeId,
        count: usize,
    ) void {
        var added: [lookups_max]NodeId = @splat(0);
        const others = [_]NodeId{ input.own, input.requester, excluded };
        for (added[0..count]) |*node| {
            node.* = findBest(input.key, candidates, &.{ &others, &added, input.route.far }) orelse
                findBest(input.key, candidates, &.{
                    &others,
                    &added,
                    if (input.accepts_slow) &.{} else input.route.slow,
                }) orelse return;
            self.add(node.*, .lookup);
        }
    }
};

pub fn findOwner(key: []const u8, route: *const cluster.Route) ?NodeId {
    return findBest(key, route.owners, &.{});
}

pub fn contains(nodes: []const NodeId, node: NodeId) bool {
    return std.mem.indexOfScalar(NodeId, nodes, node) != null;
}

/// Return the candidate node with the highest rendezvous hash score for a key, skipping those in
/// any of the `excluded` lists. Returns null if no candidate is left.
fn findBest(key: []const u8, candidates: []const NodeId, excluded: []const []const NodeId) ?NodeId {
    var best: ?NodeId = null;
    var best_score: u64 = 0;
    candidates: for (candidates) |node| {
        for (excluded) |nodes| {
            if (contains(nodes, node)) continue :candidates;
        }
        const score = if (candidates.len == 1) 0 else scoreOf(node, key);
        if (score >= best_score) best, best_score = .{ node, score };
    }
    return best;
}

/// Compute a node's rendezvous hash score for a cache key. The node with the highest score fetches
/// that key from the origin for the others.
pub fn scoreOf(node: NodeId, key: []const u8) u64 {
    var name: ["65535".len]u8 = undefined;
    var digest: [8]u8 = undefined;
    std.crypto.hash.blake2.Blake2b(64).hash(
        key,
        &digest,
        .{ .key = std.fmt.bufPrint(&name, "{d}", .{node}) catch unreachable },
    );
    return std.mem.readInt(u64, &digest, .big);
}

fn expectSources(input: Input, expected: []const Source) !void {
    const sources = Sources.choose(&input);
    try std.testing.expectEqualSlices(Source, expected, sources.items[0..sources.count]);
}

test "peer sources are a holder and the owner, and a request is never forwarded twice" {
    const route = cluster.Route{ .owners = &.{2}, .far = &.{ 4, 5 }, .slow = &.{5} };
    const owner = Source{ .node = 2, .operation = .fetch };
    const near = Source{ .node = 3, .operation = .lookup };
    const far = Source{ .node = 4, .operation = .lookup };
    try expectSources(.{ .key = "k", .own = 1, .route = &route, .holders = &.{ 1, 5 } }, &.{owner});
    try expectSources(
        .{ .key = "k", .own = 1, .route = &route, .holders = &.{ 3, 4 } },
        &.{ near, owner },
    );
    try expectSources(
        .{ .key = "k", .own = 1, .route = &route, .holders = &.{ 2, 3 } },
        &.{ owner, near },
    );
    try expectSources(
        .{ .key = "k", .own = 2, .route = &route, .holders = &.{ 3, 4, 5 } },
        &.{ near, far },
    );
    try expectSources(
        .{ .key = "k", .own = 1, .route = &route, .holders = &.{ 3, 4 }, .requester = 3 },
        &.{far},
    );
    try expectSources(.{ .key = "k", .own = 1, .route = &.{} }, &.{});
}
