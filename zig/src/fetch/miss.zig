//! The state of one request that the cache could not serve at once (a `Miss`), and one thread's set
//! of them. phases.zig has the steps through which a miss goes.
//!
//! A miss receives events from the client's connection, and writes its response with commands.
//! Python uses the same events and commands, so the connection treats both kinds of response alike.
//!
//! A miss may have no client: a background revalidation never has one, and a cache fill continues
//! after its client has left.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const cache_lock = @import("../shared/cache_lock.zig");
const client_limit = @import("client_limit.zig");
const python = @import("messages/python.zig");
const memory_account = @import("../memory_account.zig");
const peers_request = @import("peers/request.zig");
const request_events = @import("../proxy/request_events.zig");
const slices_module = @import("slices/slices.zig");
const revalidations = @import("learning/revalidations.zig");
const storing_image = @import("storing/image.zig");
const teardown = @import("../downstream/teardown.zig");
const tracing = @import("tracing.zig");
const topics = @import("messages/topics.zig");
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
const BodyTransfer = @import("forwarding/request_body.zig").BodyTransfer;
const Upstream = @import("forwarding/body_filter.zig").Upstream;

const assert = std.debug.assert;

/// A thread's timers, at most one per miss. The key has the deadline in milliseconds in its high 64
/// bits and the ID of the miss in its low ones, so keys are unique and sorted by deadline.
const Timers = std.Treap(u128, std.math.order);

