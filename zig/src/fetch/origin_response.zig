//! Applies the site rules and the caching rules to an origin's response, and then stores it,
//! updates a stored response from it, or passes it to the client.

const std = @import("std");
const anonymity = @import("../rules/origin/anonymity.zig");
const browser_prefetch = @import("../proxy/prediction/browser_prefetch.zig");
const request_rules = @import("../rules/origin/request_rules.zig");
const abi_types = @import("../shared/abi_types.zig");
const cache_control = @import("../http/caching/cache_control.zig");
const http_headers = @import("../http/headers.zig");
const caching_types = @import("../http/caching/types.zig");
const evaluation = @import("../http/caching/evaluation.zig");
const caching_invalidation = @import("../http/caching/invalidation.zig");
const validation = @import("../http/caching/validation.zig");
const vary = @import("../http/caching/vary.zig");
const header_classes = @import("../http/proxying/header_classes.zig");
const object_registration = @import("../slab/object_registration.zig");
const implicit_vary = @import("../rules/implicit_vary.zig");
const response_rules = @import("../rules/origin/response_rules.zig");
const upstream_fetch = @import("../upstream/fetch.zig");
const background = @import("background.zig");
const cache_entry = @import("storing/cache_entry.zig");
const cache_fill = @import("storing/cache_fill.zig");
const client_response = @import("client_response.zig");
const empty_response = @import("storing/empty_response.zig");
const failure = @import("failure.zig");
const long_lived = @import("long_lived.zig");
const hints = @import("learning/hints.zig");
const image = @import("storing/image.zig");
const origin_request = @import("origin_request.zig");
const passthrough = @import("passthrough.zig");
const publishing = @import("drivers/publishing.zig");
const reducing = @import("drivers/reducing.zig");
const slices = @import("slices/slices.zig");
const slicing = @import("drivers/slicing.zig");
const speculation_rules = @import("drivers/speculation_rules.zig");
const downloading = @import("drivers/downloading.zig");
const filling = @import("drivers/filling.zig");
const invalidating = @import("drivers/invalidating.zig");
const CacheUse = @import("state/cache_use.zig").CacheUse;
const CacheRequest = request_rules.CacheRequest;
const Command = @import("../shared/python_command.zig").Command;
const Error = @import("state/error.zig").Error;
const Headers = http_headers.Headers;
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Input = @import("state/input.zig").Input;
const Lines = @import("../http/response_parser.zig").Lines;
const Metadata = @import("../http/caching/metadata.zig").Metadata;
const Miss = @import("miss.zig").Miss;
const Reason = @import("../http/caching/types.zig").Reason;
const Scratch = @import("../http/scratch.zig").Scratch;
const Transformed = response_rules.Transformed;

/// A cacheable body that arrives within this time and size is stored in one step. That is cheaper
/// than a streaming fill, and gives the first client a Content-Length.
const buffer_timeout_ms = 20;
const buffered_bytes_max = upstream_fetch.window_bytes;
const content_headers = http_headers.staticNames(&.{
    "content-encoding",
    "content-language",
    "content-length",
    "content-type",
});
const content_range = http_headers.staticNames(&.{"content-range"});
const set_cookie = http_headers.staticNames(&.{"set-cookie"});

/// Whether enough of the origin's response has arrived to decide whether to cache it. Normally that
/// needs only the headers. If the body is being buffered, it must have ended, filled the buffer or
/// timed out.
pub fn isReady(miss: *const Miss) bool {
    const fetch = miss.fetch.?;
    if (miss.stage == .fetching) return fetch.hasHead();
    return fetch.phase == .done or fetch.phase == .failed or fetch.isHeld() or !fetch.hasAlarm();
}

