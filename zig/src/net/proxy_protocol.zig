//! What a load balancer says of its client before the first request: the PROXY protocol, versions 1 and 2.
//!
//! Owns: the syntax of that header and its limits. Never: whom to believe (proxy/client_identity.zig), waiting.
//! Who is to send a header sends one: a connection without it, or with anything that is not in the
//! specification, is refused, because a guess would let clients write one themselves.
//!
//! Source: https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt

const std = @import("std");
const scan = @import("../http/scan.zig");
const sys = @import("../sys.zig");
const Address = @import("remote_address.zig").Address;

/// Longest first version, its line end included (section 2.1).
const text_bytes_max = 107;
const signature = "\r\n\r\n\x00\r\nQUIT\n";
const fixed_bytes = 16;
/// Of the second version: addresses take 36 bytes, certificates and cloud tags some hundreds.
const binary_bytes_max = 4096;
const tlv_ssl = 0x20;
const client_ssl = 1;

pub const Client = struct {
    address: Address,
    port: u16,
    /// It spoke TLS to the load balancer.
    is_secure: bool = false,
};

pub const Result = union(enum) {
    incomplete,
    malformed,
    /// `client` is null where the sender speaks for itself, as in health checks, or names nobody.
    complete: struct { length: usize, client: ?Client },
};

/// Looks for a header at the start of `bytes`.
pub fn parse(bytes: []const u8) Result {
    const known = @min(bytes.len, signature.len);
    if (std.mem.eql(u8, bytes[0..known], signature[0..known])) return parseBinary(bytes);
    return parseText(bytes);
}

fn parseText(bytes: []const u8) Result {
    const start = "PROXY ";
    const known = @min(bytes.len, start.len);
    if (!std.mem.eql(u8, bytes[0..known], start[0..known])) return .malformed;
    const seen = bytes[0..@min(bytes.len, text_bytes_max)];
    const end = std.mem.indexOf(u8, seen, "\r\n") orelse
        return if (bytes.len < text_bytes_max) .incomplete else .malformed;
    const line = seen[start.len..end];
    if (std.mem.eql(u8, line, "UNKNOWN") or std.mem.startsWith(u8, line, "UNKNOWN ")) {
        return .{ .complete = .{ .length = end + 2, .client = null } };
    }
    const client = parseWords(line) orelse return .malformed;
    return .{ .complete = .{ .length = end + 2, .client = client } };
}

/// "TCP4 192.0.2.1 198.51.100.1 56324 443", with one blank between the words.
fn parseWords(line: []const u8) ?Client {
    var words = std.mem.splitScalar(u8, line, ' ');
    const protocol = words.next() orelse return null;
    const is_old = std.mem.eql(u8, protocol, "TCP4");
    if (!is_old and !std.mem.eql(u8, protocol, "TCP6")) return null;
    const family: u8 = if (is_old) 4 else 6;
    const source = parseAddress(words.next() orelse return null, family) orelse return null;
    _ = parseAddress(words.next() orelse return null, family) orelse return null;
    const source_port = parsePort(words.next() orelse return null) orelse return null;
    _ = parsePort(words.next() orelse return null) orelse return null;
    if (words.next() != null) return null;
    return .{ .address = source, .port = source_port };
}

fn parseAddress(text: []const u8, family: u8) ?Address {
    if ((std.mem.indexOfScalar(u8, text, ':') != null) != (family == 6)) return null;
    var terminated: [46:0]u8 = undefined;
    if (text.len > terminated.len) return null;
    @memcpy(terminated[0..text.len], text);
    terminated[text.len] = 0;
    return .from(&(sys.Address.parse(terminated[0..text.len :0], 0) orelse return null));
}

fn parsePort(text: []const u8) ?u16 {
    if (text.len == 0 or text.len > 5 or (text.len > 1 and text[0] == '0')) return null;
    return std.math.cast(u16, scan.parseDecimal(text) orelse return null);
}

fn parseBinary(bytes: []const u8) Result {
    if (bytes.len < fixed_bytes) return .incomplete;
    const command = bytes[12];
    const protocol = bytes[13];
    const length = fixed_bytes + @as(usize, std.mem.readInt(u16, bytes[14..16], .big));
    // Version 2, and no other command, family or transport than the specification has.
    if (command >> 4 != 2 or command & 15 > 1 or protocol >> 4 > 3 or protocol & 15 > 2) return .malformed;
    if (length > binary_bytes_max) return .malformed;
    if (bytes.len < length) return .incomplete;
    if (command & 15 == 0) return .{ .complete = .{ .length = length, .client = null } };
    const body = bytes[fixed_bytes..length];
    const address_bytes: usize = switch (protocol >> 4) {
        1 => 4,
        2 => 16,
        else => return .{ .complete = .{ .length = length, .client = null } },
    };
    const tail = 2 * address_bytes + 4;
    if (body.len < tail) return .malformed;
    // Datagrams have no connection that could have been forwarded here.
    if (protocol & 15 != 1) return .{ .complete = .{ .length = length, .client = null } };
    return .{ .complete = .{ .length = length, .client = .{
        .address = .from(&sys.Address.of(body[0..address_bytes])),
        .port = std.mem.readInt(u16, body[2 * address_bytes ..][0..2], .big),
        .is_secure = saysSecure(body[tail..]) orelse return .malformed,
    } } };
}

