//! Builds the origin request of a miss, sends it, and fails over to another origin.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const cache_control = @import("../http/caching/cache_control.zig");
const classification = @import("../http/classification.zig");
const forwarding = @import("../http/proxying/forwarding.zig");
const http_headers = @import("../http/headers.zig");
const request_plan = @import("../http/caching/request_plan.zig");
const validation = @import("../http/caching/validation.zig");
const content_coding = @import("../rules/origin/content_coding.zig");
const request_rules = @import("../rules/origin/request_rules.zig");
const in_flight_request_limit = @import("../shared/limits/in_flight_request_limit.zig");
const origin_set = @import("../upstream/origin_set.zig");
const admission = @import("admission.zig");
const image = @import("storing/image.zig");
const slices = @import("slices/slices.zig");
const tracing = @import("tracing.zig");
const failure = @import("failure.zig");
const phases = @import("phases.zig");
const forward_auth = @import("drivers/forward_auth.zig");
const peering = @import("drivers/peering.zig");
const publishing = @import("drivers/publishing.zig");
const reducing = @import("drivers/reducing.zig");
const cache_entry = @import("storing/cache_entry.zig");
const request_body = @import("forwarding/request_body.zig");
const request_headers = @import("forwarding/request_headers.zig");
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Error = @import("state/error.zig").Error;
const Headers = http_headers.Headers;
const Input = @import("state/input.zig").Input;
const Metadata = @import("../http/caching/metadata.zig").Metadata;
const Miss = @import("miss.zig").Miss;
const Object = @import("../arena/object_layout.zig").Object;
const OriginRequest = @import("state/origin_attempts.zig").OriginRequest;
const Scratch = @import("../http/scratch.zig").Scratch;

/// The methods whose requests may be sent again after a failure, because repeating them has no
/// further effect (RFC 9110 section 9.2.2).
const idempotent_methods = [_][]const u8{ "GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE" };

/// Derive the request that the cache and the origin see from the client's request, by applying the
/// site's rules and adding the forwarding headers. The result is stored in `input.request`.
pub fn prepare(input: *Input, scratch: *Scratch) Error!void {
    const snapshot = input.snapshot;
    const request = &snapshot.request;
    const head = &request.head;
    const headers = try input.clientHeaders(scratch);
    input.request = try request_rules.prepare(
        scratch,
        snapshot.site,
        snapshot.decision,
        head.method,
        input.primaryKey(),
        headers,
        try describeHop(input, scratch),
    );
    try image.prepareRequest(input, scratch);
}

pub fn describeHop(input: *const Input, scratch: *Scratch) Scratch.Error!forwarding.Hop {
    const snapshot = input.snapshot;
    const request = &snapshot.request;
    return .{
        .cdn_id = snapshot.settings.cdn_id,
        .client_address = try input.clientAddress(scratch),
        .scheme = @tagName(request.scheme),
        .authority = request.authority.slice(),
        .is_relayed = input.event.event.flags & abi_types.EventFlag.relayed != 0,
        .trusts_forwarded_host = snapshot.table.trusts_forwarded_host,
        .is_uncached = request.is_upgrade or request.hasBody(),
    };
}

/// Remove Range and If-Range from the request if a part of `response` could corrupt the download
/// that the client resumes, because its earlier part may have another content coding. The client
/// then gets the whole response. Returns whether the headers were removed.
pub fn dropUnsafeRange(input: *Input, scratch: *Scratch, response: Headers) Error!bool {
    const headers = &input.request.message.headers;
    if (!input.snapshot.request.has(.if_range) or !headers.has("range")) return false;
    if (!content_coding.mayMixCodings(try input.clientHeaders(scratch), response)) return false;
    const names = http_headers.staticNames(&.{ "range", "if-range" });
    headers.* = try headers.without(scratch, .{names});
    try input.keepRequest();
    return true;
}

