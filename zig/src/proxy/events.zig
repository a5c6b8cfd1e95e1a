//! Events for Python, or for the errands of the thread: requests, body bytes, room to write, ends; news of fetches.
//!
//! Owns: building and freeing event blobs, and the rule that each REQUEST is followed by exactly one
//! CLOSED as its last event. Never: touches Python. A request keeps its place until Python has given
//! its CLOSED event back, which bounds what can be queued here when Python stalls.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const Node = @import("../shared/queue.zig").Node;
const Field = @import("../http/request_parser.zig").Field;
const request_of = @import("../http/request.zig");
const Request = request_of.Request;
const Hash = @import("../slab/slab.zig").Hash;
const Turn = @import("loop_context.zig").Turn;
const Exchange = @import("exchange.zig").Exchange;
const Place = @import("../shared/request_quota.zig").Place;

pub const Blob = struct {
    node: Node = .{},
    event: types.Event,
    /// Null: it is of no request, or no longer counts for its exchange.
    exchange: ?*Exchange,
    in_own: std.DoublyLinkedList.Node = .{},
    /// CLOSED: of the request.
    place: Place = .{},
    errand: ?*anyopaque = null,
    owns_note: bool = false,

    pub fn destroy(self: *Blob) void {
        if (self.owns_note) sys.free(@constCast(self.event.note));
        sys.free(self);
    }

    /// Of the first event of an exchange that is the thread's own.
    pub fn ownRequest(self: *Blob) *Request {
        return @ptrCast(@alignCast(self.tail(0).ptr));
    }

    /// `note` is of malloc.
    pub fn ownNote(self: *Blob, note: []const u8) void {
        self.event.note = note.ptr;
        self.event.note_length = note.len;
        self.owns_note = true;
    }

    fn create(kind: u16, exchange: ?*Exchange, extra: usize) ?*Blob {
        const raw = sys.malloc(@sizeOf(Blob) + extra) orelse return null;
        const self: *Blob = @ptrCast(@alignCast(raw));
        self.* = .{ .event = .{ .kind = kind, .request = if (exchange) |one| one.request else 0 }, .exchange = exchange };
        return self;
    }

    fn tail(self: *Blob, length: usize) []u8 {
        const start: [*]u8 = @ptrCast(self);
        return start[@sizeOf(Blob)..][0..length];
    }
};

comptime {
    std.debug.assert(@sizeOf(Blob) % 8 == 0);
}

/// Where the exchange of a request stands in its thread's table.
pub fn indexOf(request: u64) u32 {
    return @intCast(request >> 32 & 0xffffff);
}

