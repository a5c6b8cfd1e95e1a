//! The per-thread scheduler of origin fetches: run queue, timeouts and IDs.

const std = @import("std");
const upstream_fetch = @import("fetch.zig");
const upstream_pool = @import("pool.zig");
const Connection = @import("connection.zig").Connection;
const Fetch = upstream_fetch.Fetch;
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;
const Origin = @import("origin_state.zig").Origin;
const EpollTag = @import("../net/epoll_tag.zig").EpollTag;

const never = upstream_fetch.never;

/// Fetch steps per round of the event loop, which bounds the delay to cache hits.
const steps_max = 16;
/// Steps per millisecond and active fetches that together count as a burst.
const burst_steps = 8;
const burst_fetches = 8;
/// Minimum time between timeout scans, each of which visits every fetch.
const scan_interval_ms_min = 5;

/// All fetches of one thread, with their run queue and connection pool.
pub const Fetches = struct {
    loop: *LoopContext,
    pool: upstream_pool.Pool,
    all: std.DoublyLinkedList = .{},
    count: usize = 0,
    due: std.DoublyLinkedList = .{},
    /// Steps run in the millisecond before `counted_ms`, and in `counted_ms` itself.
    step_counts: [2]u32 = .{ 0, 0 },
    counted_ms: u64 = 0,
    /// Steps that may still run in this round. A listener that does expensive work lowers it.
    steps_left: usize = 0,
    by_id: std.AutoHashMapUnmanaged(u64, *Fetch) = .empty,
    id_count: u48 = 0,
    received_bytes: u64 = 0,
    next_scan_ms: u64 = never,
    next_sweep_ms: u64 = never,
    inbox: [upstream_fetch.window_bytes]u8 = undefined,

    /// Destroy all fetches and idle connections, without calling any listener.
    pub fn closeAll(self: *Fetches) void {
        while (self.all.first) |node| @as(*Fetch, @fieldParentPtr("in_all", node)).destroy();
        self.by_id.clearAndFree(self.loop.memory.allocator());
        _ = self.pool.sweep(null);
    }

    pub fn create(
        self: *Fetches,
        account: *MemoryAccount,
        origin: *Origin,
        listener: *const fn (*Fetch) void,
    ) error{OutOfMemory}!*Fetch {
        const fetch = try account.allocator().create(Fetch);
        fetch.* = .{
            .fetches = self,
            .origin = origin,
            .listener = listener,
            .reading = .{ .memory = account.allocator() },
            .connect_ms = origin.options.connect_ms,
        };
        self.all.append(&fetch.in_all);
        self.count += 1;
        return fetch;
    }

    /// Generate a fetch ID. As in request IDs, the top byte is the thread number. IDs chosen by
    /// Python have bit 48 clear.
    pub fn makeId(self: *Fetches) u64 {
        self.id_count +%= 1;
        return @as(u64, self.pool.number) << 56 | 1 << 48 | self.id_count;
    }

    pub fn enter(self: *Fetches, fetch: *Fetch, name: u64) error{OutOfMemory}!void {
        try self.by_id.put(self.loop.memory.allocator(), name, fetch);
        fetch.name = name;
    }

    pub fn keep(self: *Fetches, connection: *Connection) void {
        self.pool.keep(connection, self.loop.now_ms);
        if (self.next_sweep_ms == never) {
            self.next_sweep_ms = self.loop.now_ms + upstream_pool.sweep_interval_ms;
        }
    }

    /// Record an epoll event and schedule its fetch. The work is deferred so that clients are
    /// served first.
    pub fn recordEvent(self: *Fetches, tag: EpollTag, ready: u32) void {
        const transport = &(self.pool.findUsed(tag, ready) orelse return).transport;
        transport.recordEvent(ready);
        @as(*Fetch, @ptrCast(@alignCast(transport.user.?))).queue();
    }

    pub fn work(self: *Fetches) void {
        const now_ms = self.loop.now_ms;
        if (now_ms != self.counted_ms) {
            const before = if (now_ms == self.counted_ms + 1) self.step_counts[1] else 0;
            self.step_counts = .{ before, 0 };
            self.counted_ms = now_ms;
        }
        self.steps_left = steps_max;
        while (self.steps_left > 0) : (self.steps_left -|= 1) {
            const fetch: *Fetch = @fieldParentPtr("in_due", self.due.popFirst() orelse break);
            fetch.is_due = false;
            self.step_counts[1] += 1;
            fetch.step();
        }
        if (now_ms >= self.next_scan_ms) self.scan(now_ms);
        if (now_ms >= self.next_sweep_ms) {
            self.next_sweep_ms = if (self.pool.sweep(now_ms))
                now_ms + upstream_pool.sweep_interval_ms
            else
                never;
        }
    }

    /// Whether more responses are expected within microseconds and no fetch is runnable now.
    pub fn isBurst(self: *const Fetches) bool {
        return self.due.first == null and
            self.count >= burst_fetches and
            self.step_counts[0] >= burst_steps;
    }

    /// Return how long the thread may sleep before a fetch needs attention, or null for no limit.
    pub fn sleepMs(self: *const Fetches) ?u64 {
        if (self.due.first != null) return 0;
        const next_ms = @min(self.next_scan_ms, self.next_sweep_ms);
        return if (next_ms == never) null else next_ms -| self.loop.now_ms;
    }

    pub fn scheduleScan(self: *Fetches, at_ms: u64) void {
        self.next_scan_ms = @min(
            self.next_scan_ms,
            @max(at_ms, self.loop.now_ms + scan_interval_ms_min),
        );
    }

    /// Fire expired timeouts and alarms. A listener may destroy only its own fetch.
    fn scan(self: *Fetches, now_ms: u64) void {
        self.next_scan_ms = never;
        var next = self.all.first;
        while (next) |node| {
            next = node.next;
            const fetch: *Fetch = @fieldParentPtr("in_all", node);
            const step_ms = @min(fetch.step_ms, fetch.spill_at_ms);
            if (now_ms >= step_ms) fetch.queue() else self.scheduleScan(step_ms);
            const deadline = fetch.deadline();
            const at_ms = @min(deadline.at_ms, fetch.alarm_ms);
            // A fetch that is scheduled for a step may already have data waiting.
            if (now_ms < at_ms or fetch.is_due) {
                self.scheduleScan(at_ms);
                continue;
            }
            if (now_ms >= deadline.at_ms) fetch.expire(deadline.failure);
            self.scheduleScan(fetch.deadline().at_ms);
            fetch.alarm_ms = never;
            fetch.listener(fetch);
        }
    }
};
