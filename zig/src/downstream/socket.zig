//! One TCP connection of a client: what a thread remembers of it between two turns.
//!
//! Owns: the record, and bytes in and out with or without TLS. Never: requests and answers; those are the exchange that
//! it carries, or those of its session's streams.

const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const Channel = @import("../tls/channel.zig").Channel;
const Descriptor = @import("../net/descriptor.zig").Descriptor;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Link = @import("../net/link.zig").Link;
const Parent = @import("session.zig").Parent;
const Peer = @import("../net/remote_address.zig").Peer;
const Usage = @import("../net/usage.zig").Usage;

/// In the order in which they come; each but `fresh` may be left out.
pub const Phase = enum(u8) {
    /// A record for the next client.
    free,
    /// The peer has yet to say for whom it speaks. See net/proxy_protocol.zig.
    preface,
    /// Nobody has looked at its first bytes, which tell TLS from HTTP.
    fresh,
    handshake,
    http1,
    /// It carries a session, and has no exchange of its own any more.
    http2,
    /// Our side is shut; input is read and dropped so that the client gets to see the last answer. It carries nothing.
    lingering,
    /// Closed for everything but the buffer budget: the kernel still holds a response that the client has not read.
    closing,
};

/// The client's side of the connection.
pub const Inflow = enum(u8) {
    open,
    /// It is shut, but what was sent before is not received yet.
    shut,
    /// It is shut, and all that was sent was received.
    ended,
};

pub const Socket = struct {
    descriptor: Descriptor = .{},
    /// Events of epoll.
    watched: u32 = 0,
    phase: Phase = .free,
    inflow: Inflow = .open,
    /// The first byte of the next answer was sent ahead of it (output.sendAhead).
    is_byte_ahead: bool = false,
    /// Bytes of an unfinished head that the parser has seen.
    parsed_length: u32 = 0,
    sent_in_turn: u32 = 0,
    tls: ?*Channel = null,
    link: Link = .{ .carrier = .socket },
    peer: Peer = .{},
    /// From its first moment, so that it can be refused before it is known what it speaks.
    exchange: ?*Exchange = null,
    session: ?*Parent = null,
    next: ?*Socket = null,
    usage: Usage = .{},

    /// Null: the link is a stream's.
    pub fn of(link: *Link) ?*Socket {
        return if (link.carrier == .socket) @fieldParentPtr("link", link) else null;
    }

    pub fn clear(self: *Socket) void {
        self.* = .{};
    }

    pub fn isOpen(self: *const Socket) bool {
        return self.phase != .free and self.phase != .closing;
    }

    /// Whose it is; null: it is free.
    pub fn holder(self: *const Socket) ?*const Peer {
        return if (self.phase != .free) &self.peer else null;
    }

    /// Whether encrypted bytes wait for the kernel, so that nothing else can be sent.
    pub fn isHeldBack(self: *const Socket) bool {
        return if (self.tls) |channel| channel.isHeldBack() else false;
    }

    /// At most `wanted` bytes; but TLS gives whole records, as many as there is room for.
    pub inline fn receive(self: *Socket, room: []u8, wanted: usize, stats: *types.Stats) sys.Received {
        if (self.tls) |channel| return channel.receive(room);
        return self.descriptor.take(room[0..wanted], &stats.bytes_received);
    }

    /// How many bytes were taken; null: the client is gone.
    pub inline fn send(self: *Socket, vectors: []const sys.Vector, stats: *types.Stats) ?usize {
        if (self.tls) |channel| return channel.send(vectors);
        return self.descriptor.give(vectors, &stats.bytes_sent);
    }

    pub fn watch(self: *Socket, epoll: i32, wanted: u32) void {
        if (wanted == self.watched) return;
        self.watched = wanted;
        sys.rewatch(epoll, self.descriptor.fd, wanted, @intFromPtr(self));
    }
};
