//! Limits on `[[site.response_headers]]` rules that edit caching headers.
//!
//! A rule such as `Cache-Control: public, max-age=31536000` is written for a path's regular
//! content. On an error or a personal response it would make browsers and other caches keep that
//! response, and no purge reaches them. On such responses a rule may restrict caching, but not
//! extend it.

const std = @import("std");
const cache_control = @import("../../http/caching/cache_control.zig");
const content_security = @import("../../http/content_security.zig");
const date = @import("../../http/date.zig");
const directory_tags = @import("../../http/caching/directory_tags.zig");
const http_headers = @import("../../http/headers.zig");
const classification = @import("../../http/classification.zig");
const vary = @import("../../http/caching/vary.zig");
const CacheRequest = @import("request_rules.zig").CacheRequest;
const Directives = cache_control.Directives;
const Edit = @import("header_edit.zig").Edit;
const Headers = http_headers.Headers;
const Scratch = @import("../../http/scratch.zig").Scratch;

pub const caching_headers = [_][]const u8{
    "cache-control",
    "cdn-cache-control",
    "expires",
    "last-modified",
    "pragma",
    "surrogate-control",
};
const sharing_headers = caching_headers ++ [_][]const u8{"vary"};
/// An Expires date before this is in the past on any client's clock.
const year_2020_s = 1_577_836_800;

/// The widest caching that a header rule may grant a response: any cache, browsers only, or none.
pub const Scope = enum { shared, browser, none };

/// Return `.none` for errors, fallback pages and uncacheable methods, and `.browser` if the
/// origin's response may be personal. Set-Cookie is not considered. `keyed` are the request headers
/// in the site's cache key.
pub fn classify(
    scratch: *Scratch,
    request: CacheRequest,
    status: u16,
    response: Headers,
    keyed: vary.Names,
) Scratch.Error!Scope {
    if (!classification.isCacheable(request.method) or
        !classification.isHeuristicallyCacheable(status) or
        !classification.isNonError(status) or
        directory_tags.isFallback(response))
    {
        return .none;
    }
    const directives = try directivesOf(scratch, response);
    if (directives.has(.no_store) or directives.isUnqualified(.private)) return .browser;
    if (request.message.headers.has("authorization") and !directives.allowsAuthorized()) {
        return .browser;
    }
    if (content_security.hasNonce(response)) return .browser;
    if (longestUseS(&directives) > 0) return .shared;
    // An unknown header, such as X-Api-Key, may identify the client as a session cookie does.
    const selecting = try http_headers.NameSet.init(scratch, &.{
        keyed,
        try vary.parse(scratch, response) orelse &.{},
    });
    for (request.unkeyed) |name| {
        if (!selecting.has(name)) return .browser;
    }
    return if (request.message.has_session_cookie) .browser else .shared;
}

/// Whether a rule can give a response a lifetime, or remove a name from its Vary.
pub fn mayExtendCaching(edit: *const Edit) bool {
    for (sharing_headers) |name| {
        if (edit.removed.has(name)) return true;
        for (edit.lines) |line| {
            if (line.header.is(name) and !preventsReuse(line.header)) return true;
        }
    }
    return false;
}

fn preventsReuse(header: http_headers.Header) bool {
    const headers = Headers{ .lines = &.{header} };
    for ([_][]const u8{ "no-cache", "no-store", "private" }) |directive| {
        if (headers.hasMember(header.name, directive)) return true;
    }
    return false;
}

/// Return the `edited` headers, in which a caching header has its `original` value again if the
/// edit would let caches outside `scope` store the response.
pub fn enforce(
    scratch: *Scratch,
    original: Headers,
    edited: Headers,
    scope: Scope,
) Scratch.Error!Headers {
    if (scope == .shared) return edited;
    var limited = edited;
    for (caching_headers) |name| {
        const value = try edited.combined(scratch, name);
        if (vary.areEqual(value, try original.combined(scratch, name)) or
            try isAllowed(scratch, name, value, original, scope))
        {
            continue;
        }
        const named = http_headers.NameSet{ .names = &.{name} };
        limited = try (try limited.without(scratch, .{named})).extend(
            scratch,
            (try original.only(scratch, .{named})).lines,
        );
    }
    return limited;
}

/// Whether the header `name` may be set to `value`, or removed if that is null.
fn isAllowed(
    scratch: *Scratch,
    name: []const u8,
    value: ?[]const u8,
    original: Headers,
    scope: Scope,
) Scratch.Error!bool {
    // Last-Modified enables heuristic freshness.
    if (std.mem.eql(u8, name, "last-modified")) return value == null;
    if (std.mem.eql(u8, name, "pragma")) return value != null;
    if (std.mem.eql(u8, name, "expires")) {
        return (date.parseSigned(value orelse return false, year_2020_s) orelse 0) < year_2020_s;
    }
    if (value) |text| {
        const new = try directivesOf(scratch, .{ .lines = &.{.{ .name = name, .value = text }} });
        return isWithin(&new, &try directivesOf(scratch, original), scope);
    }
    const removed = try directivesOf(
        scratch,
        try original.only(scratch, .{http_headers.NameSet{ .names = &.{name} }}),
    );
    return longestUseS(&removed) > 0 and !removed.has(.private);
}

/// Whether `new` allows no more caching than the origin's directives or the scope do.
fn isWithin(new: *const Directives, old: *const Directives, scope: Scope) bool {
    if (new.has(.no_store) or old.has(.no_store)) return new.has(.no_store);
    const is_private = new.isUnqualified(.private);
    if (scope == .browser and is_private) return true;
    if (old.isUnqualified(.private) and !is_private) return false;
    if (longestUseS(new) > longestUseS(old)) return false;
    if (scope == .browser and longestUseS(new) > 0 and new.allowsAuthorized()) {
        return old.allowsAuthorized();
    }
    return is_private or new.has(.max_age) or new.has(.s_maxage) or new.has(.no_cache);
}

/// Return the longest time for which any cache may serve the response, fresh or stale.
fn longestUseS(directives: *const Directives) u64 {
    if (directives.has(.no_store) or directives.isUnqualified(.no_cache)) return 0;
    const max_age_s = directives.seconds(.max_age) orelse 0;
    const fresh_s: u64 = @max(max_age_s, directives.seconds(.s_maxage) orelse 0);
    const revalidating_s = directives.seconds(.stale_while_revalidate) orelse 0;
    const on_error_s = directives.seconds(.stale_if_error) orelse 0;
    return fresh_s + @max(revalidating_s, on_error_s);
}

fn directivesOf(scratch: *Scratch, response: Headers) Scratch.Error!Directives {
    return cache_control.ofResponse(scratch, response, cache_control.default_targets);
}
