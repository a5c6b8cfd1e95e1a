//! State of a cache miss that the engine handles without Python, and the per-thread context.
//!
//! A fast miss consumes the same events and issues the same commands as Python would, so the client
//! side treats its response like any other. It keeps the request event until the response starts.
//! It can therefore fall back at any step: Python receives the request as if it were new, together
//! with the fetch in progress. The steps are in miss_state_machine.zig.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const request_of = @import("../http/request_semantics.zig");
const events = @import("../proxy/request_events.zig");
const commands = @import("../downstream/response_commands.zig");
const python = @import("../upstream/python_fetch.zig");
const template_cache = @import("template_cache.zig");
const Command = @import("../shared/python_command.zig").Command;
const CommandKind = @import("../shared/python_command.zig").Kind;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Fetches = @import("../upstream/fetch.zig").Fetches;
const LockKey = @import("../shared/cache_lock.zig").Key;
const Object = @import("../arena/object_layout.zig").Object;
const Origin = @import("../upstream/origin_limits_and_counters.zig").Origin;
const Site = @import("../rules/site_table.zig").Site;
const Text = @import("../proxy/head_writer.zig").Text;
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;
const Worker = @import("../downstream/thread_state.zig").Worker;

const allocator = std.heap.c_allocator;

/// Errors that make a miss fall back to Python. They do not mean that the request failed.
pub const Fallback = error{ Unsupported, Invalid, OutOfMemory };

/// Larger request or response heads fall back to Python.
const head_bytes_max = 16384;
const meta_bytes_max = 4096;
/// Limit on bodies being buffered or streamed by all threads. Python has its own limit, which it
/// shares fairly among clients.
const long_count_max = 128;

pub const FastPath = struct {
    worker: *Worker,
    fetches: *Fetches,
    templates: template_cache.TemplateCache,
    /// Nonce for the next Vary marker.
    nonce: u64,
    /// Misses remaining until the next shadow check.
    check_countdown: u64 = 0,
    /// Rate limiter state; see miss_report.zig.
    report_debt_ms: u64 = 0,
    unreported: u32 = 0,

    /// Scratch buffers for the miss that is currently advancing.
    upcall: [head_bytes_max]u8 = undefined,
    key: [types.key_bytes_max]u8 = undefined,
    /// Scratch buffers for headers: those being sent, those to store and their 304 subset, and
    /// those stored before.
    outgoing: [head_bytes_max]u8 = undefined,
    stored: [2][head_bytes_max]u8 = undefined,
    previous_headers: [head_bytes_max]u8 = undefined,
    /// Scratch buffers for the response's metadata, its marker's metadata and the marker's body.
    metas: [3][meta_bytes_max]u8 = undefined,

    /// Return the current template generation, which combines the site table's generation and
    /// Python's counter. Templates of other generations are invalid.
    pub fn generation(self: *const FastPath) u64 {
        const loop = &self.worker.loop;
        return @as(u64, @as(u32, @truncate(loop.sites_seen.raw))) << 32 | loop.shared.template_generation.load(.acquire);
    }
};

/// Why a request was forwarded: the `fwd` parameter of RFC 9211 section 2.2.
pub const Forward = enum { method, @"uri-miss", stale };

pub const FetchResult = enum(u8) { retry_lookup, fetch_separately };

