//! Exact counts of the misses that each client has in flight, shared by all threads.
//!
//! A miss adds at most 3 entries, so the limit on requests in flight bounds the table.

const std = @import("std");
const sys = @import("../../sys.zig");
const Mutex = @import("../../threads.zig").Mutex;

const allocator = sys.allocator;

/// The keyed hash of a site and a client or network, with its limit.
pub const Share = struct { key: u64, limit: u64 };

pub const ClientCounts = struct {
    mutex: Mutex = .{},
    counts: std.AutoArrayHashMapUnmanaged(u64, u32) = .empty,

    pub fn deinit(self: *ClientCounts) void {
        self.counts.deinit(allocator);
    }

    /// Count a request in all shares, unless one of them is at its limit.
    pub fn tryAdd(self: *ClientCounts, shares: []const Share) error{OutOfMemory}!bool {
        self.mutex.lock();
        defer self.mutex.unlock();
        for (shares) |share| {
            if ((self.counts.get(share.key) orelse 0) >= share.limit) return false;
        }
        try self.counts.ensureUnusedCapacity(allocator, shares.len);
        for (shares) |share| {
            self.counts.putAssumeCapacity(share.key, (self.counts.get(share.key) orelse 0) + 1);
        }
        return true;
    }

    pub fn remove(self: *ClientCounts, shares: []const Share) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        for (shares) |share| {
            const count = self.counts.getPtr(share.key).?;
            count.* -= 1;
            if (count.* == 0) _ = self.counts.swapRemove(share.key);
        }
    }
};
