//! Feed of index changes, which Python uses to announce objects to other nodes.
//!
//! Changes go into a bounded ring under the slab lock. Writers never block: if the ring is full,
//! the new change is dropped and counted, and the consumer rescans all objects. The feed is off
//! until `watch` is called.

const std = @import("std");
const assert = std.debug.assert;
const anonymous_mappings = @import("../anonymous_mappings.zig");
const object_layout = @import("../arena/object_layout.zig");
const Slab = @import("slab.zig").Slab;
const Object = object_layout.Object;
const Blake2b128 = std.crypto.hash.blake2.Blake2b128;

/// Maximum ring size. A larger ring would amount to a copy of the index.
pub const count_max = 1 << 20;

pub const Kind = enum(u32) { stored = 1, removed = 2, refreshed = 3 };

/// Mirrors `nc_change`.
pub const Change = extern struct {
    object: u64,
    key: [16]u8,
    kind: Kind,
    reserved: u32 = 0,
};

/// Return the BLAKE2b digest of a key. Unlike the index hash, which uses a per-arena secret, it is
/// the same on all nodes. Mirrored by `hash_key` in
/// neuro/cluster/metadata/control_plane_interfaces.py.
pub fn digestOf(key: []const u8) [16]u8 {
    var out: [16]u8 = undefined;
    Blake2b128.hash(key, &out, .{ .context = "nc-cache-key\x00\x00\x00\x00".* });
    return out;
}

pub const Changes = struct {
    ring: anonymous_mappings.Table(Change) = .{},
    head: u64 = 0,
    tail: u64 = 0,
    dropped: u64 = 0,

    pub fn deinit(self: *Changes) void {
        self.ring.deinit();
    }
};

/// Restart the feed with an empty ring of `count` changes. 0 turns it off.
pub fn watch(slab: *Slab, count: u32) error{ NoMemory, Invalid }!void {
    if (count > count_max) return error.Invalid;
    var ring: anonymous_mappings.Table(Change) = .{};
    if (count != 0) ring = try anonymous_mappings.Table(Change).init(&slab.failpoint, count);
    slab.lock();
    var old = slab.changes;
    slab.changes = .{ .ring = ring };
    slab.unlock();
    old.deinit();
}

/// Append a change to the feed. Requires the slab lock.
pub fn record(slab: *Slab, object: *Object, kind: Kind) void {
    assert(slab.mutex.isHeld());
    const self = &slab.changes;
    if (self.ring.items.len == 0) return;
    assert(self.head - self.tail <= self.ring.items.len);
    if (self.head - self.tail == self.ring.items.len) {
        self.dropped += 1;
        return;
    }
    self.ring.items[self.head % self.ring.items.len] = .{
        .object = slab.handleOf(object),
        .key = digestOf(object.key()),
        .kind = kind,
    };
    self.head += 1;
}

/// Move the oldest changes to `out` and return their count. `dropped` receives the number lost
/// since the last call.
pub fn poll(slab: *Slab, out: []Change, dropped: *u64) u32 {
    slab.lock();
    defer slab.unlock();
    const self = &slab.changes;
    const count = @min(out.len, self.head - self.tail);
    for (out[0..count]) |*change| {
        change.* = self.ring.items[self.tail % self.ring.items.len];
        self.tail += 1;
    }
    dropped.* = self.dropped;
    self.dropped = 0;
    return @intCast(count);
}
