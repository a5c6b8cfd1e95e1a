//! Verifies a peer's response, and stores a copy of it or passes it to the client.
//!
//! The peer has already applied the site's rules and the caching rules. A copy keeps the headers,
//! the times and the tags of the original, so it expires at the same moment and matches the same
//! purges.
//!
//! A small body is verified before it is used, so that the next source can replace it. The end of a
//! large body is withheld if it fails verification. A body that the peer is still fetching is
//! streamed, because its pauses and failures are usually the origin's.

const std = @import("std");
const crc32c = @import("../../crc32c.zig");
const abi_types = @import("../../shared/abi_types.zig");
const http_headers = @import("../../http/headers.zig");
const hop_by_hop = @import("../../http/hop_by_hop.zig");
const peer_protocol = @import("../../http/peer_protocol.zig");
const metadata = @import("../../http/caching/metadata.zig");
const vary = @import("../../http/caching/vary.zig");
const object_layout = @import("../../arena/object_layout.zig");
const background = @import("../background.zig");
const cache_entry = @import("../storing/cache_entry.zig");
const cache_fill = @import("../storing/cache_fill.zig");
const client_response = @import("../client_response.zig");
const failure = @import("../failure.zig");
const invalidation = @import("../storing/invalidation.zig");
const long_lived = @import("../long_lived.zig");
const passthrough = @import("../passthrough.zig");
const report = @import("../report.zig");
const request = @import("request.zig");
const sources = @import("sources.zig");
const writes = @import("writes.zig");
const Audience = @import("../../http/caching/sharing.zig").Audience;
const Counter = @import("../../shared/cluster.zig").Counter;
const Error = @import("../miss.zig").Error;
const Headers = http_headers.Headers;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("../state/input.zig").Input;
const Miss = @import("../miss.zig").Miss;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Sha256 = @import("../../sha2.zig").Sha256;

const small_bytes_max = 256 << 10;
/// Smaller differences between two clocks may be ticks during the transfer, and do not shift any
/// times.
const clock_tolerance_s = 2;
const framing_headers =
    http_headers.staticNames(&.{ "content-length", peer_protocol.lowercase_name });

/// The state of one peer response.
pub const Progress = struct {
    /// Whether the response is used, so that no other source is tried.
    is_accepted: bool = false,
    should_store: bool = false,
    expected_checksum: ?u32 = null,
    checksum: u32 = 0,
    /// Set if the object directory has the hash of this body.
    hasher: ?*Sha256 = null,
};

/// A peer's cached response, with the times of `meta` by this node's clock.
const Copy = struct {
    entry: peer_protocol.Entry,
    meta: metadata.Metadata,
    headers: Headers,
    /// How far this node's clock is ahead of the peer's.
    skew_s: i64,

    fn shift(self: *const Copy, time_s: u64) u32 {
        return cache_entry.clampTime(std.math.lossyCast(u32, time_s) + self.skew_s);
    }

    fn audience(self: *const Copy) Audience {
        return .{
            .allows_authorized = self.entry.flags & object_layout.flag_authorized_ok != 0,
            .allows_any_cookie = self.entry.flags & object_layout.flag_any_cookie != 0,
        };
    }
};

