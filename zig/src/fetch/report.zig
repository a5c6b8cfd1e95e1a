//! Reports the engine's fetches to the access log, and to Python for `ctl explain` and learning.
//! neuro/edge/engine_fetches.py reads them; no request waits for that.
//!
//! At low rates every fetch is reported. At high rates a sample is, each report weighted by the
//! number of fetches that it represents.

const abi_types = @import("../shared/abi_types.zig");
const message_budgets = @import("messages/message_budgets.zig");
const control_plane = @import("messages/control_plane.zig");
const hints = @import("learning/hints.zig");
const tracing = @import("tracing.zig");
const request_events = @import("../proxy/request_events.zig");
const request_history = @import("../shared/request_history.zig");
const request_logging = @import("../proxy/request_logging.zig");
const Address = @import("../net/remote_address.zig").Address;
const Causes = @import("../rules/origin/miss_causes.zig").Causes;
const CauseList = @import("../access_log/causes.zig").List;
const Command = @import("../shared/python_command.zig").Command;
const Input = @import("state/input.zig").Input;
const Miss = @import("miss.zig").Miss;
const Reason = @import("../http/caching/types.zig").Reason;

/// Record that `command` is about to be sent, with a cached, a synthetic or a peer's response.
pub fn recordLocalResponse(miss: *Miss, command: *const Command, reason: Reason) void {
    if (miss.input.isForPeer() or miss.input.is_background) return;
    if (reason == .prefetch_declined) {
        if (miss.client()) |exchange| request_logging.markOwnResponse(exchange);
    }
    const is_filling = miss.stage == .filling;
    tracing.recordResponse(miss.trace, &command.response, codeOf(miss, reason), is_filling);
    sampleForHistory(miss, command, reason, "");
    const unreported = &miss.input.context.unreported.local_responses;
    const weight = control_plane.sample(&miss.input, unreported, &message_budgets.local_responses);
    logReason(&miss.input, codeOf(miss, reason), miss.peer.progress.rejection);
    if (weight > 0) {
        control_plane.notifyPacked(
            &miss.input,
            .routine,
            "response",
            &.{ weight, command.response.status, command.response.outcome },
            &.{codeOf(miss, reason)},
        );
    }
}

/// Offer a client's response to the request history. `lines` are the origin's header lines.
fn sampleForHistory(miss: *Miss, command: *const Command, reason: Reason, lines: []const u8) void {
    const loop, const input = .{ miss.loop(), &miss.input };
    const history = loop.history orelse return;
    if (input.isForPeer() or input.is_background) return;
    if (miss.client()) |exchange| {
        if (!request_logging.belongsInHistory(exchange)) return;
    }
    const peer_reason, const peer_causes, const peer_lines = miss.peer.progress.rejection;
    const is_peers = peer_reason.len > 0 and command.response.outcome != abi_types.Outcome.err;
    var response = request_history.Response{
        .status = command.response.status,
        .outcome = command.response.outcome,
        .reason = if (is_peers) peer_reason else reason.code(),
        .causes = peer_causes,
        .header_lines = if (is_peers) peer_lines else lines,
    };
    const request, const event = .{ &input.snapshot.request, &input.event.event };
    const weight = history.sample(request, response, loop.now_ms);
    if (weight == 0) return;
    // Without a response from the origin, `input.request` may not be set.
    var causes = Causes{};
    if (lines.len > 0) causes = input.findCauses(reason, miss.cache.unshared_by);
    if (!is_peers) response.causes = causes.text();
    const client = Address{ .family = event.client_family, .bytes = event.client_address };
    history.write(request, client, response, weight, loop.wallUs());
}

/// Record that there is no usable response. `status` is that of an error that a stale response
/// replaces, or 0. upstream/origin_set.zig counts the failed attempts.
pub fn recordFailure(miss: *Miss, reason: Reason, status: u16) void {
    // A request that has only waited for another one has no failure of its own.
    const attempts = &(miss.origin.attempts orelse return);
    if (miss.fetch) |fetch| {
        if (fetch.hasHead() and !fetch.isRefused()) attempts.succeed(miss.loop().now_ms);
    }
    const unreported = &miss.input.context.unreported.failures;
    const weight = control_plane.sample(&miss.input, unreported, &message_budgets.failures);
    if (weight > 0) {
        flushEarlier(&miss.input);
        control_plane.notifyPacked(
            &miss.input,
            .immediate,
            "fetch-failed",
            &.{ weight, @intFromPtr(attempts.set), attempts.index, status },
            &.{reason.code()},
        );
    }
}

