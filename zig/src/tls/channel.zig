//! TLS on one connection: between its socket and the bytes of HTTP.
//!
//! Owns: OpenSSL's object, every byte that this connection's socket receives and sends, ciphertext that the kernel
//! has not taken. Never: what the plain bytes mean, nor when to read: an HTTP/1.1 connection goes through the same
//! steps with and without it. See docs/development/internals/edge-engine.md, "TLS".
//!
//! Written records gather in the thread's buffer and leave in one send. A receive takes all records that are
//! complete: nothing readable ever stays in OpenSSL, where epoll would not tell of it.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const callbacks = @import("callbacks.zig");
const library = @import("openssl.zig");
const credentials_of = @import("credentials.zig");
const Descriptor = @import("../net/descriptor.zig").Descriptor;
const Received = sys.Received;
const Pending = @import("../net/buffers.zig").Pending;

/// Plain bytes of a full record (RFC 8446 section 5.1).
const record_bytes = 16384;
/// Encrypted at once, and so sent at once: a body of 64 KiB and its head. It is also what a client that does not read
/// can make us hold.
const burst_bytes = 5 * record_bytes;
/// Room for the records of a burst, the last one not full, and for what a handshake says.
const cipher_bytes = burst_bytes + 16384;
/// Ciphertext that may wait for a client that asks for answers of the handshake protocol and reads none.
const pending_bytes_max = 4 * cipher_bytes;
/// At most this much plaintext comes out of one receive: OpenSSL's buffer holds one record and its header.
pub const receive_bytes = record_bytes + 2048;
/// Each takes a signature, and perhaps the making of a context. However many come at once, hits wait for so many.
const hellos_per_turn_max = 8;

/// What the channels of one thread have in common.
pub const Desk = struct {
    stats: *types.Stats,
    /// In force for this turn.
    credentials: *const credentials_of.Table = undefined,
    /// Their generation; see shared/rcu.zig.
    credentials_seen: std.atomic.Value(u64) = .init(0),
    /// Of this turn.
    hello_count: u32 = 0,
    /// Of the channel that is being served: its ciphertext, and the record that is being filled.
    cipher_length: usize = 0,
    cipher: [cipher_bytes]u8 = undefined,
    record: [record_bytes]u8 = undefined,

    /// Whether further handshakes wait for the next turn.
    pub fn isBusy(self: *const Desk) bool {
        return self.hello_count >= hellos_per_turn_max;
    }
};

