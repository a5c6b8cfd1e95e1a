//! Verifies a peer's response, and decides whether to store a copy, pass it on, redirect the client
//! to the peer or discard the response.
//!
//! The peer has already applied the site's rules and the caching rules. A copy keeps the headers,
//! the times and the tags of the original, so it expires at the same moment and matches the same
//! purges.
//!
//! A range, or the body of a large file, is stored in slices (slices/slices.zig). The peer sends no
//! checksum for it.
//!
//! A small body is verified before it is used, so that the next source can replace it. The end of a
//! large body is withheld if it fails verification. A body that the peer is still fetching is
//! streamed, because its pauses and failures are usually the origin's.

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const request_rules = @import("../../rules/origin/request_rules.zig");
const peer_redirect = @import("../../rules/peer_redirect.zig");
const peer_redirect_safety = @import("../../rules/peer_redirect_safety.zig");
const http_headers = @import("../../http/headers.zig");
const hop_by_hop = @import("../../http/hop_by_hop.zig");
const peer_protocol = @import("../../http/peer_protocol.zig");
const metadata = @import("../../http/caching/metadata.zig");
const variant_placement = @import("../../http/caching/variant_placement.zig");
const vary = @import("../../http/caching/vary.zig");
const object_layout = @import("../../arena/object_layout.zig");
const cache_entry = @import("../storing/cache_entry.zig");
const request = @import("request.zig");
const sources = @import("sources.zig");
const writes = @import("writes.zig");
const python = @import("../messages/python.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const Audience = @import("../../http/caching/sharing.zig").Audience;
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Cause = @import("../../http/proxying/failure_cause.zig").Cause;
const Content = @import("../slices/range_fetch.zig").Content;
const Counter = @import("../../shared/cluster.zig").Counter;
const Error = @import("../state/error.zig").Error;
const Handling = @import("../../shared/cluster.zig").Handling;
const Headers = http_headers.Headers;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("../state/input.zig").Input;
const PeerCheck = @import("../forwarding/peer_check.zig").PeerCheck;
const Reason = @import("../../http/caching/types.zig").Reason;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Sha256 = @import("../../sha2.zig").Sha256;
const Spec = @import("../../slab/fill.zig").Spec;

const small_bytes_max = 256 << 10;
/// If a peer's clock differs from this node's by at most this much, the age and the expiry of its
/// cached response are not adjusted. Such a small difference may only be the time that the transfer
/// took.
const clock_tolerance_s = 2;
const framing_headers =
    http_headers.staticNames(&.{ "content-length", peer_protocol.lowercase_name });

/// What has been decided and verified so far about one response from another node.
pub const Progress = struct {
    /// Whether this node has committed to the peer's response, so that it tries neither another
    /// peer nor the origin.
    is_accepted: bool = false,
    handling: Handling = .proxy,
    check: PeerCheck = .{},
    /// If the peer has not cached its response, the explanation for this node's logs and reports:
    /// the reason code, the responsible request headers and cookies, and the response headers.
    rejection: [3][]const u8 = @splat(""),
};

/// A response from another node's cache, with the metadata that this node needs to store a copy.
/// The times in `meta` have been converted to this node's clock.
pub const Copy = struct {
    entry: peer_protocol.Entry,
    meta: metadata.Metadata,
    headers: Headers,
    /// Which bytes of the file the body has, and the file's total length. It is null unless the
    /// response is a 200 or a 206 of known length.
    content: ?Content = null,
    /// Whether the body can be cached only in slices, because it is a range or the peer stores the
    /// file that way.
    needs_slices: bool = false,
    offer: peer_protocol.Offer = .{},
    /// How many seconds this node's clock is ahead of the peer's. It is 0 if the difference is too
    /// small to be distinguished from the transfer time.
    skew_s: i64,

    fn shift(self: *const Copy, time_s: u64) u32 {
        return cache_entry.clampTime(std.math.lossyCast(u32, time_s) + self.skew_s);
    }

    /// Give this node's copy of a peer's response the same age, expiry and stale periods as the
    /// original, converted to this node's clock.
    pub fn setTimes(self: *const Copy, spec: *Spec) void {
        spec.born = @max(1, self.shift(self.entry.born_s));
        spec.expires = self.shift(self.entry.expires_s);
        spec.stale_while_revalidate = self.entry.stale_while_revalidate_s;
        spec.stale_if_error = self.entry.stale_if_error_s;
    }

    pub fn headersWithAge(self: *const Copy, scratch: *Scratch, now_s: u64) Error!Headers {
        const age = try scratch.print("{d}", .{now_s -| self.shift(self.entry.born_s)});
        return self.headers.replace(scratch, .{ .name = "Age", .value = age });
    }

    pub fn audience(self: *const Copy) Audience {
        return .{
            .allows_authorized = self.entry.flags & object_layout.flag_authorized_ok != 0,
            .allows_any_cookie = self.entry.flags & object_layout.flag_any_cookie != 0,
        };
    }
};

/// The result of evaluating another node's response, which determines what the miss does next.
pub const Verdict = union(enum) {
    /// The peer's response is small enough to be verified before use, and more of its body must
    /// arrive first.
    incomplete,
    /// The response lacks a valid header of the protocol between nodes, so the peer counts as
    /// failed.
    invalid,
    /// The peer has declined the request, or its copy is outdated or corrupt. The next peer or the
    /// origin must be tried.
    unusable,
    /// The peer's request to the origin has failed.
    origin_failed: Cause,
    /// The peer's response cannot be stored and is only for one client. This is a background
    /// request, which has no client, so the response is of no use.
    without_client: struct { is_cacheable: bool },
    /// The peer's response is accepted, but is only passed to this client and not cached.
    plain: Plain,
    /// The peer's response is accepted. It comes from that peer's cache, so this node may store a
    /// copy.
    copy: Copy,
    /// The client is redirected to this URL, to download the object directly from the peer.
    redirect: []const u8,
};

pub const Plain = struct { headers: Headers, is_uncacheable: bool };

/// Decide what to do with another node's response once its headers have arrived, and count the
/// result in the metrics. This may be called again as the body arrives. An accepted response is
/// counted only once.
pub fn evaluate(
    self: *request.State,
    input: *Input,
    cache: *const CacheUse,
    fetch: *Fetch,
    scratch: *Scratch,
) Error!Verdict {
    const head = try readHead(self, input, fetch, scratch) orelse return .invalid;
    const result, const headers = .{ head.result, head.headers };
    const operation = self.source.?.operation;
    if (result == .entry and operation.wantsEntry()) {
        const entry = peer_protocol.parse(peer_protocol.Entry, head.words);
        const is_complete = entry != null and entry.?.checksum != null;
        const length = fetch.reading.head.content_length orelse small_bytes_max + 1;
        if (fetch.phase == .exchanging and is_complete and length <= small_bytes_max) {
            if (fetch.window <= small_bytes_max) fetch.wake();
            fetch.window = small_bytes_max + 1;
            return .incomplete;
        }
        var copy = try readCopy(self, input, fetch, scratch, entry, headers) orelse
            return discard(input, .sent_wrong);
        copy.offer = peer_protocol.findOffer(head.words);
        return evaluateCopy(self, input, cache, fetch, scratch, &copy);
    }
    if (result == .declined or operation == .lookup) return discard(input, .sent_miss);
    if (result == .failed) {
        input.loop().shared.cluster.count(.sent_plain, 1);
        const is_timeout = fetch.reading.head.status == 504;
        return .{ .origin_failed = if (is_timeout) .head_timeout else .invalid };
    }
    if (input.is_background) {
        input.loop().shared.cluster.count(.sent_plain, 1);
        return .{ .without_client = .{ .is_cacheable = result == .plain } };
    }
    const client_headers, const detail = try removeCacheStatus(scratch, headers);
    // The peer has stored the file, but has sent no metadata for a copy. Discard its range, because
    // one from the origin can be stored.
    if (self.has_range and fetch.reading.head.status == 206 and Reason.parse(detail) == null) {
        return discard(input, .sent_plain);
    }
    if (!self.progress.is_accepted) {
        try recordRefusal(self, input, fetch, scratch, detail);
        accept(self, input, fetch, 0);
    }
    return .{ .plain = .{ .headers = client_headers, .is_uncacheable = result == .uncacheable } };
}

pub const Head = struct {
    result: peer_protocol.Result,
    /// The part of the peer protocol's response header that follows the result. For a cached
    /// response, it has the times and the metadata.
    words: []const u8,
    /// The peer's response headers, without the hop-by-hop ones, Content-Length and the header of
    /// the peer protocol.
    headers: Headers,

    /// Whether the peer has sent a real response, from its cache or from the origin, instead of
    /// declining the request or reporting a failure.
    pub fn isServed(self: Head) bool {
        return self.result != .declined and self.result != .failed;
    }
};

/// Parse the headers of another node's response, and separate the header of the peer protocol from
/// the others. Returns null if that header is missing or invalid. Otherwise, the attempt counts as
/// a success for the peer's circuit breaker.
pub fn readHead(
    self: *request.State,
    input: *const Input,
    fetch: *const Fetch,
    scratch: *Scratch,
) Error!?Head {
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
    ) orelse return null;
    self.attempt.succeed(input.loop().now_ms);
    const end_to_end = try hop_by_hop.remove(scratch, received);
    return .{
        .result = result,
        .words = rest orelse "",
        .headers = try end_to_end.without(scratch, .{framing_headers}),
    };
}

