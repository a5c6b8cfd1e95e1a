//! The handshake's side of a session: which certificate answers which name, by GnuTLS.
//!
//! Owns: GnuTLS's copies of the certificates in tls/credentials.zig, made when the first client asks for one, and the
//! settings of TLS inside QUIC (RFC 9001). Never: which certificate belongs to a name. One for each thread, so
//! nothing here is shared.

const std = @import("std");
const gnutls = @import("gnutls.zig");
const ngtcp2 = @import("ngtcp2.zig");
const early = @import("early_data.zig");
const credentials_of = @import("../tls/credentials.zig");
const library = @import("../tls/openssl.zig");
const Clients = @import("../tls/client_auth.zig").Clients;

const memory = std.heap.c_allocator;
/// RFC 9001 section 4.2 asks for TLS 1.3; the order prefers what processors have instructions for.
const priorities_text = "NORMAL:-VERS-ALL:+VERS-TLS1.3:-CIPHER-ALL:+AES-128-GCM:+AES-256-GCM:+CHACHA20-POLY1305:" ++
    "-GROUP-ALL:+GROUP-X25519:+GROUP-SECP256R1:+GROUP-SECP384R1:%DISABLE_TLS13_COMPAT_MODE";
const protocol = gnutls.Datum.from("h3");

/// GnuTLS's sessions hold no reference to their credentials, so their users are counted.
pub const Identity = struct {
    credentials: *gnutls.Credentials,
    user_count: u32 = 1,

    fn create(certificate: *const credentials_of.Certificate, clients: *const Clients) ?*Identity {
        var made: ?*gnutls.Credentials = null;
        if (gnutls.gnutls_certificate_allocate_credentials(&made) != 0) return null;
        const self = memory.create(Identity) catch {
            gnutls.gnutls_certificate_free_credentials(made.?);
            return null;
        };
        self.* = .{ .credentials = made.? };
        const chain = gnutls.Datum.from(certificate.chain);
        const key = gnutls.Datum.from(certificate.key);
        const authorities = gnutls.Datum.from(clients.authorities);
        if (gnutls.gnutls_certificate_set_x509_key_mem(made.?, &chain, &key, gnutls.format_pem) >= 0 and
            (clients.wish == .none or
                gnutls.gnutls_certificate_set_x509_trust_mem(made.?, &authorities, gnutls.format_pem) > 0)) return self;
        self.release();
        return null;
    }

    pub fn release(self: *Identity) void {
        self.user_count -= 1;
        if (self.user_count > 0) return;
        gnutls.gnutls_certificate_free_credentials(self.credentials);
        memory.destroy(self);
    }
};

pub const Identities = struct {
    priorities: *gnutls.Priorities,
    tickets: early.Tickets,
    made: std.AutoHashMapUnmanaged(*const credentials_of.Certificate, *Identity) = .empty,
    generation: u64 = std.math.maxInt(u64),

    pub fn init() ?Identities {
        var priorities: ?*gnutls.Priorities = null;
        if (gnutls.gnutls_priority_init(&priorities, priorities_text, null) != 0) return null;
        const tickets = early.Tickets.init() orelse {
            gnutls.gnutls_priority_deinit(priorities.?);
            return null;
        };
        return .{ .priorities = priorities.?, .tickets = tickets };
    }

    pub fn deinit(self: *Identities) void {
        self.forget();
        self.made.deinit(memory);
        self.tickets.deinit();
        gnutls.gnutls_priority_deinit(self.priorities);
    }

    fn forget(self: *Identities) void {
        var values = self.made.valueIterator();
        while (values.next()) |identity| identity.*.release();
        self.made.clearRetainingCapacity();
    }

    /// For the table of this turn, which has the number `generation`; it has certificates.
    pub fn follow(self: *Identities, table: *const credentials_of.Table, generation: u64) void {
        if (self.generation == generation) return;
        self.forget();
        self.generation = generation;
        self.tickets.use(&table.ticket_keys[0], &table.clients.mark);
    }

    /// Whoever gets one releases it.
    pub fn find(self: *Identities, table: *const credentials_of.Table, name: []const u8) ?*Identity {
        const certificate = (table.find(name) orelse return null).first;
        const identity = self.made.get(certificate) orelse new: {
            const made = Identity.create(certificate, &table.clients) orelse return null;
            self.made.put(memory, certificate, made) catch {
                made.release();
                return null;
            };
            break :new made;
        };
        identity.user_count += 1;
        return identity;
    }

    /// A TLS session for a new client. `reference` must stay where it is; `choose` is called with the client's name,
    /// `judge_retry` before the client is asked for another hello.
    pub fn open(
        self: *Identities,
        reference: *ngtcp2.Reference,
        choose: *const fn (*gnutls.Session) callconv(.c) c_int,
        judge_retry: gnutls.Hook,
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
        gnutls.gnutls_handshake_set_hook_function(session, gnutls.message_hello_retry_request, gnutls.hook_before, judge_retry);
        gnutls.gnutls_session_set_ptr(session, reference);
        return session;
    }
};

/// Inside a handshake, before the client is asked for anything; `judge` is called when it has answered.
pub fn askClient(session: *gnutls.Session, clients: *const Clients, judge: *const fn (*gnutls.Session) callconv(.c) c_int) void {
    if (clients.wish == .none) return;
    const is_required = clients.wish == .required;
    gnutls.gnutls_certificate_server_set_request(session, if (is_required) gnutls.request_required else gnutls.request_optional);
    gnutls.gnutls_session_set_verify_function(session, judge);
}

/// The alert for a certificate that does not count (RFC 8446 section 6.2); null: it does, or there is none, which
/// GnuTLS has refused by itself where there must be one.
pub fn findFault(session: *gnutls.Session) ?u8 {
    var count: c_uint = 0;
    if (gnutls.gnutls_certificate_get_peers(session, &count) == null) return null;
    var faults: c_uint = 0;
    if (gnutls.gnutls_certificate_verify_peers(session, &gnutls.client_purpose, 1, &faults) != 0) return library.alert_bad_certificate;
    if (faults == 0) return null;
    if (faults & gnutls.fault_unknown_signer != 0) return library.alert_unknown_authority;
    return if (faults & gnutls.fault_expired != 0) library.alert_certificate_expired else library.alert_bad_certificate;
}

/// What the client calls us, in lower case; empty if it did not say, or something else than a name.
pub fn nameOf(session: *gnutls.Session, buffer: *[256]u8) []const u8 {
    var length: usize = buffer.len;
    var kind: c_uint = 0;
    if (gnutls.gnutls_server_name_get(session, buffer, &length, &kind, 0) != 0 or length >= buffer.len) return "";
    return std.ascii.lowerString(buffer, buffer[0..length]);
}
