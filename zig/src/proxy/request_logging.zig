//! Request accounting: log text when a request starts, counters and an access record when it ends.
//!
//! Access records go to Python through shared/queue.zig, and to access_log/records.zig.

const std = @import("std");
const char_scan = @import("../http/char_scan.zig");
const abi_types = @import("../shared/abi_types.zig");
const peer_requests = @import("peer_requests.zig");
const request_history = @import("../shared/request_history.zig");
const site_response_counters = @import("../shared/site_response_counters.zig");
const Note = @import("../access_log/records.zig").Note;
const Request = @import("../http/request_semantics.zig").Request;
const Texts = @import("../shared/access_log_ring.zig").Texts;
const LoopContext = @import("event_loop_context.zig").LoopContext;
const Account = @import("event_loop_context.zig").Account;
const Exchange = @import("exchange.zig").Exchange;

/// The status that nginx logs if the client disconnects before the response starts.
const client_closed_request = 499;

/// The `Attribution.row` of a response that is about the node and not the site: speculation rules,
/// a declined prefetch or a readiness probe. It has an access record, but is in no statistics.
const own_response_row = peer_requests.row - 1;

const selecting_bytes_max = 512;
/// Common content negotiation headers, logged so that `explain` can reproduce a request. None
/// identifies a user.
const selecting_names = [_][]const u8{
    "accept",
    "accept-encoding",
    "accept-language",
    "x-requested-with",
};

/// Keep the exchange's current request out of the statistics; see `own_response_row`.
pub fn markOwnResponse(exchange: *Exchange) void {
    if (!exchange.peer.is_node) exchange.attribution.row = own_response_row;
}

/// Whether the request history may sample the exchange's current request. Prefetches that the node
/// has not caused belong there, or a client could stay out of the top lists with `Sec-Purpose`.
pub fn belongsInHistory(exchange: *const Exchange) bool {
    const attribution = exchange.attribution;
    return attribution.row != own_response_row and attribution.purpose != .predicted;
}

/// Record the responses of the current batch after they have been sent.
pub fn recordBatch(loop: *LoopContext) void {
    if (loop.batch_count == 0) return;
    loop.readMonotonicClock();
    for (loop.batch[0..loop.batch_count]) |*entry| record(loop, entry);
    loop.batch_count = 0;
}

/// Record a response that finished outside its batch.
pub fn recordEnd(loop: *LoopContext, exchange: *Exchange, body_bytes: u64) void {
    exchange.account.access.body_bytes = body_bytes;
    exchange.account.attribution = exchange.takeAttribution();
    loop.readMonotonicClock();
    record(loop, &exchange.account);
}

/// Record the request of an exchange that is being closed, if one is in progress.
pub fn recordAbort(loop: *LoopContext, exchange: *Exchange) void {
    const access = &exchange.account.access;
    const source = &exchange.source;
    if (exchange.state == .dispatched) {
        access.status = client_closed_request;
        access.outcome = abi_types.Outcome.@"error";
    } else if (!exchange.isResponding()) {
        return;
    }
    // A client that has the declared length may disconnect before the writer ends the stream.
    if (!source.isFullySent()) {
        access.flags |= abi_types.AccessFlag.aborted;
        exchange.account.timed_as = .nothing;
        abi_types.bump(&loop.stats.requests_aborted, 1);
    }
    recordEnd(loop, exchange, source.sentBytes());
}

fn record(loop: *LoopContext, account: *Account) void {
    const row = account.attribution.row;
    if (row == peer_requests.row) return;
    const stats = &loop.stats;
    const access = &account.access;
    const duration_us = loop.now_us -| account.started_us;
    access.duration_us = std.math.cast(u32, duration_us) orelse std.math.maxInt(u32);
    access.time_us = loop.wallUs();
    if (row != own_response_row) {
        if (countsAsRequest(account)) {
            countResponse(loop, account, duration_us);
        } else {
            recordPrefetch(loop, account);
        }
    }
    logResponse(loop, access);
    if (loop.access_ring.slots.len == 0) return;
    if (loop.access_ring.push(access)) {
        abi_types.bump(&stats.access_recorded, 1);
    } else {
        abi_types.bump(&stats.access_dropped, 1);
    }
    if (loop.is_access_awaited.load(.monotonic)) {
        @branchHint(.unlikely);
        loop.is_access_awaited.store(false, .monotonic);
        loop.shared.events.wake();
    }
}

/// Whether a response is in the statistics about visitors. An error in response to a prefetch is,
/// because alerts and canaries must see it, whichever headers the client sends.
fn countsAsRequest(account: *const Account) bool {
    const access = &account.access;
    return switch (account.attribution.purpose) {
        .visit => true,
        .predicted => false,
        .prefetch => access.status >= 400 and access.status != client_closed_request,
    };
}

/// Count the bytes of a browser's prefetch or preload, and mark a hit as such in the access log.
/// Any other response keeps the reason why it was not a hit.
fn recordPrefetch(loop: *LoopContext, account: *const Account) void {
    const access = &account.access;
    abi_types.bump(&loop.site_rows[account.attribution.row].body_bytes, access.body_bytes);
    if (site_response_counters.isHit(access.outcome)) {
        recordNote(loop, access.serial, .{ .reason = "browser-prefetch" });
    }
}