/// Record whether a peer's response to a request for the missing slices of a file is accepted, and
/// count it in the cluster's metrics.
pub fn recordSlices(
    self: *request.State,
    input: *const Input,
    fetch: *const Fetch,
    head: Head,
    is_accepted: bool,
) void {
    const state = &input.loop().shared.cluster;
    self.progress.is_accepted = is_accepted;
    if (!is_accepted) return state.count(.sent_miss, 1);
    if (head.result != .entry) return state.count(.sent_plain, 1);
    state.count(.sent_entry, 1);
    state.count(.sent_entry_bytes, fetch.reading.head.content_length orelse 0);
}

fn findLast(headers: Headers, name: []const u8) ?usize {
    var index = headers.lines.len;
    while (index > 0) : (index -= 1) {
        if (headers.lines[index - 1].is(name)) return index - 1;
    }
    return null;
}

fn discard(input: *const Input, counter: Counter) Verdict {
    input.loop().shared.cluster.count(counter, 1);
    return .unusable;
}

/// Record why another node has not cached the response that it has sent, for this node's logs and
/// reports. `detail` is the reason code from that node's Cache-Status header.
fn recordRefusal(
    self: *request.State,
    input: *Input,
    fetch: *const Fetch,
    scratch: *Scratch,
    detail: []const u8,
) Error!void {
    const reason = Reason.parse(detail) orelse return;
    const memory, const policy = .{ input.arena.allocator(), &input.snapshot.settings.policy };
    const lines = try memory.dupe(u8, fetch.reading.head.lines);
    var unkeyed: []const []const u8 = &.{};
    if (reason == .unkeyed_header) {
        const headers = try Headers.parse(scratch, lines);
        unkeyed = try request_rules.findUnselecting(scratch, input.request, policy, headers, &.{});
    }
    const causes = input.findCauses(reason, unkeyed);
    self.progress.rejection = .{ reason.code(), try memory.dupe(u8, causes.text()), lines };
}

