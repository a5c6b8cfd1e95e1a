//! Age and freshness lifetime (TTL) of a response, and its windows for being served stale (RFC 9111
//! section 4.2, RFC 5861).
//!
//! `findTerms` selects the rule that sets the lifetime, and `apply` does the arithmetic with the
//! dates of one response. All times are Unix seconds.

const std = @import("std");
const cache_control = @import("cache_control.zig");
const date = @import("../date.zig");
const classification = @import("../classification.zig");
const types = @import("types.zig");
const Directives = cache_control.Directives;
const Headers = @import("../headers.zig").Headers;
const Scratch = @import("../scratch.zig").Scratch;

/// Clocks that differ by more than this are considered unsynchronized, as in Varnish
/// (`clock_skew`).
pub const clock_skew_s_max = 10;

/// The rule that sets a lifetime.
pub const Source = enum {
    none,
    no_cache,
    s_maxage,
    max_age,
    expires,
    heuristic,
    heuristic_by_requests,
    default,
};

/// The part of freshness that does not depend on the dates of a response.
pub const Terms = struct {
    source: Source,
    /// The lifetime, or the upper limit of a heuristic one. Unused with `expires`.
    lifetime_s: u32,
    /// A heuristic lifetime's share of the time since Last-Modified.
    percent: u32 = 0,
    stale_while_revalidate_s: u32 = 0,
    stale_if_error_s: u32 = 0,
    /// Whether the response states a lifetime, even if `no-cache` overrides it.
    is_explicit: bool = false,
    may_serve_stale: bool = true,
};

pub const Freshness = struct {
    source: Source,
    /// When the age was 0. Negative if a response claims to be older than 1970.
    born_s: i64,
    lifetime_s: u32,
    stale_while_revalidate_s: u32,
    stale_if_error_s: u32,
    is_explicit: bool,
    may_serve_stale: bool,

    /// Return the time from which the response is stale.
    pub fn expiresS(self: Freshness) i64 {
        return self.born_s + self.lifetime_s;
    }
};

/// The times of one exchange. A date is null if its header is absent, repeated or invalid.
pub const Timestamps = struct {
    request_time_s: i64,
    response_time_s: i64,
    /// The time of reception replaces a missing Date (RFC 9110 section 6.6.1).
    date_s: i64,
    expires_s: ?i64,
    modified_s: ?i64,
    age_s: u32,

    pub fn of(headers: Headers, request_time_s: i64, response_time_s: i64) Timestamps {
        return .{
            .request_time_s = request_time_s,
            .response_time_s = response_time_s,
            .date_s = headers.singleDate("date", response_time_s) orelse response_time_s,
            .expires_s = headers.singleDate("expires", response_time_s),
            .modified_s = headers.singleDate("last-modified", response_time_s),
            .age_s = parseAge(headers),
        };
    }

    /// Return the age on arrival: Age plus the duration of the exchange (RFC 9111 section 4.2.3).
    ///
    /// Date counts only if it is slightly older than that. If it is much older, the origin's clock
    /// is wrong, and trusting it would make every response stale.
    fn initialAgeS(self: Timestamps) u32 {
        const apparent_s = self.response_time_s - self.date_s;
        const corrected_s = self.age_s +
            @as(i64, @max(0, self.response_time_s - self.request_time_s));
        const age_s = if (apparent_s > corrected_s + clock_skew_s_max)
            corrected_s
        else
            @max(apparent_s, corrected_s);
        return clampSeconds(age_s);
    }

    /// An invalid Expires means that the response has already expired (RFC 9111 section 5.3).
    fn untilExpiryS(self: Timestamps) u32 {
        return clampSeconds((self.expires_s orelse return 0) - self.date_s);
    }

    pub fn unmodifiedS(self: Timestamps) u64 {
        return @max(0, self.date_s - (self.modified_s orelse return 0));
    }
};

fn clampSeconds(seconds: i64) u32 {
    return std.math.lossyCast(u32, seconds);
}

/// Return the first member of Age, or 0 if it is absent or invalid (RFC 9111 section 5.1).
pub fn parseAge(headers: Headers) u32 {
    var members = headers.members("age");
    return cache_control.parseDeltaSeconds(members.next() orelse return 0) orelse 0;
}

