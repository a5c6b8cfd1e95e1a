//! Enforcement of the buffer budget, `Options.buffer_bytes_max`: one limit for all memory that
//! clients make a node hold.
//!
//! Each thread periodically measures its connections and origin fetches, including their kernel
//! socket buffers, for which a cgroup is charged. Measuring instead of counting each allocation
//! keeps the hit path free of accounting, and no counter can drift. A census is due after an
//! interval, or earlier if enough bytes have moved to fill the budget.
//!
//! Above half of the budget the engine is under pressure and reduces windows and read-ahead. Above
//! the budget it closes the slowest connections (net/connection_memory_usage.zig). Client addresses
//! play no part, so many addresses do not help an attacker. Cached objects that unread responses
//! pin are not buffers; slow_reader_pin_limit.zig limits those.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const teardown = @import("../downstream/teardown.zig");
const Atomic = std.atomic.Value;
const BufferBudget = @import("../shared/limits/buffer_budget.zig").BufferBudget;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Http2Session = @import("../http2/session.zig").Session;
const Http3Session = @import("../http3/session.zig").Session;
const Link = @import("../net/transport_interface.zig").Link;
const BaseSession = @import("../downstream/multiplexed_session.zig").BaseSession;
const Sample = @import("../net/connection_memory_usage.zig").Sample;
const Socket = @import("../downstream/socket.zig").Socket;
const Thread = @import("event_loop.zig").Thread;
const Usage = @import("../net/connection_memory_usage.zig").Usage;

const allocator = sys.allocator;

/// The interval grows with the number of connections, so that measuring takes about 1% of a thread
/// at most.
const interval_ms = 100;
const connections_per_interval = 1024;
/// The kernel is queried about a silent socket in one of this many rounds: it may hold out-of-order
/// segments.
const silent_rounds = 16;

// Estimates of memory that the engine cannot measure.
/// The engine's records and the kernel's socket structure.
const socket_bytes = 4 << 10;
const tls_bytes = 20 << 10;
/// GnuTLS state and the session record.
const quic_bytes = 32 << 10;
const stream_bytes = 1 << 10;
/// A Python task with its objects, or the state of a miss.
const request_bytes = 20 << 10;
/// The most memory that one request body takes: its read window, plus its buffer.
const upload_bytes_max = 512 << 10;
/// HTTP/2 and HTTP/3 library memory beyond this is queued frames or unordered data.
const library_base_bytes_max = 96 << 10;
/// Fetches and compressors outlive a closed connection until Python ends them. Their memory is
/// assumed to halve in this time, and the remaining requests are not charged for it beyond
/// `usual_shared_bytes` each.
const release_half_life_ms = 250;
const usual_shared_bytes = 512 << 10;

/// RFC 9114 section 8.1.
const h3_excessive_load = 0x107;

/// The result of a thread's last census. Other threads read it.
const Totals = struct {
    connection_bytes: Atomic(u64) = .init(0),
    fetch_bytes: Atomic(u64) = .init(0),
    request_count: Atomic(u64) = .init(0),
};

const Connection = union(enum) {
    tcp: *Socket,
    quic: *Http3Session,

    fn usage(self: Connection) *Usage {
        return switch (self) {
            inline else => |connection| &connection.usage,
        };
    }
};

/// Iterates over the open connections of a thread. None may be closed meanwhile.
const Connections = struct {
    thread: *Thread,
    socket_index: usize = 0,
    session_index: usize = 0,

    fn next(self: *Connections) ?Connection {
        const sockets = &self.thread.worker.sockets;
        while (self.socket_index < sockets.used) {
            const socket = sockets.at(self.socket_index);
            self.socket_index += 1;
            if (socket.phase != .free) return .{ .tcp = socket };
        }
        const alarms = (self.thread.quic.load(.acquire) orelse return null).timers.items.items;
        if (self.session_index == alarms.len) return null;
        self.session_index += 1;
        return .{ .quic = Http3Session.ofAlarm(alarms[self.session_index - 1]) };
    }
};

const Candidate = struct {
    connection: Connection,
    bytes: u64,
    slowness: u64,

    fn isSlower(_: void, a: Candidate, b: Candidate) bool {
        return a.slowness > b.slowness;
    }
};

/// The bytes in use according to the last census of each thread. Any thread may call this.
pub fn usedBytes(threads: []const *Thread) u64 {
    var sum = BufferBudget.encoder_bytes.load(.monotonic);
    for (threads) |thread| sum += thread.census.ownBytes();
    return sum;
}

