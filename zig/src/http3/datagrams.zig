//! Batched UDP I/O for QUIC, with one socket per thread.
//!
//! The kernel coalesces received datagrams (UDP_GRO) and segments sent ones (UDP_SEGMENT), which
//! together halve the cost of a large response. A BPF program steers each datagram to the thread
//! encoded in its connection ID.

const std = @import("std");
const sys = @import("../sys.zig");

const SOL_UDP = 17;
const UDP_SEGMENT = 103;
const UDP_GRO = 104;
const IPPROTO_IP = 0;
const IP_MTU_DISCOVER = 10;
const IP_PKTINFO = 8;
const IPPROTO_IPV6 = 41;
const IPV6_MTU_DISCOVER = 23;
const IPV6_RECVPKTINFO = 49;
const IPV6_PKTINFO = 50;
const PMTUDISC_PROBE = 3;
const SO_ATTACH_REUSEPORT_CBPF = 51;
const SO_RCVBUF = 8;
const SO_SNDBUF = 7;
const SO_REUSEPORT = 15;
const SOCK_DGRAM_FLAGS = 2 | 0o2000000 | 0o4000; // SOCK_DGRAM, CLOEXEC, NONBLOCK
const MSG_DONTWAIT = 0x40;
const errno_io = 5;

/// The most that GRO coalesces into one buffer.
pub const datagram_bytes_max = 65535;
/// Buffers per `recvmmsg` call. Each holds one datagram or a coalesced run.
pub const batch_count = 8;
/// Most segments per send (UDP_MAX_SEGMENTS in kernels before 6.9).
pub const segment_count_max = 64;
/// Enough for a burst from a few clients. `net.core.rmem_max` may cap it.
const socket_buffer_bytes: c_int = 4 << 20;

const Vector = extern struct { base: [*]u8, length: usize };
const Message = extern struct {
    name: ?*anyopaque = null,
    name_length: u32 = 0,
    vectors: *const Vector,
    vector_count: usize = 1,
    control: ?*anyopaque = null,
    control_length: usize = 0,
    flags: c_int = 0,
};
const BatchMessage = extern struct { message: Message, length: c_uint = 0 };
const ControlHead = extern struct { length: usize, level: c_int, kind: c_int };
const control_bytes = 128;
const Filter = extern struct { code: u16, jump_true: u8 = 0, jump_false: u8 = 0, value: u32 };
const Program = extern struct { count: u16, filters: [*]const Filter };

extern "c" fn socket(family: c_int, kind: c_int, protocol: c_int) c_int;
extern "c" fn getsockname(fd: c_int, address: *anyopaque, length: *u32) c_int;
extern "c" fn bind(fd: c_int, address: *const anyopaque, length: u32) c_int;
extern "c" fn setsockopt(fd: c_int, level: c_int, name: c_int, value: *const anyopaque, length: u32) c_int;
extern "c" fn recvmmsg(fd: c_int, messages: [*]BatchMessage, count: c_uint, flags: c_int, timeout: ?*anyopaque) c_int;
extern "c" fn sendmsg(fd: c_int, message: *const Message, flags: c_int) isize;

/// A datagram's remote and local address. Replies are sent from the same local address.
pub const Route = struct { remote: sys.Address, local: sys.Address };

/// Return 0 if no UDP socket uses the address, or else the errno of binding it. `open` would join
/// another program's SO_REUSEPORT group, whose sockets would then receive the datagrams.
pub fn probeAddress(address: *const sys.Address) c_int {
    const fd = socket(address.family(), SOCK_DGRAM_FLAGS, 0);
    if (fd < 0) return sys.errno();
    defer _ = sys.close(fd);
    return if (bind(fd, &address.bytes, address.length) == 0) 0 else sys.errno();
}

/// Return a bound UDP socket, or -1 with errno set. All threads must bind the same address in
/// thread order.
pub fn open(address: *const sys.Address) c_int {
    const fd = socket(address.family(), SOCK_DGRAM_FLAGS, 0);
    if (fd < 0) return -1;
    const on: c_int = 1;
    if (setsockopt(fd, 1, SO_REUSEPORT, &on, 4) != 0 or bind(fd, &address.bytes, address.length) != 0) {
        _ = sys.close(fd);
        return -1;
    }
    // These options are best effort.
    const probe: c_int = PMTUDISC_PROBE;
    for ([_]struct { c_int, c_int, *const c_int }{
        .{ SOL_UDP, UDP_GRO, &on },
        .{ 1, SO_RCVBUF, &socket_buffer_bytes },
        .{ 1, SO_SNDBUF, &socket_buffer_bytes },
        .{ IPPROTO_IP, IP_PKTINFO, &on },
        .{ IPPROTO_IP, IP_MTU_DISCOVER, &probe },
        .{ IPPROTO_IPV6, IPV6_RECVPKTINFO, &on },
        .{ IPPROTO_IPV6, IPV6_MTU_DISCOVER, &probe },
    }) |option| _ = setsockopt(fd, option[0], option[1], option[2], 4);
    return fd;
}

