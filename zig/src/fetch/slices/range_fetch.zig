//! Builds the range request for the missing slices of a cached file, checks that the response has
//! the same version of the file, and reads its body.
//!
//! The servers of a site may have different validators for the same file, or be one deployment
//! apart. The origin that supplied the cached version is tried first, and the file counts as
//! changed only if several attempts return another version.

const std = @import("std");
const http_headers = @import("../../http/headers.zig");
const entity_tag = @import("../../http/caching/entity_tag.zig");
const range = @import("../../http/caching/range.zig");
const validation = @import("../../http/caching/validation.zig");
const origin_set = @import("../../upstream/origin_set.zig");
const body_filter = @import("../forwarding/body_filter.zig");
const BodyFilter = @import("../forwarding/body_filter.zig").BodyFilter;
const File = @import("file.zig").File;
const Headers = http_headers.Headers;
const Input = @import("../state/input.zig").Input;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Upstream = @import("../forwarding/body_filter.zig").Upstream;
const Span = range.Span;

/// How often a range request is tried to get the cached version of a file, if the client has
/// already received a part of that version. One origin address may lead to several servers, so
/// another attempt can succeed.
const attempts_max = 10;
/// How often a range request is tried to get the cached version of a file, if the client has
/// received nothing yet and can still get a new version instead. Each of the site's origins is
/// tried once in any case.
const early_attempts_max = 2;

/// Which bytes of a file a response has, and the file's total length. A 206 states them in
/// Content-Range (RFC 9110 section 15.3.7.1), and a 200 has the whole file.
pub const Content = struct {
    span: Span,
    total_bytes: u64,

    /// The largest file length that is accepted from an origin. It is low enough that sums of byte
    /// offsets cannot overflow.
    pub const bytes_max = 1 << 60;

    pub fn ofComplete(length: u64) Content {
        return .{ .span = .{ .offset = 0, .length = length }, .total_bytes = length };
    }

    /// Parse from the Content-Range of a 206 which bytes of a file it has. Returns null for a
    /// multipart body, for an unknown total length, or if the range disagrees with `body_length`.
    pub fn ofPartial(headers: Headers, body_length: ?u64) ?Content {
        const content_range = headers.single("content-range") orelse return null;
        const parsed = range.ContentRange.parse(content_range) orelse return null;
        const total_bytes = parsed.total orelse return null;
        if (body_length == parsed.span.length and total_bytes <= bytes_max) {
            return .{ .span = parsed.span, .total_bytes = total_bytes };
        }
        return null;
    }
};

/// Identifies one version of a file by its validator and its length. Ranges may be combined only if
/// they are from the same version (RFC 9110 section 15.3.7.3).
pub const Version = struct {
    /// The file's ETag, or its Last-Modified date if it has no ETag. It is empty if it has neither.
    validator: []const u8,
    is_strong: bool,
    total_bytes: u64,

    pub fn of(headers: Headers, total_bytes: u64, now_s: u64) Version {
        const validators = validation.Validators.of(headers, @intCast(now_s));
        return .{
            .validator = validators.etag orelse headers.first("last-modified") orelse "",
            .is_strong = if (validators.etag) |tag|
                !entity_tag.isWeak(tag)
            else
                validators.isDateStrong(),
            .total_bytes = total_bytes,
        };
    }

    pub fn equals(self: Version, other: Version) bool {
        return self.total_bytes == other.total_bytes and
            std.mem.eql(u8, self.validator, other.validator);
    }
};

pub const Check = union(enum) {
    /// The response to the range request has these bytes, from the same version of the file as the
    /// cached slices.
    accepted: Span,
    changed,
    /// The origin does not support ranges, or returned another range.
    unsupported,
    /// The range request has failed with a status such as 503, which does not show whether the file
    /// has changed.
    failed,
};

