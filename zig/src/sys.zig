//! Thin libc bindings for the engine: sockets, epoll and clocks.
//!
//! std.posix is avoided because its wrappers turn EAGAIN into error sets, which adds branches to
//! the hit path.

const std = @import("std");
const linux = std.os.linux;

pub const EFD_CLOEXEC = 0o2000000;
pub const EFD_NONBLOCK = 0o4000;
pub const EPOLLIN: u32 = 1;
pub const EPOLLOUT: u32 = 4;
pub const EPOLLERR: u32 = 8;
pub const EPOLLHUP: u32 = 16;
pub const EPOLLRDHUP: u32 = 0x2000;
pub const EPOLLET: u32 = 1 << 31;
const EPOLL_CTL_ADD = 1;
const EPOLL_CTL_DEL = 2;
const EPOLL_CTL_MOD = 3;
pub const SHUT_WR = 1;
const SOCK_STREAM_FLAGS = 1 | 0o2000000 | 0o4000; // SOCK_STREAM, CLOEXEC, NONBLOCK
const SOCK_ACCEPT_FLAGS = 0o2000000 | 0o4000;
const MSG_DONTWAIT = 0x40;
const MSG_NOSIGNAL = 0x4000;
const MSG_PEEK = 2;

pub const EpollEvent = linux.epoll_event;
pub const Vector = extern struct { base: [*]const u8, length: usize };

pub extern "c" fn eventfd(initial: c_uint, flags: c_int) c_int;
extern "c" fn ioctl(fd: c_int, request: c_ulong, out: *c_int) c_int;
pub extern "c" fn close(fd: c_int) c_int;
pub extern "c" fn read(fd: c_int, to: [*]u8, count: usize) isize;
pub extern "c" fn write(fd: c_int, from: [*]const u8, count: usize) isize;
pub extern "c" fn shutdown(fd: c_int, how: c_int) c_int;
pub extern "c" fn epoll_wait(fd: c_int, events: [*]EpollEvent, count: c_int, timeout: c_int) c_int;
extern "c" fn epoll_create1(flags: c_int) c_int;
extern "c" fn epoll_ctl(fd: c_int, operation: c_int, target: c_int, event: ?*EpollEvent) c_int;
extern "c" fn socket(family: c_int, kind: c_int, protocol: c_int) c_int;
extern "c" fn bind(fd: c_int, address: *const anyopaque, length: u32) c_int;
extern "c" fn connect(fd: c_int, address: *const anyopaque, length: u32) c_int;
extern "c" fn listen(fd: c_int, backlog: c_int) c_int;
extern "c" fn accept4(fd: c_int, address: ?*anyopaque, length: ?*u32, flags: c_int) c_int;
extern "c" fn getsockname(fd: c_int, address: *anyopaque, length: *u32) c_int;
extern "c" fn setsockopt(fd: c_int, level: c_int, name: c_int, value: *const c_int, length: u32) c_int;
extern "c" fn getsockopt(fd: c_int, level: c_int, name: c_int, value: *anyopaque, length: *u32) c_int;
extern "c" fn inet_pton(family: c_int, text: [*:0]const u8, out: *anyopaque) c_int;
extern "c" fn inet_ntop(family: c_int, address: *const anyopaque, out: [*]u8, size: u32) [*:0]const u8;
extern "c" fn poll(fds: *PollFd, count: c_ulong, timeout: c_int) c_int;
extern "c" fn getrandom(to: [*]u8, count: usize, flags: c_uint) isize;
extern "c" fn clock_gettime(clock: c_int, out: *Timespec) c_int;
extern "c" fn __errno_location() *c_int;
pub extern "c" fn malloc(size: usize) ?*anyopaque;
pub extern "c" fn calloc(count: usize, size: usize) ?*anyopaque;
pub extern "c" fn free(pointer: ?*anyopaque) void;

const Message = extern struct {
    name: ?*anyopaque = null,
    name_length: u32 = 0,
    vectors: [*]const Vector,
    vector_count: usize,
    control: ?*anyopaque = null,
    control_length: usize = 0,
    flags: c_int = 0,
};
const PollFd = extern struct { fd: c_int, events: c_short, revents: c_short };
const Timespec = extern struct { seconds: isize, nanoseconds: isize };

