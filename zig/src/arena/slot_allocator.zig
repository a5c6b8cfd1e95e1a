//! Lock-free slot allocator: per-page free bitmaps, bins of partly free pages, and the free pool.
//!
//! Free slots are tracked in bitmaps outside the arena, not in free lists. Allocating or freeing is
//! one atomic AND or OR, which touches no cached data and has no ABA problem. For each size class,
//! each shard of threads has a current page and a stack of other pages with free slots, so threads
//! rarely contend for a bitmap. Per-thread magazines sit in front of the bins. Changing a page's
//! class needs the slab lock and is in page_lifecycle.zig.
//!
//! A page is *placed* while it is current or in a stack. `placement` also counts how often the page
//! was retired, so that a delayed free cannot place a page that has moved to another class. A page
//! is retired only after all its free bits were collected and it was removed from its bin.

const std = @import("std");
const Atomic = std.atomic.Value;
const anonymous_mappings = @import("../anonymous_mappings.zig");
const size_class = @import("../size_class.zig");
const page_stack = @import("page_stack.zig");
const arena_magazine = @import("magazine.zig");
const page_lifecycle = @import("page_lifecycle.zig");
const AccessCounters = @import("access_counters.zig").AccessCounters;
const Arena = @import("arena.zig").Arena;
const head_pages = @import("head_pages.zig");
const Location = @import("object_layout.zig").Location;
const Object = @import("object_layout.zig").Object;
const Usage = @import("../eviction/usage.zig").Usage;
const Stack = page_stack.Stack;
const Magazine = arena_magazine.Magazine;

pub const none: u32 = std.math.maxInt(u32);
const unit_bytes = @import("object_layout.zig").unit_bytes;
const page_units = @import("object_layout.zig").page_units;
const word_count_max = 64;
/// Bitmap words stored inline in `Page`. Only slots under 2 KiB need the rest, stored apart.
const near_word_count = 8;
const far_word_count = word_count_max - near_word_count;
/// Arena pages per shard. Shards are limited because each current page ties up free slots.
const pages_per_shard = 256;
const shard_count_max = 8;
const magazine_count = 8;
/// A magazine holds at most 1/magazine_share of the arena.
const magazine_share = 4096;

pub const Placement = packed struct(u32) { is_placed: bool, retired_count: u31 };

/// The size class of a page. Zeroed memory has no class, so unused pages need no memory.
const PageClass = struct {
    word: Atomic(u8),

    pub inline fn load(self: *const PageClass, comptime order: std.builtin.AtomicOrder) u8 {
        return self.word.load(order) -% 1;
    }

    pub fn store(self: *PageClass, class: u8, comptime order: std.builtin.AtomicOrder) void {
        self.word.store(class +% 1, order);
    }
};

pub const Page = struct {
    near: [near_word_count]Atomic(u64) align(64),
    class: PageClass,
    /// Bitmap word in which the last free slot was found.
    hint: Atomic(u8),
    /// The page is being emptied for the pool, so its free slots are not allocated.
    draining: Atomic(bool),
    /// The page is in the stack of pages that were seen empty.
    is_emptied: Atomic(bool),
    placement: Atomic(u32),
    next: Atomic(u32),
    next_emptied: Atomic(u32),
    /// Link in the list of draining pages or of retired pages.
    next_idle: u32,
    retired_at: u64,
    /// The owners of the extents at multiples of 128 KiB; see `reclaim.ownerOf`.
    owners: [8]Atomic(u32),

    pub fn placed(self: *const Page) Placement {
        return @bitCast(self.placement.load(.seq_cst));
    }
};

/// The pages from which one shard allocates slots of one class.
const Bin = struct { current: Atomic(u32) = .init(none), offered: Stack = .{} };

/// Precomputed slot layout of a size class.
const Geometry = struct {
    units: u32,
    slots: u32,
    words: u32,
    /// offset * reciprocal >> 32 equals offset / units for every offset within a page.
    reciprocal: u64,
};

pub const geometry: [size_class.count]Geometry = blk: {
    var table: [size_class.count]Geometry = undefined;
    for (&table, 0..) |*entry, class| {
        const units: u32 = @intCast(size_class.slotBytes(class) / unit_bytes);
        const slots = size_class.slotCount(class);
        entry.* = .{
            .units = units,
            .slots = slots,
            .words = (slots + 63) / 64,
            .reciprocal = ((1 << 32) + @as(u64, units) - 1) / units,
        };
    }
    break :blk table;
};

