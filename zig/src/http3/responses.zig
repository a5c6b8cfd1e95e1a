//! HTTP/3 response path: implements the stream operations of downstream/multiplexed_session.zig.
//!
//! libnghttp3 pulls body bytes when it can send, and they are copied into send_buffer.zig until
//! acknowledged.

const stream_output = @import("../downstream/stream_output.zig");
const edge = @import("../downstream/multiplexed_session.zig");
const nghttp3 = @import("nghttp3.zig");
const requests = @import("requests.zig");
const Pair = @import("../http/header_list_conversion.zig").Pair;
const Session = @import("session.zig").Session;
const Stream = edge.Stream;

const Any = ?*anyopaque;

const reader = nghttp3.Reader{ .read = readBody };

fn readBody(_: *nghttp3.Connection, _: i64, vectors: [*]nghttp3.Vector, _: usize, flags: *u32, _: Any, stream_data: Any) callconv(.c) isize {
    const one = requests.requestOf(stream_data) orelse return nghttp3.err_would_block;
    // Without the engine's stream, a reset is due.
    const stream = one.stream orelse return nghttp3.err_would_block;
    const pool = &one.session.endpoint.pool;
    const chunk = pool.take() orelse return nghttp3.err_callback;
    const count = switch (stream_output.pull(stream, &chunk.bytes)) {
        .bytes => |count| count,
        .last => |count| last: {
            flags.* |= nghttp3.flag_eof;
            one.end();
            break :last count;
        },
        .waiting => {
            pool.give(chunk);
            return nghttp3.err_would_block;
        },
        .failed => {
            pool.give(chunk);
            one.stream = null;
            one.reset(nghttp3.internal_error);
            return nghttp3.err_would_block;
        },
    };
    if (count == 0) {
        pool.give(chunk);
        return if (flags.* & nghttp3.flag_eof != 0) 0 else nghttp3.err_would_block;
    }
    one.session.flood_budget.reward(count);
    one.sent.push(chunk, count);
    vectors[0] = .{ .base = &chunk.bytes, .length = count };
    return 1;
}

pub const operations = edge.Operations{
    .respond = respond,
    .wake = wake,
    .reset = resetByEngine,
    .credit = credit,
    .widen = widen,
    .flush = flush,
};

fn ofStream(stream: *Stream) *requests.Request {
    return requests.requestOf(stream.attachment).?;
}

fn respond(parent: *edge.BaseSession, stream: *Stream, status: u16, pairs: []const Pair, is_end: bool) void {
    const one = ofStream(stream);
    const http = one.session.http.?;
    one.session.canceled_count = 0;
    const code = if (status < 200)
        nghttp3.nghttp3_conn_submit_info(http, one.id, pairs.ptr, pairs.len)
    else
        nghttp3.nghttp3_conn_submit_response(http, one.id, pairs.ptr, pairs.len, if (is_end) null else &reader);
    if (is_end) one.end();
    if (code != 0) one.reset(nghttp3.internal_error);
    parent.scheduleFlush();
}

fn wake(parent: *edge.BaseSession, stream: *Stream) void {
    const one = ofStream(stream);
    _ = nghttp3.nghttp3_conn_resume_stream(one.session.http.?, one.id);
    parent.scheduleFlush();
}

fn resetByEngine(_: *edge.BaseSession, stream: *Stream, reason: edge.Reset) void {
    const one = ofStream(stream);
    one.stream = null;
    one.reset(switch (reason) {
        .internal => nghttp3.internal_error,
        .refused => nghttp3.request_rejected,
        .cancelled => nghttp3.request_cancelled,
    });
}

fn credit(_: *edge.BaseSession, stream: *Stream, count: usize) void {
    ofStream(stream).credit(count);
}

fn widen(parent: *edge.BaseSession, stream: *Stream) void {
    credit(parent, stream, edge.reading_window_bytes - edge.window_bytes);
}

fn flush(parent: *edge.BaseSession) void {
    const session: *Session = @fieldParentPtr("parent", parent);
    session.flush();
}
