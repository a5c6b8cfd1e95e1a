//! The origins of a site or route: which one gets a request, and what happens when it fails.
//!
//! Engine threads and Python share a set, under one mutex. It lives as long as the engine, so it
//! needs no reference count. Python runs the health checks and writes the log
//! (neuro/edge/origins/origin_set.py).

const std = @import("std");
const sys = @import("../sys.zig");
const request_events = @import("../proxy/request_events.zig");
const load_balancer = @import("load_balancer.zig");
const CircuitBreaker = @import("circuit_breaker.zig").CircuitBreaker;
const Fetch = @import("fetch.zig").Fetch;
const Mutex = @import("../threads.zig").Mutex;
const Origin = @import("origin_state.zig").Origin;
const RetryBudget = @import("circuit_breaker.zig").RetryBudget;

/// A subset of the members, with one bit for each index.
pub const Mask = u64;
pub const members_max = @bitSizeOf(Mask);
const status_count = 600;
const loop_detected = 508;
/// How long a timeout marks an origin as hung, in addition to its first-byte timeout. The next
/// request that times out then renews the mark before it expires.
const hung_ms = 10_000;
/// How long a connect timeout makes misses try peers first. By then, the test connections of
/// neuro/server/reports/origin_health.py have a result.
const cut_off_ms = 15_000;

/// Mirrors `nc_origin_set_options`.
pub const Options = extern struct {
    retries_max: u32,
    retry_budget_percent: u32,
    breaker_failures: u32,
    breaker_open_ms: u32,
    method: load_balancer.Method,
    is_failure_status: [status_count]bool,
};

/// Mirrors `nc_member_options`.
pub const MemberOptions = extern struct {
    origin: *Origin,
    url: [*:0]const u8,
    authority: [*:0]const u8,
    weight: u32,
    tier: u8,
    keeps_host: bool,
    is_shield: bool,
};

/// Mirrors `nc_member_state`.
pub const MemberState = extern struct {
    until_ms: u64,
    failure_count: u32,
    backoff: u32,
    trip_count: u32,
    breaker: CircuitBreaker.State,
    allows_request: bool,
};

/// The result of health checks. Mirrors the constants in neurocache.h.
pub const Health = enum(u8) { up, down, hung };

/// How an attempt ended. Mirrors `NC_ATTEMPT_*`, where the values are described.
pub const Outcome = enum(u8) {
    response,
    connect_failed,
    connect_timeout,
    unacknowledged,
    closed,
    timeout,
    invalid,
    cancelled,

    pub fn of(fetch: *const Fetch) Outcome {
        if (fetch.isRefused()) return .cancelled;
        if (fetch.hasHead()) return .response;
        return switch (fetch.failure) {
            .connect_failed, .tls_failed, .tls_untrusted => .connect_failed,
            .connect_timeout => .connect_timeout,
            .unacknowledged => .unacknowledged,
            .closed => if (fetch.received_bytes == 0) .closed else .invalid,
            .protocol => .invalid,
            .bucket => switch (fetch.reading.head.status) {
                // Any client can cause these with a path or a header that the server rejects.
                400, 414, 431 => .cancelled,
                // S3 expects its clients to retry after a 500 or 503.
                500...599 => .closed,
                else => .invalid,
            },
            .send_timeout, .head_timeout, .body_timeout, .total_timeout => .timeout,
        };
    }

    /// Whether the origin was not reached, so that the request cannot have caused the failure.
    fn isUnreachable(self: Outcome) bool {
        return self == .connect_failed or self == .connect_timeout or self == .unacknowledged;
    }

    fn isHang(self: Outcome) bool {
        return self == .timeout or self == .connect_timeout or self == .unacknowledged;
    }
};

