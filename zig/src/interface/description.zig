//! A description of interface.zig as plain data, built by reflection.
//!
//! build/generators/abi.py reads it as JSON, and generates Python from it. Its digest is compiled
//! into both sides, so that a node does not start with an engine that has another interface.

const std = @import("std");
const encoding = @import("../encoding.zig");
const interface = @import("interface.zig");
const topics = @import("../fetch/messages/topics.zig");
const Engine = @import("../engine/engine.zig").Engine;
const Scratch = @import("../http/scratch.zig").Scratch;

const Type = struct {
    kind: enum {
        none,
        boolean,
        integer,
        float,
        bytes,
        optional,
        list,
        array,
        encoded,
        record,
        enumeration,
        tagged_union,
        /// The parameters that Python does not encode.
        engine,
        scratch,
    },
    /// The qualified name of a record, an enum or a union. It is empty for an anonymous one.
    name: []const u8 = "",
    child: ?*const Type = null,
    /// The number of an array's items.
    length: usize = 0,
    /// The fields of a record, or the values of an enum or a union.
    members: []const Member = &.{},
};

const Member = struct {
    name: []const u8,
    type: ?*const Type = null,
    /// A field's default, or a constant's value.
    value: ?Value = null,
};

const Value = union(enum) {
    none,
    boolean: bool,
    integer: i64,
    float: f64,
    /// Bytes, or the name of an enum's value.
    text: []const u8,
    /// The items of a list, or the fields of a record.
    list: []const Value,
};

const Function = struct { name: []const u8, parameters: []const *const Type, result: *const Type };
const File = struct { name: []const u8, functions: []const Function };
const Topic = struct { name: []const u8, payload: *const Type, reply: *const Type };
const Group = struct { name: []const u8, members: []const Member };
const Layout = struct { name: []const u8, size: usize, fields: []const LayoutField };
/// `format` is a character of Python's `struct` module, and `count` its number of repetitions.
const LayoutField = struct { name: []const u8, offset: usize, format: []const u8, count: usize };

const Description = struct {
    files: []const File = &.{},
    topics: []const Topic = &.{},
    sent_records: []const *const Type = &.{},
    received_records: []const *const Type = &.{},
    constants: []const Member = &.{},
    numbers: []const Group = &.{},
    layouts: []const Layout = &.{},
};

const description = all: {
    @setEvalBranchQuota(1_000_000);
    var all = Description{};
    for (interface.function_files) |file| all.files = all.files ++ [_]File{describeFile(file)};
    const messages = @typeInfo(topics.Message).@"union";
    const topic_names = encoding.namesOf(std.meta.Tag(topics.Message));
    for (messages.field_names, messages.field_types, topic_names) |field, Payload, name| {
        const Reply = if (@hasDecl(topics.replies, field)) @field(topics.replies, field) else void;
        const topic = Topic{ .name = name, .payload = describe(Payload), .reply = describe(Reply) };
        all.topics = all.topics ++ [_]Topic{topic};
    }
    all.sent_records = describeAll(&interface.sent_records);
    all.received_records = describeAll(&interface.received_records);
    all.constants = describeConstants(interface.constants);
    for (declarationsOf(interface.numbers)) |name| {
        const members = describeNumbers(@field(interface.numbers, name));
        all.numbers = all.numbers ++ [_]Group{.{ .name = name, .members = members }};
    }
    for (declarationsOf(interface.layouts)) |name| {
        all.layouts = all.layouts ++ [_]Layout{describeLayout(name)};
    }
    break :all all;
};

pub fn writeJson(out: *std.Io.Writer) std.Io.Writer.Error!void {
    try std.json.Stringify.value(description, .{ .emit_null_optional_fields = false }, out);
}

/// Return a hash of the description and of the C header.
pub fn computeDigest() u64 {
    var buffer: [4096]u8 = undefined;
    const header_hash = std.hash.Wyhash.hash(0, @embedFile("neurocache.h"));
    var hashing = std.Io.Writer.Hashing(std.hash.Wyhash).initHasher(.init(header_hash), &buffer);
    writeJson(&hashing.writer) catch unreachable;
    hashing.writer.flush() catch unreachable;
    return hashing.hasher.final();
}

fn declarationsOf(comptime namespace: type) []const [:0]const u8 {
    return @typeInfo(namespace).@"struct".decl_names;
}

fn describeFile(comptime file: type) File {
    var functions: []const Function = &.{};
    for (declarationsOf(file)) |name| {
        const info = @typeInfo(@TypeOf(@field(file, name))).@"fn";
        var parameters: []const *const Type = &.{};
        for (info.param_types) |T| parameters = parameters ++ [_]*const Type{describe(T.?)};
        const result = describe(info.return_type.?);
        const function = Function{ .name = name, .parameters = parameters, .result = result };
        functions = functions ++ [_]Function{function};
    }
    return .{ .name = @typeName(file), .functions = functions };
}

fn describeAll(comptime types: []const type) []const *const Type {
    var described: []const *const Type = &.{};
    for (types) |T| described = described ++ [_]*const Type{describe(T)};
    return described;
}

/// Describe a type as encoding.zig treats it.
fn describe(comptime T: type) *const Type {
    return describeAt(T, 0);
}

