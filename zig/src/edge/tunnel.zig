//! A client and its origin as the two ends of one pipe, after both have agreed to leave HTTP.
//!
//! Owns: the origin's descriptor, the bytes that one end has sent and the other not taken, the limit on
//! silence. Never: what the bytes mean, or how the agreement came about: Python asks the origin and
//! hands its socket over. An end is not read while the other one has not taken what came before.
//! The client may be a stream of HTTP/2 or HTTP/3 (RFC 8441, RFC 9220): then its session gives and takes the bytes.

const sys = @import("../sys.zig");
const types = @import("../bridge/types.zig");
const output = @import("output.zig");
const events = @import("../answers/events.zig");
const input = @import("input.zig");
const stream = @import("stream.zig");
const text_of = @import("../answers/text.zig");
const connection_of = @import("connection.zig");
const Worker = @import("worker.zig").Worker;
const Command = @import("../bridge/command.zig").Command;
const Connection = connection_of.Connection;
const Pending = connection_of.Pending;

/// Marks the origin's side of a connection in the events of epoll; records are aligned.
pub const origin_mark: u64 = 4;
/// Read at once from one end, and so the most that waits for the other one.
const piece_bytes_max = 16384;
/// When one end has finished, the other one may be as silent as this at most.
const half_closed_ms_max = 60_000;
const status_line_bytes_max = 64;

const Side = enum(u1) {
    client,
    origin,

    fn other(self: Side) Side {
        return if (self == .client) .origin else .client;
    }
};

/// What one end says to the other.
const Flow = struct {
    pending: Pending = .{},
    /// Nothing more is read.
    is_ended: bool = false,
    /// The other end has been told, or is gone.
    is_closed: bool = false,

    fn drop(self: *Flow) void {
        self.pending.deinit();
        self.is_ended = true;
        self.is_closed = true;
    }
};

pub const Tunnel = struct {
    origin_fd: i32,
    origin_watched: u32 = 0,
    idle_ms: u64,
    /// To the client in all, and how much of it was the head.
    sent: u64 = 0,
    head_bytes: u64 = 0,
    /// By the side that speaks.
    flows: [2]Flow = .{ .{}, .{} },

    fn from(self: *Tunnel, side: Side) *Flow {
        return &self.flows[@backingInt(side)];
    }
};

/// Carries out nc_request_tunnel: the head of the 101 and what the origin has said already, then the pipe.
pub fn begin(worker: *Worker, connection: *Connection, command: *Command) void {
    // Who has shut his side before the 101 has nothing to say in a tunnel.
    const is_wanted = connection.state == .handed_over and (connection.parent != null or !connection.at_end);
    const raw = if (is_wanted) sys.malloc(@sizeOf(Tunnel)) else null;
    const tunnel: *Tunnel = @ptrCast(@alignCast(raw orelse {
        _ = sys.close(command.descriptor);
        return worker.close(connection);
    }));
    tunnel.* = .{ .origin_fd = command.descriptor, .idle_ms = command.count };
    connection.tunnel = tunnel;
    connection.move(.answer);
    connection.place.exchange(&worker.engine.answered);
    const is_stream = connection.parent != null;
    connection.decoder = .{};
    connection.access.status = if (is_stream) 200 else 101;
    connection.access.outcome = types.Outcome.bypass;
    connection.access.flags &= ~types.AccessFlag.open;
    var line: [status_line_bytes_max]u8 = undefined;
    var writer = text_of.Writer{ .buffer = &line };
    writer.statusLine(connection.access.status);
    // The head of a stream is no part of what its session pulls.
    tunnel.head_bytes = if (is_stream) 0 else writer.length + command.offset;
    const to_client = if (is_stream) &connection.pending else &tunnel.from(.origin).pending;
    // What the client has sent behind its request goes on now, and not before.
    const to_origin = &tunnel.from(.client).pending;
    const is_kept = (is_stream or to_client.append(connection.pending.slice())) and
        to_client.append(line[0..writer.length]) and to_client.append(command.data()) and
        to_origin.append(connection.input.slice());
    if (!is_stream) connection.pending.deinit();
    connection.input.skip(connection.input.length());
    if (!is_kept or connection.is_broken or !input.keepRest(worker, connection)) return worker.close(connection);
    if (is_stream) {
        stream.proceed(worker, connection);
        if (connection.tunnel == null) return;
    }
    flush(worker, connection, .client);
    flush(worker, connection, .origin);
    renewDeadline(worker, connection);
    if (worker.is_draining) return end(worker, connection);
    settle(worker, connection);
}

