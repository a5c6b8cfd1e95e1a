//! Requests of a QUIC session: HTTP/3 (RFC 9114) between libnghttp3 and the engine's streams.
//!
//! Owns: libnghttp3's callbacks, and for each request a record of what is under way on both sides. Never: what a
//! request means or how it is answered; downstream/stream_input.zig gives it to the same code as HTTP/1.1's, and responses.zig sends
//! what comes of it.
//!
//! Bytes of answers are copied once, because they must lie still until they are acknowledged, which may be long after
//! the object in the slab has gone. Bytes of requests extend the window of their stream when somebody has taken them.

const std = @import("std");
const opening = @import("../downstream/stream_input.zig");
const ending = @import("../downstream/teardown.zig");
const ngtcp2 = @import("ngtcp2.zig");
const nghttp3 = @import("nghttp3.zig");
const chunks = @import("send_buffer.zig");
const early = @import("early_data.zig");
const Lines = @import("header_count.zig").Lines;
const session_of = @import("session.zig");
const HeadText = @import("../http/header_list.zig").HeadText;
const Session = session_of.Session;
const Stream = @import("../downstream/session.zig").Stream;

const memory = std.heap.c_allocator;
const Any = ?*anyopaque;
/// Heads that arrive in pieces may hold so many times the longest one, for all requests of a session.
const partial_heads_max = 2;
/// For each request that ends without its answer a client tells our QPACK encoder so, in up to 5 bytes. libnghttp3 takes
/// 4,096 of them between two answers and then fails, also where they came over hours: before that the client is asked to
/// go on by a new connection.
const taken_back_max = 600;

pub const Request = struct {
    session: *Session,
    id: i64,
    /// The engine's; null when it has finished with the request, or the client has left.
    stream: ?*Stream = null,
    /// What its head has, and how many came out of libnghttp3.
    lines: Lines = .{},
    line_count: u32 = 0,
    /// What has come of a head that is not whole: the text, and how far it is read.
    partial: []u8 = &.{},
    partial_state: HeadText = .{ .buffer = &.{} },
    /// The head is whole, and waits for a proof of the client's address.
    is_waiting: bool = false,
    is_request_over: bool = false,
    /// The answer is whole before its request.
    is_stop_due: bool = false,
    is_answered: bool = false,
    sent: chunks.Unacknowledged = .{},
    next: ?*Request = null,
    previous: ?*Request = null,

    /// The whole answer is there.
    pub fn end(self: *Request) void {
        self.stream = null;
        self.is_answered = true;
        if (self.is_request_over) return;
        self.is_stop_due = true;
        self.session.has_stops_due = true;
    }

    /// With the first bytes of a stream. Null: out of memory.
    fn create(session: *Session, id: i64) ?*Request {
        const self = memory.create(Request) catch return null;
        self.* = .{ .session = session, .id = id, .next = session.requests };
        if (session.requests) |first| first.previous = self;
        session.requests = self;
        _ = ngtcp2.ngtcp2_conn_set_stream_user_data(session.quic, id, self);
        return self;
    }

    /// The head is whole and in the thread's buffer.
    fn begin(self: *Request) void {
        const session = self.session;
        session.reading = null;
        const stream = opening.open(&session.parent, self.id) orelse return self.reset(nghttp3.request_rejected);
        stream.attachment = self;
        self.stream = stream;
        opening.begin(stream, &session.endpoint.head, self.is_request_over);
    }

    /// Waits no longer. `status`: what it is refused with, or 0.
    fn goOn(self: *Request, status: u16) void {
        self.is_waiting = false;
        self.resumeHead();
        if (status != 0) self.session.endpoint.head.status = status;
        self.begin();
    }

    /// The client has given up.
    fn leave(self: *Request) void {
        if (self.is_waiting) {
            self.is_waiting = false;
            self.dropPartial();
        }
        const stream = self.stream orelse return;
        self.stream = null;
        ending.leaveStream(stream);
    }

    pub fn reset(self: *Request, code: u64) void {
        _ = ngtcp2.ngtcp2_conn_shutdown_stream(self.session.quic, 0, self.id, code);
        self.session.parent.makeDue();
    }

    // A head is read into the thread's one buffer. Most are whole within a datagram; one that is not moves to memory
    // of its own until the next piece comes, so that idle clients hold what they have sent and no more.

    fn resumeHead(self: *Request) void {
        if (self.partial.len == 0) return;
        const endpoint = self.session.endpoint;
        @memcpy(endpoint.head_buffer[0..self.partial.len], self.partial);
        endpoint.head = self.partial_state;
        self.session.reading = self;
        self.dropPartial();
    }

    /// False: out of memory, or too much waits.
    fn keepHead(self: *Request) bool {
        const session = self.session;
        const endpoint = session.endpoint;
        session.reading = null;
        const text = endpoint.head_buffer[0..endpoint.head.length];
        if (session.partial_bytes + text.len > partial_heads_max * endpoint.head_buffer.len) return false;
        self.partial = memory.dupe(u8, text) catch return false;
        self.partial_state = endpoint.head;
        session.partial_bytes += text.len;
        return true;
    }

    fn dropPartial(self: *Request) void {
        self.session.partial_bytes -= self.partial.len;
        memory.free(self.partial);
        self.partial = &.{};
    }
};

