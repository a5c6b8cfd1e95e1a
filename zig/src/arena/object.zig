//! The object header: what stands at the start of each head slot.
//!
//! Owns: the byte layout of one cached object (header, key, fields, fields_304, meta, then the body or
//! the extent table) and typed reads of it. Never: allocates, locks, or follows extents (see slab.zig).
//! Exists so that a hit reads two cache lines of header plus the key and nothing else.
//!
//! Everything is immutable once LIVE except the atomics: freshness (304 refresh), visited, pins, flags, links.
//! Reading `state` with acquire before `filled` and `bodyLength` gives a consistent view of a fill.
//! The length of a LIVE body is `filled`, which lies beside the extent table where there is one; a FILLING
//! object stands in no queue, so its promised length lies in the links.

const std = @import("std");
const steady = @import("../monotonic_clock.zig");
const Atomic = std.atomic.Value;
const Node = @import("../eviction/list.zig").Node;

/// SipHash-128 of a key.
pub const Hash = extern struct {
    lo: u64,
    hi: u64,
};

/// NC_STATE_*. DEAD is only an aborted fill: an evicted or deleted object that somebody has pinned stays
/// LIVE, because its bytes are whole; it merely left the index.
pub const State = enum(u8) { free = 0, filling = 1, live = 2, dead = 3 };

pub const unit_bytes = 64;
pub const header_bytes = @sizeOf(Object);
pub const length_unknown = std.math.maxInt(u64);
pub const key_bytes_max = 16384;
/// Bound of fields, fields_304 and meta, each: lengths are 16 bits wide.
pub const part_bytes_max = 65535;

pub const flag_needs_python: u16 = 1 << 0;
pub const flag_authorized_ok: u16 = 1 << 1;
pub const flag_bodiless: u16 = 1 << 2;
pub const flag_prefetched: u16 = 1 << 3;
/// A Vary marker: its body says how the key of a variant is made (proxy/variant.zig).
pub const flag_variants: u16 = 1 << 4;
/// The meta ends with tags (see purge.zig).
pub const flag_tagged: u16 = 1 << 6;
/// Made stale by a soft purge; cleared when the object is confirmed to be current.
pub const flag_soft_purged: u16 = 1 << 5;
/// Flags share a word with the status, which counts from 100.
const flag_bits = 7;
/// For any client, whatever its cookies. The word is full: this one stands among the marks, in the same place.
pub const flag_any_cookie: u16 = 1 << 7;
pub const flags_mask: u16 = (1 << flag_bits) - 1 | flag_any_cookie;

pub const mark_indexed: u8 = 1 << 0;
pub const mark_extents: u8 = 1 << 1;
/// Found damaged: its slots are not used again before the next start.
pub const mark_quarantined: u8 = 1 << 2;
/// Taken over from an earlier process, and the body not checked since. Never served before it is.
pub const mark_unverified: u8 = 1 << 3;

/// Its copy has taken its extents over, as far as they did not move; `inline_filled` names the copy.
pub const mark_moved: u8 = 1 << 4;
/// The body has changed, or the disk cannot read it. Never served again.
pub const mark_damaged: u8 = 1 << 5;
/// See flag_any_cookie.
pub const mark_any_cookie: u8 = flag_any_cookie;

/// Pins of a slot that holds no object. A pin taken on it by mistake keeps the bit and is undone.
pub const pins_closed: u32 = 1 << 31;

