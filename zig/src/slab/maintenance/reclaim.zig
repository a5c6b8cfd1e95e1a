//! Space: where a free slot comes from when none is free, and when a dead object's slots are free again.
//!
//! Owns: the retire list (left the index, waiting for epochs), the list of those that epochs let go but a
//! pin holds, and eviction. Never: blocks a reader, or decides which page changes its class (page_rebalance.zig).
//! Everything is bounded: steps of a hand, waits for readers; past the bounds the answer is error.NoSpace.
//! Everything that says "locked" is called under the slab's lock.
//!
//! A thread that serves never waits here. The keeper makes room ahead, by what fills have taken of late; where that
//! was too little the answer is error.WouldWait, and the call is made again on a thread that has time.

const std = @import("std");
const size_class = @import("../../size_class.zig");
const pages_module = @import("../../arena/pages.zig");
const catalog = @import("../catalog.zig");
const page_move = @import("page_rebalance.zig");
const relocation = @import("relocation.zig");
const Slab = @import("../slab.zig").Slab;
const Object = @import("../../arena/object.zig").Object;
const TableHeader = @import("../../arena/object.zig").TableHeader;

/// Waits for readers to leave: yields, then naps; about 20 ms in all.
const waits_max = 200;
const yields_max = 20;
const nap_ns = 100_000;
/// Reclaims that a page takes from its last eviction to the pool, where no reader delays it: its victims, the
/// copies of its other objects, the page itself.
const reclaims_per_move = 3;

/// Of the slots of a class, this part is freed ahead at most, unless whole pages are unused; and so many.
const ahead_share = 64;
const ahead_max = 2048;
/// Unused pages that are left to those who need one now.
const pool_kept = 16;

/// Whether the calling thread may wait: for readers to leave, or for the disk.
pub const Patience = enum { none, waits };
pub const Error = error{ NoSpace, WouldWait };

/// First in, first out, linked through the headers.
const Line = struct {
    first: u32 = 0,
    last: u32 = 0,
    count: u32 = 0,

    fn push(self: *Line, slab: *Slab, object: *Object) void {
        const ref = slab.refOf(object);
        object.setNext(0);
        if (self.last == 0) self.first = ref else slab.pages.object(self.last).setNext(ref);
        self.last = ref;
        self.count += 1;
    }

    fn pop(self: *Line, slab: *Slab) *Object {
        const object = slab.pages.object(self.first);
        self.first = object.next();
        if (self.first == 0) self.last = 0;
        self.count -= 1;
        return object;
    }
};

pub const Retired = struct {
    waiting: Line = .{},
    pinned: Line = .{},
};

/// Locked. The object has left the index, or never was in it.
pub fn retire(slab: *Slab, object: *Object) void {
    object.setPrev(@truncate(slab.epochs.now()));
    slab.retired.waiting.push(slab, object);
    slab.counters.objects_retired.add(1);
}

