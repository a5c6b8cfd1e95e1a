//! Benchmark of allocate/free pairs with memory 70% full of a fixed size distribution.
//!
//! At each step, each thread replaces a random object in its share of the memory, so frees are
//! unordered. The new object takes the size of the one freed a step earlier. That keeps the
//! distribution and total constant, whereas resampling could let a few large objects fill the
//! memory. The slab runs the same functions as real fills and evictions.

const std = @import("std");
const slab_bench = @import("slab_bench.zig");
const slab_api = @import("neurocache").slab;
const Slab = slab_api.Slab;
const reclaim = slab_api.reclaim;
const fill = slab_api.fill;
const size_class = slab_api.size_class;

const fill_ratio_percent = 70;
/// Object header, key and response headers, added to every body for both allocators.
const head_bytes = 448;
const size_table_count = 1 << 16;
const refs_max = 12;
/// Warm-up: the average number of times each object is replaced before timing starts.
const rounds_before = 2;

var sizes: [size_table_count]u32 = undefined;

fn readSizes(size_max: u64) void {
    var buffer: [1 << 16]u8 = undefined;
    var length: usize = 0;
    while (length < buffer.len) {
        const count = std.c.read(0, buffer[length..].ptr, buffer.len - length);
        if (count <= 0) break;
        length += @intCast(count);
    }
    var bytes: [512]u32 = undefined;
    var weights: [512]f64 = undefined;
    var count: usize = 0;
    var total: f64 = 0;
    var lines = std.mem.tokenizeScalar(u8, buffer[0..length], '\n');
    while (lines.next()) |line| {
        var parts = std.mem.tokenizeScalar(u8, line, ' ');
        const size = std.fmt.parseInt(u64, parts.next().?, 10) catch slab_bench.fail("sizes");
        if (size > size_max) continue;
        bytes[count] = @intCast(size);
        weights[count] = std.fmt.parseFloat(f64, parts.next().?) catch slab_bench.fail("sizes");
        total += weights[count];
        count += 1;
    }
    if (count == 0) slab_bench.fail("no sizes");
    var random = std.Random.DefaultPrng.init(42);
    for (&sizes) |*size| {
        var point = random.random().float(f64) * total;
        var at: usize = 0;
        while (at + 1 < count and point >= weights[at]) : (at += 1) point -= weights[at];
        // Pick a size anywhere within the bucket, because real sizes are not round.
        const below = if (at == 0) bytes[at] / 2 else bytes[at - 1];
        size.* = below + random.random().uintAtMost(u32, bytes[at] - below) + head_bytes;
    }
}

const Entry = struct {
    pointer: ?*anyopaque = null,
    refs: [refs_max]u32 = undefined,
    count: u32 = 0,
    size: u32 = 0,
};

