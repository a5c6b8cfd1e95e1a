//! The life of a request in the engine, as a sequence of phases.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const body_decoder = @import("../http/body_decoder.zig");
const dot_segments = @import("../http/dot_segments.zig");
const in_flight_request_limit = @import("../shared/limits/in_flight_request_limit.zig");
const navigation_retry = @import("../rules/access/navigation_retry.zig");
const peer_redirect = @import("../rules/peer_redirect.zig");
const peer_redirect_safety = @import("../rules/peer_redirect_safety.zig");
const rate_limit = @import("../rules/rate_limit.zig");
const response_headers = @import("../rules/response_headers.zig");
const site_table = @import("../rules/site_table.zig");
const prefetch_training_flags = @import("prediction/prefetch_training_flags.zig");
const request_logging = @import("request_logging.zig");
const client_identity = @import("client_identity.zig");
const request_events = @import("request_events.zig");
const hit = @import("hit.zig");
const image_preloads = @import("prediction/image_preloads.zig");
const synthetic = @import("synthetic.zig");
const peer_requests = @import("peer_requests.zig");
const browser_prefetch = @import("prediction/browser_prefetch.zig");
const Decision = @import("../rules/rule_table.zig").Decision;
const Disposition = @import("exchange_state.zig").Disposition;
const Evaluation = @import("../rules/rule_table.zig").Evaluation;
const Exchange = @import("exchange.zig").Exchange;
const FetchSettings = @import("../rules/fetch_settings.zig").FetchSettings;
const Hash = @import("../arena/object_layout.zig").Hash;
const Limiter = rate_limit.Limiter;
const LoopContext = @import("event_loop_context.zig").LoopContext;
const Request = @import("../http/request_semantics.zig").Request;
const Site = site_table.Site;
const body_window_bytes = @import("exchange.zig").body_window_bytes;

const acme_path = "/.well-known/acme-challenge/";
const ready_path = "/.well-known/neurocache-ready";

/// Limit on the requests for the node itself from a client that the site's rules reject, so that it
/// cannot flood Python with them. The burst is for applications that purge many URLs at once.
const rejected_client_limit = rate_limit.Limit{
    .id = 0,
    .interval_ns = std.time.ns_per_s / 100,
    .burst = 2000,
    .is_per_client = true,
};

/// The result of the phases that all requests pass.
pub const Route = struct {
    next: enum {
        /// The cache has served the request.
        done,
        /// The cache has served a stale response, which needs a background revalidation.
        revalidate,
        /// A site rule has a response.
        rule,
        /// No site serves the request, and synthetic.zig has a response.
        node,
        python,
        /// fetch/phases.zig continues.
        miss,
    },
    site: *const Site,
    /// Null for the object API, and for a site that is not open.
    settings: ?*FetchSettings,
    key: []const u8,
    hash: Hash,
    /// Identifies the request in the access log.
    serial: u64,
};

/// Handle a valid request: respond by a site rule or from the cache, or dispatch it.
pub fn handleRequest(loop: *LoopContext, exchange: *Exchange, request: *Request) void {
    defer exchange.forgetBorrowedDecision();
    var serial: u64 = 0;
    const routed = route(loop, exchange, request, &serial) catch |err| switch (err) {
        error.PeerRefused => return,
        error.UrlTooLong => return synthetic.rejectLogged(loop, exchange, 414, serial),
    };
    switch (routed.next) {
        .done => {},
        .revalidate => revalidate(loop, exchange, request, &routed),
        .rule => respond(loop, exchange, request, &routed),
        .node => {
            if (!request.head.is_encoded) exchange.closeAfter();
            synthetic.discardBody(exchange, request);
            synthetic.respond(loop, exchange, &loop.evaluation.decision, false, routed.serial);
        },
        .python, .miss => dispatch(loop, exchange, request, &routed),
    }
}

/// Send the response of a site rule, or the fallback for a request that the node has caused.
fn respond(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    routed: *const Route,
) void {
    const has_x_cache = routed.site.flags & site_table.Flag.x_cache != 0;
    const decision = &loop.evaluation.decision;
    if (browser_prefetch.findFallback(request, routed.site)) |fallback| {
        decision.response, decision.response_lines = .{ fallback, "" };
        request_logging.markOwnResponse(exchange);
    }
    const template = decision.response.?;
    var digits: [20]u8 = undefined;
    request_logging.sampleResponse(loop, exchange, request, .{
        .status = template.status,
        .outcome = synthetic.outcomeOf(template),
        .reason = digits[0..std.fmt.printInt(&digits, template.reason, 10, .lower, .{})],
    });
    synthetic.discardBody(exchange, request);
    synthetic.respond(loop, exchange, decision, has_x_cache, routed.serial);
}

