//! The HTTP caching rules. Start here: `evaluate` decides what to do with a response from an
//! origin, and `evaluateUpdate` applies a 304. reuse.zig decides whether a stored response serves a
//! request.
//!
//! | Question                                     | File                             |
//! |----------------------------------------------|----------------------------------|
//! | Which directives are in effect?              | cache_control.zig                |
//! | May the response be stored?                  | storability.zig                  |
//! | How old is it, and how long is it fresh?     | freshness.zig                    |
//! | Which clients may share it?                  | sharing.zig                      |
//! | Which requests select it?                    | vary.zig                         |
//! | Do preconditions match? Which bytes to send? | validation.zig, range.zig        |
//! | What removes it from the cache?              | invalidation.zig, tags.zig       |
//!
//! Every function in this directory is pure: it does no I/O, reads no clock, and uses no memory but
//! the caller's `Scratch`. Headers are untrusted, so no input may cause a panic
//! (zig/test/caching_test.zig). Python calls the same functions through interface/functions.zig.

const std = @import("std");
const cache_control = @import("cache_control.zig");
const content_type = @import("content_type.zig");
const freshness = @import("freshness.zig");
const hop_by_hop = @import("../hop_by_hop.zig");
const http_headers = @import("../headers.zig");
const range = @import("range.zig");
const sharing = @import("sharing.zig");
const classification = @import("../classification.zig");
const storability = @import("storability.zig");
const tags = @import("tags.zig");
const types = @import("types.zig");
const validation = @import("validation.zig");
const vary = @import("vary.zig");
const Decision = types.Decision;
const Directives = cache_control.Directives;
const Headers = http_headers.Headers;
const Policy = types.Policy;
const Request = types.Request;
const Response = types.Response;
const Scratch = @import("../scratch.zig").Scratch;

/// Everything that is stored with the body of a response.
pub const Entry = struct {
    headers: Headers,
    freshness: freshness.Freshness,
    audience: sharing.Audience,
    /// The rule that set the lifetime, such as "max-age in cache-control". This text is persisted.
    provenance: []const u8,
    vary_names: vary.Names,
    /// Kept apart from `headers`, which are sent to clients.
    surrogate_control: []const u8,
    tags: []const []const u8,
    groups: []const []const u8,
};

pub const Outcome = union(enum) {
    /// Forward the response without storing it.
    pass: types.Reason,
    store: struct { reason: types.Reason, entry: Entry },
};

/// Decide whether to store the response to a GET, and how.
pub fn evaluate(
    scratch: *Scratch,
    request: Request,
    response: Response,
    policy: *const Policy,
) Scratch.Error!Outcome {
    const directives = try cache_control.ofResponse(scratch, response.headers, policy.targets);
    const decision = try decideStorability(scratch, request, response, &directives, policy);
    if (!decision.is_allowed) return .{ .pass = decision.reason };
    const entry = try makeEntry(scratch, request, response, &directives, policy);
    if (try findObstacle(scratch, request, response, &entry, policy)) |reason| {
        return .{ .pass = reason };
    }
    if (findPersonalReason(request, &entry, decision)) |reason| return .{ .pass = reason };
    return .{ .store = .{ .reason = decision.reason, .entry = entry } };
}

/// The parts of a stored response that an update builds on.
pub const Stored = struct {
    status: u16,
    headers: Headers,
    surrogate_control: []const u8,
    tags: []const []const u8,
};

pub const Update = struct {
    /// Whether the response may stay in the cache. It serves the current request in either case.
    storability: Decision,
    entry: Entry,
};

