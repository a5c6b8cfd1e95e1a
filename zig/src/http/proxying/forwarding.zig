//! The headers that a proxy adds and removes in both directions, and loop detection (RFC 9110
//! section 7.6, RFC 8586).
//!
//! A client's own claims about its identity and the requested URL are removed. An origin that
//! trusted them would let one client write into the cache of all.

const std = @import("std");
const header_classes = @import("header_classes.zig");
const hop_by_hop = @import("../hop_by_hop.zig");
const http_headers = @import("../headers.zig");
const char_scan = @import("../char_scan.zig");
const uri_reference = @import("../uri_reference.zig");
const Header = http_headers.Header;
const Headers = http_headers.Headers;
const Scratch = @import("../scratch.zig").Scratch;

/// A request that has passed more proxies is in a loop, whatever their names.
pub const hops_max = 64;
/// How often a request may pass one node. An application may relay it to another site on that node.
const passes_max = 4;
/// Far below the size at which this node or an origin rejects a header.
const ordinary_loop_bytes_max = 1024;
/// The name in Via, and the prefix of every node's name in CDN-Loop. The rest of that name is
/// random and is not sent to clients, so that they cannot forge a pass.
const pseudonym = "neurocache";
const name_digits_max = 16;
/// Name prefix of NeuroCache's own cookies, such as the dashboard's, which browsers send to every
/// port of the host (RFC 6265 section 8.5). They are never forwarded to an origin.
pub const own_cookie_prefix = "neurocache_";

/// Headers that list the proxies which a request has passed.
const traces = http_headers.staticNames(&.{ "cdn-loop", "via" });
/// Framing and 100-continue belong to the sender, and Host must agree with the cache key. The
/// surrogate capabilities of one client's proxies do not hold for all clients that get the
/// response.
const replaced =
    http_headers.staticNames(&.{ "content-length", "expect", "host", "surrogate-capability" });

/// This proxy, and the client of one request.
pub const Hop = struct {
    /// A host name or pseudonym.
    cdn_id: []const u8,
    client_address: []const u8,
    scheme: []const u8,
    /// The authority that the client requested.
    authority: []const u8,
    /// The Host for the origin, if it differs from `authority`.
    origin_host: ?[]const u8 = null,
    /// Whether the request came through a trusted proxy.
    is_relayed: bool = false,
    /// Whether that proxy is also trusted for mount paths such as X-Forwarded-Prefix.
    trusts_forwarded_host: bool = false,
    /// Whether the request cannot use the cache, so that its headers cannot poison it.
    is_uncached: bool = false,
};

/// Whether a client must not send this header, at least in a request that uses the cache.
pub fn isClientClaim(name: []const u8) bool {
    return header_classes.isInternal(name) or header_classes.isProxyHeader(name);
}

/// Whether the origin receives a different value of this header than the client sent, or none.
pub fn isRewritten(name: []const u8) bool {
    inline for (.{ traces, replaced, hop_by_hop.names, hop_by_hop.proxy_authentication }) |set| {
        if (set.has(name)) return true;
    }
    return char_scan.equalsIgnoringCase(name, "max-forwards") or isClientClaim(name);
}

/// Whether the request has passed this proxy too often, or too many others (RFC 8586 section 2).
pub fn isLoop(request: Headers, cdn_id: []const u8) bool {
    var count: usize = 0;
    var values = request.values("cdn-loop");
    while (values.next()) |value| count += 1 + std.mem.countScalar(u8, value, ',');
    return count > hops_max or countPasses(request, cdn_id) >= passes_max;
}

/// Return how often the request has passed this proxy.
pub fn countPasses(request: Headers, cdn_id: []const u8) usize {
    var count: usize = 0;
    var members = request.members("cdn-loop");
    while (members.next()) |member| {
        count += @intFromBool(std.ascii.eqlIgnoreCase(loopName(member), cdn_id));
    }
    return count;
}

