//! Decides how much of a request body is received before the origin is contacted
//! (`[[site.request_buffering]]`). fetch/body_forwarding.zig does the buffering.

const std = @import("std");
const http_headers = @import("../http/headers.zig");
const Request = @import("../http/request_semantics.zig").Request;

pub const Mode = enum { auto, always, off };

pub const Policy = union(enum) {
    stream,
    /// Buffer as far as the limits allow.
    buffer,
    /// Reject the request at a limit, because the origin would get its body without a length.
    buffer_or_reject,
    /// Buffer in memory for `small_body_ms`, so that a small body gets a length.
    buffer_if_small,
    /// Buffer for `endless_body_ms`, because the body may never pause or end.
    buffer_briefly,
    /// Buffer until the client pauses for this long. It may then be waiting for the response.
    buffer_until_pause_ms: u64,
};

pub const small_body_ms = 250;
pub const endless_body_ms = 1000;
const pause_ms = 1000;
/// Longer, because applications that need Content-Length lose a body that is streamed without it.
const pause_without_length_ms = 3000;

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
/// Prefixes of the media types that are used both for files and for live streams.
const endless_types = [_][]const u8{
    "audio/",
    "video/",
    "application/ogg",
    "application/mp4",
    "application/x-ndjson",
    "application/ndjson",
    "application/jsonl",
    "application/x-jsonl",
    "application/json-seq",
    "application/cbor-seq",
    "application/stream+",
    "application/vnd.amazon.eventstream",
};
/// Suffixes of the media types that clients send completely before they read the response.
const document_types = [_][]const u8{
    "/form-data", "/x-www-form-urlencoded", "/json", "+json", "/xml", "+xml",
};

pub fn choose(mode: Mode, request: *const Request) Policy {
    if (mode == .off) return .stream;
    if (mode == .always) return if (request.is_chunked) .buffer_or_reject else .buffer;
    // The origin can refuse such a body before the client sends it.
    if (request.expects_continue and !request.is_chunked) return .stream;
    if (isIncremental(request)) return .stream;
    if (isResumable(request)) return if (request.is_chunked) .buffer_if_small else .stream;
    const value = if (request.has(.content_type)) request.value(.content_type) else "";
    const media_type = std.mem.trim(u8, std.mem.sliceTo(value, ';'), " \t");
    if (request.is_chunked) {
        if (std.ascii.startsWithIgnoreCase(media_type, "application/grpc-web")) {
            return .buffer_if_small;
        }
        if (http_headers.startsWithAny(media_type, &stream_types)) return .stream;
        if (http_headers.startsWithAny(media_type, &endless_types)) return .buffer_briefly;
    }
    for (document_types) |suffix| {
        if (std.ascii.endsWithIgnoreCase(media_type, suffix)) return .buffer;
    }
    return .{
        .buffer_until_pause_ms = if (request.is_chunked) pause_without_length_ms else pause_ms,
    };
}

/// Source: draft-ietf-httpbis-incremental.
fn isIncremental(request: *const Request) bool {
    const head = &request.head;
    for (head.headers) |header| {
        if (std.ascii.eqlIgnoreCase(header.name(head.bytes), "incremental") and
            std.mem.startsWith(u8, header.value(head.bytes), "?1")) return true;
    }
    return false;
}

/// Whether the request shows that the origin can use the start of the body without its end.
fn isResumable(request: *const Request) bool {
    const head = &request.head;
    for (head.headers) |header| {
        if (resumable_headers.has(header.name(head.bytes))) return true;
    }
    if (request.hasNamed("content-range")) return true;
    if (http_headers.indexOf(&.{ "PUT", "PATCH" }, head.method) == null) return false;
    for (resumable_targets) |part| {
        if (std.mem.indexOf(u8, request.target, part) != null) return true;
    }
    return false;
}
