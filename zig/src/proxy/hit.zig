//! Serves the common cache hits without allocating. fetch/lookup.zig serves all others.
//!
//! Freshness rules (RFC 9111) were applied when the object was stored, so a hit only compares its
//! expiry time. Request directives such as `Cache-Control: no-cache` do not bypass a response with
//! explicit freshness. They are advisory (RFC 9111 section 5.2.1), and honoring them would let any
//! client reach the origin at will.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const object_layout = @import("../arena/object_layout.zig");
const body_disk_reads = @import("../slab/body_disk_reads.zig");
const request_semantics = @import("../http/request_semantics.zig");
const hit_status = @import("../http/hit_status.zig");
const metadata = @import("../http/caching/metadata.zig");
const range = @import("../http/caching/range.zig");
const cache_control = @import("../http/caching/cache_control.zig");
const reuse = @import("../http/caching/reuse.zig");
const sharing = @import("../http/caching/sharing.zig");
const browser_prefetch = @import("prediction/browser_prefetch.zig");
const audience_check = @import("audience_check.zig");
const read_while_write = @import("read_while_write.zig");
const sliced_body = @import("sliced_body.zig");
const SliceLayout = @import("../slab/slice_layout.zig").Layout;
const date_rebase = @import("../http/proxying/date_rebase.zig");
const corruption_check = @import("../slab/maintenance/corruption_check.zig");
const response_headers = @import("../rules/response_headers.zig");
const variant = @import("variant.zig");
const in_flight_request_limit = @import("../shared/limits/in_flight_request_limit.zig");
const head_writer = @import("head_writer.zig");
const Lines = @import("../http/response_parser.zig").Lines;
const LoopContext = @import("event_loop_context.zig").LoopContext;
const Exchange = @import("exchange.zig").Exchange;
const Request = request_semantics.Request;
const Object = object_layout.Object;
const Hash = object_layout.Hash;
const Writer = head_writer.Writer;
const Site = @import("../rules/site_table.zig").Site;
const SiteFlag = @import("../rules/site_table.zig").Flag;
const page_views = @import("../shared/page_views.zig");
const prefetch_training_flags = @import("prediction/prefetch_training_flags.zig");
const request_logging = @import("request_logging.zig");
const peer_requests = @import("peer_requests.zig");

/// Bodies up to this size are copied after their headers, so that pipelined hits need one send.
const copied_body_bytes_max = 16384;
/// A request with more headers, including those derived for the cache key, is not served here.
const derived_header_count_max = 128;

/// What the cache can do for a request.
pub const Lookup = enum {
    served,
    /// A stale response has been served, and the caller must start its revalidation.
    served_stale,
    /// A stale response may be served, but its revalidation must wait until the site is open.
    stale,
    miss,
};

/// Serve the request from the cache if it is a common hit. `can_fetch` says whether the site is
/// open.
pub fn lookUp(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *Request,
    site: *const Site,
    key: []const u8,
    hash: Hash,
    serial: u64,
    can_fetch: bool,
) Lookup {
    if (!isSimple(loop, site, request)) return .miss;
    if (!exchange.peer.is_node and
        browser_prefetch.tryServe(loop, exchange, request, key, site, serial))
    {
        return .served;
    }
    if (loop.slab.find(hash, key)) |primary| {
        if (select(loop, request, site, primary, key)) |object| {
            const recorded = browser_prefetch.hashKey(loop, request, key, hash);
            switch (checkReuse(loop, request, object)) {
                .undecided => {},
                .fresh => {
                    if (serveHit(loop, exchange, request, object, recorded, site, serial, false)) {
                        return .served;
                    }
                },
                .stale => {
                    if (loop.is_dry_run) return .served;
                    if (!can_fetch and mayRevalidate(loop, exchange, request, site, object)) {
                        return .stale;
                    }
                    if (serveHit(loop, exchange, request, object, recorded, site, serial, true)) {
                        if (can_fetch and loop.shared.leases.tryTake(object.hash, loop.now_ms)) {
                            return .served_stale;
                        }
                        return .served;
                    }
                },
            }
        }
    }
    // A fill that began before a reload may lack what the key now selects by.
    if (site.key.selecting_names.len == 0 and
        !exchange.peer.is_node and
        exchange.cookieless == null and
        read_while_write.tryJoin(loop, exchange, request, key, hash, site, serial))
    {
        return .served;
    }
    return .miss;
}

