//! Tuner of the `adaptive` eviction policy: picks GDSF parameters by miniature simulation.
//!
//! Each expert is a simulated cache that replays the same accesses with different parameters. The
//! tuner only reports parameters; it does not touch stored objects.
//!
//! No fixed setting maximizes both the object hit ratio and the byte hit ratio, and operators may
//! care about either. Each expert therefore has two losses: how far it trails the best object hit
//! ratio, and how far it trails the best byte hit ratio. The tuner weights both by the configured
//! goal and follows the expert whose larger loss is smallest. If no expert trails, as when all
//! objects have the same size, nothing changes.
//!
//! Large caches are simulated with a hash-based sample of the keys and a proportionally smaller
//! capacity. Small caches are simulated in full, because a small sample is not representative.
//!
//! Source: Waldspurger et al., "Cache Modeling and Optimization using Miniature Simulations", ATC
//! 2017.

const std = @import("std");
const anonymous_mappings = @import("../anonymous_mappings.zig");
const eviction_settings = @import("settings.zig");
const Knobs = @import("gdsf.zig").Knobs;
const Simulator = @import("simulator.zig").Simulator;

const Expert = struct {
    object_weight: u32,
    is_steep: bool = false,
    /// Size of the ghost queue, in permille of the configured size.
    memory: u32 = 1000,
};
/// Candidate parameter sets. Object weights range from object hits only (1000) toward byte hits
/// only. A short history suits changing traffic; steep priorities with a long history suit stable
/// traffic.
const experts = [_]Expert{
    .{ .object_weight = 1000 },
    .{ .object_weight = 990 },
    .{ .object_weight = 980 },
    .{ .object_weight = 960 },
    .{ .object_weight = 920 },
    .{ .object_weight = 850 },
    .{ .object_weight = 600 },
    .{ .object_weight = 200 },
    .{ .object_weight = 1000, .memory = short_memory },
    .{ .object_weight = 1000, .memory = long_memory, .is_steep = true },
    .{ .object_weight = 980, .memory = long_memory, .is_steep = true },
    .{ .object_weight = 920, .memory = long_memory, .is_steep = true },
    .{ .object_weight = 850, .memory = long_memory, .is_steep = true },
    .{ .object_weight = 700, .memory = long_memory, .is_steep = true },
};
const short_memory = 250;
const long_memory = 5000;
/// Maximum number of objects per expert. Larger caches are sampled.
const objects_max = 8192;
/// Accesses between two decisions, and the permille of past scores kept after each decision.
const window_accesses = 512;
const remain_permille = 970;
/// Hit ratio lead, in parts per million, that another expert needs to take over.
const margin_ppm = 500;

const Score = struct { requests: u64 = 0, hits: u64 = 0, bytes: u64 = 0, hit_bytes: u64 = 0 };

