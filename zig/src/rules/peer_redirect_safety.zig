//! Decides whether a download would still work after a peer redirect (peer_redirect.zig).
//!
//! A redirect changes the origin of the URL. The client then sends other headers, may connect from
//! another address, and enforces other policies on the response. Every check here is an allowlist,
//! so a download with a header or a kind of rule that this file does not know is proxied.

const std = @import("std");
const char_scan = @import("../http/char_scan.zig");
const condition = @import("condition.zig");
const http_headers = @import("../http/headers.zig");
const peer_redirect = @import("peer_redirect.zig");
const rule_table = @import("rule_table.zig");
const Header = http_headers.Header;
const Headers = http_headers.Headers;
const Lines = @import("../http/response_parser.zig").Lines;
const Scheme = @import("../http/request_semantics.zig").Scheme;

// ---------------------------------------------------------------- the request

/// With the public URL and the marker, `Location` must fit into the header buffer of a proxy.
const target_bytes_max = 2048;
/// The other characters of RFC 3986. A client may encode any others, which breaks the signature.
const target_punctuation = "-._~!$&'()*+,;=:@/?%";

const request_headers = http_headers.staticNames(&.{
    "accept",            "accept-charset",            "accept-encoding",
    "accept-language",   "alt-used",                  "cache-control",
    "connection",        "cookie",                    "dnt",
    "host",              "http2-settings",            "icy-metadata",
    "if-modified-since", "if-none-match",             "if-range",
    "keep-alive",        "pragma",                    "priority",
    "range",             "referer",                   "save-data",
    "sec-fetch-dest",    "sec-fetch-mode",            "sec-fetch-site",
    "sec-fetch-user",    "sec-gpc",                   "te",
    "upgrade",           "upgrade-insecure-requests", "user-agent",
    "want-digest",       "x-playback-session-id",
});
const request_prefixes = [_][]const u8{"sec-ch-"};
/// Behind a proxy that is not trusted, the node does not know the client's scheme.
const trusted_proxy_headers = http_headers.staticNames(&.{
    "forwarded",        "x-forwarded-for",   "x-forwarded-host",
    "x-forwarded-port", "x-forwarded-proto", "x-real-ip",
});

/// The parts of a client's GET that decide whether it can be redirected.
pub const Client = struct {
    scheme: Scheme,
    authority: []const u8,
    target: []const u8,
    headers: []const Header,
    has_session_cookie: bool,
    /// Whether a trusted proxy has sent the request.
    is_relayed: bool,
    is_object_api: bool,
};

/// Whether a client would follow a redirect to `public_url`, which may be empty, and use the
/// response. `pages` is what this node knows about the site's pages.
pub fn permitsRequest(client: Client, public_url: []const u8, pages: PagePolicies.State) bool {
    const url = peer_redirect.Url.parse(public_url) orelse return false;
    // The scheme is part of a site's cache key, and a client never loses TLS.
    if (url.scheme != client.scheme and !(client.is_object_api and url.scheme == .https)) {
        return false;
    }
    // The client has used this URL already, so it is that of a load balancer.
    if (std.mem.eql(u8, url.authority.slice(), client.authority)) return false;
    if (client.has_session_cookie or !permitsTarget(client.target)) return false;
    for (client.headers) |header| {
        const is_known = request_headers.has(header.name) or
            http_headers.startsWithAny(header.name, &request_prefixes) or
            (client.is_relayed and trusted_proxy_headers.has(header.name));
        if (!is_known) return false;
    }
    const headers = Headers{ .lines = client.headers };
    const is_browser = headers.has("sec-fetch-mode") or
        std.mem.startsWith(u8, headers.first("user-agent") orelse "", "Mozilla/");
    if (!is_browser) return true;
    return permitsBrowser(client, url.scheme) and switch (pages) {
        .unknown => isIndependentOfPages(headers),
        .without_policy => true,
        .with_policy => false,
    };
}

