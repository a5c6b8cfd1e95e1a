//! Who asks, by which scheme and for which host: decided here for each request, and nowhere else.
//!
//! Owns: the networks of the proxies that the operator trusts, and what is believed of them (Forwarded,
//! RFC 7239; X-Forwarded-For, -Proto and -Host). Never: what follows from it: keys, rules, logs and origins
//! take it from here. Who is not trusted is the client itself, whatever it says of others.
//!
//! Lists are read from their end, which the last proxy wrote, and only over addresses that are trusted: what
//! stands before the first other one is a client's own invention.

const std = @import("std");
const scan = @import("../http/scan.zig");
const sys = @import("../sys.zig");
const authority_of = @import("../http/authority.zig");
const Request = @import("../http/request.zig").Request;
const Scheme = @import("../http/request.zig").Scheme;
const Connection = @import("../edge/connection.zig").Connection;
const Slab = @import("../slab/slab.zig").Slab;

pub const Address = struct {
    family: u8 = 4,
    bytes: [16]u8 = @splat(0),

    /// "192.0.2.7", "2001:db8::1" or "[2001:db8::1]", with or without a port; null for anything else.
    pub fn parse(text: []const u8) ?Address {
        var host = text;
        if (host.len > 0 and host[0] == '[') {
            host = host[1 .. std.mem.indexOfScalar(u8, host, ']') orelse return null];
        } else if (std.mem.count(u8, host, ":") == 1) {
            host = host[0..std.mem.indexOfScalar(u8, host, ':').?];
        }
        var terminated: [46:0]u8 = undefined;
        if (host.len == 0 or host.len > terminated.len) return null;
        @memcpy(terminated[0..host.len], host);
        terminated[host.len] = 0;
        return .from(&(sys.Address.parse(terminated[0..host.len :0], 0) orelse return null));
    }

    pub fn from(known: *const sys.Address) Address {
        var self = Address{};
        self.family = known.copyTo(&self.bytes);
        return self;
    }

    /// The low half of the keyed 128-bit hash is a client's name: of IPv6 that of its network (/64), in which
    /// one client has as many addresses as it likes.
    pub fn hash(self: *const Address, slab: *const Slab) u64 {
        return slab.hashKey(self.bytes[0..if (self.family == 6) 8 else 16]).lo;
    }

    /// What one client may have for himself, as a number; never 0. Of IPv6 that is up to a /48 (RFC 6177).
    pub fn network(self: *const Address) u64 {
        const length: usize = if (self.family == 6) 6 else 4;
        var number: u64 = self.family;
        for (self.bytes[0..length]) |byte| number = number << 8 | byte;
        return number;
    }
};

pub const Network = struct {
    family: u8,
    bits: u8,
    bytes: [16]u8 = @splat(0),

    /// From a byte with the length of the prefix and the address in network order.
    pub fn read(text: []const u8) ?Network {
        if (text.len != 5 and text.len != 17) return null;
        var self = Network{ .family = if (text.len == 5) 4 else 6, .bits = text[0] };
        if (self.bits > (text.len - 1) * 8) return null;
        @memcpy(self.bytes[0 .. text.len - 1], text[1..]);
        return self;
    }

    fn has(self: *const Network, address: *const Address) bool {
        if (self.family != address.family) return false;
        const whole = self.bits / 8;
        if (!std.mem.eql(u8, self.bytes[0..whole], address.bytes[0..whole])) return false;
        const rest: u3 = @intCast(self.bits % 8);
        if (rest == 0) return true;
        return (self.bytes[whole] ^ address.bytes[whole]) >> @intCast(8 - @as(u4, rest)) == 0;
    }
};

pub fn isTrusted(networks: []const Network, address: *const Address) bool {
    for (networks) |*network| if (network.has(address)) return true;
    return false;
}

/// Who is at the other end of a connection: its socket says so, or the PROXY protocol before its requests.
pub fn introduce(connection: *Connection, slab: *const Slab, peer: Address, port: u16, scheme: Scheme) void {
    connection.peer = peer;
    connection.peer_port = port;
    connection.peer_scheme = scheme;
    connection.client = peer;
    connection.client_hash = peer.hash(slab);
}

