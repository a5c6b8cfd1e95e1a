//! Fetches for which no client waits: background revalidations, prefetches and cache warming.
//!
//! Such a fetch is an ordinary miss without a client connection. Its response will be served to all
//! clients, so it must not depend on the client that triggered it, nor on this host's address. The
//! request is therefore an anonymous GET, with a placeholder as its client address.
//!
//! The background checks, which poll the origin for changed pages, use a different placeholder than
//! the other fetches. Clients can trigger prefetches and revalidations at will, and could otherwise
//! make the origin's rate limit block the address of the checks.
//!
//! An origin or its firewall may reject a background request although it serves clients. A response
//! is therefore accepted only if it is cacheable and has the status that clients have got. After
//! any other response, the next client's request shows whether the error is real.
//!
//! To make that client's request reach the origin, a check removes the stored response, for example
//! after a 404. A status such as 403 may only mean that the node is blocked. In that case, the
//! stored response stays until a `confirming_check` has got the same result.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const anonymity = @import("../rules/origin/anonymity.zig");
const encoding = @import("../encoding.zig");
const request_semantics = @import("../http/request_semantics.zig");
const request_parser = @import("../http/request_parser.zig");
const response_parser = @import("../http/response_parser.zig");
const object_registration = @import("../slab/object_registration.zig");
const purge = @import("../slab/purge/purge.zig");
const request_rules = @import("../rules/origin/request_rules.zig");
const request_events = @import("../proxy/request_events.zig");
const cache_fill = @import("storing/cache_fill.zig");
const python = @import("messages/python.zig");
const empty_response = @import("storing/empty_response.zig");
const implicit_vary = @import("../rules/implicit_vary.zig");
const invalidation = @import("storing/invalidation.zig");
const report = @import("report.zig");
const classification = @import("../http/classification.zig");
const state_background = @import("state/background.zig");
const Address = @import("../net/remote_address.zig").Address;
const Blob = @import("../proxy/request_events.zig").Blob;
const Command = @import("../shared/python_command.zig").Command;
const Headers = @import("../http/headers.zig").Headers;
const Kind = @import("state/background.zig").Kind;
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;
const Miss = @import("miss.zig").Miss;
const Misses = @import("miss.zig").Misses;
const Object = @import("../arena/object_layout.zig").Object;
const Reason = @import("../http/caching/types.zig").Reason;
const Scratch = @import("../http/scratch.zig").Scratch;
const SliceLayout = @import("../slab/slice_layout.zig").Layout;

// ---------------------------------------------------------------- starting

/// Start a background GET for the same URL as the request of `parent`, for example to revalidate a
/// stale response. The new miss first runs after the caller has returned. The caller may therefore
/// still adjust it, and must release its own cache lock. Returns null if out of memory.
pub fn start(parent: *const Miss, kind: Kind) ?*Miss {
    return create(parent.misses, parent.input.event.copyWithSnapshot() orelse return null, kind);
}

/// Start a background revalidation of the stale object that is being served to `parent`. A
/// browser's prefetch can have a longer cache key than a normal request, and still be served the
/// object for normal requests. The revalidation then uses the key of that object.
pub fn revalidate(parent: *const Miss, object: *const Object) void {
    const copy = parent.input.event.copyWithSnapshot() orelse return;
    const key = purge.primaryOf(object.key());
    if (key.len < copy.event.key_length) {
        const hash = parent.loop().slab.hashKey(key);
        copy.event.key_length, copy.event.hash = .{ @intCast(key.len), .{ hash.lo, hash.hi } };
    }
    _ = create(parent.misses, copy, .revalidation);
}

fn create(misses: *Misses, event: *Blob, kind: Kind) ?*Miss {
    event.detach();
    const miss = Miss.create(misses, event) orelse {
        event.destroy();
        return null;
    };
    _ = miss.loop().shared.background_count.fetchAdd(1, .seq_cst);
    miss.background.kind = kind;
    miss.setTimer(0);
    return miss;
}

/// Create the command with which Python starts a background fetch, for `execute`. The event for its
/// result is allocated now, so that Python gets a result even if memory runs out later.
pub fn createCommand(account: *MemoryAccount, id: u64, encoded: []const u8) ?*Command {
    const command = Command.create(account, .background, id, encoded) orelse return null;
    const result_event = request_events.createFetchEvent(account, .{
        .fetch_event = .background_ended,
        .number = id,
        .payload = &std.mem.zeroes([state_background.encoded_result_bytes]u8),
    }) catch {
        command.destroy();
        return null;
    };
    command.handle = @intFromPtr(result_event);
    return command;
}

