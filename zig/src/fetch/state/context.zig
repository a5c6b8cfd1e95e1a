//! What the misses of one thread share: working memory, IDs, and the state of their reports.

const anonymous_mappings = @import("../../anonymous_mappings.zig");
const Fetches = @import("../../upstream/fetch.zig").Fetches;
const ReportBatch = @import("report_batch.zig").ReportBatch;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Worker = @import("../../downstream/thread_state.zig").Worker;

/// Working memory for one step. A typical request needs about 10 KiB, and untouched pages cost
/// nothing. A response with thousands of tags needs about 1 MiB.
pub const scratch_bytes = 4 << 20;

pub const Context = struct {
    worker: *Worker,
    fetches: *Fetches,
    /// Nonce of the newest Vary marker.
    nonce: u64,
    last_id: u56 = 0,
    /// When the oldest write that is still in the thread pool was submitted.
    oldest_write_ms: ?u64 = null,
    has_warned_of_proxy: bool = false,
    /// The events of each kind since its last report; see `control_plane.sample`.
    unreported: struct {
        fetches: u32 = 0,
        failures: u32 = 0,
        local_responses: u32 = 0,
        peer_responses: u32 = 0,
        staleness: u32 = 0,
        stale_results: u32 = 0,
        page_results: u32 = 0,
    } = .{},
    /// Until this time, the results of revalidations after a stale query are not batched.
    urgent_results_until_ms: u64 = 0,
    /// Reports, results for learning and queries have separate batches. A failed fetch sends the
    /// batch of reports early, and should not send the others too.
    report_batch: ReportBatch = .{},
    learning_batch: ReportBatch = .{},
    query_batch: ReportBatch = .{},
    scratch_buffer: anonymous_mappings.Region,

    pub fn batches(self: *Context) [3]*ReportBatch {
        return .{ &self.report_batch, &self.learning_batch, &self.query_batch };
    }

    /// Return a new ID. As in a request ID, its top byte is the number of the thread.
    pub fn nextId(self: *Context) u64 {
        self.last_id += 1;
        return @as(u64, self.worker.loop.number) << 56 | self.last_id;
    }

    /// Return empty working memory. Earlier results in it become invalid.
    pub fn scratch(self: *Context) Scratch {
        return .init(self.scratch_buffer);
    }
};
