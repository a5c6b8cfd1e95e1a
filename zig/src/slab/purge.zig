//! Purges: which stored objects must not be used any more, and how they leave.
//!
//! Owns: the rules in force, the question whether an object is struck by one, and the sweep that makes the
//! rules superfluous. Never: decides what is purged, orders or keeps purges (neuro.purge.purger does).
//!
//! A purge is in force once its rules are: from then on a struck object is not found, although it is still
//! in the index. That costs a hit one load while nothing is purged. A sweep then walks the headers and takes
//! struck objects out (hard) or makes them stale (soft); after it the rules may go. Objects that an attach
//! brings back meanwhile are struck as well, so nobody waits for it.
//!
//! A rule reaches objects up to a generation: what was stored after the purge is not meant. Texts are compared
//! by the byte, so a tag or a path never means more than it says.

const std = @import("std");
const Atomic = std.atomic.Value;
const memory = @import("../memory.zig");
const catalog = @import("catalog.zig");
const object_module = @import("../arena/object.zig");
const pages_module = @import("../arena/pages.zig");
const seal = @import("checksum.zig");
const size_class = @import("../size_class.zig");
const space = @import("maintenance/reclaim.zig");
const Slab = @import("slab.zig").Slab;
const Object = object_module.Object;

/// No client can ask for a key of this form: see neuro.cache.key.
const variant_prefix = "vary:";
/// Objects taken out under one hold of the lock, and pinned until then.
const batch_max = 64;
/// Slots whose header is asked for ahead of the sweep.
const slots_ahead = 6;

pub const Strike = enum { none, soft, hard };

/// NC_PURGE: one text, and how far it reaches. 0 as a generation: not at all.
pub const Rule = extern struct {
    offset: u32,
    length: u32,
    /// Of a prefix: the number of the next shorter one in it, plus 1; 0: none.
    parent: u32,
    hard: u32,
    soft: u32,
};

/// Rules of each kind, sorted by their texts, which are different.
pub const Rules = struct {
    text: []const u8 = &.{},
    keys: []const Rule = &.{},
    prefixes: []const Rule = &.{},
    tags: []const Rule = &.{},
    /// What a soft purge makes the end of freshness.
    wall_s: u32 = 0,

    fn textOf(self: *const Rules, rule: *const Rule) []const u8 {
        return self.text[rule.offset..][0..rule.length];
    }

    /// How many of the sorted rules are not greater than the text.
    fn countUpTo(self: *const Rules, rules: []const Rule, text: []const u8) usize {
        var low: usize = 0;
        var high: usize = rules.len;
        while (low < high) {
            const middle = low + (high - low) / 2;
            if (std.mem.order(u8, self.textOf(&rules[middle]), text) == .gt) high = middle else low = middle + 1;
        }
        return low;
    }

    fn strikeExact(self: *const Rules, rules: []const Rule, text: []const u8, generation: u32) Strike {
        const count = self.countUpTo(rules, text);
        if (count == 0) return .none;
        const rule = &rules[count - 1];
        return if (std.mem.eql(u8, self.textOf(rule), text)) reach(rule, generation) else .none;
    }

    /// Every prefix of the text stands in the chain of parents of the greatest rule before it.
    fn strikePrefix(self: *const Rules, text: []const u8, generation: u32) Strike {
        var number = self.countUpTo(self.prefixes, text);
        var found: Strike = .none;
        while (number != 0) {
            const rule = &self.prefixes[number - 1];
            if (std.mem.startsWith(u8, text, self.textOf(rule))) found = harder(found, reach(rule, generation));
            number = rule.parent;
        }
        return found;
    }

    fn strikeTags(self: *const Rules, object: *const Object, generation: u32) Strike {
        var found: Strike = .none;
        var tags = std.mem.tokenizeScalar(u8, tagsOf(object), 0);
        while (tags.next()) |tag| found = harder(found, self.strikeExact(self.tags, tag, generation));
        return found;
    }

    pub fn strike(self: *const Rules, object: *const Object) Strike {
        const generation = object.generation.load(.monotonic);
        const key = primaryOf(object.key());
        var found = self.strikeExact(self.keys, key, generation);
        if (self.prefixes.len != 0) found = harder(found, self.strikePrefix(key, generation));
        if (self.tags.len != 0) found = harder(found, self.strikeTags(object, generation));
        return found;
    }
};

