//! Sans-IO parser for HTTP/1.1 response heads from origins (RFC 9112 sections 4 to 6).
//!
//! It produces the status, normalized header lines and the body framing, without allocating. It
//! tolerates unambiguous quirks of old servers: bare LF line endings, folded lines and repeated
//! identical lengths. Anything ambiguous is rejected.

const std = @import("std");
const item_count_limits = @import("item_count_limits.zig");
const char_scan = @import("char_scan.zig");

pub const Limits = struct {
    field_count_max: u32,
    /// Whether to accept a body in an unrequested transfer coding, without decoding it.
    is_lenient: bool = false,
};

pub const Head = struct {
    status: u16 = 0,
    minor_version: u8 = 1,
    /// Header lines, each as `name: value` and CRLF. A Transfer-Encoding other than chunked is
    /// dropped, and such a body ends when the connection closes (section 6.3, rule 4).
    lines: []const u8 = "",
    content_length: ?u64 = null,
    is_chunked: bool = false,
    has_connection_close: bool = false,
};

pub const ParseError = error{
    NoHttp,
    StatusLine,
    HeaderLine,
    HeaderCount,
    HeadLength,
    ListLength,
    Length,
    LengthAndCoding,
    Coding,
    Chunk,
    Interims,
    Switch,
};

pub fn describe(err: ParseError) []const u8 {
    return switch (err) {
        error.NoHttp => "not an HTTP response",
        error.StatusLine => "invalid status line, expected HTTP/1.0 or HTTP/1.1",
        error.HeaderLine => "malformed header line",
        error.HeaderCount => "too many headers",
        error.HeadLength => "headers too large",
        error.ListLength => "too many list members in headers such as Vary, Connection and " ++
            "Cache-Control",
        error.Length => "invalid Content-Length, expected a single 63-bit integer",
        error.LengthAndCoding => "both Content-Length and Transfer-Encoding",
        error.Coding => "invalid or unsupported Transfer-Encoding",
        error.Chunk => "malformed chunk",
        error.Interims => "too many 1xx responses",
        error.Switch => "101 Switching Protocols to a protocol that was not requested",
    };
}

/// Transfer codings that change the bytes, so that the undecoded body would be wrong.
const known_codings = [_][]const u8{ "chunked", "gzip", "deflate", "compress", "br", "zstd" };

/// Return the length of the head at the start of `bytes`, or null if it is incomplete. The first
/// `from` bytes have already been searched.
pub fn findEnd(bytes: []const u8, from: usize) ParseError!?usize {
    if (!std.mem.startsWith(u8, "HTTP/", bytes[0..@min(bytes.len, 5)])) return error.NoHttp;
    var at = from -| 2;
    while (std.mem.indexOfScalarPos(u8, bytes, at, '\n')) |end| : (at = end + 1) {
        if (std.mem.startsWith(u8, bytes[end..], "\n\r\n")) return end + 3;
        if (std.mem.startsWith(u8, bytes[end..], "\n\n")) return end + 2;
    }
    return null;
}

/// Parse a complete head. Normalized lines are written to `out`, which must be twice as long as
/// `bytes`.
pub fn parse(bytes: []const u8, limits: Limits, out: []u8) ParseError!Head {
    var reader = Reader{ .rest = bytes };
    var head = try parseStatusLine(try reader.line());
    var codings = Codings{};
    var at: usize = 0;
    var count: u32 = 0;
    var delimiters: usize = 0;
    while (true) {
        const line = try reader.line();
        if (line.len == 0) break;
        count += 1;
        if (count > limits.field_count_max) return error.HeaderCount;
        const colon = char_scan.tokenEnd(line, 0);
        if (colon == 0 or colon == line.len or line[colon] != ':') return error.HeaderLine;
        const name = line[0..colon];
        const start = at + put(out[at..], &.{ name, ": " });
        var end = start + put(out[start..], &.{char_scan.trim(line[colon + 1 ..])});
        // Section 5.2: replace a fold with a space.
        while (reader.rest[0] == ' ' or reader.rest[0] == '\t') {
            const more = char_scan.trim(try reader.line());
            if (more.len > 0) {
                end += put(out[end..], &.{ if (end > start) " " else "", more });
            }
        }
        delimiters += item_count_limits.countResponseDelimiters(name, out[start..end]);
        if (delimiters > item_count_limits.response_delimiters_max) return error.ListLength;
        const kept = try recordFraming(&head, &codings, name, out[start..end]) orelse continue;
        at = start + kept + put(out[start + kept ..], &.{"\r\n"});
    }
    head.lines = out[0..at];
    if (codings.is_odd) {
        if (head.content_length != null) return error.LengthAndCoding;
        if (head.is_chunked or (codings.is_known and !limits.is_lenient)) return error.Coding;
    }
    return head;
}

const Codings = struct { is_odd: bool = false, is_known: bool = false };

