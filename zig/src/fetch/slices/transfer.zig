//! Sends a response from the slices of a file, and fetches those that are missing.
//!
//! A transfer alternates between two steps. `send` queues cached bytes for the client, by
//! reference. `receive` finds the next gap within the read-ahead window and fills it. One origin
//! request covers everything from the first gap to the end of the range, and its body is read only
//! as slices are needed. A download therefore costs one request, and a client that leaves wastes
//! little.
//!
//! A transfer holds the lock of the slice with which its origin response continues. Other
//! requests for that slice wait for the lock, which makes the holder read on even if its own client
//! is slow or has left.

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const body_disk_reads = @import("../../slab/body_disk_reads.zig");
const corruption_check = @import("../../slab/maintenance/corruption_check.zig");
const request_rules = @import("../../rules/origin/request_rules.zig");
const cache_fill = @import("../storing/cache_fill.zig");
const client_limit = @import("../client_limit.zig");
const control_plane = @import("../control_plane.zig");
const failure = @import("../failure.zig");
const lookup = @import("../lookup.zig");
const origin_request = @import("../origin_request.zig");
const phases = @import("../phases.zig");
const report = @import("../report.zig");
const gaps = @import("gaps.zig");
const range_fetch = @import("range_fetch.zig");
const slice_fill = @import("slice_fill.zig");
const slices = @import("slices.zig");
const slices_serving = @import("serving.zig");
const Command = @import("../../shared/python_command.zig").Command;
const File = @import("file.zig").File;
const Error = @import("../miss.zig").Error;
const Gap = gaps.Gap;
const Headers = @import("../../http/headers.zig").Headers;
const Job = @import("../../shared/thread_pool.zig").Job;
const Miss = @import("../miss.zig").Miss;
const Object = @import("../../arena/object_layout.zig").Object;
const Part = @import("../../http/caching/reply.zig").Part;
const Reason = @import("../../http/caching/types.zig").Reason;
const Scratch = @import("../../http/scratch.zig").Scratch;
const SliceLock = @import("../../shared/slice_locks.zig").SliceLock;
const Span = @import("../../http/caching/range.zig").Span;

/// The read-ahead is one slice plus what the client has received, up to this limit. A client that
/// leaves has then cost the origin at most about twice what it got.
pub const read_ahead_bytes_max = 16 << 20;
/// Discarding more than this from an open response takes longer than a new request.
pub const skip_bytes_max = 4 << 20;
/// Bytes queued in one event loop iteration, which bounds the delay to other clients.
const burst_bytes_max = 4 << 20;
/// Consecutive origin responses that may break without yielding a slice.
const broken_responses_max = 2;

/// How long a 206 whose first slice is cached waits for the origin to confirm the version.
const head_wait_ms = 500;
/// How long a client waits for another request to begin a slice, as nginx's
/// `proxy_cache_lock_timeout`.
const lock_timeout_ms = 5000;
/// Retries pause at random, or two clients that need different servers could keep getting each
/// other's.
const retry_pause_ms_max = 20;
/// How long an origin response stays paused for the client. Most servers time out after that.
const pause_ms_max = 60_000;
/// The limit if the client no longer needs the response, or other requests need its connection.
const linger_ms = 1500;
/// How long one slice may take to arrive after the client has left.
const unread_fill_ms_max = 30_000;
const poll_interval_ms = 500;

