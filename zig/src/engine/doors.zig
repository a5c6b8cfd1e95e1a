//! Further addresses that clients come to, 80 and 443 beside 8080: a listener for each, as every thread has one.
//!
//! Owns: these sockets of one thread, and whose turn it is when several have clients. Never: what is done with
//! a client; through whichever door it came, it gets the same.

const sys = @import("../sys.zig");
const worker_of = @import("../edge/worker.zig");
const Engine = @import("core.zig").Engine;

/// Clear and secure, IPv4 and IPv6, twice over.
pub const count_max = 8;

pub const Doors = struct {
    fds: [count_max]i32 = @splat(-1),
    count: usize = 0,
    turn: usize = 0,
    /// Whether the last client came by the first listener.
    was_first: bool = true,

    /// The next client, also of the first listener; -1 with errno set where nobody waits.
    pub fn accept(self: *Doors, first: i32, address: *sys.Address) i32 {
        for (0..self.count + 1) |_| {
            const index = self.turn;
            // Nobody keeps the others' clients waiting by many of its own.
            self.turn = if (index == self.count) 0 else index + 1;
            self.was_first = index == self.count;
            const fd = sys.accept(if (self.was_first) first else self.fds[index], address);
            if (fd >= 0 or sys.errno() != sys.errno_again) return fd;
        }
        return -1;
    }

    pub fn rewatch(self: *const Doors, epoll: i32, events: u32) void {
        for (self.fds[0..self.count]) |fd| sys.rewatch(epoll, fd, events, worker_of.tag_listener);
    }

    pub fn close(self: *Doors) void {
        for (self.fds[0..self.count]) |fd| _ = sys.close(fd);
        self.count = 0;
        self.turn = 0;
    }
};

/// Before the threads run: each gets a listener there.
pub fn open(engine: *Engine, host: [*:0]const u8, port: u16) error{ Invalid, WrongState, System }!void {
    if (engine.life != .created) return error.WrongState;
    for (engine.workers) |worker| {
        const doors = &worker.doors;
        if (doors.count == count_max) return error.Invalid;
        var address = sys.Address.parse(host, port) orelse return error.Invalid;
        const fd = sys.listenOn(&address);
        if (fd < 0) return error.System;
        if (!sys.watch(worker.epoll, fd, sys.EPOLLIN, worker_of.tag_listener)) {
            _ = sys.close(fd);
            return error.System;
        }
        doors.fds[doors.count] = fd;
        doors.count += 1;
    }
}
