//! HTTP/2 on one connection: libnghttp2 between its bytes and the engine's streams.
//!
//! Owns: the library's session, what the connection waits for. Never: requests and answers
//! (downstream/stream_input.zig, downstream/stream_output.zig), TLS, the order in which streams are sent (the library follows RFC 9218).
//!
//! Callbacks come while the library reads or writes, and it must not be called for either from inside of them. So they
//! only submit, and everything leaves in `flush` at the end of the turn. See downstream/session.zig for what a stream is.

const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const callbacks = @import("callbacks.zig");
const nghttp2 = @import("nghttp2.zig");
const ending = @import("../downstream/teardown.zig");
const opening = @import("../downstream/stream_input.zig");
const output = @import("../downstream/output.zig");
const pace = @import("../downstream/min_data_rate.zig");
const edge = @import("../downstream/session.zig");
const HeadText = @import("../http/header_list.zig").HeadText;
const Pair = @import("../http/header_list.zig").Pair;
const Patience = @import("flood_limit.zig").Patience;
const SessionMemory = @import("../net/small_allocator.zig").SessionMemory;
const Worker = @import("../downstream/worker.zig").Worker;
const Socket = @import("../downstream/socket.zig").Socket;
const Stream = edge.Stream;
const Parent = edge.Parent;

/// What a client says first (RFC 9113 section 3.4).
pub const preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const streams_max = 128;
/// For all uploads of a connection: what may be under way, not what may wait here.
const window_bytes = 1 << 20;
/// Frames that may wait for a client that asks on and reads none; more than one receive can bring about.
const queued_frames_max = 10_000;
/// After a graceful stop is announced: requests that were on their way by then are still answered.
const farewell_ms = 500;

/// A client gets to see what there is of its answer before the stream is reset: curl 7.88 takes a reset in the same
/// packet for an error of ours, and shows neither status nor body.
const early_reset_ms = 1000;
const cut_reset_ms = 100;
const early_max = 16;

const operations = edge.Operations{
    .respond = respond,
    .wake = wake,
    .reset = reset,
    .credit = credit,
    .widen = widen,
    .flush = flush,
    .destroy = destroyByEngine,
};

