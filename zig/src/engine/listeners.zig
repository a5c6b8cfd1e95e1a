//! The addresses that clients come to, 80 and 443 beside 8080: a listener for each, as every thread has one.
//!
//! Owns: these sockets of one thread, and whose turn it is when several have clients. Never: what is done with
//! a client; through whichever door it came, it gets the same.

const sys = @import("../sys.zig");

/// Beside the first one: clear and secure, IPv4 and IPv6, twice over.
pub const count_max = 8;
/// Of all listeners in the events of epoll.
pub const tag = 0;

pub const Doors = struct {
    /// -1: all are closed.
    first: i32 = -1,
    further: [count_max]i32 = @splat(-1),
    count: usize = 0,
    turn: usize = 0,
    /// Whether the last client came by the first listener.
    was_first: bool = true,

    /// Before the thread runs. `address` gets the port that the kernel chose.
    pub fn open(self: *Doors, epoll: i32, address: *sys.Address) error{ Invalid, System }!void {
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
            self.further[self.count] = fd;
            self.count += 1;
        }
    }

    /// The next client; -1 with errno set where nobody waits.
    pub fn accept(self: *Doors, address: *sys.Address) i32 {
        for (0..self.count + 1) |_| {
            const index = self.turn;
            // Nobody keeps the others' clients waiting by many of its own.
            self.turn = if (index == self.count) 0 else index + 1;
            self.was_first = index == self.count;
            const fd = sys.accept(if (self.was_first) self.first else self.further[index], address);
            if (fd >= 0 or sys.errno() != sys.errno_again) return fd;
        }
        return -1;
    }

    pub fn rewatch(self: *const Doors, epoll: i32, events: u32) void {
        if (self.first >= 0) sys.rewatch(epoll, self.first, events, tag);
        for (self.further[0..self.count]) |fd| sys.rewatch(epoll, fd, events, tag);
    }

    pub fn close(self: *Doors) void {
        if (self.first >= 0) _ = sys.close(self.first);
        for (self.further[0..self.count]) |fd| _ = sys.close(fd);
        self.* = .{};
    }
};