/// Whether a TLV says that the client spoke TLS; all others are passed over. Null: one is longer than the header.
fn saysSecure(tlvs: []const u8) ?bool {
    var rest = tlvs;
    var is_secure = false;
    while (rest.len > 0) {
        if (rest.len < 3) return null;
        const length = std.mem.readInt(u16, rest[1..3], .big);
        if (rest.len < 3 + @as(usize, length)) return null;
        if (rest[0] == tlv_ssl and length > 0 and rest[3] & client_ssl != 0) is_secure = true;
        rest = rest[3 + @as(usize, length) ..];
    }
    return is_secure;
}

const testing = std.testing;

fn times(comptime byte: u8, comptime count: usize) [count]u8 {
    return @splat(byte);
}

fn expectPeer(header: []const u8, address: []const u8, port: u16, is_secure: bool) !void {
    var bytes: [512]u8 = undefined;
    @memcpy(bytes[0..header.len], header);
    const rest = "GET / HTTP/1.1\r\n";
    @memcpy(bytes[header.len..][0..rest.len], rest);
    for (0..header.len) |length| try testing.expectEqual(.incomplete, parse(bytes[0..length]));
    const found = parse(bytes[0 .. header.len + rest.len]).complete;
    try testing.expectEqual(header.len, found.length);
    if (address.len == 0) return testing.expectEqual(null, found.client);
    try testing.expectEqual(Client{ .address = Address.parse(address).?, .port = port, .is_secure = is_secure }, found.client.?);
}

test "a header is read once all of it is there, and no byte more" {
    const v4 = "\xc0\x00\x02\x01" ++ "\x7f\x00\x00\x01" ++ "\x12\x34" ++ "\x00\x50";
    const v6 = "\x20\x01\x0d\xb8" ++ times(0, 11) ++ "\x07" ++ times(0, 15) ++ "\x01" ++ "\x12\x34" ++ "\x01\xbb";
    const tls = "\x20\x00\x05" ++ "\x01\x00\x00\x00\x00";
    const name = "\x02\x00\x03a.b";
    try expectPeer("PROXY TCP4 192.0.2.1 127.0.0.1 4660 80\r\n", "192.0.2.1", 0x1234, false);
    try expectPeer("PROXY TCP6 2001:db8::7 ::1 65535 0\r\n", "2001:db8::7", 65535, false);
    try expectPeer("PROXY UNKNOWN\r\n", "", 0, false);
    try expectPeer("PROXY UNKNOWN ffff::1 ffff::1 65535 65535\r\n", "", 0, false);
    try expectPeer(signature ++ "\x21\x11\x00\x0c" ++ v4, "192.0.2.1", 0x1234, false);
    try expectPeer(signature ++ "\x21\x21\x00\x24" ++ v6, "2001:db8::7", 0x1234, false);
    try expectPeer(signature ++ "\x21\x11\x00\x1a" ++ v4 ++ name ++ tls, "192.0.2.1", 0x1234, true);
    // Health checks, and what has no address here: the sender stands for itself.
    try expectPeer(signature ++ "\x20\x00\x00\x00", "", 0, false);
    try expectPeer(signature ++ "\x20\x11\x00\x0c" ++ v4, "", 0, false);
    try expectPeer(signature ++ "\x21\x00\x00\x03abc", "", 0, false);
    try expectPeer(signature ++ "\x21\x12\x00\x0c" ++ v4, "", 0, false);
    try expectPeer(signature ++ "\x21\x31\x00\xd8" ++ times('/', 216), "", 0, false);
}

test "whatever the specification does not have is refused" {
    const v4 = "\xc0\x00\x02\x01" ++ "\x7f\x00\x00\x01" ++ "\x12\x34" ++ "\x00\x50";
    for ([_][]const u8{
        "GET / HTTP/1.1\r\n",
        "proxy TCP4 192.0.2.1 127.0.0.1 1 2\r\n",
        "PROXY TCP4 192.0.2.1 127.0.0.1 1\r\n",
        "PROXY TCP4 192.0.2.1 127.0.0.1 1 2 3\r\n",
        "PROXY TCP4  192.0.2.1 127.0.0.1 1 2\r\n",
        "PROXY TCP4 192.0.2.1 127.0.0.1 1 65536\r\n",
        "PROXY TCP4 192.0.2.1 127.0.0.1 01 2\r\n",
        "PROXY TCP4 192.0.2.1 127.0.0.1 +1 2\r\n",
        "PROXY TCP4 192.0.2.300 127.0.0.1 1 2\r\n",
        "PROXY TCP4 ::1 ::1 1 2\r\n",
        "PROXY TCP6 192.0.2.1 127.0.0.1 1 2\r\n",
        "PROXY UDP4 192.0.2.1 127.0.0.1 1 2\r\n",
        "PROXY UNKNOWNS\r\n",
        "PROXY UNKNOWN " ++ times('a', 93),
        signature ++ "\x11\x11\x00\x0c" ++ v4,
        signature ++ "\x22\x11\x00\x0c" ++ v4,
        signature ++ "\x21\x41\x00\x0c" ++ v4,
        signature ++ "\x21\x13\x00\x0c" ++ v4,
        signature ++ "\x21\x11\x00\x0b" ++ v4,
        signature ++ "\x21\x11\x0f\xf1",
        signature ++ "\x21\x11\x00\x0e" ++ v4 ++ "\x02\x00",
        signature ++ "\x21\x11\x00\x10" ++ v4 ++ "\x02\x00\x02a",
    }) |bytes| try testing.expectEqual(.malformed, parse(bytes));
}
