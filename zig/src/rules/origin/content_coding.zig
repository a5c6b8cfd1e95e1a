//! Keeps content codings, ranges and validators consistent, whichever request comes first.
//!
//! 1. The origin is offered the client's codings. The cache never stores a decoded body, and
//!    compresses only what the origin has left uncompressed (`choose`, `reduceOffer`).
//! 2. A range refers to the uncompressed representation (`selectsIdentity`, `mayMixCodings`).
//! 3. An uncompressed response serves browsers only if neither the origin nor the node would have
//!    compressed it for them (`mayDependOnOffer`, `isCompressible`).
//! 4. A body that the node has changed has a derived entity tag, and the origin sees only its own
//!    tags (`withDerivedTag`, `withOriginalTags`).
//!
//! See "Representations" in docs/development/internals/caching.md.

const std = @import("std");
const cache_control = @import("../../http/caching/cache_control.zig");
const content_type = @import("../../http/caching/content_type.zig");
const entity_tag = @import("../../http/caching/entity_tag.zig");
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

/// Request headers with entity tags. If-Range is left out, because a derived tag must not match it.
const preconditions = http_headers.staticNames(&.{ "if", "if-match", "if-none-match" });
const coding_header = http_headers.staticNames(&.{"content-encoding"});
const offer_header = http_headers.staticNames(&.{vary.accept_encoding});
/// A request's no-transform directive (RFC 9111 section 5.2.1.6) becomes a member of its
/// Accept-Encoding, so that it selects a variant which only the origin may compress.
const no_transform = "no-transform";
/// Compressing a smaller body saves less than one packet.
const offer_matters_bytes_min = 1400;

/// Return the one of `codings` with the highest weight in Accept-Encoding, or null for identity
/// (RFC 9110 section 12.5.3). Their order breaks ties.
pub fn choose(
    scratch: *Scratch,
    request: Headers,
    codings: []const []const u8,
) Scratch.Error!?[]const u8 {
    const accepted = try parseAccepted(scratch, request);
    if (accepted.weightOf(no_transform) != null) return null;
    const anything = accepted.weightOf("*") orelse 0;
    var best: ?[]const u8 = null;
    var best_weight: u16 = 0;
    for (codings) |coding| {
        const weight = accepted.weightOf(coding) orelse anything;
        if (weight > best_weight) best, best_weight = .{ coding, weight };
    }
    return if (best_weight >= accepted.weightOf("identity") orelse 0) best else null;
}

fn parseAccepted(scratch: *Scratch, request: Headers) Scratch.Error!vary.WeightedList {
    const members = try http_headers.collect(scratch, request.members(vary.accept_encoding));
    // If a coding is repeated, its last weight counts.
    std.mem.reverse([]const u8, members);
    return .parseLeniently(scratch, members, .codings);
}

/// Return the request with only common codings and no weights in Accept-Encoding, so that clients
/// cannot create any number of variants on a site that compresses with `codings`. Codings that the
/// client ranks below the site's choice are left out, except gzip, which most origins use.
pub fn reduceOffer(
    scratch: *Scratch,
    request: Headers,
    codings: []const []const u8,
) Scratch.Error!Headers {
    if (codings.len == 0 or !request.has(vary.accept_encoding)) return request;
    const accepted = try parseAccepted(scratch, request);
    const anything = accepted.weightOf("*") orelse 0;
    const weight_min = @max(1, accepted.weightOf("identity") orelse 0);
    var best = weight_min;
    for (codings) |coding| best = @max(best, accepted.weightOf(coding) orelse anything);
    var kept: std.ArrayList([]const u8) = .empty;
    for (vary.common_codings) |coding| {
        const needed = if (std.mem.eql(u8, coding, "gzip")) weight_min else best;
        if (accepted.weightOf(coding) orelse anything >= needed) try scratch.append(&kept, coding);
    }
    if (request.has("available-dictionary")) {
        for (vary.dictionary_codings) |coding| {
            if (accepted.weightOf(coding) orelse 0 >= best) try scratch.append(&kept, coding);
        }
    }
    if (kept.items.len == 0) return request.without(scratch, .{offer_header});
    if (accepted.weightOf(no_transform) != null) try scratch.append(&kept, no_transform);
    const offer = try scratch.join(",", kept.items);
    return request.replace(scratch, .{ .name = "Accept-Encoding", .value = offer });
}

/// Whether a client might append a range of this uncompressed response to a compressed copy. Unlike
/// an entity tag, a date in If-Range is the same for all codings. `client` has the headers as sent.
pub fn mayMixCodings(client: Headers, response: Headers) bool {
    if (entity_tag.isValid(client.first("if-range") orelse return false)) return false;
    if (!client.has(vary.accept_encoding) or selectsIdentity(client, false)) return false;
    return !response.has("content-encoding") and
        (response.hasMember("vary", vary.accept_encoding) or vary.neverMatches(response));
}

/// Whether the cache treats a request as if it had no Accept-Encoding. HTTP libraries send that
/// header with ranges too, but cannot decode a part of a compressed body.
pub fn selectsIdentity(request: Headers, has_range: bool) bool {
    return has_range or vary.areEqual(request.single(vary.accept_encoding), "identity");
}