pub const Tuner = struct {
    simulator: *Simulator,
    scores: [experts.len + 1]Score,
    /// A key is sampled if these bits of its mixed hash are all 0.
    sample_mask: u64,
    accesses: u64,
    active_expert: u32,
    history: u32,
    region: anonymous_mappings.Region,

    pub fn create(
        failpoint: *anonymous_mappings.Failpoint,
        settings: eviction_settings.Settings,
        capacity_bytes: u64,
        object_count: u64,
    ) anonymous_mappings.Error!*Tuner {
        const region = try anonymous_mappings.map(failpoint, @sizeOf(Tuner));
        errdefer anonymous_mappings.unmap(region);
        var shift: u6 = 0;
        while (object_count >> shift > objects_max) shift += 1;
        const held = @max(64, object_count >> shift);
        const simulator = try Simulator.create(failpoint, 8 * held);
        errdefer simulator.destroy();
        for (experts) |one| {
            var expert = settings;
            expert.kind = @backingInt(eviction_settings.Kind.gdsf);
            expert.object_weight_permille = one.object_weight;
            try simulator.addCache(failpoint, expert, capacity_bytes >> shift, 2 * held);
            simulator.caches[simulator.cache_count - 1].policy.follow(
                knobsOf(one, settings.history_permille),
            );
        }
        // S3-FIFO is never followed. It is the baseline for the byte hit ratio.
        try simulator.addCache(
            failpoint,
            eviction_settings.Settings.of(.s3_fifo),
            capacity_bytes >> shift,
            held,
        );
        const self: *Tuner = @ptrCast(@alignCast(region.ptr));
        self.* = .{
            .simulator = simulator,
            .scores = @splat(.{}),
            .sample_mask = (@as(u64, 1) << shift) - 1,
            .accesses = 0,
            .active_expert = 0,
            .history = settings.history_permille,
            .region = region,
        };
        return self;
    }

    pub fn destroy(self: *Tuner) void {
        self.simulator.destroy();
        anonymous_mappings.unmap(self.region);
    }

    pub const mix = mixed;

    pub fn isSampled(self: *const Tuner, hash: u64) bool {
        return mix(hash) & self.sample_mask == 0;
    }

    /// Record an access to any key, cached or not. Returns true if `knobs` may have changed.
    pub fn observe(self: *Tuner, hash: u64, bytes: u64, goal_permille: u32) bool {
        if (!self.isSampled(hash)) return false;
        self.simulator.access(.{ .hash = hash, .bytes = bytes });
        self.accesses += 1;
        if (self.accesses % window_accesses != 0) return false;
        self.collect();
        self.choose(goal_permille);
        return true;
    }

    pub fn knobs(self: *const Tuner) Knobs {
        return knobsOf(experts[self.active_expert], self.history);
    }

    fn collect(self: *Tuner) void {
        for (&self.scores, self.simulator.caches[0..self.simulator.cache_count]) |*score, *cache| {
            const stats = &cache.stats;
            inline for (.{ "requests", "hits", "bytes", "hit_bytes" }) |name| {
                const scaled = std.math.mulWide(u64, @field(score, name), remain_permille);
                const before: u64 = @intCast(scaled / 1000);
                @field(score, name) = before + @field(stats, name);
                @field(stats, name) = 0;
            }
        }
    }

    fn choose(self: *Tuner, goal_permille: u32) void {
        var best_objects: u64 = 0;
        var best_bytes: u64 = 0;
        for (&self.scores) |*score| {
            best_objects = @max(best_objects, ratioPpm(score.hits, score.requests));
            best_bytes = @max(best_bytes, ratioPpm(score.hit_bytes, score.bytes));
        }
        const object_share = @min(1000, 2 * @as(u64, goal_permille));
        const byte_share = @min(1000, 2 * (1000 - @as(u64, goal_permille)));
        var losses: [experts.len]u64 = undefined;
        for (&losses, self.scores[0..experts.len]) |*loss, *score| {
            const objects = best_objects - ratioPpm(score.hits, score.requests);
            const bytes = best_bytes - ratioPpm(score.hit_bytes, score.bytes);
            loss.* = @max(objects * object_share, bytes * byte_share) / 1000;
        }
        var best = self.active_expert;
        for (losses, 0..) |loss, at| {
            if (loss < losses[best]) best = @intCast(at);
        }
        if (losses[best] + margin_ppm < losses[self.active_expert]) self.active_expert = best;
    }
};

fn knobsOf(expert: Expert, history: u32) Knobs {
    return .{
        .object_weight = expert.object_weight,
        .history = @intCast(@as(u64, history) * expert.memory / 1000),
        .is_steep = expert.is_steep,
    };
}

fn ratioPpm(part: u64, total: u64) u64 {
    return @intCast(std.math.mulWide(u64, part, 1_000_000) / @max(total, 1));
}

/// Remix a hash for sampling. The mixer differs from that of the hash tables, so that sampled keys
/// do not cluster in adjacent table slots.
fn mixed(hash: u64) u64 {
    const folded = (hash ^ hash >> 31) *% 0xd6e8_feb8_6659_fd93;
    return folded ^ folded >> 32;
}
