//! Selects the cached variant of a URL for a request (Vary, RFC 9111 section 4.1).
//!
//! A variant's key combines the Vary marker stored at the primary key with the request's normalized
//! selecting headers (http/caching/vary.zig). The key format mirrors neuro/cache/key.py.
//!
//! Very long values fall back to Python. So do headers that are rewritten before they reach the origin:
//! their marker has no recipe (`MarkerPlan.body`).

const std = @import("std");
const content_coding = @import("../rules/origin/content_coding.zig");
const implicit_vary = @import("../rules/implicit_vary.zig");
const scan = @import("../http/char_scan.zig");
const http = @import("../http/headers.zig");
const vary = @import("../http/caching/vary.zig");
const Scratch = @import("../http/scratch.zig").Scratch;
const object_of = @import("../arena/object_layout.zig");
const Site = @import("../rules/site_table.zig").Site;
const Request = @import("../http/request_semantics.zig").Request;
const Slab = @import("../slab/slab.zig").Slab;
const Object = object_of.Object;
const Text = @import("head_writer.zig").Text;
const Unsupported = @import("head_writer.zig").Unsupported;

/// Prefix of a marker's body. The nonce, a space and the comma-separated header names follow.
const marker_prefix = "1 ";
const marker_bytes_max = 1024;
const key_prefix = "vary:";
pub const value_bytes_max = 1024;
/// Limit on the header names and values in a key. The marker's metadata stores them too.
pub const suffix_bytes_max = 2048;
/// Working memory for normalizing one header: enough for a value of `value_bytes_max` with about 30 members.
const scratch_bytes = 4096;
const encoding_name = vary.accept_encoding;

/// Return the LIVE variant that the request selects, or null to leave the lookup to Python.
pub fn find(slab: *Slab, request: *const Request, site: *const Site, marker: *Object, primary: []const u8, out: []u8) ?*Object {
    if (hidesHeaders(request)) return null;
    const length = marker.bodyLength();
    if (length == 0 or length > marker_bytes_max or marker.isUnverified()) return null;
    const recipe = slab.chunkAt(marker, 0);
    if (recipe.len < length) return null;
    const text = recipe[0..@intCast(length)];
    if (!site.key.isSelectedBy(text[1 + (std.mem.lastIndexOfScalar(u8, text, ' ') orelse return null) ..])) return null;
    var scratch: [value_bytes_max]u8 = undefined;
    const selects = std.mem.indexOf(u8, text, encoding_name) != null;
    const own = if (selects) normalValue(request, site.codings, encoding_name, &scratch) catch return null else null;
    var storage: vary.EncodingBuffer = undefined;
    for (vary.acceptableEncodings(own, &storage)) |encoding| {
        const key = writeKey(request, encoding, text, primary, out) catch return null;
        if (slab.find(slab.hashKey(key), key)) |object| return object;
    }
    return null;
}

/// Whether Connection names hop-by-hop headers that the origin would not see (RFC 9110 section
/// 7.6.1).
fn hidesHeaders(request: *const Request) bool {
    if (!request.has(.connection)) return false;
    var lines = request.values(.connection);
    while (lines.next()) |line| {
        var list = scan.TokenList{ .rest = line };
        while (list.next()) |option| {
            for ([_][]const u8{ "keep-alive", "close", "te" }) |ordinary| {
                if (scan.equalsIgnoringCase(option, ordinary)) break;
            } else return true;
        }
    }
    return false;
}

fn writeKey(request: *const Request, encoding: ?[]const u8, recipe: []const u8, primary: []const u8, out: []u8) Unsupported![]const u8 {
    if (!std.mem.startsWith(u8, recipe, marker_prefix)) return error.Unsupported;
    const rest = recipe[marker_prefix.len..];
    const blank = std.mem.indexOfScalar(u8, rest, ' ') orelse return error.Unsupported;
    var key = Text{ .out = out };
    try key.putAll(&.{ key_prefix, rest[0..blank], ":" });
    try putSuffix(&key, request, rest[blank + 1 ..], encoding);
    try key.putSized(primary);
    return key.written();
}

/// Write each comma-separated header name with its normalized value. `encoding` is the value for
/// Accept-Encoding.
pub fn putSuffix(key: *Text, request: *const Request, joined: []const u8, encoding: ?[]const u8) Unsupported!void {
    var names = std.mem.splitScalar(u8, joined, ',');
    var scratch: [value_bytes_max]u8 = undefined;
    while (names.next()) |name| {
        try key.putSized(name);
        const selecting = if (std.mem.eql(u8, name, encoding_name)) encoding else try normalValue(request, &.{}, name, &scratch);
        if (selecting) |value| try key.putSized(value) else try key.put("-");
    }
}

