//! Incremental sans-IO reader of origin responses: interim responses, final headers and the decoded
//! body.
//!
//! It determines where a response ends and whether the connection can be reused (RFC 9112 sections
//! 6.3 and 9.3). The result does not depend on how the input was split.

const std = @import("std");
const response_parser = @import("../http/response_parser.zig");
const Decoder = @import("../http/body_decoder.zig").Decoder;
const Options = @import("origin_state.zig").Options;

/// Limit on 1xx responses, against an origin that sends them forever.
const interim_count_max = 16;
/// A separate limit for short progress reports, which origins repeat during a long job (102) or a
/// resumable upload (104).
const progress_count_max = 1024;
const progress_bytes_max = 256;
/// Each time that this much of a request body is sent, one more report is allowed.
const body_bytes_per_report = 1024;

pub const Error = response_parser.ParseError || error{OutOfMemory};

pub const ResponseReader = struct {
    memory: std.mem.Allocator,
    state: enum { head, body, until_close, done } = .head,
    is_head_method: bool = false,
    may_upgrade: bool = false,
    /// The bytes of an incomplete response head.
    partial_head: std.ArrayList(u8) = .empty,
    /// Unconsumed 1xx responses. Each owns its `lines`.
    interims: std.ArrayList(response_parser.Head) = .empty,
    /// All 1xx responses so far, and the short progress reports among them.
    interim_count: u64 = 0,
    progress_count: u64 = 0,
    progress_count_allowed: u64 = progress_count_max,
    has_continue: bool = false,
    head: response_parser.Head = .{},
    decoder: Decoder = .{},
    /// Decoded body bytes that have not been consumed.
    body: std.ArrayList(u8) = .empty,
    keeps_alive: bool = false,
    /// Whether the origin sent more than it declared. The response may be forwarded but must not be
    /// cached.
    has_extra_bytes: bool = false,

    pub fn deinit(self: *ResponseReader) void {
        while (self.interims.items.len > 0) self.dropInterim();
        self.interims.deinit(self.memory);
        self.partial_head.deinit(self.memory);
        // Unlike `body.deinit`, this does not overwrite the whole buffer in a safe build.
        if (self.body.capacity > 0) {
            self.memory.rawFree(self.body.allocatedSlice(), .@"1", @returnAddress());
        }
        self.memory.free(self.head.lines);
    }

    pub fn allowProgressFor(self: *ResponseReader, request_body_bytes: usize) void {
        self.progress_count_allowed += 1 + request_body_bytes / body_bytes_per_report;
    }

    pub fn dropInterim(self: *ResponseReader) void {
        self.memory.free(self.interims.orderedRemove(0).lines);
    }

    pub fn take(self: *ResponseReader, fresh: []const u8, options: *const Options) Error!void {
        var rest = fresh;
        var known = self.partial_head.items.len;
        if (known > 0) {
            try self.partial_head.appendSlice(self.memory, fresh);
            rest = self.partial_head.items;
        }
        while (self.state == .head) : (known = 0) {
            const end = try response_parser.findEnd(rest, known);
            if ((end orelse rest.len) > options.head_bytes_max) return error.HeadLength;
            if (end == null) return self.savePartialHead(rest);
            try self.parseHead(rest[0..end.?], options);
            rest = rest[end.?..];
        }
        try self.decodeBody(rest, options);
        self.partial_head.clearAndFree(self.memory);
    }

    /// Handle EOF, which completes a close-delimited body.
    pub fn takeEnd(self: *ResponseReader) void {
        if (self.state == .until_close) self.state = .done;
    }

    /// Handle bytes that follow the end of the response.
    pub fn takeExtra(self: *ResponseReader, options: *const Options) void {
        self.keeps_alive = false;
        // Section 6.3 allows truncating a body at its declared length.
        self.has_extra_bytes = options.is_lenient == 0 or (self.head.content_length orelse 0) == 0;
    }

    /// Save an incomplete head. `rest` may point into the saved bytes.
    fn savePartialHead(self: *ResponseReader, rest: []const u8) Error!void {
        if (self.partial_head.items.len == 0) {
            return self.partial_head.appendSlice(self.memory, rest);
        }
        std.mem.copyForwards(u8, self.partial_head.items, rest);
        self.partial_head.shrinkRetainingCapacity(rest.len);
    }

    fn parseHead(self: *ResponseReader, bytes: []const u8, options: *const Options) Error!void {
        const buffer = try self.memory.alloc(u8, 2 * bytes.len);
        defer self.memory.free(buffer);
        var head = try response_parser.parse(
            bytes,
            .{ .field_count_max = options.field_count_max, .is_lenient = options.is_lenient != 0 },
            buffer,
        );
        const is_interim = head.status < 200 and head.status != 101;
        if (is_interim) {
            self.interim_count += 1;
            if (head.status == 100) self.has_continue = true;
            if ((head.status == 102 or head.status == 104) and bytes.len <= progress_bytes_max) {
                self.progress_count += 1;
            }
            // A peer sends heartbeats until its own timeout for the origin ends.
            const is_limited = options.is_peer == 0;
            if (is_limited and self.progress_count > self.progress_count_allowed) {
                return error.Interims;
            }
            if (self.interim_count - self.progress_count > interim_count_max) {
                return error.Interims;
            }
            try self.interims.ensureUnusedCapacity(self.memory, 1);
        } else {
            try self.frame(&head);
        }
        errdefer self.state = .head;
        head.lines = try self.memory.dupe(u8, head.lines);
        if (is_interim) self.interims.appendAssumeCapacity(head) else self.head = head;
    }

    fn frame(self: *ResponseReader, head: *response_parser.Head) Error!void {
        self.keeps_alive = head.minor_version == 1 and
            !head.has_connection_close and
            !self.may_upgrade;
        if (head.status == 101) {
            if (!self.may_upgrade) return error.Switch;
            head.content_length = null;
            head.is_chunked = false;
        } else if (self.is_head_method or head.status == 204 or head.status == 304) {
            // This response has no body, but an origin that declares one might send it.
            if (head.is_chunked or (head.status == 204 and head.content_length orelse 0 != 0)) {
                self.keeps_alive = false;
            }
            self.state = .body;
            return;
        }
        if (head.is_chunked and head.content_length != null) return error.LengthAndCoding;
        if (head.is_chunked and head.minor_version == 0) return error.Coding;
        self.state = .body;
        if (head.is_chunked) {
            self.decoder = .initChunked();
            self.decoder.allows_whitespace = true;
        } else if (head.content_length) |length| {
            self.decoder = .initLength(length);
        } else {
            self.keeps_alive = false;
            self.state = .until_close;
        }
    }

    fn decodeBody(self: *ResponseReader, bytes: []const u8, options: *const Options) Error!void {
        if (self.state == .until_close) return self.body.appendSlice(self.memory, bytes);
        var rest = bytes;
        while (rest.len > 0 and !self.decoder.isDone()) {
            const step = self.decoder.next(rest, std.math.maxInt(u64)) catch return error.Chunk;
            // Most bodies arrive in one piece, and an exact size keeps small ones on the
            // allocator's fast path.
            if (self.body.capacity == 0) {
                try self.body.ensureTotalCapacityPrecise(self.memory, step.data.len);
            }
            try self.body.appendSlice(self.memory, step.data);
            rest = rest[step.consumed..];
        }
        if (self.decoder.isDone()) self.state = .done;
        if (rest.len > 0) self.takeExtra(options);
    }
};

