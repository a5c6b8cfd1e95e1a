//! The GDSF eviction policy and its extensions: evict the object with the lowest value per byte.
//!
//! An object of b bytes with f accesses has value f / b for the object hit ratio, and f / m for the
//! byte hit ratio, where m is the mean size of cached objects (so that both have the same unit).
//! `object_weight` blends the two; 1000 permille is classic GDSF. adaptive_gdsf_tuner.zig tunes the
//! parameters. Three extensions are off in classic GDSF:
//! - `newcomer`: the first access counts as only a fraction of an access, so one-hit wonders are
//!   evicted early, as by S3-FIFO's small queue.
//! - `history`: size of the ghost queue, in permille of the cached object count. A returning object
//!   resumes with its old frequency.
//! - `is_steep`: raises the value to the power of 3/2, so valuable objects outlast more new ones.
//!   This suits traffic with stable popularity.
//!
//! Hits are applied lazily: an object that comes up for eviction is reinserted with its new
//! frequency.
//!
//! Source: Cherkasova, "Improving WWW proxies performance with Greedy-Dual-Size-Frequency", HP
//! 1998.

const std = @import("std");
const eviction_list = @import("list.zig");
const priority_queues = @import("priority_queues.zig");
const Ghost = @import("ghost.zig").Ghost;
const steps_max = @import("s3_fifo.zig").steps_max;

/// Fractional bits of a fixed-point access count.
const fraction_bits = 4;

/// Minimum size of the ghost queue. A shorter one would almost never get a hit.
const remembered_min = 64;

/// Parameters that the tuner may change at run time.
pub const Knobs = struct { object_weight: u32 = 1000, history: u32 = 0, is_steep: bool = false };

pub const Gdsf = struct {
    ranks: priority_queues.Ranks = .{},
    knobs: Knobs = .{},
    newcomer: u32 = 1000,

    pub fn meanBytes(self: *const Gdsf) u64 {
        return @max(1, self.ranks.bytes / @max(1, self.ranks.count));
    }

    fn valueOf(self: *const Gdsf, bytes: u64, accesses: u64) u64 {
        if (self.knobs.is_steep) return self.steepValueOf(bytes, accesses);
        var density = priority_queues.value_unit / @max(bytes, 1);
        if (self.knobs.object_weight < 1000) {
            const by_bytes = priority_queues.value_unit / self.meanBytes();
            density = density / 1000 * self.knobs.object_weight +
                by_bytes / 1000 * (1000 - self.knobs.object_weight);
        }
        const value = std.math.mulWide(u64, @max(density, 1), accesses) >> fraction_bits;
        return @intCast(std.math.clamp(value, 1, std.math.maxInt(u60)));
    }

    /// Compute the steep value relative to an object of mean size, because powers of different
    /// units are not comparable.
    fn steepValueOf(self: *const Gdsf, bytes: u64, accesses: u64) u64 {
        const mean: f64 = @floatFromInt(self.meanBytes());
        const weight = @as(f64, @floatFromInt(self.knobs.object_weight)) / 1000;
        const frequency = @as(f64, @floatFromInt(accesses)) / (1 << fraction_bits);
        const relative =
            frequency * (weight * mean / @as(f64, @floatFromInt(@max(bytes, 1))) + 1 - weight);
        const value =
            relative * @sqrt(relative) * @as(f64, @floatFromInt(priority_queues.value_unit)) / mean;
        return @intFromFloat(std.math.clamp(value, 1, 1 << 60));
    }

    fn accessesOf(frequency: u16) u64 {
        return @as(u64, frequency) << fraction_bits;
    }

    fn newcomerValue(self: *const Gdsf, bytes: u64) u64 {
        return self.valueOf(bytes, @max(1, (@as(u64, self.newcomer) << fraction_bits) / 1000));
    }

    pub fn insert(self: *Gdsf, store: anytype, ghost: *Ghost, ref: u32) void {
        const node = store.node(ref);
        if (self.knobs.history != 0) {
            if (ghost.take(store.hash(ref))) |before| {
                node.frequency = @max(node.frequency, before) +| 1;
            }
        }
        if (node.frequency > 1) {
            self.ranks.push(store, ref, self.valueOf(store.bytes(ref), accessesOf(node.frequency)));
        } else {
            node.frequency = 1;
            self.ranks.push(store, ref, self.newcomerValue(store.bytes(ref)));
        }
    }

    pub fn hit(self: *Gdsf, store: anytype, ref: u32, hits: u8) void {
        const node = store.node(ref);
        node.frequency +|= hits;
        self.ranks.remove(store, ref);
        self.ranks.push(store, ref, self.valueOf(store.bytes(ref), accessesOf(node.frequency)));
    }

    pub fn remove(self: *Gdsf, store: anytype, ref: u32) void {
        self.ranks.remove(store, ref);
    }

    pub fn victim(self: *Gdsf, store: anytype) u32 {
        var ref: u32 = 0;
        for (0..steps_max) |_| {
            ref = self.ranks.lowest();
            if (ref == 0) return 0;
            self.ranks.lift();
            const hits = eviction_list.takeHits(store, ref);
            const is_pinned = store.isPinned(ref);
            if (hits == 0 and !is_pinned) return ref;
            self.hit(store, ref, hits);
        }
        return if (store.isPinned(ref)) 0 else ref;
    }

    pub fn remember(self: *Gdsf, store: anytype, ghost: *Ghost, ref: u32) void {
        if (self.knobs.history == 0) return;
        // Ghost entries all cost the same memory, so each one counts as one byte.
        ghost.bytes_max = @max(
            remembered_min,
            @as(u64, self.ranks.count) * self.knobs.history / 1000,
        );
        ghost.shrink(ghost.bytes_max, std.math.maxInt(u64));
        ghost.push(store.hash(ref), 1, store.node(ref).frequency);
    }
};
