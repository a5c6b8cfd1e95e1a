//! The functions with which Python configures a running engine and reads its state.
//!
//! They run on the thread of Python's event loop. Once the engine has stopped, they are not called,
//! and Python gets None.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const adaptive_ttl = @import("../fetch/learning/adaptive_ttl.zig");
const certificate_table = @import("../tls/certificate_table.zig");
const checked_pages = @import("../shared/checked_pages.zig");
const cluster = @import("../shared/cluster.zig");
const config_publish = @import("../engine/config_publish.zig");
const content_type = @import("../http/caching/content_type.zig");
const engine_dry_run = @import("../engine/dry_run.zig");
const expiry = @import("../fetch/learning/expiry.zig");
const fetch_background = @import("../fetch/background.zig");
const geo_database = @import("../net/geo_database.zig");
const image_preloads = @import("../proxy/prediction/image_preloads.zig");
const log_writer = @import("../access_log/log_writer.zig");
const object_registration = @import("../slab/object_registration.zig");
const peer_connections = @import("../engine/peer_connections.zig");
const peer_redirect_safety = @import("../rules/peer_redirect_safety.zig");
const published_urls = @import("../shared/publishing/published_urls.zig");
const purge = @import("../slab/purge/purge.zig");
const site_table = @import("../rules/site_table.zig");
const revalidations = @import("../fetch/learning/revalidations.zig");
const sys = @import("../sys.zig");
const Account = @import("../shared/staleness/staleness_ledger.zig").Account;
const Budget = @import("../shared/staleness/staleness_budget.zig").Budget;
const Encoded = @import("../encoding.zig").Encoded;
const Engine = @import("../engine/engine.zig").Engine;
const Headers = @import("../http/headers.zig").Headers;
const LockKey = @import("../shared/cache_lock.zig").Key;
const writes = @import("../fetch/peers/writes.zig");
const Scratch = @import("../http/scratch.zig").Scratch;
const Settlement = @import("../fetch/messages/topics.zig").Settlement;
const Selectors = @import("../slab/purge/purge_history.zig").Selectors;

fn readNowMs() u64 {
    return sys.monotonicMicroseconds() / std.time.us_per_ms;
}

fn readNow() checked_pages.Now {
    return .{ .monotonic_ms = readNowMs(), .wall_ms = sys.wallMicroseconds() / std.time.us_per_ms };
}

// ---------------------------------------------------------------- configuration

/// Add a site's origins and cache policy to the current site table. Returns false if they are
/// invalid or memory has run out.
pub fn set_fetch_settings(engine: *Engine, site: Encoded(site_table.OpenedSite)) bool {
    engine.sites.current.load(.monotonic).setFetchSettings(site.bytes) catch return false;
    return true;
}

/// Replace the certificates, session ticket keys and ACME challenges for new TLS handshakes.
/// Returns false, and keeps the old ones, if a certificate is not PEM, or its key is too weak or
/// does not match.
pub fn set_credentials(engine: *Engine, table: Encoded(certificate_table.Description)) !bool {
    config_publish.setCredentials(engine, table.bytes) catch |err| {
        return if (err == error.Invalid) false else err;
    };
    return true;
}

/// Whether `set_credentials` would succeed. Changes nothing.
pub fn check_credentials(engine: *Engine, table: Encoded(certificate_table.Description)) bool {
    config_publish.checkCredentials(engine, table.bytes) catch return false;
    return true;
}

/// Set whether a request target is that of a pending ACME HTTP-01 challenge, which Python answers.
pub fn set_acme_target(engine: *Engine, target: []const u8, is_pending: bool) void {
    const hash = engine.slab.hashKey(target);
    engine.shared.learned.acme_targets.set(hash, if (is_pending) target else "");
}

/// Replace the keys that sign proof-of-work puzzles and peer redirects: 16 bytes each, newest
/// first.
pub fn set_challenge_keys(engine: *Engine, keys: []const u8) !void {
    try engine.shared.challenge_keys.set(keys);
}

/// Publish a MaxMind DB file. Returns false if it is malformed or lacks that kind of data.
pub fn set_geo_database(engine: *Engine, kind: geo_database.Kind, file: []const u8) bool {
    config_publish.setGeoDatabase(engine, kind, file) catch return false;
    return true;
}

pub const set_local_alias = config_publish.setLocalAlias;

