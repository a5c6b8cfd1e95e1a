//! A connection or a miss as the buffer budget sees it: a memory account and a recent data rate.
//! See engine/buffer_budget_enforcement.zig.

const std = @import("std");
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;

/// A connection with this many buffered bytes is backlogged. Most complete requests and small
/// responses are smaller.
const backlog_bytes_min = 16384;
/// Backlogged connections up to this size are ranked by their data rate alone.
const ranked_bytes_min = 4 << 20;
/// A new backlog has no data rate yet, so its size counts more, in addition to this weight.
const new_backlog_bytes = 512 << 10;
/// Closing an idle or waiting connection frees little, so its size counts by this fraction.
const idle_divisor = 8;
/// The data rate is averaged over at most this time, so an earlier fast transfer does not protect a
/// stalled one.
const rate_window_ms = 20_000;
/// These are added to the measured time and bytes, so that a new connection has a finite rate.
const rate_offset_ms = 10;
const rate_offset_bytes = 4096;
/// Neither a higher rate nor the start of a backlog is credited: a burst that only fills buffers
/// must not hide the stall that follows.
const credited_bytes_per_ms_max = 128;
const uncredited_ms = 250;

/// What ending an owner would free: its account, its kernel queues, and those of its misses.
pub const Sample = struct {
    bytes: u64 = 0,
    /// The part of `bytes` that waits for a peer, as opposed to the state of an idle owner.
    buffered_bytes: u64 = 0,
    has_partial_head: bool = false,

    pub fn add(self: *Sample, other: Sample) void {
        self.bytes += other.bytes;
        self.buffered_bytes += other.buffered_bytes;
    }

    pub fn isBacklogged(self: Sample) bool {
        return self.has_partial_head or self.buffered_bytes >= backlog_bytes_min;
    }
};

pub const MemoryOwner = struct {
    account: MemoryAccount = .{},
    /// The sum over the misses of a connection, while its next sample is being taken.
    misses: Sample = .{},
    sample: Sample = .{},
    /// Monotonic time of `sample`; 0 before the first one.
    sampled_ms: u64 = 0,
    /// Bytes transferred in both directions up to `sample`.
    transferred_bytes: u64 = 0,
    window_ms: u64 = 0,
    window_bytes: u64 = 0,

    /// Store a sample and update the data rate, which restarts when a backlog begins or ends.
    pub fn record(self: *MemoryOwner, sample: Sample, transferred_bytes: u64, now_ms: u64) void {
        if (self.sampled_ms == 0 or sample.isBacklogged() != self.sample.isBacklogged()) {
            self.window_ms = 0;
            self.window_bytes = 0;
        } else {
            self.window_ms += now_ms - self.sampled_ms;
            const new_bytes = transferred_bytes -| self.transferred_bytes;
            self.window_bytes = @min(
                self.window_bytes + new_bytes,
                (self.window_ms -| uncredited_ms) * credited_bytes_per_ms_max,
            );
        }
        while (self.window_ms > rate_window_ms) {
            self.window_ms /= 2;
            self.window_bytes /= 2;
        }
        self.sample = sample;
        self.sampled_ms = now_ms;
        self.transferred_bytes = transferred_bytes;
    }

    /// The rank for closing, highest first: about the milliseconds needed to transfer the sample
    /// at the recent rate.
    pub fn slowness(self: *const MemoryOwner) u64 {
        var weight = if (self.sample.isBacklogged())
            @max(self.sample.bytes, ranked_bytes_min)
        else
            self.sample.bytes / idle_divisor;
        if (self.window_ms < uncredited_ms) {
            weight = @min(weight, new_backlog_bytes + 2 * self.sample.bytes);
        }
        const duration_ms = self.window_ms + rate_offset_ms;
        return weight *| duration_ms / (self.window_bytes + rate_offset_bytes);
    }
};

fn simulate(owner: *MemoryOwner, buffered_bytes: u64, bytes_per_s: u64, seconds: usize) u64 {
    for (0..seconds + 1) |_| {
        owner.record(
            .{ .bytes = buffered_bytes, .buffered_bytes = buffered_bytes },
            owner.transferred_bytes + bytes_per_s,
            owner.sampled_ms + 1000,
        );
    }
    return owner.slowness();
}

test "a stalled connection ranks above a slow download and an idle connection" {
    var owners: [4]MemoryOwner = @splat(.{});
    const stalled = simulate(&owners[0], 100_000, 0, 1);
    const download = simulate(&owners[1], 4 << 20, 50_000, 60);
    try std.testing.expect(stalled > download);
    try std.testing.expect(stalled > simulate(&owners[2], 4096, 0, 60));
    _ = simulate(&owners[3], 100_000, 1 << 20, 60);
    try std.testing.expect(simulate(&owners[3], 100_000, 0, 120) > download);
}

test "of two new backlogs, the larger one ranks higher" {
    var owners: [2]MemoryOwner = @splat(.{});
    const large = simulate(&owners[0], 2 << 20, 0, 0);
    try std.testing.expect(large > 2 * simulate(&owners[1], 300_000, 0, 0));
}
