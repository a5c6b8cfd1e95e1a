//! Fills: how an object is written, and how it ends (published, complete without index, aborted).
//!
//! Owns: the layout of a new object and its extents. Never: waits for the filler. One thread at a time
//! calls these functions for one fill, but another may abort it meanwhile if the first has a pin of its own;
//! followers read along lock-free through chunkAt.
//!
//! A body of known length is reserved whole at begin: a fill that began cannot run out of space. One of
//! unknown length grows by extents; when it ends, a small or wasteful one is copied to a slot that fits.

const std = @import("std");
const size_class = @import("../size_class.zig");
const object_module = @import("../arena/object.zig");
const space = @import("maintenance/reclaim.zig");
const bodies = @import("body_io.zig");
const catalog = @import("catalog.zig");
const crc32c = @import("../crc32c.zig");
const seal = @import("checksum.zig");
const Slab = @import("slab.zig").Slab;
const Object = object_module.Object;
const Extent = object_module.Extent;
const ExtentHeader = object_module.ExtentHeader;
const TableHeader = object_module.TableHeader;
const Patience = space.Patience;
const unit_bytes = object_module.unit_bytes;
const length_unknown = object_module.length_unknown;

/// Enough for about 5 MiB of growth before an external table is needed.
const entries_unknown = 12;
/// More entries than this get an external table from the start.
const entries_inline_max = 128;
/// Larger bodies are not copied when they end: the copy would cost more than the waste.
const compact_bytes_max = 4 << 20;
/// Where memory is scarce only bodies up to here lie in their heads, and so stay in it; and once heads have three
/// quarters of what they may have, only up to the second.
const inline_bytes_scarce = size_class.granule_bytes;
const inline_bytes_crowded = 2048;
/// So much of a body does not wait for what others have written. The twin is in neuro/storage/async_io.py.
const early_bytes = 256 << 10;

pub const Spec = struct {
    key: []const u8,
    fields: []const u8 = &.{},
    fields_304: []const u8 = &.{},
    meta: []const u8 = &.{},
    /// Bytes, or length_unknown.
    body_length: u64,
    etag_offset: u32 = 0,
    etag_length: u32 = 0,
    last_modified: u32 = 0,
    born: u32 = 0,
    expires: u32 = 0,
    stale_while_revalidate: u32 = 0,
    stale_if_error: u32 = 0,
    flags: u32 = 0,
    status: u16 = 200,
};

pub const BeginError = error{ Invalid, TooLarge } || space.Error;
pub const BufferError = error{ WrongState, TooLarge } || space.Error;

/// What a body of known length is cut into: whole pages, then at most two smaller extents.
pub const Plan = struct {
    pages: u64,
    tail: [2]u8,
    tail_count: u32,

    pub fn make(grain: size_class.Grain, body_length: u64) Plan {
        var plan: Plan = .{ .pages = body_length / size_class.page_bytes, .tail = undefined, .tail_count = 0 };
        const rest = body_length % size_class.page_bytes;
        if (rest == 0) return plan;
        const one = grain.extentAtLeast(rest);
        const first = grain.extentFor(rest);
        const reached = size_class.slotBytes(first);
        if (reached >= rest) {
            plan.add(first);
        } else {
            const second = grain.extentAtLeast(rest - reached);
            const is_tighter = reached + size_class.slotBytes(second) < size_class.slotBytes(one);
            plan.add(if (is_tighter) first else one);
            if (is_tighter) plan.add(second);
        }
        return plan;
    }

    fn add(self: *Plan, class: u8) void {
        self.tail[self.tail_count] = class;
        self.tail_count += 1;
    }

    fn bytes(self: *const Plan) u64 {
        var sum = self.pages * size_class.page_bytes;
        for (self.tail[0..self.tail_count]) |class| sum += size_class.slotBytes(class);
        return sum;
    }

    fn count(self: *const Plan) u64 {
        return self.pages + self.tail_count;
    }
};

