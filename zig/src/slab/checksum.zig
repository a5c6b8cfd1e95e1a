//! Integrity checks for stored objects: header checksum, header bounds and body checksum.
//!
//! The header checksum is seeded with the arena's secret key and the object's location, so a header
//! written elsewhere or forged inside a body does not pass. The key's SipHash must match too.
//! Fields that change without the lock or are meaningless to another process are excluded: saved
//! hits, marks, state, links and the prefetched flag.
//!
//! Corrupt objects are handled in maintenance/corruption_check.zig and
//! maintenance/recovery_scan.zig.

const std = @import("std");
const crc32c = @import("../crc32c.zig");
const object_layout = @import("../arena/object_layout.zig");
const slot_allocator = @import("../arena/slot_allocator.zig");
const size_class = @import("../size_class.zig");
const Entry = @import("../disk/granule_checksums.zig").Entry;
const Slab = @import("slab.zig").Slab;
const Object = object_layout.Object;
const Location = object_layout.Location;
const Extent = object_layout.Extent;
const ExtentHeader = object_layout.ExtentHeader;
const TableHeader = object_layout.TableHeader;
const unit_bytes = object_layout.unit_bytes;

/// Extent tables double in size, so no body can have a longer chain of them.
const tables_max = 32;

/// Update the checksum of a header that is final or was just changed under the slab lock.
pub fn update(slab: *Slab, object: *Object) void {
    object.header_crc32c = checksum(slab, object);
}

/// Invalidate the checksum of a removed object, so that a single flipped bit on disk cannot bring
/// it back. Requires the slab lock.
pub fn invalidate(object: *Object) void {
    object.header_crc32c = ~object.header_crc32c;
}

/// Range of header bytes that change only under the slab lock. Status and flags are added to it.
const checksummed_start = @offsetOf(Object, "body_crc32c");
const checksummed_end = @offsetOf(Object, "last_modified_word") + 4;

fn checksum(slab: *Slab, object: *const Object) u32 {
    const bytes: [*]const u8 = @ptrCast(object);
    const place = [_]u32{
        slab.locationOf(object).page,
        slab.locationOf(object).unit,
        object.size_class,
        object.generation.load(.monotonic) ^ object.owner,
    };
    var sum = crc32c.extend(slab.checksum_seed, std.mem.asBytes(&place));
    sum = crc32c.extend(sum, bytes[checksummed_start..checksummed_end]);
    const code = object.code_word.load(.monotonic) & ~object_layout.flag_prefetched;
    sum = crc32c.extend(sum, std.mem.asBytes(&code));
    sum = crc32c.extend(sum, bytes[object_layout.header_bytes..object.headLength()]);
    const extents = slab.extentHeaderIfAny(object) orelse return sum;
    sum = crc32c.extend(sum, std.mem.asBytes(extents));
    return crc32c.extend(sum, std.mem.sliceAsBytes(slab.extents(object)));
}

/// Whether a head slot holds an intact header. Every offset is bounds-checked before use, so the
/// slot may contain arbitrary bytes. The header must not change during the call.
pub fn isHeaderIntact(slab: *Slab, object: *const Object, class: u8) bool {
    if (object.size_class != class or object.generation.load(.monotonic) == 0) return false;
    const slot_bytes = size_class.slotBytes(class);
    const head = object.headLength();
    if (object.key_length == 0 or object.key_length > object_layout.key_bytes_max) return false;
    if (head > slot_bytes) return false;
    if (@as(u32, object.etag_offset) + object.etag_length > object.headers_length) return false;
    // The length of a body in extents is in the extent header, so validate that first.
    if (object.hasExtents() and !areExtentsInside(slab, object, slot_bytes)) return false;
    const length = object.bodyLength();
    if (object.filled() != length or length > slab.arena.bytes.len) return false;
    if (!object.hasExtents() and head + length > slot_bytes) return false;
    if (object.header_crc32c != checksum(slab, object)) return false;
    return slab.hashKey(object.key()).lo == object.hash;
}

