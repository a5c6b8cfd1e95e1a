//! What Python tells all threads at once: its sites, and the certificates for their names.
//!
//! Owns: publishing such a table, and freeing the one before when no thread looks at it any more. Never: their
//! contents (bridge/sites.zig, tls/credentials.zig).

const endpoint_of = @import("../http3/endpoint.zig");
const sites_of = @import("../bridge/sites.zig");
const credentials_of = @import("../tls/credentials.zig");
const Published = @import("../bridge/published.zig").Published;
const Engine = @import("core.zig").Engine;

pub const Sites = Published(sites_of.Table);
pub const Credentials = Published(credentials_of.Table);

pub fn setSites(engine: *Engine, bytes: []const u8) error{ Invalid, OutOfMemory }!void {
    engine.sites.publish(try sites_of.Table.create(bytes));
    wakeAll(engine);
    _ = areSitesSettled(engine);
}

/// Also frees the tables that no thread looks at any more.
pub fn areSitesSettled(engine: *Engine) bool {
    return release(engine, &engine.sites, "sites_seen");
}

/// For handshakes from now on.
pub fn setCredentials(engine: *Engine, bytes: []const u8) error{ Invalid, OutOfMemory }!void {
    engine.credentials.publish(try credentials_of.Table.create(bytes));
    if (bytes.len > 0) endpoint_of.openAll(engine);
    wakeAll(engine);
    _ = release(engine, &engine.credentials, "credentials_seen");
}

fn wakeAll(engine: *Engine) void {
    for (engine.workers) |worker| worker.commands.wake();
}

fn release(engine: *Engine, tables: anytype, comptime mark: []const u8) bool {
    const newest = tables.generation.load(.monotonic);
    var seen = newest;
    if (engine.life == .running) for (engine.workers) |worker| {
        seen = @min(seen, @field(worker, mark).load(.acquire));
    };
    tables.release(seen);
    return seen == newest;
}
