//! Path normalization: the ways in which an origin may interpret the path of a request.
//!
//! An origin may decode `%61`, merge `//`, resolve `..%2f`, take a backslash for `/` or drop
//! `;parameters`, and two servers in a row may do so twice. `Path.normalize` computes these
//! interpretations once per request, and path_pattern.zig compares patterns with them. Plain `.`
//! and `..` segments never get here: http/dot_segments.zig removes them before any rule applies.

const std = @import("std");

pub const bytes_max = 16384;
/// Servers in a row that each decode a path. More have not been seen.
const decodings_max = 4;
/// Normalization adds at most a leading and a trailing slash.
const Buffer = [bytes_max + 2]u8;
/// For each byte of a resolved path, its offset in the decoded path.
pub const Offsets = [bytes_max + 2]u16;

pub const Path = struct {
    /// The path as the client sent it.
    raw: []const u8,
    /// The distinct interpretations, starting with `raw`.
    readings: []const []const u8,
    /// The path as the most lenient server reads it.
    normal: []const u8,
    /// The path as nginx reads it, where a backslash or `;` is an ordinary character.
    file: []const u8,
    /// The path after as many lenient servers as still change it; empty if it `has_parent`.
    plainest: []const u8,
    /// One byte for each escape or character of `raw`. `%2F` is NUL, so that it is no separator.
    unescaped: []const u8,
    /// `raw` with the hexadecimal digits of its escapes in upper case.
    upper_escapes: []const u8,
    /// Whether some server sees a `..` segment. Servers differ in which segment that removes.
    has_parent: bool,
    /// Whether decoding may reveal a control byte. URL parsers drop some, so `.%09.` becomes `..`.
    may_have_control: bool,
    /// Whether all servers read the path alike, apart from decoding it.
    is_unambiguous: bool,

    /// Undefined if the path `is_unambiguous`.
    normal_offsets: Offsets,
    file_offsets: Offsets,

    reading_storage: [decodings_max + 4][]const u8,
    buffers: [decodings_max + 6]Buffer,

    /// Compute all members for `raw`, which has at most `bytes_max` bytes and must outlive them.
    pub fn normalize(self: *Path, raw: []const u8) void {
        self.raw = raw;
        self.reading_storage[0] = raw;
        self.readings = self.reading_storage[0..1];
        inline for (.{ "normal", "file", "plainest", "unescaped", "upper_escapes" }) |name| {
            @field(self, name) = raw;
        }
        self.has_parent = false;
        self.may_have_control = false;
        self.is_unambiguous = true;
        if (isPlain(raw)) return;

        const temporary = &self.buffers[decodings_max];
        for (self.buffers[0..decodings_max], 0..) |*buffer, index| {
            const offsets = if (index == 0) &self.normal_offsets else null;
            const next = resolve(decode(self.plainest, temporary), .lenient, buffer, offsets);
            if (std.mem.eql(u8, next, self.plainest)) break;
            if (index == 0) self.normal = next;
            self.plainest = next;
            self.addReading(next);
        }
        self.is_unambiguous = !hasHiddenDelimiter(raw) and
            std.mem.eql(u8, decode(raw, temporary), self.normal);
        const file_buffer = &self.buffers[decodings_max + 1];
        self.file = resolve(decode(raw, temporary), .file, file_buffer, &self.file_offsets);
        self.addReading(self.file);
        if (!self.is_unambiguous) {
            const shortened = [_][]const u8{ withoutParameters(raw, temporary), withoutHost(raw) };
            for (shortened, self.buffers[decodings_max + 4 ..]) |text, *buffer| {
                self.addReading(resolve(decode(text, temporary), .lenient, buffer, null));
            }
        }
        self.unescaped = unescape(raw, &self.buffers[decodings_max + 2]);
        self.upper_escapes = respell(raw, .keep_escaped, &self.buffers[decodings_max + 3]);
        self.may_have_control = mayHaveControl(raw, temporary);
        @memcpy(temporary[0..raw.len], raw);
        self.has_parent = countParents(temporary[0..raw.len]) > 0;
        if (self.has_parent) self.plainest = "";
    }

    fn addReading(self: *Path, reading: []const u8) void {
        for (self.readings) |known| {
            if (std.mem.eql(u8, known, reading)) return;
        }
        self.reading_storage[self.readings.len] = reading;
        self.readings.len += 1;
    }
};

