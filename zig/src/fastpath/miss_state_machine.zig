//! State machine of a fast-path miss, from request to response.
//!
//! It contains no caching rules and no error handling. An error from any step means that the case
//! is unusual, and the miss falls back to Python (miss_context.zig).
//!
//! - `preparing`: look up the request template and buffer the request body (eligibility.zig).
//! - `fetching`: look up the response template and apply it (cache_fill.zig, passthrough.zig).
//! - `passing`: stream an uncacheable body at the client's speed.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const events = @import("../proxy/request_events.zig");
const exchange_of = @import("../proxy/exchange.zig");
const eligibility = @import("eligibility.zig");
const fast_miss = @import("miss_context.zig");
const passthrough = @import("passthrough.zig");
const request_template = @import("request_template.zig");
const cache_fill = @import("cache_fill.zig");
const response_template = @import("response_template.zig");
const Fallback = fast_miss.Fallback;
const Command = @import("../shared/python_command.zig").Command;
const FastMiss = fast_miss.FastMiss;
const FastPath = fast_miss.FastPath;
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Request = @import("../http/request_semantics.zig").Request;
const Text = @import("../proxy/head_writer.zig").Text;

/// Time allowed for the request body. A slower client may be waiting for the origin to respond
/// first.
const upload_ms = 250;

/// Process the thread's fast-path events. Those that no miss consumes go to Python, in order.
pub fn processEvents(fast_path: *FastPath) void {
    const loop = &fast_path.worker.loop;
    while (events.popLocal(loop)) |blob| {
        const exchange = blob.exchange.?;
        const is_present = exchange.request == blob.event.request;
        if (blob.event.kind == types.EventKind.request) {
            if (is_present) if (FastMiss.create(fast_path, blob)) |miss| {
                if (!events.isCompleteBodyNext(loop, exchange)) advance(miss);
                continue;
            };
        } else if (if (is_present) exchange.miss else blob.miss) |found| {
            if (take(@ptrCast(@alignCast(found)), blob)) continue;
        }
        events.sendToPython(loop, blob);
    }
}

/// Install the template that Python returned for an upcall, and resume the waiting misses.
pub fn install(fast_path: *FastPath, command: *Command) void {
    const payload = command.data();
    if (command.count > payload.len) return;
    const entry = fast_path.templates.install(payload[0..command.count], payload[command.count..]) orelse return;
    while (entry.waiting.popFirst()) |node| {
        const miss: *FastMiss = @fieldParentPtr("in_waiting", node);
        miss.awaited = null;
        advance(miss);
    }
}

/// Handle an event for a miss. Returns false if the event must go to Python.
fn take(miss: *FastMiss, blob: *events.Blob) bool {
    switch (blob.event.kind) {
        types.EventKind.body => takeUpload(miss, blob),
        types.EventKind.writable => passthrough.onWritable(miss),
        else => {
            // Other requests may be waiting for this fetch.
            if (miss.stage == .fetching and miss.is_leader) miss.fallBack();
            const is_slow_path = miss.has_fallen_back;
            miss.destroy();
            if (is_slow_path) return false;
            blob.slot.release();
        },
    }
    blob.destroy();
    return true;
}

fn takeUpload(miss: *FastMiss, blob: *events.Blob) void {
    const was_full = blob.exchange.?.seen.bodies_out.fetchSub(1, .seq_cst) == exchange_of.bodies_out_max;
    if (was_full) miss.execute(miss.command(.resume_body, "") catch @panic("out of memory resuming a body"));
    if (miss.is_upload_complete) return;
    const bytes = blob.event.data.?[0..blob.event.data_length];
    miss.upload.appendSlice(std.heap.c_allocator, bytes) catch @panic("out of memory buffering a request body");
    miss.is_upload_complete = blob.event.flags & types.EventFlag.last != 0;
    if (miss.is_upload_complete) advance(miss);
}

fn listen(fetch: *Fetch) void {
    advance(@ptrCast(@alignCast(fetch.context.?)));
}

