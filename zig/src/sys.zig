//! Thin libc wrappers for the engine: memory, sockets, epoll and clocks.
//!
//! std.posix is avoided because its wrappers turn EAGAIN into error sets, which adds branches to
//! the hit path.

const std = @import("std");
const c = @import("c");
const root = @import("root");
const linux = std.os.linux;

/// Whether this is the deterministic simulation, whose root file replaces the kernel and the heap.
pub const is_simulated = @hasDecl(root, "simulated_os");

/// The libc functions for sockets, epoll, eventfds, clocks, mutexes, sleeping and random bytes.
pub const os = if (is_simulated) root.simulated_os else std.c;

/// The source of all heap memory of the engine.
pub const allocator: std.mem.Allocator =
    if (is_simulated) root.simulated_allocator else std.heap.c_allocator;

/// Allocate `count` bytes, which may be 0, with the alignment of malloc. Unlike `allocator.alloc`
/// in a safe build, this does not fill them, which costs time and makes unused pages resident.
pub fn allocateBytes(count: usize) ?[]align(16) u8 {
    if (count == 0) return &.{};
    const start = allocator.rawAlloc(count, .@"16", @returnAddress()) orelse return null;
    return @alignCast(start[0..count]);
}

/// Free a whole result of `allocateBytes`. An empty slice is ignored.
pub fn freeBytes(bytes: []const u8) void {
    if (bytes.len > 0) allocator.rawFree(@constCast(bytes), .@"16", @returnAddress());
}

/// It is not ASCII, and eight of them are not a valid pointer.
pub const poison_byte = 0xaa;

/// In the simulation, overwrite memory that must not be read any more.
pub inline fn poison(bytes: []u8) void {
    if (is_simulated) @memset(bytes, poison_byte);
}

/// In the simulation, check that borrowed text has not been freed.
pub inline fn assertNotPoisoned(text: []const u8) void {
    if (is_simulated and text.len > 0 and text[0] == poison_byte) @panic("use of freed text");
}

/// The flags of every socket that the engine opens or accepts.
pub const socket_flags = linux.SOCK.CLOEXEC | linux.SOCK.NONBLOCK;

pub const Vector = std.posix.iovec_const;

/// Set a socket option to what `value` points to. Returns false and sets errno on failure.
pub fn setOption(fd: c_int, level: i32, name: u32, value: anytype) bool {
    return os.setsockopt(fd, level, name, value, @sizeOf(@TypeOf(value.*))) == 0;
}

/// Make an unbound IPv6 socket accept IPv4 too, even if `net.ipv6.bindv6only` is set.
pub fn enableDualStack(fd: c_int, address: *const Address) bool {
    const off: c_int = 0;
    return address.family() != linux.AF.INET6 or
        setOption(fd, linux.IPPROTO.IPV6, linux.IPV6.V6ONLY, &off);
}

/// Read a socket option into `out`. An older kernel may fill only the start of it.
fn getOption(fd: c_int, level: i32, name: u32, out: anytype) bool {
    var length: linux.socklen_t = @sizeOf(@TypeOf(out.*));
    return os.getsockopt(fd, level, name, out, &length) == 0;
}

/// Return the bytes in the socket's send queue that the peer has not acknowledged.
pub fn unacknowledgedBytes(fd: c_int) u64 {
    var count: c_int = 0;
    return if (os.ioctl(fd, linux.T.IOCOUTQ, &count) == 0) @intCast(@max(count, 0)) else 0;
}

/// Return the bytes waiting in the socket's receive queue.
pub fn unreadBytes(fd: c_int) u64 {
    var count: c_int = 0;
    return if (os.ioctl(fd, linux.T.FIONREAD, &count) == 0) @intCast(@max(count, 0)) else 0;
}

/// Kernel memory in the queues of a socket, including the overhead of each packet.
pub const QueuedMemory = struct {
    receive_bytes: u64,
    send_bytes: u64,

    pub fn total(self: QueuedMemory) u64 {
        return self.receive_bytes + self.send_bytes;
    }
};

