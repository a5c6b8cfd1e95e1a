//! Decides which cached responses may be a dictionary or be sent as a delta, whoever requests them.
//! access.zig has the checks that depend on the client.

const std = @import("std");
const cache_control = @import("../http/caching/cache_control.zig");
const header_syntax = @import("header_syntax.zig");
const http_headers = @import("../http/headers.zig");
const implicit_vary = @import("../rules/implicit_vary.zig");
const metadata = @import("../http/caching/metadata.zig");
const object_layout = @import("../arena/object_layout.zig");
const purge = @import("../slab/purge/purge.zig");
const sensitive_urls = @import("../rules/sensitive_urls.zig");
const Class = @import("../shared/dictionary_store.zig").Class;
const Coding = @import("../compression/encoder.zig").Coding;
const Headers = http_headers.Headers;
const Lines = @import("../http/response_parser.zig").Lines;
const Object = object_layout.Object;
const Path = @import("../rules/path.zig").Path;
const Scratch = @import("../http/scratch.zig").Scratch;

/// Below this stored size, the additional headers cost about what a delta saves.
const stored_bytes_min = 256;
pub const stored_bytes_max = @import("../compression/dcz.zig").body_bytes_max;
const head_bytes_max = 16 << 10;
pub const line_bytes_max = 216;

const asset_types = [_][]const u8{
    "text/css", "text/javascript", "application/javascript", "application/x-javascript",
};
/// A variant that any other request header selects may belong to one user.
const public_selectors = http_headers.staticNames(&.{
    "accept",         "accept-encoding", "accept-language", "origin",           "user-agent",
    "sec-fetch-dest", "sec-fetch-mode",  "sec-fetch-site",  "sec-ch-ua-mobile", "x-forwarded-proto",
    "x-device-class", "purpose",         "sec-purpose",
});

/// Identifies the body of an object, also after it has been relocated or revalidated.
pub const Identity = extern struct {
    key_hash: u64 = 0,
    generation: u32 = 0,
    /// Generations repeat after 2^32 fills. This is 0 during a fill.
    body_crc32c: u32 = 0,
    /// Distinguishes a fill, whose length is unknown here, from a body whose checksum is 0.
    body_bytes: u64 = object_layout.length_unknown,

    pub fn of(object: *const Object) Identity {
        const is_complete = object.state() == .live;
        return .{
            .key_hash = object.hash,
            .generation = object.generation.load(.monotonic),
            .body_crc32c = if (is_complete) object.body_crc32c else 0,
            .body_bytes = if (is_complete) object.filled() else object_layout.length_unknown,
        };
    }
};

/// What the head of an object implies for dictionary compression.
pub const Candidate = struct {
    identity: Identity = .{},
    /// Null if the object must not be used.
    class: ?Class = null,
    coding: ?Coding = null,
    /// The age up to which a browser may reuse the response.
    browser_lifetime_s: u32 = 0,
    /// When to check again that the store has the body.
    retain_at_ms: u64 = 0,
    line_length: u8 = 0,
    line_buffer: [line_bytes_max]u8 = undefined,

    /// Return the Use-As-Dictionary header line.
    pub fn line(self: *const Candidate) []const u8 {
        return self.line_buffer[0..self.line_length];
    }
};

/// A thread's working memory, with a direct-mapped cache that keeps most hits from parsing headers.
pub const Workspace = struct {
    candidates: [4096]Candidate,
    path: Path,
    buffer: [64 << 10]u8,

    /// Return the description of an eligible object, which is valid until the next call.
    pub fn find(self: *Workspace, object: *const Object) ?*Candidate {
        const identity = Identity.of(object);
        const slot = &self.candidates[identity.generation % self.candidates.len];
        if (!std.meta.eql(slot.identity, identity)) {
            var scratch = Scratch.init(&self.buffer);
            slot.* = (describe(&scratch, object) catch null) orelse .{};
            slot.identity = identity;
        }
        // An origin that sees every request may be checking the client's access.
        return if (slot.class != null and object.expires() > object.born()) slot else null;
    }
};

