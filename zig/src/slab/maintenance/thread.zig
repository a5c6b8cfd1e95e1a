//! The keeper: one thread that looks after an arena file.
//!
//! Owns: the thread and its order of work: read the earlier arena, then in turns flush removals that nobody
//! waits for, sync the arena when a half of the journal is full, write the heartbeat, see what is still in memory,
//! make room ahead, check bodies. Never: serves. An arena without a file has a keeper only when it is to be scrubbed.

const std = @import("std");
const Atomic = std.atomic.Value;
const attach = @import("recovery_scan.zig");
const catalog = @import("../catalog.zig");
const quarantine = @import("quarantine.zig");
const size_class = @import("../../size_class.zig");
const space = @import("reclaim.zig");
const threads = @import("../../threads.zig");
const steady = @import("../../monotonic_clock.zig");
const sys = @import("../../sys.zig");
const Slab = @import("../slab.zig").Slab;

const turn_ns = 25 * std.time.ns_per_ms;
/// Removals that nobody waits for (an object replaced by a fill) are durable after so long.
const flush_interval_us = 200_000;
const heartbeat_interval_us = 1_000_000;
/// The clock is written now and then even when nothing changes, so that its going back is noticed.
const heartbeat_idle_us = 60_000_000;
const audit_interval_us = 200_000;
const recovery_interval_us = 5_000_000;
/// After a start bodies are checked this much faster than the scrubber's rate, but at least at
/// `sweep_bytes_min` a second.
const sweep_factor = 16;
const sweep_bytes_min: u64 = 128 << 20;
/// From the end of a pass to the next: walking an arena that is nearly empty is not free either.
const pass_interval_us = 1_000_000;
/// One step of checking; the rate is kept over such steps.
const step_bytes_max = 1 << 20;

pub const Keeper = struct {
    thread: ?std.Thread = null,
    stop: Atomic(bool) = .init(false),
    scrub_bytes_per_s: u64 = 0,
    /// Where the next check goes on; objects are walked in the order of their slots.
    cursor: u64 = 0,
    /// Bytes that may be checked now; negative after a large object.
    allowance: i64 = 0,
    last_us: u64 = 0,
    flushed_us: u64 = 0,
    audited_us: u64 = 0,
    /// Slots of each class that threads which may not wait have asked for since room was last made for them.
    taken: [size_class.count]Atomic(u32) = @splat(.init(0)),
    /// When the disk was last asked again after a failure.
    recovered_us: u64 = 0,
    beat_us: u64 = 0,
    beat_shift: i64 = 0,
    beat_generation: u32 = 0,
    /// A pass over all objects since the start is not over.
    is_sweeping: bool = false,
    rest_until_us: u64 = 0,
    passes: Atomic(u64) = .init(0),
    sync_failures: Atomic(u64) = .init(0),
};

pub fn start(slab: *Slab) error{System}!void {
    const self = &slab.keeper;
    if (!slab.arena.isFile() and self.scrub_bytes_per_s == 0) return;
    self.thread = threads.spawn(run, .{slab}) catch return error.System;
}

/// After a stop that came too early.
pub fn resumeWork(slab: *Slab) void {
    slab.attach.stop.store(false, .release);
    slab.keeper.stop.store(false, .release);
    if (!slab.arena.isFile() and slab.keeper.scrub_bytes_per_s == 0) return;
    slab.keeper.thread = threads.spawn(run, .{slab}) catch null;
}

/// Ends the thread, and the scan if it still runs.
pub fn stop(slab: *Slab) void {
    slab.attach.stop.store(true, .release);
    slab.keeper.stop.store(true, .release);
    if (slab.keeper.thread) |thread| thread.join();
    slab.keeper.thread = null;
}

fn run(slab: *Slab) void {
    threads.begin("nc-keeper");
    const self = &slab.keeper;
    if (!slab.attach.is_done.load(.acquire)) attach.run(slab);
    if (self.stop.load(.acquire)) return;
    if (slab.arena.isFile()) finishAttach(slab);
    self.last_us = sys.steadyMicroseconds();
    while (!self.stop.load(.acquire)) {
        const now_us = sys.steadyMicroseconds();
        if (slab.arena.isFile()) keepFile(slab, now_us);
        space.makeRoomAhead(slab);
        scrub(slab, now_us, now_us - self.last_us);
        self.last_us = now_us;
        const nap: std.c.timespec = .{ .sec = 0, .nsec = turn_ns };
        _ = std.c.nanosleep(&nap, null);
    }
}

