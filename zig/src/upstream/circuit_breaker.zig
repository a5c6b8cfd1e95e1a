//! Circuit breaker and retry budget for origins.
//!
//! Neither does I/O or locking. The caller passes the time in monotonic milliseconds.

const std = @import("std");

/// Opens after `failures_max` consecutive failures, and allows one trial request after `open_ms`.
/// Each failed trial doubles the wait.
pub const CircuitBreaker = struct {
    /// 0 disables the breaker.
    failures_max: u32,
    open_ms: u32,
    failure_count: u32 = 0,
    backoff: u64 = 1,
    /// When a trial may start, or null if the breaker is closed.
    until_ms: ?u64 = null,
    has_trial: bool = false,

    /// The longest wait, as a multiple of `open_ms`.
    const backoff_max = 8;

    pub const State = enum(u8) { closed, open, half_open };

    pub fn state(self: *const CircuitBreaker, now_ms: u64) State {
        return if (now_ms < self.until_ms orelse return .closed) .open else .half_open;
    }

    pub fn allowsRequest(self: *const CircuitBreaker, now_ms: u64) bool {
        return self.state(now_ms) != .open and !self.has_trial;
    }

    /// Record that a request is sent, and return whether it is the trial.
    pub fn begin(self: *CircuitBreaker, now_ms: u64) bool {
        if (self.state(now_ms) != .half_open or self.has_trial) return false;
        self.has_trial = true;
        return true;
    }

    /// Record a success. Only the trial can close an open breaker.
    pub fn succeed(self: *CircuitBreaker, is_trial: bool) void {
        if (is_trial or self.until_ms == null) {
            self.* = .{ .failures_max = self.failures_max, .open_ms = self.open_ms };
        }
    }

    /// Record a failure, and return whether it opened the breaker.
    pub fn fail(self: *CircuitBreaker, is_trial: bool, now_ms: u64) bool {
        if (is_trial) {
            self.has_trial = false;
            self.backoff = @min(self.backoff * 2, backoff_max);
        } else {
            if (self.until_ms != null or self.failures_max == 0) return false;
            self.failure_count += 1;
            if (self.failure_count < self.failures_max) return false;
        }
        self.until_ms = now_ms + self.open_ms * self.backoff;
        return true;
    }

    /// Continue from the state of an earlier breaker, within the settings of this one. `backoff` is
    /// 0 if that breaker was closed.
    pub fn restore(
        self: *CircuitBreaker,
        failure_count: u32,
        backoff: u32,
        wait_ms: u64,
        now_ms: u64,
    ) void {
        if (self.failures_max == 0 or self.until_ms != null) return;
        self.failure_count = @min(failure_count, self.failures_max);
        if (backoff == 0) return;
        self.backoff = @min(backoff, backoff_max);
        self.until_ms = now_ms + @min(wait_ms, self.open_ms * self.backoff);
    }

    /// Record that the trial ended without a result, so that another can start.
    pub fn cancelTrial(self: *CircuitBreaker) void {
        self.has_trial = false;
    }
};

/// Token bucket that limits retries to a percentage of requests, plus one per second. Without it,
/// retries would multiply the load on an origin that is already failing.
pub const RetryBudget = struct {
    /// 0 allows no retries.
    percent: u32,
    tokens: u64 = reserve * retry_tokens,
    refilled_ms: u64 = 0,

    /// Retries available after an idle period, so that low-traffic sites can retry too.
    const reserve = 10;
    /// The cost of one retry. One token is added per millisecond.
    const retry_tokens = 1000;

    pub fn recordRequest(self: *RetryBudget, now_ms: u64) void {
        const added = self.percent * (retry_tokens / 100) + (now_ms -| self.refilled_ms);
        self.tokens = @min(self.tokens + added, reserve * retry_tokens);
        self.refilled_ms = @max(self.refilled_ms, now_ms);
    }

    pub fn trySpend(self: *RetryBudget) bool {
        if (self.percent == 0 or self.tokens < retry_tokens) return false;
        self.tokens -= retry_tokens;
        return true;
    }
};

const testing = std.testing;

test "a breaker opens after consecutive failures and allows one trial" {
    var breaker = CircuitBreaker{ .failures_max = 2, .open_ms = 100 };
    try testing.expect(!breaker.fail(false, 0));
    breaker.succeed(false);
    try testing.expect(!breaker.fail(false, 0) and breaker.allowsRequest(0));
    try testing.expect(breaker.fail(false, 0));
    breaker.succeed(false); // A late response changes nothing.
    try testing.expect(!breaker.allowsRequest(99) and breaker.allowsRequest(100));
    try testing.expect(breaker.begin(100));
    try testing.expect(!breaker.allowsRequest(100) and !breaker.begin(100));
    breaker.cancelTrial();
    breaker.succeed(breaker.begin(100));
    try testing.expectEqual(.closed, breaker.state(100));
}

test "each failed trial doubles a breaker's wait up to a bound" {
    var breaker = CircuitBreaker{ .failures_max = 1, .open_ms = 10 };
    var now_ms: u64 = 0;
    for ([_]u64{ 10, 20, 40, 80, 80, 80 }) |wait_ms| {
        try testing.expect(breaker.fail(breaker.begin(now_ms), now_ms));
        now_ms += wait_ms;
        try testing.expect(!breaker.allowsRequest(now_ms - 1) and breaker.allowsRequest(now_ms));
    }
}

test "a disabled breaker never opens" {
    var breaker = CircuitBreaker{ .failures_max = 0, .open_ms = 10 };
    for (0..100) |_| try testing.expect(!breaker.fail(false, 0));
}

test "the retry budget is a share of requests plus a reserve" {
    var budget = RetryBudget{ .percent = 20 };
    var spent: u32 = 0;
    while (budget.trySpend()) spent += 1;
    try testing.expectEqual(10, spent);
    for (0..100) |_| {
        budget.recordRequest(0);
        spent += @intFromBool(budget.trySpend());
    }
    try testing.expectEqual(30, spent);
    budget.recordRequest(60_000);
    while (budget.trySpend()) spent += 1;
    try testing.expectEqual(40, spent);
    budget = .{ .percent = 0 };
    try testing.expect(!budget.trySpend());
}
