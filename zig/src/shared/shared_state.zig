//! What all threads of an engine have in common, with each other and with Python's.
//!
//! Owns: the options, the queue of events, and the counts and tables that any thread may write. Never: a thread, a
//! socket or a request. A hit on a fresh object touches none of it.

const std = @import("std");
const types = @import("abi_types.zig");
const Atomic = std.atomic.Value;
const BufferBudget = @import("buffer_budget.zig").BufferBudget;
const Flights = @import("cache_lock.zig").Flights;
const Joins = @import("active_fills.zig").Joins;
const Leases = @import("revalidation_lock.zig").Leases;
const Places = @import("request_quota.zig").Places;
const Queue = @import("queue.zig").Queue;

pub const Shared = struct {
    options: types.Options,
    events: Queue,
    leases: Leases = .{},
    joins: Joins = .{},
    flights: Flights = .{},
    buffer_budget: BufferBudget = .{},
    /// For misses that threads fetch by themselves. One of so many is judged again by Python; 0: they fetch none.
    check_every: Atomic(u64) align(64) = .init(0),
    /// Python's answers are of one era.
    era: Atomic(u32) = .init(0),
    /// By the digest of a key: 0 where no node of the group holds it (_core/metadata_table.pyx).
    holdings: Atomic(?*const [types.holding_count]u8) = .init(null),
    long_count: Atomic(u32) align(64) = .init(0),
    report_count: Atomic(u32) = .init(0),
    connection_count: Atomic(u32) align(64) = .init(0),
    /// For requests that wait for an answer, and for those whose answer has begun.
    waiting: Places,
    answered: Places,
};
