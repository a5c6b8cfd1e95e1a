//! Relocation: the live objects of a page that changes its size class move to other slots.
//!
//! Owns: the one page that is being emptied and the copies made for it. Never: chooses the page or who
//! gets it (page_rebalance.zig), and never frees a slot itself: what was copied waits for readers and pins like
//! any object that left the index.
//!
//! The class loses a page's worth of objects, the ones its policy would evict next wherever they lie; those
//! left on the page are copied to the slots that become free. A copy is the same object to everybody: it
//! keeps the generation, the place in the eviction queue and the body's checksum, so purges reach it by the
//! same rule. Its handle is another, which is why a pinned object is never copied. A pin taken in the
//! moment of the switch keeps the old slot whole until it is dropped (see catalog.current).
//!
//! Order, so that a process that dies in the midst leaves one valid copy: the copy is whole, sealed and
//! marked as indexed; then the journal names it, where it names the object at all; then the index word
//! changes in one store; then the old mark goes. Two marked copies have equal generations: an attach takes
//! the one it finds first. All of it happens under the slab's lock, so no removal comes between.
//!
//! A body in extents is not copied, but for the extents on the page: the copy of its head takes the others
//! over, and holds a pin of its own until the old head has lost its last reader.

const std = @import("std");
const bodies = @import("../body_io.zig");
const catalog = @import("../catalog.zig");
const changes = @import("../change_feed.zig");
const object_module = @import("../../arena/object.zig");
const pages_module = @import("../../arena/pages.zig");
const quarantine = @import("quarantine.zig");
const seal = @import("../checksum.zig");
const size_class = @import("../../size_class.zig");
const space = @import("reclaim.zig");
const Index = @import("../index.zig").Index;
const Slab = @import("../slab.zig").Slab;
const Object = object_module.Object;
const Extent = object_module.Extent;
const ExtentHeader = object_module.ExtentHeader;
const TableHeader = object_module.TableHeader;
const none = pages_module.none;

/// Extents of one object on one page: its smallest slots are granules.
const replaced_max = size_class.granules_per_page;

pub const Mover = struct {
    /// The page being emptied; none: no move is under way. Locked, like the rest.
    page: u32 = none,
    class: u8 = size_class.none,
    /// Slots before this one are done with.
    first: u32 = 0,
    /// Tests look at the arena between the steps of a copy: a process may die at each of them.
    watch: ?*const fn (slab: *Slab) void = null,
    /// Walks of all objects under way, in the order of slots: nothing may move past them.
    walks: u32 = 0,

    fn show(self: *const Mover, slab: *Slab) void {
        if (self.watch) |watch| watch(slab);
    }

    pub fn isActive(self: *const Mover) bool {
        return self.page != none;
    }
};

/// Locked. Starts to empty a page; false when a pinned, filling or damaged object is on it.
pub fn begin(slab: *Slab, index: u32) bool {
    const page = &slab.pages.table.items[index];
    if (slab.mover.isActive() or page.draining.load(.monotonic)) return false;
    const class = page.class.load(.monotonic);
    slab.pages.beginDrain(index);
    for (0..size_class.slotCount(class)) |slot| {
        if (!slab.pages.isTaken(index, @intCast(slot))) continue;
        const object = space.occupant(slab, index, class, @intCast(slot));
        if (object != null and mayLeave(object.?)) continue;
        slab.pages.cancelDrain(index);
        return false;
    }
    slab.mover.page = index;
    slab.mover.class = class;
    slab.mover.first = 0;
    if (mayCopy(slab)) makeWay(slab);
    advance(slab);
    return true;
}

/// Indexed, or retired already: not pinned, not filling, not just being made.
fn mayLeave(object: *Object) bool {
    const state = object.state();
    if (object.isQuarantined()) return false;
    return (state == .live or state == .dead) and object.pins.load(.acquire) == 0;
}

/// While an earlier arena is being read, or a purge walks the slots, what moved could be missed. Extents on a disk
/// are not worth reading and writing for it, least of all under the lock.
fn mayCopy(slab: *const Slab) bool {
    if (slab.arena.residency.is_scarce and !size_class.isHead(slab.mover.class)) return false;
    return !slab.attach.is_scanning and slab.mover.walks == 0;
}

