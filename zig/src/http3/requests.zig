//! HTTP/3 request handling (RFC 9114): the stream callbacks of libngtcp2 and libnghttp3, and
//! per-request state.
//!
//! downstream/stream_input.zig dispatches requests to the same code as HTTP/1.1, and responses.zig
//! sends the responses.
//!
//! Response bytes are copied once, because they must stay valid until acknowledged, possibly long
//! after the cached object is gone. Request bytes extend their stream's window only when consumed.

const std = @import("std");
const c = @import("c");
const stream_input = @import("../downstream/stream_input.zig");
const teardown = @import("../downstream/teardown.zig");
const send_buffer = @import("send_buffer.zig");
const early_data = @import("early_data.zig");
const Lines = @import("dropped_header_check.zig").Lines;
const http3_session = @import("session.zig");
const HeadBuilder = @import("../http/header_list_conversion.zig").HeadBuilder;
const Session = http3_session.Session;
const Stream = @import("../downstream/multiplexed_session.zig").Stream;

const assert = std.debug.assert;

const Any = ?*anyopaque;
/// Limit on a session's partially received headers, as a multiple of the largest request head.
const partial_heads_max = 2;
/// Canceled requests in a row after which the client is made to reconnect. Each sends our QPACK
/// encoder up to 5 bytes, and libnghttp3 fails after 4,096 such bytes between two responses, even
/// if they arrive over hours.
const canceled_max = 600;
/// Leaves the client the 100 concurrent requests that RFC 9114 section 6.1 recommends.
const withheld_streams_max = http3_session.streams_max - 100;

pub const Request = struct {
    session: *Session,
    id: i64,
    /// The engine's stream, or null once the engine has finished or the client has canceled.
    stream: ?*Stream = null,
    /// Field lines counted on the wire, and the number that libnghttp3 delivered.
    lines: Lines = .{},
    line_count: u32 = 0,
    /// The saved text and builder state of incomplete headers.
    partial: []u8 = &.{},
    partial_state: HeadBuilder = .{ .buffer = &.{} },
    /// Whether the headers are complete but the request is waiting for address validation.
    is_waiting: bool = false,
    is_request_over: bool = false,
    /// The part of the declared Content-Length that has not arrived.
    body_bytes_left: u64 = 0,
    /// Whether to send STOP_SENDING because the response ended before the request.
    is_stop_due: bool = false,
    /// The error code of the stream's reset. Once it is set, further input is discarded.
    reset_code: ?u64 = null,
    is_reset_due: bool = false,
    /// Bytes by which to extend the stream's receive window.
    credit_due: u64 = 0,
    is_response_complete: bool = false,
    sent: send_buffer.Unacknowledged = .{},
    next: ?*Request = null,
    previous: ?*Request = null,

    /// Check that the engine's stream is open and was created for this request. Stream records are
    /// reused, so an outdated pointer would mix up two clients' responses.
    pub fn assertOwns(self: *const Request, stream: *const Stream) void {
        assert(stream.parent == &self.session.parent and stream.id == self.id);
        assert(requestOf(stream.attachment) == self);
    }

    /// Mark the response as completely submitted.
    pub fn end(self: *Request) void {
        self.stream = null;
        self.is_response_complete = true;
        if (self.is_request_over) return;
        self.is_stop_due = true;
        self.session.has_stops_due = true;
    }

    /// Whether the final response has begun although the request body is incomplete.
    fn hasEarlyResponse(self: *const Request) bool {
        if (self.body_bytes_left == 0) return false;
        return if (self.stream) |stream| stream.has_head else self.is_response_complete;
    }

    /// Create the state for a new request stream. Returns null if out of memory.
    fn create(session: *Session, id: i64) ?*Request {
        const self = session.parent.memory.allocator().create(Request) catch return null;
        self.* = .{ .session = session, .id = id, .next = session.requests };
        if (session.requests) |first| first.previous = self;
        session.requests = self;
        _ = c.ngtcp2_conn_set_stream_user_data(session.quic, id, self);
        grantStreams(session);
        return self;
    }

    /// Dispatch the request, whose complete headers are in the thread's buffer.
    fn begin(self: *Request) void {
        const session = self.session;
        session.reading = null;
        const stream = stream_input.open(&session.parent, self.id) orelse {
            return self.reset(c.NGHTTP3_H3_REQUEST_REJECTED);
        };
        stream.attachment = self;
        self.stream = stream;
        stream_input.begin(stream, &session.endpoint.head, self.is_request_over);
    }

    /// Dispatch a waiting request, or reject it if `status` is not 0.
    fn resumeWaiting(self: *Request, status: u16) void {
        assert(self.is_waiting);
        self.is_waiting = false;
        self.resumeHead();
        if (status != 0) self.session.endpoint.head.status = status;
        self.begin();
    }

    /// Free the request's saved headers and the engine's stream.
    fn cancel(self: *Request) void {
        self.is_waiting = false;
        self.dropPartial();
        const stream = self.stream orelse return;
        self.assertOwns(stream);
        self.stream = null;
        teardown.cancelStream(stream);
    }

    /// Schedule a reset of both directions. An immediate reset would free libngtcp2's buffer of
    /// reordered data, which libnghttp3 may be reading.
    pub fn reset(self: *Request, code: u64) void {
        if (self.reset_code != null) return;
        self.reset_code = code;
        self.is_reset_due = true;
        self.scheduleUpdate();
    }

    /// Schedule an extension of the receive window. libngtcp2 forbids one while it is assembling a
    /// packet, which is when response bodies are read.
    pub fn credit(self: *Request, count: usize) void {
        self.credit_due += count;
        self.scheduleUpdate();
    }

    fn scheduleUpdate(self: *Request) void {
        self.session.has_updates_due = true;
        self.session.parent.scheduleFlush();
    }

    // Headers are read into one buffer per thread, and most fit in one datagram. Incomplete headers
    // move to their own allocation, so an idle client holds only as much memory as it has sent.

    fn resumeHead(self: *Request) void {
        if (self.partial.len == 0) return;
        const endpoint = self.session.endpoint;
        @memcpy(endpoint.head_buffer[0..self.partial.len], self.partial);
        endpoint.head = self.partial_state;
        self.session.reading = self;
        self.dropPartial();
    }

    /// Copy the headers out of the thread's buffer. Returns false if out of memory or over the
    /// session's limit.
    fn keepHead(self: *Request) bool {
        const session = self.session;
        const endpoint = session.endpoint;
        session.reading = null;
        const text = endpoint.head_buffer[0..endpoint.head.length];
        if (session.partial_bytes + text.len > partial_heads_max * endpoint.head_buffer.len) {
            return false;
        }
        self.partial = session.parent.memory.allocator().dupe(u8, text) catch return false;
        self.partial_state = endpoint.head;
        session.partial_bytes += text.len;
        return true;
    }

    fn dropPartial(self: *Request) void {
        self.session.partial_bytes -= self.partial.len;
        self.session.parent.memory.allocator().free(self.partial);
        self.partial = &.{};
    }
};

