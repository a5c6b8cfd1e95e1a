//! What the engine knows about the other nodes: the table that neuro/edge/peers/service.py
//! publishes, and the state that all threads update.

const std = @import("std");
const sys = @import("../sys.zig");
const Atomic = std.atomic.Value;
const encoding = @import("../encoding.zig");
const Rating = @import("../slab/admission.zig").Rating;
const WriteHistory = @import("write_history.zig").WriteHistory;

pub const NodeId = u16;
/// The SHA-256 digest of a certificate.
pub const Fingerprint = [32]u8;

/// The nodes that take part in the misses of one site on this node.
pub const Route = struct {
    /// The nodes among which rendezvous hashing chooses a key's owner. It may exclude this node.
    owners: []const NodeId = &.{},
    /// The peers that can fetch if this node cannot connect to the origin, nearest first.
    fallbacks: []const NodeId = &.{},
    /// The peers whose small responses are stored even if they are requested for the first time.
    far: []const NodeId = &.{},
    /// The peers that are not worth querying even if they have the object: the origin is nearer.
    slow: []const NodeId = &.{},
    /// Whether all requests go to `fallbacks` first.
    is_origin_unreachable: bool = false,
};

/// What a node does with a peer's object.
pub const Handling = enum(u8) {
    /// Send it to the client without storing it.
    proxy,
    /// Send it to the client, and store it.
    copy,
    /// Send the client to the peer.
    redirect,
};

/// Size thresholds for peers' objects, and timeouts for peer requests.
pub const Rules = struct {
    /// Larger objects are copied only if they are popular.
    copy_bytes_max: u64,
    /// For larger objects that are not copied, the client is redirected to the peer if possible.
    proxy_bytes_max: u64,
    /// Below this size, a browser's request copies even an object that is requested for the first
    /// time, because prediction learns only from responses that the node has stored.
    learned_bytes_max: u64,
    /// How long a miss for a listed key waits for this node's own object directory.
    directory_timeout_ms: u32,
    /// How long an owner keeps a peer waiting while it cannot connect to the origin.
    connect_timeout_ms: u32,
    /// For a cached object. A peer that takes longer is slower than most origins.
    lookup_timeout_ms: u32,
    /// Between heartbeats or bytes. After this, the peer is dead, paused or partitioned.
    silent_timeout_ms: u32,

    const Candidate = struct {
        /// Null while the peer is fetching a body of unknown length, which counts as small.
        size_bytes: ?u64,
        rating: Rating = .ordinary,
        /// Whether this node can store the object, as a whole or in slices.
        fits: bool = true,
        is_sliced: bool = false,
        /// Whether the client can be sent to the peer; see rules/peer_redirect_safety.zig.
        can_redirect: bool = false,
        is_predicted: bool = false,
        /// Whether the predictor may learn from the request, for which it needs a copy.
        is_learned: bool = false,
        /// Whether this node has a use for a copy that the rating does not reflect, or the peer is
        /// so far away that another request to it is slow.
        is_needed: bool = false,
    };

    /// Decide what to do with a peer's object. The first rule that applies decides.
    pub fn decide(self: *const Rules, object: Candidate) Handling {
        const size_bytes = object.size_bytes orelse 0;
        const is_small = size_bytes <= self.copy_bytes_max;
        const is_large = size_bytes > self.proxy_bytes_max;
        if (object.fits and object.rating == .popular) return .copy;
        if (is_large and object.rating != .cold and object.can_redirect) return .redirect;
        if (!object.fits) return .proxy;
        if (is_small and object.rating.isAdmitted()) return .copy;
        const has_use = (object.is_predicted and (!is_large or object.is_sliced)) or
            (object.is_needed and (is_small or object.is_sliced)) or
            (object.is_learned and size_bytes < self.learned_bytes_max);
        return if (has_use) .copy else .proxy;
    }
};

/// Routes for sites with the regional and with the cluster-wide peer scope.
const Routes = [2]Route;
const Exception = struct { origin_set: usize, routes: Routes };

