//! The `Engine` object: thread lifecycle, the event queue to Python, and commands from Python.
//!
//! Commands are validated here on Python's thread, and then queued for the thread that owns the
//! exchange. This module never touches client sockets.

const std = @import("std");
const Atomic = std.atomic.Value;
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const request_history = @import("../shared/request_history.zig");
const queue = @import("../shared/queue.zig");
const request_parser = @import("../http/request_parser.zig");
const request_events = @import("../proxy/request_events.zig");
const proxy_exchange = @import("../proxy/exchange.zig");
const memory_account = @import("../memory_account.zig");
const anonymous_mappings = @import("../anonymous_mappings.zig");
const sparse_init = @import("../sparse_init.zig");
const Slab = @import("../slab/slab.zig").Slab;
const Object = @import("../slab/slab.zig").Object;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const LogWriter = @import("../access_log/log_writer.zig").LogWriter;
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;
const Shared = @import("../shared/shared_state.zig").Shared;
const Thread = @import("event_loop.zig").Thread;
const buffer_budget_enforcement = @import("buffer_budget_enforcement.zig");
const rate_limit = @import("../rules/rate_limit.zig");
const site_table = @import("../rules/site_table.zig");
const origin_tls = @import("../tls/origin_tls.zig");
const certificate_table = @import("../tls/certificate_table.zig");
const server_connection = @import("../tls/server_connection.zig");
const http2_callbacks = @import("../http2/callbacks.zig");
const http3_handshake = @import("../http3/handshake.zig");
const datagrams = @import("../http3/datagrams.zig");
const shared_cluster = @import("../shared/cluster.zig");
const Listener = @import("../disk/io_threads.zig").Listener;
const Pools = @import("../upstream/pool.zig").Pools;
const Worker = @import("../downstream/thread_state.zig").Worker;
const GeoDatabase = @import("../net/geo_database.zig").Database;
const LocalAlias = @import("../net/local_alias.zig").Alias;
const Published = @import("../shared/rcu.zig").Published;
const Command = @import("../shared/python_command.zig").Command;
const CommandKind = @import("../shared/python_command.zig").Kind;

/// Threads use little stack, so the default of 16 MiB would waste address space.
const thread_stack_bytes = 512 * 1024;
const header_bytes_ceiling = 1 << 20;
const port_attempts_max = 16;
const drain_poll = std.c.timespec{ .sec = 0, .nsec = 200 * std.time.ns_per_us };

pub const CreateError = error{ Invalid, System, NoMemory, TooManyReaders };

const State = enum(u8) { created, running, paused, stopped };

