//! One thread's end of QUIC: its socket, and which session a datagram belongs to.
//!
//! Owns: receiving, the table of connection IDs, timers, and the answers that need no session (version negotiation,
//! Retry, refusal, stateless reset). Never: what a session says; that is session.zig.
//!
//! A connection ID begins with a byte that leads to this thread (datagrams.zig), and is random else: nobody can tell
//! from two of them that they are one client's. What arrives is bounded: half-open sessions by Retry, which proves the
//! client's address, and all sessions by the engine's `connections_max`.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const ngtcp2 = @import("ngtcp2.zig");
const datagrams = @import("datagrams.zig");
const identities = @import("certificates.zig");
const chunks = @import("send_buffer.zig");
const kernel = @import("syscalls.zig");
const Timers = @import("timers.zig").Timers;
const Session = @import("session.zig").Session;
const HeadText = @import("../http/header_list.zig").HeadText;
const Worker = @import("../downstream/worker.zig").Worker;
const Id = ngtcp2.Id;

const memory = std.heap.c_allocator;
/// One byte for the thread and 56 random bits: RFC 9000 section 5.1 leaves the length to us.
pub const id_bytes = 8;
/// A half-open session holds 59 KB; beyond this many in a thread, new clients prove their address first.
const half_open_max = 64;
const retry_valid: ngtcp2.Time = 10 * ngtcp2.seconds;
const token_valid: ngtcp2.Time = 24 * 3600 * ngtcp2.seconds;
/// First bytes of the tokens that libngtcp2_crypto makes.
const retry_mark = 0xb7;
const regular_mark = 0x36;
/// Shorter than what it answers, so that two endpoints cannot go on for ever (RFC 9000 section 10.3.3).
const reset_bytes_min = 21;
const reset_bytes_max = 43;
const resets_per_turn_max = 8;
/// Datagrams of a Retry or an Initial that refuses.
const small_bytes = 1500;

const IdContext = struct {
    key: [16]u8,

    pub fn hash(self: IdContext, id: Id) u64 {
        return std.crypto.auth.siphash.SipHash64(1, 3).toInt(id.slice(), &self.key);
    }

    pub fn eql(_: IdContext, a: Id, b: Id) bool {
        return std.mem.eql(u8, a.slice(), b.slice());
    }
};
const IdTable = std.HashMapUnmanaged(Id, *Session, IdContext, 75);