/// Handle a response whose headers have arrived. Returns false if it needs more of the body first.
pub fn handle(miss: *Miss, scratch: *Scratch) Error!bool {
    const fetch = miss.fetch.?;
    const received = try Headers.parse(scratch, fetch.reading.head.lines);
    const peer_header = if (findLast(received, peer_protocol.lowercase_name)) |index|
        received.lines[index].value
    else
        "";
    const word, const rest = http_headers.partition(peer_header, ' ');
    // The head of a tunnel has no peer header.
    const result = if (fetch.reading.head.status == 101) .plain else std.meta.stringToEnum(
        peer_protocol.Result,
        word,
    ) orelse {
        try request.fail(miss, scratch, "not a peer response");
        return true;
    };
    miss.peer.attempt.succeed(miss.loop().now_ms);
    const end_to_end = try hop_by_hop.remove(scratch, received);
    const headers = try end_to_end.without(scratch, .{framing_headers});
    const operation = miss.peer.source.?.operation;
    if (result == .entry and operation.wantsEntry()) {
        const entry = peer_protocol.parse(peer_protocol.Entry, rest orelse "");
        const is_complete = entry != null and entry.?.checksum != null;
        const length = fetch.reading.head.content_length orelse small_bytes_max + 1;
        if (fetch.phase == .exchanging and is_complete and length <= small_bytes_max) {
            if (fetch.window <= small_bytes_max) fetch.wake();
            fetch.window = small_bytes_max + 1;
            return false;
        }
        if (try readCopy(&miss.input, fetch, scratch, entry, headers)) |*copy| {
            try useCopy(miss, fetch, scratch, copy);
        } else {
            try discard(miss, scratch, .sent_wrong);
        }
    } else if (result == .declined or operation == .lookup) {
        try discard(miss, scratch, .sent_miss);
    } else if (result == .failed) {
        miss.loop().shared.cluster.count(.sent_plain, 1);
        const is_timeout = fetch.reading.head.status == 504;
        miss.endFetch();
        try failure.respond(miss, scratch, if (is_timeout) .head_timeout else .invalid);
    } else if (miss.input.is_background) {
        // A cacheable response is plain if it is sliced, and must then come from the origin.
        if (result == .plain and background.acceptsStatus(miss, fetch.reading.head.status)) {
            try discard(miss, scratch, .sent_plain);
        } else {
            miss.loop().shared.cluster.count(.sent_plain, 1);
            background.reject(miss);
        }
    } else {
        try passPlain(miss, fetch, scratch, headers, result == .uncacheable);
    }
    return true;
}

fn restart(miss: *Miss, scratch: *Scratch) Error!void {
    miss.enter(.peering);
    try request.advance(miss, scratch);
}

fn findLast(headers: Headers, name: []const u8) ?usize {
    var index = headers.lines.len;
    while (index > 0) : (index -= 1) {
        if (headers.lines[index - 1].is(name)) return index - 1;
    }
    return null;
}

fn discard(miss: *Miss, scratch: *Scratch, counter: Counter) Error!void {
    miss.loop().shared.cluster.count(counter, 1);
    try request.tryNext(miss, scratch);
}

/// Commit to this response. `peer_now_s` is 0 unless it is an entry; otherwise `detail` says why
/// not.
fn accept(miss: *Miss, fetch: *Fetch, peer_now_s: u32, detail: []const u8) void {
    const loop = miss.loop();
    miss.peer.progress.is_accepted = true;
    loop.shared.cluster.count(if (peer_now_s != 0) .sent_entry else .sent_plain, 1);
    report.countClientResponse(miss);
    // A body that the peer is still fetching may pause for as long as the origin is allowed to.
    if (miss.peer.progress.expected_checksum == null) {
        fetch.body_timeout_ms = request.findSiteTimeoutMs(&miss.input, "between_bytes_ms");
    }
    if (miss.input.context.samplers.peer_responses.sample(loop.now_ms) == 0) return;
    report.send(
        &miss.input,
        "peer-response",
        &.{ miss.peer.source.?.node, fetch.reading.head.status, loop.wall_s, peer_now_s },
        &.{detail},
    );
}

fn pass(miss: *Miss, scratch: *Scratch, headers: Headers) Error!void {
    try passthrough.begin(
        miss,
        scratch,
        &.{ .headers = headers, .evaluated = headers, .unstripped = null, .body = .unchanged },
        .peer,
    );
}

// ---------------------------------------------------------------- responses for one client

fn passPlain(
    miss: *Miss,
    fetch: *Fetch,
    scratch: *Scratch,
    received: Headers,
    is_uncacheable: bool,
) Error!void {
    const loop = miss.loop();
    var headers = received;
    var detail: []const u8 = "";
    // The cluster appears as one cache.
    if (findLast(received, "cache-status")) |index| {
        headers = try Headers.extend(
            .{ .lines = received.lines[0..index] },
            scratch,
            received.lines[index + 1 ..],
        );
        const value = received.lines[index].value;
        if (std.mem.indexOf(u8, value, "; fwd-status=") != null) {
            if (std.mem.cut(u8, value, "; detail=")) |parts| {
                if (!std.mem.startsWith(u8, parts[1], "overload-")) detail = parts[1];
            }
        }
    }
    if (!miss.peer.progress.is_accepted) accept(miss, fetch, 0, detail);
    if (fetch.reading.head.status == 101) {
        return long_lived.openTunnel(miss, scratch, headers);
    }
    if (try failure.tryReplaceError(miss, scratch)) return;
    if (!miss.cache.is_used and !miss.cache.has_invalidated) {
        try invalidation.start(miss, scratch, headers);
    }
    if (miss.stage == .invalidating) return;
    if (is_uncacheable and miss.cache.is_used) {
        loop.shared.cache_locks.rememberUncacheable(miss.cache.key, loop.now_ms);
    }
    try pass(miss, scratch, headers);
}

