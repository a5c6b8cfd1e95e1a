//! Reader and writer for the msgpack types that occur in object metadata and in encoding.zig: nil,
//! booleans, numbers, strings, binary data and arrays.

const std = @import("std");

pub const Error = error{Invalid};

const nil = 0xc0;
const boolean_false = 0xc2;
const boolean_true = 0xc3;
const float_64 = 0xcb;
const signed_64 = 0xd3;

pub const Reader = struct {
    rest: []const u8,

    fn take(self: *Reader, count: u64) Error![]const u8 {
        if (count > self.rest.len) return error.Invalid;
        defer self.rest = self.rest[count..];
        return self.rest[0..count];
    }

    fn peek(self: *const Reader) Error!u8 {
        return if (self.rest.len > 0) self.rest[0] else error.Invalid;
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

    pub fn signed(self: *Reader) Error!i64 {
        const tag = try self.peek();
        if (tag >= 0xe0) return @as(i8, @bitCast((try self.take(1))[0]));
        if (tag < 0xd0 or tag > signed_64) {
            return std.math.cast(i64, try self.number()) orelse error.Invalid;
        }
        const byte_count = @as(u64, 1) << @intCast(tag - 0xd0);
        const bits = try self.take(1 + byte_count);
        const unused_bits: u6 = @intCast(64 - 8 * byte_count);
        const shifted: i64 = @bitCast(std.mem.readVarInt(u64, bits[1..], .big) << unused_bits);
        return shifted >> unused_bits;
    }

    /// Read a float or an integer.
    pub fn float(self: *Reader) Error!f64 {
        if (try self.peek() != float_64) return @floatFromInt(try self.signed());
        _ = try self.take(1);
        return @bitCast(try self.bigEndian(8));
    }

    /// Skip the next value if it is nil, and return whether it was.
    pub fn skipNil(self: *Reader) bool {
        self.rest = std.mem.cutPrefix(u8, self.rest, &.{nil}) orelse return false;
        return true;
    }

    pub fn boolean(self: *Reader) Error!bool {
        const tag = try self.bigEndian(1);
        if (tag == boolean_false or tag == boolean_true) return tag == boolean_true;
        return error.Invalid;
    }

    pub fn string(self: *Reader) Error![]const u8 {
        return switch (try self.bigEndian(1)) {
            0xa0...0xbf => |tag| self.take(tag - 0xa0),
            0xd9...0xdb => |tag| self.take(try self.bigEndian(@as(u64, 1) << @intCast(tag - 0xd9))),
            else => error.Invalid,
        };
    }

    /// Read binary data, or null for nil.
    pub fn binary(self: *Reader) Error!?[]const u8 {
        return switch (try self.bigEndian(1)) {
            nil => null,
            0xc4...0xc6 => |tag| {
                return try self.take(try self.bigEndian(@as(u64, 1) << @intCast(tag - 0xc4)));
            },
            else => error.Invalid,
        };
    }

    /// Read binary data or a string.
    pub fn bytes(self: *Reader) Error![]const u8 {
        const tag = try self.peek();
        return if (tag >= 0xc4 and tag <= 0xc6) (try self.binary()).? else self.string();
    }

    /// Each item takes at least 1 byte, so a bogus length is rejected before it is allocated.
    pub fn arrayLength(self: *Reader) Error!u64 {
        const length = switch (try self.bigEndian(1)) {
            0x90...0x9f => |tag| tag - 0x90,
            0xdc => try self.bigEndian(2),
            0xdd => try self.bigEndian(4),
            else => return error.Invalid,
        };
        return if (length <= self.rest.len) length else error.Invalid;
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

/// Writes lengths and unsigned integers in their shortest form. Fails with `error.WriteFailed` if
/// `out` is full or a length is too large for msgpack.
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

    pub fn negative(self: Writer, value: i64) WriteError!void {
        try self.tagged(signed_64, u64, @bitCast(value));
    }

    pub fn float(self: Writer, value: f64) WriteError!void {
        try self.tagged(float_64, u64, @bitCast(value));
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
        try switch (bytes.len) {
            0...0xff => self.tagged(0xc4, u8, bytes.len),
            0x100...0xffff => self.tagged(0xc5, u16, bytes.len),
            else => self.tagged(0xc6, u32, bytes.len),
        };
        try self.out.writeAll(bytes);
    }

    pub fn arrayLength(self: Writer, count: usize) WriteError!void {
        try switch (count) {
            0...15 => self.out.writeByte(@intCast(0x90 + count)),
            16...0xffff => self.tagged(0xdc, u16, count),
            else => self.tagged(0xdd, u32, count),
        };
    }
};