/// Run the phases up to the choice of a handler, and serve a common hit. In a dry run
/// (engine/dry_run.zig), nothing is served or counted toward a limit. After an error,
/// `failed_serial` identifies the request if the access log already has it.
pub fn route(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *Request,
    failed_serial: *u64,
) error{ PeerRefused, UrlTooLong }!Route {
    // Classify: the client, the site and the cache key.
    const is_from_peer = exchange.peer.is_node;
    if (!identify(loop, exchange, request)) return error.PeerRefused;
    const host = classify(loop, exchange, request) orelse return error.UrlTooLong;
    const site = host.site;
    const serial = request_logging.recordTexts(loop, exchange, request);
    errdefer failed_serial.* = serial;
    image_preloads.classify(loop, exchange, request, site);
    exchange.attribution.purpose = browser_prefetch.findPurpose(request);
    const key = site.writeKey(request, &loop.key) orelse return error.UrlTooLong;
    const hash = loop.slab.hashKey(key);

    // Apply the site's rules.
    const evaluation, const decision = .{ &loop.evaluation, &loop.evaluation.decision };
    const limiter = limiterFor(loop, exchange, &host);
    try applyRules(loop, exchange, request, site, key, &limiter);

    // Look up the cache, and apply the rules that count only misses.
    const fetch_settings = if (request.is_object_api) null else host.fetch_settings.load(.acquire);
    const may_use_cache = decision.response == null and
        !decision.bypasses_cache and
        !decision.needs_authorization and
        request.image_preload != .prefixed and
        !exchange.from_peer.mayBeOutdated() and
        (!request.is_object_api or areObjectsCurrent(loop, exchange)) and
        exchange.from_peer.mayHit(fetch_settings, key);
    const lookup = if (may_use_cache)
        hit.lookUp(loop, exchange, request, site, key, hash, serial, fetch_settings != null)
    else
        .miss;
    if (lookup == .miss and mayReachOrigin(request, site)) {
        try applyMissRules(evaluation, exchange, site);
    }

    var routed = Route{
        .next = switch (lookup) {
            .served => .done,
            .served_stale => .revalidate,
            // A request that has overridden a rule must never become a miss.
            .stale, .miss => if (decision.response != null)
                if (overridesRule(loop, request, decision, &limiter)) .python else .rule
            else if (isForPython(loop, site, request))
                .python
            else
                .miss,
        },
        .site = site,
        .settings = fetch_settings,
        .key = key,
        .hash = hash,
        .serial = serial,
    };
    if (routed.next == .python and !is_from_peer) try routeToNode(loop, request, &routed);
    return routed;
}

/// Set `loop.evaluation`, and make the exchange apply its decision to the response if necessary.
fn applyRules(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *Request,
    site: *const Site,
    key: []const u8,
    limiter: *const Limiter,
) error{UrlTooLong}!void {
    const decision, const is_from_peer = .{ &loop.evaluation.decision, exchange.peer.is_node };
    // The rules apply to the request that follows. A header rule could remove this page's sandbox.
    if (navigation_retry.findTarget(request)) |target| {
        decision.* = .{ .response = try synthetic.makeRetryPage(loop, request, target) };
        return;
    }
    try loop.evaluation.evaluate(if (request.is_object_api) &.{} else site.rules, .{
        .request = request,
        .key = key,
        .address = limiter.address,
        .location = .{ .databases = &loop.geo },
        .challenge_issuer = loop.challengeIssuer(),
        .limiter = if (is_from_peer or loop.is_dry_run) null else limiter,
        .now_s = loop.wall_s,
        .skipped_tags = exchange.from_peer.skippedTags(),
    }, &loop.rule_scratch);
    if (is_from_peer) return;
    if (decision.cookieless) |admitted| exchange.cookieless = admitted.kind;
    decision.prefetch_edits = browser_prefetch.chooseEdits(request, site, loop.isSaturated());
    if (!request.is_object_api) decision.removed_query = .init(key, request.target);
    if (response_headers.hasEffect(decision) or decision.body_limit != null) {
        exchange.decision = decision;
    }
}

fn applyMissRules(
    evaluation: *Evaluation,
    exchange: *Exchange,
    site: *const Site,
) error{UrlTooLong}!void {
    try evaluation.evaluateMiss();
    const decision = &evaluation.decision;
    if (decision.cookieless) |admitted| exchange.cookieless = admitted.kind;
    decision.permits_peer_redirect = site.flags & site_table.Flag.redirects_downloads != 0 and
        !exchange.peer.is_node and peer_redirect_safety.permitsRules(evaluation);
}

