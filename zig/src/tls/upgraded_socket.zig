//! An origin connection after a protocol upgrade, with or without TLS.
//!
//! It is used with level-triggered epoll, which cannot report bytes that BoringSSL has buffered.
//! Each read therefore takes one whole record.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");
const ssl_operations = @import("ssl_operations.zig");
const Pipe = @import("../net/tunnel_state.zig").Pipe;
const linux = std.os.linux;

pub const record_bytes_max = 16384;

pub const UpgradedSocket = struct {
    fd: i32,
    ssl: ?*c.SSL,

    pub fn of(pipe: *const Pipe) UpgradedSocket {
        return .{ .fd = pipe.origin_fd, .ssl = @ptrCast(pipe.origin_tls) };
    }

    /// Append the rest of a partly read record to `out`.
    pub fn drainRecord(
        self: UpgradedSocket,
        memory: std.mem.Allocator,
        out: *std.ArrayList(u8),
    ) error{OutOfMemory}!void {
        const ssl = self.ssl orelse return;
        var record: [record_bytes_max]u8 = undefined;
        while (c.SSL_pending(ssl) != 0) switch (self.receive(&record)) {
            .bytes => |count| try out.appendSlice(memory, record[0..count]),
            else => return,
        };
    }

    pub fn receive(self: UpgradedSocket, buffer: *[record_bytes_max]u8) sys.Received {
        const ssl = self.ssl orelse return sys.tryReceive(self.fd, buffer);
        return ssl_operations.read(ssl, buffer);
    }

    /// Return how many bytes were accepted, or null if the connection is broken.
    pub fn send(self: UpgradedSocket, bytes: []const u8) ?usize {
        if (self.ssl) |ssl| return ssl_operations.write(ssl, bytes);
        return sys.trySend(self.fd, &.{.{ .base = bytes.ptr, .len = bytes.len }});
    }

    /// Send EOF. The socket can still be read.
    pub fn shutDown(self: UpgradedSocket) void {
        if (self.ssl) |ssl| ssl_operations.sendCloseNotify(ssl);
        _ = sys.os.shutdown(self.fd, linux.SHUT.WR);
    }

    pub fn close(self: UpgradedSocket) void {
        if (self.ssl) |ssl| c.SSL_free(ssl);
        _ = sys.os.close(self.fd);
    }
};
