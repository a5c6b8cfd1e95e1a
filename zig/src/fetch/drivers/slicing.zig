//! Runs the stage `slicing` of a miss, which sends a large file from its cached slices and fetches
//! the missing ones. slices/slices.zig and slices/transfer.zig make the decisions.

const std = @import("std");
const http_headers = @import("../../http/headers.zig");
const object_registration = @import("../../slab/object_registration.zig");
const failure = @import("../failure.zig");
const origin_request = @import("../origin_request.zig");
const origin_response = @import("../origin_response.zig");
const report = @import("../report.zig");
const slices = @import("../slices/slices.zig");
const slices_file = @import("../slices/file.zig");
const client_limit = @import("../client_limit.zig");
const python = @import("../messages/python.zig");
const peers_request = @import("../peers/request.zig");
const peers_response = @import("../peers/response.zig");
const peering = @import("peering.zig");
const phases = @import("../phases.zig");
const Command = @import("../../shared/python_command.zig").Command;
const File = slices_file.File;
const Error = @import("../state/error.zig").Error;
const Headers = http_headers.Headers;
const Input = @import("../state/input.zig").Input;
const Job = @import("../../shared/thread_pool.zig").Job;
const Layout = @import("../../slab/slice_layout.zig").Layout;
const Miss = @import("../miss.zig").Miss;
const Misses = @import("../miss.zig").Misses;
const Object = @import("../../arena/object_layout.zig").Object;
const Part = @import("../../http/caching/reply.zig").Part;
const Reason = @import("../../http/caching/types.zig").Reason;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Transfer = @import("../slices/transfer.zig").Transfer;
const Transformed = @import("../../rules/origin/response_rules.zig").Transformed;

/// Adapt a response that will not be cached to the client's request, whose range the node may have
/// widened to whole cache slices. If the response contains the client's range, cut that out of it
/// and return false, so that the caller forwards it.
///
/// If the client cannot use the response, return true. The request has then been repeated through
/// `send`, in its original form or without a range that could corrupt the download, or it has
/// failed.
pub fn fitOrRepeat(
    miss: *Miss,
    scratch: *Scratch,
    response: *Transformed,
    send: *const fn (*Miss, *Scratch) Error!void,
) Error!bool {
    const loop = miss.loop();
    const is_unsafe = miss.fetch.?.reading.head.status == 206 and
        try origin_request.dropUnsafeRange(&miss.input, scratch, response.evaluated);
    const fetch = miss.fetch.?;
    if (try slices.abandon(&miss.slices, &miss.input, &miss.cache, fetch, scratch, response)) {
        return false;
    }
    if (!is_unsafe and !miss.cache.replacesPreconditions()) {
        try failure.respond(miss, scratch, .invalid);
        return true;
    }
    const slab = loop.slab;
    if (miss.cache.stale) |stale| {
        if (miss.input.request.isImpersonal() and !miss.input.isAnonymous()) {
            object_registration.delete(slab, stale.key()) catch {};
        }
    }
    miss.cache.unpinStale(loop);
    miss.cache.may_collapse, miss.cache.is_conditional = .{ false, false };
    miss.cache.reason = .no_slices;
    miss.releaseLock(.retry_lookup);
    report.endAttempt(miss);
    miss.body.deinit();
    miss.image.reset(loop);
    miss.endFetch();
    if (miss.hasClient()) try send(miss, scratch) else miss.finish();
    return true;
}

/// Whether `object` stands for a large file that is cached in slices, and the slice with the first
/// byte of the response `head` is not cached. Such a response is reported as a miss.
pub fn lacksFirstSlice(miss: *const Miss, object: *Object, head: *const Command) bool {
    const file = File{
        .loop = miss.loop(),
        .manifest = object,
        .layout = Layout.of(object) orelse return false,
    };
    if (!hasBody(miss, head)) return false;
    const offset = if (miss.multipart.len > 0)
        miss.multipart[0].span.offset
    else
        head.response.offset;
    return file.find(file.numberAt(offset)) == null;
}

fn hasBody(miss: *const Miss, head: *const Command) bool {
    return miss.hasClient() and
        miss.input.snapshot.request.method != .head and
        (head.response.status == 200 or head.response.status == 206);
}

