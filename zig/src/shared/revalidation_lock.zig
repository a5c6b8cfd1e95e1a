//! Who revalidates: at most one request a second for one stale object leaves the engine.
//!
//! Owns: short leases on objects, by hash, shared by all threads. Never: objects, clocks. A lease ends by
//! time alone, so that a revalidation that failed, or that nobody began, is tried again; one that takes
//! longer is met by Python's own table of fetches in progress, which lets only one through. Two objects
//! in one place take it from each other: that costs Python a request and nothing else.

const std = @import("std");
const Atomic = std.atomic.Value;

const slot_count = 1024;
pub const lease_ms = 1000;

/// `due` is the low half of the millisecond at which the lease ends; `tag` tells objects apart.
const Lease = packed struct(u64) { due: u32 = 0, tag: u32 = 0 };

pub const Leases = struct {
    slots: [slot_count]Atomic(u64) = @splat(.init(0)),

    /// True for the one caller who is to revalidate the object of this hash now.
    pub fn tryTake(self: *Leases, hash: u64, now_ms: u64) bool {
        const slot = &self.slots[hash % slot_count];
        // 0 marks a slot that was never used.
        const tag = @as(u32, @truncate(hash >> 32)) | 1;
        const now: u32 = @truncate(now_ms);
        const seen = slot.load(.monotonic);
        const held: Lease = @bitCast(seen);
        if (held.tag == tag and held.due -% now -% 1 < lease_ms) return false;
        const taken: u64 = @bitCast(Lease{ .due = now +% lease_ms, .tag = tag });
        return slot.cmpxchgStrong(seen, taken, .monotonic, .monotonic) == null;
    }
};

test "one takes a lease, and it ends by time" {
    var leases = Leases{};
    const start = std.math.maxInt(u32) - 500; // the clock's low half wraps within the lease
    try std.testing.expect(leases.tryTake(7, start));
    for ([_]u64{ 0, 1, 500, 501, 999 }) |later| try std.testing.expect(!leases.tryTake(7, start + later));
    try std.testing.expect(leases.tryTake(8, start + 1));
    try std.testing.expect(leases.tryTake(7, start + lease_ms));
    // Another object in the same place.
    try std.testing.expect(leases.tryTake(7 | 3 << 32, start + lease_ms));
}
