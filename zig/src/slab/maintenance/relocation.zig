//! Empties a page that is changing size class, by relocating its live objects.
//!
//! The class first evicts released objects wherever they are, until the rest fit elsewhere.
//! Objects left on the page are then copied into the freed slots, and the originals are retired
//! like any removed object. A copy keeps the generation, eviction queue position and body checksum,
//! so purges apply to it unchanged. Its handle differs, so pinned objects are never copied. A pin
//! that races with the switch keeps the old slot intact until it is dropped (see catalog.current).
//!
//! The order of steps leaves one valid copy if the process dies: (1) complete the copy, checksum it
//! and mark it indexed; (2) update the journal, if it mentions the object; (3) switch the index
//! entry in one store; (4) unmark the original. If both are marked, their generations are equal and
//! the recovery scan keeps the first it finds. The slab lock is held throughout, so no removal can
//! intervene.
//!
//! Only extents on the page are copied. The new head takes over the other extents, and stays pinned
//! until the old head has no readers.

const std = @import("std");
const assert = std.debug.assert;
const body_disk_reads = @import("../body_disk_reads.zig");
const change_feed = @import("../change_feed.zig");
const object_layout = @import("../../arena/object_layout.zig");
const slot_allocator = @import("../../arena/slot_allocator.zig");
const corruption_check = @import("corruption_check.zig");
const checksum = @import("../checksum.zig");
const size_class = @import("../../size_class.zig");
const reclaim = @import("reclaim.zig");
const Index = @import("../index.zig").Index;
const revalidation_rounds = @import("../revalidation_rounds.zig");
const Slab = @import("../slab.zig").Slab;
const Object = object_layout.Object;
const Extent = object_layout.Extent;
const Location = object_layout.Location;
const none = slot_allocator.none;

/// Maximum extents of one object on one page, since the smallest extent is a granule.
const replaced_max = size_class.granules_per_page;

pub const Mover = struct {
    /// The page being emptied, or `none`. All fields are protected by the slab lock.
    page: u32 = none,
    class: u8 = size_class.none,
    /// First slot that still needs processing.
    first: u32 = 0,
    /// Test hook, called between the steps of a copy to simulate a crash at each.
    watch: ?*const fn (slab: *Slab) void = null,
    /// Number of slot-order scans in progress. Nothing is relocated while there are any.
    walks: u32 = 0,

    fn notifyWatcher(self: *const Mover, slab: *Slab) void {
        if (self.watch) |watch| watch(slab);
    }

    pub fn isActive(self: *const Mover) bool {
        return self.page != none;
    }
};

/// Start emptying a page. Returns false if another move is active, or if the page holds a pinned,
/// filling or quarantined object. Requires the slab lock.
pub fn begin(slab: *Slab, index: u32) bool {
    if (!claim(slab, index)) return false;
    if (mayCopy(slab)) evictForRelocation(slab);
    advance(slab);
    return true;
}

/// Like `begin`, but evicts the objects of the page, and no others.
pub fn evictPage(slab: *Slab, index: u32) bool {
    if (!claim(slab, index)) return false;
    abandon(slab);
    return true;
}

fn claim(slab: *Slab, index: u32) bool {
    assert(slab.mutex.isHeld());
    const page = &slab.pages.table.items[index];
    if (slab.mover.isActive() or page.draining.load(.monotonic)) return false;
    const class = page.class.load(.monotonic);
    slab.pages.beginDrain(index);
    for (0..size_class.slotCount(class)) |slot| {
        if (!slab.pages.isTaken(index, @intCast(slot))) continue;
        const object = reclaim.occupant(slab, index, class, @intCast(slot));
        if (object != null and mayLeave(slab, object.?)) continue;
        slab.pages.cancelDrain(index);
        return false;
    }
    slab.mover.page = index;
    slab.mover.class = class;
    slab.mover.first = 0;
    return true;
}

