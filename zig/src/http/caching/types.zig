//! The inputs of the caching rules, and the reason codes of their decisions.

const std = @import("std");
const cache_control = @import("cache_control.zig");
const Headers = @import("../headers.zig").Headers;
const SiteOptions = @import("../../site_options.zig").SiteOptions;

/// A site's choices where RFC 9111 leaves them open: its settings, and the values that
/// neuro/edge/sites/site_policy_builder.py derives from them.
pub const Policy = struct {
    options: SiteOptions,
    /// Whether responses with Set-Cookie are stored.
    stores_set_cookie: bool = false,
    /// Whether to store responses with a validator but no TTL, so that revalidation saves a
    /// transfer.
    stores_for_validation: bool = true,
    /// s-maxage implies proxy-revalidate (RFC 9111 section 5.2.2.10). If this is false,
    /// stale-while-revalidate and stale-if-error override it, as in some hosted CDNs.
    s_maxage_forbids_stale: bool = true,
    /// Lowercase request headers that select a variant of every URL.
    selecting_names: []const []const u8 = &.{},
    /// Lowercase names in Vary that `selecting_names` or another site rule replaces.
    handled_vary: []const []const u8 = &.{},
    /// Lowercase request headers that select a variant for XHR, JSON and prefetch requests.
    implicit_vary_names: []const []const u8 = &.{},
    /// Lowercase targeted headers (RFC 9213), in order of precedence.
    targets: []const []const u8 = cache_control.default_targets,

    /// Whether the site trusts its origin wherever a standard or common practice allows it; see
    /// docs/development/decisions/0050-profiles.md.
    pub fn isPermissive(self: *const Policy) bool {
        return self.options.cache.profile == .permissive;
    }
};

/// Limits the effect of a wrong heuristic lifetime to 1 hour.
pub const heuristic_lifetime_s_max = 3600;

/// What has exempted a request from a bypass rule: a pattern such as `/static/*`, or one such as
/// `*.css`. The origin may not treat that path as a static file.
pub const Exemption = enum { none, path, extension };

pub const Request = struct {
    /// The target URI in absolute form, as in the cache key.
    uri: []const u8,
    /// The headers as the origin receives them, since it selects a response by those.
    headers: Headers,
    /// Whether a cookie or a message signature may identify a user
    /// (rules/origin/request_rules.zig).
    has_session_cookie: bool = false,
    /// Whether this is an XHR, JSON or prefetch request (rules/implicit_vary.zig).
    has_implicit_vary: bool = false,
    /// How often the URI is requested, or 0 if unknown. It refines a heuristic lifetime.
    requests_per_s: f64 = 0,
    exemption: Exemption = .none,

    /// Whether the request has credentials or a session cookie.
    pub fn isPersonal(self: Request) bool {
        return self.has_session_cookie or self.headers.has("authorization");
    }
};

/// The final response head from an origin, after the site's response rules. Times are Unix seconds.
pub const Response = struct {
    status: u16,
    headers: Headers,
    /// Null if it is not known in advance.
    body_length: ?u64 = null,
    request_time_s: i64,
    response_time_s: i64,
};

/// The rule that decided. With hyphens for underscores, these are the codes in Cache-Status and the
/// access log. neuro/features/explain/reason_codes.py has the explanation and source of each.
pub const Reason = enum {
    // A response may be stored.
    ttl_rule,
    public,
    s_maxage,
    max_age,
    expires,
    status,

    // A response must not be stored.
    method,
    status_not_final,
    partial_content,
    not_modified,
    status_never_stored,
    must_understand,
    no_store,
    csp_nonce,
    private,
    request_no_store,
    authorization,
    set_cookie,
    vary_star,
    no_explicit_freshness,

    // Storing a response is allowed, but would be useless or unsafe.
    live_stream,
    range_malformed,
    content_type,
    too_large,
    no_freshness_no_validator,
    cookie_without_freshness,
    vary_names,
    vary_values,

    // A 304 does or does not identify the stored response.
    etag,
    etag_mismatch,
    last_modified,
    last_modified_mismatch,
    sole_candidate,

    // A request bypasses the cache, besides `method`.
    request_body,
    origin_precondition,

    // A stored response is served or revalidated.
    fresh,
    max_stale,
    stale_while_revalidate,
    stale,
    request_no_cache,
    request_max_age,
    request_min_fresh,

    // The origin has failed.
    origin_failed,
    must_revalidate,
    stale_if_error,
    disconnected,
    origin_timeout,

    // A lookup forwards the request, or serves a response for a reason outside RFC 9111.
    uri_miss,
    vary_miss,
    bypass,
    rule,
    upgrade,
    purge_lag,
    site_changed,
    range_past_end,
    partial,
    no_slices,
    prefetched,
    soft_purged,
    stale_by_budget,
    stale_checked,
    file_removed,

    // A fetch does not store its response, or stores it in a special way.
    unkeyed_header,
    client_headers,
    unpublished,
    copy_refused,
    personal_form,
    unreadable_page,
    consent_cookie,
    client_precondition,
    head,
    head_miss,
    head_mismatch,
    incomplete,
    too_many_fills,
    slab_full,
    not_admitted,
    /// The response is a peer's. fetch/report.zig appends the node ID.
    peer,

    // The node responds itself, usually to reject the request.
    speculation_rules,
    peer_redirect,
    prefetch_declined,
    image_preload,
    only_if_cached,
    rate_limited,
    tunnels_full,
    headers_too_large,
    loop,
    site_unavailable,
    auth_denied,
    auth_unavailable,

    // The rest are error codes, which keep their underscores as in neuro/errors.py.
    upstream_error,
    upstream_busy,
    upstream_open,
    upstream_protocol,
    upstream_unreachable,
    upstream_timeout,
    upstream_closed,
    upstream_bucket,
    request_body_broken,
    origin_error,
    background_fetch_rejected,

    pub fn parse(text: []const u8) ?Reason {
        for (std.enums.values(Reason)) |reason| {
            if (std.mem.eql(u8, reason.code(), text)) return reason;
        }
        return null;
    }

    /// Return the code as clients and operators see it.
    pub fn code(self: Reason) []const u8 {
        @setEvalBranchQuota(20_000);
        if (@backingInt(self) >= @backingInt(Reason.upstream_error)) return @tagName(self);
        switch (self) {
            inline else => |reason| return comptime name: {
                var text = @tagName(reason)[0..].*;
                std.mem.replaceScalar(u8, &text, '_', '-');
                const final = text;
                break :name &final;
            },
        }
    }
};

/// Whether something is allowed, with the rule that decided.
pub const Decision = struct {
    is_allowed: bool,
    reason: Reason,

    pub fn allow(reason: Reason) Decision {
        return .{ .is_allowed = true, .reason = reason };
    }

    pub fn deny(reason: Reason) Decision {
        return .{ .is_allowed = false, .reason = reason };
    }
};
