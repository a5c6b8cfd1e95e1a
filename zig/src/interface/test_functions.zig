//! The functions that only tests call from Python, most of them to check a rule against its RFC.
//!
//! Their Python signatures are generated into tests/support, so the product cannot depend on them.

const std = @import("std");
const staleness_budget = @import("../shared/staleness/staleness_budget.zig");
const Budget = staleness_budget.Budget;
const History = @import("../arena/change_history.zig").History;
const cache_control = @import("../http/caching/cache_control.zig");
const evaluation = @import("../http/caching/evaluation.zig");
const forwarding = @import("../http/proxying/forwarding.zig");
const freshness = @import("../http/caching/freshness.zig");
const header_classes = @import("../http/proxying/header_classes.zig");
const hop_by_hop = @import("../http/hop_by_hop.zig");
const invalidation = @import("../http/caching/invalidation.zig");
const location_rewrite = @import("../http/proxying/location_rewrite.zig");
const range = @import("../http/caching/range.zig");
const request_plan = @import("../http/caching/request_plan.zig");
const request_rules = @import("../rules/origin/request_rules.zig");
const reuse = @import("../http/caching/reuse.zig");
const storability = @import("../http/caching/storability.zig");
const structured_fields = @import("../http/structured_fields.zig");
const tags = @import("../http/caching/tags.zig");
const types = @import("../http/caching/types.zig");
const validation = @import("../http/caching/validation.zig");
const variant_placement = @import("../http/caching/variant_placement.zig");
const vary = @import("../http/caching/vary.zig");
const sys = @import("../sys.zig");
const encoding = @import("../encoding.zig");
const Handle = @import("../engine/rules_abi.zig").Handle;
const Headers = @import("../http/headers.zig").Headers;
const IgnoredCookies = @import("../rules/ignored_cookies.zig").IgnoredCookies;
const Scratch = @import("../http/scratch.zig").Scratch;
const Engine = @import("../engine/engine.zig").Engine;
const SiteOptions = @import("../site_options.zig").SiteOptions;

// -- Decisions.

pub const evaluate = evaluation.evaluate;
pub const evaluate_update = evaluation.evaluateUpdate;
pub const find_bypass_reason = reuse.findBypassReason;
pub const plan_request = request_plan.decide;
pub const may_send_validators = request_plan.maySendValidators;
pub const decide_on_failure = reuse.decideOnFailure;
pub const find_invalidation = invalidation.find;
pub const resolve_same_origin = invalidation.resolveSameOrigin;

/// Decide whether RFC 9111 section 3 allows storing a response.
pub fn decide_storability(
    scratch: *Scratch,
    context: storability.Context,
    status: u16,
    headers: Headers,
    targets: vary.Names,
) !types.Decision {
    const directives = try cache_control.ofResponse(scratch, headers, targets);
    return storability.decide(context, status, headers, &directives);
}

// -- Freshness.

pub const with_date = freshness.withDate;

/// Return the age and the lifetime of a response.
pub fn compute_freshness(
    scratch: *Scratch,
    request: types.Request,
    response: types.Response,
    policy: *const types.Policy,
) !freshness.Freshness {
    const directives = try cache_control.ofResponse(scratch, response.headers, policy.targets);
    return freshness.compute(scratch, request, response, &directives, policy);
}

// -- Validation and ranges.

pub const preconditions = validation.preconditions;
pub const matches_head = validation.matchesHead;
pub const merge = validation.merge;

/// Decide whether a 304 identifies the stored response.
pub fn may_update(stored: Headers, response: Headers, now_s: i64) types.Decision {
    return validation.mayUpdate(.of(stored, now_s), .of(response, now_s));
}

/// Whether a request's preconditions call for a 304.
pub fn is_not_modified(request: Headers, stored: Headers, now_s: i64, received_s: i64) bool {
    var validators = validation.Validators.of(stored, now_s);
    validators.date_s = validators.date_s orelse received_s;
    return validation.isNotModified(request, validators, now_s);
}

/// Return the request's Range, unless If-Range rules it out.
pub fn applicable_range(request: Headers, stored: Headers, now_s: i64) ?[]const u8 {
    return validation.applicableRange(request, .of(stored, now_s), now_s);
}

