//! The event loop of one engine thread.
//!
//! Each iteration calls epoll_wait, reads two clocks, enters the slab's epoch, handles the ready
//! events and leaves the epoch. A cached object needs a pin only if it is used beyond the
//! iteration.
//!
//! The loop never calls the Python C API, takes no locks, and blocks only in epoll_wait and the
//! short sleep described below.

const std = @import("std");
const sys = @import("../sys.zig");
const config_publish = @import("config_publish.zig");
const threads = @import("../threads.zig");
const queue = @import("../shared/queue.zig");
const response_commands = @import("../downstream/response_commands.zig");
const teardown = @import("../downstream/teardown.zig");
const input = @import("../downstream/input.zig");
const output = @import("../downstream/output.zig");
const multiplexed_session = @import("../downstream/multiplexed_session.zig");
const tunnel = @import("../downstream/tunnel.zig");
const background = @import("../fetch/background.zig");
const fetch_phases = @import("../fetch/phases.zig");
const python_fetch = @import("../upstream/python_fetch.zig");
const timeout_scan = @import("timeout_scan.zig");
const protocol_detect = @import("protocol_detect.zig");
const Acceptor = @import("accept.zig").Acceptor;
const BudgetEnforcer = @import("buffer_budget_enforcement.zig").BudgetEnforcer;
const Command = @import("../shared/python_command.zig").Command;
const Endpoint = @import("../http3/endpoint.zig").Endpoint;
const anonymous_mappings = @import("../anonymous_mappings.zig");
const peer_connections = @import("peer_connections.zig");
const miss_scratch_bytes = @import("../fetch/state/context.zig").scratch_bytes;
const peer_client = @import("../fetch/drivers/peer_client.zig");
const stall_meter = @import("../shared/load/stall_meter.zig");
const Engine = @import("engine.zig").Engine;
const Misses = @import("../fetch/miss.zig").Misses;
const Fetches = @import("../upstream/fetch.zig").Fetches;
const PinLimit = @import("slow_reader_pin_limit.zig").PinLimit;
const Session = @import("../http2/session.zig").Session;
const Socket = @import("../downstream/socket.zig").Socket;
const ThreadCache = @import("../memory_account.zig").ThreadCache;
const ThreadMeter = @import("../shared/load/saturation.zig").ThreadMeter;
const Worker = @import("../downstream/thread_state.zig").Worker;
const EpollTag = @import("../net/epoll_tag.zig").EpollTag;
const linux = std.os.linux;

const event_count_max = 256;
/// During a burst of fetches, an iteration with fewer events than this is followed by a short
/// sleep, like interrupt coalescing. Waking for every response costs both ends about 20% more. The
/// actual sleep is about 100 us.
const event_count_few = 8;
const coalescing_sleep = std.c.timespec{ .sec = 0, .nsec = 50 * std.time.ns_per_us };
/// Limits the origin work of an iteration that seems long because the thread was descheduled.
const miss_rounds_max = 16;
const scan_interval_ms_max = 500;
const scan_interval_ms_min = 10;
const drain_scan_interval_ms = 50;
/// How long a connection must have been idle before a drain closes it. A busy client's next request
/// may already be on its way, and is better served with `Connection: close`. A client does not
/// retry a first request, so a new connection gets longer.
const drain_idle_ms = 500;
const drain_unused_ms = 2_000;
/// A peak is over when it exceeds twice the open connections by this margin.
const peak_margin = 16;

