//! Reports the engine's fetches to Python, for `ctl explain`, the access log, overload protection and
//! learning. neuro/proxy/engine_fetches.py reads the reports; no request waits for that.
//!
//! At low rates every fetch is reported. At high rates a sample is, each report weighted by the number
//! of fetches that it represents.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const control_plane = @import("control_plane.zig");
const Command = @import("../shared/python_command.zig").Command;
const Handover = @import("miss.zig").Handover;
const Miss = @import("miss.zig").Miss;
const Text = @import("../proxy/head_writer.zig").Text;

const allocator = std.heap.c_allocator;

/// Each thread reports one fetch per interval, with bursts of `burst_count`. This costs about 1% of
/// Python's time.
const report_interval_ms = 20;
const burst_count = 100;
/// Interval between reports under heavy load, when each represents many fetches.
const flood_interval_ms = 100;
const numbers_bytes = 128;

/// Record that the origin has responded and `command` is about to be sent. `reason` says why the
/// response is or is not stored.
pub fn recordResponse(miss: *Miss, command: *const Command, reason: []const u8) void {
    const context = miss.context;
    const now_ms = miss.loop().now_ms;
    if (miss.fetch.?.isRefused()) miss.attempts.?.cancel() else miss.attempts.?.succeed(now_ms);
    if (!miss.is_background) types.bump(&miss.fetch.?.stats().fast_path_responses, 1);
    var weight: u32 = 1;
    // The staleness budget decides for every stored response whether to retain it.
    if (command.object == null or !miss.snapshot.settings.has_staleness_budget) {
        context.unreported +|= 1;
        const debt_ms = @max(context.report_debt_ms, now_ms);
        weight = if (debt_ms < now_ms + burst_count * report_interval_ms) context.unreported else 0;
        if (weight > 0) context.report_debt_ms = debt_ms + std.math.clamp(weight, report_interval_ms, flood_interval_ms);
        context.unreported -= weight;
    }
    const event = miss.event.?;
    if ((weight == 0 and event.event.serial == types.serial_unlogged) or !miss.mayNotifyPython()) return;
    const payload = writePayload(miss, command, reason, weight) catch return;
    defer allocator.free(payload.out);
    control_plane.notify(miss, "fetch", payload.written());
}

fn writePayload(miss: *const Miss, command: *const Command, reason: []const u8, weight: u32) Handover!Text {
    const fetch = miss.fetch.?;
    const head = &fetch.reading.head;
    var payload = Text{ .out = try allocator.alloc(u8, numbers_bytes + miss.reason.len + reason.len + head.lines.len) };
    errdefer allocator.free(payload.out);
    for ([_]u64{
        @intFromPtr(fetch.origin),
        weight,
        fetch.first_byte_us,
        head.status,
        command.response.status,
        command.response.outcome,
        @intFromBool(command.object != null),
        @intFromBool(miss.stale != null),
        @intFromBool(miss.is_background),
    }) |number| try payload.putWide(number);
    for ([_][]const u8{ miss.reason, reason, head.lines }) |text| try payload.putText(text);
    return payload;
}

/// Record that a body has failed after its response had started, or that the fill for `primary_key`
/// has ended without being stored.
pub fn recordBrokenBody(miss: *const Miss, primary_key: []const u8) void {
    const fetch = miss.fetch.?;
    const failure = if (fetch.phase == .failed) @tagName(fetch.failure) else "";
    if (miss.mayNotifyPython()) miss.notifyPython(.{ .fetch_event = .body_aborted, .payload = primary_key, .data = failure });
}
