//! TLS towards one origin or node: whom it trusts, what it shows, and the session that spares a whole handshake.
//!
//! Owns: OpenSSL's context and the handshake, both on Python's thread, where hits do not wait for them. Never: a session
//! of one name for another: a client is for one address, one name and one set of authorities.

const std = @import("std");
const library = @import("openssl.zig");
const Mutex = @import("../threads.zig").Mutex;
const SSL = library.SSL;

const Session = opaque {};
const Parameters = opaque {};

extern fn TLS_client_method() *const library.SSL_METHOD;
extern fn SSL_CTX_load_verify_file(context: *library.SSL_CTX, path: [*:0]const u8) c_int;
extern fn SSL_CTX_set_default_verify_paths(context: *library.SSL_CTX) c_int;
extern fn SSL_CTX_use_certificate_chain_file(context: *library.SSL_CTX, path: [*:0]const u8) c_int;
extern fn SSL_CTX_use_PrivateKey_file(context: *library.SSL_CTX, path: [*:0]const u8, form: c_int) c_int;
extern fn SSL_CTX_set_default_passwd_cb_userdata(context: *library.SSL_CTX, password: [*:0]const u8) void;
extern fn SSL_set_fd(ssl: *SSL, fd: c_int) c_int;
extern fn SSL_set_connect_state(ssl: *SSL) void;
extern fn SSL_set_alpn_protos(ssl: *SSL, list: [*]const u8, length: c_uint) c_int;
extern fn SSL_set1_host(ssl: *SSL, name: [*:0]const u8) c_int;
extern fn SSL_set_hostflags(ssl: *SSL, flags: c_uint) void;
extern fn SSL_get0_param(ssl: *SSL) *Parameters;
extern fn X509_VERIFY_PARAM_set1_ip_asc(parameters: *Parameters, address: [*:0]const u8) c_int;
extern fn SSL_get_verify_result(ssl: *const SSL) c_long;
extern fn X509_verify_cert_error_string(code: c_long) [*:0]const u8;
extern fn ERR_reason_error_string(code: c_ulong) ?[*:0]const u8;
extern fn SSL_get0_peer_certificate(ssl: *const SSL) ?*library.X509;
extern fn i2d_X509(certificate: *library.X509, out: ?*[*]u8) c_int;
extern fn SSL_get_session(ssl: *const SSL) ?*Session;
extern fn SSL_set_session(ssl: *SSL, session: *Session) c_int;
extern fn SSL_SESSION_is_resumable(session: *const Session) c_int;
extern fn SSL_SESSION_dup(session: *const Session) ?*Session;
extern fn SSL_SESSION_free(session: ?*Session) void;

const file_pem = 1;
const ctrl_set_server_name = 55;
const no_partial_wildcards = 0x4;
const protocols = "\x08http/1.1";
/// Forward secrecy, as Python's `ssl` has it; origins are older than browsers.
const ciphers = "@SECLEVEL=2:ECDH+AESGCM:ECDH+CHACHA20:ECDH+AES:DHE+AES:!aNULL:!eNULL:!aDSS:!SHA1:!AESCCM";

/// NC_SHAKE_*.
pub const Shaken = enum(i32) { done, wants_bytes, wants_room, failed, untrusted };

pub const Files = struct {
    /// Null: those of the system.
    authorities: ?[*:0]const u8,
    /// Null: none is shown.
    certificate: ?[*:0]const u8,
    key: ?[*:0]const u8,
};

