//! The requests of HTTP/1.1 that wait in a socket's input, one after the other.
//!
//! Owns: where one head ends and the next begins, and how many are answered before a send. Never: receiving or
//! sending.

const head_of = @import("../http/request_parser.zig");
const request_of = @import("../http/request.zig");
const hit = @import("../proxy/hit.zig");
const body = @import("request_body.zig");
const Socket = @import("socket.zig").Socket;
const Worker = @import("worker.zig").Worker;

/// Parses and answers requests until one has to wait or the batch is full.
/// True: something was taken, so that there may be something to send.
pub fn takeRequests(worker: *Worker, socket: *Socket) bool {
    if (socket.phase != .http1) return false;
    const turn = &worker.turn;
    const link = &socket.link;
    const exchange = socket.exchange.?;
    const request = &worker.request;
    var is_taken = false;
    while (exchange.state == .head and !exchange.sequel.isEnd() and link.input.length() > 0 and !turn.isBatchFull()) {
        const bytes = link.input.slice();
        switch (head_of.parse(bytes, worker.limits, &worker.fields, &request.head)) {
            .incomplete => {
                socket.parsed_length = @intCast(bytes.len);
                break;
            },
            .rejected => |status| hit.refuse(turn, exchange, status),
            .complete => |length| {
                socket.parsed_length = 0;
                link.awaited = .nothing;
                const status = request_of.interpret(request);
                link.input.skip(length);
                if (status != 0) hit.refuse(turn, exchange, status) else hit.answerRequest(turn, exchange, request);
                // A short body is wanted at once, and mostly came with its head.
                if (exchange.isBodyWanted()) body.deliver(worker, exchange);
            },
        }
        is_taken = true;
    }
    return is_taken;
}
