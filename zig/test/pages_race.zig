//! Race test of the slot allocator while pages drain and change class.
//!
//! No slot may have two owners, and no page may leak. Runs under ThreadSanitizer.

const std = @import("std");
const slab = @import("neurocache").slab;
const Atomic = std.atomic.Value;
const Pages = slab.slot_allocator.Pages;
const Location = slab.object_layout.Location;
const size_class = slab.size_class;
const testing = std.testing;

const worker_count = 6;
const page_count = 40;
const steps = 12_000;
const held_max = 60;

const Shared = struct {
    arena: slab.arena.Arena,
    pages: Pages,
    /// Per 64 bytes of the arena, the thread that owns the slot starting there.
    owners: []Atomic(u32),
    lock_word: std.c.pthread_mutex_t = .{},
    epoch: u64 = 0,
    running: Atomic(u32) = .init(worker_count),
    faults: Atomic(u32) = .init(0),
    taken: Atomic(u64) = .init(0),

    fn lock(self: *Shared) void {
        _ = std.c.pthread_mutex_lock(&self.lock_word);
    }
    fn unlock(self: *Shared) void {
        _ = std.c.pthread_mutex_unlock(&self.lock_word);
    }
};

fn takeOne(shared: *Shared, class: u8) ?Location {
    if (shared.pages.tryAllocate(class)) |location| return location;
    shared.lock();
    defer shared.unlock();
    if (shared.pages.allocate(class)) |location| return location;
    _ = shared.pages.emptyMagazines();
    _ = shared.pages.retireIdle(shared.epoch);
    shared.epoch += 2;
    shared.pages.reclaim(shared.epoch);
    return null;
}

fn work(shared: *Shared, seed: u64) void {
    defer _ = shared.running.fetchSub(1, .acq_rel);
    var generator = std.Random.DefaultPrng.init(seed);
    const random = generator.random();
    var held: [held_max]Location = undefined;
    var count: usize = 0;
    for (0..steps) |_| {
        if (count < held_max and random.boolean()) {
            // Use a few classes with large slots, so that pages often empty and change class.
            const class = size_class.count - 1 - random.uintLessThan(u8, 12);
            const location = takeOne(shared, class) orelse continue;
            if (shared.owners[location.offset() / 64].swap(@intCast(seed + 1), .acq_rel) != 0) {
                _ = shared.faults.fetchAdd(1, .monotonic);
            }
            held[count] = location;
            count += 1;
            _ = shared.taken.fetchAdd(1, .monotonic);
        } else if (count != 0) {
            const at = random.uintLessThan(usize, count);
            give(shared, held[at], seed);
            count -= 1;
            held[at] = held[count];
        }
    }
    for (held[0..count]) |location| give(shared, location, seed);
}

fn give(shared: *Shared, location: Location, seed: u64) void {
    if (shared.owners[location.offset() / 64].swap(0, .acq_rel) != seed + 1) {
        _ = shared.faults.fetchAdd(1, .monotonic);
    }
    shared.pages.freeSlot(location);
}

fn drain(shared: *Shared) void {
    var generator = std.Random.DefaultPrng.init(99);
    const random = generator.random();
    while (shared.running.load(.acquire) != 0) {
        shared.lock();
        const index = random.intRangeLessThan(u32, 1, page_count);
        const page = &shared.pages.table.items[index];
        if (page.class.load(.monotonic) != size_class.none) {
            if (!page.draining.load(.monotonic)) {
                shared.pages.beginDrain(index);
            } else {
                shared.pages.cancelDrain(index);
            }
        }
        shared.epoch += 1;
        shared.pages.reclaim(shared.epoch);
        shared.unlock();
        _ = std.c.sched_yield();
    }
}

test "slots have one owner and no page is lost while pages change their class" {
    var failpoint: slab.anonymous_mappings.Failpoint = .{};
    var errno: i32 = 0;
    const shared = try testing.allocator.create(Shared);
    defer testing.allocator.destroy(shared);
    const bytes = page_count * size_class.page_bytes;
    const owners = try testing.allocator.alloc(Atomic(u32), bytes / 64);
    defer testing.allocator.free(owners);
    for (owners) |*owner| owner.* = .init(0);
    shared.* = .{
        .arena = try slab.arena.Arena.open(&failpoint, null, bytes, .{ 0, 0 }, &errno),
        .pages = undefined,
        .owners = owners,
    };
    defer shared.arena.close();
    shared.pages = try Pages.init(&shared.arena, &failpoint, page_count);
    defer shared.pages.deinit();
    // Shard like a 1 GiB arena.
    shared.pages.shard_mask = 3;
    @memset(&shared.pages.magazine_capacity, 3);
    var threads: [worker_count]std.Thread = undefined;
    for (&threads, 0..) |*thread, seed| {
        thread.* = try std.Thread.spawn(.{}, work, .{ shared, seed });
    }
    drain(shared);
    for (&threads) |*thread| thread.join();
    try testing.expectEqual(0, shared.faults.raw);
    try testing.expect(shared.taken.raw > 1000);
    _ = shared.pages.emptyMagazines();
    for (0..4) |_| {
        _ = shared.pages.retireIdle(shared.epoch);
        shared.epoch += 2;
        shared.pages.reclaim(shared.epoch);
    }
    try testing.expectEqual(page_count - 1, shared.pages.pool_count.raw);
    for (shared.pages.page_counts) |count| try testing.expectEqual(0, count.raw);
}
