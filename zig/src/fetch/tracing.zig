//! Distributed tracing of misses: one span for the request, with children for each upstream attempt
//! and for storing the response. neuro/engine/request_spans.py exports the finished spans.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const trace_context = @import("../http/trace_context.zig");
const python = @import("messages/python.zig");
const topics = @import("messages/topics.zig");
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Headers = @import("../http/headers.zig").Headers;
const Input = @import("state/input.zig").Input;

/// The status in the trace of a request whose client has left before the response. It is 499, as in
/// the access log.
const client_closed_request = 499;

const Span = struct { id: [16]u8, started_us: u64 };

pub const Trace = struct {
    input: *Input,
    id: [32]u8,
    /// The ID of the caller's span from the `traceparent` header, or empty if the trace starts at
    /// this node.
    parent_id: []const u8,
    random: std.Random.DefaultPrng,
    request: Span = undefined,
    attempt: ?Span = null,
    store: ?Span = null,
    status: u16 = client_closed_request,
    outcome: u8 = abi_types.Outcome.@"error",
    reason: []const u8 = "",

    fn startSpan(self: *Trace) Span {
        const now_us = self.input.loop().wallUs();
        return .{ .id = std.fmt.hex(self.random.next() | 1), .started_us = now_us };
    }
};

/// Start a distributed trace of the request if its `traceparent` header is marked as sampled, or,
/// without that header, if random sampling selects it. Returns null if it is not traced. The other
/// functions in this file take the result, and do nothing if it is null.
pub fn begin(input: *Input, headers: Headers) error{OutOfMemory}!?*Trace {
    const every = input.snapshot.settings.trace_every orelse return null;
    const parent = trace_context.findParent(headers);
    const is_skipped = if (parent) |span| !span.is_sampled else every == 0;
    if (is_skipped) return null;
    var random: extern struct { id: [16]u8, seed: u64, sample: u64 } = undefined;
    if (!sys.fillRandom(std.mem.asBytes(&random)) or
        (parent == null and random.sample % every != 0))
    {
        return null;
    }
    const trace = try input.arena.allocator().create(Trace);
    trace.* = .{
        .input = input,
        .id = if (parent) |span| span.trace_id[0..32].* else std.fmt.bytesToHex(random.id, .lower),
        .parent_id = if (parent) |span| span.span_id else "",
        .random = .init(random.seed),
    };
    trace.request = trace.startSpan();
    return trace;
}

/// Start the tracing span of a request to an origin or a peer, and return the `traceparent` header
/// line to send with it. The result is empty if the request is not traced.
pub fn beginAttempt(traced: ?*Trace) error{OutOfMemory}![]const u8 {
    const trace = traced orelse return "";
    trace.attempt = trace.startSpan();
    return std.mem.concat(trace.input.arena.allocator(), u8, &.{
        "traceparent: 00-",
        &trace.id,
        "-",
        &trace.attempt.?.id,
        "-01\r\n",
    });
}

/// End the span of an upstream request, which lasts until the response headers. Call before the
/// fetch is destroyed.
pub fn endAttempt(traced: ?*Trace, last_fetch: ?*const Fetch) void {
    const trace = traced orelse return;
    const fetch = last_fetch orelse return;
    const span = trace.attempt orelse return;
    trace.attempt = null;
    const origin = @intFromPtr(fetch.origin);
    if (fetch.hasHead()) {
        const ended_us = span.started_us + fetch.node_delay_us + fetch.first_byte_us;
        const status = fetch.reading.head.status;
        return send(trace, span, ended_us, .{ .upstream = .{
            .origin = origin,
            .status = status,
        } });
    }
    const error_code = if (fetch.phase == .failed) fetch.cause().reason.code() else "cancelled";
    send(trace, span, null, .{ .upstream = .{ .origin = origin, .error_code = error_code } });
}

/// Record the status and the cache status of a traced request's response. If `is_filling` is set,
/// the response is being written to the cache, and this also starts the span for that.
pub fn recordResponse(
    traced: ?*Trace,
    response: *const abi_types.Response,
    code: []const u8,
    is_filling: bool,
) void {
    const trace = traced orelse return;
    trace.status, trace.outcome = .{ response.status, response.outcome };
    trace.reason = code;
    if (is_filling) trace.store = trace.startSpan();
}

pub fn endStore(traced: ?*Trace, is_stored: bool) void {
    const trace = traced orelse return;
    send(trace, trace.store orelse return, null, .{ .store = is_stored });
    trace.store = null;
}

pub fn end(traced: ?*Trace) void {
    const trace = traced orelse return;
    send(trace, trace.request, null, .{ .request = .{
        .status = trace.status,
        .outcome = trace.outcome,
        .reason = trace.reason,
    } });
}

fn send(trace: *const Trace, span: Span, ended_us: ?u64, detail: topics.SpanDetail) void {
    const parent_id = if (std.mem.eql(u8, &span.id, &trace.request.id))
        trace.parent_id
    else
        &trace.request.id;
    python.notify(trace.input, .immediate, .{ .span = .{
        .trace_id = &trace.id,
        .parent_id = parent_id,
        .id = &span.id,
        .started_us = span.started_us,
        .ended_us = ended_us orelse trace.input.loop().wallUs(),
        .detail = detail,
    } });
}
