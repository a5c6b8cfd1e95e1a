//! Batched UDP I/O for QUIC, with one socket per thread.
//!
//! The kernel coalesces received datagrams (UDP_GRO) and segments sent ones (UDP_SEGMENT), which
//! together halve the cost of a large response. A BPF program steers each datagram to the thread
//! encoded in its connection ID.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");
const linux = std.os.linux;

/// The most that GRO coalesces into one buffer.
pub const datagram_bytes_max = 65535;
/// The most that one send may contain, after the IPv6 and UDP headers.
pub const send_bytes_max = datagram_bytes_max - 40 - 8;
/// Buffers per `recvmmsg` call. Each holds one datagram or a coalesced run.
pub const batch_count = 8;
/// Most segments per send (UDP_MAX_SEGMENTS in kernels before 6.9).
pub const segment_count_max = 64;
/// Enough for a burst from a few clients. `net.core.rmem_max` may cap it.
const socket_buffer_bytes: c_int = 4 << 20;

const control_bytes = 128;

/// A datagram's remote and local address. Replies are sent from the same local address.
pub const Route = struct { remote: sys.Address, local: sys.Address };

/// Return 0 if no UDP socket uses the address, or else the errno of binding it. `open` would join
/// another program's SO_REUSEPORT group, whose sockets would then receive the datagrams.
pub fn probeAddress(address: *const sys.Address) c_int {
    const fd = sys.os.socket(address.family(), linux.SOCK.DGRAM | sys.socket_flags, 0);
    if (fd < 0) return sys.errno();
    defer _ = sys.os.close(fd);
    return if (sys.os.bind(fd, @ptrCast(&address.bytes), address.length) == 0) 0 else sys.errno();
}

/// Return a bound UDP socket, or -1 with errno set. All threads must bind the same address in
/// thread order.
pub fn open(address: *const sys.Address) c_int {
    const fd = sys.os.socket(address.family(), linux.SOCK.DGRAM | sys.socket_flags, 0);
    if (fd < 0) return -1;
    const on: c_int = 1;
    if (!sys.setOption(fd, linux.SOL.SOCKET, linux.SO.REUSEPORT, &on) or
        !sys.enableDualStack(fd, address) or
        sys.os.bind(fd, @ptrCast(&address.bytes), address.length) != 0)
    {
        _ = sys.os.close(fd);
        return -1;
    }
    // These options are best effort.
    const probe: c_int = linux.IP.PMTUDISC_PROBE;
    for ([_]struct { i32, u32, *const c_int }{
        .{ linux.IPPROTO.UDP, linux.UDP.GRO, &on },
        .{ linux.SOL.SOCKET, linux.SO.RCVBUF, &socket_buffer_bytes },
        .{ linux.SOL.SOCKET, linux.SO.SNDBUF, &socket_buffer_bytes },
        .{ linux.IPPROTO.IP, linux.IP.PKTINFO, &on },
        .{ linux.IPPROTO.IP, linux.IP.MTU_DISCOVER, &probe },
        .{ linux.IPPROTO.IPV6, linux.IPV6.RECVPKTINFO, &on },
        .{ linux.IPPROTO.IPV6, linux.IPV6.MTU_DISCOVER, &probe },
    }) |option| {
        _ = sys.setOption(fd, option[0], option[1], option[2]);
    }
    return fd;
}

/// Return the address that a socket is bound to, or null on error.
pub fn addressOf(fd: c_int) ?sys.Address {
    var address = sys.Address{};
    if (sys.os.getsockname(fd, @ptrCast(&address.bytes), &address.length) == 0) return address;
    return null;
}

/// Attach a BPF program that picks the thread: the first connection ID byte modulo `thread_count`.
/// That is byte 6 of a long header and byte 1 of a short one (RFC 8999 section 5). It applies to
/// the entire SO_REUSEPORT group.
pub fn steer(fd: c_int, thread_count: u32) bool {
    const load_byte = c.BPF_LD | c.BPF_B | c.BPF_ABS;
    var filters = [_]c.sock_filter{
        .{ .code = load_byte, .k = 0 },
        // Skip two instructions if the header is short.
        .{ .code = c.BPF_JMP | c.BPF_JSET, .jf = 2, .k = 0x80 },
        .{ .code = load_byte, .k = 6 },
        .{ .code = c.BPF_JMP | c.BPF_JA, .k = 1 },
        .{ .code = load_byte, .k = 1 },
        .{ .code = c.BPF_ALU | c.BPF_MOD, .k = thread_count },
        .{ .code = c.BPF_RET | c.BPF_A },
    };
    const program = c.sock_fprog{ .len = filters.len, .filter = &filters };
    return sys.setOption(fd, linux.SOL.SOCKET, linux.SO.ATTACH_REUSEPORT_CBPF, &program);
}

