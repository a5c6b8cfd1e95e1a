//! Numbers the pages that hold object heads, so that 32 bits can refer to any object.
//!
//! A reference (`ref`) is the number of a head page and a position in that page. Index entries,
//! queue links and handles hold references. This limits the heads to 256 GiB, wherever they are in
//! the arena. The numbers are dense, so tables and scans of heads do not grow with the arena. They
//! are assigned anew at every start.
//!
//! A page gets its number before its class, and keeps it until it returns to the pool. Changes
//! require the slab lock.

const std = @import("std");
const assert = std.debug.assert;
const Atomic = std.atomic.Value;
const anonymous_mappings = @import("../anonymous_mappings.zig");
const Location = @import("object_layout.zig").Location;
const page_units = @import("object_layout.zig").page_units;

/// This includes number 0, which is never assigned, because reference 0 means no object.
pub const capacity_max = (1 << 32) / @as(comptime_int, page_units);

pub const HeadPages = struct {
    /// The page of each number. An unused number has page 0, which has no class.
    pages: anonymous_mappings.Table(Atomic(u32)) = .{},
    /// The number of each page, or 0.
    numbers: anonymous_mappings.Table(Atomic(u32)) = .{},
    /// Stack of the unused numbers below `end`.
    unused: anonymous_mappings.Table(u32) = .{},
    unused_count: u32 = 0,
    end_word: Atomic(u32) = .init(1),

    pub fn init(
        failpoint: *anonymous_mappings.Failpoint,
        page_count: u32,
        capacity: u32,
    ) anonymous_mappings.Error!HeadPages {
        var self: HeadPages = .{};
        errdefer self.deinit();
        self.pages = try .initSparse(failpoint, capacity);
        self.numbers = try .initSparse(failpoint, page_count);
        self.unused = try .initSparse(failpoint, capacity);
        return self;
    }

    pub fn deinit(self: *HeadPages) void {
        self.pages.deinit();
        self.numbers.deinit();
        self.unused.deinit();
    }

    /// Return the first number that has never been assigned.
    pub fn end(self: *const HeadPages) u32 {
        return self.end_word.load(.acquire);
    }

    pub fn isFull(self: *const HeadPages) bool {
        return self.unused_count == 0 and self.end() == self.pages.items.len;
    }

    /// Give a page a number. The table must not be full.
    pub fn add(self: *HeadPages, page: u32) void {
        assert(!self.isFull());
        assert(self.numbers.items[page].load(.monotonic) == 0);
        const number = if (self.unused_count == 0)
            self.end_word.fetchAdd(1, .release)
        else
            self.unused.items[self.unused_count - 1];
        self.unused_count -|= 1;
        assert(number != 0 and self.pageAt(number) == 0);
        self.numbers.items[page].store(number, .release);
        self.pages.items[number].store(page, .release);
    }

    /// Free and return the number of a page, if it has one.
    pub fn remove(self: *HeadPages, page: u32) ?u32 {
        const number = self.numbers.items[page].load(.monotonic);
        if (number == 0) return null;
        assert(self.pageAt(number) == page);
        self.numbers.items[page].store(0, .release);
        self.pages.items[number].store(0, .release);
        self.unused.items[self.unused_count] = number;
        self.unused_count += 1;
        return number;
    }

    pub inline fn pageAt(self: *const HeadPages, number: usize) u32 {
        return self.pages.items[number].load(.acquire);
    }

    pub inline fn locationOf(self: *const HeadPages, ref: u32) Location {
        return .{ .page = self.pageAt(ref / page_units), .unit = @truncate(ref) };
    }

    pub inline fn refOf(self: *const HeadPages, location: Location) u32 {
        return self.numbers.items[location.page].load(.monotonic) *% page_units | location.unit;
    }
};