/// Set whether requests with the methods PURGE and BAN go to Python instead of an origin.
pub fn set_routing(engine: *Engine, handles_purge: bool, handles_ban: bool) void {
    const routing = abi_types.Routing{ .handles_purge = handles_purge, .handles_ban = handles_ban };
    engine.shared.routing.store(routing, .monotonic);
}

/// Apply settings to the lines of later responses. Returns 0 or an error number.
pub fn set_access_log(engine: *Engine, settings: Encoded(log_writer.Settings)) c_int {
    const log = engine.access_log orelse return @backingInt(std.c.E.INVAL);
    log.configure(settings.bytes) catch |err| return switch (err) {
        error.System => sys.errno(),
        error.Invalid => @backingInt(std.c.E.INVAL),
        error.Busy => @backingInt(std.c.E.BUSY),
        else => @backingInt(std.c.E.NOMEM),
    };
    return 0;
}

/// Set the reason code that the access log shows for a request. Call before its response.
pub fn set_log_reason(engine: *Engine, request: u64, reason: []const u8) void {
    engine.setLogReason(request, reason);
}

// ---------------------------------------------------------------- fetches

/// Resume the miss that has sent a query. `value` is the encoded reply, or empty for none. If
/// memory has run out, the query times out instead.
pub fn reply(engine: *Engine, query_id: u64, value: []const u8) void {
    const thread = engine.threadOf(query_id) orelse return;
    const command = engine.createCommand(.reply, query_id, value) orelse return;
    thread.commands.push(&command.node);
}

/// Start a fetch without a client. Its result arrives as an event with the nonzero `id`. Returns
/// false if memory has run out.
pub fn start_background(engine: *Engine, id: u64, fetch: Encoded(fetch_background.Arguments)) bool {
    const account = &engine.shared.buffer_budget.messages;
    const command = fetch_background.createCommand(account, id, fetch.bytes) orelse return false;
    engine.threads[@intCast(id % engine.threads.len)].commands.push(&command.node);
    return true;
}

/// Return the number of background revalidations and streaming fills.
pub fn count_background(engine: *Engine) u64 {
    return engine.shared.background_count.load(.seq_cst);
}

pub const dry_run = engine_dry_run.run;

/// Whether a response is being stored under this cache key, and clients can already read it.
pub fn has_fill(engine: *Engine, key: []const u8) bool {
    const slab, const shared = .{ engine.slab, &engine.shared };
    const object = shared.active_fills.find(slab, &shared.purge_history, slab.hashKey(key), key);
    slab.unpin(object orelse return false);
    return true;
}

/// Return the number of responses that are being stored for a primary cache key.
pub fn count_fills(engine: *Engine, key: []const u8) u64 {
    return engine.shared.active_fills.countFor(engine.slab, key);
}

/// Return how many requests wait for the fetch with this collapsing key, or null if there is none.
pub fn count_waiters(engine: *Engine, key: []const u8) ?u64 {
    return engine.shared.cache_locks.countWaiters(lockKey(engine, key)) orelse return null;
}

/// Return how much longer requests with this collapsing key are not collapsed (hit-for-miss).
pub fn find_uncacheable_ms(engine: *Engine, key: []const u8) u64 {
    return engine.shared.cache_locks.uncacheableForMs(lockKey(engine, key), readNowMs());
}

fn lockKey(engine: *const Engine, key: []const u8) LockKey {
    return .{
        .collapse = engine.slab.hashKey(key).lo,
        .url = engine.slab.hashKey(purge.primaryOf(key)).lo,
    };
}

/// Return the number of an origin that was used since it was last returned, or 0 if there is none.
pub fn take_active_origin(engine: *Engine) usize {
    return @intFromPtr(engine.pools.active_origins.take());
}

/// Stop counting the bytes of an image as queued for conversion. Returns the previous total.
pub fn release_image_bytes(engine: *Engine, bytes: u64) u64 {
    return engine.shared.buffer_budget.image_bytes.fetchSub(bytes, .monotonic);
}

/// Return how much longer the engine sheds optional work, because it is saturated.
pub fn find_saturated_ms(engine: *Engine) u64 {
    return engine.shared.saturation.findRemainingMs(readNowMs());
}

// ---------------------------------------------------------------- purges

