//! State of one origin or peer node, shared by all threads: limits, counters and connection slots.
//!
//! The record lives as long as the engine, so it needs no reference count. Python resolves its
//! name and runs the health checks (neuro/edge/origins).

const std = @import("std");
const sys = @import("../sys.zig");
const Atomic = std.atomic.Value;
const abi_types = @import("../shared/abi_types.zig");
const Addresses = @import("dial.zig").Addresses;
const BucketSettings = @import("bucket_gateway.zig").Settings;
const ConnectionSlots = @import("connection_slots.zig").ConnectionSlots;
const Client = @import("../tls/origin_tls.zig").Client;
const FairSlots = @import("../shared/limits/fair_slots.zig").FairSlots;
const TypicalLatency = @import("../shared/load/stall_meter.zig").TypicalLatency;

/// Limits and timeouts for an origin. Mirrors `nc_origin_options`.
pub const Options = extern struct {
    /// This and `has_configured_limit` can change. Use the methods of `Origin` to read them.
    connections_max: u32,
    idle_max: u32,
    retries_max: u32,
    head_bytes_max: u32,
    field_count_max: u32,
    first_byte_ms: u32,
    between_bytes_ms: u32,
    idle_ms: u32,
    total_ms: u32,
    life_ms: u32,
    fresh_ms: u32,
    is_lenient: u32,
    connect_ms: u32,
    is_tls: u32,
    is_peer: u32,
    has_configured_limit: u32,
};

pub const first_byte_buckets = 27;

/// Mirrors `nc_origin_stats`. All members are 64-bit counters, so per-thread copies can be summed
/// generically.
pub const Stats = extern struct {
    connections_open: u64 = 0,
    connections_idle: u64 = 0,
    connects: u64 = 0,
    reused: u64 = 0,
    retries: u64 = 0,
    retries_refused: u64 = 0,
    failovers: u64 = 0,
    bucket_fallbacks: u64 = 0,
    bucket_rejections: u64 = 0,
    breaker_opens: u64 = 0,
    unsolicited: u64 = 0,
    connections_preempted: u64 = 0,
    bytes_sent: u64 = 0,
    bytes_received: u64 = 0,
    miss_requests: u64 = 0,
    background_requests: u64 = 0,
    client_responses: u64 = 0,
    first_byte_sum_us: u64 = 0,
    status_class: [6]u64 = @splat(0),
    first_byte: [first_byte_buckets]u64 = @splat(0),

    pub fn recordHead(self: *Stats, status: u16, duration_us: u64) void {
        abi_types.bump(&self.status_class[status / 100], 1);
        abi_types.bump(
            &self.first_byte[@min(64 - @as(usize, @clz(duration_us)), first_byte_buckets - 1)],
            1,
        );
        abi_types.bump(&self.first_byte_sum_us, duration_us);
    }
};

/// One thread's counters and idle connections for an origin.
pub const ThreadState = struct {
    stats: Stats align(64) = .{},
    /// Idle connections, newest last. Guarded by the lock of that thread's pool.
    idle: std.DoublyLinkedList = .{},
    idle_count: Atomic(u32) = .init(0),
    /// Dials that wait for a Unix socket with a full backlog, oldest first.
    backlog: std.DoublyLinkedList = .{},
};

