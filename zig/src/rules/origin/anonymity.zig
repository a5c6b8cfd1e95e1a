//! Which parts of a request describe its client, and which responses must not depend on them.
//!
//! An origin that sets a TTL has declared its response public. A site rule overrides the origin, so
//! the node cannot know what the response depends on. Such a response is therefore stored only if
//! its request had no *client header*: a header that is neither in the cache key nor written by a
//! node. The client's address is the exception, unless the rule is a recipe's or overrides
//! `private`.
//!
//! fetch/drivers/reducing.zig decides which requests are sent without their client headers.
//! cache_key.zig does the same with ignored query parameters.

const std = @import("std");
const cache_control = @import("../../http/caching/cache_control.zig");
const cache_key = @import("../cache_key.zig");
const content_type = @import("../../http/caching/content_type.zig");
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

/// The client address of background checks, and that of the other requests that stand for no
/// client. They differ, because only the checks are paced: clients could get the other banned.
/// neuro/engine/internal_request_info.py explains the values.
pub const check_address = "192.88.99.1";
pub const address = "192.88.99.2";
/// The other addresses of that network, from 3 to 254, are pseudonyms of clients.
const pseudonym_first = 3;
const pseudonym_count = 252;

/// The User-Agent of a reduced request, by device class. Firewalls often reject a request without
/// one. These do not name the product, so that a rule against the node's background checks does not
/// affect the requests of clients.
const user_agents = std.StaticStringMap([]const u8).initComptime(.{
    .{ "desktop", "Mozilla/5.0 (compatible; cache)" },
    .{ "mobile", "Mozilla/5.0 (iPhone; CPU iPhone OS 18_0 like Mac OS X) Mobile (cache)" },
    .{ "tablet", "Mozilla/5.0 (iPad; CPU OS 18_0 like Mac OS X) Tablet (cache)" },
});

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
    // Under a recipe, the tracking parameters are removed only for a response that is shared.
    const keeps_tracking = site.origin.shares_published and site.origin.removes_only_tracking;
    return has_lifetime_rule or site.origin.has_default_ttl or site.key.cookies.len > 0 or
        keeps_tracking or hasExtendingEdit(decision);
}

/// Whether a rule may override `private` in the response to a request.
pub fn mayOverridePrivate(decision: *const Decision) bool {
    var rules = decision.actions(.ttl, null);
    while (rules.next()) |rule| {
        if (rule.overridesPrivate()) return true;
    }
    return false;
}

/// Whether a rule that may apply to a request shares only responses for which the origin has not
/// seen the client's address. An origin may send `private`, or an internal page, because of it.
pub fn needsPseudonym(decision: *const Decision) bool {
    var rules = decision.actions(.ttl, null);
    while (rules.next()) |rule| {
        if (rule.is_published_only or rule.overridesPrivate()) return true;
    }
    return false;
}

/// Return the address that stands for the client with this keyed hash. It says nothing about the
/// client, but an origin's limit per address still bans only the few clients that share it.
pub fn choosePseudonym(scratch: *Scratch, client_hash: u64) Scratch.Error![]const u8 {
    return scratch.print("192.88.99.{d}", .{pseudonym_first + client_hash % pseudonym_count});
}

/// What an origin has said about a response, before any rule. It shows whether the response would
/// be cacheable without the site's rules, and for how long.
pub const Basis = struct {
    /// The lifetime for which the origin has declared the response public, or 0.
    declared_s: u32 = 0,
    /// For a file that may get a heuristic lifetime (RFC 9111 section 4.2.2), the time since its
    /// last modification.
    unmodified_s: ?u64 = null,
    /// Whether it is a file with a validator, which a site without rules stores for revalidation.
    is_file: bool = false,
    /// Whether a rule replaces the origin's lifetime, possibly by 0.
    is_replaced: bool = false,
    /// Whether its lifetime comes from a rule with `published_only`.
    is_published_only: bool = false,
    /// Whether its URL must therefore be published. That of a static file need not be.
    needs_publication: bool = false,

    /// Return the lifetime that the response would have without rules.
    pub fn findOwnLifetimeS(self: Basis, policy: *const types.Policy) u32 {
        const unmodified_s = self.unmodified_s orelse return self.declared_s;
        const percent = policy.options.cache.heuristic_percent;
        return @intCast(@min(types.heuristic_lifetime_s_max, unmodified_s * percent / 100));
    }

    /// Whether any cache would share the response among requests with different Origin headers.
    pub fn ignoresOrigin(self: Basis) bool {
        return self.unmodified_s != null or (self.declared_s > 0 and !self.is_replaced);
    }
};

