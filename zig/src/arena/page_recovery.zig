//! Pages that an earlier process had given to size classes.
//!
//! Owns: how they come back to their classes or to the pool. Never: looks into slots (see recovery_scan.zig). Apart
//! from pages.zig because only an attach needs it.

const size_class = @import("../size_class.zig");
const pages_module = @import("pages.zig");
const Pages = pages_module.Pages;

/// Before anybody uses the pages: those of a class leave the pool. Pages of extents get their class at once,
/// without free slots; head pages wait for `adopt`.
pub fn prepare(pages: *Pages) void {
    var free: u32 = 0;
    var index = pages.arena.pageCount();
    while (index > 1) {
        index -= 1;
        const class = pages.arena.recordedClass(index);
        if (class == size_class.none) {
            pages.pool.items[free] = index;
            free += 1;
        } else if (!size_class.isHead(class)) {
            pages.table.items[index].class.store(class, .release);
            _ = pages.page_counts[class].fetchAdd(1, .monotonic);
        }
    }
    pages.pool_count.store(free, .release);
}

/// Locked. A head page that was read serves its class; `taken` are the slots that hold objects.
pub fn adopt(pages: *Pages, index: u32, class: u8, taken: []const u64) void {
    const page = &pages.table.items[index];
    page.class.store(class, .release);
    _ = pages.page_counts[class].fetchAdd(1, .monotonic);
    for (0..(size_class.slotCount(class) + 63) / 64) |at| {
        pages.wordOf(index, at).store(pages_module.fullWord(class, at) & ~taken[at], .seq_cst);
    }
    if (pages.hasFree(index, class)) pages.offer(index, class, page.placed());
}

/// Locked. A head page in which nothing was found joins the pool.
pub fn adoptEmpty(pages: *Pages, index: u32) void {
    pages.arena.recordClass(index, size_class.none);
    pages.giveToPool(index);
}

/// Locked. All objects are known: what none has claimed of a page of extents is free. A page that was claimed
/// whole may have come to another class since; until here no other could.
pub fn offerUnclaimed(pages: *Pages, index: u32, class: u8, claimed: u64) void {
    if (class == size_class.none or size_class.isHead(class)) return;
    const page = &pages.table.items[index];
    const unclaimed = pages_module.fullWord(class, 0) & ~claimed;
    if (unclaimed == 0 or page.class.load(.monotonic) != class) return;
    const seen = page.placed();
    _ = pages.wordOf(index, 0).fetchOr(unclaimed, .seq_cst);
    if (!seen.is_placed) pages.offer(index, class, seen);
    if (pages.freeCount(index, class) == size_class.slotCount(class)) pages.note(index);
}
