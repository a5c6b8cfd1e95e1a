//! Where a request and its answer are: every state and every event, in one table, for every protocol.
//!
//! Owns: which event may come in which state, and what follows. Never: what is done then. An HTTP/1.1 connection goes
//! round for each of its requests; a stream of HTTP/2 or HTTP/3 ends where the connection would begin anew.
//! The model is `_state.py` of h11 (https://h11.readthedocs.io/en/latest/api.html#the-state-machine).

const std = @import("std");

pub const State = enum(u8) {
    /// Waits for a request's head, or has part of one. Short hits are answered without leaving this state.
    head,
    /// Python has the request, whose body may still arrive, and has not answered.
    handed_over,
    /// An answer is on its way, and the request's body still arrives.
    answering_early,
    /// An answer is on its way: from the slab or from Python.
    answering,
    /// Our side is shut; input is read and dropped so that the client gets to see the answer.
    lingering,
};

pub const Event = enum {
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
    /// Nothing more will be sent.
    shut,
};

const State5 = [5]?State;
const transitions = std.enums.directEnumArray(Event, State5, 0, .{
    //                head          handed_over       answering_early  answering   lingering
    .hand_over = .{ .handed_over, null, null, null, null },
    .answer = .{ .answering, .answering, null, null, null },
    .answer_early = .{ null, .answering_early, null, null, null },
    .body_end = .{ null, .handed_over, .answering, .answering, null },
    .answer_end = .{ null, null, .head, .head, null },
    .refuse = .{ .head, .head, null, null, null },
    .shut = .{ .lingering, null, null, .lingering, null },
});

/// Null: the event cannot come here; whoever meets one closes the connection.
pub fn after(state: State, event: Event) ?State {
    return transitions[@backingInt(event)][@backingInt(state)];
}

test "a request goes round, and an early answer meets the end of its request" {
    var state = State.head;
    for ([_]struct { Event, State }{
        .{ .hand_over, .handed_over }, .{ .answer_early, .answering_early }, .{ .body_end, .answering },
        .{ .answer_end, .head },       .{ .answer, .answering },             .{ .answer_end, .head },
        .{ .shut, .lingering },
    }) |step| {
        state = after(state, step[0]).?;
        try std.testing.expectEqual(step[1], state);
    }
    try std.testing.expectEqual(null, after(.lingering, .answer));
}
