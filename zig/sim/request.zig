//! The workload: random requests, independent of the protocol that carries them.

const std = @import("std");
const collapsing = @import("collapsing.zig");
const content = @import("content.zig");
const freshness = @import("freshness.zig");
const operator = @import("operator.zig");
const world = @import("world.zig");
const oneIn = world.oneIn;

/// The number of requests so far, which is also the ID of the latest.
pub var count: u64 = 0;
/// Clients start no more requests than this.
pub var count_max: u64 = 0;

const special_headers = [_][2][]const u8{
    .{ "cookie", "session=1" },
    .{ "cookie", "_ga=1" },
    .{ "cookie", "preview=1" },
    .{ "authorization", "Bearer 1" },
    .{ "cache-control", "no-cache" },
    .{ "cache-control", "max-stale" },
    .{ "cache-control", "no-store" },
    .{ "origin", "https://app.test" },
    .{ "x-unknown", "1" },
    .{ "sec-fetch-mode", "navigate" },
    .{ "referer", &@as([6000]u8, @splat('x')) },
};

pub const Request = struct {
    id: u64,
    started_us: u64,
    /// The result of `freshness.countPaidResponses` at that time.
    paid_count: u64,
    resource: *content.Resource,
    /// The oldest version that had not been purged when the request was made.
    version_min: u64,
    language: u64,
    method: enum { GET, HEAD, POST, PUT } = .GET,
    host: []const u8 = content.host,
    target: []const u8,
    is_tunnel: bool = false,
    /// The request body, or what is sent through the tunnel.
    payload: []const u8 = "",
    declares_length: bool = true,
    /// The value of Range without its unit.
    ranges: ?[]const u8 = null,
    coding: ?[]const u8 = null,
    /// The version that If-None-Match names.
    known_version: ?u64 = null,
    /// The status, if the node responds without an origin.
    local_status: ?u16 = null,
    /// Whether it has `max-stale`.
    accepts_stale: bool = false,

    headers: [13][2][]const u8 = undefined,
    header_count: usize = 0,
    text: [512]u8 = undefined,
    text_length: usize = 0,

    /// Draw the next request in place, because it points into itself.
    pub fn draw(self: *Request, may_upgrade: bool) void {
        const scenario = &world.scenario;
        if (oneIn(scenario.operator_action)) operator.task.wake();
        count += 1;
        const resource = content.Resource.pickPopular(count);
        self.* = .{
            .id = count,
            .started_us = world.now_us,
            .paid_count = freshness.countPaidResponses(),
            .resource = resource,
            .version_min = resource.unpurged_version,
            .language = world.below(content.languages.len),
            .target = resource.path,
        };
        if (oneIn(scenario.upload)) {
            self.method = if (oneIn(4)) .PUT else .POST;
            self.payload = content.bytesOf(self.id, content.pickSize());
            self.declares_length = !oneIn(3);
            if (oneIn(2)) self.add("content-type", "application/json");
            if (oneIn(8)) self.add("expect", "100-continue");
        } else if (may_upgrade and oneIn(scenario.tunnel)) {
            self.is_tunnel = true;
            self.payload = content.bytesOf(self.id, content.pickSize());
            self.add("sec-websocket-version", "13");
        } else {
            self.drawRead();
        }
        if (oneIn(50)) self.drawLocalTarget();
        const upload_bytes = if (self.isUpload()) self.payload.len else 0;
        self.add("user-agent", self.print("request/{d}/{d}", .{ self.id, upload_bytes }));
        self.add("accept-language", content.languages[self.language]);
        if (oneIn(scenario.special_header)) {
            const name, const value = world.pick([2][]const u8, &special_headers);
            self.add(name, value);
            self.accepts_stale = std.mem.eql(u8, value, "max-stale");
        } else if (self.method == .GET and !self.is_tunnel and self.ranges == null) {
            // An image has variants that the request selects.
            if (resource.properties.extension != .png) collapsing.recordPlain(self.id);
        }
    }

    pub fn isUpload(self: *const Request) bool {
        return self.method == .POST or self.method == .PUT;
    }

    fn drawLocalTarget(self: *Request) void {
        switch (world.below(4)) {
            0 => {
                self.target, self.local_status = .{ "/moved/page", 301 };
            },
            1 => {
                self.target, self.local_status = .{ "/denied/page", 403 };
            },
            2 => {
                self.host, self.local_status = .{ "unknown.test", 404 };
            },
            else => {
                self.host = "unknown.test";
                self.target, self.local_status = .{ "/.well-known/neurocache-ready", 503 };
            },
        }
    }

    fn drawRead(self: *Request) void {
        const extension = self.resource.properties.extension;
        var known = self.resource.select(self.language, self.id);
        known.version -|= world.below(2);
        // Players begin with a range, which makes the engine slice the file.
        const is_player = world.scenario.theme == .large_files and self.resource.request_count == 0;
        self.resource.request_count += 1;
        if (oneIn(15)) {
            self.method = .HEAD;
        } else if (is_player or oneIn(world.scenario.range)) {
            var value = self.print("bytes={s}", .{self.drawRange()});
            if (oneIn(3)) value = self.print("{s},{s}", .{ value, self.drawRange() });
            // An invalid member makes a server ignore the whole header.
            if (oneIn(8)) value = self.print("{s},9-1", .{value});
            self.ranges = value["bytes=".len..];
            self.add("range", value);
            if (oneIn(8)) self.add("if-range", self.print("\"{f}\"", .{known}));
        }
        if (oneIn(10)) {
            self.known_version = known.version;
            self.add("if-none-match", self.print("\"{f}\"", .{known}));
        }
        if (extension == .png) {
            if (oneIn(3)) self.target = self.print("{s}?width=16", .{self.target});
            self.add("accept", if (oneIn(4)) "*/*" else "image/webp");
        }
        const is_text = extension == .html or extension == .events;
        if (if (is_text) oneIn(world.scenario.compression) else !oneIn(8)) {
            self.coding = if (oneIn(10)) "gzip" else "zstd";
            self.add("accept-encoding", self.coding.?);
        }
    }

    fn drawRange(self: *Request) []const u8 {
        const size = self.resource.properties.size_bytes + 2;
        const first = if (oneIn(4)) 0 else world.below(size);
        const length = 1 + world.below(if (oneIn(2)) size else 100);
        return switch (world.below(5)) {
            0 => self.print("{d}-", .{first}),
            1 => self.print("-{d}", .{length}),
            else => self.print("{d}-{d}", .{ first, first + length - 1 }),
        };
    }

    /// Complete the headers once the protocol has added its own, and return them.
    pub fn finishHeaders(self: *Request, fd: c_int) []const [2][]const u8 {
        if (self.isUpload() and self.declares_length) {
            self.add("content-length", self.print("{d}", .{self.payload.len}));
        }
        world.trace("request {d} on fd {d}: {t} {s}", .{ self.id, fd, self.method, self.target });
        const headers = self.headers[0..self.header_count];
        for (headers) |header| world.trace("  {s}: {s}", .{ header[0], header[1] });
        return headers;
    }

    pub fn add(self: *Request, name: []const u8, value: []const u8) void {
        self.headers[self.header_count] = .{ name, value };
        self.header_count += 1;
    }

    fn print(self: *Request, comptime format: []const u8, arguments: anytype) []const u8 {
        const text = world.must(std.fmt.bufPrint(self.text[self.text_length..], format, arguments));
        self.text_length += text.len;
        return text;
    }
};
