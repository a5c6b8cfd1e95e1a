//! Checks whether a miss may take the fast path, and starts its origin fetch.
//!
//! A miss is eligible if nothing is stored or an ordinary response has become stale, no other
//! request is fetching the key, and no peer has to be tried first. All other cases fall back to
//! neuro/cache/request_decision.py.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const implicit_vary = @import("../rules/implicit_vary.zig");
const object_of = @import("../arena/object_layout.zig");
const change_feed = @import("../slab/change_feed.zig");
const shareability = @import("../proxy/credentialed_request_check.zig");
const hit = @import("../proxy/hit.zig");
const variant = @import("../proxy/variant.zig");
const fast_miss = @import("miss_context.zig");
const entry_meta = @import("entry_metadata_writer.zig");
const report = @import("miss_report.zig");
const request_template = @import("request_template.zig");
const Fallback = fast_miss.Fallback;
const FastMiss = fast_miss.FastMiss;
const Object = object_of.Object;
const Request = @import("../http/request_semantics.zig").Request;
const RequestTemplate = request_template.RequestTemplate;
const Text = @import("../proxy/head_writer.zig").Text;

const allocator = std.heap.c_allocator;

/// Check eligibility, then write the request to the miss's fetch and start it.
pub fn start(miss: *FastMiss, request: *const Request, template: *const RequestTemplate) Fallback!void {
    // NTLM and Negotiate authenticate the whole connection (RFC 4559 section 6).
    if (request.has(.authorization) and std.ascii.startsWithIgnoreCase(request.value(.authorization), "n")) return error.Unsupported;
    miss.is_counted = template.origin.tryAcquireFastPathSlot();
    if (!miss.is_counted) return error.Unsupported;
    miss.purge_sequence = miss.loop().shared.cache_locks.purge_sequence.load(.seq_cst);
    miss.kind = try allocator.dupe(u8, template.kind);
    const origin_request: request_template.OriginRequest = if (request.method == .get)
        try plan(miss, request, template)
    else
        .{ .target = request.target, .keeps_conditions = true };
    var head = Text{ .out = &miss.fast_path.outgoing };
    try request_template.writeHead(miss, request, template, origin_request, &head);
    try report.chooseForCheck(miss);
    const fetch = miss.fetch.?;
    try fetch.request.ensureTotalCapacityPrecise(allocator, head.at + miss.upload.items.len);
    try fetch.write(head.written());
    try fetch.write(miss.upload.items);
    const method = request.head.method;
    const is_idempotent = !std.mem.eql(u8, method, "POST") and !std.mem.eql(u8, method, "PATCH");
    fetch.start(.{
        .is_repeatable = is_idempotent and !request.hasBody(),
        .has_body = request.hasBody(),
        .has_content = request_template.hasContent(request),
    });
    miss.stage = .fetching;
}

fn plan(miss: *FastMiss, request: *const Request, template: *const RequestTemplate) Fallback!request_template.OriginRequest {
    const loop = miss.loop();
    const cache_locks = &loop.shared.cache_locks;
    const key = miss.primaryKey();
    miss.collapse_key = try allocator.dupe(u8, try writeCollapseKey(miss, request, template));
    const url_hash = miss.blob.?.event.hash[0];
    miss.key = .{ .url = url_hash, .collapse = if (miss.collapse_key.len == key.len) url_hash else loop.slab.hashKey(miss.collapse_key).lo };
    // Read this after the purge sequence number and before the lookup. A revalidated copy would be
    // too new for the pending purge to match.
    const is_purging = cache_locks.is_purging.load(.seq_cst);
    const stale = try findStale(miss, request, template);
    if (is_purging and stale != null) return error.Unsupported;
    miss.may_collapse = !request.has(.authorization) and cache_locks.uncacheableForMs(miss.key, loop.now_ms) == 0;
    if (miss.may_collapse) {
        if (template.nodes.len > 0) try checkCluster(miss, template.nodes, stale != null);
        miss.is_leader = cache_locks.tryLock(miss.key, miss.purge_sequence);
        if (!miss.is_leader or cache_locks.isHeld(miss.key)) return error.Unsupported;
        // The previous lock holder may have stored the response since the first lookup.
        if (try findStale(miss, request, template) != stale) return error.Unsupported;
    }
    const url = std.mem.trimEnd(u8, key, implicit_vary.key_suffix);
    const target = url[std.mem.indexOf(u8, url, "://").? + 3 + request.authority.length ..];
    miss.forward = .@"uri-miss";
    const object = stale orelse return .{ .target = target, .keeps_conditions = !miss.is_leader };
    if (!miss.is_leader) return error.Unsupported;
    loop.slab.pin(object);
    miss.stale = object;
    miss.forward = .stale;
    return .{ .target = target, .keeps_conditions = false, .stale = object, .codings = variant.codingsOf(object.key()) };
}