pub fn storeOrPass(miss: *Miss, scratch: *Scratch) Error!void {
    const fetch = miss.fetch.?;
    const head = &fetch.reading.head;
    const received = try Headers.parse(scratch, head.lines);
    if (miss.background.kind == .download) {
        const headers = try endToEndHeaders(miss, fetch, scratch, received);
        return downloading.advance(miss, scratch, headers);
    }
    if (head.status == 101) {
        return long_lived.openTunnel(
            miss,
            scratch,
            try endToEndHeaders(miss, fetch, scratch, received),
        );
    }
    slices.correctStatus(&miss.origin, fetch, received);
    const stored: ?Headers = if (miss.cache.stale) |stale|
        try cache_entry.readHeaders(scratch, stale)
    else
        null;
    var response = try applySiteRules(miss, scratch, miss.input.request, received, stored);
    if (miss.slices.transfer) |transfer| {
        if (!try mayStoreSlices(miss, fetch, scratch, &response)) transfer.stopStoring();
        return slicing.onResponse(miss, scratch, response.evaluated);
    }
    try image.adaptResponse(&miss.input, fetch, scratch, &response, stored);
    if (!miss.cache.is_used or miss.cache.forward == .method) {
        return invalidateAndPass(miss, fetch, scratch, &response);
    }
    try background.recordLocation(miss, response.headers);
    if (!background.acceptsStatus(miss, head.status)) {
        return pass(miss, scratch, &response, .background_fetch_rejected, false);
    }
    if (background.protectsContent(miss)) switch (empty_response.classify(fetch)) {
        .not_empty => {},
        .undecided => return awaitBody(miss, fetch),
        .empty => {
            background.recordEmpty(miss);
            return pass(miss, scratch, &response, .background_fetch_rejected, false);
        },
    };
    if (head.status == 304 and miss.cache.is_conditional) {
        return applyNotModified(miss, fetch, scratch, &response, stored.?);
    }
    if (try isForOneClient(miss, scratch, response.evaluated, &.{})) {
        return pass(miss, scratch, &response, .unkeyed_header, true);
    }
    if (head.status == 304) return pass(miss, scratch, &response, .client_precondition, false);
    if (std.mem.eql(u8, miss.origin.head.method, "HEAD")) {
        return applyHead(miss, fetch, scratch, &response, stored);
    }

    if (displacesOnDemand(miss, head.status)) miss.cache.store_rejection = .request_no_cache;

    try slices.interpret(
        &miss.slices,
        &miss.input,
        &miss.cache,
        &miss.origin,
        fetch,
        scratch,
        &response,
    );
    if (miss.slices.content == null) try response.hideCompressedRanges(scratch);
    var outcome = try evaluate(miss, fetch, scratch, &response);
    // Set-Cookie stays stripped only if other clients can be served from the response.
    if (response.unstripped != null and
        outcome == .store and
        !isReusable(&miss.input, &outcome.store.entry))
    {
        response = try response.withCookies(scratch);
        outcome = try evaluate(miss, fetch, scratch, &response);
    }
    const policy = &miss.input.snapshot.settings.policy;
    const action = try reviewClientHeaders(miss, scratch, received, &response, &outcome);
    const is_page = head.status < 300 and publishing.isPage(head.lines);
    switch (action) {
        .proceed => {},
        .share_by_rule => if (is_page and response.basis.is_published_only) {
            if (!try checkFields(miss, scratch, &response)) return;
        },
        .store_without_rule => reducing.removeRule(&outcome.store.entry, response.basis, policy),
        .withhold, .withhold_always => {
            if (is_page and publishing.needsOwnPage(miss)) {
                if (publishing.awaitsPage(miss)) return;
                publishing.recordOwnPage(miss);
            }
            reducing.withhold(miss, action);
            return pass(miss, scratch, &response, reducing.explainWithholding(miss), false);
        },
        .unpublished => {
            hints.notifyFirstView(&miss.input, head.status, head.lines);
            outcome = .{ .pass = .unpublished };
        },
        .reject => outcome = .{ .pass = .no_explicit_freshness },
        .repeat => return reducing.repeat(miss, scratch),
    }
    miss.reduction.is_shared_by_rule = action == .share_by_rule;
    switch (outcome) {
        .store => |*decided| {
            if (try convertImage(miss, fetch, scratch, &response, &decided.entry) and
                !startBuffering(miss, fetch))
            {
                try store(miss, fetch, scratch, &response, &decided.entry, decided.reason);
            }
        },
        .pass => |reason| try passUncacheable(miss, fetch, scratch, &response, reason),
    }
}

/// Whether a client has demanded a refresh, and the response is not a new version of the stored
/// one. The client may have provoked it, as with a user agent that the origin redirects.
fn displacesOnDemand(miss: *const Miss, status: u16) bool {
    const stale = miss.cache.stale orelse return false;
    return cache_control.demandsRefresh(miss.input.request.message.headers) and
        status != stale.status() and status != 206;
}

