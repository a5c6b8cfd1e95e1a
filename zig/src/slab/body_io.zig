//! Bodies that may be on the disk: which of their bytes can be read at once, and how the others come.
//!
//! Owns: the way from a part of a body to the bytes of the arena that disk/residency.zig knows. Never: heads, and the
//! bodies that lie in them: those are always in memory. The caller has the object pinned, or found it in this epoch.
const std = @import("std");
const granules = @import("../disk/residency_bitmap.zig");
const passages = @import("../disk/direct_io.zig");
const Slab = @import("slab.zig").Slab;
const Object = @import("../arena/object.zig").Object;

/// The runs of a part of a body, as far as it is filled; none where it is in memory for certain.
const Runs = struct {
    slab: *Slab,
    object: *Object,
    at: u64,
    end: u64,

    fn of(slab: *Slab, object: *Object, first: u64, end: u64) Runs {
        const is_certain = !object.hasExtents() or !slab.arena.residency.hasFile();
        return .{ .slab = slab, .object = object, .at = first, .end = if (is_certain) first else end };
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

/// The first of the bytes from `first` up to `end` that is not in memory; null: all are.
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

/// These bytes are given to somebody. The first client of an object is no sign that there will be another one.
pub inline fn noteUse(slab: *Slab, object: *Object, first: u64, end: u64, is_loading: bool) void {
    if (!slab.arena.residency.is_scarce or object.hits.load(.monotonic) == 0) return;
    var runs = Runs.of(slab, object, first, end);
    while (runs.next()) |run| slab.arena.residency.noteUse(run, is_loading);
}

/// Loaders bring what is missing of them.
pub fn ask(slab: *Slab, object: *Object, first: u64, end: u64) void {
    var runs = Runs.of(slab, object, first, end);
    while (runs.next()) |run| slab.arena.residency.ask(run);
}

/// Instead of `ask`, for bytes of a complete body, 1 or more: a loader reads them into a passage, which is the caller's.
/// Null: they are too many, some are in memory, or no passage is free.
pub fn askThrough(slab: *Slab, object: *Object, first: u64, end: u64) ?*passages.Passage {
    const residency = &slab.arena.residency;
    var at = std.mem.alignBackward(u64, first, granules.bytes);
    const last = std.mem.alignForward(u64, end, granules.bytes);
    if (last - at > passages.buffer_bytes) return null;
    const passage = residency.passages.take() orelse return null;
    passage.first = at;
    while (at < last) : (passage.part_count += 1) {
        const extent = slab.extentAt(object, at);
        const length = @min(extent.len, last - at);
        if (passage.part_count == passages.parts_max or !residency.isAbsent(extent[0..length])) {
            residency.passages.leave(passage);
            return null;
        }
        passage.parts[passage.part_count] = .{ .offset = residency.offsetOf(extent), .length = length };
        at += length;
    }
    residency.askThrough(passage);
    return passage;
}

/// Waits until they are in memory. False: the disk cannot read them.
pub fn load(slab: *Slab, object: *Object, first: u64, end: u64) bool {
    var runs = Runs.of(slab, object, first, end);
    while (runs.next()) |run| if (!slab.arena.residency.load(run)) return false;
    return true;
}
