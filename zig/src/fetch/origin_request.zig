//! Builds the origin request of a miss, sends it, and fails over to another origin.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const http_headers = @import("../http/headers.zig");
const request_plan = @import("../http/caching/request_plan.zig");
const validation = @import("../http/caching/validation.zig");
const vary = @import("../http/caching/vary.zig");
const request_rules = @import("../rules/origin/request_rules.zig");
const origin_set = @import("../upstream/origin_set.zig");
const admission = @import("admission.zig");
const image = @import("storing/image.zig");
const lookup = @import("lookup.zig");
const long_lived = @import("long_lived.zig");
const upload = @import("upload.zig");
const slices = @import("slices/slices.zig");
const tracing = @import("tracing.zig");
const failure = @import("failure.zig");
const peers_request = @import("peers/request.zig");
const phases = @import("phases.zig");
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Error = @import("miss.zig").Error;
const Headers = http_headers.Headers;
const Metadata = @import("../http/caching/metadata.zig").Metadata;
const Miss = @import("miss.zig").Miss;
const Route = @import("../rules/fetch_settings.zig").Route;
const Scratch = @import("../http/scratch.zig").Scratch;

/// RFC 9110 section 9.2.2.
const idempotent_methods = [_][]const u8{ "GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE" };
pub const client_conditionals =
    http_headers.staticNames(&.{ "if-none-match", "if-modified-since", "if-range", "range" });

/// Set `miss.request` to the client's request as the cache and the origin see it.
pub fn prepare(miss: *Miss, scratch: *Scratch) Error!void {
    const snapshot = miss.snapshot;
    const request = &snapshot.request;
    const head = &request.head;
    const headers = try clientHeaders(miss, scratch);
    const is_relayed = miss.event.event.flags & abi_types.EventFlag.relayed != 0;
    miss.request = try request_rules.prepare(
        scratch,
        snapshot.site,
        snapshot.decision,
        head.method,
        miss.primaryKey(),
        headers,
        .{
            .cdn_id = snapshot.settings.cdn_id,
            .client_address = try clientAddress(miss, scratch),
            .scheme = @tagName(request.scheme),
            .authority = request.authority.slice(),
            .minor_version = head.minor_version,
            .is_relayed = is_relayed,
            .trusts_forwarded_host = snapshot.table.trusts_forwarded_host,
            .is_uncached = request.is_upgrade or request.hasBody(),
        },
    );
    try image.prepareRequest(miss, scratch);
}

pub fn clientHeaders(miss: *const Miss, scratch: *Scratch) Scratch.Error!Headers {
    const head = &miss.snapshot.request.head;
    const lines = try scratch.alloc(http_headers.Header, head.headers.len);
    for (head.headers, lines) |header, *line| {
        line.* = .{ .name = header.name(head.bytes), .value = header.value(head.bytes) };
    }
    return .{ .lines = lines };
}

/// Start the fetch that lookup.zig has planned.
pub fn send(miss: *Miss, scratch: *Scratch) Error!void {
    const snapshot = miss.snapshot;
    const now_ms = miss.loop().now_ms;
    const set: *origin_set.OriginSet = @ptrFromInt(routeOf(miss).origin_set);
    if (miss.background.kind == .peer_copy) return miss.finish();
    try serialize(miss, scratch, try planHeaders(miss, scratch));
    try keepRequest(miss);
    const method = miss.origin_request.method;
    miss.attempts = .{
        .set = set,
        .avoided = slices.avoidedOrigins(miss, set),
        .full = admission.findFullMembers(miss, set),
        .key = miss.primaryKey(),
        .is_retryable = isRetryable(miss, method),
        .has_passed_nodes = snapshot.request.hasNamed("cdn-loop"),
    };
    const member = miss.attempts.?.first(now_ms) orelse {
        return failure.respond(miss, scratch, .unavailable);
    };
    try sendTo(miss, scratch, member);
}

