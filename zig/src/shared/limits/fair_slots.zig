//! Slots for connections that may never end, shared among clients with max-min fairness.
//!
//! One client may use all slots. When none is free, a client with fewer slots takes one from the
//! client with the most, so locking others out takes as many clients as there are slots. If the
//! clients are tied, the same rule applies to sites. Source: Bertsekas and Gallager, Data Networks,
//! section 6.5.2.
//!
//! An IPv4 address or an IPv6 /64 is one client. A /56 counts as at most 4 and a /48 as at most 16.

const std = @import("std");
const sys = @import("../../sys.zig");
const Address = @import("../../net/remote_address.zig").Address;
const List = std.DoublyLinkedList;
const Mutex = @import("../../threads.zig").Mutex;

const allocator = sys.allocator;

/// A client, a network or a site. It counts as at most `size` clients.
const Holder = struct { id: u64, family: u8 = 0, size: u8 = 1 };

/// The entry of a slot in the list of one of its holders.
const Share = struct { holder: Holder, slot: *Slot = undefined, node: List.Node = .{} };

/// One request's claim on a slot. It must not move while it is held.
pub const Slot = struct {
    request_id: u64,
    site: [1]Share,
    networks: [3]Share = undefined,
    network_count: u8,
    /// Guarded by the mutex, because another thread may revoke the slot.
    is_held: bool = false,

    pub fn init(request_id: u64, address: Address, site: u64) Slot {
        var self = Slot{
            .request_id = request_id,
            .site = .{.{ .holder = .{ .id = site } }},
            .network_count = if (address.family == 6) 3 else 1,
        };
        const prefix = std.mem.readInt(u64, address.bytes[0..8], .big);
        for (&self.networks, [_]u6{ 0, 8, 16 }, [_]u8{ 1, 4, 16 }) |*share, shift, size| {
            share.* = .{ .holder = .{
                .id = prefix >> shift,
                .family = address.family,
                .size = size,
            } };
        }
        return self;
    }

    fn client(self: *Slot) []Share {
        return self.networks[0..self.network_count];
    }
};

/// Thread-safe. It holds no memory while no slot is taken.
pub const FairSlots = struct {
    mutex: Mutex = .{},
    count: std.atomic.Value(u32) = .init(0),
    clients: Ranking = .{},
    sites: Ranking = .{},

    /// Whether `acquire` would succeed now.
    pub fn isAvailable(self: *FairSlots, slot: *Slot, count_max: u32) bool {
        self.mutex.lock();
        defer self.mutex.unlock();
        return self.count.raw < count_max or self.findVictim(slot) != null;
    }

    /// Acquire a slot. Returns the request that has lost its slot for it, which the caller must
    /// abort.
    pub fn acquire(self: *FairSlots, slot: *Slot, count_max: u32) error{ Full, OutOfMemory }!?u64 {
        self.mutex.lock();
        defer self.mutex.unlock();
        const victim: ?*Slot = if (self.count.raw < count_max)
            null
        else
            self.findVictim(slot) orelse return error.Full;
        try self.clients.add(slot, slot.client());
        errdefer self.clients.remove(slot.client());
        try self.sites.add(slot, &slot.site);
        slot.is_held = true;
        if (victim) |revoked| self.remove(revoked);
        _ = self.count.fetchAdd(1, .monotonic);
        return (victim orelse return null).request_id;
    }

    /// Release a slot, unless it has been revoked.
    pub fn release(self: *FairSlots, slot: *Slot) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        if (slot.is_held) self.remove(slot);
    }

    fn remove(self: *FairSlots, slot: *Slot) void {
        slot.is_held = false;
        self.clients.remove(slot.client());
        self.sites.remove(&slot.site);
        _ = self.count.fetchSub(1, .monotonic);
    }

    /// Return the newest slot of a holder that has more than the newcomer would have.
    fn findVictim(self: *FairSlots, newcomer: *Slot) ?*Slot {
        const rank = self.clients.rankWithOneMore(newcomer.client());
        if (rank < self.clients.topRank()) return self.clients.newestOfTop();
        if (rank == self.clients.topRank() and
            self.sites.rankWithOneMore(&newcomer.site) < self.sites.topRank())
        {
            return self.sites.newestOfTop();
        }
        return null;
    }
};

