//! What an answer is made with: as much of a thread as those may see who answer.
//!
//! Owns: the turn's clocks and tables, the thread's counters and rings, and its output: heads and small bodies gather
//! there for the one link that is being served. Never: sockets, sessions, epoll, nor any other exchange.

const std = @import("std");
const sys = @import("../sys.zig");
const steady = @import("../monotonic_clock.zig");
const date = @import("../http/date.zig");
const types = @import("../shared/abi_types.zig");
const queue_of = @import("../shared/queue.zig");
const site_counts = @import("../shared/site_counts.zig");
const sites_of = @import("../rules/sites.zig");
const text_log = @import("../shared/access_log_ring.zig");
const Link = @import("../net/link.zig").Link;
const Shared = @import("../shared/shared_state.zig").Shared;
const Slab = @import("../slab/slab.zig").Slab;

/// Heads and bodies of a corked batch; holds the largest head and still a small body.
const out_bytes = 131072;
const batch_count_max = 64;

/// Filled when an answer begins, recorded when it ends (accounting.zig).
pub const Account = struct {
    access: types.Access = .{},
    started_us: u64 = 0,
    timed_as: Timed = .nothing,
    /// Of its site; set when the answer is over.
    row: u16 = 0,
};

/// Among which durations an answer counts; refusals and tunnels among none.
pub const Timed = enum(u8) { hit, other, nothing };

pub const Turn = struct {
    slab: *Slab,
    shared: *Shared,
    /// Of the thread.
    number: u32,
    stats: types.Stats align(128) = .{},
    site_rows: []site_counts.Row = &.{},
    access_ring: queue_of.Ring(types.Access) = .{},
    text_ring: text_log.Ring = .{},
    /// Requests so far, and until the next one that the text log shows.
    serial: u64 = 0,
    text_countdown: u32 = 0,

    /// Events of its own requests, the oldest first.
    own_events: std.DoublyLinkedList = .{},

    /// The generation of the sites; see shared/rcu.zig.
    sites_seen: std.atomic.Value(u64) = .init(0),
    /// In force for this turn.
    sites: *const sites_of.Table = undefined,
    /// Clients of TLS have to show a certificate.
    requires_certificate: bool = false,
    /// The field that tells of HTTP/3; empty where there is none.
    alt_svc: []const u8 = "",
    is_draining: bool = false,

    now_ms: u64 = 0,
    /// Steady microseconds of the newest clock read: set at the start of a turn and by each flush.
    now_us: u64 = 0,
    turn_us: u64 = 0,
    wall_turn_us: u64 = 0,
    wall_s: u64 = 0,
    date_s: u64 = 0,
    date_text: [date.imf_length]u8 = undefined,

    out_length: usize = 0,
    batch_count: usize = 0,
    /// The target of the current request, if it had dot segments.
    target: [types.key_bytes_max]u8 = undefined,
    key: [types.key_bytes_max]u8 = undefined,
    variant_key: [types.key_bytes_max]u8 = undefined,
    /// Finished answers that wait for their flush.
    batch: [batch_count_max]Account = undefined,
    out: [out_bytes]u8 = undefined,

    // ------------------------------------------------------------ clocks

    pub fn readClocks(self: *Turn) void {
        self.turn_us = sys.steadyMicroseconds();
        self.wall_turn_us = sys.wallMicroseconds();
        self.now_us = self.turn_us;
        self.now_ms = self.turn_us / 1000;
        self.wall_s = self.wall_turn_us / 1_000_000;
        steady.note(self.wall_turn_us, sys.bootMicroseconds());
        self.slab.eviction.clock_s.store(@intCast(self.wall_s), .monotonic);
    }

    pub fn readSteadyClock(self: *Turn) void {
        self.now_us = sys.steadyMicroseconds();
    }

    /// Wall microseconds of the newest clock read.
    pub fn wallUs(self: *const Turn) u64 {
        return self.wall_turn_us + (self.now_us - self.turn_us);
    }

    pub fn dateText(self: *Turn) []const u8 {
        if (self.date_s != self.wall_s) {
            self.date_s = self.wall_s;
            date.format(&self.date_text, self.wall_s);
        }
        return &self.date_text;
    }

    // ------------------------------------------------------------ output

    pub fn written(self: *Turn) []u8 {
        return self.out[0..self.out_length];
    }

    /// Room for `count` bytes at the end of the output, which belongs to this link.
    pub fn reserve(self: *Turn, link: *Link, count: usize) []u8 {
        if (self.out.len - self.out_length < count) self.spill(link);
        return self.out[self.out_length..];
    }

    pub fn commit(self: *Turn, count: usize) void {
        self.out_length += count;
    }

    pub fn emit(self: *Turn, link: *Link, bytes: []const u8) void {
        @memcpy(self.reserve(link, bytes.len)[0..bytes.len], bytes);
        self.commit(bytes.len);
    }

    /// Moves the output to the link, behind what waits there.
    pub fn spill(self: *Turn, link: *Link) void {
        if (!link.pending.append(self.written())) link.is_broken = true;
        self.out_length = 0;
    }

    /// An answer that is whole in the output; `row` is that of `Exchange.takeRow`.
    pub fn addToBatch(self: *Turn, access: *const types.Access, timed_as: Timed, row: u16) void {
        self.batch[self.batch_count] = .{ .access = access.*, .started_us = self.now_us, .timed_as = timed_as, .row = row };
        self.batch_count += 1;
    }

    pub fn isBatchFull(self: *const Turn) bool {
        return self.batch_count == batch_count_max or self.out_length > out_bytes / 2;
    }

    // ------------------------------------------------------------ rings

    /// The thread's share of the rings in which finished answers and the texts of requests wait for Python. Whoever
    /// gets an error calls `freeRings`.
    pub fn makeRings(self: *Turn) error{NoMemory}!void {
        const options = &self.shared.options;
        self.site_rows = try site_counts.create();
        if (options.access_text_bytes > 0) {
            const count = shareOf(options.access_text_bytes, options);
            const bytes = sys.malloc(count) orelse return error.NoMemory;
            self.text_ring.bytes = @as([*]u8, @ptrCast(bytes))[0..count];
        }
        if (options.access_ring_count == 0) return;
        const count = shareOf(options.access_ring_count, options);
        const slots = sys.malloc(@as(usize, count) * @sizeOf(types.Access)) orelse return error.NoMemory;
        self.access_ring.slots = @as([*]types.Access, @ptrCast(@alignCast(slots)))[0..count];
    }

    fn shareOf(amount: u32, options: *const types.Options) u32 {
        return std.math.floorPowerOfTwo(u32, @max(amount / options.thread_count, 1));
    }

    pub fn freeRings(self: *Turn) void {
        if (self.site_rows.len > 0) sys.free(self.site_rows.ptr);
        if (self.access_ring.slots.len > 0) sys.free(self.access_ring.slots.ptr);
        if (self.text_ring.bytes.len > 0) sys.free(self.text_ring.bytes.ptr);
    }
};