/// Whether the path has nothing that any server interprets, as nearly all paths do.
fn isPlain(path: []const u8) bool {
    var previous: u8 = 0;
    for (path) |byte| {
        switch (byte) {
            '%', '\\', ';', '#', 0 => return false,
            '/', '.' => if (previous == '/') return false,
            else => {},
        }
        previous = byte;
    }
    return path.len > 0 and path[0] == '/';
}

/// Whether a `;parameter` has `%2F` or a backslash, so that servers disagree on where it ends.
pub fn hasUnclearParameter(raw: []const u8) bool {
    var segments = std.mem.splitScalar(u8, raw, '/');
    while (segments.next()) |segment| {
        const start = std.mem.indexOfScalar(u8, segment, ';') orelse continue;
        for (start..segment.len) |at| {
            const byte = escapeAt(segment, at) orelse segment[at];
            if (byte == '/' or byte == '\\') return true;
        }
    }
    return false;
}

/// Tomcat drops `;parameters` before it decodes the path, so that `%2F` does not end them.
fn withoutParameters(raw: []const u8, out: []u8) []const u8 {
    var length: usize = 0;
    var is_parameter = false;
    for (raw) |byte| {
        if (byte == ';' or byte == '/') is_parameter = byte == ';';
        out[length] = byte;
        length += @intFromBool(!is_parameter);
    }
    return out[0..length];
}

/// `new URL` of Node.js and `parse_url` of PHP read `//a/b` as the host `a` and the path `/b`.
fn withoutHost(raw: []const u8) []const u8 {
    const rest = std.mem.trimStart(u8, raw, "/\\");
    if (raw.len - rest.len < 2) return raw;
    return rest[std.mem.indexOfAny(u8, rest, "/\\") orelse rest.len ..];
}

/// Return the byte that the escape at `text[at]` encodes, or null if there is no escape.
pub fn escapeAt(text: []const u8, at: usize) ?u8 {
    if (text[at] != '%' or text.len - at < 3) return null;
    const high = std.fmt.charToDigit(text[at + 1], 16) catch return null;
    const low = std.fmt.charToDigit(text[at + 2], 16) catch return null;
    return high << 4 | low;
}

/// Percent-decode `text` into `out`, which may be the same memory. Invalid escapes are kept.
pub fn decode(text: []const u8, out: []u8) []u8 {
    return decodeWith(text, '/', out);
}

/// Like `decode`, but `%2F` becomes NUL, so that it does not separate segments.
pub fn unescape(text: []const u8, out: []u8) []u8 {
    return decodeWith(text, 0, out);
}

fn decodeWith(text: []const u8, slash: u8, out: []u8) []u8 {
    var at: usize = 0;
    var length: usize = 0;
    while (at < text.len) : (length += 1) {
        const escaped = escapeAt(text, at);
        out[length] = if (escaped) |byte|
            (if (byte == '/') slash else byte)
        else
            text[at];
        at += if (escaped == null) 1 else 3;
    }
    return out[0..length];
}

/// Write `text` with its escapes in upper case (RFC 3986 section 6.2.2).
pub fn respell(text: []const u8, unreserved: enum { keep_escaped, decode }, out: []u8) []u8 {
    var at: usize = 0;
    var length: usize = 0;
    while (at < text.len) {
        const escaped = escapeAt(text, at);
        const byte = escaped orelse text[at];
        const is_unreserved = std.ascii.isAlphanumeric(byte) or
            std.mem.indexOfScalar(u8, "-._~", byte) != null;
        if (escaped == null or (unreserved == .decode and is_unreserved)) {
            out[length] = byte;
            length += 1;
        } else {
            out[length..][0..3].* = .{
                '%',
                std.ascii.toUpper(text[at + 1]),
                std.ascii.toUpper(text[at + 2]),
            };
            length += 3;
        }
        at += if (escaped == null) 1 else 3;
    }
    return out[0..length];
}

