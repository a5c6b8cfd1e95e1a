//! One request to an origin and its response; and all that a thread has of them.
//!
//! Owns: finding a connection, sending, receiving no faster than the response is taken, the time limits of each phase,
//! and the one repetition that says nothing about an origin: a kept connection had died. Never: who wants the response,
//! Python (python_fetch.zig) or the engine itself (misses/); a fetch can change hands between them at any moment.
//!
//! A connection is used again only when everything about the last exchange was clean; whoever has a doubt closes it.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const response = @import("../http/response_parser.zig");
const events = @import("../proxy/events.zig");
const pool_of = @import("pool.zig");
const Connection = @import("connection.zig").Connection;
const Origin = @import("origin.zig").Origin;
const Reading = @import("response_reader.zig").Reading;
const Stats = @import("origin.zig").Stats;
const Turn = @import("../proxy/loop_context.zig").Turn;

const memory = std.heap.c_allocator;
pub const never = std.math.maxInt(u64);

/// Steps in one turn, after the clients have been served: a hit waits for no more.
const steps_max = 16;
/// So many steps in a millisecond, with so many fetches under way, are a torrent.
const torrent_steps = 8;
const torrent_fetches = 8;
/// A walk over all fetches for their time limits comes no sooner than this after the last one.
const scan_interval_ms_min = 5;
/// Body bytes that may wait for whoever takes them: until he has shown that he does, and then.
pub const window_bytes_first = 65536;
pub const window_bytes = 262144;
/// The window under buffer pressure. It exceeds the low mark, or no WRITABLE event would reopen it.
const window_bytes_min = types.write_low_bytes + 1;

/// NC_MANNER_*.
pub const Manner = packed struct(u8) {
    is_head_method: bool = false,
    /// It may be sent twice.
    is_repeatable: bool = false,
    may_upgrade: bool = false,
    /// Who came next by its connection would get what its client may see.
    logs_in: bool = false,
    has_body: bool = false,
    /// Its method is one whose body origins read.
    has_content: bool = false,
    /// The rest of the request follows.
    goes_on: bool = false,
    unused: bool = false,
};

/// NC_FAILURE_*.
pub const Failure = enum(u8) { unreached, closed, protocol, slow_send, slow_head, slow_body, slow_total };

pub const Phase = enum { new, wanting, dialing, exchanging, done, failed };