/// Reusable buffers for one `recvmmsg` call.
pub const Batch = struct {
    buffers: [batch_count][datagram_bytes_max]u8,
    controls: [batch_count][control_bytes]u8 align(8),
    addresses: [batch_count]sys.Address,
    vectors: [batch_count]std.posix.iovec,
    messages: [batch_count]linux.mmsghdr,

    /// Receive a batch without blocking, and return the number of entries.
    pub fn receive(self: *Batch, fd: c_int) usize {
        for (&self.messages, 0..) |*one, index| {
            self.vectors[index] = .{ .base = &self.buffers[index], .len = datagram_bytes_max };
            one.* = .{ .len = 0, .hdr = .{
                .name = @ptrCast(&self.addresses[index].bytes),
                .namelen = self.addresses[index].bytes.len,
                .iov = self.vectors[index..].ptr,
                .iovlen = 1,
                .flags = 0,
                .control = &self.controls[index],
                .controllen = control_bytes,
            } };
        }
        if (sys.is_simulated) return sys.os.recvmmsg(fd, &self.messages);
        return @intCast(@max(
            c.recvmmsg(fd, @ptrCast(&self.messages), batch_count, linux.MSG.DONTWAIT, null),
            0,
        ));
    }

    pub const Entry = struct { route: Route, bytes: []const u8, segment_bytes: usize };

    /// Return one entry: coalesced datagrams from one client, all but the last `segment_bytes`
    /// long.
    pub fn entry(self: *Batch, index: usize, own: *const sys.Address) Entry {
        const one = &self.messages[index];
        self.addresses[index].length = one.hdr.namelen;
        const bytes = self.buffers[index][0..one.len];
        var out = Entry{
            .route = .{ .remote = self.addresses[index], .local = own.* },
            .bytes = bytes,
            .segment_bytes = @max(bytes.len, 1),
        };
        var at: usize = 0;
        const control = self.controls[index][0..@min(one.hdr.controllen, control_bytes)];
        while (at + @sizeOf(linux.cmsghdr) <= control.len) {
            const head: *const linux.cmsghdr = @ptrCast(@alignCast(control[at..].ptr));
            if (head.len < @sizeOf(linux.cmsghdr) or at + head.len > control.len) break;
            read(&out, head, control[at + @sizeOf(linux.cmsghdr) .. at + head.len]);
            at += std.mem.alignForward(usize, head.len, 8);
        }
        return out;
    }

    fn read(out: *Entry, head: *const linux.cmsghdr, data: []const u8) void {
        const local = &out.route.local.bytes;
        if (head.level == linux.IPPROTO.UDP and head.type == linux.UDP.GRO and data.len >= 4) {
            const size = std.mem.readInt(i32, data[0..4], .native);
            if (size > 0) out.segment_bytes = @intCast(size);
        } else if (head.level == linux.IPPROTO.IP and
            head.type == linux.IP.PKTINFO and
            data.len >= 12)
        {
            // On a dual-stack socket, an IPv4 address also arrives as IPV6_PKTINFO.
            if (out.route.local.length == @sizeOf(linux.sockaddr.in)) {
                @memcpy(local[4..8], data[4..8]);
            }
        } else if (head.level == linux.IPPROTO.IPV6 and
            head.type == linux.IPV6.PKTINFO and
            data.len >= 20)
        {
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
        length += put(control[length..], linux.IPPROTO.UDP, linux.UDP.SEGMENT, &size);
    }
    const vector = sys.Vector{ .base = bytes.ptr, .len = bytes.len };
    const message = linux.msghdr_const{
        .name = @ptrCast(&route.remote.bytes),
        .namelen = route.remote.length,
        .iov = &.{vector},
        .iovlen = 1,
        .flags = 0,
        .control = if (length > 0) &control else null,
        .controllen = length,
    };
    while (sys.os.sendmsg(fd, &message, linux.MSG.DONTWAIT) < 0) switch (sys.errno()) {
        c.EINTR => {},
        c.EAGAIN => return .full,
        // Segmentation fails on a network card without checksum offload.
        c.EIO => return if (segment_bytes < bytes.len) .unsegmented else .taken,
        // Treat other errors (no route, too large, firewall) as packet loss.
        else => return .taken,
    };
    return .taken;
}

fn putSource(control: []u8, local: *const sys.Address) usize {
    if (local.length == @sizeOf(linux.sockaddr.in)) {
        if (std.mem.allEqual(u8, local.bytes[4..8], 0)) return 0;
        var info: [12]u8 = @splat(0); // interface, source, (unused) destination
        info[4..8].* = local.bytes[4..8].*;
        return put(control, linux.IPPROTO.IP, linux.IP.PKTINFO, &info);
    }
    if (std.mem.allEqual(u8, local.bytes[8..24], 0)) return 0;
    var info: [20]u8 = @splat(0); // source, interface
    info[0..16].* = local.bytes[8..24].*;
    return put(control, linux.IPPROTO.IPV6, linux.IPV6.PKTINFO, &info);
}

fn put(control: []u8, level: c_int, kind: c_int, data: []const u8) usize {
    const head = linux.cmsghdr{
        .len = @sizeOf(linux.cmsghdr) + data.len,
        .level = level,
        .type = kind,
    };
    @memcpy(control[0..@sizeOf(linux.cmsghdr)], std.mem.asBytes(&head));
    @memcpy(control[@sizeOf(linux.cmsghdr)..][0..data.len], data);
    return std.mem.alignForward(usize, head.len, 8);
}

const testing = std.testing;

test "each datagram reaches the thread that its connection ID names, with its destination address" {
    const thread_count = 3;
    var address = sys.Address.parse("127.0.0.1", 0).?;
    var sockets: [thread_count]c_int = undefined;
    for (&sockets) |*fd| {
        fd.* = open(&address);
        try testing.expect(fd.* >= 0);
        address = addressOf(fd.*).?;
    }
    defer for (sockets) |fd| {
        _ = std.c.close(fd);
    };
    try testing.expect(steer(sockets[0], thread_count));
    const client = open(&sys.Address.parse("127.0.0.2", 0).?);
    defer _ = std.c.close(client);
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
