//! Binary min-heap of QUIC session timers. Each entry is embedded in its session.

const std = @import("std");

/// Nanoseconds that a non-urgent timer may be late (RFC 9002 section 6.1.2).
pub const granularity = 1_000_000;
pub const never = std.math.maxInt(u64);

pub const Alarm = struct {
    const no_index = std.math.maxInt(u32);

    /// Monotonic time in nanoseconds.
    due_at: u64 = never,
    index: u32 = no_index,
};

pub const Timers = struct {
    items: std.ArrayList(*Alarm) = .empty,

    pub fn deinit(self: *Timers, memory: std.mem.Allocator) void {
        self.items.deinit(memory);
    }

    /// Insert an alarm, which must not already be in the heap.
    pub fn add(self: *Timers, memory: std.mem.Allocator, item: *Alarm) error{OutOfMemory}!void {
        std.debug.assert(item.index == Alarm.no_index);
        try self.items.append(memory, item);
        item.index = @intCast(self.items.items.len - 1);
        self.rise(item.index);
    }

    pub fn remove(self: *Timers, item: *Alarm) void {
        const index = item.index;
        if (index == Alarm.no_index) return;
        std.debug.assert(self.items.items[index] == item);
        item.index = Alarm.no_index;
        const last = self.items.pop().?;
        if (last == item) return;
        self.put(index, last);
        self.settle(index);
    }

    pub fn move(self: *Timers, item: *Alarm, due_at: u64) void {
        std.debug.assert(self.items.items[item.index] == item);
        item.due_at = due_at;
        self.settle(item.index);
    }

    pub fn first(self: *const Timers) ?*Alarm {
        return if (self.items.items.len > 0) self.items.items[0] else null;
    }

    fn put(self: *Timers, index: u32, item: *Alarm) void {
        self.items.items[index] = item;
        item.index = index;
    }

    fn settle(self: *Timers, index: u32) void {
        const item = self.items.items[index];
        self.rise(index);
        self.sink(item.index);
    }

    fn rise(self: *Timers, from: u32) void {
        const item = self.items.items[from];
        var index = from;
        while (index > 0) {
            const parent = (index - 1) / 2;
            if (self.items.items[parent].due_at <= item.due_at) break;
            self.put(index, self.items.items[parent]);
            index = parent;
        }
        self.put(index, item);
    }

    fn sink(self: *Timers, from: u32) void {
        const items = self.items.items;
        const item = items[from];
        var index: usize = from;
        while (index * 2 + 1 < items.len) {
            var child = index * 2 + 1;
            if (child + 1 < items.len and items[child + 1].due_at < items[child].due_at) child += 1;
            if (item.due_at <= items[child].due_at) break;
            self.put(@intCast(index), items[child]);
            index = child;
        }
        self.put(@intCast(index), item);
    }
};

test "the earliest alarm is first after any adds, moves and removals" {
    const memory = std.testing.allocator;
    var timers = Timers{};
    defer timers.deinit(memory);
    var items: [64]Alarm = @splat(.{});
    var random = std.Random.DefaultPrng.init(7);
    for (0..5000) |_| {
        const item = &items[random.random().uintLessThan(usize, items.len)];
        const due_at = random.random().uintLessThan(u64, 1000);
        if (item.index == Alarm.no_index) {
            item.due_at = due_at;
            try timers.add(memory, item);
        } else if (due_at % 3 == 0) {
            timers.remove(item);
        } else {
            timers.move(item, due_at);
        }
        var earliest: ?u64 = null;
        for (&items) |*one| {
            if (one.index != Alarm.no_index) {
                earliest = @min(earliest orelse one.due_at, one.due_at);
            }
        }
        try std.testing.expectEqual(earliest, if (timers.first()) |one| one.due_at else null);
    }
}
