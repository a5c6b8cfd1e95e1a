//! Deletes and aborted fills that wait for a frozen file system (disk/write_probe.zig).
//!
//! Both write to the cache file, and their callers can neither wait nor skip them. They are queued
//! here and applied after the thaw. A deleted object leaves the index immediately, because the
//! index is not in the file. If the queue is full, the caller writes to the file and blocks.
const std = @import("std");
const assert = std.debug.assert;
const Atomic = std.atomic.Value;
const object_registration = @import("object_registration.zig");
const fill = @import("fill.zig");
const Slab = @import("slab.zig").Slab;
const Object = @import("../arena/object_layout.zig").Object;

const count_max = 4096;

/// The objects are pinned while they are queued.
const Removal = union(enum) {
    abort: *Object,
    delete: struct { hash: u64, object: ?*Object },
};

/// Changed under the slab lock.
pub const Queue = struct {
    items: [count_max]Removal = undefined,
    count: Atomic(u32) = .init(0),

    pub fn isEmpty(self: *const Queue) bool {
        return self.count.load(.acquire) == 0;
    }

    fn push(self: *Queue, removal: Removal) void {
        self.items[self.count.raw] = removal;
        self.count.store(self.count.raw + 1, .release);
    }
};

/// Queue the abort of a fill. Returns false if the queue is full. Requires the slab lock.
pub fn pushAbort(slab: *Slab, object: *Object) bool {
    assert(slab.mutex.isHeld());
    if (slab.deferred.count.raw == count_max) return false;
    slab.pin(object);
    slab.deferred.push(.{ .abort = object });
    return true;
}

/// Hide `object`, if there is one, and queue the delete of its key's `hash`. Returns false if the
/// queue is full. Requires the slab lock.
pub fn pushDelete(slab: *Slab, hash: u64, object: ?*Object) bool {
    assert(slab.mutex.isHeld());
    if (slab.deferred.count.raw == count_max) return false;
    if (object) |one| {
        slab.pin(one);
        if (slab.index.findRef(hash, slab.refOf(one))) |word| slab.index.remove(word);
    }
    slab.journal.removed.add(hash);
    slab.deferred.push(.{ .delete = .{ .hash = hash, .object = object } });
    return true;
}

/// Apply all queued removals. Blocks while the file system is frozen, if there are any.
pub fn apply(slab: *Slab) void {
    if (slab.deferred.isEmpty()) return;
    slab.arena.probe.awaitThaw();
    slab.lock();
    defer slab.unlock();
    for (slab.deferred.items[0..slab.deferred.count.raw]) |removal| switch (removal) {
        .abort => |object| {
            if (object.state() == .filling) fill.markDead(slab, object);
            slab.unpin(object);
        },
        .delete => |delete| {
            slab.journal.append(.remove, delete.hash, 0, 0);
            const object = delete.object orelse continue;
            if (object.isIndexed()) object_registration.unlink(slab, object);
            slab.unpin(object);
        },
    };
    slab.deferred.count.store(0, .release);
}
