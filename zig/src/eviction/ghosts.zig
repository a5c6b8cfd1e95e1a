//! The request histories of keys that are not cached: evicted, expired, purged or not admitted.
//!
//! The table is set-associative, with one cache line per set. A new entry replaces the one in its
//! set that was requested longest ago. Keys with the same set and tag are treated as one, which can
//! only cause a poor eviction decision. The table doubles in place while it is over 1/4 full.

const std = @import("std");
const anonymous_mappings = @import("../anonymous_mappings.zig");
const History = @import("usage.zig").History;

/// Cache memory per entry, within the limits below. An entry has 16 bytes.
const memory_bytes_per_entry = 1024;
const entries_min = 1 << 14;
const entries_max = 1 << 22;
const ways = 4;
const sets_min = entries_min / ways;

pub const Ghost = struct {
    history: History = .{},
    /// Whether the request that will store the object is already part of the history.
    is_counted: bool = false,
    /// Whether the policy has evicted or rejected the object.
    is_declined: bool = false,
};

/// An entry with frequency 0 is empty.
const Entry = packed struct(u128) {
    tag: u30,
    is_counted: bool,
    is_declined: bool,
    frequency: u16,
    /// The high half of an f32.
    gap: u16,
    first_tick: u32,
    last_tick: u32,
};

pub const Ghosts = struct {
    sets: anonymous_mappings.Table([ways]Entry),
    /// The table uses this many blocks of `sets_min` sets. The low bits of a tag select the block.
    block_count: u32 = 1,
    entry_count: u32 = 0,

    pub fn init(
        failpoint: *anonymous_mappings.Failpoint,
        memory_bytes: u64,
    ) anonymous_mappings.Error!Ghosts {
        const count =
            std.math.clamp(memory_bytes / memory_bytes_per_entry, entries_min, entries_max);
        const set_count = std.math.ceilPowerOfTwoAssert(u64, count / ways);
        return .{ .sets = try .initSparse(failpoint, set_count) };
    }

    pub fn deinit(self: *Ghosts) void {
        self.sets.deinit();
    }

    fn setOf(self: *const Ghosts, hash: u64) *[ways]Entry {
        const mixed = hash *% 0x9e37_79b9_7f4a_7c15;
        const block = tagOf(hash) & (self.block_count - 1);
        return &self.sets.items[block * sets_min + ((mixed >> 32) * sets_min >> 32)];
    }

    fn growIfCrowded(self: *Ghosts) void {
        const count = self.block_count * sets_min;
        if (self.entry_count <= count or count == self.sets.items.len) return;
        for (self.sets.items[0..count], self.sets.items[count..][0..count]) |*old, *new| {
            for (old, new) |*from, *to| {
                if (from.tag & self.block_count != 0) std.mem.swap(Entry, from, to);
            }
        }
        self.block_count *= 2;
    }

    fn find(self: *const Ghosts, hash: u64) ?*Entry {
        for (self.setOf(hash)) |*entry| {
            if (entry.frequency != 0 and entry.tag == tagOf(hash)) return entry;
        }
        return null;
    }

    /// Remove and return the entry of a key.
    pub fn take(self: *Ghosts, hash: u64) ?Ghost {
        const entry = self.find(hash) orelse return null;
        defer entry.frequency = 0;
        self.entry_count -= 1;
        const gap: f32 = @bitCast(@as(u32, entry.gap) << 16);
        return .{ .is_counted = entry.is_counted, .is_declined = entry.is_declined, .history = .{
            .frequency = entry.frequency,
            .first_tick = entry.first_tick,
            .last_tick = entry.last_tick,
            .gap_ticks = std.math.lossyCast(u32, gap),
        } };
    }

    pub fn markDeclined(self: *Ghosts, hash: u64) void {
        if (self.find(hash)) |entry| entry.is_declined = true;
    }

    pub fn put(self: *Ghosts, hash: u64, ghost: Ghost, now_tick: u32) void {
        self.growIfCrowded();
        const entry = self.find(hash) orelse findOldest(self.setOf(hash), now_tick);
        self.entry_count += @intFromBool(entry.frequency == 0);
        const gap: f32 = @floatFromInt(ghost.history.gap_ticks);
        entry.* = .{
            .tag = tagOf(hash),
            .is_counted = ghost.is_counted,
            .is_declined = ghost.is_declined,
            .frequency = ghost.history.frequency,
            .gap = @intCast(@as(u32, @bitCast(gap)) >> 16),
            .first_tick = ghost.history.first_tick,
            .last_tick = ghost.history.last_tick,
        };
    }
};

fn tagOf(hash: u64) u30 {
    return @truncate(hash ^ hash >> 32);
}

fn findOldest(set: *[ways]Entry, now_tick: u32) *Entry {
    var oldest = &set[0];
    for (set) |*entry| {
        if (entry.frequency == 0) return entry;
        if (now_tick -% entry.last_tick > now_tick -% oldest.last_tick) oldest = entry;
    }
    return oldest;
}
