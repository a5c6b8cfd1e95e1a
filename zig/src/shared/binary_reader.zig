//! Bounds-checked, zero-copy reader for the binary format that Python sends to the engine.
//!
//! Integers are little-endian. Strings are prefixed with a u32 length, and lists with a u32 count.

const std = @import("std");

pub const Reader = struct {
    bytes: []const u8,
    at: usize = 0,

    pub fn take(self: *Reader, count: usize) error{Invalid}![]const u8 {
        if (self.bytes.len - self.at < count) return error.Invalid;
        defer self.at += count;
        return self.bytes[self.at..][0..count];
    }

    pub fn word(self: *Reader) error{Invalid}!u32 {
        return std.mem.readInt(u32, (try self.take(4))[0..4], .little);
    }

    pub fn wide(self: *Reader) error{Invalid}!u64 {
        return std.mem.readInt(u64, (try self.take(8))[0..8], .little);
    }

    pub fn member(self: *Reader, comptime Enum: type) error{Invalid}!Enum {
        return std.enums.fromInt(Enum, try self.word()) orelse error.Invalid;
    }

    pub fn text(self: *Reader) error{Invalid}![]const u8 {
        return self.take(try self.word());
    }

    pub fn texts(self: *Reader, memory: std.mem.Allocator) error{ Invalid, OutOfMemory }![]const []const u8 {
        const count = try self.word();
        // Each string takes at least 4 bytes, so a bogus count is rejected before allocating.
        if (count > (self.bytes.len - self.at) / 4) return error.Invalid;
        const list = try memory.alloc([]const u8, count);
        for (list) |*one| one.* = try self.text();
        return list;
    }

    pub fn isAtEnd(self: *const Reader) bool {
        return self.at == self.bytes.len;
    }
};
