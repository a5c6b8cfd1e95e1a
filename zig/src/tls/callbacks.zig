//! What OpenSSL asks during a handshake: which certificate, which protocol, which ticket key.
//!
//! Owns: reading names and protocols out of a ClientHello, and the encryption of session tickets (RFC 5077
//! section 4). Never: bytes on the wire. All of it runs on the connection's thread, inside of a turn, so the table
//! that is in force may be looked at.

const std = @import("std");
const library = @import("openssl.zig");
const scan = @import("../http/scan.zig");
const Channel = @import("channel.zig").Channel;
const Choice = @import("credentials.zig").Choice;
const Clients = @import("client_auth.zig").Clients;
const TicketKey = @import("credentials.zig").TicketKey;

const protocol_challenge = "acme-tls/1";
pub const protocol_http2 = "h2";
const protocol_http1 = "http/1.1";
const name_bytes_max = 255;

pub fn install(context: *library.SSL_CTX) void {
    library.SSL_CTX_set_client_hello_cb(context, chooseCertificate, null);
    library.SSL_CTX_set_alpn_select_cb(context, chooseProtocol, null);
    _ = library.SSL_CTX_set_tlsext_ticket_key_evp_cb(context, keepTicket);
    _ = library.SSL_CTX_callback_ctrl(context, library.ctrl_set_status_callback, @ptrCast(&confirmStatus));
}

fn channelOf(ssl: *const library.SSL) *Channel {
    return @ptrCast(@alignCast(library.SSL_get_ex_data(ssl, 0).?));
}

// ---------------------------------------------------------------- ClientHello

fn chooseCertificate(ssl: *library.SSL, alert: *c_int, _: ?*anyopaque) callconv(.c) c_int {
    const channel = channelOf(ssl);
    const credentials = channel.desk.credentials;
    channel.desk.hello_count += 1;
    var buffer: [name_bytes_max]u8 = undefined;
    const name = readName(extensionOf(ssl, library.extension_server_name), &buffer);
    var protocols = Protocols{ .rest = listOf(extensionOf(ssl, library.extension_alpn)) };
    channel.is_challenge = protocols.has(protocol_challenge);
    const found = if (channel.is_challenge) credentials.findChallenge(name) else credentials.find(name);
    const choice = found orelse {
        alert.* = library.alert_unrecognized_name;
        return library.client_hello_error;
    };
    const is_offered = offer(ssl, choice);
    const is_asked = if (channel.is_challenge) Clients.excuse(ssl) else credentials.clients.ask(ssl);
    if (is_offered and is_asked) return library.client_hello_success;
    alert.* = library.alert_internal_error;
    return library.client_hello_error;
}

fn offer(ssl: *library.SSL, choice: Choice) bool {
    _ = library.SSL_set_SSL_CTX(ssl, choice.first.open() orelse return false);
    const other = choice.other orelse return true;
    return library.offerCertificateOf(ssl, other.open() orelse return false);
}

/// OpenSSL asks when it has chosen a certificate, and the client wants to know what the authority says of it.
fn confirmStatus(ssl: *library.SSL, _: ?*anyopaque) callconv(.c) c_int {
    const shown = library.SSL_get_certificate(ssl);
    for (channelOf(ssl).desk.credentials.certificates.all.items) |*one| {
        if (one.staple.len == 0) continue;
        if (library.SSL_CTX_get0_certificate(one.findContext() orelse continue) == shown) library.staple(ssl, one.staple);
    }
    return library.tlsext_ok;
}

fn extensionOf(ssl: *library.SSL, kind: c_uint) []const u8 {
    var start: [*]const u8 = undefined;
    var length: usize = 0;
    return if (library.SSL_client_hello_get0_ext(ssl, kind, &start, &length) == 1) start[0..length] else "";
}

/// The host name of a server_name extension (RFC 6066 section 3) in lower case; empty where there is none.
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

/// Names behind their lengths.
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

/// Only for clients that name protocols; who shares none with us is refused, so that no other service's client is
/// answered here by mistake (RFC 7301 section 3.2).
fn chooseProtocol(ssl: *library.SSL, out: *[*]const u8, out_length: *u8, list: [*]const u8, length: c_uint, _: ?*anyopaque) callconv(.c) c_int {
    const offered = Protocols{ .rest = list[0..length] };
    const wanted: []const []const u8 = if (channelOf(ssl).is_challenge)
        &.{protocol_challenge}
    else
        &.{ protocol_http2, protocol_http1 };
    for (wanted) |name| if (offered.find(name)) |found| {
        out.* = found.ptr;
        out_length.* = @intCast(found.len);
        return library.tlsext_ok;
    };
    return library.tlsext_alert_fatal;
}

// ---------------------------------------------------------------- tickets

/// 1: done; 2: done, and the client is to get a new ticket; 0: an unknown key, so a full handshake; -1: an error.
fn keepTicket(ssl: *library.SSL, name: *[16]u8, iv: *[16]u8, cipher: *library.EVP_CIPHER_CTX, mac: *library.EVP_MAC_CTX, is_new: c_int) callconv(.c) c_int {
    const keys = channelOf(ssl).desk.credentials.ticket_keys;
    if (keys.len == 0) return 0;
    if (is_new != 0) {
        name.* = keys[0].name;
        if (library.RAND_bytes(iv, iv.len) != 1) return -1;
        const kind = library.EVP_aes_128_cbc();
        if (library.EVP_EncryptInit_ex(cipher, kind, null, &keys[0].cipher, iv) != 1) return -1;
        return if (authenticate(mac, &keys[0])) 1 else -1;
    }
    for (keys, 0..) |*key, index| {
        if (!std.mem.eql(u8, &key.name, name)) continue;
        if (!authenticate(mac, key)) return -1;
        if (library.EVP_DecryptInit_ex(cipher, library.EVP_aes_128_cbc(), null, &key.cipher, iv) != 1) return -1;
        return if (index == 0) 1 else 2;
    }
    return 0;
}

fn authenticate(mac: *library.EVP_MAC_CTX, key: *const TicketKey) bool {
    const parameters = [_]library.OSSL_PARAM{
        .{ .key = "key", .data_type = library.OSSL_PARAM.octet_string, .data = &key.authentication, .data_size = key.authentication.len },
        .{ .key = "digest", .data_type = library.OSSL_PARAM.utf8_string, .data = "SHA256", .data_size = 6 },
        .{},
    };
    return library.EVP_MAC_CTX_set_params(mac, &parameters) == 1;
}

const testing = std.testing;

test "a host name is read in lower case, and nothing behind the end" {
    var out: [name_bytes_max]u8 = undefined;
    try testing.expectEqualStrings("a.example", readName("\x00\x0c\x00\x00\x09A.Example", &out));
    for ([_][]const u8{ "", "\x00", "\x00\x0c\x00\x00", "\x00\x0c\x00\x00\x0aA.Example", "\x00\x04\x01\x00\x01a" }) |odd| {
        try testing.expectEqualStrings("", readName(odd, &out));
    }
}

test "protocols are whole names" {
    const list = Protocols{ .rest = "\x02h2\x08http/1.1\x05abc" };
    try testing.expectEqualStrings("http/1.1", list.find("http/1.1").?);
    try testing.expect(list.has("h2"));
    for ([_][]const u8{ "h", "http/1.0", "abc", "" }) |other| try testing.expect(!list.has(other));
}
