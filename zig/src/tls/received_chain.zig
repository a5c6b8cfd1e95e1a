//! A server's chain that Python's `ssl` module has received, to be verified by BoringSSL as if its
//! own handshake had received it. This keeps the policy of ssl_operations.zig in one place.

const c = @import("c");

pub const ReceivedChain = struct {
    certificates: *c.struct_stack_st_X509,
    verification: *c.X509_STORE_CTX,

    /// Create an empty chain, or return null if out of memory.
    pub fn init() ?ReceivedChain {
        const certificates = c.sk_X509_new_null() orelse return null;
        const verification = c.X509_STORE_CTX_new() orelse {
            c.sk_X509_free(certificates);
            return null;
        };
        return .{ .certificates = certificates, .verification = verification };
    }

    pub fn deinit(self: ReceivedChain) void {
        c.X509_STORE_CTX_free(self.verification);
        while (c.sk_X509_pop(self.certificates)) |certificate| c.X509_free(certificate);
        c.sk_X509_free(self.certificates);
        c.ERR_clear_error();
    }

    /// Append a certificate, starting with the leaf. Returns false if it cannot be parsed.
    pub fn append(self: ReceivedChain, der: []const u8) bool {
        const buffer = c.CRYPTO_BUFFER_new(der.ptr, der.len, null) orelse return false;
        defer c.CRYPTO_BUFFER_free(buffer);
        const certificate = c.X509_parse_from_buffer(buffer) orelse return false;
        if (c.sk_X509_push(self.certificates, certificate) != 0) return true;
        c.X509_free(certificate);
        return false;
    }

    /// Prepare `verification`. Returns false if a handshake would reject the leaf before that step.
    pub fn begin(self: ReceivedChain, store: *c.X509_STORE) bool {
        const leaf = c.sk_X509_value(self.certificates, 0) orelse return false;
        return canSignHandshakes(leaf) and
            c.X509_STORE_CTX_init(self.verification, store, leaf, self.certificates) == 1 and
            c.X509_STORE_CTX_set_default(self.verification, "ssl_server") == 1;
    }
};

/// Whether the key suits one of the engine's signature algorithms, and its key usage allows signing
/// (RFC 8446 section 4.4.2.2). BoringSSL cannot parse keys on curves that it does not support.
fn canSignHandshakes(leaf: *c.X509) bool {
    return switch (c.EVP_PKEY_id(c.X509_get0_pubkey(leaf) orelse return false)) {
        c.EVP_PKEY_RSA, c.EVP_PKEY_EC, c.EVP_PKEY_ED25519 => {
            return c.X509_get_key_usage(leaf) & c.X509v3_KU_DIGITAL_SIGNATURE != 0;
        },
        else => false,
    };
}
