//! The life of a request that needs an origin. It continues proxy/phases.zig; start at `runPhase`.
//!
//! This directory contains no caching rules and no site rules. It calls those in http/caching and
//! rules/origin.
//!
//! The directory has layers, and a file imports only its own layer and those below it:
//!
//! - This directory and drivers/ run the stages. Only they use `Miss` and change its stage.
//! - peers/ chooses the peers to try, and verifies their responses.
//! - slices/ decides which parts of a large file to request, and sends and stores them.
//! - storing/ writes responses to the slab, and removes those that a request has changed.
//! - forwarding/ has the parts of a request and of a body that origins and peers have in common.
//! - learning/ applies what Python has learned, and collects its input.
//! - messages/ sends messages to Python, within budgets.
//! - state/ has the data of a miss that the layers above share.
//!
//! Code below the top layer takes the parts of a miss that it needs, and returns a result that says
//! what must happen next. See docs/development/internals/fetch.md.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const request_events = @import("../proxy/request_events.zig");
const adaptive_ttl = @import("learning/adaptive_ttl.zig");
const admission = @import("admission.zig");
const client_limit = @import("client_limit.zig");
const client_response = @import("client_response.zig");
const hints = @import("learning/hints.zig");
const long_lived = @import("long_lived.zig");
const lookup = @import("lookup.zig");
const origin_request = @import("origin_request.zig");
const origin_response = @import("origin_response.zig");
const passthrough = @import("passthrough.zig");
const failure = @import("failure.zig");
const removed_files = @import("removed_files.zig");
const revalidations = @import("learning/revalidations.zig");
const body_forwarding = @import("body_forwarding.zig");
const collapsing = @import("collapsing.zig");
const routing = @import("routing.zig");
const peers_serving = @import("peers/serving.zig");
const proxy_exchange = @import("../proxy/exchange.zig");
const response_commands = @import("../downstream/response_commands.zig");
const teardown = @import("../downstream/teardown.zig");
const forward_auth = @import("drivers/forward_auth.zig");
const peer_client = @import("drivers/peer_client.zig");
const peering = @import("drivers/peering.zig");
const publishing = @import("drivers/publishing.zig");
const shielding = @import("drivers/shielding.zig");
const slicing = @import("drivers/slicing.zig");
const filling = @import("drivers/filling.zig");
const Error = @import("state/error.zig").Error;
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Job = @import("../shared/thread_pool.zig").Job;
const Miss = @import("miss.zig").Miss;
const Misses = @import("miss.zig").Misses;
const Scratch = @import("../http/scratch.zig").Scratch;

/// How many chunks of response bodies a thread compresses in one iteration of its event loop. The
/// limit bounds the delay that compression causes to cache hits.
const compression_steps_max = 2;
const timers_per_iteration_max = 64;

/// Do the work of the miss's current stage, until it must wait for the client, an upstream server,
/// the disk or Python.
fn runPhase(miss: *Miss) Error!void {
    var scratch = miss.input.context.scratch();
    try body_forwarding.send(miss, &scratch);
    switch (miss.stage) {
        .routing => if (try routing.route(miss, &scratch)) try checkRequest(miss, &scratch),
        .authorizing => if (try forward_auth.receive(miss, &scratch)) try runPhase(miss),
        .waiting => if (!collapsing.keepsWaiting(miss)) try checkRequest(miss, &scratch),
        .looking_up => try checkRequest(miss, &scratch),
        .peering => try peering.advance(miss, &scratch),
        .fetching, .buffering => try receiveResponse(miss, &scratch),
        .filling => |fill| try filling.advance(miss, fill),
        .passing => passthrough.advance(miss),
        .slicing => try slicing.advance(miss, miss.slices.transfer.?),
        .aborted => admission.advanceAborted(miss),
        // A miss in these stages continues only when its job ends or Python replies.
        .verifying, .invalidating, .queued, .converting => {},
        .tunneling, .finished => {},
    }
}

/// Check the preconditions of a request, and look it up in the cache if they hold. The request is
/// rejected if, for example, the limit on tunnels is reached. It is suspended if, for example, its
/// body is still being buffered, and this function then runs again after the wait.
fn checkRequest(miss: *Miss, scratch: *Scratch) Error!void {
    if (peers_serving.disagrees(&miss.input)) return peer_client.decline(miss);
    if (!try peer_client.awaitPurges(miss)) return;
    if (!try body_forwarding.buffer(miss, scratch)) return;
    if (long_lived.exceedsTunnelLimit(miss)) return long_lived.rejectTunnel(miss, scratch);
    try lookUpCache(miss, scratch);
}

