//! C ABI for origins, origin sets, fetches and the cache lock, documented in neurocache.h.
//!
//! These functions run on Python's thread and only translate pointers and errors.

const std = @import("std");
const sys = @import("../sys.zig");
const Scratch = @import("../http/scratch.zig").Scratch;
const checked_pages = @import("../shared/checked_pages.zig");
const object_registration = @import("../slab/object_registration.zig");
const staleness_budget = @import("../fetch/learning/staleness_budget.zig");
const abi_types = @import("../shared/abi_types.zig");
const purge = @import("../slab/purge/purge.zig");
const origin_state = @import("../upstream/origin_state.zig");
const origin_set = @import("../upstream/origin_set.zig");
const peer_redirect_safety = @import("../rules/peer_redirect_safety.zig");
const Header = @import("../http/headers.zig").Header;
const config_publish = @import("config_publish.zig");
const dry_run = @import("dry_run.zig");
const peer_connections = @import("peer_connections.zig");
const background = @import("../fetch/background.zig");
const Address = @import("../upstream/dial.zig").Address;
const Engine = @import("engine.zig").Engine;
const Handling = @import("../shared/cluster.zig").Handling;
const PurgeSelectors = @import("../slab/purge/purge_history.zig").Selectors;
const Reader = @import("../shared/binary_reader.zig").Reader;
const LockKey = @import("../shared/cache_lock.zig").Key;
const Origin = origin_state.Origin;
const OriginSet = origin_set.OriginSet;
const Status = abi_types.Status;

const Text = ?[*:0]const u8;

pub export fn nc_origin_create(engine: *Engine, options: *const origin_state.Options) ?*Origin {
    const origin = Origin.create(options, engine.threads.len) catch return null;
    origin.next = engine.pools.origins;
    engine.pools.origins = origin;
    return origin;
}

pub export fn nc_origin_share_load(origin: *Origin, other: *const Origin) void {
    origin.in_flight = other.in_flight;
}

pub export fn nc_origin_set_limit(origin: *Origin, connections_max: u32, is_configured: u8) void {
    origin.setLimit(connections_max, is_configured != 0);
}

pub export fn nc_origin_secure(
    origin: *Origin,
    authorities: Text,
    certificate: Text,
    key: Text,
    name: Text,
) Status {
    origin.tls.load(
        .{ .authorities = authorities, .certificate = certificate, .key = key },
        std.mem.span(name),
    ) catch return abi_types.invalid;
    return abi_types.ok;
}

pub export fn nc_origin_publish(
    origin: *Origin,
    addresses: [*]const Address,
    length: u64,
    ttl_ms: u64,
) void {
    const expires_ms = if (ttl_ms == 0) 0 else sys.monotonicMicroseconds() / 1000 +| ttl_ms;
    origin.addresses.publish(addresses[0..@intCast(length / @sizeOf(Address))], expires_ms);
}

pub export fn nc_origin_allow(origin: *Origin, count: u32, is_scarce: u8) u32 {
    origin.is_scarce.store(is_scarce != 0, .seq_cst);
    return origin.slots.synchronize(count);
}

pub export fn nc_origin_close(engine: *Engine, origin: *Origin) void {
    engine.pools.close(origin);
    if (origin.options.is_tls != 0) origin.addresses.publish(&.{}, 0);
    origin.tls.deinit();
}

pub export fn nc_origin_use_bucket(origin: *Origin, lines: [*:0]const u8) Status {
    origin.bucket.replace(std.mem.span(lines)) catch return abi_types.no_memory;
    return abi_types.ok;
}

pub export fn nc_origin_read_stats(origin: *const Origin, out: *origin_state.Stats) void {
    origin.readStats(out);
}

pub export fn nc_origin_set_create(
    engine: *Engine,
    options: *const origin_set.Options,
    members: [*]const origin_set.MemberOptions,
    count: u32,
) ?*OriginSet {
    const set = OriginSet.create(options, members[0..count]) catch return null;
    set.next = engine.pools.sets;
    engine.pools.sets = set;
    return set;
}

