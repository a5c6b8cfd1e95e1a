//! Responses that the engine generates itself: those of site rules, those for requests that no
//! site serves, and its own errors.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const request_events = @import("request_events.zig");
const request_logging = @import("request_logging.zig");
const head_writer = @import("head_writer.zig");
const hit = @import("hit.zig");
const navigation_retry = @import("../rules/access/navigation_retry.zig");
const BuiltInReason = @import("../rules/action.zig").BuiltInReason;
const Command = @import("../shared/python_command.zig").Command;
const Decision = @import("../rules/rule_table.zig").Decision;
const Exchange = @import("exchange.zig").Exchange;
const Hash = @import("../arena/object_layout.zig").Hash;
const LoopContext = @import("event_loop_context.zig").LoopContext;
const Request = @import("../http/request_semantics.zig").Request;
const Site = @import("../rules/site_table.zig").Site;
const Template = @import("../rules/action.zig").Template;
const Writer = head_writer.Writer;

/// Larger bodies are sent by reference to the site table.
const copied_body_bytes_max = 16384;
const head_overhead_bytes_max = head_writer.overhead_bytes_max;
const cache_name = head_writer.cache_name;

// ---------------------------------------------------------------- responses of site rules

/// Send and record the response of `decision`.
pub fn respond(
    loop: *LoopContext,
    exchange: *Exchange,
    decision: *const Decision,
    shows_outcome: bool,
    serial: u64,
) void {
    const template = decision.response.?;
    const content = decision.responseContent();
    const body = if (exchange.is_head_method) "" else content.body;
    const table = exchange.decision_table orelse loop.sites;
    const queued = if (body.len > copied_body_bytes_max)
        Command.createPage(exchange.link.memory, 0, table, body) orelse
            return reject(loop, exchange, 503)
    else
        null;
    const is_error = template.status >= 400;

    const head_bytes = template.lines.len + decision.response_lines.len + content.media_type.len +
        head_overhead_bytes_max;
    var writer = Writer{ .buffer = loop.reserve(exchange.link, head_bytes) };
    writer.statusLine(template.status);
    if (template.status != 204) writer.contentLength(content.body.len);
    writer.text("Date: ");
    writer.text(loop.dateText());
    writer.text("\r\n");
    for (headerParts(decision)) |part| writer.text(part);
    if (shows_outcome) {
        writer.text(if (is_error) "X-Cache: ERROR\r\n" else "X-Cache: BYPASS\r\n");
    }
    writer.endHeadFor(loop, exchange);
    loop.commit(writer.length);

    const access = abi_types.Access{
        .hash = .{ 0, template.reason },
        .client_hash = exchange.client.hash,
        .body_bytes = body.len,
        .outcome = outcomeOf(template),
        .status = template.status,
        .flags = abi_types.AccessFlag.synthetic |
            if (exchange.is_head_method) abi_types.AccessFlag.head else 0,
        .serial = serial,
    };
    const command = queued orelse {
        loop.emit(exchange.link, body);
        return loop.addToBatch(&access, .other, exchange.takeAttribution());
    };
    exchange.account = .{ .access = access, .started_us = loop.now_us, .timed_as = .other };
    exchange.respondWith(command);
}

/// Skip a request body that has arrived completely. Otherwise the connection ends after the
/// response.
pub fn discardBody(exchange: *Exchange, request: *const Request) void {
    const input = &exchange.link.input;
    if (!request.hasBody() or exchange.link.carrier != .socket) return;
    if (request.content_length <= input.length()) {
        return input.skip(@intCast(request.content_length));
    }
    exchange.disposition = .linger;
}

/// End a dispatched request whose body has exceeded the site's limit, and send that rule's
/// response.
pub fn rejectBody(loop: *LoopContext, exchange: *Exchange) void {
    // Ending the request would release the decision.
    const table = exchange.decision_table.?;
    exchange.decision_table = null;
    const retained = exchange.decision.?;
    request_events.endRequest(loop, exchange, -1);
    abandonInput(exchange);
    var decision = retained.*;
    decision.response = &decision.body_limit.?.response;
    exchange.decision, exchange.decision_table = .{ retained, table };
    defer exchange.releaseDecision();
    respond(loop, exchange, &decision, false, exchange.account.access.serial);
}

