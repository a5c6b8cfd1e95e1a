//! The arena: one anonymous or file-backed mapping, divided into 1 MiB slab pages.
//!
//! This file manages the mapping, the cache file and its lock, and page 0, which holds the
//! superblock and the removal journal. The first page of each 256 GiB segment holds the size
//! classes of that segment's pages, so nothing moves when the file grows. A file that cannot be
//! reused is left unchanged, because it may have uploads.
//!
//! The superblock's size is the valid one. The file is extended before that size rises, and
//! truncated after it falls, so an interrupted change leaves only an unused tail.

const std = @import("std");
const c = @import("c");
const anonymous_mappings = @import("../anonymous_mappings.zig");
const size_class = @import("../size_class.zig");
const removal_journal = @import("removal_journal.zig");
const superblock = @import("superblock.zig");
const Span = @import("../disk/residency_bitmap.zig").Span;
const Residency = @import("../disk/residency.zig").Residency;
const GranuleChecksums = @import("../disk/granule_checksums.zig").GranuleChecksums;
const WriteProbe = @import("../disk/write_probe.zig").WriteProbe;

pub const page_bytes = size_class.page_bytes;
pub const pages_min = 8;
/// A restart maps the arena twice (slab/detach.zig), within an address space of 128 TiB.
pub const bytes_max: u64 = 32 << 40;
const segment_pages = 1 << 18;
const class_map_offset = superblock.area_bytes;
const journal_offset = class_map_offset + segment_pages;

