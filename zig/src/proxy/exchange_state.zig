//! Where a request and its answer are: every state and every event, in one table, for every protocol.
//!
//! Owns: which event may come in which state, and what follows. Never: what is done then. The exchange of an HTTP/1.1
//! socket goes round for each of its requests; that of a stream ends where it would begin anew.
//! The model is `_state.py` of h11 (https://h11.readthedocs.io/en/latest/api.html#the-state-machine).

const std = @import("std");

pub const State = enum(u8) {
    /// Nothing carries it: a record for the next client.
    free,
    /// Waits for a request's head, or has part of one. Short hits are answered without leaving this state.
    head,
    /// Python has the request, whose body may still arrive, and has not answered.
    handed_over,
    /// An answer is on its way, and the request's body still arrives.
    answering_early,
    /// An answer is on its way: from the slab or from Python.
    answering,
};

pub const Event = enum {
    /// A socket or a stream takes it.
    open,
    /// The request goes to Python.
    hand_over,
    /// An answer begins, and the request is whole.
    answer,
    /// An answer begins before its request has ended.
    answer_early,
    /// The last byte of the request's body has gone to Python.
    body_end,
    /// The last byte of the answer has left.
    answer_end,
    /// A complete answer of ours says no.
    refuse,
};

const transitions = std.enums.directEnumArray(Event, [5]?State, 0, .{
    // In the order of the states: free, head, handed_over, answering_early, answering.
    .open = .{ .head, null, null, null, null },
    .hand_over = .{ null, .handed_over, null, null, null },
    .answer = .{ null, .answering, .answering, null, null },
    .answer_early = .{ null, null, .answering_early, null, null },
    .body_end = .{ null, null, .handed_over, .answering, .answering },
    .answer_end = .{ null, null, null, .head, .head },
    .refuse = .{ null, .head, .head, null, null },
});

/// How far the body of a request has come on its way to Python.
pub const Upload = enum(u8) {
    /// The client waits for 100 Continue.
    expecting,
    flowing,
    /// Python has its last event.
    delivered,
};

/// What follows an answer on a socket of HTTP/1.1.
pub const Sequel = enum(u8) {
    next_request,
    /// The same, and the answer has to say so: HTTP/1.0 has asked for it.
    keep_alive,
    /// Our side is shut, and what still comes is dropped: a reset would take the answer away.
    linger,
    /// The client has asked for the end, and sends nothing more.
    close,

    pub fn isEnd(self: Sequel) bool {
        return self == .linger or self == .close;
    }
};

/// Null: the event cannot come here; whoever meets one closes the connection.
pub fn after(state: State, event: Event) ?State {
    return transitions[@backingInt(event)][@backingInt(state)];
}

test "a request goes round, and an early answer meets the end of its request" {
    var state = State.free;
    for ([_]struct { Event, State }{
        .{ .open, .head },       .{ .hand_over, .handed_over }, .{ .answer_early, .answering_early }, .{ .body_end, .answering },
        .{ .answer_end, .head }, .{ .answer, .answering },      .{ .answer_end, .head },
    }) |step| {
        state = after(state, step[0]).?;
        try std.testing.expectEqual(step[1], state);
    }
    try std.testing.expectEqual(null, after(.free, .answer));
}
