//! Deterministic simulation of the engine; see docs/development/internals/engine-simulation.md.
//!
//! Usage: `sim SEED REQUESTS [trace]`, with compiled sites on standard input, as tests/engine/sim
//! runs it. It prints a JSON summary, or panics at the first violation.

const std = @import("std");
const builtin = @import("builtin");
const client = @import("sim/client.zig");
const content = @import("sim/content.zig");
const control_plane = @import("sim/control_plane.zig");
const heap = @import("sim/heap.zig");
const kernel = @import("sim/kernel.zig");
const network = @import("sim/network.zig");
const node = @import("sim/node.zig");
const operator = @import("sim/operator.zig");
const request = @import("sim/request.zig");
const world = @import("sim/world.zig");
const Reader = @import("src/shared/binary_reader.zig").Reader;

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
    if (arguments.len < 3) return error.MissingArguments;
    world.generator = .init(try std.fmt.parseInt(u64, std.mem.span(arguments[1]), 10));
    request.count_max = try std.fmt.parseInt(u64, std.mem.span(arguments[2]), 10);
    world.is_tracing = arguments.len > 3;
    if (world.is_tracing) std.debug.attachSegfaultHandler();

    try std.posix.setrlimit(.CPU, .{ .cur = cpu_s_max, .max = cpu_s_max + 1 });

    var input = std.Io.File.stdin().readerStreaming(init.io, &.{});
    var sites = Reader{ .bytes = try input.interface.allocRemaining(world.allocator, .unlimited) };
    control_plane.configurations = try sites.value([]control_plane.Configuration, world.allocator);

    start();
    run();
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
    client.start(world.scenario.client_count);
}

fn run() void {
    while (request.count < request.count_max and network.moved_bytes < moved_bytes_max) {
        std.debug.assert(world.runNext(world.never));
    }
    request.count_max = request.count;
    if (world.scenario.stops_under_load) return;
    while (client.active_count > 0) std.debug.assert(world.runNext(world.never));
    // Check before the engines stop, because stopping also frees what a running node would keep.
    world.runFor(settle_us);
    for (node.all) |*each| each.checkIdle();
    node.expectNone("sockets", network.countOpen(.socket));
}

fn stop() void {
    for (node.all) |*each| each.engine.stop();
    for (node.all) |*each| each.destroy();
    inline for (.{ .socket, .listener, .eventfd }) |kind| {
        node.expectNone("descriptors", network.countOpen(kind));
    }
    heap.checkEmpty();
    world.count("requests", request.count);
}
