//! Collects one thread's non-urgent messages to Python, so that Python handles many at a time.
//!
//! Most of the cost of a single message is the wake-up of an interpreter whose code has left
//! the CPU's caches. Batches end at multiples of an interval on the monotonic clock, so all
//! threads share one wake-up with Python's periodic tasks (`sleep_until_tick`).

const request_events = @import("../../proxy/request_events.zig");
const LoopContext = @import("../../proxy/event_loop_context.zig").LoopContext;

pub const notification_interval_ms = 500;
pub const query_interval_ms = 250;

pub const ReportBatch = struct {
    messages: [128]*request_events.Blob = undefined,
    count: usize = 0,
    due_ms: u64 = 0,

    /// Add a message to the batch that waits to be sent to Python. The batch takes ownership of it,
    /// so it may outlive its request. A new batch is due at the next multiple of `interval_ms`, and
    /// a full one is sent early.
    pub fn add(
        self: *ReportBatch,
        loop: *LoopContext,
        message: *request_events.Blob,
        interval_ms: u64,
    ) void {
        if (self.count == self.messages.len) self.flush(loop);
        if (self.count == 0) self.due_ms = (loop.now_ms / interval_ms + 1) * interval_ms;
        message.moveTo(&loop.shared.buffer_budget.messages);
        self.messages[self.count] = message;
        self.count += 1;
    }

    /// Return the milliseconds until the batched messages must be sent to Python with `flush`, or
    /// null if there are none.
    pub fn remainingMs(self: *const ReportBatch, now_ms: u64) ?u64 {
        return if (self.count == 0) null else self.due_ms -| now_ms;
    }

    pub fn flush(self: *ReportBatch, loop: *LoopContext) void {
        if (self.count == 0) return;
        _ = loop.shared.unread_events.fetchAdd(@intCast(self.count), .monotonic);
        for (self.messages[0..self.count]) |message| loop.shared.events.pushQuietly(&message.node);
        self.count = 0;
        loop.shared.events.wake();
    }
};
