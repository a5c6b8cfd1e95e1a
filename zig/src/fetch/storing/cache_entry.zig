//! Converts a cacheable response to the objects that the cache (the slab) stores. One is the
//! response itself. If it has a Vary header, the other is the URL's *Vary marker*, which is stored
//! under the URL's own key and lists its variants and the headers that select them.

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const checked_pages = @import("../../shared/checked_pages.zig");
const http_headers = @import("../../http/headers.zig");
const entity_tag = @import("../../http/caching/entity_tag.zig");
const forwarding = @import("../../http/proxying/forwarding.zig");
const metadata = @import("../../http/caching/metadata.zig");
const variant_placement = @import("../../http/caching/variant_placement.zig");
const response_parser = @import("../../http/response_parser.zig");
const validation = @import("../../http/caching/validation.zig");
const object_layout = @import("../../arena/object_layout.zig");
const wildcard = @import("../../rules/wildcard.zig");
const date_rebase = @import("../../http/proxying/date_rebase.zig");
const variant = @import("../../proxy/variant.zig");
const vary = @import("../../http/caching/vary.zig");
const purge_history = @import("../../slab/purge/purge_history.zig");
const cache_groups = @import("cache_groups.zig");
const Audience = @import("../../http/caching/sharing.zig").Audience;
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Entry = @import("../../http/caching/evaluation.zig").Entry;
const Error = @import("../state/error.zig").Error;
const Headers = http_headers.Headers;
const Metadata = metadata.Metadata;
const Input = @import("../state/input.zig").Input;
const Object = @import("../../arena/object_layout.zig").Object;
const Reason = @import("../../http/caching/types.zig").Reason;
const Response = @import("../../http/caching/types.zig").Response;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Slab = @import("../../slab/slab.zig").Slab;
const Spec = @import("../../slab/fill.zig").Spec;

/// The most header names that the Vary of a cached response may have. A response with more is not
/// stored, because few requests would match it.
const vary_names_max = 8;

/// The latest Unix time that a cached object's timestamps can have. The two larger values are
/// reserved for special meanings, such as "never expires".
const time_s_max = abi_types.time_never - 2;
/// A URL can have many cached variants, so functions that compare them examine only a sample: this
/// many of the oldest, and as many of the newest.
const variant_sample_half = 16;

/// Describes the cache objects to write for one response: the response itself and, if it has
/// variants, the entry that lists them. Its memory stays valid while the miss waits for the disk.
pub const Objects = struct {
    response: Spec,
    /// The entry that lists the URL's variants and the headers that select them (its Vary marker).
    /// It is null unless that entry must be written, because it is new or has changed.
    marker: ?Spec = null,
    marker_body: []const u8 = "",
    /// The generation of the cache entry from which the new list of variants (`marker`) was
    /// derived. The list is stored only if that entry is still the same, so that concurrent writes
    /// do not lose each other's variants.
    marker_replaces: u32 = 0,
    obsolete_keys: []const []const u8 = &.{},
    /// Why the response cannot be cached however much space is free, for example because its
    /// metadata is too large. Null if it can be.
    rejection: ?Reason = null,
};

/// Return the headers of a cached response as a hit would send them. If a 304 has refreshed the
/// response without rewriting its headers, Date and Expires are moved forward accordingly.
pub fn readHeaders(scratch: *Scratch, object: *const object_layout.Object) Scratch.Error!Headers {
    const lines = try scratch.concat(&.{object.headers()});
    if (object.state() == .live and object.bodyLength() > date_rebase.moved_body_bytes) {
        date_rebase.move(lines, object.born(), object.born());
    }
    return Headers.parse(scratch, lines);
}

/// Decode the metadata of a cached object, such as its tags and Vary values. The result has default
/// values if that metadata is missing or unreadable.
pub fn readMetadata(scratch: *Scratch, object: *const Object) Scratch.Error!Metadata {
    return try metadata.decode(scratch, object.meta()) orelse .{};
}

/// Build the description of the cache objects to write for a new response: its key, headers, TTL
/// and metadata. `base` has the metadata that does not come from the response, such as the layout
/// of a sliced file. The caller must set the body length.
pub fn create(
    input: *Input,
    cache: *const CacheUse,
    scratch: *Scratch,
    response: Response,
    entry: *const Entry,
    base: Metadata,
) Error!Objects {
    var meta = withEntry(base, response, entry);
    meta.rules_digest = input.snapshot.settings.rules_digest;
    meta.vary_names = entry.vary_names;
    var objects = try place(input, scratch, &meta, entry.headers);
    try describe(input, cache, scratch, &objects, response.status, entry, &meta);
    return objects;
}

