//! Decides how a miss is handled differently if its request comes from another node of the cluster.
//! This continues proxy/peer_requests.zig, and drivers/peer_client.zig acts on the decisions.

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

/// Whether a request is from another node that has different rules for the site, or has computed a
/// different cache key. Such a request must be declined, because the response might not fit it.
pub fn disagrees(input: *const Input) bool {
    return !input.from_peer.mayHit(input.snapshot.settings, input.primaryKey());
}

/// Whether a request from another node may be served only from the cache. That is so if the peer
/// wants only a cached copy, or if this node cannot reach the origin.
pub fn isCacheOnly(input: *const Input) bool {
    const operation = input.from_peer.operation orelse return false;
    return operation == .lookup or request.routeOf(input).is_origin_unreachable;
}

/// Return the result that this node reports to a peer along with a response. It is `uncacheable` if
/// the peer should send further requests for the key directly to the origin, and otherwise `plain`.
pub fn findResult(input: *const Input, cache: *const CacheUse) peer_protocol.Result {
    const loop = input.loop();
    const is_uncacheable = cache.is_used and
        loop.shared.cache_locks.uncacheableForMs(cache.key, loop.now_ms) > 0;
    return if (is_uncacheable or input.from_peer.is_uncacheable) .uncacheable else .plain;
}

/// Whether a response has headers that are meant for one client only: Set-Cookie, or one that
/// Cache-Control excludes from storage, as in `private="X-User"`.
pub fn hasPrivateHeaders(
    input: *const Input,
    scratch: *Scratch,
    headers: Headers,
) Scratch.Error!bool {
    const targets = input.snapshot.settings.policy.targets;
    const directives = try cache_control.ofResponse(scratch, headers, targets);
    return headers.has("set-cookie") or headers.hasAny(try directives.unstorableNames(scratch));
}

/// Whether this node should decline a peer's request because it has been unable to connect to the
/// origin for too long. The peer can then try another node, or the origin itself.
pub fn shouldGiveUp(input: *const Input, origin_fetch: ?*const Fetch) bool {
    const fetch = origin_fetch orelse return false;
    const loop = input.loop();
    if (input.from_peer.operation == .relay or fetch.received_bytes > 0) return false;
    const elapsed_ms = (loop.now_us -| fetch.started_us) / std.time.us_per_ms;
    if (elapsed_ms < loop.cluster.rules.connect_timeout_ms) return false;
    if (fetch.connection) |connection| return sys.isRetransmitting(connection.transport.fd);
    return fetch.phase == .dialing;
}
