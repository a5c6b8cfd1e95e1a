//! Lookups by key: the comparison behind each candidate of the index, and many keys at once.
//!
//! Owns what is fetched ahead of its use. Never: locks, or counts an access (see slab.zig).

const std = @import("std");
const key_hash = @import("key_hash.zig");
const object_module = @import("../arena/object.zig");
const Object = object_module.Object;
const Slab = @import("slab.zig").Slab;

/// One key of `findMany`, and what it gave.
pub const Wanted = struct { key: []const u8, object: ?*Object = null };

/// Lookups whose memory accesses overlap: about what a core has in flight at once.
const group_size = 16;

/// Whether an object has this key, for `Index.find`.
pub const KeyIs = struct {
    slab: *const Slab,
    hash: u64,
    key: []const u8,

    pub inline fn accepts(self: KeyIs, ref: u32) bool {
        const object = self.slab.pages.object(ref);
        // The lengths and the key stand in the next lines: fetched while the hash arrives.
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

/// Asks for the lines behind the first one that hold a key of this length, as far as many keys reach.
inline fn prefetchKey(object: *const Object, key_length: usize) void {
    const bytes: [*]const u8 = @ptrCast(object);
    @prefetch(bytes + object_module.unit_bytes, .{});
    if (object_module.header_bytes + key_length > 2 * object_module.unit_bytes) {
        @prefetch(bytes + 2 * object_module.unit_bytes, .{});
    }
}

/// `Slab.find` for many keys at once; their misses of the processor's caches overlap, which makes a lookup among
/// millions of objects several times cheaper. Call between enter and leave.
pub fn findMany(slab: *Slab, wanted: []Wanted) void {
    var rest = wanted;
    while (rest.len != 0) {
        const group = rest[0..@min(rest.len, group_size)];
        rest = rest[group.len..];
        findGroup(slab, group);
    }
}

/// Step by step for all of them, not key by key: hashing is a chain, and chains side by side overlap too.
fn findGroup(slab: *Slab, group: []Wanted) void {
    // As in Index.find: references of the index are inside the arena, and no group is longer than the arrays.
    @setRuntimeSafety(false);
    var hashes: [group_size]u64 = undefined;
    var refs: [group_size]u32 = undefined;
    for (group, hashes[0..group.len]) |*want, *hash| hash.* = key_hash.low(want.key, &slab.hash_key);
    // In a loop of their own: a prefetch waits for its page's address, and only near neighbours wait together.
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
        const is_match = ref != 0 and (KeyIs{ .slab = slab, .hash = hash, .key = want.key }).accepts(ref);
        if (is_match) {
            const object = slab.pages.object(ref);
            want.object = if (slab.purge.strike(object) == .none) object else null;
        } else want.object = slab.find(.{ .lo = hash, .hi = 0 }, want.key);
    }
}
