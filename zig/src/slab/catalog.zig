//! The catalog: which objects are in the index and in the eviction queues.
//!
//! Owns: the steps in which an object becomes findable and ceases to be. Never: allocates or frees slots.
//! Everything that says "locked" is called under the slab's lock.

const std = @import("std");
const changes = @import("change_feed.zig");
const size_class = @import("../size_class.zig");
const pages_module = @import("../arena/pages.zig");
const object_module = @import("../arena/object.zig");
const purge = @import("purge.zig");
const quarantine = @import("maintenance/quarantine.zig");
const seal = @import("checksum.zig");
const space = @import("maintenance/reclaim.zig");
const stats = @import("stats.zig");
const Index = @import("index.zig").Index;
const Slab = @import("slab.zig").Slab;
const Object = object_module.Object;
const Hash = object_module.Hash;

/// The queue that an object stands in: evicting it frees at least one slot of that class. An object with
/// extents stands with its largest one, for its head slot is the least part of it.
pub fn queueClass(slab: *Slab, object: *Object) u8 {
    if (!object.hasExtents()) return object.size_class;
    const extents = slab.extents(object);
    if (extents.len == 0) return object.size_class;
    const first = slab.pages.classOf(extents[0].ref);
    return @max(first, slab.pages.classOf(extents[extents.len - 1].ref));
}

/// Locked. A LIVE object becomes the one of its key; an older one leaves, and does not come back.
pub fn insert(slab: *Slab, object: *Object) void {
    const is_replacement = put(slab, object);
    // While an earlier arena is being read, the object may replace one that has not been found yet.
    if (is_replacement or slab.attach.is_scanning or slab.journal.find(object.hash) != .nothing) keep(slab, object);
}

/// Locked. After a machine crash no other object of this hash is taken over.
pub fn keep(slab: *Slab, object: *Object) void {
    slab.journal.append(.keep, object.hash, slab.refOf(object), object.generation.load(.monotonic));
}

/// Locked. Into the index and the queue; whether an older object had to leave.
pub fn put(slab: *Slab, object: *Object) bool {
    const ref = slab.refOf(object);
    const hash = object.hash;
    var is_replacement = false;
    if (slab.findMatch(.{ .lo = hash, .hi = 0 }, object.key())) |found| {
        is_replacement = true;
        const old = slab.pages.object(found.ref);
        Index.replace(found.word, hash, ref);
        leave(slab, old, false);
    } else {
        // Each round frees an entry where one is wanted, so there are few rounds.
        while (slab.index.insert(&slab.failpoint, slab.epochs.now(), hash, ref)) |victim| space.evict(slab, slab.pages.object(victim));
    }
    _ = object.marks.fetchOr(object_module.mark_indexed, .monotonic);
    slab.eviction.insert(slab, object, queueClass(slab, object));
    stats.account(slab, object, .in);
    changes.note(slab, object, .stored);
    demand(slab, object, true);
    return is_replacement;
}

/// Locked. The object leaves the index and waits for its readers. Its state stays LIVE: whoever has it
/// pinned may send it to the end.
pub fn unlink(slab: *Slab, object: *Object) void {
    take(slab, object, false);
}

/// Locked. As unlink, to make room: the policy may remember the object.
pub fn evict(slab: *Slab, object: *Object) void {
    take(slab, object, true);
}

fn take(slab: *Slab, object: *Object, is_eviction: bool) void {
    if (slab.index.findRef(object.hash, slab.refOf(object))) |word| slab.index.remove(word);
    leave(slab, object, is_eviction);
}

fn leave(slab: *Slab, object: *Object, is_eviction: bool) void {
    _ = object.marks.fetchAnd(~object_module.mark_indexed, .monotonic);
    seal.spoil(object);
    slab.journal.departed.note(object.hash);
    slab.eviction.remove(slab, object, queueClass(slab, object), is_eviction);
    stats.account(slab, object, .out);
    changes.note(slab, object, .removed);
    if (!is_eviction) demand(slab, object, false);
    space.retire(slab, object);
}

/// What an object asks of the size classes, or no longer asks.
fn demand(slab: *Slab, object: *Object, is_new: bool) void {
    const pressure = &slab.pressure;
    const bytes = slab.arena.bytes.len;
    if (is_new) pressure.add(object.size_class, bytes) else pressure.takeBack(object.size_class);
    if (!object.hasExtents()) return;
    for (slab.extents(object)) |extent| {
        const class = slab.pages.classOf(extent.ref);
        if (is_new) pressure.add(class, bytes) else pressure.takeBack(class);
    }
}

/// Also where there is nothing: a copy evicted earlier may still be whole on the disk, or not read yet.
/// Durable after slab.journal.flush().
pub fn delete(slab: *Slab, key: []const u8) error{NotFound}!void {
    const hash = slab.hashKey(key);
    slab.lock();
    defer slab.unlock();
    defer slab.journal.append(.remove, hash.lo, 0, 0);
    const found = slab.findMatch(hash, key) orelse return error.NotFound;
    unlink(slab, slab.pages.object(found.ref));
    slab.counters.deletes.add(1);
    _ = space.reclaim(slab, 64);
}

/// Whether `delete` and a flush would change nothing: the key has no object, and none can come back with a crash.
pub fn isGoneForGood(slab: *Slab, hash: Hash, key: []const u8) bool {
    if (slab.findMatch(hash, key) != null) return false;
    if (!slab.arena.isFile()) return true;
    if (!slab.attach.is_done.load(.acquire)) return false;
    if (!slab.journal.departed.mayHave(hash.lo)) return true;
    slab.lock();
    defer slab.unlock();
    if (slab.journal.find(hash.lo) == .remove) return !slab.journal.hasUnsynced();
    if (slab.journal.departed.isCrowded()) slab.journal.is_checkpoint_due.store(true, .release);
    return false;
}

