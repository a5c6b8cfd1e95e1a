//! Per-thread context for request handlers during one event loop iteration.
//!
//! It holds the cached clocks, the active tables, the thread's counters and rings, and an output
//! buffer that batches heads and small bodies for the link being served. It gives no access to
//! sockets, sessions, epoll or other exchanges.

const std = @import("std");
const checked_pages = @import("../shared/checked_pages.zig");
const sys = @import("../sys.zig");
const wall_clock_offset = @import("../wall_clock_offset.zig");
const date = @import("../http/date.zig");
const abi_types = @import("../shared/abi_types.zig");
const queue = @import("../shared/queue.zig");
const request_history = @import("../shared/request_history.zig");
const site_response_counters = @import("../shared/site_response_counters.zig");
const challenge = @import("../rules/access/challenge.zig");
const geo_database = @import("../net/geo_database.zig");
const response_headers = @import("../rules/response_headers.zig");
const rule_table = @import("../rules/rule_table.zig");
const site_table = @import("../rules/site_table.zig");
const thread_pool = @import("../shared/thread_pool.zig");
const AccessLogQueue = @import("../access_log/records.zig").Queue;
const ClusterView = @import("../shared/cluster.zig").View;
const Link = @import("../net/transport_interface.zig").Link;
const LocalAlias = @import("../net/local_alias.zig").Alias;
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;
const Object = @import("../arena/object_layout.zig").Object;
const Shared = @import("../shared/shared_state.zig").Shared;
const Slab = @import("../slab/slab.zig").Slab;
const stall_meter = @import("../shared/load/stall_meter.zig");

/// Size of the output buffer. It fits the largest response head plus a small body.
const out_bytes = 131072;
const batch_count_max = 64;

/// Access record of a response in progress; request_logging.zig records it when the response ends.
pub const Account = struct {
    access: abi_types.Access = .{},
    started_us: u64 = 0,
    timed_as: Timed = .nothing,
    /// Set when the response ends.
    attribution: Attribution = .{},
    /// Whether a miss was served from a peer's cache.
    is_peer_hit: bool = false,
};

/// Where and how a response is counted.
pub const Attribution = struct {
    /// The site's row in shared/site_response_counters.zig.
    row: u16 = 0,
    purpose: Purpose = .visit,
};

/// Why a client has sent a request. A browser may never display what it loads before a click, so
/// request_logging.zig counts only the bytes of such a response.
pub const Purpose = enum(u8) {
    visit,
    /// The node's speculation rules or `Link` headers have caused it. If the page is displayed
    /// later, neuro/edge/displayed_prefetches.py adds a hit.
    predicted,
    /// Any other prefetch, such as one by the site's own markup. Every client can claim this.
    prefetch,
};

/// The latency histogram that a response counts in. Rejections, tunnels and aborts count in none.
pub const Timed = enum(u8) { hit, other, nothing };