fn check(slab: *Slab, spec: *const Spec) BeginError!void {
    if (spec.key.len == 0 or spec.key.len > object_module.key_bytes_max) return error.Invalid;
    if (spec.status < 100 or spec.status > 599) return error.Invalid;
    if (spec.flags > object_module.flags_mask) return error.Invalid;
    const bound = object_module.part_bytes_max;
    if (spec.fields.len > bound or spec.fields_304.len > bound or spec.meta.len > bound) return error.TooLarge;
    if (@as(u64, spec.etag_offset) + spec.etag_length > spec.fields.len) return error.Invalid;
    if (spec.body_length != length_unknown and spec.body_length > slab.bodyBytesMax()) return error.TooLarge;
}

/// A FILLING object with one pin, the filler's.
pub fn begin(slab: *Slab, spec: *const Spec, patience: Patience) BeginError!*Object {
    try check(slab, spec);
    return make(slab, spec, patience);
}

fn isInline(slab: *Slab, head: usize, body_length: u64) bool {
    if (body_length == length_unknown or head + body_length > size_class.head_bytes_max) return false;
    if (!slab.arena.residency.is_scarce or body_length <= inline_bytes_crowded) return true;
    return body_length <= inline_bytes_scarce and slab.pages.headPageCount() < slab.arena.headPagesMax() * 3 / 4;
}

fn make(slab: *Slab, spec: *const Spec, patience: Patience) BeginError!*Object {
    const strings = spec.key.len + spec.fields.len + spec.fields_304.len + spec.meta.len;
    const head = object_module.header_bytes + strings;
    const is_inline = isInline(slab, head, spec.body_length);
    var entries: u64 = 0;
    if (!is_inline) {
        if (!slab.arena.residency.isWritable()) return error.NoSpace;
        entries = entries_unknown;
        if (spec.body_length != length_unknown) entries = Plan.make(slab.grain, spec.body_length).count();
        if (entries > entries_inline_max) entries = 0;
    }
    const table_bytes = 8 + @sizeOf(ExtentHeader) + entries * @sizeOf(Extent);
    const bytes = head + if (is_inline) spec.body_length else table_bytes;
    const class = slab.head_grain.headFor(@intCast(bytes));
    if (class == size_class.none) return error.TooLarge;
    const ref = try space.allocate(slab, class, patience);
    const object = slab.pages.object(ref);
    writeHead(slab, object, spec, class, is_inline);
    if (!is_inline) {
        slab.extentHeader(object).* = .{
            .table = .init(0),
            .count = .init(0),
            .capacity = @intCast(entries),
            .inline_capacity = @intCast(entries),
            .filled = .init(0),
        };
        if (spec.body_length != length_unknown) reserve(slab, object, spec.body_length, patience) catch |reason| {
            discard(slab, object);
            return reason;
        };
    }
    object.openPinned();
    object.state_word.store(@backingInt(object_module.State.filling), .release);
    var generation = slab.generation.fetchAdd(1, .monotonic) +% 1;
    // 0 names no object. After 2^32 fills generations repeat; a handle would have to be that old.
    if (generation == 0) generation = slab.generation.fetchAdd(1, .monotonic) +% 1;
    object.generation.store(generation, .release);
    _ = slab.fills_open.fetchAdd(1, .acq_rel);
    slab.counters.objects_filling.add(1);
    return object;
}

fn writeHead(slab: *Slab, object: *Object, spec: *const Spec, class: u8, is_inline: bool) void {
    object.hits.store(0, .monotonic);
    object.rank = .{ .priority = 0, .place = 0, .frequency = 0 };
    object.size_class = class;
    object.marks.store(if (is_inline) 0 else object_module.mark_extents, .monotonic);
    object.promiseLength(spec.body_length);
    object.hash = slab.hashKey(spec.key).lo;
    object.inline_filled.store(0, .monotonic);
    object.setBorn(spec.born);
    object.setExpires(spec.expires);
    object.stale_while_revalidate_word.store(spec.stale_while_revalidate, .monotonic);
    object.stale_if_error_word.store(spec.stale_if_error, .monotonic);
    object.last_modified_word = spec.last_modified;
    object.key_length = @intCast(spec.key.len);
    object.fields_length = @intCast(spec.fields.len);
    object.fields_304_length = @intCast(spec.fields_304.len);
    object.meta_length = @intCast(spec.meta.len);
    object.etag_offset = @intCast(spec.etag_offset);
    object.etag_length = @intCast(spec.etag_length);
    object.setCode(spec.status, @intCast(spec.flags));
    object.body_crc32c = 0;
    object.header_crc32c = 0;
    var at: usize = object_module.header_bytes;
    const base: [*]u8 = @ptrCast(object);
    for ([_][]const u8{ spec.key, spec.fields, spec.fields_304, spec.meta }) |part| {
        @memcpy(base[at..][0..part.len], part);
        at += part.len;
    }
}

