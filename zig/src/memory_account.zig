//! Counting allocator. All memory of the request path is charged to an account when it is
//! allocated; engine/buffer_budget_enforcement.zig limits the sum.
//!
//! Each connection and each miss has an account, whose parent is the account of its thread. A block
//! starts with a header that names its account. It can therefore be freed without knowing the
//! account, and can move to another one together with its ownership.

const std = @import("std");
const sys = @import("sys.zig");

const Alignment = std.mem.Alignment;
const Allocator = std.mem.Allocator;
const assert = std.debug.assert;

const Header = extern struct {
    /// A block is either charged or in a free list.
    owner: extern union { account: *MemoryAccount, next_free: ?*Header } align(16),
    /// Includes the header.
    size_bytes: usize,

    fn of(block: *const anyopaque) *Header {
        return @ptrFromInt(@intFromPtr(block) - @sizeOf(Header));
    }

    fn whole(self: *Header) []align(16) u8 {
        return @as([*]align(16) u8, @ptrCast(self))[0..self.size_bytes];
    }

    /// Return the block as it was allocated, which may be larger than `whole`.
    fn allocation(self: *Header) []align(16) u8 {
        return @as([*]align(16) u8, @ptrCast(self))[0..capacityOf(self.size_bytes)];
    }

    fn chargeTo(self: *Header, account: *MemoryAccount) []align(16) u8 {
        self.owner = .{ .account = account };
        account.charge(self.size_bytes);
        return self.whole()[@sizeOf(Header)..];
    }

    fn refund(self: *Header) void {
        self.owner.account.refund(self.size_bytes);
    }
};

/// An account must not move while anything is charged to it.
pub const MemoryAccount = struct {
    /// Includes the accounts whose parent this is.
    bytes: std.atomic.Value(u64) = .init(0),
    parent: ?*MemoryAccount = null,
    /// Whether several threads allocate and free. Otherwise the others may only call `usedBytes`.
    is_shared: bool = false,

    /// Return the account of a block.
    pub fn of(block: *const anyopaque) *MemoryAccount {
        return Header.of(block).owner.account;
    }

    pub fn usedBytes(self: *const MemoryAccount) u64 {
        return self.bytes.load(.monotonic);
    }

    /// Check that the owner, which is ending, has freed or passed on all of its memory.
    pub fn assertEmpty(self: *const MemoryAccount) void {
        assert(self.usedBytes() == 0);
    }

    pub fn allocator(self: *MemoryAccount) Allocator {
        return .{ .ptr = self, .vtable = &.{
            .alloc = rawAllocate,
            .resize = Allocator.noResize,
            .remap = rawRemap,
            .free = rawFree,
        } };
    }

    /// Allocate a block without filling it, or return null if out of memory.
    pub fn allocate(self: *MemoryAccount, count: usize) ?[]align(16) u8 {
        const size_bytes = std.math.add(usize, count, @sizeOf(Header)) catch return null;
        const header = ThreadCache.take(size_bytes) orelse return null;
        header.size_bytes = size_bytes;
        return header.chargeTo(self);
    }

    /// Move a block from its account to this one.
    pub fn adopt(self: *MemoryAccount, block: *const anyopaque) void {
        Header.of(block).refund();
        _ = Header.of(block).chargeTo(self);
    }

    /// Count memory that is allocated elsewhere, such as a pooled record, until `refund`.
    pub fn charge(self: *MemoryAccount, count: u64) void {
        self.add(count);
    }

    pub fn refund(self: *MemoryAccount, count: u64) void {
        assert(count <= self.usedBytes());
        self.add(0 -% count);
    }

    fn add(self: *MemoryAccount, change: u64) void {
        var next: ?*MemoryAccount = self;
        while (next) |account| : (next = account.parent) {
            if (account.is_shared) {
                _ = account.bytes.fetchAdd(change, .monotonic);
            } else {
                account.bytes.store(account.usedBytes() +% change, .monotonic);
            }
        }
    }
};

/// Free a block of any account.
pub fn free(block: *const anyopaque) void {
    Header.of(block).refund();
    ThreadCache.give(Header.of(block));
}

/// Free a list of any account, and leave it empty.
pub fn freeList(list: *std.ArrayList(u8)) void {
    if (list.capacity > 0) free(list.items.ptr);
    list.* = .empty;
}

/// Return the usable size of a block.
pub fn sizeOf(block: *const anyopaque) usize {
    return Header.of(block).size_bytes - @sizeOf(Header);
}

