//! A set of hashes of fixed size, which all threads use without locks. When it is full, a new
//! member displaces an old one.

const std = @import("std");
const Atomic = std.atomic.Value;

const way_count = 4;

/// A set with space for `count` hashes, each of which takes 4 bytes.
pub fn RecentSet(comptime count: usize) type {
    return struct {
        const Self = @This();

        tags: [count]Atomic(u32) = @splat(.init(0)),

        pub fn has(self: *const Self, hash: u64) bool {
            for (self.tags[startOf(hash)..][0..way_count]) |*slot| {
                if (slot.load(.monotonic) == tagOf(hash)) return true;
            }
            return false;
        }

        pub fn add(self: *Self, hash: u64) void {
            if (self.has(hash)) return;
            // The newest member comes first. Two threads that add at once may lose a member.
            var moved = tagOf(hash);
            for (self.tags[startOf(hash)..][0..way_count]) |*slot| {
                moved = slot.swap(moved, .monotonic);
            }
        }

        fn startOf(hash: u64) usize {
            return hash % (count / way_count) * way_count;
        }

        fn tagOf(hash: u64) u32 {
            return @max(1, @as(u32, @truncate(hash >> 32)));
        }
    };
}

test "recent set: a new member displaces the oldest one" {
    var set = RecentSet(way_count){};
    for (1..way_count + 2) |number| {
        try std.testing.expect(!set.has(number << 32));
        for (0..2) |_| set.add(number << 32);
    }
    try std.testing.expect(!set.has(1 << 32));
    for (2..way_count + 2) |number| try std.testing.expect(set.has(number << 32));
}