/// Remove empty, `.` and `..` segments from a decoded path. A lenient server also stops at NUL,
/// takes a backslash for a slash, and drops `;parameters`.
fn resolve(decoded: []u8, server: enum { lenient, file }, out: []u8, offsets: ?*Offsets) []u8 {
    const text = if (server == .lenient) std.mem.sliceTo(decoded, 0) else decoded;
    if (server == .lenient) std.mem.replaceScalar(u8, text, '\\', '/');
    var length: usize = 0;
    var segments = std.mem.splitScalar(u8, text, '/');
    var start: usize = 0;
    while (segments.next()) |segment| : (start += segment.len + 1) {
        const name = if (server == .lenient) std.mem.sliceTo(segment, ';') else segment;
        if (std.mem.eql(u8, name, "..")) {
            length = std.mem.lastIndexOfScalar(u8, out[0..length], '/') orelse 0;
        } else if (name.len > 0 and !std.mem.eql(u8, name, ".")) {
            out[length] = '/';
            @memcpy(out[length + 1 ..][0..name.len], name);
            if (offsets) |all| {
                for (0..1 + name.len) |at| all[length + at] = @intCast((start + at) -| 1);
            }
            length += 1 + name.len;
        }
    }
    const is_directory = std.mem.endsWith(u8, text, "/") or
        std.mem.endsWith(u8, text, "/.") or
        std.mem.endsWith(u8, text, "/..");
    if (length > 0 and !is_directory) return out[0..length];
    out[length] = '/';
    if (offsets) |all| all[length] = @intCast(std.mem.lastIndexOfScalar(u8, text, '/') orelse 0);
    return out[0 .. length + 1];
}

/// Whether the path has a character at which only some servers end the path or a segment, or an
/// escape that a second decoding reveals.
fn hasHiddenDelimiter(path: []const u8) bool {
    for (path, 0..) |byte, at| {
        if (byte == '#') return true;
        switch (escapeAt(path, at) orelse continue) {
            '/', '\\', '.', ';', '#', '?', 0...0x0f => return true,
            '%' => {
                if (path.len - at >= 5 and
                    std.ascii.isHex(path[at + 3]) and
                    std.ascii.isHex(path[at + 4]))
                {
                    return true;
                }
            },
            else => {},
        }
    }
    return false;
}

fn mayHaveControl(raw: []const u8, out: []u8) bool {
    var decoded = raw;
    for (0..decodings_max) |_| decoded = decode(decoded, out);
    for (decoded, 0..) |byte, at| {
        if (std.ascii.isControl(byte) or escapeAt(decoded, at) != null) return true;
    }
    return false;
}

/// Count the `..` segments that some server could see in `text`, which this overwrites.
pub fn countParents(text: []u8) usize {
    var decoded = text;
    for (0..decodings_max) |_| decoded = decode(decoded, decoded);
    var count: usize = 0;
    var at: usize = 1;
    while (at + 2 <= decoded.len) : (at += 1) {
        const is_start = decoded[at - 1] == '/' or decoded[at - 1] == '\\';
        if (!is_start) continue;
        const after_dots = cutDot(cutDot(decoded[at..]) orelse continue) orelse continue;
        // Windows trims spaces from the end of a segment.
        const rest = std.mem.trimStart(u8, after_dots, " ");
        if (rest.len == 0 or
            rest[0] < 0x20 or
            std.mem.indexOfScalar(u8, "/\\;?#", rest[0]) != null)
        {
            count += 1;
        }
    }
    return count;
}

/// Return what follows a leading dot. WHATWG URL parsers ignore tabs and line breaks before it.
fn cutDot(text: []const u8) ?[]const u8 {
    return std.mem.cutPrefix(u8, std.mem.trimStart(u8, text, "\t\r\n"), ".");
}

test "a path is read as lenient servers and as nginx read it" {
    const path = try std.testing.allocator.create(Path);
    defer std.testing.allocator.destroy(path);
    for ([_]struct { []const u8, []const u8, []const u8, bool }{
        .{ "/a/b.css", "/a/b.css", "/a/b.css", true },
        .{ "/%61/%D1%84", "/a/\xd1\x84", "/a/\xd1\x84", true },
        .{ "//a;x/b\\c/", "/a/b/c/", "/a;x/b\\c/", false },
        .{ "/a/..%2fb%00c", "/b", "/b\x00c", false },
        .{ "/%2561", "/%61", "/%61", false },
    }) |case| {
        path.normalize(case[0]);
        try std.testing.expectEqualStrings(case[1], path.normal);
        try std.testing.expectEqualStrings(case[2], path.file);
        try std.testing.expectEqual(case[3], path.is_unambiguous);
    }
    try std.testing.expectEqualStrings("/a", path.plainest);
    path.normalize("/a/%252e%252e%20;/b");
    try std.testing.expect(path.has_parent);
}
