//! The S3-FIFO eviction policy: a small and a main FIFO queue, plus a ghost queue.
//!
//! A hit only increments a counter, which is examined when the object comes up for eviction. As in
//! libCacheSim, objects inserted before the first eviction overflow from the small queue into the
//! main queue.
//!
//! Source: Yang et al., "FIFO queues are all you need for cache eviction", SOSP 2023, algorithm 1.

const eviction_list = @import("list.zig");
const Ghost = @import("ghost.zig").Ghost;
const List = eviction_list.List;

/// Maximum number of objects examined to find one victim. Beyond it, an object is evicted even if
/// it was hit, so that a queue of hot objects cannot hold the lock for a full pass.
pub const steps_max = 4096;

const place_small = 0;
const place_main = 1;

pub const S3Fifo = struct {
    small: List = .{},
    main: List = .{},
    small_bytes_max: u64 = 0,
    main_bytes_max: u64 = 0,
    /// Hits in the small queue that promote an object to the main queue.
    promote_hits: u8 = 2,
    has_evicted: bool = false,

    pub fn insert(self: *S3Fifo, store: anytype, ghost: *Ghost, ref: u32) void {
        const node = store.node(ref);
        const overflows = !self.has_evicted and self.small.bytes >= self.small_bytes_max;
        const before = ghost.take(store.hash(ref));
        const is_main = before != null or overflows or node.frequency > self.promote_hits;
        if (node.frequency == 0) {
            node.frequency = if (before) |count| count +| 1 else 1;
        }
        node.setQueue(if (is_main) place_main else place_small);
        const list = if (is_main) &self.main else &self.small;
        list.pushNewest(store, ref);
    }

    pub fn remove(self: *S3Fifo, store: anytype, ref: u32) void {
        self.listOf(store, ref).remove(store, ref);
    }

    pub fn listOf(self: *S3Fifo, store: anytype, ref: u32) *List {
        return if (isInMain(store, ref)) &self.main else &self.small;
    }

    pub fn isInMain(store: anytype, ref: u32) bool {
        return store.node(ref).queue() == place_main;
    }

    pub fn victim(self: *S3Fifo, store: anytype) u32 {
        self.has_evicted = true;
        const total = @as(u64, self.small.count) + self.main.count;
        for (0..@min(steps_max, 4 * total)) |_| {
            const from_main = self.main.bytes > self.main_bytes_max or self.small.count == 0;
            const list = if (from_main) &self.main else &self.small;
            const ref = list.oldest;
            if (ref == 0) return 0;
            const hits = store.hits(ref).load(.monotonic);
            if (store.isPinned(ref)) {
                list.moveToNewest(store, ref);
            } else if (from_main and hits != 0) {
                store.hits(ref).store(@min(hits, 3) - 1, .monotonic);
                list.moveToNewest(store, ref);
            } else if (!from_main and hits >= self.promote_hits) {
                store.hits(ref).store(0, .monotonic);
                self.small.remove(store, ref);
                store.node(ref).setQueue(place_main);
                self.main.pushNewest(store, ref);
            } else {
                return ref;
            }
        }
        const ref = eviction_list.firstFree(store, self.small.oldest);
        return if (ref != 0) ref else eviction_list.firstFree(store, self.main.oldest);
    }

    /// Add an object to the ghost queue if it is being evicted from the small queue.
    pub fn remember(store: anytype, ghost: *Ghost, ref: u32) void {
        if (isInMain(store, ref)) return;
        ghost.push(store.hash(ref), store.bytes(ref), store.node(ref).frequency);
    }
};
