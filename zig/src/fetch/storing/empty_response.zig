//! Recognizes a 200 with an empty body, which should not replace a cached response that has
//! content.
//!
//! An application that crashes, or a file that is being deployed, can yield such a response. On a
//! site with background checks for changes, a background fetch therefore keeps the cached one. The
//! empty response is accepted only if a second request gets it too: that of a client, or a
//! confirming check.

const std = @import("std");
const decoder = @import("../../compression/decoder.zig");
const Coding = @import("../../compression/encoder.zig").Coding;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Lines = @import("../../http/response_parser.zig").Lines;
const Object = @import("../../arena/object_layout.zig").Object;

/// The largest size that an empty body can have after compression, in any content coding. In gzip,
/// it has 20 bytes.
const encoded_bytes_max = 32;

pub const Body = enum { empty, not_empty, undecided };

/// Whether a cached response is a 200 whose body is not empty. A compressed body of a few bytes
/// counts as empty.
pub fn hasContent(object: *const Object) bool {
    const is_encoded = Lines.find(object.headers(), "content-encoding") != null;
    const empty_bytes_max: u64 = if (is_encoded) encoded_bytes_max else 0;
    return object.status() == 200 and object.bodyLength() > empty_bytes_max;
}

/// Determine whether a response's body is empty after decompression, or return `undecided` if more
/// of it must arrive first. None of the body may have been consumed yet.
pub fn classify(fetch: *const Fetch) Body {
    const head = &fetch.reading.head;
    const body = fetch.reading.body.items;
    if ((head.content_length orelse body.len) > encoded_bytes_max) return .not_empty;
    if (fetch.phase == .failed) return .not_empty;
    if (fetch.phase != .done) return .undecided;
    if (body.len == 0) return .empty;
    const name = Lines.find(head.lines, "content-encoding") orelse return .not_empty;
    const coding = std.meta.stringToEnum(Coding, name.value) orelse return .not_empty;
    var buffer: [1]u8 = undefined;
    const content = decoder.decode(coding, body, &buffer) orelse return .not_empty;
    return if (content.len == 0) .empty else .not_empty;
}
