//! An HTTP/2 server connection, built on libnghttp2.
//!
//! It connects a socket to the streams of downstream/multiplexed_session.zig and manages the
//! connection's deadlines. The library schedules streams according to RFC 9218.
//!
//! The library's read and write calls are not reentrant. Callbacks therefore only submit frames,
//! and `flush` sends them later in the event loop iteration. Resets and termination change
//! the state of the library's parser, so they are submitted only after the library has returned.
//!
//! Assertions are active in releases. They guard only what the engine itself decides: which session
//! owns a stream, and the order in which a response is submitted.

const std = @import("std");
const c = @import("c");
const abi_types = @import("../shared/abi_types.zig");
const callbacks = @import("callbacks.zig");
const teardown = @import("../downstream/teardown.zig");
const stream_input = @import("../downstream/stream_input.zig");
const output = @import("../downstream/output.zig");
const min_data_rate = @import("../downstream/min_data_rate.zig");
const receive_window = @import("../downstream/receive_window.zig");
const multiplexed_session = @import("../downstream/multiplexed_session.zig");
const memory_account = @import("../memory_account.zig");
const HeadBuilder = @import("../http/header_list_conversion.zig").HeadBuilder;
const Pair = @import("../http/header_list_conversion.zig").Pair;
const FloodBudget = @import("flood_limit.zig").FloodBudget;
const SessionMemory = @import("../net/small_block_allocator.zig").SessionMemory;
const Worker = @import("../downstream/thread_state.zig").Worker;
const Socket = @import("../downstream/socket.zig").Socket;
const linux = std.os.linux;
const Stream = multiplexed_session.Stream;
const BaseSession = multiplexed_session.BaseSession;

const assert = std.debug.assert;

/// The client connection preface (RFC 9113 section 3.4).
pub const preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const streams_max = 128;
/// The initial connection receive window. It limits only the bytes in flight.
const window_bytes = 1 << 20;
/// Frames that may be queued for a client that sends but does not read. One read cannot cause this
/// many.
const queued_frames_max = 10_000;
/// Grace period after a shutdown notice, so that requests already in flight are served.
const shutdown_grace_ms = 500;

/// Delays before resetting a stream, so that the client sees the response first. curl 7.88 treats a
/// reset in the same packet as a server error and shows neither status nor body.
const early_reset_ms = 1000;
const truncated_reset_ms = 100;
const early_max = 16;

const operations = multiplexed_session.Operations{
    .respond = respond,
    .wake = wake,
    .reset = reset,
    .credit = credit,
    .widen = widen,
    .flush = flush,
    .destroy = destroyByEngine,
};

