//! One thread's input to the request history: a sample of its responses, and exact histograms of
//! their durations. neuro/server/request_history.py collects both.
//!
//! Quiet traffic is kept completely. Beyond that, the sample is stratified by status and reason, so
//! frequent responses do not displace rare ones. Each sample has a weight, and the sum of the
//! weights estimates the number of responses.

const std = @import("std");
const Atomic = std.atomic.Value;
const access_log_ring = @import("access_log_ring.zig");
const Address = @import("../net/remote_address.zig").Address;
const Request = @import("../http/request_semantics.zig").Request;

const window_ms = 60_000;
/// Samples per stratum and window at a steady rate.
const error_quota = 32;
const other_quota = 8;
/// The first responses of a window are all kept, because a burst may have ended.
const always_kept = 4;
/// Kinds of responses that hash to the same stratum share its quota.
const stratum_count = 61;
/// The responses that are all kept in a burst: a few dozen page views with their assets.
const exact_burst = 1_000;
/// One more may be kept after this time. In 7 days, that fills most of the history's file.
const exact_interval_ms = 3_000;
/// Holds about 1,000 samples, which bounds Python's work per poll.
const ring_bytes = 256 << 10;
/// The part of the ring that is left to weighted samples, whose loss would cost more.
const weighted_bytes_min = ring_bytes / 2;
const text_bytes_max = 256;
const details_bytes_max = 6 << 10;

/// Sites with a later row in site_response_counters.zig are counted in row 0.
const histogram_count = 128;
/// 8 buckets per power of two, so the middle of a bucket is within 6.25% of its values.
const bucket_count = 240;

/// NC_HISTORY_* in neurocache.h.
pub const Part = enum(u32) { samples, durations };

/// A record of the part `durations`: the number of new responses of a site that took this long.
pub const DurationCount = extern struct { row: u32, duration_us: u32, count: u32 };

pub const Response = struct {
    status: u16,
    outcome: u8,
    /// A reason code, or the decimal index of a site rule's reason.
    reason: []const u8,
    /// See rules/origin/miss_causes.zig.
    causes: []const u8 = "",
    header_lines: []const u8 = "",
};

/// Divides responses into blocks, and picks one at random from each. The blocks grow with the rate.
const Stratum = struct {
    window: u64,
    seen: u32,
    seen_before: u32,
    block_size: u32,
    block_left: u32,
    picked: u32,

    fn sample(self: *Stratum, quota: u32, now_ms: u64) u32 {
        const window = now_ms / window_ms;
        if (window != self.window) {
            self.seen_before = if (window == self.window + 1) self.seen else 0;
            self.window, self.seen, self.block_left = .{ window, 0, 0 };
        }
        self.seen +|= 1;
        if (self.seen <= always_kept) return 1;
        if (self.block_left == 0) {
            var random = std.Random.SplitMix64.init(now_ms << 32 | self.seen);
            self.block_size = @max(1, @max(self.seen, self.seen_before) / quota);
            self.block_left = self.block_size;
            self.picked = @intCast(random.next() % self.block_size);
        }
        self.block_left -= 1;
        return if (self.block_left == self.picked) self.block_size else 0;
    }
};

const Samples = struct {
    strata: [stratum_count]Stratum,
    /// When the token bucket for complete recording is full again.
    exact_full_at_ms: u64,
    ring: access_log_ring.Ring,
    bytes: [ring_bytes]u8,

    fn sample(self: *Samples, kind: u64, quota: u32, now_ms: u64) u32 {
        const full_at_ms = @max(self.exact_full_at_ms, now_ms) + exact_interval_ms;
        const has_token = full_at_ms - now_ms <= exact_burst * exact_interval_ms;
        if (has_token) {
            self.exact_full_at_ms = full_at_ms;
            if (self.ring.hasSpace(weighted_bytes_min)) return 1;
        }
        return self.strata[kind % stratum_count].sample(quota, now_ms);
    }
};