// ---------------------------------------------------------------- begin and end of a session

/// Opens the three streams of our side (RFC 9114 section 6.2). False: the client allows none, or memory is out.
pub fn open(session: *Session) bool {
    if (session.http != null) return true;
    var settings: nghttp3.Settings = undefined;
    nghttp3.nghttp3_settings_default_versioned(1, &settings);
    settings.field_section_bytes_max = session.parent.worker.limits.headBytesMax();
    // No dynamic table for requests: it would cost each client memory to save a few bytes.
    settings.table_capacity = 0;
    // WebSocket (RFC 9220).
    settings.has_extended_connect = 1;
    var made: ?*nghttp3.Connection = null;
    if (nghttp3.nghttp3_conn_server_new_versioned(&made, 1, &callbacks, 1, &settings, session.library_memory.functions(), session) != 0) return false;
    const http = made.?;
    session.http = http;
    var ids: [3]i64 = undefined;
    for (&ids) |*id| if (ngtcp2.ngtcp2_conn_open_uni_stream(session.quic, id, null) != 0) return false;
    if (nghttp3.nghttp3_conn_bind_control_stream(http, ids[0]) != 0) return false;
    if (nghttp3.nghttp3_conn_bind_qpack_streams(http, ids[1], ids[2]) != 0) return false;
    nghttp3.nghttp3_conn_set_max_client_streams_bidi(http, session_of.streams_max);
    if (session.endpoint.is_draining) session.drain();
    return true;
}

/// What clients send behind a whole answer is of no use (RFC 9114 section 4.1). Said after the answer's last bytes, and
/// not while libnghttp3 gives them: it would forget them.
pub fn stopRequests(session: *Session) void {
    session.has_stops_due = false;
    var next = session.requests;
    while (next) |one| : (next = one.next) if (one.is_stop_due) {
        one.is_stop_due = false;
        _ = ngtcp2.ngtcp2_conn_shutdown_stream_read(session.quic, 0, one.id, nghttp3.no_error);
    };
}

/// The client's handshake has come from the address that its datagrams name.
pub fn serveWaiting(session: *Session) void {
    session.is_address_proven = true;
    var next = session.requests;
    while (next) |one| : (next = one.next) if (one.is_waiting) one.goOn(0);
}

pub fn leaveAll(session: *Session) void {
    while (session.requests) |one| drop(one);
}

fn drop(one: *Request) void {
    const session = one.session;
    if (session.reading == one) session.reading = null;
    if (one.partial.len > 0) one.dropPartial();
    one.leave();
    one.sent.clear(&session.endpoint.pool);
    if (one.next) |next| next.previous = one.previous;
    if (one.previous) |previous| previous.next = one.next else session.requests = one.next;
    memory.destroy(one);
}

// ---------------------------------------------------------------- from libngtcp2: bytes of streams

pub fn requestOf(user_data: Any) ?*Request {
    return @ptrCast(@alignCast(user_data));
}

