//! Intrusive doubly linked queue of objects, shared by all eviction policies.
//!
//! Nodes are reached through a duck-typed `store`, so the slab (nodes in object headers) and the
//! simulator (nodes in a table) run the same code. A store provides node(ref) *Node, hits(ref)
//! *Atomic(u8), bytes(ref) u64, hash(ref) u64 and isPinned(ref) bool. Reference 0 means none.

const std = @import("std");
const Atomic = std.atomic.Value;

/// Per-object state of an eviction policy. Only writers modify it. The links are atomic because
/// slab readers load them: during a fill they hold the declared body length.
pub const Node = extern struct {
    next_link: Atomic(u32) = .init(0),
    prev_link: Atomic(u32) = .init(0),
    /// Low bits of the object's rank; see priority_queues.zig.
    priority: u16 = 0,
    /// Queue number. During a policy switch, the top bit selects the old or the new policy.
    place: u16 = 0,
    /// Saturating access count. 0 means that no policy has seen the object yet.
    frequency: u16 = 0,

    const side_bit: u16 = 1 << 15;

    /// Return the next older object.
    pub inline fn next(self: *const Node) u32 {
        return self.next_link.load(.monotonic);
    }
    pub inline fn setNext(self: *Node, ref: u32) void {
        self.next_link.store(ref, .release);
    }
    /// Return the next newer object.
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

    /// Link `to` in place of `from`. The node of `to` must already be a copy of that of `from`.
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

/// Return an object's hit count and reset it to 0.
pub fn takeHits(store: anytype, ref: u32) u8 {
    const hits = store.hits(ref);
    const count = hits.load(.monotonic);
    if (count != 0) hits.store(0, .monotonic);
    return count;
}

/// Maximum number of pinned objects that a search skips.
const pinned_steps_max = 1024;

/// Return the oldest unpinned object from `start` on, or 0 if there is none within the limit.
pub fn firstFree(store: anytype, start: u32) u32 {
    var ref = start;
    for (0..pinned_steps_max) |_| {
        if (ref == 0 or !store.isPinned(ref)) return ref;
        ref = store.node(ref).prev();
    }
    return 0;
}