/// Return the basis for an origin's response. `rule` is the TTL rule that applies to it.
pub fn findBasis(
    scratch: *Scratch,
    decision: *const Decision,
    rule: ?*const ttl.Rule,
    request: types.Request,
    response: Headers,
    now_s: i64,
) Scratch.Error!Basis {
    var basis = Basis{ .is_replaced = rule != null and rule.?.replacesLifetime() };
    const origin = try cache_control.ofResponse(scratch, response, cache_control.default_targets);
    const has_validator = response.has("etag") or response.has("last-modified");
    if (rule != null and rule.?.is_published_only) {
        const stated_s = freshness.explicitLifetimeS(response, &origin, now_s) orelse 0;
        basis.is_published_only = basis.is_replaced or stated_s == 0;
        const is_static = content_type.isFile(request.uri, response) and
            (has_validator or !mayBeGenerated(request.uri, response));
        basis.needs_publication = basis.is_published_only and !is_static;
    }
    if (ttl.forbidsSharing(&origin) or response.hasMember("vary", "cookie")) return basis;
    basis.is_file = has_validator and !request.isPersonal() and
        content_type.isFile(request.uri, response);
    if (origin.isUnqualified(.no_cache)) return basis;
    if (freshness.explicitLifetimeS(response, &origin, now_s)) |lifetime_s| {
        if (!hasExtendingEdit(decision)) basis.declared_s = lifetime_s;
    } else if (basis.is_file) {
        const times = freshness.Timestamps.of(response, now_s, now_s);
        if (times.modified_s != null) basis.unmodified_s = times.unmodifiedS();
    }
    return basis;
}

