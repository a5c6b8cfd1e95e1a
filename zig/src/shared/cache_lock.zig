//! Cache locks, which let one request fetch a key while others wait (fetch/collapsing.zig), and the
//! hit-for-miss table. All threads share them.
//!
//! A lock lives until its last holder or waiter has left, so each waiter gets the result of the
//! fetch that it waited for. The limits on requests in flight bound the number of locks.

const std = @import("std");
const sys = @import("../sys.zig");
const Atomic = std.atomic.Value;
const Cause = @import("../http/proxying/failure_cause.zig").Cause;
const Mutex = @import("../threads.zig").Mutex;

const allocator = sys.allocator;

const bucket_count = 2048;
const slot_count = 16384;
/// Hit-for-miss lifetime: how long requests for a key are not collapsed after an uncacheable
/// response.
const uncacheable_ms = 120_000;
const tick_ms = 100;

/// The response for a key that was never stored may turn out to be private, and then the wait was
/// in vain. After this time, some waiters also become holders, and twice as many after each
/// interval.
const cold_wait_ms = 3000;
const promotion_interval_ms = 1000;
const first_promotion_count = 4;

/// How a fetch has ended, for the requests that wait for it.
pub const Result = union(enum) {
    retry_lookup,
    fetch_separately,
    /// These two take effect only when the last holder releases the lock.
    cancelled,
    failed: Cause,
};

const Bucket = struct {
    mutex: Mutex = .{},
    locks: std.SinglyLinkedList = .{},

    fn find(self: *const Bucket, hash: u64) ?*Lock {
        var next = self.locks.first;
        while (next) |node| : (next = node.next) {
            const lock: *Lock = @alignCast(@fieldParentPtr("in_bucket", node));
            if (lock.hash == hash) return lock;
        }
        return null;
    }
};

pub const Lock = struct {
    bucket: *Bucket,
    hash: u64,
    /// Sequence number of the newest purge when the fetch began.
    purge_sequence: u64,

    // The bucket's mutex guards all changes to the remaining fields.
    in_bucket: std.SinglyLinkedList.Node = .{},
    is_released: Atomic(bool) = .init(false),
    /// Valid and constant once the lock is released.
    result: Result = .retry_lookup,
    holder_count: u32 = 1,
    waiter_count: u32 = 0,
    promotion_ms: Atomic(u64),
    promotion_count: u32 = first_promotion_count,
    pending_promotions: u32 = 0,

    pub fn isReleased(self: *const Lock) bool {
        return self.is_released.load(.seq_cst);
    }

    pub fn hasWaiters(self: *const Lock) bool {
        self.bucket.mutex.lock();
        defer self.bucket.mutex.unlock();
        return self.waiter_count > 0 and !self.isReleased();
    }

    pub fn nextPromotionMs(self: *const Lock) u64 {
        return self.promotion_ms.load(.monotonic);
    }

    /// Make the calling waiter an additional holder, if one is due.
    pub fn tryPromote(self: *Lock, now_ms: u64) bool {
        self.bucket.mutex.lock();
        defer self.bucket.mutex.unlock();
        if (now_ms >= self.nextPromotionMs()) {
            self.promotion_ms.store(now_ms + promotion_interval_ms, .monotonic);
            self.pending_promotions = @min(self.promotion_count, self.waiter_count);
            self.promotion_count *|= 2;
        }
        if (self.pending_promotions == 0 or self.isReleased()) return false;
        self.pending_promotions -= 1;
        self.waiter_count -= 1;
        self.holder_count += 1;
        return true;
    }

    /// Let all waiters keep waiting, because the response has turned out to be cacheable.
    pub fn stopPromotions(self: *Lock) void {
        self.bucket.mutex.lock();
        defer self.bucket.mutex.unlock();
        self.promotion_ms.store(std.math.maxInt(u64), .monotonic);
        self.pending_promotions = 0;
    }

    /// Stop holding the lock, which may free it. Returns whether the caller must wake the waiters.
    pub fn release(self: *Lock, result: Result) bool {
        self.bucket.mutex.lock();
        defer self.unlockAndCollect();
        self.holder_count -= 1;
        if (self.holder_count > 0 and (result == .cancelled or result == .failed)) return false;
        self.end(result);
        return self.waiter_count > 0;
    }

    /// Release the lock in place of its holders. The caller must wake the waiters.
    pub fn forceRelease(self: *Lock) void {
        self.bucket.mutex.lock();
        defer self.bucket.mutex.unlock();
        self.end(.retry_lookup);
    }

    /// Stop waiting for the lock, which may free it.
    pub fn leave(self: *Lock) void {
        self.bucket.mutex.lock();
        defer self.unlockAndCollect();
        self.waiter_count -= 1;
    }

    fn end(self: *Lock, result: Result) void {
        if (self.isReleased()) return;
        self.bucket.locks.remove(&self.in_bucket);
        self.result = result;
        self.is_released.store(true, .seq_cst);
    }

    fn unlockAndCollect(self: *Lock) void {
        const is_unused = self.holder_count == 0 and self.waiter_count == 0;
        self.bucket.mutex.unlock();
        if (is_unused) allocator.destroy(self);
    }
};

