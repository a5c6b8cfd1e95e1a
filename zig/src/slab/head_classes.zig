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
    const cost_bytes = class_cost_bytes * used_pages / pages;
    var step: u8 = first_step;
    var chosen = roundUp(tightest, step);
    while (step > 1) {
        step /= 2;
        const class = roundUp(tightest, step);
        var count: u64 = 0;
        for (slab.counters.classes[class + 1 -| step .. class + 1]) |*each| {
            count +%= each.fitting.get();
        }
        const saved_bytes = count *| (size_class.slotBytes(chosen) - size_class.slotBytes(class));
        const has_free_slot = slab.pages.free_counts[class].load(.monotonic) > 0;
        if (saved_bytes >= cost_bytes or has_free_slot) chosen = class;
    }
    return chosen;
}

/// Return the next class that is a multiple of `step` below the largest one.
fn roundUp(class: u8, step: u8) u8 {
    return class + (size_class.head_count - 1 - class) % step;
}
