//! Runs a hypothetical request through the engine's phases, for `ctl explain` and for prefetch.
//!
//! It runs on Python's thread, with a worker of its own that has no sockets. That thread publishes
//! the site table, so the table cannot change during a run. Nothing is sent, fetched, logged or
//! counted toward a limit. neuro/engine/dry_run.py reads the result.

const std = @import("std");
const sys = @import("../sys.zig");
const request_parser = @import("../http/request_parser.zig");
const request_semantics = @import("../http/request_semantics.zig");
const remote_address = @import("../net/remote_address.zig");
const config_publish = @import("config_publish.zig");
const phases = @import("../proxy/phases.zig");
const request_events = @import("../proxy/request_events.zig");
const fetch_dry_run = @import("../fetch/dry_run.zig");
const Engine = @import("engine.zig").Engine;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Location = @import("../net/geo_database.zig").Location;
const MissContext = @import("../fetch/state/context.zig").Context;
const Scratch = @import("../http/scratch.zig").Scratch;
const Worker = @import("../downstream/thread_state.zig").Worker;

const Query = struct {
    /// The request in HTTP/1.1 syntax.
    head: []const u8,
    /// The address and the protocol of the connection.
    address: []const u8,
    has_tls: bool,
};

/// The part of the node that responds to the request.
const Handler = enum {
    /// The request is invalid, or exceeds a limit.
    rejection,
    rule,
    python,
    /// `Result.lookup` has the decision.
    cache,
};

const Result = struct {
    handler: Handler = .rejection,
    /// For a rejection or a rule: the status. For a rule: the index of its reason.
    status: u16 = 0,
    rule_reason: u64 = 0,
    /// Whether the rules for misses were applied.
    is_miss: bool = false,
    /// The request after normalization, and after the headers of a trusted proxy. Null for a
    /// rejection.
    request: ?struct {
        scheme: []const u8,
        authority: []const u8,
        target: []const u8,
        key: []const u8,
        client_address: []const u8,
        is_relayed: bool,
        is_object_api: bool,
        country: u32,
        asn: u32,
    } = null,
    /// Also set if a rule or Python responds. Null unless the site is open.
    lookup: ?fetch_dry_run.Result = null,
};

/// Return the engine's worker for dry runs, which is created at the first use.
fn findWorker(engine: *Engine) error{OutOfMemory}!*Worker {
    if (engine.dry_run_worker) |worker| return worker;
    const worker = try sys.allocator.create(Worker);
    worker.initWithoutClients(engine.slab, &engine.shared, 0);
    worker.loop.is_dry_run = true;
    engine.dry_run_worker = worker;
    return worker;
}

/// Run a request through the engine's phases, without serving, fetching or counting anything.
pub fn run(engine: *Engine, scratch: *Scratch, query: Query) !Result {
    const worker = try findWorker(engine);
    const loop = &worker.loop;
    loop.readClocks();
    config_publish.takeSites(engine, loop);
    loop.requires_certificate = engine.credentials.current.raw.clients.mode == .required;
    const ticket = loop.slab.epochs.enterGuest();
    defer loop.slab.epochs.leaveGuest(ticket);

    const request = &worker.request;
    const head = try scratch.concat(&.{query.head});
    const parsed = request_parser.parse(head, worker.limits, &worker.headers, &request.head);
    const status = switch (parsed) {
        .incomplete => 400,
        .rejected => |rejection| rejection,
        .complete => request_semantics.interpret(request),
    };
    if (status != 0) return .{ .status = status };
    const address = remote_address.Address.parse(query.address) orelse return error.Invalid;
    var peer = remote_address.Peer{
        .client = .at(address, loop.slab),
        .scheme = if (query.has_tls) .https else .http,
    };
    var exchange = Exchange{ .peer = &peer, .client = peer.client };
    var serial: u64 = 0;
    const route = phases.route(loop, &exchange, request, &serial) catch return .{ .status = 414 };
    return describe(scratch, worker, &exchange, &route);
}

fn describe(
    scratch: *Scratch,
    worker: *Worker,
    exchange: *Exchange,
    route: *const phases.Route,
) Scratch.Error!Result {
    const request = &worker.request;
    const client = &exchange.client.address;
    var location = Location{ .databases = &worker.loop.geo };
    const text = (try scratch.alloc(u8, sys.address_text_bytes))[0..sys.address_text_bytes];
    const is_synthetic = route.next == .rule or route.next == .node;
    const response = if (is_synthetic) worker.loop.evaluation.decision.response else null;
    return .{
        .handler = switch (route.next) {
            .rule, .node => .rule,
            .python => .python,
            .done, .revalidate, .miss => .cache,
        },
        .status = if (response) |template| template.status else 0,
        .rule_reason = if (response) |template| template.reason else 0,
        .is_miss = route.next != .done,
        .request = .{
            .scheme = @tagName(request.scheme),
            .authority = request.authority.slice(),
            .target = request.target,
            .key = route.key,
            .client_address = sys.writeAddress(client.family, &client.bytes, text),
            .is_relayed = exchange.is_relayed,
            .is_object_api = request.is_object_api,
            .country = location.find(.country, client),
            .asn = location.find(.asn, client),
        },
        .lookup = try lookUp(scratch, worker, exchange, route),
    };
}

fn lookUp(
    scratch: *Scratch,
    worker: *Worker,
    exchange: *Exchange,
    route: *const phases.Route,
) Scratch.Error!?fetch_dry_run.Result {
    if (route.settings == null) return null;
    const loop, const request = .{ &worker.loop, &worker.request };
    const created = request_events.createRequest(loop, exchange, request, route.key, route.hash);
    const event = created orelse return error.OutOfMemory;
    defer event.destroy();
    try event.attachSnapshot(loop, request, route.site, route.settings);
    // A dry run starts no fetch, and uses the caller's working memory.
    var context = MissContext{
        .worker = worker,
        .fetches = undefined,
        .nonce = 0,
        .scratch_buffer = &.{},
    };
    return try fetch_dry_run.run(&context, scratch, event, route.next == .done);
}
