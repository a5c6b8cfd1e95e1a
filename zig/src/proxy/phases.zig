//! The life of a request in the engine, as a sequence of phases.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const body_decoder = @import("../http/body_decoder.zig");
const dot_segments = @import("../http/dot_segments.zig");
const in_flight_request_limit = @import("../shared/limits/in_flight_request_limit.zig");
const rate_limit = @import("../rules/rate_limit.zig");
const response_headers = @import("../rules/response_headers.zig");
const site_table = @import("../rules/site_table.zig");
const prefetch_training_flags = @import("prefetch_training_flags.zig");
const request_logging = @import("request_logging.zig");
const client_identity = @import("client_identity.zig");
const request_events = @import("request_events.zig");
const hit = @import("hit.zig");
const synthetic = @import("synthetic.zig");
const peer_requests = @import("peer_requests.zig");
const Decision = @import("../rules/rule_table.zig").Decision;
const Disposition = @import("exchange_state.zig").Disposition;
const Exchange = @import("exchange.zig").Exchange;
const FetchSettings = @import("../rules/fetch_settings.zig").FetchSettings;
const Hash = @import("../arena/object_layout.zig").Hash;
const Limiter = rate_limit.Limiter;
const LoopContext = @import("event_loop_context.zig").LoopContext;
const Request = @import("../http/request_semantics.zig").Request;
const Site = site_table.Site;
const upload_window_bytes = @import("exchange.zig").upload_window_bytes;

const acme_path = "/.well-known/acme-challenge/";
const ready_path = "/.well-known/neurocache-ready";
const speculation_rules_path = "/.neurocache/next/";

/// Limit on the requests for the node itself from a client that the site's rules reject, so that it
/// cannot flood Python with them. The burst is for applications that purge many URLs at once.
const rejected_client_limit = rate_limit.Limit{
    .id = 0,
    .interval_ns = std.time.ns_per_s / 100,
    .burst = 2000,
    .is_per_client = true,
};

/// Handle a valid request: respond by a site rule or from the cache, or dispatch it.
pub fn handleRequest(loop: *LoopContext, exchange: *Exchange, request: *Request) void {
    // Classify: the client, the site and the cache key.
    const is_from_peer = exchange.peer.is_node;
    if (!identify(loop, exchange, request)) return;
    const host = classify(loop, exchange, request) orelse {
        return synthetic.reject(loop, exchange, 414);
    };
    const site = host.site;
    const serial = request_logging.recordTexts(loop, exchange, request);
    const key = site.writeKey(request, &loop.key) orelse {
        return synthetic.reject(loop, exchange, 414);
    };
    const hash = loop.slab.hashKey(key);

    // Apply the site's rules.
    const evaluation = &loop.evaluation;
    const decision = &evaluation.decision;
    const limiter = limiterFor(loop, exchange, &host);
    evaluation.evaluate(
        if (request.is_object_api) &.{} else site.rules,
        .{
            .request = request,
            .key = key,
            .address = limiter.address,
            .limiter = if (is_from_peer) null else &limiter,
            .now_s = loop.wall_s,
            .skipped_tags = exchange.from_peer.skippedTags(),
        },
        &loop.rule_scratch,
    ) catch return synthetic.reject(loop, exchange, 414);
    if (!is_from_peer and (response_headers.hasEffect(decision) or decision.body_limit != null)) {
        exchange.decision = decision;
    }
    defer exchange.forgetBorrowedDecision();

    // Look up the cache, and apply the rules that count only misses.
    const fetch_settings = if (request.is_object_api) null else host.fetch_settings.load(.acquire);
    const may_use_cache = decision.response == null and
        !decision.bypasses_cache and
        !exchange.from_peer.mayBeOutdated() and
        exchange.from_peer.mayHit(fetch_settings, key);
    const lookup = if (may_use_cache)
        hit.lookUp(loop, exchange, request, site, key, hash, serial, fetch_settings != null)
    else
        .miss;
    if (lookup == .served_stale) {
        return revalidate(loop, exchange, request, key, hash, site, fetch_settings.?);
    }
    if (lookup == .served) return;
    if (lookup != .stale) {
        evaluation.evaluateMiss() catch return synthetic.reject(loop, exchange, 414);
    }

    // Send the response of a rule, or fetch one (fetch/phases.zig).
    if (decision.response != null and !overridesRule(loop, request, decision, &limiter)) {
        synthetic.discardBody(exchange, request);
        return synthetic.respond(
            loop,
            exchange,
            decision,
            site.flags & site_table.Flag.x_cache != 0,
            serial,
        );
    }
    dispatch(loop, exchange, request, key, hash, site, fetch_settings, serial);
}

