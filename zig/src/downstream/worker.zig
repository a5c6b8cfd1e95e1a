//! What one thread serves its clients with: its sockets, streams and exchanges, its buffers, its turn.
//!
//! Owns: that memory. Never: the event loop (engine/thread.zig), or what is done to a client. Why one of everything for
//! each thread: a hit then touches no memory that another thread writes, except the slab's.

const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const head_of = @import("../http/request_parser.zig");
const channel_of = @import("../tls/channel.zig");
const Blocks = @import("../net/small_allocator.zig").Blocks;
const Buffers = @import("../net/buffers.zig").Buffers;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Followers = @import("../proxy/fill_waiters.zig").Followers;
const Pair = @import("../http/header_list.zig").Pair;
const Parent = @import("session.zig").Parent;
const Request = @import("../http/request.zig").Request;
const Share = @import("connection_fairness.zig").Share;
const Shared = @import("../shared/shared_state.zig").Shared;
const Slab = @import("../slab/slab.zig").Slab;
const Socket = @import("socket.zig").Socket;
const Stream = @import("session.zig").Stream;
const Table = @import("record_pool.zig").Table;
const Turn = @import("../proxy/loop_context.zig").Turn;

const inbox_bytes = 65536;
/// Places for streams, where there are fewer for connections.
const streams_min = 4096;

pub const Worker = struct {
    /// All that answers see of it.
    turn: Turn,
    options: types.Options,
    limits: head_of.Limits,
    epoll: i32 = -1,

    sockets: Table(Socket) = .{},
    streams: Table(Stream) = .{},
    exchanges: Table(Exchange) = .{},
    followers: Followers = .{},
    buffers: Buffers = .{},
    blocks: Blocks = .{},
    /// Where received bytes land, of whichever client.
    inbox: []u8 = &.{},

    /// Sessions that have something to say at the end of the turn.
    due: ?*Parent = null,
    stream_count: u32 = 0,
    /// Uploads whose clients may send far ahead.
    wide_count: u32 = 0,
    stream_share: Share(Stream) = .{},

    /// The request that is being read, and the head of a stream that is being answered.
    request: Request = .{},
    fields: [head_of.field_count_ceiling]head_of.Field = undefined,
    pairs: [head_of.field_count_ceiling]Pair = undefined,
    tls: channel_of.Desk,

    /// It must not move afterwards.
    pub fn init(self: *Worker, slab: *Slab, shared: *Shared, number: u32) error{ System, NoMemory }!void {
        const options = &shared.options;
        self.* = .{
            .turn = .{ .slab = slab, .shared = shared, .number = number },
            .tls = .{ .stats = &self.turn.stats },
            .options = options.*,
            .limits = .{
                .request_line_bytes_max = options.request_line_bytes_max,
                .header_bytes_max = options.header_bytes_max,
                .field_count_max = options.field_count_max,
            },
        };
        self.epoll = sys.createEpoll();
        if (self.epoll < 0) return error.System;
        errdefer self.deinit();
        const streams_max = @min(@max(options.connections_max, streams_min), types.connections_ceiling - options.connections_max);
        try self.sockets.init(options.connections_max);
        try self.streams.init(streams_max);
        try self.exchanges.init(options.connections_max + streams_max);
        self.buffers.large_bytes = @max(inbox_bytes, self.limits.headBytesMax() + channel_of.receive_bytes);
        const raw = sys.malloc(self.buffers.large_bytes) orelse return error.NoMemory;
        self.inbox = @as([*]u8, @ptrCast(raw))[0..self.buffers.large_bytes];
        try self.turn.makeRings();
    }

    /// When no client is left.
    pub fn deinit(self: *Worker) void {
        self.sockets.deinit();
        self.streams.deinit();
        self.exchanges.deinit();
        self.buffers.deinit();
        self.blocks.deinit();
        if (self.inbox.len > 0) sys.free(self.inbox.ptr);
        self.turn.freeRings();
        _ = sys.close(self.epoll);
    }
};
