//! Runs the stage `filling` of a miss, in which the response is written to the cache while clients
//! read it. This file feeds the body to the cache fill, starts the client's response, and handles
//! the end of the fill. storing/cache_fill.zig does the writing and makes the decisions.

const body_filter = @import("../forwarding/body_filter.zig");
const client_response = @import("../client_response.zig");
const long_lived = @import("../long_lived.zig");
const origin_response = @import("../origin_response.zig");
const peer_client = @import("peer_client.zig");
const peering = @import("peering.zig");
const phases = @import("../phases.zig");
const publishing = @import("publishing.zig");
const purge = @import("../../slab/purge/purge.zig");
const report = @import("../report.zig");
const CacheFill = @import("../storing/cache_fill.zig").CacheFill;
const Command = @import("../../shared/python_command.zig").Command;
const Error = @import("../state/error.zig").Error;
const Job = @import("../../shared/thread_pool.zig").Job;
const Miss = @import("../miss.zig").Miss;
const Object = @import("../../arena/object_layout.zig").Object;
const Objects = @import("../storing/cache_entry.zig").Objects;
const Reason = @import("../../http/caching/types.zig").Reason;

/// Start writing a response to the cache, as described by `objects`. The body is copied from the
/// cached object `source` if that is set, and otherwise comes from the fetch. Takes ownership of
/// `head`, the client's response headers, which are sent once the new object can be read.
///
/// If the write cannot start, the response is evaluated again, now or later.
/// `cache.store_rejection` then has the reason. It is null if another request has changed the URL's
/// list of variants (its Vary marker), in which case storing is tried again.
pub fn begin(
    miss: *Miss,
    objects: *const Objects,
    source: ?*Object,
    head: *Command,
    reason: Reason,
) Error!void {
    const fill = miss.input.arena.allocator().create(CacheFill) catch |err| {
        head.destroy();
        return err;
    };
    fill.* = .{
        .input = &miss.input,
        .cache = &miss.cache,
        .fetch = miss.fetch.?,
        .body = &miss.body,
        .objects = objects.*,
        .source = source,
        .head = head,
        .reason = reason,
        .is_check = miss.background.isCheck(),
        .unwritten = miss.body.complete orelse "",
    };
    miss.enter(.{ .filling = fill });
    if (fill.admit(isNeeded(miss))) |rejection| return restart(miss, rejection);
    try advance(miss, fill);
}

/// Whether the response must be stored even if the admission policy would reject it, because
/// passing it through would cost more than one miss. Requests that wait for it, here or on a peer,
/// would each go to the origin. A large file could not be cached in slices, and an image would be
/// converted again.
fn isNeeded(miss: *const Miss) bool {
    return miss.cache.hasWaiters() or
        miss.input.isForPeer() or
        miss.slices.layout != null or
        miss.slices.range != null or
        miss.image.result != null;
}

/// Write the body bytes that have arrived to the cache, and start the client's response as soon as
/// the new object can be read. This can return an error only before that response has started.
pub fn advance(miss: *Miss, fill: *CacheFill) Error!void {
    if (fill.head != null) switch (fill.open()) {
        .needs_job => return miss.submit(runWrite, phases.onJobDone),
        .refused => |rejection| return restart(miss, rejection),
        .finished => |finished| {
            if (!finished.is_stored) peer_client.preventCopy(miss);
            if (finished.is_stored) publishing.recordLinks(&miss.input, finished.object);
            client_response.sendStored(miss, fill.takeHead(), finished.object, fill.reason);
            if (!finished.is_stored) report.recordBrokenBody(miss, miss.input.primaryKey());
            miss.loop().slab.unpin(finished.object);
            return miss.finishUnlessSliced();
        },
        .readable => |object| {
            client_response.sendStored(miss, fill.takeHead(), object, fill.reason);
        },
    };
    stream(miss, fill);
}

fn runWrite(job: *Job) void {
    Miss.ofJob(job).stage.filling.writeBlocking();
}

fn restart(miss: *Miss, rejection: ?Reason) Error!void {
    miss.enter(.buffering);
    miss.cache.store_rejection = rejection;
    miss.cache.store_attempts +|= 1;
    if (!miss.hasClient() and !miss.input.is_background) return miss.finish();
    var scratch = miss.input.context.scratch();
    if (miss.peer.source == null) return origin_response.storeOrPass(miss, &scratch);
    miss.enter(.peering);
    try peering.advance(miss, &scratch);
}

fn stream(miss: *Miss, fill: *CacheFill) void {
    body_filter.setStoringWindow(&miss.input, miss.fetch.?);
    while (true) {
        if (fill.needsBytes()) miss.readBody();
        switch (fill.append()) {
            .needs_job => return miss.submit(runWrite, phases.onJobDone),
            .idle => return wait(miss, fill),
            .out_of_space => return continueWithoutCache(miss, fill),
            .corrupt => return abort(miss),
            .written => {},
        }
        switch (miss.body.state) {
            .open => fill.notifyReaders(),
            .ended => return publish(miss, fill),
            .failed => return abort(miss),
        }
    }
}

/// Wait for more body bytes of a response that is being cached. If the origin has paused for so
/// long that the response counts as a live stream, stop caching it and pass it through instead. If
/// no client has read it for too long, abort it.
fn wait(miss: *Miss, fill: *CacheFill) void {
    if (fill.mayBeLiveStream() and long_lived.admitIfSilent(miss)) {
        return continueWithoutCache(miss, fill);
    }
    if (fill.findCheckWaitMs() == 0 and fill.checkUnread()) return abort(miss);
    if (!miss.fetch.?.hasAlarm()) miss.fetch.?.setAlarm(fill.findCheckWaitMs());
}

fn publish(miss: *Miss, fill: *CacheFill) void {
    const finished = fill.publishStreamed() orelse return abort(miss);
    const object = finished.object;
    if (finished.is_stored) publishing.recordLinks(&miss.input, object);
    if (!finished.is_stored) report.recordBrokenBody(miss, purge.primaryOf(object.key()));
    miss.loop().slab.unpin(object);
    miss.finish();
}

/// Stop writing the response to the cache, and finish the miss. The clients that were reading the
/// incomplete object have their responses aborted.
pub fn abort(miss: *Miss) void {
    report.recordBrokenBody(miss, miss.input.primaryKey());
    miss.finish();
}

/// Stop caching a response, because the cache has no space for it or it has turned out to be a live
/// stream. The client that caused the fetch gets the rest directly from the origin. Other clients
/// that were reading the incomplete object have their responses aborted.
fn continueWithoutCache(miss: *Miss, fill: *CacheFill) void {
    const loop = miss.loop();
    loop.shared.cache_locks.rememberUncacheable(miss.cache.key, loop.now_ms);
    const source = &(miss.client() orelse return abort(miss)).source;
    if (fill.is_for_range or source.kind != .object) return abort(miss);
    report.recordBrokenBody(miss, purge.primaryOf(fill.object.?.key()));
    source.continues_as_stream = true;
    fill.dropWrittenOutput();
    miss.fetch.?.openWindow();
    miss.fetch.?.wake();
    miss.cache.end(loop);
    miss.enter(.passing);
}
