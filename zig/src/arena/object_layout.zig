//! Layout of a cached object: the 80-byte object header at the start of each head slot.
//!
//! The header is followed by the key, the response headers (`headers`), their subset for 304
//! responses (`headers_304`), opaque metadata, and then the body or an extent table. A hit reads
//! only two cache lines of header plus the key. Extents are resolved in slab/slab.zig.
//!
//! Once an object is LIVE, only its atomics change: freshness, history, flags and links.
//! To get a consistent view of a fill, load `state` (acquire) before `filled` and
//! `bodyLength`. The length of a LIVE body is `filled`. A FILLING object is in no queue, so its
//! links hold the declared length.
//!
//! The order and offsets of the fields of `Object` are part of the cache file format (see
//! superblock.zig).

const std = @import("std");
const wall_clock_offset = @import("../wall_clock_offset.zig");
const size_class = @import("../size_class.zig");
const Atomic = std.atomic.Value;
const History = @import("change_history.zig").History;
const Node = @import("../eviction/list.zig").Node;
const Traits = @import("../eviction/miss_cost.zig").Traits;

/// 128-bit SipHash of a cache key.
pub const Hash = extern struct {
    lo: u64,
    hi: u64,
};

/// Mirrors NC_STATE_*. DEAD means an aborted fill. A pinned object that is evicted or deleted stays
/// LIVE, because its bytes are intact; it only leaves the index.
pub const State = enum(u8) { free = 0, filling = 1, live = 2, dead = 3 };

pub const unit_bytes = 64;
pub const page_units: u32 = size_class.page_bytes / unit_bytes;
pub const header_bytes = @sizeOf(Object);
pub const length_unknown = std.math.maxInt(u64);
pub const key_bytes_max = 16384;
/// Size limit for each of fields, fields_304 and meta, whose lengths are 16-bit.
pub const part_bytes_max = 65535;

/// The extent table of a body must fit in one page. Mirrors NC_BODY_BYTES_MAX.
pub const body_bytes_max = 64 << 30;
/// Prefix of the keys of the object API: OBJECT_PREFIX in neuro/engine/cache/key.py.
const upload_prefix = "cache:";

/// The position of a slot in the arena. Extents are stored as granule numbers, and heads are
/// usually named by a reference (head_pages.zig). Both have 32 bits.
pub const Location = packed struct(u64) {
    /// Offset within the page, in 64-byte units.
    unit: u14,
    page: u32,
    unused: u18 = 0,

    pub inline fn ofOffset(bytes: u64) Location {
        return @bitCast(bytes / unit_bytes);
    }
    pub inline fn ofGranule(number: u32) Location {
        return ofOffset(@as(u64, number) * size_class.granule_bytes);
    }
    pub inline fn offset(self: Location) u64 {
        return @as(u64, @bitCast(self)) *% unit_bytes;
    }
    pub fn granule(self: Location) u32 {
        return @intCast(self.offset() / size_class.granule_bytes);
    }
    /// Return the low bits, which tell an object from its copies in the removal journal.
    pub fn tag(self: Location) u32 {
        return @truncate(@as(u64, @bitCast(self)));
    }
};

pub const flag_no_direct_hit: u16 = 1 << 0;
pub const flag_authorized_ok: u16 = 1 << 1;
pub const flag_bodiless: u16 = 1 << 2;
pub const flag_prefetched: u16 = 1 << 3;
/// The object is a Vary marker, whose body describes how to build variant keys.
pub const flag_variants: u16 = 1 << 4;
/// The metadata ends with cache tags (see slab/purge/purge.zig).
pub const flag_tagged: u16 = 1 << 6;
/// Set by a soft purge and cleared by a successful revalidation.
pub const flag_soft_purged: u16 = 1 << 5;
/// Flags share a 16-bit word with the status code, which is stored minus 100.
const flag_bits = 7;
/// The object may be served regardless of request cookies. The flag word is full, so this bit is
/// stored at the same position in `marks`.
pub const flag_any_cookie: u16 = 1 << 7;
pub const flags_mask: u16 = (1 << flag_bits) - 1 | flag_any_cookie;

pub const mark_indexed: u8 = 1 << 0;
pub const mark_extents: u8 = 1 << 1;
/// The object is corrupt, and its slots are not reused until the next restart.
pub const mark_quarantined: u8 = 1 << 2;
/// Recovered from an earlier process. The body must be verified before it is served.
pub const mark_unverified: u8 = 1 << 3;

