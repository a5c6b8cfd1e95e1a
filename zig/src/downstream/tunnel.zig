//! Bidirectional byte relay between a client and an origin after a protocol upgrade, such as
//! WebSocket.
//!
//! fetch/long_lived.zig negotiates the upgrade and provides the origin socket. One side is not read
//! until the other has accepted the previous bytes, which wait in net/tunnel_state.zig. The client
//! may be an HTTP/2 or HTTP/3 stream (RFC 8441, RFC 9220), in which case its session does the
//! client I/O.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const head_writer = @import("../proxy/head_writer.zig");
const multiplexed_session = @import("multiplexed_session.zig");
const teardown = @import("teardown.zig");
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Pending = @import("../net/buffers.zig").Pending;
const Pipe = @import("../net/tunnel_state.zig").Pipe;
const Side = @import("../net/tunnel_state.zig").Side;
const Socket = @import("socket.zig").Socket;
const Stream = @import("multiplexed_session.zig").Stream;
const UpgradedSocket = @import("../tls/upgraded_socket.zig").UpgradedSocket;
const Worker = @import("thread_state.zig").Worker;
const EpollTag = @import("../net/epoll_tag.zig").EpollTag;
const linux = std.os.linux;

/// Largest read from one side, and so the most that is buffered for the other.
const piece_bytes_max = 16384;
/// Upper bound on the idle timeout once one side has closed.
const half_closed_ms_max = 60_000;
const status_line_bytes_max = 64;

/// An upgrade that the origin has accepted.
pub const Upgrade = struct {
    origin: UpgradedSocket,
    /// The header lines of the response, and the bytes that the origin has sent after it.
    headers: []const u8,
    early_bytes: []const u8,
    idle_ms: u64,
    is_websocket: bool,
};

/// Take the origin socket, and queue the 101 response and any early origin bytes for the client.
/// Returns false if the exchange has ended. Otherwise call `start` next; for a stream, do so after
/// submitting the headers.
pub fn prepare(worker: *Worker, exchange: *Exchange, upgrade: Upgrade) bool {
    const link = exchange.link;
    // A client that half-closed before the 101 cannot use a tunnel.
    const is_shut = if (Socket.of(link)) |socket| socket.inflow == .ended else false;
    const is_wanted = exchange.state == .dispatched and !is_shut;
    const created = if (is_wanted) link.memory.allocator().create(Pipe) catch null else null;
    const tunnel = created orelse {
        upgrade.origin.close();
        teardown.close(worker, link);
        return false;
    };
    tunnel.* = .{
        .origin_fd = upgrade.origin.fd,
        .origin_tls = upgrade.origin.ssl,
        .idle_ms = upgrade.idle_ms,
        .is_websocket = upgrade.is_websocket,
    };
    exchange.tunnel = tunnel;
    exchange.move(.respond);
    exchange.slot.trade(&worker.loop.shared.responding);
    const is_stream = link.carrier == .stream;
    exchange.decoder = .{};
    exchange.account.timed_as = .nothing;
    const access = &exchange.account.access;
    access.status = if (is_stream) 200 else 101;
    access.outcome = abi_types.Outcome.bypass;
    access.flags &= ~abi_types.AccessFlag.open;
    var line: [status_line_bytes_max]u8 = undefined;
    var writer = head_writer.Writer{ .buffer = &line };
    writer.statusLine(access.status);
    // A stream's headers are not among the bytes that its session pulls.
    tunnel.head_bytes = if (is_stream) 0 else writer.length + upgrade.headers.len + "\r\n".len;
    const to_client = if (is_stream) &link.pending else &tunnel.from(.origin).pending;
    // Bytes that the client sent after its request are forwarded only now.
    const to_origin = &tunnel.from(.client).pending;
    const is_kept = (is_stream or to_client.append(link.memory, link.pending.slice())) and
        to_client.append(link.memory, line[0..writer.length]) and
        to_client.append(link.memory, upgrade.headers) and
        to_client.append(link.memory, "\r\n") and
        to_client.append(link.memory, tunnel.admit(.origin, upgrade.early_bytes)) and
        to_origin.append(link.memory, tunnel.admit(.client, link.input.slice()));
    if (!is_stream) link.pending.deinit();
    link.input.skip(link.input.length());
    if (is_kept and !link.is_broken and worker.buffers.saveLeftover(link)) return true;
    teardown.close(worker, link);
    return false;
}

