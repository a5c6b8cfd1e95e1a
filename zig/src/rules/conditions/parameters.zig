//! Query parameters and cookies, as applications parse them.
//!
//! Parsers disagree. Of a repeated name, some take the first value and others the last. PHP reads
//! `a.b` and `a_b[]` as `a_b`, and Django unquotes cookies. As for paths, each kind of rule errs on
//! its safe side. tests/applications/test_parsers.py compares the result with real parsers.

const std = @import("std");
const char_scan = @import("../../http/char_scan.zig");
const rules_path = @import("../path.zig");
const wildcard = @import("../wildcard.zig");
const Pattern = wildcard.Pattern;

pub const Mode = enum {
    /// For rules that deny: some parser finds a match.
    broad,
    /// One occurrence matches after the usual decoding.
    decoded,
    /// For rules that allow: no parser finds another value for the name that matches.
    strict,
};

/// Holds the longest name of a setting, 128 bytes, with every byte percent-encoded.
pub const NameBuffer = [3 * 128]u8;

/// A cookie or query parameter. The value is empty if there is no `=`.
pub const NameValue = struct {
    name: []const u8,
    value: []const u8,
    /// Both, as the client sent them.
    text: []const u8,

    pub fn split(text: []const u8) NameValue {
        const name = std.mem.sliceTo(text, '=');
        return .{ .name = name, .value = text[@min(name.len + 1, text.len)..], .text = text };
    }
};

/// Iterate over the cookies in the values of Cookie headers, in order (RFC 6265 section 5.4).
pub fn cookiesIn(lines: anytype) Cookies(@TypeOf(lines)) {
    return .{ .lines = lines };
}

fn Cookies(comptime Lines: type) type {
    return struct {
        lines: Lines,
        rest: []const u8 = "",

        pub fn next(self: *@This()) ?NameValue {
            while (true) {
                while (self.rest.len == 0) self.rest = self.lines.next() orelse return null;
                const end = std.mem.indexOfScalar(u8, self.rest, ';') orelse self.rest.len;
                const cookie = NameValue.split(char_scan.trim(self.rest[0..end]));
                self.rest = self.rest[@min(end + 1, self.rest.len)..];
                if (cookie.text.len > 0) return cookie;
            }
        }
    };
}

/// A pattern for decoded text, in which an escape stands for the byte that it encodes.
pub const DecodedPattern = struct {
    pattern: Pattern,

    pub const Wire = Pattern;

    pub fn fromWire(memory: std.mem.Allocator, written: Wire) error{OutOfMemory}!DecodedPattern {
        return .{ .pattern = try written.map(memory, rules_path.decode) };
    }

    pub fn matches(self: DecodedPattern, text: []const u8) bool {
        return self.pattern.matches(.exact, text);
    }
};

/// Iterates over the parameters of a query.
pub const Query = struct {
    parts: std.mem.TokenIterator(u8, .scalar),

    pub fn init(query: []const u8) Query {
        return .{ .parts = std.mem.tokenizeScalar(u8, query, '&') };
    }

    pub fn next(self: *Query) ?NameValue {
        return .split(self.parts.next() orelse return null);
    }
};

const Kind = enum { query, cookie };

