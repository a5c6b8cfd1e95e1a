//! Cache locks shared by the engine threads and Python, so that only one of them fetches a key.
//!
//! Also holds the hit-for-miss table and the newest purge's sequence number. Requests wait for a
//! lock in the engine (fetch/lookup.zig) or in Python (neuro/cache/request_collapsing.py).
//!
//! The tables are fixed-size, lock-free and indexed by hash. A collision only sends a request to
//! the slow path. A thread takes its slot and then checks for Python's hold; Python sets its hold
//! and then checks the slot. At least one of them sees the other.

const std = @import("std");
const Atomic = std.atomic.Value;

const slot_count = 16384;
/// Hit-for-miss lifetime: how long requests for a key are not collapsed after an uncacheable
/// response.
const uncacheable_ms = 120_000;
const tick_ms = 100;

/// Where requests are waiting for the release of a lock.
pub const Waiters = packed struct(u2) { python: bool = false, engine: bool = false };

/// What the waiting requests do when a lock is released.
pub const LockResult = enum(u1) { retry_lookup, fetch_separately };

/// The latest release of a slot. `count` wraps, and only tells one release from the next.
pub const Release = packed struct(u8) { result: LockResult = .retry_lookup, count: u7 = 0 };

const Slot = packed struct(u64) {
    waiters: Waiters = .{},
    /// Low bits of the newest purge's sequence number when the fetch began.
    purge_sequence: u23 = 0,
    /// Bits of the key's hash; 0 if the slot is free.
    tag: u39 = 0,
};

const HitForMiss = packed struct(u64) { until_tick: u32 = 0, tag: u32 = 0 };

/// Hashes of a request collapsing key and of its URL's primary key.
pub const Key = struct {
    collapse: u64,
    url: u64,

    fn tag(self: Key) u39 {
        return @as(u39, @truncate(self.collapse >> 25)) | 1;
    }
};

pub const CacheLocks = struct {
    /// Number of releases that requests in the engine were waiting for.
    wake_count: Atomic(u64) = .init(0),
    slots: [slot_count]Atomic(Slot) = @splat(.init(.{})),
    releases: [slot_count]Atomic(Release) = @splat(.init(.{})),
    /// Per URL: the number of locks and fetches of engine threads, and of fetches and fills in Python.
    urls: [slot_count]struct { fetching: Atomic(u16) = .init(0), held: Atomic(u16) = .init(0) } = @splat(.{}),
    uncacheable: [slot_count]Atomic(HitForMiss) = @splat(.init(.{})),

    /// Try to take the lock for a key, until `unlock`. Returns false if it is taken or Python holds
    /// the URL.
    pub fn tryLock(self: *CacheLocks, key: Key, purge_sequence: u64) bool {
        if (self.isHeld(key)) return false;
        const own = Slot{ .tag = key.tag(), .purge_sequence = @truncate(purge_sequence) };
        if (self.slots[key.collapse % slot_count].cmpxchgStrong(.{}, own, .seq_cst, .monotonic) != null) return false;
        self.beginFetch(key);
        return true;
    }

    /// Whether Python holds the key's URL. Check this again after `tryLock`, and unlock if it is
    /// true.
    pub fn isHeld(self: *const CacheLocks, key: Key) bool {
        return self.urls[key.url % slot_count].held.load(.seq_cst) != 0;
    }

    /// Release a lock, and return which waiters the caller must wake.
    pub fn unlock(self: *CacheLocks, key: Key, result: LockResult) Waiters {
        self.endFetch(key);
        self.releases[key.collapse % slot_count].store(.{ .result = result, .count = self.lastRelease(key).count +% 1 }, .release);
        const waiters = self.slots[key.collapse % slot_count].swap(.{}, .seq_cst).waiters;
        if (waiters.engine) _ = self.wake_count.fetchAdd(1, .seq_cst);
        return waiters;
    }

    pub fn lastRelease(self: *const CacheLocks, key: Key) Release {
        return self.releases[key.collapse % slot_count].load(.acquire);
    }

    /// Count a fetch that may store the key's URL, until `endFetch`, so that invalidations notice it.
    pub fn beginFetch(self: *CacheLocks, key: Key) void {
        _ = self.urls[key.url % slot_count].fetching.fetchAdd(1, .seq_cst);
    }

    pub fn endFetch(self: *CacheLocks, key: Key) void {
        _ = self.urls[key.url % slot_count].fetching.fetchSub(1, .seq_cst);
    }

    pub fn isFetching(self: *const CacheLocks, key: Key) bool {
        return self.urls[key.url % slot_count].fetching.load(.seq_cst) != 0;
    }

    /// Block fast-path fetches of the key's URL until `releaseHold`. Called by Python.
    pub fn hold(self: *CacheLocks, key: Key) void {
        _ = self.urls[key.url % slot_count].held.fetchAdd(1, .seq_cst);
    }

    pub fn releaseHold(self: *CacheLocks, key: Key) void {
        _ = self.urls[key.url % slot_count].held.fetchSub(1, .seq_cst);
    }

    /// Subscribe Python to the release of a lock. Returns the holder's purge sequence number, or
    /// null if no thread holds it.
    pub fn subscribe(self: *CacheLocks, key: Key) ?u64 {
        const slot = self.addWaiter(key, "python") orelse return null;
        return slot.purge_sequence;
    }

    /// Register a waiter in the engine. Returns false if no thread holds the lock.
    pub fn wait(self: *CacheLocks, key: Key) bool {
        return self.addWaiter(key, "engine") != null;
    }

    /// Whether the lock is still held by the fetch that took it after `seen`, and its release will wake the
    /// engine's waiters.
    pub fn isAwaited(self: *const CacheLocks, key: Key, seen: Release) bool {
        const slot = self.slots[key.collapse % slot_count].load(.seq_cst);
        return slot.tag == key.tag() and slot.waiters.engine and self.lastRelease(key) == seen;
    }

    fn addWaiter(self: *CacheLocks, key: Key, comptime side: []const u8) ?Slot {
        const slot = &self.slots[key.collapse % slot_count];
        var seen = slot.load(.seq_cst);
        while (seen.tag == key.tag()) {
            var awaited = seen;
            @field(awaited.waiters, side) = true;
            seen = slot.cmpxchgWeak(seen, awaited, .seq_cst, .seq_cst) orelse return seen;
        }
        return null;
    }

    pub fn rememberUncacheable(self: *CacheLocks, key: Key, now_ms: u64) void {
        const entry = HitForMiss{ .tag = @truncate(key.collapse >> 32), .until_tick = @truncate((now_ms + uncacheable_ms) / tick_ms) };
        const slot = &self.uncacheable[key.collapse % slot_count];
        // Skip redundant stores, so that a hot uncacheable URL is written once per tick.
        if (slot.load(.monotonic) != entry) slot.store(entry, .monotonic);
    }

    pub fn forgetUncacheable(self: *CacheLocks, key: Key, now_ms: u64) void {
        if (self.uncacheableForMs(key, now_ms) > 0) self.uncacheable[key.collapse % slot_count].store(.{}, .monotonic);
    }

    pub fn uncacheableForMs(self: *const CacheLocks, key: Key, now_ms: u64) u64 {
        const entry = self.uncacheable[key.collapse % slot_count].load(.monotonic);
        if (entry.tag != key.collapse >> 32) return 0;
        return (@as(u64, entry.until_tick) * tick_ms) -| now_ms;
    }
};

