//! Sends browser hints: 103 Early Hints (RFC 8297), and a page's `Link` and `Speculation-Rules`
//! headers.
//!
//! neuro/learning/prefetch/early_hints.py publishes the links and serves the speculation rules.

const std = @import("std");
const http_headers = @import("../../http/headers.zig");
const sensitive_urls = @import("../../rules/sensitive_urls.zig");
const Entry = @import("../../http/caching/evaluation.zig").Entry;
const Headers = http_headers.Headers;
const Input = @import("../state/input.zig").Input;
const Miss = @import("../miss.zig").Miss;
const Scratch = @import("../../http/scratch.zig").Scratch;
const SiteFlag = @import("../../rules/site_table.zig").Flag;

/// Mirrors `RULES_PATH` in neuro/endpoints/router.py.
const rules_path = "/.neurocache/next/";

/// Let a browser load a page's styles and scripts while the origin generates the page.
pub fn sendEarlyHints(miss: *Miss, scratch: *Scratch) Scratch.Error!void {
    if (!miss.input.snapshot.settings.has_early_hints or
        !miss.cache.is_used or
        !miss.hasClient() or
        miss.input.isForPeer())
    {
        return;
    }
    if (!miss.input.request.message.headers.hasMember("sec-fetch-mode", "navigate")) return;
    const links = try findLinks(&miss.input, scratch);
    if (links.len == 0) return;
    const command = try miss.command(.inform, links);
    command.status = 103;
    miss.execute(command);
    _ = miss.loop().shared.learned.early_hints_sent.fetchAdd(1, .monotonic);
}

/// Return the headers to add to a response that is about to be stored. Those of the origin take
/// precedence.
pub fn pageHeaders(
    input: *const Input,
    scratch: *Scratch,
    status: u16,
    entry: *const Entry,
) Scratch.Error![]const http_headers.Header {
    const settings = input.snapshot.settings;
    const has_speculation_rules = input.snapshot.site.flags & SiteFlag.speculation_rules != 0;
    if (!settings.has_early_hints and !has_speculation_rules) return &.{};
    const is_page = status == 200 and
        http_headers.startsWithAny(entry.headers.first("content-type") orelse "", &.{"text/html"});
    if (!is_page or
        entry.freshness.expiresS() <= input.loop().wall_s or
        input.request.message.has_implicit_vary)
    {
        return &.{};
    }
    const url = input.primaryKey();
    if (try sensitive_urls.find(scratch, url) != null) return &.{};

    const wants_links = settings.has_early_hints and !entry.headers.has("link");
    const links =
        try Headers.parse(scratch, if (wants_links) try findLinks(input, scratch) else "");
    if (!has_speculation_rules or entry.headers.has("speculation-rules")) return links.lines;
    const target = url[std.mem.indexOfScalarPos(u8, url, "https://".len, '/') orelse url.len ..];
    const value = try scratch.print(
        "\"" ++ rules_path ++ "{f}\"",
        .{std.fmt.alt(std.Uri.Component{ .raw = target }, .formatEscaped)},
    );
    return (try links.extend(scratch, &.{.{ .name = "Speculation-Rules", .value = value }})).lines;
}

fn findLinks(input: *const Input, scratch: *Scratch) Scratch.Error![]const u8 {
    const loop = input.loop();
    return loop.shared.learned.preload_links.get(
        loop.slab.hashKey(input.primaryKey()),
        scratch.fixed.allocator(),
    );
}
