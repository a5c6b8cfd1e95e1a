//! Entity tags: syntax and comparison (RFC 9110 section 8.8.3). A tag includes its quotes and any
//! `W/`.

const std = @import("std");
const char_scan = @import("../char_scan.zig");
const Headers = @import("../headers.zig").Headers;
const Scratch = @import("../scratch.zig").Scratch;

/// The end of a tag from `derive`, which distinguishes it from an origin's own weak tag.
const derived_end = "+nc\"";

pub fn isValid(text: []const u8) bool {
    const quoted = withoutWeakness(text);
    if (quoted.len < 2 or quoted[0] != '"' or quoted[quoted.len - 1] != '"') return false;
    for (quoted[1 .. quoted.len - 1]) |byte| {
        if (byte <= ' ' or byte == '"' or byte == 0x7f) return false;
    }
    return true;
}

/// Return the tag of a response that has exactly one valid ETag.
pub fn of(headers: Headers) ?[]const u8 {
    const value = headers.single("etag") orelse return null;
    return if (isValid(value)) value else null;
}

pub fn isWeak(tag: []const u8) bool {
    return std.mem.startsWith(u8, tag, "W/");
}

fn withoutWeakness(tag: []const u8) []const u8 {
    return if (isWeak(tag)) tag[2..] else tag;
}

/// Return the weak tag for a compressed or converted body, given the tag of the original (section
/// 8.8.1). An invalid tag, such as one without quotes, only gains `W/`.
pub fn derive(scratch: *Scratch, tag: []const u8) Scratch.Error![]const u8 {
    if (isWeak(tag)) return tag;
    if (!isValid(tag)) return scratch.concat(&.{ "W/", tag });
    return scratch.concat(&.{ "W/", tag[0 .. tag.len - 1], derived_end });
}

pub fn isDerived(tag: []const u8) bool {
    return isWeak(tag) and std.mem.endsWith(u8, tag, derived_end);
}

/// Undo `derive` for all tags in a header value. Some clients remove `W/` for If-Match.
pub fn restore(scratch: *Scratch, value: []const u8) Scratch.Error![]const u8 {
    var restored = std.ArrayList(u8).initBuffer(try scratch.alloc(u8, value.len));
    var rest = value;
    while (std.mem.indexOf(u8, rest, derived_end)) |end| {
        const start = std.mem.lastIndexOfScalar(u8, rest[0..end], '"') orelse break;
        const before = rest[0..start];
        restored.appendSliceAssumeCapacity(std.mem.cutSuffix(u8, before, "W/") orelse before);
        restored.appendSliceAssumeCapacity(rest[start..end]);
        restored.appendAssumeCapacity('"');
        rest = rest[end + derived_end.len ..];
    }
    restored.appendSliceAssumeCapacity(rest);
    return restored.items;
}

/// Return the part of a tag that weak comparison uses, or null if it has no closing quote.
pub fn comparedPart(tag: []const u8) ?[]const u8 {
    return std.mem.cutSuffix(u8, withoutWeakness(tag), if (isDerived(tag)) derived_end else "\"");
}

/// Section 8.8.3.2. A derived tag also equals its original.
pub fn areWeaklyEqual(one: []const u8, other: []const u8) bool {
    if (!isDerived(one) and !isDerived(other)) {
        return std.mem.eql(u8, withoutWeakness(one), withoutWeakness(other));
    }
    return std.mem.eql(u8, comparedPart(one) orelse "", comparedPart(other) orelse "");
}

/// Section 8.8.3.2.
pub fn areStronglyEqual(one: []const u8, other: []const u8) bool {
    return !isWeak(one) and std.mem.eql(u8, one, other);
}

/// Return a valid tag without its closing quote and without a content coding suffix. Apache, Caddy
/// and Jetty append one to the tag of a response that they compress, but not in every 304.
pub fn stem(tag: []const u8) []const u8 {
    const open = tag[0 .. tag.len - 1];
    for ([_][]const u8{ "-gzip", "-br", "-zstd", "-deflate" }) |suffix| {
        const rest = std.mem.cutSuffix(u8, open, suffix) orelse continue;
        return std.mem.cutSuffix(u8, rest, "-") orelse rest;
    }
    return open;
}

pub fn hasCodingSuffix(tag: []const u8) bool {
    return stem(tag).len != tag.len - 1;
}

/// Whether If-None-Match, given as an iterator over its lines, matches `tag` weakly (section
/// 13.1.2). Malformed members match nothing, and "*" matches only as the sole member.
pub fn listMatches(lines: anytype, tag: ?[]const u8) bool {
    var list = List{ .tag = tag };
    var rest = lines;
    while (rest.next()) |line| list.addLine(line);
    return list.has_tag or (list.has_star and list.member_count == 1);
}

const List = struct {
    tag: ?[]const u8,
    member_count: usize = 0,
    has_star: bool = false,
    has_tag: bool = false,
    /// An unclosed quote continues on the next line, because the lines form one list (section 5.3).
    is_quoted: bool = false,

    fn addLine(self: *List, line: []const u8) void {
        var start: ?usize = if (self.is_quoted) null else 0;
        var at: usize = 0;
        while (at < line.len) : (at += 1) switch (line[at]) {
            '"' => self.is_quoted = !self.is_quoted,
            '\\' => at += @intFromBool(self.is_quoted),
            ',' => if (!self.is_quoted) {
                if (start) |first| self.addMember(line[first..at]);
                start = at + 1;
            },
            else => {},
        };
        if (start) |first| self.addMember(line[first..]);
    }

    fn addMember(self: *List, text: []const u8) void {
        const member = char_scan.trim(text);
        if (member.len == 0) return;
        self.member_count += 1;
        if (std.mem.eql(u8, member, "*")) self.has_star = true;
        if (self.tag != null and areWeaklyEqual(member, self.tag.?)) self.has_tag = true;
    }
};

test "entity tag lists are compared weakly" {
    for ([_]struct { []const u8, ?[]const u8, bool }{
        .{ "x, \"b\"", "\"b\"", true },
        .{ "\"b\" x", "\"b\"", false },
        .{ "*, \"a\"", "\"b\"", false },
        .{ "\"a\", W/\"b\"", "\"b\"", true },
        .{ "\"b\"", "W/\"b\"", true },
        .{ " * ", null, true },
        .{ "\"a,b\",\"c\"", "\"a,b\"", true },
        .{ "\"a,b\"", "\"a\"", false },
        .{ "b", "\"b\"", false },
        .{ "w/\"b\"", "\"b\"", false },
        .{ "\"b", "\"b\"", false },
        .{ "", "\"b\"", false },
    }) |case| {
        try std.testing.expectEqual(
            case[2],
            listMatches(std.mem.splitScalar(u8, case[0], '\n'), case[1]),
        );
    }
}
