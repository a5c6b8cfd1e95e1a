//! Collects all test files in one program, so that the library is compiled only once.

test {
    _ = @import("caching_test.zig");
    _ = @import("http1_head_test.zig");
    _ = @import("relocation_test.zig");
    _ = @import("slab_parts_test.zig");
}
