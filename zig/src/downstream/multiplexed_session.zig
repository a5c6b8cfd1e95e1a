//! Session and stream state shared by HTTP/2 and HTTP/3.
//!
//! Each protocol implements `Operations` and handles its own frames, packets and flow control.
//! Stream data passes through stream_input.zig and stream_output.zig.
//!
//! Nothing here sends. Each session with pending output is flushed once, at the end of the event
//! loop iteration.
//!
//! A protocol library is still using its state while it runs a callback. Code that a callback can
//! reach therefore only records that a stream or session must end. The session resets, shuts down
//! and frees after the library has returned; see `BaseSession.callLibrary`.

const std = @import("std");
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Link = @import("../net/transport_interface.zig").Link;
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;
const Pair = @import("../http/header_list_conversion.zig").Pair;
const Peer = @import("../net/remote_address.zig").Peer;
const ReceiveWindow = @import("receive_window.zig").ReceiveWindow;
const Worker = @import("thread_state.zig").Worker;

pub const Reset = enum { internal, refused, cancelled };

/// The interface that a protocol provides to its streams. Each function except `flush` and
/// `destroy` may be called from within the session's own callbacks.
pub const Operations = struct {
    /// Submit interim (1xx) or final response headers; the first pair is `:status`. The bytes are
    /// valid only during the call. If `is_end` is set, no body follows and the stream record is
    /// freed afterward.
    respond: *const fn (*BaseSession, *Stream, status: u16, pairs: []const Pair, is_end: bool) void,
    /// Signal that `pull` has data to return.
    wake: *const fn (*BaseSession, *Stream) void,
    /// Schedule a reset of the stream. The stream record is freed after this returns.
    reset: *const fn (*BaseSession, *Stream, Reset) void,
    /// Extend the stream's receive window by this many bytes.
    credit: *const fn (*BaseSession, *Stream, usize) void,
    /// Announce that `Stream.window` has grown by this many bytes.
    widen: *const fn (*BaseSession, *Stream, usize) void,
    /// Send pending output. Called at the end of an iteration in which `scheduleFlush` was called.
    flush: *const fn (*BaseSession) void,
    /// Free the session and all its streams because its TCP socket has closed. Null for HTTP/3.
    destroy: ?*const fn (*BaseSession) void = null,
};

/// The result of a session's request for more response body bytes.
pub const PullResult = union(enum) {
    /// This many bytes were copied, and more may follow.
    bytes: usize,
    /// These bytes end the body. The stream record has been freed.
    last: usize,
    /// No bytes are available yet; `wake` will be called.
    waiting,
    /// The body cannot be completed. The stream record has been freed.
    failed,
};

/// The protocol-independent part of a session, to which its streams point.
pub const BaseSession = struct {
    operations: *const Operations,
    worker: *Worker,
    /// The account of the connection.
    memory: *MemoryAccount,
    peer: Peer,
    streams: ?*Stream = null,
    stream_count: u32 = 0,
    /// Body bytes transferred on all streams, in both directions; see min_data_rate.zig.
    moved: u64 = 0,
    is_due: bool = false,
    next_due: ?*BaseSession = null,
    is_in_callback: bool = false,

    /// Call a function of the session's library that reads, writes or handles timers, and so runs
    /// callbacks.
    pub inline fn callLibrary(
        self: *BaseSession,
        comptime function: anytype,
        arguments: anytype,
    ) @typeInfo(@TypeOf(function)).@"fn".return_type.? {
        self.assertNotInCallback();
        self.is_in_callback = true;
        defer self.is_in_callback = false;
        return @call(.auto, function, arguments);
    }

    /// Guard a reset, shutdown or destruction. Of the `Operations`, only `flush` and `destroy` may
    /// lead here, and only the event loop calls those.
    pub fn assertNotInCallback(self: *const BaseSession) void {
        std.debug.assert(!self.is_in_callback);
    }

    pub fn scheduleFlush(self: *BaseSession) void {
        if (self.is_due) return;
        self.is_due = true;
        self.next_due = self.worker.due;
        self.worker.due = self;
    }

    /// Remove the session from the flush list. Must be called before the session is freed.
    pub fn cancelFlush(self: *BaseSession) void {
        if (!self.is_due) return;
        self.is_due = false;
        var slot = &self.worker.due;
        while (slot.*) |one| : (slot = &one.next_due) {
            if (one == self) {
                slot.* = self.next_due;
                return;
            }
        }
    }
};

/// Flush one session that is due, at the end of an event loop iteration. Returns false if none is
/// due.
pub fn flushNext(worker: *Worker) bool {
    const parent = worker.due orelse return false;
    worker.due = parent.next_due;
    parent.is_due = false;
    parent.operations.flush(parent);
    return true;
}

/// An HTTP/2 or HTTP/3 stream, which carries one exchange.
pub const Stream = struct {
    /// Null while the record is free.
    parent: ?*BaseSession = null,
    id: i64 = 0,
    /// Protocol-specific state that the session keeps for this stream.
    attachment: ?*anyopaque = null,
    exchange: *Exchange = undefined,
    link: Link = .{ .carrier = .stream },
    /// Links the session's streams, or the pool's free list.
    next: ?*Stream = null,
    previous: ?*Stream = null,
    /// Received body bytes that have not yet been returned to the flow control window.
    uncredited: u32 = 0,
    /// Whether the final response headers have been submitted, so that the body may follow.
    has_head: bool = false,
    /// Whether the request is a WebSocket handshake.
    is_upgrade: bool = false,
    window: ReceiveWindow = .{},

    /// The size of the pooled records of a stream.
    pub const record_bytes = @sizeOf(Stream) + @sizeOf(Exchange);

    /// Return the stream that contains `link`, or null if the link belongs to a socket.
    pub fn of(link: *Link) ?*Stream {
        return if (link.carrier == .stream) @fieldParentPtr("link", link) else null;
    }

    pub fn clear(self: *Stream) void {
        self.* = .{};
    }

    pub fn isOpen(self: *const Stream) bool {
        return self.parent != null;
    }

    /// Check the arguments of `Operations.respond`. Only the final response sets `has_head`, and
    /// only it may end the stream.
    pub fn assertMayRespond(self: *const Stream, status: u16, is_end: bool) void {
        std.debug.assert(self.has_head == (status >= 200));
        std.debug.assert(self.has_head or !is_end);
    }

    /// Return the peer that holds this stream, or null if the record is free.
    pub fn holder(self: *const Stream) ?*const Peer {
        return &(self.parent orelse return null).peer;
    }

    /// Return `count` consumed body bytes to the client's flow control window.
    pub fn credit(self: *Stream, count: usize) void {
        const parent = self.parent.?;
        self.uncredited -= @intCast(count);
        if (count == 0) return;
        parent.operations.credit(parent, self, count);
        const loop = &parent.worker.loop;
        self.window.recordConsumed(@intCast(count), loop.now_ms);
        if (self.exchange.isBodyOpen()) {
            const budget = &loop.shared.buffer_budget;
            var increase = self.window.widen(budget, &parent.worker.wide_count);
            if (self.uncredited == 0) increase += self.window.grow(budget);
            if (increase > 0) parent.operations.widen(parent, self, increase);
        }
        parent.scheduleFlush();
    }
};