/// Whether an object can be moved or evicted: it is indexed or retired, and not pinned.
fn mayLeave(slab: *Slab, object: *Object) bool {
    const state = object.state();
    if (object.isQuarantined()) return false;
    return (state == .live or state == .dead) and slab.pinsOf(object).count() == 0;
}

/// Whether relocation is allowed now. A recovery scan or purge sweep could miss a moved object, and
/// on-disk extents are not worth the I/O, especially under the lock.
fn mayCopy(slab: *const Slab) bool {
    if (slab.arena.residency.is_memory_limited and !size_class.isHead(slab.mover.class)) {
        return false;
    }
    return !slab.recovery.is_scanning and slab.mover.walks == 0;
}

/// Evict released objects, or else idle ones, until the rest of the page fits elsewhere.
fn evictForRelocation(slab: *Slab) void {
    const class = slab.mover.class;
    var staying = Tally.of(slab);
    var free_slots = spareSlots(slab, class);
    while (free_slots < staying.slots) {
        const victim = slab.eviction.findVictim(slab, class) orelse break;
        const here = slotsOnPage(slab, victim, slab.mover.page);
        free_slots += slotsOfClass(slab, victim, class) - here;
        staying.slots -|= here;
        reclaim.evict(slab, victim);
    }
    if (size_class.isHead(class)) return;
    // Relocating an extent also needs a new head slot, whose class may be full.
    staying = Tally.of(slab);
    for (staying.heads, 0..) |wanted, head_class| {
        var spare = spareSlots(slab, @intCast(head_class));
        while (spare < wanted) : (spare += 1) {
            reclaim.evict(slab, slab.eviction.findVictim(slab, @intCast(head_class)) orelse break);
        }
    }
}

/// Slots needed to relocate what remains on the page.
const Tally = struct {
    slots: u64 = 0,
    heads: [size_class.head_count]u32 = @splat(0),

    fn of(slab: *Slab) Tally {
        var tally: Tally = .{};
        var before: ?*Object = null;
        for (0..size_class.slotCount(slab.mover.class)) |slot| {
            const object = indexedOwner(slab, @intCast(slot)) orelse continue;
            tally.slots += 1;
            if (object != before) tally.heads[object.size_class] += 1;
            before = object;
        }
        return tally;
    }
};

/// Return the indexed object that owns a slot of the page, or null.
fn indexedOwner(slab: *Slab, slot: u32) ?*Object {
    const self = &slab.mover;
    if (!slab.pages.isTaken(self.page, slot)) return null;
    const object = reclaim.occupant(slab, self.page, self.class, slot) orelse return null;
    return if (object.isIndexed()) object else null;
}

/// Estimate the free slots of a class on other pages. Filling and retired objects count as free.
fn spareSlots(slab: *Slab, class: u8) u64 {
    const pages = slab.pages.page_counts[class].load(.monotonic);
    const others = if (class == slab.mover.class) pages -| 1 else pages;
    const own = if (class == slab.mover.class) Tally.of(slab).slots else 0;
    const live = slab.counters.classes[class].live.get() -| own;
    return @as(u64, others) * size_class.slotCount(class) -| live;
}

fn slotsOnPage(slab: *Slab, object: *Object, page: u32) u64 {
    var count: u64 = @intFromBool(slab.locationOf(object).page == page);
    if (!object.hasExtents()) return count;
    for (slab.extents(object)) |extent| {
        count += @intFromBool(extent.location().page == page);
    }
    return count;
}

fn slotsOfClass(slab: *Slab, object: *Object, class: u8) u64 {
    var count: u64 = @intFromBool(object.size_class == class);
    if (!object.hasExtents()) return count;
    for (slab.extents(object)) |extent| {
        count += @intFromBool(slab.pages.classOf(extent.location()) == class);
    }
    return count;
}