pub const Fetch = struct {
    fetches: *Fetches,
    origin: *Origin,
    /// Called when anything has happened, as the last thing: it may destroy the fetch.
    listener: *const fn (*Fetch) void,
    context: ?*anyopaque = null,
    /// By which Python knows it; 0: it does not.
    name: u64 = 0,
    phase: Phase = .new,
    manner: Manner = .{},
    connection: ?*Connection = null,
    retry_count: u32 = 0,

    /// Kept as long as it may be needed again.
    request: std.ArrayList(u8) = .empty,
    sent: usize = 0,
    /// The origin has not got all of it, and never will.
    is_cut_short: bool = false,

    reading: Reading = .{},
    received_bytes: u64 = 0,
    /// Of the body: taken by the listener and not passed on yet, and how much may be, or wait here.
    lent: usize = 0,
    window: usize = window_bytes_first,
    failure: Failure = .closed,
    fault: []const u8 = "",

    started_us: u64 = 0,
    first_byte_us: u64 = 0,
    moved_ms: u64 = 0,
    /// Between two bytes of the body, where that is longer than the origin's.
    patience_ms: u64 = 0,
    /// When the listener wants to be called in any case.
    alarm_ms: u64 = never,
    /// Python has heard of the head, and waits to hear that the request has left.
    is_head_told: bool = false,
    is_sending_awaited: bool = false,

    in_all: std.DoublyLinkedList.Node = .{},
    in_due: std.DoublyLinkedList.Node = .{},
    is_due: bool = false,

    pub fn destroy(self: *Fetch) void {
        const fetches = self.fetches;
        // Or clients that leave would have any number of connections dialed. Without the news a time limit ends it.
        if (self.phase == .dialing) events.pushNews(fetches.turn, .{ .news = .failed, .fetch = self.name }) catch {};
        self.dropConnection();
        if (self.name != 0) _ = fetches.named.remove(self.name);
        if (self.is_due) fetches.due.remove(&self.in_due);
        fetches.all.remove(&self.in_all);
        fetches.count -= 1;
        self.request.deinit(memory);
        self.reading.deinit();
        memory.destroy(self);
    }

    pub fn stats(self: *const Fetch) *Stats {
        return &self.origin.lanes[self.fetches.pool.number].stats;
    }

    pub fn hasHead(self: *const Fetch) bool {
        return self.reading.state != .head;
    }

    /// Whether the origin is held back, because nobody takes what it has sent.
    pub fn isHeld(self: *const Fetch) bool {
        return self.reading.body.items.len + self.lent >= self.window;
    }

    /// Set the read-ahead window for a body that is passed on as it arrives.
    pub fn openWindow(self: *Fetch) void {
        self.window = if (self.fetches.turn.shared.buffer_budget.isUnderPressure()) window_bytes_min else window_bytes;
    }

    /// Bytes of the request: first its head, with or without its body, and then, where it goes on, more of that.
    pub fn write(self: *Fetch, bytes: []const u8) error{OutOfMemory}!void {
        if (self.is_cut_short) return;
        if (self.sent > 0 and self.sent == self.request.items.len) {
            self.request.clearRetainingCapacity();
            self.sent = 0;
        }
        try self.request.appendSlice(memory, bytes);
    }

    pub fn start(self: *Fetch, manner: Manner) void {
        self.manner = manner;
        self.reading = .{ .is_head_method = manner.is_head_method, .may_upgrade = manner.may_upgrade };
        self.phase = .wanting;
        self.started_us = self.fetches.turn.now_us;
        self.wake();
    }

    /// Whoever has changed anything calls this: it goes on in this turn or a later one, and its time runs anew.
    pub fn wake(self: *Fetch) void {
        self.moved_ms = self.fetches.turn.now_ms;
        self.queue();
    }

    pub fn setAlarm(self: *Fetch, after_ms: u64) void {
        self.alarm_ms = self.fetches.turn.now_ms + after_ms;
        self.fetches.lookAt(self.alarm_ms);
    }

    pub fn hasAlarm(self: *const Fetch) bool {
        return self.alarm_ms != never;
    }

    /// The connection that was dialed for it, or a kept one.
    pub fn connect(self: *Fetch, connection: *Connection) void {
        connection.wire.user = self;
        self.connection = connection;
        self.phase = .exchanging;
        self.moved_ms = self.fetches.turn.now_ms;
    }

    pub fn fail(self: *Fetch, failure: Failure) void {
        self.dropConnection();
        self.phase = .failed;
        self.failure = failure;
    }

    /// Gives it a name for Python, unless it has one.
    pub fn getName(self: *Fetch) error{OutOfMemory}!u64 {
        if (self.name == 0) try self.fetches.enter(self, self.fetches.makeName());
        return self.name;
    }

    fn queue(self: *Fetch) void {
        if (self.is_due) return;
        self.is_due = true;
        self.fetches.due.append(&self.in_due);
    }

    fn step(self: *Fetch) void {
        if (self.phase == .wanting) self.findConnection() catch self.fail(.closed);
        if (self.phase == .exchanging) self.send();
        const before = self.received_bytes;
        if (self.phase == .exchanging and self.connection.?.wire.is_readable and !self.isHeld()) self.receive();
        if (self.phase == .exchanging) {
            if (self.connection.?.wire.is_readable and !self.isHeld()) self.queue();
            self.fetches.lookAt(self.deadline().at_ms);
        }
        const is_over = self.phase == .done or self.phase == .failed;
        if (is_over or self.received_bytes != before or self.is_sending_awaited) self.listener(self);
    }

    fn findConnection(self: *Fetch) error{OutOfMemory}!void {
        const pool = &self.fetches.pool;
        const options = &self.origin.options;
        // What cannot be repeated takes no connection that the origin may be closing at this very moment.
        const since_ms = if (self.manner.is_repeatable) 0 else self.fetches.turn.now_ms -| options.fresh_ms;
        if (pool.take(self.origin, since_ms)) |connection| {
            types.bump(&self.stats().reused, 1);
            return self.connect(connection);
        }
        if (self.origin.open_count.load(.monotonic) >= options.connections_max) {
            if (pool.take(self.origin, 0)) |old| pool.all.destroy(old);
        }
        self.phase = .dialing;
        try events.pushNews(self.fetches.turn, .{ .news = .dial, .fetch = try self.getName(), .number = @intFromPtr(self.origin) });
    }

    fn unsent(self: *const Fetch) []const u8 {
        return self.request.items[self.sent..];
    }

    pub fn isSent(self: *const Fetch) bool {
        return self.unsent().len == 0;
    }

    fn send(self: *Fetch) void {
        const wire = &self.connection.?.wire;
        if (self.isSent() or !wire.is_writable) return;
        const count = wire.send(self.unsent()) orelse {
            // An origin that answers need not read what is left of its request; the answer may wait to be received.
            self.is_cut_short = true;
            self.sent = self.request.items.len;
            return wire.note(sys.EPOLLRDHUP);
        };
        self.sent += count;
        types.bump(&self.stats().bytes_sent, count);
        if (count > 0) self.moved_ms = self.fetches.turn.now_ms;
    }

    fn receive(self: *Fetch) void {
        const inbox = &self.fetches.inbox;
        switch (self.connection.?.wire.receive(inbox)) {
            .nothing => return,
            .bytes => |count| self.take(inbox[0..count]),
            .end => {
                // Over TLS, only close_notify completes a close-delimited body (RFC 9112 section 9.8). An upgraded
                // connection has its own framing.
                if (!self.connection.?.wire.mayBeTruncated() or self.reading.head.status == 101) self.reading.takeEnd();
                if (self.reading.state != .done) return self.lose();
            },
            .failed => return self.lose(),
        }
        if (self.phase == .exchanging and self.reading.state == .done) self.finish();
    }

    fn take(self: *Fetch, bytes: []const u8) void {
        const had_head = self.hasHead();
        self.received_bytes += bytes.len;
        self.fetches.received_bytes += bytes.len;
        self.moved_ms = self.fetches.turn.now_ms;
        types.bump(&self.stats().bytes_received, bytes.len);
        self.reading.take(bytes, &self.origin.options) catch |reason| {
            self.fault = if (reason == error.OutOfMemory) "out of memory" else response.describe(@errorCast(reason));
            // Nobody is told of a head with which something malformed has come.
            if (!had_head) self.reading.state = .head;
            return self.fail(.protocol);
        };
        if (had_head or !self.hasHead()) return;
        const status = self.reading.head.status;
        self.first_byte_us = self.fetches.turn.now_us -| self.started_us;
        self.stats().recordHead(status, self.first_byte_us);
        const wire = &self.connection.?.wire;
        if (!wire.is_reused) if (wire.ssl) |ssl| self.origin.tls.remember(ssl);
        // What an origin has not read of a request is its next one.
        const is_whole = self.isSent() and !self.manner.goes_on and !self.is_cut_short;
        const is_read = is_whole and (!self.manner.has_body or (self.manner.has_content and status < 400));
        if (!is_read or self.manner.logs_in) self.reading.keeps_alive = false;
    }

    fn finish(self: *Fetch) void {
        self.phase = .done;
        const connection = self.connection.?;
        if (self.reading.keeps_alive and connection.wire.is_readable) switch (connection.wire.probe()) {
            .nothing => {},
            .bytes => self.reading.takeExtra(&self.origin.options),
            .end, .failed => self.reading.keeps_alive = false,
        };
        if (!self.reading.keeps_alive) return self.dropConnection();
        self.connection = null;
        self.fetches.keep(connection);
    }

    /// The connection has ended before the response.
    fn lose(self: *Fetch) void {
        const had_died = self.connection.?.wire.is_reused and self.received_bytes == 0;
        const may_repeat = self.manner.is_repeatable and self.retry_count < self.origin.options.retries_max;
        if (!had_died or !may_repeat or self.origin.is_closed.load(.monotonic)) return self.fail(.closed);
        self.dropConnection();
        self.retry_count += 1;
        types.bump(&self.stats().retries, 1);
        self.sent = 0;
        self.is_cut_short = false;
        self.phase = .wanting;
        self.wake();
    }

    fn dropConnection(self: *Fetch) void {
        const connection = self.connection orelse return;
        // The kernel would keep an abandoned upload for as long as the origin does not read it.
        if (self.phase != .done and sys.hasLongSendQueue(connection.wire.fd)) sys.dropOnClose(connection.wire.fd);
        self.fetches.pool.all.destroy(connection);
        self.connection = null;
    }

    const Deadline = struct { at_ms: u64 = never, failure: Failure = .slow_total };

    /// Time in which the origin waits for us is not counted, but for the limit on all of it.
    fn deadline(self: *const Fetch) Deadline {
        const options = &self.origin.options;
        if (self.phase != .exchanging or self.reading.head.status == 101) return .{};
        const total = Deadline{ .at_ms = if (options.total_ms == 0) never else self.started_us / 1000 + options.total_ms };
        if (self.isHeld() or (self.isSent() and self.manner.goes_on and !self.is_cut_short)) return total;
        const own: Deadline = if (self.hasHead())
            .{ .at_ms = self.moved_ms + @max(options.between_bytes_ms, self.patience_ms), .failure = .slow_body }
        else if (self.isSent())
            .{ .at_ms = self.moved_ms + options.first_byte_ms, .failure = .slow_head }
        else
            .{ .at_ms = self.moved_ms + options.between_bytes_ms, .failure = .slow_send };
        return if (total.at_ms < own.at_ms) total else own;
    }
};

