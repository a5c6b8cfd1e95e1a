//! Parser for the PROXY protocol header, versions 1 and 2, in which a load balancer names its
//! client.
//!
//! A peer that is configured to send the header must send a valid one. Anything else is rejected,
//! because guessing would let clients forge it. Trust in forwarded addresses is handled in
//! proxy/client_identity.zig.
//!
//! Source: https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt

const std = @import("std");
const char_scan = @import("../http/char_scan.zig");
const sys = @import("../sys.zig");
const Address = @import("remote_address.zig").Address;

/// Longest version 1 header, including its CRLF (section 2.1).
const text_bytes_max = 107;
const signature = "\r\n\r\n\x00\r\nQUIT\n";
const fixed_bytes = 16;
/// Longest version 2 header. Addresses take 36 bytes, and certificate and cloud TLVs a few hundred.
const binary_bytes_max = 4096;
const tlv_ssl = 0x20;
const client_ssl = 1;

pub const Client = struct {
    address: Address,
    port: u16,
    /// Whether the client connected to the load balancer with TLS.
    is_secure: bool = false,
};

pub const Result = union(enum) {
    incomplete,
    malformed,
    /// `client` is null if the header names no client, as in health checks.
    complete: struct { length: usize, client: ?Client },
};

/// Parse the header at the start of `bytes`.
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
    const client = parseTextLine(line) orelse return .malformed;
    return .{ .complete = .{ .length = end + 2, .client = client } };
}

/// Parse a line such as "TCP4 192.0.2.1 198.51.100.1 56324 443", separated by single spaces.
fn parseTextLine(line: []const u8) ?Client {
    var tokens = std.mem.splitScalar(u8, line, ' ');
    const protocol = tokens.next() orelse return null;
    const is_ipv4 = std.mem.eql(u8, protocol, "TCP4");
    if (!is_ipv4 and !std.mem.eql(u8, protocol, "TCP6")) return null;
    const family: u8 = if (is_ipv4) 4 else 6;
    const source = parseAddress(tokens.next() orelse return null, family) orelse return null;
    _ = parseAddress(tokens.next() orelse return null, family) orelse return null;
    const source_port = parsePort(tokens.next() orelse return null) orelse return null;
    _ = parsePort(tokens.next() orelse return null) orelse return null;
    if (tokens.next() != null) return null;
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
    return std.math.cast(u16, char_scan.parseDecimal(text) orelse return null);
}

fn parseBinary(bytes: []const u8) Result {
    if (bytes.len < fixed_bytes) return .incomplete;
    const command = bytes[12];
    const protocol = bytes[13];
    const length = fixed_bytes + @as(usize, std.mem.readInt(u16, bytes[14..16], .big));
    // Require version 2 and a command, family and transport that the specification defines.
    if (command >> 4 != 2 or command & 15 > 1 or protocol >> 4 > 3 or protocol & 15 > 2) {
        return .malformed;
    }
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
    // Only a stream transport can have been forwarded to this connection.
    if (protocol & 15 != 1) return .{ .complete = .{ .length = length, .client = null } };
    return .{ .complete = .{ .length = length, .client = .{
        .address = .from(&sys.Address.of(body[0..address_bytes])),
        .port = std.mem.readInt(u16, body[2 * address_bytes ..][0..2], .big),
        .is_secure = hasTlsTlv(body[tail..]) orelse return .malformed,
    } } };
}

/// Whether a TLV reports that the client used TLS. Other TLVs are skipped. Returns null if one is
/// truncated.
fn hasTlsTlv(tlvs: []const u8) ?bool {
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
    try testing.expectEqual(
        Client{ .address = Address.parse(address).?, .port = port, .is_secure = is_secure },
        found.client.?,
    );
}

test "a header is parsed only when complete, and consumes no extra bytes" {
    const v4 = "\xc0\x00\x02\x01" ++ "\x7f\x00\x00\x01" ++ "\x12\x34" ++ "\x00\x50";
    const v6 = "\x20\x01\x0d\xb8" ++ times(0, 11) ++ "\x07" ++ times(0, 15) ++ "\x01" ++
        "\x12\x34" ++ "\x01\xbb";
    const tls = "\x20\x00\x05" ++ "\x01\x00\x00\x00\x00";
    const name = "\x02\x00\x03a.b";
    try expectPeer("PROXY TCP4 192.0.2.1 127.0.0.1 4660 80\r\n", "192.0.2.1", 0x1234, false);
    try expectPeer("PROXY TCP6 2001:db8::7 ::1 65535 0\r\n", "2001:db8::7", 65535, false);
    try expectPeer("PROXY UNKNOWN\r\n", "", 0, false);
    try expectPeer("PROXY UNKNOWN ffff::1 ffff::1 65535 65535\r\n", "", 0, false);
    try expectPeer(signature ++ "\x21\x11\x00\x0c" ++ v4, "192.0.2.1", 0x1234, false);
    try expectPeer(signature ++ "\x21\x21\x00\x24" ++ v6, "2001:db8::7", 0x1234, false);
    try expectPeer(signature ++ "\x21\x11\x00\x1a" ++ v4 ++ name ++ tls, "192.0.2.1", 0x1234, true);
    // Health checks and unsupported address types name no client.
    try expectPeer(signature ++ "\x20\x00\x00\x00", "", 0, false);
    try expectPeer(signature ++ "\x20\x11\x00\x0c" ++ v4, "", 0, false);
    try expectPeer(signature ++ "\x21\x00\x00\x03abc", "", 0, false);
    try expectPeer(signature ++ "\x21\x12\x00\x0c" ++ v4, "", 0, false);
    try expectPeer(signature ++ "\x21\x31\x00\xd8" ++ times('/', 216), "", 0, false);
}

test "headers that violate the specification are rejected" {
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
    }) |bytes| {
        try testing.expectEqual(.malformed, parse(bytes));
    }
}
