//! Applies the site rules and the caching rules to an origin's response, and then stores it,
//! updates a stored response from it, or passes it to the client.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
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
const hints = @import("learning/hints.zig");
const long_lived = @import("long_lived.zig");
const image = @import("storing/image.zig");
const invalidation = @import("storing/invalidation.zig");
const lookup = @import("lookup.zig");
const origin_request = @import("origin_request.zig");
const passthrough = @import("passthrough.zig");
const slices = @import("slices/slices.zig");
const Command = @import("../shared/python_command.zig").Command;
const Error = @import("miss.zig").Error;
const Headers = http_headers.Headers;
const Lines = @import("../http/response_parser.zig").Lines;
const Miss = @import("miss.zig").Miss;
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
const set_cookie = http_headers.staticNames(&.{"set-cookie"});

/// Whether enough of the response has arrived for `storeOrPass`.
pub fn isReady(miss: *const Miss) bool {
    const fetch = miss.fetch.?;
    if (miss.invalidation.pending != null) return false;
    if (miss.stage == .fetching) return fetch.hasHead();
    return fetch.phase == .done or fetch.phase == .failed or fetch.isHeld() or !fetch.hasAlarm();
}

pub fn storeOrPass(miss: *Miss, scratch: *Scratch) Error!void {
    const fetch = miss.fetch.?;
    const head = &fetch.reading.head;
    const received = try Headers.parse(scratch, head.lines);
    if (head.status == 101) {
        return long_lived.openTunnel(miss, scratch, try endToEndHeaders(miss, scratch, received));
    }
    slices.correctStatus(miss, received);
    const stored: ?Headers = if (miss.stale) |stale|
        try cache_entry.readHeaders(scratch, stale)
    else
        null;
    var response = try applySiteRules(miss, scratch, received, stored);
    if (miss.slices.transfer) |transfer| return transfer.onResponse(scratch, response.evaluated);
    try image.adaptResponse(miss, scratch, &response, stored);
    if (!miss.uses_cache or miss.forward == .method) {
        return invalidateAndPass(miss, scratch, &response);
    }
    if (!background.acceptsStatus(miss, head.status)) {
        return pass(miss, scratch, &response, background.rejected_reason, false);
    }
    if (head.status == 304 and miss.is_conditional) {
        return applyNotModified(miss, scratch, &response, stored.?);
    }
    if (try isForOneClient(miss, scratch, response.evaluated, &.{})) {
        return pass(miss, scratch, &response, "unkeyed-header", true);
    }
    if (head.status == 304) return pass(miss, scratch, &response, "client-precondition", false);
    if (std.mem.eql(u8, miss.origin_request.method, "HEAD")) {
        return applyHead(miss, scratch, &response, stored);
    }

    try slices.interpret(miss, scratch, &response);
    var outcome = try evaluate(miss, scratch, &response);
    // Set-Cookie stays stripped only if other clients can be served from the response.
    if (response.unstripped != null and
        outcome == .store and
        !isReusable(miss, &outcome.store.entry))
    {
        response = try response.withCookies(scratch);
        outcome = try evaluate(miss, scratch, &response);
    }
    switch (outcome) {
        .store => |*decided| {
            if (try image.convert(miss, scratch, &response, &decided.entry) and
                !startBuffering(miss))
            {
                try store(miss, scratch, &response, &decided.entry, decided.reason);
            }
        },
        .pass => |reason| try passUncacheable(miss, scratch, &response, reason.code()),
    }
}

/// Return the headers without those of the origin's hop, and with Via, Date and the site's own
/// URLs.
fn endToEndHeaders(miss: *Miss, scratch: *Scratch, received: Headers) Error!Headers {
    const snapshot = miss.snapshot;
    const origin_host = origin_request.routeOf(miss).origin_host;
    return response_rules.receive(scratch, snapshot.site, snapshot.decision, received, .{
        .cdn_id = snapshot.settings.cdn_id,
        .minor_version = miss.fetch.?.reading.head.minor_version,
        .origin_url = miss.member.url,
        .origin_host = if (origin_host.len > 0) origin_host else null,
        .scheme = @tagName(snapshot.request.scheme),
        .authority = snapshot.request.authority.slice(),
        .now_s = @intCast(miss.loop().wall_s),
    });
}

