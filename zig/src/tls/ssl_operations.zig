//! Operations on OpenSSL contexts and connections that clients and servers share.
//!
//! The library is the same copy that Python's `ssl` module loads.

const std = @import("std");
const c = @import("c");

/// Apply the engine's TLS settings to a context, and return whether that succeeded.
///
/// TLS 1.2 is limited to forward-secret AEAD ciphers, as HTTP/2 requires (RFC 9113 section 9.2.2);
/// TLS 1.3 keeps OpenSSL's defaults. The client's cipher order wins, because it knows its hardware,
/// and browsers prefer AES-128 where OpenSSL would choose AES-256. Resumption uses only tickets, so
/// threads never contend for a session cache.
pub fn harden(context: *c.SSL_CTX) bool {
    const options = c.SSL_OP_IGNORE_UNEXPECTED_EOF | c.SSL_OP_NO_COMPRESSION |
        c.SSL_OP_NO_RENEGOTIATION;
    _ = c.SSL_CTX_set_options(context, options);
    _ = c.SSL_CTX_ctrl(
        context,
        c.SSL_CTRL_MODE,
        c.SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER | c.SSL_MODE_RELEASE_BUFFERS,
        null,
    );
    _ = c.SSL_CTX_ctrl(context, c.SSL_CTRL_SET_SESS_CACHE_MODE, c.SSL_SESS_CACHE_OFF, null);
    _ = c.SSL_CTX_ctrl(context, c.SSL_CTRL_SET_READ_AHEAD, 1, null);
    const status = c.SSL_CTX_ctrl(
        context,
        c.SSL_CTRL_SET_MIN_PROTO_VERSION,
        c.TLS1_2_VERSION,
        null,
    );
    return status == 1 and
        c.SSL_CTX_set_cipher_list(context, "ECDHE+AESGCM:ECDHE+CHACHA20") == 1;
}

/// Whether the end that SSL_read reported was a bare TCP close, without a close_notify alert.
/// `harden` makes OpenSSL report both alike, but it never reads as far as the end of the socket
/// once it has the alert.
pub fn endedWithoutAlert(ssl: *const c.SSL) bool {
    return c.BIO_ctrl(c.SSL_get_rbio(ssl), c.BIO_CTRL_EOF, 0, null) != 0;
}

/// Whether a server has begun to read a ClientHello or a client certificate. The numbers of these
/// states differ between versions of OpenSSL 3, but their names do not.
pub fn isReadingLargeMessage(ssl: *const c.SSL) bool {
    const state = std.mem.span(c.SSL_state_string(ssl));
    for ([_][]const u8{ "TRCH", "TRCC", "TRCCC" }) |name| {
        if (std.mem.eql(u8, state, name)) return true;
    }
    return false;
}

/// Allow SSL_write to report partial writes.
pub fn enablePartialWrites(context: *c.SSL_CTX) void {
    _ = c.SSL_CTX_ctrl(context, c.SSL_CTRL_MODE, c.SSL_MODE_ENABLE_PARTIAL_WRITE, null);
}

/// Clear the thread's error queue, so that old errors are not attributed to the next call. Peeking
/// first is much cheaper than clearing an empty queue.
pub fn clearErrors() void {
    if (c.ERR_peek_error() != 0) c.ERR_clear_error();
}

/// Append an intermediate certificate to the chain. On success, the context owns it.
pub fn addToChain(context: *c.SSL_CTX, certificate: *c.X509) bool {
    return c.SSL_CTX_ctrl(context, c.SSL_CTRL_CHAIN_CERT, 0, certificate) == 1;
}

/// Add the certificate of `context`, which has a different key type, to a connection. OpenSSL picks
/// the one that the client supports.
pub fn offerCertificateOf(ssl: *c.SSL, context: *c.SSL_CTX) bool {
    var chain: ?*c.struct_stack_st_X509 = null;
    if (c.SSL_CTX_ctrl(context, c.SSL_CTRL_GET_CHAIN_CERTS, 0, @ptrCast(&chain)) != 1) return false;
    const certificate = c.SSL_CTX_get0_certificate(context);
    const key = c.SSL_CTX_get0_privatekey(context);
    return c.SSL_use_cert_and_key(ssl, certificate, key, chain, 1) == 1;
}

/// Verify the peer against `store` instead of the context's store. The connection takes a
/// reference.
pub fn useVerifyStore(ssl: *c.SSL, store: *c.X509_STORE) bool {
    return c.SSL_ctrl(ssl, c.SSL_CTRL_SET_VERIFY_CERT_STORE, 1, store) == 1;
}

/// Write to a nonblocking socket. Returns how many bytes were accepted, or null after an error. The
/// next call must begin with the remaining bytes.
pub fn write(ssl: *c.SSL, bytes: []const u8) ?usize {
    var count: usize = 0;
    clearErrors();
    while (count < bytes.len) {
        const result = c.SSL_write(ssl, bytes[count..].ptr, @intCast(bytes.len - count));
        if (result <= 0) {
            return if (c.SSL_get_error(ssl, result) == c.SSL_ERROR_WANT_WRITE) count else null;
        }
        count += @intCast(result);
    }
    return count;
}
