//! Keeps a client's headers out of the responses that a site rule shares.
//!
//! Such a response must come from a *reduced* request, which lacks the client headers
//! (rules/origin/anonymity.zig). Any other response must come from the *complete* request. Only the
//! response shows which case applies, so the node guesses, and corrects a wrong guess with a second
//! request:
//!
//! | Request  | A rule shares the response              | No rule shares it            |
//! |----------|-----------------------------------------|------------------------------|
//! | complete | It is passed, and refetched for storage | It is used                   |
//! | reduced  | It is stored                            | The complete request follows |
//!
//! Discarding a response could use up a one-time link. A request is therefore reduced only if there
//! is evidence that its response is shared; see `isExpectedToBeShared`.

const std = @import("std");
const anonymity = @import("../../rules/origin/anonymity.zig");
const background = @import("../background.zig");
const cache_lock = @import("../../shared/cache_lock.zig");
const evaluation = @import("../../http/caching/evaluation.zig");
const http_headers = @import("../../http/headers.zig");
const origin_request = @import("../origin_request.zig");
const report = @import("../report.zig");
const request_headers = @import("../forwarding/request_headers.zig");
const shared_urls = @import("../../shared/shared_urls.zig");
const Error = @import("../state/error.zig").Error;
const Headers = http_headers.Headers;
const Input = @import("../state/input.zig").Input;
const Miss = @import("../miss.zig").Miss;
const Names = @import("../../http/caching/vary.zig").Names;
const Reason = @import("../../http/caching/types.zig").Reason;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// A shorter word is too easy to guess for a one-time link. The last group of a UUID has 12 digits.
const token_bytes_min = 12;
const if_range = http_headers.staticNames(&.{"if-range"});

// ---------------------------------------------------------------- the request

/// Return the headers for the origin, complete or reduced. `planned` lack the ignored cookies.
pub fn chooseHeaders(miss: *Miss, scratch: *Scratch, planned: Headers) Error!Headers {
    const input = &miss.input;
    const state = &miss.reduction;
    state.request = .{};
    if (!input.request.may_share_by_rule or !hasClientHeaders(miss)) return planned;

    var message = input.request.message;
    message.headers = planned;
    if (miss.slices.range != null) {
        // slices.zig adds the client's If-Range to the cache's own range.
        const condition = try input.request.message.headers.only(scratch, .{if_range});
        message.headers = try planned.extend(scratch, condition.lines);
    }
    const site, const decision = .{ input.snapshot.site, input.snapshot.decision };
    const names = try anonymity.listClientHeaders(scratch, site, decision, message);
    const has_ignored_cookies = input.request.all_cookies.len > 0;
    if (names.len == 0 and !has_ignored_cookies) return planned;

    var removed: std.ArrayList([]const u8) = .empty;
    var kept: std.ArrayList([]const u8) = .empty;
    for (names) |name| {
        const is_kept = request_headers.client_conditionals.has(name) or
            http_headers.indexOf(state.marker_names orelse &.{}, name) != null;
        try scratch.append(if (is_kept) &kept else &removed, name);
    }
    if (mayReduce(miss, removed.items) and try isExpectedToBeShared(miss, scratch)) {
        state.request = .{
            .is_reduced = removed.items.len > 0 or has_ignored_cookies,
            .removed = try input.keepAll(removed.items),
            .sent = try input.keepAll(kept.items),
        };
        return anonymity.reduce(scratch, planned, removed.items);
    }
    state.request.sent = try input.keepAll(names);
    state.request.has_ignored_cookies = has_ignored_cookies;
    if (!has_ignored_cookies) return planned;
    return planned.replace(scratch, .{ .name = "Cookie", .value = input.request.all_cookies });
}

/// Whether a request derives from a client's. Python's do not, and a peer has reduced its own.
fn hasClientHeaders(miss: *const Miss) bool {
    if (miss.input.is_background) return miss.background.result_event == null;
    return !(miss.input.isForPeer() and miss.input.isAnonymous());
}

/// Whether the request is a plain GET of an anonymous client, which may lose these headers.
fn mayReduce(miss: *const Miss, removed: Names) bool {
    const request = &miss.input.request;
    // background.zig has already removed what does not select the variant.
    if (miss.input.is_background) return false;
    if (miss.reduction.is_repeated or !miss.cache.may_collapse) return false;
    if (request.message.isPersonal()) return false;
    // An unknown header may hold credentials.
    return !haveCommonName(removed, request.unkeyed);
}

