//! The slab's maintenance thread.
//!
//! It runs the recovery scan, and then loops: audit residency, flush the journal, checkpoint when a
//! journal half is full, write the heartbeat, free slots in advance, and scrub. An anonymous arena
//! has this thread only if scrubbing is enabled.
//!
//! While the cache is in use, the work is batched in ticks. Otherwise the thread sleeps until the
//! next hit, fill or removal, or until the checks that no event announces are due.

const std = @import("std");
const Atomic = std.atomic.Value;
const recovery_scan = @import("recovery_scan.zig");
const object_registration = @import("../object_registration.zig");
const deferred_removals = @import("../deferred_removals.zig");
const corruption_check = @import("corruption_check.zig");
const size_class = @import("../../size_class.zig");
const reclaim = @import("reclaim.zig");
const HeadReduction = @import("head_reduction.zig").HeadReduction;
const threads = @import("../../threads.zig");
const wall_clock_offset = @import("../../wall_clock_offset.zig");
const sys = @import("../../sys.zig");
const Slab = @import("../slab.zig").Slab;

const tick_ns = 25 * std.time.ns_per_ms;
/// In an idle cache, the interval of the audit, the write probe and the scrub doubles up to this.
const idle_interval_us_max = 5_000_000;
/// Removals that no caller flushes, such as replacements by a fill, become durable within this
/// time.
const flush_interval_us = 200_000;
const heartbeat_interval_us = 1_000_000;
/// Heartbeat interval when idle, so that a backward clock step can still be detected.
const heartbeat_idle_us = 60_000_000;
const audit_interval_us = 200_000;
/// Slots are freed in advance after this time, or once this many have been requested.
const freeing_interval_us = 100_000;
const freeing_slots = 32;
const scrub_interval_us = 200_000;
/// The scrub is this many times slower in an idle cache, where it would be the only load.
const idle_scrub_divisor = 16;
const recovery_interval_us = 5_000_000;
/// The first pass after startup runs this many times faster than the scrub rate, and at no less
/// than `sweep_bytes_min` per second.
const sweep_factor = 16;
const sweep_bytes_min: u64 = 128 << 20;
/// Pause between scrub passes, because even a nearly empty arena costs time to walk.
const pass_interval_us = 1_000_000;
/// Burst allowance of the scrub rate limit, in addition to a quarter second's worth.
const step_bytes_max = 1 << 20;

pub const Maintenance = struct {
    thread: ?std.Thread = null,
    stop: Atomic(bool) = .init(false),
    activity: threads.Activity = .{},
    head_reduction: HeadReduction = .{},
    scrub_bytes_per_s: u64 = 0,
    skip_residency_audit: bool = false,
    /// Position of the scrubber, which visits objects in slot order.
    cursor: u64 = 0,
    /// Token bucket of bytes that may be scrubbed. Negative after a large object.
    allowance: i64 = 0,
    last_us: u64 = 0,
    probed_us: u64 = 0,
    audited_us: u64 = 0,
    freed_us: u64 = 0,
    /// Per class, the slots that nonblocking threads requested since slots were last freed in
    /// advance.
    taken: [size_class.count]Atomic(u32) = @splat(.init(0)),
    /// Per class, the epoch in which the last batch that was evicted in advance can be reused.
    eviction_epochs: [size_class.count]u64 = @splat(0),
    /// Time of the last attempt to recover from a disk error.
    recovered_us: u64 = 0,
    beat_us: u64 = 0,
    beat_shift: i64 = 0,
    beat_generation: u32 = 0,
    /// Whether the first verification pass after startup is still running.
    is_sweeping: bool = false,
    rest_until_us: u64 = 0,
    passes: Atomic(u64) = .init(0),
    sync_failures: Atomic(u64) = .init(0),
};

pub fn start(slab: *Slab) error{System}!void {
    const self = &slab.maintenance;
    if (!slab.arena.isFile() and self.scrub_bytes_per_s == 0) return;
    self.thread = threads.spawn(run, .{slab}) catch return error.System;
}

/// Restart the thread after a `close` that failed with error.Busy.
pub fn resumeWork(slab: *Slab) void {
    slab.recovery.stop.store(false, .release);
    slab.maintenance.stop.store(false, .release);
    if (!slab.arena.isFile() and slab.maintenance.scrub_bytes_per_s == 0) return;
    slab.maintenance.thread = threads.spawn(run, .{slab}) catch null;
}