/// Every object is known, and marked where its body is to be checked first: from here on the marks say it.
fn finishAttach(slab: *Slab) void {
    slab.keeper.is_sweeping = slab.attach.restored.load(.monotonic) > 0;
    if (slab.arena.block.is_suspect == 0 and slab.arena.block.attempts == 0) return;
    slab.arena.block.is_suspect = 0;
    slab.arena.block.attempts = 0;
    slab.arena.heartbeat(slab.generation.load(.monotonic));
}

fn keepFile(slab: *Slab, now_us: u64) void {
    const self = &slab.keeper;
    steady.note(sys.wallMicroseconds(), sys.bootMicroseconds());
    if (now_us - self.audited_us >= audit_interval_us) {
        slab.arena.residency.audit();
        self.audited_us = now_us;
    }
    if (slab.arena.residency.has_failed.load(.acquire)) slab.journal.has_failed.store(true, .release);
    if (slab.journal.has_failed.load(.acquire) and now_us - self.recovered_us >= recovery_interval_us) {
        recover(slab);
        self.recovered_us = sys.steadyMicroseconds();
    }
    if (now_us - self.flushed_us >= flush_interval_us and slab.journal.hasUnsynced()) {
        slab.journal.flush() catch {
            _ = self.sync_failures.fetchAdd(1, .monotonic);
        };
        self.flushed_us = now_us;
    }
    const can_sync = !slab.journal.has_failed.load(.acquire);
    if (can_sync and slab.journal.is_checkpoint_due.load(.acquire)) checkpoint(slab);
    const generation = slab.generation.load(.monotonic);
    const is_idle = generation == self.beat_generation and self.beat_shift == steady.current();
    const interval: u64 = if (is_idle) heartbeat_idle_us else heartbeat_interval_us;
    if (now_us - self.beat_us >= interval) {
        slab.arena.heartbeat(generation);
        self.beat_us = now_us;
        self.beat_shift = steady.current();
        self.beat_generation = generation;
    }
}

/// The disk has refused something. The system may take pages for written that are not, so every page is
/// written again; once the disk has taken them all, what is removed is durable as before.
fn recover(slab: *Slab) void {
    slab.journal.rewrite() catch return; // the small part first: a disk that is still full says so here
    const appended = slab.journal.appended.load(.acquire);
    slab.arena.soilPresent();
    slab.arena.sync() catch return;
    slab.arena.residency.has_failed.store(false, .release);
    slab.journal.trust(appended);
}

fn checkpoint(slab: *Slab) void {
    slab.lock();
    const appended = slab.journal.appended.load(.monotonic);
    slab.journal.departed.beginCheckpoint();
    slab.unlock();
    slab.arena.sync() catch {
        _ = slab.keeper.sync_failures.fetchAdd(1, .monotonic);
        slab.journal.has_failed.store(true, .release);
        return;
    };
    // Counted first: whoever sees the journal forget can see why.
    slab.counters.checkpoints.add(1);
    slab.lock();
    slab.journal.finishCheckpoint(appended);
    slab.journal.departed.finishCheckpoint();
    slab.unlock();
}

fn scrub(slab: *Slab, now_us: u64, elapsed_us: u64) void {
    const self = &slab.keeper;
    const rate = if (self.is_sweeping)
        @max(self.scrub_bytes_per_s * sweep_factor, sweep_bytes_min)
    else
        self.scrub_bytes_per_s;
    if (rate == 0 or now_us < self.rest_until_us) return;
    const burst: i64 = @intCast(rate / 4 + step_bytes_max);
    const earned: i64 = @intCast(@min(rate * @min(elapsed_us, 1_000_000) / 1_000_000, @as(u64, 1) << 40));
    self.allowance = @min(self.allowance + earned, burst);
    while (self.allowance > 0 and !self.stop.load(.acquire)) {
        const object = catalog.scan(slab, &self.cursor) orelse {
            self.cursor = 0;
            self.is_sweeping = false;
            self.rest_until_us = now_us + pass_interval_us;
            _ = self.passes.fetchAdd(1, .monotonic);
            return;
        };
        defer slab.unpin(object);
        // To read all of a large disk at the start would take it from the clients for an hour. Short bodies are checked
        // by whoever asks for them, and the scrubber comes to the rest.
        const is_urgent = object.isUnverified() and !quarantine.isShort(object);
        if (self.is_sweeping and slab.arena.residency.is_scarce and !is_urgent) {
            self.allowance -= @intCast(object.headLength());
            continue;
        }
        const length = object.bodyLength() + object.headLength();
        slab.counters.bytes_scrubbed.add(length);
        self.allowance -= @intCast(@min(length, slab.arena.bytes.len));
        _ = quarantine.verifyWhole(slab, object);
    }
}
