//! Adaptive disk read-ahead window for one response.
//!
//! The window stays closed while the body is in memory, and opens at the first missing byte. It
//! doubles whenever the client catches up with the disk, and halves if bytes were evicted before
//! the client read them.
//!
//! Source: Wu, Xi and Xu, "On the design of a new Linux readahead framework", 2008.
const std = @import("std");

const first_bytes = 1 << 20;
const bytes_min = 128 << 10;
const bytes_max = 8 << 20;
/// A window is at most 1/64 of the memory limit.
const memory_share = 64;

pub const ReadAhead = struct {
    window_bytes: u32 = 0,
    /// Bytes requested from disk and not yet sent.
    left_bytes: u32 = 0,
    has_moved: bool = true,

    pub fn isOpen(self: *const ReadAhead) bool {
        return self.window_bytes != 0;
    }

    /// Whether the next window should be requested now.
    pub fn isDue(self: *const ReadAhead) bool {
        return self.left_bytes < self.window_bytes / 2;
    }

    /// Resize the window because the next byte is not in memory. `is_coming` means that its read is
    /// already queued.
    pub fn stall(self: *ReadAhead, is_coming: bool, memory_bytes: u64) void {
        // This was a spurious wake-up.
        if (!self.has_moved and is_coming) return;
        const is_lost = self.left_bytes != 0 and !is_coming;
        const wanted: u64 = if (!self.isOpen())
            first_bytes
        else if (is_lost)
            self.window_bytes / 2
        else
            self.window_bytes * 2;
        self.* = .{
            .window_bytes = @max(bytes_min, @min(wanted, bytes_max, memory_bytes / memory_share)),
            .has_moved = false,
        };
    }

    pub fn advance(self: *ReadAhead, count: u64) void {
        self.left_bytes -= @intCast(@min(count, self.left_bytes));
        self.has_moved = true;
    }
};

test "the window grows on disk stalls and shrinks on wasted reads" {
    const plenty = 1 << 40;
    var window: ReadAhead = .{};
    try std.testing.expect(!window.isDue());
    window.stall(false, plenty);
    try std.testing.expect(window.isDue());
    window.left_bytes = window.window_bytes;
    window.stall(true, plenty);
    try std.testing.expectEqual(first_bytes, window.window_bytes);
    for (0..8) |_| {
        window.advance(1);
        window.stall(true, plenty);
    }
    try std.testing.expectEqual(bytes_max, window.window_bytes);
    for (0..8) |_| {
        window.left_bytes = window.window_bytes;
        window.stall(false, plenty);
    }
    try std.testing.expectEqual(bytes_min, window.window_bytes);
}
