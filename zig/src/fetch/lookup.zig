//! Looks up the cache for a request that proxy/hit.zig could not serve, and collapses concurrent
//! misses.
//!
//! The first request for a key takes its cache lock and fetches. The others wait until the lock is
//! released, which is when the response is stored or its fill can be read, and then look again.

const std = @import("std");
const content_type = @import("../http/caching/content_type.zig");
const http_headers = @import("../http/headers.zig");
const metadata = @import("../http/caching/metadata.zig");
const request_plan = @import("../http/caching/request_plan.zig");
const reuse = @import("../http/caching/reuse.zig");
const vary = @import("../http/caching/vary.zig");
const object_layout = @import("../arena/object_layout.zig");
const object_registration = @import("../slab/object_registration.zig");
const corruption_check = @import("../slab/maintenance/corruption_check.zig");
const implicit_vary = @import("../rules/implicit_vary.zig");
const audience_check = @import("../proxy/audience_check.zig");
const hit = @import("../proxy/hit.zig");
const request_rules = @import("../rules/origin/request_rules.zig");
const background = @import("background.zig");
const cache_entry = @import("storing/cache_entry.zig");
const client_response = @import("client_response.zig");
const expiry = @import("learning/expiry.zig");
const hints = @import("learning/hints.zig");
const revalidations = @import("learning/revalidations.zig");
const failure = @import("failure.zig");
const collapsing = @import("collapsing.zig");
const slices = @import("slices/slices.zig");
const peers_writes = @import("peers/writes.zig");
const decoding = @import("drivers/decoding.zig");
const peer_client = @import("drivers/peer_client.zig");
const browser_prefetch = @import("../proxy/prediction/browser_prefetch.zig");
const publishing = @import("drivers/publishing.zig");
const reducing = @import("drivers/reducing.zig");
const verifying = @import("drivers/verifying.zig");
const Error = @import("state/error.zig").Error;
const Input = @import("state/input.zig").Input;
const Marker = @import("../http/caching/variant_placement.zig").Marker;
const Metadata = metadata.Metadata;
const Miss = @import("miss.zig").Miss;
const Object = object_layout.Object;
const Reason = @import("../http/caching/types.zig").Reason;
const Request = @import("../http/caching/types.zig").Request;
const Scratch = @import("../http/scratch.zig").Scratch;

const attempts_max = 3;
/// The most cached variants of a URL that a request examines to find one in its preferred language.
/// The variants of the most common languages tend to be stored first, so they are within this
/// limit.
const language_candidates_max = 32;

pub const Plan = enum {
    /// The caller has nothing more to do: the request has got its response, or a timer, a disk job
    /// or a reply from Python will continue it.
    handled,
    wait,
    fetch,
    /// The background fetch is not sent, because it is no longer needed, another request is already
    /// fetching the key, or the site's limit on background requests is reached.
    skip,
};

/// Look up a request in the cache, and serve it if possible. Otherwise, decide whether it waits for
/// another request's fetch or starts its own, and record in `miss.cache` what that fetch needs.
pub fn plan(miss: *Miss, scratch: *Scratch) Error!Plan {
    miss.cache.purge_sequence, miss.cache.enforced_purge_sequence =
        miss.loop().shared.purge_history.position();
    if (isSpeculative(&miss.input)) {
        if (!try serveSpeculative(miss, scratch)) {
            if (publishing.isListed(&miss.input)) hints.notifyHover(&miss.input);
            try failure.reject(miss, scratch, .prefetch_declined);
        }
        return .handled;
    }
    if (miss.background.kind == .download) {
        miss.cache.reason, miss.cache.forward = .{ .rule, .bypass };
        try background.anonymize(miss, scratch, try background.listSelectingNames(miss, scratch));
        return if (background.tryAcquireSlot(miss)) .fetch else .skip;
    }
    if (findBypassReason(&miss.input)) |reason| {
        miss.cache.reason = reason;
        miss.cache.forward = if (reason == .method) .method else .bypass;
        return if (try peer_client.declineIfCacheOnly(miss)) .handled else .fetch;
    }
    for (0..attempts_max) |_| {
        if (try tryPlan(miss, scratch)) |result| {
            if (result == .fetch) planHead(miss);
            return result;
        }
        miss.releaseLock(.retry_lookup);
        miss.cache.end(miss.loop());
    }
    miss.setTimer(0);
    return .handled;
}

