//! Request entry point: serves cache hits, writes error responses and dispatches everything else.
//!
//! Freshness rules (RFC 9111) were applied when the object was stored, so a hit only compares its
//! expiry time. Request directives such as `Cache-Control: no-cache` do not bypass a response with
//! explicit freshness. They are advisory (RFC 9111 section 5.2.1), and honoring them would let any
//! client reach the origin at will.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const object_of = @import("../arena/object_layout.zig");
const bodies = @import("../slab/body_disk_reads.zig");
const request_of = @import("../http/request_semantics.zig");
const client_identity = @import("client_identity.zig");
const conditional = @import("../http/conditional_and_range.zig");
const dot_segments = @import("../http/dot_segments.zig");
const accounting = @import("request_logging.zig");
const browser_prefetch = @import("browser_prefetch.zig");
const shareability = @import("credentialed_request_check.zig");
const read_while_write = @import("read_while_write.zig");
const sliced_body = @import("sliced_body.zig");
const SliceLayout = @import("../slab/slice_layout.zig").Layout;
const date_rebase = @import("date_rebase.zig");
const quarantine = @import("../slab/maintenance/corruption_check.zig");
const variant = @import("variant.zig");
const body = @import("../http/body_decoder.zig");
const events = @import("request_events.zig");
const request_quota = @import("../shared/in_flight_request_limit.zig");
const head_writer = @import("head_writer.zig");
const Disposition = @import("exchange_state.zig").Disposition;
const LoopContext = @import("event_loop_context.zig").LoopContext;
const Exchange = @import("exchange.zig").Exchange;
const Request = request_of.Request;
const Object = object_of.Object;
const Hash = object_of.Hash;
const Writer = head_writer.Writer;
const Site = @import("../rules/site_table.zig").Site;
const SiteFlag = @import("../rules/site_table.zig").Flag;
const access_flags = @import("prefetch_training_flags.zig");

/// Bodies up to this size are copied after their headers, so that pipelined hits need one send.
const copied_body_bytes_max = 16384;
/// Upper bound on the size of a native response head, excluding the stored headers.
const head_overhead_bytes_max = 512;
const cache_name = "NeuroCache";

/// Handle a valid request: serve a hit, or dispatch it to the fast path or Python.
pub fn handleRequest(loop: *LoopContext, exchange: *Exchange, request: *Request) void {
    types.bump(&loop.stats.requests, 1);
    exchange.is_head_method = request.method == .head;
    exchange.minor_version = request.head.minor_version;
    exchange.disposition = dispositionOf(loop, request);
    exchange.decoder = .{};
    client_identity.identify(loop.sites, loop.slab, exchange, request);
    const host = loop.sites.findHost(request.authority.slice());
    const site = host.site;
    request.is_object_api = loop.sites.isObjectApi(site, request);
    exchange.row = if (request.is_object_api) 0 else host.row;
    // Object API keys are opaque. For a site, the key, the rules and the origin all use the
    // normalized path.
    if (!request.is_object_api) {
        request.target = dot_segments.remove(request.target, &loop.target) orelse return reject(loop, exchange, 414);
    }
    request.has_session_cookie = request.has(.cookie) and !site.cookies.areAllOf(request);
    const serial = accounting.recordTexts(loop, exchange, request);
    const key_length = site.writeKey(request, &loop.key) orelse return reject(loop, exchange, 414);
    const key = loop.key[0..key_length];
    if (browser_prefetch.tryServe(loop, exchange, request, key, site, serial)) return;
    const hash = loop.slab.hashKey(key);
    const found = loop.slab.find(hash, key);
    if (found) |primary| if (isNative(loop, site, request)) {
        if (select(loop, request, site, primary, key)) |object| switch (checkReuse(loop, request, object)) {
            .python => {},
            .fresh => if (serveHit(loop, exchange, request, object, hash, site, serial, false)) return,
            .stale => if (!mayRevalidate(loop, exchange, request, site, object) and
                serveHit(loop, exchange, request, object, hash, site, serial, true)) return,
        };
    };
    if (isNative(loop, site, request) and read_while_write.tryJoin(loop, exchange, request, key, hash, site, serial)) return;
    dispatch(loop, exchange, request, key, hash, site, found != null, serial);
}