pub export fn nc_member_set_health(
    set: *OriginSet,
    index: u32,
    health: origin_set.Health,
    now_ms: u64,
) void {
    set.setHealth(index, health, now_ms);
}

pub export fn nc_member_read_state(
    set: *OriginSet,
    index: u32,
    now_ms: u64,
    out: *origin_set.MemberState,
) void {
    out.* = set.readMember(index, now_ms);
}

pub export fn nc_member_restore_breaker(
    set: *OriginSet,
    index: u32,
    failure_count: u32,
    backoff: u32,
    wait_ms: u64,
    now_ms: u64,
) void {
    set.mutex.lock();
    defer set.mutex.unlock();
    set.members[index].breaker.restore(failure_count, backoff, wait_ms, now_ms);
}

pub export fn nc_member_take_unreported(
    set: *OriginSet,
    index: u32,
    outcome: origin_set.Outcome,
) u32 {
    return set.takeUnreported(index, outcome);
}

pub export fn nc_fetch_command(
    engine: *Engine,
    fetch: u64,
    fetch_command: u32,
    number: u64,
    pointer: ?*anyopaque,
    data: ?[*]const u8,
    length: u64,
) Status {
    const known = std.enums.fromInt(abi_types.FetchCommand, fetch_command) orelse {
        return abi_types.invalid;
    };
    if (pointer == null and known == .begin) return abi_types.invalid;
    const thread = engine.threadOf(fetch) orelse return abi_types.invalid;
    if (engine.state == .stopped) return abi_types.not_found;
    const payload = if (data) |start| start[0..@intCast(length)] else "";
    const command = engine.createCommand(.fetch, fetch, payload) orelse return abi_types.no_memory;
    command.fetch_command = known;
    command.count = number;
    command.handle = @intFromPtr(pointer);
    engine.post(thread, &command.node);
    return abi_types.ok;
}

/// Record a purge that the slab does not enforce yet. Returns the sequence number before it.
fn beginPurge(engine: *Engine, encoded: []const u8) !u64 {
    var arena = std.heap.ArenaAllocator.init(sys.allocator);
    defer arena.deinit();
    var reader = Reader{ .bytes = encoded };
    const selectors = reader.value(PurgeSelectors, arena.allocator()) catch |err| {
        return if (err == error.Invalid) err else @panic("out of memory recording a purge");
    };
    const history = &engine.shared.purge_history;
    const previous = history.sequence.load(.seq_cst);
    _ = history.pending_after.fetchMin(previous, .seq_cst);
    engine.shared.recordPurge(engine.slab, selectors);
    return previous;
}