pub const Session = struct {
    parent: Parent,
    socket: *Socket,
    library: *nghttp2.Session,
    library_memory: SessionMemory,
    patience: Patience = .{},
    /// The request whose fields arrive; its buffer is ours while there is one.
    head: HeadText = .{ .buffer = &.{} },
    head_stream: i32 = 0,
    /// A frame has come, or an answer has ended: the time of silence begins anew.
    has_news: bool = true,
    is_leaving: bool = false,
    /// Streams that were answered before the end of their requests, or whose answers broke off (`cut_mask`), and when
    /// they are reset.
    early: [early_max]i32 = undefined,
    cut_mask: u16 = 0,
    early_count: u32 = 0,
    early_ms: u64 = 0,
    /// The connection's own deadline while `early_ms` stands in its place.
    own_deadline_ms: ?u64 = null,

    /// Of a socket in the phase `http2`.
    pub fn of(socket: *Socket) *Session {
        return sessionOf(socket.session.?);
    }

    /// From now on the socket carries streams. False: out of memory; the caller closes.
    pub fn begin(worker: *Worker, socket: *Socket) bool {
        const raw = sys.malloc(@sizeOf(Session)) orelse return false;
        const self: *Session = @ptrCast(@alignCast(raw));
        self.* = .{
            .parent = .{ .operations = &operations, .worker = worker, .peer = socket.peer },
            .socket = socket,
            .library = undefined,
            .library_memory = .{ .blocks = &worker.blocks },
        };
        var library: ?*nghttp2.Session = null;
        if (nghttp2.nghttp2_session_server_new3(&library, callbacks.library_callbacks.?, self, callbacks.library_options.?, self.library_memory.functions()) != 0) {
            sys.free(raw);
            return false;
        }
        self.library = library.?;
        self.parent.peer.protocol = .http2;
        ending.dropExchange(worker, socket);
        socket.session = &self.parent;
        socket.phase = .http2;
        const settings = [_]nghttp2.Setting{
            .{ .id = nghttp2.max_concurrent_streams, .value = streams_max },
            .{ .id = nghttp2.initial_window_size, .value = edge.window_bytes },
            .{ .id = nghttp2.max_header_list_size, .value = worker.limits.header_bytes_max },
            .{ .id = nghttp2.enable_connect_protocol, .value = 1 },
            .{ .id = nghttp2.no_rfc7540_priorities, .value = 1 },
        };
        self.parent.makeDue();
        return nghttp2.nghttp2_submit_settings(self.library, 0, &settings, settings.len) == 0 and
            nghttp2.nghttp2_session_set_local_window_size(self.library, 0, 0, window_bytes) == 0;
    }

    /// Ends every stream; the socket is closed next, or lingers.
    fn destroy(self: *Session) void {
        while (self.parent.streams) |stream| ending.leaveStream(stream);
        self.parent.undue();
        self.giveBuffer();
        nghttp2.nghttp2_session_del(self.library);
        self.socket.session = null;
        sys.free(self);
    }

    /// Most heads fit into a small buffer.
    pub fn makeRoom(self: *Session, count: usize) void {
        const buffers = &self.parent.worker.buffers;
        const held = self.head.buffer;
        if (held.len - self.head.length >= count or held.len >= buffers.large_bytes) return;
        const larger = buffers.take(buffers.large_bytes) orelse return;
        @memcpy(larger[0..self.head.length], held[0..self.head.length]);
        buffers.give(held);
        self.head.buffer = larger;
    }

    fn giveBuffer(self: *Session) void {
        if (self.head.buffer.len > 0) self.parent.worker.buffers.give(self.head.buffer);
        self.head = .{ .buffer = &.{} };
        self.head_stream = 0;
    }

    // ------------------------------------------------------------ the socket

    pub fn serve(self: *Session, ready: u32) void {
        const worker = self.parent.worker;
        const socket = self.socket;
        if (ready & (sys.EPOLLERR | sys.EPOLLHUP) != 0 and ready & sys.EPOLLIN == 0) return ending.closeSocket(worker, socket);
        self.parent.makeDue();
        if (ready & sys.EPOLLIN == 0) return;
        switch (socket.receive(worker.inbox, worker.inbox.len, &worker.turn.stats)) {
            .nothing => {},
            .end, .failed => ending.closeSocket(worker, socket),
            .bytes => |count| self.take(worker.inbox[0..count]),
        }
    }

    /// Bytes from the client. A connection that they break ends in `flush`.
    pub fn take(self: *Session, bytes: []const u8) void {
        const result = nghttp2.nghttp2_session_mem_recv2(self.library, bytes.ptr, bytes.len);
        // Not a frame that may be answered, but no HTTP/2 at all, a flood, or no memory.
        const queued = nghttp2.nghttp2_session_get_outbound_queue_size(self.library);
        if (result < 0 or queued > queued_frames_max) self.socket.link.is_broken = true;
    }

    /// The server stops: the client is told, and what it has asked by then is answered.
    pub fn drain(self: *Session) void {
        if (self.is_leaving) return;
        self.is_leaving = true;
        _ = nghttp2.nghttp2_submit_shutdown_notice(self.library);
        // A client that takes its time over an answer keeps the time that it has for this.
        if (!self.socket.link.is_blocked) {
            self.own_deadline_ms = null;
            self.socket.link.deadline_ms = self.parent.worker.turn.now_ms + farewell_ms;
        }
        self.parent.makeDue();
    }

    /// The connection's time has run out.
    pub fn expire(self: *Session) void {
        const worker = self.parent.worker;
        const socket = self.socket;
        const link = &socket.link;
        if (self.early_count > 0 and worker.turn.now_ms >= self.early_ms) return self.resetEarly();
        if (link.is_blocked) return if (!pace.goesOn(worker, link)) pace.cut(worker, link);
        if (link.awaited == .head) return ending.closeSocket(worker, socket);
        link.deadline_ms = 0;
        if (!self.is_leaving) types.bump(&worker.turn.stats.timeouts_idle, 1);
        self.is_leaving = true;
        const last = nghttp2.nghttp2_session_get_last_proc_stream_id(self.library);
        _ = nghttp2.nghttp2_submit_goaway(self.library, 0, last, nghttp2.code_no_error, null, 0);
        self.parent.makeDue();
    }

    /// The answer of a stream is over, its request is not.
    pub fn endEarly(self: *Session, id: i32) void {
        self.resetLater(id, early_reset_ms);
    }

    /// The rest of a stream's answer will never come.
    pub fn endCut(self: *Session, id: i32) void {
        self.resetLater(id, cut_reset_ms);
        self.cut_mask |= @as(u16, 1) << @intCast(self.early_count - 1);
    }

    fn resetLater(self: *Session, id: i32, delay_ms: u64) void {
        if (self.early_count == early_max) self.resetEarly();
        const due_ms = self.parent.worker.turn.now_ms + delay_ms;
        self.early_ms = if (self.early_count == 0) due_ms else @min(self.early_ms, due_ms);
        self.early[self.early_count] = id;
        self.early_count += 1;
    }

    /// The rest of those requests need not come (RFC 9113 section 8.1).
    fn resetEarly(self: *Session) void {
        for (self.early[0..self.early_count], 0..) |id, index| {
            const is_cut = self.cut_mask >> @intCast(index) & 1 != 0;
            const is_whole = nghttp2.nghttp2_session_get_stream_remote_close(self.library, id);
            if (is_whole < 0 or (is_whole > 0 and !is_cut)) continue;
            _ = nghttp2.nghttp2_submit_rst_stream(self.library, 0, id, if (is_cut) nghttp2.code_internal else nghttp2.code_no_error);
        }
        self.early_count = 0;
        self.cut_mask = 0;
        self.has_news = true;
        self.parent.makeDue();
    }

    /// Sends what the library has, until it has no more or the kernel takes no more.
    fn send(self: *Session) output.Progress {
        const worker = self.parent.worker;
        const socket = self.socket;
        socket.sent_in_turn = 0;
        while (true) {
            const progress = output.flush(worker, socket);
            if (progress != .done) return progress;
            if (socket.sent_in_turn >= output.turn_bytes_max) return .blocked; // the others first
            // Heads and the like are given to us one at a time; bodies are in the output already.
            while (worker.turn.out_length < callbacks.gathered_bytes_max) {
                var start: [*]const u8 = undefined;
                const count = nghttp2.nghttp2_session_mem_send2(self.library, &start);
                if (count < 0) return .dead;
                if (count == 0) break;
                worker.turn.emit(&socket.link, start[0..@intCast(count)]);
            }
            if (worker.turn.out_length == 0) return .done;
        }
    }

    fn isOver(self: *Session) bool {
        return nghttp2.nghttp2_session_want_read(self.library) == 0 and nghttp2.nghttp2_session_want_write(self.library) == 0;
    }

    /// What the connection waits for, and how long.
    fn settle(self: *Session, was_blocked: bool) void {
        const worker = self.parent.worker;
        const socket = self.socket;
        const link = &socket.link;
        const options = &worker.options;
        const is_within_head = self.head_stream != 0;
        if (self.own_deadline_ms) |own_ms| link.deadline_ms = own_ms;
        self.own_deadline_ms = null;
        if (link.is_blocked) {
            const moves = socket.sent_in_turn > 0 and options.client_bytes_per_s_min == 0;
            if (moves or !was_blocked) pace.begin(worker, link, options.send_timeout_ms);
        } else if (is_within_head) {
            if (link.awaited != .head) link.deadline_ms = worker.turn.now_ms + options.header_timeout_ms;
        } else if (self.is_leaving) {
            // Else the time that `drain` gave.
            if (was_blocked) link.deadline_ms = worker.turn.now_ms + farewell_ms;
        } else if (self.parent.stream_count > 0) {
            link.deadline_ms = 0; // streams have times of their own
        } else if (self.has_news or link.deadline_ms == 0 or was_blocked) {
            link.deadline_ms = worker.turn.now_ms + options.idle_timeout_ms;
        }
        if (self.early_count > 0 and (link.deadline_ms == 0 or link.deadline_ms > self.early_ms)) {
            self.own_deadline_ms = link.deadline_ms;
            link.deadline_ms = self.early_ms;
        }
        link.awaited = if (is_within_head) .head else .nothing;
        self.has_news = false;
        // Also while it is blocked: the client's next frame may be the window that we wait for.
        socket.watch(worker.epoll, if (link.is_blocked) sys.EPOLLIN | sys.EPOLLOUT else sys.EPOLLIN);
    }

    // ------------------------------------------------------------ streams

    pub fn streamOf(self: *Session, id: i32) ?*Stream {
        return @ptrCast(@alignCast(nghttp2.nghttp2_session_get_stream_user_data(self.library, id) orelse return null));
    }

    pub fn forget(self: *Session, id: i32) void {
        _ = nghttp2.nghttp2_session_set_stream_user_data(self.library, id, null);
    }

    pub fn beginRequest(self: *Session, id: i32, is_ended: bool) void {
        const stream = opening.open(&self.parent, id) orelse {
            self.giveBuffer();
            _ = nghttp2.nghttp2_submit_rst_stream(self.library, 0, id, nghttp2.code_refused);
            return;
        };
        _ = nghttp2.nghttp2_session_set_stream_user_data(self.library, id, stream);
        self.head_stream = 0;
        opening.begin(stream, &self.head, is_ended);
        self.giveBuffer();
    }

    pub fn calmDown(self: *Session) void {
        if (self.is_leaving) return;
        self.is_leaving = true;
        _ = nghttp2.nghttp2_session_terminate_session(self.library, nghttp2.code_calm_down);
    }
};