/// Choose the cache key of a response that varies by the headers in `meta.vary_names`, and update
/// the URL's list of variants (its Vary marker) if necessary. The choice is also recorded in
/// `meta`. In the result, `response` has only its key, and the caller must complete it.
pub fn place(input: *Input, scratch: *Scratch, meta: *Metadata, headers: Headers) Error!Objects {
    const key = input.primaryKey();
    var objects = Objects{ .response = .{ .key = key, .owner = input.owner(), .body_length = 0 } };
    if (meta.vary_names.len == 0) return objects;

    const settings = input.snapshot.settings;
    const slab = input.loop().slab;
    objects.marker_replaces = purge_history.generationAt(slab, key);
    const is_foreign = if (findHead(slab, key)) |head| !head.isFor(input.owner()) else true;
    var marker = if (is_foreign) null else try findMarker(slab, scratch, key);
    if (marker != null and try isTooWide(input, scratch, marker.?, meta.vary_names, headers)) {
        marker = null;
    }
    const implicit_count = if (input.request.message.has_implicit_vary)
        settings.policy.implicit_vary_names.len
    else
        0;
    input.context.nonce += 1;
    switch (try variant_placement.place(scratch, &.{
        .primary_key = key,
        .request = input.request.message.headers,
        .response = headers,
        .names = meta.vary_names,
        .marker = marker,
        .new_nonce = input.context.nonce,
        .names_max = @intCast(vary_names_max + implicit_count),
        .variants_max = settings.policy.options.cache.variants_max,
        .key_bytes_max = abi_types.key_bytes_max,
    })) {
        .rejected => |reason| objects.rejection = reason,
        .placed => |placement| {
            meta.nonce, meta.vary_names, meta.vary_values = .{
                placement.marker.nonce,
                placement.marker.names,
                placement.values,
            };
            objects.response.key = try input.keep(placement.key);
            objects.obsolete_keys = try input.keepAll(placement.obsolete_keys);
            if (placement.is_marker_changed) {
                try addMarker(input, scratch, &objects, placement.marker);
            }
        },
    }
    return objects;
}

fn addMarker(
    input: *Input,
    scratch: *Scratch,
    objects: *Objects,
    marker: variant_placement.Marker,
) Error!void {
    const now_s = input.loop().wall_s;
    const is_selected_as_sent = for (marker.names) |name| {
        if (forwarding.isRewritten(name) or
            wildcard.matchesAny(input.snapshot.settings.edited_names, .exact, name))
        {
            break false;
        }
    } else true;
    const marker_body = try variant.markerBody(
        scratch,
        marker.nonce,
        marker.names,
        is_selected_as_sent,
    );
    objects.marker_body = try input.keep(marker_body);
    objects.marker = .{
        .key = input.primaryKey(),
        .owner = input.owner(),
        .meta = try encode(input, scratch, objects, &.{
            .is_marker = true,
            .response_time_s = now_s,
            .nonce = marker.nonce,
            .vary_names = marker.names,
            .variants = marker.variants,
        }),
        .body_length = objects.marker_body.len,
        .born = @intCast(now_s),
        .expires = abi_types.time_never,
        .flags = object_layout.flag_no_direct_hit | object_layout.flag_variants,
    };
}

/// Build the description of a stale cached response as it is after a 304, with its new headers and
/// TTL. The second result is true if more than its timestamps has changed, so that the object must
/// be written again instead of being refreshed in place.
pub fn update(
    input: *Input,
    cache: *const CacheUse,
    scratch: *Scratch,
    response: Response,
    entry: *const Entry,
    old: *const Metadata,
    old_headers: Headers,
) Error!struct { Objects, bool } {
    const stale = cache.stale.?;
    var new = withEntry(old.*, response, entry);
    var objects =
        Objects{ .response = .{ .key = stale.key(), .owner = input.owner(), .body_length = 0 } };
    const is_moved = !http_headers.containsAll(old.vary_names, entry.vary_names);
    if (is_moved) {
        new.vary_names = entry.vary_names;
        objects = try place(input, scratch, &new, entry.headers);
    }
    try describe(input, cache, scratch, &objects, stale.status(), entry, &new);
    const spec = &objects.response;
    spec.body_length = stale.bodyLength();
    const transient_flags = object_layout.flag_soft_purged | object_layout.flag_prefetched;
    const is_same = spec.flags == stale.flags() & ~transient_flags and
        new.must_validate == old.must_validate and new.may_serve_stale == old.may_serve_stale and
        std.mem.eql(u8, new.surrogate_control, old.surrogate_control) and
        std.mem.eql(u8, try scratch.join(" ", new.tags), try scratch.join(" ", old.tags)) and
        date_rebase.mayKeepHead(
            try old_headers.serialize(scratch),
            spec.headers,
            spec.body_length,
            spec.born,
        );
    const needs_metadata = staysOutdated(input, stale, spec.born);
    return .{ objects, is_moved or !is_same or needs_metadata or objects.rejection != null };
}

