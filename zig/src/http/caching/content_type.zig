//! Checks on a response's Content-Type that decide whether and how it is stored.

const std = @import("std");
const http_headers = @import("../headers.zig");
const char_scan = @import("../char_scan.zig");
const sharing = @import("sharing.zig");
const Scratch = @import("../scratch.zig").Scratch;

/// File extensions that caches are commonly configured to store, and the prefixes of their media
/// types.
const static_files = [_]struct { extensions: []const u8, media_types: []const []const u8 }{
    .{
        .extensions = "avif bmp gif heic ico jpeg jpg png svg tif tiff webp",
        .media_types = &.{"image/"},
    },
    .{
        .extensions = "eot otf ttf woff woff2",
        .media_types = &.{
            "font/",
            "application/font",
            "application/x-font",
            "application/vnd.ms-font",
        },
    },
    .{
        .extensions = "cjs js mjs",
        .media_types = &.{
            "text/javascript",
            "application/javascript",
            "application/x-javascript",
        },
    },
    .{
        .extensions = "json map webmanifest",
        .media_types = &.{ "application/json", "application/manifest+json", "text/json" },
    },
    .{
        .extensions = "7z apk bz2 deb dmg exe gz iso jar msi rar rpm tgz xz zst",
        .media_types = &.{"application/"},
    },
    .{ .extensions = "m4v mkv mov ts", .media_types = &.{"video/"} },
    .{ .extensions = "flac m4a mp3 mp4 ogg wav webm", .media_types = &.{ "audio/", "video/" } },
    .{ .extensions = "css", .media_types = &.{"text/css"} },
    .{
        .extensions = "csv",
        .media_types = &.{ "text/csv", "application/csv", "application/vnd.ms-excel" },
    },
    .{ .extensions = "pdf", .media_types = &.{"application/pdf"} },
    .{ .extensions = "txt", .media_types = &.{"text/plain"} },
    .{ .extensions = "wasm", .media_types = &.{"application/wasm"} },
    .{ .extensions = "zip", .media_types = &.{ "application/zip", "application/x-zip" } },
};

/// Return the media type prefixes for the extension of `path`, or null unless it is that of a
/// static file.
pub fn expectedFor(path: []const u8) ?[]const []const u8 {
    const extension = path[(std.mem.lastIndexOfScalar(u8, path, '.') orelse return null) + 1 ..];
    for (static_files) |file| {
        var known = std.mem.splitScalar(u8, file.extensions, ' ');
        while (known.next()) |other| {
            if (char_scan.equalsIgnoringCase(extension, other)) return file.media_types;
        }
    }
    return null;
}

/// Whether the path has the extension of a static file, but the Content-Type says otherwise.
///
/// In web cache deception, an attacker makes a victim open `/account/x.css`. The origin ignores the
/// last segment and returns the account page, which the cache stores as a stylesheet. A missing
/// Content-Type counts as deceptive, because browsers would sniff the content.
/// `application/octet-stream` does not.
pub fn isDeceptive(
    scratch: *Scratch,
    uri: []const u8,
    content_type: ?[]const u8,
) Scratch.Error!bool {
    const expected = expectedFor(try decodeFileName(scratch, uri)) orelse return false;
    const media_type = mediaTypeOf(content_type);
    return !char_scan.equalsIgnoringCase(media_type, "application/octet-stream") and
        !http_headers.startsWithAny(media_type, expected);
}

/// Whether the Content-Type is one that the extension of the path stands for. This is stricter than
/// `isDeceptive`: `application/octet-stream` does not confirm a stylesheet, and a page confirms no
/// unknown extension.
pub fn confirmsExtension(
    scratch: *Scratch,
    uri: []const u8,
    content_type: ?[]const u8,
) Scratch.Error!bool {
    const name = try decodeFileName(scratch, uri);
    if (expectedFor(name)) |expected| {
        return http_headers.startsWithAny(mediaTypeOf(content_type), expected);
    }
    if (std.ascii.endsWithIgnoreCase(name, ".html")) return true;
    return !mayBePage(content_type);
}

/// Whether a browser may display a response with this Content-Type as HTML.
pub fn mayBePage(content_type: ?[]const u8) bool {
    const media_type = mediaTypeOf(content_type);
    return media_type.len == 0 or
        http_headers.startsWithAny(media_type, &.{ "text/html", "application/xhtml+xml" });
}