/// Stop reading requests from the connection, which closes after the response.
fn abandonInput(exchange: *Exchange) void {
    exchange.move(.reject);
    exchange.disposition = .linger;
    exchange.link.input.skip(exchange.link.input.length());
    exchange.link.awaited = .nothing;
}

/// Return the header lines of the response of `decision`, in parts.
pub fn headerParts(decision: *const Decision) [5][]const u8 {
    const media_type = decision.responseContent().media_type;
    const has_type = media_type.len > 0;
    return .{
        if (has_type) "Content-Type: " else "",
        media_type,
        if (has_type) "\r\n" else "",
        decision.response.?.lines,
        decision.response_lines,
    };
}

// ---------------------------------------------------------------- requests that no site serves

// Any scanner can send these requests, so they must not reach Python.

const common_lines = head_writer.never_stored ++ "Cache-Status: " ++ cache_name;
const plain_text = "text/plain; charset=utf-8";

const unknown_host = Template{
    .status = 404,
    .reason = @backingInt(BuiltInReason.unknown_host),
    .lines = common_lines ++ "; detail=unknown-host\r\nProxy-Status: " ++ cache_name ++
        "; error=destination_not_found\r\n",
    .content = .{
        .media_type = plain_text,
        .body = "No site is configured for this host; start NeuroCache with `--origin URL` or " ++
            "add the host to its configuration\n",
    },
    .accepts_page = false,
};

/// Browsers reuse a connection for every name in its certificate. After a 421 they retry on a new
/// one, which may reach another server (RFC 9110 section 15.5.20).
const misdirected = template: {
    var copy = unknown_host;
    copy.status = 421;
    break :template copy;
};

/// If the node encoded a target silently, it and the origin might interpret the target differently
/// (RFC 9112 section 3).
pub const not_encoded = Template{
    .status = 308,
    .reason = @backingInt(BuiltInReason.not_encoded),
    .lines = common_lines ++ "; detail=not-encoded\r\n",
    .content = .{ .media_type = "", .body = "" },
    .accepts_page = false,
};

pub const missing_object = Template{
    .status = 404,
    .reason = @backingInt(BuiltInReason.object_api),
    .lines = common_lines ++ "\r\n",
    .content = .{ .media_type = plain_text, .body = "No object is stored under this key\n" },
    .accepts_page = false,
};

/// Return the retry page for `target`. It is valid until the thread's next request.
pub fn makeRetryPage(
    loop: *LoopContext,
    request: *const Request,
    target: []const u8,
) error{UrlTooLong}!*const Template {
    var body = std.Io.Writer.fixed(loop.rule_scratch.lines[0..copied_body_bytes_max]);
    navigation_retry.writePage(&body, request, target) catch return error.UrlTooLong;
    loop.rule_scratch.response = .{
        // A service worker would try to store a successful response, and fail on `Vary: *`.
        .status = 403,
        .reason = @backingInt(BuiltInReason.retry_page),
        .lines = common_lines ++ "; detail=retry-page\r\n" ++ navigation_retry.page_lines,
        .content = .{ .media_type = "text/html; charset=utf-8", .body = body.buffered() },
        .accepts_page = false,
    };
    return &loop.rule_scratch.response;
}

pub fn forUnknownHost(request: *const Request) *const Template {
    return if (request.scheme == .https) &misdirected else &unknown_host;
}

/// Return the outcome of a response above or of a site rule.
pub fn outcomeOf(template: *const Template) u8 {
    if (template == &missing_object) return abi_types.Outcome.object_api;
    return if (template.status >= 400) abi_types.Outcome.@"error" else abi_types.Outcome.bypass;
}

/// Write the Location line of `not_encoded` to `buffer`, and return it.
pub fn writeEncodedLocation(request: *const Request, buffer: []u8) ![]const u8 {
    var out = std.Io.Writer.fixed(buffer);
    try out.print("Location: {t}://{s}", .{ request.scheme, request.authority.slice() });
    try std.Uri.Component.percentEncode(&out, request.target, std.ascii.isPrint);
    try out.writeAll("\r\n");
    return out.buffered();
}

