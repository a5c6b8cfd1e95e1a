//! An origin connection after a protocol upgrade, with or without TLS.
//!
//! It is used with level-triggered epoll, which cannot report bytes that OpenSSL has buffered.
//! Read-ahead is therefore off, and each read takes one whole record.

const std = @import("std");
const sys = @import("../sys.zig");
const openssl = @import("openssl.zig");
const Pipe = @import("../net/tunnel_state.zig").Pipe;

pub const record_bytes_max = 16384;

extern fn SSL_set_read_ahead(ssl: *openssl.SSL, is_enabled: c_int) void;

pub const UpgradedSocket = struct {
    fd: i32,
    ssl: ?*openssl.SSL,

    pub fn of(pipe: *const Pipe) UpgradedSocket {
        return .{ .fd = pipe.origin_fd, .ssl = @ptrCast(pipe.origin_tls) };
    }

    /// Turn read-ahead off, and append the bytes that OpenSSL has already read to `out`.
    pub fn drainReadAhead(self: UpgradedSocket, out: *std.ArrayList(u8)) error{OutOfMemory}!void {
        const ssl = self.ssl orelse return;
        SSL_set_read_ahead(ssl, 0);
        var record: [record_bytes_max]u8 = undefined;
        while (openssl.SSL_has_pending(ssl) != 0) switch (self.receive(&record)) {
            .bytes => |count| try out.appendSlice(std.heap.c_allocator, record[0..count]),
            else => return,
        };
    }

    pub fn receive(self: UpgradedSocket, buffer: *[record_bytes_max]u8) sys.Received {
        const ssl = self.ssl orelse return sys.tryReceive(self.fd, buffer);
        openssl.clearErrors();
        const result = openssl.SSL_read(ssl, buffer, buffer.len);
        if (result > 0) return .{ .bytes = @intCast(result) };
        return switch (openssl.SSL_get_error(ssl, result)) {
            openssl.error_want_read, openssl.error_want_write => .nothing,
            openssl.error_zero_return => .end,
            else => .failed,
        };
    }

    /// Return how many bytes were accepted, or null if the connection is broken.
    pub fn send(self: UpgradedSocket, bytes: []const u8) ?usize {
        return if (self.ssl) |ssl| openssl.write(ssl, bytes) else sys.trySend(self.fd, &.{.{ .base = bytes.ptr, .length = bytes.len }});
    }

    /// Send EOF. The socket can still be read.
    pub fn shutDown(self: UpgradedSocket) void {
        if (self.ssl) |ssl| _ = openssl.SSL_shutdown(ssl);
        _ = sys.shutdown(self.fd, sys.SHUT_WR);
    }

    pub fn close(self: UpgradedSocket) void {
        if (self.ssl) |ssl| openssl.SSL_free(ssl);
        _ = sys.close(self.fd);
    }
};
