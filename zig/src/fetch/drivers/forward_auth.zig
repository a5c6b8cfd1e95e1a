//! Forward authentication: sends a request's headers to an authentication server, and continues
//! only after a 2xx response. The protocol is that of Caddy's `forward_auth` and of Traefik.
//!
//! proxy/phases.zig serves no hit to a request that `needs_authorization`, and routing.zig keeps
//! its miss from the cache lookup until `authorize` returns true. The server is an origin like any
//! other, with a connection pool and a fair queue. Its decisions are not cached.

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const forwarding = @import("../../http/proxying/forwarding.zig");
const http_headers = @import("../../http/headers.zig");
const rule_table = @import("../../rules/rule_table.zig");
const rules_path = @import("../../rules/path.zig");
const upstream_fetch = @import("../../upstream/fetch.zig");
const admission = @import("../admission.zig");
const client_limit = @import("../client_limit.zig");
const failure = @import("../failure.zig");
const lookup = @import("../lookup.zig");
const origin_request = @import("../origin_request.zig");
const phases = @import("../phases.zig");
const request_headers = @import("../forwarding/request_headers.zig");
const Error = @import("../state/error.zig").Error;
const Headers = http_headers.Headers;
const Miss = @import("../miss.zig").Miss;
const Rule = @import("../../rules/action.zig").ForwardAuth;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// Request headers that are not sent to the authentication server. They either concern only the
/// origin's response, or would let a client claim another method or URL than the one it requests.
const withheld = http_headers.staticNames(&.{
    "accept-encoding", "if-match",          "if-unmodified-since", "x-forwarded-method",
    "x-forwarded-uri", "x-original-method", "x-original-uri",      "x-original-url",
});
/// Headers that are removed from an authentication server's denial before it goes to the client,
/// because `failure.send` writes its own.
const regenerated = http_headers.staticNames(&.{
    "cache-control", "cache-status", "content-length", "content-type", "date",
});
/// Matches the response headers that control caching in a CDN, such as Surrogate-Control. They are
/// removed from responses that need authorization, because a cache in front of this node would obey
/// them instead of `Cache-Control: private`.
const targeted = struct {
    const older_names =
        http_headers.staticNames(&.{ "edge-control", "surrogate-control", "x-accel-expires" });

    /// Whether a response header controls caching in a CDN. Any name that ends in `-cache-control`
    /// counts, because each CDN may define its own (RFC 9213 section 2.4).
    pub fn has(_: @This(), name: []const u8) bool {
        return std.ascii.endsWithIgnoreCase(name, "-cache-control") or older_names.has(name);
    }
}{};

/// Start the next request to an authentication server that the site's rules require. Returns true
/// if none is left, so that the miss may go on. Otherwise, the miss has been rejected, or continues
/// when the server has responded.
pub fn authorize(miss: *Miss, scratch: *Scratch) Error!bool {
    const snapshot = miss.input.snapshot;
    if (!snapshot.decision.needs_authorization or miss.input.is_background) return true;
    var rules = snapshot.decision.actions(.forward_auth, null);
    const targets = try listTargets(miss, scratch);
    const count = miss.authorization.allowed_count;
    for (0..count / targets.len) |_| _ = rules.next();
    try begin(miss, scratch, rules.next() orelse return true, targets[count % targets.len]);
    return false;
}

/// Return the request targets that the authentication server must allow: the one that the client
/// sent, and the one that may be served instead, if that differs. Routes and origins normalize the
/// path, and the cache drops the parameters that are not in its key. Without the second target, a
/// request for `/public/../admin` could pass as public and get `/admin`.
fn listTargets(miss: *const Miss, scratch: *Scratch) Error![]const []const u8 {
    const sent = miss.input.snapshot.request.target;
    const path = &miss.loop().rule_scratch.path;
    path.normalize(std.mem.sliceTo(sent, '?'));
    const query = rule_table.queryOf(if (miss.input.snapshot.decision.bypasses_cache)
        sent
    else
        std.mem.trimEnd(u8, miss.input.primaryKey(), "#"));
    const served = try scratch.concat(&.{
        try spellNormalPath(scratch, path),
        if (query.len > 0 or std.mem.eql(u8, sent[path.raw.len..], "?")) "?" else "",
        query,
    });
    const targets = try scratch.alloc([]const u8, 2);
    targets[0..2].* = .{ sent, served };
    return targets[0..if (std.mem.eql(u8, sent, served)) 1 else 2];
}

