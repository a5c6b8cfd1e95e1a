//! The slot of a tunnel or a live stream; see fetch/long_lived.zig.

const fair_slots = @import("../../shared/limits/fair_slots.zig");
const Origin = @import("../../upstream/origin_state.zig").Origin;

/// A slot that a request holds until its client has gone.
pub const Lease = struct {
    pool: *fair_slots.FairSlots,
    slot: fair_slots.Slot,
    /// The origin toward whose load the request still counts.
    origin: *Origin,

    pub fn release(self: *Lease) void {
        self.pool.release(&self.slot);
        self.origin.endRequest();
    }
};
