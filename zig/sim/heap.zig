//! The engine's heap in the simulation. It injects allocation failures and detects misuse.
//!
//! A freed block is filled with poison and waits in a quarantine. A write to it is found when it
//! leaves the quarantine, and a read yields an invalid pointer or a wrong byte. A sample of the
//! blocks instead gets its own pages, which fault on any later access, as in GWP-ASan.
//!
//! The heap has a fixed address, because the engine hashes some pointers.

const std = @import("std");
const sys = @import("../src/sys.zig");
const preemption = @import("preemption.zig");
const world = @import("world.zig");
const Alignment = std.mem.Alignment;

/// Unused in a new process, even with a 39-bit address space.
const start_address = 0x20_0000_0000;
const region_bytes = 4 << 30;
const quarantine_bytes_max = 1 << 20;
const guarded_one_in = 200;
/// Only the start of a block is filled when it is new, and checked for writes after it is freed.
const checked_bytes_max = 4096;
/// The tables of a compressor take megabytes, most of which are never touched.
const poisoned_bytes_max = 128 << 10;
const canary = "end mark";

/// Precedes each block.
const Header = struct {
    /// In `live`, `quarantine` or `reusable`. The alignment is the largest that the engine needs.
    node: std.DoublyLinkedList.Node align(128) = .{},
    state: enum(u64) { live = 0x1111_a110c, freed = 0x2222_f4ee, _ } = .live,
    length: usize,
    is_guarded: bool,
    /// The code that has allocated the block, or has freed it.
    caller: usize,

    fn of(node: *std.DoublyLinkedList.Node) *Header {
        return @alignCast(@fieldParentPtr("node", node));
    }

    fn data(self: *Header) [*]u8 {
        return @as([*]u8, @ptrCast(self)) + @sizeOf(Header);
    }

    fn start(self: *Header, bytes_max: usize) []u8 {
        return self.data()[0..@min(self.length, bytes_max)];
    }

    fn fail(self: *Header, problem: []const u8) noreturn {
        const format = "heap: {s}: {d} bytes, allocated or freed at 0x{x}";
        world.fail(format, .{ problem, self.length, self.caller });
    }
};

var unused_address: usize = start_address;
var live: std.DoublyLinkedList = .{};
var quarantine: std.DoublyLinkedList = .{};
var quarantine_bytes: usize = 0;
var reusable: [32]std.DoublyLinkedList = @splat(.{});

pub const allocator = std.mem.Allocator{ .ptr = undefined, .vtable = &.{
    .alloc = allocate,
    .resize = std.mem.Allocator.noResize,
    .remap = std.mem.Allocator.noRemap,
    .free = free,
} };

pub fn init() void {
    map(start_address, region_bytes, .{ .READ = true, .WRITE = true });
}

/// Check that everything has been freed, and has not been written to since.
pub fn checkEmpty() void {
    if (live.first) |node| Header.of(node).fail("leak");
    shrinkQuarantine(0);
}

fn map(address: usize, length: usize, protection: std.c.PROT) void {
    const flags =
        std.c.MAP{ .TYPE = .PRIVATE, .ANONYMOUS = true, .NORESERVE = true, .FIXED = true };
    const result = std.c.mmap(@ptrFromInt(address), length, protection, flags, -1, 0);
    if (result == std.c.MAP_FAILED) world.fail("heap: mmap failed", .{});
}

/// Return the binary logarithm of the space that a block takes.
fn classOf(length: usize, is_guarded: bool) u6 {
    const bytes_min: usize = if (is_guarded) std.heap.page_size_max else 0;
    const bytes = @max(bytes_min, @sizeOf(Header) + length + canary.len);
    return @intCast(std.math.log2_int_ceil(usize, bytes));
}

fn allocate(_: *anyopaque, length: usize, alignment: Alignment, caller: usize) ?[*]u8 {
    std.debug.assert(alignment.toByteUnits() <= @alignOf(Header));
    if (preemption.is_in_engine and world.oneIn(world.scenario.faults.allocation)) {
        world.trace("an allocation fails", .{});
        if (world.is_tracing) std.debug.print("{d} bytes at 0x{x}\n", .{ length, caller });
        world.count("allocation failures", 1);
        return null;
    }
    const is_guarded = world.oneIn(guarded_one_in);
    const header = takeSpace(classOf(length, is_guarded), is_guarded);
    header.* = .{ .length = length, .is_guarded = is_guarded, .caller = caller };
    live.append(&header.node);
    sys.poison(header.start(checked_bytes_max));
    @memcpy(header.data() + length, canary);
    return header.data();
}

fn takeSpace(class: u6, is_guarded: bool) *Header {
    if (is_guarded) {
        unused_address = std.mem.alignForward(usize, unused_address, std.heap.page_size_max);
    } else if (reusable[class].pop()) |node| return .of(node);
    const header: *Header = @ptrFromInt(unused_address);
    unused_address += @as(usize, 1) << class;
    if (unused_address > start_address + region_bytes) world.fail("heap: exhausted", .{});
    return header;
}

fn free(_: *anyopaque, block: []u8, _: Alignment, caller: usize) void {
    const header: *Header = @ptrCast(@alignCast(block.ptr - @sizeOf(Header)));
    if (header.state != .live) header.fail("double or invalid free");
    if (header.length != block.len) header.fail("freed with another size");
    if (!std.mem.eql(u8, block.ptr[block.len..][0..canary.len], canary)) header.fail("overflow");
    live.remove(&header.node);
    if (header.is_guarded) {
        return map(@intFromPtr(header), @as(usize, 1) << classOf(block.len, true), .{});
    }
    header.state, header.caller = .{ .freed, caller };
    sys.poison(header.start(poisoned_bytes_max));
    shrinkQuarantine(quarantine_bytes_max);
    quarantine.append(&header.node);
    quarantine_bytes += header.start(poisoned_bytes_max).len;
}

fn shrinkQuarantine(bytes_max: usize) void {
    while (quarantine_bytes > bytes_max) {
        const header = Header.of(quarantine.popFirst().?);
        const block = header.start(checked_bytes_max);
        const is_uniform = std.mem.eql(u8, block[1..], block[0 .. block.len - 1]);
        if (block[0] != sys.poison_byte or !is_uniform) header.fail("write after free");
        quarantine_bytes -= header.start(poisoned_bytes_max).len;
        reusable[classOf(header.length, false)].append(&header.node);
    }
}
