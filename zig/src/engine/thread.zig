//! One thread of the engine: its event loop.
//!
//! Owns: the turn, who is called for which event, the begin and the end of a thread. Never: the Python C API, locks,
//! blocking calls other than epoll_wait and the nap below.
//!
//! A turn: epoll_wait, two clock reads, enter the slab's epoch, serve what is ready, leave. Objects named
//! inside a turn need a pin only when their bytes outlive it.

const std = @import("std");
const sys = @import("../sys.zig");
const threads = @import("../threads.zig");
const queue_of = @import("../shared/queue.zig");
const commands = @import("../downstream/commands.zig");
const ending = @import("../downstream/teardown.zig");
const input = @import("../downstream/input.zig");
const output = @import("../downstream/output.zig");
const session_of = @import("../downstream/session.zig");
const tunnel = @import("../downstream/tunnel.zig");
const steps = @import("../fastpath/miss_state_machine.zig");
const connection_of = @import("../upstream/connection.zig");
const python = @import("../upstream/python_fetch.zig");
const deadlines = @import("deadlines.zig");
const doors = @import("listeners.zig");
const greeting = @import("protocol_detect.zig");
const Acceptor = @import("accept.zig").Acceptor;
const BufferCensus = @import("buffer_census.zig").BufferCensus;
const Command = @import("../shared/command.zig").Command;
const Endpoint = @import("../http3/endpoint.zig").Endpoint;
const Engine = @import("core.zig").Engine;
const Errands = @import("../fastpath/fast_miss.zig").Errands;
const Fetches = @import("../upstream/fetch.zig").Fetches;
const Holding = @import("pin_limit.zig").Holding;
const Session = @import("../http2/session.zig").Session;
const Socket = @import("../downstream/socket.zig").Socket;
const Worker = @import("../downstream/worker.zig").Worker;

const tag_commands = 1;
const tag_datagrams = 2;
const tag_alarm = 3;
const event_count_max = 256;
/// In a torrent of fetches a turn with fewer events is followed by a nap, as a network card gathers its interrupts: to be
/// woken for each answer costs both ends a fifth more. The system makes about 100 us of it.
const event_count_few = 8;
const nap = std.c.timespec{ .sec = 0, .nsec = 50 * std.time.ns_per_us };
const scan_interval_ms_max = 500;
const scan_interval_ms_min = 10;