/// Whether a copy from before a change of the site would still count as outdated after a 304 has
/// given it the time `born_s`. That happens if the origin's clock is behind. The copy's metadata
/// must then be rewritten, because only its `request_time_s` shows that it has been revalidated.
fn staysOutdated(input: *const Input, stale: *const Object, born_s: u32) bool {
    if (!input.loop().isOutdated(stale)) return false;
    var copy = checked_pages.Copy.of(stale);
    copy.born_s = born_s;
    return input.loop().shared.checked_pages.isCopyOutdated(copy, input.loop().now());
}

fn withEntry(base: Metadata, response: Response, entry: *const Entry) Metadata {
    var meta = base;
    meta.request_time_s = @intCast(response.request_time_s);
    meta.response_time_s = @intCast(response.response_time_s);
    meta.freshness_source = entry.provenance;
    meta.is_explicit = entry.freshness.is_explicit;
    meta.may_serve_stale = entry.freshness.may_serve_stale;
    meta.must_validate = entry.freshness.source == .no_cache;
    meta.surrogate_control = entry.surrogate_control;
    meta.tags = entry.tags;
    meta.groups = entry.groups;
    return meta;
}

/// Fill in the status, headers, metadata and TTL of the cache object to write (`objects.response`).
/// The caller must still set its body length.
pub fn describe(
    input: *Input,
    cache: *const CacheUse,
    scratch: *Scratch,
    objects: *Objects,
    status: u16,
    entry: *const Entry,
    meta: *const Metadata,
) Error!void {
    const freshness = &entry.freshness;
    var headers = entry.headers;
    // The slab has no times before 1970. Such an age is stored as a header; see
    // http/caching/reply.zig.
    if (freshness.born_s <= 0) {
        headers = try headers.extend(
            scratch,
            &.{.{
                .name = "Age",
                .value = try scratch.print(
                    "{d}",
                    .{@as(i64, @intCast(meta.response_time_s)) - freshness.born_s},
                ),
            }},
        );
    }
    try describeHead(input, cache, scratch, objects, status, headers, entry.audience, meta);
    const spec = &objects.response;
    if (freshness.born_s <= 0) spec.flags |= object_layout.flag_no_direct_hit;
    spec.born, spec.expires = .{ clampTime(freshness.born_s), clampTime(freshness.expiresS()) };
    spec.stale_while_revalidate, spec.stale_if_error = .{
        freshness.stale_while_revalidate_s,
        freshness.stale_if_error_s,
    };
}

/// Fill in the status, headers, flags and metadata of the cache object to write
/// (`objects.response`), and add its URL to its cache groups. The caller must still set its age,
/// TTL and body length.
pub fn describeHead(
    input: *Input,
    cache: *const CacheUse,
    scratch: *Scratch,
    objects: *Objects,
    status: u16,
    headers: Headers,
    audience: Audience,
    meta: *const Metadata,
) Error!void {
    try cache_groups.join(input, cache, scratch, meta.groups);
    const lines = try input.keep(try headers.serialize(scratch));
    const etag = if (entity_tag.of(headers) != null)
        response_parser.Lines.find(lines, "etag").?.value
    else
        lines[0..0];
    var flags: u32 = 0;
    if (audience.allows_authorized) flags |= object_layout.flag_authorized_ok;
    if (audience.allows_any_cookie) flags |= object_layout.flag_any_cookie;
    if (meta.tags.len > 0) flags |= object_layout.flag_tagged;
    if (meta.slice_bytes > 0) flags |= object_layout.flag_no_direct_hit;
    if (status == 204) flags |= object_layout.flag_bodiless;
    const headers_304 = try validation.notModifiedHeaders(scratch, headers);
    const last_modified_s = headers.singleDate(
        "last-modified",
        @intCast(meta.response_time_s),
    ) orelse 0;
    objects.response = .{
        .key = objects.response.key,
        .owner = objects.response.owner,
        .status = status,
        .headers = lines,
        .headers_304 = try input.keep(try headers_304.serialize(scratch)),
        .meta = try encode(input, scratch, objects, meta),
        .body_length = 0,
        .etag_offset = @intCast(etag.ptr - lines.ptr),
        .etag_length = @intCast(etag.len),
        .last_modified = clampTime(last_modified_s),
        .flags = flags,
    };
}

fn encode(
    input: *Input,
    scratch: *Scratch,
    objects: *Objects,
    meta: *const Metadata,
) Scratch.Error![]const u8 {
    if (try metadata.encode(scratch, meta)) |encoded| return input.keep(encoded);
    objects.rejection = .too_large;
    return "";
}

pub fn clampTime(time_s: i64) u32 {
    return @intCast(std.math.clamp(time_s, 0, time_s_max));
}

// ---------------------------------------------------------------- stored variants