/// Split the URL of an object into its scheme with the authority, and its path with the query.
pub fn splitUrl(key: []const u8) [2][]const u8 {
    const url = std.mem.trimEnd(u8, purge.primaryOf(key), implicit_vary.key_suffix);
    const authority_start = std.mem.sliceTo(url, ':').len + "://".len;
    const at = std.mem.indexOfScalarPos(u8, url, authority_start, '/') orelse url.len;
    return .{ url[0..at], url[at..] };
}

noinline fn describe(scratch: *Scratch, object: *const Object) !?Candidate {
    const class = classify(object) orelse return null;
    const headers = try Headers.parse(scratch, object.headers());
    if (headers.has("set-cookie") or hasOwnDictionaries(headers)) return null;
    const directives = try cache_control.ofResponse(scratch, headers, &.{});
    if (directives.has(.private) or directives.has(.no_store) or directives.has(.no_transform)) {
        return null;
    }
    const meta = try metadata.decode(scratch, object.meta()) orelse return null;
    if (meta.must_validate or meta.vary_names.len != meta.vary_values.len) return null;
    for (meta.vary_names, meta.vary_values) |name, value| {
        if (value != null and !public_selectors.has(name)) return null;
    }
    // The URL of a page may be its password. In that of an asset, random text is a version.
    const url = purge.primaryOf(object.key());
    if (class == .page and try sensitive_urls.find(scratch, url) != null) return null;

    var result = Candidate{ .class = class };
    if (try headers.combined(scratch, "content-encoding")) |name| {
        result.coding = std.meta.stringToEnum(Coding, name) orelse return null;
    }
    if (!directives.has(.no_cache) and !headers.hasMember("pragma", "no-cache")) {
        result.browser_lifetime_s = directives.seconds(.max_age) orelse
            computeLifetimeS(headers, object.born(), !directives.has(.must_revalidate));
    }
    var out = std.Io.Writer.fixed(&result.line_buffer);
    if (class == .page) {
        try out.writeAll(header_syntax.page_line);
    } else {
        try header_syntax.writeAssetLine(&out, splitUrl(url)[1]);
    }
    result.line_length = @intCast(out.end);
    return result;
}

fn classify(object: *const Object) ?Class {
    if (object.status() != 200 or object.headers().len > head_bytes_max) return null;
    if (object.flags() & object_layout.flag_no_direct_hit != 0) return null;
    const length = object.bodyLength();
    if (length < stored_bytes_min) return null;
    if (length > stored_bytes_max and length != object_layout.length_unknown) return null;
    const media_type = (Lines.find(object.headers(), "content-type") orelse return null).value;
    if (http_headers.startsWithAny(media_type, &.{"text/html"})) return .page;
    return if (http_headers.startsWithAny(media_type, &asset_types)) .asset else null;
}

fn hasOwnDictionaries(headers: Headers) bool {
    var links = headers.values("link");
    while (links.next()) |link| {
        if (std.mem.indexOf(u8, link, "compression-dictionary") != null) return true;
    }
    return headers.has("use-as-dictionary") or headers.hasMember("vary", "available-dictionary");
}

/// Return a browser's freshness lifetime without max-age (RFC 9111 sections 4.2.1 and 4.2.2).
fn computeLifetimeS(headers: Headers, born_s: i64, allows_heuristic: bool) u32 {
    const date_s = headers.singleDate("date", born_s) orelse born_s;
    if (headers.has("expires") or !allows_heuristic) {
        return std.math.lossyCast(u32, (headers.singleDate("expires", born_s) orelse 0) - date_s);
    }
    const modified_s = headers.singleDate("last-modified", born_s) orelse return 0;
    return std.math.lossyCast(u32, date_s - modified_s) / 10;
}

test "dictionary candidates: a fill has another identity than the empty body that it ends with" {
    var object = std.mem.zeroes(Object);
    object.state_word = .init(@backingInt(object_layout.State.filling));
    const during_fill = Identity.of(&object);
    object.state_word = .init(@backingInt(object_layout.State.live));
    try std.testing.expect(!std.meta.eql(during_fill, Identity.of(&object)));
}
