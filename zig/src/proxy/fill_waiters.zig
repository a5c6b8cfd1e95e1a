//! Exchanges that wait for a fill, or for a page of the disk: who is woken when one moves.
//!
//! Owns: the parked exchanges of one thread, hashed by the handle they follow, and the handshake that
//! loses no wake-up. Never: bytes, sockets, pins (the body's source holds one).

const std = @import("std");
const Atomic = std.atomic.Value;
const Queue = @import("../shared/queue.zig").Queue;
const Slab = @import("../slab/slab.zig").Slab;
const Exchange = @import("exchange.zig").Exchange;

const bucket_count = 64;

pub const Followers = struct {
    count: Atomic(u32) align(64) = .init(0),
    /// One bit for each bucket whose fills have moved.
    dirty: Atomic(u64) = .init(0),
    buckets: [bucket_count]?*Exchange = @splat(null),

    fn bucketOf(handle: u64) u6 {
        return @truncate((handle *% 0x9e3779b97f4a7c15) >> 58);
    }

    /// Any thread: the fill has moved. A follower counts itself before it looks at the fill for the
    /// last time, and we look at the count after the fill moved, both by read-modify-write of one word:
    /// whichever comes second sees what the other did.
    pub fn notify(self: *Followers, handle: u64, commands: *Queue) void {
        if (self.count.fetchAdd(0, .seq_cst) == 0) return;
        _ = self.dirty.fetchOr(@as(u64, 1) << bucketOf(handle), .seq_cst);
        commands.wake();
    }

    /// Parks the exchange until its fill moves. False: it has moved already, nothing was parked.
    pub fn park(self: *Followers, slab: *Slab, exchange: *Exchange) bool {
        std.debug.assert(!exchange.is_following);
        const bucket = &self.buckets[bucketOf(exchange.source.followed())];
        exchange.is_following = true;
        exchange.previous = null;
        exchange.next = bucket.*;
        if (bucket.*) |first| first.previous = exchange;
        bucket.* = exchange;
        _ = self.count.fetchAdd(1, .seq_cst);
        const is_moved = exchange.source.hasMoved(slab);
        if (is_moved) self.remove(exchange);
        return !is_moved;
    }

    /// Does nothing for an exchange that is not parked. Its source must still name what it follows.
    pub fn remove(self: *Followers, exchange: *Exchange) void {
        if (!exchange.is_following) return;
        exchange.is_following = false;
        if (exchange.next) |next| next.previous = exchange.previous;
        if (exchange.previous) |previous| {
            previous.next = exchange.next;
        } else self.buckets[bucketOf(exchange.source.followed())] = exchange.next;
        exchange.next = null;
        exchange.previous = null;
        _ = self.count.fetchSub(1, .seq_cst);
    }

    /// The thread itself, once a turn: those whose bucket has moved go on.
    pub fn wake(self: *Followers, context: anytype, comptime goOn: fn (@TypeOf(context), *Exchange) void) void {
        if (self.dirty.load(.monotonic) == 0) return;
        const moved = self.dirty.swap(0, .seq_cst);
        for (0..bucket_count) |bucket| {
            if (moved >> @intCast(bucket) & 1 == 0) continue;
            // Woken ones may park again, at the front: the walk has passed there.
            var next = self.buckets[bucket];
            while (next) |exchange| {
                next = exchange.next;
                goOn(context, exchange);
                // It may have made room for itself by closing the next one.
                if (next) |one| if (!one.is_following) {
                    next = self.buckets[bucket];
                };
            }
        }
    }
};
