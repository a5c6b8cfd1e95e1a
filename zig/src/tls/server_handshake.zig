//! The server's side of a TLS handshake, over TCP and QUIC alike: certificate selection (SNI),
//! client authentication, ALPN and session tickets.
//!
//! Tickets are encrypted as in RFC 5077 section 4. BoringSSL records the transport in a ticket, and
//! does not resume it over the other one. The callbacks run within an event loop iteration on the
//! connection's thread, so they may read the current credentials table.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");
const char_scan = @import("../http/char_scan.zig");
const ssl_operations = @import("ssl_operations.zig");
const Certificate = @import("certificate_table.zig").Certificate;
const Choice = @import("certificate_table.zig").Choice;
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;
const Table = @import("certificate_table.zig").Table;
const TicketKey = @import("certificate_table.zig").TicketKey;

const protocol_challenge = "acme-tls/1";
pub const protocol_http2 = "h2";
const name_bytes_max = 255;
/// The name of a certificate authority can take 4 bytes, and about 200 once it is parsed.
const authorities_expansion = 50;
/// A parsed certificate takes about 10 times its encoded size, and this much with many short names.
const certificate_expansion = 24;
/// Estimated state of a connection in BoringSSL, including a partly received record or QUIC's keys.
const library_bytes = 20 << 10;
/// The buffers that BoringSSL frees at the end of the handshake.
const handshake_bytes = 32 << 10;
const ticket_lifetime_s = 2 * std.time.s_per_hour;
/// A ticket contains the client's chain, and must fit into a ClientHello of at most 16 KiB.
const ticket_chain_bytes_max = 8 << 10;

/// Where an `SSL` refers to its `Handshake`. libngtcp2 uses index 0.
var data_index: c_int = -1;

/// The state of one connection that the callbacks use.
pub const Handshake = struct {
    /// The thread's current table, which can change between the steps of a handshake.
    credentials: *const *const Table,
    /// Whether the client requests an ACME TLS-ALPN challenge response instead of HTTP.
    is_challenge: bool = false,
    /// The estimate of BoringSSL's memory that is charged to the connection.
    charged_bytes: u64 = 0,
    /// Its part for the certificate authorities that the ClientHello lists.
    authorities_bytes: u64 = 0,

    /// Make `ssl` a server that uses this state, which must not move. Returns false if out of
    /// memory.
    pub fn attach(self: *Handshake, ssl: *c.SSL) bool {
        c.SSL_set_accept_state(ssl);
        c.SSL_set_shed_handshake_config(ssl, 1);
        return c.SSL_set_ex_data(ssl, data_index, self) == 1;
    }

    /// Update the estimate of BoringSSL's memory after a step of the handshake. The caller refunds
    /// `charged_bytes` when it frees `ssl`.
    pub fn charge(self: *Handshake, account: *MemoryAccount, ssl: *c.SSL, message_bytes: u64) void {
        account.refund(self.charged_bytes);
        // BoringSSL keeps parts of the client's messages, both as received and parsed.
        self.charged_bytes = library_bytes + 2 * message_bytes + self.authorities_bytes;
        self.charged_bytes += certificate_expansion * measureChainBytes(ssl);
        if (c.SSL_is_init_finished(ssl) != 1) self.charged_bytes += handshake_bytes;
        account.charge(self.charged_bytes);
    }
};

/// Create a context for clients' connections before any thread starts. Returns null if out of
/// memory.
pub fn createContext() ?*c.SSL_CTX {
    if (data_index < 0) data_index = c.SSL_get_ex_new_index(0, null, null, null, null);
    if (data_index < 0) return null;
    const context = ssl_operations.createContext(ssl_operations.aead_ciphers) orelse return null;
    c.SSL_CTX_set_select_certificate_cb(context, chooseCertificate);
    c.SSL_CTX_set_alpn_select_cb(context, chooseProtocol, null);
    _ = c.SSL_CTX_set_tlsext_ticket_key_cb(context, onTicketKey);
    // An HTTP/2 or HTTP/3 client needs only one connection. The default is two tickets.
    _ = c.SSL_CTX_set_num_tickets(context, 1);
    _ = c.SSL_CTX_set_timeout(context, ticket_lifetime_s);
    c.SSL_CTX_set_session_psk_dhe_timeout(context, ticket_lifetime_s);
    return context;
}

fn handshakeOf(ssl: ?*const c.SSL) *Handshake {
    return @ptrCast(@alignCast(c.SSL_get_ex_data(ssl, data_index).?));
}

// ---------------------------------------------------------------- ClientHello

