//! Collects all race tests in one program, so that the ThreadSanitizer build happens only once.

test {
    _ = @import("engine_queue_race.zig");
    _ = @import("index_race.zig");
    _ = @import("pages_race.zig");
    _ = @import("slab_race.zig");
}
