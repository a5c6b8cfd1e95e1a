//! SipHash-1-3 of cache keys, with a 128-bit result (Aumasson and Bernstein, 2012).
//!
//! This duplicates std's implementation because a lookup needs only the low half, which saves a
//! quarter of the rounds, and because it is fully inlined and copies nothing. A test checks that
//! both agree. The 1-3 variant is the usual one for hash tables: attackers neither see the hashes
//! nor can time a bucket to the cycle, and SipHash-2-4 dominated lookup time. Changing the hash
//! requires a new cache file schema.

const std = @import("std");
const Hash = @import("../arena/object_layout.zig").Hash;

const State = struct {
    v0: u64,
    v1: u64,
    v2: u64,
    v3: u64,

    inline fn init(secret: *const [16]u8) State {
        const k0 = std.mem.readInt(u64, secret[0..8], .little);
        const k1 = std.mem.readInt(u64, secret[8..16], .little);
        return .{
            .v0 = k0 ^ 0x736f6d6570736575,
            .v1 = k1 ^ 0x646f72616e646f6d ^ 0xee,
            .v2 = k0 ^ 0x6c7967656e657261,
            .v3 = k1 ^ 0x7465646279746573,
        };
    }

    inline fn round(self: *State) void {
        self.v0 +%= self.v1;
        self.v2 +%= self.v3;
        self.v1 = std.math.rotl(u64, self.v1, 13) ^ self.v0;
        self.v3 = std.math.rotl(u64, self.v3, 16) ^ self.v2;
        self.v0 = std.math.rotl(u64, self.v0, 32) +% self.v3;
        self.v2 +%= self.v1;
        self.v1 = std.math.rotl(u64, self.v1, 17) ^ self.v2;
        self.v3 = std.math.rotl(u64, self.v3, 21) ^ self.v0;
        self.v2 = std.math.rotl(u64, self.v2, 32);
    }

    inline fn absorb(self: *State, word: u64) void {
        self.v3 ^= word;
        self.round();
        self.v0 ^= word;
    }

    inline fn absorbAll(self: *State, key: []const u8) void {
        // All reads are inside `key`: full words first, then a last word that may overlap them.
        @setRuntimeSafety(false);
        const rest: u6 = @intCast(key.len % 8);
        var at: usize = 0;
        while (at + 8 <= key.len) : (at += 8) self.absorb(wordAt(key, at));
        var last: u64 = 0;
        if (key.len >= 8) {
            last = wordAt(key, key.len - 8) >> 8 >> (7 - rest) * 8;
        } else for (key, 0..) |byte, place| last |= @as(u64, byte) << @intCast(place * 8);
        self.absorb(last | @as(u64, key.len) << 56);
    }

    inline fn finish(self: *State) u64 {
        inline for (0..3) |_| self.round();
        return self.v0 ^ self.v1 ^ self.v2 ^ self.v3;
    }
};

inline fn wordAt(key: []const u8, at: usize) u64 {
    return std.mem.readInt(u64, key.ptr[at..][0..8], .little);
}

/// Return `of(...).lo`, which is all that a lookup needs.
pub inline fn low(key: []const u8, secret: *const [16]u8) u64 {
    var state = State.init(secret);
    state.absorbAll(key);
    state.v2 ^= 0xee;
    return state.finish();
}

pub fn of(key: []const u8, secret: *const [16]u8) Hash {
    var state = State.init(secret);
    state.absorbAll(key);
    state.v2 ^= 0xee;
    const lo = state.finish();
    state.v1 ^= 0xdd;
    return .{ .lo = lo, .hi = state.finish() };
}

test "matches std's SipHash for every key length" {
    const SipHash = std.crypto.auth.siphash.SipHash128(1, 3);
    var generator = std.Random.Xoroshiro128.init(1);
    var secret: [16]u8 = undefined;
    var key: [300]u8 = undefined;
    for (0..key.len + 1) |length| {
        generator.random().bytes(&secret);
        generator.random().bytes(&key);
        const expected = SipHash.toInt(key[0..length], &secret);
        const found = of(key[0..length], &secret);
        try std.testing.expectEqual(@as(u64, @truncate(expected)), found.lo);
        try std.testing.expectEqual(@as(u64, @truncate(expected >> 64)), found.hi);
        try std.testing.expectEqual(found.lo, low(key[0..length], &secret));
    }
}
