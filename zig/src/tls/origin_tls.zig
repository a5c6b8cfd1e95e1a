//! TLS client for one origin or peer node: trusted CAs, client certificate and session resumption.
//!
//! Handshakes run on Python's thread, so they never delay cache hits. A `Client` is for one
//! address, server name and set of CAs, so a session is never resumed with a different server.

const std = @import("std");
const openssl = @import("openssl.zig");
const Mutex = @import("../thread_spawn_and_mutex.zig").Mutex;
const SSL = openssl.SSL;

const Session = opaque {};
const Parameters = opaque {};

extern fn TLS_client_method() *const openssl.SSL_METHOD;
extern fn SSL_CTX_load_verify_file(context: *openssl.SSL_CTX, path: [*:0]const u8) c_int;
extern fn SSL_CTX_set_default_verify_paths(context: *openssl.SSL_CTX) c_int;
extern fn SSL_CTX_use_certificate_chain_file(context: *openssl.SSL_CTX, path: [*:0]const u8) c_int;
extern fn SSL_CTX_use_PrivateKey_file(context: *openssl.SSL_CTX, path: [*:0]const u8, form: c_int) c_int;
extern fn SSL_CTX_set_default_passwd_cb_userdata(context: *openssl.SSL_CTX, password: [*:0]const u8) void;
extern fn SSL_set_fd(ssl: *SSL, fd: c_int) c_int;
extern fn SSL_set_connect_state(ssl: *SSL) void;
extern fn SSL_set_alpn_protos(ssl: *SSL, list: [*]const u8, length: c_uint) c_int;
extern fn SSL_set1_host(ssl: *SSL, name: [*:0]const u8) c_int;
extern fn SSL_set_hostflags(ssl: *SSL, flags: c_uint) void;
extern fn SSL_get0_param(ssl: *SSL) *Parameters;
extern fn X509_VERIFY_PARAM_set1_ip_asc(parameters: *Parameters, address: [*:0]const u8) c_int;
extern fn SSL_get_verify_result(ssl: *const SSL) c_long;
extern fn X509_verify_cert_error_string(code: c_long) [*:0]const u8;
extern fn ERR_reason_error_string(code: c_ulong) ?[*:0]const u8;
extern fn SSL_get0_peer_certificate(ssl: *const SSL) ?*openssl.X509;
extern fn i2d_X509(certificate: *openssl.X509, out: ?*[*]u8) c_int;
extern fn SSL_get_session(ssl: *const SSL) ?*Session;
extern fn SSL_set_session(ssl: *SSL, session: *Session) c_int;
extern fn SSL_SESSION_is_resumable(session: *const Session) c_int;
extern fn SSL_SESSION_dup(session: *const Session) ?*Session;
extern fn SSL_SESSION_free(session: ?*Session) void;

const file_pem = 1;
const ctrl_set_server_name = 55;
const no_partial_wildcards = 0x4;
const protocols = "\x08http/1.1";
/// Forward-secret ciphers, as in Python's `ssl`. The list is broader than for clients, because
/// origins tend to be older than browsers.
const ciphers = "@SECLEVEL=2:ECDH+AESGCM:ECDH+CHACHA20:ECDH+AES:DHE+AES:!aNULL:!eNULL:!aDSS:!SHA1:!AESCCM";

/// The result of a handshake step. Mirrors the constants in neurocache.h.
pub const HandshakeResult = enum(i32) { done, wants_read, wants_write, failed, untrusted };

pub const Files = struct {
    /// Path of the CA bundle, or null for the system's.
    authorities: ?[*:0]const u8,
    /// Path of the client certificate, or null to present none.
    certificate: ?[*:0]const u8,
    key: ?[*:0]const u8,
};