pub fn start(worker: *Worker, exchange: *Exchange) void {
    flush(worker, exchange, .client);
    flush(worker, exchange, .origin);
    renewDeadline(worker, exchange);
    settle(worker, exchange);
}

/// Handle an epoll event on one side of a tunnel.
pub fn serve(worker: *Worker, exchange: *Exchange, ready: u32, side: Side) void {
    const tunnel = exchange.tunnel orelse return;
    const flow = tunnel.from(side);
    if (ready & ~@as(u32, linux.EPOLL.IN) != 0) flush(worker, exchange, side);
    if (ready & ~@as(u32, linux.EPOLL.OUT) != 0 and
        !flow.is_ended and
        flow.pending.slice().len == 0)
    {
        receive(worker, exchange, side);
    }
    settle(worker, exchange);
}

/// Close all tunnels gracefully. Each side gets EOF, in a WebSocket after the rest of its current
/// frame and a Close frame.
pub fn endAll(worker: *Worker) void {
    for (0..worker.exchanges.used) |index| {
        const exchange = worker.exchanges.at(index);
        const tunnel = exchange.tunnel orelse continue;
        tunnel.is_ending = true;
        settle(worker, exchange);
    }
}

// ---------------------------------------------------------------- HTTP/2 and HTTP/3 clients

/// Forward bytes received on a stream to the origin.
pub fn feed(worker: *Worker, stream: *Stream, received: []const u8) void {
    const exchange = stream.exchange;
    const bytes = exchange.tunnel.?.admit(.client, received);
    const flow = exchange.tunnel.?.from(.client);
    const is_waiting = bytes.len == 0 or flow.pending.slice().len > 0;
    const taken = if (is_waiting) 0 else send(worker, exchange, .origin, bytes) orelse bytes.len;
    if (!flow.pending.append(exchange.link.memory, bytes[taken..])) {
        return teardown.resetStream(worker, stream);
    }
    stream.credit(taken + received.len - bytes.len);
    settle(worker, exchange);
}

pub fn endInput(worker: *Worker, stream: *Stream) void {
    const exchange = stream.exchange;
    exchange.tunnel.?.from(.client).is_ended = true;
    renewDeadline(worker, exchange);
    settle(worker, exchange);
}

/// Copy buffered origin bytes into `out` for the stream's session.
pub fn pull(worker: *Worker, stream: *Stream, out: []u8) multiplexed_session.PullResult {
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
        teardown.finishStream(worker, stream);
        return .{ .last = count };
    }
    if (count == 0) return .waiting;
    renewDeadline(worker, exchange);
    settle(worker, exchange);
    return .{ .bytes = count };
}

// ---------------------------------------------------------------- bytes

/// Return the client's socket, or null if `side` is the origin or the client is a stream.
fn socketOf(exchange: *const Exchange, side: Side) ?*Socket {
    return if (side == .client) Socket.of(exchange.link) else null;
}

fn receive(worker: *Worker, exchange: *Exchange, side: Side) void {
    const flow = exchange.tunnel.?.from(side);
    const received = if (socketOf(exchange, side)) |socket|
        socket.receive(worker.inbox, piece_bytes_max, &worker.loop.stats)
    else
        UpgradedSocket.of(exchange.tunnel.?).receive(worker.inbox[0..piece_bytes_max]);
    switch (received) {
        .bytes => |count| {
            const piece = exchange.tunnel.?.admit(side, worker.inbox[0..count]);
            renewDeadline(worker, exchange);
            const is_pulled = side == .origin and exchange.link.carrier == .stream;
            const taken = if (is_pulled)
                0
            else
                send(worker, exchange, side.other(), piece) orelse return;
            if (flow.pending.append(exchange.link.memory, piece[taken..])) return;
            // Bytes are lost, so both sides must get EOF.
            for (&exchange.tunnel.?.flows) |*each| each.is_ended = true;
            return renewDeadline(worker, exchange);
        },
        .nothing => return,
        .end => {},
        // After a reset, the peer cannot receive either.
        .failed => exchange.tunnel.?.from(side.other()).drop(),
    }
    flow.is_ended = true;
    if (socketOf(exchange, side)) |socket| socket.inflow = .ended;
    renewDeadline(worker, exchange);
}

