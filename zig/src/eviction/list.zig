//! A queue of objects in the order in which they came, linked through their eviction nodes.
//!
//! Owns: the node that each object carries and the list that links them. Never: chooses a victim, and
//! never knows where nodes live: a Store gives them by reference, so that the slab (nodes in object
//! headers) and the simulator (nodes in a table) run the very same code.
//!
//! A Store has: node(ref) *Node, hits(ref) *Atomic(u8), bytes(ref) u64, hash(ref) u64 and
//! isPinned(ref) bool. Reference 0 is none.

const std = @import("std");
const Atomic = std.atomic.Value;

/// What a policy keeps in each object. Only the write side touches it; the links are atomic because the
/// slab's readers may look at them (they hold the promised length of an object that is being filled).
pub const Node = extern struct {
    next_link: Atomic(u32) = .init(0),
    prev_link: Atomic(u32) = .init(0),
    /// Low bits of the object's rank, see eviction/priority_queues.zig.
    priority: u16 = 0,
    /// Which queue of the policy; the highest bit tells which of two policies during a change.
    place: u16 = 0,
    /// Accesses counted so far, saturating; 0: no policy has seen the object yet.
    frequency: u16 = 0,

    const side_bit: u16 = 1 << 15;

    /// Toward older objects.
    pub inline fn next(self: *const Node) u32 {
        return self.next_link.load(.monotonic);
    }
    pub inline fn setNext(self: *Node, ref: u32) void {
        self.next_link.store(ref, .release);
    }
    /// Toward newer objects.
    pub inline fn prev(self: *const Node) u32 {
        return self.prev_link.load(.monotonic);
    }
    pub inline fn setPrev(self: *Node, ref: u32) void {
        self.prev_link.store(ref, .release);
    }

    pub fn queue(self: *const Node) u16 {
        return self.place & ~side_bit;
    }

    pub fn setQueue(self: *Node, at: u16) void {
        self.place = self.place & side_bit | at;
    }

    pub fn side(self: *const Node) u1 {
        return @intCast(self.place >> 15);
    }

    pub fn setSide(self: *Node, to: u1) void {
        self.place = @as(u16, to) << 15;
    }
};

pub const List = struct {
    newest: u32 = 0,
    oldest: u32 = 0,
    count: u32 = 0,
    bytes: u64 = 0,

    pub fn pushNewest(self: *List, store: anytype, ref: u32) void {
        const node = store.node(ref);
        node.setPrev(0);
        node.setNext(self.newest);
        if (self.newest != 0) store.node(self.newest).setPrev(ref) else self.oldest = ref;
        self.newest = ref;
        self.count += 1;
        self.bytes += store.bytes(ref);
    }

    pub fn remove(self: *List, store: anytype, ref: u32) void {
        const node = store.node(ref);
        const newer = node.prev();
        const older = node.next();
        if (newer != 0) store.node(newer).setNext(older) else self.newest = older;
        if (older != 0) store.node(older).setPrev(newer) else self.oldest = newer;
        self.count -= 1;
        self.bytes -= store.bytes(ref);
    }

    /// `to` has a copy of the node of `from` and stands where it stood.
    pub fn replace(self: *List, store: anytype, from: u32, to: u32) void {
        const node = store.node(to);
        if (node.prev() != 0) store.node(node.prev()).setNext(to) else self.newest = to;
        if (node.next() != 0) store.node(node.next()).setPrev(to) else self.oldest = to;
        std.debug.assert(self.newest != from and self.oldest != from);
    }

    pub fn moveToNewest(self: *List, store: anytype, ref: u32) void {
        if (self.newest == ref) return;
        self.remove(store, ref);
        self.pushNewest(store, ref);
    }
};

/// Takes the hits counted since the last call.
pub fn takeHits(store: anytype, ref: u32) u8 {
    const hits = store.hits(ref);
    const count = hits.load(.monotonic);
    if (count != 0) hits.store(0, .monotonic);
    return count;
}

/// Objects passed over for being pinned before a search gives up.
const pinned_steps_max = 1024;

/// The first object from `start` toward newer ones that is not pinned; 0 when there is none near.
pub fn firstFree(store: anytype, start: u32) u32 {
    var ref = start;
    for (0..pinned_steps_max) |_| {
        if (ref == 0 or !store.isPinned(ref)) return ref;
        ref = store.node(ref).prev();
    }
    return 0;
}
