//! Request collapsing: concurrent misses for one key cause one origin request.
//!
//! The first miss takes the key's cache lock (shared/cache_lock.zig) and fetches, even if its
//! client leaves. The others wait until the response is stored or its fill can be read, and then
//! look up the cache again. They never get a response in any other way, so the lookup's checks
//! always apply.

const abi_types = @import("../shared/abi_types.zig");
const cache_lock = @import("../shared/cache_lock.zig");
const request_rules = @import("../rules/origin/request_rules.zig");
const admission = @import("admission.zig");
const Context = @import("miss.zig").Context;
const Miss = @import("miss.zig").Miss;
const Scratch = @import("../http/scratch.zig").Scratch;

/// A request waits a second time if the first response was another variant, or was purged.
const waits_max = 2;
/// How often a fetch whose client has left checks whether another request needs its connection.
const poll_interval_ms = 250;

pub const State = struct {
    /// The lock that the miss holds or waits for.
    lock: ?*cache_lock.Lock = null,
    deadline_ms: u64 = 0,
    /// How the latest wait ended.
    result: cache_lock.Result = .retry_lookup,
    /// Whether the fetch continues although its client has left.
    is_orphaned: bool = false,
};

/// Set `miss.lock_key`, and clear `miss.may_collapse` if the key is known to be uncacheable.
pub fn setKey(miss: *Miss, scratch: *Scratch) Scratch.Error!void {
    const loop = miss.loop();
    const url_hash = miss.event.event.hash[0];
    const key = try request_rules.collapseKey(scratch, miss.request);
    miss.lock_key = .{
        .url = url_hash,
        .collapse = if (key.len == miss.primaryKey().len) url_hash else loop.slab.hashKey(key).lo,
    };
    if (loop.shared.cache_locks.uncacheableForMs(miss.lock_key, loop.now_ms) > 0) {
        miss.may_collapse = false;
    }
}

/// Take the lock if it is free. Returns true if the miss now waits for another one instead.
/// `is_cold` means that nothing is stored for the URL.
pub fn lockOrWait(miss: *Miss, is_cold: bool) error{OutOfMemory}!bool {
    const self = &miss.collapsing;
    const loop = miss.loop();
    if (miss.has_lock or self.result == .fetch_separately) return false;
    while (true) {
        self.lock, miss.has_lock = try loop.shared.cache_locks.join(
            miss.lock_key,
            miss.purge_sequence,
            if (is_cold) loop.now_ms else null,
        );
        if (miss.has_lock) return false;
        if (!breakIfPurged(miss)) break;
        stopWaiting(miss);
        // This miss may have begun before the purge too.
        if (isPurgedSince(miss, miss.purge_sequence)) return false;
    }
    if (miss.is_background or miss.wait_count == waits_max) {
        stopWaiting(miss);
        return false;
    }
    miss.wait_count += 1;
    self.deadline_ms = loop.now_ms + miss.snapshot.settings.collapse_wait_ms;
    miss.enqueue(&miss.context.waiting);
    miss.setTimer(@min(self.deadline_ms, self.lock.?.nextPromotionMs()) -| loop.now_ms);
    admission.donatePriority(miss);
    return true;
}

/// Return true if the miss must continue to wait. Otherwise, end its wait if it has one.
pub fn keepsWaiting(miss: *Miss) bool {
    const self = &miss.collapsing;
    const now_ms = miss.loop().now_ms;
    if (miss.has_lock) return false;
    const lock = self.lock orelse return false;
    if (lock.isReleased()) {
        self.result = lock.result;
    } else if (now_ms >= self.deadline_ms) {
        self.result = .fetch_separately;
    } else if (lock.tryPromote(now_ms)) {
        miss.has_lock = true;
    } else {
        miss.setTimer(@min(self.deadline_ms, lock.nextPromotionMs()) -| now_ms);
        return true;
    }
    miss.dequeue();
    miss.cancelTimer();
    stopWaiting(miss);
    return false;
}

pub fn stopWaiting(miss: *Miss) void {
    if (miss.has_lock) return;
    (miss.collapsing.lock orelse return).leave();
    miss.collapsing.lock = null;
}

/// Release the lock if the miss holds it, and wake the requests that wait for it.
pub fn release(miss: *Miss, result: cache_lock.Result) void {
    if (!miss.has_lock) return;
    const lock = miss.collapsing.lock.?;
    miss.has_lock, miss.collapsing.lock = .{ false, null };
    if (lock.release(result)) miss.loop().shared.wakeLockWaiters();
}

/// Schedule the waiting misses whose lock has been released. Call once per iteration.
pub fn wakeWaiters(context: *Context) void {
    if (context.waiting.first == null) return;
    const wake_count = context.worker.loop.shared.cache_locks.wake_count.load(.seq_cst);
    if (wake_count == context.seen_wake_count) return;
    context.seen_wake_count = wake_count;
    var next = context.waiting.first;
    while (next) |node| {
        next = node.next;
        const miss: *Miss = @alignCast(@fieldParentPtr("in_queue", node));
        if (!miss.collapsing.lock.?.isReleased() and !breakIfPurged(miss)) continue;
        miss.dequeue();
        miss.setTimer(0);
    }
}

/// Break the awaited lock if its key has been purged, because that response will not be stored.
fn breakIfPurged(miss: *const Miss) bool {
    const lock = miss.collapsing.lock.?;
    if (!isPurgedSince(miss, lock.purge_sequence)) return false;
    lock.forceRelease();
    miss.loop().shared.wakeLockWaiters();
    return true;
}

fn isPurgedSince(miss: *const Miss, sequence: u64) bool {
    return miss.loop().shared.purge_history.matchesKey(
        miss.loop().slab,
        miss.primaryKey(),
        sequence,
    );
}

pub fn hasWaiters(miss: *const Miss) bool {
    return miss.has_lock and miss.collapsing.lock.?.hasWaiters();
}

// ---------------------------------------------------------------- fetches whose client has left

/// Continue the fetch of a lock holder without its client.
pub fn orphan(miss: *Miss) void {
    miss.collapsing.is_orphaned = true;
    _ = miss.loop().shared.background_count.fetchAdd(1, .seq_cst);
    // Steps were skipped while the client was closing.
    if (miss.query) |*query| query.has_deferred_work = true else miss.setTimer(0);
}

/// Whether the client has left and no other request waits for the response.
pub fn isAbandoned(miss: *const Miss) bool {
    return miss.collapsing.is_orphaned and !hasWaiters(miss);
}

/// End an orphaned miss that stores nothing, or whose connection is needed. Call after each step.
pub fn checkOrphan(miss: *Miss) void {
    if (!miss.collapsing.is_orphaned or miss.query != null) return;
    if (miss.stage == .passing) return miss.finish();
    const fetch = miss.fetch orelse return;
    if (miss.stage != .fetching or fetch.hasHead()) return;
    if (hasWaiters(miss) or !fetch.origin.isScarce()) return miss.setTimer(poll_interval_ms);
    abi_types.bump(&fetch.stats().connections_preempted, 1);
    miss.finish();
}