/// Whether the form fields of a page allow sharing it. If not, the miss waits for the rest of the
/// page, has sent another request, or has ended.
fn checkFields(miss: *Miss, scratch: *Scratch, response: *const Transformed) Error!bool {
    if (publishing.awaitsPage(miss)) return false;
    if (miss.fetch.?.phase == .failed) return true; // `store` handles an incomplete body.
    reducing.recordRejection(miss, switch (publishing.recordFields(miss)) {
        .constant => return true,
        .unknown => {
            try reducing.resend(miss, scratch);
            return false;
        },
        .personal => .personal_form,
        .unreadable => .unreadable_page,
    });
    deleteStale(&miss.input, &miss.cache);
    if (miss.input.isAnonymous()) {
        const reason = reducing.explainWithholding(miss);
        try passUncacheable(miss, miss.fetch.?, scratch, response, reason);
    } else {
        try reducing.repeat(miss, scratch);
    }
    return false;
}

/// Whether the slices in a response may serve other clients. Their request has the client's own
/// headers, so with credentials or an unknown header, the rules for a whole response apply.
fn mayStoreSlices(
    miss: *Miss,
    fetch: *const Fetch,
    scratch: *Scratch,
    response: *const Transformed,
) Error!bool {
    if (miss.input.request.isImpersonal()) return true;
    if (try isForOneClient(miss, scratch, response.evaluated, &.{})) return false;
    var whole = describe(miss, fetch, response);
    whole.status = 200;
    whole.headers = try whole.headers.without(scratch, .{content_range});
    const policy = &miss.input.snapshot.settings.policy;
    return try evaluation.evaluate(scratch, miss.input.request.message, whole, policy) == .store;
}

/// Return the origin's response headers in the form for clients. Hop-by-hop headers are removed,
/// Via and Date are added, and URLs that name the origin are rewritten to those of the site.
pub fn endToEndHeaders(
    miss: *Miss,
    fetch: *Fetch,
    scratch: *Scratch,
    received: Headers,
) Error!Headers {
    const snapshot = miss.input.snapshot;
    const origin_host = miss.input.route().origin_host;
    const headers = if (miss.origin.member.is_shield)
        try browser_prefetch.withoutShieldEdits(scratch, &snapshot.request, snapshot.site, received)
    else
        received;
    return response_rules.receive(scratch, snapshot.site, snapshot.decision, headers, .{
        .minor_version = fetch.reading.head.minor_version,
        .origin_url = miss.origin.member.url,
        .origin_host = if (origin_host.len > 0) origin_host else null,
        .scheme = @tagName(snapshot.request.scheme),
        .authority = snapshot.request.authority.slice(),
        .now_s = @intCast(miss.loop().wall_s),
    });
}

fn applySiteRules(
    miss: *Miss,
    scratch: *Scratch,
    request: CacheRequest,
    received: Headers,
    stored: ?Headers,
) Error!Transformed {
    const snapshot = miss.input.snapshot;
    const fetch = miss.fetch.?;
    const head = &fetch.reading.head;
    const now_s: i64 = @intCast(miss.loop().wall_s);
    const headers = try endToEndHeaders(miss, fetch, scratch, received);
    return response_rules.transform(scratch, snapshot.site, snapshot.decision, request, .{
        .method = miss.origin.head.method,
        .path = std.mem.sliceTo(snapshot.request.target, '?'),
        .status = head.status,
        .headers = headers,
        .body_length = if (head.status == 204 or head.status == 304) 0 else head.content_length,
        .now_s = now_s,
        .stored = if (stored) |lines|
            .{ .status = miss.cache.stale.?.status(), .headers = lines }
        else
            null,
    });
}

/// Return the input from which the HTTP caching rules decide whether and how long to store a
/// response: its status, its headers, and the times of the request and the response.
fn describe(
    miss: *const Miss,
    fetch: *const Fetch,
    response: *const Transformed,
) caching_types.Response {
    const loop = miss.loop();
    // Use whole elapsed seconds. Two readings of a seconds clock would add one across each tick.
    const elapsed_s = (loop.now_us -| fetch.started_us) / std.time.us_per_s;
    return .{
        .status = if (miss.slices.content != null) 200 else fetch.reading.head.status,
        .headers = response.evaluated,
        .request_time_s = @intCast(loop.wall_s -| elapsed_s),
        .response_time_s = @intCast(loop.wall_s),
    };
}

