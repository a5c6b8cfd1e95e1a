//! Verifies a body from another node's cache against the checksum that this peer has sent. If the
//! object directory, the cluster's list of which node has which object, has a SHA-256 hash of the
//! body, that is checked too.

const std = @import("std");
const crc32c = @import("../../crc32c.zig");
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("../state/input.zig").Input;
const Sha256 = @import("../../sha2.zig").Sha256;

pub const PeerCheck = struct {
    /// The CRC-32C that the peer has stated for the body. It is null if the peer has stated none,
    /// and after the body has been verified.
    expected_checksum: ?u32 = null,
    checksum: u32 = 0,
    /// Computes the SHA-256 hash of the body. It is set only if the cluster's directory of cached
    /// objects has a hash to compare it with.
    hasher: ?*Sha256 = null,
    expected_hash: []const u8 = "",

    /// Add the newly received bytes of a peer's response to the running checksum. The caller must
    /// then consume them, so that they are not added twice. Returns false if the body is now
    /// complete and does not match its expected checksum or hash.
    pub fn verify(self: *PeerCheck, input: *const Input, fetch: *const Fetch) bool {
        const expected = self.expected_checksum orelse return true;
        self.checksum = crc32c.extend(self.checksum, fetch.reading.body.items);
        if (self.hasher) |hasher| hasher.update(fetch.reading.body.items);
        if (fetch.phase != .done) return true;
        self.expected_checksum = null;
        const has_right_hash = if (self.hasher) |hasher|
            std.mem.eql(u8, &hasher.peek(), self.expected_hash)
        else
            true;
        if (has_right_hash and self.checksum == expected) return true;
        input.loop().shared.cluster.count(.sent_wrong, 1);
        return false;
    }
};
