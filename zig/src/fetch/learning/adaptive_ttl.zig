//! Finds the request rate from which http/caching/freshness.zig computes an adaptive heuristic TTL.

const std = @import("std");
const metadata = @import("../../http/caching/metadata.zig");
const reuse = @import("../../http/caching/reuse.zig");
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Input = @import("../state/input.zig").Input;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// An object's hits since `since_ms`, which Python publishes shortly before the object expires.
/// `expires_s` shows to which lifetime the count belongs, so that an older count is not used.
const HitCount = extern struct { expires_s: u64, hits: u64, since_ms: u64 };

/// Return the requests per second for the response that the miss replaces, or 0 if that is unknown.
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
