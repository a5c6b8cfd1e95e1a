//! State of one request that needs an origin, and the per-thread context. phases.zig has the steps.
//!
//! A miss consumes the same events and issues the same commands as Python does, so the client side
//! treats its response like any other.
//!
//! A miss may have no client: a background revalidation never has one, and a cache fill continues
//! after its client has left.

const std = @import("std");
const anonymous_mappings = @import("../anonymous_mappings.zig");
const cache_lock = @import("../shared/cache_lock.zig");
const request_events = @import("../proxy/request_events.zig");
const response_commands = @import("../downstream/response_commands.zig");
const background = @import("background.zig");
const fetch_admission = @import("admission.zig");
const client_limit = @import("client_limit.zig");
const control_plane = @import("control_plane.zig");
const report = @import("report.zig");
const storing_image = @import("storing/image.zig");
const collapsing = @import("collapsing.zig");
const staleness_budget = @import("learning/staleness_budget.zig");
const slices_module = @import("slices/slices.zig");
const tracing = @import("tracing.zig");
const peers_request = @import("peers/request.zig");
const teardown = @import("../downstream/teardown.zig");
const memory_account = @import("../memory_account.zig");
const forward_auth = @import("drivers/forward_auth.zig");
const peer_client = @import("drivers/peer_client.zig");
const CacheUse = @import("state/cache_use.zig").CacheUse;
const Input = @import("state/input.zig").Input;
const MemoryOwner = @import("../net/memory_owner.zig").MemoryOwner;
const OriginRequest = @import("origin_request.zig").OriginRequest;
const BodyFilter = @import("body_filter.zig").BodyFilter;
const Command = @import("../shared/python_command.zig").Command;
const CommandKind = @import("../shared/python_command.zig").Kind;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Fetches = @import("../upstream/fetch.zig").Fetches;
const Lease = @import("long_lived.zig").Lease;
const List = std.DoublyLinkedList;
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;
const Part = @import("../http/caching/reply.zig").Part;
const ReportBatch = @import("learning/report_batch.zig").ReportBatch;
const Scratch = @import("../http/scratch.zig").Scratch;
const Stage = @import("state/stage.zig").Stage;
const Upload = @import("upload.zig").Upload;
const Worker = @import("../downstream/thread_state.zig").Worker;

const assert = std.debug.assert;

/// A step fails only if it runs out of working memory or heap; see `failure.abort`.
pub const Error = error{OutOfMemory};

/// Working memory for one step. A typical request needs about 10 KiB, and untouched pages cost
/// nothing. A response with thousands of tags needs about 1 MiB.
pub const scratch_bytes = 4 << 20;

/// Timers, ordered by deadline in milliseconds (high half) and miss ID (low half).
const Timers = std.Treap(u128, std.math.order);

pub const Context = struct {
    worker: *Worker,
    fetches: *Fetches,
    /// Nonce of the newest Vary marker.
    nonce: u64,
    all: List = .{},
    last_id: u56 = 0,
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
    has_warned_of_proxy: bool = false,
    samplers: report.Samplers = .{},
    report_batch: ReportBatch = .{},
    scratch_buffer: anonymous_mappings.Region,

    /// Return a new ID. As in a request ID, its top byte is the number of the thread.
    pub fn nextId(self: *Context) u64 {
        self.last_id += 1;
        return @as(u64, self.worker.loop.number) << 56 | self.last_id;
    }

    /// Return the miss whose timer expires first.
    pub fn nextTimer(self: *const Context) ?*Miss {
        return @alignCast(@fieldParentPtr("timer", self.timers.getMin() orelse return null));
    }

    /// Return empty working memory. Earlier results in it become invalid.
    pub fn scratch(self: *Context) Scratch {
        return .init(self.scratch_buffer);
    }
};