/// Look up the cache once, and serve the response or plan its fetch. Returns null if the stored
/// object has changed in the meantime, so that the caller must look again.
fn tryPlan(miss: *Miss, scratch: *Scratch) Error!?Plan {
    const found, const decision = try findAndDecide(&miss.input, scratch);
    if (peers_writes.isOutdated(&miss.input, found.object, &found.meta)) {
        if (try peer_client.declineIfCacheOnly(miss)) return .handled;
        peers_writes.adopt(&miss.input);
        const shared = miss.loop().shared;
        miss.cache.purge_sequence, miss.cache.enforced_purge_sequence =
            shared.purge_history.position();
        return null;
    }
    // Serving a sliced file may need the origin.
    if (found.meta.slice_bytes > 0 and try peer_client.declineIfCacheOnly(miss)) return .handled;
    const stale = if (decision.action == .fetch) null else found.object;
    if (stale) |object| {
        if (try verifying.mustWait(miss, object)) return .handled;
    }
    if (miss.input.is_background) {
        if (found.isFilling() or !background.isNeeded(miss, stale)) return .skip;
        const selecting_names = if (stale != null)
            found.meta.vary_names
        else
            try background.listSelectingNames(miss, scratch);
        try background.anonymize(miss, scratch, selecting_names);
    } else if (decision.action == .reject) {
        try failure.reject(miss, scratch, .only_if_cached);
        return .handled;
    } else if (stale != null and mayHaveGrown(miss, &found)) {
        return revalidateLength(miss, scratch, &found, decision);
    } else if (decision.action.serves()) {
        try serve(miss, scratch, &found, decision);
        return .handled;
    }

    if (try decoding.tryServe(miss, scratch, &found)) return .handled;
    if (try serveExpiredToPrefetch(miss, scratch)) return .handled;
    if (stale != null and decision.forward == .stale and try serveExpired(miss, scratch, &found)) {
        return .handled;
    }
    if (try peer_client.declineIfCacheOnly(miss)) return .handled;
    miss.cache.forward = if (miss.input.is_background and decision.forward == .request)
        .stale
    else
        decision.forward;
    miss.cache.reason = decision.reason;
    miss.cache.may_collapse = decision.may_collapse or miss.input.is_background;
    if (stale) |object| {
        if (try failure.tryAvoidHungOrigin(miss, scratch, object)) return .handled;
    }
    return collapse(miss, scratch, &found, stale);
}

/// Whether the request's range is past the end of the stored file, which the origin may have
/// extended. A request that has waited for another one's fetch already has the current length.
fn mayHaveGrown(miss: *const Miss, found: *const Found) bool {
    return miss.collapsing.wait_count == 0 and
        miss.input.from_peer.operation != .lookup and
        !found.isFilling() and
        hit.mayHaveGrown(&miss.input.snapshot.request, found.object.?);
}

/// Revalidate a cached file because a client has requested a range past its end, and the file may
/// have grown at the origin. Any client can request such a range, so a copy that could still be
/// served is revalidated at most once a second.
fn revalidateLength(
    miss: *Miss,
    scratch: *Scratch,
    found: *const Found,
    decision: request_plan.Plan,
) Error!?Plan {
    const loop = miss.loop();
    const object = found.object.?;
    miss.cache.forward = if (decision.action.serves()) .request else decision.forward;
    miss.cache.reason = if (decision.reason == .purge_lag) .purge_lag else .range_past_end;
    miss.cache.may_collapse = decision.may_collapse;
    // Take the cache lock before checking the limit of one revalidation per second, so that
    // requests wait for a revalidation that is in progress.
    const result = try collapse(miss, scratch, found, object) orelse return null;
    if (result != .fetch or !decision.action.serves()) return result;
    if (loop.shared.leases.tryTake(object.hash, loop.now_ms)) return .fetch;
    miss.releaseLock(.retry_lookup);
    miss.cache.end(loop);
    miss.slices.reset();
    try serve(miss, scratch, found, decision);
    return .handled;
}

