//! The zstd coding (RFC 8878), by libzstd. zig/test/compression_abi_check.c checks the declarations.

const encoder = @import("encoder.zig");

/// The library's default. On HTML, level 6 saves 10% of the bytes and takes 4 times as long.
const level = 3;
const compact_level = 2;

const Context = opaque {};
const Parameter = enum(c_int) { level = 100, window_log = 101, size_hint = 1004 };
const Directive = enum(c_int) { proceed = 0, flush = 1, end = 2 };
const InBuffer = extern struct { start: [*]const u8, size: usize, position: usize = 0 };
const OutBuffer = extern struct { start: [*]u8, size: usize, position: usize = 0 };

extern fn ZSTD_createCCtx() ?*Context;
extern fn ZSTD_CCtx_setParameter(context: *Context, parameter: Parameter, value: c_int) usize;
extern fn ZSTD_compressStream2(context: *Context, output: *OutBuffer, input: *InBuffer, directive: Directive) usize;
extern fn ZSTD_isError(result: usize) c_uint;
extern fn ZSTD_freeCCtx(context: *Context) usize;

pub const Zstd = struct {
    context: *Context,

    pub fn init(self: *Zstd, parameters: encoder.Parameters) error{OutOfMemory}!void {
        self.context = ZSTD_createCCtx() orelse return error.OutOfMemory;
        _ = ZSTD_CCtx_setParameter(self.context, .level, if (parameters.is_compact) compact_level else level);
        _ = ZSTD_CCtx_setParameter(self.context, .window_log, parameters.window_log);
        // Without a hint, the hash tables have their full size however small the window is.
        _ = ZSTD_CCtx_setParameter(self.context, .size_hint, @as(c_int, 1) << @intCast(parameters.window_log));
    }

    /// Compress from `input` into `space`, advancing both. Returns false if it must be called again.
    pub fn compress(self: *Zstd, input: *[]const u8, mode: encoder.Mode, space: *[]u8) error{OutOfMemory}!bool {
        var in: InBuffer = .{ .start = input.ptr, .size = input.len };
        var out: OutBuffer = .{ .start = space.ptr, .size = space.len };
        const unflushed = ZSTD_compressStream2(self.context, &out, &in, switch (mode) {
            .more => .proceed,
            .flush => .flush,
            .finish => .end,
        });
        if (ZSTD_isError(unflushed) != 0) return error.OutOfMemory;
        input.* = input.*[in.position..];
        space.* = space.*[out.position..];
        return input.len == 0 and (mode == .more or unflushed == 0);
    }

    pub fn deinit(self: *Zstd) void {
        _ = ZSTD_freeCCtx(self.context);
    }
};
