//! Hand-written bindings for libnghttp2: HTTP/2 framing, HPACK, flow control and priorities (RFC
//! 9113).
//!
//! zig/test/protocols_abi_check.c checks the layouts against the library's header.

const std = @import("std");
const Pair = @import("../http/header_list_conversion.zig").Pair;

pub const Session = opaque {};
pub const Callbacks = opaque {};
pub const Option = opaque {};

pub const FrameHeader = extern struct { length: usize, stream: i32, kind: u8, flags: u8, reserved: u8 };

pub const Headers = extern struct {
    header: FrameHeader,
    padding: usize,
    priority: extern struct { stream: i32, weight: i32, is_exclusive: u8 },
    pairs: ?[*]const Pair,
    pair_count: usize,
    category: c_int,

    pub const request = 0;
};

pub const WindowUpdate = extern struct { header: FrameHeader, increment: i32 };
pub const ResetStream = extern struct { header: FrameHeader, code: u32 };

/// Any frame. `header.kind` selects the member.
pub const Frame = extern union {
    header: FrameHeader,
    headers: Headers,
    window_update: WindowUpdate,
    reset_stream: ResetStream,
};

pub const Kind = struct {
    pub const data = 0;
    pub const headers = 1;
    pub const reset_stream = 3;
    pub const window_update = 8;
    pub const continuation = 9;
};

pub const Setting = extern struct { id: i32, value: u32 };
pub const max_concurrent_streams = 3;
pub const initial_window_size = 4;
pub const max_header_list_size = 6;
pub const enable_connect_protocol = 8;
pub const no_rfc7540_priorities = 9;

pub const Read = *const fn (*Session, i32, [*]u8, usize, *u32, *anyopaque, ?*anyopaque) callconv(.c) isize;
/// A response body source. `source` stands in for a pointer-sized C union.
pub const Provider = extern struct { source: ?*anyopaque = null, read: Read };

pub const flag_end_stream = 1;
pub const data_flag_end = 1;
pub const data_flag_no_copy = 4;
pub const frame_header_bytes = 9;
pub const error_pause = -526;
pub const error_deferred = -508;
pub const error_stream = -521;
pub const code_no_error = 0;
pub const code_internal = 2;
pub const code_refused = 7;
pub const code_cancelled = 8;
pub const code_calm_down = 11;
const extension_priority_update = 0x10;

const OnFrame = *const fn (*Session, *const Frame, ?*anyopaque) callconv(.c) c_int;
const OnFrameHeader = *const fn (*Session, *const FrameHeader, ?*anyopaque) callconv(.c) c_int;
const OnFrameFailed = *const fn (*Session, *const Frame, c_int, ?*anyopaque) callconv(.c) c_int;
const OnHeader = *const fn (*Session, *const Frame, [*]const u8, usize, [*]const u8, usize, u8, ?*anyopaque) callconv(.c) c_int;
const OnData = *const fn (*Session, u8, i32, [*]const u8, usize, ?*anyopaque) callconv(.c) c_int;
const SendData = *const fn (*Session, *Frame, *const [frame_header_bytes]u8, usize, *anyopaque, ?*anyopaque) callconv(.c) c_int;
const OnClose = *const fn (*Session, i32, u32, ?*anyopaque) callconv(.c) c_int;

pub extern fn nghttp2_session_callbacks_new(out: *?*Callbacks) c_int;
pub extern fn nghttp2_session_callbacks_set_on_begin_frame_callback(callbacks: *Callbacks, call: OnFrameHeader) void;
pub extern fn nghttp2_session_callbacks_set_on_begin_headers_callback(callbacks: *Callbacks, call: OnFrame) void;
pub extern fn nghttp2_session_callbacks_set_on_header_callback(callbacks: *Callbacks, call: OnHeader) void;
pub extern fn nghttp2_session_callbacks_set_on_invalid_header_callback(
    callbacks: *Callbacks,
    call: OnHeader,
) void;
pub extern fn nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks: *Callbacks, call: OnFrame) void;
pub extern fn nghttp2_session_callbacks_set_on_frame_send_callback(callbacks: *Callbacks, call: OnFrame) void;
pub extern fn nghttp2_session_callbacks_set_on_frame_not_send_callback(callbacks: *Callbacks, call: OnFrameFailed) void;
pub extern fn nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks: *Callbacks, call: OnData) void;
pub extern fn nghttp2_session_callbacks_set_on_stream_close_callback(callbacks: *Callbacks, call: OnClose) void;
pub extern fn nghttp2_session_callbacks_set_send_data_callback(callbacks: *Callbacks, call: SendData) void;