fn evaluate(
    miss: *const Miss,
    fetch: *const Fetch,
    scratch: *Scratch,
    response: *const Transformed,
) Error!evaluation.Outcome {
    return evaluation.evaluate(
        scratch,
        miss.input.request.message,
        describe(miss, fetch, response),
        &miss.input.snapshot.settings.policy,
    );
}

/// Decide whether a response may be cached as `outcome` says, given which of the visitor's headers
/// the origin has seen. A response that only a site rule makes cacheable must not depend on them;
/// see drivers/reducing.zig.
fn reviewClientHeaders(
    miss: *Miss,
    scratch: *Scratch,
    received: Headers,
    response: *const Transformed,
    outcome: *const evaluation.Outcome,
) Error!reducing.Action {
    var candidate = reducing.Candidate{
        .entry = if (outcome.* == .store) &outcome.store.entry else null,
        .basis = response.basis,
        .policy = &miss.input.snapshot.settings.policy,
    };
    const is_private = outcome.* == .pass and outcome.pass == .private;
    var request = miss.input.request;
    const site, const decision = .{ miss.input.snapshot.site, miss.input.snapshot.decision };
    // An unknown header outside the cache key may hold credentials.
    const is_public_request = http_headers.containsAll(site.key.selecting_names, request.unkeyed);
    if (!is_private or !is_public_request or !anonymity.mayOverridePrivate(decision) or
        request.has_anonymous_address)
    {
        return reducing.review(miss, scratch, candidate);
    }
    request.has_anonymous_address = true;
    const overridden = try applySiteRules(miss, scratch, request, received, null);
    const anonymous_outcome = try evaluate(miss, miss.fetch.?, scratch, &overridden);
    if (anonymous_outcome == .store) {
        candidate.entry = &anonymous_outcome.store.entry;
        candidate.basis = overridden.basis;
        candidate.needs_anonymous_address = true;
    }
    return reducing.review(miss, scratch, candidate);
}

fn isReusable(input: *const Input, entry: *const evaluation.Entry) bool {
    const usable_until_s = entry.freshness.expiresS() + entry.freshness.stale_while_revalidate_s;
    return usable_until_s > input.loop().wall_s;
}

/// Whether the response may be specific to this client, because the request had a header that is
/// neither in the cache key nor in Vary. The names of such headers are recorded for the report.
fn isForOneClient(
    miss: *Miss,
    scratch: *Scratch,
    response: Headers,
    stored_names: vary.Names,
) Error!bool {
    const input = &miss.input;
    const policy = &input.snapshot.settings.policy;
    const names =
        try request_rules.findUnselecting(scratch, input.request, policy, response, stored_names);
    miss.cache.unshared_by = try input.keepAll(names);
    return names.len > 0;
}

/// If the site converts images, resize or re-encode the response as the request selects. `entry`
/// describes how it will be cached, or is null if it will not be. Returns true if the caller may
/// proceed with the response. Otherwise, the miss has failed, or waits for the body or the
/// conversion, after which `storeOrPass` runs again.
fn convertImage(
    miss: *Miss,
    fetch: *Fetch,
    scratch: *Scratch,
    response: *Transformed,
    entry: ?*evaluation.Entry,
) Error!bool {
    switch (try miss.image.convert(&miss.input, fetch, scratch, response, entry)) {
        .done => return true,
        .broken => try failure.respond(miss, scratch, fetch.cause()),
        .receiving => miss.enter(.buffering),
        .submitted => |query| {
            miss.releaseOriginSlot();
            try miss.awaitReply(query.id, query.timeout_ms, onImageConverted);
            miss.enter(.converting);
        },
    }
    if (miss.cache.lock) |lock| lock.stopPromotions();
    return false;
}

fn onImageConverted(miss: *Miss, scratch: *Scratch, reply: ?[]const u8) Error!void {
    miss.enter(.buffering);
    try miss.image.takeReply(miss.input.arena.allocator(), reply);
    try storeOrPass(miss, scratch);
}