fn reserve(slab: *Slab, object: *Object, body_length: u64, patience: Patience) space.Error!void {
    const plan = Plan.make(slab.grain, body_length);
    for (0..plan.pages) |_| try append(slab, object, size_class.page_class, patience);
    for (plan.tail[0..plan.tail_count]) |class| try append(slab, object, class, patience);
}

/// One more extent at the end of the body's room.
fn append(slab: *Slab, object: *Object, class: u8, patience: Patience) space.Error!void {
    const header = slab.extentHeader(object);
    const count = header.count.load(.monotonic);
    if (count == header.capacity) try growTable(slab, object, header, patience);
    const ref = try space.allocate(slab, class, patience);
    space.ownerOf(slab, ref).store(slab.refOf(object), .release);
    const table = slab.extentTable(header);
    const start = if (count == 0) 0 else table[count - 1].end;
    table[count] = .{ .ref = ref, .end = start + @as(u32, @intCast(size_class.slotBytes(class) / unit_bytes)) };
    header.count.store(count + 1, .release);
}

/// An external table of at least twice the entries. The old one stays: followers may be reading it.
fn growTable(slab: *Slab, object: *Object, header: *ExtentHeader, patience: Patience) space.Error!void {
    const wanted = @sizeOf(TableHeader) + 2 * @as(u64, header.capacity) * @sizeOf(Extent);
    const class = slab.grain.extentAtLeast(wanted);
    const capacity = (size_class.slotBytes(class) - @sizeOf(TableHeader)) / @sizeOf(Extent);
    if (capacity <= header.capacity) return error.NoSpace;
    const ref = try space.allocate(slab, class, patience);
    const residency = &slab.arena.residency;
    const bytes = space.bytesOf(slab, ref);
    if (!residency.tryHold(bytes) and (patience == .none or !residency.hold(bytes))) {
        slab.pages.give(ref);
        return if (patience == .none) error.WouldWait else error.NoSpace;
    }
    space.ownerOf(slab, ref).store(slab.refOf(object), .release);
    const table: *TableHeader = @ptrCast(slab.pages.object(ref));
    table.* = .{ .previous = header.table.load(.monotonic), .capacity = @intCast(capacity) };
    const entries: [*]Extent = @ptrFromInt(@intFromPtr(table) + @sizeOf(TableHeader));
    const old = slab.extents(object);
    @memcpy(entries[0..old.len], old);
    header.capacity = @intCast(capacity);
    header.table.store(ref, .release);
}

/// An object that nobody has seen.
fn discard(slab: *Slab, object: *Object) void {
    space.freeSlots(slab, object);
}

/// Bytes that may be written now, without growing.
fn room(slab: *Slab, object: *Object) []u8 {
    const filled = object.filled();
    const length = object.bodyLength();
    if (object.state() != .filling) return &.{};
    const bound = if (length == length_unknown) slab.object_bytes_max else length;
    if (filled >= bound) return &.{};
    if (!object.hasExtents()) {
        const base: [*]u8 = @ptrCast(object);
        return base[object.headLength() + filled .. object.headLength() + length];
    }
    const entries = slab.extents(object);
    if (entries.len == 0 or filled >= @as(u64, entries[entries.len - 1].end) * unit_bytes) return &.{};
    const run = slab.extentAt(object, filled);
    return run[0..@min(run.len, bound - filled)];
}

