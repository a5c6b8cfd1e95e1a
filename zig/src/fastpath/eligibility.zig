//! Whether the engine may ask the origin for a request by itself, and with which question.
//!
//! Owns: what has to be so for that: nothing is stored, or a plain response that has become stale; nobody else asks; no
//! other node is to be asked first. Never: what is done where it is not so. neuro/cache/request_planner.py has all cases.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const asking = @import("../rules/implicit_vary.zig");
const object_of = @import("../arena/object.zig");
const changes = @import("../slab/change_feed.zig");
const audience = @import("../proxy/shareability.zig");
const hit = @import("../proxy/hit.zig");
const variant = @import("../proxy/variant.zig");
const errand_of = @import("fast_miss.zig");
const meta_of = @import("entry_meta.zig");
const report = @import("miss_report.zig");
const route_of = @import("request_template.zig");
const Cloud = errand_of.Cloud;
const Errand = errand_of.Errand;
const Object = object_of.Object;
const Request = @import("../http/request.zig").Request;
const Route = route_of.Route;
const Text = @import("../proxy/head_writer.zig").Text;

const allocator = std.heap.c_allocator;

/// Begins the fetch, which the errand has already.
pub fn depart(errand: *Errand, request: *const Request, route: *const Route) Cloud!void {
    // A login that holds for the connection: NTLM and Negotiate (RFC 4559 section 6).
    if (request.has(.authorization) and std.ascii.startsWithIgnoreCase(request.value(.authorization), "n")) return error.Unsure;
    errand.is_counted = route.origin.tryGoAlone();
    if (!errand.is_counted) return error.Unsure;
    errand.mark = errand.turn().shared.flights.mark.load(.seq_cst);
    errand.kind = try allocator.dupe(u8, route.kind);
    const question: route_of.Question = if (request.method == .get)
        try plan(errand, request, route)
    else
        .{ .target = request.target, .keeps_conditions = true };
    var head = Text{ .out = &errand.errands.shown };
    try route_of.writeHead(errand, request, route, question, &head);
    try report.chooseForCheck(errand);
    const fetch = errand.fetch.?;
    try fetch.request.ensureTotalCapacityPrecise(allocator, head.at + errand.upload.items.len);
    try fetch.write(head.written());
    try fetch.write(errand.upload.items);
    const method = request.head.method;
    const is_idempotent = !std.mem.eql(u8, method, "POST") and !std.mem.eql(u8, method, "PATCH");
    fetch.start(.{
        .is_repeatable = is_idempotent and !request.hasBody(),
        .has_body = request.hasBody(),
        .has_content = route_of.hasContent(request),
    });
    errand.stage = .fetching;
}

fn plan(errand: *Errand, request: *const Request, route: *const Route) Cloud!route_of.Question {
    const turn = errand.turn();
    const flights = &turn.shared.flights;
    const key = errand.primaryKey();
    errand.flight = try allocator.dupe(u8, try writeFlightKey(errand, request, route));
    const page = errand.blob.?.event.hash[0];
    errand.key = .{ .page = page, .flight = if (errand.flight.len == key.len) page else turn.slab.hashKey(errand.flight).lo };
    // After the mark was read and before the look: a renewed copy would be too young for that purge.
    const is_purging = flights.is_purging.load(.seq_cst);
    const stale = try findStale(errand, request, route);
    if (is_purging and stale != null) return error.Unsure;
    errand.may_collapse = !request.has(.authorization) and flights.uncacheableForMs(errand.key, turn.now_ms) == 0;
    if (errand.may_collapse) {
        if (route.nodes.len > 0) try checkGroup(errand, route.nodes, stale != null);
        errand.is_leader = flights.tryLead(errand.key, errand.mark);
        if (!errand.is_leader or flights.isHeld(errand.key)) return error.Unsure;
        // Whoever led before may have stored it since the first look.
        if (try findStale(errand, request, route) != stale) return error.Unsure;
    }
    const url = std.mem.trimEnd(u8, key, asking.mark);
    const target = url[std.mem.indexOf(u8, url, "://").? + 3 + request.authority.length ..];
    errand.forward = .@"uri-miss";
    const object = stale orelse return .{ .target = target, .keeps_conditions = !errand.is_leader };
    if (!errand.is_leader) return error.Unsure;
    turn.slab.pin(object);
    errand.stale = object;
    errand.forward = .stale;
    return .{ .target = target, .keeps_conditions = false, .stale = object, .codings = variant.codingsOf(object.key()) };
}

/// Null: nothing is stored for the URL.
fn findStale(errand: *const Errand, request: *const Request, route: *const Route) Cloud!?*Object {
    const turn = errand.turn();
    const key = errand.primaryKey();
    const hash = object_of.Hash{ .lo = errand.key.page, .hi = errand.blob.?.event.hash[1] };
    if (turn.slab.findMatch(hash, key) == null) return null;
    const primary = turn.slab.find(hash, key) orelse return error.Unsure;
    const object = hit.select(turn, request, errand.site, primary, key) orelse return error.Unsure;
    const is_plain = object.flags() & object_of.flag_needs_python == 0 and !object.isUnverified() and !object.isDamaged() and
        std.mem.endsWith(u8, object.meta(), route.meta_end);
    const is_spent = turn.wall_s >= @as(u64, object.expires()) + object.staleWhileRevalidate();
    if (!is_plain or !is_spent or !audience.includes(request, object)) return error.Unsure;
    const has_wish = request.has(.cache_control) or request.has(.pragma);
    if (has_wish and (try meta_of.Stored.read(object.meta())).isGuessed()) return error.Unsure;
    return object;
}

/// The twin of `CacheRequest.flight_key` in neuro/cache/messages.py.
fn writeFlightKey(errand: *const Errand, request: *const Request, route: *const Route) Cloud![]const u8 {
    const key = errand.primaryKey();
    if (route.flight_names.len == 0 and !request.has_own_cookie) return key;
    var text = Text{ .out = &errand.errands.key };
    if (route.flight_names.len > 0) try variant.putSuffix(&text, request, route.flight_names, null);
    if (request.has_own_cookie) try text.put("6:cookie-");
    var digest: [16]u8 = undefined;
    std.crypto.hash.blake2.Blake2b128.hash(text.written(), &digest, .{});
    text.at = 0;
    try text.put("vary:0:7::flight");
    try text.putSized(&digest);
    try text.putSized(key);
    return text.written();
}

/// The owner of a key asks the origin, unless another node may have the response. The twin of `rank_nodes` in
/// neuro/cache/rendezvous_hash.py.
fn checkGroup(errand: *const Errand, nodes: []const u8, is_stored: bool) Cloud!void {
    const key = errand.primaryKey();
    var names = std.mem.splitScalar(u8, nodes, ',');
    const own = scoreOf(names.first(), key);
    while (names.next()) |name| if (scoreOf(name, key) >= own) return error.Unsure;
    // Copies are renewed from their owner, so none is newer than what that has.
    if (is_stored) return;
    const counts = errand.turn().shared.holdings.load(.acquire) orelse return error.Unsure;
    const place = std.mem.readInt(u32, changes.digestOf(key)[4..8], .little) % types.holding_count;
    if (@atomicLoad(u8, &counts[place], .monotonic) != 0) return error.Unsure;
}

fn scoreOf(node: []const u8, key: []const u8) u64 {
    var digest: [8]u8 = undefined;
    std.crypto.hash.blake2.Blake2b(64).hash(key, &digest, .{ .key = node });
    return std.mem.readInt(u64, &digest, .big);
}