/// Return the normalized path as it is sent to the authentication server. If all servers interpret
/// the path alike, this is its normal form in RFC 3986 section 6.2.2. That keeps the escapes of
/// reserved characters, such as the `%40` that URL encoders write for `@`.
fn spellNormalPath(scratch: *Scratch, path: *const rules_path.Path) Scratch.Error![]const u8 {
    if (path.readings.len == 1) return path.raw;
    if (path.is_unambiguous) {
        return rules_path.respell(path.raw, .decode, try scratch.alloc(u8, path.raw.len));
    }
    const normal = std.Uri.Component{ .raw = path.normal };
    return scratch.print("{f}", .{std.fmt.alt(normal, .formatPath)});
}

fn begin(miss: *Miss, scratch: *Scratch, rule: *const Rule, target: []const u8) Error!void {
    const settings = miss.input.snapshot.settings;
    // Decline a browser's prefetch, which would follow the redirect to the login page.
    if (lookup.isSpeculative(&miss.input)) return failure.reject(miss, scratch, .prefetch_declined);
    // Exclude the request from learning, because predictions would reveal the URLs that authorized
    // users visit.
    (miss.client() orelse return miss.finish()).account.access.flags &= ~abi_types.AccessFlag.open;
    const headers = try miss.input.clientHeaders(scratch);
    if (forwarding.isLoop(headers, settings.cdn_id)) return fail(miss, scratch);
    if (!try client_limit.tryEnter(&miss.client_shares, &miss.input)) {
        return failure.reject(miss, scratch, .rate_limited);
    }
    miss.authorization.pending = rule;
    miss.origin.attempts = .{
        .set = @ptrFromInt(settings.routes[rule.origin_set].origin_set),
        .key = "",
        .is_retryable = false,
        .is_near_loop_limit = false,
    };
    const member = miss.origin.attempts.?.first(miss.loop().now_ms) orelse
        return fail(miss, scratch);
    miss.origin.member = member;
    miss.origin.head.headers = try miss.input.keep(try serialize(miss, scratch, headers, target));
    try admission.acquire(miss, member.origin);
}

fn serialize(
    miss: *const Miss,
    scratch: *Scratch,
    client_headers: Headers,
    target: []const u8,
) Error![]const u8 {
    const request = &miss.input.snapshot.request;
    var hop = try origin_request.describeHop(&miss.input, scratch);
    hop.origin_host, hop.is_uncached = .{ miss.origin.member.authority, true };
    var headers = try forwarding.requestHeaders(scratch, client_headers, hop);
    headers = try headers.without(scratch, .{ withheld, request_headers.client_conditionals });
    headers = try headers.extend(scratch, &.{
        .{ .name = "X-Forwarded-Method", .value = request.head.method },
        .{ .name = "X-Forwarded-Uri", .value = target },
    });
    return headers.serialize(scratch);
}

/// Send the request to the authentication server of the current rule. The miss must already have
/// been granted one of that server's limited connections.
pub fn startFetch(miss: *Miss) Error!void {
    const fetch = try miss.input.context.fetches.create(
        &miss.memory.account,
        miss.origin.member.origin,
        phases.onFetchProgress,
    );
    errdefer fetch.destroy();
    const target, const lines = .{ miss.authorization.pending.?.target, miss.origin.head.headers };
    const parts = [_][]const u8{ "GET ", target, " HTTP/1.1\r\n", lines, "\r\n" };
    fetch.request = .fromOwnedSlice(try std.mem.concat(miss.allocator(), u8, &parts));
    fetch.context = miss;
    fetch.window = upstream_fetch.window_bytes;
    fetch.start(.{
        .is_repeatable = true,
        .authenticates_connection = origin_request.authenticatesConnection(
            miss.input.snapshot.request.values(.authorization),
        ),
    });
    miss.fetch = fetch;
    miss.enter(.authorizing);
}