fn advance(miss: *FastMiss) void {
    if (!miss.isPresent() or miss.awaited != null) return;
    switch (miss.stage) {
        .preparing => prepare(miss) catch miss.fallBack(),
        .fetching => evaluate(miss) catch miss.fallBack(),
        .passing => passthrough.pump(miss),
        .over => {},
    }
}

fn prepare(miss: *FastMiss) Fallback!void {
    const fast_path = miss.fast_path;
    const request = miss.request;
    miss.generation = fast_path.generation();
    miss.site = miss.loop().sites.find(request.authority.slice());
    const template = try request_template.find(miss, request) orelse return;
    if (miss.fetch) |fetch| {
        if (fetch.origin != template.origin or (!miss.is_upload_complete and !fetch.hasAlarm())) return error.Unsupported;
    } else {
        miss.origin = template.origin;
        miss.fetch = try fast_path.fetches.create(template.origin, listen);
        miss.fetch.?.context = miss;
        if (!miss.is_upload_complete) miss.fetch.?.setAlarm(upload_ms);
    }
    if (miss.is_upload_complete) try eligibility.start(miss, request, &template);
}

fn evaluate(miss: *FastMiss) Fallback!void {
    const loop = miss.loop();
    const fetch = miss.fetch.?;
    if (fetch.phase == .failed or miss.generation != miss.fast_path.generation()) return error.Unsupported;
    const request = miss.request;
    // Use whole elapsed seconds. Two readings of a seconds clock would add one across each tick.
    const elapsed_s = (loop.now_us -| fetch.started_us) / std.time.us_per_s;
    var timestamps = response_template.Timestamps{ .request_time_s = loop.wall_s - elapsed_s, .response_time_s = loop.wall_s };
    if (!try inform(miss, request, timestamps) or !fetch.hasHead()) return;
    const head = &fetch.reading.head;
    const scratch = &miss.fast_path.previous_headers;
    const revalidated = if (head.status == 304 and miss.stale != null) try cache_fill.readStale(miss.stale.?, scratch) else null;
    const template = try response_template.find(miss, request, head, revalidated, &timestamps) orelse return;
    // Oversized responses are subject to rules that the template does not cover.
    if (request.method == .get and head.content_length orelse 0 > template.object_bytes_max) return error.Unsupported;
    const times = try template.freshness.apply(&timestamps);
    const evaluated = cache_fill.EvaluatedResponse{ .template = &template, .timestamps = &timestamps, .times = times, .case = template.caseOf(times, loop.wall_s) };
    switch (evaluated.case.kind) {
        .python => return error.Unsupported,
        .pass, .pass_uncacheable, .pass_invalidating => try passthrough.begin(miss, request, &template, evaluated.case, &timestamps),
        .store => {
            if (!miss.is_leader) return error.Unsupported;
            if (revalidated) |previous_headers| return cache_fill.revalidate(miss, request, &evaluated, scratch[0..previous_headers.lines.len]);
            if (try cache_fill.hasBody(miss, template.object_bytes_max)) try cache_fill.store(miss, request, &evaluated);
        },
    }
}

/// Forward interim responses (RFC 9110 section 15.2). Returns false if the miss is waiting for
/// Python or its client has disconnected.
fn inform(miss: *FastMiss, request: *const Request, now: response_template.Timestamps) Fallback!bool {
    const reading = &miss.fetch.?.reading;
    while (reading.interims.items.len > 0) : (reading.dropInterim()) {
        const head = &reading.interims.items[0];
        if (head.status == 100) continue;
        var timestamps = now;
        const template = try response_template.find(miss, request, head, null, &timestamps) orelse return false;
        var lines = Text{ .out = &miss.fast_path.outgoing };
        try response_template.putChosen(&lines, head.lines, template.actions, .{ .is_passed = true });
        const command = try miss.command(.inform, lines.written());
        command.status = head.status;
        miss.execute(command);
    }
    return miss.isPresent();
}