/// Whether this header of an origin request is a CDN-Loop that is near a limit on any node. The
/// requests that the origin relays with it could be rejected, which would affect its response.
pub fn isNearLoopLimit(line: Header) bool {
    if (!char_scan.equalsIgnoringCase(line.name, "cdn-loop")) return false;
    if (line.value.len > ordinary_loop_bytes_max) return true;
    // Parameters and escapes count toward the limit in item_count_limits.zig.
    var delimiters: usize = 0;
    for (",;\\") |delimiter| delimiters += std.mem.countScalar(u8, line.value, delimiter);
    if (delimiters == 0) return false;
    if (delimiters >= hops_max / 2) return true;
    const request = Headers{ .lines = &.{line} };
    var members = request.members("cdn-loop");
    while (members.next()) |member| {
        if (std.ascii.startsWithIgnoreCase(member, pseudonym) and
            countPasses(request, loopName(member)) > passes_max / 2) return true;
    }
    return false;
}

/// Whether a member of CDN-Loop has the form of a node's name.
pub fn isNodeName(member: []const u8) bool {
    const digits = std.mem.cutPrefix(u8, member, pseudonym ++ "-") orelse return false;
    for (digits) |digit| {
        if (!std.ascii.isHex(digit)) return false;
    }
    return digits.len <= name_digits_max;
}

fn loopName(member: []const u8) []const u8 {
    return char_scan.trim(std.mem.sliceTo(member, ';'));
}

/// Return how many more proxies may forward the request, or null for any number (RFC 9110 section
/// 7.6.2).
pub fn maxForwards(request: Headers) ?u32 {
    return http_headers.parseSaturating(u32, request.single("max-forwards") orelse return null);
}

/// Return the request headers for the origin, without framing headers.
pub fn requestHeaders(scratch: *Scratch, request: Headers, hop: Hop) Scratch.Error!Headers {
    var kept = try withoutOwnCookies(scratch, try hop_by_hop.remove(scratch, request));
    kept = try kept.without(scratch, .{
        hop_by_hop.proxy_authentication,
        replaced,
        header_classes.always_written,
        Untrusted{ .hop = &hop },
    });
    if (maxForwards(kept)) |count| {
        kept = try kept.replace(scratch, .{
            .name = "Max-Forwards",
            .value = try scratch.print("{d}", .{count -| 1}),
        });
    }
    if (hop.is_relayed) kept = try overwriteProxyHeaders(scratch, kept, hop);

    var all = try Headers.extend(
        .{},
        scratch,
        &.{.{ .name = "Host", .value = hop.origin_host orelse hop.authority }},
    );
    all = try all.extend(scratch, (try kept.without(scratch, .{traces})).lines);
    // By default, nginx and IIS do not compress for a request with Via. The node therefore adds
    // none, and a client's must not affect a response that others get.
    if (hop.is_uncached) {
        const via = try kept.only(scratch, .{http_headers.staticNames(&.{"via"})});
        all = try all.extend(scratch, via.lines);
    }
    return all.extend(scratch, &.{
        .{ .name = "CDN-Loop", .value = try appendMember(scratch, kept, "cdn-loop", hop.cdn_id) },
        .{ .name = "X-Forwarded-For", .value = hop.client_address },
        .{ .name = "X-Forwarded-Host", .value = hop.authority },
        .{ .name = "X-Forwarded-Proto", .value = hop.scheme },
    });
}

/// The set of headers that the previous hop is not trusted to send.
const Untrusted = struct {
    hop: *const Hop,

    pub fn has(self: Untrusted, name: []const u8) bool {
        if (header_classes.isCommon(name)) return false;
        if (self.hop.is_uncached and header_classes.isKeptIfUncached(name)) return false;
        if (header_classes.isInternal(name) or
            (!self.hop.is_relayed and header_classes.isProxyHeader(name)))
        {
            return true;
        }
        return !self.hop.trusts_forwarded_host and header_classes.isMountHeader(name);
    }
};

