//! Applies the site rules and the caching rules to an origin's response, and then stores it, updates a
//! stored response from it, or passes it to the client.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const http = @import("../http/headers.zig");
const caching = @import("../http/caching/types.zig");
const content_type = @import("../http/caching/content_type.zig");
const evaluation = @import("../http/caching/evaluation.zig");
const invalidation = @import("../http/caching/invalidation.zig");
const validation = @import("../http/caching/validation.zig");
const vary = @import("../http/caching/vary.zig");
const catalog = @import("../slab/object_registration.zig");
const implicit_vary = @import("../rules/implicit_vary.zig");
const response_rules = @import("../rules/origin/response.zig");
const fetch_of = @import("../upstream/fetch.zig");
const background = @import("background.zig");
const cache_entry = @import("cache_entry.zig");
const cache_fill = @import("cache_fill.zig");
const client_response = @import("client_response.zig");
const long_lived = @import("long_lived.zig");
const image = @import("image.zig");
const lookup = @import("lookup.zig");
const origin_request = @import("origin_request.zig");
const passthrough = @import("passthrough.zig");
const Handover = @import("miss.zig").Handover;
const Headers = http.Headers;
const LockKey = @import("../shared/cache_lock.zig").Key;
const Miss = @import("miss.zig").Miss;
const Scratch = @import("../http/scratch.zig").Scratch;
const Transformed = response_rules.Transformed;

/// A cacheable body that arrives within this time and size is stored in one step. That is cheaper than
/// a streaming fill, and gives the first client a Content-Length.
const buffer_timeout_ms = 20;
const buffered_bytes_max = fetch_of.window_bytes;
const head_bytes_max = 16384;

/// Whether enough of the response has arrived for `storeOrPass`.
pub fn isReady(miss: *const Miss) bool {
    const fetch = miss.fetch.?;
    if (miss.stage == .fetching) return fetch.hasHead();
    return fetch.phase == .done or fetch.phase == .failed or fetch.isHeld() or !fetch.hasAlarm();
}

pub fn storeOrPass(miss: *Miss, scratch: *Scratch) Handover!void {
    const fetch = miss.fetch.?;
    const head = &fetch.reading.head;
    if (fetch.phase == .failed or fetch.reading.has_extra_bytes or head.lines.len > head_bytes_max) return error.Unsupported;
    const received = try Headers.parse(scratch, head.lines);
    if (head.status == 101) return long_lived.openTunnel(miss, scratch, try endToEndHeaders(miss, scratch, received));
    if (needsPython(miss, received)) return error.Unsupported;
    const stored: ?Headers = if (miss.stale) |stale| try cache_entry.readHeaders(scratch, stale) else null;
    var response = try applySiteRules(miss, scratch, received, stored);
    try image.adaptResponse(miss, scratch, &response, stored);
    if (!miss.uses_cache) {
        try checkInvalidation(miss, scratch, response.evaluated);
        return passthrough.begin(miss, scratch, &response, miss.reason);
    }
    if (!background.acceptsStatus(miss, head.status)) return pass(miss, scratch, &response, background.rejected_reason, false);
    if (head.status == 304 and miss.is_conditional) return update(miss, scratch, &response, stored.?);
    if (try isForOneClient(miss, scratch, response.evaluated, &.{})) return pass(miss, scratch, &response, "unkeyed-header", true);
    if (head.status == 304) return pass(miss, scratch, &response, "client-precondition", false);

    var outcome = try evaluate(miss, scratch, &response);
    // Set-Cookie stays stripped only if other clients can be served from the response.
    if (response.unstripped != null and outcome == .store and !isReusable(miss, &outcome.store.entry)) {
        response = try response.withCookies(scratch);
        outcome = try evaluate(miss, scratch, &response);
    }
    switch (outcome) {
        .store => |*decided| if (try image.convert(miss, scratch, &response, &decided.entry) and !startBuffering(miss)) try store(miss, scratch, &response, &decided.entry, decided.reason),
        .pass => |reason| {
            if (background.isAnonymous(miss)) return pass(miss, scratch, &response, reason.code(), false);
            const is_definite = evaluation.describesResource(head.status, miss.forward == .request) and !miss.request.message.headers.has("authorization");
            // Python deletes the superseded response, and tells the staleness budget.
            if (miss.stale != null and is_definite and !miss.request.message.isPersonal()) return error.Unsupported;
            try pass(miss, scratch, &response, reason.code(), is_definite);
        },
    }
}