/// The object was relocated, and its copy owns the extents that did not move. `inline_filled` holds
/// the reference of the copy.
pub const mark_moved: u8 = 1 << 4;
/// The body is corrupt or unreadable, and is never served again.
pub const mark_damaged: u8 = 1 << 5;
/// The object is not evicted first when it has expired, because it may be served stale.
pub const mark_retained: u8 = 1 << 6;
/// Storage for `flag_any_cookie`.
pub const mark_any_cookie: u8 = flag_any_cookie;

pub const Object = extern struct {
    generation: Atomic(u32),
    /// The ID of the site that fetched the response, or 0 for an upload; see `isFor`.
    owner: u32,
    state_word: Atomic(u8),
    /// The hit count at the last clean shutdown. The current one is in access_counters.zig.
    saved_hits: u8,
    size_class: u8,
    marks: Atomic(u8),
    body_crc32c: u32,
    /// Low half of the key's hash. Lookups also compare the full key.
    hash: u64,
    /// Bytes written to an inline body. Bodies in extents use `ExtentHeader.filled`.
    inline_filled: Atomic(u32),
    key_length: u16,
    headers_length: u16,
    headers_304_length: u16,
    meta_length: u16,
    etag_offset: u16,
    etag_length: u16,
    born_word: Atomic(u32),
    expires_word: Atomic(u32),
    stale_while_revalidate_word: Atomic(u32),
    stale_if_error_word: Atomic(u32),
    last_modified_word: u32,
    header_crc32c: u32,
    /// See `next` and `prev`. While FILLING, the low and high halves of the declared length.
    link_next: Atomic(u32),
    link_prev: Atomic(u32),
    /// Together with the links, these two form an eviction/list.zig node.
    traits: Traits,
    frequency: u16,
    /// See `history`.
    history_word: Atomic(u16),
    /// Flags in the low bits, status code in the high bits.
    code_word: Atomic(u16),

    /// Whether the site with this ID may use the object. Any other must treat it as absent.
    pub fn isFor(self: *const Object, owner: u32) bool {
        return self.owner == owner or self.owner == 0;
    }

    fn part(self: *const Object, offset: usize, length: usize) []const u8 {
        const base: [*]const u8 = @ptrCast(self);
        return base[header_bytes + offset ..][0..length];
    }
    pub fn key(self: *const Object) []const u8 {
        return self.part(0, self.key_length);
    }
    /// Return the response header lines, each ending in CRLF. Framing headers, Age, Cache-Status
    /// and Connection are excluded.
    pub fn headers(self: *const Object) []const u8 {
        return self.part(self.key_length, self.headers_length);
    }
    /// Return the header lines to send in a 304 response.
    pub fn headers304(self: *const Object) []const u8 {
        return self.part(
            @as(usize, self.key_length) + self.headers_length,
            self.headers_304_length,
        );
    }
    pub fn meta(self: *const Object) []const u8 {
        const before = @as(usize, self.key_length) + self.headers_length + self.headers_304_length;
        return self.part(before, self.meta_length);
    }
    /// Return the ETag including quotes and any W/ prefix, or an empty slice if there is none.
    pub fn etag(self: *const Object) []const u8 {
        return self.headers()[self.etag_offset..][0..self.etag_length];
    }
    /// Return the size of the object header and strings, after which the body or extent header
    /// starts.
    pub fn headLength(self: *const Object) usize {
        return header_bytes + @as(usize, self.key_length) + self.headers_length +
            self.headers_304_length + self.meta_length;
    }
    /// Return the body length in bytes, or `length_unknown` for an aborted fill or a fill without a
    /// declared length.
    pub fn bodyLength(self: *const Object) u64 {
        if (self.state() == .filling) {
            // Links are overwritten (release) only after the state leaves FILLING. If the state is
            // still FILLING after these loads, they returned the declared length.
            const low: u64 = self.link_next.load(.acquire);
            const high: u64 = self.link_prev.load(.acquire);
            if (self.state() == .filling) return high << 32 | low;
        }
        return if (self.state() == .live) self.filled() else length_unknown;
    }
    /// Store the declared body length. Call before the state becomes FILLING.
    pub fn setDeclaredLength(self: *Object, length: u64) void {
        self.link_next.store(@truncate(length), .monotonic);
        self.link_prev.store(@truncate(length >> 32), .monotonic);
    }
    /// Return the next older object in the eviction queue, or the next one in the retire list. All
    /// four link accessors require the slab lock.
    pub fn next(self: *const Object) u32 {
        return self.link_next.load(.monotonic);
    }
    pub fn setNext(self: *Object, ref: u32) void {
        self.link_next.store(ref, .release);
    }
    /// Return the next newer object in the eviction queue, or the epoch of a retired object.
    pub fn prev(self: *const Object) u32 {
        return self.link_prev.load(.monotonic);
    }
    pub fn setPrev(self: *Object, ref: u32) void {
        self.link_prev.store(ref, .release);
    }
    /// Return the extent header that follows the strings. Only valid if `hasExtents`.
    pub fn extentHeader(self: *const Object) *ExtentHeader {
        return @ptrFromInt(std.mem.alignForward(usize, @intFromPtr(self) + self.headLength(), 8));
    }
    /// View the links, traits and frequency as an eviction node. Requires the slab lock.
    pub fn evictionNode(self: *Object) *Node {
        return @ptrCast(&self.link_next);
    }
    /// Return the number of body bytes readable now. Equals `bodyLength` once LIVE.
    pub fn filled(self: *const Object) u64 {
        if (self.hasExtents()) return self.extentHeader().filled.load(.acquire);
        return self.inline_filled.load(.acquire);
    }
    /// Return how many bytes a read-while-write reader may send. The last byte of a declared length
    /// is withheld until the fill ends, so a client with the full body knows it is cached.
    pub fn followable(self: *const Object) u64 {
        const is_intact = self.state() == .live;
        const readable = self.filled();
        if (!is_intact and readable != 0 and readable == self.bodyLength()) return readable - 1;
        return readable;
    }
    /// Publish the number of body bytes written. Only the fill's writer may call this.
    pub fn setFilled(self: *Object, length: u64) void {
        if (self.hasExtents()) return self.extentHeader().filled.store(length, .release);
        self.inline_filled.store(@intCast(length), .release);
    }
    pub fn state(self: *const Object) State {
        return @fromBackingInt(@intCast(self.state_word.load(.acquire)));
    }
    pub fn status(self: *const Object) u16 {
        return (self.code_word.load(.monotonic) >> flag_bits) + 100;
    }
    // Freshness fields are stored one at a time. Any mix of old and new values can only make an
    // object look staler or older than the newest revalidation allows, never fresher. The accessors
    // convert to and from current wall-clock time (wall_clock_offset.zig).
    pub fn born(self: *const Object) u32 {
        return wall_clock_offset.toWall(self.born_word.load(.monotonic));
    }
    pub fn expires(self: *const Object) u32 {
        return wall_clock_offset.toWall(self.expires_word.load(.monotonic));
    }
    pub fn setBorn(self: *Object, time_s: u32) void {
        self.born_word.store(wall_clock_offset.fromWall(time_s), .monotonic);
    }
    pub fn setExpires(self: *Object, time_s: u32) void {
        self.expires_word.store(wall_clock_offset.fromWall(time_s), .release);
    }
    /// Whether the object never expires. Markers and slices have no freshness of their own; the
    /// response that they belong to expires instead (slab/slice_layout.zig).
    pub fn neverExpires(self: *const Object) bool {
        return self.flags() & flag_no_direct_hit != 0 and
            self.expires() >= std.math.maxInt(u32) - 1;
    }
    pub fn staleWhileRevalidate(self: *const Object) u32 {
        return self.stale_while_revalidate_word.load(.monotonic);
    }
    pub fn staleIfError(self: *const Object) u32 {
        return self.stale_if_error_word.load(.monotonic);
    }
    pub fn lastModified(self: *const Object) u32 {
        return self.last_modified_word;
    }
    pub fn flags(self: *const Object) u16 {
        const marks = self.marks.load(.monotonic);
        return (self.code_word.load(.monotonic) & ~flag_any_cookie & flags_mask) |
            (marks & mark_any_cookie);
    }
    /// Set NC_OBJECT_PREFETCHED, so that the next hit counts as the first after a refresh-ahead.
    pub fn setPrefetched(self: *Object) void {
        _ = self.code_word.fetchOr(flag_prefetched, .monotonic);
    }
    /// Whether the object was stored through the object API, so that no origin has it.
    pub fn isUpload(self: *const Object) bool {
        return std.mem.startsWith(u8, self.key(), upload_prefix);
    }
    /// Whether the object is a Vary marker, which lists the variants of a URL and is no response.
    pub fn isMarker(self: *const Object) bool {
        return self.flags() & flag_variants != 0;
    }
    /// Return what the revalidations of this response and of its earlier copies have shown.
    pub fn history(self: *const Object) History {
        if (!self.traits.kind.has_history) return .{};
        return @bitCast(self.history_word.load(.monotonic));
    }
    pub fn setHistory(self: *Object, value: History) void {
        self.history_word.store(@bitCast(value), .monotonic);
    }
    pub fn isRetained(self: *const Object) bool {
        return self.marks.load(.monotonic) & mark_retained != 0;
    }
    pub fn setRetained(self: *Object, is_retained: bool) void {
        _ = if (is_retained)
            self.marks.fetchOr(mark_retained, .monotonic)
        else
            self.marks.fetchAnd(~mark_retained, .monotonic);
    }
    /// Set the status code and flags. Call after setting `marks` and before exposing the object.
    pub fn setCode(self: *Object, status_code: u16, flag_set: u16) void {
        self.code_word.store(
            (status_code - 100) << flag_bits | (flag_set & ~flag_any_cookie),
            .monotonic,
        );
        if (flag_set & flag_any_cookie != 0) _ = self.marks.fetchOr(mark_any_cookie, .monotonic);
    }
    /// Whether the body must be verified before it is served.
    pub fn isUnverified(self: *const Object) bool {
        return self.marks.load(.monotonic) & mark_unverified != 0;
    }
    pub fn isDamaged(self: *const Object) bool {
        return self.marks.load(.monotonic) & mark_damaged != 0;
    }

    pub fn markDamaged(self: *Object) void {
        _ = self.marks.fetchOr(mark_damaged, .monotonic);
    }

    pub fn isQuarantined(self: *const Object) bool {
        return self.marks.load(.monotonic) & mark_quarantined != 0;
    }
    pub fn isIndexed(self: *const Object) bool {
        return self.marks.load(.monotonic) & mark_indexed != 0;
    }
    pub fn hasExtents(self: *const Object) bool {
        return self.marks.load(.monotonic) & mark_extents != 0;
    }
    pub fn isMoved(self: *const Object) bool {
        return self.marks.load(.monotonic) & mark_moved != 0;
    }

    /// Whether the slot is already empty, so that `close` would only dirty the page.
    pub fn isClosed(self: *const Object) bool {
        return self.generation.load(.monotonic) == 0 and
            self.state_word.load(.monotonic) == @backingInt(State.free) and
            self.marks.load(.monotonic) == 0;
    }

    /// Mark the slot as empty, which invalidates its handle. Its pins must be closed.
    pub fn close(self: *Object) void {
        self.state_word.store(@backingInt(State.free), .monotonic);
        self.marks.store(0, .monotonic);
        self.generation.store(0, .release);
    }
};