pub const View = struct {
    own: NodeId = 0,
    /// Plaintext is accepted only after Python has published a view that allows it.
    uses_tls: bool = true,
    rules: Rules = std.mem.zeroes(Rules),
    /// The value of `sharing.public_url`, or empty.
    public_url: []const u8 = "",
    /// Whether peers may send clients to `public_url`, which requires that this node is ready.
    accepts_redirects: bool = false,
    /// The live peers. Each has an `OriginSet` with one member, which lives as long as the engine.
    peers: []const struct { node: NodeId, origin_set: usize } = &.{},
    /// The certificates that Python has checked. Node 0 means rejected.
    certificates: []const struct { fingerprint: Fingerprint, node: NodeId } = &.{},
    routes: Routes = @splat(.{}),
    /// The origins that have other routes, sorted.
    exceptions: []const Exception = &.{},

    pub fn findPeer(self: *const View, node: NodeId) ?usize {
        for (self.peers) |peer| {
            if (peer.node == node) return peer.origin_set;
        }
        return null;
    }

    /// Return the node of a certificate, 0 if it is rejected, or null if it has not been checked.
    pub fn identify(self: *const View, fingerprint: Fingerprint) ?NodeId {
        for (self.certificates) |*known| {
            if (std.mem.eql(u8, &known.fingerprint, &fingerprint)) return known.node;
        }
        return null;
    }

    pub fn findRoute(self: *const View, origin_set: usize, is_cluster_wide: bool) *const Route {
        const index = std.sort.binarySearch(Exception, self.exceptions, origin_set, compare);
        const routes = if (index) |found| &self.exceptions[found].routes else &self.routes;
        return &routes[@intFromBool(is_cluster_wide)];
    }

    fn compare(origin_set: usize, exception: Exception) std.math.Order {
        return std.math.order(origin_set, exception.origin_set);
    }
};

/// A `View` for shared/rcu.zig. It is valid for one event loop iteration.
pub const Table = struct {
    arena: std.heap.ArenaAllocator,
    view: View = .{},
    generation: u64 = 0,
    next: ?*Table = null,

    /// Deserialize a table. Empty `bytes` describe a standalone node.
    pub fn create(bytes: []const u8) encoding.Error!*Table {
        const self = try sys.allocator.create(Table);
        self.* = .{ .arena = .init(sys.allocator) };
        errdefer self.destroy();
        const memory = self.arena.allocator();
        const copy = try memory.dupe(u8, bytes);
        if (copy.len > 0) self.view = try encoding.decode(View, copy, memory);
        return self;
    }

    pub fn destroy(self: *Table) void {
        self.arena.deinit();
        sys.allocator.destroy(self);
    }
};

/// "Sent" and "received" refer to requests.
pub const Counter = enum {
    sent_entry,
    sent_plain,
    sent_miss,
    sent_failed,
    sent_wrong,
    sent_skipped,
    sent_entry_bytes,
    received_entry,
    received_plain,
    received_miss,
    received_entry_bytes,
    connections_opened,
    connections_closed,
};

/// The value of `State.known_position` while this node has not caught up with the purge log.
pub const position_unknown = std.math.maxInt(u64);

pub const State = struct {
    /// The newest purge that this node has applied, and the newest that it knows of.
    applied_position: Atomic(u64) = .init(0),
    known_position: Atomic(u64) = .init(position_unknown),
    /// The applied position at which a peer's request has last given up waiting for a purge.
    stalled_position: Atomic(u64) = .init(position_unknown),
    /// The first write of the object API that this node's copies do not reflect yet. With 0, they
    /// have not been checked, and only Python serves them. See
    /// neuro/features/objects/object_replica.py.
    objects_end: Atomic(u64) = .init(std.math.maxInt(u64)),
    /// Whether the node has never had a peer, so that all uploaded objects are in its slab.
    is_standalone: Atomic(bool) = .init(false),
    /// The number of the batch in which Python collects invalidations, or 0 if it does not, and
    /// hashes of the URLs that have been reported for it. See fetch/peers/invalidations.zig.
    invalidation_batch: Atomic(u64) = .init(0),
    recent_invalidations: [1024]Atomic(u64) = @splat(.init(0)),
    write_markers: WriteMarkers = .{},
    /// The most by which the times of a copy were too late, because a peer's clock was ahead.
    clock_lead_s: Atomic(u32) = .init(0),
    previous_owners: PreviousOwners = .{},
    writes: WriteHistory = .{},
    counters: std.EnumArray(Counter, Atomic(u64)) = .initFill(.init(0)),

    pub fn read(self: *State, counter: Counter) u64 {
        return self.counters.getPtr(counter).load(.monotonic);
    }

    pub fn count(self: *State, counter: Counter, amount: u64) void {
        _ = self.counters.getPtr(counter).fetchAdd(amount, .monotonic);
    }
};

/// The sites for which the cluster knows that this node may have pending invalidations
/// (neuro/features/purge/write_markers.py). A site that loses its slot costs a query. Thread-safe.
const WriteMarkers = struct {
    const Slot = packed struct(u64) { site_id: u32 = 0, until_s: u32 = 0 };

    slots: [4096]Atomic(Slot) = @splat(.init(.{})),

    pub fn set(self: *WriteMarkers, site_id: u32, duration_s: u16, now_ms: u64) void {
        const until_s = if (duration_s == 0) 0 else now_ms / std.time.ms_per_s + duration_s;
        const slot = Slot{ .site_id = site_id, .until_s = @intCast(until_s) };
        self.slots[site_id % self.slots.len].store(slot, .seq_cst);
    }

    pub fn has(self: *const WriteMarkers, site_id: u32, now_ms: u64) bool {
        const slot = self.slots[site_id % self.slots.len].load(.seq_cst);
        return slot.site_id == site_id and now_ms / std.time.ms_per_s < slot.until_s;
    }
};

