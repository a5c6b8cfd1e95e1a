//! The functions of rules/origin that Python calls by name through `nc_caching_call`
//! (caching_abi.zig).
//!
//! They only adapt arguments and results. `Decision.call` in neuro/edge/sites/rule_table.py passes
//! `Evaluated`.

const evaluation = @import("../http/caching/evaluation.zig");
const forwarding = @import("../http/proxying/forwarding.zig");
const request_rules = @import("../rules/origin/request_rules.zig");
const response_rules = @import("../rules/origin/response_rules.zig");
const rule_table = @import("../rules/rule_table.zig");
const ttl = @import("../rules/origin/ttl.zig");
const types = @import("../http/caching/types.zig");
const vary = @import("../http/caching/vary.zig");
const wildcard = @import("../rules/wildcard.zig");
const CacheRequest = request_rules.CacheRequest;
const Causes = @import("../rules/origin/miss_causes.zig").Causes;
const Handle = @import("rules_abi.zig").Handle;
const Headers = @import("../http/headers.zig").Headers;
const IgnoredCookies = @import("../rules/ignored_cookies.zig").IgnoredCookies;
const Reason = @import("../http/caching/types.zig").Reason;
const Scratch = @import("../http/scratch.zig").Scratch;
const Site = @import("../rules/site_table.zig").Site;

/// Return the site of an `nc_site *`, which the caller keeps alive.
fn siteAt(address: usize) *const Site {
    return &@as(*const Handle, @ptrFromInt(address)).site;
}

/// A site, and the decision that `nc_site_query` has returned for it.
const Evaluated = struct {
    site: usize,
    matches: []const u32,
    base_path: []const u8,
    rewritten: []const u8,

    fn decision(self: Evaluated) error{Invalid}!rule_table.Decision {
        const rules = siteAt(self.site).rules;
        const matches: []const rule_table.Match = @ptrCast(self.matches);
        for (matches) |match| {
            if (match.index >= rules.len) return error.Invalid;
        }
        return .{
            .rules = rules,
            .matches = matches,
            .base_path = self.base_path,
            .rewritten = self.rewritten,
        };
    }
};

pub fn matches_wildcard(scratch: *Scratch, text: []const u8, patterns: []const []const u8) !bool {
    for (patterns) |pattern| {
        if ((try wildcard.Pattern.init(scratch.fixed.allocator(), pattern)).matches(.exact, text)) {
            return true;
        }
    }
    return false;
}

// -- Requests.

pub const collapse_key = request_rules.collapseKey;

pub fn are_cookies_ignored(
    scratch: *Scratch,
    patterns: []const []const u8,
    request: Headers,
) !bool {
    return (try IgnoredCookies.init(scratch.fixed.allocator(), patterns)).areAllAmong(request);
}

pub fn unkeyed_names(scratch: *Scratch, site: usize, request: Headers) !vary.Names {
    return request_rules.findUnkeyed(scratch, siteAt(site), &.{}, "", request);
}

pub fn miss_causes(
    scratch: *Scratch,
    rules: Evaluated,
    request: Headers,
    reason_code: []const u8,
) ![]const u8 {
    const reason = Reason.parse(reason_code) orelse return "";
    var causes = Causes{};
    causes.addForReason(siteAt(rules.site), &try rules.decision(), request, reason);
    return try scratch.concat(&.{causes.text()});
}

pub fn route_index(rules: Evaluated) !usize {
    return request_rules.routeIndex(&try rules.decision());
}

pub fn origin_target(
    scratch: *Scratch,
    rules: Evaluated,
    target: []const u8,
    key: []const u8,
    authority: []const u8,
    is_cached: bool,
) ![]const u8 {
    return request_rules.target(
        scratch,
        siteAt(rules.site),
        &try rules.decision(),
        target,
        key,
        authority,
        is_cached,
    );
}

pub fn origin_headers(
    scratch: *Scratch,
    rules: Evaluated,
    planned: Headers,
    options: request_rules.HeaderOptions,
) !Headers {
    return request_rules.headers(
        scratch,
        siteAt(rules.site),
        &try rules.decision(),
        planned,
        options,
    );
}

// -- Responses.

/// Return the position in the rule table of the TTL rule that applies to a response.
pub fn find_ttl_row(
    scratch: *Scratch,
    rules: Evaluated,
    path: []const u8,
    status: u16,
    headers: Headers,
    now_s: i64,
) !?usize {
    const decision = try rules.decision();
    const found = try ttl.find(scratch, &decision, path, status, headers, now_s) orelse return null;
    for (decision.rules, 0..) |*rule, index| {
        if (rule.action == .ttl and &rule.action.ttl == found) return index;
    }
    unreachable;
}

/// Return whether the response to a background GET would be stored, and fresh on arrival.
pub fn would_cache(
    scratch: *Scratch,
    rules: Evaluated,
    request: CacheRequest,
    path: []const u8,
    response: types.Response,
    policy: *const types.Policy,
) !bool {
    const site, const decision = .{ siteAt(rules.site), try rules.decision() };
    var prepared = request;
    prepared.has_anonymous_address = true;
    var transformed = response;
    transformed.headers = (try response_rules.transform(scratch, site, &decision, prepared, .{
        .method = request.method,
        .path = path,
        .status = response.status,
        .headers = response.headers,
        .body_length = null,
        .now_s = response.response_time_s,
        .stored = null,
    })).evaluated;
    const outcome = try evaluation.evaluate(scratch, request.message, transformed, policy);
    return outcome == .store and
        outcome.store.entry.freshness.expiresS() > response.response_time_s;
}