/// Prepare a fetch with request collapsing: take the key's cache lock, or wait for the request that
/// holds it. Returns null if the cached object has changed since the lookup, so that the caller
/// must look again.
fn collapse(miss: *Miss, scratch: *Scratch, found: *const Found, stale: ?*Object) Error!?Plan {
    const loop = miss.loop();
    try miss.cache.setCollapseKey(&miss.input, scratch);
    if (reducing.expectsOwnPage(miss)) miss.cache.may_collapse = false;
    // A page that was uncacheable a moment ago may have been published since.
    if (miss.background.isCheck() or (miss.input.is_background and miss.input.is_published)) {
        miss.cache.may_collapse = true;
    }
    try slices.plan(&miss.slices, &miss.input, &miss.cache, scratch, stale, found.meta.vary_names);
    const shared_failure = if (miss.collapsing.result == .failed)
        miss.collapsing.result.failed
    else
        null;
    if (miss.cache.may_collapse and shared_failure == null) {
        const is_cold = found.object == null and found.marker == null and !miss.input.is_background;
        if (try collapsing.lockOrWait(miss, is_cold)) return .wait;
    }
    if (miss.input.is_background and
        !(miss.cache.lock != null and background.tryAcquireSlot(miss)))
    {
        return .skip;
    }
    miss.cache.begin(loop);
    if (try hasChanged(&miss.input, scratch, found)) return null;
    if (stale) |object| miss.cache.pinStale(loop, object);
    try failure.respond(miss, scratch, shared_failure orelse return .fetch);
    return .handled;
}

/// Forward a HEAD request as a HEAD if nothing is stored for it. Turning it into a GET would fill
/// the cache, but could use up a one-time link or invalidate a signature.
fn planHead(miss: *Miss) void {
    if (!miss.cache.may_collapse or miss.cache.stale != null or
        !std.mem.eql(u8, miss.input.request.method, "HEAD"))
    {
        return;
    }
    // Only the body yields the type and length of a converted image.
    if (miss.input.is_image and !miss.input.request.message.isPersonal()) return;
    miss.releaseLock(.retry_lookup);
    miss.cache.may_collapse = false;
}

/// Return why the request cannot use the cache, or null if it can.
pub fn findBypassReason(input: *const Input) ?Reason {
    const snapshot = input.snapshot;
    if (snapshot.request.is_upgrade) return .upgrade;
    if (snapshot.decision.bypasses_cache) return .rule;
    return reuse.findBypassReason(
        input.request.method,
        input.request.message.headers,
        snapshot.request.hasBody(),
    ) orelse if (input.request.has_uncacheable_header)
        .unkeyed_header
    else if (input.from_peer.lags_on_purges) .purge_lag else null;
}

fn serve(
    miss: *Miss,
    scratch: *Scratch,
    found: *const Found,
    decision: request_plan.Plan,
) Error!void {
    if (decision.action == .serve_and_revalidate and
        miss.loop().shared.leases.tryTake(found.object.?.hash, miss.loop().now_ms))
    {
        background.revalidate(miss, found.object.?);
    }
    // Count a use of the Vary marker too. If it were evicted, no variant could be found.
    if (found.marker) |marker| miss.loop().slab.touch(marker, .unknown);
    const is_collapsed = miss.collapsing.wait_count > 0 or found.isFilling();
    const outcome: client_response.Outcome = if (is_collapsed)
        .COLLAPSED
    else if (decision.action == .serve_fresh)
        .HIT
    else
        .STALE;
    try client_response.sendCached(miss, scratch, found.object.?, .{
        .outcome = outcome,
        .reason = decision.reason,
    });
}

/// Serve a response that has expired, and revalidate it in the background, if `expiry` allows
/// that. Returns false if the client must wait for the origin.
fn serveExpired(miss: *Miss, scratch: *Scratch, found: *const Found) Error!bool {
    const input, const object = .{ &miss.input, found.object.? };
    const decision = try expiry.decideForClient(input, &miss.cache, scratch, object, .response);
    const reason = decision.findStaleReason() orelse return false;
    if (try input.snapshot.settings.stale_rules.find(scratch, object.key())) |limit| {
        revalidations.countResponse(input, limit, object);
    }
    background.revalidate(miss, object);
    if (found.marker) |marker| miss.loop().slab.touch(marker, .unknown);
    try client_response.sendCached(miss, scratch, found.object.?, .{
        .outcome = .STALE,
        .reason = reason,
    });
    return true;
}

