//! Slab rebalancing: decides when a size class gets a page from another class, and which page.
//!
//! The eviction policy releases objects in one order for all classes. A class gives up a page once
//! its free and released slots add up to one, so space moves to where it is worth the most.
//!
//! relocation.zig empties the chosen page. Everything requires the slab lock, and every search is
//! bounded.

const std = @import("std");
const assert = std.debug.assert;
const size_class = @import("../../size_class.zig");
const slot_allocator = @import("../../arena/slot_allocator.zig");
const relocation = @import("relocation.zig");
const Slab = @import("../slab.zig").Slab;
const Object = @import("../../arena/object_layout.zig").Object;

/// Search limits for a page to move: pages of the arena, and those of them that are tried.
const pages_scanned_max = 4096;
const candidates_max = 4;
/// A donor keeps some spare slots, so that it does not need the page back at once: a quarter of a
/// page, plus a page for each `pages_per_slack_page` that it owns.
const pages_per_slack_page = 64;
const slack_pages_max = 3;
/// At the memory limit for heads, a class is compared with another this many times per page's
/// worth of evictions. It gets a page from one whose objects are `idleness_factor` times as idle.
const comparisons_per_page = 8;
const idleness_factor = 3;

pub const State = struct {
    /// Evictions at the memory limit since each class was last compared with another.
    evictions: [size_class.head_count]u32 = @splat(0),
    compared_class: u8 = 0,
    page_cursor: u32 = 0,
    head_cursor: u32 = 0,
};

/// Return the slots of a class that are free or hold a released object.
pub fn countSpare(slab: *Slab, class: u8) u64 {
    return slab.pages.countFree(class) + slab.eviction.countReleased(class);
}

/// One search for a slot of the class `recipient`.
pub const Search = struct {
    recipient: u8,
    /// Slots of the objects that were removed during the search. Readers may still hold them.
    freed: [size_class.count]u32 = @splat(0),
    /// The classes that had no page to move.
    failed: std.StaticBitSet(size_class.count) = .empty,

    /// Record that an object is about to be removed. Returns whether that ends the search.
    pub fn recordRemoval(self: *Search, slab: *Slab, object: *Object) bool {
        self.freed[object.size_class] += 1;
        if (object.hasExtents()) {
            for (slab.extents(object)) |extent| {
                self.freed[slab.pages.classOf(extent.location())] += 1;
            }
        }
        return self.freed[self.recipient] > 0 or
            (self.freed[size_class.page_class] > 0 and !slab.pages.isAtBound(self.recipient));
    }

    /// Start moving a page from a class that can spare one, and return whether there was any.
    pub fn moveSparePage(self: *Search, slab: *Slab) bool {
        assert(slab.mutex.isHeld());
        for (0..size_class.count) |at| {
            const class: u8 = @intCast(at);
            const pages: u64 = slab.pages.page_counts[class].load(.monotonic);
            const slots: u64 = size_class.slotCount(class);
            const slack_pages = @min(pages / pages_per_slack_page, slack_pages_max);
            const slack = slots / 4 + 1 + slots * slack_pages;
            const spare = countSpare(slab, class) + self.freed[class];
            if (pages == 0 or spare < @min(slots + slack, pages * slots)) continue;
            if (self.failed.isSet(class) or !mayDonate(slab, class, self.recipient)) continue;
            if (moveEmptiestPage(slab, class)) return true;
            self.failed.set(class);
        }
        return false;
    }
};

/// For a head class at the memory limit, where the policy's order by total size does not apply:
/// start moving a page from a class whose objects are far more idle, and return whether one was.
pub fn moveIdlePage(slab: *Slab, recipient: u8, own_idleness: u32) bool {
    assert(slab.mutex.isHeld());
    const evictions = &slab.rebalancing.evictions[recipient];
    evictions.* += 1;
    if (evictions.* < size_class.slotCount(recipient) / comparisons_per_page) return false;
    evictions.* = 0;
    const donor = &slab.rebalancing.compared_class;
    for (0..size_class.head_count) |_| {
        donor.* = (donor.* + 1) % size_class.head_count;
        if (donor.* == recipient or slab.pages.page_counts[donor.*].load(.monotonic) < 2) continue;
        const idle = slab.eviction.findIdle(slab, donor.*) orelse return false;
        return idle.idleness > (own_idleness +| 1) *| idleness_factor and
            moveEmptiestPage(slab, donor.*);
    }
    return false;
}

/// Start moving any page of another class, as the last resort. Returns whether one was found.
pub fn moveAnyPage(slab: *Slab, recipient: u8) bool {
    assert(slab.mutex.isHeld());
    var pages: PageScan = .init(slab, slab.pages.isAtBound(recipient));
    while (pages.next(slab)) |page| {
        const class = slab.pages.classAt(page);
        if (class == size_class.none or !mayDonate(slab, class, recipient)) continue;
        if (move(slab, page)) return true;
    }
    return false;
}

/// Whether a page may move between these classes. If the file is larger than memory, head pages are
/// limited and worth far more than disk-backed ones.
fn mayDonate(slab: *const Slab, donor: u8, recipient: u8) bool {
    if (donor == recipient) return false;
    if (!size_class.isHead(donor)) return !slab.pages.isAtBound(recipient);
    return size_class.isHead(recipient) or !slab.arena.residency.is_memory_limited;
}

/// Start moving one of the pages of `donor` that have the most free slots.
fn moveEmptiestPage(slab: *Slab, donor: u8) bool {
    const Candidate = struct { page: u32 = slot_allocator.none, free_count: i64 = -1 };
    var candidates: [candidates_max]Candidate = @splat(.{});
    var pages: PageScan = .init(slab, size_class.isHead(donor));
    while (pages.next(slab)) |page| {
        if (slab.pages.classAt(page) != donor) continue;
        var next: Candidate = .{ .page = page, .free_count = slab.pages.freeCount(page, donor) };
        for (&candidates) |*candidate| {
            if (next.free_count > candidate.free_count) std.mem.swap(Candidate, candidate, &next);
        }
    }
    for (candidates) |candidate| {
        if (candidate.page != slot_allocator.none and move(slab, candidate.page)) return true;
    }
    return false;
}

/// Iterator over the next few pages. Head pages have their own, since a large file has few of them.
const PageScan = struct {
    is_for_heads: bool,
    end: u32,
    left: u32,

    fn init(slab: *const Slab, is_for_heads: bool) PageScan {
        const end = if (is_for_heads) slab.pages.heads.end() else slab.arena.usedEnd();
        return .{ .is_for_heads = is_for_heads, .end = end, .left = @min(pages_scanned_max, end) };
    }

    fn next(self: *PageScan, slab: *Slab) ?u32 {
        if (self.left == 0) return null;
        self.left -= 1;
        const state = &slab.rebalancing;
        const cursor = if (self.is_for_heads) &state.head_cursor else &state.page_cursor;
        cursor.* = (cursor.* + 1) % self.end;
        return if (self.is_for_heads) slab.pages.heads.pageAt(cursor.*) else cursor.*;
    }
};

/// Start emptying a page, which becomes free through `reclaim`.
fn move(slab: *Slab, page: u32) bool {
    if (!relocation.begin(slab, page)) return false;
    slab.counters.pages_moved.add(1);
    return true;
}