var thread_count: Atomic(u32) = .init(0);
threadlocal var thread_number: u32 = none;

pub fn threadNumber() u32 {
    if (thread_number == none) thread_number = thread_count.fetchAdd(1, .monotonic);
    return thread_number;
}

pub fn locate(page: u32, class: u8, slot: u32) Location {
    return .{ .page = page, .unit = @intCast(slot * geometry[class].units) };
}

/// Return the slot index of a location, or null if it is not the start of a slot of this class.
pub fn slotOf(location: Location, class: u8) ?u32 {
    const offset: u32 = location.unit;
    const slot: u32 = @intCast(offset * geometry[class].reciprocal >> 32);
    if (slot * geometry[class].units == offset and slot < geometry[class].slots) return slot;
    return null;
}

/// Return the value of bitmap word `at` when all of its slots are free.
pub fn fullWord(class: u8, at: usize) u64 {
    const slots = geometry[class].slots -| at * 64;
    return if (slots >= 64) ~@as(u64, 0) else (@as(u64, 1) << @intCast(slots)) - 1;
}

pub const Pages = struct {
    arena: *Arena,
    table: anonymous_mappings.Table(Page),
    counters: AccessCounters,
    far: anonymous_mappings.Table([far_word_count]Atomic(u64)),
    heads: head_pages.HeadPages,
    /// After a start with more heads than their budget (see head_reduction.zig), the budget is
    /// `lifted` while they are copied, and then `exceeded` until enough of them are evicted.
    head_budget: enum { kept, lifted, exceeded } = .kept,
    /// Stack of the free pages below `Arena.usedEnd`.
    pool: anonymous_mappings.Table(u32),
    stacked_count: u32 = 0,
    /// All free pages, including those that have never been used.
    pool_count: Atomic(u32) = .init(0),
    page_counts: [size_class.count]Atomic(u32) = @splat(.init(0)),
    /// Free slots in pages and magazines. A count lags behind the allocation that changes it.
    free_counts: [size_class.count]Atomic(i64) align(64) = @splat(.init(0)),
    bins: [shard_count_max][size_class.count]Bin = @splat(@splat(.{})),
    shard_mask: u32,
    magazines: [magazine_count][size_class.count]Magazine = @splat(@splat(.{})),
    magazine_capacity: [size_class.count]u32,
    /// Pages that were seen empty after a free, and are candidates for retirement.
    emptied: Stack = .{},
    draining_first: u32 = none,
    retired_first: u32 = none,
    retired_last: u32 = none,
    /// Scratch copy of the bitmap of the page being retired.
    saved: [word_count_max]u64 = @splat(0),

    pub fn init(
        arena: *Arena,
        failpoint: *anonymous_mappings.Failpoint,
        memory_pages: u32,
    ) anonymous_mappings.Error!Pages {
        const count = arena.pageCount();
        var table = try anonymous_mappings.Table(Page).initSparse(failpoint, count);
        errdefer table.deinit();
        const FarTable = anonymous_mappings.Table([far_word_count]Atomic(u64));
        var far = try FarTable.initSparse(failpoint, count);
        errdefer far.deinit();
        // Recovered heads may exceed the memory budget, and are then copied.
        const wanted = @min(count, memory_pages + 2 * arena.countRecordedHeads());
        const head_capacity = @min(wanted + 1, head_pages.capacity_max);
        var counters = try AccessCounters.init(failpoint, head_capacity);
        errdefer counters.deinit();
        var heads = try head_pages.HeadPages.init(failpoint, count, head_capacity);
        errdefer heads.deinit();
        const pool = try anonymous_mappings.Table(u32).initSparse(failpoint, count);
        var capacity: [size_class.count]u32 = undefined;
        for (&capacity, 0..) |*slots, class| {
            const share = arena.bytes.len / magazine_share / size_class.slotBytes(@intCast(class));
            slots.* = @intCast(@min(share, arena_magazine.slots_max));
        }
        const shards = std.math.clamp(count / pages_per_shard, 1, shard_count_max);
        return .{
            .arena = arena,
            .table = table,
            .far = far,
            .counters = counters,
            .pool = pool,
            .heads = heads,
            .pool_count = .init(Arena.countDataPages(arena.usedEnd(), count)),
            .magazine_capacity = capacity,
            .shard_mask = std.math.floorPowerOfTwo(u32, shards) - 1,
        };
    }

    pub fn deinit(self: *Pages) void {
        self.table.deinit();
        self.far.deinit();
        self.counters.deinit();
        self.pool.deinit();
        self.heads.deinit();
    }

    /// Return the eviction state of a head slot of `class`.
    pub inline fn usageAt(self: *const Pages, ref: u32, class: u8) *Usage {
        const slot = ref % page_units * geometry[class].reciprocal >> 32;
        return self.counters.usageAt(ref / page_units, slot);
    }

    /// Estimate the slots of a class that can be allocated. Requires the slab lock.
    pub fn countFree(self: *const Pages, class: u8) u64 {
        var count = self.free_counts[class].load(.monotonic);
        var draining = self.draining_first;
        while (draining != none) : (draining = self.table.items[draining].next_idle) {
            if (self.classAt(draining) == class) count -= geometry[class].slots;
        }
        return @max(count, 0);
    }

    pub fn addFree(self: *Pages, class: u8, count: i64) void {
        _ = self.free_counts[class].fetchAdd(count, .monotonic);
    }

    pub inline fn object(self: *const Pages, ref: u32) *Object {
        return self.objectAt(self.heads.locationOf(ref));
    }

    pub inline fn objectAt(self: *const Pages, location: Location) *Object {
        return @ptrCast(@alignCast(self.arena.bytes[location.offset()..].ptr));
    }

    pub fn classOf(self: *const Pages, location: Location) u8 {
        return self.classAt(location.page);
    }

    pub fn classAt(self: *const Pages, page: u32) u8 {
        return self.table.items[page].class.load(.acquire);
    }

    pub inline fn wordOf(self: *Pages, index: u32, at: usize) *Atomic(u64) {
        // `index` comes from a bin or a checked reference, and `at` from the class geometry.
        @setRuntimeSafety(false);
        if (at < near_word_count) return &self.table.items[index].near[at];
        return &self.far.items[index][at - near_word_count];
    }

    pub fn freeCount(self: *Pages, index: u32, class: u8) u32 {
        var count: u32 = 0;
        for (0..geometry[class].words) |at| {
            count += @popCount(self.wordOf(index, at).load(.seq_cst));
        }
        return count;
    }

    pub fn hasFree(self: *Pages, index: u32, class: u8) bool {
        for (0..geometry[class].words) |at| {
            if (self.wordOf(index, at).load(.seq_cst) != 0) return true;
        }
        return false;
    }

    /// Allocate a slot lock-free: from the thread's magazine, then its own bin, then other bins.
    pub fn tryAllocate(self: *Pages, class: u8) ?Location {
        const location = self.takeSlot(class) orelse return null;
        self.addFree(class, -1);
        return location;
    }

    fn takeSlot(self: *Pages, class: u8) ?Location {
        const own = threadNumber();
        if (self.magazines[own % magazine_count][class].pop()) |location| return location;
        for (0..self.shard_mask + 1) |step| {
            const bin = &self.bins[(own +% step) & self.shard_mask][class];
            if (self.takeFromBin(bin, class)) |location| return location;
        }
        return null;
    }

    fn takeFromBin(self: *Pages, bin: *Bin, class: u8) ?Location {
        var index = bin.current.load(.acquire);
        while (true) {
            if (index != none) {
                if (self.takeFrom(index, class)) |location| return location;
                if (bin.current.cmpxchgStrong(index, none, .seq_cst, .monotonic) == null) {
                    self.unplace(index, class);
                }
            }
            index = bin.offered.pop(self.table.items, .next) orelse return null;
            const other = bin.current.cmpxchgStrong(none, index, .seq_cst, .acquire) orelse {
                continue;
            };
            bin.offered.push(self.table.items, .next, index);
            index = other;
        }
    }

    fn takeFrom(self: *Pages, index: u32, class: u8) ?Location {
        // The page comes from a bin and the class from size_class, so both are in bounds.
        @setRuntimeSafety(false);
        const page = &self.table.items[index];
        if (page.draining.load(.monotonic)) return null;
        const words = geometry[class].words;
        var at: usize = page.hint.load(.monotonic);
        if (at >= words) at = 0;
        for (0..words) |_| {
            const word = self.wordOf(index, at);
            var value = word.load(.monotonic);
            while (value != 0) {
                const mask = value & (0 -% value);
                const before = word.fetchAnd(~mask, .seq_cst);
                if (before & mask == 0) {
                    value = before;
                    continue;
                }
                // The page may be draining, or may have changed class since the bin was read (the
                // new bits are published after the class). If so, put the bit back.
                if (page.class.load(.acquire) != class or page.draining.load(.seq_cst)) {
                    _ = word.fetchOr(mask, .seq_cst);
                    return null;
                }
                if (page.hint.load(.monotonic) != at) page.hint.store(@intCast(at), .monotonic);
                return locate(index, class, @as(u32, @intCast(at)) * 64 + @ctz(mask));
            }
            at = if (at + 1 == words) 0 else at + 1;
        }
        return null;
    }

    /// Mark a full page that the caller removed from its bin as unplaced. The next free places it
    /// again.
    pub fn unplace(self: *Pages, index: u32, class: u8) void {
        const page = &self.table.items[index];
        var placement = page.placed();
        placement.is_placed = false;
        page.placement.store(@bitCast(placement), .seq_cst);
        // A slot freed before the store above saw the page as still placed.
        if (!page.draining.load(.seq_cst) and self.hasFree(index, class)) {
            self.offer(index, class, placement);
        }
    }

    /// Put a page in a bin, unless it is already placed or was retired since `seen`.
    pub fn offer(self: *Pages, index: u32, class: u8, seen: Placement) void {
        const page = &self.table.items[index];
        const from: Placement = .{ .is_placed = false, .retired_count = seen.retired_count };
        const to: Placement = .{ .is_placed = true, .retired_count = seen.retired_count };
        const conflict = page.placement.cmpxchgStrong(
            @bitCast(from),
            @bitCast(to),
            .seq_cst,
            .monotonic,
        );
        if (conflict != null) {
            return;
        }
        const shard = threadNumber() & self.shard_mask;
        self.bins[shard][class].offered.push(self.table.items, .next, index);
    }

    /// Free a slot. Lock-free.
    pub fn freeSlot(self: *Pages, location: Location) void {
        const page = &self.table.items[location.page];
        const class = page.class.load(.monotonic);
        self.addFree(class, 1);
        const magazine = &self.magazines[threadNumber() % magazine_count][class];
        const capacity = self.magazine_capacity[class];
        if (!page.draining.load(.monotonic) and magazine.push(location, capacity)) return;
        self.freeToPage(location);
    }

    /// Return all magazine slots to their pages, and report whether there were any. Lock-free.
    pub fn emptyMagazines(self: *Pages) bool {
        var found = false;
        for (&self.magazines) |*row| {
            for (row) |*magazine| {
                while (magazine.pop()) |location| {
                    found = true;
                    self.freeToPage(location);
                }
            }
        }
        return found;
    }

    fn freeToPage(self: *Pages, location: Location) void {
        const index = location.page;
        const page = &self.table.items[index];
        // The slot is still held, so class and retired_count are stable until the bit is set.
        const class = page.class.load(.monotonic);
        const seen = page.placed();
        const slot = slotOf(location, class).?;
        const mask = @as(u64, 1) << @intCast(slot % 64);
        const before = self.wordOf(index, slot / 64).fetchOr(mask, .seq_cst);
        if (before & mask != 0) @panic("double free of a slot");
        if (!page.placed().is_placed and !page.draining.load(.seq_cst)) {
            self.offer(index, class, seen);
        }
        // The page can only be empty if this word just became all free.
        if ((before | mask) != fullWord(class, slot / 64)) return;
        if (self.freeCount(index, class) == geometry[class].slots) self.markEmpty(index);
    }

    pub fn markEmpty(self: *Pages, index: u32) void {
        const page = &self.table.items[index];
        if (page.is_emptied.swap(true, .acq_rel)) return;
        self.emptied.push(self.table.items, .next_emptied, index);
    }

    // These require the slab lock; see page_lifecycle.zig.
    pub const allocate = page_lifecycle.allocate;
    pub const takeFromPool = page_lifecycle.takeFromPool;
    pub const returnToPool = page_lifecycle.returnToPool;
    pub const isAtBound = page_lifecycle.isAtBound;
    pub const headPageCount = page_lifecycle.headPageCount;
    pub const beginDrain = page_lifecycle.beginDrain;
    pub const cancelDrain = page_lifecycle.cancelDrain;
    pub const retireIdle = page_lifecycle.retireIdle;
    pub const reclaim = page_lifecycle.reclaim;
    pub const hasRetired = page_lifecycle.hasRetired;

    /// Whether the bitmap shows the slot as allocated.
    pub fn isTaken(self: *Pages, index: u32, slot: u32) bool {
        return self.wordOf(index, slot / 64).load(.seq_cst) >> @intCast(slot % 64) & 1 == 0;
    }
};

comptime {
    std.debug.assert(@sizeOf(Page) == 128);
}
