//! Hop-by-hop headers, which a proxy neither forwards nor stores (RFC 9110 section 7.6.1).

const std = @import("std");
const http_headers = @import("headers.zig");
const Headers = http_headers.Headers;
const Scratch = @import("scratch.zig").Scratch;

/// Includes the historical Keep-Alive and Proxy-Connection. TE and Trailer are negotiated again on
/// each hop, and HTTP2-Settings belongs to an Upgrade.
pub const names = http_headers.staticNames(&.{
    "connection", "keep-alive",        "proxy-connection", "te",
    "trailer",    "transfer-encoding", "upgrade",          "http2-settings",
});

/// Addressed to one proxy, so a cache must not store them (RFC 9111 section 3.1).
pub const proxy_authentication = http_headers.staticNames(&.{
    "proxy-authenticate",
    "proxy-authentication-info",
    "proxy-authorization",
});

/// Connection cannot remove headers that are meant for all recipients, or whose loss would change
/// identity, framing, routing or security.
const protected = http_headers.staticNames(&.{
    "age",
    "authorization",
    "cache-control",
    "cdn-cache-control",
    "cdn-loop",
    "content-encoding",
    "content-length",
    "content-location",
    "content-range",
    "content-security-policy",
    "content-type",
    "cookie",
    "date",
    "etag",
    "expires",
    "forwarded",
    "host",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "last-modified",
    "location",
    "if-unmodified-since",
    "origin",
    "pragma",
    "range",
    "referrer-policy",
    "set-cookie",
    "vary",
    "strict-transport-security",
    "via",
    "www-authenticate",
    "x-forwarded-for",
    "x-content-type-options",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-frame-options",
    "x-forwarded-proto",
    "x-real-ip",
});

/// Return the end-to-end headers: without the standard hop-by-hop headers and those that Connection
/// lists.
pub fn remove(scratch: *Scratch, headers: Headers) Scratch.Error!Headers {
    var listed: std.ArrayList([]const u8) = .empty;
    var options = headers.members("connection");
    while (options.next()) |name| {
        if (!protected.has(name)) try scratch.append(&listed, name);
    }
    return headers.without(scratch, .{
        names,
        try http_headers.NameSet.init(scratch, &.{listed.items}),
    });
}
