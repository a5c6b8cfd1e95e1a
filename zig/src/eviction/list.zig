//! Intrusive doubly linked queue of objects.
//!
//! Objects are reached through a duck-typed `store`, so the slab (nodes in object headers) and the
//! simulator (nodes in a table) run the same code. Reference 0 means none. A store provides:
//! - `node(ref) *Node` and `usage(ref) *Usage`
//! - `hash(ref) u64` and `bytes(ref) u64`
//! - `uselessFrom(ref) u32`, the wall-clock second from which the object cannot be served
//! - `isPinned(ref) bool`
//! - `choose(ref, candidate, features, logits) u8`, which selects one of the actor's leases

const std = @import("std");
const Atomic = std.atomic.Value;
const Traits = @import("miss_cost.zig").Traits;

/// The part of an object's eviction state that is in its header. Only writers modify it. The links
/// are atomic because slab readers load them: during a fill they hold the declared body length.
pub const Node = extern struct {
    next_link: Atomic(u32) = .init(0),
    prev_link: Atomic(u32) = .init(0),
    traits: Traits = .{},
    /// Saturating count of requests, without the hits in `Usage`. 0 until the object is stored.
    frequency: u16 = 0,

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
};

pub const List = struct {
    newest: u32 = 0,
    oldest: u32 = 0,
    count: u32 = 0,

    pub fn pushNewest(self: *List, store: anytype, ref: u32) void {
        const node = store.node(ref);
        node.setPrev(0);
        node.setNext(self.newest);
        if (self.newest != 0) store.node(self.newest).setPrev(ref) else self.oldest = ref;
        self.newest = ref;
        self.count += 1;
    }

    pub fn remove(self: *List, store: anytype, ref: u32) void {
        const node = store.node(ref);
        const newer = node.prev();
        const older = node.next();
        if (newer != 0) store.node(newer).setNext(older) else self.newest = older;
        if (older != 0) store.node(older).setPrev(newer) else self.oldest = newer;
        self.count -= 1;
    }

    /// Link `to` in place of `from`. The node of `to` must already be a copy of that of `from`.
    pub fn replace(self: *List, store: anytype, from: u32, to: u32) void {
        const node = store.node(to);
        if (node.prev() != 0) store.node(node.prev()).setNext(to) else self.newest = to;
        if (node.next() != 0) store.node(node.next()).setPrev(to) else self.oldest = to;
        std.debug.assert(self.newest != from and self.oldest != from);
    }
};
