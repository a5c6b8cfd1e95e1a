//! State of one request that needs an origin, and a thread's set of them. phases.zig has the steps.
//!
//! A miss consumes the same events and issues the same commands as Python does, so the client side
//! treats its response like any other.
//!
//! A miss may have no client: a background revalidation never has one, and a cache fill continues
//! after its client has left.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const cache_lock = @import("../shared/cache_lock.zig");
const client_limit = @import("client_limit.zig");
const control_plane = @import("messages/control_plane.zig");
const memory_account = @import("../memory_account.zig");
const peers_request = @import("peers/request.zig");
const request_events = @import("../proxy/request_events.zig");
const slices_module = @import("slices/slices.zig");
const staleness_budget = @import("learning/staleness_budget.zig");
const storing_image = @import("storing/image.zig");
const teardown = @import("../downstream/teardown.zig");
const tracing = @import("tracing.zig");
const Admission = @import("forwarding/origin_slot.zig").Admission;
const Authorization = @import("state/authorization.zig").Authorization;
const Background = @import("state/background.zig").Background;
const BodyFilter = @import("forwarding/body_filter.zig").BodyFilter;
const CacheUse = @import("state/cache_use.zig").CacheUse;
const Collapsing = @import("state/collapsing.zig").Collapsing;
const Command = @import("../shared/python_command.zig").Command;
const CommandKind = @import("../shared/python_command.zig").Kind;
const Context = @import("state/context.zig").Context;
const Downstream = @import("state/downstream.zig").Downstream;
const Error = @import("state/error.zig").Error;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Input = @import("state/input.zig").Input;
const Job = @import("../shared/thread_pool.zig").Job;
const Lease = @import("state/lease.zig").Lease;
const MemoryOwner = @import("../net/memory_owner.zig").MemoryOwner;
const OriginRequest = @import("state/origin_attempts.zig").OriginRequest;
const List = std.DoublyLinkedList;
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;
const Part = @import("../http/caching/reply.zig").Part;
const Reduction = @import("state/reduction.zig").Reduction;
const Scratch = @import("../http/scratch.zig").Scratch;
const Stage = @import("stage.zig").Stage;
const Upload = @import("forwarding/request_body.zig").Upload;
const Upstream = @import("forwarding/body_filter.zig").Upstream;

const assert = std.debug.assert;

/// Timers, ordered by deadline in milliseconds (high half) and miss ID (low half).
const Timers = std.Treap(u128, std.math.order);

/// The misses of one thread, and the queues in which they wait.
pub const Misses = struct {
    context: Context,
    all: List = .{},
    timers: Timers = .{},
    /// Misses that wait for Python, by query ID.
    queries: std.AutoArrayHashMapUnmanaged(u64, *Miss) = .empty,
    /// Misses that wait for another request's fetch, oldest first.
    waiting: List = .{},
    /// The value of `CacheLocks.wake_count` when `waiting` was last checked.
    seen_wake_count: u64 = 0,
    /// Misses with body bytes to compress, in round-robin order.
    compressing: List = .{},
    /// Misses whose fill is in the thread pool, oldest first.
    writing: List = .{},
    /// Misses that hold or await a slice lock, and `SliceLocks.wake_count` when they were last
    /// checked.
    slice_waiting: List = .{},
    seen_slice_wake_count: u64 = 0,

    pub fn loop(self: *const Misses) *LoopContext {
        return &self.context.worker.loop;
    }

    /// Return the miss whose timer expires first.
    pub fn nextTimer(self: *const Misses) ?*Miss {
        return @alignCast(@fieldParentPtr("timer", self.timers.getMin() orelse return null));
    }

    fn updateOldestWrite(self: *Misses) void {
        const oldest = Miss.firstIn(&self.writing);
        self.context.oldest_write_ms = if (oldest) |miss| miss.queued_ms else null;
    }
};

/// Continues a miss. `reply` is null if Python has not replied in time, and is valid during the
/// call.
pub const OnReply = *const fn (miss: *Miss, scratch: *Scratch, reply: ?[]const u8) Error!void;

/// The query that a miss waits for.
pub const Query = struct {
    id: u64,
    on_reply: OnReply,
    /// Whether the fetch or the client made progress in the meantime.
    has_deferred_work: bool = false,
};

