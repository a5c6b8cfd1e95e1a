//! The libnghttp2 callbacks, shared by all sessions.
//!
//! A callback must not make the library read, write, reset a stream or terminate the session. It
//! submits responses and window updates, and schedules everything else in session.zig.

const std = @import("std");
const c = @import("c");
const flood_limit = @import("flood_limit.zig");
const teardown = @import("../downstream/teardown.zig");
const stream_input = @import("../downstream/stream_input.zig");
const stream_output = @import("../downstream/stream_output.zig");
const Buffers = @import("../net/buffers.zig").Buffers;
const Session = @import("session.zig").Session;

/// Space in a converted head beyond its headers: the rest of the request line, Host and upgrade
/// headers.
const head_overhead_bytes_max = 512;
/// Frames are batched in the thread's output buffer up to this size, plus one frame of at most 16
/// KiB.
pub const gathered_bytes_max = 65536;
const acknowledgements_max = 10_000;
/// The largest response headers, plus worst-case HPACK overhead.
const header_block_bytes_max = 1 << 18;
/// RFC 9113 section 4.1.
const frame_header_bytes = 9;

pub var library_callbacks: ?*c.nghttp2_session_callbacks = null;
pub var library_options: ?*c.nghttp2_option = null;

/// Create the shared callbacks and options before any thread starts. Returns false if out of
/// memory.
pub fn prepare() bool {
    if (library_options != null) return true;
    var made: ?*c.nghttp2_session_callbacks = null;
    if (c.nghttp2_session_callbacks_new(&made) != 0) return false;
    c.nghttp2_session_callbacks_set_on_begin_frame_callback(made.?, onFrameBegin);
    c.nghttp2_session_callbacks_set_on_begin_headers_callback(made.?, onHeadersBegin);
    c.nghttp2_session_callbacks_set_on_header_callback(made.?, onHeader);
    c.nghttp2_session_callbacks_set_on_invalid_header_callback(made.?, onInvalidHeader);
    c.nghttp2_session_callbacks_set_on_frame_recv_callback(made.?, onFrame);
    c.nghttp2_session_callbacks_set_on_frame_send_callback(made.?, onFrameSent);
    c.nghttp2_session_callbacks_set_on_frame_not_send_callback(made.?, onFrameFailed);
    c.nghttp2_session_callbacks_set_on_data_chunk_recv_callback(made.?, onData);
    c.nghttp2_session_callbacks_set_send_data_callback(made.?, sendBody);
    c.nghttp2_session_callbacks_set_on_stream_close_callback(made.?, onStreamClosed);
    library_callbacks = made;
    library_options = makeOptions();
    return library_options != null;
}

fn makeOptions() ?*c.nghttp2_option {
    var made: ?*c.nghttp2_option = null;
    if (c.nghttp2_option_new(&made) != 0) return null;
    const option = made.?;
    // A stream's window is replenished only after Python has consumed its bytes.
    c.nghttp2_option_set_no_auto_window_update(option, 1);
    // Set above what one read can cause, so that flood_limit.zig handles floods with a proper
    // GOAWAY.
    c.nghttp2_option_set_max_outbound_ack(option, acknowledgements_max);
    // The library counts a frame again for each read that contains a part of its header. So
    // flood_limit.zig applies the limit, and this one covers the blocks that the library skips.
    c.nghttp2_option_set_max_continuations(
        option,
        flood_limit.continuations_max * frame_header_bytes,
    );
    // Closed streams are kept only for the obsolete priorities of RFC 7540.
    c.nghttp2_option_set_no_closed_streams(option, 1);
    c.nghttp2_option_set_max_send_header_block_length(option, header_block_bytes_max);
    c.nghttp2_option_set_builtin_recv_extension_type(option, c.NGHTTP2_PRIORITY_UPDATE);
    return option;
}

fn selfOf(user_data: ?*anyopaque) *Session {
    return @ptrCast(@alignCast(user_data.?));
}

fn onFrameBegin(
    _: ?*c.nghttp2_session,
    header: ?*const c.nghttp2_frame_hd,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    const self = selfOf(user_data);
    if (!self.flood_budget.chargeFrame(header.?, self.parent.worker.loop.now_ms)) {
        self.closeForFlood();
    }
    return 0;
}

fn onHeadersBegin(
    _: ?*c.nghttp2_session,
    frame: ?*const c.nghttp2_frame,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    const self = selfOf(user_data);
    if (frame.?.hd.type != c.NGHTTP2_HEADERS or frame.?.headers.cat != c.NGHTTP2_HCAT_REQUEST) {
        return 0;
    }
    const buffers = &self.parent.worker.buffers;
    // Reuse the buffer left over from a request that the library rejected.
    const buffer = if (self.head.buffer.len > 0) self.head.buffer else buffers.take(
        self.parent.memory,
        Buffers.small_bytes,
    ) orelse
        return c.NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
    self.head = .{ .buffer = buffer };
    self.head_stream = frame.?.hd.stream_id;
    return 0;
}

fn onHeader(
    _: ?*c.nghttp2_session,
    frame: ?*const c.nghttp2_frame,
    name: [*c]const u8,
    name_length: usize,
    value: [*c]const u8,
    value_length: usize,
    _: u8,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    const self = selfOf(user_data);
    // Start no more requests from this read.
    if (self.flood != .none) return c.NGHTTP2_ERR_PAUSE;
    // Trailers are dropped, as in HTTP/1.1.
    if (frame.?.hd.stream_id != self.head_stream) return 0;
    self.reserveHead(name_length + value_length + head_overhead_bytes_max);
    self.head.add(name[0..name_length], value[0..value_length]);
    return 0;
}