const HitForMiss = packed struct(u64) { until_tick: u32 = 0, tag: u32 = 0 };

/// Hashes of a request collapsing key and of its URL's primary key.
pub const Key = struct {
    collapse: u64,
    url: u64,
};

pub const CacheLocks = struct {
    /// Incremented whenever waiters must check their locks.
    wake_count: Atomic(u64) = .init(0),
    buckets: [bucket_count]Bucket = @splat(.{}),
    /// Fetches in progress, by the hash of their URL.
    fetch_counts: [slot_count]Atomic(u32) = @splat(.init(0)),
    uncacheable: [slot_count]Atomic(HitForMiss) = @splat(.init(.{})),

    /// Take the lock for a key or become its waiter. Returns the lock, and whether the caller holds
    /// it. `cold_since_ms` is the current time if nothing is stored for the key.
    pub fn join(
        self: *CacheLocks,
        key: Key,
        purge_sequence: u64,
        cold_since_ms: ?u64,
    ) error{OutOfMemory}!struct { *Lock, bool } {
        const bucket = &self.buckets[key.collapse % bucket_count];
        bucket.mutex.lock();
        defer bucket.mutex.unlock();
        if (bucket.find(key.collapse)) |lock| {
            lock.waiter_count += 1;
            return .{ lock, false };
        }
        const lock = try allocator.create(Lock);
        const promotion_ms = if (cold_since_ms) |now_ms|
            now_ms + cold_wait_ms
        else
            std.math.maxInt(u64);
        lock.* = .{
            .bucket = bucket,
            .hash = key.collapse,
            .purge_sequence = purge_sequence,
            .promotion_ms = .init(promotion_ms),
        };
        bucket.locks.prepend(&lock.in_bucket);
        return .{ lock, true };
    }

    /// Return the number of requests that wait for a key, or null if it is not locked.
    pub fn countWaiters(self: *CacheLocks, key: Key) ?u32 {
        const bucket = &self.buckets[key.collapse % bucket_count];
        bucket.mutex.lock();
        defer bucket.mutex.unlock();
        return (bucket.find(key.collapse) orelse return null).waiter_count;
    }

    /// Count a fetch that may store the key's URL, until `endFetch`, so that invalidations notice
    /// it.
    pub fn beginFetch(self: *CacheLocks, key: Key) void {
        _ = self.fetch_counts[key.url % slot_count].fetchAdd(1, .seq_cst);
    }

    pub fn endFetch(self: *CacheLocks, key: Key) void {
        _ = self.fetch_counts[key.url % slot_count].fetchSub(1, .seq_cst);
    }

    pub fn isFetching(self: *const CacheLocks, key: Key) bool {
        return self.fetch_counts[key.url % slot_count].load(.seq_cst) != 0;
    }

    pub fn rememberUncacheable(self: *CacheLocks, key: Key, now_ms: u64) void {
        const entry = HitForMiss{
            .tag = @truncate(key.collapse >> 32),
            .until_tick = @truncate((now_ms + uncacheable_ms) / tick_ms),
        };
        const slot = &self.uncacheable[key.collapse % slot_count];
        // Skip redundant stores, so that a hot uncacheable URL is written once per tick.
        if (slot.load(.monotonic) != entry) slot.store(entry, .monotonic);
    }

    pub fn forgetUncacheable(self: *CacheLocks, key: Key, now_ms: u64) void {
        if (self.uncacheableForMs(key, now_ms) > 0) {
            self.uncacheable[key.collapse % slot_count].store(.{}, .monotonic);
        }
    }

    pub fn uncacheableForMs(self: *const CacheLocks, key: Key, now_ms: u64) u64 {
        const entry = self.uncacheable[key.collapse % slot_count].load(.monotonic);
        if (entry.tag != key.collapse >> 32) return 0;
        return (@as(u64, entry.until_tick) * tick_ms) -| now_ms;
    }
};

