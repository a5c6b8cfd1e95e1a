//! The model of a node's Python side. It configures the engine and replies to its events through
//! the functions behind the C ABI: late, out of order, and sometimes with a refusal.

const std = @import("std");
const sys = @import("../src/sys.zig");
const abi_types = @import("../src/shared/abi_types.zig");
const cluster = @import("../src/shared/cluster.zig");
const config_publish = @import("../src/engine/config_publish.zig");
const origins_abi = @import("../src/engine/origins_abi.zig");
const origin_set = @import("../src/upstream/origin_set.zig");
const content = @import("content.zig");
const kernel = @import("kernel.zig");
const node = @import("node.zig");
const sim_origin = @import("origin.zig");
const world = @import("world.zig");
const Address = @import("../src/upstream/dial.zig").Address;
const Engine = @import("../src/engine/engine.zig").Engine;
const Origin = @import("../src/upstream/origin_state.zig").Origin;
const encoding = @import("../src/encoding.zig");
const engine_functions = @import("../src/interface/engine_functions.zig");
const topics = @import("../src/fetch/messages/topics.zig");
const Event = abi_types.Event;
const allocator = world.allocator;
const must = world.must;

/// A site as tests/engine/sim/sites.py has compiled it, with fetch settings for each node.
pub const Configuration = struct { table: []const u8, fetch_settings: []const []const u8 };

pub var configurations: []const Configuration = &.{};

/// These stand for the addresses of origin sets in the compiled fetch settings.
const set_placeholders = [_]*const [8]u8{ "<set #0>", "<set #1>", "<set #2>" };
const peer_port_base = 7000;

