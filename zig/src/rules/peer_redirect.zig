//! Redirects of clients to the node that has a large object. `Rules.decide` in shared/cluster.zig
//! says when one is worthwhile; this file says when one is safe.
//!
//! 1. A node that would serve a redirected client states its public URL in its response to a peer
//!    (`isOffered`). The URL is therefore that of a running node that has the object.
//! 2. The peer sends its client there if the request would still work (`mayRedirect`). It appends
//!    `marker` to the query, and for a site also the requested host, which is part of the key.
//! 3. The node restores the host and the target (`restore`), and then applies all rules of the site
//!    as to any request. A request that has the marker is never redirected again.
//!
//! Source: docs/development/decisions/0111-peer-objects.md.

const std = @import("std");
const http_authority = @import("../http/authority.zig");
const http_headers = @import("../http/headers.zig");
const site_table = @import("site_table.zig");
const Authority = http_authority.Authority;
const Decision = @import("rule_table.zig").Decision;
const Request = @import("../http/request_semantics.zig").Request;
const Scheme = @import("../http/request_semantics.zig").Scheme;

/// Mirrored in neuro/endpoints/object_api.py.
pub const marker = "neurocache-redirected";
/// With the marker and a host, a longer target could exceed the limits of the client or the node.
const target_bytes_max = 4096;
/// A client would not send credentials to another host, a script could not read a response from
/// there, and a cache in front of this node would not follow the redirect.
const excluding_headers = http_headers.staticNames(&.{ "authorization", "origin", "cdn-loop" });

const Url = struct {
    scheme: Scheme,
    authority: Authority = .{},

    fn parse(text: []const u8) ?Url {
        const scheme, const rest = std.mem.cut(u8, text, "://") orelse return null;
        var self = Url{ .scheme = std.meta.stringToEnum(Scheme, scheme) orelse return null };
        if (!http_authority.normalize(rest, &self.authority)) return null;
        if (self.scheme == .https) http_authority.dropPort(&self.authority, ":443");
        return self;
    }
};

/// Whether this node serves the object of a peer's request under `public_url`.
pub fn isOffered(
    sites: *const site_table.Table,
    public_url: []const u8,
    request: *const Request,
) bool {
    const url = Url.parse(public_url) orelse return false;
    const public = url.authority.slice();
    if (request.is_object_api) return sites.isObjectPath(public, request.target);
    return mayServe(sites, public, request.authority.slice(), request.target);
}

/// Whether a target on the host `named` may be served under the host `public`.
fn mayServe(
    sites: *const site_table.Table,
    public: []const u8,
    named: []const u8,
    target: []const u8,
) bool {
    const host = sites.findHost(named);
    if (host.site.flags & site_table.Flag.redirects_downloads == 0) return false;
    if (sites.isObjectPath(named, target)) return false;
    // Under the name of another site, a page would have access to that site's cookies.
    const public_host = sites.findHost(public);
    return public_host.site.flags & site_table.Flag.unknown_host != 0 or
        (public_host.site == host.site and public_host.siteId() == host.siteId());
}

/// If a client has followed a site's redirect to `public_url`, restore the host and the target that
/// it requested first. Any other request is left as it is.
pub fn restore(sites: *const site_table.Table, public_url: []const u8, request: *Request) void {
    if (public_url.len == 0 or (request.method != .get and request.method != .head)) return;
    const query_at = std.mem.indexOfScalar(u8, request.target, '?') orelse return;
    const at = std.mem.lastIndexOfScalar(u8, request.target[query_at..], '&') orelse 0;
    const target, const parameter =
        .{ request.target[0 .. query_at + at], request.target[query_at + at + 1 ..] };
    const host = std.mem.cutPrefix(u8, parameter, marker ++ "=") orelse return;
    const url = Url.parse(public_url) orelse return;
    const public = url.authority.slice();
    var named = Authority{};
    if (!std.mem.eql(u8, request.authority.slice(), public) or
        !http_authority.normalize(host, &named))
    {
        return;
    }
    if (request.scheme == .https) http_authority.dropPort(&named, ":443");
    if (!mayServe(sites, public, named.slice(), target)) return;
    request.authority, request.target, request.was_redirected = .{ named, target, true };
}

/// The parts of a client's GET that decide whether it can be redirected.
pub const Client = struct {
    scheme: Scheme,
    authority: []const u8,
    target: []const u8,
    headers: []const http_headers.Header,
    has_session_cookie: bool,
    is_object_api: bool,
};

/// Whether a request would get the same response from the node at `public_url`, which may be empty.
pub fn mayRedirect(client: Client, public_url: []const u8) bool {
    const url = Url.parse(public_url) orelse return false;
    // The scheme is part of a site's cache key, and a client never loses TLS.
    if (url.scheme != client.scheme and !(client.is_object_api and url.scheme == .https)) {
        return false;
    }
    // The client has used this URL already, so it is that of a load balancer.
    if (std.mem.eql(u8, url.authority.slice(), client.authority)) return false;
    if (client.target.len > target_bytes_max or
        std.mem.indexOf(u8, client.target, marker) != null or
        std.mem.indexOfScalar(u8, client.target, '#') != null)
    {
        return false;
    }
    const headers = http_headers.Headers{ .lines = client.headers };
    const mode = headers.first("sec-fetch-mode") orelse "navigate";
    return !client.has_session_cookie and !headers.hasAny(excluding_headers) and
        (std.mem.eql(u8, mode, "navigate") or std.mem.eql(u8, mode, "no-cors"));
}

/// Whether a rule requires a credential, which may be valid only for the requested host or address.
pub fn isProtected(decision: *const Decision) bool {
    inline for (.{ .password, .signature, .challenge, .forward_auth }) |kind| {
        if (decision.hasAction(kind)) return true;
    }
    return false;
}

/// Return the parts of the URL to which a site's request is redirected.
pub fn locationParts(public_url: []const u8, request: *const Request) [5][]const u8 {
    const separator = if (std.mem.indexOfScalar(u8, request.target, '?') == null) "?" else "&";
    return .{ public_url, request.target, separator, marker ++ "=", request.authority.slice() };
}

test "a peer redirect is only for requests that work on another host, and never repeats" {
    const public_url = "https://node2.example:443";
    const plain = Client{
        .scheme = .https,
        .authority = "site.example",
        .target = "/file?a=1",
        .headers = &.{.{ .name = "Sec-Fetch-Mode", .value = "no-cors" }},
        .has_session_cookie = false,
        .is_object_api = false,
    };
    try std.testing.expect(mayRedirect(plain, public_url));
    for ([_][]const u8{ "", "http://node2.example", "https://site.example:443" }) |url| {
        try std.testing.expect(!mayRedirect(plain, url));
    }
    const Lines = []const http_headers.Header;
    inline for (.{
        .{ "scheme", .http },
        .{ "target", "/file?" ++ marker },
        .{ "target", "/file#" },
        .{ "has_session_cookie", true },
        .{ "headers", @as(Lines, &.{.{ .name = "Authorization", .value = "Basic YTpi" }}) },
        .{ "headers", @as(Lines, &.{.{ .name = "Sec-Fetch-Mode", .value = "cors" }}) },
    }) |change| {
        var client = plain;
        @field(client, change[0]) = change[1];
        try std.testing.expect(!mayRedirect(client, public_url));
    }
    var upload = plain;
    upload.is_object_api = true;
    try std.testing.expect(!mayRedirect(upload, "http://node2.example"));
    upload.scheme = .http;
    try std.testing.expect(mayRedirect(upload, public_url));
}
