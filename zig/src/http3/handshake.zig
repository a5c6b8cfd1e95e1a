//! QUIC handshake callbacks between libngtcp2, which carries TLS messages, and GnuTLS, which
//! processes them.
//!
//! They select the certificate, verify the client, and issue tickets and tokens.
//!
//! libngtcp2 aborts the process if GnuTLS installs keys twice, or if a request arrives before the
//! ClientHello is fully processed. GnuTLS does not prevent this, so input that could cause it is
//! rejected here.

const c = @import("c");
const gnutls_credentials = @import("gnutls_credentials.zig");
const anti_replay = @import("anti_replay.zig");
const requests = @import("requests.zig");
const http3_session = @import("session.zig");
const Session = http3_session.Session;

/// Limit on a client's TLS messages at each encryption level. GnuTLS would buffer an incomplete
/// message of up to 16 MiB.
const crypto_bytes_max = 1 << 16;
/// GnuTLS allocates a buffer for each fragment of a message.
const fragment_overhead_bytes = 128;

pub fn onCryptoData(
    quic: ?*c.ngtcp2_conn,
    level: c.ngtcp2_encryption_level,
    offset: u64,
    bytes: [*c]const u8,
    length: usize,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    const self = http3_session.sessionOf(user_data);
    // Clients must not send TLS messages after the handshake (RFC 9001 sections 4.4 and 6), but
    // GnuTLS would act on a KeyUpdate.
    if (level == c.NGTCP2_ENCRYPTION_LEVEL_1RTT) return reject(self, c.GNUTLS_A_UNEXPECTED_MESSAGE);
    if (offset + length > crypto_bytes_max) return reject(self, c.GNUTLS_A_ILLEGAL_PARAMETER);
    const copied_bytes = 2 * length + fragment_overhead_bytes;
    self.handshake_bytes += copied_bytes;
    self.memory.account.charge(copied_bytes);
    defer anti_replay.restoreClock();
    return c.ngtcp2_crypto_recv_crypto_data_cb(quic, level, offset, bytes, length, user_data);
}

fn reject(self: *Session, alert: u8) c_int {
    self.alert = alert;
    return c.NGTCP2_ERR_CRYPTO;
}

/// Select the certificate for the server name in the ClientHello.
pub fn chooseCertificate(tls: c.gnutls_session_t) callconv(.c) c_int {
    const self = ofTls(tls);
    self.endpoint.tls.tickets.replays.watch(tls);
    // A second ClientHello must have the same name (RFC 8446 section 4.1.2), and GnuTLS keeps its
    // first choice.
    if (self.identity != null) return 0;
    const worker = self.endpoint.worker;
    var buffer: [256]u8 = undefined;
    const identity = self.endpoint.tls.find(
        worker.tls.credentials,
        gnutls_credentials.nameOf(tls, &buffer),
    ) orelse return -1;
    self.identity = identity;
    gnutls_credentials.requestClientCertificate(tls, &worker.tls.credentials.clients, verifyClient);
    return c.gnutls_credentials_set(tls, c.GNUTLS_CRD_CERTIFICATE, identity.credentials);
}

/// Fail the handshake if GnuTLS is about to send a HelloRetryRequest after accepting early data.
/// The second ClientHello would abort the process in GnuTLS, and a request before it would do so in
/// libngtcp2. A client that needs a retry is therefore not issued a ticket.
pub fn checkRetry(
    tls: c.gnutls_session_t,
    _: c_uint,
    _: c_uint,
    _: c_uint,
    _: ?*const c.gnutls_datum_t,
) callconv(.c) c_int {
    const self = ofTls(tls);
    self.is_hello_retried = true;
    if (c.gnutls_session_get_flags(tls) & c.GNUTLS_SFLAGS_EARLY_DATA == 0) return 0;
    self.alert = c.GNUTLS_A_HANDSHAKE_FAILURE;
    return c.GNUTLS_E_CERTIFICATE_ERROR;
}

/// Verify the client certificate and choose a specific alert. GnuTLS would send the same one for
/// every error.
fn verifyClient(tls: c.gnutls_session_t) callconv(.c) c_int {
    const self = ofTls(tls);
    // The credentials lack CAs if the table has changed during the handshake.
    self.alert = if (self.identity.?.client_cas) |client_cas|
        gnutls_credentials.checkClientCertificate(tls, client_cas)
    else
        c.GNUTLS_A_INTERNAL_ERROR;
    return if (self.alert == null) 0 else c.GNUTLS_E_CERTIFICATE_ERROR;
}

fn ofTls(tls: c.gnutls_session_t) *Session {
    const user_data = c.gnutls_session_get_ptr(tls).?;
    const reference: *c.ngtcp2_crypto_conn_ref = @ptrCast(@alignCast(user_data));
    return http3_session.sessionOf(reference.user_data);
}

/// Handle new send keys: first the handshake keys, and then the application keys, which start
/// HTTP/3.
pub fn onSendKey(
    quic: ?*c.ngtcp2_conn,
    level: c.ngtcp2_encryption_level,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    const self = http3_session.sessionOf(user_data);
    if (c.ngtcp2_conn_get_remote_transport_params(quic) == null) {
        return reject(self, c.GNUTLS_A_MISSING_EXTENSION);
    }
    if (level != c.NGTCP2_ENCRYPTION_LEVEL_1RTT) return 0;
    return if (requests.open(self)) 0 else c.NGTCP2_ERR_CALLBACK_FAILURE;
}

pub fn complete(quic: ?*c.ngtcp2_conn, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = http3_session.sessionOf(user_data);
    const endpoint = self.endpoint;
    self.endHalfOpen();
    requests.serveWaiting(self);
    if (!self.is_hello_retried) _ = c.gnutls_session_ticket_send(self.tls, 1, 0);
    // This token lets the client skip Retry on a later connection under load.
    const remote = c.ngtcp2_conn_get_path(quic).*.remote;
    var token: [c.NGTCP2_CRYPTO_MAX_RETRY_TOKENLEN2]u8 = undefined;
    const length = c.ngtcp2_crypto_generate_regular_token(
        &token,
        &endpoint.secret,
        endpoint.secret.len,
        remote.addr,
        remote.addrlen,
        endpoint.now(),
    );
    if (length > 0) _ = c.ngtcp2_conn_submit_new_token(quic, &token, @intCast(length));
    return 0;
}
