//! The state machine of an origin request. scheduler.zig runs those of one thread.
//!
//! A fetch acquires a connection, sends the request, reads the response with backpressure, and
//! enforces per-phase timeouts. It retries only if a reused connection turns out to be dead, which
//! says nothing about the origin's health. A connection is reused only after a completely clean
//! exchange.
//!
//! The response goes to a listener, either a miss (fetch/) or Python (python_fetch.zig).
//!
//! If the listener of a streamed body leaves the window full, the fetch continues into a temporary
//! file (spill.zig), so that a slow client does not occupy a worker of the origin. The listener
//! gets those bytes in `reading.body` like any others.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const response_parser = @import("../http/response_parser.zig");
const ClientKeys = @import("../shared/limits/in_flight_request_limit.zig").ClientKeys;
const Cause = @import("../http/proxying/failure_cause.zig").Cause;
const Connection = @import("connection.zig").Connection;
const Dial = @import("dial.zig").Dial;
const Gateway = @import("bucket_gateway.zig").Gateway;
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;
const Origin = @import("origin_state.zig").Origin;
const ResponseReader = @import("response_reader.zig").ResponseReader;
const Spill = @import("spill.zig").Spill;
const Stats = @import("origin_state.zig").Stats;
const linux = std.os.linux;
pub const Fetches = @import("scheduler.zig").Fetches;

pub const never = std.math.maxInt(u64);

/// Only for slower responses is the kernel's arrival time worth a system call.
const slow_first_byte_us = 250_000;
/// Minimum wait for the TCP acknowledgment of a request: enough for two retransmissions.
const acknowledgment_ms_min = 1000;
/// Limits on unconsumed body bytes: initially, and once the listener has started to read.
pub const window_bytes_first = 65536;
pub const window_bytes = 262144;
/// The window under buffer pressure. It exceeds the low mark, or no WRITABLE event would reopen it.
const window_bytes_min = abi_types.write_low_bytes + 1;
/// How long the window must stay full before the body goes to disk. A client that takes a window in
/// this time reads at 20 Mbit/s.
const spill_delay_ms = 100;
/// The interval of further attempts while the quota for files is used up.
const spill_retry_ms = 1000;

/// Properties of a request that affect retries and connection reuse.
pub const FetchFlags = struct {
    is_head_method: bool = false,
    /// Whether the request is safe to send twice.
    is_repeatable: bool = false,
    may_upgrade: bool = false,
    /// Whether the listener is called with `is_silent` before a body without a length times out. It
    /// may then raise `body_timeout_ms`.
    reports_silence: bool = false,
    /// Whether the request authenticates the connection itself, so that reuse would leak the
    /// client's access.
    authenticates_connection: bool = false,
    has_body: bool = false,
    /// Whether the method is one whose body origins read.
    has_content: bool = false,
    /// Whether more of the request body will follow. Until then, every step calls the listener.
    has_more_body: bool = false,
    /// Whether to only open and close a new connection, without a request.
    is_probe: bool = false,
    /// Whether to end without a response once there is a connection, and leave that in the pool.
    is_withdrawn: bool = false,
};

/// The reason that a fetch failed. Mirrors the constants in neurocache.h.
pub const Failure = enum(u8) {
    connect_failed,
    closed,
    protocol,
    send_timeout,
    head_timeout,
    body_timeout,
    total_timeout,
    connect_timeout,
    unacknowledged,
    tls_failed,
    tls_untrusted,
    bucket,
};

/// In `draining`, the origin connection has been released and part of the body is still on disk.
pub const Phase = enum { new, wanting, dialing, exchanging, draining, done, failed };