/// Start a wait of up to 20 ms for the rest of a small cacheable body, so that it can be stored in
/// one step. Returns false if waiting is pointless or too costly, for example because the body is
/// complete or large.
fn startBuffering(miss: *Miss, fetch: *Fetch) bool {
    if (miss.stage == .buffering or
        fetch.phase == .done or
        fetch.phase == .failed or
        (fetch.reading.head.content_length orelse 0) > buffered_bytes_max)
    {
        return false;
    }
    if (miss.slices.layout != null or miss.loop().shared.buffer_budget.isUnderPressure()) {
        return false;
    }
    awaitBody(miss, fetch);
    return true;
}

/// Buffer the response body, and decide again whether to cache it (`storeOrPass`) when it is
/// complete, when it fills the buffer, or after 20 ms.
fn awaitBody(miss: *Miss, fetch: *Fetch) void {
    if (miss.stage != .buffering) miss.enter(.buffering);
    fetch.window = buffered_bytes_max + 1;
    fetch.setAlarm(buffer_timeout_ms);
    fetch.wake();
}

/// Forward a response that is not stored. With `is_hit_for_miss`, the node remembers for a while
/// that the key is uncacheable, so that further requests do not wait for each other's fetch.
fn pass(
    miss: *Miss,
    scratch: *Scratch,
    response: *const Transformed,
    reason: Reason,
    is_hit_for_miss: bool,
) Error!void {
    if (miss.input.is_background) return background.reject(miss, reason);
    var fitted = response.*;
    if (try slicing.fitOrRepeat(miss, scratch, &fitted, origin_request.send)) return;
    if (is_hit_for_miss) {
        miss.loop().shared.cache_locks.rememberUncacheable(miss.cache.key, miss.loop().now_ms);
    }
    try forward(miss, scratch, fitted, reason);
}

fn forward(miss: *Miss, scratch: *Scratch, original: Transformed, reason: Reason) Error!void {
    var response = original;
    if (!try convertImage(miss, miss.fetch.?, scratch, &response, null)) return;
    try passthrough.begin(miss, scratch, &response, reason);
}

/// Forward a response that must not be stored. If it shows that the resource itself has become
/// uncacheable, and not only this client's response, also delete the stored copy.
fn passUncacheable(
    miss: *Miss,
    fetch: *Fetch,
    scratch: *Scratch,
    response: *const Transformed,
    reason: Reason,
) Error!void {
    const request = miss.input.request.message;
    const is_particular = miss.input.isAnonymous() or
        request.headers.has("authorization") or
        Lines.find(miss.origin.head.headers, "range") != null or
        cache_control.demandsRefresh(request.headers) or
        miss.cache.reason == .consent_cookie or
        reason == .request_no_store or
        reason == .vary_values;
    const is_definite = !is_particular and
        evaluation.describesResource(
            fetch.reading.head.status,
            miss.cache.forward == .request,
        );
    miss.input.from_peer.is_uncacheable = miss.input.isAnonymous();
    if (is_definite and !request.isPersonal()) deleteStale(&miss.input, &miss.cache);
    try pass(miss, scratch, response, reason, is_definite);
}

fn deleteStale(input: *const Input, cache: *const CacheUse) void {
    if (cache_control.demandsRefresh(input.request.message.headers)) return;
    if (cache.stale) |stale| object_registration.delete(input.loop().slab, stale.key()) catch {};
}

