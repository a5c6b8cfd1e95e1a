//! Removal journal: keeps removed objects from reappearing after a host crash.
//!
//! A removed object's header is marked in memory immediately, which is enough if only the process
//! dies. After a host crash, the header on disk may be any older version. Each removal therefore
//! also appends a 24-byte record: `remove` (no object with this hash is valid), `keep` (only this
//! object is valid; written for a replacement) or `stale` (this object is valid but stale). A
//! removal is acknowledged only after `flush` has made its record durable. Prefix and tag purges
//! are persisted by neuro.engine.storage, not here.
//!
//! The journal consists of two halves in page 0. When one is full, appends continue in the other. A
//! checkpoint syncs the whole arena, which makes the full half redundant and frees it. If both
//! halves fill up, the overflow is recorded durably and the journal fails closed: no object is
//! recovered after a host crash.
//!
//! Each record carries its epoch and lies within one sector, so a crash leaves it intact, outdated
//! or blank. Any other record was corrupted later and may have been an acknowledged removal, so it
//! also fails closed.
//!
//! Appends and lookups require the slab lock; `flush` does not.

const std = @import("std");
const Atomic = std.atomic.Value;
const anonymous_mappings = @import("../anonymous_mappings.zig");
const crc32c = @import("../crc32c.zig");
const arena = @import("arena.zig");

pub const half_bytes = 95 * 4096;
pub const area_bytes = 2 * half_bytes;
/// Unit of atomic disk writes. The header of each half has its own sector.
const sector_bytes = 512;
const records_per_sector = sector_bytes / @sizeOf(Record);
pub const capacity = (half_bytes / sector_bytes - 1) * records_per_sector;
const table_slots = 1 << 16;

pub const Kind = enum(u2) { none = 0, remove = 1, keep = 2, stale = 3 };

const Mark = packed struct(u32) {
    kind: Kind,
    /// Low bits of the epoch of the record's half.
    epoch: u30,
};

pub const Record = extern struct {
    hash: u64,
    /// `Location.tag` of the object that is kept.
    tag: u32,
    generation: u32,
    mark: Mark,
    crc32c: u32,

    fn checksum(self: *const Record, at: u32) u32 {
        return crc32c.extend(at, std.mem.asBytes(self)[0..@offsetOf(Record, "crc32c")]);
    }

    fn isBlank(self: *const Record) bool {
        return std.mem.allEqual(u8, std.mem.asBytes(self), 0);
    }

    /// Whether the record is intact and belongs to `epoch`, not to an earlier use of the half.
    fn isOf(self: *const Record, epoch: u64, at: u32) bool {
        return self.mark.kind != .none and
            self.mark.epoch == @as(u30, @truncate(epoch)) and
            self.crc32c == self.checksum(at);
    }
};

const Head = extern struct {
    /// Incremented at each switch of halves; the lowest bit is the half. 0 marks a free half.
    epoch: u64,
    is_overflowed: u32,
    crc32c: u32,

    fn checksum(self: *const Head) u32 {
        return crc32c.extend(0x6e63, std.mem.asBytes(self)[0..@offsetOf(Head, "crc32c")]);
    }

    fn updateChecksum(self: *Head) void {
        self.crc32c = self.checksum();
    }
};

/// Result of looking up a hash in the journal.
pub const Decision = union(enum) {
    nothing,
    remove,
    keep: struct { tag: u32, generation: u32, is_stale: bool },
};

