//! Enforces the limit on concurrent connections to an origin. Each origin request needs a *slot*,
//! which is the permission to use one of these connections.
//!
//! While half of the origin's connections are free, a miss takes a slot directly. Otherwise it
//! waits in Python's fair queue (neuro/edge/origins/slot_queries.py), which grants a slot or times
//! out. If Python stalls, only the origin's connection limit applies.
//!
//! Every request for a slot that Python receives is followed by exactly one release message, so no
//! slot can leak.
//!
//! Most origins finish a request even if its connection closes. If the operator has set a limit, a
//! request therefore keeps its slot after its client has left, as in HAProxy without
//! `abortonclose`. Otherwise a client could exceed the limit by aborting its requests.

const std = @import("std");
const origin_set = @import("../upstream/origin_set.zig");
const collapsing = @import("collapsing.zig");
const python = @import("messages/python.zig");
const failure = @import("failure.zig");
const origin_request = @import("origin_request.zig");
const forward_auth = @import("drivers/forward_auth.zig");
const origin_slot = @import("forwarding/origin_slot.zig");
const topics = @import("messages/topics.zig");
const Error = @import("state/error.zig").Error;
const Input = @import("state/input.zig").Input;
const Miss = @import("miss.zig").Miss;
const Origin = @import("../upstream/origin_state.zig").Origin;
const Scratch = @import("../http/scratch.zig").Scratch;
const SlotKind = @import("../upstream/connection_slots.zig").Kind;

/// How often a miss that is queued for an origin connection checks that Python, which manages the
/// queue, is still running, and that its response is still wanted.
const poll_interval_ms = 250;
/// If Python, which manages the queues for origin connections, has not reacted for this long, it
/// counts as stalled. Requests then take free connections without waiting for their turn.
const stalled_ms = 2000;

/// Start the origin request as soon as the origin's connection limit allows it. If connections are
/// scarce, the miss first waits in a queue. If that wait fails, the client gets a stale response or
/// an error.
pub fn acquire(miss: *Miss, origin: *Origin) Error!void {
    const self = &miss.admission;
    std.debug.assert(self.slot == null and self.release_message == null);
    self.origin = origin;
    self.is_granted = false;
    if ((origin.slots.hasQuota() or isPythonStalled(&miss.input, origin)) and tryTakeSlot(miss)) {
        return origin_request.startFetch(miss);
    }
    const query_id = miss.input.context.nextId();
    miss.enter(.{ .queued = .{ .since_ms = miss.loop().now_ms, .query_id = query_id } });
    try wait(miss);
}

/// Return a bit mask of the origins in a set that have no free connection, so that a new request
/// would have to queue. Load balancing avoids them.
pub fn findFullMembers(set: *const origin_set.OriginSet) origin_set.Mask {
    var full: origin_set.Mask = 0;
    for (set.members, 0..) |*member, index| {
        if (member.origin.isScarce()) full |= @as(origin_set.Mask, 1) << @intCast(index);
    }
    return full;
}

/// Whether a request must keep counting toward the origin's connection limit although its client
/// has left. That is so if the operator has set that limit, and the origin has received the request
/// but has not responded yet. The origin is then still working on it.
pub fn mustKeepSlot(miss: *const Miss) bool {
    if (miss.admission.slot == null) return false;
    return isOriginWorking(miss) and miss.fetch.?.origin.hasConfiguredLimit();
}

/// Whether the origin has been sent the whole request of a miss, and has not responded yet.
pub fn isOriginWorking(miss: *const Miss) bool {
    const fetch = miss.fetch orelse return false;
    return fetch.phase == .exchanging and fetch.hasSentRequest() and !fetch.hasHead();
}

/// End a miss whose response is no longer needed. If the origin is still working on the request and
/// has a configured connection limit (`mustKeepSlot`), the miss keeps its connection until the
/// origin responds. It waits for that in the stage `aborted`.
pub fn abort(miss: *Miss) void {
    const awaits_headers = miss.stage == .fetching or miss.stage == .authorizing;
    if (!awaits_headers or !mustKeepSlot(miss)) return miss.finish();
    miss.dequeue();
    miss.slices.reset();
    miss.request_body.deinit();
    miss.enter(.aborted);
}