/// One end is readable, writable or gone.
pub fn serve(worker: *Worker, connection: *Connection, ready: u32, is_origin: bool) void {
    const tunnel = connection.tunnel orelse return;
    const side: Side = if (is_origin) .origin else .client;
    const flow = tunnel.from(side);
    if (ready & ~sys.EPOLLIN != 0) flush(worker, connection, side);
    if (ready & ~sys.EPOLLOUT != 0 and !flow.is_ended and flow.pending.slice().len == 0) {
        receive(worker, connection, side);
    }
    settle(worker, connection);
}

/// Says nothing new to either end: each gets what has arrived for it, and then the end.
pub fn end(worker: *Worker, connection: *Connection) void {
    for (&connection.tunnel.?.flows) |*flow| flow.is_ended = true;
    renewDeadline(worker, connection);
    settle(worker, connection);
}

/// The last step of every tunnel, however it ended; the client's socket is left to the caller.
pub fn release(worker: *Worker, connection: *Connection) void {
    const tunnel = connection.tunnel orelse return;
    connection.tunnel = null;
    for (&tunnel.flows) |*flow| flow.pending.deinit();
    _ = sys.close(tunnel.origin_fd);
    connection.access.body_bytes = tunnel.sent -| tunnel.head_bytes;
    sys.free(tunnel);
    worker.now_us = sys.steadyMicroseconds();
    output.recordAccess(worker, &connection.access, connection.started_us, false, false);
    events.endRequest(worker, connection, 0);
}

// ---------------------------------------------------------------- a client that is a stream

/// Bytes that its session has received for the origin.
pub fn feed(worker: *Worker, connection: *Connection, bytes: []const u8) void {
    const flow = connection.tunnel.?.from(.client);
    const is_waiting = flow.pending.slice().len > 0;
    const taken = if (is_waiting) 0 else send(worker, connection, .origin, bytes) orelse bytes.len;
    if (!flow.pending.append(bytes[taken..])) return worker.close(connection);
    stream.credit(connection, taken);
    settle(worker, connection);
}

pub fn endInput(worker: *Worker, connection: *Connection) void {
    connection.tunnel.?.from(.client).is_ended = true;
    renewDeadline(worker, connection);
    settle(worker, connection);
}

/// Bytes of the origin for its session.
pub fn pull(worker: *Worker, connection: *Connection, out: []u8) stream.Pulled {
    const tunnel = connection.tunnel.?;
    const flow = tunnel.from(.origin);
    var count: usize = 0;
    for ([_]*Pending{ &connection.pending, &flow.pending }) |pending| {
        const part = pending.slice()[0..@min(pending.slice().len, out.len - count)];
        @memcpy(out[count..][0..part.len], part);
        count += part.len;
        pending.at += part.len;
        if (pending.slice().len == 0) pending.deinit();
    }
    tunnel.sent += count;
    if (flow.is_ended and connection.pending.slice().len == 0 and flow.pending.slice().len == 0) {
        stream.finish(worker, connection);
        return .{ .last = count };
    }
    if (count == 0) return .waiting;
    renewDeadline(worker, connection);
    settle(worker, connection);
    return .{ .bytes = count };
}

// ---------------------------------------------------------------- bytes

fn descriptorOf(connection: *const Connection, side: Side) i32 {
    return if (side == .client) connection.fd else connection.tunnel.?.origin_fd;
}

fn receive(worker: *Worker, connection: *Connection, side: Side) void {
    const flow = connection.tunnel.?.from(side);
    const channel = if (side == .client) connection.tls else null;
    const received = if (channel) |secure|
        secure.receive(worker.shared)
    else
        sys.take(descriptorOf(connection, side), worker.shared[0..piece_bytes_max]);
    switch (received) {
        .bytes => |count| {
            const piece = worker.shared[0..count];
            if (side == .client and channel == null) types.bump(&worker.stats.bytes_received, count);
            renewDeadline(worker, connection);
            const is_pulled = side == .origin and connection.parent != null;
            const taken = if (is_pulled) 0 else send(worker, connection, side.other(), piece) orelse return;
            if (!flow.pending.append(piece[taken..])) flow.drop();
            return;
        },
        .nothing => return,
        .end => {},
        // A reset: who is gone reads nothing either.
        .failed => connection.tunnel.?.from(side.other()).drop(),
    }
    flow.is_ended = true;
    if (side == .client) connection.at_end = true;
    renewDeadline(worker, connection);
}

