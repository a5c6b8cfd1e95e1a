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
const Scratch = @import("../../http/scratch.zig").Scratch;

const if_range = http_headers.staticNames(&.{"if-range"});

// ---------------------------------------------------------------- the request

/// Return the headers for the origin, complete or reduced. `planned` lack the ignored cookies.
pub fn chooseHeaders(miss: *Miss, scratch: *Scratch, planned: Headers) Error!Headers {
    const input = &miss.input;
    const state = &miss.reduction;
    state.request = .{};
    if (!input.request.may_share_by_rule or input.isOwnRequest()) return planned;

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

/// Whether the request is a plain GET of an anonymous client, which may lose these headers.
fn mayReduce(miss: *const Miss, removed: Names) bool {
    const request = &miss.input.request;
    if (miss.reduction.is_repeated or !miss.cache.may_collapse) return false;
    if (request.message.isPersonal()) return false;
    // An unknown header may hold credentials.
    return !haveCommonName(removed, request.unkeyed);
}

/// Whether the URL, a rule for its path, or the other URLs in its directory suggest that a rule
/// shares its response.
fn isExpectedToBeShared(miss: *const Miss, scratch: *Scratch) Scratch.Error!bool {
    // The cache requests its own ranges of a file, and repeats the client's if that fails.
    const is_for_slices = miss.slices.range != null or miss.slices.transfer != null;
    const table = &miss.loop().shared.shared_urls;
    const key = try makeKey(&miss.input, scratch);
    return switch (table.find(key)) {
        .shared => true,
        .shared_in_variants => miss.reduction.marker_names != null,
        .not_shared => false,
        .unknown => is_for_slices or
            anonymity.isSharedByPath(miss.input.snapshot.decision) or
            table.isDirectoryShared(key),
    };
}

/// Return the key of a URL. It has a directory only if the request may be a page view without a
/// query. Digits do not count, so that `/2024/05/a/` and `/2025/11/b/` have the same directory.
fn makeKey(input: *const Input, scratch: *Scratch) Scratch.Error!shared_urls.Key {
    var key = shared_urls.Key{ .url = input.event.event.hash[0], .directory = null };
    const url = input.primaryKey();
    const destination = input.request.message.headers.first("sec-fetch-dest") orelse "";
    const is_script = std.mem.eql(u8, destination, "empty");
    if (is_script or std.mem.indexOfAny(u8, url, "?#") != null) return key;

    const authority_start = (std.mem.indexOf(u8, url, "://") orelse return key) + "://".len;
    const path_start = std.mem.indexOfScalarPos(u8, url, authority_start, '/') orelse return key;
    const path = std.mem.trimEnd(u8, url[path_start..], "/");
    var name = std.ArrayList(u8).initBuffer(try scratch.alloc(u8, url.len + 1));
    // No URL starts with a space.
    name.appendAssumeCapacity(' ');
    name.appendSliceAssumeCapacity(url[0..path_start]);
    for (path[0 .. std.mem.lastIndexOfScalar(u8, path, '/') orelse 0]) |byte| {
        if (!std.ascii.isDigit(byte)) name.appendAssumeCapacity(byte);
    }
    key.directory = input.loop().slab.hashKey(name.items).lo;
    return key;
}

// ---------------------------------------------------------------- the response

/// What the caching rules would store for a response.
pub const Candidate = struct {
    /// Null if the response is not cacheable.
    entry: ?*const evaluation.Entry,
    is_declared_public: bool,
    /// Whether `entry` results only if a rule overrides `private`, which this request precludes.
    needs_anonymous_address: bool = false,
};

pub const Action = enum {
    /// Store or pass the response as the caching rules say.
    proceed,
    /// Discard the response, and call `repeat`.
    repeat,
    /// Serve the response to this client only.
    withhold,
};

/// Decide whether a response matches the way its request was sent, and record what it shows about
/// its URL. If it must be withheld, start the fetch of the copy for other clients.
pub fn review(miss: *Miss, scratch: *Scratch, candidate: Candidate) Error!Action {
    if (!miss.input.request.may_share_by_rule) return .proceed;
    if (miss.cache.store_rejection == .client_headers) return .withhold;
    const sent = miss.reduction.request;
    const table = &miss.loop().shared.shared_urls;
    const key = try makeKey(&miss.input, scratch);
    const kind = try classify(&miss.input, scratch, candidate);

    if (sent.is_reduced and needsCompleteRequest(miss, candidate)) {
        table.record(key, if (kind == .shared) .not_shared else kind);
        // A second request would add to the load of an origin that is failing.
        const status = miss.fetch.?.reading.head.status;
        if (status < 500 and status != 429) return .repeat;
    }
    if (!mayDependOnClient(miss, candidate)) {
        table.record(key, kind);
        return .proceed;
    }
    // An origin that has rejected a reduced request must first accept the refetch.
    if (table.find(key) == .unknown) table.record(key, kind);
    miss.cache.store_rejection = .client_headers;
    if (isReusable(candidate.entry)) startRefetch(miss, candidate);
    return .withhold;
}

fn classify(input: *const Input, scratch: *Scratch, candidate: Candidate) Error!shared_urls.Kind {
    if (!isReusable(candidate.entry) or candidate.is_declared_public) return .not_shared;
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
    return !isReusable(candidate.entry) or
        candidate.needs_anonymous_address or
        haveCommonName(miss.reduction.request.removed, candidate.entry.?.vary_names);
}

/// Whether other clients would get a cacheable response although its request has said more than
/// its key.
fn mayDependOnClient(miss: *const Miss, candidate: Candidate) bool {
    const entry = candidate.entry orelse return false;
    if (candidate.needs_anonymous_address) return true;
    const sent = miss.reduction.request;
    // The variant would be stored under headers that the origin did not get.
    if (haveCommonName(sent.removed, entry.vary_names)) return true;
    if (sent.has_ignored_cookies and entry.headers.hasMember("vary", "cookie")) return true;
    if (candidate.is_declared_public or !isReusable(entry)) return false;
    return sent.has_ignored_cookies or !http_headers.containsAll(entry.vary_names, sent.sent);
}

/// Whether a response could be served again without the origin's confirmation.
fn isReusable(entry: ?*const evaluation.Entry) bool {
    const freshness = (entry orelse return false).freshness;
    return freshness.lifetime_s > 0 or
        freshness.stale_while_revalidate_s > 0 or
        freshness.stale_if_error_s > 0;
}

fn haveCommonName(names: Names, others: Names) bool {
    for (names) |name| {
        if (http_headers.indexOf(others, name) != null) return true;
    }
    return false;
}

/// Fetch the URL again for storage. The requests that wait for this miss then wait for that fetch.
fn startRefetch(miss: *Miss, candidate: Candidate) void {
    const refetch = background.start(miss, .fill) orelse return;
    refetch.background.refetch = .{
        .status = miss.fetch.?.reading.head.status,
        .vary_names = refetch.input.keepAll(candidate.entry.?.vary_names) catch &.{},
        .keeps_address = !candidate.needs_anonymous_address,
    };
    miss.cache.passLock(&refetch.cache);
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