/// Whether the URL, a rule for its path, or the other URLs in its directory suggest that a rule
/// shares its response.
fn isExpectedToBeShared(miss: *const Miss, scratch: *Scratch) Scratch.Error!bool {
    if (miss.slices.transfer != null) return true;
    const table = &miss.loop().shared.shared_urls;
    const key = try makeKey(&miss.input, scratch);
    return switch (table.find(key)) {
        .shared => true,
        .shared_in_variants => miss.reduction.marker_names != null,
        .not_shared => false,
        .unknown => table.isDirectoryShared(key) or
            (anonymity.isSharedByPath(miss.input.snapshot.decision) and !hasQuery(&miss.input)),
    };
}

fn hasQuery(input: *const Input) bool {
    return std.mem.indexOfScalar(u8, input.primaryKey(), '?') != null;
}

/// Return the key of a URL. Only files that a rule names and plain page views have a directory.
/// Digits do not count, so that `/2024/05/a/` and `/2025/11/b/` have the same one.
fn makeKey(input: *const Input, scratch: *Scratch) Scratch.Error!shared_urls.Key {
    var key = shared_urls.Key{ .url = input.event.event.hash[0], .directory = null };
    const url = std.mem.sliceTo(input.primaryKey(), '?');
    const authority_start = (std.mem.indexOf(u8, url, "://") orelse return key) + "://".len;
    const path_start = std.mem.indexOfScalarPos(u8, url, authority_start, '/') orelse return key;
    const path = std.mem.trimEnd(u8, url[path_start..], "/");
    const is_file = anonymity.isSharedByPath(input.snapshot.decision);
    if (!is_file and !isPlainPageView(input, path)) return key;

    var name = std.ArrayList(u8).initBuffer(try scratch.alloc(u8, url.len + "files ".len));
    name.appendSliceAssumeCapacity(if (is_file) "files " else "pages ");
    name.appendSliceAssumeCapacity(url[0..path_start]);
    for (path[0 .. std.mem.lastIndexOfScalar(u8, path, '/') orelse 0]) |byte| {
        if (!std.ascii.isDigit(byte)) name.appendAssumeCapacity(byte);
    }
    key.directory = input.loop().slab.hashKey(name.items).lo;
    return key;
}

/// Whether a request comes from no script, and has no place for the token of a one-time link. The
/// error pages for invalid tokens may well be cacheable.
fn isPlainPageView(input: *const Input, path: []const u8) bool {
    const request = input.request.message;
    const destination = request.headers.first("sec-fetch-dest") orelse "";
    if (request.has_implicit_vary or std.mem.eql(u8, destination, "empty")) return false;
    if (hasQuery(input)) return false;
    var words = std.mem.tokenizeAny(u8, path, "/-_.%");
    while (words.next()) |word| {
        if (word.len < token_bytes_min) continue;
        for (word[1..]) |byte| {
            if (!std.ascii.isLower(byte)) return false;
        }
    }
    return true;
}

// ---------------------------------------------------------------- the response

/// What the caching rules would store for a response.
pub const Candidate = struct {
    /// Null if the response is not cacheable.
    entry: ?*const evaluation.Entry,
    permission: anonymity.Permission,
    /// Whether `entry` results only if a rule overrides `private`, which this request precludes.
    needs_anonymous_address: bool = false,

    /// Whether the response is meant to be served to other clients. If not, the cache would keep it
    /// only to revalidate it, and for outages.
    fn isForOthers(self: Candidate) bool {
        const freshness = (self.entry orelse return false).freshness;
        return self.permission == .by_rule or
            freshness.lifetime_s > 0 or
            freshness.stale_while_revalidate_s > 0 or
            freshness.stale_if_error_s > 0;
    }
};

pub const Action = enum {
    /// Store or pass the response as the caching rules say.
    proceed,
    /// Discard the response, and call `repeat`.
    repeat,
    /// Serve the response to this client only. Another fetch stores the copy for the others.
    withhold,
    /// Treat the response as uncacheable.
    reject,
};

/// Decide whether a response matches the way its request was sent, and record what it shows about
/// its URL. If it must be withheld, start the fetch of the copy for other clients.
pub fn review(miss: *Miss, scratch: *Scratch, candidate: Candidate) Error!Action {
    if (!miss.input.request.may_share_by_rule) return .proceed;
    if (miss.cache.store_rejection == .client_headers) return .withhold;
    const table = &miss.loop().shared.shared_urls;
    const key = try makeKey(&miss.input, scratch);
    const kind = try classify(&miss.input, scratch, candidate);

    if (miss.reduction.request.is_reduced and needsCompleteRequest(miss, candidate)) {
        table.record(key, if (kind == .shared) .not_shared else kind);
        if (!isOverloaded(miss.fetch.?.reading.head.status)) return .repeat;
    }
    if (!candidate.isForOthers()) {
        table.record(key, kind);
        const entry = candidate.entry orelse return .proceed;
        // A later 304 or an outage would hand out a response that was never declared public.
        const is_unsafe = entry.freshness.may_serve_stale or mayDependOnClient(miss, candidate);
        return if (is_unsafe) .reject else .proceed;
    }
    if (!mayDependOnClient(miss, candidate)) {
        table.record(key, kind);
        return .proceed;
    }
    // An origin that has rejected a reduced request must first accept the refetch.
    if (table.find(key) == .unknown) table.record(key, kind);
    miss.cache.store_rejection = .client_headers;
    if (!miss.input.is_background) startRefetch(miss, candidate);
    return .withhold;
}

