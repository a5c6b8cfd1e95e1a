//! One origin, or another node, as all threads know it: its limits, its counters, how many may ask it alone.
//!
//! Owns: that record, which lasts as long as the engine, so that nobody has to count who names it. Never: its address
//! or its health; Python dials it and judges it (neuro/upstream).

const std = @import("std");
const Atomic = std.atomic.Value;
const types = @import("../shared/abi_types.zig");
const Client = @import("../tls/origin_tls.zig").Client;

/// nc_origin_options.
pub const Options = extern struct {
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
};

pub const first_byte_buckets = 27;

/// nc_origin_stats. Only 64-bit counters, so that those of threads can be summed word by word.
pub const Stats = extern struct {
    connections_open: u64 = 0,
    connections_idle: u64 = 0,
    connects: u64 = 0,
    reused: u64 = 0,
    retries: u64 = 0,
    unsolicited: u64 = 0,
    taken_from_clients: u64 = 0,
    bytes_sent: u64 = 0,
    bytes_received: u64 = 0,
    alone: u64 = 0,
    first_byte_sum_us: u64 = 0,
    status_class: [6]u64 = @splat(0),
    first_byte: [first_byte_buckets]u64 = @splat(0),

    pub fn recordHead(self: *Stats, status: u16, duration_us: u64) void {
        types.bump(&self.status_class[status / 100], 1);
        types.bump(&self.first_byte[@min(64 - @as(usize, @clz(duration_us)), first_byte_buckets - 1)], 1);
        types.bump(&self.first_byte_sum_us, duration_us);
    }
};

/// What one thread has of an origin.
pub const Lane = struct {
    stats: Stats align(64) = .{},
    /// Connections, the newest last; under the lock of that thread's pool.
    idle: std.DoublyLinkedList = .{},
    idle_count: Atomic(u32) = .init(0),
};

pub const Origin = struct {
    options: Options,
    lanes: []Lane,
    tls: Client = .{},
    next: ?*Origin = null,
    is_closed: Atomic(bool) = .init(false),
    /// So many exchanges the engine may have with it by itself; Python says so.
    allowed: Atomic(u32) = .init(0),
    /// Python has requests that wait for a connection.
    is_scarce: Atomic(bool) = .init(false),
    alone_count: Atomic(u32) align(64) = .init(0),
    open_count: Atomic(u32) = .init(0),
    idle_count: Atomic(u32) = .init(0),

    pub fn create(options: *const Options, thread_count: usize) error{OutOfMemory}!*Origin {
        const self = try std.heap.c_allocator.create(Origin);
        errdefer std.heap.c_allocator.destroy(self);
        self.* = .{ .options = options.*, .lanes = try std.heap.c_allocator.alloc(Lane, thread_count) };
        @memset(self.lanes, .{});
        return self;
    }

    pub fn destroy(self: *Origin) void {
        self.tls.deinit();
        std.heap.c_allocator.free(self.lanes);
        std.heap.c_allocator.destroy(self);
    }

    /// Counted before it is compared: Python, who allows fewer before it counts, sees the one or is seen.
    pub fn tryGoAlone(self: *Origin) bool {
        if (self.allowed.load(.monotonic) == 0) return false;
        if (self.alone_count.fetchAdd(1, .seq_cst) < self.allowed.load(.seq_cst)) return true;
        _ = self.alone_count.fetchSub(1, .seq_cst);
        return false;
    }

    pub fn readStats(self: *const Origin, out: *Stats) void {
        out.* = .{ .connections_open = self.open_count.load(.monotonic), .connections_idle = self.idle_count.load(.monotonic) };
        for (self.lanes) |*lane| types.addCounters(Stats, out, &lane.stats);
    }
};

// The figures of zig/test/engine_abi_check.c.
comptime {
    std.debug.assert(@sizeOf(Options) == 48);
    std.debug.assert(@sizeOf(Stats) == 44 * 8);
}
