//! A QUIC server connection: lifecycle, packet I/O and the libngtcp2 callback table.
//!
//! Requests are handled in requests.zig. Two invariants apply:
//!
//! - Streams are reset and GOAWAY is submitted only in `flush`, and a session is destroyed only
//!   there or in the endpoint's loops. Inside a callback, the libraries would continue with freed
//!   memory.
//! - Invalid client input only closes its own session. Aborting the process would also stop the
//!   cache, the KV store and the admin server. Assertions therefore guard only what the engine
//!   itself decides, such as which request owns a stream.

const std = @import("std");
const sys = @import("../sys.zig");
const c = @import("c");
const abi_types = @import("../shared/abi_types.zig");
const receive_window = @import("../downstream/receive_window.zig");
const multiplexed_session = @import("../downstream/multiplexed_session.zig");
const anti_replay = @import("anti_replay.zig");
const datagrams = @import("datagrams.zig");
const responses = @import("responses.zig");
const requests = @import("requests.zig");
const handshake = @import("handshake.zig");
const memory_account = @import("../memory_account.zig");
const http3_endpoint = @import("endpoint.zig");
const FloodBudget = @import("../http2/flood_limit.zig").FloodBudget;
const timers = @import("timers.zig");
const Endpoint = @import("endpoint.zig").Endpoint;
const Handshake = @import("../tls/server_handshake.zig").Handshake;
const MemoryOwner = @import("../net/memory_owner.zig").MemoryOwner;
const SessionMemory = @import("../net/small_block_allocator.zig").SessionMemory;
const packet_batch = @import("packet_batch.zig");
const Id = c.ngtcp2_cid;

/// Concurrent requests per connection, as with HTTP/2.
pub const streams_max = 128;
/// Each side opens a control stream and two QPACK streams (RFC 9114 section 6.2). Some clients add
/// a grease stream.
const unidirectional_max = 8;
/// The initial connection receive window. It limits the bytes that are in flight or out of order.
const window_bytes = 1 << 20;
/// Active connection IDs accepted from the client. Migration needs spare IDs on both sides.
const ids_max = 7;
/// Bound on our connection IDs: libngtcp2 issues 8 at a time, and recently retired ones still
/// count.
const ids_given_max = 32;