/// Whether a second request would only add to the load of an origin.
fn isOverloaded(status: u16) bool {
    return status == 429 or status > 500;
}

fn classify(input: *const Input, scratch: *Scratch, candidate: Candidate) Error!shared_urls.Kind {
    if (!candidate.isForOthers() or candidate.permission == .by_origin) return .not_shared;
    if (input.request.has_anonymous_address or candidate.needs_anonymous_address) {
        if (anonymity.mayOverridePrivate(input.snapshot.decision)) return .not_shared;
    }
    const selecting = try http_headers.NameSet.init(scratch, &.{
        input.snapshot.site.key.selecting_names,
        input.snapshot.settings.policy.implicit_vary_names,
        &.{ "accept", "accept-encoding", "cookie", "origin" },
    });
    const has_variants = !http_headers.containsAll(selecting.names, candidate.entry.?.vary_names);
    return if (has_variants) .shared_in_variants else .shared;
}

/// Whether the response to a reduced request is not the one that all clients get for this request.
fn needsCompleteRequest(miss: *const Miss, candidate: Candidate) bool {
    return !candidate.isForOthers() or
        candidate.needs_anonymous_address or
        haveCommonName(miss.reduction.request.removed, candidate.entry.?.vary_names);
}

/// Whether the request for a cacheable response has said more, or less, than its key.
fn mayDependOnClient(miss: *const Miss, candidate: Candidate) bool {
    if (candidate.needs_anonymous_address) return true;
    const request, const vary_names = .{ miss.reduction.request, candidate.entry.?.vary_names };
    if (haveCommonName(request.removed, vary_names)) return true;
    if (candidate.permission == .by_origin) return false;
    return request.has_ignored_cookies or !http_headers.containsAll(vary_names, request.sent);
}

fn haveCommonName(names: Names, others: Names) bool {
    for (names) |name| {
        if (http_headers.indexOf(others, name) != null) return true;
    }
    return false;
}

/// Fetch the URL again for storage. The requests that wait for this miss then wait for that fetch.
fn startRefetch(miss: *Miss, candidate: Candidate) void {
    const locks = &miss.loop().shared.cache_locks;
    if (locks.uncacheableForMs(refetchKeyOf(miss), miss.loop().now_ms) > 0) return;
    const refetch = background.start(miss, .fill) orelse return;
    refetch.background.refetch = .{
        .status = miss.fetch.?.reading.head.status,
        .vary_names = refetch.input.keepAll(candidate.entry.?.vary_names) catch &.{},
        .keeps_address = !candidate.needs_anonymous_address,
    };
    miss.cache.passLock(&refetch.cache);
}

/// Record that the response to a refetch is not stored. If the origin is the cause, as with a
/// firewall, requests for the URL neither collapse nor cause a refetch during a hit-for-miss.
pub fn recordRejectedRefetch(miss: *Miss, reason: Reason) void {
    const is_cache_busy = miss.cache.store_rejection != null and reason != .client_headers;
    if (is_cache_busy or isOverloaded(miss.fetch.?.reading.head.status)) return;
    const locks = &miss.loop().shared.cache_locks;
    locks.rememberUncacheable(miss.cache.key, miss.loop().now_ms);
    locks.rememberUncacheable(refetchKeyOf(miss), miss.loop().now_ms);
    miss.releaseLock(.fetch_separately);
}

fn refetchKeyOf(miss: *const Miss) cache_lock.Key {
    return .{ .url = miss.cache.key.url, .collapse = ~miss.cache.key.url };
}

/// Discard the response to a reduced request, and send the complete one.
pub fn repeat(miss: *Miss, scratch: *Scratch) Error!void {
    report.endAttempt(miss);
    miss.reduction.is_repeated = true;
    miss.slices.forgetResponse();
    miss.slices.setLock(null);
    miss.endFetch();
    if (miss.hasClient()) try origin_request.send(miss, scratch) else miss.finish();
}