/// Select the certificates and the client certificate policy for a ClientHello.
pub fn chooseCertificate(hello: [*c]const c.SSL_CLIENT_HELLO) callconv(.c) c_int {
    const ssl = hello.*.ssl.?;
    const handshake = handshakeOf(ssl);
    const credentials = handshake.credentials.*;
    const authorities = extensionOf(hello, c.TLSEXT_TYPE_certificate_authorities);
    handshake.authorities_bytes += authorities_expansion * authorities.len;
    var buffer: [name_bytes_max]u8 = undefined;
    const name = readName(extensionOf(hello, c.TLSEXT_TYPE_server_name), &buffer);
    var protocols = Protocols{
        .rest = listOf(extensionOf(hello, c.TLSEXT_TYPE_application_layer_protocol_negotiation)),
    };
    // A challenge skips client authentication, and exists only over TCP (RFC 8737 section 3).
    handshake.is_challenge = c.SSL_is_quic(ssl) == 0 and protocols.has(protocol_challenge);
    const found = if (handshake.is_challenge)
        credentials.findChallenge(name)
    else
        credentials.find(name);
    const is_ready = offer(ssl, found orelse return reject(ssl, c.SSL_AD_UNRECOGNIZED_NAME)) and
        (handshake.is_challenge or credentials.clients.apply(ssl));
    return if (is_ready) c.ssl_select_cert_success else reject(ssl, c.SSL_AD_INTERNAL_ERROR);
}

fn reject(ssl: *c.SSL, alert: u8) c_int {
    _ = c.SSL_send_fatal_alert(ssl, alert);
    return c.ssl_select_cert_error;
}

/// Add the certificates to a connection. BoringSSL uses the first one that the client supports, so
/// RSA, which is much slower, comes last.
fn offer(ssl: *c.SSL, choice: Choice) bool {
    var order = [_]?*Certificate{ choice.first, choice.other };
    if (choice.first.key_kind == c.EVP_PKEY_RSA) std.mem.reverse(?*Certificate, &order);
    for (order) |entry| {
        const certificate = entry orelse continue;
        if (c.SSL_add1_credential(ssl, certificate.open() orelse return false) != 1) return false;
    }
    return true;
}

fn extensionOf(hello: *const c.SSL_CLIENT_HELLO, kind: u16) []const u8 {
    var start: [*c]const u8 = undefined;
    var length: usize = 0;
    if (c.SSL_early_callback_ctx_extension_get(hello, kind, &start, &length) != 1) return "";
    return start[0..length];
}

/// Return the lowercase host name in a server_name extension (RFC 6066 section 3), or an empty
/// string.
fn readName(extension: []const u8, out: *[name_bytes_max]u8) []const u8 {
    // Length of the list, type 0 (host_name), length of the name.
    if (extension.len < 5 or extension[2] != 0) return "";
    const length = std.mem.readInt(u16, extension[3..5], .big);
    if (length > extension.len - 5 or length > out.len) return "";
    for (extension[5..][0..length], out[0..length]) |byte, *slot| slot.* = char_scan.lower(byte);
    return out[0..length];
}

// ---------------------------------------------------------------- ALPN (RFC 7301)

fn listOf(extension: []const u8) []const u8 {
    return if (extension.len < 2) "" else extension[2..];
}

/// An ALPN list of length-prefixed protocol names.
const Protocols = struct {
    rest: []const u8,

    fn next(self: *Protocols) ?[]const u8 {
        if (self.rest.len == 0 or self.rest.len - 1 < self.rest[0]) return null;
        const name = self.rest[1..][0..self.rest[0]];
        self.rest = self.rest[1 + name.len ..];
        return name;
    }

    fn has(self: Protocols, wanted: []const u8) bool {
        return self.find(wanted) != null;
    }

    fn find(self: Protocols, wanted: []const u8) ?[]const u8 {
        var all = self;
        while (all.next()) |one| {
            if (std.mem.eql(u8, one, wanted)) return one;
        }
        return null;
    }
};

/// Select the ALPN protocol. A client with no protocol in common is rejected, so that clients of
/// other services are not served by mistake (RFC 7301 section 3.2).
fn chooseProtocol(
    ssl: ?*c.SSL,
    out: [*c][*c]const u8,
    out_length: [*c]u8,
    list: [*c]const u8,
    length: c_uint,
    _: ?*anyopaque,
) callconv(.c) c_int {
    const offered = Protocols{ .rest = list[0..length] };
    const wanted: []const []const u8 = if (handshakeOf(ssl).is_challenge)
        &.{protocol_challenge}
    else if (c.SSL_is_quic(ssl) == 1)
        &.{"h3"}
    else
        &.{ protocol_http2, "http/1.1", "http/1.0" };
    for (wanted) |name| {
        if (offered.find(name)) |found| {
            out.* = found.ptr;
            out_length.* = @intCast(found.len);
            return c.SSL_TLSEXT_ERR_OK;
        }
    }
    return c.SSL_TLSEXT_ERR_ALERT_FATAL;
}

