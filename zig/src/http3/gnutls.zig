//! Hand-written bindings for GnuTLS, which performs the TLS 1.3 handshake for QUIC (RFC 9001).

pub const Session = opaque {};
pub const Credentials = opaque {};
pub const Priorities = opaque {};
pub const AntiReplay = opaque {};

pub const Datum = extern struct {
    bytes: ?[*]const u8,
    length: c_uint,

    pub fn from(bytes: []const u8) Datum {
        return .{ .bytes = bytes.ptr, .length = @intCast(bytes.len) };
    }
};

pub const Timespec = extern struct { seconds: isize, nanoseconds: isize };
/// Replace the GnuTLS clock. This is a private test hook, so it is null if the library lacks it.
pub const setClock = @extern(?*const fn (*const fn (*Timespec) callconv(.c) void) callconv(.c) void, .{
    .name = "_gnutls_global_set_gettime_function",
    .linkage = .weak,
});

pub const Hook = *const fn (session: *Session, message: c_uint, when: c_uint, is_incoming: c_uint, bytes: *const Datum) callconv(.c) c_int;
pub const message_hello_retry_request = 1025;
pub const hook_before = 0;

/// The extended key usage that a certificate must have.
pub const Purpose = extern struct {
    kind: c_int = 2,
    object_id: [*:0]const u8,
    length: c_uint = 0,
};
pub const client_purpose = Purpose{ .object_id = "1.3.6.1.5.5.7.3.2" };
pub const request_optional = 1;
pub const request_required = 2;
pub const status_unknown_signer = 1 << 6;
pub const status_expired = 1 << 10;
pub const err_certificate = -43;
pub const err_entry_exists = -428;

pub const flag_server = 1 << 0;
pub const flag_early_data = 1 << 20;
pub const flag_no_automatic_ticket = 1 << 21;
pub const flag_no_end_of_early_data = 1 << 22;
pub const session_has_early_data = 1 << 10;
pub const alpn_mandatory = 1;
pub const credentials_certificate = 1;
pub const format_pem = 1;

pub extern fn gnutls_certificate_allocate_credentials(out: *?*Credentials) c_int;
pub extern fn gnutls_certificate_free_credentials(credentials: *Credentials) void;
pub extern fn gnutls_certificate_set_x509_key_mem(credentials: *Credentials, chain: *const Datum, key: *const Datum, format: c_int) c_int;
pub extern fn gnutls_certificate_set_x509_trust_mem(credentials: *Credentials, authorities: *const Datum, format: c_int) c_int;
pub extern fn gnutls_certificate_server_set_request(session: *Session, request: c_int) void;
pub extern fn gnutls_session_set_verify_function(session: *Session, call: *const fn (*Session) callconv(.c) c_int) void;
pub extern fn gnutls_certificate_get_peers(session: *Session, count: *c_uint) ?*const Datum;
pub extern fn gnutls_certificate_verify_peers(session: *Session, purposes: *const Purpose, count: c_uint, status: *c_uint) c_int;
pub extern fn gnutls_priority_init(out: *?*Priorities, text: [*:0]const u8, error_at: ?*[*:0]const u8) c_int;
pub extern fn gnutls_priority_deinit(priorities: *Priorities) void;

pub extern fn gnutls_init(out: *?*Session, flags: c_uint) c_int;
pub extern fn gnutls_deinit(session: *Session) void;
pub extern fn gnutls_priority_set(session: *Session, priorities: *Priorities) c_int;
pub extern fn gnutls_credentials_set(session: *Session, kind: c_int, credentials: *Credentials) c_int;
pub extern fn gnutls_session_get_flags(session: *Session) c_uint;
pub extern fn gnutls_session_set_ptr(session: *Session, pointer: ?*anyopaque) void;
pub extern fn gnutls_session_get_ptr(session: *Session) ?*anyopaque;
pub extern fn gnutls_alpn_set_protocols(session: *Session, protocols: [*]const Datum, count: c_uint, flags: c_uint) c_int;
pub extern fn gnutls_handshake_set_hook_function(session: *Session, message: c_uint, when: c_int, call: Hook) void;
pub extern fn gnutls_handshake_set_post_client_hello_function(session: *Session, call: *const fn (*Session) callconv(.c) c_int) void;
pub extern fn gnutls_server_name_get(session: *Session, to: [*]u8, length: *usize, kind: *c_uint, index: c_uint) c_int;
pub extern fn gnutls_anti_replay_init(out: *?*AntiReplay) c_int;
pub extern fn gnutls_anti_replay_deinit(replays: *AntiReplay) void;
pub extern fn gnutls_anti_replay_set_window(replays: *AntiReplay, window_ms: c_uint) void;
pub extern fn gnutls_anti_replay_set_ptr(replays: *AntiReplay, user_data: ?*anyopaque) void;
pub extern fn gnutls_anti_replay_set_add_function(replays: *AntiReplay, call: *const fn (?*anyopaque, c_long, *const Datum, *const Datum) callconv(.c) c_int) void;
pub extern fn gnutls_anti_replay_enable(session: *Session, replays: *AntiReplay) void;
pub extern fn gnutls_record_set_max_early_data_size(session: *Session, size: usize) c_int;
pub extern fn gnutls_session_ticket_enable_server(session: *Session, key: *const Datum) c_int;
pub extern fn gnutls_session_ticket_send(session: *Session, count: c_uint, flags: c_uint) c_int;
