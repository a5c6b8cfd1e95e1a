//! Immutable table of server certificates and session ticket keys, published through
//! shared/rcu.zig.
//!
//! A certificate is chosen by exact name, then by `*.parent`, and otherwise the first one is used.
//! Python loads, validates and renews certificates before they get here.
//!
//! There may be thousands of certificates to parse. So a new table reuses its predecessor's parsed
//! credentials, and eagerly creates one for each kind of certificate, which rejects the table if
//! that kind is too weak. The others are created on first use, the only mutation of a published
//! table.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");
const ssl_operations = @import("ssl_operations.zig");
const client_auth = @import("client_auth.zig");
const encoding = @import("../encoding.zig");

const certificate_count_max = 65536;

/// The table as Python sends it.
pub const Description = struct {
    /// The first key encrypts new session tickets, and all of them decrypt.
    ticket_keys: []const []const u8,
    clients: client_auth.Policy,
    /// The first certificate is the default for other names.
    certificates: []const Entry,
    /// The certificates for `acme-tls/1` handshakes (RFC 8737).
    challenges: []const Entry,

    const Entry = struct {
        names: []const []const u8,
        chain_pem: []const u8,
        key_pem: []const u8,
        /// Shared by certificates that BoringSSL all accepts or all rejects, or empty.
        kind: []const u8,
    };
};

/// A session ticket key, in the 48-byte layout of nginx's `ssl_session_ticket_key`.
pub const TicketKey = struct {
    name: [16]u8,
    cipher: [16]u8,
    authentication: [16]u8,

    fn read(text: []const u8) ?TicketKey {
        if (text.len != 48) return null;
        return .{
            .name = text[0..16].*,
            .cipher = text[16..32].*,
            .authentication = text[32..48].*,
        };
    }
};

pub const Certificate = struct {
    /// Lowercase server names. The wildcard in `*.example.org` matches one label.
    names: []const []const u8,
    /// The leaf and intermediate certificates, in PEM.
    chain: []const u8,
    key: []const u8,
    /// BoringSSL's key type ID, for RSA or ECDSA.
    key_kind: c_int = 0,
    /// Null until first use.
    credential: std.atomic.Value(?*c.SSL_CREDENTIAL) = .init(null),

    pub fn findCredential(self: *const Certificate) ?*c.SSL_CREDENTIAL {
        return self.credential.load(.acquire);
    }

    /// Return the parsed chain and key, or null if they are rejected. Lock-free: racing threads get
    /// the same result.
    pub fn open(self: *Certificate) ?*c.SSL_CREDENTIAL {
        if (self.findCredential()) |credential| return credential;
        const made = makeCredential(self.chain, self.key) orelse return null;
        const first = self.credential.cmpxchgStrong(null, made, .acq_rel, .acquire) orelse {
            return made;
        };
        c.SSL_CREDENTIAL_free(made);
        return first;
    }

    fn takeOver(self: *Certificate, former: *const Certificate) void {
        const credential = former.findCredential() orelse return;
        if (!std.mem.eql(u8, self.chain, former.chain) or !std.mem.eql(u8, self.key, former.key)) {
            return;
        }
        c.SSL_CREDENTIAL_up_ref(credential);
        self.credential = .init(credential);
    }

    fn deinit(self: *const Certificate) void {
        c.SSL_CREDENTIAL_free(self.findCredential());
    }
};

/// The certificates for one name: the first match, and the first match with a different key type.
pub const Choice = struct { first: *Certificate, other: ?*Certificate = null };

/// Certificates indexed by server name.
const Index = struct {
    all: std.ArrayList(Certificate) = .empty,
    exact: std.StringHashMapUnmanaged(Choice) = .empty,
    /// Wildcards, with `*.example.org` stored as `.example.org`.
    below: std.StringHashMapUnmanaged(Choice) = .empty,

    fn read(
        self: *Index,
        entries: []const Description.Entry,
        memory: std.mem.Allocator,
        former: *const Index,
    ) error{ Invalid, OutOfMemory }!void {
        const count = entries.len;
        if (count > certificate_count_max) return error.Invalid;
        // The maps hold pointers into this list.
        try self.all.ensureTotalCapacityPrecise(memory, count);
        var key_kinds: std.StringHashMapUnmanaged(c_int) = .empty;
        for (entries) |entry| {
            const names, const key, const kind = .{ entry.names, entry.key_pem, entry.kind };
            const one = self.all.addOneAssumeCapacity();
            one.* = .{ .names = names, .chain = entry.chain_pem, .key = key };
            if (former.findOwn(one)) |choice| {
                one.takeOver(choice.first);
                if (one.findCredential() == null) {
                    if (choice.other) |other| one.takeOver(other);
                }
            }
            one.key_kind = key_kinds.get(kind) orelse tried: {
                if (one.open() == null) return error.Invalid;
                const parsed = parseKey(key) orelse return error.Invalid;
                defer c.EVP_PKEY_free(parsed);
                const key_kind = c.EVP_PKEY_id(parsed);
                if (kind.len > 0) try key_kinds.put(memory, kind, key_kind);
                break :tried key_kind;
            };
            for (names) |name| {
                try enter(&self.exact, memory, name, one);
                if (name.len > 1 and name[0] == '*') try enter(&self.below, memory, name[1..], one);
            }
        }
    }

    fn enter(
        map: *std.StringHashMapUnmanaged(Choice),
        memory: std.mem.Allocator,
        name: []const u8,
        one: *Certificate,
    ) !void {
        const choice = (try map.getOrPutValue(memory, name, .{ .first = one })).value_ptr;
        if (choice.other == null and choice.first.key_kind != one.key_kind) choice.other = one;
    }

    /// Return the certificates that serve the first name of `one`.
    fn findOwn(self: *const Index, one: *const Certificate) ?Choice {
        return if (one.names.len > 0) self.exact.get(one.names[0]) else null;
    }

    fn deinit(self: *const Index) void {
        for (self.all.items) |*one| one.deinit();
    }
};

