//! With which certificate the engine answers which name, and the keys of its session tickets.
//!
//! Owns: one immutable table (see shared/rcu.zig for how a new one takes its place), OpenSSL's contexts made of
//! it, and the choice by name: the exact one, then `*.parent`, then the first certificate. Never: files, renewal,
//! validity in time: Python reads and checks certificates before they come here.
//!
//! A context takes milliseconds to make, and there may be thousands. A new table takes over those of the one before,
//! and makes one for each kind of certificate, so that what OpenSSL finds too weak is refused with the table. Any
//! other is made by the thread whose client first asks for it: the one thing in a table that changes, once.

const std = @import("std");
const library = @import("openssl.zig");
const callbacks = @import("callbacks.zig");
const Clients = @import("client_auth.zig").Clients;
const Reader = @import("../shared/packed_reader.zig").Reader;

/// What Python writes: version, ticket keys, what clients have to show and by whose word, then certificates and
/// challenges, each a list behind its count.
pub const format_version = 4;
const certificate_count_max = 65536;

/// The layout of nginx's `ssl_session_ticket_key` with 48 bytes.
pub const TicketKey = struct {
    name: [16]u8,
    cipher: [16]u8,
    authentication: [16]u8,

    fn read(text: []const u8) ?TicketKey {
        if (text.len != 48) return null;
        return .{ .name = text[0..16].*, .cipher = text[16..32].*, .authentication = text[32..48].* };
    }
};

pub const Certificate = struct {
    /// Lower case; `*.example.org` stands for one label.
    names: []const []const u8,
    /// PEM: the certificate and those that lead to its authority.
    chain: []const u8,
    key: []const u8,
    /// What the authority said of it lately, in DER (RFC 6960); empty: nothing.
    staple: []const u8,
    /// RSA or ECDSA, by OpenSSL's number.
    key_kind: c_int = 0,
    /// Null until somebody asks.
    context: std.atomic.Value(?*library.SSL_CTX) = .init(null),

    pub fn findContext(self: *const Certificate) ?*library.SSL_CTX {
        return self.context.load(.acquire);
    }

    /// By any thread. Of two that do it at once neither waits, and both get the same. Null: OpenSSL refuses it.
    pub fn open(self: *Certificate) ?*library.SSL_CTX {
        if (self.findContext()) |context| return context;
        const made = makeContext(self.chain, self.key) orelse return null;
        const first = self.context.cmpxchgStrong(null, made, .acq_rel, .acquire) orelse return made;
        library.SSL_CTX_free(made);
        return first;
    }

    fn takeOver(self: *Certificate, former: *const Certificate) void {
        const context = former.findContext() orelse return;
        if (!std.mem.eql(u8, self.chain, former.chain) or !std.mem.eql(u8, self.key, former.key)) return;
        if (library.SSL_CTX_up_ref(context) == 1) self.context = .init(context);
    }

    fn deinit(self: *const Certificate) void {
        library.SSL_CTX_free(self.findContext());
    }
};

/// What a name is answered with: the first certificate that has it, and the first with another kind of key.
pub const Choice = struct { first: *Certificate, other: ?*Certificate = null };

/// Certificates by their names.
const Index = struct {
    all: std.ArrayList(Certificate) = .empty,
    exact: std.StringHashMapUnmanaged(Choice) = .empty,
    /// `*.example.org` as `.example.org`.
    below: std.StringHashMapUnmanaged(Choice) = .empty,

    fn read(self: *Index, reader: *Reader, memory: std.mem.Allocator, former: *const Index) error{ Invalid, OutOfMemory }!void {
        const count = try reader.word();
        if (count > certificate_count_max) return error.Invalid;
        try self.all.ensureTotalCapacityPrecise(memory, count); // choices point into it
        var key_kinds: std.StringHashMapUnmanaged(c_int) = .empty;
        for (0..count) |_| {
            const names = try reader.texts(memory);
            const chain = try reader.text();
            const key = try reader.text();
            const staple = try reader.text();
            const kind = try reader.text();
            const one = self.all.addOneAssumeCapacity();
            one.* = .{ .names = names, .chain = chain, .key = key, .staple = staple };
            if (former.findOwn(one)) |choice| {
                one.takeOver(choice.first);
                if (one.findContext() == null) if (choice.other) |other| one.takeOver(other);
            }
            one.key_kind = key_kinds.get(kind) orelse tried: {
                const context = one.open() orelse return error.Invalid;
                const key_kind = library.EVP_PKEY_get_base_id(library.SSL_CTX_get0_privatekey(context));
                if (kind.len > 0) try key_kinds.put(memory, kind, key_kind);
                break :tried key_kind;
            };
            for (names) |name| {
                try enter(&self.exact, memory, name, one);
                if (name.len > 1 and name[0] == '*') try enter(&self.below, memory, name[1..], one);
            }
        }
    }

    fn enter(map: *std.StringHashMapUnmanaged(Choice), memory: std.mem.Allocator, name: []const u8, one: *Certificate) !void {
        const choice = (try map.getOrPutValue(memory, name, .{ .first = one })).value_ptr;
        if (choice.other == null and choice.first.key_kind != one.key_kind) choice.other = one;
    }

    /// What the first name of `one` is answered with.
    fn findOwn(self: *const Index, one: *const Certificate) ?Choice {
        return if (one.names.len > 0) self.exact.get(one.names[0]) else null;
    }

    fn deinit(self: *const Index) void {
        for (self.all.items) |*one| one.deinit();
    }
};

