//! Nonblocking connection setup for origins and peers: TCP, Unix sockets and TLS.
//!
//! Python resolves names and publishes the addresses (neuro/edge/origins/pool.py). A dial depends
//! on Python only if no address is known yet, or to check a peer's new certificate.
//!
//! Source: RFC 8305 (Happy Eyeballs), also applied to addresses of one family.

const std = @import("std");
const sys = @import("../sys.zig");
const request_events = @import("../proxy/request_events.zig");
const origin_tls = @import("../tls/origin_tls.zig");
const upstream_fetch = @import("fetch.zig");
const OriginSet = @import("origin_set.zig").OriginSet;
const Connection = @import("connection.zig").Connection;
const Fetch = upstream_fetch.Fetch;
const Mutex = @import("../threads.zig").Mutex;
const never = upstream_fetch.never;

/// Mirrors NC_ADDRESSES_MAX.
const addresses_max = 8;
/// The head start of each address before the next one is tried (RFC 8305 section 5).
const attempt_delay_ms = 250;
/// How long dials wait for new addresses before they use the expired ones (compare RFC 8767).
const refresh_wait_ms = 250;
/// Retry interval for a Unix socket with a full backlog, for which the kernel has no notification.
const backlog_retry_ms = 10;
/// Unsent request body bytes that the kernel accepts. By default, a slow origin would tie up
/// megabytes.
const unsent_bytes_max = 131072;

/// A sockaddr_in, sockaddr_in6 or sockaddr_un, padded with zeros to NC_ADDRESS_BYTES.
pub const Address = [110]u8;

/// The published addresses of an origin. Thread-safe.
pub const Addresses = struct {
    mutex: Mutex = .{},
    items: [addresses_max]Address = undefined,
    count: usize = 0,
    /// The last address that connected after the first choice did not. It is tried first.
    preferred: Address = @splat(0),
    expires_ms: u64 = 0,
    /// When a dial first found the addresses expired.
    refreshing_since_ms: ?u64 = null,

    pub fn publish(self: *Addresses, items: []const Address, expires_ms: u64) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        self.count = @min(items.len, addresses_max);
        @memcpy(self.items[0..self.count], items[0..self.count]);
        self.expires_ms = expires_ms;
        self.refreshing_since_ms = null;
    }

    /// Return the time until which a dial should wait for new addresses. It may be in the past.
    fn findWaitMs(self: *Addresses, now_ms: u64) u64 {
        self.mutex.lock();
        defer self.mutex.unlock();
        if (self.count == 0) return never;
        if (now_ms < self.expires_ms) return 0;
        if (self.refreshing_since_ms == null) self.refreshing_since_ms = now_ms;
        return self.refreshing_since_ms.? + refresh_wait_ms;
    }

    /// Copy the addresses in the order in which to try them, and return their number.
    fn copyTo(self: *Addresses, out: *[addresses_max]Address) usize {
        self.mutex.lock();
        defer self.mutex.unlock();
        for (self.items[0..self.count], out[0..self.count]) |item, *copy| {
            copy.* = item;
            if (std.mem.eql(u8, &item, &self.preferred)) std.mem.swap(Address, copy, &out[0]);
        }
        return self.count;
    }

    fn isEmpty(self: *Addresses) bool {
        self.mutex.lock();
        defer self.mutex.unlock();
        return self.count == 0;
    }

    fn prefer(self: *Addresses, address: *const Address) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        self.preferred = address.*;
    }

    /// Make the next dial resolve the name again, because the origin may have moved.
    fn expire(self: *Addresses) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        if (self.expires_ms != never) self.expires_ms = 0;
    }
};

/// A connection attempt to one address.
const Attempt = struct { connection: ?*Connection = null, is_connected: bool = false };

