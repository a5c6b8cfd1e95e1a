//! State shared by all engine threads and Python: options, the event queue, counters and locks.
//!
//! Serving a fresh hit writes none of it, unless a rate limit applies.

const std = @import("std");
const abi_types = @import("abi_types.zig");
const cluster = @import("cluster.zig");
const Atomic = std.atomic.Value;
const BufferBudget = @import("limits/buffer_budget.zig").BufferBudget;
const CacheGroups = @import("cache_groups.zig").CacheGroups;
const CacheLocks = @import("cache_lock.zig").CacheLocks;
const CheckedPages = @import("checked_pages.zig").CheckedPages;
const Ledger = @import("staleness/staleness_ledger.zig").Ledger;
const PageComparisons = @import("publishing/page_comparisons.zig").PageComparisons;
const PublishedUrls = @import("publishing/published_urls.zig").PublishedUrls;
const Saturation = @import("load/saturation.zig").Saturation;
const SharedUrls = @import("shared_urls.zig").SharedUrls;
const SliceLocks = @import("slice_locks.zig").SliceLocks;
const LearnedValues = @import("learned_values.zig").LearnedValues;
const SamplingRate = @import("limits/sampling_rate.zig").SamplingRate;
const ActiveFills = @import("active_fills.zig").ActiveFills;
const ChallengeKeys = @import("../rules/access/challenge.zig").Keys;
const ClientCounts = @import("limits/client_counts.zig").ClientCounts;
const FairSlots = @import("limits/fair_slots.zig").FairSlots;
const Leases = @import("limits/revalidation_rate_limit.zig").Leases;
const PagePolicies = @import("../rules/peer_redirect_safety.zig").PagePolicies;
const RequestQuota = @import("limits/in_flight_request_limit.zig").RequestQuota;
const RateLimitBuckets = @import("../rules/rate_limit.zig").Buckets;
const PurgeHistory = @import("../slab/purge/purge_history.zig").PurgeHistory;
const PurgeSelectors = @import("../slab/purge/purge_history.zig").Selectors;
const Slab = @import("../slab/slab.zig").Slab;
const Queue = @import("queue.zig").Queue;
const SpillSpace = @import("limits/spill_space.zig").SpillSpace;
const ThreadPool = @import("thread_pool.zig").ThreadPool;
const WriteHistory = @import("write_history.zig").WriteHistory;

pub const Shared = struct {
    options: abi_types.Options,
    saturation: Saturation = .{},
    events: Queue,
    rate_limits: *RateLimitBuckets,
    challenge_keys: ChallengeKeys = .{},
    page_policies: PagePolicies = .{},
    client_counts: ClientCounts = .{},
    leases: Leases = .{},
    active_fills: ActiveFills = .{},
    routing: Atomic(abi_types.Routing) = .init(.{}),
    cluster: cluster.State = .{},
    cache_locks: CacheLocks = .{},
    slice_locks: SliceLocks = .{},
    shared_urls: SharedUrls = .{},
    published_urls: PublishedUrls = .{},
    page_comparisons: PageComparisons = .{},
    learned: LearnedValues = .{},
    checked_pages: CheckedPages = .{},
    staleness: Ledger = .{},
    advice_rate: SamplingRate = .{},
    cache_groups: CacheGroups = .{},
    purge_history: PurgeHistory = .{},
    /// When URLs were last purged. Unlike `purge_history`, this stays accurate over many purges.
    purged_urls: WriteHistory = .{},
    /// The monotonic time before which the node's writes and purges are unknown, or 0.
    history_begins_us: Atomic(u64) = .init(0),
    buffer_budget: BufferBudget,
    thread_pool: ThreadPool = .{},
    spill_space: SpillSpace = .{},
    /// Object directory counters, indexed by key digest. 0 means that no node in the cluster has
    /// the key (_core/object_location_table.pyx).
    directory_counters: Atomic(?*const [abi_types.directory_counter_count]u8) = .init(null),
    /// REPORT events that Python has not freed.
    unread_events: Atomic(u32) align(64) = .init(0),
    /// Fetches without a client, and streaming fills.
    background_count: Atomic(u32) = .init(0),
    connection_count: Atomic(u32) align(64) = .init(0),
    /// Quotas for requests awaiting a response, and for those whose response has started.
    waiting: RequestQuota,
    responding: RequestQuota,
    tunnels: FairSlots = .{},
    /// Set when the drain period is over.
    is_ending_tunnels: std.atomic.Value(bool) = .init(false),
    /// Aborts a request of any thread. Thread-safe.
    abort: *const fn (*Shared, request: u64) void,
    /// Wakes every thread, or with a handle, those that have readers of that fill. Thread-safe.
    wake: *const fn (*Shared, fill: ?u64) void,

    pub fn threadPools(self: *Shared) [3]*ThreadPool {
        const spill = &self.spill_space;
        return .{ &self.thread_pool, &spill.readers, &spill.writers };
    }

    /// Keep matching fetches in flight from storing their responses, and wake the requests that
    /// wait for them.
    pub fn recordPurge(self: *Shared, slab: *const Slab, selectors: PurgeSelectors) void {
        self.purge_history.record(slab, selectors);
        self.wakeLockWaiters();
    }

    pub fn notifyFill(self: *Shared, handle: u64) void {
        self.wake(self, handle);
    }

    /// Make the requests that wait for a cache lock check it.
    pub fn wakeLockWaiters(self: *Shared) void {
        _ = self.cache_locks.wake_count.fetchAdd(1, .seq_cst);
        self.wake(self, null);
    }
};
