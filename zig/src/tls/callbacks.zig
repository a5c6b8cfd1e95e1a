//! OpenSSL handshake callbacks: certificate selection (SNI), ALPN, OCSP stapling and session
//! tickets.
//!
//! Tickets are encrypted as in RFC 5077 section 4. The callbacks run within an event loop iteration
//! on the connection's thread, so they may read the current credentials table.

const std = @import("std");
const openssl = @import("openssl.zig");
const scan = @import("../http/char_scan.zig");
const Channel = @import("server_connection.zig").Channel;
const Choice = @import("certificate_table.zig").Choice;
const ClientAuth = @import("client_auth.zig").ClientAuth;
const TicketKey = @import("certificate_table.zig").TicketKey;

const protocol_challenge = "acme-tls/1";
pub const protocol_http2 = "h2";
const protocol_http1 = "http/1.1";
const name_bytes_max = 255;

pub fn install(context: *openssl.SSL_CTX) void {
    openssl.SSL_CTX_set_client_hello_cb(context, chooseCertificate, null);
    openssl.SSL_CTX_set_alpn_select_cb(context, chooseProtocol, null);
    _ = openssl.SSL_CTX_set_tlsext_ticket_key_evp_cb(context, onTicketKey);
    _ = openssl.SSL_CTX_callback_ctrl(context, openssl.ctrl_set_status_callback, @ptrCast(&stapleOcsp));
}

fn channelOf(ssl: *const openssl.SSL) *Channel {
    return @ptrCast(@alignCast(openssl.SSL_get_ex_data(ssl, 0).?));
}

// ---------------------------------------------------------------- ClientHello

fn chooseCertificate(ssl: *openssl.SSL, alert: *c_int, _: ?*anyopaque) callconv(.c) c_int {
    const channel = channelOf(ssl);
    const credentials = channel.thread_state.credentials;
    channel.thread_state.hello_count += 1;
    var buffer: [name_bytes_max]u8 = undefined;
    const name = readName(extensionOf(ssl, openssl.extension_server_name), &buffer);
    var protocols = Protocols{ .rest = listOf(extensionOf(ssl, openssl.extension_alpn)) };
    channel.is_challenge = protocols.has(protocol_challenge);
    const found = if (channel.is_challenge) credentials.findChallenge(name) else credentials.find(name);
    const choice = found orelse {
        alert.* = openssl.alert_unrecognized_name;
        return openssl.client_hello_error;
    };
    const is_offered = offer(ssl, choice);
    const is_auth_set = if (channel.is_challenge) ClientAuth.disable(ssl) else credentials.clients.apply(ssl);
    if (is_offered and is_auth_set) return openssl.client_hello_success;
    alert.* = openssl.alert_internal_error;
    return openssl.client_hello_error;
}

fn offer(ssl: *openssl.SSL, choice: Choice) bool {
    _ = openssl.SSL_set_SSL_CTX(ssl, choice.first.open() orelse return false);
    const other = choice.other orelse return true;
    return openssl.offerCertificateOf(ssl, other.open() orelse return false);
}

/// Staple the OCSP response of the chosen certificate. OpenSSL calls this if the client requests
/// it.
fn stapleOcsp(ssl: *openssl.SSL, _: ?*anyopaque) callconv(.c) c_int {
    const shown = openssl.SSL_get_certificate(ssl);
    for (channelOf(ssl).thread_state.credentials.certificates.all.items) |*one| {
        if (one.staple.len == 0) continue;
        if (openssl.SSL_CTX_get0_certificate(one.findContext() orelse continue) == shown) openssl.staple(ssl, one.staple);
    }
    return openssl.tlsext_ok;
}

fn extensionOf(ssl: *openssl.SSL, kind: c_uint) []const u8 {
    var start: [*]const u8 = undefined;
    var length: usize = 0;
    return if (openssl.SSL_client_hello_get0_ext(ssl, kind, &start, &length) == 1) start[0..length] else "";
}