fn rawAllocate(account: *anyopaque, count: usize, alignment: Alignment, _: usize) ?[*]u8 {
    assert(alignment.toByteUnits() <= @alignOf(Header));
    return @ptrCast(allocateForLibrary(account, count));
}

fn rawRemap(_: *anyopaque, block: []u8, _: Alignment, count: usize, caller: usize) ?[*]u8 {
    const size_bytes = std.math.add(usize, count, @sizeOf(Header)) catch return null;
    const old = Header.of(block.ptr).allocation();
    const moved = sys.allocator.rawRemap(old, .@"16", capacityOf(size_bytes), caller);
    const header: *Header = @ptrCast(@alignCast(moved orelse return null));
    header.refund();
    header.size_bytes = size_bytes;
    return header.chargeTo(header.owner.account).ptr;
}

fn rawFree(_: *anyopaque, block: []u8, _: Alignment, _: usize) void {
    assert(block.len == sizeOf(block.ptr));
    free(block.ptr);
}

/// The allocation callback of a C library whose user data is an account.
pub fn allocateForLibrary(user_data: ?*anyopaque, count: usize) callconv(.c) ?*anyopaque {
    const account: *MemoryAccount = @ptrCast(@alignCast(user_data));
    return (account.allocate(count) orelse return null).ptr;
}

pub fn freeForLibrary(_: ?*anyopaque, block: ?*anyopaque) callconv(.c) void {
    free(block orelse return);
}

// ---------------------------------------------------------------- pools

/// Reuse hides a use after free from guard pages and from the simulation.
var are_pools_disabled: std.atomic.Value(bool) = .init(sys.is_simulated);

/// Disable all free lists if NEUROCACHE_DISABLE_POOLS is 1.
pub fn configurePools() void {
    const value = std.c.getenv("NEUROCACHE_DISABLE_POOLS") orelse return;
    if (std.mem.eql(u8, std.mem.span(value), "1")) are_pools_disabled.store(true, .monotonic);
}

/// A thread's cache of free blocks in `class_count` sizes. They are charged to no account.
pub fn BlockPool(comptime class_count: usize) type {
    return struct {
        const Self = @This();
        const kept_bytes_max = 1 << 20;

        lists: [class_count]?*Header = @splat(null),
        kept_bytes: usize = 0,

        /// Like `MemoryAccount.allocate`. All blocks of a class must have the same size.
        pub fn take(
            self: *Self,
            account: *MemoryAccount,
            class: usize,
            count: usize,
        ) ?[]align(16) u8 {
            const header = self.lists[class] orelse return account.allocate(count);
            self.lists[class] = header.owner.next_free;
            if (header.owner.next_free) |next| @prefetch(next, .{ .rw = .write });
            self.kept_bytes -= header.size_bytes;
            return header.chargeTo(account);
        }

        pub fn give(self: *Self, class: usize, block: *const anyopaque) void {
            const header = Header.of(block);
            const is_full = self.kept_bytes + header.size_bytes > kept_bytes_max;
            if (is_full or are_pools_disabled.load(.monotonic)) return free(block);
            header.refund();
            header.owner = .{ .next_free = self.lists[class] };
            self.lists[class] = header;
            self.kept_bytes += header.size_bytes;
        }

        pub fn deinit(self: *Self) void {
            for (&self.lists) |*first| while (first.*) |header| {
                first.* = header.owner.next_free;
                sys.freeBytes(header.allocation());
            };
            self.kept_bytes = 0;
        }
    };
}

