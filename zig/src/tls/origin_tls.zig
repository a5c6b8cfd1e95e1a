//! TLS client for one origin or peer node: trusted CAs, client certificate and session resumption.
//!
//! Python's thread loads the files, and engine threads run the handshakes. A `Client` is for one
//! address, server name and set of CAs, so a session is never resumed with a different server.

const std = @import("std");
const c = @import("c");
const ssl_operations = @import("ssl_operations.zig");
const Mutex = @import("../threads.zig").Mutex;

const protocols = "\x08http/1.1";
/// Forward-secret ciphers, as in Python's `ssl`. The list is broader than for clients, because
/// origins tend to be older than browsers.
const ciphers =
    "@SECLEVEL=2:ECDH+AESGCM:ECDH+CHACHA20:ECDH+AES:DHE+AES:!aNULL:!eNULL:!aDSS:!SHA1:!AESCCM";

const name_bytes_max = 255;
pub const certificate_bytes_max = 16384;

pub const Fingerprint = @import("../shared/cluster.zig").Fingerprint;

/// The result of a handshake step. A failure carries its reason, as a static string.
pub const HandshakeResult = union(enum) {
    done,
    pending,
    failed: []const u8,
    untrusted: []const u8,
};

pub const Files = struct {
    /// Path of the CA bundle, or null for the system's.
    authorities: ?[*:0]const u8,
    /// Path of the client certificate, or null to present none.
    certificate: ?[*:0]const u8,
    key: ?[*:0]const u8,
};

pub const Client = struct {
    mutex: Mutex = .{},
    context: ?*c.SSL_CTX = null,
    name: ?[name_bytes_max:0]u8 = null,
    session: ?*c.SSL_SESSION = null,

    /// Load the files for future handshakes. If one is unusable, return `Invalid` and change
    /// nothing. The certificate must match `name`, a host name or IP address; if that is null, the
    /// caller must check it.
    pub fn load(self: *Client, files: Files, name: ?[]const u8) error{Invalid}!void {
        if (name) |text| {
            if (text.len == 0 or text.len > name_bytes_max) return error.Invalid;
        }
        const context = c.SSL_CTX_new(c.TLS_method()) orelse return error.Invalid;
        errdefer c.SSL_CTX_free(context);
        defer c.ERR_clear_error();
        if (!ssl_operations.harden(context) or c.SSL_CTX_set_cipher_list(context, ciphers) != 1) {
            return error.Invalid;
        }
        ssl_operations.enablePartialWrites(context);
        const loaded = if (files.authorities) |path|
            c.SSL_CTX_load_verify_file(context, path)
        else
            c.SSL_CTX_set_default_verify_paths(context);
        if (loaded != 1) return error.Invalid;
        if (files.certificate) |path| {
            // Prevents a terminal prompt.
            c.SSL_CTX_set_default_passwd_cb_userdata(context, @constCast(""));
            if (c.SSL_CTX_use_certificate_chain_file(context, path) != 1) return error.Invalid;
            const key_path = files.key orelse path;
            if (c.SSL_CTX_use_PrivateKey_file(context, key_path, c.SSL_FILETYPE_PEM) != 1) {
                return error.Invalid;
            }
        }
        self.replace(context, name);
    }

    /// Free the context and the saved session. Open connections are unaffected.
    pub fn deinit(self: *Client) void {
        self.replace(null, null);
    }

    fn replace(self: *Client, context: ?*c.SSL_CTX, name: ?[]const u8) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        c.SSL_CTX_free(self.context);
        c.SSL_SESSION_free(self.session);
        self.context = context;
        self.session = null;
        self.name = null;
        const text = name orelse return;
        self.name = std.mem.zeroes([name_bytes_max:0]u8);
        @memcpy(self.name.?[0..text.len], text);
    }

    /// Create the TLS state for a socket, or return null on failure.
    pub fn begin(self: *Client, fd: c_int) ?*c.SSL {
        self.mutex.lock();
        defer self.mutex.unlock();
        const name: ?[*:0]const u8 = if (self.name) |*text| text else null;
        const ssl = c.SSL_new(self.context orelse return null) orelse return null;
        c.SSL_set_verify(ssl, c.SSL_VERIFY_PEER, null);
        c.SSL_set_connect_state(ssl);
        if (c.SSL_set_fd(ssl, fd) != 1 or
            c.SSL_set_alpn_protos(ssl, protocols, protocols.len) != 0 or
            !expect(ssl, name))
        {
            c.SSL_free(ssl);
            return null;
        }
        // Use a copy, because OpenSSL invalidates the session of a connection that closes
        // uncleanly.
        const session = c.SSL_SESSION_dup(self.session orelse return ssl) orelse return ssl;
        _ = c.SSL_set_session(ssl, session);
        c.SSL_SESSION_free(session);
        return ssl;
    }

    /// Create the TLS state for the server side of a connection between nodes, or return null on
    /// failure. Sessions are not resumed, so every connection presents a certificate.
    pub fn accept(self: *Client) ?*c.SSL {
        self.mutex.lock();
        defer self.mutex.unlock();
        const ssl = c.SSL_new(self.context orelse return null) orelse return null;
        c.SSL_set_verify(ssl, c.SSL_VERIFY_PEER | c.SSL_VERIFY_FAIL_IF_NO_PEER_CERT, null);
        _ = c.SSL_ctrl(ssl, c.SSL_CTRL_SET_MIN_PROTO_VERSION, c.TLS1_3_VERSION, null);
        _ = c.SSL_ctrl(ssl, c.SSL_CTRL_CLEAR_MODE, c.SSL_MODE_ENABLE_PARTIAL_WRITE, null);
        _ = c.SSL_set_num_tickets(ssl, 0);
        return ssl;
    }

    /// Save a connection's session for resumption. Call this from any thread after data has
    /// arrived, since tickets follow the handshake.
    pub fn remember(self: *Client, ssl: *c.SSL) void {
        const session = c.SSL_get_session(ssl) orelse return;
        if (c.SSL_SESSION_is_resumable(session) == 1) self.keep(c.SSL_SESSION_dup(session));
    }

    fn keep(self: *Client, session: ?*c.SSL_SESSION) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        c.SSL_SESSION_free(self.session);
        self.session = session;
    }
};

