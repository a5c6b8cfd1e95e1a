//! Streams a response that is not stored from the origin to one client.

const abi_types = @import("../shared/abi_types.zig");
const causes = @import("../access_log/causes.zig");
const client_identity = @import("../proxy/client_identity.zig");
const content_type = @import("../http/caching/content_type.zig");
const validation = @import("../http/caching/validation.zig");
const response_commands = @import("../downstream/response_commands.zig");
const upstream_fetch = @import("../upstream/fetch.zig");
const advice_sampling = @import("drivers/advice_sampling.zig");
const client_response = @import("client_response.zig");
const failure = @import("failure.zig");
const long_lived = @import("long_lived.zig");
const report = @import("report.zig");
const Command = @import("../shared/python_command.zig").Command;
const Error = @import("state/error.zig").Error;
const Miss = @import("miss.zig").Miss;
const Reason = @import("../http/caching/types.zig").Reason;
const Scratch = @import("../http/scratch.zig").Scratch;
const Socket = @import("../downstream/socket.zig").Socket;
const Transformed = @import("../rules/origin/response_rules.zig").Transformed;

/// If a slow client keeps an uncached transfer stalled for longer than this, and other requests are
/// queued for a connection to the origin, its request is aborted to free that connection.
const slow_client_ms = 2000;
pub const poll_interval_ms = 500;
/// An uncached body of up to this size that has arrived completely is sent to the client in one
/// write with the headers.
const inline_bytes_max = 16384;

/// Send the headers of a response that is not cached to the client, and start streaming its body.
/// `reason` says why it is not cached, and appears in Cache-Status.
pub fn begin(
    miss: *Miss,
    scratch: *Scratch,
    transformed: *const Transformed,
    reason: Reason,
) Error!void {
    const fetch = miss.fetch.?;
    const origin_head = &fetch.reading.head;
    if (long_lived.wouldOpenTunnel(miss, origin_head.status)) {
        return failure.respond(miss, scratch, .invalid);
    }
    const request = miss.input.request.message.headers;
    const response = try transformed.unshared(scratch, request);
    // If the origin has not seen the client's entity tags, they are compared here.
    const is_not_modified = miss.cache.replacesPreconditions() and
        origin_head.status == 200 and
        request.has("if-none-match") and
        validation.isNotModified(request, .of(response.headers, 0), 0);
    const status = if (is_not_modified) 304 else origin_head.status;
    var headers = try response.forClient(scratch);
    if (is_not_modified) headers = try validation.notModifiedHeaders(scratch, headers);
    // The origin's 304 has no Content-Type, but browsers and crawlers put HTML first in Accept.
    const accepted = if (origin_head.status == 304) request.first("accept") else null;
    client_response.markPageView(miss, response.headers.first("content-type") orelse accepted);
    const has_content = status != 204 and status != 304;
    const has_body = has_content and miss.input.snapshot.request.method != .head;
    const is_live = has_body and
        fetch.phase == .exchanging and
        miss.hasClient() and
        content_type.isLiveStream(response.headers);
    if (is_live and !long_lived.admitStream(miss)) return failure.respond(miss, scratch, .busy);
    if (has_body) try miss.body.open(&miss.input, miss.fetch.?, response.body);
    const detail = try describeReason(miss, scratch, reason);
    const outcome: client_response.Outcome = if (miss.cache.is_used) .MISS else .BYPASS;
    const command = try client_response.head(miss, scratch, outcome, status, headers, detail);
    const length: ?u64 = switch (response.body) {
        .unchanged => origin_head.content_length,
        .part => |part| part.length,
        .replaced => |page| page.len,
        .encoded => miss.body.length,
    };
    if (has_content) command.response.length = length orelse abi_types.length_unknown;
    report.recordResponse(miss, command, reason);
    advice_sampling.offerPassed(miss, scratch.*, reason, has_body and response.body != .replaced);
    miss.releaseLock(.fetch_separately);
    miss.cache.end(miss.loop());

    const complete = if (has_body) miss.body.complete else "";
    if (complete) |body| {
        defer miss.finish();
        const is_inline = !has_body or (length != null and fitsInline(miss, body));
        if (is_inline) {
            command.inline_body = body;
        } else {
            command.response.flags = abi_types.ResponseFlag.more;
        }
        miss.execute(command);
        if (is_inline) return;
        const is_page = response.body == .replaced and miss.image.result == null and body.len > 0;
        return if (is_page) writePage(miss, body) else write(miss, body, true);
    }
    beginStream(miss, command, is_live);
}

