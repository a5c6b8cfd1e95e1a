//! Rate limits, counted in one fixed table that all threads share without locks.
//!
//! A bucket is one number: the time at which it would be empty, the "theoretical arrival time" of
//! the generic cell rate algorithm (ITU-T I.371). A bucket whose time has passed can be reused, so
//! the table needs no timer. Each bucket is tagged with a keyed hash, so no client can use up the
//! allowance of another. If a set of buckets is full, the emptiest is replaced. Threads that race
//! for a bucket may each admit one request too many.
//!
//! An IPv4 address is one client, and so is an IPv6 /64 (RFC 8273). One customer may also have a
//! /56 or a /48 (RFC 6177), so these are limited too, as 4 and 16 clients.

const std = @import("std");
const Address = @import("../net/remote_address.zig").Address;
const Atomic = std.atomic.Value;

const Bucket = struct { tag: Atomic(u64), empty_at_ns: Atomic(u64) };

/// 262,144 buckets in 4 MiB. All zeros is an empty table.
pub const Buckets = struct {
    sets: [65536][4]Bucket,
    /// Key of the hash, which clients must not know.
    secret: [16]u8,
    /// The latest time at which any thread has counted a request. A thread reads the clock once per
    /// loop iteration, and against that older time, another thread's bucket would appear too full.
    counted_at_ns: Atomic(u64),
};

pub const Limit = struct {
    /// Identifies the limit within its site, and stays the same when other rules are reloaded.
    id: u64,
    interval_ns: u64,
    burst: u64,
    is_per_client: bool,
};

/// A client's address or one of the networks around it, which counts as `client_count` clients.
const Scope = struct { prefix_bytes: usize, client_count: u64 = 1 };

/// Return the scopes in which a client with this address family counts.
pub fn clientScopes(family: u8) []const Scope {
    if (family == 4) return &.{.{ .prefix_bytes = 4 }};
    return &.{
        .{ .prefix_bytes = 8 },
        .{ .prefix_bytes = 7, .client_count = 4 },
        .{ .prefix_bytes = 6, .client_count = 16 },
    };
}

/// The rate limit state of one request's site and client.
pub const Limiter = struct {
    buckets: *Buckets,
    site_id: u64,
    address: *const Address,
    now_ns: u64,

    /// Return 0 if all `limits` admit one more request, or else the nanoseconds to wait.
    pub fn findWait(self: *const Limiter, limits: []const Limit) u64 {
        var wait_ns: u64 = 0;
        for (limits) |limit| {
            for (self.scopesOf(limit)) |scope| {
                const bucket = self.find(self.tagOf(limit, scope)) orelse continue;
                const tolerance_ns = limit.interval_ns *| limit.burst -|
                    limit.interval_ns / scope.client_count;
                const admits_at_ns = bucket.empty_at_ns.load(.acquire) -| tolerance_ns;
                if (admits_at_ns <= self.now_ns) continue;
                const now_ns = @max(self.now_ns, self.buckets.counted_at_ns.load(.monotonic));
                wait_ns = @max(wait_ns, admits_at_ns -| now_ns);
            }
        }
        return wait_ns;
    }

    /// Like `findWait`, and count the request if it is admitted. A rejected request counts nowhere.
    pub fn take(self: *const Limiter, limits: []const Limit) u64 {
        const wait_ns = self.findWait(limits);
        if (wait_ns > 0) return wait_ns;
        const counted_at_ns = &self.buckets.counted_at_ns;
        const now_ns = @max(self.now_ns, counted_at_ns.fetchMax(self.now_ns, .monotonic));
        for (limits) |limit| {
            for (self.scopesOf(limit)) |scope| {
                const tag = self.tagOf(limit, scope);
                const bucket = self.find(tag) orelse self.claim(tag);
                _ = bucket.empty_at_ns.fetchMax(now_ns, .release);
                _ = bucket.empty_at_ns.fetchAdd(limit.interval_ns / scope.client_count, .monotonic);
            }
        }
        return 0;
    }

    fn scopesOf(self: *const Limiter, limit: Limit) []const Scope {
        if (limit.is_per_client) return clientScopes(self.address.family);
        return &.{.{ .prefix_bytes = 0 }};
    }

    fn tagOf(self: *const Limiter, limit: Limit, scope: Scope) u64 {
        const text = std.mem.toBytes(self.site_id) ++ std.mem.toBytes(limit.id) ++
            self.address.bytes;
        return std.hash.SipHash64(1, 3).toInt(
            text[0 .. 16 + scope.prefix_bytes],
            &self.buckets.secret,
        );
    }

    fn find(self: *const Limiter, tag: u64) ?*Bucket {
        for (&self.buckets.sets[tag % self.buckets.sets.len]) |*bucket| {
            if (bucket.tag.load(.acquire) == tag) return bucket;
        }
        return null;
    }

    fn claim(self: *const Limiter, tag: u64) *Bucket {
        const set = &self.buckets.sets[tag % self.buckets.sets.len];
        var emptiest = &set[0];
        for (set[1..]) |*bucket| {
            if (bucket.empty_at_ns.load(.monotonic) < emptiest.empty_at_ns.load(.monotonic)) {
                emptiest = bucket;
            }
        }
        emptiest.empty_at_ns.store(0, .monotonic);
        emptiest.tag.store(tag, .release);
        return emptiest;
    }
};