pub const Channel = struct {
    ssl: *library.SSL,
    desk: *Desk,
    descriptor: *Descriptor,
    /// Received before TLS was recognised.
    early: []const u8 = "",
    /// Ciphertext that the kernel has not taken.
    pending: Pending = .{},
    may_receive: bool = false,
    is_end: bool = false,
    is_established: bool = false,
    /// OpenSSL allows no call after an error but to free.
    is_failed: bool = false,
    /// The client asks for the answer to an ACME challenge, not for HTTP.
    is_challenge: bool = false,

    /// Null: no certificate, or no memory.
    pub fn create(desk: *Desk, descriptor: *Descriptor) ?*Channel {
        const context = desk.credentials.findFirstContext() orelse return null;
        const raw = sys.malloc(@sizeOf(Channel)) orelse return null;
        const self: *Channel = @ptrCast(@alignCast(raw));
        const ssl = library.SSL_new(context) orelse {
            sys.free(raw);
            return null;
        };
        self.* = .{ .ssl = ssl, .desk = desk, .descriptor = descriptor };
        return self;
    }

    /// The connection's first bytes are a handshake. False: it has failed, and the caller closes.
    pub fn begin(self: *Channel, first: []const u8) bool {
        const ssl = self.ssl;
        self.early = first;
        const bio = library.BIO_new(method orelse return false) orelse return false;
        library.BIO_set_data(bio, self);
        library.BIO_set_init(bio, 1);
        library.SSL_set_bio(ssl, bio, bio);
        library.SSL_set_accept_state(ssl);
        if (library.SSL_set_ex_data(ssl, 0, self) != 1) return false;
        // The client has to hear from us before it can say more, so this takes all bytes or fails.
        const is_going = self.shakeHands() and self.early.len == 0;
        self.early = "";
        return self.push() and is_going;
    }

    fn shakeHands(self: *Channel) bool {
        library.forgetErrors();
        const result = library.SSL_do_handshake(self.ssl);
        return result == 1 or self.isWaitingForMore(result);
    }

    fn isWaitingForMore(self: *Channel, result: c_int) bool {
        const code = library.SSL_get_error(self.ssl, result);
        if (code == library.error_want_read) return true;
        self.is_failed = code != library.error_zero_return;
        return false;
    }

    /// Whether the handshake has failed where the client had to show a certificate. With it comes its first request
    /// already (RFC 8446 section 2), and a reset on that would take away the alert that says what is wrong.
    pub fn hasRefused(self: *const Channel) bool {
        return self.is_failed and !self.is_established and self.desk.credentials.clients.wish != .none;
    }

    /// Says goodbye where there is somebody to hear it.
    pub fn destroy(self: *Channel) void {
        if (!self.is_failed and self.is_established and !self.isHeldBack()) self.end();
        self.pending.deinit();
        library.SSL_free(self.ssl);
        sys.free(self);
    }

    /// Tells the client that nothing follows, so that it can tell an end from a cut.
    pub fn end(self: *Channel) void {
        if (self.is_failed or !self.is_established) return;
        library.forgetErrors();
        _ = library.SSL_shutdown(self.ssl);
        _ = self.push();
    }

    // ------------------------------------------------------------ from the client

    /// Fills `room`, which has at least `receive_bytes`.
    pub fn receive(self: *Channel, room: []u8) Received {
        std.debug.assert(room.len >= receive_bytes);
        var count: usize = 0;
        self.is_end = false;
        var is_drained = false;
        const state: Received = while (count < room.len) {
            self.may_receive = !is_drained and room.len - count >= receive_bytes;
            library.forgetErrors();
            const result = library.SSL_read(self.ssl, room[count..].ptr, @intCast(room.len - count));
            if (result > 0) {
                count += @intCast(result);
                is_drained = is_drained or !self.may_receive;
                // The usual case, a request that came alone: no call to be told that nothing follows.
                if (is_drained and library.SSL_has_pending(self.ssl) == 0) break .nothing;
                continue;
            }
            if (self.isWaitingForMore(result)) break .nothing;
            break if (self.is_failed) .failed else .end;
        } else .nothing;
        if (!self.is_established and library.SSL_is_init_finished(self.ssl) == 1) self.is_established = true;
        // Alerts, tickets and the rest of a handshake.
        if (!self.push()) return .failed;
        if (self.is_challenge and count > 0) return .failed;
        // Bytes before an end or an error count; the next receive tells of it again.
        return if (count > 0) .{ .bytes = count } else state;
    }

    /// By ALPN, once it is established.
    pub fn speaksHttp2(self: *const Channel) bool {
        var name: ?[*]const u8 = null;
        var length: c_uint = 0;
        library.SSL_get0_alpn_selected(self.ssl, &name, &length);
        return length == callbacks.protocol_http2.len;
    }

    /// Bytes for OpenSSL; null: none for now.
    fn take(self: *Channel, to: []u8) ?isize {
        if (self.early.len > 0) {
            const count = @min(self.early.len, to.len);
            @memcpy(to[0..count], self.early[0..count]);
            self.early = self.early[count..];
            return @intCast(count);
        }
        if (!self.may_receive) return null;
        const count = switch (self.descriptor.take(to, &self.desk.stats.bytes_received)) {
            .bytes => |count| count,
            .nothing => 0,
            .end => {
                self.is_end = true;
                return 0;
            },
            .failed => return -1,
        };
        // A short read has emptied the socket: no call to be told EAGAIN.
        if (count < to.len) self.may_receive = false;
        return if (count == 0) null else @intCast(count);
    }

    // ------------------------------------------------------------ to the client

    /// Whether the kernel has to take ciphertext before more can be made.
    pub fn isHeldBack(self: *const Channel) bool {
        return self.pending.slice().len > 0;
    }

    /// How many of the bytes were taken, which is none while ciphertext waits; null: the connection is dead.
    pub fn send(self: *Channel, vectors: []const sys.Vector) ?usize {
        if (self.isHeldBack()) return 0;
        const count = self.encrypt(vectors) orelse return null;
        return if (self.push()) count else null;
    }

    /// Records are filled across vectors: a head and its body share one.
    fn encrypt(self: *Channel, vectors: []const sys.Vector) ?usize {
        const record = &self.desk.record;
        var staged: usize = 0;
        var count: usize = 0;
        for (vectors) |vector| {
            var rest = vector.base[0..@min(vector.length, burst_bytes - count)];
            count += rest.len;
            if (staged > 0 or rest.len < record_bytes) {
                const filled = @min(record_bytes - staged, rest.len);
                @memcpy(record[staged..][0..filled], rest[0..filled]);
                staged += filled;
                rest = rest[filled..];
                if (staged < record_bytes) continue;
                if (!self.write(record[0..staged])) return null;
                staged = 0;
            }
            const whole = rest.len - rest.len % record_bytes;
            if (whole > 0 and !self.write(rest[0..whole])) return null;
            staged = rest.len - whole;
            @memcpy(record[0..staged], rest[whole..]);
        }
        if (staged > 0 and !self.write(record[0..staged])) return null;
        return count;
    }

    fn write(self: *Channel, plain: []const u8) bool {
        if (self.is_failed) return false;
        library.forgetErrors();
        if (library.SSL_write(self.ssl, plain.ptr, @intCast(plain.len)) == plain.len) return true;
        self.is_failed = true;
        return false;
    }

    fn put(self: *Channel, bytes: []const u8) bool {
        const desk = self.desk;
        if (self.pending.slice().len > pending_bytes_max) return false;
        if (desk.cipher.len - desk.cipher_length < bytes.len) {
            const is_kept = self.pending.append(desk.cipher[0..desk.cipher_length]) and self.pending.append(bytes);
            desk.cipher_length = 0;
            return is_kept;
        }
        @memcpy(desk.cipher[desk.cipher_length..][0..bytes.len], bytes);
        desk.cipher_length += bytes.len;
        return true;
    }

    /// Sends ciphertext, and keeps what the kernel does not take. False: the connection is dead.
    pub fn push(self: *Channel) bool {
        const desk = self.desk;
        const fresh = desk.cipher[0..desk.cipher_length];
        desk.cipher_length = 0;
        var vectors: [2]sys.Vector = undefined;
        var vector_count: usize = 0;
        for ([_][]const u8{ self.pending.slice(), fresh }) |part| if (part.len > 0) {
            vectors[vector_count] = .{ .base = part.ptr, .length = part.len };
            vector_count += 1;
        };
        if (vector_count == 0) return true;
        const sent = self.descriptor.give(vectors[0..vector_count], &desk.stats.bytes_sent) orelse {
            self.is_failed = true;
            return false;
        };
        const waited = @min(self.pending.slice().len, sent);
        self.pending.skip(waited);
        return self.pending.append(fresh[sent - waited ..]);
    }
};

