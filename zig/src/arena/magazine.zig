//! Magazine: a small per-thread cache of recently freed slots of one size class.
//!
//! It saves two atomic operations on the page bitmap, which is usually not in the CPU cache when
//! objects are freed in random order. A magazine in use by another thread is skipped, never waited
//! for. Its slots are unavailable to other threads, so slot_allocator.zig limits it to a share of
//! the arena and empties all magazines before any eviction.

const Atomic = @import("std").atomic.Value;
const Location = @import("object_layout.zig").Location;

pub const slots_max = 60;

pub const Magazine = struct {
    busy: Atomic(bool) align(64) = .init(false),
    count: Atomic(u32) = .init(0),
    locations: [slots_max]Location = undefined,

    fn tryEnter(self: *Magazine) bool {
        return !self.busy.swap(true, .acquire);
    }

    fn leave(self: *Magazine) void {
        self.busy.store(false, .release);
    }

    pub inline fn pop(self: *Magazine) ?Location {
        // `push` keeps the count at or below slots_max.
        @setRuntimeSafety(false);
        if (self.count.load(.monotonic) == 0 or !self.tryEnter()) return null;
        defer self.leave();
        const count = self.count.load(.monotonic);
        if (count == 0) return null;
        self.count.store(count - 1, .monotonic);
        return self.locations[count - 1];
    }

    /// Add a slot. Returns false if the magazine is busy or already holds `capacity` slots.
    pub inline fn push(self: *Magazine, location: Location, capacity: u32) bool {
        @setRuntimeSafety(false);
        if (self.count.load(.monotonic) >= capacity or !self.tryEnter()) return false;
        defer self.leave();
        const count = self.count.load(.monotonic);
        if (count >= capacity) return false;
        self.locations[count] = location;
        self.count.store(count + 1, .monotonic);
        return true;
    }
};