/// Send the bytes that are buffered for `side`.
fn flush(worker: *Worker, exchange: *Exchange, side: Side) void {
    if (side == .client and exchange.link.carrier == .stream) return;
    if (socketOf(exchange, side)) |socket| {
        if (socket.tls) |channel| {
            if (!channel.push()) {
                exchange.tunnel.?.from(.origin).drop();
                return renewDeadline(worker, exchange);
            }
        }
    }
    const pending = &exchange.tunnel.?.from(side.other()).pending;
    if (pending.slice().len == 0) return;
    const count = send(worker, exchange, side, pending.slice()) orelse return;
    if (Stream.of(exchange.link)) |stream| stream.credit(@min(count, stream.uncredited));
    pending.skip(count);
}

/// Send to `side`, and return the bytes accepted. If it has disconnected, drop its data and return
/// null.
fn send(worker: *Worker, exchange: *Exchange, side: Side, bytes: []const u8) ?usize {
    const tunnel = exchange.tunnel.?;
    const vectors = [_]sys.Vector{.{ .base = bytes.ptr, .len = bytes.len }};
    const sent = if (socketOf(exchange, side)) |socket|
        socket.send(&vectors, &worker.loop.stats)
    else
        UpgradedSocket.of(tunnel).send(bytes);
    const count = sent orelse {
        tunnel.from(side.other()).drop();
        renewDeadline(worker, exchange);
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
    exchange.link.deadline_ms = worker.loop.now_ms + limit_ms;
}

/// Propagate half-closes and update epoll interest. Close the tunnel when both directions have
/// ended.
fn settle(worker: *Worker, exchange: *Exchange) void {
    const tunnel = exchange.tunnel.?;
    const client = Socket.of(exchange.link);
    const to_origin = tunnel.from(.client);
    const to_client = tunnel.from(.origin);
    if (tunnel.is_ending) tunnel.endAtBoundaries(exchange.link.memory);
    if (to_origin.isEndDue()) {
        UpgradedSocket.of(tunnel).shutDown();
        to_origin.is_closed = true;
    }
    if (client) |socket| {
        if (to_client.isEndDue() and !socket.hasPendingCiphertext()) {
            if (socket.tls) |channel| channel.end();
            _ = sys.os.shutdown(socket.descriptor.fd, linux.SHUT.WR);
            to_client.is_closed = true;
        }
    } else if (to_client.is_ended or to_client.pending.slice().len > 0) {
        // A stream's session gets EOF from `pull`.
        const stream = Stream.of(exchange.link).?;
        stream.parent.?.operations.wake(stream.parent.?, stream);
    }
    if (to_origin.is_closed and to_client.is_closed) {
        watch(worker, exchange, .client, linux.EPOLL.IN);
        if (client) |socket| return teardown.linger(worker, socket);
        return teardown.close(worker, exchange.link);
    }
    inline for (.{ Side.client, Side.origin }) |side| {
        const flow = tunnel.from(side);
        const reads = !flow.is_ended and flow.pending.slice().len == 0;
        const writes = tunnel.from(side.other()).pending.slice().len > 0 or
            (side == .client and client != null and client.?.hasPendingCiphertext());
        const read_bit: u32 = if (reads) linux.EPOLL.IN else 0;
        const write_bit: u32 = if (writes) linux.EPOLL.OUT else 0;
        watch(worker, exchange, side, read_bit | write_bit);
    }
}

/// Update epoll interest for `side`. With no interest it is removed from the set, or epoll would
/// report a reset in every iteration.
fn watch(worker: *Worker, exchange: *Exchange, side: Side, wanted: u32) void {
    if (side == .client and exchange.link.carrier == .stream) return;
    const tunnel = exchange.tunnel.?;
    const watched, const fd, const tag = if (socketOf(exchange, side)) |socket|
        .{ &socket.watched, socket.descriptor.fd, EpollTag.of(.client, socket) }
    else
        .{ &tunnel.origin_watched, tunnel.origin_fd, EpollTag.of(.tunnel, exchange) };
    if (watched.* == wanted) return;
    if (wanted == 0) {
        sys.unwatch(worker.epoll, fd);
    } else if (watched.* != 0) {
        sys.rewatch(worker.epoll, fd, wanted, tag);
    } else {
        _ = sys.watch(worker.epoll, fd, wanted, tag);
    }
    watched.* = wanted;
}
