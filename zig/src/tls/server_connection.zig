//! Server-side TLS on one client connection, using BoringSSL with a custom BIO.
//!
//! All of the socket's I/O passes through the channel, so the HTTP code is the same with and
//! without TLS. Written records are batched in a per-thread buffer and sent in one call. A read
//! drains all complete records, because epoll cannot report data buffered in BoringSSL.
//!
//! See "TLS" in docs/development/internals/edge-engine.md.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const server_handshake = @import("server_handshake.zig");
const ssl_operations = @import("ssl_operations.zig");
const origin_tls = @import("origin_tls.zig");
const certificate_table = @import("certificate_table.zig");
const memory_account = @import("../memory_account.zig");
const Descriptor = @import("../net/metered_socket.zig").Descriptor;
const Received = sys.Received;
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;
const Pending = @import("../net/buffers.zig").Pending;

/// Plaintext bytes in a full record (RFC 8446 section 5.1).
const record_bytes = 16384;
/// A client cannot decrypt a record until all of it has arrived. A connection therefore starts with
/// small records, so that a browser finds a page's stylesheets while the rest is still in transit.
const small_record_bytes = 4096;
const small_records_total_bytes = 8 * small_record_bytes;
/// Plaintext encrypted and sent per call, enough for a 64 KiB body with headers. It also bounds the
/// output held for a client that does not read.
const burst_bytes = 5 * record_bytes;
/// Ciphertext buffer size: one burst with its record overhead, plus handshake messages.
const cipher_bytes = burst_bytes + 16384;
/// Limit on unsent ciphertext, against a client that triggers TLS replies without reading them.
const pending_bytes_max = 4 * cipher_bytes;
/// The least space for a read: a record that earlier reads have begun, and some new bytes.
pub const receive_bytes = record_bytes + 2048;
/// ClientHellos per event loop iteration. Each costs a signature and a key exchange, so this
/// bounds the delay to cache hits.
const hellos_per_iteration_max = 8;

/// State and scratch buffers shared by all TLS channels of a thread.
pub const ThreadState = struct {
    stats: *abi_types.Stats,
    /// The credentials table for this event loop iteration.
    credentials: *const certificate_table.Table = undefined,
    /// The generation of `credentials`; see shared/rcu.zig.
    credentials_seen: std.atomic.Value(u64) = .init(0),
    /// The credentials for connections from other nodes.
    peer_credentials: *origin_tls.Client = undefined,
    /// ClientHellos processed in this iteration.
    hello_count: u32 = 0,
    /// The ciphertext and the partly filled plaintext record of the channel being served.
    cipher_length: usize = 0,
    cipher: [cipher_bytes]u8 = undefined,
    record: [record_bytes]u8 = undefined,
    /// BoringSSL reads the header and body of each record separately. This buffer saves those
    /// system calls.
    incoming: [3 * record_bytes]u8 = undefined,

    /// Whether further handshakes must wait for the next iteration.
    pub fn isBusy(self: *const ThreadState) bool {
        return self.hello_count >= hellos_per_iteration_max;
    }
};

