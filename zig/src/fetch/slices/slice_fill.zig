//! Writes one slice of a large file to the cache, where other requests can read it while it
//! arrives.
//!
//! A purge cannot race with this write. The slice's key contains the ID (nonce) of the file's
//! version, so it cannot be found any more once the file's main entry, its manifest, is purged.

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const metadata = @import("../../http/caching/metadata.zig");
const object_layout = @import("../../arena/object_layout.zig");
const fill = @import("../../slab/fill.zig");
const memory_account = @import("../../memory_account.zig");
const assumed_bytes_per_us = @import("../../eviction/miss_cost.zig").assumed_bytes_per_us;
const Blocking = @import("../../slab/maintenance/reclaim.zig").Blocking;
const File = @import("file.zig").File;
const Object = object_layout.Object;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Slot = @import("../../shared/active_fills.zig").Slot;

pub const WriteError = fill.BeginError || fill.BufferError;

pub const SliceFill = struct {
    file: File,
    number: u64,
    meta: []const u8,
    /// The cache object to which the slice is written, pinned until the write ends. It is null
    /// until the first call of `write` has allocated it.
    object: ?*Object = null,
    slot: ?*Slot = null,

    /// Prepare to write one slice of a file to the cache. Returns null if the node's limit on the
    /// number or the total size of concurrent cache writes is reached.
    pub fn init(
        allocator: std.mem.Allocator,
        scratch: *Scratch,
        file: File,
        number: u64,
        tags: []const []const u8,
        fills_max: u32,
    ) error{OutOfMemory}!?SliceFill {
        const shared = file.loop.shared;
        const span = file.spanOf(number);
        if (shared.active_fills.count.load(.monotonic) >= fills_max) return null;
        const encoded = try metadata.encode(scratch, &.{
            .tags = tags,
            .part_offset = span.offset,
            .complete_length = file.layout.total_bytes,
        });
        const meta = try allocator.dupe(u8, encoded orelse return null);
        if (!shared.active_fills.charge(file.loop.slab, 0, span.length)) {
            allocator.free(meta);
            return null;
        }
        _ = shared.background_count.fetchAdd(1, .seq_cst);
        return .{ .file = file, .number = number, .meta = meta };
    }

    pub fn filled(self: *const SliceFill) u64 {
        return (self.object orelse return 0).filled();
    }

    /// Append `bytes` to the slice in the cache, and shorten `bytes` by what was written, so that
    /// the call can be repeated after an error. This may run in the thread pool.
    pub fn write(self: *SliceFill, bytes: *[]const u8, blocking: Blocking) WriteError!void {
        const slab = self.file.loop.slab;
        if (self.object == null) {
            var key: [object_layout.key_bytes_max]u8 = undefined;
            const length = self.file.spanOf(self.number).length;
            const head_time = self.file.manifest.traits.fetch_time;
            const first_byte_us: u64 = @intFromFloat(head_time.microseconds());
            self.object = try fill.begin(slab, &.{
                .key = self.file.writeKey(self.number, &key) orelse return error.TooLarge,
                .owner = self.file.manifest.owner,
                .status = 206,
                .meta = self.meta,
                .body_length = length,
                .traits = .{ .fetch_time = .of(first_byte_us + length / assumed_bytes_per_us) },
                .born = self.file.manifest.born(),
                // A slice has no TTL of its own. It is used as long as the file's manifest is.
                .expires = abi_types.time_never,
                .flags = object_layout.flag_no_direct_hit |
                    (self.file.manifest.flags() & object_layout.flag_tagged),
            }, blocking);
        }
        try fill.write(slab, self.object.?, bytes, blocking);
    }

    /// Let other requests read the part of the slice that has been written so far, and wake those
    /// that wait for more.
    pub fn notifyReaders(self: *SliceFill) void {
        const loop = self.file.loop;
        const handle = loop.slab.handleOf(self.object.?);
        if (self.slot != null) return loop.shared.notifyFill(handle);
        self.slot = loop.shared.active_fills.add(loop.slab, self.object.?);
        const slot = self.slot orelse return;
        slot.purge_sequence.store(loop.shared.purge_history.sequence.load(.seq_cst), .seq_cst);
        slot.readable.store(handle, .release);
    }

    /// End the write of a slice, and release its resources. `publish` adds the slice to the cache.
    /// `discard` completes it only for the requests that are already reading it, and `abort` fails
    /// those too.
    pub fn end(self: *SliceFill, result: enum { publish, discard, abort }) void {
        const loop = self.file.loop;
        if (self.object) |object| {
            const handle = loop.slab.handleOf(object);
            const is_complete = switch (result) {
                .publish => !std.meta.isError(fill.publish(loop.slab, object, null)),
                .discard => !std.meta.isError(fill.completeUnindexed(loop.slab, object)),
                .abort => false,
            };
            if (is_complete) loop.slab.unpin(object) else fill.abort(loop.slab, object) catch {};
            if (self.slot) |slot| loop.shared.active_fills.remove(slot, handle);
            loop.shared.notifyFill(handle);
        }
        _ = loop.shared.active_fills.charge(loop.slab, self.file.spanOf(self.number).length, 0);
        _ = loop.shared.background_count.fetchSub(1, .seq_cst);
        memory_account.free(self.meta.ptr);
    }
};