/// Try to serve a browser's prefetch from the expired response that is cached for normal requests,
/// under the same conditions as in `serveExpired`. Prefetches have their own cache key, so this
/// needs a second lookup. Returns false if the request still has to be handled.
fn serveExpiredToPrefetch(miss: *Miss, scratch: *Scratch) Error!bool {
    var temporary = scratch.*;
    const found, const decision =
        try findForBrowserPrefetch(&miss.input, &temporary) orelse return false;
    if (decision.action != .revalidate or decision.forward != .stale) return false;
    return try verifying.mustWait(miss, found.object.?) or
        try serveExpired(miss, &temporary, &found);
}

/// Whether the request is a browser prefetch that the node's own speculation rules have caused.
/// Such a request is served from the cache or declined, and is never forwarded to an origin. See
/// proxy/prediction/browser_prefetch.zig.
pub fn isSpeculative(input: *const Input) bool {
    return !input.is_background and browser_prefetch.isSpeculative(&input.snapshot.request);
}

/// Serve a browser's prefetch from the cache. Returns false if the cache has no suitable page, so
/// that the prefetch must be declined. A miss that first waits for a checksum returns true.
fn serveSpeculative(miss: *Miss, scratch: *Scratch) Error!bool {
    const found, const decision = try findSpeculative(&miss.input, scratch) orelse return false;
    if (try verifying.mustWait(miss, found.object.?)) return true;
    if (decision.action.serves()) {
        try serve(miss, scratch, &found, decision);
        return true;
    }
    if (decision.action != .revalidate or decision.forward != .stale) return false;
    if (try serveExpired(miss, scratch, &found)) return true;
    // The pointer is on the page's link, so a click would soon wait for this revalidation.
    if (miss.input.snapshot.settings.has_staleness_budget and
        try expiry.isEligible(&miss.input, scratch) and
        miss.loop().shared.leases.tryTake(found.object.?.hash, miss.loop().now_ms))
    {
        background.revalidate(miss, found.object.?);
    }
    return false;
}

/// Return the cached page for a browser prefetch that the node's speculation rules have caused,
/// with the decision whether it is fresh enough to serve. Returns null if there is no page that
/// such a prefetch may receive.
pub fn findSpeculative(input: *const Input, scratch: *Scratch) Scratch.Error!?Decided {
    if (findBypassReason(input) != null) return null;
    const result = try findForBrowserPrefetch(input, scratch) orelse
        try findAndDecideFor(input, scratch, input.request.message);
    const object = result[0].object orelse return null;
    if (!mayBrowserKeep(input, object)) return null;
    return if (browser_prefetch.mayReceive(&input.snapshot.request, object)) result else null;
}

/// Whether a browser may keep a prefetched page: either the origin's TTL allows that, or the
/// operator has let the staleness budget extend the TTLs of the whole site.
pub fn mayBrowserKeep(input: *const Input, page: *const Object) bool {
    return input.snapshot.settings.stale_rules.extends_all_origin_ttls or
        browser_prefetch.outlastsPrefetch(input.loop(), page);
}

pub const Decided = struct { Found, request_plan.Plan };

/// Look up the cached response for a request, and decide whether to serve it, revalidate it or
/// fetch a new one. This does not act on the decision.
pub fn findAndDecide(input: *const Input, scratch: *Scratch) Scratch.Error!Decided {
    // The variant keys of a long URL are large, so a discarded lookup returns its memory.
    const unused = scratch.*;
    if (try findForBrowserPrefetch(input, scratch)) |result| {
        if (result[1].action.serves()) return result;
        scratch.* = unused;
    }
    return findAndDecideFor(input, scratch, input.request.message);
}

/// For a browser's prefetch, which has its own cache key, look up the response that is cached for
/// normal requests, because that may serve it too. Returns null for any other request. See
/// proxy/prediction/browser_prefetch.zig.
fn findForBrowserPrefetch(input: *const Input, scratch: *Scratch) Scratch.Error!?Decided {
    var normal = input.request.message;
    if (!normal.has_implicit_vary or input.is_background or input.isForPeer() or
        !implicit_vary.isBrowserPrefetch(&input.snapshot.request, input.snapshot.site.flags))
    {
        return null;
    }
    normal.uri.len -= implicit_vary.key_suffix.len;
    normal.has_implicit_vary = false;
    return try findAndDecideFor(input, scratch, normal);
}