/// Hands the request to Python. False: out of memory, nothing was handed over.
pub fn pushRequest(
    turn: *Turn,
    exchange: *Exchange,
    request: *const Request,
    key: []const u8,
    hash: Hash,
    is_known: bool,
) bool {
    const head = request.head;
    const fields_bytes = head.fields.len * @sizeOf(Field);
    const authority = request.authority.slice();
    // The target is a part of the head, unless it had dot segments or was an absolute-form without a path.
    const is_inside = @intFromPtr(request.target.ptr) >= @intFromPtr(head.bytes.ptr) and
        @intFromPtr(request.target.ptr) < @intFromPtr(head.bytes.ptr) + head.bytes.len;
    const outside: []const u8 = if (is_inside) "" else request.target;
    const data_bytes = head.bytes.len + key.len + authority.len + outside.len;
    const generation = if (exchange.generation == std.math.maxInt(u32)) 1 else exchange.generation + 1;
    const name = @as(u64, turn.number) << 56 | @as(u64, exchange.index) << 32 | generation;
    const kept_bytes: usize = if (exchange.is_own) @sizeOf(Request) else 0;
    const blob = Blob.create(types.EventKind.request, exchange, kept_bytes + fields_bytes + data_bytes) orelse return false;
    exchange.generation = generation;
    exchange.request = name;
    const event = &blob.event;
    const tail = blob.tail(kept_bytes + fields_bytes + data_bytes)[kept_bytes..];
    @memcpy(tail[0..fields_bytes], std.mem.sliceAsBytes(head.fields));
    const data = tail[fields_bytes..];
    const key_at = head.bytes.len;
    const authority_at = key_at + key.len;
    const outside_at = authority_at + authority.len;
    @memcpy(data[0..key_at], head.bytes);
    @memcpy(data[key_at..authority_at], key);
    @memcpy(data[authority_at..outside_at], authority);
    @memcpy(data[outside_at..], outside);
    const target_at = if (is_inside) @intFromPtr(request.target.ptr) - @intFromPtr(head.bytes.ptr) else outside_at;
    event.* = .{
        .kind = types.EventKind.request,
        .flags = flagsOf(exchange, request, is_known),
        .request = name,
        .data = data.ptr,
        .data_length = data.len,
        .fields = @ptrCast(@alignCast(tail.ptr)),
        .field_count = @intCast(head.fields.len),
        .content_length = request.content_length,
        .received_ms = turn.wallUs() / 1000,
        .serial = exchange.account.access.serial,
        .hash = .{ hash.lo, hash.hi },
        .method_length = @intCast(head.method.len),
        .target_offset = @intCast(target_at),
        .target_length = @intCast(request.target.len),
        .authority_offset = @intCast(authority_at),
        .authority_length = @intCast(authority.len),
        .key_offset = @intCast(key_at),
        .key_length = @intCast(key.len),
        .minor_version = head.minor_version,
        .peer_family = exchange.peer.client.address.family,
        .peer_address = exchange.peer.client.address.bytes,
        .peer_port = exchange.peer.port,
        .scheme = @backingInt(request.scheme),
        .client_family = exchange.client.address.family,
        .client_address = exchange.client.address.bytes,
    };
    if (exchange.is_own) keepRequest(blob.ownRequest(), request, event);
    exchange.seen.current.store(name, .release);
    send(turn, exchange, blob);
    return true;
}

/// The request as it was read, with the bytes of its event: those of the client's connection are gone by its next step.
fn keepRequest(kept: *Request, request: *const Request, event: *const types.Event) void {
    const data = event.data.?;
    kept.* = request.*;
    kept.target = data[event.target_offset..][0..event.target_length];
    kept.head = .{
        .bytes = data[0..event.key_offset],
        .method = data[0..event.method_length],
        .target = kept.target,
        .is_encoded = true,
        .minor_version = event.minor_version,
        .fields = @constCast(event.fields.?[0..event.field_count]),
    };
}

fn flagsOf(exchange: *const Exchange, request: *const Request, is_known: bool) u16 {
    const Flag = types.EventFlag;
    var flags: u16 = 0;
    if (request.is_object_api) flags |= Flag.object_api;
    if (request.hasBody()) flags |= Flag.has_body;
    if (request.expects_continue) flags |= Flag.expects_100;
    if (request.is_upgrade) flags |= Flag.upgrade;
    if (is_known) flags |= Flag.stale_hit;
    if (sys.isLoopback(exchange.peer.client.address.family, &exchange.peer.client.address.bytes)) flags |= Flag.peer_loopback;
    if (exchange.is_relayed) flags |= Flag.relayed;
    return flags;
}

/// A BODY event under construction: room for `capacity` bytes.
pub const BodyBuilder = struct {
    blob: *Blob,
    room: []u8,
    length: usize = 0,

    pub fn begin(exchange: *Exchange, capacity: usize) ?BodyBuilder {
        const blob = Blob.create(types.EventKind.body, exchange, capacity) orelse return null;
        return .{ .blob = blob, .room = blob.tail(capacity) };
    }

    pub fn append(self: *BodyBuilder, bytes: []const u8) void {
        @memcpy(self.room[self.length..][0..bytes.len], bytes);
        self.length += bytes.len;
    }

    pub fn drop(self: *BodyBuilder) void {
        sys.free(self.blob);
    }

    pub fn push(self: *BodyBuilder, turn: *Turn, is_last: bool) void {
        self.blob.event.data = self.room.ptr;
        self.blob.event.data_length = self.length;
        if (is_last) self.blob.event.flags |= types.EventFlag.last;
        _ = self.blob.exchange.?.seen.bodies_out.fetchAdd(1, .seq_cst);
        send(turn, self.blob.exchange.?, self.blob);
    }
};

