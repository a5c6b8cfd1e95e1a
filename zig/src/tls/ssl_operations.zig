//! Operations on BoringSSL contexts and connections that clients and servers share.
//!
//! The library is linked statically and hidden from the OpenSSL that Python's `ssl` module loads.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");

/// Forward-secret AEAD ciphers for TLS 1.2, as HTTP/2 requires (RFC 9113 section 9.2.2).
pub const aead_ciphers = "ECDHE+AESGCM:ECDHE+CHACHA20";
const groups = "X25519MLKEM768:X25519:P-256:P-384:P-521";
/// BoringSSL's default includes SHA-1, and accepts neither P-521 nor Ed25519 from the peer.
const signature_algorithms = "ECDSA+SHA256:ECDSA+SHA384:ECDSA+SHA512:ed25519:" ++
    "PSS+SHA256:PSS+SHA384:PSS+SHA512:RSA+SHA256:RSA+SHA384:RSA+SHA512";
const rsa_bits_min = 2048;
const curve_bits_min = 256;

/// The verification result for a chain that is valid, but has a weak key or signature.
pub const weak_chain_error = c.X509_V_ERR_APPLICATION_VERIFICATION;

/// The result of a handshake step. A failure carries its reason, as a static string.
pub const HandshakeResult = union(enum) {
    done,
    pending,
    failed: []const u8,
    untrusted: []const u8,
};

/// Create a context with the engine's TLS settings, or return null if out of memory.
///
/// `ciphers` apply to TLS 1.2. The client's order wins, because it knows its hardware. Servers
/// resume sessions only from tickets, so threads never contend for a session cache.
pub fn createContext(ciphers: [*:0]const u8) ?*c.SSL_CTX {
    const context = c.SSL_CTX_new(c.TLS_method()) orelse return null;
    _ = c.SSL_CTX_set_mode(context, c.SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER);
    _ = c.SSL_CTX_set_session_cache_mode(context, c.SSL_SESS_CACHE_CLIENT);
    c.SSL_CTX_set_cert_verify_callback(context, verifyChain, null);
    const is_configured = c.SSL_CTX_set_min_proto_version(context, c.TLS1_2_VERSION) == 1 and
        c.SSL_CTX_set_strict_cipher_list(context, ciphers) == 1 and
        c.SSL_CTX_set1_groups_list(context, groups) == 1 and
        c.SSL_CTX_set1_sigalgs_list(context, signature_algorithms) == 1;
    if (is_configured) return context;
    c.SSL_CTX_free(context);
    return null;
}

/// Verify the peer's chain, and also its strength, which BoringSSL leaves to the application.
pub fn verifyChain(verification: ?*c.X509_STORE_CTX, _: ?*anyopaque) callconv(.c) c_int {
    // Otherwise a trusted self-signed certificate would need the key usage of a CA.
    if (isSelfIssued(c.X509_STORE_CTX_get0_cert(verification).?)) {
        c.X509_STORE_CTX_set_flags(verification, c.X509_V_FLAG_PARTIAL_CHAIN);
    }
    if (c.X509_verify_cert(verification) != 1) return 0;
    const chain = c.X509_STORE_CTX_get0_chain(verification);
    const length = c.sk_X509_num(chain);
    // A trusted leaf must not issue other certificates.
    if (length > 1 and c.X509_check_ca(c.sk_X509_value(chain, length - 1)) != 1) {
        c.X509_STORE_CTX_set_error(verification, c.X509_V_ERR_INVALID_CA);
        return 0;
    }
    for (0..length) |depth| {
        const certificate = c.sk_X509_value(chain, depth).?;
        const is_trust_anchor = depth == length - 1;
        if (hasWeakKey(certificate) or (!is_trust_anchor and hasWeakSignature(certificate))) {
            c.X509_STORE_CTX_set_error(verification, weak_chain_error);
            return 0;
        }
    }
    return 1;
}