/// Do not pass a request to Python if the engine has the response to it.
fn routeToNode(loop: *LoopContext, request: *const Request, routed: *Route) error{UrlTooLong}!void {
    const decision, const site = .{ &loop.evaluation.decision, routed.site };
    if (!request.head.is_encoded) {
        const line = synthetic.writeEncodedLocation(request, &loop.variant_key);
        decision.response_lines = line catch return error.UrlTooLong;
        decision.response = &synthetic.not_encoded;
    } else if (request.is_object_api) {
        if (!synthetic.isObjectMissing(loop, site, request, routed.key, routed.hash)) return;
        decision.response = &synthetic.missing_object;
    } else if (site.flags & site_table.Flag.unknown_host != 0 and !isForNode(loop, request)) {
        decision.response = synthetic.forUnknownHost(request);
    } else return;
    routed.next = .node;
}

fn mayReachOrigin(request: *const Request, site: *const Site) bool {
    return browser_prefetch.findFallback(request, site) == null;
}

/// Whether this node's copies of uploaded objects reflect the writes that the request must see.
fn areObjectsCurrent(loop: *const LoopContext, exchange: *const Exchange) bool {
    return exchange.from_peer.position < loop.shared.cluster.objects_end.load(.seq_cst);
}

/// Identify the client. Returns false if the request is from a peer and has been refused.
fn identify(loop: *LoopContext, exchange: *Exchange, request: *Request) bool {
    exchange.is_head_method = request.method == .head;
    exchange.minor_version = request.head.minor_version;
    exchange.disposition = dispositionOf(loop, request);
    exchange.decoder = .{};
    exchange.cookieless, exchange.page_policy = .{ null, null };
    if (exchange.peer.is_node) return peer_requests.admit(loop, exchange, request);
    abi_types.bump(&loop.stats.requests, 1);
    client_identity.identify(loop.sites, loop.slab, exchange, request);
    exchange.has_local_alias =
        client_identity.applyAlias(loop.local_alias, loop.sites, &exchange.client.address, request);
    const keys = &loop.shared.challenge_keys;
    peer_redirect.restore(loop.sites, loop.cluster.public_url, keys, loop.wall_s, request);
    return true;
}

/// Find the host, and normalize the target. Returns null if that is too long.
fn classify(loop: *LoopContext, exchange: *Exchange, request: *Request) ?site_table.Host {
    const host = loop.sites.findHost(request.authority.slice());
    if (!exchange.peer.is_node) {
        request.is_object_api = loop.sites.isObjectPath(request.authority.slice(), request.target);
        exchange.attribution = .{ .row = if (request.is_object_api) 0 else host.row };
        if (host.site.flags & site_table.Flag.redirects_downloads != 0 or
            loop.sites.object_hosts.len > 0)
        {
            exchange.page_policy = loop.shared.page_policies.claim(host.siteId());
            exchange.is_navigation = navigation_retry.isNavigation(request);
        }
    }
    // Object API keys are opaque. For a site, the key, the rules and the origin all use the
    // normalized path.
    if (!request.is_object_api) {
        request.target = dot_segments.remove(request.target, &loop.target) orelse return null;
    }
    request.owner = host.owner;
    host.site.classifyCookies(request);
    return host;
}

fn dispositionOf(loop: *const LoopContext, request: *const Request) Disposition {
    // A client that requested an upgrade may already be sending the new protocol.
    if (!request.keep_alive) {
        return if (request.is_upgrade) .linger else .close;
    }
    if (loop.is_draining) return .linger;
    return if (request.head.minor_version == 0) .keep_alive else .next_request;
}

fn limiterFor(
    loop: *const LoopContext,
    exchange: *const Exchange,
    host: *const site_table.Host,
) Limiter {
    return .{
        .buckets = loop.shared.rate_limits,
        .site_id = host.siteId(),
        .address = &exchange.client.address,
        .now_ns = loop.now_us * std.time.ns_per_us,
    };
}

/// Whether the node handles the request although a site rule has a response for it. A target that
/// must be encoded is redirected first, unless the rule rejects the request.
fn overridesRule(
    loop: *const LoopContext,
    request: *const Request,
    decision: *const Decision,
    limiter: *const Limiter,
) bool {
    if (decision.response.?.status >= 400 or decision.handlesPreflight(request)) {
        return isForNode(loop, request) and
            (loop.is_dry_run or limiter.take(&.{rejected_client_limit}) == 0);
    }
    for (request.target) |byte| {
        if (!std.ascii.isAscii(byte)) return true;
    }
    return isForNode(loop, request);
}

