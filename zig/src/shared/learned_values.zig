//! What Python has learned about individual URLs, published so that a fetch need not wait for it.
//!
//! neuro/engine/learned_values.py sets and removes the entries. Fetches work without them.

const std = @import("std");
const sys = @import("../sys.zig");
const rule_files = @import("rule_files.zig");
const Hash = @import("../arena/object_layout.zig").Hash;
const Mutex = @import("../threads.zig").Mutex;

const allocator = sys.allocator;

/// A table that has reached this size ignores new entries.
const table_bytes_max = 8 << 20;
const entry_overhead_bytes = 64;

pub const LearnedValues = struct {
    /// The hits during an object's last freshness lifetime, by its key
    /// (fetch/learning/adaptive_ttl.zig).
    hit_counts: Table = .{},
    /// The request targets of pending ACME HTTP-01 challenges, from neuro/edge/engine_fetches.py.
    acme_targets: Table = .{},
    /// The expired objects that Python may have charged to a staleness budget.
    stale_queries: HandleSet = .{},
    rule_files: rule_files.RuleFiles = .{},
    prefetch_budgets: rule_files.PrefetchBudgets = .{},
    /// Origin fetches for the cache that clients have caused. They refill the prefetch budget.
    demand_fetches: std.atomic.Value(u64) align(64) = .init(0),

    pub fn deinit(self: *LearnedValues) void {
        self.rule_files.reset(0);
        for ([_]*Table{ &self.hit_counts, &self.acme_targets }) |table| {
            for (table.entries.values()) |value| allocator.free(value);
            table.entries.deinit(allocator);
        }
    }
};

/// A lock-free, set-associative set of slab handles. In a full bucket, a new member replaces
/// another. Each member that is lost can cost a staleness budget a token.
const HandleSet = struct {
    const ways = 8;

    buckets: [1021][ways]std.atomic.Value(u64) = @splat(@splat(.init(0))),

    pub fn add(self: *HandleSet, handle: u64) void {
        const bucket = &self.buckets[handle % self.buckets.len];
        for (bucket) |*slot| if (slot.load(.monotonic) == handle) return;
        for (bucket) |*slot| {
            if (slot.cmpxchgStrong(0, handle, .monotonic, .monotonic) == null) return;
        }
        bucket[handle / self.buckets.len % ways].store(handle, .monotonic);
    }

    /// Remove a handle, and return whether it was a member.
    pub fn remove(self: *HandleSet, handle: u64) bool {
        for (&self.buckets[handle % self.buckets.len]) |*slot| {
            if (slot.load(.monotonic) != handle) continue;
            if (slot.cmpxchgStrong(handle, 0, .monotonic, .monotonic) == null) return true;
        }
        return false;
    }
};

const Table = struct {
    mutex: Mutex = .{},
    entries: std.AutoArrayHashMapUnmanaged(Hash, []const u8) = .empty,
    bytes: usize = 0,

    /// Replace the value of a key. An empty value removes the entry.
    pub fn set(self: *Table, key: Hash, value: []const u8) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        if (self.entries.fetchSwapRemove(key)) |old| {
            self.bytes -= old.value.len + entry_overhead_bytes;
            allocator.free(old.value);
        }
        if (value.len == 0 or self.bytes + value.len > table_bytes_max) return;
        const copy = allocator.dupe(u8, value) catch return;
        self.entries.put(allocator, key, copy) catch return allocator.free(copy);
        self.bytes += value.len + entry_overhead_bytes;
    }

    pub fn contains(self: *Table, key: Hash) bool {
        self.mutex.lock();
        defer self.mutex.unlock();
        return self.entries.contains(key);
    }

    /// Return a copy of the value of a key, which is empty if there is none.
    pub fn get(self: *Table, key: Hash, memory: std.mem.Allocator) error{OutOfMemory}![]const u8 {
        self.mutex.lock();
        defer self.mutex.unlock();
        return memory.dupe(u8, self.entries.get(key) orelse "");
    }
};

test "handles with the same bucket do not replace each other" {
    var set = HandleSet{};
    const step = set.buckets.len * HandleSet.ways;
    for (0..2 * HandleSet.ways) |index| set.add(1 + index % HandleSet.ways * step);
    for (0..HandleSet.ways) |index| try std.testing.expect(set.remove(1 + index * step));
    try std.testing.expect(!set.remove(1));
}
