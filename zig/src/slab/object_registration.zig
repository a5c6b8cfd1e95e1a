//! Adds objects to and removes them from the index, the eviction queue and the journal together.
//!
//! Slots are allocated and freed elsewhere (maintenance/reclaim.zig).

const std = @import("std");
const assert = std.debug.assert;
const change_feed = @import("change_feed.zig");
const size_class = @import("../size_class.zig");
const slot_allocator = @import("../arena/slot_allocator.zig");
const object_layout = @import("../arena/object_layout.zig");
const deferred_removals = @import("deferred_removals.zig");
const purge = @import("purge/purge.zig");
const corruption_check = @import("maintenance/corruption_check.zig");
const checksum = @import("checksum.zig");
const reclaim = @import("maintenance/reclaim.zig");
const stats = @import("stats.zig");
const Index = @import("index.zig").Index;
const Precondition = @import("purge/purge_history.zig").Precondition;
const Removal = @import("../eviction/policy.zig").Removal;
const Slab = @import("slab.zig").Slab;
const Object = object_layout.Object;
const Hash = object_layout.Hash;

/// Index a LIVE object, permanently replacing any older one with its key. Requires the slab lock.
pub fn insert(slab: *Slab, object: *Object) void {
    assert(slab.mutex.isHeld());
    if (slab.is_detached) return;
    const is_replacement = put(slab, object);
    // During the recovery scan, the object may replace one that has not been found yet.
    if (is_replacement or slab.recovery.is_scanning or slab.journal.find(object.hash) != .nothing) {
        keep(slab, object);
    }
}

/// Journal this object as the only one of its hash to recover after a host crash. Requires the slab
/// lock.
pub fn keep(slab: *Slab, object: *Object) void {
    assert(slab.mutex.isHeld());
    const tag = slab.locationOf(object).tag();
    slab.journal.append(.keep, object.hash, tag, object.generation.load(.monotonic));
}

/// Add an object to the index and the eviction queue, and return whether it replaced another.
/// Requires the slab lock.
pub fn put(slab: *Slab, object: *Object) bool {
    assert(slab.mutex.isHeld());
    const ref = slab.refOf(object);
    const hash = object.hash;
    var is_replacement = false;
    if (slab.findMatch(.{ .lo = hash, .hi = 0 }, object.key())) |found| {
        is_replacement = true;
        const old = slab.pages.object(found.ref);
        Index.replace(found.word, hash, ref);
        leave(slab, old, .replaced);
    } else {
        // Each eviction frees an entry in the bucket that needs one, so this loop is short.
        while (slab.index.insert(&slab.failpoint, slab.epochs.now(), hash, ref)) |victim| {
            reclaim.evict(slab, slab.pages.object(victim));
        }
    }
    _ = object.marks.fetchOr(object_layout.mark_indexed, .monotonic);
    slab.eviction.insert(slab, object);
    stats.account(slab, object, .in);
    change_feed.record(slab, object, .stored);
    return is_replacement;
}

/// Remove an object from the index and retire it. It stays LIVE, so pinned readers can finish
/// sending it. Requires the slab lock.
pub fn unlink(slab: *Slab, object: *Object) void {
    assert(slab.mutex.isHeld());
    if (slab.index.findRef(object.hash, slab.refOf(object))) |word| slab.index.remove(word);
    leave(slab, object, .gone);
}

fn leave(slab: *Slab, object: *Object, removal: Removal) void {
    _ = object.marks.fetchAnd(~object_layout.mark_indexed, .monotonic);
    checksum.invalidate(object);
    slab.journal.removed.add(object.hash);
    slab.eviction.remove(slab, object, removal);
    stats.account(slab, object, .out);
    change_feed.record(slab, object, .removed);
    reclaim.retire(slab, object);
}

/// Delete the object for `key`; durable after `Slab.flush`. The removal is journaled even
/// if there is no such object, because an evicted or unscanned copy may be intact on disk.
pub fn delete(slab: *Slab, key: []const u8) error{NotFound}!void {
    const hash = slab.hashKey(key);
    const is_frozen = slab.arena.probe.check() == .frozen;
    slab.lock();
    defer slab.unlock();
    const object = if (slab.findMatch(hash, key)) |found| slab.pages.object(found.ref) else null;
    if (object != null) slab.counters.deletes.add(1);
    if (is_frozen and deferred_removals.pushDelete(slab, hash.lo, object)) {
        return if (object == null) error.NotFound;
    }
    defer slab.journal.append(.remove, hash.lo, 0, 0);
    unlink(slab, object orelse return error.NotFound);
    _ = reclaim.reclaim(slab, 64);
}

/// Whether the key has no object and none can reappear after a crash, so `delete` is unnecessary.
pub fn isDurablyAbsent(slab: *Slab, hash: Hash, key: []const u8) bool {
    if (slab.findMatch(hash, key) != null) return false;
    if (!slab.arena.isFile()) return true;
    if (!slab.recovery.is_done.load(.acquire)) return false;
    if (!slab.journal.removed.mayContain(hash.lo)) return true;
    slab.lock();
    defer slab.unlock();
    if (slab.journal.find(hash.lo) == .remove) return !slab.journal.hasUnsynced();
    if (slab.journal.removed.isCrowded()) slab.journal.is_checkpoint_due.store(true, .release);
    return false;
}

