//! Counts a long-lived response, such as a WebSocket or an event stream, toward the limit on such
//! responses. See fetch/long_lived.zig.

const fair_slots = @import("../../shared/limits/fair_slots.zig");
const Origin = @import("../../upstream/origin_state.zig").Origin;

/// One of the limited places for tunnels (such as WebSockets) or live streams. A request holds it
/// until its client has gone.
pub const Lease = struct {
    pool: *fair_slots.FairSlots,
    slot: fair_slots.Slot,
    /// The origin that serves the tunnel or stream. Load balancing counts it as a request in flight
    /// there until it ends.
    origin: *Origin,

    pub fn release(self: *Lease) void {
        self.pool.release(&self.slot);
        self.origin.endRequest();
    }
};
