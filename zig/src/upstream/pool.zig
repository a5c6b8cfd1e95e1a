//! Connections that wait for their next request.
//!
//! Owns: which thread has which, for how long, and the records of all. Never: dialing, or how many may be in use.
//!
//! A connection stays with the thread that used it last, under that thread's lock, which nobody else wants while all
//! have work. Who has none takes one from another thread, so that a quiet node has few. The model is HAProxy's takeover.
//! An idle connection on which the origin speaks is closed: those bytes would be taken for the next answer.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const connection_of = @import("connection.zig");
const Connection = connection_of.Connection;
const Holder = connection_of.Holder;
const Mutex = @import("../threads.zig").Mutex;
const Origin = @import("origin.zig").Origin;

pub const sweep_interval_ms = 1000;

/// Of all threads. Records are not freed while any runs: a late event may name one.
pub const Pools = struct {
    each: [types.thread_count_max]*Pool = undefined,
    mutex: Mutex = .{},
    free: std.DoublyLinkedList = .{},
    /// Python's thread.
    origins: ?*Origin = null,

    pub fn deinit(self: *Pools) void {
        while (self.free.pop()) |node| std.heap.c_allocator.destroy(@as(*Connection, @fieldParentPtr("in_lane", node)));
        while (self.origins) |origin| {
            self.origins = origin.next;
            origin.destroy();
        }
    }

    /// Any thread. The record owns the wire if this succeeds.
    pub fn create(self: *Pools, wire: connection_of.Wire) ?*Connection {
        self.mutex.lock();
        const node = self.free.pop();
        self.mutex.unlock();
        const connection: *Connection = if (node) |one| @fieldParentPtr("in_lane", one) else made: {
            const made = std.heap.c_allocator.create(Connection) catch return null;
            made.* = .{};
            break :made made;
        };
        connection.wire = wire;
        _ = wire.origin.open_count.fetchAdd(1, .monotonic);
        return connection;
    }

    /// Any thread, for one that is not idle.
    pub fn destroy(self: *Pools, connection: *Connection) void {
        connection.holder.store(.{}, .release);
        connection.wire.close();
        _ = connection.wire.origin.open_count.fetchSub(1, .monotonic);
        self.mutex.lock();
        defer self.mutex.unlock();
        self.free.append(&connection.in_lane);
    }

    /// Any thread: no connection to it is kept from now on.
    pub fn close(self: *Pools, origin: *Origin) void {
        origin.is_closed.store(true, .seq_cst);
        for (self.each[0..origin.lanes.len]) |pool| {
            while (pool.takeNewest(origin, 0)) |connection| self.destroy(connection);
        }
    }
};

