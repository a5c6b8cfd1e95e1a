//! The libc functions that the engine calls through `sys.os`, on top of network.zig.
//!
//! This is where short reads and writes, resets and failed connections are injected.

const std = @import("std");
const sys = @import("../src/sys.zig");
const datagram_network = @import("datagram_network.zig");
const network = @import("network.zig");
const node = @import("node.zig");
const origin = @import("origin.zig");
const preemption = @import("preemption.zig");
const world = @import("world.zig");
const File = network.File;
const linux = std.os.linux;

/// The wall clock at boot, in 2027.
const boot_time_us = 1_800_000_000 * world.second;

pub const preempt = preemption.offer;

pub fn fileOf(fd: c_int) *File {
    const file = network.files.items[@intCast(fd)];
    if (file.kind == .closed) world.fail("fd {d} is used after it was closed", .{fd});
    return file;
}

fn failWith(code: linux.E) c_int {
    std.c._errno().* = @backingInt(code);
    return -1;
}

// ---------------------------------------------------------------- connections

pub fn socket(_: u32, kind: u32, _: u32) c_int {
    if (kind & ~@as(u32, sys.socket_flags) == linux.SOCK.DGRAM) {
        const file = File.create(.udp);
        world.must(datagram_network.sockets.append(world.allocator, file));
        return file.fd;
    }
    if (preemption.is_in_engine and world.oneIn(4 * world.scenario.faults.connect)) {
        return failWith(.MFILE);
    }
    return File.create(.socket).fd;
}

pub fn bind(fd: c_int, address: *const anyopaque, length: u32) c_int {
    @memcpy(fileOf(fd).address.bytes[0..length], @as([*]const u8, @ptrCast(address)));
    return 0;
}

pub fn listen(fd: c_int, _: u32) c_int {
    fileOf(fd).kind = .listener;
    world.must(network.listeners.append(world.allocator, fileOf(fd)));
    return 0;
}

pub fn getsockname(fd: c_int, address: *anyopaque, length: *u32) c_int {
    length.* = @sizeOf(linux.sockaddr.in);
    @memcpy(@as([*]u8, @ptrCast(address)), fileOf(fd).address.bytes[0..length.*]);
    return 0;
}

/// Duplicate a listener. The copy has its own accept queue.
pub fn fcntl(fd: c_int, command: c_int, _: c_int) c_int {
    std.debug.assert(command == std.c.F.DUPFD_CLOEXEC and fileOf(fd).kind == .listener);
    var address = fileOf(fd).address;
    return sys.listenOn(&address);
}

pub fn accept4(fd: c_int, address: *anyopaque, length: *u32, _: u32) c_int {
    const queue = &fileOf(fd).queue;
    if (queue.items.len == 0) return failWith(.AGAIN);
    if (world.oneIn(4 * world.scenario.faults.connect)) return failWith(.MFILE);
    const accepted = queue.orderedRemove(0);
    @memcpy(@as([*]u8, @ptrCast(address)), accepted.address.bytes[0..length.*]);
    return accepted.fd;
}

pub fn connect(fd: c_int, address: []const u8) linux.E {
    const file = fileOf(fd);
    if (file.is_reset) return .CONNREFUSED;
    if (file.is_connecting) return if (file.peer == null) .ALREADY else .SUCCESS;
    file.is_connecting = true;
    const port = std.mem.readInt(u16, address[2..4], .big);
    if (world.oneIn(world.scenario.faults.connect)) {
        // Otherwise the SYN is lost.
        if (world.oneIn(2)) file.receiveReset();
    } else if (port == origin.port) {
        origin.accept(file);
    } else {
        file.connect(port, .{ 10, 0, 0, 1 });
    }
    return .INPROGRESS;
}

pub fn shutdown(fd: c_int, _: c_int) c_int {
    fileOf(fd).shutDown();
    return 0;
}

pub fn close(fd: c_int) c_int {
    const file = fileOf(fd);
    // A socket stays in its epoll set while a starting child process shares it.
    if (file.kind == .socket and file.watch != null and world.oneIn(20)) {
        file.watch.?.epoll.late_tag = file.watch.?.tag;
    }
    const udp = &datagram_network.sockets;
    if (std.mem.indexOfScalar(*File, udp.items, file)) |at| _ = udp.orderedRemove(at);
    file.close();
    return 0;
}