/// Identify the client. Returns false if the request is from a peer and has been refused.
fn identify(loop: *LoopContext, exchange: *Exchange, request: *Request) bool {
    exchange.is_head_method = request.method == .head;
    exchange.minor_version = request.head.minor_version;
    exchange.disposition = dispositionOf(loop, request);
    exchange.decoder = .{};
    if (exchange.peer.is_node) return peer_requests.admit(loop, exchange, request);
    abi_types.bump(&loop.stats.requests, 1);
    client_identity.identify(loop.sites, loop.slab, exchange, request);
    return true;
}

/// Find the host, and normalize the target. Returns null if that is too long.
fn classify(loop: *LoopContext, exchange: *Exchange, request: *Request) ?site_table.Host {
    const host = loop.sites.findHost(request.authority.slice());
    if (!exchange.peer.is_node) {
        request.is_object_api = loop.sites.isObjectApi(host.site, request);
        exchange.row = if (request.is_object_api) 0 else host.row;
    }
    // Object API keys are opaque. For a site, the key, the rules and the origin all use the
    // normalized path.
    if (!request.is_object_api) {
        request.target = dot_segments.remove(request.target, &loop.target) orelse return null;
    }
    request.has_session_cookie = request.has(.cookie) and !host.site.cookies.areAllOf(request);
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
    if (decision.response.?.status >= 400) {
        return isForNode(loop, request) and limiter.take(&.{rejected_client_limit}) == 0;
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
    return std.mem.eql(u8, std.mem.sliceTo(request.target, '?'), ready_path);
}

// ---------------------------------------------------------------- dispatch

/// Pass the request to a miss or to Python.
fn dispatch(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    key: []const u8,
    hash: Hash,
    site: *const Site,
    fetch_settings: ?*FetchSettings,
    serial: u64,
) void {
    const quota_keys = in_flight_request_limit.quotaKeysOf(
        loop.slab,
        &exchange.client,
        request,
        site,
    );
    exchange.slot = loop.shared.waiting.take(quota_keys) orelse
        return synthetic.shed(loop, exchange, request, hash, serial);
    exchange.decoder = if (request.is_chunked)
        body_decoder.Decoder.initChunked()
    else
        body_decoder.Decoder.initLength(request.content_length);
    exchange.uploaded_bytes = 0;
    exchange.upload = if (request.expects_continue) .expecting else .flowing;
    const access = abi_types.Access{
        .hash = .{ hash.lo, hash.hi },
        .client_hash = exchange.client.hash,
        .flags = prefetch_training_flags.flagsOfDispatched(exchange, request),
        .serial = serial,
    };
    exchange.account = .{ .access = access, .started_us = loop.now_us, .timed_as = .other };
    exchange.move(.dispatch);
    const blob = createEvent(loop, exchange, request, key, hash, site, fetch_settings) orelse {
        exchange.slot.release();
        exchange.releaseDecision();
        return synthetic.reject(loop, exchange, 503);
    };
    exchange.has_local_events = blob.snapshot != null;
    exchange.credit = if (exchange.has_local_events and
        request.hasBody() and
        !request.expects_continue)
        upload_window_bytes
    else
        0;
    request_events.sendRequest(loop, exchange, blob);
}

/// Start a background revalidation for a stale hit. If that fails, a later hit tries again.
fn revalidate(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    key: []const u8,
    hash: Hash,
    site: *const Site,
    settings: *FetchSettings,
) void {
    const blob = request_events.createRequest(loop, exchange, request, key, hash) orelse return;
    blob.attachSnapshot(loop, request, site, settings) catch return blob.destroy();
    request_events.sendRevalidation(loop, blob);
}

/// Create the REQUEST event, and keep what the response will need. Returns null if out of memory.
fn createEvent(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    key: []const u8,
    hash: Hash,
    site: *const Site,
    settings: ?*FetchSettings,
) ?*request_events.Blob {
    exchange.retainDecision(loop.sites) catch return null;
    const blob = request_events.createRequest(loop, exchange, request, key, hash) orelse {
        return null;
    };
    // A request that has overridden a rule must never become a miss.
    if (loop.evaluation.decision.response != null or
        isForControlPlane(loop, site, settings, request))
    {
        if (loop.shared.buffer_budget.hasRoomForMessages()) return blob;
        blob.destroy();
        return null;
    }
    blob.attachSnapshot(loop, request, site, settings) catch {
        blob.destroy();
        return null;
    };
    return blob;
}

/// Whether neuro/endpoints/router.py serves the request, because it is for the node itself or for
/// no site.
fn isForControlPlane(
    loop: *const LoopContext,
    site: *const Site,
    settings: ?*FetchSettings,
    request: *const Request,
) bool {
    if (request.is_object_api or
        !request.head.is_encoded or
        hit.needsPython(loop, site, request) or
        isForNode(loop, request))
    {
        return true;
    }
    if (settings == null and !loop.shared.routing.load(.monotonic).opens_sites) return true;
    return site.flags & site_table.Flag.speculation_rules != 0 and
        std.mem.startsWith(u8, request.target, speculation_rules_path);
}