/// Record a purge that the slab does not enforce yet, so that fetches in flight do not store what
/// it matches. Returns the sequence number before it.
pub fn begin_purge(engine: *Engine, selectors: Selectors) u64 {
    const history = &engine.shared.purge_history;
    const previous = history.sequence.load(.seq_cst);
    _ = history.pending_after.fetchMin(previous, .seq_cst);
    engine.shared.recordPurge(engine.slab, selectors);
    const now_us = sys.monotonicMicroseconds();
    for (selectors.keys) |key| writes.recordPurge(&engine.shared, engine.slab, key, now_us);
    return previous;
}

/// Record that an earlier process may have had writes and purges, which a shield's copies precede.
pub fn begin_history(engine: *Engine) void {
    engine.shared.history_begins_us.store(sys.monotonicMicroseconds(), .seq_cst);
}

/// Set the sequence number after which the slab does not enforce purges yet, or null if it enforces
/// all of them.
pub fn set_pending_purges(engine: *Engine, after: ?u64) void {
    engine.shared.purge_history.pending_after.store(after orelse std.math.maxInt(u64), .seq_cst);
}

/// Keep fetches under the site rules with this digest from storing their responses.
pub fn block_rules(engine: *Engine, rules_digest: []const u8) void {
    engine.shared.purge_history.blocked_rules.store(engine.slab.hashKey(rules_digest).lo, .seq_cst);
}

// ---------------------------------------------------------------- the cluster

/// Publish this node's view of its peers.
pub fn set_cluster(engine: *Engine, view: Encoded(cluster.View)) !void {
    try config_publish.setCluster(engine, view.bytes);
}

/// Set the position of the newest purge that this node knows of, or null while it has not caught up
/// with the cluster's purge log.
pub fn set_known_position(engine: *Engine, position: ?u64) void {
    engine.shared.cluster.known_position.store(position orelse cluster.position_unknown, .seq_cst);
}

/// Set the position of the newest purge that this node has applied.
pub fn set_applied_position(engine: *Engine, position: u64) void {
    engine.shared.cluster.applied_position.store(position, .seq_cst);
}

/// Look for missing objects at the nodes that owned their keys before this node joined.
pub fn query_previous_owners(engine: *Engine) void {
    engine.shared.cluster.previous_owners.begin(readNowMs());
}

/// Accept peers on a duplicate of a listening socket. Returns false if a system call has failed.
pub fn listen_for_peers(engine: *Engine, descriptor: i32) bool {
    peer_connections.listen(engine, descriptor) catch return false;
    return true;
}

/// Load the PEM files for connections from peers. Returns false if one of them is unusable.
pub fn load_peer_credentials(
    engine: *Engine,
    scratch: *Scratch,
    ca_file: []const u8,
    certificate_file: []const u8,
    key_file: []const u8,
) !bool {
    var paths: [3][*:0]const u8 = undefined;
    for (&paths, [_][]const u8{ ca_file, certificate_file, key_file }) |*path, file| {
        path.* = try scratch.fixed.allocator().dupeSentinel(u8, file, 0);
    }
    peer_connections.loadCredentials(engine, paths) catch return false;
    return true;
}

/// Return a counter of the traffic between this node and its peers.
pub fn read_peer_counter(engine: *Engine, counter: cluster.Counter) u64 {
    return engine.shared.cluster.read(counter);
}

/// Set the address of the object directory's NC_DIRECTORY_COUNTER_COUNT byte counters, which must
/// outlive the engine.
pub fn set_directory(engine: *Engine, address: usize) void {
    engine.shared.directory_counters.store(@ptrFromInt(address), .release);
}

/// Set the position of the first write of the object API that this node's copies do not reflect
/// yet.
pub fn set_objects_end(engine: *Engine, position: u64) void {
    engine.shared.cluster.objects_end.store(position, .seq_cst);
}

/// Set whether the node has never had a peer, so that all uploaded objects are in its slab.
pub fn set_standalone(engine: *Engine, is_standalone: bool) void {
    engine.shared.cluster.is_standalone.store(is_standalone, .seq_cst);
}

/// Set the number of the batch in which Python collects invalidations for the other nodes.
pub fn set_invalidation_batch(engine: *Engine, batch: u64) void {
    engine.shared.cluster.invalidation_batch.store(batch, .seq_cst);
}

/// Respond to a site's write requests without the query `write_completed` for `duration_s`.
pub fn set_write_marker(engine: *Engine, site_id: u32, duration_s: u16) void {
    engine.shared.cluster.write_markers.set(site_id, duration_s, readNowMs());
}