/// Whether the response needs slices, a digest check, the limit on live streams or stale-if-error.
fn needsPython(miss: *const Miss, received: Headers) bool {
    const head = &miss.fetch.?.reading.head;
    if (head.status == 200 and received.has("content-range")) return true;
    if (!miss.uses_cache) return false;
    if (head.status == 206 or head.status == 416 or (head.content_length orelse 0) > miss.snapshot.settings.policy.object_bytes_max) return true;
    if (received.has("content-digest") or received.has("repr-digest")) return true;
    if (miss.stale == null) return false;
    if (head.status == 304) return received.has("set-cookie") or received.has("set-cookie2");
    return false;
}

/// Return the headers without those of the origin's hop, and with Via, Date and the site's own URLs.
fn endToEndHeaders(miss: *Miss, scratch: *Scratch, received: Headers) Handover!Headers {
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

fn applySiteRules(miss: *Miss, scratch: *Scratch, received: Headers, stored: ?Headers) Handover!Transformed {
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
        .stored = if (stored) |lines| .{ .status = miss.stale.?.status(), .headers = lines } else null,
    });
}

/// Return the response as the caching rules take it.
fn describe(miss: *const Miss, response: *const Transformed) caching.Response {
    const loop = miss.loop();
    const fetch = miss.fetch.?;
    // Use whole elapsed seconds. Two readings of a seconds clock would add one across each tick.
    const elapsed_s = (loop.now_us -| fetch.started_us) / std.time.us_per_s;
    return .{
        .status = fetch.reading.head.status,
        .headers = response.evaluated,
        .request_time_s = @intCast(loop.wall_s -| elapsed_s),
        .response_time_s = @intCast(loop.wall_s),
    };
}

fn evaluate(miss: *const Miss, scratch: *Scratch, response: *const Transformed) Handover!evaluation.Outcome {
    return evaluation.evaluate(scratch, miss.request.message, describe(miss, response), &miss.snapshot.settings.policy);
}

fn isReusable(miss: *const Miss, entry: *const evaluation.Entry) bool {
    return entry.freshness.expiresS() + entry.freshness.stale_while_revalidate_s > miss.loop().wall_s;
}

/// Whether the request has a header that may have affected the response, but does not select it.
fn isForOneClient(miss: *const Miss, scratch: *Scratch, response: Headers, stored_names: vary.Names) Handover!bool {
    if (miss.request.unkeyed.len == 0) return false;
    const names = try vary.selectingNames(scratch, response, miss.request.message.has_implicit_vary, &miss.snapshot.settings.policy);
    return !http.containsAll((try http.NameSet.init(scratch, &.{ names, stored_names })).names, miss.request.unkeyed);
}

/// Wait briefly for the rest of a small body. Returns false if there is no reason to.
fn startBuffering(miss: *Miss) bool {
    const fetch = miss.fetch.?;
    if (miss.stage == .buffering or fetch.phase == .done or (fetch.reading.head.content_length orelse 0) > buffered_bytes_max) return false;
    if (miss.loop().shared.buffer_budget.isUnderPressure()) return false;
    miss.stage = .buffering;
    fetch.window = buffered_bytes_max + 1;
    fetch.setAlarm(buffer_timeout_ms);
    fetch.wake();
    return true;
}

/// Forward a response that is not stored. With `is_hit_for_miss`, requests for its key stop collapsing.
fn pass(miss: *Miss, scratch: *Scratch, response: *const Transformed, reason: []const u8, is_hit_for_miss: bool) Handover!void {
    if (miss.is_background) return background.reject(miss);
    // The client's preconditions were not forwarded, so Python evaluates them.
    const now_s: i64 = @intCast(miss.loop().wall_s);
    if (miss.may_collapse and validation.isNotModified(miss.request.message.headers, .of(response.headers, now_s), now_s)) return error.Unsupported;
    if (is_hit_for_miss) miss.loop().shared.cache_locks.rememberUncacheable(miss.lock_key, miss.loop().now_ms);
    try passthrough.begin(miss, scratch, response, reason);
}

