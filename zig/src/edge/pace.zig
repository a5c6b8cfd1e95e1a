//! The least pace of clients: who takes or sends a byte now and then does not hold a connection for ever.
//!
//! Owns: the window in which a client has to move its bytes. Never: the deadlines themselves, which the
//! worker scans. What counts as taken is what the client has acknowledged: the kernel's queue is not progress.

const sys = @import("../sys.zig");
const types = @import("../bridge/types.zig");
const body = @import("body.zig");
const Worker = @import("worker.zig").Worker;
const Connection = @import("connection.zig").Connection;

/// A connection begins to wait for its client: to take bytes, or to send some.
pub fn begin(worker: *Worker, connection: *Connection, window_ms: u64) void {
    connection.deadline_ms = worker.now_ms + window_ms;
    connection.window_ms = window_ms;
    connection.window_start = moved(connection);
}

/// There is more of an answer than the client takes. `moves`: it has taken some in this turn.
pub fn block(worker: *Worker, connection: *Connection, moves: bool) void {
    const is_new = !connection.is_blocked;
    connection.is_blocked = true;
    if (is_new or moves) begin(worker, connection, worker.engine.options.send_timeout_ms);
    if (!is_new) return;
    connection.waits_since_ms = worker.now_ms;
    connection.waits_from = connection.window_start;
}

/// Whether a window that has run out may be followed by another one, which then runs.
pub fn goesOn(worker: *Worker, connection: *Connection) bool {
    const rate = worker.engine.options.client_bytes_per_s_min;
    if (rate == 0 and connection.parent == null) return false;
    if (!connection.is_blocked and !body.isOpen(connection)) return false;
    const wanted = @max(1, rate *| connection.window_ms / 1000);
    if (moved(connection) -% connection.window_start < wanted) return false;
    begin(worker, connection, connection.window_ms);
    return true;
}

/// The client takes nothing, or too little: what the kernel holds for it goes too.
pub fn cut(worker: *Worker, connection: *Connection) void {
    types.bump(&worker.stats.timeouts_send, 1);
    if (connection.parent == null) sys.dropOnClose(connection.fd);
    worker.close(connection);
}

/// In both directions: who sends a body while its answer waits is not idle, nor the other way round.
pub fn moved(connection: *const Connection) u64 {
    // Streams wait for each other: of two downloads the second may begin when the first is over.
    if (connection.parent) |parent| return parent.moved;
    const taken = connection.handed_to_kernel -| sys.unacknowledgedBytes(connection.fd);
    return connection.received +% taken;
}
