//! Reads and verifies a body that was restored after a restart, before its response starts. A
//! corrupt body then causes a miss instead of an aborted response.

const body_disk_reads = @import("../../slab/body_disk_reads.zig");
const corruption_check = @import("../../slab/maintenance/corruption_check.zig");
const phases = @import("../phases.zig");
const memory_account = @import("../../memory_account.zig");
const Job = @import("../../shared/thread_pool.zig").Job;
const Miss = @import("../miss.zig").Miss;
const Object = @import("../../arena/object_layout.zig").Object;
const Slab = @import("../../slab/slab.zig").Slab;

/// Start verifying the object if it needs that. Returns whether the miss must wait to be advanced
/// again.
pub fn mustWait(miss: *Miss, object: *Object) error{OutOfMemory}!bool {
    const slab = miss.loop().slab;
    if (miss.cache.has_verified) return false;
    if (!object.isUnverified() or body_disk_reads.isResident(slab, object)) return false;
    const task = try miss.loop().memory.allocator().create(Task);
    task.* = .{ .slab = slab, .object = object, .miss = miss };
    slab.pin(object);
    miss.cache.has_verified = true;
    miss.enter(.{ .verifying = task });
    miss.loop().submit(&task.job);
    return true;
}

/// Runs to its end even if the miss finishes.
pub const Task = struct {
    job: Job = .{ .run = run, .done = end },
    slab: *Slab,
    object: *Object,
    miss: ?*Miss,

    fn run(job: *Job) void {
        const self: *Task = @alignCast(@fieldParentPtr("job", job));
        if (!self.object.isUnverified()) return;
        if (!body_disk_reads.load(self.slab, self.object, 0, self.object.filled())) {
            return corruption_check.removeCorruptBody(self.slab, self.object);
        }
        _ = corruption_check.verify(self.slab, self.object);
    }

    fn end(job: *Job) void {
        const self: *Task = @alignCast(@fieldParentPtr("job", job));
        defer memory_account.free(self);
        self.slab.unpin(self.object);
        const miss = self.miss orelse return;
        miss.enter(.looking_up);
        phases.advance(miss);
    }
};
