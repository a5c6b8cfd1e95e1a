//! Finds the comments and start tags of an HTML page (HTML Standard section 13.2.5).
//!
//! The engine reads a page before it shares it, so it cannot wait for the sandboxed parser in
//! neuro/edge/parsing. This tokenizer builds no tree, allocates nothing, and takes linear time. It
//! expects an encoding that is a superset of ASCII.

const std = @import("std");

const whitespace = " \t\n\r\x0c";
/// The elements whose content is text, even if it looks like markup.
const text_elements = [_][]const u8{ "script", "style", "textarea", "title" };

pub const Token = struct {
    /// All of its bytes in the page.
    source: []const u8,
    /// The name of a start tag, or empty for a comment.
    name: []const u8 = "",
    attributes: []const u8 = "",
    /// The content of one of the `text_elements`.
    text: []const u8 = "",

    pub fn isComment(self: Token) bool {
        return self.name.len == 0;
    }

    pub fn is(self: Token, name: []const u8) bool {
        return std.ascii.eqlIgnoreCase(self.name, name);
    }

    /// Return the value of an attribute, in which character references are not decoded.
    pub fn find(self: Token, name: []const u8) ?[]const u8 {
        var attributes = Attributes{ .rest = self.attributes };
        while (attributes.next()) |attribute| {
            if (std.ascii.eqlIgnoreCase(attribute.name, name)) return attribute.value;
        }
        return null;
    }
};

pub const Tokenizer = struct {
    rest: []const u8,

    pub fn next(self: *Tokenizer) ?Token {
        while (std.mem.indexOfScalar(u8, self.rest, '<')) |at| {
            const start = self.rest[at..];
            if (std.mem.startsWith(u8, start, "<!--")) return self.readComment(start);
            if (start.len > 1 and std.ascii.isAlphabetic(start[1])) return self.readTag(start);
            self.rest = start[1..];
        }
        return null;
    }

    fn readComment(self: *Tokenizer, start: []const u8) Token {
        // The search begins before the dashes, because `<!-->` is a whole comment.
        const close = std.mem.indexOfPos(u8, start, "<!".len, "-->");
        const end = if (close) |at| at + "-->".len else start.len;
        self.rest = start[end..];
        return .{ .source = start[0..end] };
    }

    fn readTag(self: *Tokenizer, start: []const u8) Token {
        const name_end = findAny(start, whitespace ++ "/>");
        var attributes = Attributes{ .rest = start[name_end..] };
        while (attributes.next()) |_| {}
        const end = start.len - attributes.rest.len;
        var token = Token{
            .source = start[0..end],
            .name = start[1..name_end],
            .attributes = start[name_end..end],
        };
        self.rest = start[@min(end + ">".len, start.len)..];
        // In SVG, `<title/>` and `<style/>` have no end tag.
        if (std.mem.endsWith(u8, token.source, "/") and !token.is("script")) return token;
        for (text_elements) |name| {
            if (!token.is(name)) continue;
            token.text = self.rest[0..findEndTag(self.rest, name)];
            self.rest = self.rest[token.text.len..];
        }
        return token;
    }
};

const Attributes = struct {
    rest: []const u8,

    /// Return the next attribute, or null at the tag's `>`, with which `rest` then starts.
    fn next(self: *Attributes) ?struct { name: []const u8, value: []const u8 } {
        self.rest = std.mem.trimStart(u8, self.rest, whitespace ++ "/");
        if (self.rest.len == 0 or self.rest[0] == '>') return null;
        const name = self.take(1 + findAny(self.rest[1..], whitespace ++ "/>="));
        self.rest = std.mem.trimStart(u8, self.rest, whitespace);
        const assigned = std.mem.cutPrefix(u8, self.rest, "=") orelse {
            return .{ .name = name, .value = "" };
        };
        self.rest = std.mem.trimStart(u8, assigned, whitespace);
        if (self.rest.len == 0 or (self.rest[0] != '"' and self.rest[0] != '\'')) {
            return .{ .name = name, .value = self.take(findAny(self.rest, whitespace ++ ">")) };
        }
        const quote = self.take(1)[0];
        const value = self.take(std.mem.indexOfScalar(u8, self.rest, quote) orelse self.rest.len);
        _ = self.take(@min(1, self.rest.len));
        return .{ .name = name, .value = value };
    }

    fn take(self: *Attributes, length: usize) []const u8 {
        defer self.rest = self.rest[length..];
        return self.rest[0..length];
    }
};

/// Return the position of the first of `bytes` in `text`, or the length of `text`.
fn findAny(text: []const u8, comptime bytes: []const u8) usize {
    for (text, 0..) |byte, at| {
        inline for (bytes) |wanted| {
            if (byte == wanted) return at;
        }
    }
    return text.len;
}

