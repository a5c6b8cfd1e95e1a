//! Eviction and admission: one interface in front of every policy, chosen and tuned at run time.
//!
//! Owns: the state of the policy in force and, during a change, of the one before it.
//! Never: removes an object from an index or frees it; never knows where objects live (see Store in
//! eviction/list.zig). Called by one thread at a time. A hit only counts in the object, from any thread.
//!
//! A change of policy is no stop: objects move from the old queues to the new ones a few with each call,
//! in the old order of eviction, and keep the frequency they have earned.

const std = @import("std");
const memory = @import("../memory.zig");
const eviction_settings = @import("settings.zig");
const lists = @import("list.zig");
const fifo = @import("fifo.zig");
const lru = @import("lru.zig");
const Worth = @import("gdsf.zig").Worth;
const Knobs = @import("gdsf.zig").Knobs;
const Ghost = @import("ghost.zig").Ghost;
const Sketch = @import("sketch.zig").Sketch;
const Advisor = @import("adaptive.zig").Advisor;

const Kind = eviction_settings.Kind;
const Settings = eviction_settings.Settings;
const flag_rigid = eviction_settings.flag_rigid;

/// Queues of one policy.
const State = struct {
    kind: Kind = .sieve,
    sieve: fifo.Sieve = .{},
    s3: fifo.S3Fifo = .{},
    worth: Worth = .{},
    lru: lru.Lru = .{},
    tiny: lru.WTinyLfu = .{},
};

/// Of very popular objects; a higher bound would only make hits of several threads write to one line.
const hits_max_ranked = 31;

/// Objects that move to a new policy with each call.
const moves_per_call = 64;

