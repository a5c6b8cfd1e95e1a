//! QUIC handshake callbacks between libngtcp2, which carries TLS messages, and BoringSSL, which
//! processes them (RFC 9001).
//!
//! The TLS policy, certificates and tickets are those of TCP; see tls/server_handshake.zig. This
//! module adds early data and address validation tokens.

const c = @import("c");
const anti_replay = @import("anti_replay.zig");
const requests = @import("requests.zig");
const http3_session = @import("session.zig");
const server_handshake = @import("../tls/server_handshake.zig");
const Session = http3_session.Session;

/// Estimated size of the packet protection keys in BoringSSL.
const key_bytes = 4 << 10;

var context: ?*c.SSL_CTX = null;

/// Create the TLS context for QUIC before any thread starts. Returns false if out of memory.
pub fn prepare() bool {
    if (context != null) return true;
    const made = server_handshake.createContext() orelse return false;
    if (c.ngtcp2_crypto_boringssl_configure_server_context(made) != 0) {
        c.SSL_CTX_free(made);
        return false;
    }
    c.SSL_CTX_set_select_certificate_cb(made, onClientHello);
    anti_replay.prepare();
    context = made;
    return true;
}

/// Create the TLS state for a new session, or return null if out of memory.
pub fn accept(self: *Session) ?*c.SSL {
    const ssl = c.SSL_new(context) orelse return null;
    if (c.SSL_set_ex_data(ssl, 0, &self.reference) != 1 or !self.handshake.attach(ssl)) {
        c.SSL_free(ssl);
        return null;
    }
    self.handshake.charge(&self.memory.account, ssl, 0);
    return ssl;
}

/// Free the TLS state after the handshake. libngtcp2 has the keys, and updates them by itself.
pub fn release(self: *Session) void {
    self.parent.assertNotInCallback();
    c.SSL_free(self.tls orelse return);
    self.tls = null;
    c.ngtcp2_conn_set_tls_native_handle(self.quic, null);
    self.memory.account.refund(self.handshake.charged_bytes - key_bytes);
    self.handshake.charged_bytes = key_bytes;
}

fn onClientHello(hello: [*c]const c.SSL_CLIENT_HELLO) callconv(.c) c_int {
    const reference: *c.ngtcp2_crypto_conn_ref =
        @ptrCast(@alignCast(c.SSL_get_ex_data(hello.*.ssl, 0).?));
    http3_session.sessionOf(reference.user_data).unrecorded_hello = anti_replay.checkHello(hello);
    return server_handshake.chooseCertificate(hello);
}

pub fn onCryptoData(
    quic: ?*c.ngtcp2_conn,
    level: c.ngtcp2_encryption_level,
    offset: u64,
    bytes: [*c]const u8,
    length: usize,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    const self = http3_session.sessionOf(user_data);
    // Clients must not send TLS messages after the handshake (RFC 9001 sections 4.4 and 6).
    if (level == c.NGTCP2_ENCRYPTION_LEVEL_1RTT) return reject(quic, c.SSL_AD_UNEXPECTED_MESSAGE);
    const ssl = self.tls orelse return reject(quic, c.SSL_AD_UNEXPECTED_MESSAGE);
    defer c.ERR_clear_error();
    const code = c.ngtcp2_crypto_recv_crypto_data_cb(quic, level, offset, bytes, length, user_data);
    self.crypto_bytes += length;
    self.handshake.charge(&self.memory.account, ssl, self.crypto_bytes);
    if (code == 0 and !recordEarlyData(self)) return reject(quic, c.SSL_AD_HANDSHAKE_FAILURE);
    if (code != c.NGTCP2_ERR_CRYPTO or c.ngtcp2_conn_get_tls_alert(quic) != 0) return code;
    // BoringSSL does not choose an alert for data that it refuses to buffer.
    return reject(quic, switch (c.ERR_GET_REASON(c.ERR_peek_last_error())) {
        c.SSL_R_WRONG_ENCRYPTION_LEVEL_RECEIVED => c.SSL_AD_UNEXPECTED_MESSAGE,
        c.SSL_R_EXCESSIVE_MESSAGE_SIZE => c.SSL_AD_ILLEGAL_PARAMETER,
        else => c.SSL_AD_INTERNAL_ERROR,
    });
}

/// Record a ClientHello whose early data was accepted, before libngtcp2 decrypts any of that data.
/// Returns false for a concurrent replay, or if the table's generation has just changed.
fn recordEarlyData(self: *Session) bool {
    const hello = self.unrecorded_hello orelse return true;
    if (c.SSL_early_data_accepted(self.tls) != 1) return true;
    self.unrecorded_hello = null;
    return hello.record();
}

fn reject(quic: ?*c.ngtcp2_conn, alert: u8) c_int {
    c.ngtcp2_conn_set_tls_alert(quic, alert);
    return c.NGTCP2_ERR_CRYPTO;
}

/// Handle new send keys: first the handshake keys, and then the application keys, which start
/// HTTP/3.
pub fn onSendKey(
    _: ?*c.ngtcp2_conn,
    level: c.ngtcp2_encryption_level,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    const self = http3_session.sessionOf(user_data);
    if (level != c.NGTCP2_ENCRYPTION_LEVEL_1RTT) return 0;
    return if (requests.open(self)) 0 else c.NGTCP2_ERR_CALLBACK_FAILURE;
}

pub fn complete(quic: ?*c.ngtcp2_conn, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = http3_session.sessionOf(user_data);
    const endpoint = self.endpoint;
    self.endHalfOpen();
    requests.serveWaiting(self);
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