/// False: out of memory.
pub fn pushWritable(turn: *Turn, exchange: *Exchange) bool {
    const blob = Blob.create(types.EventKind.writable, exchange, 0) orelse return false;
    send(turn, exchange, blob);
    return true;
}

/// The request is over for Python; no event of it follows. Does nothing when Python has none.
pub fn endRequest(turn: *Turn, exchange: *Exchange, status: i16) void {
    if (exchange.request == 0) return;
    // Without this event Python would wait for ever: there is nothing sane left to do.
    const blob = Blob.create(types.EventKind.closed, exchange, 0) orelse
        @panic("out of memory allocating a close event");
    blob.event.status = status;
    blob.place = exchange.place;
    blob.errand = exchange.errand;
    exchange.place = .{};
    exchange.errand = null;
    exchange.seen.current.store(0, .release);
    exchange.request = 0;
    send(turn, exchange, blob);
}

// ---------------------------------------------------------------- who gets them

fn send(turn: *Turn, exchange: *const Exchange, blob: *Blob) void {
    if (exchange.is_own) turn.own_events.append(&blob.in_own) else passOn(turn, blob);
}

pub fn takeOwn(turn: *Turn) ?*Blob {
    return @fieldParentPtr("in_own", turn.own_events.popFirst() orelse return null);
}

/// As with most forms, which come in one piece with their heads.
pub fn isWholeBodyNext(turn: *const Turn, exchange: *const Exchange) bool {
    const next: *const Blob = @fieldParentPtr("in_own", turn.own_events.first orelse return false);
    return next.exchange == exchange and next.event.kind == types.EventKind.body and next.event.flags & types.EventFlag.last != 0;
}

/// To Python.
pub fn passOn(turn: *Turn, blob: *Blob) void {
    if (blob.event.kind == types.EventKind.request) types.bump(&turn.stats.handed_over, 1);
    turn.shared.events.push(&blob.node);
}

/// What the thread has taken of a request's body before Python got the request.
pub fn passOnBody(turn: *Turn, request: u64, bytes: []const u8, is_last: bool) void {
    const blob = Blob.create(types.EventKind.body, null, bytes.len) orelse @panic("out of memory buffering a request body");
    @memcpy(blob.tail(bytes.len), bytes);
    blob.event.request = request;
    blob.event.data = blob.tail(0).ptr;
    blob.event.data_length = bytes.len;
    if (is_last) blob.event.flags = types.EventFlag.last;
    passOn(turn, blob);
}

/// An event that is of no request; neurocache.h says what each kind has.
pub const News = struct {
    news: types.News,
    fetch: u64 = 0,
    number: u64 = 0,
    length: u64 = 0,
    flags: u16 = 0,
    minor_version: u8 = 1,
    note: []const u8 = "",
    data: []const u8 = "",
};

pub fn pushNews(turn: *Turn, news: News) error{OutOfMemory}!void {
    const blob = Blob.create(types.EventKind.news, null, news.note.len + news.data.len) orelse return error.OutOfMemory;
    const tail = blob.tail(news.note.len + news.data.len);
    @memcpy(tail[0..news.note.len], news.note);
    @memcpy(tail[news.note.len..], news.data);
    blob.event = .{
        .kind = types.EventKind.news,
        .status = @backingInt(news.news),
        .fetch = news.fetch,
        .serial = news.number,
        .content_length = news.length,
        .flags = news.flags,
        .minor_version = news.minor_version,
        .note = tail.ptr,
        .note_length = news.note.len,
        .data = tail.ptr + news.note.len,
        .data_length = news.data.len,
    };
    passOn(turn, blob);
}
