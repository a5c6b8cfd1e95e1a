//! Keeps a client's details from the origin if a site rule may share the response.
//!
//! An origin that sets a TTL has declared its response public. A rule overrides the origin, so the
//! node cannot know what the response depends on. The origin therefore does not get what the cache
//! key lacks: ignored cookies, and, if the rule overrides `private`, all that describes the client.
//! cache_key.zig does the same with ignored query parameters.

const std = @import("std");
const edit_limits = @import("edit_limits.zig");
const http_headers = @import("../../http/headers.zig");
const implicit_vary = @import("../implicit_vary.zig");
const parameters = @import("../conditions/parameters.zig");
const types = @import("../../http/caching/types.zig");
const for_this_cache = @import("header_edit.zig").for_this_cache;
const Decision = @import("../rule_table.zig").Decision;
const Headers = http_headers.Headers;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Site = @import("../site_table.zig").Site;

/// The client address of requests that stand for no client; see `ANONYMOUS_ADDRESS` in
/// neuro/engine/internal_request_info.py.
pub const address = "192.88.99.1";
/// Firewalls often reject a request without User-Agent.
const user_agent = "neurocache";

/// Headers that describe this node, or negotiate the content. An origin that obeys one of the
/// latter lists it in Vary (RFC 9110 section 12.5.5), so that it selects a variant.
pub const neutral_headers = http_headers.staticNames(&.{
    "accept", "accept-encoding",  "accept-language",   "cdn-loop",
    "host",   "x-forwarded-host", "x-forwarded-proto",
});

// -- Ignored cookies.

/// Whether the response to a request that uses the cache may be stored under a lifetime that the
/// site sets, or in spite of `Vary: Cookie`.
pub fn mayShareByRule(site: *const Site, decision: *const Decision, request: Headers) bool {
    var ttl_rules = decision.actions(.ttl, null);
    while (ttl_rules.next()) |rule| {
        if (rule.mode == .force) return true;
    }
    // No other rule stores the response to a session, which may need all of its cookies.
    if (!site.cookies.areAllAmong(request)) return false;
    if (decision.hasAction(.ttl)) return true;
    if (site.origin.has_default_ttl or site.key.cookies.len > 0) return true;
    var edits = decision.actions(.storage_headers, null);
    while (edits.next()) |edit| {
        if (edit_limits.mayExtendCaching(edit)) return true;
    }
    return false;
}

/// Return request headers with only the session cookies and the cookies in the cache key.
pub fn withoutIgnoredCookies(
    scratch: *Scratch,
    site: *const Site,
    request: Headers,
) Scratch.Error!Headers {
    if (!request.has("cookie")) return request;
    var kept: std.ArrayList([]const u8) = .empty;
    var cookies = parameters.cookiesIn(request.values("cookie"));
    while (cookies.next()) |cookie| {
        if (isKeyed(site, cookie) or !site.cookies.areAllIn(cookie.text)) {
            try scratch.append(&kept, cookie.text);
        }
    }
    if (kept.items.len == 0) {
        return request.without(scratch, .{http_headers.staticNames(&.{"cookie"})});
    }
    const value = try scratch.join("; ", kept.items);
    return request.replace(scratch, .{ .name = "Cookie", .value = value });
}

fn isKeyed(site: *const Site, cookie: parameters.NameValue) bool {
    for (site.key.cookies) |keyed| {
        if (parameters.containsCookie(keyed.name, cookie)) return true;
    }
    return false;
}

// -- Rules that override `private`.

/// Whether a rule may override `private` in the response to a request that uses the cache.
pub fn mayOverridePrivate(
    site: *const Site,
    decision: *const Decision,
    request: types.Request,
    unknown_names: []const []const u8,
) bool {
    if (request.isPersonal()) return false;
    // An unknown header outside the cache key may hold credentials.
    if (!http_headers.containsAll(site.key.selecting_names, unknown_names)) return false;
    var rules = decision.actions(.ttl, null);
    while (rules.next()) |rule| {
        if (rule.overridesPrivate()) return true;
    }
    return false;
}

/// Return the headers of a request without a session, reduced to `neutral_headers` and those in the
/// cache key.
pub fn withoutClientDetails(
    scratch: *Scratch,
    site: *const Site,
    request: types.Request,
) Scratch.Error!Headers {
    const implicit: []const []const u8 =
        if (request.has_implicit_vary) &implicit_vary.header_names else &.{};
    const keyed = try http_headers.NameSet.init(
        scratch,
        &.{ site.key.selecting_names, site.origin.added_vary, implicit },
    );
    var kept = try request.headers.only(scratch, .{ neutral_headers, for_this_cache, keyed });
    for ([_]http_headers.Header{
        .{ .name = "X-Forwarded-For", .value = address },
        .{ .name = "User-Agent", .value = user_agent },
    }) |line| {
        if (!keyed.has(line.name)) kept = try kept.extend(scratch, &.{line});
    }
    return kept;
}
