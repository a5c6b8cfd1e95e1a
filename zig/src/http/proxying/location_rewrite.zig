//! Rewrites references to the origin in Location, Content-Location and Refresh, which a client
//! could not follow, to the host that the client requested.
//!
//! The same host with another scheme is another location: a redirect from HTTP to HTTPS must not be
//! turned back.

const std = @import("std");
const http_headers = @import("../headers.zig");
const uri_reference = @import("../uri_reference.zig");
const Headers = http_headers.Headers;
const Scratch = @import("../scratch.zig").Scratch;

pub const rewritten = http_headers.staticNames(&.{ "location", "content-location", "refresh" });

/// A scheme, host and port (RFC 6454).
const Origin = struct {
    scheme: []const u8,
    host: []const u8,
    port: u32,

    fn init(scheme: []const u8, authority: []const u8) ?Origin {
        if (!std.ascii.eqlIgnoreCase(scheme, "http") and
            !std.ascii.eqlIgnoreCase(scheme, "https"))
        {
            return null;
        }
        if (std.mem.indexOfScalar(u8, authority, '@') != null) return null;
        const host, const port = uri_reference.splitAuthority(scheme, authority) orelse return null;
        if (host.len == 0) return null;
        return .{ .scheme = scheme, .host = std.mem.trimEnd(u8, host, "."), .port = port };
    }

    fn parse(url: []const u8) ?Origin {
        const parts = uri_reference.Reference.parse(url);
        return init(parts.scheme orelse return null, parts.authority orelse return null);
    }

    fn equals(self: Origin, other: Origin) bool {
        return self.port == other.port and
            std.ascii.eqlIgnoreCase(self.scheme, other.scheme) and
            std.ascii.eqlIgnoreCase(self.host, other.host);
    }
};

/// Return the response headers with `public_url` in place of the origin.
///
/// `origin_host` is the Host that the origin received, if it is not the client's. `public_url` is
/// the scheme, "://" and the authority as the client wrote them.
pub fn apply(
    scratch: *Scratch,
    response: Headers,
    origin_url: []const u8,
    origin_host: ?[]const u8,
    public_url: []const u8,
) Scratch.Error!Headers {
    // A server on a Unix socket calls itself localhost.
    const own = Origin.parse(origin_url) orelse
        Origin{ .scheme = "http", .host = "localhost", .port = 80 };
    var aliases = [_]?Origin{ own, Origin.init(own.scheme, origin_host orelse ""), null };
    // A server that receives the client's host appends the port on which it listens itself.
    if (own.port != uri_reference.defaultPort(own.scheme)) {
        if (Origin.parse(public_url)) |public| {
            aliases[2] = .{ .scheme = own.scheme, .host = public.host, .port = own.port };
        }
    }
    const lines = try scratch.alloc(http_headers.Header, response.lines.len);
    for (response.lines, lines) |line, *out| {
        out.* = line;
        if (rewritten.has(line.name)) {
            out.value = try rewrite(scratch, line.value, &aliases, public_url);
        }
    }
    return .{ .lines = lines };
}

fn rewrite(
    scratch: *Scratch,
    value: []const u8,
    aliases: []const ?Origin,
    public_url: []const u8,
) Scratch.Error![]const u8 {
    const url = skipRefreshDelay(value);
    const before = value[0 .. value.len - url.len];
    const end = originPart(url).len;
    const parts = uri_reference.Reference.parse(url[0..end]);
    for (aliases) |optional| {
        const alias = optional orelse continue;
        // A reference without a scheme has the client's, whichever the origin uses.
        const named = Origin.init(
            parts.scheme orelse alias.scheme,
            parts.authority orelse return value,
        ) orelse return value;
        if (!named.equals(alias)) continue;
        const start = if (parts.scheme == null)
            std.mem.indexOf(u8, public_url, "//") orelse 0
        else
            0;
        return try scratch.concat(&.{ before, public_url[start..], url[end..] });
    }
    return value;
}

/// A directory as the origin and as clients name it, each without its final slash.
pub const Prefixes = struct { origin: []const u8, public: []const u8 = "" };

