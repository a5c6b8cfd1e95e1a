//! The arena: one mapping of memory or of a file, cut into pages of 1 MiB.
//!
//! Owns: the mapping, the file and its lock, page 0 (superblock, class of every page, removal journal).
//! Never: what stands in the other pages. A file that cannot be used again is emptied before it is used
//! anew, so that nothing in it ever comes back.

const std = @import("std");
const memory = @import("../memory.zig");
const size_class = @import("../size_class.zig");
const journal = @import("journal.zig");
const superblock = @import("superblock.zig");
const Span = @import("../disk/residency_bitmap.zig").Span;
const Residency = @import("../disk/residency.zig").Residency;
const c = std.c;

pub const page_bytes = size_class.page_bytes;
pub const pages_min = 8;
pub const bytes_max: u64 = 256 << 30;
const class_map_offset = superblock.area_bytes;
const journal_offset = class_map_offset + bytes_max / page_bytes;

pub const Arena = struct {
    bytes: memory.Region,
    file: c.fd_t,
    block: superblock.Superblock,
    /// What the file was when it was opened.
    previous: superblock.Previous,
    /// Set up by `manageMemory`.
    residency: Residency = .{},

    pub const OpenError = memory.Error || error{System};

    /// `errno` gets the reason of error.System; EWOULDBLOCK when another process holds the file.
    pub fn open(
        failpoint: *memory.Failpoint,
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
            self.bytes = try memory.map(failpoint, length);
            return self;
        };
        if (!failpoint.passes()) return error.NoMemory;
        const flags: c.O = .{ .ACCMODE = .RDWR, .CREAT = true, .CLOEXEC = true };
        self.file = c.open(name, flags, @as(c.mode_t, 0o600));
        if (self.file < 0) return fail(errno);
        errdefer _ = c.close(self.file);
        if (c.flock(self.file, c.LOCK.EX | c.LOCK.NB) != 0) return fail(errno);
        self.judge(length);
        if (!self.previous.isKept() and c.ftruncate(self.file, 0) != 0) return fail(errno);
        try self.mapFile(length, errno);
        errdefer memory.unmap(self.bytes);
        if (self.previous.isKept()) self.block.takeOver(self.previous);
        // Both copies: the one of an orderly end must not be what is left when the other is lost.
        self.heartbeat(self.block.generation);
        try self.commit(errno);
        return self;
    }

    /// Reads the superblock, by calls: a mapping of a file that is too short would end the process.
    fn judge(self: *Arena, length: u64) void {
        var area: [superblock.area_bytes]u8 = @splat(0);
        const size: u64 = @intCast(@max(0, c.lseek(self.file, 0, c.SEEK.END)));
        if (size == 0) return;
        self.previous = .damaged;
        if (size < page_bytes) return;
        var read: usize = 0;
        while (read < area.len) {
            const count = c.pread(self.file, area[read..].ptr, area.len - read, @intCast(read));
            if (count <= 0) return;
            read += @intCast(count);
        }
        var shift: superblock.Shift = .{};
        const found = superblock.Superblock.read(&area, &shift) orelse return;
        self.previous = found.judge(length, shift);
        if (self.previous.isKept() and size != length) self.previous = .damaged;
        if (self.previous.isKept()) self.block = found;
    }

    fn mapFile(self: *Arena, length: u64, errno: *i32) OpenError!void {
        if (c.ftruncate(self.file, @intCast(length)) != 0) return fail(errno);
        // Reserved now: a full disk must be an error here, not SIGBUS in the middle of a store.
        const reserved = posix_fallocate(self.file, 0, @intCast(length));
        if (reserved != 0) {
            // What was reserved before the disk was full would keep it full, for every other program too.
            if (!self.previous.isKept()) _ = c.ftruncate(self.file, 0);
            errno.* = reserved;
            return error.System;
        }
        const protection: c.PROT = .{ .READ = true, .WRITE = true };
        const address = c.mmap(null, length, protection, .{ .TYPE = .SHARED }, self.file, 0);
        if (address == c.MAP_FAILED) return fail(errno);
        self.bytes = @as([*]align(memory.os_page_bytes) u8, @ptrCast(@alignCast(address)))[0..length];
    }

    fn fail(errno: *i32) error{System} {
        errno.* = c._errno().*;
        return error.System;
    }

    /// For an arena with a file, which must not move afterwards: so many of its bytes may be in memory; 0: all.
    pub fn manageMemory(self: *Arena, failpoint: *memory.Failpoint, path: [*:0]const u8, memory_bytes: u64, errno: *i32) OpenError!void {
        const descriptor = c.open(path, .{ .ACCMODE = .RDWR, .CLOEXEC = true });
        if (descriptor < 0) return fail(errno);
        try self.residency.init(failpoint, path, .{ .descriptor = descriptor, .bytes = self.bytes }, memory_bytes);
        if (!self.residency.hold(self.pageBytes(0))) return fail(errno);
        self.residency.loaders.start(&self.residency) catch return error.NoMemory;
    }

    pub fn close(self: *Arena) void {
        self.residency.deinit();
        memory.unmap(self.bytes);
        if (self.file >= 0) _ = c.close(self.file);
    }

    pub fn isFile(self: *const Arena) bool {
        return self.file >= 0;
    }

    /// Writes the superblock to the mapping: what a process that is killed leaves.
    pub fn heartbeat(self: *Arena, generation: u32) void {
        self.block.generation = generation;
        self.block.commit(self.bytes[0..superblock.area_bytes]);
    }

    /// Writes the superblock, durably.
    pub fn commit(self: *Arena, errno: *i32) error{System}!void {
        self.block.commit(self.bytes[0..superblock.area_bytes]);
        if (msync(self.bytes.ptr, superblock.area_bytes, ms_sync) != 0) return fail(errno);
    }

    /// Everything written so far is durable.
    pub fn sync(self: *Arena) error{System}!void {
        if (c.fdatasync(self.file) != 0) return error.System;
    }

    pub fn journalArea(self: *Arena) []align(memory.os_page_bytes) u8 {
        return @alignCast(self.bytes[journal_offset..][0..journal.area_bytes]);
    }

    pub fn pageCount(self: *const Arena) u32 {
        return @intCast(self.bytes.len / page_bytes);
    }

    pub fn pageBytes(self: *const Arena, page: u32) []u8 {
        return self.bytes[@as(usize, page) * page_bytes ..][0..page_bytes];
    }

    /// Heads stay in memory, so they may have half of it where it is scarce.
    pub fn headPagesMax(self: *const Arena) u32 {
        return if (self.residency.is_scarce) @intCast(self.residency.bytes_max / page_bytes / 2) else self.pageCount();
    }

    /// `soil` for all that is in memory: of the rest there is nothing to write.
    pub fn soilPresent(self: *Arena) void {
        for (0..self.pageCount()) |page| {
            var present: Span = .{ .page = @intCast(page), .mask = self.residency.file.present(@intCast(page)) };
            while (present.takeRun()) |run| soil(self.bytes[run.offset..][0..run.length]);
        }
    }

    /// Written beside each change of a page's class, so that an attach can find the headers.
    pub fn recordClass(self: *Arena, page: u32, class: u8) void {
        self.bytes[class_map_offset + page] = class +% 1;
        if (class == size_class.none) self.residency.letGo(self.pageBytes(page));
    }

    /// What recordClass has written; size_class.none for anything that is no class.
    pub fn recordedClass(self: *const Arena, page: u32) u8 {
        const class = self.bytes[class_map_offset + page] -% 1;
        return if (class < size_class.count) class else size_class.none;
    }

    comptime {
        std.debug.assert(journal_offset % memory.os_page_bytes == 0);
        std.debug.assert(journal_offset + journal.area_bytes <= page_bytes);
    }
};

/// Has the system write every page again at the next sync, whatever it believes; their bytes stay, also
/// while others write them.
pub fn soil(bytes: []u8) void {
    var at: usize = 0;
    while (at < bytes.len) : (at += memory.os_page_bytes) _ = @atomicRmw(u8, &bytes[at], .Or, 0, .monotonic);
}

/// Durable when it returns without error. `part` starts at a page of the system.
pub fn syncPart(part: []align(memory.os_page_bytes) u8) error{System}!void {
    if (msync(part.ptr, part.len, ms_sync) != 0) return error.System;
}

const ms_sync = 4;
extern "c" fn msync(address: *align(memory.os_page_bytes) anyopaque, length: usize, flags: c_int) c_int;
extern "c" fn posix_fallocate(fd: c.fd_t, offset: c.off_t, length: c.off_t) c_int;
