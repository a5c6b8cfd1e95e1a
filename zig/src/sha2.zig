//! SHA-256 and SHA-512 for bodies, computed by BoringSSL.
//!
//! The engine is compiled for the baseline CPU, so `std.crypto` cannot use the SHA or AVX2
//! instructions. BoringSSL selects them at run time. `std.crypto` is fast enough for keys and
//! headers.
const std = @import("std");
const c = @import("c");

pub const Sha256 = Hasher("SHA256");
pub const Sha512 = Hasher("SHA512");

fn Hasher(comptime name: []const u8) type {
    return extern struct {
        state: @field(c, name ++ "_CTX"),

        const Self = @This();
        const digest_bytes = @field(c, name ++ "_DIGEST_LENGTH");
        const c_init = @field(c, name ++ "_Init");
        const c_update = @field(c, name ++ "_Update");
        const c_final = @field(c, name ++ "_Final");

        pub fn init() Self {
            var self: Self = undefined;
            _ = c_init(&self.state);
            return self;
        }

        pub fn update(self: *Self, bytes: []const u8) void {
            _ = c_update(&self.state, bytes.ptr, bytes.len);
        }

        /// Return the digest of the bytes so far. More bytes may be added afterward.
        pub fn peek(self: *const Self) [digest_bytes]u8 {
            var copy = self.*;
            var digest: [digest_bytes]u8 = undefined;
            _ = c_final(&digest, &copy.state);
            return digest;
        }
    };
}

test "SHA-2 digests match the standard library after every update" {
    var bytes: [300]u8 = undefined;
    for (&bytes, 0..) |*byte, at| byte.* = @truncate(at * 31);
    inline for (.{ Sha256, Sha512 }, .{
        std.crypto.hash.sha2.Sha256,
        std.crypto.hash.sha2.Sha512,
    }) |Tested, Reference| {
        var tested = Tested.init();
        var reference = Reference.init(.{});
        for (0..bytes.len) |length| {
            tested.update(bytes[0..length]);
            reference.update(bytes[0..length]);
            try std.testing.expectEqual(reference.peek(), tested.peek());
        }
    }
}
