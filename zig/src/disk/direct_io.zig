//! Passages: buffers through which bytes go from the disk to one client, without coming into the cache's memory.
//!
//! Owns: the buffers, whose each is, and the read past the kernel's cache. Never: which bytes take one.
//!
//! Most of what a large cache reads is not asked for again soon. To give it pages, map them and drop them costs seven
//! times the CPU of the read itself, and scattered pages are slow for a virtual disk. Where no passage is free, or the
//! file system has no such reads, bytes are loaded as all others are.
const std = @import("std");
const Atomic = std.atomic.Value;
const linux = std.os.linux;
const memory = @import("../memory.zig");
const Mutex = @import("../threads.zig").Mutex;

pub const buffer_bytes = 1 << 20;
/// They have this part of the memory, and are so many at most.
const memory_share = 8;
const count_max = 256;
/// A megabyte of a body lies in so many extents at most, unless it grew as it came.
pub const parts_max = 4;

pub const State = enum(u8) { reading, ready, failed, abandoned };

pub const Passage = struct {
    buffer: []u8,
    state: Atomic(State),
    /// Of the file, in whole granules; in the buffer they lie side by side.
    parts: [parts_max]struct { offset: u64, length: u64 },
    part_count: u32,
    /// Its taker's: where in the body the buffer begins.
    first: u64,
    next: ?*Passage,

    pub fn length(self: *const Passage) u64 {
        var sum: u64 = 0;
        for (self.parts[0..self.part_count]) |part| sum += part.length;
        return sum;
    }
};

pub const Passages = struct {
    /// The arena's file, opened with O_DIRECT.
    descriptor: std.c.fd_t = -1,
    all: memory.Table(Passage) = .{},
    buffers: memory.Table([buffer_bytes]u8) = .{},
    mutex: Mutex = .{},
    free: ?*Passage = null,

    pub fn init(self: *Passages, failpoint: *memory.Failpoint, path: [*:0]const u8, memory_bytes: u64) memory.Error!void {
        self.descriptor = std.c.open(path, .{ .ACCMODE = .RDONLY, .CLOEXEC = true, .DIRECT = true });
        if (self.descriptor < 0) return;
        const count = @min(memory_bytes / memory_share / buffer_bytes, count_max);
        self.buffers = try .init(failpoint, count);
        self.all = try .init(failpoint, count);
        for (self.all.items, self.buffers.items) |*passage, *buffer| {
            passage.buffer = buffer;
            self.give(passage);
        }
    }

    pub fn deinit(self: *Passages) void {
        if (self.descriptor >= 0) _ = std.c.close(self.descriptor);
        self.all.deinit();
        self.buffers.deinit();
        self.* = .{};
    }

    /// Without parts yet; the caller owes a `leave`.
    pub fn take(self: *Passages) ?*Passage {
        self.mutex.lock();
        defer self.mutex.unlock();
        const passage = self.free orelse return null;
        self.free = passage.next;
        passage.part_count = 0;
        passage.state.store(.failed, .monotonic);
        return passage;
    }

    /// Its taker wants it no more. One that is being read is given back by its loader.
    pub fn leave(self: *Passages, passage: *Passage) void {
        if (passage.state.swap(.abandoned, .seq_cst) != .reading) self.give(passage);
    }

    /// A loader has read it, or could not.
    pub fn finish(self: *Passages, passage: *Passage, is_read: bool) void {
        if (passage.state.swap(if (is_read) .ready else .failed, .seq_cst) == .abandoned) self.give(passage);
    }

    fn give(self: *Passages, passage: *Passage) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        passage.next = self.free;
        self.free = passage;
    }
};

/// Of one thread. It hands reads to the kernel and waits for them apart (io_submit(2)): `pread` would hold the file's
/// lock until the disk has answered, and every fill would wait for it.
pub const Reader = struct {
    context: usize = 0,

    pub fn deinit(self: *Reader) void {
        if (self.context != 0) _ = linux.syscall1(.io_destroy, self.context);
        self.context = 0;
    }

    /// Nothing writes to the buffer any more when this returns.
    pub fn read(self: *Reader, descriptor: std.c.fd_t, passage: *Passage) bool {
        if (self.context == 0 and linux.syscall2(.io_setup, parts_max, @intFromPtr(&self.context)) != 0) return false;
        var requests: [parts_max]Request = undefined;
        var pointers: [parts_max]*Request = undefined;
        var length: u64 = 0;
        for (passage.parts[0..passage.part_count], 0..) |part, at| {
            const target = passage.buffer[length..][0..part.length];
            requests[at] = .{ .descriptor = descriptor, .target = @intFromPtr(target.ptr), .length = part.length, .offset = part.offset };
            pointers[at] = &requests[at];
            length += part.length;
        }
        const count = passage.part_count;
        var events: [parts_max]Event = undefined;
        if (linux.syscall3(.io_submit, self.context, count, @intFromPtr(&pointers)) != count or
            linux.syscall5(.io_getevents, self.context, count, count, @intFromPtr(&events), 0) != count)
        {
            self.deinit(); // which waits for what is under way
            return false;
        }
        var sum: i64 = 0;
        for (events[0..count]) |event| sum += event.result;
        return sum == length;
    }
};

/// `struct iocb` of a read, and `struct io_event`.
const Request = extern struct {
    unused: [20]u8 = @splat(0),
    descriptor: i32,
    target: u64,
    length: u64,
    offset: u64,
    rest: [16]u8 = @splat(0),
};
const Event = extern struct { data: u64, request: u64, result: i64, unused: i64 };

comptime {
    std.debug.assert(@sizeOf(Request) == 64 and @offsetOf(Request, "target") == 24);
}
