//! Checks whether a stored response may be served to a request with credentials, with cookies, or
//! from a script.
//!
//! A response that is cached only because nothing forbade it is safe for anonymous requests alone.
//! A client that may be logged in gets its own response from the origin.
//! http/caching/sharing.zig determines the two object flags, and rules/ignored_cookies.zig
//! identifies session cookies.
//!
//! htmx, Turbo and many others request the URL of a page with a header of their own, and expect a
//! part of that page. An origin that declares its page cacheable must list such a header in Vary.
//! If only a site rule has made the page cacheable, the origin had no reason to. A script's request
//! with any unknown header outside the key therefore goes to the origin. A navigation still gets
//! the page, because its unknown headers come from proxies and extensions.
//!
//! Likewise, such a page may show a video only to visitors who have consented. A visitor with
//! consent cookies therefore gets it once the origin has sent the same page for the same choices.

const std = @import("std");
const header_classes = @import("../http/proxying/header_classes.zig");
const metadata = @import("../http/caching/metadata.zig");
const object_layout = @import("../arena/object_layout.zig");
const purge = @import("../slab/purge/purge.zig");
const Audience = @import("../http/caching/sharing.zig").Audience;
const LoopContext = @import("event_loop_context.zig").LoopContext;
const Object = object_layout.Object;
const Rendering = @import("../shared/publishing/page_comparisons.zig").Rendering;
const Request = @import("../http/request_semantics.zig").Request;

/// A comparison for consent cookies holds until the site changes, and for at most this long, which
/// is about the longest time between two background checks of a page.
const comparison_s_max = 8 * std.time.s_per_hour;

/// Whether `object` can certainly be served to `request`. If not, fetch/lookup.zig decides, which
/// knows the site's cache key. See RFC 9111 section 3.5 for credentials and
/// docs/development/decisions/0011 for cookies.
pub fn includes(loop: *const LoopContext, request: *const Request, object: *const Object) bool {
    const has_session_cookie = request.has_session_cookie and !request.is_object_api;
    if (!audienceOf(object).includes(request.has(.authorization), has_session_cookie)) return false;
    if (!fitsConsent(loop, request, object)) return false;
    if (!mayBeFromScript(request)) return true;
    const is_shared_by_rule = metadata.readIsSharedByRule(object.meta()) catch false;
    return !is_shared_by_rule or !hasUnknownHeader(request);
}

/// Whether a request's consent cookies, if it has any, are known not to change a stored response.
pub fn fitsConsent(loop: *const LoopContext, request: *const Request, object: *const Object) bool {
    if (request.consent == 0 or !mayAskForConsent(object)) return true;
    if (!(metadata.readIsSharedByRule(object.meta()) catch false)) return true;
    const comparisons = &loop.shared.page_comparisons;
    if (object.state() != .live or object.status() != 200) return false;
    const page_hash = comparisons.findPageHash(object) orelse return false;
    const url = purge.primaryOf(object.key());
    return comparisons.hasRendering(describe(loop, object.owner, url, request.consent, page_hash));
}

/// Whether a response is a page, or a redirect, which may lead to a consent wall.
pub fn mayAskForConsent(object: *const Object) bool {
    return object.status() / 100 == 3 or (object.status() == 200 and object.traits.kind.is_page);
}

/// Record the hash of the page that the origin has sent to a client with consent cookies. `url` is
/// its primary key.
pub fn recordRendering(
    loop: *const LoopContext,
    site_id: u32,
    url: []const u8,
    consent: u64,
    page_hash: u32,
) void {
    loop.shared.page_comparisons.addRendering(describe(loop, site_id, url, consent, page_hash));
}

fn describe(
    loop: *const LoopContext,
    site_id: u32,
    url: []const u8,
    consent: u64,
    page_hash: u32,
) Rendering {
    const url_hash = loop.slab.hashKey(url).lo;
    return .{
        .url_hash = url_hash,
        .choices = consent,
        .page_hash = page_hash,
        .site_epoch = loop.shared.checked_pages.findEpoch(site_id),
        // The offset keeps the comparisons of all pages from expiring at once.
        .period = (loop.wall_s + url_hash % comparison_s_max) / comparison_s_max,
    };
}

/// Whether the request is not known to come from a navigation, or from an element of a page.
pub fn mayBeFromScript(request: *const Request) bool {
    if (request.has(.sec_fetch_dest)) return request.hasDestination("empty");
    // Over plain HTTP, browsers do not send Sec-Fetch-Dest, and only navigations have this header.
    return !request.hasNamed("upgrade-insecure-requests");
}

fn hasUnknownHeader(request: *const Request) bool {
    for (request.head.headers) |header| {
        if (header_classes.isUnknown(header.name(request.head.bytes))) return true;
    }
    return false;
}

pub fn audienceOf(object: *const Object) Audience {
    const flags = object.flags();
    return .{
        .allows_authorized = flags & object_layout.flag_authorized_ok != 0,
        .allows_any_cookie = flags & object_layout.flag_any_cookie != 0,
    };
}
