//! The slab's eviction: a policy for each size class, what hits leave for it, and what has expired.
//!
//! Owns: the policies of the classes, their settings, the sample of accesses that the adaptive policy
//! learns from, and the cursor that looks for expired objects. Never: removes an object from the index or
//! frees it, and never moves pages (reclaim.zig does both).
//!
//! Why a policy for each class: a slot can only be reused by its own class, so a victim has to come from
//! there. What a class is worth against others decides where pages go: see `densityOf`. Called under the
//! slab's lock, except `touch`, which any thread may call: it counts in the object, up to a bound beyond
//! which it stores nothing, and leaves one access in 2^n (by key) for the adaptive policy.

const std = @import("std");
const Atomic = std.atomic.Value;
const memory = @import("../../memory.zig");
const size_class = @import("../../size_class.zig");
const pages_module = @import("../../arena/pages.zig");
const lists = @import("../../eviction/list.zig");
const policy = @import("../../eviction/policy.zig");
const eviction_settings = @import("../../eviction/settings.zig");
const Advisor = @import("../../eviction/adaptive.zig").Advisor;
const Slab = @import("../slab.zig").Slab;
const Object = @import("../../arena/object.zig").Object;

pub const Settings = eviction_settings.Settings;

/// An entry of a class's ghost queue for so many bytes of the arena, within bounds.
const remembered_bytes = 16 * 1024;
const remembered_min = 1024;
const remembered_max = 1 << 20;
/// Mean bytes of an object that the adaptive policy's advisor is sized for.
const advised_bytes = 16 * 1024;
const sample_count = 4096;
/// Headers looked at for expired objects each time room is wanted.
const expiry_steps = 32;
/// Heads that are compared when one of them has to go.
const compared_count = 16;
/// An expired object that has a validator may be revalidated; it is kept at least so long, or for as long
/// as it was fresh.
const validator_grace_s = 3600;

/// How the policies see the slab.
pub const Store = struct {
    slab: *Slab,

    pub inline fn node(self: Store, ref: u32) *lists.Node {
        return self.slab.pages.object(ref).evictionNode();
    }
    pub inline fn hits(self: Store, ref: u32) *Atomic(u8) {
        return &self.slab.pages.object(ref).hits;
    }
    pub inline fn hash(self: Store, ref: u32) u64 {
        return self.slab.pages.object(ref).hash;
    }
    pub inline fn isPinned(self: Store, ref: u32) bool {
        return self.slab.pages.object(ref).pinCount() != 0;
    }
    pub inline fn bytes(self: Store, ref: u32) u64 {
        return footprint(self.slab, self.slab.pages.object(ref));
    }
};

/// Bytes of slots that an object takes.
pub fn footprint(slab: *Slab, object: *const Object) u64 {
    const head = size_class.slotBytes(object.size_class);
    if (!object.hasExtents()) return head;
    const extents = slab.extents(object);
    return head + if (extents.len == 0) 0 else @as(u64, extents[extents.len - 1].end) * 64;
}

const Sample = extern struct { hash: Atomic(u64), bytes: Atomic(u64) };

