//! Approximate priority queue for GDSF: one FIFO per rounded value, plus a tournament tree.
//!
//! An object of value w inserted while the floor is L gets rank L + w. The lowest rank is evicted
//! first and raises the floor to that rank (Greedy-Dual aging, which needs no update of stored
//! objects). All objects in a FIFO have the same value, so each FIFO is already sorted by rank and
//! only its oldest object enters the tournament. An insertion costs one list operation, plus one
//! tree path if the oldest object changes. An object stores only 16 bits of its rank: rank - floor
//! is at most a few times the FIFO's value, so the floor determines the rest.
//!
//! Sources: Cherkasova, "Improving WWW proxies performance with Greedy-Dual-Size-Frequency", HP
//! 1998; Ghandeharizadeh et al., "CAMP", Middleware 2014, for queues of rounded values.

const std = @import("std");
const List = @import("list.zig").List;

/// Base-2 logarithm of the number of queues per power of two.
pub const step_bits = 4;
pub const steps = 1 << step_bits;
pub const queue_count = 64 * steps;
/// Value of one access to a one-byte object. Leaves 23 bits for frequency and 40 for size.
pub const value_unit: u64 = 1 << 40;
/// Ranks grow without bound. With steep values (up to 2^60), a tiny cache would overflow 64 bits
/// within a day.
pub const Rank = u128;
const never = std.math.maxInt(Rank);
/// Precision of ranks relative to their queue's value, in bits. A rank is at most twice the value
/// above the floor, so the 16 stored bits identify it.
const resolution_bits = 13;

/// Return the queue for a value. There are `steps` queues per power of two.
pub fn queueOf(value: u64) u16 {
    if (value < steps) return @intCast(value);
    const exponent: u6 = @intCast(63 - @clz(value));
    const step: u16 = @intCast(value >> (exponent - step_bits) & (steps - 1));
    return (@as(u16, exponent) - step_bits + 1) * steps + step;
}

/// Return the value assigned to all objects in a queue, which is the lowest that maps to it.
pub fn valueOf(queue: u16) u64 {
    if (queue < 2 * steps) return queue;
    const exponent: u6 = @intCast(queue / steps + step_bits - 1);
    return (@as(u64, steps) + queue % steps) << (exponent - step_bits);
}

fn shiftOf(queue: u16) u7 {
    const exponent = queue / steps + step_bits - 1;
    return @intCast(exponent -| resolution_bits);
}

pub const Ranks = struct {
    queues: [queue_count]List = @splat(.{}),
    /// Tournament tree holding the minimum rank of each subtree. Queue q is leaf queue_count + q.
    tree: [2 * queue_count]Rank = @splat(never),
    floor: Rank = 0,
    count: u32 = 0,
    bytes: u64 = 0,

    pub fn push(self: *Ranks, store: anytype, ref: u32, value: u64) void {
        const queue = queueOf(value);
        const shift = shiftOf(queue);
        const node = store.node(ref);
        node.setQueue(queue);
        node.priority = @truncate((self.floor >> shift) + (valueOf(queue) >> @intCast(shift)));
        const list = &self.queues[queue];
        list.pushNewest(store, ref);
        self.count += 1;
        self.bytes += store.bytes(ref);
        if (list.oldest == ref) self.refresh(store, queue);
    }

    pub fn remove(self: *Ranks, store: anytype, ref: u32) void {
        const queue = store.node(ref).queue();
        const list = &self.queues[queue];
        const was_oldest = list.oldest == ref;
        list.remove(store, ref);
        self.count -= 1;
        self.bytes -= store.bytes(ref);
        if (was_oldest) self.refresh(store, queue);
    }

    /// Return the object with the lowest rank, or 0 if there is none.
    pub fn lowest(self: *const Ranks) u32 {
        if (self.tree[1] == never) return 0;
        var at: usize = 1;
        while (at < queue_count) {
            at = if (self.tree[2 * at] <= self.tree[2 * at + 1]) 2 * at else 2 * at + 1;
        }
        return self.queues[at - queue_count].oldest;
    }

    /// Raise the floor to the lowest rank, before that object is evicted or reinserted.
    pub fn lift(self: *Ranks) void {
        if (self.tree[1] != never) self.floor = @max(self.floor, self.tree[1]);
    }

    fn rankOf(self: *const Ranks, store: anytype, ref: u32) Rank {
        const node = store.node(ref);
        const shift = shiftOf(node.queue());
        const base = self.floor >> shift;
        const ahead: i16 = @bitCast(node.priority -% @as(u16, @truncate(base)));
        const magnitude = @abs(ahead);
        return (if (ahead < 0) base -| magnitude else base + magnitude) << shift;
    }

    /// Whether the object has lost at most half of its value to aging since it was inserted.
    pub fn isFresh(self: *const Ranks, store: anytype, ref: u32) bool {
        const left = self.rankOf(store, ref) -| self.floor;
        return 2 * left >= valueOf(store.node(ref).queue());
    }

    /// Replace `from` with its copy `to`. The rank is the same, so the tree does not change.
    pub fn replace(self: *Ranks, store: anytype, from: u32, to: u32) void {
        self.queues[store.node(from).queue()].replace(store, from, to);
    }

    fn refresh(self: *Ranks, store: anytype, queue: u16) void {
        const oldest = self.queues[queue].oldest;
        var at: usize = queue_count + @as(usize, queue);
        self.tree[at] = if (oldest == 0) never else self.rankOf(store, oldest);
        while (at > 1) {
            at /= 2;
            const low = @min(self.tree[2 * at], self.tree[2 * at + 1]);
            if (self.tree[at] == low) break;
            self.tree[at] = low;
        }
    }
};
