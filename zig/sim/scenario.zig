//! The parameters of one run, drawn from its seed.
//!
//! Each run turns some behaviors off and makes others frequent. That reaches states which one
//! average mix would reach too rarely.
//!
//! Source: Groce and others, "Swarm testing", ISSTA 2012.

const std = @import("std");
const world = @import("world.zig");
const pick = world.pick;

/// A behavior occurs once in this many opportunities, or never if it is 0; see `world.oneIn`.
const Period = u32;

/// What may make the request of a well-behaved client fail.
const Faults = struct {
    origin: Period = 0,
    connect: Period = 0,
    reset: Period = 0,
    allocation: Period = 0,
    python: Period = 0,
    /// Whether the cache, the buffer budget and the limits may be too small for the load.
    is_overloaded: bool = false,
};

pub const Scenario = struct {
    /// What the site mostly serves. Slices and image conversion have the most states.
    theme: enum { mixed, large_files, images },
    node_count: u16,
    thread_count: u32,
    client_count: u32,
    /// How many resources are popular at a time, and after how many requests one is replaced.
    popular_count: u32,
    turnover_count: u32,
    /// The longest delay between waking a task and running it.
    latency_us: u64,
    think_us: u64,
    /// Whether the nodes are stopped with requests in progress.
    stops_under_load: bool,

    atypical_property: Period,
    short_io: Period,
    preemption: Period,
    purge_during_lookup: Period,
    operator_action: Period,
    slow_origin: Period,
    slow_client: Period,
    aborting_client: Period,
    http2: Period,
    compression: Period,
    range: Period,
    upload: Period,
    tunnel: Period,
    special_header: Period,
    faults: Faults,

    pub fn draw() Scenario {
        var self = Scenario{
            .theme = if (!world.oneIn(5)) .mixed else if (world.oneIn(2)) .large_files else .images,
            .node_count = pick(u16, &.{ 1, 1, 1, 2 }),
            .thread_count = pick(u32, &.{ 1, 2, 2, 3, 4 }),
            .client_count = pick(u32, &.{ 4, 16, 48 }),
            .popular_count = pick(u32, &.{ 2, 8, 40 }),
            .turnover_count = pick(u32, &.{ 5, 30, 200 }),
            .latency_us = pick(u64, &.{ 20, 300, 3000 }),
            .think_us = pick(u64, &.{ 100, 20 * world.ms, 500 * world.ms }),
            .stops_under_load = world.oneIn(8),
            .atypical_property = pick(Period, &.{ 1, 3, 8 }),
            .short_io = pick(Period, &.{ 0, 30, 3 }),
            .preemption = pick(Period, &.{ 0, 50, 5 }),
            .purge_during_lookup = pick(Period, &.{ 0, 0, 500, 40 }),
            .operator_action = pick(Period, &.{ 0, 100, 10 }),
            .slow_origin = pick(Period, &.{ 0, 10, 2 }),
            .slow_client = pick(Period, &.{ 0, 20, 4 }),
            .aborting_client = pick(Period, &.{ 0, 20, 3 }),
            .http2 = pick(Period, &.{ 0, 8, 2 }),
            .compression = pick(Period, &.{ 0, 100, 100, 10 }),
            .range = pick(Period, &.{ 0, 8, 2 }),
            .upload = pick(Period, &.{ 0, 50, 8 }),
            .tunnel = pick(Period, &.{ 0, 200, 30 }),
            .special_header = pick(Period, &.{ 0, 20, 4 }),
            .faults = if (world.oneIn(3)) .{} else .{
                .origin = pick(Period, &.{ 0, 30, 8, 3 }),
                .connect = pick(Period, &.{ 0, 0, 50, 5 }),
                .reset = pick(Period, &.{ 0, 0, 2000, 100 }),
                .allocation = pick(Period, &.{ 0, 0, 1000, 50 }),
                .python = pick(Period, &.{ 0, 200, 10 }),
                .is_overloaded = world.oneIn(2),
            },
        };
        if (self.theme != .mixed) {
            // The engine soon stops slicing or collapsing a URL whose origin misbehaves.
            self.turnover_count = 5;
            self.range, self.slow_origin = .{ 2, 2 };
        }
        if (self.theme == .large_files and world.oneIn(2)) self.purge_during_lookup = 20;
        // The protocol libraries leak memory after some failed allocations.
        if (world.isFuzzing()) self.node_count, self.faults.allocation = .{ 1, 0 };
        return self;
    }

    pub fn hasFaults(self: *const Scenario) bool {
        return !std.meta.eql(self.faults, .{});
    }

    /// Return a value for a limit: usually `ample`, but sometimes `tight` in an overloaded run.
    pub fn pickLimit(self: *const Scenario, ample: u32, tight: u32) u32 {
        return if (self.faults.is_overloaded and world.oneIn(3)) tight else ample;
    }
};
