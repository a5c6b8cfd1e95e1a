//! Decides which responses are page views. site_response_counters.zig counts them.
//!
//! A page view is an anonymous GET for an HTML page, whether or not it is cacheable. A cookie that
//! the site does not ignore counts as a session, even if every visitor gets it.

const abi_types = @import("abi_types.zig");
const Request = @import("../http/request_semantics.zig").Request;

/// Mark the access record of a response with an HTML page, if it is a page view.
pub fn mark(access: *abi_types.Access, request: *const Request) void {
    if (mayBeView(request)) access.flags |= abi_types.AccessFlag.page_view;
}

/// Whether a request is an anonymous GET for a site, and no prefetch.
pub fn mayBeView(request: *const Request) bool {
    if (request.method != .get or request.is_object_api or request.has(.purpose)) return false;
    return !request.has_session_cookie and !request.has(.authorization);
}
