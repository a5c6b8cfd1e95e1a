//! One version of a sliced file: its manifest and the slices that are cached.

const std = @import("std");
const object_layout = @import("../../arena/object_layout.zig");
const object_registration = @import("../../slab/object_registration.zig");
const slice_layout = @import("../../slab/slice_layout.zig");
const origin_set = @import("../../upstream/origin_set.zig");
const Layout = slice_layout.Layout;
const LoopContext = @import("../../proxy/event_loop_context.zig").LoopContext;
const Object = object_layout.Object;
const Span = @import("../../http/caching/range.zig").Span;

/// Return a manifest nonce that also records which member of the origin set has this version.
pub fn makeNonce(counter: u64, member_index: u6) u64 {
    return (counter *% origin_set.members_max | member_index) & std.math.maxInt(u63);
}

/// Return the member of the origin set that a manifest nonce records.
pub fn sourceOf(nonce: u64) u6 {
    return @intCast(nonce % origin_set.members_max);
}

/// Return the origins that may have another version of the file than the one with this nonce. These
/// are all origins except the one that has supplied it, and except those in a preferred tier, such
/// as a shield.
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
    /// Pinned. It may have been purged or replaced since.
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

    /// Return a slice that is stored or being filled. It is valid in this iteration.
    pub fn find(self: File, number: u64) ?*Object {
        const slab = self.loop.slab;
        var buffer: [object_layout.key_bytes_max]u8 = undefined;
        const key = self.writeKey(number, &buffer) orelse return null;
        // A fill is indexed before it is unlisted, so this order cannot miss it.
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

    /// Whether new requests still find this version.
    pub fn isCurrent(self: File) bool {
        const key = self.manifest.key();
        const present = self.loop.slab.find(self.loop.slab.hashKey(key), key) orelse return false;
        return (Layout.of(present) orelse return false).nonce == self.layout.nonce;
    }

    /// Delete the manifest, which makes the slices unreachable. Returns false if it was gone
    /// already.
    pub fn remove(self: File) bool {
        if (!self.isCurrent()) return false;
        object_registration.delete(self.loop.slab, self.manifest.key()) catch return false;
        return true;
    }
};
