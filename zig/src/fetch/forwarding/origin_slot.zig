//! A miss's slot at an origin, which is its permission to use one of the origin's limited
//! connections, or its place in Python's queue for such a slot. fetch/admission.zig acquires it.

const python = @import("../messages/python.zig");
const request_events = @import("../../proxy/request_events.zig");
const Blob = @import("../../proxy/request_events.zig").Blob;
const Input = @import("../state/input.zig").Input;
const Origin = @import("../../upstream/origin_state.zig").Origin;
const SlotKind = @import("../../upstream/connection_slots.zig").Kind;

/// Whether a miss holds one of an origin's limited connections or is queued for one, for its latest
/// attempt to send the request.
pub const Admission = struct {
    origin: *Origin = undefined,
    slot: ?SlotKind = null,
    /// The message that notifies Python that this request has released its origin connection, or
    /// has left the queue for one. It is set from the moment that the request joins that queue. It
    /// is allocated in advance, because Python would count the connection as busy forever if the
    /// allocation failed later.
    release_message: ?*Blob = null,
    /// Whether Python, which manages the queue for origin connections, has allowed this request to
    /// use one.
    is_granted: bool = false,
    /// Whether this is a background request that waits for an origin connection behind the requests
    /// of all clients.
    is_queued_last: bool = false,

    /// Stop counting the request toward the origin's connection limit, or remove it from the queue
    /// for a connection. Further calls do nothing.
    pub fn release(self: *Admission, input: *const Input) void {
        if (self.slot) |kind| {
            self.slot = null;
            self.origin.slots.release(kind);
            self.origin.endRequest();
            if (kind == .direct and self.origin.is_scarce.load(.seq_cst)) {
                requestSynchronization(input, self.origin);
            }
        }
        if (self.release_message) |message| python.post(input, message);
        self.release_message = null;
    }
};

/// Notify Python that it should read again how many of an origin's connections are in use, so that
/// it can pass free ones to queued requests. At most one such notification per origin is pending.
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
