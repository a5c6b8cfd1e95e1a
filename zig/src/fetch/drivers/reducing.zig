//! Keeps one visitor's cookies and headers from affecting a response that a site rule makes
//! cacheable for all clients.
//!
//! A site rule can make a page cacheable although its origin sends no caching headers. Such a page
//! may depend on any header of the request, such as Accept-Language, without saying so in Vary. The
//! copy for all clients must therefore come from a *reduced* request, which lacks the client's
//! headers (rules/origin/anonymity.zig). Any other response must come from the *complete* request.
//!
//! Only a response shows which case applies to a URL, so the first request is complete. If its
//! response is cacheable only by a rule, only that client gets it. The node remembers the URL
//! (shared/shared_urls.zig), and reduces the next client's request. This is like
//! `proxy_cache_min_uses 2` in nginx.
//!
//! | Request  | The response needs a rule     | It needs none | It is not cacheable          |
//! |----------|-------------------------------|---------------|------------------------------|
//! | complete | Pass it, and remember the URL | Store it      | Pass it                      |
//! | reduced  | Store it                      | Store it      | Send the complete request    |
//!
//! The node repeats a client's request only after a reduced one: if the response cannot be shared,
//! or if its Vary lists a header that was removed. A repeated request could run an action twice,
//! such as a link that unsubscribes. The node therefore repeats requests only for URLs that it
//! knows to be public; see `Evidence` in state/reduction.zig. publishing.zig has the further
//! conditions of the recipes' rules.
//!
//! Background requests are reduced too, because they borrow the headers of visitors to select a
//! variant.

const std = @import("std");
const anonymity = @import("../../rules/origin/anonymity.zig");
const background = @import("../background.zig");
const cache_entry = @import("../storing/cache_entry.zig");
const content_type = @import("../../http/caching/content_type.zig");
const evaluation = @import("../../http/caching/evaluation.zig");
const hints = @import("../learning/hints.zig");
const http_headers = @import("../../http/headers.zig");
const origin_request = @import("../origin_request.zig");
const publishing = @import("publishing.zig");
const report = @import("../report.zig");
const request_headers = @import("../forwarding/request_headers.zig");
const request_rules = @import("../../rules/origin/request_rules.zig");
const shared_urls = @import("../../shared/shared_urls.zig");
const Address = @import("../../net/remote_address.zig").Address;
const Error = @import("../state/error.zig").Error;
const Evidence = @import("../state/reduction.zig").Evidence;
const Headers = http_headers.Headers;
const Input = @import("../state/input.zig").Input;
const Miss = @import("../miss.zig").Miss;
const Names = @import("../../http/caching/vary.zig").Names;
const Policy = @import("../../http/caching/types.zig").Policy;
const Lines = @import("../../http/response_parser.zig").Lines;
const Reason = @import("../../http/caching/types.zig").Reason;
const Scratch = @import("../../http/scratch.zig").Scratch;

const if_range = http_headers.staticNames(&.{"if-range"});
const user_agent = http_headers.staticNames(&.{"user-agent"});

// ---------------------------------------------------------------- the request

