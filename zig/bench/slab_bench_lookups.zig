//! Benchmarks of key lookups among many small objects, and of concurrent fills.
//!
//! Memory latency is measured in the same process, as the lower bound for dependent lookups.

const std = @import("std");
const slab_bench = @import("slab_bench.zig");
const slab_api = @import("neurocache").slab;
const Slab = slab_api.Slab;
const Object = slab_api.object_layout.Object;
const fill = slab_api.fill;

const body_bytes = 32;
const hot_count = 1000;
/// Lookups per epoch, as in one event loop iteration of the engine.
const batch_size = 32;
const zipf_exponent = 0.99;
const zipf_table_count = 1 << 21;
const chase_bytes = 256 << 20;

const Key = struct {
    text: [40]u8 = "http://www.example.org/objects/########z".*,

    fn set(self: *Key, number: u32) void {
        var rest = number;
        inline for (0..8) |at| {
            self.text[38 - at] = "0123456789abcdef"[rest & 15];
            rest >>= 4;
        }
    }
};

fn store(slab: *Slab, key: *const Key, body: []const u8) !void {
    const object = try fill.begin(
        slab,
        &.{ .key = &key.text, .body_length = body.len, .expires = 1 },
        .waits,
    );
    const target = try fill.buffer(slab, object, .waits);
    @memcpy(target[0..body.len], body);
    try fill.advance(slab, object, body.len);
    slab.unpin(try fill.publish(slab, object, null));
}

/// Measure one dependent load that misses all CPU caches, in nanoseconds. Uses huge pages if
/// allowed.
fn memoryLatencyNs() f64 {
    var failpoint: slab_api.anonymous_mappings.Failpoint = .{};
    const Line = extern struct { next: u32 align(64) };
    var lines = slab_api.anonymous_mappings.Table(Line).init(&failpoint, chase_bytes / 64) catch
        slab_bench.fail("memory");
    defer lines.deinit();
    var generator = std.Random.Xoroshiro128.init(5);
    // Sattolo's algorithm yields a single cycle through all lines.
    for (lines.items, 0..) |*line, at| line.next = @intCast(at);
    var at: usize = lines.items.len - 1;
    while (at > 0) : (at -= 1) {
        const other = generator.random().uintLessThan(usize, at);
        std.mem.swap(u32, &lines.items[at].next, &lines.items[other].next);
    }
    const steps = 2_000_000;
    var place: u32 = 0;
    const start = slab_bench.threadCpuNs();
    for (0..steps) |_| place = lines.items[place].next;
    std.mem.doNotOptimizeAway(place);
    return @as(f64, @floatFromInt(slab_bench.threadCpuNs() - start)) / steps;
}

/// Measure the unavoidable loads of a random lookup, in nanoseconds: one cache line of the index
/// and two of an object, all independent.
fn bareLoadsNs(slab: *Slab) f64 {
    var index: []const u8 = &.{};
    for (&slab.index.tables) |*table| index = table.memory.region orelse index;
    const objects = slab.arena.bytes;
    const object_bytes = 256;
    var generator = std.Random.Xoroshiro128.init(9);
    const steps = 2_000_000;
    var sum: u64 = 0;
    const start = slab_bench.threadCpuNs();
    for (0..steps) |_| {
        const random = generator.next();
        const at = (@as(u128, random) * (objects.len / object_bytes) >> 64) * object_bytes;
        const line = (@as(u128, random << 32) * (index.len / 64) >> 64) * 64;
        const object = objects.ptr + @as(usize, @intCast(at));
        sum +%= object[0] +% object[64] +% index.ptr[@intCast(line)];
    }
    std.mem.doNotOptimizeAway(sum);
    return @as(f64, @floatFromInt(slab_bench.threadCpuNs() - start)) / steps;
}

pub const Pattern = enum { hot, zipf, uniform, batched, dependent, absent };