pub fn takeStreamData(quic: *ngtcp2.Connection, flags: u32, id: i64, _: u64, bytes: ?[*]const u8, count: usize, user_data: Any, stream_data: Any) callconv(.c) c_int {
    const session = session_of.sessionOf(user_data);
    const http = session.http orelse return ngtcp2.err_callback;
    const is_request = id & 3 == 0;
    session.fed = requestOf(stream_data) orelse if (is_request) Request.create(session, id) orelse return ngtcp2.err_callback else null;
    if (session.fed) |one| {
        if (bytes) |start| one.lines.read(start[0..count]);
        if (!one.is_waiting) one.resumeHead();
    }
    session.is_early = flags & ngtcp2.data_early != 0;
    const used = nghttp3.nghttp3_conn_read_stream(http, id, bytes, count, @intFromBool(flags & ngtcp2.data_fin != 0));
    if (used < 0) return session.failHttp(@intCast(used));
    if (session.reading) |one| if (!one.keepHead()) one.reset(nghttp3.excessive_load);
    _ = ngtcp2.ngtcp2_conn_extend_max_stream_offset(quic, id, @intCast(used));
    ngtcp2.ngtcp2_conn_extend_max_offset(quic, @intCast(used));
    return 0;
}

pub fn acknowledge(_: *ngtcp2.Connection, id: i64, _: u64, count: u64, user_data: Any, _: Any) callconv(.c) c_int {
    const session = session_of.sessionOf(user_data);
    const http = session.http orelse return 0;
    const code = nghttp3.nghttp3_conn_add_ack_offset(http, id, count);
    return if (code == 0) 0 else session.failHttp(code);
}

/// libnghttp3 wants to know, because browsers give priorities to requests that they have not sent yet (RFC 9218).
pub fn allowRequests(_: *ngtcp2.Connection, count: u64, user_data: Any) callconv(.c) c_int {
    if (session_of.sessionOf(user_data).http) |http| nghttp3.nghttp3_conn_set_max_client_streams_bidi(http, count);
    return 0;
}

pub fn unblock(_: *ngtcp2.Connection, id: i64, _: u64, user_data: Any, _: Any) callconv(.c) c_int {
    const session = session_of.sessionOf(user_data);
    const http = session.http orelse return 0;
    const code = nghttp3.nghttp3_conn_unblock_stream(http, id);
    return if (code == 0) 0 else session.failHttp(code);
}

pub fn noticeReset(_: *ngtcp2.Connection, id: i64, _: u64, _: u64, user_data: Any, stream_data: Any) callconv(.c) c_int {
    const session = session_of.sessionOf(user_data);
    const http = session.http orelse return 0;
    const code = nghttp3.nghttp3_conn_shutdown_stream_read(http, id);
    if (code != 0) return session.failHttp(code);
    const one = requestOf(stream_data) orelse return 0;
    // Half a request cannot be answered.
    if (!one.is_request_over and (one.stream != null or one.is_waiting)) {
        one.leave();
        one.reset(nghttp3.request_cancelled);
    }
    return 0;
}

/// The client wants no more of the answer; libngtcp2 resets our side by itself.
pub fn noticeStop(_: *ngtcp2.Connection, id: i64, _: u64, user_data: Any, stream_data: Any) callconv(.c) c_int {
    const session = session_of.sessionOf(user_data);
    if (session.http) |http| nghttp3.nghttp3_conn_shutdown_stream_write(http, id);
    if (requestOf(stream_data)) |one| one.leave();
    return 0;
}

pub fn endStream(quic: *ngtcp2.Connection, flags: u32, id: i64, code: u64, user_data: Any, stream_data: Any) callconv(.c) c_int {
    const session = session_of.sessionOf(user_data);
    if (session.http) |http| {
        const why = if (flags & ngtcp2.close_has_code != 0) code else nghttp3.no_error;
        const result = nghttp3.nghttp3_conn_close_stream(http, id, why);
        if (result != 0 and result != nghttp3.err_stream_not_found) return session.failHttp(result);
    }
    if (requestOf(stream_data)) |one| {
        const is_answered = one.is_answered;
        drop(one);
        if (!is_answered) session.taken_back_count += 1;
        if (session.taken_back_count >= taken_back_max and !session.is_draining) session.drain();
        // The client took its request back, or made us give it up.
        if (!is_answered and !session.patience.takeReset(session.parent.worker.turn.now_ms)) {
            session.fault = nghttp3.excessive_load;
            return ngtcp2.err_callback;
        }
    }
    // The client may open another one of the kind that has ended.
    if (id & 3 == 0) ngtcp2.ngtcp2_conn_extend_max_streams_bidi(quic, 1);
    if (id & 3 == 2) ngtcp2.ngtcp2_conn_extend_max_streams_uni(quic, 1);
    return 0;
}

// ---------------------------------------------------------------- from libnghttp3: requests

