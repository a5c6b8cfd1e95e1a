//! The frames of the QUIC fuzzer (RFC 9000 section 19), and the state that keeps them valid.

const std = @import("std");
const world = @import("../world.zig");
const choices = @import("choices.zig");
const http3_streams = @import("http3_streams.zig");
const Bytes = choices.Bytes;
const Stream = http3_streams.Stream;

pub const Kind = enum(u8) {
    padding,
    ping,
    ack,
    ack_ecn,
    reset_stream,
    stop_sending,
    crypto,
    new_token,
    /// The low 3 bits are flags.
    stream,
    max_data = 0x10,
    max_stream_data,
    max_streams_bidi,
    max_streams_uni,
    data_blocked,
    stream_data_blocked,
    streams_blocked_bidi,
    streams_blocked_uni,
    new_connection_id,
    retire_connection_id,
    path_challenge,
    path_response,
    connection_close,
    application_close,
    handshake_done,
    _,
};

const Action = enum {
    stream,
    ack,
    ping,
    padding,
    retransmission,
    reset_stream,
    stop_sending,
    limit,
    blocked,
    new_connection_id,
    retire_connection_id,
    path_challenge,
    path_response,
};

/// The node's active_connection_id_limit.
const active_ids_max = 7;
const ack_ranges_max = 40;
const chunk_bytes_max = 1000;

pub const NodeId = struct { sequence: u64, bytes: []const u8 };

