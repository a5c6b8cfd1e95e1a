//! The encoding of all values that Python and the engine exchange: msgpack, in a shape that follows
//! from the Zig type. neuro/abi has the Python side, which is generated from the same types.
//!
//! | Zig                | msgpack                       | Python                     |
//! |--------------------|-------------------------------|----------------------------|
//! | bool, integer, f64 | the same                      | bool, int, float           |
//! | void, null         | nil                           | None                       |
//! | []const u8, [N]u8  | binary data, or a string      | bytes, or str as UTF-8     |
//! | slice, array       | array                         | tuple, or any collection   |
//! | struct             | array of its fields, in order | NamedTuple                 |
//! | enum               | its name, with `-` for `_`    | StrEnum                    |
//! | tagged union       | array of its tag and payload  | tuple of a str and a value |
//!
//! A type that is built from a simpler value declares that value's type as `Wire`, and converts it
//! in `fromWire`. For example, Python sends a wildcard pattern as text, and the engine splits it.

const std = @import("std");
const msgpack = @import("msgpack.zig");
const Allocator = std.mem.Allocator;

pub const Error = error{ Invalid, OutOfMemory };

/// A value that is passed on in its encoded form, for a receiver that decodes it later or into its
/// own memory.
pub fn Encoded(comptime T: type) type {
    return struct {
        bytes: []const u8,

        pub const Decoded = T;
    };
}

/// Decode a complete value. The result points into `bytes` and into `memory`, which must be an
/// arena. A number that does not fit its type is an error.
pub fn decode(comptime T: type, bytes: []const u8, memory: Allocator) Error!T {
    var reader = msgpack.Reader{ .rest = bytes };
    const value = try read(T, &reader, memory);
    return if (reader.rest.len == 0) value else error.Invalid;
}

/// Read the next value; see `decode`.
pub fn read(comptime T: type, reader: *msgpack.Reader, memory: Allocator) Error!T {
    if (T == []const u8) return reader.bytes();
    if (comptime declares(T, "Decoded")) return .{ .bytes = try reader.bytes() };
    if (comptime declares(T, "Wire")) return T.fromWire(memory, try read(T.Wire, reader, memory));
    switch (@typeInfo(T)) {
        .void => if (!reader.skipNil()) return error.Invalid,
        .bool => return reader.boolean(),
        .float => return reader.float(),
        .int => |info| {
            if (info.signedness == .unsigned) {
                return std.math.cast(T, try reader.number()) orelse error.Invalid;
            }
            // An i64 is a time. 48 bits leave room for any arithmetic on it.
            return std.math.cast(if (T == i64) i48 else T, try reader.signed()) orelse
                error.Invalid;
        },
        .@"enum" => return std.enums.values(T)[try findName(namesOf(T), try reader.bytes())],
        .optional => |info| {
            return if (reader.skipNil()) null else try read(info.child, reader, memory);
        },
        .@"union" => {
            if (try reader.arrayLength() != 2) return error.Invalid;
            switch (try read(std.meta.Tag(T), reader, memory)) {
                inline else => |tag| {
                    const payload = try read(@FieldType(T, @tagName(tag)), reader, memory);
                    return @unionInit(T, @tagName(tag), payload);
                },
            }
        },
        .@"struct" => |info| {
            if (try reader.arrayLength() != info.field_names.len) return error.Invalid;
            var result: T = undefined;
            inline for (info.field_names, info.field_types) |name, Field| {
                @field(result, name) = try read(Field, reader, memory);
            }
            return result;
        },
        .array => |info| {
            if (info.child == u8) {
                const bytes = try reader.bytes();
                return if (bytes.len == info.len) bytes[0..info.len].* else error.Invalid;
            }
            if (try reader.arrayLength() != info.len) return error.Invalid;
            var result: T = undefined;
            for (&result) |*item| item.* = try read(info.child, reader, memory);
            return result;
        },
        .pointer => |info| {
            const is_single = info.size == .one;
            const count = if (is_single) 1 else try reader.arrayLength();
            const items = try memory.alloc(info.child, count);
            for (items) |*item| item.* = try read(info.child, reader, memory);
            return if (is_single) &items[0] else items;
        },
        else => @compileError("cannot decode " ++ @typeName(T)),
    }
}

