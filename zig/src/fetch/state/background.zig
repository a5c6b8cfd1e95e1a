//! The purpose and the result of a fetch for which no client waits; see fetch/background.zig.

const std = @import("std");
const cache_control = @import("../../http/caching/cache_control.zig");
const request_events = @import("../../proxy/request_events.zig");
const response_parser = @import("../../http/response_parser.zig");
const encoding = @import("../../encoding.zig");
const Blob = @import("../../proxy/request_events.zig").Blob;
const CacheUse = @import("cache_use.zig").CacheUse;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("input.zig").Input;
const LoopContext = @import("../../proxy/event_loop_context.zig").LoopContext;
const Reason = @import("../../http/caching/types.zig").Reason;
const SliceLayout = @import("../../slab/slice_layout.zig").Layout;

pub const Kind = enum {
    /// Revalidate a stale response that a client has been served.
    revalidation,
    /// Fetch a response into the cache if it is missing or stale, for example because an operator
    /// warms the cache.
    fill,
    /// Fetch a response into the cache if it is missing or stale, because a client is predicted to
    /// request it soon.
    prefetch,
    /// Revalidate a cached response before it expires, so that no client has to wait for the
    /// origin.
    refresh_ahead,
    /// Copy a response from another node's cache into this one, before a client requests it. No
    /// origin is contacted.
    peer_copy,
    /// Fetch a page to see whether it has changed, even if its cached copy is fresh. The copy is
    /// removed if the page is no longer public. It stays after a status such as 403, which may only
    /// mean that the origin blocks this node.
    check,
    /// Fetch a page a second time, after a background check for changes has got a status such as
    /// 403 or an empty 200. The first check kept the cached copy, in case the origin had a
    /// temporary problem. This time, such a response removes or replaces the copy; see
    /// storing/empty_response.zig.
    confirming_check,
    /// Fetch a URL such as a sitemap and pass the origin's response to Python, without reading or
    /// writing the cache.
    download,
};

/// The result of a background fetch that Python has requested, as it is reported back to Python.
pub const Result = struct {
    outcome: enum { skipped, failed, stored, revalidated, downloaded } = .skipped,
    /// The HTTP status that the background fetch has received, or 0 if it got no response.
    status: u16 = 0,
    retry_after_s: u32 = 0,
    first_byte_us: u64 = 0,
    was_awaited: bool = false,
    body_bytes: u64 = 0,
    handle: u64 = 0,
    /// Whether a background check of a page has removed it from the cache, because the page is
    /// gone, has moved, or is no longer public.
    is_withdrawn: bool = false,
    /// Whether the origin has sent a 200 with an empty body. That suggests a failing application,
    /// so the cached response was kept.
    is_empty: bool = false,
    /// The Location header, if a background check of a page was redirected. Otherwise it is empty.
    location: []const u8 = "",
    /// Why the response to a background check of a page was not stored in the cache, or null.
    reason: ?Reason = null,
};

/// The longest Location header that the result of a background fetch reports to Python. A longer
/// one is reported as empty.
const location_bytes_max = 2048;
/// The size of the buffer in which the result of a background fetch is sent to Python. It has space
/// for the numeric fields, the reason code and the Location header.
pub const encoded_result_bytes = 256 + location_bytes_max;

pub const Background = struct {
    kind: Kind = .revalidation,
    /// The preallocated message in which Python gets the result of this fetch. It is null if Python
    /// has not requested the fetch, and after the result has been sent.
    result_event: ?*Blob = null,
    /// The cache key that Python has requested, which for a refresh names one variant. Once a
    /// response is stored, this becomes the key of that response.
    key: []const u8 = "",
    has_slot: bool = false,
    /// Whether a background check of a page has got a status, such as 403, that may only mean that
    /// the origin blocks this node. The status then does not show that the cached page is outdated.
    is_refused: bool = false,
    result: Result = .{},

    /// Whether the node fetches on its own initiative, as for a prediction or a periodic check.
    /// This is false for the revalidation after a stale hit, and for cache warming.
    pub fn isPrefetch(self: *const Background) bool {
        return self.kind != .revalidation and self.kind != .fill;
    }

    pub fn isCheck(self: *const Background) bool {
        return self.kind == .check or self.kind == .confirming_check;
    }

    /// End a background fetch: stop counting it toward the site's limit on concurrent background
    /// requests, and send its result to Python if Python has requested it. Call before `fetch` is
    /// destroyed, because the result includes its status. Further calls do nothing.
    pub fn finish(
        self: *Background,
        input: *const Input,
        cache: *const CacheUse,
        fetch: ?*const Fetch,
    ) void {
        if (self.has_slot) input.snapshot.settings.background_slots.release();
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
    var sent = result;
    if (sent.location.len > location_bytes_max) sent.location = "";
    const payload = encoding.encodeInto(result_event.tail(encoded_result_bytes), sent);
    result_event.event.payload_length = payload.len;
    request_events.sendToPython(loop, result_event);
}