/// Whether the response for a URL is a stylesheet, a script, media or a download, as opposed to a
/// page or the data of an API. JSON and text can be either. They count if the URL has the name of
/// such a file, or if their server accepts ranges.
pub fn isFile(url: []const u8, response: http_headers.Headers) bool {
    const media_type = mediaTypeOf(response.first("content-type"));
    if (media_type.len > 0 and mayBePage(media_type)) return false;
    if (sharing.isStaticType(media_type) or acceptsRanges(response)) return true;
    const binary_types = opaque_types ++ .{"application/pdf"};
    if (http_headers.startsWithAny(media_type, &binary_types)) return true;
    if (media_type.len == 0 or !hasFileName(url)) return false;
    const expected = expectedFor(withoutQuery(url)) orelse return true;
    return http_headers.startsWithAny(media_type, expected);
}

/// Whether the path of a URL ends in an extension, other than that of a page or a program.
pub fn hasFileName(url: []const u8) bool {
    const path = withoutQuery(url);
    if (std.mem.endsWith(u8, path, "/")) return false;
    const extension = std.fs.path.extension(path);
    return extension.len > 1 and !http_headers.startsWithAny(extension, &script_extensions);
}

fn withoutQuery(url: []const u8) []const u8 {
    return url[0 .. std.mem.indexOfAny(u8, url, "?#") orelse url.len];
}

/// Prefixes of the extensions of pages, and of programs that a web server runs.
const script_extensions = [_][]const u8{ ".asp", ".cfm", ".cgi", ".htm", ".jsp", ".php", ".py" };

/// Whether a response offers byte ranges, or is one (RFC 9110 section 14.3).
pub fn acceptsRanges(response: http_headers.Headers) bool {
    return response.hasMember("accept-ranges", "bytes") or response.has("content-range");
}

pub fn isHtml(content_type: []const u8) bool {
    return std.ascii.startsWithIgnoreCase(content_type, "text/html");
}

fn mediaTypeOf(content_type: ?[]const u8) []const u8 {
    return char_scan.trim(std.mem.sliceTo(content_type orelse "", ';'));
}

/// Return the last segment of the path, without percent-encoding.
fn decodeFileName(scratch: *Scratch, uri: []const u8) Scratch.Error![]const u8 {
    const path = withoutQuery(uri);
    const segment = path[if (std.mem.lastIndexOfScalar(u8, path, '/')) |slash| slash + 1 else 0..];
    return std.Uri.percentDecodeInPlace(try scratch.concat(&.{segment}));
}

/// Whether a response is an endless stream, such as server-sent events. A recording is useless to
/// later clients.
pub fn isLiveStream(headers: http_headers.Headers) bool {
    return isLiveStreamType(headers.first("content-type") orelse "");
}

pub fn isLiveStreamType(media_type: []const u8) bool {
    const types = [_][]const u8{ "text/event-stream", "multipart/x-mixed-replace" };
    return http_headers.startsWithAny(char_scan.trim(media_type), &types);
}

/// Prefixes of the media types that are compressed already, or that say nothing about the content.
const opaque_types = [_][]const u8{
    "application/gzip",
    "application/java-archive",
    "application/octet-stream",
    "application/vnd.debian.binary-package",
    "application/vnd.rar",
    "application/x-7z",
    "application/x-apple-diskimage",
    "application/x-bzip",
    "application/x-gtar-compressed",
    "application/x-gzip",
    "application/x-iso9660-image",
    "application/x-msdos-program",
    "application/x-msi",
    "application/x-rar",
    "application/x-redhat-package-manager",
    "application/x-rpm",
    "application/x-xz",
    "application/zip",
    "application/zstd",
    "audio/",
    "binary/octet-stream",
    "font/woff",
    "image/avif",
    "image/gif",
    "image/jpeg",
    "image/png",
    "image/webp",
    "video/",
};

/// Whether a response has a media type that an origin may be configured to compress.
pub fn mayCompressWell(headers: http_headers.Headers) bool {
    const media_type = headers.first("content-type") orelse return false;
    return !http_headers.startsWithAny(media_type, &opaque_types);
}
