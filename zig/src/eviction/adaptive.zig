//! The adaptive policy's advisor: small simulated caches that show which knobs suit the traffic.
//!
//! Owns: experts, each a lane of the simulator that runs the same accesses with other knobs, and the
//! choice among them. Never: touches what is stored: it only names the knobs.
//!
//! No fixed choice wins object hits and byte hits at once, and the operator may care for either. So the
//! experts' losses are weighed: for each expert, how many points of object hit ratio it is behind the
//! best one for objects, how many points of byte hit ratio it is behind the best one for bytes, and the
//! expert with the smallest larger loss (weighed by the goal) is followed. Where no expert is behind,
//! as with equal sizes, nothing changes.
//!
//! Large caches are simulated by a share of the keys, chosen by hash, in a cache of the same share
//! (Waldspurger et al., "Cache Modeling and Optimization using Miniature Simulations", ATC 2017); small
//! ones whole, because a sample of few objects says nothing.

const std = @import("std");
const memory = @import("../memory.zig");
const eviction = @import("settings.zig");
const Knobs = @import("gdsf.zig").Knobs;
const Simulator = @import("simulator.zig").Simulator;

const Expert = struct {
    object_weight: u32,
    is_steep: bool = false,
    /// Objects remembered, in permille of what the settings say.
    memory: u32 = 1000,
};
/// Object weights in permille, from hits only toward bytes only. Of the others some remember less, which
/// suits traffic that changes, and some are steep and remember more, which suits traffic that does not.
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
/// Objects that one expert holds at most; caches of more objects are sampled.
const objects_max = 8192;
/// Accesses between two choices, and how much of the past remains after each in permille.
const window_accesses = 512;
const remain_permille = 970;
/// Another expert is followed when it is better by so much: parts per million of a hit ratio.
const margin_ppm = 500;

const Score = struct { requests: u64 = 0, hits: u64 = 0, bytes: u64 = 0, hit_bytes: u64 = 0 };

pub const Advisor = struct {
    simulator: *Simulator,
    scores: [experts.len + 1]Score,
    /// Keys whose mixed hash has these bits 0 are simulated.
    sample_mask: u64,
    accesses: u64,
    followed: u32,
    history: u32,
    region: memory.Region,

    pub fn create(failpoint: *memory.Failpoint, settings: eviction.Settings, capacity_bytes: u64, object_count: u64) memory.Error!*Advisor {
        const region = try memory.map(failpoint, @sizeOf(Advisor));
        errdefer memory.unmap(region);
        var shift: u6 = 0;
        while (object_count >> shift > objects_max) shift += 1;
        const held = @max(64, object_count >> shift);
        const simulator = try Simulator.create(failpoint, 8 * held);
        errdefer simulator.destroy();
        for (experts) |one| {
            var expert = settings;
            expert.kind = @backingInt(eviction.Kind.gdsf);
            expert.object_weight_permille = one.object_weight;
            try simulator.addLane(failpoint, expert, capacity_bytes >> shift, 2 * held);
            simulator.lanes[simulator.lane_count - 1].policy.follow(knobsOf(one, settings.history_permille));
        }
        // Not to be followed, but to be measured against: what plain queues get in bytes.
        try simulator.addLane(failpoint, eviction.Settings.of(.s3_fifo), capacity_bytes >> shift, held);
        const self: *Advisor = @ptrCast(@alignCast(region.ptr));
        self.* = .{
            .simulator = simulator,
            .scores = @splat(.{}),
            .sample_mask = (@as(u64, 1) << shift) - 1,
            .accesses = 0,
            .followed = 0,
            .history = settings.history_permille,
            .region = region,
        };
        return self;
    }

    pub fn destroy(self: *Advisor) void {
        self.simulator.destroy();
        memory.unmap(self.region);
    }

    pub const mix = mixed;

    pub fn isSampled(self: *const Advisor, hash: u64) bool {
        return mix(hash) & self.sample_mask == 0;
    }

    /// One access to any key, stored or not. True: `knobs` may have changed.
    pub fn observe(self: *Advisor, hash: u64, bytes: u64, goal_permille: u32) bool {
        if (!self.isSampled(hash)) return false;
        self.simulator.access(.{ .hash = hash, .bytes = bytes });
        self.accesses += 1;
        if (self.accesses % window_accesses != 0) return false;
        self.collect();
        self.choose(goal_permille);
        return true;
    }

    pub fn knobs(self: *const Advisor) Knobs {
        return knobsOf(experts[self.followed], self.history);
    }

    fn collect(self: *Advisor) void {
        for (&self.scores, self.simulator.lanes[0..self.simulator.lane_count]) |*score, *lane| {
            const figures = &lane.figures;
            inline for (.{ "requests", "hits", "bytes", "hit_bytes" }) |name| {
                const before: u64 = @intCast(std.math.mulWide(u64, @field(score, name), remain_permille) / 1000);
                @field(score, name) = before + @field(figures, name);
                @field(figures, name) = 0;
            }
        }
    }

    fn choose(self: *Advisor, goal_permille: u32) void {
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
        var best = self.followed;
        for (losses, 0..) |loss, at| {
            if (loss < losses[best]) best = @intCast(at);
        }
        if (losses[best] + margin_ppm < losses[self.followed]) self.followed = best;
    }
};

fn knobsOf(expert: Expert, history: u32) Knobs {
    return .{
        .object_weight = expert.object_weight,
        .history = @intCast(@as(u64, history) * expert.memory / 1000),
        .is_steep = expert.is_steep,
    };
}

fn ratioPpm(part: u64, whole: u64) u64 {
    return @intCast(std.math.mulWide(u64, part, 1_000_000) / @max(whole, 1));
}

/// Another mixture than the one the tables use: a sample must not be a run of their slots.
fn mixed(hash: u64) u64 {
    const folded = (hash ^ hash >> 31) *% 0xd6e8_feb8_6659_fd93;
    return folded ^ folded >> 32;
}
