//! The PPO actor: a network with one hidden layer that chooses how long an object may stay.
//!
//! neuro/features/learning/eviction trains it, and `make models` writes pretrained_actor.f32.

const std = @import("std");

pub const feature_count = 16;
pub const hidden_count = 32;
/// The actions: the rent that an object may accrue before its next review, in miss costs.
pub const leases = [_]f32{ 0, 1.0 / 64.0, 1.0 / 16.0, 1.0 / 4.0, 1 };

pub const Features = [feature_count]f32;
pub const Logits = [leases.len]f32;
const Hidden = @Vector(hidden_count, f32);

/// Features are bounded, so weights within this limit cannot overflow.
const weight_max = 1000;

/// The weights, in the order of their file.
pub const Actor = extern struct {
    hidden_weights: [feature_count][hidden_count]f32,
    hidden_bias: [hidden_count]f32,
    output_weights: [leases.len][hidden_count]f32,
    output_bias: Logits,

    pub const pretrained = @embedFile("pretrained_actor.f32");

    /// Read little-endian f32 weights. Returns null if their number or a value is invalid.
    pub fn parse(bytes: []const u8) ?Actor {
        if (bytes.len != @sizeOf(Actor)) return null;
        for (std.mem.bytesAsSlice(f32, bytes)) |weight| {
            if (!(@abs(weight) <= weight_max)) return null;
        }
        return std.mem.bytesToValue(Actor, bytes);
    }

    pub fn evaluate(self: *const Actor, features: *const Features) Logits {
        var hidden: Hidden = self.hidden_bias;
        for (features, &self.hidden_weights) |feature, *weights| {
            hidden += @as(Hidden, @splat(feature)) * @as(Hidden, weights.*);
        }
        const zero: Hidden = @splat(0);
        hidden = @select(f32, hidden > zero, hidden, zero);
        var logits = self.output_bias;
        for (&logits, &self.output_weights) |*logit, *weights| {
            logit.* += sum(hidden * @as(Hidden, weights.*));
        }
        return logits;
    }
};

/// Add pairwise, because `@reduce` would add the elements one after the other.
fn sum(values: anytype) f32 {
    const half = @typeInfo(@TypeOf(values)).vector.len / 2;
    if (half == 1) return values[0] + values[1];
    return sum(std.simd.extract(values, 0, half) + std.simd.extract(values, half, half));
}

pub fn findBest(logits: *const Logits) u8 {
    return @intCast(std.mem.indexOfMax(f32, logits));
}

test "the pretrained weights are valid, and truncated or nonfinite ones are not" {
    var bytes: [@sizeOf(Actor)]u8 = Actor.pretrained.*;
    try std.testing.expect(Actor.parse(&bytes) != null and Actor.parse(bytes[4..]) == null);
    for ([_]f32{ std.math.nan(f32), std.math.inf(f32), -1e9 }) |invalid| {
        bytes[100..104].* = @bitCast(invalid);
        try std.testing.expect(Actor.parse(&bytes) == null);
    }
}