const Worker = struct {
    slab: ?*Slab,
    gate: *slab_bench.Gate,
    /// Approximate total size of this thread's objects.
    share_bytes: u64,
    entries: []Entry = &.{},
    steps: u64,
    seed: u64,
    refused: u64 = 0,
    cpu_ns: u64 = 0,

    fn allocate(self: *Worker, entry: *Entry, size: u32) void {
        entry.size = size;
        const slab = self.slab orelse {
            entry.pointer = std.c.malloc(size);
            if (entry.pointer) |pointer| touch(pointer) else self.refused += 1;
            return;
        };
        entry.count = 0;
        const class = slab.grain.headFor(size);
        if (class != size_class.none) return self.add(slab, entry, class);
        self.add(slab, entry, slab.grain.headFor(head_bytes));
        const plan = fill.Plan.make(slab.grain, size - head_bytes);
        for (0..plan.pages) |_| self.add(slab, entry, size_class.page_class);
        for (plan.tail[0..plan.tail_count]) |tail| self.add(slab, entry, tail);
    }

    fn add(self: *Worker, slab: *Slab, entry: *Entry, class: u8) void {
        const ref = reclaim.allocate(slab, class, .waits) catch {
            self.refused += 1;
            return;
        };
        entry.refs[entry.count] = ref;
        entry.count += 1;
        touch(slab.pages.object(ref));
    }

    /// Overwrite the first word, as the writer of an object would.
    fn touch(pointer: *anyopaque) void {
        const word: *volatile u64 = @ptrCast(@alignCast(pointer));
        word.* = 0;
    }

    fn free(self: *Worker, entry: *Entry) void {
        const slab = self.slab orelse return std.c.free(entry.pointer);
        for (entry.refs[0..entry.count]) |ref| slab.pages.freeSlot(ref);
    }

    fn fillShare(self: *Worker) void {
        const first: usize = @truncate(self.seed *% 7919);
        var count: usize = 0;
        var bytes: u64 = 0;
        while (bytes < self.share_bytes) : (count += 1) {
            bytes += sizes[(first + count) % size_table_count];
        }
        self.entries = std.heap.page_allocator.alloc(Entry, count) catch slab_bench.fail("memory");
        for (self.entries, first..) |*entry, at| self.allocate(entry, sizes[at % size_table_count]);
    }

    fn work(self: *Worker) void {
        self.fillShare();
        var generator = std.Random.Xoroshiro128.init(self.seed);
        var spare = self.entries[0].size;
        self.replace(&generator, &spare, rounds_before * self.entries.len);
        self.refused = 0;
        self.gate.wait();
        const start = slab_bench.threadCpuNs();
        self.replace(&generator, &spare, self.steps);
        self.cpu_ns = slab_bench.threadCpuNs() - start;
    }

    fn replace(self: *Worker, generator: *std.Random.Xoroshiro128, spare: *u32, steps: u64) void {
        for (0..steps) |_| {
            const point = @as(u128, generator.next()) * self.entries.len >> 64;
            const entry = &self.entries[@intCast(point)];
            const size = spare.*;
            spare.* = entry.size;
            self.free(entry);
            self.allocate(entry, size);
        }
    }
};

pub fn run(is_slab: bool, thread_count: u32, steps: u64, arena_bytes: u64, size_max: u64) void {
    readSizes(size_max);
    const slab: ?*Slab = if (is_slab) slab_bench.openSlab(arena_bytes) else null;
    // Prefault the arena. It is long-lived, so first-touch page faults should not be timed.
    if (slab) |one| {
        var at: usize = size_class.page_bytes;
        while (at < one.arena.bytes.len) : (at += 4096) one.arena.bytes[at] = 0;
    }
    var gate: slab_bench.Gate = .{};
    var workers: [slab_bench.threads_max]Worker = undefined;
    var threads: [slab_bench.threads_max]std.Thread = undefined;
    for (workers[0..thread_count], threads[0..thread_count], 0..) |*worker, *thread, at| {
        worker.* = .{
            .slab = slab,
            .gate = &gate,
            .share_bytes = arena_bytes / 100 * fill_ratio_percent / thread_count,
            .steps = steps,
            .seed = at + 1,
        };
        thread.* = std.Thread.spawn(.{}, Worker.work, .{worker}) catch slab_bench.fail("threads");
    }
    gate.open(thread_count);
    const start = slab_bench.wallNs();
    for (threads[0..thread_count]) |thread| thread.join();
    const wall_ns = slab_bench.wallNs() - start;
    var cpu_ns: u64 = 0;
    var refused: u64 = 0;
    var count: u64 = 0;
    for (workers[0..thread_count]) |*worker| {
        count += worker.entries.len;
        cpu_ns += worker.cpu_ns;
        refused += worker.refused;
    }
    const all: f64 = @floatFromInt(steps * thread_count);
    slab_bench.print(
        "{{\"threads\": {d}, \"objects\": {d}, \"wall_ns_per_pair\": {d:.2}, " ++
            "\"cpu_ns_per_pair\": {d:.2}, \"refused\": {d}}}\n",
        .{
            thread_count,                           count,
            @as(f64, @floatFromInt(wall_ns)) / all, @as(f64, @floatFromInt(cpu_ns)) / all,
            refused,
        },
    );
}