/// Record a header's effect on framing. Returns how many value bytes to keep, or null to drop the
/// header.
fn recordFraming(
    head: *Head,
    codings: *Codings,
    name: []const u8,
    value: []const u8,
) ParseError!?usize {
    if (char_scan.equalsIgnoringCase(name, "content-length")) {
        const is_first = head.content_length == null;
        var members = std.mem.splitScalar(u8, value, ',');
        const first = char_scan.trim(members.first());
        const length = char_scan.parseDecimal(first) orelse return error.Length;
        while (members.next()) |member| {
            if (!std.mem.eql(u8, char_scan.trim(member), first)) return error.Length;
        }
        if (length != head.content_length orelse length) return error.Length;
        head.content_length = length;
        return if (is_first) first.len else null;
    }
    if (char_scan.equalsIgnoringCase(name, "transfer-encoding")) {
        if (!head.is_chunked and char_scan.equalsIgnoringCase(value, "chunked")) {
            head.is_chunked = true;
            return value.len;
        }
        codings.is_odd = true;
        for (known_codings) |known| {
            codings.is_known = codings.is_known or std.ascii.findIgnoreCase(value, known) != null;
        }
        return null;
    }
    if (char_scan.equalsIgnoringCase(name, "connection")) {
        var options = char_scan.TokenList{ .rest = value };
        while (options.next()) |option| {
            head.has_connection_close = head.has_connection_close or
                char_scan.equalsIgnoringCase(option, "close");
        }
    }
    return value.len;
}

fn parseStatusLine(line: []const u8) ParseError!Head {
    if (line.len < 12 or !std.mem.startsWith(u8, line, "HTTP/1.") or line[8] != ' ') {
        return error.StatusLine;
    }
    if ((line[7] != '0' and line[7] != '1') or (line.len > 12 and line[12] != ' ')) {
        return error.StatusLine;
    }
    const status = char_scan.parseDecimal(line[9..12]) orelse return error.StatusLine;
    if (status < 100 or status > 599) return error.StatusLine;
    return .{ .status = @intCast(status), .minor_version = line[7] - '0' };
}

fn put(out: []u8, parts: []const []const u8) usize {
    var at: usize = 0;
    for (parts) |part| {
        @memcpy(out[at..][0..part.len], part);
        at += part.len;
    }
    return at;
}

/// A line reader. Its input must end with an empty line.
const Reader = struct {
    rest: []const u8,

    fn line(self: *Reader) ParseError![]const u8 {
        const end = char_scan.valueEnd(self.rest, 0);
        const last = end + @intFromBool(self.rest[end] == '\r');
        if (self.rest[last] != '\n') return error.HeaderLine;
        defer self.rest = self.rest[last + 1 ..];
        return self.rest[0..end];
    }
};

pub const Line = struct {
    name: []const u8,
    value: []const u8,
    /// The entire line, including its CRLF.
    whole: []const u8,

    pub fn is(self: Line, name: []const u8) bool {
        return char_scan.equalsIgnoringCase(self.name, name);
    }
};

/// An iterator over header lines in the form that `parse` writes, which is also the stored form.
pub const Lines = struct {
    rest: []const u8,

    pub fn next(self: *Lines) ?Line {
        const end = char_scan.valueEnd(self.rest, 0);
        const colon = char_scan.tokenEnd(self.rest, 0);
        if (end + 2 > self.rest.len or colon + 2 > end) return null;
        defer self.rest = self.rest[end + 2 ..];
        return .{
            .name = self.rest[0..colon],
            .value = self.rest[colon + 2 .. end],
            .whole = self.rest[0 .. end + 2],
        };
    }

    /// Return the first line with the given lowercase name, if any.
    pub fn find(lines: []const u8, name: []const u8) ?Line {
        var walk = Lines{ .rest = lines };
        while (walk.next()) |line| {
            if (line.is(name)) return line;
        }
        return null;
    }
};

const testing = std.testing;

test "quirks of old servers are normalized" {
    const text =
        "HTTP/1.0 200\nA:1\r\nB: x \n\t y\nContent-Length: 3, 3\nContent-Length: 3\nC:\n\nabc";
    var out: [2 * text.len]u8 = undefined;
    const end = (try findEnd(text, 0)).?;
    for (0..end) |cut| try testing.expectEqual(null, try findEnd(text[0..cut], 0));
    try testing.expectEqual(end, try findEnd(text, end - 1));
    const head = try parse(text[0..end], .{ .field_count_max = 5 }, &out);
    try testing.expectEqualStrings("A: 1\r\nB: x y\r\nContent-Length: 3\r\nC: \r\n", head.lines);
    try testing.expectEqual(3, head.content_length);
    try testing.expectEqualStrings("", Lines.find(head.lines, "c").?.value);
    try testing.expectError(
        error.HeaderCount,
        parse(text[0..end], .{ .field_count_max = 4 }, &out),
    );
}

test "mutated input never reads out of bounds or yields two lengths" {
    const text = "HTTP/1.1 200 OK\r\nA:\n b\r\nContent-Length: 10\r\n" ++
        "Transfer-Encoding: chunked\r\nConnection: close\r\n\r\n";
    var random = std.Random.DefaultPrng.init(9112);
    const alphabet = "\r\n\r\n \t:,0a\x00\xff";
    for (0..50_000) |_| {
        var bytes = text.*;
        for (0..3) |_| {
            const position = random.random().uintLessThan(usize, bytes.len);
            bytes[position] = alphabet[random.random().uintLessThan(usize, alphabet.len)];
        }
        const end = findEnd(&bytes, 0) catch continue orelse continue;
        var out: [2 * text.len]u8 = undefined;
        const head = parse(bytes[0..end], .{ .field_count_max = 9 }, out[0 .. 2 * end]) catch {
            continue;
        };
        var lines = Lines{ .rest = head.lines };
        var lengths: usize = 0;
        while (lines.next()) |line| lengths += @intFromBool(line.is("content-length"));
        try testing.expectEqual(0, lines.rest.len);
        try testing.expectEqual(@intFromBool(head.content_length != null), lengths);
    }
}
