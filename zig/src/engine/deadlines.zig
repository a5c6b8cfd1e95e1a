//! Whose time has run out, and what is done about it.
//!
//! Owns: the walk over a thread's sockets and streams. Never: how much time anybody gets. Why a walk: a structure that
//! is always in order would cost every hit some writes.

const types = @import("../shared/abi_types.zig");
const events = @import("../proxy/events.zig");
const hit = @import("../proxy/hit.zig");
const commands = @import("../downstream/commands.zig");
const ending = @import("../downstream/teardown.zig");
const pace = @import("../downstream/min_data_rate.zig");
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Session = @import("../http2/session.zig").Session;
const Worker = @import("../downstream/worker.zig").Worker;

pub fn scan(worker: *Worker) void {
    const now_ms = worker.turn.now_ms;
    for (0..worker.sockets.used) |index| {
        const socket = worker.sockets.at(index);
        if (socket.phase == .closing) ending.releaseIfSent(worker, socket);
        if (socket.link.isDue(now_ms)) switch (socket.phase) {
            .free => {},
            .preface, .fresh, .handshake, .http1 => expire(worker, socket.exchange.?),
            .http2 => Session.of(socket).expire(),
            .lingering => ending.closeSocket(worker, socket),
            .closing => if (!pace.goesOn(worker, &socket.link)) pace.cut(worker, &socket.link),
        };
    }
    for (0..worker.streams.used) |index| {
        const stream = worker.streams.at(index);
        if (stream.link.isDue(now_ms) and stream.isOpen()) expire(worker, stream.exchange);
    }
}

fn expire(worker: *Worker, exchange: *Exchange) void {
    const link = exchange.link;
    const stats = &worker.turn.stats;
    if (exchange.tunnel != null) return giveUp(worker, exchange, &stats.timeouts_idle);
    if ((link.is_blocked or exchange.isBodyOpen()) and pace.goesOn(worker, link)) return;
    if (link.is_blocked) return pace.cut(worker, link);
    switch (exchange.state) {
        .free => unreachable,
        .head => if (link.awaited != .head) return giveUp(worker, exchange, &stats.timeouts_idle),
        .handed_over => {
            types.bump(&stats.timeouts_body, 1);
            events.endRequest(&worker.turn, exchange, -1);
        },
        .answering, .answering_early => {
            return giveUp(worker, exchange, if (exchange.isBodyOpen()) &stats.timeouts_body else &stats.timeouts_send);
        },
    }
    hit.refuse(&worker.turn, exchange, 408);
    commands.proceed(worker, exchange);
}

fn giveUp(worker: *Worker, exchange: *Exchange, counter: *u64) void {
    types.bump(counter, 1);
    ending.close(worker, exchange.link);
}
