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
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Error = @import("../miss.zig").Error;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("../state/input.zig").Input;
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
    /// The code for `Reason.peer`, which includes the node ID.
    name: []const u8 = "",
    attempt: origin_set.Attempts = undefined,
    is_body_streamed: bool = false,
    progress: response.Progress = .{},
};

/// Start the fetch that lookup.zig has planned, at a peer or at the origin.
pub fn begin(miss: *Miss, scratch: *Scratch) Error!void {
    if (!mayUsePeers(&miss.input)) return origin_request.send(miss, scratch);
    try origin_request.keepRequest(&miss.input);
    // Peers revalidate against the owner, so no holder has a newer copy.
    if (!isShareable(&miss.peer, &miss.input, &miss.cache) or miss.cache.stale != null or
        !mayBeListed(&miss.input))
    {
        return chooseSources(miss, scratch, null);
    }
    const rules = &miss.loop().cluster.rules;
    const timeout_ms = if (miss.input.is_background)
        background_directory_timeout_ms
    else
        rules.directory_timeout_ms;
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
    if (!cause.isUnreachable() or !may_resend or self.has_used_fallbacks or
        miss.input.isForPeer() or
        miss.slices.transfer != null or !mayUsePeers(&miss.input))
    {
        return failure.respond(miss, scratch, cause);
    }
    miss.endFetch();
    self.origin_failure = cause;
    self.sources = .{};
    addFallbacks(&miss.peer, &miss.input, &miss.cache);
    try sendToNext(miss, scratch);
}

pub fn routeOf(input: *const Input) *const cluster.Route {
    return input.loop().cluster.findRoute(
        origin_request.routeOf(input).origin_set,
        input.snapshot.settings.is_cluster_wide,
    );
}

/// Whether there are peers, and this node knows of all purges. A peer may have missed the same
/// ones.
fn mayUsePeers(input: *const Input) bool {
    const loop = input.loop();
    if (loop.cluster.peers.len == 0 or loop.slab.revalidation.isActive()) return false;
    return loop.shared.cluster.known_position.load(.seq_cst) != cluster.position_unknown;
}

/// Whether a peer's cached response could serve this request and be stored.
fn isShareable(self: *const State, input: *const Input, cache: *const CacheUse) bool {
    if (!cache.is_used or input.request.message.headers.has("authorization")) return false;
    const stale = cache.stale orelse {
        if (cache.may_collapse) return true;
        if (!isForRange(input)) return false;
        const loop = input.loop();
        return loop.shared.cache_locks.uncacheableForMs(cache.key, loop.now_ms) == 0;
    };
    const is_without_origin = self.origin_failure != null or
        routeOf(input).is_origin_unreachable;
    return cache.may_collapse and
        SliceLayout.of(stale) == null and
        (stale.bodyLength() <= revalidation_bytes_max or is_without_origin);
}

pub fn isForRange(input: *const Input) bool {
    return input.request.message.headers.has("range");
}

/// Whether the object directory may have the key. This has few false positives.
fn mayBeListed(input: *const Input) bool {
    const counts = input.loop().shared.directory_counters.load(.acquire) orelse return false;
    const key_digest = change_feed.digestOf(input.primaryKey());
    const hash = std.mem.readInt(u32, key_digest[4..8], .little);
    const index = hash % abi_types.directory_counter_count;
    return @atomicLoad(u8, &counts[index], .monotonic) != 0;
}

fn chooseSources(miss: *Miss, scratch: *Scratch, listing: ?[]const u8) Error!void {
    const self = &miss.peer;
    const loop = miss.loop();
    const route = routeOf(&miss.input);
    const is_warming = miss.background.kind == .peer_copy;
    var reader = binary_reader.Reader{
        .bytes = try miss.input.arena.allocator().dupe(u8, listing orelse ""),
    };
    self.listing = reader.value(peers_sources.Listing, miss.input.arena.allocator()) catch .{};
    self.sources = if (!isShareable(&miss.peer, &miss.input, &miss.cache)) .{} else .choose(&.{
        .key = miss.input.primaryKey(),
        .own = loop.cluster.own,
        .route = route,
        .holders = self.listing.holders,
        .requester = miss.input.from_peer.node,
        // A range may be part of a huge file, which this node fetches in slices.
        .may_fetch = !is_warming and !isForRange(&miss.input),
        .is_new = miss.cache.stale == null and
            loop.shared.cluster.previous_owners.areQueried(loop.now_ms),
        .accepts_slow = is_warming,
    });
    const origins: *origin_set.OriginSet =
        @ptrFromInt(origin_request.routeOf(&miss.input).origin_set);
    // A streamed upload could not go to the origin after a peer has failed.
    const prefers_peers = route.is_origin_unreachable or
        (miss.upload.inlineBody() != null and origins.isCutOff(loop.now_ms));
    if (prefers_peers and !is_warming and !miss.input.isForPeer()) {
        addFallbacks(&miss.peer, &miss.input, &miss.cache);
    }
    try sendToNext(miss, scratch);
}