pub const Session = struct {
    parent: BaseSession,
    socket: *Socket,
    library: *c.nghttp2_session,
    library_memory: SessionMemory,
    flood_budget: FloodBudget = .{},
    /// The request whose headers are arriving. The session holds a buffer only during that time.
    head: HeadBuilder = .{ .buffer = &.{} },
    head_stream: i32 = 0,
    /// Whether a frame arrived or a response ended, which restarts the idle timeout.
    has_activity: bool = true,
    is_closing: bool = false,
    /// Whether the client has exhausted `flood_budget`, and GOAWAY has been submitted for that.
    flood: enum { none, detected, terminated } = .none,
    /// Resets for `submitScheduled`. Every read and flush empties the list, so it is bounded by the
    /// open streams and the requests in one read.
    resets_due: std.ArrayList(struct { id: i32, code: u32 }) = .empty,
    /// Streams awaiting a delayed reset, because the response ended before the request or was
    /// truncated (`truncated_mask`).
    early: [early_max]i32 = undefined,
    truncated_mask: u16 = 0,
    early_count: u32 = 0,
    reset_due_ms: u64 = 0,
    /// The connection's regular deadline, saved while `reset_due_ms` replaces it.
    own_deadline_ms: ?u64 = null,

    /// Return the session of a socket in the `http2` phase.
    pub fn of(socket: *Socket) *Session {
        const self = sessionOf(socket.session.?);
        assert(socket.phase == .http2 and self.socket == socket);
        return self;
    }

    /// Switch a socket to HTTP/2. Returns false if out of memory, and the caller must then close
    /// it.
    pub fn begin(worker: *Worker, socket: *Socket) bool {
        assert(socket.session == null);
        const account = &socket.memory.account;
        const self = account.allocator().create(Session) catch return false;
        self.* = .{
            .parent = .{
                .operations = &operations,
                .worker = worker,
                .memory = account,
                .peer = socket.peer,
            },
            .socket = socket,
            .library = undefined,
            .library_memory = .{ .blocks = &worker.blocks, .account = .{ .parent = account } },
        };
        var library: ?*c.nghttp2_session = null;
        const status = c.nghttp2_session_server_new3(
            &library,
            callbacks.library_callbacks.?,
            self,
            callbacks.library_options.?,
            self.library_memory.functions(c.nghttp2_mem),
        );
        if (status != 0) {
            self.library_memory.deinit();
            memory_account.free(self);
            return false;
        }
        self.library = library.?;
        self.parent.peer.protocol = .http2;
        teardown.dropExchange(worker, socket);
        socket.session = &self.parent;
        socket.phase = .http2;
        const settings = [_]c.nghttp2_settings_entry{
            .{ .settings_id = c.NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, .value = streams_max },
            .{
                .settings_id = c.NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE,
                .value = receive_window.initial_bytes,
            },
            .{
                .settings_id = c.NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE,
                .value = worker.limits.header_bytes_max,
            },
            .{ .settings_id = c.NGHTTP2_SETTINGS_ENABLE_CONNECT_PROTOCOL, .value = 1 },
            .{ .settings_id = c.NGHTTP2_SETTINGS_NO_RFC7540_PRIORITIES, .value = 1 },
        };
        self.parent.scheduleFlush();
        return c.nghttp2_submit_settings(self.library, 0, &settings, settings.len) == 0 and
            c.nghttp2_session_set_local_window_size(self.library, 0, 0, window_bytes) == 0;
    }

    /// Free the session and its streams. The caller then closes the socket or lets it linger.
    fn destroy(self: *Session) void {
        self.parent.assertNotInCallback();
        assert(self.socket.session == &self.parent);
        while (self.parent.streams) |stream| teardown.cancelStream(stream);
        assert(self.parent.stream_count == 0);
        self.parent.cancelFlush();
        self.releaseBuffer();
        c.nghttp2_session_del(self.library);
        self.resets_due.deinit(self.parent.memory.allocator());
        self.socket.session = null;
        self.library_memory.deinit();
        memory_account.free(self);
    }

    /// Grow the header buffer if `count` more bytes do not fit. Most requests need only the small
    /// one.
    pub fn reserveHead(self: *Session, count: usize) void {
        const buffers = &self.parent.worker.buffers;
        const held = self.head.buffer;
        if (held.len - self.head.length >= count or held.len >= buffers.large_bytes) return;
        const larger = buffers.take(self.parent.memory, buffers.large_bytes) orelse return;
        @memcpy(larger[0..self.head.length], held[0..self.head.length]);
        buffers.give(held);
        self.head.buffer = larger;
    }

    fn releaseBuffer(self: *Session) void {
        if (self.head.buffer.len > 0) self.parent.worker.buffers.give(self.head.buffer);
        self.head = .{ .buffer = &.{} };
        self.head_stream = 0;
    }

    // ------------------------------------------------------------ the socket

    pub fn serve(self: *Session, ready: u32) void {
        const worker = self.parent.worker;
        const socket = self.socket;
        if (ready & (linux.EPOLL.ERR | linux.EPOLL.HUP) != 0 and ready & linux.EPOLL.IN == 0) {
            return teardown.closeSocket(worker, socket);
        }
        self.parent.scheduleFlush();
        if (ready & linux.EPOLL.IN == 0) return;
        self.library_memory.prefetch(self.library, worker.loop.now_ms);
        switch (socket.receive(worker.inbox, worker.inbox.len, &worker.loop.stats)) {
            .nothing => {},
            .end, .failed => teardown.closeSocket(worker, socket),
            .bytes => |count| self.take(worker.inbox[0..count]),
        }
    }

    /// Pass received bytes to the library. After a fatal error, `flush` closes the connection.
    pub fn take(self: *Session, bytes: []const u8) void {
        if (self.flood != .none) return;
        const result = self.parent.callLibrary(
            c.nghttp2_session_mem_recv2,
            .{ self.library, bytes.ptr, bytes.len },
        );
        if (result >= 0) self.submitScheduled();
        // These are not errors to report in a frame: the input is not HTTP/2, is a flood, or
        // exhausted memory.
        const queued = c.nghttp2_session_get_outbound_queue_size(self.library);
        if (result < 0 or queued > queued_frames_max) self.socket.link.is_broken = true;
    }

    /// Start a graceful shutdown: send GOAWAY, and finish the requests that the client has already
    /// sent.
    pub fn drain(self: *Session) void {
        self.parent.assertNotInCallback();
        if (self.is_closing) return;
        self.is_closing = true;
        self.checkMemory(c.nghttp2_submit_shutdown_notice(self.library));
        // A client that is still reading a response keeps its send deadline.
        if (!self.socket.link.is_blocked) {
            self.own_deadline_ms = null;
            self.socket.link.deadline_ms = self.parent.worker.loop.now_ms + shutdown_grace_ms;
        }
        self.parent.scheduleFlush();
    }

    /// Handle the connection's deadline: send delayed resets, drop a slow client, or send GOAWAY.
    pub fn expire(self: *Session) void {
        self.parent.assertNotInCallback();
        const worker = self.parent.worker;
        const socket = self.socket;
        const link = &socket.link;
        if (self.early_count > 0 and worker.loop.now_ms >= self.reset_due_ms) {
            return self.resetEarly();
        }
        if (link.is_blocked) {
            return if (!min_data_rate.renewWindow(worker, link)) min_data_rate.dropClient(
                worker,
                link,
            );
        }
        if (link.awaited == .head) return teardown.closeSocket(worker, socket);
        link.deadline_ms = 0;
        if (!self.is_closing) abi_types.bump(&worker.loop.stats.timeouts_idle, 1);
        self.is_closing = true;
        const last = c.nghttp2_session_get_last_proc_stream_id(self.library);
        self.checkMemory(
            c.nghttp2_submit_goaway(self.library, 0, last, c.NGHTTP2_NO_ERROR, null, 0),
        );
        self.parent.scheduleFlush();
    }

    /// Schedule a reset for a stream whose response ended before its request.
    pub fn endEarly(self: *Session, id: i32) void {
        self.resetLater(id, early_reset_ms);
    }

    /// Schedule a reset for a stream whose response cannot be completed.
    pub fn endTruncated(self: *Session, id: i32) void {
        self.resetLater(id, truncated_reset_ms);
        self.truncated_mask |= @as(u16, 1) << @intCast(self.early_count - 1);
    }

    fn resetLater(self: *Session, id: i32, delay_ms: u64) void {
        if (self.early_count == early_max) self.resetEarly();
        assert(self.truncated_mask >> @intCast(self.early_count) == 0);
        const due_ms = self.parent.worker.loop.now_ms + delay_ms;
        self.reset_due_ms = if (self.early_count == 0) due_ms else @min(self.reset_due_ms, due_ms);
        self.early[self.early_count] = id;
        self.early_count += 1;
    }

    /// End the delay of the resets, so that clients can stop sending request bodies (RFC 9113
    /// section 8.1).
    fn resetEarly(self: *Session) void {
        for (self.early[0..self.early_count], 0..) |id, index| {
            const is_truncated = self.truncated_mask >> @intCast(index) & 1 != 0;
            const remote_closed = c.nghttp2_session_get_stream_remote_close(self.library, id);
            if (remote_closed < 0 or (remote_closed > 0 and !is_truncated)) continue;
            const code: u32 = if (is_truncated) c.NGHTTP2_INTERNAL_ERROR else c.NGHTTP2_NO_ERROR;
            self.scheduleReset(id, code);
        }
        self.early_count = 0;
        self.truncated_mask = 0;
        self.has_activity = true;
        self.parent.scheduleFlush();
    }

    /// Send the library's output until it is exhausted or the socket blocks.
    fn send(self: *Session) output.Progress {
        const worker = self.parent.worker;
        const socket = self.socket;
        socket.sent_in_iteration = 0;
        if (!socket.link.is_broken) self.submitScheduled();
        while (true) {
            const progress = output.flush(worker, socket);
            if (progress != .done) return progress;
            // Yield to other connections.
            if (socket.sent_in_iteration >= output.iteration_bytes_max) return .blocked;
            // The library returns other frames one at a time, but DATA frames are already in the
            // output buffer.
            while (worker.loop.out_length < callbacks.gathered_bytes_max) {
                var start: [*c]const u8 = undefined;
                const count = self.parent.callLibrary(
                    c.nghttp2_session_mem_send2,
                    .{ self.library, &start },
                );
                if (count < 0) return .dead;
                self.submitScheduled();
                if (count == 0) break;
                worker.loop.emit(&socket.link, start[0..@intCast(count)]);
            }
            if (worker.loop.out_length == 0) return .done;
        }
    }

    fn isOver(self: *Session) bool {
        return c.nghttp2_session_want_read(self.library) == 0 and
            c.nghttp2_session_want_write(self.library) == 0;
    }

    /// Update the connection's deadline and epoll interest.
    fn settle(self: *Session, was_blocked: bool) void {
        const worker = self.parent.worker;
        const socket = self.socket;
        const link = &socket.link;
        const options = &worker.options;
        const is_within_head = self.head_stream != 0;
        if (self.own_deadline_ms) |own_ms| link.deadline_ms = own_ms;
        self.own_deadline_ms = null;
        if (link.is_blocked) {
            const moves = socket.sent_in_iteration > 0 and options.client_bytes_per_s_min == 0;
            if (moves or !was_blocked) min_data_rate.begin(worker, link, options.send_timeout_ms);
        } else if (is_within_head) {
            if (link.awaited != .head) {
                link.deadline_ms = worker.loop.now_ms + options.header_timeout_ms;
            }
        } else if (self.is_closing) {
            // Unless the socket was blocked, keep the deadline that `drain` set.
            if (was_blocked) link.deadline_ms = worker.loop.now_ms + shutdown_grace_ms;
        } else if (self.parent.stream_count > 0) {
            link.deadline_ms = 0; // Streams have their own deadlines.
        } else if (self.has_activity or link.deadline_ms == 0 or was_blocked) {
            link.deadline_ms = worker.loop.now_ms + options.idle_timeout_ms;
        }
        if (self.early_count > 0 and
            (link.deadline_ms == 0 or link.deadline_ms > self.reset_due_ms))
        {
            self.own_deadline_ms = link.deadline_ms;
            link.deadline_ms = self.reset_due_ms;
        }
        link.awaited = if (is_within_head) .head else .nothing;
        self.has_activity = false;
        // Keep reading while blocked, because the next frame may be a needed window update.
        const events: u32 = if (link.is_blocked)
            linux.EPOLL.IN | linux.EPOLL.OUT
        else
            linux.EPOLL.IN;
        socket.watch(worker.epoll, events);
    }

    // ------------------------------------------------------------ streams

    pub fn streamOf(self: *Session, id: i32) ?*Stream {
        const user_data = c.nghttp2_session_get_stream_user_data(self.library, id) orelse {
            return null;
        };
        const stream: *Stream = @ptrCast(@alignCast(user_data));
        // Stream records are reused, so a missing `forget` would mix up two clients' responses.
        assert(self.idOf(stream) == id);
        return stream;
    }

    /// Return the ID of an open stream of this session.
    fn idOf(self: *const Session, stream: *const Stream) i32 {
        assert(stream.parent == &self.parent);
        return @intCast(stream.id);
    }

    pub fn forget(self: *Session, id: i32) void {
        _ = c.nghttp2_session_set_stream_user_data(self.library, id, null);
    }

    pub fn beginRequest(self: *Session, id: i32, is_ended: bool) void {
        const stream = stream_input.open(&self.parent, id) orelse {
            self.releaseBuffer();
            self.scheduleReset(id, c.NGHTTP2_REFUSED_STREAM);
            return;
        };
        _ = c.nghttp2_session_set_stream_user_data(self.library, id, stream);
        self.head_stream = 0;
        stream_input.begin(stream, &self.head, is_ended);
        self.releaseBuffer();
    }

    pub fn scheduleReset(self: *Session, id: i32, code: u32) void {
        self.resets_due.append(self.parent.memory.allocator(), .{ .id = id, .code = code }) catch {
            self.socket.link.is_broken = true;
        };
        self.parent.scheduleFlush();
    }

    /// Close the connection if the library could not queue a frame, for which the client would
    /// wait forever.
    pub fn checkMemory(self: *Session, result: c_int) void {
        if (result != c.NGHTTP2_ERR_NOMEM) return;
        self.socket.link.is_broken = true;
        self.parent.scheduleFlush();
    }

    /// Schedule GOAWAY with ENHANCE_YOUR_CALM, and ignore further input.
    pub fn closeForFlood(self: *Session) void {
        if (self.flood != .none) return;
        self.flood = .detected;
        self.is_closing = true;
        self.parent.scheduleFlush();
    }

    /// Pass the scheduled resets and termination to the library.
    fn submitScheduled(self: *Session) void {
        self.parent.assertNotInCallback();
        if (self.flood == .detected) {
            assert(self.is_closing);
            self.flood = .terminated;
            self.checkMemory(
                c.nghttp2_session_terminate_session(self.library, c.NGHTTP2_ENHANCE_YOUR_CALM),
            );
        }
        if (self.resets_due.items.len == 0) return;
        for (self.resets_due.items) |due| {
            // The client may have reset the stream meanwhile (RFC 9113 section 5.4.2).
            if (c.nghttp2_session_get_stream_remote_close(self.library, due.id) < 0) continue;
            self.checkMemory(c.nghttp2_submit_rst_stream(self.library, 0, due.id, due.code));
        }
        self.resets_due.clearAndFree(self.parent.memory.allocator());
    }
};

