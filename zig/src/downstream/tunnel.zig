//! A client and its origin as the two ends of one pipe, after both have agreed to leave HTTP.
//!
//! Owns: moving the bytes of both ends (net/tunnel_state.zig has those that wait), and the limit on
//! silence. Never: what the bytes mean, or how the agreement came about: Python asks the origin and
//! hands its socket over. An end is not read while the other one has not taken what came before.
//! The client may be a stream of HTTP/2 or HTTP/3 (RFC 8441, RFC 9220): then its session gives and takes the bytes.

const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const text_of = @import("../proxy/head_writer.zig");
const session_of = @import("session.zig");
const ending = @import("teardown.zig");
const Command = @import("../shared/command.zig").Command;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Pending = @import("../net/buffers.zig").Pending;
const Pipe = @import("../net/tunnel_state.zig").Pipe;
const Side = @import("../net/tunnel_state.zig").Side;
const Socket = @import("socket.zig").Socket;
const Stream = @import("session.zig").Stream;
const Worker = @import("worker.zig").Worker;

/// In the events of epoll it marks an exchange, whose origin is meant; records are aligned.
pub const origin_mark: u64 = 4;
/// Read at once from one end, and so the most that waits for the other one.
const piece_bytes_max = 16384;
/// When one end has finished, the other one may be as silent as this at most.
const half_closed_ms_max = 60_000;
const status_line_bytes_max = 64;

/// Carries out nc_request_tunnel: the head of the 101 and what the origin has said already wait for the client.
/// False: the exchange has ended. Else `start` follows, for a stream when its session has the head.
pub fn prepare(worker: *Worker, exchange: *Exchange, command: *Command) bool {
    const link = exchange.link;
    // Who has shut his side before the 101 has nothing to say in a tunnel.
    const is_shut = if (Socket.of(link)) |socket| socket.inflow == .ended else false;
    const is_wanted = exchange.state == .handed_over and !is_shut;
    const raw = if (is_wanted) sys.malloc(@sizeOf(Pipe)) else null;
    const tunnel: *Pipe = @ptrCast(@alignCast(raw orelse {
        _ = sys.close(command.descriptor);
        ending.close(worker, link);
        return false;
    }));
    tunnel.* = .{ .origin_fd = command.descriptor, .idle_ms = command.count };
    exchange.tunnel = tunnel;
    exchange.move(.answer);
    exchange.place.trade(&worker.turn.shared.answered);
    const is_stream = link.carrier == .stream;
    exchange.decoder = .{};
    exchange.account.timed_as = .nothing;
    const access = &exchange.account.access;
    access.status = if (is_stream) 200 else 101;
    access.outcome = types.Outcome.bypass;
    access.flags &= ~types.AccessFlag.open;
    var line: [status_line_bytes_max]u8 = undefined;
    var writer = text_of.Writer{ .buffer = &line };
    writer.statusLine(access.status);
    // The head of a stream is no part of what its session pulls.
    tunnel.head_bytes = if (is_stream) 0 else writer.length + command.offset;
    const to_client = if (is_stream) &link.pending else &tunnel.from(.origin).pending;
    // What the client has sent behind its request goes on now, and not before.
    const to_origin = &tunnel.from(.client).pending;
    const is_kept = (is_stream or to_client.append(link.pending.slice())) and
        to_client.append(line[0..writer.length]) and to_client.append(command.data()) and
        to_origin.append(link.input.slice());
    if (!is_stream) link.pending.deinit();
    link.input.skip(link.input.length());
    if (is_kept and !link.is_broken and worker.buffers.keepRest(&link.input)) return true;
    ending.close(worker, link);
    return false;
}

pub fn start(worker: *Worker, exchange: *Exchange) void {
    flush(worker, exchange, .client);
    flush(worker, exchange, .origin);
    renewDeadline(worker, exchange);
    if (worker.turn.is_draining) return end(worker, exchange);
    settle(worker, exchange);
}