/// Return the headers for an origin request. If a site rule is expected to make the response
/// cacheable, the visitor's own cookies and headers are removed, so that all clients can share it.
/// Otherwise, the request stays complete. `planned` has the headers of the complete request,
/// without the cookies that the site ignores.
pub fn chooseHeaders(miss: *Miss, scratch: *Scratch, planned: Headers) Error!Headers {
    const input = &miss.input;
    miss.reduction.request = .{};
    input.request.has_anonymous_address = input.hasNodeAddress();
    if (!input.request.may_share_by_rule) return planned;

    const site, const url = .{ input.snapshot.site, input.primaryKey() };
    try learnFromStoredCopy(miss, scratch);
    const names = try listClientHeaders(miss, scratch, planned);
    const kept, const removed = try splitClientHeaders(input, scratch, names);
    const evidence = try findEvidence(miss, scratch);
    if (evidence == .none or !try mayReduce(miss, scratch, removed)) {
        const cookies = input.request.all_cookies;
        miss.reduction.request.sent = try input.keepAll(names);
        miss.reduction.request.has_ignored_cookies = cookies.len > 0;
        miss.reduction.request.has_tracking_query = keepsTrackingQuery(miss);
        // With the client's address, no response is shared by such a rule anyway.
        const complete = if (anonymity.needsPseudonym(input.snapshot.decision))
            planned
        else
            try anonymity.addNeutralHeaders(scratch, site, url, planned);
        if (cookies.len == 0) return complete;
        return complete.replace(scratch, .{ .name = "Cookie", .value = cookies });
    }

    // A form field may depend on the address, so the second rendering of a page has another one.
    const is_second = miss.reduction.first_fields != null;
    const hides_address = anonymity.needsPseudonym(input.snapshot.decision) and
        (is_second or !input.hasNodeAddress());
    const client = clientOf(input) +% @intFromBool(is_second);
    const pseudonym = if (hides_address)
        try input.keep(try anonymity.choosePseudonym(scratch, client))
    else
        null;
    if (hides_address) input.request.has_anonymous_address = true;
    miss.reduction.request = .{
        .is_reduced = removed.len > 0 or input.request.all_cookies.len > 0 or hides_address,
        .evidence = evidence,
        .removed = try input.keepAll(removed),
        .sent = try input.keepAll(kept),
        .pseudonym = pseudonym,
    };
    var reduced = try anonymity.reduce(scratch, site, url, planned, removed);
    reduced = try anonymity.addNeutralHeaders(scratch, site, url, reduced);
    return anonymity.replaceAddress(scratch, reduced, pseudonym orelse return reduced);
}

/// Whether a complete request keeps the tracking parameters that its cache key lacks. An
/// uncacheable response may depend on one, such as the recipient of a newsletter who unsubscribes.
fn keepsTrackingQuery(miss: *const Miss) bool {
    const input = &miss.input;
    if (!input.snapshot.site.origin.removes_only_tracking) return false;
    if (input.isAnonymous() or input.is_image) return false;
    const is_revalidation = miss.cache.stale != null and miss.cache.reason != .consent_cookie;
    if (is_revalidation or miss.slices.transfer != null) return false;
    return tableOf(input).find(urlOf(input)) != .cacheable and
        !std.mem.eql(u8, input.snapshot.request.target, publishing.targetOf(input));
}

fn listClientHeaders(miss: *const Miss, scratch: *Scratch, planned: Headers) Scratch.Error!Names {
    const input = &miss.input;
    var message = input.request.message;
    message.headers = planned;
    if (miss.slices.range != null) {
        // slices.zig adds the client's If-Range to the cache's own range.
        const condition = try input.request.message.headers.only(scratch, .{if_range});
        message.headers = try planned.extend(scratch, condition.lines);
    }
    if (input.isAnonymous() and anonymity.isOwnAgent(planned.first("user-agent") orelse "")) {
        message.headers = try message.headers.without(scratch, .{user_agent});
    }
    const site, const decision = .{ input.snapshot.site, input.snapshot.decision };
    return anonymity.listClientHeaders(scratch, site, decision, message);
}

/// Split the names of a client's headers into those that stay in a request for a shared copy, and
/// those that are removed from it. Conditional headers stay, and so do those that the URL's
/// responses are known to list in Vary.
fn splitClientHeaders(input: *const Input, scratch: *Scratch, names: Names) Error![2]Names {
    var kept: std.ArrayList([]const u8) = .empty;
    var removed: std.ArrayList([]const u8) = .empty;
    for (names) |name| {
        const is_kept = request_headers.client_conditionals.has(name) or
            tableOf(input).variesBy(keyOf(input), name);
        try scratch.append(if (is_kept) &kept else &removed, name);
    }
    return .{ kept.items, removed.items };
}