/// Fills in what `connection` and `request` say of the client. Before the first look at the request's site.
pub fn identify(networks: []const Network, slab: *const Slab, connection: *Connection, request: *Request) void {
    request.scheme = connection.peer_scheme;
    if (request.scheme == .https) authority_of.dropPort(&request.authority, ":443");
    const is_relayed = networks.len != 0 and isTrusted(networks, &connection.peer);
    if (is_relayed or connection.is_relayed) {
        // Each request behind a proxy may be another client's.
        connection.client = connection.peer;
        connection.client_kind = .unknown;
        if (is_relayed) believe(networks, connection, request);
        connection.client_hash = connection.client.hash(slab);
    }
    connection.is_relayed = is_relayed;
}

fn believe(networks: []const Network, connection: *Connection, request: *Request) void {
    const client = &connection.client;
    var host: ?[]const u8 = null;
    var scheme: ?[]const u8 = null;
    // Proxies that write X-Forwarded-* hand on a client's Forwarded as it came, so it counts only without them.
    if (hasOldFields(request)) {
        var hops: usize = 0;
        var chain = List.of(request, "x-forwarded-for");
        while (isTrusted(networks, client)) {
            client.* = Address.parse(chain.next() orelse break) orelse break;
            hops += 1;
        }
        scheme = nth(request, "x-forwarded-proto", hops);
        host = nth(request, "x-forwarded-host", hops);
    } else {
        var chain = List.of(request, "forwarded");
        while (isTrusted(networks, client)) {
            const element = chain.next() orelse break;
            scheme = parameter(element, "proto") orelse scheme;
            host = parameter(element, "host") orelse host;
            client.* = Address.parse(parameter(element, "for") orelse break) orelse break;
        }
    }
    if (scheme) |name| request.scheme = schemeOf(name) orelse request.scheme;
    var named = authority_of.Authority{};
    if (host) |name| if (authority_of.normalize(name, &named)) {
        request.authority = named;
    };
    if (request.scheme == .https) authority_of.dropPort(&request.authority, ":443");
}

fn hasOldFields(request: *const Request) bool {
    return request.hasNamed("x-forwarded-for") or request.hasNamed("x-forwarded-proto") or
        request.hasNamed("x-forwarded-host");
}

/// What the proxy wrote that the client spoke to: as many from the end as proxies are believed. A proxy that
/// replaces the value instead of adding to it leaves fewer.
fn nth(request: *const Request, name: []const u8, hops: usize) ?[]const u8 {
    var list = List.of(request, name);
    var found: ?[]const u8 = null;
    for (0..@max(hops, 1)) |_| found = list.next() orelse break;
    return found;
}

fn schemeOf(name: []const u8) ?Scheme {
    for ([_][]const u8{ "https", "wss" }) |secure| if (scan.equalsIgnoringCase(name, secure)) return .https;
    for ([_][]const u8{ "http", "ws" }) |plain| if (scan.equalsIgnoringCase(name, plain)) return .http;
    return null;
}

/// The value of a parameter of one element of Forwarded, without its quotes.
fn parameter(element: []const u8, name: []const u8) ?[]const u8 {
    var pairs = std.mem.splitScalar(u8, element, ';');
    while (pairs.next()) |pair| {
        const equals = std.mem.indexOfScalar(u8, pair, '=') orelse continue;
        if (!scan.equalsIgnoringCase(std.mem.trim(u8, pair[0..equals], " \t"), name)) continue;
        return std.mem.trim(u8, pair[equals + 1 ..], " \t\"");
    }
    return null;
}

/// The members of a list field, all its lines taken together, from the last to the first.
const List = struct {
    request: *const Request,
    name: []const u8,
    /// Lines that are not looked at yet.
    lines_left: usize,
    rest: ?[]const u8 = null,

    fn of(request: *const Request, name: []const u8) List {
        return .{ .request = request, .name = name, .lines_left = request.head.fields.len };
    }

    fn next(self: *List) ?[]const u8 {
        const head = &self.request.head;
        while (self.rest == null) {
            if (self.lines_left == 0) return null;
            self.lines_left -= 1;
            const field = head.fields[self.lines_left];
            if (scan.equalsIgnoringCase(field.name(head.bytes), self.name)) self.rest = field.value(head.bytes);
        }
        const text = self.rest.?;
        const comma = std.mem.lastIndexOfScalar(u8, text, ',');
        self.rest = if (comma) |at| text[0..at] else null;
        return std.mem.trim(u8, text[if (comma) |at| at + 1 else 0..], " \t");
    }
};

const testing = std.testing;

const Case = struct {
    peer: []const u8 = "127.0.0.1",
    fields: []const u8,
    client: []const u8,
    scheme: Scheme = .http,
    host: []const u8 = "own.example",
};

