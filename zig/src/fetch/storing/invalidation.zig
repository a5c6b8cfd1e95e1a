//! Removes the cached responses that a write request, such as a POST, has changed (RFC 9111
//! section 4.4, RFC 9875).
//!
//! Fetches in flight for those URLs are invalidated too. The client gets its response only after
//! the removal has reached the disk, so that it reads its own write even after a crash.
//! drivers/invalidating.zig makes it wait.

const std = @import("std");
const invalidation = @import("../../http/caching/invalidation.zig");
const tags = @import("../../http/caching/tags.zig");
const object_registration = @import("../../slab/object_registration.zig");
const implicit_vary = @import("../../rules/implicit_vary.zig");
const cache_entry = @import("cache_entry.zig");
const python = @import("../messages/python.zig");
const cache_groups = @import("cache_groups.zig");
const Input = @import("../state/input.zig").Input;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Shared = @import("../../shared/shared_state.zig").Shared;
const Slab = @import("../../slab/slab.zig").Slab;

/// Remove the URLs that a write request such as a POST has changed from the cache, and keep fetches
/// in flight from storing them or members of the changed cache groups. `current_etag` is the first
/// URL's ETag after the write, if the response states it, and a copy with that ETag stays. Returns
/// the blocking work that remains for the thread pool, or null if there is none.
pub fn apply(
    input: *const Input,
    scratch: *Scratch,
    found: invalidation.Invalidation,
    current_etag: ?[]const u8,
) Scratch.Error!?Flush {
    const loop = input.loop();
    const keys = try listKeys(input, scratch, found, current_etag);
    if (keys.len + found.groups.len == 0) return null;
    var needs_flush = false;
    for (keys) |key| needs_flush = invalidateKey(loop.shared, loop.slab, key) or needs_flush;
    if (found.groups.len == 0) {
        if (!needs_flush or !loop.slab.arena.isFile()) return null;
        // If the file system is frozen, all threads of the pool may be blocked until it resumes.
        if (loop.slab.arena.probe.check() == .frozen) {
            const cause = "the file system is frozen";
            python.notify(input, .immediate, .{ .invalidation_failed = cause });
            return null;
        }
    }

    var flush = Flush{ .shared = loop.shared, .slab = loop.slab, .group_count = found.groups.len };
    for (found.groups, 0..) |name, index| {
        const group = try cache_groups.qualify(input, scratch, name);
        loop.shared.purge_history.record(loop.slab, .{ .groups = &.{group} });
        flush.group_hashes[index] = loop.slab.hashKey(group).lo;
    }
    return flush;
}

/// Return all cache keys to remove for the URLs that a write request has changed. Each URL has keys
/// for HTTP and HTTPS, and for each of these a separate key for requests from scripts and
/// prefetches. A key whose cached response already has `current_etag` is omitted.
fn listKeys(
    input: *const Input,
    scratch: *Scratch,
    found: invalidation.Invalidation,
    current_etag: ?[]const u8,
) Scratch.Error![]const []const u8 {
    var keys: std.ArrayList([]const u8) = .empty;
    for (found.uris, 0..) |uri, index| {
        const scheme_end = std.mem.indexOf(u8, uri, "://") orelse continue;
        const rest = std.mem.trimEnd(u8, uri[scheme_end..], implicit_vary.key_suffix);
        for ([_][]const u8{ "http", "https" }) |scheme| {
            for ([_][]const u8{ "", implicit_vary.key_suffix }) |suffix| {
                if (found.is_redirected and !std.mem.eql(u8, scheme, uri[0..scheme_end])) continue;
                const key = try scratch.concat(&.{ scheme, rest, suffix });
                const is_current = index == 0 and
                    current_etag != null and
                    try cache_entry.hasEntityTag(input.loop().slab, scratch, key, current_etag.?);
                if (!is_current) try scratch.append(&keys, key);
            }
        }
    }
    return keys.items;
}

/// Remove a URL's key from the cache, and keep the fetches in flight for it from storing their
/// responses. Returns true if the cache must be flushed to disk to make that durable.
///
/// A key that is neither stored nor being fetched stays out of the purge history and the journal,
/// so that a flood of POST requests fills neither. The fetches are checked before the slab, because
/// a fetch stores its response before it ends. In the other order, it could be missed in both
/// places.
pub fn invalidateKey(shared: *Shared, slab: *Slab, key: []const u8) bool {
    const hash = slab.hashKey(key);
    if (shared.cache_locks.isFetching(.{ .collapse = hash.lo, .url = hash.lo })) {
        shared.recordPurge(slab, .{ .keys = &.{key} });
    } else {
        const ticket = slab.epochs.enterGuest();
        defer slab.epochs.leaveGuest(ticket);
        if (object_registration.isDurablyAbsent(slab, hash, key)) return false;
    }
    object_registration.delete(slab, key) catch {};
    return true;
}

/// The blocking part of the invalidation after a write request. It removes the members of the
/// changed cache groups, which can be many, and syncs all removals to disk.
pub const Flush = struct {
    shared: *Shared,
    slab: *Slab,
    group_hashes: [tags.groups_max]u64 = undefined,
    group_count: usize,

    /// Remove the members of the invalidated cache groups, and sync the cache file to disk. This
    /// blocks, so it must run in the thread pool.
    pub fn run(self: *Flush) error{System}!void {
        if (self.group_count > 0) self.invalidateGroups();
        if (self.slab.arena.isFile()) try self.slab.flush();
    }

    fn invalidateGroups(self: *Flush) void {
        const index = &self.shared.cache_groups;
        index.invalidating.lock();
        defer index.invalidating.unlock();
        for (self.group_hashes[0..self.group_count]) |hash| {
            var group = index.take(hash) orelse continue;
            defer group.deinit();
            for (group.keys.values()) |key| _ = invalidateKey(self.shared, self.slab, key);
        }
    }
};
