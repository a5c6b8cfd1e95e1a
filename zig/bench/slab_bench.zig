//! Slab microbenchmarks, run by bench/slab/run.py. Each prints one line of JSON.
//!
//!   slab_bench pairs slab|malloc THREADS PAIRS_PER_THREAD ARENA_BYTES SIZE_MAX < sizes
//!   slab_bench lookups OBJECTS THREADS LOOKUPS_PER_THREAD [PATTERN]
//!   slab_bench fills THREADS FILLS_PER_THREAD
//!
//! Each line of `sizes` is "bytes weight". `malloc` is glibc's unless LD_PRELOAD replaces it.

const std = @import("std");
const slab_api = @import("neurocache").slab;
const slab_bench_pairs = @import("slab_bench_pairs.zig");
const slab_bench_lookups = @import("slab_bench_lookups.zig");

pub const threads_max = 64;

pub fn nowNs(clock: std.c.clockid_t) u64 {
    var time: std.c.timespec = undefined;
    _ = std.c.clock_gettime(clock, &time);
    return @as(u64, @intCast(time.sec)) * std.time.ns_per_s + @as(u64, @intCast(time.nsec));
}

pub fn wallNs() u64 {
    return nowNs(.MONOTONIC);
}

pub fn threadCpuNs() u64 {
    return nowNs(.THREAD_CPUTIME_ID);
}

pub fn print(comptime format: []const u8, arguments: anytype) void {
    var buffer: [4096]u8 = undefined;
    const text = std.fmt.bufPrint(&buffer, format, arguments) catch unreachable;
    _ = std.c.write(1, text.ptr, text.len);
}

/// Barrier that starts the timed phase of all threads together.
pub const Gate = struct {
    waiting: std.atomic.Value(u32) = .init(0),
    is_open: std.atomic.Value(bool) = .init(false),

    pub fn wait(self: *Gate) void {
        _ = self.waiting.fetchAdd(1, .acq_rel);
        while (!self.is_open.load(.acquire)) _ = std.c.sched_yield();
    }

    pub fn open(self: *Gate, count: u32) void {
        while (self.waiting.load(.acquire) != count) _ = std.c.sched_yield();
        self.is_open.store(true, .release);
    }
};

pub fn openSlab(arena_bytes: u64) *slab_api.Slab {
    var errno: i32 = 0;
    return slab_api.Slab.open(.{ .arena_bytes = arena_bytes, .hash_key = .{ 1, 2 } }, &errno) catch
        fail("no memory for the arena");
}

pub fn fail(reason: []const u8) noreturn {
    std.debug.print("slab_bench: {s}\n", .{reason});
    std.process.exit(1);
}

fn number(arguments: []const [*:0]const u8, at: usize) u64 {
    if (at >= arguments.len) fail("too few arguments");
    return std.fmt.parseInt(u64, std.mem.span(arguments[at]), 10) catch fail("not a number");
}

pub fn main(init: std.process.Init.Minimal) void {
    const arguments = init.args.vector;
    if (arguments.len < 2) fail("which bench?");
    const command = std.mem.span(arguments[1]);
    if (std.mem.eql(u8, command, "pairs")) {
        const is_slab = std.mem.eql(u8, std.mem.span(arguments[2]), "slab");
        slab_bench_pairs.run(
            is_slab,
            @intCast(number(arguments, 3)),
            number(arguments, 4),
            number(arguments, 5),
            number(arguments, 6),
        );
    } else if (std.mem.eql(u8, command, "lookups")) {
        const only = if (arguments.len < 6) null else std.meta.stringToEnum(
            slab_bench_lookups.Pattern,
            std.mem.span(arguments[5]),
        ) orelse
            fail("unknown pattern");
        slab_bench_lookups.run(
            @intCast(number(arguments, 2)),
            @intCast(number(arguments, 3)),
            number(arguments, 4),
            only,
        );
    } else if (std.mem.eql(u8, command, "fills")) {
        slab_bench_lookups.runFills(@intCast(number(arguments, 2)), number(arguments, 3));
    } else {
        fail("unknown bench");
    }
}
