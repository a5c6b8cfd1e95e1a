//! Per-thread size-class allocator for the small, short-lived blocks of the HTTP/2 and HTTP/3
//! libraries.
//!
//! malloc caches only seven free blocks per size, fewer than a session with several active requests
//! needs. Its slow path was 1/16 of the cost of an HTTP/3 hit.

const std = @import("std");
const sys = @import("../sys.zig");
const memory_account = @import("../memory_account.zig");
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;

const step_bytes = 16;
const class_count = 256;
const cache_line_bytes = 64;
/// Largest pooled block. Larger ones are allocated only about once per session.
const pooled_bytes_max = step_bytes * class_count;
/// libnghttp2's frame buffer has at least this size. Bodies bypass it, so only its start is used.
const frame_buffer_bytes = 16 << 10;
const frame_buffer_used_bytes = 512;
/// How long the memory of an idle session is assumed to stay in the CPU's cache.
const cached_ms = 5;

/// Same layout as nghttp2_mem, nghttp3_mem and ngtcp2_mem.
pub const Functions = extern struct {
    memory: *SessionMemory,
    malloc: *const fn (usize, *SessionMemory) callconv(.c) ?*anyopaque = allocate,
    free: *const fn (?*anyopaque, *SessionMemory) callconv(.c) void = release,
    calloc: *const fn (usize, usize, *SessionMemory) callconv(.c) ?*anyopaque = allocateZeroed,
    realloc: *const fn (?*anyopaque, usize, *SessionMemory) callconv(.c) ?*anyopaque = resize,
};

/// The allocator of one session's libraries.
pub const SessionMemory = struct {
    blocks: *Blocks,
    /// A child of the connection's account.
    account: MemoryAccount,
    table: Functions = undefined,
    /// Live blocks, by a hash of their address. After a collision, the older block is listed.
    listed: [256]?[*]const u8 = @splat(null),
    used_ms: u64 = 0,

    /// After a pause, start loading the session's blocks into the CPU's cache, all at once. A
    /// library would otherwise wait for each entry of its header tables in turn. Only the block
    /// `session` is loaded in full, because most others are short.
    pub fn prefetch(self: *SessionMemory, session: *const anyopaque, now_ms: u64) void {
        defer self.used_ms = now_ms;
        if (now_ms <= self.used_ms + cached_ms) return;
        for (&self.listed) |slot| if (slot) |block| {
            @prefetch(block - 1, .{}); // The account's header.
            @prefetch(block + cache_line_bytes - 1, .{});
        };
        const session_bytes: usize = @min(memory_account.sizeOf(session), pooled_bytes_max);
        for (0..session_bytes / cache_line_bytes) |line| {
            @prefetch(@as([*]const u8, @ptrCast(session)) + line * cache_line_bytes, .{});
        }
    }

    fn slotOf(self: *SessionMemory, block: *const anyopaque) *?[*]const u8 {
        return &self.listed[std.hash.int(@as(u64, @intFromPtr(block))) % self.listed.len];
    }

    /// Call after the libraries have ended. A leak in them could depend on remote input, so it is
    /// refunded instead of being asserted.
    pub fn deinit(self: *SessionMemory) void {
        self.account.refund(self.account.usedBytes());
    }

    /// Return the allocator table as the `Table` type of a library. It is valid until `self` moves.
    pub fn functions(self: *SessionMemory, comptime Table: type) *Table {
        comptime {
            std.debug.assert(@sizeOf(Table) == @sizeOf(Functions));
            for (.{ "malloc", "free", "calloc", "realloc" }) |name| {
                std.debug.assert(@offsetOf(Table, name) == @offsetOf(Functions, name));
            }
        }
        self.table = .{ .memory = self };
        return @ptrCast(&self.table);
    }
};

pub const Blocks = memory_account.BlockPool(class_count);

fn classOf(size_bytes: usize) usize {
    return size_bytes / step_bytes - 1;
}

