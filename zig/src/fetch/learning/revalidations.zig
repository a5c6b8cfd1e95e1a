//! Records whether a fetch has found changed content: in the history of the new copy, in the
//! staleness budget that has paid for serving the old one (expiry.zig), and in a report to Python.
//!
//! If the bytes of a page differ, Python gets the old body and checks whether the difference
//! matters. The budget is then settled by Python's call of `settle`. Reports are rate limited.
//! Without one, any difference counts as a change, so no limit can cause more outdated responses.

const std = @import("std");
const body_disk_reads = @import("../../slab/body_disk_reads.zig");
const classification = @import("../../http/classification.zig");
const expiry = @import("expiry.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const object_layout = @import("../../arena/object_layout.zig");
const page_views = @import("../../shared/page_views.zig");
const python = @import("../messages/python.zig");
const response_parser = @import("../../http/response_parser.zig");
const staleness_ledger = @import("../../shared/staleness/staleness_ledger.zig");
const topics = @import("../messages/topics.zig");
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Finding = topics.Finding;
const History = @import("../../arena/change_history.zig").History;
const Input = @import("../state/input.zig").Input;
const Limit = @import("../../rules/origin/stale_rules.zig").Limit;
const Object = object_layout.Object;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Settlement = topics.Settlement;
const Slab = @import("../../slab/slab.zig").Slab;

/// The largest old body of a changed page that is sent to Python, which checks whether the change
/// matters. For a larger page, any difference in the bytes counts as a change.
pub const compared_bytes_max = 1 << 20;

pub const State = struct {
    /// Whether a fetch has begun whose result is yet to be recorded.
    is_pending: bool = false,
    limit: ?Limit = null,
    is_personal: bool = false,
    has_unkeyed_headers: bool = false,
    previous: ?Previous = null,
    stored_key: ?[]const u8 = null,
};

/// A record of a stored response from just before its revalidation. It is compared with the result
/// to see whether the content has changed.
const Previous = struct {
    /// Whether its headers and its state allow serving it after its TTL. If not, its revalidation
    /// is reported to Python only on sites with background checks.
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
    history: History = .{},
    prospects: ?topics.Prospects = null,
};

/// Record the stored response that a fetch revalidates, for the comparison afterward. Call before
/// the fetch starts.
pub fn beginFetch(
    state: *State,
    input: *Input,
    cache: *const CacheUse,
    scratch: *Scratch,
) Scratch.Error!void {
    if (!cache.is_used) return;
    const settings = input.snapshot.settings;
    state.is_pending = true;
    state.limit = try settings.stale_rules.find(scratch, input.primaryKey());
    state.is_personal = input.request.message.isPersonal();
    state.previous = null;
    const stale = cache.stale orelse return;
    const is_covered = try expiry.allowsStale(scratch, settings, stale);
    const is_sliced = stale.flags() & object_layout.flag_no_direct_hit != 0;
    if (!is_covered and (!settings.has_checks or is_sliced)) return;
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
        .handle = input.loop().slab.handleOf(stale),
        .born_s = stale.born(),
        .expires_s = stale.expires(),
        .body_bytes = stale.bodyLength(),
        .body_crc32c = stale.body_crc32c,
        .history = stale.history(),
        .prospects = if (is_covered) assess(input, state.limit, stale) else null,
    };
}

/// Return what the budget expects of a revalidation, with and without the learned correction.
fn assess(input: *const Input, limit: ?Limit, stale: *const Object) ?topics.Prospects {
    const account = expiry.accountOf(limit orelse return null, stale);
    const ledger = &input.loop().shared.staleness;
    ledger.mutex.lock();
    defer ledger.mutex.unlock();
    const budget = ledger.open(account) orelse return null;
    const age_s: f64 = @floatFromInt(input.loop().wall_s -| stale.born());
    return .{
        .outlook = budget.assess(expiry.describe(stale, false), age_s),
        .corrected_risk = budget.assess(expiry.describe(stale, true), age_s).risk,
        .is_decisive = !input.isAnonymous() or ledger.pending.contains(.{ account, .of(stale) }),
    };
}

