//! State of a tunnel: the origin socket and the bytes buffered in each direction.
//!
//! downstream/tunnel.zig does the I/O.

const websocket_frames = @import("websocket_frames.zig");
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;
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
    frames: websocket_frames.Tracker = .{},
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
    /// Whether the bytes are WebSocket frames. Those of other protocols are opaque.
    is_websocket: bool,
    /// Total bytes sent to the client, and how many of them were response headers.
    sent: u64 = 0,
    head_bytes: u64 = 0,
    /// Whether each direction ends after its current frame.
    is_ending: bool = false,
    /// Indexed by the sending side.
    flows: [2]Flow = .{ .{}, .{} },

    pub fn from(self: *Pipe, side: Side) *Flow {
        return &self.flows[@backingInt(side)];
    }

    /// Record bytes that `side` has sent, and return the part to forward.
    pub fn admit(self: *Pipe, side: Side, bytes: []const u8) []const u8 {
        if (!self.is_websocket) return bytes;
        return bytes[0..self.from(side).frames.advance(bytes, self.is_ending)];
    }

    /// End each direction that is between two frames, in a WebSocket with one Close frame.
    pub fn endAtBoundaries(self: *Pipe, memory: *MemoryAccount) void {
        const close_frames = [_][]const u8{
            websocket_frames.close_to_origin,
            websocket_frames.close_to_client,
        };
        for (&self.flows, close_frames) |*flow, frame| {
            if (flow.is_ended or !flow.frames.isAtBoundary()) continue;
            flow.is_ended = true;
            if (!self.is_websocket or flow.frames.has_seen_close) continue;
            if (!flow.pending.append(memory, frame)) flow.drop();
        }
    }
};