/// One end is readable, writable or gone.
pub fn serve(worker: *Worker, exchange: *Exchange, ready: u32, side: Side) void {
    const tunnel = exchange.tunnel orelse return;
    const flow = tunnel.from(side);
    if (ready & ~sys.EPOLLIN != 0) flush(worker, exchange, side);
    if (ready & ~sys.EPOLLOUT != 0 and !flow.is_ended and flow.pending.slice().len == 0) {
        receive(worker, exchange, side);
    }
    settle(worker, exchange);
}

/// Says nothing new to either end: each gets what has arrived for it, and then the end.
pub fn end(worker: *Worker, exchange: *Exchange) void {
    for (&exchange.tunnel.?.flows) |*flow| flow.is_ended = true;
    renewDeadline(worker, exchange);
    settle(worker, exchange);
}

// ---------------------------------------------------------------- a client that is a stream

/// Bytes that its session has received for the origin.
pub fn feed(worker: *Worker, stream: *Stream, bytes: []const u8) void {
    const exchange = stream.exchange;
    const flow = exchange.tunnel.?.from(.client);
    const is_waiting = flow.pending.slice().len > 0;
    const taken = if (is_waiting) 0 else send(worker, exchange, .origin, bytes) orelse bytes.len;
    if (!flow.pending.append(bytes[taken..])) return ending.abandonStream(worker, stream);
    stream.credit(taken);
    settle(worker, exchange);
}

pub fn endInput(worker: *Worker, stream: *Stream) void {
    const exchange = stream.exchange;
    exchange.tunnel.?.from(.client).is_ended = true;
    renewDeadline(worker, exchange);
    settle(worker, exchange);
}

/// Bytes of the origin for its session.
pub fn pull(worker: *Worker, stream: *Stream, out: []u8) session_of.Pulled {
    const exchange = stream.exchange;
    const tunnel = exchange.tunnel.?;
    const flow = tunnel.from(.origin);
    var count: usize = 0;
    for ([_]*Pending{ &stream.link.pending, &flow.pending }) |pending| {
        const part = pending.slice()[0..@min(pending.slice().len, out.len - count)];
        @memcpy(out[count..][0..part.len], part);
        count += part.len;
        pending.skip(part.len);
    }
    tunnel.sent += count;
    if (flow.is_ended and stream.link.pending.slice().len == 0 and flow.pending.slice().len == 0) {
        ending.finishStream(worker, stream);
        return .{ .last = count };
    }
    if (count == 0) return .waiting;
    renewDeadline(worker, exchange);
    settle(worker, exchange);
    return .{ .bytes = count };
}

// ---------------------------------------------------------------- bytes

/// Of that end; null: it is the origin, or a stream.
fn socketOf(exchange: *const Exchange, side: Side) ?*Socket {
    return if (side == .client) Socket.of(exchange.link) else null;
}

fn receive(worker: *Worker, exchange: *Exchange, side: Side) void {
    const flow = exchange.tunnel.?.from(side);
    const received = if (socketOf(exchange, side)) |socket|
        socket.receive(worker.inbox, piece_bytes_max, &worker.turn.stats)
    else
        sys.take(exchange.tunnel.?.origin_fd, worker.inbox[0..piece_bytes_max]);
    switch (received) {
        .bytes => |count| {
            const piece = worker.inbox[0..count];
            renewDeadline(worker, exchange);
            const is_pulled = side == .origin and exchange.link.carrier == .stream;
            const taken = if (is_pulled) 0 else send(worker, exchange, side.other(), piece) orelse return;
            if (!flow.pending.append(piece[taken..])) flow.drop();
            return;
        },
        .nothing => return,
        .end => {},
        // A reset: who is gone reads nothing either.
        .failed => exchange.tunnel.?.from(side.other()).drop(),
    }
    flow.is_ended = true;
    if (socketOf(exchange, side)) |socket| socket.inflow = .ended;
    renewDeadline(worker, exchange);
}

/// Sends what waits for that end.
fn flush(worker: *Worker, exchange: *Exchange, side: Side) void {
    if (side == .client and exchange.link.carrier == .stream) return;
    if (socketOf(exchange, side)) |socket| if (socket.tls) |channel| if (!channel.push()) {
        return exchange.tunnel.?.from(.origin).drop();
    };
    const pending = &exchange.tunnel.?.from(side.other()).pending;
    if (pending.slice().len == 0) return;
    const count = send(worker, exchange, side, pending.slice()) orelse return;
    if (Stream.of(exchange.link)) |stream| stream.credit(@min(count, stream.uncredited));
    pending.skip(count);
}

