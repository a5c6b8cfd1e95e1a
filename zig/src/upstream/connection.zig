//! A connection to an origin, with or without TLS.
//!
//! It uses edge-triggered epoll and remembers readiness, so applying backpressure needs no system
//! call. pool.zig manages reuse.

const std = @import("std");
const c = @import("c");
const Atomic = std.atomic.Value;
const sys = @import("../sys.zig");
const origin_tls = @import("../tls/origin_tls.zig");
const ssl_operations = @import("../tls/ssl_operations.zig");
const Origin = @import("origin_state.zig").Origin;
const UpgradedSocket = @import("../tls/upgraded_socket.zig").UpgradedSocket;
const EpollTag = @import("../net/epoll_tag.zig").EpollTag;
const linux = std.os.linux;

pub const watched = linux.EPOLL.IN | linux.EPOLL.OUT | linux.EPOLL.RDHUP | linux.EPOLL.ET;

/// The state of a connection and the epoll registration that it belongs to. A thread that owned the
/// connection earlier may still have an event for it, so both are read in one atomic operation.
pub const Holder = packed struct(u64) {
    state: State = .none,
    generation: u32 = 0,

    pub const State = enum(u32) { none, idle, used };
};

pub const Connection = struct {
    holder: Atomic(Holder) = .init(.{}),
    /// The position in the pool and the number of epoll registrations, which form the epoll tag.
    index: u32 = 0,
    generation: u32 = 0,
    transport: Transport = undefined,
    /// List nodes for the origin's and the thread's idle lists.
    in_origin: std.DoublyLinkedList.Node = .{},
    in_pool: std.DoublyLinkedList.Node = .{},
    next: ?*Connection = null,

    pub fn clear(self: *Connection) void {
        self.setState(.none);
    }

    pub fn setState(self: *Connection, state: Holder.State) void {
        self.holder.store(.{ .state = state, .generation = self.generation }, .release);
    }

    /// Whether the connection is in `state`, and still registered with `tag`. Thread-safe.
    pub fn isHeld(self: *const Connection, state: Holder.State, tag: EpollTag) bool {
        return self.holder.load(.acquire) == Holder{ .state = state, .generation = tag.generation };
    }
};

pub const Transport = struct {
    fd: i32,
    ssl: ?*c.SSL,
    origin: *Origin,
    made_ms: u64,
    idle_since_ms: u64 = 0,
    /// The fetch that is using this connection, if any.
    user: ?*anyopaque = null,
    is_reused: bool = false,
    is_readable: bool = false,
    is_writable: bool = true,
    /// Whether EOF may follow the unread bytes. No further epoll event would report it.
    is_ending: bool = false,
    /// Whether an error occurred. The kernel reports a reset only once, and it then looks like a
    /// normal EOF.
    is_broken: bool = false,
    /// The reason for the first TLS error after the handshake, if any.
    tls_error: ?[]const u8 = null,

    pub fn recordEvent(self: *Transport, ready: u32) void {
        const is_ending = ready & (linux.EPOLL.RDHUP | linux.EPOLL.HUP | linux.EPOLL.ERR) != 0;
        self.is_ending = self.is_ending or is_ending;
        self.is_readable = self.is_readable or is_ending or ready & linux.EPOLL.IN != 0;
        self.is_writable = self.is_writable or is_ending or ready & linux.EPOLL.OUT != 0;
    }

    pub fn receive(self: *Transport, buffer: []u8) sys.Received {
        const received = if (self.ssl) |ssl| self.decrypt(ssl, buffer) else self.read(buffer);
        return if (received == .end and self.is_broken) .failed else received;
    }

    fn read(self: *Transport, buffer: []u8) sys.Received {
        const received = sys.tryReceive(self.fd, buffer);
        // A short read means that the socket is empty, so skip the call that would return EAGAIN.
        if (received == .nothing or
            (received == .bytes and received.bytes < buffer.len and !self.is_ending))
        {
            self.is_readable = false;
        }
        return received;
    }

    fn decrypt(self: *Transport, ssl: *c.SSL, buffer: []u8) sys.Received {
        var count: usize = 0;
        const state: sys.Received = while (count < buffer.len) {
            const received = ssl_operations.read(ssl, buffer[count..]);
            if (received == .nothing) self.is_readable = false;
            if (received != .bytes) break received;
            count += received.bytes;
        } else .nothing;
        if (state == .failed) self.recordFailure();
        // Return the bytes that preceded an EOF or error. The next call reports it again.
        return if (count > 0) .{ .bytes = count } else state;
    }

    /// Send `bytes`, and return how many were accepted, or null if the connection is broken.
    pub fn send(self: *Transport, bytes: []const u8) ?usize {
        const count = if (self.ssl) |ssl|
            ssl_operations.write(ssl, bytes)
        else
            sys.trySend(self.fd, &.{.{ .base = bytes.ptr, .len = bytes.len }});
        if (count == null) self.recordFailure();
        if ((count orelse return null) < bytes.len) self.is_writable = false;
        return count;
    }

    fn recordFailure(self: *Transport) void {
        self.is_broken = true;
        if (self.ssl == null or self.tls_error != null) return;
        self.tls_error = ssl_operations.findErrorReason();
    }

    /// Give up the socket after a 101 response. Bytes that have already been read are appended to
    /// `early`.
    pub fn detach(
        self: *Transport,
        epoll: i32,
        memory: std.mem.Allocator,
        early: *std.ArrayList(u8),
    ) error{OutOfMemory}!UpgradedSocket {
        const socket = UpgradedSocket{ .fd = self.fd, .ssl = self.ssl };
        try socket.drainRecord(memory, early);
        if (self.ssl) |ssl| origin_tls.detach(ssl);
        sys.unwatch(epoll, self.fd);
        self.fd = -1;
        self.ssl = null;
        return socket;
    }

    /// After `receive` returned `.end`: whether that may be a truncation instead of the origin's
    /// own close.
    pub fn mayBeTruncated(self: *const Transport) bool {
        return ssl_operations.endedWithoutAlert(self.ssl orelse return false);
    }

    /// Check an idle connection for unsolicited data or EOF by reading one byte.
    pub fn probe(self: *Transport) sys.Received {
        var byte: [1]u8 = undefined;
        return self.receive(&byte);
    }

    pub fn close(self: *Transport) void {
        if (self.ssl) |ssl| c.SSL_free(ssl);
        if (self.fd >= 0) _ = sys.os.close(self.fd);
    }
};
