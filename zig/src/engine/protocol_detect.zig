//! Protocol detection on a new connection: PROXY protocol header, TLS, and HTTP/1.1 or HTTP/2.
//!
//! It handles the socket phases before `http1` and `http2`, so that no protocol depends on another.

const std = @import("std");
const proxy_protocol = @import("../net/proxy_protocol.zig");
const synthetic = @import("../proxy/synthetic.zig");
const teardown = @import("../downstream/teardown.zig");
const input = @import("../downstream/input.zig");
const output = @import("../downstream/output.zig");
const pipeline = @import("../downstream/pipeline.zig");
const http2_session = @import("../http2/session.zig");
const peer_connections = @import("peer_connections.zig");
const server_connection = @import("../tls/server_connection.zig");
const Channel = server_connection.Channel;
const Socket = @import("../downstream/socket.zig").Socket;
const Worker = @import("../downstream/thread_state.zig").Worker;

/// Read from a socket whose protocol is not yet known, and advance detection or the TLS handshake.
pub fn receive(worker: *Worker, socket: *Socket) void {
    if (worker.tls.isBusy()) return; // The socket stays readable.
    const received = input.read(worker, socket);
    if (socket.phase == .handshake) {
        const channel = socket.tls.?;
        if (received == .failed and channel.hasRejectedClient()) {
            return teardown.linger(worker, socket);
        }
        if (channel.is_established and (received == .bytes or received == .nothing)) {
            socket.link.awaited = .nothing;
            socket.link.deadline_ms = worker.loop.now_ms + worker.options.idle_timeout_ms;
            if (channel.isHttp2()) return beginHttp2(worker, socket);
            if (!socket.peer.is_node or peer_connections.authenticate(worker, socket)) {
                socket.phase = .http1;
            }
            if (!socket.isOpen() or socket.phase == .closing) return;
        }
    } else if (received == .bytes) {
        if (socket.phase == .proxy_header) parseProxyHeader(worker, socket);
        if (socket.phase == .fresh) switch (detect(worker, socket)) {
            .undecided => {},
            .http1 => socket.phase = .http1,
            .http2 => return beginHttp2(worker, socket),
            .tls => if (!beginTls(worker, socket)) return teardown.closeSocket(worker, socket),
        };
        _ = pipeline.serveRequests(worker, socket);
        return if (socket.isOpen()) output.proceed(worker, socket);
    }
    input.take(worker, socket, received);
}

/// Parse the PROXY protocol header, which precedes all other bytes.
fn parseProxyHeader(worker: *Worker, socket: *Socket) void {
    const exchange = socket.exchange.?;
    switch (proxy_protocol.parse(socket.link.input.slice())) {
        .incomplete => {},
        .malformed => {
            socket.phase = .http1;
            synthetic.reject(&worker.loop, exchange, 400);
        },
        .complete => |found| {
            socket.phase = .fresh;
            socket.link.input.skip(found.length);
            const named = found.client orelse return;
            socket.peer.client = .at(named.address, worker.loop.slab);
            socket.peer.port = named.port;
            socket.peer.scheme = if (named.is_secure) .https else .http;
            exchange.client = socket.peer.client;
        },
    }
}

/// Identify the protocol from the first bytes. TLS starts with record type 22 (RFC 8446 section
/// 5.1), which starts no HTTP method; without a certificate, it is treated as a malformed request.
/// No HTTP/1.1 request starts with the HTTP/2 connection preface (RFC 9113 section 3.4).
fn detect(worker: *const Worker, socket: *const Socket) enum { undecided, http1, http2, tls } {
    if (socket.peer.is_node) {
        return if (worker.loop.cluster.uses_tls) .tls else .http1;
    }
    const bytes = socket.link.input.slice();
    if (std.mem.startsWith(u8, bytes, http2_session.preface)) return .http2;
    if (std.mem.startsWith(u8, http2_session.preface, bytes)) return .undecided;
    if (bytes[0] == 22 and worker.tls.credentials.isEnabled()) return .tls;
    return .http1;
}

fn beginTls(worker: *Worker, socket: *Socket) bool {
    const link = &socket.link;
    const ssl = if (socket.peer.is_node)
        worker.tls.peer_credentials.accept()
    else
        server_connection.accept();
    const channel = Channel.create(
        link.memory,
        &worker.tls,
        &socket.descriptor,
        ssl orelse return false,
    ) orelse return false;
    socket.tls = channel;
    socket.phase = .handshake;
    socket.peer.scheme = .https;
    // The header timeout also covers the handshake.
    link.awaited = .head;
    link.deadline_ms = worker.loop.now_ms + worker.options.header_timeout_ms;
    defer worker.buffers.clear(&link.input);
    return channel.begin(link.input.slice());
}

fn beginHttp2(worker: *Worker, socket: *Socket) void {
    if (!http2_session.Session.begin(worker, socket)) return teardown.closeSocket(worker, socket);
    const in = &socket.link.input;
    if (in.length() > 0) http2_session.Session.of(socket).take(in.slice());
    worker.buffers.clear(in);
}
