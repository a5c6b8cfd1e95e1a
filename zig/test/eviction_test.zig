//! Tests of relocation support in the eviction policies, on an array-backed store.

const std = @import("std");
const slab = @import("neurocache").slab;
const eviction_settings = slab.eviction_settings;
const Node = slab.eviction_list.Node;
const Policy = slab.eviction_policy.Policy;
const expect = std.testing.expect;
const expectEqual = std.testing.expectEqual;

const place_count = 1024;
const none = std.math.maxInt(u64);

/// A store whose objects are identified by hash and can move between slots.
const ArrayStore = struct {
    nodes: [place_count]Node = @splat(.{}),
    counts: [place_count]std.atomic.Value(u8) = @splat(.init(0)),
    /// Hash of each slot's object, or 0 if the slot is free. Slot 0 is reserved.
    names: [place_count]u64 = [1]u64{none} ++ @as([place_count - 1]u64, @splat(0)),

    pub fn node(self: *ArrayStore, ref: u32) *Node {
        return &self.nodes[ref];
    }
    pub fn hits(self: *ArrayStore, ref: u32) *std.atomic.Value(u8) {
        return &self.counts[ref];
    }
    pub fn hash(self: *ArrayStore, ref: u32) u64 {
        return self.names[ref];
    }
    pub fn isPinned(_: *ArrayStore, _: u32) bool {
        return false;
    }
    pub fn bytes(self: *ArrayStore, ref: u32) u64 {
        return 1 + self.names[ref] % 7 * 40;
    }

    fn placeOf(self: *const ArrayStore, name: u64) u32 {
        return @intCast(std.mem.indexOfScalar(u64, &self.names, name).?);
    }

    /// Move an object to a free slot, and poison the old one.
    fn relocate(self: *ArrayStore, policy: *Policy, from: u32, to: u32) void {
        self.nodes[to] = self.nodes[from];
        self.counts[to].raw = self.counts[from].raw;
        self.names[to] = self.names[from];
        policy.replace(self, from, to);
        self.nodes[from] = .{ .place = 999, .priority = 999, .frequency = 999 };
        self.nodes[from].setNext(place_count);
        self.nodes[from].setPrev(place_count);
        self.names[from] = 0;
    }

    fn put(self: *ArrayStore, policy: *Policy, name: u64) void {
        const ref = self.placeOf(0);
        self.nodes[ref] = .{};
        self.counts[ref].raw = 0;
        self.names[ref] = name;
        policy.insert(self, ref);
    }

    fn evictNext(self: *ArrayStore, policy: *Policy) u64 {
        const ref = policy.victim(self);
        const name = self.names[ref];
        policy.evict(self, ref);
        self.names[ref] = 0;
        return name;
    }
};

fn make(kind: eviction_settings.Kind) !Policy {
    var failpoint: slab.anonymous_mappings.Failpoint = .{};
    return Policy.init(&failpoint, eviction_settings.Settings.of(kind), 40_000, 400);
}

test "relocation does not change the eviction order" {
    for ([_]eviction_settings.Kind{ .s3_fifo, .gdsf, .lru, .adaptive }) |kind| {
        var prng = std.Random.DefaultPrng.init(@backingInt(kind) + 7);
        const random = prng.random();
        var policies = [2]Policy{ try make(kind), try make(kind) };
        defer for (&policies) |*policy| policy.deinit();
        var stores = [2]ArrayStore{ .{}, .{} };
        var name: u64 = 0;
        for (0..20_000) |step| {
            if (step % 8000 == 5000) {
                // During a policy switch, objects are spread over two sets of queues.
                const other: eviction_settings.Kind = if (kind == .lru) .gdsf else .lru;
                const next = if (step < 8000) other else kind;
                for (&policies, &stores) |*policy, *store| policy.change(store, .of(next));
            }
            if (policies[0].count < 400) {
                name += 1;
                for (&policies, &stores) |*policy, *store| store.put(policy, name);
            } else {
                try expectEqual(
                    stores[0].evictNext(&policies[0]),
                    stores[1].evictNext(&policies[1]),
                );
            }
            const chosen = name -| random.uintLessThan(u64, 300);
            if (std.mem.indexOfScalar(u64, &stores[0].names, chosen) == null or chosen == 0) {
                continue;
            }
            if (random.boolean()) {
                for (&stores) |*store| {
                    store.counts[store.placeOf(chosen)].raw = 1;
                }
            }
            const to = 1 + random.uintLessThan(u32, place_count - 1);
            if (stores[1].names[to] == 0) {
                stores[1].relocate(&policies[1], stores[1].placeOf(chosen), to);
            }
        }
    }
}

test "isWorthKeeping accepts hit objects and rejects cold ones" {
    for ([_]eviction_settings.Kind{ .s3_fifo, .gdsf, .lru, .adaptive }) |kind| {
        var policy = try make(kind);
        defer policy.deinit();
        var store: ArrayStore = .{};
        for (1..201) |name| store.put(&policy, name * 7);
        const cold = policy.victim(&store);
        const warm = store.placeOf(150 * 7);
        store.counts[warm].raw = 3;
        try expect(policy.isWorthKeeping(&store, warm));
        if (kind == .lru) try expect(!policy.isWorthKeeping(&store, cold));
        for (0..198) |_| try expect(store.evictNext(&policy) != 150 * 7);
        // S3-FIFO considers everything in its main queue worth keeping.
        if (kind != .s3_fifo) try expect(!policy.isWorthKeeping(&store, policy.victim(&store)));
    }
}
