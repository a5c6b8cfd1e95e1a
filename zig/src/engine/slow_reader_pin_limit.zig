//! Limits how much of the cache can be pinned by responses that clients do not read.
//!
//! An 80-byte request can pin a megabyte by never reading the response, and a few hundred of those
//! would leave no space for anything else. Addresses play no part. A client that reads is never
//! dropped, however much it pins; of the others, those that would keep their pins longest are
//! dropped first. Pinning therefore costs an attacker as much bandwidth as reading.
//!
//! The check runs only while the slab is under eviction pressure, and never on the hit path.

const std = @import("std");
const min_data_rate = @import("../downstream/min_data_rate.zig");
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Stream = @import("../downstream/multiplexed_session.zig").Stream;
const Thread = @import("event_loop.zig").Thread;
const Worker = @import("../downstream/thread_state.zig").Worker;

/// Unread responses on all threads together may pin at most 1/4 of the slab.
const slab_share = 4;
/// A scan visits every connection. The interval grows with their number, so that scanning takes
/// less than 1% of a thread.
const scan_interval_ms = 100;
const exchanges_per_interval = 16384;
/// A client counts as reading if it would download its pinned bytes in this time: 40 MB at 0.5
/// Mbit/s, or a video at playback speed. Pinning 256 MiB takes a sustained 3.6 Mbit/s.
const reading_ms_max = 10 * 60 * 1000;
/// A response that has been blocked for less than this counts in proportion, since its client has
/// had no time to read. It counts at least half, or a client could pin everything by reconnecting
/// constantly.
const settling_ms = 2000;
/// Bytes that any client's kernel accepts unread. They also keep a new client from ranking as
/// slowest.
const head_start_bytes = 65536;

pub const PinLimit = struct {
    /// Bytes pinned by unread responses at the last scan. Other threads read this.
    bytes: std.atomic.Value(u64) = .init(0),
    next_scan_ms: u64 = 0,
    /// Slab evictions plus allocation failures at the last check.
    pressure: u64 = 0,

    pub fn enforce(self: *PinLimit, worker: *Worker, threads: []const *Thread) void {
        if (worker.loop.now_ms < self.next_scan_ms) return;
        self.next_scan_ms = worker.loop.now_ms +
            scan_interval_ms * (1 + worker.exchanges.used / exchanges_per_interval);
        const counters = &worker.loop.slab.counters;
        const pressure = counters.evictions.get() +% counters.allocation_failures.get();
        if (pressure == self.pressure) return;
        self.pressure = pressure;
        self.weigh(worker, threads);
    }

    fn weigh(self: *PinLimit, worker: *Worker, threads: []const *Thread) void {
        var by_slowness: [slowness_count]u64 = @splat(0);
        var own: u64 = 0;
        for (0..worker.exchanges.used) |index| {
            const weight = Weight.of(worker, worker.exchanges.at(index)) orelse continue;
            own += weight.count(weight.held);
            by_slowness[weight.slowness] += weight.count(weight.held);
        }
        self.bytes.store(own, .monotonic);
        const excess = excessOf(worker, threads, own);
        if (excess == 0) return;
        var least: usize = slowness_count;
        var sum: u64 = 0;
        while (sum < excess) {
            least -= 1;
            sum += by_slowness[least];
        }
        self.dropSlowest(worker, least, excess);
    }

    /// Return how many pinned bytes this thread must release. While the total is over the limit, at
    /// least one thread is over its share.
    fn excessOf(worker: *Worker, threads: []const *Thread, own: u64) u64 {
        const most = worker.loop.slab.arena.bytes.len / slab_share;
        var all: u64 = 0;
        for (threads) |one| {
            // A thread without connections sleeps, so its value is stale.
            if (@atomicLoad(u64, &one.worker.loop.stats.connections_open, .monotonic) > 0) {
                all += one.pin_limit.bytes.load(.monotonic);
            }
        }
        return @min(all -| most, own -| most / threads.len);
    }

    fn dropSlowest(self: *PinLimit, worker: *Worker, slowness_min: usize, excess: u64) void {
        var left = excess;
        for (0..worker.exchanges.used) |index| {
            const first = worker.exchanges.at(index);
            const weight = Weight.of(worker, first) orelse continue;
            if (weight.slowness < slowness_min) continue;
            var next: ?*Exchange = first;
            while (next) |exchange| {
                next = siblingAfter(exchange);
                const held = heldBy(worker, exchange);
                if (held == 0) continue;
                min_data_rate.dropClient(worker, exchange.link);
                left -|= weight.count(held);
                if (left == 0) break;
            }
            if (left == 0) break;
        }
        _ = self.bytes.fetchSub(excess - left, .monotonic);
    }
};

