//! A thread's QUIC endpoint: its UDP socket, connection ID table and timers.
//!
//! It routes datagrams to sessions (session.zig) and sends the stateless replies: Version
//! Negotiation, Retry, connection refusal and stateless reset.
//!
//! The first byte of a connection ID selects this thread (datagrams.zig). The rest is random, so
//! two IDs cannot be linked to one client. Half-open sessions are limited by address validation
//! with Retry, and all sessions by `connections_max`.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const datagrams = @import("datagrams.zig");
const send_buffer = @import("send_buffer.zig");
const timerfd = @import("timerfd.zig");
const Timers = @import("timers.zig").Timers;
const never = @import("timers.zig").never;
const Session = @import("session.zig").Session;
const HeadBuilder = @import("../http/header_list_conversion.zig").HeadBuilder;
const Worker = @import("../downstream/thread_state.zig").Worker;
const linux = std.os.linux;
const Id = c.ngtcp2_cid;

/// For the tables of the endpoint, which the connection limit bounds.
pub const memory = sys.allocator;
/// One byte for the thread and 56 random bits. RFC 9000 section 5.1 lets the server choose the
/// length.
pub const id_bytes = 8;
/// Half-open sessions per thread (66 KB each) above which new clients must validate their address.
const half_open_max = 64;
const retry_valid: c.ngtcp2_duration = 10 * std.time.ns_per_s;
const token_valid: c.ngtcp2_duration = 24 * 3600 * std.time.ns_per_s;
/// Reading stops after this many datagrams in one event loop iteration, so that TCP clients and
/// origins are served too.
const datagrams_per_iteration_max = 1024;
/// Reading also stops after this time, because one datagram can hold dozens of requests.
const reading_us_max = 1_000;
/// A datagram of a handshake counts as this many. A handshake has 1 to 4 of them.
const handshake_weight = 32;
/// A longer delay may end 1 ms late (RFC 9002 section 6.1.2).
const precise_delay_ms_max = 10;
/// A stateless reset is shorter than the packet that caused it, which prevents loops (RFC 9000
/// section 10.3.3).
const reset_bytes_min = 21;
const reset_bytes_max = 43;
const resets_per_batch_max = 8;
/// Buffer size for stateless replies.
const small_bytes = 1500;

fn idOf(bytes: []const u8) Id {
    var id = Id{ .datalen = bytes.len };
    @memcpy(id.data[0..bytes.len], bytes);
    return id;
}

const IdContext = struct {
    key: [16]u8,

    pub fn hash(self: IdContext, id: Id) u64 {
        return std.crypto.auth.siphash.SipHash64(1, 3).toInt(id.data[0..id.datalen], &self.key);
    }

    pub fn eql(_: IdContext, a: Id, b: Id) bool {
        return std.mem.eql(u8, a.data[0..a.datalen], b.data[0..b.datalen]);
    }
};
const IdTable = std.HashMapUnmanaged(Id, *Session, IdContext, 75);

