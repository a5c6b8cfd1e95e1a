//! Request collapsing: concurrent misses for one key cause one origin request.
//!
//! The first miss takes the key's cache lock (shared/cache_lock.zig) and fetches, even if its
//! client leaves. The others wait until the response is stored or its fill can be read, and then
//! look up the cache again. They never get a response in any other way, so the lookup's checks
//! always apply.

const abi_types = @import("../shared/abi_types.zig");
const admission = @import("admission.zig");
const cache_lock = @import("../shared/cache_lock.zig");
const Input = @import("state/input.zig").Input;
const Miss = @import("miss.zig").Miss;
const Misses = @import("miss.zig").Misses;

/// How often one request may wait for another request's fetch before it fetches by itself. A second
/// wait is needed if the first response was another variant, or was purged.
const waits_max = 2;
/// How often a fetch whose client has left checks whether other requests are queued for a
/// connection to the origin, in which case it may give up its own.
const poll_interval_ms = 250;

/// Take the cache lock of the miss's key, or wait for the miss that holds it. Returns true if this
/// miss now waits, and false if it should fetch. `is_cold` means that nothing is stored for the
/// URL.
pub fn lockOrWait(miss: *Miss, is_cold: bool) error{OutOfMemory}!bool {
    const self = &miss.collapsing;
    const loop = miss.loop();
    if (miss.cache.lock != null or self.result == .fetch_separately) return false;
    const lock = while (true) {
        const lock, const is_holder = try loop.shared.cache_locks.join(
            miss.cache.key,
            miss.cache.purge_sequence,
            if (is_cold) loop.now_ms else null,
        );
        if (is_holder) {
            miss.cache.holdLock(lock);
            return false;
        }
        if (!breakIfPurged(&miss.input, lock)) break lock;
        lock.leave();
        // This miss may have begun before the purge too.
        if (isPurgedSince(&miss.input, miss.cache.purge_sequence)) return false;
    };
    if (miss.input.is_background or self.wait_count == waits_max) {
        lock.leave();
        return false;
    }
    self.wait_count += 1;
    const deadline_ms = loop.now_ms + miss.input.snapshot.settings.collapse_wait_ms;
    miss.enter(.{ .waiting = .{ .lock = lock, .deadline_ms = deadline_ms } });
    miss.enqueue(&miss.misses.waiting);
    miss.setTimer(@min(deadline_ms, lock.nextPromotionMs()) -| loop.now_ms);
    return true;
}

/// Check a miss that waits for another one's cache lock. Returns true if it must continue to wait.
/// Otherwise, the lock is released or the wait has timed out, and the miss looks up the cache
/// again.
pub fn keepsWaiting(miss: *Miss) bool {
    const self = &miss.collapsing;
    const now_ms = miss.loop().now_ms;
    const wait = miss.stage.waiting;
    const lock = wait.lock;
    if (lock.isReleased()) {
        self.result = lock.result;
    } else if (now_ms >= wait.deadline_ms) {
        self.result = .fetch_separately;
    } else if (lock.tryPromote(now_ms)) {
        miss.cache.holdLock(lock);
    } else {
        miss.setTimer(@min(wait.deadline_ms, lock.nextPromotionMs()) -| now_ms);
        return true;
    }
    miss.enter(.looking_up);
    return false;
}

/// Schedule this thread's misses that wait for a cache lock that has since been released, so that
/// they look up the cache again. Call once per iteration of the event loop.
pub fn wakeWaiters(misses: *Misses) void {
    if (misses.waiting.first == null) return;
    const wake_count = misses.loop().shared.cache_locks.wake_count.load(.seq_cst);
    if (wake_count == misses.seen_wake_count) return;
    misses.seen_wake_count = wake_count;
    var next = misses.waiting.first;
    while (next) |node| {
        next = node.next;
        const miss: *Miss = @alignCast(@fieldParentPtr("in_queue", node));
        const lock = miss.stage.waiting.lock;
        if (!lock.isReleased() and !breakIfPurged(&miss.input, lock)) continue;
        miss.dequeue();
        miss.setTimer(0);
    }
}

/// Release another request's cache lock by force if its key has been purged since that fetch began.
/// The response will not be stored, so waiting for it is useless. Returns whether the lock was
/// released.
fn breakIfPurged(input: *const Input, lock: *cache_lock.Lock) bool {
    if (!isPurgedSince(input, lock.purge_sequence)) return false;
    lock.forceRelease();
    input.loop().shared.wakeLockWaiters();
    return true;
}

fn isPurgedSince(input: *const Input, sequence: u64) bool {
    return input.loop().shared.purge_history.matchesKey(
        input.loop().slab,
        input.primaryKey(),
        sequence,
    );
}

// ---------------------------------------------------------------- fetches whose client has left

/// Continue the fetch of a miss whose client has left. It holds the cache lock, so other requests
/// may be waiting for its response. Such a miss is called an orphan.
pub fn orphan(miss: *Miss) void {
    miss.collapsing.is_orphaned = true;
    _ = miss.loop().shared.background_count.fetchAdd(1, .seq_cst);
    // The miss was not advanced while its client was closing, so it may have work to do.
    if (miss.query) |*query| query.has_deferred_work = true else miss.setTimer(0);
}

/// Whether the client has left and no other request waits for the response.
pub fn isAbandoned(miss: *const Miss) bool {
    return miss.collapsing.is_orphaned and !miss.cache.hasWaiters();
}

/// End a miss whose client has left, if its fetch is no longer useful. That is so if its response
/// will not be stored, or if no request waits for it while others are queued for a connection to
/// the origin. Call each time that the miss has advanced.
pub fn checkOrphan(miss: *Miss) void {
    if (!miss.collapsing.is_orphaned or miss.query != null) return;
    if (miss.stage == .passing) return miss.finish();
    const fetch = miss.fetch orelse return;
    if (miss.stage != .fetching or fetch.hasHead()) return;
    if (miss.cache.hasWaiters() or !fetch.origin.isScarce() or admission.mustKeepSlot(miss)) {
        return miss.setTimer(poll_interval_ms);
    }
    abi_types.bump(&fetch.stats().connections_preempted, 1);
    miss.finish();
}