pub const Member = struct {
    origin: *Origin,
    url: []const u8,
    /// The `Host` header for this origin, or empty to keep the client's.
    host: []const u8,
    /// The `Host` header if the client sent none.
    authority: []const u8,
    weight: u32,
    /// Requests go to the lowest tier that has an available member.
    tier: u8,
    is_shield: bool,

    // The set's mutex guards the remaining fields.
    breaker: CircuitBreaker,
    /// How often the breaker went from closed to open.
    trip_count: u32 = 0,
    is_healthy: bool = true,
    is_reachable: bool = true,
    responded_ms: u64 = 0,
    hung_until_ms: u64 = 0,
    cut_off_until_ms: u64 = 0,
    /// Round-robin state.
    credit: i64 = 0,
    /// Failures that the engine retried and Python has yet to count.
    unreported: std.EnumArray(Outcome, u32) = .initFill(0),

    fn markHung(self: *Member, now_ms: u64) void {
        self.hung_until_ms = now_ms + self.origin.options.first_byte_ms + hung_ms;
    }
};

pub const OriginSet = struct {
    options: Options,
    members: []Member,
    budget: RetryBudget,
    mutex: Mutex = .{},
    arena: std.heap.ArenaAllocator,
    next: ?*OriginSet = null,

    pub fn create(
        options: *const Options,
        member_options: []const MemberOptions,
    ) error{OutOfMemory}!*OriginSet {
        std.debug.assert(member_options.len <= members_max);
        var arena = std.heap.ArenaAllocator.init(sys.allocator);
        errdefer arena.deinit();
        const memory = arena.allocator();
        const self = try memory.create(OriginSet);
        const members = try memory.alloc(Member, member_options.len);
        for (members, member_options) |*member, given| {
            const authority = try memory.dupe(u8, std.mem.span(given.authority));
            member.* = .{
                .origin = given.origin,
                .url = try memory.dupe(u8, std.mem.span(given.url)),
                .host = if (given.keeps_host) "" else authority,
                .authority = authority,
                .weight = given.weight,
                .tier = given.tier,
                .is_shield = given.is_shield,
                .breaker = .{
                    .failures_max = options.breaker_failures,
                    .open_ms = options.breaker_open_ms,
                },
            };
        }
        self.* = .{
            .options = options.*,
            .members = members,
            .budget = .{ .percent = options.retry_budget_percent },
            .arena = arena,
        };
        return self;
    }

    pub fn destroy(self: *OriginSet) void {
        var arena = self.arena;
        arena.deinit();
    }

    /// Whether a request would probably wait for a timeout: a member hangs, and all others hang or
    /// are down. Origins that only refuse connections do not count, since trying them takes no
    /// time.
    pub fn isUnresponsive(self: *OriginSet, now_ms: u64) bool {
        self.mutex.lock();
        defer self.mutex.unlock();
        var has_hung = false;
        for (self.members) |*member| {
            const is_hung = now_ms < member.hung_until_ms;
            if (!is_hung and member.is_healthy and member.is_reachable) return false;
            has_hung = has_hung or is_hung;
        }
        return has_hung;
    }

    /// Whether no member is reachable, and connecting to one has recently timed out.
    pub fn isCutOff(self: *OriginSet, now_ms: u64) bool {
        self.mutex.lock();
        defer self.mutex.unlock();
        var has_timed_out = false;
        for (self.members) |*member| {
            if (member.is_reachable) return false;
            has_timed_out = has_timed_out or now_ms < member.cut_off_until_ms;
        }
        return has_timed_out;
    }

    pub fn findShields(self: *const OriginSet) Mask {
        var shields: Mask = 0;
        for (self.members, 0..) |*member, index| {
            if (member.is_shield) shields |= bit(index);
        }
        return shields;
    }

    pub fn setHealth(self: *OriginSet, index: usize, health: Health, now_ms: u64) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        const member = &self.members[index];
        if (health == .hung) member.markHung(now_ms);
        if (health == .up and !member.is_healthy) member.hung_until_ms = 0;
        member.is_healthy = health == .up;
    }

    pub fn readMember(self: *OriginSet, index: usize, now_ms: u64) MemberState {
        self.mutex.lock();
        defer self.mutex.unlock();
        const member = &self.members[index];
        return .{
            .until_ms = member.breaker.until_ms orelse 0,
            .failure_count = member.breaker.failure_count,
            .backoff = if (member.breaker.until_ms == null) 0 else @intCast(member.breaker.backoff),
            .trip_count = member.trip_count,
            .breaker = member.breaker.state(now_ms),
            .allows_request = member.breaker.allowsRequest(now_ms),
        };
    }

    /// Return the number of failures that a RETRIED event stands for, and enable the next event.
    pub fn takeUnreported(self: *OriginSet, index: usize, outcome: Outcome) u32 {
        self.mutex.lock();
        defer self.mutex.unlock();
        defer self.members[index].unreported.set(outcome, 0);
        return self.members[index].unreported.get(outcome);
    }

    fn isFailureStatus(self: *const OriginSet, status: u16) bool {
        return status < status_count and self.options.is_failure_status[status];
    }
};

