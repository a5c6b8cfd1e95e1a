//! A coverage-guided fuzzer for the targets in test/rules_fuzz.zig.
//!
//! Usage: `fuzz TARGET RUNS SEED guided|blind < SITE_TABLE`; see
//! tests/edge/sites/test_engine_fuzz.py.
//!
//! `-ffuzz` gives each edge of the control flow graph an 8-bit counter. As in AFL, a mutated input
//! joins the corpus if it runs an edge a number of times that is new, in powers of two. `blind`
//! keeps only the seeds, which shows what that feedback adds. Equal arguments give equal runs.

const std = @import("std");
const c = @import("c");
const rules_fuzz = @import("test/rules_fuzz.zig");

const input_bytes_max = 16384;
const table_bytes_max = 32768;
const corpus_count_max = 16384;
const memory = std.heap.c_allocator;

// The linker defines the bounds of the counters.
extern var __start___sancov_cntrs: u8;
extern var __stop___sancov_cntrs: u8;

var current: []const u8 = "";

pub const panic = std.debug.FullPanic(reportFailure);

fn reportFailure(message: []const u8, _: ?usize) noreturn {
    _ = c.dprintf(2, "%.*s\ninput: ", @as(c_int, @intCast(message.len)), message.ptr);
    for (current) |byte| {
        const is_plain = std.ascii.isPrint(byte) and byte != '\\';
        _ = c.dprintf(2, if (is_plain) "%c" else "\\x%02x", @as(c_int, byte));
    }
    _ = c.dprintf(2, "\n");
    std.c._exit(1);
}

const Coverage = struct {
    counters: []volatile u8,
    /// For each edge, one bit for each power of two that its counter has reached.
    seen: []u8,

    /// Run `target` on `input`, and return whether that covered anything new.
    fn run(self: Coverage, target: rules_fuzz.Target, input: []const u8) bool {
        @disableInstrumentation();
        current = input;
        @memset(@volatileCast(self.counters), 0);
        target.run(input) catch |err| @panic(@errorName(err));
        var is_new = false;
        for (self.counters, self.seen) |count, *seen| {
            if (count != 0) {
                const bit = @as(u8, 0x80) >> @intCast(@clz(count));
                is_new = is_new or seen.* & bit == 0;
                seen.* |= bit;
            }
        }
        return is_new;
    }
};

/// Make one random change to `input`, unless it would become too long.
fn mutate(
    random: std.Random,
    input: *std.ArrayList(u8),
    other: []const u8,
    dictionary: []const []const u8,
) void {
    const at = random.uintAtMost(usize, input.items.len);
    const rest = input.items.len - at;
    const start = random.uintAtMost(usize, other.len);
    const piece = other[start..][0..random.uintAtMost(usize, @min(other.len - start, 64))];
    const word = dictionary[random.uintLessThan(usize, dictionary.len)];
    const removed: usize, const added: []const u8 = switch (random.uintLessThan(u8, 8)) {
        0 => .{ 1, &.{random.int(u8)} },
        1 => .{ 1, &.{random.uintLessThan(u8, 4)} },
        2 => .{ random.uintAtMost(usize, 8), "" },
        3 => .{ 0, piece },
        4 => .{ piece.len, piece },
        5 => .{ word.len, word },
        else => .{ 0, word },
    };
    input.replaceRangeBounded(at, @min(removed, rest), added) catch {};
}

fn fuzz(target: rules_fuzz.Target, run_count: u64, seed: u64, is_guided: bool) !void {
    const edge_count = @intFromPtr(&__stop___sancov_cntrs) - @intFromPtr(&__start___sancov_cntrs);
    const counters: [*]u8 = @ptrCast(&__start___sancov_cntrs);
    const coverage = Coverage{
        .counters = counters[0..edge_count],
        .seen = try memory.alloc(u8, edge_count),
    };
    @memset(coverage.seen, 0);
    var corpus: std.ArrayList([]const u8) = .empty;
    try corpus.appendSlice(memory, target.seeds);
    for (corpus.items) |input| _ = coverage.run(target, input);

    var generator = std.Random.DefaultPrng.init(seed);
    const random = generator.random();
    const capacity = @max(input_bytes_max, target.seeds[0].len + 1024);
    var input = try std.ArrayList(u8).initCapacity(memory, capacity);
    for (0..run_count) |_| {
        const known = corpus.items;
        input.clearRetainingCapacity();
        try input.appendSliceBounded(known[random.uintLessThan(usize, known.len)]);
        for (0..1 + random.uintLessThan(u8, 4)) |_| {
            mutate(random, &input, known[random.uintLessThan(usize, known.len)], target.dictionary);
        }
        if (coverage.run(target, input.items) and is_guided and known.len < corpus_count_max) {
            try corpus.append(memory, try memory.dupe(u8, input.items));
        }
    }
    var edges: usize = 0;
    var features: usize = 0;
    for (coverage.seen) |bits| {
        edges += @intFromBool(bits != 0);
        features += @popCount(bits);
    }
    _ = c.dprintf(
        1,
        "{\"edges\": %zu, \"features\": %zu, \"corpus\": %zu}\n",
        edges,
        features,
        corpus.items.len,
    );
}

fn runCommand(arguments: []const [*:0]const u8) !void {
    if (arguments.len != 5) @panic("usage: fuzz TARGET RUNS SEED guided|blind < SITE_TABLE");
    const table = try memory.alloc(u8, table_bytes_max);
    var length: usize = 0;
    while (true) {
        const count = std.c.read(0, table[length..].ptr, table.len - length);
        if (count <= 0) break;
        length += @intCast(count);
    }
    const target = try rules_fuzz.init(std.mem.span(arguments[1]), table[0..length]);
    const run_count = try std.fmt.parseInt(u64, std.mem.span(arguments[2]), 10);
    const seed = try std.fmt.parseInt(u64, std.mem.span(arguments[3]), 10);
    try fuzz(target, run_count, seed, std.mem.eql(u8, std.mem.span(arguments[4]), "guided"));
}

export fn main(count: c_int, arguments: [*]const [*:0]const u8) c_int {
    runCommand(arguments[0..@intCast(count)]) catch |err| @panic(@errorName(err));
    return 0;
}