/// Return a request that uses the cache with the Accept-Encoding that selects its response.
pub fn negotiate(scratch: *Scratch, method: []const u8, request: Headers) Scratch.Error!Headers {
    const has_range = std.mem.eql(u8, method, "GET") and request.has("range");
    if (!selectsIdentity(request, has_range)) return request;
    return request.without(scratch, .{offer_header});
}

pub fn forbidsTransform(request: Headers) bool {
    return request.hasMember("cache-control", no_transform);
}

/// Return the request with `no_transform` in Accept-Encoding, if it has that directive.
pub fn markNoTransform(scratch: *Scratch, request: Headers) Scratch.Error!Headers {
    if (!forbidsTransform(request)) return request;
    if (!request.has(vary.accept_encoding)) return request;
    return request.extend(scratch, &.{.{ .name = "Accept-Encoding", .value = no_transform }});
}

/// Return the request with the codings of its variant key, so that equal keys mean equal requests.
pub fn withOffer(scratch: *Scratch, request: Headers) Scratch.Error!Headers {
    const key = try vary.normalize(scratch, vary.accept_encoding, request) orelse return request;
    var codings: std.ArrayList([]const u8) = .empty;
    var members = std.mem.tokenizeScalar(u8, key, ',');
    while (members.next()) |member| {
        if (!std.mem.eql(u8, member, no_transform)) try scratch.append(&codings, member);
    }
    const offer = if (codings.items.len > 0) try scratch.join(",", codings.items) else "identity";
    return request.replace(scratch, .{ .name = "Accept-Encoding", .value = offer });
}

/// Whether a browser might have received this response compressed. Many origins, such as nginx by
/// default, do not say so in Vary.
pub fn mayDependOnOffer(
    scratch: *Scratch,
    request: Headers,
    response: Headers,
    complete_length: ?u64,
) Scratch.Error!bool {
    if (complete_length != null and complete_length.? < offer_matters_bytes_min) return false;
    if (!content_type.mayCompressWell(response)) return false;
    return !vary.isTypical(try vary.normalize(scratch, vary.accept_encoding, request) orelse "");
}

/// Whether another site has caused a request with the user's credentials. That site could learn
/// secrets in the response from its compressed length (BREACH, CVE-2013-3587).
pub fn isExposedToBreach(request: Headers) bool {
    const initiator = request.first("sec-fetch-site") orelse return false;
    return http_headers.indexOf(&.{ "cross-site", "same-site" }, initiator) != null and
        (request.has("cookie") or request.has("authorization"));
}

/// Whether the node compresses this response, or the one that it is a range of, for the clients
/// that accept it.
pub fn isCompressible(
    scratch: *Scratch,
    site: *const Site,
    status: u16,
    response: Headers,
    complete_length: ?u64,
) Scratch.Error!bool {
    if (site.codings.len == 0 or (status != 200 and status != 206)) return false;
    if (response.has("content-encoding") or content_type.isLiveStream(response)) return false;
    if (complete_length) |length| {
        if (length < site.origin.compressed_bytes_min) return false;
    }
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
    return withDerivedTag(scratch, encoded);
}

/// Return the headers for the decoded body of a compressed response.
pub fn decodedHeaders(scratch: *Scratch, response: Headers) Scratch.Error!Headers {
    const decoded = try response.without(scratch, .{ byte_headers, coding_header });
    return withDerivedTag(scratch, decoded);
}

/// Whether a 304 confirms a client's copy whose body the node has changed.
pub fn confirmsDerivedTag(
    scratch: *Scratch,
    response: Headers,
    request: Headers,
) Scratch.Error!bool {
    const derived = try entity_tag.derive(scratch, entity_tag.of(response) orelse return false);
    const held = try http_headers.collect(scratch, request.members("if-none-match"));
    return entity_tag.isDerived(derived) and http_headers.indexOf(held, derived) != null;
}

/// Adapt a 304, which describes the uncompressed representation, to a `stored` one that is
/// compressed.
pub fn updateHeaders(scratch: *Scratch, update: Headers, stored: Headers) Scratch.Error!Headers {
    if (!stored.has("content-encoding") or update.has("content-encoding")) return update;
    var adapted = try update.without(scratch, .{byte_headers});
    if (stored.first("etag")) |tag| {
        if (entity_tag.areWeaklyEqual(tag, update.first("etag") orelse "")) {
            adapted = try adapted.replace(scratch, .{ .name = "ETag", .value = tag });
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

/// Return the headers with the ETag for other bytes with the same meaning.
pub fn withDerivedTag(scratch: *Scratch, response: Headers) Scratch.Error!Headers {
    const derived = try entity_tag.derive(scratch, response.first("etag") orelse return response);
    return response.replace(scratch, .{ .name = "ETag", .value = derived });
}

/// Return a request with the origin's entity tags in place of derived ones.
pub fn withOriginalTags(scratch: *Scratch, request: Headers) Scratch.Error!Headers {
    if (!request.hasAny(preconditions)) return request;
    const lines = try scratch.alloc(http_headers.Header, request.lines.len);
    @memcpy(lines, request.lines);
    for (lines) |*line| {
        if (preconditions.has(line.name)) line.value = try entity_tag.restore(scratch, line.value);
    }
    return .{ .lines = lines };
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