fn applySiteRules(
    miss: *Miss,
    scratch: *Scratch,
    received: Headers,
    stored: ?Headers,
) Error!Transformed {
    const snapshot = miss.snapshot;
    const head = &miss.fetch.?.reading.head;
    const now_s: i64 = @intCast(miss.loop().wall_s);
    const headers = try endToEndHeaders(miss, scratch, received);
    return response_rules.transform(scratch, snapshot.site, snapshot.decision, miss.request, .{
        .method = miss.origin_request.method,
        .path = std.mem.sliceTo(snapshot.request.target, '?'),
        .status = head.status,
        .headers = headers,
        .body_length = if (head.status == 204 or head.status == 304) 0 else head.content_length,
        .now_s = now_s,
        .stored = if (stored) |lines|
            .{ .status = miss.stale.?.status(), .headers = lines }
        else
            null,
    });
}

/// Return the response as the caching rules take it.
fn describe(miss: *const Miss, response: *const Transformed) caching_types.Response {
    const loop = miss.loop();
    const fetch = miss.fetch.?;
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
    scratch: *Scratch,
    response: *const Transformed,
) Error!evaluation.Outcome {
    return evaluation.evaluate(
        scratch,
        miss.request.message,
        describe(miss, response),
        &miss.snapshot.settings.policy,
    );
}

fn isReusable(miss: *const Miss, entry: *const evaluation.Entry) bool {
    const usable_until_s = entry.freshness.expiresS() + entry.freshness.stale_while_revalidate_s;
    return usable_until_s > miss.loop().wall_s;
}

/// Whether the request has a header that may have affected the response, but does not select it.
fn isForOneClient(
    miss: *const Miss,
    scratch: *Scratch,
    response: Headers,
    stored_names: vary.Names,
) Error!bool {
    if (miss.request.unkeyed.len == 0) return false;
    const names = try vary.selectingNames(
        scratch,
        response,
        miss.request.message.has_implicit_vary,
        &miss.snapshot.settings.policy,
    );
    const selecting = try http_headers.NameSet.init(scratch, &.{ names, stored_names });
    return !http_headers.containsAll(selecting.names, miss.request.unkeyed);
}

/// Wait briefly for the rest of a small body. Returns false if there is no reason to.
fn startBuffering(miss: *Miss) bool {
    const fetch = miss.fetch.?;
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
    miss.stage = .buffering;
    fetch.window = buffered_bytes_max + 1;
    fetch.setAlarm(buffer_timeout_ms);
    fetch.wake();
    return true;
}

/// Forward a response that is not stored. With `is_hit_for_miss`, requests for its key stop
/// collapsing.
fn pass(
    miss: *Miss,
    scratch: *Scratch,
    response: *const Transformed,
    reason: []const u8,
    is_hit_for_miss: bool,
) Error!void {
    if (miss.is_background) return background.reject(miss);
    if (try slices.tryRefetch(miss, scratch, response.headers)) return;
    if (is_hit_for_miss) {
        miss.loop().shared.cache_locks.rememberUncacheable(miss.lock_key, miss.loop().now_ms);
    }
    try passthrough.begin(miss, scratch, response, reason);
}

/// Forward a response that must not be stored, and delete the stored one if it supersedes that.
fn passUncacheable(
    miss: *Miss,
    scratch: *Scratch,
    response: *const Transformed,
    reason: []const u8,
) Error!void {
    const request = miss.request.message;
    const is_particular = background.isAnonymous(miss) or request.headers.has("authorization") or
        Lines.find(miss.origin_request.headers, "range") != null or
        std.mem.eql(u8, reason, caching_types.Reason.request_no_store.code());
    const is_definite = !is_particular and
        evaluation.describesResource(miss.fetch.?.reading.head.status, miss.forward == .request);
    miss.from_peer.is_uncacheable = background.isAnonymous(miss);
    if (is_definite and !request.isPersonal()) deleteStale(miss);
    try pass(miss, scratch, response, reason, is_definite);
}

fn deleteStale(miss: *const Miss) void {
    if (miss.stale) |stale| object_registration.delete(miss.loop().slab, stale.key()) catch {};
}

