//! How a request of HTTP/2 or HTTP/3 begins: from the text of its head to the code that answers.
//!
//! Owns: whether a request has a body, which its head does not always tell. Never: the body itself; edge/stream.zig
//! has that.
//!
//! Some clients end every request in a frame of its own. A GET would then pass for one with a body: no hit, and an
//! origin that is sent chunks. So one that names no length waits for the first byte of its body, or its end.

const types = @import("../bridge/types.zig");
const hit = @import("../answers/hit.zig");
const stream_of = @import("stream.zig");
const head_of = @import("../http/head.zig");
const request_of = @import("../http/request.zig");
const HeadText = @import("../http/fields.zig").HeadText;
const Worker = @import("worker.zig").Worker;
const Connection = @import("connection.zig").Connection;

/// The request's head is whole. `is_ended`: it has no body.
pub fn begin(stream: *Connection, head: *HeadText, is_ended: bool) void {
    const worker = stream.parent.?.worker;
    const text = head.finish() orelse return refuse(worker, stream, head.status);
    const status = read(worker, text, is_ended);
    if (status != 0) return refuse(worker, stream, status);
    if (mayBeOver(&worker.request) and hold(worker, stream, text)) return;
    answer(worker, stream, is_ended);
}

fn refuse(worker: *Worker, stream: *Connection, status: u16) void {
    hit.refuse(worker, stream, status);
    stream_of.proceed(worker, stream);
}

fn answer(worker: *Worker, stream: *Connection, is_ended: bool) void {
    hit.answerRequest(worker, stream, &worker.request);
    // Where such a body ends is said by the session, and not by a field.
    if (stream.state == .handed_over and !is_ended) stream.decoder = .initLength(types.length_unknown);
    stream_of.proceed(worker, stream);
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
fn hold(worker: *Worker, stream: *Connection, text: []const u8) bool {
    const own = worker.buffers.take(text.len) orelse return false;
    @memcpy(own[0..text.len], text);
    stream.input = .{ .buffer = own, .end = @intCast(text.len), .is_owned = true };
    stream.head_started = true;
    stream.deadline_ms = worker.now_ms + worker.engine.options.header_timeout_ms;
    return true;
}

pub fn isHeld(stream: *const Connection) bool {
    return stream.head_started;
}

/// The stream may be gone when this returns.
pub fn resumeHeld(stream: *Connection, is_ended: bool) void {
    const worker = stream.parent.?.worker;
    const held = stream.input;
    defer worker.buffers.give(held.buffer);
    stream.input = .{};
    stream.head_started = false;
    stream.deadline_ms = 0;
    const status = read(worker, held.slice(), is_ended);
    if (status != 0) return refuse(worker, stream, status);
    answer(worker, stream, is_ended);
}
