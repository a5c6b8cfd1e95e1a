//! What the QUIC and HTTP/3 fuzzers write to their streams (RFC 9114, RFC 9204).

const std = @import("std");
const world = @import("../world.zig");
const choices = @import("choices.zig");
const messages = @import("messages.zig");
const Bytes = choices.Bytes;

const Kind = struct {
    const data = 0x00;
    const headers = 0x01;
    const settings = 0x04;
    const goaway = 0x07;
    const max_push_id = 0x0d;
    const reserved = 0x21;
    const priority_update = 0xf0700;
};
/// The indexes in `Streams.all` of the first streams.
const control = 0;
const encoder = 1;
const decoder = 2;
/// The node's initial limits.
const requests_max = 128;
const unidirectional_max = 8;

const Action = enum {
    request,
    data,
    trailers,
    reserved_frame,
    reserved_stream,
    priority_update,
    max_push_id,
    goaway,
    encoder_instruction,
    decoder_instruction,
};

pub const Stream = struct {
    id: u64,
    bytes: Bytes,
    is_ended: bool = false,
    body_bytes_left: u64 = 0,
    /// The highest offset that was sent or skipped, and whether the end was sent.
    sent_bytes: usize = 0,
    is_end_sent: bool = false,
    /// A range that was skipped, and is sent later.
    gap: [2]usize = .{ 0, 0 },
};

