//! A request that the engine fetches by itself, and what a thread has for all of them.
//!
//! Owns: the record, and its two ways out: its answer is over, or it goes to Python. Never: a step in between
//! (miss_state_machine.zig). An errand gets the events that Python would get and gives the commands that Python would give, so all
//! that concerns the client is as for any other answer. Until an answer begins it keeps the request's event: whatever is
//! not plain, Python then has the request as if it had just come, together with the fetch that is under way for it.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const request_of = @import("../http/request.zig");
const events = @import("../proxy/events.zig");
const commands = @import("../downstream/commands.zig");
const python = @import("../upstream/python_fetch.zig");
const memory_of = @import("template_cache.zig");
const Command = @import("../shared/command.zig").Command;
const CommandKind = @import("../shared/command.zig").Kind;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Fetches = @import("../upstream/fetch.zig").Fetches;
const FlightKey = @import("../shared/cache_lock.zig").Key;
const Object = @import("../arena/object.zig").Object;
const Origin = @import("../upstream/origin.zig").Origin;
const Site = @import("../rules/sites.zig").Site;
const Text = @import("../proxy/head_writer.zig").Text;
const Turn = @import("../proxy/loop_context.zig").Turn;
const Worker = @import("../downstream/worker.zig").Worker;

const allocator = std.heap.c_allocator;

/// Why a request goes to Python: nothing is wrong with it, it is only not plain.
pub const Cloud = error{ Unsure, Invalid, OutOfMemory };

/// Longer heads, in either direction, are Python's.
const head_bytes_max = 16384;
const meta_bytes_max = 4096;
/// Bodies that are gathered or passed on by all threads at once; Python has its own, and shares them fairly.
const long_count_max = 128;

pub const Errands = struct {
    worker: *Worker,
    fetches: *Fetches,
    memory: memory_of.Memory,
    /// Of the next Vary marker.
    nonce: u64,
    /// Until the next verdict that Python judges again.
    check_countdown: u64 = 0,
    /// See miss_report.zig.
    report_debt_ms: u64 = 0,
    unreported: u32 = 0,

    /// Of the errand that takes a step.
    question: [head_bytes_max]u8 = undefined,
    key: [types.key_bytes_max]u8 = undefined,
    /// Lines: what is sent or shown, what is stored and of that what a 304 has, and what was stored before.
    shown: [head_bytes_max]u8 = undefined,
    stored: [2][head_bytes_max]u8 = undefined,
    known: [head_bytes_max]u8 = undefined,
    /// Of a response, of its marker, and the marker's body.
    metas: [3][meta_bytes_max]u8 = undefined,

    /// Answers that were given in another one are void: the table of sites, and how often Python has said so.
    pub fn era(self: *const Errands) u64 {
        const turn = &self.worker.turn;
        return @as(u64, @as(u32, @truncate(turn.sites_seen.raw))) << 32 | turn.shared.era.load(.acquire);
    }
};

/// Why a request went forward: `fwd` of RFC 9211 section 2.2.
pub const Forward = enum { method, @"uri-miss", stale };

pub const Landing = enum(u8) { look_again, fetch_alone };

