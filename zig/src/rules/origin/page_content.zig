//! What the content of a page shows about sharing: the links that it publishes, its form fields,
//! and whether two renderings are the same. fetch/drivers/publishing.zig uses the results.

const std = @import("std");
const dot_segments = @import("../../http/dot_segments.zig");
const html = @import("html.zig");
const uri_reference = @import("../../http/uri_reference.zig");
const wildcard = @import("../wildcard.zig");
const Reference = uri_reference.Reference;
const Wyhash = std.hash.Wyhash;

/// A longer link is ignored, as by crawlers.
pub const url_bytes_max = 2048;
/// The most links that are read of one page. This bounds the work, and keeps the page from
/// displacing the links of all others.
pub const links_max = 8192;

// -- Form fields.

const form_elements = [_][]const u8{ "button", "form", "input", "option", "select", "textarea" };
/// The attributes whose values the origin gets back. Others, such as `id`, may be random.
const sent_attributes = [_][]const u8{
    "action", "content", "formaction", "hx-post", "name", "value",
};

/// Whether an element contributes to a form. Scripts take their token from a `meta` element.
fn isField(token: html.Token) bool {
    for (form_elements) |name| {
        if (token.is(name)) return true;
    }
    return token.is("meta") and namesSecret(token.find("name") orelse "");
}

fn isIgnored(field: html.Token, ignored: []const wildcard.Pattern) bool {
    return wildcard.matchesAny(ignored, .exact, field.find("name") orelse "");
}

fn namesSecret(name: []const u8) bool {
    for ([_][]const u8{ "csrf", "nonce", "token" }) |word| {
        if (std.ascii.findIgnoreCase(name, word) != null) return true;
    }
    return false;
}

/// Return a hash of the names and values of a page's form fields, or null if it has none. Fields
/// whose name is in `ignored` do not count.
pub fn hashFields(page: []const u8, ignored: []const wildcard.Pattern) ?u64 {
    var hash: ?u64 = null;
    var tokens = html.Tokenizer{ .rest = page };
    while (tokens.next()) |token| {
        if (!isField(token) or isIgnored(token, ignored)) continue;
        if (token.text.len > 0) hash = Wyhash.hash(hash orelse 0, token.text);
        for (sent_attributes) |name| {
            hash = Wyhash.hash(hash orelse 0, token.find(name) orelse continue);
        }
    }
    return hash;
}

/// Return a hash of a page without its comments, which often state the time of the rendering, and
/// without the form fields whose name is in `ignored`.
pub fn hashPage(page: []const u8, ignored: []const wildcard.Pattern) u64 {
    var hash = Wyhash.init(0);
    var rest = page;
    var tokens = html.Tokenizer{ .rest = page };
    while (tokens.next()) |token| {
        if (!token.isComment() and !(isField(token) and isIgnored(token, ignored))) continue;
        const start = token.source.ptr - rest.ptr;
        hash.update(rest[0..start]);
        rest = rest[start + token.source.len ..];
    }
    hash.update(rest);
    return hash.final();
}

// -- Links.

/// Whether a value of X-Robots-Tag or of `<meta name="robots">` forbids following a page's links.
pub fn forbidsFollowing(directives: []const u8) bool {
    return html.hasWord(directives, &.{ "nofollow", "none" });
}

/// Iterates over the URLs on a page's own host that a polite crawler would request.
pub const Links = struct {
    tokens: html.Tokenizer,
    page: Reference,
    /// What relative links refer to, or null if that is on another host.
    base: ?Reference,
    /// Whether the page has asked crawlers to follow none of its links, including earlier ones.
    is_forbidden: bool = false,
    count: u32 = 0,
    base_buffer: [url_bytes_max]u8 = undefined,
    buffer: [url_bytes_max]u8 = undefined,

    pub fn init(url: []const u8, page: []const u8) Links {
        return .{ .tokens = .{ .rest = page }, .page = .parse(url), .base = .parse(url) };
    }

    /// Return the request target of the next link. It is valid until the next call.
    pub fn next(self: *Links) ?[]const u8 {
        while (self.tokens.next()) |token| {
            if (token.is("meta") and html.hasWord(token.find("name") orelse "", &.{"robots"})) {
                if (forbidsFollowing(token.find("content") orelse "")) self.is_forbidden = true;
            } else if (self.count == links_max) {
                continue;
            } else if (token.is("base")) {
                self.count += 1;
                const target = self.resolve(token.find("href") orelse continue);
                self.base = if (target) |text| self.keepBase(text) else null;
            } else if (findFollowed(token)) |url| {
                self.count += 1;
                return self.resolve(url) orelse continue;
            }
        }
        return null;
    }

    fn keepBase(self: *Links, target: []const u8) Reference {
        @memcpy(self.base_buffer[0..target.len], target);
        return .parse(self.base_buffer[0..target.len]);
    }

    /// Return the request target for the value of an attribute such as `href`, or null if it names
    /// another host or is too long (RFC 3986 section 5.2).
    pub fn resolve(self: *Links, value: []const u8) ?[]const u8 {
        var decoded: [url_bytes_max]u8 = undefined;
        var link = Reference.parse(html.decodeUrl(value, &decoded) orelse return null);
        var directory: []const u8 = "";
        if (link.scheme != null or link.authority != null) {
            if (!self.isOwn(link)) return null;
            if (link.path.len == 0) link.path = "/";
        } else {
            const base = self.base orelse return null;
            if (link.path.len == 0) {
                link.path = base.path;
                if (link.query.len == 0) link.query = base.query;
            } else if (link.path[0] != '/') {
                const slash = std.mem.lastIndexOfScalar(u8, base.path, '/') orelse return null;
                directory = base.path[0 .. slash + 1];
            }
        }
        const mark = if (link.query.len > 0) "?" else "";
        const parts = .{ directory, link.path, mark, link.query };
        var joined: [url_bytes_max]u8 = undefined;
        const target = std.fmt.bufPrint(&joined, "{s}{s}{s}{s}", parts) catch return null;
        var normalized: [url_bytes_max]u8 = undefined;
        const result = dot_segments.remove(target, &normalized).?;
        @memcpy(self.buffer[0..result.len], result);
        return self.buffer[0..result.len];
    }

    /// Whether an absolute link names the page's host. Its scheme and port may be those of a proxy.
    fn isOwn(self: *const Links, link: Reference) bool {
        if (!html.hasWord(link.scheme orelse "http", &.{ "http", "https" })) return false;
        const split = uri_reference.splitAuthority;
        const host, _ = split("", link.authority orelse return false) orelse return false;
        const own, _ = split("", self.page.authority orelse return false) orelse return false;
        return std.ascii.eqlIgnoreCase(host, own);
    }
};

