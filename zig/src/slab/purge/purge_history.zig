//! History of purges and invalidations, which keeps a fetch from storing what was purged meanwhile.
//!
//! Every purge gets a sequence number. A fetch reads the newest number before it starts, and stores
//! its response only if no later purge matches. That check runs under the slab lock, and a purge is
//! recorded here before it removes anything. A response is therefore either removed or never
//! stored.
//!
//! A purge's number is at least its monotonic time in microseconds. Such a time can therefore take
//! the place of a number, to test a copy that another cache has fetched.
//!
//! The history is a lock-free Bloom filter whose cells hold sequence numbers instead of bits, so
//! old purges need not be removed. It has no false negatives. A false positive costs one more
//! fetch; its probability is 0.2% per key or tag if 1,000 URLs are purged during the fetch.

const std = @import("std");
const sys = @import("../../sys.zig");
const purge = @import("purge.zig");
const Object = @import("../../arena/object_layout.zig").Object;
const Sequence = std.atomic.Value(u64);
const Slab = @import("../slab.zig").Slab;

/// A longer prefix is truncated, and then matches more keys.
const prefix_bytes_max = 256;
const CellIndex = u16;
const Kind = enum { key, prefix, tag, group };

pub const Selectors = struct {
    keys: []const []const u8 = &.{},
    prefixes: []const []const u8 = &.{},
    tags: []const []const u8 = &.{},
    /// Cache groups, each with its origin.
    groups: []const []const u8 = &.{},
};

pub const PurgeHistory = struct {
    /// The number of the newest purge.
    sequence: Sequence = .init(0),
    /// The slab does not enforce the purges after this one yet, because they are being written to
    /// disk.
    pending_after: Sequence = .init(std.math.maxInt(u64)),
    /// Hash of the rules digest of a configuration that was rolled back, or 0.
    blocked_rules: std.atomic.Value(u64) = .init(0),
    /// For each length, the newest purge with a prefix of that length.
    prefix_lengths: [prefix_bytes_max + 1]Sequence = @splat(.init(0)),
    cells: [1 << @bitSizeOf(CellIndex)]Sequence = @splat(.init(0)),

    pub fn record(self: *PurgeHistory, slab: *const Slab, selectors: Selectors) void {
        _ = self.sequence.fetchMax(sys.monotonicMicroseconds(), .seq_cst);
        const number = self.sequence.fetchAdd(1, .seq_cst) + 1;
        for (selectors.keys) |key| self.add(slab, .key, key, number);
        for (selectors.tags) |tag| self.add(slab, .tag, tag, number);
        for (selectors.groups) |group| self.add(slab, .group, group, number);
        for (selectors.prefixes) |prefix| {
            const length = @min(prefix.len, prefix_bytes_max);
            self.add(slab, .prefix, prefix[0..length], number);
            _ = self.prefix_lengths[length].fetchMax(number, .seq_cst);
        }
    }

    /// Return the newest purge, and the newest up to which a lookup that follows finds no purged
    /// object.
    pub fn position(self: *const PurgeHistory) [2]u64 {
        const newest = self.sequence.load(.seq_cst);
        return .{ newest, @min(newest, self.pending_after.load(.seq_cst)) };
    }

    /// Whether a purge after `since` matches a primary key, by URL or by prefix.
    pub fn matchesKey(
        self: *const PurgeHistory,
        slab: *const Slab,
        key: []const u8,
        since: u64,
    ) bool {
        if (self.sequence.load(.seq_cst) == since) return false;
        return self.matchesPrefix(slab, key, since) or self.contains(slab, .key, key, since);
    }

    /// Whether a purge after `since` matches a primary key by prefix.
    pub fn matchesPrefix(
        self: *const PurgeHistory,
        slab: *const Slab,
        key: []const u8,
        since: u64,
    ) bool {
        for (0..@min(key.len, prefix_bytes_max) + 1) |length| {
            if (self.prefix_lengths[length].load(.seq_cst) > since and
                self.contains(slab, .prefix, key[0..length], since))
            {
                return true;
            }
        }
        return false;
    }

    /// Whether a purge after `since` matches an object's key or one of its tags.
    pub fn matches(
        self: *const PurgeHistory,
        slab: *const Slab,
        object: *const Object,
        since: u64,
    ) bool {
        if (self.sequence.load(.seq_cst) == since) return false;
        var tags = std.mem.tokenizeScalar(u8, purge.tagsOf(object), 0);
        while (tags.next()) |tag| {
            if (self.contains(slab, .tag, tag, since)) return true;
        }
        return self.matchesKey(slab, purge.primaryOf(object.key()), since);
    }

    pub fn contains(
        self: *const PurgeHistory,
        slab: *const Slab,
        kind: Kind,
        text: []const u8,
        since: u64,
    ) bool {
        for (cellsOf(slab, kind, text)) |index| {
            if (self.cells[index].load(.seq_cst) <= since) return false;
        }
        return true;
    }

    fn add(self: *PurgeHistory, slab: *const Slab, kind: Kind, text: []const u8, number: u64) void {
        for (cellsOf(slab, kind, text)) |index| _ = self.cells[index].fetchMax(number, .seq_cst);
    }
};

/// The slab's hash has a secret key, so clients cannot choose URLs that collide.
fn cellsOf(slab: *const Slab, kind: Kind, text: []const u8) [4]CellIndex {
    return @bitCast(std.hash.int(slab.hashKey(text).lo +% @backingInt(kind)));
}

/// Condition for storing or refreshing an object.
pub const Precondition = struct {
    history: *const PurgeHistory,
    /// No purge after this one may match the object.
    since: u64,
    /// The configuration that produced the object, which must not have been rolled back.
    rules_digest: []const u8,
    /// If set, `generationAt` must still return this for the object's key (compare-and-swap).
    replaces: ?u32 = null,

    pub fn holds(self: Precondition, slab: *Slab, object: *const Object) bool {
        if (self.replaces != null and self.replaces != generationAt(slab, object.key())) {
            return false;
        }
        const blocked = self.history.blocked_rules.load(.seq_cst);
        if (blocked != 0 and blocked == slab.hashKey(self.rules_digest).lo) return false;
        return !self.history.matches(slab, object, self.since);
    }
};

/// Return the generation of the object that is indexed under a key, or 0. Call inside an epoch.
pub fn generationAt(slab: *Slab, key: []const u8) u32 {
    const found = slab.findMatch(slab.hashKey(key), key) orelse return 0;
    return slab.pages.object(found.ref).generation.load(.monotonic);
}
