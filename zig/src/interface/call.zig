//! `nc_call` of include/neurocache.h: Python's call of a function of interface.zig by its name.
//!
//! The arguments and the result are converted as the function's signature requires, so a new
//! function needs no C or Cython declaration.
//!
//! If the working memory is too small, Python repeats the call with more. A function with a side
//! effect must therefore allocate before that effect, and return only a number, a bool or nothing.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const encoding = @import("../encoding.zig");
const interface = @import("interface.zig");
const msgpack = @import("../msgpack.zig");
const Engine = @import("../engine/engine.zig").Engine;
const Scratch = @import("../http/scratch.zig").Scratch;

const Caller = *const fn (?*Engine, *Scratch, []const u8) encoding.Error![]const u8;

/// The space that is reserved for a result before the call, so that a small one always fits.
const small_result_bytes = 16;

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
            const reserved = try memory.alloc(u8, small_result_bytes);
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
            const value = if (can_fail) try result else result;
            const size = encoding.measure(value);
            const buffer = if (size <= reserved.len) reserved else try memory.alloc(u8, size);
            return encoding.encodeInto(buffer, value);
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
