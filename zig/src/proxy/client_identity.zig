//! Determines each request's client address, scheme and host.
//!
//! This is the only place that interprets Forwarded (RFC 7239), X-Forwarded-For, X-Forwarded-Proto
//! and, if enabled, X-Forwarded-Host. Cache keys, rules, logs and origin requests use the result.
//! An untrusted peer is itself the client, whatever headers it sends.
//!
//! Lists are read from right to left, and only across trusted addresses. Anything left of the first
//! untrusted address may be forged.

const std = @import("std");
const sys = @import("../sys.zig");
const char_scan = @import("../http/char_scan.zig");
const local_alias = @import("../net/local_alias.zig");
const remote_address = @import("../net/remote_address.zig");
const authority = @import("../http/authority.zig");
const Request = @import("../http/request_semantics.zig").Request;
const Scheme = @import("../http/request_semantics.zig").Scheme;
const Exchange = @import("exchange.zig").Exchange;
const LocalAlias = local_alias.Alias;
const Slab = @import("../slab/slab.zig").Slab;
const Table = @import("../rules/site_table.zig").Table;
const Address = remote_address.Address;
const NetworkSet = @import("../net/network_set.zig").NetworkSet;

/// Set the client address, scheme and authority. Call before looking up the site.
pub fn identify(
    sites: *const Table,
    slab: *const Slab,
    exchange: *Exchange,
    request: *Request,
) void {
    const networks = &sites.trusted;
    const peer = exchange.peer;
    request.scheme = peer.scheme;
    if (request.scheme == .https) authority.dropPort(&request.authority, ":443");
    const is_relayed = networks.contains(&peer.client.address);
    if (is_relayed or exchange.is_relayed) {
        // On a proxy's connection, each request may come from a different client.
        var address = peer.client.address;
        if (is_relayed) applyForwarded(networks, sites.trusts_forwarded_host, &address, request);
        exchange.client = .at(address, slab);
    }
    exchange.is_relayed = is_relayed;
    // Browsers send Sec-Fetch-Dest over TLS, where they would have negotiated HTTP/2.
    exchange.may_be_proxied = is_relayed or request.has(.proxy) or request.has(.cdn_loop) or
        (peer.protocol == .http1 and request.has(.sec_fetch_dest));
}

/// Give a request for a local host the public URL, if the same site serves both. Returns whether it
/// has done so.
///
/// Any client can send `Host: localhost`, so the alias must not get it past a protection. It never
/// changes a scheme that the site's rules test, such as the redirect that enforces client
/// certificates. The origin may test the scheme too, so a client on the internet gets no alias.
pub fn applyAlias(
    alias: *const LocalAlias,
    sites: *const Table,
    client: *const Address,
    request: *Request,
) bool {
    const local = request.authority.slice();
    if (!alias.covers(local) or sites.isObjectPath(local, request.target)) return false;
    // Through a container's published port, the host's own browser has a private address.
    if (!client.isLoopbackOrPrivate()) return false;
    const host = sites.findHost(local);
    if (host.owner != sites.findHost(alias.authority.slice()).owner) return false;
    if (request.scheme != alias.scheme and host.site.testsScheme()) return false;
    request.scheme = alias.scheme;
    request.authority = alias.authority;
    return true;
}

/// Whether a request appears to come directly from this host.
pub fn isLocal(exchange: *const Exchange, request: *const Request) bool {
    if (exchange.peer.is_node or exchange.is_relayed) return false;
    return isLocalClient(&exchange.client.address, request, exchange.has_local_alias);
}

/// A proxy on this host may add no header, but then its browsers request a public host name.
/// Through a container's published port, the host's own browser has a private address.
fn isLocalClient(client: *const Address, request: *const Request, has_local_alias: bool) bool {
    if (request.has(.proxy) or request.has(.cdn_loop)) return false;
    if (has_local_alias or local_alias.isLocal(request.authority.slice())) {
        return client.isLoopbackOrPrivate();
    }
    return sys.isLoopback(client.family, &client.bytes) and !request.has(.sec_fetch_dest);
}