/// If the node does not remember whether a site rule makes this URL cacheable, learn that from the
/// metadata of its cached response. The node's table of such URLs is empty after a restart, and
/// lacks the copies that came from peers.
fn learnFromStoredCopy(miss: *const Miss, scratch: *Scratch) Scratch.Error!void {
    const input = &miss.input;
    const transfer = miss.slices.transfer;
    const copy = miss.cache.stale orelse (transfer orelse return).file.manifest;
    if (tableOf(input).find(urlOf(input)) != .unknown) return;
    const meta = try cache_entry.readMetadata(scratch, copy);
    if (!std.mem.eql(u8, meta.rules_digest, input.snapshot.settings.rules_digest)) return;
    tableOf(input).record(urlOf(input), if (meta.is_shared_by_rule) .shared else .not_shared);
    for (meta.vary_names) |name| tableOf(input).recordVary(keyOf(input), name, true);
}

fn findEvidence(miss: *const Miss, scratch: *Scratch) Scratch.Error!Evidence {
    const input = &miss.input;
    const table = tableOf(input);
    if (input.isAnonymous()) return .no_client;
    if (miss.slices.transfer) |transfer| {
        const meta = try cache_entry.readMetadata(scratch, transfer.file.manifest);
        return if (meta.is_shared_by_rule) .public_url else .none;
    }
    if (miss.reduction.needs_complete_request or publishing.needsOwnPage(miss)) return .none;
    switch (table.find(urlOf(input))) {
        .not_shared, .cacheable => return .none,
        .shared => {
            const is_rejected =
                table.isRejected(urlOf(input), clientOf(input), input.loop().now_ms);
            return if (is_rejected) .none else .public_url;
        },
        .unknown => return if (publishing.isListed(input)) .public_url else .none,
    }
}

/// Whether the origin request may be sent without the client headers in `removed`. A client's
/// request must be a plain GET, and none of these headers may be unknown to the node, because
/// removing such a header could change the meaning of the request.
fn mayReduce(miss: *const Miss, scratch: *Scratch, removed: Names) Scratch.Error!bool {
    const input = &miss.input;
    if (input.isAnonymous() or miss.slices.transfer != null) return true;
    return miss.cache.may_collapse and !try hasUnknownHeader(input, scratch, removed);
}

/// Whether one of these request headers is unknown to the node and not in the cache key. Such a
/// header may hold credentials, or select a part of a page.
fn hasUnknownHeader(input: *const Input, scratch: *Scratch, names: Names) Scratch.Error!bool {
    const site, const decision = .{ input.snapshot.site, input.snapshot.decision };
    const unknown = try request_rules.findUnknown(scratch, site, decision, input.request);
    return haveCommonName(names, unknown);
}

fn tableOf(input: *const Input) *shared_urls.SharedUrls {
    return &input.loop().shared.shared_urls;
}

fn urlOf(input: *const Input) u64 {
    return input.event.event.hash[0];
}

fn clientOf(input: *const Input) u64 {
    const event = &input.event.event;
    const address = Address{ .family = event.client_family, .bytes = event.client_address };
    return address.hash(input.loop().slab);
}

fn keyOf(input: *const Input) shared_urls.Key {
    return .{ .url = urlOf(input), .site_id = input.owner() };
}

// ---------------------------------------------------------------- the response

