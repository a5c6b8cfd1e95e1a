//! Recovery scan: rebuilds the index from an existing cache file while the slab is already serving.
//!
//! A few threads scan the head pages and validate every header before using it. Until it is
//! scanned, a head page has no class and is not in the pool, so no allocation, eviction or handle
//! can reach it. Its objects then enter the index together, under the slab lock. A key requested
//! earlier misses and is refetched, and the older object is discarded when the scan reaches it.
//!
//! Extent pages have their class from the start, but no free slots. Slots that no object claims are
//! freed after the last head page is scanned.

const std = @import("std");
const assert = std.debug.assert;
const Atomic = std.atomic.Value;
const anonymous_mappings = @import("../../anonymous_mappings.zig");
const size_class = @import("../../size_class.zig");
const object_layout = @import("../../arena/object_layout.zig");
const slot_allocator = @import("../../arena/slot_allocator.zig");
const corruption_check = @import("corruption_check.zig");
const object_registration = @import("../object_registration.zig");
const page_recovery = @import("../../arena/page_recovery.zig");
const checksum = @import("../checksum.zig");
const deferred_removals = @import("../deferred_removals.zig");
const reclaim = @import("reclaim.zig");
const slice_layout = @import("../slice_layout.zig");
const sys = @import("../../sys.zig");
const threads = @import("../../threads.zig");
const Slab = @import("../slab.zig").Slab;
const Object = object_layout.Object;
const Location = object_layout.Location;

const helpers_max = 3;
const slots_max = size_class.page_bytes / 256;
const Bits = [slots_max / 64]u64;
/// Prefetch distance in slots, and cache lines per slot (header, key and most response headers).
const heads_ahead = 3;
const lines_ahead = 8;
/// Prefetch distance for index buckets, in slots.
const entries_ahead = 8;
/// Extent pages whose unclaimed slots are freed per acquisition of the lock.
const pages_per_lock = 4096;

/// A surplus page does not fit in memory, and only its uploads are recovered.
const HeadPage = struct { index: u32, is_surplus: bool };

pub const Mode = enum {
    serving,
    /// For resize.zig. A read error ends the scan, and an interruption is not a failed attempt.
    offline,
    /// Like `offline`, but indexes only the uploads, and leaves the responses in the file.
    survey,
};

pub const RecoveryScan = struct {
    mode: Mode = .serving,
    /// Per extent page, the bitmap of slots claimed by recovered objects (at most 64 per page).
    claimed: anonymous_mappings.Table(u64) = .{},
    /// The class of every page at open, so that pages assigned by new fills are not scanned.
    classes: anonymous_mappings.Table(u8) = .{},
    /// The head pages that are to be scanned.
    heads: anonymous_mappings.Table(HeadPage) = .{},
    next_head: Atomic(u32) = .init(0),
    /// Number of threads still scanning.
    readers: Atomic(u32) = .init(0),
    stop: Atomic(bool) = .init(false),
    /// Protected by the slab lock.
    is_scanning: bool = false,
    is_done: Atomic(bool) = .init(true),
    /// Whether the host crashed, so that all bodies must be verified before they are served.
    is_suspect: bool = false,
    /// Whether all cached responses in the file are unusable; see arena/superblock.zig.
    restores_only_uploads: bool = false,
    /// Number of objects recovered.
    restored: Atomic(u64) = .init(0),
    restored_bytes: Atomic(u64) = .init(0),
    /// Counts of corrupt LIVE headers, and of intact ones that had been removed or replaced.
    torn: Atomic(u64) = .init(0),
    superseded: Atomic(u64) = .init(0),
    started_us: u64 = 0,
    duration_us: Atomic(u64) = .init(0),

    pub fn deinit(self: *RecoveryScan) void {
        self.claimed.deinit();
        self.classes.deinit();
        self.heads.deinit();
    }
};