pub fn setsockopt(fd: c_int, level: i32, name: u32, _: *const anyopaque, _: u32) c_int {
    const file = fileOf(fd);
    if (level == linux.SOL.SOCKET and name == linux.SO.LINGER) file.resets_on_close = true;
    return 0;
}

pub fn getsockopt(_: c_int, _: i32, _: u32, _: *anyopaque, _: *u32) c_int {
    return failWith(.NOPROTOOPT);
}

pub fn ioctl(fd: c_int, request: u32, count: *c_int) c_int {
    const receiver = if (request == linux.T.FIONREAD) fileOf(fd) else fileOf(fd).peer;
    count.* = if (receiver) |file| @intCast(file.unread().len) else 0;
    return 0;
}

// ---------------------------------------------------------------- reading and writing

fn beginTransfer(fd: c_int) *File {
    preemption.offer(null);
    if (world.oneIn(world.scenario.faults.reset)) fileOf(fd).reset();
    return fileOf(fd);
}

/// Return how many of `count` bytes a call transfers. The rest causes a new event, as if it had
/// arrived or found space just after the call.
fn shorten(file: *File, count: usize) usize {
    if (count == 0 or !world.oneIn(world.scenario.short_io)) return count;
    file.notify();
    return 1 + world.below(if (world.oneIn(2)) count else @min(count, 200));
}

fn reportReset(file: *File) c_int {
    file.has_error = false;
    return failWith(.CONNRESET);
}

pub fn recv(fd: c_int, to: []u8, flags: isize) isize {
    const file = beginTransfer(fd);
    if (file.isAtEnd()) {
        return if (file.has_error and !file.has_received_fin) reportReset(file) else 0;
    }
    if (file.unread().len == 0) return failWith(.AGAIN);
    const count = shorten(file, @min(to.len, file.unread().len));
    @memcpy(to[0..count], file.unread()[0..count]);
    if (flags & linux.MSG.PEEK == 0) file.consume(count);
    world.trace("fd {d} reads {d} bytes", .{ fd, count });
    return @intCast(count);
}

pub fn writev(fd: c_int, vectors: []const sys.Vector) isize {
    const file = beginTransfer(fd);
    if (file.is_reset or file.has_sent_fin) return reportReset(file);
    var total: usize = 0;
    for (vectors) |vector| total += vector.len;
    const limit = shorten(file, total);
    var count: usize = 0;
    for (vectors) |vector| count += file.write(vector.base[0..@min(vector.len, limit - count)]);
    world.trace("fd {d} writes {d} of {d} bytes", .{ fd, count, total });
    return if (count == 0 and total > 0) failWith(.AGAIN) else @intCast(count);
}

// ---------------------------------------------------------------- datagrams

pub fn recvmmsg(fd: c_int, messages: []linux.mmsghdr) usize {
    for (messages, 0..) |*message, count| {
        const datagram = fileOf(fd).datagrams.popFront() orelse return count;
        defer world.allocator.free(datagram.bytes);
        const header = &message.hdr;
        message.len = @intCast(datagram.bytes.len);
        @memcpy(header.iov[0].base, datagram.bytes);
        header.namelen = @sizeOf(linux.sockaddr.in);
        @memcpy(@as([*]u8, @ptrCast(header.name.?)), datagram.source.bytes[0..header.namelen]);
        const Control = extern struct { head: linux.cmsghdr, info: [3][4]u8 };
        header.controllen = @sizeOf(Control);
        @as(*Control, @ptrCast(@alignCast(header.control.?))).* = .{
            .head = .{
                .len = @sizeOf(Control),
                .level = linux.IPPROTO.IP,
                .type = linux.IP.PKTINFO,
            },
            .info = .{ @splat(0), datagram.local, datagram.local },
        };
    }
    return messages.len;
}

