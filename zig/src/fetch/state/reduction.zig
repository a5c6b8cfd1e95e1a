//! What a miss has sent of its client's headers; see fetch/drivers/reducing.zig.

const Names = @import("../../http/caching/vary.zig").Names;

pub const Reduction = struct {
    /// The names in the Vary marker of the URL, or null if the cache has none.
    marker_names: ?Names = null,
    /// Whether the response to a reduced request was discarded, so that the next one is complete.
    is_repeated: bool = false,
    /// The latest origin request. The names are those of its client headers.
    request: struct {
        is_reduced: bool = false,
        removed: Names = &.{},
        sent: Names = &.{},
        has_ignored_cookies: bool = false,
    } = .{},
};

/// A background fetch that stores what a client's complete request has shown to be cacheable.
pub const Refetch = struct {
    /// The status and the selecting headers of the response to that request.
    status: u16,
    vary_names: Names,
    /// False if a rule overrides `private`, so that the origin must not get the client's address.
    keeps_address: bool,
};