/// Bloom filter of hashes removed from the index since the last arena sync, whose headers may still
/// be valid on disk. Written under the slab lock and read without it.
pub const RemovedFilter = struct {
    const word_count = 1 << 14;
    /// At this many entries, the false positive rate is one in a few thousand.
    const crowd_count = word_count / 2;
    /// `newer` covers removals since the last checkpoint began, and `older` covers earlier ones
    /// until that checkpoint finishes.
    words: [word_count]struct {
        newer: Atomic(u64) = .init(0),
        older: Atomic(u64) = .init(0),
    } = @splat(.{}),
    count: u64 = 0,

    /// Whether the filter is full enough to warrant a checkpoint.
    pub fn isCrowded(self: *const RemovedFilter) bool {
        return self.count >= crowd_count;
    }

    pub fn add(self: *RemovedFilter, hash: u64) void {
        self.count += 1;
        const word = &self.words[hash % word_count].newer;
        word.store(word.raw | bitsOf(hash), .release);
    }

    pub fn mayContain(self: *const RemovedFilter, hash: u64) bool {
        const word = &self.words[hash % word_count];
        const bits = word.newer.load(.acquire) | word.older.load(.acquire);
        return bits & bitsOf(hash) == bitsOf(hash);
    }

    /// Match every hash. Used after a process crash, which leaves unknown unsynced changes.
    pub fn recordAll(self: *RemovedFilter) void {
        for (&self.words) |*word| word.older.store(std.math.maxInt(u64), .release);
        self.count = crowd_count;
    }

    pub fn beginCheckpoint(self: *RemovedFilter) void {
        self.count = 0;
        for (&self.words) |*word| {
            word.older.store(word.older.raw | word.newer.raw, .release);
            word.newer.store(0, .release);
        }
    }

    pub fn finishCheckpoint(self: *RemovedFilter) void {
        for (&self.words) |*word| word.older.store(0, .release);
    }

    fn bitsOf(hash: u64) u64 {
        const one: u64 = 1;
        return one << @truncate(hash >> 58) | one << @truncate(hash >> 52) |
            one << @truncate(hash >> 46);
    }
};

