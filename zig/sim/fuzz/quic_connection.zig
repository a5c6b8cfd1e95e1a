//! One connection of the QUIC and HTTP/3 fuzzers: its packets, keys and addresses (RFC 9000).

const std = @import("std");
const sys = @import("../../src/sys.zig");
const datagram_network = @import("../datagram_network.zig");
const node = @import("../node.zig");
const world = @import("../world.zig");
const choices = @import("choices.zig");
const fuzzer = @import("fuzzer.zig");
const quic_frames = @import("quic_frames.zig");
const quic_handshake = @import("quic_handshake.zig");
const quic_keys = @import("quic_keys.zig");
const Bytes = choices.Bytes;
const Keys = quic_keys.Keys;
const Kind = quic_frames.Kind;
const Level = quic_handshake.Level;
const Reader = quic_frames.Reader;
const must = world.must;

const initial_bytes_min = 1200;
const version = 1;
const retry_type = 3;
/// The client's address and port, and the node's address, are functions of a path's number.
const path_count = 8;

pub const Connection = struct {
    memory: std.mem.Allocator,
    client_number: u8,
    violations: choices.Violations,
    frames: quic_frames.Frames,
    handshake: quic_handshake.Handshake,
    /// One in this many packets has another path, connection ID or key, or is out of order.
    move_period: u64,
    new_id_period: u64,
    key_update_period: u64,
    disorder_period: u64,
    /// One in this many datagrams of the node is lost.
    loss_period: u64,
    path: u64 = 0,
    token: []const u8 = "",
    /// All packet number spaces share one counter.
    next_number: u64 = 0,
    key_phase: u1 = 0,
    previous_receive_keys: ?Keys = null,
    received: std.EnumArray(Level, std.ArrayList(u64)) = .initFill(.empty),
    sent_crypto_bytes: std.EnumArray(Level, usize) = .initFill(0),
    /// A datagram that is sent after the next one.
    delayed: []const u8 = "",
    is_confirmed: bool = false,
    is_closed: bool = false,

    pub fn open(memory: std.mem.Allocator, client_number: u8) *Connection {
        const self = must(memory.create(Connection));
        const violations = choices.Violations.draw();
        const rarity: u64 = if (world.workload == .http3) 10 else 1;
        self.* = .{
            .memory = memory,
            .client_number = client_number,
            .violations = violations,
            .frames = .init(memory, violations),
            .handshake = .{
                .client_number = client_number,
                .output = .initFill(.{ .memory = memory }),
            },
            .move_period = rarity * world.pick(u64, &.{ 0, 20, 5, 2 }),
            .new_id_period = rarity * world.pick(u64, &.{ 0, 10, 2 }),
            .key_update_period = rarity * world.pick(u64, &.{ 0, 0, 40 }),
            .disorder_period = world.pick(u64, &.{ 0, 30, 5 }),
            .loss_period = world.pick(u64, &.{ 0, 0, 20, 4 }),
        };
        datagram_network.clear(client_number);
        var id = Bytes{ .memory = memory };
        id.addRandom(8 + world.below(13));
        must(self.frames.node_ids.append(memory, .{ .sequence = 0, .bytes = id.list.items }));
        self.deriveInitialKeys();
        var own_id = Bytes{ .memory = memory };
        self.frames.addOwnId(&own_id, 0, false);
        self.handshake.start(own_id.list.items, violations);
        return self;
    }

    /// Leave with or without notice.
    pub fn close(self: *Connection) void {
        if (self.is_confirmed and !world.oneIn(4)) {
            var payload = Bytes{ .memory = self.memory };
            var datagram = Bytes{ .memory = self.memory };
            self.frames.add(&payload, .application_close, &.{ 0x100, 0 });
            self.addPacket(&datagram, .application, &payload);
            self.send(datagram.list.items);
        }
        self.handshake.deinit();
    }

    /// Read the node's datagrams, and send a few. Returns whether the connection is still open.
    pub fn advance(self: *Connection) bool {
        while (datagram_network.takeForClient(self.client_number)) |datagram| {
            defer world.allocator.free(datagram);
            if (world.oneIn(self.loss_period)) continue;
            var rest = datagram;
            while (rest.len > 0) rest = rest[self.readPacket(rest)..];
        }
        if (self.is_closed) return false;
        if (!self.is_confirmed) {
            self.sendCrypto(.initial);
            self.sendCrypto(.handshake);
        }
        const level: Level = if (self.hasKeys(.application)) .application else .early;
        if (self.hasKeys(level)) for (0..1 + world.below(4)) |_| self.sendFrames(level);
        return true;
    }

    fn hasKeys(self: *const Connection, level: Level) bool {
        return self.handshake.send_keys.get(level) != null;
    }

    fn destination(self: *const Connection) *quic_frames.NodeId {
        return &self.frames.node_ids.items[0];
    }

    fn deriveInitialKeys(self: *Connection) void {
        const id = self.destination().bytes;
        self.handshake.send_keys.set(.initial, .initial(id, "client in"));
        self.handshake.receive_keys.set(.initial, .initial(id, "server in"));
    }

    // ------------------------------------------------------------ sending

    /// Send the new TLS messages of a level in two parts, in any order, and sometimes repeat them.
    fn sendCrypto(self: *Connection, level: Level) void {
        if (!self.hasKeys(level)) return;
        const bytes = self.handshake.output.get(level).list.items;
        const sent_bytes = self.sent_crypto_bytes.getPtr(level);
        const start = if (world.oneIn(4)) 0 else sent_bytes.*;
        sent_bytes.* = bytes.len;
        const middle = if (world.oneIn(4)) start + world.below(bytes.len - start) else bytes.len;
        var parts = [_][2]usize{ .{ start, middle }, .{ middle, bytes.len } };
        if (middle < bytes.len and world.oneIn(2)) std.mem.reverse([2]usize, &parts);
        for (parts, 0..) |part, index| {
            if (index > 0 and part[0] == part[1]) return;
            var payload = Bytes{ .memory = self.memory };
            var datagram = Bytes{ .memory = self.memory };
            const received = self.received.get(level).items;
            self.frames.addAck(&payload, received);
            if (part[0] < part[1]) {
                self.frames.add(&payload, .crypto, &.{ part[0], part[1] - part[0] });
                payload.add(bytes[part[0]..part[1]]);
            }
            if (self.violations.isDue()) self.frames.addAny(&payload, received, false);
            const padding_bytes = initial_bytes_min -| payload.list.items.len;
            if (level == .initial) payload.addRepeated(0, padding_bytes);
            self.addPacket(&datagram, level, &payload);
            // A packet with a short header may follow in the same datagram.
            const is_coalesced = self.hasKeys(.application) and world.oneIn(4);
            if (is_coalesced) self.addFrames(&datagram, .application);
            self.send(datagram.list.items);
        }
    }

    fn sendFrames(self: *Connection, level: Level) void {
        if (self.is_confirmed or self.violations.isDue()) self.changeRoute();
        if (self.is_confirmed and world.oneIn(self.key_update_period)) self.updateKeys();
        var datagram = Bytes{ .memory = self.memory };
        self.addFrames(&datagram, level);
        if (self.delayed.len == 0 and world.oneIn(self.disorder_period)) {
            self.delayed = datagram.list.items;
            return;
        }
        self.send(datagram.list.items);
        if (world.oneIn(self.disorder_period)) self.send(datagram.list.items);
        if (self.delayed.len > 0) self.send(self.delayed);
        self.delayed = "";
    }

    fn changeRoute(self: *Connection) void {
        if (world.oneIn(self.move_period)) {
            self.path = world.below(if (world.oneIn(2)) 2 else path_count);
            world.count("address changes", 1);
        }
        const ids = self.frames.node_ids.items;
        if (!world.oneIn(self.new_id_period)) return;
        std.mem.swap(quic_frames.NodeId, &ids[0], &ids[world.below(ids.len)]);
    }

    fn updateKeys(self: *Connection) void {
        const handshake = &self.handshake;
        self.previous_receive_keys = handshake.receive_keys.get(.application);
        inline for (.{ &handshake.send_keys, &handshake.receive_keys }) |all| {
            all.set(.application, all.get(.application).?.next());
        }
        self.key_phase ^= 1;
        world.count("key updates", 1);
    }

    fn addFrames(self: *Connection, datagram: *Bytes, level: Level) void {
        var payload = Bytes{ .memory = self.memory };
        const received = self.received.get(.application).items;
        for (0..world.pick(usize, &.{ 1, 1, 2, 4, 8 })) |_| {
            if (payload.list.items.len >= initial_bytes_min) break;
            self.frames.addAny(&payload, received, level == .early);
        }
        if (self.violations.isDue()) payload.damage();
        if (level == .early) world.count("0-RTT packets", 1);
        self.addPacket(datagram, level, &payload);
    }

    fn addPacket(self: *Connection, datagram: *Bytes, level: Level, payload: *Bytes) void {
        if (payload.list.items.len == 0) self.frames.add(payload, .ping, &.{});
        if (world.oneIn(self.disorder_period)) self.next_number += world.below(5);
        const start, const id = .{ datagram.list.items.len, self.destination().bytes };
        const body_bytes = payload.list.items.len + quic_keys.tag_bytes;
        if (level == .application) {
            datagram.addInt(u8, 0x43 | @as(u8, self.key_phase) << 2);
            datagram.add(id);
        } else {
            datagram.addInt(u8, 0xc3 | @as(u8, @backingInt(level)) << 4);
            datagram.addInt(u32, version);
            datagram.addInt(u8, id.len);
            datagram.add(id);
            datagram.addInt(u8, self.frames.id_bytes);
            self.frames.addOwnId(datagram, 0, false);
            if (level == .initial) {
                datagram.addVarints(&.{self.token.len});
                datagram.add(self.token);
            }
            datagram.addVarints(&.{quic_keys.number_bytes_max + body_bytes});
        }
        const number_at = datagram.list.items.len - start;
        datagram.addInt(u32, self.next_number);
        datagram.add(payload.list.items);
        datagram.addRepeated(0, quic_keys.tag_bytes);
        const keys = self.handshake.send_keys.get(level).?;
        keys.protect(datagram.list.items[start..], number_at, self.next_number);
        const details = .{ self.client_number, level, self.next_number, self.path };
        world.trace("client {d} writes {t} packet {d} on path {d}", details);
        self.next_number += 1;
    }

    fn send(self: *const Connection, bytes: []const u8) void {
        const network: u8 = @intCast(self.path / 2);
        var source = sys.Address.of(&.{ 198, 18, network, self.client_number });
        std.mem.writeInt(u16, source.bytes[2..4], @intCast(4000 + self.path), .big);
        const local = [_]u8{ 10, 0, 0, if (self.path == path_count - 1) 2 else 1 };
        datagram_network.sendToNode(node.all[0].clientPort(), source, local, bytes);
    }

    // ------------------------------------------------------------ receiving

    /// Process the first packet in `bytes`, and return its length.
    fn readPacket(self: *Connection, bytes: []u8) usize {
        var level: Level = .application;
        var source_id: []const u8 = "";
        var number_at, var length = [_]usize{ 1 + self.frames.id_bytes, bytes.len };
        if (bytes[0] & 0x80 != 0) {
            var reader = Reader{ .rest = bytes[5..] };
            var own_id = Bytes{ .memory = self.memory };
            self.frames.addOwnId(&own_id, 0, false);
            // The datagram may belong to an earlier connection.
            if (!std.mem.eql(u8, reader.text(), own_id.list.items)) return bytes.len;
            source_id = reader.text();
            if (bytes[0] >> 4 & 3 == retry_type) {
                self.retry(source_id, reader.rest[0 .. reader.rest.len - quic_keys.tag_bytes]);
                return bytes.len;
            }
            level = @fromBackingInt(@intCast(bytes[0] >> 4 & 3));
            if (level == .initial) _ = reader.text();
            const body = reader.text();
            length = bytes.len - reader.rest.len;
            number_at = length - body.len;
        }
        const frames = self.decrypt(level, bytes[0..length], number_at) orelse return length;
        if (level == .initial and self.received.get(.initial).items.len == 1) {
            self.destination().bytes = must(self.memory.dupe(u8, source_id));
        }
        var reader = Reader{ .rest = frames };
        while (reader.rest.len > 0 and !self.is_closed) self.readFrame(&reader, level);
        return length;
    }

    fn retry(self: *Connection, source_id: []const u8, token: []const u8) void {
        if (self.token.len > 0 or self.received.get(.initial).items.len > 0) return;
        self.destination().bytes = must(self.memory.dupe(u8, source_id));
        self.token = must(self.memory.dupe(u8, token));
        self.deriveInitialKeys();
        self.sent_crypto_bytes.set(.initial, 0);
        world.count("retries", 1);
    }

    fn decrypt(self: *Connection, level: Level, packet: []u8, number_at: usize) ?[]const u8 {
        var keys = self.handshake.receive_keys.get(level) orelse return null;
        const received = self.received.getPtr(level);
        const count = received.items.len;
        const expected = if (count > 0) received.items[count - 1] + 1 else 0;
        const header = keys.openHeader(packet, number_at, expected) orelse return null;
        if (level == .application and packet[0] >> 2 & 1 != self.key_phase) {
            keys = self.previous_receive_keys orelse return null;
        }
        const frames = keys.openBody(packet, header) orelse return null;
        if (header.number >= expected) must(received.append(self.memory, header.number));
        return frames;
    }

    fn readFrame(self: *Connection, reader: *Reader, level: Level) void {
        const code = reader.take(1)[0];
        const kind: Kind = if (code & ~@as(u8, 7) == 8) .stream else @fromBackingInt(code);
        world.trace("client {d} reads frame {x}", .{ self.client_number, code });
        switch (kind) {
            .padding => reader.rest = std.mem.trimStart(u8, reader.rest, "\x00"),
            .ping => {},
            .ack, .ack_ecn => {
                reader.skipVarints(2);
                reader.skipVarints(2 * reader.varint() + @as(u64, if (kind == .ack) 1 else 4));
            },
            .crypto => self.handshake.receive(level, reader.varint(), reader.text()),
            .new_token => _ = reader.text(),
            .stream => {
                const id = reader.varint();
                const offset = if (code & 4 != 0) reader.varint() else 0;
                _ = if (code & 2 != 0) reader.text() else reader.take(reader.rest.len);
                if (id % 4 == 0 and offset == 0) world.count("responses", 1);
            },
            .reset_stream => {
                reader.skipVarints(3);
                world.count("stream resets", 1);
            },
            .stop_sending, .max_stream_data, .stream_data_blocked => reader.skipVarints(2),
            .max_data, .max_streams_bidi, .max_streams_uni => reader.skipVarints(1),
            .data_blocked, .streams_blocked_uni, .retire_connection_id => reader.skipVarints(1),
            .new_connection_id => self.readNewId(reader),
            .path_challenge => {
                self.frames.challenges = .{ reader.take(8)[0..8].*, self.frames.challenges[0] };
                world.count("path challenges", 1);
            },
            .path_response => _ = reader.take(8),
            .connection_close, .application_close => {
                self.is_closed = true;
                const details = .{ self.client_number, reader.varint() };
                world.trace("client {d} is closed with error {x}", details);
                world.count("closed by the node", 1);
            },
            .handshake_done => {
                fuzzer.count += @intFromBool(!self.is_confirmed);
                self.is_confirmed = true;
            },
            else => world.fail("the node has sent the QUIC frame {x}", .{code}),
        }
    }

    fn readNewId(self: *Connection, reader: *Reader) void {
        const sequence = reader.varint();
        reader.skipVarints(1);
        const id = reader.text();
        _ = reader.take(16);
        if (sequence <= self.frames.node_sequence_max) return;
        self.frames.node_sequence_max = sequence;
        const bytes = must(self.memory.dupe(u8, id));
        must(self.frames.node_ids.append(self.memory, .{ .sequence = sequence, .bytes = bytes }));
    }
};