/// Replace a missing or invalid Date with the time of reception (RFC 9110 section 6.6.1).
pub fn withDate(scratch: *Scratch, headers: Headers, response_time_s: i64) Scratch.Error!Headers {
    if (headers.singleDate("date", response_time_s) != null) return headers;
    const text = try scratch.alloc(u8, date.imf_length);
    date.formatSigned(text[0..date.imf_length], response_time_s);
    return headers.replace(scratch, .{ .name = "Date", .value = text });
}

/// Compute the freshness of a response that was just received.
pub fn compute(
    scratch: *Scratch,
    request: types.Request,
    response: types.Response,
    directives: *const Directives,
    policy: *const types.Policy,
) Scratch.Error!Freshness {
    const terms = try findTerms(scratch, request, response, directives, policy);
    return apply(
        terms,
        .of(response.headers, response.request_time_s, response.response_time_s),
        request.requests_per_s,
    );
}

/// Select the rule that sets the lifetime, and the stale windows (RFC 9111 sections 4.2 and 5.2.2).
///
/// The first match wins: unqualified `no-cache`, an explicit lifetime, the heuristic, the default
/// TTL.
pub fn findTerms(
    scratch: *Scratch,
    request: types.Request,
    response: types.Response,
    directives: *const Directives,
    policy: *const types.Policy,
) Scratch.Error!Terms {
    const explicit = findExplicit(response.headers, directives);
    const default_ttl_s = if (response.status >= 400)
        policy.options.cache.negative_ttl_s
    else
        policy.options.cache.default_ttl_s;
    const heuristic_percent = policy.options.cache.heuristic_percent;
    var terms: Terms = if (directives.isUnqualified(.no_cache))
        .{ .source = .no_cache, .lifetime_s = 0 }
    else if (explicit) |stated|
        stated
    else if (heuristic_percent > 0 and hasHeuristicBasis(response, directives))
        .{
            .source = .heuristic,
            .lifetime_s = types.heuristic_lifetime_s_max,
            .percent = heuristic_percent,
        }
    else if (default_ttl_s > 0 and classification.isHeuristicallyCacheable(response.status))
        .{ .source = .default, .lifetime_s = default_ttl_s }
    else
        .{ .source = .none, .lifetime_s = 0 };
    terms.is_explicit = explicit != null;

    const grace = try cache_control.parseTargeted(
        scratch,
        response.headers,
        cache_control.grace_header,
    );
    terms.may_serve_stale = mayServeStale(directives, grace orelse .{}, policy);
    if (!terms.may_serve_stale) return terms;
    terms.stale_while_revalidate_s = directives.seconds(.stale_while_revalidate) orelse 0;
    terms.stale_if_error_s = directives.seconds(.stale_if_error) orelse 0;
    if (grace) |rule| {
        // Nothing says that a personal response without a lifetime may be served to other clients.
        const timestamps = Timestamps.of(
            response.headers,
            response.request_time_s,
            response.response_time_s,
        );
        const is_private = request.isPersonal() and lifetimeS(terms, timestamps) == 0;
        terms.stale_while_revalidate_s = if (is_private)
            0
        else
            rule.seconds(.stale_while_revalidate) orelse terms.stale_while_revalidate_s;
        terms.stale_if_error_s = if (is_private)
            0
        else
            rule.seconds(.stale_if_error) orelse terms.stale_if_error_s;
    }
    return terms;
}

/// Return the lifetime that a response states, or null if it states none.
pub fn explicitLifetimeS(
    headers: Headers,
    directives: *const Directives,
    response_time_s: i64,
) ?u32 {
    const explicit = findExplicit(headers, directives) orelse return null;
    return lifetimeS(explicit, .of(headers, response_time_s, response_time_s));
}

/// RFC 9111 section 4.2.1; RFC 9213 section 2.2.
fn findExplicit(headers: Headers, directives: *const Directives) ?Terms {
    if (directives.seconds(.s_maxage)) |seconds| {
        return .{ .source = .s_maxage, .lifetime_s = seconds };
    }
    if (directives.seconds(.max_age)) |seconds| {
        return .{ .source = .max_age, .lifetime_s = seconds };
    }
    if (headers.has("expires") and !directives.isTargeted()) {
        return .{ .source = .expires, .lifetime_s = 0 };
    }
    return null;
}

