//! Messages from a miss to the Python control plane; neuro/engine/queries.py receives them.
//!
//! A message has a topic, a payload and a copy of the request. A notification is one-way. A query
//! (`Miss.sendQuery`) suspends the miss until Python replies or a deadline passes, so a stalled
//! event loop can delay a request but never block it.

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const message_budgets = @import("message_budgets.zig");
const rate_limit = @import("../../rules/rate_limit.zig");
const request_events = @import("../../proxy/request_events.zig");
const report_batch = @import("../state/report_batch.zig");
const Input = @import("../state/input.zig").Input;
const Text = @import("../../proxy/head_writer.zig").Text;

/// Limit on the messages that Python has not read yet, in case it stalls.
const unread_messages_max = 4096;

/// Send a notification. It is dropped if Python is far behind.
pub fn notify(input: *const Input, topic: []const u8, payload: []const u8) void {
    if (isResponsive(input)) _ = send(input, topic, 0, &.{payload});
}

/// Like `notify`, but on a busy node the notification joins a batch
/// (state/report_batch.zig), so other messages may overtake it.
fn notifyRoutine(
    input: *const Input,
    batch: *report_batch.ReportBatch,
    topic: []const u8,
    payload: []const u8,
) void {
    if (!isResponsive(input)) return;
    const message = createMessage(input, topic, 0, &.{payload}) orelse return;
    if (batch.count == 0 and admit(input, &message_budgets.unbatched)) return post(input, message);
    batch.add(input.loop(), message, report_batch.notification_interval_ms);
}

/// Like `send`, for a query whose reply is not urgent. On a busy node, it joins a batch.
pub fn queryRoutine(input: *const Input, topic: []const u8, id: u64, payload: []const u8) bool {
    if (!isResponsive(input)) return false;
    const message = createMessage(input, topic, id, &.{payload}) orelse return false;
    if (admit(input, &message_budgets.unbatched_queries)) {
        post(input, message);
    } else {
        input.context.query_batch.add(input.loop(), message, report_batch.query_interval_ms);
    }
    return true;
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
        shared.buffer_budget.hasSpaceForMessages();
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

/// Whether a notification may be delayed, and in which batch; see `notifyRoutine`.
pub const Priority = enum { immediate, routine, learning };

/// Send a notification that Python reads with a `PackedReader`.
pub fn notifyPacked(
    input: *const Input,
    priority: Priority,
    topic: []const u8,
    numbers: []const u64,
    texts: []const []const u8,
) void {
    var length = numbers.len * @sizeOf(u64);
    for (texts) |text| length += @sizeOf(u32) + text.len;
    const allocator = input.loop().memory.allocator();
    var payload = Text{ .out = allocator.alloc(u8, length) catch return };
    defer allocator.free(payload.out);
    for (numbers) |number| payload.putWide(number) catch unreachable;
    for (texts) |text| payload.putText(text) catch unreachable;
    switch (priority) {
        .immediate => notify(input, topic, payload.out),
        .routine => notifyRoutine(input, &input.context.report_batch, topic, payload.out),
        .learning => notifyRoutine(input, &input.context.learning_batch, topic, payload.out),
    }
}

/// Count an event in `unreported`. Returns how many events its report represents, or 0 if `limits`
/// do not admit a report.
pub fn sample(input: *const Input, unreported: *u32, limits: []const rate_limit.Limit) u32 {
    unreported.* +|= 1;
    if (!admit(input, limits)) return 0;
    defer unreported.* = 0;
    return unreported.*;
}
