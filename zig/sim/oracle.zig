//! Checks the response to one request against the model in content.zig, as it arrives.

const std = @import("std");
const c = @import("c");
const content = @import("content.zig");
const freshness = @import("freshness.zig");
const http1 = @import("http1.zig");
const world = @import("world.zig");
const Head = http1.Head;
const Request = @import("request.zig").Request;

/// The smallest `object_bytes_max` in tests/engine/sim/sites.py.
const object_bytes_min = 100 << 10;

var decoded: [2 << 20]u8 = undefined;

pub const Exchange = struct {
    request: Request = undefined,
    /// The final status, or 0 until it has arrived.
    status: u64 = 0,
    /// The decoded body bytes that have yet to arrive. For `multipart`, the whole representation.
    expected: []const u8 = "",
    format: enum { identity, gzip, zstd, multipart, local_text } = .identity,
    /// A compressed or multipart body, which is checked when it has ended or broken off.
    collected: std.ArrayList(u8) = .empty,

    pub fn fail(self: *const Exchange, problem: []const u8) noreturn {
        world.fail("request {d}: {s} (status {d})", .{ self.request.id, problem, self.status });
    }

    fn require(self: *const Exchange, condition: bool, problem: []const u8) void {
        if (!condition) self.fail(problem);
    }

    pub fn hasBody(self: *const Exchange) bool {
        return self.request.method != .HEAD and self.status != 304;
    }

    /// Check a final response head. `status` is 101 for a tunnel in any protocol.
    pub fn receiveHead(self: *Exchange, status: u64, head: *const Head) void {
        const request = &self.request;
        self.status = status;
        if (head.get("x-cache")) |outcome| world.count(outcome, 1);
        const is_allowed = status >= 400 or status == request.local_status orelse status;
        self.require(is_allowed, "a rule was ignored");
        switch (status) {
            101 => self.expected = request.payload,
            200, 206 => self.checkRepresentation(head),
            304 => {
                const version = request.known_version orelse self.fail("no precondition");
                self.require(version >= request.version_min, "a purged version was confirmed");
                var known = request.resource.select(request.language, request.id);
                known.version = version;
                self.require(freshness.allows(request, known, head), "confirmed while expired");
            },
            else => {
                self.format = .local_text;
                const is_correct = status == request.local_status orelse 0 or
                    (status == 416 and self.isUnsatisfiable(head));
                self.require(is_correct or world.scenario.hasFaults(), "error without a fault");
                if (!is_correct) world.count("error responses", 1);
            },
        }
        if (!self.hasBody()) self.format, self.expected = .{ .identity, "" };
    }

    fn isUnsatisfiable(self: *const Exchange, head: *const Head) bool {
        const content_range = head.get("content-range") orelse return false;
        const total = http1.parseNumbers(1, content_range["bytes */".len..])[0];
        var ranges = std.mem.splitScalar(u8, self.request.ranges orelse return false, ',');
        while (ranges.next()) |range| if (content.resolveRange(range, total) != null) return false;
        return true;
    }

    fn checkRepresentation(self: *Exchange, head: *const Head) void {
        const request = &self.request;
        const name = head.get(content.name_header) orelse
            return self.require(request.method == .HEAD, "a header is missing");
        const received = content.Representation.parse(name[content.name_prefix.len..]);
        var wanted = request.resource.select(request.language, request.id);
        wanted.version = @min(wanted.version, received.version);
        self.require(std.meta.eql(received, wanted), "the response is for another request");
        self.require(received.version >= request.version_min, "a purged version was served");
        self.require(freshness.allows(request, received, head), "an expired response was served");

        self.expected = received.body();
        if (head.has("neurocache-image", "converted")) {
            self.expected = content.convertImage(self.expected);
        }
        if (head.get("content-encoding")) |coding| {
            self.format = std.meta.stringToEnum(@TypeOf(self.format), coding).?;
            const is_accepted = std.mem.eql(u8, coding, request.coding orelse "");
            self.require(is_accepted, "unacceptable coding");
        }
        if (self.status != 206) return;
        const ranges = request.ranges orelse self.fail("no range was requested");
        const content_range = head.get("content-range") orelse {
            self.format = .multipart;
            return;
        };
        const part = self.partOf(content_range);
        // A faulty origin may return less than the range, which the engine passes on.
        if (std.mem.indexOfScalar(u8, ranges, ',') == null and world.scenario.faults.origin == 0) {
            const start, const stop = content.resolveRange(ranges, self.expected.len).?;
            self.require(std.meta.eql(part, self.expected[start..stop]), "wrong range");
        }
        self.expected = part;
    }

    fn partOf(self: *const Exchange, content_range: []const u8) []const u8 {
        const first, const last, const total = http1.parseNumbers(3, content_range["bytes ".len..]);
        self.require(total == self.expected.len and last < total, "wrong Content-Range");
        return self.expected[first .. last + 1];
    }

    pub fn receiveData(self: *Exchange, data: []const u8) void {
        switch (self.format) {
            .identity => self.compare(data),
            .local_text => http1.checkPrintable(data),
            else => world.must(self.collected.appendSlice(world.allocator, data)),
        }
    }

    fn compare(self: *Exchange, data: []const u8) void {
        self.require(data.len <= self.expected.len, "the body is too long");
        self.require(std.mem.eql(u8, data, self.expected[0..data.len]), "wrong body bytes");
        self.expected = self.expected[data.len..];
    }

    pub const Ending = enum {
        /// The framing says that the response is complete.
        complete,
        /// The node has closed the connection or reset the stream.
        broken,
        /// The client has left, or an earlier response has ended the connection.
        abandoned,
    };

    pub fn end(self: *Exchange, ending: Ending) void {
        world.trace("request {d} is {t}", .{ self.request.id, ending });
        world.count(@tagName(ending), 1);
        const is_whole = switch (self.format) {
            .identity, .local_text => self.expected.len == 0,
            .gzip => self.checkGzip() and self.expected.len == 0,
            .zstd => self.checkZstd() and self.expected.len == 0,
            .multipart => self.checkParts(),
        };
        self.collected.deinit(world.allocator);
        switch (ending) {
            .complete => {
                self.require(self.status != 0 and is_whole, "unmarked truncation");
                world.count(if (self.status == 101) "tunnels" else @tagName(self.format), 1);
                if (self.request.isUpload() and self.status == 200) world.count("uploads", 1);
            },
            .broken => self.require(self.mayBreak(), "aborted without a fault"),
            .abandoned => {},
        }
    }

    /// Whether the engine may abort this response. Without faults, it does so in two cases.
    fn mayBreak(self: *const Exchange) bool {
        if (world.scenario.hasFaults()) return true;
        const resource = self.request.resource;
        const size_bytes = resource.properties.size_bytes;
        // The missing slices of a file that has changed cannot be fetched any more.
        const may_be_sliced = resource.properties.supports_ranges and
            (world.scenario.range != 0 or size_bytes > object_bytes_min);
        if (may_be_sliced and resource.version > self.request.version_min) return true;
        // A fill of unknown length that outgrows the limit continues for its first client only.
        const has_length = resource.properties.framing == .length and
            resource.properties.extension != .html;
        return !has_length and size_bytes > object_bytes_min;
    }

    // Each of these checks what has been collected, and returns whether it has its end marker.

    fn checkGzip(self: *Exchange) bool {
        var stream = std.mem.zeroes(c.z_stream);
        const gzip_window_bits = 16 + 15;
        _ = c.inflateInit2_(&stream, gzip_window_bits, c.ZLIB_VERSION, @sizeOf(c.z_stream));
        defer _ = c.inflateEnd(&stream);
        const input = self.collected.items;
        stream.next_in, stream.avail_in = .{ input.ptr, @intCast(input.len) };
        stream.next_out, stream.avail_out = .{ &decoded, decoded.len };
        const result = c.inflate(&stream, c.Z_SYNC_FLUSH);
        self.require(result != c.Z_DATA_ERROR and stream.avail_in == 0, "invalid gzip data");
        self.compare(decoded[0..stream.total_out]);
        return result == c.Z_STREAM_END;
    }

    fn checkZstd(self: *Exchange) bool {
        const stream = c.ZSTD_createDStream();
        defer _ = c.ZSTD_freeDStream(stream);
        const input = self.collected.items;
        var from = c.ZSTD_inBuffer{ .src = input.ptr, .size = input.len, .pos = 0 };
        var to = c.ZSTD_outBuffer{ .dst = &decoded, .size = decoded.len, .pos = 0 };
        const result = c.ZSTD_decompressStream(stream, &to, &from);
        self.require(c.ZSTD_isError(result) == 0 and from.pos == from.size, "invalid zstd data");
        self.compare(decoded[0..to.pos]);
        return result == 0;
    }

    fn checkParts(self: *Exchange) bool {
        var rest: []const u8 = self.collected.items;
        while (std.mem.indexOf(u8, rest, "\r\n\r\n")) |at| {
            const head = Head.parse(std.mem.trimStart(u8, rest[0 .. at + 4], "\r\n"));
            const part = self.partOf(head.get("content-range") orelse self.fail("invalid part"));
            rest = rest[at + 4 ..];
            const count = @min(part.len, rest.len);
            self.require(std.mem.eql(u8, part[0..count], rest[0..count]), "wrong bytes in a part");
            rest = rest[count..];
        }
        return std.mem.startsWith(u8, rest, "\r\n--") and std.mem.endsWith(u8, rest, "--\r\n");
    }
};
