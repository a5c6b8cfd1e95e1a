//! Finds the digest against which the content of a response can be verified before it is stored
//! (RFC 9530).

const std = @import("std");
const sha2 = @import("../../sha2.zig");
const structured_fields = @import("../structured_fields.zig");
const Headers = @import("../headers.zig").Headers;
const Scratch = @import("../scratch.zig").Scratch;

/// The active algorithms in the registry, strongest first (section 5).
pub const Algorithm = enum { sha_512, sha_256 };

pub const Digest = struct { algorithm: Algorithm, value: []const u8 };

/// Return the strongest digest that a response states for its content, if any.
///
/// Repr-Digest describes the whole representation, so it does not apply to a 206 (sections 2 and
/// 3).
pub fn find(scratch: *Scratch, status: u16, headers: Headers) Scratch.Error!?Digest {
    const names: []const []const u8 = if (status == 206)
        &.{"content-digest"}
    else
        &.{ "content-digest", "repr-digest" };
    for (names) |name| {
        const combined = try headers.combined(scratch, name) orelse continue;
        const members = try structured_fields.parseDictionary(scratch, combined) orelse continue;
        for ([_]Algorithm{ .sha_512, .sha_256 }, [_][]const u8{
            "sha-512",
            "sha-256",
        }) |algorithm, key| {
            for (members) |member| {
                if (std.mem.eql(u8, member.key, key) and member.value == .bytes) {
                    return .{ .algorithm = algorithm, .value = member.value.bytes };
                }
            }
        }
    }
    return null;
}

/// Checks content against its stated digest as it arrives.
pub const Verifier = struct {
    expected: []const u8,
    hash: union(Algorithm) { sha_512: sha2.Sha512, sha_256: sha2.Sha256 },

    pub fn init(digest: Digest) Verifier {
        return .{ .expected = digest.value, .hash = switch (digest.algorithm) {
            .sha_512 => .{ .sha_512 = .init() },
            .sha_256 => .{ .sha_256 = .init() },
        } };
    }

    pub fn update(self: *Verifier, bytes: []const u8) void {
        switch (self.hash) {
            inline else => |*hash| hash.update(bytes),
        }
    }

    /// Whether the content so far has the stated digest.
    pub fn matches(self: *const Verifier) bool {
        switch (self.hash) {
            inline else => |hash| return std.mem.eql(u8, &hash.peek(), self.expected),
        }
    }
};