pub const Miss = struct {
    input: Input,
    /// Counts toward the client's connection while there is one.
    memory: MemoryOwner = .{},
    /// Whether the buffer budget has ended the miss. It finishes once it has left the thread pool.
    is_cancelled: bool = false,
    /// Only `enter` changes the stage.
    stage: Stage = .{ .routing = .{} },
    in_all: List.Node = .{},
    /// One of the context's queues, and when the miss entered it.
    queue: ?*List = null,
    in_queue: List.Node = .{},
    queued_ms: u64 = 0,
    timer: Timers.Node = undefined,
    deadline_ms: ?u64 = null,
    query: ?control_plane.Query = null,

    /// The client's exchange, until its CLOSED event has been consumed.
    exchange: ?*Exchange,
    request_id: u64,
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
    authorization: forward_auth.State = .{},
    upload: Upload = .{},
    collapsing: collapsing.State = .{},
    admission: fetch_admission.Admission = .{},
    background: background.State = .{},
    staleness: staleness_budget.State = .{},
    image: storing_image.Image = .{},
    peer: peers_request.State = .{},
    slices: slices_module.State = .{},
    trace: ?*tracing.Trace = null,

    pub fn create(context: *Context, event: *request_events.Blob) ?*Miss {
        const thread_memory = &context.worker.loop.memory;
        const self = thread_memory.allocator().create(Miss) catch return null;
        self.* = .{
            .memory = .{ .account = .{ .parent = thread_memory } },
            .input = .{
                .context = context,
                .id = context.nextId(),
                .arena = .init(self.allocator()),
                .event = event,
                .snapshot = event.snapshot.?,
                .is_background = event.exchange == null,
            },
            .exchange = event.exchange,
            .request_id = event.event.request,
        };
        self.memory.account.adopt(self);
        event.moveTo(&self.memory.account);
        if (event.exchange) |exchange| exchange.miss = self;
        peer_client.init(self);
        context.all.append(&self.in_all);
        return self;
    }

    /// Free the miss if it has finished and no event can refer to it any more.
    pub fn destroyIfDone(self: *Miss) void {
        if (self.stage != .finished or self.exchange != null) return;
        if (self.input.is_background) _ = self.loop().shared.background_count.fetchSub(1, .seq_cst);
        if (self.collapsing.is_orphaned) {
            _ = self.loop().shared.background_count.fetchSub(1, .seq_cst);
        }
        assert(Stage.allowsResources(.finished, self.resources()));
        assert(self.queue == null and self.deadline_ms == null and self.query == null);
        assert(!self.cache.is_used and self.client_shares.len == 0 and self.slices.lock == null);
        tracing.end(self);
        self.input.context.all.remove(&self.in_all);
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
            .verifying => |task| task.miss = null,
            .invalidating => |flush| flush.miss = null,
            .filling => |fill| fill.deinit(),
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
        _ = control_plane.takeQuery(self);
        staleness_budget.finish(self);
        background.finish(self);
        self.slices.reset();
        self.releaseLock(.cancelled);
        self.endFetch();
        client_limit.leave(self);
        self.image.reset(self.loop());
        self.body.deinit();
        self.upload.deinit();
        if (self.origin.attempts) |*attempts| attempts.cancel();
        self.cache.end(self.loop());
    }

    /// Whether a job in the thread pool uses the miss. Nothing may change it until the job ends.
    pub fn isInThreadPool(self: *const Miss) bool {
        return self.queue == &self.input.context.writing;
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

    /// Destroy the fetch and release its slot at the origin.
    pub fn endFetch(self: *Miss) void {
        peers_request.endAttempt(&self.peer, &self.input, self.fetch);
        tracing.endAttempt(self);
        if (self.fetch) |fetch| fetch.destroy();
        self.fetch = null;
        self.releaseOriginSlot();
    }

    pub fn releaseOriginSlot(self: *Miss) void {
        fetch_admission.release(self);
    }

    pub fn releaseLock(self: *Miss, result: cache_lock.Result) void {
        self.cache.releaseLock(self.loop(), result);
    }

    /// Run the current phase again after this time. Replaces the previous timer.
    pub fn setTimer(self: *Miss, after_ms: u64) void {
        self.cancelTimer();
        self.deadline_ms = self.loop().now_ms +| after_ms;
        var entry = self.input.context.timers.getEntryFor(
            @as(u128, self.deadline_ms.?) << 64 | self.input.id,
        );
        entry.set(&self.timer);
    }

    pub fn cancelTimer(self: *Miss) void {
        if (self.deadline_ms == null) return;
        self.deadline_ms = null;
        var entry = self.input.context.timers.getEntryForExisting(&self.timer);
        entry.set(null);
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

    /// Return the first miss in one of the context's queues.
    pub fn firstIn(queue: *const List) ?*Miss {
        return @alignCast(@fieldParentPtr("in_queue", queue.first orelse return null));
    }

    pub fn loop(self: *const Miss) *LoopContext {
        return &self.input.context.worker.loop;
    }

    /// Return the exchange of the client that is waiting for the response or receiving it.
    pub fn client(self: *const Miss) ?*Exchange {
        const exchange = self.exchange orelse return null;
        return if (exchange.request == self.request_id) exchange else null;
    }

    pub fn hasClient(self: *const Miss) bool {
        return self.client() != null;
    }

    pub fn command(
        self: *const Miss,
        kind: CommandKind,
        bytes: []const u8,
    ) error{OutOfMemory}!*Command {
        return Command.create(.of(self), kind, self.request_id, bytes) orelse error.OutOfMemory;
    }

    /// Create a write that refers to a page of the site's configuration.
    pub fn pageCommand(self: *const Miss, page: []const u8) error{OutOfMemory}!*Command {
        const table = self.input.snapshot.table;
        return Command.createPage(.of(self), self.request_id, table, page) orelse error.OutOfMemory;
    }

    /// Abort the response, so that the client does not mistake a partial body for a complete one.
    pub fn abortResponse(self: *Miss) void {
        const exchange = self.client() orelse return;
        client_limit.leaveIfFetched(self);
        if (exchange.isOpen()) teardown.close(self.input.context.worker, exchange.link);
    }

    /// Execute a response command, or discard it if there is no client.
    pub fn execute(self: *Miss, made: *Command) void {
        client_limit.leaveIfFetched(self);
        if (self.exchange == null) {
            return response_commands.discard(self.input.context.worker, made);
        }
        response_commands.execute(self.input.context.worker, made);
    }
};
