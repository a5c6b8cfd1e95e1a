//! Forwards a request body from the client to the origin.
//!
//! By default the body is received before the origin is contacted, so that a slow client does not
//! occupy an application worker (nginx's `proxy_request_buffering`). Its start stays in memory, and
//! the rest goes to a temporary file. Buffering is best effort: at a limit, or if the disk fails or
//! hangs, the origin gets what has been buffered and then the rest as it arrives, with
//! backpressure. A completely buffered body is sent with Content-Length, without which many
//! applications read nothing. rules/request_buffering.zig selects the bodies, including those
//! that are rejected at a limit instead.
//!
//! No byte is consumed until the request head has been sent, so a failed connection attempt can
//! still fail over. The request body continues to be sent during the response, because an origin
//! may respond while it reads.

const std = @import("std");
const in_flight_request_limit = @import("../shared/limits/in_flight_request_limit.zig");
const abi_types = @import("../shared/abi_types.zig");
const proxy_exchange = @import("../proxy/exchange.zig");
const failure = @import("failure.zig");
const passthrough = @import("passthrough.zig");
const phases = @import("phases.zig");
const memory_account = @import("../memory_account.zig");
const request_buffering = @import("../rules/request_buffering.zig");
const request_body = @import("forwarding/request_body.zig");
const Blob = @import("../proxy/request_events.zig").Blob;
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Error = @import("state/error.zig").Error;
const Input = @import("state/input.zig").Input;
const Miss = @import("miss.zig").Miss;
const Scratch = @import("../http/scratch.zig").Scratch;
const Spill = @import("../upstream/spill.zig").Spill;
const BodyTransfer = @import("forwarding/request_body.zig").BodyTransfer;

const window_bytes = proxy_exchange.body_window_bytes;

/// How much of a request body is buffered in memory. The rest goes to a temporary file. Nearly
/// every form and API call is smaller.
const memory_bytes_max = 128 << 10;
/// If the node cannot use temporary files, a request body of unknown length may be buffered in
/// memory instead. It may then take 1/16 of the node's limit on buffered data.
const memory_budget_divisor = 16;
/// If a write to a request body's temporary file takes longer than this, the body is no longer
/// buffered, because the file system may be frozen.
const write_ms_max = 2000;
/// How long to wait for the origin's 100 Continue before sending the request body anyway, because
/// the origin may not support it (RFC 9110 section 10.1.1).
const continue_wait_ms = 1000;
/// A client counts as slow if the origin has to wait longer than `passthrough.slow_client_ms` for
/// this many bytes of its request body. It may then lose its origin connection to other requests.
const slow_client_bytes = 128 << 10;

// ---------------------------------------------------------------- receiving

/// Add the next part of the client's request body to the buffer, and continue the miss. This may
/// finish and free the miss, so the caller must not use it afterward.
pub fn receive(miss: *Miss, blob: *const Blob) void {
    const self = &miss.request_body;
    if (self.state == .done or self.state == .broken) return;
    append(
        miss,
        blob.event.data[0..blob.event.data_length],
        blob.event.flags & abi_types.EventFlag.last != 0,
    ) catch {
        self.state = .broken;
    };
    if (self.state != .connecting) phases.advance(miss);
}

fn append(miss: *Miss, bytes: []const u8, is_last: bool) error{ OutOfMemory, WrongLength }!void {
    const self = &miss.request_body;
    const request = &miss.input.snapshot.request;
    const total = self.received_bytes + bytes.len;
    // In HTTP/2 and HTTP/3 the end of the stream delimits the body, but the origin relies on the
    // header.
    if (!request.is_chunked and
        (total > request.content_length or (is_last and total < request.content_length)))
    {
        return error.WrongLength;
    }
    if (self.spill) |spill| {
        try spill.append(bytes);
    } else {
        try self.memory.appendSlice(miss.allocator(), bytes);
    }
    if (self.state == .sending) self.waited_ms += self.wait(miss.loop().now_ms);
    if (total / slow_client_bytes != self.received_bytes / slow_client_bytes) self.waited_ms = 0;
    self.waiting_since_ms = null;
    self.received_bytes = total;
    self.is_complete = is_last;
}

/// Allow the client's connection to read more of the request body, up to the size of the flow
/// control window. The first call also sends 100 Continue, if the client expects that.
fn requestMore(miss: *Miss) error{OutOfMemory}!void {
    const exchange = miss.downstream.exchange.?;
    const in_transit = exchange.request_body_bytes - miss.request_body.received_bytes;
    const requested = exchange.credit + in_transit;
    if (requested > window_bytes / 2) return;
    const command = try miss.command(.read, "");
    command.count = window_bytes - requested;
    miss.execute(command);
}

