//! Hand-written bindings and helpers for OpenSSL 3, the same copy that Python's `ssl` module loads.
//!
//! All types are opaque except OSSL_PARAM, whose layout OpenSSL documents as stable.

pub const SSL = opaque {};
pub const SSL_CTX = opaque {};
pub const SSL_METHOD = opaque {};
pub const BIO = opaque {};
pub const BIO_METHOD = opaque {};
pub const X509 = opaque {};
pub const X509_STORE = opaque {};
pub const EVP_PKEY = opaque {};
pub const EVP_CIPHER = opaque {};
pub const EVP_CIPHER_CTX = opaque {};
pub const EVP_MAC_CTX = opaque {};

pub const OSSL_PARAM = extern struct {
    key: ?[*:0]const u8 = null,
    data_type: c_uint = 0,
    data: ?*const anyopaque = null,
    data_size: usize = 0,
    return_size: usize = 0,

    pub const utf8_string = 4;
    pub const octet_string = 5;
};

pub const Hello = *const fn (*SSL, *c_int, ?*anyopaque) callconv(.c) c_int;
pub const Alpn = *const fn (*SSL, *[*]const u8, *u8, [*]const u8, c_uint, ?*anyopaque) callconv(.c) c_int;
pub const Ticket = *const fn (*SSL, *[16]u8, *[16]u8, *EVP_CIPHER_CTX, *EVP_MAC_CTX, c_int) callconv(.c) c_int;

pub extern fn TLS_server_method() *const SSL_METHOD;
pub extern fn SSL_CTX_new(method: *const SSL_METHOD) ?*SSL_CTX;
pub extern fn SSL_CTX_up_ref(context: *SSL_CTX) c_int;
pub extern fn SSL_CTX_free(context: ?*SSL_CTX) void;
pub extern fn SSL_CTX_ctrl(context: *SSL_CTX, command: c_int, number: c_long, pointer: ?*anyopaque) c_long;
pub extern fn SSL_CTX_set_options(context: *SSL_CTX, options: u64) u64;
pub extern fn SSL_CTX_set_cipher_list(context: *SSL_CTX, text: [*:0]const u8) c_int;
pub extern fn SSL_CTX_use_certificate(context: *SSL_CTX, certificate: *X509) c_int;
pub extern fn SSL_CTX_use_PrivateKey(context: *SSL_CTX, key: *EVP_PKEY) c_int;
pub extern fn SSL_CTX_check_private_key(context: *const SSL_CTX) c_int;
pub extern fn SSL_CTX_get0_certificate(context: *const SSL_CTX) ?*X509;
pub extern fn SSL_CTX_get0_privatekey(context: *const SSL_CTX) ?*EVP_PKEY;
pub extern fn SSL_CTX_callback_ctrl(context: *SSL_CTX, command: c_int, callback: *const fn () callconv(.c) void) c_long;
pub extern fn SSL_CTX_set_client_hello_cb(context: *SSL_CTX, callback: Hello, argument: ?*anyopaque) void;
pub extern fn SSL_CTX_set_alpn_select_cb(context: *SSL_CTX, callback: Alpn, argument: ?*anyopaque) void;
pub extern fn SSL_CTX_set_tlsext_ticket_key_evp_cb(context: *SSL_CTX, callback: Ticket) c_int;

pub extern fn X509_STORE_new() ?*X509_STORE;
pub extern fn X509_STORE_free(store: ?*X509_STORE) void;
pub extern fn X509_STORE_add_cert(store: *X509_STORE, certificate: *X509) c_int;
pub extern fn X509_STORE_set_flags(store: *X509_STORE, flags: c_ulong) c_int;
pub extern fn SSL_add_client_CA(ssl: *SSL, certificate: *X509) c_int;
pub extern fn SSL_set_verify(ssl: *SSL, mode: c_int, callback: ?*const anyopaque) void;
pub extern fn SSL_set_session_id_context(ssl: *SSL, context: [*]const u8, length: c_uint) c_int;
pub extern fn SSL_ctrl(ssl: *SSL, command: c_int, number: c_long, pointer: ?*anyopaque) c_long;