/// Whether the origin gave no response, or one whose status counts as a failure.
pub fn hasFailed(miss: *const Miss) bool {
    const fetch = miss.fetch.?;
    if (fetch.hasHead()) {
        return miss.attempts.?.is_open and miss.attempts.?.isFailure(fetch.reading.head.status);
    }
    return fetch.phase == .failed;
}

/// Send a failed request to the next origin. Without one, the failure or the error status stands.
pub fn retry(miss: *Miss, scratch: *Scratch) Error!void {
    const fetch = miss.fetch.?;
    const member = miss.attempts.?.retry(fetch, miss.loop().now_ms) orelse
        return if (fetch.hasHead())
            miss.setTimer(0)
        else
            peers_request.fallBack(miss, scratch, fetch.cause());
    miss.endFetch();
    try sendTo(miss, scratch, member);
}

pub fn routeOf(miss: *const Miss) Route {
    return miss.snapshot.settings.routes[request_rules.routeIndex(miss.snapshot.decision)];
}

fn sendTo(miss: *Miss, scratch: *Scratch, member: *const origin_set.Member) Error!void {
    miss.member = member;
    try admission.acquire(miss, scratch, member.origin, startFetch);
}

fn startFetch(miss: *Miss) Error!void {
    const member = miss.member;
    const fetch = try miss.context.fetches.create(member.origin, phases.onFetchProgress);
    errdefer fetch.destroy();
    const request = &miss.origin_request;
    // An HTTP/1.0 request may have no Host.
    const authority = miss.snapshot.request.authority.slice();
    const host = if (member.host.len > 0 or authority.len == 0) member.authority else authority;
    const trace_header = try tracing.beginAttempt(miss);
    const request_bytes = try std.mem.concat(std.heap.c_allocator, u8, &.{
        request.line,
        "Host: ",
        host,
        "\r\n",
        request.headers,
        trace_header,
        "\r\n",
        miss.upload.inlineBody() orelse "",
    });
    fetch.request = .fromOwnedSlice(request_bytes);
    start(miss, fetch, request.method, request.authenticates_connection);
}

fn isRetryable(miss: *const Miss, method: []const u8) bool {
    return !miss.snapshot.request.hasBody() and
        http_headers.indexOf(&idempotent_methods, method) != null;
}

/// Start a fetch that has its request, at an origin or a peer, and give it to the miss.
pub fn start(miss: *Miss, fetch: *Fetch, method: []const u8, authenticates_connection: bool) void {
    fetch.context = miss;
    if (miss.hasClient()) fetch.client_hash = miss.exchange.?.client.hash;
    fetch.start(.{
        .is_head_method = std.mem.eql(u8, method, "HEAD"),
        .is_repeatable = isRetryable(miss, method),
        .has_body = miss.snapshot.request.hasBody(),
        .has_more_body = miss.upload.inlineBody() == null,
        .may_upgrade = miss.snapshot.request.is_upgrade,
        .authenticates_connection = authenticates_connection,
        .has_content = upload.hasContent(method),
        .is_withdrawn = miss.from_peer.is_withdrawn,
    });
    miss.fetch = fetch;
    miss.stage = .fetching;
    abi_types.bump(&fetch.stats().miss_requests, 1);
}

/// Return the request headers with the cache's preconditions in place of the client's, if the cache
/// needs the complete response or revalidates one (RFC 9111 section 4.3.1).
fn planHeaders(miss: *Miss, scratch: *Scratch) Error!Headers {
    var headers = miss.request.message.headers;
    var validators = Headers{};
    if (miss.stale) |stale| {
        const meta = try lookup.readMetadata(scratch, stale);
        if (request_plan.maySendValidators(&meta, miss.snapshot.settings.rules_digest)) {
            validators = try validation.preconditions(
                scratch,
                try .parse(scratch, stale.headers()),
                @intCast(miss.loop().wall_s),
            );
        }
        miss.is_conditional = validators.lines.len > 0;
        headers = try withStoredCoding(scratch, headers, &meta);
    }
    if (miss.may_collapse or miss.is_conditional) {
        headers = try headers.without(scratch, .{client_conditionals});
    }
    return slices.addRange(miss, scratch, try headers.extend(scratch, validators.lines));
}

