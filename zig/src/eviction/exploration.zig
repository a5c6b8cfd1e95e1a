//! Samples the actor's actions in the simulator, and records the steps from which PPO learns.
//!
//! An object's episode starts with a decision and ends with its next hit or its removal. Each
//! review in between is another step. The reward of a step is 1 for a hit, minus the rent that has
//! accrued, both in miss costs.

const std = @import("std");
const actor = @import("actor.zig");

/// Mirrors `nc_simulator_step`.
pub const Step = extern struct {
    features: actor.Features,
    reward: f32 = 0,
    action: u32,
    /// The index of the next step of the episode, or -1 if there is none.
    next: i32 = -1,
};

/// The last step of an object, whose reward is not known yet.
pub const OpenStep = struct { index: u32, floor: f64, bytes_per_cost: f32 };

pub const Explorer = struct {
    steps: []Step,
    step_count: u32 = 0,
    random: std.Random.DefaultPrng,

    /// Sample an action from the softmax of the logits.
    pub fn sample(self: *Explorer, logits: *const actor.Logits) u8 {
        const largest = logits[actor.findBest(logits)];
        var weights: actor.Logits = undefined;
        for (&weights, logits) |*weight, logit| weight.* = @exp(logit - largest);
        return @intCast(self.random.random().weightedIndex(f32, &weights));
    }

    /// Record an object's next step. Once `steps` is full, episodes only end.
    pub fn append(
        self: *Explorer,
        open: *?OpenStep,
        step: Step,
        floor: f64,
        bytes_per_cost: f32,
    ) void {
        const previous = open.*;
        self.settle(open, floor, 0);
        if (self.step_count == self.steps.len) return;
        if (previous) |one| self.steps[one.index].next = @intCast(self.step_count);
        self.steps[self.step_count] = step;
        open.* = .{ .index = self.step_count, .floor = floor, .bytes_per_cost = bytes_per_cost };
        self.step_count += 1;
    }

    /// Set the reward of an object's open step, if it has one.
    pub fn settle(self: *Explorer, open: *?OpenStep, floor: f64, hit_count: u1) void {
        const step = open.* orelse return;
        const rent: f32 = @floatCast((floor - step.floor) * step.bytes_per_cost);
        self.steps[step.index].reward = @as(f32, @floatFromInt(hit_count)) - rent;
        open.* = null;
    }
};