/// Stop and join the thread, interrupting the recovery scan if it is still running.
pub fn stop(slab: *Slab) void {
    slab.recovery.stop.store(true, .release);
    slab.maintenance.stop.store(true, .release);
    slab.maintenance.activity.wake();
    if (slab.maintenance.thread) |thread| thread.join();
    slab.maintenance.thread = null;
}

fn run(slab: *Slab) void {
    threads.begin("nc-keeper");
    const self = &slab.maintenance;
    if (!slab.recovery.is_done.load(.acquire)) recovery_scan.run(slab);
    if (self.stop.load(.acquire)) return;
    if (slab.arena.isFile()) finishRecovery(slab);
    self.last_us = sys.monotonicMicroseconds();
    var active_us = self.last_us;
    while (true) {
        const was_active = self.activity.take();
        if (self.stop.load(.acquire)) return;
        const now_us = sys.monotonicMicroseconds();
        if (was_active) active_us = now_us;
        if (slab.arena.isFile()) maintainFile(slab, now_us);
        if (isFreeingDue(self, now_us)) {
            reclaim.freeSpaceAhead(slab);
            self.freed_us = now_us;
        }
        if (self.is_sweeping or now_us - self.last_us >= scrub_interval_us) {
            scrub(slab, now_us, now_us - self.last_us, now_us - active_us >= idle_interval_us_max);
            self.last_us = now_us;
        }
        if (self.head_reduction.step(slab)) continue;
        if (was_active or self.is_sweeping or hasWrites(slab)) {
            _ = sys.os.nanosleep(&.{ .sec = 0, .nsec = tick_ns }, null);
        } else {
            const idle_us = now_us - active_us;
            self.activity.wait(std.math.clamp(idle_us, freeing_interval_us, idle_interval_us_max));
        }
    }
}

/// Whether removals or a checkpoint are waiting for this thread.
pub fn hasWrites(slab: *const Slab) bool {
    return slab.journal.hasUnsynced() or !slab.deferred.isEmpty() or
        slab.journal.is_checkpoint_due.load(.acquire);
}

fn isFreeingDue(self: *const Maintenance, now_us: u64) bool {
    var count: u64 = 0;
    for (&self.taken) |*taken| count += taken.load(.monotonic);
    return count >= freeing_slots or (count > 0 and now_us - self.freed_us >= freeing_interval_us);
}

/// Clear the superblock's crash state. Every object that needs verification is marked by now.
fn finishRecovery(slab: *Slab) void {
    slab.maintenance.is_sweeping = slab.recovery.restored.load(.monotonic) > 0;
    if (slab.arena.block.is_suspect == 0 and slab.arena.block.attempts == 0) return;
    if (slab.recovery.restores_only_uploads) {
        // After a failure, the next start discards the responses again.
        if (slab.arena.sync()) |_| slab.arena.block.finishDiscard() else |_| {}
    }
    slab.arena.block.is_suspect = 0;
    slab.arena.block.attempts = 0;
    slab.arena.heartbeat(slab.generation.load(.monotonic));
}

fn maintainFile(slab: *Slab, now_us: u64) void {
    const self = &slab.maintenance;
    wall_clock_offset.record(sys.wallMicroseconds(), sys.bootMicroseconds());
    if (!self.skip_residency_audit and now_us - self.audited_us >= audit_interval_us) {
        slab.arena.residency.audit();
        self.audited_us = now_us;
    }
    // A probe wakes another thread, so most ticks have none.
    const is_urgent = !slab.deferred.isEmpty() or slab.journal.is_checkpoint_due.load(.acquire);
    if (!is_urgent and now_us - self.probed_us < flush_interval_us) return;
    self.probed_us = now_us;
    if (!slab.arena.probe.isWritable()) return;
    deferred_removals.apply(slab);
    if (slab.arena.residency.has_failed.load(.acquire)) {
        slab.journal.has_failed.store(true, .release);
    }
    if (slab.journal.has_failed.load(.acquire) and
        now_us - self.recovered_us >= recovery_interval_us)
    {
        recover(slab);
        self.recovered_us = sys.monotonicMicroseconds();
    }
    if (slab.journal.hasUnsynced()) {
        slab.journal.flush() catch {
            _ = self.sync_failures.fetchAdd(1, .monotonic);
        };
    }
    const can_sync = !slab.journal.has_failed.load(.acquire);
    if (can_sync and slab.journal.is_checkpoint_due.load(.acquire)) checkpoint(slab);
    const generation = slab.generation.load(.monotonic);
    const is_idle = generation == self.beat_generation and
        self.beat_shift == wall_clock_offset.current();
    const interval: u64 = if (is_idle) heartbeat_idle_us else heartbeat_interval_us;
    if (now_us - self.beat_us >= interval and slab.arena.probe.isWritable()) {
        slab.arena.heartbeat(generation);
        self.beat_us = now_us;
        self.beat_shift = wall_clock_offset.current();
        self.beat_generation = generation;
    }
}