pub const errno_again = 11;
pub const errno_interrupted = 4;

const SIOCOUTQ = 0x5411;
const SIOCINQ = 0x541b;

/// Return the bytes in the socket's send queue that the peer has not acknowledged.
pub fn unacknowledgedBytes(fd: c_int) u64 {
    var count: c_int = 0;
    return if (ioctl(fd, SIOCOUTQ, &count) == 0) @intCast(@max(count, 0)) else 0;
}

/// Return the bytes waiting in the socket's receive queue.
pub fn unreadBytes(fd: c_int) u64 {
    var count: c_int = 0;
    return if (ioctl(fd, SIOCINQ, &count) == 0) @intCast(@max(count, 0)) else 0;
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
    const SO_MEMINFO = 55;
    var info: extern struct { rmem_alloc: u32, rcvbuf: u32, wmem_alloc: u32, sndbuf: u32, fwd_alloc: u32, wmem_queued: u32 } = undefined;
    var length: u32 = @sizeOf(@TypeOf(info));
    if (getsockopt(fd, 1, SO_MEMINFO, &info, &length) != 0) return .{ .receive_bytes = unreadBytes(fd), .send_bytes = unacknowledgedBytes(fd) };
    // TCP counts its send queue in wmem_queued, a Unix socket in wmem_alloc.
    return .{ .receive_bytes = info.rmem_alloc, .send_bytes = @max(info.wmem_queued, info.wmem_alloc) };
}

/// Largest send queue with which a socket is closed. The kernel keeps it outside the buffer budget.
pub const orphan_bytes_max = 32768;

/// Whether close() would leave more than `orphan_bytes_max` in the kernel.
pub fn hasLongSendQueue(fd: c_int) bool {
    return queuedMemory(fd).send_bytes > orphan_bytes_max;
}

/// Limit the unsent bytes that the kernel accepts. 0 restores the system default.
pub fn limitUnsentBytes(fd: c_int, count: c_int) void {
    _ = setsockopt(fd, 6, 25, &count, 4); // IPPROTO_TCP, TCP_NOTSENT_LOWAT
}

/// Return freed heap memory to the system, if the C library can. It may take milliseconds.
pub fn trimHeap() void {
    const trim = @extern(?*const fn (usize) callconv(.c) c_int, .{ .name = "malloc_trim", .linkage = .weak });
    _ = (trim orelse return)(0);
}

pub fn fillRandom(out: []u8) bool {
    return getrandom(out.ptr, out.len, 0) == out.len;
}

pub fn errno() i32 {
    return __errno_location().*;
}

/// Whether an accept error means resource exhaustion, so that an immediate retry would spin.
pub fn isExhausted(code: i32) bool {
    return code == 23 or code == 24 or code == 105 or code == 12; // ENFILE EMFILE ENOBUFS ENOMEM
}

/// Return the wall-clock time in microseconds since the Unix epoch.
pub fn wallMicroseconds() u64 {
    var now: Timespec = undefined;
    _ = clock_gettime(0, &now);
    return @as(u64, @intCast(now.seconds)) * 1_000_000 + @as(u64, @intCast(now.nanoseconds)) / 1000;
}

/// Return CLOCK_MONOTONIC in microseconds.
pub fn monotonicMicroseconds() u64 {
    var now: Timespec = undefined;
    _ = clock_gettime(1, &now);
    return @as(u64, @intCast(now.seconds)) * 1_000_000 + @as(u64, @intCast(now.nanoseconds)) / 1000;
}

/// Return CLOCK_BOOTTIME in microseconds, which keeps running during suspend.
pub fn bootMicroseconds() u64 {
    var now: Timespec = undefined;
    _ = clock_gettime(7, &now);
    return @as(u64, @intCast(now.seconds)) * 1_000_000 + @as(u64, @intCast(now.nanoseconds)) / 1000;
}

pub fn createEpoll() c_int {
    return epoll_create1(EFD_CLOEXEC);
}

