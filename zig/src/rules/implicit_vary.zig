//! Implicit Vary: detects requests that may get a different response than a normal page load.
//!
//! Frameworks return fragments to XHR, JSON to API clients and nothing to prefetches, usually
//! without sending Vary. Such requests get a separate cache key, under which their responses are
//! stored as variants (http/caching/variant_placement.zig).
//!
//! Rails (`request.xhr?`, `respond_to`), Laravel (`wantsJson`, `ajax`), Express (`req.accepts`) and
//! Django all do so. What browsers send for pages and subresources, the `*/*` of tools, and the app
//! name of an Android WebView count as normal and share one copy. Feed readers share another. See
//! docs/development/decisions/0241.

const std = @import("std");
const char_scan = @import("../http/char_scan.zig");
const Request = @import("../http/request_semantics.zig").Request;

/// Site flags (rules/site_table.zig) declaring that no response depends on Accept, a GET's
/// Content-Type, X-Requested-With, or Sec-Purpose and its equivalents.
pub const SiteFlag = struct {
    pub const any_accept: u32 = 1 << 10;
    pub const any_type: u32 = 1 << 11;
    pub const any_script: u32 = 1 << 12;
    pub const any_purpose: u32 = 1 << 13;
};

/// The headers that can make a request differ from a normal page load.
pub const header_names = [_][]const u8{
    "accept",
    "content-type",
    "purpose",
    "sec-purpose",
    "x-moz",
    "x-purpose",
    "x-requested-with",
};

/// Suffix of the cache key of such a request. It cannot occur in a request target.
pub const key_suffix = "#";

/// Whether the response may differ from that to a normal request for the URL.
pub fn hasImplicitVary(request: *const Request, site_flags: u32) bool {
    if (request.has(.purpose) and site_flags & SiteFlag.any_purpose == 0) return true;
    if (request.has(.content_type) and site_flags & SiteFlag.any_type == 0) return true;
    if (request.has(.x_requested_with) and site_flags & SiteFlag.any_script == 0) {
        if (request.isRepeated(.x_requested_with) or !isApp(request.value(.x_requested_with))) {
            return true;
        }
    }
    return request.has(.accept) and site_flags & SiteFlag.any_accept == 0 and !acceptsPage(request);
}

/// Whether this is a browser prefetch that the response to a normal request would satisfy.
pub fn isBrowserPrefetch(request: *const Request, site_flags: u32) bool {
    return request.has(.purpose) and
        site_flags & SiteFlag.any_purpose == 0 and
        !hasImplicitVary(request, site_flags | SiteFlag.any_purpose);
}

/// Whether X-Requested-With is an app name, which Android WebViews send with every request.
fn isApp(value: []const u8) bool {
    if (value.len == 0) return true;
    for (value) |letter| {
        if (!std.ascii.isAlphanumeric(letter) and letter != '.' and letter != '_') return false;
    }
    return std.mem.indexOfScalar(u8, value, '.') != null and
        std.ascii.findIgnoreCase(value, "xmlhttprequest") == null;
}

const after_html = [_][]const u8{
    "application/xhtml+xml",
    "application/xml",
    "application/signed-exchange;v=b3",
};
/// Subresource types that browsers really send. The list is exact because many applications search
/// Accept for `json`.
const subresource_types = [_][]const u8{
    "text/css",
    "application/ogg",
    "application/font-woff",
    "application/font-woff2",
    "font/*",
    "font/otf",
    "font/ttf",
    "font/woff",
    "font/woff2",
    "audio/*",
    "audio/aac",
    "audio/mp4",
    "audio/mpeg",
    "audio/ogg",
    "audio/wav",
    "audio/webm",
    "video/*",
    "video/mp4",
    "video/ogg",
    "video/webm",
    "image/*",
    "image/apng",
    "image/avif",
    "image/bmp",
    "image/gif",
    "image/heic",
    "image/heic-sequence",
    "image/jpeg",
    "image/jpg",
    "image/jxl",
    "image/jxr",
    "image/png",
    "image/svg+xml",
    "image/webp",
    "image/x-xbitmap",
    "*",
};

