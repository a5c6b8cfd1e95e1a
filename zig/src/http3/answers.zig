//! Answers of HTTP/3: from the engine's streams to libnghttp3, which asks for bytes when it can send.
//!
//! Owns: what a QUIC session does for its streams (edge/stream.zig), and the copies of their bytes. Never: requests;
//! those are exchange.zig.

const streams = @import("../edge/stream.zig");
const ngtcp2 = @import("ngtcp2.zig");
const nghttp3 = @import("nghttp3.zig");
const exchange = @import("requests.zig");
const Pair = @import("../http/fields.zig").Pair;
const Session = @import("session.zig").Session;
const Record = @import("../edge/connection.zig").Connection;

const Any = ?*anyopaque;

const reader = nghttp3.Reader{ .read = giveBody };

fn giveBody(_: *nghttp3.Connection, _: i64, vectors: [*]nghttp3.Vector, _: usize, flags: *u32, _: Any, stream_data: Any) callconv(.c) isize {
    const one = exchange.exchangeOf(stream_data) orelse return nghttp3.err_would_block;
    // Reset a moment ago: libngtcp2 says so when it is asked to send.
    const record = one.record orelse return nghttp3.err_would_block;
    const pool = &one.session.endpoint.pool;
    const chunk = pool.take() orelse return nghttp3.err_callback;
    const count = switch (streams.pull(record, &chunk.bytes)) {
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
            one.record = null;
            one.reset(nghttp3.internal_error);
            return nghttp3.err_would_block;
        },
    };
    if (count == 0) {
        pool.give(chunk);
        return if (flags.* & nghttp3.flag_eof != 0) 0 else nghttp3.err_would_block;
    }
    one.session.patience.reward(count);
    one.sent.push(chunk, count);
    vectors[0] = .{ .base = &chunk.bytes, .length = count };
    return 1;
}

pub const operations = streams.Operations{
    .respond = respond,
    .wake = wake,
    .reset = resetByEngine,
    .credit = credit,
    .widen = widen,
    .flush = flush,
};

fn ofRecord(record: *Record) *exchange.Exchange {
    return exchange.exchangeOf(record.attachment).?;
}

fn respond(parent: *streams.Parent, record: *Record, status: u16, pairs: []const Pair, is_end: bool) void {
    const one = ofRecord(record);
    const http = one.session.http.?;
    one.session.taken_back_count = 0;
    const code = if (status < 200)
        nghttp3.nghttp3_conn_submit_info(http, one.id, pairs.ptr, pairs.len)
    else
        nghttp3.nghttp3_conn_submit_response(http, one.id, pairs.ptr, pairs.len, if (is_end) null else &reader);
    if (is_end) one.end();
    if (code != 0) one.reset(nghttp3.internal_error);
    streams.due(parent);
}

fn wake(parent: *streams.Parent, record: *Record) void {
    const one = ofRecord(record);
    _ = nghttp3.nghttp3_conn_resume_stream(one.session.http.?, one.id);
    streams.due(parent);
}

fn resetByEngine(_: *streams.Parent, record: *Record, why: streams.Reset) void {
    const one = ofRecord(record);
    one.record = null;
    one.reset(switch (why) {
        .internal => nghttp3.internal_error,
        .refused => nghttp3.request_rejected,
        .cancelled => nghttp3.request_cancelled,
    });
}

fn credit(_: *streams.Parent, record: *Record, count: usize) void {
    const one = ofRecord(record);
    _ = ngtcp2.ngtcp2_conn_extend_max_stream_offset(one.session.quic, one.id, count);
}

fn widen(parent: *streams.Parent, record: *Record) void {
    credit(parent, record, streams.reading_window_bytes - streams.window_bytes);
}

fn flush(parent: *streams.Parent) void {
    const session: *Session = @fieldParentPtr("parent", parent);
    session.flush();
}
