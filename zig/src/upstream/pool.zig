//! Per-thread pools of idle keep-alive connections to origins.
//!
//! A connection stays with the thread that last used it, under a lock that is uncontended while all
//! threads are busy. A thread with no idle connection takes one from another thread, as in
//! HAProxy's takeover, so a lightly loaded node needs few.
//!
//! An idle connection that receives data is closed, because those bytes would be mistaken for the
//! next response.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const upstream_connection = @import("connection.zig");
const Connection = upstream_connection.Connection;
const Mutex = @import("../threads.zig").Mutex;
const ActiveOrigins = @import("origin_state.zig").ActiveOrigins;
const Origin = @import("origin_state.zig").Origin;
const OriginSet = @import("origin_set.zig").OriginSet;
const RecordPool = @import("../net/struct_pool.zig").RecordPool;
const EpollTag = @import("../net/epoll_tag.zig").EpollTag;
const linux = std.os.linux;

pub const sweep_interval_ms = 1000;
/// Twice Linux's default ceiling on the descriptors of a process (`fs.nr_open`).
const connections_max = 1 << 21;

/// The pools of all threads.
pub const Pools = struct {
    each: [abi_types.thread_count_max]*Pool = undefined,
    mutex: Mutex = .{},
    records: RecordPool(Connection) = .{},
    /// All origins and origin sets, as linked lists. Used only by Python's thread.
    origins: ?*Origin = null,
    active_origins: ActiveOrigins = .{},
    sets: ?*OriginSet = null,

    pub fn init(self: *Pools) error{NoMemory}!void {
        try self.records.init(connections_max);
    }

    pub fn deinit(self: *Pools) void {
        self.records.deinit();
        while (self.sets) |set| {
            self.sets = set.next;
            set.destroy();
        }
        while (self.origins) |origin| {
            self.origins = origin.next;
            origin.destroy();
        }
    }

    /// Allocate a connection record, which owns `transport` on success. Thread-safe.
    pub fn create(self: *Pools, transport: upstream_connection.Transport) ?*Connection {
        self.mutex.lock();
        defer self.mutex.unlock();
        const connection = self.records.take() orelse return null;
        connection.transport = transport;
        _ = transport.origin.open_count.fetchAdd(1, .monotonic);
        return connection;
    }

    /// Close a connection that is not in an idle list, and recycle its record. Thread-safe.
    pub fn destroy(self: *Pools, connection: *Connection) void {
        connection.transport.close();
        _ = connection.transport.origin.open_count.fetchSub(1, .monotonic);
        self.mutex.lock();
        defer self.mutex.unlock();
        self.records.give(connection);
    }

    /// Close an origin's idle connections and stop pooling new ones. Thread-safe.
    pub fn close(self: *Pools, origin: *Origin) void {
        origin.is_closed.store(true, .seq_cst);
        self.closeIdle(origin);
    }

    /// Close an origin's idle connections. Thread-safe.
    pub fn closeIdle(self: *Pools, origin: *Origin) void {
        for (self.each[0..origin.per_thread.len]) |pool| {
            while (pool.takeNewest(origin, 0)) |connection| self.destroy(connection);
        }
    }
};

