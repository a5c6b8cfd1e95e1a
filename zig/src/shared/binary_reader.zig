//! Bounds-checked, zero-copy reader for the binary format that Python sends to the engine.
//!
//! Integers are little-endian. Strings are prefixed with a u32 length, and lists with a u32 count.

const std = @import("std");

pub const Error = error{ Invalid, OutOfMemory };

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

    pub fn text(self: *Reader) error{Invalid}![]const u8 {
        return self.take(try self.word());
    }

    pub fn texts(
        self: *Reader,
        memory: std.mem.Allocator,
    ) error{ Invalid, OutOfMemory }![]const []const u8 {
        return self.value([]const []const u8, memory);
    }

    /// Read a value of any type, as `encode` in neuro/engine/abi_constants.py writes it.
    ///
    /// An optional is a list of at most one item.
    /// An integer or bool takes 8 bytes. An enum is its name, a union is its name and its payload,
    /// and a struct or array is its members in order. A type can define `decode` instead. The
    /// result points into the input and into `memory`, which must be an arena.
    pub fn value(self: *Reader, comptime T: type, memory: std.mem.Allocator) Error!T {
        if (T == []const u8) return self.text();
        if (comptime std.meta.hasFn(T, "decode")) return T.decode(self, memory);
        switch (@typeInfo(T)) {
            .void => {},
            .bool => return try self.wide() != 0,
            .int => return std.math.cast(T, try self.wide()) orelse error.Invalid,
            .@"enum" => return std.meta.stringToEnum(T, try self.text()) orelse error.Invalid,
            .optional => |info| {
                return if (try self.word() == 0) null else try self.value(info.child, memory);
            },
            .@"union" => switch (try self.value(std.meta.Tag(T), memory)) {
                inline else => |tag| {
                    return @unionInit(
                        T,
                        @tagName(tag),
                        try self.value(@FieldType(T, @tagName(tag)), memory),
                    );
                },
            },
            .@"struct" => |info| {
                var result: T = undefined;
                inline for (info.field_names) |name| {
                    @field(result, name) = try self.value(@FieldType(T, name), memory);
                }
                return result;
            },
            .array => |info| {
                if (info.child == u8) {
                    if (try self.word() == info.len) {
                        return (try self.take(info.len))[0..info.len].*;
                    }
                    return error.Invalid;
                }
                var result: T = undefined;
                for (&result) |*item| item.* = try self.value(info.child, memory);
                return result;
            },
            .pointer => |info| {
                const count = try self.word();
                // Each item takes at least 4 bytes, so a bogus count is rejected before allocating.
                if (count > (self.bytes.len - self.at) / 4) return error.Invalid;
                const list = try memory.alloc(info.child, count);
                for (list) |*item| item.* = try self.value(info.child, memory);
                return list;
            },
            else => @compileError("cannot decode " ++ @typeName(T)),
        }
    }

    pub fn isAtEnd(self: *const Reader) bool {
        return self.at == self.bytes.len;
    }
};