/// Return the address that a socket is bound to, or null on error.
pub fn addressOf(fd: c_int) ?sys.Address {
    var address = sys.Address{};
    return if (getsockname(fd, &address.bytes, &address.length) == 0) address else null;
}

/// Attach a BPF program that picks the thread: the first connection ID byte modulo `thread_count`.
/// That is byte 6 of a long header and byte 1 of a short one (RFC 8999 section 5). It applies to
/// the entire SO_REUSEPORT group.
pub fn steer(fd: c_int, thread_count: u32) bool {
    const filters = [_]Filter{
        .{ .code = 0x30, .value = 0 }, // load byte 0
        .{ .code = 0x45, .jump_false = 2, .value = 0x80 }, // is it a long header?
        .{ .code = 0x30, .value = 6 },
        .{ .code = 0x05, .value = 1 }, // jump over the next one
        .{ .code = 0x30, .value = 1 },
        .{ .code = 0x94, .value = thread_count }, // modulo
        .{ .code = 0x16, .value = 0 }, // return it
    };
    const program = Program{ .count = filters.len, .filters = &filters };
    return setsockopt(fd, 1, SO_ATTACH_REUSEPORT_CBPF, &program, @sizeOf(Program)) == 0;
}

/// Reusable buffers for one `recvmmsg` call.
pub const Batch = struct {
    buffers: [batch_count][datagram_bytes_max]u8,
    controls: [batch_count][control_bytes]u8 align(8),
    addresses: [batch_count]sys.Address,
    vectors: [batch_count]Vector,
    messages: [batch_count]BatchMessage,

    /// Receive a batch without blocking, and return the number of entries.
    pub fn receive(self: *Batch, fd: c_int) usize {
        for (&self.messages, 0..) |*one, index| {
            self.vectors[index] = .{ .base = &self.buffers[index], .length = datagram_bytes_max };
            one.* = .{ .message = .{
                .name = &self.addresses[index].bytes,
                .name_length = self.addresses[index].bytes.len,
                .vectors = &self.vectors[index],
                .control = &self.controls[index],
                .control_length = control_bytes,
            } };
        }
        return @intCast(@max(recvmmsg(fd, &self.messages, batch_count, MSG_DONTWAIT, null), 0));
    }

    pub const Entry = struct { route: Route, bytes: []const u8, segment_bytes: usize };

    /// Return one entry: coalesced datagrams from one client, all but the last `segment_bytes`
    /// long.
    pub fn entry(self: *Batch, index: usize, own: *const sys.Address) Entry {
        const one = &self.messages[index];
        self.addresses[index].length = one.message.name_length;
        const bytes = self.buffers[index][0..one.length];
        var out = Entry{
            .route = .{ .remote = self.addresses[index], .local = own.* },
            .bytes = bytes,
            .segment_bytes = @max(bytes.len, 1),
        };
        var at: usize = 0;
        const control = self.controls[index][0..@min(one.message.control_length, control_bytes)];
        while (at + @sizeOf(ControlHead) <= control.len) {
            const head: *const ControlHead = @ptrCast(@alignCast(control[at..].ptr));
            if (head.length < @sizeOf(ControlHead) or at + head.length > control.len) break;
            read(&out, head, control[at + @sizeOf(ControlHead) .. at + head.length]);
            at += std.mem.alignForward(usize, head.length, 8);
        }
        return out;
    }

    fn read(out: *Entry, head: *const ControlHead, data: []const u8) void {
        const local = &out.route.local.bytes;
        if (head.level == SOL_UDP and head.kind == UDP_GRO and data.len >= 4) {
            const size = std.mem.readInt(i32, data[0..4], .native);
            if (size > 0) out.segment_bytes = @intCast(size);
        } else if (head.level == IPPROTO_IP and head.kind == IP_PKTINFO and data.len >= 12) {
            // On a dual-stack socket, an IPv4 address also arrives as IPV6_PKTINFO.
            if (out.route.local.length == 16) @memcpy(local[4..8], data[4..8]);
        } else if (head.level == IPPROTO_IPV6 and head.kind == IPV6_PKTINFO and data.len >= 20) {
            @memcpy(local[8..24], data[0..16]);
        }
    }
};

