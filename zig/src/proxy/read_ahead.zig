//! How far an answer's bytes are asked for from the disk before they are sent.
//!
//! Owns: that window. Never: the asking. It stays shut for an answer from memory, opens when the first byte is
//! missing, and doubles whenever the client has caught up with the disk: so it grows with the client's pace. Where
//! bytes had to leave memory again before their client took them, it is halved.
//!
//! Source: Wu, Xi and Xu, "On the design of a new Linux readahead framework", 2008.
const std = @import("std");

const first_bytes = 1 << 20;
const bytes_min = 128 << 10;
const bytes_max = 8 << 20;
/// Of the memory, a window has this part at most.
const memory_share = 64;

pub const ReadAhead = struct {
    window_bytes: u32 = 0,
    /// Asked for and not sent yet.
    left_bytes: u32 = 0,
    has_moved: bool = true,

    pub fn isOpen(self: *const ReadAhead) bool {
        return self.window_bytes != 0;
    }

    /// Whether a window's worth is to be asked for now.
    pub fn isDue(self: *const ReadAhead) bool {
        return self.left_bytes < self.window_bytes / 2;
    }

    /// The next byte is not in memory. `is_coming`: a loader has it to do.
    pub fn stall(self: *ReadAhead, is_coming: bool, memory_bytes: u64) void {
        // Woken for somebody else.
        if (!self.has_moved and is_coming) return;
        const is_lost = self.left_bytes != 0 and !is_coming;
        const wanted: u64 = if (!self.isOpen()) first_bytes else if (is_lost) self.window_bytes / 2 else self.window_bytes * 2;
        self.* = .{ .window_bytes = @max(bytes_min, @min(wanted, bytes_max, memory_bytes / memory_share)), .has_moved = false };
    }

    pub fn advance(self: *ReadAhead, count: u64) void {
        self.left_bytes -= @intCast(@min(count, self.left_bytes));
        self.has_moved = true;
    }
};

test "the window grows while its client waits for the disk, and shrinks when bytes come in vain" {
    const plenty = 1 << 40;
    var ahead: ReadAhead = .{};
    try std.testing.expect(!ahead.isDue());
    ahead.stall(false, plenty);
    try std.testing.expect(ahead.isDue());
    ahead.left_bytes = ahead.window_bytes;
    ahead.stall(true, plenty);
    try std.testing.expectEqual(first_bytes, ahead.window_bytes);
    for (0..8) |_| {
        ahead.advance(1);
        ahead.stall(true, plenty);
    }
    try std.testing.expectEqual(bytes_max, ahead.window_bytes);
    for (0..8) |_| {
        ahead.left_bytes = ahead.window_bytes;
        ahead.stall(false, plenty);
    }
    try std.testing.expectEqual(bytes_min, ahead.window_bytes);
}