/// Set up the scan. Call before any other use of the slab.
pub fn prepare(
    slab: *Slab,
    failpoint: *anonymous_mappings.Failpoint,
) anonymous_mappings.Error!void {
    const self = &slab.recovery;
    self.claimed = try .initSparse(failpoint, slab.arena.usedEnd());
    self.classes = try .init(failpoint, slab.arena.usedEnd());
    page_recovery.prepare(&slab.pages);
    self.heads = try .init(failpoint, slab.pages.heads.end() - 1);
    for (self.classes.items, 0..) |*class, index| {
        class.* = slab.arena.recordedClass(@intCast(index));
    }
    self.is_suspect = slab.arena.previous == .crashed;
    self.restores_only_uploads = slab.arena.block.hasUnusableResponses();
    self.is_scanning = true;
    self.is_done.store(false, .release);
    self.started_us = sys.monotonicMicroseconds();
    if (self.heads.items.len > slab.arena.headPagesCeiling()) slab.pages.head_budget = .lifted;
    // The objects that are dropped from surplus pages stay valid on disk for a while.
    if (self.heads.items.len > slab.memory_pages) slab.journal.removed.recordAll();
    try slab.index.reserve(failpoint, listHeads(slab));
}

/// List the head pages, and return the slots of those that fit in memory, which may have shrunk
/// since the last run. Classes with small slots come first, because they hold the most objects.
fn listHeads(slab: *Slab) u64 {
    const self = &slab.recovery;
    var count: u32 = 0;
    var slots: u64 = 0;
    for (0..size_class.head_count) |class| {
        for (1..slab.pages.heads.end()) |number| {
            const index = slab.pages.heads.pageAt(number);
            if (self.classes.items[index] != class) continue;
            const is_surplus =
                slab.arena.residency.is_memory_limited and count >= slab.memory_pages;
            self.heads.items[number - 1] = .{ .index = index, .is_surplus = is_surplus };
            count += 1;
            if (!is_surplus) slots += size_class.slotCount(@intCast(class));
        }
    }
    return slots;
}

/// Scan all pages of a slab that is not serving. Fails if a page is unreadable.
pub fn runOffline(slab: *Slab, mode: Mode) error{System}!void {
    // The scan drops one of two copies, so the other must be durable.
    slab.arena.sync() catch {
        slab.journal.has_failed.store(true, .release);
        return error.System;
    };
    slab.recovery.mode = mode;
    run(slab);
    if (slab.recovery.stop.load(.acquire)) return error.System;
}

/// Scan all pages, with helper threads if CPUs are available. Returns early if the slab is closed.
pub fn run(slab: *Slab) void {
    const self = &slab.recovery;
    if (self.mode == .serving) slab.arena.block.attempts +|= 1;
    slab.arena.heartbeat(slab.generation.load(.monotonic));
    var helpers: [helpers_max]?std.Thread = @splat(null);
    const cpu_count = std.Thread.getCpuCount() catch 1;
    const pages = self.classes.items.len;
    const wanted = @min(helpers_max, @min(cpu_count -| 1, self.heads.items.len / 32));
    for (helpers[0..wanted]) |*helper| {
        helper.* = threads.spawn(readPages, .{slab}) catch null;
    }
    readPages(slab);
    for (helpers) |helper| {
        if (helper) |thread| thread.join();
    }
    if (self.mode == .survey) return;
    // This takes a system call per page, so the objects do not wait for it.
    for (self.classes.items, 0..) |class, page| {
        if (self.stop.load(.acquire)) return;
        if (class != size_class.none) slab.arena.residency.adopt(@intCast(page));
    }
    slab.lock();
    for (1..pages) |index| {
        if (index % pages_per_lock == 0) {
            slab.unlock();
            slab.arena.probe.awaitThaw();
            slab.lock();
        }
        page_recovery.offerUnclaimed(
            &slab.pages,
            @intCast(index),
            self.classes.items[index],
            self.claimed.items[index],
        );
    }
    self.is_scanning = false;
    // Return unclaimed pages to the pool: one pass retires them, the next ends their grace period.
    for (0..2) |_| _ = reclaim.reclaim(slab, 0);
    slab.unlock();
    self.duration_us.store(sys.monotonicMicroseconds() - self.started_us, .release);
    self.is_done.store(true, .release);
}

