//! Weighted load balancing: round robin, least connections and consistent hashing.
//!
//! The caller decides which origins are candidates, and does the locking.

const std = @import("std");

/// Mirrors the constants in neurocache.h.
pub const Method = enum(u8) { round_robin, least_connections, consistent_hash };

pub const Candidate = struct {
    /// The caller's number for this origin.
    index: u6,
    name: []const u8,
    /// At least 1.
    weight: u32,
    in_flight: u64 = 0,
    /// Round-robin state, which the caller keeps between calls. It starts at 0.
    credit: *i64,
};

/// Return the `index` of one of `candidates`, which must not be empty and may be overwritten.
pub fn choose(method: Method, candidates: []Candidate, key: []const u8) u6 {
    return switch (method) {
        .round_robin => rotate(candidates),
        .least_connections => rotate(keepLeastLoaded(candidates)),
        .consistent_hash => findOwner(candidates, key),
    };
}

/// Smooth weighted round robin, as in nginx: a heavy origin's requests do not come in bursts.
fn rotate(candidates: []const Candidate) u6 {
    var best = candidates[0];
    var total: i64 = 0;
    for (candidates) |candidate| {
        candidate.credit.* += candidate.weight;
        total += candidate.weight;
        if (candidate.credit.* > best.credit.*) best = candidate;
    }
    best.credit.* -= total;
    return best.index;
}

fn keepLeastLoaded(candidates: []Candidate) []Candidate {
    var count: usize = 1;
    for (candidates[1..]) |candidate| {
        const load = (candidate.in_flight + 1) * candidates[0].weight;
        const least = (candidates[0].in_flight + 1) * candidate.weight;
        if (load > least) continue;
        if (load < least) count = 0;
        candidates[count] = candidate;
        count += 1;
    }
    return candidates[0..count];
}

/// Rendezvous hashing (Thaler and Ravishankar, 1998), weighted by the logarithmic method. It has no
/// seed, so that all nodes send a key to the same origin.
fn findOwner(candidates: []const Candidate, key: []const u8) u6 {
    const Hash = std.crypto.hash.blake2.Blake2b(64);
    var best = candidates[0].index;
    var least = std.math.inf(f64);
    for (candidates) |candidate| {
        var digest: [8]u8 = undefined;
        Hash.hash(
            key,
            &digest,
            .{ .key = candidate.name[0..@min(candidate.name.len, Hash.key_length_max)] },
        );
        const uniform =
            (@as(f64, @floatFromInt(std.mem.readInt(u64, &digest, .big))) + 0.5) / 0x1p64;
        const distance = -@log(uniform) / @as(f64, @floatFromInt(candidate.weight));
        if (distance >= least) continue;
        best = candidate.index;
        least = distance;
    }
    return best;
}

const testing = std.testing;

fn makeCandidates(credits: *[3]i64, weights: [3]u32, in_flight: [3]u64) [3]Candidate {
    var candidates: [3]Candidate = undefined;
    for (&candidates, [_][]const u8{
        "http://a",
        "http://b",
        "http://c",
    }, 0..) |*candidate, name, i| {
        candidate.* = .{
            .index = @intCast(i),
            .name = name,
            .weight = weights[i],
            .in_flight = in_flight[i],
            .credit = &credits[i],
        };
    }
    return candidates;
}

test "round robin follows the weights without bursts" {
    var credits: [3]i64 = @splat(0);
    var candidates = makeCandidates(&credits, .{ 5, 1, 1 }, @splat(0));
    for ([_]u6{ 0, 0, 1, 0, 2, 0, 0 }) |index| {
        try testing.expectEqual(index, choose(.round_robin, &candidates, ""));
    }
}

test "least connections respects weights and rotates ties" {
    var credits: [3]i64 = @splat(0);
    for ([_][3]u64{
        .{ 0, 0, 2 },
        .{ 1, 0, 8 },
        .{ 3, 3, 99 },
        .{ 3, 3, 99 },
    }, [_]u6{ 2, 1, 0, 1 }) |in_flight, index| {
        var candidates = makeCandidates(&credits, .{ 1, 1, 4 }, in_flight);
        try testing.expectEqual(index, choose(.least_connections, &candidates, ""));
    }
}

test "consistent hashing follows the weights and moves only the keys of a removed origin" {
    var credits: [3]i64 = @splat(0);
    var candidates = makeCandidates(&credits, .{ 1, 2, 3 }, @splat(0));
    var counts: [3]i64 = @splat(0);
    for (0..6000) |number| {
        const key = std.mem.asBytes(&number);
        const owner = choose(.consistent_hash, &candidates, key);
        counts[owner] += 1;
        if (owner != 0) {
            try testing.expectEqual(owner, choose(.consistent_hash, candidates[1..], key));
        }
        if (owner != 2) {
            try testing.expectEqual(owner, choose(.consistent_hash, candidates[0..2], key));
        }
    }
    for (counts, candidates) |count, candidate| {
        try testing.expect(@abs(count - 1000 * candidate.weight) < 200);
    }
}
