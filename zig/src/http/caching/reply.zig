//! Builds the response to a GET or HEAD from a stored one: unchanged, or as a 304, 206 or 416.
//!
//! Preconditions are evaluated before ranges (RFC 9110 section 13.2.2, RFC 9111 section 4.3.2). The
//! caller has decided that the stored response may be used (reuse.zig).

const std = @import("std");
const date = @import("../date.zig");
const freshness = @import("freshness.zig");
const http_headers = @import("../headers.zig");
const range = @import("range.zig");
const classification = @import("../classification.zig");
const validation = @import("validation.zig");
const Headers = http_headers.Headers;
const Scratch = @import("../scratch.zig").Scratch;
const Span = range.Span;

pub const Stored = struct {
    status: u16,
    headers: Headers,
    /// 0 if that is before 1970. Then the Age and Date headers give the age.
    born_s: u64,
    /// The length of the complete representation. While it is unknown, Range is ignored.
    length: ?u64,
};

/// Literal bytes of a multipart body, and the bytes of the representation that follow them.
pub const Part = struct { framing: []const u8, span: Span };

pub const Reply = struct {
    status: u16,
    headers: Headers,
    /// The body's position in the representation, unless it has `parts`.
    offset: u64 = 0,
    length: ?u64,
    /// A multipart/byteranges body. The last part has only the closing delimiter.
    parts: []const Part = &.{},
};

/// Build the response, with Age. `boundary` must be unpredictable if Range has several members.
pub fn build(
    scratch: *Scratch,
    method: []const u8,
    request: Headers,
    stored: Stored,
    now_s: u64,
    boundary: []const u8,
) Scratch.Error!Reply {
    var reply = try select(scratch, method, request, stored, @intCast(now_s), boundary);
    const ageless = try reply.headers.without(scratch, .{http_headers.staticNames(&.{"age"})});
    reply.headers = try ageless.extend(
        scratch,
        &.{.{ .name = "Age", .value = try scratch.print("{d}", .{currentAgeS(stored, now_s)}) }},
    );
    return reply;
}

fn currentAgeS(stored: Stored, now_s: u64) u64 {
    if (stored.born_s > 0) return now_s -| stored.born_s;
    const date_s = stored.headers.singleDate("date", @intCast(now_s)) orelse return now_s;
    return @max(now_s, freshness.parseAge(stored.headers) + (now_s -| @max(0, date_s)));
}

fn select(
    scratch: *Scratch,
    method: []const u8,
    request: Headers,
    stored: Stored,
    now_s: i64,
    boundary: []const u8,
) Scratch.Error!Reply {
    const complete = Reply{
        .status = stored.status,
        .headers = stored.headers,
        .length = stored.length,
    };
    if (!classification.isCacheable(method) or !classification.isSuccessful(stored.status)) {
        return complete;
    }
    const conditions =
        http_headers.staticNames(&.{ "if-none-match", "if-modified-since", "range" });
    if (!request.hasAny(conditions)) {
        return complete;
    }
    const validators = validation.Validators.of(stored.headers, now_s);
    var dated = validators;
    dated.date_s = validators.date_s orelse @intCast(stored.born_s);
    if (validation.isNotModified(request, dated, now_s)) {
        return .{
            .status = 304,
            .headers = try validation.notModifiedHeaders(scratch, stored.headers),
            .length = 0,
        };
    }

    if (!std.mem.eql(u8, method, "GET") or (stored.status != 200 and stored.status != 206)) {
        return complete;
    }
    const total = stored.length orelse return complete;
    var buffer: [range.ranges_max]Span = undefined;
    const range_header = validation.applicableRange(request, validators, now_s) orelse {
        return complete;
    };
    switch (range.select(range_header, total, &buffer)) {
        .complete => return complete,
        .unsatisfiable => return rejectRange(scratch, stored.headers, total, now_s),
        .spans => |spans| {
            const headers = try stored.headers.without(scratch, .{range.omitted_from_partial});
            if (spans.len > 1) return frameMultipart(scratch, headers, spans, total, boundary);
            const line = http_headers.Header{
                .name = "Content-Range",
                .value = try contentRange(scratch, spans[0], total),
            };
            return .{
                .status = 206,
                .headers = try headers.extend(scratch, &.{line}),
                .offset = spans[0].offset,
                .length = spans[0].length,
            };
        },
    }
}

fn rejectRange(scratch: *Scratch, stored: Headers, total: u64, now_s: i64) Scratch.Error!Reply {
    const now = try scratch.alloc(u8, date.imf_length);
    date.formatSigned(now[0..date.imf_length], now_s);
    const lines = [_]http_headers.Header{
        .{ .name = "Date", .value = now },
        .{ .name = "Content-Range", .value = try scratch.print("bytes */{d}", .{total}) },
    };
    const kept = try stored.without(scratch, .{range.omitted_from_unsatisfiable});
    return .{ .status = 416, .headers = try kept.extend(scratch, &lines), .length = 0 };
}

/// Source: RFC 9110 sections 14.6 and 15.3.7.2, RFC 2046 section 5.1.
fn frameMultipart(
    scratch: *Scratch,
    headers: Headers,
    spans: []const Span,
    total: u64,
    boundary: []const u8,
) Scratch.Error!Reply {
    const type_line = if (headers.first("content-type")) |value|
        try scratch.print("Content-Type: {s}\r\n", .{value})
    else
        "";
    const parts = try scratch.alloc(Part, spans.len + 1);
    for (spans, 0..) |span, index| {
        parts[index] = .{
            .framing = try scratch.print("{s}--{s}\r\n{s}Content-Range: {s}\r\n\r\n", .{
                if (index > 0) "\r\n" else "",
                boundary,
                type_line,
                try contentRange(scratch, span, total),
            }),
            .span = span,
        };
    }
    parts[spans.len] = .{
        .framing = try scratch.print("\r\n--{s}--\r\n", .{boundary}),
        .span = .{ .offset = 0, .length = 0 },
    };
    var length: u64 = 0;
    for (parts) |part| length +|= part.framing.len +| part.span.length;
    const media_type = try scratch.concat(&.{ "multipart/byteranges; boundary=", boundary });
    return .{
        .status = 206,
        .headers = try headers.replace(scratch, .{ .name = "Content-Type", .value = media_type }),
        .length = length,
        .parts = parts,
    };
}

fn contentRange(scratch: *Scratch, span: Span, total: u64) Scratch.Error![]const u8 {
    return scratch.print("bytes {d}-{d}/{d}", .{ span.offset, span.end() - 1, total });
}
