//! Moves objects after the size of the cache or of its memory has changed.
//!
//! Growing only extends the file (arena/arena.zig). If the file then no longer fits in memory, the
//! heads may exceed their budget, and `HeadReduction` moves their bodies to extents. Before a file
//! shrinks, `vacate` empties the part that is cut off.
//!
//! Both store an object again under its old generation, so that purges still apply to it. The steps
//! have the same order as in relocation.zig, which leaves one valid copy if the process dies.

const size_class = @import("../../size_class.zig");
const object_layout = @import("../../arena/object_layout.zig");
const page_lifecycle = @import("../../arena/page_lifecycle.zig");
const slot_allocator = @import("../../arena/slot_allocator.zig");
const checksum = @import("../checksum.zig");
const fill = @import("../fill.zig");
const object_registration = @import("../object_registration.zig");
const revalidation_rounds = @import("../revalidation_rounds.zig");
const corruption_check = @import("corruption_check.zig");
const eviction = @import("eviction.zig");
const reclaim = @import("reclaim.zig");
const relocation = @import("relocation.zig");
const Slab = @import("../slab.zig").Slab;
const Object = object_layout.Object;

/// Free pages that one small object can need: for its head and for two extents.
const pages_per_copy = 3;

/// Empty the pages from `page_end` on: move the uploads, and evict the other objects. No other
/// thread may use the slab, and it must be closed afterward. An error loses no upload.
pub fn vacate(slab: *Slab, page_end: u32) error{ NoSpace, System }!void {
    if (!haveUploadsSpace(slab, page_end)) return error.NoSpace;
    collectPages(slab);
    page_lifecycle.excludeFrom(&slab.pages, page_end);
    slab.pages.head_budget = .lifted;
    slab.may_evict = false;
    var cursor: u64 = 0;
    var victims: u64 = 0;
    while (object_registration.scan(slab, &cursor)) |object| {
        defer slab.unpin(object);
        if (!object.isUpload() and reaches(slab, object, page_end)) evict(slab, object);
    }
    cursor = 0;
    while (object_registration.scan(slab, &cursor)) |object| {
        defer slab.unpin(object);
        while (object.isIndexed() and reaches(slab, object, page_end)) {
            rewrite(slab, object) catch {
                if (!slab.arena.residency.isWritable()) return error.System;
                if (!evictResponses(slab, &victims, object.filled() / 4)) return error.NoSpace;
            };
        }
        if (slab.journal.is_checkpoint_due.load(.acquire)) slab.checkpoint();
    }
}

/// Whether no upload has to move, or all of them fill at most 3/4 of the remaining pages. The rest
/// allows for partly used pages, and for the two copies of the upload that is moving.
fn haveUploadsSpace(slab: *Slab, page_end: u32) bool {
    var bytes: u64 = 0;
    var must_move = false;
    var cursor: u64 = 0;
    while (object_registration.scan(slab, &cursor)) |object| {
        defer slab.unpin(object);
        if (!object.isUpload()) continue;
        bytes += eviction.footprint(slab, object);
        must_move = must_move or reaches(slab, object, page_end);
    }
    return !must_move or bytes <= page_end * size_class.page_bytes / 4 * 3;
}

/// Whether any slot of an object is on the page `first` or a later one.
fn reaches(slab: *Slab, object: *Object, first: u32) bool {
    if (slab.locationOf(object).page >= first) return true;
    const header = slab.extentHeaderIfAny(object) orelse return false;
    for (slab.extents(object)) |extent| {
        if (extent.location().page >= first) return true;
    }
    var table = header.table.load(.monotonic);
    while (table != 0) : (table = slab.tableAt(table).previous) {
        if (object_layout.Location.ofGranule(table).page >= first) return true;
    }
    return false;
}

/// Evict a page more than `bytes` of objects other than uploads. Returns false if none is left.
fn evictResponses(slab: *Slab, cursor: *u64, bytes: u64) bool {
    var freed: u64 = 0;
    while (freed < bytes + size_class.page_bytes) {
        const object = object_registration.scan(slab, cursor) orelse break;
        defer slab.unpin(object);
        if (object.isUpload()) continue;
        freed += eviction.footprint(slab, object);
        evict(slab, object);
    }
    return freed != 0;
}

fn evict(slab: *Slab, object: *Object) void {
    slab.arena.probe.awaitThaw();
    slab.lock();
    defer slab.unlock();
    if (object.isIndexed()) reclaim.evict(slab, object);
}

/// Return the pages that have become empty to the pool, unless a reader delays that.
fn collectPages(slab: *Slab) void {
    slab.arena.probe.awaitThaw();
    slab.lock();
    defer slab.unlock();
    _ = reclaim.reclaim(slab, slab.retired.pinned.count);
    _ = slab.pages.emptyMagazines();
    _ = slab.pages.retireIdle(slab.epochs.now());
    for (0..2) |_| _ = reclaim.reclaim(slab, 0);
}

