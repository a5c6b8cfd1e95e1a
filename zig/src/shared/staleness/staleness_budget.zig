//! The staleness budget: a token bucket that limits the share of *outdated* responses, those that
//! were served after their TTL although their content had changed. This file does no I/O.
//!
//! With a limit of 1 in 250, each response adds 1/250 of a token, and each outdated one takes a
//! token. A stale response pays in advance, and gets its token back if the revalidation finds no
//! change. The limit therefore holds however wrong the estimated risk is.
//!
//! The level of the bucket sets the *price*: the waiting time that one outdated response must save.
//! The price rises as the bucket drains, so it settles where the tokens are spent as they arrive.

const std = @import("std");
const change_history = @import("../../arena/change_history.zig");
const History = change_history.History;

/// The initial tokens, and the least capacity. They suffice for one page with its subresources.
pub const capacity_min = 10;
/// The bucket holds the tokens of about this time. A long time without changes would otherwise pay
/// for a burst of outdated responses.
const capacity_window_ms = 600_000;
/// Above this share of the capacity, the price is lowest. A new bucket must save that much first.
const reserve_share = 1.0 / 3.0;
const price_min_s = 1;
/// No wait justifies a higher probability of an outdated response.
const risk_max = 0.25;
/// A shorter wait counts as this long, which is about a visitor's round trip.
pub const wait_min_s = 0.05;
/// The assumed changes per TTL before any has been seen: about one a day with a TTL of 5 minutes.
const initial_changes_per_ttl = 0.003;
/// After this many changes, the older ones count half.
const remembered_changes = 256;

/// The properties of a cached response that determine its risk, and the benefit of serving it.
pub const Copy = struct {
    /// The bits of a `History`.
    history: u16,
    ttl_s: f64,
    fetch_s: f64,
};

/// The probability that a copy has changed, and the one up to which serving it is worthwhile.
pub const Outlook = struct {
    risk: f64,
    risk_max: f64,

    pub fn isWorthwhile(self: Outlook) bool {
        return self.risk < self.risk_max;
    }
};

/// The responses that were served from one copy after its TTL.
pub const Charges = struct {
    /// Each of these has taken a token.
    prepaid: u32 = 0,
    /// Background checks vouch for these, so they take tokens only if they turn out to be outdated.
    checked: u32 = 0,
};

pub const Budget = struct {
    one_in: u32,
    level: f64 = capacity_min,
    recent_income: f64 = 0,
    refilled_ms: u64 = 0,
    /// What all revalidations under this budget have shown. It is the prior of each response.
    changes: f64 = 0,
    watched_s: f64 = 0,

    responses: f64 = 0,
    prepaid_count: u64 = 0,
    checked_count: u64 = 0,
    /// The fetch times of the prepaid responses, for which their clients have not waited.
    saved_s: f64 = 0,
    confirmed_count: u64 = 0,
    outdated_count: u64 = 0,
    /// The expected number of outdated responses that no revalidation can count, because they have
    /// changed while a browser kept them.
    estimated_outdated: f64 = 0,

    /// Add the tokens for `count` responses.
    pub fn refill(self: *Budget, count: f64, now_ms: u64) void {
        const income = count / @as(f64, @floatFromInt(self.one_in));
        const elapsed_ms: f64 = @floatFromInt(now_ms -| self.refilled_ms);
        self.recent_income = self.recent_income * @exp(-elapsed_ms / capacity_window_ms) + income;
        self.refilled_ms = @max(self.refilled_ms, now_ms);
        self.responses += count;
        self.deposit(income);
    }

    /// Whether any revalidation has shown how often this copy, or a similar one, changes.
    pub fn hasEvidence(self: *const Budget, copy: Copy) bool {
        return self.watched_s > 0 or @as(History, @bitCast(copy.history)).watched_step > 0;
    }

    /// Weigh the risk that a copy changes within `duration_s` against a wait for its fetch.
    pub fn assess(self: *const Budget, copy: Copy, duration_s: f64) Outlook {
        const initial_s = change_history.prior_weight * copy.ttl_s / initial_changes_per_ttl;
        const prior_rate =
            (self.changes + change_history.prior_weight) / (self.watched_s + initial_s);
        const history: History = @bitCast(copy.history);
        const rate = history.estimateRate(prior_rate) * history.correctionFactor();
        return .{
            .risk = -std.math.expm1(-rate * duration_s),
            .risk_max = @min(risk_max, @max(copy.fetch_s, wait_min_s) / self.computePriceS()),
        };
    }

    /// Return the waiting time that one outdated response must save. It is infinite without a
    /// token. Just before that, a wait of 1 s allows only the risk that the response itself pays.
    fn computePriceS(self: *const Budget) f64 {
        if (!self.hasToken()) return std.math.inf(f64);
        const reserve = @max(capacity_min, reserve_share * self.recent_income);
        const spent_share = @max(0, 1 - self.level / reserve);
        return price_min_s * std.math.pow(f64, @floatFromInt(self.one_in), spent_share);
    }

    pub fn hasToken(self: *const Budget) bool {
        return self.level >= 1;
    }

    /// Take a token for a stale response.
    pub fn prepay(self: *Budget, fetch_s: f64) void {
        self.level -= 1;
        self.prepaid_count += 1;
        self.saved_s += fetch_s;
    }

    /// Take the tokens for outdated responses that are expected, but cannot be verified.
    pub fn payEstimate(self: *Budget, count: f64) void {
        self.level -= count;
        self.estimated_outdated += count;
    }

    /// Apply the result of a revalidation to the responses that were served from the old copy.
    pub fn settle(self: *Budget, charges: Charges, is_changed: bool) void {
        if (is_changed) {
            self.level -= @floatFromInt(charges.checked);
            self.outdated_count += charges.prepaid + charges.checked;
        } else {
            self.deposit(@floatFromInt(charges.prepaid));
            self.confirmed_count += charges.prepaid + charges.checked;
        }
    }

    /// Add the revalidation of a copy of this age to the prior.
    pub fn learn(self: *Budget, age_s: u32, is_changed: bool) void {
        if (age_s == 0) return;
        self.watched_s += change_history.countWatchedS(age_s, is_changed);
        if (is_changed) self.changes += 1;
        if (self.changes < remembered_changes) return;
        self.changes /= 2;
        self.watched_s /= 2;
    }

    fn deposit(self: *Budget, tokens: f64) void {
        self.level = @min(self.level + tokens, @max(capacity_min, self.recent_income));
    }
};

test "the allowed risk grows with the wait, and falls as the bucket drains" {
    var budget = Budget{ .one_in = 100 };
    const Case = struct { level: f64, fetch_s: f64, risk_max: f64 };
    for ([_]Case{
        .{ .level = 10, .fetch_s = 0.001, .risk_max = 0.05 },
        .{ .level = 10, .fetch_s = 0.2, .risk_max = 0.2 },
        .{ .level = 10, .fetch_s = 9, .risk_max = 0.25 },
        .{ .level = 5, .fetch_s = 0.2, .risk_max = 0.02 },
        .{ .level = 0.9, .fetch_s = 9, .risk_max = 0 },
    }) |case| {
        budget.level = case.level;
        const outlook = budget.assess(.{ .history = 0, .ttl_s = 60, .fetch_s = case.fetch_s }, 60);
        try std.testing.expectApproxEqAbs(case.risk_max, outlook.risk_max, 1e-9);
    }
}
