//! The gzip coding (RFC 1952), by zlib. zig/test/compression_abi_check.c checks the declarations.

const std = @import("std");
const encoder = @import("encoder.zig");

/// Higher levels save about 1% on HTML and take much longer.
const level = 5;
const window_log_max = 15;
/// Added to the window size to select the gzip container.
const gzip_wrapper = 16;
const deflated = 8;
const default_strategy = 0;
const stream_end = 1;

const Stream = extern struct {
    next_in: ?[*]const u8 = null,
    avail_in: c_uint = 0,
    total_in: c_ulong = 0,
    next_out: ?[*]u8 = null,
    avail_out: c_uint = 0,
    rest: [9]usize = @splat(0),
};

const Flush = enum(c_int) { none = 0, sync = 2, finish = 4 };

extern fn deflateInit2_(stream: *Stream, level: c_int, method: c_int, window_bits: c_int, memory_level: c_int, strategy: c_int, version: [*:0]const u8, stream_size: c_int) c_int;
extern fn deflate(stream: *Stream, flush: Flush) c_int;
extern fn deflateEnd(stream: *Stream) c_int;

pub const Gzip = struct {
    stream: Stream,

    /// Initialize in place; zlib keeps a pointer to the stream.
    pub fn init(self: *Gzip, parameters: encoder.Parameters) error{OutOfMemory}!void {
        self.stream = .{};
        const window_log: c_int = @min(parameters.window_log, window_log_max);
        // The hash table shrinks with the window, as in nginx.
        const memory_level = window_log - 7;
        if (deflateInit2_(&self.stream, level, deflated, window_log + gzip_wrapper, memory_level, default_strategy, "1", @sizeOf(Stream)) != 0) return error.OutOfMemory;
    }

    /// Compress from `input` into `space`, advancing both. Returns false if it must be called again.
    pub fn compress(self: *Gzip, input: *[]const u8, mode: encoder.Mode, space: *[]u8) error{}!bool {
        const stream = &self.stream;
        stream.next_in = input.ptr;
        stream.avail_in = @intCast(input.len);
        stream.next_out = space.ptr;
        stream.avail_out = std.math.lossyCast(c_uint, space.len);
        const status = deflate(stream, switch (mode) {
            .more => .none,
            .flush => .sync,
            .finish => .finish,
        });
        input.* = input.*[input.len - stream.avail_in ..];
        space.* = space.*[stream.next_out.? - space.ptr ..];
        return status == stream_end or stream.avail_out > 0;
    }

    pub fn deinit(self: *Gzip) void {
        _ = deflateEnd(&self.stream);
    }
};