/// How a response would be cached if the visitor's headers in its request did not matter. `review`
/// decides from this whether the response may really be shared.
pub const Candidate = struct {
    /// The headers and the TTL with which the response would be stored, or null if it is not
    /// cacheable.
    entry: ?*const evaluation.Entry,
    basis: anonymity.Basis,
    policy: *const Policy,
    /// Whether the response is cacheable only by a site rule that overrides `private`, although the
    /// request revealed the client's address. It must not be stored then, because it may depend on
    /// that address.
    needs_anonymous_address: bool = false,

    /// Whether the cache would serve this response to other clients without revalidating it,
    /// because it has a TTL or a period for serving stale. If not, the cache would keep it only to
    /// revalidate it, and for outages of the origin.
    fn isForOthers(self: Candidate) bool {
        const freshness = (self.entry orelse return false).freshness;
        return self.basis.is_replaced or
            freshness.lifetime_s > 0 or
            freshness.stale_while_revalidate_s > 0 or
            freshness.stale_if_error_s > 0;
    }

    /// Whether the origin's own headers make the response cacheable for at least as long as the
    /// site's rules do, so that sharing it does not depend on a rule.
    fn isCacheableAnyway(self: Candidate) bool {
        const freshness = (self.entry orelse return false).freshness;
        const own_lifetime_s = self.basis.findOwnLifetimeS(self.policy);
        const is_heuristic =
            freshness.source == .heuristic or freshness.source == .heuristic_by_requests;
        return own_lifetime_s > 0 and (freshness.lifetime_s <= own_lifetime_s or is_heuristic);
    }

    fn needsRule(self: Candidate) bool {
        return self.isForOthers() and !self.isCacheableAnyway();
    }

    fn classify(self: Candidate) shared_urls.Kind {
        if (self.needsRule()) return .shared;
        return if (self.isCacheableAnyway()) .cacheable else .not_shared;
    }

    fn varyNames(self: Candidate) Names {
        return (self.entry orelse return &.{}).vary_names;
    }
};

pub const Action = enum {
    /// Store the response or pass it through, as the ordinary HTTP caching rules say.
    proceed,
    /// Store the response, and record in its metadata that only a site rule has made it cacheable.
    share_by_rule,
    /// Store a static file with the TTL that it would have without site rules, which may be 0,
    /// because its request had a visitor's headers. The next request revalidates it without such
    /// headers, and a 304 then gives it the rule's TTL. This way, the origin need not send a large
    /// file twice.
    store_without_rule,
    /// Serve the response to this client only, because it may depend on the client's headers. The
    /// next request is sent without such headers, and stores the copy for all clients.
    withhold,
    /// Serve the response to this client only, because it may depend on the client's headers. These
    /// headers could not be removed from the next such request either, so the key becomes a
    /// hit-for-miss.
    withhold_always,
    /// Treat the response as uncacheable, because its rule applies only to published URLs.
    unpublished,
    /// Treat the response as uncacheable, because it was never declared public and could otherwise
    /// reach other clients after a later 304 or during an outage.
    reject,
    /// Discard the response, and send the request again with the client headers that the origin
    /// needs; see `repeat`.
    repeat,
};

/// Decide whether a response may be shared, given which of the visitor's headers the origin has
/// seen. If only a site rule makes it cacheable, it must not depend on any header that its Vary
/// does not list. The table at the top of this file has the cases.
///
/// This also records whether the URL needs a rule, for its next request. Calling it again for the
/// same response changes nothing.
pub fn review(miss: *Miss, scratch: *Scratch, candidate: Candidate) Error!Action {
    if (!miss.input.request.may_share_by_rule) return .proceed;
    const request = miss.reduction.request;
    if (candidate.needsRule() and candidate.basis.needs_publication and
        !try publishing.isPublished(miss, scratch))
    {
        tableOf(&miss.input).record(urlOf(&miss.input), .unknown);
        return .unpublished;
    }
    record(miss, candidate);
    if (mustRepeat(miss, candidate)) {
        miss.reduction.needs_complete_request = !candidate.isForOthers();
        const status = miss.fetch.?.reading.head.status;
        miss.reduction.was_rejected = !candidate.isForOthers() and status != 429 and status < 500;
        return .repeat;
    }
    const entry = candidate.entry orelse return .proceed;
    if (request.has_tracking_query) return if (candidate.isForOthers()) .withhold else .reject;
    const lacks_header = haveCommonName(request.removed, entry.vary_names);
    if (candidate.isCacheableAnyway() and !lacks_header) return .proceed;

    const depends_on_client = lacks_header or
        (candidate.basis.is_published_only and !miss.input.request.has_anonymous_address) or
        candidate.needs_anonymous_address or
        request.has_ignored_cookies or
        !http_headers.containsAll(entry.vary_names, request.sent);
    if (candidate.isForOthers() and !depends_on_client) return .share_by_rule;
    if (candidate.basis.is_file and !lacks_header) return .store_without_rule;
    if (!candidate.isForOthers()) {
        // A later 304 or an outage would hand out a response that was never declared public.
        return if (depends_on_client or entry.freshness.may_serve_stale) .reject else .proceed;
    }
    return if (try mayReduceNext(miss, scratch)) .withhold else .withhold_always;
}