pub const Miss = struct {
    misses: *Misses,
    input: Input,
    /// Counts toward the client's connection while there is one.
    memory: MemoryOwner = .{},
    /// Whether the buffer budget has ended the miss. It finishes once it has left the thread pool.
    is_cancelled: bool = false,
    /// Only `enter` changes the stage.
    stage: Stage = .{ .routing = .{} },
    in_all: List.Node = .{},
    /// One of the queues of `Misses`, and when the miss entered it.
    queue: ?*List = null,
    in_queue: List.Node = .{},
    queued_ms: u64 = 0,
    timer: Timers.Node = undefined,
    deadline_ms: ?u64 = null,
    query: ?Query = null,
    /// Valid while `isInThreadPool`.
    job: Job = undefined,

    downstream: Downstream,
    /// The layout of the response body, if the client gets several ranges.
    multipart: []const Part = &.{},
    /// The slot of a tunnel or a live stream.
    lease: ?*Lease = null,
    client_shares: client_limit.Shares = &.{},
    /// What the metrics already include for this request.
    counted: struct { response: bool = false, query: bool = false } = .{},

    cache: CacheUse = .{},
    origin: OriginRequest = .{},
    /// The request in flight to an origin or a peer. `Stage.allowsResources` says when it exists.
    fetch: ?*Fetch = null,
    body: BodyFilter = .{},

    // The state of the features that span several stages.
    authorization: Authorization = .{},
    upload: Upload = .{},
    collapsing: Collapsing = .{},
    admission: Admission = .{},
    background: Background = .{},
    reduction: Reduction = .{},
    staleness: staleness_budget.State = .{},
    image: storing_image.Image = .{},
    peer: peers_request.State = .{},
    slices: slices_module.State = .{},
    trace: ?*tracing.Trace = null,

    pub fn create(misses: *Misses, event: *request_events.Blob) ?*Miss {
        const context = &misses.context;
        const thread_memory = &misses.loop().memory;
        const self = thread_memory.allocator().create(Miss) catch return null;
        self.* = .{
            .misses = misses,
            .memory = .{ .account = .{ .parent = thread_memory } },
            .input = .{
                .context = context,
                .id = context.nextId(),
                .arena = .init(self.allocator()),
                .event = event,
                .snapshot = event.snapshot.?,
                .is_background = event.exchange == null,
            },
            .downstream = .{
                .input = &self.input,
                .account = &self.memory.account,
                .exchange = event.exchange,
                .request_id = event.event.request,
            },
        };
        self.memory.account.adopt(self);
        event.moveTo(&self.memory.account);
        if (event.exchange) |exchange| exchange.miss = self;
        self.adoptPeerRequest();
        misses.all.append(&self.in_all);
        return self;
    }

    fn adoptPeerRequest(self: *Miss) void {
        self.input.from_peer = (self.downstream.exchange orelse return).from_peer;
        const operation = self.input.from_peer.operation orelse return;
        if (operation != .fetch) self.collapsing.result = .fetch_separately;
    }

    /// Free the miss if it has finished and no event can refer to it any more.
    pub fn destroyIfDone(self: *Miss) void {
        if (self.stage != .finished or self.downstream.exchange != null) return;
        if (self.input.is_background) _ = self.loop().shared.background_count.fetchSub(1, .seq_cst);
        if (self.collapsing.is_orphaned) {
            _ = self.loop().shared.background_count.fetchSub(1, .seq_cst);
        }
        assert(Stage.allowsResources(.finished, self.resources()));
        assert(self.queue == null and self.deadline_ms == null and self.query == null);
        assert(!self.cache.is_used and self.client_shares.len == 0 and self.slices.lock == null);
        tracing.end(self.trace);
        self.misses.all.remove(&self.in_all);
        self.input.event.destroy();
        if (self.lease) |lease| lease.release();
        self.input.arena.deinit();
        self.loop().memory.adopt(self);
        self.memory.account.assertEmpty();
        memory_account.free(self);
    }

    pub fn allocator(self: *Miss) std.mem.Allocator {
        return self.memory.account.allocator();
    }

    /// Go to another stage, and release what only the previous one owns.
    pub fn enter(self: *Miss, next: Stage) void {
        const previous = self.stage;
        if (!Stage.allowsTransition(previous, next)) {
            std.debug.panic("invalid transition of a miss from {t} to {t}", .{ previous, next });
        }
        assert(!self.isInThreadPool());
        self.stage = next;
        switch (previous) {
            .verifying, .invalidating => |wait| wait.is_active = false,
            .filling => |fill| {
                tracing.endStore(self.trace, !fill.is_discarded);
                fill.deinit();
            },
            .waiting => |wait| {
                // A promotion has already turned the waiter into a holder.
                if (self.cache.lock != wait.lock) wait.lock.leave();
                self.dequeue();
                self.cancelTimer();
            },
            else => {},
        }
        if (next == .finished) self.releaseAll();
        assert(Stage.allowsResources(next, self.resources()));
    }

    fn resources(self: *const Miss) Stage.Resources {
        return .{
            .fetch = self.fetch != null,
            .origin_slot = self.admission.slot != null,
            .cache_lock = self.cache.lock != null,
            .stale_pin = self.cache.stale != null,
            .transfer = self.slices.transfer != null,
        };
    }

    /// Release all locks, pins and slots, and abort the fetch and the fill. Idempotent.
    pub fn finish(self: *Miss) void {
        self.enter(.finished);
    }

    fn releaseAll(self: *Miss) void {
        self.dequeue();
        self.cancelTimer();
        _ = self.takeQuery();
        staleness_budget.finish(&self.staleness, .{
            .input = &self.input,
            .cache = &self.cache,
            .fetch = self.fetch,
            .is_from_peer = self.peer.source != null,
            .is_check = self.background.isCheck(),
            .is_refused = self.background.is_refused,
        });
        self.background.finish(&self.input, &self.cache, self.fetch);
        self.slices.reset();
        self.releaseLock(.cancelled);
        self.endFetch();
        client_limit.leave(&self.client_shares, &self.input);
        self.image.reset(self.loop());
        self.body.deinit();
        self.upload.deinit();
        if (self.origin.attempts) |*attempts| attempts.cancel();
        self.cache.end(self.loop());
    }

    /// Suspend the miss while `run` is called in the thread pool. `done` must then call
    /// `leaveThreadPool`.
    pub fn submit(self: *Miss, run: *const fn (*Job) void, done: *const fn (*Job) void) void {
        assert(!self.isInThreadPool());
        self.job = .{ .run = run, .done = done };
        self.enqueue(&self.misses.writing);
        self.misses.updateOldestWrite();
        self.loop().submit(&self.job);
    }

    pub fn ofJob(job: *Job) *Miss {
        return @alignCast(@fieldParentPtr("job", job));
    }

    pub fn leaveThreadPool(self: *Miss) void {
        assert(self.isInThreadPool());
        self.dequeue();
        self.misses.updateOldestWrite();
    }

    /// Whether a job in the thread pool uses the miss. Nothing may change it until the job ends.
    pub fn isInThreadPool(self: *const Miss) bool {
        return self.queue == &self.misses.writing;
    }

    /// Finish after a complete object has been sent, unless it was a manifest whose slices follow.
    pub fn finishUnlessSliced(self: *Miss) void {
        if (self.stage != .slicing) self.finish();
    }

    /// Whether other requests may be reading what this miss writes, so that it outlives its client.
    pub fn isStoring(self: *const Miss) bool {
        return self.stage == .filling or self.stage == .slicing;
    }

    /// Whether other requests wait for this miss, or are reading what it writes.
    pub fn servesOthers(self: *const Miss) bool {
        if (self.cache.hasWaiters()) return true;
        return switch (self.stage) {
            .filling => |fill| fill.hasReaders(),
            else => (self.slices.transfer orelse return false).hasReaders(),
        };
    }

    /// Return the socket of the fetch or of the tunnel, if there is one.
    pub fn originSocket(self: *const Miss) ?i32 {
        if (self.fetch) |fetch| return (fetch.connection orelse return null).transport.fd;
        return ((self.client() orelse return null).tunnel orelse return null).origin_fd;
    }

    /// Return the response that is arriving, if there is a fetch.
    pub fn upstream(self: *Miss) ?Upstream {
        const peer_check = if (self.peer.source != null) &self.peer.progress.check else null;
        return .{ .fetch = self.fetch orelse return null, .peer_check = peer_check };
    }

    /// Pass the bytes that have arrived through `body`, and queue for compression if needed.
    pub fn readBody(self: *Miss) void {
        if (self.body.read(&self.input, self.upstream().?)) self.enqueue(&self.misses.compressing);
    }

    /// Destroy the fetch and release its slot at the origin.
    pub fn endFetch(self: *Miss) void {
        peers_request.endAttempt(&self.peer, &self.input, self.fetch);
        tracing.endAttempt(self.trace, self.fetch);
        if (self.fetch) |fetch| fetch.destroy();
        self.fetch = null;
        self.releaseOriginSlot();
    }

    pub fn releaseOriginSlot(self: *Miss) void {
        self.admission.release(&self.input);
    }

    pub fn releaseLock(self: *Miss, result: cache_lock.Result) void {
        self.cache.releaseLock(self.loop(), result);
    }

    /// Run the current phase again after this time. Replaces the previous timer.
    pub fn setTimer(self: *Miss, after_ms: u64) void {
        self.cancelTimer();
        self.deadline_ms = self.loop().now_ms +| after_ms;
        var entry = self.misses.timers.getEntryFor(
            @as(u128, self.deadline_ms.?) << 64 | self.input.id,
        );
        entry.set(&self.timer);
    }

    pub fn cancelTimer(self: *Miss) void {
        if (self.deadline_ms == null) return;
        self.deadline_ms = null;
        var entry = self.misses.timers.getEntryForExisting(&self.timer);
        entry.set(null);
    }

    /// Send a query to Python and suspend the miss. `on_reply` runs in a later step, unless the
    /// miss finishes first. The query uses the miss's timer.
    pub fn sendQuery(
        self: *Miss,
        topic: []const u8,
        payload: []const u8,
        timeout_ms: u64,
        on_reply: OnReply,
    ) error{OutOfMemory}!void {
        _ = self.takeQuery();
        const id = self.input.context.nextId();
        const is_sent = control_plane.isResponsive(&self.input) and
            control_plane.send(&self.input, topic, id, &.{payload});
        try self.awaitReply(id, if (is_sent) timeout_ms else 0, on_reply);
    }

    /// Suspend the miss until the reply to a query from `control_plane.send`. After a timeout,
    /// `on_reply` may call this again.
    pub fn awaitReply(
        self: *Miss,
        query_id: u64,
        timeout_ms: u64,
        on_reply: OnReply,
    ) error{OutOfMemory}!void {
        try self.misses.queries.put(self.loop().memory.allocator(), query_id, self);
        self.memory.account.charge(estimatePythonBytes(&self.input));
        if (!self.input.is_background and !self.counted.query) {
            abi_types.bump(&self.loop().stats.slow_path, 1);
        }
        self.counted.query = true;
        self.query = .{ .id = query_id, .on_reply = on_reply };
        self.setTimer(timeout_ms);
    }

    /// Stop waiting for the pending query, if there is one. A later reply is ignored.
    pub fn takeQuery(self: *Miss) ?Query {
        const pending = self.query orelse return null;
        _ = self.misses.queries.swapRemove(pending.id);
        self.memory.account.refund(estimatePythonBytes(&self.input));
        self.query = null;
        self.cancelTimer();
        return pending;
    }

    pub fn enqueue(self: *Miss, queue: *List) void {
        if (self.queue == queue) return;
        self.dequeue();
        self.queue = queue;
        self.queued_ms = self.loop().now_ms;
        queue.append(&self.in_queue);
    }

    pub fn dequeue(self: *Miss) void {
        if (self.queue) |queue| queue.remove(&self.in_queue);
        self.queue = null;
    }

    /// Return the first miss in one of the queues of `Misses`.
    pub fn firstIn(queue: *const List) ?*Miss {
        return @alignCast(@fieldParentPtr("in_queue", queue.first orelse return null));
    }

    pub fn loop(self: *const Miss) *LoopContext {
        return &self.input.context.worker.loop;
    }

    pub fn client(self: *const Miss) ?*Exchange {
        return self.downstream.client();
    }

    pub fn hasClient(self: *const Miss) bool {
        return self.client() != null;
    }

    pub fn command(self: *const Miss, kind: CommandKind, bytes: []const u8) Error!*Command {
        return self.downstream.command(kind, bytes);
    }

    /// Abort the response, so that the client does not mistake a partial body for a complete one.
    pub fn abortResponse(self: *Miss) void {
        const exchange = self.client() orelse return;
        self.leaveClientLimitIfFetched();
        if (exchange.isOpen()) teardown.close(self.input.context.worker, exchange.link);
    }

    /// Execute a response command, or discard it if there is no client.
    pub fn execute(self: *Miss, made: *Command) void {
        self.leaveClientLimitIfFetched();
        self.downstream.execute(made);
    }

    /// Stop counting the request toward its client's limit, if the origin has sent everything. Call
    /// this before sending to the client. Once the client has the whole response, its next request
    /// may reach another thread before this miss has finished, and would be rejected.
    fn leaveClientLimitIfFetched(self: *Miss) void {
        if ((self.fetch orelse return).phase != .done or self.slices.transfer != null) return;
        client_limit.leave(&self.client_shares, &self.input);
    }
};

/// Estimate the memory that a pending query takes in Python, for the buffer budget. Python keeps a
/// copy of the request, and a few objects, until it replies.
fn estimatePythonBytes(input: *const Input) u64 {
    return input.event.event.data_length + (4 << 10);
}
