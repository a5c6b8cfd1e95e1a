//! What the engine needs besides a site's rules to fetch for it: its origins and its cache policy.
//!
//! Sites with equal rules share one `Site`, and Python opens most sites only at their first
//! request. These settings are therefore added to the published site table host by host
//! (neuro/edge/engine_fetches.py).

const std = @import("std");
const Pattern = @import("wildcard.zig").Pattern;
const Policy = @import("../http/caching/types.zig").Policy;
const StaleRules = @import("origin/stale_rules.zig").StaleRules;

pub const FetchSettings = struct {
    /// The site's own origins, then those of each route and each authentication server.
    routes: []const Route,
    policy: Policy,
    /// Hash of the rules that affect stored responses.
    rules_digest: []const u8,
    /// Hash of those rules and of the site's identity. Peers must agree on it to share objects.
    peer_digest: []const u8,
    /// Lowercase request headers that the site's rules edit.
    edited_names: []const Pattern,
    /// How long a request waits for the fetch of another one.
    collapse_wait_ms: u32,
    /// One in this many misses without `traceparent` is traced; 0 for none. Null disables tracing.
    trace_every: ?u32,
    /// Limits on the node's tunnels. The idle timeout also applies to live streams.
    tunnels_max: u32,
    tunnel_idle_ms: u64,
    /// This node's name in CDN-Loop.
    cdn_id: []const u8,
    is_behind_proxies: bool,
    /// Whether heuristic lifetimes depend on request rates (fetch/learning/adaptive_ttl.zig).
    has_adaptive_ttl: bool,
    /// Whether one of `stale_rules` is active.
    has_staleness_budget: bool,
    stale_rules: StaleRules,
    /// Whether background checks watch the site. shared/checked_pages.zig then applies.
    has_checks: bool,
    /// Limit on the node's cache fills in progress.
    fills_max: u32,
    background_slots: BackgroundSlots,

    /// Whether the site's staleness budget or its background checks need the results of fetches.
    pub fn comparesFetches(self: *const FetchSettings) bool {
        return self.has_staleness_budget or self.has_checks;
    }
};

/// How many more background revalidations a site may start. Python sends the limit.
const BackgroundSlots = struct {
    free: std.atomic.Value(i64),

    pub const Wire = u32;

    pub fn fromWire(_: std.mem.Allocator, count_max: Wire) BackgroundSlots {
        return .{ .free = .init(count_max) };
    }

    /// Take a slot, and return whether one was free. Call `release` in either case.
    pub fn take(self: *BackgroundSlots) bool {
        return self.free.fetchSub(1, .monotonic) > 0;
    }

    pub fn release(self: *BackgroundSlots) void {
        _ = self.free.fetchAdd(1, .monotonic);
    }

    pub fn hasFree(self: *const BackgroundSlots) bool {
        return self.free.load(.monotonic) > 0;
    }
};

pub const Route = struct {
    /// Address of an `OriginSet` (upstream/origin_set.zig), which lives as long as the engine.
    origin_set: usize,
    /// The configured Host header for these origins, or empty.
    origin_host: []const u8,
};