fn record(miss: *const Miss, candidate: Candidate) void {
    const input = &miss.input;
    const table = tableOf(input);
    const request = miss.reduction.request;
    // An origin may reject background requests, and serve those of clients.
    const is_error = miss.fetch.?.reading.head.status >= 400;
    if (input.isAnonymous() and is_error and candidate.entry == null) return;
    // The shared copy stays if the origin treats one client differently.
    if (miss.cache.reason == .consent_cookie) return;
    const key = keyOf(input);
    table.record(key.url, candidate.classify());
    if (miss.reduction.was_rejected and candidate.needsRule()) {
        table.recordRejection(urlOf(input), clientOf(input), .copy_refused, input.loop().now_ms);
    }
    if (candidate.entry == null) return;
    for (candidate.varyNames()) |name| table.recordVary(key, name, true);
    for (request.sent) |name| {
        const is_listed = http_headers.indexOf(candidate.varyNames(), name) != null;
        if (!is_listed) table.recordVary(key, name, false);
    }
}

/// Whether to discard a response and send the request again, because the origin needed a client
/// header that was removed to make the response shareable. This is false if a second request could
/// run an action twice.
fn mustRepeat(miss: *const Miss, candidate: Candidate) bool {
    const request = miss.reduction.request;
    if (miss.reduction.is_repeated) return false;
    const lacks_header = haveCommonName(request.removed, candidate.varyNames());
    return switch (request.evidence) {
        .none => false,
        .public_url => request.is_reduced and
            (lacks_header or (!candidate.isForOthers() and !mustDeliver(miss))),
        .no_client => candidate.isForOthers() and
            (lacks_header or !http_headers.containsAll(candidate.varyNames(), request.sent)),
    };
}

/// Whether an uncacheable response must go to the client, although its request was sent without the
/// client's own headers.
///
/// Such a response normally makes the node repeat the request with all headers. With Retry-After,
/// however, the origin is overloaded and does not want another request, unless it limits only a
/// pseudonym, which other clients share. Content other than a page or a stream may be a one-time
/// download, whose URL has shown a "not ready" page before, and would be lost.
fn mustDeliver(miss: *const Miss) bool {
    const head = &miss.fetch.?.reading.head;
    if (head.status / 100 == 4 and miss.reduction.request.pseudonym != null) return false;
    if (Lines.find(head.lines, "retry-after") != null) return true;
    const media_type = Lines.find(head.lines, "content-type") orelse return false;
    if (content_type.isLiveStreamType(media_type.value)) return false;
    return head.status < 300 and !content_type.mayBePage(media_type.value);
}

/// Whether the next request for this URL can be sent without the visitor's headers, and thus store
/// a copy for all clients. If not, concurrent requests gain nothing by waiting for each other.
fn mayReduceNext(miss: *const Miss, scratch: *Scratch) Error!bool {
    const input = &miss.input;
    if (tableOf(input).isRejected(urlOf(input), null, input.loop().now_ms)) return false;
    _, const removed = try splitClientHeaders(input, scratch, miss.reduction.request.sent);
    return !try hasUnknownHeader(input, scratch, removed);
}