fn harder(one: Strike, other: Strike) Strike {
    return if (@backingInt(one) > @backingInt(other)) one else other;
}

fn reach(rule: *const Rule, generation: u32) Strike {
    if (isUpTo(generation, rule.hard)) return .hard;
    return if (isUpTo(generation, rule.soft)) .soft else .none;
}

/// Generations wrap around, and are never 0.
fn isUpTo(generation: u32, bound: u32) bool {
    return bound != 0 and @as(i32, @bitCast(generation -% bound)) <= 0;
}

/// The primary key inside a variant's: `vary:NONCE:`, then names and values, each with its length and a
/// colon before it (`-`: no value), then the primary key in the same way.
pub fn primaryOf(key: []const u8) []const u8 {
    if (!std.mem.startsWith(u8, key, variant_prefix)) return key;
    var at = std.mem.indexOfScalarPos(u8, key, variant_prefix.len, ':') orelse return key;
    at += 1;
    while (at < key.len) {
        if (key[at] == '-') {
            at += 1;
            continue;
        }
        const colon = std.mem.indexOfScalarPos(u8, key, at, ':') orelse return key;
        const length = std.fmt.parseInt(u16, key[at..colon], 10) catch return key;
        at = colon + 1 + @as(usize, length);
        if (at == key.len) return key[colon + 1 ..];
    }
    return key;
}

/// The tags of an object, each followed by a NUL: the end of its meta, before two bytes with their length.
pub fn tagsOf(object: *const Object) []const u8 {
    if (object.flags() & object_module.flag_tagged == 0) return &.{};
    const meta = object.meta();
    if (meta.len < 2) return &.{};
    const length = std.mem.readInt(u16, meta[meta.len - 2 ..][0..2], .little);
    if (length > meta.len - 2) return &.{};
    return meta[meta.len - 2 - length .. meta.len - 2];
}

/// Rules of the slab's own, and the line of those that readers may still look at.
const Standing = struct {
    rules: Rules,
    region: memory.Region,
    retired_at: u64 = 0,
    next: ?*Standing = null,
};

pub const Purge = struct {
    standing: Atomic(?*Standing) = .init(null),
    retired: ?*Standing = null,

    /// Between enter and leave, or as a guest.
    pub inline fn strike(self: *const Purge, object: *const Object) Strike {
        const standing = self.standing.load(.acquire) orelse return .none;
        return standing.rules.strike(object);
    }

    pub fn deinit(self: *Purge) void {
        if (self.standing.load(.monotonic)) |standing| memory.unmap(standing.region);
        while (self.retired) |standing| {
            self.retired = standing.next;
            memory.unmap(standing.region);
        }
    }
};

/// These rules and no others from now on; none at all when there are none. Copies them.
pub fn enforce(slab: *Slab, rules: *const Rules) memory.Error!void {
    const self = &slab.purge;
    const is_any = rules.keys.len + rules.prefixes.len + rules.tags.len != 0;
    const next = if (is_any) try copy(&slab.failpoint, rules) else null;
    slab.lock();
    defer slab.unlock();
    const old = self.standing.swap(next, .seq_cst);
    if (old) |standing| {
        standing.retired_at = slab.epochs.now();
        standing.next = self.retired;
        self.retired = standing;
    }
    dropRetired(slab);
}

/// Locked. What was replaced two epochs ago nobody looks at any more.
fn dropRetired(slab: *Slab) void {
    _ = slab.epochs.tryAdvance();
    _ = slab.epochs.tryAdvance();
    var link = &slab.purge.retired;
    while (link.*) |standing| {
        if (slab.epochs.now() -% standing.retired_at >= 2) {
            link.* = standing.next;
            memory.unmap(standing.region);
        } else link = &standing.next;
    }
}

