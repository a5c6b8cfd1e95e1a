//! Verifies objects before they are served, and removes corrupt ones from the index.
//!
//! Nothing is repaired: the next request misses and refetches the object. Up to a limit, the slots
//! of corrupt objects are not reused until the next restart, because faulty memory or disk may fail
//! again.

const std = @import("std");
const assert = std.debug.assert;
const body_disk_reads = @import("../body_disk_reads.zig");
const object_registration = @import("../object_registration.zig");
const object_layout = @import("../../arena/object_layout.zig");
const checksum = @import("../checksum.zig");
const Slab = @import("../slab.zig").Slab;
const Object = object_layout.Object;

/// Bodies up to this size are verified entirely on request. Longer ones are verified granule by
/// granule as they are read from disk, and entirely by the maintenance thread.
const inline_bytes_max = 1 << 20;
/// Bodies up to this size are verified on every hit. The engine copies them, so it reads them
/// anyway.
const always_bytes_max = 16 * 1024;
/// One in this many hits verifies a longer body, so that corruption is not served for long.
const spot_check_interval = 32;
/// Maximum quarantined bytes. Beyond it, the slots of corrupt objects are freed normally.
const withheld_bytes_max = 16 << 20;

/// Whether a body is small enough to be verified by the first request for it. A longer one relies
/// on the checksums of its granules, unless the host has crashed.
pub fn isShort(object: *const Object) bool {
    return object.bodyLength() <= inline_bytes_max;
}

pub const Decision = enum {
    servable,
    /// The body must be read from disk and verified before it is served.
    needs_load,
    /// The body is corrupt, or is unverified and too long to verify here.
    rejected,
};

/// Decide whether a hit may be served. Never waits for a disk read. `hit_count` selects the hits to
/// spot-check. A corrupt object is only marked here, and is removed by `admit`.
pub fn classify(slab: *Slab, object: *Object, hit_count: u64) Decision {
    const length = object.bodyLength();
    const marks = object.marks.load(.monotonic);
    if (marks & object_layout.mark_damaged != 0) return .rejected;
    const is_unverified = marks & object_layout.mark_unverified != 0;
    if (!isShort(object)) {
        return if (is_unverified) .rejected else .servable;
    }
    if (!is_unverified and length > always_bytes_max and hit_count % spot_check_interval != 0) {
        return .servable;
    }
    if (object.hasExtents() and !body_disk_reads.isResident(slab, object)) {
        return if (is_unverified) .needs_load else .servable;
    }
    const is_intact = checksum.isBodyIntact(slab, object, if (is_unverified) .granules else .body);
    if (!is_intact) {
        object.markDamaged();
        return .rejected;
    }
    if (is_unverified) markVerified(slab, object);
    return .servable;
}

/// Whether the engine may serve this hit. If not, fetch/lookup.zig loads or removes the object.
pub fn isServable(slab: *Slab, object: *Object, hit_count: u64) bool {
    return classify(slab, object, hit_count) == .servable;
}

/// Whether a pinned object may be returned from a lookup; removes it if it is corrupt. An object
/// that needs a disk read is admitted, and its reader verifies it first.
pub fn admit(slab: *Slab, object: *Object) bool {
    if (classify(slab, object, slab.counters.lookups.get()) != .rejected) return true;
    if (object.isDamaged()) removeCorruptBody(slab, object);
    return false;
}

/// Verify the entire body of a pinned object. If it is corrupt, remove it and return false.
pub fn verify(slab: *Slab, object: *Object) bool {
    if (!checksum.isBodyIntact(slab, object, .granules)) {
        removeCorruptBody(slab, object);
        return false;
    }
    if (object.isUnverified()) markVerified(slab, object);
    return true;
}

fn markVerified(slab: *Slab, object: *Object) void {
    // While the disk accepts no writes, the body is verified again on every hit.
    if (!slab.arena.probe.isWritable()) return;
    const marks = object.marks.fetchAnd(~object_layout.mark_unverified, .release);
    if (marks & object_layout.mark_unverified != 0) slab.counters.objects_verified.add(1);
}

/// Verify the header and body of a pinned object. Used by the scrubber.
pub fn verifyObject(slab: *Slab, object: *Object) bool {
    const class = slab.pages.classOf(slab.locationOf(object));
    slab.lock();
    const is_intact = checksum.isHeaderIntact(slab, object, class);
    if (!is_intact) removeCorruptHeader(slab, object);
    slab.unlock();
    return is_intact and verify(slab, object);
}

/// Remove an object with a corrupt body. Its header is intact, so it is unlinked normally.
pub fn removeCorruptBody(slab: *Slab, object: *Object) void {
    object.markDamaged();
    slab.lock();
    defer slab.unlock();
    if (!object.isIndexed()) return;
    slab.counters.objects_corrupt.add(1);
    const length = object.bodyLength() + object.headLength();
    if (slab.counters.bytes_withheld.get() + length <= withheld_bytes_max) {
        slab.counters.bytes_withheld.add(length);
        _ = object.marks.fetchOr(object_layout.mark_quarantined, .monotonic);
    }
    object_registration.unlink(slab, object);
}

/// Remove an object with a corrupt header. Its links cannot be trusted, so it is only dropped from
/// the index and pinned until the next restart. Requires the slab lock.
pub fn removeCorruptHeader(slab: *Slab, object: *Object) void {
    assert(slab.mutex.isHeld());
    if (!object.isIndexed()) return;
    slab.counters.objects_corrupt.add(1);
    _ = object.marks.fetchAnd(~object_layout.mark_indexed, .monotonic);
    _ = object.marks.fetchOr(object_layout.mark_quarantined, .monotonic);
    slab.pin(object);
    slab.index.forget(slab.refOf(object));
}
