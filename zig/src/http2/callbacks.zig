//! The libnghttp2 callbacks, shared by all sessions.
//!
//! A callback must not make the library read, write, reset a stream or terminate the session. It
//! submits responses and window updates, and schedules everything else in session.zig.

const nghttp2 = @import("nghttp2.zig");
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

pub var library_callbacks: ?*nghttp2.Callbacks = null;
pub var library_options: ?*nghttp2.Option = null;

/// Create the shared callbacks and options before any thread starts. Returns false if out of
/// memory.
pub fn prepare() bool {
    if (library_options != null) return true;
    var made: ?*nghttp2.Callbacks = null;
    if (nghttp2.nghttp2_session_callbacks_new(&made) != 0) return false;
    nghttp2.nghttp2_session_callbacks_set_on_begin_frame_callback(made.?, onFrameBegin);
    nghttp2.nghttp2_session_callbacks_set_on_begin_headers_callback(made.?, onHeadersBegin);
    nghttp2.nghttp2_session_callbacks_set_on_header_callback(made.?, onHeader);
    nghttp2.nghttp2_session_callbacks_set_on_invalid_header_callback(made.?, onInvalidHeader);
    nghttp2.nghttp2_session_callbacks_set_on_frame_recv_callback(made.?, onFrame);
    nghttp2.nghttp2_session_callbacks_set_on_frame_send_callback(made.?, onFrameSent);
    nghttp2.nghttp2_session_callbacks_set_on_frame_not_send_callback(made.?, onFrameFailed);
    nghttp2.nghttp2_session_callbacks_set_on_data_chunk_recv_callback(made.?, onData);
    nghttp2.nghttp2_session_callbacks_set_send_data_callback(made.?, sendBody);
    nghttp2.nghttp2_session_callbacks_set_on_stream_close_callback(made.?, onStreamClosed);
    library_callbacks = made;
    library_options = nghttp2.makeOptions();
    return library_options != null;
}

fn selfOf(user_data: ?*anyopaque) *Session {
    return @ptrCast(@alignCast(user_data.?));
}

fn onFrameBegin(_: *nghttp2.Session, header: *const nghttp2.FrameHeader, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = selfOf(user_data);
    if (!self.flood_budget.chargeFrame(header, self.parent.worker.loop.now_ms)) self.closeForFlood();
    return 0;
}

fn onHeadersBegin(_: *nghttp2.Session, frame: *const nghttp2.Frame, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = selfOf(user_data);
    if (frame.header.kind != nghttp2.Kind.headers or frame.headers.category != nghttp2.Headers.request) return 0;
    const buffers = &self.parent.worker.buffers;
    // Reuse the buffer left over from a request that the library rejected.
    const buffer = if (self.head.buffer.len > 0) self.head.buffer else buffers.take(Buffers.small_bytes) orelse
        return nghttp2.error_stream;
    self.head = .{ .buffer = buffer };
    self.head_stream = frame.header.stream;
    return 0;
}

fn onHeader(_: *nghttp2.Session, frame: *const nghttp2.Frame, name: [*]const u8, name_length: usize, value: [*]const u8, value_length: usize, _: u8, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = selfOf(user_data);
    // Start no more requests from this read.
    if (self.flood != .none) return nghttp2.error_pause;
    // Trailers are dropped, as in HTTP/1.1.
    if (frame.header.stream != self.head_stream) return 0;
    self.reserveHead(name_length + value_length + head_overhead_bytes_max);
    self.head.add(name[0..name_length], value[0..value_length]);
    return 0;
}

/// Reject the request (RFC 9113 section 8.2.1). Without this callback, libnghttp2 1.64 does so too,
/// but 1.70 does not.
fn onInvalidHeader(
    _: *nghttp2.Session,
    _: *const nghttp2.Frame,
    _: [*]const u8,
    _: usize,
    _: [*]const u8,
    _: usize,
    _: u8,
    _: ?*anyopaque,
) callconv(.c) c_int {
    return nghttp2.error_stream;
}