// ---------------------------------------------------------------- session setup and teardown

/// Start HTTP/3 and open the control and QPACK streams (RFC 9114 section 6.2). Returns false if the
/// client does not allow them or memory is exhausted.
pub fn open(session: *Session) bool {
    if (session.http != null) return true;
    var settings: c.nghttp3_settings = undefined;
    c.nghttp3_settings_default_versioned(c.NGHTTP3_SETTINGS_VERSION, &settings);
    settings.max_field_section_size = session.parent.worker.limits.headBytesMax();
    // Disable the dynamic table for requests. It would cost memory per client to save a few bytes.
    settings.qpack_max_dtable_capacity = 0;
    // WebSocket (RFC 9220).
    settings.enable_connect_protocol = 1;
    var made: ?*c.nghttp3_conn = null;
    const status = c.nghttp3_conn_server_new_versioned(
        &made,
        c.NGHTTP3_CALLBACKS_VERSION,
        &callbacks,
        c.NGHTTP3_SETTINGS_VERSION,
        &settings,
        session.library_memory.functions(c.nghttp3_mem),
        session,
    );
    if (status != 0) {
        return false;
    }
    const http = made.?;
    session.http = http;
    var ids: [3]i64 = undefined;
    for (&ids) |*id| {
        if (c.ngtcp2_conn_open_uni_stream(session.quic, id, null) != 0) return false;
    }
    if (c.nghttp3_conn_bind_control_stream(http, ids[0]) != 0) return false;
    if (c.nghttp3_conn_bind_qpack_streams(http, ids[1], ids[2]) != 0) return false;
    c.nghttp3_conn_set_max_client_streams_bidi(http, http3_session.streams_max);
    if (session.endpoint.is_draining) session.drain();
    return true;
}

/// Perform the scheduled resets and window extensions.
pub fn applyUpdates(session: *Session) void {
    session.parent.assertNotInCallback();
    session.has_updates_due = false;
    var next = session.requests;
    while (next) |one| : (next = one.next) {
        if (one.is_reset_due) {
            one.cancel();
            c.nghttp3_conn_shutdown_stream_write(session.http.?, one.id);
            _ = c.ngtcp2_conn_shutdown_stream(session.quic, 0, one.id, one.reset_code.?);
        } else if (one.credit_due > 0) {
            _ = c.ngtcp2_conn_extend_max_stream_offset(session.quic, one.id, one.credit_due);
        }
        one.is_reset_due = false;
        one.credit_due = 0;
    }
}