pub const Journal = struct {
    removed: RemovedFilter = .{},
    /// Empty for an anonymous arena, which needs no journal.
    area: []align(anonymous_mappings.os_page_bytes) u8 = &.{},
    /// Linear-probing table from hash to the number of its newest record, plus 1.
    table: anonymous_mappings.Table(u32) = .{},
    epoch: u64 = 0,
    /// Number of records in the current half.
    count: u32 = 0,
    is_other_free: bool = true,
    /// Whether records were dropped. `overflowed_at` is the value of `appended` at the last drop.
    is_overflowed: bool = false,
    overflowed_at: u64 = 0,
    /// Whether a header or record failed its checksum.
    is_damaged: bool = false,
    appended: Atomic(u64) = .init(0),
    synced: Atomic(u64) = .init(0),
    is_checkpoint_due: Atomic(bool) = .init(false),
    /// Whether a sync failed. Later syncs may not report the lost pages, so nothing counts as
    /// durable until all pages have been rewritten (see slab/maintenance/thread.zig).
    has_failed: Atomic(bool) = .init(false),
    sync_word: std.c.pthread_mutex_t = .{},

    /// Load the journal from `area`. An all-zero area is an empty journal.
    pub fn open(
        failpoint: *anonymous_mappings.Failpoint,
        area: []align(anonymous_mappings.os_page_bytes) u8,
    ) anonymous_mappings.Error!Journal {
        var self: Journal = .{ .area = area };
        self.table = try anonymous_mappings.Table(u32).init(failpoint, table_slots);
        var epochs: [2]u64 = undefined;
        for (0..2) |half| {
            const head = self.headOf(half);
            const is_blank = std.mem.allEqual(u8, std.mem.asBytes(head), 0);
            const is_intact = head.crc32c == head.checksum() and
                (head.epoch == 0 or head.epoch % 2 == half);
            if (!is_blank and !is_intact) self.is_damaged = true;
            epochs[half] = if (is_intact) head.epoch else 0;
            if (is_intact and head.is_overflowed != 0) self.is_overflowed = true;
        }
        const newer: usize = if (epochs[1] > epochs[0]) 1 else 0;
        self.epoch = epochs[newer];
        self.is_other_free = epochs[1 - newer] == 0;
        for ([_]usize{ 1 - newer, newer }) |half| {
            if (epochs[half] != 0) self.count = self.load(half, epochs[half]);
        }
        if (self.epoch == 0) self.begin(1);
        if (!self.is_other_free or self.is_damaged) self.is_checkpoint_due.store(true, .release);
        return self;
    }

    pub fn deinit(self: *Journal) void {
        self.table.deinit();
    }

    /// Stop using the file, like the journal of an anonymous arena.
    pub fn detach(self: *Journal) void {
        self.area = &.{};
        self.synced.store(self.appended.load(.acquire), .release);
    }

    fn headOf(self: *Journal, half: usize) *Head {
        return @ptrCast(@alignCast(self.area[half * half_bytes ..].ptr));
    }

    /// Return a record by its number. Numbers run through both halves.
    fn record(self: *Journal, number: u32) *Record {
        const half = number / capacity;
        const at = number % capacity;
        const sector = half * (half_bytes / sector_bytes) + 1 + at / records_per_sector;
        const offset = sector * sector_bytes + at % records_per_sector * @sizeOf(Record);
        return @ptrCast(@alignCast(self.area[offset..].ptr));
    }

    /// Index the records of one half and return the position after the last. Gaps are allowed,
    /// because any unflushed sector may be missing.
    fn load(self: *Journal, half: usize, epoch: u64) u32 {
        var end: u32 = 0;
        for (0..capacity) |place| {
            const at: u32 = @intCast(place);
            const number = @as(u32, @intCast(half * capacity)) + at;
            const entry = self.record(number);
            if (entry.isOf(epoch, at)) {
                self.remember(entry.hash, number);
            } else if (entry.isBlank() or entry.crc32c == entry.checksum(at)) {
                continue;
            } else {
                // The corrupt record keeps its position until a checkpoint makes it redundant.
                self.is_damaged = true;
            }
            end = at + 1;
        }
        return end;
    }

    fn begin(self: *Journal, epoch: u64) void {
        self.epoch = epoch;
        self.count = 0;
        const half: usize = @intCast(epoch % 2);
        @memset(self.area[half * half_bytes ..][0..half_bytes], 0);
        const head = self.headOf(half);
        head.* = .{
            .epoch = epoch,
            .is_overflowed = @intFromBool(self.is_overflowed),
            .crc32c = 0,
        };
        head.updateChecksum();
    }

    fn slotFor(self: *Journal, hash: u64) *u32 {
        var at: usize = @truncate(hash % table_slots);
        while (true) : (at = (at + 1) % table_slots) {
            const slot = &self.table.items[at];
            if (slot.* == 0 or self.record(slot.* - 1).hash == hash) return slot;
        }
    }

    fn remember(self: *Journal, hash: u64, number: u32) void {
        self.slotFor(hash).* = number + 1;
    }

    /// Return what the newest record for `hash` requires. Requires the slab lock.
    pub fn find(self: *Journal, hash: u64) Decision {
        if (self.area.len == 0) return .nothing;
        const number = self.slotFor(hash).*;
        if (number == 0) return .nothing;
        const found = self.record(number - 1);
        return switch (found.mark.kind) {
            .none, .remove => .remove,
            .keep, .stale => |kind| .{ .keep = .{
                .tag = found.tag,
                .generation = found.generation,
                .is_stale = kind == .stale,
            } },
        };
    }

    /// Append a record, unless it repeats the newest one for `hash`. Requires the slab lock.
    pub fn append(self: *Journal, kind: Kind, hash: u64, tag: u32, generation: u32) void {
        if (self.area.len == 0) return;
        const known = self.slotFor(hash).*;
        if (known != 0) {
            const last = self.record(known - 1);
            const is_same = last.tag == tag and last.generation == generation;
            if (last.mark.kind == kind and is_same) return;
        }
        if (self.count == capacity and !self.switchHalf()) return self.overflow();
        const half: u32 = @intCast(self.epoch % 2);
        const number = half * @as(u32, capacity) + self.count;
        const entry = self.record(number);
        entry.* = .{
            .hash = hash,
            .tag = tag,
            .generation = generation,
            .mark = .{ .kind = kind, .epoch = @truncate(self.epoch) },
            .crc32c = 0,
        };
        entry.crc32c = entry.checksum(self.count);
        self.remember(hash, number);
        self.count += 1;
        _ = self.appended.fetchAdd(1, .release);
    }

    fn switchHalf(self: *Journal) bool {
        if (!self.is_other_free) return false;
        self.is_other_free = false;
        self.begin(self.epoch + 1);
        self.is_checkpoint_due.store(true, .release);
        return true;
    }

    fn overflow(self: *Journal) void {
        self.overflowed_at = self.appended.fetchAdd(1, .release) + 1;
        self.is_checkpoint_due.store(true, .release);
        if (self.is_overflowed) return;
        self.is_overflowed = true;
        const head = self.headOf(@intCast(self.epoch % 2));
        head.is_overflowed = 1;
        head.updateChecksum();
    }

    /// Free the older half, once all removals up to `appended_before` are durable in object
    /// headers. Also clears an overflow if no record was dropped since. Requires the slab lock.
    pub fn finishCheckpoint(self: *Journal, appended_before: u64) void {
        self.is_checkpoint_due.store(false, .release);
        if (self.is_overflowed and self.overflowed_at <= appended_before) {
            self.is_overflowed = false;
            const head = self.headOf(@intCast(self.epoch % 2));
            head.is_overflowed = 0;
            head.updateChecksum();
        }
        if (self.is_overflowed) self.is_checkpoint_due.store(true, .release);
        // The halves cannot have switched meanwhile: that needs the other half, freed only here.
        if (self.is_other_free and !self.is_damaged) return;
        if (self.is_damaged) self.dropDamaged();
        const other: usize = @intCast((self.epoch + 1) % 2);
        const head = self.headOf(other);
        head.* = .{ .epoch = 0, .is_overflowed = 0, .crc32c = 0 };
        head.updateChecksum();
        self.is_other_free = true;
        @memset(self.table.items, 0);
        const half: u32 = @intCast(self.epoch % 2);
        for (0..self.count) |place| {
            const at: u32 = @intCast(place);
            const number = half * @as(u32, capacity) + at;
            const entry = self.record(number);
            if (entry.isOf(self.epoch, at)) self.remember(entry.hash, number);
        }
    }

    /// Erase corrupt records. After a checkpoint the object headers carry the same information.
    fn dropDamaged(self: *Journal) void {
        const half: u32 = @intCast(self.epoch % 2);
        for (0..self.count) |place| {
            const at: u32 = @intCast(place);
            const entry = self.record(half * @as(u32, capacity) + at);
            if (entry.crc32c != entry.checksum(at)) entry.* = std.mem.zeroes(Record);
        }
        self.is_damaged = false;
    }

    /// Empty the journal. Requires the slab lock, no concurrent use, and a fully synced arena.
    pub fn reset(self: *Journal) void {
        if (self.area.len == 0) return;
        self.is_overflowed = false;
        const other = self.headOf(@intCast(self.epoch % 2));
        self.begin(self.epoch + 1);
        other.* = .{ .epoch = 0, .is_overflowed = 0, .crc32c = 0 };
        other.updateChecksum();
        self.is_other_free = true;
        @memset(self.table.items, 0);
    }

    /// Whether removals may be missing from both the journal and the headers. Losses in this
    /// process always count; earlier ones only after a host crash. Requires the slab lock.
    pub fn hasLostSince(self: *const Journal, is_crash: bool) bool {
        return self.overflowed_at != 0 or (is_crash and (self.is_overflowed or self.is_damaged));
    }

    /// Rewrite and sync every page of the journal.
    pub fn rewrite(self: *Journal) error{System}!void {
        arena.markDirty(self.area);
        return arena.syncPart(self.area);
    }

    /// Clear the failure state after the whole arena was rewritten. `appended` is the record count
    /// from before the rewrite.
    pub fn clearFailure(self: *Journal, appended: u64) void {
        _ = std.c.pthread_mutex_lock(&self.sync_word);
        defer _ = std.c.pthread_mutex_unlock(&self.sync_word);
        self.synced.store(appended, .release);
        self.has_failed.store(false, .release);
    }

    pub fn hasUnsynced(self: *const Journal) bool {
        return self.synced.load(.acquire) != self.appended.load(.acquire);
    }

    /// Make all records appended so far durable. Concurrent callers share one sync (group commit).
    pub fn flush(self: *Journal) error{System}!void {
        const wanted = self.appended.load(.acquire);
        if (self.synced.load(.acquire) >= wanted) return;
        _ = std.c.pthread_mutex_lock(&self.sync_word);
        defer _ = std.c.pthread_mutex_unlock(&self.sync_word);
        if (self.synced.load(.acquire) >= wanted) return;
        if (self.has_failed.load(.acquire)) return error.System;
        const reached = self.appended.load(.acquire);
        arena.syncPart(self.area) catch |reason| {
            self.has_failed.store(true, .release);
            return reason;
        };
        self.synced.store(reached, .release);
    }
};

comptime {
    std.debug.assert(@sizeOf(Record) == 24);
    std.debug.assert(@sizeOf(Head) <= sector_bytes and half_bytes % sector_bytes == 0);
    std.debug.assert(2 * capacity * 2 < table_slots);
}
