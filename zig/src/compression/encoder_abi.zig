//! C ABI of the encoder: `nc_encoder_*`, documented in neurocache.h.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const encoder_of = @import("encoder.zig");
const BufferBudget = @import("../shared/buffer_budget.zig").BufferBudget;
const Encoder = encoder_of.Encoder;

/// Python's encoders belong to no engine. They follow the limit of the one that was created last.
pub var budget: BufferBudget = .{ .bytes_max = std.math.maxInt(u64) };

const Bytes = extern struct { data: [*]u8, length: u64 };

export fn nc_encoder_create(coding: [*:0]const u8, size_hint: u64, out: **Encoder) types.Status {
    const name = std.mem.span(coding);
    if (std.meta.stringToEnum(encoder_of.Coding, name) == null) return types.invalid;
    out.* = Encoder.create(name, if (size_hint == types.length_unknown) null else size_hint, &budget) catch return types.no_memory;
    return types.ok;
}

export fn nc_encoder_write(encoder: *Encoder, data: [*]const u8, length: u32, mode: u32, out: *Bytes) types.Status {
    var output: std.ArrayList(u8) = .empty;
    encoder.write(data[0..length], std.enums.fromInt(encoder_of.Mode, mode) orelse return types.invalid, &output) catch {
        output.deinit(std.heap.c_allocator);
        return types.no_memory;
    };
    out.* = .{ .data = output.items.ptr, .length = output.items.len };
    return types.ok;
}

export fn nc_encoder_destroy(encoder: *Encoder) void {
    encoder.destroy();
}
