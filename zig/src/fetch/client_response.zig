//! Builds the response head of a miss, with Cache-Status (RFC 9211), and sends stored bodies.
//!
//! downstream/response_commands.zig adds the framing and the site's delivery headers.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const http_headers = @import("../http/headers.zig");
const forwarding = @import("../http/proxying/forwarding.zig");
const caching_reply = @import("../http/caching/reply.zig");
const object_layout = @import("../arena/object_layout.zig");
const head_writer = @import("../proxy/head_writer.zig");
const content_type = @import("../http/caching/content_type.zig");
const page_views = @import("../shared/page_views.zig");
const advice_sampling = @import("drivers/advice_sampling.zig");
const background = @import("background.zig");
const cache_entry = @import("storing/cache_entry.zig");
const origin_response = @import("origin_response.zig");
const origin_request = @import("origin_request.zig");
const report = @import("report.zig");
const revalidations = @import("learning/revalidations.zig");
const slices = @import("slices/slices.zig");
const forward_auth = @import("drivers/forward_auth.zig");
const peer_client = @import("drivers/peer_client.zig");
const slicing = @import("drivers/slicing.zig");
const navigation_retry = @import("../rules/access/navigation_retry.zig");
const Command = @import("../shared/python_command.zig").Command;
const Error = @import("state/error.zig").Error;
const Headers = http_headers.Headers;
const Input = @import("state/input.zig").Input;
const Miss = @import("miss.zig").Miss;
const Object = object_layout.Object;
const Reason = @import("../http/caching/types.zig").Reason;
const Scratch = @import("../http/scratch.zig").Scratch;
const SiteFlag = @import("../rules/site_table.zig").Flag;
const SliceLayout = @import("../slab/slice_layout.zig").Layout;
const Spec = @import("../slab/fill.zig").Spec;

/// The largest total size of the response headers that are sent to a client. It is half the size of
/// a thread's output buffer.
const head_bytes_max = abi_types.response_headers_bytes_max;
/// The number of random bytes in the boundary of a multipart/byteranges response. The boundary is
/// random so that content cannot be crafted to contain it.
const boundary_bytes = 16;
const content_length = http_headers.staticNames(&.{"content-length"});

/// The cache status, named as in X-Cache.
pub const Outcome = enum(u8) {
    HIT = abi_types.Outcome.hit,
    PREFETCHED = abi_types.Outcome.prefetched,
    STALE = abi_types.Outcome.stale,
    MISS = abi_types.Outcome.miss,
    REVALIDATED = abi_types.Outcome.revalidated,
    COLLAPSED = abi_types.Outcome.collapsed,
    BYPASS = abi_types.Outcome.bypass,
};

/// Create the command that sends the status and the headers of a response to the client, and add
/// Cache-Status to these headers. `parameter` is appended to that header, such as `; stored`.
pub fn head(
    miss: *const Miss,
    scratch: *Scratch,
    outcome: Outcome,
    status: u16,
    headers: Headers,
    parameter: []const u8,
) Error!*Command {
    const cache_status = try scratch.concat(&.{
        head_writer.cache_name,
        try describeSource(miss, scratch, outcome),
        parameter,
    });
    var all = try (try headers.without(scratch, .{content_length})).extend(
        scratch,
        &.{.{ .name = "Cache-Status", .value = cache_status }},
    );
    if (miss.input.snapshot.site.flags & SiteFlag.x_cache != 0) {
        all = try all.replace(scratch, .{ .name = "X-Cache", .value = @tagName(outcome) });
    }
    all = try forward_auth.protectResponse(miss, scratch, all);
    const lines = try all.serialize(scratch);
    if (lines.len > head_bytes_max) return error.OutOfMemory;
    const command = try miss.command(.respond, lines);
    command.is_for_key = outcome != .BYPASS or origin_request.isForKey(miss);
    peer_client.recordResponse(miss);
    command.response = std.mem.zeroInit(abi_types.Response, .{
        .length = abi_types.length_unknown,
        .status = status,
        .outcome = @backingInt(outcome),
    });
    return command;
}

fn describeSource(miss: *const Miss, scratch: *Scratch, outcome: Outcome) Scratch.Error![]const u8 {
    if (outcome == .HIT or outcome == .PREFETCHED or outcome == .STALE) return "; hit";
    const forward = @tagName(miss.cache.forward);
    if (miss.fetch) |fetch| {
        const status = fetch.reading.head.status;
        if (fetch.hasHead()) {
            return scratch.print("; fwd={s}; fwd-status={d}", .{ forward, status });
        }
    }
    return scratch.concat(&.{ "; fwd=", forward });
}

/// Create the command that sends the client the headers of a response that is about to be cached as
/// `spec`. `headers` may include some that only this client gets, such as Set-Cookie.
pub fn headOfStored(
    miss: *Miss,
    scratch: *Scratch,
    outcome: Outcome,
    headers: Headers,
    spec: *const Spec,
) Error!*Command {
    return conditionalHead(
        miss,
        scratch,
        outcome,
        .{
            .status = spec.status,
            .headers = headers,
            .born_s = spec.born,
            .length = if (miss.slices.layout) |layout|
                layout.total_bytes
            else
                knownLength(spec.body_length),
        },
        "; stored",
    );
}