pub const Engine = struct {
    /// The memory of this struct. Most of it is tables, whose unused pages are never touched.
    mapping: anonymous_mappings.Region,
    slab: *Slab,
    shared: Shared,
    port: u16 = 0,
    state: State = .created,
    threads: []*Thread = &.{},
    sites: Published(site_table.Table),
    credentials: Published(certificate_table.Table),
    peer_credentials: origin_tls.Client = .{},
    cluster: Published(shared_cluster.Table),
    /// By `geo_database.Kind`.
    geo: [2]Published(GeoDatabase) = undefined,
    local_alias: Published(LocalAlias) = undefined,
    pools: Pools = .{},
    access_log: ?*LogWriter = null,
    /// Created by the first dry run; see dry_run.zig.
    dry_run_worker: ?*Worker = null,
    loads: Listener = .{ .notify = notifyLoad },
    is_stopping: Atomic(bool) align(64) = .init(false),
    is_pausing: Atomic(bool) = .init(false),
    is_draining: Atomic(bool) = .init(false),
    /// Whether commands are queued without waking threads until the caller invokes `wake`.
    defers_wakes: bool align(64) = false,

    pub fn create(slab: *Slab, options: *const abi_types.Options, errno: *i32) CreateError!*Engine {
        if (!areValid(options)) return error.Invalid;
        memory_account.configurePools();
        var failpoint = anonymous_mappings.Failpoint{};
        const mapping = try anonymous_mappings.mapSparse(&failpoint, @sizeOf(Engine));
        errdefer anonymous_mappings.unmap(mapping);
        const self: *Engine = @ptrCast(mapping.ptr);
        const rate_limits = std.c.calloc(1, @sizeOf(rate_limit.Buckets)) orelse {
            return error.NoMemory;
        };
        errdefer std.c.free(rate_limits);
        sparse_init.assign(Engine, self, .{
            .mapping = undefined,
            .slab = undefined,
            .shared = .{
                .options = undefined,
                .events = undefined,
                .wake = wakeThreads,
                .abort = abortRequest,
                .rate_limits = undefined,
                .buffer_budget = .{ .bytes_max = undefined },
                .waiting = .{ .count_max = undefined },
                .responding = .{ .count_max = undefined },
            },
            .sites = undefined,
            .credentials = undefined,
            .cluster = undefined,
        });
        self.mapping = mapping;
        self.slab = slab;
        self.shared.options = options.*;
        self.shared.rate_limits = @ptrCast(@alignCast(rate_limits));
        self.shared.buffer_budget.bytes_max = options.buffer_bytes_max;
        self.shared.waiting.count_max = options.requests_in_flight_max;
        self.shared.responding.count_max = options.connections_max;
        try self.shared.spill_space.configure(options);
        self.shared.rate_limits.secret = std.mem.toBytes(slab.hashKey("rate limits"));
        self.shared.events.init() catch |err| {
            errno.* = sys.errno();
            return err;
        };
        errdefer self.shared.events.deinit();
        self.sites = .init(site_table.Table.create("") catch return error.NoMemory);
        errdefer self.sites.deinit();
        self.credentials =
            .init(certificate_table.Table.create("", null) catch return error.NoMemory);
        errdefer self.credentials.deinit();
        self.cluster = .init(shared_cluster.Table.create("") catch return error.NoMemory);
        errdefer self.cluster.deinit();
        self.geo[0] = .init(GeoDatabase.create(.country, null) catch return error.NoMemory);
        errdefer self.geo[0].deinit();
        self.geo[1] = .init(GeoDatabase.create(.asn, null) catch return error.NoMemory);
        errdefer self.geo[1].deinit();
        self.local_alias = .init(LocalAlias.create("") catch return error.NoMemory);
        errdefer self.local_alias.deinit();
        try self.pools.init();
        errdefer self.pools.deinit();
        if (!server_connection.prepare() or !http2_callbacks.prepare()) return error.NoMemory;
        if (!http3_handshake.prepare()) return error.NoMemory;
        const threads = sys.allocator.alloc(*Thread, options.thread_count) catch {
            return error.NoMemory;
        };
        self.threads = threads[0..0];
        errdefer sys.allocator.free(threads);
        errdefer for (self.threads) |thread| self.dropThread(thread);
        for (0..options.thread_count) |number| {
            threads[number] = self.makeThread(@intCast(number)) catch |err| {
                errno.* = sys.errno();
                return err;
            };
            self.threads = threads[0 .. number + 1];
        }
        if (options.access_text_bytes > 0) self.makeAccessLog() catch return error.NoMemory;
        return self;
    }

    fn makeAccessLog(self: *Engine) !void {
        const options = &self.shared.options;
        const queue_bytes = LoopContext.shareOf(options.access_text_bytes, options);
        const log = try LogWriter.create(self.threads.len, queue_bytes);
        for (self.threads, log.queues) |thread, *own| thread.worker.loop.access_log = own;
        self.access_log = log;
    }

    fn makeThread(self: *Engine, number: u32) CreateError!*Thread {
        const reader = try self.slab.registerReader();
        errdefer self.slab.unregisterReader(reader);
        const thread = sys.allocator.create(Thread) catch return error.NoMemory;
        errdefer sys.allocator.destroy(thread);
        try thread.init(self, number, reader);
        return thread;
    }

    fn dropThread(self: *Engine, thread: *Thread) void {
        thread.deinit();
        self.slab.unregisterReader(thread.reader);
        sys.allocator.destroy(thread);
    }

    fn areValid(options: *const abi_types.Options) bool {
        return options.thread_count >= 1 and options.thread_count <= abi_types.thread_count_max and
            options.connections_max >= 1 and
            options.connections_max <= abi_types.connections_limit and
            options.requests_in_flight_max >= 1 and
            options.requests_in_flight_max <= abi_types.requests_in_flight_limit and
            options.request_line_bytes_max >= 16 and
            options.request_line_bytes_max <= header_bytes_ceiling and
            options.header_bytes_max >= 16 and options.header_bytes_max <= header_bytes_ceiling and
            options.field_count_max >= 1 and
            options.field_count_max <= request_parser.header_count_ceiling and
            options.header_timeout_ms > 0 and options.idle_timeout_ms > 0 and
            options.body_timeout_ms > 0 and options.send_timeout_ms > 0 and
            options.buffer_bytes_max > 0 and
            options.socket_bytes_max > 0 and
            options.access_ring_count <= 1 << 24 and options.access_text_bytes <= 1 << 30 and
            (options.access_ring_count == 0 or std.math.isPowerOfTwo(options.access_ring_count));
    }

    /// Listen on an address, with one socket per thread. The first address is the primary one.
    /// Must be called before `start`.
    ///
    /// `inherited` are sockets that already listen there, at most one per thread; the engine uses
    /// duplicates of them. The remaining threads bind their own, or else share the inherited ones.
    pub fn listen(
        self: *Engine,
        host: [*:0]const u8,
        port: u16,
        inherited: []const i32,
    ) error{ Invalid, WrongState, System }!void {
        if (self.state != .created) return error.WrongState;
        var address = sys.Address.parse(host, port) orelse return error.Invalid;
        if (inherited.len > self.threads.len or self.threads[0].acceptor.listeners.isFull()) {
            return error.Invalid;
        }
        if (inherited.len > 0) {
            address = datagrams.addressOf(inherited[0]) orelse return error.System;
        }
        for (self.threads, 0..) |thread, number| {
            var fd = if (number < inherited.len) -1 else openListener(&address);
            if (fd < 0 and inherited.len > 0) fd = sys.duplicate(inherited[number % inherited.len]);
            if (fd < 0) return error.System;
            try thread.acceptor.listeners.add(thread.worker.epoll, fd);
        }
        if (self.port == 0) self.port = address.port();
    }

    /// Like `sys.listenOn`, but for port 0 prefer a number that is also free for HTTP/3.
    fn openListener(address: *sys.Address) c_int {
        const wanted = address.*;
        if (wanted.port() == 0) {
            for (0..port_attempts_max) |_| {
                const fd = sys.listenOn(address);
                if (fd < 0 or datagrams.probeAddress(address) == 0) return fd;
                _ = sys.os.close(fd);
                address.* = wanted;
            }
        }
        return sys.listenOn(address);
    }

    /// Write the descriptors of the listening sockets to `out`, and return their number.
    pub fn listListeners(self: *const Engine, out: []i32) usize {
        if (self.is_draining.load(.acquire)) return 0;
        var count: usize = 0;
        for (self.threads) |thread| count += thread.acceptor.listeners.list(out[count..]);
        return count;
    }

    pub fn start(self: *Engine) error{ WrongState, System }!void {
        if (self.state != .created) return error.WrongState;
        errdefer self.stop();
        for (self.shared.threadPools()) |pool| try pool.start();
        self.state = .running;
        self.slab.arena.residency.io_threads.addListener(&self.loads);
        try self.spawnThreads();
    }

    fn spawnThreads(self: *Engine) error{System}!void {
        for (self.threads) |thread| {
            thread.handle = std.Thread.spawn(
                .{ .stack_size = thread_stack_bytes },
                Thread.run,
                .{thread},
            ) catch {
                self.stop();
                return error.System;
            };
        }
    }

    fn joinThreads(self: *Engine) void {
        for (self.threads) |thread| thread.commands.wake();
        for (self.threads) |thread| {
            if (thread.handle) |handle| handle.join();
            thread.handle = null;
        }
    }

    /// Make the threads exit after their current iteration, leaving all connections as they are.
    /// Returns once the thread pools are idle.
    pub fn pause(self: *Engine) error{WrongState}!void {
        if (self.state != .running) return error.WrongState;
        self.state = .paused;
        self.is_pausing.store(true, .release);
        self.joinThreads();
        for (self.shared.threadPools()) |pool| pool.waitUntilIdle();
    }

    /// Start the threads again after `pause`.
    pub fn unpause(self: *Engine) error{ WrongState, System }!void {
        if (self.state != .paused) return error.WrongState;
        self.state = .running;
        self.is_pausing.store(false, .release);
        for (self.threads) |thread| thread.commands.wake();
        try self.spawnThreads();
    }

    /// Close the HTTP/3 connections and the UDP sockets of a paused engine.
    pub fn closeHttp3(self: *Engine) error{WrongState}!void {
        if (self.state != .paused) return error.WrongState;
        for (self.threads) |thread| thread.closeHttp3();
    }

    /// Begin a graceful shutdown. Returns once every thread has closed its listeners, so that the
    /// count of open connections can only fall.
    pub fn drain(self: *Engine) void {
        self.is_draining.store(true, .release);
        for (self.threads) |thread| thread.commands.wake();
        if (self.state != .running) return;
        for (self.threads) |thread| {
            while (!thread.has_begun_drain.load(.acquire)) _ = sys.os.nanosleep(&drain_poll, null);
        }
    }

    /// Wake every thread, and return the ID of one that has missed the last `count` calls, or 0.
    /// Counting calls instead of time ignores clock steps, and pauses of the whole process.
    pub fn probeThreads(self: *Engine, count: u32) i32 {
        if (self.state != .running) return 0;
        var stalled: i32 = 0;
        for (self.threads) |thread| {
            const missed = thread.missed_probes.fetchAdd(1, .monotonic);
            if (missed >= count) stalled = thread.id.load(.monotonic);
            thread.commands.wake();
        }
        return stalled;
    }

    /// Stop all threads and wait for them to exit. Idempotent.
    pub fn stop(self: *Engine) void {
        self.is_stopping.store(true, .release);
        self.joinThreads();
        if (self.state == .stopped) return;
        self.state = .stopped;
        self.slab.arena.residency.io_threads.removeListener(&self.loads);
        // Release everything in the slab now, because it may be closed after this returns.
        for (self.threads) |thread| {
            thread.shutDown();
            thread.closeHttp3();
            self.slab.unregisterReader(thread.reader);
        }
        for (self.shared.threadPools()) |pool| pool.stop();
        if (self.access_log) |log| log.stop();
    }

    pub fn destroy(self: *Engine) void {
        self.stop();
        const count = self.threads.len;
        for (self.threads) |thread| {
            thread.deinit();
            sys.allocator.destroy(thread);
        }
        while (self.shared.events.pop()) |node| {
            @as(*request_events.Blob, @fieldParentPtr("node", node)).destroy();
        }
        if (self.access_log) |log| log.destroy();
        self.pools.deinit();
        self.shared.events.deinit();
        self.shared.cache_groups.deinit();
        std.c.free(self.shared.rate_limits);
        self.shared.client_counts.deinit();
        self.shared.learned.deinit();
        self.shared.checked_pages.deinit();
        self.shared.staleness.deinit();
        self.shared.published_urls.deinit();
        self.sites.deinit();
        self.credentials.deinit();
        self.cluster.deinit();
        for (&self.geo) |*database| database.deinit();
        self.local_alias.deinit();
        self.peer_credentials.deinit();
        if (self.dry_run_worker) |worker| sys.allocator.destroy(worker);
        sys.allocator.free(self.threads.ptr[0..count]);
        anonymous_mappings.unmap(self.mapping);
    }

    // ------------------------------------------------------------ events

    pub fn poll(self: *Engine, out: []*abi_types.Event) usize {
        var count: usize = 0;
        while (count < out.len) {
            const node = self.shared.events.pop() orelse node: {
                self.shared.events.unsignal();
                break :node self.shared.events.pop() orelse break;
            };
            const blob: *request_events.Blob = @fieldParentPtr("node", node);
            out[count] = &blob.event;
            count += 1;
        }
        // Events may remain, and `unsignal` may have cleared the descriptor, so signal it again.
        if (count == out.len) self.shared.events.wake();
        return count;
    }

    pub fn freeEvent(self: *Engine, event: *abi_types.Event) void {
        const blob: *request_events.Blob = @fieldParentPtr("event", event);
        switch (event.kind) {
            abi_types.EventKind.closed => blob.slot.release(),
            abi_types.EventKind.report => _ = self.shared.unread_events.fetchSub(1, .monotonic),
            abi_types.EventKind.body => if (blob.exchange) |exchange| {
                const before = exchange.seen.bodies_out.fetchSub(1, .seq_cst);
                if (before == proxy_exchange.bodies_out_max) self.resumeBody(event.request);
            },
            else => {},
        }
        blob.destroy();
    }

    fn resumeBody(self: *Engine, request: u64) void {
        const thread = self.threadOf(request) orelse return;
        const command = self.createCommand(.resume_body, request, "") orelse
            @panic("out of memory resuming a body");
        thread.commands.push(&command.node);
    }

    // ------------------------------------------------------------ commands

    /// Create a command for any thread. Returns null if out of memory.
    pub fn createCommand(
        self: *Engine,
        kind: CommandKind,
        request: u64,
        bytes: []const u8,
    ) ?*Command {
        return .create(&self.shared.buffer_budget.messages, kind, request, bytes);
    }

    pub fn threadOf(self: *const Engine, request: u64) ?*Thread {
        const number = request >> 56;
        return if (number < self.threads.len) self.threads[@intCast(number)] else null;
    }

    fn exchangeOf(self: *const Engine, request: u64) ?*Exchange {
        if (request == 0) return null;
        const thread = self.threadOf(request) orelse return null;
        const exchange = thread.worker.exchanges.find(request_events.indexOf(request)) orelse {
            return null;
        };
        return if (exchange.seen.current.load(.acquire) == request) exchange else null;
    }

    pub fn post(self: *Engine, thread: *Thread, node: *queue.Node) void {
        if (self.defers_wakes) {
            thread.commands.pushQuietly(node);
            thread.owes_wake = true;
        } else {
            thread.commands.push(node);
        }
    }

    /// Wake the threads that received commands while wake-ups were deferred.
    pub fn wake(self: *Engine) void {
        for (self.threads) |thread| {
            if (thread.owes_wake) {
                thread.owes_wake = false;
                thread.commands.wake();
            }
        }
    }

    fn send(
        self: *Engine,
        kind: CommandKind,
        request: u64,
        count: u64,
        bytes: []const u8,
    ) abi_types.Status {
        const command = self.createCommand(kind, request, bytes) orelse return abi_types.no_memory;
        command.count = count;
        self.post(self.threadOf(request).?, &command.node);
        return abi_types.ok;
    }

    pub fn read(self: *Engine, request: u64, count: u64) abi_types.Status {
        _ = self.exchangeOf(request) orelse return abi_types.not_found;
        return self.send(.read, request, count, "");
    }

    pub fn respond(self: *Engine, request: u64, spec: *const abi_types.Response) abi_types.Status {
        if (spec.status < 200 or spec.status > 599 or spec.outcome >= abi_types.outcome_count) {
            return abi_types.invalid;
        }
        if (spec.headers_length > abi_types.response_headers_bytes_max) return abi_types.invalid;
        const exchange = self.exchangeOf(request) orelse return abi_types.not_found;
        if (exchange.seen.responded_request == request) return abi_types.wrong_state;
        const headers: []const u8 = if (spec.headers) |pointer|
            pointer[0..spec.headers_length]
        else
            "";
        const command = self.createCommand(.respond, request, headers) orelse {
            return abi_types.no_memory;
        };
        command.response = spec.*;
        if (spec.object != 0) {
            const object = self.slab.pinHandle(spec.object) orelse {
                command.destroy();
                return abi_types.invalid;
            };
            const known_length = if (spec.length == abi_types.length_unknown) 0 else spec.length;
            if (!isInside(object, spec.offset, known_length)) {
                self.slab.unpin(object);
                command.destroy();
                return abi_types.invalid;
            }
            command.object = object;
        }
        exchange.seen.responded_request = request;
        const thread = self.threadOf(request).?;
        if (spec.flags & abi_types.ResponseFlag.more != 0) {
            thread.commands.pushQuietly(&command.node);
        } else {
            self.post(thread, &command.node);
        }
        return abi_types.ok;
    }

    pub fn write(self: *Engine, request: u64, bytes: []const u8) abi_types.Status {
        const exchange = self.exchangeOf(request) orelse return abi_types.not_found;
        if (exchange.seen.responded_request != request) return abi_types.wrong_state;
        // An empty chunk would terminate a chunked body.
        if (bytes.len == 0) return abi_types.ok;
        return self.send(.write, request, 0, bytes);
    }

    pub fn writeObject(
        self: *Engine,
        request: u64,
        handle: u64,
        offset: u64,
        length: u64,
    ) abi_types.Status {
        const exchange = self.exchangeOf(request) orelse return abi_types.not_found;
        if (exchange.seen.responded_request != request) return abi_types.wrong_state;
        if (length == 0) return abi_types.ok;
        const object = self.slab.pinHandle(handle) orelse return abi_types.invalid;
        const command = if (isInside(object, offset, length)) self.createCommand(
            .write,
            request,
            "",
        ) else {
            self.slab.unpin(object);
            return abi_types.invalid;
        };
        const made = command orelse {
            self.slab.unpin(object);
            return abi_types.no_memory;
        };
        made.object = object;
        made.handle = handle;
        made.offset = offset;
        made.length = @intCast(length);
        self.post(self.threadOf(request).?, &made.node);
        return abi_types.ok;
    }

    fn isInside(object: *const Object, offset: u64, length: u64) bool {
        const end = std.math.add(u64, offset, length) catch return false;
        const present = object.bodyLength();
        return present == abi_types.length_unknown or end <= present;
    }

    pub fn finish(self: *Engine, request: u64) abi_types.Status {
        const exchange = self.exchangeOf(request) orelse return abi_types.not_found;
        if (exchange.seen.responded_request != request) return abi_types.wrong_state;
        return self.send(.finish, request, 0, "");
    }

    pub fn abort(self: *Engine, request: u64) abi_types.Status {
        _ = self.exchangeOf(request) orelse return abi_types.not_found;
        return self.send(.abort, request, 0, "");
    }

    fn abortRequest(shared: *Shared, request: u64) void {
        const self: *Engine = @alignCast(@fieldParentPtr("shared", shared));
        const command = self.createCommand(.abort, request, "") orelse return;
        self.threadOf(request).?.commands.push(&command.node);
    }

    fn notifyFill(self: *Engine, handle: u64) void {
        for (self.threads) |thread| thread.worker.followers.notify(handle, &thread.commands);
    }

    fn wakeThreads(shared: *Shared, fill: ?u64) void {
        const self: *Engine = @alignCast(@fieldParentPtr("shared", shared));
        if (fill) |handle| return self.notifyFill(handle);
        for (self.threads) |thread| thread.commands.wake();
    }

    fn notifyLoad(listener: *Listener, job: u32) void {
        const self: *Engine = @alignCast(@fieldParentPtr("loads", listener));
        self.notifyFill(job);
    }

    // ------------------------------------------------------------ access log and statistics

    /// After a call that finds no record, the next one makes the event descriptor readable. Hits
    /// pay for no fence, so a concurrent record may not: poll once more before sleeping.
    pub fn pollAccess(self: *Engine, out: []abi_types.Access) usize {
        var count: usize = 0;
        for (self.threads) |thread| count += thread.worker.loop.access_ring.take(out[count..]);
        if (count == 0) for (self.threads) |thread| {
            thread.worker.loop.is_access_awaited.store(true, .seq_cst);
        };
        return count;
    }

    pub fn pollAccessTail(self: *Engine, out: []u8) usize {
        return if (self.access_log) |log| log.takeTail(out) else 0;
    }

    /// Queue the logged reason of a response. The response itself wakes the thread.
    pub fn setLogReason(self: *Engine, request: u64, reason: []const u8) void {
        if (self.sites.current.load(.monotonic).text_every == 0) return;
        _ = self.exchangeOf(request) orelse return;
        const command = self.createCommand(.log_reason, request, reason) orelse return;
        self.threadOf(request).?.commands.pushQuietly(&command.node);
    }

    pub fn pollHistory(self: *Engine, part_number: u32, out: []u8) usize {
        const part = std.enums.fromInt(request_history.Part, part_number) orelse return 0;
        var count: usize = 0;
        for (self.threads) |thread| {
            if (thread.worker.loop.history) |history| count += history.take(part, out[count..]);
        }
        return count;
    }

    pub fn readStats(self: *const Engine, out: *abi_types.Stats) void {
        out.* = .{};
        for (self.threads) |thread| {
            abi_types.addCounters(abi_types.Stats, out, &thread.worker.loop.stats);
        }
        if (self.access_log) |log| out.text_dropped += log.dropped_count.load(.monotonic);
        out.requests_in_flight = self.shared.waiting.taken.load(.monotonic);
        out.buffer_bytes =
            buffer_budget_enforcement.usedBytes(&self.shared.buffer_budget, self.threads);
        out.tunnels_open = self.shared.tunnels.count.load(.monotonic);
        out.spill_bytes = self.shared.spill_space.reservedBytes();
        out.buffer_pressure = @intFromBool(self.shared.buffer_budget.isUnderPressure());
    }
};
