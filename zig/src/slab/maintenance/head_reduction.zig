//! Brings the heads back within their memory budget while the slab is serving, after the cache has
//! outgrown its memory or the memory was reduced.
//!
//! Only responses are moved or evicted here. resize.zig has already packed the uploads. A copy
//! keeps its generation, so that purges still apply to it. The steps have the same order as in
//! relocation.zig, which leaves one valid copy if the process dies.

const size_class = @import("../../size_class.zig");
const object_layout = @import("../../arena/object_layout.zig");
const slot_allocator = @import("../../arena/slot_allocator.zig");
const checksum = @import("../checksum.zig");
const fill = @import("../fill.zig");
const object_registration = @import("../object_registration.zig");
const revalidation_rounds = @import("../revalidation_rounds.zig");
const corruption_check = @import("corruption_check.zig");
const reclaim = @import("reclaim.zig");
const relocation = @import("relocation.zig");
const Slab = @import("../slab.zig").Slab;
const Object = object_layout.Object;

/// Free pages that one small object can need: for its head and for two extents.
const pages_per_copy = 3;

/// Whether an object has an inline body that a copy would store in extents.
pub fn hasMovableBody(slab: *Slab, object: *const Object) bool {
    return !object.hasExtents() and !fill.isInline(slab, 0, object.filled());
}

/// Whether an inline body can be copied without evicting.
pub fn hasSpaceForCopy(slab: *const Slab) bool {
    return slab.pages.pool_count.load(.monotonic) >= pages_per_copy;
}

/// The result of one step.
const Progress = enum { advanced, waiting, finished };

/// Moves inline bodies to extents, the largest first, until the heads are well within their budget
/// or no free page is left. Heads that still exceed it stay until new bodies need their memory.
/// This runs on the maintenance thread while the slab is serving.
pub const HeadReduction = struct {
    class: u8 = size_class.head_count - 1,
    /// The number of the next head page.
    number: u32 = 1,
    /// The count of bytes written to disk at which the next head page is evicted.
    due_bytes: u64 = 0,
    /// Whether this pass has skipped a page that was in use.
    has_skipped: bool = false,

    /// Process at most one page. Returns false if there is nothing to do now.
    pub fn step(self: *HeadReduction, slab: *Slab) bool {
        const budget = slab.pages.head_budget;
        if (budget == .kept or !slab.arena.probe.isWritable()) return false;
        const progress =
            if (budget == .lifted) self.rewriteNextPage(slab) else self.evictNextPage(slab);
        switch (progress) {
            .waiting => return false,
            .advanced => self.number += 1,
            .finished => {
                self.* = .{ .due_bytes = countWritten(slab) + size_class.page_bytes };
                slab.lock();
                defer slab.unlock();
                slab.pages.head_budget = if (budget == .lifted) .exceeded else .kept;
            },
        }
        reclaim.collectPages(slab);
        return true;
    }

    fn countWritten(slab: *const Slab) u64 {
        return slab.arena.residency.counters.disk_written_bytes.load(.monotonic);
    }

    /// Evict the objects of one page, unless an upload or a reader would keep it in use.
    fn evictNextPage(self: *HeadReduction, slab: *Slab) Progress {
        const count = slab.pages.headPageCount();
        if (count <= slab.arena.headPagesMax()) return .finished;
        const fits_in_memory = count <= slab.memory_pages;
        if (fits_in_memory and countWritten(slab) < self.due_bytes) return .waiting;
        const page = self.findPage(slab) orelse {
            if (!self.has_skipped) return .finished;
            self.* = .{ .due_bytes = self.due_bytes };
            return .waiting;
        };
        slab.lock();
        defer slab.unlock();
        if (slab.pages.classAt(page) != self.class) return .advanced;
        for (0..size_class.slotCount(self.class)) |slot| {
            const object = reclaim.occupant(slab, page, self.class, @intCast(slot)).?;
            if (object.isIndexed() and object.isUpload()) return .advanced;
        }
        _ = slab.pages.emptyMagazines();
        if (!relocation.evictPage(slab, page)) {
            self.has_skipped = true;
        } else if (fits_in_memory) {
            self.due_bytes += size_class.page_bytes;
        }
        return .advanced;
    }

    fn rewriteNextPage(self: *HeadReduction, slab: *Slab) Progress {
        const page = self.findPage(slab) orelse return .finished;
        if (fill.isInline(slab, 0, size_class.slotBytes(self.class))) return .finished;
        for (0..size_class.slotCount(self.class)) |slot| {
            const object = self.pin(slab, page, @intCast(slot)) orelse continue;
            defer slab.unpin(object);
            if (!fill.areHeadsCrowded(slab)) return .finished;
            if (object.isUpload() or !hasMovableBody(slab, object)) continue;
            if (!hasSpaceForCopy(slab)) return .finished;
            rewrite(slab, object) catch |reason| {
                return if (reason == error.Busy) .waiting else .finished;
            };
        }
        return .advanced;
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
fn rewrite(slab: *Slab, object: *Object) !void {
    slab.arena.probe.awaitThaw();
    const copy = fill.beginCopy(slab, object, .waits) catch |reason| {
        if (reason != error.Corrupt) return reason;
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
    copyState(slab, object, copy);
    relocation.commitCopy(slab, object, copy);
    _ = object_registration.put(slab, copy);
    fill.close(slab);
    slab.unpin(copy);
    slab.counters.objects_relocated.add(1);
    slab.counters.relocated_bytes.add(copy.headLength() + copy.filled());
}

/// Copy the state that `fill.beginCopy` omits, or that may have changed since.
pub fn copyState(slab: *Slab, object: *Object, copy: *Object) void {
    relocation.copyFreshness(object, copy);
    revalidation_rounds.copyMark(slab, object, copy);
    copy.setRetained(object.isRetained());
    copy.frequency = object.frequency;
    copy.setHistory(object.history());
}