fn dispositionOf(loop: *const LoopContext, request: *const Request) Disposition {
    // A client that requested an upgrade may already be sending the new protocol.
    if (!request.keep_alive) return if (request.is_upgrade) .linger else .close;
    if (loop.is_draining) return .linger;
    return if (request.head.minor_version == 0) .keep_alive else .next_request;
}

/// Whether the request is subject to a site rule that only Python implements.
fn needsPython(loop: *const LoopContext, site: *const Site, request: *const Request) bool {
    if (request.is_object_api) return request.scheme == .http and loop.requires_certificate;
    const flags = site.flags;
    return flags & SiteFlag.python != 0 or (flags & SiteFlag.python_http != 0 and request.scheme == .http) or
        (flags & SiteFlag.python_cookie != 0 and request.has(.cookie)) or
        (flags & SiteFlag.python_session_cookie != 0 and request.has_session_cookie) or
        (flags & SiteFlag.python_origin != 0 and request.has(.origin)) or
        (flags & SiteFlag.python_directives != 0 and (request.has(.cache_control) or request.has(.pragma))) or
        site.guardsPath(request.target);
}

/// Whether the engine may serve this kind of request from the cache.
pub fn isNative(loop: *const LoopContext, site: *const Site, request: *const Request) bool {
    if (request.method != .get and request.method != .head) return false;
    if (request.hasBody() or request.is_upgrade or !request.head.is_encoded) return false;
    // Only an origin can evaluate these preconditions (RFC 9111 section 4.3.2).
    if (request.has(.if_match) or request.has(.if_unmodified_since)) return false;
    // Multiple ranges need a multipart body, which Python frames around the stored bytes.
    if (request.has(.range) and std.mem.indexOfScalar(u8, request.value(.range), ',') != null) return false;
    return !needsPython(loop, site, request);
}

/// Return `primary`, or the variant that the request selects if `primary` is a Vary marker.
pub fn select(loop: *LoopContext, request: *const Request, site: *const Site, primary: *Object, key: []const u8) ?*Object {
    if (primary.flags() & object_of.flag_variants == 0) return primary;
    if (!quarantine.isServable(loop.slab, primary, loop.stats.requests)) return null;
    // Variants are unreachable without their marker, so every access also touches the marker.
    loop.slab.touch(primary);
    return variant.find(loop.slab, request, site, primary, key, &loop.variant_key);
}

const Reuse = enum { python, fresh, stale };

pub fn checkReuse(loop: *const LoopContext, request: *const Request, object: *Object) Reuse {
    // Manifests always have the flag. With `born` at 0, only Python can compute the age.
    if (object.flags() & object_of.flag_needs_python != 0 and (object.born() == 0 or SliceLayout.of(object) == null)) return .python;
    if (!shareability.includes(request, object)) return .python;
    if (object.state() != .live) return .python;
    if (request.method != .head and !quarantine.isServable(loop.slab, object, loop.stats.requests)) return .python;
    const expires: u64 = object.expires();
    if (loop.wall_s < expires) return if (mayForceRevalidation(request, object)) .python else .fresh;
    // The window is 0 if the origin forbids stale responses (RFC 5861 section 3).
    return if (loop.wall_s < expires + object.staleWhileRevalidate()) .stale else .python;
}

/// Whether request directives may force revalidation of a heuristically fresh response. Python
/// decides.
fn mayForceRevalidation(request: *const Request, object: *const Object) bool {
    if (!request.has(.cache_control) and !request.has(.pragma)) return false;
    return !request.is_object_api and !conditional.hasExplicitLifetime(object.headers());
}