pub const Session = struct {
    parent: multiplexed_session.BaseSession,
    endpoint: *Endpoint,
    quic: *c.ngtcp2_conn,
    http: ?*c.nghttp3_conn = null,
    library_memory: SessionMemory,
    memory: MemoryOwner,
    requests: ?*requests.Request = null,
    /// The request whose bytes libnghttp3 is reading.
    fed: ?*requests.Request = null,
    /// The request whose headers are being read.
    reading: ?*requests.Request = null,
    /// Work for `flush`: `requests.stopRequests`, `requests.applyUpdates` and GOAWAY.
    has_stops_due: bool = false,
    has_updates_due: bool = false,
    /// The largest stream window so far, by which the connection window has grown.
    window_growth_bytes: u32 = 0,
    is_goaway_due: bool = false,
    flood_budget: FloodBudget = .{},
    /// Whether the bytes being read are 0-RTT data.
    is_early: bool = false,
    /// Whether a token or the completed handshake has validated the client's address (RFC 9000
    /// section 8.1).
    is_address_validated: bool,
    /// Bytes held by incomplete request headers.
    partial_bytes: usize = 0,
    /// Null after the handshake.
    tls: ?*c.SSL,
    reference: c.ngtcp2_crypto_conn_ref,
    handshake: Handshake,
    /// The ClientHello, until it is in the replay table.
    unrecorded_hello: ?anti_replay.Hello = null,
    /// Bytes of TLS messages received from the client.
    crypto_bytes: u64 = 0,
    /// The destination connection ID that the client uses until it learns ours.
    first_id: Id,
    alarm: timers.Alarm = .{},
    /// The end of a pacing delay for which the alarm is not set, because no packet waits for it.
    pacing_ends_at: c.ngtcp2_tstamp = timers.never,
    is_half_open: bool = true,
    is_draining: bool = false,
    /// Whether no stream data is waiting to be sent.
    is_silent: bool = true,
    /// Closed request streams that the client may not replace yet; see `requests.grantStreams`.
    withheld_streams: u32 = 0,
    /// Requests canceled since the last response; see requests.zig.
    canceled_count: u32 = 0,
    /// The HTTP/3 error code from a callback, which can itself only return a generic failure.
    http_error: ?u64 = null,

    pub fn ofAlarm(alarm: *timers.Alarm) *Session {
        return @fieldParentPtr("alarm", alarm);
    }

    // ------------------------------------------------------------ setup and teardown

    pub fn create(
        endpoint: *Endpoint,
        route: *const datagrams.Route,
        first: *const Endpoint.First,
    ) ?*Session {
        const thread_memory = &endpoint.worker.loop.memory;
        const self = thread_memory.allocator().create(Session) catch return null;
        self.* = .{
            .parent = .{
                .operations = &responses.operations,
                .worker = endpoint.worker,
                .memory = &self.memory.account,
                .peer = .{
                    .client = .at(.from(&route.remote), endpoint.worker.loop.slab),
                    .port = route.remote.port(),
                    .scheme = .https,
                    .protocol = .http3,
                },
            },
            .endpoint = endpoint,
            .quic = undefined,
            .library_memory = .{
                .blocks = &endpoint.worker.blocks,
                .account = .{ .parent = &self.memory.account },
            },
            .memory = .{ .account = .{ .parent = thread_memory } },
            .tls = undefined,
            .handshake = .{ .credentials = &endpoint.worker.tls.credentials },
            .reference = .{ .get_conn = findConnection, .user_data = self },
            .first_id = first.head.dcid,
            .is_address_validated = first.head.tokenlen > 0,
        };
        self.tls = handshake.accept(self) orelse {
            self.free();
            return null;
        };
        if (self.openTransport(route, first)) {
            if (self.register()) return self;
            c.ngtcp2_conn_del(self.quic);
        }
        c.SSL_free(self.tls);
        self.free();
        return null;
    }

    fn free(self: *Session) void {
        std.debug.assert(self.requests == null and self.parent.streams == null);
        self.library_memory.deinit();
        self.memory.account.refund(self.handshake.charged_bytes);
        self.memory.account.assertEmpty();
        memory_account.free(self);
    }

    fn openTransport(
        self: *Session,
        route: *const datagrams.Route,
        first: *const Endpoint.First,
    ) bool {
        const endpoint = self.endpoint;
        const options = &endpoint.worker.options;
        var settings: c.ngtcp2_settings = undefined;
        c.ngtcp2_settings_default_versioned(c.NGTCP2_SETTINGS_VERSION, &settings);
        settings.cc_algo = c.NGTCP2_CC_ALGO_BBR;
        // libngtcp2 omits an ACK that is not due even from a packet that it sends anyway, so each
        // request would need a timer and a second packet. One flush still sends only one ACK.
        settings.ack_thresh = 1;
        settings.initial_ts = endpoint.now();
        settings.max_tx_udp_payload_size = c.NGTCP2_MAX_PMTUD_UDP_PAYLOAD_SIZE;
        settings.handshake_timeout = @as(u64, options.header_timeout_ms) * std.time.ns_per_ms;
        settings.token = first.head.token;
        settings.tokenlen = first.head.tokenlen;
        settings.token_type = if (first.is_retried)
            c.NGTCP2_TOKEN_TYPE_RETRY
        else if (first.head.tokenlen > 0)
            c.NGTCP2_TOKEN_TYPE_NEW_TOKEN
        else
            c.NGTCP2_TOKEN_TYPE_UNKNOWN;
        const source = endpoint.makeId();
        var parameters: c.ngtcp2_transport_params = undefined;
        c.ngtcp2_transport_params_default_versioned(c.NGTCP2_TRANSPORT_PARAMS_VERSION, &parameters);
        parameters.initial_max_stream_data_bidi_remote = receive_window.initial_bytes;
        parameters.initial_max_stream_data_uni = receive_window.initial_bytes;
        parameters.initial_max_data = window_bytes;
        parameters.initial_max_streams_bidi = streams_max;
        parameters.initial_max_streams_uni = unidirectional_max;
        parameters.max_idle_timeout = @as(u64, options.idle_timeout_ms) * std.time.ns_per_ms;
        parameters.active_connection_id_limit = ids_max;
        parameters.original_dcid = first.original;
        parameters.original_dcid_present = 1;
        if (first.is_retried) {
            parameters.retry_scid = first.head.dcid;
            parameters.retry_scid_present = 1;
        }
        if (!endpoint.makeResetToken(&source, &parameters.stateless_reset_token)) return false;
        parameters.stateless_reset_token_present = 1;
        var made: ?*c.ngtcp2_conn = null;
        const path = packet_batch.pathOf(route);
        const code = c.ngtcp2_conn_server_new_versioned(
            &made,
            &first.head.scid,
            &source,
            &path,
            first.head.version,
            c.NGTCP2_CALLBACKS_VERSION,
            &callbacks,
            c.NGTCP2_SETTINGS_VERSION,
            &settings,
            c.NGTCP2_TRANSPORT_PARAMS_VERSION,
            &parameters,
            self.library_memory.functions(c.ngtcp2_mem),
            self,
        );
        if (code != 0) return false;
        self.quic = made.?;
        c.ngtcp2_conn_set_tls_native_handle(self.quic, self.tls);
        return true;
    }

    /// Register the session's connection IDs and timer. On failure, undo everything and return
    /// false.
    fn register(self: *Session) bool {
        const endpoint = self.endpoint;
        endpoint.timers.add(http3_endpoint.memory, &self.alarm) catch return false;
        var ids: [1]Id = undefined;
        _ = c.ngtcp2_conn_get_scid(self.quic, &ids);
        if (endpoint.registerId(ids[0], self)) {
            if (endpoint.registerId(self.first_id, self)) {
                endpoint.half_open_count += 1;
                return true;
            }
            endpoint.unregisterId(ids[0], self);
        }
        endpoint.timers.remove(&self.alarm);
        return false;
    }

    /// Free the session without notifying the client.
    fn destroy(self: *Session) void {
        self.parent.assertNotInCallback();
        const endpoint = self.endpoint;
        requests.cancelAll(self);
        self.parent.cancelFlush();
        endpoint.timers.remove(&self.alarm);
        self.unregisterAllIds();
        self.endHalfOpen();
        if (self.http) |http| c.nghttp3_conn_del(http);
        c.ngtcp2_conn_del(self.quic);
        c.SSL_free(self.tls);
        _ = endpoint.worker.loop.shared.connection_count.fetchSub(1, .monotonic);
        abi_types.bump(&endpoint.worker.loop.stats.connections_open, @as(u64, 0) -% 1);
        self.free();
    }

    fn unregisterAllIds(self: *Session) void {
        var ids: [ids_given_max]Id = undefined;
        const count = c.ngtcp2_conn_get_scid(self.quic, null);
        if (count > ids.len) return self.endpoint.unregisterAllIds(self);
        _ = c.ngtcp2_conn_get_scid(self.quic, &ids);
        for (ids[0..count]) |id| self.endpoint.unregisterId(id, self);
        self.endpoint.unregisterId(self.first_id, self);
    }

    pub fn endHalfOpen(self: *Session) void {
        if (!self.is_half_open) return;
        self.is_half_open = false;
        self.endpoint.half_open_count -= 1;
    }

    /// Close the session after a libngtcp2 error. There is no closing period: later packets get a
    /// stateless reset, which has the same effect (RFC 9000 section 10.2).
    fn fail(self: *Session, code: c_int) void {
        switch (code) {
            c.NGTCP2_ERR_DRAINING,
            c.NGTCP2_ERR_DROP_CONN,
            c.NGTCP2_ERR_RETRY,
            c.NGTCP2_ERR_IDLE_CLOSE,
            c.NGTCP2_ERR_HANDSHAKE_TIMEOUT,
            c.NGTCP2_ERR_CLOSING,
            => return self.destroy(),
            else => {},
        }
        if (self.http_error) |http_error| return self.close(http_error);
        var reason: c.ngtcp2_ccerr = undefined;
        if (code == c.NGTCP2_ERR_CRYPTO) {
            const alert = c.ngtcp2_conn_get_tls_alert(self.quic);
            c.ngtcp2_ccerr_set_tls_alert(&reason, alert, null, 0);
        } else {
            c.ngtcp2_ccerr_set_liberr(&reason, code, null, 0);
        }
        self.endWith(&reason);
    }

    /// Close and free the session with an HTTP/3 error code. 0 means a normal shutdown.
    pub fn close(self: *Session, code: u64) void {
        var reason: c.ngtcp2_ccerr = undefined;
        const error_code: u64 = if (code == 0) c.NGHTTP3_H3_NO_ERROR else code;
        c.ngtcp2_ccerr_set_application_error(&reason, error_code, null, 0);
        self.endWith(&reason);
    }

    fn endWith(self: *Session, reason: *const c.ngtcp2_ccerr) void {
        var route: datagrams.Route = .{ .remote = .{}, .local = .{} };
        var path = packet_batch.pathOf(&route);
        var info = c.ngtcp2_pkt_info{};
        const out = &self.endpoint.out;
        const length = c.ngtcp2_conn_write_connection_close_versioned(
            self.quic,
            &path,
            c.NGTCP2_PKT_INFO_VERSION,
            &info,
            out,
            c.NGTCP2_MAX_PMTUD_UDP_PAYLOAD_SIZE,
            reason,
            self.endpoint.now(),
        );
        if (length > 0) {
            packet_batch.copyLengths(&route, &path);
            self.endpoint.send(&route, out[0..@intCast(length)], @intCast(length));
        }
        self.destroy();
    }

    /// Schedule GOAWAY. Requests in progress continue, and new ones are rejected as safe to retry.
    pub fn drain(self: *Session) void {
        // Only once: libnghttp3 aborts if a second GOAWAY has a higher stream ID than the first.
        if (self.is_draining) return;
        self.is_draining = true;
        self.is_goaway_due = true;
        self.parent.scheduleFlush();
    }

    // ------------------------------------------------------------ packets

    pub fn read(self: *Session, route: *const datagrams.Route, bytes: []const u8) void {
        self.library_memory.prefetch(self.quic, self.parent.worker.loop.now_ms);
        if (!self.endPacingDelay()) return;
        const path = packet_batch.pathOf(route);
        const info = c.ngtcp2_pkt_info{};
        const code = self.parent.callLibrary(
            c.ngtcp2_conn_read_pkt_versioned,
            .{
                self.quic,
                &path,
                c.NGTCP2_PKT_INFO_VERSION,
                &info,
                bytes.ptr,
                bytes.len,
                self.endpoint.now(),
            },
        );
        if (code == c.NGTCP2_ERR_RETRY) self.endpoint.requestRetry(route, bytes);
        if (code != 0) return self.fail(code);
        if (!self.is_half_open) handshake.release(self);
        self.parent.scheduleFlush();
    }

    /// Handle the alarm. The next flush sets it again. May free the session.
    pub fn expire(self: *Session) void {
        if (!self.endPacingDelay() or !self.runTimers(self.endpoint.now())) return;
        self.endpoint.timers.move(&self.alarm, timers.never);
        self.parent.scheduleFlush();
    }

    /// Run the skipped pacing timer with its original time, before libngtcp2 sees a later one. It
    /// would otherwise make up for the whole pause at twice the pacing rate. Returns false if the
    /// session was freed.
    fn endPacingDelay(self: *Session) bool {
        const ends_at = self.pacing_ends_at;
        self.pacing_ends_at = timers.never;
        return ends_at > self.endpoint.now() or self.runTimers(ends_at);
    }

    /// Returns false if the session was freed.
    fn runTimers(self: *Session, time_ns: c.ngtcp2_tstamp) bool {
        const code = self.parent.callLibrary(c.ngtcp2_conn_handle_expiry, .{ self.quic, time_ns });
        if (code != 0) self.fail(code);
        return code == 0;
    }

    /// Send all packets that may be sent now, and reschedule the timer. May free the session.
    pub fn flush(self: *Session) void {
        const endpoint = self.endpoint;
        self.parent.assertNotInCallback();
        if (!self.endPacingDelay()) return;
        if (self.has_updates_due) requests.applyUpdates(self);
        if (self.is_goaway_due) {
            self.is_goaway_due = false;
            if (self.http) |http| _ = c.nghttp3_conn_shutdown(http);
        }
        var run = packet_batch.Run{ .endpoint = endpoint };
        var code = run.fill(self);
        if (code == 0 and self.has_stops_due) {
            requests.stopRequests(self);
            code = run.fill(self);
        }
        run.flush();
        if (code != 0) return self.fail(code);
        if (self.is_draining) {
            const is_over = if (self.http) |http| c.nghttp3_conn_is_drained(http) != 0 else true;
            if (is_over) return self.close(0);
        }
        self.setAlarm(run.is_burst_full);
    }

    /// Start the pacing delay for the packets just sent, and set the alarm.
    fn setAlarm(self: *Session, is_burst_full: bool) void {
        const time_ns = self.endpoint.now();
        var due_at = c.ngtcp2_conn_get_expiry(self.quic);
        c.ngtcp2_conn_update_pkt_tx_time(self.quic, time_ns);
        const paced_at = c.ngtcp2_conn_get_expiry(self.quic);
        if (is_burst_full) {
            due_at = paced_at;
        } else if (paced_at < due_at) {
            self.pacing_ends_at = @max(paced_at, time_ns);
        }
        // Without stream data, the end of an earlier pacing delay is not urgent.
        if (self.is_silent) due_at = @max(due_at, time_ns + timers.granularity);
        self.endpoint.timers.move(&self.alarm, due_at);
    }

    pub fn failHttp(self: *Session, code: c_int) c_int {
        self.http_error = c.nghttp3_err_infer_quic_app_error_code(code);
        return c.NGTCP2_ERR_CALLBACK_FAILURE;
    }
};