pub const Transfer = struct {
    miss: *Miss,
    file: File,
    /// Whether `start` has run and set the next two fields.
    has_started: bool = false,
    version: range_fetch.Version = undefined,
    tags: []const []const u8 = &.{},

    /// The response head, until the origin has confirmed that it still has the version.
    head: ?*Command,
    /// Whether a 200 from the origin replaces the file, and goes to the client. Without a strong
    /// validator, repeating the request could not find the old version.
    accepts_replacement: bool = false,
    /// The gap whose response confirms that.
    first_gap: ?Gap = null,
    /// What has not been queued for the client yet.
    parts: []Part = &.{},
    started_ms: u64,
    burst: struct { iteration_us: u64 = 0, bytes: u64 = 0 } = .{},

    read_ahead_bytes: u64 = 0,
    /// The read-ahead has found all slices of the current part before this one.
    checked_number: u64 = 0,
    /// How much more this response may store, so that one download cannot flush the cache.
    budget_bytes: u64,
    /// Whether other requests have waited for slices from this transfer.
    has_followers: bool = false,
    /// Set after a failure. The next request is then sent only when the client needs its bytes.
    is_read_ahead_paused: bool = false,
    broken_count: u8 = 0,

    /// The request in progress, or the one to repeat at `retry_at_ms`.
    request: ?range_fetch.RangeRequest = null,
    retry_at_ms: u64 = 0,
    stream: ?range_fetch.Stream = null,
    /// When the stream last began or ended a slice, or was needed by the client.
    used_ms: u64,
    fill: ?slice_fill.SliceFill = null,
    /// Another request's lock, and since when the client has been stalled by it.
    awaited: ?SliceLock = null,
    stalled_since_ms: ?u64 = null,

    /// Writes `unwritten` to the fill, or else verifies `held`.
    job: Job = undefined,
    unwritten: []const u8 = "",
    write_result: ?slice_fill.WriteError!void = null,
    /// A pinned slice that this response may send although others may not: it has just been
    /// verified, or it has been received but not stored.
    held: ?struct { number: u64, slice: *Object } = null,

    fn start(self: *Transfer, scratch: *Scratch) Error!void {
        const miss = self.miss;
        const manifest = self.file.manifest;
        const meta = try lookup.readMetadata(scratch, manifest);
        self.has_started = true;
        self.tags = try miss.input.keepAll(meta.tags);
        self.version = .of(
            try .parse(scratch, manifest.headers()),
            self.file.layout.total_bytes,
            miss.loop().wall_s,
        );
        self.version.validator = try miss.input.keep(self.version.validator);
        const is_impersonal = !miss.input.request.message.isPersonal() and
            miss.input.request.unkeyed.len == 0;
        self.accepts_replacement = !self.version.is_strong and
            is_impersonal and
            !miss.input.request.message.headers.has("range");
        if (self.accepts_replacement) {
            // Invalidations must notice a fetch that may store the URL.
            miss.cache.begin(miss.loop());
        }
        // Slices serve all clients, so nothing that is specific to this one may affect them.
        miss.input.request.message.headers = try origin_request.withStoredCoding(
            scratch,
            miss.input.request.message.headers,
            &meta,
        );
        if (!self.accepts_replacement) {
            miss.input.request =
                try request_rules.anonymize(scratch, miss.input.request, meta.vary_names);
        }
        try origin_request.keepRequest(&miss.input);
        // The open fetch has a body if the manifest was made from it.
        if (std.meta.eql(miss.slices.layout, self.file.layout)) {
            const span = miss.slices.content.?.span;
            try self.openStream(scratch, span);
            const number = self.file.numberAt(span.offset);
            if (self.canStore(number) and self.find(number) == null) {
                try self.beginFill(scratch, number);
            } else {
                self.setLock(null);
            }
        } else {
            self.closeStream();
        }
        if (self.head != null) self.first_gap = gaps.findFirst(self);
    }

    /// No job may be running.
    pub fn deinit(self: *Transfer) void {
        const slab = self.file.loop.slab;
        if (self.fill) |*fill| fill.end(.abort);
        if (self.head) |head| head.destroy();
        if (self.held) |held| slab.unpin(held.slice);
        slab.unpin(self.file.manifest);
    }

    /// Do as much as possible without waiting.
    pub fn advance(self: *Transfer) Error!void {
        const miss = self.miss;
        if (self.isSuspended()) return;
        miss.dequeue();
        var scratch = miss.input.context.scratch();
        if (!self.has_started) try self.start(&scratch);
        while (true) {
            const has_sent = try self.send();
            if (self.isSuspended()) return;
            scratch = miss.input.context.scratch();
            const has_received = try self.receive(&scratch);
            if (self.isSuspended()) return;
            if (!has_sent and !has_received) return self.sleep();
        }
    }

    /// Continue after the client has drained most of its queue. The miss may be freed.
    pub fn onWritable(self: *Transfer) void {
        if (self.miss.stage == .slicing) return phases.advance(self.miss);
        _ = self.send() catch self.abort("out-of-memory");
    }

    /// Whether a sleeping transfer has work because of a slice lock.
    pub fn isWoken(self: *const Transfer) bool {
        if (self.awaited) |lock| {
            if (!lock.isAwaited()) return true;
        }
        return self.fill == null and self.isFollowed();
    }

    /// Whether the miss is in the thread pool or in another stage, or has ended this transfer.
    fn isSuspended(self: *const Transfer) bool {
        const miss = self.miss;
        return miss.stage != .slicing or
            miss.slices.transfer != self or
            miss.isInThreadPool();
    }

    fn sleep(self: *Transfer) void {
        const miss = self.miss;
        const now_ms = miss.loop().now_ms;
        if (self.stream != null and now_ms - self.used_ms >= self.idleLimitMs()) self.closeStream();
        if (self.stream == null and !self.isReading()) return miss.finish();
        if (self.awaited != null or miss.slices.lock != null) {
            miss.enqueue(&miss.input.context.slice_waiting);
        }
        if (self.isBurstUsed()) return miss.setTimer(1);
        if (self.retry_at_ms > now_ms) return miss.setTimer(self.retry_at_ms - now_ms);
        if (self.stream != null or self.awaited != null) {
            if (miss.deadline_ms == null) miss.setTimer(poll_interval_ms);
        } else if (self.head != null or self.isWritable()) {
            // Another thread has added the slice between `send` and `receive`, so no event follows.
            miss.setTimer(1);
        }
    }

    /// Whether a response is reading the slice that is being filled.
    pub fn hasReaders(self: *const Transfer) bool {
        const fill = &(self.fill orelse return false);
        return fill.slot != null and self.file.loop.slab.pinsOf(fill.object.?).count() > 1;
    }

    fn idleLimitMs(self: *const Transfer) u64 {
        if (self.fill) |*fill| {
            const has_reader = self.isReading() or
                self.file.loop.slab.pinsOf(fill.object.?).count() > 1;
            return if (has_reader) std.math.maxInt(u64) else unread_fill_ms_max;
        }
        const is_passed = !self.isReading() or
            (self.parts.len == 1 and self.stream.?.at + skip_bytes_max < self.parts[0].span.offset);
        return if (is_passed or self.miss.fetch.?.origin.isScarce()) linger_ms else pause_ms_max;
    }

    // ------------------------------------------------------------ the client's side

    pub fn isReading(self: *const Transfer) bool {
        return self.parts.len > 0 and self.miss.hasClient();
    }

    /// Whether the client can take more. If its queue is full, a WRITABLE event follows.
    pub fn isWritable(self: *const Transfer) bool {
        if (self.head != null or !self.isReading() or self.isBurstUsed()) return false;
        const source = &self.miss.exchange.?.source;
        return @min(source.unsent, source.since_writable) <= abi_types.write_low_bytes;
    }

    fn isBurstUsed(self: *const Transfer) bool {
        return self.burst.iteration_us == self.file.loop.now_us and
            self.burst.bytes >= burst_bytes_max;
    }

    /// Queue what is cached, as far as the client takes it. Returns whether anything was queued.
    pub fn send(self: *Transfer) error{OutOfMemory}!bool {
        var has_sent = self.sendHead();
        while (self.isWritable()) : (has_sent = true) {
            const part = &self.parts[0];
            if (part.framing.len > 0) {
                const command = try self.miss.command(.write, part.framing);
                part.framing = "";
                self.queue(command, 0);
            } else if (!try self.sendSlice(part.span)) {
                break;
            }
        }
        return has_sent;
    }

    fn sendHead(self: *Transfer) bool {
        const head = self.head orelse return false;
        if (self.first_gap) |gap| {
            if (self.find(gap.number) != null) {
                self.first_gap = gaps.findFirst(self);
            }
        }
        if (self.first_gap) |gap| {
            if (!gaps.isComing(self, gap)) {
                const is_late = self.is_read_ahead_paused or
                    self.file.loop.now_ms >= self.started_ms + head_wait_ms;
                if (!is_late or gaps.isStalledAt(self, gap.at)) return false;
            }
        }
        self.head = null;
        self.miss.execute(head);
        return true;
    }

    /// Queue the start of `span` from its slice. Returns false if those bytes are not cached.
    fn sendSlice(self: *Transfer, span: Span) error{OutOfMemory}!bool {
        const slab = self.file.loop.slab;
        const number = self.file.numberAt(span.offset);
        const is_own = self.fill != null and self.fill.?.number == number;
        const slice = (if (is_own) self.fill.?.object else self.find(number)) orelse return false;
        if (slice.state() == .live) {
            if ((self.held == null or slice != self.held.?.slice) and
                !corruption_check.isServable(slab, slice, self.file.loop.stats.requests +% number))
            {
                if (!slice.isDamaged() and self.miss.stage == .slicing) self.verify(number, slice);
                return false;
            }
            slab.touch(slice);
        }
        const offset = span.offset - self.file.spanOf(number).offset;
        // Only written bytes of the own fill are queued, so the response survives if that fill
        // fails.
        const count = @min(
            span.length,
            (if (is_own) slice.filled() else slice.bodyLength()) -| offset,
        );
        if (count == 0) return false;
        // The body source reads ahead from disk only within what is queued.
        const ahead_bytes = @min(
            span.length - count,
            self.miss.exchange.?.source.read_ahead.window_bytes,
        );
        if (ahead_bytes > 0 and !is_own) {
            if (self.find(number + 1)) |next| {
                body_disk_reads.request(slab, next, 0, @min(ahead_bytes, next.filled()));
            }
        }
        const command = try self.miss.command(.write, "");
        slab.pin(slice);
        command.object, command.handle, command.offset, command.length = .{
            slice,
            slab.handleOf(slice),
            offset,
            count,
        };
        self.queue(command, count);
        return true;
    }

    /// Execute a write that has the next `count` bytes of the current part.
    fn queue(self: *Transfer, command: *Command, count: u64) void {
        const span = &self.parts[0].span;
        span.offset += count;
        span.length -= count;
        if (span.length == 0) self.parts, self.checked_number = .{ self.parts[1..], 0 };
        self.read_ahead_bytes = @min(self.read_ahead_bytes + count, read_ahead_bytes_max);
        if (self.burst.iteration_us != self.file.loop.now_us) {
            self.burst = .{ .iteration_us = self.file.loop.now_us };
        }
        self.burst.bytes += count;
        self.stalled_since_ms = null;
        command.is_last = self.parts.len == 0;
        self.miss.execute(command);
    }

    /// Abort the response, so that the client does not mistake a partial body for a complete one.
    pub fn abort(self: *Transfer, detail: []const u8) void {
        const miss = self.miss;
        const is_incomplete = self.isReading() or self.head != null;
        if (is_incomplete) control_plane.notify(&miss.input, "slices-interrupted", detail);
        miss.finish();
        if (is_incomplete) miss.abortResponse();
    }

    // ------------------------------------------------------------ cached slices

    pub fn find(self: *const Transfer, number: u64) ?*Object {
        if (self.held) |held| {
            if (held.number == number and !held.slice.isDamaged()) return held.slice;
        }
        return self.file.find(number);
    }

    fn hold(self: *Transfer, number: u64, slice: *Object) void {
        self.file.loop.slab.pin(slice);
        if (self.held) |previous| self.file.loop.slab.unpin(previous.slice);
        self.held = .{ .number = number, .slice = slice };
    }

    // ------------------------------------------------------------ the origin's side

    /// Take one step toward filling the next gap. Returns false if that has to wait.
    fn receive(self: *Transfer, scratch: *Scratch) Error!bool {
        self.awaited = null;
        if (self.fill != null) return self.continueFill();
        if (self.stream) |*stream| {
            if (stream.isExhausted(self.miss)) return self.endStream();
        }
        if (self.stream != null and try self.supplyFollowers(scratch)) return true;
        if (gaps.findNext(self)) |gap| return self.fillGap(scratch, gap);
        if (self.stream == null) self.setLock(null);
        return false;
    }

    /// Request the bytes of a gap, or take some from the open response. Returns false if that has
    /// to wait.
    pub fn fillGap(self: *Transfer, scratch: *Scratch, gap: Gap) Error!bool {
        const slice = self.file.spanOf(gap.number);
        if (!gaps.isComing(self, gap) or slice.offset -| self.stream.?.at > skip_bytes_max) {
            return self.requestGap(scratch, gap);
        }

        const stream = &self.stream.?;
        const is_stored = self.canStore(gap.number);
        // The gap was chosen only to be stored, and another thread has removed the file since.
        if (!is_stored and self.head != null) return true;
        if (!is_stored and !gaps.isStalledAt(self, gap.at)) return false;
        const first = if (is_stored) slice.offset else gap.at;
        if (is_stored and stream.at == first) {
            try self.beginFill(scratch, gap.number);
            return true;
        }
        // Discard the bytes before the gap, or pass those of the gap to the client.
        self.setLock(null);
        self.used_ms = self.file.loop.now_ms;
        const peek_end = if (stream.at < first) first else @min(gap.end, slice.end());
        const bytes = stream.peek(self.miss, peek_end);
        if (bytes.len == 0) return stream.isExhausted(self.miss);
        if (stream.at == first) self.queue(try self.miss.command(.write, bytes), bytes.len);
        stream.consume(bytes.len);
        if (stream.at == slice.end()) self.broken_count = 0;
        return true;
    }

    /// Begin the next slice of the open response if other requests need it. Returns whether it did.
    fn supplyFollowers(self: *Transfer, scratch: *Scratch) error{OutOfMemory}!bool {
        if (self.isFollowed()) {
            self.recordFollower();
        } else if (!self.has_followers or self.miss.slices.lock != null) {
            return false;
        }
        // Followers cannot wake a transfer that has no lock, so it reads on until it gets one.
        const number = self.file.numberAt(self.stream.?.at);
        if (self.canStore(number)) try self.beginFill(scratch, number) else self.setLock(null);
        return self.fill != null;
    }

    /// Keep storing slices for a waiting request, which would otherwise need its own origin
    /// request.
    fn recordFollower(self: *Transfer) void {
        self.has_followers = true;
        self.budget_bytes = @max(self.budget_bytes, read_ahead_bytes_max);
    }

    /// Whether any other request could use a new slice.
    fn isReachable(self: *const Transfer) bool {
        return self.has_followers or self.file.isCurrent();
    }

    fn mayStore(self: *const Transfer) bool {
        return self.budget_bytes > 0 and self.isReachable() and !cache_fill.isDiskBehind(self.miss);
    }

    /// Whether the open response has all of a slice, and it may be stored.
    pub fn canStore(self: *const Transfer, number: u64) bool {
        const slice = self.file.spanOf(number);
        return self.stream.?.at <= slice.offset and
            slice.end() <= self.stream.?.end and
            self.mayStore();
    }

    fn isFollowed(self: *const Transfer) bool {
        return (self.miss.slices.lock orelse return false).isAwaited();
    }

    /// Replace the lock that this transfer holds. Another request may have the new one.
    fn setLock(self: *Transfer, number: ?u64) void {
        self.miss.slices.setLock(if (number) |one| self.lockOf(one) else null);
        if (self.stream) |stream| {
            if (self.miss.slices.lock) |lock| lock.responseEnd().store(stream.end, .seq_cst);
        }
    }

    pub fn lockOf(self: *const Transfer, number: u64) SliceLock {
        return .of(self.file.loop.shared, self.file.layout.nonce, number);
    }

    /// Wait for the request that has locked the slice of a gap. Returns false if there is none or
    /// it is late.
    fn awaitHolder(self: *Transfer, gap: Gap) bool {
        const lock = gaps.findLock(self, gap);
        const now_ms = self.file.loop.now_ms;
        if (std.meta.eql(self.miss.slices.lock, lock) or
            now_ms >= (self.stalled_since_ms orelse now_ms) + lock_timeout_ms or
            !lock.wait())
        {
            return false;
        }
        if (self.stalled_since_ms == null and gaps.isStalledAt(self, gap.at)) {
            self.stalled_since_ms = now_ms;
        }
        if (self.stream == null) self.setLock(null);
        self.awaited = lock;
        return true;
    }

    /// Request everything from a gap to the end of its range, unless another request has its slice
    /// next.
    fn requestGap(self: *Transfer, scratch: *Scratch, gap: Gap) Error!bool {
        const miss = self.miss;
        const loop = self.file.loop;
        if (loop.now_ms < self.retry_at_ms or self.awaitHolder(gap)) return false;
        // The previous holder may just have begun the slice.
        if (self.find(gap.number) != null) return true;
        const is_stored = self.mayStore();
        if (!is_stored and self.head == null and !gaps.isStalledAt(self, gap.at)) return false;
        if (self.stream != null) self.closeStream();
        self.setLock(if (is_stored) gap.number else null);
        if (self.awaitHolder(gap)) return false;
        if (self.find(gap.number) != null) return true;

        const first = if (is_stored) self.file.spanOf(gap.number).offset else gap.at;
        const end = if (is_stored)
            self.file.spanOf(self.file.numberAt(gap.end - 1)).end()
        else
            gap.end;
        const span = Span{ .offset = first, .length = end - first };
        if (self.request) |*previous| previous.span = span else self.request = .{ .span = span };
        if (self.head != null) miss.setTimer(self.started_ms + head_wait_ms -| loop.now_ms);
        if (try client_limit.tryEnter(miss)) {
            try origin_request.send(miss, scratch);
        } else {
            try failure.reject(miss, scratch, .rate_limited);
        }
        return true;
    }

    /// Continue with the response to `request`, whose headers have passed the site's rules.
    pub fn onResponse(self: *Transfer, scratch: *Scratch, headers: Headers) Error!void {
        const miss = self.miss;
        const request = &self.request.?;
        const head = &miss.fetch.?.reading.head;
        if (head.status == 200 and self.accepts_replacement and self.head != null) {
            return slices_serving.replace(miss, scratch, self.file);
        }
        const result = request.check(
            self.file,
            self.version,
            head.status,
            headers,
            head.content_length,
        );
        report.endAttempt(miss);
        miss.enter(.slicing);
        if (result == .accepted) {
            // One address has two versions, so no further range request can be relied on.
            if (request.conflicting >> miss.origin.attempts.?.index & 1 != 0) {
                slices.retire(&miss.input, &miss.cache, self.file, .unsupported);
            }
            try self.openStream(scratch, result.accepted);
        } else if (request.mayRetry(&miss.origin.attempts.?, result, self.head == null)) {
            miss.endFetch();
            if (self.head == null) {
                self.retry_at_ms = miss.loop().now_ms +
                    std.hash.int(miss.loop().now_us ^ miss.input.id) % retry_pause_ms_max;
            }
        } else if (result == .failed) {
            if (self.head != null and slices_serving.tryRestartWithLogin(miss, head.status)) return;
            return failure.respond(miss, scratch, .invalid);
        } else {
            slices.retire(&miss.input, &miss.cache, self.file, result);
            return if (self.head != null) slices_serving.restart(miss) else self.abort(
                @tagName(result),
            );
        }
        try self.advance();
    }

    /// Handle a request that failed or was rejected. Returns false if the client must get the
    /// error.
    pub fn onFailure(self: *Transfer, reason: Reason) bool {
        const is_stalled = if (self.request) |request|
            gaps.isStalledAt(self, request.span.offset)
        else
            true;
        if (is_stalled and self.head != null) return false;
        if (is_stalled or self.is_read_ahead_paused) {
            self.abort(reason.code());
            return true;
        }
        self.request = null;
        self.is_read_ahead_paused = true;
        self.closeStream();
        self.miss.enter(.slicing);
        self.miss.setTimer(0);
        return true;
    }

    fn openStream(self: *Transfer, scratch: *Scratch, span: Span) Error!void {
        self.stream = try .open(self.miss, scratch, span);
        self.request = null;
        self.is_read_ahead_paused = false;
        self.used_ms = self.file.loop.now_ms;
    }

    /// Close a response that has ended or broken. Always returns true.
    fn endStream(self: *Transfer) bool {
        if (self.miss.body.state == .failed) {
            report.recordBrokenBody(self.miss, "");
            self.broken_count += 1;
        }
        self.closeStream();
        if (self.broken_count >= broken_responses_max) self.abort("incomplete");
        return true;
    }

    fn closeStream(self: *Transfer) void {
        if (self.fill) |*fill| fill.end(.abort);
        self.fill = null;
        self.stream = null;
        self.setLock(null);
        self.miss.body.deinit();
        self.miss.endFetch();
        if (self.miss.origin.attempts) |*attempts| attempts.cancel();
    }

    // ------------------------------------------------------------ storing slices

    fn beginFill(self: *Transfer, scratch: *Scratch, number: u64) error{OutOfMemory}!void {
        self.fill = try .init(
            self.miss.allocator(),
            scratch,
            self.file,
            number,
            self.tags,
            self.miss.input.snapshot.settings.fills_max,
        );
        self.budget_bytes -|= self.file.layout.slice_bytes;
        self.used_ms = self.file.loop.now_ms;
        if (self.fill == null) self.stopStoring();
    }

    fn stopStoring(self: *Transfer) void {
        if (self.fill) |*fill| fill.end(.abort);
        self.fill = null;
        self.budget_bytes = 0;
        self.setLock(null);
    }

    fn continueFill(self: *Transfer) bool {
        const fill = &self.fill.?;
        const stream = &self.stream.?;
        const slice = self.file.spanOf(fill.number);
        const result = self.write_result orelse written: {
            self.unwritten = stream.peek(self.miss, slice.end());
            if (self.unwritten.len == 0 and fill.object != null) {
                return stream.isExhausted(self.miss) and self.endStream();
            }
            break :written fill.write(&self.unwritten, .none);
        };
        self.write_result = null;
        stream.consume(slice.offset + fill.filled() - stream.at);
        result catch |err| {
            if (err == error.WouldWait) self.submit(runWrite) else self.stopStoring();
            return true;
        };
        if (fill.slot == null) self.admitReaders() else fill.notifyReaders();
        if (stream.at < slice.end()) return true;
        self.used_ms = self.file.loop.now_ms;
        self.broken_count = 0;
        const is_intact = stream.at < stream.end or cache_fill.isBodyIntact(self.miss);
        if (!is_intact) _ = self.file.remove();
        const is_published = is_intact and self.isReachable();
        if (!is_published) self.hold(fill.number, fill.object.?);
        fill.end(if (is_published) .publish else .discard);
        self.fill = null;
        return true;
    }

    /// Lock the next slice before readers can find this one, and only then wake those that wait.
    fn admitReaders(self: *Transfer) void {
        const fill = &self.fill.?;
        const previous = self.miss.slices.lock;
        if (previous != null and previous.?.number == fill.number + 1) return fill.notifyReaders();
        self.miss.slices.lock = null;
        if (self.file.spanOf(fill.number).end() < self.stream.?.end) self.setLock(fill.number + 1);
        fill.notifyReaders();
        if (previous) |lock| {
            if (lock.release()) self.recordFollower();
        }
    }

    // ------------------------------------------------------------ the thread pool

    /// Check a slice from before a restart against its checksum. A corrupt one becomes a gap.
    fn verify(self: *Transfer, number: u64, slice: *Object) void {
        self.hold(number, slice);
        self.submit(runVerify);
    }

    fn submit(self: *Transfer, run: *const fn (*Job) void) void {
        self.job = .{ .run = run, .done = endJob };
        self.miss.enqueue(&self.miss.input.context.writing);
        self.file.loop.submit(&self.job);
    }

    fn of(job: *Job) *Transfer {
        return @alignCast(@fieldParentPtr("job", job));
    }

    fn runWrite(job: *Job) void {
        of(job).write_result = of(job).fill.?.write(&of(job).unwritten, .waits);
    }

    fn runVerify(job: *Job) void {
        const slab, const slice = .{ of(job).file.loop.slab, of(job).held.?.slice };
        if (body_disk_reads.load(slab, slice, 0, slice.filled())) {
            _ = corruption_check.verify(slab, slice);
        } else {
            corruption_check.removeCorruptBody(slab, slice);
        }
    }

    fn endJob(job: *Job) void {
        of(job).miss.dequeue();
        phases.advance(of(job).miss);
    }
};
