//! A thread's share of the rings in which finished answers and the texts of requests wait for Python.
//!
//! Owns: their memory. Never: what is written into them.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("types.zig");
const Worker = @import("../edge/worker.zig").Worker;

/// Whoever gets an error calls `free`.
pub fn make(worker: *Worker, options: *const types.Options) error{NoMemory}!void {
    if (options.access_text_bytes > 0) {
        const count = shareOf(options.access_text_bytes, options);
        const bytes = sys.malloc(count) orelse return error.NoMemory;
        worker.text_ring.bytes = @as([*]u8, @ptrCast(bytes))[0..count];
    }
    if (options.access_ring_count == 0) return;
    const count = shareOf(options.access_ring_count, options);
    const slots = sys.malloc(@as(usize, count) * @sizeOf(types.Access)) orelse return error.NoMemory;
    worker.access_ring.slots = @as([*]types.Access, @ptrCast(@alignCast(slots)))[0..count];
}

fn shareOf(amount: u32, options: *const types.Options) u32 {
    return std.math.floorPowerOfTwo(u32, @max(amount / options.thread_count, 1));
}

pub fn free(worker: *Worker) void {
    if (worker.access_ring.slots.len > 0) sys.free(worker.access_ring.slots.ptr);
    if (worker.text_ring.bytes.len > 0) sys.free(worker.text_ring.bytes.ptr);
}