/// All cache misses that one engine thread is handling, and the queues in which they wait.
pub const Misses = struct {
    context: Context,
    all: List = .{},
    timers: Timers = .{},
    /// The misses that wait for a reply from Python, by the ID of their query.
    queries: std.AutoArrayHashMapUnmanaged(u64, *Miss) = .empty,
    /// Misses that wait for another request's fetch, oldest first.
    waiting: List = .{},
    /// The value of `CacheLocks.wake_count`, which rises when a cache lock with waiters is
    /// released, at the last scan of `waiting`. While it stays the same, no scan is needed.
    seen_wake_count: u64 = 0,
    /// The misses that have response bytes to compress. They take turns, so that one large body
    /// does not delay the others.
    compressing: List = .{},
    /// The misses whose disk work, such as a cache write, is running in the thread pool, oldest
    /// first.
    writing: List = .{},
    /// The misses that hold or await the lock for fetching one slice of a large file, and the value
    /// of `SliceLocks.wake_count` at the last scan of them. While that stays the same, no scan is
    /// needed.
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

/// The callback that continues a miss after its query to Python. `reply` is null if Python has not
/// replied in time, and is valid only during the call.
pub const OnReply = *const fn (miss: *Miss, scratch: *Scratch, reply: ?[]const u8) Error!void;

/// A query to Python whose reply a suspended miss is waiting for.
pub const Query = struct {
    id: u64,
    on_reply: OnReply,
    /// Whether the origin or the client had new data while the miss was waiting for Python. If so,
    /// the miss must run again after the reply to process that data.
    has_deferred_work: bool = false,
};

pub const Miss = struct {
    misses: *Misses,
    input: Input,
    /// Accounts for the memory that this miss allocates. While there is a client, that memory also
    /// counts toward the client's connection.
    memory: MemoryOwner = .{},
    /// Whether the node has cancelled this miss because buffers use too much memory. If a job in
    /// the thread pool is still using the miss, it finishes after that job.
    is_cancelled: bool = false,
    /// The current state in the miss's state machine. Change it only through `enter`, which checks
    /// the transition.
    stage: Stage = .{ .routing = .{} },
    in_all: List.Node = .{},
    /// The queue of `Misses` in which this miss waits, if any. The next two fields are its list
    /// node there, and the time at which it entered.
    queue: ?*List = null,
    in_queue: List.Node = .{},
    queued_ms: u64 = 0,
    timer: Timers.Node = undefined,
    deadline_ms: ?u64 = null,
    query: ?Query = null,
    /// The disk work that this miss has submitted to the thread pool. It is valid only while
    /// `isInThreadPool` is true.
    job: Job = undefined,

    downstream: Downstream,
    /// The parts of a multipart/byteranges response, if the client has requested several ranges.
    /// Otherwise it is empty.
    multipart: []const Part = &.{},
    /// If the response is a tunnel, such as a WebSocket, or a live stream: its place in the limit
    /// on such long-lived responses.
    lease: ?*Lease = null,
    client_shares: client_limit.Shares = &.{},
    /// Whether this request has already been counted in the metrics for fetched responses and for
    /// queries to Python. Each counts a request once, even if it needs several fetches or queries.
    counted: struct { response: bool = false, query: bool = false } = .{},

    cache: CacheUse = .{},
    origin: OriginRequest = .{},
    /// The request in flight to an origin or a peer, or null. `Stage.allowsResources` defines in
    /// which stages it must exist.
    fetch: ?*Fetch = null,
    body: BodyFilter = .{},

    // The state of the features that span several stages.
    authorization: Authorization = .{},
    request_body: BodyTransfer = .{},
    collapsing: Collapsing = .{},
    admission: Admission = .{},
    background: Background = .{},
    reduction: Reduction = .{},
    staleness: revalidations.State = .{},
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
        self.input.is_published = self.input.from_peer.is_published;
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

    /// Move the miss to another stage of its state machine, and release what only the previous
    /// stage needed. Panics if the transition is not allowed, or if the miss then holds the wrong
    /// resources.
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
                // A waiter that was allowed to fetch too now holds the lock, and must not leave it.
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

    /// End the miss: abort its origin request and its cache write, and release its locks, its
    /// cached objects and its origin connection. `destroyIfDone` frees it later. Further calls do
    /// nothing.
    pub fn finish(self: *Miss) void {
        self.enter(.finished);
    }

    fn releaseAll(self: *Miss) void {
        self.dequeue();
        self.cancelTimer();
        _ = self.takeQuery();
        revalidations.finish(&self.staleness, .{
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
        self.request_body.deinit();
        if (self.origin.attempts) |*attempts| attempts.cancel();
        self.cache.end(self.loop());
    }

    /// Suspend the miss while `run` does blocking work, such as a disk write, in the thread pool.
    /// `done` is called afterward on the miss's own thread, and must call `leaveThreadPool`.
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

    /// Finish the miss after its cached response has been handed to the client. A large file that
    /// is cached in slices is the exception, because the miss must still send and fetch those
    /// slices.
    pub fn finishUnlessSliced(self: *Miss) void {
        if (self.stage != .slicing) self.finish();
    }

    /// Whether the miss is writing a response or the slices of a file to the cache. Other requests
    /// may be reading those, so the miss continues even if its own client leaves.
    pub fn isStoring(self: *const Miss) bool {
        return self.stage == .filling or self.stage == .slicing;
    }

    /// Whether other requests depend on this miss: they wait for its fetch, or are reading the
    /// response that it writes to the cache.
    pub fn servesOthers(self: *const Miss) bool {
        if (self.cache.hasWaiters()) return true;
        return switch (self.stage) {
            .filling => |fill| fill.hasReaders(),
            else => (self.slices.transfer orelse return false).hasReaders(),
        };
    }

    /// Return the file descriptor of the upstream connection that this miss fetches from or tunnels
    /// to, or null if it has none.
    pub fn originSocket(self: *const Miss) ?i32 {
        if (self.fetch) |fetch| return (fetch.connection orelse return null).transport.fd;
        return ((self.client() orelse return null).tunnel orelse return null).origin_fd;
    }

    /// Return the response that is arriving from an origin or a peer, in the form in which the body
    /// filter reads it. Returns null if no request is in flight.
    pub fn upstream(self: *Miss) ?Upstream {
        const peer_check = if (self.peer.source != null) &self.peer.progress.check else null;
        return .{ .fetch = self.fetch orelse return null, .peer_check = peer_check };
    }

    /// Move the response bytes that have arrived from upstream to the output of the body filter,
    /// which may compress them. If some still need compression, queue the miss for its turn at
    /// that.
    pub fn readBody(self: *Miss) void {
        if (self.body.read(&self.input, self.upstream().?)) self.enqueue(&self.misses.compressing);
    }

    /// Destroy the request in flight to an origin or a peer, if any, and stop counting it toward
    /// the origin's connection limit.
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

    /// Schedule the miss to be advanced again in `after_ms` milliseconds. With 0, that happens as
    /// soon as the event loop runs its timers. A miss has one timer, so this replaces any earlier
    /// one.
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

    /// Send a query to Python, and suspend the miss until the reply or the timeout. `on_reply` is
    /// called then, never from within this call, unless the miss finishes first. The timeout
    /// replaces any timer that the miss has set.
    pub fn sendQuery(
        self: *Miss,
        query: topics.Message,
        timeout_ms: u64,
        on_reply: OnReply,
    ) error{OutOfMemory}!void {
        _ = self.takeQuery();
        const id = self.input.context.nextId();
        const is_sent = python.isResponsive(&self.input) and
            python.send(&self.input, id, query);
        try self.awaitReply(id, if (is_sent) timeout_ms else 0, on_reply);
    }

    /// Suspend the miss until Python replies to a query that the caller has already sent with
    /// `python.send`, or until the timeout. After a timeout, `on_reply` may call this again
    /// to keep waiting.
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

    /// Stop waiting for Python's reply, and return the pending query, or null if there is none. A
    /// reply that arrives later is ignored.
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

    /// Return the miss that has waited longest in a queue, such as the one for compression, or null
    /// if the queue is empty.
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

    /// Pass a command, such as "send these headers" or "write these bytes", to the client's
    /// connection. It is discarded if there is no client.
    pub fn execute(self: *Miss, made: *Command) void {
        self.leaveClientLimitIfFetched();
        self.downstream.execute(made);
    }

    /// Stop counting the request toward its client's limit on concurrent requests, if the origin
    /// has sent the whole response. Call this before sending to the client. Once the client has the
    /// whole response, its next request may reach another thread before this miss has finished, and
    /// would be rejected.
    fn leaveClientLimitIfFetched(self: *Miss) void {
        if ((self.fetch orelse return).phase != .done or self.slices.transfer != null) return;
        client_limit.leave(&self.client_shares, &self.input);
    }
};

/// Estimate how many bytes of memory a pending query takes in Python, so that they count toward the
/// node's limit on buffered data. Python keeps a copy of the request, and a few objects, until it
/// replies.
fn estimatePythonBytes(input: *const Input) u64 {
    return input.event.event.data_length + (4 << 10);
}