pub const Endpoint = struct {
    worker: *Worker,
    fd: c_int,
    timer: c_int,
    thread_count: u32,
    /// The socket's bound address. Each datagram's actual destination overrides the IP address.
    address: sys.Address,
    secret: [32]u8,
    context: IdContext,
    ids: IdTable = .empty,
    /// Removals so far. Their tombstones slow down failed lookups, so the table is rehashed
    /// periodically.
    removed_count: u32 = 0,
    timers: Timers = .{},
    /// The time to which `timer` was last set.
    armed_at: c.ngtcp2_tstamp = never,
    pool: send_buffer.Pool = .{},
    alt_svc: [48]u8 = undefined,
    alt_svc_length: usize = 0,
    /// The request whose headers are being read; see requests.zig.
    head: HeadBuilder = .{ .buffer = &.{} },
    head_buffer: []u8,
    /// Half of the thread's share of connections, because an active QUIC session is never evicted.
    sessions_max: usize,
    half_open_count: u32 = 0,
    resets_in_batch: u32 = 0,
    datagrams_in_iteration: u32 = 0,
    /// When the first and the latest batch of an iteration were read.
    first_read_us: u64 = 0,
    last_read_us: u64 = 0,
    is_watched: bool = false,
    is_draining: bool = false,
    can_segment: bool = true,
    batch: datagrams.Batch = undefined,
    out: [datagrams.datagram_bytes_max]u8 = undefined,

    /// Create an endpoint for the UDP socket `fd`, which it owns on success.
    pub fn create(
        worker: *Worker,
        fd: c_int,
        thread_count: u32,
    ) error{ System, OutOfMemory }!*Endpoint {
        const address = datagrams.addressOf(fd) orelse return error.System;
        const timer = timerfd.createTimer();
        if (timer < 0) return error.System;
        errdefer _ = sys.os.close(timer);
        const head_buffer = try memory.alloc(u8, worker.buffers.large_bytes);
        errdefer memory.free(head_buffer);
        const self = try memory.create(Endpoint);
        // The slab's key outlives the process, and so do clients' tokens and our resets of lost
        // sessions.
        var secret: [32]u8 = undefined;
        std.crypto.auth.hmac.sha2.HmacSha256.create(
            &secret,
            "neurocache quic",
            &worker.loop.slab.hash_key,
        );
        self.* = .{
            .worker = worker,
            .fd = fd,
            .timer = timer,
            .thread_count = thread_count,
            .sessions_max = @max(1, worker.options.connections_max / thread_count / 2),
            .address = address,
            .secret = secret,
            .context = .{ .key = secret[0..16].* },
            .head_buffer = head_buffer,
        };
        const named = worker.options.alt_svc_port;
        const text = "Alt-Svc: h3=\":{d}\"; ma=86400\r\n";
        const port = if (named == 0) address.port() else named;
        const line = std.fmt.bufPrint(&self.alt_svc, text, .{port}) catch unreachable;
        self.alt_svc_length = line.len;
        return self;
    }

    /// Register the socket and timer with epoll. Called by the owning thread when it first sees the
    /// endpoint.
    pub fn watch(self: *Endpoint, datagrams_tag: u64, alarm_tag: u64) void {
        // The timer is edge-triggered, so it need not be read.
        self.is_watched = sys.watch(self.worker.epoll, self.fd, linux.EPOLL.IN, datagrams_tag) and
            sys.watch(self.worker.epoll, self.timer, linux.EPOLL.IN | linux.EPOLL.ET, alarm_tag);
    }

    /// Return the Alt-Svc header line that advertises this endpoint (RFC 7838 section 3).
    pub fn altSvc(self: *const Endpoint) []const u8 {
        return self.alt_svc[0..self.alt_svc_length];
    }

    /// Close all sessions and free the endpoint. Its thread must have exited.
    pub fn destroy(self: *Endpoint) void {
        self.closeAll();
        self.ids.deinit(memory);
        self.timers.deinit(memory);
        self.pool.deinit();
        memory.free(self.head_buffer);
        for ([_]c_int{ self.timer, self.fd }) |fd| {
            // close() alone leaves a descriptor in the epoll set while a starting child shares it.
            sys.unwatch(self.worker.epoll, fd);
            _ = sys.os.close(fd);
        }
        memory.destroy(self);
    }

    pub fn closeAll(self: *Endpoint) void {
        while (self.timers.first()) |alarm| Session.ofAlarm(alarm).close(0);
    }

    /// Refuse new clients, and close each session once its requests have finished.
    pub fn drain(self: *Endpoint) void {
        self.is_draining = true;
        for (self.timers.items.items) |alarm| Session.ofAlarm(alarm).drain();
    }

    /// Return the time of this iteration's latest read, or else of its start. An acknowledgment
    /// with a time from before its arrival would shorten the RTT sample.
    pub fn now(self: *const Endpoint) c.ngtcp2_tstamp {
        return @max(self.worker.loop.iteration_us, self.last_read_us) * 1000;
    }

    // ------------------------------------------------------------ datagrams

    /// Read one batch. Returns whether to read another in this event loop iteration.
    pub fn receive(self: *Endpoint) bool {
        const count = self.batch.receive(self.fd);
        self.last_read_us = sys.monotonicMicroseconds();
        if (self.datagrams_in_iteration == 0) self.first_read_us = self.last_read_us;
        self.resets_in_batch = 0;
        self.datagrams_in_iteration += @intCast(count); // Even an empty datagram counts.
        for (0..count) |index| {
            const entry = self.batch.entry(index, &self.address);
            abi_types.bump(&self.worker.loop.stats.bytes_received, entry.bytes.len);
            var rest = entry.bytes;
            while (rest.len > 0) {
                const length = @min(rest.len, entry.segment_bytes);
                if (rest.len > length) self.datagrams_in_iteration += 1;
                if (rest[0] & 0x80 != 0) self.datagrams_in_iteration += handshake_weight - 1;
                self.dispatch(&entry.route, rest[0..length]);
                rest = rest[length..];
            }
        }
        const is_within_limit = self.datagrams_in_iteration < datagrams_per_iteration_max and
            self.last_read_us - self.first_read_us < reading_us_max;
        if (count == datagrams.batch_count and is_within_limit) return true;
        self.datagrams_in_iteration = 0;
        return false;
    }

    fn dispatch(self: *Endpoint, route: *const datagrams.Route, bytes: []const u8) void {
        var seen: c.ngtcp2_version_cid = undefined;
        switch (c.ngtcp2_pkt_decode_version_cid(&seen, bytes.ptr, bytes.len, id_bytes)) {
            0 => {},
            c.NGTCP2_ERR_VERSION_NEGOTIATION => return self.offerVersions(route, &seen),
            else => return,
        }
        // Only servers send Version Negotiation, the one packet whose IDs may be longer than an
        // `Id`.
        if (bytes[0] & 0x80 != 0 and seen.version == 0) return;
        const id = idOf(seen.dcid[0..seen.dcidlen]);
        if (self.ids.getContext(id, self.context)) |session| return session.read(route, bytes);
        if (bytes[0] & 0x80 == 0) return self.resetUnknown(route, &id, bytes.len);
        self.acceptInitial(route, bytes);
    }

    /// Create a session if the datagram starts a handshake and the client is admitted.
    fn acceptInitial(self: *Endpoint, route: *const datagrams.Route, bytes: []const u8) void {
        var head: c.ngtcp2_pkt_hd = undefined;
        if (c.ngtcp2_accept(&head, bytes.ptr, bytes.len) != 0) return;
        if (!self.worker.tls.credentials.isEnabled()) return;
        var first = First{ .head = &head, .original = head.dcid };
        switch (self.readToken(route, &head, &first.original)) {
            .none => {
                if (self.half_open_count >= half_open_max) return self.sendRetry(route, &head);
                // libngtcp2 treats any token as address validation, which would lift the
                // anti-amplification limit.
                head.tokenlen = 0;
            },
            .wrong => return self.reject(route, &head, c.NGTCP2_INVALID_TOKEN),
            .address => {},
            .retry => first.is_retried = true,
        }
        const shared = self.worker.loop.shared;
        const open = shared.connection_count.fetchAdd(1, .monotonic);
        // At the limit, the client falls back to TCP, where fair eviction applies.
        const is_full = open >= shared.options.connections_max or
            self.timers.items.items.len >= self.sessions_max;
        if (self.is_draining or is_full) {
            _ = shared.connection_count.fetchSub(1, .monotonic);
            abi_types.bump(&self.worker.loop.stats.connections_refused, 1);
            return self.reject(route, &head, c.NGTCP2_CONNECTION_REFUSED);
        }
        const session = Session.create(self, route, &first) orelse {
            _ = shared.connection_count.fetchSub(1, .monotonic);
            return;
        };
        abi_types.bump(&self.worker.loop.stats.connections_accepted, 1);
        abi_types.bump(&self.worker.loop.stats.connections_open, 1);
        session.read(route, bytes);
    }

    /// The values from a client's Initial packet that are needed to create a session.
    pub const First = struct {
        head: *const c.ngtcp2_pkt_hd,
        original: Id,
        is_retried: bool = false,
    };
    const Token = enum { none, wrong, address, retry };

    fn readToken(
        self: *Endpoint,
        route: *const datagrams.Route,
        head: *const c.ngtcp2_pkt_hd,
        original: *Id,
    ) Token {
        if (head.tokenlen == 0) return .none;
        const token = head.token[0..head.tokenlen];
        const remote = &route.remote;
        if (token[0] == c.NGTCP2_CRYPTO_TOKEN_MAGIC_RETRY2) {
            const code = c.ngtcp2_crypto_verify_retry_token2(
                original,
                token.ptr,
                token.len,
                &self.secret,
                self.secret.len,
                head.version,
                @ptrCast(&remote.bytes),
                remote.length,
                &head.dcid,
                retry_valid,
                self.now(),
            );
            return if (code == 0) .retry else .wrong;
        }
        if (token[0] != c.NGTCP2_CRYPTO_TOKEN_MAGIC_REGULAR) return .none;
        const code = c.ngtcp2_crypto_verify_regular_token(
            token.ptr,
            token.len,
            &self.secret,
            self.secret.len,
            @ptrCast(&remote.bytes),
            remote.length,
            token_valid,
            self.now(),
        );
        return if (code == 0) .address else .none;
    }

    // ------------------------------------------------------------ stateless replies

    fn offerVersions(
        self: *Endpoint,
        route: *const datagrams.Route,
        seen: *const c.ngtcp2_version_cid,
    ) void {
        var to: [small_bytes]u8 = undefined;
        var random: [1]u8 = undefined;
        sys.fillRandomRetrying(&random);
        const source = seen.scid orelse return;
        const length = c.ngtcp2_pkt_write_version_negotiation(
            &to,
            to.len,
            random[0],
            source,
            seen.scidlen,
            seen.dcid,
            seen.dcidlen,
            &[_]u32{c.NGTCP2_PROTO_VER_V1},
            1,
        );
        self.sendOne(route, &to, length);
    }

    fn sendRetry(
        self: *Endpoint,
        route: *const datagrams.Route,
        head: *const c.ngtcp2_pkt_hd,
    ) void {
        var token: [c.NGTCP2_CRYPTO_MAX_RETRY_TOKENLEN2]u8 = undefined;
        const source = self.makeId();
        const token_length = c.ngtcp2_crypto_generate_retry_token2(
            &token,
            &self.secret,
            self.secret.len,
            head.version,
            @ptrCast(&route.remote.bytes),
            route.remote.length,
            &source,
            &head.dcid,
            self.now(),
        );
        if (token_length < 0) return;
        var to: [small_bytes]u8 = undefined;
        const length = c.ngtcp2_crypto_write_retry(
            &to,
            to.len,
            head.version,
            &head.scid,
            &source,
            &head.dcid,
            &token,
            @intCast(token_length),
        );
        self.sendOne(route, &to, length);
    }

    /// Send a Retry when libngtcp2 requests one (ERR_RETRY). It buffers out-of-order handshake data
    /// only for validated addresses.
    pub fn requestRetry(self: *Endpoint, route: *const datagrams.Route, bytes: []const u8) void {
        var head: c.ngtcp2_pkt_hd = undefined;
        if (c.ngtcp2_accept(&head, bytes.ptr, bytes.len) == 0) self.sendRetry(route, &head);
    }

    fn reject(
        self: *Endpoint,
        route: *const datagrams.Route,
        head: *const c.ngtcp2_pkt_hd,
        code: u64,
    ) void {
        var to: [small_bytes]u8 = undefined;
        const length = c.ngtcp2_crypto_write_connection_close(
            &to,
            to.len,
            head.version,
            &head.scid,
            &head.dcid,
            code,
            null,
            0,
        );
        self.sendOne(route, &to, length);
    }

    /// Send a stateless reset for an unknown connection ID, such as one from before a restart.
    fn resetUnknown(
        self: *Endpoint,
        route: *const datagrams.Route,
        id: *const Id,
        length: usize,
    ) void {
        if (length <= reset_bytes_min or self.resets_in_batch == resets_per_batch_max) {
            return;
        }
        self.resets_in_batch += 1;
        var token: [c.NGTCP2_STATELESS_RESET_TOKENLEN]u8 = undefined;
        if (!self.makeResetToken(id, &token)) return;
        var random: [reset_bytes_max - c.NGTCP2_STATELESS_RESET_TOKENLEN]u8 = undefined;
        sys.fillRandomRetrying(&random);
        const random_length = @min(length - 1, reset_bytes_max) - token.len;
        var to: [reset_bytes_max]u8 = undefined;
        const written = c.ngtcp2_pkt_write_stateless_reset(
            &to,
            to.len,
            &token,
            &random,
            random_length,
        );
        self.sendOne(route, &to, written);
    }

    fn sendOne(
        self: *Endpoint,
        route: *const datagrams.Route,
        bytes: []const u8,
        length: isize,
    ) void {
        if (length > 0) self.send(route, bytes[0..@intCast(length)], @intCast(length));
    }

    /// Send datagrams. Any that the kernel cannot accept count as lost, and QUIC retransmits them.
    pub fn send(
        self: *Endpoint,
        route: *const datagrams.Route,
        bytes: []const u8,
        segment_bytes: usize,
    ) void {
        abi_types.bump(&self.worker.loop.stats.bytes_sent, bytes.len);
        if (self.can_segment) {
            if (datagrams.send(self.fd, route, bytes, segment_bytes) != .unsegmented) return;
            self.can_segment = false;
        }
        var rest = bytes;
        while (rest.len > 0) {
            const length = @min(rest.len, segment_bytes);
            if (datagrams.send(self.fd, route, rest[0..length], length) == .full) return;
            rest = rest[length..];
        }
    }

    // ------------------------------------------------------------ connection IDs

    /// Generate a random connection ID that steers to this thread.
    pub fn makeId(self: *const Endpoint) Id {
        var bytes: [id_bytes]u8 = undefined;
        sys.fillRandomRetrying(&bytes);
        const round = bytes[0] / self.thread_count * self.thread_count;
        const first = round + self.worker.loop.number;
        bytes[0] = @intCast(if (first > 255) first - self.thread_count else first);
        return idOf(&bytes);
    }

    pub fn makeResetToken(
        self: *const Endpoint,
        id: *const Id,
        to: *[c.NGTCP2_STATELESS_RESET_TOKENLEN]u8,
    ) bool {
        const status = c.ngtcp2_crypto_generate_stateless_reset_token(
            to,
            &self.secret,
            self.secret.len,
            id,
        );
        return status == 0;
    }

    /// Route a connection ID to `session`. Returns false if out of memory or another session has
    /// the ID.
    pub fn registerId(self: *Endpoint, id: Id, session: *Session) bool {
        const entry = self.ids.getOrPutContext(memory, id, self.context) catch return false;
        if (entry.found_existing) return entry.value_ptr.* == session;
        entry.value_ptr.* = session;
        return true;
    }

    pub fn unregisterId(self: *Endpoint, id: Id, session: *Session) void {
        if (self.ids.getContext(id, self.context) != session) return;
        _ = self.ids.removeContext(id, self.context);
        self.removed_count +%= 1;
        if (self.removed_count % self.ids.capacity() == 0) self.ids.rehash(self.context);
    }

    /// Remove all of a session's IDs by scanning the table. This is the fallback for unusually many
    /// IDs.
    pub fn unregisterAllIds(self: *Endpoint, session: *Session) void {
        search: while (true) {
            var entries = self.ids.iterator();
            while (entries.next()) |entry| {
                if (entry.value_ptr.* == session) {
                    self.ids.removeByPtr(entry.key_ptr);
                    continue :search;
                }
            }
            return;
        }
    }

    // ------------------------------------------------------------ timers

    /// Handle the alarms that are due. The sessions must be flushed afterward.
    pub fn expire(self: *Endpoint) void {
        while (self.timers.first()) |alarm| {
            if (alarm.due_at > self.now()) return;
            Session.ofAlarm(alarm).expire();
        }
    }

    /// Return the timeout for epoll in milliseconds, or null for none.
    ///
    /// Most alarms are moved before they are due, which costs nothing with a timeout. Only short
    /// delays, such as those of pacing, need the precision of `timer`.
    pub fn prepareSleep(self: *Endpoint) ?u64 {
        const alarm = self.timers.first() orelse return null;
        const time_ns = sys.monotonicMicroseconds() * std.time.ns_per_us;
        if (alarm.due_at <= time_ns) return 0;
        const delay_ms = (alarm.due_at - time_ns - 1) / std.time.ns_per_ms + 1;
        if (delay_ms > precise_delay_ms_max) return delay_ms;
        // Round up, because the loop's clock has microsecond resolution.
        const due_at = alarm.due_at + std.time.ns_per_us - 1;
        if (self.armed_at <= time_ns + std.time.ns_per_us or due_at < self.armed_at) {
            self.armed_at = due_at;
            timerfd.setTimer(self.timer, due_at);
        }
        return null;
    }
};
