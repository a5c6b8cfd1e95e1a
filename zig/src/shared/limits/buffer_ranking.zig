//! Decides which thread frees how much when the buffer budget is exceeded.
//!
//! A thread can close only its own connections, but the order of closing applies to the whole node.
//! Each thread therefore publishes how many bytes it holds per client and per class of rank.

const std = @import("std");

const Counter = std.atomic.Value(u64);

/// A client moves up one level for each 1/4 of the budget that it holds.
const client_level_max = 4;
const class_count = (Rank.level_without_client + 1) * 64;
const row_length = 512;

/// Owners with a higher rank end first.
pub const Rank = struct {
    level: u8,
    /// Orders the owners of one level; see net/memory_owner.zig.
    slowness: u64,

    pub const level_without_client = client_level_max + 1;

    pub fn levelOf(client_bytes: u64, budget_bytes: u64) u8 {
        return @min(client_bytes * client_level_max / budget_bytes, client_level_max);
    }

    pub fn isAbove(self: Rank, other: Rank) bool {
        if (self.level != other.level) return self.level > other.level;
        return self.slowness > other.slowness;
    }

    fn class(self: Rank) usize {
        return @as(usize, self.level) * 64 + std.math.log2_int(u64, self.slowness | 1);
    }
};

/// The memory of one thread. That thread writes it, and all threads read it.
pub const Ranking = struct {
    /// A count-min sketch with two rows, as in shared/limits/in_flight_request_limit.zig.
    by_client: [2 * row_length]Counter = @splat(.init(0)),
    by_class: [class_count]Counter = @splat(.init(0)),

    pub fn addClient(self: *Ranking, client_hash: u64, bytes: u64) void {
        for (indexesOf(client_hash)) |index| self.by_client[index].raw += bytes;
    }

    pub fn addRank(self: *Ranking, rank: Rank, bytes: u64) void {
        self.by_class[rank.class()].raw += bytes;
    }

    pub fn clientBytes(self: *const Ranking, client_hash: u64) u64 {
        const first, const second = indexesOf(client_hash);
        return @min(self.by_client[first].raw, self.by_client[second].raw);
    }

    pub fn totalBytes(self: *const Ranking) u64 {
        var sum: u64 = 0;
        for (&self.by_class) |bytes| sum += bytes.raw;
        return sum;
    }

    fn indexesOf(hash: u64) [2]usize {
        return .{ hash % row_length, row_length + (hash >> 32) % row_length };
    }

    /// Add what another thread has published.
    pub fn merge(self: *Ranking, other: *const Ranking) void {
        for (&self.by_client, &other.by_client) |*sum, *part| sum.raw += part.load(.monotonic);
        for (&self.by_class, &other.by_class) |*sum, *part| sum.raw += part.load(.monotonic);
    }

    pub fn publish(self: *const Ranking, out: *Ranking) void {
        for (&out.by_client, &self.by_client) |*to, from| to.store(from.raw, .monotonic);
        for (&out.by_class, &self.by_class) |*to, from| to.store(from.raw, .monotonic);
    }

    /// Return this thread's part of the node's `excess_bytes` with the highest ranks.
    ///
    /// The `spared_bytes` with the lowest ranks are exempt. An excess that reaches them is memory
    /// that Python or the thread pool is about to free, and closing more would not help.
    pub fn shareOf(
        self: *const Ranking,
        others: *const Ranking,
        excess_bytes: u64,
        spared_bytes: u64,
    ) u64 {
        var left = @min(excess_bytes, self.totalBytes() + others.totalBytes() -| spared_bytes);
        var share: u64 = 0;
        for (1..class_count + 1) |distance| {
            const own = self.by_class[class_count - distance].raw;
            const all = own + others.by_class[class_count - distance].raw;
            if (all > left) {
                // The product can exceed 64 bits, and an error of one byte does not matter.
                const product = @as(f64, @floatFromInt(left)) * @as(f64, @floatFromInt(own));
                return share + @as(u64, @intFromFloat(product / @as(f64, @floatFromInt(all))));
            }
            share += own;
            left -= all;
        }
        return share;
    }
};

const testing = std.testing;

test "buffer ranking: a thread frees nothing while another has enough with a higher rank" {
    var own, var other = [_]Ranking{ .{}, .{} };
    own.addRank(.{ .level = 0, .slowness = 1 << 40 }, 900);
    other.addRank(.{ .level = 1, .slowness = 1 }, 100);
    other.addRank(.{ .level = Rank.level_without_client, .slowness = 0 }, 100);
    try testing.expectEqual(0, own.shareOf(&other, 200, 0));
    try testing.expectEqual(200, other.shareOf(&own, 200, 0));
    other.addRank(.{ .level = 0, .slowness = 1 << 40 }, 100);
    try testing.expectEqual(90, own.shareOf(&other, 300, 0));
    try testing.expectEqual(210, other.shareOf(&own, 300, 0));
}

test "buffer ranking: small connections of one client add up across threads" {
    var thread, var sum = [_]Ranking{ .{}, .{} };
    for (0..20) |_| thread.addClient(7, 10);
    try testing.expectEqual(0, Rank.levelOf(thread.clientBytes(7), 1000));
    for (0..3) |_| sum.merge(&thread);
    try testing.expectEqual(2, Rank.levelOf(sum.clientBytes(7), 1000));
    try testing.expectEqual(0, sum.clientBytes(1 << 32 | 7));
}

test "buffer ranking: memory without an owner does not close the last connections" {
    var own = Ranking{};
    own.addRank(.{ .level = 0, .slowness = 1 }, 300);
    try testing.expectEqual(50, own.shareOf(&.{}, 1000, 250));
}
