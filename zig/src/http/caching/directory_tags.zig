//! Recognizes the responses of a directory origin by their entity tags, also behind a peer or a
//! shield. The prefixes mirror neuro/edge/files/responses.py.

const std = @import("std");
const Headers = @import("../headers.zig").Headers;

const file_prefix = "\"nc-file-";
const fallback_prefix = file_prefix ++ "fallback-";

/// Whether a tag is that of a file, whose modification time goes back in a rollback.
pub fn isFile(etag: ?[]const u8) bool {
    return hasPrefix(etag, file_prefix);
}

/// Whether a response is the page that stands in for a missing file. Rules that were written for
/// that file must not extend its TTL.
pub fn isFallback(response: Headers) bool {
    return hasPrefix(response.first("etag"), fallback_prefix);
}

fn hasPrefix(etag: ?[]const u8, prefix: []const u8) bool {
    return std.mem.startsWith(u8, std.mem.trimStart(u8, etag orelse return false, "W/"), prefix);
}
