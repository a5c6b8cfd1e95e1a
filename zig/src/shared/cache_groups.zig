//! In-memory index from cache groups (RFC 9875) to the primary keys of their responses.
//!
//! It may list keys that are no longer cached, which costs one unnecessary delete each. When it is
//! full, it drops entries, as RFC 9875 section 2.2.1 allows; those responses stay cached until they
//! expire.

const std = @import("std");
const sys = @import("../sys.zig");
const Mutex = @import("../threads.zig").Mutex;

const allocator = sys.allocator;

/// Approximate memory use of a table entry.
const overhead_bytes = 128;

pub const Group = struct {
    /// Keys by their hash.
    keys: std.AutoArrayHashMapUnmanaged(u64, []const u8) = .empty,
    bytes: usize = 0,

    pub fn deinit(self: *Group) void {
        for (self.keys.values()) |key| allocator.free(key);
        self.keys.deinit(allocator);
    }
};

/// Thread-safe. Groups and keys are identified by a keyed hash, which also picks the entries to
/// drop.
pub const CacheGroups = struct {
    bytes_max: usize = 64 << 20,
    /// Keeps a flood of URLs in one group from displacing the other groups.
    group_bytes_max: usize = 16 << 20,
    mutex: Mutex = .{},
    /// Held from `take` until the keys are deleted, so that a second invalidation cannot finish
    /// first.
    invalidating: Mutex = .{},
    groups: std.AutoArrayHashMapUnmanaged(u64, Group) = .empty,
    bytes: usize = 0,

    pub fn deinit(self: *CacheGroups) void {
        for (self.groups.values()) |*group| group.deinit();
        self.groups.deinit(allocator);
    }

    pub fn add(
        self: *CacheGroups,
        group_hash: u64,
        key_hash: u64,
        key: []const u8,
    ) error{OutOfMemory}!void {
        self.mutex.lock();
        defer self.mutex.unlock();
        while (self.bytes >= self.bytes_max) {
            const index = (group_hash ^ key_hash) % self.groups.count();
            const victim = &self.groups.values()[index];
            if (victim.bytes > 0) self.dropKey(victim, key_hash);
            if (victim.bytes > 0) continue;
            victim.deinit();
            self.groups.swapRemoveAt(index);
        }
        const group = (try self.groups.getOrPutValue(allocator, group_hash, .{})).value_ptr;
        if (group.keys.contains(key_hash)) return;
        while (group.bytes >= self.group_bytes_max) self.dropKey(group, key_hash);
        try group.keys.ensureUnusedCapacity(allocator, 1);
        group.keys.putAssumeCapacity(key_hash, try allocator.dupe(u8, key));
        group.bytes += key.len + overhead_bytes;
        self.bytes += key.len + overhead_bytes;
    }

    /// Remove a group from the index. The caller must free it.
    pub fn take(self: *CacheGroups, group_hash: u64) ?Group {
        self.mutex.lock();
        defer self.mutex.unlock();
        const group = (self.groups.fetchSwapRemove(group_hash) orelse return null).value;
        self.bytes -= group.bytes;
        return group;
    }

    fn dropKey(self: *CacheGroups, group: *Group, random: u64) void {
        const index = random % group.keys.count();
        const key = group.keys.values()[index];
        group.keys.swapRemoveAt(index);
        group.bytes -= key.len + overhead_bytes;
        self.bytes -= key.len + overhead_bytes;
        allocator.free(key);
    }
};

test "cache groups: each group and the whole index are bounded" {
    const entry_bytes = overhead_bytes + 1;
    var index = CacheGroups{ .bytes_max = 8 * entry_bytes, .group_bytes_max = 3 * entry_bytes };
    defer index.deinit();
    for (0..2) |_| try index.add(1, 7, "a");
    for (0..100) |key_hash| try index.add(2, key_hash, "b");
    for ([_]u64{ 1, 2 }, [_]usize{ 1, 3 }) |group_hash, count| {
        var group = index.take(group_hash).?;
        defer group.deinit();
        try std.testing.expectEqual(count, group.keys.count());
        try std.testing.expect(index.take(group_hash) == null);
    }
    for (0..100) |group_hash| try index.add(group_hash, 7, "c");
    try std.testing.expectEqual(8, index.groups.count());
    try std.testing.expectEqual(index.bytes_max, index.bytes);
}
