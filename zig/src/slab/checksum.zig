//! Seals: the checksums by which a stored object is known to be whole.
//!
//! Owns: what the header's checksum covers, the bounds that a header must keep, and the check of a body.
//! Never: decides what becomes of a damaged object (see quarantine.zig and recovery_scan.zig).
//!
//! The header's checksum starts from the arena's secret key and the object's place, so a header that was
//! written elsewhere, or imitated by the bytes of a body, does not pass; the key's SipHash must agree too.
//! Not covered is what changes without a lock or means nothing in another process: pins, visited, marks,
//! state, links, and the flag that a hit clears.

const std = @import("std");
const crc32c = @import("../crc32c.zig");
const object_module = @import("../arena/object.zig");
const pages_module = @import("../arena/pages.zig");
const size_class = @import("../size_class.zig");
const Slab = @import("slab.zig").Slab;
const Object = object_module.Object;
const Extent = object_module.Extent;
const ExtentHeader = object_module.ExtentHeader;
const TableHeader = object_module.TableHeader;
const unit_bytes = object_module.unit_bytes;

/// Tables double: more of them than this no body can have.
const tables_max = 32;

/// Seals a header whose fields are final, or have just been changed under the slab's lock.
pub fn seal(slab: *Slab, object: *Object) void {
    object.header_crc32c = checksum(slab, object);
}

/// Locked. An object that left the index: one bit that flips on the disk must not be enough to bring it back.
pub fn spoil(object: *Object) void {
    object.header_crc32c = ~object.header_crc32c;
}

/// Fields that do not change without the slab's lock; status and flags are added to them.
const sealed_start = @offsetOf(Object, "body_crc32c");
const sealed_end = @offsetOf(Object, "last_modified_word") + 4;

fn checksum(slab: *Slab, object: *const Object) u32 {
    const bytes: [*]const u8 = @ptrCast(object);
    const place = [_]u32{ slab.refOf(object), object.size_class, object.generation.load(.monotonic) };
    var sum = crc32c.extend(slab.seal_seed, std.mem.asBytes(&place));
    sum = crc32c.extend(sum, bytes[sealed_start..sealed_end]);
    const code = object.code_word.load(.monotonic) & ~object_module.flag_prefetched;
    sum = crc32c.extend(sum, std.mem.asBytes(&code));
    sum = crc32c.extend(sum, bytes[object_module.header_bytes..object.headLength()]);
    const extents = slab.extentHeaderIfAny(object) orelse return sum;
    sum = crc32c.extend(sum, std.mem.asBytes(extents));
    return crc32c.extend(sum, std.mem.sliceAsBytes(slab.extents(object)));
}

/// Whether a slot of a head page begins with a header that is whole. Looks at nothing before it knows that
/// it is inside the arena, so any bytes may stand there. The caller knows that nobody changes the header.
pub fn isHeaderWhole(slab: *Slab, object: *const Object, class: u8) bool {
    if (object.size_class != class or object.generation.load(.monotonic) == 0) return false;
    const slot_bytes = size_class.slotBytes(class);
    const head = object.headLength();
    if (object.key_length == 0 or object.key_length > object_module.key_bytes_max) return false;
    if (head > slot_bytes) return false;
    if (@as(u32, object.etag_offset) + object.etag_length > object.fields_length) return false;
    // The length of a body in extents stands behind the strings.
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
        const class = extentClass(slab, table) orelse return false;
        const external: *const TableHeader = @ptrCast(slab.pages.object(table));
        const bytes = @sizeOf(TableHeader) + @as(u64, external.capacity) * @sizeOf(Extent);
        if (bytes > size_class.slotBytes(class)) return false;
        if (depth == 0) bound = external.capacity;
        table = external.previous;
    }
    if (header.count.load(.monotonic) > bound) return false;
    var end: u32 = 0;
    for (slab.extents(object)) |extent| {
        const class = extentClass(slab, extent.ref) orelse return false;
        const units: u32 = @intCast(size_class.slotBytes(class) / unit_bytes);
        if (extent.end -% end != units) return false;
        end = extent.end;
    }
    return @as(u64, end) * unit_bytes >= object.bodyLength();
}

/// The class of an extent slot; null when the reference names none.
fn extentClass(slab: *Slab, ref: u32) ?u8 {
    const page = pages_module.pageOf(ref);
    if (page == 0 or page >= slab.arena.pageCount()) return null;
    const class = slab.pages.classOf(ref);
    if (class >= size_class.count or size_class.isHead(class)) return null;
    return if (pages_module.slotOf(ref, class) == null) null else class;
}

/// Whether the body is the one that was written. Reads all of it, and waits for what is on the disk; the caller
/// holds a pin.
pub fn isBodyWhole(slab: *Slab, object: *Object) bool {
    const length = object.bodyLength();
    const residency = &slab.arena.residency;
    var offset: u64 = 0;
    var sum: u32 = 0;
    while (offset < length) {
        const chunk = slab.chunkAt(object, offset);
        if (chunk.len == 0) return false;
        const borrowed = if (object.hasExtents()) residency.borrow(chunk) orelse return false else null;
        sum = crc32c.extend(sum, chunk);
        if (borrowed) |span| residency.giveBack(span);
        offset += chunk.len;
    }
    return sum == object.body_crc32c;
}

comptime {
    // Between the two ends stands nothing that changes without a lock.
    std.debug.assert(@offsetOf(Object, "hash") == sealed_start + 4 and sealed_end == @offsetOf(Object, "header_crc32c"));
    std.debug.assert(sealed_end - sealed_start == 48);
}
