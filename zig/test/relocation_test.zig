//! Tests of object relocation: a crash at each step, and concurrent readers, purges and
//! revalidations.

const std = @import("std");
const slab_api = @import("neurocache").slab;
const Slab = slab_api.Slab;
const Object = slab_api.object_layout.Object;
const fill = slab_api.fill;
const object_registration = slab_api.object_registration;
const relocation = slab_api.relocation;
const testing = std.testing;

const arena_bytes = 16 << 20;
const key_count = 9000;
const large_every = 600;
const images_max = 12;

const Key = struct {
    text: [16]u8 = "key-000000000000".*,

    fn of(number: u32) Key {
        var key: Key = .{};
        _ = std.fmt.bufPrint(key.text[4..], "{d:0>12}", .{number}) catch unreachable;
        return key;
    }
};

/// Return an object's body length. One object in `large_every` needs extents.
fn lengthOf(number: u32) u64 {
    if (number % large_every == 0) return 270_000 + 16_000 * @as(u64, number % 7);
    return 400 + number % 300;
}

/// Give every other object `flag_any_cookie`, which is stored apart from the other flags.
fn flagsOf(number: u32) u16 {
    return if (number % 2 == 0) 0 else slab_api.object_layout.flag_any_cookie;
}

fn byteAt(number: u32, version: u8, offset: u64) u8 {
    const mixed = offset / 64 *% 0x9e37_79b9 +% number *% 0xff51_afd7;
    return @truncate(mixed >> 16 ^ offset ^ version);
}

fn store(slab: *Slab, number: u32, version: u8) !void {
    const key = Key.of(number);
    const length = lengthOf(number);
    const object = try fill.begin(
        slab,
        &.{
            .key = &key.text,
            .owner = number + 1,
            .body_length = length,
            .born = version,
            .expires = 9000,
            .flags = flagsOf(number),
        },
        .waits,
    );
    var offset: u64 = 0;
    while (offset < length) {
        const target = try fill.buffer(slab, object, .waits);
        for (target, 0..) |*byte, at| byte.* = byteAt(number, version, offset + at);
        try fill.advance(slab, object, target.len);
        offset += target.len;
    }
    slab.unpin(try fill.publish(slab, object, null));
}

fn isIntact(slab: *Slab, object: *Object, number: u32) bool {
    const version: u8 = @intCast(object.born());
    if (object.bodyLength() != lengthOf(number) or object.flags() != flagsOf(number)) return false;
    if (object.owner != number + 1) return false;
    var offset: u64 = 0;
    while (offset < lengthOf(number)) {
        const chunk = slab.chunkAt(object, offset);
        for (chunk, 0..) |byte, at| {
            if (byte != byteAt(number, version, offset + at)) return false;
        }
        if (chunk.len == 0) return false;
        offset += chunk.len;
    }
    return true;
}

fn peek(slab: *Slab, number: u32) ?*Object {
    const key = Key.of(number);
    const found = slab.findMatch(slab.hashKey(&key.text), &key.text) orelse return null;
    return slab.pages.object(found.ref);
}

fn open(path: ?[*:0]const u8) !*Slab {
    var errno: i32 = 0;
    return Slab.open(.{ .path = path, .arena_bytes = arena_bytes, .hash_key = .{ 3, 4 } }, &errno);
}

/// Empty every assigned page once, and let each move finish.
fn moveAll(slab: *Slab) void {
    for (1..slab.arena.pageCount()) |index| {
        slab.lock();
        // A slot in a magazine would keep its page from moving; see `reclaim.freeSpace`.
        _ = slab.pages.emptyMagazines();
        if (slab.pages.table.items[index].class.load(.monotonic) != slab_api.size_class.none) {
            _ = relocation.begin(slab, @intCast(index));
        }
        for (0..8) |_| _ = slab_api.reclaim.reclaim(slab, 64);
        if (slab.mover.isActive()) relocation.abandon(slab);
        slab.unlock();
    }
}

fn counted(slab: *Slab) slab_api.stats.SlabStats {
    var stats: slab_api.stats.SlabStats = undefined;
    slab_api.stats.read(slab, &stats);
    return stats;
}

/// Snapshots of the arena in the middle of copies, as a crash would leave it.
const Images = struct {
    var steps: u32 = 0;
    var count: u32 = 0;
    var present: [images_max][key_count]bool = undefined;

    fn take(slab: *Slab) void {
        steps += 1;
        // A copy has four steps. An odd interval samples all of them, far apart.
        if (steps % 53 != 0 or count == images_max) return;
        for (&present[count], 0..) |*is_there, number| {
            is_there.* = peek(slab, @intCast(number)) != null;
        }
        const file = std.c.open(
            pathOf(count).ptr,
            .{ .ACCMODE = .WRONLY, .CREAT = true, .TRUNC = true },
            @as(std.c.mode_t, 0o600),
        );
        defer _ = std.c.close(file);
        var at: usize = 0;
        while (at < arena_bytes) {
            at += @intCast(std.c.write(file, slab.arena.bytes[at..].ptr, arena_bytes - at));
        }
        count += 1;
    }

    var path_buffer: [64]u8 = undefined;
    fn pathOf(at: u32) [:0]const u8 {
        return std.fmt.bufPrintSentinel(
            &path_buffer,
            "/dev/shm/nc-relocation-{d}-{d}",
            .{ std.c.getpid(), at },
            0,
        ) catch unreachable;
    }
};

