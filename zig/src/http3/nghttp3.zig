//! Hand-written bindings for libnghttp3: HTTP/3 framing and QPACK (RFC 9114, RFC 9204).
//!
//! zig/test/protocols_abi_check.c checks the layouts against the library's header.

const std = @import("std");

pub const Connection = opaque {};
pub const Buffer = opaque {};
pub const Status = c_int;

pub const err_would_block = -103;
pub const err_stream_not_found = -110;
pub const err_callback = -902;
pub const flag_eof = 1;

pub const no_error = 0x100;
pub const internal_error = 0x102;
pub const excessive_load = 0x107;
pub const request_rejected = 0x10b;
pub const request_cancelled = 0x10c;
pub const message_error = 0x10e;

pub const Vector = extern struct { base: ?[*]const u8, length: usize };

/// nghttp3_nv.
pub const Header = @import("../http/header_list_conversion.zig").Pair;

pub const Settings = extern struct {
    field_section_bytes_max: u64,
    table_capacity: usize,
    encoder_table_capacity: usize,
    blocked_streams: usize,
    has_extended_connect: u8,
    has_datagrams: u8,
};

const Any = ?*anyopaque;
pub const StreamCall = ?*const fn (*Connection, i64, Any, Any) callconv(.c) c_int;
pub const CodeCall = ?*const fn (*Connection, i64, u64, Any, Any) callconv(.c) c_int;
pub const EndCall = ?*const fn (*Connection, i64, c_int, Any, Any) callconv(.c) c_int;
pub const HeaderCall = ?*const fn (*Connection, i64, i32, *Buffer, *Buffer, u8, Any, Any) callconv(.c) c_int;

pub const Callbacks = extern struct {
    acked_stream_data: CodeCall = null,
    stream_close: CodeCall = null,
    recv_data: ?*const fn (*Connection, i64, [*]const u8, usize, Any, Any) callconv(.c) c_int = null,
    deferred_consume: CodeCall = null,
    begin_headers: StreamCall = null,
    recv_header: HeaderCall = null,
    end_headers: EndCall = null,
    begin_trailers: StreamCall = null,
    recv_trailer: HeaderCall = null,
    end_trailers: EndCall = null,
    stop_sending: CodeCall = null,
    end_stream: StreamCall = null,
    reset_stream: CodeCall = null,
    shutdown: ?*const fn (*Connection, i64, Any) callconv(.c) c_int = null,
    recv_settings: ?*const fn (*Connection, *const Settings, Any) callconv(.c) c_int = null,
};

pub const Reader = extern struct {
    read: *const fn (*Connection, i64, [*]Vector, usize, *u32, Any, Any) callconv(.c) isize,
};

pub extern fn nghttp3_rcbuf_get_buf(buffer: *const Buffer) Vector;
pub extern fn nghttp3_settings_default_versioned(version: c_int, settings: *Settings) void;
pub extern fn nghttp3_conn_server_new_versioned(out: *?*Connection, callbacks_version: c_int, callbacks: *const Callbacks, settings_version: c_int, settings: *const Settings, memory: *const anyopaque, user_data: Any) Status;
pub extern fn nghttp3_conn_del(connection: *Connection) void;
pub extern fn nghttp3_conn_bind_control_stream(connection: *Connection, stream: i64) Status;
pub extern fn nghttp3_conn_bind_qpack_streams(connection: *Connection, encoder: i64, decoder: i64) Status;
pub extern fn nghttp3_conn_set_max_client_streams_bidi(connection: *Connection, count: u64) void;
pub extern fn nghttp3_conn_read_stream(connection: *Connection, stream: i64, bytes: ?[*]const u8, length: usize, is_end: c_int) isize;
pub extern fn nghttp3_conn_writev_stream(connection: *Connection, stream: *i64, is_end: *c_int, vectors: [*]Vector, count: usize) isize;
pub extern fn nghttp3_conn_add_write_offset(connection: *Connection, stream: i64, count: usize) Status;
pub extern fn nghttp3_conn_add_ack_offset(connection: *Connection, stream: i64, count: u64) Status;
pub extern fn nghttp3_conn_block_stream(connection: *Connection, stream: i64) void;
pub extern fn nghttp3_conn_unblock_stream(connection: *Connection, stream: i64) Status;
pub extern fn nghttp3_conn_resume_stream(connection: *Connection, stream: i64) Status;
pub extern fn nghttp3_conn_shutdown_stream_write(connection: *Connection, stream: i64) void;
pub extern fn nghttp3_conn_close_stream(connection: *Connection, stream: i64, code: u64) Status;
pub extern fn nghttp3_conn_set_stream_user_data(connection: *Connection, stream: i64, user_data: Any) Status;
pub extern fn nghttp3_conn_submit_info(connection: *Connection, stream: i64, headers: [*]const Header, count: usize) Status;
pub extern fn nghttp3_conn_submit_response(connection: *Connection, stream: i64, headers: [*]const Header, count: usize, reader: ?*const Reader) Status;
pub extern fn nghttp3_conn_submit_shutdown_notice(connection: *Connection) Status;
pub extern fn nghttp3_conn_shutdown(connection: *Connection) Status;
pub extern fn nghttp3_conn_is_drained(connection: *Connection) c_int;
pub extern fn nghttp3_err_infer_quic_app_error_code(code: c_int) u64;

// These values must match zig/test/protocols_abi_check.c.
comptime {
    const assert = std.debug.assert;
    assert(@sizeOf(Vector) == 16);
    assert(@sizeOf(Header) == 40);
    assert(@sizeOf(Settings) == 40);
    assert(@sizeOf(Callbacks) == 120);
    assert(@offsetOf(Callbacks, "recv_header") == 40);
    assert(@offsetOf(Callbacks, "shutdown") == 104);
    assert(@sizeOf(Reader) == 8);
}
