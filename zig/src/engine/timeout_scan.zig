//! Periodic scan that times out a thread's sockets and streams.
//!
//! A scan is used because keeping a timer structure ordered would add writes to every cache hit.

const abi_types = @import("../shared/abi_types.zig");
const request_events = @import("../proxy/request_events.zig");
const synthetic = @import("../proxy/synthetic.zig");
const response_commands = @import("../downstream/response_commands.zig");
const teardown = @import("../downstream/teardown.zig");
const min_data_rate = @import("../downstream/min_data_rate.zig");
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Session = @import("../http2/session.zig").Session;
const Worker = @import("../downstream/thread_state.zig").Worker;

pub fn scan(worker: *Worker) void {
    const now_ms = worker.loop.now_ms;
    for (0..worker.sockets.used) |index| {
        const socket = worker.sockets.at(index);
        if (socket.phase == .closing) teardown.releaseIfSent(worker, socket);
        if (socket.link.isDue(now_ms)) switch (socket.phase) {
            .free => {},
            .proxy_header, .fresh, .handshake, .http1 => expire(worker, socket.exchange.?),
            .http2 => Session.of(socket).expire(),
            .lingering => teardown.closeSocket(worker, socket),
            .closing => {
                if (!min_data_rate.renewWindow(worker, &socket.link)) {
                    min_data_rate.dropClient(worker, &socket.link);
                }
            },
        };
    }
    for (0..worker.streams.used) |index| {
        const stream = worker.streams.at(index);
        if (stream.link.isDue(now_ms) and stream.isOpen()) expire(worker, stream.exchange);
    }
}

fn expire(worker: *Worker, exchange: *Exchange) void {
    const link = exchange.link;
    const stats = &worker.loop.stats;
    if (exchange.tunnel != null) return timeOut(worker, exchange, &stats.timeouts_idle);
    if ((link.is_blocked or exchange.isBodyOpen()) and min_data_rate.renewWindow(worker, link)) {
        return;
    }
    if (link.is_blocked) return min_data_rate.dropClient(worker, link);
    switch (exchange.state) {
        .free => unreachable,
        .head => if (link.awaited != .head) return timeOut(worker, exchange, &stats.timeouts_idle),
        .dispatched => {
            abi_types.bump(&stats.timeouts_body, 1);
            request_events.endRequest(&worker.loop, exchange, -1);
        },
        .responding, .responding_early => {
            const counter = if (exchange.isBodyOpen())
                &stats.timeouts_body
            else
                &stats.timeouts_send;
            return timeOut(worker, exchange, counter);
        },
    }
    if (exchange.state == .head) {
        synthetic.rejectHead(&worker.loop, exchange, 408, link.input.slice());
    } else {
        synthetic.reject(&worker.loop, exchange, 408);
    }
    response_commands.proceed(worker, exchange);
}

fn timeOut(worker: *Worker, exchange: *Exchange, counter: *u64) void {
    abi_types.bump(counter, 1);
    teardown.close(worker, exchange.link);
}
