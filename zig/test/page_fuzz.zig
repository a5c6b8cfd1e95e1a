//! The fuzz target for what decides whether a page is shared: its links, its form fields and a
//! visitor's consent cookies. rules_fuzz.zig lists it for fuzz.zig.

const std = @import("std");
const consent = @import("../src/rules/origin/consent.zig");
const page_content = @import("../src/rules/origin/page_content.zig");
const published_urls = @import("../src/shared/publishing/published_urls.zig");
const Pattern = @import("../src/rules/wildcard.zig").Pattern;
const check = @import("rules_fuzz.zig").check;

const ignored = [_]Pattern{.{ .parts = &.{"harmless"} }};
var buffer: [1 << 17]u8 = undefined;

/// Texts that mutations insert.
pub const dictionary = [_][]const u8{
    "<",         ">",            "\"",       "'",                 "=",        " ",
    "<!--",      "-->",          "<a href=", "<base href=",       "<script>", "</script>",
    "<textarea", "<input name=", "harmless", "/",                 "//",       "/../",
    "?",         "#",            "%2f",      "%",                 "&amp;",    "&#x2f;",
    ":",         ",",            "id",       "https://site.test",
};

pub const pages = [_][]const u8{
    "<base href=/a/b/><a href='../c?d=1&amp;e#f'>g</a><a href=//site.test:1/%2f><script src=h>",
    "<!-- 1 s --><form action=/a><input name=harmless value=1><textarea name=b>c</textarea>",
    "{stamp:%27aB3+x9Q==%27%2Cads:true,\"expires\":\"Sat, 9 Jan\"}&2027-01-09T20:00:00Z",
};

/// The input is a page, and also the value of a consent cookie.
pub fn readPage(input: []const u8) !void {
    var links = page_content.Links.init("https://site.test/a/b?c", input);
    while (links.next()) |target| {
        try check(std.mem.startsWith(u8, target, "/"), error.LinkIsNoTarget);
        try check(published_urls.hashTarget(target) != null, error.LinkHasNoHash);
    }
    _ = consent.hashCookie("name", input);

    const commented = std.fmt.bufPrint(&buffer, "<!-- 2 s -->{s}", .{input}) catch return;
    const has_same_fields =
        page_content.hashFields(input, &ignored) == page_content.hashFields(commented, &ignored);
    const is_same_page =
        page_content.hashPage(input, &ignored) == page_content.hashPage(commented, &ignored);
    try check(has_same_fields and is_same_page, error.CommentChangesPage);
}
