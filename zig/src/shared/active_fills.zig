//! Table of the cache fills in progress, for read-while-write, and their space limit.
//!
//! FILLING objects are not in the slab index, so their writers list them here. The table holds only
//! handles. A reader pins the object and then compares its key; a stale handle fails the generation
//! check.

const std = @import("std");
const Atomic = std.atomic.Value;
const purge = @import("../slab/purge/purge.zig");
const slab_module = @import("../slab/slab.zig");
const PurgeHistory = @import("../slab/purge/purge_history.zig").PurgeHistory;
const Slab = slab_module.Slab;
const Object = slab_module.Object;
const Hash = slab_module.Hash;

/// Twice the default limit on fills.
const slot_count = 1024;
const probe_count = 8;
/// A fill cannot be evicted, so a few hundred slow responses could otherwise displace the whole
/// cache.
const filling_eighths_max = 4;
/// Bodies up to 1/1024 of the slab may use one more eighth.
const small_body_divisor = 1024;

pub const Slot = struct {
    /// 0 if the slot is free.
    handle: Atomic(u64) = .init(0),
    /// Equal to `handle` once other requests may read the fill.
    readable: Atomic(u64) = .init(0),
    /// A fill gets no new readers once a purge after this one matches it.
    purge_sequence: Atomic(u64) = .init(0),
};

pub const ActiveFills = struct {
    count: Atomic(u32) align(64) = .init(0),
    charged_bytes: Atomic(u64) = .init(0),
    slots: [slot_count]Slot = @splat(.{}),

    /// List a fill, without admitting readers yet. Returns null if there is no free slot for its
    /// key.
    pub fn add(self: *ActiveFills, slab: *Slab, object: *Object) ?*Slot {
        _ = self.count.fetchAdd(1, .seq_cst);
        for (0..probe_count) |step| {
            const slot = self.slotOf(object.hash, step);
            if (slot.handle.cmpxchgStrong(0, slab.handleOf(object), .seq_cst, .monotonic) == null) {
                return slot;
            }
        }
        _ = self.count.fetchSub(1, .seq_cst);
        return null;
    }

    /// Free a slot if it still lists this fill.
    pub fn remove(self: *ActiveFills, slot: *Slot, handle: u64) void {
        if (slot.handle.cmpxchgStrong(handle, 0, .seq_cst, .monotonic) == null) {
            _ = self.count.fetchSub(1, .seq_cst);
        }
    }

    /// Return the number of fills of a primary key and of its variants.
    pub fn countFor(self: *ActiveFills, slab: *Slab, primary_key: []const u8) u32 {
        var count: u32 = 0;
        for (&self.slots) |*slot| {
            const handle = slot.handle.load(.seq_cst);
            if (handle == 0) continue;
            const object = slab.pinHandle(handle) orelse continue;
            defer slab.unpin(object);
            count += @intFromBool(std.mem.eql(u8, purge.primaryOf(object.key()), primary_key));
        }
        return count;
    }

    /// Pin and return the readable fill for a key, or null if there is none.
    pub fn find(
        self: *ActiveFills,
        slab: *Slab,
        purges: *const PurgeHistory,
        hash: Hash,
        key: []const u8,
    ) ?*Object {
        if (self.count.load(.acquire) == 0) return null;
        for (0..probe_count) |step| {
            const slot = self.slotOf(hash.lo, step);
            const handle = slot.handle.load(.acquire);
            if (handle == 0 or slot.readable.load(.acquire) != handle) continue;
            const object = slab.pinHandle(handle) orelse continue;
            const state = object.state();
            const is_readable = state == .filling or state == .live;
            if (is_readable and object.hash == hash.lo and std.mem.eql(u8, object.key(), key)) {
                // The sequence number belongs to this fill only if the slot still lists it.
                if (!purges.matches(slab, object, slot.purge_sequence.load(.seq_cst)) and
                    slot.handle.load(.seq_cst) == handle)
                {
                    return object;
                }
            }
            slab.unpin(object);
        }
        return null;
    }

    /// Change the size that is counted for one fill. Returns false, and changes nothing, if it
    /// would grow beyond the space for fills. A single fill may have any size.
    pub fn charge(self: *ActiveFills, slab: *const Slab, old_bytes: u64, new_bytes: u64) bool {
        const others = self.charged_bytes.fetchAdd(new_bytes -% old_bytes, .monotonic) -% old_bytes;
        const slab_bytes = slab.arena.bytes.len;
        const eighths: u64 = filling_eighths_max +
            @as(u64, @intFromBool(new_bytes <= slab_bytes / small_body_divisor));
        if (new_bytes <= old_bytes or
            others == 0 or
            others +| new_bytes <= slab_bytes / 8 * eighths)
        {
            return true;
        }
        _ = self.charged_bytes.fetchSub(new_bytes - old_bytes, .monotonic);
        return false;
    }

    fn slotOf(self: *ActiveFills, hash: u64, step: usize) *Slot {
        return &self.slots[@intCast((hash +% step) % slot_count)];
    }
};
