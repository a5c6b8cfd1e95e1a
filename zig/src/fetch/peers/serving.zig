//! The exceptions that apply to a miss whose request comes from a peer. It continues
//! proxy/peer_requests.zig, and drivers/peer_client.zig acts on it.

const std = @import("std");
const sys = @import("../../sys.zig");
const cache_control = @import("../../http/caching/cache_control.zig");
const peer_protocol = @import("../../http/peer_protocol.zig");
const request = @import("request.zig");
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Headers = @import("../../http/headers.zig").Headers;
const Input = @import("../state/input.zig").Input;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// Whether the sender has other rules for the site, or has derived another cache key.
pub fn disagrees(input: *const Input) bool {
    return !input.from_peer.mayHit(input.snapshot.settings, input.primaryKey());
}

/// Whether the request is from a peer, and this node must not fetch what its cache lacks.
pub fn isCacheOnly(input: *const Input) bool {
    const operation = input.from_peer.operation orelse return false;
    return operation == .lookup or request.routeOf(input).is_origin_unreachable;
}

/// Return the result to state in a response from the origin or from the cache.
pub fn findResult(input: *const Input, cache: *const CacheUse) peer_protocol.Result {
    const loop = input.loop();
    const is_uncacheable = cache.is_used and
        loop.shared.cache_locks.uncacheableForMs(cache.key, loop.now_ms) > 0;
    return if (is_uncacheable or input.from_peer.is_uncacheable) .uncacheable else .plain;
}

/// Whether the origin has addressed any of `headers` to one client.
pub fn hasPrivateHeaders(
    input: *const Input,
    scratch: *Scratch,
    headers: Headers,
) Scratch.Error!bool {
    const targets = input.snapshot.settings.policy.targets;
    const directives = try cache_control.ofResponse(scratch, headers, targets);
    return headers.has("set-cookie") or headers.hasAny(try directives.unstorableNames(scratch));
}

/// Whether connecting to the origin takes so long that the peer should try its next source.
pub fn shouldGiveUp(input: *const Input, origin_fetch: ?*const Fetch) bool {
    const fetch = origin_fetch orelse return false;
    const loop = input.loop();
    if (input.from_peer.operation == .relay or fetch.received_bytes > 0) return false;
    const elapsed_ms = (loop.now_us -| fetch.started_us) / std.time.us_per_ms;
    if (elapsed_ms < loop.cluster.rules.connect_timeout_ms) return false;
    if (fetch.connection) |connection| return sys.isRetransmitting(connection.transport.fd);
    return fetch.phase == .dialing;
}