fn isAmong(name: []const u8, known: []const []const u8) bool {
    for (known) |other| {
        if (char_scan.equalsIgnoringCase(name, other)) return true;
    }
    return false;
}

/// Strip a nonzero weight from an Accept member. Other parameters and q=0 are kept.
fn withoutWeight(member: []const u8) []const u8 {
    const end = std.mem.lastIndexOfScalar(u8, member, ';') orelse return member;
    const parameter = char_scan.trim(member[end + 1 ..]);
    if (!std.ascii.startsWithIgnoreCase(parameter, "q=")) return member;
    for (parameter[2..]) |letter| {
        if (!std.ascii.isDigit(letter) and letter != '.') return member;
    }
    if (std.mem.countScalar(u8, parameter, '.') > 1) return member;
    if (std.mem.indexOfAny(u8, parameter, "123456789") != null) {
        return char_scan.trim(member[0..end]);
    }
    return member;
}

/// Accept values of common browsers (as of 2026) and tools. They are compared verbatim, because
/// parsing the list takes half as long as parsing the rest of the head.
const common_values = [_][]const u8{
    "*/*",
    "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,image/apng,*/" ++
        "*;q=0.8," ++
        "application/signed-exchange;v=b3;q=0.7",
    "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8",
    "image/avif,image/webp,image/apng,image/svg+xml,image/*,*/*;q=0.8",
    "image/avif,image/webp,image/png,image/svg+xml,image/*;q=0.8,*/*;q=0.5",
    "image/webp,image/avif,image/jxl,image/heic,image/heic-sequence,video/*;q=0.8,image/png," ++
        "image/svg+xml," ++
        "image/*;q=0.8,*/*;q=0.5",
    "text/css,*/*;q=0.1",
};

/// Whether Accept makes applications return the normal page or subresource.
///
/// Weighted HTML does not qualify: next to `*/*`, it selects data. Nor does a leading weighted
/// `*/*`: browsers put it last, and Rails recognizes them by that.
fn acceptsPage(request: *const Request) bool {
    if (!request.isRepeated(.accept)) {
        for (common_values) |known| {
            if (std.mem.eql(u8, request.value(.accept), known)) return true;
        }
    }
    var is_first = true;
    var begins_with_html = false;
    var takes_html = false;
    var takes_anything = false;
    var lines = request.values(.accept);
    while (lines.next()) |line| {
        var members = std.mem.splitScalar(u8, line, ',');
        while (members.next()) |text| {
            const member = char_scan.trim(text);
            if (member.len == 0) continue;
            const name = withoutWeight(member);
            if (char_scan.equalsIgnoringCase(member, "text/html")) {
                takes_html = true;
                if (is_first) begins_with_html = true;
            } else if (std.mem.eql(u8, name, "*/*")) {
                if (!is_first or name.len == member.len) takes_anything = true;
            } else if (!isAmong(name, &subresource_types) and
                !(takes_html and isAmong(name, &after_html)))
            {
                return false;
            }
            is_first = false;
        }
    }
    return takes_anything or is_first or begins_with_html;
}

const feeds = "application/rss+xml,application/atom+xml,application/rdf+xml;q=0.9,application/" ++
    "xml;q=0.9,text/xml;q=0.9";

/// Return the canonical feed reader Accept if `accept` (members joined by commas) lists RSS or Atom
/// first, or after only plain XML. Otherwise return null.
pub fn feedReaderAccept(accept: []const u8) ?[]const u8 {
    var members = std.mem.splitScalar(u8, accept, ',');
    var first = members.first();
    while (isAmong(first, &.{ "application/xml", "text/xml" })) {
        first = members.next() orelse return null;
    }
    if (!isAmong(first, &.{ "application/rss+xml", "application/atom+xml" })) return null;
    return if (std.mem.indexOf(u8, accept, "*/*") != null) feeds ++ ",*/*;q=0.1" else feeds;
}
