//! Responds to a request that the origin cannot serve: with a stale response if that is allowed
//! (RFC 5861 section 4), or else with an error. Errors never reveal the origin's address.
//!
//! A copy that the node knows to be outdated is served only if the origin is unreachable, directly
//! or behind its own gateway. It does not replace another error, such as a deliberate 503.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const classification = @import("../http/classification.zig");
const reuse = @import("../http/caching/reuse.zig");
const revalidation_rounds = @import("../slab/revalidation_rounds.zig");
const head_writer = @import("../proxy/head_writer.zig");
const background = @import("background.zig");
const client_response = @import("client_response.zig");
const hints = @import("learning/hints.zig");
const python = @import("messages/python.zig");
const lookup = @import("lookup.zig");
const passthrough = @import("passthrough.zig");
const report = @import("report.zig");
const slicing = @import("drivers/slicing.zig");
const browser_prefetch = @import("../proxy/prediction/browser_prefetch.zig");
const cache_entry = @import("storing/cache_entry.zig");
const CacheUse = @import("state/cache_use.zig").CacheUse;
const Error = @import("state/error.zig").Error;
const Input = @import("state/input.zig").Input;
const Miss = @import("miss.zig").Miss;
const Object = @import("../arena/object_layout.zig").Object;
const OriginSet = @import("../upstream/origin_set.zig").OriginSet;
const Reason = @import("../http/caching/types.zig").Reason;
const Scratch = @import("../http/scratch.zig").Scratch;
const SiteFlag = @import("../rules/site_table.zig").Flag;

pub const Cause = @import("../http/proxying/failure_cause.zig").Cause;

/// Respond to an origin failure with the stale response if that is allowed, or else with an error,
/// and finish. The requests that wait for this one get the same failure. If each of them tried
/// again, they would overwhelm an origin that is already failing.
pub fn respond(miss: *Miss, scratch: *Scratch, cause: Cause) Error!void {
    report.recordFailure(miss, cause.reason, 0);
    if (miss.fetch != null and miss.fetch.?.sent > 0) hints.notifyUnanswered(&miss.input);
    const stale = if (cause.isOriginUp())
        unlessOutdated(&miss.input, miss.cache.stale)
    else
        miss.cache.stale;
    const fallback = try findFallback(&miss.input, &miss.cache, scratch, stale, null);
    share(miss, cause);
    if (fallback == .serve) return serve(miss, scratch, fallback.serve);
    if (!cause.isUnreachable() and cause.status != 503) miss.downstream.setPeerResult(.failed);
    const reason: Reason = if (cause.status == 504) .origin_timeout else .origin_failed;
    try send(miss, scratch, .{
        .status = if (fallback == .must_revalidate and cause.status != 503) 504 else cause.status,
        .reason = if (fallback == .must_revalidate)
            .must_revalidate
        else if (miss.cache.is_used)
            reason
        else
            cause.reason,
        .text = cause.text,
        .cache_status = try scratch.concat(&.{ "fwd=miss; detail=", cause.reason.code() }),
        .proxy_error = cause.proxy_error,
        .lines = if (cause.status == 503) retry_soon else "",
    });
}

fn share(miss: *Miss, cause: Cause) void {
    // An origin may fail only background requests, so one of the waiting clients tries again.
    if (miss.input.isAnonymous()) return;
    if (miss.cache.stale) |stale| revalidation_rounds.markRevalidated(miss.loop().slab, stale);
    miss.releaseLock(.{ .failed = cause });
}

// ---------------------------------------------------------------- stale responses

const Fallback = union(enum) { none, must_revalidate, serve: client_response.CachedOptions };

/// Return a stale response, or null if it predates a cutoff or a fetch has shown it to be outdated.
fn unlessOutdated(input: *const Input, object: ?*Object) ?*Object {
    const stale = object orelse return null;
    const loop = input.loop();
    const is_withheld = loop.shared.learned.withheld.contains(loop.slab.handleOf(stale));
    return if (is_withheld or loop.isOutdated(stale)) null else stale;
}