pub const Eviction = struct {
    /// Read by every hit.
    hits_max: u8 = 1,
    sample_mask: u64 = std.math.maxInt(u64),
    settings: Settings = .{},
    policies: memory.Table(policy.Policy) = .{},
    advisor: ?*Advisor = null,
    samples: memory.Table(Sample) = .{},
    sample_end: Atomic(u64) = .init(0),
    sample_first: u64 = 0,
    /// Wall seconds as the engine last saw them; 0: unknown, and nothing expires.
    clock_s: Atomic(u32) = .init(0),
    expiry_page: u32 = 0,
    expiry_slot: u32 = 0,
    /// Where `leastAsked` goes on, for each class of heads.
    hands: [size_class.head_count]struct { page: u32 = 0, slot: u32 = 0 } = @splat(.{}),

    pub fn init(failpoint: *memory.Failpoint, settings: Settings, arena_bytes: u64) memory.Error!Eviction {
        var self: Eviction = .{ .settings = settings };
        self.policies = try memory.Table(policy.Policy).init(failpoint, size_class.count);
        errdefer self.policies.deinit();
        self.samples = try memory.Table(Sample).init(failpoint, sample_count);
        errdefer self.samples.deinit();
        const remembered = std.math.clamp(arena_bytes / remembered_bytes, remembered_min, remembered_max);
        var made: usize = 0;
        errdefer for (self.policies.items[0..made]) |*one| one.deinit();
        for (self.policies.items) |*one| {
            one.* = try policy.Policy.init(failpoint, ofClass(settings), size_class.page_bytes, remembered);
            made += 1;
        }
        try self.advise(failpoint, arena_bytes);
        return self;
    }

    /// A class has no advisor of its own: all follow the slab's.
    fn ofClass(settings: Settings) Settings {
        var own = settings;
        if (own.kind == @backingInt(eviction_settings.Kind.adaptive)) own.kind = @backingInt(eviction_settings.Kind.gdsf);
        return own;
    }

    fn advise(self: *Eviction, failpoint: *memory.Failpoint, arena_bytes: u64) memory.Error!void {
        const is_adaptive = self.settings.kind == @backingInt(eviction_settings.Kind.adaptive);
        if (is_adaptive and self.advisor == null) {
            self.advisor = try Advisor.create(failpoint, self.settings, arena_bytes, arena_bytes / advised_bytes);
        } else if (!is_adaptive) if (self.advisor) |advisor| {
            advisor.destroy();
            self.advisor = null;
        };
        @atomicStore(u64, &self.sample_mask, if (self.advisor) |advisor| advisor.sample_mask else ~@as(u64, 0), .monotonic);
        @atomicStore(u8, &self.hits_max, self.policies.items[0].hitsMax(), .monotonic);
    }

    pub fn deinit(self: *Eviction) void {
        for (self.policies.items) |*one| one.deinit();
        if (self.advisor) |advisor| advisor.destroy();
        self.policies.deinit();
        self.samples.deinit();
    }

    /// Other settings from here on. Objects move to a new policy's queues little by little.
    pub fn change(self: *Eviction, slab: *Slab, settings: Settings) memory.Error!void {
        const before = self.settings;
        self.assign(settings);
        errdefer self.assign(before);
        if (settings.kind != before.kind) try self.advise(&slab.failpoint, slab.arena.bytes.len);
        for (self.policies.items) |*one| one.change(Store{ .slab = slab }, ofClass(settings));
        @atomicStore(u8, &self.hits_max, self.policies.items[0].hitsMax(), .monotonic);
        if (self.advisor) |advisor| self.follow(advisor);
    }

    /// Fills read the bound of admission without the lock.
    fn assign(self: *Eviction, settings: Settings) void {
        const admit = settings.admit_permille;
        @atomicStore(u32, &self.settings.admit_permille, admit, .monotonic);
        inline for (@typeInfo(Settings).@"struct".field_names) |name| {
            if (comptime !std.mem.eql(u8, name, "admit_permille")) @field(self.settings, name) = @field(settings, name);
        }
    }

    pub inline fn touch(self: *Eviction, slab: *Slab, object: *Object) void {
        const count = object.hits.load(.monotonic);
        if (count < @atomicLoad(u8, &self.hits_max, .monotonic)) object.hits.store(count + 1, .monotonic);
        const mask = @atomicLoad(u64, &self.sample_mask, .monotonic);
        if (Advisor.mix(object.hash) & mask == 0) self.sample(object.hash, footprint(slab, object));
    }

    /// Any thread. When the ring is full the oldest samples are lost.
    fn sample(self: *Eviction, hash: u64, bytes: u64) void {
        const entry = &self.samples.items[self.sample_end.fetchAdd(1, .monotonic) % sample_count];
        entry.bytes.store(bytes, .monotonic);
        entry.hash.store(hash, .release);
    }

    fn drainSamples(self: *Eviction) void {
        const advisor = self.advisor orelse return;
        const end = self.sample_end.load(.monotonic);
        var at = @max(self.sample_first, end -| sample_count);
        while (at != end) : (at += 1) {
            const entry = &self.samples.items[at % sample_count];
            const hash = entry.hash.swap(0, .acquire);
            // 0: still being written. A mixed entry of two writers is one wrong sample.
            if (hash == 0) continue;
            if (advisor.observe(hash, entry.bytes.load(.monotonic), self.settings.goal_permille)) self.follow(advisor);
        }
        self.sample_first = end;
    }

    fn follow(self: *Eviction, advisor: *const Advisor) void {
        for (self.policies.items) |*one| one.follow(advisor.knobs());
    }

    pub fn objectWeight(self: *const Eviction) u32 {
        return self.policies.items[0].objectWeight();
    }

    fn of(self: *Eviction, slab: *Slab, class: u8) *policy.Policy {
        const one = &self.policies.items[class];
        const pages = slab.pages.page_counts[class].load(.monotonic);
        one.resize(@as(u64, @max(pages, 1)) * size_class.page_bytes);
        return one;
    }

    pub fn insert(self: *Eviction, slab: *Slab, object: *Object, class: u8) void {
        if (self.advisor) |advisor| {
            if (advisor.isSampled(object.hash)) self.sample(object.hash, footprint(slab, object));
            self.drainSamples();
        }
        self.of(slab, class).insert(Store{ .slab = slab }, slab.refOf(object));
    }

    pub fn remove(self: *Eviction, slab: *Slab, object: *Object, class: u8, is_eviction: bool) void {
        const one = &self.policies.items[class];
        const store: Store = .{ .slab = slab };
        if (is_eviction) one.evict(store, slab.refOf(object)) else one.remove(store, slab.refOf(object));
    }

    /// The object of a class to evict next; null when each one looked at is pinned.
    pub fn victim(self: *Eviction, slab: *Slab, class: u8) ?*Object {
        const ref = self.of(slab, class).victim(Store{ .slab = slab });
        return if (ref == 0) null else slab.pages.object(ref);
    }

    /// Of the next few heads of a class, in whichever queue they stand, the one with the fewest hits; those of the
    /// others are halved. Null: all are pinned.
    pub fn leastAsked(self: *Eviction, slab: *Slab, class: u8) ?*Object {
        const hand = &self.hands[class];
        var least: ?*Object = null;
        var least_hits: u8 = 0;
        var compared: u32 = 0;
        var turned: u32 = 0;
        while (compared < compared_count and turned <= slab.arena.pageCount()) {
            if (slab.pages.table.items[hand.page].class.load(.monotonic) != class or hand.slot == size_class.slotCount(class)) {
                hand.* = .{ .page = (hand.page + 1) % slab.arena.pageCount() };
                turned += 1;
                continue;
            }
            const object = slab.pages.object(pages_module.refOf(hand.page, class, hand.slot));
            hand.slot += 1;
            if (object.generation.load(.acquire) == 0 or !object.isIndexed() or object.pinCount() != 0) continue;
            const hits = object.hits.load(.monotonic);
            if (hits == 0) return object;
            object.hits.store(hits / 2, .monotonic);
            compared += 1;
            if (least != null and hits >= least_hits) continue;
            least = object;
            least_hits = hits;
        }
        return least;
    }

    /// Would the object's loss be felt? Asked before it is copied out of a page that changes its class.
    pub fn isWorthKeeping(self: *const Eviction, slab: *Slab, object: *Object, class: u8) bool {
        return self.policies.items[class].isWorthKeeping(Store{ .slab = slab }, slab.refOf(object));
    }

    /// `to` is a copy of `from`, header and all, in another slot of the class, and takes its place in the
    /// queues. After this nothing of the policies refers to `from`.
    pub fn replace(self: *Eviction, slab: *Slab, from: *Object, to: *Object, class: u8) void {
        self.policies.items[class].replace(Store{ .slab = slab }, slab.refOf(from), slab.refOf(to));
    }

    /// What a byte of this class is worth against a byte of others, per turnover of its contents. Policies
    /// that rank by size give small objects more; to the others all bytes are equal.
    pub fn densityOf(self: *const Eviction, slab: *Slab, class: u8) u64 {
        const unit = 1 << 20;
        const one = &self.policies.items[class];
        if (!one.ranksNewcomers() or one.count == 0) return unit;
        const counters = &slab.counters;
        const live = @max(counters.objects_live.get(), 1);
        const taken: u64 = (slab.arena.pageCount() - slab.pages.pool_count.load(.monotonic)) * @as(u64, size_class.page_bytes);
        const mean = @max(taken / live, 1);
        const own = @max(one.meanBytes(), 1);
        const by_objects = std.math.clamp(mean * unit / own, 1, unit << 20);
        return (by_objects * self.objectWeight() + unit * (1000 - @as(u64, self.objectWeight()))) / 1000;
    }

    /// Looks at some headers for objects that nobody may be answered from any more. Null: none found.
    pub fn nextExpired(self: *Eviction, slab: *Slab) ?*Object {
        const now = self.clock_s.load(.monotonic);
        if (now == 0) return null;
        for (0..expiry_steps) |_| {
            const class = slab.pages.table.items[self.expiry_page].class.load(.monotonic);
            if (class >= size_class.head_count or self.expiry_slot >= size_class.slotCount(class)) {
                self.expiry_slot = 0;
                self.expiry_page = (self.expiry_page + 1) % slab.arena.pageCount();
                continue;
            }
            const object = slab.pages.object(pages_module.refOf(self.expiry_page, class, self.expiry_slot));
            self.expiry_slot += 1;
            if (object.generation.load(.acquire) == 0 or !object.isIndexed()) continue;
            if (object.state() == .live and object.pinCount() == 0 and now >= uselessFrom(object)) return object;
        }
        return null;
    }
};

/// Wall second from which an object can serve nobody: past its freshness, the windows in which it may be
/// served stale (RFC 5861), and, with a validator, a time in which a 304 could make it fresh again.
pub fn uselessFrom(object: *const Object) u32 {
    const expires = object.expires();
    if (expires == std.math.maxInt(u32)) return expires;
    var grace = @max(object.staleWhileRevalidate(), object.staleIfError());
    if (object.etag_length != 0 or object.lastModified() != 0) {
        grace = @max(grace, @max(expires -| object.born(), validator_grace_s));
    }
    return expires +| grace;
}
