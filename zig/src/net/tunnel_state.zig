//! State of a tunnel: the origin socket and the bytes buffered in each direction.
//!
//! downstream/tunnel.zig does the I/O.

const Pending = @import("buffers.zig").Pending;

pub const Side = enum(u1) {
    client,
    origin,

    pub fn other(self: Side) Side {
        return if (self == .client) .origin else .client;
    }
};

/// One direction of a tunnel.
const Flow = struct {
    pending: Pending = .{},
    /// Whether reading has stopped.
    is_ended: bool = false,
    /// Whether EOF was forwarded, or the receiver has disconnected.
    is_closed: bool = false,

    /// Whether only EOF remains to be forwarded.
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
    /// The TLS state of that socket, if any; see tls/upgraded_socket.zig.
    origin_tls: ?*anyopaque,
    origin_watched: u32 = 0,
    idle_ms: u64,
    /// Total bytes sent to the client, and how many of them were response headers.
    sent: u64 = 0,
    head_bytes: u64 = 0,
    /// Indexed by the sending side.
    flows: [2]Flow = .{ .{}, .{} },

    pub fn from(self: *Pipe, side: Side) *Flow {
        return &self.flows[@backingInt(side)];
    }
};