pub const Object = extern struct {
    generation: Atomic(u32),
    pins: Atomic(u32),
    state_word: Atomic(u8),
    /// Accesses since eviction last looked at the object, up to a small bound.
    hits: Atomic(u8),
    size_class: u8,
    marks: Atomic(u8),
    body_crc32c: u32,
    /// Low half of the key's hash. Whoever finds an object by it compares the key as well.
    hash: u64,
    /// The body's length once LIVE; of a body in extents see ExtentHeader.
    inline_filled: Atomic(u32),
    key_length: u16,
    fields_length: u16,
    fields_304_length: u16,
    meta_length: u16,
    etag_offset: u16,
    etag_length: u16,
    born_word: Atomic(u32),
    expires_word: Atomic(u32),
    stale_while_revalidate_word: Atomic(u32),
    stale_if_error_word: Atomic(u32),
    last_modified_word: u32,
    header_crc32c: u32,
    /// See next() and prev(). While FILLING: low and high half of the promised length.
    link_next: Atomic(u32),
    link_prev: Atomic(u32),
    /// With the links, the eviction policy's: see eviction/list.zig.
    rank: extern struct { priority: u16, place: u16, frequency: u16 },
    /// Flags below, status above.
    code_word: Atomic(u16),

    fn part(self: *const Object, offset: usize, length: usize) []const u8 {
        const base: [*]const u8 = @ptrCast(self);
        return base[header_bytes + offset ..][0..length];
    }
    pub fn key(self: *const Object) []const u8 {
        return self.part(0, self.key_length);
    }
    /// Response field lines, each with CRLF, without framing, Age, Cache-Status and Connection.
    pub fn fields(self: *const Object) []const u8 {
        return self.part(self.key_length, self.fields_length);
    }
    /// The subset of the field lines that a 304 carries.
    pub fn fields304(self: *const Object) []const u8 {
        return self.part(@as(usize, self.key_length) + self.fields_length, self.fields_304_length);
    }
    pub fn meta(self: *const Object) []const u8 {
        const before = @as(usize, self.key_length) + self.fields_length + self.fields_304_length;
        return self.part(before, self.meta_length);
    }
    /// The entity-tag with its quotes (and W/); empty when there is none.
    pub fn etag(self: *const Object) []const u8 {
        return self.fields()[self.etag_offset..][0..self.etag_length];
    }
    /// Bytes of header and strings: where the body or the extent header begins.
    pub fn headLength(self: *const Object) usize {
        return header_bytes + @as(usize, self.key_length) + self.fields_length +
            self.fields_304_length + self.meta_length;
    }
    /// Bytes; length_unknown while filling without a promise, and of a failed fill.
    pub fn bodyLength(self: *const Object) u64 {
        if (self.state() == .filling) {
            // Links are stored (release) only after the state has left FILLING: what is read while the
            // state still says so afterwards was a promise.
            const low: u64 = self.link_next.load(.acquire);
            const high: u64 = self.link_prev.load(.acquire);
            if (self.state() == .filling) return high << 32 | low;
        }
        return if (self.state() == .live) self.filled() else length_unknown;
    }
    /// Before the state becomes FILLING.
    pub fn promiseLength(self: *Object, length: u64) void {
        self.link_next.store(@truncate(length), .monotonic);
        self.link_prev.store(@truncate(length >> 32), .monotonic);
    }
    /// Toward older objects in the eviction queue; next in the retire list. Locked, like the three below.
    pub fn next(self: *const Object) u32 {
        return self.link_next.load(.monotonic);
    }
    pub fn setNext(self: *Object, ref: u32) void {
        self.link_next.store(ref, .release);
    }
    /// Toward newer objects in the eviction queue; the epoch stamp in the retire list.
    pub fn prev(self: *const Object) u32 {
        return self.link_prev.load(.monotonic);
    }
    pub fn setPrev(self: *Object, ref: u32) void {
        self.link_prev.store(ref, .release);
    }
    /// Stands after the strings of an object with extents.
    pub fn extentHeader(self: *const Object) *ExtentHeader {
        return @ptrFromInt(std.mem.alignForward(usize, @intFromPtr(self) + self.headLength(), 8));
    }
    /// Links and rank, as the eviction policies see them: by field, for the node's padding is the code word.
    /// Locked.
    pub fn evictionNode(self: *Object) *Node {
        return @ptrCast(&self.link_next);
    }
    /// Body bytes readable now; equals bodyLength() once LIVE.
    pub fn filled(self: *const Object) u64 {
        if (self.hasExtents()) return self.extentHeader().filled.load(.acquire);
        return self.inline_filled.load(.acquire);
    }
    /// What a follower may have: all that is filled, but the last byte of a promised length only when the fill
    /// has ended. Whoever has the whole finds it stored.
    pub fn followable(self: *const Object) u64 {
        const is_whole = self.state() == .live;
        const readable = self.filled();
        return if (!is_whole and readable != 0 and readable == self.bodyLength()) readable - 1 else readable;
    }
    /// The filler, when so many bytes are written.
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
    // Freshness words are stored one by one: any mixture of an old and a new value only makes an object
    // look staler or its Age higher than it is, never fresher than the newest refresh allows. All moments
    // outside of the words are those of the wall clock as it is now (monotonic_clock.zig).
    pub fn born(self: *const Object) u32 {
        return steady.toWall(self.born_word.load(.monotonic));
    }
    pub fn expires(self: *const Object) u32 {
        return steady.toWall(self.expires_word.load(.monotonic));
    }
    pub fn setBorn(self: *Object, moment: u32) void {
        self.born_word.store(steady.fromWall(moment), .monotonic);
    }
    pub fn setExpires(self: *Object, moment: u32) void {
        self.expires_word.store(steady.fromWall(moment), .release);
    }
    /// Markers and slices have no freshness of their own: what they belong to becomes stale (neuro/cache/slices/manifest.py).
    pub fn isLasting(self: *const Object) bool {
        return self.flags() & flag_needs_python != 0 and self.expires() >= std.math.maxInt(u32) - 1;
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
        return (self.code_word.load(.monotonic) & ~flag_any_cookie & flags_mask) | (marks & mark_any_cookie);
    }
    /// Clears NC_OBJECT_PREFETCHED; true for the one caller that cleared it.
    pub fn takePrefetched(self: *Object) bool {
        if (self.flags() & flag_prefetched == 0) return false;
        return self.code_word.fetchAnd(~flag_prefetched, .monotonic) & flag_prefetched != 0;
    }
    /// Makes the next hit the first one since it was renewed ahead of its clients.
    pub fn setPrefetched(self: *Object) void {
        _ = self.code_word.fetchOr(flag_prefetched, .monotonic);
    }
    /// Before the object is shown to anybody, and once its marks are set.
    pub fn setCode(self: *Object, status_code: u16, flag_set: u16) void {
        self.code_word.store((status_code - 100) << flag_bits | (flag_set & ~flag_any_cookie), .monotonic);
        if (flag_set & flag_any_cookie != 0) _ = self.marks.fetchOr(mark_any_cookie, .monotonic);
    }
    /// Whether the body must be checked before it is served.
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
    pub fn pinCount(self: *const Object) u32 {
        return self.pins.load(.acquire) & ~pins_closed;
    }

    /// Makes a slot of a page that no reader can look at an empty one.
    pub fn format(self: *Object) void {
        self.pins.store(pins_closed, .monotonic);
        self.close();
    }

    /// Whether format has nothing to do: storing would only make the page dirty.
    pub fn isFormatted(self: *const Object) bool {
        return self.pins.load(.monotonic) == pins_closed and self.generation.load(.monotonic) == 0 and
            self.state_word.load(.monotonic) == @backingInt(State.free) and self.marks.load(.monotonic) == 0;
    }

    /// Ends an object whose pins were closed; its handle is refused from here on. The pins word is never
    /// stored while handles may be tried on it, only added to: a pin taken by mistake is undone later.
    pub fn close(self: *Object) void {
        self.state_word.store(@backingInt(State.free), .monotonic);
        self.marks.store(0, .monotonic);
        self.generation.store(0, .release);
    }

    /// From closed to one pin.
    pub fn openPinned(self: *Object) void {
        _ = self.pins.fetchSub(pins_closed - 1, .acq_rel);
    }

    /// From no pin to closed; false when somebody holds one.
    pub fn tryClosePins(self: *Object) bool {
        return self.pins.cmpxchgStrong(0, pins_closed, .acq_rel, .monotonic) == null;
    }
};

