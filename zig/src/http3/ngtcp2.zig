//! Hand-written bindings for libngtcp2, the QUIC transport (RFC 9000).
//!
//! zig/test/protocols_abi_check.c checks the layouts against the library's header.

const std = @import("std");

pub const Connection = opaque {};
pub const Status = c_int;
/// A monotonic timestamp or a duration, in nanoseconds.
pub const Time = u64;
pub const never: Time = std.math.maxInt(u64);
pub const seconds: Time = 1_000_000_000;
pub const milliseconds: Time = 1_000_000;

pub const id_bytes_max = 20;
pub const token_bytes = 16;
pub const payload_bytes_max = 1452;
pub const version_1: u32 = 1;

pub const err_stream_data_blocked = -208;
pub const err_crypto = -213;
pub const err_stream_shut_wr = -219;
pub const err_stream_not_found = -220;
pub const err_closing = -223;
pub const err_draining = -224;
pub const err_write_more = -230;
pub const err_retry = -231;
pub const err_drop = -232;
pub const err_handshake_timeout = -236;
pub const err_version_negotiation = -235;
pub const err_idle_close = -238;
pub const err_callback = -502;

pub const write_more = 1;
pub const write_fin = 2;
pub const data_fin = 1;
pub const data_early = 2;
pub const close_has_code = 1;
pub const level_application = 2;
pub const congestion_bbr = 2;
pub const connection_refused = 2;

pub const Id = extern struct {
    length: usize = 0,
    bytes: [id_bytes_max]u8 = @splat(0),

    pub fn from(bytes: []const u8) Id {
        var id = Id{ .length = bytes.len };
        @memcpy(id.bytes[0..bytes.len], bytes);
        return id;
    }

    pub fn slice(self: *const Id) []const u8 {
        return self.bytes[0..self.length];
    }
};

pub const Vector = extern struct { base: ?[*]const u8, length: usize };
pub const Address = extern struct { bytes: ?*anyopaque, length: u32 };
pub const Path = extern struct { local: Address, remote: Address, user_data: ?*anyopaque = null };
pub const PacketInfo = extern struct { ecn: u8 align(8) = 0, unused: [7]u8 = @splat(0) };

pub const Header = extern struct {
    destination: Id,
    source: Id,
    number: i64,
    token: ?[*]const u8,
    token_length: usize,
    number_length: usize,
    length: usize,
    version: u32,
    kind: u8,
    flags: u8,
};

pub const VersionId = extern struct {
    version: u32,
    destination: [*]const u8,
    destination_length: usize,
    source: ?[*]const u8,
    source_length: usize,
};

pub const CloseError = extern struct {
    kind: c_int,
    code: u64,
    frame_type: u64,
    reason: ?[*]const u8,
    reason_length: usize,
};

pub const Settings = extern struct {
    qlog_write: ?*const anyopaque,
    congestion: c_int,
    initial_time: Time,
    initial_round_trip: Time,
    log: ?*const anyopaque,
    payload_bytes_max: usize,
    token: ?[*]const u8,
    token_length: usize,
    token_type: c_int,
    random_context: ?*anyopaque,
    window_max: u64,
    stream_window_max: u64,
    acknowledge_after: usize,
    is_payload_unshaped: u8,
    handshake_timeout: Time,
    preferred_versions: ?[*]const u32,
    preferred_versions_count: usize,
    available_versions: ?[*]const u32,
    available_versions_count: usize,
    original_version: u32,
    has_no_path_discovery: u8,
    initial_packet_number: u32,
    path_probes: ?[*]const u16,
    path_probes_count: usize,
};

const PreferredAddress = extern struct {
    id: Id,
    ipv4: [16]u8 align(4),
    ipv6: [28]u8 align(4),
    has_ipv4: u8,
    has_ipv6: u8,
    token: [token_bytes]u8,
};