// ---------------------------------------------------------------- stream operations

fn sessionOf(parent: *BaseSession) *Session {
    return @fieldParentPtr("parent", parent);
}

fn destroyByEngine(parent: *BaseSession) void {
    sessionOf(parent).destroy();
}

fn respond(
    parent: *BaseSession,
    stream: *Stream,
    status: u16,
    pairs: []const Pair,
    is_end: bool,
) void {
    const self = sessionOf(parent);
    const id = self.idOf(stream);
    stream.assertMayRespond(status, is_end);
    parent.scheduleFlush();
    if (status < 200) {
        _ = c.nghttp2_submit_headers(
            self.library,
            0,
            id,
            null,
            Pair.toLibrary(c.nghttp2_nv, pairs),
            pairs.len,
            null,
        );
        return;
    }
    if (is_end) self.forget(id);
    const provider = c.nghttp2_data_provider2{ .read_callback = callbacks.readBody };
    const result = c.nghttp2_submit_response2(
        self.library,
        id,
        Pair.toLibrary(c.nghttp2_nv, pairs),
        pairs.len,
        if (is_end) null else &provider,
    );
    if (result != 0) self.scheduleReset(id, c.NGHTTP2_INTERNAL_ERROR);
}

fn wake(parent: *BaseSession, stream: *Stream) void {
    const self = sessionOf(parent);
    self.checkMemory(c.nghttp2_session_resume_data(self.library, self.idOf(stream)));
    parent.scheduleFlush();
}