/// Return the lowercase host name in a server_name extension (RFC 6066 section 3), or an empty
/// string.
fn readName(extension: []const u8, out: *[name_bytes_max]u8) []const u8 {
    // Length of the list, type 0 (host_name), length of the name.
    if (extension.len < 5 or extension[2] != 0) return "";
    const length = std.mem.readInt(u16, extension[3..5], .big);
    if (length > extension.len - 5 or length > out.len) return "";
    for (extension[5..][0..length], out[0..length]) |byte, *slot| slot.* = scan.lower(byte);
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
        defer self.rest = self.rest[1 + self.rest[0] ..];
        return self.rest[1..][0..self.rest[0]];
    }

    fn has(self: Protocols, wanted: []const u8) bool {
        return self.find(wanted) != null;
    }

    fn find(self: Protocols, wanted: []const u8) ?[]const u8 {
        var all = self;
        while (all.next()) |one| if (std.mem.eql(u8, one, wanted)) return one;
        return null;
    }
};

/// Select the ALPN protocol. A client with no protocol in common is rejected, so that clients of
/// other services are not served by mistake (RFC 7301 section 3.2).
fn chooseProtocol(ssl: *openssl.SSL, out: *[*]const u8, out_length: *u8, list: [*]const u8, length: c_uint, _: ?*anyopaque) callconv(.c) c_int {
    const offered = Protocols{ .rest = list[0..length] };
    const wanted: []const []const u8 = if (channelOf(ssl).is_challenge)
        &.{protocol_challenge}
    else
        &.{ protocol_http2, protocol_http1 };
    for (wanted) |name| if (offered.find(name)) |found| {
        out.* = found.ptr;
        out_length.* = @intCast(found.len);
        return openssl.tlsext_ok;
    };
    return openssl.tlsext_alert_fatal;
}

// ---------------------------------------------------------------- tickets

/// Set up encryption or decryption of a session ticket. Returns 1 on success, 2 to also reissue the
/// ticket, 0 for an unknown key (full handshake), and -1 on error.
fn onTicketKey(ssl: *openssl.SSL, name: *[16]u8, iv: *[16]u8, cipher: *openssl.EVP_CIPHER_CTX, mac: *openssl.EVP_MAC_CTX, is_new: c_int) callconv(.c) c_int {
    const keys = channelOf(ssl).thread_state.credentials.ticket_keys;
    if (keys.len == 0) return 0;
    if (is_new != 0) {
        name.* = keys[0].name;
        if (openssl.RAND_bytes(iv, iv.len) != 1) return -1;
        const kind = openssl.EVP_aes_128_cbc();
        if (openssl.EVP_EncryptInit_ex(cipher, kind, null, &keys[0].cipher, iv) != 1) return -1;
        return if (authenticate(mac, &keys[0])) 1 else -1;
    }
    for (keys, 0..) |*key, index| {
        if (!std.mem.eql(u8, &key.name, name)) continue;
        if (!authenticate(mac, key)) return -1;
        if (openssl.EVP_DecryptInit_ex(cipher, openssl.EVP_aes_128_cbc(), null, &key.cipher, iv) != 1) return -1;
        return if (index == 0) 1 else 2;
    }
    return 0;
}

fn authenticate(mac: *openssl.EVP_MAC_CTX, key: *const TicketKey) bool {
    const parameters = [_]openssl.OSSL_PARAM{
        .{ .key = "key", .data_type = openssl.OSSL_PARAM.octet_string, .data = &key.authentication, .data_size = key.authentication.len },
        .{ .key = "digest", .data_type = openssl.OSSL_PARAM.utf8_string, .data = "SHA256", .data_size = 6 },
        .{},
    };
    return openssl.EVP_MAC_CTX_set_params(mac, &parameters) == 1;
}

const testing = std.testing;

test "the server name is lowercased and never read out of bounds" {
    var out: [name_bytes_max]u8 = undefined;
    try testing.expectEqualStrings("a.example", readName("\x00\x0c\x00\x00\x09A.Example", &out));
    for ([_][]const u8{ "", "\x00", "\x00\x0c\x00\x00", "\x00\x0c\x00\x00\x0aA.Example", "\x00\x04\x01\x00\x01a" }) |odd| {
        try testing.expectEqualStrings("", readName(odd, &out));
    }
}

test "ALPN matches only complete protocol names" {
    const list = Protocols{ .rest = "\x02h2\x08http/1.1\x05abc" };
    try testing.expectEqualStrings("http/1.1", list.find("http/1.1").?);
    try testing.expect(list.has("h2"));
    for ([_][]const u8{ "h", "http/1.0", "abc", "" }) |other| try testing.expect(!list.has(other));
}