// ---------------------------------------------------------------- tickets

/// Set up encryption or decryption of a session ticket. Returns 1 on success, 2 to also reissue the
/// ticket, 0 for an unknown key (full handshake) or to issue no ticket, and -1 on error.
fn onTicketKey(
    ssl: ?*c.SSL,
    name: [*c]u8,
    iv: [*c]u8,
    cipher: ?*c.EVP_CIPHER_CTX,
    mac: ?*c.HMAC_CTX,
    is_new: c_int,
) callconv(.c) c_int {
    const keys = handshakeOf(ssl).credentials.*.ticket_keys;
    if (keys.len == 0) return 0;
    if (is_new != 0) {
        if (!mayIssueTicket(ssl)) return 0;
        name[0..keys[0].name.len].* = keys[0].name;
        if (c.RAND_bytes(iv, c.EVP_MAX_IV_LENGTH) != 1) return -1;
        const kind = c.EVP_aes_128_cbc();
        if (c.EVP_EncryptInit_ex(cipher, kind, null, &keys[0].cipher, iv) != 1) return -1;
        return if (authenticate(mac, &keys[0])) 1 else -1;
    }
    for (keys, 0..) |*key, index| {
        if (!std.mem.eql(u8, &key.name, name[0..key.name.len])) continue;
        if (!authenticate(mac, key)) return -1;
        if (c.EVP_DecryptInit_ex(cipher, c.EVP_aes_128_cbc(), null, &key.cipher, iv) != 1) {
            return -1;
        }
        return if (index == 0) 1 else 2;
    }
    return 0;
}

/// Whether the client's certificates, if any, fit into a ticket and outlast it. A resumption does
/// not verify them again, and issues the next ticket.
fn mayIssueTicket(ssl: ?*const c.SSL) bool {
    const chain = c.SSL_get_peer_full_cert_chain(ssl) orelse return true;
    const expiry_s: i64 = @intCast(sys.wallMicroseconds() / std.time.us_per_s + ticket_lifetime_s);
    for (0..c.sk_X509_num(chain)) |index| {
        const not_after = c.X509_get0_notAfter(c.sk_X509_value(chain, index));
        if (c.X509_cmp_time_posix(not_after, expiry_s) <= 0) return false;
    }
    return measureChainBytes(ssl) <= ticket_chain_bytes_max;
}

/// Return the encoded size of the client's certificates.
fn measureChainBytes(ssl: ?*const c.SSL) u64 {
    const chain = c.SSL_get0_peer_certificates(ssl);
    var bytes: u64 = 0;
    for (0..c.sk_CRYPTO_BUFFER_num(chain)) |index| {
        bytes += c.CRYPTO_BUFFER_len(c.sk_CRYPTO_BUFFER_value(chain, index));
    }
    return bytes;
}

fn authenticate(mac: ?*c.HMAC_CTX, key: *const TicketKey) bool {
    const secret = &key.authentication;
    return c.HMAC_Init_ex(mac, secret, secret.len, c.EVP_sha256(), null) == 1;
}

const testing = std.testing;

test "the server name is lowercased and never read out of bounds" {
    var out: [name_bytes_max]u8 = undefined;
    try testing.expectEqualStrings("a.example", readName("\x00\x0c\x00\x00\x09A.Example", &out));
    for ([_][]const u8{
        "",
        "\x00",
        "\x00\x0c\x00\x00",
        "\x00\x0c\x00\x00\x0aA.Example",
        "\x00\x04\x01\x00\x01a",
    }) |odd| {
        try testing.expectEqualStrings("", readName(odd, &out));
    }
}

test "extensions are parsed safely with every length byte and truncation" {
    var out: [name_bytes_max]u8 = undefined;
    for (0..256) |length| {
        var bytes: [520]u8 = @splat(@intCast(length));
        bytes[2..4].* = .{ 0, 0 };
        for (0..bytes.len) |end| {
            const expected = if (end >= 5 + length) length else 0;
            try testing.expectEqual(expected, readName(bytes[0..end], &out).len);
            try testing.expect(!(Protocols{ .rest = listOf(bytes[0..end]) }).has("h2"));
        }
    }
}

test "ALPN matches only complete protocol names" {
    const list = Protocols{ .rest = "\x02h2\x08http/1.1\x05abc" };
    try testing.expectEqualStrings("http/1.1", list.find("http/1.1").?);
    try testing.expect(list.has("h2"));
    for ([_][]const u8{ "h", "http/1.0", "abc", "" }) |other| try testing.expect(!list.has(other));
}