fn store(
    miss: *Miss,
    fetch: *Fetch,
    scratch: *Scratch,
    response: *const Transformed,
    entry: *const evaluation.Entry,
    reason: Reason,
) Error!void {
    if (miss.cache.store_rejection) |rejection| {
        return pass(miss, scratch, response, rejection, rejection == .too_large);
    }
    if (fetch.phase == .failed) {
        // The response was cacheable, so the waiting requests collapse again.
        miss.releaseLock(.retry_lookup);
        background.recordReason(miss, .incomplete);
        if (miss.input.is_background) return miss.finish();
        return pass(miss, scratch, response, .incomplete, false);
    }
    const status = fetch.reading.head.status;
    const hint_lines = try speculation_rules.makeHeaders(&miss.input, scratch, status, entry);
    var hinted = entry.*;
    hinted.headers = try entry.headers.extend(scratch, hint_lines);
    var meta = Metadata{ .is_shared_by_rule = miss.reduction.is_shared_by_rule };
    miss.slices.describe(&meta);
    const described = describe(miss, fetch, response);
    var objects =
        try cache_entry.create(&miss.input, &miss.cache, scratch, described, &hinted, meta);
    if (objects.rejection) |rejection| {
        return passUncacheable(miss, fetch, scratch, response, rejection);
    }
    const is_sliced = miss.slices.layout != null;
    try miss.body.open(&miss.input, fetch, if (is_sliced) .{ .replaced = "" } else response.body);
    if (response.body != .replaced and miss.slices.layout == null) {
        try miss.body.verifyDigest(&miss.input, fetch, scratch);
    }
    objects.response.body_length = miss.body.length orelse abi_types.length_unknown;
    if ((miss.body.length orelse 0) > miss.input.options().cache.object_bytes_max) {
        return passUncacheable(miss, fetch, scratch, response, .too_large);
    }
    const own = try restoreOptionalCookies(miss, scratch, response);
    const client_headers = try (try own.withStorageVary(scratch)).forClient(scratch);
    const hinted_headers = try client_headers.extend(scratch, hint_lines);
    const file_headers = try slices.ofCompleteFile(&miss.slices, scratch, hinted_headers);
    const head = try client_response.headOfStored(
        miss,
        scratch,
        .MISS,
        file_headers,
        &objects.response,
    );
    try filling.begin(miss, &objects, null, head, reason);
}

/// Return a response that is being stored as its own client gets it. The stored copy lacks the
/// optional cookies, which belong to the client if the origin has seen that client's request.
fn restoreOptionalCookies(
    miss: *const Miss,
    scratch: *Scratch,
    response: *const Transformed,
) Error!Transformed {
    const is_own = !miss.reduction.request.is_reduced and !miss.input.isAnonymous();
    if (!is_own or miss.input.snapshot.site.origin.set_cookie == .strip) return response.*;
    return response.withCookies(scratch);
}

// ---------------------------------------------------------------- updates of a stored response

/// Handle the origin's 304 to a revalidation: serve the stale response, and refresh it in the cache
/// if the 304 applies to it for all clients (RFC 9111 section 4.3.4).
fn applyNotModified(
    miss: *Miss,
    fetch: *Fetch,
    scratch: *Scratch,
    response: *const Transformed,
    stored: Headers,
) Error!void {
    const now_s: i64 = @intCast(miss.loop().wall_s);
    const meta = try cache_entry.readMetadata(scratch, miss.cache.stale.?);
    const match = validation.mayUpdate(.of(stored, now_s), .of(response.evaluated, now_s));
    const is_for_one =
        try isForOneClient(miss, scratch, response.evaluated, meta.vary_names);
    // RFC 9111 section 4.3.4 forbids an update by a 304 with another strong validator, but deployed
    // caches do it, and so does the permissive profile.
    if (!is_for_one and
        (match.is_allowed or miss.input.snapshot.settings.policy.isPermissive()))
    {
        return update(miss, fetch, scratch, response, stored, match.reason);
    }
    // The origin has confirmed the validators for this request, but its headers describe another
    // response.
    const reason: Reason = if (is_for_one) .unkeyed_header else match.reason;
    try sendWithoutUpdate(miss, scratch, response, stored, reason);
}

/// Serve the stale response to this client after the origin's 304, without refreshing it in the
/// cache. This is for a 304 that may not apply to other clients, or to the stored response.
fn sendWithoutUpdate(
    miss: *Miss,
    scratch: *Scratch,
    response: *const Transformed,
    headers: Headers,
    reason: Reason,
) Error!void {
    if (miss.input.is_background) return background.reject(miss, reason);
    const own = try response.withCookies(scratch);
    const head =
        try headOfRevalidated(miss, scratch, &own, headers, miss.cache.stale.?.born(), false);
    sendRevalidated(miss, head, reason);
}

/// Handle the origin's response to a HEAD. If it matches the stored response, refresh that one, and
/// if it describes other content, delete it (RFC 9111 section 4.3.5).
fn applyHead(
    miss: *Miss,
    fetch: *Fetch,
    scratch: *Scratch,
    response: *const Transformed,
    stored: ?Headers,
) Error!void {
    const is_ok = fetch.reading.head.status == 200;
    const stale = miss.cache.stale orelse {
        const outcome = try evaluate(miss, fetch, scratch, response);
        if (outcome == .pass) return pass(miss, scratch, response, outcome.pass, false);
        return pass(miss, scratch, &try response.withStorageVary(scratch), .head_miss, false);
    };
    if (!is_ok or stale.status() != 200) return pass(miss, scratch, response, .method, false);
    if (validation.matchesHead(stored.?, slices.completeLength(stale), response.evaluated)) {
        return update(miss, fetch, scratch, response, stored.?, .head);
    }
    if (!miss.input.request.message.isPersonal()) deleteStale(&miss.input, &miss.cache);
    try pass(miss, scratch, response, .head_mismatch, false);
}

