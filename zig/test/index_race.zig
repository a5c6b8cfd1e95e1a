//! Race test of index growth: present keys are always found, and removed keys never are.
//!
//! Runs under ThreadSanitizer.

const std = @import("std");
const slab = @import("neurocache").slab;
const Atomic = std.atomic.Value;
const testing = std.testing;

const reader_count = 3;
const stable_count = 4000;
const churn_count = 60_000;
const rounds = 2;

const Shared = struct {
    index: slab.index.Index,
    epochs: slab.epoch.Epochs,
    slots: [reader_count]slab.epoch.Reader = undefined,
    stable: [stable_count]u64 = undefined,
    stop: Atomic(bool) = .init(false),
    found: Atomic(u64) = .init(0),
    missed: Atomic(u64) = .init(0),
};

const RefIs = struct {
    ref: u32,
    pub fn accepts(self: RefIs, ref: u32) bool {
        return self.ref == ref;
    }
};

fn read(shared: *Shared, seed: u64) void {
    var generator = std.Random.DefaultPrng.init(seed);
    const random = generator.random();
    const reader = shared.epochs.register() catch return;
    defer shared.epochs.unregister(reader);
    while (!shared.stop.load(.monotonic)) {
        shared.epochs.enter(reader);
        for (0..16) |_| {
            const at = random.uintLessThan(u32, stable_count);
            if (shared.index.find(shared.stable[at], RefIs{ .ref = at + 1 }) == null) {
                _ = shared.missed.fetchAdd(1, .monotonic);
            } else {
                _ = shared.found.fetchAdd(1, .monotonic);
            }
        }
        shared.epochs.leave(reader);
    }
}

/// Insert an entry. There is only one writer, so no lock is needed.
fn put(shared: *Shared, hash: u64, ref: u32) !void {
    var failpoint: slab.anonymous_mappings.Failpoint = .{};
    try testing.expectEqual(null, shared.index.insert(&failpoint, shared.epochs.now(), hash, ref));
    // The table cannot grow until the old one is unmapped, so wait for preempted readers.
    while (shared.index.hasEmptied()) {
        if (shared.epochs.tryAdvance()) _ = shared.epochs.tryAdvance();
        shared.index.reclaim(shared.epochs.now());
        if (shared.index.hasEmptied()) _ = std.c.sched_yield();
    }
}

test "no reader misses an entry while the table grows and entries move" {
    for (0..rounds) |round| {
        var failpoint: slab.anonymous_mappings.Failpoint = .{};
        const shared = try testing.allocator.create(Shared);
        defer testing.allocator.destroy(shared);
        shared.* = .{
            .index = try slab.index.Index.init(&failpoint, 32 << 20),
            .epochs = undefined,
        };
        defer shared.index.deinit();
        shared.epochs = slab.epoch.Epochs.init(&shared.slots);
        var generator = std.Random.DefaultPrng.init(round);
        const random = generator.random();
        for (&shared.stable, 1..) |*hash, ref| {
            hash.* = random.int(u64);
            try put(shared, hash.*, @intCast(ref));
        }
        const before = shared.index.capacity();
        var threads: [reader_count]std.Thread = undefined;
        for (&threads, 0..) |*thread, at| {
            thread.* = try std.Thread.spawn(.{}, read, .{ shared, at });
        }
        for (0..churn_count) |at| {
            const hash = random.int(u64);
            const ref: u32 = @intCast(stable_count + 1 + at);
            try put(shared, hash, ref);
            if (at % 8 != 0) continue;
            shared.index.remove(shared.index.findRef(hash, ref).?);
            try testing.expectEqual(null, shared.index.findRef(hash, ref));
        }
        while (shared.found.load(.monotonic) < 10_000 and shared.missed.load(.monotonic) == 0) {
            _ = std.c.sched_yield();
        }
        shared.stop.store(true, .monotonic);
        for (&threads) |*thread| thread.join();
        try testing.expectEqual(0, shared.missed.raw);
        try testing.expect(shared.index.capacity() >= before * 8);
    }
}
