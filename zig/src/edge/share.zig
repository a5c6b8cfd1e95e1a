//! Who gives way when connections or streams are scarce: the client that has most of them.
//!
//! Owns: finding that client, and closing one of its own for somebody else's. Never: the bounds, nor any
//! work while there is room. A proxy that all others come through only takes from itself; proxies that are trusted
//! are left out.

const std = @import("std");
const client_of = @import("../answers/client.zig");
const types = @import("../bridge/types.zig");
const Worker = @import("worker.zig").Worker;
const Connection = @import("connection.zig").Connection;

/// A look costs a walk over all connections.
const look_interval_ms = 200;
/// Nobody gives way who has no more than this part of the places, or no more than a browser opens, unless that is
/// half of all: then there are simply too many visitors.
const modest_part = 32;
const modest_count = 8;

pub const Share = struct {
    /// Of streams; else of connections.
    is_of_streams: bool,
    /// Has most of the places, and more than is modest; 0: nobody does.
    client: u64 = 0,
    /// Places by a hash of their clients, as of the last look and what was freed since.
    counts: [1024]u32 = @splat(0),
    next_look_ms: u64 = 0,
    cursor: u32 = 0,

    /// Frees a place for a client; false: nobody has too many, or the client has half as many itself.
    pub fn takeFor(self: *Share, worker: *Worker, newcomer: u64) bool {
        if (worker.now_ms >= self.next_look_ms) self.look(worker);
        if (self.client == 0 or self.client == newcomer) return false;
        const most = self.countOf(worker, self.client);
        const own = self.countOf(worker, newcomer);
        if (own != most and own.* * 2 >= most.*) return false;
        for (0..worker.table.used) |_| {
            self.cursor = (self.cursor + 1) % worker.table.used;
            const connection = worker.table.at(self.cursor).?;
            if (!self.isHeld(worker, connection) or connection.peer.network() != self.client) continue;
            types.bump(&worker.stats.shed, 1);
            most.* -|= 1;
            own.* += 1;
            worker.close(connection);
            return true;
        }
        self.client = 0; // it has nothing left
        return false;
    }

    /// By a client, whatever the connection speaks: of HTTP/2 only the streams say whom they are relayed for.
    fn isHeld(self: *const Share, worker: *const Worker, connection: *const Connection) bool {
        return self.isTaken(connection) and !client_of.isTrusted(worker.sites.trusted, &connection.peer);
    }

    fn isTaken(self: *const Share, connection: *const Connection) bool {
        return if (self.is_of_streams) connection.parent != null else connection.fd >= 0;
    }

    fn countOf(self: *Share, worker: *const Worker, client: u64) *u32 {
        return &self.counts[worker.slab.hashKey(std.mem.asBytes(&client)).lo % self.counts.len];
    }

    /// The hashes name a client that has about most; then it is counted exactly.
    fn look(self: *Share, worker: *Worker) void {
        self.next_look_ms = worker.now_ms + look_interval_ms;
        self.counts = @splat(0);
        var most: u32 = 0;
        for (0..worker.table.used) |index| {
            const connection = worker.table.at(@intCast(index)).?;
            if (!self.isHeld(worker, connection)) continue;
            const count = self.countOf(worker, connection.peer.network());
            count.* += 1;
            if (count.* > most) self.client = connection.peer.network();
            most = @max(most, count.*);
        }
        var held: usize = 0;
        var own: usize = 0;
        for (0..worker.table.used) |index| {
            const connection = worker.table.at(@intCast(index)).?;
            if (!self.isTaken(connection)) continue;
            held += 1;
            own += @intFromBool(connection.peer.network() == self.client and self.isHeld(worker, connection));
        }
        if (own * 2 <= held and own <= @max(modest_count, held / modest_part)) self.client = 0;
    }
};
