//! The br coding (RFC 7932), by libbrotlienc.

const c = @import("c");
const encoder = @import("encoder.zig");
const memory_account = @import("../memory_account.zig");

/// The lowest quality with context modeling.
const quality = 5;
const compact_quality = 2;

const allocation_attempts_max = 16;

/// The library ends the process if an allocation fails, so a transient failure is retried.
fn allocate(account: ?*anyopaque, count: usize) callconv(.c) ?*anyopaque {
    for (0..allocation_attempts_max) |_| {
        return memory_account.allocateForLibrary(account, count) orelse continue;
    }
    return null;
}

pub const Brotli = struct {
    state: *c.BrotliEncoderState,

    pub fn init(self: *Brotli, parameters: encoder.Parameters) error{OutOfMemory}!void {
        self.state = c.BrotliEncoderCreateInstance(
            allocate,
            memory_account.freeForLibrary,
            parameters.account,
        ) orelse return error.OutOfMemory;
        const chosen_quality: u32 = if (parameters.is_compact) compact_quality else quality;
        _ = c.BrotliEncoderSetParameter(self.state, c.BROTLI_PARAM_QUALITY, chosen_quality);
        _ = c.BrotliEncoderSetParameter(self.state, c.BROTLI_PARAM_LGWIN, parameters.window_log);
    }

    /// Compress from `input` into `space`, advancing both. Returns false if it must be called
    /// again.
    pub fn compress(
        self: *Brotli,
        input: *[]const u8,
        mode: encoder.Mode,
        space: *[]u8,
    ) error{OutOfMemory}!bool {
        const operation: c.BrotliEncoderOperation = switch (mode) {
            .more => c.BROTLI_OPERATION_PROCESS,
            .flush => c.BROTLI_OPERATION_FLUSH,
            .finish => c.BROTLI_OPERATION_FINISH,
        };
        const status = c.BrotliEncoderCompressStream(
            self.state,
            operation,
            &input.len,
            @ptrCast(&input.ptr),
            &space.len,
            @ptrCast(&space.ptr),
            null,
        );
        if (status == 0) {
            return error.OutOfMemory;
        }
        return input.len == 0 and c.BrotliEncoderHasMoreOutput(self.state) == 0;
    }

    pub fn deinit(self: *Brotli) void {
        c.BrotliEncoderDestroyInstance(self.state);
    }
};
