//! HTTP/1.1 pipelining: parses and serves the requests in a socket's input buffer, in order.
//!
//! This module finds request boundaries and limits the batch size. It does no I/O.

const request_parser = @import("../http/request_parser.zig");
const request_semantics = @import("../http/request_semantics.zig");
const phases = @import("../proxy/phases.zig");
const synthetic = @import("../proxy/synthetic.zig");
const request_body = @import("request_body.zig");
const Socket = @import("socket.zig").Socket;
const Worker = @import("thread_state.zig").Worker;

/// Parse and serve requests until one has to wait or the batch is full. Returns whether any request
/// was consumed, in which case there may be output to send.
pub fn serveRequests(worker: *Worker, socket: *Socket) bool {
    if (socket.phase != .http1) return false;
    const loop = &worker.loop;
    const link = &socket.link;
    const exchange = socket.exchange.?;
    const request = &worker.request;
    var is_taken = false;
    while (exchange.state == .head and
        !exchange.disposition.isEnd() and
        link.input.length() > 0 and
        !loop.isBatchFull())
    {
        const bytes = link.input.slice();
        switch (request_parser.parse(bytes, worker.limits, &worker.headers, &request.head)) {
            .incomplete => {
                socket.parsed_length = @intCast(bytes.len);
                break;
            },
            .rejected => |status| synthetic.rejectHead(loop, exchange, status, bytes),
            .complete => |length| {
                socket.parsed_length = 0;
                link.awaited = .nothing;
                const status = request_semantics.interpret(request);
                link.input.skip(length);
                if (status != 0) {
                    synthetic.rejectHead(loop, exchange, status, bytes);
                } else {
                    phases.handleRequest(loop, exchange, request);
                }
                // Short bodies are read eagerly and usually arrive together with the headers.
                if (exchange.isBodyWanted()) request_body.deliver(worker, exchange);
            },
        }
        is_taken = true;
    }
    // Otherwise the responses to its earlier requests would go to the next client.
    if (!socket.isOpen()) loop.out_length = 0;
    return is_taken;
}
