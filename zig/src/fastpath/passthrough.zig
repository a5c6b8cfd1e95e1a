//! Streams an uncacheable fast-path response from the origin to one client.
//!
//! The slower of the two sockets sets the speed. An unsafe request is served here only if the cache
//! holds nothing that it would invalidate (RFC 9111 section 4.4).

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const implicit_vary = @import("../rules/implicit_vary.zig");
const catalog = @import("../slab/object_registration.zig");
const fetch_of = @import("../upstream/fetch.zig");
const fast_miss = @import("miss_context.zig");
const response_head = @import("response_head.zig");
const report = @import("miss_report.zig");
const response_template = @import("response_template.zig");
const Fallback = fast_miss.Fallback;
const FastMiss = fast_miss.FastMiss;
const LockKey = @import("../shared/cache_lock.zig").Key;
const Hash = @import("../arena/object_layout.zig").Hash;
const Request = @import("../http/request_semantics.zig").Request;
const Socket = @import("../downstream/socket.zig").Socket;
const Text = @import("../proxy/head_writer.zig").Text;

/// A client that stalls the origin for longer loses its origin connection if another request needs
/// one.
const slow_client_ms = 2000;
const poll_interval_ms = 500;
const short_bytes_max = 16384;

pub fn begin(miss: *FastMiss, request: *const Request, template: *const response_template.ResponseTemplate, case: response_template.Case, timestamps: *const response_template.Timestamps) Fallback!void {
    const loop = miss.loop();
    const fetch = miss.fetch.?;
    const head = &fetch.reading.head;
    // The client's conditional headers were not forwarded, so Python has to evaluate them.
    if (miss.is_leader and request.has(.if_none_match)) return error.Unsupported;
    if (case.kind == .pass_invalidating and !try isUnknown(miss)) return error.Unsupported;
    if (fetch.phase != .done) try miss.countAsLong();
    var lines = Text{ .out = &miss.fast_path.outgoing };
    try template.putLines(&lines, head.lines, .{ .is_passed = true }, loop.dateText());
    const command = if (miss.forward == .method)
        try response_head.makeResponse(miss, &lines, head.status, .BYPASS, &.{})
    else
        try response_head.makeResponse(miss, &lines, head.status, .MISS, &.{ "; detail=", case.reason });
    const is_bodiless = head.status == 204 or head.status == 304;
    if (!is_bodiless) command.response.length = head.content_length orelse types.length_unknown;
    if (fetch.reading.body.items.len > 0) command.response.flags = types.ResponseFlag.more;
    if (case.kind == .pass_uncacheable) loop.shared.cache_locks.rememberUncacheable(miss.key, loop.now_ms);
    miss.releaseLock(.fetch_separately);
    report.emit(miss, command, timestamps, case.reason);
    if (isShort(miss)) {
        var body = fetch.reading.body;
        defer body.deinit(std.heap.c_allocator);
        fetch.reading.body = .empty;
        command.inline_body = body.items;
        miss.retire();
        return miss.execute(command);
    }
    miss.stage = .passing;
    fetch.openWindow();
    fetch.alarm_ms = fetch_of.never;
    miss.execute(command);
    pump(miss);
    if (miss.fetch) |going| going.wake();
}

/// Whether the body is complete and small enough to send with the headers, as most are.
fn isShort(miss: *const FastMiss) bool {
    const reading = &miss.fetch.?.reading;
    const is_complete = miss.fetch.?.phase == .done and reading.head.content_length == reading.body.items.len;
    return is_complete and reading.body.items.len <= short_bytes_max and Socket.of(miss.exchange.link) != null;
}

/// Continue streaming after more body bytes, the end of the body or a timer.
pub fn pump(miss: *FastMiss) void {
    const fetch = miss.fetch.?;
    const body = &fetch.reading.body;
    const is_done = fetch.phase == .done;
    if (body.items.len > 0 or is_done) {
        const command = miss.command(if (body.items.len > 0) .write else .finish, body.items) catch return abort(miss);
        command.is_last = is_done;
        fetch.unforwarded_bytes += body.items.len;
        body.clearAndFree(std.heap.c_allocator);
        if (is_done) miss.retire();
        miss.execute(command);
        if (is_done) return;
    }
    if (fetch.phase == .failed) return abort(miss);
    if (!fetch.isHeld() or fetch.hasAlarm()) return;
    const is_needed = miss.origin.is_scarce.load(.monotonic) and miss.loop().now_ms - fetch.moved_ms > slow_client_ms;
    if (!is_needed) return fetch.setAlarm(poll_interval_ms);
    types.bump(&fetch.stats().connections_preempted, 1);
    abort(miss);
}

/// Resume reading from the origin after the client has drained most of its queue.
pub fn onWritable(miss: *FastMiss) void {
    const fetch = miss.fetch orelse return;
    fetch.unforwarded_bytes = 0;
    fetch.openWindow();
    fetch.wake();
}

/// Abort the response, so that the client does not mistake a partial body for a complete one.
fn abort(miss: *FastMiss) void {
    miss.retire();
    miss.execute(miss.command(.abort, "") catch @panic("out of memory aborting a response"));
}

/// Whether nothing is stored or being fetched for the URL, under either scheme, with or without
/// implicit Vary. Mirrors `all_keys` in neuro/cache/key.py. Locks are checked first, because a
/// fetch stores its response before it releases its lock.
fn isUnknown(miss: *const FastMiss) Fallback!bool {
    const loop = miss.loop();
    const own = miss.primaryKey();
    const rest = own[std.mem.indexOf(u8, own, "://").?..];
    const cache_locks = &loop.shared.cache_locks;
    var scratch = Text{ .out = &miss.fast_path.outgoing };
    var keys: [4][]const u8 = undefined;
    var hashes: [4]Hash = undefined;
    for (&keys, &hashes, 0..) |*key, *hash, number| {
        const start = scratch.at;
        try scratch.putAll(&.{ if (number < 2) "http" else "https", rest, if (number % 2 == 0) "" else implicit_vary.key_suffix });
        key.* = scratch.written()[start..];
        hash.* = loop.slab.hashKey(key.*);
        // Prefetch: done one after another, these memory loads would take 2% of the total time.
        loop.slab.index.prefetch(hash.lo);
        @prefetch(&cache_locks.urls[hash.lo % cache_locks.urls.len], .{});
        @prefetch(&loop.slab.journal.removed.words[hash.lo % loop.slab.journal.removed.words.len], .{});
    }
    for (keys, hashes) |key, hash| {
        const url_hash = LockKey{ .collapse = hash.lo, .url = hash.lo };
        if (cache_locks.isFetching(url_hash) or cache_locks.isHeld(url_hash) or !catalog.isDurablyAbsent(loop.slab, hash, key)) return false;
    }
    return true;
}