/// Moves inline bodies to extents, the largest first, until the heads are well within their budget
/// or no free page is left. Heads that still exceed it stay until new bodies need their memory.
/// This runs on the maintenance thread while the slab is serving.
pub const HeadReduction = struct {
    class: u8 = size_class.head_count - 1,
    /// The number of the next head page.
    number: u32 = 1,
    /// The count of bytes written to disk at which the next head page is evicted.
    due_bytes: u64 = 0,

    /// Process at most one page. Returns false if there is nothing to do now.
    pub fn step(self: *HeadReduction, slab: *Slab) bool {
        const pages = &slab.pages;
        if (pages.head_budget == .kept or !slab.arena.probe.isWritable()) return false;
        const written_bytes = &slab.arena.residency.counters.disk_written_bytes;
        if (pages.head_budget == .lifted) {
            const reason = if (self.rewriteNextPage(slab)) return true else |reason| reason;
            if (reason == error.Busy) return false;
            self.* = .{ .due_bytes = written_bytes.load(.monotonic) + size_class.page_bytes };
        } else if (pages.headPageCount() > slab.arena.headPagesMax()) {
            if (written_bytes.load(.monotonic) < self.due_bytes) return false;
            if (self.evictNextPage(slab)) return true;
        }
        slab.lock();
        defer slab.unlock();
        pages.head_budget = if (pages.head_budget == .lifted) .exceeded else .kept;
        return true;
    }

    /// Evict the objects of one page, except for uploads. Returns false if no page is left.
    fn evictNextPage(self: *HeadReduction, slab: *Slab) bool {
        const page = self.findPage(slab) orelse return false;
        for (0..size_class.slotCount(self.class)) |slot| {
            const object = self.pin(slab, page, @intCast(slot)) orelse continue;
            defer slab.unpin(object);
            if (!object.isUpload()) evict(slab, object);
        }
        self.number += 1;
        self.due_bytes += size_class.page_bytes;
        collectPages(slab);
        return true;
    }

    fn rewriteNextPage(self: *HeadReduction, slab: *Slab) error{ Busy, NoSpace, Finished }!void {
        const page = self.findPage(slab) orelse return error.Finished;
        if (fill.isInline(slab, 0, size_class.slotBytes(self.class))) return error.Finished;
        for (0..size_class.slotCount(self.class)) |slot| {
            const object = self.pin(slab, page, @intCast(slot)) orelse continue;
            defer slab.unpin(object);
            if (!fill.areHeadsCrowded(slab)) return error.Finished;
            if (object.hasExtents() or fill.isInline(slab, 0, object.filled())) continue;
            if (slab.pages.pool_count.load(.monotonic) < pages_per_copy) return error.NoSpace;
            try rewrite(slab, object);
        }
        self.number += 1;
        collectPages(slab);
    }

    fn findPage(self: *HeadReduction, slab: *Slab) ?u32 {
        while (true) {
            while (self.number < slab.pages.heads.end()) : (self.number += 1) {
                const page = slab.pages.heads.pageAt(self.number);
                if (slab.pages.classAt(page) == self.class) return page;
            }
            if (self.class == 0) return null;
            self.class -= 1;
            self.number = 1;
        }
    }

    fn pin(self: *const HeadReduction, slab: *Slab, page: u32, slot: u32) ?*Object {
        const ticket = slab.epochs.enterGuest();
        defer slab.epochs.leaveGuest(ticket);
        if (slab.pages.classAt(page) != self.class) return null;
        const object = slab.pages.objectAt(slot_allocator.locate(page, self.class, slot));
        return object_registration.tryPinIndexed(slab, object);
    }
};

/// Replace a pinned object with a copy in new slots, or remove it if it is corrupt. Blocking. Fails
/// with error.Busy during a purge sweep, which could miss the copy.
fn rewrite(slab: *Slab, object: *Object) error{ Busy, NoSpace }!void {
    slab.arena.probe.awaitThaw();
    const copy = fill.beginCopy(slab, object, .waits) catch |reason| {
        if (reason != error.Corrupt) return error.NoSpace;
        return corruption_check.removeCorruptBody(slab, object);
    };
    slab.arena.probe.awaitThaw();
    slab.lock();
    defer slab.unlock();
    errdefer fill.markDead(slab, copy);
    if (slab.mover.walks != 0) return error.Busy;
    // A delete on a frozen file system removes only the index entry.
    if (slab.index.findRef(object.hash, slab.refOf(object)) == null) {
        return fill.markDead(slab, copy);
    }
    // The new checksum must not hide existing corruption.
    if (!checksum.isHeaderIntact(slab, object, slab.pages.classOf(slab.locationOf(object)))) {
        corruption_check.removeCorruptHeader(slab, object);
        return fill.markDead(slab, copy);
    }
    relocation.copyFreshness(object, copy);
    revalidation_rounds.copyMark(slab, object, copy);
    copy.setRetained(object.isRetained());
    copy.frequency = object.frequency;
    relocation.commitCopy(slab, object, copy);
    _ = object_registration.put(slab, copy);
    fill.close(slab);
    slab.unpin(copy);
    slab.counters.objects_relocated.add(1);
    slab.counters.relocated_bytes.add(copy.headLength() + copy.filled());
}
