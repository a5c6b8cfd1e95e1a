//! One connection of the HTTP/2 fuzzer (RFC 9113), in plaintext with prior knowledge.

const std = @import("std");
const network = @import("../network.zig");
const node = @import("../node.zig");
const world = @import("../world.zig");
const choices = @import("choices.zig");
const fuzzer = @import("fuzzer.zig");
const messages = @import("messages.zig");
const Bytes = choices.Bytes;

const Kind = enum(u8) {
    data,
    headers,
    priority,
    rst_stream,
    settings,
    push_promise,
    ping,
    goaway,
    window_update,
    continuation,
    priority_update = 0x10,
    _,
};
const Flag = struct {
    const end_stream = 0x01;
    const ack = 0x01;
    const end_headers = 0x04;
    const padded = 0x08;
    const priority = 0x20;
};
const header_bytes = 9;
const payload_bytes_max = 16_384;
const window_bytes_initial = 65_535;

const Action = enum {
    request,
    data,
    trailers,
    reset,
    stream_window,
    connection_window,
    settings,
    ping,
    priority,
    priority_update,
    unknown,
    goaway,
};

const Stream = struct {
    id: u64,
    body_bytes_left: u64,
    is_ended: bool,
    window_bytes: u64 = window_bytes_initial,
};

/// Marks the sockets as those of a model. The client polls them, so it need not be woken.
var unscheduled = world.Task{ .run = undefined, .paused_until_us = world.never };

