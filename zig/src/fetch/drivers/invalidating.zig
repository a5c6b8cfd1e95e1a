//! Runs the stage `invalidating` of a miss. After a write request such as a POST, the cached
//! responses that it has changed are removed (storing/invalidation.zig). The client's response is
//! held back until that removal is on disk, so that the client never sees the old content again.
//! Meanwhile, Python purges the paths that the origin lists in X-Cache-Invalidate, and ensures that
//! the invalidation reaches the other nodes and the next process (neuro/features/purge).

const caching_invalidation = @import("../../http/caching/invalidation.zig");
const classification = @import("../../http/classification.zig");
const python = @import("../messages/python.zig");
const invalidation = @import("../storing/invalidation.zig");
const memory_account = @import("../../memory_account.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const peers_invalidations = @import("../peers/invalidations.zig");
const phases = @import("../phases.zig");
const Error = @import("../state/error.zig").Error;
const Headers = @import("../../http/headers.zig").Headers;
const Job = @import("../../shared/thread_pool.zig").Job;
const Miss = @import("../miss.zig").Miss;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Stage = @import("../stage.zig").Stage;

/// How long a response waits for Python to purge the paths in its X-Cache-Invalidate header, or to
/// pass on its invalidations. This is longer than either takes to fail without a quorum.
const purge_timeout_ms = 8000;

/// Remove the cached responses that a write request has changed, such as that of a POST's own URL.
/// If this must wait for the disk or for Python, `isWaiting` is true afterward.
pub fn begin(miss: *Miss, scratch: *Scratch, response: Headers) Error!void {
    miss.cache.has_invalidated = true;
    const input, const fetch = .{ &miss.input, miss.fetch.? };
    const method, const status = .{ input.request.method, fetch.reading.head.status };
    const found = try caching_invalidation.find(
        scratch,
        method,
        input.primaryKey(),
        input.request.message.headers,
        status,
        response,
    );
    const current_etag = caching_invalidation.currentEntityTag(method, status, response);
    // Record the write first. A concurrent fetch from a peer then either tells the peer about the
    // write, or began earlier and is invalidated below.
    try peers_invalidations.record(input, fetch, scratch, found, current_etag);
    const remaining = try invalidation.apply(input, scratch, found, current_etag);
    try purgeAnnouncedPaths(miss, scratch, response);
    if (miss.query == null and found.uris.len > 0 and !found.is_redirected) try awaitMarker(miss);
    const flush = remaining orelse return;
    const task = try miss.loop().memory.allocator().create(Task);
    task.* = .{ .miss = miss, .flush = flush };
    miss.enter(.{ .invalidating = &task.wait });
    miss.loop().submit(&task.job);
}

fn purgeAnnouncedPaths(miss: *Miss, scratch: *Scratch, response: Headers) Error!void {
    const input = &miss.input;
    // For a peer's request, the node to which the client is connected purges the paths.
    if (input.isForPeer() or classification.isSafe(input.request.method)) return;
    if (!classification.isNonError(miss.fetch.?.reading.head.status)) return;
    const paths = try response.combined(scratch, "x-cache-invalidate") orelse return;
    if (paths.len == 0) return;
    if (!python.isResponsive(input) or
        !python.admit(input, &message_budgets.announcedPaths(input.owner())))
    {
        return peers_invalidations.reportIncomplete(input, .rate_limit);
    }
    try miss.sendQuery(.{ .announced_paths = paths }, purge_timeout_ms, onPathsPurged);
}

fn onPathsPurged(miss: *Miss, _: *Scratch, _: ?[]const u8) Error!void {
    try awaitMarker(miss);
    if (miss.query == null) miss.setTimer(0);
}

fn awaitMarker(miss: *Miss) Error!void {
    if (!peers_invalidations.needsMarker(&miss.input)) return;
    try miss.sendQuery(.write_completed, purge_timeout_ms, onReply);
}

/// Whether the response to a write request is held back until the cached responses that it has
/// changed are removed. The response is handled again when the disk and Python have finished.
pub fn isWaiting(miss: *const Miss) bool {
    return miss.stage == .invalidating or miss.query != null;
}

fn onReply(miss: *Miss, _: *Scratch, _: ?[]const u8) error{}!void {
    miss.setTimer(0);
}

const Task = struct {
    job: Job = .{ .run = run, .done = end },
    wait: Stage.JobWait = .{},
    miss: *Miss,
    flush: invalidation.Flush,
    result: error{System}!void = {},

    fn run(job: *Job) void {
        const self: *Task = @alignCast(@fieldParentPtr("job", job));
        self.result = self.flush.run();
    }

    fn end(job: *Job) void {
        const self: *Task = @alignCast(@fieldParentPtr("job", job));
        defer memory_account.free(self);
        if (!self.wait.is_active) return;
        const miss = self.miss;
        miss.enter(if (miss.peer.source == null) .fetching else .peering);
        // The origin has already acted, so the client gets its response even after a disk error.
        self.result catch python.notify(
            &miss.input,
            .immediate,
            .{ .invalidation_failed = "the journal could not be synced" },
        );
        phases.advance(miss);
    }
};
