//! The connection limit of one origin, shared by all threads and Python.
//!
//! Every fetch except a health check holds a slot. It takes a direct slot without Python while the
//! quota allows that, and otherwise gets its slot from Python's fair queue
//! (neuro/edge/origins/connection_slots.py).

const std = @import("std");
const Atomic = std.atomic.Value;

pub const Kind = enum { direct, granted };

pub const ConnectionSlots = struct {
    /// Set by Python.
    direct_quota: Atomic(u32) = .init(0),
    /// When the engine requested the next `synchronize`, or 0 if it has not.
    requested_ms: Atomic(u64) = .init(0),
    count: Atomic(u32) align(64) = .init(0),
    direct_count: Atomic(u32) = .init(0),

    /// Take a slot unless `count_max` are in use.
    pub fn tryAcquire(self: *ConnectionSlots, kind: Kind, count_max: u32) bool {
        if (!incrementBelow(&self.count, count_max)) return false;
        if (kind == .direct) _ = self.direct_count.fetchAdd(1, .seq_cst);
        return true;
    }

    /// Whether a direct slot may be taken. Racing threads may each exceed the quota by one.
    pub fn hasQuota(self: *const ConnectionSlots) bool {
        return self.direct_count.load(.seq_cst) < self.direct_quota.load(.seq_cst);
    }

    pub fn release(self: *ConnectionSlots, kind: Kind) void {
        _ = self.count.fetchSub(1, .seq_cst);
        if (kind == .direct) _ = self.direct_count.fetchSub(1, .seq_cst);
    }

    /// Apply Python's quota, and return the number of direct slots in use.
    pub fn synchronize(self: *ConnectionSlots, direct_quota: u32) u32 {
        self.direct_quota.store(direct_quota, .seq_cst);
        self.requested_ms.store(0, .seq_cst);
        return self.direct_count.load(.seq_cst);
    }
};

fn incrementBelow(counter: *Atomic(u32), limit: u32) bool {
    var seen = counter.load(.seq_cst);
    while (seen < limit) {
        seen = counter.cmpxchgWeak(seen, seen + 1, .seq_cst, .seq_cst) orelse return true;
    }
    return false;
}