fn allocate(wanted_bytes: usize, memory: *SessionMemory) callconv(.c) ?*anyopaque {
    const account = &memory.account;
    if (wanted_bytes > pooled_bytes_max) {
        const block = account.allocate(wanted_bytes) orelse return null;
        // Reused heap pages are resident even if their new owner never touches them.
        if (block.len >= frame_buffer_bytes) sys.discardPages(block[frame_buffer_used_bytes..]);
        return block.ptr;
    }
    const size_bytes = std.mem.alignForward(usize, @max(wanted_bytes, 1), step_bytes);
    const block = memory.blocks.take(account, classOf(size_bytes), size_bytes) orelse return null;
    const slot = memory.slotOf(block.ptr);
    if (slot.* == null) slot.* = block.ptr;
    return block.ptr;
}

fn release(pointer: ?*anyopaque, memory: *SessionMemory) callconv(.c) void {
    const block = pointer orelse return;
    const size_bytes = memory_account.sizeOf(block);
    if (size_bytes > pooled_bytes_max) return memory_account.free(block);
    const slot = memory.slotOf(block);
    if (@intFromPtr(slot.*) == @intFromPtr(block)) slot.* = null;
    memory.blocks.give(classOf(size_bytes), block);
}

fn allocateZeroed(count: usize, item_bytes: usize, self: *SessionMemory) callconv(.c) ?*anyopaque {
    const wanted_bytes = std.math.mul(usize, count, item_bytes) catch return null;
    const block = allocate(wanted_bytes, self) orelse return null;
    @memset(@as([*]u8, @ptrCast(block))[0..wanted_bytes], 0);
    return block;
}

fn resize(block: ?*anyopaque, wanted_bytes: usize, self: *SessionMemory) callconv(.c) ?*anyopaque {
    const old = block orelse return allocate(wanted_bytes, self);
    const size_bytes = memory_account.sizeOf(old);
    if (wanted_bytes <= size_bytes) return old;
    const new = allocate(wanted_bytes, self) orelse return null;
    @memcpy(
        @as([*]u8, @ptrCast(new))[0..size_bytes],
        @as([*]const u8, @ptrCast(old))[0..size_bytes],
    );
    release(old, self);
    return new;
}

const testing = std.testing;

test "blocks keep their bytes, and none is allocated twice" {
    var blocks = Blocks{};
    defer blocks.deinit();
    var memory = SessionMemory{ .blocks = &blocks, .account = .{} };
    var held: [200]?[]u8 = @splat(null);
    var random = std.Random.DefaultPrng.init(11);
    for (0..20_000) |round| {
        const place = &held[random.random().uintLessThan(usize, held.len)];
        const mark: u8 = @truncate(@intFromPtr(place) / 16);
        const bytes_max: usize = if (round % 10 == 0) 3 * pooled_bytes_max else 600;
        const wanted = random.random().uintLessThan(usize, bytes_max);
        if (place.*) |bytes| {
            for (bytes) |byte| try testing.expectEqual(mark, byte);
            if (round % 3 == 0) {
                const larger = resize(bytes.ptr, bytes.len + wanted, &memory).?;
                place.* = @as([*]u8, @ptrCast(larger))[0 .. bytes.len + wanted];
                for (place.*.?[0..bytes.len]) |byte| try testing.expectEqual(mark, byte);
                @memset(place.*.?, mark);
            }
            if (round % 3 == 0 and bytes.len < 10 * pooled_bytes_max) continue;
            release(place.*.?.ptr, &memory);
            place.* = null;
        } else {
            const block = allocateZeroed(wanted, 1, &memory).?;
            try testing.expectEqual(0, @intFromPtr(block) % 16);
            place.* = @as([*]u8, @ptrCast(block))[0..wanted];
            for (place.*.?) |byte| try testing.expectEqual(0, byte);
            @memset(place.*.?, mark);
        }
    }
    for (held) |bytes| {
        if (bytes) |one| release(one.ptr, &memory);
    }
    release(null, &memory);
    try testing.expectEqual(0, memory.account.usedBytes());
    try testing.expectEqual(null, allocateZeroed(std.math.maxInt(usize), 2, &memory));
    try testing.expectEqual(null, allocate(std.math.maxInt(usize), &memory));
}