fn applyForwarded(
    networks: *const NetworkSet,
    trusts_host: bool,
    client: *Address,
    request: *Request,
) void {
    var host: ?[]const u8 = null;
    var scheme: ?[]const u8 = null;
    // Proxies that write X-Forwarded-* pass a client's Forwarded through unchanged, so use it only
    // in their absence.
    if (hasXForwardedHeaders(request, trusts_host)) {
        var hops: usize = 0;
        var chain = List.of(request, "x-forwarded-for");
        while (networks.contains(client)) {
            client.* = Address.parse(chain.next() orelse break) orelse break;
            hops += 1;
        }
        scheme = nth(request, "x-forwarded-proto", hops);
        host = nth(request, "x-forwarded-host", hops);
    } else {
        var chain = List.of(request, "forwarded");
        while (networks.contains(client)) {
            const element = chain.next() orelse break;
            scheme = parameter(element, "proto") orelse scheme;
            host = parameter(element, "host") orelse host;
            client.* = Address.parse(parameter(element, "for") orelse break) orelse break;
        }
    }
    if (scheme) |name| request.scheme = schemeOf(name) orelse request.scheme;
    var named = authority.Authority{};
    // Most proxies pass on a client's X-Forwarded-Host, which would then select the site.
    if (host) |name| {
        if (trusts_host and authority.normalize(name, &named)) {
            request.authority = named;
        }
    }
    if (request.scheme == .https) authority.dropPort(&request.authority, ":443");
}

fn hasXForwardedHeaders(request: *const Request, trusts_host: bool) bool {
    return request.hasNamed("x-forwarded-for") or request.hasNamed("x-forwarded-proto") or
        (trusts_host and request.hasNamed("x-forwarded-host"));
}

/// Return the value written by the outermost trusted proxy, `hops` from the end. The list is
/// shorter if a proxy replaces the value instead of appending.
fn nth(request: *const Request, name: []const u8, hops: usize) ?[]const u8 {
    var list = List.of(request, name);
    var found: ?[]const u8 = null;
    for (0..@max(hops, 1)) |_| found = list.next() orelse break;
    return found;
}

fn schemeOf(name: []const u8) ?Scheme {
    for ([_][]const u8{ "https", "wss" }) |secure| {
        if (char_scan.equalsIgnoringCase(name, secure)) return .https;
    }
    for ([_][]const u8{ "http", "ws" }) |plain| {
        if (char_scan.equalsIgnoringCase(name, plain)) return .http;
    }
    return null;
}

/// Return a parameter of one Forwarded element, without quotes.
fn parameter(element: []const u8, name: []const u8) ?[]const u8 {
    var pairs = std.mem.splitScalar(u8, element, ';');
    while (pairs.next()) |pair| {
        const equals = std.mem.indexOfScalar(u8, pair, '=') orelse continue;
        if (!char_scan.equalsIgnoringCase(std.mem.trim(u8, pair[0..equals], " \t"), name)) continue;
        return std.mem.trim(u8, pair[equals + 1 ..], " \t\"");
    }
    return null;
}

