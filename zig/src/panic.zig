//! Panic handler of the native library: print one line to stderr, then abort.
//!
//! It does not unwind, allocate or print a stack trace. The default handler would link megabytes of
//! DWARF reader and symbolizer, which the system linker rejects. Use the core dump instead.

const std = @import("std");

pub const panic = std.debug.FullPanic(abortWithMessage);

fn abortWithMessage(message: []const u8, return_address: ?usize) noreturn {
    @branchHint(.cold);
    var line: [512]u8 = undefined;
    const text = std.fmt.bufPrint(&line, "neurocache: native panic at 0x{x}: {s}\n", .{
        return_address orelse @returnAddress(),
        message[0..@min(message.len, 400)],
    }) catch "neurocache: native panic\n";
    _ = std.c.write(std.posix.STDERR_FILENO, text.ptr, text.len);
    std.c.abort();
}
