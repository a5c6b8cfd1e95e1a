//! Remembers which URLs have a response that a site rule shares; see fetch/drivers/reducing.zig.
//!
//! The table is direct-mapped, and all threads use it without locks. An entry that is lost or
//! outdated costs one origin request.

const std = @import("std");
const Atomic = std.atomic.Value;

/// 1 MiB, of which only the used pages become resident.
const slot_count = 1 << 18;
/// After this many new URLs in a row, the next one in their directory is expected to be shared too.
const directory_run_min = 3;

/// What the latest response for a URL has shown.
pub const Kind = enum(u2) {
    unknown,
    not_shared,
    shared,
    /// Shared, with a client header in Vary.
    shared_in_variants,
};

/// `value` is a `Kind` for a URL, and the length of the current run for a directory.
const Entry = packed struct(u32) { value: u2 = 0, tag: u30 = 0 };

/// Hashes of a URL and of its directory.
pub const Key = struct { url: u64, directory: ?u64 };

pub const SharedUrls = struct {
    slots: [slot_count]Atomic(Entry) = @splat(.init(.{})),

    pub fn find(self: *const SharedUrls, key: Key) Kind {
        return @fromBackingInt(self.read(key.url));
    }

    /// Whether the latest URLs in the directory were all shared.
    pub fn isDirectoryShared(self: *const SharedUrls, key: Key) bool {
        return self.read(key.directory orelse return false) == directory_run_min;
    }

    /// Record a URL's kind. Only a change affects its directory, so that a URL counts once.
    pub fn record(self: *SharedUrls, key: Key, kind: Kind) void {
        if (self.find(key) == kind) return;
        self.write(key.url, @backingInt(kind));
        const directory = key.directory orelse return;
        self.write(directory, if (kind == .shared) self.read(directory) +| 1 else 0);
    }

    fn read(self: *const SharedUrls, hash: u64) u2 {
        const entry = self.slots[hash % slot_count].load(.monotonic);
        return if (entry.tag == tagOf(hash)) entry.value else 0;
    }

    fn write(self: *SharedUrls, hash: u64, value: u2) void {
        self.slots[hash % slot_count].store(.{ .value = value, .tag = tagOf(hash) }, .monotonic);
    }

    fn tagOf(hash: u64) u30 {
        return @truncate(hash >> 32);
    }
};

const testing = std.testing;

test "shared URLs: a directory is shared after a run of different URLs, until one is not" {
    const table = try testing.allocator.create(SharedUrls);
    defer testing.allocator.destroy(table);
    @memset(&table.slots, .init(.{}));
    const new = Key{ .url = 100, .directory = 9 };
    for (1..directory_run_min + 1) |url| {
        try testing.expect(!table.isDirectoryShared(new));
        for (0..directory_run_min) |_| table.record(.{ .url = url, .directory = 9 }, .shared);
    }
    try testing.expect(table.isDirectoryShared(new));
    try testing.expectEqual(.unknown, table.find(new));
    try testing.expectEqual(.unknown, table.find(.{ .url = 1 + (1 << 32), .directory = null }));
    table.record(new, .not_shared);
    try testing.expect(!table.isDirectoryShared(new));
    try testing.expectEqual(.shared, table.find(.{ .url = 1, .directory = null }));
}
