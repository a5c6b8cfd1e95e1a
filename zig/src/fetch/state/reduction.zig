//! What a miss has sent of its client's headers; see fetch/drivers/reducing.zig.

const Names = @import("../../http/caching/vary.zig").Names;

/// Why a request may be reduced.
pub const Evidence = enum {
    /// Nothing suggests that a rule shares the response, so the request is complete.
    none,
    /// The URL's last response needed a rule, or background checks request the URL anyway. If the
    /// response is not cacheable after all, the complete request follows.
    public_url,
    /// The site has more pages than its checks can list, and the last new pages in this directory
    /// needed a rule. The client gets the response even if that guess was wrong.
    directory,
    /// It is a background request, whose response is only for the cache.
    no_client,
};

pub const Reduction = struct {
    /// Whether a response has been discarded. That happens at most once.
    is_repeated: bool = false,
    /// Whether that response was to a reduced request, and was not cacheable.
    needs_complete_request: bool = false,
    /// Whether the origin seems to have rejected the reduced request: its response was not
    /// cacheable, and had no status such as 429 or 503, which shows an overload instead.
    was_rejected: bool = false,
    /// Whether the response is being stored although only a rule makes it cacheable.
    is_shared_by_rule: bool = false,
    /// The latest origin request. The names are those of its client headers.
    request: struct {
        evidence: Evidence = .none,
        /// Whether it lacks anything that the client has sent.
        is_reduced: bool = false,
        removed: Names = &.{},
        sent: Names = &.{},
        has_ignored_cookies: bool = false,
        /// Whether it has `anonymity.address` instead of the client's address.
        hides_address: bool = false,
    } = .{},
};
