//! Closes sockets, streams and exchanges and returns them to their pools.
//!
//! A released record stays readable and reports that it is not open. After any call that may close
//! a record, check `isOpen` before using it.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const request_logging = @import("../proxy/request_logging.zig");
const request_events = @import("../proxy/request_events.zig");
const memory_account = @import("../memory_account.zig");
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Link = @import("../net/transport_interface.zig").Link;
const Socket = @import("socket.zig").Socket;
const Stream = @import("multiplexed_session.zig").Stream;
const UpgradedSocket = @import("../tls/upgraded_socket.zig").UpgradedSocket;
const Worker = @import("thread_state.zig").Worker;
const linux = std.os.linux;

/// Limits of a lingering close: the time without input, and the total time.
const linger_silence_ms = 2_000;
const linger_total_ms = 30_000;

/// Close the socket, or reset the stream, that contains `link`.
pub fn close(worker: *Worker, link: *Link) void {
    if (Socket.of(link)) |socket| return closeSocket(worker, socket);
    resetStream(worker, Stream.of(link).?);
}

// ---------------------------------------------------------------- exchanges

/// Free an exchange. `status` is reported in the request's final event: 0 if the response is
/// complete and has been logged, or else -1.
fn releaseExchange(worker: *Worker, exchange: *Exchange, status: i16) void {
    worker.followers.remove(exchange);
    if (status != 0 and exchange.tunnel == null) {
        request_logging.recordAbort(&worker.loop, exchange);
    }
    releaseTunnel(worker, exchange);
    request_events.endRequest(&worker.loop, exchange, status);
    exchange.source.release(worker.loop.slab);
    worker.exchanges.give(exchange);
}

/// Free an exchange's tunnel, if any, and log it. Every tunnel ends here.
fn releaseTunnel(worker: *Worker, exchange: *Exchange) void {
    const pipe = exchange.tunnel orelse return;
    for (&pipe.flows) |*flow| flow.pending.deinit();
    UpgradedSocket.of(pipe).close();
    request_logging.recordEnd(&worker.loop, exchange, pipe.sent -| pipe.head_bytes);
    memory_account.free(pipe);
    request_events.endRequest(&worker.loop, exchange, 0);
}

// ---------------------------------------------------------------- sockets

/// Free a socket's exchange once no more HTTP/1.1 requests will arrive on it.
pub fn dropExchange(worker: *Worker, socket: *Socket) void {
    releaseExchange(worker, socket.exchange orelse return, -1);
    socket.exchange = null;
}

/// Close a connection; the client still gets what the kernel has accepted.
///
/// After close() the kernel would keep that data where the buffer budget can neither measure nor
/// free it. So a socket with a long send queue stays in the phase `closing` until the queue is
/// sent.
pub fn closeSocket(worker: *Worker, socket: *Socket) void {
    if (isTruncating(socket)) return resetSocket(worker, socket);
    releaseContents(worker, socket);
    if (worker.loop.is_draining or !hasLongSendQueue(socket)) return releaseSocket(worker, socket);
    socket.phase = .closing;
    _ = sys.os.shutdown(socket.descriptor.fd, linux.SHUT.WR);
    // Edge-triggered, because a socket that both ends have shut down reports EPOLLHUP until it is
    // closed.
    socket.watch(worker.epoll, linux.EPOLL.ET);
    const timeout_ms = worker.options.send_timeout_ms;
    socket.link = .{
        .carrier = .socket,
        .memory = &socket.memory.account,
        .deadline_ms = worker.loop.now_ms + timeout_ms,
        .window_ms = timeout_ms,
        .window_start = socket.descriptor.moved(),
    };
}

/// Close a connection with a reset, which also frees its kernel buffers.
pub fn resetSocket(worker: *Worker, socket: *Socket) void {
    releaseContents(worker, socket);
    sys.dropOnClose(socket.descriptor.fd);
    releaseSocket(worker, socket);
}

/// Release a socket in the phase `closing` if its send queue has been sent or dropped.
pub fn releaseIfSent(worker: *Worker, socket: *Socket) void {
    if (!hasLongSendQueue(socket)) releaseSocket(worker, socket);
}

