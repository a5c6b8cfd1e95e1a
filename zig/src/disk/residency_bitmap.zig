//! Granules: the 16 KiB in which memory is given to an arena file, 64 to a page, and so a bit each in a word.
//!
//! Owns: what is known of those of one page, and the way from bytes to bits and back. Never: changes any of it.
const std = @import("std");
const Atomic = std.atomic.Value;
const memory = @import("../memory.zig");
const size_class = @import("../size_class.zig");

pub const bytes = size_class.granule_bytes;
pub const all: u64 = std.math.maxInt(u64);

pub const Page = struct {
    /// In memory: reading them waits for nothing.
    resident: Atomic(u64),
    /// Asked for, and not loaded yet.
    wanted: Atomic(u64),
    /// They stay in memory: heads, tables of extents, the superblock.
    held: Atomic(u64),
    /// The disk could not read them the last time, and they were not written since.
    unreadable: Atomic(u64),
    /// Of replacement.zig.
    young: Atomic(u64),
    used: Atomic(u64),
    is_queued: bool,
};

/// Some granules of one page.
pub const Span = struct {
    page: u32,
    mask: u64,

    /// Those that bytes of one page lie in, 1 or more.
    pub fn of(offset: u64, length: u64) Span {
        const within = offset % size_class.page_bytes;
        const first: u6 = @intCast(within / bytes);
        const last: u6 = @intCast((within + length - 1) / bytes);
        return .{ .page = @intCast(offset / size_class.page_bytes), .mask = (all << first) & (all >> (63 - last)) };
    }

    pub fn only(self: Span, mask: u64) Span {
        return .{ .page = self.page, .mask = self.mask & mask };
    }

    /// Takes the first granules that lie side by side.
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

/// Numbers of pages or jobs, first in, first out. Whoever uses it locks, and sees to it that none stands in it twice.
pub const Queue = struct {
    places: memory.Table(u32) = .{},
    first: usize = 0,
    count: usize = 0,

    pub fn push(self: *Queue, page: u32) void {
        std.debug.assert(self.count < self.places.items.len);
        self.places.items[(self.first + self.count) % self.places.items.len] = page;
        self.count += 1;
    }

    pub fn pop(self: *Queue) ?u32 {
        if (self.count == 0) return null;
        defer self.first = (self.first + 1) % self.places.items.len;
        self.count -= 1;
        return self.places.items[self.first];
    }
};

test "bytes lie in every granule that they touch" {
    try std.testing.expectEqual(Span{ .page = 0, .mask = 1 }, Span.of(0, bytes));
    try std.testing.expectEqual(Span{ .page = 0, .mask = 3 }, Span.of(bytes - 1, 2));
    try std.testing.expectEqual(Span{ .page = 2, .mask = all }, Span.of(2 << 20, 1 << 20));
    try std.testing.expectEqual(Span{ .page = 2, .mask = 1 << 63 }, Span.of((3 << 20) - 1, 1));
}

test "runs are the granules that lie side by side" {
    var span: Span = .{ .page = 1, .mask = 0b110 | 1 << 63 };
    try std.testing.expectEqual(Run{ .offset = (1 << 20) + bytes, .length = 2 * bytes, .mask = 0b110 }, span.takeRun());
    try std.testing.expectEqual(Run{ .offset = (2 << 20) - bytes, .length = bytes, .mask = 1 << 63 }, span.takeRun());
    try std.testing.expectEqual(null, span.takeRun());
    span.mask = all;
    try std.testing.expectEqual(Run{ .offset = 1 << 20, .length = 1 << 20, .mask = all }, span.takeRun());
}
