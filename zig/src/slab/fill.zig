//! Cache fills: writing a new object, and then publishing, completing or aborting it.
//!
//! One thread at a time may write a fill. Another may abort it concurrently if the writer holds its
//! own pin. Readers follow the fill lock-free through `Slab.chunkAt`.
//!
//! A body of known length is fully reserved in `begin`, so it cannot run out of space later. A body
//! of unknown length grows by extents, and is copied to better-fitting slots at the end if it is
//! small or wastes space.

const std = @import("std");
const assert = std.debug.assert;
const size_class = @import("../size_class.zig");
const object_layout = @import("../arena/object_layout.zig");
const reclaim = @import("maintenance/reclaim.zig");
const body_disk_reads = @import("body_disk_reads.zig");
const object_registration = @import("object_registration.zig");
const head_classes = @import("head_classes.zig");
const crc32c = @import("../crc32c.zig");
const checksum = @import("checksum.zig");
const deferred_removals = @import("deferred_removals.zig");
const Precondition = @import("purge/purge_history.zig").Precondition;
const Slab = @import("slab.zig").Slab;
const Traits = @import("../eviction/miss_cost.zig").Traits;
const Object = object_layout.Object;
const Extent = object_layout.Extent;
const ExtentHeader = object_layout.ExtentHeader;
const TableHeader = object_layout.TableHeader;
const Blocking = reclaim.Blocking;
const unit_bytes = object_layout.unit_bytes;
const length_unknown = object_layout.length_unknown;

/// Inline extent entries for a body of unknown length, enough for about 5 MiB.
const entries_unknown = 12;
/// A body with more extents than this uses an external table from the start.
const entries_inline_max = 128;
/// Larger bodies are not compacted, because the copy would cost more than the wasted space.
const compact_bytes_max = 4 << 20;
/// Limits for inline bodies, which always stay in memory, if the file is larger than memory. The
/// second applies once heads use three quarters of their budget.
const inline_bytes_limited = size_class.granule_bytes;
const inline_bytes_crowded = 2048;
/// The first this many bytes of a body do not wait for other fills' write-back.
pub const early_bytes = 256 << 10;

/// A tail has at most two extents. A cache in memory with fewer pages than this uses only 64 KiB
/// extents instead, because every further class would leave a page partly empty.
const uniform_tail_pages = 256;
const uniform_tail_class = size_class.head_count + 2;

pub const Spec = struct {
    key: []const u8,
    /// See `Object.owner`.
    owner: u32,
    headers: []const u8 = &.{},
    headers_304: []const u8 = &.{},
    meta: []const u8 = &.{},
    /// Length in bytes, or `length_unknown`.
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
    traits: Traits = .{},
};

pub const BeginError = error{ Invalid, TooLarge } || reclaim.Error;
pub const BufferError = error{ WrongState, TooLarge } || reclaim.Error;