/// The setup of one connection for a fetch, which owns it.
pub const Dial = struct {
    fetch: *Fetch,
    state: enum { new, resolving, connecting, verifying } = .new,
    /// When to stop waiting for Python, or to try the next address.
    resume_ms: u64 = 0,
    /// The connect timeout. Time spent waiting for Python is not the origin's, and does not count.
    deadline_ms: u64 = never,
    addresses: [addresses_max]Address = undefined,
    attempts: [addresses_max]Attempt = @splat(.{}),
    count: usize = 0,
    started_count: usize = 0,
    winner: usize = 0,
    /// Why the latest attempt failed.
    failure: upstream_fetch.Failure = .connect_failed,
    in_backlog: std.DoublyLinkedList.Node = .{},
    is_in_backlog: bool = false,

    pub const Result = union(enum) {
        /// Step again at this time, or after an event.
        pending: u64,
        connected: *Connection,
        failed: upstream_fetch.Failure,
    };

    pub fn deinit(self: *Dial) void {
        for (&self.attempts) |*attempt| self.close(attempt);
        self.leaveBacklog();
    }

    /// Handle Python's positive reply to a RESOLVE event or, with `is_verified`, a VERIFY event.
    pub fn proceed(self: *Dial, is_verified: bool) void {
        const expected_state: @TypeOf(self.state) = if (is_verified) .verifying else .resolving;
        if (self.state == expected_state) {
            self.resume_ms = 0;
        }
    }

    pub fn step(self: *Dial, now_ms: u64) error{OutOfMemory}!Result {
        const origin = self.fetch.origin;
        switch (self.state) {
            .new => {
                self.state = .resolving;
                self.resume_ms = origin.addresses.findWaitMs(now_ms);
                if (now_ms < self.resume_ms) try self.notifyPython(.resolve, "");
                return self.step(now_ms);
            },
            .resolving => {
                if (now_ms < self.resume_ms) return .{ .pending = self.resume_ms };
                self.count = origin.addresses.copyTo(&self.addresses);
                self.deadline_ms = now_ms + self.fetch.connect_ms;
                self.state = .connecting;
                return self.race(now_ms);
            },
            .connecting => return self.race(now_ms),
            .verifying => {
                return if (self.resume_ms == never) .{ .pending = never } else self.takeWinner();
            },
        }
    }

    fn race(self: *Dial, now_ms: u64) error{OutOfMemory}!Result {
        const addresses = &self.fetch.origin.addresses;
        var is_pending = false;
        const attempts = self.attempts[0..self.count];
        for (attempts, self.addresses[0..self.count], 0..) |*attempt, *address, index| {
            if (index == self.started_count) {
                if (is_pending and now_ms < self.resume_ms) break;
                self.started_count += 1;
                self.resume_ms = now_ms + attempt_delay_ms;
                try self.open(attempt, address);
            }
            if (self.advance(attempt, address)) return self.win(index);
            is_pending = is_pending or attempt.connection != null;
        }
        if (!is_pending and (self.count == 0 or addresses.isEmpty())) {
            // A reload has retired the origin and freed its TLS context. Python restores it.
            self.deinit();
            self.* = .{ .fetch = self.fetch };
            return self.step(now_ms);
        }
        if (!is_pending or now_ms >= self.deadline_ms) {
            addresses.expire();
            return .{ .failed = if (is_pending) .connect_timeout else self.failure };
        }
        if (self.isFirstInBacklog()) return .{ .pending = now_ms + backlog_retry_ms };
        const next_attempt_ms = if (self.started_count < self.count) self.resume_ms else never;
        return .{
            .pending = @min(self.deadline_ms, next_attempt_ms),
        };
    }

    fn open(self: *Dial, attempt: *Attempt, address: *const Address) error{OutOfMemory}!void {
        const origin = self.fetch.origin;
        const fetches = self.fetch.fetches;
        const fd = sys.openStream(std.mem.readInt(u16, address[0..2], .native));
        if (fd < 0) return self.fail(attempt, sys.errno());
        errdefer _ = sys.os.close(fd);
        const connection = fetches.pool.all.create(.{
            .fd = fd,
            .ssl = null,
            .origin = origin,
            .made_ms = fetches.loop.now_ms,
            .user = self.fetch,
        }) orelse return error.OutOfMemory;
        attempt.connection = connection;
        sys.sendWithoutDelay(fd);
        sys.limitUnsentBytes(fd, unsent_bytes_max);
        if (origin.options.is_tls != 0) {
            connection.transport.ssl = origin.tls.begin(fd) orelse {
                return self.failTls(attempt, .tls_failed, "cannot start the handshake");
            };
        }
        // Connect first, because epoll reports an unconnected socket as hung up.
        self.connect(attempt, address);
        if (attempt.connection != null and !fetches.pool.adopt(connection)) {
            self.fail(attempt, sys.errno());
        }
    }

    /// Start to connect, or poll for the result. Unlike SO_ERROR, this is safe after a stray event.
    fn connect(self: *Dial, attempt: *Attempt, address: *const Address) void {
        if (attempt.is_connected) return;
        const fd = (attempt.connection orelse return).transport.fd;
        if (self.backlog().first != null and !self.isFirstInBacklog()) return self.joinBacklog();
        const code = sys.tryConnect(fd, address);
        const is_unix = std.mem.readInt(u16, address[0..2], .native) == std.os.linux.AF.UNIX;
        if (is_unix and code == .AGAIN) return self.joinBacklog();
        self.leaveBacklog();
        switch (code) {
            .SUCCESS, .ISCONN => attempt.is_connected = true,
            .INPROGRESS, .ALREADY => {},
            else => self.fail(attempt, @backingInt(code)),
        }
    }

    /// Continue an attempt, and return whether its connection is ready.
    fn advance(self: *Dial, attempt: *Attempt, address: *const Address) bool {
        self.connect(attempt, address);
        if (!attempt.is_connected) return false;
        const transport = &attempt.connection.?.transport;
        switch (origin_tls.handshake(transport.ssl orelse return true)) {
            .done => {
                // Input may have arrived with the handshake, and epoll would not report it again.
                transport.is_readable = true;
                return true;
            },
            .pending => {},
            .failed => |reason| self.failTls(attempt, .tls_failed, reason),
            .untrusted => |reason| self.failTls(attempt, .tls_untrusted, reason),
        }
        return false;
    }

    fn win(self: *Dial, index: usize) error{OutOfMemory}!Result {
        const origin = self.fetch.origin;
        self.winner = index;
        if (index > 0) origin.addresses.prefer(&self.addresses[index]);
        if (origin.options.is_peer == 0) return self.takeWinner();
        const ssl = self.attempts[index].connection.?.transport.ssl orelse return self.takeWinner();
        if (self.isKnownPeer(origin_tls.fingerprint(ssl))) return self.takeWinner();
        try self.notifyPython(.verify, origin_tls.peerCertificate(ssl));
        self.state = .verifying;
        self.resume_ms = never;
        return .{ .pending = never };
    }

    /// Whether Python has already accepted this certificate for the peer that is being dialed.
    fn isKnownPeer(self: *const Dial, fingerprint: origin_tls.Fingerprint) bool {
        const cluster = self.fetch.fetches.loop.cluster;
        const node = cluster.identify(fingerprint) orelse return false;
        const set_address = cluster.findPeer(node) orelse return false;
        const set: *const OriginSet = @ptrFromInt(set_address);
        return set.members[0].origin == self.fetch.origin;
    }

    fn takeWinner(self: *Dial) Result {
        const connection = self.attempts[self.winner].connection.?;
        self.attempts[self.winner] = .{};
        return .{ .connected = connection };
    }

    fn notifyPython(
        self: *Dial,
        kind: @FieldType(request_events.FetchEvent, "fetch_event"),
        payload: []const u8,
    ) error{OutOfMemory}!void {
        const fetch = self.fetch;
        try request_events.pushFetchEvent(fetch.fetches.loop, .{
            .fetch_event = kind,
            .fetch = try fetch.ensureId(),
            .number = @intFromPtr(fetch.origin),
            .payload = payload,
        });
    }

    fn fail(self: *Dial, attempt: *Attempt, errno: i32) void {
        self.failure = .connect_failed;
        self.fetch.errno = std.math.lossyCast(u8, errno);
        self.close(attempt);
    }

    fn failTls(
        self: *Dial,
        attempt: *Attempt,
        failure: upstream_fetch.Failure,
        reason: []const u8,
    ) void {
        self.failure = failure;
        self.fetch.error_text = reason;
        self.close(attempt);
    }

    fn close(self: *Dial, attempt: *Attempt) void {
        if (attempt.connection) |connection| self.fetch.fetches.pool.all.destroy(connection);
        attempt.* = .{};
    }

    fn backlog(self: *const Dial) *std.DoublyLinkedList {
        return &self.fetch.origin.per_thread[self.fetch.fetches.pool.number].backlog;
    }

    fn isFirstInBacklog(self: *const Dial) bool {
        return self.backlog().first == &self.in_backlog;
    }

    fn joinBacklog(self: *Dial) void {
        if (!self.is_in_backlog) self.backlog().append(&self.in_backlog);
        self.is_in_backlog = true;
    }

    fn leaveBacklog(self: *Dial) void {
        if (!self.is_in_backlog) return;
        self.is_in_backlog = false;
        self.backlog().remove(&self.in_backlog);
        const next: *Dial = @fieldParentPtr("in_backlog", self.backlog().first orelse return);
        next.fetch.wake();
    }
};
