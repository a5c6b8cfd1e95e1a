//! The superblock: what must be known about an arena file before a byte of it is believed.
//!
//! Owns: its layout, the choice between its two copies and the judgement on what was found. Never: the
//! mapping (arena.zig) or objects. Written alternately to A and B, each with its checksum: a process that
//! dies while it writes one leaves the other.

const std = @import("std");
const crc32c = @import("../crc32c.zig");
const size_class = @import("../size_class.zig");
const Object = @import("object.zig").Object;
const steady = @import("../monotonic_clock.zig");
const c = std.c;

const magic: u64 = 0x314245_4152434e; // "NCRAEB1" in memory order
const schema: u32 = 5;
pub const spacing = 4096;
pub const area_bytes = 2 * spacing;
/// A clock that stands further back than this makes expired objects fresh again: they are dropped.
const clock_tolerance_s = 60;
/// A file whose reading ends the process again and again (a bad sector, a fault of ours) is given up.
const attempts_max = 5;
/// Fills between two heartbeats are fewer than this; a machine crash loses about 30 s of heartbeats.
const generation_step_killed: u32 = 1 << 20;
const generation_step_crashed: u32 = 1 << 26;

pub const State = enum(u32) {
    /// A process has the arena, or died with it.
    running = 0,
    /// Closed; the system may not have written everything to the disk yet.
    closed = 1,
    /// Closed, and on the disk.
    synced = 2,
};

/// NC_ATTACH_*: what was found when the arena was opened.
pub const Previous = enum(u32) {
    /// A new file, or memory without one.
    none = 0,
    clean = 1,
    killed = 2,
    crashed = 3,
    other_schema = 4,
    other_layout = 5,
    other_size = 6,
    damaged = 7,
    clock_back = 8,
    gave_up = 9,

    pub fn isKept(self: Previous) bool {
        return self == .clean or self == .killed or self == .crashed;
    }
};

pub const Superblock = extern struct {
    magic: u64 = magic,
    schema: u32 = schema,
    layout: u32,
    arena_bytes: u64,
    hash_key: [2]u64,
    boot_id: [2]u64,
    sequence: u64 = 0,
    /// Wall clock of the last heartbeat.
    written_s: u64,
    /// Generation of the newest object at the last heartbeat.
    generation: u32 = 0,
    state: u32 = @backingInt(State.running),
    /// Since a machine crash not every object has been marked as unverified.
    is_suspect: u16 = 0,
    /// Scans that were begun since one has ended.
    attempts: u16 = 0,
    crc32c: u32 = 0,

    pub fn init(arena_bytes: u64, hash_key: [2]u64) Superblock {
        return .{
            .layout = layoutChecksum(),
            .arena_bytes = arena_bytes,
            .hash_key = hash_key,
            .boot_id = bootId(),
            .written_s = wallSeconds(),
        };
    }

    fn checksum(self: *const Superblock) u32 {
        return crc32c.of(std.mem.asBytes(self)[0..@offsetOf(Superblock, "crc32c")]);
    }

    /// Writes the copy whose turn it is.
    pub fn commit(self: *Superblock, area: []u8) void {
        self.sequence += 1;
        self.written_s = wallSeconds();
        self.crc32c = self.checksum();
        const offset: usize = if (self.sequence % 2 == 0) 0 else spacing;
        @memcpy(area[offset..][0..@sizeOf(Superblock)], std.mem.asBytes(self));
        const shift = Shift.init(steady.current());
        @memcpy(area[offset + @sizeOf(Superblock) ..][0..@sizeOf(Shift)], std.mem.asBytes(&shift));
    }

    /// The newer of the copies that are whole; null when none is.
    pub fn read(area: []const u8, shift: *Shift) ?Superblock {
        var best: ?Superblock = null;
        for (0..2) |copy| {
            var block: Superblock = undefined;
            @memcpy(std.mem.asBytes(&block), area[copy * spacing ..][0..@sizeOf(Superblock)]);
            if (block.magic != magic or block.crc32c != block.checksum()) continue;
            if (best != null and block.sequence < best.?.sequence) continue;
            best = block;
            @memcpy(std.mem.asBytes(shift), area[copy * spacing + @sizeOf(Superblock) ..][0..@sizeOf(Shift)]);
        }
        return best;
    }

    /// What the arena is to a process that starts now with so many bytes.
    pub fn judge(self: *const Superblock, arena_bytes: u64, shift: Shift) Previous {
        if (self.schema != schema) return .other_schema;
        if (self.layout != layoutChecksum()) return .other_layout;
        if (self.arena_bytes != arena_bytes) return .other_size;
        if (self.written_s > wallSeconds() + clock_tolerance_s or !steady.adopt(shift.read())) return .clock_back;
        if (self.attempts >= attempts_max) return .gave_up;
        if (self.is_suspect != 0) return .crashed;
        const boot_id = bootId();
        const is_same_boot = std.mem.eql(u64, &boot_id, &self.boot_id) and boot_id[0] | boot_id[1] != 0;
        if (self.state == @backingInt(State.synced)) return .clean;
        if (!is_same_boot) return .crashed;
        return if (self.state == @backingInt(State.closed)) .clean else .killed;
    }

    /// Takes over what was found: a running arena of this process.
    pub fn takeOver(self: *Superblock, previous: Previous) void {
        self.boot_id = bootId();
        self.state = @backingInt(State.running);
        self.is_suspect = @intFromBool(previous == .crashed);
        self.generation +%= if (previous == .crashed) generation_step_crashed else generation_step_killed;
    }
};

/// Behind each copy: what the moments in objects lack to those of the wall clock (monotonic_clock.zig).
pub const Shift = extern struct {
    seconds: i64 = 0,
    crc32c: u32 = 0,
    unused: u32 = 0,

    fn init(seconds: i64) Shift {
        return .{ .seconds = seconds, .crc32c = crc32c.of(std.mem.asBytes(&seconds)) };
    }

    /// None where none was written.
    fn read(self: *const Shift) i64 {
        return if (self.crc32c == crc32c.of(std.mem.asBytes(&self.seconds))) self.seconds else 0;
    }
};

/// Of everything that must be equal for old bytes to mean the same: size classes and header fields.
fn layoutChecksum() u32 {
    var sum = crc32c.of(&.{ size_class.head_count, size_class.count });
    for (0..size_class.count) |class| {
        const bytes: u32 = @intCast(size_class.slotBytes(@intCast(class)));
        sum = crc32c.extend(sum, std.mem.asBytes(&bytes));
    }
    inline for (@typeInfo(Object).@"struct".field_names) |name| {
        const offset: u32 = @offsetOf(Object, name);
        sum = crc32c.extend(crc32c.extend(sum, name), std.mem.asBytes(&offset));
    }
    return sum;
}

/// Differs after each start of the machine; zero when the system does not tell.
fn bootId() [2]u64 {
    const file = c.open("/proc/sys/kernel/random/boot_id", .{ .ACCMODE = .RDONLY, .CLOEXEC = true });
    if (file < 0) return .{ 0, 0 };
    defer _ = c.close(file);
    var text: [36]u8 = @splat(0);
    if (c.read(file, &text, text.len) != text.len) return .{ 0, 0 };
    return .{
        std.hash.Wyhash.hash(1, &text),
        std.hash.Wyhash.hash(2, &text),
    };
}

pub fn wallSeconds() u64 {
    return @intCast(@max(0, time(null)));
}

extern "c" fn time(out: ?*c_long) c_long;

comptime {
    std.debug.assert(@sizeOf(Superblock) == 88);
}
