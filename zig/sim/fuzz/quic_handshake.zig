//! The TLS handshake of the QUIC fuzzer, with random transport parameters and with resumption.

const std = @import("std");
const c = @import("c");
const content = @import("../content.zig");
const world = @import("../world.zig");
const choices = @import("choices.zig");
const quic_keys = @import("quic_keys.zig");
const Bytes = choices.Bytes;
const Keys = quic_keys.Keys;

/// In the order of BoringSSL's `ssl_encryption_level_t`.
pub const Level = enum { initial, early, handshake, application };

var context: ?*c.SSL_CTX = null;
/// The latest ticket of each client.
var tickets: [256]?*c.SSL_SESSION = @splat(null);

pub const Handshake = struct {
    ssl: *c.SSL = undefined,
    client_number: u8,
    send_keys: std.EnumArray(Level, ?Keys) = .initFill(null),
    receive_keys: std.EnumArray(Level, ?Keys) = .initFill(null),
    /// The TLS messages to send, and how many bytes of the node's have been processed.
    output: std.EnumArray(Level, Bytes),
    input_bytes: std.EnumArray(Level, u64) = .initFill(0),

    /// Write the ClientHello. `self` must not move afterward.
    pub fn start(self: *Handshake, source_id: []const u8, violations: choices.Violations) void {
        self.ssl = c.SSL_new(context orelse createContext()).?;
        _ = c.SSL_set_ex_data(self.ssl, 0, self);
        _ = c.SSL_set_tlsext_host_name(self.ssl, content.host);
        c.SSL_set_connect_state(self.ssl);
        if (world.oneIn(2)) _ = c.SSL_set_session(self.ssl, tickets[self.client_number]);
        c.SSL_set_early_data_enabled(self.ssl, @intFromBool(!world.oneIn(3)));
        var parameters = Bytes{ .memory = self.output.get(.initial).memory };
        addParameters(&parameters, source_id, violations);
        const bytes = parameters.list.items;
        _ = c.SSL_set_quic_transport_params(self.ssl, bytes.ptr, bytes.len);
        self.proceed();
    }

    pub fn deinit(self: *Handshake) void {
        c.SSL_free(self.ssl);
    }

    /// Process a CRYPTO frame. Data beyond a gap is ignored, because the node will send it again.
    pub fn receive(self: *Handshake, level: Level, offset: u64, data: []const u8) void {
        const received = self.input_bytes.getPtr(level);
        if (offset > received.* or offset + data.len <= received.*) return;
        const new = data[received.* - offset ..];
        received.* += new.len;
        _ = c.SSL_provide_quic_data(self.ssl, @backingInt(level), new.ptr, new.len);
        self.proceed();
    }

    fn proceed(self: *Handshake) void {
        defer c.ERR_clear_error();
        if (c.SSL_in_init(self.ssl) == 0) {
            _ = c.SSL_process_quic_post_handshake(self.ssl);
            return;
        }
        const result = c.SSL_do_handshake(self.ssl);
        if (c.SSL_get_error(self.ssl, result) != c.SSL_ERROR_EARLY_DATA_REJECTED) return;
        c.SSL_reset_early_data_reject(self.ssl);
        _ = c.SSL_do_handshake(self.ssl);
    }
};