fn readPages(slab: *Slab) void {
    const self = &slab.recovery;
    while (!self.stop.load(.acquire)) {
        const at = self.next_head.fetchAdd(1, .monotonic);
        if (at >= self.heads.items.len) return;
        const page = self.heads.items[at];
        slab.arena.residency.adopt(page.index);
        // An unreadable page gets no class and stays out of the pool.
        if (slab.arena.residency.hold(slab.arena.pageBytes(page.index))) {
            const is_surplus = page.is_surplus and self.mode != .survey;
            readPage(slab, page.index, self.classes.items[page.index], is_surplus);
            if (page.is_surplus and self.mode != .serving) {
                slab.arena.residency.releaseHold(slab.arena.pageBytes(page.index));
            }
        } else if (self.mode != .serving) {
            self.stop.store(true, .release);
        }
    }
}

fn readPage(slab: *Slab, index: u32, class: u8, is_surplus: bool) void {
    var intact: Bits = @splat(0);
    const slots = size_class.slotCount(class);
    var count: u32 = 0;
    for (0..slots) |slot| {
        if (slot + heads_ahead < slots) {
            prefetchHead(slab, slot_allocator.locate(index, class, @intCast(slot + heads_ahead)));
        }
        const object = slab.pages.objectAt(slot_allocator.locate(index, class, @intCast(slot)));
        if (object.state_word.load(.monotonic) == @backingInt(object_layout.State.live) and
            object.isIndexed())
        {
            if (!checksum.isHeaderIntact(slab, object, class)) {
                _ = slab.recovery.torn.fetchAdd(1, .monotonic);
            } else if (object.isUpload() or (!is_surplus and isUsableResponse(slab, object))) {
                intact[slot / 64] |= @as(u64, 1) << @intCast(slot % 64);
                count += 1;
                continue;
            }
        }
        if (!object.isClosed()) object.close();
    }
    slab.arena.probe.awaitThaw();
    deferred_removals.apply(slab);
    slab.lock();
    defer slab.unlock();
    if (count == 0) return page_recovery.adoptEmpty(&slab.pages, index);
    for (0..slots) |slot| {
        const location = slot_allocator.locate(index, class, @intCast(slot));
        slab.pinsOf(slab.pages.objectAt(location)).reset(false);
    }
    page_recovery.adopt(&slab.pages, index, class, &intact);
    for (0..slots) |slot| {
        if (slot + entries_ahead < slots) {
            const later = slab.pages.objectAt(
                slot_allocator.locate(index, class, @intCast(slot + entries_ahead)),
            );
            slab.index.prefetch(later.hash);
        }
        if (intact[slot / 64] >> @intCast(slot % 64) & 1 == 0) continue;
        const location = slot_allocator.locate(index, class, @intCast(slot));
        const object = slab.pages.objectAt(location);
        if (slab.recovery.mode == .survey and !object.isUpload()) continue;
        if (restore(slab, object)) continue;
        object.close();
        slab.pages.freeSlot(location);
    }
    // This also unmaps an old index table, which lets the index grow again.
    _ = reclaim.reclaim(slab, 0);
}

/// Whether a cached response has this version's format. Hits do not check that.
fn isUsableResponse(slab: *const Slab, object: *const Object) bool {
    return !slab.recovery.restores_only_uploads and !slice_layout.isOfOtherVersion(object.meta());
}

/// Prefetch a head while earlier ones are being checked.
fn prefetchHead(slab: *Slab, location: Location) void {
    const bytes: [*]const u8 = @ptrCast(slab.pages.objectAt(location));
    for (0..lines_ahead) |line| @prefetch(bytes + line * object_layout.unit_bytes, .{});
}