const testing = std.testing;

test "a lock is exclusive, and notifies Python only if it is waiting" {
    const cache_locks = try testing.allocator.create(CacheLocks);
    defer testing.allocator.destroy(cache_locks);
    cache_locks.* = .{};
    const key = Key{ .collapse = 7 << 40, .url = 3 };
    try testing.expectEqual(null, cache_locks.subscribe(key));
    try testing.expect(cache_locks.tryLock(key, 5) and !cache_locks.tryLock(key, 5) and cache_locks.isFetching(key));
    try testing.expectEqual(null, cache_locks.subscribe(.{ .collapse = 9 << 40, .url = 3 }));
    try testing.expect(!cache_locks.unlock(key, .retry_lookup).python and !cache_locks.isFetching(key));
    try testing.expect(cache_locks.tryLock(key, (1 << 23) - 2));
    cache_locks.hold(key);
    try testing.expectEqual((1 << 23) - 2, cache_locks.subscribe(key));
    try testing.expect(cache_locks.unlock(key, .retry_lookup).python and !cache_locks.tryLock(key, 5));
    cache_locks.releaseHold(key);
    try testing.expect(cache_locks.tryLock(key, 5));
}

test "a waiter notices a release of the lock even if others wait for it again" {
    const cache_locks = try testing.allocator.create(CacheLocks);
    defer testing.allocator.destroy(cache_locks);
    cache_locks.* = .{};
    const key = Key{ .collapse = 7 << 40, .url = 3 };
    const seen = cache_locks.lastRelease(key);
    try testing.expect(cache_locks.tryLock(key, 0) and cache_locks.wait(key) and cache_locks.isAwaited(key, seen));
    try testing.expect(cache_locks.unlock(key, .retry_lookup).engine);
    try testing.expect(cache_locks.tryLock(key, 0) and cache_locks.wait(key) and !cache_locks.isAwaited(key, seen));
}

test "hit-for-miss expires and affects only its own key" {
    const cache_locks = try testing.allocator.create(CacheLocks);
    defer testing.allocator.destroy(cache_locks);
    cache_locks.* = .{};
    const key = Key{ .collapse = 7 << 40, .url = 0 };
    cache_locks.rememberUncacheable(key, 1000);
    cache_locks.forgetUncacheable(.{ .collapse = 9 << 40, .url = 0 }, 1000);
    try testing.expectEqual(uncacheable_ms, cache_locks.uncacheableForMs(key, 1000));
    try testing.expectEqual(0, cache_locks.uncacheableForMs(.{ .collapse = 9 << 40, .url = 0 }, 1000));
    try testing.expectEqual(0, cache_locks.uncacheableForMs(key, 1000 + uncacheable_ms));
    cache_locks.forgetUncacheable(key, 1000);
    try testing.expectEqual(0, cache_locks.uncacheableForMs(key, 1000));
}
