//! The metadata that is stored with a cached response or a Vary marker, and its msgpack encoding.
//!
//! The encoding is part of the cache file format and of the peer protocol. It is an array of the
//! version and the members of `Metadata` in order, with the exceptions that the last two describe.
//!
//! Cached responses of another version are discarded. Uploads are not, so every version must start
//! with the members that `readUpload` reads.

const std = @import("std");
const http_headers = @import("../headers.zig");
const msgpack = @import("../../msgpack.zig");
const sharing = @import("sharing.zig");
const Scratch = @import("../scratch.zig").Scratch;

/// Mirrored in slab/slice_layout.zig.
const version = 5;
/// The `freshness_source` of an upload, in neuro/features/objects/stored_objects.py.
const upload_source = "object-api";
const bytes_max = 65536;
const list_length_max = 1024;

const List = []const []const u8;

/// What later caching decisions need to know about a response, or the list of a URL's variants.
pub const Metadata = struct {
    request_time_s: u64 = 0,
    response_time_s: u64 = 0,
    freshness_source: []const u8 = "none",
    is_explicit: bool = false,
    may_serve_stale: bool = true,
    must_validate: bool = false,
    is_marker: bool = false,
    /// For a Vary marker: a part of each variant's key, so that deleting the marker invalidates all
    /// variants.
    nonce: u64 = 0,
    /// The sorted, lowercase names of the headers that select a variant, and the request's
    /// normalized values.
    vary_names: List = &.{},
    vary_values: []const ?[]const u8 = &.{},
    /// For a Vary marker: the key suffixes of the existing variants, oldest first.
    variants: List = &.{},
    content_hash: []const u8 = "",
    /// The origin's Surrogate-Control, kept here because the stored headers are sent to clients.
    surrogate_control: []const u8 = "",
    /// For a stored 206: the offset of its body in the representation, and the representation's
    /// size.
    part_offset: u64 = 0,
    complete_length: u64 = 0,
    /// For a slice manifest: the slice size and the slice keys' nonce. slab/slice_layout.zig reads
    /// these two and `complete_length` by position.
    slice_bytes: u64 = 0,
    slice_nonce: u64 = 0,
    groups: List = &.{},
    /// Whether only a site rule has made the response cacheable. It came from a reduced request.
    is_shared_by_rule: bool = false,
    /// Surrogate keys. They are encoded last, as NUL-terminated strings and their total length in
    /// 2 bytes, so that slab/purge/purge.zig finds them from the end.
    tags: List = &.{},
    /// Hash of the site's rules at storage time. Peers use the object only if their rules match. It
    /// is encoded before the tags, and omitted if empty.
    rules_digest: []const u8 = "",
};

const member_names = @typeInfo(Metadata).@"struct".field_names;
const regular_names = member_names[0 .. member_names.len - 2];

/// Encode metadata. Returns null if the result would exceed 64 KiB.
pub fn encode(scratch: *Scratch, metadata: *const Metadata) Scratch.Error!?[]const u8 {
    var tag_block: []const u8 = "";
    if (metadata.tags.len > 0) {
        const joined = try scratch.join("\x00", metadata.tags);
        const length = std.math.cast(u16, joined.len + 1) orelse return null;
        tag_block = try scratch.concat(&.{
            joined,
            "\x00",
            &std.mem.toBytes(std.mem.nativeToLittle(u16, length)),
        });
    }
    // Nearly all metadata fits the first size.
    for ([_]usize{ 1024, bytes_max }) |size| {
        var out = std.Io.Writer.fixed(try scratch.alloc(u8, size));
        write(.{ .out = &out }, metadata, tag_block) catch continue;
        return out.buffered();
    }
    return null;
}

fn write(
    out: msgpack.Writer,
    metadata: *const Metadata,
    tag_block: []const u8,
) std.Io.Writer.Error!void {
    const has_digest = metadata.rules_digest.len > 0;
    try out.arrayLength(member_names.len + @intFromBool(has_digest));
    try out.number(version);
    inline for (regular_names) |name| {
        const value = @field(metadata, name);
        switch (@TypeOf(value)) {
            u64 => try out.number(value),
            bool => try out.boolean(value),
            []const u8 => try if (comptime isString(name)) out.string(value) else out.binary(value),
            else => {
                try out.arrayLength(value.len);
                for (value) |item| try out.binary(item);
            },
        }
    }
    if (has_digest) try out.binary(metadata.rules_digest);
    try out.binary(tag_block);
}

