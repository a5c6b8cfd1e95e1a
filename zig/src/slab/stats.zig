//! Slab counters, and the C structures that export them.
//!
//! Counters are relaxed atomics read without a lock, so a reading is not a consistent snapshot.

const std = @import("std");
const Atomic = std.atomic.Value;
const size_class = @import("../size_class.zig");
const Slab = @import("slab.zig").Slab;
const object_layout = @import("../arena/object_layout.zig");
const Object = object_layout.Object;

pub const Counter = struct {
    value: Atomic(u64) = .init(0),

    pub fn add(self: *Counter, amount: u64) void {
        _ = self.value.fetchAdd(amount, .monotonic);
    }
    pub fn sub(self: *Counter, amount: u64) void {
        _ = self.value.fetchSub(amount, .monotonic);
    }
    pub fn get(self: *const Counter) u64 {
        return self.value.load(.monotonic);
    }
};

pub const ClassCounters = struct {
    live: Counter = .{},
    /// Live heads for which this is the smallest possible class.
    fitting: Counter = .{},
    requested: Counter = .{},
    evictions: Counter = .{},
};

pub const Counters = struct {
    objects_live: Counter = .{},
    objects_filling: Counter = .{},
    objects_retired: Counter = .{},
    body_bytes_live: Counter = .{},
    lookups: Counter = .{},
    lookup_hits: Counter = .{},
    fills: Counter = .{},
    fills_aborted: Counter = .{},
    evictions: Counter = .{},
    evicted_bytes: Counter = .{},
    deletes: Counter = .{},
    allocation_failures: Counter = .{},
    pages_moved: Counter = .{},
    expirations: Counter = .{},
    objects_corrupt: Counter = .{},
    objects_verified: Counter = .{},
    bytes_withheld: Counter = .{},
    bytes_scrubbed: Counter = .{},
    checkpoints: Counter = .{},
    objects_relocated: Counter = .{},
    relocated_bytes: Counter = .{},
    classes: [size_class.count]ClassCounters = @splat(.{}),
};

pub const Direction = enum { in, out };

/// Update the counters for an object that enters or leaves the index.
pub fn account(slab: *Slab, object: *Object, direction: Direction) void {
    const counters = &slab.counters;
    const body = object.bodyLength();
    apply(&counters.objects_live, 1, direction);
    apply(&counters.body_bytes_live, body, direction);
    const head = &counters.classes[object.size_class];
    apply(&head.live, 1, direction);
    const rest = if (slab.extentHeaderIfAny(object)) |header|
        object_layout.tableBytes(header.inline_capacity)
    else
        body;
    const tightest = @min(size_class.smallestHead(object.headLength() + rest), object.size_class);
    apply(&counters.classes[tightest].fitting, 1, direction);
    if (!object.hasExtents()) {
        apply(&head.requested, object.headLength() + body, direction);
        return;
    }
    apply(&head.requested, object.headLength(), direction);
    var start: u64 = 0;
    for (slab.extents(object)) |extent| {
        const end = @as(u64, extent.end) * 64;
        const class = &counters.classes[slab.pages.classOf(extent.location())];
        apply(&class.live, 1, direction);
        apply(&class.requested, @min(end, @max(body, start)) - start, direction);
        start = end;
    }
}

fn apply(counter: *Counter, amount: u64, direction: Direction) void {
    switch (direction) {
        .in => counter.add(amount),
        .out => counter.sub(amount),
    }
}

pub const SizeClassStats = extern struct {
    slot_bytes: u64,
    page_count: u64,
    slots_total: u64,
    slots_live: u64,
    bytes_requested: u64,
    evictions: u64,
};

pub const size_class_count_max = 48;

