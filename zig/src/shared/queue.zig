//! Queues between the engine threads and Python's thread.
//!
//! `Queue` is an unbounded intrusive MPSC queue with an eventfd. Producers enforce their own limits
//! (requests in flight, body credit, write watermarks), so a CLOSED event is never dropped. `Ring`
//! is a bounded SPSC ring that drops records when full.
//!
//! Source: Dmitry Vyukov, "Intrusive MPSC node-based queue".

const std = @import("std");
const Atomic = std.atomic.Value;
const sys = @import("../sys.zig");
const linux = std.os.linux;

/// For tests: return whether the descriptor becomes readable before the timeout.
pub const waitReadable = sys.waitReadable;

pub const Node = struct { next: Atomic(?*Node) = .init(null) };

pub const Queue = struct {
    /// Producers swap their node in here. It has its own cache line.
    last: Atomic(*Node) align(64),
    signalled: Atomic(u32),
    first: *Node align(64),
    idle: Node,
    event_fd: i32,

    /// Initialize in place. The queue points to itself, so it must not move afterwards.
    pub fn init(self: *Queue) error{System}!void {
        const fd = sys.os.eventfd(0, linux.EFD.CLOEXEC | linux.EFD.NONBLOCK);
        if (fd < 0) return error.System;
        self.idle = .{};
        self.first = &self.idle;
        self.last = .init(&self.idle);
        self.signalled = .init(0);
        self.event_fd = fd;
    }

    pub fn deinit(self: *Queue) void {
        _ = sys.os.close(self.event_fd);
    }

    /// Append a node and wake the consumer. Thread-safe.
    pub fn push(self: *Queue, node: *Node) void {
        self.link(node);
        self.wake();
    }

    /// Append a node without waking the consumer; the caller must do so later. Thread-safe.
    pub fn pushQuietly(self: *Queue, node: *Node) void {
        self.link(node);
    }

    fn link(self: *Queue, node: *Node) void {
        node.next.store(null, .monotonic);
        const before = self.last.swap(node, .acq_rel);
        before.next.store(node, .release);
    }

    /// Make the eventfd readable unless it already is. Thread-safe.
    pub fn wake(self: *Queue) void {
        if (self.signalled.swap(1, .seq_cst) == 0) {
            const one: u64 = 1;
            _ = sys.os.write(self.event_fd, @ptrCast(&one), 8);
        }
    }

    /// Remove the first node (consumer only). Returns null if the queue is empty or a push is
    /// incomplete; that producer wakes the consumer later.
    pub fn pop(self: *Queue) ?*Node {
        var node = self.first;
        var next = node.next.load(.acquire);
        if (node == &self.idle) {
            node = next orelse return null;
            self.first = node;
            next = node.next.load(.acquire);
        }
        if (next) |following| {
            self.first = following;
            return node;
        }
        if (node != self.last.load(.acquire)) return null;
        self.link(&self.idle);
        self.first = node.next.load(.acquire) orelse return null;
        return node;
    }

    /// Whether the queue is empty (consumer only).
    pub fn isEmpty(self: *const Queue) bool {
        return self.first == &self.idle and self.first.next.load(.acquire) == null;
    }

    /// Clear the wake-up signal, before the consumer's final check of the queue.
    ///
    /// Later pushes write the eventfd again. The swap follows the read, so no signal is lost. A
    /// late write causes one spurious wake-up, which the unconditional read clears.
    pub fn unsignal(self: *Queue) void {
        var count: u64 = 0;
        _ = sys.os.read(self.event_fd, @ptrCast(&count), 8);
        _ = self.signalled.swap(0, .seq_cst);
    }
};

/// Bounded ring of records from one producer thread to one consumer.
pub fn Ring(comptime Record: type) type {
    return struct {
        const Self = @This();
        written: Atomic(u64) align(64) = .init(0),
        taken_seen: u64 = 0,
        taken: Atomic(u64) align(64) = .init(0),
        slots: []Record = &.{},

        /// Append a record. Returns false, dropping it, if the ring is full or has no slots.
        pub fn push(self: *Self, record: *const Record) bool {
            const at = self.written.load(.monotonic);
            if (at - self.taken_seen >= self.slots.len) {
                self.taken_seen = self.taken.load(.acquire);
                if (at - self.taken_seen >= self.slots.len) return false;
            }
            self.slots[@intCast(at & (self.slots.len - 1))] = record.*;
            self.written.store(at + 1, .release);
            return true;
        }

        pub fn take(self: *Self, out: []Record) usize {
            const at = self.taken.load(.monotonic);
            const count: usize = @intCast(@min(self.written.load(.acquire) - at, out.len));
            for (out[0..count], 0..) |*record, i| {
                record.* = self.slots[@intCast((at + i) & (self.slots.len - 1))];
            }
            self.taken.store(at + count, .release);
            return count;
        }
    };
}

test "the ring keeps order, drops when full and wraps around" {
    var slots: [4]u64 = undefined;
    var ring = Ring(u64){ .slots = &slots };
    var out: [8]u64 = undefined;
    for (0..10) |round| {
        for (0..4) |i| try std.testing.expect(ring.push(&(round * 4 + i)));
        try std.testing.expect(!ring.push(&99));
        try std.testing.expectEqual(4, ring.take(&out));
        for (0..4) |i| try std.testing.expectEqual(round * 4 + i, out[i]);
    }
    var none = Ring(u64){};
    try std.testing.expect(!none.push(&1));
    try std.testing.expectEqual(0, none.take(&out));
}
