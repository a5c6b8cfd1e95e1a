//! HTTP/3 response path: implements the stream operations of downstream/multiplexed_session.zig.
//!
//! libnghttp3 pulls body bytes when it can send, and they are copied into send_buffer.zig until
//! acknowledged.

const std = @import("std");
const c = @import("c");
const stream_output = @import("../downstream/stream_output.zig");
const multiplexed_session = @import("../downstream/multiplexed_session.zig");
const requests = @import("requests.zig");
const Pair = @import("../http/header_list_conversion.zig").Pair;
const Session = @import("session.zig").Session;
const Stream = multiplexed_session.Stream;

const assert = std.debug.assert;

const Any = ?*anyopaque;

const reader = c.nghttp3_data_reader{ .read_data = readBody };

fn readBody(
    _: ?*c.nghttp3_conn,
    _: i64,
    vectors: [*c]c.nghttp3_vec,
    _: usize,
    flags: [*c]u32,
    _: Any,
    stream_data: Any,
) callconv(.c) isize {
    const one = requests.requestOf(stream_data) orelse return c.NGHTTP3_ERR_WOULDBLOCK;
    // Without the engine's stream, a reset is due.
    const stream = one.stream orelse return c.NGHTTP3_ERR_WOULDBLOCK;
    one.assertOwns(stream);
    // Only the final response gives the library this callback.
    assert(stream.has_head);
    const pool = &one.session.endpoint.pool;
    const chunk = pool.take(stream.link.memory) orelse return c.NGHTTP3_ERR_CALLBACK_FAILURE;
    const count = switch (stream_output.pull(stream, &chunk.bytes)) {
        .bytes => |count| count,
        .last => |count| last: {
            flags.* |= c.NGHTTP3_DATA_FLAG_EOF;
            one.end();
            break :last count;
        },
        .waiting => {
            pool.give(chunk);
            return c.NGHTTP3_ERR_WOULDBLOCK;
        },
        .failed => {
            pool.give(chunk);
            one.stream = null;
            one.reset(c.NGHTTP3_H3_INTERNAL_ERROR);
            return c.NGHTTP3_ERR_WOULDBLOCK;
        },
    };
    if (count == 0) {
        pool.give(chunk);
        return if (flags.* & c.NGHTTP3_DATA_FLAG_EOF != 0) 0 else c.NGHTTP3_ERR_WOULDBLOCK;
    }
    one.session.flood_budget.reward(count);
    one.sent.push(chunk, count);
    vectors[0] = .{ .base = &chunk.bytes, .len = count };
    return 1;
}

pub const operations = multiplexed_session.Operations{
    .respond = respond,
    .wake = wake,
    .reset = resetByEngine,
    .credit = credit,
    .widen = widen,
    .flush = flush,
};

fn ofStream(stream: *Stream) *requests.Request {
    const one = requests.requestOf(stream.attachment).?;
    one.assertOwns(stream);
    return one;
}

fn respond(
    parent: *multiplexed_session.BaseSession,
    stream: *Stream,
    status: u16,
    pairs: []const Pair,
    is_end: bool,
) void {
    const one = ofStream(stream);
    stream.assertMayRespond(status, is_end);
    const http = one.session.http.?;
    one.session.canceled_count = 0;
    const code = if (status < 200)
        c.nghttp3_conn_submit_info(http, one.id, Pair.toLibrary(c.nghttp3_nv, pairs), pairs.len)
    else
        c.nghttp3_conn_submit_response(
            http,
            one.id,
            Pair.toLibrary(c.nghttp3_nv, pairs),
            pairs.len,
            if (is_end) null else &reader,
        );
    if (is_end) one.end();
    if (code != 0) one.reset(c.NGHTTP3_H3_INTERNAL_ERROR);
    parent.scheduleFlush();
}

fn wake(parent: *multiplexed_session.BaseSession, stream: *Stream) void {
    const one = ofStream(stream);
    _ = c.nghttp3_conn_resume_stream(one.session.http.?, one.id);
    parent.scheduleFlush();
}

fn resetByEngine(
    _: *multiplexed_session.BaseSession,
    stream: *Stream,
    reason: multiplexed_session.Reset,
) void {
    const one = ofStream(stream);
    one.stream = null;
    one.reset(switch (reason) {
        .internal => c.NGHTTP3_H3_INTERNAL_ERROR,
        .refused => c.NGHTTP3_H3_REQUEST_REJECTED,
        .cancelled => c.NGHTTP3_H3_REQUEST_CANCELLED,
    });
}

fn credit(_: *multiplexed_session.BaseSession, stream: *Stream, count: usize) void {
    ofStream(stream).credit(count);
}

fn widen(parent: *multiplexed_session.BaseSession, stream: *Stream, increase: usize) void {
    const session: *Session = @fieldParentPtr("parent", parent);
    const missing = stream.window.bytes -| session.window_growth_bytes;
    session.window_growth_bytes += missing;
    c.ngtcp2_conn_extend_max_offset(session.quic, missing);
    credit(parent, stream, increase);
}

fn flush(parent: *multiplexed_session.BaseSession) void {
    const session: *Session = @fieldParentPtr("parent", parent);
    session.flush();
}