fn addFallbacks(self: *State, input: *const Input, cache: *const CacheUse) void {
    self.has_used_fallbacks = true;
    const operation: peer_protocol.Operation = if (isShareable(
        self,
        input,
        cache,
    ) and !isForRange(input))
        .fallback
    else
        .relay;
    if (operation == .fallback or !input.is_background) {
        self.sources.addFallbacks(routeOf(input), operation);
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
    self.name = try miss.input.keep(try scratch.print("peer-{d}", .{source.node}));
    self.is_body_streamed = miss.upload.inlineBody() == null;

    const method = if (source.operation == .relay) miss.input.request.method else "GET";
    const fetch =
        try miss.input.context.fetches.create(&miss.memory.account, origin, phases.onFetchProgress);
    errdefer fetch.destroy();
    try fetch.write(try serialize(miss, scratch, method, source.operation));
    try fetch.write(miss.upload.inlineBody() orelse "");
    origin_request.start(miss, fetch, method, false);
    fetch.setAlarm(findDeadlineMs(miss, fetch) -| loop.now_ms);
    return true;
}

fn serialize(
    miss: *Miss,
    scratch: *Scratch,
    method: []const u8,
    operation: peer_protocol.Operation,
) Error![]const u8 {
    const request = &miss.input.snapshot.request;
    const settings = miss.input.snapshot.settings;
    const loop = miss.loop();
    var value = std.Io.Writer.fixed(try scratch.alloc(u8, peer_header_bytes_max));
    var header = peer_protocol.Request{
        .operation = operation,
        .node = loop.cluster.own,
        .purge_position = loop.shared.cluster.known_position.load(.seq_cst),
        .digest = peer_protocol.digest(settings.rules_digest, miss.input.primaryKey()),
        .scheme = request.scheme,
        .is_relayed = !miss.input.is_background and
            miss.input.event.event.flags & abi_types.EventFlag.relayed != 0,
        .client_address = if (miss.input.is_background)
            request_rules.anonymous_address
        else
            try origin_request.clientAddress(&miss.input, scratch),
    };
    writes.describe(&miss.peer.writes, &miss.input, &header);
    peer_protocol.write(header, &value) catch unreachable;

    var headers = if (miss.input.is_background)
        miss.input.request.message.headers
    else
        try hop_by_hop.remove(scratch, try origin_request.clientHeaders(&miss.input, scratch));
    headers = try headers.without(scratch, .{replaced_headers});
    if (operation != .relay) {
        headers = try headers.without(scratch, .{origin_request.client_conditionals});
    }
    // The peer's origin may be this node, as its shield.
    if (!miss.input.is_background) {
        headers = try headers.extend(
            scratch,
            &.{.{ .name = "CDN-Loop", .value = settings.cdn_id }},
        );
    }
    if (request.is_upgrade) headers = try headers.extend(scratch, &long_lived.upgrade_headers);
    if (miss.trace != null) {
        headers = try headers.without(scratch, .{http_headers.staticNames(&.{"traceparent"})});
    }
    headers = try upload.addFraming(&miss.input, scratch, method, headers);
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
    const left_ms = findDeadlineMs(miss, fetch) -| miss.loop().now_ms;
    if (left_ms > 0) fetch.setAlarm(left_ms) else try fail(miss, scratch, "timeout");
}

/// Return when the peer counts as dead unless it sends something.
fn findDeadlineMs(miss: *const Miss, fetch: *const Fetch) u64 {
    const rules = &miss.loop().cluster.rules;
    const started_ms = fetch.started_us / std.time.us_per_ms;
    const is_lookup = miss.peer.source.?.operation == .lookup;
    if (is_lookup and !fetch.hasHead() and miss.background.kind != .peer_copy) {
        return started_ms + rules.lookup_timeout_ms;
    }
    if (fetch.received_bytes == 0) return started_ms + rules.silent_timeout_ms;
    // A request that cannot go to another source gains nothing from an early failure.
    const site_ms =
        if (fetch.flags.is_repeatable) 0 else findSiteTimeoutMs(&miss.input, "first_byte_ms");
    return fetch.moved_ms + @max(rules.silent_timeout_ms, site_ms);
}

/// Return the longest timeout of this name among the origins that the peer may use.
pub fn findSiteTimeoutMs(input: *const Input, comptime name: []const u8) u64 {
    const set: *const origin_set.OriginSet = @ptrFromInt(origin_request.routeOf(input).origin_set);
    var longest_ms: u64 = 0;
    for (set.members) |*member| longest_ms = @max(longest_ms, @field(member.origin.options, name));
    return longest_ms;
}

/// Record that the peer has failed, and try the next source if the request may be sent again.
pub fn fail(miss: *Miss, scratch: *Scratch, detail: []const u8) Error!void {
    const self = &miss.peer;
    const fetch = miss.fetch.?;
    // After a heartbeat or the headers, the origin or the client is the more likely cause.
    if (fetch.reading.interim_count == 0 and !fetch.hasHead() and self.attempt.is_open) {
        self.attempt.fail(miss.loop().now_ms);
    }
    miss.loop().shared.cluster.count(.sent_failed, 1);
    report.send(&miss.input, "peer-failed", &.{self.source.?.node}, &.{detail});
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
