//! Wildcard patterns, in which `*` matches any bytes. Every site setting with a wildcard uses them.
//!
//! Matching never backtracks: each literal part is searched for once, from left to right.

const std = @import("std");
const char_scan = @import("../http/char_scan.zig");

/// `.ignored` requires a pattern in lower case.
pub const Case = enum { exact, ignored };

/// The bytes that one `*` matched, as offsets into the text.
pub const Span = struct { start: usize, end: usize };

pub const Pattern = struct {
    /// The literal text before, between and after the `*`. There is always at least one part.
    parts: []const []const u8,

    pub fn init(memory: std.mem.Allocator, text: []const u8) error{OutOfMemory}!Pattern {
        const parts = try memory.alloc([]const u8, std.mem.count(u8, text, "*") + 1);
        var pieces = std.mem.splitScalar(u8, text, '*');
        for (parts) |*part| part.* = pieces.next().?;
        return .{ .parts = parts };
    }

    pub const Wire = []const u8;
    pub const fromWire = init;

    /// Return a copy in which `change`, which never lengthens a text, has changed each part.
    pub fn map(
        self: Pattern,
        memory: std.mem.Allocator,
        change: fn ([]const u8, []u8) []u8,
    ) error{OutOfMemory}!Pattern {
        const parts = try memory.alloc([]const u8, self.parts.len);
        for (self.parts, parts) |part, *out| out.* = change(part, try memory.alloc(u8, part.len));
        return .{ .parts = parts };
    }

    pub fn isLiteral(self: Pattern) bool {
        return self.parts.len == 1;
    }

    /// Whether the pattern matches all of `text`.
    pub fn matches(self: Pattern, comptime case: Case, text: []const u8) bool {
        return self.capture(case, text, &.{});
    }

    /// Like `matches`, and store what each `*` matched in as many `spans` as there are. Every `*`
    /// but the last matches as little as possible.
    pub fn capture(self: Pattern, comptime case: Case, text: []const u8, spans: []Span) bool {
        const first = self.parts[0];
        if (self.isLiteral()) return isEqual(case, text, first);
        const last = self.parts[self.parts.len - 1];
        if (text.len < first.len + last.len) return false;
        const end = text.len - last.len;
        if (!isEqual(case, text[0..first.len], first) or !isEqual(case, text[end..], last)) {
            return false;
        }
        var at = first.len;
        for (self.parts[1..], 0..) |part, index| {
            const is_last = index == self.parts.len - 2;
            const found = if (is_last)
                end
            else
                find(case, text[0..end], at, part) orelse return false;
            if (index < spans.len) spans[index] = .{ .start = at, .end = found };
            at = found + part.len;
        }
        return true;
    }
};

/// Whether one of the patterns matches all of `text`.
pub fn matchesAny(patterns: []const Pattern, comptime case: Case, text: []const u8) bool {
    for (patterns) |pattern| {
        if (pattern.matches(case, text)) return true;
    }
    return false;
}

fn isEqual(comptime case: Case, text: []const u8, part: []const u8) bool {
    if (case == .exact) return std.mem.eql(u8, text, part);
    return char_scan.equalsIgnoringCase(text, part);
}

/// Return the first offset of `part` in `text` at or after `start`.
pub fn find(comptime case: Case, text: []const u8, start: usize, part: []const u8) ?usize {
    if (text.len - start < part.len) return null;
    if (part.len == 0) return start;
    const last_start = text.len - part.len;
    // Skip blocks in which the first and last byte fit at no offset. The case bit is masked out.
    const Block = @Vector(16, u8);
    const case_bit: Block = @splat(0x20);
    const first = @as(Block, @splat(part[0])) | case_bit;
    const last = @as(Block, @splat(part[part.len - 1])) | case_bit;
    var at = start;
    while (at <= last_start) {
        const block_end = @min(at + 16, last_start + 1);
        if (block_end - at == 16) {
            const starts: Block = text[at..][0..16].*;
            const ends: Block = text[at + part.len - 1 ..][0..16].*;
            const difference = ((starts | case_bit) ^ first) | ((ends | case_bit) ^ last);
            if (@reduce(.Min, difference) != 0) at = block_end;
        }
        while (at < block_end) : (at += 1) {
            if (text[at] | 0x20 == first[0] and isEqual(case, text[at..][0..part.len], part)) {
                return at;
            }
        }
    }
    return null;
}

test "a pattern matches the whole text" {
    var arena = std.heap.ArenaAllocator.init(std.testing.allocator);
    defer arena.deinit();
    const long = "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 GPTBot/1.2";
    for ([_]struct { []const u8, []const u8, bool }{
        .{ "/a/*", "/a/", true },   .{ "*.css", "/x/y.CSS", true }, .{ "/*/b", "/a/b/b", true },
        .{ "*", "", true },         .{ "/a", "/a", true },          .{ "*gptbot*", long, true },
        .{ "/a/*", "/a", false },   .{ "*.css", "/x.css/", false }, .{ "/a", "/a/", false },
        .{ "ab*ba", "aba", false }, .{ "*a*a*", "a", false },       .{ "*gptbox*", long, false },
        .{ "*linux*", long, true }, .{ "a**b", "ab", true },
    }) |case| {
        const pattern = try Pattern.init(arena.allocator(), case[0]);
        try std.testing.expectEqual(case[2], pattern.matches(.ignored, case[1]));
    }
    try std.testing.expect(
        !(try Pattern.init(arena.allocator(), "*gptbot*")).matches(.exact, long),
    );
}