/// Recover from a disk error. The kernel may consider unwritten pages clean, so all resident pages
/// are rewritten. Once that succeeds, removals are durable again.
fn recover(slab: *Slab) void {
    slab.journal.rewrite() catch return; // Start small, to fail fast on a full disk.
    const appended = slab.journal.appended.load(.acquire);
    slab.arena.markResidentDirty();
    slab.arena.sync() catch return;
    slab.arena.residency.has_failed.store(false, .release);
    slab.journal.clearFailure(appended);
}

/// Sync the arena, and free the older half of the journal.
pub fn checkpoint(slab: *Slab) void {
    slab.lock();
    const appended = slab.journal.appended.load(.monotonic);
    slab.journal.removed.beginCheckpoint();
    slab.unlock();
    slab.arena.sync() catch {
        _ = slab.maintenance.sync_failures.fetchAdd(1, .monotonic);
        slab.journal.has_failed.store(true, .release);
        return;
    };
    slab.arena.probe.awaitThaw();
    // Count first, so that anyone who sees the journal shrink also sees the checkpoint.
    slab.counters.checkpoints.add(1);
    slab.lock();
    slab.journal.finishCheckpoint(appended);
    slab.journal.removed.finishCheckpoint();
    slab.unlock();
}

fn scrub(slab: *Slab, now_us: u64, elapsed_us: u64, is_idle: bool) void {
    const self = &slab.maintenance;
    const rate = if (self.is_sweeping)
        @max(self.scrub_bytes_per_s * sweep_factor, sweep_bytes_min)
    else if (is_idle)
        self.scrub_bytes_per_s / idle_scrub_divisor
    else
        self.scrub_bytes_per_s;
    if (rate == 0 or now_us < self.rest_until_us or !slab.arena.probe.isWritable()) return;
    const burst: i64 = @intCast(rate / 4 + step_bytes_max);
    const refill_us_max: u64 = if (self.is_sweeping) scrub_interval_us else idle_interval_us_max;
    const refill: i64 = @intCast(@min(
        rate * @min(elapsed_us, refill_us_max) / 1_000_000,
        @as(u64, 1) << 40,
    ));
    self.allowance = @min(self.allowance + refill, @max(burst, refill));
    while (self.allowance > 0 and !self.stop.load(.acquire)) {
        // The long step after a sleep gives way to fills and removals.
        if (self.allowance > burst and (hasWrites(slab) or isFreeingDue(self, now_us))) {
            self.allowance = burst;
        }
        const object = object_registration.scan(slab, &self.cursor) orelse {
            self.cursor = 0;
            self.is_sweeping = false;
            self.rest_until_us = now_us + pass_interval_us;
            _ = self.passes.fetchAdd(1, .monotonic);
            return;
        };
        defer slab.unpin(object);
        // Reading all of a large disk at startup would compete with clients for an hour. Short
        // bodies are verified on request, and the regular scrub covers the rest.
        const is_urgent = object.isUnverified() and !corruption_check.isShort(object);
        if (self.is_sweeping and slab.arena.residency.is_memory_limited and !is_urgent) {
            self.allowance -= @intCast(object.headLength());
            continue;
        }
        const length = object.bodyLength() + object.headLength();
        slab.counters.bytes_scrubbed.add(length);
        self.allowance -= @intCast(@min(length, slab.arena.bytes.len));
        _ = corruption_check.verifyObject(slab, object);
    }
}
