//! One version of a large file that is cached in slices. It consists of the slices that are cached
//! so far, and of its *manifest*, the cache entry with the file's headers and slice layout.

const std = @import("std");
const object_layout = @import("../../arena/object_layout.zig");
const object_registration = @import("../../slab/object_registration.zig");
const slice_layout = @import("../../slab/slice_layout.zig");
const origin_set = @import("../../upstream/origin_set.zig");
const Layout = slice_layout.Layout;
const LoopContext = @import("../../proxy/event_loop_context.zig").LoopContext;
const Object = object_layout.Object;
const Span = @import("../../http/caching/range.zig").Span;

/// Return the ID (nonce) of a new version of a file that is cached in slices. The ID is part of
/// each slice's cache key. It also encodes `member_index`, the origin server that has supplied this
/// version, so that missing slices can be requested from the same server.
pub fn makeNonce(counter: u64, member_index: u6) u64 {
    return (counter *% origin_set.members_max | member_index) & std.math.maxInt(u63);
}

/// Return the index of the origin server that has supplied a version of a sliced file, which is
/// encoded in that version's ID (`nonce`).
pub fn sourceOf(nonce: u64) u6 {
    return @intCast(nonce % origin_set.members_max);
}

/// Return a bit mask of the origins to avoid when fetching more slices of a file, because they may
/// have a different version than the cached one with the ID `nonce`. These are all origins except
/// the one that has supplied it, and except those in a preferred tier, such as a shield.
pub fn otherOrigins(set: *const origin_set.OriginSet, nonce: u64) origin_set.Mask {
    const source = sourceOf(nonce);
    if (source >= set.members.len) return 0;
    var others: origin_set.Mask = 0;
    for (set.members, 0..) |*member, index| {
        if (index != source and member.tier >= set.members[source].tier) {
            others |= @as(origin_set.Mask, 1) << @intCast(index);
        }
    }
    return others;
}

pub const File = struct {
    loop: *LoopContext,
    /// The cache entry with the file's headers and slice layout. It is pinned, so it stays readable
    /// even if it has been purged or replaced since the lookup.
    manifest: *Object,
    layout: Layout,

    pub fn numberAt(self: File, position: u64) u64 {
        return position / self.layout.slice_bytes;
    }

    pub fn spanOf(self: File, number: u64) Span {
        return .{
            .offset = number * self.layout.slice_bytes,
            .length = slice_layout.lengthOf(
                number,
                self.layout.slice_bytes,
                self.layout.total_bytes,
            ),
        };
    }

    pub fn writeKey(self: File, number: u64, out: *[object_layout.key_bytes_max]u8) ?[]const u8 {
        return slice_layout.writeKey(self.manifest.key(), self.layout.nonce, number, out);
    }

    /// Return the slice with this number if it is cached or is being written, and otherwise null.
    /// It is not pinned, so it is valid only during the current iteration of the event loop.
    pub fn find(self: File, number: u64) ?*Object {
        const slab = self.loop.slab;
        var buffer: [object_layout.key_bytes_max]u8 = undefined;
        const key = self.writeKey(number, &buffer) orelse return null;
        // A finished slice enters the cache's index before it leaves the table of active fills.
        // Looking at that table first therefore cannot miss it.
        const fill = self.loop.shared.active_fills.find(
            slab,
            &self.loop.shared.purge_history,
            slab.hashKey(key),
            key,
        );
        if (fill) |pinned| slab.unpin(pinned);
        const slice = self.layout.find(slab, self.manifest, number) orelse return fill;
        return if (slice.isDamaged()) fill else slice;
    }

    /// Whether a cache lookup still finds this version of the sliced file, because it has not been
    /// purged, evicted or replaced.
    pub fn isCurrent(self: File) bool {
        const key = self.manifest.key();
        const present = self.loop.slab.find(self.loop.slab.hashKey(key), key) orelse return false;
        return (Layout.of(present) orelse return false).nonce == self.layout.nonce;
    }

    /// Remove this version of a sliced file from the cache, by deleting the entry through which its
    /// slices are found. Returns false if it was already gone.
    pub fn remove(self: File) bool {
        if (!self.isCurrent()) return false;
        object_registration.delete(self.loop.slab, self.manifest.key()) catch return false;
        return true;
    }
};