/// Room for the next body bytes, 1 or more.
pub fn buffer(slab: *Slab, object: *Object, patience: Patience) BufferError![]u8 {
    const is_known = object.bodyLength() != length_unknown;
    if (object.state() != .filling) return error.WrongState;
    const filled = object.filled();
    // The policy's bound may change at any time; what was handed out before may still be written.
    const left = if (is_known) length_unknown else slab.bodyBytesMax() -| filled;
    if (left == 0) return error.TooLarge;
    var present = room(slab, object);
    if (present.len == 0) {
        if (is_known) return error.TooLarge;
        // Doubling: an extent as large as all before it, up to a page.
        try append(slab, object, slab.grain.extentAtLeast(filled), patience);
        present = room(slab, object);
        if (present.len == 0) return error.WrongState;
    }
    return present[0..@min(present.len, left)];
}

/// `count` bytes of the buffer are written: followers may read them.
pub fn advance(slab: *Slab, object: *Object, count: u64) error{ WrongState, Invalid }!void {
    if (object.state() != .filling) return error.WrongState;
    const present = room(slab, object);
    if (count > present.len) return error.Invalid;
    object.body_crc32c = crc32c.extend(object.body_crc32c, present[0..@intCast(count)]);
    object.setFilled(object.filled() + count);
}

/// Takes bytes off `data` and adds them to the body, all of them unless it fails. NoSpace also: the disk refuses.
pub fn write(slab: *Slab, object: *Object, data: *[]const u8, patience: Patience) BufferError!void {
    const residency = &slab.arena.residency;
    while (data.len > 0) {
        const present = try buffer(slab, object, patience);
        const part = data.*[0..@min(data.len, present.len)];
        const target = present[0..part.len];
        // Through the mapping a byte waits until its page has been read, and for the kernel's bound on what is dirty.
        if (!object.hasExtents() or (!residency.is_scarce and residency.readyLength(target) == target.len)) {
            @memcpy(target, part);
        } else {
            if (patience == .none) return error.WouldWait;
            const is_early = object.filled() + part.len <= early_bytes;
            if (!residency.store(target, part, .{ .ends_slot = part.len == present.len, .is_early = is_early })) return error.NoSpace;
        }
        object.body_crc32c = crc32c.extend(object.body_crc32c, part);
        object.setFilled(object.filled() + part.len);
        data.* = data.*[part.len..];
    }
}

pub const EndError = error{ WrongState, Incomplete };

/// LIVE and in the index. The result is the stored object with the filler's pin: `copy`, where `compact` gave one.
/// Then `fill` stays readable, complete, for those who have pinned it.
pub fn publish(slab: *Slab, fill: *Object, copy: ?*Object) EndError!*Object {
    if (copy) |one| if (one.state() != .filling or one.filled() != fill.filled()) return error.WrongState;
    try finish(slab, fill);
    const stored = copy orelse fill;
    seal.seal(slab, stored);
    slab.lock();
    defer slab.unlock();
    enter(slab, stored);
    if (stored != fill) {
        fill.state_word.store(@backingInt(object_module.State.live), .release);
        space.retire(slab, fill);
        slab.unpin(fill);
        close(slab);
    }
    _ = space.reclaim(slab, 64);
    return stored;
}

/// As `publish`, for a body of known length that is whole. False: the guard has moved, and the fill is aborted.
pub fn publishUnless(slab: *Slab, fill: *Object, guard: catalog.Guard) bool {
    seal.seal(slab, fill);
    slab.lock();
    const holds = guard.holds();
    if (holds) enter(slab, fill);
    _ = space.reclaim(slab, 64);
    slab.unlock();
    if (!holds) abort(slab, fill) catch unreachable;
    return holds;
}

/// Locked.
fn enter(slab: *Slab, stored: *Object) void {
    stored.state_word.store(@backingInt(object_module.State.live), .release);
    catalog.insert(slab, stored);
    close(slab);
    slab.counters.fills.add(1);
}

/// Complete for its followers, never in the index. The filler's pin remains.
pub fn completeUnindexed(slab: *Slab, fill: *Object) EndError!void {
    try finish(slab, fill);
    slab.lock();
    defer slab.unlock();
    fill.state_word.store(@backingInt(object_module.State.live), .release);
    space.retire(slab, fill);
    close(slab);
}

/// DEAD: followers see a failed body. Drops the filler's pin.
pub fn abort(slab: *Slab, fill: *Object) error{WrongState}!void {
    if (fill.state() != .filling) return error.WrongState;
    end(slab, fill);
    slab.counters.fills_aborted.add(1);
}

