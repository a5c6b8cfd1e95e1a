//! Messages from a miss to the Python control plane; neuro/engine/queries.py receives them.
//!
//! A message has a topic, a payload and a copy of the request. A notification is one-way. A query
//! suspends the miss until Python replies or a deadline passes, so a stalled event loop can delay a
//! request but never block it.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const message_budgets = @import("learning/message_budgets.zig");
const request_events = @import("../proxy/request_events.zig");
const rate_limit = @import("../rules/rate_limit.zig");
const Error = @import("miss.zig").Error;
const Input = @import("state/input.zig").Input;
const Miss = @import("miss.zig").Miss;
const Scratch = @import("../http/scratch.zig").Scratch;
const Text = @import("../proxy/head_writer.zig").Text;

/// Limit on the messages that Python has not read yet, in case it stalls.
const unread_messages_max = 4096;

/// Continues a miss. `reply` is null if Python has not replied in time, and is valid during the
/// call.
pub const OnReply = *const fn (miss: *Miss, scratch: *Scratch, reply: ?[]const u8) Error!void;

/// The query that a miss waits for.
pub const Query = struct {
    id: u64,
    on_reply: OnReply,
    /// Whether the fetch or the client made progress in the meantime.
    has_deferred_work: bool = false,
};

/// Send a query and suspend the miss. `on_reply` runs in a later step, unless the miss finishes
/// first. The query uses the miss's timer.
pub fn query(
    miss: *Miss,
    topic: []const u8,
    payload: []const u8,
    timeout_ms: u64,
    on_reply: OnReply,
) error{OutOfMemory}!void {
    _ = takeQuery(miss);
    const id = miss.input.context.nextId();
    const is_sent = isResponsive(&miss.input) and send(&miss.input, topic, id, &.{payload});
    try awaitReply(miss, id, if (is_sent) timeout_ms else 0, on_reply);
}

/// Suspend the miss until the reply to a query from `send`. After a timeout, `on_reply` may call
/// this again.
pub fn awaitReply(
    miss: *Miss,
    query_id: u64,
    timeout_ms: u64,
    on_reply: OnReply,
) error{OutOfMemory}!void {
    try miss.input.context.queries.put(miss.loop().memory.allocator(), query_id, miss);
    miss.memory.account.charge(estimatePythonBytes(&miss.input));
    if (!miss.input.is_background and !miss.counted.query) {
        abi_types.bump(&miss.loop().stats.slow_path, 1);
    }
    miss.counted.query = true;
    miss.query = .{ .id = query_id, .on_reply = on_reply };
    miss.setTimer(timeout_ms);
}

/// Python keeps a copy of the request, and a few objects, until it replies.
fn estimatePythonBytes(input: *const Input) u64 {
    return input.event.event.data_length + (4 << 10);
}

/// Send a notification. It is dropped if Python is far behind.
pub fn notify(input: *const Input, topic: []const u8, payload: []const u8) void {
    if (isResponsive(input)) _ = send(input, topic, 0, &.{payload});
}

/// Like `notify`, but on a busy node the notification joins a batch
/// (learning/report_batch.zig), so other messages may overtake it.
pub fn notifyRoutine(input: *const Input, topic: []const u8, payload: []const u8) void {
    if (!isResponsive(input)) return;
    const message = createMessage(input, topic, 0, &.{payload}) orelse return;
    const batch = &input.context.report_batch;
    if (batch.count == 0 and admit(input, &message_budgets.unbatched)) return post(input, message);
    batch.add(input.loop(), message);
}

/// Send a notification even if Python is far behind. The caller must bound their number, for
/// example to one per query that Python has received.
pub fn notifyAlways(input: *const Input, topic: []const u8, payload: []const u8) void {
    _ = send(input, topic, 0, &.{payload});
}

/// Count an optional message against node-wide rate limits, and return whether they admit it.
pub fn admit(input: *const Input, limits: []const rate_limit.Limit) bool {
    const event = &input.event.event;
    const limiter = rate_limit.Limiter{
        .buckets = input.loop().shared.rate_limits,
        .site_id = 0,
        .address = &.{ .family = event.client_family, .bytes = event.client_address },
        .now_ns = input.loop().now_us * std.time.ns_per_us,
    };
    // The node's limit comes first. It rejects most messages under load, and its bucket is cached.
    return limiter.findWait(limits[0..1]) == 0 and limiter.take(limits) == 0;
}

/// Whether Python keeps up with the messages.
pub fn isResponsive(input: *const Input) bool {
    const shared = input.loop().shared;
    return shared.unread_events.load(.monotonic) < unread_messages_max and
        shared.buffer_budget.hasRoomForMessages();
}

/// Stop waiting for the pending query, if there is one. A later reply is ignored.
pub fn takeQuery(miss: *Miss) ?Query {
    const pending = miss.query orelse return null;
    _ = miss.input.context.queries.swapRemove(pending.id);
    miss.memory.account.refund(estimatePythonBytes(&miss.input));
    miss.query = null;
    miss.cancelTimer();
    return pending;
}

/// Send a message with a payload in parts, or return false if out of memory. The `query_id` of a
/// notification is 0.
pub fn send(
    input: *const Input,
    topic: []const u8,
    query_id: u64,
    payload: []const []const u8,
) bool {
    post(input, createMessage(input, topic, query_id, payload) orelse return false);
    return true;
}

/// Allocate a message for `post`, or return null if out of memory.
pub fn createMessage(
    input: *const Input,
    topic: []const u8,
    query_id: u64,
    payload: []const []const u8,
) ?*request_events.Blob {
    var length = 2 * @sizeOf(u64) + @sizeOf(u32) + topic.len;
    for (payload) |part| length += part.len;
    const message, const buffer = input.event.copyRequest(abi_types.EventKind.report, length) orelse
        return null;
    var text = Text{ .out = buffer };
    for ([_]u64{ input.id, query_id }) |id| text.putWide(id) catch unreachable;
    text.putText(topic) catch unreachable;
    for (payload) |part| text.put(part) catch unreachable;
    return message;
}

pub fn post(input: *const Input, message: *request_events.Blob) void {
    _ = input.loop().shared.unread_events.fetchAdd(1, .monotonic);
    request_events.sendToPython(input.loop(), message);
}
