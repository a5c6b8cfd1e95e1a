//! Enforces `site.limits.client_in_flight_max`.
//!
//! A request counts until its miss finishes, even if its client has left. A client
//! therefore gains nothing by cancelling requests. Addresses are grouped as in
//! rules/rate_limit.zig. A WebSocket counts only during its handshake; see long_lived.zig.

const std = @import("std");
const rate_limit = @import("../rules/rate_limit.zig");
const Miss = @import("miss.zig").Miss;
const Share = @import("../shared/limits/client_counts.zig").Share;

/// The client and the networks in which a miss is counted; empty if it is not counted.
pub const Shares = []const Share;

/// Count a request that needs an origin, or return false if its client is at the limit. Idempotent.
pub fn tryEnter(miss: *Miss) error{OutOfMemory}!bool {
    // A peer's request was counted by the node that its client is connected to.
    if (miss.client_shares.len > 0 or miss.input.is_background or miss.input.isForPeer()) {
        return true;
    }
    const snapshot = miss.input.snapshot;
    var rules = snapshot.decision.actions(.in_flight_limit, null);
    const rule = rules.next() orelse return true;

    const event = &miss.input.event.event;
    const site_id = snapshot.table.findHost(snapshot.request.authority.slice()).siteId();
    const name = std.mem.toBytes(site_id) ++ event.client_address;
    const scopes = rate_limit.clientScopes(event.client_family);
    const shares = try miss.input.arena.allocator().alloc(Share, scopes.len);
    for (scopes, shares) |scope, *share| share.* = .{
        .key = miss.loop().slab.hashKey(name[0 .. @sizeOf(u64) + scope.prefix_bytes]).lo,
        .limit = rule.count_max *| scope.client_count,
    };
    if (!try miss.loop().shared.client_counts.tryAdd(shares)) return false;
    miss.client_shares = shares;
    return true;
}

/// Call this before sending to the client. Once it has the whole response, its next request may
/// reach another thread before this miss has finished.
pub fn leaveIfFetched(miss: *Miss) void {
    if ((miss.fetch orelse return).phase == .done and miss.slices.transfer == null) leave(miss);
}

/// Stop counting the request. Idempotent.
pub fn leave(miss: *Miss) void {
    if (miss.client_shares.len > 0) miss.loop().shared.client_counts.remove(miss.client_shares);
    miss.client_shares = &.{};
}
