//! TTL rules, which set the freshness lifetime of a site's responses.
//!
//! A rule is translated into an internal targeted header, which http/caching evaluates like
//! CDN-Cache-Control (RFC 9213) but with higher precedence. There is therefore only one
//! implementation of freshness. The header never leaves the node: it is removed from origin
//! responses, and is not stored. A rule's stale windows use a second header, because they also
//! apply when the origin's TTL is kept.
//!
//! A file that has just been modified may still be being written, so a rule gives it only a short
//! TTL. Each revalidation applies the rule again, and the full TTL starts once the file is old
//! enough.

const std = @import("std");
const cache_control = @import("../../http/caching/cache_control.zig");
const content_security = @import("../../http/content_security.zig");
const content_type = @import("../../http/caching/content_type.zig");
const freshness = @import("../../http/caching/freshness.zig");
const http_headers = @import("../../http/headers.zig");
const any_cookie = @import("../../http/caching/sharing.zig").any_cookie_directive;
const Decision = @import("../rule_table.zig").Decision;
const Directives = cache_control.Directives;
const Headers = http_headers.Headers;
const Scratch = @import("../../http/scratch.zig").Scratch;
const rule_header = cache_control.rule_header;

/// How long after its last modification a file counts as being written. Encoders and file transfers
/// append every few seconds, and a log may pause for longer.
const writing_window_s = 60;
/// The TTL of such a file. It covers the time in which most viewers request a live segment, and a
/// complete file costs at most 6 conditional requests.
const writing_ttl_s = 10;

const max_age_zero = Headers{ .lines = &.{.{ .name = "Cache-Control", .value = "max-age=0" }} };

