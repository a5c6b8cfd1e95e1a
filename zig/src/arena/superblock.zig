//! Superblock of a cache file, which determines whether the file's contents can be reused.
//!
//! Two checksummed copies are written alternately, so a crash during a write leaves the other
//! intact.
//!
//! Uploads exist only in this file, so it has two versions. Raising `schema` discards the cached
//! responses, and keeps the uploads. `layout` covers what is needed to find an upload, and a file
//! with another layout is not opened. The positions of the superblock's first fields never change.

const std = @import("std");
const c = @import("c");
const crc32c = @import("../crc32c.zig");
const size_class = @import("../size_class.zig");
const Object = @import("object_layout.zig").Object;
const wall_clock_offset = @import("../wall_clock_offset.zig");

const magic: u64 = 0x314245_4152434e; // "NCRAEB1" in memory order
/// Mirrored in neuro/config/data_files.py.
const schema: u32 = 7;
/// Replaces the schema of a file whose cached responses are unusable, until a scan removes them.
const schema_discarded: u32 = 0;
pub const spacing = 4096;
pub const area_bytes = 2 * spacing;
/// If the clock went back further than this, expired responses would be fresh, so all are dropped.
const clock_tolerance_s = 60;
/// A file counts as damaged after this many unfinished recovery scans (a bad sector or a bug).
const attempts_max = 5;
/// Generation increments at startup. The first exceeds the fills between two heartbeats; the second
/// covers a host crash, which loses about 30 s of heartbeats.
const generation_step_killed: u32 = 1 << 20;
const generation_step_crashed: u32 = 1 << 26;

pub const State = enum(u32) {
    /// The file is in use, or its process died.
    running = 0,
    /// Closed, but possibly not yet written to disk.
    closed = 1,
    /// Closed and synced to disk.
    synced = 2,
};

/// State in which the cache file was found when it was opened. Mirrored in neurocache.h.
pub const PreviousState = enum(u16) {
    /// A new file or an anonymous arena.
    none = 0,
    clean = 1,
    killed = 2,
    crashed = 3,
};

/// Why the cached responses in a file are discarded. Mirrored in neurocache.h.
pub const DiscardReason = enum(u16) { none = 0, old_schema = 1, clock_back = 2 };

/// Why a file cannot be opened.
pub const Unusable = error{ OtherFormat, Damaged };