pub const FastMiss = struct {
    fast_path: *FastPath,
    exchange: *Exchange,
    name: u64,
    /// The request event. Null once it has been passed to Python, as a request or a report.
    blob: ?*events.Blob,
    /// Valid while `blob` is not null.
    request: *request_of.Request,
    stage: enum { preparing, fetching, passing, over } = .preparing,
    /// The template that this miss is waiting for.
    awaited: ?*template_cache.Entry = null,
    in_waiting: std.DoublyLinkedList.Node = .{},
    upload: std.ArrayList(u8) = .empty,
    is_upload_complete: bool,
    has_fallen_back: bool = false,

    // The remaining members are set when the fetch starts.
    generation: u64 = 0,
    site: *const Site = undefined,
    origin: *Origin = undefined,
    /// Opaque bytes from the request template, included in the response signature.
    kind: []const u8 = "",
    fetch: ?*Fetch = null,
    /// Whether this miss counts toward the origin's limit on fast-path fetches.
    is_counted: bool = false,
    is_long: bool = false,
    forward: Forward = .method,
    /// Sequence number of the newest purge when the fetch began.
    purge_sequence: u64 = 0,
    key: LockKey = undefined,
    collapse_key: []const u8 = "",
    may_collapse: bool = false,
    is_leader: bool = false,
    /// The pinned response that is being revalidated.
    stale: ?*Object = null,
    /// Snapshot of the stale response for the shadow check. Null if this miss is not checked.
    snapshot: ?[]const u8 = null,

    pub fn create(fast_path: *FastPath, blob: *events.Blob) ?*FastMiss {
        const self = allocator.create(FastMiss) catch return null;
        const exchange = blob.exchange.?;
        self.* = .{
            .fast_path = fast_path,
            .exchange = exchange,
            .name = blob.event.request,
            .blob = blob,
            .request = blob.parsedRequest(),
            .is_upload_complete = blob.event.content_length == 0,
        };
        self.request.has_session_cookie = exchange.account.access.flags & types.AccessFlag.cookie != 0;
        exchange.miss = self;
        return self;
    }

    pub fn destroy(self: *FastMiss) void {
        self.retire();
        if (self.blob) |blob| blob.destroy();
        self.upload.deinit(allocator);
        for ([_][]const u8{ self.kind, self.collapse_key, self.snapshot orelse "" }) |text| allocator.free(text);
        allocator.destroy(self);
    }

    /// Release everything except the struct itself, which lives until the request's last event.
    pub fn retire(self: *FastMiss) void {
        self.stage = .over;
        self.releaseLock(.retry_lookup);
        if (self.awaited) |entry| entry.waiting.remove(&self.in_waiting);
        self.awaited = null;
        if (self.fetch) |fetch| fetch.destroy();
        self.fetch = null;
        if (self.stale) |object| self.loop().slab.unpin(object);
        self.stale = null;
        if (self.is_long) _ = self.loop().shared.long_count.fetchSub(1, .monotonic);
        self.is_long = false;
        if (!self.is_counted) return;
        self.is_counted = false;
        _ = self.origin.fast_path_count.fetchSub(1, .seq_cst);
        if (self.origin.is_scarce.load(.seq_cst)) self.notifyPython(.{ .fetch_event = .slot_freed, .number = @intFromPtr(self.origin) });
    }

    pub fn loop(self: *const FastMiss) *LoopContext {
        return &self.fast_path.worker.loop;
    }

    /// Whether the client is still connected. If not, a CLOSED event is pending.
    pub fn isPresent(self: *const FastMiss) bool {
        return self.exchange.request == self.name;
    }

    pub fn primaryKey(self: *const FastMiss) []const u8 {
        const event = &self.blob.?.event;
        return event.data.?[event.key_offset..][0..event.key_length];
    }

    /// Start an upcall in the scratch buffer, prefixed with the template generation.
    pub fn beginUpcall(self: *const FastMiss, subject: u8) Fallback!Text {
        var text = Text{ .out = &self.fast_path.upcall };
        try text.putAll(&.{ std.mem.asBytes(&self.generation), &.{subject} });
        return text;
    }

    /// Return the cached template for an upcall, or null if the miss now has to wait for Python.
    pub fn lookUpTemplate(self: *FastMiss, upcall: []const u8) Fallback!?[]const u8 {
        const entry = try self.fast_path.templates.find(self.loop(), upcall);
        if (entry.template) |template| return if (template.len == 0) error.Unsupported else template;
        self.awaited = entry;
        entry.waiting.append(&self.in_waiting);
        return null;
    }

    /// Count this miss toward the limit on bodies that did not arrive with their headers.
    pub fn countAsLong(self: *FastMiss) Fallback!void {
        if (self.is_long) return;
        self.is_long = true;
        if (self.loop().shared.long_count.fetchAdd(1, .monotonic) >= long_count_max) return error.Unsupported;
    }

    /// Release the cache lock if this miss holds it, and notify any waiters in Python.
    pub fn releaseLock(self: *FastMiss, result: FetchResult) void {
        if (!self.is_leader) return;
        self.is_leader = false;
        if (self.loop().shared.cache_locks.unlock(self.key)) self.notifyPython(.{ .fetch_event = .lock_released, .number = @backingInt(result), .payload = self.collapse_key });
    }

    fn notifyPython(self: *const FastMiss, fetch_event: events.FetchEvent) void {
        events.pushFetchEvent(self.loop(), fetch_event) catch @panic("out of memory queuing an event for Python");
    }

    pub fn command(self: *const FastMiss, kind: CommandKind, bytes: []const u8) Fallback!*Command {
        return Command.create(kind, self.name, bytes) orelse error.OutOfMemory;
    }

    pub fn execute(self: *const FastMiss, made: *Command) void {
        commands.execute(self.fast_path.worker, made);
    }

    /// Pass the request, its buffered body, its fetch and its cache lock to Python. Destroys the
    /// miss, unless its client has disconnected.
    pub fn fallBack(self: *FastMiss) void {
        const blob = self.blob.?;
        const fetch = if (self.stage == .fetching) self.fetch else null;
        if (fetch) |one| self.attach(blob, one) catch @panic("out of memory moving a fetch to the slow path");
        self.blob = null;
        self.has_fallen_back = true;
        events.sendToPython(self.loop(), blob);
        if (self.upload.items.len > 0) events.sendBodyToPython(self.loop(), self.name, self.upload.items, self.is_upload_complete);
        if (fetch) |one| python.adopt(one);
        if (!self.isPresent()) return self.retire();
        self.exchange.miss = null;
        self.destroy();
    }

    /// Attach the fetch in progress to the request event. neuro/upstream/engine_request_bridge.py parses the
    /// payload.
    fn attach(self: *FastMiss, blob: *events.Blob, fetch: *Fetch) Fallback!void {
        const head = self.sentHead();
        var payload = Text{ .out = try allocator.alloc(u8, 80 + self.collapse_key.len + head.len) };
        try payload.putWide(@intFromPtr(self.origin));
        try payload.putWide(self.purge_sequence);
        try payload.putWide((self.loop().now_us -| fetch.started_us) / 1000);
        try payload.putText(if (self.is_leader) self.collapse_key else "");
        try payload.putText(head);
        try payload.putWide(0); // Attempts.tried
        try payload.putWide(0); // Attempts.retry_count
        blob.event.fetch = try fetch.ensureId();
        blob.attachPayload(payload.written());
        self.is_leader = false;
        self.fetch = null;
    }

    pub fn sentHead(self: *const FastMiss) []const u8 {
        const sent = self.fetch.?.request.items;
        return sent[0 .. sent.len - self.upload.items.len];
    }
};