/// Return the end of the Cache-Status header for an uncached response, with the reason why it is
/// not stored. Only a local client also gets the names of the responsible cookies and headers,
/// because they reveal a site's rules and its HttpOnly cookies.
fn describeReason(miss: *const Miss, scratch: *Scratch, reason: Reason) Scratch.Error![]const u8 {
    if (miss.cache.forward == .method) return "";
    const input = &miss.input;
    const code = report.codeOf(miss, reason);
    const detail = try scratch.concat(&.{ "; detail=", code });
    const exchange = miss.client() orelse return detail;
    if (!client_identity.isLocal(exchange, &input.snapshot.request)) return detail;
    const of_request = input.findCauses(reason, miss.cache.unshared_by);
    const list = try causes.list(scratch, code, of_request.text(), miss.fetch.?.reading.head.lines);
    if (list.len == 0) return detail;
    return try scratch.concat(&.{ detail, "; cause=\"", list, "\"" });
}

fn beginStream(miss: *Miss, command: *Command, is_live: bool) void {
    const fetch = miss.fetch.?;
    miss.enter(.passing);
    if (is_live) miss.releaseOriginSlot();
    fetch.openWindow();
    fetch.alarm_ms = upstream_fetch.never;
    if (miss.body.encoder == null and fetch.reading.body.items.len > 0) {
        command.response.flags = abi_types.ResponseFlag.more;
    }
    miss.execute(command);
    advance(miss);
}

/// Whether a complete body can be sent in one write with its headers. It must be small, and the
/// client must have a socket of its own, as in HTTP/1.1.
fn fitsInline(miss: *Miss, body: []const u8) bool {
    const exchange = miss.client() orelse return false;
    return body.len <= inline_bytes_max and
        Socket.of(exchange.link) != null;
}

/// Forward the bytes of an uncached response that have arrived from the origin, and finish the miss
/// at the end of the body. This also runs on a timer, to abort a client that reads too slowly while
/// other requests need its origin connection.
pub fn advance(miss: *Miss) void {
    const exchange = miss.client() orelse return;
    const fetch = miss.fetch.?;
    const body = &miss.body;
    // After an aborted fill, the client first gets the bytes that were stored.
    if (exchange.source.kind != .object) {
        miss.readBody();
        fetch.unforwarded_bytes += body.output.items.len;
        if (body.output.items.len > 0 or body.state == .ended) {
            write(miss, body.output.items, body.state == .ended);
        }
        body.clearOutput();
        if (body.state == .ended) return miss.finish();
        if (body.state == .failed) {
            report.recordBrokenBody(miss, "");
            miss.finish();
            const worker = miss.input.context.worker;
            return response_commands.truncate(worker, miss.client() orelse return);
        }
    }
    if (fetch.phase == .draining) return miss.releaseOriginSlot();
    _ = long_lived.admitIfSilent(miss);
    if (!fetch.isHeld() or fetch.hasAlarm()) return;
    if (tryPreempt(miss, miss.loop().now_ms - fetch.moved_ms)) {
        abort(miss);
    } else {
        fetch.setAlarm(poll_interval_ms);
    }
}

/// Decide whether to abort a slow client's request, to free its origin connection for requests that
/// are queued for one. `stalled_ms` is how long the origin has waited for that client. If so, this
/// counts the event in the metrics and returns true, and the caller must abort the request.
pub fn tryPreempt(miss: *const Miss, stalled_ms: u64) bool {
    const fetch = miss.fetch.?;
    if (stalled_ms <= slow_client_ms or miss.lease != null or !fetch.origin.isScarce()) {
        return false;
    }
    abi_types.bump(&fetch.stats().connections_preempted, 1);
    return true;
}

/// Resume reading an uncached response from the origin, after the client has read most of the data
/// that was queued for it.
pub fn onWritable(miss: *Miss) void {
    const fetch = miss.fetch.?;
    fetch.unforwarded_bytes = 0;
    fetch.openWindow();
    fetch.wake();
    advance(miss);
}

/// Send a part of a response body to the client. The bytes are copied, so the caller may free them.
/// `is_last` ends the response.
pub fn write(miss: *Miss, bytes: []const u8, is_last: bool) void {
    const command = miss.command(if (bytes.len > 0) .write else .finish, bytes) catch {
        return miss.abortResponse();
    };
    command.is_last = is_last;
    miss.execute(command);
}

fn writePage(miss: *Miss, page: []const u8) void {
    const command = miss.downstream.pageCommand(page) catch return miss.abortResponse();
    command.is_last = true;
    miss.execute(command);
}

/// Finish the miss, and abort its response.
pub fn abort(miss: *Miss) void {
    miss.finish();
    miss.abortResponse();
}
