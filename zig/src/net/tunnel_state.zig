//! What a tunnel remembers between two turns.
//!
//! Owns: the origin's descriptor, and the bytes that one end has sent and the other not taken. Never: moving them;
//! that is downstream/tunnel.zig.

const Pending = @import("buffers.zig").Pending;

pub const Side = enum(u1) {
    client,
    origin,

    pub fn other(self: Side) Side {
        return if (self == .client) .origin else .client;
    }
};

/// What one end says to the other.
const Flow = struct {
    pending: Pending = .{},
    /// Nothing more is read.
    is_ended: bool = false,
    /// The other end has been told, or is gone.
    is_closed: bool = false,

    /// Whether all that is left to pass on is the end.
    pub fn isEndDue(self: *const Flow) bool {
        return self.is_ended and !self.is_closed and self.pending.slice().len == 0;
    }

    pub fn drop(self: *Flow) void {
        self.pending.deinit();
        self.is_ended = true;
        self.is_closed = true;
    }
};

pub const Pipe = struct {
    origin_fd: i32,
    origin_watched: u32 = 0,
    idle_ms: u64,
    /// To the client in all, and how much of it was the head.
    sent: u64 = 0,
    head_bytes: u64 = 0,
    /// By the side that speaks.
    flows: [2]Flow = .{ .{}, .{} },

    pub fn from(self: *Pipe, side: Side) *Flow {
        return &self.flows[@backingInt(side)];
    }
};