/// Index a recovered object. Returns false if it was removed or replaced, or if another object owns
/// its extents. Requires the slab lock.
fn restore(slab: *Slab, object: *Object) bool {
    assert(slab.mutex.isHeld());
    const self = &slab.recovery;
    const generation = object.generation.load(.monotonic);
    var is_stale = false;
    switch (slab.journal.find(object.hash)) {
        .nothing => {},
        .remove => return supersede(self),
        .keep => |kept| {
            if (kept.tag != slab.locationOf(object).tag() or kept.generation != generation) {
                return supersede(self);
            }
            is_stale = kept.is_stale;
        },
    }
    // Journal records were lost, so this object may have been removed. Fail closed.
    if (slab.journal.hasLostSince(self.is_suspect)) return supersede(self);
    if (slab.findMatch(.{ .lo = object.hash, .hi = 0 }, object.key())) |found| {
        const other = slab.pages.object(found.ref).generation.load(.monotonic);
        if (@as(i32, @bitCast(generation -% other)) <= 0) return supersede(self);
    }
    if (!claimAll(slab, object)) return supersede(self);
    slab.pinsOf(object).reset(true);
    slab.usageOf(object).setRecent(slab.eviction.policy.clock.stamp(object.saved_hits));
    const lasting = object_layout.mark_extents | object_layout.mark_unverified |
        object_layout.mark_any_cookie | object_layout.mark_retained;
    object.marks.store(object.marks.load(.monotonic) & lasting, .monotonic);
    if (self.is_suspect or corruption_check.isShort(object)) {
        _ = object.marks.fetchOr(object_layout.mark_unverified, .monotonic);
    }
    if (is_stale and object.expires() > object.born()) {
        object.setExpires(object.born());
        checksum.update(slab, object);
    }
    _ = object_registration.put(slab, object);
    _ = self.restored.fetchAdd(1, .monotonic);
    _ = self.restored_bytes.fetchAdd(object.bodyLength(), .monotonic);
    return true;
}

fn supersede(self: *RecoveryScan) bool {
    _ = self.superseded.fetchAdd(1, .monotonic);
    return false;
}

/// Claim all of an object's extents and tables, or none. After a host crash, the header of a
/// long-evicted object may refer to slots with a new owner. Requires the slab lock.
fn claimAll(slab: *Slab, object: *Object) bool {
    assert(slab.mutex.isHeld());
    if (!object.hasExtents()) return true;
    const owner = slab.refOf(object);
    const extents = slab.extents(object);
    for (extents, 0..) |extent, taken| {
        if (claim(slab, extent.location(), owner)) continue;
        for (extents[0..taken]) |other| unclaim(slab, other.location());
        return false;
    }
    const first = slab.extentHeader(object).table.load(.monotonic);
    var table = first;
    while (table != 0) : (table = slab.tableAt(table).previous) {
        if (claim(slab, .ofGranule(table), owner)) continue;
        var other = first;
        while (other != table) : (other = slab.tableAt(other).previous) {
            unclaim(slab, .ofGranule(other));
        }
        for (extents) |extent| unclaim(slab, extent.location());
        return false;
    }
    table = first;
    while (table != 0) : (table = slab.tableAt(table).previous) {
        slab.arena.residency.markHeld(reclaim.bytesOf(slab, .ofGranule(table)));
    }
    return true;
}

const Place = struct { word: *u64, mask: u64 };

fn placeOf(slab: *Slab, location: Location) Place {
    const slot = slot_allocator.slotOf(location, slab.pages.classOf(location)).?;
    const word = &slab.recovery.claimed.items[location.page];
    return .{ .word = word, .mask = @as(u64, 1) << @intCast(slot) };
}

fn claim(slab: *Slab, location: Location, owner: u32) bool {
    // The page may have been free at the start, and belong to a new fill.
    const classes = slab.recovery.classes.items;
    if (location.page >= classes.len or classes[location.page] != slab.pages.classOf(location)) {
        return false;
    }
    const place = placeOf(slab, location);
    if (place.word.* & place.mask != 0) return false;
    place.word.* |= place.mask;
    reclaim.ownerOf(slab, location).store(owner, .release);
    return true;
}

fn unclaim(slab: *Slab, location: Location) void {
    const place = placeOf(slab, location);
    place.word.* &= ~place.mask;
    reclaim.ownerOf(slab, location).store(0, .release);
}

comptime {
    assert(size_class.granules_per_page <= 64);
}