fn reset(parent: *BaseSession, stream: *Stream, reason: multiplexed_session.Reset) void {
    const self = sessionOf(parent);
    const id = self.idOf(stream);
    self.forget(id);
    self.scheduleReset(id, switch (reason) {
        .internal => c.NGHTTP2_INTERNAL_ERROR,
        .refused => c.NGHTTP2_REFUSED_STREAM,
        .cancelled => c.NGHTTP2_CANCEL,
    });
}

fn credit(parent: *BaseSession, stream: *Stream, count: usize) void {
    const self = sessionOf(parent);
    self.checkMemory(c.nghttp2_session_consume_stream(self.library, self.idOf(stream), count));
}

fn widen(parent: *BaseSession, stream: *Stream, _: usize) void {
    const size: i32 = @intCast(stream.window.bytes);
    const self = sessionOf(parent);
    const id = self.idOf(stream);
    self.checkMemory(c.nghttp2_session_set_local_window_size(self.library, 0, id, size));
    if (2 * size > c.nghttp2_session_get_effective_local_window_size(self.library)) {
        self.checkMemory(c.nghttp2_session_set_local_window_size(self.library, 0, 0, 2 * size));
    }
}

fn flush(parent: *BaseSession) void {
    const self = sessionOf(parent);
    const worker = parent.worker;
    const socket = self.socket;
    const link = &socket.link;
    const was_blocked = link.is_blocked;
    const progress = self.send();
    link.is_blocked = progress == .blocked;
    if (progress == .dead) {
        worker.loop.out_length = 0;
        return teardown.resetSocket(worker, socket);
    }
    if (!link.is_blocked and self.isOver()) {
        self.destroy();
        return teardown.linger(worker, socket);
    }
    self.settle(was_blocked);
}