pub const Fetch = struct {
    fetches: *Fetches,
    origin: *Origin,
    /// Called last in any step that made progress. It may destroy the fetch.
    listener: *const fn (*Fetch) void,
    context: ?*anyopaque = null,
    /// The ID by which Python refers to this fetch, or 0 if it has none.
    name: u64 = 0,
    phase: Phase = .new,
    flags: FetchFlags = .{},
    connection: ?*Connection = null,
    /// Set while the phase is `dialing`.
    dial: ?*Dial = null,
    connect_ms: u32,
    retry_count: u32 = 0,

    /// The serialized request, kept while a retry is possible.
    request: std.ArrayList(u8) = .empty,
    sent: usize = 0,
    /// Whether sending was abandoned before the origin had the entire request.
    is_send_aborted: bool = false,
    /// Set if the origin is a bucket, which gets other requests in place of `request`.
    gateway: ?Gateway = null,

    reading: ResponseReader,
    received_bytes: u64 = 0,
    /// Body bytes that the listener has taken but not yet forwarded, and the limit on those plus
    /// the bytes buffered here.
    unforwarded_bytes: usize = 0,
    window: usize = window_bytes_first,
    failure: Failure = .closed,
    error_text: []const u8 = "",
    /// The cause of `connect_failed`, or 0 if Python reported the failure.
    errno: u8 = 0,

    /// The client whose quota of disk space applies. All fetches that leave it 0 share one quota.
    client: ClientKeys = @splat(0),
    /// Holds the body bytes that follow `reading.body`.
    spill: ?*Spill = null,
    /// Whether new body bytes go to `spill`. It is `allowed` once the listener streams the body.
    spilling: enum { forbidden, allowed, active } = .forbidden,
    spill_at_ms: u64 = never,
    phase_after_draining: Phase = .done,

    started_us: u64 = 0,
    /// The time from the start to the response headers, without `node_delay_us`.
    first_byte_us: u64 = 0,
    /// How long the fetch has waited for this thread, and not for the origin, before the headers.
    node_delay_us: u64 = 0,
    /// The total of the thread's `StallMeter` at the start.
    earlier_stalls_us: u64 = 0,
    queued_at_us: u64 = 0,
    stepped_at_us: u64 = 0,
    /// The time from the start to the latest bytes of the response, without the node's stalls.
    last_byte_us: u64 = 0,
    moved_ms: u64 = 0,
    /// Overrides the origin's between-bytes timeout if it is longer.
    body_timeout_ms: u64 = 0,
    /// See `FetchFlags.reports_silence`.
    is_silent: bool = false,
    /// When to call the listener even if nothing has happened.
    alarm_ms: u64 = never,
    /// When to step without an event: to continue a dial, or to check for an acknowledgment.
    step_ms: u64 = never,
    /// Whether Python has received the headers.
    is_head_reported: bool = false,

    in_all: std.DoublyLinkedList.Node = .{},
    in_due: std.DoublyLinkedList.Node = .{},
    is_due: bool = false,

    pub fn destroy(self: *Fetch) void {
        const fetches = self.fetches;
        fetches.pool.all.active_origins.add(self.origin);
        self.dropConnection();
        if (self.name != 0) _ = fetches.by_id.remove(self.name);
        if (self.is_due) fetches.due.remove(&self.in_due);
        fetches.all.remove(&self.in_all);
        fetches.count -= 1;
        if (self.spill) |spill| spill.close();
        self.request.deinit(self.allocator());
        self.reading.deinit();
        if (self.gateway) |*gateway| gateway.deinit(self.allocator());
        self.allocator().destroy(self);
    }

    /// Return the allocator of the account that the fetch was created with.
    pub fn allocator(self: *const Fetch) std.mem.Allocator {
        return MemoryAccount.of(self).allocator();
    }

    pub fn stats(self: *const Fetch) *Stats {
        return &self.origin.per_thread[self.fetches.pool.number].stats;
    }

    /// Whether the bucket gateway ended the fetch without a request to the origin.
    pub fn isRefused(self: *const Fetch) bool {
        return if (self.gateway) |*gateway| gateway.lookup == null else false;
    }

    /// Return the cause of a failed fetch.
    pub fn cause(self: *const Fetch) Cause {
        return switch (self.failure) {
            .connect_failed => .connectError(
                switch (@as(std.os.linux.E, @fromBackingInt(@intCast(self.errno)))) {
                    .CONNREFUSED => "connection_refused",
                    .HOSTUNREACH, .NETUNREACH => "destination_ip_unroutable",
                    // Only an origin with a host name limits the lifetime of its connections.
                    .SUCCESS => if (self.origin.options.life_ms != 0)
                        "dns_error"
                    else
                        "destination_unavailable",
                    else => "destination_unavailable",
                },
            ),
            .tls_failed => .connectError("tls_protocol_error"),
            .tls_untrusted => .connectError("tls_certificate_error"),
            .connect_timeout, .unacknowledged => .timeout("connection_timeout", "connecting"),
            .send_timeout => .timeout("connection_write_timeout", "sending the request"),
            .head_timeout => .head_timeout,
            .body_timeout => .timeout("connection_read_timeout", "reading the response body"),
            .total_timeout => .timeout("http_response_timeout", "total time limit"),
            .closed => .{ .reason = .upstream_closed, .proxy_error = "connection_terminated" },
            .protocol => .{ .reason = .upstream_protocol },
            .bucket => .{ .reason = .upstream_bucket },
        };
    }

    pub fn hasHead(self: *const Fetch) bool {
        if (self.gateway) |*gateway| {
            if (!gateway.has_result) return false;
        }
        return self.reading.state != .head;
    }

    /// Whether the listener gets no more bytes because the window is full of unconsumed body bytes.
    pub fn isHeld(self: *const Fetch) bool {
        return self.reading.body.items.len + self.unforwarded_bytes >= self.window;
    }

    /// Set the read-ahead window for a body that is passed on as it arrives.
    pub fn openWindow(self: *Fetch) void {
        self.window = if (self.fetches.loop.shared.buffer_budget.isUnderPressure())
            window_bytes_min
        else
            window_bytes;
        if (self.spilling == .forbidden and self.fetches.loop.shared.spill_space.isEnabled()) {
            self.spilling = .allowed;
        }
    }

    /// Queue request bytes: first the headers with any part of the body, and then the rest of the
    /// body.
    pub fn write(self: *Fetch, bytes: []const u8) error{OutOfMemory}!void {
        if (self.is_send_aborted) return;
        if (self.sent > 0 and self.sent == self.request.items.len) {
            self.request.clearRetainingCapacity();
            self.sent = 0;
        }
        try self.request.appendSlice(self.allocator(), bytes);
    }

    pub fn start(self: *Fetch, flags: FetchFlags) void {
        self.flags = flags;
        self.reading = .{
            .memory = self.allocator(),
            .is_head_method = flags.is_head_method,
            .may_upgrade = flags.may_upgrade,
        };
        self.phase = .wanting;
        self.started_us = self.fetches.loop.now_us;
        self.stepped_at_us = self.started_us;
        self.earlier_stalls_us = self.fetches.loop.stalls.total_us;
        self.wake();
        if (self.origin.bucket.is_enabled.load(.acquire) and !flags.is_probe) {
            self.gateway = .{};
            self.gateway.?.advance(self);
        }
    }

    /// Discard the response, and send the gateway's next request unless `reading` is complete.
    pub fn restart(self: *Fetch, reading: ResponseReader) void {
        self.dropConnection();
        self.reading.deinit();
        self.reading = reading;
        self.phase = if (reading.state == .done) .done else .wanting;
        if (self.phase == .done) return;
        self.sent = 0;
        self.received_bytes = 0;
        self.is_send_aborted = false;
        self.wake();
    }

    /// Schedule the fetch for a step and restart its timeout. Call this after any change to it.
    pub fn wake(self: *Fetch) void {
        self.moved_ms = self.fetches.loop.now_ms;
        self.queue();
    }

    pub fn setAlarm(self: *Fetch, after_ms: u64) void {
        self.alarm_ms = self.fetches.loop.now_ms + after_ms;
        self.fetches.scheduleScan(self.alarm_ms);
    }

    pub fn hasAlarm(self: *const Fetch) bool {
        return self.alarm_ms != never;
    }

    /// Attach a newly dialed or pooled connection.
    fn connect(self: *Fetch, connection: *Connection) void {
        connection.transport.user = self;
        self.connection = connection;
        self.phase = .exchanging;
        self.moved_ms = self.fetches.loop.now_ms;
        const may_be_dead = connection.transport.is_reused and self.flags.is_repeatable;
        self.step_ms = if (may_be_dead)
            self.moved_ms + @max(self.connect_ms, acknowledgment_ms_min)
        else
            never;
    }

    pub fn fail(self: *Fetch, failure: Failure) void {
        self.dropConnection();
        self.end(.failed);
        self.failure = failure;
    }

    /// Return the fetch's ID for Python, assigning one if necessary.
    pub fn ensureId(self: *Fetch) error{OutOfMemory}!u64 {
        if (self.name == 0) try self.fetches.enter(self, self.fetches.makeId());
        return self.name;
    }

    pub fn queue(self: *Fetch) void {
        if (self.is_due) return;
        self.is_due = true;
        self.queued_at_us = self.fetches.loop.now_us;
        self.fetches.due.append(&self.in_due);
    }

    pub fn step(self: *Fetch) void {
        self.fetches.pool.all.active_origins.add(self.origin);
        if (self.phase != .new and !self.hasHead()) self.recordNodeDelay();
        if (self.phase == .wanting) self.findConnection() catch self.fail(.closed);
        if (self.phase == .dialing) self.continueDial() catch self.fail(.closed);
        if (self.phase == .exchanging and self.flags.is_withdrawn and self.sent == 0) {
            self.reading.keeps_alive = true;
            self.step_ms = never;
            self.finish();
        }
        if (self.phase == .exchanging) self.send();
        const before = self.received_bytes;
        const has_refilled = self.refill();
        if (self.phase == .exchanging) self.updateSpilling();
        if (self.phase == .exchanging and
            self.connection.?.transport.is_readable and
            self.hasSpace())
        {
            self.receive();
        }
        if (self.phase == .exchanging and self.fetches.loop.now_ms >= self.step_ms) {
            self.checkAcknowledged();
        }
        self.fetches.scheduleScan(self.step_ms);
        if (self.phase == .exchanging) {
            self.updateSpilling();
            if (self.connection.?.transport.is_readable and self.hasSpace()) self.queue();
            self.fetches.scheduleScan(self.deadline().at_ms);
        }
        const is_over = self.phase == .draining or self.phase == .done or self.phase == .failed;
        if (is_over or has_refilled or self.received_bytes != before or self.flags.has_more_body) {
            self.listener(self);
        }
    }

    /// Add the time since this step became possible to `node_delay_us`. Otherwise a node that lacks
    /// CPU time would conclude that the origin is slow.
    fn recordNodeDelay(self: *Fetch) void {
        const now_us = self.fetches.loop.now_us;
        var delay_us = now_us -| self.queued_at_us;
        const is_slow = now_us -| self.started_us >= slow_first_byte_us;
        if (is_slow and self.phase == .exchanging and self.connection.?.transport.is_readable) {
            // The data may have arrived long before the thread got the event.
            const age_us = sys.microsecondsSinceReceive(self.connection.?.transport.fd);
            const arrived_us = sys.monotonicMicroseconds() -| age_us;
            delay_us = @max(delay_us, now_us -| arrived_us);
        }
        // Python supplies the addresses and the TLS settings, and it may be late too.
        if (self.phase == .dialing and self.dial.?.state != .connecting) delay_us = never;
        self.node_delay_us += @min(delay_us, now_us -| self.stepped_at_us);
        self.stepped_at_us = now_us;
    }

    /// Whether more bytes may be read from the origin.
    fn hasSpace(self: *const Fetch) bool {
        // The listener takes an upgraded connection over.
        if (self.reading.head.status == 101) return false;
        return if (self.spilling == .active) self.spill.?.hasSpace() else !self.isHeld();
    }

    fn hasSpilledBytes(self: *const Fetch) bool {
        return self.spilling == .active and !self.spill.?.isEmpty();
    }

    /// Start spilling if the window has stayed full, and stop once the listener has caught up.
    fn updateSpilling(self: *Fetch) void {
        if (self.spilling == .forbidden or !self.hasHead()) return;
        const loop = self.fetches.loop;
        if (!self.isHeld()) {
            self.spill_at_ms = never;
            if (!self.hasSpilledBytes()) self.spilling = .allowed;
            return;
        }
        if (self.spilling == .active) return;
        if (loop.now_ms >= self.spill_at_ms) {
            if (self.spill == null) {
                self.spill = Spill.create(loop, .of(self), self.client, self, onSpillProgress);
            }
            if (self.spill != null) {
                self.spilling = .active;
                self.spill_at_ms = never;
                self.moved_ms = loop.now_ms;
                return;
            }
            self.spill_at_ms = loop.now_ms + spill_retry_ms;
        } else if (self.spill_at_ms == never) {
            self.spill_at_ms = loop.now_ms + spill_delay_ms;
        }
        self.fetches.scheduleScan(self.spill_at_ms);
    }

    fn onSpillProgress(owner: *anyopaque) void {
        const self: *Fetch = @ptrCast(@alignCast(owner));
        if (self.phase == .exchanging or self.phase == .draining) self.wake();
    }

    /// Move the bytes of `reading.body` from `first` on to the spill, if it is in use.
    fn divert(self: *Fetch, first: usize) void {
        if (self.spilling != .active) return;
        const body = &self.reading.body;
        self.spill.?.append(body.items[first..]) catch self.fail(.closed);
        body.shrinkAndFree(self.allocator(), first);
    }

    /// Move spilled bytes to `reading.body` unless the window is full. Returns whether any were
    /// moved.
    fn refill(self: *Fetch) bool {
        if (!self.hasSpilledBytes() or self.isHeld()) return false;
        const has_taken = self.spill.?.take(&self.reading.body) catch {
            self.spilling = .forbidden;
            self.fail(.closed);
            return false;
        };
        if (self.phase == .draining) self.end(self.phase_after_draining);
        if (has_taken and self.hasSpilledBytes()) self.queue();
        return has_taken;
    }

    /// Enter a final phase, but only after the listener has been given every byte that arrived.
    fn end(self: *Fetch, phase: Phase) void {
        self.phase_after_draining = phase;
        self.phase = if (self.hasSpilledBytes()) .draining else phase;
        self.spill_at_ms = never;
    }

    fn findConnection(self: *Fetch) error{OutOfMemory}!void {
        const pool = &self.fetches.pool;
        const options = &self.origin.options;
        // A request that cannot be retried avoids long-idle connections, which the origin may be
        // closing.
        const since_ms = if (self.flags.is_repeatable)
            0
        else
            self.fetches.loop.now_ms -| options.fresh_ms;
        const idle_since_ms = if (self.flags.is_probe) never else since_ms;
        if (pool.take(self.origin, idle_since_ms)) |connection| {
            abi_types.bump(&self.stats().reused, 1);
            return self.connect(connection);
        }
        if (self.origin.open_count.load(.monotonic) >= self.origin.connectionsMax()) {
            if (pool.take(self.origin, 0)) |old| pool.all.destroy(old);
        }
        const dial = try self.allocator().create(Dial);
        dial.* = .{ .fetch = self };
        self.dial = dial;
        self.phase = .dialing;
    }

    fn continueDial(self: *Fetch) error{OutOfMemory}!void {
        switch (try self.dial.?.step(self.fetches.loop.now_ms)) {
            .pending => |at_ms| self.step_ms = at_ms,
            .failed => |failure| self.fail(failure),
            .connected => |connection| {
                self.dropDial();
                self.connect(connection);
                if (self.flags.is_probe) {
                    self.phase = .done;
                } else {
                    abi_types.bump(&self.stats().connects, 1);
                }
            },
        }
    }

    fn dropDial(self: *Fetch) void {
        const dial = self.dial orelse return;
        dial.deinit();
        self.allocator().destroy(dial);
        self.dial = null;
    }

    /// Fail if the request on a reused connection has no TCP acknowledgment after the connect
    /// timeout. The host is gone or a firewall has dropped its state, so the idle connections are
    /// dead too.
    fn checkAcknowledged(self: *Fetch) void {
        self.step_ms = never;
        const fd = self.connection.?.transport.fd;
        if (!sys.isRetransmitting(fd)) return;
        sys.dropOnClose(fd);
        self.fetches.pool.all.closeIdle(self.origin);
        self.fail(.unacknowledged);
    }

    fn unsent(self: *const Fetch) []const u8 {
        if (self.gateway) |*gateway| return gateway.signed_request[self.sent..];
        return self.request.items[self.sent..];
    }

    pub fn isSent(self: *const Fetch) bool {
        return self.unsent().len == 0;
    }

    /// Whether the origin has been sent the whole request, including its body.
    pub fn hasSentRequest(self: *const Fetch) bool {
        return self.isSent() and !self.flags.has_more_body and !self.is_send_aborted;
    }

    fn send(self: *Fetch) void {
        const transport = &self.connection.?.transport;
        if (self.isSent() or !transport.is_writable) return;
        const count = transport.send(self.unsent()) orelse {
            // An origin may respond without reading the entire request, so a response may still be
            // waiting.
            self.is_send_aborted = true;
            self.sent += self.unsent().len;
            return transport.recordEvent(linux.EPOLL.RDHUP);
        };
        self.sent += count;
        abi_types.bump(&self.stats().bytes_sent, count);
        if (count > 0) self.moved_ms = self.fetches.loop.now_ms;
    }

    fn receive(self: *Fetch) void {
        // Each read causes a write to the cache and a send, so large bodies use the free window.
        const room = self.window -| (self.reading.body.items.len + self.unforwarded_bytes);
        const inbox = self.fetches.inbox[0..std.math.clamp(room, window_bytes_first, window_bytes)];
        switch (self.connection.?.transport.receive(inbox)) {
            .nothing => return,
            .bytes => |count| self.take(inbox[0..count]),
            .end => {
                // Over TLS, only close_notify completes a close-delimited body (RFC 9112 section
                // 9.8).
                if (!self.connection.?.transport.mayBeTruncated()) self.reading.takeEnd();
                if (self.reading.state != .done) return self.handleConnectionLost();
            },
            .failed => return self.handleConnectionLost(),
        }
        if (self.phase == .exchanging and self.reading.state == .done) self.finish();
        if (self.gateway) |*gateway| gateway.advance(self);
    }

    fn take(self: *Fetch, bytes: []const u8) void {
        const had_head = self.reading.state != .head;
        const interim_count = self.reading.interim_count;
        self.is_silent = false;
        self.received_bytes += bytes.len;
        self.fetches.received_bytes += bytes.len;
        self.fetches.steps_left -|= (bytes.len -| 1) / window_bytes_first;
        self.step_ms = never;
        abi_types.bump(&self.stats().bytes_received, bytes.len);
        const buffered = self.reading.body.items.len;
        const result = self.reading.take(bytes, &self.origin.options);
        self.divert(buffered);
        result catch |reason| {
            self.error_text = if (reason == error.OutOfMemory)
                "out of memory"
            else
                response_parser.describe(@errorCast(reason));
            // Do not report headers that arrived together with malformed data.
            if (!had_head) self.reading.state = .head;
            return self.fail(.protocol);
        };
        // Incomplete headers do not restart the first-byte timeout.
        if (self.reading.state != .head or self.reading.interim_count != interim_count) {
            self.moved_ms = self.fetches.loop.now_ms;
        }
        const elapsed_us = self.fetches.loop.now_us -| self.started_us;
        const stalled_us = self.fetches.loop.stalls.total_us - self.earlier_stalls_us;
        self.last_byte_us = @max(self.first_byte_us, elapsed_us -| stalled_us);
        if (had_head or self.reading.state == .head) return;
        const status = self.reading.head.status;
        const most_us = elapsed_us -| self.node_delay_us;
        const least_us = @min(most_us, elapsed_us -| stalled_us);
        self.first_byte_us = self.origin.latency.estimate(least_us, most_us);
        self.last_byte_us = @max(self.first_byte_us, self.last_byte_us);
        self.node_delay_us = elapsed_us - self.first_byte_us;
        self.stats().recordHead(status, self.first_byte_us);
        // The origin would parse any unread part of this request as the next one.
        const is_read = self.hasSentRequest() and
            (!self.flags.has_body or (self.flags.has_content and status < 400));
        if (!is_read or self.flags.authenticates_connection) self.reading.keeps_alive = false;
    }

    fn finish(self: *Fetch) void {
        self.end(.done);
        const connection = self.connection.?;
        if (self.reading.keeps_alive and connection.transport.is_readable) {
            switch (connection.transport.probe()) {
                .nothing => {},
                .bytes => self.reading.takeExtra(&self.origin.options),
                .end, .failed => self.reading.keeps_alive = false,
            }
        }
        if (!self.reading.keeps_alive) return self.dropConnection();
        self.connection = null;
        self.fetches.keep(connection);
    }

    /// Handle a connection that ended before the response did: retry if that is safe, or else fail.
    fn handleConnectionLost(self: *Fetch) void {
        const had_died = self.connection.?.transport.is_reused and self.received_bytes == 0;
        const may_repeat = self.flags.is_repeatable and
            self.retry_count < self.origin.options.retries_max;
        if (!had_died or !may_repeat or self.origin.is_closed.load(.monotonic)) {
            self.error_text = self.connection.?.transport.tls_error orelse "";
            return self.fail(.closed);
        }
        self.dropConnection();
        self.retry_count += 1;
        self.node_delay_us = 0; // A close has no arrival time, so the origin's time was included.
        abi_types.bump(&self.stats().retries, 1);
        self.sent = 0;
        self.is_send_aborted = false;
        self.phase = .wanting;
        self.wake();
    }

    fn dropConnection(self: *Fetch) void {
        self.step_ms = never;
        self.dropDial();
        const connection = self.connection orelse return;
        const fd = connection.transport.fd; // -1 if a tunnel has taken the socket.
        // The kernel would keep an abandoned request body for as long as the origin does not read
        // it.
        if (fd >= 0 and self.reading.state != .done and sys.hasLongSendQueue(fd)) {
            sys.dropOnClose(fd);
        }
        self.fetches.pool.all.destroy(connection);
        self.connection = null;
    }

    /// Handle an expired deadline. If the fetch has not failed, the deadline must be checked again.
    pub fn expire(self: *Fetch, failure: Failure) void {
        const may_be_stream = failure == .body_timeout and self.reading.head.content_length == null;
        if (!may_be_stream or !self.flags.reports_silence or self.is_silent) {
            return self.fail(failure);
        }
        self.is_silent = true;
    }

    const Deadline = struct { at_ms: u64 = never, failure: Failure = .total_timeout };

    /// Return the next timeout. Time that the origin spends waiting for us counts only toward the
    /// total timeout.
    pub fn deadline(self: *const Fetch) Deadline {
        const options = &self.origin.options;
        if (self.phase != .exchanging) return .{};
        const total = Deadline{
            .at_ms = if (options.total_ms == 0)
                never
            else
                self.started_us / 1000 + options.total_ms,
        };
        if (!self.hasSpace() or
            (self.isSent() and self.flags.has_more_body and !self.is_send_aborted))
        {
            return total;
        }
        const own: Deadline = if (self.hasHead())
            .{
                .at_ms = self.moved_ms + @max(options.between_bytes_ms, self.body_timeout_ms),
                .failure = .body_timeout,
            }
        else if (self.isSent())
            .{ .at_ms = self.moved_ms + options.first_byte_ms, .failure = .head_timeout }
        else
            .{ .at_ms = self.moved_ms + options.between_bytes_ms, .failure = .send_timeout };
        return if (total.at_ms < own.at_ms) total else own;
    }
};
