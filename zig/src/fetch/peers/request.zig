//! Sends a miss to the peers that sources.zig chooses, one after another, and then to the origin.
//! response.zig handles what a peer sends.
//!
//! A peer gets the client's own request and applies the site's rules itself. Requests whose
//! response cannot be shared go to a peer only if this node cannot reach the origin.
//!
//! The peer also applies the site's timeouts, and sends heartbeats while it waits. This node gives
//! up only on a peer that falls silent, because the origin would otherwise get the request twice.

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const binary_reader = @import("../../shared/binary_reader.zig");
const cluster = @import("../../shared/cluster.zig");
const http_headers = @import("../../http/headers.zig");
const hop_by_hop = @import("../../http/hop_by_hop.zig");
const peer_protocol = @import("../../http/peer_protocol.zig");
const change_feed = @import("../../slab/change_feed.zig");
const request_rules = @import("../../rules/origin/request_rules.zig");
const upstream_fetch = @import("../../upstream/fetch.zig");
const origin_set = @import("../../upstream/origin_set.zig");
const control_plane = @import("../control_plane.zig");
const failure = @import("../failure.zig");
const long_lived = @import("../long_lived.zig");
const origin_request = @import("../origin_request.zig");
const phases = @import("../phases.zig");
const report = @import("../report.zig");
const upload = @import("../upload.zig");
const response = @import("response.zig");
const peers_sources = @import("sources.zig");
const tracing = @import("../tracing.zig");
const writes = @import("writes.zig");
const Error = @import("../miss.zig").Error;
const Miss = @import("../miss.zig").Miss;
const Scratch = @import("../../http/scratch.zig").Scratch;
const SliceLayout = @import("../../slab/slice_layout.zig").Layout;

/// A stale copy up to this size is replaced from its owner. For a larger one, the origin's 304 is
/// cheaper.
const revalidation_bytes_max = 256 << 10;
const peer_header_bytes_max = 192;
/// No client waits for a background request, so it can wait for a busy control plane.
const background_directory_timeout_ms = 15_000;
const replaced_headers = http_headers.staticNames(&.{
    "host",
    "content-length",
    "expect",
    peer_protocol.lowercase_name,
});

pub const State = struct {
    sources: peers_sources.Sources = .{},
    listing: peers_sources.Listing = .{},
    writes: writes.State = .{},
    has_used_fallbacks: bool = false,
    /// Why the origin has failed, if that is the reason for trying peers.
    origin_failure: ?failure.Cause = null,

    /// The peer to which `miss.fetch` goes. The remaining members describe that fetch.
    source: ?peers_sources.Source = null,
    attempt: origin_set.Attempts = undefined,
    is_body_streamed: bool = false,
    progress: response.Progress = .{},
};

/// Start the fetch that lookup.zig has planned, at a peer or at the origin.
pub fn begin(miss: *Miss, scratch: *Scratch) Error!void {
    if (!mayUsePeers(miss)) return origin_request.send(miss, scratch);
    try origin_request.keepRequest(miss);
    // Peers revalidate against the owner, so no holder has a newer copy.
    if (!isShareable(miss) or miss.stale != null or !mayBeListed(miss)) {
        return chooseSources(miss, scratch, null);
    }
    const rules = &miss.loop().cluster.rules;
    const timeout_ms =
        if (miss.is_background) background_directory_timeout_ms else rules.directory_timeout_ms;
    try control_plane.query(miss, "directory", "", timeout_ms, chooseSources);
}

/// Try the peers that may reach an origin that this node does not. Without any, respond with the
/// error.
pub fn fallBack(miss: *Miss, scratch: *Scratch, cause: failure.Cause) Error!void {
    const self = &miss.peer;
    const may_resend = if (miss.fetch) |fetch|
        fetch.flags.is_repeatable or fetch.sent == 0
    else
        true;
    if (!cause.isUnreachable() or !may_resend or self.has_used_fallbacks or miss.isForPeer() or
        miss.slices.transfer != null or !mayUsePeers(miss))
    {
        return failure.respond(miss, scratch, cause);
    }
    miss.endFetch();
    self.origin_failure = cause;
    self.sources = .{};
    addFallbacks(miss);
    try sendToNext(miss, scratch);
}