/// Decide whether a stale response may be served because the origin has failed, as with
/// `stale-if-error`. `status` is the origin's error status, or null if it has not responded.
fn findFallback(
    input: *const Input,
    cache: *const CacheUse,
    scratch: *Scratch,
    object: ?*Object,
    status: ?u16,
) Error!Fallback {
    const stale = object orelse return .none;
    // An old server error is no better than the new one.
    if (status != null and stale.status() >= 500) return .none;
    const loop = input.loop();
    const meta = try cache_entry.readMetadata(scratch, stale);
    if (input.from_peer.predatesRound(stale, meta.request_time_s)) return .none;
    // The origin allows this response without revalidation, even with `must-revalidate`.
    const is_usable = loop.wall_s < @as(u64, stale.expires()) + stale.staleWhileRevalidate() and
        !meta.must_validate;
    if (is_usable and
        (loop.slab.needsRevalidation(stale) or cache.reason == .purge_lag))
    {
        return .{ .serve = .{ .outcome = .STALE, .reason = .purge_lag } };
    }
    if (is_usable and loop.isOutdated(stale)) {
        return .{ .serve = .{ .outcome = .STALE, .reason = .site_changed } };
    }
    const decision = reuse.decideOnFailure(
        lookup.freshnessOf(stale, &meta),
        status,
        @intCast(loop.wall_s),
        &input.snapshot.settings.policy,
    );
    if (!decision.is_allowed) {
        return if (decision.reason == .must_revalidate) .must_revalidate else .none;
    }
    return .{ .serve = .{
        .outcome = if (decision.reason == .origin_failed) .HIT else .STALE,
        .reason = decision.reason,
    } };
}

fn serve(miss: *Miss, scratch: *Scratch, options: client_response.CachedOptions) Error!void {
    try client_response.sendCached(miss, scratch, miss.cache.stale.?, options);
}

/// If the origins have stopped responding, serve the stale response at once, and revalidate it in
/// the background. The client would get the same response after a timeout anyway. Returns false if
/// the client must wait for the origin.
pub fn tryAvoidHungOrigin(miss: *Miss, scratch: *Scratch, stale: *Object) Error!bool {
    const fallback = try findHungOriginFallback(&miss.input, &miss.cache, scratch, stale) orelse
        return false;
    _ = background.start(miss, .revalidation);
    try client_response.sendCached(miss, scratch, stale, fallback);
    return true;
}

/// If all origins have stopped responding and the stale response may be served instead, return the
/// cache status with which to serve it. Otherwise, return null. This changes nothing;
/// `tryAvoidHungOrigin` acts on it.
pub fn findHungOriginFallback(
    input: *const Input,
    cache: *const CacheUse,
    scratch: *Scratch,
    stale: *Object,
) Error!?client_response.CachedOptions {
    const origins: *OriginSet = @ptrFromInt(input.route().origin_set);
    if (input.is_background or cache.forward != .stale or !cache.may_collapse) return null;
    if (!origins.isUnresponsive(input.loop().now_ms)) return null;
    const fallback = try findFallback(input, cache, scratch, stale, null);
    return if (fallback == .serve) fallback.serve else null;
}

/// Serve a stale response in place of the origin's server error. Returns false if that is not
/// allowed.
pub fn tryReplaceError(miss: *Miss, scratch: *Scratch) Error!bool {
    const status = miss.fetch.?.reading.head.status;
    if (!classification.isServerFailure(status) or miss.input.isAnonymous()) {
        return false;
    }
    const stale = if (classification.isGatewayFailure(status))
        miss.cache.stale
    else
        unlessOutdated(&miss.input, miss.cache.stale);
    const fallback = try findFallback(&miss.input, &miss.cache, scratch, stale, status);
    if (fallback != .serve) return false;
    report.recordFailure(miss, fallback.serve.reason, status);
    share(miss, .invalid);
    try serve(miss, scratch, fallback.serve);
    return true;
}

// ---------------------------------------------------------------- synthetic responses

const retry_soon = "Retry-After: 1\r\n";

pub const Synthetic = struct {
    status: u16,
    /// The reason code for the access log.
    reason: Reason,
    /// The body of the response, to which a newline is appended. If the site has a custom error
    /// page for the status, that page is sent instead.
    text: []const u8,
    /// Whether `text` is sent exactly as it is: no newline is appended, and no custom error page
    /// replaces it.
    is_verbatim: bool = false,
    media_type: []const u8 = "text/plain; charset=utf-8",
    /// The parameters of the Cache-Status header. If null, they are `detail=` and the code of
    /// `reason`.
    cache_status: ?[]const u8 = null,
    proxy_error: ?[]const u8 = null,
    /// Further response headers, as lines that each end in CRLF.
    lines: []const u8 = "",
};

