//! Clients that fuzz QUIC, HTTP/3 and HTTP/2 as state machines.
//!
//! Each connection sends a long sequence of frames, most of which are valid in its current state.
//! The responses are not checked. A run fails if the engine or a library aborts, misuses memory,
//! spins, or keeps anything after the clients have left.

const std = @import("std");
const config_publish = @import("../../src/engine/config_publish.zig");
const certificate_table = @import("../../src/tls/certificate_table.zig");
const encoding = @import("../../src/encoding.zig");
const node = @import("../node.zig");
const world = @import("../world.zig");
const Http2Connection = @import("http2_connection.zig").Connection;
const QuicConnection = @import("quic_connection.zig").Connection;
const must = world.must;

/// In PEM. An Ed25519 signature has a fixed length, so packet sizes depend only on the seed.
pub const Certificate = struct { chain: []const u8, key: []const u8 };

/// The connections that have got past their handshake. No client starts one after `count_max`.
pub var count: u64 = 0;
var count_max: u64 = 0;
pub var active_count: usize = 0;

pub fn start(connection_count: u64, certificate: Certificate) void {
    count_max, active_count = .{ connection_count, world.scenario.client_count };
    if (world.workload != .http2) installCertificate(&node.all[0], certificate);
    for (must(world.allocator.alloc(Client, active_count)), 0..) |*client, index| {
        client.* = .{ .number = @intCast(index) };
        client.task.wake();
    }
}

fn installCertificate(target: *node.Node, certificate: Certificate) void {
    const table = must(encoding.encode(world.allocator, certificate_table.Description{
        .ticket_keys = &.{&@as([48]u8, @splat(1))},
        .clients = .{},
        .certificates = &.{.{
            .names = &.{"*.test"},
            .chain_pem = certificate.chain,
            .key_pem = certificate.key,
            .kind = "",
        }},
        .challenges = &.{},
    }));
    defer world.allocator.free(table);
    must(config_publish.setCredentials(target.engine, table));
}

const Client = struct {
    task: world.Task = .of(Client, step),
    /// The last byte of the client's addresses.
    number: u8,
    /// Holds everything of the current connection.
    arena: std.heap.ArenaAllocator = .init(world.allocator),
    connection: ?union(enum) { quic: *QuicConnection, http2: *Http2Connection } = null,
    steps_left: u64 = 0,
    /// One in this many pauses is long enough for timers to expire.
    long_pause_period: u64 = 0,

    fn step(self: *Client) void {
        if (self.connection == null) {
            if (count >= count_max) {
                active_count -= 1;
                return;
            }
            self.connect();
        }
        self.steps_left -= 1;
        switch (self.connection.?) {
            inline else => |connection| if (!connection.advance() or self.steps_left == 0) {
                connection.close();
                self.connection = null;
                _ = self.arena.reset(.retain_capacity);
            },
        }
        const is_long = world.oneIn(self.long_pause_period);
        const limit_us = world.pick(u64, &.{ 30 * world.ms, world.second, node.timeout_us });
        self.task.pause(1 + world.below(if (is_long) limit_us else 4 * world.scenario.latency_us));
    }

    fn connect(self: *Client) void {
        const memory = self.arena.allocator();
        self.steps_left = world.pick(u64, &.{ 10, 30, 30, 80 });
        self.long_pause_period = world.pick(u64, &.{ 0, 30, 5 });
        self.connection = switch (world.workload) {
            .quic, .http3 => .{ .quic = .open(memory, self.number) },
            .http2 => .{ .http2 = .open(memory, self.number) },
            .requests => unreachable,
        };
    }
};
