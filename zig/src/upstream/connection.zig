//! One connection to an origin: bytes in and out, with or without TLS.
//!
//! Owns: the descriptor, and what epoll has said of it. It is watched by edges, so that holding an origin back costs no
//! system call. Never: what the bytes mean, or who has it next (pool.zig).

const std = @import("std");
const Atomic = std.atomic.Value;
const sys = @import("../sys.zig");
const library = @import("../tls/openssl.zig");
const Origin = @import("origin.zig").Origin;

/// Marks a connection in the events of epoll; records are aligned.
pub const mark: u64 = 2;
pub const watched = sys.EPOLLIN | sys.EPOLLOUT | sys.EPOLLRDHUP | sys.EPOLLET;

const short_read_bytes = 8192;

/// Whose a connection is. A thread that had it may still hold an event for it, and asks this before anything else.
pub const Holder = packed struct(u32) {
    state: enum(u8) { none, idle, used } = .none,
    thread: u24 = 0,
};

pub const Connection = struct {
    holder: Atomic(Holder) align(8) = .init(.{}),
    wire: Wire = undefined,
    /// Among the idle ones of its origin and of its thread; the first also among free records.
    in_lane: std.DoublyLinkedList.Node = .{},
    in_pool: std.DoublyLinkedList.Node = .{},
};

pub const Wire = struct {
    fd: i32,
    ssl: ?*library.SSL,
    origin: *Origin,
    made_ms: u64,
    idle_since_ms: u64 = 0,
    /// The fetch that uses it.
    user: ?*anyopaque = null,
    is_reused: bool = false,
    is_readable: bool = false,
    is_writable: bool = true,
    /// Its end may stand behind the bytes that wait: no further event would tell of it.
    is_ending: bool = false,
    /// The system tells of a reset once; afterwards it looks like an orderly end.
    is_broken: bool = false,

    pub fn note(self: *Wire, ready: u32) void {
        const is_ending = ready & (sys.EPOLLRDHUP | sys.EPOLLHUP | sys.EPOLLERR) != 0;
        self.is_ending = self.is_ending or is_ending;
        self.is_readable = self.is_readable or is_ending or ready & sys.EPOLLIN != 0;
        self.is_writable = self.is_writable or is_ending or ready & sys.EPOLLOUT != 0;
    }

    pub fn receive(self: *Wire, room: []u8) sys.Received {
        const received = if (self.ssl) |ssl| self.decrypt(ssl, room) else self.read(room);
        return if (received == .end and self.is_broken) .failed else received;
    }

    fn read(self: *Wire, room: []u8) sys.Received {
        const received = sys.take(self.fd, room);
        // A short read has emptied the socket: no call to be told EAGAIN.
        if (received == .nothing or (received == .bytes and received.bytes < room.len and !self.is_ending)) self.is_readable = false;
        return received;
    }

    fn decrypt(self: *Wire, ssl: *library.SSL, room: []u8) sys.Received {
        var count: usize = 0;
        const was_empty = library.SSL_has_pending(ssl) == 0;
        library.forgetErrors();
        const state: sys.Received = while (count < room.len) {
            const result = library.SSL_read(ssl, room[count..].ptr, @intCast(room.len - count));
            if (result > 0) {
                count += @intCast(result);
                // The library reads ahead by a whole record at least: so little has emptied the socket.
                if (was_empty and count < @min(short_read_bytes, room.len) and !self.is_ending and library.SSL_has_pending(ssl) == 0) {
                    self.is_readable = false;
                    break .nothing;
                }
            } else switch (library.SSL_get_error(ssl, result)) {
                library.error_want_read, library.error_want_write => {
                    self.is_readable = false;
                    break .nothing;
                },
                library.error_zero_return => break .end,
                else => break .failed,
            }
        } else .nothing;
        if (state == .failed) self.is_broken = true;
        // Bytes before an end or an error count; the next receive tells of it again.
        return if (count > 0) .{ .bytes = count } else state;
    }

    /// How many of the bytes were taken; null: the other end takes no more.
    pub fn send(self: *Wire, bytes: []const u8) ?usize {
        const count = if (self.ssl) |ssl| encrypt(ssl, bytes) else sys.give(self.fd, &.{.{ .base = bytes.ptr, .length = bytes.len }});
        if (count == null) self.is_broken = true;
        if ((count orelse return null) < bytes.len) self.is_writable = false;
        return count;
    }

    fn encrypt(ssl: *library.SSL, bytes: []const u8) ?usize {
        var count: usize = 0;
        library.forgetErrors();
        while (count < bytes.len) {
            const result = library.SSL_write(ssl, bytes[count..].ptr, @intCast(bytes.len - count));
            if (result <= 0) return if (library.SSL_get_error(ssl, result) == library.error_want_write) count else null;
            count += @intCast(result);
        }
        return count;
    }

    /// After `receive` returned `.end`: whether that may be a truncation instead of the origin's own close.
    pub fn mayBeTruncated(self: *const Wire) bool {
        return library.endedWithoutAlert(self.ssl orelse return false);
    }

    /// What has come although nothing was asked.
    pub fn probe(self: *Wire) sys.Received {
        var byte: [1]u8 = undefined;
        return self.receive(&byte);
    }

    pub fn close(self: *Wire) void {
        if (self.ssl) |ssl| library.SSL_free(ssl);
        if (self.fd >= 0) _ = sys.close(self.fd);
    }
};
