//! A connected socket descriptor with byte counters, from which a client's data rate is measured.

const sys = @import("../sys.zig");

/// Unsent bytes that the kernel accepts, instead of several MiB for each client that does not read.
/// Bytes in flight are not limited, so throughput remains.
const unsent_bytes_max = 256 << 10;
const unsent_bytes_max_under_pressure = 32 << 10;

pub const Descriptor = struct {
    fd: i32 = -1,
    /// The limit on unsent bytes in KiB, or 0 if it has not been set.
    unsent_kib_max: u16 = 0,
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

    pub fn limitSendQueue(self: *Descriptor, is_under_pressure: bool) void {
        const bytes_max: c_int =
            if (is_under_pressure) unsent_bytes_max_under_pressure else unsent_bytes_max;
        if (bytes_max >> 10 == self.unsent_kib_max) return;
        self.unsent_kib_max = @intCast(bytes_max >> 10);
        sys.limitUnsentBytes(self.fd, bytes_max);
    }

    /// Return the bytes received plus the sent bytes that the peer has acknowledged.
    pub fn moved(self: *const Descriptor) u64 {
        return self.received +% (self.handed_to_kernel -| sys.unacknowledgedBytes(self.fd));
    }
};