/// Commit to a peer's response, so that no other source is tried, and report it to the metrics and
/// to Python. `peer_now_s` is the peer's Unix time if the response is from its cache, and otherwise
/// 0.
fn accept(self: *request.State, input: *const Input, fetch: *Fetch, peer_now_s: u32) void {
    const loop = input.loop();
    self.progress.is_accepted = true;
    loop.shared.cluster.count(if (peer_now_s != 0) .sent_entry else .sent_plain, 1);
    // A body that the peer is still fetching may pause for as long as the origin is allowed to.
    if (self.progress.check.expected_checksum == null) {
        fetch.body_timeout_ms = request.findSiteTimeoutMs(input, "between_bytes_ms");
    }
    const unreported = &input.context.unreported.peer_responses;
    if (python.sample(input, unreported, &message_budgets.peer_responses) == 0) return;
    const reason, const causes, const lines = self.progress.rejection;
    python.notify(input, .immediate, .{ .peer_response = .{
        .node = self.source.?.node,
        .status = fetch.reading.head.status,
        .own_now_s = loop.wall_s,
        .peer_now_s = peer_now_s,
        .rejection = reason,
        .request_causes = causes,
        .header_lines = lines,
    } });
}

// ---------------------------------------------------------------- responses for one client

/// Remove the peer's own Cache-Status from its response headers, so that the cluster appears as one
/// cache. Also return that header's `detail`, the reason why the peer has not stored the response.
fn removeCacheStatus(scratch: *Scratch, received: Headers) Error!struct { Headers, []const u8 } {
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
            if (std.mem.cut(u8, value, "; detail=")) |parts| detail = parts[1];
        }
    }
    return .{ headers, detail };
}

// ---------------------------------------------------------------- cached responses