/// Serve a stored response, wait for the fetch of another request, or start a fetch.
fn lookUpCache(miss: *Miss, scratch: *Scratch) Error!void {
    try origin_request.prepare(&miss.input, scratch);
    if (slicing.tryResumeHit(miss)) return;
    const plan = try lookup.plan(miss, scratch);
    if (plan != .handled and !try client_limit.tryEnter(&miss.client_shares, &miss.input)) {
        return failure.reject(miss, scratch, .rate_limited);
    }
    switch (plan) {
        .handled, .wait => {},
        .fetch => try startFetch(miss, scratch),
        .skip => miss.finish(),
    }
}

/// Send the request to a peer, or to the origin if no peer is suitable.
fn startFetch(miss: *Miss, scratch: *Scratch) Error!void {
    miss.input.request.message.requests_per_s =
        try adaptive_ttl.findRequestRate(&miss.input, &miss.cache, scratch);
    try revalidations.beginFetch(&miss.staleness, &miss.input, &miss.cache, scratch);
    publishing.recordStatement(&miss.input);
    try peering.begin(miss, scratch);
}

/// Handle progress on an origin request. If the attempt has failed, try another origin. Otherwise,
/// once enough of the response has arrived, store it or pass it to the client.
fn receiveResponse(miss: *Miss, scratch: *Scratch) Error!void {
    const fetch = miss.fetch.?;
    if (fetch.flags.is_withdrawn and fetch.phase == .done and !fetch.hasHead()) {
        return miss.finish();
    }
    if (miss.slices.transfer) |transfer| _ = try transfer.send();
    try client_response.sendInterim(miss, scratch);
    if (origin_request.hasFailed(&miss.origin, fetch)) return origin_request.retry(miss, scratch);
    if (fetch.hasHead() and try shielding.tryRejectOldCopy(miss, scratch)) return;
    if (fetch.hasHead() and try failure.tryReplaceError(miss, scratch)) return;
    if (fetch.hasHead() and try removed_files.tryKeep(miss, scratch)) return;
    if (origin_response.isReady(miss)) try origin_response.storeOrPass(miss, scratch);
}

/// Continue a cache miss after an event or a timer, as far as it can go without waiting. This may
/// finish and free the miss, so the caller must not use it afterward.
pub fn advance(miss: *Miss) void {
    if (isClosing(miss) or miss.isInThreadPool()) return;
    if (miss.is_cancelled) return cancel(miss);
    if (miss.query) |*query| {
        query.has_deferred_work = true;
        return;
    }
    runPhase(miss) catch failure.abort(miss);
    collapsing.checkOrphan(miss);
    miss.destroyIfDone();
}

/// Abort a miss that has no client, such as a background fetch, to free its memory. If a job in the
/// thread pool is using the miss, it ends after that job. The caller must not use it afterward.
pub fn cancel(miss: *Miss) void {
    std.debug.assert(!miss.hasClient());
    miss.is_cancelled = true;
    if (miss.isInThreadPool()) {
        // Close the origin connection now. The job does not use it, and it may hold much kernel
        // memory.
        const fetch = miss.fetch orelse return;
        return if (fetch.phase == .exchanging) fetch.fail(.closed);
    }
    if (miss.stage == .filling) filling.abort(miss) else miss.finish();
    miss.destroyIfDone();
}

/// Whether the client has left, but the miss has not yet processed the CLOSED event that reports
/// this. The miss must not advance in between, because the handler of that event decides whether
/// its fetch continues.
fn isClosing(miss: *const Miss) bool {
    return miss.downstream.exchange != null and !miss.hasClient() and !miss.isStoring();
}

/// Pass Python's reply to the miss that waits for this query, and continue that miss, which may
/// free it. `reply` is null after a timeout. Does nothing if no miss waits for the query any more.
pub fn onReply(misses: *Misses, query_id: u64, reply: ?[]const u8) void {
    if (isClosing(misses.queries.get(query_id) orelse return)) processEvents(misses);
    const miss = misses.queries.get(query_id) orelse return;
    const query = miss.takeQuery().?;
    if (query.has_deferred_work and miss.fetch != null) miss.setTimer(0);
    var scratch = misses.context.scratch();
    query.on_reply(miss, &scratch, reply) catch failure.abort(miss);
    collapsing.checkOrphan(miss);
    miss.destroyIfDone();
}

/// Continue a miss after its job in the thread pool (see `Miss.submit`) has ended. This may finish
/// and free the miss.
pub fn onJobDone(job: *Job) void {
    const miss = Miss.ofJob(job);
    miss.leaveThreadPool();
    advance(miss);
}

pub fn onFetchProgress(fetch: *Fetch) void {
    advance(@ptrCast(@alignCast(fetch.context.?)));
}

// ---------------------------------------------------------------- events of the client side

/// Process all pending events from this thread's client connections, in order. An event reports a
/// new miss, a part of a request body, a client that can take more data, or one that has left.
pub fn processEvents(misses: *Misses) void {
    while (processEvent(misses)) {}
}

