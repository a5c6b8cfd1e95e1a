//! Key comparison for index candidates, and batched lookups with software prefetching.
//!
//! Nothing here takes a lock or counts as an access.

const std = @import("std");
const key_hash = @import("key_hash.zig");
const object_layout = @import("../arena/object_layout.zig");
const Object = object_layout.Object;
const Slab = @import("slab.zig").Slab;

/// One key of a `findMany` batch, and its result.
pub const Lookup = struct { key: []const u8, object: ?*Object = null };

/// Lookups per group, about the number of cache misses that a core can have in flight.
const group_size = 16;

/// Context for `Index.find` that accepts the object with this key.
pub const KeyIs = struct {
    slab: *const Slab,
    hash: u64,
    key: []const u8,

    pub inline fn accepts(self: KeyIs, ref: u32) bool {
        const object = self.slab.pages.object(ref);
        // Fetch the following cache lines, which hold the key, while the hash is loading.
        prefetchKey(object, self.key.len);
        if (object.hash != self.hash) return false;
        return std.mem.eql(u8, object.key(), self.key);
    }
};

inline fn prefetchObject(slab: *const Slab, ref: u32, key_length: usize) void {
    const object = slab.pages.object(ref);
    @prefetch(object, .{});
    prefetchKey(object, key_length);
}

/// Prefetch the second, and if needed the third, cache line of an object for a key of this length.
inline fn prefetchKey(object: *const Object, key_length: usize) void {
    const bytes: [*]const u8 = @ptrCast(object);
    @prefetch(bytes + object_layout.unit_bytes, .{});
    if (object_layout.header_bytes + key_length > 2 * object_layout.unit_bytes) {
        @prefetch(bytes + 2 * object_layout.unit_bytes, .{});
    }
}

/// Look up many keys like `Slab.find`, overlapping their CPU cache misses. With millions of objects
/// this is several times faster per key. Call between `enter` and `leave`.
pub fn findMany(slab: *Slab, wanted: []Lookup) void {
    var rest = wanted;
    while (rest.len != 0) {
        const group = rest[0..@min(rest.len, group_size)];
        rest = rest[group.len..];
        findGroup(slab, group);
    }
}

/// Run each step for all keys before the next, so that their dependency chains overlap.
fn findGroup(slab: *Slab, group: []Lookup) void {
    // Index references are inside the arena, and no group is longer than the arrays.
    @setRuntimeSafety(false);
    var hashes: [group_size]u64 = undefined;
    var refs: [group_size]u32 = undefined;
    for (group, hashes[0..group.len]) |*want, *hash| {
        hash.* = key_hash.low(want.key, &slab.hash_key);
    }
    // Use a separate loop: a prefetch waits for its TLB miss, and only nearby ones overlap.
    for (hashes[0..group.len]) |hash| slab.index.prefetch(hash);
    for (group, hashes[0..group.len], refs[0..group.len]) |*want, hash, *ref| {
        ref.* = slab.index.likely(hash);
        if (ref.* != 0) prefetchObject(slab, ref.*, want.key.len);
    }
    for (group, hashes[0..group.len], refs[0..group.len]) |*want, hash, *ref| {
        if (ref.* != 0) continue;
        ref.* = slab.index.likelyElsewhere(hash);
        if (ref.* != 0) prefetchObject(slab, ref.*, want.key.len);
    }
    for (group, hashes[0..group.len], refs[0..group.len]) |*want, hash, ref| {
        const is_match = ref != 0 and
            (KeyIs{ .slab = slab, .hash = hash, .key = want.key }).accepts(ref);
        if (is_match) {
            const object = slab.pages.object(ref);
            want.object = if (slab.purge.match(object) == .none) object else null;
        } else {
            want.object = slab.find(.{ .lo = hash, .hi = 0 }, want.key);
        }
    }
}
