//! Matches path patterns against the interpretations of a request's path (path.zig).

const std = @import("std");
const rules_path = @import("path.zig");
const wildcard = @import("wildcard.zig");
const Allocator = std.mem.Allocator;
const Path = rules_path.Path;
const Pattern = wildcard.Pattern;

/// How a rule treats a path that servers interpret differently. Each errs on the rule's safe side.
pub const Mode = enum {
    /// For rules that deny: any interpretation matches, in any case. So does a path with a hidden
    /// `..` segment, which can lead anywhere.
    broad,
    /// For rules that restrict caching or edit headers: a single decoding matches.
    decoded,
    /// For rules that change the URL or the origin: the path matches as sent, or as nginx or a
    /// lenient server reads it.
    normalized,
    /// For exceptions from those: an escape equals the byte that it encodes, and no hidden `..`
    /// leaves the pattern.
    literal,
    /// For rules that allow or extend caching: the path matches as sent, and is unambiguous or
    /// cannot leave the prefix of a `prefix*` pattern.
    strict,
};

/// References are `$1` to `$9`.
pub const Captures = [9][]const u8;

pub const PathPattern = struct {
    written: Pattern,
    /// For comparison with `Path.unescaped`.
    unescaped: Pattern,
    /// As browsers send it: `%7E` as `~`, and other escapes in upper case.
    as_sent: Pattern,
    /// The distinct ones of: as written, decoded, and with repeated separators merged.
    spellings: []const Pattern,
    lowered: []const Pattern,

    pub fn init(memory: Allocator, text: []const u8) error{OutOfMemory}!PathPattern {
        const written = try Pattern.init(memory, text);
        const decoded = try written.map(memory, rules_path.decode);
        var spellings: std.ArrayList(Pattern) = .empty;
        var lowered: std.ArrayList(Pattern) = .empty;
        for ([_]Pattern{
            written,
            decoded,
            try decoded.map(memory, mergeSeparators),
        }, 0..) |spelling, index| {
            // `*%2F*` and `*//*` describe a spelling. Normalized, they would match every path.
            if (index > 0 and
                (hasOnlySlashes(spelling) or
                    isSame(spelling, spellings.items[spellings.items.len - 1])))
            {
                continue;
            }
            try spellings.append(memory, spelling);
            try lowered.append(memory, try spelling.map(memory, lower));
        }
        return .{
            .written = written,
            .unescaped = try written.map(memory, rules_path.unescape),
            .as_sent = try written.map(memory, respellAsClient),
            .spellings = spellings.items,
            .lowered = lowered.items,
        };
    }

    pub const Wire = []const u8;
    pub const fromWire = init;

    pub fn matches(self: *const PathPattern, mode: Mode, path: *const Path) bool {
        switch (mode) {
            .broad => {
                for (path.readings) |reading| {
                    if (wildcard.matchesAny(self.lowered, .ignored, reading)) return true;
                }
                return path.has_parent;
            },
            .decoded => {
                for ([_][]const u8{ path.raw, path.normal, path.file }) |reading| {
                    if (wildcard.matchesAny(self.spellings, .exact, reading)) return true;
                }
                return false;
            },
            .normalized => return self.capture(path) != null,
            .literal => return (!path.has_parent or self.matchesAllReadings(path)) and
                (self.written.matches(.exact, path.raw) or
                    self.unescaped.matches(.exact, path.unescaped)),
            .strict => return !path.has_parent and
                (self.written.matches(.exact, path.raw) or
                    self.as_sent.matches(.exact, path.upper_escapes)) and
                (path.is_unambiguous or self.staysBelowPrefix(path)),
        }
    }

    /// Text after a `*` proves nothing about an ambiguous path: `/admin;/x.css` may be `/admin`.
    fn staysBelowPrefix(self: *const PathPattern, path: *const Path) bool {
        const parts = self.written.parts;
        return parts.len == 2 and parts[1].len == 0 and
            !path.may_have_control and self.matchesAllReadings(path);
    }

    fn matchesAllReadings(self: *const PathPattern, path: *const Path) bool {
        for (path.readings[1..]) |reading| {
            if (!wildcard.matchesAny(self.spellings, .exact, reading)) return false;
        }
        return true;
    }

    /// Match in `.normalized` mode, and return what each `*` matched, as the client spelled it.
    pub fn capture(self: *const PathPattern, path: *const Path) ?Captures {
        var storage: [9]wildcard.Span = undefined;
        const spans = storage[0..@min(storage.len, self.written.parts.len - 1)];
        const is_raw = self.written.capture(.exact, path.raw, spans);
        if (!is_raw and !self.captureDecoded(path, spans)) return null;
        var captures: Captures = @splat("");
        for (spans, captures[0..spans.len]) |span, *text| {
            text.* = if (is_raw)
                path.raw[span.start..span.end]
            else
                path.raw[rawOffset(path.raw, span.start)..rawOffset(path.raw, span.end)];
        }
        return captures;
    }

    /// Match a decoded reading, and store the captures as offsets into `Path.unescaped`.
    fn captureDecoded(self: *const PathPattern, path: *const Path, spans: []wildcard.Span) bool {
        if (self.unescaped.capture(.exact, path.unescaped, spans)) return true;
        if (path.is_unambiguous) return false;
        const reading, const offsets = if (self.unescaped.capture(.exact, path.file, spans))
            .{ path.file, &path.file_offsets }
        else if (self.unescaped.capture(.exact, path.normal, spans) and
            !rules_path.hasUnclearParameter(path.raw))
            .{ path.normal, &path.normal_offsets }
        else
            return false;
        for (spans) |*span| {
            const start, const end = .{ span.start, span.end };
            span.* = if (start == end) .{ .start = 0, .end = 0 } else .{
                .start = if (start == 0) 0 else offsets[start],
                .end = if (end == reading.len) path.unescaped.len else offsets[end - 1] + 1,
            };
        }
        return true;
    }
};