/// Stands after the strings of an object whose body is in extents; 8-byte aligned.
pub const ExtentHeader = extern struct {
    /// Slot of the newest external table; 0: the table follows this header.
    table: Atomic(u32),
    count: Atomic(u32),
    capacity: u32,
    /// Entries that fit behind this header.
    inline_capacity: u32,
    /// Body bytes readable now.
    filled: Atomic(u64),
};

/// One run of body bytes. `end` is where it ends in the body, in units of 64 bytes.
pub const Extent = extern struct { ref: u32, end: u32 };

/// First bytes of an external table; the table it replaced lives on until the object is freed, because
/// followers may be reading it.
pub const TableHeader = extern struct { previous: u32, capacity: u32 };

comptime {
    std.debug.assert(header_bytes == 80);
    std.debug.assert(@offsetOf(Object, "link_prev") - @offsetOf(Object, "link_next") == @offsetOf(Node, "prev_link"));
    std.debug.assert(@offsetOf(Object, "rank") - @offsetOf(Object, "link_next") == @offsetOf(Node, "priority"));
    std.debug.assert(@offsetOf(Object, "code_word") - @offsetOf(Object, "link_next") == @offsetOf(Node, "frequency") + 2);
    // The status fits: 100 to 599 (see fill.zig).
    std.debug.assert(599 - 100 < 1 << (16 - flag_bits));
    std.debug.assert(@sizeOf(Extent) == 8);
    std.debug.assert(@offsetOf(Object, "hash") == 16 and @offsetOf(Object, "expires_word") < unit_bytes);
}
