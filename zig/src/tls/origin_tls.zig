//! TLS client for one origin or peer node: trusted CAs, client certificate and session resumption.
//!
//! Python's thread loads the files, and engine threads run the handshakes. A `Client` is for one
//! address, server name and set of CAs, so a session is never resumed with a different server.

const std = @import("std");
const c = @import("c");
const ssl_operations = @import("ssl_operations.zig");
const ReceivedChain = @import("received_chain.zig").ReceivedChain;
const Scratch = @import("../http/scratch.zig").Scratch;
const Mutex = @import("../threads.zig").Mutex;

const protocols = "\x08http/1.1";
/// The list is broader than for clients, because origins tend to be older than browsers.
const ciphers = ssl_operations.aead_ciphers ++ ":ECDHE-RSA-AES128-SHA256:ECDHE-ECDSA-AES128-SHA256";

const name_bytes_max = 255;
const certificate_bytes_max = 16384;

pub const Fingerprint = @import("../shared/cluster.zig").Fingerprint;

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
        const store = c.SSL_CTX_get_cert_store(context).?;
        if (!loadAuthorities(store, files.authorities)) return error.Invalid;
        if (files.authorities != null and name != null) {
            c.SSL_CTX_set_cert_verify_callback(context, verifyChainOrPin, null);
        }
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

/// Trust the certificates in a file. Without one, trust those in SSL_CERT_FILE and SSL_CERT_DIR,
/// which neuro/util/system_trust_store.py sets.
fn loadAuthorities(store: *c.X509_STORE, file: ?[*:0]const u8) bool {
    if (file) |path| return c.X509_STORE_load_locations(store, path, null) == 1;
    return c.X509_STORE_set_default_paths(store) == 1;
}

/// Verify an origin's chain, or else accept a leaf that is itself in the store, whatever its names.
///
/// The system's store must not be used this way: its certificates were not chosen for this origin.
fn verifyChainOrPin(verification: ?*c.X509_STORE_CTX, _: ?*anyopaque) callconv(.c) c_int {
    if (ssl_operations.verifyChain(verification, null) == 1) return 1;
    const leaf = c.X509_STORE_CTX_get0_cert(verification).?;
    switch (c.X509_STORE_CTX_get_error(verification)) {
        // Names are compared after the chain is built, so a trusted CA has signed this leaf.
        c.X509_V_ERR_HOSTNAME_MISMATCH, c.X509_V_ERR_IP_ADDRESS_MISMATCH => {
            if (!ssl_operations.isSelfIssued(leaf)) return 0;
        },
        else => {},
    }
    // A CA must not escape its name constraints by presenting its own certificate.
    if (c.X509_get_ext_by_NID(leaf, c.NID_name_constraints, -1) >= 0) return 0;
    if (!isInStore(verification, leaf)) return 0;
    const result: c_int = if (ssl_operations.hasWeakKey(leaf))
        ssl_operations.weak_chain_error
    else if (c.X509_cmp_current_time(c.X509_get0_notBefore(leaf)) >= 0)
        c.X509_V_ERR_CERT_NOT_YET_VALID
    else if (c.X509_cmp_current_time(c.X509_get0_notAfter(leaf)) <= 0)
        c.X509_V_ERR_CERT_HAS_EXPIRED
    else
        c.X509_V_OK;
    c.X509_STORE_CTX_set_error(verification, result);
    return @intFromBool(result == c.X509_V_OK);
}

fn isInStore(verification: ?*c.X509_STORE_CTX, certificate: *c.X509) bool {
    const subject = c.X509_get_subject_name(certificate);
    const candidates = c.X509_STORE_CTX_get1_certs(verification, subject) orelse return false;
    defer c.sk_X509_free(candidates);
    var is_found = false;
    while (c.sk_X509_pop(candidates)) |candidate| {
        is_found = is_found or c.X509_cmp(candidate, certificate) == 0;
        c.X509_free(candidate);
    }
    return is_found;
}

/// Return why a `Client` would not trust a chain of DER certificates, or null if it would.
pub fn findDistrust(
    scratch: *Scratch,
    certificates: []const []const u8,
    name: []const u8,
    ca_file: ?[]const u8,
) Scratch.Error!?[]const u8 {
    const wanted = try terminate(scratch, name);
    const path = if (ca_file) |text| try terminate(scratch, text) else null;
    const store = c.X509_STORE_new() orelse return "out of memory";
    defer c.X509_STORE_free(store);
    const chain = ReceivedChain.init() orelse return "out of memory";
    defer chain.deinit();
    if (!loadAuthorities(store, path)) return "cannot load the trusted certificates";
    for (certificates) |der| {
        if (!chain.append(der)) return "cannot parse a certificate";
    }
    if (!chain.begin(store)) return "unsupported key or key usage";
    if (!expectName(c.X509_STORE_CTX_get0_param(chain.verification), wanted)) return "invalid name";
    const verify = if (path == null) &ssl_operations.verifyChain else &verifyChainOrPin;
    if (verify(chain.verification, null) == 1) return null;
    return ssl_operations.describeVerification(c.X509_STORE_CTX_get_error(chain.verification));
}

fn terminate(scratch: *Scratch, text: []const u8) Scratch.Error![*:0]const u8 {
    const copy = try scratch.alloc(u8, text.len + 1);
    @memcpy(copy[0..text.len], text);
    copy[text.len] = 0;
    return copy[0..text.len :0];
}

/// Allow a connection to outlive the client that began it, as a tunnel.
pub fn detach(ssl: *c.SSL) void {
    // A tunnel cannot make a write wait for a read.
    c.SSL_set_renegotiate_mode(ssl, c.ssl_renegotiate_never);
    _ = c.SSL_set_ex_data(ssl, 0, null);
}

/// Set the name to verify. An IP address is not sent as SNI (RFC 6066 section 3).
fn expect(ssl: *c.SSL, wanted: ?[*:0]const u8) bool {
    const name = wanted orelse return true;
    return expectName(c.SSL_get0_param(ssl), name) and
        (isAddress(name) or c.SSL_set_tlsext_host_name(ssl, name) == 1);
}

fn expectName(parameters: ?*c.X509_VERIFY_PARAM, name: [*:0]const u8) bool {
    // After a failed attempt to set an address, BoringSSL would reject every certificate.
    if (isAddress(name)) return c.X509_VERIFY_PARAM_set1_ip_asc(parameters, name) == 1;
    return c.X509_VERIFY_PARAM_set1_host(parameters, name, std.mem.len(name)) == 1;
}

fn isAddress(name: [*:0]const u8) bool {
    c.ASN1_OCTET_STRING_free(c.a2i_IPADDRESS(name) orelse return false);
    return true;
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
pub fn handshake(ssl: *c.SSL) ssl_operations.HandshakeResult {
    const result = ssl_operations.handshake(ssl);
    // IIS and Apache renegotiate TLS 1.2 to request a client certificate for some paths. That is
    // safe only with RFC 5746. BoringSSL requires the server's certificate to stay the same.
    if (result == .done and c.SSL_get_secure_renegotiation_support(ssl) == 1) {
        c.SSL_set_renegotiate_mode(ssl, c.ssl_renegotiate_freely);
    }
    return result;
}