/// Start a response whose body comes from the slices of a large file. `head` has the response
/// headers, and its object is the file's manifest: the cache entry with the headers and the slice
/// layout. The sending begins in a later iteration of the event loop.
pub fn respond(miss: *Miss, head: *Command) void {
    const manifest = head.object.?;
    defer miss.loop().slab.unpin(manifest);
    head.object, head.response.object = .{ null, 0 };
    // Attach the manifest, so that a peer receives its metadata. The transfer keeps it pinned.
    if (miss.multipart.len == 0) head.manifest = manifest;
    const single = [_]Part{.{
        .framing = "",
        .span = .{ .offset = head.response.offset, .length = head.response.length },
    }};
    const parts = if (!hasBody(miss, head))
        &.{}
    else if (miss.multipart.len > 0)
        miss.multipart
    else
        &single;
    begin(miss, manifest, head, parts);
}

/// Take over a cache hit on a large file that has reached a slice that is not cached
/// (proxy/sliced_body.zig), and fetch and send the rest of the body. Returns false if this miss was
/// not created for that purpose.
pub fn tryResumeHit(miss: *Miss) bool {
    const exchange = miss.client() orelse return false;
    const cursor = &(exchange.source.walk orelse return false).cursor;
    begin(
        miss,
        cursor.manifest,
        null,
        &.{.{ .framing = "", .span = .{ .offset = cursor.at, .length = cursor.end - cursor.at } }},
    );
    return true;
}

fn begin(miss: *Miss, manifest: *Object, head: ?*Command, parts: []const Part) void {
    const loop = miss.loop();
    const transfer = miss.input.arena.allocator().create(Transfer) catch {
        if (head) |command| command.destroy();
        miss.finish();
        return miss.abortResponse();
    };
    loop.slab.pin(manifest);
    transfer.* = .{
        .input = &miss.input,
        .state = &miss.slices,
        .downstream = &miss.downstream,
        .body = &miss.body,
        .file = .{ .loop = loop, .manifest = manifest, .layout = Layout.of(manifest).? },
        .head = head,
        .budget_bytes = if (miss.slices.skips_slices) 0 else findBudgetBytes(&miss.input),
        .started_ms = loop.now_ms,
        .used_ms = loop.now_ms,
    };
    std.debug.assert(miss.slices.transfer == null);
    miss.slices.transfer = transfer;
    // Until the head is sent, an error must send a peer to its next source.
    if (head != null) miss.downstream.setPeerResult(.declined);
    miss.dequeue();
    miss.background.finish(&miss.input, &miss.cache, miss.fetch);
    miss.releaseLock(.retry_lookup);
    miss.cache.end(miss.loop());
    const url = miss.input.event.event.hash[0];
    miss.cache.setKey(.{ .url = url, .collapse = url });
    miss.cache.may_collapse, miss.cache.is_conditional = .{ true, false };
    miss.enter(.slicing);
    miss.setTimer(0);
    transfer.parts = miss.input.arena.allocator().dupe(Part, parts) catch {
        return abort(miss, transfer, "out-of-memory");
    };
    miss.input.keepRequest() catch abort(miss, transfer, "out-of-memory");
}

/// Return how many bytes of newly fetched slices one response may add to the cache. The limit keeps
/// a single download of a large file from evicting everything else.
fn findBudgetBytes(input: *const Input) u64 {
    if (peers_request.isOwner(input)) return findOwnerBudgetBytes(input);
    return input.options().cache.object_bytes_max;
}

/// Return how many bytes of newly fetched slices one response may add to the cache of a file's
/// owner, the node that fetches the file for all nearby nodes. The owner gets the sum of their
/// limits, up to half of its cache. Other nodes call this too, and assume that the owner's cache is
/// as large as their own.
fn findOwnerBudgetBytes(input: *const Input) u64 {
    const own_bytes: u64 = input.options().cache.object_bytes_max;
    const all_bytes = own_bytes *| peers_request.countNearNodes(input);
    return @max(own_bytes, @min(all_bytes, input.loop().slab.arena.bytes.len / 2));
}