/// Give up a response that libngtcp2 refuses to write, because the client has sent STOP_SENDING.
/// There is no callback for that frame, and the stream stays open while the request is unfinished.
pub fn abandonResponse(session: *Session, id: i64) void {
    session.parent.assertNotInCallback();
    c.nghttp3_conn_shutdown_stream_write(session.http.?, id);
    if (find(session, id)) |one| one.reset(c.NGHTTP3_H3_REQUEST_CANCELLED);
}

fn find(session: *Session, id: i64) ?*Request {
    var next = session.requests;
    while (next) |one| : (next = one.next) {
        if (one.id == id) return one;
    }
    return null;
}

/// Send STOP_SENDING for requests whose response is completely submitted (RFC 9114 section 4.1).
/// The unsent part of the response is still delivered.
pub fn stopRequests(session: *Session) void {
    session.parent.assertNotInCallback();
    session.has_stops_due = false;
    var next = session.requests;
    while (next) |one| : (next = one.next) {
        if (one.is_stop_due) {
            assert(one.is_response_complete);
            one.is_stop_due = false;
            _ = c.ngtcp2_conn_shutdown_stream_read(session.quic, 0, one.id, c.NGHTTP3_H3_NO_ERROR);
        }
    }
}

/// Dispatch the waiting 0-RTT requests, now that the handshake has validated the client's address.
pub fn serveWaiting(session: *Session) void {
    session.is_address_validated = true;
    var next = session.requests;
    while (next) |one| : (next = one.next) {
        if (one.is_waiting) one.resumeWaiting(0);
    }
}

pub fn cancelAll(session: *Session) void {
    while (session.requests) |one| drop(one);
    assert(session.parent.stream_count == 0);
}

fn drop(one: *Request) void {
    const session = one.session;
    assert((if (one.previous) |previous| previous.next else session.requests) == one);
    if (session.reading == one) session.reading = null;
    one.cancel();
    one.sent.clear(&session.endpoint.pool);
    if (one.next) |next| next.previous = one.previous;
    if (one.previous) |previous| previous.next = one.next else session.requests = one.next;
    session.parent.memory.allocator().destroy(one);
}

// ---------------------------------------------------------------- libngtcp2 stream callbacks

pub fn requestOf(user_data: Any) ?*Request {
    return @ptrCast(@alignCast(user_data));
}

pub fn onStreamData(
    quic: ?*c.ngtcp2_conn,
    flags: u32,
    id: i64,
    _: u64,
    bytes: [*c]const u8,
    count: usize,
    user_data: Any,
    stream_data: Any,
) callconv(.c) c_int {
    const session = http3_session.sessionOf(user_data);
    const http = session.http orelse return c.NGTCP2_ERR_CALLBACK_FAILURE;
    const is_request = id & 3 == 0;
    session.fed = requestOf(stream_data) orelse
        if (is_request)
            Request.create(session, id) orelse return c.NGTCP2_ERR_CALLBACK_FAILURE
        else
            null;
    if (session.fed) |one| {
        if (one.reset_code != null) {
            c.ngtcp2_conn_extend_max_offset(quic, count);
            return 0;
        }
        if (bytes) |start| one.lines.read(start[0..count]);
        if (!one.is_waiting) one.resumeHead();
    }
    session.is_early = flags & c.NGTCP2_STREAM_DATA_FLAG_0RTT != 0;
    // curl ends its request body when it sees an error status. libnghttp3 would close the
    // connection because of the short body, so such a request remains unfinished instead.
    const is_end = flags & c.NGTCP2_STREAM_DATA_FLAG_FIN != 0;
    const may_be_short = is_end and if (session.fed) |one| one.hasEarlyResponse() else false;
    const fin = @intFromBool(is_end and !may_be_short);
    const used = c.nghttp3_conn_read_stream(http, id, bytes, count, fin);
    if (used < 0) return session.failHttp(@intCast(used));
    if (may_be_short and session.fed.?.body_bytes_left == 0) {
        const result = c.nghttp3_conn_read_stream(http, id, null, 0, 1);
        if (result < 0) return session.failHttp(@intCast(result));
    }
    if (session.reading) |one| {
        if (!one.keepHead()) one.reset(c.NGHTTP3_H3_EXCESSIVE_LOAD);
    }
    _ = c.ngtcp2_conn_extend_max_stream_offset(quic, id, @intCast(used));
    c.ngtcp2_conn_extend_max_offset(quic, @intCast(used));
    return 0;
}