/// Remember the cache key under which the fetched response is stored or being stored. When the miss
/// ends, that object is compared with the previous response to see whether the content has changed.
pub fn recordStored(state: *State, input: *Input, object: *const Object) void {
    if (state.is_pending) {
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

/// At the end of a miss, record whether its fetch has found changed content. Call before the fetch
/// is destroyed. Further calls do nothing.
pub fn finish(state: *State, ending: Ending) void {
    if (!state.is_pending) return;
    state.is_pending = false;
    const slab = ending.input.loop().slab;
    const has_head = ending.fetch != null and ending.fetch.?.hasHead();
    const status = if (has_head) ending.fetch.?.reading.head.status else null;
    const current = if (state.stored_key) |key| slab.find(slab.hashKey(key), key) else null;
    if (current) |object| recordCopy(state, ending, object);
    // The response to a logged-in user may be personalized, so a difference would prove nothing.
    if (state.is_personal and status != 304) return;
    if (current == null and state.previous == null) return;

    const finding = compare(state, ending, status, current);
    if (ending.input.snapshot.settings.comparesFetches()) updateWithheld(ending, finding, current);
    const settlement = takeSettlement(state, ending, finding);
    const is_changed = finding == .changed;
    // Python may call `settle` as soon as it has the report, so this must come first.
    if (settlement) |known| updateHistory(slab, known, current, is_changed);
    const is_compared = sendReport(state, ending, finding, current, settlement);
    if (settlement != null and !is_compared) {
        settleBudget(&ending.input.loop().shared.staleness, settlement.?, is_changed);
    }
}

/// Report a fetch to Python, unless a rate limit applies. Returns whether Python has got the old
/// body, and will therefore call `settle`.
fn sendReport(
    state: *const State,
    ending: Ending,
    finding: Finding,
    current: ?*Object,
    settlement: ?Settlement,
) bool {
    const input, const loop = .{ ending.input, ending.input.loop() };
    const weight = sampleResult(ending, finding, current);
    if (weight == 0) return false;
    const body = if (finding == .changed) copyPage(ending, current) else null;
    defer if (body) |bytes| loop.memory.allocator().free(bytes);
    const previous = state.previous orelse Previous{};
    const has_head = ending.fetch != null and ending.fetch.?.hasHead();
    const is_urgent = input.snapshot.settings.comparesFetches() and
        (finding == .changed or ending.is_check);
    const priority: python.Priority = if (is_urgent) .immediate else .learning;
    const is_sent = python.tryNotify(input, priority, .{ .staleness = .{
        .finding = finding,
        .ended_us = loop.now_us,
        .weight = weight,
        .first_byte_us = if (has_head) ending.fetch.?.first_byte_us else 0,
        .handle = if (current) |object| loop.slab.handleOf(object) else 0,
        .is_from_peer = ending.is_from_peer,
        .is_background = input.isAnonymous(),
        .is_check = ending.is_check,
        .is_purged = previous.is_purged,
        .previous_handle = previous.handle,
        .born_s = previous.born_s,
        .expires_s = previous.expires_s,
        .size_bytes = previous.body_bytes,
        .key = previous.key,
        .content_type = previous.content_type,
        .header_lines = if (body != null) ending.cache.stale.?.headers() else "",
        .body = body orelse "",
        .prospects = previous.prospects,
        .settlement = if (body != null) settlement else null,
    } });
    return is_sent and body != null;
}

/// Prepare a stored or revalidated response for the time after its TTL.
fn recordCopy(state: *const State, ending: Ending, object: *Object) void {
    const input = ending.input;
    const loop, const settings = .{ input.loop(), input.snapshot.settings };
    // The checks compare the next version of a page with this one, so it is always kept.
    var is_useful = settings.has_checks and object.traits.kind.is_page;
    if (is_useful) loop.shared.checked_pages.recordPage(object.owner, findLifetimeS(object));
    if (state.limit) |limit| {
        // The caller may still be using the thread's scratch memory.
        var buffer: [32 << 10]u8 = undefined;
        var scratch = Scratch.init(&buffer);
        if (limit.is_active and !is_useful) {
            is_useful = expiry.mayExtend(&scratch, settings, limit, object) catch false;
        }
        if (!ending.is_from_peer) countResponse(input, limit, object);
    }
    if (!loop.slab.arena.probe.isWritable()) return;
    if (state.previous) |previous| object.setHistory(previous.history);
    // Eviction would otherwise remove it first once it has expired.
    object.setRetained(is_useful and object.status() == 200 and object.expires() > object.born());
}

/// Return the longest time for which a page may be served without a revalidation.
fn findLifetimeS(page: *const Object) u64 {
    if (page.status() != 200) return 0;
    const ttl_s: u64 = page.expires() -| page.born();
    if (ttl_s > 0 and expiry.hasSuppliedTtl(page)) return std.math.maxInt(u64);
    return ttl_s + page.staleWhileRevalidate();
}

/// Add the tokens for a response that this node has fetched, or has served after its TTL. Python
/// adds those for hits, and for prefetched pages once a browser displays them.
pub fn countResponse(input: *const Input, limit: Limit, object: *const Object) void {
    if (input.isAnonymous() or !page_views.mayBeView(&input.snapshot.request)) return;
    const ledger = &input.loop().shared.staleness;
    ledger.mutex.lock();
    defer ledger.mutex.unlock();
    const budget = ledger.open(expiry.accountOf(limit, object)) orelse return;
    budget.refill(1, input.loop().now_ms);
}

/// Return what `settle` needs for the revalidated copy, or null if the fetch has no result for it.
fn takeSettlement(state: *const State, ending: Ending, finding: Finding) ?Settlement {
    const previous = state.previous orelse return null;
    const stale = ending.cache.stale orelse return null;
    const account = expiry.accountOf(state.limit orelse return null, stale);
    const copy = staleness_ledger.CopyId{ .hash = stale.hash, .born_s = previous.born_s };
    const loop = ending.input.loop();
    const ledger = &loop.shared.staleness;
    ledger.mutex.lock();
    defer ledger.mutex.unlock();
    if (finding == .unknown) {
        ledger.recordFailure(account, copy);
        return null;
    }
    return .{
        .account = account,
        .charges = ledger.takeCharges(account, copy),
        .history = @bitCast(previous.history),
        // A change that a purge has announced is no risk.
        .age_s = if (previous.is_covered) @as(u32, @truncate(loop.wall_s)) -| copy.born_s else 0,
        .seed = loop.now_us ^ stale.hash,
    };
}

/// Apply the result of a revalidation to the budget, and to the history of the new copy.
pub fn settle(
    ledger: *staleness_ledger.Ledger,
    slab: *Slab,
    settlement: Settlement,
    current: ?*Object,
    is_changed: bool,
) void {
    updateHistory(slab, settlement, current, is_changed);
    settleBudget(ledger, settlement, is_changed);
}

fn settleBudget(ledger: *staleness_ledger.Ledger, settlement: Settlement, is_changed: bool) void {
    ledger.mutex.lock();
    defer ledger.mutex.unlock();
    const budget = ledger.budgets.getPtr(settlement.account) orelse return;
    budget.settle(settlement.charges, is_changed);
    budget.learn(settlement.age_s, is_changed);
}

fn updateHistory(slab: *Slab, settlement: Settlement, current: ?*Object, is_changed: bool) void {
    if (current == null or !slab.arena.probe.isWritable()) return;
    const history: History = @bitCast(settlement.history);
    current.?.setHistory(history.add(settlement.age_s, is_changed, settlement.seed));
}

/// Apply the rate limits to the report about a fetch. Returns how many fetches the report stands
/// for, including the skipped ones before it, or 0 if it must not be sent.
fn sampleResult(ending: Ending, finding: Finding, current: ?*Object) u32 {
    const input = ending.input;
    const settings, const unreported = .{ input.snapshot.settings, &input.context.unreported };
    if (!settings.comparesFetches()) {
        return python.sample(input, &unreported.staleness, &message_budgets.stale_projections);
    }
    if (ending.is_check or (finding == .changed and current == null)) return 1;
    if (finding == .changed) return if (python.admit(input, &message_budgets.changes)) 1 else 0;
    if (settings.has_checks and current != null and current.?.traits.kind.is_page) {
        return python.sample(input, &unreported.page_results, &message_budgets.page_results);
    }
    return python.sample(input, &unreported.stale_results, &message_budgets.stale_results);
}

/// Return a copy of the old body of a page that has changed, so that Python can compare it with the
/// new one. The original may be freed when the miss ends. Returns null if the page is too large,
/// memory is scarce, or the rate limit on such comparisons is reached. The caller frees the copy.
fn copyPage(ending: Ending, current: ?*Object) ?[]u8 {
    if (!ending.input.snapshot.settings.comparesFetches()) return null;
    if (current == null or !current.?.traits.kind.is_page) return null;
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