fn expectClient(networks: []const Network, case: Case) !void {
    const head_of = @import("../http/head.zig");
    var text: [1024]u8 = undefined;
    const bytes = try std.fmt.bufPrint(&text, "GET / HTTP/1.1\r\nHost: own.example\r\n{s}\r\n", .{case.fields});
    var table: [16]head_of.Field = undefined;
    var request = Request{};
    try testing.expect(head_of.parse(bytes, .{}, &table, &request.head) == .complete);
    try testing.expectEqual(0, @import("../http/request.zig").interpret(&request));
    var connection = Connection{ .peer = Address.parse(case.peer).? };
    connection.client = connection.peer;
    if (isTrusted(networks, &connection.peer)) believe(networks, &connection, &request);
    try testing.expectEqual(Address.parse(case.client).?, connection.client);
    try testing.expectEqual(case.scheme, request.scheme);
    try testing.expectEqualStrings(case.host, request.authority.slice());
}

test "only trusted proxies are believed, from right to left" {
    const networks = [_]Network{
        Network.read(&.{ 32, 127, 0, 0, 1 }).?,
        Network.read(&.{ 9, 10, 128, 0, 0 }).?,
        Network.read(&.{ 33, 0x20, 1, 0xd, 0xb8, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0 }).?,
    };
    const own = "X-Forwarded-For: 192.0.2.1\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: a.example\r\n";
    for ([_]Case{
        .{ .peer = "127.0.0.2", .fields = own, .client = "127.0.0.2" },
        .{ .peer = "10.127.0.1", .fields = own, .client = "10.127.0.1" },
        .{ .peer = "2001:db8::1", .fields = own, .client = "2001:db8::1" },
        .{ .peer = "2001:db8:8000::1", .fields = own, .client = "192.0.2.1", .scheme = .https, .host = "a.example" },
        .{ .fields = own, .client = "192.0.2.1", .scheme = .https, .host = "a.example" },
        .{ .fields = "", .client = "127.0.0.1" },
        .{ .fields = "X-Forwarded-For: 6.6.6.6, 192.0.2.1, 10.200.0.1\r\n", .client = "192.0.2.1" },
        .{ .fields = "X-Forwarded-For: 6.6.6.6\r\nx-forwarded-for: 192.0.2.1:4711\r\n", .client = "192.0.2.1" },
        .{ .fields = "X-Forwarded-For: 10.200.0.2, 10.200.0.1\r\n", .client = "10.200.0.2" },
        .{ .fields = "X-Forwarded-For: 6.6.6.6, unknown\r\n", .client = "127.0.0.1" },
        .{ .fields = "X-Forwarded-For: [2001:db8::7]:1\r\n", .client = "2001:db8::7" },
        .{ .fields = "X-Forwarded-For: ::ffff:192.0.2.1\r\n", .client = "192.0.2.1" },
        // The client's own word stands first, the nearest proxy's last.
        .{ .fields = "X-Forwarded-Proto: https, http\r\n", .client = "127.0.0.1" },
        .{ .fields = "X-Forwarded-Proto: WSS\r\nX-Forwarded-Host: A.example:443\r\n", .client = "127.0.0.1", .scheme = .https, .host = "a.example" },
        .{ .fields = "X-Forwarded-Proto: gopher\r\nX-Forwarded-Host: a b\r\n", .client = "127.0.0.1" },
        // Two proxies: what the outer one wrote is one further to the left.
        .{ .fields = "X-Forwarded-For: 192.0.2.1, 10.200.0.1\r\nX-Forwarded-Proto: gopher, https, http\r\n", .client = "192.0.2.1", .scheme = .https },
        .{ .fields = "Forwarded: for=6.6.6.6;proto=http, For=\"[2001:db8::7]:1\"; Proto=https;host=\"a.example:443\"\r\n", .client = "2001:db8::7", .scheme = .https, .host = "a.example" },
        .{ .fields = "Forwarded: for=192.0.2.1;proto=https, for=10.200.0.1;proto=http\r\n", .client = "192.0.2.1", .scheme = .https },
        .{ .fields = "Forwarded: for=_hidden;proto=https\r\n", .client = "127.0.0.1", .scheme = .https },
        .{ .fields = "Forwarded: for=6.6.6.6;proto=https\r\nX-Forwarded-For: 192.0.2.1\r\n", .client = "192.0.2.1" },
    }) |case| try expectClient(&networks, case);
    try testing.expectEqual(null, Network.read(&.{ 33, 127, 0, 0, 1 }));
    try testing.expectEqual(null, Network.read("127.0.0.1"));
}
