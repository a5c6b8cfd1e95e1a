//! Client certificate authentication (mutual TLS), with one policy for all server names.

const std = @import("std");
const c = @import("c");

/// Whether client certificates are requested.
pub const Mode = enum { none, optional, required };

/// Whether clients must present a certificate, and the CAs that may have signed it.
pub const Policy = struct { mode: Mode = .none, ca_pem: []const u8 = "" };

pub const ClientAuth = struct {
    mode: Mode = .none,
    /// The trusted CA certificates.
    parsed: []const *c.X509 = &.{},
    store: ?*c.X509_STORE = null,
    /// A hash of the policy, used as the session ID context so that sessions resume only under the
    /// same policy.
    mark: [c.SSL_MAX_SID_CTX_LENGTH]u8 = @splat(0),

    /// Parse the CAs of a policy. The caller must call `deinit`, even after an error.
    pub fn load(
        self: *ClientAuth,
        policy: Policy,
        memory: std.mem.Allocator,
    ) error{ Invalid, OutOfMemory }!void {
        const mode, const text = .{ policy.mode, policy.ca_pem };
        if (mode == .none) {
            return if (text.len > 0) error.Invalid;
        }
        var hash = std.crypto.hash.sha2.Sha256.init(.{});
        hash.update(@tagName(mode));
        hash.update(text);
        hash.final(&self.mark);
        const store = c.X509_STORE_new() orelse return error.OutOfMemory;
        self.store = store;
        // Accept an intermediate CA as a trust anchor.
        _ = c.X509_STORE_set_flags(store, c.X509_V_FLAG_PARTIAL_CHAIN);
        defer c.ERR_clear_error();
        const length = std.math.cast(c_int, text.len) orelse return error.Invalid;
        const bio = c.BIO_new_mem_buf(text.ptr, length) orelse return error.OutOfMemory;
        defer _ = c.BIO_free(bio);
        var found: std.ArrayList(*c.X509) = .empty;
        defer self.parsed = found.items;
        while (true) {
            try found.ensureUnusedCapacity(memory, 1);
            const one = c.PEM_read_bio_X509(bio, null, null, @constCast("")) orelse break;
            found.appendAssumeCapacity(one);
            if (c.X509_STORE_add_cert(store, one) != 1) return error.Invalid;
        }
        if (found.items.len == 0) return error.Invalid;
        self.mode = mode;
    }

    pub fn deinit(self: *ClientAuth) void {
        for (self.parsed) |one| c.X509_free(one);
        c.X509_STORE_free(self.store);
    }

    /// Apply the policy to a connection, before session resumption is considered. Returns false if
    /// out of memory.
    pub fn apply(self: *const ClientAuth, ssl: *c.SSL) bool {
        const mode: c_int = switch (self.mode) {
            .none => return true,
            .optional => c.SSL_VERIFY_PEER,
            .required => c.SSL_VERIFY_PEER | c.SSL_VERIFY_FAIL_IF_NO_PEER_CERT,
        };
        c.SSL_set_verify(ssl, mode, null);
        for (self.parsed) |one| {
            if (c.SSL_add_client_CA(ssl, one) != 1) return false;
        }
        return c.SSL_set_session_id_context(ssl, &self.mark, self.mark.len) == 1 and
            c.SSL_set1_verify_cert_store(ssl, self.store) == 1;
    }
};
