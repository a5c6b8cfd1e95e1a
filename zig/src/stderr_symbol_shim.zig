//! A hidden `stderr` symbol that lets Debian's static libraries link into a shared library.
//!
//! They are compiled for executables, and reference libc data in a way that a shared library
//! cannot. Only debug printing functions that are never called use the symbol. All other code still
//! sees libc's `stderr`.

const builtin = @import("builtin");

var nowhere: ?*anyopaque = null;

comptime {
    if (builtin.output_mode == .Obj) {
        @export(&nowhere, .{ .name = "stderr", .visibility = .hidden });
    }
}