// ---------------------------------------------------------------- cached responses

/// Returns null if the entry is malformed, or is not a complete response that may serve this
/// request.
fn readCopy(
    input: *const Input,
    fetch: *const Fetch,
    scratch: *Scratch,
    parsed: ?peer_protocol.Entry,
    headers: Headers,
) Scratch.Error!?Copy {
    const base64 = std.base64.standard.Decoder;
    const entry = parsed orelse return null;
    const decoded_length = base64.calcSizeForSlice(entry.metadata) catch return null;
    const encoded = try scratch.alloc(u8, decoded_length);
    base64.decode(encoded, entry.metadata) catch return null;
    const skew_s = @as(i64, @intCast(input.loop().wall_s)) - entry.now_s;
    var copy = Copy{
        .entry = entry,
        .meta = try metadata.decode(scratch, encoded) orelse return null,
        .headers = headers,
        .skew_s = if (@abs(skew_s) > clock_tolerance_s) skew_s else 0,
    };
    const meta = &copy.meta;
    meta.request_time_s, meta.response_time_s = .{
        copy.shift(meta.request_time_s),
        copy.shift(meta.response_time_s),
    };
    // A slow transfer looks like skew, and must not make the copy appear newer than a write.
    if (copy.skew_s != 0) {
        meta.request_time_s -|= (input.loop().now_us -| fetch.started_us) / std.time.us_per_s;
    }

    const status = fetch.reading.head.status;
    const message = &input.request.message;
    if (status == 206 or
        status == 304 or
        meta.is_marker or
        meta.complete_length != 0 or
        meta.slice_bytes != 0)
    {
        return null;
    }
    if (!copy.audience().includes(false, message.has_session_cookie) or
        meta.vary_values.len != meta.vary_names.len)
    {
        return null;
    }
    if (try vary.matches(scratch, meta.vary_names, meta.vary_values, message.headers)) return copy;
    const language = headers.single("content-language") orelse return null;
    const is_match = try vary.matchesByLanguage(
        scratch,
        meta.vary_names,
        meta.vary_values,
        message.headers,
        language,
    );
    if (is_match) {
        return copy;
    }
    return null;
}

fn useCopy(miss: *Miss, fetch: *Fetch, scratch: *Scratch, copy: *const Copy) Error!void {
    const self = &miss.peer;
    const loop = miss.loop();
    if (!self.progress.is_accepted) {
        // Only the node that has contacted the origin can decide that a stale response will do.
        const is_stale_lookup = self.source.?.operation == .lookup and
            copy.entry.expires_s <= copy.entry.now_s;
        if (is_stale_lookup or
            !std.mem.eql(u8, copy.meta.rules_digest, miss.input.snapshot.settings.rules_digest))
        {
            return discard(miss, scratch, .sent_miss);
        }
        if (try writes.detectInvalidatedGroup(
            &miss.peer.writes,
            &miss.input,
            scratch,
            &copy.meta,
        )) {
            self.sources.repeat();
            return discard(miss, scratch, .sent_miss);
        }
        try beginVerification(&miss.peer, &miss.input, fetch, copy);
    }
    // The body may also have ended while a fill was waiting for the disk.
    if (fetch.phase == .done and !verify(&miss.peer, &miss.input, fetch)) {
        return request.tryNext(miss, scratch);
    }
    if (!self.progress.is_accepted) {
        self.progress.should_store = shouldStore(miss, fetch);
        accept(miss, fetch, copy.entry.now_s, "");
        loop.shared.cluster.count(.sent_entry_bytes, fetch.reading.head.content_length orelse 0);
        if (self.sources.are_previous_owners) loop.shared.cluster.previous_owners.record(true);
    }
    if (self.progress.should_store and miss.cache.store_refusal == null) {
        return store(miss, fetch, scratch, copy);
    }
    if (!miss.hasClient()) return miss.finish();
    if (request.isForRange(&miss.input)) return request.tryNext(miss, scratch);
    miss.releaseLock(.retry_lookup);
    const age_s = loop.wall_s -| copy.shift(copy.entry.born_s);
    const age = try scratch.print("{d}", .{age_s});
    const aged_headers = try copy.headers.replace(scratch, .{ .name = "Age", .value = age });
    try pass(miss, scratch, aged_headers);
}

