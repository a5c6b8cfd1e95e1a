//! Looks up the cache for a request that proxy/hit.zig could not serve, and collapses concurrent misses.
//!
//! The first request for a key takes its cache lock and fetches. The others wait until the lock is
//! released, which is when the response is stored or its fill can be read, and then look again.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const http = @import("../http/headers.zig");
const metadata = @import("../http/caching/metadata.zig");
const reuse = @import("../http/caching/reuse.zig");
const vary = @import("../http/caching/vary.zig");
const object_of = @import("../arena/object_layout.zig");
const change_feed = @import("../slab/change_feed.zig");
const request_rules = @import("../rules/origin/request.zig");
const shareability = @import("../proxy/credentialed_request_check.zig");
const background = @import("background.zig");
const Handover = @import("miss.zig").Handover;
const Marker = @import("../http/caching/variant_placement.zig").Marker;
const Metadata = metadata.Metadata;
const Miss = @import("miss.zig").Miss;
const Object = object_of.Object;
const Scratch = @import("../http/scratch.zig").Scratch;

/// A request waits a second time if the first response was another variant, was invalidated or failed.
const waits_max = 2;
const attempts_max = 3;

pub const Plan = union(enum) {
    /// Serve this response, which another request has fetched. It is valid in this iteration.
    serve: *Object,
    wait,
    fetch,
    /// A background revalidation is no longer needed.
    skip,
};

/// Decide what to do with a request, and record in `miss` what a fetch needs.
pub fn plan(miss: *Miss, scratch: *Scratch) Handover!Plan {
    miss.purge_sequence = miss.loop().shared.cache_locks.purge_sequence.load(.seq_cst);
    if (try bypassesCache(miss)) return .fetch;
    for (0..attempts_max) |_| {
        if (try tryPlan(miss, scratch)) |result| return result;
        miss.releaseLock(.retry_lookup);
        miss.stopUsingCache();
    }
    return error.Unsupported;
}

/// Returns null if another thread has changed the object or released its lock in the meantime.
fn tryPlan(miss: *Miss, scratch: *Scratch) Handover!?Plan {
    const loop = miss.loop();
    const locks = &loop.shared.cache_locks;
    // Read this after the sequence number and before the lookup. A revalidated copy would be too new
    // for the pending purge to match.
    const is_purging = locks.is_purging.load(.seq_cst);
    const found = try find(miss, scratch);
    if (miss.is_background and !background.isNeeded(miss, found.object)) return .skip;
    var stale: ?*Object = null;
    if (found.object) |object| {
        const meta = try readMetadata(scratch, object);
        if (is_purging or loop.slab.needsRevalidation(object)) return error.Unsupported;
        if (!std.mem.eql(u8, meta.rules_digest, miss.snapshot.settings.rules_digest)) return error.Unsupported;
        // Credentials and cookies that a rule removes do not count.
        const message = miss.request.message;
        if (!shareability.audienceOf(object).includes(message.headers.has("authorization"), message.has_session_cookie)) {
            setForward(miss, .bypass);
        } else if (try planReuse(miss, scratch, object, &meta)) |final| return final else stale = object;
    } else setForward(miss, if (found.has_marker) .@"vary-miss" else .@"uri-miss");
    if (miss.is_background) try background.anonymize(miss, scratch, if (stale) |object| (try readMetadata(scratch, object)).vary_names else miss.snapshot.site.key.selecting_names);
    // Python forwards the HEAD, and then fetches a cacheable response in the background.
    if (miss.snapshot.request.method == .head and stale == null) return error.Unsupported;

    const key = miss.primaryKey();
    const url_hash = miss.event.?.event.hash[0];
    miss.collapse_key = try miss.arena.allocator().dupe(u8, try request_rules.collapseKey(scratch, miss.request));
    miss.lock_key = .{ .url = url_hash, .collapse = if (miss.collapse_key.len == key.len) url_hash else loop.slab.hashKey(miss.collapse_key).lo };
    miss.may_collapse = !miss.request.message.headers.has("authorization") and locks.uncacheableForMs(miss.lock_key, loop.now_ms) == 0;
    if (miss.may_collapse) {
        try checkOwnership(miss, stale != null);
        miss.has_lock = locks.tryLock(miss.lock_key, miss.purge_sequence);
        if (locks.isHeld(miss.lock_key)) return error.Unsupported;
        if (!miss.has_lock and mayWait(miss)) {
            miss.seen_release = locks.lastRelease(miss.lock_key);
            if (!locks.wait(miss.lock_key)) return null;
            miss.wait_count += 1;
            return .wait;
        }
    }
    if (miss.is_background and !(miss.has_lock and background.tryAcquireSlot(miss))) return .skip;
    locks.beginFetch(miss.lock_key);
    miss.uses_cache = true;
    if ((try find(miss, scratch)).object != found.object) return null;
    if (stale) |object| loop.slab.pin(object);
    miss.stale = stale;
    return .fetch;
}

fn mayWait(miss: *const Miss) bool {
    if (miss.is_background or miss.wait_count == waits_max) return false;
    return miss.wait_count == 0 or miss.loop().shared.cache_locks.lastRelease(miss.lock_key).result == .retry_lookup;
}

fn setForward(miss: *Miss, forward: @FieldType(Miss, "forward")) void {
    miss.forward = forward;
    miss.reason = @tagName(forward);
}

