//! C ABI of the slab: nc_slab_*, nc_fill_* and nc_object_* in include/neurocache.h.
//!
//! Handles are resolved inside a guest epoch, so a stale handle is rejected even while its slot is
//! being reused.

const std = @import("std");
const body_disk_reads = @import("body_disk_reads.zig");
const object_registration = @import("object_registration.zig");
const crc32c = @import("../crc32c.zig");
const detach = @import("detach.zig");
const slab_fill = @import("fill.zig");
const object_layout = @import("../arena/object_layout.zig");
const corruption_check = @import("maintenance/corruption_check.zig");
const slab_module = @import("slab.zig");
const reclaim = @import("maintenance/reclaim.zig");
const stats = @import("stats.zig");
const sys = @import("../sys.zig");
const Slab = slab_module.Slab;
const Object = object_layout.Object;

pub const Status = enum(i32) {
    ok = 0,
    not_found = -1,
    no_space = -2,
    too_large = -3,
    invalid = -4,
    busy = -5,
    wrong_state = -6,
    system = -7,
    no_memory = -8,
    incomplete = -9,
    full = -10,
    corrupt = -11,
    would_wait = -12,
};

pub fn statusOf(reason: anyerror) Status {
    return switch (reason) {
        error.NotFound => .not_found,
        error.NoSpace => .no_space,
        error.TooLarge => .too_large,
        error.Busy => .busy,
        error.WrongState => .wrong_state,
        error.System => .system,
        error.NoMemory => .no_memory,
        error.Incomplete => .incomplete,
        error.Corrupt => .corrupt,
        error.WouldWait => .would_wait,
        else => .invalid,
    };
}

pub const SlabOptions = extern struct {
    path: ?[*:0]const u8,
    arena_bytes: u64,
    object_bytes_max: u64,
    hash_key: [2]u64,
    reader_count_max: u32,
    fail_allocation: u32,
    scrub_bytes_per_s: u64,
    memory_bytes: u64,
    skip_residency_audit: u64,
};

pub const RecoveryReport = extern struct {
    objects: u64,
    bytes: u64,
    torn: u64,
    superseded: u64,
    duration_us: u64,
    previous: u16,
    discarded: u16,
    is_scanning: u32,
};

pub const FillSpec = extern struct {
    key: ?[*]const u8,
    headers: ?[*]const u8,
    headers_304: ?[*]const u8,
    meta: ?[*]const u8,
    body_length: u64,
    key_length: u32,
    headers_length: u32,
    headers_304_length: u32,
    meta_length: u32,
    etag_offset: u32,
    etag_length: u32,
    last_modified: u32,
    born: u32,
    expires: u32,
    stale_while_revalidate_s: u32,
    stale_if_error_s: u32,
    flags: u32,
    status: u16,
    kind: u8,
    fetch_time_us: u32,
};

pub const ObjectInfo = extern struct {
    key: [*]const u8,
    headers: [*]const u8,
    headers_304: [*]const u8,
    meta: [*]const u8,
    body_length: u64,
    filled: u64,
    key_length: u32,
    headers_length: u32,
    headers_304_length: u32,
    meta_length: u32,
    etag_offset: u32,
    etag_length: u32,
    last_modified: u32,
    born: u32,
    expires: u32,
    stale_while_revalidate_s: u32,
    stale_if_error_s: u32,
    flags: u32,
    state: u32,
    pins: u32,
    status: u16,
    body_crc32c: u32,
};

comptime {
    // test/abi_check.c asserts the same sizes and offsets.
    std.debug.assert(@sizeOf(SlabOptions) == 72);
    std.debug.assert(@sizeOf(FillSpec) == 96);
    std.debug.assert(@offsetOf(FillSpec, "status") == 88);
    std.debug.assert(@sizeOf(RecoveryReport) == 48);
    std.debug.assert(@sizeOf(ObjectInfo) == 112);
    std.debug.assert(@offsetOf(ObjectInfo, "status") == 104);
    std.debug.assert(@sizeOf(stats.SizeClassStats) == 48);
    std.debug.assert(@sizeOf(stats.SlabStats) == 328 + 48 * 48);
}

pub fn slice(pointer: ?[*]const u8, length: u64) []const u8 {
    return if (length == 0) &.{} else pointer.?[0..length];
}

