//! From the socket to requests: receiving and pipelining.
//!
//! Owns: every recv and where received bytes wait. Never: what a request means (http/request.zig) or how
//! it is answered. Bytes after a body are the next request, never body, and never the other way round.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../bridge/types.zig");
const head_of = @import("../http/head.zig");
const request_of = @import("../http/request.zig");
const body = @import("body.zig");
const client = @import("../answers/client.zig");
const preface = @import("../net/preface.zig");
const output = @import("output.zig");
const hit = @import("../answers/hit.zig");
const worker_of = @import("worker.zig");
const connection_of = @import("connection.zig");
const Scheme = request_of.Scheme;
const Worker = worker_of.Worker;
const Connection = connection_of.Connection;
const Buffers = connection_of.Buffers;
const Channel = @import("../tls/channel.zig").Channel;
const Session = @import("../http2/session.zig").Session;
const http2_preface = @import("../http2/session.zig").preface;
const tls_receive_bytes = @import("../tls/channel.zig").receive_bytes;

/// An unfinished head is parsed again when it has a new line end or grew by this much.
const reparse_bytes = 256;

/// The socket is readable.
pub fn receive(worker: *Worker, connection: *Connection) void {
    if (connection.state == .lingering) return discard(worker, connection);
    const held = connection.input.length();
    const room = makeRoom(worker, connection) orelse return worker.close(connection);
    const limit = body.receiveLimit(connection, room.len);
    if (limit == 0) return output.proceed(worker, connection);
    const received = if (connection.tls) |channel| channel.receive(room) else sys.take(connection.fd, room[0..limit]);
    const count = switch (received) {
        .bytes => |count| count,
        .nothing => return if (!keepRest(worker, connection)) worker.close(connection),
        .end => return reachEnd(worker, connection),
        .failed => {
            const is_refused = if (connection.tls) |channel| channel.hasRefused() else false;
            return if (is_refused) worker.linger(connection) else worker.close(connection);
        },
    };
    // The handshake may have chosen HTTP/2.
    if (connection.session) |session| return session.take(room[0..count]);
    if (connection.tls == null) {
        types.bump(&worker.stats.bytes_received, count);
        connection.received += count;
    }
    connection.input.end += @intCast(count);
    switch (connection.state) {
        .head => if (held == 0 or connection.is_preface_due or isWorthParsing(connection, count)) {
            _ = takeRequests(worker, connection);
        } else {
            // Still the same unfinished line; only the buffer grew.
            _ = keepRest(worker, connection);
            return;
        },
        .handed_over, .answering, .answering_early => if (body.isOpen(connection)) body.deliver(worker, connection),
        .lingering => {},
    }
    if (connection.fd >= 0) output.proceed(worker, connection);
}

fn isWorthParsing(connection: *const Connection, count: usize) bool {
    const bytes = connection.input.slice();
    if (std.mem.indexOfScalar(u8, bytes[bytes.len - count ..], '\n') != null) return true;
    return bytes.len >= connection.parsed_length + reparse_bytes;
}

/// Where the next received bytes go: the shared buffer for a connection that holds nothing.
fn makeRoom(worker: *Worker, connection: *Connection) ?[]u8 {
    const in = &connection.input;
    if (in.length() == 0) {
        if (in.is_owned) worker.buffers.give(in.buffer);
        in.* = .{ .buffer = worker.shared };
        return worker.shared;
    }
    std.debug.assert(in.is_owned);
    if (connection.tls != null) return makeRoomForRecords(worker, in);
    if (in.end < in.buffer.len) return in.buffer[in.end..];
    const held = in.length();
    if (in.start > 0) {
        std.mem.copyForwards(u8, in.buffer[0..held], in.slice());
    } else {
        if (in.buffer.len == worker.buffers.large_bytes) return in.buffer[in.end..];
        const larger = worker.buffers.take(worker.buffers.large_bytes) orelse return null;
        @memcpy(larger[0..held], in.slice());
        worker.buffers.give(in.buffer);
        in.buffer = larger;
    }
    in.start = 0;
    in.end = @intCast(held);
    return in.buffer[held..];
}

/// TLS gives whole records, so it always gets the shared buffer, behind what waits.
fn makeRoomForRecords(worker: *Worker, in: *connection_of.Input) []u8 {
    const held = in.length();
    if (held + tls_receive_bytes > worker.shared.len) return in.buffer[0..0];
    @memcpy(worker.shared[0..held], in.slice());
    worker.buffers.give(in.buffer);
    in.* = .{ .buffer = worker.shared, .end = @intCast(held) };
    return worker.shared[held..];
}

/// Leftover bytes leave the shared buffer; an empty connection gives its own buffer back.
pub fn keepRest(worker: *Worker, connection: *Connection) bool {
    const in = &connection.input;
    const held = in.length();
    if (held == 0) {
        if (in.is_owned) worker.buffers.give(in.buffer);
        in.* = .{};
        return true;
    }
    if (in.is_owned) return true;
    const own = worker.buffers.take(held) orelse return false;
    @memcpy(own[0..held], in.slice());
    in.* = .{ .buffer = own, .end = @intCast(held), .is_owned = true };
    return true;
}

