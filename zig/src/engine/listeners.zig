//! A thread's listening sockets, one per bind address, served round-robin.
//!
//! Clients are treated the same on every listener. The peer port accepts only other nodes.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");
const EpollTag = @import("../net/epoll_tag.zig").EpollTag;
const linux = std.os.linux;

/// Maximum number of additional listeners: plaintext and TLS on IPv4 and IPv6, twice over.
pub const count_max = 8;
/// The epoll tag shared by all listeners.
const tag = EpollTag.fixed(.listener);

pub const Listeners = struct {
    /// The primary listener, or -1 if all are closed.
    first: i32 = -1,
    extra: [count_max]i32 = @splat(-1),
    count: usize = 0,
    peer_port: i32 = -1,
    next_index: usize = 0,
    /// Whether the last client arrived on the primary listener.
    was_first: bool = true,
    was_peer_port: bool = false,

    pub fn isFull(self: *const Listeners) bool {
        return self.count == count_max;
    }

    /// Take ownership of a nonblocking listening socket, before the thread starts.
    pub fn add(self: *Listeners, epoll: i32, fd: i32) error{System}!void {
        if (!sys.watch(epoll, fd, linux.EPOLL.IN, tag)) {
            _ = sys.os.close(fd);
            return error.System;
        }
        if (self.first < 0) {
            self.first = fd;
        } else {
            self.extra[self.count] = fd;
            self.count += 1;
        }
    }

    /// Take ownership of the peer port's socket. It is closed if the other listeners are.
    pub fn addPeerPort(self: *Listeners, epoll: i32, fd: i32) void {
        if (self.first >= 0 and self.peer_port < 0 and sys.watch(epoll, fd, linux.EPOLL.IN, tag)) {
            self.peer_port = fd;
        } else {
            _ = sys.os.close(fd);
        }
    }

    /// Accept the next client, and return its descriptor, or -1 with errno set.
    pub fn accept(self: *Listeners, address: *sys.Address) i32 {
        const total = self.count + 1 + @intFromBool(self.peer_port >= 0);
        for (0..total) |_| {
            const index = self.next_index;
            // Rotate, so that a busy listener cannot starve the others.
            self.next_index = (index + 1) % total;
            self.was_first = index == self.count;
            self.was_peer_port = index > self.count;
            const listener = if (self.was_first)
                self.first
            else if (self.was_peer_port)
                self.peer_port
            else
                self.extra[index];
            const fd = sys.accept(listener, address);
            if (fd >= 0 or sys.errno() != c.EAGAIN) return fd;
        }
        return -1;
    }

    pub fn rewatch(self: *const Listeners, epoll: i32, events: u32) void {
        for ([_]i32{ self.first, self.peer_port }) |fd| {
            if (fd >= 0) sys.rewatch(epoll, fd, events, tag);
        }
        for (self.extra[0..self.count]) |fd| sys.rewatch(epoll, fd, events, tag);
    }

    /// Write as many descriptors of client listeners as fit to `out`, and return their number.
    pub fn list(self: *const Listeners, out: []i32) usize {
        if (self.first < 0 or out.len == 0) return 0;
        const count = @min(self.count, out.len - 1);
        out[0] = self.first;
        @memcpy(out[1..][0..count], self.extra[0..count]);
        return 1 + count;
    }

    pub fn close(self: *Listeners, epoll: i32) void {
        for ([_]i32{ self.first, self.peer_port } ++ self.extra) |fd| {
            if (fd < 0) continue;
            // close() alone leaves a socket in the epoll set while another process has it open.
            sys.unwatch(epoll, fd);
            _ = sys.os.close(fd);
        }
        self.* = .{};
    }
};
