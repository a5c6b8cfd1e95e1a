//! Finds how often a cached response is requested. If the origin states no TTL, and the site has
//! enabled adaptive TTLs, http/caching/freshness.zig estimates a TTL from this rate.

const std = @import("std");
const metadata = @import("../../http/caching/metadata.zig");
const reuse = @import("../../http/caching/reuse.zig");
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Input = @import("../state/input.zig").Input;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// The number of hits on a cached object since the Unix time `since_ms`. Python publishes it
/// shortly before the object expires. `expires_s` is the object's expiry at that time, so that a
/// count from before a later revalidation can be recognized and ignored.
pub const HitCount = extern struct { expires_s: u64, hits: u64, since_ms: u64 };

/// Return how many requests per second the stale response that this miss replaces has received, as
/// the input to an adaptive TTL. Returns 0 if the rate is unknown, if the site has no adaptive
/// TTLs, or if that response's TTL was not heuristic.
pub fn findRequestRate(
    input: *const Input,
    cache: *const CacheUse,
    scratch: *Scratch,
) Scratch.Error!f64 {
    const stale = cache.stale orelse return 0;
    if (!input.snapshot.settings.has_adaptive_ttl or
        !reuse.isHeuristic(metadata.readFreshnessSource(stale.meta()) catch ""))
    {
        return 0;
    }
    const loop = input.loop();
    const value = try loop.shared.learned.hit_counts.get(
        loop.slab.hashKey(stale.key()),
        scratch.fixed.allocator(),
    );
    if (value.len != @sizeOf(HitCount)) return 0;
    const count = std.mem.bytesToValue(HitCount, value);
    const elapsed_ms = loop.wallUs() / std.time.us_per_ms -| count.since_ms;
    if (count.expires_s != stale.expires() or elapsed_ms == 0) return 0;
    const hits: f64 = @floatFromInt(count.hits);
    return hits * std.time.ms_per_s / @as(f64, @floatFromInt(elapsed_ms));
}