/// The client has shut its side, or is gone: TCP does not tell which.
fn reachEnd(worker: *Worker, connection: *Connection) void {
    connection.at_end = true;
    switch (connection.state) {
        .head, .lingering => return worker.close(connection),
        .handed_over => if (body.isOpen(connection)) worker.close(connection) else output.sendAhead(worker, connection),
        // Without the rest of its request an answer is worth nothing. Else the kernel will say so when
        // nobody takes the bytes.
        .answering, .answering_early => if (body.isOpen(connection)) worker.close(connection) else output.proceed(worker, connection),
    }
}

/// The client has shut its side while nobody reads: its request is broken off, unless what is unread may be all
/// that it had to say.
pub fn noticeEnd(worker: *Worker, connection: *Connection) void {
    if (!body.isOpen(connection)) return reachEnd(worker, connection);
    if (!body.mayEnd(connection)) return worker.close(connection);
    connection.is_end_noticed = true;
    output.updateInterest(worker, connection);
}

/// Reads and drops input after the last answer, within bounds of time: who sends a large body and only then
/// reads would lose the answer to a reset.
pub fn discard(worker: *Worker, connection: *Connection) void {
    connection.input.skip(connection.input.length());
    _ = keepRest(worker, connection);
    connection.deadline_ms = @min(worker.now_ms + worker_of.linger_silence_ms, connection.window_ms);
    const result = sys.receive(connection.fd, worker.shared);
    if (result < 0 and sys.errno() == sys.errno_again) return;
    if (result <= 0) worker.close(connection);
}

/// Parses and answers requests from the buffered input until one has to wait or the batch is full.
/// True: something was taken, so that there may be something to send.
pub fn takeRequests(worker: *Worker, connection: *Connection) bool {
    var is_taken = false;
    while (connection.state == .head and !connection.close_after and connection.input.length() > 0) {
        if (worker.batch_count == worker_of.batch_count_max) break;
        if (worker.out_length > worker_of.out_bytes / 2) break;
        if (connection.is_preface_due and !takePreface(worker, connection)) return connection.close_after;
        if (connection.is_fresh) switch (recognise(worker, connection)) {
            .http1 => {},
            .undecided => break,
            .other => return true,
        };
        const request = &worker.request;
        const bytes = connection.input.slice();
        switch (head_of.parse(bytes, worker.limits, &worker.fields, &request.head)) {
            .incomplete => {
                connection.parsed_length = @intCast(bytes.len);
                break;
            },
            .rejected => |status| hit.refuse(worker, connection, status),
            .complete => |length| {
                connection.parsed_length = 0;
                connection.head_started = false;
                const status = request_of.interpret(request);
                connection.input.skip(length);
                if (status != 0) {
                    hit.refuse(worker, connection, status);
                } else hit.answerRequest(worker, connection, request);
            },
        }
        is_taken = true;
    }
    return is_taken;
}

const Language = enum { http1, undecided, other };

/// The first byte of a connection says whether it is TLS (RFC 8446 section 5.1: type 22, a handshake), which no
/// method begins with; without a certificate it is a malformed request. HTTP/2 has a preface that no request of
/// HTTP/1.1 begins with (RFC 9113 section 3.4). `other`: the bytes were taken.
fn recognise(worker: *Worker, connection: *Connection) Language {
    const bytes = connection.input.slice();
    if (bytes.len == 0) return .undecided;
    const preface_length = @min(bytes.len, http2_preface.len);
    const is_http2 = std.mem.eql(u8, bytes[0..preface_length], http2_preface[0..preface_length]);
    if (is_http2 and preface_length < http2_preface.len) return .undecided;
    connection.is_fresh = false;
    if (is_http2) {
        if (Session.begin(worker, connection)) connection.session.?.take(bytes) else connection.is_broken = true;
    } else if (bytes[0] == 22 and worker.credentials.find("") != null) {
        if (!Channel.begin(worker, connection, bytes)) connection.is_broken = true;
    } else return .http1;
    connection.input.skip(bytes.len);
    _ = keepRest(worker, connection);
    return .other;
}

/// The header of the PROXY protocol, which comes before the first request. True: it was there.
fn takePreface(worker: *Worker, connection: *Connection) bool {
    switch (preface.parse(connection.input.slice())) {
        .incomplete => return false,
        .malformed => {
            hit.refuse(worker, connection, 400);
            return false;
        },
        .complete => |found| {
            connection.is_preface_due = false;
            connection.input.skip(found.length);
            const named = found.client orelse return true;
            const scheme: Scheme = if (named.is_secure) .https else .http;
            client.introduce(connection, worker.slab, named.address, named.port, scheme);
            return true;
        },
    }
}