/// Return the object, or its copy if it was relocated between lookup and pin. Updates must go to
/// the returned object. Requires the slab lock.
pub fn current(slab: *Slab, object: *Object) *Object {
    assert(slab.mutex.isHeld());
    if (object.isIndexed()) return object;
    const found = slab.findMatch(.{ .lo = object.hash, .hi = 0 }, object.key()) orelse {
        return object;
    };
    const other = slab.pages.object(found.ref);
    const is_same = other.generation.load(.monotonic) == object.generation.load(.monotonic);
    return if (is_same) other else object;
}

/// Journal a pinned object as the only one of its hash. Durable after the next flush.
pub fn confirm(slab: *Slab, pinned: *Object) void {
    slab.lock();
    defer slab.unlock();
    const object = current(slab, pinned);
    if (object.isIndexed()) keep(slab, object);
}

/// Look up and pin an object from a thread that is not a registered reader. The caller must unpin
/// it. An unverified body is checked here if it is short; a long one is a miss until checked.
pub fn acquire(slab: *Slab, key: []const u8, is_access: bool) ?*Object {
    const hash = slab.hashKey(key);
    slab.counters.lookups.add(1);
    var effect: purge.Effect = .none;
    const object = findPinned(slab, hash, key, &effect) orelse return null;
    // A soft purge and the removal of a corrupt object write to the cache file.
    const would_block = (effect == .soft or object.isDamaged()) and
        slab.arena.probe.check() == .frozen;
    if (effect == .soft and !would_block) purge.applySoftPurge(slab, object);
    if (would_block or !corruption_check.admit(slab, object)) {
        slab.unpin(object);
        return null;
    }
    if (is_access) slab.touch(object, .unknown);
    slab.counters.lookup_hits.add(1);
    return object;
}

fn findPinned(slab: *Slab, hash: Hash, key: []const u8, effect: *purge.Effect) ?*Object {
    const ticket = slab.epochs.enterGuest();
    defer slab.epochs.leaveGuest(ticket);
    const found = slab.findMatch(hash, key) orelse return null;
    const object = slab.pages.object(found.ref);
    effect.* = slab.purge.match(object);
    if (effect.* == .hard) return null;
    slab.pin(object);
    return object;
}

/// Pin and return the next indexed object at or after `cursor`, and advance the cursor. An object
/// relocated during the iteration may be returned twice or not at all.
pub fn scan(slab: *Slab, cursor: *u64) ?*Object {
    const page_units = object_layout.page_units;
    while (cursor.* / page_units < slab.pages.heads.end()) {
        const ticket = slab.epochs.enterGuest();
        defer slab.epochs.leaveGuest(ticket);
        const number = cursor.* / page_units;
        const page = slab.pages.heads.pageAt(number);
        const class = slab.pages.classAt(page);
        if (class < size_class.head_count) {
            const units = size_class.slotBytes(class) / object_layout.unit_bytes;
            var slot: u32 = @intCast((cursor.* % page_units + units - 1) / units);
            while (slot < size_class.slotCount(class)) : (slot += 1) {
                const location = slot_allocator.locate(page, class, slot);
                if (tryPinIndexed(slab, slab.pages.objectAt(location))) |object| {
                    cursor.* = number * page_units + location.unit + units;
                    return object;
                }
            }
        }
        cursor.* = (number + 1) * page_units;
    }
    return null;
}

/// Pin the object in a head slot if it is indexed. Call inside an epoch.
pub fn tryPinIndexed(slab: *Slab, object: *Object) ?*Object {
    if (object.generation.load(.acquire) == 0) return null;
    if (object.state() != .live or !object.isIndexed()) return null;
    return slab.pinHandle(slab.handleOf(object));
}

/// Update the freshness of a pinned object after a 304. A shortened lifetime is journaled, because
/// the header on disk may still hold the longer one after a host crash. While the disk accepts no
/// writes, the object stays as it is.
pub fn refresh(slab: *Slab, pinned: *Object, born: u32, expires: u32, swr_s: u32, sie_s: u32) void {
    if (!slab.arena.probe.isWritable()) return;
    slab.lock();
    defer slab.unlock();
    setTimes(slab, pinned, born, expires, swr_s, sie_s);
}

/// Like `refresh`, but does nothing and returns false if the condition no longer holds or the disk
/// accepts no writes.
pub fn refreshUnless(
    slab: *Slab,
    pinned: *Object,
    condition: Precondition,
    born: u32,
    expires: u32,
    swr_s: u32,
    sie_s: u32,
) bool {
    if (!slab.arena.probe.isWritable()) return false;
    slab.lock();
    defer slab.unlock();
    if (!condition.holds(slab, pinned)) return false;
    setTimes(slab, pinned, born, expires, swr_s, sie_s);
    return true;
}

fn setTimes(slab: *Slab, pinned: *Object, born: u32, expires: u32, swr_s: u32, sie_s: u32) void {
    assert(slab.mutex.isHeld());
    const object = current(slab, pinned);
    const is_shorter = expires < object.expires();
    object.setBorn(born);
    object.stale_while_revalidate_word.store(swr_s, .monotonic);
    object.stale_if_error_word.store(sie_s, .monotonic);
    object.setExpires(expires);
    _ = object.code_word.fetchAnd(~object_layout.flag_soft_purged, .monotonic);
    if (!object.isIndexed()) return;
    checksum.update(slab, object);
    change_feed.record(slab, object, .refreshed);
    if (!is_shorter) return;
    slab.journal.append(
        .stale,
        object.hash,
        slab.locationOf(object).tag(),
        object.generation.load(.monotonic),
    );
}
