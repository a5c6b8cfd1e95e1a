//! Limits revalidation of each stale object to one request per second across all threads.
//!
//! Leases are indexed by hash and end only by expiring, so a failed or abandoned revalidation is
//! retried. Python collapses the duplicates of a revalidation that takes longer. Two objects that
//! share a slot displace each other, which only costs an extra lookup.

const std = @import("std");
const Atomic = std.atomic.Value;

const slot_count = 1024;
pub const lease_ms = 1000;

/// `due` is the low 32 bits of the expiry time in milliseconds; `tag` identifies the object.
const Lease = packed struct(u64) { due: u32 = 0, tag: u32 = 0 };

pub const Leases = struct {
    slots: [slot_count]Atomic(u64) = @splat(.init(0)),

    /// Try to take the lease for an object's hash. The caller that succeeds must revalidate it.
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

test "a lease is exclusive until it expires" {
    var leases = Leases{};
    const start = std.math.maxInt(u32) - 500; // the clock's low half wraps within the lease
    try std.testing.expect(leases.tryTake(7, start));
    for ([_]u64{ 0, 1, 500, 501, 999 }) |later| {
        try std.testing.expect(!leases.tryTake(7, start + later));
    }
    try std.testing.expect(leases.tryTake(8, start + 1));
    try std.testing.expect(leases.tryTake(7, start + lease_ms));
    // A different object that maps to the same slot.
    try std.testing.expect(leases.tryTake(7 | 3 << 32, start + lease_ms));
}
