//! Detaches a slab from its cache file, so that another process can open the file while this one
//! finishes its responses.
//!
//! The objects that are pinned are copied to anonymous memory, which then replaces the mapping at
//! the same address. Pointers and handles to them stay valid, and fills in progress continue in the
//! copy. The rest of the arena reads as zeros. From then on the slab finds nothing, allocates
//! nothing and frees nothing, so it never follows a link to an object that was not copied.
//!
//! The file is not synced. It is left as a process crash would leave it, which the recovery scan
//! handles without losing objects.

const std = @import("std");
const anonymous_mappings = @import("../anonymous_mappings.zig");
const size_class = @import("../size_class.zig");
const body_disk_reads = @import("body_disk_reads.zig");
const deferred_removals = @import("deferred_removals.zig");
const maintenance_thread = @import("maintenance/thread.zig");
const object_layout = @import("../arena/object_layout.zig");
const slot_allocator = @import("../arena/slot_allocator.zig");
const reclaim = @import("maintenance/reclaim.zig");
const Index = @import("index.zig").Index;
const Slab = @import("slab.zig").Slab;
const Object = object_layout.Object;

pub const Report = extern struct {
    /// Pinned objects that remain readable, and the memory that their bodies may take.
    objects: u64 = 0,
    bytes: u64 = 0,
    /// Pinned objects whose body was not copied. They are marked as damaged, so that their readers
    /// fail instead of reading zeros.
    dropped: u64 = 0,
};

/// Detach the slab, copying at most `bytes_max` of bodies. No other thread may use the slab during
/// the call. After error.NoMemory, it may only be closed.
pub fn detach(slab: *Slab, bytes_max: u64) error{ WrongState, NoMemory }!Report {
    // A slab that was opened on a read-only file system has nothing to release.
    if (!slab.arena.isFile()) {
        return if (slab.arena.probe.peek() == .read_only) .{} else error.WrongState;
    }
    var index = try Index.init(&slab.failpoint, slab.arena.bytes.len);
    errdefer index.deinit();
    var copier: Copier = .{
        .slab = slab,
        .bytes_max = bytes_max,
        .target = try anonymous_mappings.mapSparse(&slab.failpoint, slab.arena.bytes.len),
    };
    errdefer anonymous_mappings.unmap(copier.target);
    // With huge pages, each copied header would take 2 MiB.
    _ = std.c.madvise(copier.target.ptr, copier.target.len, std.c.MADV.NOHUGEPAGE);
    _ = std.c.madvise(copier.target.ptr, copier.target.len, std.c.MADV.DONTDUMP);
    maintenance_thread.stop(slab);
    slab.maintenance.scrub_bytes_per_s = 0;
    slab.arena.residency.io_threads.finish(&slab.arena.residency);
    deferred_removals.apply(slab);
    copier.copyPinned();
    // An interrupted recovery scan does not count as a failed attempt.
    slab.arena.block.attempts = 0;
    slab.arena.heartbeat(slab.generation.load(.monotonic));
    try slab.arena.replaceMapping(copier.target);
    slab.journal.detach();
    slab.index.deinit();
    slab.index = index;
    slab.retired = .{};
    slab.is_detached = true;
    return copier.report;
}

const Copier = struct {
    slab: *Slab,
    target: anonymous_mappings.Region,
    bytes_max: u64,
    report: Report = .{},

    fn copyPinned(self: *Copier) void {
        const pages = &self.slab.pages;
        for (1..pages.heads.end()) |number| {
            const index = pages.heads.pageAt(number);
            const class = pages.classAt(index);
            if (class >= size_class.head_count) continue;
            for (0..size_class.slotCount(class)) |slot| {
                if (!pages.isTaken(index, @intCast(slot))) continue;
                const object =
                    pages.objectAt(slot_allocator.locate(index, class, @intCast(slot)));
                if (self.slab.pinsOf(object).count() != 0 and object.state() != .free) {
                    self.copyObject(object);
                }
            }
        }
    }

    fn copyObject(self: *Copier, object: *Object) void {
        // A quarantined object with an undamaged body has a corrupt header.
        const is_header_intact = !object.isQuarantined() or object.isDamaged();
        const is_readable = is_header_intact and (!object.hasExtents() or self.copyExtents(object));
        const copy: *Object = @ptrCast(@alignCast(self.copyBytes(
            reclaim.bytesOf(self.slab, self.slab.locationOf(object)),
        )));
        _ = copy.marks.fetchAnd(~object_layout.mark_indexed, .monotonic);
        if (is_readable) {
            self.report.objects += 1;
        } else {
            copy.markDamaged();
            self.report.dropped += 1;
        }
    }

    /// Copy an object's extent table and body. Returns false if the body is over the limit or
    /// unreadable.
    fn copyExtents(self: *Copier, object: *Object) bool {
        const slab = self.slab;
        const table = slab.extentHeader(object).table.load(.monotonic);
        if (table != 0) _ = self.copyBytes(reclaim.bytesOf(slab, .ofGranule(table)));
        // A fill goes on to use the space that it has reserved.
        const extents = slab.extents(object);
        const reserved = if (extents.len == 0)
            0
        else
            @as(u64, extents[extents.len - 1].end) * object_layout.unit_bytes;
        if (object.isDamaged() or reserved > self.bytes_max - self.report.bytes) return false;
        self.report.bytes += reserved;
        var at: u64 = 0;
        while (at < object.filled()) {
            const chunk = slab.chunkAt(object, at);
            if (!body_disk_reads.load(slab, object, at, at + chunk.len)) return false;
            _ = self.copyBytes(chunk);
            at += chunk.len;
        }
        return true;
    }

    /// Copy a range of the arena to the same offset in the target, and return its address there.
    fn copyBytes(self: *Copier, bytes: []const u8) [*]u8 {
        const offset = @intFromPtr(bytes.ptr) - @intFromPtr(self.slab.arena.bytes.ptr);
        const to = self.target[offset..][0..bytes.len];
        @memcpy(to, bytes);
        return to.ptr;
    }
};
