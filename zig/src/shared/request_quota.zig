//! Places for requests: how many there are, and how many of them one client or one site may hold.
//!
//! Owns: the counts, which all threads share. Never: what becomes of a request that gets none.
//!
//! Whoever holds less than a few times as many as are free may take one more. Alone he gets most of them; what is
//! left goes the same way, so nobody keeps the others out. Source: Choudhury and Hahne, Dynamic queue length
//! thresholds for shared-memory switches, 1998.
//!
//! Counts are kept by hash in two rows, of which the lower one holds: nothing is searched, locked or freed, and
//! only who meets a crowd in both rows is taken for a part of it. Source: Cormode and Muthukrishnan, An improved
//! data stream summary: the count-min sketch, 2005.

const std = @import("std");
const Atomic = std.atomic.Value;
const Client = @import("../net/remote_address.zig").Client;
const Request = @import("../http/request.zig").Request;
const Site = @import("../rules/sites.zig").Site;
const Slab = @import("../slab/slab.zig").Slab;

const row_length = 4096;

/// Hashes of the client, of the network around it, and of the site; 0: there is none.
const Names = [3]u64;
/// Times as many as are free: up to four fifths of all for a client, eight ninths for a network, and sixteen
/// seventeenths for a site, so that a client leaves room for its neighbours, and those for the rest of a site.
const free_multiples = [3]u32{ 4, 8, 16 };
/// Who holds so many has a network's share of his site, so that a few of his kind leave room for its visitors.
const many = 8;

pub fn namesOf(slab: *const Slab, client: *const Client, request: *const Request, site: *const Site) Names {
    // The object API is a site of its own.
    const place: usize = if (request.is_object_api) 0 else @intFromPtr(site);
    return .{
        client.hash,
        if (client.address.family == 6) slab.hashKey(std.mem.asBytes(&client.address.network())).lo else 0,
        slab.hashKey(std.mem.asBytes(&place)).lo,
    };
}

/// What a request holds until Python has given its last event back.
pub const Place = struct {
    places: ?*Places = null,
    names: Names = @splat(0),

    pub fn giveBack(self: *Place) void {
        const places = self.places orelse return;
        self.places = null;
        for (self.names) |name| if (name != 0) for (places.countersOf(name)) |counter| {
            _ = counter.fetchSub(1, .monotonic);
        };
        _ = places.taken.fetchSub(1, .monotonic);
    }

    /// Takes one of `others` instead; where none is left, all stays as it is.
    pub fn trade(self: *Place, others: *Places) void {
        const other = others.take(self.names) orelse return;
        self.giveBack();
        self.* = other;
    }
};

pub const Places = struct {
    count_max: u32,
    taken: Atomic(u32) align(64) = .init(0),
    rows: [2][row_length]Atomic(u32) = @splat(@splat(.init(0))),

    pub fn take(self: *Places, names: Names) ?Place {
        if (!self.hasShare(names, self.taken.fetchAdd(1, .monotonic))) {
            _ = self.taken.fetchSub(1, .monotonic);
            return null;
        }
        for (names) |name| if (name != 0) for (self.countersOf(name)) |counter| {
            _ = counter.fetchAdd(1, .monotonic);
        };
        return .{ .places = self, .names = names };
    }

    /// False: whoever asks would get one.
    pub fn isScarce(self: *const Places) bool {
        return self.taken.load(.monotonic) > self.count_max / 2;
    }

    pub fn hasRoomFor(self: *Places, names: Names) bool {
        return self.hasShare(names, self.taken.load(.monotonic));
    }

    fn hasShare(self: *Places, names: Names, taken: u32) bool {
        const free = self.count_max -| taken;
        if (free == 0) return false;
        var multiples = free_multiples;
        if (self.heldBy(names[0]) >= many) multiples[2] = free_multiples[1];
        for (names, multiples) |name, multiple| {
            if (self.heldBy(name) >= multiple * free) return false;
        }
        return true;
    }

    fn heldBy(self: *Places, name: u64) u32 {
        if (name == 0) return 0;
        const counters = self.countersOf(name);
        return @min(counters[0].load(.monotonic), counters[1].load(.monotonic));
    }

    fn countersOf(self: *Places, name: u64) [2]*Atomic(u32) {
        return .{ &self.rows[0][name % row_length], &self.rows[1][(name >> 32) % row_length] };
    }
};

const testing = std.testing;

test "one client, one network and one site leave room for others" {
    const own = 1 << 32 | 1;
    for ([_]struct { Names, Names, u32 }{
        .{ .{ own, 0, 0 }, .{ own + 1, 0, 0 }, 80 },
        .{ .{ 0, own, 0 }, .{ 0, own + 1, 0 }, 89 },
        .{ .{ 0, 0, own }, .{ 0, 0, own + 1 }, 95 },
    }) |case| {
        var places = Places{ .count_max = 100 };
        var held: [100]Place = undefined;
        var count: u32 = 0;
        while (places.take(case[0])) |place| : (count += 1) held[count] = place;
        try testing.expectEqual(case[2], count);
        try testing.expect(places.isScarce() and !places.hasRoomFor(case[0]));
        // The other one shares a counter with the crowd, and not both.
        var other = places.take(case[1]).?;
        other.giveBack();
        other.giveBack(); // nothing is left to give back
        for (held[0..count]) |*place| place.giveBack();
        try testing.expectEqual(0, places.taken.load(.monotonic));
        for (places.rows) |row| for (row) |counter| try testing.expectEqual(0, counter.load(.monotonic));
    }
}

test "a place is traded where there is another one" {
    var places = Places{ .count_max = 4 };
    var others = Places{ .count_max = 1 };
    var first = places.take(.{ 1, 0, 2 }).?;
    var second = places.take(.{ 1, 0, 2 }).?;
    first.trade(&others);
    second.trade(&others);
    try testing.expectEqual(1, places.taken.load(.monotonic));
    first.giveBack();
    second.trade(&others);
    try testing.expectEqual(0, places.taken.load(.monotonic));
}