fn describeAt(comptime T: type, comptime depth: usize) *const Type {
    if (depth > 32) @compileError("Python cannot use the recursive type " ++ @typeName(T));
    if (T == *Engine) return &.{ .kind = .engine };
    if (T == *Scratch) return &.{ .kind = .scratch };
    if (T == []const u8) return &.{ .kind = .bytes };
    if (encoding.declares(T, "Decoded")) {
        return &.{ .kind = .encoded, .child = describeAt(T.Decoded, depth + 1) };
    }
    if (encoding.declares(T, "Wire")) return describeAt(T.Wire, depth + 1);
    const result: Type = switch (@typeInfo(T)) {
        .void => .{ .kind = .none },
        .bool => .{ .kind = .boolean },
        .int => .{ .kind = .integer },
        .float => .{ .kind = .float },
        .error_union => |info| return describeAt(info.payload, depth + 1),
        .optional => |info| .{ .kind = .optional, .child = describeAt(info.child, depth + 1) },
        .pointer => |info| if (info.size == .one)
            return describeAt(info.child, depth + 1)
        else
            .{ .kind = .list, .child = describeAt(info.child, depth + 1) },
        .array => |info| if (info.child == u8)
            .{ .kind = .bytes }
        else
            .{ .kind = .array, .child = describeAt(info.child, depth + 1), .length = info.len },
        .@"struct" => .{ .kind = .record, .name = nameOf(T), .members = describeFields(T, depth) },
        .@"enum" => .{
            .kind = .enumeration,
            .name = nameOf(T),
            .members = describeCases(T, depth),
        },
        .@"union" => .{
            .kind = .tagged_union,
            .name = nameOf(T),
            .members = describeCases(T, depth),
        },
        else => @compileError("Python cannot use " ++ @typeName(T)),
    };
    return &result;
}

/// The compiler numbers anonymous types, as in `Site__struct_123`, and each build may differ.
fn nameOf(comptime T: type) []const u8 {
    return if (std.mem.indexOf(u8, @typeName(T), "__") == null) @typeName(T) else "";
}

fn describeFields(comptime T: type, comptime depth: usize) []const Member {
    const info = @typeInfo(T).@"struct";
    var members: []const Member = &.{};
    for (info.field_names, info.field_types, info.field_attrs) |name, Field, attributes| {
        const default = attributes.defaultValue(Field);
        members = members ++ [_]Member{.{
            .name = name,
            .type = describeAt(Field, depth + 1),
            .value = if (default) |value| describeValue(value) else null,
        }};
    }
    return members;
}

fn describeCases(comptime T: type, comptime depth: usize) []const Member {
    const is_union = @typeInfo(T) == .@"union";
    var members: []const Member = &.{};
    for (encoding.namesOf(if (is_union) std.meta.Tag(T) else T), 0..) |name, index| {
        const payload = if (is_union)
            describeAt(@typeInfo(T).@"union".field_types[index], depth + 1)
        else
            null;
        members = members ++ [_]Member{.{ .name = name, .type = payload }};
    }
    return members;
}

/// Return null for a value that has no literal in Python. Its field then has no default there.
fn describeValue(comptime value: anytype) ?Value {
    const T = @TypeOf(value);
    if (T == []const u8) return .{ .text = value };
    if (encoding.declares(T, "Wire")) {
        return if (@hasDecl(T, "toWire")) describeValue(value.toWire()) else null;
    }
    var items: []const Value = &.{};
    switch (@typeInfo(T)) {
        .bool => return .{ .boolean = value },
        .int, .comptime_int => return .{ .integer = value },
        .float => return .{ .float = value },
        .optional => return if (value) |present| describeValue(present) else .none,
        .@"enum" => {
            const index = std.mem.indexOfScalar(T, std.enums.values(T), value).?;
            return .{ .text = encoding.namesOf(T)[index] };
        },
        .@"struct" => |info| for (info.field_names) |name| {
            items = items ++ [_]Value{describeValue(@field(value, name)) orelse return null};
        },
        .pointer, .array => for (value) |item| {
            items = items ++ [_]Value{describeValue(item) orelse return null};
        },
        else => return null,
    }
    return .{ .list = items };
}

fn describeConstants(comptime namespace: type) []const Member {
    var members: []const Member = &.{};
    for (declarationsOf(namespace)) |name| {
        const value = describeValue(@field(namespace, name)).?;
        members = members ++ [_]Member{.{ .name = name, .value = value }};
    }
    return members;
}

/// Describe the values of an enum, the bits of a packed struct, or a namespace of integers.
fn describeNumbers(comptime T: type) []const Member {
    var members: []const Member = &.{};
    switch (@typeInfo(T)) {
        .@"enum" => |info| for (info.field_names, info.field_values) |name, number| {
            members = members ++ [_]Member{.{ .name = name, .value = .{ .integer = number } }};
        },
        .@"struct" => |info| for (info.field_names, info.field_types) |name, Field| {
            if (Field != bool) continue;
            const mask = Value{ .integer = 1 << @bitOffsetOf(T, name) };
            members = members ++ [_]Member{.{ .name = name, .value = mask }};
        },
        else => @compileError("expected an enum or a struct, got " ++ @typeName(T)),
    }
    return if (members.len > 0) members else describeConstants(T);
}

fn describeLayout(comptime name: []const u8) Layout {
    const T = @field(interface.layouts, name);
    const info = @typeInfo(T).@"struct";
    var fields: []const LayoutField = &.{};
    for (info.field_names, info.field_types) |field, Field| {
        var Item = Field;
        while (@typeInfo(Item) == .array) Item = @typeInfo(Item).array.child;
        fields = fields ++ [_]LayoutField{.{
            .name = field,
            .offset = @offsetOf(T, field),
            .format = if (Item == u8 and Field != u8) "s" else formatOf(Item),
            .count = @sizeOf(Field) / @sizeOf(Item),
        }};
    }
    return .{ .name = name, .size = @sizeOf(T), .fields = fields };
}

fn formatOf(comptime T: type) []const u8 {
    if (T == f32) return "f";
    const is_signed = @typeInfo(T) == .int and @typeInfo(T).int.signedness == .signed;
    return (if (is_signed) "bhiq" else "BHIQ")[std.math.log2(@sizeOf(T))..][0..1];
}