fn copy(failpoint: *memory.Failpoint, rules: *const Rules) memory.Error!*Standing {
    const kinds = [_][]const Rule{ rules.keys, rules.prefixes, rules.tags };
    var bytes: usize = @sizeOf(Standing) + rules.text.len;
    for (kinds) |kind| bytes += kind.len * @sizeOf(Rule);
    const region = try memory.map(failpoint, bytes);
    const standing: *Standing = @ptrCast(region.ptr);
    var copies: [kinds.len][]const Rule = undefined;
    var at: usize = @sizeOf(Standing);
    for (kinds, &copies) |kind, *out| {
        const items: [*]Rule = @ptrCast(@alignCast(region.ptr + at));
        @memcpy(items[0..kind.len], kind);
        out.* = items[0..kind.len];
        at += kind.len * @sizeOf(Rule);
    }
    const text = region[at..][0..rules.text.len];
    @memcpy(text, rules.text);
    standing.* = .{ .region = region, .rules = .{
        .text = text,
        .keys = copies[0],
        .prefixes = copies[1],
        .tags = copies[2],
        .wall_s = rules.wall_s,
    } };
    return standing;
}

/// Makes an object stale that somebody has pinned, because the rules in force say so.
pub fn softenStanding(slab: *Slab, object: *Object) void {
    slab.lock();
    defer slab.unlock();
    const standing = slab.purge.standing.load(.monotonic) orelse return;
    soften(slab, catalog.current(slab, object), standing.rules.wall_s);
}

/// Locked, and pinned. Stale from then on, with its windows of staleness still before it.
fn soften(slab: *Slab, object: *Object, wall_s: u32) void {
    if (!object.isIndexed() or object.isLasting()) return;
    _ = object.code_word.fetchOr(object_module.flag_soft_purged, .monotonic);
    object.setExpires(@min(object.expires(), wall_s));
    seal.seal(slab, object);
}

/// What a sweep saw; `sample` gets primary keys, each after its length as two bytes.
pub const Report = struct {
    objects: u64 = 0,
    bytes: u64 = 0,
    seen: u64 = 0,
    sample: []u8 = &.{},
    sampled: usize = 0,

    fn note(self: *Report, object: *const Object) void {
        if (isMarker(object)) return;
        self.objects += 1;
        self.bytes += object.bodyLength();
        const key = primaryOf(object.key());
        const rest = self.sample[self.sampled..];
        if (rest.len < key.len + 2) return;
        std.mem.writeInt(u16, rest[0..2], @intCast(key.len), .little);
        @memcpy(rest[2..][0..key.len], key);
        self.sampled += key.len + 2;
    }
};

/// The marker of a URL's variants is no response.
fn isMarker(object: *const Object) bool {
    return object.flags() & object_module.flag_variants != 0;
}

/// Walks all objects and carries the rules out, or only counts. Not under the lock, not in an epoch.
pub fn sweep(slab: *Slab, rules: *const Rules, is_dry_run: bool, report: *Report) void {
    beginWalk(slab);
    defer endWalk(slab);
    for (1..slab.arena.pageCount()) |index| {
        var slot: u32 = 0;
        while (sweepPage(slab, rules, is_dry_run, report, @intCast(index), &slot)) {}
    }
}

/// An object that was copied from a page before the walk to one behind it would escape.
fn beginWalk(slab: *Slab) void {
    slab.lock();
    defer slab.unlock();
    slab.mover.walks += 1;
}

fn endWalk(slab: *Slab) void {
    slab.lock();
    defer slab.unlock();
    slab.mover.walks -= 1;
}

const Batch = struct {
    objects: [batch_max]*Object = undefined,
    strikes: [batch_max]Strike = undefined,
    count: u32 = 0,
};

