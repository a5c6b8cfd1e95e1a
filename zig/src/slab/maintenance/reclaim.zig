//! Slot allocation under memory pressure, and reclamation of removed objects.
//!
//! A removed object waits on the retire list for two epochs, and then on a second list while it is
//! pinned. When no slot is free, allocation evicts objects or asks page_rebalance.zig for a page.
//! All searches and waits are bounded and end in error.NoSpace. Readers are never blocked.
//!
//! Serving threads never wait here. The maintenance thread frees slots in advance, based on recent
//! demand. If that is not enough, allocation returns error.WouldWait, and the caller retries on a
//! thread that may block.

const std = @import("std");
const assert = std.debug.assert;
const sys = @import("../../sys.zig");
const size_class = @import("../../size_class.zig");
const slot_allocator = @import("../../arena/slot_allocator.zig");
const object_registration = @import("../object_registration.zig");
const page_rebalance = @import("page_rebalance.zig");
const relocation = @import("relocation.zig");
const Slab = @import("../slab.zig").Slab;
const Object = @import("../../arena/object_layout.zig").Object;
const Location = @import("../../arena/object_layout.zig").Location;

/// Backoff while waiting for readers: yields, then sleeps, about 20 ms in total.
const waits_max = 200;
const yields_max = 20;
const nap_ns = 100_000;
/// Reclaim passes needed to free a moved page if no reader delays it: one each for its evicted
/// objects, its relocated objects and the page itself.
const reclaims_per_move = 3;
/// Releases and reviews in one step, which limits how long the lock is held.
const step_work_max = 2048;
/// Unfinished steps per allocation, after which any page is moved.
const unfinished_steps_max = 256;

/// The result of one step toward a free slot.
const Step = enum {
    /// A slot becomes free once its readers have left.
    freed,
    /// Objects were released, but not yet enough.
    unfinished,
    failed,
};

/// Limits on slots freed in advance: 1/ahead_share of a class unless the pool has spare pages, and
/// never more than ahead_max.
const ahead_share = 64;
const ahead_max = 2048;
const ahead_reserve = 4;
/// Pool pages reserved for immediate allocations.
const pool_kept = 16;

/// Whether the calling thread may block, for readers to leave or for the disk.
pub const Blocking = enum { none, waits };
pub const Error = error{ NoSpace, WouldWait };

/// Intrusive FIFO of objects, linked through their headers.
const ObjectQueue = struct {
    first: u32 = 0,
    last: u32 = 0,
    count: u32 = 0,

    fn push(self: *ObjectQueue, slab: *Slab, object: *Object) void {
        const ref = slab.refOf(object);
        object.setNext(0);
        if (self.last == 0) self.first = ref else slab.pages.object(self.last).setNext(ref);
        self.last = ref;
        self.count += 1;
    }

    fn pop(self: *ObjectQueue, slab: *Slab) *Object {
        const object = slab.pages.object(self.first);
        self.first = object.next();
        if (self.first == 0) self.last = 0;
        self.count -= 1;
        return object;
    }
};

pub const Retired = struct {
    waiting: ObjectQueue = .{},
    pinned: ObjectQueue = .{},
};

/// Queue an unindexed object to be freed once readers have left. Requires the slab lock.
pub fn retire(slab: *Slab, object: *Object) void {
    assert(slab.mutex.isHeld());
    object.setPrev(@truncate(slab.epochs.now()));
    slab.retired.waiting.push(slab, object);
    slab.counters.objects_retired.add(1);
}

/// Free retired objects that no epoch or pin protects, and return how many. Rechecks at most
/// `pinned_max` pinned objects. Requires the slab lock.
pub fn reclaim(slab: *Slab, pinned_max: u32) u64 {
    assert(slab.mutex.isHeld());
    if (slab.is_detached) return 0;
    const waiting = &slab.retired.waiting;
    if (waiting.count != 0 or slab.pages.hasRetired() or slab.index.hasEmptied()) {
        if (slab.epochs.tryAdvance()) _ = slab.epochs.tryAdvance();
    }
    const epoch = slab.epochs.now();
    const epoch_low: u32 = @truncate(epoch);
    var freed: u64 = 0;
    while (waiting.first != 0 and epoch_low -% slab.pages.object(waiting.first).prev() >= 2) {
        freed += release(slab, waiting.pop(slab));
    }
    for (0..@min(pinned_max, slab.retired.pinned.count)) |_| {
        freed += release(slab, slab.retired.pinned.pop(slab));
    }
    slab.pages.reclaim(epoch);
    slab.index.reclaim(epoch);
    if (slab.mover.isActive()) relocation.advance(slab);
    return freed;
}