fn findEndTag(text: []const u8, name: []const u8) usize {
    var from: usize = 0;
    while (std.mem.indexOfScalarPos(u8, text, from, '<')) |at| {
        from = at + 1;
        const after_slash = std.mem.cutPrefix(u8, text[from..], "/") orelse continue;
        if (std.ascii.startsWithIgnoreCase(after_slash, name)) return at;
    }
    return text.len;
}

/// Whether a list such as the value of `rel` has one of these words.
pub fn hasWord(list: []const u8, words: []const []const u8) bool {
    var found = std.mem.tokenizeAny(u8, list, whitespace ++ ",");
    while (found.next()) |word| {
        for (words) |wanted| {
            if (std.ascii.eqlIgnoreCase(word, wanted)) return true;
        }
    }
    return false;
}

/// Decode the character references that templates write into URLs: `&amp;`, and numeric ones for
/// ASCII. The result is in `out`, or null if it does not fit.
pub fn decodeUrl(value: []const u8, out: []u8) ?[]const u8 {
    var rest = std.mem.trim(u8, value, whitespace);
    if (rest.len > out.len) return null;
    var length: usize = 0;
    while (rest.len > 0) : (length += 1) {
        out[length], const consumed = readReference(rest) orelse .{ rest[0], 1 };
        rest = rest[consumed..];
    }
    return out[0..length];
}

fn readReference(text: []const u8) ?struct { u8, usize } {
    if (text[0] != '&') return null;
    if (std.mem.startsWith(u8, text, "&amp;")) return .{ '&', "&amp;".len };
    const end = std.mem.indexOfScalar(u8, text[0..@min(text.len, "&#x007f;".len)], ';');
    const number = std.mem.cutPrefix(u8, text[0 .. end orelse return null], "&#") orelse {
        return null;
    };
    const is_hex = std.ascii.startsWithIgnoreCase(number, "x");
    const digits = if (is_hex) number[1..] else number;
    const byte = std.fmt.parseUnsigned(u7, digits, if (is_hex) 16 else 10) catch return null;
    return .{ byte, end.? + 1 };
}

const testing = std.testing;

test "html: markup in comments, scripts and attributes is no tag" {
    var tokens = Tokenizer{ .rest =
        \\1 < 2<!--<a href=no>--><!--><SCRIPT>"<a href=no>"</script>
        \\<a title='<b>' hidden HREF = "/yes" href=second/><input value=a/b>
    };
    try testing.expectEqualStrings("<!--<a href=no>-->", tokens.next().?.source);
    try testing.expect(tokens.next().?.isComment());
    try testing.expectEqualStrings("\"<a href=no>\"", tokens.next().?.text);
    const link = tokens.next().?;
    try testing.expectEqualStrings("/yes", link.find("href").?);
    try testing.expectEqualStrings("", link.find("hidden").?);
    try testing.expectEqualStrings("a/b", tokens.next().?.find("value").?);
    try testing.expectEqual(null, tokens.next());
}

test "html: character references in a URL are decoded" {
    var out: [64]u8 = undefined;
    const decoded = decodeUrl(" /?a&amp;b&#038;c&#x3D;&copy;&#999;& ", &out).?;
    try testing.expectEqualStrings("/?a&b&c=&copy;&#999;&", decoded);
    try testing.expectEqual(null, decodeUrl("/long", out[0..4]));
}

test "html: any input ends, and its tokens are in order" {
    const pieces = [_][]const u8{
        "<",  ">", "<a", " href", "=",     "\"",       "'", "/", "<!--", "-->", " ", "<script",
        "&#", ";", "x",  "&amp;", "</scr", "</script", "7",
    };
    var generator = std.Random.DefaultPrng.init(1);
    for (0..50_000) |_| {
        var storage: [160]u8 = undefined;
        var page = std.ArrayList(u8).initBuffer(&storage);
        for (0..generator.random().uintAtMost(usize, 20)) |_| {
            page.appendSliceAssumeCapacity(pieces[generator.random().uintLessThan(u8, pieces.len)]);
        }
        var tokens = Tokenizer{ .rest = page.items };
        var end = @intFromPtr(page.items.ptr);
        while (tokens.next()) |token| {
            try testing.expect(token.source.len > 0 and @intFromPtr(token.source.ptr) >= end);
            end = @intFromPtr(token.source.ptr) + token.source.len;
            var out: [storage.len]u8 = undefined;
            _ = decodeUrl(token.find("href") orelse "", &out).?;
        }
    }
}