/// Refresh the headers and the TTL of a stale response from the origin's 304 or its response to a
/// HEAD, and serve it (RFC 9111 section 3.2). If the new headers make it uncacheable, it may be
/// deleted instead.
fn update(
    miss: *Miss,
    fetch: *Fetch,
    scratch: *Scratch,
    response: *const Transformed,
    stored: Headers,
    reason: Reason,
) Error!void {
    const stale = miss.cache.stale.?;
    const slab = miss.loop().slab;
    const described = describe(miss, fetch, response);
    var meta = try cache_entry.readMetadata(scratch, stale);
    const previous = evaluation.Stored{
        .status = stale.status(),
        .headers = stored,
        .surrogate_control = meta.surrogate_control,
        .tags = meta.tags,
    };
    var updated = try evaluation.evaluateUpdate(
        scratch,
        miss.input.request.message,
        previous,
        described,
        &miss.input.snapshot.settings.policy,
    );
    const input = &miss.input;
    const is_storable = updated.storability.is_allowed;
    if (response.unstripped != null and !(is_storable and isReusable(input, &updated.entry))) {
        return update(miss, fetch, scratch, &try response.withCookies(scratch), stored, reason);
    }
    if (!is_storable and miss.input.is_background) {
        return background.reject(miss, updated.storability.reason);
    }
    const candidate = reducing.Candidate{
        .entry = if (is_storable) &updated.entry else null,
        .basis = response.basis,
        .policy = &input.snapshot.settings.policy,
    };
    const action = try reducing.review(miss, scratch, candidate);
    meta.is_shared_by_rule = action == .share_by_rule;
    switch (action) {
        .proceed, .share_by_rule => {},
        .store_without_rule => {
            reducing.removeRule(&updated.entry, response.basis, candidate.policy);
        },
        .repeat => return reducing.repeat(miss, scratch),
        .withhold, .withhold_always => {
            reducing.withhold(miss, action);
            const merged = updated.entry.headers;
            return sendWithoutUpdate(miss, scratch, response, merged, .client_headers);
        },
        .reject, .unpublished => {
            deleteStale(&miss.input, &miss.cache);
            const cause: Reason = if (action == .reject) .no_explicit_freshness else .unpublished;
            return sendWithoutUpdate(miss, scratch, response, updated.entry.headers, cause);
        },
    }
    // An update describes the stored response itself, whichever client it is sent to. With a new
    // name in Vary, the response moves to another key.
    const is_superseded = if (is_storable)
        !http_headers.containsAll(meta.vary_names, updated.entry.vary_names)
    else switch (updated.storability.reason) {
        .request_no_store, .cookie_without_freshness => false,
        // Only if the origin has withdrawn its permission to share the response.
        .authorization => !updated.entry.audience.allows_authorized and
            !miss.input.isAnonymous(),
        else => !miss.input.isAnonymous(),
    };
    if (is_superseded and miss.cache.store_attempts == 0) deleteStale(&miss.input, &miss.cache);

    const entry = &updated.entry;
    const objects, const is_head_changed =
        try cache_entry.update(input, &miss.cache, scratch, described, entry, &meta, stored);
    const spec = &objects.response;
    const headers = updated.entry.headers;
    const head = try headOfRevalidated(miss, scratch, response, headers, spec.born, is_storable);
    if (!is_storable) return sendRevalidated(miss, head, updated.storability.reason);
    const condition = cache_fill.noPurgeOfStale(&miss.input, &miss.cache);
    if (!is_head_changed) {
        _ = object_registration.refreshUnless(
            slab,
            stale,
            condition,
            spec.born,
            spec.expires,
            spec.stale_while_revalidate,
            spec.stale_if_error,
        );
        publishing.recordLinks(input, stale);
    } else if (miss.cache.store_rejection == null and condition.holds(slab, stale)) {
        return filling.begin(miss, &objects, stale, head, reason);
    }
    sendRevalidated(miss, head, miss.cache.store_rejection orelse reason);
}