/// Continue a miss whose client has left, and which only keeps its place in the origin's connection
/// limit. It finishes once the origin has responded, failed or timed out.
pub fn advanceAborted(miss: *Miss) void {
    if (!mustKeepSlot(miss)) return miss.finish();
    const reading = &miss.fetch.?.reading;
    while (reading.interims.items.len > 0) reading.dropInterim();
}

fn tryTakeSlot(miss: *Miss) bool {
    const self = &miss.admission;
    std.debug.assert(self.slot == null);
    const kind: SlotKind = if (self.is_granted) .granted else .direct;
    if (!self.origin.slots.tryAcquire(kind, self.origin.connectionsMax())) return false;
    if (kind == .direct) miss.releaseOriginSlot();
    self.slot = kind;
    self.origin.beginRequest();
    return true;
}

fn wait(miss: *Miss) Error!void {
    const self = &miss.admission;
    if (self.release_message == null and python.isResponsive(&miss.input)) {
        const message = python.createMessage(&miss.input, 0, .slot_release) orelse
            return error.OutOfMemory;
        if (sendRequest(miss)) self.release_message = message else message.destroy();
    }
    try miss.awaitReply(miss.stage.queued.query_id, poll_interval_ms, onReply);
}

fn sendRequest(miss: *Miss) bool {
    const self = &miss.admission;
    self.is_queued_last = miss.input.is_background and !miss.cache.hasWaiters();
    return python.send(&miss.input, miss.stage.queued.query_id, .{ .slot_acquire = .{
        .origin = @intFromPtr(self.origin),
        .is_background = self.is_queued_last,
    } });
}

/// Move a background request that is queued for an origin connection up to the priority of a
/// client's request, if a client now waits for its response. Background requests normally wait
/// behind those of all clients.
fn requeueIfAwaited(miss: *Miss) void {
    const self = &miss.admission;
    if (!self.is_queued_last or self.is_granted or !miss.cache.hasWaiters()) return;
    self.is_queued_last = false;
    miss.releaseOriginSlot();
    // A grant for the released request may still arrive.
    miss.stage.queued.query_id = miss.input.context.nextId();
}

fn onReply(miss: *Miss, scratch: *Scratch, reply: ?[]const u8) Error!void {
    const self = &miss.admission;
    if (collapsing.isAbandoned(miss)) return miss.finish();
    if (reply) |bytes| {
        switch (topics.readReply(.slot_acquire, bytes, scratch.fixed.allocator()) orelse .busy) {
            .go => self.is_granted = true,
            .busy => return rejectAsBusy(miss, scratch),
        }
    } else {
        origin_slot.requestSynchronization(&miss.input, self.origin);
    }

    // Even a granted slot may be unavailable, if other misses took slots during a stall.
    const may_start = self.is_granted or isPythonStalled(&miss.input, self.origin);
    if (may_start and tryTakeSlot(miss)) return origin_request.startFetch(miss);
    const is_timed_by_python = self.release_message != null and !may_start;
    if (!is_timed_by_python and
        miss.loop().now_ms - miss.stage.queued.since_ms >= self.origin.options.first_byte_ms)
    {
        return rejectAsBusy(miss, scratch);
    }
    requeueIfAwaited(miss);
    try wait(miss);
}

fn rejectAsBusy(miss: *Miss, scratch: *Scratch) Error!void {
    if (miss.authorization.pending != null) return forward_auth.fail(miss, scratch);
    try failure.respond(miss, scratch, .busy);
}

fn isPythonStalled(input: *const Input, origin: *const Origin) bool {
    const requested_ms = origin.slots.requested_ms.load(.monotonic);
    return requested_ms != 0 and input.loop().now_ms -| requested_ms >= stalled_ms;
}
