//! Publishes the site, cluster and certificate tables from Python to all engine threads (read-copy-update).
//!
//! An old table is freed once no thread uses it. The tables are defined in rules/site_table.zig and
//! tls/certificate_table.zig.

const std = @import("std");
const sys = @import("../sys.zig");
const datagrams = @import("../http3/datagrams.zig");
const sites_of = @import("../rules/site_table.zig");
const credentials_of = @import("../tls/certificate_table.zig");
const cluster = @import("../shared/cluster.zig");
const Endpoint = @import("../http3/endpoint.zig").Endpoint;
const Thread = @import("event_loop.zig").Thread;
const Engine = @import("lifecycle_and_commands.zig").Engine;

pub fn setSites(engine: *Engine, bytes: []const u8) error{ Invalid, OutOfMemory }!void {
    engine.sites.publish(try sites_of.Table.create(bytes));
    wakeAll(engine);
    _ = areSitesSettled(engine);
}

/// Whether every thread uses the newest site table. Also frees the tables that are no longer in
/// use.
pub fn areSitesSettled(engine: *Engine) bool {
    return release(engine, &engine.sites, sitesSeenBy);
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
    engine.credentials.publish(try credentials_of.Table.create(bytes, former));
    if (bytes.len > 0) openHttp3(engine);
    wakeAll(engine);
    _ = release(engine, &engine.credentials, credentialsSeenBy);
}

/// Open one UDP socket per thread, on the port number of the primary listener. Runs on Python's
/// thread. If the port is taken, HTTP/3 stays off and is not advertised.
fn openHttp3(engine: *Engine) void {
    const memory = std.heap.c_allocator;
    const threads = engine.threads;
    if (engine.state == .stopped or threads[0].quic.load(.monotonic) != null) return;
    var address = datagrams.addressOf(threads[0].acceptor.listeners.first) orelse return;
    const made = memory.alloc(?*Endpoint, threads.len) catch return;
    defer memory.free(made);
    @memset(made, null);
    for (threads, made) |thread, *slot| {
        const fd = datagrams.open(&address);
        if (fd < 0) break;
        slot.* = Endpoint.create(&thread.worker, fd, @intCast(threads.len)) catch {
            _ = sys.close(fd);
            break;
        };
    }
    const is_complete = made[made.len - 1] != null and datagrams.steer(made[0].?.fd, @intCast(threads.len));
    for (threads, made) |thread, one| {
        const endpoint = one orelse continue;
        if (is_complete) thread.quic.store(endpoint, .release) else endpoint.destroy();
    }
}

fn wakeAll(engine: *Engine) void {
    for (engine.threads) |thread| thread.commands.wake();
}

fn release(engine: *Engine, tables: anytype, comptime seenBy: fn (*const Thread) u64) bool {
    const newest = tables.generation.load(.monotonic);
    var seen = newest;
    if (engine.state == .running) for (engine.threads) |thread| {
        seen = @min(seen, seenBy(thread));
    };
    tables.release(seen);
    return seen == newest;
}

fn sitesSeenBy(thread: *const Thread) u64 {
    return thread.worker.loop.sites_seen.load(.acquire);
}

fn clusterSeenBy(thread: *const Thread) u64 {
    return thread.cluster_seen.load(.acquire);
}

fn credentialsSeenBy(thread: *const Thread) u64 {
    return thread.worker.tls.credentials_seen.load(.acquire);
}