/// Write the key under which a response in `coding` is stored, and return its suffix. Mirrored in
/// neuro/cache/variants.py.
pub fn putStorageKey(key: *Text, request: *const Request, site: *const Site, names: []const u8, coding: []const u8, nonce: u64, primary: []const u8) Unsupported![]const u8 {
    var scratch: [value_bytes_max]u8 = undefined;
    const encoding = vary.storageEncoding(try normalValue(request, site.codings, encoding_name, &scratch), coding);
    try key.put(key_prefix);
    try key.putNumber(nonce);
    try key.put(":");
    const start = key.at;
    try putSuffix(key, request, names, encoding);
    const suffix = key.written()[start..];
    try key.putSized(primary);
    return suffix;
}

/// Write the body of a Vary marker.
pub fn putRecipe(out: *Text, nonce: u64, names: []const u8) Unsupported!void {
    try out.put(marker_prefix);
    try out.putNumber(nonce);
    try out.putAll(&.{ " ", names });
}

/// Iterator over the header names and values in a key suffix.
pub const Selecting = struct {
    rest: []const u8,

    pub fn next(self: *Selecting) ?struct { name: []const u8, value: ?[]const u8 } {
        const name = self.takeSized() orelse return null;
        if (!std.mem.startsWith(u8, self.rest, "-")) return .{ .name = name, .value = self.takeSized() orelse return null };
        self.rest = self.rest[1..];
        return .{ .name = name, .value = null };
    }

    fn takeSized(self: *Selecting) ?[]const u8 {
        const colon = std.mem.indexOfScalar(u8, self.rest, ':') orelse return null;
        const length = scan.parseDecimal(self.rest[0..colon]) orelse return null;
        if (length > self.rest.len - colon - 1) return null;
        defer self.rest = self.rest[colon + 1 + length ..];
        return self.rest[colon + 1 ..][0..length];
    }
};

/// Return the nonce in a variant key, or null for any other key.
pub fn nonceOf(key: []const u8) ?u64 {
    if (!std.mem.startsWith(u8, key, key_prefix)) return null;
    return std.fmt.parseInt(u64, std.mem.sliceTo(key[key_prefix.len..], ':'), 10) catch null;
}

/// Return the Accept-Encoding value in a variant key, if any.
pub fn codingsOf(key: []const u8) ?[]const u8 {
    _ = nonceOf(key) orelse return null;
    var pairs = Selecting{ .rest = key[(std.mem.indexOfScalarPos(u8, key, key_prefix.len, ':') orelse return null) + 1 ..] };
    while (pairs.next()) |pair| if (std.mem.eql(u8, pair.name, encoding_name)) return pair.value;
    return null;
}

/// Return the normalized value of a selecting header as the origin receives it, or null if it is absent.
/// `codings` are those in which the site compresses.
pub fn normalValue(request: *const Request, codings: []const []const u8, name: []const u8, out: []u8) Unsupported!?[]const u8 {
    var buffer: [scratch_bytes]u8 = undefined;
    var scratch = Scratch.init(&buffer);
    const headers = linesNamed(&scratch, request, name) catch return error.Unsupported;
    if (codings.len > 0 and std.mem.eql(u8, name, encoding_name)) {
        // Python handles no-transform (RFC 9111 section 5.2.1.6).
        var directives = request.values(.cache_control);
        while (directives.next()) |line| if (std.ascii.findIgnoreCase(line, "no-transform") != null) return error.Unsupported;
        // The site's chosen coding replaces the client's value.
        return content_coding.choose(&scratch, headers, codings) catch error.Unsupported;
    }
    const value = (vary.normalize(&scratch, name, headers) catch return error.Unsupported) orelse return null;
    const readers = if (std.mem.eql(u8, name, "accept")) implicit_vary.feedReaderAccept(value) else null;
    var text = Text{ .out = out };
    try text.put(readers orelse value);
    return text.written();
}

fn linesNamed(scratch: *Scratch, request: *const Request, name: []const u8) Scratch.Error!http.Headers {
    var lines: std.ArrayList(http.Header) = .empty;
    for (request.head.headers) |header| {
        if (!scan.equalsIgnoringCase(header.name(request.head.bytes), name)) continue;
        try scratch.append(&lines, .{ .name = name, .value = header.value(request.head.bytes) });
    }
    return .{ .lines = lines.items };
}