/// Return a socket's kernel memory use from SO_MEMINFO (see sock_diag(7)), or its queue lengths if
/// that is unsupported.
pub fn queuedMemory(fd: c_int) QueuedMemory {
    var info: [c.SK_MEMINFO_VARS]u32 = undefined;
    if (!getOption(fd, linux.SOL.SOCKET, linux.SO.MEMINFO, &info)) {
        return .{ .receive_bytes = unreadBytes(fd), .send_bytes = unacknowledgedBytes(fd) };
    }
    // TCP counts its send queue in wmem_queued, a Unix socket in wmem_alloc.
    return .{
        .receive_bytes = info[c.SK_MEMINFO_RMEM_ALLOC],
        .send_bytes = @max(info[c.SK_MEMINFO_WMEM_QUEUED], info[c.SK_MEMINFO_WMEM_ALLOC]),
    };
}

/// Largest send queue with which a socket is closed. The kernel keeps it outside the buffer budget.
pub const orphan_bytes_max = 32768;

/// Whether close() would leave more than `orphan_bytes_max` in the kernel.
pub fn hasLongSendQueue(fd: c_int) bool {
    return queuedMemory(fd).send_bytes > orphan_bytes_max;
}

/// Limit the unsent bytes that the kernel accepts.
pub fn limitUnsentBytes(fd: c_int, count: c_int) void {
    _ = setOption(fd, linux.IPPROTO.TCP, linux.TCP.NOTSENT_LOWAT, &count);
}

/// Return freed heap memory to the system. It may take milliseconds.
pub fn trimHeap() void {
    _ = c.malloc_trim(0);
}

/// Return the whole pages within heap memory to the system. They read as zeros afterward. A safe
/// build fills `undefined` buffers, which makes them resident even if they are never used.
pub fn discardPages(bytes: []u8) void {
    const pages = wholePages(bytes);
    if (is_simulated or pages.len == 0) return;
    _ = std.c.madvise(@ptrCast(@alignCast(pages.ptr)), pages.len, std.c.MADV.DONTNEED);
}

fn wholePages(bytes: []u8) []u8 {
    const address, const page_bytes = .{ @intFromPtr(bytes.ptr), std.heap.pageSize() };
    const start = std.mem.alignForward(usize, address, page_bytes);
    const end = std.mem.alignBackward(usize, address + bytes.len, page_bytes);
    return if (start < end) bytes[start - address .. end - address] else &.{};
}

pub fn fillRandom(out: []u8) bool {
    return os.getrandom(out.ptr, out.len, 0) == out.len;
}

/// Fill `to` with random bytes from the kernel, and retry after an error. Reads of up to 256 bytes
/// are never short.
pub fn fillRandomRetrying(to: []u8) void {
    var rest = to;
    while (rest.len > 0) {
        const count = os.getrandom(rest.ptr, @min(rest.len, 256), 0);
        if (count > 0) rest = rest[@intCast(count)..];
    }
}

pub fn errno() i32 {
    return std.c._errno().*;
}

/// Whether an accept error means resource exhaustion, so that an immediate retry would spin.
pub fn isExhausted(code: i32) bool {
    return switch (code) {
        c.ENFILE, c.EMFILE, c.ENOBUFS, c.ENOMEM => true,
        else => false,
    };
}

fn readMicroseconds(clock: linux.clockid_t) u64 {
    var now: linux.timespec = undefined;
    _ = os.clock_gettime(clock, &now);
    const seconds: u64 = @intCast(now.sec);
    const nanoseconds: u64 = @intCast(now.nsec);
    return seconds * std.time.us_per_s + nanoseconds / std.time.ns_per_us;
}

/// Return the wall-clock time in microseconds since the Unix epoch.
pub fn wallMicroseconds() u64 {
    return readMicroseconds(.REALTIME);
}

