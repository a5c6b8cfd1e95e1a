//! The first phase of a miss. It waits until Python has loaded (opened) the request's site, and
//! until the client is authorized. It also responds to the requests that must not reach an origin,
//! such as forwarding loops. neuro/edge/router.py replies to the queries for a site.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const forwarding = @import("../http/proxying/forwarding.zig");
const browser_prefetch = @import("../proxy/prediction/browser_prefetch.zig");
const python = @import("messages/python.zig");
const failure = @import("failure.zig");
const forward_auth = @import("drivers/forward_auth.zig");
const image_redirect = @import("drivers/image_redirect.zig");
const tracing = @import("tracing.zig");
const speculation_rules = @import("drivers/speculation_rules.zig");
const Address = @import("../net/remote_address.zig").Address;
const Error = @import("state/error.zig").Error;
const Headers = @import("../http/headers.zig").Headers;
const Input = @import("state/input.zig").Input;
const Miss = @import("miss.zig").Miss;
const Scratch = @import("../http/scratch.zig").Scratch;

const open_timeout_ms = 60_000;
/// How often one request may query Python to load its site's configuration before it gets a 503.
/// Each reload of the configuration during the wait can make another query necessary.
const open_queries_max = 8;
const allow = "Allow: GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS\r\n";

/// Do the checks that precede the cache lookup: wait for the site's configuration, run forward
/// authentication, and respond to requests that must not reach an origin. Returns true if the miss
/// may proceed to the lookup. Otherwise, it has finished, or continues after a wait.
pub fn route(miss: *Miss, scratch: *Scratch) Error!bool {
    if (!miss.input.snapshot.has_settings) {
        miss.stage.routing.query_count += 1;
        try miss.sendQuery(.open_site, open_timeout_ms, onSiteOpened);
        return false;
    }
    if (miss.input.snapshot.request.image_preload == .prefixed) {
        try image_redirect.serve(miss, scratch);
        return false;
    }
    if (!try forward_auth.authorize(miss, scratch)) return false;
    miss.enter(.looking_up);
    if (miss.input.is_background) return true;
    const headers = try miss.input.clientHeaders(scratch);
    miss.trace = try tracing.begin(&miss.input, headers);
    warnOfUntrustedProxy(&miss.input);
    if (forwarding.countPasses(headers, miss.input.snapshot.settings.cdn_id) > 0) {
        miss.input.has_passed_before = true;
        // The earlier pass may hold the cache lock.
        miss.collapsing.result = .fetch_separately;
    }
    const response = findLocalResponse(&miss.input, headers) orelse return true;
    if (response.reason == .speculation_rules) {
        try speculation_rules.serve(miss, scratch, headers);
    } else {
        try failure.send(miss, scratch, response);
    }
    return false;
}

/// Return the response that the node generates for a request that must not reach an origin, such as
/// a TRACE or a forwarding loop. Returns null for an ordinary request.
pub fn findLocalResponse(input: *const Input, headers: Headers) ?failure.Synthetic {
    const method = input.snapshot.request.head.method;
    if (std.mem.eql(u8, method, "CONNECT") or std.mem.eql(u8, method, "TRACE")) {
        // CONNECT would make this an open proxy, and TRACE would reveal internal headers.
        return .{
            .status = 405,
            .reason = .method,
            .text = "Method not allowed",
            .proxy_error = "http_request_denied",
            .lines = allow,
        };
    }
    if (forwarding.isLoop(headers, input.snapshot.settings.cdn_id)) {
        const text =
            "Forwarding loop detected; check that the origin does not point back to this node";
        return .{
            .status = 508,
            .reason = .loop,
            .text = text,
            .proxy_error = "proxy_loop_detected",
        };
    }
    if (std.mem.eql(u8, method, "OPTIONS") and forwarding.maxForwards(headers) == 0) {
        // The request is addressed to this node (RFC 9110 section 7.6.2).
        return .{
            .status = 204,
            .reason = .method,
            .text = "",
            .lines = allow,
        };
    }
    const is_for_rules = browser_prefetch.isForRules(&input.snapshot.request, input.snapshot.site);
    return if (is_for_rules) speculation_rules.empty_rules else null;
}

/// Warn once per thread if a request from loopback has X-Forwarded-Proto, but its sender is not a
/// trusted proxy. The node ignores that header then, which is a common cause of redirect loops.
fn warnOfUntrustedProxy(input: *const Input) void {
    const kept_flags = abi_types.EventFlag.peer_loopback | abi_types.EventFlag.relayed;
    const flags = input.event.event.flags & kept_flags;
    if (flags != abi_types.EventFlag.peer_loopback or
        input.isForPeer() or
        input.context.has_warned_of_proxy or
        !input.snapshot.request.hasNamed("x-forwarded-proto"))
    {
        return;
    }
    input.context.has_warned_of_proxy = true;
    python.notifyAlways(input, .untrusted_proxy);
}

// ---------------------------------------------------------------- sites that are not open yet

fn onSiteOpened(miss: *Miss, scratch: *Scratch, reply: ?[]const u8) Error!void {
    if (!tryAdoptSettings(&miss.input)) {
        const is_usable = try moveToCurrentTable(&miss.input);
        const may_retry = reply != null and miss.stage.routing.query_count < open_queries_max;
        if (!is_usable or !(tryAdoptSettings(&miss.input) or may_retry)) {
            return failure.send(miss, scratch, .{
                .status = 503,
                .reason = .site_unavailable,
                .text = "The configuration of this site is being loaded; try again later",
                .lines = "Retry-After: 1\r\n",
            });
        }
    }
    // The thread loads the newest table in its next iteration.
    miss.setTimer(if (miss.input.snapshot.has_settings) 0 else 1);
}

fn tryAdoptSettings(input: *const Input) bool {
    const snapshot = input.snapshot;
    const routed_site = snapshot.table.findHost(snapshot.request.authority.slice());
    snapshot.settings = routed_site.fetch_settings.load(.acquire) orelse return false;
    snapshot.has_settings = true;
    return true;
}

/// Evaluate a request again with the current configuration, after a reload has happened while it
/// waited for its site to be loaded. Python loads no more sites into the configuration that it has
/// replaced. Returns false if the new rules reject the request or give it another cache key.
fn moveToCurrentTable(input: *const Input) error{OutOfMemory}!bool {
    const loop = input.loop();
    const snapshot = input.snapshot;
    const request = &snapshot.request;
    if (snapshot.table == loop.sites) return true;
    const site = loop.sites.find(request.authority.slice());
    site.classifyCookies(request);
    const key = input.primaryKey();
    if (!std.mem.eql(u8, key, site.writeKey(request, &loop.key) orelse return false)) return false;
    const address = Address{
        .family = input.event.event.client_family,
        .bytes = input.event.event.client_address,
    };
    loop.evaluation.evaluate(
        site.rules,
        .{
            .request = request,
            .key = key,
            .address = &address,
            .location = .{ .databases = &loop.geo },
            .challenge_issuer = loop.challengeIssuer(),
            .limiter = null,
            .now_s = loop.wall_s,
            .skipped_tags = input.from_peer.skippedTags(),
        },
        &loop.rule_scratch,
    ) catch return false;
    if (loop.evaluation.decision.response != null) return false;
    const decision = try loop.evaluation.decision.createCopy(.of(snapshot));
    snapshot.decision.destroyCopy();
    snapshot.table.release();
    snapshot.table, snapshot.site, snapshot.decision = .{ loop.sites.retain(), site, decision };
    return true;
}
