//! Send path for client sockets: batching, partial writes, response bodies and the end of a
//! response.
//!
//! A batch of pipelined responses takes at most one send. A short write is treated as a full socket
//! buffer, which saves the system call that would return EAGAIN.

const std = @import("std");
const request_logging = @import("../proxy/request_logging.zig");
const request_events = @import("../proxy/request_events.zig");
const body_source = @import("../proxy/body_source.zig");
const request_body = @import("request_body.zig");
const teardown = @import("teardown.zig");
const min_data_rate = @import("min_data_rate.zig");
const pipeline = @import("pipeline.zig");
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Socket = @import("socket.zig").Socket;
const Worker = @import("thread_state.zig").Worker;
const linux = std.os.linux;

/// Bytes that one connection may send per event loop iteration before it yields to the others.
pub const iteration_bytes_max = 2 << 20;
const send_bytes_max = 1 << 20;
/// Pipelined input that is buffered while a request is in progress. Beyond this, reading stops.
const follow_up_bytes_max = 16384;

pub const Progress = enum { done, blocked, starved, dead };

/// Probe whether a half-closed client is still there by sending "H", the first byte of every
/// response. A client that has disconnected replies with a reset, which cancels its request.
pub fn sendProbe(worker: *Worker, socket: *Socket) void {
    // Unsent bytes of earlier responses already serve as a probe.
    if (!socket.link.is_blocked and !socket.is_probe_sent) {
        worker.loop.emit(&socket.link, "H");
        if (flush(worker, socket) == .dead) socket.link.is_broken = true;
        socket.is_probe_sent = true;
    }
    proceed(worker, socket);
}

/// Send as much as the kernel accepts: pending bytes, then the thread's output buffer, then the
/// response body.
pub fn flush(worker: *Worker, socket: *Socket) Progress {
    const loop = &worker.loop;
    const link = &socket.link;
    const source = sourceOf(socket);
    if (socket.is_probe_sent and link.pending.slice().len + loop.out_length > 0) {
        socket.is_probe_sent = false;
        if (!consume(worker, socket, 1)) return .dead;
    }
    if (link.is_broken) return .dead;
    if (socket.tls) |channel| {
        if (!channel.push()) return .dead;
    }
    while (true) {
        // Encrypted bytes are still waiting for the kernel, so queue the rest as plaintext.
        if (socket.hasPendingCiphertext()) {
            return if (consume(worker, socket, 0)) wait(worker, source, .blocked) else .dead;
        }
        var vectors = body_source.Vectors{};
        vectors.add(link.pending.slice());
        vectors.add(loop.written());
        const state = if (source) |from|
            from.gather(loop.slab, &vectors, send_bytes_max)
        else
            .finished;
        if (vectors.count == 0) {
            if (state == .failed) return .dead; // All earlier bytes have been sent.
            return if (state == .starved) wait(worker, source, .starved) else .done;
        }
        const count = socket.send(vectors.items[0..vectors.count], &loop.stats) orelse return .dead;
        socket.sent_in_iteration +|= @intCast(count);
        if (count == vectors.bytes and source == null) {
            loop.out_length = 0;
            link.pending.deinit();
            return if (socket.hasPendingCiphertext()) .blocked else .done;
        }
        if (!consume(worker, socket, count)) return .dead;
        // TLS accepts only part of the data per call, so its backpressure is checked above instead.
        const is_short = count < vectors.bytes and socket.tls == null;
        if (is_short or socket.sent_in_iteration >= iteration_bytes_max) {
            if (source == null and link.pending.slice().len == 0) return .done;
            return wait(worker, source, .blocked);
        }
    }
}

/// Return the body being sent, or null if there is none. HTTP/2 bodies arrive here as frames
/// instead.
fn sourceOf(socket: *Socket) ?*body_source.Source {
    const exchange = socket.exchange orelse return null;
    return if (exchange.source.kind == .none) null else &exchange.source;
}

/// Pin the body, which must outlive this event loop iteration, and return the given status.
fn wait(worker: *Worker, source: ?*body_source.Source, progress: Progress) Progress {
    if (source) |from| from.pin(worker.loop.slab);
    return progress;
}

fn consume(worker: *Worker, socket: *Socket, count: usize) bool {
    const loop = &worker.loop;
    const pending = &socket.link.pending;
    const waiting = @min(pending.slice().len, count);
    pending.skip(waiting);
    const from_out = @min(loop.out_length, count - waiting);
    const rest = loop.written()[from_out..];
    loop.out_length = 0;
    if (!pending.append(socket.link.memory, rest)) return false;
    const left = count - waiting - from_out;
    if (left > 0) sourceOf(socket).?.advance(loop.slab, left);
    return true;
}