// ---------------------------------------------------------------- OpenSSL's view of the socket

var method: ?*const library.BIO_METHOD = null;

/// Once, before any thread runs. False: out of memory.
pub fn prepare() bool {
    if (method != null) return true;
    const made = library.BIO_meth_new(library.BIO_get_new_index() | library.bio_type_source_sink, "edge") orelse return false;
    _ = library.BIO_meth_set_read(made, readBytes);
    _ = library.BIO_meth_set_write(made, writeBytes);
    _ = library.BIO_meth_set_ctrl(made, control);
    method = made;
    return true;
}

fn channelOf(bio: *library.BIO) *Channel {
    return @ptrCast(@alignCast(library.BIO_get_data(bio).?));
}

fn readBytes(bio: *library.BIO, to: [*]u8, length: c_int) callconv(.c) c_int {
    library.BIO_clear_flags(bio, library.bio_flags_all);
    const result = channelOf(bio).take(to[0..@intCast(length)]) orelse {
        library.BIO_set_flags(bio, library.bio_flags_read_retry);
        return -1;
    };
    return @intCast(result);
}

fn writeBytes(bio: *library.BIO, from: [*]const u8, length: c_int) callconv(.c) c_int {
    library.BIO_clear_flags(bio, library.bio_flags_all);
    return if (channelOf(bio).put(from[0..@intCast(length)])) length else -1;
}

fn control(bio: *library.BIO, command: c_int, _: c_long, _: ?*anyopaque) callconv(.c) c_long {
    return @intFromBool(switch (command) {
        library.bio_ctrl_flush => true,
        library.bio_ctrl_eof => channelOf(bio).is_end,
        else => false,
    });
}