/// Evicts what the class would evict next, until what stays on the page will find room elsewhere.
fn makeWay(slab: *Slab) void {
    const class = slab.mover.class;
    var staying = Tally.of(slab);
    var room = spareSlots(slab, class);
    while (room < staying.slots) {
        const victim = slab.eviction.victim(slab, class) orelse break;
        const here = slotsOnPage(slab, victim, slab.mover.page);
        room += slotsOfClass(slab, victim, class) - here;
        staying.slots -|= here;
        space.evict(slab, victim);
    }
    if (size_class.isHead(class)) return;
    // An extent's object needs a new head as well, of a class that may be full.
    staying = Tally.of(slab);
    for (staying.heads, 0..) |wanted, head_class| {
        var spare = spareSlots(slab, @intCast(head_class));
        while (spare < wanted) : (spare += 1) {
            space.evict(slab, slab.eviction.victim(slab, @intCast(head_class)) orelse break);
        }
    }
}

/// What is still to be copied from the page.
const Tally = struct {
    slots: u64 = 0,
    heads: [size_class.head_count]u32 = @splat(0),

    fn of(slab: *Slab) Tally {
        var tally: Tally = .{};
        var before: ?*Object = null;
        for (0..size_class.slotCount(slab.mover.class)) |slot| {
            const object = standing(slab, @intCast(slot)) orelse continue;
            tally.slots += 1;
            if (object != before) tally.heads[object.size_class] += 1;
            before = object;
        }
        return tally;
    }
};

/// The indexed object that a slot of the page belongs to.
fn standing(slab: *Slab, slot: u32) ?*Object {
    const self = &slab.mover;
    if (!slab.pages.isTaken(self.page, slot)) return null;
    const object = space.occupant(slab, self.page, self.class, slot) orelse return null;
    return if (object.isIndexed()) object else null;
}

/// Free slots of a class on other pages, about: those of objects being filled or retired count as free.
fn spareSlots(slab: *Slab, class: u8) u64 {
    const pages = slab.pages.page_counts[class].load(.monotonic);
    const others = if (class == slab.mover.class) pages -| 1 else pages;
    const own = if (class == slab.mover.class) Tally.of(slab).slots else 0;
    const live = slab.counters.classes[class].live.get() -| own;
    return @as(u64, others) * size_class.slotCount(class) -| live;
}

fn slotsOnPage(slab: *Slab, object: *Object, page: u32) u64 {
    var count: u64 = @intFromBool(pages_module.pageOf(slab.refOf(object)) == page);
    if (!object.hasExtents()) return count;
    for (slab.extents(object)) |extent| count += @intFromBool(pages_module.pageOf(extent.ref) == page);
    return count;
}

fn slotsOfClass(slab: *Slab, object: *Object, class: u8) u64 {
    var count: u64 = @intFromBool(object.size_class == class);
    if (!object.hasExtents()) return count;
    for (slab.extents(object)) |extent| count += @intFromBool(slab.pages.classOf(extent.ref) == class);
    return count;
}

/// Locked. Copies what there is room for. The move is over when nothing indexed is left on the page: its
/// slots come back by reclaim.
pub fn advance(slab: *Slab) void {
    const self = &slab.mover;
    if (!mayCopy(slab)) return abandon(slab);
    var left: ?u32 = null;
    for (self.first..size_class.slotCount(self.class)) |at| {
        const slot: u32 = @intCast(at);
        const object = standing(slab, slot) orelse continue;
        const outcome = if (object.pins.load(.acquire) != 0) .pinned else relocate(slab, object);
        if (outcome == .impossible) space.evict(slab, object);
        if (outcome == .pinned or outcome == .no_room) left = left orelse slot;
        // Slots of the class itself come back one by one: the rest of the page waits as well.
        if (outcome == .no_room) break;
    }
    self.first = left orelse 0;
    if (left == null) self.page = none;
}

/// Locked. Evicts what is left on the page: room was too long in coming, or copies are not allowed now.
pub fn abandon(slab: *Slab) void {
    const self = &slab.mover;
    for (0..size_class.slotCount(self.class)) |slot| {
        if (standing(slab, @intCast(slot))) |object| space.evict(slab, object);
    }
    self.page = none;
}

const Outcome = enum { done, no_room, pinned, impossible };