fn areExtentsInside(slab: *Slab, object: *const Object, slot_bytes: usize) bool {
    const offset = std.mem.alignForward(usize, object.headLength(), 8);
    if (offset + @sizeOf(ExtentHeader) > slot_bytes) return false;
    const header = slab.extentHeader(object);
    const inline_bytes = @as(u64, header.inline_capacity) * @sizeOf(Extent);
    if (offset + @sizeOf(ExtentHeader) + inline_bytes > slot_bytes) return false;
    var bound = header.inline_capacity;
    var table = header.table.load(.monotonic);
    for (0..tables_max + 1) |depth| {
        if (table == 0) break;
        if (depth == tables_max) return false;
        const class = extentClass(slab, .ofGranule(table)) orelse return false;
        const external = slab.tableAt(table);
        const bytes = @sizeOf(TableHeader) + @as(u64, external.capacity) * @sizeOf(Extent);
        if (bytes > size_class.slotBytes(class)) return false;
        if (depth == 0) bound = external.capacity;
        table = external.previous;
    }
    if (header.count.load(.monotonic) > bound) return false;
    var end: u32 = 0;
    for (slab.extents(object)) |extent| {
        const class = extentClass(slab, extent.location()) orelse return false;
        const units: u32 = @intCast(size_class.slotBytes(class) / unit_bytes);
        if (extent.end -% end != units) return false;
        end = extent.end;
    }
    return @as(u64, end) * unit_bytes >= object.bodyLength();
}

/// Return the class of an extent slot, or null if `location` is not one.
fn extentClass(slab: *Slab, location: Location) ?u8 {
    if (location.page >= slab.arena.pageCount()) return null;
    const class = slab.pages.classOf(location);
    if (class >= size_class.count or size_class.isHead(class)) return null;
    return if (slot_allocator.slotOf(location, class) == null) null else class;
}

/// Whether the body matches its checksum. Reads the entire body and may block on the disk. The
/// caller must hold a pin. With `.granules`, the granules are also verified, and get their missing
/// checksums.
pub fn isBodyIntact(slab: *Slab, object: *Object, scope: enum { body, granules }) bool {
    const length = object.bodyLength();
    const residency = &slab.arena.residency;
    var offset: u64 = 0;
    var sum: u32 = 0;
    while (offset < length) {
        const chunk = slab.chunkAt(object, offset);
        if (chunk.len == 0) return false;
        const borrowed = if (object.hasExtents())
            residency.borrow(chunk) orelse return false
        else
            null;
        defer if (borrowed) |span| residency.release(span);
        const has_granules = scope == .granules and object.hasExtents() and residency.hasFile();
        sum = if (has_granules)
            verifyGranules(slab, chunk, sum) orelse return false
        else
            crc32c.extend(sum, chunk);
        offset += chunk.len;
    }
    return sum == object.body_crc32c;
}

/// Return `body_crc32c` extended by the resident data of an extent, or null if a granule is
/// corrupt.
fn verifyGranules(slab: *Slab, extent: []const u8, body_crc32c: u32) ?u32 {
    const arena = &slab.arena;
    var sum = body_crc32c;
    var granules = std.mem.window(u8, extent, size_class.granule_bytes, size_class.granule_bytes);
    while (granules.next()) |granule| {
        const offset = arena.residency.offsetOf(granule);
        const found: Entry = .{ .crc32c = crc32c.of(granule), .length = @intCast(granule.len) };
        const recorded = arena.checksums.get(offset);
        if (recorded.length != 0 and recorded != found) return null;
        if (recorded.length == 0 and arena.probe.isWritable()) arena.checksums.set(offset, found);
        sum = crc32c.combine(sum, found.crc32c, found.length);
    }
    arena.residency.markVerified(extent);
    return sum;
}

comptime {
    // No field in the checksummed range may change without the lock.
    std.debug.assert(
        @offsetOf(Object, "hash") == checksummed_start + 4 and
            checksummed_end == @offsetOf(Object, "header_crc32c"),
    );
    std.debug.assert(checksummed_end - checksummed_start == 48);
}