pub const BufferCensus = struct {
    totals: Totals = .{},
    due_ms: u64 = 0,
    due_traffic_bytes: u64 = 0,
    round: usize = 0,
    /// The shared memory of closed connections that is assumed to be in use at `releasing_ms`.
    releasing_bytes: u64 = 0,
    releasing_ms: u64 = 0,

    /// The bytes that this thread's connections and fetches held at its last census.
    pub fn ownBytes(self: *const BufferCensus) u64 {
        return self.totals.connection_bytes.load(.monotonic) +
            self.totals.fetch_bytes.load(.monotonic);
    }

    /// Take a census if one is due. It may close any connection, so call it only between two
    /// events.
    pub inline fn runIfDue(self: *BufferCensus, thread: *Thread) void {
        if (thread.worker.loop.now_ms >= self.due_ms or
            trafficBytes(thread) >= self.due_traffic_bytes)
        {
            self.run(thread);
        }
    }

    fn trafficBytes(thread: *const Thread) u64 {
        const stats = &thread.worker.loop.stats;
        return stats.bytes_sent + stats.bytes_received + thread.fetches.received_bytes;
    }

    noinline fn run(self: *BufferCensus, thread: *Thread) void {
        const loop = &thread.worker.loop;
        const threads = thread.engine.threads;
        const budget = thread.worker.options.buffer_bytes_max;
        self.measure(thread);
        const used = usedBytes(threads);
        const under_pressure = &loop.shared.buffer_budget.under_pressure;
        if (under_pressure.load(.monotonic)) {
            // Freed heap memory would otherwise stay charged to the cgroup, and kernel buffers
            // cannot reuse it.
            if (used < budget / 4 and under_pressure.swap(false, .monotonic)) sys.trimHeap();
        } else if (used > budget / 2) {
            under_pressure.store(true, .monotonic);
        }
        // Freeing an eighth more than necessary avoids sorting in every census.
        if (used > budget) self.closeSlowest(thread, used, budget - budget / 8);
        limitSendQueues(thread);
        const next_threshold = if (under_pressure.load(.monotonic)) budget else budget / 2;
        self.due_traffic_bytes = trafficBytes(thread) +
            @max(next_threshold -| used, budget / 8) / threads.len;
        self.due_ms = loop.now_ms +
            interval_ms * (1 + loop.stats.connections_open / connections_per_interval);
    }

    fn measure(self: *BufferCensus, thread: *Thread) void {
        const now_ms = thread.worker.loop.now_ms;
        var bytes: u64 = 0;
        var request_count: u64 = 0;
        self.round +%= 1;
        var connections = Connections{ .thread = thread };
        while (connections.next()) |connection| {
            switch (connection) {
                .tcp => |socket| measureSocket(
                    socket,
                    now_ms,
                    (self.round +% connections.socket_index) % silent_rounds == 0,
                ),
                .quic => |session| measureQuic(session, now_ms),
            }
            bytes += connection.usage().sample.bytes();
            request_count += connection.usage().sample.request_count;
        }
        self.totals.connection_bytes.store(bytes, .monotonic);
        self.totals.request_count.store(request_count, .monotonic);
        self.totals.fetch_bytes.store(thread.fetches.bufferedBytes(), .monotonic);
    }

    /// Close connections until all threads use `target` bytes, or this thread uses no more than its
    /// part of that.
    fn closeSlowest(self: *BufferCensus, thread: *Thread, used: u64, target: u64) void {
        const threads = thread.engine.threads;
        // A fetch by Python is not linked to a client, so all requests are charged equally for
        // fetches and compressors.
        var shared_bytes = used;
        var request_count: u64 = 0;
        for (threads) |one| {
            shared_bytes -|= one.census.totals.connection_bytes.load(.monotonic);
            request_count += one.census.totals.request_count.load(.monotonic);
        }
        const half_lives = (thread.worker.loop.now_ms - self.releasing_ms) / release_half_life_ms;
        self.releasing_bytes = std.math.shr(u64, self.releasing_bytes, half_lives);
        self.releasing_ms += half_lives * release_half_life_ms;
        const chargeable_bytes: u64 = @max(
            shared_bytes -| self.releasing_bytes * threads.len,
            @min(shared_bytes, request_count * usual_shared_bytes),
        );
        const bytes_per_request = chargeable_bytes / @max(request_count, 1);
        const own = self.totals.connection_bytes.raw +
            self.totals.request_count.raw * bytes_per_request;
        var excess: u64 = @min(used - target, own -| target / threads.len);
        if (excess == 0) return;

        var candidates: std.ArrayList(Candidate) = .empty;
        defer candidates.deinit(allocator);
        var connections = Connections{ .thread = thread };
        while (connections.next()) |connection| {
            const usage = connection.usage();
            const bytes = usage.sample.bytes() + usage.sample.request_count * bytes_per_request;
            candidates.append(allocator, .{
                .connection = connection,
                .bytes = bytes,
                .slowness = usage.slowness(bytes),
            }) catch break;
        }
        std.mem.sortUnstable(Candidate, candidates.items, {}, Candidate.isSlower);
        for (candidates.items) |candidate| {
            if (excess == 0) break;
            excess -|= candidate.bytes;
            self.releasing_bytes += candidate.bytes - candidate.connection.usage().sample.bytes();
            abi_types.bump(&thread.worker.loop.stats.buffer_drops, 1);
            switch (candidate.connection) {
                .tcp => |socket| teardown.resetSocket(&thread.worker, socket),
                .quic => |session| session.close(h3_excessive_load),
            }
        }
        self.measure(thread);
    }
};

