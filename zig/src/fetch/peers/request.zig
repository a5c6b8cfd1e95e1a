//! Decides which peer a miss tries next, what it sends there, and how long it waits.
//! drivers/peering.zig acts on the decisions.
//!
//! A peer gets the client's original request and applies the site's rules itself. Requests whose
//! response cannot be shared go to a peer only if this node cannot reach the origin.
//!
//! Each key has an *owner*, the node that fetches it from the origin for all nearby nodes. For a
//! large file that is cached in slices, the owner gets the range that the origin would get
//! (slices/slices.zig).
//!
//! The peer also applies the site's timeouts, and sends heartbeats while it waits. This node gives
//! up only on a peer that falls silent, because the origin would otherwise get the request twice.

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const cache_control = @import("../../http/caching/cache_control.zig");
const cluster = @import("../../shared/cluster.zig");
const http_headers = @import("../../http/headers.zig");
const hop_by_hop = @import("../../http/hop_by_hop.zig");
const peer_protocol = @import("../../http/peer_protocol.zig");
const change_feed = @import("../../slab/change_feed.zig");
const content_coding = @import("../../rules/origin/content_coding.zig");
const origin_set = @import("../../upstream/origin_set.zig");
const slices = @import("../slices/slices.zig");
const response = @import("response.zig");
const peers_sources = @import("sources.zig");
const writes = @import("writes.zig");
const python = @import("../messages/python.zig");
const request_body = @import("../forwarding/request_body.zig");
const request_headers = @import("../forwarding/request_headers.zig");
const topics = @import("../messages/topics.zig");
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Cause = @import("../../http/proxying/failure_cause.zig").Cause;
const Error = @import("../state/error.zig").Error;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("../state/input.zig").Input;
const Origin = @import("../../upstream/origin_state.zig").Origin;
const Rating = @import("../../slab/admission.zig").Rating;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// The largest stale response that is refreshed by fetching all of it again from the peer that is
/// responsible for its key. A larger one is revalidated at the origin, because a 304 is cheaper
/// than the transfer.
const revalidation_bytes_max = 256 << 10;
const peer_header_bytes_max = 192;
/// How long a background request waits for Python to report which nodes have a copy of its object.
/// No client waits for such a request, so it can wait even if Python is busy.
const background_directory_timeout_ms = 15_000;
const replaced_headers = http_headers.staticNames(&.{
    "host",
    "content-length",
    "expect",
    peer_protocol.lowercase_name,
});

/// Precedes a node's ID in `State.name`.
pub const name_prefix = "peer-";

pub const State = struct {
    sources: peers_sources.Sources = .{},
    listing: peers_sources.Listing = .{},
    writes: writes.State = .{},
    has_used_fallbacks: bool = false,
    /// Whether the model that predicts the next pages may learn from the client's request. If so,
    /// this node prefers to store a copy of a peer's response, because learning needs one.
    is_learned: bool = false,
    /// Whether the site publishes the URL, if a rule needs that.
    is_published: bool = false,
    /// How valuable the eviction policy considers the requested object, which affects whether a
    /// peer's response is stored here. It is computed once, so that a request that tries several
    /// peers counts only once.
    rating: ?Rating = null,
    /// How this node's request to the origin has failed, if that is why it now tries peers. The
    /// client gets this error if no peer succeeds.
    origin_failure: ?Cause = null,

    /// The peer to which the current request goes, or null if it goes to an origin. The fields
    /// below describe that request.
    source: ?peers_sources.Source = null,
    /// The name of the peer in Cache-Status and in the access log, such as `peer-3`.
    name: []const u8 = "",
    attempt: origin_set.Attempts = undefined,
    is_body_streamed: bool = false,
    /// Whether the request to the peer has a Range that the cache has chosen to fetch whole slices,
    /// instead of the client's.
    has_range: bool = false,
    /// When this node began to revalidate all of its cached objects because it may have missed a
    /// purge, as stated in the request to the peer. It is 0 if no such revalidation is in progress.
    round_began_us: u64 = 0,
    progress: response.Progress = .{},
};

/// Return how long a miss may wait for Python to look up which nodes have a copy of its object.
/// Returns null if that lookup is not worthwhile, for example because the cluster's directory of
/// objects certainly lacks the key.
pub fn findDirectoryTimeoutMs(
    self: *const State,
    input: *const Input,
    cache: *const CacheUse,
) ?u64 {
    // Peers revalidate against the key's owner, so no other node has a newer copy than that one.
    if (!isShareable(self, input, cache) or cache.stale != null or !mayBeListed(input)) return null;
    if (input.is_background) return background_directory_timeout_ms;
    return input.loop().cluster.rules.directory_timeout_ms;
}

