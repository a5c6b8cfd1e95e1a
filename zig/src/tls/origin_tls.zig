//! TLS client for one origin or peer node: trusted CAs, client certificate and session resumption.
//!
//! Python's thread loads the files, and engine threads run the handshakes. A `Client` is for one
//! address, server name and set of CAs, so a session is never resumed with a different server.

const std = @import("std");
const openssl = @import("openssl.zig");
const Mutex = @import("../thread_spawn_and_mutex.zig").Mutex;
const SSL = openssl.SSL;

const Session = opaque {};
const Parameters = opaque {};

extern fn TLS_method() *const openssl.SSL_METHOD;
extern fn SSL_CTX_load_verify_file(context: *openssl.SSL_CTX, path: [*:0]const u8) c_int;
extern fn SSL_CTX_set_default_verify_paths(context: *openssl.SSL_CTX) c_int;
extern fn SSL_CTX_use_certificate_chain_file(context: *openssl.SSL_CTX, path: [*:0]const u8) c_int;
extern fn SSL_CTX_use_PrivateKey_file(context: *openssl.SSL_CTX, path: [*:0]const u8, form: c_int) c_int;
extern fn SSL_CTX_set_default_passwd_cb_userdata(context: *openssl.SSL_CTX, password: [*:0]const u8) void;
extern fn SSL_set_num_tickets(ssl: *SSL, count: usize) c_int;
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
const ctrl_clear_mode = 78;
const ctrl_set_min_version = 123;
const mode_enable_partial_write = 1;
const version_tls13 = 0x0304;
const no_partial_wildcards = 0x4;
const protocols = "\x08http/1.1";
/// Forward-secret ciphers, as in Python's `ssl`. The list is broader than for clients, because
/// origins tend to be older than browsers.
const ciphers = "@SECLEVEL=2:ECDH+AESGCM:ECDH+CHACHA20:ECDH+AES:DHE+AES:!aNULL:!eNULL:!aDSS:!SHA1:!AESCCM";

const name_bytes_max = 255;
pub const certificate_bytes_max = 16384;

pub const Fingerprint = @import("../shared/cluster.zig").Fingerprint;

/// The result of a handshake step. A failure carries its reason, as a static string.
pub const HandshakeResult = union(enum) { done, pending, failed: []const u8, untrusted: []const u8 };

pub const Files = struct {
    /// Path of the CA bundle, or null for the system's.
    authorities: ?[*:0]const u8,
    /// Path of the client certificate, or null to present none.
    certificate: ?[*:0]const u8,
    key: ?[*:0]const u8,
};

pub const Client = struct {
    mutex: Mutex = .{},
    context: ?*openssl.SSL_CTX = null,
    name: ?[name_bytes_max:0]u8 = null,
    session: ?*Session = null,

    /// Load the files for future handshakes. If one is unusable, return `Invalid` and change
    /// nothing. The certificate must match `name`, a host name or IP address; if that is null, the
    /// caller must check it.
    pub fn load(self: *Client, files: Files, name: ?[]const u8) error{Invalid}!void {
        if (name) |text| if (text.len == 0 or text.len > name_bytes_max) return error.Invalid;
        const context = openssl.SSL_CTX_new(TLS_method()) orelse return error.Invalid;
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
        self.replace(context, name);
    }

    /// Free the context and the saved session. Open connections are unaffected.
    pub fn deinit(self: *Client) void {
        self.replace(null, null);
    }

    fn replace(self: *Client, context: ?*openssl.SSL_CTX, name: ?[]const u8) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        openssl.SSL_CTX_free(self.context);
        SSL_SESSION_free(self.session);
        self.context = context;
        self.session = null;
        self.name = null;
        const text = name orelse return;
        self.name = std.mem.zeroes([name_bytes_max:0]u8);
        @memcpy(self.name.?[0..text.len], text);
    }

    /// Create the TLS state for a socket, or return null on failure.
    pub fn begin(self: *Client, fd: c_int) ?*SSL {
        self.mutex.lock();
        defer self.mutex.unlock();
        const name: ?[*:0]const u8 = if (self.name) |*text| text else null;
        const ssl = openssl.SSL_new(self.context orelse return null) orelse return null;
        openssl.SSL_set_verify(ssl, openssl.verify_peer, null);
        SSL_set_connect_state(ssl);
        if (SSL_set_fd(ssl, fd) != 1 or SSL_set_alpn_protos(ssl, protocols, protocols.len) != 0 or !expect(ssl, name)) {
            openssl.SSL_free(ssl);
            return null;
        }
        // Use a copy, because OpenSSL invalidates the session of a connection that closes
        // uncleanly.
        const session = SSL_SESSION_dup(self.session orelse return ssl) orelse return ssl;
        _ = SSL_set_session(ssl, session);
        SSL_SESSION_free(session);
        return ssl;
    }

    /// Create the TLS state for the server side of a connection between nodes, or return null on
    /// failure. Sessions are not resumed, so every connection presents a certificate.
    pub fn accept(self: *Client) ?*SSL {
        self.mutex.lock();
        defer self.mutex.unlock();
        const ssl = openssl.SSL_new(self.context orelse return null) orelse return null;
        openssl.SSL_set_verify(ssl, openssl.verify_peer | openssl.verify_fail_if_none, null);
        _ = openssl.SSL_ctrl(ssl, ctrl_set_min_version, version_tls13, null);
        _ = openssl.SSL_ctrl(ssl, ctrl_clear_mode, mode_enable_partial_write, null);
        _ = SSL_set_num_tickets(ssl, 0);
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

/// Return the other side's certificate in DER, or an empty slice if it does not fit into `buffer`.
pub fn copyCertificate(ssl: *SSL, buffer: []u8) []const u8 {
    const certificate = SSL_get0_peer_certificate(ssl) orelse return "";
    if (i2d_X509(certificate, null) > buffer.len) return "";
    var cursor = buffer.ptr;
    return buffer[0..@intCast(@max(0, i2d_X509(certificate, &cursor)))];
}

pub fn fingerprint(ssl: *SSL) Fingerprint {
    var buffer: [certificate_bytes_max]u8 = undefined;
    var digest: Fingerprint = undefined;
    std.crypto.hash.sha2.Sha256.hash(copyCertificate(ssl, &buffer), &digest, .{});
    return digest;
}

/// Advance the handshake without blocking.
pub fn handshake(ssl: *SSL) HandshakeResult {
    openssl.ERR_clear_error();
    defer openssl.ERR_clear_error();
    const result = openssl.SSL_do_handshake(ssl);
    if (result == 1) return .done;
    switch (openssl.SSL_get_error(ssl, result)) {
        openssl.error_want_read, openssl.error_want_write => return .pending,
        else => {},
    }
    const verify_result = SSL_get_verify_result(ssl);
    const reason = if (verify_result != 0) X509_verify_cert_error_string(verify_result) else ERR_reason_error_string(openssl.ERR_peek_error());
    const text = std.mem.span(reason orelse "the connection was closed");
    return if (verify_result != 0) .{ .untrusted = text } else .{ .failed = text };
}
