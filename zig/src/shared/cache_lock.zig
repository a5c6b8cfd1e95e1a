//! Who asks an origin for which key: as much as the threads and Python must know of each other, so that only one does.
//!
//! Owns: the flights that threads lead, the pages that Python is busy with, the keys whose answers cannot be shared, and
//! the number of the newest purge. Never: who waits, or for how long; whoever finds a key taken goes to Python, where
//! all waiting is done (neuro/cache/collapse.py).
//!
//! All is kept by hash in tables of a fixed size, without a lock. Two keys that meet in one place cost a request the way
//! through Python, and nothing else. A thread takes its place and then looks for Python; Python says that it is there
//! and then looks at the place: one of them sees the other.

const std = @import("std");
const Atomic = std.atomic.Value;

const place_count = 16384;
/// So long the requests for a key do not wait for each other after an answer that was for one of them alone.
const uncacheable_ms = 120_000;
const tick_ms = 100;

const Place = packed struct(u64) {
    /// Somebody in Python waits for its landing.
    is_awaited: bool = false,
    /// The newest purge when it left.
    mark: u23 = 0,
    /// Of its hash; 0: the place is free.
    tag: u40 = 0,
};

const Memory = packed struct(u64) { until_tick: u32 = 0, tag: u32 = 0 };

/// Hashes of what requests have in common that may wait for one answer, and of their page's primary key.
pub const Key = struct {
    flight: u64,
    page: u64,

    fn tag(self: Key) u40 {
        return @as(u40, @truncate(self.flight >> 24)) | 1;
    }
};

pub const Flights = struct {
    mark: Atomic(u64) = .init(0),
    /// What a purge up to `mark` means may still be found.
    is_purging: Atomic(bool) = .init(false),
    places: [place_count]Atomic(Place) = @splat(.init(.{})),
    /// By page: flights of threads; flights and fills of Python.
    pages: [place_count]struct { flying: Atomic(u16) = .init(0), held: Atomic(u16) = .init(0) } = @splat(.{}),
    uncacheable: [place_count]Atomic(Memory) = @splat(.init(.{})),

    /// A thread leads the flight of a key, until `land`. False: somebody does already.
    pub fn tryLead(self: *Flights, key: Key, mark: u64) bool {
        if (self.isHeld(key)) return false;
        const own = Place{ .tag = key.tag(), .mark = @truncate(mark) };
        if (self.places[key.flight % place_count].cmpxchgStrong(.{}, own, .seq_cst, .monotonic) != null) return false;
        _ = self.pages[key.page % place_count].flying.fetchAdd(1, .seq_cst);
        return true;
    }

    /// Who leads asks this once more, and lands at once if it is.
    pub fn isHeld(self: *const Flights, key: Key) bool {
        return self.pages[key.page % place_count].held.load(.seq_cst) != 0;
    }

    /// Whether Python has to be told.
    pub fn land(self: *Flights, key: Key) bool {
        _ = self.pages[key.page % place_count].flying.fetchSub(1, .seq_cst);
        return self.places[key.flight % place_count].swap(.{}, .seq_cst).is_awaited;
    }

    pub fn isFlying(self: *const Flights, key: Key) bool {
        return self.pages[key.page % place_count].flying.load(.seq_cst) != 0;
    }

    /// Python: no thread begins a flight for the page until `letGo`.
    pub fn hold(self: *Flights, key: Key) void {
        _ = self.pages[key.page % place_count].held.fetchAdd(1, .seq_cst);
    }

    pub fn letGo(self: *Flights, key: Key) void {
        _ = self.pages[key.page % place_count].held.fetchSub(1, .seq_cst);
    }

    /// Python: the mark of the flight that a thread leads, whose landing will be told; null: none does.
    pub fn follow(self: *Flights, key: Key) ?u64 {
        const place = &self.places[key.flight % place_count];
        var seen = place.load(.seq_cst);
        while (seen.tag == key.tag()) {
            var awaited = seen;
            awaited.is_awaited = true;
            seen = place.cmpxchgWeak(seen, awaited, .seq_cst, .seq_cst) orelse {
                const newest = self.mark.load(.monotonic);
                return newest - (@as(u23, @truncate(newest)) -% seen.mark);
            };
        }
        return null;
    }

    pub fn rememberUncacheable(self: *Flights, key: Key, now_ms: u64) void {
        const memory = Memory{ .tag = @truncate(key.flight >> 32), .until_tick = @truncate((now_ms + uncacheable_ms) / tick_ms) };
        const place = &self.uncacheable[key.flight % place_count];
        // A page that all threads pass on is written once in a tick.
        if (place.load(.monotonic) != memory) place.store(memory, .monotonic);
    }

    pub fn forgetUncacheable(self: *Flights, key: Key, now_ms: u64) void {
        if (self.uncacheableForMs(key, now_ms) > 0) self.uncacheable[key.flight % place_count].store(.{}, .monotonic);
    }

    pub fn uncacheableForMs(self: *const Flights, key: Key, now_ms: u64) u64 {
        const memory = self.uncacheable[key.flight % place_count].load(.monotonic);
        if (memory.tag != key.flight >> 32) return 0;
        return (@as(u64, memory.until_tick) * tick_ms) -| now_ms;
    }
};

const testing = std.testing;

test "one leads, and Python hears of the landing only when it waits" {
    const flights = try testing.allocator.create(Flights);
    defer testing.allocator.destroy(flights);
    flights.* = .{ .mark = .init((1 << 23) + 1) };
    const key = Key{ .flight = 7 << 40, .page = 3 };
    try testing.expectEqual(null, flights.follow(key));
    try testing.expect(flights.tryLead(key, 5) and !flights.tryLead(key, 5) and flights.isFlying(key));
    try testing.expectEqual(null, flights.follow(.{ .flight = 9 << 40, .page = 3 }));
    try testing.expect(!flights.land(key) and !flights.isFlying(key));
    try testing.expect(flights.tryLead(key, (1 << 23) - 2));
    flights.hold(key);
    try testing.expectEqual((1 << 23) - 2, flights.follow(key));
    try testing.expect(flights.land(key) and !flights.tryLead(key, 5));
    flights.letGo(key);
    try testing.expect(flights.tryLead(key, 5));
}

test "a key is uncacheable for a while, and no other one with it" {
    const flights = try testing.allocator.create(Flights);
    defer testing.allocator.destroy(flights);
    flights.* = .{};
    const key = Key{ .flight = 7 << 40, .page = 0 };
    flights.rememberUncacheable(key, 1000);
    flights.forgetUncacheable(.{ .flight = 9 << 40, .page = 0 }, 1000);
    try testing.expectEqual(uncacheable_ms, flights.uncacheableForMs(key, 1000));
    try testing.expectEqual(0, flights.uncacheableForMs(.{ .flight = 9 << 40, .page = 0 }, 1000));
    try testing.expectEqual(0, flights.uncacheableForMs(key, 1000 + uncacheable_ms));
    flights.forgetUncacheable(key, 1000);
    try testing.expectEqual(0, flights.uncacheableForMs(key, 1000));
}
