//! Checks whether a stored response may be served to a request with credentials or cookies.
//!
//! A response that is cached only because nothing forbade it is safe for anonymous requests alone.
//! A client that may be logged in gets its own response from the origin.
//! neuro/cache/cookie_sharing_rules.py sets the two object flags, and rules/ignored_cookies.zig identifies
//! session cookies.

const object_of = @import("../arena/object_layout.zig");
const Object = object_of.Object;
const Request = @import("../http/request_semantics.zig").Request;

/// Whether `object` may be served to `request`. See RFC 9111 section 3.5 for credentials and
/// docs/development/decisions/0011 for cookies.
pub fn includes(request: *const Request, object: *const Object) bool {
    const flags = object.flags();
    if (request.has(.authorization) and flags & object_of.flag_authorized_ok == 0) return false;
    if (flags & object_of.flag_any_cookie != 0 or request.is_object_api) return true;
    return !request.has_session_cookie;
}
