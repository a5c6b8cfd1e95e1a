//! Page moves: which size class gives a page to which.
//!
//! Owns: the measure of how hard each class is pressed, and the choice of the page that goes. Never: empties
//! the page (relocation.zig does). Everything is called under the slab's lock; every search has a bound.

const std = @import("std");
const size_class = @import("../../size_class.zig");
const pages_module = @import("../../arena/pages.zig");
const relocation = @import("relocation.zig");
const Slab = @import("../slab.zig").Slab;
const Object = @import("../../arena/object.zig").Object;

/// Objects looked at when a class gives up a page, and pages of the arena looked at after that.
const candidates_max = 64;
const pages_scanned_max = 4096;
const donors_max = 4;
/// A class is compared with others so often for each page's worth of its calls for room.
const calls_per_page = 8;

/// What the fills of late asked of each class: slots, halved whenever they took as much as a quarter of the arena
/// holds. An object that left for another reason than to make room takes its demand back: who replaces it needs
/// no further slot.
pub const Pressure = struct {
    demand: [size_class.count]u64 = @splat(0),
    demanded_bytes: u64 = 0,
    /// Calls for room since the class was last compared with others.
    calls: [size_class.count]u32 = @splat(0),
    page_cursor: u32 = 0,

    /// Locked. A slot of the class went to an object that is stored now.
    pub fn add(self: *Pressure, class: u8, arena_bytes: u64) void {
        self.demand[class] += 1;
        self.demanded_bytes += size_class.slotBytes(class);
        if (self.demanded_bytes < arena_bytes / 4) return;
        self.demanded_bytes = 0;
        for (&self.demand) |*count| count.* /= 2;
    }

    /// Locked.
    pub fn takeBack(self: *Pressure, class: u8) void {
        self.demand[class] -|= 1;
    }
};

/// How fast the class would turn over with so many pages, times what a byte of it is worth: what it loses by
/// being as small as that. Equal everywhere, no page would be better off elsewhere.
fn turnover(slab: *Slab, class: u8, pages: u32) u64 {
    if (pages == 0) return std.math.maxInt(u64);
    const bytes = slab.pressure.demand[class] *| size_class.slotBytes(class);
    return bytes / pages *| slab.eviction.densityOf(slab, class) >> 10;
}

/// Would the class, with a page more, still turn over faster than another with a page less? Asked now and then.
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

/// The class that would turn over most slowly with a page less (of the most pages among equals), those in
/// `tried` left out.
fn coldest(slab: *Slab, taker: u8, tried: u64) ?u8 {
    var best: ?u8 = null;
    var best_turnover: u64 = 0;
    var best_pages: u32 = 0;
    for (0..size_class.count) |at| {
        const class: u8 = @intCast(at);
        const pages = slab.pages.page_counts[class].load(.monotonic);
        if (!mayGive(slab, class, taker) or pages == 0 or tried >> @intCast(class) & 1 != 0) continue;
        const value = turnover(slab, class, pages - 1);
        if (best == null or value < best_turnover or (value == best_turnover and pages > best_pages)) {
            best = class;
            best_turnover = value;
            best_pages = pages;
        }
    }
    return best;
}

/// Where memory is scarce a page of heads is worth far more than one of the disk, and there are only so many of them.
fn mayGive(slab: *const Slab, donor: u8, taker: u8) bool {
    if (donor == taker) return false;
    if (!slab.arena.residency.is_scarce) return true;
    return if (size_class.isHead(donor)) size_class.isHead(taker) else !slab.pages.isAtBound(taker);
}

/// Locked. Starts to empty a page of another class; its slots come by reclaim.
pub fn movePage(slab: *Slab, taker: u8, is_forced: bool) bool {
    var tried: u64 = 0;
    for (0..donors_max) |_| {
        const donor = coldest(slab, taker, tried) orelse break;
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
        if (class == size_class.none or !mayGive(slab, class, taker)) continue;
        if (relocation.begin(slab, slab.pressure.page_cursor)) return countMove(slab);
    }
    return false;
}

fn countMove(slab: *Slab) bool {
    slab.counters.pages_moved.add(1);
    return true;
}

/// Tries the pages of the objects that the donor would evict next.
fn emptyColdPage(slab: *Slab, donor: u8) bool {
    var ref = slab.eviction.policies.items[donor].candidate();
    var last_page = pages_module.none;
    for (0..candidates_max) |_| {
        if (ref == 0) return false;
        const object = slab.pages.object(ref);
        const newer = object.prev();
        const page = pageOfClass(slab, object, donor);
        if (page != pages_module.none and page != last_page) {
            if (relocation.begin(slab, page)) return true;
            last_page = page;
        }
        ref = newer;
    }
    return false;
}

fn pageOfClass(slab: *Slab, object: *Object, class: u8) u32 {
    if (size_class.isHead(class)) return pages_module.pageOf(slab.refOf(object));
    for (slab.extents(object)) |extent| {
        if (slab.pages.classOf(extent.ref) == class) return pages_module.pageOf(extent.ref);
    }
    return pages_module.none;
}
