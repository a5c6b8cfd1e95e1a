//! A connected socket descriptor with byte counters, from which a client's data rate is measured.

const sys = @import("../sys.zig");

/// Unsent bytes that the kernel accepts under buffer pressure. Bytes in flight are not limited, so
/// throughput remains.
const unsent_bytes_max = 32768;

pub const Descriptor = struct {
    fd: i32 = -1,
    is_send_queue_limited: bool = false,
    received: u64 = 0,
    handed_to_kernel: u64 = 0,

    /// Read into `to`, and add the byte count to `total`, a thread counter that other threads read.
    pub inline fn take(self: *Descriptor, to: []u8, total: *u64) sys.Received {
        const received = sys.tryReceive(self.fd, to);
        if (received == .bytes) {
            self.received += received.bytes;
            @atomicStore(u64, total, total.* +% received.bytes, .monotonic);
        }
        return received;
    }

    /// Send `vectors`, and add the byte count to `total`. Returns that count, or null if the
    /// connection is broken.
    pub inline fn give(self: *Descriptor, vectors: []const sys.Vector, total: *u64) ?usize {
        const count = sys.trySend(self.fd, vectors) orelse return null;
        self.handed_to_kernel += count;
        @atomicStore(u64, total, total.* +% count, .monotonic);
        return count;
    }

    pub fn limitSendQueue(self: *Descriptor, is_limited: bool) void {
        if (is_limited == self.is_send_queue_limited) return;
        self.is_send_queue_limited = is_limited;
        sys.limitUnsentBytes(self.fd, if (is_limited) unsent_bytes_max else 0);
    }

    /// Return the bytes received plus the sent bytes that the peer has acknowledged.
    pub fn moved(self: *const Descriptor) u64 {
        return self.received +% (self.handed_to_kernel -| sys.unacknowledgedBytes(self.fd));
    }
};