fn heldBy(worker: *Worker, exchange: *const Exchange) u64 {
    return if (exchange.link.is_blocked) exchange.source.heldBytes(worker.loop.slab) else 0;
}

/// Return the exchange of the next stream in the same session, if any.
fn siblingAfter(exchange: *const Exchange) ?*Exchange {
    const stream = Stream.of(exchange.link) orelse return null;
    return if (stream.next) |next| next.exchange else null;
}

/// Number of power-of-two slowness buckets.
const slowness_count = 65;

/// The bytes that one connection pins without reading. Its streams count together, as they share
/// its bandwidth.
const Weight = struct {
    held: u64,
    waited_ms: u64,
    /// Base-2 logarithm of the milliseconds that the client would need to read its pinned bytes.
    slowness: usize,

    /// Measure a connection. Returns null if it pins nothing, if it is reading, or if `first` is
    /// not its first stream.
    fn of(worker: *Worker, first: *const Exchange) ?Weight {
        if (!first.isOpen()) return null;
        if (Stream.of(first.link)) |stream| {
            if (stream.previous != null) return null;
        }
        var held: u64 = 0;
        var oldest = first;
        var next: ?*const Exchange = first;
        while (next) |exchange| : (next = siblingAfter(exchange)) {
            const more = heldBy(worker, exchange);
            if (more == 0) continue;
            if (held == 0 or exchange.link.blocked_since_ms < oldest.link.blocked_since_ms) {
                oldest = exchange;
            }
            held += more;
        }
        if (held == 0) return null;
        return evaluate(
            held,
            worker.loop.now_ms - oldest.link.blocked_since_ms,
            min_data_rate.moved(oldest.link) -% oldest.link.blocked_start_bytes,
        );
    }

    /// Return `bytes`, discounted if the response became blocked only recently.
    fn count(self: Weight, bytes: u64) u64 {
        return bytes * std.math.clamp(self.waited_ms, settling_ms / 2, settling_ms) / settling_ms;
    }

    fn evaluate(held: u64, waited_ms: u64, taken: u64) ?Weight {
        const cost = held *| waited_ms;
        if (cost <= (taken -| head_start_bytes) *| reading_ms_max) return null;
        return .{
            .held = held,
            .waited_ms = waited_ms,
            .slowness = slowness_count - 1 - @clz(cost / (taken + head_start_bytes)),
        };
    }
};

test "a reading client is exempt, and a newly blocked one counts half" {
    const mib = 1 << 20;
    const expect = std.testing.expect;
    for ([_]u64{ 100, 1000, 60_000 }) |waited_ms| {
        try expect(Weight.evaluate(40 * mib, waited_ms, 2500 * waited_ms) == null); // 20 Mbit/s
        try expect(Weight.evaluate(100 * mib, waited_ms, waited_ms * 6 / 10) != null); // A trickle.
    }
    try expect(Weight.evaluate(40 * mib, 60_000, 100 * 60_000) == null); // 0.8 Mbit/s
    try expect(Weight.evaluate(40 * mib, 50, 0).?.count(2 * mib) == mib);
    try expect(Weight.evaluate(40 * mib, 5000, 60_000).?.count(mib) == mib);
    try expect(
        Weight.evaluate(40 * mib, 5000, 0).?.slowness > Weight.evaluate(40 * mib, 50, 0).?.slowness,
    );
    try expect(
        Weight.evaluate(40 * mib, 5000, 0).?.slowness > Weight.evaluate(mib, 5000, 0).?.slowness,
    );
}
