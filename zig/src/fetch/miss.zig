//! State of one request that needs an origin, and the per-thread context. phases.zig has the steps.
//!
//! A miss consumes the same events and issues the same commands as Python does, so the client side
//! treats its response like any other.
//!
//! A miss may have no client: a background revalidation never has one, and a cache fill continues
//! after its client has left.

const std = @import("std");
const anonymous_mappings = @import("../anonymous_mappings.zig");
const request_events = @import("../proxy/request_events.zig");
const response_commands = @import("../downstream/response_commands.zig");
const origin_set = @import("../upstream/origin_set.zig");
const background = @import("background.zig");
const fetch_admission = @import("admission.zig");
const client_limit = @import("client_limit.zig");
const control_plane = @import("control_plane.zig");
const report = @import("report.zig");
const storing_image = @import("storing/image.zig");
const collapsing = @import("collapsing.zig");
const staleness_budget = @import("learning/staleness_budget.zig");
const slices_module = @import("slices/slices.zig");
const routing = @import("routing.zig");
const tracing = @import("tracing.zig");
const peers_request = @import("peers/request.zig");
const peers_serving = @import("peers/serving.zig");
const PeerState = @import("../proxy/peer_requests.zig").State;
const BodyFilter = @import("body_filter.zig").BodyFilter;
const CacheFill = @import("storing/cache_fill.zig").CacheFill;
const CacheRequest = @import("../rules/origin/request_rules.zig").CacheRequest;
const Command = @import("../shared/python_command.zig").Command;
const CommandKind = @import("../shared/python_command.zig").Kind;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Fetches = @import("../upstream/fetch.zig").Fetches;
const Forward = @import("../http/caching/request_plan.zig").Forward;
const Lease = @import("long_lived.zig").Lease;
const Invalidation = @import("storing/invalidation.zig").State;
const List = std.DoublyLinkedList;
const LockKey = @import("../shared/cache_lock.zig").Key;
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;
const Object = @import("../arena/object_layout.zig").Object;
const Part = @import("../http/caching/reply.zig").Part;
const Scratch = @import("../http/scratch.zig").Scratch;
const Verification = @import("storing/verification.zig").Verification;
const Upload = @import("upload.zig").Upload;
const Worker = @import("../downstream/thread_state.zig").Worker;

const allocator = std.heap.c_allocator;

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

pub const Stage = enum {
    /// Buffering the request body, or waiting for another request's fetch.
    preparing,
    /// Waiting for a peer's response.
    peering,
    /// Waiting for the response headers.
    fetching,
    /// Waiting briefly for the rest of a small cacheable body.
    buffering,
    /// Writing the response to the cache.
    filling,
    /// Streaming a response that is not stored.
    passing,
    /// Counting toward the limits while downstream/tunnel.zig relays a WebSocket connection.
    tunneling,
    /// Sending a sliced file. Each request for missing slices returns to `fetching`.
    slicing,
    finished,
};

