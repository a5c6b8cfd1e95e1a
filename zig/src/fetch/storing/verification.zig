//! Reads and verifies a body that was restored after a restart, before its response starts. A
//! corrupt body then causes a miss instead of an aborted response.

const body_disk_reads = @import("../../slab/body_disk_reads.zig");
const corruption_check = @import("../../slab/maintenance/corruption_check.zig");
const Object = @import("../../arena/object_layout.zig").Object;
const Slab = @import("../../slab/slab.zig").Slab;

/// Whether a cached body must be read from the disk and checked for corruption before its response
/// starts. That is so if it has not been verified since a restart, and is not in memory.
pub fn isNeeded(slab: *Slab, object: *Object) bool {
    return object.isUnverified() and !body_disk_reads.isResident(slab, object);
}

/// Read a cached object's body from the disk and compare it with its checksum. A corrupt or
/// unreadable object is removed from the cache. The caller must have pinned the object. This
/// blocks, so it must run in the thread pool.
pub fn run(slab: *Slab, object: *Object) void {
    if (body_disk_reads.load(slab, object, 0, object.filled())) {
        _ = corruption_check.verify(slab, object);
    } else {
        corruption_check.removeCorruptBody(slab, object);
    }
}