/// Up to a batch of one page's objects; whether the page has more.
fn sweepPage(slab: *Slab, rules: *const Rules, is_dry_run: bool, report: *Report, page: u32, next: *u32) bool {
    var batch: Batch = .{};
    const has_more = gather(slab, rules, is_dry_run, report, page, next, &batch);
    if (batch.count == 0) return has_more;
    slab.lock();
    for (batch.objects[0..batch.count], batch.strikes[0..batch.count]) |object, strike| {
        if (!object.isIndexed()) continue;
        report.note(object);
        if (strike == .soft) {
            soften(slab, object, rules.wall_s);
            continue;
        }
        catalog.unlink(slab, object);
        slab.counters.deletes.add(1);
    }
    slab.unlock();
    for (batch.objects[0..batch.count]) |object| slab.unpin(object);
    slab.lock();
    _ = space.reclaim(slab, 0);
    slab.unlock();
    return has_more;
}

fn gather(
    slab: *Slab,
    rules: *const Rules,
    is_dry_run: bool,
    report: *Report,
    page: u32,
    next: *u32,
    batch: *Batch,
) bool {
    // What was seen LIVE and indexed since here keeps its bytes until the ticket is given back.
    const ticket = slab.epochs.enterGuest();
    defer slab.epochs.leaveGuest(ticket);
    const class = slab.pages.table.items[page].class.load(.acquire);
    if (class >= size_class.head_count) return false;
    const slots = size_class.slotCount(class);
    while (next.* < slots) {
        const slot = next.*;
        next.* += 1;
        if (slot + slots_ahead < slots) {
            const ahead: [*]const u8 = @ptrCast(slab.pages.object(pages_module.refOf(page, class, slot + slots_ahead)));
            @prefetch(ahead, .{});
            @prefetch(ahead + object_module.unit_bytes, .{});
        }
        const object = slab.pages.object(pages_module.refOf(page, class, slot));
        if (object.generation.load(.acquire) == 0 or object.state() != .live or !object.isIndexed()) continue;
        report.seen += 1;
        const found = rules.strike(object);
        if (found == .none) continue;
        if (is_dry_run) {
            report.note(object);
            continue;
        }
        const pinned = slab.pinHandle(slab.handleOf(object)) orelse continue;
        batch.objects[batch.count] = pinned;
        batch.strikes[batch.count] = found;
        batch.count += 1;
        if (batch.count == batch_max) return true;
    }
    return false;
}

const testing = std.testing;

test "the primary key stands at the end of a variant's" {
    const cases = [_][2][]const u8{
        .{ "http://a/x", "http://a/x" },
        .{ "vary:12:15:accept-encoding4:gzip10:http://a/x", "http://a/x" },
        .{ "vary:12:15:accept-encoding-10:http://a/x", "http://a/x" },
        .{ "vary:7:1:a3:1:x1:b-10:http://a/x", "http://a/x" },
        .{ "vary:7:1:a", "a" },
        .{ "vary:", "vary:" },
        .{ "vary:7:x", "vary:7:x" },
    };
    for (cases) |case| try testing.expectEqualStrings(case[1], primaryOf(case[0]));
}

test "a prefix strikes with all shorter ones in it" {
    // a/, a/b, a/b/c in order of their bytes; a/b reaches softly, the others hard up to 5 and 9.
    const text = "a/a/ba/b/c";
    const rules: Rules = .{ .text = text, .prefixes = &.{
        .{ .offset = 0, .length = 2, .parent = 0, .hard = 5, .soft = 0 },
        .{ .offset = 2, .length = 3, .parent = 1, .hard = 0, .soft = 20 },
        .{ .offset = 5, .length = 5, .parent = 2, .hard = 9, .soft = 0 },
    } };
    try testing.expectEqual(Strike.hard, rules.strikePrefix("a/z", 5));
    try testing.expectEqual(Strike.none, rules.strikePrefix("a/z", 6));
    try testing.expectEqual(Strike.soft, rules.strikePrefix("a/bz", 6));
    try testing.expectEqual(Strike.hard, rules.strikePrefix("a/b/c/d", 9));
    try testing.expectEqual(Strike.soft, rules.strikePrefix("a/b/d", 9));
    try testing.expectEqual(Strike.none, rules.strikePrefix("a", 1));
}