pub fn watch(epoll: c_int, fd: c_int, events: u32, tag: u64) bool {
    var event = EpollEvent{ .events = events, .data = .{ .u64 = tag } };
    return epoll_ctl(epoll, EPOLL_CTL_ADD, fd, &event) == 0;
}

pub fn rewatch(epoll: c_int, fd: c_int, events: u32, tag: u64) void {
    var event = EpollEvent{ .events = events, .data = .{ .u64 = tag } };
    _ = epoll_ctl(epoll, EPOLL_CTL_MOD, fd, &event);
}

pub fn unwatch(epoll: c_int, fd: c_int) void {
    _ = epoll_ctl(epoll, EPOLL_CTL_DEL, fd, null);
}

// These use raw system calls. In a threaded process the libc wrappers are cancellation points,
// which cost two atomic operations per call.
extern "c" fn syscall(number: usize, ...) isize;

fn recv(fd: isize, to: [*]u8, count: usize, flags: isize) isize {
    return syscall(@backingInt(std.os.linux.SYS.recvfrom), fd, to, count, flags, @as(usize, 0), @as(usize, 0));
}

fn send(fd: isize, from: [*]const u8, count: usize, flags: isize) isize {
    return syscall(@backingInt(std.os.linux.SYS.sendto), fd, from, count, flags, @as(usize, 0), @as(usize, 0));
}

fn sendmsg(fd: isize, message: *const Message, flags: isize) isize {
    return syscall(@backingInt(std.os.linux.SYS.sendmsg), fd, message, flags);
}

pub fn receive(fd: c_int, to: []u8) isize {
    return recv(fd, to.ptr, to.len, MSG_DONTWAIT);
}

/// Result of a nonblocking read from a transport.
pub const Received = union(enum) { bytes: usize, nothing, end, failed };

pub fn tryReceive(fd: c_int, to: []u8) Received {
    const result = receive(fd, to);
    if (result > 0) return .{ .bytes = @intCast(result) };
    if (result == 0) return .end;
    return if (errno() == errno_again or errno() == errno_interrupted) .nothing else .failed;
}

pub fn hasBytes(fd: c_int) bool {
    var byte: [1]u8 = undefined;
    return recv(fd, &byte, 1, MSG_DONTWAIT | MSG_PEEK) > 0;
}

pub fn sendVectors(fd: c_int, vectors: []const Vector) isize {
    const flags = MSG_DONTWAIT | MSG_NOSIGNAL;
    if (vectors.len == 1) return send(fd, vectors[0].base, vectors[0].length, flags);
    const message = Message{ .vectors = vectors.ptr, .vector_count = vectors.len };
    return sendmsg(fd, &message, flags);
}

/// Send without blocking. Returns the bytes accepted, or null if the connection has failed.
pub fn trySend(fd: c_int, vectors: []const Vector) ?usize {
    while (true) {
        const result = sendVectors(fd, vectors);
        if (result >= 0) return @intCast(result);
        if (errno() == errno_interrupted) continue;
        return if (errno() == errno_again) 0 else null;
    }
}

pub fn waitReadable(fd: c_int, timeout_ms: c_int) bool {
    var entry = PollFd{ .fd = fd, .events = 1, .revents = 0 };
    return poll(&entry, 1, timeout_ms) == 1;
}