/// The `query` or `cookies` condition of a rule.
pub fn Condition(comptime kind: Kind) type {
    return struct {
        const Self = @This();

        mode: Mode,
        pairs: []const struct { name: DecodedPattern, value: DecodedPattern },

        /// `all` is a `Query` or the result of `cookiesIn`. `scratch` is space for a decoded value.
        pub fn matches(self: Self, mode: Mode, all: anytype, scratch: []u8) bool {
            if (kind == .cookie and !mayMatchCookies(self.pairs, all.lines)) return false;
            var items = all;
            while (items.next()) |item| {
                if (self.matchesItem(mode, item, scratch)) {
                    return mode != .strict or !self.isContradicted(item, all, scratch);
                }
                if (mode != .broad) continue;
                var parts = splitFurther(kind, item);
                while (parts.next()) |part| {
                    if (self.matchesItem(mode, .split(part), scratch)) return true;
                }
            }
            return false;
        }

        fn matchesItem(self: Self, mode: Mode, item: NameValue, scratch: []u8) bool {
            var buffer: NameBuffer = undefined;
            const name = switch (kind) {
                .query => decodeForm(item.name, scratch),
                .cookie => if (mode == .strict) item.name else trimCookie(item.name),
            };
            const php_input = if (kind == .query) name else item.name;
            const alias = if (mode == .broad) phpVariable(php_input, &buffer) else "";
            const rest = scratch[@min(name.len, scratch.len)..];
            for (self.pairs) |pair| {
                if (!pair.name.matches(name) and !matchesVariable(pair.name, alias)) continue;
                if (item.value.len > rest.len) return mode == .broad;
                const is_match = switch (kind) {
                    .query => pair.value.matches(decodeForm(item.value, rest)),
                    .cookie => pair.value.matches(item.value) or
                        (mode != .strict and matchesDecodedCookie(pair.value, item.value, rest)),
                };
                if (is_match) return true;
            }
            return false;
        }

        /// Whether a parser may find a value for the name of `found` that does not match.
        fn isContradicted(self: Self, found: NameValue, all: anytype, scratch: []u8) bool {
            var buffers: [2]NameBuffer = undefined;
            if (found.name.len > @sizeOf(NameBuffer)) return true;
            const name = canonicalName(kind, found.name, &buffers[0]);
            var items = all;
            while (items.next()) |item| {
                var parts = splitFurther(kind, item);
                _ = parts.next(); // The first part has the name of `item`.
                var text: ?[]const u8 = item.text;
                while (text) |part| : (text = parts.next()) {
                    const other = NameValue.split(part);
                    if (other.name.len > @sizeOf(NameBuffer)) return true;
                    const other_name = canonicalName(kind, other.name, &buffers[1]);
                    if (!std.mem.eql(u8, name, other_name)) continue;
                    // `a[x]` and `a[y]` are different members of one array.
                    if (isOtherMember(found.name, other.name)) continue;
                    if (!self.matchesItem(.strict, other, scratch)) return true;
                }
            }
            return false;
        }
    };
}

fn mayMatchCookies(pairs: anytype, all_lines: anytype) bool {
    var lines = all_lines;
    while (lines.next()) |line| {
        for (pairs) |pair| {
            if (mayContainCookie(pair.name.pattern, line)) return true;
        }
    }
    return false;
}

/// False if no parser finds the name in a Cookie header. Parsers do not decode names, so the header
/// must have all of the pattern's text, except for `_` and `[`, where `phpVariable` changes a name.
/// This search costs much less than parsing all cookies for each rule.
fn mayContainCookie(name: Pattern, line: []const u8) bool {
    for (name.parts) |part| {
        var pieces = std.mem.tokenizeAny(u8, part, "_[");
        while (pieces.next()) |piece| {
            if (wildcard.find(.exact, line, 0, piece) == null) return false;
        }
    }
    return true;
}

fn isOtherMember(left: []const u8, right: []const u8) bool {
    var buffers: [2]NameBuffer = undefined;
    var indexes: [2][]const u8 = undefined;
    for ([_][]const u8{ left, right }, &buffers, &indexes) |name, *buffer, *index| {
        index.* = phpIndexes(decodeForm(name, buffer));
    }
    const shared = @min(indexes[0].len, indexes[1].len);
    return !std.mem.eql(u8, indexes[0][0..shared], indexes[1][0..shared]);
}

/// Split an item at the separators that only some parsers accept. Yields nothing if it has none.
fn splitFurther(comptime kind: Kind, item: NameValue) std.mem.SplitIterator(u8, .any) {
    const separators = if (kind == .query) ";" else ", \t";
    var parts = std.mem.splitAny(u8, item.text, separators);
    inline for (separators) |separator| {
        if (std.mem.indexOfScalar(u8, item.text, separator) != null) return parts;
    }
    parts.index = null;
    return parts;
}

/// Decode a name or value of a query (WHATWG URL, section 5.1). Text that does not fit into `out`,
/// which may be the same memory, is returned unchanged.
pub fn decodeForm(text: []const u8, out: []u8) []const u8 {
    if (text.len > out.len or std.mem.indexOfAny(u8, text, "%+") == null) return text;
    for (text, out[0..text.len]) |byte, *copy| copy.* = if (byte == '+') ' ' else byte;
    return rules_path.decode(out[0..text.len], out);
}

/// Return a form in which names are equal if some parser stores them in the same variable.
pub fn canonicalName(comptime kind: Kind, name: []const u8, out: *NameBuffer) []const u8 {
    return phpName(if (kind == .query) decodeForm(name, out) else trimCookie(name), out);
}

