//! A session and its streams, as far as they are the same for HTTP/2 and HTTP/3.
//!
//! Owns: both records, what a session does for its streams, and which sessions have something to say. Never: frames,
//! packets, windows, which the session has; nor what goes through a stream: that is stream_input.zig and stream_output.zig.
//!
//! Nothing here sends. What a turn has to say leaves in `flush`, once for each session, at the turn's end.

const Exchange = @import("../proxy/exchange.zig").Exchange;
const Link = @import("../net/link.zig").Link;
const Pair = @import("../http/header_list.zig").Pair;
const Peer = @import("../net/remote_address.zig").Peer;
const Worker = @import("worker.zig").Worker;

/// Body bytes of a request that may arrive before anybody reads them, and while somebody does. What arrived and was
/// not credited takes memory. The window of the connection opens on arrival: an upload that nobody takes any further
/// stops itself, and no other one beside it.
pub const window_bytes = 65535;
pub const reading_window_bytes = 1 << 19;
/// Uploads of a thread that have the large one, 64 MiB in all; the others are slower over a long way.
const wide_max = 128;

pub const Reset = enum { internal, refused, cancelled };

/// What a session does for one of its streams. Each may be called from inside of the session's own callbacks.
pub const Operations = struct {
    /// A head, interim (1xx) or final; the first pair is `:status`. All bytes are gone when this returns.
    /// `is_end`: no body follows, and the record is gone too.
    respond: *const fn (*Parent, *Stream, status: u16, pairs: []const Pair, is_end: bool) void,
    /// `pull` has something to give.
    wake: *const fn (*Parent, *Stream) void,
    /// The engine gives the stream up; the record is gone when this returns.
    reset: *const fn (*Parent, *Stream, Reset) void,
    /// So many more bytes of the request's body may come.
    credit: *const fn (*Parent, *Stream, usize) void,
    /// From now on `reading_window_bytes` may be under way.
    widen: *const fn (*Parent, *Stream) void,
    /// The turn ends, and `makeDue` was called in it.
    flush: *const fn (*Parent) void,
    /// Its socket is closed, if it has one of its own: the session and all its streams are gone when this returns.
    destroy: ?*const fn (*Parent) void = null,
};

/// What a session gets when it asks for the body of an answer.
pub const Pulled = union(enum) {
    /// Bytes were copied, and more may follow.
    bytes: usize,
    /// The body is over behind these bytes, and the record is gone.
    last: usize,
    /// Nothing for now; `wake` follows.
    waiting,
    /// The rest of the body will never come; the record is gone.
    failed,
};

/// The part of a session that streams know.
pub const Parent = struct {
    operations: *const Operations,
    worker: *Worker,
    peer: Peer,
    streams: ?*Stream = null,
    stream_count: u32 = 0,
    /// Body bytes of all streams, in both directions; see min_data_rate.zig.
    moved: u64 = 0,
    is_due: bool = false,
    next_due: ?*Parent = null,

    pub fn makeDue(self: *Parent) void {
        if (self.is_due) return;
        self.is_due = true;
        self.next_due = self.worker.due;
        self.worker.due = self;
    }

    /// Before a session is freed.
    pub fn undue(self: *Parent) void {
        if (!self.is_due) return;
        self.is_due = false;
        var place = &self.worker.due;
        while (place.*) |one| : (place = &one.next_due) if (one == self) {
            place.* = self.next_due;
            return;
        };
    }
};

/// Flush one session that is due, at the end of an event loop iteration. Returns false if none is due.
pub fn flushNext(worker: *Worker) bool {
    const parent = worker.due orelse return false;
    worker.due = parent.next_due;
    parent.is_due = false;
    parent.operations.flush(parent);
    return true;
}

/// What carries one exchange of a session.
pub const Stream = struct {
    /// Null: a record for the next one.
    parent: ?*Parent = null,
    id: i64 = 0,
    /// What its session remembers of it.
    attachment: ?*anyopaque = null,
    exchange: *Exchange = undefined,
    link: Link = .{ .carrier = .stream },
    /// The session's other streams, or the free list of the table.
    next: ?*Stream = null,
    previous: ?*Stream = null,
    /// Body bytes that its session still has to hear of.
    uncredited: u32 = 0,
    /// The head of the answer has left, so that its body may.
    has_head: bool = false,
    /// Its client may send far ahead.
    is_wide: bool = false,

    /// Null: the link is a socket's.
    pub fn of(link: *Link) ?*Stream {
        return if (link.carrier == .stream) @fieldParentPtr("link", link) else null;
    }

    pub fn clear(self: *Stream) void {
        self.* = .{};
    }

    pub fn isOpen(self: *const Stream) bool {
        return self.parent != null;
    }

    /// Whose it is; null: it is free.
    pub fn holder(self: *const Stream) ?*const Peer {
        return &(self.parent orelse return null).peer;
    }

    /// So many bytes of the body were taken: the client may send as many more.
    pub fn credit(self: *Stream, count: usize) void {
        const parent = self.parent.?;
        self.uncredited -= @intCast(count);
        if (count == 0) return;
        const worker = parent.worker;
        const may_widen = worker.wide_count < wide_max and !worker.turn.shared.buffer_budget.isUnderPressure();
        if (!self.is_wide and self.exchange.isBodyOpen() and may_widen) {
            // Somebody reads: from now on a long way to the client does not slow its upload down.
            self.is_wide = true;
            worker.wide_count += 1;
            parent.operations.widen(parent, self);
        }
        parent.operations.credit(parent, self, count);
        parent.makeDue();
    }
};