/// Start a background fetch that Python has requested, such as a prefetch. `encoded` has its
/// arguments. Python gets exactly one result in `result_event`, even if the fetch cannot start.
pub fn execute(misses: *Misses, result_event: *Blob, encoded: []const u8) void {
    startCommand(misses, result_event, encoded) catch
        state_background.sendResult(misses.loop(), result_event, .{});
}

/// A background fetch that Python requests.
pub const Arguments = struct {
    kind: Kind,
    scheme: request_semantics.Scheme,
    /// The cache key to fetch. It is the key of the URL, or the key of a single variant if the
    /// fetch refreshes that variant.
    key: []const u8,
    /// The request line and headers of the background request, in HTTP/1.1 syntax.
    head: []const u8,
    /// A bit mask of rule tags. Site rules with one of these tags are skipped for this background
    /// request.
    skipped_tags: u8,
    /// Whether the site is known to publish the URL.
    is_published: bool,
};

fn startCommand(misses: *Misses, result_event: *Blob, encoded: []const u8) !void {
    const loop = misses.loop();
    var scratch = misses.context.scratch();
    const command = try encoding.decode(Arguments, encoded, scratch.fixed.allocator());
    var request = request_semantics.Request{ .scheme = command.scheme };
    const table = try scratch.alloc(request_semantics.Header, request_parser.header_count_ceiling);
    const parsed = request_parser.parse(command.head, .{}, table, &request.head);
    if (parsed != .complete or parsed.complete != command.head.len) return error.Invalid;
    if (request_semantics.interpret(&request) != 0 or
        request.hasBody() or
        request.is_upgrade or
        !request.head.is_encoded)
    {
        return error.Invalid;
    }
    if (command.key.len > abi_types.key_bytes_max) return error.Invalid;

    const key = purge.primaryOf(command.key);
    // A URL from a page or a peer must not inject header lines.
    if (std.mem.indexOfAny(u8, key, "\r\n") != null) return error.Invalid;
    const host = loop.sites.findHost(request.authority.slice());
    const settings = host.fetch_settings.load(.acquire) orelse return error.Invalid;
    const address = Address.parse(switch (command.kind) {
        .check, .confirming_check, .download => anonymity.check_address,
        else => anonymity.address,
    }).?;
    try loop.evaluation.evaluate(
        host.site.rules,
        .{
            .request = &request,
            .key = key,
            .address = &address,
            .limiter = null,
            .now_s = loop.wall_s,
            .skipped_tags = command.skipped_tags,
        },
        &loop.rule_scratch,
    );
    const decision = &loop.evaluation.decision;
    if (decision.response != null or (decision.bypasses_cache and command.kind != .download)) {
        return error.Invalid;
    }

    const hash = loop.slab.hashKey(key);
    const event = request_events.createWithoutClient(loop, &request, key, hash) orelse {
        return error.OutOfMemory;
    };
    event.event.client_family, event.event.client_address = .{ address.family, address.bytes };
    event.event.peer_family, event.event.peer_address = .{ address.family, address.bytes };
    event.attachSnapshot(loop, &request, host.site, settings) catch |err| {
        event.destroy();
        return err;
    };
    const miss = create(misses, event, command.kind) orelse return error.OutOfMemory;
    miss.background.result_event = result_event;
    miss.input.is_published = command.is_published;
    miss.background.key = miss.input.arena.allocator().dupe(u8, command.key) catch "";
}

// ---------------------------------------------------------------- the request

/// Whether a background fetch should still be sent, given what the cache has for its request now.
/// The cache may have changed since the fetch was planned. For example, a prefetch is unnecessary
/// if a client's miss has stored a fresh copy. `found` is the stored response or the fill in
/// progress, or null if there is neither.
pub fn isNeeded(miss: *const Miss, found: ?*Object) bool {
    const loop = miss.loop();
    const kind = miss.background.kind;
    const object = found orelse return kind != .revalidation and kind != .refresh_ahead;
    if (object.state() != .live) return false;
    const expires_s: u64 = object.expires();
    const is_unusable = loop.slab.needsRevalidation(object) or loop.isOutdated(object);
    return switch (kind) {
        .check, .confirming_check, .download => true,
        .refresh_ahead => loop.wall_s < expires_s and
            std.mem.eql(u8, object.key(), miss.background.key) and
            SliceLayout.of(object) == null,
        .revalidation, .fill => loop.wall_s >= expires_s or is_unusable,
        .prefetch, .peer_copy => loop.wall_s >= expires_s + object.staleWhileRevalidate() or
            is_unusable,
    };
}