pub const Thread = struct {
    engine: *Engine,
    /// Its name among the readers of the slab.
    reader: u32,
    handle: ?std.Thread = null,
    commands: queue_of.Queue,
    /// Commands were queued without a wake-up; belongs to the thread that queues them.
    owes_wake: bool = false,
    /// HTTP/3, from the first certificate on; written by Python's thread.
    quic: std.atomic.Value(?*Endpoint) = .init(null),
    next_scan_ms: u64 = 0,
    scan_interval_ms: u64,
    acceptor: Acceptor = .{},
    holding: Holding = .{},
    census: BufferCensus = .{},
    worker: Worker,
    fetches: Fetches,
    errands: Errands,

    pub fn run(self: *Thread) void {
        threads.begin("nc-edge");
        const worker = &self.worker;
        const turn = &worker.turn;
        var ready: [event_count_max]sys.EpollEvent = undefined;
        while (!self.engine.is_stopping.load(.acquire)) {
            const count = sys.epoll_wait(worker.epoll, &ready, event_count_max, self.timeoutMs());
            turn.readClocks();
            worker.tls.hello_count = 0;
            self.takeTables();
            turn.slab.enter(self.reader);
            for (ready[0..@intCast(@max(count, 0))]) |event| {
                self.serve(event.events, event.data.u64);
                self.census.runIfDue(self);
            }
            // Clients first, whose hits wait for nobody; then a few steps of what waits for an origin anyway.
            steps.takeEvents(&self.errands);
            self.fetches.work();
            // Last: a socket that was closed above may still be named by an event of this turn, which
            // must not hit the client that takes the record next.
            if (self.acceptor.is_due) self.acceptor.takeClients(worker);
            worker.followers.wake(worker, commands.proceed);
            self.acceptor.goOn(worker);
            if (turn.now_ms >= self.next_scan_ms) {
                self.next_scan_ms = turn.now_ms + self.scan_interval_ms;
                deadlines.scan(worker);
            }
            self.holding.look(worker, self.engine.threads);
            if (!turn.is_draining and self.engine.is_draining.load(.acquire)) self.beginDrain();
            self.census.runIfDue(self);
            self.flushSessions();
            while (turn.own_events.first != null) {
                steps.takeEvents(&self.errands);
                self.flushSessions();
            }
            turn.slab.leave(self.reader);
            if (count < event_count_few and self.fetches.isTorrent()) _ = std.c.nanosleep(&nap, null);
        }
        turn.slab.enter(self.reader);
        self.closeAll();
        turn.slab.leave(self.reader);
    }

    /// What a session sends may end fills that other sessions follow, so those can become due meanwhile.
    fn flushSessions(self: *Thread) void {
        while (session_of.flushNext(&self.worker)) self.census.runIfDue(self);
    }

    fn takeTables(self: *Thread) void {
        const turn = &self.worker.turn;
        const tls = &self.worker.tls;
        turn.sites = self.engine.sites.take(&turn.sites_seen);
        tls.credentials = self.engine.credentials.take(&tls.credentials_seen);
        turn.requires_certificate = tls.credentials.clients.wish == .required;
        if (self.quic.load(.acquire)) |endpoint| if (!endpoint.is_watched) {
            endpoint.watch(tag_datagrams, tag_alarm);
            turn.alt_svc = endpoint.altSvc();
        };
    }

    fn timeoutMs(self: *Thread) c_int {
        const own: ?u64 = if (self.acceptor.resumes_ms != 0)
            scan_interval_ms_min
        else if (self.worker.turn.stats.connections_open == 0 and self.census.ownBytes() == 0) null else self.scan_interval_ms;
        const theirs = self.fetches.sleepMs() orelse return if (own) |sleep_ms| @intCast(sleep_ms) else -1;
        return @intCast(@min(theirs, own orelse std.math.maxInt(c_int)));
    }

    fn serve(self: *Thread, ready: u32, tag: u64) void {
        switch (tag) {
            doors.tag => self.acceptor.is_due = true,
            tag_commands => self.takeCommands(),
            tag_datagrams => self.quic.raw.?.receive(),
            tag_alarm => self.quic.raw.?.expire(),
            else => if (tag & tunnel.origin_mark != 0) {
                tunnel.serve(&self.worker, @ptrFromInt(tag & ~tunnel.origin_mark), ready, .origin);
            } else if (tag & connection_of.mark != 0) {
                self.fetches.note(tag, ready);
            } else serveSocket(&self.worker, @ptrFromInt(tag), ready),
        }
    }

    fn takeCommands(self: *Thread) void {
        self.commands.unsignal();
        // Again: a table that was published between the turn's begin and this line found the queue
        // still signalled, so nothing else would wake an idle thread for it.
        self.takeTables();
        while (self.commands.pop()) |node| {
            const command: *Command = @fieldParentPtr("node", node);
            if (command.kind != .fetch) {
                commands.execute(&self.worker, command);
                continue;
            }
            if (command.verb == .teach) steps.learn(&self.errands, command) else python.execute(&self.fetches, command);
            command.destroy();
        }
    }

    // ------------------------------------------------------------ the end

    fn beginDrain(self: *Thread) void {
        const worker = &self.worker;
        worker.turn.is_draining = true;
        self.acceptor.drain(worker);
        if (self.quic.load(.acquire)) |endpoint| endpoint.drain();
        for (0..worker.exchanges.used) |index| {
            const exchange = worker.exchanges.at(index);
            if (exchange.tunnel != null) tunnel.end(worker, exchange);
        }
        for (0..worker.sockets.used) |index| {
            const socket = worker.sockets.at(index);
            if (socket.phase == .http2) Session.of(socket).drain();
            if (socket.phase == .closing) ending.releaseSocket(worker, socket);
            const exchange = socket.exchange orelse continue;
            if (exchange.state != .head or socket.link.is_blocked or socket.link.input.length() > 0) continue;
            if (!sys.hasBytes(socket.descriptor.fd)) ending.closeSocket(worker, socket);
        }
    }

    /// Also after the thread has ended: commands may have come in since.
    pub fn closeAll(self: *Thread) void {
        const worker = &self.worker;
        if (self.quic.load(.acquire)) |endpoint| endpoint.closeAll();
        for (0..worker.sockets.used) |index| {
            const socket = worker.sockets.at(index);
            if (socket.isOpen()) ending.closeSocket(worker, socket);
            if (socket.phase == .closing) ending.releaseSocket(worker, socket);
        }
        steps.takeEvents(&self.errands);
        self.errands.memory.deinit();
        self.fetches.closeAll();
        while (self.commands.pop()) |node| {
            const command: *Command = @fieldParentPtr("node", node);
            python.discard(&self.fetches, command);
            commands.discard(worker, command);
        }
        self.acceptor.doors.close();
    }

    // ------------------------------------------------------------ construction

    /// It listens at `address`, which gets the port that the kernel chose.
    pub fn init(self: *Thread, engine: *Engine, number: u32, address: *sys.Address, reader: u32) !void {
        const options = &engine.shared.options;
        const shortest = @min(options.header_timeout_ms, options.idle_timeout_ms, options.body_timeout_ms, options.send_timeout_ms);
        self.* = .{
            .engine = engine,
            .reader = reader,
            .commands = undefined,
            .worker = undefined,
            .fetches = undefined,
            .errands = undefined,
            .scan_interval_ms = std.math.clamp(shortest / 4, scan_interval_ms_min, scan_interval_ms_max),
        };
        try self.commands.init();
        errdefer self.commands.deinit();
        try self.worker.init(engine.slab, &engine.shared, number);
        errdefer self.worker.deinit();
        self.fetches = .{ .turn = &self.worker.turn, .pool = .{ .all = &engine.pools, .number = @intCast(number), .epoll = self.worker.epoll } };
        engine.pools.each[number] = &self.fetches.pool;
        var chance: [2]u64 = undefined;
        if (!sys.fillRandom(std.mem.asBytes(&chance))) return error.System;
        // No two starts, and no two threads, come near each other.
        self.errands = .{ .worker = &self.worker, .fetches = &self.fetches, .nonce = chance[0] >> 2, .memory = .{ .hashing = .{ .seed = chance[1] } } };
        if (!sys.watch(self.worker.epoll, self.commands.event_fd, sys.EPOLLIN, tag_commands)) return error.System;
        try self.acceptor.doors.open(self.worker.epoll, address);
    }

    /// After the thread has ended, or when it never ran.
    pub fn deinit(self: *Thread) void {
        self.closeAll();
        if (self.quic.load(.acquire)) |endpoint| endpoint.destroy();
        self.worker.deinit();
        self.commands.deinit();
    }
};

fn serveSocket(worker: *Worker, socket: *Socket, ready: u32) void {
    switch (socket.phase) {
        .free => return, // closed by an earlier event of this turn
        .http2 => return Session.of(socket).serve(ready),
        .lingering => return ending.discard(worker, socket),
        .closing => return ending.releaseIfSent(worker, socket),
        .preface, .fresh, .handshake, .http1 => {},
    }
    const exchange = socket.exchange.?;
    if (exchange.tunnel != null) return tunnel.serve(worker, exchange, ready, .client);
    socket.sent_in_turn = 0;
    const is_readable = ready & sys.EPOLLIN != 0;
    if (ready & (sys.EPOLLERR | sys.EPOLLHUP) != 0 and !is_readable) return ending.closeSocket(worker, socket);
    if (ready & sys.EPOLLOUT != 0) output.proceed(worker, socket);
    // That was its last answer.
    if (socket.exchange == null) return;
    if (is_readable) return if (socket.phase == .http1) input.receive(worker, socket) else greeting.receive(worker, socket);
    if (ready & sys.EPOLLRDHUP != 0) input.noticeEnd(worker, socket);
}
