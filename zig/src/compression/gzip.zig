//! The gzip coding (RFC 1952), by zlib.

const std = @import("std");
const c = @import("c");
const encoder = @import("encoder.zig");
const memory_account = @import("../memory_account.zig");

/// Higher levels save about 1% on HTML and take much longer.
const level = 5;
const window_log_max = 15;
/// Added to the window size to select the gzip container.
const gzip_wrapper = 16;

pub const Gzip = struct {
    stream: c.z_stream,

    /// Initialize in place; zlib keeps a pointer to the stream.
    pub fn init(self: *Gzip, parameters: encoder.Parameters) error{OutOfMemory}!void {
        self.stream = .{
            .zalloc = allocate,
            .zfree = memory_account.freeForLibrary,
            .@"opaque" = parameters.account,
        };
        const window_log: c_int = @min(parameters.window_log, window_log_max);
        // The hash table shrinks with the window, as in nginx.
        const memory_level = window_log - 7;
        const status = c.deflateInit2_(
            &self.stream,
            level,
            c.Z_DEFLATED,
            window_log + gzip_wrapper,
            memory_level,
            c.Z_DEFAULT_STRATEGY,
            c.ZLIB_VERSION,
            @sizeOf(c.z_stream),
        );
        if (status != 0) {
            return error.OutOfMemory;
        }
    }

    /// Compress from `input` into `space`, advancing both. Returns false if it must be called
    /// again.
    pub fn compress(
        self: *Gzip,
        input: *[]const u8,
        mode: encoder.Mode,
        space: *[]u8,
    ) error{}!bool {
        const stream = &self.stream;
        stream.next_in = input.ptr;
        stream.avail_in = @intCast(input.len);
        stream.next_out = space.ptr;
        stream.avail_out = std.math.lossyCast(c_uint, space.len);
        const status = c.deflate(stream, switch (mode) {
            .more => c.Z_NO_FLUSH,
            .flush => c.Z_SYNC_FLUSH,
            .finish => c.Z_FINISH,
        });
        input.* = input.*[input.len - stream.avail_in ..];
        space.* = space.*[@as([*]u8, stream.next_out) - space.ptr ..];
        return status == c.Z_STREAM_END or stream.avail_out > 0;
    }

    pub fn deinit(self: *Gzip) void {
        _ = c.deflateEnd(&self.stream);
    }
};

fn allocate(account: ?*anyopaque, count: c_uint, item_bytes: c_uint) callconv(.c) ?*anyopaque {
    return memory_account.allocateForLibrary(account, @as(usize, count) * item_bytes);
}
