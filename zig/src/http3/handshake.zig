//! QUIC handshake callbacks between libngtcp2, which carries TLS messages, and GnuTLS, which
//! processes them.
//!
//! They select the certificate, verify the client, and issue tickets and tokens.
//!
//! libngtcp2 aborts the process if GnuTLS installs keys twice, or if a request arrives before the
//! ClientHello is fully processed. GnuTLS does not prevent this, so input that could cause it is
//! rejected here.

const ngtcp2 = @import("ngtcp2.zig");
const gnutls = @import("gnutls.zig");
const certificates = @import("gnutls_credentials.zig");
const anti_replay = @import("anti_replay.zig");
const requests = @import("requests.zig");
const session_of = @import("session.zig");
const Session = session_of.Session;

/// RFC 8446 section 6.
const alert_unexpected_message = 10;
const alert_handshake_failure = 40;
const alert_illegal_parameter = 47;
const alert_missing_extension = 109;

/// Limit on a client's TLS messages at each encryption level. GnuTLS would buffer an incomplete
/// message of up to 16 MiB, which the buffer budget does not count.
const crypto_bytes_max = 1 << 16;

pub fn onCryptoData(quic: *ngtcp2.Connection, level: c_int, offset: u64, bytes: [*]const u8, length: usize, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = session_of.sessionOf(user_data);
    // Clients must not send TLS messages after the handshake (RFC 9001 sections 4.4 and 6), but
    // GnuTLS would act on a KeyUpdate.
    if (level == ngtcp2.level_application) return reject(self, alert_unexpected_message);
    if (offset + length > crypto_bytes_max) return reject(self, alert_illegal_parameter);
    defer anti_replay.restoreClock();
    return ngtcp2.ngtcp2_crypto_recv_crypto_data_cb(quic, level, offset, bytes, length, user_data);
}

fn reject(self: *Session, alert: u8) c_int {
    self.alert = alert;
    return ngtcp2.err_crypto;
}

/// Select the certificate for the server name in the ClientHello.
pub fn chooseCertificate(tls: *gnutls.Session) callconv(.c) c_int {
    const self = ofTls(tls);
    self.endpoint.tls.tickets.replays.watch(tls);
    // A second ClientHello must have the same name (RFC 8446 section 4.1.2), and GnuTLS keeps its
    // first choice.
    if (self.identity != null) return 0;
    const worker = self.endpoint.worker;
    var buffer: [256]u8 = undefined;
    const identity = self.endpoint.tls.find(worker.tls.credentials, certificates.nameOf(tls, &buffer)) orelse return -1;
    self.identity = identity;
    certificates.requestClientCertificate(tls, &worker.tls.credentials.clients, verifyClient);
    return gnutls.gnutls_credentials_set(tls, gnutls.credentials_certificate, identity.credentials);
}

/// Fail the handshake if GnuTLS is about to send a HelloRetryRequest after accepting early data.
/// The second ClientHello would abort the process in GnuTLS, and a request before it would do so in
/// libngtcp2. A client that needs a retry is therefore not issued a ticket.
pub fn checkRetry(tls: *gnutls.Session, _: c_uint, _: c_uint, _: c_uint, _: *const gnutls.Datum) callconv(.c) c_int {
    const self = ofTls(tls);
    self.is_hello_retried = true;
    if (gnutls.gnutls_session_get_flags(tls) & gnutls.session_has_early_data == 0) return 0;
    self.alert = alert_handshake_failure;
    return gnutls.err_certificate;
}

/// Verify the client certificate and choose a specific alert. GnuTLS would send the same one for
/// every error.
fn verifyClient(tls: *gnutls.Session) callconv(.c) c_int {
    const self = ofTls(tls);
    self.alert = certificates.checkClientCertificate(tls);
    return if (self.alert == null) 0 else gnutls.err_certificate;
}

fn ofTls(tls: *gnutls.Session) *Session {
    const reference: *ngtcp2.Reference = @ptrCast(@alignCast(gnutls.gnutls_session_get_ptr(tls).?));
    return session_of.sessionOf(reference.user_data);
}

/// Handle new send keys: first the handshake keys, and then the application keys, which start
/// HTTP/3.
pub fn onSendKey(quic: *ngtcp2.Connection, level: c_int, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = session_of.sessionOf(user_data);
    if (ngtcp2.ngtcp2_conn_get_remote_transport_params(quic) == null) return reject(self, alert_missing_extension);
    if (level != ngtcp2.level_application) return 0;
    return if (requests.open(self)) 0 else ngtcp2.err_callback;
}

pub fn complete(quic: *ngtcp2.Connection, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = session_of.sessionOf(user_data);
    const endpoint = self.endpoint;
    self.endHalfOpen();
    requests.serveWaiting(self);
    if (!self.is_hello_retried) _ = gnutls.gnutls_session_ticket_send(self.tls, 1, 0);
    // This token lets the client skip Retry on a later connection under load.
    const remote = ngtcp2.ngtcp2_conn_get_path(quic).remote;
    var token: [ngtcp2.token_bytes_max]u8 = undefined;
    const length = ngtcp2.ngtcp2_crypto_generate_regular_token(&token, &endpoint.secret, endpoint.secret.len, remote.bytes.?, remote.length, endpoint.now());
    if (length > 0) _ = ngtcp2.ngtcp2_conn_submit_new_token(quic, &token, @intCast(length));
    return 0;
}