/// Set the name to verify. An IP address is not sent as SNI (RFC 6066 section 3).
fn expect(ssl: *c.SSL, wanted: ?[*:0]const u8) bool {
    const name = wanted orelse return true;
    if (c.X509_VERIFY_PARAM_set1_ip_asc(c.SSL_get0_param(ssl), name) == 1) return true;
    c.SSL_set_hostflags(ssl, c.X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS);
    return c.SSL_ctrl(ssl, c.SSL_CTRL_SET_TLSEXT_HOSTNAME, 0, @constCast(name)) == 1 and
        c.SSL_set1_host(ssl, name) == 1;
}

/// Return the other side's certificate in DER, or an empty slice if it does not fit into `buffer`.
pub fn copyCertificate(ssl: *c.SSL, buffer: []u8) []const u8 {
    const certificate = c.SSL_get0_peer_certificate(ssl) orelse return "";
    if (c.i2d_X509(certificate, null) > buffer.len) return "";
    var cursor: [*c]u8 = buffer.ptr;
    return buffer[0..@intCast(@max(0, c.i2d_X509(certificate, &cursor)))];
}

pub fn fingerprint(ssl: *c.SSL) Fingerprint {
    var buffer: [certificate_bytes_max]u8 = undefined;
    var digest: Fingerprint = undefined;
    std.crypto.hash.sha2.Sha256.hash(copyCertificate(ssl, &buffer), &digest, .{});
    return digest;
}

/// Advance the handshake without blocking.
pub fn handshake(ssl: *c.SSL) HandshakeResult {
    c.ERR_clear_error();
    defer c.ERR_clear_error();
    const result = c.SSL_do_handshake(ssl);
    if (result == 1) return .done;
    switch (c.SSL_get_error(ssl, result)) {
        c.SSL_ERROR_WANT_READ, c.SSL_ERROR_WANT_WRITE => return .pending,
        else => {},
    }
    const verify_result = c.SSL_get_verify_result(ssl);
    const reason: ?[*:0]const u8 = if (verify_result != 0)
        c.X509_verify_cert_error_string(verify_result)
    else
        c.ERR_reason_error_string(c.ERR_peek_error());
    const text = std.mem.span(reason orelse "the connection was closed");
    return if (verify_result != 0) .{ .untrusted = text } else .{ .failed = text };
}