pub const Origin = struct {
    options: Options,
    per_thread: []ThreadState,
    addresses: Addresses = .{},
    tls: Client = .{},
    /// Live streams, which have `streamsMax` slots of their own.
    streams: FairSlots = .{},
    bucket: BucketSettings = .{},
    latency: TypicalLatency = .{},
    next: ?*Origin = null,
    /// Whether the origin is in `ActiveOrigins`, and its successor there.
    is_active: Atomic(bool) = .init(false),
    next_active: ?*Origin = null,
    is_closed: Atomic(bool) = .init(false),
    /// Whether Python has requests of clients waiting for a connection.
    is_scarce: Atomic(bool) = .init(false),
    slots: ConnectionSlots = .{},
    /// Requests in flight, including WebSockets and live streams. A server has one record for each
    /// combination of settings, and all of them point to the counter of the first.
    in_flight: *Atomic(u32),
    own_in_flight: Atomic(u32) = .init(0),
    open_count: Atomic(u32) = .init(0),
    idle_count: Atomic(u32) = .init(0),
    /// Counters of rare events, which any thread may increment.
    shared_stats: Stats = .{},

    pub fn create(options: *const Options, thread_count: usize) error{OutOfMemory}!*Origin {
        const self = try sys.allocator.create(Origin);
        errdefer sys.allocator.destroy(self);
        self.* = .{
            .options = options.*,
            .in_flight = &self.own_in_flight,
            .per_thread = try sys.allocator.alloc(ThreadState, thread_count),
        };
        @memset(self.per_thread, .{});
        return self;
    }

    pub fn destroy(self: *Origin) void {
        self.tls.deinit();
        self.bucket.deinit();
        sys.allocator.free(self.per_thread);
        sys.allocator.destroy(self);
    }

    /// Change the connection limit. Slots that are in use are not revoked.
    pub fn setLimit(self: *Origin, connections_max: u32, is_configured: bool) void {
        @atomicStore(u32, &self.options.connections_max, connections_max, .seq_cst);
        const flag = @intFromBool(is_configured);
        @atomicStore(u32, &self.options.has_configured_limit, flag, .seq_cst);
    }

    pub fn connectionsMax(self: *const Origin) u32 {
        return @atomicLoad(u32, &self.options.connections_max, .seq_cst);
    }

    /// Whether the operator has set the connection limit.
    pub fn hasConfiguredLimit(self: *const Origin) bool {
        return @atomicLoad(u32, &self.options.has_configured_limit, .seq_cst) != 0;
    }

    pub fn countInFlight(self: *const Origin) u32 {
        return self.in_flight.load(.monotonic);
    }

    pub fn beginRequest(self: *Origin) void {
        _ = self.in_flight.fetchAdd(1, .monotonic);
    }

    pub fn endRequest(self: *Origin) void {
        _ = self.in_flight.fetchSub(1, .monotonic);
    }

    pub fn countBusyConnections(self: *const Origin) u32 {
        return self.open_count.load(.monotonic) -| self.idle_count.load(.monotonic);
    }

    /// Whether slow clients must give up their connections. Requests for a peer do not queue, so a
    /// quarter of its connections is kept free for them.
    pub fn isScarce(self: *const Origin) bool {
        if (self.options.is_peer == 0) return self.is_scarce.load(.monotonic);
        return self.countBusyConnections() > self.connectionsMax() / 4 * 3;
    }

    /// Return the limit on live streams. Those from a peer also count toward its connections.
    pub fn streamsMax(self: *const Origin) u32 {
        if (self.options.is_peer == 0) return self.connectionsMax();
        return self.connectionsMax() / 2;
    }

    /// Increment a counter from any thread.
    pub fn count(self: *Origin, comptime counter: std.meta.FieldEnum(Stats)) void {
        _ = @atomicRmw(u64, &@field(self.shared_stats, @tagName(counter)), .Add, 1, .monotonic);
    }

    pub fn readStats(self: *const Origin, out: *Stats) void {
        out.* = .{
            .connections_open = self.open_count.load(.monotonic),
            .connections_idle = self.idle_count.load(.monotonic),
        };
        abi_types.addCounters(Stats, out, &self.shared_stats);
        for (self.per_thread) |*thread| abi_types.addCounters(Stats, out, &thread.stats);
    }
};

/// The origins that fetches have used, so that Python need not read the counters of idle ones.
/// This is a lock-free stack. Any thread may add to it, and only one may take from it.
pub const ActiveOrigins = struct {
    top: Atomic(?*Origin) = .init(null),

    pub fn add(self: *ActiveOrigins, origin: *Origin) void {
        if (origin.is_active.load(.monotonic) or origin.is_active.swap(true, .acquire)) return;
        origin.next_active = self.top.load(.monotonic);
        while (self.top.cmpxchgWeak(origin.next_active, origin, .release, .monotonic)) |top| {
            origin.next_active = top;
        }
    }

    pub fn take(self: *ActiveOrigins) ?*Origin {
        while (self.top.load(.acquire)) |origin| {
            if (self.top.cmpxchgWeak(origin, origin.next_active, .acquire, .monotonic) == null) {
                origin.is_active.store(false, .release);
                return origin;
            }
        }
        return null;
    }
};

// These values must match zig/test/engine_abi_check.c.
comptime {
    std.debug.assert(@sizeOf(Options) == 64);
    std.debug.assert(@sizeOf(Stats) == 51 * 8);
}