/// Look up the cached response for `message`, and decide whether to serve it, revalidate it or
/// fetch a new one. `message` may differ from what the client has sent, for example in
/// Accept-Encoding.
pub fn findAndDecideFor(
    input: *const Input,
    scratch: *Scratch,
    message: Request,
) Scratch.Error!Decided {
    const unused = scratch.*;
    const newest = try find(input, scratch, message, .with_fills);
    const decision = try decide(input, scratch, message, &newest);
    if (decision.action.serves() or !newest.isFilling()) return .{ newest, decision };
    // Only a complete object can be revalidated.
    scratch.* = unused;
    const stored = try find(input, scratch, message, .stored_only);
    return .{ stored, try decide(input, scratch, message, &stored) };
}

fn decide(
    input: *const Input,
    scratch: *Scratch,
    request: Request,
    found: *const Found,
) Scratch.Error!request_plan.Plan {
    const snapshot = input.snapshot;
    if (try mayNeedOtherResponse(input, scratch, found)) {
        return .{
            .action = .fetch,
            .forward = .bypass,
            .reason = .unkeyed_header,
            .may_collapse = !request.headers.has("authorization"),
        };
    }
    var message = request;
    // The directives of the client that has caused a background request do not apply to it.
    if (input.is_background) {
        message.headers = try message.headers.without(
            scratch,
            .{http_headers.staticNames(&.{ "cache-control", "pragma" })},
        );
    }
    const request_time_s = found.meta.request_time_s;
    const planned = try request_plan.decide(scratch, &.{
        .request = message,
        .is_image = input.is_image,
        .stored = if (found.object) |object| .{
            .head = object.headers(),
            .meta = found.meta,
            .freshness = freshnessOf(object, &found.meta),
            .audience = audience_check.audienceOf(object),
            .needs_revalidation = input.from_peer.predatesRound(object, request_time_s) or
                (!found.isFilling() and input.loop().slab.needsRevalidation(object)),
            .is_outdated = !found.isFilling() and input.loop().isOutdated(object),
        } else null,
        .has_marker = found.marker != null,
        .rules_digest = snapshot.settings.rules_digest,
        .now_s = @intCast(input.loop().wall_s),
    }, &snapshot.settings.policy);
    const is_usable = planned.action.serves() or planned.action == .revalidate;
    if (!is_usable or !publishing.mayDependOnConsent(input, found.object.?)) return planned;
    // The copy remains the fallback if the origin fails.
    return .{
        .action = .revalidate,
        .forward = .request,
        .reason = .consent_cookie,
        .may_collapse = false,
    };
}

/// Whether the cached page may be the wrong response for a script's request. For example, htmx
/// sends `HX-Request` to get only a part of a page. If only a site rule has made the page
/// cacheable, its origin had no reason to list such a header in Vary; see proxy/audience_check.zig.
/// This does not apply to files, which have only one representation.
fn mayNeedOtherResponse(
    input: *const Input,
    scratch: *Scratch,
    found: *const Found,
) Scratch.Error!bool {
    const snapshot = input.snapshot;
    if (!found.meta.is_shared_by_rule or input.isAnonymous()) return false;
    if (!audience_check.mayBeFromScript(&snapshot.request)) return false;
    const unknown =
        try request_rules.findUnknown(scratch, snapshot.site, snapshot.decision, input.request);
    if (http_headers.containsAll(found.meta.vary_names, unknown)) return false;
    const headers = try http_headers.Headers.parse(scratch, found.object.?.headers());
    return !content_type.isFile(input.primaryKey(), headers);
}

pub fn freshnessOf(object: *const Object, meta: *const Metadata) reuse.Stored {
    return .{
        .born_s = object.born(),
        .expires_s = object.expires(),
        .stale_while_revalidate_s = object.staleWhileRevalidate(),
        .stale_if_error_s = object.staleIfError(),
        .must_validate = meta.must_validate,
        .may_serve_stale = meta.may_serve_stale,
        .provenance = meta.freshness_source,
    };
}

// ---------------------------------------------------------------- stored objects

pub const Scope = enum { with_fills, stored_only };

/// The result of a cache lookup. Its objects are not pinned, so they are valid only during the
/// current iteration of the event loop.
pub const Found = struct {
    scope: Scope,
    object: ?*Object = null,
    meta: Metadata = .{},
    marker: ?*Object = null,

    pub fn isFilling(self: *const Found) bool {
        return self.object != null and self.object.?.state() != .live;
    }

    fn asMarker(self: *const Found) ?Marker {
        if (!self.meta.is_marker) return null;
        return .{
            .nonce = self.meta.nonce,
            .names = self.meta.vary_names,
            .variants = self.meta.variants,
        };
    }
};

