//! State shared by all engine threads and Python: options, the event queue, counters and locks.
//!
//! Serving a fresh hit touches none of it, unless a rate limit applies.

const std = @import("std");
const types = @import("abi_types.zig");
const Atomic = std.atomic.Value;
const BufferBudget = @import("buffer_budget.zig").BufferBudget;
const CacheLocks = @import("cache_lock.zig").CacheLocks;
const ActiveFills = @import("active_fills.zig").ActiveFills;
const Leases = @import("revalidation_rate_limit.zig").Leases;
const RequestQuota = @import("in_flight_request_limit.zig").RequestQuota;
const RateLimitBuckets = @import("../rules/rate_limit.zig").Buckets;
const Queue = @import("queue.zig").Queue;
const ThreadPool = @import("thread_pool.zig").ThreadPool;

pub const Shared = struct {
    options: types.Options,
    events: Queue,
    rate_limits: *RateLimitBuckets,
    leases: Leases = .{},
    active_fills: ActiveFills = .{},
    cache_locks: CacheLocks = .{},
    buffer_budget: BufferBudget,
    thread_pool: ThreadPool = .{},
    /// Python shadow-checks one in this many fast-path misses; 0 disables the fast path.
    check_every: Atomic(u64) align(64) = .init(0),
    /// Python increments this to invalidate all templates.
    template_generation: Atomic(u32) = .init(0),
    /// Object directory counters, indexed by key digest. 0 means that no node in the cluster has
    /// the key (_core/object_location_table.pyx).
    directory_counters: Atomic(?*const [types.directory_counter_count]u8) = .init(null),
    long_count: Atomic(u32) align(64) = .init(0),
    report_count: Atomic(u32) = .init(0),
    connection_count: Atomic(u32) align(64) = .init(0),
    /// Quotas for requests awaiting a response, and for those whose response has started.
    waiting: RequestQuota,
    responding: RequestQuota,
};