fn store(
    miss: *Miss,
    scratch: *Scratch,
    response: *const Transformed,
    entry: *const evaluation.Entry,
    reason: caching_types.Reason,
) Error!void {
    if (miss.store_refusal) |refusal| {
        return pass(miss, scratch, response, refusal, std.mem.eql(u8, refusal, "too-large"));
    }
    if (miss.fetch.?.phase == .failed) {
        // The response was cacheable, so the waiting requests collapse again.
        miss.releaseLock(.retry_lookup);
        if (miss.is_background) return miss.finish();
        return pass(miss, scratch, response, "incomplete", false);
    }
    const hint_lines = try hints.pageHeaders(
        miss,
        scratch,
        miss.fetch.?.reading.head.status,
        entry,
    );
    var hinted = entry.*;
    hinted.headers = try entry.headers.extend(scratch, hint_lines);
    var objects = try cache_entry.create(miss, scratch, describe(miss, response), &hinted);
    if (objects.rejection) |rejection| return passUncacheable(miss, scratch, response, rejection);
    const is_sliced = miss.slices.layout != null;
    try miss.body.open(miss, if (is_sliced) .{ .replaced = "" } else response.body);
    if (response.body != .replaced and miss.slices.layout == null) {
        try miss.body.verifyDigest(miss, scratch);
    }
    objects.response.body_length = miss.body.length orelse abi_types.length_unknown;
    if ((miss.body.length orelse 0) > miss.snapshot.settings.policy.object_bytes_max) {
        return passUncacheable(miss, scratch, response, "too-large");
    }
    const client_headers = try response.forClient(scratch);
    const hinted_headers = try client_headers.extend(scratch, hint_lines);
    const file_headers = try slices.ofCompleteFile(miss, scratch, hinted_headers);
    const head = try client_response.headOfStored(
        miss,
        scratch,
        .MISS,
        file_headers,
        &objects.response,
    );
    try cache_fill.begin(miss, &objects, null, head, reason.code());
}

// ---------------------------------------------------------------- updates of a stored response

/// Serve the stale response after a 304 to its validators (RFC 9111 section 4.3.4).
fn applyNotModified(
    miss: *Miss,
    scratch: *Scratch,
    response: *const Transformed,
    stored: Headers,
) Error!void {
    const now_s: i64 = @intCast(miss.loop().wall_s);
    const meta = try lookup.readMetadata(scratch, miss.stale.?);
    const match = validation.mayUpdate(.of(stored, now_s), .of(response.evaluated, now_s));
    const is_for_one = try isForOneClient(miss, scratch, response.evaluated, meta.vary_names);
    if (!is_for_one and (match.is_allowed or miss.snapshot.settings.revalidates_on_other_etag)) {
        return update(miss, scratch, response, stored, match.reason.code());
    }
    // The origin has confirmed the validators for this request, but its headers describe another
    // response.
    if (miss.is_background) return background.reject(miss);
    const own = try response.withCookies(scratch);
    const head = try headOfRevalidated(miss, scratch, &own, stored, miss.stale.?.born(), false);
    sendRevalidated(miss, head, if (is_for_one) "unkeyed-header" else match.reason.code());
}

/// Update or delete the stored response after a HEAD (RFC 9111 section 4.3.5). If there is none and
/// the response is cacheable, a background GET stores it for the next client.
fn applyHead(
    miss: *Miss,
    scratch: *Scratch,
    response: *const Transformed,
    stored: ?Headers,
) Error!void {
    const is_ok = miss.fetch.?.reading.head.status == 200;
    const stale = miss.stale orelse {
        const outcome = try evaluate(miss, scratch, response);
        if (outcome == .store and is_ok and miss.wants_fill) _ = background.start(miss, .fill);
        const reason = if (outcome == .store) "head-miss" else outcome.pass.code();
        return pass(miss, scratch, response, reason, false);
    };
    if (!is_ok or stale.status() != 200) return pass(miss, scratch, response, "method", false);
    if (validation.matchesHead(stored.?, slices.completeLength(stale), response.evaluated)) {
        return update(miss, scratch, response, stored.?, "head");
    }
    if (!miss.request.message.isPersonal()) deleteStale(miss);
    try pass(miss, scratch, response, "head-mismatch", false);
}

