//! Slot size classes of the slab.
//!
//! Head classes (256 bytes to 256 KiB, growth factor about 1.25) hold an object header, its
//! strings, and the body if it fits. Extent classes (powers of two, 16 KiB to one page) hold only
//! body bytes. The two kinds never share a page, so a head slot always starts with a header, and
//! checking a stale handle cannot mistake body bytes for one.

pub const page_bytes: usize = 1 << 20;
const slot_bytes_min = 256;
const head_bytes_largest = page_bytes / 4;
const extent_bytes_smallest = 16 * 1024;

pub const none: u8 = 255;

const head_table = blk: {
    @setEvalBranchQuota(10_000);
    var found: [64]u32 = undefined;
    var length: usize = 0;
    var want: usize = slot_bytes_min;
    while (want < head_bytes_largest * 9 / 10) {
        // Large slots round to the nearest count per page. Small ones must not fall below `want`.
        const slots = if (want > 64 * 1024) (page_bytes + want / 2) / want else page_bytes / want;
        const bytes = page_bytes / slots / 64 * 64;
        found[length] = @intCast(bytes);
        length += 1;
        want = (bytes + bytes / 4 + 63) / 64 * 64;
    }
    found[length] = head_bytes_largest;
    length += 1;
    break :blk found[0..length].*;
};

const extent_table = [_]u32{
    16 << 10, 32 << 10, 64 << 10, 128 << 10, 256 << 10, 512 << 10, 1 << 20,
};

pub const head_count: u8 = head_table.len;
pub const count: u8 = head_table.len + extent_table.len;
pub const page_class: u8 = count - 1;
const sizes = head_table ++ extent_table;

/// Size of a granule, which is the smallest extent slot.
pub const granule_bytes = extent_bytes_smallest;
pub const granules_per_page = page_bytes / granule_bytes;

pub const head_bytes_max: usize = head_bytes_largest;

pub fn slotBytes(class: u8) usize {
    return sizes[class];
}

pub fn slotCount(class: u8) u32 {
    return @intCast(page_bytes / sizes[class]);
}

pub fn isHead(class: u8) bool {
    return class < head_count;
}

/// Smallest head class by size in 64-byte units. All slot sizes are multiples of 64.
const head_of_units = blk: {
    @setEvalBranchQuota(20_000);
    var table: [head_bytes_largest / 64 + 1]u8 = undefined;
    var class: u8 = 0;
    for (&table, 0..) |*entry, units| {
        if (units * 64 > head_table[class]) class += 1;
        entry.* = class;
    }
    break :blk table;
};

/// Return the smallest head class that holds `bytes`, or `none` above `head_bytes_max`.
pub fn smallestHead(bytes: usize) u8 {
    return if (bytes > head_bytes_largest) none else head_of_units[(bytes + 63) / 64];
}

/// The subset of extent classes that an arena uses. A small arena skips classes, because each class
/// needs its own page, and too few pages would cause constant rebalancing.
pub const Grain = struct {
    step: u8,

    pub fn of(page_count: u32) Grain {
        if (page_count >= 128) return .{ .step = 1 };
        if (page_count >= 48) return .{ .step = 2 };
        return .{ .step = 3 };
    }

    /// Return the largest extent class that `bytes` fills, or else the smallest class.
    pub fn extentFor(self: Grain, bytes: u64) u8 {
        var class: u8 = page_class;
        while (class >= head_count + self.step and sizes[class] > bytes) class -= self.step;
        return class;
    }

    /// Return the smallest extent class that holds `bytes`, or else the full-page class.
    pub fn extentAtLeast(self: Grain, bytes: u64) u8 {
        var class: u8 = page_class;
        while (class >= head_count + self.step and sizes[class - self.step] >= bytes) {
            class -= self.step;
        }
        return class;
    }
};
