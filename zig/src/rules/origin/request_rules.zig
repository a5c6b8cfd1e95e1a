//! Applies a site's rules to a request on its way to an origin. response_rules.zig handles the way
//! back.
//!
//! `prepare` turns a client's request into the one that the caching rules see. After they have
//! added or removed preconditions and ranges, `target` and `headers` give the request for the
//! origin.
//!
//! Every function in this directory is pure, like those in http/caching. Results point into the
//! `Scratch`, the arguments and the site table. Python calls them through
//! interface/site_functions.zig.

const std = @import("std");
const anonymity = @import("anonymity.zig");
const cache_key = @import("../cache_key.zig");
const header_classes = @import("../../http/proxying/header_classes.zig");
const content_coding = @import("content_coding.zig");
const forwarding = @import("../../http/proxying/forwarding.zig");
const http_headers = @import("../../http/headers.zig");
const implicit_vary = @import("../implicit_vary.zig");
const reuse = @import("../../http/caching/reuse.zig");
const signed_url = @import("../access/signed_url.zig");
const types = @import("../../http/caching/types.zig");
const vary = @import("../../http/caching/vary.zig");
const wildcard = @import("../wildcard.zig");
const Decision = @import("../rule_table.zig").Decision;
const Headers = http_headers.Headers;
const Names = vary.Names;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Site = @import("../site_table.zig").Site;

/// Source: W3C Note "Edge Architecture Specification" 1.0, section 2.2.
const surrogate_capability = "NeuroCache=\"Surrogate/1.0\"";

/// A request as the cache looks it up.
pub const CacheRequest = struct {
    method: []const u8,
    /// Its `uri` is the primary cache key.
    message: types.Request,
    /// The headers that might affect the response. Unless they all select its variant, it is not
    /// shared.
    unkeyed: Names,
    /// Whether the origin gets no client's address, so that a rule may override `private`.
    has_anonymous_address: bool = false,
    /// Whether a rule may store the response; see anonymity.zig. `message` then lacks the ignored
    /// cookies, which select no variant.
    may_share_by_rule: bool = false,
    /// The client's Cookie header if `message` lacks a part of it, and otherwise empty.
    all_cookies: []const u8 = "",
    /// Whether it has a header such as X-HTTP-Method-Override, which makes a miss a bypass.
    has_uncacheable_header: bool = false,

    /// Whether it has no credentials, no session and no unknown header.
    pub fn isImpersonal(self: CacheRequest) bool {
        return !self.message.isPersonal() and self.unkeyed.len == 0;
    }
};

/// Return a client's request with the headers by which the origin can select a response.
pub fn prepare(
    scratch: *Scratch,
    site: *const Site,
    decision: *const Decision,
    method: []const u8,
    key: []const u8,
    client_headers: Headers,
    hop: forwarding.Hop,
) Scratch.Error!CacheRequest {
    var own = hop;
    const has_uncacheable_header = hasUncacheableHeader(client_headers, hop);
    own.is_uncached = hop.is_uncached or decision.bypasses_cache or has_uncacheable_header or
        reuse.findBypassReason(method, client_headers, false) != null;
    const forwarded = try forwarding.requestHeaders(scratch, client_headers, own);
    var visible = try site.key.withDerivedHeaders(scratch, forwarded);
    if (!own.is_uncached) visible = try content_coding.negotiate(scratch, method, visible);
    if (site.codings.len > 0) visible = try content_coding.markNoTransform(scratch, visible);
    if (!own.is_uncached) visible = try content_coding.reduceOffer(scratch, visible, site.codings);
    var edits = decision.actions(.request_headers, null);
    while (edits.next()) |edit| {
        const negotiated: Names = if (site.codings.len > 0) &.{vary.accept_encoding} else &.{};
        visible = try edit.hide(
            scratch,
            visible,
            hop.client_address,
            try .init(scratch, &.{ site.key.selecting_names, negotiated }),
        );
    }
    // Range is defined only for GET (RFC 9110 section 14.2), but many origins also apply it to
    // HEAD.
    if (!own.is_uncached and std.mem.eql(u8, method, "HEAD")) {
        visible = try visible.without(
            scratch,
            .{http_headers.staticNames(&.{ "range", "if-range" })},
        );
    }
    if (!own.is_uncached and hasImplicitVary(key)) {
        const sent = try vary.normalize(scratch, "accept", visible) orelse "";
        if (implicit_vary.feedReaderAccept(sent)) |accept| {
            visible = try visible.replace(scratch, .{ .name = "Accept", .value = accept });
        }
    }
    const may_share_by_rule = !own.is_uncached and
        anonymity.mayShareByRule(site, decision, visible);
    var all_cookies: []const u8 = "";
    if (may_share_by_rule) {
        if (try anonymity.withoutIgnoredCookies(scratch, site, visible)) |filtered| {
            const lines = try http_headers.collect(scratch, visible.values("cookie"));
            all_cookies = try scratch.join("; ", lines);
            visible = filtered;
        }
    }
    const is_for_bucket = isRoutedTo(site.origin.bucket_routes, decision);
    return .{
        .method = method,
        .message = .{
            .uri = key,
            .headers = visible,
            .has_session_cookie = hasSession(site, visible) and !is_for_bucket,
            .has_implicit_vary = hasImplicitVary(key),
            .exemption = decision.exemption,
        },
        .unkeyed = try findUnkeyed(scratch, site, decision, key, visible),
        .may_share_by_rule = may_share_by_rule and !isRoutedTo(site.origin.file_routes, decision),
        .all_cookies = all_cookies,
        .has_uncacheable_header = has_uncacheable_header,
    };
}