/// Send the slices of a large file to the client and fetch the missing ones, until the response is
/// complete or must wait for the client, the origin or the disk.
pub fn advance(miss: *Miss, transfer: *Transfer) Error!void {
    if (isSuspended(miss, transfer)) return;
    miss.dequeue();
    var scratch = miss.input.context.scratch();
    if (!transfer.has_started) {
        try transfer.start(&miss.cache, &scratch, miss.upstream());
        if (transfer.stream == null) closeFetch(miss);
    }
    while (!isSuspended(miss, transfer)) {
        const sending = try transfer.send();
        if (sending == .unverified) {
            transfer.hold(sending.unverified.number, sending.unverified.slice);
            return miss.submit(runVerify, phases.onJobDone);
        }
        scratch = miss.input.context.scratch();
        const step = try transfer.receive(&scratch);
        releaseUnused(miss, transfer);
        switch (step) {
            .progressed => {},
            .blocked => if (sending == .blocked) return sleep(miss, transfer),
            .needs_request => try sendRequest(miss, transfer, &scratch),
            .needs_job => miss.submit(runWrite, phases.onJobDone),
            .exhausted => {
                if (miss.body.state == .failed) report.recordBrokenBody(miss, "");
                const may_go_on = transfer.endStream();
                closeFetch(miss);
                if (!may_go_on) abort(miss, transfer, "incomplete");
            },
        }
    }
}

fn runVerify(job: *Job) void {
    Miss.ofJob(job).slices.transfer.?.verifyHeld();
}

fn runWrite(job: *Job) void {
    Miss.ofJob(job).slices.transfer.?.writeBlocking();
}

/// Release the upstream resources that a download of slices no longer needs. If it has stopped
/// reading the response, end the fetch. If the whole body has been read, stop counting the request
/// toward the origin's connection limit.
fn releaseUnused(miss: *Miss, transfer: *const Transfer) void {
    if (miss.fetch == null) return;
    if (transfer.stream == null) return closeFetch(miss);
    if (miss.body.state != .open) miss.releaseOriginSlot();
}

fn closeFetch(miss: *Miss) void {
    miss.endFetch();
    if (miss.origin.attempts) |*attempts| attempts.cancel();
}

/// Whether the loop that sends and fetches a file's slices must stop for now: the miss waits for a
/// disk job or for an upstream response, or it has ended this transfer.
fn isSuspended(miss: *const Miss, transfer: *const Transfer) bool {
    return miss.stage != .slicing or miss.slices.transfer != transfer or miss.isInThreadPool();
}

fn sleep(miss: *Miss, transfer: *Transfer) void {
    transfer.closeIfIdle();
    releaseUnused(miss, transfer);
    if (transfer.isDone()) return miss.finish();
    if (transfer.usesLock()) miss.enqueue(&miss.misses.slice_waiting);
    if (transfer.findSleepMs(miss.deadline_ms != null)) |sleep_ms| miss.setTimer(sleep_ms);
}

fn sendRequest(miss: *Miss, transfer: *const Transfer, scratch: *Scratch) Error!void {
    if (transfer.findHeadWaitMs()) |wait_ms| miss.setTimer(wait_ms);
    if (!try client_limit.tryEnter(&miss.client_shares, &miss.input)) {
        return failure.reject(miss, scratch, .rate_limited);
    }
    // The owner applies its limit to each request separately. A download in many requests could
    // thus flush its cache, so this node stops using the owner once their sum reaches the limit.
    const is_in_budget = transfer.peer_bytes < findOwnerBudgetBytes(&miss.input);
    try peering.beginSlices(miss, scratch, transfer.uses_owner and is_in_budget);
}

/// Continue sending the slices of a large file, after the client has read most of the data that was
/// queued for it. This may free the miss, so the caller must not use it afterward.
pub fn onWritable(miss: *Miss, transfer: *Transfer) void {
    if (miss.stage == .slicing) return phases.advance(miss);
    _ = transfer.send() catch abort(miss, transfer, "out-of-memory");
}

/// Handle the origin's response to a range request for the missing slices of a cached file. If it
/// has the same version of the file, start reading it. Otherwise, retry, start the client's request
/// over, or fail. The site's rules have already been applied to `headers`.
pub fn onResponse(miss: *Miss, scratch: *Scratch, headers: Headers) Error!void {
    const transfer = miss.slices.transfer.?;
    const fetch = miss.fetch.?;
    const status = fetch.reading.head.status;
    if (transfer.isReplacedBy(status)) return replace(miss, scratch, transfer.file);
    report.endAttempt(miss);
    miss.enter(.slicing);
    const attempts = &miss.origin.attempts.?;
    const may_restart = transfer.head != null;
    switch (try transfer.onResponse(&miss.cache, fetch, attempts, scratch, headers)) {
        .opened => try advance(miss, transfer),
        .retry => {
            miss.endFetch();
            try advance(miss, transfer);
        },
        .failed => if (may_restart and slices.isClientRejected(&miss.input, status)) {
            // Start over without slicing. The file stays in the cache.
            restart(miss);
            miss.input.restart_count = slices.restarts_max;
        } else try failure.respond(miss, scratch, .invalid),
        .retired => |cause| {
            if (may_restart) restart(miss) else abort(miss, transfer, @tagName(cause));
        },
    }
}

