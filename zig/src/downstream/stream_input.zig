//! Receive path for HTTP/2 and HTTP/3 streams: opens them, dispatches requests and buffers bodies.
//!
//! Flow control toward the reader of a body is in request_body.zig.
//!
//! Some clients send the end of every stream in a separate frame. A GET would then appear to have a
//! body, miss the cache and reach the origin chunked. So a GET or HEAD without Content-Length is
//! held until its first body byte or the end of the stream.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const phases = @import("../proxy/phases.zig");
const synthetic = @import("../proxy/synthetic.zig");
const request_parser = @import("../http/request_parser.zig");
const request_semantics = @import("../http/request_semantics.zig");
const request_body = @import("request_body.zig");
const teardown = @import("teardown.zig");
const stream_output = @import("stream_output.zig");
const tunnel = @import("tunnel.zig");
const HeadBuilder = @import("../http/header_list_conversion.zig").HeadBuilder;
const BaseSession = @import("multiplexed_session.zig").BaseSession;
const Stream = @import("multiplexed_session.zig").Stream;
const Worker = @import("thread_state.zig").Worker;

/// Allocate a stream and its exchange, evicting another if necessary. Returns null if no slot is
/// available.
pub fn open(parent: *BaseSession, id: i64) ?*Stream {
    const worker = parent.worker;
    if (worker.stream_count >= worker.streams.capacity) {
        const newcomer = parent.peer.client.address.network();
        const victim = worker.stream_fairness.pickVictim(
            &worker.loop,
            &worker.streams,
            newcomer,
        ) orelse return null;
        teardown.resetStream(worker, victim);
    }
    const stream = worker.streams.take() orelse return null;
    stream.exchange = worker.exchanges.take() orelse {
        worker.streams.give(stream);
        return null;
    };
    stream.exchange.open(&stream.link, &parent.peer);
    stream.link.memory = parent.memory;
    parent.memory.charge(Stream.record_bytes);
    stream.parent = parent;
    stream.id = id;
    stream.next = parent.streams;
    if (parent.streams) |first| first.previous = stream;
    parent.streams = stream;
    parent.stream_count += 1;
    worker.stream_count += 1;
    return stream;
}

/// Dispatch a request whose headers are complete. `is_ended` means that it has no body.
pub fn begin(stream: *Stream, head: *HeadBuilder, is_ended: bool) void {
    const worker = stream.parent.?.worker;
    stream.exchange.is_head_method = std.mem.eql(u8, head.method[0..head.method_length], "HEAD");
    const text = head.finish() orelse return reject(worker, stream, head.status);
    const status = read(worker, text, is_ended);
    if (status != 0) return reject(worker, stream, status);
    if (mayHaveNoBody(&worker.request) and hold(worker, stream, text)) return;
    dispatch(worker, stream, is_ended);
}

fn reject(worker: *Worker, stream: *Stream, status: u16) void {
    synthetic.reject(&worker.loop, stream.exchange, status);
    stream_output.proceed(worker, stream);
}

fn dispatch(worker: *Worker, stream: *Stream, is_ended: bool) void {
    stream.is_upgrade = worker.request.is_upgrade;
    phases.handleRequest(&worker.loop, stream.exchange, &worker.request);
    // The end of the stream delimits this body, not a header.
    if (stream.exchange.state == .dispatched and !is_ended) {
        stream.exchange.decoder = .initLength(abi_types.length_unknown);
    }
    stream_output.proceed(worker, stream);
}

/// Parse `text` into the worker's request. Returns 0, or the HTTP status to reject it with.
fn read(worker: *Worker, text: []const u8, is_ended: bool) u16 {
    const request = &worker.request;
    switch (request_parser.parse(text, worker.limits, &worker.headers, &request.head)) {
        .incomplete => return 400,
        .rejected => |status| return status,
        .complete => |length| if (length != text.len) return 400,
    }
    const status = request_semantics.interpret(request);
    if (status != 0) return status;
    // An upgrade request is followed by bytes of another protocol, not by a body.
    if (request.is_upgrade) return 0;
    if (is_ended) {
        return if (request.content_length != 0) 400 else 0;
    }
    if (!request.has(.content_length)) {
        request.is_chunked = true;
        request.content_length = request_semantics.length_unknown;
        request.expects_continue = request.has(.expect);
    }
    return 0;
}

