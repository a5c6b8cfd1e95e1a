//! What Python has learned about individual URLs, published so that a fetch need not wait for it.
//!
//! neuro/engine/learned_values.py sets and removes the entries. Fetches work without them.

const std = @import("std");
const sys = @import("../sys.zig");
const Atomic = std.atomic.Value;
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
    /// The expired objects that must not be served until a revalidation has confirmed them.
    withheld: HandleSet = .{},
    /// The speculation rules of pages (fetch/drivers/speculation_rules.zig).
    rule_files: PageFiles = .{},
    /// The images that the headers of pages name (proxy/prediction/image_preloads.zig).
    image_lists: PageFiles = .{},
    /// Hashes of the requests with which browsers will follow the redirects of image preloads.
    redirected_preloads: HandleSet = .{},
    prefetch_budgets: PrefetchBudgets = .{},
    /// Origin fetches for the cache that clients have caused. They refill the prefetch budget.
    demand_fetches: std.atomic.Value(u64) align(64) = .init(0),

    pub fn deinit(self: *LearnedValues) void {
        self.rule_files.reset(0);
        self.image_lists.reset(0);
        for ([_]*Table{ &self.hit_counts, &self.acme_targets }) |table| {
            for (table.entries.values()) |value| allocator.free(value);
            table.entries.deinit(allocator);
        }
    }
};

/// A lock-free, set-associative set of slab handles or other numbers above 0. In a full bucket, a
/// new member replaces another. Each member that is lost can cause a stale response, or
/// let one preload count as a normal request.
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

    pub fn contains(self: *const HandleSet, handle: u64) bool {
        for (&self.buckets[handle % self.buckets.len]) |*slot| {
            if (slot.load(.monotonic) == handle) return true;
        }
        return false;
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

/// How long and how often a file may be served.
pub const Validity = struct {
    until_ms: u64,
    use_count: u64,

    pub const unlimited = Validity{
        .until_ms = std.math.maxInt(u64),
        .use_count = std.math.maxInt(u64),
    };

    fn hasEnded(self: Validity, now_ms: u64) bool {
        return now_ms >= self.until_ms or self.use_count == 0;
    }
};

/// A cache of what Python has computed for each page. A new file replaces the one in its slot,
/// which is then computed again.
///
/// Most pages of a large site are viewed rarely, so their files would stay long after they could
/// be used, and the table would grow for hours. Each call of `put` or `set` therefore also
/// removes the obsolete files in the next few slots.
pub const PageFiles = struct {
    const slot_count = 16384;
    const bytes_max = 8 << 20;
    /// An obsolete file is removed within 512 calls.
    const checked_slots_per_call = 32;

    comptime {
        std.debug.assert(slot_count % checked_slots_per_call == 0);
    }

    const Entry = struct { key: u64, validity: Validity, content: []const u8 };

    mutex: Mutex = .{},
    slots: [slot_count]?*Entry = @splat(null),
    bytes: usize = 0,
    /// The slot that is emptied next if the files need too much memory.
    evicted_next: usize = 0,
    /// The first slot that is checked next for an obsolete file.
    checked_next: usize = 0,
    /// Python increases it to discard all files, including those that are on their way.
    version: u64 = 0,

    /// Discard all files, and accept only those of `version` from now on.
    pub fn reset(self: *PageFiles, version: u64) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        self.version = version;
        for (&self.slots) |*slot| self.clear(slot);
    }

    /// Store a copy of a file, unless its version is outdated or memory is short. Other files are
    /// obsolete if their validity has ended by `now_ms`.
    pub fn put(
        self: *PageFiles,
        key: u64,
        version: u64,
        validity: Validity,
        content: []const u8,
        now_ms: u64,
    ) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        for (self.takeSlotsToCheck()) |*slot| {
            const entry = slot.* orelse continue;
            if (entry.validity.hasEnded(now_ms)) self.clear(slot);
        }
        if (version == self.version) self.insert(key, validity, content);
    }

    /// Store a copy of a file that stays valid until it is replaced. Empty content removes it.
    ///
    /// `key` is the hash of a page's cache key. Other files are obsolete if their pages are no
    /// longer in `slab`. The caller must be in an epoch of that slab.
    pub fn set(self: *PageFiles, key: u64, content: []const u8, slab: anytype) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        for (self.takeSlotsToCheck()) |*slot| {
            const entry = slot.* orelse continue;
            if (!slab.containsHash(entry.key)) self.clear(slot);
        }
        if (content.len > 0) return self.insert(key, .unlimited, content);
        const slot = &self.slots[key % slot_count];
        if (slot.* != null and slot.*.?.key == key) self.clear(slot);
    }

    fn insert(self: *PageFiles, key: u64, validity: Validity, content: []const u8) void {
        if (content.len > bytes_max) return;
        const slot = &self.slots[key % slot_count];
        self.clear(slot);
        while (self.bytes + content.len > bytes_max) {
            self.clear(&self.slots[self.evicted_next]);
            self.evicted_next = (self.evicted_next + 1) % slot_count;
        }
        const copy = allocator.dupe(u8, content) catch return;
        const entry = allocator.create(Entry) catch return allocator.free(copy);
        entry.* = .{ .key = key, .validity = validity, .content = copy };
        slot.* = entry;
        self.bytes += copy.len;
    }

    /// Count one use of a file and return a copy, or null if there is no valid one.
    pub fn use(
        self: *PageFiles,
        key: u64,
        now_ms: u64,
        memory: std.mem.Allocator,
    ) error{OutOfMemory}!?[]const u8 {
        self.mutex.lock();
        defer self.mutex.unlock();
        const entry = self.slots[key % slot_count] orelse return null;
        if (entry.key != key or entry.validity.hasEnded(now_ms)) return null;
        entry.validity.use_count -= 1;
        return try memory.dupe(u8, entry.content);
    }

    fn takeSlotsToCheck(self: *PageFiles) []?*Entry {
        const first = self.checked_next;
        self.checked_next = (first + checked_slots_per_call) % slot_count;
        return self.slots[first..][0..checked_slots_per_call];
    }

    fn clear(self: *PageFiles, slot: *?*Entry) void {
        const entry = slot.* orelse return;
        self.bytes -= entry.content.len;
        allocator.free(entry.content);
        allocator.destroy(entry);
        slot.* = null;
    }
};