/// Return the pages that have become empty to the pool, unless a reader delays that. Blocking.
pub fn collectPages(slab: *Slab) void {
    slab.arena.probe.awaitThaw();
    slab.lock();
    defer slab.unlock();
    _ = reclaim(slab, slab.retired.pinned.count);
    _ = slab.pages.emptyMagazines();
    _ = slab.pages.retireIdle(slab.epochs.now());
    for (0..2) |_| _ = reclaim(slab, 0);
}

fn release(slab: *Slab, object: *Object) u64 {
    if (!slab.pinsOf(object).tryClose()) {
        slab.retired.pinned.push(slab, object);
        return 0;
    }
    slab.counters.objects_retired.sub(1);
    freeSlots(slab, object);
    return 1;
}

/// Free the slots of an object whose pins are closed, except for quarantined slots and extents that
/// now belong to a relocated copy.
pub fn freeSlots(slab: *Slab, object: *Object) void {
    if (object.isMoved()) relocation.unpinCopy(slab, object);
    if (object.isQuarantined()) return object.close();
    const own = slab.refOf(object);
    if (object.hasExtents()) {
        for (slab.extents(object)) |extent| freeExtentOf(slab, own, extent.location());
        var table = slab.extentHeader(object).table.load(.monotonic);
        while (table != 0) {
            const previous = slab.tableAt(table).previous;
            freeExtentOf(slab, own, .ofGranule(table));
            table = previous;
        }
    }
    if (sys.is_simulated) sys.poison(bytesOf(slab, slab.locationOf(object))[@sizeOf(Object)..]);
    object.close();
    slab.pages.freeSlot(slab.locationOf(object));
}

fn freeExtentOf(slab: *Slab, owner: u32, location: Location) void {
    if (ownerOf(slab, location).load(.monotonic) == owner) freeExtent(slab, location);
}

pub fn freeExtent(slab: *Slab, location: Location) void {
    slab.arena.residency.releaseHold(bytesOf(slab, location));
    if (sys.is_simulated) sys.poison(bytesOf(slab, location));
    ownerOf(slab, location).store(0, .release);
    slab.pages.freeSlot(location);
}

pub fn bytesOf(slab: *Slab, location: Location) []u8 {
    const start: [*]u8 = @ptrCast(slab.pages.objectAt(location));
    return start[0..size_class.slotBytes(slab.pages.classOf(location))];
}

/// Return the reference of the object that owns an extent, which is 0 if there is none. Pages of
/// large extents do not touch `Slab.owners`, which would more than double their bookkeeping.
pub fn ownerOf(slab: *Slab, location: Location) *std.atomic.Value(u32) {
    const near = &slab.pages.table.items[location.page].owners;
    const stride = size_class.granules_per_page / near.len;
    const granule = location.granule();
    if (granule % stride == 0) return &near[granule / stride % near.len];
    return &slab.owners.items[granule];
}

/// Allocate a slot of `class`, evicting if necessary. Call without the lock and outside any epoch.
pub fn allocate(slab: *Slab, class: u8, blocking: Blocking) Error!Location {
    assert(!slab.mutex.isHeld());
    if (slab.is_detached) return error.NoSpace;
    if (blocking == .none) _ = slab.maintenance.taken[class].fetchAdd(1, .monotonic);
    slab.maintenance.activity.notify();
    const found = if (slab.failpoint.passes()) take(slab, class, blocking) else error.NoSpace;
    if (found == error.NoSpace) slab.counters.allocation_failures.add(1);
    return found;
}

/// Free three times as many slots as serving threads requested since the last call, plus a reserve
/// for bursts, by allocating and releasing them. Runs on the maintenance thread.
pub fn freeSpaceAhead(slab: *Slab) void {
    var locations: [ahead_max]Location = undefined;
    for (&slab.maintenance.taken, 0..) |*taken, at| {
        const class: u8 = @intCast(at);
        if (taken.load(.monotonic) == 0) continue;
        const owned =
            @as(u64, slab.pages.page_counts[class].load(.monotonic)) * size_class.slotCount(class);
        const wanted = @min(3 * @as(u64, taken.swap(0, .monotonic)) + ahead_reserve, ahead_max);
        const share = owned / ahead_share;
        var count: usize = 0;
        while (count < wanted) : (count += 1) {
            const is_spare = size_class.isHead(class) and
                slab.pages.pool_count.load(.monotonic) > pool_kept and
                !slab.pages.isAtBound(class);
            if (count >= share and !is_spare) break;
            locations[count] = take(slab, class, .none) catch |err| location: {
                if (err == error.NoSpace) break;
                if (evictAhead(slab, class, @min(wanted, share) -| count)) break;
                break :location take(slab, class, .waits) catch break;
            };
        }
        for (locations[0..count]) |location| slab.pages.freeSlot(location);
    }
}

