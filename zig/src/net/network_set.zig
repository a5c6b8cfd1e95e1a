//! A set of IP networks, searched in logarithmic time.

const std = @import("std");
const Address = @import("remote_address.zig").Address;

pub const NetworkSet = struct {
    /// Sorted and disjoint ranges of IPv4 and of IPv6 addresses.
    families: [2][]const Range = .{ &.{}, &.{} },

    /// Inclusive bounds. An address is aligned to the most significant bit.
    const Range = struct { first: u128, last: u128 };

    /// Build the set from networks that are each a prefix length byte followed by an address in
    /// network byte order. `memory` must be an arena.
    pub fn init(
        memory: std.mem.Allocator,
        networks: []const []const u8,
    ) error{ Invalid, OutOfMemory }!NetworkSet {
        const ranges = try memory.alloc(Range, networks.len);
        var ipv4_count: usize = 0;
        for (networks, 0..) |network, index| {
            if ((network.len != 5 and network.len != 17) or network[0] > (network.len - 1) * 8) {
                return error.Invalid;
            }
            const host_mask = std.math.shr(u128, std.math.maxInt(u128), network[0]);
            const first = numberOf(network[1..]) & ~host_mask;
            // IPv4 fills the array from the start, and IPv6 from the end.
            ranges[if (network.len == 5) ipv4_count else ranges.len - 1 - (index - ipv4_count)] = .{
                .first = first,
                .last = first | host_mask,
            };
            ipv4_count += @intFromBool(network.len == 5);
        }
        return .{ .families = .{ merge(ranges[0..ipv4_count]), merge(ranges[ipv4_count..]) } };
    }

    pub const Wire = []const []const u8;
    pub const fromWire = init;

    pub fn contains(self: *const NetworkSet, address: *const Address) bool {
        const ranges = self.families[@intFromBool(address.family == 6)];
        if (ranges.len == 0) return false;
        const number = numberOf(address.bytes[0..if (address.family == 6) 16 else 4]);
        return std.sort.binarySearch(Range, ranges, number, compare) != null;
    }

    fn numberOf(bytes: []const u8) u128 {
        var padded: [16]u8 = @splat(0);
        @memcpy(padded[0..bytes.len], bytes);
        return std.mem.readInt(u128, &padded, .big);
    }

    fn merge(ranges: []Range) []const Range {
        std.mem.sortUnstable(Range, ranges, {}, startsBefore);
        var count: usize = 0;
        for (ranges) |range| {
            if (count > 0 and range.first <= ranges[count - 1].last) {
                ranges[count - 1].last = @max(ranges[count - 1].last, range.last);
            } else {
                ranges[count] = range;
                count += 1;
            }
        }
        return ranges[0..count];
    }

    fn startsBefore(_: void, left: Range, right: Range) bool {
        return left.first < right.first;
    }

    fn compare(number: u128, range: Range) std.math.Order {
        if (number < range.first) return .lt;
        return if (number > range.last) .gt else .eq;
    }
};

test "nested networks and both families are found" {
    var arena = std.heap.ArenaAllocator.init(std.testing.allocator);
    defer arena.deinit();
    const set = try NetworkSet.init(arena.allocator(), &.{
        &.{ 24, 10, 1, 1, 0 },
        &.{ 33, 0x20, 1, 0xd, 0xb8, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0 },
        &.{ 8, 10, 0, 0, 0 },
        &.{ 32, 192, 0, 2, 7 },
    });
    for ([_]struct { []const u8, bool }{
        .{ "10.255.255.255", true },
        .{ "192.0.2.7", true },
        .{ "2001:db8:8000::1", true },
        .{ "11.0.0.0", false },
        .{ "192.0.2.8", false },
        .{ "2001:db8::", false },
        .{ "a00::", false },
        .{ "32.1.13.184", false },
    }) |case| {
        try std.testing.expectEqual(case[1], set.contains(&Address.parse(case[0]).?));
    }
    try std.testing.expectError(
        error.Invalid,
        NetworkSet.init(arena.allocator(), &.{&.{ 33, 127, 0, 0, 1 }}),
    );
    try std.testing.expectError(error.Invalid, NetworkSet.init(arena.allocator(), &.{"127.0.0.1"}));
}