pub export fn nc_engine_control(
    engine: *Engine,
    operation: u32,
    number: u64,
    key_start: [*]const u8,
    length: u64,
) i64 {
    const shared = &engine.shared;
    const cache_locks = &shared.cache_locks;
    const learned = &shared.learned;
    const checked = &shared.checked_pages;
    const budget = &shared.buffer_budget;
    // The slab may already be closed, and no thread is running.
    if (engine.state == .stopped) return -1;
    const text = key_start[0..@intCast(length)];
    const now_ms = sys.monotonicMicroseconds() / 1000;
    switch (std.enums.fromInt(abi_types.ControlOperation, operation) orelse return -1) {
        .reply => (engine.threadOf(number) orelse return -1).commands.push(
            &(engine.createCommand(.reply, number, text) orelse return -1).node,
        ),
        .set_fetch_settings => engine.sites.current.load(.monotonic).setFetchSettings(text) catch
            return -1,
        .set_cluster => config_publish.setCluster(engine, text) catch return -1,
        .set_known_position => shared.cluster.known_position.store(number, .seq_cst),
        .set_applied_position => shared.cluster.applied_position.store(number, .seq_cst),
        .query_previous_owners => shared.cluster.previous_owners.begin(now_ms),
        .listen_for_peers => peer_connections.listen(engine, @intCast(number)) catch return -1,
        .load_peer_credentials => peer_connections.loadCredentials(engine, text) catch return -1,
        .read_peer_counter => return @bitCast(shared.cluster.read(text) orelse return -1),
        .set_objects_end => shared.cluster.objects_end.store(number, .seq_cst),
        .set_invalidation_batch => shared.cluster.invalidation_batch.store(number, .seq_cst),
        .choose_handling => return @backingInt(chooseHandling(engine, text) catch return -1),
        .take_active_origin => return @intCast(@intFromPtr(engine.pools.active_origins.take())),
        .find_fill => return findFill(engine, text),
        .count_fills => return shared.active_fills.countFor(engine.slab, text),
        .prepare_dry_run => return @intCast(dry_run.prepare(engine) catch return -1),
        .set_acme_target => learned.acme_targets.set(
            engine.slab.hashKey(text),
            if (number == 0) "" else text,
        ),
        .set_challenge_keys => shared.challenge_keys.set(text) catch return -1,
        .check_credentials => config_publish.checkCredentials(engine, text) catch return -1,
        .set_geo_database => config_publish.setGeoDatabase(engine, number, text) catch return -1,
        .set_local_alias => config_publish.setLocalAlias(engine, text) catch return -1,
        .start_background => return startBackground(engine, number, text),
        .release_image_bytes => return @bitCast(budget.image_bytes.fetchSub(number, .monotonic)),
        .set_hit_count => return setLearned(engine, &learned.hit_counts, text, number),
        .reset_page_files => {
            learned.rule_files.reset(number);
            learned.image_lists.reset(number);
        },
        .set_image_list => setImageList(engine, number, text),
        .set_prefetch_budget => {
            if (text.len != @sizeOf(u32)) return -1;
            learned.prefetch_budgets.set(number, std.mem.bytesToValue(u32, text));
        },
        .count_demand_fetches => return @intCast(learned.demand_fetches.load(.monotonic)),
        .set_checked_pages => checked.set(@truncate(number), text, now_ms) catch return -1,
        .is_outdated => return @intFromBool(isOutdated(engine, text, now_ms)),
        .decide_on_expired => return @backingInt(decideOnExpired(engine, text, number, now_ms)),
        .count_checked_views => return @intCast(checked.served_count.load(.monotonic)),
        .sum_checked_fetch_us => return @intCast(checked.saved_us.load(.monotonic)),
        .saturated_for => return @intCast(shared.saturation.findRemainingMs(now_ms)),
        .set_saturated => shared.saturation.begin(now_ms, @as(u32, @truncate(number))),
        .count_background => return shared.background_count.load(.seq_cst),
        .begin_purge => return @intCast(beginPurge(engine, text) catch return -1),
        .set_pending_purges => shared.purge_history.pending_after.store(number, .seq_cst),
        .block_rules => {
            shared.purge_history.blocked_rules.store(engine.slab.hashKey(text).lo, .seq_cst);
        },
        .set_directory => shared.directory_counters.store(@ptrFromInt(number), .release),
        .set_routing => shared.routing.store(@bitCast(@as(u8, @truncate(number))), .monotonic),
        .set_standalone => shared.cluster.is_standalone.store(number != 0, .seq_cst),
        .set_access_log => return setAccessLog(engine, text),
        .set_log_reason => engine.setLogReason(number, text),
        .count_waiters => return cache_locks.countWaiters(lockKey(engine, text)) orelse return -1,
        .uncacheable_for => {
            return @intCast(cache_locks.uncacheableForMs(lockKey(engine, text), now_ms));
        },
    }
    return 0;
}

/// Returns 0 or an error number.
fn setAccessLog(engine: *Engine, settings: []const u8) i64 {
    const log = engine.access_log orelse return @backingInt(std.c.E.INVAL);
    log.configure(settings) catch |err| return switch (err) {
        error.System => sys.errno(),
        error.Invalid => @backingInt(std.c.E.INVAL),
        error.Busy => @backingInt(std.c.E.BUSY),
        else => @backingInt(std.c.E.NOMEM),
    };
    return 0;
}

fn lockKey(engine: *const Engine, key: []const u8) LockKey {
    return .{
        .collapse = engine.slab.hashKey(key).lo,
        .url = engine.slab.hashKey(purge.primaryOf(key)).lo,
    };
}