/// Whether it is certain that no page of the site has started a request. The absence of `Referer`
/// does not show this, because a page can suppress it.
fn isIndependentOfPages(headers: Headers) bool {
    // Browsers add both to every request, as the Fetch Standard specifies.
    if (!headers.has("user-agent") and !headers.has("accept")) return true;
    const initiator = headers.first("sec-fetch-site") orelse return false;
    return http_headers.indexOf(&.{ "none", "cross-site" }, initiator) != null;
}

fn permitsTarget(target: []const u8) bool {
    for (target) |byte| {
        if (std.ascii.isAlphanumeric(byte)) continue;
        if (std.mem.indexOfScalar(u8, target_punctuation, byte) == null) return false;
    }
    return target.len <= target_bytes_max and
        std.mem.indexOf(u8, target, peer_redirect.marker) == null;
}

/// Whether the request is a navigation, or starts the playback of media in a page of its own
/// origin. Over plain HTTP, browsers send no `Sec-Fetch-` headers.
fn permitsBrowser(client: Client, scheme: Scheme) bool {
    const headers = Headers{ .lines = client.headers };
    // A player fails if a later range comes from another origin than the first.
    if (!isAbsentOr(headers, "range", &.{"bytes=0-"})) return false;
    const referer = headers.first("referer");
    if (scheme == .http and std.mem.startsWith(u8, referer orelse "", "https:")) return false;
    const is_navigation = if (headers.first("sec-fetch-mode")) |mode|
        std.mem.eql(u8, mode, "navigate")
    else
        headers.has("upgrade-insecure-requests") and
            std.mem.startsWith(u8, headers.first("accept") orelse "", "text/html");
    // A link with the attribute `download` has the destination `empty`, and needs its own origin.
    if (is_navigation) return isAbsentOr(headers, "sec-fetch-dest", &.{"document"});
    // The node does not see the policies of the pages of other origins.
    if (referer) |page| {
        const rest = (std.mem.cut(u8, page, "://") orelse return false)[1];
        if (!std.mem.eql(u8, std.mem.sliceTo(rest, '/'), client.authority)) return false;
    }
    return isFromPlayer(headers) and isAbsentOr(headers, "sec-fetch-mode", &.{"no-cors"}) and
        isAbsentOr(headers, "sec-fetch-site", &.{"same-origin"});
}

/// Whether a media element has sent the request. Over plain HTTP, a script's request with
/// `Range: bytes=0-` has the same headers as that of Chromium's player.
fn isFromPlayer(headers: Headers) bool {
    if (headers.first("sec-fetch-dest")) |destination| {
        return http_headers.indexOf(&.{ "audio", "video" }, destination) != null;
    }
    return headers.has("range") and
        std.mem.startsWith(u8, headers.first("accept-encoding") orelse "", "identity");
}

fn isAbsentOr(headers: Headers, name: []const u8, values: []const []const u8) bool {
    return http_headers.indexOf(values, headers.first(name) orelse return true) != null;
}

