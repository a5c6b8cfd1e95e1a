//! Decodes a complete gzip, br or zstd body in memory.
//!
//! Only one complete stream without trailing bytes is accepted, because clients differ in how they
//! treat anything else.

const std = @import("std");
const c = @import("c");
const Coding = @import("encoder.zig").Coding;

/// Decode `input` into `out`. Returns null if it is invalid or does not fit, or if out of memory.
pub fn decode(coding: Coding, input: []const u8, out: []u8) ?[]u8 {
    const length = switch (coding) {
        .gzip => decodeGzip(input, out),
        .br => decodeBrotli(input, out),
        .zstd => decodeZstd(input, out),
    };
    return out[0 .. length orelse return null];
}

fn decodeGzip(input: []const u8, out: []u8) ?usize {
    const gzip_window_bits = 16 + 15;
    var stream = c.z_stream{
        .next_in = input.ptr,
        .avail_in = @intCast(input.len),
        .next_out = out.ptr,
        .avail_out = @intCast(out.len),
    };
    if (c.inflateInit2_(&stream, gzip_window_bits, c.ZLIB_VERSION, @sizeOf(c.z_stream)) != c.Z_OK) {
        return null;
    }
    defer _ = c.inflateEnd(&stream);
    if (c.inflate(&stream, c.Z_FINISH) != c.Z_STREAM_END or stream.avail_in > 0) return null;
    return stream.total_out;
}

fn decodeBrotli(input: []const u8, out: []u8) ?usize {
    const state = c.BrotliDecoderCreateInstance(null, null, null) orelse return null;
    defer c.BrotliDecoderDestroyInstance(state);
    var unread, var space = .{ input, out };
    const result = c.BrotliDecoderDecompressStream(
        state,
        &unread.len,
        @ptrCast(&unread.ptr),
        &space.len,
        @ptrCast(&space.ptr),
        null,
    );
    if (result != c.BROTLI_DECODER_RESULT_SUCCESS or unread.len > 0) return null;
    return out.len - space.len;
}

fn decodeZstd(input: []const u8, out: []u8) ?usize {
    if (c.ZSTD_findFrameCompressedSize(input.ptr, input.len) != input.len) return null;
    const length = c.ZSTD_decompress(out.ptr, out.len, input.ptr, input.len);
    return if (c.ZSTD_isError(length) == 0) length else null;
}

test "decoder: only a complete stream that fits is accepted" {
    const Encoder = @import("encoder.zig").Encoder;
    var account = @import("../memory_account.zig").MemoryAccount{};
    var budget = @import("../shared/limits/buffer_budget.zig").BufferBudget{ .bytes_max = 1 << 30 };
    const text: [3000]u8 = @splat('a');
    var out: [text.len]u8 = undefined;
    for (std.enums.values(Coding)) |coding| {
        const encoder = try Encoder.create(@tagName(coding), text.len, &budget, &account);
        defer encoder.destroy();
        var encoded: std.ArrayList(u8) = .empty;
        defer encoded.deinit(account.allocator());
        try encoder.write(&text, .finish, &encoded);
        try std.testing.expectEqualStrings(&text, decode(coding, encoded.items, &out).?);
        try std.testing.expectEqual(null, decode(coding, encoded.items, out[1..]));
        for (0..encoded.items.len) |length| {
            try std.testing.expectEqual(null, decode(coding, encoded.items[0..length], &out));
        }
        try encoded.append(account.allocator(), 0);
        try std.testing.expectEqual(null, decode(coding, encoded.items, &out));
    }
}
