//! Builds and routes events for Python or the thread's misses (`nc_event` in neurocache.h).
//!
//! Every REQUEST event is followed by exactly one CLOSED event, which is the request's last. A
//! request holds its slot until Python frees that event, which bounds the queue if Python stalls.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const memory_account = @import("../memory_account.zig");
const Command = @import("../shared/python_command.zig").Command;
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;
const Node = @import("../shared/queue.zig").Node;
const Field = @import("../http/request_parser.zig").Header;
const request_semantics = @import("../http/request_semantics.zig");
const Request = request_semantics.Request;
const site_table = @import("../rules/site_table.zig");
const Decision = @import("../rules/rule_table.zig").Decision;
const FetchSettings = @import("../rules/fetch_settings.zig").FetchSettings;
const Hash = @import("../slab/slab.zig").Hash;
const LoopContext = @import("event_loop_context.zig").LoopContext;
const Exchange = @import("exchange.zig").Exchange;
const Slot = @import("../shared/limits/in_flight_request_limit.zig").Slot;

/// Estimated memory of a request in Python: a task with its objects, and at most this much in total
/// with the copies of its events.
const python_task_bytes = 20 << 10;
const python_bytes_max = 512 << 10;

/// A request with its site and rules, for the engine's own fetch. A reload does not affect it.
pub const Snapshot = struct {
    /// Points into the event, because the connection's buffer is reused before the next step.
    request: Request,
    table: *site_table.Table,
    site: *const site_table.Site,
    /// Undefined until `has_settings`, which fetch/routing.zig waits for.
    settings: *FetchSettings,
    has_settings: bool,
    decision: *const Decision,
};

pub const Blob = struct {
    node: Node = .{},
    event: abi_types.Event,
    /// Null if the event belongs to no request, or no longer counts toward its exchange.
    exchange: ?*Exchange,
    in_local: std.DoublyLinkedList.Node = .{},
    /// For CLOSED: the request's quota slot.
    slot: Slot = .{},
    miss: ?*anyopaque = null,
    snapshot: ?*Snapshot = null,
    /// For a REQUEST that has not been emitted: the future `Exchange.closed_event`.
    closed_event: ?*Blob = null,

    /// Return the event that a `background` command carries for its result.
    pub fn of(command: *const Command) *Blob {
        return @ptrFromInt(command.handle);
    }

    /// Charge the event and its attachments to another account.
    pub fn moveTo(self: *Blob, account: *MemoryAccount) void {
        account.adopt(self);
        if (self.closed_event) |event| account.adopt(event);
        const snapshot = self.snapshot orelse return;
        account.adopt(snapshot);
        account.adopt(snapshot.decision);
    }

    pub fn destroy(self: *Blob) void {
        if (self.snapshot) |snapshot| {
            snapshot.decision.destroyCopy();
            snapshot.table.release();
            memory_account.free(snapshot);
        }
        if (self.closed_event) |event| event.destroy();
        memory_account.free(self);
    }

    /// Attach the current request and its decision to its REQUEST event.
    pub fn attachSnapshot(
        self: *Blob,
        loop: *const LoopContext,
        request: *const Request,
        site: *const site_table.Site,
        settings: ?*FetchSettings,
    ) error{OutOfMemory}!void {
        try self.attachCopyOf(.{
            .request = request.*,
            .table = @constCast(loop.sites),
            .site = site,
            .settings = settings orelse undefined,
            .has_settings = settings != null,
            .decision = &loop.evaluation.decision,
        });
    }

    fn attachCopyOf(self: *Blob, source: Snapshot) error{OutOfMemory}!void {
        const decision = try source.decision.createCopy(.of(self));
        errdefer decision.destroyCopy();
        const snapshot = try MemoryAccount.of(self).allocator().create(Snapshot);
        snapshot.* = source;
        snapshot.table, snapshot.decision = .{ source.table.retain(), decision };
        rebaseRequest(&snapshot.request, &self.event);
        self.snapshot = snapshot;
    }

    /// Copy a request into an event of another kind, without its exchange and snapshot. Also
    /// returns the payload of the copy, for the caller to fill.
    pub fn copyRequest(self: *const Blob, kind: u16, payload_bytes: usize) ?struct { *Blob, []u8 } {
        const table = std.mem.sliceAsBytes(self.event.headers[0..self.event.header_count]);
        const payload_at = table.len + self.event.data_length;
        const copy = create(.of(self), kind, null, payload_at + payload_bytes) orelse return null;
        const bytes = copy.tail(payload_at + payload_bytes);
        @memcpy(bytes[0..table.len], table);
        @memcpy(bytes[table.len..payload_at], self.event.data);
        copy.event = self.event;
        copy.event.kind = kind;
        copy.event.headers = @ptrCast(@alignCast(bytes.ptr));
        copy.event.data = bytes.ptr + table.len;
        copy.event.payload = bytes.ptr + payload_at;
        copy.event.payload_length = payload_bytes;
        return .{ copy, bytes[payload_at..] };
    }

    /// Copy a REQUEST event with its snapshot. Returns null if out of memory.
    pub fn copyWithSnapshot(self: *const Blob) ?*Blob {
        const copy, _ = self.copyRequest(abi_types.EventKind.request, 0) orelse return null;
        copy.attachCopyOf(self.snapshot.?.*) catch {
            copy.destroy();
            return null;
        };
        return copy;
    }

    /// Turn a REQUEST event with a snapshot into a GET without a client.
    pub fn detach(self: *Blob) void {
        const request = &self.snapshot.?.request;
        request.method, request.head.method = .{ .get, "GET" };
        self.exchange = null;
        self.event.serial = abi_types.serial_unlogged;
    }

    fn create(account: *MemoryAccount, kind: u16, exchange: ?*Exchange, extra: usize) ?*Blob {
        const bytes = account.allocate(@sizeOf(Blob) + extra) orelse return null;
        const self: *Blob = @ptrCast(bytes.ptr);
        self.* = .{
            .event = .{ .kind = kind, .request = if (exchange) |one| one.request else 0 },
            .exchange = exchange,
        };
        return self;
    }

    pub fn tail(self: *Blob, length: usize) []u8 {
        const start: [*]u8 = @ptrCast(self);
        return start[@sizeOf(Blob)..][0..length];
    }
};

