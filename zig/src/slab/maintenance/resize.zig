//! Moves uploads before the slab serves, after the cache or its memory has become too small for
//! their positions. No other thread may use the slab, and it must be closed afterward.
//!
//! One upload keeps a whole page in its class, so `pack` gathers the uploads on as few pages as
//! possible. Every slot moves to a slot of the same class. A `Census` therefore tells in advance
//! whether they fit. A copy keeps its generation, so that purges still apply to it, and `Batch`
//! orders the writes so that neither an error nor a host crash loses an upload.

const std = @import("std");
const anonymous_mappings = @import("../../anonymous_mappings.zig");
const size_class = @import("../../size_class.zig");
const object_layout = @import("../../arena/object_layout.zig");
const page_lifecycle = @import("../../arena/page_lifecycle.zig");
const fill = @import("../fill.zig");
const object_registration = @import("../object_registration.zig");
const head_reduction = @import("head_reduction.zig");
const reclaim = @import("reclaim.zig");
const recovery_scan = @import("recovery_scan.zig");
const relocation = @import("relocation.zig");
const Arena = @import("../../arena/arena.zig").Arena;
const Slab = @import("../slab.zig").Slab;
const Location = object_layout.Location;
const Object = object_layout.Object;

pub const Error = error{ NoMemory, NoSpace, System };
const PerClass = [size_class.count]u64;
/// The kinds of slots that are packed.
const Scope = enum { heads, all };

/// Limits of a batch, which is the work that an interruption can undo.
const batch_count_max = 4096;
const batch_bytes_max = 256 << 20;
/// Up to 1/spare_share of a page per class is reserved for the second heads of a batch.
const spare_share = 4;

/// Check that the uploads fit into the pages before `page_end`. Removes no object.
pub fn checkShrink(slab: *Slab, page_end: u32) Error!void {
    try recovery_scan.runOffline(slab, .survey);
    var census: Census = try .take(slab);
    defer census.deinit();
    if (census.end <= page_end or census.canPack(slab, page_end)) return;
    if (sum(&census.needed) > Arena.countDataPages(1, page_end)) return error.NoSpace;
    if (!census.canPack(slab, slab.arena.pageCount())) return error.NoSpace;
}

/// Empty the pages from `page_end` on: move the uploads, and evict the other objects.
pub fn vacate(slab: *Slab, page_end: u32) Error!void {
    try recover(slab);
    for (@min(page_end, slab.arena.usedEnd())..slab.arena.usedEnd()) |page| {
        evictResponses(slab, @intCast(page));
    }
    var census: Census = try .take(slab);
    defer census.deinit();
    if (census.end <= page_end) return;
    if (!census.canPack(slab, page_end)) try pack(slab, slab.arena.pageCount(), .all);
    try pack(slab, page_end, .all);
}

/// Whether uploads are on more than half of the head pages that the memory allows, which would
/// hinder head_reduction.zig. Removes no object.
pub fn areUploadsSpread(slab: *Slab) Error!bool {
    try recovery_scan.runOffline(slab, .survey);
    var census: Census = try .take(slab);
    defer census.deinit();
    const occupied = census.countOccupied(slab, census.end);
    return sum(occupied[0..size_class.head_count]) > slab.arena.headPagesMax() / 2;
}

/// Move the inline bodies of uploads to extents while free pages last, and pack their heads.
pub fn reduceUploadHeads(slab: *Slab) Error!void {
    try recover(slab);
    var batch: Batch = .{};
    var cursor: u64 = 0;
    while (nextUpload(slab, &cursor)) |object| {
        if (!head_reduction.hasMovableBody(slab, object)) continue;
        if (!head_reduction.hasSpaceForCopy(slab)) try batch.commit(slab);
        if (!head_reduction.hasSpaceForCopy(slab)) break;
        // An upload that cannot be copied stays as it is.
        const copy = fill.beginCopy(slab, object, .waits) catch continue;
        head_reduction.copyState(slab, object, copy);
        fill.close(slab);
        try batch.add(slab, object, copy);
    }
    try batch.commit(slab);
    try pack(slab, slab.arena.pageCount(), .heads);
}

/// Recover all objects, and empty the journal, whose records would contradict the copies.
fn recover(slab: *Slab) Error!void {
    try recovery_scan.runOffline(slab, .offline);
    slab.pages.head_budget = .lifted;
    slab.may_evict = false;
    slab.checkpoint();
    try sync(slab);
    slab.journal.reset();
    try sync(slab);
}

fn sync(slab: *Slab) error{System}!void {
    slab.arena.sync() catch slab.journal.has_failed.store(true, .release);
    if (slab.journal.has_failed.load(.acquire)) return error.System;
}

