//! Decides whether a stored response may serve a request without the origin (RFC 9111 section 4,
//! RFC 5861). The caller has already matched the key, the variant (vary.zig) and the audience
//! (sharing.zig).

const std = @import("std");
const cache_control = @import("cache_control.zig");
const classification = @import("../classification.zig");
const types = @import("types.zig");
const Decision = types.Decision;
const Directives = cache_control.Directives;
const Headers = @import("../headers.zig").Headers;
const Scratch = @import("../scratch.zig").Scratch;

/// The freshness of a stored response. Times are Unix seconds.
pub const Stored = struct {
    born_s: i64,
    expires_s: i64,
    stale_while_revalidate_s: u32,
    stale_if_error_s: u32,
    /// Whether it has unqualified `no-cache`.
    must_validate: bool,
    may_serve_stale: bool,
    /// As in `evaluation.Entry`.
    provenance: []const u8,
};

/// Return why a request cannot use the cache at all, or null if it can.
pub fn findBypassReason(method: []const u8, headers: Headers, has_body: bool) ?types.Reason {
    if (!classification.isCacheable(method)) return .method;
    // A body could change the response without being in the cache key.
    if (has_body) return .request_body;
    // Only the origin can evaluate these (section 4.3.2).
    if (headers.has("if-match") or headers.has("if-unmodified-since")) return .origin_precondition;
    return null;
}

/// Decide whether to serve a stored response without waiting for a revalidation. With the reason
/// `stale_while_revalidate`, the caller must start one in the background.
pub fn decide(
    scratch: *Scratch,
    request: Headers,
    stored: Stored,
    now_s: i64,
    policy: *const types.Policy,
) Scratch.Error!Decision {
    const directives = try cache_control.ofRequest(scratch, request);
    const age_s = @max(0, now_s - stored.born_s);
    const stale_s = now_s - stored.expires_s;

    if (cache_control.demandsRefresh(request)) return .deny(.request_no_cache);
    // Section 5.2.1. A client can always force revalidation of a heuristic lifetime, which apt and
    // a browser's reload rely on.
    const is_heuristic = isHeuristic(stored.provenance);
    const max_age_s = directives.seconds(.max_age);
    if (policy.options.cache.request_directives or is_heuristic) {
        if (directives.has(.no_cache)) return .deny(.request_no_cache);
        if (max_age_s != null and age_s > max_age_s.?) return .deny(.request_max_age);
    }
    if (policy.options.cache.request_directives) {
        if (directives.seconds(.min_fresh)) |min_fresh_s| {
            if (-stale_s < min_fresh_s) return .deny(.request_min_fresh);
        }
    }
    if (is_heuristic and max_age_s == 0) return .deny(.request_max_age);

    if (stale_s < 0 and !stored.must_validate) return .allow(.fresh);
    if (!stored.may_serve_stale) return .deny(.stale);
    if (policy.options.cache.request_directives and acceptsStale(&directives, stale_s)) {
        return .allow(.max_stale);
    }
    if (stale_s < stored.stale_while_revalidate_s) return .allow(.stale_while_revalidate);
    return .deny(.stale);
}

pub fn isHeuristic(provenance: []const u8) bool {
    return std.mem.startsWith(u8, provenance, "heuristic");
}

/// Section 5.2.1.2: without an argument, `max-stale` accepts any staleness.
fn acceptsStale(directives: *const Directives, stale_s: i64) bool {
    return directives.bare.contains(.max_stale) or
        stale_s <= directives.seconds(.max_stale) orelse return false;
}

/// Decide whether to serve a stored response after the origin has failed. `status` is the origin's
/// error, or null if it did not respond.
///
/// Serving stale requires `stale-if-error`, or an origin that is unreachable, directly or behind
/// its own gateway. A denial for `must_revalidate` must become a 504 (sections 4.2.4, 4.3.3 and
/// 5.2.2.2).
pub fn decideOnFailure(
    stored: Stored,
    status: ?u16,
    now_s: i64,
    policy: *const types.Policy,
) Decision {
    if (!stored.may_serve_stale) {
        return .deny(if (status == null) .must_revalidate else .origin_failed);
    }
    const stale_s = now_s - stored.expires_s;
    if (status == null and stale_s < 0) return .allow(.origin_failed);
    if ((status == null or classification.isServerFailure(status.?)) and
        stale_s < stored.stale_if_error_s)
    {
        return .allow(.stale_if_error);
    }
    if ((status == null or classification.isGatewayFailure(status.?)) and
        stale_s < policy.options.cache.stale_when_disconnected_s)
    {
        return .allow(.disconnected);
    }
    return .deny(.origin_failed);
}