/// RFC 9000 section 18.2.
fn addParameters(out: *Bytes, source_id: []const u8, violations: choices.Violations) void {
    const windows = [_]u64{ 0, 1, 2000, 1 << 16, 1 << 20, 1 << 20, choices.varint_max };
    for ([_]struct { u64, []const u64 }{
        .{ 0x01, &.{ 0, 0, 3000, 60_000, choices.varint_max } }, // max_idle_timeout
        .{ 0x03, &.{ 1200, 1350, 65_527 } }, // max_udp_payload_size
        .{ 0x04, &windows }, // initial_max_data
        .{ 0x05, &windows }, // initial_max_stream_data_bidi_local
        .{ 0x07, &windows }, // initial_max_stream_data_uni
        .{ 0x09, &.{ 3, 100 } }, // initial_max_streams_uni
        .{ 0x0a, &.{ 0, 3, 20 } }, // ack_delay_exponent
        .{ 0x0b, &.{ 0, 25, (1 << 14) - 1 } }, // max_ack_delay
        .{ 0x0e, &.{ 2, 4, 8, 8, 1 << 30 } }, // active_connection_id_limit
    }) |parameter| {
        out.addVarints(&.{ violations.vary(parameter[0]), 8 });
        out.addInt(u64, violations.vary(world.pick(u64, parameter[1])) | 3 << 62);
    }
    out.addVarints(&.{ 0x0f, source_id.len }); // initial_source_connection_id
    out.add(source_id);
}

fn createContext() *c.SSL_CTX {
    context = c.SSL_CTX_new(c.TLS_with_buffers_method());
    _ = c.SSL_CTX_set_min_proto_version(context, c.TLS1_3_VERSION);
    _ = c.SSL_CTX_set_quic_method(context, &method);
    _ = c.SSL_CTX_set_alpn_protos(context, "\x02h3", 3);
    _ = c.SSL_CTX_set1_groups_list(context, "X25519");
    _ = c.SSL_CTX_set_verify_algorithm_prefs(context, &@as(u16, c.SSL_SIGN_ED25519), 1);
    c.SSL_CTX_set_custom_verify(context, c.SSL_VERIFY_PEER, acceptCertificate);
    _ = c.SSL_CTX_set_session_cache_mode(context, c.SSL_SESS_CACHE_CLIENT);
    c.SSL_CTX_sess_set_new_cb(context, keepTicket);
    return context.?;
}

const method = c.SSL_QUIC_METHOD{
    .set_read_secret = secretSetter("receive_keys"),
    .set_write_secret = secretSetter("send_keys"),
    .add_handshake_data = addMessage,
    .flush_flight = flush,
    .send_alert = ignoreAlert,
};

fn handshakeOf(ssl: ?*c.SSL) *Handshake {
    return @ptrCast(@alignCast(c.SSL_get_ex_data(ssl, 0).?));
}

fn secretSetter(comptime field: []const u8) @FieldType(c.SSL_QUIC_METHOD, "set_read_secret") {
    return struct {
        fn set(
            ssl: ?*c.SSL,
            level: c_uint,
            suite: ?*const c.SSL_CIPHER,
            secret: [*c]const u8,
            _: usize,
        ) callconv(.c) c_int {
            const cipher: quic_keys.Cipher = switch (c.SSL_CIPHER_get_protocol_id(suite)) {
                0x1301 => .aes_128_gcm,
                0x1303 => .chacha20_poly1305,
                else => return 0, // The ClientHello was damaged.
            };
            const keys = Keys.init(cipher, secret[0..32].*);
            @field(handshakeOf(ssl), field).set(@fromBackingInt(@intCast(level)), keys);
            return 1;
        }
    }.set;
}

fn addMessage(ssl: ?*c.SSL, level: c_uint, data: [*c]const u8, length: usize) callconv(.c) c_int {
    handshakeOf(ssl).output.getPtr(@fromBackingInt(@intCast(level))).add(data[0..length]);
    return 1;
}

fn flush(_: ?*c.SSL) callconv(.c) c_int {
    return 1;
}

fn ignoreAlert(_: ?*c.SSL, _: c_uint, _: u8) callconv(.c) c_int {
    return 1;
}

fn acceptCertificate(_: ?*c.SSL, _: [*c]u8) callconv(.c) c_uint {
    return c.ssl_verify_ok;
}

fn keepTicket(ssl: ?*c.SSL, session: ?*c.SSL_SESSION) callconv(.c) c_int {
    const slot = &tickets[handshakeOf(ssl).client_number];
    c.SSL_SESSION_free(slot.*);
    slot.* = session;
    return 1;
}