/// Whether the request is a purge, a pending ACME challenge or a readiness probe. A challenge with
/// an unknown token belongs to the site, whose origin may have its own ACME client.
fn isForNode(loop: *const LoopContext, request: *const Request) bool {
    const routing = loop.shared.routing.load(.monotonic);
    if (routing.handles_purge and std.mem.eql(u8, request.head.method, "PURGE")) return true;
    if (routing.handles_ban and std.mem.eql(u8, request.head.method, "BAN")) return true;
    if (std.mem.startsWith(u8, request.target, acme_path)) {
        return loop.shared.learned.acme_targets.contains(loop.slab.hashKey(request.target));
    }
    return isReadinessProbe(request);
}

fn isReadinessProbe(request: *const Request) bool {
    return std.mem.eql(u8, std.mem.sliceTo(request.target, '?'), ready_path);
}

// ---------------------------------------------------------------- dispatch

/// Pass the request to a miss or to Python.
fn dispatch(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    routed: *const Route,
) void {
    if (browser_prefetch.isForRules(request, routed.site) or isReadinessProbe(request)) {
        request_logging.markOwnResponse(exchange);
    }
    const quota_keys = in_flight_request_limit.quotaKeysOf(
        loop.slab,
        &exchange.client,
        request,
        routed.site,
    );
    exchange.slot = loop.shared.waiting.take(quota_keys) orelse {
        if (!mayReachOrigin(request, routed.site)) return respond(loop, exchange, request, routed);
        request_logging.sampleResponse(loop, exchange, request, .{
            .status = 503,
            .outcome = abi_types.Outcome.@"error",
            .reason = "overloaded",
        });
        return synthetic.shed(loop, exchange, request, routed.hash, routed.serial);
    };
    exchange.decoder = if (request.is_chunked)
        body_decoder.Decoder.initChunked()
    else
        body_decoder.Decoder.initLength(request.content_length);
    exchange.request_body_bytes = 0;
    exchange.on_half_close = .serve;
    exchange.body_flow = if (request.expects_continue) .expecting else .flowing;
    const hash = browser_prefetch.hashKey(loop, request, routed.key, routed.hash);
    const access = abi_types.Access{
        .hash = .{ hash.lo, hash.hi },
        .client_hash = browser_prefetch.hashClient(exchange, request),
        .flags = prefetch_training_flags.flagsOfDispatched(exchange, request),
        .serial = routed.serial,
    };
    exchange.account = .{ .access = access, .started_us = loop.now_us, .timed_as = .other };
    exchange.move(.dispatch);
    const blob = createEvent(loop, exchange, request, routed) orelse {
        exchange.slot.release();
        exchange.releaseDecision();
        return synthetic.reject(loop, exchange, 503);
    };
    exchange.has_local_events = blob.snapshot != null;
    exchange.credit = if (exchange.has_local_events and
        request.hasBody() and
        !request.expects_continue)
        body_window_bytes
    else
        0;
    request_events.sendRequest(loop, exchange, blob);
}

/// Start a background revalidation for a stale hit. If that fails, a later hit tries again.
fn revalidate(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    routed: *const Route,
) void {
    const key, const hash = .{ routed.key, routed.hash };
    const blob = request_events.createRequest(loop, exchange, request, key, hash) orelse return;
    blob.attachSnapshot(loop, request, routed.site, routed.settings) catch return blob.destroy();
    request_events.sendRevalidation(loop, blob);
}

/// Create the REQUEST event, and keep what the response will need. Returns null if out of memory.
fn createEvent(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    routed: *const Route,
) ?*request_events.Blob {
    exchange.retainDecision(loop.sites) catch return null;
    const key, const hash = .{ routed.key, routed.hash };
    const blob = request_events.createRequest(loop, exchange, request, key, hash) orelse {
        return null;
    };
    if (routed.next == .python) {
        if (loop.shared.buffer_budget.hasSpaceForMessages()) return blob;
        blob.destroy();
        return null;
    }
    blob.attachSnapshot(loop, request, routed.site, routed.settings) catch {
        blob.destroy();
        return null;
    };
    return blob;
}

/// Whether the request is for the node itself or for no site. neuro/edge/router.py serves it,
/// unless `routeToNode` finds a response.
fn isForPython(loop: *const LoopContext, site: *const Site, request: *const Request) bool {
    return request.is_object_api or
        !request.head.is_encoded or
        hit.isExcluded(loop, site, request) or
        isForNode(loop, request);
}