comptime {
    std.debug.assert(@sizeOf(Blob) % 8 == 0);
}

/// Return the index of a request's exchange in its thread's table.
pub fn indexOf(request: u64) u32 {
    return @intCast(request >> 32 & 0xffffff);
}

/// Emit an event from `createRequest`.
pub fn sendRequest(loop: *LoopContext, exchange: *Exchange, blob: *Blob) void {
    exchange.request = blob.event.request;
    exchange.closed_event = blob.closed_event;
    blob.closed_event = null;
    if (!exchange.has_local_events) {
        chargeForPython(exchange, python_task_bytes + 2 * blob.event.data_length);
    }
    exchange.seen.current.store(exchange.request, .release);
    send(loop, exchange, blob);
}

fn chargeForPython(exchange: *Exchange, bytes: u64) void {
    const added = @min(bytes, python_bytes_max - exchange.python_bytes);
    exchange.python_bytes += added;
    exchange.link.memory.charge(added);
}

/// Create a REQUEST event without emitting it. Returns null if out of memory.
pub fn createRequest(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    key: []const u8,
    hash: Hash,
) ?*Blob {
    const blob = createWithoutClient(loop, request, key, hash) orelse return null;
    blob.closed_event = Blob.create(&loop.memory, abi_types.EventKind.closed, exchange, 0) orelse {
        blob.destroy();
        return null;
    };
    exchange.generation = if (exchange.generation == std.math.maxInt(u32))
        1
    else
        exchange.generation + 1;
    blob.exchange = exchange;
    const event = &blob.event;
    event.request = @as(u64, loop.number) << 56 | @as(u64, exchange.index) << 32 |
        exchange.generation;
    event.flags = flagsOf(exchange, request);
    event.serial = exchange.account.access.serial;
    event.peer_family = exchange.peer.client.address.family;
    event.peer_address = exchange.peer.client.address.bytes;
    event.peer_port = exchange.peer.port;
    event.client_family = exchange.client.address.family;
    event.client_address = exchange.client.address.bytes;
    return blob;
}