pub const Table = struct {
    arena: std.heap.ArenaAllocator,
    /// The first key encrypts, and all of them decrypt.
    ticket_keys: []const TicketKey = &.{},
    clients: client_auth.ClientAuth = .{},
    certificates: Index = .{},
    /// Challenge certificates for ALPN `acme-tls/1` (RFC 8737).
    challenges: Index = .{},
    generation: u64 = 0,
    next: ?*Table = null,

    /// Deserialize a table; empty `bytes` disable TLS. Credentials are reused from `former`, the
    /// active table, if given.
    pub fn create(bytes: []const u8, former: ?*const Table) error{ Invalid, OutOfMemory }!*Table {
        const self = try sys.allocator.create(Table);
        self.* = .{ .arena = .init(sys.allocator) };
        errdefer self.destroy();
        if (bytes.len > 0) try self.read(try self.arena.allocator().dupe(u8, bytes), former);
        return self;
    }

    /// Free the table. Credentials are reference counted, so open connections keep theirs.
    pub fn destroy(self: *Table) void {
        self.certificates.deinit();
        self.challenges.deinit();
        self.clients.deinit();
        self.arena.deinit();
        sys.allocator.destroy(self);
    }

    pub fn isEnabled(self: *const Table) bool {
        return self.certificates.all.items.len > 0;
    }

    /// Return the certificates for a lowercase or empty server name, or null if TLS is disabled.
    pub fn find(self: *const Table, name: []const u8) ?Choice {
        const index = &self.certificates;
        if (index.all.items.len == 0) return null;
        if (index.exact.get(name)) |choice| return choice;
        if (std.mem.indexOfScalar(u8, name, '.')) |dot| {
            if (index.below.get(name[dot..])) |choice| return choice;
        }
        const first = &index.all.items[0];
        return index.findOwn(first) orelse .{ .first = first };
    }

    pub fn findChallenge(self: *const Table, name: []const u8) ?Choice {
        return self.challenges.exact.get(name);
    }

    fn read(
        self: *Table,
        bytes: []const u8,
        former: ?*const Table,
    ) error{ Invalid, OutOfMemory }!void {
        const memory = self.arena.allocator();
        const table = try encoding.decode(Description, bytes, memory);
        const keys = table.ticket_keys;
        if (keys.len == 0) return error.Invalid;
        const ticket_keys = try memory.alloc(TicketKey, keys.len);
        for (keys, ticket_keys) |text, *key| {
            key.* = TicketKey.read(text) orelse return error.Invalid;
        }
        self.ticket_keys = ticket_keys;
        try self.clients.load(table.clients, memory);
        const none: *const Index = &.{};
        const certificates = if (former) |known| &known.certificates else none;
        try self.certificates.read(table.certificates, memory, certificates);
        const challenges = if (former) |known| &known.challenges else none;
        try self.challenges.read(table.challenges, memory, challenges);
    }
};

/// Parse a chain and its key. Returns null for invalid PEM, a mismatched key, or a weak chain.
pub fn makeCredential(chain: []const u8, key_text: []const u8) ?*c.SSL_CREDENTIAL {
    defer c.ERR_clear_error();
    const key = parseKey(key_text) orelse return null;
    defer c.EVP_PKEY_free(key);
    const credential = c.SSL_CREDENTIAL_new_x509() orelse return null;
    if (useChain(credential, chain) and c.SSL_CREDENTIAL_set1_private_key(credential, key) == 1) {
        return credential;
    }
    c.SSL_CREDENTIAL_free(credential);
    return null;
}

fn useChain(credential: *c.SSL_CREDENTIAL, text: []const u8) bool {
    const bio = c.BIO_new_mem_buf(text.ptr, @intCast(text.len)) orelse return false;
    defer _ = c.BIO_free(bio);
    var chain: std.ArrayList(?*c.CRYPTO_BUFFER) = .empty;
    defer chain.deinit(sys.allocator);
    defer for (chain.items) |buffer| c.CRYPTO_BUFFER_free(buffer);
    var der: [*c]u8 = null;
    var length: c_long = 0;
    while (c.PEM_bytes_read_bio(&der, &length, null, c.PEM_STRING_X509, bio, null, null) == 1) {
        defer c.OPENSSL_free(der);
        const buffer = chain.addOne(sys.allocator) catch return false;
        buffer.* = c.CRYPTO_BUFFER_new(der, @intCast(length), null);
        if (!isAcceptable(buffer.* orelse return false)) return false;
    }
    return c.SSL_CREDENTIAL_set1_cert_chain(credential, chain.items.ptr, chain.items.len) == 1;
}

fn isAcceptable(der: *c.CRYPTO_BUFFER) bool {
    const certificate = c.X509_parse_from_buffer(der) orelse return false;
    defer c.X509_free(certificate);
    return !ssl_operations.hasWeakKey(certificate) and
        (ssl_operations.isSelfIssued(certificate) or !ssl_operations.hasWeakSignature(certificate));
}

fn parseKey(text: []const u8) ?*c.EVP_PKEY {
    const bio = c.BIO_new_mem_buf(text.ptr, @intCast(text.len)) orelse return null;
    defer _ = c.BIO_free(bio);
    return c.PEM_read_bio_PrivateKey(bio, null, null, null);
}
