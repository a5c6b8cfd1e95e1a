//! Requests bytes of one version of a file, checks that the response has that version, and reads
//! it.
//!
//! The servers of a site may have different validators for the same file, or be one deployment
//! apart. The origin that supplied the manifest is tried first, and the file counts as changed only
//! if several attempts return another version.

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

/// The attempts to get the same version of a file for a client that has already received a part of
/// it. One origin address may lead to several servers, so another attempt can succeed.
const attempts_max = 10;
/// Attempts while the client can still start over. Every origin is tried in any case.
const early_attempts_max = 2;

/// The content of a well-formed 206 (RFC 9110 section 15.3.7.1), or of a 200.
pub const Content = struct {
    span: Span,
    total_bytes: u64,

    /// No file is longer, so sums of positions cannot overflow.
    pub const bytes_max = 1 << 60;

    pub fn ofComplete(length: u64) Content {
        return .{ .span = .{ .offset = 0, .length = length }, .total_bytes = length };
    }

    /// Returns null for a multipart body, an unknown length, or lengths that disagree.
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

/// What identifies the bytes of a file (RFC 9110 section 15.3.7.3).
pub const Version = struct {
    /// The ETag, or else Last-Modified, or else empty.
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
    /// The response has these bytes of the right version.
    accepted: Span,
    changed,
    /// The origin does not support ranges, or returned another range.
    unsupported,
    /// The response says nothing about the file.
    failed,
};

/// A request for missing bytes, over all of its attempts.
pub const RangeRequest = struct {
    span: Span,
    attempt_count: u8 = 0,
    /// Origins that did not return the bytes, and those among them that returned something else.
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

    /// Record a response that was not accepted, and return whether to try again.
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

/// The unread part [at, end) of an accepted response. The origin is paused while nothing is
/// consumed.
pub const Stream = struct {
    upstream: Upstream,
    body: *BodyFilter,
    at: u64,
    end: u64,
    /// Bytes at the start of the body filter's output that have been consumed.
    consumed: usize = 0,

    /// Return the bytes that have arrived, up to position `limit`. They stay valid until the next
    /// call.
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

    /// Whether no more bytes will arrive.
    pub fn isExhausted(self: *const Stream) bool {
        return self.at == self.end or
            (self.body.state != .open and self.consumed == self.body.output.items.len);
    }
};
