//! The purpose and the result of a fetch for which no client waits; see fetch/background.zig.

const std = @import("std");
const cache_control = @import("../../http/caching/cache_control.zig");
const request_events = @import("../../proxy/request_events.zig");
const response_parser = @import("../../http/response_parser.zig");
const Blob = @import("../../proxy/request_events.zig").Blob;
const CacheUse = @import("cache_use.zig").CacheUse;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("input.zig").Input;
const LoopContext = @import("../../proxy/event_loop_context.zig").LoopContext;
const Reason = @import("../../http/caching/types.zig").Reason;
const SliceLayout = @import("../../slab/slice_layout.zig").Layout;
const Text = @import("../../proxy/head_writer.zig").Text;

pub const Kind = enum {
    /// Revalidate a stale response that a client has been served.
    revalidation,
    /// Fetch a missing or stale response for an operator who warms the cache.
    fill,
    /// Like `fill`, for a predicted request.
    prefetch,
    /// Revalidate a response before it expires.
    refresh_ahead,
    /// Like `prefetch`, but only from a peer's cache and never from an origin.
    peer_copy,
    /// Fetch or revalidate a page in any state, and remove it if it is no longer public. It stays
    /// after a status such as 403, which may concern this node and not the page.
    check,
    /// A second check, after the first one got a status such as 403 or an empty response. This
    /// time, the result counts for the page; see storing/empty_response.zig.
    confirming_check,
    /// Send the origin's response to Python, without using the cache.
    download,
};

/// The result of a command. Mirrored in neuro/engine/background_fetches.py.
const Result = struct {
    outcome: enum { skipped, failed, stored, revalidated, downloaded } = .skipped,
    /// The status of the response, or 0 if there was none.
    status: u16 = 0,
    retry_after_s: u32 = 0,
    first_byte_us: u64 = 0,
    was_awaited: bool = false,
    body_bytes: u64 = 0,
    handle: u64 = 0,
    /// Whether a check has found that the page is gone, has moved or cannot be shared.
    is_withdrawn: bool = false,
    /// Whether the response was an empty 200, which has not replaced the stored one.
    is_empty: bool = false,
    /// The Location of a check's response.
    location: []const u8 = "",
    /// Why a check's response was not stored.
    reason: ?Reason = null,
};

/// A longer Location is not reported.
const location_bytes_max = 2048;
/// Enough for the numbers of a `Result`, its reason code and its location.
pub const encoded_result_bytes = 256 + location_bytes_max;

pub const Background = struct {
    kind: Kind = .revalidation,
    /// The event for the result of Python's command, until it is sent.
    result_event: ?*Blob = null,
    /// The key of the variant to refresh, and later that of the stored response.
    key: []const u8 = "",
    has_slot: bool = false,
    /// Whether the status, such as 403, may mean that the origin blocks this node. It then says
    /// nothing about the stored response.
    is_refused: bool = false,
    result: Result = .{},

    /// Whether no client request has triggered the fetch.
    pub fn isPrefetch(self: *const Background) bool {
        return self.kind != .revalidation and self.kind != .fill;
    }

    pub fn isCheck(self: *const Background) bool {
        return self.kind == .check or self.kind == .confirming_check;
    }

    /// Release the slot and send the result. Call while the miss has its fetch. Idempotent.
    pub fn finish(
        self: *Background,
        input: *const Input,
        cache: *const CacheUse,
        fetch: ?*const Fetch,
    ) void {
        if (self.has_slot) _ = input.snapshot.settings.background_slots.fetchAdd(1, .monotonic);
        self.has_slot = false;
        const event = self.result_event orelse return;
        self.result_event = null;
        sendResult(input.loop(), event, self.completeResult(input, cache, fetch));
    }

    fn completeResult(
        self: *const Background,
        input: *const Input,
        cache: *const CacheUse,
        last_fetch: ?*const Fetch,
    ) Result {
        var result = self.result;
        if (last_fetch) |fetch| {
            if (fetch.hasHead()) {
                const head = &fetch.reading.head;
                result.status, result.first_byte_us = .{ head.status, fetch.first_byte_us };
                if (response_parser.Lines.find(head.lines, "retry-after")) |line| {
                    result.retry_after_s = cache_control.parseDeltaSeconds(line.value) orelse 0;
                }
            }
        }
        if (result.outcome != .stored) return result;
        const slab = input.loop().slab;
        const key = self.key;
        result.outcome = .failed;
        const object = slab.find(slab.hashKey(key), key) orelse return result;
        result.handle = slab.handleOf(object);
        if (result.status == 304) {
            result.outcome = .revalidated;
        } else if (object != cache.stale) {
            result.outcome = .stored;
            result.body_bytes = if (SliceLayout.of(object)) |layout|
                layout.slice_bytes
            else
                object.bodyLength();
        }
        return result;
    }
};

pub fn sendResult(loop: *LoopContext, result_event: *Blob, result: Result) void {
    const numbers = [_]u64{
        @backingInt(result.outcome),
        result.status,
        result.retry_after_s,
        result.first_byte_us,
        @intFromBool(result.was_awaited),
        result.body_bytes,
        result.handle,
        @intFromBool(result.is_withdrawn),
        @intFromBool(result.is_empty),
    };
    const location = if (result.location.len <= location_bytes_max) result.location else "";
    var payload = Text{ .out = result_event.tail(encoded_result_bytes) };
    for (numbers) |number| payload.putWide(number) catch unreachable;
    payload.putText(location) catch unreachable;
    payload.putText(if (result.reason) |reason| reason.code() else "") catch unreachable;
    request_events.sendToPython(loop, result_event);
}