/// Header of the extent table. It follows the object's strings, 8-byte aligned.
pub const ExtentHeader = extern struct {
    /// Granule of the newest external table, or 0 if the table follows this header.
    table: Atomic(u32),
    count: Atomic(u32),
    capacity: u32,
    /// Number of entries that fit directly after this header.
    inline_capacity: u32,
    /// Number of body bytes readable now.
    filled: Atomic(u64),
};

/// One contiguous part of a body. `end` is its end offset in the body, in 64-byte units.
pub const Extent = extern struct {
    granule: u32,
    end: u32,

    pub inline fn location(self: Extent) Location {
        return .ofGranule(self.granule);
    }
};

/// Return the space that an extent header, its alignment and its entries take in a head slot.
pub fn tableBytes(entry_count: u64) u64 {
    return 8 + @sizeOf(ExtentHeader) + entry_count * @sizeOf(Extent);
}

/// Header of an external extent table. The `previous` table is kept until the object is freed,
/// because readers may still be using it.
pub const TableHeader = extern struct { previous: u32, capacity: u32 };

comptime {
    std.debug.assert(header_bytes == 80);
    const node_at = @offsetOf(Object, "link_next");
    std.debug.assert(@offsetOf(Object, "link_prev") - node_at == @offsetOf(Node, "prev_link"));
    std.debug.assert(@offsetOf(Object, "traits") - node_at == @offsetOf(Node, "traits"));
    std.debug.assert(@offsetOf(Object, "frequency") - node_at == @offsetOf(Node, "frequency"));
    // Status codes from 100 to 599 must fit (see slab/fill.zig).
    std.debug.assert(599 - 100 < 1 << (16 - flag_bits));
    std.debug.assert(@sizeOf(Extent) == 8);
    std.debug.assert(
        @offsetOf(Object, "hash") == 16 and @offsetOf(Object, "expires_word") < unit_bytes,
    );
}