fn bypassesCache(miss: *Miss) Handover!bool {
    const snapshot = miss.snapshot;
    if (snapshot.decision.bypasses_cache) {
        miss.forward = .bypass;
        miss.reason = "rule";
        return true;
    }
    const reason = reuse.findBypassReason(miss.request.method, miss.request.message.headers, snapshot.request.hasBody()) orelse {
        // A range miss is fetched in slices.
        return if (snapshot.request.has(.range) and !miss.is_background) error.Unsupported else false;
    };
    if (reason != .method) return error.Unsupported;
    setForward(miss, .method);
    return true;
}

/// Return the plan if a stored response makes a fetch unnecessary. Otherwise, record why it is
/// revalidated and return null.
fn planReuse(miss: *Miss, scratch: *Scratch, object: *Object, meta: *const Metadata) Handover!?Plan {
    const settings = miss.snapshot.settings;
    const message = &miss.request.message;
    const decision = try reuse.decide(scratch, message.headers, .{
        .born_s = object.born(),
        .expires_s = object.expires(),
        .stale_while_revalidate_s = object.staleWhileRevalidate(),
        .stale_if_error_s = object.staleIfError(),
        .must_validate = meta.must_validate,
        .may_serve_stale = meta.may_serve_stale,
        .provenance = meta.freshness_source,
    }, @intCast(miss.loop().wall_s), &settings.policy);
    const is_filling = object.state() != .live;
    if (miss.is_background) {
        if (is_filling) return .skip;
    } else if (decision.reason == .fresh and (is_filling or miss.wait_count > 0)) {
        return .{ .serve = object };
    } else if (decision.is_allowed or is_filling) return error.Unsupported;
    if (settings.has_staleness_budget and !miss.is_background) return error.Unsupported;

    miss.forward = if (miss.is_background or decision.reason == .stale) .stale else .request;
    miss.reason = decision.reason.code();
    return null;
}

// ---------------------------------------------------------------- stored objects

/// Return the response or fill that the request selects.
fn find(miss: *Miss, scratch: *Scratch) Handover!struct { object: ?*Object, has_marker: bool } {
    const key = miss.primaryKey();
    const primary = try findObject(miss, key);
    const marker = try readMarker(scratch, primary) orelse return .{ .object = primary, .has_marker = false };
    const headers = miss.request.message.headers;
    for (try marker.acceptableKeys(scratch, key, headers)) |variant_key| {
        if (try findObject(miss, variant_key)) |variant| return .{ .object = variant, .has_marker = true };
    }
    // A variant that was stored for another Accept-Language may be in the preferred language.
    if (http.indexOf(marker.names, "accept-language") != null and try vary.preferredLanguage(scratch, headers) != null) return error.Unsupported;
    return .{ .object = null, .has_marker = true };
}

/// Return the Vary marker of the request's URL, if there is one.
pub fn findMarker(miss: *const Miss, scratch: *Scratch) Handover!?Marker {
    return readMarker(scratch, try findObject(miss, miss.primaryKey()));
}

fn readMarker(scratch: *Scratch, primary: ?*Object) Handover!?Marker {
    if (primary == null or primary.?.flags() & object_of.flag_variants == 0) return null;
    const meta = try readMetadata(scratch, primary.?);
    return .{ .nonce = meta.nonce, .names = meta.vary_names, .variants = meta.variants };
}

/// Return the fill or else the object with this key. The slab's epoch keeps it valid in this iteration.
fn findObject(miss: *const Miss, key: []const u8) Handover!?*Object {
    const slab = miss.loop().slab;
    const hash = slab.hashKey(key);
    const fill = miss.loop().shared.active_fills.find(slab, hash, key);
    if (fill) |pinned| slab.unpin(pinned);
    const object = fill orelse slab.find(hash, key) orelse {
        const purged = slab.findMatch(hash, key) orelse return null;
        // Applying a soft purge writes to the cache file.
        return if (slab.purge.match(slab.pages.object(purged.ref)) == .hard) null else error.Unsupported;
    };
    const is_partial = object.flags() & (object_of.flag_needs_python | object_of.flag_variants) == object_of.flag_needs_python;
    return if (is_partial or object.isUnverified() or object.isDamaged()) error.Unsupported else object;
}

pub fn readMetadata(scratch: *Scratch, object: *const Object) Handover!Metadata {
    return try metadata.decode(scratch, object.meta()) orelse error.Unsupported;
}

// ---------------------------------------------------------------- clusters

/// Fail unless this node owns the key and no peer may have the response. Mirrors `rank_nodes` in
/// neuro/cache/rendezvous_hash.py.
fn checkOwnership(miss: *const Miss, is_stored: bool) Handover!void {
    const nodes = miss.loop().sites.sharingNodes() orelse return error.Unsupported;
    if (nodes.len == 0) return;
    const key = miss.primaryKey();
    const own = scoreOf(nodes[0], key);
    for (nodes[1..]) |node| if (scoreOf(node, key) >= own) return error.Unsupported;
    // Peers revalidate against the owner, so none of them has a newer copy.
    if (is_stored) return;
    const counts = miss.loop().shared.directory_counters.load(.acquire) orelse return error.Unsupported;
    const index = std.mem.readInt(u32, change_feed.digestOf(key)[4..8], .little) % types.directory_counter_count;
    if (@atomicLoad(u8, &counts[index], .monotonic) != 0) return error.Unsupported;
}

fn scoreOf(node: []const u8, key: []const u8) u64 {
    var digest: [8]u8 = undefined;
    std.crypto.hash.blake2.Blake2b(64).hash(key, &digest, .{ .key = node });
    return std.mem.readInt(u64, &digest, .big);
}