pub const Connection = struct {
    memory: std.mem.Allocator,
    socket: *network.File,
    weights: choices.Weights(Action),
    violations: choices.Violations,
    /// The client reads in one of this many steps, or never.
    read_period: u64,
    input: Bytes,
    output: Bytes,
    sent_bytes: usize = 0,
    streams: std.ArrayList(Stream) = .empty,
    next_id: u64 = 1,
    window_bytes: u64 = window_bytes_initial,
    has_indexed_field: bool = false,

    pub fn open(memory: std.mem.Allocator, client_number: u8) *Connection {
        const self = world.must(memory.create(Connection));
        self.* = .{
            .memory = memory,
            .socket = .create(.socket),
            .weights = .draw(.{
                .request = 20,
                .data = 30,
                .trailers = 4,
                .reset = 6,
                .stream_window = 10,
                .connection_window = 10,
                .settings = 4,
                .ping = 2,
                .priority = 2,
                .priority_update = 4,
                .unknown = 1,
                .goaway = @intFromBool(world.oneIn(4)),
            }),
            .violations = .draw(),
            .read_period = world.pick(u64, &.{ 0, 1, 1, 1, 8 }),
            .input = .{ .memory = memory },
            .output = .{ .memory = memory },
        };
        self.socket.owner = &unscheduled;
        self.socket.resets_on_close = world.oneIn(3);
        self.socket.connect(node.pick().clientPort(), .{ 192, 0, 2, client_number });
        self.output.add("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        self.act(.settings);
        fuzzer.count += 1;
        return self;
    }

    pub fn close(self: *Connection) void {
        self.socket.close();
    }

    /// Read and send a few frames. Returns whether the connection is still open.
    pub fn advance(self: *Connection) bool {
        if (world.oneIn(self.read_period)) self.receive();
        for (0..1 + world.below(5)) |_| self.act(self.weights.pick());
        const unsent = self.output.list.items[self.sent_bytes..];
        const count = if (world.oneIn(8)) world.below(unsent.len + 1) else unsent.len;
        self.sent_bytes += self.socket.write(unsent[0..count]);
        return !self.socket.isAtEnd() and !self.socket.is_reset;
    }

    fn receive(self: *Connection) void {
        self.input.add(self.socket.unread());
        self.socket.consume(self.socket.unread().len);
        var rest: []const u8 = self.input.list.items;
        while (rest.len >= header_bytes) {
            const end = header_bytes + @as(usize, std.mem.readInt(u24, rest[0..3], .big));
            if (rest.len < end) break;
            const id = std.mem.readInt(u32, rest[5..9], .big);
            self.handle(@fromBackingInt(rest[3]), rest[4], id, rest[header_bytes..end]);
            rest = rest[end..];
        }
        self.input.list.replaceRangeAssumeCapacity(0, self.input.list.items.len - rest.len, "");
    }

    fn handle(self: *Connection, kind: Kind, flags: u8, id: u64, payload: []const u8) void {
        switch (kind) {
            .headers => world.count("responses", 1),
            .rst_stream => world.count("stream resets", 1),
            .goaway => world.count("closed by the node", 1),
            .settings => if (flags & Flag.ack == 0 and !world.oneIn(10)) {
                self.send(.settings, Flag.ack, 0, "");
            },
            .window_update => {
                const increment = std.mem.readInt(u32, payload[0..4], .big);
                if (id == 0) self.window_bytes += increment;
                for (self.streams.items) |*stream| {
                    if (stream.id == id) stream.window_bytes += increment;
                }
            },
            else => {},
        }
    }

    fn act(self: *Connection, action: Action) void {
        var payload = Bytes{ .memory = self.memory };
        const items = &payload.list.items;
        switch (action) {
            .request => self.sendRequest(),
            .data => if (self.pickOpen()) |stream| self.sendData(stream),
            .trailers => if (self.pickOpen()) |stream| {
                stream.is_ended = true;
                self.sendHeaders(stream.id, &messages.trailers, Flag.end_stream);
            },
            .reset => if (self.pickStream()) |stream| {
                stream.is_ended = true;
                payload.addInt(u32, world.below(14));
                self.send(.rst_stream, 0, stream.id, items.*);
            },
            .stream_window, .connection_window => {
                const stream = if (action == .stream_window) self.pickStream() else null;
                const id = if (stream) |each| each.id else 0;
                payload.addInt(u32, self.violations.vary(world.pick(u64, &.{ 1, 999, 1 << 18 })));
                self.send(.window_update, 0, id, items.*);
            },
            .settings => {
                for (0..world.below(4)) |_| self.addSetting(&payload);
                self.send(.settings, 0, 0, items.*);
            },
            .ping => self.send(.ping, @intCast(world.below(2)), 0, "12345678"),
            .priority => {
                const id = 1 + 2 * world.below(self.next_id);
                self.addDependency(&payload, id);
                self.send(.priority, 0, id, items.*);
            },
            .priority_update => {
                const id = 1 + 2 * world.below(self.next_id / 2 + 3);
                payload.addInt(u32, self.violations.vary(id));
                payload.add(messages.pickPriority(self.violations));
                self.send(.priority_update, 0, 0, items.*);
            },
            .unknown => {
                payload.addRandom(world.below(40));
                const kind = if (self.violations.isDue()) world.below(18) else 0x20;
                self.send(@fromBackingInt(@intCast(kind)), 0, world.below(self.next_id), items.*);
            },
            .goaway => {
                payload.addInt(u64, self.violations.vary(world.below(14)));
                self.send(.goaway, 0, 0, items.*);
            },
        }
    }

    fn pickStream(self: *Connection) ?*Stream {
        const all = self.streams.items;
        return if (all.len == 0) null else &all[all.len - 1 - world.below(@min(all.len, 12))];
    }

    fn pickOpen(self: *Connection) ?*Stream {
        for (0..4) |_| {
            const stream = self.pickStream() orelse return null;
            if (!stream.is_ended or self.violations.isDue()) return stream;
        }
        return null;
    }

    fn addSetting(self: *Connection, payload: *Bytes) void {
        const id, const values = world.pick(struct { u16, []const u64 }, &.{
            .{ 1, &.{ 0, 100, 4096, 1 << 20 } }, // HEADER_TABLE_SIZE
            .{ 2, &.{ 0, 1 } }, // ENABLE_PUSH
            .{ 3, &.{ 0, 100 } }, // MAX_CONCURRENT_STREAMS
            .{ 4, &.{ 0, 1, 1000, 65_535, 1 << 24 } }, // INITIAL_WINDOW_SIZE
            .{ 5, &.{ 1 << 14, (1 << 24) - 1 } }, // MAX_FRAME_SIZE
            .{ 6, &.{ 0, 1 << 16 } }, // MAX_HEADER_LIST_SIZE
            .{ 0x1a1a, &.{1} },
        });
        payload.addInt(u16, self.violations.vary(id));
        payload.addInt(u32, self.violations.vary(world.pick(u64, values)));
    }

    fn addDependency(self: *Connection, payload: *Bytes, id: u64) void {
        const parent = world.below(self.next_id);
        const is_exclusive = world.below(2) << 31;
        payload.addInt(u32, self.violations.vary(if (parent == id) 0 else parent) | is_exclusive);
        payload.addRandom(1);
    }

    fn sendRequest(self: *Connection) void {
        const request = messages.Request.draw(self.memory, "http", self.violations);
        const is_ended = request.body_bytes == 0 and !world.oneIn(5);
        const id = self.next_id;
        self.next_id += if (world.oneIn(20)) 6 else 2;
        world.must(self.streams.addOne(self.memory)).* =
            .{ .id = id, .body_bytes_left = request.body_bytes, .is_ended = is_ended };
        self.sendHeaders(id, request.fields, if (is_ended) Flag.end_stream else 0);
    }

    fn sendHeaders(self: *Connection, id: u64, fields: []const messages.Field, end: u8) void {
        var block = Bytes{ .memory = self.memory };
        var flags = end;
        if (world.oneIn(5)) {
            flags |= Flag.priority;
            self.addDependency(&block, id);
        }
        const prefix_bytes = block.list.items.len;
        self.encodeFields(&block, fields);
        var kind: Kind, var rest: []const u8 = .{ .headers, block.list.items };
        while (true) : ({
            kind, flags = .{ .continuation, 0 };
        }) {
            const wanted = if (world.oneIn(5)) prefix_bytes + world.below(rest.len) else rest.len;
            const count = @min(wanted, rest.len, payload_bytes_max - 256);
            if (count == rest.len) flags |= Flag.end_headers;
            self.sendPadded(kind, flags, id, rest[0..count], kind == .headers and world.oneIn(5));
            rest = rest[count..];
            if (rest.len == 0 or self.violations.isDue()) return;
        }
    }

    /// RFC 7541 section 6.
    fn encodeFields(self: *Connection, block: *Bytes, fields: []const messages.Field) void {
        if (world.oneIn(10)) {
            block.addPrefixed(0x20, 5, 0); // Two size updates empty the dynamic table.
            block.addPrefixed(0x20, 5, self.violations.vary(4096));
            self.has_indexed_field = false;
        }
        for (fields) |field| {
            block.addInt(u8, world.pick(u8, &.{ 0x00, 0x10 }));
            for (field) |text| block.addLiteral(0, 7, text);
        }
        if (world.oneIn(3)) {
            block.addInt(u8, 0x40);
            block.addLiteral(0, 7, "x-indexed");
            block.addLiteral(0, 7, (&@as([1000]u8, @splat('i')))[0..world.below(1000)]);
            self.has_indexed_field = true;
        }
        if (self.has_indexed_field) block.addPrefixed(0x80, 7, self.violations.vary(62));
    }

    fn sendData(self: *Connection, stream: *Stream) void {
        const wanted = world.pick(u64, &.{ 0, 1, 500, 16_000, 16_000 });
        const window_bytes = @min(stream.window_bytes, self.window_bytes) -| 256;
        const allowed = @min(stream.body_bytes_left, window_bytes);
        var body = Bytes{ .memory = self.memory };
        body.addRepeated('d', if (self.violations.isDue()) wanted else @min(wanted, allowed));
        stream.body_bytes_left -|= body.list.items.len;
        stream.is_ended = (stream.body_bytes_left == 0 and !world.oneIn(4)) or world.oneIn(50);
        const before = self.output.list.items.len + header_bytes;
        const is_padded = window_bytes > 0 and world.oneIn(5);
        const flags: u8 = if (stream.is_ended) Flag.end_stream else 0;
        self.sendPadded(.data, flags, stream.id, body.list.items, is_padded);
        stream.window_bytes -|= self.output.list.items.len -| before;
        self.window_bytes -|= self.output.list.items.len -| before;
    }

    fn sendPadded(
        self: *Connection,
        kind: Kind,
        flags: u8,
        id: u64,
        bytes: []const u8,
        is_padded: bool,
    ) void {
        if (!is_padded) return self.send(kind, flags, id, bytes);
        var payload = Bytes{ .memory = self.memory };
        const padding_bytes = world.below(256);
        payload.addInt(u8, self.violations.vary(padding_bytes));
        payload.add(bytes);
        payload.addRepeated(0, padding_bytes);
        self.send(kind, flags | Flag.padded, id, payload.list.items);
    }

    fn send(self: *Connection, kind: Kind, flags: u8, id: u64, payload: []const u8) void {
        var frame = Bytes{ .memory = self.memory };
        frame.addInt(u24, payload.len);
        frame.add(&.{ @backingInt(kind), flags });
        frame.addInt(u32, self.violations.vary(id));
        frame.add(payload);
        if (self.violations.isDue()) frame.damage();
        self.output.add(frame.list.items);
        world.trace("fd {d} sends frame {d} on stream {d}", .{ self.socket.fd, kind, id });
        world.count("frames", 1);
    }
};