pub const Sent = enum { taken, full, unsegmented };

/// Send `bytes` as datagrams of `segment_bytes` each. The last may be shorter.
pub fn send(fd: c_int, route: *const Route, bytes: []const u8, segment_bytes: usize) Sent {
    var control: [control_bytes]u8 align(8) = @splat(0);
    var length = putSource(&control, &route.local);
    if (segment_bytes < bytes.len) {
        var size: [2]u8 = undefined;
        std.mem.writeInt(u16, &size, @intCast(segment_bytes), .native);
        length += put(control[length..], SOL_UDP, UDP_SEGMENT, &size);
    }
    const vector = Vector{ .base = @constCast(bytes.ptr), .length = bytes.len };
    const message = Message{
        .name = @constCast(&route.remote.bytes),
        .name_length = route.remote.length,
        .vectors = &vector,
        .control = if (length > 0) &control else null,
        .control_length = length,
    };
    while (sendmsg(fd, &message, MSG_DONTWAIT) < 0) switch (sys.errno()) {
        sys.errno_interrupted => {},
        sys.errno_again => return .full,
        // Segmentation fails on a network card without checksum offload.
        errno_io => return if (segment_bytes < bytes.len) .unsegmented else .taken,
        // Treat other errors (no route, too large, firewall) as packet loss.
        else => return .taken,
    };
    return .taken;
}

fn putSource(control: []u8, local: *const sys.Address) usize {
    if (local.length == 16) {
        if (std.mem.allEqual(u8, local.bytes[4..8], 0)) return 0;
        var info: [12]u8 = @splat(0); // interface, source, (unused) destination
        info[4..8].* = local.bytes[4..8].*;
        return put(control, IPPROTO_IP, IP_PKTINFO, &info);
    }
    if (std.mem.allEqual(u8, local.bytes[8..24], 0)) return 0;
    var info: [20]u8 = @splat(0); // source, interface
    info[0..16].* = local.bytes[8..24].*;
    return put(control, IPPROTO_IPV6, IPV6_PKTINFO, &info);
}

fn put(control: []u8, level: c_int, kind: c_int, data: []const u8) usize {
    const head = ControlHead{ .length = @sizeOf(ControlHead) + data.len, .level = level, .kind = kind };
    @memcpy(control[0..@sizeOf(ControlHead)], std.mem.asBytes(&head));
    @memcpy(control[@sizeOf(ControlHead)..][0..data.len], data);
    return std.mem.alignForward(usize, head.length, 8);
}

const testing = std.testing;

test "each datagram reaches the thread that its connection ID names, with the address it was sent to" {
    const thread_count = 3;
    var address = sys.Address.parse("127.0.0.1", 0).?;
    var sockets: [thread_count]c_int = undefined;
    for (&sockets) |*fd| {
        fd.* = open(&address);
        try testing.expect(fd.* >= 0);
        address = addressOf(fd.*).?;
    }
    defer for (sockets) |fd| {
        _ = sys.close(fd);
    };
    try testing.expect(steer(sockets[0], thread_count));
    const client = open(&sys.Address.parse("127.0.0.2", 0).?);
    defer _ = sys.close(client);
    const origin = addressOf(client).?;
    const batch = try testing.allocator.create(Batch);
    defer testing.allocator.destroy(batch);
    for (0..32) |number| {
        var datagram: [90]u8 = @splat(7);
        const is_long = number % 2 == 0;
        for (0..3) |segment| {
            datagram[segment * 30] = if (is_long) 0xc0 else 0x40;
            datagram[segment * 30 + @as(usize, if (is_long) 6 else 1)] = @intCast(number);
        }
        const route = Route{ .remote = address, .local = origin };
        try testing.expectEqual(.taken, send(client, &route, &datagram, 30));
        const target = sockets[number % thread_count];
        try testing.expect(sys.waitReadable(target, 5000));
        var length: usize = 0;
        for (0..batch.receive(target)) |index| {
            const entry = batch.entry(index, &address);
            try testing.expectEqualSlices(u8, origin.bytes[0..8], entry.route.remote.bytes[0..8]);
            try testing.expectEqualSlices(u8, address.bytes[0..8], entry.route.local.bytes[0..8]);
            length += entry.bytes.len;
        }
        try testing.expectEqual(datagram.len, length);
    }
}
