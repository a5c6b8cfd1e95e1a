//! Reports the URLs that write requests such as POST have changed to
//! neuro/features/purge/cluster_invalidation.py, which purges them on all nodes. During a restart,
//! it passes them to the next process.
//!
//! Any client can send such requests, so the reports are rate limited. The limit bounds Python's
//! work, and the share of the cluster's purge history that they take. If a URL is not reported,
//! Python advances the cutoff of its site instead. Until then, writes.zig keeps this node from
//! fetching the old copies of other nodes.

const std = @import("std");
const rate_limit = @import("../../rules/rate_limit.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const python = @import("../messages/python.zig");
const cache_groups = @import("../storing/cache_groups.zig");
const caching_invalidation = @import("../../http/caching/invalidation.zig");
const topics = @import("../messages/topics.zig");
const writes = @import("writes.zig");
const Address = @import("../../net/remote_address.zig").Address;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("../state/input.zig").Input;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// Takes the place of a site ID in the rate limits on cluster-wide invalidations, so that they do
/// not share counters with any site's own rate limits.
const limiter_id = std.hash.Wyhash.hash(0, "invalidations");
/// In the rate limits on cluster-wide invalidations, a URL counts once more for each multiple of
/// this length. A URL of 600 bytes thus counts as 3.
const url_bytes = 256;

const Budget = struct {
    id: u64,
    urls_per_s: u64,
    burst: u64,
    is_per_client: bool = false,

    const client = Budget{ .id = 1, .urls_per_s = 10, .burst = 200, .is_per_client = true };
    /// The rate limit on cluster-wide invalidations of URLs that this node had cached. It is
    /// separate from that for other URLs, so that write requests for invented URLs cannot use it
    /// up.
    const cached = Budget{ .id = 2, .urls_per_s = 25, .burst = 500 };
    const uncached = Budget{ .id = 3, .urls_per_s = 25, .burst = 500 };

    fn limitFor(self: Budget, url: []const u8) rate_limit.Limit {
        const weight = 1 + url.len / url_bytes;
        return .{
            .id = self.id,
            .interval_ns = weight * std.time.ns_per_s / self.urls_per_s,
            .burst = self.burst / weight,
            .is_per_client = self.is_per_client,
        };
    }
};

/// Record which URLs and cache groups a write request such as a POST has changed, so that this node
/// does not fetch old copies from its peers. Also report the URLs to Python, which purges them on
/// all nodes. Call before they are removed from this node's cache.
pub fn record(
    input: *const Input,
    fetch: *const Fetch,
    scratch: *Scratch,
    found: caching_invalidation.Invalidation,
    current_etag: ?[]const u8,
) Scratch.Error!void {
    const slab = input.loop().slab;
    if (!found.is_redirected) {
        for (found.uris, 0..) |uri, index| {
            writes.record(input, fetch, uri, if (index == 0) current_etag else null);
            report(input, uri, slab.find(slab.hashKey(uri), uri) != null);
        }
    }
    for (found.groups) |name| {
        var temporary = scratch.*;
        writes.record(input, fetch, try cache_groups.qualify(input, &temporary, name), null);
    }
    if (found.groups.len > 0) reportIncomplete(input, .cache_groups);
}

/// Whether the response to a write request must wait for Python, because the end of this process
/// could lose the reported invalidations without anyone noticing.
pub fn needsMarker(input: *const Input) bool {
    const state = &input.loop().shared.cluster;
    if (state.invalidation_batch.load(.seq_cst) == 0 or input.isForPeer()) return false;
    return !state.write_markers.has(input.owner(), input.loop().now_ms);
}

/// Report that a write request has changed more than the reported URLs.
pub fn reportIncomplete(input: *const Input, cause: topics.IncompleteCause) void {
    if (input.isForPeer()) return;
    if (python.admit(input, &message_budgets.incompleteInvalidations(input.owner(), cause))) {
        python.notifyAlways(input, .{ .invalidation_incomplete = cause });
    }
}

/// Report a changed URL to Python for a purge on all nodes, unless it is already in the next batch
/// of such purges or a rate limit is reached. `was_cached` says whether this node had the URL
/// cached.
fn report(input: *const Input, url: []const u8, was_cached: bool) void {
    const loop = input.loop();
    const state = &loop.shared.cluster;
    const batch = state.invalidation_batch.load(.seq_cst);
    // For a peer's request, the node to which the client is connected reports the URL.
    if (batch == 0 or input.isForPeer()) return;
    const hash = loop.slab.hashKey(url).lo;
    const recent = &state.recent_invalidations[hash % state.recent_invalidations.len];
    if (recent.load(.seq_cst) == hash +% batch) return;

    const event = &input.event.event;
    const limiter = rate_limit.Limiter{
        .buckets = loop.shared.rate_limits,
        .site_id = limiter_id,
        .address = &Address{ .family = event.client_family, .bytes = event.client_address },
        .now_ns = loop.now_us * std.time.ns_per_us,
    };
    const node_budget: Budget = if (was_cached) .cached else .uncached;
    if (limiter.take(&.{ Budget.client.limitFor(url), node_budget.limitFor(url) }) == 0) {
        if (python.send(input, 0, .{ .invalidate = url })) {
            recent.store(hash +% batch, .seq_cst);
        }
    } else {
        reportIncomplete(input, .rate_limit);
    }
}
