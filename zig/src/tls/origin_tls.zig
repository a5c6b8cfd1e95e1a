//! TLS client for one origin or peer node: trusted CAs, client certificate and session resumption.
//!
//! Python's thread loads the files, and engine threads run the handshakes. A `Client` is for one
//! address, server name and set of CAs, so a session is never resumed with a different server.

const std = @import("std");
const c = @import("c");
const ssl_operations = @import("ssl_operations.zig");
const Mutex = @import("../threads.zig").Mutex;

const protocols = "\x08http/1.1";
/// The list is broader than for clients, because origins tend to be older than browsers.
const ciphers = ssl_operations.aead_ciphers ++ ":ECDHE-RSA-AES128-SHA256:ECDHE-ECDSA-AES128-SHA256";

const name_bytes_max = 255;
const certificate_bytes_max = 16384;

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
        const context = ssl_operations.createContext(ciphers) orelse return error.Invalid;
        errdefer c.SSL_CTX_free(context);
        defer c.ERR_clear_error();
        c.SSL_CTX_sess_set_new_cb(context, saveSession);
        const loaded = if (files.authorities) |path|
            c.SSL_CTX_load_verify_locations(context, path, null)
        else
            loadSystemAuthorities(context);
        if (loaded != 1) return error.Invalid;
        if (files.certificate) |path| {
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

    /// Create the TLS state for a socket, or return null on failure. It refers to this client
    /// until `detach`.
    pub fn begin(self: *Client, fd: c_int) ?*c.SSL {
        self.mutex.lock();
        defer self.mutex.unlock();
        const name: ?[*:0]const u8 = if (self.name) |*text| text else null;
        const ssl = c.SSL_new(self.context orelse return null) orelse return null;
        c.SSL_set_verify(ssl, c.SSL_VERIFY_PEER, null);
        c.SSL_set_connect_state(ssl);
        _ = c.SSL_set_mode(ssl, c.SSL_MODE_ENABLE_PARTIAL_WRITE);
        if (c.SSL_set_fd(ssl, fd) != 1 or
            c.SSL_set_ex_data(ssl, 0, self) != 1 or
            c.SSL_set_alpn_protos(ssl, protocols, protocols.len) != 0 or
            !expect(ssl, name))
        {
            c.SSL_free(ssl);
            return null;
        }
        _ = c.SSL_set_session(ssl, self.session);
        return ssl;
    }

    /// Create the TLS state for the server side of a connection between nodes, or return null on
    /// failure. Sessions are not resumed, so every connection presents a certificate.
    pub fn accept(self: *Client) ?*c.SSL {
        self.mutex.lock();
        defer self.mutex.unlock();
        const ssl = c.SSL_new(self.context orelse return null) orelse return null;
        c.SSL_set_verify(ssl, c.SSL_VERIFY_PEER | c.SSL_VERIFY_FAIL_IF_NO_PEER_CERT, null);
        _ = c.SSL_set_min_proto_version(ssl, c.TLS1_3_VERSION);
        _ = c.SSL_set_options(ssl, c.SSL_OP_NO_TICKET);
        return ssl;
    }

    /// Save a server's new session for resumption. Returns 1 if it takes ownership of the session.
    fn saveSession(ssl: ?*c.SSL, session: ?*c.SSL_SESSION) callconv(.c) c_int {
        if (c.SSL_is_server(ssl) != 0) return 0;
        const self: *Client = @ptrCast(@alignCast(c.SSL_get_ex_data(ssl, 0) orelse return 0));
        self.mutex.lock();
        defer self.mutex.unlock();
        // The server may have been verified against CAs that were replaced since then.
        if (c.SSL_get_SSL_CTX(ssl) != self.context) return 0;
        c.SSL_SESSION_free(self.session);
        self.session = session;
        return 1;
    }
};

/// Trust the host's CAs, or those that SSL_CERT_FILE and SSL_CERT_DIR name. Returns 1 on success.
fn loadSystemAuthorities(context: *c.SSL_CTX) c_int {
    // BoringSSL's default file, /etc/ssl/cert.pem, does not exist on Debian.
    if (c.getenv("SSL_CERT_FILE") == null) {
        _ = c.SSL_CTX_load_verify_locations(context, "/etc/ssl/certs/ca-certificates.crt", null);
    }
    return c.SSL_CTX_set_default_verify_paths(context);
}

/// Allow a connection to outlive the client that began it.
pub fn detach(ssl: *c.SSL) void {
    _ = c.SSL_set_ex_data(ssl, 0, null);
}

/// Set the name to verify. An IP address is not sent as SNI (RFC 6066 section 3).
fn expect(ssl: *c.SSL, wanted: ?[*:0]const u8) bool {
    const name = wanted orelse return true;
    // After a failed attempt to set an address, BoringSSL would reject every certificate.
    if (c.a2i_IPADDRESS(name)) |address| {
        c.ASN1_OCTET_STRING_free(address);
        return c.X509_VERIFY_PARAM_set1_ip_asc(c.SSL_get0_param(ssl), name) == 1;
    }
    return c.SSL_set_tlsext_host_name(ssl, name) == 1 and c.SSL_set1_host(ssl, name) == 1;
}

/// Return the other side's certificate in DER, or an empty slice if it is missing or too large. It
/// lives as long as the connection.
pub fn peerCertificate(ssl: *c.SSL) []const u8 {
    const leaf = c.sk_CRYPTO_BUFFER_value(c.SSL_get0_peer_certificates(ssl), 0) orelse return "";
    const length = c.CRYPTO_BUFFER_len(leaf);
    return if (length > certificate_bytes_max) "" else c.CRYPTO_BUFFER_data(leaf)[0..length];
}

pub fn fingerprint(ssl: *c.SSL) Fingerprint {
    var digest: Fingerprint = undefined;
    std.crypto.hash.sha2.Sha256.hash(peerCertificate(ssl), &digest, .{});
    return digest;
}

/// Advance the handshake without blocking.
pub fn handshake(ssl: *c.SSL) HandshakeResult {
    defer c.ERR_clear_error();
    const result = c.SSL_do_handshake(ssl);
    if (result == 1) return .done;
    switch (c.SSL_get_error(ssl, result)) {
        c.SSL_ERROR_WANT_READ, c.SSL_ERROR_WANT_WRITE => return .pending,
        else => {},
    }
    return switch (c.SSL_get_verify_result(ssl)) {
        // The second value means that verification has not run.
        c.X509_V_OK, c.X509_V_ERR_INVALID_CALL => .{ .failed = describeError(c.ERR_peek_error()) },
        ssl_operations.weak_chain_error => .{ .untrusted = "a key or signature is too weak" },
        else => |code| .{ .untrusted = std.mem.span(c.X509_verify_cert_error_string(code)) },
    };
}

fn describeError(code: u32) []const u8 {
    if (code == 0) return "the connection was closed";
    return std.mem.span(c.ERR_reason_error_string(code));
}