/// Send output, finish responses and serve pipelined requests until the socket has to wait. Every
/// event on a socket with an exchange ends here.
pub fn proceed(worker: *Worker, socket: *Socket) void {
    const link = &socket.link;
    const exchange = socket.exchange.?;
    // Unregister first, because the wait list is found through the body source, which may end
    // below. The exchange waits again if its fill still has no new bytes.
    worker.followers.remove(exchange);
    while (true) {
        const progress = flush(worker, socket);
        request_logging.recordBatch(&worker.loop);
        switch (progress) {
            .dead => {
                worker.loop.out_length = 0;
                return teardown.closeSocket(worker, socket);
            },
            .blocked => {
                const is_untimed = worker.options.client_bytes_per_s_min == 0;
                min_data_rate.block(worker, link, is_untimed and socket.sent_in_iteration > 0);
                if (link.awaited == .body) link.awaited = .nothing;
                if (!request_events.requestBodyBytes(&worker.loop, exchange)) {
                    return teardown.closeSocket(worker, socket);
                }
                break;
            },
            .starved => {
                link.is_blocked = false;
                if (!request_events.requestBodyBytes(&worker.loop, exchange)) {
                    return teardown.closeSocket(worker, socket);
                }
                if (exchange.source.isAwaitingData() and
                    !worker.followers.park(worker.loop.slab, exchange))
                {
                    continue;
                }
                break;
            },
            .done => {
                link.is_blocked = false;
                if (exchange.isResponding()) endResponse(worker, socket, exchange);
                if (exchange.state != .head) break;
                if (exchange.disposition.isEnd()) return endConnection(worker, socket, exchange);
                if (link.input.length() == 0) break;
                if (socket.sent_in_iteration >= iteration_bytes_max) {
                    // Yield to other connections. The socket is writable, so the next iteration
                    // resumes here.
                    link.is_blocked = true;
                    break;
                }
                if (!pipeline.serveRequests(worker, socket)) break;
                if (!socket.isOpen()) return;
            },
        }
    }
    settle(worker, socket, exchange);
}

fn endResponse(worker: *Worker, socket: *Socket, exchange: *Exchange) void {
    const body_bytes = exchange.source.sent;
    exchange.source.release(worker.loop.slab);
    request_logging.recordEnd(&worker.loop, exchange, body_bytes);
    request_events.endRequest(&worker.loop, exchange, 0);
    // Otherwise the rest of the body would be parsed as the next request.
    if (!exchange.decoder.isDone() and !request_body.drop(exchange)) exchange.closeAfter();
    exchange.move(.response_end);
    socket.link.awaited = .nothing;
    socket.parsed_length = 0;
}

fn endConnection(worker: *Worker, socket: *Socket, exchange: *const Exchange) void {
    // A client that requested the close sends nothing more, so no reset can discard the response.
    if (exchange.disposition == .close and socket.link.input.length() == 0) {
        return teardown.closeSocket(worker, socket);
    }
    teardown.linger(worker, socket);
}

/// Prepare a socket to wait: save leftover input, set its deadline and update its epoll interest.
fn settle(worker: *Worker, socket: *Socket, exchange: *const Exchange) void {
    const link = &socket.link;
    if (!worker.buffers.saveLeftover(link)) return teardown.closeSocket(worker, socket);
    if (link.is_blocked) return updateInterest(worker, socket);
    const options = &worker.options;
    const now_ms = worker.loop.now_ms;
    if (socket.inflow == .ended) {
        // The rest of this body can never arrive, and the socket is no longer watched.
        const is_cut = exchange.state == .dispatched and
            !exchange.decoder.isDone() and
            link.input.length() == 0;
        if (exchange.state == .head or is_cut) return teardown.closeSocket(worker, socket);
    }
    if (exchange.state != .head) {
        min_data_rate.awaitBody(worker, exchange);
        // The client may have disconnected, which only the next send would reveal.
        if (socket.inflow == .ended and exchange.isResponding()) {
            link.deadline_ms = now_ms + options.send_timeout_ms;
        }
    } else if (socket.phase == .handshake) {
        // The handshake deadline has been running since the first byte.
    } else if (link.input.length() > 0) {
        if (link.awaited != .head) link.deadline_ms = now_ms + options.header_timeout_ms;
        link.awaited = .head;
    } else {
        link.awaited = .nothing;
        link.deadline_ms = now_ms + options.idle_timeout_ms;
    }
    updateInterest(worker, socket);
}

pub fn updateInterest(worker: *Worker, socket: *Socket) void {
    socket.watch(worker.epoll, interestOf(socket, socket.exchange.?));
}

fn interestOf(socket: *const Socket, exchange: *const Exchange) u32 {
    if (socket.link.is_blocked) {
        return if (exchange.isBodyWanted()) linux.EPOLL.OUT | linux.EPOLL.IN else linux.EPOLL.OUT;
    }
    if (socket.inflow == .ended) return 0;
    if (exchange.state == .head or keepsReading(exchange)) return linux.EPOLL.IN;
    return if (socket.inflow == .shut) 0 else linux.EPOLL.RDHUP;
}

/// Whether to keep reading during a request, for its body or for a few pipelined requests.
fn keepsReading(exchange: *const Exchange) bool {
    if (exchange.isBodyOpen()) return exchange.isBodyWanted();
    return exchange.link.input.length() < follow_up_bytes_max;
}
