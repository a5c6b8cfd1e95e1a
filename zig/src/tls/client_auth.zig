//! Client certificate authentication (mutual TLS) for OpenSSL, with one policy for all server
//! names.
//!
//! The GnuTLS counterpart is in http3/gnutls_credentials.zig.

const std = @import("std");
const openssl = @import("openssl.zig");
const Reader = @import("../shared/binary_reader.zig").Reader;

/// Whether client certificates are requested. The values are those that Python serializes.
pub const Mode = enum(u32) { none, optional, required };

pub const ClientAuth = struct {
    mode: Mode = .none,
    /// The trusted CA certificates, in PEM.
    authorities: [:0]const u8 = "",
    parsed: []const *openssl.X509 = &.{},
    store: ?*openssl.X509_STORE = null,
    /// A hash of the policy, used as the session ID context so that sessions resume only under the
    /// same policy.
    mark: [openssl.session_context_bytes]u8 = @splat(0),

    /// Deserialize the policy. The caller must call `deinit`, even after an error.
    pub fn read(self: *ClientAuth, reader: *Reader, memory: std.mem.Allocator) error{ Invalid, OutOfMemory }!void {
        const mode = std.enums.fromInt(Mode, try reader.word()) orelse return error.Invalid;
        const text = try reader.text();
        if (mode == .none) return if (text.len > 0) error.Invalid;
        self.authorities = try memory.dupeSentinel(u8, text, 0);
        var hash = std.crypto.hash.sha2.Sha256.init(.{});
        hash.update(@tagName(mode));
        hash.update(text);
        hash.final(&self.mark);
        const store = openssl.X509_STORE_new() orelse return error.OutOfMemory;
        self.store = store;
        // Accept an intermediate CA as a trust anchor, as GnuTLS does.
        _ = openssl.X509_STORE_set_flags(store, openssl.verify_partial_chain);
        defer openssl.ERR_clear_error();
        const bio = openssl.BIO_new_mem_buf(text.ptr, std.math.cast(c_int, text.len) orelse return error.Invalid) orelse return error.OutOfMemory;
        defer _ = openssl.BIO_free(bio);
        var found: std.ArrayList(*openssl.X509) = .empty;
        defer self.parsed = found.items;
        while (true) {
            try found.ensureUnusedCapacity(memory, 1);
            const one = openssl.PEM_read_bio_X509(bio, null, null, @constCast("")) orelse break;
            found.appendAssumeCapacity(one);
            if (openssl.X509_STORE_add_cert(store, one) != 1) return error.Invalid;
        }
        if (found.items.len == 0) return error.Invalid;
        self.mode = mode;
    }

    pub fn deinit(self: *ClientAuth) void {
        for (self.parsed) |one| openssl.X509_free(one);
        openssl.X509_STORE_free(self.store);
    }

    /// Apply the policy to a connection, before session resumption is considered. Returns false if
    /// out of memory.
    pub fn apply(self: *const ClientAuth, ssl: *openssl.SSL) bool {
        const mode: c_int = switch (self.mode) {
            // The connection may have been created under an older table.
            .none => return disable(ssl),
            .optional => openssl.verify_peer,
            .required => openssl.verify_peer | openssl.verify_fail_if_none,
        };
        openssl.SSL_set_verify(ssl, mode, null);
        for (self.parsed) |one| if (openssl.SSL_add_client_CA(ssl, one) != 1) return false;
        return openssl.SSL_set_session_id_context(ssl, &self.mark, self.mark.len) == 1 and
            openssl.useVerifyStore(ssl, self.store.?);
    }

    /// Request no client certificate. The resulting session cannot be resumed where one is
    /// requested.
    pub fn disable(ssl: *openssl.SSL) bool {
        openssl.SSL_set_verify(ssl, 0, null);
        return openssl.SSL_set_session_id_context(ssl, "", 0) == 1;
    }
};