/// Return the response headers with the first matching prefix replaced in URLs that have no host or
/// that of `public_url`. Call `apply` first.
pub fn replacePrefix(
    scratch: *Scratch,
    response: Headers,
    candidates: []const Prefixes,
    public_url: []const u8,
) Scratch.Error!Headers {
    const lines = try scratch.alloc(http_headers.Header, response.lines.len);
    for (response.lines, lines) |line, *out| {
        out.* = line;
        if (!rewritten.has(line.name)) continue;
        for (candidates) |prefixes| {
            out.value = try replaceIn(scratch, line.value, prefixes, public_url) orelse continue;
            break;
        }
    }
    return .{ .lines = lines };
}

fn replaceIn(
    scratch: *Scratch,
    value: []const u8,
    prefixes: Prefixes,
    public_url: []const u8,
) Scratch.Error!?[]const u8 {
    if (std.mem.eql(u8, prefixes.origin, prefixes.public)) return null;
    const url = skipRefreshDelay(value);
    var start = originPart(url);
    const is_own = if (start.len == 0)
        std.mem.startsWith(u8, url, "/")
    else
        std.ascii.eqlIgnoreCase(authorityOf(start), authorityOf(public_url)) or
            isSameOrigin(start, public_url);
    if (!is_own) return null;
    const path = url[start.len..];
    const rest = cutDirectory(path, prefixes.origin) orelse return null;
    // An application that knows its public prefix has added it already.
    if (prefixes.public.len > prefixes.origin.len and cutDirectory(path, prefixes.public) != null) {
        return value;
    }
    // A browser would take the next segment for a host.
    if (start.len == 0 and http_headers.startsWithAny(rest, &.{ "//", "/\\", "/\t" })) {
        start = public_url;
    }
    return try scratch.concat(&.{
        value[0 .. value.len - url.len],
        start,
        prefixes.public,
        if (std.mem.startsWith(u8, rest, "/")) "" else "/",
        rest,
    });
}

fn isSameOrigin(url: []const u8, other: []const u8) bool {
    return (Origin.parse(url) orelse return false).equals(Origin.parse(other) orelse return false);
}

/// Return what follows `directory` in `path`, or null if the path is outside it.
fn cutDirectory(path: []const u8, directory: []const u8) ?[]const u8 {
    const rest = std.mem.cutPrefix(u8, path, directory) orelse return null;
    if (rest.len > 0 and std.mem.indexOfScalar(u8, "/?#\"'", rest[0]) == null) return null;
    return rest;
}

/// Return the scheme, "//" and authority with which an HTTP URL begins. The scheme may be absent.
/// The result is empty for any other reference.
fn originPart(url: []const u8) []const u8 {
    for ([_][]const u8{ "//", "http://", "https://" }) |prefix| {
        if (!std.ascii.startsWithIgnoreCase(url, prefix)) continue;
        const end = std.mem.indexOfAnyPos(u8, url, prefix.len, "/?# \t\"';,\\") orelse url.len;
        return if (end > prefix.len) url[0..end] else "";
    }
    return "";
}

fn authorityOf(url: []const u8) []const u8 {
    return uri_reference.Reference.parse(url).authority orelse "";
}

/// Skip the `5; url=` that precedes the URL in Refresh.
fn skipRefreshDelay(value: []const u8) []const u8 {
    const after_delay = std.mem.trimStart(u8, value, "0123456789.");
    if (after_delay.len == value.len) return value;
    var rest = skipOneOf(after_delay, ";,") orelse return value;
    if (std.ascii.startsWithIgnoreCase(rest, "url")) {
        rest = skipOneOf(rest["url".len..], "=") orelse return value;
    }
    return if (http_headers.startsWithAny(rest, &.{ "\"", "'" })) rest[1..] else rest;
}

/// Skip one of `bytes` and the whitespace around it.
fn skipOneOf(text: []const u8, bytes: []const u8) ?[]const u8 {
    const rest = std.mem.trimStart(u8, text, " \t");
    if (rest.len == 0 or std.mem.indexOfScalar(u8, bytes, rest[0]) == null) return null;
    return std.mem.trimStart(u8, rest[1..], " \t");
}
