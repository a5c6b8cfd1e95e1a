//! Layout of a sliced object: how its body is divided, and the cache keys of the slices.
//!
//! A manifest is stored under the object's key, with the headers and freshness but no body. Each
//! slice is a separate object. Its key has the form of a variant key, so purges match it by its
//! primary key, and it contains the manifest's random nonce, so versions are never mixed.
//!
//! Python uses these functions through `nc_slice_*` in include/neurocache.h. The key format is part
//! of the cache file format.

const std = @import("std");
const msgpack = @import("../msgpack.zig");
const object_layout = @import("../arena/object_layout.zig");
const purge = @import("purge/purge.zig");
const Slab = @import("slab.zig").Slab;
const Object = object_layout.Object;

const key_prefix = "vary:";
/// The selecting header of a slice key, with its length. No real header name has a colon.
const key_name = "6::slice";

/// Version of `Metadata` in http/caching/metadata.zig, and the index of its `complete_length`,
/// which `slice_bytes` and `slice_nonce` follow.
const meta_version = 5;
const meta_layout_index = 15;

/// Whether these bytes start like a `Metadata` of another version. Other metadata is opaque.
pub fn isOfOtherVersion(meta: []const u8) bool {
    var reader = msgpack.Reader{ .rest = meta };
    if ((reader.arrayLength() catch return false) <= meta_layout_index) return false;
    return (reader.number() catch return false) != meta_version;
}

pub const Layout = struct {
    total_bytes: u64,
    slice_bytes: u64,
    nonce: u64,

    /// Return the layout of a manifest, or null for any other object.
    pub fn of(object: *const Object) ?Layout {
        // Manifests have this flag so that code that is unaware of slices never sends their empty
        // body.
        const mask = object_layout.flag_no_direct_hit | object_layout.flag_variants;
        if (object.flags() & mask != object_layout.flag_no_direct_hit) {
            return null;
        }
        if (object.status() != 200 or object.bodyLength() != 0) return null;
        return parse(object.meta()) catch null;
    }

    fn parse(meta: []const u8) error{Invalid}!Layout {
        var reader = msgpack.Reader{ .rest = meta };
        if (try reader.arrayLength() < meta_layout_index + 3) return error.Invalid;
        if (try reader.number() != meta_version) return error.Invalid;
        try reader.skip(meta_layout_index - 1);
        const self = Layout{
            .total_bytes = try reader.number(),
            .slice_bytes = try reader.number(),
            .nonce = try reader.number(),
        };
        return if (self.slice_bytes == 0) error.Invalid else self;
    }

    /// Return the stored slice `number` of `manifest`, or null if it is missing, purged or has the
    /// wrong length. Call inside an epoch.
    pub fn find(self: Layout, slab: *Slab, manifest: *const Object, number: u64) ?*Object {
        var buffer: [object_layout.key_bytes_max]u8 = undefined;
        const key = writeKey(manifest.key(), self.nonce, number, &buffer) orelse return null;
        const slice = slab.find(slab.hashKey(key), key) orelse return null;
        if (slice.bodyLength() == lengthOf(number, self.slice_bytes, self.total_bytes)) {
            return slice;
        }
        return null;
    }
};

/// Return the length of slice `number`: `slice_bytes`, less for the last slice, and 0 beyond it.
pub fn lengthOf(number: u64, slice_bytes: u64, total_bytes: u64) u64 {
    return @min(slice_bytes, total_bytes -| number *| slice_bytes);
}

/// Write the key of slice `number` to `out`. Returns null if it does not fit.
pub fn writeKey(manifest_key: []const u8, nonce: u64, number: u64, out: []u8) ?[]const u8 {
    const primary = purge.primaryOf(manifest_key);
    const digit_count = std.math.log10_int(@max(number, 1)) + 1;
    const format = key_prefix ++ "{d}:" ++ key_name ++ "{d}:{d}{d}:{s}";
    return std.fmt.bufPrint(out, format, .{
        nonce,
        digit_count,
        number,
        primary.len,
        primary,
    }) catch null;
}

/// Return the manifest's nonce from a slice key, or null for any other key.
pub fn nonceOf(key: []const u8) ?u64 {
    if (!std.mem.startsWith(u8, key, key_prefix)) return null;
    const colon = std.mem.indexOfScalarPos(u8, key, key_prefix.len, ':') orelse return null;
    if (!std.mem.startsWith(u8, key[colon + 1 ..], key_name)) return null;
    return std.fmt.parseInt(u64, key[key_prefix.len..colon], 10) catch null;
}

export fn nc_slice_key(
    manifest_key: [*]const u8,
    key_length: u64,
    nonce: u64,
    number: u64,
    out: *[object_layout.key_bytes_max]u8,
) u64 {
    return (writeKey(manifest_key[0..key_length], nonce, number, out) orelse return 0).len;
}

export fn nc_slice_nonce(key: [*]const u8, key_length: u64, out: *u64) u32 {
    out.* = nonceOf(key[0..key_length]) orelse return 0;
    return 1;
}

test "a slice layout is read from complete metadata only" {
    const meta = "\xdc\x00\x14\x05\xce\x00\x00\x00\x01\xff\xa4none\xc2\xc3\xc2\xc2\x00" ++
        "\x91\xc4\x01a\x91\xc0\x90\xc4\x00\xc5\x00\x01b\x00" ++ "\xcd\x01\x00\xcc\x80\x07";
    try std.testing.expectEqual(
        Layout{ .total_bytes = 256, .slice_bytes = 128, .nonce = 7 },
        try Layout.parse(meta),
    );
    for (0..meta.len) |length| {
        try std.testing.expectError(error.Invalid, Layout.parse(meta[0..length]));
    }
}