pub const Table = struct {
    arena: std.heap.ArenaAllocator,
    /// The first one encrypts, all decrypt.
    ticket_keys: []const TicketKey = &.{},
    clients: Clients = .{},
    certificates: Index = .{},
    /// Answers to ALPN `acme-tls/1` (RFC 8737).
    challenges: Index = .{},
    generation: u64 = 0,
    next: ?*Table = null,

    /// Empty bytes: no TLS. `former` is the table in force, if there is one.
    pub fn create(bytes: []const u8, former: ?*const Table) error{ Invalid, OutOfMemory }!*Table {
        const self = try std.heap.c_allocator.create(Table);
        self.* = .{ .arena = .init(std.heap.c_allocator) };
        errdefer self.destroy();
        if (bytes.len > 0) try self.read(try self.arena.allocator().dupe(u8, bytes), former);
        return self;
    }

    /// Connections hold references to their contexts, which live on with them.
    pub fn destroy(self: *Table) void {
        self.certificates.deinit();
        self.challenges.deinit();
        self.clients.deinit();
        self.arena.deinit();
        std.heap.c_allocator.destroy(self);
    }

    /// What a handshake begins with, before it knows a name; null: there is no TLS.
    pub fn findFirstContext(self: *const Table) ?*library.SSL_CTX {
        const all = self.certificates.all.items;
        return if (all.len > 0) all[0].findContext() else null;
    }

    /// `name` in lower case, or empty; null: there is no TLS.
    pub fn find(self: *const Table, name: []const u8) ?Choice {
        const index = &self.certificates;
        if (index.all.items.len == 0) return null;
        if (index.exact.get(name)) |choice| return choice;
        if (std.mem.indexOfScalar(u8, name, '.')) |dot| if (index.below.get(name[dot..])) |choice| return choice;
        const first = &index.all.items[0];
        return index.findOwn(first) orelse .{ .first = first };
    }

    pub fn findChallenge(self: *const Table, name: []const u8) ?Choice {
        return self.challenges.exact.get(name);
    }

    fn read(self: *Table, bytes: []const u8, former: ?*const Table) error{ Invalid, OutOfMemory }!void {
        const memory = self.arena.allocator();
        var reader = Reader{ .bytes = bytes };
        if (try reader.word() != format_version) return error.Invalid;
        const keys = try reader.texts(memory);
        if (keys.len == 0) return error.Invalid;
        const ticket_keys = try memory.alloc(TicketKey, keys.len);
        for (keys, ticket_keys) |text, *key| key.* = TicketKey.read(text) orelse return error.Invalid;
        self.ticket_keys = ticket_keys;
        try self.clients.read(&reader, memory);
        try self.certificates.read(&reader, memory, if (former) |table| &table.certificates else &.{});
        try self.challenges.read(&reader, memory, if (former) |table| &table.challenges else &.{});
        if (!reader.isAtEnd()) return error.Invalid;
    }
};

/// Null: the texts are no PEM, the key belongs to another certificate, or it is weaker than OpenSSL allows.
fn makeContext(chain: []const u8, key_text: []const u8) ?*library.SSL_CTX {
    defer library.ERR_clear_error();
    const context = library.SSL_CTX_new(library.TLS_server_method()) orelse return null;
    if (library.harden(context) and useChain(context, chain) and useKey(context, key_text)) {
        callbacks.install(context);
        return context;
    }
    library.SSL_CTX_free(context);
    return null;
}

fn useChain(context: *library.SSL_CTX, text: []const u8) bool {
    const bio = library.BIO_new_mem_buf(text.ptr, std.math.cast(c_int, text.len) orelse return false) orelse return false;
    defer _ = library.BIO_free(bio);
    // An empty password: without one OpenSSL would ask for it at the terminal.
    const own = library.PEM_read_bio_X509(bio, null, null, @constCast("")) orelse return false;
    defer library.X509_free(own);
    if (library.SSL_CTX_use_certificate(context, own) != 1) return false;
    while (library.PEM_read_bio_X509(bio, null, null, @constCast(""))) |above| {
        if (library.addToChain(context, above)) continue;
        library.X509_free(above);
        return false;
    }
    return true;
}

fn useKey(context: *library.SSL_CTX, text: []const u8) bool {
    const bio = library.BIO_new_mem_buf(text.ptr, std.math.cast(c_int, text.len) orelse return false) orelse return false;
    defer _ = library.BIO_free(bio);
    const key = library.PEM_read_bio_PrivateKey(bio, null, null, @constCast("")) orelse return false;
    defer library.EVP_PKEY_free(key);
    return library.SSL_CTX_use_PrivateKey(context, key) == 1 and library.SSL_CTX_check_private_key(context) == 1;
}
