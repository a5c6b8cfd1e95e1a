//! Limit on requests in flight, with dynamic quotas per client, network and site.
//!
//! A client may take a slot while it holds less than a multiple of the free slots. A single client
//! can get most of them, but cannot lock others out. Source: Choudhury and Hahne, "Dynamic queue
//! length thresholds for shared-memory switches", 1998.
//!
//! Usage is counted in a lock-free count-min sketch with two rows, shared by all threads. A client
//! is overestimated only if it collides with a heavy user in both rows. Source: Cormode and
//! Muthukrishnan, "An improved data stream summary: the count-min sketch", 2005.

const std = @import("std");
const Atomic = std.atomic.Value;
const Client = @import("../../net/remote_address.zig").Client;
const Request = @import("../../http/request_semantics.zig").Request;
const Site = @import("../../rules/site_table.zig").Site;
const Slab = @import("../../slab/slab.zig").Slab;

const row_length = 4096;

/// Hashes of the client, its network and the site; 0 if not applicable.
pub const QuotaKeys = [3]u64;
/// Quotas as multiples of the free slots. A client can hold 4/5 of all slots, a network 8/9 and a
/// site 16/17, so each level leaves some for the next.
const free_multiples = [3]u32{ 4, 8, 16 };
/// A client with this many slots is held to a network's quota of its site, so that a few heavy
/// clients leave slots for the site's other users.
const heavy_client_slots = 8;

pub fn quotaKeysOf(
    slab: *const Slab,
    client: *const Client,
    request: *const Request,
    site: *const Site,
) QuotaKeys {
    // The object API counts as a separate site.
    const site_id: usize = if (request.is_object_api) 0 else @intFromPtr(site);
    const own, const network = clientKeysOf(slab, client);
    return .{ own, network, slab.hashKey(std.mem.asBytes(&site_id)).lo };
}

/// The keys of a client and of its IPv6 network. 0 is no key.
pub const ClientKeys = [2]u64;

pub fn clientKeysOf(slab: *const Slab, client: *const Client) ClientKeys {
    if (client.address.family != 6) return .{ client.hash, 0 };
    return .{ client.hash, slab.hashKey(std.mem.asBytes(&client.address.network())).lo };
}

/// A slot, which a request holds until Python frees its last event.
pub const Slot = struct {
    quota: ?*RequestQuota = null,
    keys: QuotaKeys = @splat(0),

    pub fn release(self: *Slot) void {
        const quota = self.quota orelse return;
        self.quota = null;
        for (self.keys) |key| {
            if (key != 0) {
                for (quota.countersOf(key)) |counter| {
                    _ = counter.fetchSub(1, .monotonic);
                }
            }
        }
        _ = quota.taken.fetchSub(1, .monotonic);
    }

    /// Exchange this slot for one from `others`, or keep it if none is available.
    pub fn trade(self: *Slot, others: *RequestQuota) void {
        const other = others.take(self.keys) orelse return;
        self.release();
        self.* = other;
    }
};

pub const RequestQuota = struct {
    count_max: u32,
    taken: Atomic(u32) align(64) = .init(0),
    rows: [2][row_length]Atomic(u32) = @splat(@splat(.init(0))),

    pub fn take(self: *RequestQuota, keys: QuotaKeys) ?Slot {
        if (!self.hasShare(keys, self.taken.fetchAdd(1, .monotonic))) {
            _ = self.taken.fetchSub(1, .monotonic);
            return null;
        }
        for (keys) |key| {
            if (key != 0) {
                for (self.countersOf(key)) |counter| {
                    _ = counter.fetchAdd(1, .monotonic);
                }
            }
        }
        return .{ .quota = self, .keys = keys };
    }

    /// Whether more than half of the slots are taken. If not, every request gets one.
    pub fn isScarce(self: *const RequestQuota) bool {
        return self.taken.load(.monotonic) > self.count_max / 2;
    }

    pub fn hasSlotFor(self: *RequestQuota, keys: QuotaKeys) bool {
        return self.hasShare(keys, self.taken.load(.monotonic));
    }

    fn hasShare(self: *RequestQuota, keys: QuotaKeys, taken: u32) bool {
        const free = self.count_max -| taken;
        if (free == 0) return false;
        var multiples = free_multiples;
        if (self.heldBy(keys[0]) >= heavy_client_slots) multiples[2] = free_multiples[1];
        for (keys, multiples) |key, multiple| {
            if (self.heldBy(key) >= multiple * free) return false;
        }
        return true;
    }

    fn heldBy(self: *RequestQuota, key: u64) u32 {
        if (key == 0) return 0;
        const counters = self.countersOf(key);
        return @min(counters[0].load(.monotonic), counters[1].load(.monotonic));
    }

    fn countersOf(self: *RequestQuota, key: u64) [2]*Atomic(u32) {
        return .{ &self.rows[0][key % row_length], &self.rows[1][(key >> 32) % row_length] };
    }
};

const testing = std.testing;

test "one client, one network and one site leave slots for others" {
    const own = 1 << 32 | 1;
    for ([_]struct { QuotaKeys, QuotaKeys, u32 }{
        .{ .{ own, 0, 0 }, .{ own + 1, 0, 0 }, 80 },
        .{ .{ 0, own, 0 }, .{ 0, own + 1, 0 }, 89 },
        .{ .{ 0, 0, own }, .{ 0, 0, own + 1 }, 95 },
    }) |case| {
        var quota = RequestQuota{ .count_max = 100 };
        var held: [100]Slot = undefined;
        var count: u32 = 0;
        while (quota.take(case[0])) |slot| : (count += 1) held[count] = slot;
        try testing.expectEqual(case[2], count);
        try testing.expect(quota.isScarce() and !quota.hasSlotFor(case[0]));
        // The other key collides with the heavy user in only one row.
        var other = quota.take(case[1]).?;
        other.release();
        other.release(); // releasing twice is harmless
        for (held[0..count]) |*slot| slot.release();
        try testing.expectEqual(0, quota.taken.load(.monotonic));
        for (quota.rows) |row| {
            for (row) |counter| try testing.expectEqual(0, counter.load(.monotonic));
        }
    }
}

test "a slot is exchanged only if the other pool has one" {
    var quota = RequestQuota{ .count_max = 4 };
    var others = RequestQuota{ .count_max = 1 };
    var first = quota.take(.{ 1, 0, 2 }).?;
    var second = quota.take(.{ 1, 0, 2 }).?;
    first.trade(&others);
    second.trade(&others);
    try testing.expectEqual(1, quota.taken.load(.monotonic));
    first.release();
    second.trade(&others);
    try testing.expectEqual(0, quota.taken.load(.monotonic));
}