/// Return the stale object to revalidate, or null if nothing is stored for the URL.
fn findStale(miss: *const FastMiss, request: *const Request, template: *const RequestTemplate) Fallback!?*Object {
    const loop = miss.loop();
    const key = miss.primaryKey();
    const hash = object_of.Hash{ .lo = miss.key.url, .hi = miss.blob.?.event.hash[1] };
    if (loop.slab.findMatch(hash, key) == null) return null;
    const primary = loop.slab.find(hash, key) orelse return error.Unsupported;
    const object = hit.select(loop, request, miss.site, primary, key) orelse return error.Unsupported;
    const is_plain = object.flags() & object_of.flag_needs_python == 0 and !object.isUnverified() and !object.isDamaged() and
        std.mem.endsWith(u8, object.meta(), template.meta_end);
    const is_spent = loop.wall_s >= @as(u64, object.expires()) + object.staleWhileRevalidate();
    if (!is_plain or !is_spent or !shareability.includes(request, object)) return error.Unsupported;
    const has_directives = request.has(.cache_control) or request.has(.pragma);
    if (has_directives and (try entry_meta.Stored.read(object.meta())).isHeuristic()) return error.Unsupported;
    return object;
}

/// Build the request collapsing key. Mirrored in `CacheRequest` in neuro/cache/http_messages.py.
fn writeCollapseKey(miss: *const FastMiss, request: *const Request, template: *const RequestTemplate) Fallback![]const u8 {
    const key = miss.primaryKey();
    if (template.collapse_names.len == 0 and !request.has_session_cookie) return key;
    var text = Text{ .out = &miss.fast_path.key };
    if (template.collapse_names.len > 0) try variant.putSuffix(&text, request, template.collapse_names, null);
    if (request.has_session_cookie) try text.put("6:cookie-");
    var digest: [16]u8 = undefined;
    std.crypto.hash.blake2.Blake2b128.hash(text.written(), &digest, .{});
    text.at = 0;
    try text.put("vary:0:7::flight");
    try text.putSized(&digest);
    try text.putSized(key);
    return text.written();
}

/// Fall back unless this node owns the key and no peer may have the response. Mirrors `rank_nodes`
/// in neuro/cache/rendezvous_hash.py.
fn checkCluster(miss: *const FastMiss, nodes: []const u8, is_stored: bool) Fallback!void {
    const key = miss.primaryKey();
    var names = std.mem.splitScalar(u8, nodes, ',');
    const own = scoreOf(names.first(), key);
    while (names.next()) |name| if (scoreOf(name, key) >= own) return error.Unsupported;
    // Peers revalidate against the owner, so none of them has a newer copy.
    if (is_stored) return;
    const counts = miss.loop().shared.directory_counters.load(.acquire) orelse return error.Unsupported;
    const placement = std.mem.readInt(u32, change_feed.digestOf(key)[4..8], .little) % types.directory_counter_count;
    if (@atomicLoad(u8, &counts[placement], .monotonic) != 0) return error.Unsupported;
}

fn scoreOf(node: []const u8, key: []const u8) u64 {
    var digest: [8]u8 = undefined;
    std.crypto.hash.blake2.Blake2b(64).hash(key, &digest, .{ .key = node });
    return std.mem.readInt(u64, &digest, .big);
}