/// Evict for `count` slots without waiting for the readers, which under load would take two event
/// loop iterations per slot. Later fills reclaim the slots. Returns false if the pool has a page,
/// which may have to be read from disk.
fn evictAhead(slab: *Slab, class: u8, count: u64) bool {
    if (slab.pages.pool_count.load(.monotonic) > 0) return false;
    if (slab.arena.probe.check() == .frozen) return true;
    slab.lock();
    defer slab.unlock();
    // While a stalled reader holds back the last batch, another would only shrink the cache.
    const due_epoch = &slab.maintenance.eviction_epochs[class];
    if (slab.epochs.now() < due_epoch.*) return true;
    due_epoch.* = slab.epochs.now() + 2;
    const waiting = &slab.retired.waiting;
    const target_count = waiting.count + count;
    for (0..count) |_| {
        if (waiting.count >= target_count) break;
        // `freeSpace` would abandon a page move.
        const has_freed = if (slab.mover.isActive() or slab.pages.hasRetired())
            evictReleased(slab, class)
        else
            freeSpace(slab, class) == .freed;
        if (!has_freed) break;
    }
    return true;
}

fn take(slab: *Slab, class: u8, blocking: Blocking) Error!Location {
    if (slab.pages.tryAllocate(class)) |location| return location;
    // Eviction writes to the cache file, and must not block on it while it holds the lock.
    if (slab.arena.probe.check() == .frozen) return error.NoSpace;
    slab.lock();
    defer slab.unlock();
    var waits: u32 = 0;
    while (true) {
        if (try takeFree(slab, class, blocking)) |location| return location;
        _ = reclaim(slab, slab.retired.pinned.count);
        if (try takeFree(slab, class, blocking)) |location| return location;
        // While objects are waiting for readers, more evictions would only shrink the cache.
        const pending = slab.retired.waiting.count != 0 or
            slab.pages.hasRetired() or
            slab.mover.isActive();
        if (!pending or waits % 16 == 15) {
            const step =
                if (blocking == .none) freeSpace(slab, class) else finishSteps(slab, class);
            if (step == .failed and !pending) return error.NoSpace;
            for (0..reclaims_per_move) |_| _ = reclaim(slab, 0);
            if (try takeFree(slab, class, blocking)) |location| return location;
        }
        if (blocking == .none) return error.WouldWait;
        if (waits == waits_max) return error.NoSpace;
        waits += 1;
        slab.unlock();
        pause(waits);
        slab.arena.probe.awaitThaw();
        slab.lock();
    }
}

/// Allocate a slot without evicting. Requires the slab lock, but releases it while a pool page is
/// read from disk for a head class.
fn takeFree(slab: *Slab, class: u8, blocking: Blocking) Error!?Location {
    assert(slab.mutex.isHeld());
    if (slab.pages.allocate(class)) |location| return location;
    const page = slab.pages.takeFromPool(class) orelse return null;
    if (blocking == .none) {
        slab.pages.returnToPool(page);
        return error.WouldWait;
    }
    const bytes = slab.arena.pageBytes(page);
    slab.unlock();
    const is_held = slab.arena.residency.hold(bytes);
    slab.arena.probe.awaitThaw();
    slab.lock();
    // An unreadable page stays out of the pool until the next restart.
    if (!is_held) return error.NoSpace;
    slab.pages.returnToPool(page);
    const location = slab.pages.allocate(class);
    if (location == null or location.?.page != page) {
        slab.arena.residency.releaseHold(bytes);
    }
    return location;
}

fn pause(waits: u32) void {
    if (waits < yields_max) {
        _ = std.c.sched_yield();
    } else {
        const nap: std.c.timespec = .{ .sec = 0, .nsec = nap_ns };
        _ = sys.os.nanosleep(&nap, null);
    }
}

/// Repeat `freeSpace` until it has a result. Requires the slab lock, but releases it between steps.
fn finishSteps(slab: *Slab, class: u8) Step {
    assert(slab.mutex.isHeld());
    for (0..unfinished_steps_max) |_| {
        const step = freeSpace(slab, class);
        if (step != .unfinished) return step;
        slab.unlock();
        pause(0);
        slab.arena.probe.awaitThaw();
        slab.lock();
        // Another thread may have started a move meanwhile, which the next step would abandon.
        if (slab.mover.isActive()) return .freed;
    }
    return if (page_rebalance.moveAnyPage(slab, class)) .freed else .failed;
}

