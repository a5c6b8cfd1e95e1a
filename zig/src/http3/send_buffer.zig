//! Buffers for unacknowledged HTTP/3 response bytes, which libnghttp3 sends and retransmits in
//! place.
//!
//! Each stream has a queue of fixed-size chunks, and each thread keeps a small free list.

const std = @import("std");
const memory_account = @import("../memory_account.zig");
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;

pub const Chunk = struct {
    /// Makes a chunk exactly 16 KiB, enough for a typical HTML document or about a dozen datagrams.
    pub const bytes_max = 16384 - 16;

    next: ?*Chunk,
    length: u32,
    acknowledged: u32,
    bytes: [bytes_max]u8,
};

pub const Pool = struct {
    blocks: memory_account.BlockPool(1) = .{},

    pub fn take(self: *Pool, account: *MemoryAccount) ?*Chunk {
        return @ptrCast((self.blocks.take(account, 0, @sizeOf(Chunk)) orelse return null).ptr);
    }

    pub fn give(self: *Pool, chunk: *Chunk) void {
        self.blocks.give(0, chunk);
    }

    pub fn deinit(self: *Pool) void {
        self.blocks.deinit();
    }
};

/// A stream's queue of unacknowledged chunks, oldest first.
pub const Unacknowledged = struct {
    first: ?*Chunk = null,
    last: ?*Chunk = null,

    pub fn push(self: *Unacknowledged, chunk: *Chunk, length: usize) void {
        std.debug.assert(length > 0 and length <= Chunk.bytes_max);
        std.debug.assert((self.first == null) == (self.last == null));
        chunk.next = null;
        chunk.length = @intCast(length);
        chunk.acknowledged = 0;
        if (self.last) |last| last.next = chunk else self.first = chunk;
        self.last = chunk;
    }

    pub fn acknowledge(self: *Unacknowledged, pool: *Pool, count: u64) void {
        var rest = count;
        while (rest > 0) {
            const chunk = self.first orelse return;
            const part: u32 = @intCast(@min(rest, chunk.length - chunk.acknowledged));
            chunk.acknowledged += part;
            rest -= part;
            if (chunk.acknowledged < chunk.length) return;
            self.pop(pool);
        }
    }

    pub fn clear(self: *Unacknowledged, pool: *Pool) void {
        while (self.first != null) self.pop(pool);
    }

    fn pop(self: *Unacknowledged, pool: *Pool) void {
        const chunk = self.first.?;
        self.first = chunk.next;
        if (self.first == null) self.last = null;
        pool.give(chunk);
    }
};

test "chunks return to the pool when all of their bytes are acknowledged" {
    var account = MemoryAccount{};
    var pool = Pool{};
    defer pool.deinit();
    var sent = Unacknowledged{};
    for ([_]usize{ 100, 50, 7 }) |length| sent.push(pool.take(&account).?, length);
    sent.acknowledge(&pool, 99);
    try std.testing.expectEqual(0, pool.blocks.kept_bytes / @sizeOf(Chunk));
    sent.acknowledge(&pool, 51);
    try std.testing.expectEqual(2, pool.blocks.kept_bytes / @sizeOf(Chunk));
    // More than was sent, as a broken client might claim.
    sent.acknowledge(&pool, 1000);
    try std.testing.expectEqual(null, sent.first);
    try std.testing.expectEqual(3, pool.blocks.kept_bytes / @sizeOf(Chunk));
    sent.push(pool.take(&account).?, 1);
    sent.clear(&pool);
    try std.testing.expectEqual(3, pool.blocks.kept_bytes / @sizeOf(Chunk));
}
