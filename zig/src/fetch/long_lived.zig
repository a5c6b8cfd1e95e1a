//! Responses that may never end: tunnels such as WebSocket connections, and live streams.
//!
//! Neither counts toward the origin's connection limit, so that they cannot starve ordinary
//! requests. They count toward a limit of their own (shared/limits/fair_slots.zig).
//! downstream/tunnel.zig relays the traffic of a tunnel.
//!
//! A response is a live stream from its start if its media type says so. Any other response without
//! a length becomes one when it would otherwise time out between two parts of its body.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const http_headers = @import("../http/headers.zig");
const fair_slots = @import("../shared/limits/fair_slots.zig");
const response_commands = @import("../downstream/response_commands.zig");
const upgrade = @import("../http/proxying/upgrade.zig");
const client_limit = @import("client_limit.zig");
const failure = @import("failure.zig");
const report = @import("report.zig");
const request_headers = @import("forwarding/request_headers.zig");
const Error = @import("state/error.zig").Error;
const Headers = http_headers.Headers;
const Lease = @import("state/lease.zig").Lease;
const Miss = @import("miss.zig").Miss;
const Scratch = @import("../http/scratch.zig").Scratch;
const Socket = @import("../downstream/socket.zig").Socket;

/// Whether the request is for a protocol upgrade, such as to WebSocket, although the limit on such
/// connections is reached. It can then be rejected without contacting the origin.
pub fn exceedsTunnelLimit(miss: *const Miss) bool {
    if (!miss.input.snapshot.request.is_upgrade) return false;
    var slot = slotFor(miss);
    return !miss.loop().shared.tunnels.isAvailable(&slot, miss.input.snapshot.settings.tunnels_max);
}

pub fn rejectTunnel(miss: *Miss, scratch: *Scratch) Error!void {
    try failure.reject(miss, scratch, .tunnels_full);
}

/// Whether the client would mistake an ordinary response for an accepted WebSocket handshake. In
/// HTTP/2 and HTTP/3, every 2xx means that (RFC 8441 section 5, RFC 9220 section 3).
pub fn wouldOpenTunnel(miss: *const Miss, status: u16) bool {
    if (!miss.input.snapshot.request.is_upgrade or status / 100 != 2) return false;
    return (miss.client() orelse return false).link.carrier == .stream;
}

/// Forward the origin's 101 (Switching Protocols) response with these headers, and from then on
/// relay bytes between the client and the origin in both directions.
pub fn openTunnel(miss: *Miss, scratch: *Scratch, headers: Headers) Error!void {
    const loop = miss.loop();
    const fetch = miss.fetch.?;
    // Forwarding an interim response may have closed the client.
    if (!miss.hasClient()) return miss.finish();
    const connection = fetch.connection orelse return failure.respond(miss, scratch, fetch.cause());
    const settings = miss.input.snapshot.settings;
    const accepted = try findAccepted(miss, scratch) orelse
        return failure.respond(miss, scratch, .invalid);
    const upgraded = try request_headers.withUpgrade(scratch, headers, accepted);
    const own = try upgraded.serialize(scratch);
    const lines = try scratch.concat(&.{ miss.authorization.cookies, own });
    if (lines.len > abi_types.response_headers_bytes_max) return error.OutOfMemory;
    const has_revoked = acquire(miss, &loop.shared.tunnels, settings.tunnels_max) catch {
        return rejectTunnel(miss, scratch);
    };
    abi_types.bump(&loop.stats.tunnels_dropped, @intFromBool(has_revoked));
    abi_types.bump(&loop.stats.tunnels_joined, 1);
    report.recordResponse(
        miss,
        &.{
            .kind = .respond,
            .request = miss.downstream.request_id,
            .response = std.mem.zeroInit(abi_types.Response, .{
                .status = 101,
                .outcome = abi_types.Outcome.bypass,
            }),
        },
        miss.cache.reason,
    );
    const origin = try connection.transport.detach(
        fetch.fetches.pool.epoll,
        fetch.allocator(),
        &fetch.reading.body,
    );
    client_limit.leave(&miss.client_shares, &miss.input);
    response_commands.beginTunnel(miss.input.context.worker, miss.downstream.exchange.?, .{
        .origin = origin,
        .headers = lines,
        .early_bytes = fetch.reading.body.items,
        .idle_ms = settings.tunnel_idle_ms,
        .is_websocket = upgrade.isWebSocket(accepted),
    });
    miss.endFetch();
    miss.enter(.tunneling);
}

