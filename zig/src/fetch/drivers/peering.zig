//! Runs the stage `peering` of a miss, which requests the response from other nodes of the cluster,
//! one after another, and from the origin if none of them supplies it. peers/request.zig and
//! peers/response.zig make the decisions.

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const upstream_fetch = @import("../../upstream/fetch.zig");
const background = @import("../background.zig");
const client_response = @import("../client_response.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const python = @import("../messages/python.zig");
const failure = @import("../failure.zig");
const long_lived = @import("../long_lived.zig");
const origin_request = @import("../origin_request.zig");
const passthrough = @import("../passthrough.zig");
const peers_request = @import("../peers/request.zig");
const peers_response = @import("../peers/response.zig");
const phases = @import("../phases.zig");
const publishing = @import("publishing.zig");
const report = @import("../report.zig");
const slices = @import("../slices/slices.zig");
const cache_entry = @import("../storing/cache_entry.zig");
const tracing = @import("../tracing.zig");
const slicing = @import("slicing.zig");
const filling = @import("filling.zig");
const invalidating = @import("invalidating.zig");
const Error = @import("../state/error.zig").Error;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Headers = @import("../../http/headers.zig").Headers;
const Miss = @import("../miss.zig").Miss;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Transformed = @import("../../rules/origin/response_rules.zig").Transformed;

/// A peer's response counts as a hit in that peer's cache if its age exceeds the duration of the
/// request by at least this much. The margin is needed because both are rounded to whole seconds.
const rounding_error_s = 2;

/// Start fetching a response that the cache lacks: from another node if a suitable one exists, and
/// otherwise from the origin. This may first query Python for the nodes that have a copy.
pub fn begin(miss: *Miss, scratch: *Scratch) Error!void {
    if (!peers_request.mayUsePeers(&miss.input) or needsOrigin(miss)) {
        return origin_request.send(miss, scratch);
    }
    try miss.input.keepRequest();
    miss.peer.is_published = miss.input.snapshot.site.origin.shares_published and
        try publishing.isPublished(miss, scratch);
    if (miss.client()) |exchange| {
        miss.peer.is_learned = exchange.account.access.flags & abi_types.AccessFlag.open != 0;
    }
    if (peers_request.findDirectoryTimeoutMs(&miss.peer, &miss.input, &miss.cache)) |timeout_ms| {
        const is_warming = miss.background.kind == .peer_copy;
        if (is_warming or python.admit(&miss.input, &message_budgets.directory)) {
            return miss.sendQuery(.directory, timeout_ms, sendToFirst);
        }
    }
    try sendToFirst(miss, scratch, null);
}

/// Whether this node must send the request to the origin itself, because no peer can do better.
/// Examples are the download of a sitemap, and a background check of a page that this node is
/// responsible for fetching.
fn needsOrigin(miss: *const Miss) bool {
    const input = &miss.input;
    if (miss.background.isCheck()) {
        return peers_request.countNearNodes(input) == 0 or peers_request.isOwner(input);
    }
    return miss.background.kind == .download or
        miss.cache.reason == .range_past_end or
        input.has_passed_before;
}

/// Request the missing slices of a large file from another node or from the origin. With
/// `uses_owner`, the node that fetches this file for its neighbors is tried first.
pub fn beginSlices(miss: *Miss, scratch: *Scratch, uses_owner: bool) Error!void {
    const state, const input = .{ &miss.peer, &miss.input };
    peers_request.chooseSliceSources(state, input, &miss.cache, &miss.slices, uses_owner);
    try sendToNext(miss, scratch);
}

/// After this node has failed to reach the origin, send the request through peers, whose network
/// may be working. If no peer is suitable, respond with the error for `cause`.
pub fn fallBack(miss: *Miss, scratch: *Scratch, cause: failure.Cause) Error!void {
    if (miss.background.kind == .download) return failure.respond(miss, scratch, cause);
    if (!mayResend(miss.fetch) or !peers_request.mayFallBack(&miss.peer, &miss.input, cause)) {
        return failure.respond(miss, scratch, cause);
    }
    miss.endFetch();
    peers_request.chooseFallbacks(&miss.peer, &miss.input, &miss.cache, &miss.slices, cause);
    try sendToNext(miss, scratch);
}

fn mayResend(previous: ?*const Fetch) bool {
    const fetch = previous orelse return true;
    return fetch.flags.is_repeatable or fetch.sent == 0;
}

fn sendToFirst(miss: *Miss, scratch: *Scratch, listing: ?[]const u8) Error!void {
    try peers_request.chooseSources(&miss.peer, &miss.input, &miss.cache, &miss.slices, listing, .{
        .is_warming = miss.background.kind == .peer_copy,
        .is_body_streamed = miss.request_body.inlineBody() == null,
    });
    try sendToNext(miss, scratch);
}

fn sendToNext(miss: *Miss, scratch: *Scratch) Error!void {
    const state, const input = .{ &miss.peer, &miss.input };
    const peer = peers_request.beginNextAttempt(state, input) orelse {
        if (state.origin_failure) |cause| return failure.respond(miss, scratch, cause);
        return origin_request.send(miss, scratch);
    };
    const name = try scratch.print(peers_request.name_prefix ++ "{d}", .{state.source.?.node});
    state.name = try input.keep(name);
    state.is_body_streamed = miss.request_body.inlineBody() == null;

    const method = if (state.source.?.operation == .relay) input.request.method else "GET";
    const fetch =
        try input.context.fetches.create(&miss.memory.account, peer, phases.onFetchProgress);
    errdefer fetch.destroy();
    const trace_line = try tracing.beginAttempt(miss.trace);
    try fetch.write(try peers_request.serialize(
        state,
        input,
        &miss.cache,
        &miss.slices,
        scratch,
        method,
        trace_line,
    ));
    try fetch.write(miss.request_body.inlineBody() orelse "");
    origin_request.start(miss, fetch, method, false);
    fetch.setAlarm(findTimeLeftMs(miss, fetch));
}

fn findTimeLeftMs(miss: *const Miss, fetch: *const Fetch) u64 {
    const is_warming = miss.background.kind == .peer_copy;
    const deadline_ms = peers_request.findDeadlineMs(&miss.peer, &miss.input, fetch, is_warming);
    return deadline_ms -| miss.loop().now_ms;
}

/// Continue a miss that has sent its request to another node. Depending on what has arrived, keep
/// waiting, use that peer's response, or try the next peer or the origin.
pub fn advance(miss: *Miss, scratch: *Scratch) Error!void {
    const fetch = miss.fetch.?;
    if (miss.slices.transfer) |transfer| _ = try transfer.send();
    try client_response.sendInterim(miss, scratch);
    if (fetch.phase == .failed and !miss.peer.progress.is_accepted) {
        return fail(miss, scratch, @tagName(fetch.failure));
    }
    fetch.alarm_ms = upstream_fetch.never;
    if (!fetch.hasHead()) return wait(miss, scratch);
    if (miss.slices.transfer != null) return useSlices(miss, scratch);
    switch (try peers_response.evaluate(&miss.peer, &miss.input, &miss.cache, fetch, scratch)) {
        .incomplete => try wait(miss, scratch),
        .invalid => try fail(miss, scratch, "not a peer response"),
        .unusable => try tryNext(miss, scratch),
        .origin_failed => |cause| {
            miss.endFetch();
            try failure.respond(miss, scratch, cause);
        },
        .without_client => |plain| {
            // The peer has sent a cacheable response without the metadata for storing it. To get a
            // copy, this node must try the next source.
            const status = fetch.reading.head.status;
            const is_expected =
                background.acceptsStatus(miss, status) or (status == 206 and miss.peer.has_range);
            if (plain.is_cacheable and is_expected) return tryNext(miss, scratch);
            const headers = try Headers.parse(scratch, fetch.reading.head.lines);
            try background.recordLocation(miss, headers);
            background.reject(miss, .background_fetch_rejected);
        },
        .plain => |plain| try usePlain(miss, scratch, plain),
        .copy => |*copy| try useCopy(miss, scratch, copy),
        .redirect => |location| try redirect(miss, scratch, location),
    }
}

fn wait(miss: *Miss, scratch: *Scratch) Error!void {
    const left_ms = findTimeLeftMs(miss, miss.fetch.?);
    if (left_ms > 0) miss.fetch.?.setAlarm(left_ms) else try fail(miss, scratch, "timeout");
}

/// Record that a request to another node has failed, and try the next peer or the origin. If the
/// request cannot be sent twice, such as a POST that is already under way, respond with an error.
fn fail(miss: *Miss, scratch: *Scratch, detail: []const u8) Error!void {
    peers_request.recordFailure(&miss.peer, &miss.input, miss.fetch.?, detail);
    if (mayResend(miss.fetch)) return tryNext(miss, scratch);
    try failure.respond(miss, scratch, .invalid);
}

/// Discard another node's response, and send the request to the next peer or to the origin. If a
/// part of a streamed request body has already been consumed, respond with an error instead.
fn tryNext(miss: *Miss, scratch: *Scratch) Error!void {
    if (miss.peer.is_body_streamed and miss.request_body.state != .connecting) {
        return failure.respond(miss, scratch, miss.peer.origin_failure orelse .invalid);
    }
    if (miss.slices.transfer) |transfer| transfer.uses_owner = false;
    miss.body.deinit();
    miss.endFetch();
    try sendToNext(miss, scratch);
}

fn useSlices(miss: *Miss, scratch: *Scratch) Error!void {
    const head = try peers_response.readHead(&miss.peer, &miss.input, miss.fetch.?, scratch) orelse
        return fail(miss, scratch, "not a peer response");
    if (!try slicing.tryUsePeerResponse(miss, scratch, head)) try tryNext(miss, scratch);
}

fn usePlain(miss: *Miss, scratch: *Scratch, plain: peers_response.Plain) Error!void {
    const loop = miss.loop();
    report.countClientResponse(miss);
    if (miss.fetch.?.reading.head.status == 101) {
        return long_lived.openTunnel(miss, scratch, plain.headers);
    }
    if (try failure.tryReplaceError(miss, scratch)) return;
    var response = unchanged(plain.headers);
    if (miss.peer.has_range and try slicing.fitOrRepeat(miss, scratch, &response, sendToNext)) {
        return;
    }
    if (!miss.cache.is_used and !miss.cache.has_invalidated) {
        try invalidating.begin(miss, scratch, plain.headers);
    }
    if (invalidating.isWaiting(miss)) return;
    if (plain.is_uncacheable and miss.cache.is_used) {
        loop.shared.cache_locks.rememberUncacheable(miss.cache.key, loop.now_ms);
    }
    try passthrough.begin(miss, scratch, &response, .peer);
}

fn useCopy(miss: *Miss, scratch: *Scratch, copy: *const peers_response.Copy) Error!void {
    report.countClientResponse(miss);
    if (miss.client()) |exchange| exchange.account.is_peer_hit = predatesRequest(miss, copy);
    miss.slices.forgetResponse();
    miss.slices.setLock(null);
    const may_store = miss.cache.store_rejection == null;
    const is_copied = miss.peer.progress.handling == .copy and !copy.needs_slices;
    if (may_store and (is_copied or try trySlice(miss, scratch, copy))) {
        return store(miss, scratch, copy);
    }
    const head = &miss.fetch.?.reading.head;
    if (head.status == 206) {
        // This range cannot be combined with others, but the peer has the complete object.
        if (try tryPassExpiredRange(miss, scratch, copy)) return;
        if (may_store) miss.peer.sources.repeatAsLookup();
        return tryNext(miss, scratch);
    }
    if (!miss.hasClient()) return miss.finish();
    // A range of a body whose length is unknown is ignored, as on the node that has fetched it.
    const is_range_ignored = miss.peer.has_range and head.content_length == null;
    if (peers_request.isForRange(&miss.input) and !is_range_ignored) return tryNext(miss, scratch);
    miss.releaseLock(.retry_lookup);
    const headers = try copy.headersWithAge(scratch, miss.loop().wall_s);
    try passthrough.begin(miss, scratch, &unchanged(headers), .peer);
}

/// Serve the client's range directly from a peer's 206 response whose object has already expired,
/// and return whether that was possible. The usual way is to request the complete object from the
/// peer. The peer would decline that for an expired object, so the origin would have to send it
/// again.
fn tryPassExpiredRange(
    miss: *Miss,
    scratch: *Scratch,
    copy: *const peers_response.Copy,
) Error!bool {
    if (copy.entry.expires_s > copy.entry.now_s or !miss.hasClient()) return false;
    var response = unchanged(try copy.headersWithAge(scratch, miss.loop().wall_s));
    const input, const fetch = .{ &miss.input, miss.fetch.? };
    if (!try slices.fitToClient(&miss.slices, input, &miss.cache, fetch, scratch, &response)) {
        return false;
    }
    miss.slices.reset();
    try passthrough.begin(miss, scratch, &response, .peer);
    return true;
}

/// Whether a peer had its response in the cache before it got this request, so that the client has
/// not waited for an origin. This is inferred from the age of the response.
fn predatesRequest(miss: *const Miss, copy: *const peers_response.Copy) bool {
    const elapsed_s = (miss.loop().now_us -| miss.fetch.?.started_us) / std.time.us_per_s;
    return copy.entry.now_s -| copy.entry.born_s >= elapsed_s + rounding_error_s;
}

/// Redirect the client to the node that has the object, with status 307. No cache may store the
/// redirect, because the object can move.
fn redirect(miss: *Miss, scratch: *Scratch, location: []const u8) Error!void {
    miss.releaseLock(.retry_lookup);
    try failure.send(miss, scratch, .{
        .status = 307,
        .reason = .peer_redirect,
        .text = "",
        .is_verbatim = true,
        .lines = try scratch.concat(&.{ "Location: ", location, "\r\n" }),
    });
}

/// Decide whether a response from a peer's cache is part of a large file that this node caches in
/// slices, and prepare for that if so. Only the file's headers and layout (its manifest) are then
/// stored now. The body is stored slice by slice while it is sent to the client.
fn trySlice(miss: *Miss, scratch: *Scratch, copy: *const peers_response.Copy) Error!bool {
    if (!copy.needs_slices and !miss.peer.has_range) return false;
    const is_sliced = try slices.interpretCopy(
        &miss.slices,
        &miss.input,
        &miss.cache,
        scratch,
        copy.content orelse return false,
        copy.headers,
        &copy.meta,
    );
    if (!is_sliced) return false;
    miss.slices.skips_slices = copy.needs_slices and miss.peer.progress.handling != .copy;
    // A broken download of slices can be resumed, so it need not wait as long as the origin may
    // pause.
    miss.fetch.?.body_timeout_ms = 0;
    return true;
}

/// Wrap the headers of a peer's response as a result of the site's rules that changes nothing. The
/// peer has already applied those rules, so this node must not apply them again.
fn unchanged(headers: Headers) Transformed {
    return .{ .headers = headers, .evaluated = headers, .unstripped = null, .body = .unchanged };
}

fn store(miss: *Miss, scratch: *Scratch, copy: *const peers_response.Copy) Error!void {
    const layout = miss.slices.layout;
    const status = if (layout != null) 200 else miss.fetch.?.reading.head.status;
    const headers = try slices.ofCompleteFile(&miss.slices, scratch, copy.headers);
    var meta = copy.meta;
    miss.slices.describe(&meta);
    var objects = try cache_entry.place(&miss.input, scratch, &meta, headers);
    try cache_entry.describeHead(
        &miss.input,
        &miss.cache,
        scratch,
        &objects,
        status,
        headers,
        copy.audience(),
        &meta,
    );
    const fetch = miss.fetch.?;
    try miss.body.open(&miss.input, fetch, if (layout != null) .{ .replaced = "" } else .unchanged);
    // The peer checks the origin's digest only at the end of its own fill.
    if (copy.entry.checksum == null and layout == null) {
        try miss.body.verifyDigest(&miss.input, fetch, scratch);
    }
    const spec = &objects.response;
    spec.body_length = miss.body.length orelse abi_types.length_unknown;
    copy.setTimes(spec);
    const parameters = try scratch.concat(&.{ "; stored; detail=", miss.peer.name });
    const head = try client_response.conditionalHead(
        miss,
        scratch,
        .MISS,
        .{
            .status = status,
            .headers = headers,
            .born_s = spec.born,
            .length = if (layout) |sliced| sliced.total_bytes else miss.body.length,
        },
        parameters,
    );
    try filling.begin(miss, &objects, null, head, .peer);
}
