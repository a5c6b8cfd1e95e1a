//! Strict sans-IO parser for HTTP/1.1 request heads (RFC 9112 sections 2 to 5).
//!
//! It checks syntax only and does not allocate; request_semantics.zig interprets the result. Limits
//! are checked before content, so the result does not depend on how the input was split. Headers
//! whose names contain anything but letters, digits and hyphens are dropped.
//!
//! Any leniency could differ from another parser's and enable request smuggling. So lines must end
//! in CRLF, and obs-fold and space before the colon are rejected.

const std = @import("std");
const char_scan = @import("char_scan.zig");

/// The position of one header within the head. Same layout as its C struct in neurocache.h.
pub const Header = extern struct {
    name_offset: u32,
    name_length: u32,
    value_offset: u32,
    value_length: u32,

    comptime {
        std.debug.assert(@sizeOf(Header) == @sizeOf(@import("c").nc_header));
    }

    pub fn name(self: Header, bytes: []const u8) []const u8 {
        return bytes[self.name_offset..][0..self.name_length];
    }

    pub fn value(self: Header, bytes: []const u8) []const u8 {
        return bytes[self.value_offset..][0..self.value_length];
    }
};

/// Upper bound on the configurable header count. Each thread has tables of this length.
pub const header_count_ceiling = 1024;

pub const Limits = struct {
    /// Longest request line, without its CRLF. Exceeding it gives 414.
    request_line_bytes_max: u32 = 8192,
    /// Total size of the header lines, with their CRLFs. Exceeding it gives 431.
    header_bytes_max: u32 = 32768,
    field_count_max: u32 = 100,

    /// Return the most bytes that a head can occupy, including the leading and final CRLF.
    pub fn headBytesMax(self: Limits) usize {
        return @as(usize, self.request_line_bytes_max) + self.header_bytes_max + 8;
    }
};

pub const Head = struct {
    /// The raw head, from the method through the final CRLF.
    bytes: []const u8,
    method: []const u8,
    target: []const u8,
    /// False if the target has raw non-ASCII bytes, so the client must repeat the request with them
    /// encoded (RFC 9112 section 3).
    is_encoded: bool,
    minor_version: u8,
    headers: []Header,
};

pub const Result = union(enum) {
    /// More bytes are needed.
    incomplete,
    /// The input bytes consumed, including a leading empty line.
    complete: usize,
    /// The HTTP status to send before closing.
    rejected: u16,
};

/// Parse the request head at the start of `input`. On `complete`, `head` is filled in and its
/// headers are stored in `table`, as offsets into `head.bytes`.
pub fn parse(input: []const u8, limits: Limits, table: []Header, head: *Head) Result {
    var start: usize = 0;
    // At most one empty line before a request line (RFC 9112 section 2.2).
    if (input.len > 0 and input[0] == '\r') {
        if (input.len < 2) return .incomplete;
        if (input[1] != '\n') return .{ .rejected = 400 };
        start = 2;
    }
    const bytes = input[start..];
    const line_end = switch (lineEnd(bytes, 0, limits.request_line_bytes_max)) {
        .incomplete => return .incomplete,
        .too_long => return .{ .rejected = 414 },
        .malformed => return .{ .rejected = 400 },
        .end => |end| end,
    };
    const status = parseRequestLine(bytes[0..line_end], head);
    if (status != 0) return .{ .rejected = status };
    return parseHeaders(bytes, line_end + 2, limits, table, head, start);
}

const Line = union(enum) { incomplete, too_long, malformed, end: usize };

/// Find the CRLF of the line at `start`. Length is checked before content, so that the result does
/// not depend on how many bytes have arrived.
fn lineEnd(bytes: []const u8, start: usize, length_max: usize) Line {
    const end = char_scan.valueEnd(bytes, start);
    if (end - start > length_max) return .too_long;
    if (end == bytes.len) return .incomplete;
    if (bytes[end] != '\r') return .malformed;
    if (end + 1 == bytes.len) return .incomplete;
    return if (bytes[end + 1] == '\n') .{ .end = end } else .malformed;
}

fn parseHeaders(
    bytes: []const u8,
    headers_start: usize,
    limits: Limits,
    table: []Header,
    head: *Head,
    skipped: usize,
) Result {
    const field_count_max = @min(limits.field_count_max, table.len);
    var at = headers_start;
    var count: usize = 0;
    while (true) {
        const used = at - headers_start;
        const available = limits.header_bytes_max -| used;
        const end = switch (lineEnd(bytes, at, available)) {
            .incomplete => return .incomplete,
            .too_long => return .{ .rejected = 431 },
            .malformed => return .{ .rejected = 400 },
            .end => |end| end,
        };
        if (end == at) {
            head.bytes = bytes[0 .. at + 2];
            head.headers = table[0..count];
            return .{ .complete = skipped + at + 2 };
        }
        if (end + 2 - headers_start > limits.header_bytes_max) return .{ .rejected = 431 };
        if (count == field_count_max) return .{ .rejected = 431 };
        const name = char_scan.nameAt(bytes[0..end], at);
        table[count] = parseHeader(bytes, at, name.end, end) orelse return .{ .rejected = 400 };
        // Drop unusual names, as nginx does. CGI and WSGI map "-", and sometimes other characters,
        // to "_", so an application could take Accept_Language for Accept-Language when the cache
        // does not.
        count += @intFromBool(name.is_plain);
        at = end + 2;
    }
}

fn parseHeader(bytes: []const u8, start: usize, colon: usize, end: usize) ?Header {
    const line = bytes[0..end];
    // An empty name, a space before the colon and obs-fold all stop here.
    if (colon == start or colon == end or line[colon] != ':') return null;
    var first = colon + 1;
    var last = end;
    while (first < last and (line[first] == ' ' or line[first] == '\t')) first += 1;
    while (last > first and (line[last - 1] == ' ' or line[last - 1] == '\t')) last -= 1;
    return .{
        .name_offset = @intCast(start),
        .name_length = @intCast(colon - start),
        .value_offset = @intCast(first),
        .value_length = @intCast(last - first),
    };
}

/// Parse the request line into `head`. Returns 0, or the HTTP status to reject it with.
fn parseRequestLine(line: []const u8, head: *Head) u16 {
    const method_end = char_scan.tokenEnd(line, 0);
    if (method_end == 0 or method_end == line.len or line[method_end] != ' ') return 400;
    const target_start = method_end + 1;
    const plain_end = char_scan.visibleEnd(line, target_start);
    const target_end = char_scan.targetEnd(line, plain_end);
    if (target_end == target_start or target_end == line.len or line[target_end] != ' ') return 400;
    const version = line[target_end + 1 ..];
    if (version.len != 8 or !std.mem.startsWith(u8, version, "HTTP/")) return 400;
    if (!isDigit(version[5]) or version[6] != '.' or !isDigit(version[7])) return 400;
    if (version[5] != '1') return 505;
    head.method = line[0..method_end];
    head.target = line[target_start..target_end];
    head.is_encoded = target_end == plain_end;
    // Treat a higher minor version as 1.1 (RFC 9110 section 2.5).
    head.minor_version = @min(version[7] - '0', 1);
    return 0;
}

fn isDigit(byte: u8) bool {
    return byte >= '0' and byte <= '9';
}
