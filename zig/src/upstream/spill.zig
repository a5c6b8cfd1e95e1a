//! A first-in, first-out byte queue in an unlinked temporary file, like nginx's `proxy_temp_path`.
//!
//! It holds the part of a response that a slow client cannot accept yet, or a buffered request
//! body. A byte's offset in the file is its position in the queue:
//!
//!     0 ... freed ... taken ........... tail_start .......... end
//!      hole            | only in the file |  in memory (`tail`) |
//!
//! Bytes leave memory only after they have been written. If the disk is full, frozen or read-only,
//! or a quota is used up, the tail fills and the fetch pauses, but no byte is lost or delayed.
//! All file operations run on thread pools, at most one read and one change at a time.

const std = @import("std");
const c = @import("c");
const abi_types = @import("../shared/abi_types.zig");
const spill_space = @import("../shared/limits/spill_space.zig");
const ClientKeys = @import("../shared/limits/in_flight_request_limit.zig").ClientKeys;
const Job = @import("../shared/thread_pool.zig").Job;
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;

const block_bytes = spill_space.block_bytes;

/// The size of a read, and the size at which the tail is full and is written.
const piece_bytes = 64 << 10;

const Change = union(enum) {
    create,
    write: struct { offset: u64, bytes: []u8 },
    /// Free the disk space of all blocks before this one.
    punch: u64,
    close,
};