pub const Frames = struct {
    memory: std.mem.Allocator,
    weights: choices.Weights(Action),
    violations: choices.Violations,
    streams: http3_streams.Streams,
    /// One in this many packets is missing from an ACK, and one in this many chunks is sent late.
    unacknowledged_period: u64,
    reorder_period: u64,
    /// The client's connection IDs.
    id_bytes: usize,
    id_seed: u64,
    next_sequence: u64 = 1,
    retire_prior_to: u64 = 0,
    /// The node's connection IDs. Packets are sent to the first.
    node_ids: std.ArrayList(NodeId) = .empty,
    node_sequence_max: u64 = 0,
    /// The data of the node's latest PATH_CHALLENGE frames.
    challenges: [2][8]u8 = @splat(@splat(0)),

    pub fn init(memory: std.mem.Allocator, violations: choices.Violations) Frames {
        const is_http3 = world.workload == .http3;
        const transport: u64 = if (is_http3) 1 else 8;
        return .{
            .memory = memory,
            .weights = .draw(.{
                .stream = if (is_http3) 60 else 10,
                .ack = 16,
                .ping = 2,
                .padding = 2,
                .retransmission = 3,
                .reset_stream = 2,
                .stop_sending = 2,
                .limit = 6,
                .blocked = 1,
                .new_connection_id = transport,
                .retire_connection_id = transport / 2,
                .path_challenge = transport / 2,
                .path_response = transport,
            }),
            .violations = violations,
            .streams = .init(memory, violations),
            .unacknowledged_period = world.pick(u64, &.{ 0, 0, 20, 3 }),
            .reorder_period = world.pick(u64, &.{ 0, 20, 4 }),
            .id_bytes = world.pick(usize, &.{ 0, 4, 8, 8, 8, 20 }),
            .id_seed = world.generator.next(),
        };
    }

    /// Append the client's connection ID with this sequence number, and optionally its reset token.
    pub fn addOwnId(self: *const Frames, out: *Bytes, sequence: u64, has_token: bool) void {
        var bytes: [20 + 16]u8 = undefined;
        var generator = std.Random.DefaultPrng.init(self.id_seed +% sequence);
        generator.fill(&bytes);
        out.add(bytes[0 .. self.id_bytes + @as(usize, if (has_token) 16 else 0)]);
    }

    /// Append at most one random frame. `received` has the node's packet numbers in rising order.
    pub fn addAny(self: *Frames, out: *Bytes, received: []const u64, is_early: bool) void {
        var action = self.weights.pick();
        if (is_early and action == .path_response) action = .stream; // RFC 9000 section 12.5.
        world.trace("frame {t}", .{action});
        world.count("frames", 1);
        if (self.violations.isDue()) return addArbitrary(out);
        switch (action) {
            .stream => self.addStream(out),
            .ack => self.addAck(out, received),
            .ping => self.add(out, .ping, &.{}),
            .padding => out.addRepeated(0, world.pick(usize, &.{ 1, 1200 })),
            .retransmission => {
                const stream = self.streams.pick();
                const start = world.below(stream.sent_bytes);
                const count = world.below(@min(stream.sent_bytes - start, chunk_bytes_max) + 1);
                self.addChunk(out, stream, start, start + count);
            },
            .reset_stream => if (self.pickRequest()) |stream| {
                stream.bytes.list.items.len = stream.sent_bytes;
                stream.is_ended, stream.is_end_sent = .{ true, true };
                self.add(out, .reset_stream, &.{ stream.id, 0x10c, stream.sent_bytes });
            },
            .stop_sending => if (self.pickRequest()) |stream| {
                self.add(out, .stop_sending, &.{ stream.id, 0x10c });
            },
            .limit => self.addLimit(out),
            .blocked => switch (world.below(3)) {
                0 => self.add(out, .data_blocked, &.{world.below(1 << 20)}),
                1 => {
                    const stream = self.streams.pick();
                    self.add(out, .stream_data_blocked, &.{ stream.id, stream.sent_bytes });
                },
                else => self.add(out, .streams_blocked_bidi, &.{world.below(100)}),
            },
            .new_connection_id => if (self.id_bytes > 0) self.addNewId(out),
            .retire_connection_id => if (self.node_ids.items.len > 1) {
                const id = self.node_ids.swapRemove(1 + world.below(self.node_ids.items.len - 1));
                self.add(out, .retire_connection_id, &.{id.sequence});
            },
            .path_challenge => {
                self.add(out, .path_challenge, &.{});
                out.addRandom(8);
            },
            .path_response => {
                self.add(out, .path_response, &.{});
                out.add(&self.challenges[@intFromBool(world.oneIn(4))]);
            },
        }
    }

    /// Append a frame's type and its integer fields.
    pub fn add(self: *const Frames, out: *Bytes, kind: Kind, fields: []const u64) void {
        out.addVarints(&.{@backingInt(kind)});
        for (fields) |field| out.addVarints(&.{self.violations.vary(field)});
    }

    fn addArbitrary(out: *Bytes) void {
        out.addVarints(&.{world.below(0x32)});
        for (0..world.below(5)) |_| out.addVarints(&.{choices.pickBoundary()});
    }

    fn pickRequest(self: *const Frames) ?*Stream {
        const stream = self.streams.pick();
        return if (stream.id % 4 == 0 or self.violations.isDue()) stream else null;
    }

    pub fn addAck(self: *const Frames, out: *Bytes, received: []const u64) void {
        var ranges: [ack_ranges_max]struct { first: u64, last: u64 } = undefined;
        var count: usize = 0;
        var index = if (world.oneIn(8)) world.below(received.len + 1) else received.len;
        while (index > 0 and count < ranges.len) : (index -= 1) {
            const number = received[index - 1];
            if (world.oneIn(self.unacknowledged_period)) continue;
            if (count > 0 and ranges[count - 1].first == number + 1) {
                ranges[count - 1].first = number;
            } else {
                ranges[count] = .{ .first = number, .last = number };
                count += 1;
            }
        }
        if (count == 0) return;
        const kind: Kind = if (world.oneIn(4)) .ack_ecn else .ack;
        const delay = if (world.oneIn(10)) choices.pickBoundary() else world.below(100);
        const top = ranges[0];
        self.add(out, kind, &.{ top.last, delay, count - 1, top.last - top.first });
        for (ranges[0 .. count - 1], ranges[1..count]) |higher, range| {
            out.addVarints(&.{ higher.first - range.last - 2, range.last - range.first });
        }
        if (kind == .ack_ecn) out.addVarints(&.{ received.len, world.below(2), world.below(3) });
    }

    fn addLimit(self: *const Frames, out: *Bytes) void {
        const limit = if (world.oneIn(4)) choices.pickBoundary() else world.below(1 << 20);
        switch (world.below(5)) {
            0, 1 => self.add(out, .max_data, &.{limit}),
            2, 3 => {
                // Stream 3 is the node's control stream, and 7 and 11 are those of QPACK.
                const id = if (self.pickRequest()) |stream| stream.id else 3 + 4 * world.below(3);
                self.add(out, .max_stream_data, &.{ id, limit });
            },
            else => self.add(out, .max_streams_uni, &.{@min(limit, 1 << 60)}),
        }
    }

    /// Issue a connection ID, or repeat an earlier one as if its frame had been delayed.
    fn addNewId(self: *Frames, out: *Bytes) void {
        var sequence, var retire_prior_to = [_]u64{ world.below(self.next_sequence), 0 };
        if (sequence == 0 or !world.oneIn(self.reorder_period)) {
            sequence = self.next_sequence;
            if (world.oneIn(self.reorder_period)) sequence += world.below(4);
            self.next_sequence = sequence + 1;
            const lowest = @max(self.retire_prior_to, self.next_sequence -| active_ids_max);
            self.retire_prior_to = lowest;
            if (world.oneIn(4)) self.retire_prior_to += world.below(self.next_sequence - lowest);
            retire_prior_to = self.retire_prior_to;
        }
        self.add(out, .new_connection_id, &.{ sequence, retire_prior_to, self.id_bytes });
        self.addOwnId(out, sequence, true);
    }

    /// Send the next part of a stream, or skip it and send it later.
    fn addStream(self: *Frames, out: *Bytes) void {
        if (world.oneIn(2)) self.streams.advance();
        const all = self.streams.all.items;
        const first = world.below(all.len);
        const stream = for (0..all.len) |step| {
            const each = all[(first + step) % all.len];
            if (each.sent_bytes < each.bytes.list.items.len) break each;
            if (each.gap[0] < each.gap[1] or (each.is_ended and !each.is_end_sent)) break each;
        } else return;
        const unsent_bytes = stream.bytes.list.items.len - stream.sent_bytes;
        const has_gap = stream.gap[0] < stream.gap[1];
        if (has_gap and (unsent_bytes == 0 or world.oneIn(3))) {
            defer stream.gap = .{ 0, 0 };
            return self.addChunk(out, stream, stream.gap[0], stream.gap[1]);
        }
        const wanted = if (world.oneIn(4)) world.below(unsent_bytes + 1) else unsent_bytes;
        const start = stream.sent_bytes;
        stream.sent_bytes += @min(wanted, chunk_bytes_max);
        if (!has_gap and world.oneIn(self.reorder_period)) {
            stream.gap = .{ start, stream.sent_bytes };
        } else {
            self.addChunk(out, stream, start, stream.sent_bytes);
        }
    }

    fn addChunk(self: *const Frames, out: *Bytes, stream: *Stream, start: usize, end: usize) void {
        const bytes = stream.bytes.list.items;
        const is_end = stream.is_ended and end == bytes.len and !world.oneIn(4);
        if (is_end) stream.is_end_sent = true;
        // The frame has an offset and a length.
        const kind = @backingInt(Kind.stream) | 6 | @intFromBool(is_end or self.violations.isDue());
        self.add(out, @fromBackingInt(kind), &.{ stream.id, start, end - start });
        out.add(bytes[start..end]);
    }
};

/// Reads what the node has written. Anything malformed fails the run.
pub const Reader = struct {
    rest: []const u8,

    pub fn take(self: *Reader, count: u64) []const u8 {
        if (count > self.rest.len) world.fail("the node has sent a truncated QUIC field", .{});
        defer self.rest = self.rest[count..];
        return self.rest[0..count];
    }

    pub fn varint(self: *Reader) u64 {
        const first = self.take(1)[0];
        var value: u64 = first & 0x3f;
        for (self.take((@as(u64, 1) << @intCast(first >> 6)) - 1)) |byte| value = value << 8 | byte;
        return value;
    }

    pub fn skipVarints(self: *Reader, count: u64) void {
        for (0..count) |_| _ = self.varint();
    }

    /// Read bytes that follow their length.
    pub fn text(self: *Reader) []const u8 {
        return self.take(self.varint());
    }
};