const callbacks = nghttp3.Callbacks{
    .acked_stream_data = releaseBytes,
    .recv_data = takeBody,
    .deferred_consume = consumeLater,
    .begin_headers = beginHead,
    .recv_header = takeField,
    .end_headers = endHead,
    .stop_sending = stopReading,
    .end_stream = endRequest,
    .reset_stream = resetStream,
};

fn beginHead(http: *nghttp3.Connection, id: i64, user_data: Any, _: Any) callconv(.c) c_int {
    const session = session_of.sessionOf(user_data);
    const one = session.fed orelse return nghttp3.err_callback;
    _ = nghttp3.nghttp3_conn_set_stream_user_data(http, id, one);
    session.patience.rewardRequest();
    session.endpoint.head = .{ .buffer = session.endpoint.head_buffer };
    session.reading = one;
    return 0;
}

fn takeField(_: *nghttp3.Connection, _: i64, _: i32, name: *nghttp3.Buffer, value: *nghttp3.Buffer, _: u8, _: Any, stream_data: Any) callconv(.c) c_int {
    const one = requestOf(stream_data) orelse return 0;
    one.line_count += 1;
    if (one.session.reading == one) one.session.endpoint.head.add(textOf(name), textOf(value));
    return 0;
}

fn textOf(buffer: *nghttp3.Buffer) []const u8 {
    const vector = nghttp3.nghttp3_rcbuf_get_buf(buffer);
    return if (vector.base) |base| base[0..vector.length] else "";
}

fn endHead(_: *nghttp3.Connection, _: i64, is_end: c_int, _: Any, stream_data: Any) callconv(.c) c_int {
    const one = requestOf(stream_data) orelse return 0;
    const session = one.session;
    if (session.reading != one) return 0;
    if (one.line_count != one.lines.count) {
        session.reading = null;
        one.reset(nghttp3.message_error);
        return 0;
    }
    one.is_request_over = is_end != 0;
    const head = &session.endpoint.head;
    if (session.is_early and head.status == 0) {
        if (!early.isSafe(head)) {
            head.status = early.refusal;
        } else if (session.is_address_proven) {
            head.add("early-data", "1");
        } else if (one.keepHead()) {
            one.is_waiting = true;
            return 0;
        } else head.status = early.refusal;
    }
    one.begin();
    return 0;
}

fn takeBody(_: *nghttp3.Connection, _: i64, bytes: [*]const u8, count: usize, _: Any, stream_data: Any) callconv(.c) c_int {
    const one = requestOf(stream_data) orelse return 0;
    // Only heads wait.
    if (one.is_waiting) one.goOn(early.refusal);
    ngtcp2.ngtcp2_conn_extend_max_offset(one.session.quic, count);
    if (one.stream) |stream| opening.takeBody(stream, bytes[0..count]);
    return 0;
}

fn endRequest(_: *nghttp3.Connection, _: i64, _: Any, stream_data: Any) callconv(.c) c_int {
    const one = requestOf(stream_data) orelse return 0;
    if (one.is_request_over) return 0;
    one.is_request_over = true;
    if (one.stream) |stream| opening.endBody(stream);
    return 0;
}

fn consumeLater(_: *nghttp3.Connection, id: i64, count: u64, user_data: Any, _: Any) callconv(.c) c_int {
    const quic = session_of.sessionOf(user_data).quic;
    _ = ngtcp2.ngtcp2_conn_extend_max_stream_offset(quic, id, count);
    ngtcp2.ngtcp2_conn_extend_max_offset(quic, count);
    return 0;
}

fn stopReading(_: *nghttp3.Connection, id: i64, code: u64, user_data: Any, _: Any) callconv(.c) c_int {
    _ = ngtcp2.ngtcp2_conn_shutdown_stream_read(session_of.sessionOf(user_data).quic, 0, id, code);
    return 0;
}

fn resetStream(_: *nghttp3.Connection, id: i64, code: u64, user_data: Any, _: Any) callconv(.c) c_int {
    _ = ngtcp2.ngtcp2_conn_shutdown_stream_write(session_of.sessionOf(user_data).quic, 0, id, code);
    return 0;
}

fn releaseBytes(_: *nghttp3.Connection, _: i64, count: u64, _: Any, stream_data: Any) callconv(.c) c_int {
    const one = requestOf(stream_data) orelse return 0;
    one.sent.acknowledge(&one.session.endpoint.pool, count);
    return 0;
}