/// Sends what waits for that end.
fn flush(worker: *Worker, connection: *Connection, side: Side) void {
    if (side == .client and connection.parent != null) return;
    if (side == .client) if (connection.tls) |channel| if (!channel.push()) {
        return connection.tunnel.?.from(.origin).drop();
    };
    const pending = &connection.tunnel.?.from(side.other()).pending;
    if (pending.slice().len == 0) return;
    const count = send(worker, connection, side, pending.slice()) orelse return;
    if (connection.parent != null) stream.credit(connection, @min(count, connection.uncredited));
    pending.at += count;
    if (pending.slice().len == 0) pending.deinit();
}

/// How many bytes the kernel took for that end; null: it is gone, and what was for it too.
fn send(worker: *Worker, connection: *Connection, side: Side, bytes: []const u8) ?usize {
    const tunnel = connection.tunnel.?;
    const vectors = [_]sys.Vector{.{ .base = bytes.ptr, .length = bytes.len }};
    const channel = if (side == .client) connection.tls else null;
    const sent = if (channel) |secure| secure.send(&vectors) else sys.give(descriptorOf(connection, side), &vectors);
    const count = sent orelse {
        tunnel.from(side.other()).drop();
        return null;
    };
    if (count == 0) return 0;
    if (side == .client) {
        if (channel == null) types.bump(&worker.stats.bytes_sent, count);
        tunnel.sent += count;
    }
    renewDeadline(worker, connection);
    return count;
}

// ---------------------------------------------------------------- waiting

fn renewDeadline(worker: *Worker, connection: *Connection) void {
    const tunnel = connection.tunnel.?;
    const is_half = tunnel.flows[0].is_ended or tunnel.flows[1].is_ended;
    const limit_ms = if (is_half) @min(tunnel.idle_ms, half_closed_ms_max) else tunnel.idle_ms;
    connection.deadline_ms = worker.now_ms + limit_ms;
}

/// Passes ends on, and decides what to wait for; closes when nothing can come any more.
fn settle(worker: *Worker, connection: *Connection) void {
    const tunnel = connection.tunnel.?;
    if (connection.parent) |parent| {
        const flow = tunnel.from(.origin);
        if (flow.is_ended or flow.pending.slice().len > 0) parent.operations.wake(parent, connection);
    }
    inline for (.{ Side.client, Side.origin }) |side| {
        const flow = tunnel.from(side);
        // The end of what a session gets is told by `pull`.
        const is_held_back = side == .origin and (connection.parent != null or connection.isHeldBack());
        if (flow.is_ended and !flow.is_closed and flow.pending.slice().len == 0 and !is_held_back) {
            if (side == .origin) if (connection.tls) |channel| channel.end();
            _ = sys.shutdown(descriptorOf(connection, side.other()), sys.SHUT_WR);
            flow.is_closed = true;
        }
    }
    if (tunnel.flows[0].is_closed and tunnel.flows[1].is_closed) {
        watch(worker, connection, .client, sys.EPOLLIN);
        release(worker, connection);
        return worker.linger(connection);
    }
    inline for (.{ Side.client, Side.origin }) |side| {
        const flow = tunnel.from(side);
        const reads = !flow.is_ended and flow.pending.slice().len == 0;
        const writes = tunnel.from(side.other()).pending.slice().len > 0 or
            (side == .client and connection.isHeldBack());
        const read_bit: u32 = if (reads) sys.EPOLLIN else 0;
        const write_bit: u32 = if (writes) sys.EPOLLOUT else 0;
        watch(worker, connection, side, read_bit | write_bit);
    }
}

/// An end that is not waited for leaves the set: epoll would tell of its reset in every turn.
fn watch(worker: *Worker, connection: *Connection, side: Side, wanted: u32) void {
    if (side == .client and connection.parent != null) return;
    const watched = if (side == .client) &connection.watched else &connection.tunnel.?.origin_watched;
    if (watched.* == wanted) return;
    const fd = descriptorOf(connection, side);
    const tag = @intFromPtr(connection) | if (side == .origin) origin_mark else 0;
    if (wanted == 0) {
        sys.unwatch(worker.epoll, fd);
    } else if (watched.* != 0) {
        sys.rewatch(worker.epoll, fd, wanted, tag);
    } else _ = sys.watch(worker.epoll, fd, wanted, tag);
    watched.* = wanted;
}
