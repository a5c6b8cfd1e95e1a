//! From answers to the socket: the corked batch, partial writes, bodies, what comes after.
//!
//! Owns: every send, the order of bytes on a connection, the end of an answer. Never: what the answers
//! say. At most one send for a batch of pipelined answers; no probing for EAGAIN: a short write says it.

const sys = @import("../sys.zig");
const account = @import("../proxy/accounting.zig");
const events = @import("../proxy/events.zig");
const source_of = @import("../proxy/body_source.zig");
const body = @import("request_body.zig");
const ending = @import("teardown.zig");
const pace = @import("min_data_rate.zig");
const pipeline = @import("pipeline.zig");
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Socket = @import("socket.zig").Socket;
const Worker = @import("worker.zig").Worker;

/// Bytes one connection may send in one turn before the others get theirs.
pub const turn_bytes_max = 2 << 20;
const send_bytes_max = 1 << 20;
/// Pipelined bytes kept while a request is in work; beyond, the socket is left unread.
const follow_up_bytes_max = 16384;

pub const Progress = enum { done, blocked, starved, dead };

/// Finds out whether a client that has shut its side still waits: it gets the byte with which every answer begins.
/// Who is gone answers that with a reset, and nobody works for him any more.
pub fn sendAhead(worker: *Worker, socket: *Socket) void {
    // What has not left of earlier answers tells the same.
    if (!socket.link.is_blocked and !socket.is_byte_ahead) {
        worker.turn.emit(&socket.link, "H");
        if (flush(worker, socket) == .dead) socket.link.is_broken = true;
        socket.is_byte_ahead = true;
    }
    proceed(worker, socket);
}

/// Sends as much as the kernel takes: what waits, the thread's output, and the body of the socket's own answer.
pub fn flush(worker: *Worker, socket: *Socket) Progress {
    const turn = &worker.turn;
    const link = &socket.link;
    const source = sourceOf(socket);
    if (socket.is_byte_ahead and link.pending.slice().len + turn.out_length > 0) {
        socket.is_byte_ahead = false;
        if (!consume(worker, socket, 1)) return .dead;
    }
    if (link.is_broken) return .dead;
    if (socket.tls) |channel| if (!channel.push()) return .dead;
    while (true) {
        // The kernel has not taken what is encrypted: the rest waits as it is.
        if (socket.isHeldBack()) return if (consume(worker, socket, 0)) wait(worker, source, .blocked) else .dead;
        var vectors = source_of.Vectors{};
        vectors.add(link.pending.slice());
        vectors.add(turn.written());
        const state = if (source) |from| from.gather(turn.slab, &vectors, send_bytes_max) else .finished;
        if (vectors.count == 0) {
            if (state == .failed) return .dead; // all that came before has left
            return if (state == .starved) wait(worker, source, .starved) else .done;
        }
        const count = socket.send(vectors.items[0..vectors.count], &turn.stats) orelse return .dead;
        socket.sent_in_turn +|= @intCast(count);
        if (count == vectors.bytes and source == null) {
            turn.out_length = 0;
            link.pending.deinit();
            return if (socket.isHeldBack()) .blocked else .done;
        }
        if (!consume(worker, socket, count)) return .dead;
        // Of TLS a part at a time is taken: there what the kernel leaves is looked at above.
        const is_short = count < vectors.bytes and socket.tls == null;
        if (is_short or socket.sent_in_turn >= turn_bytes_max) {
            if (source == null and link.pending.slice().len == 0) return .done;
            return wait(worker, source, .blocked);
        }
    }
}

/// Null: no body is on its way, or the socket carries a session, whose bodies come as frames.
fn sourceOf(socket: *Socket) ?*source_of.Source {
    const exchange = socket.exchange orelse return null;
    return if (exchange.source.kind == .none) null else &exchange.source;
}

/// The body outlives the turn.
fn wait(worker: *Worker, source: ?*source_of.Source, why: Progress) Progress {
    if (source) |from| from.pin(worker.turn.slab);
    return why;
}

fn consume(worker: *Worker, socket: *Socket, count: usize) bool {
    const turn = &worker.turn;
    const pending = &socket.link.pending;
    const waiting = @min(pending.slice().len, count);
    pending.skip(waiting);
    const from_out = @min(turn.out_length, count - waiting);
    const rest = turn.written()[from_out..];
    turn.out_length = 0;
    if (!pending.append(rest)) return false;
    const left = count - waiting - from_out;
    if (left > 0) sourceOf(socket).?.advance(turn.slab, left);
    return true;
}

