//! Gets a connection slot for each attempt at an origin.
//!
//! Under normal load, a miss takes a slot directly. If the origin is short of connections or is
//! overloaded, the miss waits in Python's fair queue (neuro/overload/slot_queries.py), which grants
//! a slot or sheds the request. If Python stalls, only the origin's connection limit applies.
//!
//! Every request that Python receives is followed by exactly one release message, so no slot can
//! leak.

const std = @import("std");
const http_headers = @import("../http/headers.zig");
const binary_reader = @import("../shared/binary_reader.zig");
const origin_set = @import("../upstream/origin_set.zig");
const challenge = @import("../rules/access/challenge.zig");
const navigation_retry = @import("../rules/access/navigation_retry.zig");
const collapsing = @import("collapsing.zig");
const control_plane = @import("messages/control_plane.zig");
const failure = @import("failure.zig");
const origin_request = @import("origin_request.zig");
const report = @import("report.zig");
const forward_auth = @import("drivers/forward_auth.zig");
const origin_slot = @import("forwarding/origin_slot.zig");
const Limiter = @import("../rules/rate_limit.zig").Limiter;
const Error = @import("state/error.zig").Error;
const Input = @import("state/input.zig").Input;
const Miss = @import("miss.zig").Miss;
const Origin = @import("../upstream/origin_state.zig").Origin;
const Reason = @import("../http/caching/types.zig").Reason;
const Scratch = @import("../http/scratch.zig").Scratch;
const SlotKind = @import("../upstream/connection_slots.zig").Kind;

/// How often a waiting miss checks that Python is running and that its response is still wanted.
const poll_interval_ms = 250;
/// Python counts as stalled if it has not reacted for this long.
const stalled_ms = 2000;

const shed_text = "This site is temporarily overloaded. Please try again in a few seconds.";

/// Mirrors `ShedResponse` in neuro/overload/waiting_page.py.
const ShedResponse = struct {
    reason: []const u8,
    headers: []const http_headers.Header,
    page: ?struct {
        reload_html: []const u8,
        sandbox_html: []const u8,
        security_policy: []const u8,
        delay_s: u32,
    },
};
const Reply = union(enum) { go: struct { was_queued: bool }, shed: ShedResponse, busy };

/// Start the fetch with a slot at the origin, now or later. Without one, respond and finish.
pub fn acquire(miss: *Miss, scratch: *Scratch, origin: *Origin) Error!void {
    const self = &miss.admission;
    std.debug.assert(self.slot == null and self.release_message == null);
    self.origin = origin;
    self.is_granted = false;
    self.is_head_reported = false;
    if ((origin.slots.hasQuota() or isPythonStalled(&miss.input, origin)) and tryTakeSlot(miss)) {
        return origin_request.startFetch(miss);
    }
    const query_id = miss.input.context.nextId();
    miss.enter(.{ .queued = .{ .since_ms = miss.loop().now_ms, .query_id = query_id } });
    try wait(miss, scratch);
}

/// Report the response headers once they have arrived. Overload protection counts a request until
/// then.
pub fn recordHead(miss: *Miss) void {
    const self = &miss.admission;
    const fetch = miss.fetch.?;
    if (self.release_message == null or self.is_head_reported or !fetch.hasHead()) return;
    self.is_head_reported = true;
    var numbers = [_]u64{ fetch.reading.head.status, fetch.first_byte_us };
    for (&numbers) |*number| number.* = std.mem.nativeToLittle(u64, number.*);
    control_plane.notifyAlways(&miss.input, "slot-response", std.mem.asBytes(&numbers));
}

/// Return the final parameters of Cache-Status. A delay in the queue replaces any other detail.
pub fn describeDelay(
    miss: *const Miss,
    scratch: *Scratch,
    parameters: []const u8,
) Scratch.Error![]const u8 {
    if (!miss.admission.was_queued) return parameters;
    const end = std.mem.indexOf(u8, parameters, "; detail=") orelse parameters.len;
    return scratch.concat(&.{ parameters[0..end], "; detail=overload-queued" });
}

