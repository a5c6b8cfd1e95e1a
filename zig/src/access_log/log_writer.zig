//! The thread that formats the access log, writes it, and keeps a copy for the live tail.
//!
//! Nothing waits for this thread. If the disk or a pipe blocks it, the queues fill up and the
//! engine threads drop and count lines. neuro/server/access_log_controller.py opens the file.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");
const threads = @import("../threads.zig");
const abi_types = @import("../shared/abi_types.zig");
const line_format = @import("line_format.zig");
const records = @import("records.zig");
const Atomic = std.atomic.Value;
const Head = @import("../shared/access_log_ring.zig").Head;
const encoding = @import("../encoding.zig");
const Scratch = @import("../http/scratch.zig").Scratch;
const linux = std.os.linux;

const flush_interval_ms = 200;
const stop_timeout_ms = 2000;
/// The size of a read from a queue, which exceeds any record, and of a write to the file.
const batch_bytes = 64 << 10;
/// A pipe does not mix a write of up to this size with those of other writers (`PIPE_BUF`).
const atomic_bytes_max = 4096;
/// Destinations that may be replaced while the thread is blocked. Each holds a descriptor.
const skipped_count_max = 64;
/// Unread lines of the live tail, about 8,000. This bounds Python's work for each poll.
const tail_bytes_max = 4 << 20;

/// Where and how the lines are written.
pub const Settings = struct {
    fd: ?i32 = null,
    format: line_format.Format = .combined,
    has_tail: bool = false,
    options: line_format.Options = .{},
};

/// Settings with their memory and a duplicate of their descriptor.
const Destination = struct {
    settings: Settings = .{},
    arena: std.heap.ArenaAllocator = .init(sys.allocator),

    fn decode(encoded: []const u8) !Destination {
        var self = Destination{};
        errdefer self.arena.deinit();
        const memory = self.arena.allocator();
        self.settings = try encoding.decode(Settings, try memory.dupe(u8, encoded), memory);
        if (self.settings.fd) |*fd| {
            fd.* = sys.duplicate(fd.*);
            if (fd.* < 0) return error.System;
        }
        return self;
    }

    fn isUsed(self: *const Destination) bool {
        return self.settings.fd != null or self.settings.has_tail;
    }

    fn deinit(self: *const Destination) void {
        if (self.settings.fd) |fd| _ = std.c.close(fd);
        self.arena.deinit();
    }
};

/// A position in the queue of each thread.
const Positions = [abi_types.thread_count_max]u64;