/// `TtlRule` in neuro/config/sites/rules.py documents the modes.
pub const Rule = struct {
    mode: enum { default, heuristic, override, cap, force },
    ttl_s: u64,
    /// Whether the rule is skipped if Content-Type contradicts the extension of the path.
    checks_content_type: bool,
    /// The `stale-while-revalidate` and `stale-if-error` directives that the rule sets, or empty.
    grace: []const u8,
    /// If not empty, Cache-Control must have exactly one of these sets of directives.
    cache_controls: []const []const []const u8,
    /// See fetch/drivers/publishing.zig.
    is_published_only: bool = false,

    /// Whether the rule can let the cache serve a response for longer than the origin allows.
    pub fn mayExtendCaching(self: *const Rule) bool {
        return self.grace.len > 0 or (self.mode != .cap and self.ttl_s > 0);
    }

    /// Whether the rule takes precedence over a lifetime that the origin has set.
    pub fn replacesLifetime(self: *const Rule) bool {
        return self.mode == .override or self.mode == .force;
    }

    fn acceptsCacheControl(
        self: *const Rule,
        scratch: *Scratch,
        headers: Headers,
        now_s: i64,
    ) Scratch.Error!bool {
        if (self.cache_controls.len == 0) return true;
        const targets = cache_control.default_targets;
        const origin = try cache_control.ofResponse(scratch, headers, targets);
        if (origin.isTargeted()) return false;
        const response = if (hasOnlyPastExpires(headers, &origin, now_s)) max_age_zero else headers;
        const sent = try http_headers.collect(scratch, response.members("cache-control"));
        for (self.cache_controls) |expected| {
            if (expected.len != sent.len) continue;
            for (expected) |directive| {
                if (!response.hasMember("cache-control", directive)) break;
            } else return true;
        }
        return false;
    }

    /// Whether the rule can remove `private` from a response.
    pub fn overridesPrivate(self: *const Rule) bool {
        if (self.mode != .override) return false;
        for (self.cache_controls) |directives| {
            if (http_headers.indexOf(directives, "private") != null) return true;
        }
        return false;
    }

    /// Return an anonymous response without the restrictions that an `override` rule names.
    pub fn removeRestrictions(self: *const Rule, scratch: *Scratch, headers: Headers) !Headers {
        if (self.mode != .override or self.cache_controls.len == 0) return headers;
        const sent = try http_headers.collect(scratch, headers.members("cache-control"));
        var kept: std.ArrayList([]const u8) = .empty;
        for (sent) |directive| {
            const is_restriction = std.ascii.eqlIgnoreCase(directive, "private") or
                std.ascii.eqlIgnoreCase(directive, "must-revalidate");
            if (!is_restriction) try scratch.append(&kept, directive);
        }
        if (kept.items.len == sent.len) return headers;
        const value = if (kept.items.len == 0) "max-age=0" else try scratch.join(", ", kept.items);
        return headers.replace(scratch, .{ .name = "Cache-Control", .value = value });
    }

    /// Return `headers` with the rule's internal headers. `complete` are the same headers or, if
    /// they are those of a 304, the stored ones after the update.
    pub fn apply(
        self: *const Rule,
        scratch: *Scratch,
        headers: Headers,
        complete: Headers,
        now_s: i64,
    ) Scratch.Error!Headers {
        var storage: [2]http_headers.Header = undefined;
        var added = std.ArrayList(http_headers.Header).initBuffer(&storage);
        if (self.grace.len > 0) {
            added.appendAssumeCapacity(.{
                .name = cache_control.grace_header,
                .value = self.grace,
            });
        }
        if (try self.directivesFor(scratch, complete, now_s)) |value| {
            added.appendAssumeCapacity(.{ .name = rule_header, .value = value });
        }
        return headers.extend(scratch, added.items);
    }

    /// Return the value of the rule's header, or null if the origin's caching headers take
    /// precedence.
    fn directivesFor(
        self: *const Rule,
        scratch: *Scratch,
        response: Headers,
        now_s: i64,
    ) Scratch.Error!?[]const u8 {
        if (self.mode == .force) {
            const ttl_s = self.ttlFor(response, null, now_s);
            return try scratch.print("max-age={d}, " ++ any_cookie, .{ttl_s});
        }
        const origin = try cache_control.ofResponse(
            scratch,
            response,
            cache_control.default_targets,
        );
        if (forbidsSharing(&origin)) return null;
        // `no-cache` is a lifetime of 0, and does not restrict which clients get the response.
        // A rule that grants no time keeps it, because it also forbids stale responses.
        const overrides_no_cache = self.mode == .override and self.mayExtendCaching();
        if (origin.isUnqualified(.no_cache) and !overrides_no_cache) return null;
        const explicit_s = freshness.explicitLifetimeS(response, &origin, now_s);
        if (self.mode == .default or self.mode == .heuristic) {
            if (explicit_s != null or hasIgnoredLimit(response)) return null;
        }
        if (self.mode == .heuristic and hasSettledDate(response, now_s)) return null;
        if (self.mode == .cap and (explicit_s orelse 0) <= self.ttl_s) return null;
        const directive = if (origin.has(.s_maxage)) "s-maxage" else "max-age";
        const ttl_s = self.ttlFor(response, explicit_s, now_s);
        const value = try format(scratch, directive, ttl_s, &origin, &origin);
        return if (self.mode == .cap) try scratch.concat(&.{ value, ", ", any_cookie }) else value;
    }

    /// Return the rule's TTL, or less for a file that may still be being written. Such a file can
    /// still be cached for `explicit_s`, which the origin allows.
    fn ttlFor(self: *const Rule, response: Headers, explicit_s: ?u32, now_s: i64) u64 {
        if (!isRecentlyModifiedFile(response, now_s)) return self.ttl_s;
        return @min(self.ttl_s, @max(writing_ttl_s, explicit_s orelse 0));
    }
};

/// Whether a response is a file, other than a page, that was modified within `writing_window_s`.
///
/// Support for ranges identifies a file. Many applications send the current time as Last-Modified
/// of a generated response, which would never get the rule's TTL.
fn isRecentlyModifiedFile(response: Headers, now_s: i64) bool {
    if (!content_type.acceptsRanges(response)) return false;
    if (content_type.isHtml(response.first("content-type") orelse "")) return false;
    const modified_s = response.singleDate("last-modified", now_s) orelse return false;
    const date_s = response.singleDate("date", now_s) orelse now_s;
    // The clock of a network file system may be slightly ahead of the web server's.
    return @abs(date_s - modified_s) < writing_window_s;
}

/// Whether a response has a Last-Modified, and is not a file that may still be being written. The
/// heuristic lifetime of such a file would be 0, so all viewers of a live segment would wait.
fn hasSettledDate(response: Headers, now_s: i64) bool {
    if (response.singleDate("last-modified", now_s) == null) return false;
    return !isRecentlyModifiedFile(response, now_s);
}