fn checkImage(at: u32) !void {
    defer _ = std.c.unlink(Images.pathOf(at).ptr);
    const slab = try open(Images.pathOf(at).ptr);
    while (!slab.recovery.is_done.load(.acquire)) _ = std.c.sched_yield();
    var live: u64 = 0;
    for (Images.present[at], 0..) |is_there, number| {
        const object = peek(slab, @intCast(number));
        try testing.expectEqual(is_there, object != null);
        live += @intFromBool(is_there);
        if (object) |found| try testing.expect(isIntact(slab, found, @intCast(number)));
    }
    try testing.expectEqual(live, counted(slab).objects_live);
    try testing.expectEqual(0, counted(slab).objects_torn);
    // Only one copy may own the slots, so everything can be moved again and deleted.
    moveAll(slab);
    for (0..key_count) |number| {
        object_registration.delete(slab, &Key.of(@intCast(number)).text) catch {};
    }
    try slab.close();
}

test "a crash during a copy leaves one valid object and resurrects none" {
    const path = Images.pathOf(images_max);
    defer _ = std.c.unlink(Images.pathOf(images_max).ptr);
    const slab = try open(path.ptr);
    for (0..key_count) |number| try store(slab, @intCast(number), 1);
    // Replace and delete some objects, so that the journal has records for them.
    for (0..key_count / 5) |number| try store(slab, @intCast(5 * number), 2);
    for (0..key_count / 7) |number| {
        object_registration.delete(slab, &Key.of(@intCast(7 * number)).text) catch {};
    }
    slab.mover.watch = Images.take;
    moveAll(slab);
    try testing.expectEqual(images_max, Images.count);
    const stats = counted(slab);
    try testing.expect(stats.objects_relocated > 300);
    try testing.expectEqual(stats.objects_live, stats.index_used);
    for (0..key_count) |number| {
        if (peek(slab, @intCast(number))) |object| {
            try testing.expect(isIntact(slab, object, @intCast(number)));
        }
    }
    slab.mover.watch = null;
    try slab.close();
    for (0..images_max) |at| try checkImage(@intCast(at));
}

test "a copy keeps its generation, so an earlier purge still applies" {
    const slab = try open(null);
    for (0..key_count) |number| try store(slab, @intCast(number), 1);
    const reach = slab.generation.load(.monotonic);
    moveAll(slab);
    try testing.expect(counted(slab).objects_relocated > 300);
    const rules: slab_api.purge.Rules = .{ .text = "key-", .prefixes = &.{
        .{ .offset = 0, .length = 4, .parent = 0, .hard = reach, .soft = 0 },
    } };
    var report: slab_api.purge.Report = .{};
    slab_api.purge.sweep(slab, &rules, false, &report);
    try testing.expectEqual(0, counted(slab).objects_live);
    try slab.close();
}

test "nothing is copied during a scan of all objects" {
    const slab = try open(null);
    for (0..key_count) |number| try store(slab, @intCast(number), 1);
    const before = counted(slab).objects_relocated;
    slab.mover.walks = 1;
    moveAll(slab);
    try testing.expectEqual(before, counted(slab).objects_relocated);
    try testing.expectEqual(0, counted(slab).objects_live);
    slab.mover.walks = 0;
    try slab.close();
}

test "a pinned object keeps its page, and one pinned during the switch its bytes and refresh" {
    const slab = try open(null);
    for (0..key_count) |number| try store(slab, @intCast(number), 1);
    const reader = try slab.registerReader();
    const numbers = [_]u32{ 1, large_every };
    for (numbers) |number| {
        for (0..key_count) |at| try store(slab, @intCast(at), 1);
        try store(slab, number, 1);
        const pinned = peek(slab, number).?;
        slab.pin(pinned);
        moveAll(slab);
        try testing.expectEqual(pinned, peek(slab, number).?);
        slab.unpin(pinned);
        for (0..key_count) |at| {
            if (at != number) try store(slab, @intCast(at), 1);
        }
        try store(slab, number, 1);
        // Like a reader inside an epoch, find the object before the switch and pin it after.
        slab.enter(reader);
        const found = peek(slab, number).?;
        moveAll(slab);
        const copy = peek(slab, number);
        slab.pin(found);
        slab.leave(reader);
        for (0..2000) |at| try store(slab, @intCast(key_count + at), 3);
        try testing.expect(isIntact(slab, found, number));
        if (copy != null and copy != found and copy == peek(slab, number)) {
            object_registration.refresh(slab, found, 1, 7777, 0, 0);
            try testing.expectEqual(7777, copy.?.expires());
        }
        slab.unpin(found);
    }
    slab.unregisterReader(reader);
    try testing.expect(counted(slab).objects_relocated > 300);
    try slab.close();
}
