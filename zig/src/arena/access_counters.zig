//! Pin count and eviction state of every head slot, in anonymous memory.
//!
//! A cache hit changes only these counters. They are outside the cache file, because a write to
//! its mapping can block on the file system. The tables are indexed by head page number
//! (head_pages.zig), and have one entry per 256 bytes, the smallest slot size. The eviction state
//! is indexed by slot number, so that a page of large slots touches little of its table.
const std = @import("std");
const assert = std.debug.assert;
const c = @import("c");
const Atomic = std.atomic.Value;
const anonymous_mappings = @import("../anonymous_mappings.zig");
const size_class = @import("../size_class.zig");
const Usage = @import("../eviction/usage.zig").Usage;
const unit_bytes = @import("object_layout.zig").unit_bytes;

const entry_bytes = size_class.slotBytes(0);
const entries_per_page = size_class.page_bytes / entry_bytes;

pub const Pins = extern struct {
    word: Atomic(u32),

    /// Set while the slot holds no object. A racing pin leaves the bit set and is undone.
    const closed: u32 = 1 << 31;

    /// Initialize the count for an empty slot or an unpinned object. No reader may have access.
    pub fn reset(self: *Pins, has_object: bool) void {
        self.word.store(if (has_object) 0 else closed, .monotonic);
    }

    pub fn count(self: *const Pins) u32 {
        return self.word.load(.acquire) & ~closed;
    }

    /// Add a pin, and return whether the slot holds an object. Call `remove` in either case.
    pub fn add(self: *Pins) bool {
        return self.word.fetchAdd(1, .acquire) & closed == 0;
    }

    pub fn remove(self: *Pins) void {
        _ = self.word.fetchSub(1, .release);
    }

    /// Reopen the closed count, with one pin held by the caller.
    pub fn openPinned(self: *Pins) void {
        const before = self.word.fetchSub(closed - 1, .acq_rel);
        assert(before & closed != 0);
    }

    /// Close the count so that no new pin succeeds. Returns false if the object is pinned.
    pub fn tryClose(self: *Pins) bool {
        return self.word.cmpxchgStrong(0, closed, .acq_rel, .monotonic) == null;
    }
};

pub const AccessCounters = struct {
    pins: anonymous_mappings.Table(Pins),
    usages: anonymous_mappings.Table(Usage),
    /// Uses memory only once the node has had to force revalidation.
    revalidated: anonymous_mappings.Table(Atomic(u32)),

    pub fn init(
        failpoint: *anonymous_mappings.Failpoint,
        page_count: usize,
    ) anonymous_mappings.Error!AccessCounters {
        var pins = try anonymous_mappings.Table(Pins).initSparse(
            failpoint,
            page_count * entries_per_page,
        );
        errdefer pins.deinit();
        const UsageTable = anonymous_mappings.Table(Usage);
        var usages = try UsageTable.initSparse(failpoint, page_count * entries_per_page);
        errdefer usages.deinit();
        return .{
            .pins = pins,
            .usages = usages,
            .revalidated = try .initSparse(failpoint, page_count * entries_per_page),
        };
    }

    pub fn deinit(self: *AccessCounters) void {
        self.pins.deinit();
        self.usages.deinit();
        self.revalidated.deinit();
    }

    pub inline fn pinsAt(self: *const AccessCounters, ref: u32) *Pins {
        return &self.pins.items[ref / (entry_bytes / unit_bytes)];
    }

    pub inline fn usageAt(self: *const AccessCounters, page: usize, slot: usize) *Usage {
        return &self.usages.items[page * entries_per_page + slot];
    }

    /// Return the last round in which the object was revalidated (slab/revalidation_rounds.zig).
    pub inline fn revalidatedAt(self: *const AccessCounters, ref: u32) *Atomic(u32) {
        return &self.revalidated.items[ref / (entry_bytes / unit_bytes)];
    }

    /// Free the memory of a slab page's counters. No reader may have access to the page.
    pub fn release(self: *AccessCounters, page: usize) void {
        // A larger OS page would include the counters of other slab pages.
        if (c.getpagesize() > entries_per_page) return;
        inline for (.{ self.pins.items, self.usages.items, self.revalidated.items }) |items| {
            const bytes =
                std.mem.sliceAsBytes(items[page * entries_per_page ..][0..entries_per_page]);
            _ = std.c.madvise(@ptrCast(@alignCast(bytes.ptr)), bytes.len, std.c.MADV.DONTNEED);
        }
    }
};