/// Holders ordered by rank, which is their number of slots divided by their size.
const Ranking = struct {
    entries: std.AutoArrayHashMapUnmanaged(Holder, *Entry) = .empty,
    /// The entries of each rank from 0. The last list is never empty.
    ranks: std.ArrayList(List) = .empty,

    const Entry = struct { size: u8, count: u32 = 0, shares: List = .{}, in_rank: List.Node = .{} };

    fn rankOf(count: u32, size: u8) usize {
        return (count + size - 1) / size;
    }

    fn topRank(self: *const Ranking) usize {
        return self.ranks.items.len -| 1;
    }

    fn newestOfTop(self: *const Ranking) *Slot {
        const entry: *Entry = @fieldParentPtr("in_rank", self.ranks.items[self.topRank()].first.?);
        return @as(*Share, @fieldParentPtr("node", entry.shares.last.?)).slot;
    }

    fn rankWithOneMore(self: *const Ranking, shares: []const Share) usize {
        var rank: usize = 1;
        for (shares) |share| {
            if (self.entries.get(share.holder)) |entry| {
                rank = @max(rank, rankOf(entry.count + 1, entry.size));
            }
        }
        return rank;
    }

    fn add(self: *Ranking, slot: *Slot, shares: []Share) error{OutOfMemory}!void {
        var added_count: usize = 0;
        errdefer self.remove(shares[0..added_count]);
        try self.entries.ensureUnusedCapacity(allocator, shares.len);
        try self.ranks.ensureUnusedCapacity(allocator, 2);
        for (shares) |*share| {
            const entry = self.entries.get(share.holder) orelse created: {
                const created = try allocator.create(Entry);
                created.* = .{ .size = share.holder.size };
                self.entries.putAssumeCapacity(share.holder, created);
                break :created created;
            };
            share.slot = slot;
            entry.shares.append(&share.node);
            self.setCount(entry, entry.count + 1);
            added_count += 1;
        }
    }

    fn remove(self: *Ranking, shares: []Share) void {
        for (shares) |*share| {
            const entry = self.entries.get(share.holder).?;
            entry.shares.remove(&share.node);
            self.setCount(entry, entry.count - 1);
            if (entry.count > 0) continue;
            _ = self.entries.swapRemove(share.holder);
            allocator.destroy(entry);
        }
        if (self.entries.count() > 0) return;
        self.entries.clearAndFree(allocator);
        self.ranks.clearAndFree(allocator);
    }

    fn setCount(self: *Ranking, entry: *Entry, count: u32) void {
        const ranks = &self.ranks;
        if (entry.count > 0) ranks.items[rankOf(entry.count, entry.size)].remove(&entry.in_rank);
        entry.count = count;
        const rank = rankOf(count, entry.size);
        while (ranks.items.len <= rank) ranks.appendAssumeCapacity(.{});
        if (count > 0) ranks.items[rank].append(&entry.in_rank);
        while (ranks.items.len > 0 and ranks.items[self.topRank()].first == null) {
            ranks.items.len -= 1;
        }
    }
};

const testing = std.testing;

const TestPool = struct {
    count_max: u32 = 100,
    pool: FairSlots = .{},
    slots: [2000]Slot = undefined,
    used: usize = 0,

    fn deinit(self: *TestPool) void {
        for (self.slots[0..self.used]) |*slot| self.pool.release(slot);
        std.debug.assert(self.pool.count.raw == 0 and self.pool.clients.ranks.capacity == 0);
    }

    /// Make `count` attempts from the addresses `first`, `first + step`, ..., and count the
    /// successes.
    fn acquire(
        self: *TestPool,
        from: struct { count: usize = 1, first: u64, step: u64 = 0, family: u8 = 4, site: u64 = 0 },
    ) !usize {
        var granted: usize = 0;
        for (0..from.count) |index| {
            var address = Address{ .family = from.family };
            std.mem.writeInt(u64, address.bytes[0..8], from.first + index * from.step, .big);
            const slot = &self.slots[self.used];
            slot.* = .init(self.used, address, from.site);
            self.used += 1;
            const was_available = self.pool.isAvailable(slot, self.count_max);
            if (self.pool.acquire(slot, self.count_max) catch null) |victim| {
                try testing.expect(!self.slots[victim].is_held);
            }
            try testing.expectEqual(was_available, slot.is_held);
            try testing.expect(self.pool.count.raw <= self.count_max);
            granted += @intFromBool(slot.is_held);
        }
        return granted;
    }
};

test "fair slots: one client may have all until others come" {
    var pool = TestPool{};
    defer pool.deinit();
    try testing.expectEqual(100, pool.acquire(.{ .count = 150, .first = 0 }));
    try testing.expectEqual(60, pool.acquire(.{ .count = 60, .first = 1, .step = 1 }));
    try testing.expect(pool.slots[39].is_held and !pool.slots[40].is_held);
    try testing.expectEqual(0, pool.acquire(.{ .first = 0 }));
}

test "fair slots: an IPv6 /48 keeps as many as 16 clients" {
    var pool = TestPool{};
    defer pool.deinit();
    try testing.expectEqual(
        100,
        pool.acquire(.{ .count = 100, .first = 0, .step = 256, .family = 6 }),
    );
    try testing.expectEqual(84, pool.acquire(.{ .count = 200, .first = 0, .step = 1 }));
}

test "fair slots: a site yields half to another site, but only one to a single client" {
    var pool = TestPool{};
    defer pool.deinit();
    try testing.expectEqual(100, pool.acquire(.{ .count = 101, .first = 0, .step = 1 }));
    try testing.expectEqual(1, pool.acquire(.{ .count = 100, .first = 200, .site = 1 }));
    try testing.expectEqual(
        49,
        pool.acquire(.{ .count = 100, .first = 300, .step = 1, .site = 1 }),
    );
}

test "fair slots: a limit of 0 grants none" {
    var pool = TestPool{ .count_max = 0 };
    try testing.expectEqual(0, pool.acquire(.{ .first = 0 }));
}

test "fair slots: decisions match a reference that recounts" {
    var pool = TestPool{ .count_max = 40 };
    defer pool.deinit();
    var generator = std.Random.DefaultPrng.init(7);
    const random = generator.random();
    for (0..pool.slots.len) |_| {
        var clients: [12]u32 = @splat(0);
        var sites: [2]u32 = @splat(0);
        for (pool.slots[0..pool.used]) |*slot| {
            if (slot.is_held) {
                if (random.uintLessThan(u8, 100) == 0) pool.pool.release(slot);
                clients[slot.networks[0].holder.id] += @intFromBool(slot.is_held);
                sites[slot.site[0].holder.id] += @intFromBool(slot.is_held);
            }
        }
        const client = @min(random.uintLessThan(u8, 12), random.uintLessThan(u8, 12));
        const site = random.int(u1);
        const most = std.mem.max(u32, &clients);
        const site_yields = clients[client] + 1 == most and sites[site] + 1 < sites[1 - site];
        const is_expected = sites[0] + sites[1] < 40 or clients[client] + 1 < most or site_yields;
        try testing.expectEqual(
            @intFromBool(is_expected),
            pool.acquire(.{ .first = client, .site = site }),
        );
    }
}
