//! The LRU eviction policy.
//!
//! In the slab this is second chance (CLOCK): a hit only marks the object, which moves to the front
//! when it comes up for eviction. `hit` implements textbook LRU for the simulator's eager mode.

const eviction_list = @import("list.zig");
const List = eviction_list.List;
const steps_max = @import("s3_fifo.zig").steps_max;

pub const Lru = struct {
    queue: List = .{},

    pub fn insert(self: *Lru, store: anytype, ref: u32) void {
        self.queue.pushNewest(store, ref);
    }

    pub fn hit(self: *Lru, store: anytype, ref: u32) void {
        self.queue.moveToNewest(store, ref);
    }

    pub fn remove(self: *Lru, store: anytype, ref: u32) void {
        self.queue.remove(store, ref);
    }

    pub fn victim(self: *Lru, store: anytype) u32 {
        for (0..@min(steps_max, 2 * @as(u64, self.queue.count))) |_| {
            const ref = self.queue.oldest;
            if (!store.isPinned(ref) and eviction_list.takeHits(store, ref) == 0) return ref;
            self.queue.moveToNewest(store, ref);
        }
        return eviction_list.firstFree(store, self.queue.oldest);
    }
};