/// Return the origins at which overload protection would queue a request.
pub fn findFullMembers(input: *const Input, set: *const origin_set.OriginSet) origin_set.Mask {
    var full: origin_set.Mask = 0;
    if (set.members.len > 1) {
        for (set.members, 0..) |*member, index| {
            if (member.origin.slots.load.load(.monotonic) != .full) continue;
            full |= @as(origin_set.Mask, 1) << @intCast(index);
            // Nothing else updates the state of an origin that gets no requests.
            origin_slot.requestSynchronization(input, member.origin);
        }
    }
    return full;
}

fn tryTakeSlot(miss: *Miss) bool {
    const self = &miss.admission;
    std.debug.assert(self.slot == null);
    const kind: SlotKind = if (self.is_granted) .granted else .direct;
    if (!self.origin.slots.tryAcquire(kind, self.origin.options.connections_max)) return false;
    if (kind == .direct) miss.releaseOriginSlot();
    self.slot = kind;
    self.origin.beginRequest();
    return true;
}

fn wait(miss: *Miss, scratch: *Scratch) Error!void {
    const self = &miss.admission;
    if (self.release_message == null and control_plane.isResponsive(&miss.input)) {
        const has_fallback = try failure.mayServeStale(&miss.input, &miss.cache, scratch);
        const message = control_plane.createMessage(&miss.input, "slot-release", 0, &.{}) orelse
            return error.OutOfMemory;
        if (sendRequest(miss, has_fallback)) self.release_message = message else message.destroy();
    }
    try miss.awaitReply(miss.stage.queued.query_id, poll_interval_ms, onReply);
}

fn sendRequest(miss: *Miss, has_stale_fallback: bool) bool {
    const self = &miss.admission;
    var numbers = [_]u64{
        @intFromPtr(self.origin),
        @intFromBool(miss.input.is_background),
        @intFromBool(self.is_from_peer),
        @intFromBool(self.is_continuation),
        @intFromBool(miss.cache.lock != null),
        @intFromBool(has_stale_fallback),
        @intFromBool(hasPass(miss)),
    };
    for (&numbers) |*number| number.* = std.mem.nativeToLittle(u64, number.*);
    return control_plane.send(
        &miss.input,
        "slot-acquire",
        miss.stage.queued.query_id,
        &.{std.mem.asBytes(&numbers)},
    );
}

/// Whether a page request has a pass for the overload challenge. It is counted once.
fn hasPass(miss: *Miss) bool {
    if (miss.admission.has_pass) |known| return known;
    var limiter: Limiter = undefined;
    const gate = findGate(miss, &limiter) orelse return false;
    const is_page = gate.request.has(.accept) and
        std.ascii.startsWithIgnoreCase(gate.request.value(.accept), "text/html");
    miss.admission.has_pass = is_page and gate.usePass() == 0;
    return miss.admission.has_pass.?;
}

/// Return the site's overload challenge for the client, or null. The result points to `limiter`.
fn findGate(miss: *const Miss, limiter: *Limiter) ?challenge.Gate {
    const loop, const snapshot = .{ miss.loop(), miss.input.snapshot };
    const policy = if (snapshot.settings.overload_challenge) |*policy| policy else return null;
    limiter.* = .{
        .buckets = loop.shared.rate_limits,
        .site_id = 0, // A pass is valid for only one host.
        .address = &(miss.client() orelse return null).client.address,
        .now_ns = loop.now_us * std.time.ns_per_us,
    };
    return .{
        .issuer = loop.challengeIssuer(),
        .policy = policy,
        .request = &snapshot.request,
        .address = limiter.address,
        .limiter = limiter,
        .now_s = loop.wall_s,
    };
}

/// Return the header line with the puzzle of a challenge page.
fn issuePuzzle(miss: *const Miss, scratch: *Scratch) Error![]const u8 {
    var limiter: Limiter = undefined;
    var line = std.Io.Writer.fixed(try scratch.alloc(u8, challenge.line_bytes_max));
    if (findGate(miss, &limiter)) |gate| gate.writePuzzle(&line) catch unreachable;
    return line.buffered();
}

