//! The request histories of keys that are not cached: evicted, expired, purged or not admitted.
//!
//! The table is set-associative, with one cache line per set. A new entry replaces the one in its
//! set that was requested longest ago. Keys with the same set and tag are treated as one, which can
//! only cause a poor eviction decision.

const std = @import("std");
const anonymous_mappings = @import("../anonymous_mappings.zig");
const History = @import("usage.zig").History;

/// Cache memory per entry, within the limits below. An entry has 16 bytes.
const memory_bytes_per_entry = 1024;
const entries_min = 1 << 14;
const entries_max = 1 << 22;
const ways = 4;

pub const Ghost = struct {
    history: History = .{},
    /// Whether the request that will store the object is already part of the history.
    is_counted: bool = false,
};

/// An entry with frequency 0 is empty.
const Entry = packed struct(u128) {
    tag: u31,
    is_counted: bool,
    frequency: u16,
    /// The high half of an f32.
    gap: u16,
    first_tick: u32,
    last_tick: u32,
};

pub const Ghosts = struct {
    sets: anonymous_mappings.Table([ways]Entry),

    pub fn init(
        failpoint: *anonymous_mappings.Failpoint,
        memory_bytes: u64,
    ) anonymous_mappings.Error!Ghosts {
        const count =
            std.math.clamp(memory_bytes / memory_bytes_per_entry, entries_min, entries_max);
        return .{ .sets = try .initSparse(failpoint, count / ways) };
    }

    pub fn deinit(self: *Ghosts) void {
        self.sets.deinit();
    }

    fn setOf(self: *const Ghosts, hash: u64) *[ways]Entry {
        const mixed = hash *% 0x9e37_79b9_7f4a_7c15;
        return &self.sets.items[(mixed >> 32) * self.sets.items.len >> 32];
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
        const gap: f32 = @bitCast(@as(u32, entry.gap) << 16);
        return .{ .is_counted = entry.is_counted, .history = .{
            .frequency = entry.frequency,
            .first_tick = entry.first_tick,
            .last_tick = entry.last_tick,
            .gap_ticks = std.math.lossyCast(u32, gap),
        } };
    }

    pub fn put(self: *Ghosts, hash: u64, ghost: Ghost, now_tick: u32) void {
        const entry = self.find(hash) orelse findOldest(self.setOf(hash), now_tick);
        const gap: f32 = @floatFromInt(ghost.history.gap_ticks);
        entry.* = .{
            .tag = tagOf(hash),
            .is_counted = ghost.is_counted,
            .frequency = ghost.history.frequency,
            .gap = @intCast(@as(u32, @bitCast(gap)) >> 16),
            .first_tick = ghost.history.first_tick,
            .last_tick = ghost.history.last_tick,
        };
    }
};

fn tagOf(hash: u64) u31 {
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