/// Whether this stale hit goes to Python, which also serves it immediately and revalidates in the
/// background.
fn mayRevalidate(loop: *LoopContext, exchange: *const Exchange, request: *const Request, site: *const Site, object: *const Object) bool {
    const waiting = &loop.shared.waiting;
    if (waiting.isScarce() and !waiting.hasSlotFor(request_quota.quotaKeysOf(loop.slab, &exchange.client, request, site))) return false;
    return loop.shared.leases.tryTake(object.hash, loop.now_ms);
}

/// Respond from a cached object. Returns false, with nothing sent, if a slice of it is missing.
pub fn serveHit(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    object: *Object,
    hash: Hash,
    site: *const Site,
    serial: u64,
    is_stale: bool,
) bool {
    const layout = SliceLayout.of(object);
    const length = if (layout) |sliced| sliced.total_bytes else object.bodyLength();
    const decision = conditional.decide(request, .{
        .status = object.status(),
        .headers = object.headers(),
        .etag = object.etag(),
        .last_modified_s = object.lastModified(),
        .length = length,
    }, loop.wall_s);
    const first, const end = decision.bounds(length);
    const has_body = !exchange.is_head_method and first != end and object.flags() & object_of.flag_bodiless == 0;
    var part = sliced_body.Part{ .object = object, .first = first, .end = if (has_body) end else first };
    if (has_body) if (layout) |sliced| {
        part = sliced_body.open(loop, exchange, request, site, object, sliced, first, end) orelse return false;
    };
    loop.slab.touch(object);
    types.bump(&loop.stats.hits_native, 1);
    var access = types.Access{
        .hash = .{ hash.lo, hash.hi },
        .client_hash = exchange.client.hash,
        // Only an object that holds the entire response body is reported.
        .object = if (layout == null or (has_body and part.walk == null)) loop.slab.handleOf(part.object) else 0,
        .outcome = if (is_stale) types.Outcome.stale else if (object.takePrefetched())
            types.Outcome.prefetched
        else
            types.Outcome.hit,
        .status = object.status(),
        .flags = access_flags.flagsOf(exchange, request),
        .serial = serial,
    };
    switch (decision) {
        .full => {},
        .not_modified => {
            access.status = 304;
            access.flags |= types.AccessFlag.not_modified;
            types.bump(&loop.stats.hits_not_modified, 1);
        },
        .partial => {
            access.status = 206;
            access.flags |= types.AccessFlag.partial;
            types.bump(&loop.stats.hits_partial, 1);
        },
        .unsatisfiable => access.status = 416,
    }
    const x_cache = if (site.flags & SiteFlag.x_cache == 0 or request.is_object_api)
        ""
    else switch (access.outcome) {
        types.Outcome.prefetched => "X-Cache: PREFETCHED\r\n",
        types.Outcome.stale => "X-Cache: STALE\r\n",
        else => "X-Cache: HIT\r\n",
    };
    writeHitHead(loop, exchange, object, decision, &access, length, x_cache);
    sendHitBody(loop, exchange, part, &access);
    return true;
}