pub const Channel = struct {
    ssl: *c.SSL,
    thread_state: *ThreadState,
    descriptor: *Descriptor,
    /// Received ciphertext that BoringSSL has yet to read. Empty between calls.
    unread: []const u8 = "",
    /// Ciphertext that the kernel has not accepted yet.
    pending: Pending = .{},
    /// Plaintext bytes that will still be sent in small records.
    small_bytes_left: usize = small_records_total_bytes,
    is_established: bool = false,
    /// After a fatal error, BoringSSL allows only `SSL_free`.
    is_failed: bool = false,
    handshake: server_handshake.Handshake,

    /// Create a channel for a socket, and take ownership of `ssl`. Returns null if out of memory.
    pub fn create(
        account: *MemoryAccount,
        thread_state: *ThreadState,
        descriptor: *Descriptor,
        ssl: *c.SSL,
    ) ?*Channel {
        const self = account.allocator().create(Channel) catch {
            c.SSL_free(ssl);
            return null;
        };
        self.* = .{
            .ssl = ssl,
            .thread_state = thread_state,
            .descriptor = descriptor,
            .handshake = .{ .credentials = &thread_state.credentials },
        };
        return self;
    }

    /// Start the handshake with the bytes already received. On false, the caller must close the
    /// connection.
    pub fn begin(self: *Channel, first: []const u8) bool {
        const ssl = self.ssl;
        const bio = c.BIO_new(method orelse return false) orelse return false;
        c.BIO_set_data(bio, self);
        c.BIO_set_init(bio, 1);
        c.SSL_set_bio(ssl, bio, bio);
        if (!self.handshake.attach(ssl)) return false;
        self.unread = first;
        // The handshake cannot complete before the client has seen our reply.
        self.is_failed = c.SSL_get_error(ssl, c.SSL_do_handshake(ssl)) != c.SSL_ERROR_WANT_READ;
        self.unread = "";
        self.chargeHandshake(0);
        self.countHello();
        return self.push() and !self.is_failed;
    }

    /// Count the ClientHello if this step of the handshake has replied to one. A client sends a
    /// second one after a HelloRetryRequest.
    fn countHello(self: *Channel) void {
        const has_replied = !self.is_established and self.thread_state.cipher_length > 0;
        self.thread_state.hello_count += @intFromBool(has_replied);
    }

    fn chargeHandshake(self: *Channel, plaintext_bytes: usize) void {
        self.handshake.charge(.of(self), self.ssl, self.descriptor.received -| plaintext_bytes);
    }

    /// Whether the handshake failed with client authentication enabled. The first request may
    /// already have arrived (RFC 8446 section 2), so closing at once would send a reset that
    /// discards the alert.
    pub fn hasRejectedClient(self: *const Channel) bool {
        return self.is_failed and
            !self.is_established and
            self.thread_state.credentials.clients.mode != .none;
    }

    /// Free the channel, first sending close_notify if possible.
    pub fn destroy(self: *Channel) void {
        if (!self.is_failed and self.is_established and !self.hasPendingCiphertext()) self.end();
        self.pending.deinit();
        c.SSL_free(self.ssl);
        MemoryAccount.of(self).refund(self.handshake.charged_bytes);
        memory_account.free(self);
    }

    /// Send close_notify, so that the client can distinguish a normal close from truncation.
    pub fn end(self: *Channel) void {
        if (self.is_failed or !self.is_established) return;
        ssl_operations.sendCloseNotify(self.ssl);
        _ = self.push();
    }

    // ------------------------------------------------------------ from the client

    /// Read and decrypt into a buffer of at least `receive_bytes`.
    pub fn receive(self: *Channel, buffer: []u8) Received {
        std.debug.assert(buffer.len >= receive_bytes);
        if (self.is_failed) return .failed;
        if (c.SSL_get_shutdown(self.ssl) & c.SSL_RECEIVED_SHUTDOWN != 0) return .end;
        // Read no more than can be decrypted into `buffer`.
        const incoming = &self.thread_state.incoming;
        const space = incoming[0..@min(incoming.len, buffer.len - record_bytes)];
        var state = self.descriptor.take(space, &self.thread_state.stats.bytes_received);
        self.unread = if (state == .bytes) space[0..state.bytes] else "";
        var count: usize = 0;
        while (state == .bytes and self.unread.len > 0) {
            state = ssl_operations.read(self.ssl, buffer[count..]);
            if (state == .bytes) count += state.bytes;
        }
        self.unread = "";
        self.is_failed = state == .failed;
        if (!self.is_established) {
            self.is_established = c.SSL_is_init_finished(self.ssl) == 1;
            self.chargeHandshake(count);
            self.countHello();
        }
        // Send any alerts and handshake messages. TLS 1.3 tickets wait for the first write.
        if (!self.push()) return .failed;
        if (self.handshake.is_challenge and count > 0) return .failed;
        // Return the bytes that preceded an EOF or error. The next call reports it again.
        return if (count > 0) .{ .bytes = count } else state;
    }

    /// Whether ALPN selected HTTP/2. Valid once the handshake is complete.
    pub fn isHttp2(self: *const Channel) bool {
        var name: ?[*]const u8 = null;
        var length: c_uint = 0;
        c.SSL_get0_alpn_selected(self.ssl, &name, &length);
        return length == server_handshake.protocol_http2.len;
    }

    // ------------------------------------------------------------ to the client

    /// Whether unsent ciphertext prevents further writes.
    pub fn hasPendingCiphertext(self: *const Channel) bool {
        return self.pending.slice().len > 0;
    }

    /// Encrypt and send. Returns the plaintext bytes accepted, 0 while ciphertext is pending, or
    /// null if the connection is broken.
    pub fn send(self: *Channel, vectors: []const sys.Vector) ?usize {
        if (self.hasPendingCiphertext()) return 0;
        const count = self.encrypt(vectors) orelse return null;
        return if (self.push()) count else null;
    }

    /// Encrypt up to one burst. Records span vectors, so headers and body can share one.
    fn encrypt(self: *Channel, vectors: []const sys.Vector) ?usize {
        if (vectors.len == 1 and vectors[0].len > 0) {
            const plain = vectors[0].base[0..@min(vectors[0].len, burst_bytes)];
            return if (self.write(plain)) plain.len else null;
        }
        const record = &self.thread_state.record;
        var staged: usize = 0;
        var count: usize = 0;
        for (vectors) |vector| {
            var rest = vector.base[0..@min(vector.len, burst_bytes - count)];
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
            const full_bytes = rest.len - rest.len % record_bytes;
            if (full_bytes > 0 and !self.write(rest[0..full_bytes])) return null;
            staged = rest.len - full_bytes;
            @memcpy(record[0..staged], rest[full_bytes..]);
        }
        if (staged > 0 and !self.write(record[0..staged])) return null;
        return count;
    }

    fn write(self: *Channel, plain: []const u8) bool {
        var rest = plain;
        while (rest.len > 0) {
            const count = if (self.small_bytes_left > 0)
                @min(rest.len, small_record_bytes)
            else
                rest.len;
            if (!self.writeRecords(rest[0..count])) return false;
            self.small_bytes_left -|= count;
            rest = rest[count..];
        }
        return true;
    }

    fn writeRecords(self: *Channel, plain: []const u8) bool {
        if (self.is_failed) return false;
        if (c.SSL_write(self.ssl, plain.ptr, @intCast(plain.len)) == plain.len) return true;
        self.is_failed = true;
        return false;
    }

    fn put(self: *Channel, bytes: []const u8) bool {
        const thread_state = self.thread_state;
        if (self.pending.slice().len > pending_bytes_max) return false;
        if (thread_state.cipher.len - thread_state.cipher_length < bytes.len) {
            const ciphertext = thread_state.cipher[0..thread_state.cipher_length];
            const is_kept = self.pending.append(.of(self), ciphertext) and
                self.pending.append(.of(self), bytes);
            thread_state.cipher_length = 0;
            return is_kept;
        }
        @memcpy(thread_state.cipher[thread_state.cipher_length..][0..bytes.len], bytes);
        thread_state.cipher_length += bytes.len;
        return true;
    }

    /// Send ciphertext, and buffer what the kernel does not accept. Returns false if the connection
    /// is broken.
    pub fn push(self: *Channel) bool {
        const thread_state = self.thread_state;
        const fresh = thread_state.cipher[0..thread_state.cipher_length];
        thread_state.cipher_length = 0;
        var vectors: [2]sys.Vector = undefined;
        var vector_count: usize = 0;
        for ([_][]const u8{ self.pending.slice(), fresh }) |part| {
            if (part.len > 0) {
                vectors[vector_count] = .{ .base = part.ptr, .len = part.len };
                vector_count += 1;
            }
        }
        if (vector_count == 0) return true;
        const sent = self.descriptor.give(
            vectors[0..vector_count],
            &thread_state.stats.bytes_sent,
        ) orelse {
            self.is_failed = true;
            return false;
        };
        const waited = @min(self.pending.slice().len, sent);
        self.pending.skip(waited);
        return self.pending.append(.of(self), fresh[sent - waited ..]);
    }
};

