//! Connects the slab to the eviction policy (eviction/policy.zig), and finds expired objects.
//!
//! The policy orders all objects in one queue, but a freed slot can only be reused by its size
//! class. An object that the policy releases therefore stays cached, on a list of its class, until
//! that class needs the slot or gives up a page (page_rebalance.zig). A hit in the meantime earns
//! it another review. An object with extents has slots of several classes, and is evicted at once.
//!
//! This file only selects objects; reclaim.zig removes them. Everything requires the slab lock
//! except `touch`, which any thread may call.

const std = @import("std");
const anonymous_mappings = @import("../../anonymous_mappings.zig");
const size_class = @import("../../size_class.zig");
const slot_allocator = @import("../../arena/slot_allocator.zig");
const actor = @import("../../eviction/actor.zig");
const eviction_list = @import("../../eviction/list.zig");
const policy = @import("../../eviction/policy.zig");
const ClientTag = @import("../../eviction/usage.zig").ClientTag;
const Object = @import("../../arena/object_layout.zig").Object;
const RequestSample = @import("../../eviction/request_sample.zig").RequestSample;
const Slab = @import("../slab.zig").Slab;
const Usage = @import("../../eviction/usage.zig").Usage;

/// Headers checked for expiry per search, when space is needed.
const expiry_steps = 32;
/// Heads compared to select one for eviction.
const compared_count = 16;
/// An expired object with a validator can be revalidated, so it is kept for this long or for its
/// freshness lifetime, whichever is longer.
const validator_grace_s = 3600;
/// How long a retained object is kept after it expires. It is served stale for less than that.
const retained_grace_s = 86_400;
/// The value of `Usage.queue` for an object on its class's list of released objects.
const listed = Usage.released - 1;

/// Adapter that presents the slab as a store (eviction/list.zig) to the policy.
const Store = struct {
    slab: *Slab,

    inline fn classOf(self: Store, ref: u32) u8 {
        return self.slab.pages.classOf(self.slab.pages.heads.locationOf(ref));
    }
    pub inline fn node(self: Store, ref: u32) *eviction_list.Node {
        return self.slab.pages.object(ref).evictionNode();
    }
    pub inline fn usage(self: Store, ref: u32) *Usage {
        return self.slab.pages.usageAt(ref, self.classOf(ref));
    }
    pub inline fn hash(self: Store, ref: u32) u64 {
        return self.slab.pages.object(ref).hash;
    }
    pub inline fn bytes(self: Store, ref: u32) u64 {
        return footprint(self.slab, self.slab.pages.object(ref));
    }
    pub inline fn uselessFrom(self: Store, ref: u32) u32 {
        return Lifetimes.of(self.slab.pages.object(ref)).uselessFrom();
    }
    pub inline fn isPinned(self: Store, ref: u32) bool {
        return self.slab.pages.counters.pinsAt(ref).count() != 0;
    }
    pub inline fn choose(_: Store, _: u32, _: anytype, _: anytype, logits: *const actor.Logits) u8 {
        return actor.findBest(logits);
    }
};

/// Return the total size of an object's slots in bytes.
pub fn footprint(slab: *Slab, object: *const Object) u64 {
    const head = size_class.slotBytes(object.size_class);
    if (!object.hasExtents()) return head;
    const extents = slab.extents(object);
    return head + if (extents.len == 0) 0 else @as(u64, extents[extents.len - 1].end) * 64;
}

/// An object, and the ticks since its last request divided by its number of requests.
pub const Idle = struct { object: *Object, idleness: u32 };