pub const Parameters = extern struct {
    preferred_address: PreferredAddress,
    original_destination: Id,
    initial_source: Id,
    retry_source: Id,
    initial_max_stream_data_bidi_local: u64,
    initial_max_stream_data_bidi_remote: u64,
    initial_max_stream_data_uni: u64,
    initial_max_data: u64,
    initial_max_streams_bidi: u64,
    initial_max_streams_uni: u64,
    max_idle_timeout: Time,
    max_udp_payload_size: u64,
    active_connection_id_limit: u64,
    ack_delay_exponent: u64,
    max_ack_delay: Time,
    max_datagram_frame_size: u64,
    has_stateless_reset_token: u8,
    disable_active_migration: u8,
    has_original_destination: u8,
    has_initial_source: u8,
    has_retry_source: u8,
    has_preferred_address: u8,
    stateless_reset_token: [token_bytes]u8,
    grease_quic_bit: u8,
    chosen_version: u32 align(8),
    available_versions: ?[*]const u8,
    available_versions_length: usize,
    has_version_info: u8,
};

const Call = ?*const anyopaque;
/// The connection callbacks. Untyped entries come from libngtcp2_crypto or are unset.
pub const Callbacks = extern struct {
    client_initial: Call = null,
    recv_client_initial: Call = null,
    recv_crypto_data: ?*const fn (*Connection, c_int, u64, [*]const u8, usize, ?*anyopaque) callconv(.c) c_int = null,
    handshake_completed: ?*const fn (*Connection, ?*anyopaque) callconv(.c) c_int = null,
    recv_version_negotiation: Call = null,
    encrypt: Call = null,
    decrypt: Call = null,
    hp_mask: Call = null,
    recv_stream_data: ?*const fn (*Connection, u32, i64, u64, ?[*]const u8, usize, ?*anyopaque, ?*anyopaque) callconv(.c) c_int = null,
    acked_stream_data_offset: ?*const fn (*Connection, i64, u64, u64, ?*anyopaque, ?*anyopaque) callconv(.c) c_int = null,
    stream_open: Call = null,
    stream_close: ?*const fn (*Connection, u32, i64, u64, ?*anyopaque, ?*anyopaque) callconv(.c) c_int = null,
    recv_stateless_reset: Call = null,
    recv_retry: Call = null,
    extend_max_local_streams_bidi: Call = null,
    extend_max_local_streams_uni: Call = null,
    rand: ?*const fn ([*]u8, usize, ?*anyopaque) callconv(.c) void = null,
    get_new_connection_id: ?*const fn (*Connection, *Id, [*]u8, usize, ?*anyopaque) callconv(.c) c_int = null,
    remove_connection_id: ?*const fn (*Connection, *const Id, ?*anyopaque) callconv(.c) c_int = null,
    update_key: Call = null,
    path_validation: Call = null,
    select_preferred_addr: Call = null,
    stream_reset: ?*const fn (*Connection, i64, u64, u64, ?*anyopaque, ?*anyopaque) callconv(.c) c_int = null,
    extend_max_remote_streams_bidi: ?*const fn (*Connection, u64, ?*anyopaque) callconv(.c) c_int = null,
    extend_max_remote_streams_uni: Call = null,
    extend_max_stream_data: ?*const fn (*Connection, i64, u64, ?*anyopaque, ?*anyopaque) callconv(.c) c_int = null,
    dcid_status: Call = null,
    handshake_confirmed: Call = null,
    recv_new_token: Call = null,
    delete_crypto_aead_ctx: Call = null,
    delete_crypto_cipher_ctx: Call = null,
    recv_datagram: Call = null,
    ack_datagram: Call = null,
    lost_datagram: Call = null,
    get_path_challenge_data: Call = null,
    /// Reports that the local side has stopped reading, not that STOP_SENDING has arrived.
    stream_stop_sending: Call = null,
    version_negotiation: Call = null,
    recv_rx_key: Call = null,
    recv_tx_key: ?*const fn (*Connection, c_int, ?*anyopaque) callconv(.c) c_int = null,
    tls_early_data_rejected: Call = null,
};

/// Lets libngtcp2_crypto find the QUIC connection of a TLS session.
pub const Reference = extern struct {
    find: *const fn (*Reference) callconv(.c) *Connection,
    user_data: ?*anyopaque,
};

