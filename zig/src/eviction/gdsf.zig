//! GDSF, and its kin: the object of the least worth per byte goes first.
//!
//! Owns: what an object is worth and its place in the ranked queues. Never: decides how to weigh object
//! hits against byte hits; that is a knob, which eviction/adaptive.zig turns.
//!
//! An object accessed f times that takes b bytes is worth f / b to whoever counts hits, and f / m to
//! whoever counts bytes (m: mean size of what is stored, so that both are in the same unit). The knob
//! `object_weight` blends the two; 1000 permille is GDSF. Two more knobs, off in GDSF:
//! - `newcomer`: an object without a past counts as so much of an access, so that those who come once
//!   leave soon (what S3-FIFO's small queue does);
//! - `history`: the ghost queue keeps the frequencies of what was evicted, for so many objects as a
//!   permille of those stored. Who comes back goes on where it was;
//! - `is_steep`: worth to the power of 3/2, so that what is worth more stays longer against what is new.
//!   Suits traffic whose popularity hardly changes.
//!
//! Hits are seen when an object comes up for eviction: it is then placed anew by its new frequency.
//!
//! Source: Cherkasova, "Improving WWW proxies performance with Greedy-Dual-Size-Frequency", HP 1998.

const std = @import("std");
const lists = @import("list.zig");
const rank = @import("priority_queues.zig");
const Ghost = @import("ghost.zig").Ghost;
const steps_max = @import("fifo.zig").steps_max;

/// Fractions of an access that frequencies are counted in, as a power of two.
const fraction_bits = 4;

/// Objects remembered at least: a past of fewer would hardly ever be met again.
const remembered_min = 64;

/// What an advisor turns while the policy runs.
pub const Knobs = struct { object_weight: u32 = 1000, history: u32 = 0, is_steep: bool = false };

pub const Worth = struct {
    ranks: rank.Ranks = .{},
    knobs: Knobs = .{},
    newcomer: u32 = 1000,

    pub fn meanBytes(self: *const Worth) u64 {
        return @max(1, self.ranks.bytes / @max(1, self.ranks.count));
    }

    fn worthOf(self: *const Worth, bytes: u64, accesses: u64) u64 {
        if (self.knobs.is_steep) return self.steepWorthOf(bytes, accesses);
        var density = rank.worth_unit / @max(bytes, 1);
        if (self.knobs.object_weight < 1000) {
            const by_bytes = rank.worth_unit / self.meanBytes();
            density = density / 1000 * self.knobs.object_weight + by_bytes / 1000 * (1000 - self.knobs.object_weight);
        }
        const worth = std.math.mulWide(u64, @max(density, 1), accesses) >> fraction_bits;
        return @intCast(std.math.clamp(worth, 1, std.math.maxInt(u60)));
    }

    /// Relative to an object of mean size, because powers of different units cannot be compared.
    fn steepWorthOf(self: *const Worth, bytes: u64, accesses: u64) u64 {
        const mean: f64 = @floatFromInt(self.meanBytes());
        const weight = @as(f64, @floatFromInt(self.knobs.object_weight)) / 1000;
        const frequency = @as(f64, @floatFromInt(accesses)) / (1 << fraction_bits);
        const relative = frequency * (weight * mean / @as(f64, @floatFromInt(@max(bytes, 1))) + 1 - weight);
        const worth = relative * @sqrt(relative) * @as(f64, @floatFromInt(rank.worth_unit)) / mean;
        return @intFromFloat(std.math.clamp(worth, 1, 1 << 60));
    }

    fn accessesOf(frequency: u16) u64 {
        return @as(u64, frequency) << fraction_bits;
    }

    fn newcomerWorth(self: *const Worth, bytes: u64) u64 {
        return self.worthOf(bytes, @max(1, (@as(u64, self.newcomer) << fraction_bits) / 1000));
    }

    pub fn insert(self: *Worth, store: anytype, ghost: *Ghost, ref: u32) void {
        const node = store.node(ref);
        if (self.knobs.history != 0) if (ghost.take(store.hash(ref))) |before| {
            node.frequency = @max(node.frequency, before) +| 1;
        };
        if (node.frequency > 1) {
            self.ranks.push(store, ref, self.worthOf(store.bytes(ref), accessesOf(node.frequency)));
        } else {
            node.frequency = 1;
            self.ranks.push(store, ref, self.newcomerWorth(store.bytes(ref)));
        }
    }

    pub fn hit(self: *Worth, store: anytype, ref: u32, hits: u8) void {
        const node = store.node(ref);
        node.frequency +|= hits;
        self.ranks.remove(store, ref);
        self.ranks.push(store, ref, self.worthOf(store.bytes(ref), accessesOf(node.frequency)));
    }

    pub fn remove(self: *Worth, store: anytype, ref: u32) void {
        self.ranks.remove(store, ref);
    }

    pub fn victim(self: *Worth, store: anytype) u32 {
        var ref: u32 = 0;
        for (0..steps_max) |_| {
            ref = self.ranks.lowest();
            if (ref == 0) return 0;
            self.ranks.lift();
            const hits = lists.takeHits(store, ref);
            const is_pinned = store.isPinned(ref);
            if (hits == 0 and !is_pinned) return ref;
            self.hit(store, ref, hits);
        }
        return if (store.isPinned(ref)) 0 else ref;
    }

    pub fn remember(self: *Worth, store: anytype, ghost: *Ghost, ref: u32) void {
        if (self.knobs.history == 0) return;
        // Each entry costs the same memory, whatever its object took: entries are counted.
        ghost.bytes_max = @max(remembered_min, @as(u64, self.ranks.count) * self.knobs.history / 1000);
        ghost.shrink(ghost.bytes_max, std.math.maxInt(u64));
        ghost.push(store.hash(ref), 1, store.node(ref).frequency);
    }

    /// Would the object be the next to go? Then storing it only moves others out. It is remembered and
    /// the floor rises, as if it had been stored and evicted.
    pub fn refuses(self: *Worth, store: anytype, ghost: *Ghost, hash: u64, bytes: u64) bool {
        const lowest = self.ranks.lowest();
        if (lowest == 0 or store.hits(lowest).load(.monotonic) != 0) return false;
        const before = if (self.knobs.history != 0) ghost.peek(hash) else null;
        const frequency = if (before) |count| count +| 1 else 1;
        const worth = if (frequency > 1) self.worthOf(bytes, accessesOf(frequency)) else self.newcomerWorth(bytes);
        const own = self.ranks.rankFor(worth);
        if (own >= self.ranks.lowestRank()) return false;
        self.ranks.floor = @max(self.ranks.floor, own);
        if (self.knobs.history != 0) {
            _ = ghost.take(hash);
            ghost.push(hash, 1, frequency);
        }
        return true;
    }
};
