//! Table of cache fills that are open for read-while-write.
//!
//! FILLING objects are not in the slab index, so Python lists the eligible ones here: cacheable,
//! shareable, fresh and without variants. Only Python's thread writes the table, which holds only
//! handles. An engine thread pins the object and then compares its key. A stale handle fails the
//! generation check.

const std = @import("std");
const Atomic = std.atomic.Value;
const slab_of = @import("../slab/slab.zig");
const Slab = slab_of.Slab;
const Object = slab_of.Object;
const Hash = slab_of.Hash;

/// Twice the number of fills that Python may have open. Readers of a fill that gets no slot go
/// through Python.
const slot_count = 1024;
const probe_count = 8;

pub const ActiveFills = struct {
    count: Atomic(u32) align(64) = .init(0),
    slots: [slot_count]Atomic(u64) = @splat(.init(0)),

    /// Add or remove a fill. Called by Python's thread, which holds the fill.
    pub fn set(self: *ActiveFills, slab: *Slab, handle: u64, is_open: bool) void {
        if (!is_open) return self.close(handle);
        const hash = if (slab.objectOf(handle)) |object| object.hash else return;
        for (0..probe_count) |step| {
            const slot = self.slotOf(hash, step);
            if (slot.load(.monotonic) != 0) continue;
            slot.store(handle, .release);
            _ = self.count.fetchAdd(1, .monotonic);
            return;
        }
    }

    /// Remove a handle by scanning the table, because its object may be gone.
    fn close(self: *ActiveFills, handle: u64) void {
        for (&self.slots) |*slot| {
            if (slot.load(.monotonic) != handle) continue;
            slot.store(0, .release);
            _ = self.count.fetchSub(1, .monotonic);
        }
    }

    fn slotOf(self: *ActiveFills, hash: u64, step: usize) *Atomic(u64) {
        return &self.slots[@intCast((hash +% step) % slot_count)];
    }

    /// Pin and return the active fill for a key, or null if there is none.
    pub fn find(self: *ActiveFills, slab: *Slab, hash: Hash, key: []const u8) ?*Object {
        if (self.count.load(.monotonic) == 0) return null;
        for (0..probe_count) |step| {
            const handle = self.slotOf(hash.lo, step).load(.acquire);
            if (handle == 0) continue;
            const object = slab.pinHandle(handle) orelse continue;
            const state = object.state();
            const is_readable = state == .filling or state == .live;
            if (is_readable and object.hash == hash.lo and std.mem.eql(u8, object.key(), key)) return object;
            slab.unpin(object);
        }
        return null;
    }
};