pub extern fn ngtcp2_is_supported_version(version: u32) c_int;
pub extern fn ngtcp2_pkt_decode_version_cid(out: *VersionId, bytes: [*]const u8, length: usize, short_id_length: usize) Status;
pub extern fn ngtcp2_accept(out: *Header, bytes: [*]const u8, length: usize) Status;
pub extern fn ngtcp2_pkt_write_version_negotiation(to: [*]u8, size: usize, random: u8, destination: [*]const u8, destination_length: usize, source: [*]const u8, source_length: usize, versions: [*]const u32, count: usize) isize;
pub extern fn ngtcp2_pkt_write_stateless_reset(to: [*]u8, size: usize, token: *const [token_bytes]u8, random: [*]const u8, random_length: usize) isize;

pub extern fn ngtcp2_settings_default_versioned(version: c_int, settings: *Settings) void;
pub extern fn ngtcp2_transport_params_default_versioned(version: c_int, parameters: *Parameters) void;
pub extern fn ngtcp2_conn_server_new_versioned(out: *?*Connection, destination: *const Id, source: *const Id, path: *const Path, version: u32, callbacks_version: c_int, callbacks: *const Callbacks, settings_version: c_int, settings: *const Settings, parameters_version: c_int, parameters: *const Parameters, memory: ?*const anyopaque, user_data: ?*anyopaque) Status;
pub extern fn ngtcp2_conn_del(connection: *Connection) void;
pub extern fn ngtcp2_conn_set_tls_native_handle(connection: *Connection, tls: ?*anyopaque) void;
pub extern fn ngtcp2_conn_read_pkt_versioned(connection: *Connection, path: *const Path, info_version: c_int, info: *const PacketInfo, bytes: [*]const u8, length: usize, now: Time) Status;
pub extern fn ngtcp2_conn_writev_stream_versioned(connection: *Connection, path: *Path, info_version: c_int, info: *PacketInfo, to: [*]u8, size: usize, taken: *isize, flags: u32, stream: i64, vectors: ?[*]const Vector, count: usize, now: Time) isize;
pub extern fn ngtcp2_conn_write_connection_close_versioned(connection: *Connection, path: *Path, info_version: c_int, info: *PacketInfo, to: [*]u8, size: usize, reason: *const CloseError, now: Time) isize;
pub extern fn ngtcp2_conn_update_pkt_tx_time(connection: *Connection, now: Time) void;
pub extern fn ngtcp2_conn_get_send_quantum(connection: *Connection) usize;
pub extern fn ngtcp2_conn_get_expiry(connection: *Connection) Time;
pub extern fn ngtcp2_conn_handle_expiry(connection: *Connection, now: Time) Status;
pub extern fn ngtcp2_conn_get_handshake_completed(connection: *Connection) c_int;
pub extern fn ngtcp2_conn_get_remote_transport_params(connection: *Connection) ?*const anyopaque;
pub extern fn ngtcp2_conn_get_tls_alert(connection: *Connection) u8;
pub extern fn ngtcp2_conn_get_max_data_left(connection: *Connection) u64;
pub extern fn ngtcp2_conn_get_scid(connection: *Connection, out: ?[*]Id) usize;
pub extern fn ngtcp2_conn_get_path(connection: *Connection) *const Path;
pub extern fn ngtcp2_conn_open_uni_stream(connection: *Connection, out: *i64, user_data: ?*anyopaque) Status;
pub extern fn ngtcp2_conn_set_stream_user_data(connection: *Connection, stream: i64, user_data: ?*anyopaque) Status;
pub extern fn ngtcp2_conn_shutdown_stream(connection: *Connection, flags: u32, stream: i64, code: u64) Status;
pub extern fn ngtcp2_conn_shutdown_stream_read(connection: *Connection, flags: u32, stream: i64, code: u64) Status;
pub extern fn ngtcp2_conn_extend_max_stream_offset(connection: *Connection, stream: i64, count: u64) Status;
pub extern fn ngtcp2_conn_extend_max_offset(connection: *Connection, count: u64) void;
pub extern fn ngtcp2_conn_extend_max_streams_bidi(connection: *Connection, count: usize) void;
pub extern fn ngtcp2_conn_extend_max_streams_uni(connection: *Connection, count: usize) void;
pub extern fn ngtcp2_conn_submit_new_token(connection: *Connection, token: [*]const u8, length: usize) Status;
pub extern fn ngtcp2_ccerr_default(out: *CloseError) void;
pub extern fn ngtcp2_ccerr_set_liberr(out: *CloseError, code: c_int, reason: ?[*]const u8, length: usize) void;
pub extern fn ngtcp2_ccerr_set_tls_alert(out: *CloseError, alert: u8, reason: ?[*]const u8, length: usize) void;
pub extern fn ngtcp2_ccerr_set_application_error(out: *CloseError, code: u64, reason: ?[*]const u8, length: usize) void;

