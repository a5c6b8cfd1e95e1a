//! Reports fast-path misses to Python, where neuro/fastpath/shadow_check.py reads them.
//!
//! At low rates every miss is reported. At high rates a sample is, each report weighted by the
//! number of misses it represents. Misses chosen for the access log or for a shadow check are
//! always reported. A shadow check report includes everything that was sent, served and stored.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const events = @import("../proxy/request_events.zig");
const fast_miss = @import("miss_context.zig");
const Fallback = fast_miss.Fallback;
const Command = @import("../shared/python_command.zig").Command;
const FastMiss = fast_miss.FastMiss;
const Timestamps = @import("response_template.zig").Timestamps;
const Object = @import("../arena/object_layout.zig").Object;
const Text = @import("../proxy/head_writer.zig").Text;

const allocator = std.heap.c_allocator;

/// Each thread reports one miss per interval, with bursts of `burst_count`. This costs about 1% of
/// Python's time.
const report_interval_ms = 20;
const burst_count = 100;
/// Interval between reports under heavy load, when each represents many misses.
const flood_interval_ms = 100;
/// Limit on reports that Python has not consumed yet, in case it stalls.
const open_count_max = 4096;
const numbers_bytes = 256;

/// Decide whether to shadow-check this miss. Call before changing any stored object.
pub fn chooseForCheck(miss: *FastMiss) Fallback!void {
    const fast_path = miss.fast_path;
    if (fast_path.check_countdown > 0) {
        fast_path.check_countdown -= 1;
        return;
    }
    fast_path.check_countdown = miss.loop().shared.check_every.load(.monotonic) -| 1;
    var scratch = Text{ .out = try allocator.alloc(u8, sizeOf(miss.stale)) };
    defer allocator.free(scratch.out);
    try putObject(&scratch, miss.stale);
    miss.snapshot = try allocator.dupe(u8, scratch.written());
}

/// Report a miss whose response is about to start, if it is sampled. A report consumes the request
/// event.
pub fn emit(miss: *FastMiss, command: *Command, timestamps: *const Timestamps, reason: []const u8) void {
    const fast_path = miss.fast_path;
    const loop = miss.loop();
    const fetch = miss.fetch.?;
    types.bump(&fetch.stats().fast_path_responses, 1);
    fast_path.unreported += 1;
    const debt_ms = @max(fast_path.report_debt_ms, loop.now_ms);
    const is_sampled = debt_ms < loop.now_ms + burst_count * report_interval_ms;
    const blob = miss.blob.?;
    if (!is_sampled and miss.snapshot == null and blob.event.serial == types.serial_unlogged) return;
    if (loop.shared.report_count.load(.monotonic) >= open_count_max) return;
    blob.attachPayload(writePayload(miss, command, timestamps, reason, if (is_sampled) fast_path.unreported else 0) catch return);
    if (is_sampled) {
        fast_path.report_debt_ms = debt_ms + std.math.clamp(fast_path.unreported, report_interval_ms, flood_interval_ms);
        fast_path.unreported = 0;
    }
    blob.event.kind = types.EventKind.report;
    _ = loop.shared.report_count.fetchAdd(1, .monotonic);
    miss.blob = null;
    loop.shared.events.push(&blob.node);
}

fn writePayload(miss: *const FastMiss, command: *Command, timestamps: *const Timestamps, reason: []const u8, weight: u32) Fallback![]const u8 {
    const fetch = miss.fetch.?;
    const head = &fetch.reading.head;
    const snapshot_bytes = if (miss.snapshot) |stale| stale.len + miss.sentHead().len + command.length + sizeOf(command.object) else 0;
    var payload = Text{ .out = try allocator.alloc(u8, numbers_bytes + reason.len + head.lines.len + snapshot_bytes) };
    errdefer allocator.free(payload.out);
    for ([_]u64{
        @intFromPtr(miss.origin),        miss.generation & std.math.maxInt(u32),
        weight,                          fetch.first_byte_us,
        head.status,                     head.minor_version,
        command.response.status,         command.response.outcome,
        @backingInt(miss.forward),       @intFromBool(command.object != null),
        @intFromBool(miss.may_collapse), timestamps.request_time_s,
        timestamps.response_time_s,      @intFromBool(miss.snapshot != null),
    }) |number| try payload.putWide(number);
    try payload.putText(reason);
    try payload.putText(head.lines);
    try payload.put(miss.snapshot orelse return payload.written());
    try putObject(&payload, command.object);
    try payload.putText(miss.sentHead());
    try payload.putText(command.data());
    return payload.written();
}

fn sizeOf(object: ?*const Object) usize {
    return numbers_bytes + if (object) |one| one.headLength() else 0;
}

/// Serialize an object's head. An empty key means that there is no object.
fn putObject(out: *Text, found: ?*const Object) Fallback!void {
    const object = found orelse return out.putText("");
    for ([_][]const u8{ object.key(), object.headers(), object.headers304(), object.meta(), object.etag() }) |text| try out.putText(text);
    for ([_]u64{
        object.status(),               object.bodyLength(),   object.born(),         object.expires(),
        object.staleWhileRevalidate(), object.staleIfError(), object.lastModified(), object.flags(),
    }) |number| try out.putWide(number);
}