pub const Arena = struct {
    bytes: anonymous_mappings.Region,
    file: std.c.fd_t,
    block: superblock.Superblock,
    /// State in which the file was found when it was opened.
    previous: superblock.PreviousState,
    discard_reason: superblock.DiscardReason = .none,
    used_end: std.atomic.Value(u32) = .init(1),
    /// Initialized by `manageMemory`.
    residency: Residency = .{},
    checksums: GranuleChecksums = .{},
    /// Must be checked before each write to the mapping.
    probe: WriteProbe = .{},

    pub const OpenError = anonymous_mappings.Error || error{System};

    /// Map the file at `path`, or anonymous memory if it is null. On error.System, `errno` receives
    /// the cause, which is EWOULDBLOCK if another process has locked the file, EPROTO if it has
    /// another format, and EUCLEAN if it is damaged. On a read-only file system, the file is not
    /// used, and the arena is empty and accepts no fills. An existing file grows to `length`, but
    /// keeps its size if it is larger; see `shrink`.
    pub fn open(
        failpoint: *anonymous_mappings.Failpoint,
        path: ?[*:0]const u8,
        length: u64,
        hash_key: [2]u64,
        errno: *i32,
    ) OpenError!Arena {
        var self: Arena = .{
            .bytes = undefined,
            .file = -1,
            .block = .init(length, hash_key),
            .previous = .none,
        };
        const name = path orelse {
            self.bytes = try anonymous_mappings.map(failpoint, length);
            return self;
        };
        if (!failpoint.passes()) return error.NoMemory;
        const flags: std.c.O = .{ .ACCMODE = .RDWR, .CREAT = true, .CLOEXEC = true };
        self.file = std.c.open(name, flags, @as(std.c.mode_t, 0o600));
        if (std.c.errno(self.file) == .ROFS) {
            self.bytes = try anonymous_mappings.mapSparse(failpoint, length);
            self.probe.result = .init(.read_only);
            return self;
        }
        if (self.file < 0) return fail(errno);
        errdefer _ = std.c.close(self.file);
        if (std.c.flock(self.file, std.c.LOCK.EX | std.c.LOCK.NB) != 0) return fail(errno);
        self.readSuperblock() catch |reason| {
            const code: std.c.E = if (reason == error.OtherFormat) .PROTO else .UCLEAN;
            errno.* = @backingInt(code);
            return error.System;
        };
        const kept_bytes = if (self.previous != .none) self.block.arena_bytes else 0;
        try self.findUsedEnd(kept_bytes / page_bytes, errno);
        try self.mapFile(kept_bytes, @max(length, kept_bytes), errno);
        errdefer anonymous_mappings.unmap(self.bytes);
        self.block.arena_bytes = self.bytes.len;
        const is_current = self.previous == .clean or self.previous == .killed;
        self.checksums = .open(name, self.bytes.len, if (is_current) self.block.stamp() else null);
        errdefer self.checksums.close();
        if (self.previous != .none) self.block.takeOver(self.previous);
        // Write both copies, so that a stale clean-shutdown copy cannot be the only survivor.
        self.heartbeat(self.block.generation);
        try self.commit(errno);
        return self;
    }

    /// Read the superblock and set `previous`. Uses pread, because touching the mapping of a
    /// truncated file would raise SIGBUS.
    fn readSuperblock(self: *Arena) superblock.Unusable!void {
        if (try self.isBlank()) return;
        var area: [superblock.area_bytes]u8 = undefined;
        if (std.c.pread(self.file, &area, area.len, 0) != area.len) return error.Damaged;
        var shift: superblock.Shift = .{};
        var found = superblock.Superblock.read(&area, &shift) orelse return error.Damaged;
        try found.checkUsable();
        const size: u64 = @intCast(@max(0, std.c.lseek(self.file, 0, std.c.SEEK.END)));
        const is_complete = found.arena_bytes <= @min(size, bytes_max) and
            found.arena_bytes >= page_bytes and found.arena_bytes % page_bytes == 0;
        if (!is_complete) return error.Damaged;
        self.previous = found.classify();
        self.discard_reason = found.checkResponses(shift);
        self.block = found;
    }

    /// Whether the file is new, or its creation was interrupted: it has only zeros up to the end of
    /// its first data page.
    fn isBlank(self: *const Arena) error{Damaged}!bool {
        var buffer: [superblock.area_bytes]u8 = undefined;
        var offset: i64 = 0;
        while (offset < 2 * page_bytes) {
            const count = std.c.pread(self.file, &buffer, buffer.len, offset);
            if (count < 0) return error.Damaged;
            if (count == 0) break;
            if (!std.mem.allEqual(u8, buffer[0..@intCast(count)], 0)) return false;
            offset += count;
        }
        return true;
    }

    /// Find the last of the file's pages that has a class. Reads 1 byte per unused page.
    fn findUsedEnd(self: *Arena, page_count: u64, errno: *i32) error{System}!void {
        var buffer: [segment_pages / 8]u8 = undefined;
        var end = page_count;
        while (end > 0) {
            const first = std.mem.alignBackward(u64, end - 1, buffer.len);
            const classes = buffer[0 .. end - first];
            const offset: i64 = @intCast(classOffset(@intCast(first)));
            if (std.c.pread(self.file, classes.ptr, classes.len, offset) != classes.len) {
                return fail(errno);
            }
            if (std.mem.max(u8, classes) != 0) {
                const used = std.mem.trimEnd(u8, classes, &.{0}).len;
                return self.used_end.store(@intCast(first + used), .release);
            }
            end = first;
        }
    }

    /// Keep the first `kept_bytes` of the file, extend it with zeros to `length`, and map it.
    fn mapFile(self: *Arena, kept_bytes: u64, length: u64, errno: *i32) OpenError!void {
        if (std.c.ftruncate(self.file, @intCast(kept_bytes)) != 0) return fail(errno);
        // Release a partial allocation, which would keep the disk full for everyone.
        errdefer _ = std.c.ftruncate(self.file, @intCast(kept_bytes));
        // Preallocate, so that a full disk is an error here and not SIGBUS during a write.
        errno.* = c.posix_fallocate(self.file, 0, @intCast(length));
        if (errno.* != 0) return error.System;
        const has_grown = kept_bytes != 0 and kept_bytes < length;
        if (has_grown and std.c.fdatasync(self.file) != 0) return fail(errno);
        const protection: std.c.PROT = .{ .READ = true, .WRITE = true };
        const address = std.c.mmap(null, length, protection, .{ .TYPE = .SHARED }, self.file, 0);
        if (address == std.c.MAP_FAILED) return fail(errno);
        const mapping: [*]u8 = @ptrCast(address);
        self.bytes = @alignCast(mapping[0..length]);
    }

    /// Give up the pages from `page_end` on, which must hold no indexed object. The arena must be
    /// closed next. The file is truncated when it is opened again.
    pub fn shrink(self: *Arena, page_end: u32, errno: *i32) error{System}!void {
        // No head on disk may still refer to these pages when their classes are erased.
        self.sync() catch return fail(errno);
        const map_end = std.mem.alignForward(u32, page_end, segment_pages);
        if (map_end != page_end) {
            @memset(self.bytes[classOffset(page_end)..][0 .. map_end - page_end], 0);
        }
        self.sync() catch return fail(errno);
        self.block.arena_bytes = page_end * page_bytes;
        for (0..2) |_| try self.commit(errno);
    }

    fn fail(errno: *i32) error{System} {
        errno.* = std.c._errno().*;
        return error.System;
    }

    /// Start residency tracking and the threads of a file-backed arena, which must not move
    /// afterward. `memory_bytes` limits how much of the file is in memory; 0 means no limit.
    pub fn manageMemory(
        self: *Arena,
        failpoint: *anonymous_mappings.Failpoint,
        path: [*:0]const u8,
        memory_bytes: u64,
        errno: *i32,
    ) OpenError!void {
        const descriptor = std.c.open(path, .{ .ACCMODE = .RDWR, .CLOEXEC = true });
        if (descriptor < 0) return fail(errno);
        try self.residency.init(
            failpoint,
            path,
            .{ .descriptor = descriptor, .mapped_descriptor = self.file, .bytes = self.bytes },
            &self.checksums,
            memory_bytes,
        );
        if (!self.residency.hold(self.pageBytes(0))) return fail(errno);
        var first: u32 = segment_pages;
        while (first < self.usedEnd()) : (first += segment_pages) self.holdClassMap(first);
        self.residency.io_threads.start(&self.residency) catch return error.NoMemory;
        if (self.checksums.descriptor >= 0) {
            self.probe.start(self.checksums.descriptor) catch return error.NoMemory;
        }
    }

    pub fn close(self: *Arena) void {
        self.probe.stop();
        self.residency.deinit();
        self.checksums.close();
        anonymous_mappings.unmap(self.bytes);
        if (self.file >= 0) _ = std.c.close(self.file);
    }

    /// Move `region`, which has the arena's length, to the arena's address, and close and unlock
    /// the file. The I/O threads must have stopped.
    pub fn replaceMapping(
        self: *Arena,
        region: anonymous_mappings.Region,
    ) anonymous_mappings.Error!void {
        const moved = std.c.mremap(
            region.ptr,
            region.len,
            region.len,
            .{ .MAYMOVE = true, .FIXED = true },
            self.bytes.ptr,
        );
        if (moved == std.c.MAP_FAILED) {
            return error.NoMemory;
        }
        self.residency.detach();
        self.probe.stop();
        self.checksums.close();
        _ = std.c.close(self.file);
        self.file = -1;
    }

    pub fn isFile(self: *const Arena) bool {
        return self.file >= 0;
    }

    /// Write the superblock to the mapping without syncing. This survives a process crash.
    pub fn heartbeat(self: *Arena, generation: u32) void {
        self.block.generation = generation;
        self.block.commit(self.bytes[0..superblock.area_bytes]);
        self.checksums.stamp(self.block.stamp());
    }

    /// Write the superblock and sync it to disk.
    pub fn commit(self: *Arena, errno: *i32) error{System}!void {
        self.heartbeat(self.block.generation);
        if (std.c.msync(self.bytes.ptr, superblock.area_bytes, std.c.MSF.SYNC) != 0) {
            return fail(errno);
        }
    }

    /// Make all earlier writes durable.
    pub fn sync(self: *Arena) error{System}!void {
        if (std.c.fdatasync(self.file) != 0) return error.System;
        try self.checksums.sync();
    }

    pub fn journalArea(self: *Arena) []align(anonymous_mappings.os_page_bytes) u8 {
        return @alignCast(self.bytes[journal_offset..][0..removal_journal.area_bytes]);
    }

    pub fn pageCount(self: *const Arena) u32 {
        return @intCast(self.bytes.len / page_bytes);
    }

    /// Return the first page from which on all pages are unused.
    pub fn usedEnd(self: *const Arena) u32 {
        return self.used_end.load(.acquire);
    }

    /// Whether a page can hold objects.
    pub fn isDataPage(page: u32) bool {
        return page % segment_pages != 0;
    }

    /// Count the data pages from `first`, which is at least 1, up to but not including `end`.
    pub fn countDataPages(first: u32, end: u32) u32 {
        return end - first - ((end - 1) / segment_pages - (first - 1) / segment_pages);
    }

    /// Return the next data page at `usedEnd`, which must exist. Requires the slab lock.
    pub fn takeUnusedPage(self: *Arena) u32 {
        const page = self.used_end.fetchAdd(1, .release);
        if (isDataPage(page)) return page;
        self.holdClassMap(page);
        return self.takeUnusedPage();
    }

    fn holdClassMap(self: *Arena, first: u32) void {
        if (!self.residency.hasFile()) return;
        self.residency.markHeld(self.bytes[classOffset(first)..][0..segment_pages]);
    }

    fn classOffset(page: u32) u64 {
        const within = page % segment_pages;
        return (page - within) * page_bytes + class_map_offset + within;
    }

    pub fn countRecordedHeads(self: *const Arena) u32 {
        var count: u32 = 0;
        for (1..self.usedEnd()) |page| {
            count += @intFromBool(size_class.isHead(self.recordedClass(@intCast(page))));
        }
        return count;
    }

    pub fn pageBytes(self: *const Arena, page: u32) []u8 {
        return self.bytes[@as(usize, page) * page_bytes ..][0..page_bytes];
    }

    /// Return the page limit for object heads. Heads are never paged out, so they get at most half
    /// of the memory budget if the file is larger than memory.
    pub fn headPagesMax(self: *const Arena) u32 {
        if (self.residency.is_memory_limited) {
            return @intCast(self.residency.bytes_max / page_bytes / 2);
        }
        return self.pageCount();
    }

    /// Return `headPagesMax` plus the allowance for the first page of each class.
    pub fn headPagesCeiling(self: *const Arena) u32 {
        return self.headPagesMax() + @min(self.headPagesMax() / 2, size_class.head_count);
    }

    /// Mark every resident part of the arena dirty. The rest has nothing to write back.
    pub fn markResidentDirty(self: *Arena) void {
        for (0..self.usedEnd()) |page| {
            var present: Span = .{
                .page = @intCast(page),
                .mask = self.residency.file.present(@intCast(page)),
            };
            while (present.takeRun()) |run| markDirty(self.bytes[run.offset..][0..run.length]);
        }
    }

    /// Persist a page's size class, so that the recovery scan can find its object headers.
    pub fn recordClass(self: *Arena, page: u32, class: u8) void {
        self.bytes[classOffset(page)] = class +% 1;
        if (class == size_class.none) self.residency.releaseHold(self.pageBytes(page));
    }

    /// Return a page's persisted size class, or `size_class.none` if the value is invalid.
    pub fn recordedClass(self: *const Arena, page: u32) u8 {
        const class = self.bytes[classOffset(page)] -% 1;
        return if (class < size_class.count and isDataPage(page)) class else size_class.none;
    }

    comptime {
        std.debug.assert(journal_offset % anonymous_mappings.os_page_bytes == 0);
        std.debug.assert(journal_offset + removal_journal.area_bytes <= page_bytes);
    }
};

/// Mark pages dirty so that the next sync rewrites them, even if the kernel considers them clean.
/// The contents do not change, so concurrent writers are safe.
pub fn markDirty(bytes: []u8) void {
    var at: usize = 0;
    while (at < bytes.len) : (at += anonymous_mappings.os_page_bytes) {
        _ = @atomicRmw(u8, &bytes[at], .Or, 0, .monotonic);
    }
}

/// Sync part of the mapping to disk. `part` must start at an OS page boundary.
pub fn syncPart(part: []align(anonymous_mappings.os_page_bytes) u8) error{System}!void {
    if (std.c.msync(part.ptr, part.len, std.c.MSF.SYNC) != 0) return error.System;
}
