//! The 64 bits that epoll returns with an event, which say what the descriptor belongs to.
//!
//! An event can outlive its connection. An earlier event of the same batch may have closed it,
//! another thread may have taken it over, or a starting child process may keep it in the epoll set.
//! A tag therefore names one use of a record, and an event of an earlier generation is ignored.

pub const EpollTag = packed struct(u64) {
    kind: Kind,
    /// The record's index in the pool for its kind.
    index: u24 = 0,
    generation: u32 = 0,

    pub const Kind = enum(u8) {
        listener,
        commands,
        completions,
        datagrams,
        alarm,
        /// A `Socket`.
        client,
        /// The origin side of the tunnel of an `Exchange`.
        tunnel,
        /// A `Connection` to an origin or a peer.
        origin,
    };

    /// Return the tag of a descriptor that has no record.
    pub fn fixed(kind: Kind) u64 {
        return @bitCast(EpollTag{ .kind = kind });
    }

    /// Return the tag for the current use of a record.
    pub fn of(kind: Kind, record: anytype) u64 {
        return @bitCast(EpollTag{
            .kind = kind,
            .index = @intCast(record.index),
            .generation = record.generation,
        });
    }

    /// Return the record in a pool of this thread, or null if the event is for an earlier use.
    pub fn resolve(self: EpollTag, pool: anytype) @TypeOf(pool.find(0)) {
        const record = pool.at(self.index);
        return if (record.generation == self.generation) record else null;
    }
};
