//! Per-thread GnuTLS certificates and TLS settings for QUIC (RFC 9001).
//!
//! tls/certificate_table.zig maps server names to certificates. This module converts each to GnuTLS
//! credentials on first use and caches them.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");
const early_data = @import("early_data.zig");
const certificate_table = @import("../tls/certificate_table.zig");
const ssl_operations = @import("../tls/ssl_operations.zig");
const ClientAuth = @import("../tls/client_auth.zig").ClientAuth;
const ReceivedChain = @import("../tls/received_chain.zig").ReceivedChain;

const memory = sys.allocator;
/// RFC 9001 section 4.2 requires TLS 1.3. Hardware-accelerated ciphers come first.
const priorities_text = "NORMAL:-VERS-ALL:+VERS-TLS1.3:-CIPHER-ALL:+AES-128-GCM:+AES-256-GCM:" ++
    "+CHACHA20-POLY1305:" ++
    "-GROUP-ALL:+GROUP-X25519:+GROUP-SECP256R1:+GROUP-SECP384R1:%DISABLE_TLS13_COMPAT_MODE";
const protocol = datumOf("h3");

fn datumOf(bytes: []const u8) c.gnutls_datum_t {
    return .{ .data = @constCast(bytes.ptr), .size = @intCast(bytes.len) };
}

/// Reference-counted GnuTLS credentials. GnuTLS sessions do not keep their credentials alive.
pub const Certificate = struct {
    credentials: c.gnutls_certificate_credentials_t,
    /// The CAs that verify clients. GnuTLS has a copy only to send their names.
    client_cas: ?*c.X509_STORE,
    user_count: u32 = 1,

    fn create(
        certificate: *const certificate_table.Certificate,
        clients: *const ClientAuth,
    ) ?*Certificate {
        var made: c.gnutls_certificate_credentials_t = null;
        if (c.gnutls_certificate_allocate_credentials(&made) != 0) return null;
        const self = memory.create(Certificate) catch {
            c.gnutls_certificate_free_credentials(made);
            return null;
        };
        self.* = .{ .credentials = made, .client_cas = clients.store };
        if (clients.store) |store| _ = c.X509_STORE_up_ref(store);
        const chain = datumOf(certificate.chain);
        const key = datumOf(certificate.key);
        const authorities = datumOf(clients.authorities);
        const pem = c.GNUTLS_X509_FMT_PEM;
        const is_loaded = c.gnutls_certificate_set_x509_key_mem(made, &chain, &key, pem) >= 0 and
            (clients.mode == .none or
                c.gnutls_certificate_set_x509_trust_mem(made, &authorities, pem) > 0);
        if (is_loaded) return self;
        self.release();
        return null;
    }

    pub fn release(self: *Certificate) void {
        self.user_count -= 1;
        if (self.user_count > 0) return;
        c.gnutls_certificate_free_credentials(self.credentials);
        c.X509_STORE_free(self.client_cas);
        memory.destroy(self);
    }
};