/// Build the origin request of a miss, choose one of the site's origins, and send the request as
/// soon as a connection to it is available.
pub fn send(miss: *Miss, scratch: *Scratch) Error!void {
    const now_ms = miss.loop().now_ms;
    const set: *origin_set.OriginSet = @ptrFromInt(miss.input.route().origin_set);
    if (miss.background.kind == .peer_copy) return miss.finish();
    // Checks always go to the same origin. During a rolling deployment, the origins run different
    // releases, and a check of all pages must see only one of them.
    const is_pinned = miss.background.isCheck() or miss.background.kind == .download;
    // Nor may a check see a shield's cache.
    if (is_pinned and miss.origin.shield_use == .lookup and set.findShields() != 0) {
        miss.origin.shield_use = .refresh;
    }
    try serialize(miss, scratch, try planHeaders(miss, scratch));
    try miss.input.keepRequest();
    const method = miss.origin.head.method;
    // Two nodes may be each other's shield.
    const is_direct = miss.input.has_passed_before or mustSkipShields(miss) or
        miss.origin.shield_use == .last_resort;
    const shields = if (is_direct) set.findShields() else 0;
    miss.origin.attempts = .{
        .set = set,
        .is_pinned = is_pinned,
        .avoided = shields | slices.avoidedOrigins(&miss.slices, &miss.cache, set),
        .full = if (is_pinned) 0 else admission.findFullMembers(set),
        .key = miss.input.primaryKey(),
        .is_retryable = isRetryable(&miss.input, method),
        .is_safe = classification.isSafe(method),
        .is_near_loop_limit = isNearLoopLimit(miss.input.request.message.headers),
    };
    const member = miss.origin.attempts.?.first(now_ms) orelse {
        return failure.respond(miss, scratch, .unavailable);
    };
    try sendTo(miss, scratch, member);
}

/// Whether a request that has passed forward authentication must not go to an origin shield. The
/// shield might share the response to a read with other users, or remove the headers that identify
/// the user. A write request without such headers does go there, because the shield would otherwise
/// keep its old copy of the URL.
fn mustSkipShields(miss: *const Miss) bool {
    if (!miss.input.snapshot.decision.isForOneUser()) return false;
    return classification.isSafe(miss.input.request.method) or miss.authorization.identity.len > 0;
}

fn isNearLoopLimit(request: Headers) bool {
    for (request.lines) |line| {
        if (forwarding.isNearLoopLimit(line)) return true;
    }
    return false;
}

/// Whether the origin gave no response, or one whose status counts as a failure.
pub fn hasFailed(origin: *const OriginRequest, fetch: *const Fetch) bool {
    if (fetch.hasHead()) {
        return origin.attempts.?.is_open and origin.attempts.?.isFailure(fetch.reading.head.status);
    }
    return fetch.phase == .failed;
}

/// Send a failed request to the next origin. If none is left, the client gets the origin's error
/// response. If there was no response, the peers are tried.
pub fn retry(miss: *Miss, scratch: *Scratch) Error!void {
    const fetch = miss.fetch.?;
    const member = miss.origin.attempts.?.retry(fetch, miss.loop().now_ms) orelse
        return if (fetch.hasHead())
            miss.setTimer(0)
        else
            peering.fallBack(miss, scratch, fetch.cause());
    miss.endFetch();
    try sendTo(miss, scratch, member);
}

fn sendTo(miss: *Miss, scratch: *Scratch, member: *const origin_set.Member) Error!void {
    miss.origin.member = member;
    // An avoided shield is still chosen if no other origin is left. The request then fails.
    if (member.is_shield and mustSkipShields(miss)) {
        return failure.respond(miss, scratch, .unavailable);
    }
    try admission.acquire(miss, member.origin);
}

