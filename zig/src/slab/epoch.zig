//! Epoch-based reclamation, which determines when a slot removed from the index may be reused.
//!
//! Each registered reader announces its epoch in its own cache line. Other threads enter as guests,
//! through two shared counters. The retire lists are in maintenance/reclaim.zig.
//!
//! Rule: an object unlinked in global epoch r may be reused once the epoch is r + 2.
//!
//! Proof: a reader announces the epoch it saw (seq_cst store), then loads index words (seq_cst).
//! The writer clears the index word (seq_cst), then loads the announcements (seq_cst). These four
//! operations are totally ordered, so either the reader's load follows the unlink and misses the
//! object, or the writer sees the announcement. The epoch advances from e to e + 1 only when every
//! active reader has announced e, so a reader that announced e <= r keeps the epoch at or below r +
//! 1 until it leaves. `leave` is a release store that is loaded with at least acquire before reuse,
//! so the reader's last loads happen before the next owner's first store.

const std = @import("std");
const assert = std.debug.assert;
const Atomic = std.atomic.Value;

const inactive: u64 = 0;

/// Padded to two cache lines, because adjacent-line prefetch would cause false sharing.
pub const Reader = extern struct {
    announced: Atomic(u64) align(128),
    taken: Atomic(u32),
};

pub const Epochs = struct {
    global: Atomic(u64) align(128),
    guests: [2]Atomic(u64) align(128),
    readers: []Reader,

    pub fn init(readers: []Reader) Epochs {
        for (readers) |*reader| reader.* = .{ .announced = .init(inactive), .taken = .init(0) };
        return .{ .global = .init(1), .guests = .{ .init(0), .init(0) }, .readers = readers };
    }

    pub fn register(self: *Epochs) error{TooManyReaders}!u32 {
        for (self.readers, 0..) |*reader, index| {
            if (reader.taken.cmpxchgStrong(0, 1, .acq_rel, .monotonic) == null) {
                return @intCast(index);
            }
        }
        return error.TooManyReaders;
    }

    pub fn unregister(self: *Epochs, reader: u32) void {
        self.readers[reader].announced.store(inactive, .release);
        self.readers[reader].taken.store(0, .release);
    }

    pub fn registeredCount(self: *const Epochs) u32 {
        var count: u32 = 0;
        for (self.readers) |*reader| count += reader.taken.load(.acquire);
        return count;
    }

    pub inline fn enter(self: *Epochs, reader: u32) void {
        assert(self.readers[reader].announced.load(.monotonic) == inactive);
        self.readers[reader].announced.store(self.global.load(.monotonic), .seq_cst);
    }

    pub inline fn leave(self: *Epochs, reader: u32) void {
        assert(self.readers[reader].announced.load(.monotonic) != inactive);
        self.readers[reader].announced.store(inactive, .release);
    }

    /// Enter an epoch without a reader slot, and return the ticket for `leaveGuest`. Costs two
    /// atomic adds in total. Lock-free: it retries only if the epoch advanced.
    pub fn enterGuest(self: *Epochs) u1 {
        while (true) {
            const epoch = self.global.load(.seq_cst);
            const parity: u1 = @truncate(epoch);
            _ = self.guests[parity].fetchAdd(1, .seq_cst);
            if (self.global.load(.seq_cst) == epoch) return parity;
            _ = self.guests[parity].fetchSub(1, .release);
        }
    }

    pub fn leaveGuest(self: *Epochs, ticket: u1) void {
        const count = self.guests[ticket].fetchSub(1, .release);
        assert(count > 0);
    }

    pub fn now(self: *const Epochs) u64 {
        return self.global.load(.seq_cst);
    }

    /// Advance the epoch if every active reader has seen the current one, and return whether it
    /// did. Requires the slab lock.
    pub fn tryAdvance(self: *Epochs) bool {
        const epoch = self.global.load(.seq_cst);
        for (self.readers) |*reader| {
            const announced = reader.announced.load(.seq_cst);
            assert(announced <= epoch);
            if (announced != inactive and announced != epoch) return false;
        }
        const previous: u1 = @truncate(epoch +% 1);
        if (self.guests[previous].load(.seq_cst) != 0) return false;
        self.global.store(epoch + 1, .seq_cst);
        return true;
    }
};