fn store(miss: *Miss, scratch: *Scratch, response: *const Transformed, entry: *const evaluation.Entry, reason: caching.Reason) Handover!void {
    const described = describe(miss, response);
    var objects = try cache_entry.create(miss, scratch, described, entry);
    try miss.body.open(miss, response.body);
    objects.response.body_length = miss.body.length orelse types.length_unknown;
    const complete_bytes = if (miss.body.complete) |body| body.len else 0;
    if (complete_bytes > miss.snapshot.settings.policy.object_bytes_max) return error.Unsupported;
    if (cache_fill.isDiskBehind(miss)) return pass(miss, scratch, response, "slab-full", false);
    const head = try client_response.headOfStored(miss, scratch, .MISS, try response.forClient(scratch), &objects.response);
    try cache_fill.begin(miss, &objects, null, head, reason.code());
}

/// Update the stale response from a 304 and serve it (RFC 9111 sections 3.2 and 4.3.4).
fn update(miss: *Miss, scratch: *Scratch, response: *const Transformed, stored: Headers) Handover!void {
    const stale = miss.stale.?;
    const described = describe(miss, response);
    const now_s = described.response_time_s;
    const meta = try lookup.readMetadata(scratch, stale);
    const match = validation.mayUpdate(.of(stored, now_s), .of(response.evaluated, now_s));
    if (!match.is_allowed or try isForOneClient(miss, scratch, response.evaluated, meta.vary_names)) return error.Unsupported;
    const previous = evaluation.Stored{ .status = stale.status(), .headers = stored, .surrogate_control = meta.surrogate_control, .tags = meta.tags };
    const updated = try evaluation.evaluateUpdate(scratch, miss.request.message, previous, described, &miss.snapshot.settings.policy);
    if (!updated.storability.is_allowed or !http.containsAll(meta.vary_names, updated.entry.vary_names)) return error.Unsupported;

    const spec, const is_head_changed = try cache_entry.update(miss, scratch, described, &updated.entry, &meta, stored);
    const head = try client_response.headOfStored(miss, scratch, .REVALIDATED, updated.entry.headers, &spec);
    if (is_head_changed) return cache_fill.begin(miss, &.{ .response = spec }, stale, head, match.reason.code());
    errdefer head.destroy();
    const slab = miss.loop().slab;
    if (!catalog.refreshUnless(slab, stale, cache_fill.noPurgeSince(miss), spec.born, spec.expires, spec.stale_while_revalidate, spec.stale_if_error)) return error.Unsupported;
    client_response.sendStored(miss, head, stale, match.reason.code());
    miss.finish();
}

// ---------------------------------------------------------------- unsafe methods

/// Fail if the response invalidates something in the cache (RFC 9111 section 4.4), which must reach the
/// disk before the client gets the response. The response to a POST may also be cacheable.
fn checkInvalidation(miss: *const Miss, scratch: *Scratch, response: Headers) Handover!void {
    const found = try invalidation.find(scratch, miss.request.method, miss.primaryKey(), miss.request.message.headers, miss.fetch.?.reading.head.status, response);
    if (found.uris.len == 0) return;
    // The staleness budget takes any edit as a sign that other pages have changed too.
    if (found.groups.len > 0 or response.has("content-location") or miss.snapshot.settings.has_staleness_budget) return error.Unsupported;
    for (found.uris) |uri| if (!try isUnknown(miss, scratch, uri)) return error.Unsupported;
}

/// Whether nothing is stored or being fetched for a URI, under either scheme, with or without implicit
/// Vary. Fetches are checked first, because each stores its response before it ends.
fn isUnknown(miss: *const Miss, scratch: *Scratch, uri: []const u8) Handover!bool {
    const loop = miss.loop();
    const locks = &loop.shared.cache_locks;
    const rest = uri[std.mem.indexOf(u8, uri, "://") orelse return false ..];
    for ([_][]const u8{ "http", "https" }) |scheme| for ([_][]const u8{ "", implicit_vary.key_suffix }) |suffix| {
        const key = try scratch.concat(&.{ scheme, rest, suffix });
        const hash = loop.slab.hashKey(key);
        const lock_key = LockKey{ .collapse = hash.lo, .url = hash.lo };
        if (locks.isFetching(lock_key) or locks.isHeld(lock_key) or !catalog.isDurablyAbsent(loop.slab, hash, key)) return false;
    };
    return true;
}
