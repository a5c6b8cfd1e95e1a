//! Selects the size class of a new object head.
//!
//! Every class in use leaves part of a page empty, and every class that is skipped rounds objects
//! up further. With few pages, both losses are large. A small cache therefore starts with every
//! fourth class, and bisects the gaps where the sizes of its objects make that worthwhile.

const size_class = @import("../size_class.zig");
const Slab = @import("slab.zig").Slab;

/// With this much memory, the partly used pages of all classes are under 5% of it.
const all_classes_pages = 512;
const first_step = 4;
/// With fewer pages, every fourth class would be too many, and pages would move constantly.
const few_pages = 16;
/// Heads up to this size share one class until there are enough of them to pay for another.
const shared_bytes_max = 4096;
/// The space that one more class costs. It includes the released objects that a class keeps until
/// it can give up a page (maintenance/page_rebalance.zig).
const class_cost_bytes = size_class.page_bytes / 4 * 3;
/// Objects keep their slots, so savings are extrapolated to a full cache, by at most this factor.
const extrapolation_max = 16;

/// Return the class for a head of `bytes`, or `size_class.none` if it is too large. Lock-free.
pub fn choose(slab: *const Slab, bytes: usize) u8 {
    const tightest = size_class.smallestHead(bytes);
    const pages = slab.memory_pages;
    if (tightest == size_class.none or pages >= all_classes_pages) return tightest;
    const body_pages = slab.counters.body_bytes_live.get() / size_class.page_bytes;
    const used_pages = @min(pages, @max(body_pages, pages / extrapolation_max, 1));
    // With few pages, a low share of bodies can also mean that there are too many classes.
    const is_full = pages < few_pages and slab.pages.pool_count.load(.monotonic) == 0;
    const cost_bytes = if (is_full) class_cost_bytes else class_cost_bytes * used_pages / pages;
    var step: u8 = if (pages < few_pages) 2 * first_step else first_step;
    var chosen = roundUp(tightest, step);
    if (findShared(slab, chosen, step)) |shared| return shared;
    while (step > 1) {
        step /= 2;
        const class = roundUp(tightest, step);
        const saved_bytes = countSavedBytes(slab, class + 1 -| step, class, chosen);
        const has_free_slot = slab.pages.free_counts[class].load(.monotonic) > 0;
        if (saved_bytes >= cost_bytes or has_free_slot) chosen = class;
    }
    return chosen;
}

/// Return a larger class for the heads of `own`, if they are too small and few to need a page.
fn findShared(slab: *const Slab, own: u8, step: u8) ?u8 {
    var class = own;
    while (class + step < comptime size_class.smallestHead(shared_bytes_max)) : (class += step) {
        if (slab.pages.free_counts[class].load(.monotonic) > 0) break;
        if (countSavedBytes(slab, 0, class, class + step) >= class_cost_bytes) break;
    }
    return if (class == own) null else class;
}

/// Return what the heads of the classes `first` to `class` save in `class`, compared with `larger`.
fn countSavedBytes(slab: *const Slab, first: u8, class: u8, larger: u8) u64 {
    var count: u64 = 0;
    for (slab.counters.classes[first .. class + 1]) |*each| count +%= each.fitting.get();
    return count *| (size_class.slotBytes(larger) - size_class.slotBytes(class));
}

/// Return the next class that is a multiple of `step` below the largest one.
fn roundUp(class: u8, step: u8) u8 {
    return class + (size_class.head_count - 1 - class) % step;
}