/// Act on the authentication server's response once it is complete. Returns true if the server
/// allows the request, which is then in the stage `routing` again. Returns false if the response is
/// still incomplete, or if the client has been sent a denial or an error.
pub fn receive(miss: *Miss, scratch: *Scratch) Error!bool {
    const fetch = miss.fetch.?;
    const attempts = &miss.origin.attempts.?;
    if (fetch.phase == .failed) {
        // This call only logs the failure. Requests to an authentication server are not retried.
        _ = attempts.retry(fetch, miss.loop().now_ms);
        try fail(miss, scratch);
        return false;
    }
    if (fetch.phase != .done and !fetch.isHeld()) return false;
    attempts.succeed(miss.loop().now_ms);
    const head = &fetch.reading.head;
    const headers = try forwarding.withoutOriginHop(scratch, try .parse(scratch, head.lines));
    switch (head.status) {
        200...299 => {
            try allow(miss, scratch, headers);
            return true;
        },
        300...303, 307...499 => try deny(miss, scratch, headers),
        else => try fail(miss, scratch),
    }
    return false;
}

fn allow(miss: *Miss, scratch: *Scratch, headers: Headers) Error!void {
    const self = &miss.authorization;
    const copied = self.pending.?.copied;
    const earlier = try (try Headers.parse(scratch, self.identity)).without(scratch, .{copied});
    const identity = try earlier.extend(scratch, (try headers.only(scratch, .{copied})).lines);
    self.identity = try miss.input.keep(try identity.serialize(scratch));
    const cookies = try headers.only(scratch, .{http_headers.staticNames(&.{"set-cookie"})});
    self.cookies =
        try miss.input.keep(try scratch.concat(&.{ self.cookies, try cookies.serialize(scratch) }));
    self.pending = null;
    self.allowed_count += 1;
    abi_types.bump(&miss.loop().stats.auth_allowed, 1);
    miss.endFetch();
    miss.origin, miss.admission = .{ .{}, .{} };
    miss.enter(.{ .routing = .{} });
}

/// Send the authentication server's denial to the client. It is usually a redirect to a login page.
fn deny(miss: *Miss, scratch: *Scratch, headers: Headers) Error!void {
    const fetch = miss.fetch.?;
    if (fetch.phase != .done) return fail(miss, scratch); // The body exceeds the window.
    abi_types.bump(&miss.loop().stats.auth_denied, 1);
    try failure.send(miss, scratch, .{
        .status = fetch.reading.head.status,
        .reason = .auth_denied,
        .text = fetch.reading.body.items,
        .is_verbatim = true,
        .media_type = headers.first("content-type") orelse "text/plain",
        .lines = try (try headers.without(scratch, .{ regenerated, targeted })).serialize(scratch),
    });
}

/// Respond with 502, because the authentication server has neither allowed nor denied the request.
/// For example, it is unreachable or has returned a 5xx status.
pub fn fail(miss: *Miss, scratch: *Scratch) Error!void {
    abi_types.bump(&miss.loop().stats.auth_errors, 1);
    try failure.send(miss, scratch, .{
        .status = 502,
        .reason = .auth_unavailable,
        .text = "The authentication server is unavailable; try again later",
    });
}

/// Return the headers of an origin request with those that the authentication servers have supplied
/// to identify the user. Headers with the same names from the client are removed, so that it cannot
/// forge an identity.
pub fn addIdentity(miss: *const Miss, scratch: *Scratch, request: Headers) Error!Headers {
    if (!miss.input.snapshot.decision.isForOneUser()) return request;
    var headers = request;
    var rules = miss.input.snapshot.decision.actions(.forward_auth, null);
    while (rules.next()) |rule| headers = try headers.without(scratch, .{rule.copied});
    return headers.extend(scratch, (try Headers.parse(scratch, miss.authorization.identity)).lines);
}

/// Return the headers of a response to a request that has passed forward authentication. This adds
/// the authentication server's cookies, which may extend the user's session. It also sets
/// `Cache-Control: private`, because a cache in front of this node would otherwise serve the
/// response without authorization.
pub fn protectResponse(miss: *const Miss, scratch: *Scratch, response: Headers) Error!Headers {
    if (miss.authorization.allowed_count == 0) return response;
    var directives: std.ArrayList([]const u8) = .empty;
    try scratch.append(&directives, "private");
    var members = response.members("cache-control");
    while (members.next()) |member| {
        if (http_headers.startsWithAny(member, &.{ "public", "private", "s-maxage" })) continue;
        try scratch.append(&directives, member);
    }
    const headers = try (try response.without(scratch, .{targeted})).replace(scratch, .{
        .name = "Cache-Control",
        .value = try scratch.join(", ", directives.items),
    });
    // The origin's cookies come last, so that a logout there overrides an extension of the session.
    return (try Headers.parse(scratch, miss.authorization.cookies)).extend(scratch, headers.lines);
}