/// Create the command that sends the headers of a cached response that has just been revalidated.
/// If the origin's 304 sets cookies, they are added for this client only.
fn headOfRevalidated(
    miss: *Miss,
    scratch: *Scratch,
    response: *const Transformed,
    stored: Headers,
    born_s: u32,
    is_stored: bool,
) Error!*Command {
    const stale = miss.cache.stale.?;
    const cookies = (try response.headers.only(scratch, .{set_cookie})).lines;
    const headers = if (cookies.len == 0)
        stored
    else
        try (try stored.without(scratch, .{set_cookie})).extend(scratch, cookies);
    return client_response.conditionalHead(miss, scratch, .REVALIDATED, .{
        .status = stale.status(),
        .headers = headers,
        .born_s = born_s,
        .length = slices.completeLength(stale),
    }, if (is_stored) "; stored" else "");
}

fn sendRevalidated(miss: *Miss, head: *Command, reason: Reason) void {
    miss.loop().slab.markRevalidated(miss.cache.stale.?);
    if (!miss.input.is_background) {
        miss.loop().slab.touch(miss.cache.stale.?, miss.input.clientTag());
    }
    client_response.sendStored(miss, head, miss.cache.stale.?, reason);
    miss.finishUnlessSliced();
}

// ---------------------------------------------------------------- requests that bypass the cache

/// Forward the response to a request that bypasses the cache. After a write request such as a POST,
/// first remove the cached responses that it has changed. The response to a POST may also be
/// stored, if the origin declares it cacheable.
fn invalidateAndPass(
    miss: *Miss,
    fetch: *Fetch,
    scratch: *Scratch,
    response: *const Transformed,
) Error!void {
    const outcome = try evaluatePost(miss, fetch, scratch, response);
    if (!miss.cache.has_invalidated) {
        const loop = miss.loop();
        const history = &loop.shared.purge_history;
        try invalidating.begin(miss, scratch, response.evaluated);
        if (outcome == .store and
            !history.matchesKey(loop.slab, miss.input.primaryKey(), miss.cache.purge_sequence))
        {
            const hash = loop.slab.hashKey(miss.input.primaryKey()).lo;
            miss.cache.setKey(.{ .url = hash, .collapse = hash });
            miss.cache.begin(loop);
        }
    }
    if (invalidating.isWaiting(miss)) return;
    if (miss.cache.is_used and outcome == .store) {
        return store(miss, fetch, scratch, response, &outcome.store.entry, outcome.store.reason);
    }
    try forward(miss, scratch, response.*, miss.cache.reason);
}

/// Decide whether the response to a POST is stored as if it were the response to a GET.
fn evaluatePost(
    miss: *Miss,
    fetch: *Fetch,
    scratch: *Scratch,
    response: *const Transformed,
) Error!evaluation.Outcome {
    const passed = evaluation.Outcome{ .pass = .method };
    const status = fetch.reading.head.status;
    if (miss.cache.forward != .method) return passed;
    // A POST has all of its client's headers, so a site rule must not make its response cacheable.
    // Only the origin can declare it public.
    if (response.evaluated.has(cache_control.rule_header)) return passed;
    const represents_target = try caching_invalidation.representsTarget(
        scratch,
        miss.input.request.method,
        miss.input.primaryKey(),
        status,
        response.evaluated,
    );
    if (!represents_target) return passed;
    // A GET with these headers would have another key, or would not send them to the origin.
    const request = &miss.input.snapshot.request;
    if (request.hasNamed("x-requested-with") or
        implicit_vary.hasImplicitVary(request, implicit_vary.SiteFlag.any_type))
    {
        return passed;
    }
    for (request.head.headers) |header| {
        if (header_classes.isKeptIfUncached(header.name(request.head.bytes))) return passed;
    }
    if (try isForOneClient(miss, scratch, response.evaluated, &.{})) return passed;
    const outcome = try evaluate(miss, fetch, scratch, response);
    if (outcome == .pass or !outcome.store.entry.freshness.is_explicit) return passed;
    for (outcome.store.entry.vary_names) |name| {
        if (content_headers.has(name)) return passed;
    }
    return outcome;
}