/// Send the prepared request to the chosen origin. The miss must already have been granted one of
/// that origin's limited connections.
pub fn startFetch(miss: *Miss) Error!void {
    if (miss.authorization.pending != null) return forward_auth.startFetch(miss);
    const member = miss.origin.member;
    const fetch = try miss.input.context.fetches.create(
        &miss.memory.account,
        member.origin,
        phases.onFetchProgress,
    );
    errdefer fetch.destroy();
    if (miss.cache.is_used and !miss.background.isPrefetch()) {
        _ = miss.loop().shared.learned.demand_fetches.fetchAdd(1, .monotonic);
    }
    const request = &miss.origin.head;
    // An HTTP/1.0 request may have no Host.
    const authority = miss.input.snapshot.request.authority.slice();
    const host = if (member.host.len > 0 or authority.len == 0) member.authority else authority;
    const trace_header = try tracing.beginAttempt(miss.trace);
    const request_bytes = try std.mem.concat(miss.allocator(), u8, &.{
        request.line,
        "Host: ",
        host,
        "\r\n",
        request.headers,
        trace_header,
        "\r\n",
        miss.request_body.inlineBody() orelse "",
    });
    fetch.request = .fromOwnedSlice(request_bytes);
    start(miss, fetch, request.method, request.authenticates_connection);
}

fn isRetryable(input: *const Input, method: []const u8) bool {
    return !input.snapshot.request.hasBody() and
        http_headers.indexOf(&idempotent_methods, method) != null;
}

/// Start sending a request that has already been serialized into `fetch`, to an origin or a peer.
/// The miss takes ownership of the fetch, and enters the stage in which it waits for the response.
pub fn start(miss: *Miss, fetch: *Fetch, method: []const u8, authenticates_connection: bool) void {
    std.debug.assert(miss.fetch == null);
    fetch.context = miss;
    if (miss.client()) |exchange| {
        fetch.client = in_flight_request_limit.clientKeysOf(miss.loop().slab, &exchange.client);
    }
    fetch.start(.{
        .is_head_method = std.mem.eql(u8, method, "HEAD"),
        .is_repeatable = isRetryable(&miss.input, method),
        .has_body = miss.input.snapshot.request.hasBody(),
        .has_more_body = miss.request_body.inlineBody() == null,
        .may_upgrade = miss.input.snapshot.request.is_upgrade,
        .reports_silence = true,
        .authenticates_connection = authenticates_connection,
        .has_content = request_body.hasContent(method),
        .is_withdrawn = miss.input.from_peer.is_withdrawn,
    });
    miss.fetch = fetch;
    miss.enter(if (miss.peer.source == null) .fetching else .peering);
    abi_types.bump(&fetch.stats().miss_requests, 1);
    if (miss.input.hasNodeAddress()) abi_types.bump(&fetch.stats().background_requests, 1);
}

/// Return the headers for the origin request. If the cache needs the complete response or
/// revalidates a stored one, the client's Range and conditional headers are replaced with the
/// cache's own (RFC 9111 section 4.3.1).
fn planHeaders(miss: *Miss, scratch: *Scratch) Error!Headers {
    var headers = miss.input.request.message.headers;
    var validators = Headers{};
    if (miss.cache.stale) |stale| {
        const meta = try cache_entry.readMetadata(scratch, stale);
        // Validators often ignore cookies, so a 304 would not show that consent changes nothing.
        const is_own_page = meta.is_shared_by_rule and publishing.needsOwnPage(miss);
        if (!miss.background.isCheck() and !is_own_page) {
            validators = try listValidators(&miss.input, scratch, stale, &meta);
        }
        miss.cache.is_conditional = validators.lines.len > 0;
        headers = try request_headers.withStoredCoding(scratch, headers, &meta);
    }
    if (miss.cache.replacesPreconditions()) {
        headers = try headers.without(scratch, .{request_headers.client_conditionals});
    }
    headers = try reducing.chooseHeaders(miss, scratch, headers);
    return slices.addRange(
        &miss.slices,
        &miss.input,
        &miss.cache,
        scratch,
        try headers.extend(scratch, validators.lines),
    );
}