pub const Client = struct {
    context: ?*openssl.SSL_CTX = null,
    mutex: Mutex = .{},
    session: ?*Session = null,

    /// Load the files for future handshakes. If one is unusable, return `Invalid` and change
    /// nothing.
    pub fn load(self: *Client, files: Files) error{Invalid}!void {
        const context = openssl.SSL_CTX_new(TLS_client_method()) orelse return error.Invalid;
        errdefer openssl.SSL_CTX_free(context);
        defer openssl.ERR_clear_error();
        if (!openssl.harden(context) or openssl.SSL_CTX_set_cipher_list(context, ciphers) != 1) return error.Invalid;
        openssl.enablePartialWrites(context);
        const loaded = if (files.authorities) |path| SSL_CTX_load_verify_file(context, path) else SSL_CTX_set_default_verify_paths(context);
        if (loaded != 1) return error.Invalid;
        if (files.certificate) |path| {
            SSL_CTX_set_default_passwd_cb_userdata(context, ""); // Prevents a terminal prompt.
            if (SSL_CTX_use_certificate_chain_file(context, path) != 1) return error.Invalid;
            if (SSL_CTX_use_PrivateKey_file(context, files.key orelse path, file_pem) != 1) return error.Invalid;
        }
        self.deinit();
        self.context = context;
    }

    /// Free the context and the saved session. Open connections are unaffected.
    pub fn deinit(self: *Client) void {
        openssl.SSL_CTX_free(self.context);
        self.context = null;
        self.keep(null);
    }

    /// Create the TLS state for a connected socket, or return null on failure. The certificate must
    /// match `name`, a host name or IP address; if that is null, the caller must check it.
    pub fn begin(self: *Client, fd: c_int, name: ?[*:0]const u8) ?*SSL {
        const ssl = openssl.SSL_new(self.context orelse return null) orelse return null;
        openssl.SSL_set_verify(ssl, openssl.verify_peer, null);
        SSL_set_connect_state(ssl);
        if (SSL_set_fd(ssl, fd) != 1 or SSL_set_alpn_protos(ssl, protocols, protocols.len) != 0 or !expect(ssl, name)) {
            openssl.SSL_free(ssl);
            return null;
        }
        self.mutex.lock();
        defer self.mutex.unlock();
        // Use a copy, because OpenSSL invalidates the session of a connection that closes
        // uncleanly.
        const session = SSL_SESSION_dup(self.session orelse return ssl) orelse return ssl;
        _ = SSL_set_session(ssl, session);
        SSL_SESSION_free(session);
        return ssl;
    }

    /// Save a connection's session for resumption. Call this from any thread after data has
    /// arrived, since tickets follow the handshake.
    pub fn remember(self: *Client, ssl: *SSL) void {
        const session = SSL_get_session(ssl) orelse return;
        if (SSL_SESSION_is_resumable(session) == 1) self.keep(SSL_SESSION_dup(session));
    }

    fn keep(self: *Client, session: ?*Session) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        SSL_SESSION_free(self.session);
        self.session = session;
    }
};

/// Set the name to verify. An IP address is not sent as SNI (RFC 6066 section 3).
fn expect(ssl: *SSL, wanted: ?[*:0]const u8) bool {
    const name = wanted orelse return true;
    if (X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl), name) == 1) return true;
    SSL_set_hostflags(ssl, no_partial_wildcards);
    return openssl.SSL_ctrl(ssl, ctrl_set_server_name, 0, @constCast(name)) == 1 and SSL_set1_host(ssl, name) == 1;
}

/// Advance the handshake. `detail` is set to a slice of `buffer`: on success, the peer's DER
/// certificate, or empty if it does not fit; on failure, the reason.
pub fn handshake(ssl: *SSL, buffer: []u8, detail: *[]const u8) HandshakeResult {
    detail.* = "";
    openssl.ERR_clear_error();
    defer openssl.ERR_clear_error();
    const result = openssl.SSL_do_handshake(ssl);
    if (result == 1) {
        const certificate = SSL_get0_peer_certificate(ssl) orelse return .done;
        var cursor = buffer.ptr;
        if (i2d_X509(certificate, null) <= buffer.len) detail.* = buffer[0..@intCast(@max(0, i2d_X509(certificate, &cursor)))];
        return .done;
    }
    switch (openssl.SSL_get_error(ssl, result)) {
        openssl.error_want_read => return .wants_read,
        openssl.error_want_write => return .wants_write,
        else => {},
    }
    const verify_result = SSL_get_verify_result(ssl);
    const reason = if (verify_result != 0) X509_verify_cert_error_string(verify_result) else ERR_reason_error_string(openssl.ERR_peek_error());
    const text = std.mem.span(reason orelse "the connection was closed");
    const length = @min(text.len, buffer.len);
    @memcpy(buffer[0..length], text[0..length]);
    detail.* = buffer[0..length];
    return if (verify_result != 0) .untrusted else .failed;
}
