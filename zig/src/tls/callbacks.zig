//! BoringSSL handshake callbacks: certificate selection (SNI), ALPN and session tickets.
//!
//! Tickets are encrypted as in RFC 5077 section 4. The callbacks run within an event loop iteration
//! on the connection's thread, so they may read the current credentials table.

const std = @import("std");
const c = @import("c");
const char_scan = @import("../http/char_scan.zig");
const Certificate = @import("certificate_table.zig").Certificate;
const Channel = @import("server_connection.zig").Channel;
const Choice = @import("certificate_table.zig").Choice;
const TicketKey = @import("certificate_table.zig").TicketKey;

const protocol_challenge = "acme-tls/1";
pub const protocol_http2 = "h2";
const name_bytes_max = 255;
/// The name of a certificate authority can take 4 bytes, and about 200 once it is parsed.
const authorities_expansion = 50;

pub fn install(context: *c.SSL_CTX) void {
    c.SSL_CTX_set_select_certificate_cb(context, chooseCertificate);
    c.SSL_CTX_set_alpn_select_cb(context, chooseProtocol, null);
    _ = c.SSL_CTX_set_tlsext_ticket_key_cb(context, onTicketKey);
}

fn channelOf(ssl: ?*const c.SSL) *Channel {
    return @ptrCast(@alignCast(c.SSL_get_ex_data(ssl, 0).?));
}

// ---------------------------------------------------------------- ClientHello

fn chooseCertificate(hello: [*c]const c.SSL_CLIENT_HELLO) callconv(.c) c_int {
    const ssl = hello.*.ssl.?;
    const channel = channelOf(ssl);
    const credentials = channel.thread_state.credentials;
    const authorities = extensionOf(hello, c.TLSEXT_TYPE_certificate_authorities);
    channel.authorities_bytes += authorities_expansion * authorities.len;
    var buffer: [name_bytes_max]u8 = undefined;
    const name = readName(extensionOf(hello, c.TLSEXT_TYPE_server_name), &buffer);
    var protocols = Protocols{
        .rest = listOf(extensionOf(hello, c.TLSEXT_TYPE_application_layer_protocol_negotiation)),
    };
    channel.is_challenge = protocols.has(protocol_challenge);
    const found = if (channel.is_challenge)
        credentials.findChallenge(name)
    else
        credentials.find(name);
    const is_ready = offer(ssl, found orelse return reject(ssl, c.SSL_AD_UNRECOGNIZED_NAME)) and
        (channel.is_challenge or credentials.clients.apply(ssl));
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
    const wanted: []const []const u8 = if (channelOf(ssl).is_challenge)
        &.{protocol_challenge}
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
/// ticket, 0 for an unknown key (full handshake), and -1 on error.
fn onTicketKey(
    ssl: ?*c.SSL,
    name: [*c]u8,
    iv: [*c]u8,
    cipher: ?*c.EVP_CIPHER_CTX,
    mac: ?*c.HMAC_CTX,
    is_new: c_int,
) callconv(.c) c_int {
    const keys = channelOf(ssl).thread_state.credentials.ticket_keys;
    if (keys.len == 0) return 0;
    if (is_new != 0) {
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