/// Decode the metadata of a response from a peer's cache, and convert its times to this node's
/// clock. Returns null if it is malformed, or if the response may not serve this request, for
/// example because it is another variant.
fn readCopy(
    self: *const request.State,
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
    if (skew_s < copy.skew_s) {
        _ = input.loop().shared.cluster.clock_lead_s.fetchMax(@intCast(-skew_s), .monotonic);
    }
    const meta = &copy.meta;
    meta.request_time_s, meta.response_time_s = .{
        copy.shift(meta.request_time_s),
        copy.shift(meta.response_time_s),
    };
    // A slow transfer looks like skew, and must not make the copy appear newer than a write.
    if (copy.skew_s != 0) {
        meta.request_time_s -|= (input.loop().now_us -| fetch.started_us) / std.time.us_per_s;
    }

    const message = &input.request.message;
    if (fetch.reading.head.status == 304 or meta.is_marker or !readContent(self, fetch, &copy)) {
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

/// Determine which bytes of a file a peer's cached response has, and whether it must be stored in
/// slices, and record both in `copy`. Returns false if the response is inconsistent, such as a 206
/// although no range was requested.
fn readContent(self: *const request.State, fetch: *const Fetch, copy: *Copy) bool {
    const head = &fetch.reading.head;
    if (head.status == 206) {
        if (!self.has_range) return false;
        copy.content = Content.ofPartial(copy.headers, head.content_length) orelse return false;
    } else if (head.status == 200) {
        const length = head.content_length orelse 0;
        if (length > 0 and length <= Content.bytes_max) copy.content = .ofComplete(length);
    }
    const meta = &copy.meta;
    copy.needs_slices = head.status == 206 or meta.slice_bytes != 0;
    if (meta.slice_bytes == 0) return meta.complete_length == 0;
    return meta.slice_bytes <= Content.bytes_max and
        meta.complete_length == (copy.content orelse return false).total_bytes;
}

fn evaluateCopy(
    self: *request.State,
    input: *Input,
    cache: *const CacheUse,
    fetch: *Fetch,
    scratch: *Scratch,
    copy: *const Copy,
) Error!Verdict {
    const loop = input.loop();
    // Since the request, this node has begun to revalidate all objects because it may have missed a
    // purge. A copy that is stored now would wrongly count as already revalidated.
    if (loop.slab.revalidation.began_us.load(.seq_cst) > self.round_began_us) {
        return discard(input, .sent_miss);
    }
    if (!self.progress.is_accepted) {
        // Only the node that has contacted the origin can decide that a stale response will do.
        const is_stale_lookup = self.source.?.operation == .lookup and
            copy.entry.expires_s <= copy.entry.now_s;
        if (is_stale_lookup or try isOutdated(self, input, scratch, copy) or
            !std.mem.eql(u8, copy.meta.rules_digest, input.snapshot.settings.rules_digest))
        {
            return discard(input, .sent_miss);
        }
        if (try writes.detectInvalidatedGroup(&self.writes, input, scratch, &copy.meta)) {
            self.sources.repeat();
            return discard(input, .sent_miss);
        }
        try beginVerification(self, input, fetch, copy);
    }
    // The body may also have ended while a fill was waiting for the disk.
    if (fetch.phase == .done and !self.progress.check.verify(input, fetch)) return .unusable;
    if (!self.progress.is_accepted) {
        self.progress.handling = try chooseHandling(self, input, cache, fetch, scratch, copy);
        accept(self, input, fetch, copy.entry.now_s);
        if (self.sources.are_previous_owners) loop.shared.cluster.previous_owners.record(true);
        if (self.progress.handling == .redirect) return .{
            .redirect = try peer_redirect.makeLocation(
                scratch,
                copy.offer.public_url,
                peer_redirect.Grant.parse(copy.offer.grant).?,
                &input.snapshot.request,
            ),
        };
        loop.shared.cluster.count(.sent_entry_bytes, fetch.reading.head.content_length orelse 0);
    }
    return .{ .copy = copy.* };
}

/// Whether a peer's cached response is older than a change of the site that this node knows of, so
/// that it must be discarded. A peer that was down may not know of the change yet. The response is
/// accepted if the peer has marked it as outdated itself, and could have fetched a new one. That
/// peer has a reason to send it, such as a failing origin.
fn isOutdated(
    self: *const request.State,
    input: *const Input,
    scratch: *Scratch,
    copy: *const Copy,
) Scratch.Error!bool {
    const is_known = copy.entry.flags & object_layout.flag_soft_purged != 0;
    if (is_known and self.source.?.operation != .lookup) return false;
    var temporary = scratch.*;
    const names, const values = .{ copy.meta.vary_names, copy.meta.vary_values };
    var key = input.primaryKey();
    if (names.len > 0) {
        const marker = variant_placement.Marker{ .nonce = 0, .names = names, .variants = &.{} };
        const suffix = try variant_placement.suffixOf(&temporary, names, values);
        key = try marker.keyOf(&temporary, key, suffix);
    }
    return input.loop().shared.checked_pages.isCopyOutdated(.{
        .site_id = input.owner(),
        .key = key,
        .header_lines = try copy.headers.serialize(&temporary),
        .flags = copy.entry.flags,
        .born_s = copy.shift(copy.entry.born_s),
        .request_time_s = copy.meta.request_time_s,
    }, input.loop().now());
}

/// Decide whether to store a copy of the peer's response, only pass it on, or redirect the client
/// to the peer. `Rules.decide` bases that on the object's size and its value to the eviction
/// policy. For a sliced file, the size is that of this response.
fn chooseHandling(
    self: *request.State,
    input: *const Input,
    cache: *const CacheUse,
    fetch: *const Fetch,
    scratch: *Scratch,
    copy: *const Copy,
) Error!Handling {
    const loop = input.loop();
    const size_bytes: ?u64 = if (fetch.phase == .done and fetch.reading.head.content_length == null)
        fetch.reading.body.items.len
    else
        fetch.reading.head.content_length;
    // The slab evicts each slice as an object of its own.
    const stored_bytes = if (copy.meta.slice_bytes != 0) copy.meta.slice_bytes else size_bytes;
    if (self.rating == null and !input.is_background) {
        const hash = input.event.event.hash[0];
        self.rating = loop.slab.rate(hash, stored_bytes);
    }
    const is_repeated = cache.stale != null or
        cache.hasWaiters() or
        input.request.message.headers.has("if-modified-since");
    const bytes_max = input.options().cache.object_bytes_max;
    return loop.cluster.rules.decide(.{
        .size_bytes = size_bytes,
        .rating = self.rating orelse .ordinary,
        .fits = if (copy.needs_slices)
            copy.meta.slice_bytes <= bytes_max
        else if (size_bytes) |known|
            known <= bytes_max
        else
            !request.isForRange(input),
        .is_sliced = copy.needs_slices,
        .can_redirect = try canRedirect(input, scratch, copy),
        .is_predicted = input.is_background,
        .is_learned = self.is_learned,
        .is_needed = is_repeated or
            self.sources.is_owner or
            request.isForRange(input) or
            writes.isWithinMargin(&self.writes, input) or
            sources.contains(request.routeOf(input).far, self.source.?.node),
    });
}

/// Whether the client may be redirected to the peer that has the object, instead of getting it
/// through this node. The site must allow that, and the response must be a fresh, public download
/// that the client would also get from that peer's cache.
fn canRedirect(input: *const Input, scratch: *Scratch, copy: *const Copy) Error!bool {
    const snapshot = input.snapshot;
    const sent = &snapshot.request;
    if (!snapshot.decision.permits_peer_redirect or
        peer_redirect.Grant.parse(copy.offer.grant) == null or
        input.is_background or input.isForPeer() or sent.method != .get or sent.was_redirected or
        copy.content == null or copy.entry.expires_s <= copy.entry.now_s or
        !peer_redirect_safety.permitsResponse(copy.headers))
    {
        return false;
    }
    // A client may send other values to another host, for example of a keyed cookie.
    for (copy.meta.vary_names) |name| {
        if (!std.mem.eql(u8, name, "accept-encoding")) return false;
    }
    const site_id = snapshot.table.findHost(sent.authority.slice()).siteId();
    const pages = input.loop().shared.page_policies.stateOf(site_id);
    return peer_redirect_safety.permitsRequest(.{
        .scheme = sent.scheme,
        .authority = sent.authority.slice(),
        .target = sent.target,
        .headers = (try input.clientHeaders(scratch)).lines,
        .has_session_cookie = sent.has_session_cookie,
        .is_relayed = input.event.event.flags & abi_types.EventFlag.relayed != 0,
        .is_object_api = false,
    }, copy.offer.public_url, pages);
}

// ---------------------------------------------------------------- verification

fn beginVerification(
    self: *request.State,
    input: *Input,
    fetch: *const Fetch,
    copy: *const Copy,
) error{OutOfMemory}!void {
    const listing = &self.listing;
    self.progress.check.expected_checksum = copy.entry.checksum;
    // The directory may describe an older response, or another node's.
    const is_listed = sources.contains(listing.holders, self.source.?.node) and
        copy.meta.vary_names.len == 0 and
        listing.size_bytes == fetch.reading.head.content_length and
        listing.expires_s == copy.entry.expires_s;
    if (!is_listed or listing.sha256.len == 0) return;
    self.progress.check.hasher = try input.arena.allocator().create(Sha256);
    self.progress.check.hasher.?.* = .init();
    self.progress.check.expected_hash = listing.sha256;
}
