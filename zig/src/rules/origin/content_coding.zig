//! Negotiation and headers for the responses that a site compresses.
//!
//! A request's Accept-Encoding is reduced to the one coding that it gets before the cache lookup. A
//! URL then has at most one variant for each coding, whatever browsers send.

const std = @import("std");
const cache_control = @import("../../http/caching/cache_control.zig");
const http_headers = @import("../../http/headers.zig");
const char_scan = @import("../../http/char_scan.zig");
const vary = @import("../../http/caching/vary.zig");
const wildcard = @import("../wildcard.zig");
const Headers = http_headers.Headers;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Site = @import("../site_table.zig").Site;

/// Headers that describe the exact bytes of a body.
pub const byte_headers = http_headers.staticNames(&.{
    "accept-ranges",
    "content-digest",
    "content-length",
    "content-md5",
    "digest",
    "repr-digest",
});

/// Return the one of `codings` with the highest weight in Accept-Encoding, or null for identity
/// (RFC 9110 section 12.5.3). Their order breaks ties.
pub fn choose(
    scratch: *Scratch,
    request: Headers,
    codings: []const []const u8,
) Scratch.Error!?[]const u8 {
    // RFC 9111 section 5.2.1.6.
    if ((try cache_control.ofRequest(scratch, request)).has(.no_transform)) return null;
    const members = try http_headers.collect(scratch, request.members(vary.accept_encoding));
    // If a coding is repeated, its last weight counts.
    std.mem.reverse([]const u8, members);
    const accepted = try vary.WeightedList.parseLeniently(scratch, members, .codings);
    const anything = accepted.weightOf("*") orelse 0;
    var best: ?[]const u8 = null;
    var best_weight: u16 = 0;
    for (codings) |coding| {
        const weight = accepted.weightOf(coding) orelse anything;
        if (weight > best_weight) best, best_weight = .{ coding, weight };
    }
    return if (best_weight >= accepted.weightOf("identity") orelse 0) best else null;
}

/// Return the request with only the chosen coding in Accept-Encoding, or without that header.
pub fn negotiate(
    scratch: *Scratch,
    request: Headers,
    codings: []const []const u8,
) Scratch.Error!Headers {
    if (codings.len == 0) return request;
    const others = try request.without(
        scratch,
        .{http_headers.staticNames(&.{vary.accept_encoding})},
    );
    const coding = try choose(scratch, request, codings) orelse return others;
    return others.extend(scratch, &.{.{ .name = "Accept-Encoding", .value = coding }});
}

/// Whether an origin's response is compressed for the clients that accept it.
pub fn isCompressible(
    scratch: *Scratch,
    site: *const Site,
    status: u16,
    response: Headers,
    body_length: ?u64,
) Scratch.Error!bool {
    if (site.codings.len == 0 or status != 200 or response.has("content-encoding")) return false;
    if (body_length != null and body_length.? < site.origin.compressed_bytes_min) return false;
    const media_type =
        char_scan.trim(std.mem.sliceTo(response.first("content-type") orelse "", ';'));
    if (!wildcard.matchesAny(site.origin.compressed_types, .ignored, media_type)) return false;
    return !(try cache_control.ofResponse(scratch, response, &.{})).has(.no_transform);
}

/// Return the headers of the compressed representation (RFC 9110 sections 8.4 and 8.8.3.3).
pub fn encodedHeaders(
    scratch: *Scratch,
    response: Headers,
    coding: []const u8,
) Scratch.Error!Headers {
    const encoded = try (try response.without(scratch, .{byte_headers})).extend(
        scratch,
        &.{.{ .name = "Content-Encoding", .value = coding }},
    );
    return encoded.replace(scratch, try weakEntityTag(scratch, encoded) orelse return encoded);
}

/// Adapt the 304 for a client's own If-None-Match, if its weak tag shows that its copy was
/// compressed here.
pub fn notModifiedHeaders(
    scratch: *Scratch,
    response: Headers,
    request: Headers,
) Scratch.Error!Headers {
    if (!request.has(vary.accept_encoding)) return response;
    const weak = try weakEntityTag(scratch, response) orelse return response;
    const held = try http_headers.collect(scratch, request.members("if-none-match"));
    if (http_headers.indexOf(held, response.first("etag").?) != null or
        http_headers.indexOf(held, weak.value) == null)
    {
        return response;
    }
    return addVary(scratch, try response.replace(scratch, weak));
}

/// Adapt a 304, which describes the uncompressed representation, to a `stored` one that is
/// compressed.
pub fn updateHeaders(scratch: *Scratch, update: Headers, stored: Headers) Scratch.Error!Headers {
    if (!stored.has("content-encoding") or update.has("content-encoding")) return update;
    var adapted = try update.without(scratch, .{byte_headers});
    if (try weakEntityTag(scratch, adapted)) |weak| {
        if (vary.areEqual(stored.first("etag"), weak.value)) {
            adapted = try adapted.replace(scratch, weak);
        }
    }
    if (adapted.has("vary") and stored.hasMember("vary", vary.accept_encoding)) {
        return addVary(scratch, adapted);
    }
    return adapted;
}

pub fn addVary(scratch: *Scratch, response: Headers) Scratch.Error!Headers {
    return vary.add(scratch, response, &.{"Accept-Encoding"});
}

/// Return the ETag line for other bytes with the same meaning (RFC 9110 section 8.8.1).
pub fn weakEntityTag(scratch: *Scratch, response: Headers) Scratch.Error!?http_headers.Header {
    const tag = response.single("etag") orelse return null;
    return .{
        .name = "ETag",
        .value = if (std.mem.startsWith(u8, tag, "W/"))
            tag
        else
            try scratch.concat(&.{ "W/", tag }),
    };
}

test "the site coding with the highest weight is chosen" {
    for ([_]struct { []const u8, ?[]const u8 }{
        .{ "gzip, br", "br" },
        .{ "gzip, br;q=0.5", "gzip" },
        .{ "", null },
        .{ "identity, gzip;q=0.5", null },
        .{ "*", "br" },
        .{ "*;q=0.5,br;q=0", "gzip" },
        .{ "identity;q=0.5, gzip;q=0.5", "gzip" },
        .{ "deflate", null },
        .{ "gzip;q=0", null },
        .{ "br;q=x, *", "gzip" },
        .{ "br, br;q=0", null },
        .{ "X-Gzip", "gzip" },
    }) |case| {
        var buffer: [1024]u8 = undefined;
        var scratch = Scratch.init(&buffer);
        const chosen = try choose(
            &scratch,
            .{ .lines = &.{.{ .name = vary.accept_encoding, .value = case[0] }} },
            &.{ "br", "gzip" },
        );
        try std.testing.expectEqualDeep(case[1], chosen);
    }
}