const testing = std.testing;

test "a response is the same wherever it is split" {
    const options = std.mem.zeroInit(Options, .{ .head_bytes_max = 200, .field_count_max = 9 });
    const Case = struct {
        text: []const u8,
        body: []const u8 = "hello",
        keeps_alive: bool = true,
        interims: usize = 0,
    };
    for ([_]Case{
        .{ .text = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello" },
        .{
            .text = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2;a=b\r\nhe\r\n3\r\n" ++
                "llo\r\n0\r\nA: b\r\n\r\n",
        },
        .{
            .text = "HTTP/1.1 200 OK\nConnection: close\nContent-Length: 5\n\nhello",
            .keeps_alive = false,
        },
        .{ .text = "HTTP/1.0 200 OK\r\nContent-Length: 5\r\n\r\nhello", .keeps_alive = false },
        .{ .text = "HTTP/1.1 200 OK\r\nTransfer-Encoding: odd\r\n\r\nhello", .keeps_alive = false },
        .{ .text = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhelloEXTRA", .keeps_alive = false },
        .{
            .text = "HTTP/1.1 100 C\r\n\r\nHTTP/1.1 103\r\nLink: a\r\n\r\nHTTP/1.1 204 N\r\n\r\n",
            .body = "",
            .interims = 2,
        },
    }) |case| {
        for (1..case.text.len + 1) |step| {
            var reading = ResponseReader{ .memory = std.testing.allocator };
            defer reading.deinit();
            var pieces = std.mem.window(u8, case.text, step, step);
            while (pieces.next()) |piece| try reading.take(piece, &options);
            reading.takeEnd();
            try testing.expectEqual(.done, reading.state);
            try testing.expectEqualStrings(case.body, reading.body.items);
            try testing.expectEqual(case.keeps_alive, reading.keeps_alive);
            try testing.expectEqual(case.interims, reading.interims.items.len);
        }
    }
}