/// The visitors' token buckets for unused pages and images. Each is stored as the Unix time at
/// which it is full again. A visitor whose slot another one takes has a full budget.
pub const PrefetchBudgets = struct {
    pub const budget_bytes = 1 << 20;
    pub const refill_s = 600;
    const slot_count = 32768;

    const Bucket = packed struct(u64) { tag: u32, full_at_s: u32 };

    slots: [slot_count]Atomic(u64) = @splat(.init(0)),

    pub fn set(self: *PrefetchBudgets, visitor: u64, full_at_s: u32) void {
        const bucket = Bucket{ .tag = @truncate(visitor), .full_at_s = full_at_s };
        self.slotOf(visitor).store(@bitCast(bucket), .monotonic);
    }

    /// Return the bytes that a visitor may still prefetch.
    pub fn findLeftBytes(self: *PrefetchBudgets, visitor: u64, now_s: u64) u64 {
        const bucket: Bucket = @bitCast(self.slotOf(visitor).load(.monotonic));
        if (bucket.tag != @as(u32, @truncate(visitor))) return budget_bytes;
        const spent_bytes = (@as(u64, bucket.full_at_s) -| now_s) * budget_bytes / refill_s;
        return budget_bytes -| spent_bytes;
    }

    fn slotOf(self: *PrefetchBudgets, visitor: u64) *Atomic(u64) {
        return &self.slots[std.hash.int(visitor) % slot_count];
    }
};