pub const LogWriter = struct {
    queues: []records.Queue = &.{},
    handle: ?std.Thread = null,
    wake_fd: Atomic(i32) = .init(-1),
    is_stopping: Atomic(bool) = .init(false),
    is_running: Atomic(bool) = .init(false),
    /// Lines that were queued, but could not be written.
    dropped_count: Atomic(u64) = .init(0),

    /// Guards the following members. It is never held during I/O.
    mutex: threads.Mutex = .{},
    /// The destination of the records from `next_start` on.
    next: ?Destination = null,
    next_start: Positions = undefined,
    /// Former values of `next`. The thread closes them, because a frozen disk can block that too.
    skipped: std.ArrayList(Destination) = .empty,
    /// Whether the thread has taken `next`, and is writing the last lines of the old destination.
    is_finishing: bool = false,
    tail: std.ArrayList(u8) = .empty,
    tail_lost_count: u64 = 0,

    /// Create a queue of `queue_bytes`, a power of two, for each engine thread.
    pub fn create(thread_count: usize, queue_bytes: usize) error{OutOfMemory}!*LogWriter {
        const self = try sys.allocator.create(LogWriter);
        self.* = .{};
        errdefer self.destroy();
        self.queues = try sys.allocator.alloc(records.Queue, thread_count);
        @memset(self.queues, .{ .wake_fd = &self.wake_fd });
        for (self.queues) |*queue| {
            queue.ring.bytes = sys.allocateBytes(queue_bytes) orelse return error.OutOfMemory;
        }
        return self;
    }

    /// Apply encoded `Settings` to the responses that end from now on. The first use starts the
    /// thread. Only one thread may call this.
    pub fn configure(self: *LogWriter, encoded: []const u8) !void {
        try self.reserveSkipped();
        const destination = try Destination.decode(encoded);
        errdefer destination.deinit();
        if (self.handle == null) {
            try if (destination.isUsed()) self.start() else return destination.deinit();
        }
        self.mutex.lock();
        if (self.next) |skipped| {
            self.skipped.appendAssumeCapacity(skipped);
        } else {
            self.next_start = self.readEnds();
        }
        self.next = destination;
        self.mutex.unlock();
        records.wake(self.wake_fd.raw);
    }

    fn reserveSkipped(self: *LogWriter) error{ Busy, OutOfMemory }!void {
        self.mutex.lock();
        defer self.mutex.unlock();
        if (self.skipped.items.len == skipped_count_max) return error.Busy;
        try self.skipped.ensureUnusedCapacity(sys.allocator, 1);
    }

    fn closeSkipped(self: *LogWriter) void {
        while (true) {
            self.mutex.lock();
            const skipped = self.skipped.pop();
            self.mutex.unlock();
            (skipped orelse return).deinit();
        }
    }

    fn start(self: *LogWriter) !void {
        if (self.wake_fd.raw < 0) {
            self.wake_fd.store(sys.os.eventfd(0, linux.EFD.CLOEXEC | linux.EFD.NONBLOCK), .release);
            if (self.wake_fd.raw < 0) return error.System;
        }
        self.is_running.store(true, .release);
        errdefer self.is_running.store(false, .release);
        self.handle = try threads.spawn(run, .{self});
    }

    /// Write the queued lines and end the thread. A blocked thread is abandoned. Idempotent.
    pub fn stop(self: *LogWriter) void {
        const handle = self.handle orelse return;
        self.handle = null;
        self.is_stopping.store(true, .release);
        records.wake(self.wake_fd.raw);
        for (0..stop_timeout_ms) |_| {
            if (!self.is_running.load(.acquire)) return handle.join();
            _ = sys.os.nanosleep(&.{ .sec = 0, .nsec = std.time.ns_per_ms }, null);
        }
        handle.detach();
    }

    /// Free everything after `stop`, unless an abandoned thread still uses it.
    pub fn destroy(self: *LogWriter) void {
        if (self.is_running.load(.acquire)) return;
        if (self.wake_fd.raw >= 0) _ = sys.os.close(self.wake_fd.raw);
        if (self.next) |destination| destination.deinit();
        self.closeSkipped();
        self.skipped.deinit(sys.allocator);
        for (self.queues) |*queue| sys.freeBytes(queue.ring.bytes);
        sys.allocator.free(self.queues);
        self.tail.deinit(sys.allocator);
        sys.allocator.destroy(self);
    }

    /// Move complete lines of the live tail to `out`, and return their size in bytes.
    pub fn takeTail(self: *LogWriter, out: []u8) usize {
        self.mutex.lock();
        defer self.mutex.unlock();
        var writer = std.Io.Writer.fixed(out);
        if (self.tail_lost_count > 0) {
            writer.print("{{\"lost\":{d}}}\n", .{self.tail_lost_count}) catch return 0;
            self.tail_lost_count = 0;
        }
        const fitting = self.tail.items[0..@min(self.tail.items.len, out.len - writer.end)];
        const length = 1 + (std.mem.lastIndexOfScalar(u8, fitting, '\n') orelse return writer.end);
        writer.writeAll(fitting[0..length]) catch unreachable;
        self.tail.replaceRangeAssumeCapacity(0, length, "");
        return writer.end;
    }

    fn appendToTail(self: *LogWriter, line: []const u8) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        if (self.tail.items.len + line.len <= tail_bytes_max) {
            if (self.tail.appendSlice(sys.allocator, line)) return else |_| {}
        }
        self.tail_lost_count += 1;
    }

    fn clearTail(self: *LogWriter) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        self.tail.clearAndFree(sys.allocator);
        self.tail_lost_count = 0;
    }

    fn isSwitching(self: *LogWriter) bool {
        self.mutex.lock();
        defer self.mutex.unlock();
        return self.next != null or self.is_finishing;
    }

    fn readEnds(self: *const LogWriter) Positions {
        var ends: Positions = @splat(0);
        for (self.queues, 0..) |*queue, index| ends[index] = queue.ring.written.load(.acquire);
        return ends;
    }

    /// Have the next record wake the thread, and return whether it may sleep until then. A record
    /// can miss a flag that is just being set, so that takes a second round without records.
    fn awaitRecords(self: *LogWriter) bool {
        var was_awaiting = true;
        for (self.queues) |*queue| {
            if (!queue.is_awaited.swap(true, .seq_cst)) was_awaiting = false;
        }
        return was_awaiting;
    }

    fn run(self: *LogWriter) void {
        threads.begin("nc-log");
        defer self.is_running.store(false, .release);
        var buffers: Output.Buffers = undefined;
        var output = Output{ .log = self, .buffers = &buffers };
        defer output.joiner.deinit();
        defer output.destination.deinit();
        var previous_ends: Positions = @splat(0);
        while (true) {
            const is_last = self.is_stopping.load(.acquire);
            self.mutex.lock();
            const next = self.next;
            const ends = if (next == null) self.readEnds() else self.next_start;
            self.next, self.is_finishing = .{ null, next != null };
            self.mutex.unlock();
            output.drain(&ends);
            self.closeSkipped();
            if (next) |destination| {
                output.destination.deinit();
                output.destination = destination;
                if (!destination.settings.has_tail) self.clearTail();
                continue;
            }
            if (is_last) return;
            const fd = self.wake_fd.load(.acquire);
            var count: [8]u8 = undefined;
            const is_idle = !output.destination.isUsed() or
                (std.mem.eql(u64, &ends, &previous_ends) and self.awaitRecords());
            previous_ends = ends;
            if (sys.waitReadable(fd, if (is_idle) -1 else flush_interval_ms)) {
                _ = sys.os.read(fd, &count, count.len);
            }
        }
    }
};