pub fn routeOf(miss: *const Miss) *const cluster.Route {
    return miss.loop().cluster.findRoute(
        origin_request.routeOf(miss).origin_set,
        miss.snapshot.settings.is_cluster_wide,
    );
}

/// Whether there are peers, and this node knows of all purges. A peer may have missed the same
/// ones.
fn mayUsePeers(miss: *const Miss) bool {
    const loop = miss.loop();
    if (loop.cluster.peers.len == 0 or loop.slab.revalidation.isActive()) return false;
    return loop.shared.cluster.known_position.load(.seq_cst) != cluster.position_unknown;
}

/// Whether a peer's cached response could serve this request and be stored.
fn isShareable(miss: *const Miss) bool {
    if (!miss.uses_cache or miss.request.message.headers.has("authorization")) return false;
    const stale = miss.stale orelse {
        if (miss.may_collapse) return true;
        if (!isForRange(miss)) return false;
        const loop = miss.loop();
        return loop.shared.cache_locks.uncacheableForMs(miss.lock_key, loop.now_ms) == 0;
    };
    const is_without_origin = miss.peer.origin_failure != null or
        routeOf(miss).is_origin_unreachable;
    return miss.may_collapse and
        SliceLayout.of(stale) == null and
        (stale.bodyLength() <= revalidation_bytes_max or is_without_origin);
}

pub fn isForRange(miss: *const Miss) bool {
    return miss.request.message.headers.has("range");
}

/// Whether the object directory may have the key. This has few false positives.
fn mayBeListed(miss: *const Miss) bool {
    const counts = miss.loop().shared.directory_counters.load(.acquire) orelse return false;
    const key_digest = change_feed.digestOf(miss.primaryKey());
    const hash = std.mem.readInt(u32, key_digest[4..8], .little);
    const index = hash % abi_types.directory_counter_count;
    return @atomicLoad(u8, &counts[index], .monotonic) != 0;
}

fn chooseSources(miss: *Miss, scratch: *Scratch, listing: ?[]const u8) Error!void {
    const self = &miss.peer;
    const loop = miss.loop();
    const route = routeOf(miss);
    const is_warming = miss.background.kind == .peer_copy;
    var reader = binary_reader.Reader{
        .bytes = try miss.arena.allocator().dupe(u8, listing orelse ""),
    };
    self.listing = reader.value(peers_sources.Listing, miss.arena.allocator()) catch .{};
    self.sources = if (!isShareable(miss)) .{} else .choose(&.{
        .key = miss.primaryKey(),
        .own = loop.cluster.own,
        .route = route,
        .holders = self.listing.holders,
        .requester = miss.from_peer.node,
        // A range may be part of a huge file, which this node fetches in slices.
        .may_fetch = !is_warming and !isForRange(miss),
        .is_new = miss.stale == null and
            loop.shared.cluster.previous_owners.areQueried(loop.now_ms),
        .accepts_slow = is_warming,
    });
    const origins: *origin_set.OriginSet = @ptrFromInt(origin_request.routeOf(miss).origin_set);
    // A streamed upload could not go to the origin after a peer has failed.
    const prefers_peers = route.is_origin_unreachable or
        (miss.upload.inlineBody() != null and origins.isCutOff(loop.now_ms));
    if (prefers_peers and !is_warming and !miss.isForPeer()) addFallbacks(miss);
    try sendToNext(miss, scratch);
}

fn addFallbacks(miss: *Miss) void {
    miss.peer.has_used_fallbacks = true;
    const operation: peer_protocol.Operation = if (isShareable(miss) and !isForRange(miss))
        .fallback
    else
        .relay;
    if (operation == .fallback or !miss.is_background) {
        miss.peer.sources.addFallbacks(routeOf(miss), operation);
    }
}