/// Like `createRequest`, but without an exchange and addresses.
pub fn createWithoutClient(
    loop: *LoopContext,
    request: *const Request,
    key: []const u8,
    hash: Hash,
) ?*Blob {
    const head = request.head;
    const header_table_bytes = head.headers.len * @sizeOf(Field);
    const authority = request.authority.slice();
    // The target lies inside the head, unless it had dot segments or was absolute-form without a
    // path.
    const is_inside = @intFromPtr(request.target.ptr) >= @intFromPtr(head.bytes.ptr) and
        @intFromPtr(request.target.ptr) < @intFromPtr(head.bytes.ptr) + head.bytes.len;
    const outside: []const u8 = if (is_inside) "" else request.target;
    const data_bytes = head.bytes.len + key.len + authority.len + outside.len;
    const blob = Blob.create(
        &loop.memory,
        abi_types.EventKind.request,
        null,
        header_table_bytes + data_bytes,
    ) orelse return null;
    const event = &blob.event;
    const tail = blob.tail(header_table_bytes + data_bytes);
    @memcpy(tail[0..header_table_bytes], std.mem.sliceAsBytes(head.headers));
    const data = tail[header_table_bytes..];
    const key_at = head.bytes.len;
    const authority_at = key_at + key.len;
    const outside_at = authority_at + authority.len;
    @memcpy(data[0..key_at], head.bytes);
    @memcpy(data[key_at..authority_at], key);
    @memcpy(data[authority_at..outside_at], authority);
    @memcpy(data[outside_at..], outside);
    const target_at = if (is_inside)
        @intFromPtr(request.target.ptr) - @intFromPtr(head.bytes.ptr)
    else
        outside_at;
    event.* = .{
        .kind = abi_types.EventKind.request,
        .data = data.ptr,
        .data_length = data.len,
        .headers = @ptrCast(@alignCast(tail.ptr)),
        .header_count = @intCast(head.headers.len),
        .content_length = request.content_length,
        .hash = .{ hash.lo, hash.hi },
        .method_length = @intCast(head.method.len),
        .target_offset = @intCast(target_at),
        .target_length = @intCast(request.target.len),
        .authority_offset = @intCast(authority_at),
        .authority_length = @intCast(authority.len),
        .key_offset = @intCast(key_at),
        .key_length = @intCast(key.len),
        .minor_version = head.minor_version,
        .scheme = @backingInt(request.scheme),
    };
    return blob;
}

/// Make a parsed request point into its event.
fn rebaseRequest(parsed: *Request, event: *const abi_types.Event) void {
    const data = event.data;
    parsed.target = data[event.target_offset..][0..event.target_length];
    parsed.head = .{
        .bytes = data[0..event.key_offset],
        .method = data[0..event.method_length],
        .target = parsed.target,
        .is_encoded = true,
        .minor_version = event.minor_version,
        .headers = @ptrCast(@constCast(event.headers[0..event.header_count])),
    };
}

fn flagsOf(exchange: *const Exchange, request: *const Request) u16 {
    const Flag = abi_types.EventFlag;
    var flags: u16 = 0;
    if (request.is_object_api) flags |= Flag.object_api;
    if (request.hasBody()) flags |= Flag.has_body;
    if (sys.isLoopback(exchange.peer.client.address.family, &exchange.peer.client.address.bytes)) {
        flags |= Flag.peer_loopback;
    }
    if (exchange.peer.is_node) flags |= Flag.from_node;
    if (exchange.is_relayed) flags |= Flag.relayed;
    return flags;
}

/// Builder for a BODY event of fixed capacity.
pub const BodyBuilder = struct {
    blob: *Blob,
    buffer: []u8,
    length: usize = 0,

    pub fn begin(loop: *LoopContext, exchange: *Exchange, capacity: usize) ?BodyBuilder {
        const blob = Blob.create(&loop.memory, abi_types.EventKind.body, exchange, capacity) orelse
            return null;
        return .{ .blob = blob, .buffer = blob.tail(capacity) };
    }

    pub fn append(self: *BodyBuilder, bytes: []const u8) void {
        @memcpy(self.buffer[self.length..][0..bytes.len], bytes);
        self.length += bytes.len;
    }

    pub fn drop(self: *BodyBuilder) void {
        self.blob.destroy();
    }

    pub fn push(self: *BodyBuilder, loop: *LoopContext, is_last: bool) void {
        self.blob.event.data = self.buffer.ptr;
        self.blob.event.data_length = self.length;
        if (is_last) self.blob.event.flags |= abi_types.EventFlag.last;
        const exchange = self.blob.exchange.?;
        if (!exchange.has_local_events) chargeForPython(exchange, self.length);
        _ = exchange.seen.bodies_out.fetchAdd(1, .seq_cst);
        send(loop, exchange, self.blob);
    }
};