fn writeHitHead(
    loop: *LoopContext,
    exchange: *Exchange,
    object: *const Object,
    decision: conditional.Decision,
    access: *const types.Access,
    total_bytes: u64,
    x_cache: []const u8,
) void {
    const first, const end = decision.bounds(total_bytes);
    const status = access.status;
    const headers: []const u8 = switch (decision) {
        .not_modified => object.headers304(),
        .unsatisfiable => "",
        else => object.headers(),
    };
    var writer = Writer{ .buffer = loop.reserve(exchange.link, headers.len + head_overhead_bytes_max) };
    writer.statusLine(status);
    if (status != 304 and object.flags() & object_of.flag_bodiless == 0) writer.contentLength(end - first);
    switch (decision) {
        .partial => |range| {
            writer.text("Content-Range: bytes ");
            writer.number(range.first);
            writer.text("-");
            writer.number(range.last);
            writer.text("/");
            writer.number(total_bytes);
            writer.text("\r\n");
        },
        .unsatisfiable => {
            writer.text("Content-Range: bytes */");
            writer.number(total_bytes);
            writer.text("\r\nDate: ");
            writer.text(loop.dateText());
            writer.text("\r\n");
        },
        else => {},
    }
    const start = writer.length;
    if (decision == .partial) writer.headersForRange(headers) else writer.text(headers);
    if (object.bodyLength() > date_rebase.moved_body_bytes) {
        date_rebase.move(writer.buffer[start..writer.length], object.born(), loop.wall_s);
    }
    writer.text("Age: ");
    writer.number(loop.wall_s -| object.born());
    writer.text("\r\nCache-Status: " ++ cache_name ++ "; hit");
    const expires: u64 = object.expires();
    if (expires != types.time_never) {
        writer.text("; ttl=");
        if (loop.wall_s > expires) writer.text("-");
        writer.number(if (loop.wall_s > expires) loop.wall_s - expires else expires - loop.wall_s);
    }
    if (access.outcome == types.Outcome.stale) {
        const is_purged = object.flags() & object_of.flag_soft_purged != 0;
        writer.text(if (is_purged) "; detail=soft-purged" else "; detail=stale-while-revalidate");
    } else if (access.outcome == types.Outcome.prefetched) writer.text("; detail=prefetched");
    writer.text("\r\n");
    writer.text(x_cache);
    writer.endHeadFor(loop, exchange);
    loop.commit(writer.length);
}

fn sendHitBody(loop: *LoopContext, exchange: *Exchange, part: sliced_body.Part, access: *types.Access) void {
    const object, const first, const end = .{ part.object, part.first, part.end };
    // A stream's body is pulled later, when the stream is scheduled.
    const is_short = end - first <= copied_body_bytes_max and (exchange.link.carrier == .socket or end == first);
    if (is_short and part.walk == null and bodies.findAbsent(loop.slab, object, first, end) == null) {
        bodies.recordAccess(loop.slab, object, first, end, false);
        var at = first;
        while (at < end) {
            const chunk = loop.slab.chunkAt(object, at);
            const count: usize = @intCast(@min(chunk.len, end - at));
            loop.emit(exchange.link, chunk[0..count]);
            at += count;
        }
        access.body_bytes = end - first;
        return loop.addToBatch(access, .hit, exchange.takeRow());
    }
    exchange.account = .{ .access = access.*, .started_us = loop.now_us, .timed_as = .hit };
    exchange.move(.respond);
    exchange.source = .{
        .kind = .object,
        .object = object,
        .handle = loop.slab.handleOf(object),
        .position = first,
        .run_end = first,
        .end = end,
        .walk = part.walk,
    };
}

// ---------------------------------------------------------------- error responses

/// Send and record an error response, then close the connection.
pub fn reject(loop: *LoopContext, exchange: *Exchange, status: u16) void {
    countRejection(&loop.stats, status);
    var scratch: [head_overhead_bytes_max]u8 = undefined;
    loop.emit(exchange.link, formatRejection(loop, status, &scratch));
    const serial = if (exchange.state == .dispatched) exchange.account.access.serial else 0;
    exchange.move(.reject);
    exchange.disposition = .linger;
    exchange.link.input.skip(exchange.link.input.length());
    exchange.link.awaited = .nothing;
    const access = types.Access{
        .client_hash = exchange.client.hash,
        .outcome = types.Outcome.err,
        .status = status,
        .serial = serial,
    };
    loop.addToBatch(&access, .nothing, exchange.takeRow());
}

fn countRejection(stats: *types.Stats, status: u16) void {
    types.bump(switch (status) {
        408 => &stats.rejected_408,
        414 => &stats.rejected_414,
        431 => &stats.rejected_431,
        501 => &stats.rejected_501,
        505 => &stats.rejected_505,
        503 => &stats.shed,
        else => &stats.rejected_400,
    }, 1);
}