/// Records whether the pages of each site have a policy, which may forbid their media and forms to
/// use another origin. A site that finds no free entry stays `unknown`.
pub const PagePolicies = struct {
    entries: [4096]Entry = @splat(.{}),

    /// What this process has sent. A site only advances to a later state.
    pub const State = enum(u8) { unknown, without_policy, with_policy };

    pub const Entry = struct {
        /// The site's ID with the highest bit set, or 0 if the entry is free.
        key: std.atomic.Value(u64) = .init(0),
        state: std.atomic.Value(State) = .init(.unknown),

        /// Learn from a response head, with its status line.
        pub fn observe(self: *Entry, head: []const u8, is_navigation: bool) void {
            const state = self.state.load(.monotonic);
            if (state == .with_policy) return;
            const is_whole = std.mem.startsWith(u8, head, "HTTP/1.1 200");
            if (!is_whole and !std.mem.startsWith(u8, head, "HTTP/1.1 304")) return;
            var is_page = !is_whole;
            var has_policy = false;
            var lines = Lines{ .rest = (std.mem.cut(u8, head, "\r\n") orelse return)[1] };
            while (lines.next()) |line| {
                has_policy = has_policy or names.has(line.name);
                if (!line.is("content-type")) continue;
                is_page = std.ascii.findIgnoreCase(line.value, "html") != null;
            }
            if (!is_page) return;
            if (has_policy) return self.state.store(.with_policy, .monotonic);
            // A 304 may omit the policy, and a health check says nothing about the site's pages.
            if (state == .unknown and is_whole and is_navigation) {
                _ = self.state.cmpxchgStrong(.unknown, .without_policy, .monotonic, .monotonic);
            }
        }
    };

    const probes_max = 16;
    const names = http_headers.staticNames(&.{
        "content-security-policy", "cross-origin-embedder-policy",
    });

    /// Return a site's entry, which is created on first use, or null if there is no room.
    pub fn claim(self: *PagePolicies, site_id: u64) ?*Entry {
        const key = site_id | 1 << 63;
        for (0..probes_max) |probe| {
            const entry = &self.entries[@intCast((key +% probe) % self.entries.len)];
            var owner = entry.key.load(.monotonic);
            if (owner == 0) {
                owner = entry.key.cmpxchgStrong(0, key, .monotonic, .monotonic) orelse key;
            }
            if (owner == key) return entry;
        }
        return null;
    }

    pub fn stateOf(self: *PagePolicies, site_id: u64) State {
        return (self.claim(site_id) orelse return .unknown).state.load(.monotonic);
    }
};

// ---------------------------------------------------------------- the response

const response_headers = http_headers.staticNames(&.{
    "accept-ranges",      "age",                 "cache-control",
    "cache-status",       "cache-tag",           "cdn-cache-control",
    "content-digest",     "content-disposition", "content-encoding",
    "content-language",   "content-length",      "content-md5",
    "content-range",      "date",                "digest",
    "etag",               "expires",             "last-modified",
    "neurocache-version", "pragma",              "referrer-policy",
    "repr-digest",        "server",              "strict-transport-security",
    "surrogate-control",  "surrogate-key",       "timing-allow-origin",
    "via",                "x-cache",             "x-content-type-options",
    "x-powered-by",       "x-request-id",        "x-robots-tag",
    "x-xss-protection",
});
/// CORS, and the metadata of object stores.
const response_prefixes = [_][]const u8{ "access-control-", "x-amz-", "x-goog-", "x-ms-" };
/// Browsers do not run scripts in these, unless the type ends in `xml`.
const media_types = [_][]const u8{
    "application/", "audio/", "binary/", "image/", "model/", "text/csv", "text/plain", "video/",
};

/// Whether clients treat a response with these headers the same under any origin.
pub fn permitsResponse(headers: Headers) bool {
    for (headers.lines) |header| {
        if (!permitsHeader(header)) return false;
    }
    return true;
}

fn permitsHeader(header: Header) bool {
    if (header.is("content-type")) {
        const media_type = char_scan.trim(std.mem.sliceTo(header.value, ';'));
        return http_headers.startsWithAny(media_type, &media_types) and
            !std.ascii.endsWithIgnoreCase(media_type, "xml");
    }
    if (header.is("vary")) return char_scan.equalsIgnoringCase(header.value, "accept-encoding");
    if (header.is("cross-origin-resource-policy")) {
        return std.mem.eql(u8, header.value, "cross-origin");
    }
    return response_headers.has(header.name) or
        http_headers.startsWithAny(header.name, &response_prefixes);
}

// ---------------------------------------------------------------- the site's rules

/// Whether the rules would treat the evaluated request the same after a redirect. This includes the
/// rules that do not match now.
pub fn permitsRules(evaluation: *const rule_table.Evaluation) bool {
    for (evaluation.decision.rules) |*rule| {
        const match = matchRule(rule, &evaluation.subject);
        if (match != .never and !permitsRule(rule, match == .always)) return false;
    }
    return true;
}