pub extern fn SSL_new(context: *SSL_CTX) ?*SSL;
pub extern fn SSL_free(ssl: *SSL) void;
pub extern fn SSL_set_SSL_CTX(ssl: *SSL, context: *SSL_CTX) ?*SSL_CTX;
extern fn SSL_use_cert_and_key(ssl: *SSL, certificate: ?*X509, key: ?*EVP_PKEY, chain: ?*anyopaque, replaces: c_int) c_int;
pub extern fn SSL_get_certificate(ssl: *const SSL) ?*X509;
pub extern fn SSL_set_ex_data(ssl: *SSL, index: c_int, data: ?*anyopaque) c_int;
pub extern fn SSL_get_ex_data(ssl: *const SSL, index: c_int) ?*anyopaque;
pub extern fn SSL_set_bio(ssl: *SSL, from: *BIO, to: *BIO) void;
pub extern fn SSL_set_accept_state(ssl: *SSL) void;
pub extern fn SSL_do_handshake(ssl: *SSL) c_int;
pub extern fn SSL_is_init_finished(ssl: *const SSL) c_int;
pub extern fn SSL_read(ssl: *SSL, to: [*]u8, count: c_int) c_int;
/// Whether OpenSSL has buffered input that SSL_read has not returned, including partial records.
pub extern fn SSL_has_pending(ssl: *const SSL) c_int;
pub extern fn SSL_write(ssl: *SSL, from: [*]const u8, count: c_int) c_int;
pub extern fn SSL_shutdown(ssl: *SSL) c_int;
pub extern fn SSL_get_error(ssl: *const SSL, result: c_int) c_int;
pub extern fn SSL_get0_alpn_selected(ssl: *const SSL, name: *?[*]const u8, length: *c_uint) void;
pub extern fn SSL_client_hello_get0_ext(ssl: *SSL, kind: c_uint, out: *[*]const u8, length: *usize) c_int;

extern fn SSL_get_rbio(ssl: *const SSL) *BIO;
extern fn BIO_ctrl(bio: *BIO, command: c_int, number: c_long, pointer: ?*anyopaque) c_long;
pub extern fn BIO_get_new_index() c_int;
pub extern fn BIO_meth_new(kind: c_int, name: [*:0]const u8) ?*BIO_METHOD;
pub extern fn BIO_meth_set_write(method: *BIO_METHOD, call: *const fn (*BIO, [*]const u8, c_int) callconv(.c) c_int) c_int;
pub extern fn BIO_meth_set_read(method: *BIO_METHOD, call: *const fn (*BIO, [*]u8, c_int) callconv(.c) c_int) c_int;
pub extern fn BIO_meth_set_ctrl(method: *BIO_METHOD, call: *const fn (*BIO, c_int, c_long, ?*anyopaque) callconv(.c) c_long) c_int;
pub extern fn BIO_new(method: *const BIO_METHOD) ?*BIO;
pub extern fn BIO_new_mem_buf(bytes: [*]const u8, length: c_int) ?*BIO;
pub extern fn BIO_free(bio: ?*BIO) c_int;
pub extern fn BIO_set_data(bio: *BIO, data: ?*anyopaque) void;
pub extern fn BIO_get_data(bio: *BIO) ?*anyopaque;
pub extern fn BIO_set_init(bio: *BIO, is_ready: c_int) void;
pub extern fn BIO_set_flags(bio: *BIO, flags: c_int) void;
pub extern fn BIO_clear_flags(bio: *BIO, flags: c_int) void;

pub extern fn PEM_read_bio_X509(bio: *BIO, out: ?*?*X509, password: ?*anyopaque, argument: ?*anyopaque) ?*X509;
pub extern fn PEM_read_bio_PrivateKey(bio: *BIO, out: ?*?*EVP_PKEY, password: ?*const anyopaque, argument: ?*anyopaque) ?*EVP_PKEY;
pub extern fn X509_free(certificate: ?*X509) void;
pub extern fn EVP_PKEY_get_base_id(key: ?*const EVP_PKEY) c_int;
pub extern fn EVP_PKEY_free(key: ?*EVP_PKEY) void;
pub extern fn EVP_aes_128_cbc() *const EVP_CIPHER;
pub extern fn EVP_EncryptInit_ex(context: *EVP_CIPHER_CTX, kind: *const EVP_CIPHER, engine: ?*anyopaque, key: [*]const u8, iv: [*]const u8) c_int;
pub extern fn EVP_DecryptInit_ex(context: *EVP_CIPHER_CTX, kind: *const EVP_CIPHER, engine: ?*anyopaque, key: [*]const u8, iv: [*]const u8) c_int;
pub extern fn EVP_MAC_CTX_set_params(context: *EVP_MAC_CTX, parameters: [*]const OSSL_PARAM) c_int;
pub extern fn RAND_bytes(to: [*]u8, count: c_int) c_int;
extern fn CRYPTO_malloc(size: usize, file: [*:0]const u8, line: c_int) ?[*]u8;
pub extern fn ERR_clear_error() void;
pub extern fn ERR_peek_error() c_ulong;

pub const error_want_read = 2;
pub const error_want_write = 3;
pub const error_zero_return = 6;
pub const client_hello_success = 1;
pub const client_hello_error = 0;
pub const tlsext_ok = 0;
pub const tlsext_alert_fatal = 2;
pub const alert_unrecognized_name = 112;
pub const alert_bad_certificate = 42;
pub const alert_certificate_expired = 45;
pub const alert_unknown_authority = 48;
pub const alert_internal_error = 80;
pub const verify_peer = 0x01;
pub const verify_fail_if_none = 0x02;
pub const verify_partial_chain = 0x80000;
pub const session_context_bytes = 32;
pub const extension_server_name = 0;
pub const extension_alpn = 16;
pub const bio_type_source_sink = 0x0400;
pub const bio_ctrl_eof = 2;
pub const bio_ctrl_flush = 11;
pub const bio_flags_read_retry = 0x01 | 0x08;
pub const bio_flags_all = 0x0f;