/// Return the protocols that the origin has switched to, or null if its 101 is invalid.
fn findAccepted(miss: *const Miss, scratch: *Scratch) Scratch.Error!?[]const u8 {
    const fetch, const request = .{ miss.fetch.?, &miss.input.snapshot.request };
    // The rest of a request body would be taken for the new protocol.
    if (!fetch.hasSentRequest()) return null;
    const response = try Headers.parse(scratch, fetch.reading.head.lines);
    // For an HTTP/2 or HTTP/3 client, this node has generated Sec-WebSocket-Key, so it must also
    // check the origin's reply to it.
    if (miss.downstream.exchange.?.link.carrier == .stream) {
        const key = request.valueNamed("sec-websocket-key") orelse return null;
        const accept = response.first("sec-websocket-accept") orelse return null;
        if (!std.mem.eql(u8, accept, &upgrade.computeAccept(key))) return null;
    }
    return upgrade.findAccepted(request.value(.upgrade), response);
}

/// Treat a response as a live stream if its origin has paused for so long that it would time out.
/// It then gets the longer timeout of streams. Returns false if it has not paused, or if the limit
/// on streams is reached.
pub fn admitIfSilent(miss: *Miss) bool {
    if (!miss.fetch.?.is_silent or miss.lease != null) return false;
    const exchange = miss.client() orelse return false;
    // This client has probably left, and no send would reveal that.
    if (Socket.of(exchange.link)) |socket| if (socket.inflow != .open) return false;
    if (!admitStream(miss)) return false;
    miss.releaseOriginSlot();
    return true;
}

/// Count a response as a live stream, such as server-sent events, toward the origin's separate
/// limit on streams, and give it the longer idle timeout of streams. Returns false if that limit is
/// reached.
pub fn admitStream(miss: *Miss) bool {
    const fetch = miss.fetch.?;
    const has_revoked = acquire(miss, &fetch.origin.streams, fetch.origin.streamsMax()) catch {
        return false;
    };
    abi_types.bump(&fetch.stats().connections_preempted, @intFromBool(has_revoked));
    const idle_ms = miss.input.snapshot.settings.tunnel_idle_ms;
    fetch.body_timeout_ms = @max(fetch.body_timeout_ms, idle_ms);
    miss.downstream.exchange.?.on_half_close = .abort;
    return true;
}

fn slotFor(miss: *const Miss) fair_slots.Slot {
    const exchange = miss.downstream.exchange.?;
    return .init(miss.downstream.request_id, exchange.client.address, exchange.attribution.row);
}

/// Take one of the limited places for tunnels or live streams in `pool`. If the pool is full,
/// another request may be aborted to share it fairly. Returns whether that has happened.
fn acquire(
    miss: *Miss,
    pool: *fair_slots.FairSlots,
    count_max: u32,
) error{ Full, OutOfMemory }!bool {
    const lease = try miss.input.arena.allocator().create(Lease);
    lease.* = .{ .pool = pool, .slot = slotFor(miss), .origin = miss.fetch.?.origin };
    const victim = try pool.acquire(&lease.slot, count_max);
    miss.lease = lease;
    lease.origin.beginRequest();
    const shared = miss.loop().shared;
    shared.abort(shared, victim orelse return false);
    return true;
}