/// Create the command that sends the headers of a cached response, with Age, after applying the
/// client's conditional headers and ranges. The status may thus become 304 or 206. The command's
/// offset and length select the bytes of the body. For several ranges, `miss.multipart` does.
pub fn conditionalHead(
    miss: *Miss,
    scratch: *Scratch,
    outcome: Outcome,
    stored: caching_reply.Stored,
    parameter: []const u8,
) Error!*Command {
    _ = try origin_request.dropUnsafeRange(&miss.input, scratch, stored.headers);
    const request = &miss.input.request;
    var random: [boundary_bytes]u8 = @splat(0);
    const has_ranges =
        std.mem.indexOfScalar(u8, request.message.headers.first("range") orelse "", ',') != null;
    if (has_ranges and !sys.fillRandom(&random)) return error.OutOfMemory;
    const reply = try caching_reply.build(
        scratch,
        request.method,
        request.message.headers,
        stored,
        miss.loop().wall_s,
        &std.fmt.bytesToHex(random, .lower),
    );
    const parts = try miss.input.arena.allocator().dupe(caching_reply.Part, reply.parts);
    for (parts) |*part| part.framing = try miss.input.keep(part.framing);
    miss.multipart = parts;
    if (outcome == .MISS or outcome == .REVALIDATED) {
        try peer_client.keepPrivateHeaders(miss, scratch, stored.headers);
    }
    if (stored.status == 200) markPageView(miss, stored.headers.first("content-type"));
    const command = try head(miss, scratch, outcome, reply.status, reply.headers, parameter);
    command.response.offset = reply.offset;
    command.response.length = reply.length orelse abi_types.length_unknown;
    return command;
}

/// If `media_type` is HTML, mark the request as a page view in its access record, the per-request
/// entry from which Python learns how visitors navigate.
pub fn markPageView(miss: *const Miss, media_type: ?[]const u8) void {
    const exchange = miss.client() orelse return;
    if (!content_type.isHtml(media_type orelse return)) return;
    page_views.mark(&exchange.account.access, &miss.input.snapshot.request);
}

fn knownLength(length: u64) ?u64 {
    return if (length == abi_types.length_unknown) null else length;
}

/// Send the client its response from the cache object that this miss has stored or is still
/// writing. Also report the fetch, and release the cache lock, which wakes the requests that wait
/// for it.
pub fn sendStored(miss: *Miss, command: *Command, object: *Object, reason: Reason) void {
    const loop = miss.loop();
    attachBody(&miss.input, command, object);
    report.recordResponse(miss, command, reason);
    advice_sampling.offerStored(miss, object);
    background.recordStored(miss, object);
    revalidations.recordStored(&miss.staleness, &miss.input, object);
    const is_fresh = object.expires() > loop.wall_s;
    if (is_fresh) loop.shared.cache_locks.forgetUncacheable(miss.cache.key, loop.now_ms);
    miss.releaseLock(if (is_fresh) .retry_lookup else .fetch_separately);
    sendWithBody(miss, command);
}

pub const CachedOptions = struct {
    outcome: Outcome,
    /// Why the cached response may be served. For a hit, any reason other than `fresh` also appears
    /// as the `detail` parameter of Cache-Status.
    reason: Reason = .fresh,
};

/// Serve a response from the cache, even one that is still being written, and finish the miss. This
/// function pins the object while it is sent, so the caller need not.
pub fn sendCached(
    miss: *Miss,
    scratch: *Scratch,
    object: *Object,
    options: CachedOptions,
) Error!void {
    if (!miss.hasClient()) return miss.finish();
    const loop = miss.loop();
    const length = knownLength(slices.completeLength(object));
    var command = try headOfCached(miss, scratch, object, length, options);
    if (options.outcome == .HIT and slicing.lacksFirstSlice(miss, object, command)) {
        command.destroy();
        miss.cache.forward = .partial;
        command = try headOfCached(miss, scratch, object, length, .{ .outcome = .MISS });
    } else {
        abi_types.bump(&loop.stats.hits_native, @intFromBool(!miss.input.isForPeer()));
    }
    attachBody(&miss.input, command, object);
    if (object.state() == .live) loop.slab.touch(object, miss.input.clientTag());
    report.recordLocalResponse(miss, command, options.reason);
    sendWithBody(miss, command);
    miss.finishUnlessSliced();
}