/// PHP drops the leading spaces of a name, ends it at NUL or `[index]`, and reads any other space,
/// `.` or `[` as `_`. `out` may be the same memory, and limits the length of the result.
pub fn phpName(decoded: []const u8, out: *NameBuffer) []const u8 {
    const name = std.mem.trimStart(u8, decoded, " ");
    const length = @min(name.len, out.len);
    var is_first_bracket = true;
    for (name[0..length], 0..) |byte, at| {
        if (byte == 0) return out[0..at];
        if (byte == '[' and is_first_bracket) {
            const index = std.mem.sliceTo(name[at..], 0);
            if (std.mem.indexOfScalar(u8, index, ']') != null) return out[0..at];
            is_first_bracket = false;
        }
        out[at] = if (byte == ' ' or byte == '.' or byte == '[') '_' else byte;
    }
    return out[0..length];
}

/// Return the `[a][b]` of a name. PHP ignores any other text after an index.
fn phpIndexes(decoded: []const u8) []const u8 {
    const name = std.mem.sliceTo(decoded, 0);
    const start = std.mem.indexOfScalar(u8, name, '[') orelse return "";
    var end = start;
    while (end < name.len and name[end] == '[') {
        end = 1 + (std.mem.indexOfScalarPos(u8, name, end, ']') orelse break);
    }
    return name[start..end];
}

/// Return `phpName` followed by `phpIndexes`, truncated to the size of `out`.
fn phpVariable(decoded: []const u8, out: *NameBuffer) []const u8 {
    const start = phpName(decoded, out).len;
    const indexes = phpIndexes(decoded);
    const length = @min(indexes.len, out.len - start);
    @memcpy(out[start..][0..length], indexes[0..length]);
    return out[0 .. start + length];
}

/// Whether `pattern` matches a PHP variable or an array that contains it.
fn matchesVariable(pattern: DecodedPattern, variable: []const u8) bool {
    for (variable, 0..) |byte, at| {
        if (byte == '[' and pattern.matches(variable[0..at])) return true;
    }
    return variable.len > 0 and pattern.matches(variable);
}

/// Whether some parser reads the name of a cookie so that `pattern` matches it.
pub fn isCookieName(pattern: Pattern, name: []const u8) bool {
    var buffer: NameBuffer = undefined;
    return pattern.matches(.exact, trimCookie(name)) or
        pattern.matches(.exact, phpName(name, &buffer));
}

/// Like `isCookieName`, but also for a cookie that some parser finds inside the value.
pub fn containsCookie(pattern: Pattern, cookie: NameValue) bool {
    var parts = splitFurther(.cookie, cookie);
    while (parts.next()) |part| {
        if (isCookieName(pattern, std.mem.sliceTo(part, '='))) return true;
    }
    return isCookieName(pattern, cookie.name);
}

/// Django also trims Unicode spaces, so this trims every byte that is not visible ASCII.
fn trimCookie(text: []const u8) []const u8 {
    var rest = text;
    while (rest.len > 0 and !isVisible(rest[0])) rest = rest[1..];
    while (rest.len > 0 and !isVisible(rest[rest.len - 1])) rest.len -= 1;
    return rest;
}

fn isVisible(byte: u8) bool {
    return '!' <= byte and byte <= '~';
}

/// Whether the value matches as Django, as Express and PHP, or as Rack decodes it.
fn matchesDecodedCookie(pattern: DecodedPattern, value: []const u8, out: []u8) bool {
    var text = trimCookie(value);
    if (text.len >= 2 and text[0] == '"' and text[text.len - 1] == '"') {
        text = text[1 .. text.len - 1];
        if (pattern.matches(removeBackslashes(text, out))) return true;
    }
    return pattern.matches(text) or
        pattern.matches(rules_path.decode(text, out)) or
        pattern.matches(decodeForm(text, out));
}

/// Decode `\"` and octal escapes such as `\054`, as Python's `http.cookies` does.
fn removeBackslashes(text: []const u8, out: []u8) []const u8 {
    var at: usize = 0;
    var length: usize = 0;
    while (at < text.len) : (length += 1) {
        const is_escape = text[at] == '\\' and at + 1 < text.len;
        at += @intFromBool(is_escape);
        const octal = if (is_escape) parseOctal(text[at..]) else null;
        out[length] = octal orelse text[at];
        at += if (octal == null) 1 else 3;
    }
    return out[0..length];
}

fn parseOctal(text: []const u8) ?u8 {
    if (text.len < 3 or std.mem.indexOfNone(u8, text[0..3], "01234567") != null) return null;
    return std.fmt.parseInt(u8, text[0..3], 8) catch null;
}
