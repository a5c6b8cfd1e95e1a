//! Whether clients have to show a certificate, and whose word counts for it: the same for every name.
//!
//! Owns: the question in a handshake of OpenSSL's, and the mark by which a session is known that began under other
//! rules. Never: reading files; GnuTLS's side of it, which is http3/certificates.zig.

const std = @import("std");
const library = @import("openssl.zig");
const Reader = @import("../shared/packed_reader.zig").Reader;

/// As Python writes it.
pub const Wish = enum(u32) { none, optional, required };

pub const Clients = struct {
    wish: Wish = .none,
    /// PEM: whoever is signed by one of these is let in.
    authorities: [:0]const u8 = "",
    parsed: []const *library.X509 = &.{},
    store: ?*library.X509_STORE = null,
    /// A session is taken up again only where it would begin in the same way: its client showed nothing to others.
    mark: [library.session_context_bytes]u8 = @splat(0),

    /// Whoever calls this calls `deinit`, also after an error.
    pub fn read(self: *Clients, reader: *Reader, memory: std.mem.Allocator) error{ Invalid, OutOfMemory }!void {
        const wish = std.enums.fromInt(Wish, try reader.word()) orelse return error.Invalid;
        const text = try reader.text();
        if (wish == .none) return if (text.len > 0) error.Invalid;
        self.authorities = try memory.dupeSentinel(u8, text, 0);
        var hash = std.crypto.hash.sha2.Sha256.init(.{});
        hash.update(@tagName(wish));
        hash.update(text);
        hash.final(&self.mark);
        const store = library.X509_STORE_new() orelse return error.OutOfMemory;
        self.store = store;
        // An authority below another is enough by itself, as it is to GnuTLS.
        _ = library.X509_STORE_set_flags(store, library.verify_partial_chain);
        defer library.ERR_clear_error();
        const bio = library.BIO_new_mem_buf(text.ptr, std.math.cast(c_int, text.len) orelse return error.Invalid) orelse return error.OutOfMemory;
        defer _ = library.BIO_free(bio);
        var found: std.ArrayList(*library.X509) = .empty;
        defer self.parsed = found.items;
        while (true) {
            try found.ensureUnusedCapacity(memory, 1);
            const one = library.PEM_read_bio_X509(bio, null, null, @constCast("")) orelse break;
            found.appendAssumeCapacity(one);
            if (library.X509_STORE_add_cert(store, one) != 1) return error.Invalid;
        }
        if (found.items.len == 0) return error.Invalid;
        self.wish = wish;
    }

    pub fn deinit(self: *Clients) void {
        for (self.parsed) |one| library.X509_free(one);
        library.X509_STORE_free(self.store);
    }

    /// Before a handshake looks at what the client brings of an earlier session. False: out of memory.
    pub fn ask(self: *const Clients, ssl: *library.SSL) bool {
        const mode: c_int = switch (self.wish) {
            // The connection may have begun under an older table.
            .none => return excuse(ssl),
            .optional => library.verify_peer,
            .required => library.verify_peer | library.verify_fail_if_none,
        };
        library.SSL_set_verify(ssl, mode, null);
        for (self.parsed) |one| if (library.SSL_add_client_CA(ssl, one) != 1) return false;
        return library.SSL_set_session_id_context(ssl, &self.mark, self.mark.len) == 1 and
            library.useVerifyStore(ssl, self.store.?);
    }

    /// For a client that is asked for nothing, and whose session opens no door to one that is.
    pub fn excuse(ssl: *library.SSL) bool {
        library.SSL_set_verify(ssl, 0, null);
        return library.SSL_set_session_id_context(ssl, "", 0) == 1;
    }
};