// ---------------------------------------------------------------- sending

fn sendToNext(miss: *Miss, scratch: *Scratch) Error!void {
    const self = &miss.peer;
    const state = &miss.loop().shared.cluster;
    while (self.sources.next()) |source| {
        if (try trySend(miss, scratch, source)) return;
        state.count(.sent_skipped, 1);
    }
    if (self.sources.are_previous_owners and self.sources.count > 0) {
        state.previous_owners.record(false);
    }
    if (self.origin_failure) |cause| return failure.respond(miss, scratch, cause);
    miss.stage = .preparing;
    try origin_request.send(miss, scratch);
}

/// Returns false if the peer is gone, has failed too often, or has no connection left.
fn trySend(miss: *Miss, scratch: *Scratch, source: peers_sources.Source) Error!bool {
    const self = &miss.peer;
    const loop = miss.loop();
    const set_address = loop.cluster.findPeer(source.node) orelse return false;
    const set: *origin_set.OriginSet = @ptrFromInt(set_address);
    const origin = set.members[0].origin;
    if (origin.countBusyConnections() >= origin.options.connections_max) return false;
    self.attempt = .{ .set = set, .key = "", .is_retryable = false, .has_passed_nodes = false };
    _ = self.attempt.first(loop.now_ms) orelse return false;
    self.source, self.progress = .{ source, .{} };
    self.is_body_streamed = miss.upload.inlineBody() == null;

    const method = if (source.operation == .relay) miss.request.method else "GET";
    const fetch = try miss.context.fetches.create(origin, phases.onFetchProgress);
    errdefer fetch.destroy();
    try fetch.write(try serialize(miss, scratch, method, source.operation));
    try fetch.write(miss.upload.inlineBody() orelse "");
    origin_request.start(miss, fetch, method, false);
    miss.stage = .peering;
    fetch.setAlarm(findDeadlineMs(miss) -| loop.now_ms);
    return true;
}

fn serialize(
    miss: *Miss,
    scratch: *Scratch,
    method: []const u8,
    operation: peer_protocol.Operation,
) Error![]const u8 {
    const request = &miss.snapshot.request;
    const settings = miss.snapshot.settings;
    const loop = miss.loop();
    var value = std.Io.Writer.fixed(try scratch.alloc(u8, peer_header_bytes_max));
    var header = peer_protocol.Request{
        .operation = operation,
        .node = loop.cluster.own,
        .purge_position = loop.shared.cluster.known_position.load(.seq_cst),
        .digest = peer_protocol.digest(settings.rules_digest, miss.primaryKey()),
        .scheme = request.scheme,
        .is_relayed = !miss.is_background and
            miss.event.event.flags & abi_types.EventFlag.relayed != 0,
        .client_address = if (miss.is_background)
            request_rules.anonymous_address
        else
            try origin_request.clientAddress(miss, scratch),
    };
    writes.describe(miss, &header);
    peer_protocol.write(header, &value) catch unreachable;

    var headers = if (miss.is_background)
        miss.request.message.headers
    else
        try hop_by_hop.remove(scratch, try origin_request.clientHeaders(miss, scratch));
    headers = try headers.without(scratch, .{replaced_headers});
    if (operation != .relay) {
        headers = try headers.without(scratch, .{origin_request.client_conditionals});
    }
    // The peer's origin may be this node, as its shield.
    if (!miss.is_background) {
        headers = try headers.extend(
            scratch,
            &.{.{ .name = "CDN-Loop", .value = settings.cdn_id }},
        );
    }
    if (request.is_upgrade) headers = try headers.extend(scratch, &long_lived.upgrade_headers);
    if (miss.trace != null) {
        headers = try headers.without(scratch, .{http_headers.staticNames(&.{"traceparent"})});
    }
    headers = try upload.addFraming(miss, scratch, method, headers);
    return scratch.print(
        "{s} {s} HTTP/1.1\r\nHost: {s}\r\n" ++ peer_protocol.header_name ++ ":{s}\r\n{s}{s}\r\n",
        .{
            method,
            request.target,
            request.authority.slice(),
            value.buffered(),
            try headers.serialize(scratch),
            try tracing.beginAttempt(miss),
        },
    );
}