test "handles with the same bucket do not replace each other" {
    var set = HandleSet{};
    const step = set.buckets.len * HandleSet.ways;
    for (0..2 * HandleSet.ways) |index| set.add(1 + index % HandleSet.ways * step);
    for (0..HandleSet.ways) |index| try std.testing.expect(set.remove(1 + index * step));
    try std.testing.expect(!set.remove(1));
}

test "a file ends with its time, its uses or its version" {
    const files = try std.testing.allocator.create(PageFiles);
    defer std.testing.allocator.destroy(files);
    files.* = .{};
    defer files.reset(0);
    var arena = std.heap.ArenaAllocator.init(std.testing.allocator);
    defer arena.deinit();
    const memory = arena.allocator();
    const validity = Validity{ .until_ms = 10, .use_count = 1 };
    files.put(7, 0, validity, "rules", 0);
    try std.testing.expect(try files.use(7, 10, memory) == null);
    try std.testing.expect(try files.use(7 + PageFiles.slot_count, 9, memory) == null);
    try std.testing.expectEqualStrings("rules", (try files.use(7, 9, memory)).?);
    try std.testing.expect(try files.use(7, 9, memory) == null);
    files.reset(1);
    files.put(7, 0, validity, "late", 0);
    try std.testing.expect(try files.use(7, 9, memory) == null);
}

test "the files stay within their memory" {
    const files = try std.testing.allocator.create(PageFiles);
    defer std.testing.allocator.destroy(files);
    files.* = .{};
    defer files.reset(0);
    const content: [64 << 10]u8 = @splat(0);
    for (0..200) |key| files.put(key, 0, .{ .until_ms = 1, .use_count = 1 }, &content, 0);
    try std.testing.expectEqual(PageFiles.bytes_max, files.bytes);
}

test "expired files do not accumulate while new pages are viewed" {
    const files = try std.testing.allocator.create(PageFiles);
    defer std.testing.allocator.destroy(files);
    files.* = .{};
    defer files.reset(0);
    const lifetime_ms = 100;
    const calls_per_pass = PageFiles.slot_count / PageFiles.checked_slots_per_call;
    // One page is viewed each millisecond, and its file has one byte.
    for (0..PageFiles.slot_count) |now_ms| {
        files.put(now_ms, 0, .{ .until_ms = now_ms + lifetime_ms, .use_count = 1 }, "x", now_ms);
        try std.testing.expect(files.bytes >= @min(now_ms, lifetime_ms));
        try std.testing.expect(files.bytes <= lifetime_ms + calls_per_pass);
    }
}

test "a file without an expiry time is removed only after its page has been evicted" {
    const files = try std.testing.allocator.create(PageFiles);
    defer std.testing.allocator.destroy(files);
    files.* = .{};
    defer files.reset(0);
    const SlabWithEvenPages = struct {
        fn containsHash(_: @This(), hash: u64) bool {
            return hash % 2 == 0;
        }
    };
    for (0..PageFiles.slot_count) |key| files.set(key, "x", SlabWithEvenPages{});
    for (0..PageFiles.slot_count / PageFiles.checked_slots_per_call) |_| {
        files.set(0, "x", SlabWithEvenPages{});
    }
    for (files.slots, 0..) |slot, key| try std.testing.expectEqual(key % 2 == 0, slot != null);
}

test "a budget refills, and belongs to one visitor" {
    const budgets = try std.testing.allocator.create(PrefetchBudgets);
    defer std.testing.allocator.destroy(budgets);
    budgets.* = .{};
    const full = PrefetchBudgets.budget_bytes;
    budgets.set(5, 1000 + PrefetchBudgets.refill_s);
    try std.testing.expectEqual(0, budgets.findLeftBytes(5, 1000));
    try std.testing.expectEqual(full / 2, budgets.findLeftBytes(5, 1300));
    try std.testing.expectEqual(full, budgets.findLeftBytes(6, 1000));
}