const testing = std.testing;

test "a cache lock keeps its result for its waiters after the key is locked again" {
    const cache_locks = try testing.allocator.create(CacheLocks);
    defer testing.allocator.destroy(cache_locks);
    cache_locks.* = .{};
    const key = Key{ .collapse = 7 << 40, .url = 3 };
    const first, const is_holder = try cache_locks.join(key, 0, null);
    try testing.expect(is_holder and !(try cache_locks.join(key, 0, null))[1]);
    try testing.expectEqual(1, cache_locks.countWaiters(key));
    try testing.expectEqual(null, cache_locks.countWaiters(.{ .collapse = 9 << 40, .url = 3 }));
    try testing.expect(!first.tryPromote(1 << 40) and first.release(.{ .failed = .busy }));
    const second, const is_next_holder = try cache_locks.join(key, 0, null);
    try testing.expect(is_next_holder and !second.release(.retry_lookup));
    try testing.expect(first.isReleased() and first.result == .failed);
    first.leave();
}

test "a cold cache lock promotes more and more waiters, and fails only with its last holder" {
    const cache_locks = try testing.allocator.create(CacheLocks);
    defer testing.allocator.destroy(cache_locks);
    cache_locks.* = .{};
    const key = Key{ .collapse = 7, .url = 7 };
    const lock, _ = try cache_locks.join(key, 0, 0);
    for (0..13) |_| _ = try cache_locks.join(key, 0, 0);
    for ([_]u64{ 2999, 3000, 3999, 4000 }, [_]usize{ 0, 4, 0, 8 }) |now_ms, count| {
        for (0..count) |_| try testing.expect(lock.tryPromote(now_ms));
        try testing.expect(!lock.tryPromote(now_ms));
    }
    for (0..12) |_| try testing.expect(!lock.release(.{ .failed = .busy }));
    try testing.expect(lock.release(.{ .failed = .busy }));
    lock.leave();
}

test "hit-for-miss expires and affects only its own key" {
    const cache_locks = try testing.allocator.create(CacheLocks);
    defer testing.allocator.destroy(cache_locks);
    cache_locks.* = .{};
    const key = Key{ .collapse = 7 << 40, .url = 0 };
    cache_locks.rememberUncacheable(key, 1000);
    cache_locks.forgetUncacheable(.{ .collapse = 9 << 40, .url = 0 }, 1000);
    try testing.expectEqual(uncacheable_ms, cache_locks.uncacheableForMs(key, 1000));
    try testing.expectEqual(
        0,
        cache_locks.uncacheableForMs(.{ .collapse = 9 << 40, .url = 0 }, 1000),
    );
    try testing.expectEqual(0, cache_locks.uncacheableForMs(key, 1000 + uncacheable_ms));
    cache_locks.forgetUncacheable(key, 1000);
    try testing.expectEqual(0, cache_locks.uncacheableForMs(key, 1000));
}