pub const Recorder = struct {
    /// Server errors have their own strata and ring, which no other traffic can fill.
    errors: Samples,
    others: Samples,
    durations: [histogram_count][bucket_count]Atomic(u32),
    /// The counts that `take` has reported. Only its thread uses them.
    reported: [histogram_count][bucket_count]u32,
    allocation: *anyopaque,

    /// Allocate a recorder whose unused parts take no physical memory.
    pub fn create() error{NoMemory}!*Recorder {
        const block = std.c.calloc(1, @sizeOf(Recorder) + @alignOf(Recorder)) orelse
            return error.NoMemory;
        const self: *Recorder =
            @ptrFromInt(std.mem.alignForward(usize, @intFromPtr(block), @alignOf(Recorder)));
        self.allocation = block;
        self.errors.ring = .{ .bytes = &self.errors.bytes };
        self.others.ring = .{ .bytes = &self.others.bytes };
        return self;
    }

    pub fn destroy(self: *Recorder) void {
        std.c.free(self.allocation);
    }

    pub fn countDuration(self: *Recorder, row: u16, duration_us: u32) void {
        const count = &self.durations[if (row < histogram_count) row else 0][bucketOf(duration_us)];
        count.store(count.load(.monotonic) +% 1, .monotonic);
    }

    /// Count a response. Returns the weight to `write` it with, or 0 if it is not sampled.
    pub fn sample(self: *Recorder, request: *const Request, response: Response, now_ms: u64) u32 {
        const kind = std.hash.Wyhash.hash(response.status, response.reason);
        if (response.status < 500) return self.others.sample(kind, other_quota, now_ms);
        const kind_of_host = std.hash.Wyhash.hash(kind, request.authority.slice());
        return self.errors.sample(kind_of_host, error_quota, now_ms);
    }

    /// Queue a sample, or drop it if the ring is full. neurocache.h documents the format.
    pub noinline fn write(
        self: *Recorder,
        request: *const Request,
        client: Address,
        response: Response,
        weight: u32,
        wall_us: u64,
    ) void {
        var buffer: [details_bytes_max]u8 = undefined;
        var details = std.Io.Writer.fixed(&buffer);
        details.print("{s} ", .{@tagName(request.scheme)}) catch return;
        details.print("{d} {d} {d} {s}\x00{s}\x00", .{
            weight, response.status, response.outcome, response.reason, response.causes,
        }) catch return;
        // A truncated list of cookies could lead to an unsafe suggestion.
        if (response.header_lines.len <= buffer.len - details.end) {
            details.writeAll(response.header_lines) catch return;
        }
        const samples = if (response.status < 500) &self.others else &self.errors;
        _ = samples.ring.push(&.{
            .serial = 0,
            .received_us = wall_us,
            .minor_version = 0,
            .client_family = client.family,
            .client_address = client.bytes,
        }, &.{
            .method = request.head.method,
            .target = truncate(request.target),
            .authority = request.authority.slice(),
            .agent = if (request.has(.user_agent)) truncate(request.value(.user_agent)) else "",
            .selecting = details.buffered(),
        });
    }

    /// Pop as many records as fit in `out`, and return their size. Single consumer.
    pub fn take(self: *Recorder, part: Part, out: []u8) usize {
        if (part == .samples) {
            const length = self.errors.ring.take(out);
            return length + self.others.ring.take(out[length..]);
        }
        var length: usize = 0;
        for (&self.durations, &self.reported, 0..) |*counts, *reported_counts, row| {
            for (counts, reported_counts, 0..) |*count, *reported, bucket| {
                const added = count.load(.monotonic) -% reported.*;
                if (added == 0) continue;
                const record = std.mem.toBytes(DurationCount{
                    .row = @intCast(row),
                    .duration_us = middleOf(bucket),
                    .count = added,
                });
                if (out.len - length < record.len) return length;
                @memcpy(out[length..][0..record.len], &record);
                length += record.len;
                reported.* +%= added;
            }
        }
        return length;
    }
};

fn truncate(text: []const u8) []const u8 {
    return text[0..@min(text.len, text_bytes_max)];
}

fn bucketOf(duration_us: u32) usize {
    const shift = std.math.log2_int(u32, duration_us | 8) - 3;
    return 8 * @as(usize, shift) + (duration_us >> shift);
}

fn middleOf(bucket: usize) u32 {
    const shift = bucket / 8 -| 1;
    return @intCast(((2 * (bucket - 8 * shift) + 1) << @intCast(shift)) / 2);
}

test "the middle of a duration's bucket is within 1/16 of it" {
    var duration_us: u64 = 0;
    while (duration_us <= std.math.maxInt(u32)) : (duration_us += 1 + duration_us / 100) {
        const middle = middleOf(bucketOf(@intCast(duration_us)));
        const distance = @max(middle, duration_us) - @min(middle, duration_us);
        try std.testing.expect(distance <= duration_us / 16);
    }
    try std.testing.expectEqual(bucket_count - 1, bucketOf(std.math.maxInt(u32)));
}

test "a burst and a slow rate are kept completely, and further responses are sampled" {
    const recorder = try Recorder.create();
    defer recorder.destroy();
    const samples = &recorder.others;
    for (0..exact_burst) |_| try std.testing.expectEqual(1, samples.sample(0, other_quota, 0));
    var kept: u32 = 0;
    for (0..exact_burst) |_| {
        if (samples.sample(0, other_quota, 0) > 0) kept += 1;
    }
    try std.testing.expect(kept < exact_burst / 10);
    for (1..exact_burst) |step| {
        try std.testing.expectEqual(1, samples.sample(0, other_quota, step * exact_interval_ms));
    }
}

test "a steady rate gives the same number of samples at any rate, and their weights sum to it" {
    for ([_]u32{ 1_000, 1_000_000 }) |count| {
        var stratum = std.mem.zeroes(Stratum);
        for (0..count) |_| _ = stratum.sample(error_quota, 0);
        var samples: u32 = 0;
        var total: u32 = 0;
        for (0..count) |_| {
            const weight = stratum.sample(error_quota, window_ms);
            samples += @intFromBool(weight > 0);
            total += weight;
        }
        try std.testing.expect(samples <= always_kept + error_quota + 1);
        try std.testing.expect(@max(total, count) - @min(total, count) <= count / error_quota);
        try std.testing.expectEqual(1, stratum.sample(error_quota, 2 * window_ms));
    }
}