/// Whether a client has sent a header that the origin may need, but that must not reach a request
/// whose response is stored.
fn hasUncacheableHeader(request: Headers, hop: forwarding.Hop) bool {
    for (request.lines) |line| {
        if (header_classes.isCommon(line.name)) continue;
        if (!header_classes.isKeptIfUncached(line.name)) continue;
        if (!hop.is_relayed or !header_classes.isProxyHeader(line.name)) return true;
    }
    return false;
}

/// Whether the request has a session cookie or an HTTP message signature (RFC 9421), which can
/// identify a user in the same way. Crawlers and ActivityPub servers also sign their requests for
/// public content, so a signature does not prevent sharing a response with an explicit lifetime.
fn hasSession(site: *const Site, request: Headers) bool {
    if (request.has("signature") and
        !wildcard.matchesAny(site.origin.ignored_headers, .exact, "signature"))
    {
        return true;
    }
    return !site.cookies.areAllAmong(request);
}

fn isRoutedTo(routes: []const u32, decision: *const Decision) bool {
    for (routes) |index| {
        if (index == routeIndex(decision)) return true;
    }
    return false;
}

/// Return the headers of a GET with those that the cache key derives, and the negotiated codings.
pub fn select(scratch: *Scratch, site: *const Site, request: Headers) Scratch.Error!Headers {
    const derived = try site.key.withDerivedHeaders(scratch, request);
    const negotiated = try content_coding.negotiate(scratch, "GET", derived);
    return content_coding.reduceOffer(scratch, negotiated, site.codings);
}

/// Return the request headers that neither the built-in list nor the site ignores.
pub fn findUnkeyed(
    scratch: *Scratch,
    site: *const Site,
    decision: *const Decision,
    key: []const u8,
    request: Headers,
) Scratch.Error!Names {
    var found: std.ArrayList([]const u8) = .empty;
    for (request.lines) |line| {
        if (!header_classes.mayAffectResponse(line.name, request) and
            !forwarding.isNearLoopLimit(line)) continue;
        const name = try scratch.lower(line.name);
        if (!isIgnoredBySite(site, decision, key, name)) try scratch.append(&found, name);
    }
    return (try http_headers.NameSet.init(scratch, &.{found.items})).names;
}

/// Return the unkeyed headers of a request, and their companions (header_classes.zig). An origin
/// that has not declared its response cacheable may use any of them without sending Vary.
pub fn findUnknown(
    scratch: *Scratch,
    site: *const Site,
    decision: *const Decision,
    request: CacheRequest,
) Scratch.Error!Names {
    var companions: std.ArrayList([]const u8) = .empty;
    for (request.message.headers.lines) |line| {
        if (header_classes.findPrincipal(line.name) == null) continue;
        const name = try scratch.lower(line.name);
        if (!isIgnoredBySite(site, decision, request.message.uri, name)) {
            try scratch.append(&companions, name);
        }
    }
    return (try http_headers.NameSet.init(scratch, &.{ request.unkeyed, companions.items })).names;
}

/// Return the unkeyed headers that select neither `response` nor its stored version. If there are
/// any, the response is not shared.
pub fn findUnselecting(
    scratch: *Scratch,
    request: CacheRequest,
    policy: *const types.Policy,
    response: Headers,
    stored_names: Names,
) Scratch.Error!Names {
    if (request.unkeyed.len == 0) return &.{};
    const is_implicit = request.message.has_implicit_vary;
    const names = try vary.selectingNames(scratch, response, is_implicit, policy);
    const selecting = try http_headers.NameSet.init(scratch, &.{ names, stored_names });
    var others: std.ArrayList([]const u8) = .empty;
    for (request.unkeyed) |name| {
        if (!selecting.has(name)) try scratch.append(&others, name);
    }
    return others.items;
}

