//! One node: the real engine and slab, with tasks in place of their threads.

const std = @import("std");
const abi_types = @import("../src/shared/abi_types.zig");
const reclaim = @import("../src/slab/maintenance/reclaim.zig");
const kernel = @import("kernel.zig");
const network = @import("network.zig");
const preemption = @import("preemption.zig");
const world = @import("world.zig");
const Python = @import("python.zig").Python;
const Engine = @import("../src/engine/engine.zig").Engine;
const Miss = @import("../src/fetch/miss.zig").Miss;
const Slab = @import("../src/slab/slab.zig").Slab;
const Thread = @import("../src/engine/event_loop.zig").Thread;
const must = world.must;

/// The timeouts for clients and origins. The pauses of a run without faults add up to less.
pub const timeout_ms = 10_000;
pub const timeout_us = timeout_ms * world.ms;
/// A thread that runs this often in a row without sleeping or moving a byte is in a busy loop.
const idle_iterations_max = 2000;

pub var all: []Node = &.{};

pub fn pick() *Node {
    return &all[world.below(all.len)];
}

pub const Node = struct {
    /// Runs the jobs of the thread pools.
    task: world.Task = .of(Node, runPools),
    /// Starts at 1.
    id: u16,
    engine: *Engine,
    python: Python = undefined,

    pub fn start(self: *Node, id: u16) void {
        var errno: i32 = 0;
        const slab = must(Slab.open(.{
            .arena_bytes = if (world.scenario.faults.is_overloaded) 8 << 20 else 96 << 20,
            .reader_count_max = 8,
            .hash_key = .{ world.generator.next(), world.generator.next() },
        }, &errno));
        const engine = must(Engine.create(slab, &drawOptions(), &errno));
        self.* = .{ .id = id, .engine = engine };
        must(engine.listen("10.0.0.1", self.clientPort(), &.{}));
        engine.state = .running;
        for (engine.threads) |thread| {
            const loop = must(world.allocator.create(EventLoop));
            loop.* = .{ .node = self, .thread = thread };
            kernel.fileOf(thread.worker.epoll).owner = &loop.task;
        }
        self.python.start(engine, id);
    }

    pub fn clientPort(self: *const Node) u16 {
        return 80 + self.id;
    }

    /// Any thread may do this at any time. Doing it early exposes a missing pin.
    fn freeRemovedObjects(self: *Node) void {
        const slab = self.engine.slab;
        slab.lock();
        defer slab.unlock();
        _ = reclaim.reclaim(slab, 8);
    }

    fn runPools(self: *Node) void {
        preemption.is_in_engine = true;
        defer preemption.is_in_engine = false;
        if (!self.runJob()) return;
        self.task.wake();
        if (world.oneIn(20)) self.task.pause(world.below(100 * world.ms));
    }

    /// Run one of the queued pool jobs. Returns false if there is none.
    pub fn runJob(self: *Node) bool {
        var pools = self.engine.shared.threadPools();
        world.generator.random().shuffle(@TypeOf(pools[0]), &pools);
        for (pools) |pool| {
            if (pool.queued.first == null) continue;
            while (world.oneIn(2)) pool.queued.append(pool.queued.popFirst().?);
            world.trace("node {d} runs a pool job", .{self.id});
            world.count("pool jobs", 1);
            pool.mutex.lock();
            defer pool.mutex.unlock();
            return pool.runNext();
        }
        return false;
    }

    /// Check that a node without clients holds nothing for a request.
    pub fn checkIdle(self: *Node) void {
        const shared = &self.engine.shared;
        var stats: abi_types.Stats = undefined;
        self.engine.readStats(&stats);
        self.traceMisses();
        expectNone("client connections", stats.connections_open + shared.connection_count.raw);
        expectNone("request slots", shared.waiting.taken.raw + shared.responding.taken.raw);
        expectNone("tunnel slots", stats.tunnels_open);
        expectNone("spill space", stats.spill_bytes + shared.spill_space.files.taken.raw);
        expectNone("background fetches", shared.background_count.raw);
        expectNone("image bytes", shared.buffer_budget.image_bytes.raw);
        expectNone("bytes of messages", shared.buffer_budget.messages.usedBytes());
        expectNone("client shares", shared.client_counts.counts.count());
        expectNone("fills", shared.active_fills.count.raw + shared.active_fills.charged_bytes.raw);
        for (&shared.cache_locks.buckets) |*bucket| expectNone("cache locks", bucket.locks.len());
        for (&shared.cache_locks.fetch_counts) |count| expectNone("fetch counts", count.raw);
        for (&shared.slice_locks.slots) |slot| {
            expectNone("slice locks", @intFromBool(slot.raw.is_held));
        }
        for (self.engine.threads) |thread| {
            expectNone("misses", thread.misses.all.len());
            expectNone("fetches", thread.fetches.count);
        }
        expectNone("encoders", shared.buffer_budget.encoder_bytes.raw);
        self.python.checkIdle();
    }

    /// Print what the misses wait for, to explain a request that does not end.
    pub fn traceMisses(self: *const Node) void {
        for (self.engine.threads) |thread| {
            var next = thread.misses.all.first;
            while (next) |link| : (next = link.next) {
                const miss: *const Miss = @alignCast(@fieldParentPtr("in_all", link));
                const phase = if (miss.fetch) |fetch| @tagName(fetch.phase) else "absent";
                const details = .{ miss.input.primaryKey(), @tagName(miss.stage), phase };
                world.trace("a miss for {s} is {s}, and its fetch is {s}", details);
            }
        }
    }

    /// Free the node, whose engine has stopped.
    pub fn destroy(self: *Node) void {
        const slab = self.engine.slab;
        var stats: abi_types.Stats = undefined;
        self.engine.readStats(&stats);
        world.count("buffer drops", stats.buffer_drops);
        world.count("client timeouts", stats.timeouts_send + stats.timeouts_body);
        world.count("peer responses", self.engine.shared.cluster.read(.sent_entry));
        self.python.deinit();
        self.engine.destroy();
        slab.close() catch world.fail("leak: an object is pinned or a fill is open", .{});
    }
};