/// Reject the request (RFC 9113 section 8.2.1). Without this callback, libnghttp2 1.64 does so too,
/// but 1.70 does not.
fn onInvalidHeader(
    _: ?*c.nghttp2_session,
    _: ?*const c.nghttp2_frame,
    _: [*c]const u8,
    _: usize,
    _: [*c]const u8,
    _: usize,
    _: u8,
    _: ?*anyopaque,
) callconv(.c) c_int {
    return c.NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
}

fn onFrame(
    _: ?*c.nghttp2_session,
    frame: ?*const c.nghttp2_frame,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    const self = selfOf(user_data);
    const header = &frame.?.hd;
    self.has_activity = true;
    if (header.type != c.NGHTTP2_HEADERS and header.type != c.NGHTTP2_DATA) return 0;
    const is_ended = header.flags & c.NGHTTP2_FLAG_END_STREAM != 0;
    if (header.type == c.NGHTTP2_HEADERS and header.stream_id == self.head_stream) {
        self.beginRequest(header.stream_id, is_ended);
    } else if (is_ended) {
        if (self.streamOf(header.stream_id)) |stream| stream_input.endBody(stream);
    }
    return 0;
}

fn onData(
    _: ?*c.nghttp2_session,
    _: u8,
    id: i32,
    bytes: [*c]const u8,
    length: usize,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    const self = selfOf(user_data);
    self.checkMemory(c.nghttp2_session_consume_connection(self.library, length));
    if (self.streamOf(id)) |stream| stream_input.takeBody(stream, bytes[0..length]);
    return 0;
}

fn onStreamClosed(
    _: ?*c.nghttp2_session,
    id: i32,
    _: u32,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    const self = selfOf(user_data);
    self.has_activity = true;
    if (self.head_stream == id) self.head_stream = 0;
    if (self.streamOf(id)) |stream| {
        self.forget(id);
        teardown.cancelStream(stream);
    }
    return 0;
}

fn onFrameSent(
    library: ?*c.nghttp2_session,
    frame: ?*const c.nghttp2_frame,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    const self = selfOf(user_data);
    const header = &frame.?.hd;
    if (header.type == c.NGHTTP2_RST_STREAM and
        frame.?.rst_stream.error_code != c.NGHTTP2_NO_ERROR)
    {
        if (!self.flood_budget.chargeReset(self.parent.worker.loop.now_ms)) self.closeForFlood();
    }
    const may_end = header.type == c.NGHTTP2_HEADERS or header.type == c.NGHTTP2_DATA;
    if (!may_end or header.flags & c.NGHTTP2_FLAG_END_STREAM == 0) return 0;
    if (c.nghttp2_session_get_stream_remote_close(library, header.stream_id) == 0) {
        self.endEarly(header.stream_id);
    }
    return 0;
}

/// Reset a stream whose headers cannot be sent, or its client would keep waiting.
fn onFrameFailed(
    _: ?*c.nghttp2_session,
    frame: ?*const c.nghttp2_frame,
    _: c_int,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    if (frame.?.hd.type == c.NGHTTP2_HEADERS) {
        selfOf(user_data).scheduleReset(frame.?.hd.stream_id, c.NGHTTP2_INTERNAL_ERROR);
    }
    return 0;
}

/// Copy response body bytes directly into the thread's output buffer, leaving a gap for the frame
/// header.
pub fn readBody(
    _: ?*c.nghttp2_session,
    id: i32,
    _: [*c]u8,
    length: usize,
    flags: [*c]u32,
    _: ?*c.nghttp2_data_source,
    user_data: ?*anyopaque,
) callconv(.c) isize {
    const self = selfOf(user_data);
    const stream = self.streamOf(id) orelse return c.NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
    // Only the final response gives the library this callback.
    std.debug.assert(stream.has_head);
    const worker = self.parent.worker;
    const space = worker.loop.out[worker.loop.out_length + frame_header_bytes ..];
    flags.* |= c.NGHTTP2_DATA_FLAG_NO_COPY;
    switch (stream_output.pull(stream, space[0..length])) {
        .bytes => |count| {
            self.flood_budget.reward(count);
            return @intCast(count);
        },
        .last => |count| {
            self.forget(id);
            flags.* |= c.NGHTTP2_DATA_FLAG_EOF;
            return @intCast(count);
        },
        .waiting => return c.NGHTTP2_ERR_DEFERRED,
        .failed => {
            self.forget(id);
            self.endTruncated(id);
            return c.NGHTTP2_ERR_DEFERRED;
        },
    }
}

/// Fill in the frame header. The library calls this immediately after `readBody`.
fn sendBody(
    _: ?*c.nghttp2_session,
    _: ?*c.nghttp2_frame,
    header: [*c]const u8,
    length: usize,
    _: ?*c.nghttp2_data_source,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    const worker = selfOf(user_data).parent.worker;
    const space = worker.loop.out[worker.loop.out_length..];
    space[0..frame_header_bytes].* = header[0..frame_header_bytes].*;
    worker.loop.out_length += frame_header_bytes + length;
    return if (worker.loop.out_length < gathered_bytes_max) 0 else c.NGHTTP2_ERR_PAUSE;
}