fn isIgnoredBySite(
    site: *const Site,
    decision: *const Decision,
    key: []const u8,
    name: []const u8,
) bool {
    if (wildcard.matchesAny(site.origin.ignored_headers, .exact, name)) return true;
    var edits = decision.actions(.request_headers, null);
    while (edits.next()) |edit| {
        if (edit.setsClientAddress(name)) return true;
    }
    // The router of Next.js sends this header to data URLs. On other URLs it removes Location from
    // redirects, which must then not be shared (CVE-2026-44572).
    return std.mem.eql(u8, name, "x-nextjs-data") and
        std.mem.indexOf(u8, std.mem.sliceTo(key, '?'), "/_next/data/") != null;
}

fn hasImplicitVary(key: []const u8) bool {
    return std.mem.endsWith(u8, key, implicit_vary.key_suffix);
}

// -- Request collapsing.

/// Return the key that requests share if they may wait for the same response. Requests with a
/// session cookie wait only for each other, because a response for anonymous clients may not be for
/// them.
pub fn collapseKey(scratch: *Scratch, request: CacheRequest) Scratch.Error![]const u8 {
    const message = request.message;
    if (request.unkeyed.len == 0 and !message.has_session_cookie and !message.has_implicit_vary) {
        return message.uri;
    }
    var names: std.ArrayList([]const u8) = .empty;
    var values: std.ArrayList(?[]const u8) = .empty;
    const implicit: Names = if (message.has_implicit_vary) &implicit_vary.header_names else &.{};
    const selecting = try http_headers.NameSet.init(scratch, &.{ request.unkeyed, implicit });
    for (selecting.names, try message.headers.groupBy(scratch, selecting)) |name, lines| {
        try scratch.append(&names, name);
        try scratch.append(&values, try vary.normalize(scratch, name, .{ .lines = lines.items }));
    }
    if (message.has_session_cookie) {
        try scratch.append(&names, "cookie");
        try scratch.append(&values, null);
    }
    return variantCollapseKey(scratch, message.uri, names.items, values.items);
}

/// Return the collapse key for one variant of a URL. It has the form of a variant key, but nothing
/// is stored under it. The values are hashed, because clients control their length.
pub fn variantCollapseKey(
    scratch: *Scratch,
    primary: []const u8,
    names: Names,
    values: vary.Values,
) Scratch.Error![]const u8 {
    const Hash = std.crypto.hash.blake2.Blake2b128;
    var hash = Hash.init(.{});
    for (names, values) |name, value| {
        for ([_]?[]const u8{ name, value }) |item| {
            hash.update(if (item) |text| try scratch.print("{d}:", .{text.len}) else "-");
            hash.update(item orelse "");
        }
    }
    var digest: [Hash.digest_length]u8 = undefined;
    hash.final(&digest);
    return scratch.print("vary:0:7::flight{d}:{s}{d}:{s}", .{
        digest.len,
        &digest,
        primary.len,
        primary,
    });
}

// -- Background requests.

/// Headers that describe this node, or negotiate the content. An origin that obeys one of the
/// latter lists it in Vary (RFC 9110 section 12.5.5), so that it selects a variant.
const negotiating_headers = http_headers.staticNames(&.{
    "accept",     "accept-encoding",  "accept-language",   "cdn-loop", "host",
    "user-agent", "x-forwarded-host", "x-forwarded-proto",
});

/// Strip a client's request down to an anonymous one for the variant that the `selecting` headers
/// select. The origin gets `client_address`.
pub fn anonymize(
    scratch: *Scratch,
    site: *const Site,
    request: CacheRequest,
    selecting: Names,
    client_address: []const u8,
) Scratch.Error!CacheRequest {
    const selects = try http_headers.NameSet.init(scratch, &.{selecting});
    const companions = Companions{ .principals = selects };
    var kept =
        try request.message.headers.only(scratch, .{ negotiating_headers, selects, companions });
    if (try anonymity.keepKeyedCookies(scratch, site, request.message.headers)) |cookies| {
        kept = try kept.replace(scratch, .{ .name = "Cookie", .value = cookies });
    }
    if (!selects.has("referer")) {
        kept = try anonymity.addFileReferer(scratch, request.message.uri, kept);
    }
    for (request.message.headers.lines) |line| {
        if (!forwarding.isNearLoopLimit(line)) continue;
        // The response will be shared, so only the last member remains, which is this node.
        var members = std.mem.splitBackwardsSequence(u8, line.value, ", ");
        kept = try kept.replace(scratch, .{ .name = line.name, .value = members.first() });
    }
    kept = try kept.replace(scratch, .{ .name = "X-Forwarded-For", .value = client_address });
    var unkeyed: std.ArrayList([]const u8) = .empty;
    for (request.unkeyed) |name| {
        if (selects.has(name)) try scratch.append(&unkeyed, name);
    }

    var anonymous = request;
    anonymous.message.headers = kept;
    anonymous.message.has_session_cookie = false;
    anonymous.unkeyed = unkeyed.items;
    anonymous.all_cookies = "";
    return anonymous;
}