/// The slots of a copy, taken before anything is written.
const Slots = struct {
    head: u32 = 0,
    table: u32 = 0,
    extents: [replaced_max]u32 = undefined,
    extent_count: u32 = 0,

    fn take(slab: *Slab, object: *Object) ?Slots {
        var self: Slots = .{};
        self.head = takeElsewhere(slab, object.size_class) orelse return null;
        if (!object.hasExtents()) return self;
        const table = slab.extentHeader(object).table.load(.monotonic);
        if (table != 0) self.table = takeElsewhere(slab, slab.pages.classOf(table)) orelse return self.giveBack(slab);
        for (slab.extents(object)) |extent| {
            if (pages_module.pageOf(extent.ref) != slab.mover.page) continue;
            const ref = takeElsewhere(slab, slab.mover.class) orelse return self.giveBack(slab);
            self.extents[self.extent_count] = ref;
            self.extent_count += 1;
        }
        return self;
    }

    /// A magazine may hold slots of the page from before its drain; given back, they stay there.
    fn takeElsewhere(slab: *Slab, class: u8) ?u32 {
        while (slab.pages.tryTake(class)) |ref| {
            if (pages_module.pageOf(ref) != slab.mover.page) return ref;
            slab.pages.give(ref);
        }
        return null;
    }

    /// Whether the copy waits for no disk; its table is held from then on.
    fn areInMemory(self: *const Slots, slab: *Slab, object: *Object) bool {
        const residency = &slab.arena.residency;
        for (self.extents[0..self.extent_count]) |ref| {
            const bytes = space.bytesOf(slab, ref);
            if (residency.readyLength(bytes) < bytes.len) return false;
        }
        if (self.extent_count != 0 and !bodies.isInMemory(slab, object)) return false;
        return self.table == 0 or residency.tryHold(space.bytesOf(slab, self.table));
    }

    fn giveBack(self: *const Slots, slab: *Slab) ?Slots {
        slab.pages.give(self.head);
        if (self.table != 0) slab.pages.give(self.table);
        for (self.extents[0..self.extent_count]) |ref| slab.pages.give(ref);
        return null;
    }
};

/// Locked. The object is indexed and was seen without a pin.
fn relocate(slab: *Slab, object: *Object) Outcome {
    // The sweep after a start, which checks bodies, would miss what moves past it.
    if (object.isUnverified()) return .impossible;
    // A seal made anew must not cover damage that the old one would have shown.
    if (!seal.isHeaderWhole(slab, object, slab.pages.classOf(slab.refOf(object)))) {
        quarantine.expelHeader(slab, object);
        return .done;
    }
    const word = slab.index.findRef(object.hash, slab.refOf(object)) orelse return .impossible;
    const slots = Slots.take(slab, object) orelse return .no_room;
    if (!slots.areInMemory(slab, object)) {
        _ = slots.giveBack(slab);
        return .impossible;
    }
    const copy = copyHead(slab, object, slots.head);
    if (object.hasExtents()) copyExtents(slab, object, copy, &slots);
    copy.openPinned();
    copy.state_word.store(@backingInt(object_module.State.live), .release);
    copy.generation.store(object.generation.load(.monotonic), .release);
    seal.seal(slab, copy);
    slab.mover.show(slab);
    _ = copy.marks.fetchOr(object_module.mark_indexed, .release);
    slab.mover.show(slab);
    name(slab, copy);
    slab.mover.show(slab);
    Index.replace(word, object.hash, slots.head);
    leaveTo(slab, object, copy);
    return .done;
}

/// Where the journal speaks of the object, it must speak of the copy from now on.
fn name(slab: *Slab, copy: *Object) void {
    const is_stale = switch (slab.journal.find(copy.hash)) {
        .nothing => return,
        .remove => false,
        .keep => |kept| kept.is_stale,
    };
    const generation = copy.generation.load(.monotonic);
    slab.journal.append(if (is_stale) .stale else .keep, copy.hash, slab.refOf(copy), generation);
}