// ---------------------------------------------------------------- what streams ask

fn sessionOf(parent: *Parent) *Session {
    return @fieldParentPtr("parent", parent);
}

fn destroyByEngine(parent: *Parent) void {
    sessionOf(parent).destroy();
}

fn respond(parent: *Parent, stream: *Stream, status: u16, pairs: []const Pair, is_end: bool) void {
    const self = sessionOf(parent);
    const id: i32 = @intCast(stream.id);
    parent.makeDue();
    if (status < 200) {
        _ = nghttp2.nghttp2_submit_headers(self.library, 0, id, null, pairs.ptr, pairs.len, null);
        return;
    }
    if (is_end) self.forget(id);
    const provider = nghttp2.Provider{ .read = callbacks.readBody };
    const result = nghttp2.nghttp2_submit_response2(self.library, id, pairs.ptr, pairs.len, if (is_end) null else &provider);
    if (result != 0) _ = nghttp2.nghttp2_submit_rst_stream(self.library, 0, id, nghttp2.code_internal);
}

fn wake(parent: *Parent, stream: *Stream) void {
    _ = nghttp2.nghttp2_session_resume_data(sessionOf(parent).library, @intCast(stream.id));
    parent.makeDue();
}

fn reset(parent: *Parent, stream: *Stream, why: edge.Reset) void {
    const self = sessionOf(parent);
    const id: i32 = @intCast(stream.id);
    self.forget(id);
    _ = nghttp2.nghttp2_submit_rst_stream(self.library, 0, id, switch (why) {
        .internal => nghttp2.code_internal,
        .refused => nghttp2.code_refused,
        .cancelled => nghttp2.code_cancelled,
    });
    parent.makeDue();
}

fn credit(parent: *Parent, stream: *Stream, count: usize) void {
    _ = nghttp2.nghttp2_session_consume_stream(sessionOf(parent).library, @intCast(stream.id), count);
}

fn widen(parent: *Parent, stream: *Stream) void {
    const size = edge.reading_window_bytes;
    _ = nghttp2.nghttp2_session_set_local_window_size(sessionOf(parent).library, 0, @intCast(stream.id), size);
}

fn flush(parent: *Parent) void {
    const self = sessionOf(parent);
    const worker = parent.worker;
    const socket = self.socket;
    const link = &socket.link;
    const was_blocked = link.is_blocked;
    const progress = self.send();
    link.is_blocked = progress == .blocked;
    if (progress == .dead) {
        worker.turn.out_length = 0;
        return ending.resetSocket(worker, socket);
    }
    if (!link.is_blocked and self.isOver()) {
        self.destroy();
        return ending.linger(worker, socket);
    }
    self.settle(was_blocked);
}
