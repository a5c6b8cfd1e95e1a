//! Minimum data rate for clients, so that trickling bytes cannot hold a connection open forever.
//!
//! A client must transfer enough bytes in each time window; engine/timeout_scan.zig scans for
//! expired windows. Only acknowledged bytes count as progress, not those in the kernel's send
//! queue.

const abi_types = @import("../shared/abi_types.zig");
const teardown = @import("teardown.zig");
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Link = @import("../net/transport_interface.zig").Link;
const Socket = @import("socket.zig").Socket;
const Stream = @import("multiplexed_session.zig").Stream;
const Worker = @import("thread_state.zig").Worker;

/// Start a window of `window_ms` in which the client must read or send data.
pub fn begin(worker: *Worker, link: *Link, window_ms: u64) void {
    link.deadline_ms = worker.loop.now_ms + window_ms;
    link.window_ms = window_ms;
    link.window_start = moved(link);
}

/// Mark a link as blocked on sending, and start its send timeout. If `moves` is set, the client
/// made progress in this iteration and the timeout restarts.
pub fn block(worker: *Worker, link: *Link, moves: bool) void {
    const is_new = !link.is_blocked;
    link.is_blocked = true;
    if (is_new or moves) begin(worker, link, worker.options.send_timeout_ms);
    if (!is_new) return;
    link.blocked_since_ms = worker.loop.now_ms;
    link.blocked_start_bytes = link.window_start;
}

/// Set the deadline of a link with nothing to send: the body timeout if request body bytes are
/// expected, otherwise none.
pub fn awaitBody(worker: *Worker, exchange: *const Exchange) void {
    const link = exchange.link;
    const options = &worker.options;
    const is_waiting = exchange.isBodyWanted();
    if (!is_waiting) link.deadline_ms = 0;
    const is_new = link.awaited != .body or options.client_bytes_per_s_min == 0;
    if (is_waiting and is_new) begin(worker, link, options.body_timeout_ms);
    link.awaited = if (is_waiting) .body else .nothing;
}

/// Start another window if the client met the minimum rate in the last one, and return whether it
/// did.
pub fn renewWindow(worker: *Worker, link: *Link) bool {
    const rate = worker.options.client_bytes_per_s_min;
    if (rate == 0 and link.carrier == .socket) return false;
    const wanted = @max(1, rate *| link.window_ms / 1000);
    if (moved(link) -% link.window_start < wanted) return false;
    begin(worker, link, link.window_ms);
    return true;
}

/// Drop a client that reads too slowly. A socket is reset, which also frees its kernel buffers.
pub fn dropClient(worker: *Worker, link: *Link) void {
    abi_types.bump(&worker.loop.stats.timeouts_send, 1);
    if (Socket.of(link)) |socket| return teardown.resetSocket(worker, socket);
    teardown.close(worker, link);
}

/// Return the bytes transferred in both directions, since progress in either one counts as
/// activity.
pub fn moved(link: *Link) u64 {
    if (Socket.of(link)) |socket| return socket.descriptor.moved();
    // Count the whole session, because a stream may have to wait until another has finished.
    return Stream.of(link).?.parent.?.moved;
}