fn onSpillProgress(owner: *anyopaque) void {
    const miss: *Miss = @ptrCast(@alignCast(owner));
    if (miss.request_body.state == .connecting) return;
    miss.request_body.waiting_since_ms = null;
    phases.advance(miss);
}

// ---------------------------------------------------------------- buffering

/// Buffer the request body before the origin is contacted, as far as the site's settings allow.
/// Returns true once the origin may be contacted. Otherwise, the miss waits for more of the body,
/// or has been rejected because the body is too large to buffer.
pub fn buffer(miss: *Miss, scratch: *Scratch) Error!bool {
    const self = &miss.request_body;
    const request = &miss.input.snapshot.request;
    if (!request.hasBody()) self.state = .done;
    if (self.state != .buffering) return true;
    miss.cancelTimer();
    const policy = request_body.findPolicy(&miss.input);
    switch (try continueBuffering(miss, policy)) {
        .waiting => return false,
        .ended => {},
        .too_large, .no_space => |limit| if (policy == .buffer_or_reject) {
            self.deinit();
            try failure.send(miss, scratch, if (limit == .too_large) too_large else no_space);
            return false;
        },
    }
    const is_streamed = !self.is_complete and (policy == .stream or policy == .buffer_if_small);
    if (is_streamed and !request_body.forwardsExpect(&miss.input)) {
        miss.downstream.exchange.?.on_half_close = .read_body;
    }
    self.waiting_since_ms = null;
    if (self.is_complete) miss.input.buffered_body_bytes = self.received_bytes;
    const is_short = self.spill == null and self.received_bytes <= memory_bytes_max + window_bytes;
    self.state = if (self.is_complete and is_short) .done else .connecting;
    return true;
}

const too_large = failure.Synthetic{
    .status = 413,
    .reason = .request_body_broken,
    .text = "The request body is too large to be sent without Content-Length",
    .cache_status = "fwd=miss; detail=request_body_broken",
    .proxy_error = "http_request_denied",
};
const no_space = failure.Synthetic{
    .status = 503,
    .reason = .request_body_broken,
    .text = "There is no space to buffer the request body; try again later",
    .cache_status = "fwd=miss; detail=request_body_broken",
    .proxy_error = "proxy_internal_error",
    .lines = "Retry-After: 5\r\n",
};

const Progress = enum { waiting, ended, too_large, no_space };

fn continueBuffering(miss: *Miss, policy: request_buffering.Policy) error{OutOfMemory}!Progress {
    const self = &miss.request_body;
    if (self.is_complete or policy == .stream) return .ended;
    if (policy == .buffer_if_small and self.received_bytes >= memory_bytes_max) return .too_large;
    if (self.spill == null and self.memory.items.len >= findMemoryBytesMax(&miss.input)) {
        const shared = miss.loop().shared;
        if (!shared.spill_space.isEnabled()) {
            return if (shared.buffer_budget.isUnderPressure()) .no_space else .too_large;
        }
        const client = &miss.downstream.exchange.?.client;
        self.spill = Spill.create(
            miss.loop(),
            &miss.memory.account,
            in_flight_request_limit.clientKeysOf(miss.loop().slab, client),
            miss,
            onSpillProgress,
        ) orelse return .no_space;
    }
    if (self.spill) |spill| {
        if (!spill.hasSpace()) {
            if (!spill.isChanging()) return if (spill.isAtSizeLimit()) .too_large else .no_space;
            if (waitUpTo(miss, write_ms_max)) return .waiting;
            abi_types.bump(&miss.loop().stats.spill_errors, 1);
            return .no_space;
        }
    }
    const is_waiting = switch (policy) {
        .stream => unreachable,
        .buffer, .buffer_or_reject => true,
        .buffer_if_small => bufferUpTo(miss, request_buffering.small_body_ms),
        .buffer_briefly => bufferUpTo(miss, request_buffering.endless_body_ms),
        .buffer_until_pause_ms => |limit_ms| waitUpTo(miss, limit_ms),
    };
    if (!is_waiting) return .ended;
    try requestMore(miss);
    return .waiting;
}

/// Begin or continue to wait for more of the request body. Returns false once buffering has lasted
/// for `limit_ms` in total. Unlike in `waitUpTo`, the arrival of bytes does not restart that time.
fn bufferUpTo(miss: *Miss, limit_ms: u64) bool {
    const self = &miss.request_body;
    self.buffering_since_ms = self.buffering_since_ms orelse miss.loop().now_ms;
    self.waiting_since_ms = self.buffering_since_ms;
    return waitUpTo(miss, limit_ms);
}