pub const Spill = struct {
    loop: *LoopContext,
    client: ClientKeys,
    /// Passed to `notify` after each file operation. Null once the owner has called `close`.
    owner: ?*anyopaque,
    notify: *const fn (owner: *anyopaque) void,
    fd: c_int = -1,

    taken: u64 = 0,
    tail_start: u64 = 0,
    tail: std.ArrayList(u8) = .empty,
    /// The blocks that count toward the quota.
    first_block: u64 = 0,
    block_count: u64 = 0,
    /// False after a failed write, until this file has freed some space.
    may_write: bool = true,
    may_punch: bool = true,

    change_job: Job = .{ .run = runChange, .done = finishChange },
    change: ?Change = null,
    is_change_ok: bool = false,

    read_job: Job = .{ .run = runRead, .done = finishRead },
    read_state: enum { idle, running, finished } = .idle,
    read_buffer: []u8 = &.{},
    is_read_ok: bool = false,

    /// Start to create a file. Returns null if the client may not have another.
    pub fn create(
        loop: *LoopContext,
        account: *MemoryAccount,
        client: ClientKeys,
        owner: *anyopaque,
        notify: *const fn (*anyopaque) void,
    ) ?*Spill {
        const space = &loop.shared.spill_space;
        if (!space.reserve(.file, client)) return null;
        const self = account.allocator().create(Spill) catch {
            space.release(.file, client);
            return null;
        };
        self.* = .{ .loop = loop, .client = client, .owner = owner, .notify = notify };
        self.startChange(.create);
        return self;
    }

    /// Discard the queue. It frees itself when its file operations have finished.
    pub fn close(self: *Spill) void {
        self.owner = null;
        const account = &self.loop.memory;
        account.adopt(self);
        if (self.read_buffer.len > 0) account.adopt(self.read_buffer.ptr);
        if (self.change) |change| {
            if (change == .write) account.adopt(change.write.bytes.ptr);
        }
        self.tail.clearAndFree(self.allocator());
        self.proceed();
    }

    pub fn isEmpty(self: *const Spill) bool {
        return self.taken == self.tail_start and self.tail.items.len == 0;
    }

    pub fn hasSpace(self: *const Spill) bool {
        return self.tail.items.len < piece_bytes;
    }

    pub fn isAtSizeLimit(self: *const Spill) bool {
        return self.block_count >= self.loop.shared.options.spill_body_bytes_max / block_bytes;
    }

    /// Whether a file operation is in progress. If not, only `take` can make room.
    pub fn isChanging(self: *const Spill) bool {
        return self.change != null;
    }

    fn allocator(self: *const Spill) std.mem.Allocator {
        return MemoryAccount.of(self).allocator();
    }

    pub fn append(self: *Spill, bytes: []const u8) error{OutOfMemory}!void {
        try self.tail.ensureTotalCapacityPrecise(self.allocator(), self.tail.items.len + bytes.len);
        self.tail.appendSliceAssumeCapacity(bytes);
        self.proceed();
    }

    /// Move the next bytes of a queue that is not empty to `out`. Returns false if they have to be
    /// read first, in which case `notify` follows.
    pub fn take(self: *Spill, out: *std.ArrayList(u8)) error{ OutOfMemory, ReadFailed }!bool {
        if (self.taken == self.tail_start) {
            const count: usize = @min(self.tail.items.len, piece_bytes);
            try out.appendSlice(self.allocator(), self.tail.items[0..count]);
            self.taken += count;
            self.dropTailBefore(self.taken);
        } else {
            switch (self.read_state) {
                .idle => {
                    self.read_buffer = try self.allocator().alloc(
                        u8,
                        @min(self.tail_start - self.taken, piece_bytes),
                    );
                    self.read_state = .running;
                    self.loop.shared.spill_space.readers.submit(
                        &self.read_job,
                        &self.loop.completions,
                    );
                    return false;
                },
                .running => return false,
                .finished => {
                    if (!self.is_read_ok) return error.ReadFailed;
                    try out.appendSlice(self.allocator(), self.read_buffer);
                    self.taken += self.read_buffer.len;
                    self.allocator().free(self.read_buffer);
                    self.read_buffer = &.{};
                    self.read_state = .idle;
                },
            }
        }
        self.proceed();
        return true;
    }

    fn dropTailBefore(self: *Spill, offset: u64) void {
        const count: usize = @intCast(offset -| self.tail_start);
        self.tail_start += count;
        if (count == self.tail.items.len) return self.tail.clearAndFree(self.allocator());
        self.tail.replaceRangeAssumeCapacity(0, count, &.{});
    }

    /// Start the next change to the file, if one is due.
    fn proceed(self: *Spill) void {
        if (self.change != null) return;
        if (self.owner == null) {
            return if (self.read_state != .running) self.startChange(.close);
        }
        if (self.fd < 0) return;
        const current_block = self.taken / block_bytes;
        if (self.may_punch and current_block > self.first_block) {
            return self.startChange(.{ .punch = current_block });
        }
        if (self.hasSpace() or
            !self.may_write or
            !self.reserveUpTo(self.tail_start + self.tail.items.len))
        {
            return;
        }
        // The job gets a copy, so that the tail can be taken even if the write never returns.
        self.startChange(.{ .write = .{
            .offset = self.tail_start,
            .bytes = self.allocator().dupe(u8, self.tail.items) catch return,
        } });
    }

    fn reserveUpTo(self: *Spill, end: u64) bool {
        const shared = self.loop.shared;
        while ((self.first_block + self.block_count) * block_bytes < end) {
            if (self.isAtSizeLimit()) return false;
            if (!shared.spill_space.reserve(.block, self.client)) return false;
            self.block_count += 1;
        }
        return true;
    }

    fn releaseBlocks(self: *Spill, count: u64) void {
        for (0..count) |_| self.loop.shared.spill_space.release(.block, self.client);
        self.block_count -= count;
    }

    fn startChange(self: *Spill, change: Change) void {
        self.change = change;
        self.loop.shared.spill_space.writers.submit(&self.change_job, &self.loop.completions);
    }

    fn finishChange(job: *Job) void {
        const self: *Spill = @fieldParentPtr("change_job", job);
        const change = self.change.?;
        self.change = null;
        if (!self.is_change_ok and change != .punch) {
            abi_types.bump(&self.loop.stats.spill_errors, 1);
        }
        switch (change) {
            .create => {},
            .write => |write| {
                self.may_write = self.is_change_ok;
                if (self.is_change_ok and self.owner != null) {
                    self.dropTailBefore(write.offset + write.bytes.len);
                }
                self.allocator().free(write.bytes);
            },
            .punch => |block| if (self.is_change_ok) {
                self.releaseBlocks(@min(block - self.first_block, self.block_count));
                self.first_block = block;
                self.may_write = true;
            } else {
                self.may_punch = false;
            },
            .close => {
                self.releaseBlocks(self.block_count);
                self.loop.shared.spill_space.release(.file, self.client);
                self.allocator().free(self.read_buffer);
                return self.allocator().destroy(self);
            },
        }
        self.proceed();
        if (self.owner) |owner| self.notify(owner);
    }

    fn finishRead(job: *Job) void {
        const self: *Spill = @fieldParentPtr("read_job", job);
        self.read_state = .finished;
        if (!self.is_read_ok) abi_types.bump(&self.loop.stats.spill_errors, 1);
        if (self.owner) |owner| self.notify(owner) else self.proceed();
    }

    // ------------------------------------------------------------ on pool threads

    fn runChange(job: *Job) void {
        const self: *Spill = @fieldParentPtr("change_job", job);
        const shared = self.loop.shared;
        self.is_change_ok = switch (self.change.?) {
            .create => created: {
                var path = shared.spill_space.template;
                self.fd = c.mkostemp(&path, c.O_CLOEXEC);
                break :created self.fd >= 0 and std.c.unlink(&path) == 0;
            },
            .write => |write| written: {
                if (freeBytes(self.fd) < shared.options.spill_free_bytes_min) break :written false;
                const bytes = write.bytes;
                const count = std.c.pwrite(self.fd, bytes.ptr, bytes.len, @intCast(write.offset));
                break :written count == bytes.len;
            },
            .punch => |block| punched: {
                const mode = c.FALLOC_FL_PUNCH_HOLE | c.FALLOC_FL_KEEP_SIZE;
                break :punched c.fallocate(self.fd, mode, 0, @intCast(block * block_bytes)) == 0;
            },
            .close => self.fd < 0 or std.c.close(self.fd) == 0,
        };
    }

    fn runRead(job: *Job) void {
        const self: *Spill = @fieldParentPtr("read_job", job);
        const read_count = std.c.pread(
            self.fd,
            self.read_buffer.ptr,
            self.read_buffer.len,
            @intCast(self.taken),
        );
        self.is_read_ok = read_count == self.read_buffer.len;
    }
};

fn freeBytes(fd: c_int) u64 {
    var status: c.struct_statvfs = undefined;
    return if (c.fstatvfs(fd, &status) == 0) status.f_bavail *| status.f_frsize else 0;
}