// ---------------------------------------------------------------- library callbacks

const callbacks = c.ngtcp2_callbacks{
    .recv_client_initial = c.ngtcp2_crypto_recv_client_initial_cb,
    .recv_crypto_data = handshake.onCryptoData,
    .handshake_completed = handshake.complete,
    .encrypt = c.ngtcp2_crypto_encrypt_cb,
    .decrypt = c.ngtcp2_crypto_decrypt_cb,
    .hp_mask = c.ngtcp2_crypto_hp_mask_cb,
    .recv_stream_data = requests.onStreamData,
    .acked_stream_data_offset = requests.acknowledge,
    .stream_close = requests.endStream,
    .rand = onRandom,
    .get_new_connection_id = onNewId,
    .remove_connection_id = onRemoveId,
    .update_key = c.ngtcp2_crypto_update_key_cb,
    .stream_reset = requests.onStreamReset,
    .extend_max_remote_streams_bidi = requests.allowRequests,
    .extend_max_stream_data = requests.unblock,
    .delete_crypto_aead_ctx = c.ngtcp2_crypto_delete_crypto_aead_ctx_cb,
    .delete_crypto_cipher_ctx = c.ngtcp2_crypto_delete_crypto_cipher_ctx_cb,
    .get_path_challenge_data = c.ngtcp2_crypto_get_path_challenge_data_cb,
    .version_negotiation = c.ngtcp2_crypto_version_negotiation_cb,
    .recv_tx_key = handshake.onSendKey,
};