/// Return CLOCK_MONOTONIC in microseconds.
pub fn monotonicMicroseconds() u64 {
    return readMicroseconds(.MONOTONIC);
}

/// Return CLOCK_BOOTTIME in microseconds, which keeps running during suspend.
pub fn bootMicroseconds() u64 {
    return readMicroseconds(.BOOTTIME);
}

/// Return the CPU time of the calling thread in microseconds.
pub fn threadCpuMicroseconds() u64 {
    return readMicroseconds(.THREAD_CPUTIME_ID);
}

pub fn createEpoll() c_int {
    return os.epoll_create1(linux.EPOLL.CLOEXEC);
}

pub fn watch(epoll: c_int, fd: c_int, events: u32, tag: u64) bool {
    var event = linux.epoll_event{ .events = events, .data = .{ .u64 = tag } };
    return os.epoll_ctl(epoll, linux.EPOLL.CTL_ADD, fd, &event) == 0;
}

pub fn rewatch(epoll: c_int, fd: c_int, events: u32, tag: u64) void {
    var event = linux.epoll_event{ .events = events, .data = .{ .u64 = tag } };
    _ = os.epoll_ctl(epoll, linux.EPOLL.CTL_MOD, fd, &event);
}

pub fn unwatch(epoll: c_int, fd: c_int) void {
    _ = os.epoll_ctl(epoll, linux.EPOLL.CTL_DEL, fd, null);
}

// These use raw system calls. In a threaded process the libc wrappers are cancellation points,
// which cost two atomic operations per call.

fn recv(fd: isize, to: [*]u8, count: usize, flags: isize) isize {
    if (is_simulated) return os.recv(@intCast(fd), to[0..count], flags);
    return c.syscall(
        @backingInt(linux.SYS.recvfrom),
        fd,
        to,
        count,
        flags,
        @as(usize, 0),
        @as(usize, 0),
    );
}

fn send(fd: isize, from: [*]const u8, count: usize, flags: isize) isize {
    return c.syscall(
        @backingInt(linux.SYS.sendto),
        fd,
        from,
        count,
        flags,
        @as(usize, 0),
        @as(usize, 0),
    );
}

fn sendmsg(fd: isize, message: *const linux.msghdr_const, flags: isize) isize {
    return c.syscall(@backingInt(linux.SYS.sendmsg), fd, message, flags);
}

pub fn receive(fd: c_int, to: []u8) isize {
    return recv(fd, to.ptr, to.len, linux.MSG.DONTWAIT);
}

/// Result of a nonblocking read from a transport.
pub const Received = union(enum) { bytes: usize, nothing, end, failed };

pub fn tryReceive(fd: c_int, to: []u8) Received {
    const result = receive(fd, to);
    if (result > 0) return .{ .bytes = @intCast(result) };
    if (result == 0) return .end;
    return if (errno() == c.EAGAIN or errno() == c.EINTR) .nothing else .failed;
}

pub fn hasBytes(fd: c_int) bool {
    var byte: [1]u8 = undefined;
    return recv(fd, &byte, 1, linux.MSG.DONTWAIT | linux.MSG.PEEK) > 0;
}

pub fn sendVectors(fd: c_int, vectors: []const Vector) isize {
    if (is_simulated) return os.writev(fd, vectors);
    const flags = linux.MSG.DONTWAIT | linux.MSG.NOSIGNAL;
    if (vectors.len == 1) return send(fd, vectors[0].base, vectors[0].len, flags);
    const message = linux.msghdr_const{
        .name = null,
        .namelen = 0,
        .iov = vectors.ptr,
        .iovlen = vectors.len,
        .control = null,
        .controllen = 0,
        .flags = 0,
    };
    return sendmsg(fd, &message, flags);
}

