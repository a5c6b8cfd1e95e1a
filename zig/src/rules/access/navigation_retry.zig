//! How the challenge page repeats the navigation that it has replaced.
//!
//! This page has the site's origin. A request that it starts therefore has the site's
//! `SameSite=Strict` cookies and `Sec-Fetch-Site: same-origin`, even if another site has started
//! the first one. That would defeat the application's CSRF protection. Such a navigation is instead
//! repeated by the *retry page*, whose sandbox gives it an opaque origin, so that browsers treat
//! its request as cross-site. An unsafe request is never repeated.
//!
//! A service worker or a proxy may remove that sandbox. The retry page therefore loads nothing if
//! its script finds no sandbox, or if another site has linked to it.
//!
//! neuro/edge/sites/navigation_retry.py has the script that does the same as the `Refresh` header.
//!
//! Source: Fetch Metadata Request Headers section 2.3; HTML Standard section 7.1.5 (sandboxing).

const std = @import("std");
const Request = @import("../../http/request_semantics.zig").Request;
const Writer = std.Io.Writer;

/// Mirrors `Mode` in neuro/edge/sites/navigation_retry.py.
pub const Mode = enum {
    /// The site or the user has started the request, so the page may reload itself.
    reload,
    /// Another origin may have started the request, so the retry page repeats it.
    sandbox,
    /// The request is not repeated.
    never,

    pub const count = std.enums.values(Mode).len;

    pub fn of(request: *const Request) Mode {
        if (request.method != .get and request.method != .head) return .never;
        const is_by_user = std.mem.eql(u8, request.valueNamed("sec-fetch-site") orelse "", "none");
        return if (is_by_user or isSameOrigin(request)) .reload else .sandbox;
    }
};

/// The last query parameter in the URL of the retry page. The rest is the URL that it loads.
/// Mirrored in `RETRY_SCRIPT`.
const parameter = "neurocache_retry";
/// With a longer URL in `Refresh`, the head might not fit into the buffer of a proxy.
const refresh_url_bytes_max = 2048;
const no_referrer = "Referrer-Policy: no-referrer\r\n";

pub const page_lines = no_referrer ++ "Content-Security-Policy: sandbox allow-scripts " ++
    "allow-downloads allow-top-navigation-to-custom-protocols\r\n";
/// A download leaves this page open.
const page_text = "<!doctype html><html lang=\"en\"><title>Redirecting</title>" ++
    "<meta name=\"color-scheme\" content=\"light dark\"><link rel=\"icon\" href=\"data:,\">" ++
    "<p>If no page or download appears, please go back and open the link again.</p>";
const page_redirect = "<script>if(origin==\"null\")" ++
    "location.replace(location.href.replace(/[?&]" ++ parameter ++ "(?=#|$)/,\"\"))" ++
    "</script><noscript><meta http-equiv=\"refresh\" content=\"0; url=./";

/// Whether a page of the request's own origin has started it. Browsers send `Sec-Fetch-Site` only
/// over HTTPS. Other clients can forge both headers.
pub fn isSameOrigin(request: *const Request) bool {
    const initiator = request.valueNamed("sec-fetch-site") orelse return hasOwnReferer(request);
    return std.mem.eql(u8, initiator, "same-origin");
}

/// Whether a browser would display a page that it gets as the response.
pub fn isNavigation(request: *const Request) bool {
    if (request.valueNamed("sec-fetch-mode")) |mode| return std.mem.eql(u8, mode, "navigate");
    return request.has(.accept) and
        std.ascii.startsWithIgnoreCase(request.value(.accept), "text/html");
}

/// Write the header lines of a page that replaces the response to `request`. Unless `delay_s` is
/// null, they make the browser repeat a safe request without JavaScript.
pub fn writeLines(out: *Writer, request: *const Request, delay_s: ?u32) Writer.Error!void {
    const mode = Mode.of(request);
    // The retry page sends no referrer, but needs one over plain HTTP.
    if (mode != .sandbox and !hasOwnReferer(request)) try out.writeAll(no_referrer);
    const suffix = switch (mode) {
        .reload => "",
        .sandbox => suffixFor(request.target),
        .never => return,
    };
    // Without a URL, browsers would only scroll if the location has a fragment.
    const reference = withoutDirectory(request.target);
    const seconds = delay_s orelse return;
    if (reference.len <= refresh_url_bytes_max) {
        try out.print("Refresh: {d}; url=./{s}{s}\r\n", .{ seconds, reference, suffix });
    } else if (mode == .reload) {
        try out.print("Refresh: {d}\r\n", .{seconds});
    }
}

/// If the request is for the retry page, return the target that it must load.
pub fn findTarget(request: *const Request) ?[]const u8 {
    if (!std.mem.endsWith(u8, request.target, parameter)) return null;
    if (request.method != .get or request.is_object_api or !request.head.is_encoded) return null;
    const target = request.target[0 .. request.target.len - parameter.len - 1];
    return if (std.mem.endsWith(u8, request.target, suffixFor(target))) target else null;
}

/// Write the retry page that loads `target`. A `Refresh` header cannot replace its `meta` element,
/// because Firefox does not apply the sandbox to that header.
pub fn writePage(out: *Writer, request: *const Request, target: []const u8) Writer.Error!void {
    try out.writeAll(page_text);
    if (!isSameOrigin(request)) return;
    try out.writeAll(page_redirect);
    for (withoutDirectory(target)) |byte| switch (byte) {
        '&', '"', '<', '>' => try out.print("&#{d};", .{byte}),
        else => try out.writeByte(byte),
    };
    try out.writeAll("\"></noscript>\n");
}

/// Return the last segment and the query. After `./`, that works behind any proxy, and cannot point
/// to another host.
fn withoutDirectory(target: []const u8) []const u8 {
    const slash = std.mem.lastIndexOfScalar(u8, std.mem.sliceTo(target, '?'), '/') orelse return "";
    return target[slash + 1 ..];
}

fn suffixFor(target: []const u8) []const u8 {
    const has_query = std.mem.indexOfScalar(u8, target, '?') != null;
    return if (has_query) "&" ++ parameter else "?" ++ parameter;
}

fn hasOwnReferer(request: *const Request) bool {
    if (!request.has(.referer)) return false;
    var rest = request.value(.referer);
    for ([_][]const u8{ @tagName(request.scheme), "://", request.authority.slice(), "/" }) |part| {
        if (!std.mem.startsWith(u8, rest, part)) return false;
        rest = rest[part.len..];
    }
    return true;
}