/// Locked. Frees what neither an epoch nor a pin holds; looks at no more than `pinned_max` pinned ones.
pub fn reclaim(slab: *Slab, pinned_max: u32) u64 {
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

fn release(slab: *Slab, object: *Object) u64 {
    if (!object.tryClosePins()) {
        slab.retired.pinned.push(slab, object);
        return 0;
    }
    slab.counters.objects_retired.sub(1);
    freeSlots(slab, object);
    return 1;
}

/// Gives back the slots of an object whose pins are closed; not those of a damaged one, nor the extents that a
/// copy of it has taken over.
pub fn freeSlots(slab: *Slab, object: *Object) void {
    if (object.isMoved()) relocation.letGo(slab, object);
    if (object.isQuarantined()) return object.close();
    const own = slab.refOf(object);
    if (object.hasExtents()) {
        for (slab.extents(object)) |extent| giveExtentOf(slab, own, extent.ref);
        var table = slab.extentHeader(object).table.load(.monotonic);
        while (table != 0) {
            const header: *TableHeader = @ptrCast(slab.pages.object(table));
            const previous = header.previous;
            giveExtentOf(slab, own, table);
            table = previous;
        }
    }
    object.close();
    slab.pages.give(own);
}

fn giveExtentOf(slab: *Slab, owner: u32, ref: u32) void {
    if (ownerOf(slab, ref).load(.monotonic) == owner) giveExtent(slab, ref);
}

pub fn giveExtent(slab: *Slab, ref: u32) void {
    slab.arena.residency.letGo(bytesOf(slab, ref));
    ownerOf(slab, ref).store(0, .release);
    slab.pages.give(ref);
}

pub fn bytesOf(slab: *Slab, ref: u32) []u8 {
    const start: [*]u8 = @ptrCast(slab.pages.object(ref));
    return start[0..size_class.slotBytes(slab.pages.classOf(ref))];
}

pub fn ownerOf(slab: *Slab, ref: u32) *std.atomic.Value(u32) {
    return &slab.owners.items[@as(u64, ref) * 64 / size_class.granule_bytes];
}

/// A slot of the class, evicting if need be. Called without the lock, outside epochs.
pub fn allocate(slab: *Slab, class: u8, patience: Patience) Error!u32 {
    if (patience == .none) _ = slab.keeper.taken[class].fetchAdd(1, .monotonic);
    const found = if (slab.failpoint.passes()) take(slab, class, patience) else error.NoSpace;
    if (found == error.NoSpace) slab.counters.allocation_failures.add(1);
    return found;
}

/// The keeper: slots are free for three times what threads that serve have taken since the last call. It takes them as a
/// fill would, and gives them back.
pub fn makeRoomAhead(slab: *Slab) void {
    var refs: [ahead_max]u32 = undefined;
    for (&slab.keeper.taken, 0..) |*taken, at| {
        const class: u8 = @intCast(at);
        if (taken.load(.monotonic) == 0) continue;
        const owned = @as(u64, slab.pages.page_counts[class].load(.monotonic)) * size_class.slotCount(class);
        const wanted = @min(3 * @as(u64, taken.swap(0, .monotonic)), ahead_max);
        var count: usize = 0;
        while (count < wanted) : (count += 1) {
            const is_spare = size_class.isHead(class) and slab.pages.pool_count.load(.monotonic) > pool_kept and !slab.pages.isAtBound(class);
            if (count >= owned / ahead_share and !is_spare) break;
            refs[count] = take(slab, class, .waits) catch break;
        }
        for (refs[0..count]) |ref| slab.pages.give(ref);
    }
}

fn take(slab: *Slab, class: u8, patience: Patience) Error!u32 {
    if (slab.pages.tryTake(class)) |ref| return ref;
    slab.lock();
    defer slab.unlock();
    var waits: u32 = 0;
    while (true) {
        if (try takeFree(slab, class, patience)) |ref| return ref;
        _ = reclaim(slab, slab.retired.pinned.count);
        if (try takeFree(slab, class, patience)) |ref| return ref;
        // While something waits for readers, more evictions would only empty the cache further.
        const pending = slab.retired.waiting.count != 0 or slab.pages.hasRetired() or slab.mover.isActive();
        if (!pending or waits % 16 == 15) {
            const made = makeRoom(slab, class);
            if (!made and !pending) return error.NoSpace;
            for (0..reclaims_per_move) |_| _ = reclaim(slab, 0);
            if (try takeFree(slab, class, patience)) |ref| return ref;
        }
        if (patience == .none) return error.WouldWait;
        if (waits == waits_max) return error.NoSpace;
        waits += 1;
        slab.unlock();
        pause(waits);
        slab.lock();
    }
}

/// Locked, but not while a page of the pool is read from the disk to take heads.
fn takeFree(slab: *Slab, class: u8, patience: Patience) Error!?u32 {
    if (slab.pages.take(class)) |ref| return ref;
    const page = slab.pages.takeFromPool(class) orelse return null;
    if (patience == .none) {
        slab.pages.giveToPool(page);
        return error.WouldWait;
    }
    const bytes = slab.arena.pageBytes(page);
    slab.unlock();
    const is_held = slab.arena.residency.hold(bytes);
    slab.lock();
    // One that cannot be read stays out of the pool until the next start.
    if (!is_held) return error.NoSpace;
    slab.pages.giveToPool(page);
    const ref = slab.pages.take(class);
    if (ref == null or pages_module.pageOf(ref.?) != page) slab.arena.residency.letGo(bytes);
    return ref;
}

fn pause(waits: u32) void {
    if (waits < yields_max) {
        _ = std.c.sched_yield();
    } else {
        const nap: std.c.timespec = .{ .sec = 0, .nsec = nap_ns };
        _ = std.c.nanosleep(&nap, null);
    }
}

/// Locked. Sends something toward the class's free slots; false when nothing can go.
fn makeRoom(slab: *Slab, class: u8) bool {
    if (slab.mover.isActive()) {
        relocation.abandon(slab);
        return true;
    }
    if (slab.pages.emptyMagazines()) return true;
    if (slab.pages.retireIdle(slab.epochs.now())) return true;
    const owned = slab.pages.page_counts[class].load(.monotonic);
    if (owned == 0 or page_move.isStarved(slab, class)) {
        if (page_move.movePage(slab, class, owned == 0)) return true;
    }
    var reclaimed = false;
    while (slab.eviction.nextExpired(slab)) |object| {
        reclaimed = reclaimed or catalog.queueClass(slab, object) == class;
        slab.counters.expirations.add(1);
        catalog.unlink(slab, object);
        if (reclaimed) return true;
    }
    // The queue of a class of heads does not have those with extents, which may be all of them.
    if (slab.pages.isAtBound(class)) if (slab.eviction.leastAsked(slab, class)) |object| {
        evict(slab, object);
        return true;
    };
    const wanted: u32 = if (size_class.slotBytes(class) <= 4096) 8 else 1;
    var evicted: u32 = 0;
    while (evicted < wanted) : (evicted += 1) {
        evict(slab, slab.eviction.victim(slab, class) orelse break);
    }
    return evicted != 0 or page_move.movePage(slab, class, true);
}

/// Locked.
pub fn evict(slab: *Slab, object: *Object) void {
    slab.counters.classes[catalog.queueClass(slab, object)].evictions.add(1);
    slab.counters.evictions.add(1);
    slab.counters.evicted_bytes.add(object.bodyLength());
    catalog.evict(slab, object);
}

/// The object that a slot belongs to; null: taken, but not yet given to one.
pub fn occupant(slab: *Slab, page: u32, class: u8, slot: u32) ?*Object {
    const ref = pages_module.refOf(page, class, slot);
    if (size_class.isHead(class)) return slab.pages.object(ref);
    const owner = ownerOf(slab, ref).load(.acquire);
    return if (owner == 0) null else slab.pages.object(owner);
}

/// Locked.
pub fn anyPinned(slab: *Slab) bool {
    for (slab.pages.table.items, 0..) |*page, index| {
        const class = page.class.load(.monotonic);
        if (class >= size_class.head_count) continue;
        for (0..size_class.slotCount(class)) |slot| {
            if (!slab.pages.isTaken(@intCast(index), @intCast(slot))) continue;
            const object = slab.pages.object(pages_module.refOf(@intCast(index), class, @intCast(slot)));
            if (object.isQuarantined()) continue;
            if (object.state() != .free and object.pinCount() != 0) return true;
        }
    }
    return false;
}