/// Update the headers and the lifetime of the stale response, and serve it (RFC 9111 section 3.2).
fn update(
    miss: *Miss,
    scratch: *Scratch,
    response: *const Transformed,
    stored: Headers,
    reason: []const u8,
) Error!void {
    const stale = miss.stale.?;
    const slab = miss.loop().slab;
    const described = describe(miss, response);
    const meta = try lookup.readMetadata(scratch, stale);
    const previous = evaluation.Stored{
        .status = stale.status(),
        .headers = stored,
        .surrogate_control = meta.surrogate_control,
        .tags = meta.tags,
    };
    const updated = try evaluation.evaluateUpdate(
        scratch,
        miss.request.message,
        previous,
        described,
        &miss.snapshot.settings.policy,
    );
    const is_storable = updated.storability.is_allowed;
    if (response.unstripped != null and !(is_storable and isReusable(miss, &updated.entry))) {
        return update(miss, scratch, &try response.withCookies(scratch), stored, reason);
    }
    if (!is_storable and miss.is_background) return background.reject(miss);
    // An update describes the stored response itself, whichever client it is sent to. With a new
    // name in Vary, the response moves to another key.
    const is_superseded = if (is_storable)
        !http_headers.containsAll(meta.vary_names, updated.entry.vary_names)
    else switch (updated.storability.reason) {
        .request_no_store, .cookie_without_freshness => false,
        // Only if the origin has withdrawn its permission to share the response.
        .authorization => !updated.entry.audience.allows_authorized and
            !background.isAnonymous(miss),
        else => !background.isAnonymous(miss),
    };
    if (is_superseded and miss.store_attempts == 0) deleteStale(miss);

    const objects, const is_head_changed = try cache_entry.update(
        miss,
        scratch,
        described,
        &updated.entry,
        &meta,
        stored,
    );
    const spec = &objects.response;
    const headers = updated.entry.headers;
    const head = try headOfRevalidated(miss, scratch, response, headers, spec.born, is_storable);
    if (!is_storable) return sendRevalidated(miss, head, updated.storability.reason.code());
    const condition = cache_fill.noPurgeOfStale(miss);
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
    } else if (miss.store_refusal == null and condition.holds(slab, stale)) {
        return cache_fill.begin(miss, &objects, stale, head, reason);
    }
    sendRevalidated(miss, head, miss.store_refusal orelse reason);
}

/// Create the head for the body of the stale response. Only this client gets the cookies that the
/// update sets.
fn headOfRevalidated(
    miss: *Miss,
    scratch: *Scratch,
    response: *const Transformed,
    stored: Headers,
    born_s: u32,
    is_stored: bool,
) Error!*Command {
    const stale = miss.stale.?;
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

fn sendRevalidated(miss: *Miss, head: *Command, reason: []const u8) void {
    miss.loop().slab.markRevalidated(miss.stale.?);
    client_response.sendStored(miss, head, miss.stale.?, reason);
    miss.finishUnlessSliced();
}

// ---------------------------------------------------------------- requests that bypass the cache

/// Forward the response once what it invalidates is gone. The response to a POST may also be
/// stored.
fn invalidateAndPass(miss: *Miss, scratch: *Scratch, response: *const Transformed) Error!void {
    const outcome = try evaluatePost(miss, scratch, response);
    if (!miss.invalidation.has_started) {
        const loop = miss.loop();
        const history = &loop.shared.purge_history;
        try invalidation.start(miss, scratch, response.evaluated);
        if (outcome == .store and
            !history.matchesKey(loop.slab, miss.primaryKey(), miss.purge_sequence))
        {
            const hash = loop.slab.hashKey(miss.primaryKey()).lo;
            miss.lock_key = .{ .url = hash, .collapse = hash };
            loop.shared.cache_locks.beginFetch(miss.lock_key);
            miss.uses_cache = true;
        }
    }
    if (miss.invalidation.pending != null) return;
    if (miss.uses_cache and outcome == .store) {
        return store(miss, scratch, response, &outcome.store.entry, outcome.store.reason);
    }
    try passthrough.begin(miss, scratch, response, miss.reason);
}

/// Decide whether the response to a POST is stored as if it were the response to a GET.
fn evaluatePost(
    miss: *Miss,
    scratch: *Scratch,
    response: *const Transformed,
) Error!evaluation.Outcome {
    const passed = evaluation.Outcome{ .pass = .method };
    const status = miss.fetch.?.reading.head.status;
    if (miss.forward != .method) return passed;
    const represents_target = try caching_invalidation.representsTarget(
        scratch,
        miss.request.method,
        miss.primaryKey(),
        status,
        response.evaluated,
    );
    if (!represents_target) return passed;
    // A GET with these headers would have another key, or would not send them to the origin.
    const request = &miss.snapshot.request;
    if (request.hasNamed("x-requested-with") or
        implicit_vary.hasImplicitVary(request, implicit_vary.SiteFlag.any_type))
    {
        return passed;
    }
    for (request.head.headers) |header| {
        if (header_classes.isKeptIfUncached(header.name(request.head.bytes))) return passed;
    }
    if (try isForOneClient(miss, scratch, response.evaluated, &.{})) return passed;
    const outcome = try evaluate(miss, scratch, response);
    if (outcome == .pass or !outcome.store.entry.freshness.is_explicit) return passed;
    for (outcome.store.entry.vary_names) |name| {
        if (content_headers.has(name)) return passed;
    }
    return outcome;
}