pub const Thread = struct {
    engine: *Engine,
    /// This thread's reader ID in the slab's epoch scheme.
    reader: u32,
    handle: ?std.Thread = null,
    commands: queue.Queue,
    /// Whether commands were queued without a wake-up. Only the queuing thread uses this.
    owes_wake: bool = false,
    /// The HTTP/3 endpoint, which Python's thread sets when the first certificate is loaded.
    quic: std.atomic.Value(?*Endpoint) = .init(null),
    /// The kernel's thread ID, and the heartbeat; see `Engine.probeThreads`.
    id: std.atomic.Value(i32) = .init(0),
    missed_probes: std.atomic.Value(u32) = .init(0),
    has_begun_drain: std.atomic.Value(bool) = .init(false),
    /// The generation of the cluster table in use, and of the one applied to the connections.
    cluster_seen: std.atomic.Value(u64) = .init(0),
    cluster_checked: u64 = 0,
    next_scan_ms: u64 = 0,
    scan_interval_ms: u64,
    /// The most open connections since the cached blocks were last freed.
    peak_connections: u64 = 0,
    acceptor: Acceptor = .{},
    pin_limit: PinLimit = .{},
    budget: BudgetEnforcer = .{},
    meter: ThreadMeter = .{},
    freed_blocks: ThreadCache = .{},
    worker: Worker,
    fetches: Fetches,
    misses: Misses,

    /// This and `serve` are not inlined, so that a backtrace names them.
    pub noinline fn run(self: *Thread) void {
        threads.begin("nc-edge");
        self.id.store(linux.gettid(), .monotonic);
        self.freed_blocks.attach();
        defer self.freed_blocks.detach();
        const worker = &self.worker;
        var ready: [event_count_max]linux.epoll_event = undefined;
        var idle_since_us = sys.monotonicMicroseconds();
        while (!self.engine.is_stopping.load(.acquire)) {
            if (self.engine.is_pausing.load(.acquire)) return;
            var timeout_ms = self.timeoutMs();
            const is_long = timeout_ms < 0 or timeout_ms > stall_meter.heartbeat_ms;
            if (is_long and self.fetches.count > 0) timeout_ms = stall_meter.heartbeat_ms;
            const count = sys.os.epoll_wait(worker.epoll, &ready, ready.len, timeout_ms);
            self.iterate(ready[0..@intCast(@max(count, 0))]);
            if (self.meter.recordWait(idle_since_us, worker.loop.iteration_us)) self.reviewLoad();
            idle_since_us = sys.monotonicMicroseconds();
            if (count < event_count_few and self.fetches.isBurst()) {
                _ = sys.os.nanosleep(&coalescing_sleep, null);
            }
        }
        self.shutDown();
    }

    /// End a window of this thread's meter, and decide whether the engine is saturated.
    fn reviewLoad(self: *Thread) void {
        const loop = &self.worker.loop;
        self.meter.endWindow(loop.iteration_us, sys.threadCpuMicroseconds());
        var busy_count: usize = 0;
        for (self.engine.threads) |thread| {
            if (thread.meter.isBusy(loop.iteration_us)) busy_count += 1;
        }
        loop.shared.saturation.record(busy_count, self.engine.threads.len, loop.now_ms);
    }

    /// Handle one batch of events, and then the queued work and the timers that are due.
    pub fn iterate(self: *Thread, events: []const linux.epoll_event) void {
        const worker = &self.worker;
        const loop = &worker.loop;
        loop.readClocks();
        worker.tls.hello_count = 0;
        self.loadTables();
        loop.slab.enter(self.reader);
        for (events) |event| {
            self.serve(event.events, @bitCast(event.data.u64));
            self.budget.runIfDue(self);
        }
        // After the datagrams, because an acknowledgment cancels a retransmission.
        if (self.quic.load(.acquire)) |endpoint| endpoint.expire();
        if (self.cluster_checked != self.cluster_seen.raw) {
            peer_connections.recheck(worker, &self.fetches);
        }
        self.cluster_checked = self.cluster_seen.raw;
        self.processLocalEvents();
        self.flushSessions();
        self.runMisses();
        worker.followers.wake(worker, response_commands.proceed);
        self.acceptor.resumeIfDue(worker);
        if (loop.now_ms >= self.next_scan_ms) {
            self.next_scan_ms = loop.now_ms + self.scan_interval_ms;
            timeout_scan.scan(worker);
            peer_client.checkWaiting(&self.misses);
            if (loop.is_draining) drainSockets(worker);
        }
        self.pin_limit.enforce(worker, self.engine.threads);
        if (!loop.is_draining and self.engine.is_draining.load(.acquire)) self.beginDrain();
        self.budget.runIfDue(self);
        self.flushSessions();
        while (loop.local_events.first != null) {
            self.processLocalEvents();
            self.flushSessions();
        }
        loop.slab.leave(self.reader);
        self.freeBlocksAfterPeak();
    }

    /// The cached blocks are scattered over the heap of a peak, and would keep its pages resident.
    fn freeBlocksAfterPeak(self: *Thread) void {
        const open = self.worker.loop.stats.connections_open;
        self.peak_connections = @max(self.peak_connections, open);
        if (self.peak_connections < peak_margin + 2 * open) return;
        self.peak_connections = open;
        self.worker.blocks.deinit();
        self.freed_blocks.clear();
    }

    fn processLocalEvents(self: *Thread) void {
        while (fetch_phases.processEvent(&self.misses)) self.budget.runIfDue(self);
    }

    /// Do bounded rounds of origin work, for about as long as the clients of this iteration took.
    /// A flood of misses then delays hits only a little, and a flood of hits cannot starve misses.
    fn runMisses(self: *Thread) void {
        const loop = &self.worker.loop;
        if (self.hasRunnableMisses()) loop.readMonotonicClock();
        const end_us = loop.now_us + (loop.now_us - loop.iteration_us);
        for (0..miss_rounds_max) |_| {
            self.processLocalEvents();
            self.fetches.work();
            fetch_phases.runQueues(&self.misses);
            if (!self.hasRunnableMisses() or sys.monotonicMicroseconds() >= end_us) return;
            self.budget.runIfDue(self);
        }
    }

    fn hasRunnableMisses(self: *const Thread) bool {
        return self.fetches.due.first != null or self.misses.compressing.first != null;
    }

    /// Flush all scheduled sessions. A flush may end a fill that other sessions read, which
    /// schedules them too.
    fn flushSessions(self: *Thread) void {
        while (multiplexed_session.flushNext(&self.worker)) self.budget.runIfDue(self);
    }

    fn loadTables(self: *Thread) void {
        const loop = &self.worker.loop;
        const tls = &self.worker.tls;
        config_publish.takeSites(self.engine, loop);
        loop.cluster = &self.engine.cluster.take(&self.cluster_seen).view;
        tls.credentials = self.engine.credentials.take(&tls.credentials_seen);
        tls.peer_credentials = &self.engine.peer_credentials;
        loop.requires_certificate = tls.credentials.clients.mode == .required;
        if (self.quic.load(.acquire)) |endpoint| {
            if (!endpoint.is_watched) {
                endpoint.watch(EpollTag.fixed(.datagrams), EpollTag.fixed(.alarm));
                loop.alt_svc = endpoint.altSvc();
            }
        }
    }

    /// Return how long the thread may wait for events, or -1 for no limit. May set QUIC's timer.
    pub fn timeoutMs(self: *Thread) c_int {
        const own: ?u64 = if (self.acceptor.resumes_ms != 0)
            scan_interval_ms_min
        else if (self.worker.loop.stats.connections_open == 0 and self.budget.isSettled())
            null
        else
            self.scan_interval_ms;
        const never = std.math.maxInt(c_int);
        const fetches_ms = self.fetches.sleepMs() orelse never;
        const misses_ms = fetch_phases.sleepMs(&self.misses) orelse never;
        const quic_ms = if (self.quic.load(.acquire)) |endpoint| endpoint.prepareSleep() else null;
        const sleep_ms = @min(never, own orelse never, fetches_ms, misses_ms, quic_ms orelse never);
        return if (sleep_ms == never) -1 else sleep_ms;
    }

    noinline fn serve(self: *Thread, ready: u32, tag: EpollTag) void {
        const worker = &self.worker;
        switch (tag.kind) {
            .listener => self.acceptor.acceptClients(worker),
            .commands => self.runCommands(),
            .completions => worker.loop.completions.dispatch(),
            .datagrams => while (self.quic.raw.?.receive()) self.budget.runIfDue(self),
            .alarm => {}, // Every iteration handles the alarms.
            .client => serveSocket(worker, tag.resolve(&worker.sockets) orelse return, ready),
            .tunnel => if (tag.resolve(&worker.exchanges)) |exchange| {
                tunnel.serve(worker, exchange, ready, .origin);
            },
            .origin => self.fetches.recordEvent(tag, ready),
        }
    }

    fn runCommands(self: *Thread) void {
        self.commands.unsignal();
        self.missed_probes.store(0, .monotonic);
        // Reload the tables. One that was published since the start of this iteration found the
        // queue still signaled, so nothing else would wake an idle thread for it.
        self.loadTables();
        while (self.commands.pop()) |node| {
            const command: *Command = @fieldParentPtr("node", node);
            switch (command.kind) {
                .fetch => python_fetch.execute(&self.fetches, command),
                .background => background.execute(&self.misses, .of(command), command.data()),
                .listen_for_peers => self.acceptor.listeners.addPeerPort(
                    self.worker.epoll,
                    @intCast(command.count),
                ),
                .reply => fetch_phases.onReply(&self.misses, command.request, command.data()),
                else => {
                    response_commands.execute(&self.worker, command);
                    continue;
                },
            }
            command.destroy();
        }
    }

    // ------------------------------------------------------------ shutdown

    fn beginDrain(self: *Thread) void {
        const worker = &self.worker;
        worker.loop.is_draining = true;
        self.acceptor.drain(worker);
        if (self.quic.load(.acquire)) |endpoint| endpoint.drain();
        self.scan_interval_ms = @min(self.scan_interval_ms, drain_scan_interval_ms);
        self.next_scan_ms = 0;
        drainSockets(worker);
        self.has_begun_drain.store(true, .release);
    }

    /// Close the HTTP/3 endpoint, which sends CONNECTION_CLOSE to its clients and frees the UDP
    /// port. The thread must not be running.
    pub fn closeHttp3(self: *Thread) void {
        const endpoint = self.quic.swap(null, .acq_rel) orelse return;
        const loop = &self.worker.loop;
        loop.alt_svc = "";
        loop.slab.enter(self.reader);
        endpoint.destroy();
        loop.slab.leave(self.reader);
    }

    /// Close all connections and discard queued commands. Also called after the thread has exited,
    /// since commands may have arrived in the meantime.
    pub fn shutDown(self: *Thread) void {
        const slab = self.worker.loop.slab;
        slab.enter(self.reader);
        self.closeAll();
        slab.leave(self.reader);
    }

    /// Complete all jobs of this thread, including those that are submitted meanwhile.
    fn finishJobs(self: *Thread) void {
        const loop = &self.worker.loop;
        while (loop.completions.pending_count > 0) {
            // A job may wait for slab space, which is reclaimed only when the epoch advances.
            loop.slab.leave(self.reader);
            loop.completions.wait();
            loop.slab.enter(self.reader);
            loop.completions.dispatch();
        }
    }

    fn closeAll(self: *Thread) void {
        const worker = &self.worker;
        if (self.quic.load(.acquire)) |endpoint| endpoint.closeAll();
        for (0..worker.sockets.used) |index| {
            const socket = worker.sockets.at(index);
            if (socket.isOpen()) teardown.closeSocket(worker, socket);
            if (socket.phase == .closing) teardown.releaseSocket(worker, socket);
        }
        fetch_phases.processEvents(&self.misses);
        self.finishJobs();
        fetch_phases.closeAll(&self.misses);
        self.fetches.closeAll();
        self.finishJobs();
        while (self.commands.pop()) |node| {
            const command: *Command = @fieldParentPtr("node", node);
            response_commands.discard(worker, command);
        }
        self.acceptor.listeners.close(worker.epoll);
    }

    // ------------------------------------------------------------ construction

    /// Initialize the thread in place, without listeners.
    pub fn init(self: *Thread, engine: *Engine, number: u32, reader: u32) !void {
        const options = &engine.shared.options;
        const shortest = @min(
            options.header_timeout_ms,
            options.idle_timeout_ms,
            options.body_timeout_ms,
            options.send_timeout_ms,
        );
        self.* = .{
            .engine = engine,
            .reader = reader,
            .commands = undefined,
            .worker = undefined,
            .fetches = undefined,
            .misses = undefined,
            .scan_interval_ms = std.math.clamp(
                shortest / 4,
                scan_interval_ms_min,
                scan_interval_ms_max,
            ),
        };
        try self.commands.init();
        errdefer self.commands.deinit();
        try self.worker.init(engine.slab, &engine.shared, number);
        errdefer self.worker.deinit();
        const completions = &self.worker.loop.completions.queue;
        try completions.init();
        errdefer completions.deinit();
        try self.watchQueue(completions, .completions);
        self.fetches = .{
            .loop = &self.worker.loop,
            .pool = .{
                .all = &engine.pools,
                .number = @intCast(number),
                .epoll = self.worker.epoll,
            },
        };
        engine.pools.each[number] = &self.fetches.pool;
        var random: u64 = undefined;
        if (!sys.fillRandom(std.mem.asBytes(&random))) return error.System;
        var failpoint = anonymous_mappings.Failpoint{};
        const scratch = try anonymous_mappings.mapSparse(&failpoint, miss_scratch_bytes);
        errdefer anonymous_mappings.unmap(scratch);
        // A random start keeps the nonces of different threads and process runs far apart.
        self.misses = .{ .context = .{
            .worker = &self.worker,
            .fetches = &self.fetches,
            .nonce = random >> 2,
            .scratch_buffer = scratch,
        } };
        try self.watchQueue(&self.commands, .commands);
    }

    fn watchQueue(self: *Thread, watched: *queue.Queue, kind: EpollTag.Kind) error{System}!void {
        const tag = EpollTag.fixed(kind);
        if (!sys.watch(self.worker.epoll, watched.event_fd, linux.EPOLL.IN, tag)) {
            return error.System;
        }
    }

    /// Free the thread's resources. It must have exited or never started.
    pub fn deinit(self: *Thread) void {
        self.closeAll();
        anonymous_mappings.unmap(self.misses.context.scratch_buffer);
        self.worker.loop.completions.queue.deinit();
        self.worker.deinit();
        self.commands.deinit();
    }
};

