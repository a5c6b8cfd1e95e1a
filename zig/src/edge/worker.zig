//! One thread of the edge: its listener, its epoll set, its connections, its turn.
//!
//! Owns: the event loop, deadlines, closing, the turn's clocks. Never: the Python C API,
//! locks, blocking calls other than epoll_wait. Why one of everything for each thread: a hit then
//! touches no memory that another thread writes, except the slab's.
//!
//! A turn: epoll_wait, two clock reads, enter the slab's epoch, serve what is ready, leave. Objects named
//! inside a turn need a pin only when their bytes outlive it.

const std = @import("std");
const sys = @import("../sys.zig");
const steady = @import("../steady.zig");
const types = @import("../bridge/types.zig");
const queue_of = @import("../bridge/queue.zig");
const Blocks = @import("../net/blocks.zig").Blocks;
const connection_of = @import("connection.zig");
const head_of = @import("../http/head.zig");
const date = @import("../http/date.zig");
const Pair = @import("../http/fields.zig").Pair;
const Request = @import("../http/request.zig").Request;
const Slab = @import("../slab/slab.zig").Slab;
const Engine = @import("../engine/core.zig").Engine;
const Command = @import("../bridge/command.zig").Command;
const body = @import("body.zig");
const accept = @import("../engine/accept.zig");
const input = @import("input.zig");
const output = @import("output.zig");
const answer = @import("commands.zig");
const events = @import("../answers/events.zig");
const hit = @import("../answers/hit.zig");
const pace = @import("pace.zig");
const rings = @import("../bridge/rings.zig");
const Holding = @import("../engine/holding.zig").Holding;
const Share = @import("share.zig").Share;
const stream = @import("stream.zig");
const tunnel = @import("tunnel.zig");
const Followers = @import("../answers/followers.zig").Followers;
const Doors = @import("../engine/doors.zig").Doors;
const sites_of = @import("../bridge/sites.zig");
const credentials_of = @import("../tls/credentials.zig");
const channel_of = @import("../tls/channel.zig");
const text_log = @import("../bridge/text_log.zig");
const Endpoint = @import("../http3/endpoint.zig").Endpoint;
const Connection = connection_of.Connection;

pub const tag_listener = 0;
const tag_commands = 1;
const tag_datagrams = 2;
const tag_alarm = 3;
const event_count_max = 256;
/// How long a client that was answered may be silent, and how long it may go on talking.
pub const linger_silence_ms = 2_000;
const linger_total_ms = 30_000;
const scan_interval_ms_max = 500;
const scan_interval_ms_min = 10;
const shared_bytes = 65536;
/// Places for streams, where there are fewer for connections.
const streams_min = 4096;
/// Heads and bodies of a corked batch; holds the largest head and still a small body.
pub const out_bytes = 131072;
pub const batch_count_max = 64;

/// A finished answer of the batch that waits for its flush.
pub const BatchEntry = struct { access: types.Access, started_us: u64, is_hit: bool };

