//! A connected socket as the kernel has it, and how many bytes have passed.
//!
//! Owns: those counts, by which a client's pace is told. Never: TLS, or when to read and write.

const sys = @import("../sys.zig");

pub const Descriptor = struct {
    fd: i32 = -1,
    received: u64 = 0,
    handed_to_kernel: u64 = 0,

    /// `total`: a counter of the thread, which others read.
    pub inline fn take(self: *Descriptor, to: []u8, total: *u64) sys.Received {
        const received = sys.take(self.fd, to);
        if (received == .bytes) {
            self.received += received.bytes;
            @atomicStore(u64, total, total.* +% received.bytes, .monotonic);
        }
        return received;
    }

    /// How many bytes the kernel took; null: the other end is gone.
    pub inline fn give(self: *Descriptor, vectors: []const sys.Vector, total: *u64) ?usize {
        const count = sys.give(self.fd, vectors) orelse return null;
        self.handed_to_kernel += count;
        @atomicStore(u64, total, total.* +% count, .monotonic);
        return count;
    }

    /// In both directions. What the other end has not acknowledged has not moved.
    pub fn moved(self: *const Descriptor) u64 {
        return self.received +% (self.handed_to_kernel -| sys.unacknowledgedBytes(self.fd));
    }
};