export fn nc_slab_open(options: *const SlabOptions, out: *?*Slab, out_errno: *i32) Status {
    out.* = null;
    out_errno.* = 0;
    out.* = Slab.open(.{
        .path = options.path,
        .arena_bytes = options.arena_bytes,
        .memory_bytes = options.memory_bytes,
        .object_bytes_max = options.object_bytes_max,
        .hash_key = options.hash_key,
        .reader_count_max = options.reader_count_max,
        .fail_allocation = options.fail_allocation,
        .scrub_bytes_per_s = options.scrub_bytes_per_s,
        .skip_residency_audit = options.skip_residency_audit != 0,
    }, out_errno) catch |reason| return statusOf(reason);
    return .ok;
}

export fn nc_slab_close(slab: *Slab) Status {
    slab.close() catch |reason| return statusOf(reason);
    return .ok;
}

/// An object resolved from a handle, and the guest epoch that protects it.
const Held = struct {
    slab: *Slab,
    ticket: u1,
    object: *Object,

    fn take(slab: *Slab, handle: u64) ?Held {
        const ticket = slab.epochs.enterGuest();
        const object = slab.objectOf(handle) orelse {
            slab.epochs.leaveGuest(ticket);
            return null;
        };
        return .{ .slab = slab, .ticket = ticket, .object = object };
    }

    fn drop(self: Held) void {
        self.slab.epochs.leaveGuest(self.ticket);
    }
};

/// Resolve a handle that the caller has pinned. The epoch is left before returning, because a fill
/// may wait for readers and must not wait for itself.
fn pinned(slab: *Slab, handle: u64) ?*Object {
    const held = Held.take(slab, handle) orelse return null;
    defer held.drop();
    return if (slab.pinsOf(held.object).count() == 0) null else held.object;
}

fn blockingOf(may_wait: i32) reclaim.Blocking {
    return if (may_wait == 0) .none else .waits;
}

export fn nc_fill_begin(slab: *Slab, spec: *const FillSpec, may_wait: i32, out: *u64) Status {
    out.* = 0;
    if (spec.key == null) return .invalid;
    if ((spec.headers == null and spec.headers_length != 0) or
        (spec.meta == null and spec.meta_length != 0) or
        (spec.headers_304 == null and spec.headers_304_length != 0))
    {
        return .invalid;
    }
    const object = slab_fill.begin(slab, &.{
        .key = slice(spec.key, spec.key_length),
        .headers = slice(spec.headers, spec.headers_length),
        .headers_304 = slice(spec.headers_304, spec.headers_304_length),
        .meta = slice(spec.meta, spec.meta_length),
        .owner = 0,
        .body_length = spec.body_length,
        .etag_offset = spec.etag_offset,
        .etag_length = spec.etag_length,
        .last_modified = spec.last_modified,
        .born = spec.born,
        .expires = spec.expires,
        .stale_while_revalidate = spec.stale_while_revalidate_s,
        .stale_if_error = spec.stale_if_error_s,
        .flags = spec.flags,
        .status = spec.status,
        .traits = .of(spec.fetch_time_us, spec.kind),
    }, blockingOf(may_wait)) catch |reason| return statusOf(reason);
    out.* = slab.handleOf(object);
    return .ok;
}

export fn nc_fill_write(
    slab: *Slab,
    fill: u64,
    bytes: ?[*]const u8,
    length: u64,
    may_wait: i32,
    out_count: *u64,
) Status {
    out_count.* = 0;
    const object = pinned(slab, fill) orelse return .not_found;
    var rest = slice(bytes, length);
    defer out_count.* = length - rest.len;
    slab_fill.write(slab, object, &rest, blockingOf(may_wait)) catch |reason| {
        return statusOf(reason);
    };
    return .ok;
}

export fn nc_fill_compact(slab: *Slab, fill: u64, may_wait: i32, out: *u64) Status {
    out.* = 0;
    const object = pinned(slab, fill) orelse return .not_found;
    const copy = slab_fill.compact(slab, object, blockingOf(may_wait)) catch |reason| {
        return statusOf(reason);
    };
    if (copy) |one| out.* = slab.handleOf(one);
    return .ok;
}

