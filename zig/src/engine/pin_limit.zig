//! Answers that wait for their clients keep what they are made of in the cache: who lets go when that is too much.
//!
//! Owns: how much of the slab the answers of a thread hold, and which of them are cut. Never: any work while nothing
//! has to leave the cache, nor on the way of a hit.
//!
//! A request of 80 bytes can hold a megabyte, by never reading it; without a bound a few hundred of them leave no
//! room for anything else. Who is cut is not asked for an address: whoever reads is left alone, however much he holds,
//! and of the others those go first that would hold theirs longest. So holding much costs a client, or many together,
//! as much bandwidth as reading it.

const std = @import("std");
const pace = @import("../downstream/min_data_rate.zig");
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Stream = @import("../downstream/session.zig").Stream;
const Thread = @import("thread.zig").Thread;
const Worker = @import("../downstream/worker.zig").Worker;

/// Answers of all threads that nobody reads hold a quarter of the slab at most.
const slab_share = 4;
/// A look costs a walk over all connections. With more of them it comes later, so that all looks take less than a
/// hundredth of the time.
const look_interval_ms = 100;
const looked_at_in_interval = 16384;
/// Whoever takes as much as he holds in this time is reading: 40 MB at half a megabit a second, or a film while it
/// plays. To hold all of 256 MiB without being cut takes 3.6 Mbit/s all the time.
const reading_ms_max = 10 * 60 * 1000;
/// What has just begun to wait counts in part: it has had no time to show that it is read. But by half at least,
/// or whoever comes anew every moment would hold everything.
const settling_ms = 2000;
/// So much goes to anybody's kernel, and nobody is the slowest because he has just begun.
const head_start_bytes = 65536;

pub const Holding = struct {
    /// As of the last look; the other threads read it.
    bytes: std.atomic.Value(u64) = .init(0),
    next_look_ms: u64 = 0,
    /// How often something had to leave the slab, or found no room in it.
    pressure: u64 = 0,

    pub fn look(self: *Holding, worker: *Worker, threads: []const *Thread) void {
        if (worker.turn.now_ms < self.next_look_ms) return;
        self.next_look_ms = worker.turn.now_ms + look_interval_ms * (1 + worker.exchanges.used / looked_at_in_interval);
        const counters = &worker.turn.slab.counters;
        const pressure = counters.evictions.get() +% counters.allocation_failures.get();
        if (pressure == self.pressure) return;
        self.pressure = pressure;
        self.weigh(worker, threads);
    }

    fn weigh(self: *Holding, worker: *Worker, threads: []const *Thread) void {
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
        self.cut(worker, least, excess);
    }

    /// What this thread's unread answers have to let go of. While all threads together hold too much, one of them
    /// holds more than its part.
    fn excessOf(worker: *Worker, threads: []const *Thread, own: u64) u64 {
        const most = worker.turn.slab.arena.bytes.len / slab_share;
        var all: u64 = 0;
        for (threads) |one| {
            // Without connections a thread sleeps, and its figure is old.
            if (@atomicLoad(u64, &one.worker.turn.stats.connections_open, .monotonic) > 0) all += one.holding.bytes.load(.monotonic);
        }
        return @min(all -| most, own -| most / threads.len);
    }

    fn cut(self: *Holding, worker: *Worker, slowness_min: usize, excess: u64) void {
        var left = excess;
        for (0..worker.exchanges.used) |index| {
            const first = worker.exchanges.at(index);
            const weight = Weight.of(worker, first) orelse continue;
            if (weight.slowness < slowness_min) continue;
            var next: ?*Exchange = first;
            while (next) |answer| {
                next = siblingAfter(answer);
                const held = heldBy(worker, answer);
                if (held == 0) continue;
                pace.cut(worker, answer.link);
                left -|= weight.count(held);
                if (left == 0) break;
            }
            if (left == 0) break;
        }
        _ = self.bytes.fetchSub(excess - left, .monotonic);
    }
};

fn heldBy(worker: *Worker, exchange: *const Exchange) u64 {
    return if (exchange.link.is_blocked) exchange.source.heldBytes(worker.turn.slab) else 0;
}

/// The next one of the same session.
fn siblingAfter(exchange: *const Exchange) ?*Exchange {
    const stream = Stream.of(exchange.link) orelse return null;
    return if (stream.next) |next| next.exchange else null;
}

/// Powers of two.
const slowness_count = 65;

/// What a client holds by one connection without reading it, all streams together: they share its bandwidth.
const Weight = struct {
    held: u64,
    waited_ms: u64,
    /// Of the milliseconds in which he would take as much as he holds.
    slowness: usize,

    /// Null: nothing, or he reads, or `first` is not the first of its connection's streams.
    fn of(worker: *Worker, first: *const Exchange) ?Weight {
        if (!first.isOpen()) return null;
        if (Stream.of(first.link)) |stream| if (stream.previous != null) return null;
        var held: u64 = 0;
        var oldest = first;
        var next: ?*const Exchange = first;
        while (next) |answer| : (next = siblingAfter(answer)) {
            const more = heldBy(worker, answer);
            if (more == 0) continue;
            if (held == 0 or answer.link.waits_since_ms < oldest.link.waits_since_ms) oldest = answer;
            held += more;
        }
        if (held == 0) return null;
        return judge(held, worker.turn.now_ms - oldest.link.waits_since_ms, pace.moved(oldest.link) -% oldest.link.waits_from);
    }

    /// As how much some of its bytes count.
    fn count(self: Weight, bytes: u64) u64 {
        return bytes * std.math.clamp(self.waited_ms, settling_ms / 2, settling_ms) / settling_ms;
    }

    fn judge(held: u64, waited_ms: u64, taken: u64) ?Weight {
        const cost = held *| waited_ms;
        if (cost <= (taken -| head_start_bytes) *| reading_ms_max) return null;
        return .{
            .held = held,
            .waited_ms = waited_ms,
            .slowness = slowness_count - 1 - @clz(cost / (taken + head_start_bytes)),
        };
    }
};

test "whoever reads weighs nothing, and who has just begun half" {
    const mib = 1 << 20;
    const expect = std.testing.expect;
    for ([_]u64{ 100, 1000, 60_000 }) |waited_ms| {
        try expect(Weight.judge(40 * mib, waited_ms, 2500 * waited_ms) == null); // 20 Mbit/s
        try expect(Weight.judge(100 * mib, waited_ms, waited_ms * 6 / 10) != null); // a few bytes now and then
    }
    try expect(Weight.judge(40 * mib, 60_000, 100 * 60_000) == null); // 0.8 Mbit/s
    try expect(Weight.judge(40 * mib, 50, 0).?.count(2 * mib) == mib);
    try expect(Weight.judge(40 * mib, 5000, 60_000).?.count(mib) == mib);
    try expect(Weight.judge(40 * mib, 5000, 0).?.slowness > Weight.judge(40 * mib, 50, 0).?.slowness);
    try expect(Weight.judge(40 * mib, 5000, 0).?.slowness > Weight.judge(mib, 5000, 0).?.slowness);
}