/// A backlogged socket keeps its limit after the pressure ends, or all of them would fill up again
/// at once.
fn limitSendQueues(thread: *Thread) void {
    const is_under_pressure = thread.engine.shared.buffer_budget.isUnderPressure();
    for (0..thread.worker.sockets.used) |index| {
        const socket = thread.worker.sockets.at(index);
        if (!socket.isOpen()) continue;
        if (is_under_pressure or !socket.usage.sample.isBacklogged()) {
            socket.descriptor.limitSendQueue(is_under_pressure);
        }
    }
}

fn measureSocket(socket: *Socket, now_ms: u64, always_queries_kernel: bool) void {
    var sample = Sample{ .base_bytes = socket_bytes };
    addLink(&sample, &socket.link);
    if (socket.exchange) |exchange| addExchange(&sample, exchange);
    if (socket.tls) |channel| {
        sample.base_bytes += tls_bytes;
        sample.buffered_bytes += channel.pending.buffer.len;
        sample.has_partial_head = sample.has_partial_head or socket.phase == .handshake;
    }
    if (socket.session) |parent| {
        const session = Http2Session.of(socket);
        addSession(&sample, parent, session.library_memory.used_bytes);
        sample.buffered_bytes += session.head.buffer.len;
    }
    const descriptor = &socket.descriptor;
    var transferred_bytes = descriptor.received + descriptor.handed_to_kernel;
    const previous_bytes = socket.usage.sample.buffered_bytes;
    const is_idle = sample.buffered_bytes + sample.request_count + previous_bytes == 0 and
        !socket.link.is_blocked;
    if (always_queries_kernel or !is_idle or transferred_bytes != socket.usage.transferred_bytes) {
        const queues = sys.queuedMemory(descriptor.fd);
        sample.buffered_bytes += queues.total();
        if (queues.send_bytes > 0) transferred_bytes = descriptor.moved();
    }
    socket.usage.record(sample, transferred_bytes, now_ms);
}

fn measureQuic(session: *Http3Session, now_ms: u64) void {
    var sample = Sample{
        .base_bytes = quic_bytes,
        .buffered_bytes = session.partial_bytes,
        .has_partial_head = session.partial_bytes > 0,
    };
    addSession(&sample, &session.parent, session.library_memory.used_bytes);
    var next = session.requests;
    while (next) |request| : (next = request.next) {
        sample.buffered_bytes += request.sent.memoryBytes();
    }
    session.usage.record(sample, session.parent.moved, now_ms);
}

fn addSession(sample: *Sample, parent: *const BaseSession, library_bytes: u64) void {
    sample.base_bytes += @min(library_bytes, library_base_bytes_max);
    sample.buffered_bytes += library_bytes -| library_base_bytes_max;
    var next = parent.streams;
    while (next) |stream| : (next = stream.next) {
        sample.base_bytes += stream_bytes;
        addLink(sample, &stream.link);
        addExchange(sample, stream.exchange);
    }
}

fn addLink(sample: *Sample, link: *const Link) void {
    sample.buffered_bytes += link.pending.buffer.len +
        if (link.input.is_owned) link.input.buffer.len else 0;
    sample.has_partial_head = sample.has_partial_head or link.awaited == .head;
}

fn addExchange(sample: *Sample, exchange: *const Exchange) void {
    if (exchange.request == 0) {
        // A response that spans several slices keeps a copy of the request.
        if (exchange.source.walk != null) sample.base_bytes += exchange.head_bytes;
        return;
    }
    // Python keeps the headers in the engine's event and as its own objects.
    sample.base_bytes += request_bytes + 2 * @as(u64, exchange.head_bytes);
    if (exchange.tunnel) |pipe| {
        for (&pipe.flows) |*flow| sample.buffered_bytes += flow.pending.buffer.len;
        sample.buffered_bytes += sys.queuedMemory(pipe.origin_fd).total();
        return;
    }
    sample.request_count += 1;
    sample.buffered_bytes += exchange.source.bufferedBytes() +
        @min(exchange.uploaded_bytes, upload_bytes_max);
}
