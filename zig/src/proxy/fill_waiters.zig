//! Per-thread wait lists of exchanges that are blocked on a cache fill or a disk read.
//!
//! Exchanges are hashed by the handle they wait for. Their body sources hold the pins.

const std = @import("std");
const Atomic = std.atomic.Value;
const Queue = @import("../shared/queue.zig").Queue;
const Slab = @import("../slab/slab.zig").Slab;
const Exchange = @import("exchange.zig").Exchange;

const bucket_count = 64;

pub const FillWaiters = struct {
    count: Atomic(u32) align(64) = .init(0),
    /// One bit per bucket that has been notified.
    dirty: Atomic(u64) = .init(0),
    buckets: [bucket_count]?*Exchange = @splat(null),

    fn bucketOf(handle: u64) u6 {
        return @truncate((handle *% 0x9e3779b97f4a7c15) >> 58);
    }

    /// Signal progress on `handle`. May be called from any thread.
    ///
    /// No wake-up is lost: a waiter increments `count` before its final check, and this reads
    /// `count` after the progress. Both are read-modify-write operations on one word, so the second
    /// sees the effects of the first.
    pub fn notify(self: *FillWaiters, handle: u64, commands: *Queue) void {
        if (self.count.fetchAdd(0, .seq_cst) == 0) return;
        _ = self.dirty.fetchOr(@as(u64, 1) << bucketOf(handle), .seq_cst);
        commands.wake();
    }

    /// Park an exchange until its source can progress. Returns false, without parking, if it
    /// already can.
    pub fn park(self: *FillWaiters, slab: *Slab, exchange: *Exchange) bool {
        std.debug.assert(!exchange.is_parked);
        const bucket = &self.buckets[bucketOf(exchange.source.awaitedId())];
        exchange.is_parked = true;
        exchange.previous = null;
        exchange.next = bucket.*;
        if (bucket.*) |first| first.previous = exchange;
        bucket.* = exchange;
        _ = self.count.fetchAdd(1, .seq_cst);
        const is_moved = exchange.source.hasMoved(slab);
        if (is_moved) self.remove(exchange);
        return !is_moved;
    }

    /// Unpark an exchange if it is parked. Its source must still refer to the awaited handle.
    pub fn remove(self: *FillWaiters, exchange: *Exchange) void {
        if (!exchange.is_parked) return;
        exchange.is_parked = false;
        if (exchange.next) |next| next.previous = exchange.previous;
        if (exchange.previous) |previous| {
            previous.next = exchange.next;
        } else {
            self.buckets[bucketOf(exchange.source.awaitedId())] = exchange.next;
        }
        exchange.next = null;
        exchange.previous = null;
        _ = self.count.fetchSub(1, .seq_cst);
    }

    /// Resume the exchanges in notified buckets. The owning thread calls this once per iteration.
    pub fn wake(
        self: *FillWaiters,
        context: anytype,
        comptime onWake: fn (@TypeOf(context), *Exchange) void,
    ) void {
        if (self.dirty.load(.monotonic) == 0) return;
        const moved = self.dirty.swap(0, .seq_cst);
        for (0..bucket_count) |bucket| {
            if (moved >> @intCast(bucket) & 1 == 0) continue;
            // A resumed exchange may park again at the front, which this loop has already passed.
            var next = self.buckets[bucket];
            while (next) |exchange| {
                next = exchange.next;
                onWake(context, exchange);
                // The callback may have closed the next exchange to free resources.
                if (next) |one| {
                    if (!one.is_parked) {
                        next = self.buckets[bucket];
                    }
                }
            }
        }
    }
};
