//! Records which of its client's headers a miss has sent to the origin. If only a site rule makes a
//! response cacheable, the shared copy must come from a *reduced* request, which lacks the headers
//! of any one visitor. See fetch/drivers/reducing.zig.

const Names = @import("../../http/caching/vary.zig").Names;

/// The reason to expect that a site rule will make a response cacheable. With such a reason, the
/// origin request is sent without the visitor's cookies and headers, so that all clients can share
/// the response.
pub const Evidence = enum {
    /// Nothing suggests that a site rule will make the response cacheable, so the origin gets the
    /// request with all of the client's headers.
    none,
    /// The URL is known to be public: a site rule made its last response cacheable, or the sitemap
    /// lists it. The origin gets the request without the visitor's headers. If the response is not
    /// cacheable after all, the request is repeated with them.
    public_url,
    /// The request is a background request, whose response is only for the cache. It is therefore
    /// always sent without a visitor's headers.
    no_client,
};

pub const Reduction = struct {
    /// Whether a response has been discarded and the request sent again, because the origin needed
    /// a client header that had been removed. That happens at most once per request.
    is_repeated: bool = false,
    /// Whether the request must be repeated with all of the client's headers, because the response
    /// to the request without them was not cacheable.
    needs_complete_request: bool = false,
    /// Whether the origin seems to have rejected a request because the visitor's headers were
    /// removed. That is assumed if the response was not cacheable, unless its status was 429 or
    /// 5xx, which shows an overload or a failure instead.
    was_rejected: bool = false,
    /// Whether the response is being stored although only a site rule, and not the origin's own
    /// caching headers, makes it cacheable.
    is_shared_by_rule: bool = false,
    /// A hash of the form fields in the first of two renderings that are being compared.
    first_fields: ?u64 = null,
    /// What the latest origin request has revealed about the client. `sent` and `removed` name the
    /// client's headers that it included and omitted.
    request: struct {
        evidence: Evidence = .none,
        /// Whether the origin request omits any of the client's headers or cookies, or its address.
        is_reduced: bool = false,
        removed: Names = &.{},
        sent: Names = &.{},
        has_ignored_cookies: bool = false,
        /// Whether the origin gets tracking parameters that the cache key lacks.
        has_tracking_query: bool = false,
        /// The address that the origin gets instead of the client's, if any.
        pseudonym: ?[]const u8 = null,
        /// Whether the miss has waited for the whole body of the response.
        has_awaited_page: bool = false,
    } = .{},
};
