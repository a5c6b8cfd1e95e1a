//! How a miss uses the cache: the result of its lookup, and the lock and the pin that it owns.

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
    /// Why the request goes to the origin.
    reason: Reason = .uri_miss,
    /// Sequence number of the newest purge before the cache lookup.
    purge_sequence: u64 = 0,
    /// Sequence number of the newest purge that the slab enforced at the lookup. A later purge was
    /// still pending then, so it may match `stale`.
    enforced_purge_sequence: u64 = 0,
    may_collapse: bool = false,
    /// Whether the origin request has the validators of `stale`.
    is_conditional: bool = false,
    /// A miss verifies at most one object. The body source verifies any other while sending it.
    has_verified: bool = false,
    has_invalidated: bool = false,
    /// Why a cacheable response could not be stored, and the number of failed attempts.
    store_rejection: ?Reason = null,
    store_attempts: u8 = 0,
    /// The unkeyed request headers that do not select the response, so that it is not shared.
    unshared_by: []const []const u8 = &.{},

    // Only the methods below change the remaining fields.
    key: cache_lock.Key = undefined,
    /// Whether the response may be cached. If so, the miss counts among the fetches of its URL.
    is_used: bool = false,
    /// The cache lock that the miss holds.
    lock: ?*cache_lock.Lock = null,
    /// The pinned response that is being revalidated or replaced.
    stale: ?*Object = null,

    /// Whether the origin request omits the client's range and preconditions.
    pub fn replacesPreconditions(self: *const CacheUse) bool {
        return self.may_collapse or self.is_conditional;
    }

    pub fn setKey(self: *CacheUse, key: cache_lock.Key) void {
        assert(!self.is_used);
        self.key = key;
    }

    /// Set `key`, and clear `may_collapse` if the key is known to be uncacheable.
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

    /// Count the miss among the fetches of its URL, so that invalidations notice it.
    pub fn begin(self: *CacheUse, loop: *LoopContext) void {
        assert(!self.is_used);
        loop.shared.cache_locks.beginFetch(self.key);
        self.is_used = true;
    }

    /// Record that the miss will neither read nor write the cache any more. Idempotent.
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

    /// Take ownership of a lock that counts the miss among its holders.
    pub fn holdLock(self: *CacheUse, lock: *cache_lock.Lock) void {
        assert(self.lock == null);
        self.lock = lock;
    }

    /// Release the lock if the miss holds it, and wake the requests that wait for it.
    pub fn releaseLock(self: *CacheUse, loop: *LoopContext, result: cache_lock.Result) void {
        const lock = self.lock orelse return;
        self.lock = null;
        if (lock.release(result)) loop.shared.wakeLockWaiters();
    }

    pub fn hasWaiters(self: *const CacheUse) bool {
        return (self.lock orelse return false).hasWaiters();
    }
};
