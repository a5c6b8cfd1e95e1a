//! The removal journal: what must not come back when the machine dies.
//!
//! Owns: two halves of page 0 with records of 24 bytes, the table that finds the newest record of a hash,
//! and their way to the disk. Never: rules of prefixes or tags (neuro.storage keeps those).
//!
//! A removed object's header is marked in memory at once, which is enough when only the process dies. After
//! a machine crash the header on the disk may be any older version of itself, so each removal also leaves a
//! record here: "nothing of this hash" (remove), "of this hash only that object" (keep: a replacement), or
//! "that object, but stale". `flush` makes the records durable; a removal is acknowledged after it. When a
//! half is full the other one goes on, and once the whole arena has been synced (checkpoint) the records of
//! the full half say nothing that the headers do not say, and the half is free again. When both are full
//! the journal says so durably, and after a machine crash nothing is taken over: it fails closed.
//!
//! A record says of which epoch it is and lies within one sector, so a crash leaves it whole, older or blank.
//! One that is none of these was damaged later, and may have been a removal that was acknowledged: that, too,
//! fails closed after a machine crash.
//!
//! Appends and lookups under the slab's lock; flush without it.

const std = @import("std");
const Atomic = std.atomic.Value;
const memory = @import("../memory.zig");
const crc32c = @import("../crc32c.zig");
const arena = @import("arena.zig");
const c = std.c;

pub const half_bytes = 95 * 4096;
pub const area_bytes = 2 * half_bytes;
/// What a disk writes as a whole; the head of a half has one to itself.
const sector_bytes = 512;
const records_per_sector = sector_bytes / @sizeOf(Record);
pub const capacity = (half_bytes / sector_bytes - 1) * records_per_sector;
const table_slots = 1 << 16;

pub const Kind = enum(u2) { none = 0, remove = 1, keep = 2, stale = 3 };

const Mark = packed struct(u32) {
    kind: Kind,
    /// The lower bits of the half's epoch.
    epoch: u30,
};

pub const Record = extern struct {
    hash: u64,
    ref: u32,
    generation: u32,
    mark: Mark,
    crc32c: u32,

    fn checksum(self: *const Record, at: u32) u32 {
        return crc32c.extend(at, std.mem.asBytes(self)[0..@offsetOf(Record, "crc32c")]);
    }

    fn isBlank(self: *const Record) bool {
        return std.mem.allEqual(u8, std.mem.asBytes(self), 0);
    }

    /// Whole, and not what the half held before.
    fn isOf(self: *const Record, epoch: u64, at: u32) bool {
        return self.mark.kind != .none and self.mark.epoch == @as(u30, @truncate(epoch)) and self.crc32c == self.checksum(at);
    }
};

const Head = extern struct {
    /// Grows by one at each switch; its lowest bit is the half. 0: the half is free.
    epoch: u64,
    is_overflowed: u32,
    crc32c: u32,

    fn checksum(self: *const Head) u32 {
        return crc32c.extend(0x6e63, std.mem.asBytes(self)[0..@offsetOf(Head, "crc32c")]);
    }

    fn seal(self: *Head) void {
        self.crc32c = self.checksum();
    }
};

/// What the journal says of a hash.
pub const Verdict = union(enum) { nothing, remove, keep: struct { ref: u32, generation: u32, is_stale: bool } };

