//! Returns the pages of a reopened cache file to their size classes or to the free pool.
//!
//! Only the recovery scan (slab/maintenance/recovery_scan.zig) uses this file. The scan reads the
//! slots.

const std = @import("std");
const assert = std.debug.assert;
const size_class = @import("../size_class.zig");
const slot_allocator = @import("slot_allocator.zig");
const Arena = @import("arena.zig").Arena;
const Pages = slot_allocator.Pages;

/// Rebuild the pool from unassigned pages, before any other use. Extent pages get their class
/// immediately but no free slots. Head pages wait for `adopt`.
pub fn prepare(pages: *Pages) void {
    const used_end = pages.arena.usedEnd();
    for (1..used_end) |at| {
        const index: u32 = @intCast(at);
        if (!size_class.isHead(pages.arena.recordedClass(index))) continue;
        // Only a corrupt class map has too many head pages.
        if (pages.heads.isFull()) {
            pages.arena.recordClass(index, size_class.none);
        } else {
            pages.heads.add(index);
        }
    }
    // Low pages are allocated first.
    var index = used_end - 1;
    while (index > 0) : (index -= 1) {
        const class = pages.arena.recordedClass(index);
        if (class == size_class.none) {
            if (Arena.isDataPage(index)) pages.returnToPool(index);
        } else if (!size_class.isHead(class)) {
            pages.table.items[index].class.store(class, .release);
            _ = pages.page_counts[class].fetchAdd(1, .monotonic);
        }
    }
}

/// Return a scanned head page to its class. `taken` is the bitmap of slots that hold objects.
/// Requires the slab lock.
pub fn adopt(pages: *Pages, index: u32, class: u8, taken: []const u64) void {
    assert(pages.classAt(index) == size_class.none);
    const page = &pages.table.items[index];
    page.class.store(class, .release);
    _ = pages.page_counts[class].fetchAdd(1, .monotonic);
    for (0..(size_class.slotCount(class) + 63) / 64) |at| {
        pages.wordOf(index, at).store(slot_allocator.fullWord(class, at) & ~taken[at], .seq_cst);
    }
    pages.addFree(class, pages.freeCount(index, class));
    if (pages.hasFree(index, class)) pages.offer(index, class, page.placed());
}

/// Return a scanned page without objects to the pool. Requires the slab lock.
pub fn adoptEmpty(pages: *Pages, index: u32) void {
    pages.arena.recordClass(index, size_class.none);
    pages.returnToPool(index);
}

/// Free the slots of an extent page that no object claimed, once the scan is complete. Only a fully
/// claimed page can have changed class in the meantime. Requires the slab lock.
pub fn offerUnclaimed(pages: *Pages, index: u32, class: u8, claimed: u64) void {
    if (class == size_class.none or size_class.isHead(class)) return;
    const page = &pages.table.items[index];
    const unclaimed = slot_allocator.fullWord(class, 0) & ~claimed;
    if (unclaimed == 0 or page.class.load(.monotonic) != class) return;
    if (claimed == 0) {
        page.class.store(size_class.none, .release);
        _ = pages.page_counts[class].fetchSub(1, .monotonic);
        return adoptEmpty(pages, index);
    }
    const seen = page.placed();
    _ = pages.wordOf(index, 0).fetchOr(unclaimed, .seq_cst);
    pages.addFree(class, @popCount(unclaimed));
    if (!seen.is_placed) pages.offer(index, class, seen);
    if (pages.freeCount(index, class) == size_class.slotCount(class)) pages.markEmpty(index);
}
