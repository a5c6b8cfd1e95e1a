//! How a miss uses the cache: the result of its lookup, the cache lock with which it collapses
//! other requests, and the stale response that it keeps in memory for revalidation.

const std = @import("std");
const cache_lock = @import("../../shared/cache_lock.zig");
const request_rules = @import("../../rules/origin/request_rules.zig");
const Forward = @import("../../http/caching/request_plan.zig").Forward;
const Input = @import("input.zig").Input;
const LoopContext = @import("../../proxy/event_loop_context.zig").LoopContext;
const Object = @import("../../arena/object_layout.zig").Object;
const Reason = @import("../../http/caching/types.zig").Reason;
const Scratch = @import("../../http/scratch.zig").Scratch;

const assert = std.debug.assert;

pub const CacheUse = struct {
    forward: Forward = .@"uri-miss",
    /// Why the cache could not serve the request, so that it goes to the origin.
    reason: Reason = .uri_miss,
    /// The sequence number of the newest purge before the cache lookup. If a later purge matches
    /// the fetched response, that response is not stored.
    purge_sequence: u64 = 0,
    /// The sequence number of the newest purge that had taken effect at the cache lookup. A later
    /// purge was still pending then, so it may match the stale response that the lookup has found.
    enforced_purge_sequence: u64 = 0,
    may_collapse: bool = false,
    /// Whether the origin request is conditional on the ETag or Last-Modified of the stale
    /// response.
    is_conditional: bool = false,
    /// Whether this miss has already waited for the checksum of a cached body from before a
    /// restart. It waits at most once. Any further such body is verified while it is being sent.
    has_verified: bool = false,
    has_invalidated: bool = false,
    /// Why a cacheable response could not be stored, such as a full cache, and how many attempts to
    /// store it have failed.
    store_rejection: ?Reason = null,
    store_attempts: u8 = 0,
    /// The names of the request headers that keep the response from being shared. They may have
    /// affected it, but are neither in the cache key nor in its Vary header.
    unshared_by: []const []const u8 = &.{},

    // Only the methods below change the remaining fields.
    key: cache_lock.Key = undefined,
    /// Whether the response may be cached. If so, the miss is registered as a fetch in flight for
    /// its URL, so that an invalidation of the URL can keep it from storing an old response.
    is_used: bool = false,
    /// The cache lock, if this miss holds it. Concurrent requests for the same key then wait for
    /// this fetch instead of sending their own.
    lock: ?*cache_lock.Lock = null,
    /// The cached response that is being revalidated or replaced. It is pinned, so that its memory
    /// stays valid even if it is evicted.
    stale: ?*Object = null,

    /// Whether the origin request omits the client's Range and conditional headers. It does if the
    /// cache needs the complete response for other clients, or sends its own validators.
    pub fn replacesPreconditions(self: *const CacheUse) bool {
        return self.may_collapse or self.is_conditional;
    }

    pub fn setKey(self: *CacheUse, key: cache_lock.Key) void {
        assert(!self.is_used);
        self.key = key;
    }

    /// Compute the key under which concurrent requests are collapsed, and store it in `key`. If
    /// that key is marked as uncacheable (hit-for-miss), also clear `may_collapse`.
    pub fn setCollapseKey(
        self: *CacheUse,
        input: *const Input,
        scratch: *Scratch,
    ) Scratch.Error!void {
        const loop = input.loop();
        const url_hash = input.event.event.hash[0];
        const key = try request_rules.collapseKey(scratch, input.request);
        const hash = if (key.len == input.primaryKey().len) url_hash else loop.slab.hashKey(key).lo;
        self.setKey(.{ .url = url_hash, .collapse = hash });
        if (loop.shared.cache_locks.uncacheableForMs(self.key, loop.now_ms) > 0) {
            self.may_collapse = false;
        }
    }

    /// Register the miss as a fetch in flight for its URL. An invalidation of the URL then keeps it
    /// from storing a response that may predate the change.
    pub fn begin(self: *CacheUse, loop: *LoopContext) void {
        assert(!self.is_used);
        loop.shared.cache_locks.beginFetch(self.key);
        self.is_used = true;
    }

    /// Record that the miss will neither read nor write the cache any more: unpin its stale
    /// response, and stop counting it as a fetch in flight for its URL. Further calls do nothing.
    pub fn end(self: *CacheUse, loop: *LoopContext) void {
        self.unpinStale(loop);
        if (self.is_used) loop.shared.cache_locks.endFetch(self.key);
        self.is_used = false;
    }

    pub fn pinStale(self: *CacheUse, loop: *LoopContext, object: *Object) void {
        assert(self.is_used and self.stale == null);
        loop.slab.pin(object);
        self.stale = object;
    }

    pub fn unpinStale(self: *CacheUse, loop: *LoopContext) void {
        const object = self.stale orelse return;
        assert(loop.slab.pinsOf(object).count() > 0);
        loop.slab.unpin(object);
        self.stale = null;
    }

    /// Record that this miss has acquired a cache lock, so that it releases the lock when it ends.
    /// The lock must already count the miss among its holders.
    pub fn holdLock(self: *CacheUse, lock: *cache_lock.Lock) void {
        assert(self.lock == null);
        self.lock = lock;
    }

    /// Release the cache lock if this miss holds it, and wake the requests that wait for its fetch.
    /// `result` determines whether they look up the cache again, fetch separately, or share a
    /// failure.
    pub fn releaseLock(self: *CacheUse, loop: *LoopContext, result: cache_lock.Result) void {
        const lock = self.lock orelse return;
        self.lock = null;
        if (lock.release(result)) loop.shared.wakeLockWaiters();
    }

    pub fn hasWaiters(self: *const CacheUse) bool {
        return (self.lock orelse return false).hasWaiters();
    }
};
