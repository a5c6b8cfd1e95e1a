//! Decides which uncached responses are sampled for the caching advice.
//!
//! The node, each site and each client of a site have a leaky bucket. Within its burst, every
//! response is sampled, so a quiet site has evidence soon. Beyond it, the probability falls until
//! the samples arrive at the bucket's rate. A sample's weight is the inverse of its probability, so
//! sums of weights are unbiased (Horvitz and Thompson, 1952), even if two sites share a bucket.

const std = @import("std");

/// The probability halves after this many samples beyond a burst.
const halving_samples = 4;
const shift_max = 30;

fn Bucket(comptime interval_ms: u64, comptime burst: u64) type {
    return struct {
        empty_at_ms: std.atomic.Value(u64) = .init(0),

        fn countExcess(self: *const @This(), now_ms: u64) u64 {
            return (self.empty_at_ms.load(.monotonic) -| now_ms) / interval_ms -| burst;
        }

        fn add(self: *@This(), count: u64, now_ms: u64) void {
            _ = self.empty_at_ms.fetchMax(now_ms, .monotonic);
            _ = self.empty_at_ms.fetchAdd(count * interval_ms, .monotonic);
        }
    };
}

/// Hashes of a site, and of one of its clients.
pub const Source = struct { site: u64, client: u64 };

pub const SamplingRate = struct {
    node: Bucket(4_000, 2048) = .{},
    sites: [251]Bucket(20_000, 256) = @splat(.{}),
    clients: [509]Bucket(80_000, 64) = @splat(.{}),

    /// Return the weight of a response, or 0 if it is not sampled. `random` is uniform.
    pub fn sample(self: *SamplingRate, source: Source, random: u64, now_ms: u64) u64 {
        const excess = @max(
            self.node.countExcess(now_ms),
            self.sites[source.site % self.sites.len].countExcess(now_ms),
            self.clients[source.client % self.clients.len].countExcess(now_ms),
        );
        const weight = @as(u64, 1) << @min(excess / halving_samples, shift_max);
        if (random & (weight - 1) != 0) return 0;
        self.charge(source, 1, now_ms);
        return weight;
    }

    /// Count work that costs as much as `count` samples.
    pub fn charge(self: *SamplingRate, source: Source, count: u64, now_ms: u64) void {
        self.node.add(count, now_ms);
        self.sites[source.site % self.sites.len].add(count, now_ms);
        self.clients[source.client % self.clients.len].add(count, now_ms);
    }
};

test "a flood yields few samples, whose weights estimate it, and does not displace other clients" {
    var rate = SamplingRate{};
    var random = std.Random.SplitMix64.init(1);
    var samples: u64 = 0;
    var total: u64 = 0;
    for (0..100_000) |index| {
        const weight = rate.sample(.{ .site = 1, .client = 1 }, random.next(), 100 * index);
        samples += @intFromBool(weight > 0);
        total += weight;
    }
    try std.testing.expect(samples < 250 and total > 75_000 and total < 125_000);
    try std.testing.expectEqual(1, rate.sample(.{ .site = 1, .client = 2 }, 1, 10_000_000));
}
