//! Publishes the site, cluster and certificate tables from Python to all engine threads
//! (read-copy-update).
//!
//! An old table is freed once no thread uses it. The tables are defined in rules/site_table.zig and
//! tls/certificate_table.zig.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const datagrams = @import("../http3/datagrams.zig");
const geo_database = @import("../net/geo_database.zig");
const site_table = @import("../rules/site_table.zig");
const certificate_table = @import("../tls/certificate_table.zig");
const cluster = @import("../shared/cluster.zig");
const Endpoint = @import("../http3/endpoint.zig").Endpoint;
const LocalAlias = @import("../net/local_alias.zig").Alias;
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;
const Thread = @import("event_loop.zig").Thread;
const Engine = @import("engine.zig").Engine;

pub fn setSites(engine: *Engine, bytes: []const u8) error{ Invalid, OutOfMemory }!void {
    engine.sites.publish(try site_table.Table.create(bytes));
    wakeAll(engine);
    _ = areSitesSettled(engine);
}

/// Publish a MaxMind DB file.
pub fn setGeoDatabase(engine: *Engine, kind: geo_database.Kind, file: []const u8) !void {
    engine.geo[@backingInt(kind)].publish(try geo_database.Database.create(kind, file));
    wakeAll(engine);
}

/// Publish the URL for which requests to `localhost` are served. It may be empty.
pub fn setLocalAlias(engine: *Engine, url: []const u8) error{ Invalid, OutOfMemory }!void {
    engine.local_alias.publish(try LocalAlias.create(url));
    wakeAll(engine);
    _ = release(engine, &engine.local_alias, localAliasSeenBy);
}

/// Load the newest site table, and then the other tables, which Python publishes before it.
pub fn takeSites(engine: *const Engine, loop: *LoopContext) void {
    loop.sites = engine.sites.take(&loop.sites_seen);
    loop.local_alias = engine.local_alias.take(&loop.local_alias_seen);
    for (&loop.geo, &engine.geo, &loop.geo_seen) |*own, *published, *seen| {
        own.* = published.take(seen);
    }
}

/// Whether every thread uses the newest site table and GeoIP databases. Also frees those that are
/// no longer in use.
pub fn areSitesSettled(engine: *Engine) bool {
    return release(engine, &engine.sites, sitesSeenBy) and
        release(engine, &engine.geo[0], countriesSeenBy) and
        release(engine, &engine.geo[1], asnsSeenBy);
}

pub fn setCluster(engine: *Engine, bytes: []const u8) error{ Invalid, OutOfMemory }!void {
    engine.cluster.publish(try cluster.Table.create(bytes));
    wakeAll(engine);
    _ = release(engine, &engine.cluster, clusterSeenBy);
}

/// Publish a serialized certificate table for future TLS handshakes. The first certificate enables
/// HTTP/3.
pub fn setCredentials(engine: *Engine, bytes: []const u8) error{ Invalid, OutOfMemory }!void {
    const former = engine.credentials.current.load(.monotonic);
    engine.credentials.publish(try certificate_table.Table.create(bytes, former));
    if (bytes.len > 0) _ = openHttp3(engine);
    wakeAll(engine);
    _ = release(engine, &engine.credentials, credentialsSeenBy);
}

/// Fail as `setCredentials` would, without changing anything.
pub fn checkCredentials(engine: *Engine, bytes: []const u8) error{ Invalid, OutOfMemory }!void {
    const former = engine.credentials.current.load(.monotonic);
    const table = try certificate_table.Table.create(bytes, former);
    table.destroy();
}

/// Open one UDP socket per thread, on the port number of the primary listener. Runs on Python's
/// thread. Returns 0 or an errno; after an error, HTTP/3 stays off and is not advertised.
///
/// Does nothing if HTTP/3 is disabled, if the sockets are open, or during a drain, when the next
/// process needs the port.
pub fn openHttp3(engine: *Engine) c_int {
    const threads = engine.threads;
    if (threads[0].worker.options.http3 == 0) return 0;
    if (engine.state == .stopped or engine.is_draining.load(.monotonic)) return 0;
    if (threads[0].quic.load(.monotonic) != null) return 0;
    const address = datagrams.addressOf(threads[0].acceptor.listeners.first) orelse {
        return sys.errno();
    };
    const errno = datagrams.probeAddress(&address);
    if (errno != 0) return errno;
    var buffer: [abi_types.thread_count_max]*Endpoint = undefined;
    var unpublished: std.ArrayList(*Endpoint) = .initBuffer(&buffer);
    defer for (unpublished.items) |endpoint| endpoint.destroy();
    for (threads) |thread| {
        const fd = datagrams.open(&address);
        if (fd < 0) return sys.errno();
        const endpoint = Endpoint.create(&thread.worker, fd, @intCast(threads.len)) catch {
            defer _ = sys.os.close(fd);
            return sys.errno();
        };
        unpublished.appendAssumeCapacity(endpoint);
    }
    if (!datagrams.steer(unpublished.items[0].fd, @intCast(threads.len))) return sys.errno();
    for (threads, unpublished.items) |thread, endpoint| thread.quic.store(endpoint, .release);
    unpublished.clearRetainingCapacity();
    wakeAll(engine);
    return 0;
}

fn wakeAll(engine: *Engine) void {
    for (engine.threads) |thread| thread.commands.wake();
}

fn release(engine: *Engine, tables: anytype, comptime seenBy: fn (*const Thread) u64) bool {
    const newest = tables.generation.load(.monotonic);
    var seen = newest;
    if (engine.state == .running) {
        for (engine.threads) |thread| {
            seen = @min(seen, seenBy(thread));
        }
    }
    tables.release(seen);
    return seen == newest;
}

fn sitesSeenBy(thread: *const Thread) u64 {
    return thread.worker.loop.sites_seen.load(.acquire);
}

fn localAliasSeenBy(thread: *const Thread) u64 {
    return thread.worker.loop.local_alias_seen.load(.acquire);
}

fn countriesSeenBy(thread: *const Thread) u64 {
    return thread.worker.loop.geo_seen[0].load(.acquire);
}

fn asnsSeenBy(thread: *const Thread) u64 {
    return thread.worker.loop.geo_seen[1].load(.acquire);
}

fn clusterSeenBy(thread: *const Thread) u64 {
    return thread.cluster_seen.load(.acquire);
}

fn credentialsSeenBy(thread: *const Thread) u64 {
    return thread.worker.tls.credentials_seen.load(.acquire);
}