/// Return the names of the headers that a background request keeps if the URL has no cached copy,
/// whose Vary header would show which ones select the variant. These are the headers in the site's
/// cache key. If Python has built the request, all of its headers are kept too, because Python adds
/// only headers on which the site's responses have varied.
pub fn listSelectingNames(miss: *const Miss, scratch: *Scratch) Scratch.Error![]const []const u8 {
    const keyed = miss.input.snapshot.site.key.selecting_names;
    if (miss.background.result_event == null) return keyed;
    const head = &miss.input.snapshot.request.head;
    const names = try scratch.alloc([]const u8, keyed.len + head.headers.len);
    @memcpy(names[0..keyed.len], keyed);
    for (names[keyed.len..], head.headers) |*name, header| name.* = header.name(head.bytes);
    return names;
}

/// Remove everything that identifies the triggering client from a background request, such as its
/// cookies and its address, because all clients will share the response. The headers in
/// `selecting_names` stay, because they select the variant.
pub fn anonymize(
    miss: *Miss,
    scratch: *Scratch,
    selecting_names: []const []const u8,
) Scratch.Error!void {
    const input = &miss.input;
    input.request = try request_rules.anonymize(
        scratch,
        input.snapshot.site,
        input.request,
        selecting_names,
        try input.forwardedAddress(scratch),
    );
    if (!miss.background.isPrefetch()) return;
    // Mark the prefetch with a header of our own. The standard Sec-Purpose could make the origin
    // respond differently than it does to clients.
    const headers = &miss.input.request.message.headers;
    headers.* = try headers.extend(
        scratch,
        &.{.{ .name = "NeuroCache-Purpose", .value = "prefetch" }},
    );
}

/// Count this fetch toward the site's limit on concurrent background requests. Returns false if
/// that limit is reached, so that the fetch must be skipped.
pub fn tryAcquireSlot(miss: *Miss) bool {
    if (miss.background.has_slot) return true;
    miss.background.has_slot = true;
    if (!miss.input.snapshot.settings.background_slots.take()) return false;
    miss.background.result.outcome = .failed;
    return true;
}

// ---------------------------------------------------------------- the response

/// Whether a background fetch may change the cache with a response of this status. In general, the
/// status must be 304 or that of the stored copy, or 200 if there is no copy.
pub fn acceptsStatus(miss: *const Miss, status: u16) bool {
    const stored = if (miss.cache.stale) |stale| stale.status() else 200;
    const expected_status = if (stored == 206) 200 else stored;
    if (status == expected_status or status == 304 or !miss.input.isAnonymous()) {
        return true;
    }
    if (status == 200 and miss.background.isCheck()) return true;
    return status == 206 and
        response_parser.Lines.find(miss.origin.head.headers, "range") != null;
}

/// Discard the response to a background fetch, because it is uncacheable or has an unexpected
/// status, and finish the miss. The cached copy stays, unless the fetch is a check for changes and
/// the response shows that the page is gone or private.
pub fn reject(miss: *Miss, reason: Reason) void {
    recordReason(miss, reason);
    if (miss.background.isCheck()) sendHeaderLines(miss);
    const status = miss.fetch.?.reading.head.status;
    report.recordFailure(miss, if (status < 500) .background_fetch_rejected else .origin_error, 0);
    miss.background.is_refused =
        miss.background.kind == .check and classification.mayRejectClient(status);
    // The page may be gone or private now, so the next client must wait for the origin.
    const may_be_gone = classification.isSpecificToUrl(status) and
        miss.cache.store_rejection == null and
        !miss.background.is_refused;
    if (may_be_gone and miss.background.isCheck()) withdraw(miss);
    if (may_be_gone) endStaleWindow(miss);
    miss.finish();
}

