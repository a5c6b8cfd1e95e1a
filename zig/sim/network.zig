//! Virtual TCP connections, listeners, eventfds, timers and epoll sets.
//!
//! A connection is a pair of bounded byte queues. The models of clients and origins use a `File`
//! directly, and the engine reaches it through the system calls in kernel.zig.

const std = @import("std");
const sys = @import("../src/sys.zig");
const datagram_network = @import("datagram_network.zig");
const world = @import("world.zig");
const linux = std.os.linux;
const EPOLL = linux.EPOLL;
const allocator = world.allocator;
const must = world.must;

/// Numbers are never reused, so that any use of a closed descriptor is detected.
pub var files: std.ArrayList(*File) = .empty;
pub var listeners: std.ArrayList(*File) = .empty;
/// The bytes that all sockets have read or written, which is a measure of progress.
pub var moved_bytes: u64 = 0;

pub const File = struct {
    kind: enum { socket, listener, udp, eventfd, timer, epoll, closed },
    fd: c_int,
    /// The task that is woken when the state changes.
    owner: ?*world.Task = null,
    watch: ?struct { epoll: *File, events: u32, tag: u64, is_queued: bool = false } = null,
    /// The connections that a listener has not accepted, or an epoll set's files that may be ready.
    queue: std.ArrayList(*File) = .empty,
    /// An event of a closed socket that an epoll set will still report.
    late_tag: ?u64 = null,
    is_signaled: bool = false,
    /// The address of a listener, or the remote address of a socket.
    address: sys.Address = .{},

    datagrams: std.Deque(datagram_network.Datagram) = .empty,
    /// Signals a timerfd.
    task: world.Task = .of(File, expire),

    peer: ?*File = null,
    input: std.ArrayList(u8) = .empty,
    read_bytes: usize = 0,
    capacity_bytes: usize = 0,
    is_connecting: bool = false,
    has_sent_fin: bool = false,
    has_received_fin: bool = false,
    is_reset: bool = false,
    /// Linux reports a reset to one call only. Later reads see an ordinary end of the stream.
    has_error: bool = false,
    resets_on_close: bool = false,

    pub fn create(kind: @FieldType(File, "kind")) *File {
        const self = must(allocator.create(File));
        self.* = .{ .kind = kind, .fd = @intCast(files.items.len) };
        must(files.append(allocator, self));
        return self;
    }

    /// Establish a connection, and return its other end.
    pub fn createPeer(self: *File) *File {
        const peer = create(.socket);
        self.peer, peer.peer = .{ peer, self };
        for ([_]*File{ self, peer }) |end| {
            end.capacity_bytes = world.pick(usize, &.{ 4 << 10, 32 << 10, 64 << 10, 256 << 10 });
        }
        world.trace("fd {d} connects to fd {d}", .{ self.fd, peer.fd });
        return peer;
    }

    /// Connect to any listener on a port, as SO_REUSEPORT does. Without one, it is refused.
    pub fn connect(self: *File, port: u16, source: [4]u8) void {
        const all = listeners.items;
        const first = world.below(all.len);
        for (0..all.len) |step| {
            const listener = all[(first + step) % all.len];
            if (listener.kind == .closed or listener.address.port() != port) continue;
            const accepted = self.createPeer();
            accepted.address = .of(&source);
            must(listener.queue.append(allocator, accepted));
            return listener.notify();
        }
        self.receiveReset();
    }

    pub fn unread(self: *const File) []const u8 {
        return self.input.items[self.read_bytes..];
    }

    /// Whether everything that will ever arrive has been read.
    pub fn isAtEnd(self: *const File) bool {
        return self.unread().len == 0 and (self.has_received_fin or self.is_reset);
    }

    pub fn consume(self: *File, count: usize) void {
        if (count == 0) return;
        const was_full = self.unread().len == self.capacity_bytes;
        self.read_bytes += count;
        if (was_full) self.peer.?.notify();
        moved_bytes += count;
    }

    fn room(self: *const File) usize {
        const peer = self.peer orelse return 0;
        return peer.capacity_bytes - peer.unread().len;
    }

    /// Send as many bytes as fit, and return their number.
    pub fn write(self: *File, bytes: []const u8) usize {
        const count = @min(bytes.len, self.room());
        if (count == 0 or self.is_reset) return 0;
        const peer = self.peer.?;
        moved_bytes += count;
        if (peer.kind == .closed) {
            self.receiveReset();
            return count;
        }
        if (peer.read_bytes >= peer.unread().len) {
            peer.input.replaceRangeAssumeCapacity(0, peer.read_bytes, "");
            peer.read_bytes = 0;
        }
        must(peer.input.appendSlice(allocator, bytes[0..count]));
        peer.notify();
        return count;
    }

    pub fn shutDown(self: *File) void {
        const peer = self.peer orelse return;
        if (self.is_reset) return;
        self.has_sent_fin, peer.has_received_fin = .{ true, true };
        peer.notify();
        if (self.has_received_fin) self.notify();
    }

    pub fn receiveReset(self: *File) void {
        if (self.is_reset) return;
        self.is_reset, self.has_error = .{ true, true };
        self.notify();
    }

    /// Break the connection in both directions.
    pub fn reset(self: *File) void {
        world.trace("fd {d} is reset", .{self.fd});
        self.receiveReset();
        if (self.peer) |peer| peer.receiveReset();
    }

    pub fn close(self: *File) void {
        world.trace("fd {d} is closed", .{self.fd});
        self.unwatch();
        self.task.cancel();
        self.owner = null;
        if (self.resets_on_close or self.unread().len > 0) self.reset() else self.shutDown();
        if (self.kind == .listener) for (self.queue.items) |waiting| waiting.close();
        self.input.clearAndFree(allocator);
        self.kind, self.read_bytes = .{ .closed, 0 };
    }

    // ------------------------------------------------------------ readiness

    /// Report a change of state to the owner or the epoll set.
    pub fn notify(self: *File) void {
        if (self.owner) |task| task.wake();
        const watch = &(self.watch orelse return);
        if (watch.is_queued or self.readyEvents() == 0) return;
        self.watch.?.is_queued = true;
        must(watch.epoll.queue.append(allocator, self));
        watch.epoll.notify();
    }

    fn expire(self: *File) void {
        self.is_signaled = true;
        self.notify();
    }

    pub fn unwatch(self: *File) void {
        const queue = &(self.watch orelse return).epoll.queue;
        if (std.mem.indexOfScalar(*File, queue.items, self)) |at| _ = queue.swapRemove(at);
        self.watch = null;
    }

    fn readyEvents(self: *const File) u32 {
        var ready: u32 = 0;
        if (self.is_signaled or self.queue.items.len + self.unread().len > 0) ready |= EPOLL.IN;
        if (self.datagrams.len > 0) ready |= EPOLL.IN;
        if (self.room() > 0 or self.is_reset or self.has_sent_fin) ready |= EPOLL.OUT;
        if (self.has_received_fin or self.is_reset) ready |= EPOLL.IN | EPOLL.RDHUP;
        if (self.is_reset or (self.has_received_fin and self.has_sent_fin)) ready |= EPOLL.HUP;
        if (self.has_error) ready |= EPOLL.ERR;
        return ready & (self.watch.?.events | EPOLL.HUP | EPOLL.ERR);
    }

    /// Return the events of an epoll set in random order, like an epoll_wait that does not block.
    pub fn takeEvents(self: *File, buffer: []linux.epoll_event) []linux.epoll_event {
        var events = std.ArrayList(linux.epoll_event).initBuffer(buffer);
        if (self.late_tag) |tag| {
            events.appendAssumeCapacity(.{ .events = EPOLL.HUP, .data = .{ .u64 = tag } });
        }
        self.late_tag = null;
        world.generator.random().shuffle(*File, self.queue.items);
        var index: usize = 0;
        while (index < self.queue.items.len and events.items.len < buffer.len) {
            const ready = self.queue.items[index].readyEvents();
            const watch = &self.queue.items[index].watch.?;
            if (ready != 0) {
                events.appendAssumeCapacity(.{ .events = ready, .data = .{ .u64 = watch.tag } });
            }
            watch.is_queued = ready != 0 and watch.events & EPOLL.ET == 0;
            if (watch.is_queued) index += 1 else _ = self.queue.swapRemove(index);
        }
        return events.items;
    }
};

/// Count the open files of a kind, except those that the models own.
pub fn countOpen(kind: @FieldType(File, "kind")) usize {
    var count: usize = 0;
    for (files.items) |file| count += @intFromBool(file.kind == kind and file.owner == null);
    return count;
}