/// The set of headers that accompany one of `principals`. Next.js, for example, redirects a request
/// for router data that lacks Next-Url.
const Companions = struct {
    principals: http_headers.NameSet,

    pub fn has(self: Companions, name: []const u8) bool {
        return self.principals.has(header_classes.findPrincipal(name) orelse return false);
    }
};

// -- The origin request.

/// Return which origins serve a request: 0 for the site's own, or 1 plus the position of its route.
pub fn routeIndex(decision: *const Decision) usize {
    for (decision.matches) |match| {
        if (decision.rules[match.index].action == .route) {
            var count: usize = 1;
            for (decision.rules[0..match.index]) |*rule| {
                count += @intFromBool(rule.action == .route);
            }
            return count;
        }
    }
    return 0;
}

/// Return the target of the origin request. If its response may be cached, the query is that of
/// `key`.
pub fn target(
    scratch: *Scratch,
    site: *const Site,
    decision: *const Decision,
    request_target: []const u8,
    key: []const u8,
    authority: []const u8,
    is_cached: bool,
) Scratch.Error![]const u8 {
    const requested = if (is_cached) targetOfKey(key, authority) else request_target;
    const removes_signature = !is_cached and site.origin.has_signed_urls;
    if (!removes_signature and decision.base_path.len + decision.rewritten.len == 0) {
        return requested;
    }
    // `OPTIONS *` has no path to put a base path in front of.
    if (std.mem.eql(u8, requested, "*")) return requested;
    const path, var query = http_headers.partition(requested, '?');
    if (removes_signature) {
        if (query) |signed| {
            const unsigned = signed_url.withoutSignature(signed, try scratch.alloc(u8, signed.len));
            query = if (unsigned.len > 0) unsigned else null;
        }
    }
    const separator = if (query == null)
        ""
    else if (std.mem.indexOfScalar(u8, decision.rewritten, '?') == null)
        "?"
    else
        "&";
    return try scratch.concat(&.{
        decision.base_path,
        if (decision.rewritten.len > 0) decision.rewritten else path,
        separator,
        query orelse "",
    });
}

fn targetOfKey(key: []const u8, authority: []const u8) []const u8 {
    const url = std.mem.cutSuffix(u8, key, implicit_vary.key_suffix) orelse key;
    return url[@min(url.len, std.mem.sliceTo(url, ':').len + "://".len + authority.len)..];
}

pub const HeaderOptions = struct {
    key: []const u8,
    client_address: []const u8,
    /// False if the request bypasses the cache.
    is_cached: bool,
    /// Whether the node has trusted proxies, and the request lacks their headers.
    lacks_proxy_headers: bool,
};

/// Return the headers of the origin request, except for framing and Upgrade. `planned` are those of
/// `prepare` or `anonymize`, so Host comes first, with the cache's preconditions and range.
pub fn headers(
    scratch: *Scratch,
    site: *const Site,
    decision: *const Decision,
    planned: Headers,
    options: HeaderOptions,
) Scratch.Error!Headers {
    var result = try planned.without(scratch, .{cache_key.cookie_headers});
    result = try content_coding.withOriginalTags(scratch, result);
    if (options.lacks_proxy_headers) {
        result = try addAddresses(scratch, result, options.client_address);
    }
    // Many applications return a page fragment whenever this header is present.
    if (options.is_cached and site.origin.shares_apps and !hasImplicitVary(options.key)) {
        result = try result.without(scratch, .{http_headers.staticNames(&.{"x-requested-with"})});
    }
    var edits = decision.actions(.request_headers, null);
    while (edits.next()) |edit| result = try edit.apply(scratch, result, options.client_address);
    result = try content_coding.withOffer(scratch, result);
    return result.replace(scratch, .{
        .name = "Surrogate-Capability",
        .value = try forwarding.appendMember(
            scratch,
            result,
            "surrogate-capability",
            surrogate_capability,
        ),
    });
}

/// The origin may read the client's address from any header of the proxies in front of this node.
/// If that is missing, it would use the address of this node, which may be privileged.
fn addAddresses(scratch: *Scratch, request: Headers, address: []const u8) Scratch.Error!Headers {
    const address_header_count = header_classes.addresses.keys().len;
    const missing_buffer = try scratch.alloc(http_headers.Header, address_header_count);
    var missing = std.ArrayList(http_headers.Header).initBuffer(missing_buffer);
    for (header_classes.addresses.keys()) |name| {
        if (!request.has(name)) {
            missing.appendAssumeCapacity(.{ .name = name, .value = address });
        }
    }
    return request.extend(scratch, missing.items);
}