pub fn expectNone(what: []const u8, count: u64) void {
    if (count != 0) world.fail("leak: {s}: {d}", .{ what, count });
}

fn drawOptions() abi_types.Options {
    const scenario = &world.scenario;
    return .{
        .thread_count = scenario.thread_count,
        .connections_max = scenario.pickLimit(4000, 24),
        .requests_in_flight_max = scenario.pickLimit(4000, 24),
        .buffer_bytes_max = scenario.pickLimit(2 << 30, 2 << 20),
        .socket_bytes_max = 2 << 30,
        .request_line_bytes_max = 8192,
        .header_bytes_max = 32_768,
        .field_count_max = 100,
        .header_timeout_ms = timeout_ms,
        .idle_timeout_ms = 2 * timeout_ms,
        .body_timeout_ms = timeout_ms,
        .send_timeout_ms = timeout_ms,
        .client_bytes_per_s_min = scenario.pickLimit(0, 1000),
        .http3 = 1,
        .access_ring_count = 1024,
        .access_text_bytes = 65_536,
        .spill_directory = if (world.oneIn(2)) "." else null,
        .spill_bytes_max = scenario.pickLimit(1 << 30, 4 << 20),
        .spill_body_bytes_max = 4 << 20,
        .spill_files_max = 200,
    };
}

/// Stands in for `Thread.run`.
const EventLoop = struct {
    task: world.Task = .of(EventLoop, step),
    node: *Node,
    thread: *Thread,
    /// When epoll_wait times out.
    deadline_us: u64 = world.never,
    idle_iterations: u32 = 0,

    fn step(self: *EventLoop) void {
        const epoll = kernel.fileOf(self.thread.worker.epoll);
        var buffer: [64]std.os.linux.epoll_event = undefined;
        const events = epoll.takeEvents(&buffer);
        // An iteration without a reason would hide a lost wake-up.
        if (events.len > 0 or world.now_us >= self.deadline_us) self.iterate(events);
        if (epoll.queue.items.len > 0 or world.now_us >= self.deadline_us) return self.task.wake();
        self.idle_iterations = 0;
        self.task.wakeAt(self.deadline_us);
    }

    fn iterate(self: *EventLoop, events: []const std.os.linux.epoll_event) void {
        const number = self.thread.worker.loop.number;
        world.trace("node {d} thread {d} has {d} events", .{ self.node.id, number, events.len });
        const moved_bytes = network.moved_bytes;
        preemption.is_in_engine = true;
        self.thread.iterate(events);
        preemption.is_in_engine = false;

        if (world.oneIn(2)) self.node.freeRemovedObjects();
        expectNone("output for no client", self.thread.worker.loop.out_length);
        self.idle_iterations += 1;
        if (moved_bytes != network.moved_bytes) self.idle_iterations = 0;
        if (self.idle_iterations > idle_iterations_max) world.fail("busy loop", .{});
        const sleep_ms = std.math.cast(u64, self.thread.timeoutMs()) orelse world.never;
        self.deadline_us = world.now_us +| sleep_ms *| world.ms;
        for (self.node.engine.shared.threadPools()) |pool| {
            if (pool.queued.first != null) self.node.task.wake();
        }
    }
};