/// The space that the uploads use and need.
const Census = struct {
    /// The slots of uploads on each page.
    counts: anonymous_mappings.Table(u16),
    /// The first page from which on there is no upload.
    end: u32 = 0,
    /// The pages that the uploads need while they are packed.
    needed: PerClass = @splat(0),

    fn take(slab: *Slab) Error!Census {
        var self: Census = .{ .counts = try .initSparse(&slab.failpoint, slab.arena.pageCount()) };
        var used: PerClass = @splat(0);
        // If an extent moves, the head and the table of its object exist twice for a while.
        var doubled: PerClass = @splat(0);
        var cursor: u64 = 0;
        while (nextUpload(slab, &cursor)) |object| {
            var slots: Slots = .of(slab, object);
            while (slots.next(slab)) |location| {
                const class = slab.pages.classOf(location);
                self.counts.items[location.page] += 1;
                self.end = @max(self.end, location.page + 1);
                used[class] += 1;
                if (object.hasExtents() and !slots.is_in_body) doubled[class] += 1;
            }
        }
        for (&self.needed, 0..) |*needed, class| {
            const per_page = size_class.slotCount(@intCast(class));
            const spare = @min(doubled[class], @max(1, per_page / spare_share));
            needed.* = (used[class] + spare + per_page - 1) / per_page;
        }
        return self;
    }

    fn deinit(self: *Census) void {
        self.counts.deinit();
    }

    /// Count the pages before `page_end` that hold part of an upload.
    fn countOccupied(self: *const Census, slab: *Slab, page_end: u32) PerClass {
        var occupied: PerClass = @splat(0);
        for (self.counts.items[0..@min(self.end, page_end)], 0..) |count, page| {
            if (count != 0) occupied[slab.pages.classAt(@intCast(page))] += 1;
        }
        return occupied;
    }

    /// Whether each class can get its pages before `page_end` without waiting for another class.
    fn canPack(self: *const Census, slab: *Slab, page_end: u32) bool {
        var total: u64 = 0;
        const occupied = self.countOccupied(slab, page_end);
        for (occupied, self.needed) |has, needs| total += @max(has, needs);
        return total <= Arena.countDataPages(1, page_end);
    }

    fn isFuller(self: *const Census, page: u32, other: u32) bool {
        const counts = self.counts.items;
        return if (counts[page] == counts[other]) page < other else counts[page] > counts[other];
    }
};

/// Iterator over the slots of an object: its head, its tables, and then its extents.
const Slots = struct {
    head: ?Location,
    table: u32 = 0,
    extents: []const object_layout.Extent = &.{},
    is_in_body: bool = false,

    fn of(slab: *Slab, object: *Object) Slots {
        var self: Slots = .{ .head = slab.locationOf(object) };
        self.table = (slab.extentHeaderIfAny(object) orelse return self).table.load(.monotonic);
        self.extents = slab.extents(object);
        return self;
    }

    fn next(self: *Slots, slab: *Slab) ?Location {
        if (self.head) |head| {
            self.head = null;
            return head;
        }
        if (self.table != 0) {
            defer self.table = slab.tableAt(self.table).previous;
            return .ofGranule(self.table);
        }
        if (self.extents.len == 0) return null;
        self.is_in_body = true;
        defer self.extents = self.extents[1..];
        return self.extents[0].location();
    }
};

/// Gather the uploads on the fewest pages before `page_end`. Later pages stay out of use.
fn pack(slab: *Slab, page_end: u32, scope: Scope) Error!void {
    reclaim.collectPages(slab);
    page_lifecycle.excludeFrom(&slab.pages, page_end);
    var batch: Batch = .{ .new_pages = try choosePages(slab, page_end, scope) };
    var cursor: u64 = 0;
    while (nextUpload(slab, &cursor)) |object| {
        var slots: Slots = .of(slab, object);
        while (slots.next(slab)) |location| {
            if (!isExcluded(slab, location)) continue;
            try batch.add(slab, object, try copyUpload(slab, &batch, object));
            break;
        }
    }
    try batch.commit(slab);
    page_lifecycle.includeBefore(&slab.pages, page_end);
    reclaim.collectPages(slab);
}

/// Reserve the pages with the most uploads for them, and exclude all others from allocation.
/// Returns how many more pages each class needs, which the pool then has.
fn choosePages(slab: *Slab, page_end: u32, scope: Scope) Error!PerClass {
    var census: Census = try .take(slab);
    defer census.deinit();
    const class_end = if (scope == .all) size_class.count else size_class.head_count;
    var missing = census.needed;
    @memset(missing[class_end..], 0);
    const pool_count = &slab.pages.pool_count;
    const has_spare_pages = pool_count.load(.monotonic) >= sum(&missing);

    const page_count = @min(page_end, slab.arena.usedEnd());
    var order = try anonymous_mappings.Table(u32).init(&slab.failpoint, page_count);
    defer order.deinit();
    for (order.items, 0..) |*page, index| page.* = @intCast(index);
    std.sort.heap(u32, order.items, @as(*const Census, &census), Census.isFuller);

    for (order.items) |page| {
        const class = slab.pages.classAt(page);
        const count = census.counts.items[page];
        if (class == size_class.none) continue;
        // These pages come last, when `missing` is final.
        if (count == 0 and pool_count.load(.monotonic) < sum(&missing)) {
            slab.pages.beginDrain(page);
            evictResponses(slab, page);
            reclaim.collectPages(slab);
            continue;
        }
        if (class >= class_end) continue;
        const taken = size_class.slotCount(class) - slab.pages.freeCount(page, class);
        if (count == 0 or missing[class] == 0 or (has_spare_pages and taken > count)) {
            page_lifecycle.exclude(&slab.pages, page);
        } else {
            missing[class] -= 1;
            evictResponses(slab, page);
        }
    }
    reclaim.collectPages(slab);
    return missing;
}