/// Whether the request is for an unknown host, or for the object API without a required
/// certificate.
pub fn isExcluded(loop: *const LoopContext, site: *const Site, request: *const Request) bool {
    if (request.is_object_api) return request.scheme == .http and loop.requires_certificate;
    return site.flags & SiteFlag.unknown_host != 0;
}

/// Whether this kind of request can be served here.
fn isSimple(loop: *const LoopContext, site: *const Site, request: *const Request) bool {
    if (request.method != .get and request.method != .head) return false;
    if (request.hasBody() or request.is_upgrade or !request.head.is_encoded) return false;
    // Only an origin can evaluate these preconditions (RFC 9111 section 4.3.2).
    if (request.has(.if_match) or request.has(.if_unmodified_since)) return false;
    // Multiple ranges need a multipart body.
    if (request.has(.range) and std.mem.indexOfScalar(u8, request.value(.range), ',') != null) {
        return false;
    }
    if (site.flags & SiteFlag.respects_directives != 0 and
        !request.is_object_api and
        (request.has(.cache_control) or request.has(.pragma)))
    {
        return false;
    }
    return !isExcluded(loop, site, request);
}

/// Return `primary`, or the variant that the request selects if `primary` is a Vary marker. Returns
/// null if another site has fetched it.
pub fn select(
    loop: *LoopContext,
    request: *const Request,
    site: *const Site,
    primary: *Object,
    key: []const u8,
) ?*Object {
    if (!primary.isFor(request.owner)) return null;
    if (!primary.isMarker()) {
        // A response that was stored before the site's key had these headers must not be used.
        if (site.key.images.appliesTo(request)) return null;
        return if (site.key.selecting_names.len == 0 or request.is_object_api) primary else null;
    }
    if (!corruption_check.isServable(loop.slab, primary, loop.stats.requests)) return null;
    // Variants are unreachable without their marker, so every access also touches the marker.
    if (!loop.is_dry_run) loop.slab.touch(primary, .unknown);
    if (!site.key.hasDerivedHeaders()) {
        return variant.find(loop.slab, request, site, primary, key, &loop.variant_key);
    }
    var selecting: Request = undefined;
    var table: [derived_header_count_max]request_semantics.Header = undefined;
    site.key.addDerivedHeaders(request, &selecting, &loop.rule_scratch.temporary, &table) catch {
        return null;
    };
    return variant.find(loop.slab, &selecting, site, primary, key, &loop.variant_key);
}

const Reuse = enum { undecided, fresh, stale };

pub fn checkReuse(loop: *const LoopContext, request: *const Request, object: *Object) Reuse {
    // Manifests always have the flag. With `born` at 0, the age is in the stored headers.
    if (object.flags() & object_layout.flag_no_direct_hit != 0 and
        (object.born() == 0 or SliceLayout.of(object) == null))
    {
        return .undecided;
    }
    if (!audience_check.includes(loop, request, object)) return .undecided;
    if (object.state() != .live) return .undecided;
    if (browser_prefetch.isSpeculative(request) and
        !(browser_prefetch.mayReceive(request, object) and
            browser_prefetch.outlastsPrefetch(loop, object)))
    {
        return .undecided;
    }
    if (loop.slab.needsRevalidation(object) and !request.is_object_api) return .undecided;
    if (loop.isOutdated(object)) return .undecided;
    if (request.method != .head and
        !corruption_check.isServable(loop.slab, object, loop.stats.requests))
    {
        return .undecided;
    }
    if (mayHaveGrown(request, object)) return .undecided;
    const expires: u64 = object.expires();
    if (mayDemandRefresh(request)) return .undecided;
    if (loop.wall_s < expires) {
        return if (mayForceRevalidation(request, object)) .undecided else .fresh;
    }
    // The window is 0 if the origin forbids stale responses (RFC 5861 section 3).
    return if (loop.wall_s < expires + object.staleWhileRevalidate()) .stale else .undecided;
}

/// A quick test, after which fetch/lookup.zig parses the directives.
fn mayDemandRefresh(request: *const Request) bool {
    if (!request.has(.cache_control) or request.is_object_api) return false;
    var values = request.values(.cache_control);
    while (values.next()) |value| {
        if (std.ascii.findIgnoreCase(value, cache_control.refresh_directive) != null) return true;
    }
    return false;
}

