//! Per-thread GnuTLS certificates and TLS settings for QUIC (RFC 9001).
//!
//! tls/certificate_table.zig maps server names to certificates. This module converts each to GnuTLS
//! credentials on first use and caches them.

const std = @import("std");
const gnutls = @import("gnutls.zig");
const ngtcp2 = @import("ngtcp2.zig");
const early_data = @import("early_data.zig");
const credentials_of = @import("../tls/certificate_table.zig");
const openssl = @import("../tls/openssl.zig");
const ClientAuth = @import("../tls/client_auth.zig").ClientAuth;

const memory = std.heap.c_allocator;
/// RFC 9001 section 4.2 requires TLS 1.3. Hardware-accelerated ciphers come first.
const priorities_text = "NORMAL:-VERS-ALL:+VERS-TLS1.3:-CIPHER-ALL:+AES-128-GCM:+AES-256-GCM:+CHACHA20-POLY1305:" ++
    "-GROUP-ALL:+GROUP-X25519:+GROUP-SECP256R1:+GROUP-SECP384R1:%DISABLE_TLS13_COMPAT_MODE";
const protocol = gnutls.Datum.from("h3");

/// Reference-counted GnuTLS credentials. GnuTLS sessions do not keep their credentials alive.
pub const Certificate = struct {
    credentials: *gnutls.Credentials,
    user_count: u32 = 1,

    fn create(certificate: *const credentials_of.Certificate, clients: *const ClientAuth) ?*Certificate {
        var made: ?*gnutls.Credentials = null;
        if (gnutls.gnutls_certificate_allocate_credentials(&made) != 0) return null;
        const self = memory.create(Certificate) catch {
            gnutls.gnutls_certificate_free_credentials(made.?);
            return null;
        };
        self.* = .{ .credentials = made.? };
        const chain = gnutls.Datum.from(certificate.chain);
        const key = gnutls.Datum.from(certificate.key);
        const authorities = gnutls.Datum.from(clients.authorities);
        if (gnutls.gnutls_certificate_set_x509_key_mem(made.?, &chain, &key, gnutls.format_pem) >= 0 and
            (clients.mode == .none or
                gnutls.gnutls_certificate_set_x509_trust_mem(made.?, &authorities, gnutls.format_pem) > 0)) return self;
        self.release();
        return null;
    }

    pub fn release(self: *Certificate) void {
        self.user_count -= 1;
        if (self.user_count > 0) return;
        gnutls.gnutls_certificate_free_credentials(self.credentials);
        memory.destroy(self);
    }
};

pub const CertificateCache = struct {
    priorities: *gnutls.Priorities,
    tickets: early_data.Tickets,
    made: std.AutoHashMapUnmanaged(*const credentials_of.Certificate, *Certificate) = .empty,
    generation: u64 = std.math.maxInt(u64),

    pub fn init() ?CertificateCache {
        var priorities: ?*gnutls.Priorities = null;
        if (gnutls.gnutls_priority_init(&priorities, priorities_text, null) != 0) return null;
        const tickets = early_data.Tickets.init() orelse {
            gnutls.gnutls_priority_deinit(priorities.?);
            return null;
        };
        return .{ .priorities = priorities.?, .tickets = tickets };
    }

    pub fn deinit(self: *CertificateCache) void {
        self.forget();
        self.made.deinit(memory);
        self.tickets.deinit();
        gnutls.gnutls_priority_deinit(self.priorities);
    }

    fn forget(self: *CertificateCache) void {
        var values = self.made.valueIterator();
        while (values.next()) |identity| identity.*.release();
        self.made.clearRetainingCapacity();
    }

    /// Switch to the current certificate table, which must not be empty. A new `generation` clears
    /// the cache.
    pub fn follow(self: *CertificateCache, table: *const credentials_of.Table, generation: u64) void {
        if (self.generation == generation) return;
        self.forget();
        self.generation = generation;
        self.tickets.use(&table.ticket_keys[0], &table.clients.mark);
    }

    /// Return the credentials for a server name, or null on failure. The caller must `release`
    /// them.
    pub fn find(self: *CertificateCache, table: *const credentials_of.Table, name: []const u8) ?*Certificate {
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
        reference: *ngtcp2.Reference,
        choose: *const fn (*gnutls.Session) callconv(.c) c_int,
        check_retry: gnutls.Hook,
    ) ?*gnutls.Session {
        var made: ?*gnutls.Session = null;
        const flags = gnutls.flag_server | gnutls.flag_no_automatic_ticket | gnutls.flag_early_data |
            gnutls.flag_no_end_of_early_data;
        if (gnutls.gnutls_init(&made, flags) != 0) return null;
        const session = made.?;
        const is_ready = gnutls.gnutls_priority_set(session, self.priorities) == 0 and
            ngtcp2.ngtcp2_crypto_gnutls_configure_server_session(session) == 0 and
            gnutls.gnutls_alpn_set_protocols(session, @ptrCast(&protocol), 1, gnutls.alpn_mandatory) == 0 and
            self.tickets.enable(session);
        if (!is_ready) {
            gnutls.gnutls_deinit(session);
            return null;
        }
        gnutls.gnutls_handshake_set_post_client_hello_function(session, choose);
        gnutls.gnutls_handshake_set_hook_function(session, gnutls.message_hello_retry_request, gnutls.hook_before, check_retry);
        gnutls.gnutls_session_set_ptr(session, reference);
        return session;
    }
};

/// Request a client certificate during the handshake, if configured. `verify` is called with the
/// reply.
pub fn requestClientCertificate(session: *gnutls.Session, clients: *const ClientAuth, verify: *const fn (*gnutls.Session) callconv(.c) c_int) void {
    if (clients.mode == .none) return;
    const is_required = clients.mode == .required;
    gnutls.gnutls_certificate_server_set_request(session, if (is_required) gnutls.request_required else gnutls.request_optional);
    gnutls.gnutls_session_set_verify_function(session, verify);
}

/// Verify the client certificate, and return the TLS alert if it is invalid (RFC 8446 section 6.2).
/// Returns null if it is valid or absent; GnuTLS itself rejects a missing required certificate.
pub fn checkClientCertificate(session: *gnutls.Session) ?u8 {
    var count: c_uint = 0;
    if (gnutls.gnutls_certificate_get_peers(session, &count) == null) return null;
    var status: c_uint = 0;
    if (gnutls.gnutls_certificate_verify_peers(session, &gnutls.client_purpose, 1, &status) != 0) return openssl.alert_bad_certificate;
    if (status == 0) return null;
    if (status & gnutls.status_unknown_signer != 0) return openssl.alert_unknown_authority;
    return if (status & gnutls.status_expired != 0) openssl.alert_certificate_expired else openssl.alert_bad_certificate;
}

/// Return the lowercase server name (SNI), or an empty string if the client sent no usable one.
pub fn nameOf(session: *gnutls.Session, buffer: *[256]u8) []const u8 {
    var length: usize = buffer.len;
    var kind: c_uint = 0;
    if (gnutls.gnutls_server_name_get(session, buffer, &length, &kind, 0) != 0 or length >= buffer.len) return "";
    return std.ascii.lowerString(buffer, buffer[0..length]);
}