/// Process the oldest pending event from this thread's client connections, such as a new miss or a
/// part of a request body. Returns false if there is none.
pub fn processEvent(misses: *Misses) bool {
    const blob = request_events.popLocal(misses.loop()) orelse return false;
    if (blob.event.kind == abi_types.EventKind.request) {
        start(misses, blob);
        return true;
    }
    const exchange = blob.exchange.?;
    if (blob.event.kind == abi_types.EventKind.body and
        exchange.seen.bodies_out.fetchSub(1, .seq_cst) == proxy_exchange.bodies_out_max)
    {
        response_commands.resumeBody(misses.context.worker, exchange);
    }
    const owner = if (exchange.request == blob.event.request) exchange.miss else blob.miss;
    if (owner) |miss| consume(@ptrCast(@alignCast(miss)), blob);
    blob.slot.release();
    blob.destroy();
    return true;
}

/// Create a miss for a request that the cache could not serve at once, and start processing it. The
/// request is dropped if its client has already left.
fn start(misses: *Misses, blob: *request_events.Blob) void {
    if (blob.exchange) |exchange| {
        if (exchange.request != blob.event.request) return blob.destroy();
    }
    if (Miss.create(misses, blob)) |miss| return advance(miss);
    if (blob.exchange) |exchange| {
        teardown.close(misses.context.worker, exchange.link);
    } else {
        _ = misses.loop().shared.background_count.fetchSub(1, .seq_cst);
    }
    blob.destroy();
}

/// Pass an event from the client's connection to its miss: a part of the request body has arrived,
/// the client can take more of the response, or the request has ended.
fn consume(miss: *Miss, blob: *request_events.Blob) void {
    switch (blob.event.kind) {
        abi_types.EventKind.body => body_forwarding.receive(miss, blob),
        abi_types.EventKind.writable => if (miss.stage == .passing)
            passthrough.onWritable(miss)
        else if (miss.slices.transfer) |transfer|
            slicing.onWritable(miss, transfer),
        else => {
            if (miss.stage == .fetching and admission.isOriginWorking(miss)) {
                hints.notifyUnanswered(&miss.input);
            }
            // Other requests may be waiting for this fetch, or reading this fill.
            if (!miss.isStoring()) {
                if (miss.cache.lock != null) collapsing.orphan(miss) else admission.abort(miss);
            }
            miss.downstream.exchange = null;
            if (miss.stage == .slicing) advance(miss) else miss.destroyIfDone();
        },
    }
}

// ---------------------------------------------------------------- queues

/// Do the pending work of this thread's misses: wake those whose lock was released, run the expired
/// timers, send the batches of messages that are due to Python, and compress a bounded amount of
/// data. Call once per iteration of the event loop.
pub fn runQueues(misses: *Misses) void {
    collapsing.wakeWaiters(misses);
    slicing.resumeWaiting(misses);
    runTimers(misses);
    for (misses.context.batches()) |batch| {
        if (batch.remainingMs(misses.loop().now_ms) == 0) batch.flush(misses.loop());
    }
    for (0..compression_steps_max) |_| {
        const miss = Miss.firstIn(&misses.compressing) orelse break;
        miss.dequeue();
        miss.body.may_compress = true;
        advance(miss);
    }
}

fn runTimers(misses: *Misses) void {
    for (0..timers_per_iteration_max) |_| {
        const miss = misses.nextTimer() orelse return;
        if (miss.deadline_ms.? > misses.loop().now_ms) return;
        miss.cancelTimer();
        if (miss.query) |query| onReply(misses, query.id, null) else advance(miss);
    }
}

/// Return how long the thread may sleep before one of its misses has work, such as an expired
/// timer, or a batch of messages to Python is due. The result is in milliseconds, or null for no
/// limit.
pub fn sleepMs(misses: *Misses) ?u64 {
    if (misses.compressing.first != null) return 0;
    const now_ms = misses.loop().now_ms;
    var sleep_ms: ?u64 = if (misses.nextTimer()) |miss| miss.deadline_ms.? -| now_ms else null;
    for (misses.context.batches()) |batch| {
        const batch_ms = batch.remainingMs(now_ms) orelse continue;
        sleep_ms = @min(batch_ms, sleep_ms orelse batch_ms);
    }
    return sleep_ms;
}

/// Abort and free all remaining misses of a thread that is shutting down. The caller must already
/// have closed all client connections, and the thread pool must be idle.
pub fn closeAll(misses: *Misses) void {
    defer for (misses.context.batches()) |batch| batch.flush(misses.loop());
    defer misses.queries.clearAndFree(misses.loop().memory.allocator());
    processEvents(misses);
    while (misses.all.first) |node| {
        const miss: *Miss = @alignCast(@fieldParentPtr("in_all", node));
        miss.finish();
        miss.downstream.exchange = null;
        miss.destroyIfDone();
    }
}
