//! The fills that a request may join while their bytes arrive.
//!
//! Owns: their table. Never: which fills those are (Python says so: storable, shared, fresh, no variants), nor the
//! index, where no FILLING object ever stands.
//!
//! The table holds handles and nothing else. Python's thread writes it; a thread of the engine that reads a
//! handle pins its object by it, and then compares the key: a handle of the past is refused by its generation.

const std = @import("std");
const Atomic = std.atomic.Value;
const slab_of = @import("../slab/slab.zig");
const Slab = slab_of.Slab;
const Object = slab_of.Object;
const Hash = slab_of.Hash;

/// Twice the fills that Python may have open; a fill that finds no place is joined through Python.
const place_count = 1024;
const probe_count = 8;

pub const Joins = struct {
    count: Atomic(u32) align(64) = .init(0),
    places: [place_count]Atomic(u64) = @splat(.init(0)),

    /// Python's thread, which holds the fill.
    pub fn set(self: *Joins, slab: *Slab, handle: u64, is_open: bool) void {
        if (!is_open) return self.close(handle);
        const hash = if (slab.objectOf(handle)) |object| object.hash else return;
        for (0..probe_count) |step| {
            const place = self.placeOf(hash, step);
            if (place.load(.monotonic) != 0) continue;
            place.store(handle, .release);
            _ = self.count.fetchAdd(1, .monotonic);
            return;
        }
    }

    /// By the handle alone: its object may be gone.
    fn close(self: *Joins, handle: u64) void {
        for (&self.places) |*place| {
            if (place.load(.monotonic) != handle) continue;
            place.store(0, .release);
            _ = self.count.fetchSub(1, .monotonic);
        }
    }

    fn placeOf(self: *Joins, hash: u64, step: usize) *Atomic(u64) {
        return &self.places[@intCast((hash +% step) % place_count)];
    }

    /// The fill of this key, pinned; null: there is none to join.
    pub fn find(self: *Joins, slab: *Slab, hash: Hash, key: []const u8) ?*Object {
        if (self.count.load(.monotonic) == 0) return null;
        for (0..probe_count) |step| {
            const handle = self.placeOf(hash.lo, step).load(.acquire);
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