pub fn acknowledge(
    _: ?*c.ngtcp2_conn,
    id: i64,
    _: u64,
    count: u64,
    user_data: Any,
    _: Any,
) callconv(.c) c_int {
    const session = http3_session.sessionOf(user_data);
    const http = session.http orelse return 0;
    const code = c.nghttp3_conn_add_ack_offset(http, id, count);
    return if (code == 0) 0 else session.failHttp(code);
}

/// Pass the new stream limit to libnghttp3, since browsers prioritize requests before sending them
/// (RFC 9218).
pub fn allowRequests(_: ?*c.ngtcp2_conn, count: u64, user_data: Any) callconv(.c) c_int {
    if (http3_session.sessionOf(user_data).http) |http| {
        c.nghttp3_conn_set_max_client_streams_bidi(http, count);
    }
    return 0;
}

pub fn unblock(_: ?*c.ngtcp2_conn, id: i64, _: u64, user_data: Any, _: Any) callconv(.c) c_int {
    const session = http3_session.sessionOf(user_data);
    const http = session.http orelse return 0;
    const code = c.nghttp3_conn_unblock_stream(http, id);
    return if (code == 0) 0 else session.failHttp(code);
}

/// Handle RESET_STREAM, which may arrive before any of the stream's data. QPACK needs no Stream
/// Cancellation, because there is no dynamic table (RFC 9204 section 2.2.2.2).
pub fn onStreamReset(
    _: ?*c.ngtcp2_conn,
    id: i64,
    _: u64,
    _: u64,
    user_data: Any,
    stream_data: Any,
) callconv(.c) c_int {
    const session = http3_session.sessionOf(user_data);
    if (session.http == null or id & 3 != 0) return 0;
    const one = requestOf(stream_data) orelse Request.create(session, id) orelse
        return c.NGTCP2_ERR_CALLBACK_FAILURE;
    // An incomplete request cannot be served, and its stream closes only when our side has ended.
    if (!one.is_request_over and !one.is_response_complete) {
        one.cancel();
        one.reset(c.NGHTTP3_H3_REQUEST_CANCELLED);
    }
    return 0;
}

pub fn endStream(
    quic: ?*c.ngtcp2_conn,
    flags: u32,
    id: i64,
    code: u64,
    user_data: Any,
    stream_data: Any,
) callconv(.c) c_int {
    const session = http3_session.sessionOf(user_data);
    const is_reset = flags & c.NGTCP2_STREAM_CLOSE_FLAG_APP_ERROR_CODE_SET != 0;
    if (session.http) |http| {
        const reason = if (is_reset) code else c.NGHTTP3_H3_NO_ERROR;
        const result = c.nghttp3_conn_close_stream(http, id, reason);
        if (result != 0 and result != c.NGHTTP3_ERR_STREAM_NOT_FOUND) {
            return session.failHttp(result);
        }
    }
    if (requestOf(stream_data)) |one| {
        const is_response_complete = one.is_response_complete;
        drop(one);
        if (!is_response_complete) session.canceled_count += 1;
        if (session.canceled_count >= canceled_max) session.drain();
        // The client canceled the request or provoked a reset.
        if (!is_response_complete and
            !session.flood_budget.chargeReset(session.parent.worker.loop.now_ms))
        {
            session.http_error = c.NGHTTP3_H3_EXCESSIVE_LOAD;
            return c.NGTCP2_ERR_CALLBACK_FAILURE;
        }
    }
    // Let the client open another stream of the same type.
    if (id & 3 == 2) c.ngtcp2_conn_extend_max_streams_uni(quic, 1);
    if (id & 3 == 0) session.withheld_streams += 1;
    if (is_reset or session.withheld_streams > withheld_streams_max) grantStreams(session);
    return 0;
}

/// Let the client replace its closed request streams. A stream normally closes on an ACK, which
/// needs no reply, so MAX_STREAMS waits for the packet that acknowledges the next request.
fn grantStreams(session: *Session) void {
    c.ngtcp2_conn_extend_max_streams_bidi(session.quic, session.withheld_streams);
    session.withheld_streams = 0;
}

// ---------------------------------------------------------------- libnghttp3 request callbacks