pub const Endpoint = struct {
    worker: *Worker,
    fd: c_int,
    timer: c_int,
    thread_count: u32,
    /// What the socket is bound to; a datagram's own destination replaces the address.
    address: sys.Address,
    secret: [32]u8,
    context: IdContext,
    ids: IdTable = .empty,
    /// Removed ones leave marks in the table, over which every look for an unknown one walks.
    removed_count: u32 = 0,
    timers: Timers = .{},
    /// When the timer will fire; never: it is not set.
    armed_at: ngtcp2.Time = ngtcp2.never,
    tls: identities.Identities,
    pool: chunks.Pool = .{},
    announcement: [48]u8 = undefined,
    announcement_length: usize = 0,
    /// Of the request that is being read; see requests.zig.
    head: HeadText = .{ .buffer = &.{} },
    head_buffer: []u8,
    /// Half of the thread's share: a session that its client keeps awake gives way to nobody.
    sessions_max: usize,
    half_open_count: u32 = 0,
    resets_in_turn: u32 = 0,
    is_watched: bool = false,
    is_draining: bool = false,
    can_segment: bool = true,
    batch: datagrams.Batch = undefined,
    out: [datagrams.datagram_bytes_max]u8 = undefined,

    /// Takes over the socket if it succeeds.
    pub fn create(worker: *Worker, fd: c_int, thread_count: u32) error{ System, OutOfMemory }!*Endpoint {
        const address = datagrams.addressOf(fd) orelse return error.System;
        const timer = kernel.createTimer();
        if (timer < 0) return error.System;
        errdefer _ = sys.close(timer);
        var tls = identities.Identities.init() orelse return error.OutOfMemory;
        errdefer tls.deinit();
        const head_buffer = try memory.alloc(u8, worker.buffers.large_bytes);
        errdefer memory.free(head_buffer);
        const self = try memory.create(Endpoint);
        // The slab's key outlives the process, and so do clients' tokens and our resets of lost sessions.
        var secret: [32]u8 = undefined;
        std.crypto.auth.hmac.sha2.HmacSha256.create(&secret, "neurocache quic", &worker.turn.slab.hash_key);
        self.* = .{
            .worker = worker,
            .fd = fd,
            .timer = timer,
            .thread_count = thread_count,
            .sessions_max = @max(1, worker.options.connections_max / thread_count / 2),
            .address = address,
            .secret = secret,
            .context = .{ .key = secret[0..16].* },
            .tls = tls,
            .head_buffer = head_buffer,
        };
        const named = worker.options.alt_svc_port;
        const text = "Alt-Svc: h3=\":{d}\"; ma=86400\r\n";
        self.announcement_length = (std.fmt.bufPrint(&self.announcement, text, .{if (named == 0) address.port() else named}) catch unreachable).len;
        return self;
    }

    /// The thread's own first look at it.
    pub fn watch(self: *Endpoint, datagrams_tag: u64, alarm_tag: u64) void {
        self.is_watched = sys.watch(self.worker.epoll, self.fd, sys.EPOLLIN, datagrams_tag) and
            sys.watch(self.worker.epoll, self.timer, sys.EPOLLIN, alarm_tag);
    }

    /// The field that tells clients of it (RFC 7838 section 3).
    pub fn altSvc(self: *const Endpoint) []const u8 {
        return self.announcement[0..self.announcement_length];
    }

    /// After the thread has ended.
    pub fn destroy(self: *Endpoint) void {
        self.closeAll();
        self.ids.deinit(memory);
        self.timers.deinit(memory);
        self.tls.deinit();
        self.pool.deinit();
        memory.free(self.head_buffer);
        _ = sys.close(self.timer);
        _ = sys.close(self.fd);
        memory.destroy(self);
    }

    pub fn closeAll(self: *Endpoint) void {
        while (self.timers.first()) |alarm| Session.ofAlarm(alarm).close(0);
    }

    /// Sessions end when their requests have; new clients are refused.
    pub fn drain(self: *Endpoint) void {
        self.is_draining = true;
        for (self.timers.items.items) |alarm| Session.ofAlarm(alarm).drain();
    }

    /// The turn's: libngtcp2 wants time that never goes back, also between sessions.
    pub fn now(self: *const Endpoint) ngtcp2.Time {
        return self.worker.turn.turn_us * 1000;
    }

    // ------------------------------------------------------------ datagrams

    pub fn receive(self: *Endpoint) void {
        self.resets_in_turn = 0;
        for (0..self.batch.receive(self.fd)) |index| {
            const entry = self.batch.entry(index, &self.address);
            types.bump(&self.worker.turn.stats.bytes_received, entry.bytes.len);
            var rest = entry.bytes;
            while (rest.len > 0) {
                const length = @min(rest.len, entry.segment_bytes);
                self.take(&entry.route, rest[0..length]);
                rest = rest[length..];
            }
        }
        self.arm();
    }

    fn take(self: *Endpoint, route: *const datagrams.Route, bytes: []const u8) void {
        var seen: ngtcp2.VersionId = undefined;
        switch (ngtcp2.ngtcp2_pkt_decode_version_cid(&seen, bytes.ptr, bytes.len, id_bytes)) {
            0 => {},
            ngtcp2.err_version_negotiation => return self.offerVersions(route, &seen),
            else => return,
        }
        // Version negotiation is a server's word, and the only packet whose names may be longer than an `Id`.
        if (bytes[0] & 0x80 != 0 and seen.version == 0) return;
        const id = Id.from(seen.destination[0..seen.destination_length]);
        if (self.ids.getContext(id, self.context)) |session| return session.read(route, bytes);
        if (bytes[0] & 0x80 == 0) return self.resetUnknown(route, &id, bytes.len);
        self.meet(route, bytes);
    }

    /// A new client, if this is the begin of a handshake.
    fn meet(self: *Endpoint, route: *const datagrams.Route, bytes: []const u8) void {
        var head: ngtcp2.Header = undefined;
        if (ngtcp2.ngtcp2_accept(&head, bytes.ptr, bytes.len) != 0) return;
        if (self.worker.tls.credentials.findFirstContext() == null) return;
        self.tls.follow(self.worker.tls.credentials, self.worker.tls.credentials_seen.load(.monotonic));
        var first = First{ .head = &head, .original = head.destination };
        switch (self.readToken(route, &head, &first.original)) {
            .none => {
                if (self.half_open_count >= half_open_max) return self.askAgain(route, &head);
                // To libngtcp2 any token is a proof, which lifts the limit on what an address is sent unasked.
                head.token_length = 0;
            },
            .wrong => return self.refuse(route, &head, invalid_token),
            .address => {},
            .retry => first.is_retried = true,
        }
        const shared = self.worker.turn.shared;
        const open = shared.connection_count.fetchAdd(1, .monotonic);
        // TCP has the means to decide who gives way when all places are taken, and the client will try it.
        const is_full = open >= shared.options.connections_max or self.timers.items.items.len >= self.sessions_max;
        if (self.is_draining or is_full) {
            _ = shared.connection_count.fetchSub(1, .monotonic);
            types.bump(&self.worker.turn.stats.connections_refused, 1);
            return self.refuse(route, &head, ngtcp2.connection_refused);
        }
        const session = Session.create(self, route, &first) orelse {
            _ = shared.connection_count.fetchSub(1, .monotonic);
            return;
        };
        types.bump(&self.worker.turn.stats.connections_accepted, 1);
        types.bump(&self.worker.turn.stats.connections_open, 1);
        session.read(route, bytes);
    }

    /// What a session is made of.
    pub const First = struct { head: *const ngtcp2.Header, original: Id, is_retried: bool = false };
    const invalid_token = 0xb;
    const Token = enum { none, wrong, address, retry };

    fn readToken(self: *Endpoint, route: *const datagrams.Route, head: *const ngtcp2.Header, original: *Id) Token {
        if (head.token_length == 0) return .none;
        const token = head.token.?[0..head.token_length];
        const remote = &route.remote;
        if (token[0] == retry_mark) {
            const code = ngtcp2.ngtcp2_crypto_verify_retry_token2(original, token.ptr, token.len, &self.secret, self.secret.len, head.version, &remote.bytes, remote.length, &head.destination, retry_valid, self.now());
            return if (code == 0) .retry else .wrong;
        }
        if (token[0] != regular_mark) return .none;
        const code = ngtcp2.ngtcp2_crypto_verify_regular_token(token.ptr, token.len, &self.secret, self.secret.len, &remote.bytes, remote.length, token_valid, self.now());
        return if (code == 0) .address else .none;
    }

    // ------------------------------------------------------------ answers without a session

    fn offerVersions(self: *Endpoint, route: *const datagrams.Route, seen: *const ngtcp2.VersionId) void {
        var to: [small_bytes]u8 = undefined;
        var random: [1]u8 = undefined;
        kernel.fillRandom(&random);
        const source = seen.source orelse return;
        const length = ngtcp2.ngtcp2_pkt_write_version_negotiation(&to, to.len, random[0], source, seen.source_length, seen.destination, seen.destination_length, &[_]u32{ngtcp2.version_1}, 1);
        self.sendOne(route, &to, length);
    }

    fn askAgain(self: *Endpoint, route: *const datagrams.Route, head: *const ngtcp2.Header) void {
        var token: [ngtcp2.token_bytes_max]u8 = undefined;
        const source = self.makeId();
        const token_length = ngtcp2.ngtcp2_crypto_generate_retry_token2(&token, &self.secret, self.secret.len, head.version, &route.remote.bytes, route.remote.length, &source, &head.destination, self.now());
        if (token_length < 0) return;
        var to: [small_bytes]u8 = undefined;
        const length = ngtcp2.ngtcp2_crypto_write_retry(&to, to.len, head.version, &head.source, &source, &head.destination, &token, @intCast(token_length));
        self.sendOne(route, &to, length);
    }

    /// A handshake whose begin is missing yet waits only for a client that has proven its address (ERR_RETRY).
    pub fn beginAgain(self: *Endpoint, route: *const datagrams.Route, bytes: []const u8) void {
        var head: ngtcp2.Header = undefined;
        if (ngtcp2.ngtcp2_accept(&head, bytes.ptr, bytes.len) == 0) self.askAgain(route, &head);
    }

    fn refuse(self: *Endpoint, route: *const datagrams.Route, head: *const ngtcp2.Header, code: u64) void {
        var to: [small_bytes]u8 = undefined;
        const length = ngtcp2.ngtcp2_crypto_write_connection_close(&to, to.len, head.version, &head.source, &head.destination, code, null, 0);
        self.sendOne(route, &to, length);
    }

    /// Tells a client of a session that we have lost, by a restart for one, to begin anew.
    fn resetUnknown(self: *Endpoint, route: *const datagrams.Route, id: *const Id, length: usize) void {
        if (length <= reset_bytes_min or self.resets_in_turn == resets_per_turn_max) return;
        self.resets_in_turn += 1;
        var token: [ngtcp2.token_bytes]u8 = undefined;
        if (!self.makeResetToken(id, &token)) return;
        var random: [reset_bytes_max - ngtcp2.token_bytes]u8 = undefined;
        kernel.fillRandom(&random);
        const random_length = @min(length - 1, reset_bytes_max) - ngtcp2.token_bytes;
        var to: [reset_bytes_max]u8 = undefined;
        self.sendOne(route, &to, ngtcp2.ngtcp2_pkt_write_stateless_reset(&to, to.len, &token, &random, random_length));
    }

    fn sendOne(self: *Endpoint, route: *const datagrams.Route, bytes: []const u8, length: isize) void {
        if (length > 0) self.send(route, bytes[0..@intCast(length)], @intCast(length));
    }

    /// What the kernel has no room for counts as lost on the way, and is sent again at the pace that follows.
    pub fn send(self: *Endpoint, route: *const datagrams.Route, bytes: []const u8, segment_bytes: usize) void {
        types.bump(&self.worker.turn.stats.bytes_sent, bytes.len);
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

    /// One that leads to this thread.
    pub fn makeId(self: *const Endpoint) Id {
        var bytes: [id_bytes]u8 = undefined;
        kernel.fillRandom(&bytes);
        const round = bytes[0] / self.thread_count * self.thread_count;
        const first = round + self.worker.turn.number;
        bytes[0] = @intCast(if (first > 255) first - self.thread_count else first);
        return .from(&bytes);
    }

    pub fn makeResetToken(self: *const Endpoint, id: *const Id, to: *[ngtcp2.token_bytes]u8) bool {
        return ngtcp2.ngtcp2_crypto_generate_stateless_reset_token(to, &self.secret, self.secret.len, id) == 0;
    }

    /// False: out of memory, or another session has it.
    pub fn name(self: *Endpoint, id: Id, session: *Session) bool {
        const place = self.ids.getOrPutContext(memory, id, self.context) catch return false;
        if (place.found_existing) return place.value_ptr.* == session;
        place.value_ptr.* = session;
        return true;
    }

    pub fn unname(self: *Endpoint, id: Id, session: *Session) void {
        if (self.ids.getContext(id, self.context) != session) return;
        _ = self.ids.removeContext(id, self.context);
        self.removed_count +%= 1;
        if (self.removed_count % self.ids.capacity() == 0) self.ids.rehash(self.context);
    }

    /// The slow way, for a session with more names than anybody has seen.
    pub fn unnameAll(self: *Endpoint, session: *Session) void {
        search: while (true) {
            var entries = self.ids.iterator();
            while (entries.next()) |entry| if (entry.value_ptr.* == session) {
                self.ids.removeByPtr(entry.key_ptr);
                continue :search;
            };
            return;
        }
    }

    // ------------------------------------------------------------ timers

    pub fn expire(self: *Endpoint) void {
        kernel.clearTimer(self.timer);
        self.armed_at = ngtcp2.never;
        // Bounded: one that is due again at once waits for the next turn.
        for (0..self.timers.items.items.len) |_| {
            const alarm = self.timers.first() orelse break;
            if (alarm.due_at > self.now()) break;
            Session.ofAlarm(alarm).expire();
        }
        self.arm();
    }

    /// The timer may fire too early, never too late.
    pub fn arm(self: *Endpoint) void {
        const alarm = self.timers.first() orelse return;
        if (alarm.due_at >= self.armed_at) return;
        self.armed_at = alarm.due_at;
        kernel.setTimer(self.timer, self.armed_at);
    }
};
