//! Decides whether a cached response is fresh, is served stale, or makes its client wait.
//!
//! A copy is served after its TTL if its risk of a change is worth the time of its fetch. The risk
//! follows from the copy's own history (arena/change_history.zig), and the site's staleness budget
//! sets the price (shared/staleness/). A page that background checks keep current
//! (shared/checked_pages.zig) has no risk. revalidations.zig records the results.
//!
//! Visitors, speculation rules, prefetching and `ctl explain` all use `decide`.
//!
//! RFC 9111 section 4.2.4 allows stale responses by configuration.

const std = @import("std");
const cache_control = @import("../../http/caching/cache_control.zig");
const checked_pages = @import("../../shared/checked_pages.zig");
const metadata = @import("../../http/caching/metadata.zig");
const object_layout = @import("../../arena/object_layout.zig");
const prefetch_training_flags = @import("../../proxy/prediction/prefetch_training_flags.zig");
const sharing = @import("../../http/caching/sharing.zig");
const staleness_budget = @import("../../shared/staleness/staleness_budget.zig");
const Account = @import("../../shared/staleness/staleness_ledger.zig").Account;
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const FetchSettings = @import("../../rules/fetch_settings.zig").FetchSettings;
const Headers = @import("../../http/headers.zig").Headers;
const Input = @import("../state/input.zig").Input;
const Limit = @import("../../rules/origin/stale_rules.zig").Limit;
const Object = object_layout.Object;
const Reason = @import("../../http/caching/types.zig").Reason;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Shared = @import("../../shared/shared_state.zig").Shared;
const Slab = @import("../../slab/slab.zig").Slab;

/// The share of the immediately prefetched pages that are counted as displayed. A browser gets two
/// of them, and displays at most one.
const displayed_share = 0.5;

/// The state that a decision reads.
pub const Node = struct {
    slab: *Slab,
    shared: *Shared,
    settings: *const FetchSettings,
    now: checked_pages.Now,

    pub fn of(input: *const Input) Node {
        const loop = input.loop();
        return .{
            .slab = loop.slab,
            .shared = loop.shared,
            .settings = input.snapshot.settings,
            .now = loop.now(),
        };
    }
};

pub const Action = enum {
    fresh,
    /// Serve it, because background checks keep it current.
    checked,
    /// Serve it, and pay for the risk from the staleness budget.
    stale,
    /// Wait, although a budget would serve it if the site had one.
    projected,
    wait,
};

pub const Decision = struct {
    action: Action,
    /// What a prefetch would gain, as a share of one wait: 1 if the client would wait, and
    /// otherwise the cost of its risk.
    fetch_gain: f64,

    const wait = Decision{ .action = .wait, .fetch_gain = 1 };

    /// Return the reason for Cache-Status if an expired copy is served.
    pub fn findStaleReason(self: Decision) ?Reason {
        return switch (self.action) {
            .checked => .stale_checked,
            .stale => .stale_by_budget,
            .fresh, .projected, .wait => null,
        };
    }
};

/// What the caller does with a decision.
pub const Use = enum {
    /// Nothing, so the budget does not change.
    prediction,
    /// It serves the copy, or waits, as decided.
    response,
    /// It serves the copy only if that needs no revalidation.
    unrevalidated_response,
};