/// Send Python the headers of a response that a background check could not store. The site's status
/// report can then name the header or cookie that keeps the page out of the cache. If the message
/// is lost, that report has only the reason code.
fn sendHeaderLines(miss: *const Miss) void {
    const id: u64 = (miss.background.result_event orelse return).event.serial;
    const lines = miss.fetch.?.reading.head.lines;
    _ = python.send(&miss.input, 0, .{ .download = .{ .fetch_id = id, .bytes = lines } });
}

/// Whether a background fetch must keep the cached response if the origin's new 200 turns out to
/// have an empty body. A failing application often sends such a response, which would replace a
/// good page for all clients. This applies only to sites with background checks for changes.
pub fn protectsContent(miss: *const Miss) bool {
    const input = &miss.input;
    const stale = miss.cache.stale orelse return false;
    return input.snapshot.settings.has_checks and input.isAnonymous() and !input.is_image and
        miss.background.kind != .confirming_check and
        miss.fetch.?.reading.head.status == 200 and
        std.mem.eql(u8, miss.origin.head.method, "GET") and
        empty_response.hasContent(stale);
}

/// Record that a background fetch has discarded a 200 with an empty body, which suggests a failing
/// application. The previous response stays in the cache.
pub fn recordEmpty(miss: *Miss) void {
    miss.background.result.is_empty = true;
    miss.cache.store_rejection = .background_fetch_rejected;
    if (miss.input.is_background) endStaleWindow(miss);
}

/// End the stale-while-revalidate period of the stored response, after the response to its
/// background revalidation was discarded. The next client then waits for the origin, which shows
/// whether clients get that response too.
fn endStaleWindow(miss: *Miss) void {
    const stale = miss.cache.stale orelse return;
    if (miss.background.kind != .revalidation or stale.expires() > miss.loop().wall_s) return;
    _ = object_registration.refreshUnless(
        miss.loop().slab,
        stale,
        cache_fill.noPurgeOfStale(&miss.input, &miss.cache),
        stale.born(),
        stale.expires(),
        0,
        stale.staleIfError(),
    );
}

/// If this fetch is a background check of a page, record why its response is not cached. Python
/// gets the reason with the result.
pub fn recordReason(miss: *Miss, reason: Reason) void {
    if (miss.background.isCheck()) miss.background.result.reason = reason;
}

/// If a background check of a page was redirected, record the Location header, which Python gets
/// with the result. In `headers`, URLs of the origin must already be rewritten to those of the
/// site.
pub fn recordLocation(miss: *Miss, headers: Headers) error{OutOfMemory}!void {
    if (!miss.background.isCheck() or miss.fetch.?.reading.head.status < 300) return;
    const location = headers.first("location") orelse return;
    miss.background.result.location = try miss.input.arena.allocator().dupe(u8, location);
}

/// Remove all variants of a page from the cache, after a background check has found that it is gone
/// or private. Fetches in flight are also kept from storing it again.
fn withdraw(miss: *Miss) void {
    const loop, const key = .{ miss.loop(), miss.input.primaryKey() };
    miss.background.result.is_withdrawn = true;
    if (miss.cache.stale) |stale| object_registration.delete(loop.slab, stale.key()) catch {};
    // End this miss's use of the cache first. An invalidation enters the purge history if a fetch
    // of its key is in flight, so every private page would otherwise add an entry.
    miss.cache.end(loop);
    _ = invalidation.invalidateKey(loop.shared, loop.slab, key);
    const memory = miss.input.arena.allocator();
    const other = std.mem.concat(memory, u8, &.{ key, implicit_vary.key_suffix }) catch return;
    _ = invalidation.invalidateKey(loop.shared, loop.slab, other);
}

/// Record that a prefetch or a similar background fetch has stored its response in `object`, or is
/// storing it, and mark the object as prefetched. Call before releasing the cache lock, because the
/// result also reports whether clients were waiting for it.
pub fn recordStored(miss: *Miss, object: *Object) void {
    const state = &miss.background;
    if (!state.isPrefetch()) return;
    const loop = miss.loop();
    if (loop.slab.arena.probe.isWritable() and SliceLayout.of(object) == null) {
        object.setPrefetched();
    }
    state.key = miss.input.arena.allocator().dupe(u8, object.key()) catch return;
    state.result.outcome = .stored;
    state.result.was_awaited = miss.cache.hasWaiters();
}
