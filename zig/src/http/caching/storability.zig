//! Decides whether a shared cache may store a response: the conditions of RFC 9111 section 3, and
//! some stricter defaults. Whether storing it is useful is decided in evaluation.zig.

const std = @import("std");
const classification = @import("../classification.zig");
const content_security = @import("../content_security.zig");
const types = @import("types.zig");
const vary = @import("vary.zig");
const Decision = types.Decision;
const Directives = @import("cache_control.zig").Directives;
const Headers = @import("../headers.zig").Headers;

/// What storability depends on besides the response.
pub const Context = struct {
    method: []const u8 = "GET",
    has_authorization: bool = false,
    /// Whether the request has `no-store` and the site honors request directives.
    has_request_no_store: bool = false,
    stores_set_cookie: bool = false,
    stores_bad_request: bool = false,
    /// Whether the response states a lifetime above 0.
    has_lifetime: bool = false,
};

pub fn decide(
    context: Context,
    status: u16,
    headers: Headers,
    directives: *const Directives,
) Decision {
    if (!std.mem.eql(u8, context.method, "GET")) return .deny(.method);
    if (status < 200 or status > 599) return .deny(.status_not_final);
    // A range that becomes slices is evaluated as the 200 of its file (section 3.3).
    if (status == 206) return .deny(.partial_content);
    if (status == 304) return .deny(.not_modified);
    if (classification.isClientSpecific(status) and
        !(status == 400 and context.stores_bad_request))
    {
        return .deny(.status_never_stored);
    }

    // Section 5.2.2.3: with an understood status, `must-understand` overrides `no-store`.
    if (directives.has(.must_understand)) {
        if (!classification.isUnderstood(status)) return .deny(.must_understand);
    } else if (directives.has(.no_store)) {
        return .deny(.no_store);
    }
    // No rule gives such a page a lifetime, so only the origin can declare its nonce shareable.
    if (!context.has_lifetime and content_security.hasNonce(headers)) return .deny(.csp_nonce);
    if (directives.isUnqualified(.private)) return .deny(.private);
    if (context.has_request_no_store) return .deny(.request_no_store);
    // Section 3.5.
    if (context.has_authorization and !directives.allowsAuthorized()) return .deny(.authorization);
    // Section 7.3 allows this, but every client would get the same cookie.
    if (!context.stores_set_cookie and wouldStoreCookie(headers, directives)) {
        return .deny(.set_cookie);
    }
    // Section 4.1.
    if (vary.neverMatches(headers)) return .deny(.vary_star);

    if (directives.has(.public)) return .allow(.public);
    if (directives.has(.s_maxage)) return .allow(.s_maxage);
    if (directives.has(.max_age)) return .allow(.max_age);
    if (headers.has("expires") and !directives.isTargeted()) return .allow(.expires);
    if (classification.isHeuristicallyCacheable(status)) return .allow(.status);
    return .deny(.no_explicit_freshness);
}

/// Whether there is a Set-Cookie that `no-cache` and `private` do not exclude from storage.
fn wouldStoreCookie(headers: Headers, directives: *const Directives) bool {
    for ([_][]const []const u8{
        directives.no_cache_names.items,
        directives.private_names.items,
    }) |names| {
        for (names) |name| {
            if (std.ascii.eqlIgnoreCase(name, "set-cookie")) return false;
        }
    }
    return headers.has("set-cookie");
}
