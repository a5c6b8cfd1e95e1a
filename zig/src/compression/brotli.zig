//! The br coding (RFC 7932), by libbrotlienc. zig/test/compression_abi_check.c checks the declarations.

const encoder = @import("encoder.zig");

/// The lowest quality with context modeling.
const quality = 5;
const compact_quality = 2;

const State = opaque {};
const Parameter = enum(c_int) { quality = 1, window_log = 2 };
const Operation = enum(c_int) { process = 0, flush = 1, finish = 2 };

extern fn BrotliEncoderCreateInstance(allocate: ?*const anyopaque, free: ?*const anyopaque, context: ?*anyopaque) ?*State;
extern fn BrotliEncoderSetParameter(state: *State, parameter: Parameter, value: u32) c_int;
extern fn BrotliEncoderCompressStream(state: *State, operation: Operation, available_in: *usize, next_in: *[*]const u8, available_out: *usize, next_out: *[*]u8, total_out: ?*usize) c_int;
extern fn BrotliEncoderHasMoreOutput(state: *State) c_int;
extern fn BrotliEncoderDestroyInstance(state: *State) void;

pub const Brotli = struct {
    state: *State,

    pub fn init(self: *Brotli, parameters: encoder.Parameters) error{OutOfMemory}!void {
        self.state = BrotliEncoderCreateInstance(null, null, null) orelse return error.OutOfMemory;
        _ = BrotliEncoderSetParameter(self.state, .quality, if (parameters.is_compact) compact_quality else quality);
        _ = BrotliEncoderSetParameter(self.state, .window_log, parameters.window_log);
    }

    /// Compress from `input` into `space`, advancing both. Returns false if it must be called again.
    pub fn compress(self: *Brotli, input: *[]const u8, mode: encoder.Mode, space: *[]u8) error{OutOfMemory}!bool {
        const operation: Operation = switch (mode) {
            .more => .process,
            .flush => .flush,
            .finish => .finish,
        };
        if (BrotliEncoderCompressStream(self.state, operation, &input.len, &input.ptr, &space.len, &space.ptr, null) == 0) return error.OutOfMemory;
        return input.len == 0 and BrotliEncoderHasMoreOutput(self.state) == 0;
    }

    pub fn deinit(self: *Brotli) void {
        BrotliEncoderDestroyInstance(self.state);
    }
};
