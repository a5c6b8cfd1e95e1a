//! Decides how much of a request body is received before the origin is contacted
//! (`[[site.request_buffering]]`). fetch/upload.zig does the buffering.

const std = @import("std");
const http_headers = @import("../http/headers.zig");
const Request = @import("../http/request_semantics.zig").Request;

pub const Mode = enum { auto, always, off };

pub const Policy = union(enum) {
    stream,
    buffer,
    /// Buffer until the client pauses for this long. It may then be waiting for the response.
    buffer_until_pause_ms: u64,
};

const pause_ms = 1000;
/// Longer, because applications that need Content-Length lose a body that is streamed without it.
const pause_without_length_ms = 5000;

/// The headers of tus, of draft-ietf-httpbis-resumable-upload, and of Google's upload protocol.
const resumable_headers = http_headers.staticNames(&.{
    "tus-resumable",     "upload-offset",        "upload-complete",
    "upload-incomplete", "x-goog-upload-offset",
});
/// Parts of the upload URLs of container registries and of Google's APIs.
const resumable_targets = [_][]const u8{ "/blobs/uploads/", "uploadType=resumable" };
/// Prefixes of the media types of message streams.
const stream_types = [_][]const u8{
    "application/grpc",
    "application/connect+",
    "text/event-stream",
    "multipart/x-mixed-replace",
};
/// Suffixes of the media types that clients send completely before they read the response.
const document_types = [_][]const u8{
    "/form-data", "/x-www-form-urlencoded", "/json", "+json", "/xml", "+xml",
};

pub fn choose(mode: Mode, request: *const Request) Policy {
    if (mode != .auto) return if (mode == .always) .buffer else .stream;
    // The origin can refuse such a body before the client sends it.
    if (request.expects_continue and !request.is_chunked) return .stream;
    if (isResumableOrIncremental(request)) return .stream;
    const value = if (request.has(.content_type)) request.value(.content_type) else "";
    const media_type = std.mem.trim(u8, std.mem.sliceTo(value, ';'), " \t");
    if (request.is_chunked and http_headers.startsWithAny(media_type, &stream_types)) {
        return .stream;
    }
    for (document_types) |suffix| {
        if (std.ascii.endsWithIgnoreCase(media_type, suffix)) return .buffer;
    }
    return .{
        .buffer_until_pause_ms = if (request.is_chunked) pause_without_length_ms else pause_ms,
    };
}

/// Whether the request shows that the origin can use the start of the body without its end.
fn isResumableOrIncremental(request: *const Request) bool {
    const head = &request.head;
    for (head.headers) |header| {
        const name = header.name(head.bytes);
        if (resumable_headers.has(name)) return true;
        // Source: draft-ietf-httpbis-incremental.
        if (std.ascii.eqlIgnoreCase(name, "incremental") and
            std.mem.startsWith(u8, header.value(head.bytes), "?1")) return true;
    }
    if (http_headers.indexOf(&.{ "PUT", "PATCH" }, head.method) == null) return false;
    for (resumable_targets) |part| {
        if (std.mem.indexOf(u8, request.target, part) != null) return true;
    }
    return request.hasNamed("content-range");
}