/// Whether an object API request reads an object that does not exist. In a cluster, only Python
/// has that information. A draining process may have released its cache.
pub fn isObjectMissing(
    loop: *LoopContext,
    site: *const Site,
    request: *const Request,
    key: []const u8,
    hash: Hash,
) bool {
    if (!loop.shared.cluster.is_standalone.load(.seq_cst)) return false;
    if (loop.is_draining or loop.is_dry_run or hit.isExcluded(loop, site, request)) return false;
    return (request.method == .get or request.method == .head) and
        loop.slab.find(hash, key) == null;
}

// ---------------------------------------------------------------- errors of the engine

/// Send and record an error response, then close the connection.
pub fn reject(loop: *LoopContext, exchange: *Exchange, status: u16) void {
    const serial = if (exchange.state == .dispatched) exchange.account.access.serial else 0;
    rejectLogged(loop, exchange, status, serial);
}

/// Like `reject`, for a request that has `serial` in the access log, or 0 if it has none yet.
pub fn rejectLogged(loop: *LoopContext, exchange: *Exchange, status: u16, serial: u64) void {
    countRejection(&loop.stats, status);
    var scratch: [head_overhead_bytes_max]u8 = undefined;
    loop.emit(exchange.link, formatRejection(loop, status, !exchange.is_head_method, &scratch));
    abandonInput(exchange);
    const access = abi_types.Access{
        .client_hash = exchange.client.hash,
        .outcome = abi_types.Outcome.@"error",
        .status = status,
        .serial = if (serial == 0) request_logging.recordUnparsed(loop, exchange) else serial,
    };
    loop.addToBatch(&access, .nothing, exchange.takeAttribution());
}

/// Like `reject`, for an HTTP/1.1 request head that is invalid or incomplete.
pub fn rejectHead(loop: *LoopContext, exchange: *Exchange, status: u16, head: []const u8) void {
    exchange.is_head_method = std.mem.startsWith(u8, head, "HEAD ");
    reject(loop, exchange, status);
}

fn countRejection(stats: *abi_types.Stats, status: u16) void {
    abi_types.bump(switch (status) {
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
pub fn formatRejection(loop: *LoopContext, status: u16, has_body: bool, out: []u8) []const u8 {
    const phrase = head_writer.reason(status);
    var writer = Writer{ .buffer = out };
    writer.statusLine(status);
    writer.text("Date: ");
    writer.text(loop.dateText());
    writer.text("\r\nContent-Type: text/plain\r\n");
    writer.contentLength(phrase.len + 1);
    if (status == 503) writer.text("Retry-After: 1\r\n");
    writer.text(common_lines ++ "; detail=");
    writer.text(if (status == 503) "overloaded" else "bad-request");
    writer.text("\r\n");
    writer.endHead(.linger);
    if (has_body) {
        writer.text(phrase);
        writer.text("\n");
    }
    return writer.buffer[0..writer.length];
}

/// Respond with 503 to a request that got no slot. The connection stays open unless the request has
/// a body.
pub fn shed(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    hash: Hash,
    serial: u64,
) void {
    if (request.hasBody()) return reject(loop, exchange, 503);
    abi_types.bump(&loop.stats.shed, 1);
    var writer = Writer{ .buffer = loop.reserve(exchange.link, head_overhead_bytes_max) };
    writer.statusLine(503);
    writer.text("Date: ");
    writer.text(loop.dateText());
    writer.text("\r\nContent-Length: 0\r\nRetry-After: 1\r\n");
    writer.text(common_lines ++ "; detail=overloaded\r\n");
    writer.endHeadFor(loop, exchange);
    loop.commit(writer.length);
    const access = abi_types.Access{
        .hash = .{ hash.lo, hash.hi },
        .client_hash = exchange.client.hash,
        .outcome = abi_types.Outcome.@"error",
        .status = 503,
        .flags = if (exchange.is_head_method) abi_types.AccessFlag.head else 0,
        .serial = serial,
    };
    loop.addToBatch(&access, .nothing, exchange.takeAttribution());
}
