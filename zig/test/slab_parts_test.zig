//! Unit tests of the slab's checksums, epochs, index and size classes.

const std = @import("std");
const slab = @import("neurocache").slab;
const crc32c = slab.crc32c;
const Grain = slab.size_class.Grain;
const expect = std.testing.expect;
const expectEqual = std.testing.expectEqual;

test "checksums match RFC 3720 appendix B.4, and both paths agree at every length" {
    const zeros: [32]u8 = @splat(0);
    const ones: [32]u8 = @splat(0xff);
    try expectEqual(@as(u32, 0x8a9136aa), crc32c.of(&zeros));
    try expectEqual(@as(u32, 0x62a8ab43), crc32c.of(&ones));
    try expectEqual(@as(u32, 0xe3069283), crc32c.of("123456789"));
    var bytes: [1000]u8 = undefined;
    for (&bytes, 0..) |*byte, i| byte.* = @truncate(i *% 31 +% 7);
    for (crc32c.ofFour(192, bytes[0..768]), 0..) |sum, block| {
        try expectEqual(crc32c.of(bytes[block * 192 ..][0..192]), sum);
    }
    for (0..bytes.len) |length| {
        const whole = crc32c.of(bytes[0..length]);
        try expectEqual(whole, crc32c.extendByTable(0, bytes[0..length]));
        const third = crc32c.of(bytes[0 .. length / 3]);
        try expectEqual(whole, crc32c.extend(third, bytes[length / 3 .. length]));
        try expectEqual(
            whole,
            crc32c.combine(
                third,
                crc32c.of(bytes[length / 3 .. length]),
                @intCast(length - length / 3),
            ),
        );
    }
}

test "an active reader or guest lets the epoch advance only once" {
    var readers: [2]slab.epoch.Reader = undefined;
    var epochs = slab.epoch.Epochs.init(&readers);
    const reader = try epochs.register();
    _ = try epochs.register();
    try std.testing.expectError(error.TooManyReaders, epochs.register());
    const start = epochs.now();
    epochs.enter(reader);
    try expect(epochs.tryAdvance());
    try expect(!epochs.tryAdvance());
    epochs.leave(reader);
    try expect(epochs.tryAdvance());
    try expectEqual(start + 2, epochs.now());
    const ticket = epochs.enterGuest();
    try expect(epochs.tryAdvance());
    try expect(!epochs.tryAdvance());
    epochs.leaveGuest(ticket);
    try expect(epochs.tryAdvance());
}

fn collect(index: *slab.index.Index, stored: []?u64, random: std.Random) !usize {
    var failpoint: slab.anonymous_mappings.Failpoint = .{};
    var given_up: usize = 0;
    for (1..stored.len) |ref| {
        const hash = random.int(u64);
        while (index.insert(&failpoint, ref, hash, @intCast(ref))) |victim| {
            index.remove(index.findRef(stored[victim].?, victim).?);
            stored[victim] = null;
            given_up += 1;
        }
        index.reclaim(ref);
        stored[ref] = hash;
        // Old entries must be found at every stage of growth.
        const earlier = random.intRangeAtMost(usize, 1, ref);
        if (stored[earlier]) |old| try expect(index.findRef(old, @intCast(earlier)) != null);
    }
    return given_up;
}

fn emptyOut(index: *slab.index.Index, stored: []const ?u64) !void {
    var count: usize = 0;
    for (stored, 0..) |entry, ref| {
        if (entry) |hash| try expect(index.findRef(hash, @intCast(ref)) != null) else continue;
        count += 1;
    }
    try expectEqual(index.used.load(.monotonic), count);
    for (stored, 0..) |entry, ref| {
        const hash = entry orelse continue;
        index.remove(index.findRef(hash, @intCast(ref)).?);
        try expectEqual(null, index.findRef(hash, @intCast(ref)));
    }
    try expectEqual(0, index.used.load(.monotonic));
}

test "an overfilled index loses only the entries that it evicts" {
    var failpoint: slab.anonymous_mappings.Failpoint = .{};
    var index = try slab.index.Index.init(&failpoint, 64 * 1024);
    defer index.deinit();
    var seed = std.Random.DefaultPrng.init(1);
    var stored: [4096]?u64 = @splat(null);
    try expect(try collect(&index, &stored, seed.random()) > 1000);
    try expect(index.used.load(.monotonic) > index.capacity() * 9 / 10);
    try emptyOut(&index, &stored);
}

test "the index grows without evicting entries" {
    var failpoint: slab.anonymous_mappings.Failpoint = .{};
    var index = try slab.index.Index.init(&failpoint, 64 << 20);
    defer index.deinit();
    var seed = std.Random.DefaultPrng.init(2);
    const stored = try std.testing.allocator.alloc(?u64, 200_000);
    defer std.testing.allocator.free(stored);
    @memset(stored, null);
    const before = index.capacity();
    try expectEqual(0, try collect(&index, stored, seed.random()));
    try expect(index.capacity() >= 200_000 and before < 8192);
    // An entry costs 9.8 to 19.7 bytes, and 50% more during growth.
    try expect(index.byteCount() <= 200_000 * 28);
    try emptyOut(&index, stored);
}

test "an index that cannot grow evicts entries" {
    var failpoint: slab.anonymous_mappings.Failpoint = .{};
    var index = try slab.index.Index.init(&failpoint, 64 << 20);
    defer index.deinit();
    failpoint = .{ .fail_at = 1 };
    const before = index.capacity();
    var refs: u32 = 0;
    var given_up: u32 = 0;
    var seed = std.Random.DefaultPrng.init(3);
    while (refs < before + 100) {
        refs += 1;
        failpoint.count = .init(0);
        if (index.insert(&failpoint, refs, seed.random().int(u64), refs) != null) given_up += 1;
    }
    try expectEqual(before, index.capacity());
    try expect(given_up > 0 and index.used.load(.monotonic) > before * 9 / 10);
}

test "head classes grow by about a quarter and fit their page" {
    const classes = slab.size_class;
    try expect(classes.count <= 48);
    for (1..classes.head_count) |i| {
        const class: u8 = @intCast(i);
        const bytes = classes.slotBytes(class);
        const below = classes.slotBytes(class - 1);
        try expect(bytes > below and bytes <= below + below / 2);
        try expect(bytes % 64 == 0 and bytes * classes.slotCount(class) <= classes.page_bytes);
    }
    try expectEqual(classes.none, classes.smallestHead(classes.head_bytes_max + 1));
    for (1..classes.head_bytes_max + 1) |bytes| {
        const class = classes.smallestHead(bytes);
        try expect(classes.slotBytes(class) >= bytes);
        if (class > 0) try expect(classes.slotBytes(class - 1) < bytes);
    }
}

test "extent classes bracket every tail of a body" {
    const classes = slab.size_class;
    for ([_]u8{ 1, 2, 3 }) |step| {
        const grain: Grain = .{ .step = step };
        var bytes: u64 = 1;
        while (bytes <= classes.page_bytes) : (bytes += 997) {
            try expect(classes.slotBytes(grain.extentAtLeast(bytes)) >= bytes);
            const below = grain.extentFor(bytes);
            try expect(
                classes.slotBytes(below) <= bytes or
                    classes.slotBytes(below) == classes.granule_bytes,
            );
            try expect(!classes.isHead(below));
        }
    }
}
