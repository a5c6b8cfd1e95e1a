//! Checks that no response is older than its origin and the site allow (RFC 9111 section 4.2).
//!
//! The age of a response is the time since an origin last sent a byte of a response for its
//! representation, to any node. It is a lower bound of the real age, which starts only on arrival
//! if the origin is slow (docs/development/decisions/0349-clock-skew.md).

const std = @import("std");
const content = @import("content.zig");
const http1 = @import("http1.zig");
const node = @import("node.zig");
const world = @import("world.zig");
const Representation = content.Representation;
const Request = @import("request.zig").Request;
const Resource = content.Resource;

/// A thread reads the clock once per iteration, and may then be preempted.
const tolerance_us = 100 * world.ms;
/// An image arrives only when Python has replied, or after the site's `wait` and a margin of 2 s.
const conversion_us = 3 * world.second;
/// A representation with this version stands for all versions.
pub const any_version = std.math.maxInt(u64);

var confirmed_us: std.AutoHashMapUnmanaged(Representation, u64) = .empty;

/// Record that an origin is sending a response which may renew this representation.
pub fn confirm(representation: Representation) void {
    world.must(confirmed_us.put(world.allocator, representation, world.now_us));
}

/// Whether a request may get this representation, in a response with this head.
pub fn allows(request: *const Request, received: Representation, head: *const http1.Head) bool {
    var any = received;
    any.version = any_version;
    const since_us = @max(confirmed_us.get(received) orelse 0, confirmed_us.get(any) orelse 0);
    const resource = request.resource;
    const delay_us: u64 = if (resource.properties.extension == .png) conversion_us else 0;
    if (request.started_us <= since_us + delay_us + usableUs(resource) + tolerance_us) return true;
    world.count("expired responses", 1);
    if (resource.hasDirective("no-cache")) return false;
    if (request.accepts_stale or isPaidByBudget(request, head)) return true;
    // A failure allows a stale response, which must not be reported as a hit.
    return world.scenario.hasFaults() and !head.has("x-cache", "HIT");
}

/// Whether a staleness budget has paid for a response. A node does not show that a peer has.
fn isPaidByBudget(request: *const Request, head: *const http1.Head) bool {
    const status = head.get("cache-status") orelse "";
    const is_shown = std.mem.find(u8, status, "detail=stale-by-budget") != null;
    return (is_shown or node.all.len > 1) and countPaidResponses() > request.paid_count;
}

/// Return the number of stale responses that the budgets of all nodes have paid for.
pub fn countPaidResponses() u64 {
    var count: u64 = 0;
    for (node.all) |*each| {
        for (each.engine.shared.staleness.budgets.values()) |budget| count += budget.prepaid_count;
    }
    return count;
}

/// Return how long a response may be served without waiting for the origin.
fn usableUs(resource: *const Resource) u64 {
    if (resource.hasDirective("no-cache") or resource.isPrivate()) return 0;
    // Without max-age, the TTL is Expires minus Date. With a correct Date, that is up to 2 s.
    const expires_s: u64 = if (resource.has_had_old_date) std.math.maxInt(u32) else 2;
    var ttl_s = findSeconds(resource, "max-age=") orelse expires_s;
    var stale_s = findSeconds(resource, "stale-while-revalidate=") orelse 0;
    // The site's TTL rule; see tests/engine/sim/sites.py.
    if (std.mem.eql(u8, resource.properties.directory, "ttl")) ttl_s, stale_s = .{ 1, 3 };
    return (ttl_s + stale_s) * world.second;
}

fn findSeconds(resource: *const Resource, prefix: []const u8) ?u64 {
    _, const rest = std.mem.cut(u8, resource.properties.cache_control, prefix) orelse return null;
    return http1.parseNumbers(1, std.mem.sliceTo(rest, ','))[0];
}
