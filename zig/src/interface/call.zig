//! `nc_call` of include/neurocache.h: Python's call of a function of interface.zig by its name.
//!
//! The arguments and the result are converted as the function's signature requires, so a new
//! function needs no C or Cython declaration.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const encoding = @import("../encoding.zig");
const interface = @import("interface.zig");
const msgpack = @import("../msgpack.zig");
const Engine = @import("../engine/engine.zig").Engine;
const Scratch = @import("../http/scratch.zig").Scratch;

const Caller = *const fn (?*Engine, *Scratch, []const u8) encoding.Error![]const u8;

const callers = std.StaticStringMap(Caller).initComptime(list: {
    @setEvalBranchQuota(100_000);
    var entries: []const struct { []const u8, Caller } = &.{};
    for (interface.function_files) |file| {
        for (@typeInfo(file).@"struct".decl_names) |name| {
            entries = entries ++ .{.{ name, &createCaller(@field(file, name)) }};
        }
    }
    break :list entries;
});

fn createCaller(comptime function: anytype) std.meta.Child(Caller) {
    return struct {
        fn call(
            engine: ?*Engine,
            scratch: *Scratch,
            encoded: []const u8,
        ) encoding.Error![]const u8 {
            const memory = scratch.fixed.allocator();
            var reader = msgpack.Reader{ .rest = encoded };
            _ = try reader.arrayLength();
            var arguments: std.meta.ArgsTuple(@TypeOf(function)) = undefined;
            inline for (&arguments) |*argument| argument.* = switch (@TypeOf(argument.*)) {
                *Scratch => scratch,
                *Engine => engine orelse return error.Invalid,
                else => |T| try encoding.read(T, &reader, memory),
            };
            if (reader.rest.len > 0) return error.Invalid;
            const result = @call(.auto, function, arguments);
            const can_fail = @typeInfo(@TypeOf(result)) == .error_union;
            return try encoding.encode(memory, if (can_fail) try result else result);
        }
    }.call;
}

export fn nc_call(
    name: [*:0]const u8,
    engine: ?*Engine,
    arguments: [*]const u8,
    length: u64,
    buffer: [*]u8,
    buffer_length: u64,
    out: *[*]const u8,
    out_length: *u64,
) abi_types.Status {
    const caller = callers.get(std.mem.span(name)) orelse return abi_types.not_found;
    // The slab may already be closed, and no thread is running.
    if (engine != null and engine.?.state == .stopped) return abi_types.wrong_state;
    var scratch = Scratch.init(buffer[0..buffer_length]);
    const result = caller(engine, &scratch, arguments[0..length]) catch |err| return switch (err) {
        error.OutOfMemory => abi_types.no_memory,
        error.Invalid => abi_types.invalid,
    };
    out.*, out_length.* = .{ result.ptr, result.len };
    return abi_types.ok;
}

export fn nc_interface_digest() u64 {
    return @import("description.zig").computeDigest();
}