// ---------------------------------------------------------------- held requests

fn mayHaveNoBody(request: *const request_semantics.Request) bool {
    const is_reading = request.method == .get or request.method == .head;
    // A client that expects 100 Continue sends nothing until it gets one.
    return is_reading and request.is_chunked and !request.expects_continue;
}

/// Save the message head in the stream's input buffer. Returns false if out of memory.
fn hold(worker: *Worker, stream: *Stream, text: []const u8) bool {
    const own = worker.buffers.take(stream.link.memory, text.len) orelse return false;
    @memcpy(own[0..text.len], text);
    stream.link.input = .{ .buffer = own, .end = @intCast(text.len), .is_owned = true };
    stream.link.awaited = .head;
    stream.link.deadline_ms = worker.loop.now_ms + worker.options.header_timeout_ms;
    return true;
}

fn isHeld(stream: *const Stream) bool {
    return stream.link.awaited == .head;
}

/// Dispatch a held request. The stream may be freed by the time this returns.
fn resumeHeld(stream: *Stream, is_ended: bool) void {
    const worker = stream.parent.?.worker;
    const held = stream.link.input;
    defer worker.buffers.give(held.buffer);
    stream.link.input = .{};
    stream.link.awaited = .nothing;
    stream.link.deadline_ms = 0;
    const status = read(worker, held.slice(), is_ended);
    if (status != 0) return reject(worker, stream, status);
    dispatch(worker, stream, is_ended);
}

// ---------------------------------------------------------------- bodies

/// Accept request body bytes from the session, whose flow control bounds their number.
pub fn takeBody(stream: *Stream, bytes: []const u8) void {
    const parent = stream.parent.?;
    const worker = parent.worker;
    const exchange = stream.exchange;
    parent.moved += bytes.len;
    stream.uncredited += @intCast(bytes.len);
    if (isHeld(stream)) {
        resumeHeld(stream, false);
        if (!stream.isOpen()) return;
    }
    if (exchange.tunnel != null) return tunnel.feed(worker, stream, bytes);
    if (!exchange.isBodyOpen()) return stream.credit(bytes.len);
    const in = &stream.link.input;
    if (in.length() == 0) {
        worker.buffers.clear(in);
        // The bytes are only read, and any leftover is copied below.
        in.* = .{ .buffer = @constCast(bytes), .end = @intCast(bytes.len) };
    } else if (!appendInput(worker, stream, bytes)) {
        return teardown.resetStream(worker, stream);
    }
    request_body.deliver(worker, exchange);
    if (stream.isOpen()) stream_output.settle(worker, stream);
}

fn appendInput(worker: *Worker, stream: *Stream, bytes: []const u8) bool {
    const in = &stream.link.input;
    const held = in.length();
    if (in.buffer.len - in.end < bytes.len) {
        // Spare room in proportion to the content keeps the cost of copying linear.
        const wanted = held + held / 2 + bytes.len;
        const larger = worker.buffers.take(stream.link.memory, wanted) orelse return false;
        @memcpy(larger[0..held], in.slice());
        worker.buffers.give(in.buffer);
        in.* = .{ .buffer = larger, .end = @intCast(held), .is_owned = true };
    }
    @memcpy(in.buffer[in.end..][0..bytes.len], bytes);
    in.end += @intCast(bytes.len);
    return true;
}

/// Handle the end of a stream's request body.
pub fn endBody(stream: *Stream) void {
    const worker = stream.parent.?.worker;
    const exchange = stream.exchange;
    if (isHeld(stream)) return resumeHeld(stream, true);
    if (exchange.tunnel != null) return tunnel.endInput(worker, stream);
    if (!exchange.isBodyOpen()) return;
    exchange.decoder = .initLength(stream.link.input.length());
    request_body.deliver(worker, exchange);
    if (stream.isOpen()) stream_output.settle(worker, stream);
}