/// Relocate as many objects as fit. The move ends when no indexed object remains on the page, and
/// `reclaim` then frees it. Requires the slab lock.
pub fn advance(slab: *Slab) void {
    assert(slab.mutex.isHeld());
    assert(slab.mover.isActive());
    const self = &slab.mover;
    if (!mayCopy(slab)) return abandon(slab);
    var left: ?u32 = null;
    for (self.first..size_class.slotCount(self.class)) |at| {
        const slot: u32 = @intCast(at);
        const object = indexedOwner(slab, slot) orelse continue;
        const outcome = if (slab.pinsOf(object).count() != 0) .pinned else relocate(slab, object);
        if (outcome == .impossible) reclaim.evict(slab, object);
        if (outcome == .pinned or outcome == .no_space) left = left orelse slot;
        // Free slots arrive one at a time, so the rest of the page has to wait too.
        if (outcome == .no_space) break;
    }
    self.first = left orelse 0;
    if (left == null) self.page = none;
}

/// End the move by evicting what remains on the page. Used if space took too long to appear or
/// relocation is not allowed. Requires the slab lock.
pub fn abandon(slab: *Slab) void {
    assert(slab.mutex.isHeld());
    assert(slab.mover.isActive());
    const self = &slab.mover;
    for (0..size_class.slotCount(self.class)) |slot| {
        if (indexedOwner(slab, @intCast(slot))) |object| reclaim.evict(slab, object);
    }
    self.page = none;
}

const Outcome = enum { done, no_space, pinned, impossible };

/// The slots for a copy, all allocated before anything is written.
const Slots = struct {
    head: Location,
    table: ?Location = null,
    extents: [replaced_max]Location = undefined,
    extent_count: u32 = 0,

    fn take(slab: *Slab, object: *Object) ?Slots {
        var self: Slots = .{ .head = takeElsewhere(slab, object.size_class) orelse return null };
        if (!object.hasExtents()) return self;
        const table = slab.extentHeader(object).table.load(.monotonic);
        if (table != 0) {
            self.table = takeElsewhere(slab, slab.pages.classOf(.ofGranule(table))) orelse {
                return self.release(slab);
            };
        }
        for (slab.extents(object)) |extent| {
            if (extent.location().page != slab.mover.page) continue;
            self.extents[self.extent_count] =
                takeElsewhere(slab, slab.mover.class) orelse return self.release(slab);
            self.extent_count += 1;
        }
        return self;
    }

    /// Allocate a slot on another page. A magazine may still hold slots of the draining page;
    /// freeing them returns them to that page.
    fn takeElsewhere(slab: *Slab, class: u8) ?Location {
        while (slab.pages.tryAllocate(class)) |location| {
            if (location.page != slab.mover.page) return location;
            slab.pages.freeSlot(location);
        }
        return null;
    }

    /// Whether the copy can be made without disk I/O. If so, its table is now held in memory.
    fn areInMemory(self: *const Slots, slab: *Slab, object: *Object) bool {
        const residency = &slab.arena.residency;
        for (self.extents[0..self.extent_count]) |location| {
            if (!residency.isResident(reclaim.bytesOf(slab, location))) return false;
        }
        if (self.extent_count != 0 and !body_disk_reads.isInMemory(slab, object)) return false;
        return residency.tryHold(reclaim.bytesOf(slab, self.table orelse return true));
    }

    fn release(self: *const Slots, slab: *Slab) ?Slots {
        slab.pages.freeSlot(self.head);
        if (self.table) |table| slab.pages.freeSlot(table);
        for (self.extents[0..self.extent_count]) |location| slab.pages.freeSlot(location);
        return null;
    }
};

