//! Page state transitions: from the free pool to a size class, through draining, and back.
//!
//! Everything here requires the slab lock, while other threads keep allocating and freeing slots
//! lock-free through slot_allocator.zig.

const std = @import("std");
const assert = std.debug.assert;
const size_class = @import("../size_class.zig");
const slot_allocator = @import("slot_allocator.zig");
const Arena = @import("arena.zig").Arena;
const Location = @import("object_layout.zig").Location;
const Pages = slot_allocator.Pages;
const Placement = slot_allocator.Placement;
const geometry = slot_allocator.geometry;
const fullWord = slot_allocator.fullWord;
const locate = slot_allocator.locate;
const none = slot_allocator.none;

/// How deep a bin is searched for a page that has become empty. Without a limit, emptying a large
/// cache would take quadratic time. A deeper page stays in its class until rebalancing needs it.
const search_depth_max = 4096;

/// Allocate a slot from a page of the class, or else from a new pool page, which must be resident
/// for a head class. Returns null if neither is available.
pub fn allocate(self: *Pages, class: u8) ?Location {
    if (self.tryAllocate(class)) |location| return location;
    const index = takeFromPool(self, class) orelse return null;
    if (size_class.isHead(class) and !self.arena.residency.tryHold(self.arena.pageBytes(index))) {
        returnToPool(self, index);
        return null;
    }
    assign(self, index, class);
    const bin = &self.bins[slot_allocator.threadNumber() & self.shard_mask][class];
    const previous = bin.current.swap(index, .seq_cst);
    if (previous != none) self.unplace(previous, class);
    return locate(index, class, 0);
}

/// Pop a free page for the class. Returns null if the pool is empty or the class is at its limit.
pub fn takeFromPool(self: *Pages, class: u8) ?u32 {
    const count = self.pool_count.load(.monotonic);
    assert(self.stacked_count <= count);
    if (count == 0 or isAtBound(self, class)) return null;
    self.pool_count.store(count - 1, .monotonic);
    if (self.stacked_count == 0) return self.arena.takeUnusedPage();
    self.stacked_count -= 1;
    return self.pool.items[self.stacked_count];
}

/// Push a page onto the free pool.
pub fn returnToPool(self: *Pages, index: u32) void {
    assert(self.classAt(index) == size_class.none);
    if (self.heads.remove(index)) |number| self.counters.release(number);
    self.pool.items[self.stacked_count] = index;
    self.stacked_count += 1;
    self.pool_count.store(self.pool_count.load(.monotonic) + 1, .monotonic);
}

/// Stop allocating from the pages from `first` on, permanently. No other thread may use the
/// allocator, the magazines must be empty, and no page may be draining or retired.
pub fn excludeFrom(self: *Pages, first: u32) void {
    const used_end = self.arena.usedEnd();
    const stacked = self.pool.items[0..self.stacked_count];
    self.stacked_count = 0;
    self.pool_count.store(Arena.countDataPages(@min(used_end, first), first), .monotonic);
    for (stacked) |index| {
        if (index < first) returnToPool(self, index);
    }
    for (@min(used_end, first)..used_end) |index| exclude(self, @intCast(index));
}

/// Stop allocating from a page, and keep it in its class even if it becomes empty.
pub fn exclude(self: *Pages, index: u32) void {
    if (self.classAt(index) == size_class.none) return;
    self.table.items[index].draining.store(true, .seq_cst);
}

/// Undo `exclude` for the pages before `end`. No other thread may use the allocator.
pub fn includeBefore(self: *Pages, end: u32) void {
    for (0..@min(end, self.arena.usedEnd())) |at| {
        const index: u32 = @intCast(at);
        const class = self.classAt(index);
        if (class == size_class.none) continue;
        if (self.freeCount(index, class) == geometry[class].slots) {
            beginDrain(self, index);
        } else {
            endDrain(self, index);
        }
    }
}

