//! From the socket to requests: receiving.
//!
//! Owns: where received bytes wait, and what follows when a client shuts its side. Never: what a request means
//! (http/request.zig) or how it is answered. Bytes after a body are the next request, never body, and never the other
//! way round.

const std = @import("std");
const sys = @import("../sys.zig");
const channel_of = @import("../tls/channel.zig");
const body = @import("request_body.zig");
const ending = @import("teardown.zig");
const output = @import("output.zig");
const pipeline = @import("pipeline.zig");
const Input = @import("../net/buffers.zig").Input;
const Socket = @import("socket.zig").Socket;
const Worker = @import("worker.zig").Worker;

/// An unfinished head is parsed again when it has a new line end or grew by this much.
const reparse_bytes = 256;

/// A socket of HTTP/1.1 is readable.
pub fn receive(worker: *Worker, socket: *Socket) void {
    take(worker, socket, read(worker, socket));
}

/// Adds to the socket's input; 0 bytes: none are wanted now. They lie in the thread's inbox until they are kept.
pub inline fn read(worker: *Worker, socket: *Socket) sys.Received {
    const room = makeRoom(worker, socket) orelse return .failed;
    const limit = body.receiveLimit(socket.exchange.?, room.len);
    if (limit == 0) return .{ .bytes = 0 };
    const received = socket.receive(room, limit, &worker.turn.stats);
    if (received == .bytes) socket.link.input.end += @intCast(received.bytes);
    return received;
}

/// Goes on with what `read` has given.
pub inline fn take(worker: *Worker, socket: *Socket, received: sys.Received) void {
    const count = switch (received) {
        .bytes => |count| count,
        .nothing => return keepRest(worker, socket),
        .end => return reachEnd(worker, socket),
        .failed => return ending.closeSocket(worker, socket),
    };
    if (count == 0) return output.proceed(worker, socket);
    const exchange = socket.exchange.?;
    if (exchange.state == .head) {
        // Still the same unfinished line; only the buffer grew.
        if (!isWorthParsing(socket, count)) return keepRest(worker, socket);
        _ = pipeline.takeRequests(worker, socket);
    } else if (exchange.isBodyOpen()) body.deliver(worker, exchange);
    if (socket.isOpen()) output.proceed(worker, socket);
}

fn keepRest(worker: *Worker, socket: *Socket) void {
    if (!worker.buffers.keepRest(&socket.link.input)) ending.closeSocket(worker, socket);
}

fn isWorthParsing(socket: *const Socket, count: usize) bool {
    const bytes = socket.link.input.slice();
    if (bytes.len == count or std.mem.indexOfScalar(u8, bytes[bytes.len - count ..], '\n') != null) return true;
    return bytes.len >= socket.parsed_length + reparse_bytes;
}

/// Where the next received bytes go: the thread's inbox for a connection that holds nothing.
inline fn makeRoom(worker: *Worker, socket: *Socket) ?[]u8 {
    const in = &socket.link.input;
    if (in.length() == 0) {
        if (in.is_owned) worker.buffers.give(in.buffer);
        in.* = .{ .buffer = worker.inbox };
        return worker.inbox;
    }
    std.debug.assert(in.is_owned);
    if (socket.tls != null) return makeRoomForRecords(worker, in);
    if (in.end < in.buffer.len) return in.buffer[in.end..];
    const held = in.length();
    if (in.start > 0) {
        std.mem.copyForwards(u8, in.buffer[0..held], in.slice());
    } else {
        if (in.buffer.len == worker.buffers.large_bytes) return in.buffer[in.end..];
        const larger = worker.buffers.take(worker.buffers.large_bytes) orelse return null;
        @memcpy(larger[0..held], in.slice());
        worker.buffers.give(in.buffer);
        in.buffer = larger;
    }
    in.start = 0;
    in.end = @intCast(held);
    return in.buffer[held..];
}

/// TLS gives whole records, so it always gets the thread's inbox, behind what waits.
fn makeRoomForRecords(worker: *Worker, in: *Input) []u8 {
    const held = in.length();
    if (held + channel_of.receive_bytes > worker.inbox.len) return in.buffer[0..0];
    @memcpy(worker.inbox[0..held], in.slice());
    worker.buffers.give(in.buffer);
    in.* = .{ .buffer = worker.inbox, .end = @intCast(held) };
    return worker.inbox[held..];
}

/// The client has shut its side, or is gone: TCP does not tell which.
fn reachEnd(worker: *Worker, socket: *Socket) void {
    socket.inflow = .ended;
    const exchange = socket.exchange.?;
    // Without the rest of its request an answer is worth nothing.
    if (exchange.state == .head or exchange.isBodyOpen()) return ending.closeSocket(worker, socket);
    // Once an answer has begun, the kernel will say so when nobody takes its bytes.
    if (exchange.state == .handed_over) output.sendAhead(worker, socket) else output.proceed(worker, socket);
}

/// The client has shut its side while nobody reads: its request is broken off, unless what is unread may be all
/// that it had to say.
pub fn noticeEnd(worker: *Worker, socket: *Socket) void {
    if (!socket.exchange.?.isBodyOpen()) return reachEnd(worker, socket);
    if (!body.mayEnd(socket)) return ending.closeSocket(worker, socket);
    if (socket.inflow == .open) socket.inflow = .shut;
    output.updateInterest(worker, socket);
}
