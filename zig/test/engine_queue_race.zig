//! Race test of the queue between the engine and Python, with several producers and one consumer.
//!
//! Runs under ThreadSanitizer. A corrupted list shows up as a race, and a lost wakeup as a timeout.

const std = @import("std");
const shared_queue = @import("neurocache").engine.queue;

const test_producer_count = 4;
const test_node_count = 10_000;
const TestNode = struct { node: shared_queue.Node = .{}, producer: u32 = 0, number: u32 = 0 };

fn produce(queue: *shared_queue.Queue, nodes: []TestNode) void {
    for (nodes) |*item| queue.push(&item.node);
}

test "nothing is lost or reordered between several producers and a sleeping consumer" {
    var queue: shared_queue.Queue = undefined;
    try queue.init();
    defer queue.deinit();
    const nodes = try std.testing.allocator.alloc(TestNode, test_producer_count * test_node_count);
    defer std.testing.allocator.free(nodes);
    var threads: [test_producer_count]std.Thread = undefined;
    for (&threads, 0..) |*thread, producer| {
        const own = nodes[producer * test_node_count ..][0..test_node_count];
        for (own, 0..) |*item, number| {
            item.* = .{ .producer = @intCast(producer), .number = @intCast(number) };
        }
        thread.* = try std.Thread.spawn(.{}, produce, .{ &queue, own });
    }
    var expected: [test_producer_count]u32 = @splat(0);
    var total: usize = 0;
    while (total < nodes.len) {
        if (queue.pop()) |node| {
            const item: *TestNode = @fieldParentPtr("node", node);
            try std.testing.expectEqual(expected[item.producer], item.number);
            expected[item.producer] += 1;
            total += 1;
            continue;
        }
        queue.unsignal();
        if (!queue.isEmpty()) continue;
        // Sleep like the event loop, but with a timeout, because a lost wakeup would hang here.
        try std.testing.expect(shared_queue.waitReadable(queue.event_fd, 60_000));
    }
    for (threads) |thread| thread.join();
    try std.testing.expectEqual(null, queue.pop());
}
