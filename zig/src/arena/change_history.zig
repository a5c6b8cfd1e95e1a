//! What the revalidations of one cached response have shown. It takes 16 bits of the object's
//! header, and each new copy inherits it from the one that it replaces.
//!
//! Source: Cho and Garcia-Molina, "Estimating Frequency of Change", ACM TOIT 3(3), 2003.

const std = @import("std");

/// The weight, in changes, of the rate of similar responses.
pub const prior_weight = 0.5;

pub const History = packed struct(u16) {
    /// The time in which `changes` were found, on a logarithmic scale from 1 s to 1.5 years.
    watched_step: u9 = 0,
    changes: u3 = 0,
    /// The learned factor for the risk of a change, as a power of 2.
    correction: i4 = 0,

    const steps_per_doubling = 20;
    /// Each further change discounts the watched time instead, so that the rate can rise again.
    const changes_max = 4;
    /// Each change multiplies the prior rate by this. Rates spread over orders of magnitude, so a
    /// few changes must outweigh a site whose other pages never change.
    const prior_growth = 4;

    pub fn watchedS(self: History) f64 {
        if (self.watched_step == 0) return 0;
        return @exp2(@as(f64, @floatFromInt(self.watched_step - 1)) / steps_per_doubling);
    }

    /// Return the history after the revalidation of a copy of this age.
    ///
    /// `seed` should differ between calls. It rounds the time up or down at random, because an age
    /// that is shorter than half a step would otherwise never count.
    pub fn add(self: History, age_s: u32, is_changed: bool, seed: u64) History {
        if (age_s == 0) return self;
        var result = self;
        var watched_s = self.watchedS();
        if (is_changed and self.changes >= changes_max) {
            watched_s *= @as(f64, changes_max - 1) / changes_max;
        } else if (is_changed) {
            result.changes += 1;
        }
        watched_s += countWatchedS(age_s, is_changed);
        const dither = @as(f64, @floatFromInt(std.hash.int(seed) >> 48)) / (1 << 16);
        const step = 1 + steps_per_doubling * @log2(@max(1, watched_s)) + dither;
        result.watched_step = std.math.lossyCast(u9, step);
        return result;
    }

    /// Return the changes per second, as the mean of a gamma posterior.
    pub fn estimateRate(self: History, prior_rate: f64) f64 {
        const changes: f64 = @floatFromInt(self.changes);
        const raised_rate = prior_rate * std.math.pow(f64, prior_growth, changes);
        return (changes + prior_weight) / (self.watchedS() + prior_weight / raised_rate);
    }

    pub fn correctionFactor(self: History) f64 {
        return @exp2(@as(f64, @floatFromInt(self.correction)));
    }

    /// Return the history with the nearest correction that it can hold.
    pub fn withCorrection(self: History, factor: f64) History {
        var result = self;
        result.correction = std.math.lossyCast(i4, @round(@log2(factor)));
        return result;
    }
};

/// Return how long a revalidated copy was current. A change is expected halfway through its life.
pub fn countWatchedS(age_s: u32, is_changed: bool) f64 {
    const time_s: f64 = @floatFromInt(age_s);
    return if (is_changed) time_s / 2 else time_s;
}

test "many short revalidations add up" {
    var history = History{};
    for (0..100_000) |seed| history = history.add(10, false, seed);
    try std.testing.expectApproxEqRel(1e6, history.watchedS(), 0.3);
}

test "a page that keeps changing outweighs a site that does not" {
    var history = History{};
    for (0..4) |seed| history = history.add(600, true, seed);
    try std.testing.expect(600 * history.estimateRate(1.0 / 600_000.0) > 0.5);
}

test "the rate follows a page that begins to change" {
    var history = (History{}).add(1_000_000, false, 0);
    for (0..30) |seed| history = history.add(600, true, seed);
    try std.testing.expect(600 * history.estimateRate(1e-6) > 0.25);
}

test "a correction is rounded and limited" {
    for ([_]f64{ 0, 0.26, 1, 1e9 }, [_]f64{ 0.0039, 0.25, 1, 128 }) |factor, stored| {
        const history = (History{}).withCorrection(factor);
        try std.testing.expectApproxEqRel(stored, history.correctionFactor(), 0.01);
    }
}