/// Relocate an indexed object that was just seen unpinned. Requires the slab lock.
fn relocate(slab: *Slab, object: *Object) Outcome {
    assert(slab.mutex.isHeld());
    assert(mayCopy(slab));
    // The verification pass after startup could miss an object that moves.
    if (object.isUnverified()) return .impossible;
    // Verify first, so that the new checksum cannot hide existing corruption.
    if (!checksum.isHeaderIntact(slab, object, slab.pages.classOf(slab.locationOf(object)))) {
        corruption_check.removeCorruptHeader(slab, object);
        return .done;
    }
    const word = slab.index.findRef(object.hash, slab.refOf(object)) orelse return .impossible;
    const slots = Slots.take(slab, object) orelse return .no_space;
    assert(slots.head.page != slab.mover.page);
    if (!slots.areInMemory(slab, object)) {
        _ = slots.release(slab);
        return .impossible;
    }
    const copy = copyHead(slab, object, slots.head);
    if (object.hasExtents()) copyExtents(slab, object, copy, &slots);
    slab.pinsOf(copy).openPinned();
    commitCopy(slab, object, copy);
    Index.replace(word, object.hash, slab.refOf(copy));
    retireOriginal(slab, object, copy);
    return .done;
}

/// Make a complete copy valid in the file (steps 1 and 2). Requires the slab lock.
pub fn commitCopy(slab: *Slab, object: *const Object, copy: *Object) void {
    assert(slab.mutex.isHeld());
    copy.state_word.store(@backingInt(object_layout.State.live), .release);
    copy.generation.store(object.generation.load(.monotonic), .release);
    checksum.update(slab, copy);
    slab.mover.notifyWatcher(slab);
    _ = copy.marks.fetchOr(object_layout.mark_indexed, .release);
    slab.mover.notifyWatcher(slab);
    journalCopy(slab, copy);
    slab.mover.notifyWatcher(slab);
}

/// If the journal has a record for the object, append one that refers to the copy.
fn journalCopy(slab: *Slab, copy: *Object) void {
    const is_stale = switch (slab.journal.find(copy.hash)) {
        .nothing => return,
        .remove => false,
        .keep => |kept| kept.is_stale,
    };
    const generation = copy.generation.load(.monotonic);
    const tag = slab.locationOf(copy).tag();
    slab.journal.append(if (is_stale) .stale else .keep, copy.hash, tag, generation);
}

/// Retire the old head, and give its position in the eviction queue to the copy.
fn retireOriginal(slab: *Slab, object: *Object, copy: *Object) void {
    _ = object.marks.fetchAnd(~object_layout.mark_indexed, .release);
    checksum.invalidate(object);
    slab.eviction.replace(slab, object, copy);
    // The handle changes, so the change feed reports a replacement.
    change_feed.record(slab, object, .removed);
    change_feed.record(slab, copy, .stored);
    slab.counters.objects_relocated.add(1);
    slab.counters.relocated_bytes.add(
        copy.headLength() + if (copy.hasExtents()) 0 else copy.filled(),
    );
    if (object.hasExtents()) {
        object.inline_filled.store(slab.refOf(copy), .monotonic);
        _ = object.marks.fetchOr(object_layout.mark_moved, .release);
    } else {
        slab.unpin(copy);
    }
    slab.mover.notifyWatcher(slab);
    reclaim.retire(slab, object);
}

/// Drop the copy's pin once the old head has no readers, after which the copy alone owns the shared
/// extents. Requires the slab lock.
pub fn unpinCopy(slab: *Slab, object: *Object) void {
    slab.unpin(slab.pages.object(object.inline_filled.load(.monotonic)));
}

