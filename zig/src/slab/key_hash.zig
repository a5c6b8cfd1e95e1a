//! SipHash-1-3 of keys, with 128 bits of result (Aumasson and Bernstein, 2012).
//!
//! Owns the hash that every lookup computes. Never: the secret key. Exists beside std's because a lookup needs the
//! lower half alone, which saves a quarter of the rounds, and because nothing here is copied or called. A test
//! holds both equal. One round a word and three at the end, as hash tables use it: nobody sees the hashes or can
//! time a bucket to the cycle, and with two and four rounds hashing was most of a lookup. A change of it is
//! another schema of the file.

const std = @import("std");
const Hash = @import("../arena/object.zig").Hash;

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
        // Every read below is inside `key`: whole words first, then the last one, which may overlap them.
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

/// `of(...).lo`: all that a lookup needs.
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

test "equal to std's for every length" {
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