/// How many bytes the kernel took for that end; null: it is gone, and what was for it too.
fn send(worker: *Worker, exchange: *Exchange, side: Side, bytes: []const u8) ?usize {
    const tunnel = exchange.tunnel.?;
    const vectors = [_]sys.Vector{.{ .base = bytes.ptr, .length = bytes.len }};
    const sent = if (socketOf(exchange, side)) |socket| socket.send(&vectors, &worker.turn.stats) else sys.give(tunnel.origin_fd, &vectors);
    const count = sent orelse {
        tunnel.from(side.other()).drop();
        return null;
    };
    if (count == 0) return 0;
    if (side == .client) tunnel.sent += count;
    renewDeadline(worker, exchange);
    return count;
}

// ---------------------------------------------------------------- waiting

fn renewDeadline(worker: *Worker, exchange: *Exchange) void {
    const tunnel = exchange.tunnel.?;
    const is_half = tunnel.flows[0].is_ended or tunnel.flows[1].is_ended;
    const limit_ms = if (is_half) @min(tunnel.idle_ms, half_closed_ms_max) else tunnel.idle_ms;
    exchange.link.deadline_ms = worker.turn.now_ms + limit_ms;
}

/// Passes ends on, and decides what to wait for; closes when nothing can come any more.
fn settle(worker: *Worker, exchange: *Exchange) void {
    const tunnel = exchange.tunnel.?;
    const client = Socket.of(exchange.link);
    const to_origin = tunnel.from(.client);
    const to_client = tunnel.from(.origin);
    if (to_origin.isEndDue()) {
        _ = sys.shutdown(tunnel.origin_fd, sys.SHUT_WR);
        to_origin.is_closed = true;
    }
    if (client) |socket| {
        if (to_client.isEndDue() and !socket.isHeldBack()) {
            if (socket.tls) |channel| channel.end();
            _ = sys.shutdown(socket.descriptor.fd, sys.SHUT_WR);
            to_client.is_closed = true;
        }
    } else if (to_client.is_ended or to_client.pending.slice().len > 0) {
        // The end of what a session gets is told by `pull`.
        const stream = Stream.of(exchange.link).?;
        stream.parent.?.operations.wake(stream.parent.?, stream);
    }
    if (to_origin.is_closed and to_client.is_closed) {
        watch(worker, exchange, .client, sys.EPOLLIN);
        return if (client) |socket| ending.linger(worker, socket) else ending.close(worker, exchange.link);
    }
    inline for (.{ Side.client, Side.origin }) |side| {
        const flow = tunnel.from(side);
        const reads = !flow.is_ended and flow.pending.slice().len == 0;
        const writes = tunnel.from(side.other()).pending.slice().len > 0 or
            (side == .client and client != null and client.?.isHeldBack());
        const read_bit: u32 = if (reads) sys.EPOLLIN else 0;
        const write_bit: u32 = if (writes) sys.EPOLLOUT else 0;
        watch(worker, exchange, side, read_bit | write_bit);
    }
}

/// An end that is not waited for leaves the set: epoll would tell of its reset in every turn.
fn watch(worker: *Worker, exchange: *Exchange, side: Side, wanted: u32) void {
    if (side == .client and exchange.link.carrier == .stream) return;
    const tunnel = exchange.tunnel.?;
    const watched, const fd, const tag = if (socketOf(exchange, side)) |socket|
        .{ &socket.watched, socket.descriptor.fd, @intFromPtr(socket) }
    else
        .{ &tunnel.origin_watched, tunnel.origin_fd, @intFromPtr(exchange) | origin_mark };
    if (watched.* == wanted) return;
    if (wanted == 0) {
        sys.unwatch(worker.epoll, fd);
    } else if (watched.* != 0) {
        sys.rewatch(worker.epoll, fd, wanted, tag);
    } else _ = sys.watch(worker.epoll, fd, wanted, tag);
    watched.* = wanted;
}
