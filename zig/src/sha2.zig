//! SHA-256 and SHA-512 for bodies, computed by OpenSSL.
//!
//! The engine is compiled for the baseline CPU, so `std.crypto` cannot use the SHA or AVX2
//! instructions. OpenSSL selects them at run time. `std.crypto` is fast enough for keys and headers.
//!
//! OpenSSL 3 deprecates these functions in favor of EVP. They are used because they cannot fail, and
//! because their state is a plain value that can be copied and need not be freed.
const std = @import("std");

pub const Sha256 = Hasher("SHA256", 32, 112);
pub const Sha512 = Hasher("SHA512", 64, 216);

/// `state_bytes` is the size of SHA256_CTX or SHA512_CTX, which is part of OpenSSL's ABI.
fn Hasher(comptime name: []const u8, comptime digest_bytes: usize, comptime state_bytes: usize) type {
    return extern struct {
        state: [state_bytes]u8 align(8),

        const Self = @This();
        const c_init = @extern(*const fn (*Self) callconv(.c) c_int, .{ .name = name ++ "_Init" });
        const c_update = @extern(*const fn (*Self, [*]const u8, usize) callconv(.c) c_int, .{ .name = name ++ "_Update" });
        const c_final = @extern(*const fn (*[digest_bytes]u8, *Self) callconv(.c) c_int, .{ .name = name ++ "_Final" });

        pub fn init() Self {
            var self: Self = undefined;
            _ = c_init(&self);
            return self;
        }

        pub fn update(self: *Self, bytes: []const u8) void {
            _ = c_update(self, bytes.ptr, bytes.len);
        }

        /// Return the digest of the bytes so far. More bytes may be added afterward.
        pub fn peek(self: *const Self) [digest_bytes]u8 {
            var copy = self.*;
            var digest: [digest_bytes]u8 = undefined;
            _ = c_final(&digest, &copy);
            return digest;
        }
    };
}

test "SHA-2 digests match the standard library after every update" {
    var bytes: [300]u8 = undefined;
    for (&bytes, 0..) |*byte, at| byte.* = @truncate(at * 31);
    inline for (.{ Sha256, Sha512 }, .{ std.crypto.hash.sha2.Sha256, std.crypto.hash.sha2.Sha512 }) |Tested, Reference| {
        var tested = Tested.init();
        var reference = Reference.init(.{});
        for (0..bytes.len) |length| {
            tested.update(bytes[0..length]);
            reference.update(bytes[0..length]);
            try std.testing.expectEqual(reference.peek(), tested.peek());
        }
    }
}
