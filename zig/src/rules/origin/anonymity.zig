//! Which parts of a request describe its client, and which responses must not depend on them.
//!
//! An origin that sets a TTL has declared its response public. A site rule overrides the origin, so
//! the node cannot know what the response depends on. Such a response is therefore stored only if
//! its request had no *client header*: a header that is neither in the cache key nor written by a
//! node. The client's address is the exception, unless the rule overrides `private`.
//!
//! fetch/drivers/reducing.zig decides which requests are sent without their client headers.
//! cache_key.zig does the same with ignored query parameters.

const std = @import("std");
const cache_control = @import("../../http/caching/cache_control.zig");
const edit_limits = @import("edit_limits.zig");
const forwarding = @import("../../http/proxying/forwarding.zig");
const freshness = @import("../../http/caching/freshness.zig");
const header_classes = @import("../../http/proxying/header_classes.zig");
const http_headers = @import("../../http/headers.zig");
const implicit_vary = @import("../implicit_vary.zig");
const parameters = @import("../conditions/parameters.zig");
const ttl = @import("ttl.zig");
const types = @import("../../http/caching/types.zig");
const vary = @import("../../http/caching/vary.zig");
const Decision = @import("../rule_table.zig").Decision;
const Header = http_headers.Header;
const Headers = http_headers.Headers;
const NameSet = http_headers.NameSet;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Site = @import("../site_table.zig").Site;

/// The client address of requests that stand for no client; see `ANONYMOUS_ADDRESS` in
/// neuro/engine/internal_request_info.py.
pub const address = "192.88.99.1";
/// Firewalls often reject a request without User-Agent. This one does not name the product, so that
/// a rule against the node's background checks does not affect the requests of clients.
const user_agent = "Mozilla/5.0 (compatible; cache)";

// -- Rules that share responses.

/// Whether the response to a request that uses the cache may be stored under a lifetime that the
/// site sets, or in spite of `Vary: Cookie`.
pub fn mayShareByRule(site: *const Site, decision: *const Decision, request: Headers) bool {
    var has_lifetime_rule = false;
    var rules = decision.actions(.ttl, null);
    while (rules.next()) |rule| {
        if (rule.mode == .force) return true;
        if (rule.mayExtendCaching()) has_lifetime_rule = true;
    }
    // No other rule stores the response to a session.
    if (!site.cookies.areAllAmong(request) or request.has("authorization")) return false;
    return has_lifetime_rule or site.origin.has_default_ttl or site.key.cookies.len > 0 or
        hasExtendingEdit(decision);
}

/// Whether a rule gives the request's URL a TTL because of its path alone, as for `*.css`.
pub fn isSharedByPath(decision: *const Decision) bool {
    var rules = decision.actions(.ttl, null);
    while (rules.next()) |rule| {
        if (rule.selects_by_path and rule.mayExtendCaching()) return true;
    }
    return false;
}

/// Whether a rule may override `private` in the response to a request.
pub fn mayOverridePrivate(decision: *const Decision) bool {
    var rules = decision.actions(.ttl, null);
    while (rules.next()) |rule| {
        if (rule.overridesPrivate()) return true;
    }
    return false;
}

/// Who has allowed the cache to share a response.
pub const Permission = enum {
    /// The origin has set a lifetime, and no rule widens its audience.
    by_origin,
    /// A rule replaces the origin's lifetime, possibly by 0.
    by_rule,
    /// Any lifetime is a default of the site, or a heuristic.
    implied,
};

/// Return the permission for an origin's response. `rule` is the TTL rule that applies to it.
pub fn findPermission(
    scratch: *Scratch,
    decision: *const Decision,
    rule: ?*const ttl.Rule,
    response: Headers,
    now_s: i64,
) Scratch.Error!Permission {
    if (rule != null and rule.?.replacesLifetime()) return .by_rule;
    if (hasExtendingEdit(decision) or response.hasMember("vary", "cookie")) return .implied;
    const origin = try cache_control.ofResponse(scratch, response, cache_control.default_targets);
    if (origin.isUnqualified(.no_cache)) return .implied;
    const lifetime_s = freshness.explicitLifetimeS(response, &origin, now_s) orelse 0;
    return if (lifetime_s > 0) .by_origin else .implied;
}

fn hasExtendingEdit(decision: *const Decision) bool {
    var edits = decision.actions(.storage_headers, null);
    while (edits.next()) |edit| {
        if (edit_limits.mayExtendCaching(edit)) return true;
    }
    return false;
}

// -- Ignored cookies.

