//! Converts between HTTP/2 or HTTP/3 header lists and HTTP/1.1 message heads.
//!
//! A request is converted to HTTP/1.1 text and parsed by request_parser.zig, so every protocol gets
//! the same limits, rejections and interpretation. Source: RFC 9113 section 8.3, RFC 9114 section
//! 4.3.

const std = @import("std");
const char_scan = @import("char_scan.zig");
const sys = @import("../sys.zig");
const http_authority = @import("authority.zig");

/// A header name and value, with the same layout as `nghttp2_nv` and `nghttp3_nv`.
pub const Pair = extern struct {
    name_start: [*]const u8,
    value_start: [*]const u8,
    name_length: usize,
    value_length: usize,
    flags: u8 = 0,

    pub fn of(name_text: []const u8, value_text: []const u8) Pair {
        return .{
            .name_start = name_text.ptr,
            .value_start = value_text.ptr,
            .name_length = name_text.len,
            .value_length = value_text.len,
        };
    }

    /// Cast `pairs` to nghttp2_nv or nghttp3_nv. The layouts are compared at compile time.
    pub fn toLibrary(comptime Nv: type, pairs: []const Pair) [*]const Nv {
        comptime {
            std.debug.assert(@sizeOf(Nv) == @sizeOf(Pair));
            std.debug.assert(@offsetOf(Nv, "name") == @offsetOf(Pair, "name_start"));
            std.debug.assert(@offsetOf(Nv, "value") == @offsetOf(Pair, "value_start"));
            std.debug.assert(@offsetOf(Nv, "namelen") == @offsetOf(Pair, "name_length"));
            std.debug.assert(@offsetOf(Nv, "valuelen") == @offsetOf(Pair, "value_length"));
            std.debug.assert(@offsetOf(Nv, "flags") == @offsetOf(Pair, "flags"));
        }
        return @ptrCast(pairs.ptr);
    }

    pub fn name(self: *const Pair) []const u8 {
        return self.name_start[0..self.name_length];
    }

    pub fn value(self: *const Pair) []const u8 {
        return self.value_start[0..self.value_length];
    }
};

const method_bytes_max = 32;
/// Offset of the target in the buffer. The method is written in front of it at the end.
const target_at = method_bytes_max + 1;
const version = " HTTP/1.1\r\n";
/// Connection-specific HTTP/1.1 headers, forbidden in later versions (RFC 9113 section 8.2.2).
const forbidden = [_][]const u8{
    "connection",
    "transfer-encoding",
    "upgrade",
    "keep-alive",
    "proxy-connection",
};
/// Limit on cookie headers that follow other headers, because merging each one moves bytes.
const scattered_cookies_max = 64;

