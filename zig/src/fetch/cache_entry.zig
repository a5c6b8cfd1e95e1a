//! Converts an evaluated response to the objects that the slab stores: the response and its Vary marker.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const http = @import("../http/headers.zig");
const entity_tag = @import("../http/caching/entity_tag.zig");
const forwarding = @import("../http/proxying/forwarding.zig");
const metadata = @import("../http/caching/metadata.zig");
const placement_of = @import("../http/caching/variant_placement.zig");
const response_parser = @import("../http/response_parser.zig");
const validation = @import("../http/caching/validation.zig");
const object_of = @import("../arena/object_layout.zig");
const wildcard = @import("../rules/wildcard.zig");
const date_rebase = @import("../proxy/date_rebase.zig");
const variant = @import("../proxy/variant.zig");
const lookup = @import("lookup.zig");
const Entry = @import("../http/caching/evaluation.zig").Entry;
const Handover = @import("miss.zig").Handover;
const Headers = http.Headers;
const Metadata = metadata.Metadata;
const Miss = @import("miss.zig").Miss;
const Response = @import("../http/caching/types.zig").Response;
const Scratch = @import("../http/scratch.zig").Scratch;
const Spec = @import("../slab/fill.zig").Spec;

/// The two largest times are reserved.
const time_s_max = types.time_never - 2;

/// What to write for one response. All of it outlives the current step.
pub const Objects = struct {
    response: Spec,
    /// The Vary marker, if it is new or has changed.
    marker: ?Spec = null,
    marker_body: []const u8 = "",
    obsolete_keys: []const []const u8 = &.{},
};

/// Return the headers of a stored response as a hit would send them, with rebased dates.
pub fn readHeaders(scratch: *Scratch, object: *const object_of.Object) Scratch.Error!Headers {
    const lines = try scratch.concat(&.{object.headers()});
    if (object.state() == .live and object.bodyLength() > date_rebase.moved_body_bytes) date_rebase.move(lines, object.born(), object.born());
    return Headers.parse(scratch, lines);
}

/// Describe the objects for a new response. The caller sets the body length.
pub fn create(miss: *Miss, scratch: *Scratch, response: Response, entry: *const Entry) Handover!Objects {
    const settings = miss.snapshot.settings;
    var meta = withEntry(.{ .rules_digest = settings.rules_digest }, response, entry);
    if (entry.vary_names.len == 0) return .{ .response = try specOf(miss, scratch, miss.primaryKey(), response.status, entry, &meta) };

    const marker = try lookup.findMarker(miss, scratch);
    // Python checks whether the other variants still need the marker's additional names.
    if (marker != null and !http.containsAll(entry.vary_names, marker.?.names)) return error.Unsupported;
    const implicit_count = if (miss.request.message.has_implicit_vary) settings.policy.implicit_vary_names.len else 0;
    miss.context.nonce += 1;
    const outcome = try placement_of.place(scratch, &.{
        .primary_key = miss.primaryKey(),
        .request = miss.request.message.headers,
        .response = entry.headers,
        .names = entry.vary_names,
        .marker = marker,
        .new_nonce = miss.context.nonce,
        .names_max = @intCast(settings.vary_names_max + implicit_count),
        .variants_max = settings.variants_max,
        .key_bytes_max = types.key_bytes_max,
    });
    if (outcome == .rejected) return error.Unsupported;
    const placement = &outcome.placed;
    meta.nonce, meta.vary_names, meta.vary_values = .{ placement.marker.nonce, placement.marker.names, placement.values };
    var objects = Objects{
        .response = try specOf(miss, scratch, placement.key, response.status, entry, &meta),
        .obsolete_keys = try miss.keepAll(placement.obsolete_keys),
    };
    if (placement.is_marker_changed) try addMarker(miss, scratch, &objects, placement.marker);
    return objects;
}