/// Whether request directives may force revalidation of a heuristically fresh response.
fn mayForceRevalidation(request: *const Request, object: *const Object) bool {
    if (!request.has(.cache_control) and !request.has(.pragma)) return false;
    return !request.is_object_api and
        reuse.isHeuristic(metadata.readFreshnessSource(object.meta()) catch "");
}

/// Whether a request's range suggests that a file has grown since it was stored, as a live stream
/// in one file does. This counts only if the TTL is a guess, and not the origin's promise.
pub fn mayHaveGrown(request: *const Request, object: *const Object) bool {
    if (request.method != .get or !request.has(.range)) return false;
    if (object.status() != 200 or object.traits.kind.is_page) return false;
    // Without a validator, each check would download the file.
    if (object.etag().len == 0 and object.lastModified() == 0) return false;
    const length = if (SliceLayout.of(object)) |layout| layout.total_bytes else object.bodyLength();
    // An origin without ranges may ignore validators too, and send the file for each check.
    if (!range.isPastEnd(request.value(.range), length)) return false;
    if (Lines.find(object.headers(), "accept-ranges") == null) return false;
    const provenance = metadata.readFreshnessSource(object.meta()) catch "";
    return sharing.isSetByRule(provenance) or reuse.isHeuristic(provenance);
}

/// Whether this stale hit is dispatched, so that it opens the site and starts the revalidation.
fn mayRevalidate(
    loop: *LoopContext,
    exchange: *const Exchange,
    request: *const Request,
    site: *const Site,
    object: *const Object,
) bool {
    const waiting = &loop.shared.waiting;
    if (waiting.isScarce()) {
        const keys = in_flight_request_limit.quotaKeysOf(
            loop.slab,
            &exchange.client,
            request,
            site,
        );
        if (!waiting.hasSlotFor(keys)) return false;
    }
    return loop.shared.leases.tryTake(object.hash, loop.now_ms);
}

/// Respond from a cached object. Returns false, with nothing sent, if a slice of it is missing or a
/// challenge withholds it.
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
    if (loop.is_dry_run) return true;
    if (exchange.withholdsBody(object.headers())) return false;
    const layout = SliceLayout.of(object);
    if (layout != null and exchange.from_peer.operation == .lookup) return false;
    const length = if (layout) |sliced| sliced.total_bytes else object.bodyLength();
    const decision = hit_status.decide(request, .{
        .status = object.status(),
        .headers = object.headers(),
        .etag = object.etag(),
        .last_modified_s = object.lastModified(),
        .length = length,
    }, loop.wall_s);
    const first, const end = decision.bounds(length);
    const has_body = !exchange.is_head_method and
        first != end and
        object.flags() & object_layout.flag_bodiless == 0;
    const body_end = if (has_body) end else first;
    var part = sliced_body.Part{ .object = object, .first = first, .end = body_end };
    if (has_body and layout != null) {
        part = sliced_body.open(loop, exchange, request, site, object, layout.?, first, end) orelse
            return false;
    }
    loop.slab.touch(object, exchange.clientTag());
    abi_types.bump(&loop.stats.hits_native, @intFromBool(!exchange.peer.is_node));
    var access = abi_types.Access{
        .hash = .{ hash.lo, hash.hi },
        .client_hash = browser_prefetch.hashClient(exchange, request),
        // Only an object that holds the entire response body is reported.
        .object = if (layout == null or (has_body and part.walk == null))
            loop.slab.handleOf(part.object)
        else
            0,
        .outcome = takeOutcome(loop, object, is_stale),
        .status = object.status(),
        .flags = prefetch_training_flags.flagsOf(exchange, request),
        .serial = serial,
    };
    if (object.traits.kind.is_page) page_views.mark(&access, request);
    recordDecision(loop, &access, decision);
    request_logging.sampleHit(loop, exchange, request, &access);
    const has_x_cache = site.flags & SiteFlag.x_cache != 0 and !request.is_object_api;
    const x_cache = if (has_x_cache) xCacheLine(access.outcome) else "";
    const span = range.Span{ .offset = first, .length = end - first };
    if (!exchange.peer.is_node or
        !peer_requests.writeEntryHead(loop, exchange, object, access.status, span, false))
    {
        writeHitHead(loop, exchange, object, decision, &access, length, x_cache);
    }
    sendHitBody(loop, exchange, part, &access);
    return true;
}

