//! A miss's connection slot at an origin, or its place in Python's queue for one.
//! fetch/admission.zig acquires it.

const control_plane = @import("../messages/control_plane.zig");
const request_events = @import("../../proxy/request_events.zig");
const Blob = @import("../../proxy/request_events.zig").Blob;
const Input = @import("../state/input.zig").Input;
const Origin = @import("../../upstream/origin_state.zig").Origin;
const SlotKind = @import("../../upstream/connection_slots.zig").Kind;

/// The state of the latest attempt.
pub const Admission = struct {
    origin: *Origin = undefined,
    slot: ?SlotKind = null,
    /// The message that releases the slot or leaves Python's queue. It is set from when the slot is
    /// requested from Python. It is allocated in advance, because Python would keep the slot
    /// forever if the allocation failed later.
    release_message: ?*Blob = null,
    /// Whether Python has granted the slot.
    is_granted: bool = false,
    /// Whether the request is queued behind those of all clients.
    is_queued_last: bool = false,

    /// Release the slot, or leave the queue. Idempotent.
    pub fn release(self: *Admission, input: *const Input) void {
        if (self.slot) |kind| {
            self.slot = null;
            self.origin.slots.release(kind);
            self.origin.endRequest();
            if (kind == .direct and self.origin.is_scarce.load(.seq_cst)) {
                requestSynchronization(input, self.origin);
            }
        }
        if (self.release_message) |message| control_plane.post(input, message);
        self.release_message = null;
    }
};

/// Make Python read the origin's slot counts. At most one such event per origin is pending.
pub fn requestSynchronization(input: *const Input, origin: *Origin) void {
    const now_ms = input.loop().now_ms;
    if (origin.slots.requested_ms.cmpxchgStrong(0, now_ms, .seq_cst, .seq_cst) != null) {
        return;
    }
    request_events.pushFetchEvent(input.loop(), .{
        .fetch_event = .slot_freed,
        .number = @intFromPtr(origin),
    }) catch origin.slots.requested_ms.store(0, .seq_cst);
}
