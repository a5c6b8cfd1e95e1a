//! Requests on their way in by a stream of HTTP/2 or HTTP/3: from the text of a head to the code that answers.
//!
//! Owns: the begin of a stream, whether its request has a body, which the head does not always tell, and where the
//! bytes of one wait. Never: how many of them are read (request_body.zig).
//!
//! Some clients end every request in a frame of its own. A GET would then pass for one with a body: no hit, and an
//! origin that is sent chunks. So one that names no length waits for the first byte of its body, or its end.

const types = @import("../shared/abi_types.zig");
const hit = @import("../proxy/hit.zig");
const head_of = @import("../http/request_parser.zig");
const request_of = @import("../http/request.zig");
const session_of = @import("session.zig");
const body = @import("request_body.zig");
const ending = @import("teardown.zig");
const streams = @import("stream_output.zig");
const tunnel = @import("tunnel.zig");
const HeadText = @import("../http/header_list.zig").HeadText;
const Input = @import("../net/buffers.zig").Input;
const Parent = @import("session.zig").Parent;
const Stream = @import("session.zig").Stream;
const Worker = @import("worker.zig").Worker;

/// A stream with its exchange; null: there is no room.
pub fn open(parent: *Parent, id: i64) ?*Stream {
    const worker = parent.worker;
    if (worker.stream_count >= worker.streams.capacity) {
        const newcomer = parent.peer.client.address.network();
        ending.abandonStream(worker, worker.stream_share.pickFor(&worker.turn, &worker.streams, newcomer) orelse return null);
    }
    const stream = worker.streams.take() orelse return null;
    stream.exchange = worker.exchanges.take() orelse {
        worker.streams.give(stream);
        return null;
    };
    stream.exchange.open(&stream.link, &parent.peer);
    stream.parent = parent;
    stream.id = id;
    stream.next = parent.streams;
    if (parent.streams) |first| first.previous = stream;
    parent.streams = stream;
    parent.stream_count += 1;
    worker.stream_count += 1;
    return stream;
}

/// The request's head is whole. `is_ended`: it has no body.
pub fn begin(stream: *Stream, head: *HeadText, is_ended: bool) void {
    const worker = stream.parent.?.worker;
    const text = head.finish() orelse return refuse(worker, stream, head.status);
    const status = read(worker, text, is_ended);
    if (status != 0) return refuse(worker, stream, status);
    if (mayBeOver(&worker.request) and hold(worker, stream, text)) return;
    answer(worker, stream, is_ended);
}

fn refuse(worker: *Worker, stream: *Stream, status: u16) void {
    hit.refuse(&worker.turn, stream.exchange, status);
    streams.proceed(worker, stream);
}

fn answer(worker: *Worker, stream: *Stream, is_ended: bool) void {
    hit.answerRequest(&worker.turn, stream.exchange, &worker.request);
    // Where such a body ends is said by the session, and not by a field.
    if (stream.exchange.state == .handed_over and !is_ended) stream.exchange.decoder = .initLength(types.length_unknown);
    streams.proceed(worker, stream);
}

/// Fills the worker's request; 0, or the status to refuse with.
fn read(worker: *Worker, text: []const u8, is_ended: bool) u16 {
    const request = &worker.request;
    switch (head_of.parse(text, worker.limits, &worker.fields, &request.head)) {
        .incomplete => return 400,
        .rejected => |status| return status,
        .complete => |length| if (length != text.len) return 400,
    }
    const status = request_of.interpret(request);
    if (status != 0) return status;
    // What follows such a request are the bytes of another protocol, and no body.
    if (request.is_upgrade) return 0;
    if (is_ended) return if (request.content_length != 0) 400 else 0;
    if (!request.has(.content_length)) {
        request.is_chunked = true;
        request.content_length = request_of.length_unknown;
        request.expects_continue = request.has(.expect);
    }
    return 0;
}

// ---------------------------------------------------------------- heads that wait

fn mayBeOver(request: *const request_of.Request) bool {
    const is_reading = request.method == .get or request.method == .head;
    // Who expects to be told to go on sends nothing before.
    return is_reading and request.is_chunked and !request.expects_continue;
}

/// Keeps the head where a body would wait; false: out of memory.
fn hold(worker: *Worker, stream: *Stream, text: []const u8) bool {
    const own = worker.buffers.take(text.len) orelse return false;
    @memcpy(own[0..text.len], text);
    stream.link.input = .{ .buffer = own, .end = @intCast(text.len), .is_owned = true };
    stream.link.awaited = .head;
    stream.link.deadline_ms = worker.turn.now_ms + worker.options.header_timeout_ms;
    return true;
}

fn isHeld(stream: *const Stream) bool {
    return stream.link.awaited == .head;
}

/// The stream may be gone when this returns.
fn resumeHeld(stream: *Stream, is_ended: bool) void {
    const worker = stream.parent.?.worker;
    const held = stream.link.input;
    defer worker.buffers.give(held.buffer);
    stream.link.input = .{};
    stream.link.awaited = .nothing;
    stream.link.deadline_ms = 0;
    const status = read(worker, held.slice(), is_ended);
    if (status != 0) return refuse(worker, stream, status);
    answer(worker, stream, is_ended);
}

// ---------------------------------------------------------------- bodies

/// Bytes of the request's body, as many as the session's window allows.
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
        // Only read from, and copied below if anything is left.
        in.* = .{ .buffer = @constCast(bytes), .end = @intCast(bytes.len) };
    } else if (!appendInput(worker, in, bytes)) return ending.abandonStream(worker, stream);
    body.deliver(worker, exchange);
    if (stream.isOpen()) streams.settle(worker, stream);
}

fn appendInput(worker: *Worker, in: *Input, bytes: []const u8) bool {
    const held = in.length();
    if (in.buffer.len - in.end < bytes.len) {
        const least: usize = if (held + bytes.len <= worker.buffers.large_bytes) 0 else session_of.reading_window_bytes;
        const larger = worker.buffers.take(@max(held + bytes.len, least)) orelse return false;
        @memcpy(larger[0..held], in.slice());
        worker.buffers.give(in.buffer);
        in.* = .{ .buffer = larger, .end = @intCast(held), .is_owned = true };
    }
    @memcpy(in.buffer[in.end..][0..bytes.len], bytes);
    in.end += @intCast(bytes.len);
    return true;
}

/// The request's body is whole.
pub fn endBody(stream: *Stream) void {
    const worker = stream.parent.?.worker;
    const exchange = stream.exchange;
    if (isHeld(stream)) return resumeHeld(stream, true);
    if (exchange.tunnel != null) return tunnel.endInput(worker, stream);
    if (!exchange.isBodyOpen()) return;
    exchange.decoder = .initLength(stream.link.input.length());
    body.deliver(worker, exchange);
    if (stream.isOpen()) streams.settle(worker, stream);
}