/// Whether a request may be sent through other nodes after this node's own origin request has
/// failed with `cause`. That is tried once, only if the origin was unreachable, and never for a
/// peer's request.
pub fn mayFallBack(self: *const State, input: *const Input, cause: Cause) bool {
    return cause.isUnreachable() and !self.has_used_fallbacks and !input.isForPeer() and
        mayUsePeers(input);
}

/// After this node has failed to reach the origin, replace the list of peers to try with those that
/// may still reach it. `cause` is kept as the error for the case that they fail too.
pub fn chooseFallbacks(
    self: *State,
    input: *const Input,
    cache: *const CacheUse,
    slicing: *const slices.State,
    cause: Cause,
) void {
    self.origin_failure = cause;
    self.sources = .{};
    addFallbacks(self, input, cache, slicing);
}

pub fn routeOf(input: *const Input) *const cluster.Route {
    return input.loop().cluster.findRoute(
        input.route().origin_set,
        input.options().peer_scope == .cluster,
    );
}

/// Whether the request may be sent to a peer. This node must know its position in the cluster's
/// purge history, so that the peer can apply the same purges before it responds.
pub fn mayUsePeers(input: *const Input) bool {
    const loop = input.loop();
    if (loop.cluster.peers.len == 0) return false;
    // The sender may have missed a purge, and a third node's copy could be older than that.
    if (input.from_peer.round_began_s != 0) return false;
    // The client is a node that accepts only what the origin has just confirmed.
    if (cache_control.demandsRefresh(input.request.message.headers)) return false;
    // After forward authentication, a peer would not send the user's identity to the origin, and
    // might store the response.
    if (input.snapshot.decision.isForOneUser()) return false;
    return loop.shared.cluster.known_position.load(.seq_cst) != cluster.position_unknown;
}

/// Whether this node is the owner of the request's cache key: the one that fetches it from the
/// origin for all nearby nodes.
pub fn isOwner(input: *const Input) bool {
    const owner = peers_sources.findOwner(input.primaryKey(), routeOf(input)) orelse return false;
    return owner == input.loop().cluster.own;
}

/// Return the number of nearby nodes among which the cache keys are divided, so that only one of
/// them fetches each key from the origin.
pub fn countNearNodes(input: *const Input) usize {
    return routeOf(input).owners.len;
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
    // The cache entry of a sliced file has no body, so even a large one counts as small here.
    return cache.may_collapse and
        (stale.bodyLength() <= revalidation_bytes_max or is_without_origin);
}

pub fn isForRange(input: *const Input) bool {
    return input.request.message.headers.has("range");
}

/// Whether the cluster's directory of cached objects may have an entry for the request's key. This
/// checks a compact filter, which has few false positives, to avoid a query to Python for most
/// keys.
fn mayBeListed(input: *const Input) bool {
    const counts = input.loop().shared.directory_counters.load(.acquire) orelse return false;
    const key_digest = change_feed.digestOf(input.primaryKey());
    const hash = std.mem.readInt(u32, key_digest[4..8], .little);
    const index = hash % abi_types.directory_counter_count;
    return @atomicLoad(u8, &counts[index], .monotonic) != 0;
}

/// Choose the peers to try for a miss, in order, and store them in `self.sources`. `listing` is
/// Python's encoded reply about which nodes have a copy of the object, or null if there is none.
pub fn chooseSources(
    self: *State,
    input: *Input,
    cache: *const CacheUse,
    slicing: *const slices.State,
    listing: ?[]const u8,
    options: struct { is_warming: bool, is_body_streamed: bool },
) Error!void {
    const loop = input.loop();
    const route = routeOf(input);
    const is_warming = options.is_warming;
    const memory = input.arena.allocator();
    const reply = try memory.dupe(u8, listing orelse "");
    self.listing = topics.readReply(.directory, reply, memory) orelse .{};
    self.sources = if (!isShareable(self, input, cache)) .{} else .choose(&.{
        .key = input.primaryKey(),
        .own = loop.cluster.own,
        .route = route,
        .holders = self.listing.holders,
        .requester = input.from_peer.node,
        // Unless the request has a range of whole slices, the owner would fetch all of a possibly
        // huge file.
        .may_fetch = !is_warming and (!isForRange(input) or slicing.range != null),
        .is_new = cache.stale == null and
            loop.shared.cluster.previous_owners.areQueried(loop.now_ms),
        .accepts_slow = is_warming,
    });
    if (!is_warming and !input.isForPeer() and prefersPeers(input, options.is_body_streamed)) {
        addFallbacks(self, input, cache, slicing);
    }
}

