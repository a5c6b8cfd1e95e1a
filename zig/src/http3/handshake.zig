//! The handshake of a session: TLS between libngtcp2, which carries its messages, and GnuTLS, which reads them.
//!
//! Owns: which messages a client may send and when, its certificate and ours, what follows a handshake. Never: packets.
//!
//! libngtcp2 ends the process when GnuTLS gives it keys twice, or when a request comes before it has read the client's
//! hello to its end. GnuTLS knows nothing of that, so whatever would come to it is refused here.

const ngtcp2 = @import("ngtcp2.zig");
const gnutls = @import("gnutls.zig");
const identities = @import("certificates.zig");
const replays = @import("anti_replay.zig");
const requests = @import("requests.zig");
const session_of = @import("session.zig");
const Session = session_of.Session;

/// RFC 8446 section 6.
const alert_unexpected_message = 10;
const alert_handshake_failure = 40;
const alert_missing_extension = 109;

pub fn takeMessages(quic: *ngtcp2.Connection, level: c_int, offset: u64, bytes: [*]const u8, length: usize, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = session_of.sessionOf(user_data);
    // Behind its handshake a client has nothing to say (RFC 9001 sections 4.4 and 6), and GnuTLS would obey a KeyUpdate.
    if (level == ngtcp2.level_application) return refuse(self, alert_unexpected_message);
    defer replays.rest();
    return ngtcp2.ngtcp2_crypto_recv_crypto_data_cb(quic, level, offset, bytes, length, user_data);
}

fn refuse(self: *Session, alert: u8) c_int {
    self.alert = alert;
    return ngtcp2.err_crypto;
}

/// Called when the client has named who it wants to talk to, and before a certificate is needed.
pub fn chooseIdentity(tls: *gnutls.Session) callconv(.c) c_int {
    const self = ofTls(tls);
    self.endpoint.tls.tickets.replays.watch(tls);
    // A second hello names nobody else (RFC 8446 section 4.1.2), and GnuTLS holds on to what it chose for the first.
    if (self.identity != null) return 0;
    const worker = self.endpoint.worker;
    var buffer: [256]u8 = undefined;
    const identity = self.endpoint.tls.find(worker.tls.credentials, identities.nameOf(tls, &buffer)) orelse return -1;
    self.identity = identity;
    identities.askClient(tls, &worker.tls.credentials.clients, judgeClient);
    return gnutls.gnutls_credentials_set(tls, gnutls.credentials_certificate, identity.credentials);
}

/// Called before GnuTLS asks for another hello, because the client sent no key of the kind that they agree on. It may have
/// taken early data by then, and that is too late: the next hello would end the process inside of GnuTLS, and a request
/// before it inside of libngtcp2. So such a client gets no ticket, and who comes with one is refused.
pub fn judgeRetry(tls: *gnutls.Session, _: c_uint, _: c_uint, _: c_uint, _: *const gnutls.Datum) callconv(.c) c_int {
    const self = ofTls(tls);
    self.is_asked_again = true;
    if (gnutls.gnutls_session_get_flags(tls) & gnutls.session_has_early_data == 0) return 0;
    self.alert = alert_handshake_failure;
    return gnutls.err_certificate;
}

/// GnuTLS has one alert for every fault, which tells a client little.
fn judgeClient(tls: *gnutls.Session) callconv(.c) c_int {
    const self = ofTls(tls);
    self.alert = identities.findFault(tls);
    return if (self.alert == null) 0 else gnutls.err_certificate;
}

fn ofTls(tls: *gnutls.Session) *Session {
    const reference: *ngtcp2.Reference = @ptrCast(@alignCast(gnutls.gnutls_session_get_ptr(tls).?));
    return session_of.sessionOf(reference.user_data);
}

/// Keys to send with: first those of the handshake, when the client's hello is read, then those of answers.
pub fn noticeKey(quic: *ngtcp2.Connection, level: c_int, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = session_of.sessionOf(user_data);
    if (ngtcp2.ngtcp2_conn_get_remote_transport_params(quic) == null) return refuse(self, alert_missing_extension);
    if (level != ngtcp2.level_application) return 0;
    return if (requests.open(self)) 0 else ngtcp2.err_callback;
}

pub fn complete(quic: *ngtcp2.Connection, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = session_of.sessionOf(user_data);
    const endpoint = self.endpoint;
    self.endHalfOpen();
    requests.serveWaiting(self);
    if (!self.is_asked_again) _ = gnutls.gnutls_session_ticket_send(self.tls, 1, 0);
    // With it the client need not prove its address again when many come at a time.
    const remote = ngtcp2.ngtcp2_conn_get_path(quic).remote;
    var token: [ngtcp2.token_bytes_max]u8 = undefined;
    const length = ngtcp2.ngtcp2_crypto_generate_regular_token(&token, &endpoint.secret, endpoint.secret.len, remote.bytes.?, remote.length, endpoint.now());
    if (length > 0) _ = ngtcp2.ngtcp2_conn_submit_new_token(quic, &token, @intCast(length));
    return 0;
}