/// Decode metadata. Returns null if it is corrupt, too large, or a cached response's of another
/// version.
pub fn decode(scratch: *Scratch, bytes: []const u8) Scratch.Error!?Metadata {
    if (bytes.len > bytes_max) return null;
    var reader = msgpack.Reader{ .rest = bytes };
    const metadata = read(scratch, &reader) catch |err| {
        if (err != error.Invalid) return error.OutOfMemory;
        return readUpload(bytes) catch null;
    };
    const has_all_values = metadata.vary_values.len == 0 or
        metadata.vary_values.len == metadata.vary_names.len;
    return if (reader.rest.len == 0 and has_all_values) metadata else null;
}

/// Decode the metadata of an upload that another version has stored. It has no `content_hash`.
fn readUpload(bytes: []const u8) msgpack.Error!Metadata {
    var reader = msgpack.Reader{ .rest = bytes };
    _ = try reader.arrayLength();
    if (try reader.number() == version) return error.Invalid;
    const upload: Metadata = .{
        .request_time_s = try reader.number(),
        .response_time_s = try reader.number(),
        .freshness_source = try reader.string(),
        .is_explicit = true,
    };
    return if (std.mem.eql(u8, upload.freshness_source, upload_source)) upload else error.Invalid;
}

/// Return `request_time_s` without decoding the other members.
pub fn readRequestTime(bytes: []const u8) msgpack.Error!u64 {
    var reader = msgpack.Reader{ .rest = bytes };
    _ = try reader.arrayLength();
    try reader.skip(1 + std.meta.fieldIndex(Metadata, "request_time_s").?);
    return reader.number();
}

/// Return `freshness_source` without decoding the other members.
pub fn readFreshnessSource(bytes: []const u8) msgpack.Error![]const u8 {
    var reader = msgpack.Reader{ .rest = bytes };
    _ = try reader.arrayLength();
    try reader.skip(1 + std.meta.fieldIndex(Metadata, "freshness_source").?);
    return reader.string();
}

/// Whether the origin has stated the lifetime. One from a `cap` or `force` rule counts too, because
/// it is also a limit and not an estimate.
pub fn hasOriginTtl(bytes: []const u8) bool {
    const source = readFreshnessSource(bytes) catch return true;
    if (sharing.isSetByRule(source)) {
        return std.mem.endsWith(u8, source, sharing.any_cookie_directive);
    }
    return http_headers.startsWithAny(source, &.{ "s-maxage", "max-age", "expires" });
}

/// Return `is_shared_by_rule` without decoding the other members.
pub fn readIsSharedByRule(bytes: []const u8) msgpack.Error!bool {
    var reader = msgpack.Reader{ .rest = bytes };
    _ = try reader.arrayLength();
    try reader.skip(1 + std.meta.fieldIndex(Metadata, "is_shared_by_rule").?);
    return reader.boolean();
}

const ReadError = msgpack.Error || Scratch.Error;

fn read(scratch: *Scratch, reader: *msgpack.Reader) ReadError!Metadata {
    const count = try reader.arrayLength();
    const has_digest = count == member_names.len + 1;
    if ((count != member_names.len and !has_digest) or try reader.number() != version) {
        return error.Invalid;
    }
    var metadata = Metadata{};
    inline for (regular_names) |name| {
        @field(metadata, name) = try if (comptime isString(name))
            reader.string()
        else
            readValue(@FieldType(Metadata, name), scratch, reader);
    }
    if (has_digest) metadata.rules_digest = try readValue([]const u8, scratch, reader);
    const tag_block = try readValue([]const u8, scratch, reader);
    metadata.tags = try http_headers.collect(
        scratch,
        std.mem.tokenizeScalar(u8, tag_block[0..tag_block.len -| 2], 0),
    );
    return metadata;
}

fn readValue(comptime T: type, scratch: *Scratch, reader: *msgpack.Reader) ReadError!T {
    switch (T) {
        u64 => return reader.number(),
        bool => return reader.boolean(),
        ?[]const u8 => return reader.binary(),
        []const u8 => return try reader.binary() orelse error.Invalid,
        else => {
            const count = try reader.arrayLength();
            if (count > list_length_max) return error.Invalid;
            const items = try scratch.alloc(std.meta.Elem(T), count);
            for (items) |*item| item.* = try readValue(std.meta.Elem(T), scratch, reader);
            return items;
        },
    }
}

fn isString(name: []const u8) bool {
    return std.mem.eql(u8, name, "freshness_source");
}