/// Hashes of objects that have left the index since the arena was last synced, and some more: their headers on the disk
/// may still be whole. Written under the slab's lock, and read without it.
pub const Departed = struct {
    const word_count = 1 << 14;
    /// Of so many, one hash in some thousands is taken for one of them.
    const crowd_count = word_count / 2;
    /// Since the last checkpoint began, and before that, until it has ended.
    words: [word_count]struct { newer: Atomic(u64) = .init(0), older: Atomic(u64) = .init(0) } = @splat(.{}),
    count: u64 = 0,

    /// Whether a checkpoint would help those who ask.
    pub fn isCrowded(self: *const Departed) bool {
        return self.count >= crowd_count;
    }

    pub fn note(self: *Departed, hash: u64) void {
        self.count += 1;
        const word = &self.words[hash % word_count].newer;
        word.store(word.raw | bitsOf(hash), .release);
    }

    pub fn mayHave(self: *const Departed, hash: u64) bool {
        const word = &self.words[hash % word_count];
        return (word.newer.load(.acquire) | word.older.load(.acquire)) & bitsOf(hash) == bitsOf(hash);
    }

    /// A process that was killed has left changes that nobody knows.
    pub fn noteAll(self: *Departed) void {
        for (&self.words) |*word| word.older.store(std.math.maxInt(u64), .release);
        self.count = crowd_count;
    }

    pub fn beginCheckpoint(self: *Departed) void {
        self.count = 0;
        for (&self.words) |*word| {
            word.older.store(word.older.raw | word.newer.raw, .release);
            word.newer.store(0, .release);
        }
    }

    pub fn finishCheckpoint(self: *Departed) void {
        for (&self.words) |*word| word.older.store(0, .release);
    }

    fn bitsOf(hash: u64) u64 {
        const one: u64 = 1;
        return one << @truncate(hash >> 58) | one << @truncate(hash >> 52) | one << @truncate(hash >> 46);
    }
};