/// Builds an HTTP/1.1 request head from HTTP/2 or HTTP/3 headers as they arrive.
pub const HeadBuilder = struct {
    /// Must be able to hold the longest head that the parser accepts.
    buffer: []u8,
    length: usize = target_at,
    method: [method_bytes_max]u8 = undefined,
    method_length: usize = 0,
    authority: [http_authority.authority_bytes_max]u8 = undefined,
    authority_length: usize = 0,
    has_target: bool = false,
    has_line: bool = false,
    /// Whether this is an extended CONNECT for WebSocket (RFC 8441 section 4, RFC 9220).
    is_websocket: bool = false,
    /// The offset just past the Cookie value, or 0 if there is none.
    cookie_end: usize = 0,
    scattered_cookies: u32 = 0,
    /// The HTTP status of the first error, or 0 if the head is valid so far.
    status: u16 = 0,

    /// Append a header. Pseudo-headers must come first.
    pub fn add(self: *HeadBuilder, name: []const u8, value: []const u8) void {
        if (self.status != 0) return;
        // Do not rely on the library's validation: a line break here would smuggle a second
        // request.
        if (char_scan.valueEnd(value, 0) != value.len) return self.reject(400);
        if (name.len > 0 and name[0] == ':') return self.addPseudo(name[1..], value);
        if (!char_scan.isToken(name)) return self.reject(400);
        for (forbidden) |one| {
            if (char_scan.equalsIgnoringCase(name, one)) return self.reject(400);
        }
        self.endLine();
        if (std.mem.eql(u8, name, "host")) return self.addHost(value);
        if (std.mem.eql(u8, name, "cookie") and self.cookie_end != 0) return self.addCookie(value);
        self.put(&.{ name, ": ", value, "\r\n" }, 431);
        if (std.mem.eql(u8, name, "cookie")) self.cookie_end = self.length - 2;
    }

    /// Return the complete HTTP/1.1 head, or null if it was rejected with `status`.
    pub fn finish(self: *HeadBuilder) ?[]u8 {
        self.endLine();
        self.put(&.{"\r\n"}, 431);
        if (self.status != 0) return null;
        const start = target_at - self.method_length - 1;
        @memcpy(self.buffer[start..][0..self.method_length], self.method[0..self.method_length]);
        self.buffer[target_at - 1] = ' ';
        return self.buffer[start..self.length];
    }

    fn reject(self: *HeadBuilder, status: u16) void {
        if (self.status == 0) self.status = status;
    }

    fn put(self: *HeadBuilder, parts: []const []const u8, status: u16) void {
        for (parts) |part| {
            if (self.buffer.len - self.length < part.len) return self.reject(status);
            @memcpy(self.buffer[self.length..][0..part.len], part);
            self.length += part.len;
        }
    }

    fn addPseudo(self: *HeadBuilder, name: []const u8, value: []const u8) void {
        if (self.has_line) return self.reject(400);
        if (std.mem.eql(u8, name, "method")) {
            if (self.method_length != 0 or !char_scan.isToken(value)) return self.reject(400);
            if (value.len > self.method.len) return self.reject(501);
            @memcpy(self.method[0..value.len], value);
            self.method_length = value.len;
        } else if (std.mem.eql(u8, name, "path")) {
            if (self.has_target or value.len == 0 or char_scan.targetEnd(value, 0) != value.len) {
                return self.reject(400);
            }
            // Allow only origin-form and "*". The scheme and authority have their own
            // pseudo-headers.
            if (value[0] != '/' and !std.mem.eql(u8, value, "*")) return self.reject(400);
            self.has_target = true;
            self.put(&.{value}, 414);
        } else if (std.mem.eql(u8, name, "authority")) {
            if (self.authority_length != 0 or value.len == 0 or value.len > self.authority.len) {
                return self.reject(400);
            }
            @memcpy(self.authority[0..value.len], value);
            self.authority_length = value.len;
        } else if (std.mem.eql(u8, name, "protocol")) {
            if (!std.mem.eql(u8, value, "websocket")) return self.reject(501);
            self.is_websocket = true;
        } else if (!std.mem.eql(u8, name, "scheme")) {
            self.reject(400);
        }
    }

    /// End the request line, at the first regular header or at the end of the list.
    fn endLine(self: *HeadBuilder) void {
        if (self.has_line) return;
        self.has_line = true;
        const is_connect = std.mem.eql(u8, self.method[0..self.method_length], "CONNECT");
        if (is_connect and !self.is_websocket) return self.reject(501);
        if (self.method_length == 0 or !self.has_target or is_connect != self.is_websocket) {
            return self.reject(400);
        }
        self.put(&.{version}, 414);
        if (self.authority_length > 0) {
            self.put(&.{ "host: ", self.authority[0..self.authority_length], "\r\n" }, 431);
        }
        if (self.is_websocket) self.addUpgradeHeaders();
    }

    /// Rewrite an extended CONNECT as an HTTP/1.1 upgrade, with the key that the origin requires
    /// (RFC 6455 section 4.1).
    fn addUpgradeHeaders(self: *HeadBuilder) void {
        var nonce: [16]u8 = undefined;
        if (!sys.fillRandom(&nonce)) return self.reject(503);
        var key: [24]u8 = undefined;
        _ = std.base64.standard.Encoder.encode(&key, &nonce);
        @memcpy(self.method[0..3], "GET");
        self.method_length = 3;
        self.put(
            &.{ "connection: Upgrade\r\nupgrade: websocket\r\nsec-websocket-key: ", &key, "\r\n" },
            431,
        );
    }

    /// Add a Host header, which must match any `:authority` (RFC 9113 section 8.3.1).
    fn addHost(self: *HeadBuilder, value: []const u8) void {
        if (self.authority_length == 0) return self.put(&.{ "host: ", value, "\r\n" }, 431);
        if (!std.ascii.eqlIgnoreCase(value, self.authority[0..self.authority_length])) {
            self.reject(400);
        }
    }

    /// Merge a further cookie header into the first Cookie line (RFC 9113 section 8.2.3).
    fn addCookie(self: *HeadBuilder, value: []const u8) void {
        const behind = self.length - self.cookie_end;
        if (behind > 2) self.scattered_cookies += 1;
        if (self.scattered_cookies > scattered_cookies_max) return self.reject(431);
        const added = value.len + 2;
        if (self.buffer.len - self.length < added) return self.reject(431);
        const rest = self.buffer[self.cookie_end..self.length];
        @memmove(self.buffer[self.cookie_end + added ..][0..behind], rest);
        @memcpy(self.buffer[self.cookie_end..][0..2], "; ");
        @memcpy(self.buffer[self.cookie_end + 2 ..][0..value.len], value);
        self.cookie_end += added;
        self.length += added;
    }
};