/// `stop_sending` is not needed. For a request it accompanies `reset_stream`, and the data of an
/// unknown stream type may be discarded instead (RFC 9114 section 6.2).
const callbacks = c.nghttp3_callbacks{
    .acked_stream_data = releaseBytes,
    .recv_data = takeBody,
    .deferred_consume = consumeLater,
    .begin_headers = beginHead,
    .recv_header = onHeader,
    .end_headers = endHead,
    .end_stream = endRequest,
    .reset_stream = resetStream,
};

fn beginHead(http: ?*c.nghttp3_conn, id: i64, user_data: Any, _: Any) callconv(.c) c_int {
    const session = http3_session.sessionOf(user_data);
    const one = session.fed orelse return c.NGHTTP3_ERR_CALLBACK_FAILURE;
    _ = c.nghttp3_conn_set_stream_user_data(http, id, one);
    session.flood_budget.rewardRequest();
    session.endpoint.head = .{ .buffer = session.endpoint.head_buffer };
    session.reading = one;
    return 0;
}

fn onHeader(
    _: ?*c.nghttp3_conn,
    _: i64,
    _: i32,
    name: ?*c.nghttp3_rcbuf,
    value: ?*c.nghttp3_rcbuf,
    _: u8,
    _: Any,
    stream_data: Any,
) callconv(.c) c_int {
    const one = requestOf(stream_data) orelse return 0;
    one.line_count += 1;
    if (std.mem.eql(u8, textOf(name), "content-length")) {
        one.body_bytes_left = std.fmt.parseInt(u64, textOf(value), 10) catch 0;
    }
    if (one.session.reading == one) one.session.endpoint.head.add(textOf(name), textOf(value));
    return 0;
}

fn textOf(buffer: ?*c.nghttp3_rcbuf) []const u8 {
    const vector = c.nghttp3_rcbuf_get_buf(buffer);
    return if (vector.base) |base| base[0..vector.len] else "";
}

fn endHead(
    _: ?*c.nghttp3_conn,
    _: i64,
    is_end: c_int,
    _: Any,
    stream_data: Any,
) callconv(.c) c_int {
    const one = requestOf(stream_data) orelse return 0;
    const session = one.session;
    if (session.reading != one) return 0;
    if (one.line_count != one.lines.count) {
        session.reading = null;
        one.reset(c.NGHTTP3_H3_MESSAGE_ERROR);
        return 0;
    }
    one.is_request_over = is_end != 0;
    const head = &session.endpoint.head;
    if (session.is_early and head.status == 0) {
        if (!early_data.isSafe(head)) {
            head.status = early_data.too_early_status;
        } else if (session.is_address_validated) {
            head.add("early-data", "1");
        } else if (one.keepHead()) {
            one.is_waiting = true;
            return 0;
        } else {
            head.status = early_data.too_early_status;
        }
    }
    one.begin();
    return 0;
}

fn takeBody(
    _: ?*c.nghttp3_conn,
    _: i64,
    bytes: [*c]const u8,
    count: usize,
    _: Any,
    stream_data: Any,
) callconv(.c) c_int {
    const one = requestOf(stream_data) orelse return 0;
    one.body_bytes_left -|= count;
    // Only requests without a body can wait.
    if (one.is_waiting) one.resumeWaiting(early_data.too_early_status);
    c.ngtcp2_conn_extend_max_offset(one.session.quic, count);
    if (one.stream) |stream| stream_input.takeBody(stream, bytes[0..count]);
    return 0;
}

fn endRequest(_: ?*c.nghttp3_conn, _: i64, _: Any, stream_data: Any) callconv(.c) c_int {
    const one = requestOf(stream_data) orelse return 0;
    if (one.is_request_over) return 0;
    one.is_request_over = true;
    if (one.stream) |stream| stream_input.endBody(stream);
    return 0;
}

fn consumeLater(
    _: ?*c.nghttp3_conn,
    id: i64,
    count: usize,
    user_data: Any,
    _: Any,
) callconv(.c) c_int {
    const quic = http3_session.sessionOf(user_data).quic;
    _ = c.ngtcp2_conn_extend_max_stream_offset(quic, id, count);
    c.ngtcp2_conn_extend_max_offset(quic, count);
    return 0;
}

/// Reject a request that arrived after GOAWAY.
fn resetStream(_: ?*c.nghttp3_conn, id: i64, code: u64, user_data: Any, _: Any) callconv(.c) c_int {
    if (find(http3_session.sessionOf(user_data), id)) |one| one.reset(code);
    return 0;
}

fn releaseBytes(
    _: ?*c.nghttp3_conn,
    _: i64,
    count: u64,
    _: Any,
    stream_data: Any,
) callconv(.c) c_int {
    const one = requestOf(stream_data) orelse return 0;
    one.sent.acknowledge(&one.session.endpoint.pool, count);
    return 0;
}
