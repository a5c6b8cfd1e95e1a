//! The engine's side of the staleness budget (neuro/features/learning/stale). With such a budget, a
//! site serves expired responses without waiting for the origin, as long as only a small share of
//! them turns out to be outdated.
//!
//! For each eligible expired response, the engine queries Python. If the budget has a token left,
//! Python charges it, and the engine serves the response and revalidates it in the background.
//! Otherwise, or without a reply, the client waits for the origin as usual. When a fetch ends, the
//! engine reports whether the content had changed. If it had not, Python refunds the token. If the
//! bytes of a page differ, Python gets the old body, and checks whether the difference matters.
//!
//! On a site with background checks, which poll the origin for changed pages,
//! shared/checked_pages.zig decides first. A page that a check has found unchanged is served
//! without a query, and costs no token, if a rule has supplied its TTL.
//!
//! Queries and routine reports are rate limited. That cannot cause too many outdated responses:
//! without a query no expired response is served, and without a report no token is refunded.
//!
//! RFC 9111 section 4.2.4 allows stale responses by configuration.

const std = @import("std");
const cache_control = @import("../../http/caching/cache_control.zig");
const checked_pages = @import("../../shared/checked_pages.zig");
const metadata = @import("../../http/caching/metadata.zig");
const response_parser = @import("../../http/response_parser.zig");
const object_layout = @import("../../arena/object_layout.zig");
const body_disk_reads = @import("../../slab/body_disk_reads.zig");
const sharing = @import("../../http/caching/sharing.zig");
const prefetch_training_flags = @import("../../proxy/prediction/prefetch_training_flags.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const python = @import("../messages/python.zig");
const classification = @import("../../http/classification.zig");
const topics = @import("../messages/topics.zig");
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Headers = @import("../../http/headers.zig").Headers;
const Input = @import("../state/input.zig").Input;
const Object = object_layout.Object;
const Reason = @import("../../http/caching/types.zig").Reason;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Shared = @import("../../shared/shared_state.zig").Shared;
const Slab = @import("../../slab/slab.zig").Slab;
const Finding = topics.Finding;

/// The largest old body of a changed page that is sent to Python, which checks whether the change
/// matters. For a larger page, any difference in the bytes counts as a change.
pub const compared_bytes_max = 1 << 20;
const urgent_period_ms = 2000;

/// How to handle a request that has found an expired response in the cache: make the client wait
/// for a revalidation, query Python for permission to serve the response, or serve it at once.
pub const Action = union(enum) {
    revalidate,
    query,
    /// Serve the expired response, with this reason in Cache-Status, and revalidate it in the
    /// background.
    serve: Reason,
};

pub const State = struct {
    /// Identifies the expired response for which this request has queried Python whether it may be
    /// served. The reply applies only if the next lookup finds the same response.
    queried: ?struct { handle: u64, born_s: u32 } = null,
    /// Python's permission to serve the expired response. It is null if Python has declined or has
    /// not replied, so that the client must wait for the origin.
    reply: ?topics.StalePermission = null,
    /// How many fetches the report about this one stands for, since Python may get only a sample of
    /// them. It is 0 if this fetch is not reported.
    weight: u32 = 0,
    /// Whether the client waits for the origin, although its request and the expired response were
    /// eligible for serving stale.
    has_waited: bool = false,
    is_personal: bool = false,
    has_unkeyed_headers: bool = false,
    previous: ?Previous = null,
    stored_key: ?[]const u8 = null,
};

/// A record of a stored response from just before its revalidation. It is compared with the result
/// to see whether the content has changed.
const Previous = struct {
    /// Whether this response is eligible to be served after its TTL under a staleness budget, the
    /// site's allowance for stale responses. If not, its revalidation is reported to Python only on
    /// sites with background checks.
    is_covered: bool = false,
    is_purged: bool = false,
    status: u16 = 0,
    key: []const u8 = "",
    content_type: []const u8 = "",
    handle: u64 = 0,
    born_s: u32 = 0,
    expires_s: u32 = 0,
    body_bytes: u64 = 0,
    body_crc32c: u32 = 0,
};

// ---------------------------------------------------------------- eligibility

/// The properties of a cached response that decide whether it may be served after its TTL.
pub const Stored = struct {
    status: u16,
    flags: u32,
    born_s: u32,
    expires_s: u32,
    header_lines: []const u8,
    meta: []const u8,

    fn of(object: *const Object) Stored {
        return .{
            .status = object.status(),
            .flags = object.flags(),
            .born_s = object.born(),
            .expires_s = object.expires(),
            .header_lines = object.headers(),
            .meta = object.meta(),
        };
    }
};

/// Whether a cached response is eligible to be served after its TTL under a staleness budget, the
/// site's allowance for stale responses. It must be a complete 200 that had a TTL, is not
/// soft-purged, and was stored under the site rules with the hash `rules_digest`. Its origin must
/// not forbid stale use, for example with `must-revalidate`.
pub fn coversResponse(
    scratch: *Scratch,
    stored: Stored,
    rules_digest: []const u8,
) Scratch.Error!bool {
    if (stored.status != 200 or stored.flags & object_layout.flag_no_direct_hit != 0) return false;
    if (stored.flags & object_layout.flag_soft_purged != 0) return false;
    if (stored.expires_s <= stored.born_s) return false;
    const meta = try metadata.decode(scratch, stored.meta) orelse return false;
    if (!meta.may_serve_stale or !std.mem.eql(u8, meta.rules_digest, rules_digest)) return false;
    // These directives count even if a TTL rule has overridden them.
    var headers = try Headers.parse(scratch, stored.header_lines);
    if (meta.surrogate_control.len > 0) {
        headers = try headers.extend(
            scratch,
            &.{.{ .name = "Surrogate-Control", .value = meta.surrogate_control }},
        );
    }
    const directives = try cache_control.ofResponse(
        scratch,
        headers,
        cache_control.default_targets,
    );
    for ([_]cache_control.Name{
        .must_revalidate,
        .proxy_revalidate,
        .no_cache,
        .no_store,
        .private,
    }) |name| {
        if (directives.has(name)) return false;
    }
    return true;
}

/// Whether a request is eligible to get an expired response: it has no session cookie or
/// credentials, and no cache directives such as those of a reload. Some crawlers send `no-cache`
/// with every request. On a site with background checks, a crawler's directives therefore count
/// only if the site is configured to respect request directives.
fn coversRequest(input: *const Input, scratch: *Scratch) Scratch.Error!bool {
    const request = input.request.message;
    if (request.isPersonal()) return false;
    if ((try cache_control.ofRequest(scratch, request.headers)).is_empty) return true;
    const settings = input.snapshot.settings;
    return settings.has_checks and !settings.policy.options.cache.request_directives and
        prefetch_training_flags.classifyClient(&input.snapshot.request) == .bot;
}

fn coversObject(input: *const Input, scratch: *Scratch, object: *const Object) Scratch.Error!bool {
    return coversResponse(scratch, .of(object), input.snapshot.settings.rules_digest);
}

/// Whether a cached response is eligible to be served after its TTL, as in `coversResponse`, but
/// without requiring that the site's rules are still those under which it was stored.
pub fn coversAsStored(scratch: *Scratch, object: *const Object) Scratch.Error!bool {
    const meta = try metadata.decode(scratch, object.meta()) orelse return false;
    return coversResponse(scratch, .of(object), meta.rules_digest);
}

/// Whether the sender of a request is eligible to get an expired response. Background requests are
/// not, because no client waits for them. A peer that fetches for one of its clients is eligible:
/// this node then owns the key and has the newest copy, so it decides for that client too.
fn coversClient(input: *const Input, scratch: *Scratch) Scratch.Error!bool {
    return !input.isAnonymous() and
        (input.from_peer.operation orelse .fetch) == .fetch and
        try coversRequest(input, scratch);
}

// ---------------------------------------------------------------- serving stale

/// Decide whether a client gets an expired response at once, or waits for its revalidation. After
/// the result `.query`, the caller must query Python, call `recordReply`, and look up the cache
/// again, so that a purge or revalidation in the meantime takes effect.
pub fn decide(
    state: *State,
    input: *const Input,
    cache: *CacheUse,
    scratch: *Scratch,
    object: *Object,
) Scratch.Error!Action {
    const loop = input.loop();
    if (!try isEligible(input, scratch, object)) return .revalidate;
    const handle = loop.slab.handleOf(object);
    if (state.queried) |queried| {
        const is_same = queried.handle == handle and queried.born_s == object.born();
        return if (is_same and state.reply != null) .{ .serve = .stale_by_budget } else .revalidate;
    }
    if (!try canRevalidateInBackground(input, cache, scratch)) return .revalidate;
    if (decideOnChecked(input, object)) |action| return action;
    if (!input.snapshot.settings.has_staleness_budget) return .revalidate;
    const extends_origin_ttl = input.snapshot.settings.origin_ttl_budget != .none;
    if (!extends_origin_ttl and metadata.hasOriginTtl(object.meta())) return .revalidate;
    if (!python.admit(input, &message_budgets.stale_queries)) return .revalidate;
    loop.shared.learned.stale_queries.add(handle);
    state.queried = .{ .handle = handle, .born_s = object.born() };
    return .query;
}

/// Decide whether to serve an expired response, using the results of the site's background checks,
/// which poll the origin for changed pages. Returns null if these results allow no decision. The
/// site's staleness budget, its general allowance for stale responses, then decides.
fn decideOnChecked(input: *const Input, object: *Object) ?Action {
    if (!input.snapshot.settings.has_checks) return null;
    const loop = input.loop();
    // While the disk accepts no writes, a check cannot replace the copy.
    if (!loop.slab.arena.probe.isWritable()) return null;
    const checked = &loop.shared.checked_pages;
    switch (checked.decide(describeRequest(object, loop.wall_s), loop.now())) {
        .budget => return null,
        .wait => return .revalidate,
        .serve => {
            checked.recordServed(@intFromFloat(object.traits.fetch_time.microseconds()));
            return .{ .serve = .stale_checked };
        },
    }
}

/// Whether an expired page may be served to this client without a revalidation, because the site's
/// background checks of the origin have found it unchanged.
pub fn isCheckedCurrent(
    input: *const Input,
    scratch: *Scratch,
    object: *Object,
) Scratch.Error!bool {
    if (!try isEligible(input, scratch, object)) return false;
    const loop = input.loop();
    const request = describeRequest(object, loop.wall_s);
    return loop.shared.checked_pages.decide(request, loop.now()) == .serve;
}

/// Build the input from which shared/checked_pages.zig decides whether an expired object may be
/// served at the Unix time `at_s`. The result points into the object.
pub fn describeRequest(object: *const Object, at_s: u64) checked_pages.Request {
    return .{
        .copy = .of(object),
        .age_s = @as(u32, @truncate(at_s)) -| object.born(),
        .has_supplied_ttl = hasSuppliedTtl(object),
    };
}

/// Whether a rule has supplied an object's TTL, and has not only shortened that of the origin.
fn hasSuppliedTtl(object: *const Object) bool {
    const source = metadata.readFreshnessSource(object.meta()) catch "";
    return sharing.isSetByRule(source) and !metadata.hasOriginTtl(object.meta());
}

/// Return the longest time for which a page may be served without a revalidation.
fn findLifetimeS(page: *const Object) u64 {
    if (page.status() != 200) return 0;
    const ttl_s: u64 = page.expires() -| page.born();
    if (ttl_s > 0 and hasSuppliedTtl(page)) return std.math.maxInt(u64);
    return ttl_s + page.staleWhileRevalidate();
}

/// Record Python's reply to the query whether an expired response may be served. `reply` is null
/// if it may not.
pub fn recordReply(state: *State, input: *const Input, reply: ?topics.StalePermission) void {
    state.reply = reply;
    if (state.reply == null or state.reply == .scarce) suspendBatching(input);
}

/// For the next 2 s, send the results of revalidations to Python at once instead of in batches.
/// Python allows only a limited number of stale responses, and needs these results to allow more:
/// to refund tokens when few are left, or to confirm that a change has not affected other pages.
fn suspendBatching(input: *const Input) void {
    input.context.urgent_results_until_ms = input.loop().now_ms + urgent_period_ms;
    input.context.learning_batch.flush(input.loop());
}

/// Whether this expired response and this request meet the preconditions for serving stale under
/// the site's staleness budget (its allowance for stale responses) or its background checks of the
/// origin. If so, `decide` still has to allow it.
pub fn isEligible(input: *const Input, scratch: *Scratch, object: *Object) Scratch.Error!bool {
    const settings = input.snapshot.settings;
    return (settings.has_staleness_budget or settings.has_checks) and
        isUsable(input.loop().slab, input.loop().shared, object) and
        !input.loop().isOutdated(object) and
        input.from_peer.round_began_s == 0 and
        try coversClient(input, scratch) and
        try coversObject(input, scratch, object);
}

/// Whether an expired response is still a candidate for serving stale. It is not if a fetch has
/// shown that the origin's content has changed, or if this node may have missed a purge of it.
pub fn isUsable(slab: *Slab, shared: *const Shared, object: *Object) bool {
    return !slab.needsRevalidation(object) and
        !shared.learned.withheld.contains(slab.handleOf(object));
}

pub fn canRevalidateInBackground(
    input: *const Input,
    cache: *CacheUse,
    scratch: *Scratch,
) Scratch.Error!bool {
    cache.may_collapse = true;
    try cache.setCollapseKey(input, scratch);
    return cache.may_collapse and input.snapshot.settings.background_slots.hasFree();
}

// ---------------------------------------------------------------- learning

/// Prepare to report to Python whether a fetch finds changed content. Call before the fetch starts.
/// This decides whether the fetch is in the reported sample, and records the stored response that
/// it revalidates, for the comparison afterward.
pub fn beginFetch(
    state: *State,
    input: *Input,
    cache: *const CacheUse,
    scratch: *Scratch,
) Scratch.Error!void {
    if (!cache.is_used) return;
    const loop = input.loop();
    const settings = input.snapshot.settings;
    state.weight = if (settings.has_staleness_budget or settings.has_checks)
        1
    else
        python.sample(
            input,
            &input.context.unreported.staleness,
            &message_budgets.stale_projections,
        );
    state.is_personal = input.request.message.isPersonal();
    state.previous = null;
    const stale = cache.stale orelse return;
    if (state.weight == 0) return;
    const is_covered = try coversObject(input, scratch, stale);
    const is_sliced = stale.flags() & object_layout.flag_no_direct_hit != 0;
    if (!is_covered and (!settings.has_checks or is_sliced)) return;
    state.has_waited = !loop.isOutdated(stale) and try coversClient(input, scratch);
    state.has_unkeyed_headers = input.request.unkeyed.len > 0;
    const memory = input.arena.allocator();
    const content_type = response_parser.Lines.find(stale.headers(), "content-type");
    // An error within the initializer would leave `previous` half written.
    const kept_key = try memory.dupe(u8, stale.key());
    const kept_type = try memory.dupe(u8, if (content_type) |line| line.value else "");
    state.previous = .{
        .is_covered = is_covered,
        .is_purged = stale.flags() & object_layout.flag_soft_purged != 0,
        .status = stale.status(),
        .key = kept_key,
        .content_type = kept_type,
        .handle = loop.slab.handleOf(stale),
        .born_s = stale.born(),
        .expires_s = stale.expires(),
        .body_bytes = stale.bodyLength(),
        .body_crc32c = stale.body_crc32c,
    };
}

/// Remember the cache key under which the fetched response is stored or being stored. When the miss
/// ends, that object is compared with the previous response to see whether the content has changed.
pub fn recordStored(state: *State, input: *Input, object: *const Object) void {
    if (state.weight > 0) {
        state.stored_key = input.arena.allocator().dupe(u8, object.key()) catch null;
    }
}

/// The state of a miss at its end, from which the engine determines whether the fetch has found
/// changed content, and reports that to Python.
pub const Ending = struct {
    input: *const Input,
    cache: *const CacheUse,
    fetch: ?*const Fetch,
    is_from_peer: bool,
    is_check: bool,
    is_refused: bool,
};

/// At the end of a miss, report to Python whether its fetch has found changed content. Call before
/// the fetch is destroyed. Further calls do nothing.
pub fn finish(state: *State, ending: Ending) void {
    if (state.weight > 0) sendReport(state, ending);
    state.weight = 0;
}

fn sendReport(state: *const State, ending: Ending) void {
    const slab = ending.input.loop().slab;
    const has_head = ending.fetch != null and ending.fetch.?.hasHead();
    const status = if (has_head) ending.fetch.?.reading.head.status else null;
    // The response to a logged-in user may be personalized, so a difference would prove nothing.
    if (state.is_personal and status != 304) return;
    const current = if (state.stored_key) |key| slab.find(slab.hashKey(key), key) else null;
    if (current == null and state.previous == null) return;

    const finding = compare(state, ending, status, current);
    const settings = ending.input.snapshot.settings;
    const is_used = settings.has_staleness_budget or settings.has_checks;
    if (is_used) updateWithheld(ending, finding, current);
    const is_required =
        is_used and (isRequired(state, ending, finding, current) or ending.is_check);
    const is_page = current != null and current.?.traits.kind.is_page;
    // Background checks let a page be served long after its expiry, and compare the next version
    // with it, so it must not be evicted for having expired.
    if (settings.has_checks and is_page) {
        retain(ending.input, current.?);
        const checked = &ending.input.loop().shared.checked_pages;
        checked.recordPage(current.?.owner, findLifetimeS(current.?));
    }
    const is_optional = is_used and !is_required;
    const weight = if (is_optional) sampleResult(ending, finding, is_page) else state.weight;
    if (weight == 0) {
        // Without a report, Python cannot decide whether the object is worth keeping after its TTL.
        // It is therefore kept, which at worst costs some space.
        return retain(ending.input, current orelse return);
    }
    const previous = state.previous orelse Previous{};
    // Python needs two results at once: a change, which affects its next decisions, and the refund
    // of a token when few are left.
    if (is_used and finding == .changed) suspendBatching(ending.input);
    const may_wait = finding == .unchanged and !ending.is_check and !ending.is_from_peer and
        !previous.is_purged and
        ending.input.loop().now_ms >= ending.input.context.urgent_results_until_ms;
    const is_urgent = is_used and ((is_required and !may_wait) or finding == .changed);
    const body = if (is_used and is_page and finding == .changed) copyPage(ending) else null;
    defer if (body) |bytes| ending.input.loop().memory.allocator().free(bytes);
    const headers = if (body != null) ending.cache.stale.?.headers() else "";
    const priority: python.Priority = if (is_urgent) .immediate else .learning;
    python.notify(ending.input, priority, .{ .staleness = .{
        .finding = finding,
        .ended_us = ending.input.loop().now_us,
        .weight = weight,
        .has_waited = state.has_waited,
        .first_byte_us = if (has_head) ending.fetch.?.first_byte_us else 0,
        .handle = if (current) |object| slab.handleOf(object) else 0,
        .is_from_peer = ending.is_from_peer,
        .is_background = ending.input.isAnonymous(),
        .is_check = ending.is_check,
        .is_covered = previous.is_covered,
        .is_purged = previous.is_purged,
        .previous_handle = previous.handle,
        .born_s = previous.born_s,
        .expires_s = previous.expires_s,
        .size_bytes = previous.body_bytes,
        .key = previous.key,
        .content_type = previous.content_type,
        .header_lines = headers,
        .body = body orelse "",
    } });
}

/// Mark a cached response as still useful after its TTL. Eviction normally removes expired
/// responses first, but this site may serve them stale.
fn retain(input: *const Input, object: *Object) void {
    if (object.status() != 200 or object.expires() <= object.born()) return;
    if (input.loop().slab.arena.probe.isWritable()) object.setRetained(true);
}

/// Apply the rate limits to an optional report about the result of a fetch. Returns how many
/// fetches the report stands for, including the skipped ones before it, or 0 if it must not be
/// sent.
fn sampleResult(ending: Ending, finding: Finding, is_page: bool) u32 {
    const input = ending.input;
    const unreported = &input.context.unreported;
    const has_checks = input.snapshot.settings.has_checks;
    if (has_checks and finding == .changed) {
        return if (python.admit(input, &message_budgets.changes)) 1 else 0;
    }
    if (has_checks and is_page) {
        return python.sample(input, &unreported.page_results, &message_budgets.page_results);
    }
    return python.sample(input, &unreported.stale_results, &message_budgets.stale_results);
}

/// Return a copy of the old body of a page that has changed, so that Python can compare it with the
/// new one. The original may be freed when the miss ends. Returns null if the page is too large,
/// memory is scarce, or the rate limit on such comparisons is reached. The caller frees the copy.
fn copyPage(ending: Ending) ?[]u8 {
    const loop, const stale = .{ ending.input.loop(), ending.cache.stale orelse return null };
    if (stale.status() != 200 or !stale.traits.kind.is_page or
        stale.bodyLength() > compared_bytes_max or loop.shared.buffer_budget.isUnderPressure())
    {
        return null;
    }
    if (!ending.is_check and !python.admit(ending.input, &message_budgets.comparisons)) {
        return null;
    }
    return body_disk_reads.copyBody(loop.slab, stale, loop.memory.allocator());
}

/// Update the set of expired responses that must not be served any more. A response enters it if a
/// fetch has shown it to be outdated, but has not replaced it in the cache.
fn updateWithheld(ending: Ending, finding: Finding, current: ?*Object) void {
    const loop = ending.input.loop();
    const withheld = &loop.shared.learned.withheld;
    if (ending.cache.stale) |previous| {
        if (finding == .unchanged or !previous.isIndexed()) {
            _ = withheld.remove(loop.slab.handleOf(previous));
        } else if (finding == .changed) {
            withheld.add(loop.slab.handleOf(previous));
        }
    }
    // A stale response from a peer may have been soft-purged there, which this node's copy does not
    // show. It must therefore not be served stale again.
    const object = current orelse return;
    if (ending.is_from_peer and object.expires() <= loop.wall_s) {
        withheld.add(loop.slab.handleOf(object));
    }
}

/// Whether the result of a fetch must be reported to Python in spite of the rate limits. That is so
/// if the page is gone, or if Python was queried about serving the previous response stale. Python
/// may have charged a token for that, and needs the result to refund it.
fn isRequired(state: *const State, ending: Ending, finding: Finding, current: ?*Object) bool {
    if (state.previous) |previous| {
        if (ending.input.loop().shared.learned.stale_queries.remove(previous.handle)) return true;
    }
    return current == null and finding == .changed;
}

fn compare(state: *const State, ending: Ending, response_status: ?u16, current: ?*Object) Finding {
    const previous = state.previous orelse return .unknown;
    const status = response_status orelse return .unknown;
    if (state.stored_key == null) {
        if (ending.cache.store_rejection != null or ending.fetch.?.phase == .failed) {
            return .unknown;
        }
        const is_gone_or_private = classification.isSpecificToUrl(status) and
            !ending.is_refused and
            status != 206 and
            status != 304;
        if (is_gone_or_private and !state.has_unkeyed_headers and !ending.is_from_peer) {
            return .changed;
        }
        return .unknown;
    }
    const object = current orelse return .unknown;
    // A peer or an upstream cache may have nothing newer.
    if (ending.is_from_peer and object.born() <= previous.born_s) return .unknown;
    if (status == 304) return .unchanged;
    const handle = ending.input.loop().slab.handleOf(object);
    if (handle == previous.handle or object.born() < previous.born_s) return .unknown;
    if (object.status() == previous.status and
        object.bodyLength() == previous.body_bytes and
        object.body_crc32c == previous.body_crc32c)
    {
        return .unchanged;
    }
    return .changed;
}
