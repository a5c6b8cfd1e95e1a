//! The first bytes of a socket: for whom it speaks, whether by TLS, and which HTTP.
//!
//! Owns: the phases of a socket before `http1` or `http2`. Never: a request. Why above the protocols: so that none of
//! them has to know another one.

const std = @import("std");
const preface = @import("../net/proxy_protocol.zig");
const hit = @import("../proxy/hit.zig");
const ending = @import("../downstream/teardown.zig");
const input = @import("../downstream/input.zig");
const output = @import("../downstream/output.zig");
const pipeline = @import("../downstream/pipeline.zig");
const http2 = @import("../http2/session.zig");
const Channel = @import("../tls/channel.zig").Channel;
const Socket = @import("../downstream/socket.zig").Socket;
const Worker = @import("../downstream/worker.zig").Worker;

/// Such a socket is readable.
pub fn receive(worker: *Worker, socket: *Socket) void {
    if (worker.tls.isBusy()) return; // it stays readable
    const received = input.read(worker, socket);
    if (socket.phase == .handshake) {
        const channel = socket.tls.?;
        if (received == .failed and channel.hasRefused()) return ending.linger(worker, socket);
        if (channel.is_established and (received == .bytes or received == .nothing)) {
            socket.link.awaited = .nothing;
            socket.link.deadline_ms = worker.turn.now_ms + worker.options.idle_timeout_ms;
            if (channel.speaksHttp2()) return beginHttp2(worker, socket);
            socket.phase = .http1;
        }
    } else if (received == .bytes) {
        if (socket.phase == .preface) takePreface(worker, socket);
        if (socket.phase == .fresh) switch (recognise(worker, socket.link.input.slice())) {
            .undecided => {},
            .http1 => socket.phase = .http1,
            .http2 => return beginHttp2(worker, socket),
            .tls => if (!beginTls(worker, socket)) return ending.closeSocket(worker, socket),
        };
        _ = pipeline.takeRequests(worker, socket);
        return output.proceed(worker, socket);
    }
    input.take(worker, socket, received);
}

/// The header of the PROXY protocol, which comes before anything else.
fn takePreface(worker: *Worker, socket: *Socket) void {
    const exchange = socket.exchange.?;
    switch (preface.parse(socket.link.input.slice())) {
        .incomplete => {},
        .malformed => {
            socket.phase = .http1;
            hit.refuse(&worker.turn, exchange, 400);
        },
        .complete => |found| {
            socket.phase = .fresh;
            socket.link.input.skip(found.length);
            const named = found.client orelse return;
            socket.peer.client = .at(named.address, worker.turn.slab);
            socket.peer.port = named.port;
            socket.peer.scheme = if (named.is_secure) .https else .http;
            exchange.client = socket.peer.client;
        },
    }
}

/// The first byte of a connection says whether it is TLS (RFC 8446 section 5.1: type 22, a handshake), which no
/// method begins with; without a certificate it is a malformed request. HTTP/2 has a preface that no request of
/// HTTP/1.1 begins with (RFC 9113 section 3.4).
fn recognise(worker: *const Worker, bytes: []const u8) enum { undecided, http1, http2, tls } {
    if (std.mem.startsWith(u8, bytes, http2.preface)) return .http2;
    if (std.mem.startsWith(u8, http2.preface, bytes)) return .undecided;
    return if (bytes[0] == 22 and worker.tls.credentials.findFirstContext() != null) .tls else .http1;
}

fn beginTls(worker: *Worker, socket: *Socket) bool {
    const link = &socket.link;
    const channel = Channel.create(&worker.tls, &socket.descriptor) orelse return false;
    socket.tls = channel;
    socket.phase = .handshake;
    socket.peer.scheme = .https;
    // A slow handshake is a slow head.
    link.awaited = .head;
    link.deadline_ms = worker.turn.now_ms + worker.options.header_timeout_ms;
    defer worker.buffers.clear(&link.input);
    return channel.begin(link.input.slice());
}

fn beginHttp2(worker: *Worker, socket: *Socket) void {
    if (!http2.Session.begin(worker, socket)) return ending.closeSocket(worker, socket);
    const in = &socket.link.input;
    if (in.length() > 0) http2.Session.of(socket).take(in.slice());
    worker.buffers.clear(in);
}