/// Extent layout for a body of known length: full pages, then a tail of smaller extents.
pub const Plan = struct {
    pages: u64,
    tail: [size_class.slotCount(uniform_tail_class) - 1]u8,
    tail_count: u32,

    pub fn make(slab: *const Slab, body_length: u64) Plan {
        const grain = slab.grain;
        var plan: Plan = .{
            .pages = body_length / size_class.page_bytes,
            .tail = undefined,
            .tail_count = 0,
        };
        const rest = body_length % size_class.page_bytes;
        if (rest == 0) return plan;
        if (slab.memory_pages < uniform_tail_pages and !slab.arena.residency.is_memory_limited) {
            const wanted = (rest - 1) / size_class.slotBytes(uniform_tail_class) + 1;
            if (wanted > plan.tail.len) {
                plan.pages += 1;
            } else {
                for (0..wanted) |_| plan.add(uniform_tail_class);
            }
            return plan;
        }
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
    if (spec.key.len == 0 or spec.key.len > object_layout.key_bytes_max) return error.Invalid;
    if (spec.status < 100 or spec.status > 599) return error.Invalid;
    if (spec.flags > object_layout.flags_mask) return error.Invalid;
    const bound = object_layout.part_bytes_max;
    if (spec.headers.len > bound or spec.headers_304.len > bound or spec.meta.len > bound) {
        return error.TooLarge;
    }
    if (@as(u64, spec.etag_offset) + spec.etag_length > spec.headers.len) return error.Invalid;
    if (spec.body_length != length_unknown and spec.body_length > slab.object_bytes_max) {
        return error.TooLarge;
    }
}

/// Start a fill. Returns a FILLING object with one pin, which belongs to the writer. Fails with
/// error.NoSpace while the file system is frozen or read-only.
pub fn begin(slab: *Slab, spec: *const Spec, blocking: Blocking) BeginError!*Object {
    try check(slab, spec);
    if (!slab.arena.probe.isWritable()) return error.NoSpace;
    // A queued delete of the same key must be journaled before this object.
    deferred_removals.apply(slab);
    return make(slab, spec, blocking);
}

/// Whether a body shares a slot with a head of `head` bytes.
pub fn isInline(slab: *Slab, head: usize, body_length: u64) bool {
    if (body_length == length_unknown or head + body_length > size_class.head_bytes_max) {
        return false;
    }
    if (!slab.arena.residency.is_memory_limited or body_length <= inline_bytes_crowded) return true;
    return body_length <= inline_bytes_limited and !areHeadsCrowded(slab);
}

pub fn areHeadsCrowded(slab: *const Slab) bool {
    return slab.pages.headPageCount() >= slab.arena.headPagesMax() * 3 / 4;
}

fn make(slab: *Slab, spec: *const Spec, blocking: Blocking) BeginError!*Object {
    const strings = spec.key.len + spec.headers.len + spec.headers_304.len + spec.meta.len;
    const head = object_layout.header_bytes + strings;
    const is_inline = isInline(slab, head, spec.body_length);
    var entries: u64 = 0;
    if (!is_inline) {
        if (!slab.arena.residency.isWritable()) return error.NoSpace;
        entries = entries_unknown;
        if (spec.body_length != length_unknown) {
            entries = Plan.make(slab, spec.body_length).count();
        }
        if (entries > entries_inline_max) entries = 0;
    }
    const bytes = head + if (is_inline) spec.body_length else object_layout.tableBytes(entries);
    const class = head_classes.choose(slab, @intCast(bytes));
    if (class == size_class.none) return error.TooLarge;
    assert(bytes <= size_class.slotBytes(class));
    const location = try reclaim.allocate(slab, class, blocking);
    const object = slab.pages.objectAt(location);
    writeHead(slab, object, spec, class, is_inline);
    if (!is_inline) {
        slab.extentHeader(object).* = .{
            .table = .init(0),
            .count = .init(0),
            .capacity = @intCast(entries),
            .inline_capacity = @intCast(entries),
            .filled = .init(0),
        };
        if (spec.body_length != length_unknown) {
            reserve(slab, object, spec.body_length, blocking) catch |reason| {
                discard(slab, object);
                return reason;
            };
        }
    }
    slab.pinsOf(object).openPinned();
    object.state_word.store(@backingInt(object_layout.State.filling), .release);
    var generation = slab.generation.fetchAdd(1, .monotonic) +% 1;
    // Generation 0 means no object. Generations repeat only after 2^32 fills.
    if (generation == 0) generation = slab.generation.fetchAdd(1, .monotonic) +% 1;
    object.generation.store(generation, .release);
    _ = slab.fills_open.fetchAdd(1, .acq_rel);
    slab.counters.objects_filling.add(1);
    return object;
}

fn writeHead(slab: *Slab, object: *Object, spec: *const Spec, class: u8, is_inline: bool) void {
    object.owner = spec.owner;
    object.saved_hits = 0;
    object.traits = spec.traits;
    object.traits.kind.has_history = true;
    object.setHistory(.{});
    object.frequency = 0;
    object.size_class = class;
    slab.usageOf(object).setRecent(slab.eviction.policy.clock.stamp(0));
    object.marks.store(if (is_inline) 0 else object_layout.mark_extents, .monotonic);
    object.setDeclaredLength(spec.body_length);
    object.hash = slab.hashKey(spec.key).lo;
    object.inline_filled.store(0, .monotonic);
    object.setBorn(spec.born);
    object.setExpires(spec.expires);
    object.stale_while_revalidate_word.store(spec.stale_while_revalidate, .monotonic);
    object.stale_if_error_word.store(spec.stale_if_error, .monotonic);
    object.last_modified_word = spec.last_modified;
    object.key_length = @intCast(spec.key.len);
    object.headers_length = @intCast(spec.headers.len);
    object.headers_304_length = @intCast(spec.headers_304.len);
    object.meta_length = @intCast(spec.meta.len);
    object.etag_offset = @intCast(spec.etag_offset);
    object.etag_length = @intCast(spec.etag_length);
    object.setCode(spec.status, @intCast(spec.flags));
    object.body_crc32c = 0;
    object.header_crc32c = 0;
    var at: usize = object_layout.header_bytes;
    const base: [*]u8 = @ptrCast(object);
    for ([_][]const u8{ spec.key, spec.headers, spec.headers_304, spec.meta }) |part| {
        @memcpy(base[at..][0..part.len], part);
        at += part.len;
    }
}

fn reserve(slab: *Slab, object: *Object, body_length: u64, blocking: Blocking) reclaim.Error!void {
    const plan = Plan.make(slab, body_length);
    assert(plan.bytes() >= body_length);
    for (0..plan.pages) |_| try append(slab, object, size_class.page_class, blocking);
    for (plan.tail[0..plan.tail_count]) |class| try append(slab, object, class, blocking);
}

/// Append one extent to the body's capacity.
fn append(slab: *Slab, object: *Object, class: u8, blocking: Blocking) reclaim.Error!void {
    const header = slab.extentHeader(object);
    const count = header.count.load(.monotonic);
    if (count == header.capacity) try growTable(slab, object, header, blocking);
    const location = try reclaim.allocate(slab, class, blocking);
    reclaim.ownerOf(slab, location).store(slab.refOf(object), .release);
    const table = slab.extentTable(header);
    const start = if (count == 0) 0 else table[count - 1].end;
    table[count] = .{
        .granule = location.granule(),
        .end = start + @as(u32, @intCast(size_class.slotBytes(class) / unit_bytes)),
    };
    header.count.store(count + 1, .release);
}

/// Switch to an external table with at least twice the capacity. The old table is kept, because
/// readers may still be using it.
fn growTable(
    slab: *Slab,
    object: *Object,
    header: *ExtentHeader,
    blocking: Blocking,
) reclaim.Error!void {
    const wanted = @sizeOf(TableHeader) + 2 * @as(u64, header.capacity) * @sizeOf(Extent);
    const class = slab.grain.extentAtLeast(wanted);
    const capacity = (size_class.slotBytes(class) - @sizeOf(TableHeader)) / @sizeOf(Extent);
    if (capacity <= header.capacity) return error.NoSpace;
    const location = try reclaim.allocate(slab, class, blocking);
    const residency = &slab.arena.residency;
    const bytes = reclaim.bytesOf(slab, location);
    if (!residency.tryHold(bytes) and (blocking == .none or !residency.hold(bytes))) {
        slab.pages.freeSlot(location);
        return if (blocking == .none) error.WouldWait else error.NoSpace;
    }
    reclaim.ownerOf(slab, location).store(slab.refOf(object), .release);
    const table: *TableHeader = @ptrCast(slab.pages.objectAt(location));
    table.* = .{ .previous = header.table.load(.monotonic), .capacity = @intCast(capacity) };
    const entries: [*]Extent = @ptrFromInt(@intFromPtr(table) + @sizeOf(TableHeader));
    const old = slab.extents(object);
    @memcpy(entries[0..old.len], old);
    header.capacity = @intCast(capacity);
    header.table.store(location.granule(), .release);
}

/// Free an object that was never exposed to readers.
fn discard(slab: *Slab, object: *Object) void {
    reclaim.freeSlots(slab, object);
}

/// Return the space that can be written without allocating.
fn writableSpace(slab: *Slab, object: *Object) []u8 {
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
    if (entries.len == 0 or filled >= @as(u64, entries[entries.len - 1].end) * unit_bytes) {
        return &.{};
    }
    const run = slab.extentAt(object, filled);
    return run[0..@min(run.len, bound - filled)];
}

/// Wait until a frozen file system has thawed, if the caller may block.
fn awaitThaw(slab: *Slab, blocking: Blocking) error{WouldWait}!void {
    if (blocking == .waits) return slab.arena.probe.awaitThaw();
    if (slab.arena.probe.check() == .frozen) return error.WouldWait;
}

/// Add `data`, which has been written to `target`, to the checksums of the body and its granules.
fn extendChecksums(slab: *Slab, object: *Object, target: []const u8, data: []const u8) void {
    object.body_crc32c = if (object.hasExtents() and slab.arena.isFile())
        slab.arena.checksums.append(slab.arena.residency.offsetOf(target), data, object.body_crc32c)
    else
        crc32c.extend(object.body_crc32c, data);
}

/// Return a nonempty buffer for the next body bytes, allocating an extent if needed.
pub fn buffer(slab: *Slab, object: *Object, blocking: Blocking) BufferError![]u8 {
    try awaitThaw(slab, blocking);
    const is_known = object.bodyLength() != length_unknown;
    if (object.state() != .filling) return error.WrongState;
    if (slab.is_detached and object.isDamaged()) return error.NoSpace;
    const filled = object.filled();
    const left = if (is_known) length_unknown else slab.object_bytes_max -| filled;
    if (left == 0) return error.TooLarge;
    var present = writableSpace(slab, object);
    if (present.len == 0) {
        if (object.state() != .filling) return error.WrongState; // Another thread has aborted it.
        if (is_known) return error.TooLarge;
        // Double the capacity, by at most one page at a time.
        try append(slab, object, slab.grain.extentAtLeast(filled), blocking);
        present = writableSpace(slab, object);
        if (present.len == 0) return error.WrongState;
    }
    return present[0..@min(present.len, left)];
}

/// Commit `count` bytes written to `buffer`, which makes them visible to readers.
pub fn advance(slab: *Slab, object: *Object, count: u64) error{ WrongState, Invalid }!void {
    if (object.state() != .filling) return error.WrongState;
    const present = writableSpace(slab, object);
    if (count > present.len) return error.Invalid;
    if (count == 0) return;
    const written = present[0..@intCast(count)];
    extendChecksums(slab, object, written, written);
    if (object.hasExtents()) slab.arena.residency.markVerified(written);
    object.setFilled(object.filled() + count);
}

/// Append `data` to the body, advancing the slice past what was written. A disk error is reported
/// as error.NoSpace.
pub fn write(slab: *Slab, object: *Object, data: *[]const u8, blocking: Blocking) BufferError!void {
    const residency = &slab.arena.residency;
    while (data.len > 0) {
        const present = try buffer(slab, object, blocking);
        const part = data.*[0..@min(data.len, present.len)];
        const target = present[0..part.len];
        // A write through the mapping could block on a page fault or on dirty page throttling.
        if (!object.hasExtents() or
            (!residency.is_memory_limited and residency.isResident(target)))
        {
            @memcpy(target, part);
            extendChecksums(slab, object, target, part);
            if (object.hasExtents()) residency.markVerified(target);
        } else {
            if (blocking == .none) return error.WouldWait;
            if (!residency.write(target, part)) return error.NoSpace;
            // The write may have been slow, and the file system frozen in the meantime.
            slab.arena.probe.awaitThaw();
            extendChecksums(slab, object, target, part);
            const is_early = object.filled() + part.len <= early_bytes;
            const is_admitted = residency.admitWritten(target, .{
                .ends_slot = part.len == present.len,
                .is_early = is_early,
            });
            if (!is_admitted) {
                return error.NoSpace;
            }
        }
        object.setFilled(object.filled() + part.len);
        data.* = data.*[part.len..];
    }
}

pub const EndError = error{ WrongState, Incomplete };

/// Make a complete fill LIVE and index it. Returns the stored object, with the writer's pin. If
/// `copy` (from `compact`) is given, it is stored instead, and `fill` stays readable for those who
/// have pinned it.
pub fn publish(slab: *Slab, fill: *Object, copy: ?*Object) EndError!*Object {
    _ = try tryPublish(slab, fill, copy, null);
    return copy orelse fill;
}

/// Like `publish`, but returns false and leaves the fill open if it is incomplete or the condition
/// no longer holds.
pub fn publishIf(slab: *Slab, fill: *Object, copy: ?*Object, condition: Precondition) bool {
    return tryPublish(slab, fill, copy, condition) catch false;
}

fn tryPublish(slab: *Slab, fill: *Object, copy: ?*Object, condition: ?Precondition) EndError!bool {
    if (copy) |one| {
        if (one.state() != .filling or one.filled() != fill.filled()) return error.WrongState;
    }
    try finish(slab, fill);
    const stored = copy orelse fill;
    checksum.update(slab, stored);
    slab.lock();
    defer slab.unlock();
    if (condition != null and !condition.?.holds(slab, stored)) {
        // With a valid checksum, the recovery scan would restore the object after
        // `completeUnindexed`.
        checksum.invalidate(stored);
        return false;
    }
    enter(slab, stored);
    if (stored != fill) {
        fill.state_word.store(@backingInt(object_layout.State.live), .release);
        reclaim.retire(slab, fill);
        slab.unpin(fill);
        close(slab);
    }
    _ = reclaim.reclaim(slab, 64);
    return true;
}

/// Mark an object LIVE and index it. Requires the slab lock.
fn enter(slab: *Slab, stored: *Object) void {
    assert(slab.mutex.isHeld());
    stored.state_word.store(@backingInt(object_layout.State.live), .release);
    object_registration.insert(slab, stored);
    close(slab);
    slab.counters.fills.add(1);
}

/// Complete a fill for its current readers without indexing it. The writer keeps its pin.
pub fn completeUnindexed(slab: *Slab, fill: *Object) EndError!void {
    try finish(slab, fill);
    slab.lock();
    defer slab.unlock();
    fill.state_word.store(@backingInt(object_layout.State.live), .release);
    reclaim.retire(slab, fill);
    close(slab);
}

/// Mark a fill DEAD, so that its readers see a failed body, and drop the writer's pin. On a frozen
/// file system, this takes effect after the thaw.
pub fn abort(slab: *Slab, fill: *Object) error{WrongState}!void {
    if (fill.state() != .filling) return error.WrongState;
    end(slab, fill);
    slab.counters.fills_aborted.add(1);
}

fn end(slab: *Slab, fill: *Object) void {
    const is_frozen = slab.arena.probe.check() == .frozen;
    slab.lock();
    defer slab.unlock();
    if (is_frozen and deferred_removals.pushAbort(slab, fill)) return;
    markDead(slab, fill);
    _ = reclaim.reclaim(slab, 64);
}

/// End an aborted fill. Requires the slab lock.
pub fn markDead(slab: *Slab, fill: *Object) void {
    assert(slab.mutex.isHeld());
    fill.state_word.store(@backingInt(object_layout.State.dead), .release);
    reclaim.retire(slab, fill);
    slab.unpin(fill);
    close(slab);
}

/// Count a fill as ended.
pub fn close(slab: *Slab) void {
    slab.counters.objects_filling.sub(1);
    _ = slab.fills_open.fetchSub(1, .acq_rel);
}

/// Check that the body is complete. For an unknown length, `filled` becomes the final length.
fn finish(slab: *Slab, fill: *Object) EndError!void {
    if (fill.state() != .filling) return error.WrongState;
    const length = fill.bodyLength();
    if (length == length_unknown) {
        trim(slab, fill);
    } else if (fill.filled() < length) {
        return error.Incomplete;
    }
}

/// Free the last extent if nothing was written to it. Readers never go past `filled`.
fn trim(slab: *Slab, fill: *Object) void {
    const entries = slab.extents(fill);
    if (entries.len == 0) return;
    const start = if (entries.len == 1) 0 else @as(u64, entries[entries.len - 2].end) * unit_bytes;
    if (fill.filled() > start) return;
    slab.extentHeader(fill).count.store(@intCast(entries.len - 1), .release);
    reclaim.freeExtent(slab, entries[entries.len - 1].location());
}

fn isWorthCompacting(slab: *Slab, fill: *Object) bool {
    const length = fill.filled();
    if (fill.bodyLength() != length_unknown or length > compact_bytes_max) return false;
    if (isInline(slab, fill.headLength(), length)) return true;
    if (length == 0) return false;
    const reserved = length - 1 + slab.extentAt(fill, length - 1).len;
    // Skip the copy if it would not save space, as with the smallest extent.
    return reserved - length > length / 8 and Plan.make(slab, length).bytes() < reserved;
}

/// Copy a finished body of unknown length into better-fitting slots. Returns a second fill, to be
/// passed to `publish` or aborted, or null if copying is not worthwhile or there is no space. On
/// error.Corrupt the body failed its checksum, and the caller must abort `fill`.
pub fn compact(
    slab: *Slab,
    fill: *Object,
    blocking: Blocking,
) error{ WouldWait, WrongState, Corrupt }!?*Object {
    try awaitThaw(slab, blocking);
    const is_worth_it = fill.hasExtents() and isWorthCompacting(slab, fill);
    if (fill.state() != .filling) return error.WrongState;
    if (!is_worth_it) return null;
    const is_written_aside = slab.arena.residency.is_memory_limited and
        !isInline(slab, fill.headLength(), fill.filled());
    if (blocking == .none and (is_written_aside or !body_disk_reads.isInMemory(slab, fill))) {
        return error.WouldWait;
    }
    return beginCopy(slab, fill, blocking) catch |reason| {
        if (reason == error.Corrupt) slab.counters.objects_corrupt.add(1);
        return switch (reason) {
            error.WouldWait, error.Corrupt => |known| known,
            else => null,
        };
    };
}

/// Return a new fill with the head and the verified body of a pinned object.
pub fn beginCopy(slab: *Slab, object: *Object, blocking: Blocking) !*Object {
    const copy = try make(slab, &specOf(object), blocking);
    errdefer end(slab, copy);
    try copyBody(slab, object, copy, blocking);
    return copy;
}

/// Copy and verify the entire body of `fill`, which may also be a stored object. May block on disk.
pub fn copyBody(
    slab: *Slab,
    fill: *Object,
    copy: *Object,
    blocking: Blocking,
) (BufferError || error{Corrupt})!void {
    while (copy.filled() < fill.filled()) {
        const at = copy.filled();
        var chunk = slab.chunkAt(fill, at);
        if (!body_disk_reads.load(slab, fill, at, at + chunk.len)) return error.Corrupt;
        try write(slab, copy, &chunk, blocking);
    }
    if (copy.body_crc32c != fill.body_crc32c) return error.Corrupt;
}

fn specOf(fill: *const Object) Spec {
    return .{
        .key = fill.key(),
        .owner = fill.owner,
        .headers = fill.headers(),
        .headers_304 = fill.headers304(),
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
        .traits = fill.traits,
    };
}
