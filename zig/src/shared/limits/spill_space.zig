//! The disk space for bodies that are buffered for slow clients: its directory, quotas and threads.
//!
//! Responses and request bodies (upstream/spill.zig) share the quotas.
//! They are divided like request slots, so one client gets at most 4/5 of either.

const std = @import("std");
const abi_types = @import("../abi_types.zig");
const in_flight_request_limit = @import("in_flight_request_limit.zig");
const ClientKeys = in_flight_request_limit.ClientKeys;
const RequestQuota = in_flight_request_limit.RequestQuota;
const ThreadPool = @import("../thread_pool.zig").ThreadPool;

/// The unit in which space is reserved and freed.
pub const block_bytes = 1 << 20;

pub const Resource = enum { file, block };

pub const SpillSpace = struct {
    /// The template of file names, for mkostemp.
    template: [std.fs.max_path_bytes:0]u8 = @splat(0),
    files: RequestQuota = .{ .count_max = 0 },
    blocks: RequestQuota = .{ .count_max = 0 },
    /// A frozen file system blocks every change but no read. Separate threads keep clients served
    /// from what has been written.
    readers: ThreadPool = .{ .thread_count = 2 },
    writers: ThreadPool = .{ .thread_count = 2 },

    pub fn configure(self: *SpillSpace, options: *const abi_types.Options) error{Invalid}!void {
        _ = std.fmt.bufPrint(
            &self.template,
            "{s}/.spill-XXXXXX",
            .{std.mem.span(options.spill_directory orelse return)},
        ) catch return error.Invalid;
        self.blocks.count_max = std.math.cast(u24, options.spill_bytes_max / block_bytes) orelse {
            return error.Invalid;
        };
        self.files.count_max = @min(options.spill_files_max, self.blocks.count_max);
    }

    pub fn isEnabled(self: *const SpillSpace) bool {
        return self.files.count_max > 0;
    }

    /// Reserve one file or block, and return whether the quota of the client allows it.
    pub fn reserve(self: *SpillSpace, resource: Resource, client: ClientKeys) bool {
        return self.quotaOf(resource).take(keysOf(client)) != null;
    }

    pub fn release(self: *SpillSpace, resource: Resource, client: ClientKeys) void {
        var slot: in_flight_request_limit.Slot = .{
            .quota = self.quotaOf(resource),
            .keys = keysOf(client),
        };
        slot.release();
    }

    pub fn reservedBytes(self: *const SpillSpace) u64 {
        return @as(u64, self.blocks.taken.load(.monotonic)) * block_bytes;
    }

    fn quotaOf(self: *SpillSpace, resource: Resource) *RequestQuota {
        return if (resource == .file) &self.files else &self.blocks;
    }

    fn keysOf(client: ClientKeys) in_flight_request_limit.QuotaKeys {
        // The key 0 would be exempt from the quota.
        return .{ @max(client[0], 1), client[1], 0 };
    }
};
