//! Who gives way when connections or streams are scarce: the client that has most of them.
//!
//! Owns: finding that client, and which of its own is to be closed for somebody else's. Never: the bounds, nor any
//! work while there is room. A proxy that all others come through only takes from itself; proxies that are trusted
//! are left out.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const peer_of = @import("../net/remote_address.zig");
const Table = @import("record_pool.zig").Table;
const Turn = @import("../proxy/loop_context.zig").Turn;

/// A look costs a walk over all connections.
const look_interval_ms = 200;
/// Nobody gives way who has no more than this part of the places, or no more than a browser opens, unless that is
/// half of all: then there are simply too many visitors.
const modest_part = 32;
const modest_count = 8;

/// Of sockets, or of streams.
pub fn Share(comptime Record: type) type {
    return struct {
        const Self = @This();

        /// Has most of the places, and more than is modest; 0: nobody does.
        client: u64 = 0,
        /// Places by a hash of their clients, as of the last look and what was freed since.
        counts: [1024]u32 = @splat(0),
        next_look_ms: u64 = 0,
        cursor: u32 = 0,

        /// What the caller closes to have a place for a client; null: nobody has too many, or the client has half as
        /// many itself.
        pub fn pickFor(self: *Self, turn: *Turn, table: *const Table(Record), newcomer: u64) ?*Record {
            if (turn.now_ms >= self.next_look_ms) self.look(turn, table);
            if (self.client == 0 or self.client == newcomer) return null;
            const most = self.countOf(turn, self.client);
            const own = self.countOf(turn, newcomer);
            if (own != most and own.* * 2 >= most.*) return null;
            for (0..table.used) |_| {
                self.cursor = (self.cursor + 1) % table.used;
                const record = table.at(self.cursor);
                if (clientOf(turn, record) != self.client) continue;
                types.bump(&turn.stats.shed, 1);
                most.* -|= 1;
                own.* += 1;
                return record;
            }
            self.client = 0; // it has nothing left
            return null;
        }

        /// Whatever the connection speaks: of HTTP/2 only the requests say whom they are relayed for. Null: it is free,
        /// or a trusted proxy's.
        fn clientOf(turn: *const Turn, record: *const Record) ?u64 {
            const address = &(record.holder() orelse return null).client.address;
            return if (peer_of.isTrusted(turn.sites.trusted, address)) null else address.network();
        }

        fn countOf(self: *Self, turn: *const Turn, client: u64) *u32 {
            return &self.counts[turn.slab.hashKey(std.mem.asBytes(&client)).lo % self.counts.len];
        }

        /// The hashes name a client that has about most; then it is counted exactly.
        fn look(self: *Self, turn: *const Turn, table: *const Table(Record)) void {
            self.next_look_ms = turn.now_ms + look_interval_ms;
            self.counts = @splat(0);
            var most: u32 = 0;
            for (0..table.used) |index| {
                const client = clientOf(turn, table.at(index)) orelse continue;
                const count = self.countOf(turn, client);
                count.* += 1;
                if (count.* > most) self.client = client;
                most = @max(most, count.*);
            }
            var held: usize = 0;
            var own: usize = 0;
            for (0..table.used) |index| {
                held += @intFromBool(table.at(index).holder() != null);
                own += @intFromBool(clientOf(turn, table.at(index)) == self.client);
            }
            if (own * 2 <= held and own <= @max(modest_count, held / modest_part)) self.client = 0;
        }
    };
}