/// Copy a head, except for the state and generation, which would expose the copy. Fields are
/// copied individually because concurrent hits modify some of them.
pub fn copyHead(slab: *Slab, from: *Object, location: Location) *Object {
    const to = slab.pages.objectAt(location);
    revalidation_rounds.copyMark(slab, from, to);
    to.owner = from.owner;
    to.saved_hits = from.saved_hits;
    to.size_class = from.size_class;
    slab.usageOf(to).copyFrom(slab.usageOf(from));
    const lasting = object_layout.mark_extents | object_layout.mark_any_cookie |
        object_layout.mark_retained | object_layout.mark_unverified;
    to.marks.store(from.marks.load(.monotonic) & lasting, .monotonic);
    to.body_crc32c = from.body_crc32c;
    to.hash = from.hash;
    to.key_length = from.key_length;
    to.headers_length = from.headers_length;
    to.headers_304_length = from.headers_304_length;
    to.meta_length = from.meta_length;
    to.etag_offset = from.etag_offset;
    to.etag_length = from.etag_length;
    to.traits = from.traits;
    to.frequency = from.frequency;
    to.setHistory(from.history());
    to.setNext(from.next());
    to.setPrev(from.prev());
    to.last_modified_word = from.last_modified_word;
    to.inline_filled.store(from.inline_filled.load(.monotonic), .monotonic);
    copyFreshness(from, to);
    const head = from.headLength();
    const bytes = head + if (from.hasExtents()) 0 else @as(usize, @intCast(from.filled()));
    const source: [*]const u8 = @ptrCast(from);
    const target: [*]u8 = @ptrCast(to);
    @memcpy(target[object_layout.header_bytes..bytes], source[object_layout.header_bytes..bytes]);
    return to;
}

/// Copy what a revalidation or a soft purge can change. Requires the slab lock.
pub fn copyFreshness(from: *const Object, to: *Object) void {
    to.born_word.store(from.born_word.load(.monotonic), .monotonic);
    to.expires_word.store(from.expires_word.load(.monotonic), .monotonic);
    to.stale_while_revalidate_word.store(from.staleWhileRevalidate(), .monotonic);
    to.stale_if_error_word.store(from.staleIfError(), .monotonic);
    to.code_word.store(from.code_word.load(.monotonic), .monotonic);
}

/// Give a copied head the same extents, and return its entries. `external` is the slot for the
/// table, if the original has one.
pub fn copyTable(slab: *Slab, from: *Object, to: *Object, external: ?Location) []Extent {
    const owner = slab.refOf(to);
    const old = slab.extentHeader(from);
    const new = slab.extentHeader(to);
    new.table.store(if (external) |table| table.granule() else 0, .monotonic);
    new.count.store(old.count.load(.monotonic), .monotonic);
    new.capacity = old.capacity;
    new.inline_capacity = old.inline_capacity;
    new.filled.store(old.filled.load(.monotonic), .monotonic);
    if (external) |table| {
        // The copy has no readers yet, so it needs no chain of older tables.
        const capacity = slab.tableAt(old.table.load(.monotonic)).capacity;
        slab.tableAt(table.granule()).* = .{ .previous = 0, .capacity = capacity };
        reclaim.ownerOf(slab, table).store(owner, .release);
    }
    @memcpy(slab.extents(to), slab.extents(from));
    return slab.extents(to);
}

/// Build the copy's extent table, which shares all extents except those on the page.
fn copyExtents(slab: *Slab, from: *Object, to: *Object, slots: *const Slots) void {
    var used: u32 = 0;
    for (copyTable(slab, from, to, slots.table)) |*extent| {
        if (extent.location().page == slab.mover.page) {
            copyExtent(slab, extent.location(), slots.extents[used]);
            extent.granule = slots.extents[used].granule();
            used += 1;
        }
        reclaim.ownerOf(slab, extent.location()).store(slab.refOf(to), .release);
    }
}

fn copyExtent(slab: *Slab, from: Location, to: Location) void {
    const bytes = size_class.slotBytes(slab.mover.class);
    const source: [*]const u8 = @ptrCast(slab.pages.objectAt(from));
    const target: [*]u8 = @ptrCast(slab.pages.objectAt(to));
    @memcpy(target[0..bytes], source[0..bytes]);
    copyChecksums(slab, from, to);
    slab.arena.residency.markVerified(target[0..bytes]);
}

/// Copy the checksums of an extent's granules.
pub fn copyChecksums(slab: *Slab, from: Location, to: Location) void {
    const bytes = size_class.slotBytes(slab.pages.classOf(from));
    const checksums = &slab.arena.checksums;
    var at: u64 = 0;
    while (at < bytes) : (at += size_class.granule_bytes) {
        checksums.set(to.offset() + at, checksums.get(from.offset() + at));
    }
}