/// Locked. The object itself, or the copy that has taken its place between the moment in which it was found
/// and the one in which it was pinned (relocation.zig): what changes it must change that one.
pub fn current(slab: *Slab, object: *Object) *Object {
    if (object.isIndexed()) return object;
    const found = slab.findMatch(.{ .lo = object.hash, .hi = 0 }, object.key()) orelse return object;
    const other = slab.pages.object(found.ref);
    const is_same = other.generation.load(.monotonic) == object.generation.load(.monotonic);
    return if (is_same) other else object;
}

/// The caller has it pinned. Durably the only object of its hash after the next flush.
pub fn confirm(slab: *Slab, pinned: *Object) void {
    slab.lock();
    defer slab.unlock();
    const object = current(slab, pinned);
    if (object.isIndexed()) keep(slab, object);
}

/// Finds and pins, on a thread that is no registered reader. The caller owes an unpin. An object whose body
/// has to be checked first is checked here, unless it is long: then it is found once it has been checked.
pub fn acquire(slab: *Slab, key: []const u8, is_access: bool) ?*Object {
    const hash = slab.hashKey(key);
    slab.counters.lookups.add(1);
    var struck: purge.Strike = .none;
    const object = findPinned(slab, hash, key, &struck) orelse return null;
    if (struck == .soft) purge.softenStanding(slab, object);
    if (!quarantine.admit(slab, object)) {
        slab.unpin(object);
        return null;
    }
    if (is_access) slab.touch(object);
    slab.counters.lookup_hits.add(1);
    return object;
}

fn findPinned(slab: *Slab, hash: Hash, key: []const u8, struck: *purge.Strike) ?*Object {
    const ticket = slab.epochs.enterGuest();
    defer slab.epochs.leaveGuest(ticket);
    const found = slab.findMatch(hash, key) orelse return null;
    const object = slab.pages.object(found.ref);
    struck.* = slab.purge.strike(object);
    if (struck.* == .hard) return null;
    slab.pin(object);
    return object;
}

/// The first indexed object at or after the cursor, pinned; the cursor moves past it. One that is copied to
/// another slot meanwhile may be seen twice, or not at all.
pub fn scan(slab: *Slab, cursor: *u64) ?*Object {
    const page_units = size_class.page_bytes / object_module.unit_bytes;
    while (cursor.* / page_units < slab.arena.pageCount()) {
        const ticket = slab.epochs.enterGuest();
        defer slab.epochs.leaveGuest(ticket);
        const page: u32 = @intCast(cursor.* / page_units);
        const class = slab.pages.table.items[page].class.load(.acquire);
        if (class < size_class.head_count) {
            const units = size_class.slotBytes(class) / object_module.unit_bytes;
            var slot: u32 = @intCast((cursor.* % page_units + units - 1) / units);
            while (slot < size_class.slotCount(class)) : (slot += 1) {
                const ref = pages_module.refOf(page, class, slot);
                if (tryPinIndexed(slab, slab.pages.object(ref))) |object| {
                    cursor.* = @as(u64, ref) + units;
                    return object;
                }
            }
        }
        cursor.* = (@as(u64, page) + 1) * page_units;
    }
    return null;
}

fn tryPinIndexed(slab: *Slab, object: *Object) ?*Object {
    if (object.generation.load(.acquire) == 0) return null;
    if (object.state() != .live or !object.isIndexed()) return null;
    return slab.pinHandle(slab.handleOf(object));
}

/// New freshness after a 304; the caller has the object pinned. Less of it is remembered: after a machine
/// crash the header on the disk may still promise more.
pub fn refresh(slab: *Slab, pinned: *Object, born: u32, expires: u32, swr_s: u32, sie_s: u32) void {
    slab.lock();
    defer slab.unlock();
    setTimes(slab, pinned, born, expires, swr_s, sie_s);
}

/// A word that must still be what it was. It is read under the slab's lock: whoever changes it and then takes that lock
/// finds the write done, or never done.
pub const Guard = struct {
    word: *const std.atomic.Value(u64),
    expected: u64,

    pub fn holds(self: Guard) bool {
        return self.word.load(.seq_cst) == self.expected;
    }
};

/// As `refresh`. False: the guard has moved, and nothing was done.
pub fn refreshUnless(slab: *Slab, pinned: *Object, guard: Guard, born: u32, expires: u32, swr_s: u32, sie_s: u32) bool {
    slab.lock();
    defer slab.unlock();
    if (!guard.holds()) return false;
    setTimes(slab, pinned, born, expires, swr_s, sie_s);
    return true;
}

fn setTimes(slab: *Slab, pinned: *Object, born: u32, expires: u32, swr_s: u32, sie_s: u32) void {
    const object = current(slab, pinned);
    const is_shorter = expires < object.expires();
    object.setBorn(born);
    object.stale_while_revalidate_word.store(swr_s, .monotonic);
    object.stale_if_error_word.store(sie_s, .monotonic);
    object.setExpires(expires);
    _ = object.code_word.fetchAnd(~object_module.flag_soft_purged, .monotonic);
    if (!object.isIndexed()) return;
    seal.seal(slab, object);
    changes.note(slab, object, .refreshed);
    if (!is_shorter) return;
    slab.journal.append(.stale, object.hash, slab.refOf(object), object.generation.load(.monotonic));
}
