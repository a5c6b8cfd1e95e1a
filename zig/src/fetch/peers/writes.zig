//! Keeps a node from getting an old response back from a peer, after a write request such as a POST
//! has invalidated it (RFC 9111 section 4.4).
//!
//! For example, a client updates `/cart` with a POST through node 1, which removes its copy. The
//! next GET must not fetch the old copy from node 2. To prevent that without an extra message, node
//! 1 records the time of the write. Each later peer request for the URL states how long ago that
//! was. A peer with an older copy declines a lookup. For any other operation, it invalidates the
//! URL too and fetches it again. drivers/shielding.zig compares a shield's copies with these times.

const std = @import("std");
const entity_tag = @import("../../http/caching/entity_tag.zig");
const peer_protocol = @import("../../http/peer_protocol.zig");
const implicit_vary = @import("../../rules/implicit_vary.zig");
const write_history = @import("../../shared/write_history.zig");
const invalidation = @import("../storing/invalidation.zig");
const cache_groups = @import("../storing/cache_groups.zig");
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("../state/input.zig").Input;
const Metadata = @import("../../http/caching/metadata.zig").Metadata;
const Object = @import("../../arena/object_layout.zig").Object;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Shared = @import("../../shared/shared_state.zig").Shared;
const Slab = @import("../../slab/slab.zig").Slab;
const Write = write_history.Write;

/// A cached response counts as older than a write request to its URL, such as a POST, unless it was
/// fetched more than this much later. The margin covers rounding to seconds, and the clock
/// difference between nodes that response.zig tolerates.
const margin_s = 5;
/// An offset that is added to the monotonic clock in the times of write requests. A write that a
/// peer reports from before this host booted then still has a positive time.
const boot_time_s = 1 << 30;

pub const State = struct {
    /// The latest write to the URL, such as a POST, that this miss has reported in its last request
    /// to a peer. The peer must not send a copy from before it.
    sent: Write = .{},
    has_repeated: bool = false,
};

// ---------------------------------------------------------------- the node that has written

/// Record the time at which a write request, such as a POST, has changed the URL or cache group
/// `name`. This node then does not accept older copies from its peers. `etag` is the URL's ETag
/// after the write, if the origin has stated it.
pub fn record(input: *const Input, fetch: *const Fetch, name: []const u8, etag: ?[]const u8) void {
    const write = Write{ .time_s = nowS(input), .etag_hash = hashEtag(name, etag orelse "") };
    input.loop().shared.cluster.writes.record(
        columnsOf(input, name),
        write,
        toSeconds(fetch.started_us),
    );
}

/// State in a request to a peer how long ago a write request, such as a POST, last changed the URL,
/// so that the peer does not send an older copy. The write may have passed through this node, or
/// through the peer for which this node fetches.
pub fn describe(self: *State, input: *const Input, header: *peer_protocol.Request) void {
    const own = find(input, input.primaryKey());
    const received = receivedWrite(input);
    const write: Write = if (received.time_s == 0)
        own
    else if (own.time_s == 0)
        received
    else
        .{ .time_s = @max(own.time_s, received.time_s) };
    self.sent = write;
    if (write.time_s != 0) {
        header.write_age_s, header.etag_hash = .{ nowS(input) -| write.time_s, write.etag_hash };
    }
}

/// Record the time of a purge of one cache key. Peers need only the position in the purge log.
pub fn recordPurge(shared: *Shared, slab: *const Slab, key: []const u8, now_us: u64) void {
    const columns = write_history.columnsOf(normalize(key), &slab.hash_key);
    shared.purged_urls.record(columns, .{ .time_s = toSeconds(now_us) }, 0);
}

/// Whether a write request or a purge may have named the URL or cache group `name` after a
/// monotonic time.
pub fn isInvalidatedSince(input: *const Input, name: []const u8, time_us: u64) bool {
    const purge = input.loop().shared.purged_urls.find(columnsOf(input, name));
    return @max(find(input, name).time_s, purge.time_s) >= toSeconds(time_us);
}

/// Whether the URL was changed by a write request, such as a POST, within the last `margin_s`
/// seconds. A peer cannot determine yet that its new copy is newer than that write, so it would
/// fetch the URL again for each request. This node should therefore keep its own copy.
pub fn isWithinMargin(self: *const State, input: *const Input) bool {
    return nowS(input) <= self.sent.time_s + margin_s;
}