/// Rate an object of the object API that only peers have, and decide what to do with it.
fn chooseHandling(engine: *Engine, encoded: []const u8) !Handling {
    var arena = std.heap.ArenaAllocator.init(sys.allocator);
    defer arena.deinit();
    var reader = Reader{ .bytes = encoded };
    const read = try reader.value(struct {
        key: []const u8,
        size_bytes: u64,
        response_bytes: u64,
        fits: bool,
        is_far: bool,
        public_url: []const u8,
        response_headers: []const Header,
        client: peer_redirect_safety.Client,
    }, arena.allocator());
    const host = engine.sites.current.load(.monotonic).findHost(read.client.authority);
    const pages = engine.shared.page_policies.stateOf(host.siteId());
    const rules = &engine.cluster.current.load(.monotonic).view.rules;
    return rules.decide(.{
        .size_bytes = read.size_bytes,
        .rating = engine.slab.rate(engine.slab.hashKey(read.key).lo, read.size_bytes),
        .fits = read.fits,
        // A short range or a 304 costs less than a redirect.
        .can_redirect = read.response_bytes > rules.proxy_bytes_max and
            peer_redirect_safety.permitsResponse(.{ .lines = read.response_headers }) and
            peer_redirect_safety.permitsRequest(read.client, read.public_url, pages),
        .is_needed = read.is_far,
    });
}

fn startBackground(engine: *Engine, id: u64, encoded: []const u8) i64 {
    const account = &engine.shared.buffer_budget.messages;
    const command = background.createCommand(account, id, encoded) orelse return -1;
    engine.threads[@intCast(id % engine.threads.len)].commands.push(&command.node);
    return 0;
}

fn setImageList(engine: *Engine, page_hash: u64, content: []const u8) void {
    const ticket = engine.slab.epochs.enterGuest();
    defer engine.slab.epochs.leaveGuest(ticket);
    engine.shared.learned.image_lists.set(page_hash, content, engine.slab);
}

fn isOutdated(engine: *Engine, key: []const u8, now_ms: u64) bool {
    const object = object_registration.acquire(engine.slab, key, false) orelse return false;
    defer engine.slab.unpin(object);
    return engine.shared.checked_pages.isOutdated(
        object,
        .{ .monotonic_ms = now_ms, .wall_ms = sys.wallMicroseconds() / 1000 },
    );
}

/// Return how a person's request for the response with this key would be decided, if it had expired
/// at the Unix time `at_s`.
fn decideOnExpired(
    engine: *Engine,
    key: []const u8,
    at_s: u64,
    now_ms: u64,
) checked_pages.Decision {
    const slab = engine.slab;
    const object = object_registration.acquire(slab, key, false) orelse return .wait;
    defer slab.unpin(object);
    if (!staleness_budget.isUsable(slab, &engine.shared, object)) return .wait;
    var buffer: [32 << 10]u8 = undefined;
    var scratch = Scratch.init(&buffer);
    if (!(staleness_budget.coversAsStored(&scratch, object) catch false)) return .wait;
    return engine.shared.checked_pages.decide(
        staleness_budget.describeRequest(object, at_s, false),
        .{ .monotonic_ms = now_ms, .wall_ms = sys.wallMicroseconds() / 1000 },
    );
}

/// Return the handle of the fill in progress for `key`, or -1.
fn findFill(engine: *Engine, key: []const u8) i64 {
    const slab = engine.slab;
    const shared = &engine.shared;
    const hash = slab.hashKey(key);
    const object = shared.active_fills.find(slab, &shared.purge_history, hash, key) orelse {
        return -1;
    };
    defer slab.unpin(object);
    return @bitCast(slab.handleOf(object));
}

/// Store `entry`, a key followed by its value. Returns 0, or -1 if it is shorter than the key.
fn setLearned(engine: *Engine, table: anytype, entry: []const u8, key_bytes: u64) i64 {
    if (key_bytes > entry.len) return -1;
    table.set(engine.slab.hashKey(entry[0..@intCast(key_bytes)]), entry[@intCast(key_bytes)..]);
    return 0;
}