/// Count the request, and decide whether a copy is worth its space.
fn shouldStore(miss: *const Miss, fetch: *const Fetch) bool {
    const loop = miss.loop();
    const count = loop.shared.cluster.popularity.increment(miss.input.event.event.hash[0]);
    const size_bytes = if (fetch.phase == .done)
        fetch.reading.body.items.len
    else
        fetch.reading.head.content_length;
    if (size_bytes orelse 0 > miss.input.snapshot.settings.policy.object_bytes_max or
        (size_bytes == null and request.isForRange(&miss.input)))
    {
        return false;
    }
    const is_repeated = miss.cache.stale != null or
        miss.cache.hasWaiters() or
        miss.input.request.message.headers.has("if-modified-since");
    return loop.cluster.rules.shouldCopy(.{
        .size_bytes = size_bytes,
        .request_count = count,
        .is_predicted = miss.input.is_background,
        .is_needed = is_repeated or
            miss.peer.sources.is_owner or
            request.isForRange(&miss.input) or
            writes.isWithinMargin(&miss.peer.writes, &miss.input),
        .is_far = sources.contains(request.routeOf(&miss.input).far, miss.peer.source.?.node),
    });
}

fn store(miss: *Miss, fetch: *Fetch, scratch: *Scratch, copy: *const Copy) Error!void {
    const status = fetch.reading.head.status;
    var meta = copy.meta;
    var objects = try cache_entry.place(&miss.input, scratch, &meta, copy.headers);
    try cache_entry.describeHead(
        &miss.input,
        &miss.cache,
        scratch,
        &objects,
        status,
        copy.headers,
        copy.audience(),
        &meta,
    );
    objects.restart = restart;
    try miss.body.open(miss, .unchanged);
    // The peer checks the origin's digest only at the end of its own fill.
    if (copy.entry.checksum == null) try miss.body.verifyDigest(miss, scratch);
    const spec = &objects.response;
    spec.body_length = miss.body.length orelse abi_types.length_unknown;
    spec.born, spec.expires = .{
        @max(1, copy.shift(copy.entry.born_s)),
        copy.shift(copy.entry.expires_s),
    };
    spec.stale_while_revalidate, spec.stale_if_error = .{
        copy.entry.stale_while_revalidate_s,
        copy.entry.stale_if_error_s,
    };
    const parameters = try scratch.concat(&.{ "; stored; detail=", miss.peer.name });
    const head = try client_response.conditionalHead(
        miss,
        scratch,
        .MISS,
        .{
            .status = status,
            .headers = copy.headers,
            .born_s = spec.born,
            .length = miss.body.length,
        },
        parameters,
    );
    try cache_fill.begin(miss, &objects, null, head, .peer);
}

// ---------------------------------------------------------------- verification

fn beginVerification(
    self: *request.State,
    input: *Input,
    fetch: *const Fetch,
    copy: *const Copy,
) error{OutOfMemory}!void {
    const listing = &self.listing;
    self.progress.expected_checksum = copy.entry.checksum;
    // The directory may describe an older response, or another node's.
    const is_listed = sources.contains(listing.holders, self.source.?.node) and
        copy.meta.vary_names.len == 0 and
        listing.size_bytes == fetch.reading.head.content_length and
        listing.expires_s == copy.entry.expires_s;
    if (!is_listed or listing.sha256.len == 0) return;
    self.progress.hasher = try input.arena.allocator().create(Sha256);
    self.progress.hasher.?.* = .init();
}

/// Add the buffered bytes to the checks of a peer's body; the caller must then consume them.
/// Returns false if they complete a wrong body.
pub fn verify(self: *request.State, input: *const Input, fetch: *const Fetch) bool {
    const progress = &self.progress;
    const expected = progress.expected_checksum orelse return true;
    progress.checksum = crc32c.extend(progress.checksum, fetch.reading.body.items);
    if (progress.hasher) |hasher| hasher.update(fetch.reading.body.items);
    if (fetch.phase != .done) return true;
    progress.expected_checksum = null;
    const has_right_hash = if (progress.hasher) |hasher|
        std.mem.eql(u8, &hasher.peek(), self.listing.sha256)
    else
        true;
    if (has_right_hash and progress.checksum == expected) return true;
    input.loop().shared.cluster.count(.sent_wrong, 1);
    return false;
}