/// Create the command that sends the headers of a cached response to the client. `length` is the
/// size of the complete body, even if the client gets only a range, or null if it is still unknown.
pub fn headOfCached(
    miss: *Miss,
    scratch: *Scratch,
    object: *Object,
    length: ?u64,
    options: CachedOptions,
) Error!*Command {
    const is_prefetched = options.outcome == .HIT and
        object.state() == .live and
        miss.loop().slab.takePrefetched(object);
    const is_purged = options.outcome == .STALE and
        object.flags() & object_layout.flag_soft_purged != 0;
    const detail: Reason = if (is_prefetched)
        .prefetched
    else if (is_purged)
        .soft_purged
    else
        options.reason;
    const parameter = switch (options.outcome) {
        .HIT, .PREFETCHED, .STALE => try describeHit(miss, scratch, object, detail),
        .COLLAPSED => "; collapsed",
        else => if (miss.cache.forward == .partial) "; stored; detail=slice" else "; stored",
    };
    const stored = caching_reply.Stored{
        .status = object.status(),
        .headers = try cache_entry.readHeaders(scratch, object),
        .born_s = object.born(),
        .length = length,
    };
    const outcome: Outcome = if (is_prefetched) .PREFETCHED else options.outcome;
    return conditionalHead(miss, scratch, outcome, stored, parameter);
}

/// Return the end of the Cache-Status header for a hit: the remaining TTL in seconds and, unless
/// the response is simply fresh, the reason. An example is `; ttl=-3; detail=stale-by-budget`.
pub fn describeHit(
    miss: *const Miss,
    scratch: *Scratch,
    object: *const Object,
    detail: Reason,
) Scratch.Error![]const u8 {
    const ttl_s = @as(i64, object.expires()) - @as(i64, @intCast(miss.loop().wall_s));
    if (detail == .fresh) return try scratch.print("; ttl={d}", .{ttl_s});
    return try scratch.print("; ttl={d}; detail={s}", .{ ttl_s, detail.code() });
}

fn attachBody(input: *const Input, command: *Command, object: *Object) void {
    const slab = input.loop().slab;
    slab.pin(object);
    command.object = object;
    command.response.object = slab.handleOf(object);
}

/// Send the response headers in `command`, followed by the body of the cached object that is
/// attached to it. That body may be a single range, several ranges, or a file in slices.
fn sendWithBody(miss: *Miss, command: *Command) void {
    const object = command.object.?;
    if (SliceLayout.of(object) != null) return slicing.respond(miss, command);
    if (miss.multipart.len == 0) return miss.execute(command);
    defer miss.loop().slab.unpin(object);
    command.object = null;
    command.response.flags |= abi_types.ResponseFlag.more;
    miss.execute(command);
    sendParts(miss, object) catch miss.abortResponse();
}

fn sendParts(miss: *Miss, object: *Object) error{OutOfMemory}!void {
    const slab = miss.loop().slab;
    for (miss.multipart) |part| {
        const framing = try miss.command(.write, part.framing);
        framing.is_last = part.span.length == 0;
        miss.execute(framing);
        if (part.span.length == 0) return;
        const bytes = try miss.command(.write, "");
        slab.pin(object);
        bytes.object, bytes.handle, bytes.offset, bytes.length = .{
            object,
            slab.handleOf(object),
            part.span.offset,
            part.span.length,
        };
        miss.execute(bytes);
    }
}

/// Marks an origin's 1xx response that one node forwards to another. Nodes also send each other a
/// 102 as a heartbeat, which lacks this header and must not reach the client.
const origin_interim = http_headers.Header{ .name = "neurocache-interim", .value = "?1" };

/// Whether the origin's 103 (Early Hints) is forwarded to the client. Over HTTP/1.1, a browser
/// ignores it, and a proxy may take it for the final response, so neither gets it (RFC 8297 section
/// 3).
fn forwardsHints(miss: *const Miss) bool {
    const client = miss.client() orelse return false;
    if (client.peer.is_node or client.peer.protocol != .http1) return true;
    return !client.may_be_proxied and !navigation_retry.isNavigation(&miss.input.snapshot.request);
}

/// Forward the interim responses that have arrived (RFC 9110 section 15.2).
pub fn sendInterim(miss: *Miss, scratch: *Scratch) Error!void {
    const reading = &miss.fetch.?.reading;
    while (reading.interims.items.len > 0) : (reading.dropInterim()) {
        const interim = &reading.interims.items[0];
        if (interim.status == 100 or (interim.status == 103 and !forwardsHints(miss))) continue;
        if (interim.lines.len > head_bytes_max) continue;
        const received = try Headers.parse(scratch, interim.lines);
        var headers = try forwarding.withoutOriginHop(scratch, received);
        if (miss.stage == .peering) {
            if (!received.has(origin_interim.name)) continue;
        } else if (received.has("location")) {
            // A 104 names the URL at which the client can resume sending its request body.
            const all = try origin_response.endToEndHeaders(miss, miss.fetch.?, scratch, received);
            if (all.first("location")) |url| {
                headers = try headers.replace(scratch, .{ .name = "Location", .value = url });
            }
        }
        headers =
            try headers.without(scratch, .{http_headers.staticNames(&.{origin_interim.name})});
        if (miss.input.isForPeer()) headers = try headers.extend(scratch, &.{origin_interim});
        const command = try miss.command(
            .inform,
            try (try headers.without(scratch, .{content_length})).serialize(scratch),
        );
        command.status = interim.status;
        miss.execute(command);
    }
}