/// Sends, ends answers, and goes on with pipelined requests until the socket has to wait. The one place where a
/// socket with an exchange settles at the end of what happened to it.
pub fn proceed(worker: *Worker, socket: *Socket) void {
    const link = &socket.link;
    const exchange = socket.exchange.?;
    // Whatever woke it, it parks again when its fill has still nothing: the list it stands in is found
    // by the body's source, which may end below.
    worker.followers.remove(exchange);
    while (true) {
        const progress = flush(worker, socket);
        account.recordBatch(&worker.turn);
        switch (progress) {
            .dead => {
                worker.turn.out_length = 0;
                return ending.closeSocket(worker, socket);
            },
            .blocked => {
                const is_untimed = worker.options.client_bytes_per_s_min == 0;
                pace.block(worker, link, is_untimed and socket.sent_in_turn > 0);
                if (link.awaited == .body) link.awaited = .nothing;
                if (!announceRoom(worker, exchange)) return ending.closeSocket(worker, socket);
                break;
            },
            .starved => {
                link.is_blocked = false;
                if (!announceRoom(worker, exchange)) return ending.closeSocket(worker, socket);
                if (exchange.source.isFollowing() and !worker.followers.park(worker.turn.slab, exchange)) continue;
                break;
            },
            .done => {
                link.is_blocked = false;
                if (exchange.isAnswering()) endAnswer(worker, socket, exchange);
                if (exchange.state != .head) break;
                if (exchange.sequel.isEnd()) return endConnection(worker, socket, exchange);
                if (link.input.length() == 0) break;
                if (socket.sent_in_turn >= turn_bytes_max) {
                    // The others first: the socket is writable, so the next turn comes back here.
                    link.is_blocked = true;
                    break;
                }
                if (!pipeline.takeRequests(worker, socket)) break;
                if (!socket.isOpen()) return;
            },
        }
    }
    settle(worker, socket, exchange);
}

fn announceRoom(worker: *Worker, exchange: *Exchange) bool {
    return !exchange.source.takeWritable() or events.pushWritable(&worker.turn, exchange);
}

fn endAnswer(worker: *Worker, socket: *Socket, exchange: *Exchange) void {
    const body_bytes = exchange.source.sent;
    exchange.source.release(worker.turn.slab);
    account.recordEnd(&worker.turn, exchange, body_bytes);
    events.endRequest(&worker.turn, exchange, 0);
    // What is missing of the body would be taken for the next request.
    if (!exchange.decoder.isDone() and !body.drop(exchange)) exchange.closeAfter();
    exchange.move(.answer_end);
    socket.link.awaited = .nothing;
    socket.parsed_length = 0;
}

fn endConnection(worker: *Worker, socket: *Socket, exchange: *const Exchange) void {
    // A client that asked for the end sends nothing more: closing cannot hurt the answer then.
    if (exchange.sequel == .close and socket.link.input.length() == 0) return ending.closeSocket(worker, socket);
    ending.linger(worker, socket);
}

/// Deadline, ownership of leftover input, and what epoll shall watch.
fn settle(worker: *Worker, socket: *Socket, exchange: *const Exchange) void {
    const link = &socket.link;
    if (!worker.buffers.keepRest(&link.input)) return ending.closeSocket(worker, socket);
    if (link.is_blocked) return updateInterest(worker, socket);
    const options = &worker.options;
    const now_ms = worker.turn.now_ms;
    if (socket.inflow == .ended) {
        // The rest of such a body can never come: nobody watches the socket any more.
        const is_cut = exchange.state == .handed_over and !exchange.decoder.isDone() and link.input.length() == 0;
        if (exchange.state == .head or is_cut) return ending.closeSocket(worker, socket);
    }
    if (exchange.state != .head) {
        pace.awaitBody(worker, exchange);
        // It may have left for good, which shows only when there is something to send.
        if (socket.inflow == .ended and exchange.isAnswering()) link.deadline_ms = now_ms + options.send_timeout_ms;
    } else if (socket.phase == .handshake) {
        // Its time runs since its first byte.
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
    if (socket.link.is_blocked) return if (exchange.isBodyWanted()) sys.EPOLLOUT | sys.EPOLLIN else sys.EPOLLOUT;
    if (socket.inflow == .ended) return 0;
    if (exchange.state == .head or readsOn(exchange)) return sys.EPOLLIN;
    return if (socket.inflow == .shut) 0 else sys.EPOLLRDHUP;
}

/// While a request is in work: the rest of its body, or a few requests ahead.
fn readsOn(exchange: *const Exchange) bool {
    if (exchange.isBodyOpen()) return exchange.isBodyWanted();
    return exchange.link.input.length() < follow_up_bytes_max;
}