pub const Address = extern struct {
    /// A raw sockaddr_in or sockaddr_in6.
    bytes: [28]u8 align(8) = @splat(0),
    length: u32 = 28,

    const family_inet = 2;
    const family_inet6 = 10;

    pub fn parse(host: [*:0]const u8, port_number: u16) ?Address {
        var address = Address{};
        std.mem.writeInt(u16, address.bytes[2..4], port_number, .big);
        if (inet_pton(family_inet, host, &address.bytes[4]) == 1) {
            std.mem.writeInt(u16, address.bytes[0..2], family_inet, .native);
            address.length = 16;
        } else if (inet_pton(family_inet6, host, &address.bytes[8]) == 1) {
            std.mem.writeInt(u16, address.bytes[0..2], family_inet6, .native);
        } else return null;
        return address;
    }

    /// Build an address from 4 or 16 bytes in network order.
    pub fn of(raw: []const u8) Address {
        var address = Address{};
        const is_old = raw.len == 4;
        std.mem.writeInt(u16, address.bytes[0..2], if (is_old) family_inet else family_inet6, .native);
        @memcpy(address.bytes[if (is_old) 4 else 8..][0..raw.len], raw);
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
        if (self.family() == family_inet) {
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

pub const address_text_bytes = 46;

/// Format an IP address. `family` is 4 or 6. IPv4 is formatted by hand, because libc uses sprintf.
pub fn writeAddress(family: u8, address: *const [16]u8, out: *[address_text_bytes]u8) []const u8 {
    if (family == 6) return std.mem.span(inet_ntop(Address.family_inet6, address, out, out.len));
    var at: usize = 0;
    for (address[0..4]) |part| {
        for ([_]u8{ 100, 10, 1 }) |unit| if (part >= unit or unit == 1) {
            out[at] = '0' + part / unit % 10;
            at += 1;
        };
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
    return std.c.fcntl(fd, std.c.F.DUPFD_CLOEXEC, @as(c_int, 0));
}

pub fn accept(listener: c_int, address: *Address) c_int {
    address.length = address.bytes.len;
    return accept4(listener, &address.bytes, &address.length, SOCK_ACCEPT_FLAGS);
}

const Linger = extern struct { is_on: c_int, seconds: c_int };
/// An option at level SOL_SOCKET (1).
const SO_LINGER = 13;

/// Make close() discard unsent data and reset the connection.
pub fn dropOnClose(fd: c_int) void {
    const linger = Linger{ .is_on = 1, .seconds = 0 };
    _ = setsockopt(fd, 1, SO_LINGER, @ptrCast(&linger), @sizeOf(Linger));
}

pub fn sendWithoutDelay(fd: c_int) void {
    const on: c_int = 1;
    _ = setsockopt(fd, 6, 1, &on, 4); // IPPROTO_TCP, TCP_NODELAY
}

/// Open a nonblocking stream socket. Returns -1 and sets errno on failure.
pub fn openStream(family: u16) c_int {
    return socket(family, SOCK_STREAM_FLAGS, 0);
}

/// Call connect() with a raw socket address, and return the error number.
pub fn tryConnect(fd: c_int, address: []const u8) linux.E {
    return if (connect(fd, address.ptr, @intCast(address.len)) == 0) .SUCCESS else std.enums.fromInt(linux.E, errno()) orelse .IO;
}

/// Whether TCP has retransmitted data after a timeout, and still has no acknowledgment for it.
///
/// Data that a local firewall drops counts as unsent. Linux retries it with window probes, although
/// the receiver's window is open. Kernels before 5.4 do not report the window.
pub fn isRetransmitting(fd: c_int) bool {
    var info: extern struct { state: u8, ca_state: u8, retransmits: u8, probes: u8, unused: [224]u8, snd_wnd: u32 } = undefined;
    info.snd_wnd = 0;
    var length: u32 = @sizeOf(@TypeOf(info));
    if (getsockopt(fd, 6, 11, &info, &length) != 0) return false; // IPPROTO_TCP, TCP_INFO
    return info.retransmits > 0 or (info.probes > 0 and info.snd_wnd > 0);
}

/// Open a listening socket and write the bound port to `address`. Returns -1 and sets errno on
/// failure.
pub fn listenOn(address: *Address) c_int {
    const fd = socket(address.family(), SOCK_STREAM_FLAGS, 0);
    if (fd < 0) return -1;
    const on: c_int = 1;
    const backlog = 4096;
    const failed = setsockopt(fd, 1, 2, &on, 4) != 0 or // SOL_SOCKET, SO_REUSEADDR
        setsockopt(fd, 1, 15, &on, 4) != 0 or // SO_REUSEPORT
        bind(fd, &address.bytes, address.length) != 0 or
        listen(fd, backlog) != 0 or
        getsockname(fd, &address.bytes, &address.length) != 0;
    if (failed) {
        const code = errno();
        _ = close(fd);
        __errno_location().* = code;
        return -1;
    }
    return fd;
}