export fn nc_fill_publish(slab: *Slab, fill: u64, copy: u64, out: *u64) Status {
    out.* = 0;
    const object = pinned(slab, fill) orelse return .not_found;
    const tight = if (copy == 0) null else pinned(slab, copy) orelse return .not_found;
    const stored = slab_fill.publish(slab, object, tight) catch |reason| return statusOf(reason);
    out.* = slab.handleOf(stored);
    return .ok;
}

export fn nc_fill_complete_unindexed(slab: *Slab, fill: u64) Status {
    const object = pinned(slab, fill) orelse return .not_found;
    slab_fill.completeUnindexed(slab, object) catch |reason| return statusOf(reason);
    return .ok;
}

export fn nc_fill_abort(slab: *Slab, fill: u64) Status {
    const object = pinned(slab, fill) orelse return .not_found;
    slab_fill.abort(slab, object) catch |reason| return statusOf(reason);
    return .ok;
}

export fn nc_object_acquire(
    slab: *Slab,
    key: ?[*]const u8,
    key_length: u64,
    touch: i32,
    out: *u64,
) Status {
    out.* = 0;
    if (key == null or key_length == 0 or key_length > object_layout.key_bytes_max) return .invalid;
    const object = object_registration.acquire(slab, slice(key, key_length), touch != 0) orelse {
        return .not_found;
    };
    out.* = slab.handleOf(object);
    return .ok;
}

export fn nc_object_pin(slab: *Slab, handle: u64) Status {
    const ticket = slab.epochs.enterGuest();
    defer slab.epochs.leaveGuest(ticket);
    return if (slab.pinHandle(handle) == null) .not_found else .ok;
}

export fn nc_object_unpin(slab: *Slab, handle: u64) Status {
    const object = pinned(slab, handle) orelse return .not_found;
    slab.unpin(object);
    return .ok;
}

export fn nc_object_describe(slab: *Slab, handle: u64, out: *ObjectInfo) Status {
    const object = pinned(slab, handle) orelse return .not_found;
    // Load the state first, so that LIVE implies the final length.
    const state = object.state();
    out.* = .{
        .key = object.key().ptr,
        .headers = object.headers().ptr,
        .headers_304 = object.headers304().ptr,
        .meta = object.meta().ptr,
        .body_length = object.bodyLength(),
        .filled = object.filled(),
        .key_length = object.key_length,
        .headers_length = object.headers_length,
        .headers_304_length = object.headers_304_length,
        .meta_length = object.meta_length,
        .etag_offset = object.etag_offset,
        .etag_length = object.etag_length,
        .last_modified = object.lastModified(),
        .born = object.born(),
        .expires = object.expires(),
        .stale_while_revalidate_s = object.staleWhileRevalidate(),
        .stale_if_error_s = object.staleIfError(),
        .flags = object.flags(),
        .state = @backingInt(state),
        .pins = slab.pinsOf(object).count(),
        .status = object.status(),
        .body_crc32c = if (state == .live) object.body_crc32c else 0,
    };
    return .ok;
}

export fn nc_object_chunk(
    slab: *Slab,
    handle: u64,
    offset: u64,
    out: *?[*]const u8,
    out_length: *u64,
) Status {
    out.* = null;
    out_length.* = 0;
    const object = pinned(slab, handle) orelse return .not_found;
    if (object.isUnverified() and !corruption_check.verify(slab, object)) return .corrupt;
    const chunk = slab.chunkAt(object, offset);
    out.* = chunk.ptr;
    out_length.* = chunk.len;
    return .ok;
}

export fn nc_object_load(slab: *Slab, handle: u64, offset: u64, length: u64, may_wait: i32) Status {
    const object = pinned(slab, handle) orelse return .not_found;
    const end = offset +| length;
    if (object.isDamaged()) return .corrupt;
    if (!object.isUnverified() and body_disk_reads.findAbsent(slab, object, offset, end) == null) {
        body_disk_reads.recordAccess(slab, object, offset, end, true);
        return .ok;
    }
    if (may_wait == 0) return .would_wait;
    // Load all of a short unverified body, since verification is about to read it.
    const needs_full_load = object.isUnverified() and corruption_check.isShort(object);
    const load_start = if (needs_full_load) 0 else offset;
    const load_end = if (needs_full_load) object.filled() else end;
    if (!body_disk_reads.load(slab, object, load_start, load_end)) {
        corruption_check.removeCorruptBody(slab, object);
        return .corrupt;
    }
    return if (!object.isUnverified() or corruption_check.verify(slab, object)) .ok else .corrupt;
}