pub const Pool = struct {
    all: *Pools,
    number: u24,
    epoll: i32,
    mutex: Mutex = .{},
    /// Of all origins.
    idle: std.DoublyLinkedList = .{},

    /// One that has been idle since `since_ms` at most, for this thread to use; null: a new one is needed.
    pub fn take(self: *Pool, origin: *Origin, since_ms: u64) ?*Connection {
        for (0..origin.lanes.len) |step| {
            const other = self.all.each[(self.number + step) % origin.lanes.len];
            while (origin.lanes[other.number].idle_count.load(.monotonic) > 0) {
                const connection = other.takeNewest(origin, since_ms) orelse break;
                if (other == self) {
                    connection.holder.store(self.holder(.used), .release);
                    return connection;
                }
                sys.unwatch(other.epoll, connection.wire.fd);
                if (self.isSilent(connection) and self.adopt(connection)) return connection;
                self.all.destroy(connection);
            }
        }
        return null;
    }

    /// A connection that no thread watches becomes this one's. False: the caller destroys it.
    pub fn adopt(self: *Pool, connection: *Connection) bool {
        connection.holder.store(self.holder(.used), .release);
        return sys.watch(self.epoll, connection.wire.fd, connection_of.watched, @intFromPtr(connection) | connection_of.mark);
    }

    /// Keeps a connection of this thread for the next request, or closes it.
    pub fn keep(self: *Pool, connection: *Connection, now_ms: u64) void {
        const wire = &connection.wire;
        const origin = wire.origin;
        // The name may mean another address by now.
        const is_old = origin.options.life_ms != 0 and now_ms -| wire.made_ms > origin.options.life_ms;
        wire.user = null;
        wire.is_reused = true;
        wire.idle_since_ms = now_ms;
        self.mutex.lock();
        const is_kept = !is_old and !origin.is_closed.load(.seq_cst);
        if (is_kept) self.link(connection);
        self.mutex.unlock();
        if (!is_kept) self.all.destroy(connection);
    }

    /// The connection of an event, if this thread uses it. An idle one is looked at.
    pub fn findUsed(self: *Pool, tag: u64, ready: u32) ?*Connection {
        const connection: *Connection = @ptrFromInt(tag & ~connection_of.mark);
        if (connection.holder.load(.acquire) == self.holder(.used)) return connection;
        if (ready == sys.EPOLLOUT) return null;
        self.mutex.lock();
        const is_spoilt = connection.holder.load(.acquire) == self.holder(.idle) and !self.isSilent(connection);
        if (is_spoilt) self.unlink(connection);
        self.mutex.unlock();
        if (is_spoilt) self.all.destroy(connection);
        return null;
    }

    /// Closes what was idle for too long, and what has not been needed lately of more than an origin keeps; everything
    /// where no time is given. Whether any is left.
    pub fn sweep(self: *Pool, now_ms: ?u64) bool {
        self.mutex.lock();
        defer self.mutex.unlock();
        var next = self.idle.first;
        while (next) |node| {
            next = node.next;
            const connection: *Connection = @fieldParentPtr("in_pool", node);
            const origin = connection.wire.origin;
            const is_surplus = origin.idle_count.load(.monotonic) > origin.options.idle_max;
            const limit_ms = if (is_surplus) @min(sweep_interval_ms, origin.options.idle_ms) else origin.options.idle_ms;
            if (now_ms) |now| if (now -| connection.wire.idle_since_ms < limit_ms) continue;
            self.unlink(connection);
            self.all.destroy(connection);
        }
        return self.idle.first != null;
    }

    fn holder(self: *const Pool, state: @FieldType(Holder, "state")) Holder {
        return .{ .state = state, .thread = self.number };
    }

    fn isSilent(self: *const Pool, connection: *Connection) bool {
        const received = connection.wire.probe();
        if (received == .bytes) types.bump(&connection.wire.origin.lanes[self.number].stats.unsolicited, 1);
        return received == .nothing;
    }

    /// Any thread.
    fn takeNewest(self: *Pool, origin: *Origin, since_ms: u64) ?*Connection {
        self.mutex.lock();
        defer self.mutex.unlock();
        const connection: *Connection = @fieldParentPtr("in_lane", origin.lanes[self.number].idle.last orelse return null);
        if (connection.wire.idle_since_ms < since_ms) return null;
        self.unlink(connection);
        return connection;
    }

    /// Locked, as `unlink`.
    fn link(self: *Pool, connection: *Connection) void {
        const origin = connection.wire.origin;
        origin.lanes[self.number].idle.append(&connection.in_lane);
        self.idle.append(&connection.in_pool);
        _ = origin.lanes[self.number].idle_count.fetchAdd(1, .monotonic);
        _ = origin.idle_count.fetchAdd(1, .monotonic);
        connection.holder.store(self.holder(.idle), .release);
    }

    fn unlink(self: *Pool, connection: *Connection) void {
        const origin = connection.wire.origin;
        connection.holder.store(.{}, .release);
        origin.lanes[self.number].idle.remove(&connection.in_lane);
        self.idle.remove(&connection.in_pool);
        _ = origin.lanes[self.number].idle_count.fetchSub(1, .monotonic);
        _ = origin.idle_count.fetchSub(1, .monotonic);
    }
};