/// Return the cached response for a request. If the URL has variants, the request's headers select
/// one of them (RFC 9111 section 4.1).
pub fn find(
    input: *const Input,
    scratch: *Scratch,
    request: Request,
    scope: Scope,
) Scratch.Error!Found {
    const primary = try findKey(input, scratch, request.uri, scope);
    const marker = primary.asMarker() orelse return primary;
    var found = try findVariant(input, scratch, request, marker, scope);
    found.marker = primary.object;
    return found;
}

/// Whether another thread has stored or removed the request's response since the lookup.
pub fn hasChanged(input: *const Input, scratch: *Scratch, found: *const Found) Scratch.Error!bool {
    var temporary = scratch.*;
    return (try find(input, &temporary, input.request.message, found.scope)).object != found.object;
}

fn findVariant(
    input: *const Input,
    scratch: *Scratch,
    request: Request,
    marker: Marker,
    scope: Scope,
) Scratch.Error!Found {
    for (try marker.acceptableKeys(scratch, request.uri, request.headers)) |key| {
        const found = try findKey(input, scratch, key, scope);
        if (found.object != null) return found;
    }
    // A variant that was stored for another Accept-Language may be in the preferred language.
    const matcher = try vary.LanguageMatcher.init(scratch, marker.names, request.headers) orelse {
        return .{ .scope = scope };
    };
    const unused = scratch.*;
    for (marker.variants[0..@min(marker.variants.len, language_candidates_max)]) |suffix| {
        const found = try findKey(
            input,
            scratch,
            try marker.keyOf(scratch, request.uri, suffix),
            .stored_only,
        );
        if (try isInLanguage(scratch, &found, matcher)) {
            return .{ .scope = scope, .object = found.object, .meta = found.meta };
        }
        scratch.* = unused;
    }
    return .{ .scope = scope };
}

fn isInLanguage(
    scratch: *Scratch,
    found: *const Found,
    matcher: vary.LanguageMatcher,
) Scratch.Error!bool {
    const headers = try http_headers.Headers.parse(
        scratch,
        (found.object orelse return false).headers(),
    );
    const language = headers.single("content-language") orelse return false;
    return matcher.matches(found.meta.vary_values, language);
}

/// Look up exactly this cache key, without selecting a variant, and decode the object's metadata.
/// If `scope` allows it, a response that is still being written takes precedence over a stored one.
/// An object whose metadata is unreadable is removed from the cache.
pub fn findKey(
    input: *const Input,
    scratch: *Scratch,
    key: []const u8,
    scope: Scope,
) Scratch.Error!Found {
    const object = findObject(input, key, scope) orelse return .{ .scope = scope };
    if (!slices.isUsable(input, object)) return .{ .scope = scope };
    if (object.meta().len == 0) return .{ .scope = scope, .object = object };
    if (try metadata.decode(scratch, object.meta())) |meta| {
        return .{ .scope = scope, .object = object, .meta = meta };
    }
    object_registration.delete(input.loop().slab, key) catch {};
    return .{ .scope = scope };
}

/// Return the cached object with exactly this key, or null if there is none or another site has
/// fetched it. If `scope` allows it, a response that is still being written takes precedence over a
/// stored one.
pub fn findObject(input: *const Input, key: []const u8, scope: Scope) ?*Object {
    const object = findOfAnySite(input, key, scope) orelse return null;
    if (object.isFor(input.owner())) return object;
    return if (scope == .with_fills) findObject(input, key, .stored_only) else null;
}

fn findOfAnySite(input: *const Input, key: []const u8, scope: Scope) ?*Object {
    const loop = input.loop();
    const slab = loop.slab;
    const hash = slab.hashKey(key);
    const fill = if (scope == .with_fills)
        loop.shared.active_fills.find(slab, &loop.shared.purge_history, hash, key)
    else
        null;
    if (fill == null) {
        const object = slab.pages.object((slab.findMatch(hash, key) orelse return null).ref);
        if (slab.purge.match(object) == .none and
            corruption_check.classify(slab, object, loop.stats.requests) != .rejected)
        {
            return object;
        }
    }
    // `acquire` applies a soft purge, and removes a corrupt object.
    const pinned = fill orelse object_registration.acquire(slab, key, false) orelse return null;
    slab.unpin(pinned);
    return pinned;
}