/// The blocks that an engine thread has freed last, whichever account they had.
///
/// A miss allocates several blocks of a few KiB. malloc searches its sorted bins for each of them,
/// which took 1/12 of the engine's time on a fragmented heap. Sizes are rounded up to one of 8
/// classes per doubling, so a block may occupy up to 1/8 more than it is charged.
pub const ThreadCache = struct {
    const class_bits = 3;
    const least_bits = 7;
    const most_bits = 16;
    const kept_bytes_max = 1 << 20;

    /// Only the threads that call `attach` have a cache.
    threadlocal var current: ?*ThreadCache = null;

    lists: [(most_bits - least_bits) << class_bits]?*Header = @splat(null),
    kept_bytes: usize = 0,

    pub fn attach(self: *ThreadCache) void {
        current = self;
    }

    /// Free the blocks, and stop caching on the calling thread.
    pub fn detach(self: *ThreadCache) void {
        current = null;
        self.clear();
    }

    pub fn clear(self: *ThreadCache) void {
        for (&self.lists) |*first| while (first.*) |header| {
            first.* = header.owner.next_free;
            sys.freeBytes(header.allocation());
        };
        self.kept_bytes = 0;
    }

    fn hasClass(size_bytes: usize) bool {
        return size_bytes > 1 << least_bits and size_bytes <= 1 << most_bits and
            !are_pools_disabled.load(.monotonic);
    }

    /// Return the binary logarithm of the distance between the classes near a size.
    fn stepBits(size_bytes: usize) std.math.Log2Int(usize) {
        return std.math.log2_int(usize, size_bytes - 1) - class_bits;
    }

    fn listOf(self: *ThreadCache, size_bytes: usize) *?*Header {
        const step_bits = stepBits(size_bytes);
        const doublings: usize = step_bits + class_bits - least_bits;
        const step = ((size_bytes - 1) >> step_bits) - (1 << class_bits);
        return &self.lists[(doublings << class_bits) + step];
    }

    fn take(size_bytes: usize) ?*Header {
        if (current != null and hasClass(size_bytes)) {
            const list = current.?.listOf(size_bytes);
            if (list.*) |header| {
                list.* = header.owner.next_free;
                current.?.kept_bytes -= header.size_bytes;
                return header;
            }
        }
        return @ptrCast((sys.allocateBytes(capacityOf(size_bytes)) orelse return null).ptr);
    }

    fn give(header: *Header) void {
        const self = current orelse return sys.freeBytes(header.allocation());
        if (!hasClass(header.size_bytes)) return sys.freeBytes(header.allocation());
        // Starting over keeps the blocks of a past burst from displacing those in use now.
        if (self.kept_bytes + header.size_bytes > kept_bytes_max) self.clear();
        const list = self.listOf(header.size_bytes);
        header.owner = .{ .next_free = list.* };
        list.* = header;
        self.kept_bytes += header.size_bytes;
    }
};

/// Return the bytes that are allocated for a block of this size, including its header.
fn capacityOf(size_bytes: usize) usize {
    if (!ThreadCache.hasClass(size_bytes)) return size_bytes;
    const step_bytes = @as(usize, 1) << ThreadCache.stepBits(size_bytes);
    return std.mem.alignForward(usize, size_bytes, step_bytes);
}

const testing = std.testing;

test "memory accounts: a block stays charged to its owner while it grows and moves" {
    var thread = MemoryAccount{};
    var accounts: [2]MemoryAccount = @splat(.{ .parent = &thread });
    var list: std.ArrayList(u8) = .empty;
    for (0..100) |_| try list.appendNTimes(accounts[0].allocator(), 'a', 1000);
    try testing.expectEqual(list.capacity + @sizeOf(Header), accounts[0].usedBytes());
    accounts[1].adopt(list.items.ptr);
    try testing.expectEqual(0, accounts[0].usedBytes());
    try testing.expectEqual(list.capacity + @sizeOf(Header), thread.usedBytes());
    freeList(&list);
    try testing.expectEqual(null, accounts[1].allocate(std.math.maxInt(usize)));
    try testing.expectEqual(0, thread.usedBytes());
}

test "memory accounts: a cached block fits every size of its class" {
    var cache = ThreadCache{};
    cache.attach();
    defer cache.detach();
    var account = MemoryAccount{};
    var reused_count: usize = 0;
    for (1..70_000) |count| {
        const kept_bytes = cache.kept_bytes;
        const block = account.allocate(count).?;
        if (cache.kept_bytes < kept_bytes) reused_count += 1;
        const header = Header.of(block.ptr);
        try testing.expectEqual(count + @sizeOf(Header), account.usedBytes());
        try testing.expect(std.c.malloc_usable_size(header) >= header.whole().len);
        try testing.expect(8 * header.allocation().len <= 9 * header.whole().len);
        free(block.ptr);
        try testing.expect(cache.kept_bytes <= ThreadCache.kept_bytes_max);
    }
    try testing.expect(reused_count > 60_000);
}

test "memory accounts: a pool keeps a bounded amount, and nothing if pools are disabled" {
    var account = MemoryAccount{};
    defer are_pools_disabled.store(false, .monotonic);
    for ([_]bool{ false, true }, [_]usize{ 2, 0 }) |is_disabled, kept_count| {
        are_pools_disabled.store(is_disabled, .monotonic);
        var pool = BlockPool(1){};
        defer pool.deinit();
        var blocks: [4][]u8 = undefined;
        for (&blocks) |*block| block.* = pool.take(&account, 0, 400_000).?;
        for (blocks) |block| pool.give(0, block.ptr);
        try testing.expectEqual(kept_count, pool.kept_bytes / 400_000);
        try testing.expectEqual(0, account.usedBytes());
    }
}