/// The switch has no `else`, so that a new kind of action does not compile until it is classified.
fn permitsRule(rule: *const rule_table.Rule, always_matches: bool) bool {
    if (rule.bypasses_cache and !always_matches) return false;
    return switch (rule.action) {
        .in_flight_limit, .body_limit, .request_buffering => true,
        // In a group, it hides the later rules, which may deny the request.
        .rate_limit => always_matches or rule.group == 0,
        .cors, .preflight, .error_page, .remove_identity, .ttl => true,
        .none, .respond, .redirect, .redirect_to_https => always_matches,
        .rewrite, .route, .request_headers, .storage_headers => always_matches,
        // A credential may be valid only for the requested host or the client's address.
        .password, .signature, .challenge, .forward_auth => false,
        .headers => |*edit| {
            var lines = Lines{ .rest = edit.lines };
            while (lines.next()) |line| {
                if (!permitsHeader(.{ .name = line.name, .value = line.value })) return false;
            }
            return true;
        },
    };
}

/// Whether conditions match a request both before and after a redirect.
const Match = enum { never, unknown, always };

fn matchRule(rule: *const rule_table.Rule, subject: *const condition.Subject) Match {
    var result = matchClause(&rule.when, subject);
    if (result == .never) return .never;
    for (rule.unless) |*clause| switch (matchClause(clause, subject)) {
        .never => {},
        .unknown => result = .unknown,
        .always => if (!clause.testsResponse()) return .never,
    };
    return result;
}

fn matchClause(clause: *const condition.Clause, subject: *const condition.Subject) Match {
    var result = Match.always;
    for (clause.request) |*each| switch (matchCondition(each, subject)) {
        .never => return .never,
        .unknown => result = .unknown,
        .always => {},
    };
    return result;
}

fn matchCondition(
    each: *const condition.RequestCondition,
    subject: *const condition.Subject,
) Match {
    const matches_now = each.matches(subject) catch return .unknown;
    return switch (each.*) {
        .path, .target, .methods, .query, .key_query, .user_agents, .scheme => {
            return if (matches_now) .always else .never;
        },
        // A redirected request has no cookies.
        .cookies, .signed_in => if (matches_now) .unknown else .never,
        // The client may reach the other node over IPv6, or through a VPN.
        .headers, .networks, .location => .unknown,
    };
}

test "a peer redirect keeps the scheme, leaves the host, and never repeats" {
    const public_url = "https://node2.example:443";
    const plain = Client{
        .scheme = .https,
        .authority = "site.example",
        .target = "/file?a=1",
        .headers = &.{.{ .name = "Sec-Fetch-Mode", .value = "navigate" }},
        .has_session_cookie = false,
        .is_relayed = false,
        .is_object_api = false,
    };
    try std.testing.expect(permitsRequest(plain, public_url, .without_policy));
    for ([_][]const u8{ "", "http://node2.example", "https://site.example:443" }) |url| {
        try std.testing.expect(!permitsRequest(plain, url, .without_policy));
    }
    inline for (.{
        .{ "scheme", .http },
        .{ "target", "/file?" ++ peer_redirect.marker },
        .{ "target", "/file#" },
        .{ "has_session_cookie", true },
    }) |change| {
        var client = plain;
        @field(client, change[0]) = change[1];
        try std.testing.expect(!permitsRequest(client, public_url, .without_policy));
    }
    var upload = plain;
    upload.is_object_api = true;
    try std.testing.expect(!permitsRequest(upload, "http://node2.example", .without_policy));
    upload.scheme = .http;
    try std.testing.expect(permitsRequest(upload, public_url, .without_policy));
}

test "a site never gets the page state of another site" {
    var policies = PagePolicies{};
    const page = "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n";
    for (0..PagePolicies.probes_max + 1) |index| {
        const site_id = index * policies.entries.len;
        try std.testing.expectEqual(.unknown, policies.stateOf(site_id));
        const entry = policies.claim(site_id) orelse continue;
        entry.observe(page, true);
        try std.testing.expectEqual(.without_policy, policies.stateOf(site_id));
    }
}