fn isExcluded(slab: *Slab, location: Location) bool {
    return slab.pages.table.items[location.page].draining.load(.monotonic);
}

/// Return a pinned copy, which takes over the extents that need not move. Checksums are copied with
/// the data, so corruption is still detected later.
fn copyUpload(slab: *Slab, batch: *Batch, object: *Object) Error!*Object {
    const copy = relocation.copyHead(slab, object, try batch.allocate(slab, object.size_class));
    slab.pinsOf(copy).openPinned();
    const old_table = (slab.extentHeaderIfAny(object) orelse return copy).table.load(.monotonic);
    const table = if (old_table == 0)
        null
    else
        try batch.allocate(slab, slab.pages.classOf(.ofGranule(old_table)));
    for (relocation.copyTable(slab, object, copy, table)) |*extent| {
        const from = extent.location();
        if (isExcluded(slab, from)) {
            const to = try batch.allocate(slab, slab.pages.classOf(from));
            const file, const bytes = .{ &slab.arena.residency.file, reclaim.bytesOf(slab, from) };
            if (!file.read(from.offset(), bytes.len)) return error.System;
            if (!file.write(to.offset(), bytes)) return error.System;
            file.unmap(from.offset(), bytes.len);
            relocation.copyChecksums(slab, from, to);
            extent.granule = to.granule();
        }
        reclaim.ownerOf(slab, extent.location()).store(slab.refOf(copy), .release);
    }
    return copy;
}

/// Copies that replace their originals together, so that they share the syncs.
const Batch = struct {
    moves: [batch_count_max]struct { from: *Object, to: *Object } = undefined,
    count: u32 = 0,
    bytes: u64 = 0,
    /// The pages of the pool that are reserved for each class.
    new_pages: PerClass = @splat(0),

    fn allocate(self: *Batch, slab: *Slab, class: u8) Error!Location {
        if (slab.pages.tryAllocate(class)) |location| return location;
        // The originals hold the spare slots.
        if (self.new_pages[class] == 0) try self.commit(slab);
        self.new_pages[class] -|= 1;
        return reclaim.allocate(slab, class, .waits) catch {
            const error_count = slab.arena.residency.counters.disk_errors.load(.monotonic);
            return if (error_count == 0) error.NoSpace else error.System;
        };
    }

    fn add(self: *Batch, slab: *Slab, object: *Object, copy: *Object) Error!void {
        self.moves[self.count] = .{ .from = object, .to = copy };
        self.count += 1;
        self.bytes += copy.filled();
        if (self.count == batch_count_max or self.bytes >= batch_bytes_max) try self.commit(slab);
    }

    /// Recovery takes either of two valid heads without reading its body. So a body is durable
    /// before its head is valid, that head before the original is invalid, and the invalidation
    /// before the original's slots are reused.
    fn commit(self: *Batch, slab: *Slab) Error!void {
        if (self.count == 0) return;
        const moves = self.moves[0..self.count];
        try sync(slab);
        slab.lock();
        for (moves) |move| relocation.commitCopy(slab, move.from, move.to);
        slab.unlock();
        try sync(slab);
        for (moves) |move| {
            slab.lock();
            defer slab.unlock();
            _ = object_registration.put(slab, move.to);
            slab.unpin(move.to);
        }
        try sync(slab);
        reclaim.collectPages(slab);
        self.count = 0;
        self.bytes = 0;
    }
};

/// Return the next upload. It needs no pin, because nothing else removes objects.
fn nextUpload(slab: *Slab, cursor: *u64) ?*Object {
    while (object_registration.scan(slab, cursor)) |object| {
        slab.unpin(object);
        if (object.isUpload()) return object;
    }
    return null;
}

/// Evict the objects that have a slot on a page, except for uploads.
fn evictResponses(slab: *Slab, page: u32) void {
    const class = slab.pages.classAt(page);
    if (class == size_class.none) return;
    slab.lock();
    defer slab.unlock();
    for (0..size_class.slotCount(class)) |slot| {
        const object = reclaim.occupant(slab, page, class, @intCast(slot)) orelse continue;
        if (object.isIndexed() and !object.isUpload()) reclaim.evict(slab, object);
    }
}

fn sum(counts: []const u64) u64 {
    var total: u64 = 0;
    for (counts) |count| total += count;
    return total;
}