pub const Superblock = extern struct {
    magic: u64 = magic,
    schema: u32 = schema,
    layout: u32,
    arena_bytes: u64,
    hash_key: [2]u64,
    boot_id: [2]u64,
    sequence: u64 = 0,
    /// Wall-clock time of the last heartbeat, in seconds.
    written_s: u64,
    /// Generation of the newest object at the last heartbeat.
    generation: u32 = 0,
    state: u32 = @backingInt(State.running),
    /// Set after a host crash, until every object has been marked unverified.
    is_suspect: u16 = 0,
    /// Number of recovery scans started since the last one finished.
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

    /// Return a value that identifies this version of the superblock of this cache file.
    pub fn stamp(self: *const Superblock) u64 {
        return self.sequence << 32 | self.crc32c;
    }

    /// Write the superblock over the older of the two copies in `area`.
    pub fn commit(self: *Superblock, area: []u8) void {
        self.sequence += 1;
        self.written_s = wallSeconds();
        self.crc32c = self.checksum();
        const offset: usize = if (self.sequence % 2 == 0) 0 else spacing;
        @memcpy(area[offset..][0..@sizeOf(Superblock)], std.mem.asBytes(self));
        const shift = Shift.init(wall_clock_offset.current());
        @memcpy(area[offset + @sizeOf(Superblock) ..][0..@sizeOf(Shift)], std.mem.asBytes(&shift));
    }

    /// Return the newest intact copy and set `shift` from it, or return null if both are corrupt.
    pub fn read(area: []const u8, shift: *Shift) ?Superblock {
        var best: ?Superblock = null;
        for (0..2) |copy| {
            var block: Superblock = undefined;
            @memcpy(std.mem.asBytes(&block), area[copy * spacing ..][0..@sizeOf(Superblock)]);
            if (block.magic != magic or block.crc32c != block.checksum()) continue;
            if (best != null and block.sequence < best.?.sequence) continue;
            best = block;
            @memcpy(
                std.mem.asBytes(shift),
                area[copy * spacing + @sizeOf(Superblock) ..][0..@sizeOf(Shift)],
            );
        }
        return best;
    }

    /// Fail if this version cannot safely read the file's uploads.
    pub fn checkUsable(self: *const Superblock) Unusable!void {
        if (self.schema > schema or self.layout != layoutChecksum()) return error.OtherFormat;
        if (self.attempts >= attempts_max) return error.Damaged;
    }

    /// Adopt the file's clock offset, and mark its cached responses if they must be discarded.
    pub fn checkResponses(self: *Superblock, shift: Shift) DiscardReason {
        const is_adopted = wall_clock_offset.adopt(shift.read());
        if (!is_adopted or self.written_s > wallSeconds() + clock_tolerance_s) {
            self.schema = schema_discarded;
        }
        if (self.schema == schema_discarded) return .clock_back;
        return if (self.hasUnusableResponses()) .old_schema else .none;
    }

    /// Whether the recovery scan must restore only the uploads.
    pub fn hasUnusableResponses(self: *const Superblock) bool {
        return self.schema != schema;
    }

    /// Record that the removal of the unusable responses is durable.
    pub fn finishDiscard(self: *Superblock) void {
        self.schema = schema;
    }

    /// Return how the previous process has left the file.
    pub fn classify(self: *const Superblock) PreviousState {
        if (self.is_suspect != 0) return .crashed;
        const boot_id = bootId();
        const is_same_boot = std.mem.eql(u64, &boot_id, &self.boot_id) and
            boot_id[0] | boot_id[1] != 0;
        if (self.state == @backingInt(State.synced)) return .clean;
        if (!is_same_boot) return .crashed;
        return if (self.state == @backingInt(State.closed)) .clean else .killed;
    }

    /// Mark the file as in use by this process, and skip generations that may have been used.
    pub fn takeOver(self: *Superblock, previous: PreviousState) void {
        self.boot_id = bootId();
        self.state = @backingInt(State.running);
        self.is_suspect = @intFromBool(previous == .crashed);
        self.generation +%= if (previous == .crashed)
            generation_step_crashed
        else
            generation_step_killed;
    }
};

/// Offset from stored timestamps to wall-clock time (wall_clock_offset.zig). Follows each copy.
pub const Shift = extern struct {
    seconds: i64 = 0,
    crc32c: u32 = 0,
    unused: u32 = 0,

    fn init(seconds: i64) Shift {
        return .{ .seconds = seconds, .crc32c = crc32c.of(std.mem.asBytes(&seconds)) };
    }

    /// Return the offset in seconds, or 0 if none was written.
    fn read(self: *const Shift) i64 {
        return if (self.crc32c == crc32c.of(std.mem.asBytes(&self.seconds))) self.seconds else 0;
    }
};

/// Return a checksum of the on-disk layout: the size classes and the object header fields.
fn layoutChecksum() u32 {
    var sum = crc32c.of(&.{ size_class.head_count, size_class.count });
    for (0..size_class.count) |class| {
        const bytes: u32 = @intCast(size_class.slotBytes(@intCast(class)));
        sum = crc32c.extend(sum, std.mem.asBytes(&bytes));
    }
    inline for (@typeInfo(Object).@"struct".field_names) |name| {
        const offset: u32 = @offsetOf(Object, name);
        // A version that takes the history for padding can use the same file.
        const label = comptime if (std.mem.eql(u8, name, "history_word")) "padding" else name;
        sum = crc32c.extend(crc32c.extend(sum, label), std.mem.asBytes(&offset));
    }
    return sum;
}

/// Return a hash of the kernel's boot id, or zeros if it is unavailable.
fn bootId() [2]u64 {
    const file = std.c.open("/proc/sys/kernel/random/boot_id", .{
        .ACCMODE = .RDONLY,
        .CLOEXEC = true,
    });
    if (file < 0) return .{ 0, 0 };
    defer _ = std.c.close(file);
    var text: [36]u8 = @splat(0);
    if (std.c.read(file, &text, text.len) != text.len) return .{ 0, 0 };
    return .{
        std.hash.Wyhash.hash(1, &text),
        std.hash.Wyhash.hash(2, &text),
    };
}

pub fn wallSeconds() u64 {
    return @intCast(@max(0, c.time(null)));
}

comptime {
    std.debug.assert(@sizeOf(Superblock) == 88);
}