fn addMarker(miss: *Miss, scratch: *Scratch, objects: *Objects, marker: placement_of.Marker) Handover!void {
    const now_s = miss.loop().wall_s;
    const is_selected_as_sent = for (marker.names) |name| {
        if (forwarding.isRewritten(name) or wildcard.matchesAny(miss.snapshot.settings.edited_names, .exact, name)) break false;
    } else true;
    objects.marker_body = try miss.keep(try variant.markerBody(scratch, marker.nonce, marker.names, is_selected_as_sent));
    objects.marker = .{
        .key = miss.primaryKey(),
        .meta = try encode(miss, scratch, &.{ .is_marker = true, .response_time_s = now_s, .nonce = marker.nonce, .vary_names = marker.names, .variants = marker.variants }),
        .body_length = objects.marker_body.len,
        .born = @intCast(now_s),
        .expires = types.time_never,
        .flags = object_of.flag_needs_python | object_of.flag_variants,
    };
}

/// Describe `miss.stale` after a 304. Also returns whether more than its timestamps has changed.
pub fn update(miss: *Miss, scratch: *Scratch, response: Response, entry: *const Entry, old: *const Metadata, old_headers: Headers) Handover!struct { Spec, bool } {
    const stale = miss.stale.?;
    const new = withEntry(old.*, response, entry);
    var spec = try specOf(miss, scratch, stale.key(), stale.status(), entry, &new);
    spec.body_length = stale.bodyLength();
    const is_same = spec.flags == stale.flags() & ~(object_of.flag_soft_purged | object_of.flag_prefetched) and
        new.must_validate == old.must_validate and new.may_serve_stale == old.may_serve_stale and
        std.mem.eql(u8, new.surrogate_control, old.surrogate_control) and
        std.mem.eql(u8, try scratch.join(" ", new.tags), try scratch.join(" ", old.tags)) and
        date_rebase.mayKeepHead(try old_headers.serialize(scratch), spec.headers, spec.body_length, spec.born);
    return .{ spec, !is_same };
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
    return meta;
}

fn specOf(miss: *Miss, scratch: *Scratch, key: []const u8, status: u16, entry: *const Entry, meta: *const Metadata) Handover!Spec {
    const freshness = &entry.freshness;
    // Python has the index of cache groups and the request rates, and can store an age from before 1970.
    const needs_rate = freshness.source == .heuristic and miss.stale != null and miss.snapshot.settings.has_adaptive_ttl;
    if (entry.groups.len > 0 or needs_rate or freshness.born_s <= 0) return error.Unsupported;
    const headers = try miss.keep(try entry.headers.serialize(scratch));
    const etag = if (entity_tag.of(entry.headers) != null) response_parser.Lines.find(headers, "etag").?.value else headers[0..0];
    var flags: u32 = 0;
    if (entry.audience.allows_authorized) flags |= object_of.flag_authorized_ok;
    if (entry.audience.allows_any_cookie) flags |= object_of.flag_any_cookie;
    if (entry.tags.len > 0) flags |= object_of.flag_tagged;
    if (status == 204) flags |= object_of.flag_bodiless;
    return .{
        .key = try miss.keep(key),
        .status = status,
        .headers = headers,
        .headers_304 = try miss.keep(try (try validation.notModifiedHeaders(scratch, entry.headers)).serialize(scratch)),
        .meta = try encode(miss, scratch, meta),
        .body_length = 0,
        .etag_offset = @intCast(etag.ptr - headers.ptr),
        .etag_length = @intCast(etag.len),
        .last_modified = clampTime(entry.headers.singleDate("last-modified", @intCast(meta.response_time_s)) orelse 0),
        .born = clampTime(freshness.born_s),
        .expires = clampTime(freshness.expiresS()),
        .stale_while_revalidate = freshness.stale_while_revalidate_s,
        .stale_if_error = freshness.stale_if_error_s,
        .flags = flags,
    };
}

fn encode(miss: *Miss, scratch: *Scratch, meta: *const Metadata) Handover![]const u8 {
    return miss.keep(try metadata.encode(scratch, meta) orelse return error.Unsupported);
}

fn clampTime(time_s: i64) u32 {
    return @intCast(std.math.clamp(time_s, 0, time_s_max));
}
