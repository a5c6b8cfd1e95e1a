//! Calls a Zig function with arguments from an `nc_value` array, and encodes its result the same
//! way.
//!
//! The conversion follows from the function's signature, so binding a function needs no C
//! declaration:
//!
//! | Zig                   | Python                                           |
//! |-----------------------|--------------------------------------------------|
//! | bool, integer, f64    | bool, int, float. Arguments saturate.            |
//! | optional              | None or the value                                |
//! | []const u8            | bytes                                            |
//! | slice                 | tuple. An argument may be any collection.        |
//! | struct                | tuple of its fields, in order                    |
//! | Headers               | Headers                                          |
//! | enum (results only)   | str, with hyphens for underscores                |
//! | union (results only)  | (tag, payload)                                   |

const std = @import("std");
const Headers = @import("../http/headers.zig").Headers;
const Scratch = @import("../http/scratch.zig").Scratch;

/// `nc_value` in neurocache.h.
pub const Value = extern struct {
    kind: enum(u64) { none, boolean, signed, unsigned, float, bytes, text, tuple, headers, _ },
    length: u64 = 0,
    as: extern union {
        signed: i64,
        unsigned: u64,
        float: f64,
        bytes: [*]const u8,
    } = .{ .unsigned = 0 },
};

comptime {
    std.debug.assert(@sizeOf(Value) == 24);
}

pub const Error = Scratch.Error || error{Invalid};

/// Call `function`. A parameter of type `*Scratch` gets `scratch` and takes no argument.
pub fn call(
    comptime function: anytype,
    scratch: *Scratch,
    arguments: []const Value,
) Error![]const Value {
    var decoder = Decoder{ .scratch = scratch, .rest = arguments };
    var decoded: std.meta.ArgsTuple(@TypeOf(function)) = undefined;
    inline for (&decoded) |*argument| {
        const T = @TypeOf(argument.*);
        argument.* = if (T == *Scratch) scratch else try decoder.read(T);
    }
    if (decoder.rest.len > 0) return error.Invalid;
    const result = @call(.auto, function, decoded);
    var encoder = Encoder{ .scratch = scratch };
    try encoder.write(if (@typeInfo(@TypeOf(result)) == .error_union) try result else result);
    return encoder.values.items;
}

const Decoder = struct {
    scratch: *Scratch,
    rest: []const Value,

    fn read(self: *Decoder, comptime T: type) Error!T {
        if (T == Headers) return .{ .lines = try self.read(@FieldType(Headers, "lines")) };
        if (T == []const u8) {
            const value = try self.expect(.bytes);
            return value.as.bytes[0..value.length];
        }
        switch (@typeInfo(T)) {
            .bool => return (try self.expect(.boolean)).as.unsigned != 0,
            .float => return (try self.expect(.float)).as.float,
            .int => {
                // An i64 is a time. 48 bits leave room for any arithmetic on it.
                const Bounded = if (T == i64) i48 else T;
                if (self.take(.signed)) |value| return std.math.lossyCast(Bounded, value.as.signed);
                return std.math.lossyCast(Bounded, (try self.expect(.unsigned)).as.unsigned);
            },
            .@"enum" => return std.meta.stringToEnum(T, try self.read([]const u8)) orelse
                error.Invalid,
            .optional => |optional| {
                return if (self.take(.none) != null) null else try self.read(optional.child);
            },
            .pointer => |pointer| {
                const items = try self.scratch.alloc(
                    pointer.child,
                    if (pointer.size == .one) 1 else (try self.expect(.tuple)).length,
                );
                for (items) |*item| item.* = try self.read(pointer.child);
                return if (pointer.size == .one) &items[0] else items;
            },
            .@"struct" => |info| {
                if ((try self.expect(.tuple)).length != info.field_names.len) return error.Invalid;
                var result: T = undefined;
                inline for (info.field_names, info.field_types) |name, Field| {
                    @field(result, name) = try self.read(Field);
                }
                return result;
            },
            else => @compileError("unsupported parameter type " ++ @typeName(T)),
        }
    }

    fn take(self: *Decoder, kind: @FieldType(Value, "kind")) ?Value {
        if (self.rest.len == 0 or self.rest[0].kind != kind) return null;
        defer self.rest = self.rest[1..];
        return self.rest[0];
    }

    fn expect(self: *Decoder, kind: @FieldType(Value, "kind")) Error!Value {
        return self.take(kind) orelse error.Invalid;
    }
};

const Encoder = struct {
    scratch: *Scratch,
    values: std.ArrayList(Value) = .empty,

    fn write(self: *Encoder, value: anytype) Scratch.Error!void {
        const T = @TypeOf(value);
        if (T == []const u8) {
            return self.put(.{
                .kind = .bytes,
                .length = value.len,
                .as = .{ .bytes = value.ptr },
            });
        }
        if (T == Headers) {
            try self.put(.{ .kind = .headers, .length = value.lines.len });
            for (value.lines) |line| try self.write(line);
            return;
        }
        switch (@typeInfo(T)) {
            .void => try self.put(.{ .kind = .none }),
            .bool => try self.put(.{
                .kind = .boolean,
                .as = .{ .unsigned = @intFromBool(value) },
            }),
            .int => if (value < 0) {
                try self.put(.{ .kind = .signed, .as = .{ .signed = @intCast(value) } });
            } else {
                try self.put(.{ .kind = .unsigned, .as = .{ .unsigned = @intCast(value) } });
            },
            .float => try self.put(.{ .kind = .float, .as = .{ .float = value } }),
            .optional => if (value) |present| try self.write(present) else try self.write({}),
            .@"enum" => {
                const name = try self.scratch.concat(&.{@tagName(value)});
                std.mem.replaceScalar(u8, name, '_', '-');
                try self.put(.{ .kind = .text, .length = name.len, .as = .{ .bytes = name.ptr } });
            },
            .@"union" => {
                try self.put(.{ .kind = .tuple, .length = 2 });
                try self.write(std.meta.activeTag(value));
                switch (value) {
                    inline else => |payload| try self.write(payload),
                }
            },
            .pointer => {
                try self.put(.{ .kind = .tuple, .length = value.len });
                for (value) |item| try self.write(item);
            },
            .@"struct" => |info| {
                try self.put(.{ .kind = .tuple, .length = info.field_names.len });
                inline for (info.field_names) |name| try self.write(@field(value, name));
            },
            else => @compileError("unsupported result type " ++ @typeName(T)),
        }
    }

    fn put(self: *Encoder, value: Value) Scratch.Error!void {
        try self.scratch.append(&self.values, value);
    }
};