/// Record that the origin has responded. Idempotent.
pub fn endAttempt(miss: *Miss) void {
    const attempts = &(miss.origin.attempts orelse return);
    if (miss.fetch.?.isRefused()) attempts.cancel() else attempts.succeed(miss.loop().now_ms);
    countClientResponse(miss);
}

/// Count a client request once, however many fetches it needs.
pub fn countClientResponse(miss: *Miss) void {
    if (miss.input.is_background or miss.input.isForPeer() or miss.counted.response) return;
    miss.counted.response = true;
    abi_types.bump(&miss.fetch.?.stats().client_responses, 1);
}

/// Return the text of a reason for Cache-Status and the access log. It lives as long as the miss.
pub fn codeOf(miss: *const Miss, reason: Reason) []const u8 {
    return if (reason == .peer) miss.peer.name else reason.code();
}

/// Whether the access log needs the request's reason code.
fn isLogged(input: *const Input) bool {
    return input.event.event.serial != abi_types.serial_unlogged;
}

/// Give `reason` to the access log. `details` are the arguments of `CauseList.collect`.
fn logReason(input: *const Input, reason: []const u8, details: [3][]const u8) void {
    if (!isLogged(input)) return;
    const cache_reason, const request_causes, const response_lines = details;
    var causes = CauseList{};
    causes.collect(cache_reason, request_causes, response_lines);
    request_logging.recordNote(input.loop(), input.event.event.serial, .{
        .reason = reason,
        .cache_reason = cache_reason,
        .causes = causes.text(),
    });
}

/// Send the thread's pending reports now, so that Python does not see a failure before the
/// successes that preceded it.
fn flushEarlier(input: *const Input) void {
    input.context.report_batch.flush(input.loop());
}

/// Record that the origin has responded and `command` is about to be sent. `reason` says why the
/// response is or is not stored.
pub fn recordResponse(miss: *Miss, command: *const Command, reason: Reason) void {
    const head = &miss.fetch.?.reading.head;
    hints.notify(&miss.input, head.status, head.lines);
    if (miss.peer.source != null) return recordLocalResponse(miss, command, reason);
    endAttempt(miss);
    const traced_reason = if (command.object != null) miss.cache.reason else reason;
    const is_filling = miss.stage == .filling;
    tracing.recordResponse(miss.trace, &command.response, traced_reason.code(), is_filling);
    const lines = if (command.object != null) "" else miss.fetch.?.reading.head.lines;
    sampleForHistory(miss, command, traced_reason, lines);
    const unreported = &miss.input.context.unreported.fetches;
    const weight = control_plane.sample(&miss.input, unreported, &message_budgets.fetches);
    if (weight == 0 and !isLogged(&miss.input)) return;
    const fetch = miss.fetch.?;
    const causes = miss.input.findCauses(reason, miss.cache.unshared_by);
    const code = traced_reason.code();
    logReason(&miss.input, code, .{ code, causes.text(), head.lines });
    if (weight == 0) return;
    control_plane.notifyPacked(&miss.input, .routine, "fetch", &.{
        @intFromPtr(fetch.origin),
        weight,
        fetch.first_byte_us,
        head.status,
        command.response.status,
        command.response.outcome,
        @intFromBool(command.object != null),
        @intFromBool(miss.input.is_background),
    }, &.{ miss.cache.reason.code(), reason.code(), head.lines, causes.text() });
}

/// Record that a body has failed after its response had started, or that the fill for `primary_key`
/// has ended without being stored.
pub fn recordBrokenBody(miss: *const Miss, primary_key: []const u8) void {
    tracing.endStore(miss.trace, false);
    // Starting the response may have failed, which has finished the miss.
    const fetch = miss.fetch orelse return;
    const failure = if (fetch.phase == .failed) @tagName(fetch.failure) else "";
    if (control_plane.isResponsive(&miss.input)) {
        flushEarlier(&miss.input);
        request_events.pushFetchEvent(miss.loop(), .{
            .fetch_event = .body_aborted,
            .payload = primary_key,
            .data = failure,
        }) catch {};
    }
}