/// Whether a response limits its lifetime in a way that a CDN would ignore: with Pragma, in a
/// malformed Cache-Control, or in one that a targeted header without a lifetime replaces.
fn hasIgnoredLimit(response: Headers) bool {
    const directives = response.first("cache-control") orelse "";
    return response.hasMember("pragma", "no-cache") or
        std.ascii.findIgnoreCase(directives, "max-age") != null;
}

/// Whether a response says `max-age=0` in the terms of HTTP/1.0. With Pragma, it says `no-cache`.
fn hasOnlyPastExpires(response: Headers, directives: *const Directives, now_s: i64) bool {
    if (response.has("cache-control") or response.hasMember("pragma", "no-cache")) return false;
    return freshness.explicitLifetimeS(response, directives, now_s) == 0;
}

/// Return the first TTL rule that applies to a response. Only a `cap` applies to a page with a CSP
/// nonce.
pub fn find(
    scratch: *Scratch,
    decision: *const Decision,
    path: []const u8,
    status: u16,
    response: Headers,
    now_s: i64,
) Scratch.Error!?*const Rule {
    const media_type = response.first("content-type");
    var rules = decision.actions(.ttl, .{ .status = status, .content_type = media_type orelse "" });
    while (rules.next()) |rule| {
        if (!try rule.acceptsCacheControl(scratch, response, now_s)) continue;
        if (rule.mode == .cap) return rule;
        if (content_security.hasNonce(response)) continue;
        if (rule.checks_content_type and try content_type.isDeceptive(scratch, path, media_type)) {
            continue;
        }
        return rule;
    }
    return null;
}

/// Mark the lifetime in `edited` as set by a header rule, which then counts like an `override`
/// rule: a response that the origin's `original` headers make private or uncacheable stays so.
pub fn markEdited(
    scratch: *Scratch,
    original: Headers,
    edited: Headers,
    now_s: i64,
) Scratch.Error!Headers {
    const origin = try cache_control.ofResponse(scratch, original, cache_control.default_targets);
    if (forbidsSharing(&origin)) {
        return edited.replace(scratch, .{ .name = rule_header, .value = "no-store" });
    }
    const effective = try cache_control.ofResponse(
        scratch,
        edited,
        [_][]const u8{rule_header} ++ cache_control.default_targets,
    );
    const ttl_s = freshness.explicitLifetimeS(edited, &effective, now_s) orelse return edited;
    return edited.replace(scratch, .{
        .name = rule_header,
        .value = try format(scratch, "max-age", ttl_s, &origin, &effective),
    });
}

/// Whether an origin has said that a shared cache must not store its response.
pub fn forbidsSharing(directives: *const Directives) bool {
    return (directives.has(.no_store) and !directives.has(.must_understand)) or
        directives.isUnqualified(.private);
}

/// Format a lifetime, the restrictions of `origin` and the stale windows of `windows` as a
/// structured dictionary (RFC 9213 section 2.1).
fn format(
    scratch: *Scratch,
    directive: []const u8,
    ttl_s: u64,
    origin: *const Directives,
    windows: *const Directives,
) Scratch.Error![]const u8 {
    var members: std.ArrayList([]const u8) = .empty;
    try scratch.append(&members, try scratch.print("{s}={d}", .{ directive, ttl_s }));
    inline for (.{
        .{ .public, "public" },
        .{ .must_revalidate, "must-revalidate" },
        .{ .proxy_revalidate, "proxy-revalidate" },
        .{ .must_understand, "must-understand" },
    }) |flag| {
        if (origin.has(flag[0])) try scratch.append(&members, flag[1]);
    }
    inline for (.{
        .{ origin.no_cache_names.items, "no-cache" },
        .{ origin.private_names.items, "private" },
    }) |list| {
        const names = (try http_headers.NameSet.init(scratch, &.{list[0]})).names;
        if (names.len > 0) {
            const joined_names = try scratch.join(", ", names);
            try scratch.append(
                &members,
                try scratch.concat(&.{ list[1], "=\"", joined_names, "\"" }),
            );
        }
    }
    inline for (.{
        .{ .stale_while_revalidate, "stale-while-revalidate" },
        .{ .stale_if_error, "stale-if-error" },
    }) |window| {
        const window_s = windows.seconds(window[0]) orelse 0;
        if (window_s > 0) {
            try scratch.append(&members, try scratch.print(window[1] ++ "={d}", .{window_s}));
        }
    }
    return scratch.join(", ", members.items);
}