const testing = std.testing;

fn countAdmitted(limiter: *const Limiter, limits: []const Limit, attempts: usize) usize {
    var count: usize = 0;
    for (0..attempts) |_| count += @intFromBool(limiter.take(limits) == 0);
    return count;
}

test "a thread whose clock reading is old admits the rest of the burst" {
    const buckets = try testing.allocator.create(Buckets);
    defer testing.allocator.destroy(buckets);
    @memset(std.mem.asBytes(buckets), 0);
    const address = Address.parse("192.0.2.1").?;
    const limits = [_]Limit{.{ .id = 1, .interval_ns = 1_000, .burst = 20, .is_per_client = true }};
    const late = Limiter{ .buckets = buckets, .site_id = 1, .address = &address, .now_ns = 0 };
    var current = late;
    current.now_ns = std.time.ns_per_s;
    try testing.expectEqual(0, current.take(&limits));
    try testing.expectEqual(19, countAdmitted(&late, &limits, 25));
}

test "a burst is admitted exactly, and then one request per interval" {
    const buckets = try testing.allocator.create(Buckets);
    defer testing.allocator.destroy(buckets);
    for ([_][]const u8{ "192.0.2.1", "2001:db8::1" }) |client| {
        for ([_]u64{ 3, 7, 20, 59 }) |per_s| {
            @memset(std.mem.asBytes(buckets), 0);
            const address = Address.parse(client).?;
            var limiter = Limiter{
                .buckets = buckets,
                .site_id = 1,
                .address = &address,
                .now_ns = 987_654_321,
            };
            const limits = [_]Limit{.{
                .id = 1,
                .interval_ns = std.time.ns_per_s / per_s,
                .burst = 20,
                .is_per_client = true,
            }};
            try testing.expectEqual(20, countAdmitted(&limiter, &limits, 25));
            limiter.now_ns += limiter.findWait(&limits);
            try testing.expectEqual(1, countAdmitted(&limiter, &limits, 5));
            limiter.site_id = 2;
            try testing.expectEqual(20, countAdmitted(&limiter, &limits, 25));
        }
    }
}

test "an IPv6 network has the allowance of a few clients" {
    const buckets = try testing.allocator.create(Buckets);
    defer testing.allocator.destroy(buckets);
    const limits = [_]Limit{.{
        .id = 1,
        .interval_ns = std.time.ns_per_hour,
        .burst = 2,
        .is_per_client = true,
    }};
    // The byte in which the addresses differ: within a /64, a /56, a /48, and beyond.
    for ([_][2]usize{ .{ 8, 1 }, .{ 7, 4 }, .{ 6, 16 }, .{ 5, 100 } }) |case| {
        @memset(std.mem.asBytes(buckets), 0);
        var address = Address.parse("2001:db8::1").?;
        const limiter = Limiter{
            .buckets = buckets,
            .site_id = 1,
            .address = &address,
            .now_ns = 0,
        };
        var count: usize = 0;
        for (0..100) |number| {
            address.bytes[case[0]] = @intCast(number);
            count += countAdmitted(&limiter, &limits, 3);
        }
        try testing.expectEqual(2 * case[1], count);
    }
}

test "what one client's limit rejects does not use up the site's limit" {
    const buckets = try testing.allocator.create(Buckets);
    defer testing.allocator.destroy(buckets);
    @memset(std.mem.asBytes(buckets), 0);
    const limits = [_]Limit{
        .{ .id = 1, .interval_ns = std.time.ns_per_hour, .burst = 2, .is_per_client = true },
        .{ .id = 2, .interval_ns = std.time.ns_per_hour, .burst = 3, .is_per_client = false },
    };
    var address = Address.parse("192.0.2.1").?;
    const limiter = Limiter{ .buckets = buckets, .site_id = 1, .address = &address, .now_ns = 0 };
    try testing.expectEqual(2, countAdmitted(&limiter, &limits, 100));
    address.bytes[3] = 2;
    try testing.expectEqual(1, countAdmitted(&limiter, &limits, 100));
}