/// Whether the response that is cached under a URL's key, or one of its variants, has this ETag. Of
/// a URL with many variants, only the oldest and the newest are examined.
pub fn hasEntityTag(
    slab: *Slab,
    scratch: *Scratch,
    key: []const u8,
    etag: []const u8,
) Scratch.Error!bool {
    var temporary = scratch.*;
    const marker = try findMarker(slab, &temporary, key) orelse {
        return std.mem.eql(u8, (findHead(slab, key) orelse return false).etag(), etag);
    };
    for (try sampleVariants(slab, &temporary, key, marker)) |object| {
        if (std.mem.eql(u8, object.etag(), etag)) return true;
    }
    return false;
}

/// Whether a URL's cached variants are selected by a header that the origin no longer lists in
/// Vary. The entry that lists these headers, the Vary marker, is then replaced, so that this header
/// stops splitting the cache.
///
/// Some origins list a header in Vary only if the request has it. One response with a shorter list
/// is therefore not enough: no fresh variant may depend on the header either. A variant is ignored
/// if the origin has also sent the same representation with the shorter list. A 304 keeps a
/// variant's old list, so such a variant could otherwise keep the header in the marker forever.
fn isTooWide(
    input: *const Input,
    scratch: *Scratch,
    marker: variant_placement.Marker,
    names: vary.Names,
    response: Headers,
) Scratch.Error!bool {
    if (http_headers.containsAll(names, marker.names)) return false;
    const variants = try sampleVariants(input.loop().slab, scratch, input.primaryKey(), marker);
    var narrow = std.ArrayList(u64).initBuffer(try scratch.alloc(u64, variants.len + 1));
    var wide = std.ArrayList(u64).initBuffer(try scratch.alloc(u64, variants.len));
    if (identify(response)) |identity| narrow.appendAssumeCapacity(identity);
    for (variants) |object| {
        var temporary = scratch.*;
        const headers = try Headers.parse(&temporary, object.headers());
        const selecting_names = try vary.selectingNames(
            &temporary,
            headers,
            input.request.message.has_implicit_vary,
            &input.snapshot.settings.policy,
        );
        const is_narrow = for (selecting_names) |name| {
            if (http_headers.indexOf(marker.names, name) != null and
                http_headers.indexOf(names, name) == null)
            {
                break false;
            }
        } else true;
        if (is_narrow) {
            narrow.appendAssumeCapacity(identify(headers) orelse continue);
        } else if (object.expires() > input.loop().wall_s) {
            wide.appendAssumeCapacity(identify(headers) orelse return false);
        }
    }
    for (wide.items) |identity| {
        if (std.mem.indexOfScalar(u64, narrow.items, identity) == null) return false;
    }
    return true;
}

/// Return a hash that is equal for responses with the same content, based on their ETag or
/// Last-Modified and their CORS origin. Returns null if the response has neither validator.
fn identify(headers: Headers) ?u64 {
    const validator = entity_tag.of(headers) orelse headers.first("last-modified") orelse {
        return null;
    };
    // Object stores send the same validator with and without CORS headers.
    const allowed_origin = headers.first("access-control-allow-origin") orelse "";
    return std.hash.Wyhash.hash(std.hash.Wyhash.hash(0, validator), allowed_origin);
}

fn sampleVariants(
    slab: *Slab,
    scratch: *Scratch,
    key: []const u8,
    marker: variant_placement.Marker,
) Scratch.Error![]const *object_layout.Object {
    var sample = std.ArrayList(*object_layout.Object).initBuffer(
        try scratch.alloc(*object_layout.Object, 2 * variant_sample_half),
    );
    for (marker.variants, 0..) |suffix, index| {
        if (index >= variant_sample_half and index + variant_sample_half < marker.variants.len) {
            continue;
        }
        var temporary = scratch.*;
        const variant_key = try marker.keyOf(&temporary, key, suffix);
        sample.appendAssumeCapacity(findHead(slab, variant_key) orelse continue);
    }
    return sample.items;
}

fn findMarker(
    slab: *Slab,
    scratch: *Scratch,
    key: []const u8,
) Scratch.Error!?variant_placement.Marker {
    const object = findHead(slab, key) orelse return null;
    if (!object.isMarker()) return null;
    const meta = try metadata.decode(scratch, object.meta()) orelse return null;
    return .{ .nonce = meta.nonce, .names = meta.vary_names, .variants = meta.variants };
}

/// Return the cached object with this key for reading its headers and metadata, or null if it is
/// missing, hard-purged or corrupt. It may be soft-purged, and its body may not have been verified.
/// It is valid only during the current iteration of the event loop.
fn findHead(slab: *Slab, key: []const u8) ?*object_layout.Object {
    const object =
        slab.pages.object((slab.findMatch(slab.hashKey(key), key) orelse return null).ref);
    return if (slab.purge.match(object) == .hard or object.isDamaged()) null else object;
}
