//! A mapped file, as the kernel is told what to do with its pages.
//!
//! Owns: the system calls that bring bytes into memory, write them, and let them go. Never: which bytes, or when.
//! All of them but `present` may wait for the disk, so no thread that serves makes one.
const std = @import("std");
const size_class = @import("../size_class.zig");

const c = std.c;
const granule_bytes = size_class.granule_bytes;
/// One piece of advice reads no more than the device's read-ahead, which is this much or more.
const advice_bytes = 128 << 10;
const zeros: [granule_bytes]u8 = @splat(0);

pub const File = struct {
    /// Opened for this alone: an error of writing is told once to each open file, and the arena's own must hear it too.
    descriptor: c.fd_t = -1,
    bytes: []u8 = &.{},

    /// In memory and mapped when this returns. False: the disk cannot read them.
    pub fn read(self: *const File, offset: u64, length: u64) bool {
        // Page faults would ask for a part at a time, and wait for each.
        self.advise(offset, length, advice_will_need);
        var at: u64 = advice_bytes;
        while (at < length) : (at += advice_bytes) self.advise(offset + at, @min(advice_bytes, length - at), advice_will_need);
        if (madvise(self.bytes.ptr + offset, length, advice_populate_read) == 0) return true;
        if (c._errno().* == @backingInt(c.E.FAULT) or c._errno().* == @backingInt(c.E.HWPOISON)) return false;
        // Before Linux 5.14, or short of memory.
        at = 0;
        while (at < length) : (at += std.heap.page_size_min) {
            const byte: *const volatile u8 = &self.bytes[offset + at];
            _ = byte.*;
        }
        return true;
    }

    /// Writes, and zeros up to the end of the last granule: a page that is written in part would have to be read first.
    pub fn write(self: *const File, offset: u64, data: []const u8) bool {
        const padding = zeros[0 .. std.mem.alignForward(u64, offset + data.len, granule_bytes) - offset - data.len];
        return self.writeAll(offset, data) and self.writeAll(offset + data.len, padding);
    }

    fn writeAll(self: *const File, offset: u64, data: []const u8) bool {
        var done: usize = 0;
        while (done < data.len) {
            const count = c.pwrite(self.descriptor, data.ptr + done, data.len - done, @intCast(offset + done));
            if (count <= 0) return false;
            done += @intCast(count);
        }
        return true;
    }

    /// Sends what has changed on its way to the disk. It waits only where the disk has too much to do already.
    pub fn writeBehind(self: *const File, offset: u64, length: u64) void {
        _ = sync_file_range(self.descriptor, @intCast(offset), @intCast(length), range_write);
    }

    /// The first of three steps that give memory back: what has changed in it is on its way to the disk.
    pub fn unmap(self: *const File, offset: u64, length: u64) void {
        _ = madvise(self.bytes.ptr + offset, length, advice_dont_need);
        self.writeBehind(offset, length);
    }

    /// The second. False: the disk has refused these or other bytes, which is said to one caller only.
    pub fn waitForDisk(self: *const File, offset: u64, length: u64) bool {
        return sync_file_range(self.descriptor, @intCast(offset), @intCast(length), range_write | range_wait) == 0;
    }

    /// The third.
    pub fn discard(self: *const File, offset: u64, length: u64) void {
        self.advise(offset, length, advice_dont_need);
    }

    /// The granules of a page of the arena that the kernel has in memory now.
    pub fn present(self: *const File, page: u32) u64 {
        var states: [size_class.page_bytes / 4096]u8 = undefined;
        if (mincore(self.bytes.ptr + @as(u64, page) * size_class.page_bytes, size_class.page_bytes, &states) != 0) return 0;
        const unit: usize = @intCast(getpagesize());
        var found: u64 = 0;
        for (0..size_class.granules_per_page) |granule| {
            const parts = states[granule * granule_bytes / unit ..][0..@max(1, granule_bytes / unit)];
            var all: u8 = 1;
            for (parts) |state| all &= state;
            found |= @as(u64, all) << @intCast(granule);
        }
        return found;
    }

    fn advise(self: *const File, offset: u64, length: u64, advice: c_int) void {
        _ = posix_fadvise(self.descriptor, @intCast(offset), @intCast(length), advice);
    }
};

const advice_will_need = 3;
const advice_dont_need = 4;
const advice_populate_read = 22;
const range_write = 2;
/// Before and after.
const range_wait = 1 | 4;

extern "c" fn getpagesize() c_int;
extern "c" fn madvise(address: [*]u8, length: usize, advice: c_int) c_int;
extern "c" fn mincore(address: [*]u8, length: usize, states: [*]u8) c_int;
extern "c" fn posix_fadvise(descriptor: c.fd_t, offset: c.off_t, length: c.off_t, advice: c_int) c_int;
extern "c" fn sync_file_range(descriptor: c.fd_t, offset: c.off_t, length: c.off_t, flags: c_uint) c_int;
