//! Runs the stage `verifying` of a miss. The request waits while the thread pool reads a cached
//! body from before a restart and checks it for corruption; see storing/verification.zig.

const memory_account = @import("../../memory_account.zig");
const phases = @import("../phases.zig");
const verification = @import("../storing/verification.zig");
const Error = @import("../state/error.zig").Error;
const Job = @import("../../shared/thread_pool.zig").Job;
const Miss = @import("../miss.zig").Miss;
const Object = @import("../../arena/object_layout.zig").Object;
const Slab = @import("../../slab/slab.zig").Slab;
const Stage = @import("../stage.zig").Stage;

/// If a cached body is from before a restart and is not in memory, start reading it and verifying
/// its checksum in the thread pool. Returns true if the miss must now wait. It then looks up the
/// cache again when the verification has ended.
pub fn mustWait(miss: *Miss, object: *Object) Error!bool {
    const slab = miss.loop().slab;
    if (miss.cache.has_verified or !verification.isNeeded(slab, object)) return false;
    const task = try miss.loop().memory.allocator().create(Task);
    task.* = .{ .miss = miss, .slab = slab, .object = object };
    slab.pin(object);
    miss.cache.has_verified = true;
    miss.enter(.{ .verifying = &task.wait });
    miss.loop().submit(&task.job);
    return true;
}

const Task = struct {
    job: Job = .{ .run = run, .done = end },
    wait: Stage.JobWait = .{},
    miss: *Miss,
    slab: *Slab,
    object: *Object,

    fn run(job: *Job) void {
        const self: *Task = @alignCast(@fieldParentPtr("job", job));
        if (self.object.isUnverified()) verification.run(self.slab, self.object);
    }

    fn end(job: *Job) void {
        const self: *Task = @alignCast(@fieldParentPtr("job", job));
        defer memory_account.free(self);
        self.slab.unpin(self.object);
        if (!self.wait.is_active) return;
        self.miss.enter(.looking_up);
        phases.advance(self.miss);
    }
};
