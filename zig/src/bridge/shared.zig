//! What all threads of an engine have in common, with each other and with Python's.
//!
//! Owns: the options, the queue of events, and the counts and tables that any thread may write. Never: a thread, a
//! socket or a request. A hit on a fresh object touches none of it.

const std = @import("std");
const types = @import("types.zig");
const Joins = @import("joins.zig").Joins;
const Leases = @import("lease.zig").Leases;
const Places = @import("places.zig").Places;
const Queue = @import("queue.zig").Queue;

pub const Shared = struct {
    options: types.Options,
    events: Queue,
    leases: Leases = .{},
    joins: Joins = .{},
    connection_count: std.atomic.Value(u32) align(64) = .init(0),
    /// For requests that wait for an answer, and for those whose answer has begun.
    waiting: Places,
    answered: Places,
};
