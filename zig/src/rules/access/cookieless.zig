//! The requests that browsers send without cookies, and therefore without the pass of a challenge.
//!
//! Any client can imitate them, so neither the request nor its path is trusted: an application may
//! serve a page for `/index.php/icon.png`. A request of a known form is admitted, and the body of
//! its response is sent only if it has one of the media types of that `Kind`.
//!
//! Source: HTML Standard section 4.6.7 (link type "manifest"); Fetch Standard section 4.8 (CORS
//! preflight).

const std = @import("std");
const char_scan = @import("../../http/char_scan.zig");
const cors = @import("../cors.zig");
const http_headers = @import("../../http/headers.zig");
const navigation_retry = @import("navigation_retry.zig");
const Lines = @import("../../http/response_parser.zig").Lines;
const Request = @import("../../http/request_semantics.zig").Request;

const icon_extensions = [_][]const u8{ ".ico", ".png", ".svg", ".webp" };
const manifest_names = [_][]const u8{ "manifest", "manifest.json" };
/// Next.js serves icons without an extension.
const icon_names = [_][]const u8{ "icon", "apple-icon" };
/// The files under /.well-known/ that browsers and their operating systems read.
const well_known_names = [_][]const u8{
    "apple-app-site-association", "assetlinks.json", "traffic-advice",
    "web-app-origin-association", "web-identity",    "webauthn",
};
/// Web servers use the last two for extensions that they do not know.
const manifest_types = [_][]const u8{
    "application/json", "application/manifest+json", "application/trafficadvice+json",
    "text/plain",       "application/octet-stream",
};
/// The node or the origin may convert an icon to another format than that of its extension.
const icon_types = [_][]const u8{
    "image/avif",    "image/gif",                "image/jpeg", "image/png",
    "image/svg+xml", "image/vnd.microsoft.icon", "image/webp", "image/x-icon",
};

pub const Kind = enum {
    /// A web app manifest, or a similar file under /.well-known/.
    manifest,
    icon,
    /// An OpenSearch description.
    search,
    preflight,

    /// Return the kind of a request, or null if a browser would send it with cookies.
    pub fn of(request: *const Request) ?Kind {
        if (request.hasBody() or request.is_upgrade) return null;
        if (cors.isPreflight(request)) return .preflight;
        if (request.method != .get and request.method != .head) return null;
        const path, const query = http_headers.partition(request.target, '?');
        if (navigation_retry.isNavigation(request) or !isVersion(query orelse "")) return null;
        // Some servers ignore the rest of a path after one of these.
        if (std.mem.indexOfAny(u8, path, "#;") != null) return null;
        const name = path[1 + (std.mem.lastIndexOfScalar(u8, path, '/') orelse return null) ..];
        // Others decode the name first, and may then find a delimiter in it.
        if (std.mem.indexOfScalar(u8, name, '%') != null) return null;
        for (icon_extensions) |extension| {
            if (std.ascii.endsWithIgnoreCase(name, extension)) return .icon;
        }
        if (http_headers.indexOf(&icon_names, name) != null) return .icon;
        if (isManifestName(name)) return if (isWord(query orelse "")) null else .manifest;
        if (std.ascii.findIgnoreCase(name, "opensearch") != null) return .search;
        const file = std.mem.cutPrefix(u8, path, "/.well-known/") orelse "";
        return if (http_headers.indexOf(&well_known_names, file) != null) .manifest else null;
    }

    /// Whether a client without a pass may get a response with a body and these header lines.
    pub fn permitsBody(self: Kind, lines: []const u8) bool {
        const content_type = Lines.find(lines, "content-type") orelse return false;
        return self.permitsType(content_type.value);
    }

    /// Like `permitsBody`, for the value of `Content-Type`.
    pub fn permitsType(self: Kind, content_type: []const u8) bool {
        const media_type = char_scan.trim(std.mem.sliceTo(content_type, ';'));
        const permitted: []const []const u8 = switch (self) {
            .manifest => &manifest_types,
            .icon => &icon_types,
            .search => &.{"application/opensearchdescription+xml"},
            .preflight => &.{},
        };
        for (permitted) |each| {
            if (std.ascii.eqlIgnoreCase(each, media_type)) return true;
        }
        return false;
    }

    /// Whether a response is of use without its body, because browsers read only its head.
    pub fn needsOnlyHead(self: Kind, status: u16) bool {
        return self == .preflight or status / 100 == 3;
    }
};

fn isManifestName(name: []const u8) bool {
    return http_headers.indexOf(&manifest_names, name) != null or
        std.mem.endsWith(u8, name, ".webmanifest");
}

/// Whether a query has no `=`, and is neither a number nor a hash. It may be the title of a page.
fn isWord(query: []const u8) bool {
    return std.mem.indexOfScalar(u8, query, '=') == null and
        std.mem.indexOfNone(u8, query, "0123456789abcdef.") != null;
}

/// Whether a query only names a version, such as `v=1.2` or `3f9a`. Any other could select the
/// content of an application that ignores the end of the path.
fn isVersion(query: []const u8) bool {
    const name, const value = http_headers.partition(query, '=');
    if (value != null and http_headers.indexOf(&.{ "v", "ver", "version" }, name) == null) {
        return false;
    }
    for (value orelse name) |byte| {
        if (!std.ascii.isAlphanumeric(byte) and std.mem.indexOfScalar(u8, "-._", byte) == null) {
            return false;
        }
    }
    return true;
}