/// Whether this is a head class and heads have used up their memory budget. A class may exceed it
/// for its first page: one pin keeps a page in its class, so a few clients could otherwise hold all
/// pages.
pub fn isAtBound(self: *const Pages, class: u8) bool {
    if (!size_class.isHead(class)) return false;
    if (self.heads.isFull()) return true;
    if (!self.arena.residency.is_memory_limited or self.head_budget == .lifted) return false;
    const bound = self.arena.headPagesMax();
    const is_first_page = self.page_counts[class].load(.monotonic) == 0;
    if (is_first_page and self.head_budget == .exceeded) return false;
    return headPageCount(self) >= if (is_first_page) self.arena.headPagesCeiling() else bound;
}

pub fn headPageCount(self: *const Pages) u32 {
    var count: u32 = 0;
    for (self.page_counts[0..size_class.head_count]) |*pages| count += pages.load(.monotonic);
    return count;
}

/// Assign a page to a class. The first slot goes to the caller, and the others are free.
fn assign(self: *Pages, index: u32, class: u8) void {
    assert(self.classAt(index) == size_class.none);
    const page = &self.table.items[index];
    if (size_class.isHead(class)) {
        self.heads.add(index);
        // A stale handle may point here, so every slot must start with a valid header.
        for (0..geometry[class].slots) |slot| {
            const location = locate(index, class, @intCast(slot));
            self.counters.pinsAt(self.heads.refOf(location)).reset(false);
            self.objectAt(location).close();
        }
    }
    self.arena.recordClass(index, class);
    page.class.store(class, .release);
    page.hint.store(0, .monotonic);
    page.draining.store(false, .seq_cst);
    const placement: Placement = .{
        .is_placed = true,
        .retired_count = page.placed().retired_count,
    };
    page.placement.store(@bitCast(placement), .seq_cst);
    _ = self.page_counts[class].fetchAdd(1, .monotonic);
    self.addFree(class, geometry[class].slots - 1);
    for (0..geometry[class].words) |at| {
        const first_taken: u64 = if (at == 0) 1 else 0;
        self.wordOf(index, at).store(fullWord(class, at) & ~first_taken, .seq_cst);
    }
}

/// Stop allocating from a page. Draining ends with `cancelDrain` or when the last slot is freed.
pub fn beginDrain(self: *Pages, index: u32) void {
    const page = &self.table.items[index];
    page.draining.store(true, .seq_cst);
    page.next_idle = self.draining_first;
    self.draining_first = index;
}

/// Resume allocating from a draining page.
pub fn cancelDrain(self: *Pages, index: u32) void {
    assert(self.table.items[index].draining.load(.monotonic));
    var link = &self.draining_first;
    while (link.* != index) link = &self.table.items[link.*].next_idle;
    link.* = self.table.items[index].next_idle;
    endDrain(self, index);
}

fn endDrain(self: *Pages, index: u32) void {
    const page = &self.table.items[index];
    const class = page.class.load(.monotonic);
    page.draining.store(false, .seq_cst);
    const seen = page.placed();
    if (!seen.is_placed and self.hasFree(index, class)) self.offer(index, class, seen);
}

/// Retire an empty page, which joins the pool once readers have left. Returns false if a slot is in
/// use or another thread is about to put the page in a bin.
fn tryRetire(self: *Pages, index: u32, epoch: u64, depth_max: u32) bool {
    const page = &self.table.items[index];
    const class = page.class.load(.monotonic);
    var free: u32 = 0;
    for (0..geometry[class].words) |at| {
        self.saved[at] = self.wordOf(index, at).swap(0, .seq_cst);
        free += @popCount(self.saved[at]);
    }
    if (free != geometry[class].slots or !withdraw(self, index, class, depth_max)) {
        for (0..geometry[class].words) |at| {
            _ = self.wordOf(index, at).fetchOr(self.saved[at], .seq_cst);
        }
        return false;
    }
    const placement: Placement = .{
        .is_placed = false,
        .retired_count = page.placed().retired_count +% 1,
    };
    page.placement.store(@bitCast(placement), .seq_cst);
    _ = self.page_counts[class].fetchSub(1, .monotonic);
    self.addFree(class, -@as(i64, free));
    page.class.store(size_class.none, .release);
    self.arena.recordClass(index, size_class.none);
    page.retired_at = epoch;
    page.next_idle = none;
    assert((self.retired_first == none) == (self.retired_last == none));
    if (self.retired_last == none) {
        self.retired_first = index;
    } else {
        self.table.items[self.retired_last].next_idle = index;
    }
    self.retired_last = index;
    return true;
}