/// The attempts of one request. Each one must end with `succeed`, `retry`, `finish` or `cancel`.
pub const Attempts = struct {
    set: *OriginSet,
    /// The key for consistent hashing. It must stay valid until the last attempt has begun.
    key: []const u8,
    /// Whether the request is safe to send twice.
    is_retryable: bool,
    /// Whether the method is safe, so that two origins may work on the request at the same time.
    is_safe: bool = false,
    /// Whether the request has passed so many proxies that a shield may reject it as a loop.
    is_near_loop_limit: bool,
    /// Whether to take the first usable member instead of balancing the load.
    is_pinned: bool = false,
    /// Members to use only if all others have been tried.
    avoided: Mask = 0,
    /// Members with a queue, which are used only if their tier has no other.
    full: Mask = 0,
    /// Members on which an earlier attempt failed.
    tried: Mask = 0,
    retry_count: u32 = 0,

    /// The member of the latest attempt.
    index: u6 = 0,
    started_ms: u64 = 0,
    is_trial: bool = false,
    /// Whether the latest attempt has no result yet.
    is_open: bool = false,

    /// Begin the first attempt. Returns null if no member may be tried.
    pub fn first(self: *Attempts, now_ms: u64) ?*const Member {
        self.set.mutex.lock();
        defer self.set.mutex.unlock();
        self.set.budget.recordRequest(now_ms);
        const candidates = self.findCandidates(self.tried, now_ms);
        return if (candidates == 0) null else self.begin(self.balance(candidates), now_ms);
    }

    /// Whether a response with this status may cause a failover.
    pub fn isFailure(self: *const Attempts, status: u16) bool {
        return self.set.isFailureStatus(status) or self.isLoop(status);
    }

    /// End the attempt with a response that is not a failure, unless it has already ended.
    pub fn succeed(self: *Attempts, now_ms: u64) void {
        if (!self.is_open) return;
        self.set.mutex.lock();
        defer self.set.mutex.unlock();
        self.record(.response, 200, now_ms);
    }

    /// Record a failed fetch or a failure status. Returns the next member if another attempt is
    /// allowed.
    pub fn retry(self: *Attempts, fetch: *const Fetch, now_ms: u64) ?*const Member {
        const outcome = Outcome.of(fetch);
        const status = if (outcome == .response) fetch.reading.head.status else 0;
        if (outcome == .cancelled) self.cancel();
        self.set.mutex.lock();
        defer self.set.mutex.unlock();
        if (outcome != .cancelled) self.record(outcome, status, now_ms);
        if (outcome == .response or !fetch.hasHead()) self.report(fetch, outcome);
        if (outcome == .timeout and fetch.failure == .total_timeout) return null;
        return self.beginRetry(self.admitRetry(outcome, status, now_ms) orelse return null, now_ms);
    }

    /// Record any result, and begin another attempt if one is needed and allowed. `status` is 0
    /// unless there was a response.
    pub fn finish(self: *Attempts, outcome: Outcome, status: u16, now_ms: u64) ?*const Member {
        if (outcome == .cancelled) {
            self.cancel();
            return null;
        }
        self.set.mutex.lock();
        defer self.set.mutex.unlock();
        self.record(outcome, status, now_ms);
        return self.beginRetry(self.admitRetry(outcome, status, now_ms) orelse return null, now_ms);
    }

    /// End the attempt with a failure that is not retried.
    pub fn fail(self: *Attempts, now_ms: u64) void {
        self.set.mutex.lock();
        defer self.set.mutex.unlock();
        self.record(.invalid, 0, now_ms);
    }

    /// End the attempt without a result. Idempotent.
    pub fn cancel(self: *Attempts) void {
        self.is_open = false;
        if (!self.is_trial) return;
        self.set.mutex.lock();
        defer self.set.mutex.unlock();
        self.current().breaker.cancelTrial();
        self.is_trial = false;
    }

    fn current(self: *const Attempts) *Member {
        return &self.set.members[self.index];
    }

    fn isLoop(self: *const Attempts, status: u16) bool {
        return status == loop_detected and self.current().is_shield;
    }

    fn begin(self: *Attempts, index: u6, now_ms: u64) *const Member {
        self.index = index;
        self.is_open = true;
        self.started_ms = now_ms;
        self.is_trial = self.current().breaker.begin(now_ms);
        return self.current();
    }

    fn beginRetry(self: *Attempts, candidates: Mask, now_ms: u64) *const Member {
        const index = self.balance(candidates);
        if (index != self.index) self.set.members[index].origin.count(.failovers);
        self.tried |= bit(self.index);
        return self.begin(index, now_ms);
    }

    fn record(self: *Attempts, outcome: Outcome, status: u16, now_ms: u64) void {
        const member = self.current();
        defer self.is_trial = false;
        self.is_open = false;
        member.is_reachable = !outcome.isUnreachable();
        if (outcome == .response) {
            member.responded_ms = now_ms;
            member.hung_until_ms = 0;
            if (!self.set.isFailureStatus(status)) return member.breaker.succeed(self.is_trial);
        }
        // If the origin served other requests in the meantime, only this URL is slow.
        if (outcome.isHang() and member.responded_ms <= self.started_ms) {
            member.markHung(now_ms);
            if (outcome == .connect_timeout) member.cut_off_until_ms = now_ms + cut_off_ms;
        }
        if (!member.breaker.fail(self.is_trial, now_ms)) return;
        member.origin.count(.breaker_opens);
        if (!self.is_trial) member.trip_count +%= 1;
    }

    /// Notify Python of a retried failure. At most one event per member and outcome is pending.
    fn report(self: *const Attempts, fetch: *const Fetch, outcome: Outcome) void {
        const count = self.current().unreported.getPtr(outcome);
        if (count.* == 0) request_events.pushFetchEvent(fetch.fetches.loop, .{
            .fetch_event = .retried,
            .number = @intFromPtr(self.set),
            .payload = fetch.error_text,
            .data = &.{ @backingInt(outcome), fetch.errno, @backingInt(fetch.failure), self.index },
        }) catch return;
        count.* +|= 1;
    }

    /// If another attempt is allowed, count it against the limits and return its candidates.
    fn admitRetry(self: *Attempts, outcome: Outcome, status: u16, now_ms: u64) ?Mask {
        const may_resend = switch (outcome) {
            .connect_failed, .connect_timeout => true,
            .closed, .unacknowledged => self.is_retryable,
            .timeout => self.is_retryable and self.is_safe,
            .response => self.is_retryable and self.isFailure(status),
            .invalid, .cancelled => false,
        };
        if (!may_resend) return null;
        const tried = self.tried | bit(self.index);
        const candidates = self.findCandidates(tried, now_ms);
        if (candidates == 0) return null;
        if (self.isLoop(status)) return candidates;
        // Retries in every pass of a loop would multiply.
        if (status == loop_detected) return null;

        const origin = self.current().origin;
        const is_failover = candidates & tried == 0;
        // The kernel has already repeated the SYN during the connect timeout.
        if (outcome == .connect_timeout and !is_failover) return null;
        // The origin may still be working on the request.
        if (outcome == .timeout and !is_failover) return null;
        if (self.retry_count >= self.set.options.retries_max or origin.is_closed.load(.monotonic)) {
            return null;
        }
        // A request that reached no origin adds no load by going to another one.
        const is_free = is_failover and outcome.isUnreachable();
        if (!is_free and !self.set.budget.trySpend()) {
            origin.count(.retries_refused);
            return null;
        }
        origin.count(.retries);
        self.retry_count += 1;
        return candidates;
    }

    /// Return the best members that are not in `tried`, or else those that may be tried again.
    fn findCandidates(self: *const Attempts, tried: Mask, now_ms: u64) Mask {
        var allowed: Mask = 0;
        var reachable: Mask = 0;
        var healthy: Mask = 0;
        for (self.set.members, 0..) |*member, index| {
            // This request could not be resent if the shield detected a loop.
            if (member.is_shield and self.is_near_loop_limit and !self.is_retryable) continue;
            if (member.breaker.allowsRequest(now_ms)) allowed |= bit(index);
            if (member.is_reachable) reachable |= bit(index);
            if (member.is_healthy) healthy |= bit(index);
        }
        // One URL that fails everywhere opens every breaker, and must not take the site down. The
        // breaker of a single origin is exempt: failing fast is its only purpose.
        if (allowed & reachable & healthy == 0 and self.set.members.len > 1) allowed |= reachable;
        const usable = prefer(allowed, healthy);
        const untried = prefer(usable & ~tried, ~self.avoided);
        // A shield that detected a loop would detect it again.
        return prefer(
            self.keepLowestTier(if (untried != 0) untried else usable & ~self.set.findShields()),
            ~self.full,
        );
    }

    fn keepLowestTier(self: *const Attempts, candidates: Mask) Mask {
        var kept: Mask = 0;
        var tier: u8 = std.math.maxInt(u8);
        for (self.set.members, 0..) |*member, index| {
            if (candidates & bit(index) == 0 or member.tier > tier) continue;
            if (member.tier < tier) kept = 0;
            tier = member.tier;
            kept |= bit(index);
        }
        return kept;
    }

    fn balance(self: *const Attempts, candidates: Mask) u6 {
        if (self.is_pinned or @popCount(candidates) == 1) return @intCast(@ctz(candidates));
        var buffer: [members_max]load_balancer.Candidate = undefined;
        var list = std.ArrayList(load_balancer.Candidate).initBuffer(&buffer);
        for (self.set.members, 0..) |*member, index| {
            if (candidates & bit(index) != 0) list.appendAssumeCapacity(.{
                .index = @intCast(index),
                .name = member.url,
                .weight = member.weight,
                .in_flight = member.origin.countInFlight(),
                .credit = &member.credit,
            });
        }
        return load_balancer.choose(self.set.options.method, list.items, self.key);
    }
};

fn bit(index: usize) Mask {
    return @as(Mask, 1) << @intCast(index);
}

/// Narrow `members` to `preferred`, unless that leaves none.
fn prefer(members: Mask, preferred: Mask) Mask {
    return if (members & preferred != 0) members & preferred else members;
}

// These values must match zig/test/engine_abi_check.c.
comptime {
    std.debug.assert(@sizeOf(Options) == 620);
    std.debug.assert(@sizeOf(MemberOptions) == 32);
    std.debug.assert(@sizeOf(MemberState) == 24);
}