/// Choose the peers to try for the missing slices of a file. With `uses_owner`, these start with
/// the node that fetches the file for all nearby nodes.
pub fn chooseSliceSources(
    self: *State,
    input: *const Input,
    cache: *const CacheUse,
    slicing: *const slices.State,
    uses_owner: bool,
) void {
    self.* = .{};
    if (input.isForPeer() or input.has_passed_before or !mayUsePeers(input)) return;
    if (uses_owner) self.sources = .choose(&.{
        .key = input.primaryKey(),
        .own = input.loop().cluster.own,
        .route = routeOf(input),
    });
    if (prefersPeers(input, false)) addFallbacks(self, input, cache, slicing);
}

/// Whether this node probably cannot reach the origin, so that it sends the request through other
/// nodes before it tries the origin itself.
fn prefersPeers(input: *const Input, is_body_streamed: bool) bool {
    const origins: *origin_set.OriginSet = @ptrFromInt(input.route().origin_set);
    // A streamed request body could not be sent again to the origin after a peer has failed.
    return routeOf(input).is_origin_unreachable or
        (!is_body_streamed and origins.isCutOff(input.loop().now_ms));
}

fn addFallbacks(
    self: *State,
    input: *const Input,
    cache: *const CacheUse,
    slicing: *const slices.State,
) void {
    self.has_used_fallbacks = true;
    const wants_entry = slicing.transfer != null or
        (isShareable(self, input, cache) and !isForRange(input));
    const operation: peer_protocol.Operation = if (wants_entry) .fallback else .relay;
    if (operation == .fallback or !input.is_background) {
        self.sources.addFallbacks(routeOf(input), operation);
    }
}

// ---------------------------------------------------------------- sending

/// Select the next available peer from the list of those to try, and record it in `source`. Returns
/// the server to connect to, or null if no peer is left.
pub fn beginNextAttempt(self: *State, input: *const Input) ?*Origin {
    const state = &input.loop().shared.cluster;
    while (self.sources.next()) |source| {
        if (beginAttempt(self, input, source)) |peer| return peer;
        state.count(.sent_skipped, 1);
    }
    if (self.sources.are_previous_owners and self.sources.count > 0) {
        state.previous_owners.record(false);
    }
    return null;
}

/// Select a peer for the next request, and return the server to connect to. Returns null if the
/// peer has left the cluster, has failed too often, or has no free connection.
fn beginAttempt(self: *State, input: *const Input, source: peers_sources.Source) ?*Origin {
    const loop = input.loop();
    const set_address = loop.cluster.findPeer(source.node) orelse return null;
    const set: *origin_set.OriginSet = @ptrFromInt(set_address);
    const origin = set.members[0].origin;
    if (origin.countBusyConnections() >= origin.connectionsMax()) return null;
    self.attempt = .{ .set = set, .key = "", .is_retryable = false, .is_near_loop_limit = false };
    _ = self.attempt.first(loop.now_ms) orelse return null;
    self.source, self.progress = .{ source, .{} };
    return origin;
}

/// Whether a request to a peer has the Range that the cache has chosen to fetch whole slices of a
/// large file. Only a peer that may fetch from the origin gets such a range.
fn sendsRange(
    operation: peer_protocol.Operation,
    input: *const Input,
    slicing: *const slices.State,
) bool {
    if (operation != .fetch and operation != .fallback) return false;
    // The peer would ignore Accept-Encoding because of the range, and select another variant.
    return slicing.transfer != null or
        (slicing.range != null and !input.request.message.headers.has("accept-encoding"));
}

/// If this node may have missed a purge and is therefore revalidating all of its cached objects,
/// state in a peer request how long ago that began. The peer must not send a copy from before then.
fn describeRound(self: *State, input: *const Input, header: *peer_protocol.Request) void {
    self.round_began_us = input.loop().slab.revalidation.began_us.load(.seq_cst);
    if (self.round_began_us == 0) return;
    const age_us = input.loop().now_us -| self.round_began_us;
    header.round_age_ms = std.math.lossyCast(u32, age_us / std.time.us_per_ms);
}

