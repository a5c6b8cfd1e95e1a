//! The record of an object's requests, and the clock by which they are timed.
//!
//! The policy measures time in ticks. A tick is a miss for a key that is not cached, so the clock
//! runs as fast as the competition for space, and a hit never has to advance it.

const std = @import("std");
const Atomic = std.atomic.Value;

/// With a higher limit, hits on a popular object would only make threads contend for a cache line.
const hits_max = 31;
/// One client's consecutive hits count once in each period of this length. Many visitors may share
/// an address, so they must not count once forever.
const repeat_period_s = 60;

/// A keyed hash of a client's address.
pub const ClientTag = enum(u16) {
    /// Each of these hits counts. They come from peers or the node itself, or are for Vary markers.
    unknown = 0,
    _,

    pub inline fn of(hash: u64) ClientTag {
        return @fromBackingInt(@max(1, @as(u16, @truncate(hash))));
    }
};

/// Every hit reads this, so it has a cache line of its own.
pub const Clock = struct {
    tick: Atomic(u32) align(64) = .init(0),
    /// Wall-clock seconds. While this is 0, nothing expires.
    wall_s: Atomic(u32) = .init(0),

    pub inline fn setWall(self: *Clock, wall_s: u32) void {
        if (self.wall_s.load(.monotonic) != wall_s) self.wall_s.store(wall_s, .monotonic);
    }

    pub inline fn stamp(self: *const Clock, hits: u8) Recent {
        return .{ .hits = hits, .tick = self.tick.load(.monotonic) };
    }
};

/// The hits that the policy has not counted yet, and the time of the last request.
pub const Recent = packed struct(u64) {
    hits: u8,
    /// Who sent the last of these hits, and in which period of `repeat_period_s`.
    client: ClientTag = .unknown,
    period: u8 = 0,
    tick: u32,
};

/// The requests for a key that the policy has counted. It outlives the copies of the object.
pub const History = struct {
    frequency: u16 = 0,
    first_tick: u32 = 0,
    last_tick: u32 = 0,
    /// The time between the last two requests.
    gap_ticks: u32 = 0,
};

/// The eviction state of a stored object. It is outside the cache file, which a hit must not write.
/// Any thread may call `recordHit`. Everything else requires the policy's lock.
pub const Usage = extern struct {
    recent_word: Atomic(u64),
    /// The floor at which the lease ends; see priority_queues.zig.
    rank: f64,
    first_tick: u32,
    counted_tick: u32,
    gap_ticks: u32,
    /// The priority queue that holds the object, or `released`.
    queue: u16,
    /// The current lease, as an index into `actor.leases`.
    lease: u8,
    /// The rent that was granted since the last request, in 1/64 of the miss cost.
    rent_granted: u8,

    pub const released = std.math.maxInt(u16);

    pub inline fn recent(self: *const Usage) Recent {
        return @bitCast(self.recent_word.load(.monotonic));
    }

    pub inline fn setRecent(self: *Usage, value: Recent) void {
        self.recent_word.store(@bitCast(value), .monotonic);
    }

    /// Record a hit, and return the tick of the previous request. Returns null if nothing changes,
    /// as with most hits on a popular object. Of two concurrent hits, one may be lost.
    pub inline fn recordHit(self: *Usage, clock: *const Clock, client: ClientTag) ?u32 {
        const before = self.recent();
        var after = before;
        after.tick = clock.tick.load(.monotonic);
        if (before.hits < hits_max) {
            after.client = client;
            after.period = @truncate(clock.wall_s.load(.monotonic) / repeat_period_s);
            const is_repeated =
                client != .unknown and client == before.client and after.period == before.period;
            if (before.hits == 0 or !is_repeated) after.hits += 1;
        }
        if (after == before) return null;
        self.setRecent(after);
        return before.tick;
    }

    /// Return the uncounted hits, and reset their count.
    pub fn takeHits(self: *Usage) Recent {
        const taken = self.recent();
        var rest = taken;
        rest.hits = 0;
        if (taken.hits != 0) self.setRecent(rest);
        return taken;
    }

    /// Copy the state of a relocated object, which may be hit meanwhile.
    pub fn copyFrom(self: *Usage, other: *const Usage) void {
        self.setRecent(other.recent());
        inline for (@typeInfo(Usage).@"struct".field_names[1..]) |name| {
            @field(self, name) = @field(other, name);
        }
    }
};

comptime {
    std.debug.assert(@sizeOf(Usage) == 32);
}