fn haveCommonName(names: Names, others: Names) bool {
    for (names) |name| {
        if (http_headers.indexOf(others, name) != null) return true;
    }
    return false;
}

/// Prepare to send a response to its own client only, because it may depend on that client's
/// headers. After `withhold`, the waiting requests are woken, and one of them fetches the shared
/// copy. After `withhold_always`, the key becomes a hit-for-miss instead.
pub fn withhold(miss: *Miss, action: Action) void {
    const loop = miss.loop();
    miss.cache.store_rejection = .client_headers;
    if (miss.input.isAnonymous()) return;
    if (action == .withhold_always) {
        return loop.shared.cache_locks.rememberUncacheable(miss.cache.key, loop.now_ms);
    }
    const head = &miss.fetch.?.reading.head;
    hints.notifyFirstView(&miss.input, head.status, head.lines);
    // One of the requests that wait for this miss fetches the copy for the others.
    loop.shared.cache_locks.forgetUncacheable(miss.cache.key, loop.now_ms);
    miss.releaseLock(.retry_lookup);
    // All visitors may have consent cookies, so that no client's request would store the copy.
    const has_failed = findRejectionCause(&miss.input) != null;
    if (publishing.needsOwnPage(miss) and !has_failed) _ = background.start(miss, .fill);
}

/// Record that the response to a reduced request could not be shared because of its content. A
/// client must then get the response to its complete request.
pub fn recordRejection(miss: *Miss, cause: shared_urls.RejectionCause) void {
    const input = &miss.input;
    tableOf(input).recordRejection(urlOf(input), clientOf(input), cause, input.loop().now_ms);
    miss.reduction.needs_complete_request = true;
}

fn findRejectionCause(input: *const Input) ?shared_urls.RejectionCause {
    return tableOf(input).findRejectionCause(urlOf(input), input.loop().now_ms);
}

/// Return the reason to report for a response that is not shared although a rule would allow it.
pub fn explainWithholding(miss: *const Miss) Reason {
    const cause = findRejectionCause(&miss.input) orelse
        return if (publishing.needsOwnPage(miss)) .consent_cookie else .client_headers;
    return switch (cause) {
        inline else => |each| @field(Reason, @tagName(each)),
    };
}

/// Whether the response to a request is expected to be for its client alone, although other
/// clients share the URL's page. No request should wait for it then.
pub fn expectsOwnPage(miss: *const Miss) bool {
    const input = &miss.input;
    return publishing.needsOwnPage(miss) and tableOf(input).find(urlOf(input)) == .shared;
}

/// Reduce the TTL of a static file to what it would be without site rules, and remove its periods
/// for serving stale. This is for a file that was fetched with a visitor's headers, and may depend
/// on them; see `store_without_rule`.
pub fn removeRule(entry: *evaluation.Entry, basis: anonymity.Basis, policy: *const Policy) void {
    const freshness = &entry.freshness;
    freshness.lifetime_s = @min(freshness.lifetime_s, basis.findOwnLifetimeS(policy));
    freshness.stale_while_revalidate_s = 0;
    freshness.stale_if_error_s = 0;
    if (basis.unmodified_s != null or freshness.lifetime_s > 0) return;
    // The origin may have generated this file for one client, so an outage must not hand it out.
    entry.provenance = "none";
    freshness.source = .no_cache;
    freshness.may_serve_stale = false;
}

/// Discard the origin's response, and send the request again with the client headers that were
/// removed from it but have turned out to be needed.
pub fn repeat(miss: *Miss, scratch: *Scratch) Error!void {
    miss.reduction.is_repeated = true;
    try resend(miss, scratch);
}

/// Discard the origin's response, and send the request again.
pub fn resend(miss: *Miss, scratch: *Scratch) Error!void {
    report.endAttempt(miss);
    miss.slices.forgetResponse();
    miss.slices.setLock(null);
    miss.endFetch();
    if (!miss.hasClient() and !miss.input.is_background) return miss.finish();
    try origin_request.send(miss, scratch);
}