pub const Journal = struct {
    departed: Departed = .{},
    /// Empty: memory without a file, nothing to be kept.
    area: []align(memory.os_page_bytes) u8 = &.{},
    /// Number of the newest record of a hash, plus 1; linear probing.
    table: memory.Table(u32) = .{},
    epoch: u64 = 0,
    /// Records in the half of the epoch.
    count: u32 = 0,
    is_other_free: bool = true,
    /// Records were lost; with `overflowed_at`, what was appended until then.
    is_overflowed: bool = false,
    overflowed_at: u64 = 0,
    /// A head or a record could not be read.
    is_damaged: bool = false,
    appended: Atomic(u64) = .init(0),
    synced: Atomic(u64) = .init(0),
    is_checkpoint_due: Atomic(bool) = .init(false),
    /// The disk refused. What a later sync would say of the pages that were lost is not known, so nothing is
    /// durable any more until all of them were written again (thread.zig).
    has_failed: Atomic(bool) = .init(false),
    sync_word: c.pthread_mutex_t = .{},

    /// Goes on with what the area holds; an area of zeros is an empty journal.
    pub fn open(failpoint: *memory.Failpoint, area: []align(memory.os_page_bytes) u8) memory.Error!Journal {
        var self: Journal = .{ .area = area };
        self.table = try memory.Table(u32).init(failpoint, table_slots);
        var epochs: [2]u64 = undefined;
        for (0..2) |half| {
            const head = self.headOf(half);
            const is_blank = std.mem.allEqual(u8, std.mem.asBytes(head), 0);
            const is_whole = head.crc32c == head.checksum() and (head.epoch == 0 or head.epoch % 2 == half);
            if (!is_blank and !is_whole) self.is_damaged = true;
            epochs[half] = if (is_whole) head.epoch else 0;
            if (is_whole and head.is_overflowed != 0) self.is_overflowed = true;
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

    fn headOf(self: *Journal, half: usize) *Head {
        return @ptrCast(@alignCast(self.area[half * half_bytes ..].ptr));
    }

    /// Records are numbered through both halves.
    fn record(self: *Journal, number: u32) *Record {
        const half = number / capacity;
        const at = number % capacity;
        const sector = half * (half_bytes / sector_bytes) + 1 + at / records_per_sector;
        const offset = sector * sector_bytes + at % records_per_sector * @sizeOf(Record);
        return @ptrCast(@alignCast(self.area[offset..].ptr));
    }

    /// Takes in the records of a half. Gaps are possible: of what was not flushed, any sector may be missing.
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
                // It keeps its place until a checkpoint makes up for it.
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
        head.* = .{ .epoch = epoch, .is_overflowed = @intFromBool(self.is_overflowed), .crc32c = 0 };
        head.seal();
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

    /// Locked.
    pub fn find(self: *Journal, hash: u64) Verdict {
        if (self.area.len == 0) return .nothing;
        const number = self.slotFor(hash).*;
        if (number == 0) return .nothing;
        const found = self.record(number - 1);
        return switch (found.mark.kind) {
            .none, .remove => .remove,
            .keep, .stale => |kind| .{ .keep = .{
                .ref = found.ref,
                .generation = found.generation,
                .is_stale = kind == .stale,
            } },
        };
    }

    /// Locked. Nothing to do when the newest record of the hash says the same.
    pub fn append(self: *Journal, kind: Kind, hash: u64, ref: u32, generation: u32) void {
        if (self.area.len == 0) return;
        const known = self.slotFor(hash).*;
        if (known != 0) {
            const last = self.record(known - 1);
            const is_same = last.ref == ref and last.generation == generation;
            if (last.mark.kind == kind and is_same) return;
        }
        if (self.count == capacity and !self.switchHalf()) return self.overflow();
        const half: u32 = @intCast(self.epoch % 2);
        const number = half * @as(u32, capacity) + self.count;
        const entry = self.record(number);
        entry.* = .{
            .hash = hash,
            .ref = ref,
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
        head.seal();
    }

    /// Locked. Everything appended up to `appended_before` shows in headers that are durable: the older half
    /// is free. After an overflow the records of both halves are covered when none came in meanwhile.
    pub fn finishCheckpoint(self: *Journal, appended_before: u64) void {
        self.is_checkpoint_due.store(false, .release);
        if (self.is_overflowed and self.overflowed_at <= appended_before) {
            self.is_overflowed = false;
            const head = self.headOf(@intCast(self.epoch % 2));
            head.is_overflowed = 0;
            head.seal();
        }
        if (self.is_overflowed) self.is_checkpoint_due.store(true, .release);
        // No switch can have come between: it needs the other half, which is free only from here on.
        if (self.is_other_free and !self.is_damaged) return;
        if (self.is_damaged) self.dropDamaged();
        const other: usize = @intCast((self.epoch + 1) % 2);
        const head = self.headOf(other);
        head.* = .{ .epoch = 0, .is_overflowed = 0, .crc32c = 0 };
        head.seal();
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

    /// Headers say by now what these records said.
    fn dropDamaged(self: *Journal) void {
        const half: u32 = @intCast(self.epoch % 2);
        for (0..self.count) |place| {
            const at: u32 = @intCast(place);
            const entry = self.record(half * @as(u32, capacity) + at);
            if (entry.crc32c != entry.checksum(at)) entry.* = std.mem.zeroes(Record);
        }
        self.is_damaged = false;
    }

    /// Locked, nothing runs beside it, and the whole arena has been synced: starts empty.
    pub fn reset(self: *Journal) void {
        if (self.area.len == 0) return;
        self.is_overflowed = false;
        const other = self.headOf(@intCast(self.epoch % 2));
        self.begin(self.epoch + 1);
        other.* = .{ .epoch = 0, .is_overflowed = 0, .crc32c = 0 };
        other.seal();
        self.is_other_free = true;
        @memset(self.table.items, 0);
    }

    /// Locked. Whether records are missing that headers do not make up for: those lost in this process, and
    /// after a machine crash those lost before it.
    pub fn hasLostSince(self: *const Journal, is_crash: bool) bool {
        return self.overflowed_at != 0 or (is_crash and (self.is_overflowed or self.is_damaged));
    }

    /// Every page of the journal once more. Durable when it returns without error.
    pub fn rewrite(self: *Journal) error{System}!void {
        arena.soil(self.area);
        return arena.syncPart(self.area);
    }

    /// All of the arena was written since so many records had been appended: ends a failure.
    pub fn trust(self: *Journal, appended: u64) void {
        _ = c.pthread_mutex_lock(&self.sync_word);
        defer _ = c.pthread_mutex_unlock(&self.sync_word);
        self.synced.store(appended, .release);
        self.has_failed.store(false, .release);
    }

    pub fn hasUnsynced(self: *const Journal) bool {
        return self.synced.load(.acquire) != self.appended.load(.acquire);
    }

    /// What was appended before the call is durable when it returns. Callers at the same time share one
    /// write: who waits for the lock finds its records written by the one before.
    pub fn flush(self: *Journal) error{System}!void {
        const wanted = self.appended.load(.acquire);
        if (self.synced.load(.acquire) >= wanted) return;
        _ = c.pthread_mutex_lock(&self.sync_word);
        defer _ = c.pthread_mutex_unlock(&self.sync_word);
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