/// Send without blocking. Returns the bytes accepted, or null if the connection has failed.
pub fn trySend(fd: c_int, vectors: []const Vector) ?usize {
    while (true) {
        const result = sendVectors(fd, vectors);
        if (result >= 0) return @intCast(result);
        if (errno() == c.EINTR) continue;
        return if (errno() == c.EAGAIN) 0 else null;
    }
}

pub fn waitReadable(fd: c_int, timeout_ms: c_int) bool {
    var entry = linux.pollfd{ .fd = fd, .events = linux.POLL.IN, .revents = 0 };
    return os.poll((&entry)[0..1], 1, timeout_ms) == 1;
}

pub const Address = extern struct {
    /// A raw sockaddr_in or sockaddr_in6.
    bytes: [@sizeOf(linux.sockaddr.in6)]u8 align(8) = @splat(0),
    length: u32 = @sizeOf(linux.sockaddr.in6),

    pub fn parse(host: [*:0]const u8, port_number: u16) ?Address {
        var address = Address{};
        std.mem.writeInt(u16, address.bytes[2..4], port_number, .big);
        if (c.inet_pton(linux.AF.INET, host, &address.bytes[4]) == 1) {
            std.mem.writeInt(u16, address.bytes[0..2], linux.AF.INET, .native);
            address.length = @sizeOf(linux.sockaddr.in);
        } else if (c.inet_pton(linux.AF.INET6, host, &address.bytes[8]) == 1) {
            std.mem.writeInt(u16, address.bytes[0..2], linux.AF.INET6, .native);
        } else {
            return null;
        }
        return address;
    }

    /// Build an address from 4 or 16 bytes in network order.
    pub fn of(raw: []const u8) Address {
        var address = Address{};
        const is_ipv4 = raw.len == 4;
        const address_family: u16 = if (is_ipv4) linux.AF.INET else linux.AF.INET6;
        std.mem.writeInt(u16, address.bytes[0..2], address_family, .native);
        @memcpy(address.bytes[if (is_ipv4) 4 else 8..][0..raw.len], raw);
        return address;
    }

    pub fn family(self: *const Address) u16 {
        return std.mem.readInt(u16, self.bytes[0..2], .native);
    }

    pub fn port(self: *const Address) u16 {
        return std.mem.readInt(u16, self.bytes[2..4], .big);
    }

    /// Copy the IP address to `out` and return its version, 4 or 6. IPv4-mapped addresses count as
    /// 4.
    pub fn copyTo(self: *const Address, out: *[16]u8) u8 {
        out.* = @splat(0);
        if (self.family() == linux.AF.INET) {
            out[0..4].* = self.bytes[4..8].*;
            return 4;
        }
        const mapped = [12]u8{ 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff };
        if (std.mem.eql(u8, self.bytes[8..20], &mapped)) {
            out[0..4].* = self.bytes[20..24].*;
            return 4;
        }
        out.* = self.bytes[8..24].*;
        return 6;
    }
};

pub const address_text_bytes = c.INET6_ADDRSTRLEN;

/// Format an IP address. `family` is 4 or 6. IPv4 is formatted by hand, because libc uses sprintf.
pub fn writeAddress(family: u8, address: *const [16]u8, out: *[address_text_bytes]u8) []const u8 {
    if (family == 6) return std.mem.span(c.inet_ntop(linux.AF.INET6, address, out, out.len));
    var at: usize = 0;
    for (address[0..4]) |part| {
        for ([_]u8{ 100, 10, 1 }) |unit| {
            if (part >= unit or unit == 1) {
                out[at] = '0' + part / unit % 10;
                at += 1;
            }
        }
        out[at] = '.';
        at += 1;
    }
    return out[0 .. at - 1];
}

pub fn isLoopback(family: u8, address: *const [16]u8) bool {
    if (family == 4) return address[0] == 127;
    return std.mem.allEqual(u8, address[0..15], 0) and address[15] == 1;
}

