//! The state of one request in request collapsing: how often it has waited for another request's
//! fetch, and with which result. See fetch/collapsing.zig.

const cache_lock = @import("../../shared/cache_lock.zig");

pub const Collapsing = struct {
    wait_count: u8 = 0,
    /// How the latest wait for another request's fetch has ended. It determines whether this
    /// request may wait again, must fetch by itself, or gets the same failure.
    result: cache_lock.Result = .retry_lookup,
    /// Whether the client has left, but the fetch continues because other requests may wait for it.
    is_orphaned: bool = false,
};
