//! Per-thread size-class allocator for the small, short-lived blocks of the HTTP/2 and HTTP/3
//! libraries.
//!
//! malloc caches only seven free blocks per size, fewer than a session with several active requests
//! needs. Its slow path was 1/16 of the cost of an HTTP/3 hit.

const std = @import("std");
const sys = @import("../sys.zig");

const step_bytes = 64;
const class_count = 64;
/// Largest pooled block. Larger ones are allocated only about once per session.
const pooled_bytes_max = step_bytes * class_count;
/// Free bytes cached per thread, enough for a few hundred requests.
const kept_bytes_max = 1 << 20;

const Head = extern struct { size_bytes: usize, next: ?*Head align(8) = null };
comptime {
    std.debug.assert(@sizeOf(Head) == 16); // Preserves malloc's alignment.
}

/// Same layout as nghttp2_mem, nghttp3_mem and ngtcp2_mem.
pub const Functions = extern struct {
    memory: *SessionMemory,
    malloc: *const fn (usize, *SessionMemory) callconv(.c) ?*anyopaque = allocate,
    free: *const fn (?*anyopaque, *SessionMemory) callconv(.c) void = release,
    calloc: *const fn (usize, usize, *SessionMemory) callconv(.c) ?*anyopaque = allocateZeroed,
    realloc: *const fn (?*anyopaque, usize, *SessionMemory) callconv(.c) ?*anyopaque = resize,
};

/// The allocator of one session's libraries. It counts their memory for the buffer budget.
pub const SessionMemory = struct {
    blocks: *Blocks,
    used_bytes: usize = 0,
    table: Functions = undefined,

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

pub const Blocks = struct {
    free: [class_count]?*Head = @splat(null),
    kept_bytes: usize = 0,

    pub fn deinit(self: *Blocks) void {
        for (&self.free) |*first| {
            while (first.*) |head| {
                first.* = head.next;
                freeBlock(head);
            }
        }
        self.kept_bytes = 0;
    }
};

fn classOf(size_bytes: usize) usize {
    return size_bytes / step_bytes - 1;
}

fn headOf(block: *anyopaque) *Head {
    return @ptrFromInt(@intFromPtr(block) - @sizeOf(Head));
}

fn blockOf(head: *Head) *anyopaque {
    return @ptrFromInt(@intFromPtr(head) + @sizeOf(Head));
}

fn freeBlock(head: *Head) void {
    sys.freeBytes(@as([*]u8, @ptrCast(head))[0 .. @sizeOf(Head) + head.size_bytes]);
}

fn allocate(wanted_bytes: usize, memory: *SessionMemory) callconv(.c) ?*anyopaque {
    const self = memory.blocks;
    const size_bytes = if (wanted_bytes > pooled_bytes_max)
        wanted_bytes
    else
        std.mem.alignForward(usize, @max(wanted_bytes, 1), step_bytes);
    if (size_bytes <= pooled_bytes_max) {
        if (self.free[classOf(size_bytes)]) |head| {
            self.free[classOf(size_bytes)] = head.next;
            self.kept_bytes -= size_bytes;
            memory.used_bytes += size_bytes;
            return blockOf(head);
        }
    }
    const total_bytes = std.math.add(usize, size_bytes, @sizeOf(Head)) catch return null;
    const head: *Head = @ptrCast((sys.allocateBytes(total_bytes) orelse return null).ptr);
    head.* = .{ .size_bytes = size_bytes };
    memory.used_bytes += size_bytes;
    return blockOf(head);
}

fn release(block: ?*anyopaque, memory: *SessionMemory) callconv(.c) void {
    const self = memory.blocks;
    const head = headOf(block orelse return);
    memory.used_bytes -= head.size_bytes;
    if (head.size_bytes > pooled_bytes_max or self.kept_bytes + head.size_bytes > kept_bytes_max) {
        return freeBlock(head);
    }
    self.kept_bytes += head.size_bytes;
    head.next = self.free[classOf(head.size_bytes)];
    self.free[classOf(head.size_bytes)] = head;
}

fn allocateZeroed(count: usize, item_bytes: usize, self: *SessionMemory) callconv(.c) ?*anyopaque {
    const wanted_bytes = std.math.mul(usize, count, item_bytes) catch return null;
    const block = allocate(wanted_bytes, self) orelse return null;
    @memset(@as([*]u8, @ptrCast(block))[0..wanted_bytes], 0);
    return block;
}

fn resize(block: ?*anyopaque, wanted_bytes: usize, self: *SessionMemory) callconv(.c) ?*anyopaque {
    const old = block orelse return allocate(wanted_bytes, self);
    const size_bytes = headOf(old).size_bytes;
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
    var memory = SessionMemory{ .blocks = &blocks };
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
        try testing.expect(blocks.kept_bytes <= kept_bytes_max);
    }
    for (held) |bytes| {
        if (bytes) |one| release(one.ptr, &memory);
    }
    release(null, &memory);
    try testing.expectEqual(0, memory.used_bytes);
    try testing.expectEqual(null, allocateZeroed(std.math.maxInt(usize), 2, &memory));
    try testing.expectEqual(null, allocate(std.math.maxInt(usize), &memory));
}