/// Return the parts of a body of `total` bytes that a Range value selects.
pub fn select_ranges(scratch: *Scratch, value: []const u8, total: u64) !range.Selection {
    const spans = try scratch.alloc(range.Span, range.ranges_max);
    return range.select(value, total, spans[0..range.ranges_max]);
}

/// Parse the value of Content-Range.
pub fn parse_content_range(value: []const u8) ?range.ContentRange {
    return range.ContentRange.parse(value);
}

// -- Vary.

pub const place_variant = variant_placement.place;
pub const variant_suffix = variant_placement.suffixOf;
pub const parse_vary = vary.parse;
pub const matches_variant = vary.matches;
pub const preferred_language = vary.preferredLanguage;

// -- Forwarding.

pub const forward_request = forwarding.requestHeaders;
pub const forward_response = forwarding.responseHeaders;
pub const rewrite_locations = location_rewrite.apply;
pub const is_loop = forwarding.isLoop;
pub const is_internal_header = header_classes.isInternal;
pub const is_ignored_header = header_classes.isIgnored;
pub const remove_hop_by_hop = hop_by_hop.remove;

/// Return the groups of request headers that no origin receives.
pub fn removed_headers() []const vary.Names {
    return header_classes.removed;
}

/// Whether the patterns cover all cookies of a request.
pub fn are_cookies_ignored(cookies: IgnoredCookies, request: Headers) bool {
    return cookies.areAllAmong(request);
}

/// Return the request headers that may affect a response of the `nc_site` at the address `site`.
pub fn unkeyed_names(scratch: *Scratch, site: usize, request: Headers) !vary.Names {
    const handle: *const Handle = @ptrFromInt(site);
    return request_rules.findUnkeyed(scratch, &handle.site, &.{}, "", request);
}

// -- Syntax.

pub const parse_delta_seconds = cache_control.parseDeltaSeconds;
pub const parse_groups = tags.parseGroups;

/// Parse a structured list, and return its members as msgpack, because their type is recursive.
pub fn parse_structured_list(scratch: *Scratch, text: []const u8) ![]const u8 {
    const members = try structured_fields.parseList(scratch, text);
    return try encoding.encode(scratch.fixed.allocator(), members);
}

/// Like `parse_structured_list`, for a dictionary.
pub fn parse_structured_dictionary(scratch: *Scratch, text: []const u8) ![]const u8 {
    const members = try structured_fields.parseDictionary(scratch, text);
    return try encoding.encode(scratch.fixed.allocator(), members);
}

// -- The engine.

/// Do nothing. The call fails if a value does not fit its field.
pub fn accept_site_options(options: SiteOptions) void {
    _ = options;
}

/// Make the engine shed optional work for a time, as it does when it is saturated.
pub fn set_saturated(engine: *Engine, duration_ms: u32) void {
    engine.shared.saturation.begin(sys.monotonicMicroseconds() / std.time.us_per_ms, duration_ms);
}

// -- The staleness budget, for simulations. Each function returns the new state.

pub fn refill_budget(budget: Budget, count: f64, now_ms: u64) Budget {
    var result = budget;
    result.refill(count, now_ms);
    return result;
}

/// Returns null without evidence, so that the client waits.
pub fn assess_copy(
    budget: Budget,
    copy: staleness_budget.Copy,
    age_s: f64,
) ?staleness_budget.Outlook {
    return if (budget.hasEvidence(copy)) budget.assess(copy, age_s) else null;
}

pub fn prepay_budget(budget: Budget, fetch_s: f64) Budget {
    var result = budget;
    result.prepay(fetch_s);
    return result;
}

pub fn settle_budget(
    budget: Budget,
    charges: staleness_budget.Charges,
    age_s: u32,
    is_changed: bool,
) Budget {
    var result = budget;
    result.settle(charges, is_changed);
    result.learn(age_s, is_changed);
    return result;
}

pub fn extend_history(history: u16, age_s: u32, is_changed: bool, seed: u64) u16 {
    return @bitCast(@as(History, @bitCast(history)).add(age_s, is_changed, seed));
}

pub fn correct_history(history: u16, factor: f64) u16 {
    return @bitCast(@as(History, @bitCast(history)).withCorrection(factor));
}
