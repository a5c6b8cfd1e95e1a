//! When each URL was last changed by an unsafe request, in constant memory. See
//! fetch/peers/writes.zig.
//!
//! This is a count-min sketch whose cells hold times. It never forgets a write, but after
//! collisions it reports one that is too recent or did not happen. That costs an origin request.
//!
//! The rows hash different parts of the URL, which confines a flood of writes. Distinct queries do
//! not affect other paths, distinct paths do not affect other top-level directories, and one host
//! reaches only 1/64 of the row for directories.

const std = @import("std");
const key_hash = @import("../slab/key_hash.zig");
const Cell = std.atomic.Value(u32);

const column_count = 1 << 16;
const columns_per_host = 1 << 10;
const row_count = 4;

pub const Write = struct {
    /// Monotonic time, or 0 if there was no write.
    time_s: u32 = 0,
    /// Hash of the URL and the ETag that it had afterward, or 0 if that is unknown.
    etag_hash: u32 = 0,
};

/// A URL's column in each row.
pub const Columns = [row_count]u16;

/// `url` has no scheme. The secret keeps clients from choosing URLs that collide.
pub fn columnsOf(url: []const u8, secret: *const [16]u8) Columns {
    const path = std.mem.sliceTo(url, '?');
    const host = std.mem.sliceTo(path, '/');
    const directory_end = std.mem.indexOfScalarPos(u8, path, host.len + 1, '/') orelse path.len;
    const directory = path[0..directory_end];
    const hash = key_hash.low(url, secret);
    const directory_hash = key_hash.low(directory, secret);
    return .{
        @truncate(hash >> 16),
        @truncate(hash >> 32),
        @truncate(key_hash.low(path, secret)),
        @truncate(key_hash.low(host, secret) +% (directory_hash >> 48) % columns_per_host),
    };
}

/// Thread-safe.
pub const WriteHistory = struct {
    rows: [row_count][column_count]Cell = @splat(@splat(.init(0))),
    /// The `etag_hash` of the last write to each column of the first row.
    etag_hashes: [column_count]Cell = @splat(.init(0)),

    /// Record a write whose request was sent at `started_s`.
    pub fn record(self: *WriteHistory, columns: Columns, write: Write, started_s: u32) void {
        const previous = self.etag_hashes[columns[0]].swap(write.etag_hash, .seq_cst);
        var previous_s: u32 = std.math.maxInt(u32);
        for (&self.rows, columns) |*row, column| {
            previous_s = @min(previous_s, row[column].fetchMax(write.time_s, .seq_cst));
        }
        // The origin may have executed overlapping writes in either order.
        if (previous_s >= started_s and previous != write.etag_hash) {
            self.etag_hashes[columns[0]].store(0, .seq_cst);
        }
    }

    pub fn find(self: *const WriteHistory, columns: Columns) Write {
        var time_s: u32 = std.math.maxInt(u32);
        for (&self.rows, columns) |*row, column| {
            time_s = @min(time_s, row[column].load(.seq_cst));
            if (time_s == 0) return .{};
        }
        return .{ .time_s = time_s, .etag_hash = self.etag_hashes[columns[0]].load(.seq_cst) };
    }
};

test "write history: a flood hides no write, and spares other paths, directories and hosts" {
    const secret: [16]u8 = @splat(7);
    const history = try std.testing.allocator.create(WriteHistory);
    defer std.testing.allocator.destroy(history);
    inline for (.{
        .{ "a/x/form?{d}", "a/x/{d}" },
        .{ "a/api/{d}", "a/static/{d}" },
        .{ "a/{d}", "b/{d}" },
    }) |formats| {
        var buffer: [32]u8 = undefined;
        history.* = .{};
        history.record(columnsOf("c/page", &secret), .{ .time_s = 1 }, 1);
        for (0..2 * column_count) |number| {
            history.record(
                columnsOf(try std.fmt.bufPrint(&buffer, formats[0], .{number}), &secret),
                .{ .time_s = 2 },
                2,
            );
        }
        try std.testing.expectEqual(1, history.find(columnsOf("c/page", &secret)).time_s);
        for (0..100) |number| {
            const url = try std.fmt.bufPrint(&buffer, formats[1], .{number});
            try std.testing.expectEqual(
                0,
                history.find(columnsOf(url, &secret)).time_s,
            );
        }
    }
}

test "write history: overlapping writes with different ETags leave none" {
    var history = WriteHistory{};
    history.record(@splat(0), .{ .time_s = 2, .etag_hash = 7 }, 2);
    history.record(@splat(0), .{ .time_s = 3, .etag_hash = 8 }, 1);
    try std.testing.expectEqual(Write{ .time_s = 3 }, history.find(@splat(0)));
    history.record(@splat(0), .{ .time_s = 4, .etag_hash = 8 }, 4);
    try std.testing.expectEqual(8, history.find(@splat(0)).etag_hash);
}
