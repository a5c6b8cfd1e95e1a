//! Checks a body from a peer's cache against its checksum, and against its hash in the object
//! directory.

const std = @import("std");
const crc32c = @import("../../crc32c.zig");
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("../state/input.zig").Input;
const Sha256 = @import("../../sha2.zig").Sha256;

pub const PeerCheck = struct {
    /// Null if the peer has stated no checksum, or once the body has been checked.
    expected_checksum: ?u32 = null,
    checksum: u32 = 0,
    /// Set if the object directory has the hash of this body.
    hasher: ?*Sha256 = null,
    expected_hash: []const u8 = "",

    /// Add the buffered bytes of the fetch; the caller must then consume them. Returns false if
    /// they complete a wrong body.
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
