//! A cache without bodies or size classes that runs the same policy.zig as the slab.
//!
//! It trains the actor, and compares it with the formula on a node's sampled requests.

const std = @import("std");
const anonymous_mappings = @import("../anonymous_mappings.zig");
const actor = @import("actor.zig");
const exploration = @import("exploration.zig");
const eviction_policy = @import("policy.zig");
const Candidate = @import("observation.zig").Candidate;
const ClientTag = @import("usage.zig").ClientTag;
const Node = @import("list.zig").Node;
const Policy = eviction_policy.Policy;
const Removal = eviction_policy.Removal;
const Usage = @import("usage.zig").Usage;

const allocator = std.heap.c_allocator;
/// Objects checked for expiry per eviction, as in the slab.
const expiry_steps = 32;

/// Mirrors `nc_cache_request`.
pub const Request = extern struct {
    hash: u64,
    bytes: u64,
    wall_s: u32,
    /// The time for which a new copy can be served.
    lifetime_s: u32,
    fetch_time_us: u32,
    /// See `Kind` in miss_cost.zig.
    kind: u16,
    client: ClientTag = .unknown,

    pub fn toMiss(self: *const Request) eviction_policy.Request {
        return .{
            .hash = self.hash,
            .bytes = self.bytes,
            .traits = .of(self.fetch_time_us, @truncate(self.kind)),
            .lifetime_s = self.lifetime_s,
        };
    }
};

/// Mirrors `nc_simulator_totals`.
pub const Totals = extern struct {
    requests: u64 = 0,
    misses: u64 = 0,
    missed_bytes: u64 = 0,
    /// The fetch times of all requests, and of the misses.
    fetch_time_us: u64 = 0,
    waited_us: u64 = 0,
};

const Entry = struct {
    node: Node,
    usage: Usage,
    hash: u64,
    bytes: u64,
    useless_s: u32,
    open_step: ?exploration.OpenStep = null,
};