pub const Python = struct {
    task: world.Task = .of(Python, step),
    engine: *Engine,
    id: u16,
    sets: [set_placeholders.len]*origin_set.OriginSet = undefined,
    /// The fetch settings of the current table, until the site is opened.
    unpublished: ?[]const u8 = null,
    /// Events that are handled later, so that replies overtake each other.
    postponed: std.ArrayList(*Event) = .empty,
    /// Requests for a slot without a release, and background fetches without a result.
    claim_count: i64 = 0,
    background_count: u64 = 0,

    pub fn start(self: *Python, engine: *Engine, id: u16) void {
        self.* = .{ .engine = engine, .id = id };
        kernel.fileOf(engine.shared.events.event_fd).owner = &self.task;
        const origins = [_]*Origin{ self.createOrigin(false), self.createOrigin(false) };
        for (&self.sets, 0..) |*set, index| set.* = self.createSet(origins[@min(index, 1)..]);
        if (node.all.len > 1) self.joinCluster();
    }

    pub fn deinit(self: *Python) void {
        for (self.postponed.items) |event| self.engine.freeEvent(event);
    }

    pub fn checkIdle(self: *Python) void {
        node.expectNone("slots in Python's queue", @abs(self.claim_count));
        node.expectNone("background fetches without a result", self.background_count);
        var next = self.engine.pools.origins;
        while (next) |origin| : (next = origin.next) {
            node.expectNone("origin slots", origin.slots.count.raw + origin.streams.count.raw);
            node.expectNone("origin requests", origin.countInFlight());
            node.expectNone("origin connections", origin.open_count.raw);
        }
    }

    // ------------------------------------------------------------ configuration

    pub fn reload(self: *Python, configuration: Configuration) void {
        must(config_publish.setSites(self.engine, configuration.table));
        self.unpublished = configuration.fetch_settings[self.id - 1];
        if (!world.oneIn(4)) self.openSite();
    }

    fn openSite(self: *Python) void {
        const settings = must(allocator.dupe(u8, self.unpublished orelse return));
        defer allocator.free(settings);
        self.unpublished = null;
        for (set_placeholders, self.sets) |placeholder, set| {
            const at = std.mem.indexOf(u8, settings, placeholder).?;
            std.mem.writeInt(u64, settings[at..][0..8], @intFromPtr(set), .big);
        }
        if (!engine_functions.set_fetch_settings(self.engine, .{ .bytes = settings })) {
            world.fail("the engine has rejected the fetch settings", .{});
        }
    }

    fn createOrigin(self: *Python, is_peer: bool) *Origin {
        const origin = origins_abi.nc_origin_create(self.engine, &.{
            .connections_max = world.scenario.pickLimit(2000, 6),
            .idle_max = world.pick(u32, &.{ 1, 64 }),
            .retries_max = 2,
            .head_bytes_max = 65_536,
            .field_count_max = 100,
            .connect_ms = 3000,
            .first_byte_ms = node.timeout_ms,
            .between_bytes_ms = node.timeout_ms,
            .total_ms = world.scenario.pickLimit(0, 3000),
            .idle_ms = 4000,
            .life_ms = world.pick(u32, &.{ 0, 5000 }),
            .fresh_ms = 1000,
            .is_lenient = 0,
            .is_tls = 0,
            .is_peer = @intFromBool(is_peer),
            .has_configured_limit = @intFromBool(!is_peer and world.oneIn(2)),
        }).?;
        setQuota(origin);
        return origin;
    }

    /// Decide how many fetches may start without a grant from Python.
    fn setQuota(origin: *Origin) void {
        const quota = if (world.oneIn(4)) 2 else origin.options.connections_max;
        const is_scarce = origin.slots.count.raw >= origin.options.connections_max;
        _ = origins_abi.nc_origin_allow(origin, quota, @intFromBool(is_scarce));
    }

    fn createSet(self: *Python, origins: []const *Origin) *origin_set.OriginSet {
        var options = origin_set.Options{
            .retries_max = 2,
            .retry_budget_percent = 20,
            .breaker_failures = world.pick(u32, &.{ 5, 100 }),
            .breaker_open_ms = 200,
            .method = world.pickTag(@FieldType(origin_set.Options, "method")),
            .is_failure_status = @splat(false),
        };
        options.is_failure_status[503] = world.oneIn(2);
        var members: [2]origin_set.MemberOptions = undefined;
        for (origins, 0..) |origin, index| members[index] = .{
            .origin = origin,
            .url = if (index == 0) "http://a.test" else "http://b.test",
            .authority = "origin.test",
            .weight = 1,
            .tier = 0,
            .keeps_host = true,
            .is_shield = false,
        };
        const count: u32 = @intCast(origins.len);
        return origins_abi.nc_origin_set_create(self.engine, &options, &members, count).?;
    }

    fn peerId(self: *const Python) u16 {
        return if (self.id == 1) 2 else 1;
    }

    fn joinCluster(self: *Python) void {
        const table = must(cluster.Table.create(""));
        const set = self.createSet(&.{self.createOrigin(true)});
        const Peer = std.meta.Child(@FieldType(cluster.View, "peers"));
        const peer = Peer{ .node = self.peerId(), .origin_set = @intFromPtr(set) };
        const fallbacks = must(allocator.dupe(cluster.NodeId, &.{peer.node}));
        table.view = .{
            .own = self.id,
            .uses_tls = false,
            .peers = must(allocator.dupe(Peer, &.{peer})),
            .routes = @splat(.{ .owners = &.{ 1, 2 }, .fallbacks = fallbacks }),
            .rules = .{
                .copy_bytes_max = 70_000,
                .proxy_bytes_max = 300_000,
                .learned_bytes_max = 20_000,
                .directory_timeout_ms = 50,
                .connect_timeout_ms = 500,
                .lookup_timeout_ms = 500,
                .silent_timeout_ms = node.timeout_ms,
            },
        };
        self.engine.cluster.publish(table);
        var address = sys.Address.parse("10.0.0.1", peer_port_base + self.id).?;
        const listener = sys.listenOn(&address);
        defer _ = kernel.close(listener);
        std.debug.assert(engine_functions.listen_for_peers(self.engine, listener));
        engine_functions.set_known_position(self.engine, 0);
        if (world.oneIn(2)) engine_functions.query_previous_owners(self.engine);
    }

    // ------------------------------------------------------------ events

    fn step(self: *Python) void {
        var index: usize = 0;
        while (index < self.postponed.items.len) : (index += 1) {
            if (world.oneIn(2)) self.handle(self.postponed.swapRemove(index));
        }
        var events: [32]*Event = undefined;
        for (events[0..self.engine.poll(&events)]) |event| {
            if (world.oneIn(8)) {
                must(self.postponed.append(allocator, event));
            } else {
                self.handle(event);
            }
        }
        if (kernel.fileOf(self.engine.shared.events.event_fd).is_signaled) self.task.wake();
        if (self.postponed.items.len > 0) self.task.wakeAt(world.now_us + 20 * world.ms);
        if (world.oneIn(10 * world.scenario.faults.python)) {
            self.task.pause(world.below(5 * world.second));
        }
    }

    fn handle(self: *Python, event: *Event) void {
        defer self.engine.freeEvent(event);
        switch (event.kind) {
            abi_types.EventKind.request => self.failReadinessProbe(event.request),
            abi_types.EventKind.report => self.receive(event.payload[0..event.payload_length]),
            abi_types.EventKind.fetch_event => {
                switch (std.enums.fromInt(abi_types.FetchEvent, event.status).?) {
                    .resolve => self.resolve(event.fetch, @ptrFromInt(event.serial)),
                    .slot_freed => setQuota(@ptrFromInt(event.serial)),
                    .background_ended => self.background_count -= 1,
                    else => {},
                }
            },
            else => {},
        }
    }

    fn failReadinessProbe(self: *Python, request: u64) void {
        var response = std.mem.zeroInit(abi_types.Response, .{ .status = 503 });
        response.length = abi_types.length_unknown;
        _ = self.engine.respond(request, &response);
        _ = self.engine.write(request, "not ready\n");
        _ = self.engine.finish(request);
    }

    fn resolve(self: *Python, fetch: u64, origin: *Origin) void {
        const is_peer = origin.options.is_peer != 0;
        const port = if (is_peer) peer_port_base + self.peerId() else sim_origin.port;
        var addresses: [2]Address = @splat(@splat(0));
        for (&addresses, [_][*:0]const u8{ "10.0.1.1", "10.0.1.2" }) |*address, host| {
            const parsed = sys.Address.parse(host, port).?;
            @memcpy(address[0..parsed.bytes.len], &parsed.bytes);
        }
        const fails = world.oneIn(world.scenario.faults.python);
        const length = (1 + world.below(addresses.len)) * @sizeOf(Address);
        if (!fails) origins_abi.nc_origin_publish(origin, &addresses, length, 5000);
        const command: abi_types.FetchCommand = if (fails) .connect_failed else .proceed;
        _ = origins_abi.nc_fetch_command(self.engine, fetch, @backingInt(command), 0, null, "", 0);
    }

    /// Handle a message of fetch/messages/topics.zig.
    fn receive(self: *Python, encoded: []const u8) void {
        const envelope = must(encoding.decode(topics.Envelope, encoded, allocator));
        const query = envelope.query_id;
        const name = encoding.namesOf(std.meta.Tag(topics.Message))[@backingInt(envelope.message)];
        world.trace("node {d} gets the message {s}", .{ self.id, name });
        world.count(name, 1);
        switch (envelope.message) {
            .open_site => {
                self.openSite();
                engine_functions.reply(self.engine, query, "");
            },
            .slot_acquire => self.grantSlot(query),
            .slot_release => self.claim_count -= 1,
            .image => |image| self.convertImage(query, image.original),
            else => if (query != 0) world.fail("the model lacks the query {s}", .{name}),
        }
    }

    fn reply(self: *Python, query: u64, value: anytype) void {
        const encoded = must(encoding.encode(allocator, value));
        defer allocator.free(encoded);
        engine_functions.reply(self.engine, query, encoded);
    }

    fn grantSlot(self: *Python, query: u64) void {
        self.claim_count += 1;
        const is_busy = world.oneIn(world.scenario.faults.python);
        self.reply(query, @as(topics.SlotGrant, if (is_busy) .busy else .go));
    }

    fn convertImage(self: *Python, query: u64, original: []const u8) void {
        _ = engine_functions.release_image_bytes(self.engine, original.len);
        const result: topics.ImageResult = if (world.oneIn(4))
            world.pick(topics.ImageResult, &.{ .@"not-smaller", .rejected, .pending, .failed })
        else
            .{ .converted = .{
                .media_type = "image/webp",
                .body = content.convertImage(original),
            } };
        self.reply(query, result);
    }
};
