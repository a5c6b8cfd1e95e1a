//! Receive path for client sockets: input buffering and half-close handling.
//!
//! Requests are interpreted in http/request_semantics.zig. Bytes that follow a body always belong
//! to the next request, and body bytes are never parsed as a request.

const std = @import("std");
const sys = @import("../sys.zig");
const server_connection = @import("../tls/server_connection.zig");
const request_body = @import("request_body.zig");
const teardown = @import("teardown.zig");
const output = @import("output.zig");
const pipeline = @import("pipeline.zig");
const Input = @import("../net/buffers.zig").Input;
const Socket = @import("socket.zig").Socket;
const Worker = @import("thread_state.zig").Worker;

/// An incomplete message head is parsed again after a new line ending or this many new bytes.
const reparse_bytes = 256;

/// Read from a readable HTTP/1.1 socket and process the bytes.
pub fn receive(worker: *Worker, socket: *Socket) void {
    take(worker, socket, read(worker, socket));
}

/// Read into the socket's input buffer. A result of 0 bytes means that no input is wanted now. The
/// bytes may be in the thread's shared inbox, so any that remain must be copied out afterward.
pub inline fn read(worker: *Worker, socket: *Socket) sys.Received {
    const space = reserveInput(worker, socket) orelse return .failed;
    const limit = request_body.receiveLimit(socket.exchange.?, space.len);
    if (limit == 0) return .{ .bytes = 0 };
    const received = socket.receive(space, limit, &worker.loop.stats);
    if (received == .bytes) socket.link.input.end += @intCast(received.bytes);
    return received;
}

/// Process the result of `read`: parse requests, deliver body bytes, or handle EOF and errors.
pub inline fn take(worker: *Worker, socket: *Socket, received: sys.Received) void {
    const count = switch (received) {
        .bytes => |count| count,
        .nothing => return saveLeftover(worker, socket),
        .end => return handleEof(worker, socket),
        .failed => return teardown.closeSocket(worker, socket),
    };
    if (count == 0) return output.proceed(worker, socket);
    const exchange = socket.exchange.?;
    if (exchange.state == .head) {
        // The same line is still incomplete, so parsing again would be wasted.
        if (!isWorthParsing(socket, count)) return saveLeftover(worker, socket);
        _ = pipeline.serveRequests(worker, socket);
    } else if (exchange.isBodyOpen()) {
        request_body.deliver(worker, exchange);
    }
    if (socket.isOpen()) output.proceed(worker, socket);
}

fn saveLeftover(worker: *Worker, socket: *Socket) void {
    if (!worker.buffers.saveLeftover(&socket.link)) teardown.closeSocket(worker, socket);
}

fn isWorthParsing(socket: *const Socket, count: usize) bool {
    const bytes = socket.link.input.slice();
    if (bytes.len == count or
        std.mem.indexOfScalar(u8, bytes[bytes.len - count ..], '\n') != null)
    {
        return true;
    }
    return bytes.len >= socket.parsed_length + reparse_bytes;
}

/// Return the space for the next read. A connection with no buffered input uses the thread's inbox.
inline fn reserveInput(worker: *Worker, socket: *Socket) ?[]u8 {
    const in = &socket.link.input;
    if (in.length() == 0) {
        if (in.is_owned) worker.buffers.give(in.buffer);
        in.* = .{ .buffer = worker.inbox };
        return worker.inbox;
    }
    std.debug.assert(in.is_owned);
    if (socket.tls != null) return reserveTlsInput(worker, in);
    if (in.end < in.buffer.len) return in.buffer[in.end..];
    const held = in.length();
    if (in.start > 0) {
        std.mem.copyForwards(u8, in.buffer[0..held], in.slice());
    } else {
        if (in.buffer.len == worker.buffers.large_bytes) return in.buffer[in.end..];
        const larger = worker.buffers.take(socket.link.memory, worker.buffers.large_bytes) orelse
            return null;
        @memcpy(larger[0..held], in.slice());
        worker.buffers.give(in.buffer);
        in.buffer = larger;
    }
    in.start = 0;
    in.end = @intCast(held);
    return in.buffer[held..];
}

/// Move buffered input to the thread's inbox and return the space after it. TLS decrypts whole
/// records, so it needs that much space.
fn reserveTlsInput(worker: *Worker, in: *Input) []u8 {
    const held = in.length();
    if (held + server_connection.receive_bytes > worker.inbox.len) return in.buffer[0..0];
    @memcpy(worker.inbox[0..held], in.slice());
    worker.buffers.give(in.buffer);
    in.* = .{ .buffer = worker.inbox, .end = @intCast(held) };
    return worker.inbox[held..];
}

/// Handle EOF. TCP does not show whether the client has half-closed or disconnected.
fn handleEof(worker: *Worker, socket: *Socket) void {
    socket.inflow = .ended;
    const exchange = socket.exchange.?;
    // An incomplete request cannot be served.
    if (exchange.state == .head or exchange.isBodyOpen()) {
        return teardown.closeSocket(worker, socket);
    }
    if (exchange.request != 0 and exchange.on_half_close == .abort) {
        return teardown.closeSocket(worker, socket);
    }
    // Once the response has started, a failing send reveals a client that has disconnected.
    if (exchange.state == .dispatched) {
        output.sendProbe(worker, socket);
    } else {
        output.proceed(worker, socket);
    }
}

/// Handle a half-close (EPOLLRDHUP) while the socket is not being read. The request is aborted
/// unless the unread bytes could complete it, or are useful without the rest.
pub fn handleHalfClose(worker: *Worker, socket: *Socket) void {
    if (!socket.exchange.?.isBodyOpen()) return handleEof(worker, socket);
    if (socket.exchange.?.on_half_close != .read_body and !request_body.mayEnd(socket)) {
        return teardown.closeSocket(worker, socket);
    }
    if (socket.inflow == .open) socket.inflow = .shut;
    output.updateInterest(worker, socket);
}