/// Writes a response with "Connection: close" for `status` to `out`.
pub fn formatRejection(loop: *LoopContext, status: u16, out: []u8) []const u8 {
    const phrase = head_writer.reason(status);
    var writer = Writer{ .buffer = out };
    writer.statusLine(status);
    writer.text("Date: ");
    writer.text(loop.dateText());
    writer.text("\r\nContent-Type: text/plain\r\n");
    writer.contentLength(phrase.len + 1);
    if (status == 503) writer.text("Retry-After: 1\r\n");
    writer.text("Cache-Status: " ++ cache_name ++ "; detail=");
    writer.text(if (status == 503) "overloaded" else "bad-request");
    writer.text("\r\n");
    writer.endHead(.linger);
    writer.text(phrase);
    writer.text("\n");
    return writer.buffer[0..writer.length];
}

/// Respond with 503 to a request that got no slot. The connection stays open unless the request has
/// a body.
fn shed(loop: *LoopContext, exchange: *Exchange, request: *const Request, hash: Hash, serial: u64) void {
    if (request.hasBody()) return reject(loop, exchange, 503);
    types.bump(&loop.stats.shed, 1);
    var writer = Writer{ .buffer = loop.reserve(exchange.link, head_overhead_bytes_max) };
    writer.statusLine(503);
    writer.text("Date: ");
    writer.text(loop.dateText());
    writer.text("\r\nContent-Length: 0\r\nRetry-After: 1\r\n");
    writer.text("Cache-Status: " ++ cache_name ++ "; detail=overloaded\r\n");
    writer.endHeadFor(loop, exchange);
    loop.commit(writer.length);
    const access = types.Access{
        .hash = .{ hash.lo, hash.hi },
        .client_hash = exchange.client.hash,
        .outcome = types.Outcome.err,
        .status = 503,
        .flags = if (exchange.is_head_method) types.AccessFlag.head else 0,
        .serial = serial,
    };
    loop.addToBatch(&access, .nothing, exchange.takeRow());
}

// ---------------------------------------------------------------- dispatch

fn dispatch(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    key: []const u8,
    hash: Hash,
    site: *const Site,
    is_known: bool,
    serial: u64,
) void {
    exchange.slot = loop.shared.waiting.take(request_quota.quotaKeysOf(loop.slab, &exchange.client, request, site)) orelse
        return shed(loop, exchange, request, hash, serial);
    exchange.decoder = if (request.is_chunked)
        body.Decoder.initChunked()
    else
        body.Decoder.initLength(request.content_length);
    exchange.is_fast_path = mayUseFastPath(loop, site, request);
    exchange.credit = if (exchange.is_fast_path) request.content_length else 0;
    exchange.head_bytes = @intCast(request.head.bytes.len);
    exchange.uploaded_bytes = 0;
    exchange.upload = if (request.expects_continue) .expecting else .flowing;
    const access = types.Access{
        .hash = .{ hash.lo, hash.hi },
        .client_hash = exchange.client.hash,
        .flags = access_flags.flagsOfDispatched(exchange, request),
        .serial = serial,
    };
    exchange.account = .{ .access = access, .started_us = loop.now_us, .timed_as = .other };
    exchange.move(.dispatch);
    if (!events.pushRequest(loop, exchange, request, key, hash, is_known)) {
        exchange.slot.release();
        return reject(loop, exchange, 503);
    }
}

/// Whether the request tries the fast path first (fastpath/miss_state_machine.zig).
fn mayUseFastPath(loop: *const LoopContext, site: *const Site, request: *const Request) bool {
    if (loop.shared.check_every.load(.monotonic) == 0 or request.is_object_api or request.is_upgrade) return false;
    if (request.content_length > types.body_chunk_bytes_max or request.expects_continue or !request.head.is_encoded) return false;
    // Paths that start with `/.` include those that the node serves itself.
    if (request.target[0] != '/' or std.mem.startsWith(u8, request.target, "/.") or request.authority.length == 0) return false;
    return !needsPython(loop, site, request);
}