/// Convert an offset into `Path.unescaped` to an offset into `raw`.
fn rawOffset(raw: []const u8, offset: usize) usize {
    var at: usize = 0;
    for (0..offset) |_| {
        at += if (rules_path.escapeAt(raw, at) == null) 1 else 3;
    }
    return at;
}

fn lower(text: []const u8, out: []u8) []u8 {
    return std.ascii.lowerString(out, text);
}

fn respellAsClient(text: []const u8, out: []u8) []u8 {
    return rules_path.respell(text, .decode, out);
}

fn mergeSeparators(text: []const u8, out: []u8) []u8 {
    var length: usize = 0;
    for (text) |byte| {
        out[length] = if (byte == '\\') '/' else byte;
        if (length == 0 or out[length] != '/' or out[length - 1] != '/') length += 1;
    }
    return out[0..length];
}

fn hasOnlySlashes(pattern: Pattern) bool {
    for (pattern.parts) |part| {
        if (!std.mem.allEqual(u8, part, '/')) return false;
    }
    return true;
}

fn isSame(one: Pattern, other: Pattern) bool {
    for (one.parts, other.parts) |left, right| {
        if (!std.mem.eql(u8, left, right)) return false;
    }
    return true;
}

test "each mode errs on the safe side of its rules" {
    var arena = std.heap.ArenaAllocator.init(std.testing.allocator);
    defer arena.deinit();
    const path = try arena.allocator().create(Path);
    const pattern = try PathPattern.init(arena.allocator(), "/%7Eann/*");
    // The modes that match, from the most lenient: broad, decoded, normalized, literal, strict.
    for ([_]struct { []const u8, usize }{
        .{ "/~ann/a%2Fb;c", 5 }, .{ "/%7Eann/a", 5 },   .{ "/~%61nn/a", 4 }, .{ "//~ann/a", 3 },
        .{ "/~ANN/a", 1 },       .{ "/%257Eann/a", 2 }, .{ "/x/..%2fy", 1 }, .{ "/~anna/a", 0 },
    }) |case| {
        path.normalize(case[0]);
        for (std.enums.values(Mode), 0..) |mode, index| {
            try std.testing.expectEqual(index < case[1], pattern.matches(mode, path));
        }
    }
    path.normalize("/~%61nn/%62/c");
    try std.testing.expectEqualStrings("%62/c", pattern.capture(path).?[0]);
}