pub const ResponseHead = struct {
    status: u16,
    /// The headers, starting with `:status`.
    pairs: []const Pair,
    /// Bytes of text consumed.
    length: usize,
};

/// Convert the first response head in `text`, which the engine wrote, to a header list. Names are
/// lowercased in place, and connection-specific headers are dropped. Returns null if the head is
/// incomplete or does not fit in `out`.
pub fn readResponse(text: []u8, out: []Pair) ?ResponseHead {
    var at = (lineEnd(text, 0) orelse return null) + 2;
    const digits = text["HTTP/1.1 ".len..][0..3];
    out[0] = .of(":status", digits);
    var count: usize = 1;
    while (true) {
        const line_end = lineEnd(text, at) orelse return null;
        const line = text[at..line_end];
        at = line_end + 2;
        if (line.len == 0) break;
        const colon = std.mem.indexOfScalar(u8, line, ':') orelse continue;
        for (line[0..colon]) |*byte| byte.* = char_scan.lower(byte.*);
        if (isFraming(line[0..colon])) continue;
        if (count == out.len) return null;
        out[count] = .of(line[0..colon], char_scan.trim(line[colon + 1 ..]));
        count += 1;
    }
    const status = char_scan.parseDecimal(digits) orelse return null;
    return .{ .status = @intCast(status), .pairs = out[0..count], .length = at };
}

/// Return the offset of the next CRLF, if any.
fn lineEnd(text: []const u8, start: usize) ?usize {
    var at = start;
    while (true) : (at += 1) {
        at = char_scan.valueEnd(text, at);
        if (text.len - at < 2) return null;
        if (text[at] == '\r' and text[at + 1] == '\n') return at;
    }
}

fn isFraming(name: []const u8) bool {
    for (forbidden) |one| {
        if (std.mem.eql(u8, name, one)) return true;
    }
    return false;
}

const testing = std.testing;
const Line = struct { []const u8, []const u8 };
const plain = [_]Line{
    .{ ":method", "GET" },
    .{ ":scheme", "https" },
    .{ ":authority", "a.example" },
    .{ ":path", "/x?y" },
};

fn expectHead(lines: []const Line, expected: []const u8) !void {
    var buffer: [512]u8 = undefined;
    var head = HeadBuilder{ .buffer = &buffer };
    for (lines) |line| head.add(line[0], line[1]);
    try testing.expectEqualStrings(expected, head.finish() orelse "rejected");
}

fn expectRejected(lines: []const Line, status: u16) !void {
    var buffer: [512]u8 = undefined;
    var head = HeadBuilder{ .buffer = &buffer };
    for (lines) |line| head.add(line[0], line[1]);
    try testing.expectEqual(null, head.finish());
    try testing.expectEqual(status, head.status);
}