// libngtcp2_crypto: stock callbacks for `Callbacks`, and token functions.
pub extern fn ngtcp2_crypto_recv_client_initial_cb() void;
pub extern fn ngtcp2_crypto_recv_crypto_data_cb(connection: *Connection, level: c_int, offset: u64, bytes: [*]const u8, length: usize, user_data: ?*anyopaque) c_int;
pub extern fn ngtcp2_crypto_encrypt_cb() void;
pub extern fn ngtcp2_crypto_decrypt_cb() void;
pub extern fn ngtcp2_crypto_hp_mask_cb() void;
pub extern fn ngtcp2_crypto_update_key_cb() void;
pub extern fn ngtcp2_crypto_delete_crypto_aead_ctx_cb() void;
pub extern fn ngtcp2_crypto_delete_crypto_cipher_ctx_cb() void;
pub extern fn ngtcp2_crypto_get_path_challenge_data_cb() void;
pub extern fn ngtcp2_crypto_version_negotiation_cb() void;
pub extern fn ngtcp2_crypto_gnutls_configure_server_session(session: *anyopaque) c_int;

pub const token_bytes_max = 1 + 28 + 1 + id_bytes_max + 8 + 16 + 16;
pub extern fn ngtcp2_crypto_generate_stateless_reset_token(to: [*]u8, secret: [*]const u8, length: usize, id: *const Id) c_int;
pub extern fn ngtcp2_crypto_generate_retry_token2(to: [*]u8, secret: [*]const u8, secret_length: usize, version: u32, remote: *const anyopaque, remote_length: u32, retry_source: *const Id, original: *const Id, now: Time) isize;
pub extern fn ngtcp2_crypto_verify_retry_token2(original: *Id, token: [*]const u8, length: usize, secret: [*]const u8, secret_length: usize, version: u32, remote: *const anyopaque, remote_length: u32, destination: *const Id, timeout: Time, now: Time) c_int;
pub extern fn ngtcp2_crypto_generate_regular_token(to: [*]u8, secret: [*]const u8, secret_length: usize, remote: *const anyopaque, remote_length: u32, now: Time) isize;
pub extern fn ngtcp2_crypto_verify_regular_token(token: [*]const u8, length: usize, secret: [*]const u8, secret_length: usize, remote: *const anyopaque, remote_length: u32, timeout: Time, now: Time) c_int;
pub extern fn ngtcp2_crypto_write_retry(to: [*]u8, size: usize, version: u32, destination: *const Id, source: *const Id, original: *const Id, token: [*]const u8, length: usize) isize;
pub extern fn ngtcp2_crypto_write_connection_close(to: [*]u8, size: usize, version: u32, destination: *const Id, source: *const Id, code: u64, reason: ?[*]const u8, length: usize) isize;

// These values must match zig/test/protocols_abi_check.c.
comptime {
    const assert = std.debug.assert;
    assert(@sizeOf(Id) == 32);
    assert(@sizeOf(Path) == 40);
    assert(@sizeOf(PacketInfo) == 8);
    assert(@sizeOf(Header) == 112);
    assert(@sizeOf(VersionId) == 40);
    assert(@sizeOf(CloseError) == 40);
    assert(@sizeOf(Settings) == 184);
    assert(@offsetOf(Settings, "handshake_timeout") == 112);
    assert(@offsetOf(Settings, "has_no_path_discovery") == 156);
    assert(@sizeOf(Parameters) == 344);
    assert(@offsetOf(Parameters, "initial_max_data") == 216);
    assert(@offsetOf(Parameters, "stateless_reset_token") == 294);
    assert(@sizeOf(Callbacks) == 320);
    assert(@offsetOf(Callbacks, "recv_stream_data") == 64);
    assert(@offsetOf(Callbacks, "recv_tx_key") == 304);
}