/// Update a stored response from a 304, or from a 200 to HEAD (RFC 9111 sections 3.2, 4.3.4 and
/// 4.3.5). The caller has checked `validation.mayUpdate` or `validation.matchesHead`.
pub fn evaluateUpdate(
    scratch: *Scratch,
    request: Request,
    stored: Stored,
    update: Response,
    policy: *const Policy,
) Scratch.Error!Update {
    const received = try freshness.withDate(scratch, update.headers, update.response_time_s);
    var merged = try validation.merge(scratch, stored.headers, received, policy.targets);
    // Many origins omit Vary from a 304, so names are added and never removed.
    merged = try vary.add(
        scratch,
        merged,
        try http_headers.collect(scratch, received.members("vary")),
    );

    // Restore what is stored apart from the headers, unless the update replaces it.
    var more: std.ArrayList(http_headers.Header) = .empty;
    if (stored.surrogate_control.len > 0 and !merged.has(cache_control.surrogate_control)) {
        try scratch.append(&more, .{
            .name = cache_control.surrogate_control,
            .value = stored.surrogate_control,
        });
    }
    if (!merged.has(tags.surrogate_key) and !merged.has(tags.cache_tag)) {
        try scratch.append(&more, .{
            .name = tags.surrogate_key,
            .value = try scratch.join(" ", stored.tags),
        });
    }
    for (received.lines) |line| {
        if (line.is("age")) try scratch.append(&more, line);
    }

    var response = update;
    response.status = stored.status;
    response.headers = try merged.extend(scratch, more.items);
    const directives = try cache_control.ofResponse(scratch, response.headers, policy.targets);
    var decision = try decideStorability(scratch, request, response, &directives, policy);
    const entry = try makeEntry(scratch, request, response, &directives, policy);
    // A 304 for a logged-in user does not show that other clients still have access.
    if (decision.is_allowed) {
        if (findPersonalReason(request, &entry, decision)) |reason| decision = .deny(reason);
    }
    return .{ .storability = decision, .entry = entry };
}

/// Return why a storable response may belong to the user who requested it, or null if it is shared.
fn findPersonalReason(request: Request, entry: *const Entry, decision: Decision) ?types.Reason {
    const lifetime = lifetimeOf(entry.provenance, entry.freshness);
    if (request.has_session_cookie and !sharing.mayStoreWithSession(lifetime)) {
        return .cookie_without_freshness;
    }
    if (!request.headers.has("authorization")) return null;
    const is_public = decision.reason == .public;
    return if (sharing.mayStoreAuthorized(lifetime, is_public)) null else .authorization;
}

/// Whether a response that is not stored reports the state of its URL, so that it supersedes a
/// stored one.
///
/// A server error does not, and neither does a response that the client has provoked. `is_forced`
/// says that the client's directives caused the fetch; an error may then come from a firewall that
/// rejects that client.
pub fn describesResource(status: u16, is_forced: bool) bool {
    if (is_forced and status >= 400) return status == 404 or status == 410;
    return status < 500 and
        status != 405 and
        status != 414 and
        !classification.isClientSpecific(status);
}

fn decideStorability(
    scratch: *Scratch,
    request: Request,
    response: Response,
    directives: *const Directives,
    policy: *const Policy,
) Scratch.Error!Decision {
    const lifetime_s =
        freshness.explicitLifetimeS(response.headers, directives, response.response_time_s);
    const decision = storability.decide(.{
        .has_authorization = request.headers.has("authorization"),
        .has_request_no_store = policy.options.cache.request_directives and
            (try cache_control.ofRequest(scratch, request.headers)).has(.no_store),
        .stores_set_cookie = policy.stores_set_cookie,
        .stores_bad_request = policy.isPermissive(),
        .has_lifetime = (lifetime_s orelse 0) > 0,
    }, response.status, response.headers, directives);
    if (decision.is_allowed and response.headers.has(cache_control.rule_header)) {
        return .allow(.ttl_rule);
    }
    return decision;
}

/// Return why a storable response is not worth storing, or null if it is.
fn findObstacle(
    scratch: *Scratch,
    request: Request,
    response: Response,
    entry: *const Entry,
    policy: *const Policy,
) Scratch.Error!?types.Reason {
    const headers = response.headers;
    if (content_type.isLiveStream(headers)) return .live_stream;
    if (response.status == 200) {
        if (range.ContentRange.parse(headers.first("content-range") orelse "")) |part| {
            if (part.isIncomplete(response.body_length)) return .range_malformed;
        }
    }
    if (try hasUnsafeType(scratch, request, headers, policy)) return .content_type;
    if ((response.body_length orelse 0) > policy.options.cache.object_bytes_max) return .too_large;

    const window_s = @max(
        entry.freshness.stale_while_revalidate_s,
        entry.freshness.stale_if_error_s,
    );
    if (entry.freshness.expiresS() + window_s > response.response_time_s) return null;
    // The response is already stale, so it can only save a transfer after a revalidation.
    const validators = validation.Validators.of(entry.headers, response.response_time_s);
    if (!policy.stores_for_validation or !validators.allowRevalidation()) {
        return .no_freshness_no_validator;
    }
    return null;
}