const Reader = struct {
    slab: *Slab,
    gate: *slab_bench.Gate,
    pattern: Pattern,
    object_count: u32,
    lookups: u64,
    seed: u64,
    zipf: []const u32,
    /// Keys for the batched pattern, built before timing because a server already has its keys.
    keys: []Key = &.{},
    cpu_ns: u64 = 0,
    found: u64 = 0,

    fn number(self: *Reader, random: u64, at: u64) u32 {
        const scaled: u32 = @intCast(@as(u128, random) * self.object_count >> 64);
        return switch (self.pattern) {
            .hot => @intCast(scaled % hot_count),
            .zipf => self.zipf[(at +% self.seed * 7919) % zipf_table_count],
            .uniform, .batched, .dependent => scaled,
            .absent => scaled | 1 << 31,
        };
    }

    fn work(self: *Reader) void {
        const reader = self.slab.registerReader() catch slab_bench.fail("readers");
        defer self.slab.unregisterReader(reader);
        if (self.pattern == .batched) self.makeKeys();
        self.runBatches(reader, self.lookups / 10 / batch_size);
        self.gate.wait();
        self.found = 0;
        const start = slab_bench.threadCpuNs();
        self.runBatches(reader, self.lookups / batch_size);
        self.cpu_ns = slab_bench.threadCpuNs() - start;
    }

    fn runBatches(self: *Reader, reader: u32, count: u64) void {
        var generator = std.Random.Xoroshiro128.init(self.seed);
        for (0..count) |batch| {
            self.slab.enter(reader);
            if (self.pattern == .batched) {
                self.oneBatch(batch * batch_size);
            } else {
                self.lookUpEach(&generator, batch * batch_size);
            }
            self.slab.leave(reader);
        }
    }

    fn lookUpEach(self: *Reader, generator: *std.Random.Xoroshiro128, first: u64) void {
        var key: Key = .{};
        var previous: u64 = 0;
        for (0..batch_size) |at| {
            // In the dependent pattern, the next key depends on the object just read.
            const random = generator.next() ^ if (self.pattern == .dependent) previous >> 63 else 0;
            key.set(self.number(random, first + at));
            const object = self.slab.find(self.slab.hashKey(&key.text), &key.text) orelse continue;
            self.found += 1;
            previous = object.expires();
        }
    }

    fn makeKeys(self: *Reader) void {
        var generator = std.Random.Xoroshiro128.init(self.seed);
        self.keys = std.heap.page_allocator.alloc(Key, self.lookups) catch
            slab_bench.fail("memory");
        for (self.keys) |*key| {
            key.* = .{};
            key.set(self.number(generator.next(), 0));
        }
    }

    fn oneBatch(self: *Reader, first: u64) void {
        var wanted: [batch_size]slab_api.Lookup = undefined;
        for (self.keys[first..][0..batch_size], &wanted) |*key, *want| {
            want.* = .{ .key = &key.text };
        }
        self.slab.findMany(&wanted);
        for (&wanted) |*want| self.found += @intFromBool(want.object != null);
    }
};

fn fillZipf(object_count: u32) []u32 {
    const table = std.heap.page_allocator.alloc(u32, zipf_table_count) catch
        slab_bench.fail("memory");
    // Gray et al., "Quickly generating billion-record synthetic databases", SIGMOD 1994.
    var zeta: f64 = 0;
    for (1..object_count + 1) |rank| {
        zeta += 1 / std.math.pow(f64, @floatFromInt(rank), zipf_exponent);
    }
    const n: f64 = @floatFromInt(object_count);
    const alpha = 1.0 / (1.0 - zipf_exponent);
    const zeta_2 = 1 + std.math.pow(f64, 0.5, zipf_exponent);
    const eta = (1 - std.math.pow(f64, 2 / n, 1 - zipf_exponent)) / (1 - zeta_2 / zeta);
    var generator = std.Random.Xoroshiro128.init(11);
    for (table) |*entry| {
        const u = generator.random().float(f64);
        const rank = if (u * zeta < 1) 0 else n * std.math.pow(f64, eta * u - eta + 1, alpha);
        // Scatter ranks over the keys, so that hot objects are not adjacent.
        const spread = @as(u64, @intFromFloat(@min(rank, n - 1))) *% 2_654_435_761 % object_count;
        entry.* = @intCast(spread);
    }
    return table;
}

fn measure(
    slab: *Slab,
    pattern: Pattern,
    object_count: u32,
    thread_count: u32,
    lookups: u64,
    zipf: []const u32,
) void {
    var gate: slab_bench.Gate = .{};
    var readers: [slab_bench.threads_max]Reader = undefined;
    var threads: [slab_bench.threads_max]std.Thread = undefined;
    for (readers[0..thread_count], threads[0..thread_count], 0..) |*reader, *thread, at| {
        reader.* = .{
            .slab = slab,
            .gate = &gate,
            .pattern = pattern,
            .object_count = object_count,
            .lookups = lookups,
            .seed = at + 1,
            .zipf = zipf,
        };
        thread.* = std.Thread.spawn(.{}, Reader.work, .{reader}) catch slab_bench.fail("threads");
    }
    gate.open(thread_count);
    const start = slab_bench.wallNs();
    for (threads[0..thread_count]) |thread| thread.join();
    const wall_ns = slab_bench.wallNs() - start;
    var cpu_ns: u64 = 0;
    var found: u64 = 0;
    for (readers[0..thread_count]) |*reader| {
        cpu_ns += reader.cpu_ns;
        found += reader.found;
    }
    const all: f64 = @floatFromInt(lookups / batch_size * batch_size * thread_count);
    slab_bench.print(", \"{t}\": {{\"cpu_ns\": {d:.1}, \"wall_ns\": {d:.1}, \"found\": {d:.4}}}", .{
        pattern,                                @as(f64, @floatFromInt(cpu_ns)) / all,
        @as(f64, @floatFromInt(wall_ns)) / all, @as(f64, @floatFromInt(found)) / all,
    });
}