/// Decide about a request for a copy at the Unix time `at_s`. `isEligible` has the conditions on
/// the request itself.
pub fn decide(
    node: Node,
    scratch: *Scratch,
    object: *Object,
    at_s: u64,
    use: Use,
) Scratch.Error!Decision {
    if (!isUsable(node, object)) return .wait;
    if (at_s < object.expires()) return .{ .action = .fresh, .fetch_gain = 0 };
    const rules = &node.settings.stale_rules;
    const limit = try rules.find(scratch, object.key()) orelse return .wait;
    if (!try mayExtend(scratch, node.settings, limit, object)) return .wait;
    const age_s = at_s -| object.born();
    const limited_s = if (object.traits.kind.is_page) age_s else at_s - object.expires();
    if (limited_s > rules.age_s_max) return .wait;
    const by_checks = consultChecks(node, object, age_s);
    if (by_checks == .wait) return .wait;

    const ledger, const account = .{ &node.shared.staleness, accountOf(limit, object) };
    ledger.mutex.lock();
    defer ledger.mutex.unlock();
    const budget = ledger.open(account) orelse return .wait;
    const copy = describe(object, ledger.uses_corrections);
    if (by_checks == .serve and limit.is_active and budget.hasToken()) {
        if (use != .prediction) {
            (ledger.openCharges(account, .of(object)) orelse return .wait).checked += 1;
            budget.checked_count += 1;
            node.shared.checked_pages.recordServed(@intFromFloat(copy.fetch_s * std.time.us_per_s));
        }
        return .{ .action = .checked, .fetch_gain = 0 };
    }
    if (use == .unrevalidated_response or ledger.hasFailed(account, .of(object))) return .wait;
    const outlook = budget.assess(copy, @floatFromInt(age_s));
    if (!budget.hasEvidence(copy) or !outlook.isWorthwhile()) return .wait;
    if (use == .response) {
        (ledger.openCharges(account, .of(object)) orelse return .wait).prepaid += 1;
        budget.prepay(copy.fetch_s);
    }
    if (!limit.is_active) return .{ .action = .projected, .fetch_gain = 1 };
    return .{ .action = .stale, .fetch_gain = outlook.risk / outlook.risk_max };
}

/// Decide whether a browser should prefetch a page at once, and if so, charge the budget for the
/// risk that it changes before the click. The prefetch saves only a round trip.
pub fn tryPayForPrefetch(node: Node, scratch: *Scratch, page: *Object) Scratch.Error!bool {
    const rules = &node.settings.stale_rules;
    const limit = try rules.find(scratch, page.key()) orelse return true;
    if (!limit.is_active) return true;
    const ledger = &node.shared.staleness;
    ledger.mutex.lock();
    defer ledger.mutex.unlock();
    const budget = ledger.open(accountOf(limit, page)) orelse return false;
    var copy = describe(page, ledger.uses_corrections);
    copy.fetch_s = staleness_budget.wait_min_s;
    if (!budget.hasEvidence(copy)) return true;
    const outlook = budget.assess(copy, rules.prefetch_lead_s);
    if (outlook.isWorthwhile()) budget.payEstimate(displayed_share * outlook.risk);
    return outlook.isWorthwhile();
}

pub fn accountOf(limit: Limit, object: *const Object) Account {
    return .{ .scope = limit.scope, .one_in = limit.one_in, .is_page = object.traits.kind.is_page };
}

pub fn describe(object: *const Object, is_corrected: bool) staleness_budget.Copy {
    var history = object.history();
    if (!is_corrected) history.correction = 0;
    return .{
        .history = @bitCast(history),
        .ttl_s = @floatFromInt(@max(1, object.expires() -| object.born())),
        .fetch_s = object.traits.fetch_time.microseconds() / std.time.us_per_s,
    };
}

fn consultChecks(node: Node, object: *const Object, age_s: u64) checked_pages.Decision {
    // While the disk accepts no writes, a check cannot replace the copy.
    if (!node.settings.has_checks or !node.slab.arena.probe.isWritable()) return .budget;
    return node.shared.checked_pages.decide(.{
        .copy = .of(object),
        .age_s = age_s,
        .has_supplied_ttl = hasSuppliedTtl(object),
    }, node.now);
}

// ---------------------------------------------------------------- the response

/// Whether nothing shows that a copy has changed: no cutoff, no fetch that has failed to replace
/// it, and no purge that this node may have missed.
fn isUsable(node: Node, object: *Object) bool {
    return !node.slab.needsRevalidation(object) and
        !node.shared.learned.withheld.contains(node.slab.handleOf(object)) and
        !node.shared.checked_pages.isOutdated(object, node.now);
}