pub const Client = struct {
    context: ?*library.SSL_CTX = null,
    mutex: Mutex = .{},
    session: ?*Session = null,

    /// For handshakes from now on. Invalid: a file cannot be used, and all stays as it was.
    pub fn load(self: *Client, files: Files) error{Invalid}!void {
        const context = library.SSL_CTX_new(TLS_client_method()) orelse return error.Invalid;
        errdefer library.SSL_CTX_free(context);
        defer library.ERR_clear_error();
        if (!library.harden(context) or library.SSL_CTX_set_cipher_list(context, ciphers) != 1) return error.Invalid;
        library.writeInParts(context);
        const loaded = if (files.authorities) |path| SSL_CTX_load_verify_file(context, path) else SSL_CTX_set_default_verify_paths(context);
        if (loaded != 1) return error.Invalid;
        if (files.certificate) |path| {
            SSL_CTX_set_default_passwd_cb_userdata(context, ""); // else OpenSSL asks at the terminal
            if (SSL_CTX_use_certificate_chain_file(context, path) != 1) return error.Invalid;
            if (SSL_CTX_use_PrivateKey_file(context, files.key orelse path, file_pem) != 1) return error.Invalid;
        }
        self.deinit();
        self.context = context;
    }

    /// Connections that stand go on.
    pub fn deinit(self: *Client) void {
        library.SSL_CTX_free(self.context);
        self.context = null;
        self.keep(null);
    }

    /// `name` is what the certificate must be for, a host or an address; null: the caller looks at it.
    pub fn begin(self: *Client, fd: c_int, name: ?[*:0]const u8) ?*SSL {
        const ssl = library.SSL_new(self.context orelse return null) orelse return null;
        library.SSL_set_verify(ssl, library.verify_peer, null);
        SSL_set_connect_state(ssl);
        if (SSL_set_fd(ssl, fd) != 1 or SSL_set_alpn_protos(ssl, protocols, protocols.len) != 0 or !expect(ssl, name)) {
            library.SSL_free(ssl);
            return null;
        }
        self.mutex.lock();
        defer self.mutex.unlock();
        // A copy: OpenSSL spoils the session of a connection that is cut.
        const session = SSL_SESSION_dup(self.session orelse return ssl) orelse return ssl;
        _ = SSL_set_session(ssl, session);
        SSL_SESSION_free(session);
        return ssl;
    }

    /// Any thread, once the other end has said something: its tickets come behind the handshake.
    pub fn remember(self: *Client, ssl: *SSL) void {
        const session = SSL_get_session(ssl) orelse return;
        if (SSL_SESSION_is_resumable(session) == 1) self.keep(SSL_SESSION_dup(session));
    }

    fn keep(self: *Client, session: ?*Session) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        SSL_SESSION_free(self.session);
        self.session = session;
    }
};

/// An address is not sent as the server's name (RFC 6066 section 3).
fn expect(ssl: *SSL, wanted: ?[*:0]const u8) bool {
    const name = wanted orelse return true;
    if (X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl), name) == 1) return true;
    SSL_set_hostflags(ssl, no_partial_wildcards);
    return library.SSL_ctrl(ssl, ctrl_set_server_name, 0, @constCast(name)) == 1 and SSL_set1_host(ssl, name) == 1;
}

/// One step of the handshake. `said` gets the other end's certificate in DER when it is done, the reason when it has
/// failed; nothing where that is longer than `room`.
pub fn shake(ssl: *SSL, room: []u8, said: *[]const u8) Shaken {
    said.* = "";
    library.ERR_clear_error();
    defer library.ERR_clear_error();
    const result = library.SSL_do_handshake(ssl);
    if (result == 1) {
        const certificate = SSL_get0_peer_certificate(ssl) orelse return .done;
        var cursor = room.ptr;
        if (i2d_X509(certificate, null) <= room.len) said.* = room[0..@intCast(@max(0, i2d_X509(certificate, &cursor)))];
        return .done;
    }
    switch (library.SSL_get_error(ssl, result)) {
        library.error_want_read => return .wants_bytes,
        library.error_want_write => return .wants_room,
        else => {},
    }
    const verdict = SSL_get_verify_result(ssl);
    const reason = if (verdict != 0) X509_verify_cert_error_string(verdict) else ERR_reason_error_string(library.ERR_peek_error());
    const text = std.mem.span(reason orelse "the connection was closed");
    const length = @min(text.len, room.len);
    @memcpy(room[0..length], text[0..length]);
    said.* = room[0..length];
    return if (verdict != 0) .untrusted else .failed;
}
