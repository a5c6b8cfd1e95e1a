//! Residency checks and disk reads for ranges of an object's body.
//!
//! This file maps body ranges to the arena ranges that disk/residency.zig tracks. Heads and inline
//! bodies are always in memory. The caller must have pinned the object or found it in the current
//! epoch. Ranges run from `first` up to, but not including, `end`.
const std = @import("std");
const residency_bitmap = @import("../disk/residency_bitmap.zig");
const direct_io = @import("../disk/direct_io.zig");
const Slab = @import("slab.zig").Slab;
const Object = @import("../arena/object_layout.zig").Object;

/// Iterator over the filled, contiguous chunks of a body range. Empty if the body is always
/// resident.
const Runs = struct {
    slab: *Slab,
    object: *Object,
    at: u64,
    end: u64,

    fn of(slab: *Slab, object: *Object, first: u64, end: u64) Runs {
        const is_certain = !object.hasExtents() or !slab.arena.residency.hasFile();
        return .{
            .slab = slab,
            .object = object,
            .at = first,
            .end = if (is_certain) first else end,
        };
    }

    fn next(self: *Runs) ?[]const u8 {
        if (self.at >= self.end) return null;
        const chunk = self.slab.chunkAt(self.object, self.at);
        if (chunk.len == 0) return null;
        const run = chunk[0..@intCast(@min(chunk.len, self.end - self.at))];
        self.at += run.len;
        return run;
    }
};

/// Return the offset of the first byte in the range that must be read from disk or verified, or
/// null.
pub inline fn findAbsent(slab: *Slab, object: *Object, first: u64, end: u64) ?u64 {
    var runs = Runs.of(slab, object, first, end);
    while (runs.next()) |run| {
        const ready = slab.arena.residency.readyLength(run);
        if (ready < run.len) return runs.at - run.len + ready;
    }
    return null;
}

pub fn isInMemory(slab: *Slab, object: *Object) bool {
    return findAbsent(slab, object, 0, object.filled()) == null;
}

/// Return a copy of a complete body, or null if that would block or memory is exhausted.
pub fn copyBody(slab: *Slab, object: *Object, allocator: std.mem.Allocator) ?[]u8 {
    if (object.state() != .live or !isInMemory(slab, object)) return null;
    const copy = allocator.alloc(u8, object.filled()) catch return null;
    var at: usize = 0;
    while (at < copy.len) {
        const chunk = slab.chunkAt(object, at);
        if (chunk.len == 0) {
            allocator.free(copy);
            return null;
        }
        @memcpy(copy[at..][0..chunk.len], chunk);
        at += chunk.len;
    }
    return copy;
}

/// Whether the entire body can be read without blocking, even if it is not verified.
pub fn isResident(slab: *Slab, object: *Object) bool {
    var runs = Runs.of(slab, object, 0, object.filled());
    while (runs.next()) |run| {
        if (!slab.arena.residency.isResident(run)) return false;
    }
    return true;
}

/// Record that a range is being served. An object's first request does not count as reuse.
pub inline fn recordAccess(
    slab: *Slab,
    object: *Object,
    first: u64,
    end: u64,
    is_loading: bool,
) void {
    if (!slab.arena.residency.is_memory_limited or slab.usageOf(object).recent().hits == 0) {
        return;
    }
    var runs = Runs.of(slab, object, first, end);
    while (runs.next()) |run| slab.arena.residency.recordAccess(run, is_loading);
}

/// Queue reads for the nonresident parts of a range.
pub fn request(slab: *Slab, object: *Object, first: u64, end: u64) void {
    var runs = Runs.of(slab, object, first, end);
    while (runs.next()) |run| slab.arena.residency.request(run);
}

/// Queue a direct read of a nonempty range of a complete body, and return the buffer, which the
/// caller must release. Returns null if the range is too large or partly resident, or if no buffer
/// is free.
pub fn requestDirect(slab: *Slab, object: *Object, first: u64, end: u64) ?*direct_io.DirectBuffer {
    const residency = &slab.arena.residency;
    var at = std.mem.alignBackward(u64, first, residency_bitmap.bytes);
    const last = std.mem.alignForward(u64, end, residency_bitmap.bytes);
    if (last - at > direct_io.buffer_bytes) return null;
    const direct_buffer = residency.direct_buffers.take() orelse return null;
    direct_buffer.first = at;
    while (at < last) : (direct_buffer.part_count += 1) {
        const extent = slab.extentAt(object, at);
        const length = @min(extent.len, last - at);
        if (direct_buffer.part_count == direct_io.parts_max or
            !residency.isAbsent(extent[0..length]))
        {
            residency.direct_buffers.leave(direct_buffer);
            return null;
        }
        direct_buffer.parts[direct_buffer.part_count] = .{
            .offset = residency.offsetOf(extent),
            .length = length,
        };
        at += length;
    }
    residency.requestDirect(direct_buffer);
    return direct_buffer;
}

/// Load a range into memory, blocking. Returns false on a disk error or corrupt data.
pub fn load(slab: *Slab, object: *Object, first: u64, end: u64) bool {
    var runs = Runs.of(slab, object, first, end);
    while (runs.next()) |run| {
        if (!slab.arena.residency.load(run)) return false;
    }
    return true;
}