// ---------------------------------------------------------------- waiting

/// Continue a miss that waits for a peer.
pub fn advance(miss: *Miss, scratch: *Scratch) Error!void {
    const fetch = miss.fetch.?;
    while (fetch.reading.interims.items.len > 0) fetch.reading.dropInterim();
    if (fetch.phase == .failed and !miss.peer.progress.is_accepted) {
        return fail(miss, scratch, @tagName(fetch.failure));
    }
    fetch.alarm_ms = upstream_fetch.never;
    if (fetch.hasHead() and try response.handle(miss, scratch)) return;
    const left_ms = findDeadlineMs(miss) -| miss.loop().now_ms;
    if (left_ms > 0) fetch.setAlarm(left_ms) else try fail(miss, scratch, "timeout");
}

/// Return when the peer counts as dead unless it sends something.
fn findDeadlineMs(miss: *const Miss) u64 {
    const rules = &miss.loop().cluster.rules;
    const fetch = miss.fetch.?;
    const started_ms = fetch.started_us / std.time.us_per_ms;
    const is_lookup = miss.peer.source.?.operation == .lookup;
    if (is_lookup and !fetch.hasHead() and miss.background.kind != .peer_copy) {
        return started_ms + rules.lookup_timeout_ms;
    }
    if (fetch.received_bytes == 0) return started_ms + rules.silent_timeout_ms;
    // A request that cannot go to another source gains nothing from an early failure.
    const site_ms = if (fetch.flags.is_repeatable) 0 else findSiteTimeoutMs(miss, "first_byte_ms");
    return fetch.moved_ms + @max(rules.silent_timeout_ms, site_ms);
}

/// Return the longest timeout of this name among the origins that the peer may use.
pub fn findSiteTimeoutMs(miss: *const Miss, comptime name: []const u8) u64 {
    const set: *const origin_set.OriginSet = @ptrFromInt(origin_request.routeOf(miss).origin_set);
    var longest_ms: u64 = 0;
    for (set.members) |*member| longest_ms = @max(longest_ms, @field(member.origin.options, name));
    return longest_ms;
}

/// Record that the peer has failed, and try the next source if the request may be sent again.
pub fn fail(miss: *Miss, scratch: *Scratch, reason: []const u8) Error!void {
    const self = &miss.peer;
    const fetch = miss.fetch.?;
    // After a heartbeat or the headers, the origin or the client is the more likely cause.
    if (fetch.reading.interim_count == 0 and !fetch.hasHead() and self.attempt.is_open) {
        self.attempt.fail(miss.loop().now_ms);
    }
    miss.loop().shared.cluster.count(.sent_failed, 1);
    report.send(miss, "peer-failed", &.{self.source.?.node}, &.{reason});
    if (fetch.flags.is_repeatable or fetch.sent == 0) return tryNext(miss, scratch);
    try failure.respond(miss, scratch, .invalid);
}

/// Discard the peer's response, and try the next source.
pub fn tryNext(miss: *Miss, scratch: *Scratch) Error!void {
    if (miss.peer.is_body_streamed and miss.upload.state != .connecting) {
        return failure.respond(miss, scratch, miss.peer.origin_failure orelse .invalid);
    }
    miss.body.deinit();
    miss.endFetch();
    try sendToNext(miss, scratch);
}

/// Call before the fetch of a miss is destroyed.
pub fn endFetch(miss: *Miss) void {
    const self = &miss.peer;
    if (self.source == null) return;
    self.attempt.cancel();
    if (self.progress.is_accepted and miss.fetch.?.phase == .failed) {
        miss.loop().shared.cluster.count(.sent_failed, 1);
    }
    self.source, self.progress = .{ null, .{} };
}
