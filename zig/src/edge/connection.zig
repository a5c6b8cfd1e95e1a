//! One client connection: what a thread remembers between two turns.
//!
//! Owns: the record, its bytes not yet parsed and not yet sent, the table of records and the pool of
//! receive buffers. Never: system calls on the socket, decisions. An idle connection holds no buffer.

const std = @import("std");
const Atomic = std.atomic.Value;
const sys = @import("../sys.zig");
const types = @import("../bridge/types.zig");
const body = @import("../http/body.zig");
const client_of = @import("../answers/client.zig");
const state_of = @import("../answers/state.zig");
const visit = @import("../answers/visit.zig");
const Scheme = @import("../http/request.zig").Scheme;
const Source = @import("../answers/source.zig").Source;
const Tunnel = @import("tunnel.zig").Tunnel;
const Place = @import("../bridge/places.zig").Place;
const Parent = @import("stream.zig").Parent;
const Session = @import("../http2/session.zig").Session;
const Channel = @import("../tls/channel.zig").Channel;

/// Bytes that were received and wait. They lie in the thread's shared buffer during a turn and move to
/// a buffer of their own (`is_owned`) when the turn ends with some left.
pub const Input = struct {
    buffer: []u8 = &.{},
    start: u32 = 0,
    end: u32 = 0,
    is_owned: bool = false,

    pub fn slice(self: *const Input) []u8 {
        return self.buffer[self.start..self.end];
    }

    pub fn length(self: *const Input) usize {
        return self.end - self.start;
    }

    pub fn skip(self: *Input, count: usize) void {
        self.start += @intCast(count);
    }
};

/// Response bytes that the kernel has not taken yet; malloc'd.
pub const Pending = struct {
    buffer: []u8 = &.{},
    at: usize = 0,

    pub fn slice(self: *const Pending) []const u8 {
        return self.buffer[self.at..];
    }

    pub fn deinit(self: *Pending) void {
        if (self.buffer.len > 0) sys.free(self.buffer.ptr);
        self.* = .{};
    }

    /// Keeps what is left plus `more`; false: out of memory.
    pub fn append(self: *Pending, more: []const u8) bool {
        if (more.len == 0) return true;
        const rest = self.slice();
        const raw = sys.malloc(rest.len + more.len) orelse return false;
        const joined = @as([*]u8, @ptrCast(raw))[0 .. rest.len + more.len];
        @memcpy(joined[0..rest.len], rest);
        @memcpy(joined[rest.len..], more);
        self.deinit();
        self.buffer = joined;
        return true;
    }
};