/// The state that only the log's thread uses.
const Output = struct {
    log: *LogWriter,
    buffers: *Buffers,
    destination: Destination = .{},
    joiner: records.Joiner = .{},
    length: usize = 0,
    /// The size of the file if a failed write has left a partial line at its end; -1 for a pipe.
    torn_size: ?i64 = null,

    const Buffers = struct {
        records: [batch_bytes]u8,
        lines: [batch_bytes + line_format.line_bytes_max]u8,
        scratch: [line_format.line_bytes_max]u8,
    };

    fn drain(self: *Output, ends: *const Positions) void {
        const buffer = &self.buffers.records;
        for (self.log.queues, ends[0..self.log.queues.len]) |*queue, end| {
            const ring = &queue.ring;
            while (ring.taken.raw < end) {
                const length = ring.take(buffer[0..@min(buffer.len, end - ring.taken.raw)]);
                var rest: []const u8 = buffer[0..length];
                while (rest.len > 0) {
                    const head = std.mem.bytesToValue(Head, rest[0..@sizeOf(Head)]);
                    self.add(head, rest[@sizeOf(Head)..head.length]) catch self.countDropped(1);
                    rest = rest[head.length..];
                }
            }
        }
        self.flush();
    }

    fn add(self: *Output, head: Head, payload: []const u8) !void {
        const entry = try self.joiner.add(head, payload) orelse return;
        const settings = &self.destination.settings;
        var scratch = Scratch.init(&self.buffers.scratch);
        const line = try line_format.Line.init(&scratch, &entry, settings.options);
        var out = std.Io.Writer.fixed(self.buffers.lines[self.length..]);
        if (settings.has_tail) {
            try line.writeJson(&out, true);
            self.log.appendToTail(out.buffered());
            out.end = 0;
        }
        if (settings.fd == null) return;
        switch (settings.format) {
            .combined => try line.writeCombined(&out),
            .json => try line.writeJson(&out, false),
        }
        self.length += out.end;
        if (self.length >= batch_bytes) self.flush();
    }

    fn flush(self: *Output) void {
        if (self.length == 0) return;
        defer self.length = 0;
        const fd, const lines = .{ self.destination.settings.fd.?, &self.buffers.lines };
        if (self.torn_size) |size| {
            // A file of another size has been rotated or truncated since.
            const is_same = std.c.lseek(fd, 0, std.c.SEEK.END) == size;
            if (!is_same or writeAll(self.log, fd, "\n") > 0) self.torn_size = null;
        }
        const is_torn = self.torn_size != null;
        const written = if (is_torn) 0 else writeAll(self.log, fd, lines[0..self.length]);
        if (written > 0 and lines[written - 1] != '\n') {
            self.torn_size = std.c.lseek(fd, 0, std.c.SEEK.END);
        }
        self.countDropped(std.mem.count(u8, lines[written..self.length], "\n"));
    }

    fn countDropped(self: *Output, count: u64) void {
        _ = self.log.dropped_count.fetchAdd(count, .monotonic);
    }
};

/// Write until the end or an error, also to a nonblocking pipe. A pipe that stays full is given up
/// once it has been replaced. Returns the bytes written.
fn writeAll(log: *LogWriter, fd: i32, bytes: []const u8) usize {
    const is_file = std.c.lseek(fd, 0, std.c.SEEK.CUR) >= 0;
    var at: usize = 0;
    while (at < bytes.len) {
        const length = if (is_file) bytes.len - at else findAtomicLength(bytes[at..]);
        const count = std.c.write(fd, bytes[at..].ptr, length);
        if (count > 0) {
            at += @intCast(count);
        } else if (count < 0 and (sys.errno() == c.EAGAIN or sys.errno() == c.EINTR)) {
            var entry = [_]linux.pollfd{.{ .fd = fd, .events = linux.POLL.OUT, .revents = 0 }};
            if (std.c.poll(&entry, 1, flush_interval_ms) == 0 and log.isSwitching()) break;
        } else break;
    }
    return at;
}

/// Return the size of the first lines that a pipe keeps together, or that of one longer line.
fn findAtomicLength(lines: []const u8) usize {
    const end = std.mem.lastIndexOfScalar(u8, lines[0..@min(lines.len, atomic_bytes_max)], '\n');
    return 1 + (end orelse std.mem.indexOfScalar(u8, lines, '\n').?);
}
