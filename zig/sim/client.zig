//! The model of a client: when it connects, sends, pauses and leaves.
//!
//! A client sends a batch of requests, pipelined or as HTTP/2 streams, and waits for all responses
//! before it sends the next batch.

const network = @import("network.zig");
const node = @import("node.zig");
const request = @import("request.zig");
const world = @import("world.zig");
const Http1Session = @import("http1_session.zig").Session;
const Http2Session = @import("http2_session.zig").Session;
const Output = @import("http1.zig").Output;

pub const batch_count_max = 6;
/// Far more than the timeouts and retries of one batch add up to.
const patience_us = 600 * world.second;

/// The clients that have not made their last request and received its response.
pub var active_count: usize = 0;

pub fn start(count: usize) void {
    active_count += count;
    for (world.must(world.allocator.alloc(Client, count)), 0..) |*client, index| {
        client.* = .{ .address = .{ 192, 0, 2, @intCast(index) } };
        client.task.wake();
    }
}

const Client = struct {
    task: world.Task = .of(Client, step),
    address: [4]u8,
    socket: ?*network.File = null,
    session: union(enum) { http1: Http1Session, http2: Http2Session } = undefined,
    output: Output = .{},
    started_us: u64 = 0,
    abort_us: u64 = world.never,
    /// How often the client will still pause during this batch.
    pause_count: u64 = 0,

    fn step(self: *Client) void {
        if (self.socket == null) {
            if (request.count >= request.count_max) {
                active_count -= 1;
                return;
            }
            self.connect();
        }
        switch (self.session) {
            inline else => |*session| if (!self.advance(session)) {
                session.deinit();
                self.socket.?.close();
                self.socket = null;
                self.output.clear();
                self.think();
            },
        }
    }

    fn connect(self: *Client) void {
        const socket = network.File.create(.socket);
        socket.owner = &self.task;
        socket.resets_on_close = world.oneIn(3);
        socket.connect(node.pick().clientPort(), self.address);
        self.socket = socket;
        if (world.oneIn(world.scenario.http2)) {
            self.session = .{ .http2 = .{ .socket = socket, .output = &self.output } };
            self.session.http2.start();
        } else {
            self.session = .{ .http1 = .{ .socket = socket, .output = &self.output } };
        }
    }

    /// Do what is due on the connection, and return whether it stays open.
    fn advance(self: *Client, session: anytype) bool {
        if (session.oldest() == null) {
            if (request.count >= request.count_max) return false;
            self.planBatch();
            session.sendBatch();
        }
        if (world.now_us >= self.abort_us) {
            self.abort_us = world.never;
            if (!session.abort()) return false;
        }
        if (!session.receive()) return false;
        const unsent_bytes = self.output.unsent().len;
        const pauses = self.pause_count > 0 and world.oneIn(2) and session.oldest() != null;
        const bytes_max = if (pauses) world.below(unsent_bytes) else unsent_bytes;
        _ = self.output.flush(self.socket.?, bytes_max);
        const oldest = session.oldest() orelse {
            self.think();
            return !world.oneIn(20);
        };
        if (world.now_us >= self.started_us + patience_us) {
            for (node.all) |*each| each.traceMisses();
            oldest.fail("it never ends");
        }
        if (pauses) self.pause();
        self.task.wakeAt(@min(self.abort_us, self.started_us + patience_us));
        return true;
    }

    fn planBatch(self: *Client) void {
        const scenario = &world.scenario;
        self.started_us = world.now_us;
        self.pause_count = if (world.oneIn(scenario.slow_client)) 1 + world.below(4) else 0;
        self.abort_us = world.never;
        if (!world.oneIn(scenario.aborting_client)) return;
        self.abort_us = world.now_us + 1 +
            if (world.oneIn(3)) world.pickPauseUs() else world.below(10 * scenario.latency_us);
    }

    fn pause(self: *Client) void {
        self.pause_count -= 1;
        const times_out = world.scenario.hasFaults() and world.oneIn(30);
        self.task.pause(if (times_out) world.below(3 * node.timeout_us) else world.pickPauseUs());
    }

    fn think(self: *Client) void {
        self.task.pause(world.below(world.scenario.think_us));
    }
};