/// Return the conditional headers, such as If-None-Match, that revalidate a stored response.
///
/// A page's ETag and Last-Modified often cover only its own text, so a 304 could hide a changed
/// menu. If the site may have changed since a page was cached, the result is therefore empty, and
/// the page is fetched in full.
pub fn listValidators(
    input: *const Input,
    scratch: *Scratch,
    stale: *const Object,
    meta: *const Metadata,
) Scratch.Error!Headers {
    if (!request_plan.maySendValidators(meta, input.snapshot.settings.rules_digest)) return .{};
    const is_doubted = input.loop().isOutdated(stale) or
        cache_control.demandsRefresh(input.request.message.headers);
    if (stale.traits.kind.is_page and is_doubted) return .{};
    const stored = try Headers.parse(scratch, stale.headers());
    return validation.preconditions(scratch, stored, @intCast(input.loop().wall_s));
}

/// Whether the origin request is reduced to what the cache key covers, for example without the
/// query parameters that the key ignores. That is needed if the response may be cached. Otherwise,
/// the origin gets the client's whole request.
pub fn isForKey(miss: *const Miss) bool {
    // If-Match refers to a cached response, so the origin must see the request that produced it.
    return miss.cache.is_used or
        miss.slices.transfer != null or
        miss.cache.reason == .origin_precondition;
}

fn serialize(miss: *Miss, scratch: *Scratch, planned: Headers) Error!void {
    const snapshot = miss.input.snapshot;
    // A HEAD revalidates with a GET, so that a changed response is stored.
    const method = if (miss.cache.may_collapse) "GET" else miss.input.request.method;
    const is_cached = isForKey(miss);
    const pseudonym = miss.reduction.request.pseudonym;
    const is_stripped = miss.input.isAnonymous() or pseudonym != null;
    var headers = try request_rules.headers(
        scratch,
        snapshot.site,
        snapshot.decision,
        try image.requestHeaders(&miss.input, scratch, planned),
        .{
            .key = miss.input.primaryKey(),
            .client_address = pseudonym orelse try miss.input.forwardedAddress(scratch),
            .is_cached = is_cached,
            .lacks_proxy_headers = snapshot.settings.is_behind_proxies and is_stripped,
        },
    );
    headers = try headers.without(scratch, .{http_headers.staticNames(&.{"host"})});
    headers = try forward_auth.addIdentity(miss, scratch, headers);
    if (miss.origin.shield_use == .refresh) {
        const value = cache_control.refresh_directive;
        headers = try headers.extend(scratch, &.{.{ .name = "Cache-Control", .value = value }});
    }
    headers = try request_body.addFraming(&miss.input, scratch, method, headers);
    headers = try request_headers.addUpgrade(&miss.input, scratch, headers);
    if (miss.trace != null) {
        headers = try headers.without(scratch, .{http_headers.staticNames(&.{"traceparent"})});
    }
    const target = try request_rules.target(
        scratch,
        snapshot.site,
        snapshot.decision,
        snapshot.request.target,
        miss.input.primaryKey(),
        snapshot.request.authority.slice(),
        is_cached and !miss.reduction.request.has_tracking_query,
    );
    miss.origin.head = .{
        .method = method,
        .authenticates_connection = authenticatesConnection(headers.values("authorization")),
        .line = try miss.input.keep(try scratch.concat(&.{ method, " ", target, " HTTP/1.1\r\n" })),
        .headers = try miss.input.keep(try headers.serialize(scratch)),
    };
}

/// Whether one of these Authorization values uses NTLM or Negotiate. These schemes authenticate the
/// whole connection instead of one request (RFC 4559 section 6), so other clients must not reuse
/// it.
pub fn authenticatesConnection(values: anytype) bool {
    var rest = values;
    while (rest.next()) |value| {
        if (http_headers.startsWithAny(value, &.{ "ntlm", "negotiate" })) return true;
    }
    return false;
}
