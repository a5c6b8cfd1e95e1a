//! Direct I/O buffers, which carry body bytes from disk to one client and bypass the page cache.
//!
//! Most data that a large cache reads is not requested again soon. Allocating, mapping and dropping
//! pages for it costs seven times the CPU of the read itself, and scattered pages are slow on
//! virtual disks. If no buffer is free or the file system lacks O_DIRECT, data is loaded through
//! the page cache.
const std = @import("std");
const Atomic = std.atomic.Value;
const linux = std.os.linux;
const anonymous_mappings = @import("../anonymous_mappings.zig");
const Mutex = @import("../threads.zig").Mutex;

pub const buffer_bytes = 1 << 20;
/// The buffers use at most 1/memory_share of the memory budget, and number at most count_max.
const memory_share = 8;
const count_max = 256;
/// Maximum extents per read. 1 MiB of a body spans no more, unless its length was unknown.
pub const parts_max = 4;

pub const State = enum(u8) { reading, ready, failed, abandoned };

pub const DirectBuffer = struct {
    buffer: []u8,
    state: Atomic(State),
    /// File ranges to read, in whole granules. They are contiguous in the buffer.
    parts: [parts_max]struct { offset: u64, length: u64 },
    part_count: u32,
    /// Body offset of the start of the buffer. Set by the owner.
    first: u64,
    next: ?*DirectBuffer,

    pub fn length(self: *const DirectBuffer) u64 {
        var sum: u64 = 0;
        for (self.parts[0..self.part_count]) |part| sum += part.length;
        return sum;
    }
};

pub const DirectBufferPool = struct {
    /// The cache file, opened with O_DIRECT.
    descriptor: std.c.fd_t = -1,
    all: anonymous_mappings.Table(DirectBuffer) = .{},
    buffers: anonymous_mappings.Table([buffer_bytes]u8) = .{},
    mutex: Mutex = .{},
    free: ?*DirectBuffer = null,

    pub fn init(
        self: *DirectBufferPool,
        failpoint: *anonymous_mappings.Failpoint,
        path: [*:0]const u8,
        memory_bytes: u64,
    ) anonymous_mappings.Error!void {
        self.descriptor = std.c.open(path, .{
            .ACCMODE = .RDONLY,
            .CLOEXEC = true,
            .DIRECT = true,
        });
        if (self.descriptor < 0) return;
        const count = @min(memory_bytes / memory_share / buffer_bytes, count_max);
        self.buffers = try .init(failpoint, count);
        self.all = try .init(failpoint, count);
        for (self.all.items, self.buffers.items) |*direct_buffer, *buffer| {
            direct_buffer.buffer = buffer;
            self.give(direct_buffer);
        }
    }

    pub fn deinit(self: *DirectBufferPool) void {
        if (self.descriptor >= 0) _ = std.c.close(self.descriptor);
        self.all.deinit();
        self.buffers.deinit();
        self.* = .{};
    }

    /// Acquire an empty buffer, or return null if none is free. Release it with `leave`.
    pub fn take(self: *DirectBufferPool) ?*DirectBuffer {
        self.mutex.lock();
        defer self.mutex.unlock();
        const direct_buffer = self.free orelse return null;
        self.free = direct_buffer.next;
        direct_buffer.part_count = 0;
        direct_buffer.state.store(.failed, .monotonic);
        return direct_buffer;
    }

    /// Release a buffer. If a read is in progress, the I/O thread frees it afterward.
    pub fn leave(self: *DirectBufferPool, direct_buffer: *DirectBuffer) void {
        if (direct_buffer.state.swap(.abandoned, .seq_cst) != .reading) self.give(direct_buffer);
    }

    /// Record the outcome of a read. Called by the I/O thread.
    pub fn finish(self: *DirectBufferPool, direct_buffer: *DirectBuffer, is_read: bool) void {
        const previous = direct_buffer.state.swap(if (is_read) .ready else .failed, .seq_cst);
        if (previous == .abandoned) {
            self.give(direct_buffer);
        }
    }

    fn give(self: *DirectBufferPool, direct_buffer: *DirectBuffer) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        direct_buffer.next = self.free;
        self.free = direct_buffer;
    }
};

/// Per-thread Linux AIO context (io_submit(2)). `pread` would hold the file lock for the duration
/// of the disk read, which would block every fill.
pub const Reader = struct {
    context: usize = 0,

    pub fn deinit(self: *Reader) void {
        if (self.context != 0) _ = linux.syscall1(.io_destroy, self.context);
        self.context = 0;
    }

    /// Read all parts into the buffer and return whether that succeeded. No I/O is pending
    /// afterward.
    pub fn read(self: *Reader, descriptor: std.c.fd_t, direct_buffer: *DirectBuffer) bool {
        if (self.context == 0 and
            linux.syscall2(.io_setup, parts_max, @intFromPtr(&self.context)) != 0)
        {
            return false;
        }
        var requests: [parts_max]Request = undefined;
        var pointers: [parts_max]*Request = undefined;
        var length: u64 = 0;
        for (direct_buffer.parts[0..direct_buffer.part_count], 0..) |part, at| {
            const target = direct_buffer.buffer[length..][0..part.length];
            requests[at] = .{
                .descriptor = descriptor,
                .target = @intFromPtr(target.ptr),
                .length = part.length,
                .offset = part.offset,
            };
            pointers[at] = &requests[at];
            length += part.length;
        }
        const count = direct_buffer.part_count;
        var events: [parts_max]Event = undefined;
        const events_address = @intFromPtr(&events);
        if (linux.syscall3(.io_submit, self.context, count, @intFromPtr(&pointers)) != count or
            linux.syscall5(.io_getevents, self.context, count, count, events_address, 0) != count)
        {
            self.deinit(); // io_destroy waits for pending reads.
            return false;
        }
        var sum: i64 = 0;
        for (events[0..count]) |event| sum += event.result;
        return sum == length;
    }
};

/// The kernel's `struct iocb` for a read, and `struct io_event`.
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