pub fn sendmsg(_: c_int, message: *const linux.msghdr_const, _: u32) isize {
    const bytes = message.iov[0].base[0..message.iov[0].len];
    var segment_bytes, var at = [_]usize{ bytes.len, 0 };
    while (at < message.controllen) {
        const control = @as([*]const u8, @ptrCast(message.control.?)) + at;
        const head: *const linux.cmsghdr = @ptrCast(@alignCast(control));
        if (head.level == linux.IPPROTO.UDP) {
            segment_bytes = std.mem.readInt(u16, control[@sizeOf(linux.cmsghdr)..][0..2], .native);
        }
        at += std.mem.alignForward(usize, head.len, 8);
    }
    const address: *const [8]u8 = @ptrCast(message.name.?);
    var segments = std.mem.window(u8, bytes, segment_bytes, segment_bytes);
    while (segments.next()) |segment| datagram_network.sendToClient(address[7], segment);
    return @intCast(bytes.len);
}

// ---------------------------------------------------------------- epoll, eventfds and timers

pub fn epoll_create1(_: u32) c_int {
    return File.create(.epoll).fd;
}

pub fn epoll_ctl(epoll: c_int, operation: u32, fd: c_int, event: ?*linux.epoll_event) c_int {
    const file = fileOf(fd);
    const expected = if (operation == linux.EPOLL.CTL_ADD) null else fileOf(epoll);
    if ((if (file.watch) |watch| watch.epoll else null) != expected) {
        world.fail("epoll_ctl operation {d} does not apply to fd {d}", .{ operation, fd });
    }
    file.unwatch();
    const wanted = event orelse return 0;
    file.watch = .{ .epoll = fileOf(epoll), .events = wanted.events, .tag = wanted.data.u64 };
    file.notify();
    return 0;
}

pub fn eventfd(_: u32, _: u32) c_int {
    return File.create(.eventfd).fd;
}

pub fn timerfd_create(_: linux.timerfd_clockid_t, _: c_int) c_int {
    return File.create(.timer).fd;
}

pub fn timerfd_settime(fd: c_int, _: c_int, alarm: *const linux.itimerspec, _: ?*anyopaque) c_int {
    const at_ns = alarm.it_value.sec * std.time.ns_per_s + alarm.it_value.nsec;
    fileOf(fd).task.cancel();
    fileOf(fd).task.wakeAt(@intCast(@divFloor(at_ns, std.time.ns_per_us)));
    return 0;
}

pub fn write(event_fd: c_int, _: [*]const u8, count: usize) isize {
    fileOf(event_fd).is_signaled = true;
    fileOf(event_fd).notify();
    return @intCast(count);
}

pub fn read(event_fd: c_int, _: [*]u8, count: usize) isize {
    preemption.offer(null);
    fileOf(event_fd).is_signaled = false;
    return @intCast(count);
}

/// The engine blocks here only when it stops, to wait for its pool jobs.
pub fn poll(entries: []linux.pollfd, _: usize, _: c_int) c_int {
    for (node.all) |*each| while (each.runJob()) {};
    if (!fileOf(entries[0].fd).is_signaled) world.fail("a thread waits for a lost job", .{});
    return 1;
}

// ---------------------------------------------------------------- time, randomness and mutexes

pub fn clock_gettime(clock: linux.clockid_t, out: *linux.timespec) c_int {
    const time_us = if (clock == .REALTIME) boot_time_us + world.now_us else world.now_us;
    out.sec = @intCast(time_us / world.second);
    out.nsec = @intCast(time_us % world.second * std.time.ns_per_us);
    return 0;
}

pub fn nanosleep(duration: *const std.c.timespec, _: ?*std.c.timespec) c_int {
    world.now_us += @intCast(@divFloor(duration.nsec, std.time.ns_per_us));
    return 0;
}

pub fn getrandom(out: [*]u8, count: usize, _: u32) isize {
    world.generator.fill(out[0..count]);
    return @intCast(count);
}

pub fn pthread_mutex_lock(mutex: *std.c.pthread_mutex_t) void {
    if (std.c.pthread_mutex_trylock(mutex) != .SUCCESS) world.fail("deadlock", .{});
    preemption.held_mutex_count += 1;
}

pub fn pthread_mutex_unlock(mutex: *std.c.pthread_mutex_t) void {
    _ = std.c.pthread_mutex_unlock(mutex);
    preemption.held_mutex_count -= 1;
    preemption.offer(null);
}
