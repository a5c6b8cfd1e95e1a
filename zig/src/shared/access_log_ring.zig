//! Single-producer, single-consumer byte ring for the access log and the request history.
//!
//! The record of a request holds the client address, request line, Referer, User-Agent and
//! negotiation headers. access_log/records.zig describes the other kinds.

const std = @import("std");
const Atomic = std.atomic.Value;

const target_bytes_max = 4096;
const header_bytes_max = 1024;
/// An empty ring starts over after this many bytes, so only a backlog makes the rest resident.
const rewind_bytes = 64 << 10;

/// `nc_access_text` in neurocache.h, which documents the texts that follow it.
pub const Head = extern struct {
    serial: u64,
    received_us: u64 = 0,
    length: u32 = 0,
    target_length: u16 = 0,
    authority_length: u16 = 0,
    referer_length: u16 = 0,
    agent_length: u16 = 0,
    method_length: u8 = 0,
    minor_version: u8 = 1,
    client_family: u8 = 0,
    kind: enum(u8) { request, note, response } = .request,
    client_address: [16]u8 = @splat(0),
};

comptime {
    std.debug.assert(@sizeOf(Head) == 48);
}

pub const Texts = struct {
    method: []const u8,
    target: []const u8,
    authority: []const u8,
    referer: []const u8 = "",
    agent: []const u8 = "",
    selecting: []const u8 = "",

    /// Split the bytes that follow `head` in a record.
    pub fn decode(head: *const Head, bytes: []const u8) Texts {
        var self: Texts = undefined;
        var rest = bytes;
        inline for (.{ "method", "target", "authority", "referer", "agent" }) |name| {
            const length = @field(head, name ++ "_length");
            @field(self, name) = rest[0..length];
            rest = rest[length..];
        }
        self.selecting = rest;
        return self;
    }
};

pub const Ring = struct {
    written: Atomic(u64) align(64) = .init(0),
    taken_seen: u64 = 0,
    taken: Atomic(u64) align(64) = .init(0),
    /// The length is a power of two, or 0.
    bytes: []u8 = &.{},
    /// A position that maps to `bytes[0]`. The producer changes it only while the ring is empty,
    /// and the consumer reads it only while it is not.
    base: u64 = 0,

    /// Append a record. Returns false, dropping it, if the ring is full.
    pub fn push(self: *Ring, head: *const Head, texts: *const Texts) bool {
        var record = head.*;
        const parts = [_][]const u8{
            texts.method[0..@min(texts.method.len, 32)],
            texts.target[0..@min(texts.target.len, target_bytes_max)],
            texts.authority[0..@min(texts.authority.len, header_bytes_max)],
            texts.referer[0..@min(texts.referer.len, header_bytes_max)],
            texts.agent[0..@min(texts.agent.len, header_bytes_max)],
            texts.selecting,
        };
        record.method_length = @intCast(parts[0].len);
        record.target_length = @intCast(parts[1].len);
        record.authority_length = @intCast(parts[2].len);
        record.referer_length = @intCast(parts[3].len);
        record.agent_length = @intCast(parts[4].len);
        return self.pushParts(record, &parts);
    }

    /// Like `push`, with any content.
    pub fn pushParts(self: *Ring, head: Head, parts: []const []const u8) bool {
        var record = head;
        var length: usize = @sizeOf(Head);
        for (parts) |part| length += part.len;
        record.length = @intCast(length);
        if (!self.hasSpace(length)) return false;
        var to = self.written.load(.monotonic);
        if (to - self.base >= rewind_bytes and self.taken.load(.acquire) == to) self.base = to;
        self.put(&to, std.mem.asBytes(&record));
        for (parts) |part| self.put(&to, part);
        self.written.store(to, .release);
        return true;
    }

    /// Whether `count` bytes are free. Only the producer may call this.
    pub fn hasSpace(self: *Ring, count: usize) bool {
        const end = self.written.load(.monotonic) + count;
        if (end - self.taken_seen > self.bytes.len) self.taken_seen = self.taken.load(.acquire);
        return end - self.taken_seen <= self.bytes.len;
    }

    fn put(self: *Ring, at: *u64, bytes: []const u8) void {
        const start: usize = @intCast((at.* - self.base) & (self.bytes.len - 1));
        const first = @min(bytes.len, self.bytes.len - start);
        @memcpy(self.bytes[start..][0..first], bytes[0..first]);
        @memcpy(self.bytes[0 .. bytes.len - first], bytes[first..]);
        at.* += bytes.len;
    }

    /// Pop as many complete records as fit in `out`, and return their size in bytes.
    pub fn take(self: *Ring, out: []u8) usize {
        if (self.bytes.len == 0) return 0;
        const from = self.taken.load(.monotonic);
        const end = self.written.load(.acquire);
        if (from == end) return 0;
        var at = from;
        while (at < end) {
            var length: u32 = 0;
            self.copy(at + @offsetOf(Head, "length"), std.mem.asBytes(&length));
            if (at + length - from > out.len) break;
            at += length;
        }
        self.copy(from, out[0..@intCast(at - from)]);
        self.taken.store(at, .release);
        return @intCast(at - from);
    }

    fn copy(self: *const Ring, at: u64, out: []u8) void {
        const start: usize = @intCast((at - self.base) & (self.bytes.len - 1));
        const first = @min(out.len, self.bytes.len - start);
        @memcpy(out[0..first], self.bytes[start..][0..first]);
        @memcpy(out[first..], self.bytes[0 .. out.len - first]);
    }
};

test "a ring without a backlog uses only its start" {
    var bytes: [4 * rewind_bytes]u8 = @splat(0);
    var ring = Ring{ .bytes = &bytes };
    var out: [@sizeOf(Head)]u8 = undefined;
    for (0..5000) |round| {
        for (0..3) |i| try std.testing.expect(ring.pushParts(.{ .serial = 3 * round + i }, &.{}));
        for (0..3) |i| {
            try std.testing.expectEqual(out.len, ring.take(&out));
            try std.testing.expectEqual(3 * round + i, std.mem.bytesToValue(Head, &out).serial);
        }
    }
    try std.testing.expect(std.mem.allEqual(u8, bytes[2 * rewind_bytes ..], 0));
}

test "records wrap around intact and are dropped when the ring is full" {
    var bytes: [256]u8 = undefined;
    var ring = Ring{ .bytes = &bytes };
    var out: [256]u8 = undefined;
    var head = std.mem.zeroes(Head);
    const texts = Texts{
        .method = "GET",
        .target = "/a/long/enough/target",
        .authority = "example.org",
    };
    const length = @sizeOf(Head) + 3 + 21 + 11;
    for (1..20) |round| {
        head.serial = round;
        try std.testing.expect(ring.push(&head, &texts));
        try std.testing.expect(ring.push(&head, &texts));
        try std.testing.expect(ring.push(&head, &texts));
        try std.testing.expect(!ring.push(&head, &texts));
        try std.testing.expectEqual(length, ring.take(out[0 .. 2 * length - 1]));
        try std.testing.expectEqual(2 * length, ring.take(&out));
        try std.testing.expectEqual(0, ring.take(&out));
        try std.testing.expectEqual(round, std.mem.bytesToValue(Head, out[length..]).serial);
        try std.testing.expectEqualStrings(
            "/a/long/enough/target",
            out[length + @sizeOf(Head) + 3 ..][0..21],
        );
    }
    var none = Ring{};
    try std.testing.expect(!none.push(&head, &texts));
    try std.testing.expectEqual(0, none.take(&out));
}