pub const SlabStats = extern struct {
    arena_bytes: u64,
    pages_total: u64,
    pages_free: u64,
    objects_live: u64,
    objects_filling: u64,
    objects_retired: u64,
    body_bytes_live: u64,
    lookups: u64,
    lookup_hits: u64,
    fills: u64,
    fills_aborted: u64,
    evictions: u64,
    evicted_bytes: u64,
    deletes: u64,
    allocation_failures: u64,
    pages_moved: u64,
    expirations: u64,
    objects_corrupt: u64,
    objects_verified: u64,
    bytes_withheld: u64,
    bytes_scrubbed: u64,
    checkpoints: u64,
    objects_relocated: u64,
    relocated_bytes: u64,
    sync_failures: u64,
    objects_restored: u64,
    objects_torn: u64,
    index_slots: u64,
    index_used: u64,
    memory_bytes_max: u64,
    memory_bytes: u64,
    head_bytes: u64,
    disk_reads: u64,
    disk_read_bytes: u64,
    disk_read_us: u64,
    disk_written_bytes: u64,
    disk_errors: u64,
    reclaimed_bytes: u64,
    disk_frozen: u64,
    disk_read_only: u64,
    size_class_count: u32,
    size_class: [size_class_count_max]SizeClassStats,
};

pub fn read(slab: *Slab, out: *SlabStats) void {
    out.* = std.mem.zeroes(SlabStats);
    const counters = &slab.counters;
    inline for (@typeInfo(Counters).@"struct".field_names) |name| {
        if (comptime std.mem.eql(u8, name, "classes")) continue;
        @field(out, name) = @field(counters, name).get();
    }
    out.arena_bytes = slab.arena.bytes.len;
    out.pages_total = slab.arena.pageCount() - 1;
    out.pages_free = slab.pages.pool_count.load(.monotonic);
    out.index_slots = slab.index.capacity();
    out.index_used = slab.index.used.load(.monotonic);
    out.sync_failures = slab.maintenance.sync_failures.load(.monotonic);
    out.objects_restored = slab.recovery.restored.load(.monotonic);
    out.objects_torn = slab.recovery.torn.load(.monotonic);
    readMemory(slab, out);
    out.size_class_count = size_class.count;
    for (&counters.classes, 0..) |*class, i| {
        const page_count = slab.pages.page_counts[i].load(.monotonic);
        out.size_class[i] = .{
            .slot_bytes = size_class.slotBytes(@intCast(i)),
            .page_count = page_count,
            .slots_total = @as(u64, page_count) * size_class.slotCount(@intCast(i)),
            .slots_live = class.live.get(),
            .bytes_requested = class.requested.get(),
            .evictions = class.evictions.get(),
        };
    }
}

fn readMemory(slab: *Slab, out: *SlabStats) void {
    const residency = &slab.arena.residency;
    inline for (@typeInfo(@TypeOf(residency.counters)).@"struct".field_names) |name| {
        @field(out, name) = @field(residency.counters, name).load(.monotonic);
    }
    const disk_state = slab.arena.probe.peek();
    out.disk_frozen = @intFromBool(disk_state == .frozen);
    out.disk_read_only = @intFromBool(disk_state == .read_only);
    out.head_bytes = @as(u64, slab.pages.headPageCount()) * size_class.page_bytes;
    out.memory_bytes_max = if (residency.hasFile()) residency.bytes_max else out.arena_bytes;
    out.memory_bytes = if (residency.hasFile())
        residency.count.load(.monotonic) * size_class.granule_bytes
    else
        out.arena_bytes - out.pages_free * size_class.page_bytes;
}

pub const PageInfo = extern struct { slots_taken: u32, size_class: u16, is_draining: u16 };
pub const size_class_none = std.math.maxInt(u16);

/// Describe the pages from `first` on and return their count. Lock-free, so not a snapshot.
pub fn readPages(slab: *Slab, first: u32, out: []PageInfo) u32 {
    const total = slab.arena.pageCount();
    if (first >= total) return 0;
    const count = @min(out.len, total - first);
    for (out[0..count], first..) |*info, at| {
        const index: u32 = @intCast(at);
        const page = &slab.pages.table.items[index];
        const class = page.class.load(.acquire);
        info.* = .{ .slots_taken = 0, .size_class = size_class_none, .is_draining = 0 };
        if (class >= size_class.count) continue;
        info.size_class = class;
        info.is_draining = @intFromBool(page.draining.load(.monotonic));
        // A page that changes class concurrently may have more free bits than this class has slots.
        info.slots_taken = size_class.slotCount(class) -| slab.pages.freeCount(index, class);
    }
    return @intCast(count);
}

comptime {
    std.debug.assert(@sizeOf(PageInfo) == 8);
    std.debug.assert(size_class.count <= size_class_count_max);
}