/// Respond with the error for `reason`, such as 429 for a rate limit, without contacting an origin,
/// and finish the miss.
pub fn reject(miss: *Miss, scratch: *Scratch, comptime reason: Reason) Error!void {
    const status, const text = switch (reason) {
        .only_if_cached => .{
            504,
            "The request has `Cache-Control: only-if-cached`, and no cached response can be used",
        },
        .prefetch_declined => .{ browser_prefetch.declined.status, "Prefetch declined" },
        .rate_limited => .{ 429, "Too many requests; try again later" },
        .tunnels_full => .{ 503, "Too many upgraded connections; try again later" },
        .headers_too_large => .{ 431, "The request headers are too large to process" },
        else => @compileError("not a reason to reject a request"),
    };
    try send(miss, scratch, .{
        .status = status,
        .reason = reason,
        .text = text,
        .lines = if (status == 429) retry_soon else "",
    });
}

/// Send a response that the node generates itself, such as an error or a redirect, and finish the
/// miss. The response is marked as uncacheable. If another response has already begun, that one is
/// aborted instead.
pub fn send(miss: *Miss, scratch: *Scratch, response: Synthetic) Error!void {
    if (miss.slices.transfer) |transfer| {
        if (slicing.onFailure(miss, transfer, response.reason)) return;
    }
    const exchange = miss.client() orelse return miss.finish();
    if (exchange.state != .dispatched) return passthrough.abort(miss);
    if (miss.fetch) |fetch| {
        if (fetch.sent > 0 and !fetch.flags.is_repeatable) miss.downstream.setPeerResult(.failed);
    }
    var pages = miss.input.snapshot.decision.actions(.error_page, .{
        .status = response.status,
        .content_type = "text/plain",
    });
    const page = if (response.is_verbatim) null else pages.next();
    const body = if (page) |found|
        found.content.body
    else
        try scratch.concat(&.{ response.text, if (response.is_verbatim) "" else "\n" });
    const is_error = response.status >= 400;
    const has_content = response.status != 204;
    const lines = try scratch.concat(&.{
        try scratch.concat(&.{ "Date: ", miss.loop().dateText(), "\r\n" }),
        if (has_content)
            try scratch.concat(&.{
                "Content-Type: ",
                if (page) |found| found.content.media_type else response.media_type,
                "\r\n",
            })
        else
            "",
        head_writer.never_stored ++ "Cache-Status: " ++ head_writer.cache_name ++ "; ",
        response.cache_status orelse try scratch.concat(&.{ "detail=", response.reason.code() }),
        "\r\n",
        if (response.proxy_error) |name|
            try scratch.concat(&.{
                "Proxy-Status: " ++ head_writer.cache_name ++ "; error=",
                name,
                "\r\n",
            })
        else
            "",
        miss.authorization.cookies,
        response.lines,
        if (miss.input.snapshot.site.flags & SiteFlag.x_cache == 0)
            ""
        else if (is_error)
            "X-Cache: ERROR\r\n"
        else
            "X-Cache: BYPASS\r\n",
    });
    if (lines.len > abi_types.response_headers_bytes_max) return error.OutOfMemory;
    const head = try miss.command(.respond, lines);
    errdefer head.destroy();
    const rest = if (has_content and body.len > 0 and !exchange.is_head_method)
        try if (page != null) miss.downstream.pageCommand(body) else miss.command(.write, body)
    else
        null;
    head.response = std.mem.zeroInit(abi_types.Response, .{ .status = response.status });
    head.response.length = if (has_content) body.len else abi_types.length_unknown;
    head.response.outcome = if (is_error) abi_types.Outcome.@"error" else abi_types.Outcome.bypass;
    if (rest != null) head.response.flags = abi_types.ResponseFlag.more;
    report.recordLocalResponse(miss, head, response.reason);
    miss.finish();
    miss.execute(head);
    (rest orelse return).is_last = true;
    miss.execute(rest.?);
}

/// End a miss whose processing has run out of memory, usually because its headers do not fit into
/// the thread's temporary buffer. The client gets an error response, or is disconnected if even
/// that fails.
pub fn abort(miss: *Miss) void {
    python.notify(&miss.input, .immediate, .step_failed);
    var scratch = miss.input.context.scratch();
    const result = if (miss.fetch != null)
        respond(miss, &scratch, .head_too_large)
    else
        reject(miss, &scratch, .headers_too_large);
    result catch passthrough.abort(miss);
}
