//! Source of a response body: a slab object, a sequence of slices, or queued chunks.
//!
//! Tracks the position, the framing (plain or chunked) and the pin. It does no I/O: `gather` lists
//! the next bytes, and `advance` records how many the kernel accepted.
//!
//! Object bytes are sent with sendmsg, never sendfile, because the kernel would read queued page
//! references after the slot had been reused. Only resident bytes are listed. Others are requested
//! from disk and awaited like the bytes of a fill.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const slab_module = @import("../slab/slab.zig");
const body_disk_reads = @import("../slab/body_disk_reads.zig");
const corruption_check = @import("../slab/maintenance/corruption_check.zig");
const eviction = @import("../slab/maintenance/eviction.zig");
const Command = @import("../shared/python_command.zig").Command;
const DirectBuffer = @import("../disk/direct_io.zig").DirectBuffer;
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;
const ReadAhead = @import("read_ahead.zig").ReadAhead;
const Walk = @import("sliced_body.zig").Walk;
const Span = @import("../disk/residency_bitmap.zig").Span;
const Slab = slab_module.Slab;
const Object = slab_module.Object;

pub const Kind = enum(u8) { none, object, stream };
pub const State = enum { more, starved, finished, failed };

/// Maximum iovecs per sendmsg. With 1 MiB extents, 16 is already a large write.
pub const vector_count_max = 32;

pub const Vectors = struct {
    items: [vector_count_max]sys.Vector = undefined,
    count: usize = 0,
    bytes: usize = 0,

    pub fn isFull(self: *const Vectors) bool {
        return self.count == vector_count_max;
    }

    pub fn add(self: *Vectors, part: []const u8) void {
        if (part.len == 0) return;
        self.items[self.count] = .{ .base = part.ptr, .len = part.len };
        self.count += 1;
        self.bytes += part.len;
    }
};

