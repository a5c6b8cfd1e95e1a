//! The zstd coding (RFC 8878), by libzstd.

const c = @import("c");
const encoder = @import("encoder.zig");
const memory_account = @import("../memory_account.zig");

/// The library's default. On HTML, level 6 saves 10% of the bytes and takes 4 times as long.
const level = 3;
const compact_level = 2;

pub const Zstd = struct {
    context: *c.ZSTD_CCtx,

    pub fn init(self: *Zstd, parameters: encoder.Parameters) error{OutOfMemory}!void {
        self.context = c.ZSTD_createCCtx_advanced(.{
            .customAlloc = memory_account.allocateForLibrary,
            .customFree = memory_account.freeForLibrary,
            .@"opaque" = parameters.account,
        }) orelse return error.OutOfMemory;
        const chosen_level: c_int = if (parameters.is_compact) compact_level else level;
        _ = c.ZSTD_CCtx_setParameter(self.context, c.ZSTD_c_compressionLevel, chosen_level);
        _ = c.ZSTD_CCtx_setParameter(self.context, c.ZSTD_c_windowLog, parameters.window_log);
        // Without a hint, the hash tables have their full size however small the window is.
        _ = c.ZSTD_CCtx_setParameter(
            self.context,
            c.ZSTD_c_srcSizeHint,
            @as(c_int, 1) << @intCast(parameters.window_log),
        );
    }

    /// Compress from `input` into `space`, advancing both. Returns false if it must be called
    /// again.
    pub fn compress(
        self: *Zstd,
        input: *[]const u8,
        mode: encoder.Mode,
        space: *[]u8,
    ) error{OutOfMemory}!bool {
        var in: c.ZSTD_inBuffer = .{ .src = input.ptr, .size = input.len };
        var out: c.ZSTD_outBuffer = .{ .dst = space.ptr, .size = space.len };
        const unflushed = c.ZSTD_compressStream2(self.context, &out, &in, switch (mode) {
            .more => c.ZSTD_e_continue,
            .flush => c.ZSTD_e_flush,
            .finish => c.ZSTD_e_end,
        });
        if (c.ZSTD_isError(unflushed) != 0) return error.OutOfMemory;
        input.* = input.*[in.pos..];
        space.* = space.*[out.pos..];
        return input.len == 0 and (mode == .more or unflushed == 0);
    }

    pub fn deinit(self: *Zstd) void {
        _ = c.ZSTD_freeCCtx(self.context);
    }
};
