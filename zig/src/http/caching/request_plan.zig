//! Decides what to do with a request, given what is stored for it (RFC 9111 section 4).
//!
//! fetch/lookup.zig carries out the plan, and `ctl explain` reports it.

const std = @import("std");
const cache_control = @import("cache_control.zig");
const http_headers = @import("../headers.zig");
const reuse = @import("reuse.zig");
const types = @import("types.zig");
const vary = @import("vary.zig");
const Audience = @import("sharing.zig").Audience;
const Metadata = @import("metadata.zig").Metadata;
const Scratch = @import("../scratch.zig").Scratch;

/// Why a request is forwarded: the `fwd` parameter of RFC 9211 section 2.2.
pub const Forward = enum { method, bypass, @"uri-miss", @"vary-miss", stale, request, partial };

/// The response that the request's key and headers select.
pub const Stored = struct {
    /// The header lines, each ending in CRLF.
    head: []const u8,
    meta: Metadata,
    freshness: reuse.Stored,
    audience: Audience,
    /// Whether this node may have missed a purge of it (slab/revalidation_rounds.zig).
    needs_revalidation: bool,
    /// Whether it predates a change of its site (shared/checked_pages.zig).
    is_outdated: bool,
};

/// A request for which `reuse.findBypassReason` returns null.
pub const Input = struct {
    request: types.Request,
    /// Whether the request is for an optimized image, which Accept selects.
    is_image: bool,
    stored: ?Stored,
    has_marker: bool,
    rules_digest: []const u8,
    now_s: i64,
};

pub const Action = enum {
    serve_fresh,
    serve_stale,
    /// Serve the stale response, and revalidate it in the background.
    serve_and_revalidate,
    /// Revalidate or replace the stored response. It remains the fallback if the origin fails.
    revalidate,
    /// Nothing that is stored is usable for this request.
    fetch,
    /// Respond with 504, because the request has `only-if-cached` (section 5.2.1.7).
    reject,

    pub fn serves(self: Action) bool {
        return self == .serve_fresh or self == .serve_stale or self == .serve_and_revalidate;
    }
};

pub const Plan = struct {
    action: Action,
    forward: Forward = .stale,
    reason: types.Reason,
    /// Whether other requests can expect to use the response to this one.
    may_collapse: bool = true,
};

pub fn decide(
    scratch: *Scratch,
    input: *const Input,
    policy: *const types.Policy,
) Scratch.Error!Plan {
    var plan = try decideReuse(scratch, input, policy);
    plan.may_collapse = !input.request.headers.has("authorization");
    if (plan.action.serves() or !policy.options.cache.request_directives) return plan;
    const directives = try cache_control.ofRequest(scratch, input.request.headers);
    if (directives.has(.only_if_cached)) return .{ .action = .reject, .reason = .only_if_cached };
    if (directives.has(.no_store)) plan.may_collapse = false;
    return plan;
}

fn decideReuse(
    scratch: *Scratch,
    input: *const Input,
    policy: *const types.Policy,
) Scratch.Error!Plan {
    const request = &input.request;
    const stored = if (input.stored) |*found|
        found
    else
        return if (input.has_marker) vary_miss else uri_miss;
    if (!try isFullySelected(scratch, input, stored, policy)) return vary_miss;
    const has_authorization = request.headers.has("authorization");
    if (!stored.audience.includes(has_authorization, request.has_session_cookie)) {
        return .{ .action = .fetch, .forward = .bypass, .reason = .bypass };
    }
    const decision = try reuse.decide(
        scratch,
        request.headers,
        stored.freshness,
        input.now_s,
        policy,
    );
    const reason = decision.reason;
    if (!decision.is_allowed) {
        return .{
            .action = .revalidate,
            .forward = if (decision.reason == .stale) .stale else .request,
            .reason = reason,
        };
    }
    if (stored.needs_revalidation) return .{ .action = .revalidate, .reason = .purge_lag };
    if (stored.is_outdated) return .{ .action = .revalidate, .reason = .site_changed };
    return .{ .reason = reason, .action = switch (decision.reason) {
        .fresh => .serve_fresh,
        .stale_while_revalidate => .serve_and_revalidate,
        else => .serve_stale,
    } };
}

const uri_miss = Plan{ .action = .fetch, .forward = .@"uri-miss", .reason = .uri_miss };
const vary_miss = Plan{ .action = .fetch, .forward = .@"vary-miss", .reason = .vary_miss };

/// Whether the response was stored under all headers that select it now. A reload can add some.
fn isFullySelected(
    scratch: *Scratch,
    input: *const Input,
    stored: *const Stored,
    policy: *const types.Policy,
) Scratch.Error!bool {
    const names = stored.meta.vary_names;
    if (input.is_image and http_headers.indexOf(names, "accept") == null) return false;
    if (std.mem.eql(u8, stored.meta.rules_digest, input.rules_digest)) {
        return http_headers.containsAll(names, policy.selecting_names);
    }
    const selecting_names = try vary.selectingNames(
        scratch,
        try .parse(scratch, stored.head),
        input.request.has_implicit_vary,
        policy,
    );
    return http_headers.containsAll(names, selecting_names);
}

/// Whether a revalidation may be conditional. After the site's rules have changed, a 304 would keep
/// the result of the old rules forever. Sliced objects are too large to fetch again for that
/// reason.
pub fn maySendValidators(meta: *const Metadata, rules_digest: []const u8) bool {
    return meta.slice_bytes != 0 or std.mem.eql(u8, meta.rules_digest, rules_digest);
}