fn onReply(miss: *Miss, scratch: *Scratch, reply: ?[]const u8) Error!void {
    const self = &miss.admission;
    if (collapsing.isAbandoned(miss)) return miss.finish();
    if (reply) |bytes| {
        var reader = binary_reader.Reader{ .bytes = bytes };
        switch (reader.value(Reply, scratch.fixed.allocator()) catch .busy) {
            .go => |grant| {
                self.is_granted = true;
                self.was_queued = self.was_queued or grant.was_queued;
            },
            .shed => |response| return shed(miss, scratch, &response),
            .busy => return rejectAsBusy(miss, scratch),
        }
    } else {
        origin_slot.requestSynchronization(&miss.input, self.origin);
    }

    // Even a granted slot may be unavailable, if other misses took slots during a stall.
    const may_start = self.is_granted or isPythonStalled(&miss.input, self.origin);
    if (may_start and tryTakeSlot(miss)) return origin_request.startFetch(miss);
    const is_timed_by_python = self.release_message != null and !may_start;
    if (!is_timed_by_python and
        miss.loop().now_ms - miss.stage.queued.since_ms >= self.origin.options.first_byte_ms)
    {
        return rejectAsBusy(miss, scratch);
    }
    try wait(miss, scratch);
}

fn rejectAsBusy(miss: *Miss, scratch: *Scratch) Error!void {
    if (miss.authorization.pending != null) return forward_auth.fail(miss, scratch);
    try failure.respond(miss, scratch, .busy);
}

/// Serve stale or send a 503. Collapsed requests do not fail with this one, since each has its own
/// priority.
fn shed(miss: *Miss, scratch: *Scratch, response: *const ShedResponse) Error!void {
    if (miss.authorization.pending != null) return forward_auth.fail(miss, scratch);
    const reason = Reason.parse(response.reason) orelse .overload_shed;
    report.recordFailure(miss, reason, 0);
    // A peer has a queue of its own, in which its client may rank higher.
    if (!miss.admission.is_from_peer and try failure.tryServeStale(miss, scratch)) return;
    const is_challenge = reason == .overload_challenge;
    var headers = http_headers.Headers{ .lines = response.headers };
    var synthetic = failure.Synthetic{
        .status = 503,
        .reason = reason,
        .text = shed_text,
        .is_verbatim = is_challenge,
        .proxy_error = failure.Cause.busy.proxy_error,
    };
    var custom_pages = miss.input.snapshot.decision.actions(.error_page, .{
        .status = synthetic.status,
        .content_type = "text/plain",
    });
    var retry_lines = std.Io.Writer.Allocating.init(scratch.fixed.allocator());
    if (response.page) |page| {
        const request = &miss.input.snapshot.request;
        navigation_retry.writeLines(&retry_lines.writer, request, page.delay_s) catch
            return error.OutOfMemory;
        if (is_challenge or custom_pages.next() == null) {
            const may_reload = navigation_retry.Mode.of(request) == .reload;
            const html = if (may_reload) page.reload_html else page.sandbox_html;
            synthetic.text = std.mem.trimEnd(u8, html, "\n");
            synthetic.media_type = "text/html; charset=utf-8";
            headers = try headers.extend(
                scratch,
                &.{.{ .name = "Content-Security-Policy", .value = page.security_policy }},
            );
        }
    }
    const puzzle = if (is_challenge) try issuePuzzle(miss, scratch) else "";
    synthetic.lines =
        try scratch.concat(&.{ try headers.serialize(scratch), retry_lines.written(), puzzle });
    if (!miss.admission.is_from_peer) miss.downstream.setPeerResult(.plain);
    try failure.send(miss, scratch, synthetic);
}

fn isPythonStalled(input: *const Input, origin: *const Origin) bool {
    const requested_ms = origin.slots.requested_ms.load(.monotonic);
    return requested_ms != 0 and input.loop().now_ms -| requested_ms >= stalled_ms;
}