/// Request the content coding of a stored response, or the origin would select another
/// representation.
pub fn withStoredCoding(
    scratch: *Scratch,
    headers: Headers,
    meta: *const Metadata,
) Scratch.Error!Headers {
    const index = http_headers.indexOf(
        meta.vary_names[0..meta.vary_values.len],
        vary.accept_encoding,
    ) orelse return headers;
    // The request may outlive the stored object that `meta` points into.
    const value = try scratch.concat(&.{meta.vary_values[index] orelse return headers});
    return headers.replace(scratch, .{ .name = "Accept-Encoding", .value = value });
}

fn serialize(miss: *Miss, scratch: *Scratch, planned: Headers) Error!void {
    const snapshot = miss.snapshot;
    // A HEAD revalidates with a GET, so that a changed response is stored.
    const method = if (miss.may_collapse) "GET" else miss.request.method;
    // If-Match refers to a cached response, so the origin must see the request that produced it.
    const is_cached = miss.uses_cache or
        miss.slices.transfer != null or
        std.mem.eql(u8, miss.reason, "origin-precondition");
    var headers = try request_rules.headers(
        scratch,
        snapshot.site,
        snapshot.decision,
        try image.requestHeaders(miss, scratch, planned),
        .{
            .key = miss.primaryKey(),
            .client_address = if (miss.is_background)
                request_rules.anonymous_address
            else
                try clientAddress(miss, scratch),
            .is_cached = is_cached,
            .is_behind_proxies = snapshot.settings.is_behind_proxies,
        },
    );
    headers = try headers.without(scratch, .{http_headers.staticNames(&.{"host"})});
    headers = try upload.addFraming(miss, scratch, method, headers);
    if (snapshot.request.is_upgrade) {
        headers = try headers.extend(scratch, &long_lived.upgrade_headers);
    }
    if (miss.trace != null) {
        headers = try headers.without(scratch, .{http_headers.staticNames(&.{"traceparent"})});
    }
    const target = try request_rules.target(
        scratch,
        snapshot.site,
        snapshot.decision,
        snapshot.request.target,
        miss.primaryKey(),
        snapshot.request.authority.slice(),
        is_cached,
    );
    const authorization = headers.first("authorization") orelse "";
    miss.origin_request = .{
        .method = method,
        // NTLM and Negotiate authenticate the whole connection (RFC 4559 section 6).
        .authenticates_connection = http_headers.startsWithAny(
            authorization,
            &.{ "ntlm", "negotiate" },
        ),
        .line = try miss.keep(try scratch.concat(&.{ method, " ", target, " HTTP/1.1\r\n" })),
        .headers = try miss.keep(try headers.serialize(scratch)),
    };
}

/// Move `miss.request` out of the working memory, because the response is evaluated in a later
/// step.
pub fn keepRequest(miss: *Miss) error{OutOfMemory}!void {
    const request = &miss.request;
    const lines = try miss.arena.allocator().dupe(
        http_headers.Header,
        request.message.headers.lines,
    );
    for (lines) |*line| {
        line.* = .{ .name = try miss.keep(line.name), .value = try miss.keep(line.value) };
    }
    request.message.headers.lines = lines;
    request.unkeyed = try miss.keepAll(request.unkeyed);
}

pub fn clientAddress(miss: *const Miss, scratch: *Scratch) Scratch.Error![]const u8 {
    const event = &miss.event.event;
    return sys.writeAddress(
        event.client_family,
        &event.client_address,
        (try scratch.alloc(u8, sys.address_text_bytes))[0..sys.address_text_bytes],
    );
}

test "slices: the requested coding stays valid after its manifest is freed" {
    var buffer: [256]u8 = undefined;
    var scratch = Scratch.init(&buffer);
    var manifest = "gzip".*;
    const headers = try withStoredCoding(&scratch, .{}, &.{
        .vary_names = &.{vary.accept_encoding},
        .vary_values = &.{&manifest},
    });
    @memset(&manifest, 'x');
    try std.testing.expectEqualStrings("gzip", headers.first(vary.accept_encoding).?);
}