fn findMemoryBytesMax(input: *const Input) u64 {
    const shared = input.loop().shared;
    const needs_memory = input.snapshot.request.is_chunked and !shared.spill_space.isEnabled();
    if (!needs_memory or shared.buffer_budget.isUnderPressure()) return memory_bytes_max;
    return shared.buffer_budget.bytes_max / memory_budget_divisor;
}

/// Begin or continue a wait during the transfer of a request body: for the client, the disk or the
/// origin's 100 Continue. Sets a timer for the remaining time, or returns false once the wait has
/// lasted for `limit_ms`.
fn waitUpTo(miss: *Miss, limit_ms: u64) bool {
    const left_ms = limit_ms -| miss.request_body.wait(miss.loop().now_ms);
    if (left_ms > 0) miss.setTimer(left_ms);
    return left_ms > 0;
}

// ---------------------------------------------------------------- sending

/// Forward the next part of the request body to the origin or peer, if the previous part has been
/// sent. This finishes the miss with an error if the body is invalid or the client is too slow.
pub fn send(miss: *Miss, scratch: *Scratch) Error!void {
    const self = &miss.request_body;
    if (self.state == .done) return;
    if (self.state == .broken) return fail(miss, scratch, 400);
    if (miss.stage == .authorizing) return;
    const fetch = miss.fetch orelse return;
    if (fetch.phase != .exchanging or !fetch.isSent()) return;
    if (fetch.is_send_aborted or !miss.hasClient()) return end(miss, .incomplete);
    if (self.state == .connecting) {
        self.state = if (request_body.forwardsExpect(&miss.input)) .expecting else .sending;
    }
    if (self.state == .expecting) {
        if (!fetch.reading.has_continue) {
            // The client gets the final response instead of 100 Continue, and sends no body.
            if (fetch.hasHead()) return end(miss, .incomplete);
            if (waitUpTo(miss, continue_wait_ms)) return;
        }
        self.state = .sending;
        self.waiting_since_ms = null;
    }
    const is_chunked = request_body.isSentChunked(&miss.input);
    writeBuffered(self, fetch, is_chunked) catch return fail(miss, scratch, 400);
    if (self.spill != null) return;
    if (self.is_complete) {
        if (is_chunked) try fetch.write("0\r\n\r\n");
        return end(miss, .complete);
    }
    if (fetch.isSent()) {
        if (passthrough.tryPreempt(miss, self.waited_ms + self.wait(miss.loop().now_ms))) {
            return fail(miss, scratch, 408);
        }
        if (miss.deadline_ms == null) miss.setTimer(passthrough.poll_interval_ms);
    }
    try requestMore(miss);
}

fn writeBuffered(
    self: *BodyTransfer,
    fetch: *Fetch,
    is_chunked: bool,
) error{ OutOfMemory, ReadFailed }!void {
    if (self.spill) |spill| {
        if (self.memory.items.len == 0 and !spill.isEmpty()) _ = try spill.take(&self.memory);
        if (spill.isEmpty()) {
            spill.close();
            self.spill = null;
        }
    }
    const bytes = self.memory.items;
    if (bytes.len == 0) return;
    var size_line: ["ffffffffffffffff\r\n".len]u8 = undefined;
    if (is_chunked) {
        try fetch.write(std.fmt.bufPrint(&size_line, "{x}\r\n", .{bytes.len}) catch unreachable);
    }
    try fetch.write(bytes);
    fetch.reading.allowProgressFor(bytes.len);
    if (is_chunked) try fetch.write("\r\n");
    memory_account.freeList(&self.memory);
    fetch.wake();
}

/// Stop sending the request body, because it is complete or the rest is no longer needed, and free
/// its buffers. From now on, the timeouts for the origin's response apply.
fn end(miss: *Miss, body: enum { complete, incomplete }) void {
    const fetch = miss.fetch.?;
    miss.request_body.deinit();
    fetch.flags.has_more_body = false;
    fetch.is_send_aborted = body == .incomplete;
    fetch.wake();
}

/// Fail a request whose body is invalid or arrives too slowly. The client gets `status`, unless its
/// response has already begun. The origin connection is closed, so that the origin cannot mistake
/// the partial body for a complete one.
fn fail(miss: *Miss, scratch: *Scratch, status: u16) Error!void {
    miss.request_body.deinit();
    switch (miss.stage) {
        .passing => passthrough.abort(miss),
        // The fill may be in the thread pool, so it must end by itself.
        .filling => if (miss.fetch) |fetch| fetch.fail(.closed),
        else => try failure.send(miss, scratch, .{
            .status = status,
            .reason = .request_body_broken,
            .text = "The request body was incomplete or arrived too slowly",
            .cache_status = "fwd=miss; detail=request_body_broken",
            .proxy_error = "http_request_error",
        }),
    }
}