pub const ctrl_set_status_callback = 63;
const ctrl_set_status_response = 71;
const ctrl_mode = 33;
const ctrl_set_read_ahead = 41;
const ctrl_set_session_cache_mode = 44;
const ctrl_chain_certificate = 89;
const ctrl_set_verify_store = 106;
const ctrl_get_chain = 115;
const ctrl_set_min_version = 123;
const mode_enable_partial_write = 0x01;
const mode_accept_moving_write_buffer = 0x02;
const mode_release_buffers = 0x10;
const version_tls12 = 0x0303;

const option_ignore_unexpected_eof = 1 << 7;
const option_no_compression = 1 << 17;
const option_no_renegotiation = 1 << 30;

/// Apply the engine's TLS settings to a context, and return whether that succeeded.
///
/// TLS 1.2 is limited to forward-secret AEAD ciphers, as HTTP/2 requires (RFC 9113 section 9.2.2);
/// TLS 1.3 keeps OpenSSL's defaults. The client's cipher order wins, because it knows its hardware,
/// and browsers prefer AES-128 where OpenSSL would choose AES-256. Resumption uses only tickets, so
/// threads never contend for a session cache.
pub fn harden(context: *SSL_CTX) bool {
    _ = SSL_CTX_set_options(context, option_ignore_unexpected_eof | option_no_compression | option_no_renegotiation);
    _ = SSL_CTX_ctrl(context, ctrl_mode, mode_accept_moving_write_buffer | mode_release_buffers, null);
    _ = SSL_CTX_ctrl(context, ctrl_set_session_cache_mode, 0, null);
    _ = SSL_CTX_ctrl(context, ctrl_set_read_ahead, 1, null);
    return SSL_CTX_ctrl(context, ctrl_set_min_version, version_tls12, null) == 1 and
        SSL_CTX_set_cipher_list(context, "ECDHE+AESGCM:ECDHE+CHACHA20") == 1;
}

/// Whether the end that SSL_read reported was a bare TCP close, without a close_notify alert. `harden` makes OpenSSL
/// report both alike, but it never reads as far as the end of the socket once it has the alert.
pub fn endedWithoutAlert(ssl: *const SSL) bool {
    return BIO_ctrl(SSL_get_rbio(ssl), bio_ctrl_eof, 0, null) != 0;
}

/// Allow SSL_write to report partial writes.
pub fn enablePartialWrites(context: *SSL_CTX) void {
    _ = SSL_CTX_ctrl(context, ctrl_mode, mode_enable_partial_write, null);
}

/// Clear the thread's error queue, so that old errors are not attributed to the next call. Peeking
/// first is much cheaper than clearing an empty queue.
pub fn clearErrors() void {
    if (ERR_peek_error() != 0) ERR_clear_error();
}

/// Append an intermediate certificate to the chain. On success, the context owns it.
pub fn addToChain(context: *SSL_CTX, certificate: *X509) bool {
    return SSL_CTX_ctrl(context, ctrl_chain_certificate, 0, certificate) == 1;
}

/// Add the certificate of `context`, which has a different key type, to a connection. OpenSSL picks
/// the one that the client supports.
pub fn offerCertificateOf(ssl: *SSL, context: *SSL_CTX) bool {
    var chain: ?*anyopaque = null;
    return SSL_CTX_ctrl(context, ctrl_get_chain, 0, @ptrCast(&chain)) == 1 and
        SSL_use_cert_and_key(ssl, SSL_CTX_get0_certificate(context), SSL_CTX_get0_privatekey(context), chain, 1) == 1;
}

/// Verify the peer against `store` instead of the context's store. The connection takes a
/// reference.
pub fn useVerifyStore(ssl: *SSL, store: *X509_STORE) bool {
    return SSL_ctrl(ssl, ctrl_set_verify_store, 1, store) == 1;
}

/// Staple an OCSP response to this handshake. It is skipped if out of memory, since clients can
/// query the CA.
pub fn staple(ssl: *SSL, response: []const u8) void {
    const copy = CRYPTO_malloc(response.len, "staple", 0) orelse return;
    @memcpy(copy[0..response.len], response);
    // The connection frees `copy`.
    _ = SSL_ctrl(ssl, ctrl_set_status_response, @intCast(response.len), copy);
}

/// Write to a nonblocking socket. Returns how many bytes were accepted, or null after an error. The
/// next call must begin with the remaining bytes.
pub fn write(ssl: *SSL, bytes: []const u8) ?usize {
    var count: usize = 0;
    clearErrors();
    while (count < bytes.len) {
        const result = SSL_write(ssl, bytes[count..].ptr, @intCast(bytes.len - count));
        if (result <= 0) return if (SSL_get_error(ssl, result) == error_want_write) count else null;
        count += @intCast(result);
    }
    return count;
}
