//! Read-copy-update (RCU) for immutable tables with one writer and many readers.
//!
//! Python publishes a new table and wakes the threads. Each thread loads the newest table at the
//! start of an event loop iteration and records its generation. A table is freed once every thread
//! has seen a later one.

const std = @import("std");
const Atomic = std.atomic.Value;

/// `Table` has the fields `generation: u64` and `next: ?*Table`, and frees itself in `destroy`. One
/// writer.
pub fn Published(comptime Table: type) type {
    return struct {
        const Self = @This();
        current: Atomic(*Table),
        generation: Atomic(u64) = .init(0),
        retired: ?*Table = null,

        pub fn init(first: *Table) Self {
            return .{ .current = .init(first) };
        }

        pub fn deinit(self: *Self) void {
            self.release(std.math.maxInt(u64));
            self.current.load(.monotonic).destroy();
        }

        /// Make `table` the active one for iterations that start from now on.
        pub fn publish(self: *Self, table: *Table) void {
            const old = self.current.load(.monotonic);
            self.current.store(table, .release);
            old.generation = self.generation.load(.monotonic) + 1;
            old.next = self.retired;
            self.retired = old;
            self.generation.store(old.generation, .release);
        }

        /// Free retired tables, given that every thread has seen generation `seen`.
        pub fn release(self: *Self, seen: u64) void {
            var link: *?*Table = &self.retired;
            while (link.*) |table| {
                if (table.generation <= seen) {
                    link.* = table.next;
                    table.destroy();
                } else {
                    link = &table.next;
                }
            }
        }

        /// Return the active table and record its generation in `seen`. The generation is read
        /// first, so the table is at least that new.
        pub fn take(self: *const Self, seen: *Atomic(u64)) *const Table {
            const generation = self.generation.load(.acquire);
            const table = self.current.load(.acquire);
            seen.store(generation, .release);
            return table;
        }
    };
}

const Numbered = struct {
    generation: u64 = 0,
    next: ?*Numbered = null,

    fn create() !*Numbered {
        const self = try std.testing.allocator.create(Numbered);
        self.* = .{};
        return self;
    }

    pub fn destroy(self: *Numbered) void {
        std.testing.allocator.destroy(self);
    }
};

test "tables are freed when every thread has seen a later one" {
    var tables = Published(Numbered).init(try Numbered.create());
    defer tables.deinit();
    for (0..3) |_| tables.publish(try Numbered.create());
    try std.testing.expectEqual(3, tables.generation.load(.monotonic));
    tables.release(2);
    try std.testing.expect(tables.retired != null and tables.retired.?.next == null);
    tables.release(3);
    try std.testing.expect(tables.retired == null);
}
