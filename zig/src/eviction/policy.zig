//! Common interface to the eviction policies, which can be selected and tuned at run time.
//!
//! A policy only orders objects and names victims; the caller removes and frees them. Objects are
//! reached through a store (see list.zig). Calls must be serialized, but any thread may increment
//! an object's hit counter.
//!
//! Switching policies is incremental: each call migrates a few objects from the old queues to the
//! new ones, in the old eviction order and with their frequencies.

const std = @import("std");
const anonymous_mappings = @import("../anonymous_mappings.zig");
const eviction_settings = @import("settings.zig");
const s3_fifo = @import("s3_fifo.zig");
const lru = @import("lru.zig");
const Gdsf = @import("gdsf.zig").Gdsf;
const Knobs = @import("gdsf.zig").Knobs;
const Ghost = @import("ghost.zig").Ghost;
const Tuner = @import("adaptive_gdsf_tuner.zig").Tuner;

const Kind = eviction_settings.Kind;
const Settings = eviction_settings.Settings;
const flag_rigid = eviction_settings.flag_rigid;

/// The queues of one policy. Two sets are in use during a switch.
const State = struct {
    kind: Kind = .lru,
    s3: s3_fifo.S3Fifo = .{},
    gdsf: Gdsf = .{},
    lru: lru.Lru = .{},
};

/// Cap on the hit counter under GDSF. With a higher cap, hits on popular objects would only make
/// threads contend for a cache line.
const hits_max_ranked = 31;

/// Objects migrated per call during a policy switch.
const moves_per_call = 64;

