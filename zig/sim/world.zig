//! What all parts of the simulation share: the random generator, the clock, the scheduler and the
//! trace. A process runs one seed, so this state is global.
//!
//! Everything that acts is a `Task`: an engine thread, a client, an origin connection or Python.
//! The scheduler runs the task that is due first, and moves the clock to its time.

const std = @import("std");
const Scenario = @import("scenario.zig").Scenario;

pub const ms = std.time.us_per_ms;
pub const second = std.time.us_per_s;
pub const never = std.math.maxInt(u64);

/// Memory of the simulation itself, which is neither checked nor made to fail.
pub const allocator = std.heap.c_allocator;

/// The checked requests of well-behaved clients, or the protocol that is fuzzed.
pub const Workload = enum { requests, quic, http3, http2 };

pub var workload: Workload = .requests;
pub var scenario: Scenario = undefined;
pub var now_us: u64 = 1000 * second;
pub var is_tracing = false;
/// A hash of all events and their times. Two runs of one seed must agree on it.
pub var trace_hash: u64 = 0;
pub var generator: std.Random.DefaultPrng = undefined;

var due: Queue = .{};
var wake_count: u64 = 0;
var counters: std.StringArrayHashMapUnmanaged(u64) = .empty;

pub fn isFuzzing() bool {
    return workload != .requests;
}

/// Unwrap the result of an operation of the simulation itself.
pub fn must(result: anytype) @typeInfo(@TypeOf(result)).error_union.payload {
    return result catch |err| fail("unexpected error {t}", .{err});
}

// ---------------------------------------------------------------- random decisions

/// Return a number from 0 to `limit - 1`.
pub fn below(limit: u64) u64 {
    return @intCast(@as(u128, generator.next()) * limit >> 64);
}

/// Return true once in `period` calls on average, or never if it is 0.
pub fn oneIn(period: u64) bool {
    return period != 0 and below(period) == 0;
}

pub fn pick(comptime T: type, choices: []const T) T {
    return choices[below(choices.len)];
}

pub fn pickText(choices: []const []const u8) []const u8 {
    return pick([]const u8, choices);
}

pub fn pickTag(comptime Enum: type) Enum {
    return pick(Enum, std.enums.values(Enum));
}

/// Return a pause of a slow client or origin. It is shorter than every timeout.
pub fn pickPauseUs() u64 {
    return below(pick(u64, &.{ ms, ms, 30 * ms, 30 * ms, 200 * ms, 1200 * ms }));
}

// ---------------------------------------------------------------- scheduling

/// Ordered by time (high half), and then by the order of the calls to `wakeAt` (low half).
const Queue = std.Treap(u128, std.math.order);

pub const Task = struct {
    run: *const fn (*Task) void,
    due_us: u64 = never,
    paused_until_us: u64 = 0,
    is_running: bool = false,
    node: Queue.Node = undefined,

    /// Return a task that calls `step` with the `Owner` whose field `task` it is.
    pub fn of(comptime Owner: type, comptime step: fn (*Owner) void) Task {
        return .{ .run = struct {
            fn run(task: *Task) void {
                step(@alignCast(@fieldParentPtr("task", task)));
            }
        }.run };
    }

    /// Run after a random scheduling delay.
    pub fn wake(self: *Task) void {
        if (self.due_us <= now_us + scenario.latency_us) return;
        self.wakeAt(now_us + 1 + below(scenario.latency_us));
    }

    /// Run at this time, unless the task is due earlier.
    pub fn wakeAt(self: *Task, wanted_us: u64) void {
        const at_us = @max(wanted_us, self.paused_until_us);
        if (self.due_us <= at_us) return;
        self.cancel();
        self.due_us = at_us;
        wake_count += 1;
        var entry = due.getEntryFor(@as(u128, at_us) << 64 | wake_count);
        entry.set(&self.node);
    }

    /// Run after this time, and not before.
    pub fn pause(self: *Task, duration_us: u64) void {
        self.cancel();
        self.paused_until_us = now_us + duration_us;
        self.wakeAt(now_us);
    }

    pub fn cancel(self: *Task) void {
        if (self.due_us == never) return;
        self.due_us = never;
        var entry = due.getEntryForExisting(&self.node);
        entry.set(null);
    }
};

/// Run the next task. Returns false if none is due by `limit_us`, or if it is the preempted one.
pub fn runNext(limit_us: u64) bool {
    const task: *Task = @alignCast(@fieldParentPtr("node", due.getMin() orelse return false));
    if (task.due_us > limit_us or task.is_running) return false;
    now_us = @max(now_us, task.due_us);
    task.cancel();
    task.is_running = true;
    task.run(task);
    task.is_running = false;
    return true;
}

pub fn runFor(duration_us: u64) void {
    const end_us = now_us + duration_us;
    while (runNext(end_us)) {}
    now_us = @max(now_us, end_us);
}

// ---------------------------------------------------------------- reporting

/// Record an event, whose arguments are integers, enums and strings.
pub fn trace(comptime format: []const u8, arguments: anytype) void {
    trace_hash = std.hash.int(trace_hash +% now_us +% format.len);
    inline for (arguments) |argument| trace_hash = switch (@typeInfo(@TypeOf(argument))) {
        .int => std.hash.int(trace_hash +% @as(u64, @intCast(argument))),
        .@"enum" => std.hash.int(trace_hash +% @backingInt(argument)),
        else => std.hash.Wyhash.hash(trace_hash, argument),
    };
    if (!is_tracing) return;
    std.debug.print("{d}.{d:0>6} ", .{ now_us / second, now_us % second });
    std.debug.print(format ++ "\n", arguments);
}

pub fn fail(comptime format: []const u8, arguments: anytype) noreturn {
    std.debug.panic(format, arguments);
}

/// Count something that a run has reached. Tests check that the workload still reaches it.
pub fn count(name: []const u8, amount: u64) void {
    if (counters.getPtr(name)) |counter| {
        counter.* += amount;
    } else {
        must(counters.put(allocator, must(allocator.dupe(u8, name)), amount));
    }
}

/// Write the trace hash and the counters as a JSON object.
pub fn writeSummary(out: *std.Io.Writer) !void {
    try out.print("{{\"trace_hash\": {d}", .{trace_hash});
    for (counters.keys(), counters.values()) |name, value| {
        try out.print(", \"{s}\": {d}", .{ name, value });
    }
    try out.writeAll("}\n");
}