/// RFC 9111 section 4.2.2. `Pragma: no-cache` has no defined meaning in a response (section 5.4),
/// but an origin that sends it does not expect caching.
fn hasHeuristicBasis(response: types.Response, directives: *const Directives) bool {
    if (response.headers.hasMember("pragma", "no-cache")) return false;
    if (!classification.isHeuristicallyCacheable(response.status) and !directives.has(.public)) {
        return false;
    }
    return response.headers.singleDate("last-modified", response.response_time_s) != null;
}

/// RFC 9111 section 4.2.4. `s-maxage` implies `proxy-revalidate` (section 5.2.2.10), unless a TTL
/// rule of the site sets a stale window.
fn mayServeStale(
    directives: *const Directives,
    grace: Directives,
    policy: *const types.Policy,
) bool {
    if (directives.isUnqualified(.no_cache) or
        directives.has(.must_revalidate) or
        directives.has(.proxy_revalidate))
    {
        return false;
    }
    const has_grace = (grace.seconds(.stale_while_revalidate) orelse 0) > 0 or
        (grace.seconds(.stale_if_error) orelse 0) > 0;
    return !directives.has(.s_maxage) or !policy.s_maxage_forbids_stale or has_grace;
}

/// Compute the lifetime and age of one response (RFC 9111 sections 4.2.1 to 4.2.3).
/// `requests_per_s` is 0 if the request rate is unknown.
pub fn apply(terms: Terms, timestamps: Timestamps, requests_per_s: f64) Freshness {
    var result = Freshness{
        .source = terms.source,
        .born_s = timestamps.response_time_s - timestamps.initialAgeS(),
        .lifetime_s = lifetimeS(terms, timestamps),
        .stale_while_revalidate_s = terms.stale_while_revalidate_s,
        .stale_if_error_s = terms.stale_if_error_s,
        .is_explicit = terms.is_explicit,
        .may_serve_stale = terms.may_serve_stale,
    };
    if (terms.source == .heuristic and requests_per_s > 0 and timestamps.unmodifiedS() > 0) {
        // A lifetime never drops to 0 because of the request rate, or a flood would reach the
        // origin.
        const adapted_s = @min(
            adaptToRate(timestamps.unmodifiedS(), requests_per_s),
            terms.lifetime_s,
        );
        result.lifetime_s = @max(adapted_s, @min(result.lifetime_s, 1));
        result.source = .heuristic_by_requests;
    }
    if (isSlowToGenerate(result, timestamps)) result.born_s = timestamps.response_time_s;
    return result;
}

fn lifetimeS(terms: Terms, timestamps: Timestamps) u32 {
    return switch (terms.source) {
        .expires => timestamps.untilExpiryS(),
        .heuristic => @min(timestamps.unmodifiedS() *| terms.percent / 100, terms.lifetime_s),
        else => terms.lifetime_s,
    };
}

/// Return the heuristic lifetime with the lowest expected cost at this request rate.
///
/// Each lifetime T costs one wait for a revalidation. Content that has been unmodified for a time A
/// changes at a rate of about 1 / A. After a change, requests get the old response for T / 2 on
/// average, and each counts as two waits. 1 / T + rate * T / A is smallest at T = sqrt(A / rate).
/// The result is at most A / 2. RFC 9111 section 4.2.2 leaves the choice open;
/// docs/development/decisions/0291 has measurements.
fn adaptToRate(unmodified_s: u64, requests_per_s: f64) u64 {
    const best_s = @sqrt(@as(f64, @floatFromInt(unmodified_s)) / requests_per_s);
    return @min(std.math.lossyCast(u64, best_s), unmodified_s / 2);
}

/// Whether a response that was generated for this request lost at least half its lifetime on the
/// way. Its age then counts from arrival. Otherwise, the slower an origin got, the less would be
/// cached (docs/development/decisions/0349).
fn isSlowToGenerate(result: Freshness, timestamps: Timestamps) bool {
    if (2 * (timestamps.response_time_s - result.born_s) < result.lifetime_s) return false;
    // Apache dates a response by the arrival of its request, and Date is rounded down.
    return timestamps.age_s == 0 and result.born_s >= timestamps.request_time_s - 1;
}
