//! Concurrent cuckoo hash table from key hash to object reference.
//!
//! The table has a power-of-two number of 64-byte buckets and doubles as it fills. It stores no
//! keys, so the caller compares the hash and key of each candidate object.
//!
//! An entry is one word: a tag (the upper 32 bits of the hash) and a 32-bit reference; 0 is empty.
//! Both buckets of a key derive from the tag, so entries move without reading their objects. A key
//! goes into its first bucket if possible, so most lookups read one cache line, and otherwise into
//! its second. If both are full, one occupant moves to its alternate bucket. If none can, `insert`
//! returns an occupant to evict, so insertion never fails.
//!
//! Readers take no lock and only load; writers hold the slab lock. To move an entry, the writer
//! stores it at the new position, changes `state`, and then clears the old position. A reader that
//! finds nothing retries if `state` changed, so a move never causes a false miss. Entries use
//! seq_cst, as the proof in epoch.zig requires (on x86-64 such loads are plain moves).
//!
//! The table grows at 13/16 occupancy, which costs 9.8 to 19.7 bytes per object. During growth,
//! readers search both tables and each insertion migrates two buckets. The old table is unmapped
//! two epochs after it empties.

const std = @import("std");
const assert = std.debug.assert;
const Atomic = std.atomic.Value;
const anonymous_mappings = @import("../anonymous_mappings.zig");

pub const entries_per_bucket = 8;
/// The initial table is sized for an arena full of 16 KiB objects, up to 512 KiB.
const bucket_count_first_max = 8192;
const arena_bytes_per_entry_first = 16 * 1024;
/// The largest table is three quarters full if the arena holds only 256-byte slots.
const arena_bytes_per_entry_last = 192;
const bucket_count_min = 64;
/// References cannot address more heads than this (arena/head_pages.zig).
const head_bytes_max: u64 = 256 << 30;
/// Maximum load factor, in sixteenths. At 14, about one insertion in 30,000 forces an eviction, and
/// a third of the keys are in their second bucket.
const full_sixteenths = 13;
const moved_per_insert = 2;
const table_count_max = 32;
const none: u64 = std.math.maxInt(u64);

pub const Word = Atomic(u64);

const Bucket = extern struct { words: [entries_per_bucket]Word align(64) };

/// An index entry and the reference that matched. The entry may have changed since.
pub const Match = struct { word: *Word, ref: u32 };

const Table = struct {
    memory: anonymous_mappings.Table(Bucket) = .{},
    mask: u32 = 0,

    inline fn first(self: *const Table, tag: u32) *Bucket {
        return &self.memory.items.ptr[tag & self.mask];
    }

    inline fn second(self: *const Table, tag: u32) *Bucket {
        const mixed = tag *% 0x9e37_79b1;
        return &self.memory.items.ptr[(mixed ^ mixed >> 15) & self.mask];
    }
};

/// Table state in one atomic word. Any change makes readers that found nothing retry.
const State = packed struct(u64) { table: u8, is_growing: bool, version: u55 };

fn tagOf(hash: u64) u32 {
    return @truncate(hash >> 32);
}

