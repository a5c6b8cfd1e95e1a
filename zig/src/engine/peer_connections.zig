//! Authentication of the connections between nodes.
//!
//! TLS verifies a peer's certificate chain. Python then checks each certificate once for
//! revocation, membership and role, and lists the result in the cluster table. An inbound
//! connection stays in its handshake phase until then. Connections in both directions end when
//! their certificate is delisted.

const std = @import("std");
const sys = @import("../sys.zig");
const request_events = @import("../proxy/request_events.zig");
const origin_tls = @import("../tls/origin_tls.zig");
const output = @import("../downstream/output.zig");
const pipeline = @import("../downstream/pipeline.zig");
const teardown = @import("../downstream/teardown.zig");
const Engine = @import("engine.zig").Engine;
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Fetches = @import("../upstream/fetch.zig").Fetches;
const Socket = @import("../downstream/socket.zig").Socket;
const Worker = @import("../downstream/thread_state.zig").Worker;

/// Give each thread a duplicate of the peer port's listening socket. Runs on Python's thread.
pub fn listen(engine: *Engine, listener: i32) error{System}!void {
    for (engine.threads) |thread| {
        const command = engine.createCommand(.listen_for_peers, 0, "") orelse return error.System;
        errdefer command.destroy();
        command.count = std.math.cast(u32, sys.duplicate(listener)) orelse return error.System;
        thread.commands.push(&command.node);
        thread.commands.wake();
    }
}

/// Load the files of the CA, the certificate and the key, whose paths are in that order.
pub fn loadCredentials(engine: *Engine, paths: [3][*:0]const u8) error{Invalid}!void {
    try engine.peer_credentials.load(
        .{ .authorities = paths[0], .certificate = paths[1], .key = paths[2] },
        null,
    );
}

/// Identify the node behind an established TLS connection. If that fails, close the socket or leave
/// it to `recheck`, and return false.
pub fn authenticate(worker: *Worker, socket: *Socket) bool {
    const ssl = socket.tls.?.ssl;
    if (worker.loop.cluster.identify(origin_tls.fingerprint(ssl))) |node| {
        socket.peer.node = node;
        if (node == 0) teardown.closeSocket(worker, socket);
        return node != 0;
    }
    if (socket.peer.awaits_verification) return false;
    socket.peer.awaits_verification = true;
    request_events.pushFetchEvent(&worker.loop, .{
        .fetch_event = .verify,
        .payload = origin_tls.peerCertificate(ssl),
    }) catch teardown.closeSocket(worker, socket);
    return false;
}

/// Apply a new cluster table to the thread's connections. Python closes the idle outbound ones.
pub fn recheck(worker: *Worker, fetches: *Fetches) void {
    const cluster = worker.loop.cluster;
    if (!cluster.uses_tls) return;
    for (0..worker.sockets.used) |index| {
        const socket = worker.sockets.at(index);
        if (!socket.isOpen() or
            !socket.peer.is_node or
            !(socket.tls orelse continue).is_established)
        {
            continue;
        }
        if (socket.phase != .handshake) {
            if (cluster.identify(origin_tls.fingerprint(socket.tls.?.ssl)) != socket.peer.node) {
                teardown.closeSocket(worker, socket);
            }
        } else if (authenticate(worker, socket)) {
            socket.phase = .http1;
            _ = pipeline.serveRequests(worker, socket);
            if (socket.isOpen()) output.proceed(worker, socket);
        }
    }
    var next = fetches.all.first;
    while (next) |node| : (next = node.next) {
        const fetch: *Fetch = @fieldParentPtr("in_all", node);
        if (fetch.origin.options.is_peer == 0) continue;
        const ssl = (fetch.connection orelse continue).transport.ssl orelse continue;
        if (cluster.identify(origin_tls.fingerprint(ssl)) orelse 0 != 0) continue;
        fetch.fail(.closed);
        fetch.queue();
    }
}
