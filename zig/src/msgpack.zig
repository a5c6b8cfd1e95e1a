//! Reader and writer for the msgpack types that occur in object metadata: nil, booleans, unsigned
//! integers, strings, binary data and arrays. The writer uses the shortest form of each value.

const std = @import("std");

pub const Error = error{Invalid};

const nil = 0xc0;
const boolean_false = 0xc2;
const boolean_true = 0xc3;

pub const Reader = struct {
    rest: []const u8,

    fn take(self: *Reader, count: u64) Error![]const u8 {
        if (count > self.rest.len) return error.Invalid;
        defer self.rest = self.rest[count..];
        return self.rest[0..count];
    }

    fn bigEndian(self: *Reader, byte_count: u64) Error!u64 {
        return std.mem.readVarInt(u64, try self.take(byte_count), .big);
    }

    pub fn number(self: *Reader) Error!u64 {
        return switch (try self.bigEndian(1)) {
            0x00...0x7f => |tag| tag,
            0xcc...0xcf => |tag| self.bigEndian(@as(u64, 1) << @intCast(tag - 0xcc)),
            else => error.Invalid,
        };
    }

    pub fn boolean(self: *Reader) Error!bool {
        const tag = try self.bigEndian(1);
        if (tag == boolean_false or tag == boolean_true) return tag == boolean_true;
        return error.Invalid;
    }

    pub fn string(self: *Reader) Error![]const u8 {
        return switch (try self.bigEndian(1)) {
            0xa0...0xbf => |tag| self.take(tag - 0xa0),
            0xd9, 0xda => |tag| self.take(try self.bigEndian(tag - 0xd8)),
            else => error.Invalid,
        };
    }

    /// Read binary data, or null for nil.
    pub fn binary(self: *Reader) Error!?[]const u8 {
        return switch (try self.bigEndian(1)) {
            nil => null,
            0xc4, 0xc5 => |tag| try self.take(try self.bigEndian(tag - 0xc3)),
            else => error.Invalid,
        };
    }

    pub fn arrayLength(self: *Reader) Error!u64 {
        return switch (try self.bigEndian(1)) {
            0x90...0x9f => |tag| tag - 0x90,
            0xdc => self.bigEndian(2),
            else => error.Invalid,
        };
    }

    /// Skip `count` values, including the items of arrays.
    pub fn skip(self: *Reader, count: u64) Error!void {
        var left = count;
        while (left > 0) : (left -= 1) switch (try self.bigEndian(1)) {
            0x00...0x7f, nil, boolean_false, boolean_true, 0xe0...0xff => {},
            0x90...0x9f => |tag| left += tag - 0x90,
            0xdc => left += try self.bigEndian(2),
            0xa0...0xbf => |tag| _ = try self.take(tag - 0xa0),
            0xc4, 0xd9 => _ = try self.take(try self.bigEndian(1)),
            0xc5, 0xda => _ = try self.take(try self.bigEndian(2)),
            0xcc...0xd3 => |tag| _ = try self.take(@as(u64, 1) << @intCast(tag & 3)),
            else => return error.Invalid,
        };
    }
};

/// Fails with `error.WriteFailed` if `out` is full or a length does not fit 16 bits.
pub const Writer = struct {
    out: *std.Io.Writer,

    const WriteError = std.Io.Writer.Error;

    fn tagged(self: Writer, tag: u8, comptime T: type, value: u64) WriteError!void {
        try self.out.writeByte(tag);
        try self.out.writeInt(T, std.math.cast(T, value) orelse return error.WriteFailed, .big);
    }

    pub fn number(self: Writer, value: u64) WriteError!void {
        if (value < 0x80) return self.out.writeByte(@intCast(value));
        inline for (.{ u8, u16, u32, u64 }, 0xcc..) |T, tag| {
            if (value <= std.math.maxInt(T)) return self.tagged(tag, T, value);
        }
    }

    pub fn boolean(self: Writer, value: bool) WriteError!void {
        try self.out.writeByte(if (value) boolean_true else boolean_false);
    }

    pub fn string(self: Writer, text: []const u8) WriteError!void {
        try switch (text.len) {
            0...31 => self.out.writeByte(@intCast(0xa0 + text.len)),
            32...255 => self.tagged(0xd9, u8, text.len),
            else => self.tagged(0xda, u16, text.len),
        };
        try self.out.writeAll(text);
    }

    /// Write binary data, or nil for null.
    pub fn binary(self: Writer, value: ?[]const u8) WriteError!void {
        const bytes = value orelse return self.out.writeByte(nil);
        try if (bytes.len < 256)
            self.tagged(0xc4, u8, bytes.len)
        else
            self.tagged(0xc5, u16, bytes.len);
        try self.out.writeAll(bytes);
    }

    pub fn arrayLength(self: Writer, count: usize) WriteError!void {
        try if (count < 16)
            self.out.writeByte(@intCast(0x90 + count))
        else
            self.tagged(0xdc, u16, count);
    }
};
