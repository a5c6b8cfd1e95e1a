//! Per-thread state for serving clients: sockets, streams, exchanges, buffers and the loop context.
//!
//! Each thread has its own copy of everything, so a cache hit touches no memory that another thread
//! writes, except in the slab. The event loop is in engine/event_loop.zig.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const request_parser = @import("../http/request_parser.zig");
const server_connection = @import("../tls/server_connection.zig");
const Blocks = @import("../net/small_block_allocator.zig").Blocks;
const Buffers = @import("../net/buffers.zig").Buffers;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const FillWaiters = @import("../proxy/fill_waiters.zig").FillWaiters;
const Pair = @import("../http/header_list_conversion.zig").Pair;
const BaseSession = @import("multiplexed_session.zig").BaseSession;
const Request = @import("../http/request_semantics.zig").Request;
const Fairness = @import("fair_connection_eviction.zig").Fairness;
const Shared = @import("../shared/shared_state.zig").Shared;
const Slab = @import("../slab/slab.zig").Slab;
const Socket = @import("socket.zig").Socket;
const Stream = @import("multiplexed_session.zig").Stream;
const RecordPool = @import("../net/struct_pool.zig").RecordPool;
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;

const inbox_bytes = 65536;
/// Minimum number of stream slots, even if the connection limit is lower.
const streams_min = 4096;

pub const Worker = struct {
    /// The part of the worker that the proxy layer uses.
    loop: LoopContext,
    options: abi_types.Options,
    limits: request_parser.Limits,
    epoll: i32 = -1,

    sockets: RecordPool(Socket) = .{},
    streams: RecordPool(Stream) = .{},
    exchanges: RecordPool(Exchange) = .{},
    followers: FillWaiters = .{},
    buffers: Buffers = .{},
    blocks: Blocks = .{},
    /// Receive buffer shared by all of this thread's clients.
    inbox: []u8 = &.{},

    /// Sessions to flush at the end of the event loop iteration.
    due: ?*BaseSession = null,
    stream_count: u32 = 0,
    /// Number of streams whose receive window has been widened.
    wide_count: u32 = 0,
    stream_fairness: Fairness(Stream) = .{},

    /// Scratch space for the request being parsed and for a stream's response headers.
    request: Request = .{},
    headers: [request_parser.header_count_ceiling]request_parser.Header = undefined,
    pairs: [request_parser.header_count_ceiling]Pair = undefined,
    tls: server_connection.ThreadState,

    /// Initialize a worker that only parses and routes requests. It needs no `deinit`.
    pub fn initWithoutClients(self: *Worker, slab: *Slab, shared: *Shared, number: u32) void {
        const options = &shared.options;
        self.* = .{
            .loop = .{ .slab = slab, .shared = shared, .number = number },
            .tls = .{ .stats = &self.loop.stats },
            .options = options.*,
            .limits = .{
                .request_line_bytes_max = options.request_line_bytes_max,
                .header_bytes_max = options.header_bytes_max,
                .field_count_max = options.field_count_max,
            },
        };
        inline for (.{ &self.loop.rule_scratch, &self.loop.out, &self.tls.cipher }) |buffer| {
            sys.discardPages(std.mem.asBytes(buffer));
        }
    }

    /// Initialize the worker in place. It must not be moved afterward.
    pub fn init(
        self: *Worker,
        slab: *Slab,
        shared: *Shared,
        number: u32,
    ) error{ System, NoMemory }!void {
        const options = &shared.options;
        self.initWithoutClients(slab, shared, number);
        self.epoll = sys.createEpoll();
        if (self.epoll < 0) return error.System;
        errdefer self.deinit();
        const streams_max = @min(
            @max(options.connections_max, streams_min),
            abi_types.connections_limit - options.connections_max,
        );
        try self.sockets.init(options.connections_max);
        try self.streams.init(streams_max);
        try self.exchanges.init(options.connections_max + streams_max);
        self.buffers.large_bytes = @max(
            inbox_bytes,
            self.limits.headBytesMax() + server_connection.receive_bytes,
        );
        self.inbox = sys.allocateBytes(self.buffers.large_bytes) orelse return error.NoMemory;
        try self.loop.makeRings();
    }

    /// Free the worker's memory. All clients must already be closed.
    pub fn deinit(self: *Worker) void {
        self.loop.memory.assertEmpty();
        self.sockets.deinit();
        self.streams.deinit();
        self.exchanges.deinit();
        self.buffers.deinit();
        self.blocks.deinit();
        sys.freeBytes(self.inbox);
        self.loop.deinit();
        _ = sys.os.close(self.epoll);
    }
};
