//! Anonymous mappings for the slab's bookkeeping and the engine's tables, with fault injection.
//!
//! Every allocation of the slab goes through this file, so tests can make any of them fail.

const std = @import("std");
const Atomic = std.atomic.Value;

pub const os_page_bytes = std.heap.page_size_min;
pub const Error = error{NoMemory};
pub const Region = []align(os_page_bytes) u8;

/// Fails allocation number `fail_at`, once. 0 disables it.
pub const Failpoint = struct {
    fail_at: u32 = 0,
    count: Atomic(u32) = .init(0),

    pub fn passes(self: *Failpoint) bool {
        if (self.fail_at == 0) return true;
        return self.count.fetchAdd(1, .monotonic) + 1 != self.fail_at;
    }
};

/// Map zeroed memory, with huge pages if it is large, which speeds up random access.
pub fn map(failpoint: *Failpoint, bytes: usize) Error!Region {
    const region = try mapSparse(failpoint, bytes);
    if (region.len >= 4 << 20) {
        _ = std.c.madvise(@ptrCast(region.ptr), region.len, std.c.MADV.HUGEPAGE);
    }
    return region;
}

/// Map zeroed memory for sparse use. Only touched pages consume memory.
pub fn mapSparse(failpoint: *Failpoint, bytes: usize) Error!Region {
    if (!failpoint.passes()) return error.NoMemory;
    const length = std.mem.alignForward(usize, @max(bytes, 1), os_page_bytes);
    const flags: std.c.MAP = .{ .TYPE = .PRIVATE, .ANONYMOUS = true, .NORESERVE = true };
    const address = std.c.mmap(null, length, .{ .READ = true, .WRITE = true }, flags, -1, 0);
    if (address == std.c.MAP_FAILED) return error.NoMemory;
    return @as([*]align(os_page_bytes) u8, @ptrCast(@alignCast(address)))[0..length];
}

pub fn unmap(region: Region) void {
    _ = std.c.munmap(@ptrCast(region.ptr), region.len);
}

/// A zero-initialized array of `T` in its own mapping.
pub fn Table(comptime T: type) type {
    return struct {
        items: []T = &.{},
        region: ?Region = null,

        const Self = @This();

        pub fn init(failpoint: *Failpoint, item_count: usize) Error!Self {
            return over(try map(failpoint, item_count * @sizeOf(T)), item_count);
        }

        pub fn initSparse(failpoint: *Failpoint, item_count: usize) Error!Self {
            return over(try mapSparse(failpoint, item_count * @sizeOf(T)), item_count);
        }

        fn over(region: Region, item_count: usize) Self {
            const items: [*]T = @ptrCast(@alignCast(region.ptr));
            return .{ .items = items[0..item_count], .region = region };
        }

        pub fn deinit(self: *Self) void {
            if (self.region) |region| unmap(region);
            self.* = .{};
        }
    };
}
