//! Deterministic simulation of the engine; see docs/development/internals/engine-simulation.md.
//!
//! Usage: `sim WORKLOAD SEED COUNT [trace]`, with compiled sites and a certificate on standard
//! input, as tests/engine/sim runs it. COUNT is the number of requests, or of fuzzed connections.
//! It prints a JSON summary, or panics at the first violation.

const std = @import("std");
const builtin = @import("builtin");
const client = @import("sim/client.zig");
const content = @import("sim/content.zig");
const python = @import("sim/python.zig");
const fuzzer = @import("sim/fuzz/fuzzer.zig");
const heap = @import("sim/heap.zig");
const kernel = @import("sim/kernel.zig");
const network = @import("sim/network.zig");
const node = @import("sim/node.zig");
const operator = @import("sim/operator.zig");
const request = @import("sim/request.zig");
const world = @import("sim/world.zig");
const encoding = @import("src/encoding.zig");

// src/sys.zig uses these in place of libc.
pub const simulated_os = kernel;
pub const simulated_allocator = heap.allocator;

// Symbolizing a backtrace takes seconds, so only a replay does it.
pub const std_options = std.Options{ .enable_segfault_handler = false };
pub const panic = std.debug.FullPanic(reportFailure);

fn reportFailure(message: []const u8, address: ?usize) noreturn {
    if (world.is_tracing) std.debug.defaultPanic(message, address);
    std.debug.print("{s} (at 0x{x})\n", .{ message, address orelse @returnAddress() });
    std.process.exit(1);
}

/// Ends a run with large bodies early, so that each seed takes a similar time.
const moved_bytes_max = 128 << 20;
/// Longer than any fetch or connection may outlive its client.
const settle_us = 180 * world.second;
/// Ends an endless loop within one task. It is several times what the slowest seeds take.
const cpu_s_max = if (builtin.mode == .debug) 300 else 20;

pub fn main(init: std.process.Init) !void {
    const arguments = init.minimal.args.vector;
    if (arguments.len < 4) return error.MissingArguments;
    world.workload = std.meta.stringToEnum(world.Workload, std.mem.span(arguments[1])) orelse
        return error.UnknownWorkload;
    world.generator = .init(try std.fmt.parseInt(u64, std.mem.span(arguments[2]), 10));
    const count = try std.fmt.parseInt(u64, std.mem.span(arguments[3]), 10);
    world.is_tracing = arguments.len > 4;
    if (world.is_tracing) std.debug.attachSegfaultHandler();

    try std.posix.setrlimit(.CPU, .{ .cur = cpu_s_max, .max = cpu_s_max + 1 });

    var input = std.Io.File.stdin().readerStreaming(init.io, &.{});
    const encoded = try input.interface.allocRemaining(world.allocator, .unlimited);
    const Input = struct { []python.Configuration, fuzzer.Certificate };
    python.configurations, const certificate = try encoding.decode(Input, encoded, world.allocator);

    start();
    if (world.isFuzzing()) fuzz(count, certificate) else run(count);
    stop();

    var buffer: [4096]u8 = undefined;
    var output = std.Io.File.stdout().writerStreaming(init.io, &buffer);
    try world.writeSummary(&output.interface);
    try output.interface.flush();
}

fn start() void {
    world.scenario = .draw();
    if (world.is_tracing) std.debug.print("{}\n", .{world.scenario});
    heap.init();
    content.init();
    node.all = world.must(world.allocator.alloc(node.Node, world.scenario.node_count));
    for (node.all, 1..) |*each, id| each.start(@intCast(id));
    operator.reload();
}

fn run(request_count: u64) void {
    request.count_max = request_count;
    client.start(world.scenario.client_count);
    while (request.count < request.count_max and network.moved_bytes < moved_bytes_max) {
        std.debug.assert(world.runNext(world.never));
    }
    request.count_max = request.count;
    if (world.scenario.stops_under_load) return;
    while (client.active_count > 0) std.debug.assert(world.runNext(world.never));
    checkIdle();
}

fn fuzz(connection_count: u64, certificate: fuzzer.Certificate) void {
    fuzzer.start(connection_count, certificate);
    while (fuzzer.count < connection_count) std.debug.assert(world.runNext(world.never));
    world.count("connections", fuzzer.count);
    if (world.scenario.stops_under_load) return;
    while (fuzzer.active_count > 0) std.debug.assert(world.runNext(world.never));
    checkIdle();
}

/// Check before the engines stop, because stopping also frees what a running node would keep.
fn checkIdle() void {
    world.runFor(settle_us);
    for (node.all) |*each| each.checkIdle();
    node.expectNone("sockets", network.countOpen(.socket));
}

fn stop() void {
    for (node.all) |*each| each.engine.stop();
    for (node.all) |*each| each.destroy();
    inline for (.{ .socket, .listener, .udp, .eventfd, .timer }) |kind| {
        node.expectNone("descriptors", network.countOpen(kind));
    }
    heap.checkEmpty();
    world.count("requests", request.count);
}