/// Reverse iterator over the members of a list header, across all its lines.
const List = struct {
    request: *const Request,
    name: []const u8,
    /// Header lines not yet examined.
    lines_left: usize,
    rest: ?[]const u8 = null,

    fn of(request: *const Request, name: []const u8) List {
        return .{ .request = request, .name = name, .lines_left = request.head.headers.len };
    }

    fn next(self: *List) ?[]const u8 {
        const head = &self.request.head;
        while (self.rest == null) {
            if (self.lines_left == 0) return null;
            self.lines_left -= 1;
            const header = head.headers[self.lines_left];
            if (char_scan.equalsIgnoringCase(header.name(head.bytes), self.name)) {
                self.rest = header.value(head.bytes);
            }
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
    headers: []const u8,
    client: []const u8,
    scheme: Scheme = .http,
    host: []const u8 = "own.example",
    trusts_host: bool = true,
};

fn expectClient(networks: *const NetworkSet, case: Case) !void {
    const request_parser = @import("../http/request_parser.zig");
    var text: [1024]u8 = undefined;
    const bytes = try std.fmt.bufPrint(
        &text,
        "GET / HTTP/1.1\r\nHost: own.example\r\n{s}\r\n",
        .{case.headers},
    );
    var table: [16]request_parser.Header = undefined;
    var request = Request{};
    try testing.expect(request_parser.parse(bytes, .{}, &table, &request.head) == .complete);
    try testing.expectEqual(0, @import("../http/request_semantics.zig").interpret(&request));
    var client = Address.parse(case.peer).?;
    if (networks.contains(&client)) applyForwarded(networks, case.trusts_host, &client, &request);
    try testing.expectEqual(Address.parse(case.client).?, client);
    try testing.expectEqual(case.scheme, request.scheme);
    try testing.expectEqualStrings(case.host, request.authority.slice());
}

fn expectLocal(is_local: bool, client: []const u8, headers: []const u8) !void {
    const request_parser = @import("../http/request_parser.zig");
    var text: [1024]u8 = undefined;
    const bytes = try std.fmt.bufPrint(&text, "GET / HTTP/1.1\r\n{s}\r\n\r\n", .{headers});
    var table: [16]request_parser.Header = undefined;
    var request = Request{};
    try testing.expect(request_parser.parse(bytes, .{}, &table, &request.head) == .complete);
    try testing.expectEqual(0, @import("../http/request_semantics.zig").interpret(&request));
    const address = Address.parse(client).?;
    try testing.expectEqual(is_local, isLocalClient(&address, &request, false));
}

test "a client is local by its address, its host and the absence of a proxy" {
    const browser = "\r\nSec-Fetch-Dest: document";
    try expectLocal(true, "127.0.0.1", "Host: localhost:8080" ++ browser);
    try expectLocal(true, "172.17.0.1", "Host: localhost:8080" ++ browser);
    try expectLocal(true, "::1", "Host: own.example");
    try expectLocal(false, "127.0.0.1", "Host: own.example" ++ browser);
    try expectLocal(false, "127.0.0.1", "Host: localhost\r\nX-Forwarded-For: 192.0.2.1");
    try expectLocal(false, "172.17.0.1", "Host: own.example");
    try expectLocal(false, "192.0.2.1", "Host: localhost");
}

const proxy_headers =
    "X-Forwarded-For: 192.0.2.1\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: a.example\r\n";

const forwarding_cases = [_]Case{
    .{ .peer = "127.0.0.2", .headers = proxy_headers, .client = "127.0.0.2" },
    .{ .peer = "10.127.0.1", .headers = proxy_headers, .client = "10.127.0.1" },
    .{ .peer = "2001:db8::1", .headers = proxy_headers, .client = "2001:db8::1" },
    .{
        .peer = "2001:db8:8000::1",
        .headers = proxy_headers,
        .client = "192.0.2.1",
        .scheme = .https,
        .host = "a.example",
    },
    .{ .headers = proxy_headers, .client = "192.0.2.1", .scheme = .https, .host = "a.example" },
    .{ .headers = proxy_headers, .client = "192.0.2.1", .scheme = .https, .trusts_host = false },
    .{ .headers = "", .client = "127.0.0.1" },
    .{
        .headers = "X-Forwarded-For: 6.6.6.6, 192.0.2.1, 10.200.0.1\r\n",
        .client = "192.0.2.1",
    },
    .{
        .headers = "X-Forwarded-For: 6.6.6.6\r\nx-forwarded-for: 192.0.2.1:4711\r\n",
        .client = "192.0.2.1",
    },
    .{ .headers = "X-Forwarded-For: 10.200.0.2, 10.200.0.1\r\n", .client = "10.200.0.2" },
    .{ .headers = "X-Forwarded-For: 6.6.6.6, unknown\r\n", .client = "127.0.0.1" },
    .{ .headers = "X-Forwarded-For: [2001:db8::7]:1\r\n", .client = "2001:db8::7" },
    .{ .headers = "X-Forwarded-For: ::ffff:192.0.2.1\r\n", .client = "192.0.2.1" },
    // The client's value comes first, and the nearest proxy's last.
    .{ .headers = "X-Forwarded-Proto: https, http\r\n", .client = "127.0.0.1" },
    .{
        .headers = "X-Forwarded-Proto: WSS\r\nX-Forwarded-Host: A.example:443\r\n",
        .client = "127.0.0.1",
        .scheme = .https,
        .host = "a.example",
    },
    .{
        .headers = "X-Forwarded-Proto: gopher\r\nX-Forwarded-Host: a b\r\n",
        .client = "127.0.0.1",
    },
    // With two proxies, the outer one's value is second from the right.
    .{
        .headers = "X-Forwarded-For: 192.0.2.1, 10.200.0.1\r\n" ++
            "X-Forwarded-Proto: gopher, https, http\r\n",
        .client = "192.0.2.1",
        .scheme = .https,
    },
    .{
        .headers = "Forwarded: for=6.6.6.6;proto=http, For=\"[2001:db8::7]:1\"; " ++
            "Proto=https;host=\"a.example:443\"\r\n",
        .client = "2001:db8::7",
        .scheme = .https,
        .host = "a.example",
    },
    .{
        .headers = "Forwarded: for=192.0.2.1;proto=https, for=10.200.0.1;proto=http\r\n",
        .client = "192.0.2.1",
        .scheme = .https,
    },
    .{
        .headers = "Forwarded: for=_hidden;proto=https\r\n",
        .client = "127.0.0.1",
        .scheme = .https,
    },
    .{
        .headers = "Forwarded: for=6.6.6.6;proto=https\r\nX-Forwarded-For: 192.0.2.1\r\n",
        .client = "192.0.2.1",
    },
};

test "forwarded headers are read right to left across trusted proxies" {
    var arena = std.heap.ArenaAllocator.init(testing.allocator);
    defer arena.deinit();
    const networks = try NetworkSet.init(arena.allocator(), &.{
        &.{ 32, 127, 0, 0, 1 },
        &.{ 9, 10, 128, 0, 0 },
        &.{ 33, 0x20, 1, 0xd, 0xb8, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0 },
    });
    for (forwarding_cases) |case| try expectClient(&networks, case);
}