/// Whether a peer's copy is older than this node's invalidation of one of its cache groups. The
/// peer request could not mention that, because only the response shows to which groups a URL
/// belongs. If so, this records a write to the URL itself, and the caller must repeat the request.
pub fn detectInvalidatedGroup(
    self: *State,
    input: *const Input,
    scratch: *Scratch,
    meta: *const Metadata,
) Scratch.Error!bool {
    var time_s: u32 = 0;
    for (meta.groups) |name| {
        time_s = @max(
            time_s,
            find(input, try cache_groups.qualify(input, scratch, name)).time_s,
        );
    }
    const is_checked = self.has_repeated or
        (time_s <= self.sent.time_s and self.sent.etag_hash == 0);
    if (is_checked or !isOlder(input, meta, time_s)) return false;
    recordAt(input, time_s);
    self.has_repeated = true;
    return true;
}

// ---------------------------------------------------------------- the node that has a copy

/// Whether this node's cached response is too old for the peer that requests it, because that peer
/// has seen a write request to the URL, such as a POST, since the response was fetched. A response
/// with the ETag that resulted from the write is still current.
pub fn isOutdated(input: *const Input, found: ?*const Object, meta: *const Metadata) bool {
    const object = found orelse return false;
    const write = receivedWrite(input);
    if (!isOlder(input, meta, write.time_s)) return false;
    return write.etag_hash == 0 or write.etag_hash != hashEtag(input.primaryKey(), object.etag());
}

/// Invalidate this node's copy of a URL, because a peer's request has reported a newer write to it,
/// such as a POST. Any response that the miss finds afterward is newer than that write.
pub fn adopt(input: *Input) void {
    recordAt(input, receivedWrite(input).time_s);
    _ = invalidation.invalidateKey(input.loop().shared, input.loop().slab, input.primaryKey());
    input.from_peer.write_age_s = null;
}

/// Return the latest write to the URL, such as a POST, that a peer has reported in its request,
/// with its time by this node's clock. That time is too late by as long as the request has taken so
/// far. This is safe, because it only makes more copies count as outdated.
fn receivedWrite(input: *const Input) Write {
    const age_s = input.from_peer.write_age_s orelse return .{};
    return .{ .time_s = nowS(input) -| age_s, .etag_hash = input.from_peer.etag_hash };
}

// ---------------------------------------------------------------- times and hashes

fn isOlder(input: *const Input, meta: *const Metadata, write_time_s: u32) bool {
    return write_time_s != 0 and
        meta.request_time_s +| (nowS(input) -| write_time_s) <= input.loop().wall_s + margin_s;
}

fn find(input: *const Input, name: []const u8) Write {
    return input.loop().shared.cluster.writes.find(columnsOf(input, name));
}

fn recordAt(input: *const Input, time_s: u32) void {
    input.loop().shared.cluster.writes.record(
        columnsOf(input, input.primaryKey()),
        .{ .time_s = time_s },
        time_s,
    );
}

fn nowS(input: *const Input) u32 {
    return toSeconds(input.loop().now_us);
}

fn toSeconds(monotonic_us: u64) u32 {
    return @intCast(boot_time_s + monotonic_us / std.time.us_per_s);
}

fn columnsOf(input: *const Input, name: []const u8) write_history.Columns {
    return write_history.columnsOf(normalize(name), &input.loop().slab.hash_key);
}

/// Hash an ETag for a peer request. The ETag that the node derives for a compressed response gets
/// the same hash as the original.
fn hashEtag(key: []const u8, etag: []const u8) u32 {
    if (etag.len == 0) return 0;
    const compared = entity_tag.comparedPart(etag) orelse etag;
    return @truncate(peer_protocol.digest(compared, normalize(key)));
}

/// Return a cache key without its scheme, and without the suffix that marks requests from scripts
/// and prefetches. A write request such as a POST invalidates all of these forms of a URL.
fn normalize(key: []const u8) []const u8 {
    const without_scheme = if (std.mem.cut(u8, key, "://")) |parts| parts[1] else key;
    return std.mem.trimEnd(u8, without_scheme, implicit_vary.key_suffix);
}