pub extern fn nghttp2_option_new(out: *?*Option) c_int;
pub extern fn nghttp2_option_set_no_auto_window_update(option: *Option, value: c_int) void;
pub extern fn nghttp2_option_set_max_outbound_ack(option: *Option, value: usize) void;
pub extern fn nghttp2_option_set_max_continuations(option: *Option, value: usize) void;
pub extern fn nghttp2_option_set_no_closed_streams(option: *Option, value: c_int) void;
pub extern fn nghttp2_option_set_max_send_header_block_length(option: *Option, value: usize) void;
pub extern fn nghttp2_option_set_builtin_recv_extension_type(option: *Option, kind: u8) void;

pub extern fn nghttp2_session_server_new3(out: *?*Session, callbacks: *const Callbacks, user_data: ?*anyopaque, option: *const Option, memory: *const anyopaque) c_int;
pub extern fn nghttp2_session_del(session: *Session) void;
pub extern fn nghttp2_session_mem_recv2(session: *Session, bytes: [*]const u8, length: usize) isize;
pub extern fn nghttp2_session_mem_send2(session: *Session, out: *[*]const u8) isize;
pub extern fn nghttp2_session_get_outbound_queue_size(session: *Session) usize;
pub extern fn nghttp2_session_want_read(session: *Session) c_int;
pub extern fn nghttp2_session_want_write(session: *Session) c_int;
pub extern fn nghttp2_session_terminate_session(session: *Session, code: u32) c_int;
pub extern fn nghttp2_session_get_last_proc_stream_id(session: *Session) i32;
pub extern fn nghttp2_session_get_stream_user_data(session: *Session, stream: i32) ?*anyopaque;
pub extern fn nghttp2_session_set_stream_user_data(session: *Session, stream: i32, data: ?*anyopaque) c_int;
pub extern fn nghttp2_session_get_stream_remote_close(session: *Session, stream: i32) c_int;
pub extern fn nghttp2_session_set_local_window_size(session: *Session, flags: u8, stream: i32, size: i32) c_int;
pub extern fn nghttp2_session_consume_stream(session: *Session, stream: i32, count: usize) c_int;
pub extern fn nghttp2_session_consume_connection(session: *Session, count: usize) c_int;
pub extern fn nghttp2_session_resume_data(session: *Session, stream: i32) c_int;
pub extern fn nghttp2_submit_settings(session: *Session, flags: u8, settings: [*]const Setting, count: usize) c_int;
pub extern fn nghttp2_submit_response2(session: *Session, stream: i32, pairs: [*]const Pair, count: usize, provider: ?*const Provider) c_int;
pub extern fn nghttp2_submit_headers(session: *Session, flags: u8, stream: i32, priority: ?*const anyopaque, pairs: [*]const Pair, count: usize, user_data: ?*anyopaque) i32;
pub extern fn nghttp2_submit_rst_stream(session: *Session, flags: u8, stream: i32, code: u32) c_int;
pub extern fn nghttp2_submit_shutdown_notice(session: *Session) c_int;
pub extern fn nghttp2_submit_goaway(session: *Session, flags: u8, last_stream: i32, code: u32, data: ?[*]const u8, length: usize) c_int;

/// CONTINUATION frames per header block, which is the library's default.
pub const continuations_max = 8;
const acknowledgements_max = 10_000;
/// The largest response headers, plus worst-case HPACK overhead.
const header_block_bytes_max = 1 << 18;

pub fn makeOptions() ?*Option {
    var made: ?*Option = null;
    if (nghttp2_option_new(&made) != 0) return null;
    const option = made.?;
    // A stream's window is replenished only after Python has consumed its bytes.
    nghttp2_option_set_no_auto_window_update(option, 1);
    // Set above what one read can cause, so that flood_limit.zig handles floods with a proper
    // GOAWAY.
    nghttp2_option_set_max_outbound_ack(option, acknowledgements_max);
    // The library counts a frame again for each read that contains a part of its header. So
    // flood_limit.zig applies the limit, and this one covers the blocks that the library skips.
    nghttp2_option_set_max_continuations(option, continuations_max * frame_header_bytes);
    // Closed streams are kept only for the obsolete priorities of RFC 7540.
    nghttp2_option_set_no_closed_streams(option, 1);
    nghttp2_option_set_max_send_header_block_length(option, header_block_bytes_max);
    nghttp2_option_set_builtin_recv_extension_type(option, extension_priority_update);
    return option;
}

// These values must match zig/test/protocols_abi_check.c.
comptime {
    std.debug.assert(@sizeOf(Pair) == 40);
    std.debug.assert(@sizeOf(FrameHeader) == 16);
    std.debug.assert(@offsetOf(FrameHeader, "flags") == 13);
    std.debug.assert(@offsetOf(Headers, "category") == 56);
    std.debug.assert(@offsetOf(WindowUpdate, "increment") == 16);
    std.debug.assert(@offsetOf(ResetStream, "code") == 16);
    std.debug.assert(@sizeOf(Provider) == 16);
}
