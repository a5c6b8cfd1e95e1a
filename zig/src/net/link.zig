//! What an exchange and its carrier have in common: the bytes that wait in both directions, and whose time runs.
//!
//! Owns: that record. A socket has one and a stream has one; an exchange reads and writes through it, and need not
//! know which it is. Never: system calls, frames, decisions. The model is `stconn` of HAProxy.

const buffers = @import("buffers.zig");

/// What the other end has to send before the deadline.
pub const Awaited = enum(u8) { nothing, head, body };

pub const Link = struct {
    /// Of which record it is the field `link`.
    carrier: enum(u8) { socket, stream },
    input: buffers.Input = .{},
    pending: buffers.Pending = .{},
    /// Memory ran out for bytes of an answer: what follows them must not be sent.
    is_broken: bool = false,
    /// There is more to send than the other end takes.
    is_blocked: bool = false,
    awaited: Awaited = .nothing,
    /// Steady milliseconds; 0: none.
    deadline_ms: u64 = 0,
    /// See downstream/min_data_rate.zig.
    window_ms: u64 = 0,
    window_start: u64 = 0,
    /// Since when its answer waits for the client, and what had moved by then. See engine/pin_limit.zig.
    waits_since_ms: u64 = 0,
    waits_from: u64 = 0,

    pub fn isDue(self: *const Link, now_ms: u64) bool {
        return self.deadline_ms != 0 and now_ms >= self.deadline_ms;
    }
};