/// With these, Rails and Turbo mark the links that are actions.
const action_attributes = [_][]const u8{
    "data-confirm", "data-method", "data-remote", "data-turbo-confirm", "data-turbo-method",
};

/// Return the URL that a crawler would request for an element.
fn findFollowed(token: html.Token) ?[]const u8 {
    if (token.is("script")) return token.find("src");
    if (token.is("link")) {
        const relations = &.{ "alternate", "canonical", "next", "prev", "stylesheet" };
        const is_followed = html.hasWord(token.find("rel") orelse "", relations);
        return if (is_followed) token.find("href") else null;
    }
    if (!token.is("a") and !token.is("area")) return null;
    const relation = token.find("rel") orelse "";
    if (html.hasWord(relation, &.{ "nofollow", "sponsored", "ugc" })) return null;
    for (action_attributes) |name| {
        if (token.find(name) != null) return null;
    }
    return token.find("href");
}

const testing = std.testing;

test "page content: only the links that a crawler would follow on the own host are found" {
    var links = Links.init("https://site.test/a/b?c",
        \\<link rel=alternate href="/feed"><link rel=pingback href="/no"><a href=#top>
        \\<a href="../up/./x?p=1&amp;q=2#part"><a href="?page=2"><a href=next>
        \\<a href="HTTP://Site.Test:8080"><a href="//site.test/same"><a href="//other.test/no">
        \\<a href="mailto:no"><a rel="external NoFollow" href=/no><a data-method=post href=/no>
        \\<img src=/no><form action=/no><base href="/base/"><a href=below>
        \\<base href="https://other.test/"><a href=/no>
    );
    for ([_][]const u8{
        "/feed", "/a/b?c", "/up/x?p=1&q=2", "/a/b?page=2", "/a/next", "/", "/same", "/base/below",
    }) |expected| {
        try testing.expectEqualStrings(expected, links.next().?);
    }
    try testing.expectEqual(null, links.next());
    try testing.expect(!links.is_forbidden);

    links = Links.init("https://site.test/", "<meta name=robots content='noindex,nofollow'>");
    try testing.expect(links.next() == null and links.is_forbidden);
}

test "page content: the number of links is limited, but a later nofollow counts" {
    const page = try testing.allocator.alloc([11]u8, links_max + 10);
    defer testing.allocator.free(page);
    @memset(page, "<a href=/a>".*);
    page[links_max + 1 ..][0..3].* = .{ "<meta name=".*, "robots cont".*, "ent=none  >".* };
    var links = Links.init("https://site.test/", std.mem.sliceAsBytes(page));
    for (0..links_max) |_| try testing.expectEqualStrings("/a", links.next().?);
    try testing.expect(links.next() == null and links.is_forbidden);
}

test "page content: a form field changes the hashes unless it is ignored, and a comment never" {
    const ignored = [_]wildcard.Pattern{.{ .parts = &.{"harmless"} }};
    try testing.expectEqual(null, hashFields("<p>text<input name=harmless value=1>", &ignored));
    inline for (.{
        "<input name=draft value={d}>",
        "<input name=trap{d}>",
        "<form action=/drafts/{d}>",
        "<textarea>{d}</textarea>",
        "<button formaction=/drafts/{d}>",
        "<select name=trap{d}>",
        "<svg><title/></svg><input name=draft value={d}>",
        "<meta name=csrf-token content={d}>",
    }) |format| {
        const one, const other = .{
            std.fmt.comptimePrint(format, .{1}),
            std.fmt.comptimePrint(format, .{2}),
        };
        try testing.expect(hashFields(one, &ignored).? != hashFields(other, &ignored).?);
        try testing.expect(hashPage(one, &ignored) != hashPage(other, &ignored));
    }
    try testing.expectEqual(
        hashPage("a<!-- 0.1 s -->b<input name=harmless value=1>", &ignored),
        hashPage("a<!-- 0.25 s -->b<input name=harmless value=22>", &ignored),
    );
}