fn onFrame(_: *nghttp2.Session, frame: *const nghttp2.Frame, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = selfOf(user_data);
    const header = &frame.header;
    self.has_activity = true;
    if (header.kind != nghttp2.Kind.headers and header.kind != nghttp2.Kind.data) return 0;
    const is_ended = header.flags & nghttp2.flag_end_stream != 0;
    if (header.kind == nghttp2.Kind.headers and header.stream == self.head_stream) {
        self.beginRequest(header.stream, is_ended);
    } else if (is_ended) if (self.streamOf(header.stream)) |stream| stream_input.endBody(stream);
    return 0;
}

fn onData(_: *nghttp2.Session, _: u8, id: i32, bytes: [*]const u8, length: usize, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = selfOf(user_data);
    _ = nghttp2.nghttp2_session_consume_connection(self.library, length);
    if (self.streamOf(id)) |stream| stream_input.takeBody(stream, bytes[0..length]);
    return 0;
}

fn onStreamClosed(_: *nghttp2.Session, id: i32, _: u32, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = selfOf(user_data);
    self.has_activity = true;
    if (self.head_stream == id) self.head_stream = 0;
    if (self.streamOf(id)) |stream| {
        self.forget(id);
        teardown.cancelStream(stream);
    }
    return 0;
}

fn onFrameSent(library: *nghttp2.Session, frame: *const nghttp2.Frame, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = selfOf(user_data);
    const header = &frame.header;
    if (header.kind == nghttp2.Kind.reset_stream and frame.reset_stream.code != nghttp2.code_no_error) {
        if (!self.flood_budget.chargeReset(self.parent.worker.loop.now_ms)) self.closeForFlood();
    }
    const may_end = header.kind == nghttp2.Kind.headers or header.kind == nghttp2.Kind.data;
    if (!may_end or header.flags & nghttp2.flag_end_stream == 0) return 0;
    if (nghttp2.nghttp2_session_get_stream_remote_close(library, header.stream) == 0) self.endEarly(header.stream);
    return 0;
}

/// Reset a stream whose headers cannot be sent, or its client would keep waiting.
fn onFrameFailed(
    _: *nghttp2.Session,
    frame: *const nghttp2.Frame,
    _: c_int,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    if (frame.header.kind == nghttp2.Kind.headers) {
        selfOf(user_data).scheduleReset(frame.header.stream, nghttp2.code_internal);
    }
    return 0;
}

/// Copy response body bytes directly into the thread's output buffer, leaving a gap for the frame
/// header.
pub fn readBody(_: *nghttp2.Session, id: i32, _: [*]u8, length: usize, flags: *u32, _: *anyopaque, user_data: ?*anyopaque) callconv(.c) isize {
    const self = selfOf(user_data);
    const stream = self.streamOf(id) orelse return nghttp2.error_stream;
    const worker = self.parent.worker;
    const space = worker.loop.out[worker.loop.out_length + nghttp2.frame_header_bytes ..];
    flags.* |= nghttp2.data_flag_no_copy;
    switch (stream_output.pull(stream, space[0..length])) {
        .bytes => |count| {
            self.flood_budget.reward(count);
            return @intCast(count);
        },
        .last => |count| {
            self.forget(id);
            flags.* |= nghttp2.data_flag_end;
            return @intCast(count);
        },
        .waiting => return nghttp2.error_deferred,
        .failed => {
            self.forget(id);
            self.endTruncated(id);
            return nghttp2.error_deferred;
        },
    }
}

/// Fill in the frame header. The library calls this immediately after `readBody`.
fn sendBody(_: *nghttp2.Session, _: *nghttp2.Frame, header: *const [nghttp2.frame_header_bytes]u8, length: usize, _: *anyopaque, user_data: ?*anyopaque) callconv(.c) c_int {
    const worker = selfOf(user_data).parent.worker;
    worker.loop.out[worker.loop.out_length..][0..header.len].* = header.*;
    worker.loop.out_length += header.len + length;
    return if (worker.loop.out_length < gathered_bytes_max) 0 else nghttp2.error_pause;
}