pub const Worker = struct {
    engine: *Engine,
    slab: *Slab,
    number: u32,
    reader: u32,
    limits: head_of.Limits,
    epoll: i32 = -1,
    listener: i32 = -1,
    doors: Doors = .{},
    thread: ?std.Thread = null,
    commands: queue_of.Queue,
    /// Commands were queued without a wake-up; belongs to the thread that queues them.
    owes_wake: bool = false,
    stats: types.Stats align(128) = .{},
    access_ring: queue_of.Ring(types.Access) = .{},
    text_ring: text_log.Ring = .{},
    /// In force for this turn.
    sites: *const sites_of.Table = undefined,
    sites_seen: std.atomic.Value(u64) = .init(0),
    credentials: *const credentials_of.Table = undefined,
    credentials_seen: std.atomic.Value(u64) = .init(0),
    /// HTTP/3, from the first certificate on; written by Python's thread.
    quic: std.atomic.Value(?*Endpoint) = .init(null),
    /// Requests so far, and until the next one that the text log shows.
    serial: u64 = 0,
    text_countdown: u32 = 0,

    table: connection_of.Table = .{},
    buffers: connection_of.Buffers = .{},
    blocks: Blocks = .{},
    shared: []u8 = &.{},
    is_draining: bool = false,
    is_accept_due: bool = false,
    accept_resumes_ms: u64 = 0,
    next_scan_ms: u64 = 0,
    scan_interval_ms: u64,

    now_ms: u64 = 0,
    /// Steady microseconds of the newest clock read: set at the start of a turn and by each flush.
    now_us: u64 = 0,
    turn_us: u64 = 0,
    wall_turn_us: u64 = 0,
    wall_s: u64 = 0,
    date_s: u64 = 0,
    date_text: [date.imf_length]u8 = undefined,

    /// Sessions that have something to say at the end of the turn.
    due: ?*stream.Parent = null,
    stream_count: u32 = 0,
    /// Uploads whose clients may send far ahead.
    wide_count: u32 = 0,
    streams_max: u32 = 0,
    pairs: [head_of.field_count_ceiling]Pair = undefined,

    followers: Followers = .{},
    idlest: accept.Idlest = .{},
    connection_share: Share = .{ .is_of_streams = false },
    stream_share: Share = .{ .is_of_streams = true },
    holding: Holding = .{},

    out_length: usize = 0,
    batch_count: usize = 0,
    request: Request = .{},
    fields: [head_of.field_count_ceiling]head_of.Field = undefined,
    key: [types.key_bytes_max]u8 = undefined,
    variant_key: [types.key_bytes_max]u8 = undefined,
    batch: [batch_count_max]BatchEntry = undefined,
    out: [out_bytes]u8 = undefined,
    /// Of the connection that is being served: ciphertext for it, and the record that is being filled.
    cipher: [channel_of.cipher_bytes]u8 = undefined,
    cipher_length: usize = 0,
    record: [channel_of.record_bytes]u8 = undefined,

    pub fn run(self: *Worker) void {
        sys.blockSignals();
        var ready: [event_count_max]sys.EpollEvent = undefined;
        while (!self.engine.is_stopping.load(.acquire)) {
            const count = sys.epoll_wait(self.epoll, &ready, event_count_max, self.timeoutMs());
            self.readClocks();
            self.takeTables();
            self.slab.enter(self.reader);
            for (ready[0..@intCast(@max(count, 0))]) |event| self.serve(event.events, event.data.u64);
            // Last: a record that was closed above may still be named by an event of this turn, which
            // must not hit the client that takes the record next.
            if (self.is_accept_due) accept.takeClients(self);
            self.followers.wake(self);
            if (self.now_ms >= self.next_scan_ms) self.scanDeadlines();
            self.holding.look(self);
            if (!self.is_draining and self.engine.is_draining.load(.acquire)) self.beginDrain();
            stream.flushAll(self);
            self.slab.leave(self.reader);
        }
        self.slab.enter(self.reader);
        self.closeAll();
        self.slab.leave(self.reader);
    }

    fn takeTables(self: *Worker) void {
        self.sites = self.engine.sites.take(&self.sites_seen);
        self.credentials = self.engine.credentials.take(&self.credentials_seen);
        if (self.quic.load(.acquire)) |endpoint| if (!endpoint.is_watched) endpoint.watch(tag_datagrams, tag_alarm);
    }

    fn timeoutMs(self: *Worker) c_int {
        if (self.accept_resumes_ms != 0) return scan_interval_ms_min;
        if (self.stats.connections_open == 0) return -1;
        return @intCast(self.scan_interval_ms);
    }

    pub fn readClocks(self: *Worker) void {
        self.turn_us = sys.steadyMicroseconds();
        self.wall_turn_us = sys.wallMicroseconds();
        self.now_us = self.turn_us;
        self.now_ms = self.turn_us / 1000;
        self.wall_s = self.wall_turn_us / 1_000_000;
        steady.note(self.wall_turn_us, sys.bootMicroseconds());
        self.slab.eviction.clock_s.store(@intCast(self.wall_s), .monotonic);
    }

    /// Wall microseconds of the newest clock read.
    pub fn wallUs(self: *const Worker) u64 {
        return self.wall_turn_us + (self.now_us - self.turn_us);
    }

    pub fn dateText(self: *Worker) []const u8 {
        if (self.date_s != self.wall_s) {
            self.date_s = self.wall_s;
            date.format(&self.date_text, self.wall_s);
        }
        return &self.date_text;
    }

    fn serve(self: *Worker, ready: u32, tag: u64) void {
        switch (tag) {
            tag_listener => self.is_accept_due = true,
            tag_commands => self.takeCommands(),
            tag_datagrams => self.quic.raw.?.receive(),
            tag_alarm => self.quic.raw.?.expire(),
            else => {
                const is_origin = tag & tunnel.origin_mark != 0;
                const connection: *Connection = @ptrFromInt(tag & ~tunnel.origin_mark);
                // Closed by an earlier event of this turn.
                if (connection.fd < 0 and !is_origin) return;
                if (is_origin or connection.tunnel != null) return tunnel.serve(self, connection, ready, is_origin);
                connection.sent_in_turn = 0;
                if (connection.session) |session| return session.serve(ready);
                if (ready & (sys.EPOLLERR | sys.EPOLLHUP) != 0 and ready & sys.EPOLLIN == 0) {
                    return self.close(connection);
                }
                if (ready & sys.EPOLLOUT != 0) output.proceed(self, connection);
                if (connection.fd < 0) return;
                if (ready & sys.EPOLLIN != 0) return input.receive(self, connection);
                if (ready & sys.EPOLLRDHUP != 0) input.noticeEnd(self, connection);
            },
        }
    }

    fn takeCommands(self: *Worker) void {
        self.commands.unsignal();
        // Again: a table that was published between the turn's begin and this line found the queue
        // still signalled, so nothing else would wake an idle thread for it.
        self.takeTables();
        while (self.commands.pop()) |node| {
            const command: *Command = @fieldParentPtr("node", node);
            answer.execute(self, command);
        }
    }

    pub fn watchOwn(self: *Worker) bool {
        return sys.watch(self.epoll, self.listener, sys.EPOLLIN, tag_listener) and
            sys.watch(self.epoll, self.commands.event_fd, sys.EPOLLIN, tag_commands);
    }

    // ------------------------------------------------------------ closing

    pub fn close(self: *Worker, connection: *Connection) void {
        if (connection.parent != null) return stream.abandon(self, connection);
        if (connection.session) |session| session.destroy();
        self.followers.remove(connection);
        tunnel.release(self, connection);
        events.endRequest(self, connection, -1);
        connection.source.release(self.slab);
        connection.pending.deinit();
        if (connection.tls) |channel| channel.destroy();
        if (connection.input.is_owned) self.buffers.give(connection.input.buffer);
        _ = sys.close(connection.fd);
        _ = self.engine.connection_count.fetchSub(1, .monotonic);
        types.bump(&self.stats.connections_open, @as(u64, 0) -% 1);
        self.table.give(connection);
    }

    /// Shuts our side and reads on for a while: a reset on unread input would take the answer away.
    pub fn linger(self: *Worker, connection: *Connection) void {
        connection.move(.shut);
        if (connection.tls) |channel| channel.end();
        _ = sys.shutdown(connection.fd, sys.SHUT_WR);
        if (connection.at_end) return self.close(connection);
        connection.window_ms = self.now_ms + linger_total_ms;
        input.discard(self, connection);
        if (connection.fd >= 0) output.updateInterest(self, connection);
    }

    /// Also after the thread has ended: commands may have come in since.
    pub fn closeAll(self: *Worker) void {
        if (self.quic.load(.acquire)) |endpoint| endpoint.closeAll();
        for (0..self.table.used) |index| {
            const connection = self.table.at(@intCast(index)).?;
            if (connection.fd >= 0) self.close(connection);
        }
        while (self.commands.pop()) |node| {
            const command: *Command = @fieldParentPtr("node", node);
            answer.discard(self, command);
        }
        self.doors.close();
        if (self.listener >= 0) _ = sys.close(self.listener);
        self.listener = -1;
    }

    fn beginDrain(self: *Worker) void {
        self.is_draining = true;
        // Clients that completed the handshake are served; the kernel resets those left in the backlog.
        while (accept.takeOne(self)) {}
        self.doors.close();
        if (self.listener >= 0) _ = sys.close(self.listener);
        self.listener = -1;
        self.accept_resumes_ms = 0;
        if (self.quic.load(.acquire)) |endpoint| endpoint.drain();
        for (0..self.table.used) |index| {
            const connection = self.table.at(@intCast(index)).?;
            if (connection.tunnel != null) tunnel.end(self, connection);
            if (connection.session) |session| {
                session.drain();
                continue;
            }
            if (connection.fd < 0 or connection.state != .head or connection.is_blocked) continue;
            if (connection.input.length() == 0 and !sys.hasBytes(connection.fd)) self.close(connection);
        }
    }

    // ------------------------------------------------------------ deadlines

    fn scanDeadlines(self: *Worker) void {
        self.next_scan_ms = self.now_ms + self.scan_interval_ms;
        if (self.accept_resumes_ms != 0) accept.goOn(self);
        for (0..self.table.used) |index| {
            const connection = self.table.at(@intCast(index)).?;
            const is_due = connection.deadline_ms != 0 and self.now_ms >= connection.deadline_ms;
            if (is_due and connection.isOpen()) self.expire(connection);
        }
    }

    fn expire(self: *Worker, connection: *Connection) void {
        if (connection.tunnel != null) {
            types.bump(&self.stats.timeouts_idle, 1);
            return self.close(connection);
        }
        if (connection.session) |session| return session.expire();
        if (pace.goesOn(self, connection)) return;
        if (connection.is_blocked) return pace.cut(self, connection);
        switch (connection.state) {
            .head => if (connection.head_started) {
                hit.refuse(self, connection, 408);
                output.proceed(self, connection);
            } else {
                types.bump(&self.stats.timeouts_idle, 1);
                self.close(connection);
            },
            .handed_over => {
                types.bump(&self.stats.timeouts_body, 1);
                events.endRequest(self, connection, -1);
                hit.refuse(self, connection, 408);
                output.proceed(self, connection);
            },
            .answering, .answering_early => {
                const is_body = body.isOpen(connection);
                types.bump(if (is_body) &self.stats.timeouts_body else &self.stats.timeouts_send, 1);
                self.close(connection);
            },
            .lingering => self.close(connection),
        }
    }

    // ------------------------------------------------------------ construction

    pub fn init(self: *Worker, engine: *Engine, number: u32, listener: i32, reader: u32) !void {
        const options = &engine.options;
        const shortest = @min(
            @min(options.header_timeout_ms, options.idle_timeout_ms),
            @min(options.body_timeout_ms, options.send_timeout_ms),
        );
        self.* = .{
            .engine = engine,
            .slab = engine.slab,
            .number = number,
            .reader = reader,
            .listener = listener,
            .commands = undefined,
            .scan_interval_ms = std.math.clamp(shortest / 4, scan_interval_ms_min, scan_interval_ms_max),
            .limits = .{
                .request_line_bytes_max = options.request_line_bytes_max,
                .header_bytes_max = options.header_bytes_max,
                .field_count_max = options.field_count_max,
            },
        };
        try self.commands.init();
        errdefer self.commands.deinit();
        self.epoll = sys.createEpoll();
        if (self.epoll < 0) return error.System;
        errdefer _ = sys.close(self.epoll);
        if (!self.watchOwn()) return error.System;
        self.streams_max = @min(@max(options.connections_max, streams_min), types.connections_ceiling - options.connections_max);
        try self.table.init(options.connections_max + self.streams_max);
        errdefer self.table.deinit();
        self.buffers.large_bytes = @max(shared_bytes, self.limits.headBytesMax() + channel_of.receive_bytes);
        const raw = sys.malloc(self.buffers.large_bytes) orelse return error.NoMemory;
        self.shared = @as([*]u8, @ptrCast(raw))[0..self.buffers.large_bytes];
        errdefer sys.free(raw);
        errdefer rings.free(self);
        try rings.make(self, options);
    }

    /// After the thread has ended, or when it never ran.
    pub fn deinit(self: *Worker) void {
        self.closeAll();
        if (self.quic.load(.acquire)) |endpoint| endpoint.destroy();
        self.table.deinit();
        self.buffers.deinit();
        self.blocks.deinit();
        sys.free(self.shared.ptr);
        rings.free(self);
        _ = sys.close(self.epoll);
        self.commands.deinit();
    }
};
