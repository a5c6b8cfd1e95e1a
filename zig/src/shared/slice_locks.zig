//! Locks that collapse the requests for one slice, and marks on URLs that are not worth slicing.
//!
//! Unlike a cache lock, a slice lock may belong to an idle request whose paused origin response
//! continues with the slice. A waiter therefore wakes the holder (fetch/slices/transfer.zig).
//!
//! The tables are lock-free and indexed by hash. A collision only costs an origin request.

const std = @import("std");
const Atomic = std.atomic.Value;
const Shared = @import("shared_state.zig").Shared;

const slot_count = 16384;

const Slot = packed struct(u64) { is_held: bool = false, is_awaited: bool = false, tag: u62 = 0 };
const MarkSlot = packed struct(u64) { until_s: u32 = 0, tag: u32 = 0 };

pub const SliceLocks = struct {
    /// Incremented when a lock gets its first waiter, and when such a lock is released.
    wake_count: Atomic(u64) = .init(0),
    slots: [slot_count]Atomic(Slot) = @splat(.init(.{})),
    /// For each lock: where the open response of its holder ends in the file, or 0 if there is none
    /// yet.
    response_ends: [slot_count]Atomic(u64) = @splat(.init(0)),
    marks: [slot_count]Atomic(MarkSlot) = @splat(.init(.{})),
};

pub const SliceLock = struct {
    shared: *Shared,
    number: u64,
    tag: u62,

    pub fn of(shared: *Shared, nonce: u64, number: u64) SliceLock {
        return .{
            .shared = shared,
            .number = number,
            .tag = @truncate(std.hash.int(nonce) +% number),
        };
    }

    pub fn tryAcquire(self: SliceLock) bool {
        return self.slot().cmpxchgStrong(.{}, self.held(false), .seq_cst, .seq_cst) == null;
    }

    /// Returns whether another request was waiting.
    pub fn release(self: SliceLock) bool {
        self.responseEnd().store(0, .seq_cst);
        const was_awaited = self.slot().swap(.{}, .seq_cst).is_awaited;
        if (was_awaited) self.wakeAll();
        return was_awaited;
    }

    /// Whether the lock is held and another request waits for it.
    pub fn isAwaited(self: SliceLock) bool {
        return self.slot().load(.seq_cst) == self.held(true);
    }

    /// Register as a waiter. Returns false if the lock is not held.
    pub fn wait(self: SliceLock) bool {
        const expected = self.held(false);
        if (self.slot().cmpxchgStrong(expected, self.held(true), .seq_cst, .seq_cst)) |found| {
            return found == self.held(true);
        }
        self.wakeAll();
        return true;
    }

    pub fn responseEnd(self: SliceLock) *Atomic(u64) {
        return &self.shared.slice_locks.response_ends[self.tag % slot_count];
    }

    fn held(self: SliceLock, is_awaited: bool) Slot {
        return .{ .is_held = true, .is_awaited = is_awaited, .tag = self.tag };
    }

    fn slot(self: SliceLock) *Atomic(Slot) {
        return &self.shared.slice_locks.slots[self.tag % slot_count];
    }

    fn wakeAll(self: SliceLock) void {
        _ = self.shared.slice_locks.wake_count.fetchAdd(1, .seq_cst);
        self.shared.wake(self.shared, null);
    }
};

/// A temporary fact about the URL or collapsing key with a given hash.
pub const Mark = enum {
    /// Ranges are forwarded unchanged.
    unsliceable,
    /// A file that changes again while it has this mark, such as a growing log, becomes
    /// unsliceable.
    changed,

    pub fn set(self: Mark, shared: *Shared, hash: u64, now_ms: u64) void {
        const ttl_s: u32 = switch (self) {
            .unsliceable => 600,
            .changed => 60,
        };
        self.slot(shared, hash).store(
            .{
                .tag = @truncate(hash >> 32),
                .until_s = @truncate(now_ms / std.time.ms_per_s + ttl_s),
            },
            .monotonic,
        );
    }

    pub fn isSet(self: Mark, shared: *Shared, hash: u64, now_ms: u64) bool {
        const entry = self.slot(shared, hash).load(.monotonic);
        return entry.tag == hash >> 32 and now_ms / std.time.ms_per_s < entry.until_s;
    }

    fn slot(self: Mark, shared: *Shared, hash: u64) *Atomic(MarkSlot) {
        return &shared.slice_locks.marks[(hash +% @backingInt(self)) % slot_count];
    }
};
