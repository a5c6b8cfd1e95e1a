//! Keeps a node from getting a response back from a peer after an unsafe request has invalidated it
//! (RFC 9111 section 4.4).
//!
//! For example, a client updates `/cart` with a POST through node 1, which removes its copy. The
//! next GET must not fetch the old copy from node 2. To prevent that without an extra message, node
//! 1 records the time of the write. Each later peer request for the URL states how long ago that
//! was. A peer with an older copy declines a lookup. For any other operation, it invalidates the
//! URL too and fetches it again.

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
pub fn record(input: *const Input, fetch: *const Fetch, name: []const u8, etag: ?[]const u8) void {
    if (input.loop().cluster.own == 0) return;
    const write = Write{ .time_s = nowS(input), .etag_hash = hashEtag(name, etag orelse "") };
    input.loop().shared.cluster.writes.record(
        columnsOf(input, name),
        write,
        toSeconds(fetch.started_us),
    );
}

/// State in a peer request the last write to its URL, here or at the peer for which this node
/// fetches.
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

/// Whether the write that was sent to the peer is at most `margin_s` old. The peer cannot tell yet
/// that a new copy is newer than that write, so it would fetch the URL again for the next request.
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

/// Whether the request is from a peer that has written to the URL since this response was
/// requested.
pub fn isOutdated(input: *const Input, found: ?*const Object, meta: *const Metadata) bool {
    const object = found orelse return false;
    const write = receivedWrite(input);
    if (!isOlder(input, meta, write.time_s)) return false;
    return write.etag_hash == 0 or write.etag_hash != hashEtag(input.primaryKey(), object.etag());
}

/// Apply the peer's write to this node. Any response that the miss finds afterward is newer.
pub fn adopt(input: *Input) void {
    recordAt(input, receivedWrite(input).time_s);
    _ = invalidation.invalidateKey(input.loop().shared, input.loop().slab, input.primaryKey());
    input.from_peer.write_age_s = null;
}

/// Return the write that the peer's request states, by this node's clock. Its time is too late by
/// as long as the request has taken so far. That is safe, because it only makes more copies count
/// as outdated.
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

/// Return a key without its scheme and without the suffix for implicit Vary, because a write
/// invalidates all of these forms of a URL.
fn normalize(key: []const u8) []const u8 {
    const without_scheme = if (std.mem.cut(u8, key, "://")) |parts| parts[1] else key;
    return std.mem.trimEnd(u8, without_scheme, implicit_vary.key_suffix);
}