/// Return request headers with only the session cookies and the cookies in the cache key, or null
/// if they have no others.
pub fn withoutIgnoredCookies(
    scratch: *Scratch,
    site: *const Site,
    request: Headers,
) Scratch.Error!?Headers {
    if (!request.has("cookie")) return null;
    var kept: std.ArrayList([]const u8) = .empty;
    var has_ignored = false;
    var cookies = parameters.cookiesIn(request.values("cookie"));
    while (cookies.next()) |cookie| {
        if (isKeyed(site, cookie) or !site.cookies.areAllIn(cookie.text)) {
            try scratch.append(&kept, cookie.text);
        } else {
            has_ignored = true;
        }
    }
    if (kept.items.len == 0) {
        return try request.without(scratch, .{http_headers.staticNames(&.{"cookie"})});
    }
    if (!has_ignored) return null;
    const value = try scratch.join("; ", kept.items);
    return try request.replace(scratch, .{ .name = "Cookie", .value = value });
}

fn isKeyed(site: *const Site, cookie: parameters.NameValue) bool {
    for (site.key.cookies) |keyed| {
        if (parameters.containsCookie(keyed.name, cookie)) return true;
    }
    return false;
}

// -- Client headers.

/// Return the lowercase names of a request's client headers. Its ignored cookies have been removed.
pub fn listClientHeaders(
    scratch: *Scratch,
    site: *const Site,
    decision: *const Decision,
    request: types.Request,
) Scratch.Error!vary.Names {
    const implicit: vary.Names =
        if (request.has_implicit_vary) &implicit_vary.header_names else &.{};
    const keyed =
        try NameSet.init(scratch, &.{ site.key.selecting_names, site.origin.added_vary, implicit });
    var found: std.ArrayList([]const u8) = .empty;
    for (request.headers.lines) |line| {
        const is_shared = if (line.is("cookie"))
            site.cookies.areAllAmong(request.headers)
        else
            keyed.has(line.name) or isNeutral(site, decision, line);
        if (!is_shared) try scratch.append(&found, line.name);
    }
    return (try NameSet.init(scratch, &.{found.items})).names;
}

/// Whether a header is needed in every request, and a client can choose only digits in it.
fn isNeutral(site: *const Site, decision: *const Decision, line: Header) bool {
    if (line.is("host") or header_classes.isOverwritten(line.name)) return true;
    // Unless it lists only known media types, it selects a variant (implicit_vary.zig).
    if (line.is("accept")) return true;
    // An origin sends its CORS headers only if it gets this one, which then selects a variant.
    if (line.is("origin")) return !site.origin.owns_cors;
    if (line.is("user-agent")) return std.mem.eql(u8, line.value, user_agent);
    if (line.is(vary.accept_encoding)) return hasOnlyMembers(line.value, isKnownCoding);
    if (line.is("cdn-loop")) {
        // The last member is this node.
        const end = std.mem.lastIndexOfScalar(u8, line.value, ',') orelse 0;
        return hasOnlyMembers(line.value[0..end], forwarding.isNodeName);
    }
    var edits = decision.actions(.request_headers, null);
    while (edits.next()) |edit| {
        if (edit.setsClientAddress(line.name)) return true;
    }
    return false;
}

fn hasOnlyMembers(list: []const u8, isAllowed: *const fn ([]const u8) bool) bool {
    var members = std.mem.tokenizeAny(u8, list, ", ");
    while (members.next()) |member| {
        if (!isAllowed(member)) return false;
    }
    return true;
}

fn isKnownCoding(member: []const u8) bool {
    const known = vary.common_codings ++ vary.dictionary_codings ++
        [_][]const u8{ "identity", "no-transform" };
    return http_headers.indexOf(&known, member) != null;
}

/// Return request headers without the client headers in `removed`.
pub fn reduce(scratch: *Scratch, request: Headers, removed: vary.Names) Scratch.Error!Headers {
    const names = NameSet{ .names = removed };
    var reduced = try request.without(scratch, .{names});
    if (names.has("user-agent")) {
        reduced = try reduced.extend(scratch, &.{.{ .name = "User-Agent", .value = user_agent }});
    }
    if (!names.has("cdn-loop")) return reduced;
    // The names of nodes stay, so that each of them still detects a loop. The last is this node's.
    const members = try http_headers.collect(scratch, request.members("cdn-loop"));
    var nodes: std.ArrayList([]const u8) = .empty;
    for (members, 1..) |member, count| {
        if (count == members.len or forwarding.isNodeName(member)) {
            try scratch.append(&nodes, member);
        }
    }
    const value = try scratch.join(", ", nodes.items);
    return reduced.extend(scratch, &.{.{ .name = "CDN-Loop", .value = value }});
}