/// Take one step toward freeing a slot of `class`. Requires the slab lock.
fn freeSpace(slab: *Slab, class: u8) Step {
    assert(slab.mutex.isHeld());
    if (slab.mover.isActive()) {
        relocation.abandon(slab);
        return .freed;
    }
    if (slab.pages.emptyMagazines() or slab.pages.retireIdle(slab.epochs.now())) return .freed;
    if (!slab.may_evict) return .failed;
    var search: page_rebalance.Search = .{ .recipient = class };
    while (slab.eviction.nextExpired(slab)) |object| {
        const is_enough = search.recordRemoval(slab, object);
        slab.counters.expirations.add(1);
        object_registration.unlink(slab, object);
        if (is_enough) return .freed;
    }
    const step: Step = if (!slab.pages.isAtBound(class))
        evictInOrder(slab, &search)
    else if (evictAtBound(slab, &search)) .freed else .failed;
    return if (step == .failed and page_rebalance.moveAnyPage(slab, class)) .freed else step;
}

/// Release objects in the policy's order until one has a slot of the recipient's class, or another
/// class can spare a page. Fails if no object is left to release.
fn evictInOrder(slab: *Slab, search: *page_rebalance.Search) Step {
    const first_review = slab.eviction.policy.review_count;
    var release_count: u64 = 0;
    while (!evictReleased(slab, search.recipient) and !search.moveSparePage(slab)) {
        const review_count = slab.eviction.policy.review_count - first_review;
        if (release_count + review_count >= step_work_max) return .unfinished;
        const object = slab.eviction.release(slab) orelse return .failed;
        release_count += 1;
        if (!object.hasExtents()) continue;
        const is_enough = search.recordRemoval(slab, object);
        evict(slab, object);
        if (is_enough) break;
    }
    return .freed;
}

/// Free a slot of a head class that may not grow, because heads have used up their memory.
fn evictAtBound(slab: *Slab, search: *page_rebalance.Search) bool {
    const class = search.recipient;
    if (evictReleased(slab, class) or search.moveSparePage(slab)) return true;
    const idle = slab.eviction.findIdle(slab, class) orelse return false;
    if (!page_rebalance.moveIdlePage(slab, class, idle.idleness)) evict(slab, idle.object);
    return true;
}

/// Evict released objects of `class`, several if they are small. Returns whether it had any.
fn evictReleased(slab: *Slab, class: u8) bool {
    const wanted: u32 = if (size_class.slotBytes(class) <= 4096) 8 else 1;
    for (0..wanted) |evicted| {
        evict(slab, slab.eviction.findReleased(slab, class) orelse return evicted != 0);
    }
    return true;
}

/// Evict an object and update the counters. Requires the slab lock.
pub fn evict(slab: *Slab, object: *Object) void {
    assert(slab.mutex.isHeld());
    slab.counters.classes[findLargestClass(slab, object)].evictions.add(1);
    slab.counters.evictions.add(1);
    slab.counters.evicted_bytes.add(object.bodyLength());
    object_registration.unlink(slab, object);
}

/// Return the class of an object's largest extent, or of its head if it has none.
fn findLargestClass(slab: *Slab, object: *Object) u8 {
    const extents = if (object.hasExtents()) slab.extents(object) else return object.size_class;
    if (extents.len == 0) return object.size_class;
    const first = slab.pages.classOf(extents[0].location());
    return @max(first, slab.pages.classOf(extents[extents.len - 1].location()));
}

/// Return the object that owns an allocated slot, or null if it has no owner yet.
pub fn occupant(slab: *Slab, page: u32, class: u8, slot: u32) ?*Object {
    const location = slot_allocator.locate(page, class, slot);
    if (size_class.isHead(class)) return slab.pages.objectAt(location);
    const owner = ownerOf(slab, location).load(.acquire);
    return if (owner == 0) null else slab.pages.object(owner);
}

/// Whether any object outside quarantine is pinned. Requires the slab lock.
pub fn anyPinned(slab: *Slab) bool {
    assert(slab.mutex.isHeld());
    for (1..slab.pages.heads.end()) |number| {
        const index = slab.pages.heads.pageAt(number);
        const class = slab.pages.classAt(index);
        if (class >= size_class.head_count) continue;
        for (0..size_class.slotCount(class)) |slot| {
            if (!slab.pages.isTaken(index, @intCast(slot))) continue;
            const object =
                slab.pages.objectAt(slot_allocator.locate(index, class, @intCast(slot)));
            if (object.isQuarantined()) continue;
            if (object.state() != .free and slab.pinsOf(object).count() != 0) return true;
        }
    }
    return false;
}
