//! Checks whether a stored response may be served to a request with credentials or cookies.
//!
//! A response that is cached only because nothing forbade it is safe for anonymous requests alone.
//! A client that may be logged in gets its own response from the origin.
//! http/caching/sharing.zig determines the two object flags, and rules/ignored_cookies.zig
//! identifies session cookies.

const object_layout = @import("../arena/object_layout.zig");
const Audience = @import("../http/caching/sharing.zig").Audience;
const Object = object_layout.Object;
const Request = @import("../http/request_semantics.zig").Request;

/// Whether `object` may be served to `request`. See RFC 9111 section 3.5 for credentials and
/// docs/development/decisions/0011 for cookies.
pub fn includes(request: *const Request, object: *const Object) bool {
    return audienceOf(object).includes(
        request.has(.authorization),
        request.has_session_cookie and !request.is_object_api,
    );
}

pub fn audienceOf(object: *const Object) Audience {
    const flags = object.flags();
    return .{
        .allows_authorized = flags & object_layout.flag_authorized_ok != 0,
        .allows_any_cookie = flags & object_layout.flag_any_cookie != 0,
    };
}