/// Send GOAWAY on HTTP/2 connections, and close idle HTTP/1.1 connections. This is repeated during
/// a drain, because handshakes and responses that were in progress end later.
fn drainSockets(worker: *Worker) void {
    if (worker.loop.shared.is_ending_tunnels.load(.acquire)) tunnel.endAll(worker);
    for (0..worker.sockets.used) |index| {
        const socket = worker.sockets.at(index);
        switch (socket.phase) {
            .free, .handshake, .lingering => {},
            .http2 => Session.of(socket).drain(),
            .closing => teardown.releaseSocket(worker, socket),
            .proxy_header, .fresh => closeIfIdle(worker, socket, drain_unused_ms),
            .http1 => closeIfIdle(worker, socket, drain_idle_ms),
        }
    }
}

fn closeIfIdle(worker: *Worker, socket: *Socket, idle_ms: u64) void {
    const link = &socket.link;
    if (socket.exchange.?.state != .head or link.is_blocked or link.input.length() > 0) return;
    // The deadline of an idle connection is its last activity plus the idle timeout.
    if (link.deadline_ms + idle_ms > worker.loop.now_ms + worker.options.idle_timeout_ms) return;
    if (!sys.hasBytes(socket.descriptor.fd)) teardown.closeSocket(worker, socket);
}

fn serveSocket(worker: *Worker, socket: *Socket, ready: u32) void {
    switch (socket.phase) {
        .free => unreachable,
        .http2 => return Session.of(socket).serve(ready),
        .lingering => return teardown.discard(worker, socket),
        .closing => return teardown.releaseIfSent(worker, socket),
        .proxy_header, .fresh, .handshake, .http1 => {},
    }
    const exchange = socket.exchange.?;
    if (exchange.tunnel != null) return tunnel.serve(worker, exchange, ready, .client);
    socket.sent_in_iteration = 0;
    const is_readable = ready & linux.EPOLL.IN != 0;
    if (ready & (linux.EPOLL.ERR | linux.EPOLL.HUP) != 0 and !is_readable) {
        return teardown.closeSocket(worker, socket);
    }
    if (ready & linux.EPOLL.OUT != 0) output.proceed(worker, socket);
    // The last response was just sent.
    if (socket.exchange == null) return;
    if (is_readable) {
        if (socket.phase == .http1) return input.receive(worker, socket);
        return protocol_detect.receive(worker, socket);
    }
    if (ready & linux.EPOLL.RDHUP != 0) input.handleHalfClose(worker, socket);
}
