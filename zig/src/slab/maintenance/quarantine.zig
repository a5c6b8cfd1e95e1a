//! Quarantine: what becomes of an object whose bytes are not those that were written.
//!
//! Owns: the check before a first serve and the way out of the index for a damaged object. Never: repairs;
//! the next request misses and fetches it again. Slots of damaged objects are not used again before the
//! next start, up to a bound: memory or a disk that has lost a bit may lose the next one too.

const std = @import("std");
const bodies = @import("../body_io.zig");
const catalog = @import("../catalog.zig");
const object_module = @import("../../arena/object.zig");
const seal = @import("../checksum.zig");
const Slab = @import("../slab.zig").Slab;
const Object = object_module.Object;

/// Bodies up to this length are checked by whoever asks for them; longer ones by the keeper's thread alone.
const inline_bytes_max = 1 << 20;
/// Bodies up to this length are compared with their checksum at each serve. The engine copies these, so their
/// bytes are read anyway.
const always_bytes_max = 16 * 1024;
/// Of the hits of longer bodies one in so many compares, so that damage is not served for long.
const turn_count = 32;
/// Slots kept out of use; beyond, damaged objects leave like others.
const withheld_bytes_max = 16 << 20;

/// Whether the first to ask for a body can check it. A long one that nothing speaks against is served meanwhile.
pub fn isShort(object: *const Object) bool {
    return object.bodyLength() <= inline_bytes_max;
}

pub const Verdict = enum {
    servable,
    /// It is to be checked before it is served, and has to come from the disk for that.
    in_doubt,
    /// Damaged, or too long to be checked here for the first time.
    refused,
};

/// For each hit; lock-free, and it waits for no disk. `turn` counts hits. Whoever acquires a damaged object expels it.
pub fn judge(slab: *Slab, object: *Object, turn: u64) Verdict {
    const length = object.bodyLength();
    const marks = object.marks.load(.monotonic);
    if (marks & object_module.mark_damaged != 0) return .refused;
    const is_unverified = marks & object_module.mark_unverified != 0;
    if (!isShort(object)) return if (is_unverified) .refused else .servable;
    if (!is_unverified and length > always_bytes_max and turn % turn_count != 0) return .servable;
    if (object.hasExtents() and !bodies.isInMemory(slab, object)) return if (is_unverified) .in_doubt else .servable;
    if (!seal.isBodyWhole(slab, object)) {
        object.markDamaged();
        return .refused;
    }
    if (is_unverified) clearDoubt(slab, object);
    return .servable;
}

/// False: Python is to ask.
pub fn isServable(slab: *Slab, object: *Object, turn: u64) bool {
    return judge(slab, object, turn) == .servable;
}

/// The caller has it pinned. One that is in doubt is admitted: whoever reads it checks it first.
pub fn admit(slab: *Slab, object: *Object) bool {
    if (judge(slab, object, slab.counters.lookups.get()) != .refused) return true;
    if (object.isDamaged()) expelBody(slab, object);
    return false;
}

/// The caller has it pinned. Reads the whole body; a damaged object leaves the index.
pub fn verify(slab: *Slab, object: *Object) bool {
    if (!seal.isBodyWhole(slab, object)) {
        expelBody(slab, object);
        return false;
    }
    if (object.isUnverified()) clearDoubt(slab, object);
    return true;
}

fn clearDoubt(slab: *Slab, object: *Object) void {
    const marks = object.marks.fetchAnd(~object_module.mark_unverified, .release);
    if (marks & object_module.mark_unverified != 0) slab.counters.objects_verified.add(1);
}

/// Header and body; the caller has it pinned. For the scrubber, which also looks at what nobody asks for.
pub fn verifyWhole(slab: *Slab, object: *Object) bool {
    const class = slab.pages.classOf(slab.refOf(object));
    slab.lock();
    const is_whole = seal.isHeaderWhole(slab, object, class);
    if (!is_whole) expelHeader(slab, object);
    slab.unlock();
    return is_whole and verify(slab, object);
}

/// The header is whole, so the object can leave in the usual way.
pub fn expelBody(slab: *Slab, object: *Object) void {
    object.markDamaged();
    slab.lock();
    defer slab.unlock();
    if (!object.isIndexed()) return;
    slab.counters.objects_corrupt.add(1);
    const length = object.bodyLength() + object.headLength();
    if (slab.counters.bytes_withheld.get() + length <= withheld_bytes_max) {
        slab.counters.bytes_withheld.add(length);
        _ = object.marks.fetchOr(object_module.mark_quarantined, .monotonic);
    }
    catalog.unlink(slab, object);
}

/// Locked. Nothing in the header can be trusted, its links least of all that matter: the object is made
/// unfindable and pinned for good, which keeps every hand off it until the next start.
pub fn expelHeader(slab: *Slab, object: *Object) void {
    if (!object.isIndexed()) return;
    slab.counters.objects_corrupt.add(1);
    _ = object.marks.fetchAnd(~object_module.mark_indexed, .monotonic);
    _ = object.marks.fetchOr(object_module.mark_quarantined, .monotonic);
    slab.pin(object);
    slab.index.forget(slab.refOf(object));
}
