//! Determines which stored responses an unsafe request invalidates (RFC 9111 section 4.4, RFC
//! 9875).

const std = @import("std");
const content_type = @import("content_type.zig");
const dot_segments = @import("../dot_segments.zig");
const entity_tag = @import("entity_tag.zig");
const http_headers = @import("../headers.zig");
const char_scan = @import("../char_scan.zig");
const classification = @import("../classification.zig");
const tags = @import("tags.zig");
const uri_reference = @import("../uri_reference.zig");
const Reference = uri_reference.Reference;
const Headers = http_headers.Headers;
const Scratch = @import("../scratch.zig").Scratch;

pub const Invalidation = struct {
    /// Absolute URIs, the target first.
    uris: []const []const u8 = &.{},
    /// Cache groups of the target's origin.
    groups: []const []const u8 = &.{},
    /// Whether the request was redirected instead of executed. Nothing has changed then, so a
    /// redirect to HTTPS must not invalidate the HTTPS copy.
    is_redirected: bool = false,
};

/// Return what a response invalidates. That is nothing for a safe method or an error.
pub fn find(
    scratch: *Scratch,
    method: []const u8,
    target_uri: []const u8,
    request: Headers,
    status: u16,
    response: Headers,
) Scratch.Error!Invalidation {
    if (classification.isSafe(method) or !classification.isNonError(status)) return .{};
    const is_redirected = status == 301 or status == 307 or status == 308;
    var uris: std.ArrayList([]const u8) = .empty;
    try scratch.append(&uris, target_uri);
    if (!is_redirected) {
        for ([_][]const u8{ "location", "content-location" }) |name| {
            var values = response.values(name);
            while (values.next()) |value| {
                const uri = try resolveSameOrigin(scratch, target_uri, value) orelse continue;
                // This is optional, and a client can often choose where it is redirected. A
                // redirect therefore counts only if it can be the result of a form, which leads to
                // a page.
                if (!classification.isSuccessful(status) and
                    content_type.expectedFor(std.mem.sliceTo(uri, '?')) != null)
                {
                    continue;
                }
                if (http_headers.indexOf(uris.items, uri) == null) try scratch.append(&uris, uri);
            }
        }
    }
    if (isWebDavTransfer(method, status)) {
        const destination = request.single("destination") orelse "";
        if (try resolveSameOrigin(scratch, target_uri, destination)) |uri| {
            try scratch.append(&uris, uri);
        }
    }
    return .{
        .uris = uris.items,
        .groups = try tags.parseGroups(scratch, response, "cache-group-invalidation"),
        .is_redirected = is_redirected,
    };
}

/// Whether WebDAV has written to Destination (RFC 4918 sections 9.8.5, 9.9.4 and 10.3). Programs
/// save by moving a new file over the old one, and no response header names it.
///
/// The client chooses Destination, so only WebDAV's own success statuses count. An application that
/// ignores the method responds with 200 or a redirect.
fn isWebDavTransfer(method: []const u8, status: u16) bool {
    return http_headers.indexOf(&.{ "COPY", "MOVE" }, method) != null and
        (status == 201 or status == 204 or status == 207);
}

/// Return the strong ETag that the target has after an unsafe request, if the response states it.
///
/// File servers respond to POST as they do to GET, so a stored response with this ETag is still
/// valid. Methods that write are excluded, since their responses may repeat the old ETag.
pub fn currentEntityTag(method: []const u8, status: u16, response: Headers) ?[]const u8 {
    if (status != 200 or
        http_headers.indexOf(&.{ "PUT", "PATCH", "DELETE", "MOVE" }, method) != null)
    {
        return null;
    }
    const tag = entity_tag.of(response) orelse return null;
    return if (entity_tag.isWeak(tag)) null else tag;
}

/// Resolve a URI reference against `base` (RFC 3986 section 5.2). Returns null if the result has
/// another origin (RFC 6454 section 4), which must not be invalidated.
///
/// The result has no fragment and no empty query, and its origin is spelled as in `base`.
pub fn resolveSameOrigin(
    scratch: *Scratch,
    base: []const u8,
    reference: []const u8,
) Scratch.Error!?[]const u8 {
    if (reference.len == 0 or char_scan.valueEnd(reference, 0) != reference.len) return null;
    const own = Reference.parse(base);
    const other = Reference.parse(reference);
    const scheme = own.scheme orelse return null;
    const authority = own.authority orelse return null;
    if (!std.ascii.eqlIgnoreCase(other.scheme orelse scheme, scheme)) return null;
    if (other.authority != null and
        !uri_reference.isSameAuthority(scheme, authority, other.authority.?))
    {
        return null;
    }

    const is_same_path = other.authority == null and other.path.len == 0;
    const path: []const u8 = if (is_same_path)
        own.path
    else if (other.authority != null or other.path[0] == '/')
        other.path
    else
        try scratch.concat(&.{
            own.path[0 .. std.mem.lastIndexOfScalar(u8, own.path, '/') orelse 0],
            "/",
            other.path,
        });
    const normal = if (path.len == 0)
        "/"
    else
        dot_segments.remove(path, try scratch.alloc(u8, path.len)).?;
    const query = if (is_same_path and other.query.len == 0) own.query else other.query;
    return try scratch.concat(&.{
        scheme,
        "://",
        authority,
        normal,
        if (query.len > 0) "?" else "",
        query,
    });
}

/// Whether the response to a POST represents its target, so that it may serve later GET requests if
/// it has explicit freshness (RFC 9110 section 9.3.3).
pub fn representsTarget(
    scratch: *Scratch,
    method: []const u8,
    target_uri: []const u8,
    status: u16,
    response: Headers,
) Scratch.Error!bool {
    if (!std.mem.eql(u8, method, "POST") or !classification.isSuccessful(status) or status == 206) {
        return false;
    }
    const content_location = response.single("content-location") orelse return false;
    const location = try resolveSameOrigin(scratch, target_uri, content_location);
    return std.mem.eql(u8, location orelse return false, target_uri);
}