/// Whether a file without a validator may be the output of a program, such as `/captcha.png`,
/// `/settings.js` or `/export.zip?id=3`.
fn mayBeGenerated(url: []const u8, response: Headers) bool {
    if (std.mem.indexOfScalar(u8, url, '?') != null) return true;
    const media_type = response.first("content-type") orelse "";
    const is_image = std.ascii.startsWithIgnoreCase(media_type, "image/");
    const is_script = std.ascii.findIgnoreCase(media_type, "javascript") != null;
    return (is_image or is_script) and !content_type.acceptsRanges(response);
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

/// Return a Cookie value with only the cookies in the cache key, or null if there are none.
pub fn keepKeyedCookies(
    scratch: *Scratch,
    site: *const Site,
    request: Headers,
) Scratch.Error!?[]const u8 {
    var kept: std.ArrayList([]const u8) = .empty;
    var cookies = parameters.cookiesIn(request.values("cookie"));
    while (cookies.next()) |cookie| {
        if (isKeyed(site, cookie)) try scratch.append(&kept, cookie.text);
    }
    return if (kept.items.len == 0) null else try scratch.join("; ", kept.items);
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
    const keyed = try NameSet.init(scratch, &.{ site.key.selecting_names, implicit });
    var found: std.ArrayList([]const u8) = .empty;
    for (request.headers.lines) |line| {
        const is_shared = if (line.is("cookie"))
            site.cookies.areAllAmong(request.headers)
        else
            keyed.has(line.name) or isNeutral(site, decision, request.uri, line);
        if (!is_shared) try scratch.append(&found, line.name);
    }
    return (try NameSet.init(scratch, &.{found.items})).names;
}

/// Whether a header is needed in every request, and a client can choose only digits in it.
fn isNeutral(site: *const Site, decision: *const Decision, url: []const u8, line: Header) bool {
    if (line.is("host") or header_classes.isOverwritten(line.name)) return true;
    // Unless it lists only known media types, it selects a variant (implicit_vary.zig).
    if (line.is("accept")) return true;
    // An origin sends its CORS headers only if it gets this one, which then selects a variant.
    if (line.is("origin")) return !site.origin.owns_cors;
    if (line.is("user-agent")) return isNeutralAgent(site, line.value);
    if (line.is("referer")) return std.mem.eql(u8, line.value, findFileReferer(url) orelse "-");
    // Only the node can set this one (header_classes.zig).
    if (line.is("neurocache-purpose")) return true;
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

/// Whether a User-Agent is that of a reduced request.
fn isNeutralAgent(site: *const Site, value: []const u8) bool {
    return std.mem.eql(u8, value, reduceUserAgent(site, value));
}

/// Whether a User-Agent has the form of `OWN_AGENT` in neuro/edge/browser_headers.py, such as
/// `neurocache/1.2.3 (bot)`. A background request may have a visitor's instead.
pub fn isOwnAgent(value: []const u8) bool {
    const version = std.mem.cutPrefix(u8, value, "neurocache/") orelse return false;
    return std.mem.eql(u8, std.mem.trimStart(u8, version, "0123456789."), " (bot)");
}

/// Give a request that has no client's User-Agent what every reduced request has. An origin may
/// respond differently if a header is missing, so a client must not be able to omit one.
pub fn addNeutralHeaders(
    scratch: *Scratch,
    site: *const Site,
    url: []const u8,
    request: Headers,
) Scratch.Error!Headers {
    const agent = request.first("user-agent") orelse "";
    if (agent.len > 0 and !isNeutralAgent(site, agent)) return request;
    const named = try request.replace(scratch, .{
        .name = "User-Agent",
        .value = reduceUserAgent(site, agent),
    });
    return addFileReferer(scratch, url, named);
}

fn reduceUserAgent(site: *const Site, value: []const u8) []const u8 {
    const class = if (site.key.includes_device) cache_key.deviceClass(value) else "desktop";
    return user_agents.get(class).?;
}

/// Return the Referer for a request that stands for all visitors of a site: its front page if the
/// URL is that of a file, and otherwise null. Hotlink protection might send a placeholder without
/// one, which the cache would then serve to the site's own visitors.
fn findFileReferer(url: []const u8) ?[]const u8 {
    const authority_start = (std.mem.indexOf(u8, url, "://") orelse return null) + "://".len;
    const path_start = std.mem.indexOfScalarPos(u8, url, authority_start, '/') orelse return null;
    return if (content_type.hasFileName(url)) url[0 .. path_start + 1] else null;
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

/// Return the headers of a request for `url` without the client headers in `removed`.
pub fn reduce(
    scratch: *Scratch,
    site: *const Site,
    url: []const u8,
    request: Headers,
    removed: vary.Names,
) Scratch.Error!Headers {
    const names = NameSet{ .names = removed };
    var reduced = try request.without(scratch, .{names});
    if (names.has("user-agent")) {
        const value = reduceUserAgent(site, request.first("user-agent").?);
        reduced = try reduced.extend(scratch, &.{.{ .name = "User-Agent", .value = value }});
    }
    if (names.has("cookie")) {
        if (try keepKeyedCookies(scratch, site, request)) |value| {
            reduced = try reduced.extend(scratch, &.{.{ .name = "Cookie", .value = value }});
        }
    }
    reduced = try addFileReferer(scratch, url, reduced);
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

/// Add the result of `findFileReferer` to a request without a Referer.
pub fn addFileReferer(scratch: *Scratch, url: []const u8, request: Headers) Scratch.Error!Headers {
    if (request.has("referer")) return request;
    const value = findFileReferer(url) orelse return request;
    return request.extend(scratch, &.{.{ .name = "Referer", .value = value }});
}

/// Return request headers with a pseudonym in place of the client's address.
pub fn replaceAddress(
    scratch: *Scratch,
    request: Headers,
    pseudonym: []const u8,
) Scratch.Error!Headers {
    const others = try request.without(scratch, .{header_classes.addresses});
    return others.replace(scratch, .{ .name = "X-Forwarded-For", .value = pseudonym });
}
