//! Whether a stored response may answer the client of a request, as far as credentials and cookies tell.
//!
//! Owns: that question, for every answer that the engine gives by itself. Never: what a response is stored for
//! (neuro/cache/shareability.py says so, in two flags), nor the names of cookies that mean nobody
//! (rules/ignored_cookies.zig). Why here: a page that is kept for a while because nobody forbade it is right for
//! strangers alone; whoever may have signed in gets his own from the origin.

const object_of = @import("../arena/object.zig");
const Object = object_of.Object;
const Request = @import("../http/request.zig").Request;

/// RFC 9111 section 3.5 for credentials, docs/development/decisions/0011 for cookies.
pub fn includes(request: *const Request, object: *const Object) bool {
    const flags = object.flags();
    if (request.has(.authorization) and flags & object_of.flag_authorized_ok == 0) return false;
    if (flags & object_of.flag_any_cookie != 0 or request.is_object_api) return true;
    return !request.has_own_cookie;
}