/// A range request for the missing slices of a cached file, with the state of its retries.
pub const RangeRequest = struct {
    span: Span,
    attempt_count: u8 = 0,
    /// Bit masks of origin servers. `tried` has those that did not return the requested range.
    /// `conflicting` has those among them that returned another version or range instead of an
    /// error.
    tried: origin_set.Mask = 0,
    conflicting: origin_set.Mask = 0,

    pub fn addHeaders(
        self: RangeRequest,
        scratch: *Scratch,
        headers: Headers,
        version: Version,
    ) Scratch.Error!Headers {
        const last = if (self.span.end() == version.total_bytes)
            ""
        else
            try scratch.print("{d}", .{self.span.end() - 1});
        const ranged = try headers.replace(scratch, .{
            .name = "Range",
            .value = try scratch.print("bytes={d}-{s}", .{ self.span.offset, last }),
        });
        if (version.is_strong) {
            return ranged.replace(scratch, .{ .name = "If-Range", .value = version.validator });
        }
        return ranged;
    }

    pub fn check(
        self: RangeRequest,
        file: File,
        version: Version,
        status: u16,
        response: Headers,
        body_length: ?u64,
    ) Check {
        const is_same = version.equals(.of(response, version.total_bytes, file.loop.wall_s));
        switch (status) {
            206 => {},
            200 => return if (is_same) .unsupported else .changed,
            404, 410, 412, 416 => return .changed,
            else => return .failed,
        }
        const content = Content.ofPartial(response, body_length) orelse return .unsupported;
        if (!is_same or content.total_bytes != file.layout.total_bytes) return .changed;
        // Some origins limit the length of a range.
        const is_useful = content.span.offset == self.span.offset and
            content.span.length >= @min(self.span.length, file.layout.slice_bytes);
        return if (is_useful) .{ .accepted = content.span } else .unsupported;
    }

    /// Record that an origin's response to a range request was unusable, for example because it had
    /// another version of the file, and return whether to try again. More attempts are allowed if
    /// the client's response has already begun (`has_started`).
    pub fn mayRetry(
        self: *RangeRequest,
        attempts: *const origin_set.Attempts,
        result: Check,
        has_started: bool,
    ) bool {
        const member = @as(origin_set.Mask, 1) << attempts.index;
        self.attempt_count += 1;
        self.tried |= member | attempts.tried;
        if (result != .failed) self.conflicting |= member;
        if (result == .failed and @popCount(self.tried) == attempts.set.members.len) return false;
        const limit: usize = if (has_started) attempts_max else early_attempts_max;
        return self.attempt_count < @max(attempts.set.members.len, limit);
    }
};

/// Reads the body of a response that has the missing slices of a file. The file offsets from `at`
/// up to `end` have not been read yet. While nothing is consumed, backpressure pauses the origin.
pub const Stream = struct {
    upstream: Upstream,
    body: *BodyFilter,
    at: u64,
    end: u64,
    /// How many bytes at the start of the received data (`body.output`) have already been consumed.
    consumed: usize = 0,

    /// Return the unconsumed bytes of the response that have arrived, up to the file offset
    /// `limit`, without consuming them. They stay valid until the next call.
    pub fn peek(self: *Stream, input: *const Input, limit: u64) []const u8 {
        const body = self.body;
        if (self.consumed == body.output.items.len) {
            self.consumed = 0;
            body_filter.setStoringWindow(input, self.upstream.fetch);
            body.clearOutput();
            // Slices are never compressed, so no bytes wait for that.
            _ = body.read(input, self.upstream);
        }
        const rest = body.output.items[self.consumed..];
        return rest[0..@min(rest.len, @min(limit, self.end) - self.at)];
    }

    pub fn consume(self: *Stream, count: usize) void {
        self.consumed += count;
        self.at += count;
    }

    pub fn isFromPeer(self: *const Stream) bool {
        return self.upstream.peer_check != null;
    }

    /// Whether the response has no more bytes to read, because all of its range has been consumed
    /// or its body has ended early.
    pub fn isExhausted(self: *const Stream) bool {
        return self.at == self.end or
            (self.body.state != .open and self.consumed == self.body.output.items.len);
    }
};