/// Whether a rule with this limit may serve a response after its TTL.
pub fn mayExtend(
    scratch: *Scratch,
    settings: *const FetchSettings,
    limit: Limit,
    object: *const Object,
) Scratch.Error!bool {
    if (!limit.extends_origin_ttl and metadata.hasOriginTtl(object.meta())) return false;
    return allowsStale(scratch, settings, object);
}

/// Whether a response is a complete 200 that had a TTL, is not soft-purged, and was stored under
/// the present rules. Its origin must not forbid stale use, for example with `must-revalidate`.
pub fn allowsStale(
    scratch: *Scratch,
    settings: *const FetchSettings,
    object: *const Object,
) Scratch.Error!bool {
    const excluded = object_layout.flag_no_direct_hit | object_layout.flag_soft_purged;
    if (object.status() != 200 or object.flags() & excluded != 0) return false;
    if (object.expires() <= object.born()) return false;
    var temporary = scratch.*;
    const meta = try metadata.decode(&temporary, object.meta()) orelse return false;
    if (!meta.may_serve_stale) return false;
    if (!std.mem.eql(u8, meta.rules_digest, settings.rules_digest)) return false;
    // These directives count even if a TTL rule has overridden them.
    var headers = try Headers.parse(&temporary, object.headers());
    if (meta.surrogate_control.len > 0) {
        headers = try headers.extend(
            &temporary,
            &.{.{ .name = "Surrogate-Control", .value = meta.surrogate_control }},
        );
    }
    const directives =
        try cache_control.ofResponse(&temporary, headers, cache_control.default_targets);
    for ([_]cache_control.Name{
        .must_revalidate,
        .proxy_revalidate,
        .no_cache,
        .no_store,
        .private,
    }) |name| {
        if (directives.has(name)) return false;
    }
    return true;
}

/// Whether a rule has supplied an object's TTL, and has not only shortened that of the origin.
pub fn hasSuppliedTtl(object: *const Object) bool {
    const source = metadata.readFreshnessSource(object.meta()) catch "";
    return sharing.isSetByRule(source) and !metadata.hasOriginTtl(object.meta());
}

// ---------------------------------------------------------------- the request

/// Whether a request may get an expired response at all.
///
/// Background requests may not, because no client waits for them. A peer that fetches for one of
/// its clients may: this node then owns the key and has the newest copy. The client must have no
/// session cookie or credentials, and no cache directives such as those of a reload. Some crawlers
/// send `no-cache` with every request. On a site with background checks, a crawler's directives
/// therefore count only if the site is configured to respect request directives.
pub fn isEligible(input: *const Input, scratch: *Scratch) Scratch.Error!bool {
    const request, const peer = .{ input.request.message, &input.from_peer };
    if (input.isAnonymous() or request.isPersonal()) return false;
    if ((peer.operation orelse .fetch) != .fetch or peer.round_began_s != 0) return false;
    if ((try cache_control.ofRequest(scratch, request.headers)).is_empty) return true;
    const settings = input.snapshot.settings;
    return settings.has_checks and !settings.policy.options.cache.request_directives and
        prefetch_training_flags.classifyClient(&input.snapshot.request) == .bot;
}

/// Decide about a client's request for a copy that is not fresh. If that is served, the caller must
/// revalidate it in the background.
pub fn decideForClient(
    input: *const Input,
    cache: *CacheUse,
    scratch: *Scratch,
    object: *Object,
    use: Use,
) Scratch.Error!Decision {
    if (!try isEligible(input, scratch)) return .wait;
    cache.may_collapse = true;
    try cache.setCollapseKey(input, scratch);
    if (!cache.may_collapse or !input.snapshot.settings.background_slots.hasFree()) return .wait;
    return decide(.of(input), scratch, object, input.loop().wall_s, use);
}