/// Duplicate a descriptor with close-on-exec set. Returns -1 and sets errno on failure.
pub fn duplicate(fd: c_int) c_int {
    return os.fcntl(fd, std.c.F.DUPFD_CLOEXEC, @as(c_int, 0));
}

pub fn accept(listener: c_int, address: *Address) c_int {
    address.length = address.bytes.len;
    return os.accept4(listener, @ptrCast(&address.bytes), &address.length, socket_flags);
}

/// Make close() discard unsent data and reset the connection.
pub fn dropOnClose(fd: c_int) void {
    const linger = linux.linger{ .onoff = 1, .linger = 0 };
    _ = setOption(fd, linux.SOL.SOCKET, linux.SO.LINGER, &linger);
}

pub fn sendWithoutDelay(fd: c_int) void {
    const on: c_int = 1;
    _ = setOption(fd, linux.IPPROTO.TCP, linux.TCP.NODELAY, &on);
}

/// Open a nonblocking stream socket. Returns -1 and sets errno on failure.
pub fn openStream(family: u16) c_int {
    return os.socket(family, linux.SOCK.STREAM | socket_flags, 0);
}

/// Call connect() with a raw socket address, and return the error number.
pub fn tryConnect(fd: c_int, address: []const u8) linux.E {
    if (is_simulated) return os.connect(fd, address);
    return linux.errno(linux.connect(fd, address.ptr, @intCast(address.len)));
}

/// The start of `struct tcp_info`, which translate-c cannot translate because it has bit fields.
const TcpInfo = extern struct {
    state: u8,
    ca_state: u8,
    retransmits: u8,
    probes: u8,
    unused: [48]u8,
    last_data_recv_ms: u32,
    also_unused: [172]u8,
    snd_wnd: u32,
};

/// Whether TCP has retransmitted data after a timeout, and still has no acknowledgment for it.
///
/// Data that a local firewall drops counts as unsent. Linux retries it with window probes, although
/// the receiver's window is open. Kernels before 5.4 do not report the window.
pub fn isRetransmitting(fd: c_int) bool {
    var info = std.mem.zeroes(TcpInfo);
    if (!getOption(fd, linux.IPPROTO.TCP, linux.TCP.INFO, &info)) return false;
    return info.retransmits > 0 or (info.probes > 0 and info.snd_wnd > 0);
}

/// Return the time since the kernel last received data on a TCP socket, or 0 if that is unknown.
/// The resolution is 1 to 10 ms.
pub fn microsecondsSinceReceive(fd: c_int) u64 {
    var info = std.mem.zeroes(TcpInfo);
    if (!getOption(fd, linux.IPPROTO.TCP, linux.TCP.INFO, &info)) return 0;
    return @as(u64, info.last_data_recv_ms) * std.time.us_per_ms;
}

/// Open a listening socket and write the bound port to `address`. Returns -1 and sets errno on
/// failure.
pub fn listenOn(address: *Address) c_int {
    const fd = os.socket(address.family(), linux.SOCK.STREAM | socket_flags, 0);
    if (fd < 0) return -1;
    const on: c_int = 1;
    const backlog = 4096;
    const failed = !setOption(fd, linux.SOL.SOCKET, linux.SO.REUSEADDR, &on) or
        !setOption(fd, linux.SOL.SOCKET, linux.SO.REUSEPORT, &on) or
        !enableDualStack(fd, address) or
        os.bind(fd, @ptrCast(&address.bytes), address.length) != 0 or
        os.listen(fd, backlog) != 0 or
        os.getsockname(fd, @ptrCast(&address.bytes), &address.length) != 0;
    if (failed) {
        const code = errno();
        _ = os.close(fd);
        std.c._errno().* = code;
        return -1;
    }
    return fd;
}

test "an empty buffer can be allocated and freed" {
    const buffer = allocateBytes(0).?;
    defer freeBytes(buffer);
    try std.testing.expectEqual(0, buffer.len);
}