/// Remove a page from its bin. Returns true if it is now in no bin.
fn withdraw(self: *Pages, index: u32, class: u8, depth_max: u32) bool {
    const page = &self.table.items[index];
    // The caller holds all free bits, so only a thread that already decided to can place it.
    const from = page.placed();
    if (!from.is_placed) {
        const to: Placement = .{ .is_placed = true, .retired_count = from.retired_count };
        const conflict = page.placement.cmpxchgStrong(
            @bitCast(from),
            @bitCast(to),
            .seq_cst,
            .monotonic,
        );
        return conflict == null;
    }
    for (self.bins[0 .. self.shard_mask + 1]) |*row| {
        if (row[class].current.cmpxchgStrong(index, none, .seq_cst, .monotonic) == null) {
            return true;
        }
    }
    for (self.bins[0 .. self.shard_mask + 1]) |*row| {
        if (row[class].offered.withdraw(self.table.items, index, depth_max)) return true;
    }
    return false;
}

/// Whether any shard is currently allocating from this page.
fn isCurrent(self: *const Pages, index: u32, class: u8) bool {
    for (self.bins[0 .. self.shard_mask + 1]) |*row| {
        if (row[class].current.load(.monotonic) == index) return true;
    }
    return false;
}

fn retireIfEmpty(self: *Pages, index: u32, epoch: u64) bool {
    const page = &self.table.items[index];
    const class = page.class.load(.monotonic);
    if (class == size_class.none or page.draining.load(.monotonic)) return false;
    if (self.freeCount(index, class) != geometry[class].slots) return false;
    page.draining.store(true, .seq_cst);
    if (tryRetire(self, index, epoch, search_depth_max)) return true;
    endDrain(self, index);
    // Retry at the next reclaim, unless the page may be too deep in its bin.
    if (self.page_counts[class].load(.monotonic) <= search_depth_max) self.markEmpty(index);
    return false;
}

/// Retire the empty pages that shards are allocating from. Returns true if there were any.
pub fn retireIdle(self: *Pages, epoch: u64) bool {
    var found = false;
    for (self.bins[0 .. self.shard_mask + 1]) |*row| {
        for (row) |*bin| {
            const index = bin.current.load(.monotonic);
            if (index != none and retireIfEmpty(self, index, epoch)) found = true;
        }
    }
    return found;
}

/// Retire pages that became empty, and return retired pages to the pool after their grace period.
/// Until then, a reader checking a stale handle may still read their old headers.
pub fn reclaim(self: *Pages, epoch: u64) void {
    var index = self.emptied.takeAll();
    while (index != none) {
        const page = &self.table.items[index];
        const next = page.next_emptied.load(.monotonic);
        page.is_emptied.store(false, .seq_cst);
        const class = page.class.load(.monotonic);
        if (class != size_class.none and !isCurrent(self, index, class)) {
            _ = retireIfEmpty(self, index, epoch);
        }
        index = next;
    }
    var link = &self.draining_first;
    while (link.* != none) {
        const page = &self.table.items[link.*];
        const next = page.next_idle;
        if (tryRetire(self, link.*, epoch, none)) link.* = next else link = &page.next_idle;
    }
    while (self.retired_first != none) {
        const page = &self.table.items[self.retired_first];
        if (page.retired_at + 2 > epoch) return;
        returnToPool(self, self.retired_first);
        self.retired_first = page.next_idle;
        if (page.next_idle == none) self.retired_last = none;
    }
}

/// Whether a retired page is waiting for readers, so that waiting will free memory.
pub fn hasRetired(self: *const Pages) bool {
    return self.retired_first != none;
}