/// Handle another node's response to a request for the missing slices of a cached file. Returns
/// false if the response does not have those bytes in the right version, so that the caller must
/// try the next peer or the origin.
pub fn tryUsePeerResponse(miss: *Miss, scratch: *Scratch, head: peers_response.Head) Error!bool {
    const transfer = miss.slices.transfer.?;
    const fetch = miss.fetch.?;
    const result = if (head.isServed()) transfer.check(fetch, head.headers) else .failed;
    peers_response.recordSlices(&miss.peer, &miss.input, fetch, head, result == .accepted);
    // A peer may have an older version, so the origin decides whether the file has changed, unless
    // this node cannot reach it.
    const is_retired = result == .changed and
        miss.peer.source.?.operation == .fallback and
        transfer.head != null;
    if (result != .accepted and !is_retired) return false;
    miss.enter(.slicing);
    if (is_retired) {
        slices.retire(&miss.input, &miss.cache, transfer.file, result);
        restart(miss);
    } else {
        report.countClientResponse(miss);
        if (head.result != .entry and !miss.input.request.isImpersonal()) transfer.stopStoring();
        try transfer.openStream(scratch, miss.upstream().?, result.accepted);
        try advance(miss, transfer);
    }
    return true;
}

/// Handle a failed or rejected request for the missing slices of a file. Returns false if the
/// caller must send the error to the client. Otherwise, the response has been aborted, or continues
/// from the slices that are cached.
pub fn onFailure(miss: *Miss, transfer: *Transfer, reason: Reason) bool {
    switch (transfer.onFailure()) {
        .send_error => return false,
        .abort => abort(miss, transfer, reason.code()),
        .proceed => {
            closeFetch(miss);
            miss.enter(.slicing);
            miss.setTimer(0);
        },
    }
    return true;
}

/// Finish a miss that sends a file from slices. If the response is incomplete, abort it and notify
/// Python, so that the client does not mistake a partial body for a complete one.
fn abort(miss: *Miss, transfer: *const Transfer, detail: []const u8) void {
    const is_incomplete = transfer.isReading() or transfer.head != null;
    if (is_incomplete) python.notify(&miss.input, .immediate, .{ .slices_interrupted = detail });
    miss.finish();
    if (is_incomplete) miss.abortResponse();
}

/// Remove a sliced file from the cache because it has changed at the origin. The response to the
/// request for its slices is then handled like that of an ordinary miss.
fn replace(miss: *Miss, scratch: *Scratch, file: File) Error!void {
    slices.retire(&miss.input, &miss.cache, file, .changed);
    miss.slices.reset();
    miss.cache.forward, miss.cache.reason = .{ .partial, .partial };
    try origin_response.storeOrPass(miss, scratch);
}

/// Start a request over from the cache lookup, because the cached version of the sliced file that
/// it was about to send can no longer be completed from the origin.
fn restart(miss: *Miss) void {
    miss.input.restart_count += 1;
    miss.slices.reset();
    miss.endFetch();
    miss.cache.end(miss.loop());
    miss.origin.attempts = null;
    miss.peer = .{};
    miss.enter(.looking_up);
    miss.setTimer(0);
}

/// Schedule this thread's downloads of sliced files that have work because of a slice lock: either
/// the lock that they wait for was released, or another request waits for theirs. Call once per
/// iteration of the event loop.
pub fn resumeWaiting(misses: *Misses) void {
    var next: ?*std.DoublyLinkedList.Node = misses.slice_waiting.first orelse return;
    const wake_count = misses.loop().shared.slice_locks.wake_count.load(.seq_cst);
    if (wake_count == misses.seen_slice_wake_count) return;
    misses.seen_slice_wake_count = wake_count;
    while (next) |node| : (next = node.next) {
        const miss: *Miss = @alignCast(@fieldParentPtr("in_queue", node));
        if (miss.slices.transfer.?.isWoken()) miss.setTimer(0);
    }
}