test "a header list converts to an HTTP/1.1 request head" {
    try expectHead(&plain, "GET /x?y HTTP/1.1\r\nhost: a.example\r\n\r\n");
    try expectHead(
        &(plain ++ [_]Line{ .{ "host", "A.example" }, .{ "a", "" } }),
        "GET /x?y HTTP/1.1\r\nhost: a.example\r\na: \r\n\r\n",
    );
    try expectHead(
        &(plain ++ [_]Line{
            .{ "cookie", "a=1" },
            .{ "cookie", "b=2" },
            .{ "x", "y" },
            .{ "cookie", "c=3" },
        }),
        "GET /x?y HTTP/1.1\r\nhost: a.example\r\ncookie: a=1; b=2; c=3\r\nx: y\r\n\r\n",
    );
    try expectHead(
        &.{ .{ ":path", "*" }, .{ ":method", "OPTIONS" }, .{ "host", "b" } },
        "OPTIONS * HTTP/1.1\r\nhost: b\r\n\r\n",
    );
}

test "extended CONNECT converts to an HTTP/1.1 WebSocket upgrade" {
    var buffer: [512]u8 = undefined;
    var head = HeadBuilder{ .buffer = &buffer };
    for ([_]Line{
        .{ ":method", "CONNECT" },
        .{ ":protocol", "websocket" },
        .{ ":path", "/chat" },
        .{ ":authority", "a" },
    }) |line| {
        head.add(line[0], line[1]);
    }
    const text = head.finish().?;
    const begin = "GET /chat HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\n" ++
        "upgrade: websocket\r\nsec-websocket-key: ";
    try testing.expect(std.mem.startsWith(u8, text, begin));
    try testing.expectEqual(begin.len + "dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n".len, text.len);
    try expectRejected(&(plain ++ [_]Line{.{ ":protocol", "websocket" }}), 400);
    try expectRejected(
        &.{ .{ ":method", "CONNECT" }, .{ ":protocol", "h2c" }, .{ ":path", "/" } },
        501,
    );
}

test "ambiguous header lists are rejected" {
    for ([_]Line{
        .{ "a", "b\r\nc: d" },
        .{ "a", "b\nc" },
        .{ "a\r\nb", "c" },
        .{ "a:b", "c" },
        .{ "", "a" },
        .{ "transfer-encoding", "chunked" },
        .{ "connection", "x" },
        .{ "Upgrade", "h2c" },
        .{ "host", "b" },
        .{ ":path", "/" },
        .{ "a", "\x00" },
    }) |line| {
        try expectRejected(&(plain ++ [_]Line{line}), 400);
    }
    try expectRejected(&.{.{ ":method", "GET" }}, 400);
    try expectRejected(&.{ .{ ":method", "GET" }, .{ ":method", "GET" }, .{ ":path", "/" } }, 400);
    try expectRejected(&.{ .{ ":method", "G T" }, .{ ":path", "/" } }, 400);
    for ([_][]const u8{ "", "/a b", "/a\r\nb", "http://b/", "a" }) |path| {
        try expectRejected(&.{ .{ ":method", "GET" }, .{ ":path", path } }, 400);
    }
    try expectRejected(&.{ .{ ":method", "CONNECT" }, .{ ":authority", "b:443" } }, 501);
    try expectRejected(
        &.{ .{ ":method", "GET" }, .{ ":path", "/" ++ @as([600]u8, @splat('a')) } },
        414,
    );
    try expectRejected(&(plain ++ [_]Line{.{ "a", &@as([600]u8, @splat('a')) }}), 431);
}

test "a response head converts to a header list" {
    var text = ("HTTP/1.1 206 Partial Content\r\nContent-Length: 5\r\n" ++
        "Transfer-Encoding: chunked\r\nConnection: close\r\nX:y \r\n\r\nbody").*;
    var pairs: [4]Pair = undefined;
    const head = readResponse(&text, &pairs).?;
    try testing.expectEqual(206, head.status);
    try testing.expectEqualStrings("body", text[head.length..]);
    for ([_]Line{
        .{ ":status", "206" },
        .{ "content-length", "5" },
        .{ "x", "y" },
    }, head.pairs) |line, *pair| {
        try testing.expectEqualStrings(line[0], pair.name());
        try testing.expectEqualStrings(line[1], pair.value());
    }
    try testing.expectEqual(null, readResponse(&text, pairs[0..2]));
}
