//! Sends messages from the engine's handling of a cache miss to Python, where
//! neuro/engine/queries.py receives them.
//!
//! topics.zig declares the messages. Each is sent with a copy of the request. A notification is
//! one-way. A query (`Miss.sendQuery`) suspends the miss until Python replies or a deadline passes,
//! so a stalled event loop can delay a request but never block it.

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const message_budgets = @import("message_budgets.zig");
const rate_limit = @import("../../rules/rate_limit.zig");
const request_events = @import("../../proxy/request_events.zig");
const report_batch = @import("../state/report_batch.zig");
const encoding = @import("../../encoding.zig");
const topics = @import("topics.zig");
const Input = @import("../state/input.zig").Input;
const Message = topics.Message;

/// The most messages from the engine that Python may have left unread. Beyond this, optional
/// messages are dropped, so that a stalled Python process cannot make the queue grow without bound.
const unread_messages_max = 4096;

/// How soon a one-way message is sent to Python. An `immediate` one is sent at once. On a busy
/// node, the other two kinds wait for up to 500 ms, each in a batch of its own: `routine` for
/// reports about requests, and `learning` for the results of revalidations.
pub const Priority = enum { immediate, routine, learning };

/// Send a one-way message about this request to Python. It is dropped if memory has run out, or if
/// Python has too many unread messages.
///
/// On a busy node, a message that is not `immediate` waits in a batch, so that Python wakes up once
/// for many messages (state/report_batch.zig). Later messages may then overtake it.
pub fn notify(input: *const Input, priority: Priority, message: Message) void {
    _ = tryNotify(input, priority, message);
}

/// Like `notify`, and return false if the message was dropped.
pub fn tryNotify(input: *const Input, priority: Priority, message: Message) bool {
    if (!isResponsive(input)) return false;
    const event = createMessage(input, 0, message) orelse return false;
    const batch = switch (priority) {
        .immediate => null,
        .routine => &input.context.report_batch,
        .learning => &input.context.learning_batch,
    };
    if (batch == null or (batch.?.count == 0 and admit(input, &message_budgets.unbatched))) {
        post(input, event);
    } else {
        batch.?.add(input.loop(), event, report_batch.notification_interval_ms);
    }
    return true;
}

/// Send Python a query whose reply is not urgent. On a busy node, the query waits in a batch for up
/// to 250 ms, so that Python wakes up once for many of them. Returns false if it was not sent,
/// because Python has too many unread messages or memory has run out.
pub fn queryRoutine(input: *const Input, id: u64, query: Message) bool {
    if (!isResponsive(input)) return false;
    const message = createMessage(input, id, query) orelse return false;
    if (admit(input, &message_budgets.unbatched_queries)) {
        post(input, message);
    } else {
        input.context.query_batch.add(input.loop(), message, report_batch.query_interval_ms);
    }
    return true;
}

/// Send a one-way message to Python, even if Python has so many unread messages that others are
/// dropped. The caller must bound the number of such messages, for example to one per query that
/// Python has received.
pub fn notifyAlways(input: *const Input, message: Message) void {
    _ = send(input, 0, message);
}

/// Count an optional message to Python against rate limits that all threads share. Returns true if
/// all of the limits allow it, and false if the caller must not send it.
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

/// Whether Python keeps up with the engine's messages: the unread ones are within their limits,
/// both in number and in memory.
pub fn isResponsive(input: *const Input) bool {
    const shared = input.loop().shared;
    return shared.unread_events.load(.monotonic) < unread_messages_max and
        shared.buffer_budget.hasSpaceForMessages();
}

/// Send a message about this request to Python, however many are unread. `query_id` identifies the
/// reply, and is 0 if none is expected. Returns false if out of memory.
pub fn send(input: *const Input, query_id: u64, message: Message) bool {
    post(input, createMessage(input, query_id, message) orelse return false);
    return true;
}

/// Build a message to Python without sending it, so that `post` can send it later and cannot fail.
/// The message includes a copy of the request. Returns null if out of memory.
pub fn createMessage(input: *const Input, query_id: u64, message: Message) ?*request_events.Blob {
    const envelope = topics.Envelope{
        .miss_id = input.id,
        .query_id = query_id,
        .message = message,
    };
    const event, const buffer =
        input.event.copyRequest(abi_types.EventKind.report, encoding.measure(&envelope)) orelse
        return null;
    _ = encoding.encodeInto(buffer, &envelope);
    return event;
}

pub fn post(input: *const Input, message: *request_events.Blob) void {
    _ = input.loop().shared.unread_events.fetchAdd(1, .monotonic);
    request_events.sendToPython(input.loop(), message);
}

/// Decide whether an event is reported to Python, under the rate limits in `limits`. Returns 0 if
/// it is not, and counts the event in `unreported`. Otherwise, returns the weight of the report:
/// after 9 skipped events, for example, the next report stands for 10.
pub fn sample(input: *const Input, unreported: *u32, limits: []const rate_limit.Limit) u32 {
    unreported.* +|= 1;
    if (!admit(input, limits)) return 0;
    defer unreported.* = 0;
    return unreported.*;
}
