//! Fair eviction at the connection or stream limit: the client that holds the most slots loses one.
//!
//! This module only chooses what to close, and does no work below the limit. If all traffic comes
//! through one untrusted proxy, that proxy only competes with itself. Trusted proxies are exempt.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const RecordPool = @import("../net/struct_pool.zig").RecordPool;
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;

/// Minimum time between scans, each of which visits every connection.
const scan_interval_ms = 200;
/// A client with at most 1/32 of the used slots, or at most as many as a browser opens, is not
/// evicted unless it holds more than half of them. In that case there are simply too many clients.
const exempt_divisor = 32;
const exempt_count = 8;

/// Return the eviction state type for a pool of sockets or streams.
pub fn Fairness(comptime Record: type) type {
    return struct {
        const Self = @This();

        /// The client with the most slots, or 0 if no client is above the exemption threshold.
        client: u64 = 0,
        /// Slots per client hash at the last scan, adjusted for evictions since.
        counts: [1024]u32 = @splat(0),
        next_scan_ms: u64 = 0,
        cursor: u32 = 0,

        /// Choose a record for the caller to close so that `newcomer` gets a slot. Returns null if
        /// no client holds too many, or if the newcomer already holds half as many as the heaviest.
        pub fn pickVictim(
            self: *Self,
            loop: *LoopContext,
            table: *const RecordPool(Record),
            newcomer: u64,
        ) ?*Record {
            if (loop.now_ms >= self.next_scan_ms) self.scan(loop, table);
            if (self.client == 0 or self.client == newcomer) return null;
            const most = self.countOf(loop, self.client);
            const own = self.countOf(loop, newcomer);
            if (own != most and own.* * 2 >= most.*) return null;
            for (0..table.used) |_| {
                self.cursor = (self.cursor + 1) % table.used;
                const record = table.at(self.cursor);
                if (clientOf(loop, record) != self.client) continue;
                abi_types.bump(&loop.stats.shed, 1);
                most.* -|= 1;
                own.* += 1;
                return record;
            }
            self.client = 0; // It holds no more slots.
            return null;
        }

        fn countOf(self: *Self, loop: *const LoopContext, client: u64) *u32 {
            return &self.counts[loop.slab.hashKey(std.mem.asBytes(&client)).lo % self.counts.len];
        }

        /// Find the heaviest client approximately by hash, and then count its slots exactly.
        fn scan(self: *Self, loop: *const LoopContext, table: *const RecordPool(Record)) void {
            self.next_scan_ms = loop.now_ms + scan_interval_ms;
            self.counts = @splat(0);
            var most: u32 = 0;
            for (0..table.used) |index| {
                const client = clientOf(loop, table.at(index)) orelse continue;
                const count = self.countOf(loop, client);
                count.* += 1;
                if (count.* > most) self.client = client;
                most = @max(most, count.*);
            }
            var held: usize = 0;
            var own: usize = 0;
            for (0..table.used) |index| {
                held += @intFromBool(table.at(index).holder() != null);
                own += @intFromBool(clientOf(loop, table.at(index)) == self.client);
            }
            if (own * 2 <= held and own <= @max(exempt_count, held / exempt_divisor)) {
                self.client = 0;
            }
        }
    };
}

/// Return the network of a record's peer, or null for a free record or a trusted proxy. The
/// peer address is used for every protocol, because in HTTP/2 only requests name the
/// forwarded client.
fn clientOf(loop: *const LoopContext, record: anytype) ?u64 {
    const address = &(record.holder() orelse return null).client.address;
    return if (loop.sites.trusted.contains(address)) null else address.network();
}