/// Set the headers in which a trusted proxy describes the client to the values that this node
/// knows. A proxy relays a client's header of a name that it does not write, and the two cannot be
/// told apart.
fn overwriteProxyHeaders(scratch: *Scratch, headers: Headers, hop: Hop) Scratch.Error!Headers {
    const default_port = uri_reference.defaultPort(hop.scheme);
    const port = if (uri_reference.splitAuthority(hop.scheme, hop.authority)) |parts|
        parts[1]
    else
        default_port;
    var result = headers;
    inline for (.{
        .{ header_classes.addresses, hop.client_address },
        .{ header_classes.schemes, hop.scheme },
        .{
            header_classes.tls_switches,
            @as([]const u8, if (std.mem.eql(u8, hop.scheme, "https")) "on" else "off"),
        },
        .{ header_classes.ports, try scratch.print("{d}", .{port}) },
        .{ header_classes.hosts, hop.authority },
        .{
            http_headers.staticNames(&.{"cf-visitor"}),
            try scratch.concat(&.{ "{\"scheme\":\"", hop.scheme, "\"}" }),
        },
    }) |known| {
        for (known[0].keys()) |name| {
            if (result.has(name)) {
                result = try result.replace(scratch, .{ .name = name, .value = known[1] });
            }
        }
    }
    return result;
}

fn withoutOwnCookies(scratch: *Scratch, request: Headers) Scratch.Error!Headers {
    var lines = request.values("cookie");
    while (std.mem.indexOf(u8, lines.next() orelse return request, own_cookie_prefix) == null) {}
    var kept: std.ArrayList([]const u8) = .empty;
    lines = request.values("cookie");
    while (lines.next()) |line| {
        var parts = std.mem.splitScalar(u8, line, ';');
        while (parts.next()) |part| {
            if (!std.mem.startsWith(u8, char_scan.trim(part), own_cookie_prefix)) {
                try scratch.append(&kept, char_scan.trim(part));
            }
        }
    }
    if (kept.items.len == 0) {
        return request.without(scratch, .{http_headers.staticNames(&.{"cookie"})});
    }
    return request.replace(scratch, .{
        .name = "Cookie",
        .value = try scratch.join("; ", kept.items),
    });
}

/// Return the end-to-end headers of an origin's interim or final response. Alt-Svc is removed too:
/// it names ports of the origin, which are closed here or bypass the cache (RFC 7838 section 3).
pub fn withoutOriginHop(scratch: *Scratch, response: Headers) Scratch.Error!Headers {
    return (try hop_by_hop.remove(scratch, response)).without(
        scratch,
        .{http_headers.staticNames(&.{"alt-svc"})},
    );
}

/// Return the headers of an origin's final response for the client, with this proxy in Via.
pub fn responseHeaders(
    scratch: *Scratch,
    response: Headers,
    minor_version: u8,
) Scratch.Error!Headers {
    const kept = try withoutOriginHop(scratch, response);
    const others = try kept.without(scratch, .{http_headers.staticNames(&.{"via"})});
    return others.extend(scratch, &.{try viaLine(scratch, kept, minor_version)});
}

fn viaLine(
    scratch: *Scratch,
    headers: Headers,
    minor_version: u8,
) Scratch.Error!Header {
    return .{
        .name = "Via",
        .value = try appendMember(
            scratch,
            headers,
            "via",
            try scratch.print("1.{d} {s}", .{ minor_version, pseudonym }),
        ),
    };
}

/// Return the value of the list header `name` with `member` added at its end.
pub fn appendMember(
    scratch: *Scratch,
    headers: Headers,
    name: []const u8,
    member: []const u8,
) Scratch.Error![]const u8 {
    return try scratch.concat(&.{
        try headers.combined(scratch, name) orelse return member,
        ", ",
        member,
    });
}