pub const Policy = struct {
    settings: Settings,
    capacity_bytes: u64,
    states: [2]State = .{ .{}, .{} },
    side: u1 = 0,
    /// Objects that are still in the queues of the policy before.
    moving: u64 = 0,
    count: u64 = 0,
    ghost: Ghost,
    sketch: Sketch,
    advisor: ?*Advisor = null,

    /// `object_count`: about how many objects the capacity holds; bounds what is remembered.
    pub fn init(
        failpoint: *memory.Failpoint,
        settings: Settings,
        capacity_bytes: u64,
        object_count: u64,
    ) memory.Error!Policy {
        var self: Policy = .{
            .settings = settings,
            .capacity_bytes = capacity_bytes,
            .ghost = try Ghost.init(failpoint, 2 * object_count),
            .sketch = .{},
        };
        errdefer self.ghost.deinit();
        self.sketch = try Sketch.init(failpoint, self.counterCount(object_count));
        errdefer self.sketch.deinit();
        if (self.kind() == .adaptive) {
            self.advisor = try Advisor.create(failpoint, settings, capacity_bytes, object_count);
        }
        self.tune(self.current());
        return self;
    }

    /// libCacheSim's filter has 14.4 counters for each byte of the main part, also where bytes are objects.
    fn counterCount(self: *const Policy, object_count: u64) u64 {
        const plenty = 16 * object_count;
        if (!self.has(flag_rigid)) return plenty;
        const main = self.capacity_bytes - self.share(self.settings.window_permille);
        return @min(plenty, (main *| 14_378 +| 999) / 1000);
    }

    pub fn deinit(self: *Policy) void {
        self.ghost.deinit();
        self.sketch.deinit();
        if (self.advisor) |advisor| advisor.destroy();
        self.advisor = null;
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

    /// Applies the settings to a state; its queues stay as they are.
    fn tune(self: *Policy, state: *State) void {
        const settings = &self.settings;
        state.kind = self.kind();
        state.s3.small_bytes_max = self.share(settings.small_permille);
        // A small queue that rounds to nothing would send every newcomer straight out again.
        if (!self.has(flag_rigid)) state.s3.small_bytes_max = @max(1, state.s3.small_bytes_max);
        state.s3.main_bytes_max = self.capacity_bytes - @min(self.capacity_bytes, state.s3.small_bytes_max);
        state.s3.promote_hits = @intCast(settings.promote_hits);
        state.worth.knobs = .{ .object_weight = settings.object_weight_permille, .history = settings.history_permille };
        state.worth.newcomer = settings.newcomer_permille;
        const window = self.share(settings.window_permille);
        const main = self.capacity_bytes - window;
        const protected: u64 = @intCast(std.math.mulWide(u64, main, settings.protected_permille) / 1000);
        state.tiny.bytes_max = .{ window, main - protected, protected };
        state.tiny.is_rigid = self.has(flag_rigid);
        if (state.kind == .s3_fifo) self.ghost.bytes_max = self.share(settings.ghost_permille);
        self.sketch.rows = if (state.tiny.is_rigid) 10 else 4;
        self.sketch.ages_by_additions = !state.tiny.is_rigid;
        self.sketch.is_conservative = true;
        self.sketch.sample_max = if (state.tiny.is_rigid) 32 * main else 2 * self.sketch.counters.items.len;
    }

    /// New settings, also of another kind. The capacity stays.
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
        if (self.kind() != .adaptive) if (self.advisor) |advisor| {
            advisor.destroy();
            self.advisor = null;
        };
    }

    fn moveSome(self: *Policy, store: anytype) void {
        const old = &self.states[1 - self.side];
        for (0..moves_per_call) |_| {
            if (self.moving == 0) return;
            var ref = self.victimOf(old, store);
            if (ref == 0) ref = anyOf(old) orelse return;
            removeFrom(old, store, ref);
            self.moving -= 1;
            self.put(store, ref);
        }
    }

    /// Some object of a state all of whose next victims are pinned.
    fn anyOf(state: *State) ?u32 {
        const candidates = [_]u32{
            state.sieve.queue.oldest,      state.s3.small.oldest,         state.s3.main.oldest,
            state.lru.queue.oldest,        state.tiny.segments[0].oldest, state.tiny.segments[1].oldest,
            state.tiny.segments[2].oldest, state.worth.ranks.lowest(),
        };
        for (candidates) |ref| if (ref != 0) return ref;
        return null;
    }

    fn put(self: *Policy, store: anytype, ref: u32) void {
        const state = self.current();
        store.node(ref).setSide(self.side);
        switch (state.kind) {
            .sieve => state.sieve.insert(store, ref),
            .s3_fifo => state.s3.insert(store, &self.ghost, ref),
            .gdsf, .adaptive => state.worth.insert(store, &self.ghost, ref),
            .lru => state.lru.insert(store, ref),
            .w_tinylfu => state.tiny.insert(store, &self.sketch, ref),
        }
        const node = store.node(ref);
        node.frequency = @max(node.frequency, 1);
    }

    /// An object that is stored from now on. One that has a frequency keeps it (after a restart).
    pub fn insert(self: *Policy, store: anytype, ref: u32) void {
        if (self.moving != 0) self.moveSome(store);
        self.count += 1;
        self.put(store, ref);
    }

    /// One access to a stored object, in order. Only for `flag_eager`; others count in hits(ref).
    pub fn hit(self: *Policy, store: anytype, ref: u32) void {
        const state = &self.states[store.node(ref).side()];
        switch (state.kind) {
            .gdsf, .adaptive => state.worth.hit(store, ref, 1),
            .lru => state.lru.hit(store, ref),
            .w_tinylfu => state.tiny.hit(store, &self.sketch, ref, 1),
            .sieve, .s3_fifo => {},
        }
    }

    /// Adaptive: one access to any key, stored or not, so that the advisor sees the traffic.
    pub fn observe(self: *Policy, hash: u64, bytes: u64) void {
        const advisor = self.advisor orelse return;
        if (!advisor.observe(hash, bytes, self.settings.goal_permille)) return;
        self.follow(advisor.knobs());
    }

    /// Follows an advisor that is somebody else's.
    pub fn follow(self: *Policy, knobs: Knobs) void {
        self.current().worth.knobs = knobs;
    }

    /// The capacity of a class changes as pages move.
    pub fn resize(self: *Policy, capacity_bytes: u64) void {
        if (capacity_bytes == self.capacity_bytes) return;
        const knobs = self.current().worth.knobs;
        self.capacity_bytes = capacity_bytes;
        self.tune(self.current());
        self.follow(knobs);
    }

    /// Of the objects in the ranked queues.
    pub fn meanBytes(self: *const Policy) u64 {
        return self.states[self.side].worth.meanBytes();
    }

    /// How the ranked policies weigh object hits against byte hits at present.
    pub fn objectWeight(self: *const Policy) u32 {
        return self.states[self.side].worth.knobs.object_weight;
    }

    /// The highest count of hits that an object keeps until it is looked at: beyond it a hit stores nothing.
    pub fn hitsMax(self: *const Policy) u8 {
        return switch (self.kind()) {
            .sieve, .lru => 1,
            .s3_fifo => @intCast(@max(3, self.settings.promote_hits)),
            .gdsf, .adaptive, .w_tinylfu => hits_max_ranked,
        };
    }

    fn removeFrom(state: *State, store: anytype, ref: u32) void {
        switch (state.kind) {
            .sieve => state.sieve.remove(store, ref),
            .s3_fifo => state.s3.remove(store, ref),
            .gdsf, .adaptive => state.worth.remove(store, ref),
            .lru => state.lru.remove(store, ref),
            .w_tinylfu => state.tiny.remove(store, ref),
        }
    }

    /// An object that leaves for another reason than to make room.
    pub fn remove(self: *Policy, store: anytype, ref: u32) void {
        const side = store.node(ref).side();
        if (side != self.side) self.moving -= 1;
        self.count -= 1;
        removeFrom(&self.states[side], store, ref);
    }

    /// An object that leaves to make room: some policies remember it.
    pub fn evict(self: *Policy, store: anytype, ref: u32) void {
        const state = &self.states[store.node(ref).side()];
        if (state == self.current()) switch (state.kind) {
            .s3_fifo => fifo.S3Fifo.remember(store, &self.ghost, ref),
            .gdsf, .adaptive => state.worth.remember(store, &self.ghost, ref),
            else => {},
        };
        self.remove(store, ref);
    }

    fn victimOf(self: *Policy, state: *State, store: anytype) u32 {
        return switch (state.kind) {
            .sieve => state.sieve.victim(store),
            .s3_fifo => state.s3.victim(store),
            .gdsf, .adaptive => state.worth.victim(store),
            .lru => state.lru.victim(store),
            .w_tinylfu => state.tiny.victim(store, &self.sketch),
        };
    }

    /// The object to evict next, which stays until evict(); 0 when each one looked at is pinned.
    pub fn victim(self: *Policy, store: anytype) u32 {
        if (self.moving != 0) self.moveSome(store);
        const ref = self.victimOf(self.current(), store);
        return if (ref != 0 or self.moving == 0) ref else self.victimOf(&self.states[1 - self.side], store);
    }

    /// Where the coldest known objects begin, toward newer ones by prev(); moves no hand. 0: empty.
    pub fn candidate(self: *const Policy) u32 {
        const state = &self.states[self.side];
        const refs: [3]u32 = switch (state.kind) {
            .sieve => .{ state.sieve.hand, state.sieve.queue.oldest, 0 },
            .s3_fifo => .{ state.s3.small.oldest, state.s3.main.oldest, 0 },
            .gdsf, .adaptive => .{ state.worth.ranks.lowest(), 0, 0 },
            .lru => .{ state.lru.queue.oldest, 0, 0 },
            .w_tinylfu => .{ state.tiny.segments[1].oldest, state.tiny.segments[0].oldest, state.tiny.segments[2].oldest },
        };
        for (refs) |ref| if (ref != 0) return ref;
        return 0;
    }

    /// Has the object earned to stay if its class shrinks: was it hit since it was last looked at, or has it
    /// most of its time before it? Moves nothing; what says no is near its end, or was never asked for again.
    pub fn isWorthKeeping(self: *const Policy, store: anytype, ref: u32) bool {
        if (store.hits(ref).load(.monotonic) != 0) return true;
        const state = &self.states[store.node(ref).side()];
        return switch (state.kind) {
            .sieve, .lru => false,
            .s3_fifo => fifo.S3Fifo.isInMain(store, ref),
            .gdsf, .adaptive => state.worth.ranks.isFresh(store, ref),
            .w_tinylfu => lru.WTinyLfu.isProtected(store, ref),
        };
    }

    /// The object lies elsewhere from now on: `to` has a copy of the node of `from` and takes its place.
    pub fn replace(self: *Policy, store: anytype, from: u32, to: u32) void {
        const state = &self.states[store.node(from).side()];
        switch (state.kind) {
            .sieve => state.sieve.replace(store, from, to),
            .s3_fifo => state.s3.listOf(store, from).replace(store, from, to),
            .gdsf, .adaptive => state.worth.ranks.replace(store, from, to),
            .lru => state.lru.queue.replace(store, from, to),
            .w_tinylfu => state.tiny.segments[store.node(from).queue()].replace(store, from, to),
        }
    }

    /// An object that must go though nobody needs its room; 0 as a rule.
    pub fn excess(self: *Policy) u32 {
        return if (self.current().kind == .w_tinylfu) self.current().tiny.excess() else 0;
    }

    /// May an object of this size be stored at all?
    pub fn admits(self: *const Policy, bytes: u64) bool {
        if (bytes > self.share(self.settings.admit_permille)) return false;
        if (!self.has(flag_rigid)) return true;
        const state = &self.states[self.side];
        return switch (state.kind) {
            .s3_fifo => bytes < state.s3.small_bytes_max,
            .w_tinylfu => bytes <= state.tiny.bytes_max[0] and bytes <= state.tiny.bytes_max[1],
            else => true,
        };
    }

    /// Do newcomers compete for their place with what is stored?
    pub fn ranksNewcomers(self: *const Policy) bool {
        return self.kind() == .gdsf or self.kind() == .adaptive;
    }

    /// Asked before each eviction that a newcomer needs: is the newcomer worth less than the victim?
    pub fn refuses(self: *Policy, store: anytype, hash: u64, bytes: u64) bool {
        if (!self.ranksNewcomers()) return false;
        return self.current().worth.refuses(store, &self.ghost, hash, bytes);
    }
};
