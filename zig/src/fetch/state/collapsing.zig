//! What a miss remembers of its waits for other requests' fetches; see fetch/collapsing.zig.

const cache_lock = @import("../../shared/cache_lock.zig");

pub const Collapsing = struct {
    wait_count: u8 = 0,
    /// How the latest wait ended.
    result: cache_lock.Result = .retry_lookup,
    /// Whether the fetch continues although its client has left.
    is_orphaned: bool = false,
};