pub const Source = struct {
    kind: Kind = .none,
    is_chunked: bool = false,
    is_pinned: bool = false,
    /// Whether all body bytes have been listed, so that only `frame` remains.
    is_ended: bool = false,
    has_run: bool = false,
    frame: [24]u8 = undefined,
    frame_at: u8 = 0,
    frame_end: u8 = 0,
    /// Body bytes passed to the kernel.
    sent: u64 = 0,

    object: ?*Object = null,
    handle: u64 = 0,
    position: u64 = 0,
    /// End offset of the current chunk.
    run_end: u64 = 0,
    /// One past the last byte to send; `length_unknown` for a fill without a declared length.
    end: u64 = 0,
    /// For a body that spans several slices: the slices after `object`.
    walk: ?*Walk = null,
    /// Whether the fill `object` was aborted, and the rest of the body follows as a stream.
    continues_as_stream: bool = false,

    first: ?*Command = null,
    last: ?*Command = null,
    /// For a stream: total bytes queued, and the declared Content-Length.
    queued: u64 = 0,
    declared_length: u64 = abi_types.length_unknown,
    unsent: u64 = 0,
    since_writable: u64 = 0,
    is_finished: bool = false,
    /// For a stream: whether its writer has failed, so that it fails after the queued bytes.
    is_truncated: bool = false,
    /// For a stream: whether it is waiting for the fill `handle` to pass `position`.
    is_waiting: bool = false,
    read_ahead: ReadAhead = .{},
    /// The granule that must be read from disk next; an empty mask if none. With direct I/O, `page`
    /// is the job ID.
    awaited: Span = .{ .page = 0, .mask = 0 },
    /// Direct I/O buffer that supplies the rest of the body. It is tried once per response.
    direct_buffer: ?*DirectBuffer = null,
    has_tried_direct_io: bool = false,

    pub fn frameRest(self: *const Source) []const u8 {
        return self.frame[self.frame_at..self.frame_end];
    }

    fn setFrame(self: *Source, parts: []const []const u8) void {
        self.frame_at = 0;
        self.frame_end = 0;
        for (parts) |part| {
            @memcpy(self.frame[self.frame_end..][0..part.len], part);
            self.frame_end += @intCast(part.len);
        }
    }

    /// Append the next body bytes, up to about `budget`, to `vectors` without consuming them.
    pub fn gather(self: *Source, slab: *Slab, vectors: *Vectors, budget: usize) State {
        self.awaited.mask = 0;
        if (self.position == self.end and self.hasMoreSlices()) self.nextSlice(slab);
        if (self.continues_as_stream and
            !self.has_run and
            self.position == self.object.?.filled() and
            self.frameRest().len == 0)
        {
            self.becomeStream(slab);
        }
        if (self.read_ahead.isDue()) self.requestReadAhead(slab);
        return switch (self.kind) {
            .none => .finished,
            .object => self.gatherObject(slab, vectors, budget),
            .stream => self.gatherStream(slab, vectors, budget),
        };
    }

    /// Whether more slices follow the current object.
    pub fn hasMoreSlices(self: *const Source) bool {
        return self.kind == .object and self.walk != null and !self.walk.?.cursor.isDone();
    }

    /// Replace the slice that has been sent with the next one. If that is missing, become a stream
    /// for the remainder, which a miss writes after `Walk.startMiss`.
    fn nextSlice(self: *Source, slab: *Slab) void {
        self.releaseDirectBuffer(slab);
        if (self.is_pinned) slab.unpin(self.object.?);
        const cursor = &self.walk.?.cursor;
        const part = cursor.take(slab) orelse {
            self.* = .{
                .kind = .stream,
                .declared_length = cursor.end - cursor.at,
                .sent = self.sent,
                .walk = self.walk,
            };
            return;
        };
        slab.pin(part.object);
        self.is_pinned = true;
        self.object = part.object;
        self.handle = slab.handleOf(part.object);
        self.position = part.first;
        self.run_end = part.first;
        self.end = part.end;
    }

    /// Leave an aborted fill that has been sent, and ask for the rest with a WRITABLE event.
    fn becomeStream(self: *Source, slab: *Slab) void {
        const rest = if (self.end == abi_types.length_unknown)
            self.end
        else
            self.end - self.position;
        const stream = Source{
            .kind = .stream,
            .is_chunked = self.is_chunked,
            .declared_length = rest,
            .sent = self.sent,
            .since_writable = abi_types.write_low_bytes + 1,
        };
        self.release(slab);
        self.* = stream;
    }

    fn gatherObject(self: *Source, slab: *Slab, vectors: *Vectors, budget: usize) State {
        const object = self.object.?;
        if (self.position == self.run_end and self.frameRest().len == 0 and !self.is_ended) {
            switch (self.nextRun(object)) {
                .more => {},
                else => |state| return state,
            }
        }
        vectors.add(self.frameRest());
        var left = budget;
        const state = self.gatherBody(slab, object, self.position, self.run_end, vectors, &left);
        if (state != .finished) return state;
        return if (self.is_ended and self.frameRest().len == 0) .finished else .more;
    }

    /// Append already written bytes of an object. Returns `finished` if all of [first, end) fit.
    fn gatherBody(
        self: *Source,
        slab: *Slab,
        object: *Object,
        first: u64,
        end: u64,
        vectors: *Vectors,
        left: *usize,
    ) State {
        if (first == end) return .finished;
        if (object.isUnverified() or object.isDamaged()) {
            switch (corruption_check.classify(slab, object, 0)) {
                .servable => {},
                .rejected => return .failed,
                .needs_load => {
                    body_disk_reads.request(slab, object, 0, object.filled());
                    const first_absent = body_disk_reads.findAbsent(
                        slab,
                        object,
                        0,
                        object.filled(),
                    ) orelse first;
                    return self.wait(slab, object, first_absent);
                },
            }
        }
        const wanted = @min(end, first +| left.*);
        if (self.direct_buffer) |direct_buffer| switch (direct_buffer.state.load(.seq_cst)) {
            .reading => return .starved,
            .ready => {
                const skipped = first - direct_buffer.first;
                vectors.add(
                    direct_buffer.buffer[skipped .. wanted - direct_buffer.first],
                );
                return .more;
            },
            .failed, .abandoned => self.releaseDirectBuffer(slab),
        };
        const ready = body_disk_reads.findAbsent(slab, object, first, wanted) orelse wanted;
        // Send what is available before reading from disk: the client may not even accept that.
        if (ready == first and wanted != first and vectors.count == 0) {
            return self.wait(slab, object, first);
        }
        var at = first;
        while (at < ready and !vectors.isFull()) {
            const chunk = slab.chunkAt(object, at);
            const count: usize = @intCast(@min(chunk.len, ready - at));
            if (count == 0) return .failed;
            vectors.add(chunk[0..count]);
            at += count;
            left.* -= count;
        }
        body_disk_reads.recordAccess(slab, object, first, at, self.read_ahead.isOpen());
        return if (at == end) .finished else .more;
    }

    /// Start the disk read for the body byte at offset `at`, and wait for it.
    fn wait(self: *Source, slab: *Slab, object: *Object, at: u64) State {
        const residency = &slab.arena.residency;
        const byte = slab.chunkAt(object, at)[0..1];
        const granule = residency.spanOf(byte);
        if (residency.isUnreadable(granule)) {
            object.markDamaged();
            return .failed;
        }
        if (self.mayUseDirectIo(object) and residency.isCold(granule)) {
            self.has_tried_direct_io = true;
            self.direct_buffer = body_disk_reads.requestDirect(
                slab,
                object,
                at,
                @min(self.end, object.filled()),
            );
            if (self.direct_buffer) |direct_buffer| {
                self.awaited.page = residency.jobOf(direct_buffer);
                return .starved;
            }
        }
        self.read_ahead.stall(residency.isWanted(granule), residency.bytes_max);
        if (self.read_ahead.isDue()) self.requestReadAhead(slab);
        residency.request(byte);
        self.awaited = granule;
        return .starved;
    }

    fn mayUseDirectIo(self: *const Source, object: *const Object) bool {
        if (self.kind != .object or self.has_tried_direct_io or self.read_ahead.isOpen()) {
            return false;
        }
        return object.state() == .live and !object.isUnverified();
    }

    fn releaseDirectBuffer(self: *Source, slab: *Slab) void {
        if (self.direct_buffer) |direct_buffer| {
            slab.arena.residency.direct_buffers.leave(direct_buffer);
        }
        self.direct_buffer = null;
    }

    /// Request one read-ahead window of the body from disk.
    fn requestReadAhead(self: *Source, slab: *Slab) void {
        var left: u64 = self.read_ahead.window_bytes;
        self.read_ahead.left_bytes = self.read_ahead.window_bytes;
        if (self.kind == .object) {
            const end = @min(self.end, self.position + left);
            body_disk_reads.request(slab, self.object.?, self.position, end);
            if (self.walk) |walk| walk.cursor.readAhead(slab, self.position + left - end);
            return;
        }
        var item = self.first;
        while (item) |command| : (item = command.following) {
            const count = @min(left, command.length - command.taken);
            const first = command.offset + command.taken;
            if (command.object) |object| {
                body_disk_reads.request(slab, object, first, first + count);
            }
            left -= count;
            if (left == 0) return;
        }
        self.read_ahead.left_bytes -= @intCast(left);
    }

    /// Start the next run of readable bytes, or report that the body is starved, finished or
    /// failed.
    fn nextRun(self: *Source, object: *Object) State {
        const state = object.state();
        const filled = object.followable();
        if (state == .free) return .failed;
        const end = if (self.end != abi_types.length_unknown)
            self.end
        else if (state == .live) object.bodyLength() else abi_types.length_unknown;
        const readable = @min(filled, end);
        const separator: []const u8 = if (self.has_run) "\r\n" else "";
        if (readable > self.position) {
            self.run_end = readable;
            if (self.is_chunked) {
                var digits: [16]u8 = undefined;
                const size = std.fmt.bufPrint(&digits, "{x}", .{readable - self.position}) catch
                    unreachable;
                self.setFrame(&.{ separator, size, "\r\n" });
                self.has_run = true;
            }
            return .more;
        }
        if (self.position < end and self.has_run) {
            // End the chunk before waiting, because many clients read only whole chunks.
            self.has_run = false;
            self.setFrame(&.{separator});
            return .more;
        }
        // Readers of an aborted fill get the bytes written so far before they are aborted.
        if (self.position < end) {
            return if (state == .filling) .starved else .failed;
        }
        self.is_ended = true;
        if (!self.is_chunked) return .finished;
        self.setFrame(&.{ separator, "0\r\n\r\n" });
        return .more;
    }

    fn gatherStream(self: *Source, slab: *Slab, vectors: *Vectors, budget: usize) State {
        self.is_waiting = false;
        var left = budget;
        var item = self.first;
        while (item) |command| : (item = command.following) {
            if (left == 0 or vectors.isFull()) return .more;
            if (command.object) |object| {
                switch (self.gatherStored(slab, command, object, vectors, &left)) {
                    .finished => continue,
                    else => |state| return state,
                }
            }
            const rest = command.framedRest();
            const count = @min(rest.len, left);
            vectors.add(rest[0..count]);
            if (count < rest.len) return .more;
            left -= count;
        }
        if (vectors.isFull()) return .more;
        vectors.add(self.frameRest());
        if (vectors.count > 0) return .more;
        if (self.is_truncated) return .failed;
        if (!self.is_finished) return .starved;
        return .finished;
    }

    /// Append the bytes of one queued object range. Returns `finished` if all of them fit.
    fn gatherStored(
        self: *Source,
        slab: *Slab,
        command: *Command,
        object: *Object,
        vectors: *Vectors,
        left: *usize,
    ) State {
        const state = object.state();
        if (state == .free) return .failed;
        const end = command.offset + command.length;
        const readable = @min(object.filled(), end);
        const first = command.offset + command.taken;
        const at = @max(first, readable);
        const gathered = self.gatherBody(slab, object, first, at, vectors, left);
        if (gathered != .finished) return gathered;
        if (at == end) return .finished;
        if (state != .filling) return .failed;
        if (vectors.count > 0) return .more;
        self.is_waiting = true;
        self.object = object;
        self.handle = command.handle;
        self.position = at;
        return .starved;
    }

    /// Whether a starved source is waiting for a fill or the disk, rather than for a chunk.
    pub fn isAwaitingData(self: *const Source) bool {
        return self.kind == .object or self.is_waiting or self.awaited.mask != 0;
    }

    /// Return the ID that wakes a waiting source: a disk job or a fill handle.
    pub fn awaitedId(self: *const Source) u64 {
        if (self.awaited.mask != 0 or self.direct_buffer != null) return self.awaited.page;
        return self.handle;
    }

    /// Whether the awaited fill or disk read has progressed since the source starved.
    pub fn hasMoved(self: *const Source, slab: *Slab) bool {
        if (self.direct_buffer) |direct_buffer| {
            return direct_buffer.state.load(.seq_cst) != .reading;
        }
        if (self.awaited.mask != 0) return !slab.arena.residency.isWanted(self.awaited);
        return self.object.?.state() != .filling or self.object.?.followable() > self.position;
    }

    /// Consume `count` bytes from the last `gather` that the kernel accepted.
    pub fn advance(self: *Source, slab: *Slab, count: usize) void {
        var left = count;
        self.read_ahead.advance(count);
        if (self.kind == .object) {
            left -= self.advanceFrame(left);
            self.position += left;
            self.sent += left;
            return;
        }
        while (left > 0) {
            const command = self.first orelse {
                _ = self.advanceFrame(left);
                return;
            };
            const rest: usize = if (command.object != null)
                @intCast(command.length - command.taken)
            else
                command.framedRest().len;
            const taken = @min(rest, left);
            if (command.object != null) command.taken += taken else command.framed_at += taken;
            left -= taken;
            if (taken < rest) return;
            self.first = command.following;
            if (self.first == null) self.last = null;
            self.unsent -= command.length;
            self.sent += command.length;
            drop(slab, command);
        }
    }

    fn advanceFrame(self: *Source, count: usize) usize {
        const taken: u8 = @intCast(@min(self.frame_end - self.frame_at, count));
        self.frame_at += taken;
        return taken;
    }

    fn drop(slab: *Slab, command: *Command) void {
        if (command.object) |object| slab.unpin(object);
        command.destroy();
    }

    /// Take ownership of a queued write. Returns false if it exceeds the declared length, or if out
    /// of memory.
    pub fn enqueue(self: *Source, command: *Command) bool {
        if (command.object == null) command.frameAs(self.is_chunked);
        const needs_framing = self.is_chunked and command.object != null;
        var line: [18]u8 = undefined;
        const has_header = !needs_framing or
            self.appendFraming(
                .of(command),
                std.fmt.bufPrint(&line, "{x}\r\n", .{command.length}) catch unreachable,
            );
        self.append(command);
        if (!has_header or (needs_framing and !self.appendFraming(.of(command), "\r\n"))) {
            return false;
        }
        self.queued += command.length;
        self.unsent += command.length;
        self.since_writable += command.length;
        return self.queued <= self.declared_length;
    }

    fn append(self: *Source, command: *Command) void {
        command.following = null;
        if (self.last) |last| last.following = command else self.first = command;
        self.last = command;
    }

    fn appendFraming(self: *Source, account: *MemoryAccount, text: []const u8) bool {
        self.append(Command.createFraming(account, text) orelse return false);
        return true;
    }

    /// Whether the body began without a Content-Length.
    pub fn hasUnknownLength(self: *const Source) bool {
        const length = if (self.kind == .stream) self.declared_length else self.end;
        return length == abi_types.length_unknown;
    }

    /// Mark the end of the stream. Returns false if it is shorter than the declared length.
    pub fn finish(self: *Source) bool {
        if (self.declared_length != abi_types.length_unknown and
            self.queued != self.declared_length)
        {
            return false;
        }
        if (self.is_chunked) self.setFrame(&.{"0\r\n\r\n"});
        self.is_finished = true;
        return true;
    }

    /// Whether a stream has passed its declared length to the kernel.
    pub fn isFullySent(self: *const Source) bool {
        return self.kind == .stream and self.queued == self.declared_length and self.first == null;
    }

    /// Return `sent` plus the sent part of the current queued write.
    pub fn sentBytes(self: *const Source) u64 {
        return self.sent + if (self.first) |command| command.sentBytes() else 0;
    }

    /// Return true once each time the queue drains to the low-water mark after exceeding it. The
    /// writer counts its bytes since the last WRITABLE event, so every pause gets an event.
    pub fn takeWritable(self: *Source) bool {
        if (self.kind != .stream or self.is_finished) return false;
        if (self.since_writable <= abi_types.write_low_bytes) return false;
        if (self.unsent > abi_types.write_low_bytes) return false;
        self.since_writable = 0;
        return true;
    }

    /// Pin the object so that it stays valid after this event loop iteration.
    pub fn pin(self: *Source, slab: *Slab) void {
        if (self.kind != .object or self.is_pinned) return;
        slab.pin(self.object.?);
        self.is_pinned = true;
    }

    /// Return the slab bytes that this response pins. A shared object is divided among its pins.
    pub fn heldBytes(self: *const Source, slab: *Slab) u64 {
        if (self.kind == .object) {
            return if (self.is_pinned) pinnedShareOf(slab, self.object.?) else 0;
        }
        var sum: u64 = 0;
        var item = self.first;
        while (item) |command| : (item = command.following) {
            if (command.object) |object| sum += pinnedShareOf(slab, object);
        }
        return sum;
    }

    fn pinnedShareOf(slab: *Slab, object: *const Object) u64 {
        return eviction.footprint(slab, object) / @max(1, slab.pinsOf(object).count());
    }

    pub fn release(self: *Source, slab: *Slab) void {
        self.releaseDirectBuffer(slab);
        if (self.is_pinned) slab.unpin(self.object.?);
        if (self.walk) |walk| walk.destroy(slab);
        while (self.first) |command| {
            self.first = command.following;
            drop(slab, command);
        }
        self.* = .{};
    }
};
