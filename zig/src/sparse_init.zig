//! Initializes a large struct in zeroed memory, without writing to its empty tables.
//!
//! A plain assignment writes every byte, which takes time and makes unused pages resident.

const std = @import("std");

/// Like `to.* = value`, for a destination that contains only zeros. Each array of a page or more
/// must repeat one element, as from `@splat`, because only its first element is examined.
pub fn assign(comptime T: type, to: *T, comptime value: T) void {
    if (@sizeOf(T) < std.heap.page_size_min) {
        to.* = value;
    } else if (@typeInfo(T) == .@"struct") {
        const info = @typeInfo(T).@"struct";
        inline for (info.field_names, info.field_types) |name, Field| {
            assign(Field, &@field(to, name), @field(value, name));
        }
    } else if (!comptime isZero(value)) {
        to.* = value;
    }
}

fn isZero(comptime value: anytype) bool {
    const T = @TypeOf(value);
    if (@typeInfo(T) == .array) return isZero(value[0]);
    return std.meta.eql(value, std.mem.zeroes(T));
}

test "sparse init: everything is written except large tables of zeros" {
    const Tables = struct {
        limit: u32 = 7,
        inner: struct { empty: [2][1 << 16]u8 = @splat(@splat(0)), count: u8 = 0 } = .{},
        filled: [1 << 16]u8 = @splat(1),
    };
    var tables: Tables = undefined;
    @memset(std.mem.asBytes(&tables), 9);
    assign(Tables, &tables, .{});
    try std.testing.expectEqual(7, tables.limit);
    try std.testing.expectEqual(0, tables.inner.count);
    try std.testing.expect(std.mem.allEqual(u8, &tables.filled, 1));
    try std.testing.expect(std.mem.allEqual(u8, std.mem.asBytes(&tables.inner.empty), 9));
}
