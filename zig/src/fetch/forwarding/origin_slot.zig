//! A miss's connection slot at an origin, or its place in Python's queue for one.
//! fetch/admission.zig acquires it.

const control_plane = @import("../messages/control_plane.zig");
const origin_set = @import("../../upstream/origin_set.zig");
const request_events = @import("../../proxy/request_events.zig");
const Blob = @import("../../proxy/request_events.zig").Blob;
const Input = @import("../state/input.zig").Input;
const Origin = @import("../../upstream/origin_state.zig").Origin;
const SlotKind = @import("../../upstream/connection_slots.zig").Kind;

pub const Admission = struct {
    /// Whether the client already has part of the response, so that it cannot get the waiting page.
    is_continuation: bool = false,
    is_from_peer: bool = false,
    /// Whether overload protection has delayed the request.
    was_queued: bool = false,
    /// Whether the client has a valid pass within its rate limit. Null until that is checked.
    has_pass: ?bool = null,

    // The rest describes the latest attempt.
    origin: *Origin = undefined,
    slot: ?SlotKind = null,
    /// Set while Python has a request and awaits its release. It is allocated in advance, because
    /// losing it would leak Python's slot.
    release_message: ?*Blob = null,
    /// Whether Python has granted the slot. It then measures the latency itself.
    is_granted: bool = false,
    is_head_reported: bool = false,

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

    /// Let the queued fetch that this miss waits for inherit its priority.
    pub fn donatePriority(self: *const Admission, input: *const Input) void {
        if (input.is_background or self.is_from_peer) return;
        const set: *const origin_set.OriginSet = @ptrFromInt(input.route().origin_set);
        for (set.members) |*member| {
            if (member.origin.slots.load.load(.monotonic) != .normal) {
                return control_plane.notify(input, "slot-donate", "");
            }
        }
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