/// Decides how long a node that has joined looks for its keys at the nodes that owned them before.
const PreviousOwners = struct {
    /// After this many consecutive misses, fewer than 1 in 50 objects remain to be found.
    const misses_max = 256;
    const duration_ms_max = 600_000;

    miss_count: Atomic(u32) = .init(0),
    until_ms: Atomic(u64) = .init(0),

    pub fn begin(self: *PreviousOwners, now_ms: u64) void {
        self.miss_count.store(0, .monotonic);
        self.until_ms.store(now_ms + duration_ms_max, .monotonic);
    }

    pub fn record(self: *PreviousOwners, is_found: bool) void {
        if (is_found) {
            self.miss_count.store(0, .monotonic);
        } else {
            _ = self.miss_count.fetchAdd(1, .monotonic);
        }
    }

    pub fn areQueried(self: *const PreviousOwners, now_ms: u64) bool {
        return now_ms < self.until_ms.load(.monotonic) and
            self.miss_count.load(.monotonic) < misses_max;
    }
};

test "peer objects are copied, proxied or redirected by size and rating" {
    const rules = std.mem.zeroInit(Rules, .{
        .copy_bytes_max = 50,
        .proxy_bytes_max = 100,
        .learned_bytes_max = 10,
    });
    // The results are for a cold, an ordinary and a popular object.
    for ([_]struct { Rules.Candidate, [3]Handling }{
        .{ .{ .size_bytes = 50, .can_redirect = true }, .{ .proxy, .copy, .copy } },
        .{ .{ .size_bytes = null }, .{ .proxy, .copy, .copy } },
        .{ .{ .size_bytes = 51 }, .{ .proxy, .proxy, .copy } },
        .{ .{ .size_bytes = 100, .can_redirect = true }, .{ .proxy, .proxy, .copy } },
        .{ .{ .size_bytes = 101, .can_redirect = true }, .{ .proxy, .redirect, .copy } },
        .{ .{ .size_bytes = 101 }, .{ .proxy, .proxy, .copy } },
        .{ .{ .size_bytes = 101, .is_sliced = true }, .{ .proxy, .proxy, .copy } },
        .{ .{ .size_bytes = 1, .fits = false, .is_needed = true }, @splat(.proxy) },
        .{
            .{ .size_bytes = 101, .fits = false, .can_redirect = true },
            .{ .proxy, .redirect, .redirect },
        },
        .{ .{ .size_bytes = 100, .is_predicted = true }, @splat(.copy) },
        .{ .{ .size_bytes = 101, .is_predicted = true }, .{ .proxy, .proxy, .copy } },
        .{ .{ .size_bytes = 50, .is_needed = true }, @splat(.copy) },
        .{ .{ .size_bytes = 51, .is_needed = true }, .{ .proxy, .proxy, .copy } },
        .{ .{ .size_bytes = 101, .is_needed = true, .is_sliced = true }, @splat(.copy) },
        .{ .{ .size_bytes = 9, .is_learned = true }, @splat(.copy) },
        .{ .{ .size_bytes = 10, .is_learned = true }, .{ .proxy, .copy, .copy } },
    }) |row| {
        for ([_]Rating{ .cold, .ordinary, .popular }, row[1]) |rating, expected| {
            var object = row[0];
            object.rating = rating;
            try std.testing.expectEqual(expected, rules.decide(object));
        }
    }
    // A full cache rejects almost every large object, which must not prevent its redirect.
    for ([_]u64{ 50, 101 }, [_]Handling{ .proxy, .redirect }) |size, expected| {
        const object: Rules.Candidate =
            .{ .size_bytes = size, .rating = .rejected, .can_redirect = true };
        try std.testing.expectEqual(expected, rules.decide(object));
    }
}

test "peers that are previous owners are queried while they help, for a limited time" {
    var previous = PreviousOwners{};
    try std.testing.expect(!previous.areQueried(0));
    previous.begin(0);
    for (1..PreviousOwners.misses_max) |_| previous.record(false);
    previous.record(true);
    for (1..PreviousOwners.misses_max) |_| previous.record(false);
    try std.testing.expect(
        previous.areQueried(1) and !previous.areQueried(PreviousOwners.duration_ms_max),
    );
    previous.record(false);
    try std.testing.expect(!previous.areQueried(1));
}
