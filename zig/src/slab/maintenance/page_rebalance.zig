//! Slab rebalancing: decides when a size class gets a page from another class, and which page.
//!
//! relocation.zig empties the chosen page. Everything requires the slab lock, and every search is
//! bounded.

const std = @import("std");
const size_class = @import("../../size_class.zig");
const slot_allocator = @import("../../arena/slot_allocator.zig");
const relocation = @import("relocation.zig");
const Slab = @import("../slab.zig").Slab;
const Object = @import("../../arena/object_layout.zig").Object;

/// Search limits for a page to move: eviction candidates, then arena pages, and donor classes.
const candidates_max = 64;
const pages_scanned_max = 4096;
const donors_max = 4;
/// A class is compared with the others this many times per page's worth of requests for space.
const calls_per_page = 8;

/// Recent slot demand of each class, halved whenever fills have consumed a quarter of the arena.
/// Removing an object for a reason other than eviction cancels its demand, because its replacement
/// needs no extra slot.
pub const Pressure = struct {
    demand: [size_class.count]u64 = @splat(0),
    demanded_bytes: u64 = 0,
    /// Requests for space since each class was last compared with the others.
    calls: [size_class.count]u32 = @splat(0),
    page_cursor: u32 = 0,

    /// Record that a newly stored object uses a slot of `class`.
    pub fn add(self: *Pressure, class: u8, arena_bytes: u64) void {
        self.demand[class] += 1;
        self.demanded_bytes += size_class.slotBytes(class);
        if (self.demanded_bytes < arena_bytes / 4) return;
        self.demanded_bytes = 0;
        for (&self.demand) |*count| count.* /= 2;
    }

    /// Cancel the demand for one slot of `class`.
    pub fn cancel(self: *Pressure, class: u8) void {
        self.demand[class] -|= 1;
    }
};

/// Return the turnover rate of a class with `pages` pages, weighted by its value per byte. The
/// allocation of pages is optimal when this is equal for all classes.
fn turnover(slab: *Slab, class: u8, pages: u32) u64 {
    if (pages == 0) return std.math.maxInt(u64);
    const bytes = slab.pressure.demand[class] *| size_class.slotBytes(class);
    return bytes / pages *| slab.eviction.densityOf(slab, class) >> 10;
}

/// Whether the class, with one more page, would still turn over faster than a donor with one fewer.
/// Only every few calls perform the comparison; the rest return false.
pub fn isStarved(slab: *Slab, class: u8) bool {
    const calls = &slab.pressure.calls[class];
    calls.* += 1;
    if (calls.* < size_class.slotCount(class) / calls_per_page) return false;
    calls.* = 0;
    const donor = coldest(slab, class, 0) orelse return false;
    const own = slab.pages.page_counts[class].load(.monotonic);
    const others = slab.pages.page_counts[donor].load(.monotonic);
    return turnover(slab, class, own + 1) / 3 > turnover(slab, donor, others - 1) / 2;
}

/// Return the class with the lowest turnover after losing a page, preferring the largest on a tie.
/// Classes in the bit mask `tried` are skipped.
fn coldest(slab: *Slab, recipient: u8, tried: u64) ?u8 {
    var best: ?u8 = null;
    var best_turnover: u64 = 0;
    var best_pages: u32 = 0;
    for (0..size_class.count) |at| {
        const class: u8 = @intCast(at);
        const pages = slab.pages.page_counts[class].load(.monotonic);
        if (!mayDonate(slab, class, recipient) or pages == 0 or tried >> @intCast(class) & 1 != 0) {
            continue;
        }
        const value = turnover(slab, class, pages - 1);
        if (best == null or
            value < best_turnover or
            (value == best_turnover and pages > best_pages))
        {
            best = class;
            best_turnover = value;
            best_pages = pages;
        }
    }
    return best;
}

/// Whether a page may move between these classes. If the file is larger than memory, head pages are
/// limited and worth far more than disk-backed ones.
fn mayDonate(slab: *const Slab, donor: u8, recipient: u8) bool {
    if (donor == recipient) return false;
    if (!slab.arena.residency.is_memory_limited) return true;
    if (size_class.isHead(donor)) return size_class.isHead(recipient);
    return !slab.pages.isAtBound(recipient);
}

/// Start emptying a page of another class, and return whether one was found. It becomes free
/// through `reclaim`.
pub fn movePage(slab: *Slab, recipient: u8, is_forced: bool) bool {
    var tried: u64 = 0;
    for (0..donors_max) |_| {
        const donor = coldest(slab, recipient, tried) orelse break;
        tried |= @as(u64, 1) << @intCast(donor);
        const pages = slab.pages.page_counts[donor].load(.monotonic);
        if (!is_forced and pages < 2) continue;
        if (emptyColdPage(slab, donor)) return countMove(slab);
    }
    if (!is_forced) return false;
    const total = slab.arena.pageCount();
    for (0..@min(pages_scanned_max, total)) |_| {
        slab.pressure.page_cursor = (slab.pressure.page_cursor + 1) % total;
        const class = slab.pages.table.items[slab.pressure.page_cursor].class.load(.monotonic);
        if (class == size_class.none or !mayDonate(slab, class, recipient)) continue;
        if (relocation.begin(slab, slab.pressure.page_cursor)) return countMove(slab);
    }
    return false;
}

fn countMove(slab: *Slab) bool {
    slab.counters.pages_moved.add(1);
    return true;
}

/// Try to empty a page that holds one of the donor's next eviction victims.
fn emptyColdPage(slab: *Slab, donor: u8) bool {
    var ref = slab.eviction.policies.items[donor].candidate();
    var last_page = slot_allocator.none;
    for (0..candidates_max) |_| {
        if (ref == 0) return false;
        const object = slab.pages.object(ref);
        const newer = object.prev();
        const page = pageOfClass(slab, object, donor);
        if (page != slot_allocator.none and page != last_page) {
            if (relocation.begin(slab, page)) return true;
            last_page = page;
        }
        ref = newer;
    }
    return false;
}

fn pageOfClass(slab: *Slab, object: *Object, class: u8) u32 {
    if (size_class.isHead(class)) return slot_allocator.pageOf(slab.refOf(object));
    for (slab.extents(object)) |extent| {
        if (slab.pages.classOf(extent.ref) == class) return slot_allocator.pageOf(extent.ref);
    }
    return slot_allocator.none;
}