pub const Policy = struct {
    settings: Settings,
    capacity_bytes: u64,
    states: [2]State = .{ .{}, .{} },
    side: u1 = 0,
    /// Number of objects still in the previous policy's queues.
    moving: u64 = 0,
    count: u64 = 0,
    ghost: Ghost,
    tuner: ?*Tuner = null,

    /// Create a policy. `object_count` estimates how many objects fit, and sizes the ghost queue.
    pub fn init(
        failpoint: *anonymous_mappings.Failpoint,
        settings: Settings,
        capacity_bytes: u64,
        object_count: u64,
    ) anonymous_mappings.Error!Policy {
        var self: Policy = .{
            .settings = settings,
            .capacity_bytes = capacity_bytes,
            .ghost = try Ghost.init(failpoint, 2 * object_count),
        };
        errdefer self.ghost.deinit();
        if (self.kind() == .adaptive) {
            self.tuner = try Tuner.create(failpoint, settings, capacity_bytes, object_count);
        }
        self.tune(self.current());
        return self;
    }

    pub fn deinit(self: *Policy) void {
        self.ghost.deinit();
        if (self.tuner) |tuner| tuner.destroy();
        self.tuner = null;
    }

    fn current(self: *Policy) *State {
        return &self.states[self.side];
    }

    pub fn kind(self: *const Policy) Kind {
        return @fromBackingInt(self.settings.kind);
    }

    fn has(self: *const Policy, flag: u32) bool {
        return self.settings.flags & flag != 0;
    }

    fn share(self: *const Policy, permille: u32) u64 {
        return @intCast(std.math.mulWide(u64, self.capacity_bytes, permille) / 1000);
    }

    /// Apply the current settings to `state` without changing its queues.
    fn tune(self: *Policy, state: *State) void {
        const settings = &self.settings;
        state.kind = self.kind();
        state.s3.small_bytes_max = self.share(settings.small_permille);
        // With a small queue of size 0, every new object would be evicted immediately.
        if (!self.has(flag_rigid)) state.s3.small_bytes_max = @max(1, state.s3.small_bytes_max);
        state.s3.main_bytes_max = self.capacity_bytes -
            @min(self.capacity_bytes, state.s3.small_bytes_max);
        state.s3.promote_hits = @intCast(settings.promote_hits);
        state.gdsf.knobs = .{
            .object_weight = settings.object_weight_permille,
            .history = settings.history_permille,
        };
        state.gdsf.newcomer = settings.newcomer_permille;
        if (state.kind == .s3_fifo) self.ghost.bytes_max = self.share(settings.ghost_permille);
    }

    /// Apply new settings, which may select a different policy. The capacity is unchanged.
    pub fn change(self: *Policy, store: anytype, settings: Settings) void {
        const before = self.kind();
        while (settings.kind != self.settings.kind and self.moving != 0) self.moveSome(store);
        self.settings = settings;
        if (self.kind() != before) {
            const isRanked = struct {
                fn of(k: Kind) bool {
                    return k == .gdsf or k == .adaptive;
                }
            }.of;
            if (!(isRanked(before) and isRanked(self.kind()))) {
                self.side = 1 - self.side;
                self.states[self.side] = .{};
                self.moving = self.count;
                self.ghost.clear();
            }
        }
        self.tune(self.current());
        if (self.kind() != .adaptive) {
            if (self.tuner) |tuner| {
                tuner.destroy();
                self.tuner = null;
            }
        }
    }

    fn moveSome(self: *Policy, store: anytype) void {
        const old = &self.states[1 - self.side];
        for (0..moves_per_call) |_| {
            if (self.moving == 0) return;
            var ref = victimOf(old, store);
            if (ref == 0) ref = anyOf(old) orelse return;
            removeFrom(old, store, ref);
            self.moving -= 1;
            self.put(store, ref);
        }
    }

    /// Return any object in `state`. Used when all of its next victims are pinned.
    fn anyOf(state: *State) ?u32 {
        const candidates = [_]u32{
            state.s3.small.oldest,
            state.s3.main.oldest,
            state.lru.queue.oldest,
            state.gdsf.ranks.lowest(),
        };
        for (candidates) |ref| {
            if (ref != 0) return ref;
        }
        return null;
    }

    fn put(self: *Policy, store: anytype, ref: u32) void {
        const state = self.current();
        store.node(ref).setSide(self.side);
        switch (state.kind) {
            .s3_fifo => state.s3.insert(store, &self.ghost, ref),
            .gdsf, .adaptive => state.gdsf.insert(store, &self.ghost, ref),
            .lru => state.lru.insert(store, ref),
        }
        const node = store.node(ref);
        node.frequency = @max(node.frequency, 1);
    }

    /// Add a newly stored object. An object recovered after a restart keeps its frequency.
    pub fn insert(self: *Policy, store: anytype, ref: u32) void {
        if (self.moving != 0) self.moveSome(store);
        self.count += 1;
        self.put(store, ref);
    }

    /// Apply one hit immediately. Only for `flag_eager`; otherwise increment `store.hits(ref)`.
    pub fn hit(self: *Policy, store: anytype, ref: u32) void {
        const state = &self.states[store.node(ref).side()];
        switch (state.kind) {
            .gdsf, .adaptive => state.gdsf.hit(store, ref, 1),
            .lru => state.lru.hit(store, ref),
            .s3_fifo => {},
        }
    }

    /// Report an access to any key, cached or not, to the adaptive policy's tuner.
    pub fn observe(self: *Policy, hash: u64, bytes: u64) void {
        const tuner = self.tuner orelse return;
        if (!tuner.observe(hash, bytes, self.settings.goal_permille)) return;
        self.follow(tuner.knobs());
    }

    /// Apply GDSF parameters chosen by a tuner, which may be shared with other policies.
    pub fn follow(self: *Policy, knobs: Knobs) void {
        self.current().gdsf.knobs = knobs;
    }

    /// Set the capacity, which changes as pages move between size classes.
    pub fn resize(self: *Policy, capacity_bytes: u64) void {
        if (capacity_bytes == self.capacity_bytes) return;
        const knobs = self.current().gdsf.knobs;
        self.capacity_bytes = capacity_bytes;
        self.tune(self.current());
        self.follow(knobs);
    }

    /// Return the mean size of the objects in the GDSF queues.
    pub fn meanBytes(self: *const Policy) u64 {
        return self.states[self.side].gdsf.meanBytes();
    }

    /// Return the current weight of object hits against byte hits, in permille.
    pub fn objectWeight(self: *const Policy) u32 {
        return self.states[self.side].gdsf.knobs.object_weight;
    }

    /// Return the value at which an object's hit counter saturates. Further hits write nothing.
    pub fn hitsMax(self: *const Policy) u8 {
        return switch (self.kind()) {
            .lru => 1,
            .s3_fifo => @intCast(@max(3, self.settings.promote_hits)),
            .gdsf, .adaptive => hits_max_ranked,
        };
    }

    fn removeFrom(state: *State, store: anytype, ref: u32) void {
        switch (state.kind) {
            .s3_fifo => state.s3.remove(store, ref),
            .gdsf, .adaptive => state.gdsf.remove(store, ref),
            .lru => state.lru.remove(store, ref),
        }
    }

    /// Remove an object for a reason other than eviction.
    pub fn remove(self: *Policy, store: anytype, ref: u32) void {
        const side = store.node(ref).side();
        if (side != self.side) self.moving -= 1;
        self.count -= 1;
        removeFrom(&self.states[side], store, ref);
    }

    /// Remove an evicted object. Policies with a ghost queue record it there.
    pub fn evict(self: *Policy, store: anytype, ref: u32) void {
        const state = &self.states[store.node(ref).side()];
        if (state == self.current()) switch (state.kind) {
            .s3_fifo => s3_fifo.S3Fifo.remember(store, &self.ghost, ref),
            .gdsf, .adaptive => state.gdsf.remember(store, &self.ghost, ref),
            else => {},
        };
        self.remove(store, ref);
    }

    fn victimOf(state: *State, store: anytype) u32 {
        return switch (state.kind) {
            .s3_fifo => state.s3.victim(store),
            .gdsf, .adaptive => state.gdsf.victim(store),
            .lru => state.lru.victim(store),
        };
    }

    /// Return the next object to evict, without removing it, or 0 if all candidates are pinned.
    pub fn victim(self: *Policy, store: anytype) u32 {
        if (self.moving != 0) self.moveSome(store);
        const ref = victimOf(self.current(), store);
        if (ref != 0 or self.moving == 0) return ref;
        return victimOf(&self.states[1 - self.side], store);
    }

    /// Return the coldest known object without changing any state, or 0 if the policy is empty.
    /// `prev()` leads from it to newer objects.
    pub fn candidate(self: *const Policy) u32 {
        const state = &self.states[self.side];
        const refs: [2]u32 = switch (state.kind) {
            .s3_fifo => .{ state.s3.small.oldest, state.s3.main.oldest },
            .gdsf, .adaptive => .{ state.gdsf.ranks.lowest(), 0 },
            .lru => .{ state.lru.queue.oldest, 0 },
        };
        for (refs) |ref| {
            if (ref != 0) return ref;
        }
        return 0;
    }

    /// Whether an object should survive when its size class shrinks: it was hit since it was last
    /// examined, or it is still far from eviction. Changes no state.
    pub fn isWorthKeeping(self: *const Policy, store: anytype, ref: u32) bool {
        if (store.hits(ref).load(.monotonic) != 0) return true;
        const state = &self.states[store.node(ref).side()];
        return switch (state.kind) {
            .lru => false,
            .s3_fifo => s3_fifo.S3Fifo.isInMain(store, ref),
            .gdsf, .adaptive => state.gdsf.ranks.isFresh(store, ref),
        };
    }

    /// Replace `from` with its relocated copy `to`, whose node must already be a copy.
    pub fn replace(self: *Policy, store: anytype, from: u32, to: u32) void {
        const state = &self.states[store.node(from).side()];
        switch (state.kind) {
            .s3_fifo => state.s3.listOf(store, from).replace(store, from, to),
            .gdsf, .adaptive => state.gdsf.ranks.replace(store, from, to),
            .lru => state.lru.queue.replace(store, from, to),
        }
    }

    /// Whether an object of this size may be stored.
    pub fn admits(self: *const Policy, bytes: u64) bool {
        if (bytes > self.share(self.settings.admit_permille)) return false;
        if (!self.has(flag_rigid)) return true;
        const state = &self.states[self.side];
        return switch (state.kind) {
            .s3_fifo => bytes < state.s3.small_bytes_max,
            else => true,
        };
    }

    /// Whether new objects compete with cached ones by priority, and so may be evicted at once.
    pub fn ranksNewcomers(self: *const Policy) bool {
        return self.kind() == .gdsf or self.kind() == .adaptive;
    }
};