inline fn countResponse(loop: *LoopContext, account: *const Account, duration_us: u64) void {
    const stats = &loop.stats;
    const access = &account.access;
    const row = account.attribution.row;
    abi_types.bump(&stats.outcomes[access.outcome], 1);
    // Counting 499 as 4xx would let impatient clients fail a canary.
    const has_response = access.status != client_closed_request or
        access.flags & abi_types.AccessFlag.aborted == 0;
    if (has_response) abi_types.bump(&stats.status_class[access.status / 100], 1);
    loop.site_rows[row].count(access, has_response, account.timed_as != .nothing);
    if (access.flags & abi_types.AccessFlag.page_view != 0) {
        loop.site_rows[row].countPageView(access, account.is_peer_hit);
    }
    if (loop.history) |history| {
        if (account.timed_as != .nothing) history.countDuration(row, access.duration_us);
    }
    const bucket = @min(64 - @as(usize, @clz(duration_us)), abi_types.duration_buckets - 1);
    switch (account.timed_as) {
        .hit => {
            abi_types.bump(&stats.hit_duration[bucket], 1);
            abi_types.bump(&stats.hit_duration_sum_us, duration_us);
        },
        .other => {
            abi_types.bump(&stats.other_duration[bucket], 1);
            abi_types.bump(&stats.other_duration_sum_us, duration_us);
        },
        .nothing => {},
    }
}

fn logResponse(loop: *LoopContext, access: *const abi_types.Access) void {
    if (access.serial == abi_types.serial_unlogged) return;
    if (access.serial == 0 and loop.sites.text_every == 0) return;
    const log = loop.access_log orelse return;
    if (!log.pushResponse(access)) abi_types.bump(&loop.stats.text_dropped, 1);
}

/// Give the access log the reason for a response that has not ended yet.
pub fn recordNote(loop: *LoopContext, serial: u64, note: Note) void {
    if (serial == abi_types.serial_unlogged) return;
    if (loop.access_log) |log| log.pushNote(serial, note);
}

/// Offer a response to the request history. fetch/report.zig does this for misses.
pub fn sampleResponse(
    loop: *LoopContext,
    exchange: *const Exchange,
    request: *const Request,
    response: request_history.Response,
) void {
    const history = loop.history orelse return;
    if (exchange.peer.is_node or !belongsInHistory(exchange)) return;
    const weight = history.sample(request, response, loop.now_ms);
    if (weight == 0) return;
    history.write(request, exchange.client.address, response, weight, loop.wallUs());
}

/// Offer a response from the cache to the request history.
pub fn sampleHit(
    loop: *LoopContext,
    exchange: *const Exchange,
    request: *const Request,
    access: *const abi_types.Access,
) void {
    const is_stale = access.outcome == abi_types.Outcome.stale;
    sampleResponse(loop, exchange, request, .{
        .status = access.status,
        .outcome = access.outcome,
        .reason = if (is_stale) "stale-while-revalidate" else "fresh",
    });
}

/// Write the request's text for the access log if it is sampled, and return its serial.
pub fn recordTexts(loop: *LoopContext, exchange: *const Exchange, request: *const Request) u64 {
    const every = loop.sites.text_every;
    if (every == 0 or exchange.peer.is_node) return abi_types.serial_unlogged;
    if (loop.text_countdown > 0) {
        loop.text_countdown -= 1;
        return abi_types.serial_unlogged;
    }
    loop.text_countdown = every - 1;
    var selecting: [selecting_bytes_max]u8 = undefined;
    return pushRequest(loop, exchange, request.head.minor_version, &.{
        .method = request.head.method,
        .target = request.target,
        .authority = request.authority.slice(),
        .referer = if (request.has(.referer)) request.value(.referer) else "",
        .agent = if (request.has(.user_agent)) request.value(.user_agent) else "",
        .selecting = writeSelecting(request, &selecting),
    });
}

/// Like `recordTexts`, for a request that could not be parsed. It is logged without sampling.
pub fn recordUnparsed(loop: *LoopContext, exchange: *const Exchange) u64 {
    if (loop.sites.text_every == 0 or exchange.peer.is_node) return abi_types.serial_unlogged;
    return pushRequest(loop, exchange, 1, &.{ .method = "", .target = "", .authority = "" });
}

fn pushRequest(
    loop: *LoopContext,
    exchange: *const Exchange,
    http1_minor_version: u8,
    texts: *const Texts,
) u64 {
    const log = loop.access_log orelse return abi_types.serial_unlogged;
    loop.serial += 1;
    const serial = @as(u64, loop.number) << 56 | loop.serial;
    const protocol = exchange.peer.protocol;
    // Behind a proxy, `exchange.client` may still be the client of the previous request.
    const client = if (texts.method.len > 0) &exchange.client else &exchange.peer.client;
    const is_written = log.pushRequest(&.{
        .serial = serial,
        .received_us = loop.wallUs(),
        .minor_version = if (protocol == .http1) http1_minor_version else @backingInt(protocol),
        .client_family = client.address.family,
        .client_address = client.address.bytes,
    }, texts);
    if (is_written) return serial;
    abi_types.bump(&loop.stats.text_dropped, 1);
    return abi_types.serial_unlogged;
}

/// Write as many complete negotiation headers as fit. The value of Authorization is redacted.
fn writeSelecting(request: *const Request, out: []u8) []const u8 {
    const credentials: []const u8 = if (request.has(.authorization))
        "authorization:hidden\n"
    else
        "";
    @memcpy(out[0..credentials.len], credentials);
    var at = credentials.len;
    const bytes = request.head.bytes;
    for (request.head.headers) |header| {
        for (selecting_names) |name| {
            if (!char_scan.equalsIgnoringCase(header.name(bytes), name)) continue;
            const value = header.value(bytes);
            if (out.len - at < name.len + value.len + 2) continue;
            for ([_][]const u8{ name, ":", value, "\n" }) |part| {
                @memcpy(out[at..][0..part.len], part);
                at += part.len;
            }
        }
    }
    return out[0..at];
}
