//! Ranked queues: objects by worth per byte, the least worthy first, at a bounded cost.
//!
//! Owns: one queue for each worth (`steps` to each power of two) and a tournament over their oldest objects.
//! Never: decides what an object is worth, its caller does.
//!
//! An object of worth w that is placed while the floor stands at L has rank L + w; the lowest rank goes
//! first and lifts the floor to its own (greedy dual: worth ages without touching what is stored). All
//! objects of a queue have the same worth, so a queue is in the order of rank by itself, and only the
//! oldest ones compete: a placement costs one list operation, and a path of the tournament when it
//! changes who is the oldest. An object keeps 16 bits of its rank: rank - floor is at most a few times
//! the queue's worth, so the rest follows from the floor.
//!
//! Source: Cherkasova, "Improving WWW proxies performance with Greedy-Dual-Size-Frequency", HP 1998;
//! queues of rounded worth: Ghandeharizadeh et al., "CAMP", Middleware 2014.

const std = @import("std");
const List = @import("list.zig").List;

/// Queues to a power of two, as a power of two.
pub const step_bits = 4;
pub const steps = 1 << step_bits;
pub const queue_count = 64 * steps;
/// Worth of one access to one byte: leaves 23 bits for frequency and 40 for size.
pub const worth_unit: u64 = 1 << 40;
/// Ranks are sums without end: of steep worth (up to 2^60) 64 bits would not last a day of a tiny cache.
pub const Rank = u128;
const never = std.math.maxInt(Rank);
/// Bits of a worth that its queue's ranks resolve. A rank stands at most twice the worth above the floor, so an
/// object's 16 bits of it tell which.
const resolution_bits = 13;

/// Queue of a worth: `steps` to each power of two.
pub fn queueOf(worth: u64) u16 {
    if (worth < steps) return @intCast(worth);
    const exponent: u6 = @intCast(63 - @clz(worth));
    const step: u16 = @intCast(worth >> (exponent - step_bits) & (steps - 1));
    return (@as(u16, exponent) - step_bits + 1) * steps + step;
}

/// The worth that all objects of a queue count with: the least that belongs to it.
pub fn worthOf(queue: u16) u64 {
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
    /// Lowest rank below each node of a full binary tree; leaf q is at queue_count + q.
    tree: [2 * queue_count]Rank = @splat(never),
    floor: Rank = 0,
    count: u32 = 0,
    bytes: u64 = 0,

    pub fn push(self: *Ranks, store: anytype, ref: u32, worth: u64) void {
        const queue = queueOf(worth);
        const shift = shiftOf(queue);
        const node = store.node(ref);
        node.setQueue(queue);
        node.priority = @truncate((self.floor >> shift) + (worthOf(queue) >> @intCast(shift)));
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

    /// The object of the lowest rank; 0 when there is none.
    pub fn lowest(self: *const Ranks) u32 {
        if (self.tree[1] == never) return 0;
        var at: usize = 1;
        while (at < queue_count) at = if (self.tree[2 * at] <= self.tree[2 * at + 1]) 2 * at else 2 * at + 1;
        return self.queues[at - queue_count].oldest;
    }

    pub fn lowestRank(self: *const Ranks) Rank {
        return self.tree[1];
    }

    /// The rank that an object of this worth would get now.
    pub fn rankFor(self: *const Ranks, worth: u64) Rank {
        const queue = queueOf(worth);
        const shift = shiftOf(queue);
        return ((self.floor >> shift) + (worthOf(queue) >> @intCast(shift))) << shift;
    }

    /// Lifts the floor to the lowest rank: its object was looked at, and goes or is placed anew.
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

    /// Has less than half of the worth that it was placed with aged away?
    pub fn isFresh(self: *const Ranks, store: anytype, ref: u32) bool {
        const left = self.rankOf(store, ref) -| self.floor;
        return 2 * left >= worthOf(store.node(ref).queue());
    }

    /// `to` has a copy of the node of `from`, rank included: who competes does not change.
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
