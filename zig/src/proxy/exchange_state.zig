//! State transition table of an exchange, for all HTTP versions.
//!
//! The exchange of an HTTP/1.1 connection cycles once per request; that of a stream ends after one
//! cycle. Modeled on `_state.py` of h11
//! (https://h11.readthedocs.io/en/latest/api.html#the-state-machine).

const std = @import("std");

pub const State = enum(u8) {
    /// Not attached to a socket or stream.
    free,
    /// Waiting for request headers. Small hits are served without leaving this state.
    head,
    /// Python or a miss has the request and has not responded. The body may still be
    /// arriving.
    dispatched,
    /// Sending the response while the request body is still arriving.
    responding_early,
    /// Sending the response, from the slab or from queued chunks.
    responding,
};

pub const Event = enum {
    /// A socket or stream acquires the exchange.
    open,
    /// The request goes to Python or a miss.
    dispatch,
    /// The response starts after the request is complete.
    respond,
    /// The response starts before the request is complete.
    respond_early,
    /// The last request body byte has been delivered.
    body_end,
    /// The last response byte has been sent.
    response_end,
    /// The engine has written a complete error response.
    reject,
};

const transitions = std.enums.directEnumArray(Event, [5]?State, 0, .{
    // Columns: free, head, dispatched, responding_early, responding.
    .open = .{ .head, null, null, null, null },
    .dispatch = .{ null, .dispatched, null, null, null },
    .respond = .{ null, .responding, .responding, null, null },
    .respond_early = .{ null, null, .responding_early, null, null },
    .body_end = .{ null, null, .dispatched, .responding, .responding },
    .response_end = .{ null, null, null, .head, .head },
    .reject = .{ null, .head, .head, null, null },
});

/// Progress of the request body.
pub const BodyFlow = enum(u8) {
    /// The client is waiting for 100 Continue.
    expecting,
    flowing,
    /// The last BODY event has been emitted.
    delivered,
};

/// What happens to an HTTP/1.x connection after a response.
pub const Disposition = enum(u8) {
    next_request,
    /// Like `next_request`, but the response confirms keep-alive to an HTTP/1.0 client.
    keep_alive,
    /// Shut down writing and discard further input, because a reset could destroy the response.
    linger,
    /// The client requested the close and sends nothing more.
    close,

    pub fn isEnd(self: Disposition) bool {
        return self == .linger or self == .close;
    }
};

/// Return the next state, or null if the event is invalid and the connection must be closed.
pub fn after(state: State, event: Event) ?State {
    return transitions[@backingInt(event)][@backingInt(state)];
}

test "an exchange cycles through early and normal responses" {
    var state = State.free;
    for ([_]struct { Event, State }{
        .{ .open, .head },
        .{ .dispatch, .dispatched },
        .{ .respond_early, .responding_early },
        .{ .body_end, .responding },
        .{ .response_end, .head },
        .{ .respond, .responding },
        .{ .response_end, .head },
    }) |step| {
        state = after(state, step[0]).?;
        try std.testing.expectEqual(step[1], state);
    }
    try std.testing.expectEqual(null, after(.free, .respond));
}