/// Whether the subject and issuer of a certificate are equal.
pub fn isSelfIssued(certificate: *c.X509) bool {
    return c.X509_get_extension_flags(certificate) & c.EXFLAG_SI != 0;
}

/// Whether a certificate's key is of a known type, and shorter than browsers accept.
pub fn hasWeakKey(certificate: *const c.X509) bool {
    const key = c.X509_get0_pubkey(certificate) orelse return false;
    return switch (c.EVP_PKEY_id(key)) {
        c.EVP_PKEY_RSA, c.EVP_PKEY_RSA_PSS, c.EVP_PKEY_DSA => c.EVP_PKEY_bits(key) < rsa_bits_min,
        c.EVP_PKEY_EC => c.EVP_PKEY_bits(key) < curve_bits_min,
        else => false,
    };
}

/// Whether a certificate is signed with a hash function that has known collisions.
pub fn hasWeakSignature(certificate: *const c.X509) bool {
    var digest: c_int = c.NID_undef;
    _ = c.OBJ_find_sigid_algs(c.X509_get_signature_nid(certificate), &digest, null);
    return digest == c.NID_sha1 or digest == c.NID_md5 or digest == c.NID_md4;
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
        c.X509_V_OK, c.X509_V_ERR_INVALID_CALL => .{
            .failed = findErrorReason() orelse "the connection was closed",
        },
        else => |code| .{ .untrusted = describeVerification(code) },
    };
}

/// Return the reason for a failed verification, as a static string.
pub fn describeVerification(code: c_long) []const u8 {
    if (code == weak_chain_error) return "a key or signature is too weak";
    return std.mem.span(c.X509_verify_cert_error_string(code));
}

/// Return why this thread's last operation failed, as a static string, or null if the cause was the
/// socket and not TLS.
pub fn findErrorReason() ?[]const u8 {
    const code = c.ERR_peek_error();
    return if (code == 0) null else std.mem.span(c.ERR_reason_error_string(code));
}

/// Read plaintext from at most one record. `.end` is a close_notify alert or a bare TCP close.
pub fn read(ssl: *c.SSL, buffer: []u8) sys.Received {
    const result = c.SSL_read(ssl, buffer.ptr, @intCast(buffer.len));
    if (result > 0) return .{ .bytes = @intCast(result) };
    return switch (c.SSL_get_error(ssl, result)) {
        c.SSL_ERROR_WANT_READ, c.SSL_ERROR_WANT_WRITE => .nothing,
        c.SSL_ERROR_ZERO_RETURN => .end,
        c.SSL_ERROR_SYSCALL => if (result == 0) .end else .failed,
        else => .failed,
    };
}

/// Whether the end that `read` reported was a bare TCP close, without a close_notify alert.
pub fn endedWithoutAlert(ssl: *const c.SSL) bool {
    return c.SSL_get_shutdown(ssl) & c.SSL_RECEIVED_SHUTDOWN == 0;
}

/// Send close_notify, at most once. A second SSL_shutdown would read from the connection.
pub fn sendCloseNotify(ssl: *c.SSL) void {
    if (c.SSL_get_shutdown(ssl) & c.SSL_SENT_SHUTDOWN == 0) _ = c.SSL_shutdown(ssl);
}

/// Write to a nonblocking socket. Returns how many bytes were accepted, or null after an error. The
/// next call must begin with the remaining bytes.
pub fn write(ssl: *c.SSL, bytes: []const u8) ?usize {
    var count: usize = 0;
    while (count < bytes.len) {
        const result = c.SSL_write(ssl, bytes[count..].ptr, @intCast(bytes.len - count));
        if (result <= 0) return switch (c.SSL_get_error(ssl, result)) {
            // During a renegotiation, a write waits for the other side's reply.
            c.SSL_ERROR_WANT_WRITE, c.SSL_ERROR_WANT_READ => count,
            else => null,
        };
        count += @intCast(result);
    }
    return count;
}