/// Request more of the response body if the source needs it: with a WRITABLE event, or for
/// the remainder of a sliced object. Returns false if the response must be aborted.
pub fn requestBodyBytes(loop: *LoopContext, exchange: *Exchange) bool {
    const source = &exchange.source;
    if (source.kind != .stream) return true;
    if (source.walk) |walk| {
        if (!walk.startMiss(loop, exchange)) return false;
    }
    if (!source.takeWritable()) return true;
    const blob = Blob.create(&loop.memory, abi_types.EventKind.writable, exchange, 0) orelse
        return false;
    send(loop, exchange, blob);
    return true;
}

/// Emit the request's CLOSED event. Does nothing if no REQUEST event was emitted.
pub fn endRequest(loop: *LoopContext, exchange: *Exchange, status: i16) void {
    if (exchange.request == 0) return;
    const blob = exchange.closed_event.?;
    exchange.closed_event = null;
    exchange.link.memory.refund(exchange.python_bytes);
    exchange.python_bytes = 0;
    blob.event.request = exchange.request;
    blob.event.status = status;
    blob.slot = exchange.slot;
    blob.miss = exchange.miss;
    exchange.slot = .{};
    exchange.miss = null;
    exchange.releaseDecision();
    exchange.seen.current.store(0, .release);
    exchange.request = 0;
    send(loop, exchange, blob);
}

// ---------------------------------------------------------------- routing

fn send(loop: *LoopContext, exchange: *const Exchange, blob: *Blob) void {
    if (exchange.has_local_events) {
        loop.local_events.append(&blob.in_local);
    } else {
        sendToPython(loop, blob);
    }
}

pub fn popLocal(loop: *LoopContext) ?*Blob {
    return @fieldParentPtr("in_local", loop.local_events.popFirst() orelse return null);
}

/// Queue a REQUEST event with a snapshot as a background revalidation, which has no client.
pub fn sendRevalidation(loop: *LoopContext, blob: *Blob) void {
    _ = loop.shared.background_count.fetchAdd(1, .seq_cst);
    blob.detach();
    loop.local_events.append(&blob.in_local);
}

/// Queue an event for Python.
pub fn sendToPython(loop: *LoopContext, blob: *Blob) void {
    if (blob.event.kind == abi_types.EventKind.request) abi_types.bump(&loop.stats.slow_path, 1);
    blob.moveTo(&loop.shared.buffer_budget.messages);
    loop.shared.events.push(&blob.node);
}

/// An origin-side event. neurocache.h documents the members that each kind uses.
pub const FetchEvent = struct {
    fetch_event: abi_types.FetchEvent,
    fetch: u64 = 0,
    number: u64 = 0,
    length: u64 = 0,
    flags: u16 = 0,
    payload: []const u8 = "",
    data: []const u8 = "",
};

pub fn pushFetchEvent(loop: *LoopContext, fetch_event: FetchEvent) error{OutOfMemory}!void {
    sendToPython(loop, try createFetchEvent(&loop.memory, fetch_event));
}

pub fn createFetchEvent(account: *MemoryAccount, fetch_event: FetchEvent) error{OutOfMemory}!*Blob {
    const blob = Blob.create(
        account,
        abi_types.EventKind.fetch_event,
        null,
        fetch_event.payload.len + fetch_event.data.len,
    ) orelse return error.OutOfMemory;
    const tail = blob.tail(fetch_event.payload.len + fetch_event.data.len);
    @memcpy(tail[0..fetch_event.payload.len], fetch_event.payload);
    @memcpy(tail[fetch_event.payload.len..], fetch_event.data);
    blob.event = .{
        .kind = abi_types.EventKind.fetch_event,
        .status = @backingInt(fetch_event.fetch_event),
        .fetch = fetch_event.fetch,
        .serial = fetch_event.number,
        .content_length = fetch_event.length,
        .flags = fetch_event.flags,
        .payload = tail.ptr,
        .payload_length = fetch_event.payload.len,
        .data = tail.ptr + fetch_event.payload.len,
        .data_length = fetch_event.data.len,
    };
    return blob;
}
