//! Bitmaps of granules, the 16 KiB units in which the cache file is loaded into memory.
//!
//! A slab page has 64 granules, so each per-page set is one word.
const std = @import("std");
const Atomic = std.atomic.Value;
const anonymous_mappings = @import("../anonymous_mappings.zig");
const size_class = @import("../size_class.zig");

pub const bytes = size_class.granule_bytes;
pub const all: u64 = std.math.maxInt(u64);

pub const Page = struct {
    /// In memory, and so readable without blocking.
    resident: Atomic(u64),
    /// Written or checked against its checksum since it entered memory. Body data is served only
    /// if it is both resident and verified.
    verified: Atomic(u64),
    /// Requested but not yet loaded.
    wanted: Atomic(u64),
    /// Never dropped from memory: heads, extent tables and the superblock.
    held: Atomic(u64),
    /// The last read failed or returned corrupt data, and there has been no write since.
    unreadable: Atomic(u64),
    /// This and the following fields belong to page_replacement.zig.
    young: Atomic(u64),
    used: Atomic(u64),
    is_queued: bool,
};

/// A set of granules within one page.
pub const Span = struct {
    page: u32,
    mask: u64,

    /// Return the granules that overlap a nonempty byte range within one page.
    pub fn of(offset: u64, length: u64) Span {
        const within = offset % size_class.page_bytes;
        const first: u6 = @intCast(within / bytes);
        const last: u6 = @intCast((within + length - 1) / bytes);
        return .{
            .page = @intCast(offset / size_class.page_bytes),
            .mask = (all << first) & (all >> (63 - last)),
        };
    }

    pub fn only(self: Span, mask: u64) Span {
        return .{ .page = self.page, .mask = self.mask & mask };
    }

    /// Remove and return the first run of adjacent granules.
    pub fn takeRun(self: *Span) ?Run {
        if (self.mask == 0) return null;
        const first: u6 = @intCast(@ctz(self.mask));
        const count: u64 = @ctz(~(self.mask >> first));
        const offset = @as(u64, self.page) * size_class.page_bytes + @as(u64, first) * bytes;
        const mask = of(offset, count * bytes).mask;
        self.mask &= ~mask;
        return .{ .offset = offset, .length = count * bytes, .mask = mask };
    }
};

pub const Run = struct { offset: u64, length: u64, mask: u64 };

/// FIFO of page or job numbers. The caller provides locking and prevents duplicates.
pub const Queue = struct {
    ring: anonymous_mappings.Table(u32) = .{},
    first: usize = 0,
    count: usize = 0,

    pub fn push(self: *Queue, page: u32) void {
        std.debug.assert(self.count < self.ring.items.len);
        self.ring.items[(self.first + self.count) % self.ring.items.len] = page;
        self.count += 1;
    }

    pub fn pop(self: *Queue) ?u32 {
        if (self.count == 0) return null;
        // Starting over keeps the rest of a large ring out of memory.
        defer self.first = if (self.count == 0) 0 else (self.first + 1) % self.ring.items.len;
        self.count -= 1;
        return self.ring.items[self.first];
    }
};

test "a span covers every granule that its range overlaps" {
    try std.testing.expectEqual(Span{ .page = 0, .mask = 1 }, Span.of(0, bytes));
    try std.testing.expectEqual(Span{ .page = 0, .mask = 3 }, Span.of(bytes - 1, 2));
    try std.testing.expectEqual(Span{ .page = 2, .mask = all }, Span.of(2 << 20, 1 << 20));
    try std.testing.expectEqual(Span{ .page = 2, .mask = 1 << 63 }, Span.of((3 << 20) - 1, 1));
}

test "takeRun returns runs of adjacent granules" {
    var span: Span = .{ .page = 1, .mask = 0b110 | 1 << 63 };
    try std.testing.expectEqual(
        Run{ .offset = (1 << 20) + bytes, .length = 2 * bytes, .mask = 0b110 },
        span.takeRun(),
    );
    try std.testing.expectEqual(
        Run{ .offset = (2 << 20) - bytes, .length = bytes, .mask = 1 << 63 },
        span.takeRun(),
    );
    try std.testing.expectEqual(null, span.takeRun());
    span.mask = all;
    try std.testing.expectEqual(
        Run{ .offset = 1 << 20, .length = 1 << 20, .mask = all },
        span.takeRun(),
    );
}