pub const Simulator = struct {
    policy: Policy,
    /// Indexed by reference. Entry 0 is unused.
    entries: std.ArrayList(Entry) = .empty,
    free_refs: std.ArrayList(u32) = .empty,
    refs: std.AutoArrayHashMapUnmanaged(u64, u32) = .empty,
    expiry_cursor: usize = 0,
    explorer: ?*exploration.Explorer = null,
    totals: Totals = .{},

    pub fn create(capacity_bytes: u64) error{ OutOfMemory, NoMemory }!*Simulator {
        const self = try allocator.create(Simulator);
        errdefer allocator.destroy(self);
        var failpoint: anonymous_mappings.Failpoint = .{};
        self.* = .{ .policy = try Policy.init(&failpoint, capacity_bytes, capacity_bytes) };
        errdefer self.policy.deinit();
        _ = try self.entries.addOne(allocator);
        return self;
    }

    pub fn destroy(self: *Simulator) void {
        self.policy.deinit();
        self.entries.deinit(allocator);
        self.free_refs.deinit(allocator);
        self.refs.deinit(allocator);
        allocator.destroy(self);
    }

    /// Simulate one request, and return whether it was a hit.
    pub fn access(self: *Simulator, request: *const Request) error{OutOfMemory}!bool {
        self.policy.clock.setWall(request.wall_s);
        // The actor must learn from its own decisions, so the recent share stays closed.
        if (self.explorer != null) self.policy.recent_share.excess = 0;
        self.totals.requests += 1;
        self.totals.fetch_time_us +|= request.fetch_time_us;
        if (self.refs.get(request.hash)) |ref| {
            if (self.usage(ref).recordHit(&self.policy.clock, request.client)) |last_tick| {
                self.policy.recent_share.lru.recordRequest(last_tick, self.bytes(ref));
            }
            if (request.wall_s < self.uselessFrom(ref)) {
                self.settle(ref, 1);
                return true;
            }
            self.remove(ref, .replaced);
        } else _ = self.policy.countMiss(request.toMiss());
        self.totals.misses += 1;
        self.totals.missed_bytes +|= request.bytes;
        self.totals.waited_us +|= request.fetch_time_us;
        if (request.bytes <= self.policy.capacity_bytes) try self.insert(request);
        return false;
    }

    /// Stop exploring, and end the open episodes.
    pub fn endEpisodes(self: *Simulator) void {
        for (self.refs.values()) |ref| self.settle(ref, 0);
        self.explorer = null;
    }

    /// Store the object first, so that it is its own victim if the policy does not admit it.
    fn insert(self: *Simulator, request: *const Request) error{OutOfMemory}!void {
        try self.refs.ensureUnusedCapacity(allocator, 1);
        try self.entries.ensureUnusedCapacity(allocator, 1);
        try self.free_refs.ensureTotalCapacity(allocator, self.entries.capacity);
        const ref: u32 = self.free_refs.pop() orelse @intCast(self.entries.items.len);
        if (ref == self.entries.items.len) _ = self.entries.addOneAssumeCapacity();
        self.entries.items[ref] = .{
            .node = .{ .traits = request.toMiss().traits },
            .usage = std.mem.zeroes(Usage),
            .hash = request.hash,
            .bytes = request.bytes,
            .useless_s = request.wall_s +| request.lifetime_s,
        };
        self.refs.putAssumeCapacityNoClobber(request.hash, ref);
        self.policy.insert(self, ref);
        while (self.policy.used_bytes > self.policy.capacity_bytes) {
            self.remove(self.findExpired(request.wall_s) orelse self.policy.release(self).?, .gone);
        }
    }

    fn findExpired(self: *Simulator, wall_s: u32) ?u32 {
        const refs = self.refs.values();
        for (0..@min(expiry_steps, refs.len)) |_| {
            self.expiry_cursor += 1;
            if (self.expiry_cursor >= refs.len) self.expiry_cursor = 0;
            const ref = refs[self.expiry_cursor];
            if (wall_s >= self.uselessFrom(ref)) return ref;
        }
        return null;
    }

    fn remove(self: *Simulator, ref: u32, removal: Removal) void {
        self.settle(ref, 0);
        self.policy.remove(self, ref, removal);
        _ = self.refs.swapRemove(self.hash(ref));
        self.free_refs.appendAssumeCapacity(ref);
    }

    fn settle(self: *Simulator, ref: u32, hit_count: u1) void {
        const explorer = self.explorer orelse return;
        explorer.settle(&self.entries.items[ref].open_step, self.policy.ranks.floor, hit_count);
    }

    // The simulator is the policy's store; see list.zig.

    pub inline fn node(self: *Simulator, ref: u32) *Node {
        return &self.entries.items[ref].node;
    }
    pub inline fn usage(self: *Simulator, ref: u32) *Usage {
        return &self.entries.items[ref].usage;
    }
    pub inline fn hash(self: *Simulator, ref: u32) u64 {
        return self.entries.items[ref].hash;
    }
    pub inline fn bytes(self: *Simulator, ref: u32) u64 {
        return self.entries.items[ref].bytes;
    }
    pub inline fn uselessFrom(self: *Simulator, ref: u32) u32 {
        return self.entries.items[ref].useless_s;
    }
    pub inline fn isPinned(_: *Simulator, _: u32) bool {
        return false;
    }
    pub fn choose(
        self: *Simulator,
        ref: u32,
        candidate: *const Candidate,
        features: *const actor.Features,
        logits: *const actor.Logits,
    ) u8 {
        const explorer = self.explorer orelse return actor.findBest(logits);
        const action = explorer.sample(logits);
        explorer.append(
            &self.entries.items[ref].open_step,
            .{ .features = features.*, .action = action },
            self.policy.ranks.floor,
            candidate.bytes / candidate.cost,
        );
        return action;
    }
};