/// A client's read of an object of the object API that only peers have.
const PeerRead = struct {
    key: []const u8,
    size_bytes: u64,
    response_bytes: u64,
    fits: bool,
    is_far: bool,
    public_url: []const u8,
    response_headers: Headers,
    client: peer_redirect_safety.Client,
};

/// Count a read of a peer's object, and decide whether to proxy, copy or redirect it.
pub fn choose_handling(engine: *Engine, read: PeerRead) cluster.Handling {
    const host = engine.sites.current.load(.monotonic).findHost(read.client.authority);
    const pages = engine.shared.page_policies.stateOf(host.siteId());
    const rules = &engine.cluster.current.load(.monotonic).view.rules;
    return rules.decide(.{
        .size_bytes = read.size_bytes,
        .rating = engine.slab.rate(engine.slab.hashKey(read.key).lo, read.size_bytes),
        .fits = read.fits,
        // A short range or a 304 costs less than a redirect.
        .can_redirect = read.response_bytes > rules.proxy_bytes_max and
            peer_redirect_safety.permitsResponse(read.response_headers) and
            peer_redirect_safety.permitsRequest(read.client, read.public_url, pages),
        .is_needed = read.is_far,
    });
}

// ---------------------------------------------------------------- prediction

/// Set an object's hits in its current lifetime, by its cache key. Null removes the entry.
pub fn set_hit_count(engine: *Engine, key: []const u8, count: ?adaptive_ttl.HitCount) void {
    const value = if (count) |*known| std.mem.asBytes(known) else "";
    engine.shared.learned.hit_counts.set(engine.slab.hashKey(key), value);
}

/// Discard all speculation rules and image lists, and accept only rules of `version` from now on.
pub fn reset_page_files(engine: *Engine, version: u64) void {
    engine.shared.learned.rule_files.reset(version);
    engine.shared.learned.image_lists.reset(version);
}

/// Set the images that a page preloads, by the low half of its key's hash. Null removes them.
pub fn set_image_list(
    engine: *Engine,
    page_hash: u64,
    list: ?Encoded(image_preloads.ImageList),
) void {
    const ticket = engine.slab.epochs.enterGuest();
    defer engine.slab.epochs.leaveGuest(ticket);
    const content = if (list) |known| known.bytes else "";
    engine.shared.learned.image_lists.set(page_hash, content, engine.slab);
}

/// Set the Unix time at which a visitor's budget for unused prefetches is full again.
pub fn set_prefetch_budget(engine: *Engine, visitor: u64, full_at_s: u32) void {
    engine.shared.learned.prefetch_budgets.set(visitor, full_at_s);
}

/// Return the number of origin requests for the cache that were not prefetches.
pub fn count_demand_fetches(engine: *Engine) u64 {
    return engine.shared.learned.demand_fetches.load(.monotonic);
}

// ---------------------------------------------------------------- background checks

/// Replace the list of a site's checked pages. Null removes it, and so does a malformed list.
pub fn set_checked_pages(engine: *Engine, site_id: u32, update: ?checked_pages.Update) void {
    const checked = &engine.shared.checked_pages;
    checked.set(site_id, update orelse return checked.remove(site_id), readNowMs()) catch {};
}

/// Make all responses of a site outdated that were fetched more than `age_ms` ago. Null removes
/// this cutoff.
pub fn set_site_cutoff(engine: *Engine, site_id: u32, age_ms: ?u56) !void {
    const now_ms: i64 = @intCast(readNowMs());
    const cutoff_ms = if (age_ms) |age| now_ms - age else null;
    try engine.shared.checked_pages.setSiteCutoff(site_id, cutoff_ms);
}

/// Replace what a site's sitemap and robots.txt publish. Null or a malformed value removes it.
pub fn set_publication(
    engine: *Engine,
    site_id: u32,
    publication: ?Encoded(published_urls.Publication),
) void {
    const urls = &engine.shared.published_urls;
    const encoded = publication orelse return urls.remove(site_id);
    urls.set(site_id, encoded.bytes) catch urls.remove(site_id);
}