/// Return the outcome of a hit. Only the first fresh hit on a prefetched object counts as such.
inline fn takeOutcome(loop: *LoopContext, object: *Object, is_stale: bool) u8 {
    if (is_stale) return abi_types.Outcome.stale;
    if (loop.slab.takePrefetched(object)) return abi_types.Outcome.prefetched;
    return abi_types.Outcome.hit;
}

inline fn recordDecision(
    loop: *LoopContext,
    access: *abi_types.Access,
    decision: hit_status.Decision,
) void {
    switch (decision) {
        .full => {},
        .not_modified => {
            access.status = 304;
            abi_types.bump(&loop.stats.hits_not_modified, 1);
        },
        .partial => {
            access.status = 206;
            abi_types.bump(&loop.stats.hits_partial, 1);
        },
        .unsatisfiable => access.status = 416,
    }
}

inline fn xCacheLine(outcome: u8) []const u8 {
    return switch (outcome) {
        abi_types.Outcome.prefetched => "X-Cache: PREFETCHED\r\n",
        abi_types.Outcome.stale => "X-Cache: STALE\r\n",
        else => "X-Cache: HIT\r\n",
    };
}

fn writeHitHead(
    loop: *LoopContext,
    exchange: *Exchange,
    object: *Object,
    decision: hit_status.Decision,
    access: *const abi_types.Access,
    total_bytes: u64,
    x_cache: []const u8,
) void {
    const first, const end = decision.bounds(total_bytes);
    const status = access.status;
    const headers = if (decision == .not_modified) object.headers304() else object.headers();
    var writer = Writer{
        .buffer = loop.reserve(exchange.link, headers.len + head_writer.overhead_bytes_max),
        .is_for_key = true,
        .object = if (status == 200) object else null,
    };
    writer.statusLine(status);
    if (status != 304 and object.flags() & object_layout.flag_bodiless == 0) {
        writer.contentLength(end - first);
    }
    switch (decision) {
        .partial => |part| writer.contentRange(part.first, part.last, total_bytes),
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
    switch (decision) {
        .partial => writer.headersExcept(headers, range.omitted_from_partial),
        .unsatisfiable => writer.headersExcept(headers, range.omitted_from_unsatisfiable),
        else => writer.text(headers),
    }
    if (object.bodyLength() > date_rebase.moved_body_bytes) {
        date_rebase.move(writer.buffer[start..writer.length], object.born(), loop.wall_s);
    }
    writer.text("Age: ");
    writer.number(loop.wall_s -| object.born());
    writer.text("\r\nCache-Status: " ++ head_writer.cache_name ++ "; hit");
    const expires: u64 = object.expires();
    if (expires != abi_types.time_never) {
        writer.text("; ttl=");
        if (loop.wall_s > expires) writer.text("-");
        writer.number(if (loop.wall_s > expires) loop.wall_s - expires else expires - loop.wall_s);
    }
    if (access.outcome == abi_types.Outcome.stale) {
        const is_purged = object.flags() & object_layout.flag_soft_purged != 0;
        writer.text(if (is_purged) "; detail=soft-purged" else "; detail=stale-while-revalidate");
    } else if (access.outcome == abi_types.Outcome.prefetched) {
        writer.text("; detail=prefetched");
    }
    writer.text("\r\n");
    writer.text(x_cache);
    if (status == 304 and exchange.decision != null) {
        writer.confirmed = response_headers.describe(object.status(), object.headers());
    }
    writer.endHeadFor(loop, exchange);
    loop.commit(writer.length);
}

fn sendHitBody(
    loop: *LoopContext,
    exchange: *Exchange,
    part: sliced_body.Part,
    access: *abi_types.Access,
) void {
    const object, const first, const end = .{ part.object, part.first, part.end };
    // A stream's body is pulled later, when the stream is scheduled.
    const is_short = end - first <= copied_body_bytes_max and
        (exchange.link.carrier == .socket or end == first);
    if (is_short and
        part.walk == null and
        body_disk_reads.findAbsent(loop.slab, object, first, end) == null)
    {
        body_disk_reads.recordAccess(loop.slab, object, first, end, false);
        var at = first;
        while (at < end) {
            const chunk = loop.slab.chunkAt(object, at);
            const count: usize = @intCast(@min(chunk.len, end - at));
            loop.emit(exchange.link, chunk[0..count]);
            at += count;
        }
        access.body_bytes = end - first;
        return loop.addToBatch(access, .hit, exchange.takeAttribution());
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
