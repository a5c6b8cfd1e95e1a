//! Keeps a node from getting a response back from a peer after an unsafe request has invalidated it
//! (RFC 9111 section 4.4).
//!
//! A write sends no message. The node records its time, and each later peer request for the URL
//! states how long ago that was. A peer with an older copy declines a lookup. For any other
//! operation, it invalidates the URL too and fetches it again.

const std = @import("std");
const peer_protocol = @import("../../http/peer_protocol.zig");
const implicit_vary = @import("../../rules/implicit_vary.zig");
const write_history = @import("../../shared/write_history.zig");
const invalidation = @import("../storing/invalidation.zig");
const Found = @import("../lookup.zig").Found;
const Metadata = @import("../../http/caching/metadata.zig").Metadata;
const Miss = @import("../miss.zig").Miss;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Write = write_history.Write;

/// A copy counts as older than a write unless it was requested more than this much later. The
/// margin covers rounding to seconds, and the clock difference that response.zig tolerates.
const margin_s = 5;
/// Added to the monotonic clock, so that it can express a peer's write from before this host
/// booted.
const boot_time_s = 1 << 30;

pub const State = struct {
    /// The write that the last peer request has stated.
    sent: Write = .{},
    has_repeated: bool = false,
};

// ---------------------------------------------------------------- the node that has written

/// Record that the request has changed a URL or a cache group. `etag` is the URL's current one.
pub fn record(miss: *const Miss, name: []const u8, etag: ?[]const u8) void {
    if (miss.loop().cluster.own == 0) return;
    const write = Write{ .time_s = nowS(miss), .etag_hash = hashEtag(name, etag orelse "") };
    miss.loop().shared.cluster.writes.record(
        columnsOf(miss, name),
        write,
        toSeconds(miss.fetch.?.started_us),
    );
}

/// State in a peer request the last write to its URL, here or at the peer for which this node
/// fetches.
pub fn describe(miss: *Miss, header: *peer_protocol.Request) void {
    const own = find(miss, miss.primaryKey());
    const received = receivedWrite(miss);
    const write: Write = if (received.time_s == 0)
        own
    else if (own.time_s == 0)
        received
    else
        .{ .time_s = @max(own.time_s, received.time_s) };
    miss.peer.writes.sent = write;
    if (write.time_s != 0) {
        header.write_age_s, header.etag_hash = .{ nowS(miss) -| write.time_s, write.etag_hash };
    }
}

/// Whether the peer would fetch its copy again for the next request, because of the margin.
pub fn isWithinMargin(miss: *const Miss) bool {
    return nowS(miss) <= miss.peer.writes.sent.time_s + margin_s;
}

/// Whether a peer's copy is older than an invalidation of one of its cache groups, which the
/// request could not name. This records a write to the URL, and the caller must repeat the request.
pub fn detectInvalidatedGroup(
    miss: *Miss,
    scratch: *Scratch,
    meta: *const Metadata,
) Scratch.Error!bool {
    const self = &miss.peer.writes;
    var time_s: u32 = 0;
    for (meta.groups) |name| {
        time_s = @max(
            time_s,
            find(miss, try invalidation.qualifyGroup(miss, scratch, name)).time_s,
        );
    }
    const is_checked = self.has_repeated or
        (time_s <= self.sent.time_s and self.sent.etag_hash == 0);
    if (is_checked or !isOlder(miss, meta, time_s)) return false;
    recordAt(miss, time_s);
    self.has_repeated = true;
    return true;
}

// ---------------------------------------------------------------- the node that has a copy

/// Whether the request is from a peer that has written to the URL since this response was
/// requested.
pub fn isOutdated(miss: *const Miss, found: *const Found) bool {
    const write = receivedWrite(miss);
    if (found.object == null or !isOlder(miss, &found.meta, write.time_s)) return false;
    return write.etag_hash == 0 or
        write.etag_hash != hashEtag(miss.primaryKey(), found.object.?.etag());
}

/// Apply the peer's write to this node. Any response that the miss finds afterward is newer.
pub fn adopt(miss: *Miss) void {
    recordAt(miss, receivedWrite(miss).time_s);
    _ = invalidation.invalidateKey(miss.loop().shared, miss.loop().slab, miss.primaryKey());
    miss.from_peer.write_age_s = null;
}

/// The time is late by as long as the request has taken so far, which is safe.
fn receivedWrite(miss: *const Miss) Write {
    const age_s = miss.from_peer.write_age_s orelse return .{};
    return .{ .time_s = nowS(miss) -| age_s, .etag_hash = miss.from_peer.etag_hash };
}

// ---------------------------------------------------------------- times and hashes

fn isOlder(miss: *const Miss, meta: *const Metadata, write_time_s: u32) bool {
    return write_time_s != 0 and
        meta.request_time_s +| (nowS(miss) -| write_time_s) <= miss.loop().wall_s + margin_s;
}

fn find(miss: *const Miss, name: []const u8) Write {
    return miss.loop().shared.cluster.writes.find(columnsOf(miss, name));
}

fn recordAt(miss: *const Miss, time_s: u32) void {
    miss.loop().shared.cluster.writes.record(
        columnsOf(miss, miss.primaryKey()),
        .{ .time_s = time_s },
        time_s,
    );
}

fn nowS(miss: *const Miss) u32 {
    return toSeconds(miss.loop().now_us);
}

fn toSeconds(monotonic_us: u64) u32 {
    return @intCast(boot_time_s + monotonic_us / std.time.us_per_s);
}

fn columnsOf(miss: *const Miss, name: []const u8) write_history.Columns {
    return write_history.columnsOf(normalize(name), &miss.loop().slab.hash_key);
}

/// Compression weakens a stored ETag, so the prefix does not count.
fn hashEtag(key: []const u8, etag: []const u8) u32 {
    if (etag.len == 0) return 0;
    return @truncate(peer_protocol.digest(std.mem.trimStart(u8, etag, "W/"), normalize(key)));
}

/// A write applies under either scheme, with and without implicit Vary.
fn normalize(key: []const u8) []const u8 {
    const without_scheme = if (std.mem.cut(u8, key, "://")) |parts| parts[1] else key;
    return std.mem.trimEnd(u8, without_scheme, implicit_vary.key_suffix);
}
