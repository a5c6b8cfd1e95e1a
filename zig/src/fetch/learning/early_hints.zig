//! Sends 103 Early Hints (RFC 8297), and adds the same `Link` headers to stored pages.
//!
//! The engine passes the start of fetched pages to neuro/learning/actions/early_hints.py, which
//! parses them and publishes their links. A published entry is the hash of the parsed bytes,
//! followed by the header lines. The hash shows whether the links belong to a later response.

const std = @import("std");
const memory_account = @import("../../memory_account.zig");
const http_headers = @import("../../http/headers.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const control_plane = @import("../messages/control_plane.zig");
const own_link_suffix = @import("../../rules/response_headers.zig").own_link_suffix;
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Exchange = @import("../../proxy/exchange.zig").Exchange;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Hash = @import("../../arena/object_layout.zig").Hash;
const Headers = http_headers.Headers;
const Input = @import("../state/input.zig").Input;
const Limit = @import("../../rules/rate_limit.zig").Limit;
const Lines = @import("../../http/response_parser.zig").Lines;
const Object = @import("../../arena/object_layout.zig").Object;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// Mirrors `SAMPLE_BYTES_MAX` in neuro/learning/actions/early_hints.py.
const sample_bytes_max = 65536;
/// One URL must not use all of `message_budgets.pages`.
const url_interval_ns = 2 * std.time.ns_per_s;
const url_burst = 8;

/// Return the header lines of a 103, which lets a browser load a page's styles and scripts while
/// the origin generates the page. Returns null if the client gets none.
///
/// Browsers use a 103 only over HTTP/2 and HTTP/3, and some proxies, such as nginx before 1.29,
/// take it for the final response (RFC 8297 section 3).
pub fn findHints(
    input: *const Input,
    client: *const Exchange,
    cache: *const CacheUse,
    scratch: *Scratch,
) Scratch.Error!?[]const u8 {
    if (!appliesTo(input, cache) or input.isForPeer() or !client.isKnownDirect()) return null;
    if (!input.request.message.headers.hasMember("sec-fetch-mode", "navigate")) return null;
    const entry = try findEntry(input, scratch) orelse return null;
    return entry[@sizeOf(Hash)..];
}

/// Report a stored page without links that the origin has confirmed for this client. Otherwise a
/// page that never changes would not be sampled again, for example after a restart.
pub fn recordRevalidation(input: *const Input, object: *Object) void {
    if (!isPage(object.status(), object.headers())) return;
    if (hasLinks(input) or !admitSample(input)) return;
    const handle = input.loop().slab.handleOf(object);
    control_plane.notify(input, "page-revalidated", &std.mem.toBytes(handle));
}

/// Whether links have been published for the requested URL.
pub fn hasLinks(input: *const Input) bool {
    return input.snapshot.settings.has_early_hints and
        input.loop().shared.learned.preload_links.contains(hashUrl(input));
}

/// Return the `Link` headers for a response that is about to be stored. There are none if the
/// origin has sent its own, or if they were parsed from another version of the page.
pub fn linksFor(input: *const Input, fetch: *const Fetch, scratch: *Scratch) Scratch.Error!Headers {
    if (!input.snapshot.settings.has_early_hints) return .{};
    if (Lines.find(fetch.reading.head.lines, "link") != null) return .{};
    const entry = try findEntry(input, scratch) orelse return .{};
    if (!std.mem.startsWith(u8, entry, &hashStart(input, fetch.reading.body.items))) return .{};
    const links = try Headers.parse(scratch, entry[@sizeOf(Hash)..]);
    const marked = try scratch.alloc(http_headers.Header, links.lines.len);
    for (links.lines, marked) |link, *line| {
        const value = try scratch.concat(&.{ link.value, own_link_suffix });
        line.* = .{ .name = link.name, .value = value };
    }
    return .{ .lines = marked };
}

/// The start of a page as the origin sends it, collected for Python.
pub const Sample = struct {
    /// The topic of the message, or null if nothing is being collected.
    topic: ?[]const u8 = null,
    /// The header lines, an empty line, and the body so far.
    bytes: std.ArrayList(u8) = .empty,
    body_offset: usize = 0,

    pub fn deinit(self: *Sample) void {
        memory_account.freeList(&self.bytes);
        self.* = .{};
    }

    /// A page that must be revalidated for each client counts as passed.
    pub const Kind = enum { stored, passed };

    /// Start collecting if the response is a page. Call only if `mayLearn`. With `is_complete`,
    /// the fetch has the whole body, and `append` will not be called.
    pub fn begin(
        self: *Sample,
        input: *const Input,
        fetch: *const Fetch,
        kind: Kind,
        is_complete: bool,
    ) void {
        const reading = &fetch.reading;
        if (reading.head.status == 206 or reading.head.status > 410) return; // The page remains.
        const is_page = isPage(reading.head.status, reading.head.lines);
        const is_sampled = is_page and admitSample(input);
        // The links of a replaced page must not outlive it, even if Python has no time for this.
        if (!is_page or (kind == .stored and !is_sampled)) {
            input.loop().shared.learned.preload_links.set(hashUrl(input), "");
        }
        if (!is_sampled) return;
        self.bytes.print(fetch.allocator(), "{s}\r\n", .{reading.head.lines}) catch return;
        self.body_offset = self.bytes.items.len;
        self.topic = if (kind == .stored) "page-stored" else "page-passed";
        if (!is_complete) return;
        self.append(input, fetch, reading.body.items);
        self.end(input);
    }

    pub fn append(self: *Sample, input: *const Input, fetch: *const Fetch, body: []const u8) void {
        if (self.topic == null) return;
        const room = self.body_offset + sample_bytes_max - self.bytes.items.len;
        self.bytes.appendSlice(fetch.allocator(), body[0..@min(room, body.len)]) catch
            return self.deinit();
        if (body.len >= room) self.end(input);
    }

    /// Send what has been collected, preceded by the hash of its body.
    pub fn end(self: *Sample, input: *const Input) void {
        const topic = self.topic orelse return;
        const hash = hashStart(input, self.bytes.items[self.body_offset..]);
        if (control_plane.isResponsive(input)) {
            _ = control_plane.send(input, topic, 0, &.{ &hash, self.bytes.items });
        }
        self.deinit();
    }
};

fn appliesTo(input: *const Input, cache: *const CacheUse) bool {
    return input.snapshot.settings.has_early_hints and
        cache.is_used and
        !input.request.message.has_implicit_vary;
}

/// Whether links may be learned from the response to this request, which must be anonymous.
pub fn mayLearn(input: *const Input, cache: *const CacheUse) bool {
    const request = &input.request;
    return appliesTo(input, cache) and !request.message.isPersonal() and request.unkeyed.len == 0;
}

fn isPage(status: u16, lines: []const u8) bool {
    const media_type = Lines.find(lines, "content-type") orelse return false;
    return status == 200 and std.ascii.startsWithIgnoreCase(media_type.value, "text/html");
}

fn admitSample(input: *const Input) bool {
    return control_plane.admit(input, &(message_budgets.pages ++ [_]Limit{.{
        .id = hashUrl(input).lo,
        .interval_ns = url_interval_ns,
        .burst = url_burst,
        .is_per_client = false,
    }}));
}

fn findEntry(input: *const Input, scratch: *Scratch) Scratch.Error!?[]const u8 {
    const links = &input.loop().shared.learned.preload_links;
    const entry = try links.get(hashUrl(input), scratch.fixed.allocator());
    return if (entry.len > @sizeOf(Hash)) entry else null;
}

fn hashUrl(input: *const Input) Hash {
    return input.loop().slab.hashKey(input.primaryKey());
}

fn hashStart(input: *const Input, body: []const u8) [@sizeOf(Hash)]u8 {
    return std.mem.toBytes(input.loop().slab.hashKey(body[0..@min(body.len, sample_bytes_max)]));
}
