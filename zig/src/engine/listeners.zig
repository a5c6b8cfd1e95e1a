//! A thread's listening sockets, one per bind address, served round-robin.
//!
//! Clients are treated the same on every listener.

const sys = @import("../sys.zig");

/// Maximum number of additional listeners: plaintext and TLS on IPv4 and IPv6, twice over.
pub const count_max = 8;
/// The epoll tag shared by all listeners.
pub const tag = 0;

pub const Listeners = struct {
    /// The primary listener, or -1 if all are closed.
    first: i32 = -1,
    extra: [count_max]i32 = @splat(-1),
    count: usize = 0,
    next_index: usize = 0,
    /// Whether the last client arrived on the primary listener.
    was_first: bool = true,

    /// Add a listener before the thread starts. `address` is updated with the port that the kernel
    /// chose.
    pub fn open(self: *Listeners, epoll: i32, address: *sys.Address) error{ Invalid, System }!void {
        if (self.count == count_max) return error.Invalid;
        const fd = sys.listenOn(address);
        if (fd < 0) return error.System;
        if (!sys.watch(epoll, fd, sys.EPOLLIN, tag)) {
            _ = sys.close(fd);
            return error.System;
        }
        if (self.first < 0) {
            self.first = fd;
        } else {
            self.extra[self.count] = fd;
            self.count += 1;
        }
    }

    /// Accept the next client, and return its descriptor, or -1 with errno set.
    pub fn accept(self: *Listeners, address: *sys.Address) i32 {
        for (0..self.count + 1) |_| {
            const index = self.next_index;
            // Rotate, so that a busy listener cannot starve the others.
            self.next_index = if (index == self.count) 0 else index + 1;
            self.was_first = index == self.count;
            const fd = sys.accept(if (self.was_first) self.first else self.extra[index], address);
            if (fd >= 0 or sys.errno() != sys.errno_again) return fd;
        }
        return -1;
    }

    pub fn rewatch(self: *const Listeners, epoll: i32, events: u32) void {
        if (self.first >= 0) sys.rewatch(epoll, self.first, events, tag);
        for (self.extra[0..self.count]) |fd| sys.rewatch(epoll, fd, events, tag);
    }

    pub fn close(self: *Listeners) void {
        if (self.first >= 0) _ = sys.close(self.first);
        for (self.extra[0..self.count]) |fd| _ = sys.close(fd);
        self.* = .{};
    }
};