export fn nc_object_refresh(
    slab: *Slab,
    handle: u64,
    born: u32,
    expires: u32,
    swr_s: u32,
    sie_s: u32,
) Status {
    const object = pinned(slab, handle) orelse return .not_found;
    if (object.state() != .live) return .wrong_state;
    object_registration.refresh(slab, object, born, expires, swr_s, sie_s);
    return .ok;
}

export fn nc_object_needs_revalidation(slab: *Slab, handle: u64) u32 {
    if (!slab.revalidation.isActive()) return 0;
    return @intFromBool(slab.needsRevalidation(pinned(slab, handle) orelse return 0));
}

export fn nc_object_set_retained(slab: *Slab, handle: u64, is_retained: u32) Status {
    const object = pinned(slab, handle) orelse return .not_found;
    if (object.state() != .live) return .wrong_state;
    if (slab.arena.probe.isWritable()) object.setRetained(is_retained != 0);
    return .ok;
}

export fn nc_object_delete(slab: *Slab, key: ?[*]const u8, key_length: u64) Status {
    if (key == null or key_length == 0 or key_length > object_layout.key_bytes_max) return .invalid;
    object_registration.delete(slab, slice(key, key_length)) catch |reason| return statusOf(reason);
    return .ok;
}

export fn nc_object_confirm(slab: *Slab, handle: u64) Status {
    const object = pinned(slab, handle) orelse return .not_found;
    object_registration.confirm(slab, object);
    return .ok;
}

export fn nc_slab_flush(slab: *Slab) Status {
    slab.flush() catch return .system;
    return .ok;
}

export fn nc_slab_read_recovery(slab: *Slab, out: *RecoveryReport) void {
    const self = &slab.recovery;
    const is_done = self.is_done.load(.acquire);
    out.* = .{
        .objects = self.restored.load(.monotonic),
        .bytes = self.restored_bytes.load(.monotonic),
        .torn = self.torn.load(.monotonic),
        .superseded = self.superseded.load(.monotonic),
        .duration_us = if (is_done)
            self.duration_us.load(.acquire)
        else
            sys.monotonicMicroseconds() - self.started_us,
        .previous = @backingInt(slab.arena.previous),
        .discarded = @backingInt(slab.arena.discard_reason),
        .is_scanning = @intFromBool(!is_done),
    };
}

export fn nc_slab_scan(slab: *Slab, cursor: *u64, out: *u64) Status {
    out.* = 0;
    const object = object_registration.scan(slab, cursor) orelse return .not_found;
    out.* = slab.handleOf(object);
    return .ok;
}

export fn nc_slab_sync(slab: *Slab) Status {
    if (slab.arena.isFile()) slab.arena.sync() catch return .system;
    return .ok;
}

export fn nc_slab_detach(slab: *Slab, bytes_max: u64, out: *detach.Report) Status {
    out.* = detach.detach(slab, bytes_max) catch |reason| return statusOf(reason);
    return .ok;
}

export fn nc_crc32c(value: u32, bytes: ?[*]const u8, length: u64) u32 {
    return crc32c.extend(value, slice(bytes, length));
}

export fn nc_slab_hash(slab: *Slab, key: ?[*]const u8, key_length: u64, out: *[2]u64) Status {
    if (key == null and key_length != 0) return .invalid;
    const hash = slab.hashKey(slice(key, key_length));
    out.* = .{ hash.lo, hash.hi };
    return .ok;
}

export fn nc_slab_reclaim(slab: *Slab) u64 {
    if (!slab.arena.probe.isWritable()) return 0;
    slab.lock();
    defer slab.unlock();
    return reclaim.reclaim(slab, slab.retired.pinned.count);
}

export fn nc_slab_read_stats(slab: *Slab, out: *stats.SlabStats) void {
    stats.read(slab, out);
}

export fn nc_slab_read_pages(slab: *Slab, first: u32, count: u32, out: [*]stats.PageInfo) u32 {
    return stats.readPages(slab, first, out[0..count]);
}
