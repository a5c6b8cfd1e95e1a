//! Handles a miss whose client is another node of the cluster: sends that peer the result of its
//! request, a rejection, or heartbeats while it waits. peers/serving.zig makes the decisions.

const std = @import("std");
const peer_requests = @import("../../proxy/peer_requests.zig");
const abi_types = @import("../../shared/abi_types.zig");
const peers_serving = @import("../peers/serving.zig");
const Headers = @import("../../http/headers.zig").Headers;
const Miss = @import("../miss.zig").Miss;
const Misses = @import("../miss.zig").Misses;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// After a peer's request has waited this long, it gets a 102 response as a heartbeat, so that the
/// peer does not consider this node dead. `checkWaiting` sends one at least twice per second.
const heartbeat_after_us = 200 * std.time.us_per_ms;
/// How long a peer's request waits for this node to apply the purges that the peer knows of. A
/// purge normally takes a few milliseconds. The peer's own timeout for a lookup is twice as long.
const purge_wait_us_max = 500 * std.time.us_per_ms;
const purge_poll_ms = 2;

/// Delay a request from another node until this node has applied all purges that the sender knows
/// of, so that it cannot get a purged response. Returns true if the request may proceed. Otherwise,
/// it has been declined, or is checked again after a short timer.
pub fn awaitPurges(miss: *Miss) error{OutOfMemory}!bool {
    const from_peer = &miss.input.from_peer;
    if (!from_peer.lags_on_purges or from_peer.operation == .relay) return true;
    const loop = miss.loop();
    const state = &loop.shared.cluster;
    const applied = state.applied_position.load(.seq_cst);
    from_peer.lags_on_purges = from_peer.position > applied;
    if (!from_peer.lags_on_purges) return true;
    const started_us = (miss.client() orelse return true).account.started_us;
    // After one request has waited without success, others do not wait until this node has applied
    // another purge.
    if (loop.now_us >= started_us + purge_wait_us_max) {
        state.stalled_position.store(applied, .monotonic);
    } else if (state.stalled_position.load(.monotonic) != applied) {
        miss.setTimer(purge_poll_ms);
        return false;
    }
    // A sender that cannot reach the origin may have no other source, so the cache is bypassed.
    if (from_peer.operation == .fallback) return true;
    try decline(miss);
    return false;
}

/// Decline another node's request that has missed the cache, if this node must not fetch it from
/// the origin. That is so if the peer wants only a cached copy, or if the origin is unreachable
/// from here. Returns whether the request was declined.
pub fn declineIfCacheOnly(miss: *Miss) error{OutOfMemory}!bool {
    const is_cache_only = peers_serving.isCacheOnly(&miss.input);
    if (is_cache_only) try decline(miss);
    return is_cache_only;
}

/// Respond to another node that this node cannot serve its request, and finish the miss. That node
/// then tries another peer or the origin.
pub fn decline(miss: *Miss) error{OutOfMemory}!void {
    miss.finish();
    try sendDeclined(miss);
}

fn sendDeclined(miss: *Miss) error{OutOfMemory}!void {
    const command = try miss.command(.respond, "");
    command.response = std.mem.zeroInit(abi_types.Response, .{
        .status = peer_requests.declined_status,
        .outcome = abi_types.Outcome.@"error",
    });
    miss.downstream.setPeerResult(.declined);
    miss.execute(command);
}

/// If the client is another node, mark the response as served, as opposed to declined or failed.
/// The mark also says whether the key is uncacheable, so that the peer can send further requests
/// directly to the origin.
pub fn recordResponse(miss: *const Miss) void {
    if (!miss.input.isForPeer()) return;
    miss.downstream.setPeerResult(peers_serving.findResult(&miss.input, &miss.cache));
}

/// If the client is another node, keep it from caching a response that has a header for one user
/// only, such as Set-Cookie. The response is then sent without the metadata that the peer needs to
/// store a copy.
pub fn keepPrivateHeaders(
    miss: *const Miss,
    scratch: *Scratch,
    headers: Headers,
) Scratch.Error!void {
    const exchange = miss.client() orelse return;
    if (!miss.input.isForPeer() or miss.input.isAnonymous()) return;
    exchange.from_peer.is_for_one_client =
        try peers_serving.hasPrivateHeaders(&miss.input, scratch, headers);
}

/// If the client is another node, keep it from caching a response that this node has decided not to
/// store, for example because the body failed its digest check. The response is then sent without
/// the metadata that the peer needs to store a copy.
pub fn preventCopy(miss: *const Miss) void {
    if (miss.input.isForPeer()) (miss.client() orelse return).from_peer.is_for_one_client = true;
}

/// Go through the requests from other nodes that still wait for a response. Send a 102 heartbeat to
/// those that have waited long, so that the peer does not consider this node dead. Decline those
/// for which this node cannot connect to the origin. Their fetches keep trying to connect, to find
/// out whether the origin is down.
pub fn checkWaiting(misses: *Misses) void {
    const loop = misses.loop();
    var next = if (loop.cluster.own != 0) misses.all.first else null;
    while (next) |node| : (next = node.next) {
        const miss: *Miss = @alignCast(@fieldParentPtr("in_all", node));
        const exchange = miss.client() orelse continue;
        if (!miss.input.isForPeer() or exchange.state != .dispatched) continue;
        if (miss.stage == .fetching and peers_serving.shouldGiveUp(&miss.input, miss.fetch)) {
            // The peer now sends the request itself, so only other requests can need this one.
            miss.input.from_peer.is_withdrawn = !miss.cache.hasWaiters();
            miss.fetch.?.flags.is_withdrawn = miss.input.from_peer.is_withdrawn;
            sendDeclined(miss) catch {};
        } else if (loop.now_us >= exchange.account.started_us + heartbeat_after_us) {
            const command = miss.command(.inform, "") catch continue;
            command.status = 102;
            miss.execute(command);
        }
    }
}
