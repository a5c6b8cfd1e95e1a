//! CRC-32C of the body data in each granule, which is verified whenever a granule is read from
//! disk.
//!
//! The table is a mapped file next to the cache file, with one word per granule. It is indexed by
//! position, so an I/O thread needs no object to verify a read, and a range request reads only its
//! own granules.
//!
//! The table can always be rebuilt. It is reset if it may not match the cache file: after a host
//! crash, or if a version without it has used the cache. Granules without an entry are accepted,
//! and get one when the checksum of their entire body is verified (slab/checksum.zig).
const std = @import("std");
const c = @import("c");
const Atomic = std.atomic.Value;
const crc32c = @import("../crc32c.zig");
const granule_bytes = @import("../size_class.zig").granule_bytes;

/// Appended to the path of the cache file.
const suffix = ".checksums";

/// Checksum of the first `length` bytes of a granule. A length of 0 means that there is no entry.
pub const Entry = packed struct(u64) { crc32c: u32, length: u32 };

pub const GranuleChecksums = struct {
    descriptor: std.c.fd_t = -1,
    /// Empty if there is no table. Granule 0 holds no body data, so its word is the stamp.
    words: []align(std.heap.page_size_min) Atomic(u64) = &.{},

    /// Map the table of the cache file at `path`, and keep its entries if it has the stamp
    /// `expected`. If the disk has no space for the table, the cache runs without one.
    pub fn open(path: [*:0]const u8, arena_bytes: u64, expected: ?u64) GranuleChecksums {
        var name: [std.c.PATH_MAX + suffix.len]u8 = @splat(0);
        _ = std.fmt.bufPrint(name[0 .. name.len - 1], "{s}" ++ suffix, .{path}) catch return .{};
        const file = std.c.open(
            @ptrCast(&name),
            .{ .ACCMODE = .RDWR, .CREAT = true, .CLOEXEC = true },
            @as(std.c.mode_t, 0o600),
        );
        var self: GranuleChecksums = .{ .descriptor = file };
        if (file < 0) return self;
        var found: u64 = 0;
        const is_current = std.c.pread(file, std.mem.asBytes(&found), 8, 0) == 8 and
            found == expected;
        if (!is_current and std.c.ftruncate(file, 0) != 0) return self;
        const count = arena_bytes / granule_bytes;
        if (std.c.ftruncate(file, @intCast(count * 8)) != 0 or
            c.posix_fallocate(file, 0, @intCast(count * 8)) != 0)
        {
            _ = std.c.ftruncate(file, 0);
            return self;
        }
        const address = std.c.mmap(
            null,
            count * 8,
            .{ .READ = true, .WRITE = true },
            .{ .TYPE = .SHARED },
            file,
            0,
        );
        if (address == std.c.MAP_FAILED) return self;
        const mapping: [*]align(std.heap.page_size_min) Atomic(u64) = @ptrCast(@alignCast(address));
        self.words = mapping[0..count];
        return self;
    }

    pub fn close(self: *GranuleChecksums) void {
        if (self.words.len != 0) _ = std.c.munmap(@ptrCast(self.words.ptr), self.words.len * 8);
        if (self.descriptor >= 0) _ = std.c.close(self.descriptor);
        self.* = .{};
    }

    /// Record which version of the superblock the table belongs to.
    pub fn stamp(self: *GranuleChecksums, value: u64) void {
        if (self.words.len != 0) self.words[0].store(value, .release);
    }

    /// Make the table durable. Blocking.
    pub fn sync(self: *GranuleChecksums) error{System}!void {
        if (self.words.len != 0 and std.c.fdatasync(self.descriptor) != 0) return error.System;
    }

    // In the following functions, `offset` is a position in the cache file.

    pub fn get(self: *const GranuleChecksums, offset: u64) Entry {
        const bits: u64 = if (self.words.len == 0)
            0
        else
            self.words[offset / granule_bytes].load(.acquire);
        return @bitCast(bits);
    }

    pub fn set(self: *GranuleChecksums, offset: u64, entry: Entry) void {
        if (self.words.len != 0) {
            self.words[offset / granule_bytes].store(@bitCast(entry), .release);
        }
    }

    /// Record that `data` was appended to a body at `offset`, and return the body's checksum
    /// `body_crc32c` extended by it. The data is read only once for both.
    pub fn append(self: *GranuleChecksums, offset: u64, data: []const u8, body_crc32c: u32) u32 {
        if (self.words.len == 0) return crc32c.extend(body_crc32c, data);
        var sum = body_crc32c;
        var done: usize = 0;
        while (done < data.len) {
            const before: u32 = @intCast((offset + done) % granule_bytes);
            const length: u32 = @intCast(@min(data.len - done, granule_bytes - before));
            const part = crc32c.of(data[done..][0..length]);
            const own = if (before == 0)
                part
            else
                crc32c.combine(self.get(offset + done).crc32c, part, length);
            self.set(offset + done, .{ .crc32c = own, .length = before + length });
            sum = crc32c.combine(sum, part, length);
            done += length;
        }
        return sum;
    }

    /// Verify `bytes`, the contents of up to 64 granules from `offset` on. Returns a mask in which
    /// bit n is set if granule n has an entry and does not match it.
    pub fn findCorrupt(self: *const GranuleChecksums, offset: u64, bytes: []const u8) u64 {
        const count = bytes.len / granule_bytes;
        var corrupt: u64 = 0;
        var sums: [4]u32 = undefined;
        for (0..count) |number| {
            const entry = self.get(offset + number * granule_bytes);
            const rest = bytes[number * granule_bytes ..];
            const is_grouped = number < count / 4 * 4;
            if (is_grouped and number % 4 == 0) {
                sums = crc32c.ofFour(granule_bytes, rest[0 .. 4 * granule_bytes]);
            }
            const is_full = entry.length >= granule_bytes;
            const sum = if (is_grouped and is_full)
                sums[number % 4]
            else
                crc32c.of(rest[0..@min(entry.length, granule_bytes)]);
            corrupt |= @as(u64, @intFromBool(sum != entry.crc32c)) << @intCast(number);
        }
        return corrupt;
    }
};