pub const CertificateCache = struct {
    priorities: c.gnutls_priority_t,
    tickets: early_data.Tickets,
    made: std.AutoHashMapUnmanaged(*const certificate_table.Certificate, *Certificate) = .empty,
    generation: u64 = std.math.maxInt(u64),

    pub fn init() ?CertificateCache {
        var priorities: c.gnutls_priority_t = null;
        if (c.gnutls_priority_init(&priorities, priorities_text, null) != 0) return null;
        const tickets = early_data.Tickets.init() orelse {
            c.gnutls_priority_deinit(priorities);
            return null;
        };
        return .{ .priorities = priorities, .tickets = tickets };
    }

    pub fn deinit(self: *CertificateCache) void {
        self.forget();
        self.made.deinit(memory);
        self.tickets.deinit();
        c.gnutls_priority_deinit(self.priorities);
    }

    fn forget(self: *CertificateCache) void {
        var values = self.made.valueIterator();
        while (values.next()) |identity| identity.*.release();
        self.made.clearRetainingCapacity();
    }

    /// Switch to the current certificate table, which must not be empty. A new `generation` clears
    /// the cache.
    pub fn follow(
        self: *CertificateCache,
        table: *const certificate_table.Table,
        generation: u64,
    ) void {
        if (self.generation == generation) return;
        self.forget();
        self.generation = generation;
        self.tickets.use(&table.ticket_keys[0], &table.clients.mark);
    }

    /// Return the credentials for a server name, or null on failure. The caller must `release`
    /// them.
    pub fn find(
        self: *CertificateCache,
        table: *const certificate_table.Table,
        name: []const u8,
    ) ?*Certificate {
        const certificate = (table.find(name) orelse return null).first;
        const identity = self.made.get(certificate) orelse new: {
            const made = Certificate.create(certificate, &table.clients) orelse return null;
            self.made.put(memory, certificate, made) catch {
                made.release();
                return null;
            };
            break :new made;
        };
        identity.user_count += 1;
        return identity;
    }

    /// Create a TLS session for a new client. `reference` must not move. `choose` is called once
    /// the server name is known, and `check_retry` before a HelloRetryRequest.
    pub fn open(
        self: *CertificateCache,
        reference: *c.ngtcp2_crypto_conn_ref,
        choose: *const fn (c.gnutls_session_t) callconv(.c) c_int,
        check_retry: c.gnutls_handshake_hook_func,
    ) c.gnutls_session_t {
        var made: c.gnutls_session_t = null;
        const flags = c.GNUTLS_SERVER | c.GNUTLS_NO_AUTO_SEND_TICKET | c.GNUTLS_ENABLE_EARLY_DATA |
            c.GNUTLS_NO_END_OF_EARLY_DATA;
        if (c.gnutls_init(&made, flags) != 0) return null;
        const session = made;
        const is_ready = c.gnutls_priority_set(session, self.priorities) == 0 and
            c.ngtcp2_crypto_gnutls_configure_server_session(session) == 0 and
            c.gnutls_alpn_set_protocols(session, &protocol, 1, c.GNUTLS_ALPN_MANDATORY) == 0 and
            self.tickets.enable(session);
        if (!is_ready) {
            c.gnutls_deinit(session);
            return null;
        }
        c.gnutls_handshake_set_post_client_hello_function(session, choose);
        c.gnutls_handshake_set_hook_function(
            session,
            c.GNUTLS_HANDSHAKE_HELLO_RETRY_REQUEST,
            c.GNUTLS_HOOK_PRE,
            check_retry,
        );
        c.gnutls_session_set_ptr(session, reference);
        return session;
    }
};

/// Request a client certificate during the handshake, if configured. `verify` is called with the
/// reply.
pub fn requestClientCertificate(
    session: c.gnutls_session_t,
    clients: *const ClientAuth,
    verify: *const c.gnutls_certificate_verify_function,
) void {
    if (clients.mode == .none) return;
    const is_required = clients.mode == .required;
    const request: c.gnutls_certificate_request_t = if (is_required)
        c.GNUTLS_CERT_REQUIRE
    else
        c.GNUTLS_CERT_REQUEST;
    c.gnutls_certificate_server_set_request(session, request);
    c.gnutls_session_set_verify_function(session, verify);
}

/// Verify the client certificate, and return the TLS alert if it is invalid (RFC 8446 section 6.2).
/// Returns null if it is valid or absent; GnuTLS itself rejects a missing required certificate.
pub fn checkClientCertificate(session: c.gnutls_session_t, client_cas: *c.X509_STORE) ?u8 {
    var count: c_uint = 0;
    const received = c.gnutls_certificate_get_peers(session, &count) orelse return null;
    const chain = ReceivedChain.init() orelse return c.SSL_AD_INTERNAL_ERROR;
    defer chain.deinit();
    for (received[0..count]) |der| {
        if (!chain.append(der.data[0..der.size])) return c.SSL_AD_DECODE_ERROR;
    }
    if (!chain.begin(client_cas, .client)) return c.SSL_AD_UNSUPPORTED_CERTIFICATE;
    if (ssl_operations.verifyChain(chain.verification, null) == 1) return null;
    return @intCast(c.SSL_alert_from_verify_result(c.X509_STORE_CTX_get_error(chain.verification)));
}

/// Return the lowercase server name (SNI), or an empty string if the client sent no usable one.
pub fn nameOf(session: c.gnutls_session_t, buffer: *[256]u8) []const u8 {
    var length: usize = buffer.len;
    var kind: c_uint = 0;
    if (c.gnutls_server_name_get(session, buffer, &length, &kind, 0) != 0 or length >= buffer.len) {
        return "";
    }
    return std.ascii.lowerString(buffer, buffer[0..length]);
}
