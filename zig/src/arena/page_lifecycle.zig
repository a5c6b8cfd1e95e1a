//! The life of a page: from the pool to a class, through a drain, and back when its last slot is free.
//!
//! Owns: the steps in which a page changes its class. Never: takes or gives slots for others (pages.zig).
//! All of it is called under the slab's lock, while threads go on taking and giving without it.

const std = @import("std");
const size_class = @import("../size_class.zig");
const pages_module = @import("pages.zig");
const Pages = pages_module.Pages;
const Placement = pages_module.Placement;
const geometry = pages_module.geometry;
const fullWord = pages_module.fullWord;
const refOf = pages_module.refOf;
const none = pages_module.none;

/// Locked. A slot from any page of the class, else from a page of the pool: for heads only one that is in memory.
pub fn take(self: *Pages, class: u8) ?u32 {
    if (self.tryTake(class)) |ref| return ref;
    const index = takeFromPool(self, class) orelse return null;
    if (size_class.isHead(class) and !self.arena.residency.tryHold(self.arena.pageBytes(index))) {
        giveToPool(self, index);
        return null;
    }
    assign(self, index, class);
    const bin = &self.bins[pages_module.threadNumber() & self.shard_mask][class];
    const previous = bin.current.swap(index, .seq_cst);
    if (previous != none) self.unplace(previous, class);
    return refOf(index, class, 0);
}

/// Locked. The page that the class would get next; null: there is none, or it may have no more.
pub fn takeFromPool(self: *Pages, class: u8) ?u32 {
    const count = self.pool_count.load(.monotonic);
    if (count == 0 or isAtBound(self, class)) return null;
    self.pool_count.store(count - 1, .monotonic);
    return self.pool.items[count - 1];
}

/// Locked.
pub fn giveToPool(self: *Pages, index: u32) void {
    const count = self.pool_count.load(.monotonic);
    self.pool.items[count] = index;
    self.pool_count.store(count + 1, .monotonic);
}

/// Whether this is a class of heads, and those have all the memory that they may have. A class gets its first page
/// beyond that: one pin keeps a page from changing its class, so a few clients could keep all of them.
pub fn isAtBound(self: *const Pages, class: u8) bool {
    if (!self.arena.residency.is_scarce or !size_class.isHead(class)) return false;
    const bound = self.arena.headPagesMax();
    return headPageCount(self) >= if (self.page_counts[class].load(.monotonic) == 0) bound + bound / 2 else bound;
}

pub fn headPageCount(self: *const Pages) u32 {
    var count: u32 = 0;
    for (self.page_counts[0..size_class.head_count]) |*pages| count += pages.load(.monotonic);
    return count;
}

/// The page's slots are free, but for the first, which is the caller's.
fn assign(self: *Pages, index: u32, class: u8) void {
    const page = &self.table.items[index];
    if (size_class.isHead(class)) {
        // Whoever holds a stale handle may look here: each slot start must be a header.
        for (0..geometry[class].slots) |slot| self.object(refOf(index, class, @intCast(slot))).format();
    }
    self.arena.recordClass(index, class);
    page.class.store(class, .release);
    page.hint.store(0, .monotonic);
    page.draining.store(false, .seq_cst);
    const placement: Placement = .{ .is_placed = true, .retired_count = page.placed().retired_count };
    page.placement.store(@bitCast(placement), .seq_cst);
    _ = self.page_counts[class].fetchAdd(1, .monotonic);
    for (0..geometry[class].words) |at| {
        const first_taken: u64 = if (at == 0) 1 else 0;
        self.wordOf(index, at).store(fullWord(class, at) & ~first_taken, .seq_cst);
    }
}

/// Locked. Stops offering the page's slots. It ends by cancelDrain, or by itself when the last slot is
/// given back.
pub fn beginDrain(self: *Pages, index: u32) void {
    const page = &self.table.items[index];
    page.draining.store(true, .seq_cst);
    page.next_idle = self.draining_first;
    self.draining_first = index;
}