pub const Miss = struct {
    context: *Context,
    id: u64,
    /// Memory that lives as long as the miss.
    arena: std.heap.ArenaAllocator = .init(allocator),
    stage: Stage = .preparing,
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
    is_background: bool,
    /// The request event.
    event: *request_events.Blob,
    /// Both point into `event`.
    snapshot: *request_events.Snapshot,
    request: CacheRequest = undefined,
    upload: Upload = .{},
    /// The slot of a WebSocket connection or a live stream.
    lease: ?*Lease = null,
    /// What the metrics already include for this request.
    counted: struct { response: bool = false, query: bool = false } = .{},
    routing: routing.State = .{},
    trace: ?*tracing.Trace = null,
    background: background.State = .{},
    staleness: staleness_budget.State = .{},

    forward: Forward = .@"uri-miss",
    /// The reason code for going to the origin.
    reason: []const u8 = "",
    /// Whether the response may be cached. If so, the miss counts among the fetches of its URL.
    uses_cache: bool = false,
    /// Sequence number of the newest purge before the cache lookup.
    purge_sequence: u64 = 0,
    /// The same for the purges that the slab enforced by then. Later ones may match `stale`.
    enforced_purge_sequence: u64 = 0,
    /// Whether a cacheable response to this HEAD starts a background GET.
    wants_fill: bool = false,
    verification: Verification = .none,
    lock_key: LockKey = undefined,
    may_collapse: bool = false,
    has_lock: bool = false,
    wait_count: u8 = 0,
    collapsing: collapsing.State = .{},
    /// The pinned response that is being revalidated or replaced.
    stale: ?*Object = null,
    /// Whether the origin request has the validators of `stale`.
    is_conditional: bool = false,
    /// The layout of the response body, if the client gets several ranges.
    multipart: []const Part = &.{},

    /// The origin request without its Host header, which depends on the origin.
    origin_request: struct {
        method: []const u8,
        line: []const u8,
        headers: []const u8,
        authenticates_connection: bool = false,
    } = undefined,
    attempts: ?origin_set.Attempts = null,
    member: *const origin_set.Member = undefined,
    admission: fetch_admission.Admission = .{},
    image: storing_image.Image = .{},
    client_shares: client_limit.Shares = &.{},
    /// The requests that this miss sends to peers, and the request of a peer that it serves.
    peer: peers_request.State = .{},
    from_peer: PeerState = .{},
    fetch: ?*Fetch = null,
    body: BodyFilter = .{},
    fill: ?*CacheFill = null,
    slices: slices_module.State = .{},
    /// The reason code if a cacheable response could not be stored, and the number of failed
    /// attempts.
    store_refusal: ?[]const u8 = null,
    store_attempts: u8 = 0,
    invalidation: Invalidation = .{},

    pub fn create(context: *Context, event: *request_events.Blob) ?*Miss {
        const self = allocator.create(Miss) catch return null;
        self.* = .{
            .context = context,
            .id = context.nextId(),
            .exchange = event.exchange,
            .request_id = event.event.request,
            .is_background = event.exchange == null,
            .event = event,
            .snapshot = event.snapshot.?,
        };
        if (event.exchange) |exchange| exchange.miss = self;
        peers_serving.init(self);
        context.all.append(&self.in_all);
        return self;
    }

    /// Free the miss if it has finished and no event can refer to it any more.
    pub fn destroyIfDone(self: *Miss) void {
        if (self.stage != .finished or self.exchange != null) return;
        if (self.is_background) _ = self.loop().shared.background_count.fetchSub(1, .seq_cst);
        if (self.collapsing.is_orphaned) {
            _ = self.loop().shared.background_count.fetchSub(1, .seq_cst);
        }
        tracing.end(self);
        self.context.all.remove(&self.in_all);
        self.event.destroy();
        if (self.lease) |lease| lease.release();
        self.arena.deinit();
        allocator.destroy(self);
    }

    /// Release all locks, pins and slots, and abort the fetch and the fill. Idempotent.
    pub fn finish(self: *Miss) void {
        self.stage = .finished;
        self.dequeue();
        self.cancelTimer();
        _ = control_plane.takeQuery(self);
        staleness_budget.finish(self);
        background.finish(self);
        self.endFill();
        self.slices.reset();
        self.invalidation.detach();
        self.releaseLock(.cancelled);
        collapsing.stopWaiting(self);
        self.endFetch();
        client_limit.leave(self);
        storing_image.release(self);
        self.body.deinit();
        self.upload.deinit();
        self.verification.cancel();
        if (self.attempts) |*attempts| attempts.cancel();
        self.stopUsingCache();
    }

    /// Finish after a complete object has been sent, unless it was a manifest whose slices follow.
    pub fn finishUnlessSliced(self: *Miss) void {
        if (self.stage == .slicing) self.endFill() else self.finish();
    }

    /// Whether other requests may be reading what this miss writes, so that it outlives its client.
    pub fn isStoring(self: *const Miss) bool {
        return self.stage == .filling or self.stage == .slicing;
    }

    /// Record that this miss will neither read nor write the cache any more.
    pub fn stopUsingCache(self: *Miss) void {
        if (self.stale) |object| self.loop().slab.unpin(object);
        self.stale = null;
        if (self.uses_cache) self.loop().shared.cache_locks.endFetch(self.lock_key);
        self.uses_cache = false;
    }

    pub fn endFill(self: *Miss) void {
        tracing.endStore(self, true);
        if (self.fill) |fill| fill.deinit();
        self.fill = null;
    }

    /// Destroy the fetch and release its slot at the origin.
    pub fn endFetch(self: *Miss) void {
        peers_request.endFetch(self);
        tracing.endAttempt(self);
        if (self.fetch) |fetch| fetch.destroy();
        self.fetch = null;
        self.releaseOriginSlot();
    }

    pub fn releaseOriginSlot(self: *Miss) void {
        fetch_admission.release(self);
    }

    pub const releaseLock = collapsing.release;

    /// Run the current phase again after this time. Replaces the previous timer.
    pub fn setTimer(self: *Miss, after_ms: u64) void {
        self.cancelTimer();
        self.deadline_ms = self.loop().now_ms +| after_ms;
        var entry = self.context.timers.getEntryFor(@as(u128, self.deadline_ms.?) << 64 | self.id);
        entry.set(&self.timer);
    }

    pub fn cancelTimer(self: *Miss) void {
        if (self.deadline_ms == null) return;
        self.deadline_ms = null;
        var entry = self.context.timers.getEntryForExisting(&self.timer);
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
        return &self.context.worker.loop;
    }

    /// Whether a client is waiting for the response or receiving it.
    pub fn hasClient(self: *const Miss) bool {
        return (self.exchange orelse return false).request == self.request_id;
    }

    /// Whether the client is another node.
    pub fn isForPeer(self: *const Miss) bool {
        return self.from_peer.operation != null;
    }

    pub fn primaryKey(self: *const Miss) []const u8 {
        const event = &self.event.event;
        return event.data.?[event.key_offset..][0..event.key_length];
    }

    /// Return `bytes` in memory that outlives the current step.
    pub fn keep(self: *Miss, bytes: []const u8) error{OutOfMemory}![]const u8 {
        const is_in_scratch =
            @intFromPtr(bytes.ptr) -% @intFromPtr(self.context.scratch_buffer.ptr) < scratch_bytes;
        return if (is_in_scratch) try self.arena.allocator().dupe(u8, bytes) else bytes;
    }

    pub fn keepAll(self: *Miss, texts: []const []const u8) error{OutOfMemory}![]const []const u8 {
        const kept = try self.arena.allocator().alloc([]const u8, texts.len);
        for (texts, kept) |text, *copy| copy.* = try self.keep(text);
        return kept;
    }

    pub fn command(
        self: *const Miss,
        kind: CommandKind,
        bytes: []const u8,
    ) error{OutOfMemory}!*Command {
        return Command.create(kind, self.request_id, bytes) orelse error.OutOfMemory;
    }

    /// Execute a response command, or discard it if there is no client.
    pub fn execute(self: *Miss, made: *Command) void {
        client_limit.leaveIfFetched(self);
        if (self.exchange == null) return response_commands.discard(self.context.worker, made);
        response_commands.execute(self.context.worker, made);
    }

    pub fn notifyPython(self: *const Miss, fetch_event: request_events.FetchEvent) void {
        request_events.pushFetchEvent(self.loop(), fetch_event) catch
            @panic("out of memory queuing an event for Python");
    }
};