pub const Pool = struct {
    all: *Pools,
    number: u24,
    epoll: i32,
    mutex: Mutex = .{},
    /// Idle connections to all origins.
    idle: std.DoublyLinkedList = .{},

    /// Take a connection that became idle at or after `since_ms`, from this thread or another.
    /// Returns null if there is none.
    pub fn take(self: *Pool, origin: *Origin, since_ms: u64) ?*Connection {
        for (0..origin.per_thread.len) |step| {
            const other = self.all.each[(self.number + step) % origin.per_thread.len];
            while (origin.per_thread[other.number].idle_count.load(.monotonic) > 0) {
                const connection = other.takeNewest(origin, since_ms) orelse break;
                if (other == self) {
                    connection.setState(.used);
                    return connection;
                }
                sys.unwatch(other.epoll, connection.transport.fd);
                if (self.isSilent(connection) and self.adopt(connection)) return connection;
                self.all.destroy(connection);
            }
        }
        return null;
    }

    /// Register an unwatched connection with this thread's epoll. On false, the caller must destroy
    /// it.
    pub fn adopt(self: *Pool, connection: *Connection) bool {
        connection.generation +%= 1;
        connection.setState(.used);
        return sys.watch(
            self.epoll,
            connection.transport.fd,
            upstream_connection.watched,
            EpollTag.of(.origin, connection),
        );
    }

    /// Return a connection to this thread's pool, or close it if it is too old or its origin is
    /// closed.
    pub fn keep(self: *Pool, connection: *Connection, now_ms: u64) void {
        const transport = &connection.transport;
        const origin = transport.origin;
        // The origin's host name may resolve to a different address by now.
        const is_old = origin.options.life_ms != 0 and
            now_ms -| transport.made_ms > origin.options.life_ms;
        transport.user = null;
        transport.is_reused = true;
        transport.idle_since_ms = now_ms;
        self.mutex.lock();
        const is_kept = !is_old and !origin.is_closed.load(.seq_cst);
        if (is_kept) self.link(connection);
        self.mutex.unlock();
        if (!is_kept) self.all.destroy(connection);
    }

    /// Return the connection for an epoll event if this thread is using it. An idle one is instead
    /// probed, and closed if it has data or EOF.
    pub fn findUsed(self: *Pool, tag: EpollTag, ready: u32) ?*Connection {
        const connection = self.all.records.at(tag.index);
        if (connection.isHeld(.used, tag)) return connection;
        if (ready == linux.EPOLL.OUT) return null;
        self.mutex.lock();
        const is_unusable = connection.isHeld(.idle, tag) and !self.isSilent(connection);
        if (is_unusable) self.unlink(connection);
        self.mutex.unlock();
        if (is_unusable) self.all.destroy(connection);
        return null;
    }

    /// Close expired idle connections, and those above an origin's idle limit that were not used
    /// recently. A null `now_ms` closes all. Returns whether any remain.
    pub fn sweep(self: *Pool, now_ms: ?u64) bool {
        self.mutex.lock();
        defer self.mutex.unlock();
        var next = self.idle.first;
        while (next) |node| {
            next = node.next;
            const connection: *Connection = @fieldParentPtr("in_pool", node);
            const origin = connection.transport.origin;
            const is_surplus = origin.idle_count.load(.monotonic) > origin.options.idle_max;
            const limit_ms = if (is_surplus)
                @min(sweep_interval_ms, origin.options.idle_ms)
            else
                origin.options.idle_ms;
            if (now_ms) |now| {
                if (now -| connection.transport.idle_since_ms < limit_ms) continue;
            }
            self.unlink(connection);
            self.all.destroy(connection);
        }
        return self.idle.first != null;
    }

    fn isSilent(self: *const Pool, connection: *Connection) bool {
        const received = connection.transport.probe();
        if (received == .bytes) {
            abi_types.bump(
                &connection.transport.origin.per_thread[self.number].stats.unsolicited,
                1,
            );
        }
        return received == .nothing;
    }

    /// Remove the newest idle connection, unless it became idle before `since_ms`. Thread-safe.
    fn takeNewest(self: *Pool, origin: *Origin, since_ms: u64) ?*Connection {
        self.mutex.lock();
        defer self.mutex.unlock();
        const last_idle = origin.per_thread[self.number].idle.last orelse return null;
        const connection: *Connection = @fieldParentPtr("in_origin", last_idle);
        if (connection.transport.idle_since_ms < since_ms) return null;
        self.unlink(connection);
        return connection;
    }

    /// Add a connection to the idle lists. The caller must hold the lock, as for `unlink`.
    fn link(self: *Pool, connection: *Connection) void {
        const origin = connection.transport.origin;
        origin.per_thread[self.number].idle.append(&connection.in_origin);
        self.idle.append(&connection.in_pool);
        _ = origin.per_thread[self.number].idle_count.fetchAdd(1, .monotonic);
        _ = origin.idle_count.fetchAdd(1, .monotonic);
        connection.setState(.idle);
    }

    fn unlink(self: *Pool, connection: *Connection) void {
        const origin = connection.transport.origin;
        connection.setState(.none);
        origin.per_thread[self.number].idle.remove(&connection.in_origin);
        self.idle.remove(&connection.in_pool);
        _ = origin.per_thread[self.number].idle_count.fetchSub(1, .monotonic);
        _ = origin.idle_count.fetchSub(1, .monotonic);
    }
};