pub fn run(object_count: u32, thread_count: u32, lookups: u64, only: ?Pattern) void {
    const slab = slab_bench.openSlab(@as(u64, object_count) * 256 + (64 << 20));
    const body: [body_bytes]u8 = @splat('b');
    var key: Key = .{};
    const start = slab_bench.threadCpuNs();
    for (0..object_count) |number| {
        key.set(@intCast(number));
        store(slab, &key, &body) catch slab_bench.fail("store");
    }
    const fill_ns = slab_bench.threadCpuNs() - start;
    const zipf = fillZipf(object_count);
    var stats: slab_api.stats.SlabStats = undefined;
    slab_api.stats.read(slab, &stats);
    const n: f64 = @floatFromInt(object_count);
    slab_bench.print(
        "{{\"objects\": {d}, \"threads\": {d}, \"memory_latency_ns\": {d:.1}, \"fill_cpu_ns\": " ++
            "{d:.1}",
        .{
            stats.objects_live,
            thread_count,
            memoryLatencyNs(),
            @as(f64, @floatFromInt(fill_ns)) / n,
        },
    );
    slab_bench.print(", \"bare_loads_ns\": {d:.1}", .{bareLoadsNs(slab)});
    slab_bench.print(", \"header_bytes\": {d}, \"index_bytes\": {d:.2}, \"side_bytes\": {d:.2}", .{
        slab_api.object_layout.header_bytes,
        @as(f64, @floatFromInt(slab.index.byteCount())) / n,
        @as(f64, @floatFromInt(slab.sideBytes() - slab.index.byteCount())) / n,
    });
    for (std.enums.values(Pattern)) |pattern| {
        if (only == null or only == pattern) {
            measure(slab, pattern, object_count, thread_count, lookups, zipf);
        }
    }
    slab_bench.print("}}\n", .{});
}

const Filler = struct {
    slab: *Slab,
    gate: *slab_bench.Gate,
    first: u32,
    count: u64,
    cpu_ns: u64 = 0,

    fn work(self: *Filler) void {
        const body: [body_bytes]u8 = @splat('b');
        var key: Key = .{};
        self.gate.wait();
        const start = slab_bench.threadCpuNs();
        for (0..self.count) |at| {
            key.set(self.first + @as(u32, @intCast(at)));
            store(self.slab, &key, &body) catch slab_bench.fail("store");
        }
        self.cpu_ns = slab_bench.threadCpuNs() - start;
    }
};

/// Measure contention on the slab lock by storing small objects from several threads.
pub fn runFills(thread_count: u32, count: u64) void {
    const slab = slab_bench.openSlab(256 << 20);
    var gate: slab_bench.Gate = .{};
    var fillers: [slab_bench.threads_max]Filler = undefined;
    var threads: [slab_bench.threads_max]std.Thread = undefined;
    for (fillers[0..thread_count], threads[0..thread_count], 0..) |*filler, *thread, at| {
        filler.* = .{ .slab = slab, .gate = &gate, .first = @intCast(at << 26), .count = count };
        thread.* = std.Thread.spawn(.{}, Filler.work, .{filler}) catch slab_bench.fail("threads");
    }
    gate.open(thread_count);
    const start = slab_bench.wallNs();
    for (threads[0..thread_count]) |thread| thread.join();
    const wall_ns = slab_bench.wallNs() - start;
    var cpu_ns: u64 = 0;
    for (fillers[0..thread_count]) |*filler| cpu_ns += filler.cpu_ns;
    const all: f64 = @floatFromInt(count * thread_count);
    slab_bench.print(
        "{{\"threads\": {d}, \"wall_ns_per_fill\": {d:.1}, \"cpu_ns_per_fill\": {d:.1}}}\n",
        .{
            thread_count,
            @as(f64, @floatFromInt(wall_ns)) / all,
            @as(f64, @floatFromInt(cpu_ns)) / all,
        },
    );
}