fn hasLongSendQueue(socket: *const Socket) bool {
    const descriptor = &socket.descriptor;
    return descriptor.handed_to_kernel > sys.orphan_bytes_max and
        sys.hasLongSendQueue(descriptor.fd);
}

/// Whether an orderly close would pass a partial body off as complete (RFC 9112 sections 8 and
/// 9.8).
fn isTruncating(socket: *const Socket) bool {
    return (socket.exchange orelse return false).isSendingUntilClose();
}

fn releaseContents(worker: *Worker, socket: *Socket) void {
    if (socket.session) |session| session.operations.destroy.?(session);
    if (socket.tls) |channel| {
        if (isTruncating(socket)) {
            channel.is_failed = true; // Suppresses close_notify.
        }
    }
    dropExchange(worker, socket);
    socket.link.pending.deinit();
    if (socket.tls) |channel| channel.destroy();
    socket.tls = null;
    worker.buffers.clear(&socket.link.input);
}

/// Close the descriptor and free the record of a socket that carries nothing any more.
pub fn releaseSocket(worker: *Worker, socket: *Socket) void {
    _ = sys.os.close(socket.descriptor.fd);
    _ = worker.loop.shared.connection_count.fetchSub(1, .monotonic);
    if (socket.peer.is_node) worker.loop.shared.cluster.count(.connections_closed, 1);
    abi_types.bump(&worker.loop.stats.connections_open, @as(u64, 0) -% 1);
    socket.memory.account.refund(Socket.record_bytes);
    socket.memory.account.assertEmpty();
    worker.sockets.give(socket);
}

/// Start a lingering close: shut down our side and keep reading for a while. Closing with unread
/// input would send a reset, which can discard the response.
pub fn linger(worker: *Worker, socket: *Socket) void {
    dropExchange(worker, socket);
    socket.phase = .lingering;
    if (socket.tls) |channel| channel.end();
    _ = sys.os.shutdown(socket.descriptor.fd, linux.SHUT.WR);
    if (socket.inflow == .ended) return closeSocket(worker, socket);
    worker.buffers.clear(&socket.link.input);
    socket.link.window_ms = worker.loop.now_ms + linger_total_ms;
    discard(worker, socket);
    if (socket.isOpen()) socket.watch(worker.epoll, linux.EPOLL.IN);
}

/// Read and discard input during a lingering close. Without this, a client that sends a large body
/// before it reads would lose the response to a reset.
pub fn discard(worker: *Worker, socket: *Socket) void {
    socket.link.deadline_ms = @min(worker.loop.now_ms + linger_silence_ms, socket.link.window_ms);
    const result = sys.receive(socket.descriptor.fd, worker.inbox);
    if (result < 0 and sys.errno() == c.EAGAIN) return;
    if (result <= 0) closeSocket(worker, socket);
}

// ---------------------------------------------------------------- streams

/// Log and free a stream whose last response byte has been passed to the session.
pub fn finishStream(worker: *Worker, stream: *Stream) void {
    const exchange = stream.exchange;
    if (exchange.isResponding() and exchange.tunnel == null) {
        request_logging.recordEnd(&worker.loop, exchange, exchange.source.sent);
    }
    releaseStream(worker, stream, 0);
}

/// Free a stream that its session already knows has ended, through a client reset, session shutdown
/// or failed response.
pub fn cancelStream(stream: *Stream) void {
    releaseStream(stream.parent.?.worker, stream, -1);
}

/// Reset a stream with an internal error and free it.
pub fn resetStream(worker: *Worker, stream: *Stream) void {
    const parent = stream.parent.?;
    parent.operations.reset(parent, stream, .internal);
    releaseStream(worker, stream, -1);
}

fn releaseStream(worker: *Worker, stream: *Stream, status: i16) void {
    const parent = stream.parent.?;
    releaseExchange(worker, stream.exchange, status);
    stream.link.pending.deinit();
    worker.buffers.clear(&stream.link.input);
    stream.window.release(&worker.loop.shared.buffer_budget, &worker.wide_count);
    if (stream.next) |next| next.previous = stream.previous;
    if (stream.previous) |previous| previous.next = stream.next else parent.streams = stream.next;
    parent.stream_count -= 1;
    worker.stream_count -= 1;
    parent.memory.refund(Stream.record_bytes);
    worker.streams.give(stream);
}
