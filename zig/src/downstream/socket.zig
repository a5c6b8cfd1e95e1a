//! State and I/O of one client TCP connection, with or without TLS.
//!
//! Request state lives in the socket's exchange or, for HTTP/2, in the exchanges of its streams.

const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const Channel = @import("../tls/server_connection.zig").Channel;
const Descriptor = @import("../net/metered_socket.zig").Descriptor;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Link = @import("../net/transport_interface.zig").Link;
const BaseSession = @import("multiplexed_session.zig").BaseSession;
const MemoryOwner = @import("../net/memory_owner.zig").MemoryOwner;
const Peer = @import("../net/remote_address.zig").Peer;
const EpollTag = @import("../net/epoll_tag.zig").EpollTag;

/// Connection phases, in order. Any phase but `fresh` may be skipped.
pub const Phase = enum(u8) {
    /// The record is unused.
    free,
    /// Waiting for the PROXY protocol header; see net/proxy_protocol.zig.
    proxy_header,
    /// Waiting for the first bytes, which distinguish TLS from plaintext HTTP.
    fresh,
    handshake,
    http1,
    /// The socket carries a session and no longer has its own exchange.
    http2,
    /// Lingering close: our side is shut down, and input is discarded so that the client receives
    /// the last response.
    lingering,
    /// Closed for everything but the buffer budget: the kernel still holds a response that the
    /// client has not read.
    closing,
};

/// State of the client's sending direction.
pub const Inflow = enum(u8) {
    open,
    /// The client has half-closed, but unread data remains.
    shut,
    /// The client has half-closed, and all its data has been read.
    ended,
};

pub const Socket = struct {
    /// The position in the pool and the number of earlier uses, which form the epoll tag.
    index: u32 = 0,
    generation: u32 = 0,
    descriptor: Descriptor = .{},
    /// The registered epoll event mask.
    watched: u32 = 0,
    phase: Phase = .free,
    inflow: Inflow = .open,
    /// Whether the first byte of the next response was already sent as a probe; see output.zig.
    is_probe_sent: bool = false,
    /// Bytes of an incomplete message head that the parser has already seen.
    parsed_length: u32 = 0,
    sent_in_iteration: u32 = 0,
    tls: ?*Channel = null,
    link: Link = .{ .carrier = .socket },
    peer: Peer = .{},
    /// Allocated on accept, so that an error response can be sent before the protocol is known.
    exchange: ?*Exchange = null,
    session: ?*BaseSession = null,
    next: ?*Socket = null,
    memory: MemoryOwner = .{},

    /// Estimated size of the pooled records of a connection and of the kernel's socket structure.
    pub const record_bytes = 4 << 10;

    /// Return the socket that contains `link`, or null if the link belongs to a stream.
    pub fn of(link: *Link) ?*Socket {
        return if (link.carrier == .socket) @fieldParentPtr("link", link) else null;
    }

    pub fn clear(self: *Socket) void {
        self.* = .{ .index = self.index, .generation = self.generation +% 1 };
    }

    pub fn isOpen(self: *const Socket) bool {
        return self.phase != .free and self.phase != .closing;
    }

    /// Return the peer that holds this socket, or null if the record is free.
    pub fn holder(self: *const Socket) ?*const Peer {
        return if (self.phase != .free) &self.peer else null;
    }

    /// Whether encrypted bytes are waiting for the kernel, so that nothing else can be sent.
    pub fn hasPendingCiphertext(self: *const Socket) bool {
        return if (self.tls) |channel| channel.hasPendingCiphertext() else false;
    }

    /// Read at most `wanted` bytes. TLS ignores that limit and returns as many whole records as
    /// fit.
    pub inline fn receive(
        self: *Socket,
        buffer: []u8,
        wanted: usize,
        stats: *abi_types.Stats,
    ) sys.Received {
        if (self.tls) |channel| return channel.receive(buffer);
        return self.descriptor.take(buffer[0..wanted], &stats.bytes_received);
    }

    /// Send `vectors`, and return the number of bytes accepted, or null if the connection is
    /// broken.
    pub inline fn send(self: *Socket, vectors: []const sys.Vector, stats: *abi_types.Stats) ?usize {
        if (self.tls) |channel| return channel.send(vectors);
        return self.descriptor.give(vectors, &stats.bytes_sent);
    }

    pub fn watch(self: *Socket, epoll: i32, wanted: u32) void {
        if (wanted == self.watched) return;
        self.watched = wanted;
        sys.rewatch(epoll, self.descriptor.fd, wanted, EpollTag.of(.client, self));
    }
};