/// Return for each request target whether a site's sitemap lists it. A file, such as a video or a
/// PDF, does not count.
pub fn find_listed(
    engine: *Engine,
    scratch: *Scratch,
    site_id: u32,
    targets: []const []const u8,
) ![]const bool {
    const results = try scratch.alloc(bool, targets.len);
    for (targets, results) |target, *is_listed| {
        const is_page = !content_type.hasFileName(target);
        const hash = if (is_page) published_urls.hashTarget(target) else null;
        is_listed.* = hash != null and engine.shared.published_urls.isListed(site_id, hash.?);
    }
    return results;
}

/// Whether the response at a primary or variant key was fetched before its page last changed.
pub fn is_outdated(engine: *Engine, key: []const u8) bool {
    const object = object_registration.acquire(engine.slab, key, false) orelse return false;
    defer engine.slab.unpin(object);
    return engine.shared.checked_pages.isOutdated(object, readNow());
}

/// Return the number of expired responses that were served because checks keep them current.
pub fn count_checked_views(engine: *Engine) u64 {
    return engine.shared.checked_pages.served_count.load(.monotonic);
}

/// Return the time that the origin had taken for the responses of `count_checked_views`.
pub fn sum_checked_fetch_us(engine: *Engine) u64 {
    return engine.shared.checked_pages.saved_us.load(.monotonic);
}

// ---------------------------------------------------------------- staleness budgets

/// Return how a client's request for the response with this key would be decided at the Unix time
/// `at_s`. `authority` is that of the key.
pub fn decide_on_expired(
    engine: *Engine,
    scratch: *Scratch,
    authority: []const u8,
    key: []const u8,
    at_s: u64,
) !expiry.Action {
    const host = engine.sites.current.load(.monotonic).findHost(authority);
    const node = expiry.Node{
        .slab = engine.slab,
        .shared = &engine.shared,
        .settings = host.fetch_settings.load(.acquire) orelse return .wait,
        .now = readNow(),
    };
    const object = object_registration.acquire(engine.slab, key, false) orelse return .wait;
    defer engine.slab.unpin(object);
    return (try expiry.decide(node, scratch, object, at_s, .prediction)).action;
}

/// Add the tokens for `count` responses to a staleness budget.
pub fn refill_staleness_budget(engine: *Engine, account: Account, count: f64) void {
    const ledger = &engine.shared.staleness;
    ledger.mutex.lock();
    defer ledger.mutex.unlock();
    (ledger.open(account) orelse return).refill(count, readNowMs());
}

const UsedBudget = struct { account: Account, state: Budget };

/// Return the staleness budgets that have been used.
pub fn list_staleness_budgets(engine: *Engine, scratch: *Scratch) ![]const UsedBudget {
    const ledger = &engine.shared.staleness;
    ledger.mutex.lock();
    defer ledger.mutex.unlock();
    const used = try scratch.alloc(UsedBudget, ledger.budgets.count());
    for (used, ledger.budgets.keys(), ledger.budgets.values()) |*each, account, state| {
        each.* = .{ .account = account, .state = state };
    }
    return used;
}

/// Forget the staleness budget of a rule that no longer exists.
pub fn remove_staleness_budget(engine: *Engine, account: Account) void {
    const ledger = &engine.shared.staleness;
    ledger.mutex.lock();
    defer ledger.mutex.unlock();
    _ = ledger.budgets.swapRemove(account);
}

/// Apply the result of comparing two versions of a page. `handle` is that of the new one.
pub fn settle_revalidation(
    engine: *Engine,
    settlement: Settlement,
    handle: u64,
    is_changed: bool,
) void {
    const current = engine.slab.pinHandle(handle);
    defer if (current) |object| engine.slab.unpin(object);
    revalidations.settle(&engine.shared.staleness, engine.slab, settlement, current, is_changed);
}

/// Set the learned factor for a cached response's risk of a change. Its later copies inherit it.
pub fn set_risk_correction(engine: *Engine, handle: u64, factor: f64) void {
    const object = engine.slab.pinHandle(handle) orelse return;
    defer engine.slab.unpin(object);
    if (!engine.slab.arena.probe.isWritable() or object.state() != .live) return;
    object.setHistory(object.history().withCorrection(factor));
}

/// Set whether the factors of `set_risk_correction` apply.
pub fn use_risk_corrections(engine: *Engine, is_on: bool) void {
    const ledger = &engine.shared.staleness;
    ledger.mutex.lock();
    defer ledger.mutex.unlock();
    ledger.uses_corrections = is_on;
}