pub fn sessionOf(user_data: ?*anyopaque) *Session {
    return @ptrCast(@alignCast(user_data.?));
}

fn findConnection(reference: ?*c.ngtcp2_crypto_conn_ref) callconv(.c) ?*c.ngtcp2_conn {
    return sessionOf(reference.?.user_data).quic;
}

fn onRandom(to: [*c]u8, count: usize, _: ?*const c.ngtcp2_rand_ctx) callconv(.c) void {
    sys.fillRandomRetrying(to[0..count]);
}

fn onNewId(
    _: ?*c.ngtcp2_conn,
    id: ?*Id,
    token: [*c]u8,
    _: usize,
    user_data: ?*anyopaque,
) callconv(.c) c_int {
    const self = sessionOf(user_data);
    id.?.* = self.endpoint.makeId();
    const reset_token = token[0..c.NGTCP2_STATELESS_RESET_TOKENLEN];
    const is_made = self.endpoint.makeResetToken(id.?, reset_token) and
        self.endpoint.registerId(id.?.*, self);
    return if (is_made) 0 else c.NGTCP2_ERR_CALLBACK_FAILURE;
}

fn onRemoveId(_: ?*c.ngtcp2_conn, id: ?*const Id, user_data: ?*anyopaque) callconv(.c) c_int {
    const self = sessionOf(user_data);
    self.endpoint.unregisterId(id.?.*, self);
    return 0;
}