/// Those of one thread.
pub const Fetches = struct {
    turn: *Turn,
    pool: pool_of.Pool,
    all: std.DoublyLinkedList = .{},
    count: usize = 0,
    due: std.DoublyLinkedList = .{},
    /// Steps in the millisecond before `counted_ms`, and in that one.
    step_counts: [2]u32 = .{ 0, 0 },
    counted_ms: u64 = 0,
    named: std.AutoHashMapUnmanaged(u64, *Fetch) = .empty,
    name_count: u48 = 0,
    received_bytes: u64 = 0,
    next_scan_ms: u64 = never,
    next_sweep_ms: u64 = never,
    inbox: [window_bytes_first]u8 = undefined,

    /// When nobody listens to any of them any more.
    pub fn closeAll(self: *Fetches) void {
        while (self.all.first) |node| @as(*Fetch, @fieldParentPtr("in_all", node)).destroy();
        self.named.clearAndFree(memory);
        _ = self.pool.sweep(null);
    }

    pub fn create(self: *Fetches, origin: *Origin, listener: *const fn (*Fetch) void) error{OutOfMemory}!*Fetch {
        const fetch = try memory.create(Fetch);
        fetch.* = .{ .fetches = self, .origin = origin, .listener = listener };
        self.all.append(&fetch.in_all);
        self.count += 1;
        return fetch;
    }

    /// As that of a request it begins with the thread's number. Python's own have bit 48 clear.
    pub fn makeName(self: *Fetches) u64 {
        self.name_count +%= 1;
        return @as(u64, self.pool.number) << 56 | 1 << 48 | self.name_count;
    }

    pub fn enter(self: *Fetches, fetch: *Fetch, name: u64) error{OutOfMemory}!void {
        try self.named.put(memory, name, fetch);
        fetch.name = name;
    }

    pub fn keep(self: *Fetches, connection: *Connection) void {
        self.pool.keep(connection, self.turn.now_ms);
        if (self.next_sweep_ms == never) self.next_sweep_ms = self.turn.now_ms + pool_of.sweep_interval_ms;
    }

    /// An event of epoll is only noted: clients come first.
    pub fn note(self: *Fetches, tag: u64, ready: u32) void {
        const wire = &(self.pool.findUsed(tag, ready) orelse return).wire;
        wire.note(ready);
        @as(*Fetch, @ptrCast(@alignCast(wire.user.?))).queue();
    }

    pub fn work(self: *Fetches) void {
        const now_ms = self.turn.now_ms;
        if (now_ms != self.counted_ms) {
            const before = if (now_ms == self.counted_ms + 1) self.step_counts[1] else 0;
            self.step_counts = .{ before, 0 };
            self.counted_ms = now_ms;
        }
        for (0..steps_max) |_| {
            const fetch: *Fetch = @fieldParentPtr("in_due", self.due.popFirst() orelse break);
            fetch.is_due = false;
            self.step_counts[1] += 1;
            fetch.step();
        }
        if (now_ms >= self.next_scan_ms) self.scan(now_ms);
        if (now_ms >= self.next_sweep_ms) self.next_sweep_ms = if (self.pool.sweep(now_ms)) now_ms + pool_of.sweep_interval_ms else never;
    }

    /// Memory that all fetches hold in the engine, in the kernel and in Python's queues.
    pub fn bufferedBytes(self: *const Fetches) u64 {
        var sum: u64 = 0;
        var next = self.all.first;
        while (next) |node| : (next = node.next) {
            const fetch: *const Fetch = @fieldParentPtr("in_all", node);
            sum += fetch.request.capacity + fetch.reading.begun.capacity + fetch.reading.body.capacity;
            // On the fast path, lent bytes are in the client's queue and are counted there.
            if (fetch.context == null) sum += fetch.lent;
            if (fetch.connection) |connection| sum += sys.queuedMemory(connection.wire.fd).total();
        }
        return sum;
    }

    /// Whether the next answers are microseconds away, and nothing is left to do until then.
    pub fn isTorrent(self: *const Fetches) bool {
        return self.due.first == null and self.count >= torrent_fetches and self.step_counts[0] >= torrent_steps;
    }

    /// How long the thread may sleep for all that they care; null: for ever.
    pub fn sleepMs(self: *const Fetches) ?u64 {
        if (self.due.first != null) return 0;
        const next_ms = @min(self.next_scan_ms, self.next_sweep_ms);
        return if (next_ms == never) null else next_ms -| self.turn.now_ms;
    }

    fn lookAt(self: *Fetches, at_ms: u64) void {
        self.next_scan_ms = @min(self.next_scan_ms, @max(at_ms, self.turn.now_ms + scan_interval_ms_min));
    }

    /// A listener destroys no fetch but its own.
    fn scan(self: *Fetches, now_ms: u64) void {
        self.next_scan_ms = never;
        var next = self.all.first;
        while (next) |node| {
            next = node.next;
            const fetch: *Fetch = @fieldParentPtr("in_all", node);
            const deadline = fetch.deadline();
            const at_ms = @min(deadline.at_ms, fetch.alarm_ms);
            // What waits for its step may have its bytes already.
            if (now_ms < at_ms or fetch.is_due) {
                self.lookAt(at_ms);
                continue;
            }
            if (now_ms >= deadline.at_ms) fetch.fail(deadline.failure) else self.lookAt(deadline.at_ms);
            fetch.alarm_ms = never;
            fetch.listener(fetch);
        }
    }
};