pub const Streams = struct {
    memory: std.mem.Allocator,
    weights: choices.Weights(Action),
    violations: choices.Violations,
    all: std.ArrayList(*Stream) = .empty,
    request_count: u64 = 0,
    unidirectional_count: u64 = 0,
    push_id: u64 = 0,

    pub fn init(memory: std.mem.Allocator, violations: choices.Violations) Streams {
        var self = Streams{ .memory = memory, .violations = violations, .weights = .draw(.{
            .request = 20,
            .data = 20,
            .trailers = 3,
            .reserved_frame = 3,
            .reserved_stream = 2,
            .priority_update = 4,
            .max_push_id = 1,
            .goaway = 1,
            .encoder_instruction = 1,
            .decoder_instruction = 3,
        }) };
        for ([_]u64{ 0x00, 0x02, 0x03 }) |kind| self.openUnidirectional(kind);
        var settings = Bytes{ .memory = memory };
        // The QPACK table, the field section size, blocked streams and a reserved setting.
        for ([_]u64{ 0x01, 0x06, 0x07, Kind.reserved }) |id| {
            if (world.oneIn(3)) continue;
            const value = if (world.oneIn(4)) choices.pickBoundary() else 4096;
            settings.addVarints(&.{ violations.vary(id), value });
        }
        self.addFrame(self.all.items[control], Kind.settings, settings.list.items);
        return self;
    }

    /// Return one of the newest streams, or sometimes any.
    pub fn pick(self: *const Streams) *Stream {
        const all = self.all.items;
        return all[all.len - 1 - world.below(if (world.oneIn(4)) all.len else @min(all.len, 6))];
    }

    /// Write one more frame or instruction to a stream.
    pub fn advance(self: *Streams) void {
        var payload = Bytes{ .memory = self.memory };
        const items, const violations = .{ &payload.list.items, self.violations };
        switch (self.weights.pick()) {
            .request => self.openRequest(),
            .data => if (self.pickOpenRequest()) |stream| {
                const wanted = world.pick(u64, &.{ 0, 1, 300, 3000 });
                payload.addRepeated('d', @min(wanted, violations.vary(stream.body_bytes_left)));
                self.addFrame(stream, Kind.data, items.*);
                stream.body_bytes_left -|= items.len;
                stream.is_ended = stream.body_bytes_left == 0 and !world.oneIn(4);
            },
            .trailers => if (self.pickOpenRequest()) |stream| {
                if (stream.body_bytes_left > 0 and !violations.isDue()) return;
                self.addHeaders(stream, &messages.trailers);
                stream.is_ended = !violations.isDue();
            },
            .reserved_frame => {
                payload.addRandom(world.below(30));
                const stream = self.pickOpenRequest() orelse self.all.items[control];
                self.addFrame(stream, Kind.reserved, items.*);
            },
            .reserved_stream => if (self.unidirectional_count < unidirectional_max) {
                self.openUnidirectional(violations.vary(Kind.reserved));
                self.all.items[self.all.items.len - 1].is_ended = world.oneIn(2);
            },
            .priority_update => {
                const number: u64 = @min(world.below(self.request_count + 3), requests_max - 1);
                payload.addVarints(&.{violations.vary(4 * number)});
                payload.add(messages.pickPriority(violations));
                self.addFrame(self.all.items[control], Kind.priority_update, items.*);
            },
            .max_push_id, .goaway => |action| {
                self.push_id += world.below(3);
                const is_goaway = action == .goaway;
                payload.addVarints(&.{violations.vary(if (is_goaway) 0 else self.push_id)});
                const kind: u64 = if (is_goaway) Kind.goaway else Kind.max_push_id;
                self.addFrame(self.all.items[control], kind, items.*);
            },
            .encoder_instruction => {
                // The node has no dynamic table, so only a capacity of 0 is valid.
                const flags = if (violations.isDue()) world.pick(u8, &.{ 0, 0x40, 0xc0 }) else 0x20;
                self.all.items[encoder].bytes.addPrefixed(flags, 5, violations.vary(0));
            },
            .decoder_instruction => {
                // A Stream Cancellation is always valid, unlike an acknowledgment or an increment.
                const flags = if (violations.isDue()) world.pick(u8, &.{ 0, 0x80 }) else 0x40;
                const id = violations.vary(4 * world.below(self.request_count + 1));
                self.all.items[decoder].bytes.addPrefixed(flags, 6, id);
            },
        }
    }

    fn open(self: *Streams, id: u64) *Stream {
        const stream = world.must(self.memory.create(Stream));
        stream.* = .{ .id = id, .bytes = .{ .memory = self.memory } };
        world.must(self.all.append(self.memory, stream));
        return stream;
    }

    fn openUnidirectional(self: *Streams, kind: u64) void {
        self.open(4 * self.unidirectional_count + 2).bytes.addVarints(&.{kind});
        self.unidirectional_count += 1;
    }

    fn openRequest(self: *Streams) void {
        if (world.oneIn(20)) self.request_count += 1;
        if (self.request_count >= requests_max) return;
        const stream = self.open(4 * self.request_count);
        self.request_count += 1;
        const request = messages.Request.draw(self.memory, "https", self.violations);
        self.addHeaders(stream, request.fields);
        stream.body_bytes_left = request.body_bytes;
        stream.is_ended = request.body_bytes == 0 and !world.oneIn(5);
    }

    fn pickOpenRequest(self: *const Streams) ?*Stream {
        for (0..4) |_| {
            const stream = self.pick();
            if (!stream.is_ended and (stream.id % 4 == 0 or self.violations.isDue())) return stream;
        }
        return null;
    }

    /// RFC 9204 section 4.5.
    fn addHeaders(self: *Streams, stream: *Stream, fields: []const messages.Field) void {
        var section = Bytes{ .memory = self.memory };
        section.addPrefixed(0, 7, self.violations.vary(0));
        section.addPrefixed(0, 7, self.violations.vary(0));
        for (fields) |field| {
            section.addLiteral(world.pick(u8, &.{ 0x20, 0x30 }), 3, field[0]);
            section.addLiteral(0, 7, field[1]);
        }
        // `accept: */*` from the static table.
        if (world.oneIn(2)) section.addPrefixed(0xc0, 6, self.violations.vary(29));
        if (self.violations.isDue()) section.damage();
        self.addFrame(stream, Kind.headers, section.list.items);
    }

    fn addFrame(self: *Streams, stream: *Stream, kind: u64, payload: []const u8) void {
        const violations = self.violations;
        stream.bytes.addVarints(&.{ violations.vary(kind), violations.vary(payload.len) });
        stream.bytes.add(payload);
        world.count("HTTP/3 frames", 1);
    }
};