pub const Connection = struct {
    /// The request that Python may act on; 0: none. Python's thread reads it to learn that the client left.
    current: Atomic(u64) = .init(0),
    /// BODY events that Python has not given back.
    bodies_out: Atomic(u32) = .init(0),
    /// Written by Python's thread only: the request it answered last.
    answered_request: u64 = 0,

    // Everything below belongs to the connection's thread.
    fd: i32 = -1,
    index: u32 = 0,
    generation: u32 = 0,
    watched: u32 = 0,
    state: state_of.State = .head,
    close_after: bool = false,
    /// The client asked for the end itself.
    close_after_quietly: bool = false,
    is_blocked: bool = false,
    /// The client has shut its side, and all that it sent was received.
    at_end: bool = false,
    /// The client has shut its side, but what it sent before is not received yet.
    is_end_noticed: bool = false,
    /// The first byte of the next answer was sent ahead of it (output.sendAhead).
    is_byte_ahead: bool = false,
    /// Memory ran out for bytes of an answer: what follows them must not be sent.
    is_broken: bool = false,
    is_head_method: bool = false,
    minor_version: u8 = 1,
    /// Echo "Connection: keep-alive" (HTTP/1.0 asks for it).
    says_keep_alive: bool = false,
    continue_due: bool = false,
    last_body_sent: bool = false,
    /// Who is at the other end of the connection, and by which scheme it came to us.
    peer: client_of.Address = .{},
    peer_port: u16 = 0,
    peer_scheme: Scheme = .http,
    /// It came by TCP to the address whose UDP port speaks HTTP/3.
    is_beside_http3: bool = false,
    /// Who asks: the peer, or whom a trusted proxy names for this request. See answers/client.zig.
    client: client_of.Address = .{},
    client_hash: u64 = 0,
    client_kind: visit.Client = .unknown,
    is_relayed: bool = false,
    /// The peer has yet to say for whom it speaks. See net/preface.zig.
    is_preface_due: bool = false,
    /// Nobody has looked at its first bytes, which tell TLS from HTTP.
    is_fresh: bool = true,
    tls: ?*Channel = null,
    /// Steady milliseconds; 0: none.
    deadline_ms: u64 = 0,
    /// See edge/pace.zig. Bytes of the client in all, bytes given to the kernel in all.
    window_ms: u64 = 0,
    window_start: u64 = 0,
    /// Since when its answer waits for the client, and what had moved by then. See engine/holding.zig.
    waits_since_ms: u64 = 0,
    waits_from: u64 = 0,
    received: u64 = 0,
    handed_to_kernel: u64 = 0,
    is_body_timed: bool = false,
    head_started: bool = false,
    /// Bytes of an unfinished head that the parser has seen.
    parsed_length: u32 = 0,
    sent_in_turn: u32 = 0,
    input: Input = .{},
    decoder: body.Decoder = .{},
    credit: u64 = 0,
    pending: Pending = .{},
    source: Source = .{},
    /// While it is there, the connection belongs to edge/tunnel.zig alone.
    tunnel: ?*Tunnel = null,
    request: u64 = 0,
    place: Place = .{},
    /// Filled when the answer begins, recorded when it ends.
    access: types.Access = .{},
    is_native: bool = false,
    started_us: u64 = 0,
    /// Free list of the table, or the follower list of a filling object.
    next: ?*Connection = null,
    previous: ?*Connection = null,
    is_following: bool = false,
    /// A session that carries streams on this socket.
    session: ?*Session = null,
    /// A stream: the session that carries it, its number there, and the session's other streams. See edge/stream.zig.
    parent: ?*Parent = null,
    stream_id: i64 = 0,
    /// What its session remembers of it.
    attachment: ?*anyopaque = null,
    next_sibling: ?*Connection = null,
    previous_sibling: ?*Connection = null,
    /// The head of the answer has left, so that its body may.
    has_head: bool = false,
    /// Body bytes that its session still has to hear of.
    uncredited: u32 = 0,
    /// Its client may send far ahead.
    is_wide: bool = false,

    pub fn move(self: *Connection, event: state_of.Event) void {
        self.state = state_of.after(self.state, event) orelse {
            self.is_broken = true;
            return;
        };
    }

    pub fn isAnswering(self: *const Connection) bool {
        return self.state == .answering or self.state == .answering_early;
    }

    /// Whether the record is in use, for a socket or a stream.
    pub fn isOpen(self: *const Connection) bool {
        return self.fd >= 0 or self.parent != null;
    }

    /// Whether a body of unknown length is sent in chunks: later protocols have frames.
    pub fn speaksChunks(self: *const Connection) bool {
        return self.minor_version == 1 and self.parent == null;
    }

    pub fn isShakingHands(self: *const Connection) bool {
        return if (self.tls) |channel| !channel.is_established else false;
    }

    /// Whether encrypted bytes wait for the kernel, so that nothing else can be sent.
    pub fn isHeldBack(self: *const Connection) bool {
        return if (self.tls) |channel| channel.isHeldBack() else false;
    }
};