pub const Index = struct {
    /// Table n is twice the size of table n - 1. During growth, both hold entries.
    tables: [table_count_max]Table = @splat(.{}),
    state: Atomic(u64) align(64) = .init(0),
    used: Atomic(u64) align(64) = .init(0),
    /// Number of buckets migrated from the old table.
    moved: u64 = 0,
    /// Epoch in which the old table emptied, or `none` if no table awaits unmapping.
    emptied_at: u64 = none,
    bucket_count_last: u64,

    pub fn init(
        failpoint: *anonymous_mappings.Failpoint,
        arena_bytes: u64,
    ) anonymous_mappings.Error!Index {
        const head_bytes: u64 = @min(arena_bytes, head_bytes_max);
        const last = head_bytes / arena_bytes_per_entry_last / entries_per_bucket;
        var self: Index = .{
            .bucket_count_last = std.math.ceilPowerOfTwoAssert(u64, @max(last, bucket_count_min)),
        };
        const wanted = arena_bytes / arena_bytes_per_entry_first / entries_per_bucket;
        const first = std.math.clamp(wanted, bucket_count_min, bucket_count_first_max);
        try self.open(failpoint, 0, std.math.ceilPowerOfTwoAssert(u64, first));
        return self;
    }

    fn open(
        self: *Index,
        failpoint: *anonymous_mappings.Failpoint,
        table: u8,
        count: u64,
    ) anonymous_mappings.Error!void {
        assert(std.math.isPowerOfTwo(count));
        self.tables[table] = .{
            .memory = try anonymous_mappings.Table(Bucket).init(failpoint, count),
            .mask = @intCast(count - 1),
        };
    }

    pub fn deinit(self: *Index) void {
        for (&self.tables) |*table| table.memory.deinit();
    }

    /// Size the table for `entry_count` entries. Call before the first insertion.
    pub fn reserve(
        self: *Index,
        failpoint: *anonymous_mappings.Failpoint,
        entry_count: u64,
    ) anonymous_mappings.Error!void {
        assert(self.used.load(.monotonic) == 0);
        const wanted = std.math.ceilPowerOfTwoAssert(
            u64,
            entry_count * 16 / full_sixteenths / entries_per_bucket + 1,
        );
        const count = @min(wanted, self.bucket_count_last);
        if (count <= @as(u64, self.tables[0].mask) + 1) return;
        var smaller = self.tables[0].memory;
        try self.open(failpoint, 0, count);
        smaller.deinit();
    }

    fn now(self: *const Index) State {
        return @bitCast(self.state.load(.seq_cst));
    }

    fn change(self: *Index, table: u8, is_growing: bool) void {
        // `find` indexes the tables without bounds checks.
        assert(table < table_count_max);
        assert(table > 0 or !is_growing);
        const next: State = .{
            .table = table,
            .is_growing = is_growing,
            .version = self.now().version +% 1,
        };
        self.state.store(@bitCast(next), .seq_cst);
    }

    /// Return the number of entries that the current table can hold.
    pub fn capacity(self: *const Index) u64 {
        return (@as(u64, self.tables[self.now().table].mask) + 1) * entries_per_bucket;
    }

    /// Return the total size of the tables in use, in bytes.
    pub fn byteCount(self: *const Index) u64 {
        const state = self.now();
        const present = self.capacity() * @sizeOf(Word);
        return if (state.is_growing) present + present / 2 else present;
    }

    /// Prefetch the bucket that `find` reads first.
    pub inline fn prefetch(self: *const Index, hash: u64) void {
        @setRuntimeSafety(false);
        @prefetch(self.tables[self.now().table].first(tagOf(hash)), .{});
    }

    /// Return the reference with a matching tag in the first bucket, so that the caller can
    /// prefetch the object. If there is none, prefetch the second bucket and return 0.
    pub inline fn likely(self: *const Index, hash: u64) u32 {
        @setRuntimeSafety(false);
        const table = &self.tables[self.now().table];
        const tag = tagOf(hash);
        const ref = refIn(table.first(tag), tag);
        if (ref == 0) @prefetch(table.second(tag), .{});
        return ref;
    }

    /// Like `likely`, for the second bucket.
    pub inline fn likelyElsewhere(self: *const Index, hash: u64) u32 {
        @setRuntimeSafety(false);
        const tag = tagOf(hash);
        return refIn(self.tables[self.now().table].second(tag), tag);
    }

    inline fn refIn(bucket: *const Bucket, tag: u32) u32 {
        var ref: u64 = 0;
        inline for (0..entries_per_bucket) |at| {
            const value = bucket.words[at].load(.seq_cst);
            ref = if (value >> 32 == tag) value else ref;
        }
        return @truncate(ref);
    }

    /// Return the first entry with a matching tag for which `context.accepts(ref)` is true, or
    /// null.
    pub inline fn find(self: *Index, hash: u64, context: anytype) ?Match {
        // The mask matches the table size and the table number is below table_count_max, so nothing
        // can be out of bounds. This function is half of the work of a hit.
        @setRuntimeSafety(false);
        while (true) {
            const state = self.now();
            const tag = tagOf(hash);
            if (findIn(&self.tables[state.table], tag, context)) |found| return found;
            if (state.is_growing) {
                if (findIn(&self.tables[state.table - 1], tag, context)) |found| return found;
            }
            if (self.state.load(.seq_cst) == @as(u64, @bitCast(state))) return null;
        }
    }

    inline fn findIn(table: *const Table, tag: u32, context: anytype) ?Match {
        const one = table.first(tag);
        const two = table.second(tag);
        @prefetch(two, .{});
        if (findInBucket(one, tag, context)) |found| return found;
        return findInBucket(two, tag, context);
    }

    inline fn findInBucket(bucket: *Bucket, tag: u32, context: anytype) ?Match {
        @setRuntimeSafety(false);
        // Compare all eight without branching, because the position is unpredictable.
        var candidates: u32 = 0;
        inline for (0..entries_per_bucket) |at| {
            const value = bucket.words[at].load(.seq_cst);
            candidates |= @as(u32, @intFromBool(value >> 32 == tag)) << at;
        }
        while (candidates != 0) : (candidates &= candidates - 1) {
            const word = &bucket.words[@ctz(candidates)];
            const value = word.load(.seq_cst);
            const ref: u32 = @truncate(value);
            if (ref != 0 and value >> 32 == tag and context.accepts(ref)) {
                return .{ .word = word, .ref = ref };
            }
        }
        return null;
    }

    /// Insert a reference and return null, or return an occupant that the caller must remove before
    /// retrying. Grows a nearly full table if memory allows. Requires the slab lock.
    pub fn insert(
        self: *Index,
        failpoint: *anonymous_mappings.Failpoint,
        epoch: u64,
        hash: u64,
        ref: u32,
    ) ?u32 {
        assert(ref != 0);
        const is_full = self.used.load(.monotonic) >= self.capacity() / 16 * full_sixteenths;
        if (self.now().is_growing) {
            if (self.move(epoch)) |victim| return victim;
        } else if (is_full) {
            self.grow(failpoint);
        }
        const value = @as(u64, tagOf(hash)) << 32 | ref;
        var is_placed = self.place(value);
        // Rarely, no entry can move although the table is not full.
        if (!is_placed and !is_full and !self.now().is_growing) {
            self.grow(failpoint);
            is_placed = self.place(value);
        }
        if (is_placed) {
            _ = self.used.fetchAdd(1, .monotonic);
            return null;
        }
        const bucket = self.tables[self.now().table].first(tagOf(hash));
        return @truncate(bucket.words[hash >> 8 & 7].load(.monotonic));
    }

    fn place(self: *Index, value: u64) bool {
        const table = &self.tables[self.now().table];
        const tag = tagOf(value);
        const one = table.first(tag);
        const two = table.second(tag);
        const word = freeWord(one) orelse freeWord(two) orelse
            self.displace(table, one) orelse self.displace(table, two) orelse return false;
        word.store(value, .seq_cst);
        return true;
    }

    /// Move one occupant to its alternate bucket, and return the freed entry or null.
    fn displace(self: *Index, table: *const Table, bucket: *Bucket) ?*Word {
        for (&bucket.words) |*word| {
            const value = word.load(.monotonic);
            assert(value != 0);
            const one = table.first(tagOf(value));
            assert(bucket == one or bucket == table.second(tagOf(value)));
            const other = if (one == bucket) table.second(tagOf(value)) else one;
            if (other == bucket) continue;
            const free = freeWord(other) orelse continue;
            free.store(value, .seq_cst);
            const state = self.now();
            self.change(state.table, state.is_growing);
            word.store(0, .seq_cst);
            return word;
        }
        return null;
    }

    fn freeWord(bucket: *Bucket) ?*Word {
        for (&bucket.words) |*word| {
            if (word.load(.monotonic) == 0) return word;
        }
        return null;
    }

    fn grow(self: *Index, failpoint: *anonymous_mappings.Failpoint) void {
        assert(!self.now().is_growing);
        const table = self.now().table;
        const count = @as(u64, self.tables[table].mask) + 1;
        if (count >= self.bucket_count_last or self.emptied_at != none) return;
        if (table + 1 >= table_count_max) return;
        // If allocation fails, keep the table: it fills up, and then insertions evict.
        self.open(failpoint, table + 1, count * 2) catch return;
        self.moved = 0;
        self.change(table + 1, true);
    }

    /// Migrate a few buckets from the old table. Returns an occupant that did not fit, or null.
    fn move(self: *Index, epoch: u64) ?u32 {
        assert(self.now().is_growing);
        assert(!self.hasEmptied());
        const table = self.now().table;
        const old = self.tables[table - 1].memory.items;
        assert(self.tables[table].memory.items.len == 2 * old.len);
        for (0..moved_per_insert) |_| {
            if (self.moved == old.len) break;
            const bucket = &old[self.moved];
            var values: [entries_per_bucket]u64 = undefined;
            for (&bucket.words, &values) |*word, *value| {
                value.* = word.load(.monotonic);
                if (value.* != 0 and !self.place(value.*)) return @truncate(value.*);
                if (value.* == 0) continue;
                self.change(table, true);
                word.store(0, .seq_cst);
            }
            self.moved += 1;
        }
        if (self.moved == old.len) {
            self.change(table, false);
            self.emptied_at = epoch;
        }
        return null;
    }

    /// Whether an emptied table is waiting for readers to leave.
    pub fn hasEmptied(self: *const Index) bool {
        return self.emptied_at != none;
    }

    /// Unmap the old table once no reader can be using it. Requires the slab lock.
    pub fn reclaim(self: *Index, epoch: u64) void {
        if (self.emptied_at == none or self.emptied_at + 2 > epoch) return;
        assert(!self.now().is_growing);
        self.emptied_at = none;
        self.tables[self.now().table - 1].memory.deinit();
    }

    /// Point an entry at a new object in one store, so no reader misses. Requires the slab lock.
    pub fn replace(word: *Word, hash: u64, ref: u32) void {
        assert(ref != 0);
        assert(word.load(.monotonic) != 0);
        word.store(@as(u64, tagOf(hash)) << 32 | ref, .seq_cst);
    }

    /// Clear an entry returned by `find` or `findRef`, with no insertion in between. Requires the
    /// slab lock.
    pub fn remove(self: *Index, word: *Word) void {
        assert(word.load(.monotonic) != 0);
        assert(self.used.load(.monotonic) > 0);
        word.store(0, .seq_cst);
        _ = self.used.fetchSub(1, .monotonic);
    }

    /// Remove a reference whose hash is corrupt, by scanning all entries. Requires the slab lock.
    pub fn forget(self: *Index, ref: u32) void {
        const state = self.now();
        self.forgetIn(&self.tables[state.table], ref);
        if (state.is_growing) self.forgetIn(&self.tables[state.table - 1], ref);
    }

    fn forgetIn(self: *Index, table: *const Table, ref: u32) void {
        for (table.memory.items) |*bucket| {
            for (&bucket.words) |*word| self.forgetAt(word, ref);
        }
    }

    fn forgetAt(self: *Index, word: *Word, ref: u32) void {
        if (@as(u32, @truncate(word.load(.monotonic))) != ref) return;
        word.store(0, .seq_cst);
        _ = self.used.fetchSub(1, .monotonic);
    }

    const RefIs = struct {
        ref: u32,
        fn accepts(self: RefIs, ref: u32) bool {
            return self.ref == ref;
        }
    };

    /// Return the entry that holds `ref`, or null. Requires the slab lock.
    pub fn findRef(self: *Index, hash: u64, ref: u32) ?*Word {
        const found = self.find(hash, RefIs{ .ref = ref }) orelse return null;
        return found.word;
    }
};