fn end(slab: *Slab, fill: *Object) void {
    slab.lock();
    defer slab.unlock();
    fill.state_word.store(@backingInt(object_module.State.dead), .release);
    space.retire(slab, fill);
    slab.unpin(fill);
    close(slab);
    _ = space.reclaim(slab, 64);
}

fn close(slab: *Slab) void {
    slab.counters.objects_filling.sub(1);
    _ = slab.fills_open.fetchSub(1, .acq_rel);
}

/// The length is what came: once LIVE, that is `filled`.
fn finish(slab: *Slab, fill: *Object) EndError!void {
    if (fill.state() != .filling) return error.WrongState;
    const length = fill.bodyLength();
    if (length == length_unknown) trim(slab, fill) else if (fill.filled() < length) return error.Incomplete;
}

/// Gives back an extent in which no byte was written. No reader looks past `filled`.
fn trim(slab: *Slab, fill: *Object) void {
    const entries = slab.extents(fill);
    if (entries.len == 0) return;
    const start = if (entries.len == 1) 0 else @as(u64, entries[entries.len - 2].end) * unit_bytes;
    if (fill.filled() > start) return;
    slab.extentHeader(fill).count.store(@intCast(entries.len - 1), .release);
    space.giveExtent(slab, entries[entries.len - 1].ref);
}

fn isWorthCompacting(slab: *Slab, fill: *Object) bool {
    const length = fill.filled();
    if (fill.bodyLength() != length_unknown or length > compact_bytes_max) return false;
    if (isInline(slab, fill.headLength(), length)) return true;
    if (length == 0) return false;
    const reserved = length - 1 + slab.extentAt(fill, length - 1).len;
    // What fits no better is not copied: the smallest extent, say.
    return reserved - length > length / 8 and Plan.make(slab.grain, length).bytes() < reserved;
}

/// For a body of unknown length that has ended: another fill, complete, in slots that fit; it is published with the
/// first, or aborted. Null: that is not worth it, or there is no room. Corrupt: the body is not what was written any
/// more, and the fill must be aborted.
pub fn compact(slab: *Slab, fill: *Object, patience: Patience) error{ WouldWait, WrongState, Corrupt }!?*Object {
    const is_worth_it = fill.hasExtents() and isWorthCompacting(slab, fill);
    if (fill.state() != .filling) return error.WrongState;
    if (!is_worth_it) return null;
    const is_written_aside = slab.arena.residency.is_scarce and !isInline(slab, fill.headLength(), fill.filled());
    if (patience == .none and (is_written_aside or !bodies.isInMemory(slab, fill))) return error.WouldWait;
    const copy = make(slab, &specOf(fill), patience) catch |reason| return if (reason == error.WouldWait) error.WouldWait else null;
    copyBody(slab, fill, copy, patience) catch |reason| {
        end(slab, copy);
        if (reason == error.Corrupt) slab.counters.objects_corrupt.add(1);
        return switch (reason) {
            error.WouldWait, error.Corrupt => |known| known,
            else => null,
        };
    };
    return copy;
}

/// All of the body of `fill`, which may be a stored object too; it is read from the disk where it has to be.
pub fn copyBody(slab: *Slab, fill: *Object, copy: *Object, patience: Patience) (BufferError || error{Corrupt})!void {
    if (!bodies.load(slab, fill, 0, fill.filled())) return error.Corrupt;
    while (copy.filled() < fill.filled()) {
        var chunk = slab.chunkAt(fill, copy.filled());
        try write(slab, copy, &chunk, patience);
    }
    if (copy.body_crc32c != fill.body_crc32c) return error.Corrupt;
}

fn specOf(fill: *const Object) Spec {
    return .{
        .key = fill.key(),
        .fields = fill.fields(),
        .fields_304 = fill.fields304(),
        .meta = fill.meta(),
        .body_length = fill.filled(),
        .etag_offset = fill.etag_offset,
        .etag_length = fill.etag_length,
        .last_modified = fill.lastModified(),
        .born = fill.born(),
        .expires = fill.expires(),
        .stale_while_revalidate = fill.staleWhileRevalidate(),
        .stale_if_error = fill.staleIfError(),
        .flags = fill.flags(),
        .status = fill.status(),
    };
}
