//! The least pace of clients: who takes or sends a byte now and then does not hold a connection for ever.
//!
//! Owns: the window in which a client has to move its bytes. Never: the deadlines themselves, which the
//! thread scans. What counts as taken is what the client has acknowledged: the kernel's queue is not progress.

const types = @import("../shared/abi_types.zig");
const ending = @import("teardown.zig");
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Link = @import("../net/link.zig").Link;
const Socket = @import("socket.zig").Socket;
const Stream = @import("session.zig").Stream;
const Worker = @import("worker.zig").Worker;

/// A link begins to wait for its client: to take bytes, or to send some.
pub fn begin(worker: *Worker, link: *Link, window_ms: u64) void {
    link.deadline_ms = worker.turn.now_ms + window_ms;
    link.window_ms = window_ms;
    link.window_start = moved(link);
}

/// There is more of an answer than the client takes. `moves`: it has taken some in this turn.
pub fn block(worker: *Worker, link: *Link, moves: bool) void {
    const is_new = !link.is_blocked;
    link.is_blocked = true;
    if (is_new or moves) begin(worker, link, worker.options.send_timeout_ms);
    if (!is_new) return;
    link.waits_since_ms = worker.turn.now_ms;
    link.waits_from = link.window_start;
}

/// Nothing waits to be sent: the time that runs is nobody's, or the client's that has a body to send.
pub fn awaitBody(worker: *Worker, exchange: *const Exchange) void {
    const link = exchange.link;
    const options = &worker.options;
    const is_waiting = exchange.isBodyWanted();
    if (!is_waiting) link.deadline_ms = 0;
    const is_new = link.awaited != .body or options.client_bytes_per_s_min == 0;
    if (is_waiting and is_new) begin(worker, link, options.body_timeout_ms);
    link.awaited = if (is_waiting) .body else .nothing;
}

/// Whether the window that a client had, to take bytes or to send a body, may be followed by another one, which then
/// runs.
pub fn goesOn(worker: *Worker, link: *Link) bool {
    const rate = worker.options.client_bytes_per_s_min;
    if (rate == 0 and link.carrier == .socket) return false;
    const wanted = @max(1, rate *| link.window_ms / 1000);
    if (moved(link) -% link.window_start < wanted) return false;
    begin(worker, link, link.window_ms);
    return true;
}

/// The client takes nothing, or too little: what the kernel holds for it goes too.
pub fn cut(worker: *Worker, link: *Link) void {
    types.bump(&worker.turn.stats.timeouts_send, 1);
    if (Socket.of(link)) |socket| return ending.resetSocket(worker, socket);
    ending.close(worker, link);
}

/// In both directions: who sends a body while its answer waits is not idle, nor the other way round.
pub fn moved(link: *Link) u64 {
    if (Socket.of(link)) |socket| return socket.descriptor.moved();
    // Streams wait for each other: of two downloads the second may begin when the first is over.
    return Stream.of(link).?.parent.?.moved;
}
