//! The share of the cache that keeps recent objects, whatever the actor or the formula decides.
//!
//! Both trust an object's past requests, so they adapt slowly when the traffic changes. LRU adapts
//! at once. The policy therefore estimates which requests LRU would have missed, and sums up by how
//! much its own misses exceed them. While that sum is high, all objects that were requested since
//! it began to rise are admitted and kept. The share is empty otherwise.
//!
//! Sources: Page, "Continuous Inspection Schemes", Biometrika 1954, for the sum; Saemundsson et
//! al., "Dynamic Performance Profiling of Cloud Caches", SoCC 2014, for the estimate.

const std = @import("std");
const Atomic = std.atomic.Value;

/// The policy may have this many misses for each one of LRU, because it prefers cheap misses.
const tolerated_ratio = 1.5;
/// The excess of misses at which the share opens. It closes when the excess is 0.
const opening_excess = 6;
/// This bounds what a scan can displace before it closes the share.
const excess_max = 16;
/// The lowest weight of a small miss that LRU has too.
const shared_weight_min = 0.05;

/// Estimates which keys an LRU cache of the same size would hold.
///
/// Each mark is a tick, with the total size of the distinct keys that were requested since. LRU
/// holds the keys since the oldest mark whose size fits. Any thread may call `recordRequest`, and
/// of two concurrent calls, one may be lost.
const LruEstimate = struct {
    ticks: [mark_count]Atomic(u32) align(64) = @splat(.init(0)),
    newest_tick: Atomic(u32) = .init(0),
    oldest_tick: Atomic(u32) = .init(0),
    sizes: [mark_count]Atomic(u64) align(64) = @splat(.init(0)),
    /// LRU's misses since the last tick, and their size since the newest mark.
    miss_count: Atomic(u64) = .init(0),
    missed_bytes: Atomic(u64) = .init(0),
    newest: u32 = 0,

    const mark_count = 16;

    /// Whether a request for a key that was last requested at this tick changes the estimate.
    pub inline fn isChangedBy(self: *const LruEstimate, last_tick: u32) bool {
        return isBefore(last_tick, self.newest_tick.load(.monotonic));
    }

    fn holds(self: *const LruEstimate, last_tick: ?u32) bool {
        return !isBefore(last_tick orelse return false, self.oldest_tick.load(.monotonic));
    }

    /// Count a request. `last_tick` is that of the key's previous request, if it is known.
    pub fn recordRequest(self: *LruEstimate, last_tick: ?u32, bytes: u64) void {
        for (&self.ticks, &self.sizes) |*tick, *size| {
            if (last_tick == null or isBefore(last_tick.?, tick.load(.monotonic))) add(size, bytes);
        }
        if (self.holds(last_tick)) return;
        add(&self.miss_count, 1);
        add(&self.missed_bytes, bytes);
    }

    /// Drop the marks that no longer fit, and add one if it is due.
    fn advance(self: *LruEstimate, now: u32, capacity_bytes: u64) void {
        if (self.missed_bytes.load(.monotonic) > capacity_bytes / mark_count or
            self.sizes[self.newest].load(.monotonic) > capacity_bytes)
        {
            self.newest = (self.newest + 1) % mark_count;
            self.ticks[self.newest].store(now, .monotonic);
            self.sizes[self.newest].store(0, .monotonic);
            self.newest_tick.store(now, .monotonic);
            self.missed_bytes.store(0, .monotonic);
        }
        var oldest = (self.newest + 1) % mark_count;
        while (oldest != self.newest and self.sizes[oldest].load(.monotonic) > capacity_bytes) {
            oldest = (oldest + 1) % mark_count;
        }
        self.oldest_tick.store(self.ticks[oldest].load(.monotonic), .monotonic);
    }
};

/// A request for a key that is not cached.
const Miss = struct {
    /// The tick of the key's previous request, if it is known.
    last_tick: ?u32,
    /// Whether the policy had evicted or rejected the object. LRU would miss a purged one too.
    is_avoidable: bool,
    bytes: u64,
};

pub const RecentShare = struct {
    lru: LruEstimate = .{},
    /// The policy's misses minus `tolerated_ratio` times those of LRU, since this was last 0.
    excess: f32 = 0,
    /// The moving mean of the sizes that only the policy has missed.
    avoidable_bytes: f32 = 1,
    is_open: bool = false,
    /// The earliest request that one of the excess misses has repeated.
    start_tick: u32 = 0,

    /// Count a miss at the tick `now`, in a cache that holds `cache_bytes`.
    pub fn recordMiss(self: *RecentShare, miss: Miss, now: u32, cache_bytes: u64) void {
        self.lru.advance(now, cache_bytes);
        const is_lru_hit = self.lru.holds(miss.last_tick);
        self.lru.recordRequest(miss.last_tick, miss.bytes);
        const lru_misses = self.lru.miss_count.swap(0, .monotonic);
        const extra_hits: f32 = @floatFromInt(lru_misses -| @intFromBool(!is_lru_hit));
        const bytes: f32 = @floatFromInt(@max(1, miss.bytes));
        // With full weight, a few requests for tiny new objects would hide each large miss.
        const weight = std.math.clamp(bytes / self.avoidable_bytes, shared_weight_min, 1);
        const shared_miss = if (is_lru_hit) 0 else weight;
        const tolerated = tolerated_ratio * (shared_miss + extra_hits);
        self.excess = @max(0, self.excess + shared_miss - tolerated);
        if (self.excess == 0) self.close(now);
        if (!is_lru_hit or !miss.is_avoidable) return;
        self.avoidable_bytes += (bytes - self.avoidable_bytes) / opening_excess;
        self.excess = @min(self.excess + 1, excess_max);
        if (self.excess >= opening_excess) self.is_open = true;
        if (isBefore(miss.last_tick.?, self.start_tick)) self.start_tick = miss.last_tick.?;
    }

    pub fn close(self: *RecentShare, now: u32) void {
        self.excess = 0;
        self.is_open = false;
        self.start_tick = now;
    }

    /// Whether the share keeps an object that was last requested at this tick.
    pub fn includes(self: *const RecentShare, last_tick: u32) bool {
        return self.is_open and !isBefore(last_tick, self.start_tick) and self.lru.holds(last_tick);
    }
};

inline fn isBefore(tick: u32, other: u32) bool {
    return @as(i32, @bitCast(tick -% other)) < 0;
}

fn add(sum: *Atomic(u64), amount: u64) void {
    sum.store(sum.load(.monotonic) +| amount, .monotonic);
}