/// The old head leaves as an evicted object does, without leaving the queues: its place there is the copy's.
fn leaveTo(slab: *Slab, object: *Object, copy: *Object) void {
    const class = catalog.queueClass(slab, object);
    _ = object.marks.fetchAnd(~object_module.mark_indexed, .release);
    seal.spoil(object);
    slab.eviction.replace(slab, object, copy, class);
    // To those who keep handles it is a replacement.
    changes.note(slab, object, .removed);
    changes.note(slab, copy, .stored);
    slab.counters.objects_relocated.add(1);
    slab.counters.relocated_bytes.add(copy.headLength() + if (copy.hasExtents()) 0 else copy.filled());
    if (object.hasExtents()) {
        object.inline_filled.store(slab.refOf(copy), .monotonic);
        _ = object.marks.fetchOr(object_module.mark_moved, .release);
    } else slab.unpin(copy);
    slab.mover.show(slab);
    space.retire(slab, object);
}

/// Locked. The old head has lost its last reader: extents that both had are the copy's alone.
pub fn letGo(slab: *Slab, object: *Object) void {
    slab.unpin(slab.pages.object(object.inline_filled.load(.monotonic)));
}

/// All but state, pins and generation, which show the copy, its eviction node included; field by field, for hits change some of them.
fn copyHead(slab: *Slab, from: *Object, ref: u32) *Object {
    const to = slab.pages.object(ref);
    to.hits.store(from.hits.load(.monotonic), .monotonic);
    to.size_class = from.size_class;
    const lasting = object_module.mark_extents | object_module.mark_any_cookie;
    to.marks.store(from.marks.load(.monotonic) & lasting, .monotonic);
    to.body_crc32c = from.body_crc32c;
    to.hash = from.hash;
    to.key_length = from.key_length;
    to.fields_length = from.fields_length;
    to.fields_304_length = from.fields_304_length;
    to.meta_length = from.meta_length;
    to.etag_offset = from.etag_offset;
    to.etag_length = from.etag_length;
    to.rank = from.rank;
    to.setNext(from.next());
    to.setPrev(from.prev());
    to.last_modified_word = from.last_modified_word;
    to.inline_filled.store(from.inline_filled.load(.monotonic), .monotonic);
    to.born_word.store(from.born_word.load(.monotonic), .monotonic);
    to.expires_word.store(from.expires_word.load(.monotonic), .monotonic);
    to.stale_while_revalidate_word.store(from.staleWhileRevalidate(), .monotonic);
    to.stale_if_error_word.store(from.staleIfError(), .monotonic);
    to.code_word.store(from.code_word.load(.monotonic), .monotonic);
    const head = from.headLength();
    const bytes = head + if (from.hasExtents()) 0 else @as(usize, @intCast(from.filled()));
    const source: [*]const u8 = @ptrCast(from);
    const target: [*]u8 = @ptrCast(to);
    @memcpy(target[object_module.header_bytes..bytes], source[object_module.header_bytes..bytes]);
    return to;
}

/// The copy's table names the same extents, but copies of those on the page.
fn copyExtents(slab: *Slab, from: *Object, to: *Object, slots: *const Slots) void {
    const owner = slab.refOf(to);
    const old = slab.extentHeader(from);
    const new = slab.extentHeader(to);
    new.table.store(slots.table, .monotonic);
    new.count.store(old.count.load(.monotonic), .monotonic);
    new.capacity = old.capacity;
    new.inline_capacity = old.inline_capacity;
    new.filled.store(old.filled.load(.monotonic), .monotonic);
    if (slots.table != 0) {
        // Nobody follows the copy while it grows: it needs no tables before this one.
        const before: *const TableHeader = @ptrCast(slab.pages.object(old.table.load(.monotonic)));
        const table: *TableHeader = @ptrCast(slab.pages.object(slots.table));
        table.* = .{ .previous = 0, .capacity = before.capacity };
        space.ownerOf(slab, slots.table).store(owner, .release);
    }
    const entries = slab.extentTable(new);
    var used: u32 = 0;
    for (slab.extents(from), 0..) |extent, at| {
        entries[at] = extent;
        if (pages_module.pageOf(extent.ref) == slab.mover.page) {
            entries[at].ref = slots.extents[used];
            used += 1;
            copyExtent(slab, extent.ref, entries[at].ref);
        }
        space.ownerOf(slab, entries[at].ref).store(owner, .release);
    }
}

fn copyExtent(slab: *Slab, from: u32, to: u32) void {
    const bytes = size_class.slotBytes(slab.mover.class);
    const source: [*]const u8 = @ptrCast(slab.pages.object(from));
    const target: [*]u8 = @ptrCast(slab.pages.object(to));
    @memcpy(target[0..bytes], source[0..bytes]);
}
