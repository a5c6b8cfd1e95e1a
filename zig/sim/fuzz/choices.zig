//! Random decisions and byte buffers that the fuzzers share.

const std = @import("std");
const world = @import("../world.zig");
const must = world.must;

/// The frequencies of the members of `Action` on one connection. Each connection omits some actions
/// and favors others, for the reason given in scenario.zig.
pub fn Weights(comptime Action: type) type {
    return struct {
        values: std.EnumArray(Action, u64),

        /// Vary the `typical` weights. The first action is never omitted.
        pub fn draw(typical: std.enums.EnumFieldStruct(Action, u64, null)) @This() {
            var values = std.EnumArray(Action, u64).init(typical);
            for (values.values[1..]) |*value| value.* *= world.pick(u64, &.{ 0, 1, 1, 6 });
            return .{ .values = values };
        }

        pub fn pick(self: *const @This()) Action {
            var total: u64 = 0;
            for (self.values.values) |value| total += value;
            var rest = world.below(total);
            for (self.values.values, std.enums.values(Action)) |value, action| {
                if (rest < value) return action;
                rest -= value;
            }
            unreachable;
        }
    };
}

/// How often a connection breaks the rules. An invalid frame usually ends it, so most never do.
pub const Violations = struct {
    period: u64,

    pub fn draw() Violations {
        return .{ .period = world.pick(u64, &.{ 0, 0, 0, 0, 5000, 500, 50 }) };
    }

    pub fn isDue(self: Violations) bool {
        return world.oneIn(self.period);
    }

    /// Return `valid`, or in a violation a boundary value.
    pub fn vary(self: Violations, valid: u64) u64 {
        if (!self.isDue()) return valid;
        return if (world.oneIn(3)) (valid + 1) & varint_max else pickBoundary();
    }
};

pub const varint_max = (1 << 62) - 1;

/// Return a number next to a power of two, up to `varint_max`.
pub fn pickBoundary() u64 {
    const bits: u6 = @intCast(world.below(if (world.oneIn(2)) 8 else 63));
    return @min((@as(u64, 1) << bits) + world.below(3) - 1, varint_max);
}

/// A growing buffer in the memory of a connection.
pub const Bytes = struct {
    memory: std.mem.Allocator,
    list: std.ArrayList(u8) = .empty,

    pub fn add(self: *Bytes, bytes: []const u8) void {
        must(self.list.appendSlice(self.memory, bytes));
    }

    pub fn addRepeated(self: *Bytes, byte: u8, count: usize) void {
        must(self.list.appendNTimes(self.memory, byte, count));
    }

    pub fn addRandom(self: *Bytes, count: usize) void {
        world.generator.fill(must(self.list.addManyAsSlice(self.memory, count)));
    }

    /// Append the low bits of `value` in network order.
    pub fn addInt(self: *Bytes, comptime T: type, value: u64) void {
        var bytes: [@divExact(@bitSizeOf(T), 8)]u8 = undefined;
        std.mem.writeInt(T, &bytes, @truncate(value), .big);
        self.add(&bytes);
    }

    /// Append variable-length integers (RFC 9000 section 16).
    pub fn addVarints(self: *Bytes, values: []const u64) void {
        for (values) |value| switch (value) {
            0...0x3f => self.addInt(u8, value),
            0x40...0x3fff => self.addInt(u16, value | 1 << 14),
            0x4000...0x3fff_ffff => self.addInt(u32, value | 2 << 30),
            else => self.addInt(u64, value | 3 << 62),
        };
    }

    /// Append an integer with a prefix of `bits` after `flags` (RFC 7541 section 5.1).
    pub fn addPrefixed(self: *Bytes, flags: u8, bits: u3, value: u64) void {
        const limit = (@as(u64, 1) << bits) - 1;
        self.addInt(u8, flags | @min(value, limit));
        if (value < limit) return;
        var rest = value - limit;
        while (rest >= 0x80) : (rest >>= 7) self.addInt(u8, rest | 0x80);
        self.addInt(u8, rest);
    }

    /// Append a string literal of HPACK or QPACK, without Huffman coding.
    pub fn addLiteral(self: *Bytes, flags: u8, bits: u3, text: []const u8) void {
        self.addPrefixed(flags, bits, text.len);
        self.add(text);
    }

    /// Change one byte, or cut off the end.
    pub fn damage(self: *Bytes) void {
        const items = &self.list.items;
        if (items.len == 0) return;
        const at = world.below(items.len);
        if (world.oneIn(2)) items.len = at else items.*[at] = @intCast(world.below(256));
    }
};
