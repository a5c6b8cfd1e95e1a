//! Limits how many requests of one client may wait for an origin at the same time
//! (`site.limits.client_in_flight_max`).
//!
//! A request counts until its miss finishes, even if its client has left. A client
//! therefore gains nothing by cancelling requests. Addresses are grouped as in
//! rules/rate_limit.zig. A WebSocket counts only during its handshake; see long_lived.zig.

const std = @import("std");
const rate_limit = @import("../rules/rate_limit.zig");
const Input = @import("state/input.zig").Input;
const Share = @import("../shared/limits/client_counts.zig").Share;

/// The counters of concurrent requests in which one request is included: one for its client's
/// address, and one for each network that contains it. Empty if the request is not counted.
pub const Shares = []const Share;

/// Count a request that needs an origin toward its client's limit on concurrent requests, and
/// record the counters in `held`. Returns false if the client is at that limit. A request that is
/// already counted is not counted again.
pub fn tryEnter(held: *Shares, input: *Input) error{OutOfMemory}!bool {
    // A peer's request was counted by the node that its client is connected to.
    if (held.len > 0 or input.is_background or input.isForPeer()) return true;
    const snapshot = input.snapshot;
    var rules = snapshot.decision.actions(.in_flight_limit, null);
    const rule = rules.next() orelse return true;

    const event = &input.event.event;
    const site_id = snapshot.table.findHost(snapshot.request.authority.slice()).siteId();
    const name = std.mem.toBytes(site_id) ++ event.client_address;
    const scopes = rate_limit.clientScopes(event.client_family);
    const shares = try input.arena.allocator().alloc(Share, scopes.len);
    for (scopes, shares) |scope, *share| share.* = .{
        .key = input.loop().slab.hashKey(name[0 .. @sizeOf(u64) + scope.prefix_bytes]).lo,
        .limit = rule.count_max *| scope.client_count,
    };
    if (!try input.loop().shared.client_counts.tryAdd(shares)) return false;
    held.* = shares;
    return true;
}

/// Stop counting a request toward its client's limit on concurrent requests. Does nothing if it is
/// not counted.
pub fn leave(held: *Shares, input: *const Input) void {
    if (held.len > 0) input.loop().shared.client_counts.remove(held.*);
    held.* = &.{};
}