pub const Errand = struct {
    errands: *Errands,
    exchange: *Exchange,
    name: u64,
    /// Null: Python has it, or has been told of it.
    blob: ?*events.Blob,
    /// Good while it has that event.
    request: *request_of.Request,
    stage: enum { asking, fetching, passing, over } = .asking,
    /// For an answer of Python.
    awaited: ?*memory_of.Entry = null,
    in_waiting: std.DoublyLinkedList.Node = .{},
    upload: std.ArrayList(u8) = .empty,
    is_upload_whole: bool,
    is_handed_over: bool = false,

    // From its departure on.
    era: u64 = 0,
    site: *const Site = undefined,
    origin: *Origin = undefined,
    /// What its route says of it in each question about its response.
    kind: []const u8 = "",
    fetch: ?*Fetch = null,
    /// It is among those that its origin allows.
    is_counted: bool = false,
    is_long: bool = false,
    forward: Forward = .method,
    /// The newest purge when the origin was asked.
    mark: u64 = 0,
    key: FlightKey = undefined,
    flight: []const u8 = "",
    may_collapse: bool = false,
    is_leader: bool = false,
    /// Pinned: the response that is renewed.
    stale: ?*Object = null,
    /// For Python, who judges it again: the stale response as it was. Null: it is not checked.
    evidence: ?[]const u8 = null,

    pub fn create(errands: *Errands, blob: *events.Blob) ?*Errand {
        const self = allocator.create(Errand) catch return null;
        const exchange = blob.exchange.?;
        self.* = .{
            .errands = errands,
            .exchange = exchange,
            .name = blob.event.request,
            .blob = blob,
            .request = blob.ownRequest(),
            .is_upload_whole = blob.event.content_length == 0,
        };
        self.request.has_own_cookie = exchange.account.access.flags & types.AccessFlag.cookie != 0;
        exchange.errand = self;
        return self;
    }

    pub fn destroy(self: *Errand) void {
        self.retire();
        if (self.blob) |blob| blob.destroy();
        self.upload.deinit(allocator);
        for ([_][]const u8{ self.kind, self.flight, self.evidence orelse "" }) |text| allocator.free(text);
        allocator.destroy(self);
    }

    /// Nothing is left to do for it; it waits for its request's last event.
    pub fn retire(self: *Errand) void {
        self.stage = .over;
        self.land(.look_again);
        if (self.awaited) |entry| entry.waiting.remove(&self.in_waiting);
        self.awaited = null;
        if (self.fetch) |fetch| fetch.destroy();
        self.fetch = null;
        if (self.stale) |object| self.turn().slab.unpin(object);
        self.stale = null;
        if (self.is_long) _ = self.turn().shared.long_count.fetchSub(1, .monotonic);
        self.is_long = false;
        if (!self.is_counted) return;
        self.is_counted = false;
        _ = self.origin.alone_count.fetchSub(1, .seq_cst);
        if (self.origin.is_scarce.load(.seq_cst)) self.tell(.{ .news = .freed, .number = @intFromPtr(self.origin) });
    }

    pub fn turn(self: *const Errand) *Turn {
        return &self.errands.worker.turn;
    }

    /// False: its client has left, and the event that says so is on its way.
    pub fn isPresent(self: *const Errand) bool {
        return self.exchange.request == self.name;
    }

    pub fn primaryKey(self: *const Errand) []const u8 {
        const event = &self.blob.?.event;
        return event.data.?[event.key_offset..][0..event.key_length];
    }

    /// Room for a question, which begins with its era.
    pub fn beginQuestion(self: *const Errand, subject: u8) Cloud!Text {
        var text = Text{ .out = &self.errands.question };
        try text.putAll(&.{ std.mem.asBytes(&self.era), &.{subject} });
        return text;
    }

    /// Python's answer; null: the errand waits for it.
    pub fn recall(self: *Errand, question: []const u8) Cloud!?[]const u8 {
        const entry = try self.errands.memory.find(self.turn(), question);
        if (entry.answer) |answer| return if (answer.len == 0) error.Unsure else answer;
        self.awaited = entry;
        entry.waiting.append(&self.in_waiting);
        return null;
    }

    /// Its body has not come with its head.
    pub fn countAsLong(self: *Errand) Cloud!void {
        if (self.is_long) return;
        self.is_long = true;
        if (self.turn().shared.long_count.fetchAdd(1, .monotonic) >= long_count_max) return error.Unsure;
    }

    /// The flight that it leads is over. Idempotent.
    pub fn land(self: *Errand, landing: Landing) void {
        if (!self.is_leader) return;
        self.is_leader = false;
        if (self.turn().shared.flights.land(self.key)) self.tell(.{ .news = .landed, .number = @backingInt(landing), .note = self.flight });
    }

    fn tell(self: *const Errand, news: events.News) void {
        events.pushNews(self.turn(), news) catch @panic("out of memory queuing an event for Python");
    }

    pub fn command(self: *const Errand, kind: CommandKind, bytes: []const u8) Cloud!*Command {
        return Command.create(kind, self.name, bytes) orelse error.OutOfMemory;
    }

    pub fn give(self: *const Errand, made: *Command) void {
        commands.execute(self.errands.worker, made);
    }

    /// Python gets the request, what has come of its body, its fetch and the lead of its flight. The errand is
    /// destroyed, unless its client has left.
    pub fn handOver(self: *Errand) void {
        const blob = self.blob.?;
        const fetch = if (self.stage == .fetching) self.fetch else null;
        if (fetch) |one| self.attach(blob, one) catch @panic("out of memory moving a fetch to the slow path");
        self.blob = null;
        self.is_handed_over = true;
        events.passOn(self.turn(), blob);
        if (self.upload.items.len > 0) events.passOnBody(self.turn(), self.name, self.upload.items, self.is_upload_whole);
        if (fetch) |one| python.adopt(one);
        if (!self.isPresent()) return self.retire();
        self.exchange.errand = null;
        self.destroy();
    }

    /// The reader is `Begun` in neuro/upstream/exchange.py.
    fn attach(self: *Errand, blob: *events.Blob, fetch: *Fetch) Cloud!void {
        const head = self.sentHead();
        var note = Text{ .out = try allocator.alloc(u8, 64 + self.flight.len + head.len) };
        try note.putWide(@intFromPtr(self.origin));
        try note.putWide(self.mark);
        try note.putWide((self.turn().now_us -| fetch.started_us) / 1000);
        try note.putText(if (self.is_leader) self.flight else "");
        try note.putText(head);
        blob.event.fetch = try fetch.getName();
        blob.ownNote(note.written());
        self.is_leader = false;
        self.fetch = null;
    }

    pub fn sentHead(self: *const Errand) []const u8 {
        const sent = self.fetch.?.request.items;
        return sent[0 .. sent.len - self.upload.items.len];
    }
};