/// Locked. The page serves its class again.
pub fn cancelDrain(self: *Pages, index: u32) void {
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

/// Locked. An empty page waits for readers, then joins the pool. False when it is not quite empty: a
/// slot is taken, or somebody is just about to put the page in a bin.
fn tryRetire(self: *Pages, index: u32, epoch: u64) bool {
    const page = &self.table.items[index];
    const class = page.class.load(.monotonic);
    var free: u32 = 0;
    for (0..geometry[class].words) |at| {
        self.saved[at] = self.wordOf(index, at).swap(0, .seq_cst);
        free += @popCount(self.saved[at]);
    }
    if (free != geometry[class].slots or !withdraw(self, index, class)) {
        for (0..geometry[class].words) |at| _ = self.wordOf(index, at).fetchOr(self.saved[at], .seq_cst);
        return false;
    }
    const placement: Placement = .{ .is_placed = false, .retired_count = page.placed().retired_count +% 1 };
    page.placement.store(@bitCast(placement), .seq_cst);
    _ = self.page_counts[class].fetchSub(1, .monotonic);
    page.class.store(size_class.none, .release);
    self.arena.recordClass(index, size_class.none);
    page.retired_at = epoch;
    page.next_idle = none;
    if (self.retired_last == none) {
        self.retired_first = index;
    } else {
        self.table.items[self.retired_last].next_idle = index;
    }
    self.retired_last = index;
    return true;
}

/// Locked. Takes the page out of its bin, wherever that is; true when it stands in none any more.
fn withdraw(self: *Pages, index: u32, class: u8) bool {
    const page = &self.table.items[index];
    // All its bits are with the caller, so nobody places it anew, except who decided to before.
    if (!page.placed().is_placed) {
        const from: Placement = page.placed();
        const to: Placement = .{ .is_placed = true, .retired_count = from.retired_count };
        return page.placement.cmpxchgStrong(@bitCast(from), @bitCast(to), .seq_cst, .monotonic) == null;
    }
    for (self.bins[0 .. self.shard_mask + 1]) |*row| {
        if (row[class].current.cmpxchgStrong(index, none, .seq_cst, .monotonic) == null) return true;
    }
    for (self.bins[0 .. self.shard_mask + 1]) |*row| {
        if (row[class].offered.withdraw(self.table.items, index)) return true;
    }
    return false;
}

/// Whether some shard takes from this page just now.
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
    if (tryRetire(self, index, epoch)) return true;
    endDrain(self, index);
    self.note(index); // once more at the next reclaim
    return false;
}

/// Locked. Retires the empty pages from which threads take just now; true when there was one.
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

/// Locked. Retires pages that emptied. Retired ones whose grace has passed join the pool: until then a
/// reader that checks a stale handle may still look at the headers of their old class.
pub fn reclaim(self: *Pages, epoch: u64) void {
    var index = self.noted.takeAll();
    while (index != none) {
        const page = &self.table.items[index];
        const next = page.next_noted.load(.monotonic);
        page.is_noted.store(false, .seq_cst);
        const class = page.class.load(.monotonic);
        if (class != size_class.none and !isCurrent(self, index, class)) _ = retireIfEmpty(self, index, epoch);
        index = next;
    }
    var link = &self.draining_first;
    while (link.* != none) {
        const page = &self.table.items[link.*];
        const next = page.next_idle;
        if (tryRetire(self, link.*, epoch)) link.* = next else link = &page.next_idle;
    }
    while (self.retired_first != none) {
        const page = &self.table.items[self.retired_first];
        if (page.retired_at + 2 > epoch) return;
        giveToPool(self, self.retired_first);
        self.retired_first = page.next_idle;
        if (page.next_idle == none) self.retired_last = none;
    }
}

/// True while a page waits for readers: waiting helps.
pub fn hasRetired(self: *const Pages) bool {
    return self.retired_first != none;
}
