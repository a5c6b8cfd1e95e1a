//! Virtual UDP between the QUIC fuzzer's clients and a node. The last byte of an IPv4 address
//! identifies the client.

const std = @import("std");
const sys = @import("../src/sys.zig");
const network = @import("network.zig");
const world = @import("world.zig");
const allocator = world.allocator;
const must = world.must;

pub const Datagram = struct { source: sys.Address, local: [4]u8, bytes: []const u8 };

/// The sockets of the nodes, in the order of their threads.
pub var sockets: std.ArrayList(*network.File) = .empty;
var inboxes: [256]std.Deque([]u8) = @splat(.empty);

/// Deliver a datagram to the thread that its connection ID names, like `datagrams.steer`.
pub fn sendToNode(port: u16, source: sys.Address, local: [4]u8, bytes: []const u8) void {
    const socket = sockets.items[bytes[if (bytes[0] & 0x80 != 0) 6 else 1] % sockets.items.len];
    std.debug.assert(socket.address.port() == port);
    const copy = must(allocator.dupe(u8, bytes));
    const datagram = Datagram{ .source = source, .local = local, .bytes = copy };
    must(socket.datagrams.pushBack(allocator, datagram));
    network.moved_bytes += bytes.len;
    socket.notify();
}

pub fn sendToClient(client_number: u8, bytes: []const u8) void {
    world.trace("client {d} gets a datagram of {d} bytes", .{ client_number, bytes.len });
    must(inboxes[client_number].pushBack(allocator, must(allocator.dupe(u8, bytes))));
    network.moved_bytes += bytes.len;
}

/// Return a client's oldest datagram, which the caller frees.
pub fn takeForClient(client_number: u8) ?[]u8 {
    return inboxes[client_number].popFront();
}

pub fn clear(client_number: u8) void {
    while (takeForClient(client_number)) |bytes| allocator.free(bytes);
}