pub const Eviction = struct {
    policy: policy.Policy,
    sample: RequestSample,
    released: [size_class.head_count]eviction_list.List = @splat(.{}),
    /// Whether space has ever been needed.
    has_been_full: bool = false,
    rejection_count: u64 = 0,
    /// The Vary markers among the objects of the policy.
    marker_count: u64 = 0,
    /// The HTML responses among them.
    html_count: u64 = 0,
    expiry_number: u32 = 0,
    expiry_slot: u32 = 0,
    /// Where `findIdle` continues in each head class.
    hands: [size_class.head_count]struct { number: u32 = 0, slot: u32 = 0 } = @splat(.{}),

    pub fn init(
        failpoint: *anonymous_mappings.Failpoint,
        arena_bytes: u64,
        memory_bytes: u64,
    ) anonymous_mappings.Error!Eviction {
        var sample = try RequestSample.init(failpoint);
        errdefer sample.deinit();
        return .{ .policy = try .init(failpoint, arena_bytes, memory_bytes), .sample = sample };
    }

    pub fn deinit(self: *Eviction) void {
        self.policy.deinit();
        self.sample.deinit();
    }

    pub inline fn touch(self: *Eviction, slab: *Slab, object: *Object, client: ClientTag) void {
        const last_tick = slab.usageOf(object).recordHit(&self.policy.clock, client) orelse return;
        const lru = &self.policy.recent_share.lru;
        if (lru.isChangedBy(last_tick)) lru.recordRequest(last_tick, footprint(slab, object));
        if (self.sample.includes(object.hash)) self.sampleHit(slab, object, client);
    }

    noinline fn sampleHit(self: *Eviction, slab: *Slab, object: *Object, client: ClientTag) void {
        self.addToSample(.{
            .hash = object.hash,
            .bytes = footprint(slab, object),
            .traits = object.traits,
            .lifetime_s = Lifetimes.of(object).uselessFrom() -| object.born(),
        }, client);
    }

    /// Record a request whose key is part of the sample. Thread-safe.
    pub fn addToSample(self: *Eviction, request: policy.Request, client: ClientTag) void {
        var kind = request.traits.kind;
        kind.is_checked = false;
        kind.has_history = false;
        self.sample.add(.{
            .hash = request.hash,
            .bytes = request.bytes,
            .wall_s = self.policy.clock.wall_s.load(.monotonic),
            .lifetime_s = request.lifetime_s,
            .fetch_time_us = @intFromFloat(request.traits.fetch_time.microseconds()),
            .kind = @as(u8, @bitCast(kind)),
            .client = client,
        });
    }

    /// A Vary marker has the traits of its first variant.
    fn isHtml(object: *const Object) bool {
        return object.traits.kind.is_page and !object.isMarker();
    }

    pub fn insert(self: *Eviction, slab: *Slab, object: *Object) void {
        if (object.isMarker()) self.marker_count += 1;
        if (isHtml(object)) self.html_count += 1;
        self.policy.insert(Store{ .slab = slab }, slab.refOf(object));
    }

    pub fn remove(self: *Eviction, slab: *Slab, object: *Object, removal: policy.Removal) void {
        const store: Store = .{ .slab = slab };
        const ref = slab.refOf(object);
        if (store.usage(ref).queue == listed) self.unlist(store, ref);
        if (object.isMarker()) self.marker_count -|= 1;
        if (isHtml(object)) self.html_count -|= 1;
        self.policy.remove(store, ref, removal);
    }

    /// Replace `from` in its queue with `to`, its full copy in another slot of the same class.
    pub fn replace(self: *Eviction, slab: *Slab, from: *Object, to: *Object) void {
        const store: Store = .{ .slab = slab };
        const old, const new = .{ slab.refOf(from), slab.refOf(to) };
        if (store.usage(old).queue != listed) return self.policy.ranks.replace(store, old, new);
        self.released[store.classOf(old)].replace(store, old, new);
    }

    /// Release the next object of any class. The caller must evict it if it has extents. Returns
    /// null if all objects are released or pinned.
    pub fn release(self: *Eviction, slab: *Slab) ?*Object {
        const store: Store = .{ .slab = slab };
        self.has_been_full = true;
        const ref = self.policy.release(store) orelse return null;
        const object = slab.pages.object(ref);
        if (!object.hasExtents()) self.list(store, ref);
        return object;
    }

    /// Return a released object of a class that has not been hit since, or null.
    pub fn findReleased(self: *Eviction, slab: *Slab, class: u8) ?*Object {
        const store: Store = .{ .slab = slab };
        while (self.countReleased(class) != 0) {
            const ref = self.released[class].oldest;
            self.unlist(store, ref);
            if (self.policy.reviewReleased(store, ref)) continue;
            self.list(store, ref);
            return slab.pages.object(ref);
        }
        return null;
    }

    pub fn countReleased(self: *const Eviction, class: u8) u32 {
        return if (size_class.isHead(class)) self.released[class].count else 0;
    }

    pub fn isReleased(slab: *Slab, object: *const Object) bool {
        return slab.usageOf(object).queue == listed;
    }

    fn list(self: *Eviction, store: Store, ref: u32) void {
        self.released[store.classOf(ref)].pushNewest(store, ref);
        store.usage(ref).queue = listed;
    }

    fn unlist(self: *Eviction, store: Store, ref: u32) void {
        self.released[store.classOf(ref)].remove(store, ref);
        store.usage(ref).queue = Usage.released;
    }

    /// Return an object whose eviction frees a slot of exactly this class, even if it has a lease.
    /// Returns null for an extent class, and if all objects are pinned.
    pub fn findVictim(self: *Eviction, slab: *Slab, class: u8) ?*Object {
        if (!size_class.isHead(class)) return null;
        return self.findReleased(slab, class) orelse
            (self.findIdle(slab, class) orelse return null).object;
    }

    /// Return the most idle among the next few heads of a class, or null if all are pinned.
    pub fn findIdle(self: *Eviction, slab: *Slab, class: u8) ?Idle {
        const hand = &self.hands[class];
        const now = self.policy.clock.tick.load(.monotonic);
        var found: ?Idle = null;
        var compared: u32 = 0;
        var turned: u32 = 0;
        while (compared < compared_count and turned <= slab.pages.heads.end()) {
            const page = slab.pages.heads.pageAt(hand.number);
            if (slab.pages.classAt(page) != class or
                hand.slot == size_class.slotCount(class))
            {
                hand.* = .{ .number = (hand.number + 1) % slab.pages.heads.end() };
                turned += 1;
                continue;
            }
            const object = slab.pages.objectAt(slot_allocator.locate(page, class, hand.slot));
            hand.slot += 1;
            if (object.generation.load(.acquire) == 0 or
                !object.isIndexed() or
                slab.pinsOf(object).count() != 0)
            {
                continue;
            }
            compared += 1;
            const recent = slab.usageOf(object).recent();
            const idleness = (now -% recent.tick) / @max(1, object.frequency +| recent.hits);
            if (found != null and idleness <= found.?.idleness) continue;
            found = .{ .object = object, .idleness = idleness };
        }
        return found;
    }

    /// Check a few headers and return an object that can no longer be served, or null.
    pub fn nextExpired(self: *Eviction, slab: *Slab) ?*Object {
        const now = self.policy.clock.wall_s.load(.monotonic);
        if (now == 0) return null;
        for (0..expiry_steps) |_| {
            const page = slab.pages.heads.pageAt(self.expiry_number);
            const class = slab.pages.classAt(page);
            if (class >= size_class.head_count or self.expiry_slot >= size_class.slotCount(class)) {
                self.expiry_slot = 0;
                self.expiry_number = (self.expiry_number + 1) % slab.pages.heads.end();
                continue;
            }
            const object =
                slab.pages.objectAt(slot_allocator.locate(page, class, self.expiry_slot));
            self.expiry_slot += 1;
            if (object.generation.load(.acquire) == 0 or !object.isIndexed()) continue;
            if (object.state() == .live and
                slab.pinsOf(object).count() == 0 and
                now >= Lifetimes.of(object).uselessFrom())
            {
                return object;
            }
        }
        return null;
    }
};

/// The times that decide for how long a response can be served.
pub const Lifetimes = struct {
    born: u32,
    expires: u32,
    /// The longer of the two stale windows (RFC 5861).
    stale_s: u32,
    has_validator: bool,
    is_retained: bool = false,

    pub fn of(object: *const Object) Lifetimes {
        return .{
            .born = object.born(),
            .expires = object.expires(),
            .stale_s = @max(object.staleWhileRevalidate(), object.staleIfError()),
            .has_validator = object.etag_length != 0 or object.lastModified() != 0,
            .is_retained = object.isRetained(),
        };
    }

    /// Return the wall-clock second at which the response becomes useless: after its freshness
    /// lifetime, its stale windows and, if it has a validator, a grace period for revalidation. A
    /// retained object stays useful for as long as a staleness budget may serve it.
    pub fn uselessFrom(self: Lifetimes) u32 {
        var grace = self.stale_s;
        if (self.has_validator) grace = @max(grace, self.expires -| self.born, validator_grace_s);
        if (self.is_retained) grace = @max(grace, retained_grace_s);
        return self.expires +| grace;
    }
};
