//! System calls that read, write back and drop ranges of the memory-mapped cache file.
//!
//! All functions except `present` may block on the disk, so serving threads must not call them.
const std = @import("std");
const c = @import("c");
const size_class = @import("../size_class.zig");

const granule_bytes = size_class.granule_bytes;
/// Bytes per fadvise call. One call reads at most the device's read-ahead, which is at least this.
const advice_bytes = 128 << 10;
const zeros: [granule_bytes]u8 = @splat(0);

pub const File = struct {
    /// A dedicated descriptor. The kernel reports a write error once per open file, and the arena's
    /// own descriptor must see it too.
    descriptor: std.c.fd_t = -1,
    /// The descriptor of the mapping, which the arena owns.
    mapped_descriptor: std.c.fd_t = -1,
    bytes: []u8 = &.{},

    /// Read a range into memory and map it. Returns false on a disk error.
    pub fn read(self: *const File, offset: u64, length: u64) bool {
        // Start read-ahead, because page faults would read the range piece by piece.
        self.advise(offset, length, c.POSIX_FADV_WILLNEED);
        var at: u64 = advice_bytes;
        while (at < length) : (at += advice_bytes) {
            self.advise(offset + at, @min(advice_bytes, length - at), c.POSIX_FADV_WILLNEED);
        }
        if (c.madvise(self.bytes.ptr + offset, length, c.MADV_POPULATE_READ) == 0) return true;
        if (std.c._errno().* == c.EFAULT or
            std.c._errno().* == c.EHWPOISON)
        {
            return false;
        }
        // Fall back to touching each page: Linux is older than 5.14, or memory is short.
        at = 0;
        while (at < length) : (at += std.heap.page_size_min) {
            const byte: *const volatile u8 = &self.bytes[offset + at];
            _ = byte.*;
        }
        return true;
    }

    /// Write `data`, zero-padded to a granule boundary so that the kernel need not read a partial
    /// page first. Returns false on error.
    pub fn write(self: *const File, offset: u64, data: []const u8) bool {
        const padded_end = std.mem.alignForward(u64, offset + data.len, granule_bytes);
        const padding = zeros[0 .. padded_end - offset - data.len];
        return self.writeAll(offset, data) and self.writeAll(offset + data.len, padding);
    }

    fn writeAll(self: *const File, offset: u64, data: []const u8) bool {
        var done: usize = 0;
        while (done < data.len) {
            const count = std.c.pwrite(
                self.descriptor,
                data.ptr + done,
                data.len - done,
                @intCast(offset + done),
            );
            if (count <= 0) return false;
            done += @intCast(count);
        }
        return true;
    }

    /// Start write-back of a range. Blocks only if the disk queue is full.
    pub fn writeBehind(self: *const File, offset: u64, length: u64) void {
        _ = c.sync_file_range(
            self.descriptor,
            @intCast(offset),
            @intCast(length),
            c.SYNC_FILE_RANGE_WRITE,
        );
    }

    /// Unmap a range and start its write-back. This is step 1 of 3 in releasing memory.
    pub fn unmap(self: *const File, offset: u64, length: u64) void {
        _ = c.madvise(self.bytes.ptr + offset, length, c.MADV_DONTNEED);
        self.writeBehind(offset, length);
    }

    /// Wait for write-back (step 2). Returns false if any write to the file failed, which only one
    /// caller is told.
    pub fn waitForDisk(self: *const File, offset: u64, length: u64) bool {
        const flags = c.SYNC_FILE_RANGE_WRITE_AND_WAIT;
        return c.sync_file_range(self.descriptor, @intCast(offset), @intCast(length), flags) == 0;
    }

    /// Drop a range from the page cache (step 3).
    pub fn discard(self: *const File, offset: u64, length: u64) void {
        self.advise(offset, length, c.POSIX_FADV_DONTNEED);
    }

    /// Return the start and end of the range that shares a kernel page table with `offset`.
    pub fn findPageTable(self: *const File, offset: u64) [2]u64 {
        const unit: u64 = @intCast(c.getpagesize());
        const covered = unit * (unit / @sizeOf(u64));
        const base = @intFromPtr(self.bytes.ptr);
        const start = std.mem.alignBackward(u64, base + offset, covered);
        return .{ start -| base, @min(start + covered - base, self.bytes.len) };
    }

    /// Map a range again, which frees its page tables. Other threads may access it meanwhile.
    pub fn remap(self: *const File, offset: u64, length: u64) void {
        const start: [*]align(std.heap.page_size_min) u8 = @alignCast(self.bytes.ptr + offset);
        const address = std.c.mmap(
            start,
            length,
            .{ .READ = true, .WRITE = true },
            .{ .TYPE = .SHARED, .FIXED = true },
            self.mapped_descriptor,
            @intCast(offset),
        );
        // A failure is harmless if the old mapping remains. A hole cannot be repaired, because
        // another thread may have mapped something there.
        if (address == std.c.MAP_FAILED and std.c.msync(start, length, std.c.MSF.ASYNC) != 0) {
            @panic("out of kernel memory: part of the cache file is no longer mapped");
        }
    }

    /// Return the mask of a slab page's granules that are in the page cache.
    pub fn present(self: *const File, page: u32) u64 {
        var states: [size_class.page_bytes / 4096]u8 = undefined;
        const start = self.bytes.ptr + @as(u64, page) * size_class.page_bytes;
        if (c.mincore(start, size_class.page_bytes, &states) != 0) {
            return 0;
        }
        const unit: usize = @intCast(c.getpagesize());
        var found: u64 = 0;
        for (0..size_class.granules_per_page) |granule| {
            const part_count = @max(1, granule_bytes / unit);
            const parts = states[granule * granule_bytes / unit ..][0..part_count];
            var all: u8 = 1;
            for (parts) |state| all &= state;
            found |= @as(u64, all) << @intCast(granule);
        }
        return found;
    }

    fn advise(self: *const File, offset: u64, length: u64, advice: c_int) void {
        _ = c.posix_fadvise(self.descriptor, @intCast(offset), @intCast(length), advice);
    }
};
