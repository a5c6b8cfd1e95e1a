//! Enforces `site.limits.client_in_flight_max`.
//!
//! A request counts until the last fetch that it has caused ends, even if its client has left. A client
//! therefore gains nothing by cancelling requests. Addresses are grouped as in rules/rate_limit.zig.

const std = @import("std");
const rate_limit = @import("../rules/rate_limit.zig");
const Miss = @import("miss.zig").Miss;
const Share = @import("../shared/client_counts.zig").Share;

const allocator = std.heap.c_allocator;

/// One counted request. The misses that refer to it belong to the same thread.
pub const Ticket = struct {
    reference_count: u32 = 1,
    shares: [Share.count_max]Share = undefined,
    share_count: usize,
};

/// Count a request that needs an origin, or return false if its client is at the limit. Idempotent.
pub fn tryEnter(miss: *Miss) error{OutOfMemory}!bool {
    // A peer's request was counted by the node that its client is connected to.
    if (miss.client_ticket != null or miss.is_background or miss.admission.is_from_peer) return true;
    const snapshot = miss.snapshot;
    var rules = snapshot.decision.actions(.in_flight_limit, null);
    const rule = rules.next() orelse return true;

    const event = &miss.event.?.event;
    const site_id = snapshot.table.findHost(snapshot.request.authority.slice()).siteId();
    const name = std.mem.toBytes(site_id) ++ event.client_address;
    const scopes = rate_limit.clientScopes(event.client_family);
    const ticket = try allocator.create(Ticket);
    defer if (miss.client_ticket == null) allocator.destroy(ticket);
    ticket.* = .{ .share_count = scopes.len };
    const shares = ticket.shares[0..scopes.len];
    for (scopes, shares) |scope, *share| share.* = .{
        .key = miss.loop().slab.hashKey(name[0 .. @sizeOf(u64) + scope.prefix_bytes]).lo,
        .limit = rule.count_max *| scope.client_count,
    };
    if (!try miss.loop().shared.client_counts.tryAdd(shares)) return false;
    miss.client_ticket = ticket;
    return true;
}

/// Keep the request of `parent` counted until `child`, which fetches for it, has also finished.
pub fn inherit(child: *Miss, parent: *const Miss) void {
    child.client_ticket = parent.client_ticket orelse return;
    child.client_ticket.?.reference_count += 1;
}

/// Idempotent.
pub fn leave(miss: *Miss) void {
    const ticket = miss.client_ticket orelse return;
    miss.client_ticket = null;
    ticket.reference_count -= 1;
    if (ticket.reference_count > 0) return;
    miss.loop().shared.client_counts.remove(ticket.shares[0..ticket.share_count]);
    allocator.destroy(ticket);
}