pub const LoopContext = struct {
    slab: *Slab,
    shared: *Shared,
    /// Index of this thread.
    number: u32,
    stats: abi_types.Stats align(128) = .{},
    /// The parent of the accounts of this thread's connections and misses. Memory that is between
    /// two owners, or outlives its owner for the duration of a job, is charged to it directly.
    memory: MemoryAccount = .{},
    site_rows: []site_response_counters.Row = &.{},
    access_ring: queue.Ring(abi_types.Access) = .{},
    /// Whether the next access record wakes Python; see `Engine.pollAccess`.
    is_access_awaited: std.atomic.Value(bool) = .init(false),
    access_log: ?*AccessLogQueue = null,
    history: ?*request_history.Recorder = null,
    /// Last serial issued, and requests remaining until the next one is sampled for the access log.
    serial: u64 = 0,
    text_countdown: u32 = 0,

    /// Events for this thread's misses, oldest first.
    local_events: std.DoublyLinkedList = .{},
    completions: thread_pool.Completions = .{},

    /// Generation of the site table that this thread has seen; see shared/rcu.zig.
    sites_seen: std.atomic.Value(u64) = .init(0),
    /// The site table for this iteration.
    sites: *const site_table.Table = undefined,
    /// The other nodes, for this iteration.
    cluster: *const ClusterView = &.{},
    geo: geo_database.Databases = geo_database.no_databases,
    geo_seen: [2]std.atomic.Value(u64) = @splat(.init(0)),
    local_alias: *const LocalAlias = &.{},
    local_alias_seen: std.atomic.Value(u64) = .init(0),
    /// Whether TLS clients must present a certificate.
    requires_certificate: bool = false,
    /// The Alt-Svc header line; empty if HTTP/3 is disabled.
    alt_svc: []const u8 = "",
    is_draining: bool = false,
    /// Whether the requests are hypothetical; see engine/dry_run.zig.
    is_dry_run: bool = false,

    now_ms: u64 = 0,
    /// Monotonic time in microseconds, updated at the start of an iteration and by each flush.
    now_us: u64 = 0,
    stalls: stall_meter.StallMeter = .{},
    iteration_us: u64 = 0,
    wall_iteration_us: u64 = 0,
    wall_s: u64 = 0,
    date_s: u64 = 0,
    date_text: [date.imf_length]u8 = undefined,

    out_length: usize = 0,
    batch_count: usize = 0,
    /// The target of the current request, if it had dot segments.
    target: [abi_types.key_bytes_max]u8 = undefined,
    key: [abi_types.key_bytes_max]u8 = undefined,
    variant_key: [abi_types.key_bytes_max]u8 = undefined,
    /// The site's rules, applied to the current request.
    evaluation: rule_table.Evaluation = .{},
    rule_scratch: rule_table.Scratch = undefined,
    /// Finished responses that are recorded after the next flush.
    batch: [batch_count_max]Account = undefined,
    out: [out_bytes]u8 = undefined,

    /// Run `job` on the thread pool. This event loop calls `job.done` afterward, never from here.
    pub fn submit(self: *LoopContext, job: *thread_pool.Job) void {
        self.shared.thread_pool.submit(job, &self.completions);
    }

    /// Whether optional work must stop; see shared/load/saturation.zig.
    pub fn isSaturated(self: *const LoopContext) bool {
        return self.shared.saturation.findRemainingMs(self.now_ms) > 0;
    }

    // ------------------------------------------------------------ clocks

    pub fn readClocks(self: *LoopContext) void {
        self.readMonotonicClock();
        self.iteration_us = self.now_us;
        self.wall_iteration_us = sys.wallMicroseconds();
        self.now_ms = self.iteration_us / 1000;
        self.wall_s = self.wall_iteration_us / 1_000_000;
        const boot_us = sys.bootMicroseconds();
        wall_clock_offset.record(self.wall_iteration_us, boot_us);
        self.slab.enforcePurgeDeadline(boot_us);
        self.slab.eviction.policy.clock.setWall(@intCast(self.wall_s));
    }

    pub fn readMonotonicClock(self: *LoopContext) void {
        const now_us = sys.monotonicMicroseconds();
        const gap_us = now_us -| self.now_us;
        self.stalls.recordGap(gap_us);
        // The process may have been paused in the middle of an iteration.
        if (gap_us > stall_meter.gap_us_max) self.slab.enforcePurgeDeadline(sys.bootMicroseconds());
        self.now_us = now_us;
    }

    /// Return the wall time of the latest clock read, in microseconds.
    pub fn wallUs(self: *const LoopContext) u64 {
        return self.wall_iteration_us + (self.now_us - self.iteration_us);
    }

    pub inline fn now(self: *const LoopContext) checked_pages.Now {
        return .{ .monotonic_ms = self.now_ms, .wall_ms = self.wall_iteration_us / 1000 };
    }

    /// Whether a complete object predates a change of its site; see shared/checked_pages.zig.
    pub inline fn isOutdated(self: *const LoopContext, object: *const Object) bool {
        return self.shared.checked_pages.isOutdated(object, self.now());
    }

    pub fn dateText(self: *LoopContext) []const u8 {
        if (self.date_s != self.wall_s) {
            self.date_s = self.wall_s;
            date.format(&self.date_text, self.wall_s);
        }
        return &self.date_text;
    }

    // ------------------------------------------------------------ output

    pub fn written(self: *LoopContext) []u8 {
        return self.out[0..self.out_length];
    }

    /// Return space for at least `count` bytes at the end of the output for `link`, and for the
    /// headers that a site's rules add.
    pub fn reserve(self: *LoopContext, link: *Link, count: usize) []u8 {
        if (self.out.len - self.out_length < count + response_headers.added_bytes_max) {
            self.spill(link);
        }
        return self.out[self.out_length..];
    }

    pub fn challengeIssuer(self: *LoopContext) challenge.Issuer {
        return .{ .keys = &self.shared.challenge_keys, .stats = &self.stats };
    }

    pub fn commit(self: *LoopContext, count: usize) void {
        self.out_length += count;
    }

    pub fn emit(self: *LoopContext, link: *Link, bytes: []const u8) void {
        @memcpy(self.reserve(link, bytes.len)[0..bytes.len], bytes);
        self.commit(bytes.len);
    }

    /// Move the buffered output to the end of the link's pending bytes.
    pub fn spill(self: *LoopContext, link: *Link) void {
        if (!link.pending.append(link.memory, self.written())) link.is_broken = true;
        self.out_length = 0;
    }

    /// Add a fully buffered response to the batch.
    pub fn addToBatch(
        self: *LoopContext,
        access: *const abi_types.Access,
        timed_as: Timed,
        attribution: Attribution,
    ) void {
        self.batch[self.batch_count] = .{
            .access = access.*,
            .started_us = self.now_us,
            .timed_as = timed_as,
            .attribution = attribution,
        };
        self.batch_count += 1;
    }

    pub fn isBatchFull(self: *const LoopContext) bool {
        return self.batch_count == batch_count_max or self.out_length > out_bytes / 2;
    }

    // ------------------------------------------------------------ rings

    /// Allocate this thread's counters, history and access record ring. On error, the caller must
    /// call `deinit`.
    pub fn makeRings(self: *LoopContext) error{NoMemory}!void {
        const options = &self.shared.options;
        self.site_rows = try site_response_counters.create();
        if (options.access_text_bytes > 0) self.history = try request_history.Recorder.create();
        if (options.access_ring_count == 0) return;
        const count = shareOf(options.access_ring_count, options);
        const slots = sys.allocateBytes(@as(usize, count) * @sizeOf(abi_types.Access)) orelse {
            return error.NoMemory;
        };
        self.access_ring.slots = std.mem.bytesAsSlice(abi_types.Access, slots);
    }

    /// Return the size of one thread's ring, if all threads have `amount` together.
    pub fn shareOf(amount: u32, options: *const abi_types.Options) u32 {
        return std.math.floorPowerOfTwo(u32, @max(amount / options.thread_count, 1));
    }

    pub fn deinit(self: *LoopContext) void {
        if (self.site_rows.len > 0) std.c.free(self.site_rows.ptr);
        sys.freeBytes(std.mem.sliceAsBytes(self.access_ring.slots));
        if (self.history) |history| history.destroy();
    }
};
