//! The interface between an exchange and its transport: input and output buffers, and a deadline.
//!
//! Both sockets and streams embed a `Link`, so an exchange need not know which one it uses. It is
//! modeled on HAProxy's `stconn`.

const buffers = @import("buffers.zig");
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;

/// What the peer must send before the deadline.
pub const Awaited = enum(u8) { nothing, head, body };

pub const Link = struct {
    /// The kind of record that embeds this link.
    carrier: enum(u8) { socket, stream },
    /// The account of the connection. Undefined while the record is free.
    memory: *MemoryAccount = undefined,
    input: buffers.Input = .{},
    pending: buffers.Pending = .{},
    /// Whether output was lost, such as when memory ran out. Nothing more may be sent.
    is_broken: bool = false,
    /// Whether output is waiting for the peer to read.
    is_blocked: bool = false,
    awaited: Awaited = .nothing,
    /// Monotonic time in milliseconds, or 0 for no deadline.
    deadline_ms: u64 = 0,
    /// The current minimum data rate window; see downstream/min_data_rate.zig.
    window_ms: u64 = 0,
    window_start: u64 = 0,
    /// When the link became blocked, and the bytes transferred by then; see
    /// engine/slow_reader_pin_limit.zig.
    blocked_since_ms: u64 = 0,
    blocked_start_bytes: u64 = 0,

    pub fn isDue(self: *const Link, now_ms: u64) bool {
        return self.deadline_ms != 0 and now_ms >= self.deadline_ms;
    }
};