/// Whether the response may be a user's page under the name of a static file. Its lifetime proves
/// nothing, because web servers set lifetimes by file extension and by directory.
fn hasUnsafeType(
    scratch: *Scratch,
    request: Request,
    response: Headers,
    policy: *const Policy,
) Scratch.Error!bool {
    const media_type = response.first("content-type");
    const is_personal_page = request.isPersonal() and content_type.mayBePage(media_type);
    if (request.exemption != .none and is_personal_page) return true;
    if (request.exemption == .extension) {
        return !try content_type.confirmsExtension(scratch, request.uri, media_type);
    }
    if (!request.isPersonal() and !policy.options.cache.check_content_type) return false;
    return content_type.isDeceptive(scratch, request.uri, media_type);
}

/// Generated for every response from the cache.
const regenerated = http_headers.staticNames(&.{ "age", "cache-status", "content-length" });
/// Addressed to this cache, and never sent to clients.
const internal = http_headers.staticNames(&.{
    cache_control.surrogate_control,
    cache_control.rule_header,
    cache_control.grace_header,
    tags.surrogate_key,
    tags.cache_tag,
});

fn makeEntry(
    scratch: *Scratch,
    request: Request,
    response: Response,
    directives: *const Directives,
    policy: *const Policy,
) Scratch.Error!Entry {
    const headers = response.headers;
    const computed = try freshness.compute(scratch, request, response, directives, policy);
    const provenance = try describeProvenance(scratch, computed.source, directives, headers);
    // RFC 9111 section 3.1.
    const end_to_end = try hop_by_hop.remove(scratch, headers);
    const kept = try end_to_end.without(scratch, .{
        hop_by_hop.proxy_authentication,
        try directives.unstorableNames(scratch),
        regenerated,
        internal,
    });
    return .{
        .headers = try freshness.withDate(scratch, kept, response.response_time_s),
        .freshness = computed,
        .audience = .{
            .allows_authorized = directives.allowsAuthorized(),
            .allows_any_cookie = sharing.allowsAnyCookie(headers, lifetimeOf(provenance, computed)),
        },
        .provenance = provenance,
        .vary_names = try vary.selectingNames(scratch, headers, request.has_implicit_vary, policy),
        .surrogate_control = try headers.combined(scratch, cache_control.surrogate_control) orelse
            "",
        .tags = try tags.parseTags(scratch, headers),
        .groups = try tags.parseGroups(scratch, headers, "cache-groups"),
    };
}

fn lifetimeOf(provenance: []const u8, computed: freshness.Freshness) sharing.Lifetime {
    const window_s = @max(computed.stale_while_revalidate_s, computed.stale_if_error_s);
    const is_positive = computed.lifetime_s > 0;
    return .{
        .provenance = provenance,
        .is_explicit = computed.is_explicit,
        .is_positive = is_positive,
        .is_only_for_outages = computed.may_serve_stale and !is_positive and window_s == 0,
    };
}

fn describeProvenance(
    scratch: *Scratch,
    source: freshness.Source,
    directives: *const Directives,
    headers: Headers,
) Scratch.Error![]const u8 {
    const rule: []const u8 = switch (source) {
        .s_maxage => try scratch.concat(&.{ "s-maxage in ", directives.source }),
        .max_age => try scratch.concat(&.{ "max-age in ", directives.source }),
        .no_cache => try scratch.concat(&.{ "no-cache in ", directives.source }),
        .heuristic_by_requests => "heuristic by requests",
        .none, .expires, .heuristic, .default => @tagName(source),
    };
    const rule_directives = headers.first(cache_control.rule_header) orelse "";
    const is_for_all = std.mem.indexOf(u8, rule_directives, sharing.any_cookie_directive) != null;
    if (is_for_all) return try scratch.concat(&.{ rule, ", ", sharing.any_cookie_directive });
    return rule;
}