/// Return the request line and the headers to send to the selected peer, including the header of
/// the peer protocol. If `trace_line` is not empty, it replaces the client's `traceparent` header.
pub fn serialize(
    self: *State,
    input: *Input,
    cache: *const CacheUse,
    slicing: *const slices.State,
    scratch: *Scratch,
    method: []const u8,
    trace_line: []const u8,
) Error![]const u8 {
    const operation = self.source.?.operation;
    const request = &input.snapshot.request;
    const settings = input.snapshot.settings;
    const loop = input.loop();
    // A background request has been stripped of all that is specific to a client.
    const is_anonymous = input.is_background;
    self.has_range = sendsRange(operation, input, slicing);
    var value = std.Io.Writer.fixed(try scratch.alloc(u8, peer_header_bytes_max));
    var header = peer_protocol.Request{
        .operation = operation,
        .node = loop.cluster.own,
        .position = loop.shared.cluster.known_position.load(.seq_cst),
        .digest = peer_protocol.digest(settings.peer_digest, input.primaryKey()),
        .scheme = request.scheme,
        .is_relayed = !is_anonymous and
            input.event.event.flags & abi_types.EventFlag.relayed != 0,
        .client_address = try input.forwardedAddress(scratch),
        .background = if (is_anonymous) 1 else null,
        .published = if (self.is_published) 1 else null,
    };
    writes.describe(&self.writes, input, &header);
    describeRound(self, input, &header);
    peer_protocol.write(header, &value) catch unreachable;

    var headers = if (is_anonymous)
        input.request.message.headers
    else
        try hop_by_hop.remove(scratch, try input.clientHeaders(scratch));
    headers = try headers.without(scratch, .{replaced_headers});
    if (operation != .relay) {
        headers = try content_coding.negotiate(scratch, input.request.method, headers);
        headers = try headers.without(scratch, .{request_headers.client_conditionals});
    }
    if (self.has_range) headers = try slices.addRange(slicing, input, cache, scratch, headers);
    // The peer's origin may be this node, as its shield.
    if (!is_anonymous) {
        headers = try headers.extend(
            scratch,
            &.{.{ .name = "CDN-Loop", .value = settings.cdn_id }},
        );
    }
    headers = try request_headers.addUpgrade(input, scratch, headers);
    if (trace_line.len > 0) {
        headers = try headers.without(scratch, .{http_headers.staticNames(&.{"traceparent"})});
    }
    headers = try request_body.addFraming(input, scratch, method, headers);
    return scratch.print(
        "{s} {s} HTTP/1.1\r\nHost: {s}\r\n" ++ peer_protocol.header_name ++ ":{s}\r\n{s}{s}\r\n",
        .{
            method,
            request.target,
            request.authority.slice(),
            value.buffered(),
            try headers.serialize(scratch),
            trace_line,
        },
    );
}

// ---------------------------------------------------------------- waiting

/// Return the time at which this node gives up on the peer, unless the peer sends something before
/// then.
pub fn findDeadlineMs(
    self: *const State,
    input: *const Input,
    fetch: *const Fetch,
    is_warming: bool,
) u64 {
    const rules = &input.loop().cluster.rules;
    const started_ms = fetch.started_us / std.time.us_per_ms;
    const is_lookup = self.source.?.operation == .lookup;
    if (is_lookup and !fetch.hasHead() and !is_warming) {
        return started_ms + rules.lookup_timeout_ms;
    }
    if (fetch.received_bytes == 0) return started_ms + rules.silent_timeout_ms;
    // A request that cannot go to another source gains nothing from an early failure.
    const site_ms =
        if (fetch.flags.is_repeatable) 0 else findSiteTimeoutMs(input, "first_byte_ms");
    return fetch.moved_ms + @max(rules.silent_timeout_ms, site_ms);
}

/// Return the largest value of the timeout `name`, such as `first_byte_ms`, among the site's
/// origins. A peer that fetches for this node may have to wait that long for one of them.
pub fn findSiteTimeoutMs(input: *const Input, comptime name: []const u8) u64 {
    const set: *const origin_set.OriginSet = @ptrFromInt(input.route().origin_set);
    var longest_ms: u64 = 0;
    for (set.members) |*member| longest_ms = @max(longest_ms, @field(member.origin.options, name));
    return longest_ms;
}

/// Record that a request to another node has failed, in the metrics and in a message to Python. If
/// that node has sent nothing at all, the failure also counts toward its circuit breaker.
pub fn recordFailure(
    self: *State,
    input: *const Input,
    fetch: *const Fetch,
    detail: []const u8,
) void {
    // After a heartbeat or the headers, the origin or the client is the more likely cause.
    if (fetch.reading.interim_count == 0 and !fetch.hasHead() and self.attempt.is_open) {
        self.attempt.fail(input.loop().now_ms);
    }
    input.loop().shared.cluster.count(.sent_failed, 1);
    const node = self.source.?.node;
    python.notify(input, .immediate, .{ .peer_failed = .{ .node = node, .detail = detail } });
}

/// End the current request to a peer, if there is one, and reset its state. A body that broke after
/// it was accepted is counted as a failure. Call before `fetch` is destroyed.
pub fn endAttempt(self: *State, input: *const Input, fetch: ?*const Fetch) void {
    if (self.source == null) return;
    self.attempt.cancel();
    if (self.progress.is_accepted and fetch.?.phase == .failed) {
        input.loop().shared.cluster.count(.sent_failed, 1);
    }
    self.source, self.progress = .{ null, .{} };
}
