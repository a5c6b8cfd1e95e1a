//! The state that all cache misses of one engine thread share: temporary memory, the counter for
//! IDs, and the reports that have not been sent to Python yet.

const anonymous_mappings = @import("../../anonymous_mappings.zig");
const Fetches = @import("../../upstream/fetch.zig").Fetches;
const ReportBatch = @import("report_batch.zig").ReportBatch;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Worker = @import("../../downstream/thread_state.zig").Worker;

/// The size of a thread's temporary memory, which is reused each time that it works on a miss. A
/// typical request needs about 10 KiB, and untouched pages cost nothing. A response with thousands
/// of tags needs about 1 MiB.
pub const scratch_bytes = 4 << 20;

pub const Context = struct {
    worker: *Worker,
    fetches: *Fetches,
    /// The counter from which this thread takes the ID of each new Vary marker, the cache entry
    /// that lists a URL's variants. The ID is part of the variants' keys, so a new marker never
    /// finds old variants. Versions of sliced files get their IDs from this counter too.
    nonce: u64,
    last_id: u56 = 0,
    /// When this thread submitted its oldest cache write that the thread pool has not finished, or
    /// null if there is none. A long delay shows that the disk cannot keep up.
    oldest_write_ms: ?u64 = null,
    has_warned_of_proxy: bool = false,
    /// For each kind of sampled report to Python, the number of events that were skipped since the
    /// last one was sent. The next report stands for them too; see `python.sample`.
    unreported: struct {
        fetches: u32 = 0,
        failures: u32 = 0,
        local_responses: u32 = 0,
        peer_responses: u32 = 0,
        staleness: u32 = 0,
        stale_results: u32 = 0,
        page_results: u32 = 0,
    } = .{},
    /// Messages that wait to be sent to Python together. Reports about requests, results of
    /// revalidations, and queries have separate batches. A failed fetch sends the batch of reports
    /// early, and should not send the others too.
    report_batch: ReportBatch = .{},
    learning_batch: ReportBatch = .{},
    query_batch: ReportBatch = .{},
    scratch_buffer: anonymous_mappings.Region,

    pub fn batches(self: *Context) [3]*ReportBatch {
        return .{ &self.report_batch, &self.learning_batch, &self.query_batch };
    }

    /// Return a new ID for a miss or for a query to Python. Its top byte is the number of the
    /// thread, as in a request ID, so it is unique among all threads.
    pub fn nextId(self: *Context) u64 {
        self.last_id += 1;
        return @as(u64, self.worker.loop.number) << 56 | self.last_id;
    }

    /// Return an allocator for the thread's temporary memory, starting empty. Everything that was
    /// allocated from it before becomes invalid.
    pub fn scratch(self: *Context) Scratch {
        return .init(self.scratch_buffer);
    }
};