// ---------------------------------------------------------------- context and BIO

var context: ?*c.SSL_CTX = null;
var method: ?*const c.BIO_METHOD = null;

/// Create the context and BIO method before any thread starts. Returns false if out of memory.
pub fn prepare() bool {
    if (method != null) return true;
    context = context orelse server_handshake.createContext() orelse return false;
    const made = c.BIO_meth_new(c.BIO_get_new_index() | c.BIO_TYPE_SOURCE_SINK, "edge") orelse {
        return false;
    };
    _ = c.BIO_meth_set_read(made, readBytes);
    _ = c.BIO_meth_set_write(made, writeBytes);
    _ = c.BIO_meth_set_ctrl(made, control);
    method = made;
    return true;
}

/// Create the TLS state for a client's connection, or return null if out of memory.
pub fn accept() ?*c.SSL {
    return c.SSL_new(context);
}

fn channelOf(bio: ?*c.BIO) *Channel {
    return @ptrCast(@alignCast(c.BIO_get_data(bio).?));
}

fn readBytes(bio: ?*c.BIO, to: [*c]u8, length: c_int) callconv(.c) c_int {
    const unread = &channelOf(bio).unread;
    if (unread.len == 0) {
        c.BIO_set_retry_read(bio);
        return -1;
    }
    const count = @min(unread.len, @as(usize, @intCast(length)));
    @memcpy(to[0..count], unread.*[0..count]);
    unread.* = unread.*[count..];
    return @intCast(count);
}

fn writeBytes(bio: ?*c.BIO, from: [*c]const u8, length: c_int) callconv(.c) c_int {
    c.BIO_clear_retry_flags(bio);
    return if (channelOf(bio).put(from[0..@intCast(length)])) length else -1;
}

fn control(_: ?*c.BIO, command: c_int, _: c_long, _: ?*anyopaque) callconv(.c) c_long {
    return @intFromBool(command == c.BIO_CTRL_FLUSH);
}