/// Write a value. A type with a `Wire` must also have `toWire`.
pub fn write(out: *std.Io.Writer, value: anytype) std.Io.Writer.Error!void {
    const T = @TypeOf(value);
    const writer = msgpack.Writer{ .out = out };
    if (T == []const u8) return writer.binary(value);
    if (comptime declares(T, "Wire")) return write(out, value.toWire());
    switch (@typeInfo(T)) {
        .void => try writer.binary(null),
        .bool => try writer.boolean(value),
        .float => try writer.float(value),
        .int => try if (value < 0) writer.negative(value) else writer.number(@intCast(value)),
        .@"enum" => {
            const index = std.mem.indexOfScalar(T, std.enums.values(T), value).?;
            try writer.string(namesOf(T)[index]);
        },
        .optional => try if (value) |present| write(out, present) else write(out, {}),
        .@"union" => {
            try writer.arrayLength(2);
            try write(out, std.meta.activeTag(value));
            switch (value) {
                inline else => |payload| try write(out, payload),
            }
        },
        .@"struct" => |info| {
            try writer.arrayLength(info.field_names.len);
            inline for (info.field_names) |name| try write(out, @field(value, name));
        },
        .array => |info| try write(out, @as([]const info.child, &value)),
        .pointer => |info| {
            if (info.size == .one) return write(out, value.*);
            try writer.arrayLength(value.len);
            for (value) |item| try write(out, item);
        },
        else => @compileError("cannot encode " ++ @typeName(T)),
    }
}

/// Return the number of bytes that `write` produces.
pub fn measure(value: anytype) usize {
    var buffer: [256]u8 = undefined;
    var counter = std.Io.Writer.Discarding.init(&buffer);
    write(&counter.writer, value) catch unreachable;
    return @intCast(counter.fullCount());
}

/// Write a value to a buffer of at least `measure` bytes, and return the part that it takes.
pub fn encodeInto(buffer: []u8, value: anytype) []u8 {
    var out = std.Io.Writer.fixed(buffer);
    write(&out, value) catch unreachable;
    return out.buffered();
}

/// Return a value's encoding in new memory.
pub fn encode(memory: Allocator, value: anytype) error{OutOfMemory}![]u8 {
    return encodeInto(try memory.alloc(u8, measure(value)), value);
}

/// Whether `T` is a struct with this public declaration.
pub fn declares(comptime T: type, comptime name: []const u8) bool {
    return @typeInfo(T) == .@"struct" and @hasDecl(T, name);
}

/// Return the encoded names of an enum's values, in order. An enum can spell them itself in `code`.
pub fn namesOf(comptime T: type) []const []const u8 {
    return comptime names: {
        @setEvalBranchQuota(100_000);
        var names: []const []const u8 = &.{};
        for (std.enums.values(T)) |value| {
            var text = @tagName(value)[0..].*;
            std.mem.replaceScalar(u8, &text, '_', '-');
            const hyphenated = text;
            names = names ++ [_][]const u8{if (@hasDecl(T, "code")) value.code() else &hyphenated};
        }
        break :names names;
    };
}

fn findName(names: []const []const u8, wanted: []const u8) error{Invalid}!usize {
    for (names, 0..) |name, index| {
        if (std.mem.eql(u8, name, wanted)) return index;
    }
    return error.Invalid;
}

const Sample = struct {
    count: u64,
    offset: i64,
    share: f64,
    digest: [2]u8,
    texts: []const ?[]const u8,
    action: union(enum) { none, set_cookie: enum { no_store, strip } },
};

test "a value survives encoding, and no truncated encoding is accepted" {
    var arena = std.heap.ArenaAllocator.init(std.testing.allocator);
    defer arena.deinit();
    const sample = Sample{
        .count = std.math.maxInt(u64),
        .offset = -70_000,
        .share = 0.25,
        .digest = "ab".*,
        .texts = &.{ null, "", &@as([70_000]u8, @splat('x')) },
        .action = .{ .set_cookie = .no_store },
    };
    const bytes = try encode(arena.allocator(), sample);
    try std.testing.expectEqualDeep(sample, try decode(Sample, bytes, arena.allocator()));
    for (0..bytes.len) |length| {
        const result = decode(Sample, bytes[0..length], arena.allocator());
        try std.testing.expectError(error.Invalid, result);
    }
}

test "values of another type or beyond a type's range are rejected" {
    const memory = std.testing.failing_allocator;
    try std.testing.expectError(error.Invalid, decode(u8, "\xcd\x01\x00", memory));
    try std.testing.expectError(error.Invalid, decode(u64, "\xff", memory));
    try std.testing.expectError(error.Invalid, decode(bool, "\x01", memory));
    try std.testing.expectError(error.Invalid, decode(enum { a }, "\xa1b", memory));
    try std.testing.expectError(error.Invalid, decode([]const u64, "\xdd\xff\xff\xff\xff", memory));
    try std.testing.expectError(error.Invalid, decode(u8, "\x01\x01", memory));
}