/// Connections of one thread, in chunks that never move, so that Python's thread may look at `current`.
pub const Table = struct {
    const chunk_length = 256;
    const chunk_count_max = types.connections_ceiling / chunk_length;
    const Chunk = [chunk_length]Connection;

    chunks: []Atomic(?*Chunk) = &.{},
    used: u32 = 0,
    free: ?*Connection = null,
    capacity: u32 = 0,

    pub fn init(self: *Table, capacity: u32) error{NoMemory}!void {
        const chunk_count = (capacity + chunk_length - 1) / chunk_length;
        std.debug.assert(chunk_count <= chunk_count_max);
        const raw = sys.malloc(chunk_count * @sizeOf(Atomic(?*Chunk))) orelse return error.NoMemory;
        const chunks: [*]Atomic(?*Chunk) = @ptrCast(@alignCast(raw));
        self.* = .{ .chunks = chunks[0..chunk_count], .capacity = capacity };
        for (self.chunks) |*chunk| chunk.* = .init(null);
    }

    pub fn deinit(self: *Table) void {
        for (self.chunks) |*chunk| sys.free(chunk.load(.monotonic));
        if (self.chunks.len > 0) sys.free(self.chunks.ptr);
        self.* = .{};
    }

    /// Any thread.
    pub fn at(self: *const Table, index: u32) ?*Connection {
        if (index / chunk_length >= self.chunks.len) return null;
        const chunk = self.chunks[index / chunk_length].load(.acquire) orelse return null;
        return &chunk[index % chunk_length];
    }

    pub fn take(self: *Table) ?*Connection {
        if (self.free) |connection| {
            self.free = connection.next;
            connection.next = null;
            return connection;
        }
        if (self.used == self.capacity) return null;
        const slot = &self.chunks[self.used / chunk_length];
        if (slot.load(.monotonic) == null) {
            const raw = sys.malloc(@sizeOf(Chunk)) orelse return null;
            const chunk: *Chunk = @ptrCast(@alignCast(raw));
            for (chunk) |*connection| connection.* = .{};
            slot.store(chunk, .release);
        }
        const connection = self.at(self.used).?;
        connection.index = self.used;
        self.used += 1;
        return connection;
    }

    /// Clears the record for the next client; the generation and what Python's thread reads stay.
    pub fn give(self: *Table, connection: *Connection) void {
        const index = connection.index;
        const generation = connection.generation;
        // The shared words keep their place in memory and their meaning: only own fields are reset.
        inline for (@typeInfo(Connection).@"struct".field_names) |name| {
            const is_shared = comptime std.mem.eql(u8, name, "current") or
                std.mem.eql(u8, name, "bodies_out") or std.mem.eql(u8, name, "answered_request");
            if (!is_shared) @field(connection, name) = @field(Connection{}, name);
        }
        connection.index = index;
        connection.generation = generation;
        connection.next = self.free;
        self.free = connection;
    }
};

/// Receive buffers of a thread, in two sizes; a few free ones are kept.
pub const Buffers = struct {
    pub const small_bytes = 4096;
    const kept_max = 64;

    large_bytes: usize = 0,
    kept: [2][kept_max][*]u8 = undefined,
    kept_count: [2]usize = .{ 0, 0 },

    /// A buffer of `wanted` bytes or more; null: out of memory. Beyond large_bytes it is none of those that are kept.
    pub fn take(self: *Buffers, wanted: usize) ?[]u8 {
        if (wanted > self.large_bytes) {
            const own = sys.malloc(wanted) orelse return null;
            return @as([*]u8, @ptrCast(own))[0..wanted];
        }
        const class: usize = if (wanted <= small_bytes) 0 else 1;
        const size = if (class == 0) small_bytes else self.large_bytes;
        if (self.kept_count[class] > 0) {
            self.kept_count[class] -= 1;
            return self.kept[class][self.kept_count[class]][0..size];
        }
        const raw = sys.malloc(size) orelse return null;
        return @as([*]u8, @ptrCast(raw))[0..size];
    }

    pub fn give(self: *Buffers, buffer: []u8) void {
        const class: usize = if (buffer.len == small_bytes) 0 else 1;
        if (buffer.len > self.large_bytes) return sys.free(buffer.ptr);
        if (self.kept_count[class] == kept_max) return sys.free(buffer.ptr);
        self.kept[class][self.kept_count[class]] = buffer.ptr;
        self.kept_count[class] += 1;
    }

    pub fn deinit(self: *Buffers) void {
        for (0..2) |class| {
            for (self.kept[class][0..self.kept_count[class]]) |pointer| sys.free(pointer);
            self.kept_count[class] = 0;
        }
    }
};
