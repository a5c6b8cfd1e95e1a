//! A *transfer* sends one client's response from the cached slices of a large file, and fetches the
//! slices that are missing, which are called *gaps*.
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
//!
//! In a cluster, the file's owner, the node that fetches it for all nearby nodes, takes the place
//! of the origin for as long as it supplies the requested bytes. Its responses pass the same
//! checks.
//!
//! drivers/slicing.zig calls the steps and acts on their results: it sends the requests, runs the
//! disk jobs, and ends a fetch once the transfer has no `stream` for it.

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const body_disk_reads = @import("../../slab/body_disk_reads.zig");
const cache_entry = @import("../storing/cache_entry.zig");
const cache_fill = @import("../storing/cache_fill.zig");
const corruption_check = @import("../../slab/maintenance/corruption_check.zig");
const gaps = @import("gaps.zig");
const origin_set = @import("../../upstream/origin_set.zig");
const range_fetch = @import("range_fetch.zig");
const request_headers = @import("../forwarding/request_headers.zig");
const slice_fill = @import("slice_fill.zig");
const slices = @import("slices.zig");
const verification = @import("../storing/verification.zig");
const BodyFilter = @import("../forwarding/body_filter.zig").BodyFilter;
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Command = @import("../../shared/python_command.zig").Command;
const Downstream = @import("../state/downstream.zig").Downstream;
const Error = @import("../state/error.zig").Error;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const File = @import("file.zig").File;
const Gap = gaps.Gap;
const Headers = @import("../../http/headers.zig").Headers;
const Input = @import("../state/input.zig").Input;
const Object = @import("../../arena/object_layout.zig").Object;
const Part = @import("../../http/caching/reply.zig").Part;
const Scratch = @import("../../http/scratch.zig").Scratch;
const SliceLock = @import("../../shared/slice_locks.zig").SliceLock;
const Span = @import("../../http/caching/range.zig").Span;
const Upstream = @import("../forwarding/body_filter.zig").Upstream;

/// How far beyond the client's position the slices of a file may be fetched. The read-ahead is one
/// slice plus as much as the client has already received, up to this limit. A client that leaves
/// has then cost the origin at most about twice what it got.
pub const read_ahead_bytes_max = 16 << 20;
/// The most bytes that are read and discarded from an open origin response to reach a missing
/// slice. For a longer distance, a new request is faster.
pub const skip_bytes_max = 4 << 20;
/// The most bytes of cached slices that one response queues for its client in one iteration of the
/// event loop. The limit bounds the delay to other clients.
const burst_bytes_max = 4 << 20;
/// A download of a sliced file is aborted after this many consecutive origin responses have broken
/// off without delivering a complete slice.
const broken_responses_max = 2;

/// If the first slice of a requested range is cached but a later one is missing, the headers of the
/// 206 wait this long for the origin to confirm that the file is unchanged. Then they are sent
/// anyway.
const head_wait_ms = 500;
/// How long a client waits for another request to start fetching a slice that both need, before it
/// fetches the slice itself. This is like nginx's `proxy_cache_lock_timeout`.
const lock_timeout_ms = 5000;
/// The longest random pause before a range request is repeated because it returned another version
/// of the file. Behind a round-robin load balancer, two clients that need different servers could
/// otherwise keep getting each other's server.
const retry_pause_ms_max = 20;
/// How long the origin's response for a sliced file stays open without being read, while the client
/// is slow or has paused. Most servers time out after that.
const pause_ms_max = 60_000;
/// How long the origin's response for a sliced file stays open without being read, if the client no
/// longer needs it or other requests are queued for its connection.
const linger_ms = 1500;
/// How long the node continues to fetch one slice of a file into the cache, if its client has left
/// and no other request is reading it.
const unread_fill_ms_max = 30_000;
const poll_interval_ms = 500;

/// The result of one step of fetching the missing slices of a file, which determines what the
/// caller does next.
pub const Step = enum {
    blocked,
    progressed,
    /// The caller must send the range request in `Transfer.request` to a peer or the origin.
    needs_request,
    /// The response that supplies the slices has ended or broken, and the caller must call
    /// `endStream`.
    exhausted,
    /// Writing the slice would wait for the disk, so the caller must run `writeBlocking` in the
    /// thread pool before the next step.
    needs_job,
};

pub const Slice = struct { number: u64, slice: *Object };

/// The result of trying to queue more of a file's cached slices for the client.
pub const Sending = union(enum) {
    blocked,
    progressed,
    /// The next slice was cached before a restart, and must be checked for corruption before it is
    /// sent. The caller must pin it with `hold`, and run `verifyHeld` in the thread pool.
    unverified: Slice,
};

pub const Transfer = struct {
    input: *Input,
    state: *slices.State,
    downstream: *const Downstream,
    /// Buffers the body of the origin's or peer's response from which missing slices are read.
    body: *BodyFilter,
    file: File,
    /// Whether `start` has run, and has read `version` and `tags` from the file's cache entry.
    has_started: bool = false,
    version: range_fetch.Version = undefined,
    tags: []const []const u8 = &.{},

    /// The client's response headers, until they are sent. If slices are missing, they are held
    /// back until the origin has confirmed that it still has the cached version of the file.
    head: ?*Command,
    /// Whether a 200 in response to the request for missing slices replaces the cached file, and
    /// goes to the client. This is for files without a strong validator, for which a retry could
    /// not identify the cached version anyway.
    accepts_replacement: bool = false,
    /// The first slice that the client needs and the cache lacks. The response to the request for
    /// it confirms that the origin still has this version of the file, after which the client's
    /// response headers are sent.
    first_gap: ?Gap = null,
    /// The byte ranges of the file that have not been queued for the client yet, each with its
    /// multipart framing, if any.
    parts: []Part = &.{},
    started_ms: u64,
    burst: struct { iteration_us: u64 = 0, bytes: u64 = 0 } = .{},

    read_ahead_bytes: u64 = 0,
    /// The number of the slice at which the search for missing slices continues. All earlier slices
    /// of the client's current range have been found in the cache.
    checked_number: u64 = 0,
    /// How many more bytes of slices this response may add to the cache. The limit keeps one
    /// download from evicting everything else.
    budget_bytes: u64,
    /// Whether other requests have waited for slices that this download fetches. If so, it keeps
    /// fetching for them even if its own client is slow or has left.
    has_followers: bool = false,
    /// Whether fetching slices ahead of the client has stopped, because such a request has failed.
    /// The next request is then sent only when the client needs its bytes.
    is_read_ahead_paused: bool = false,
    broken_count: u8 = 0,
    /// Whether missing slices are first requested from the peer that fetches this file for all
    /// nearby nodes, instead of directly from the origin.
    uses_owner: bool = true,
    /// How many bytes of the file this download has read from other nodes, summed over all of its
    /// requests.
    peer_bytes: u64 = 0,

    /// The range request for missing slices that is in progress, or that will be repeated at
    /// `retry_at_ms`.
    request: ?range_fetch.RangeRequest = null,
    retry_at_ms: u64 = 0,
    stream: ?range_fetch.Stream = null,
    /// When the open origin response was last useful: it began or completed a slice, or the client
    /// needed its bytes. A response that stays unused for too long is closed.
    used_ms: u64,
    fill: ?slice_fill.SliceFill = null,
    /// The lock on a slice that another request is fetching and this one waits for, and since when
    /// that wait has kept the client from getting data.
    awaited: ?SliceLock = null,
    stalled_since_ms: ?u64 = null,

    /// The bytes of a slice that still have to be written to the cache, and the result of writing
    /// them in the thread pool (`writeBlocking`).
    unwritten: []const u8 = "",
    write_result: ?slice_fill.WriteError!void = null,
    /// A slice that this response keeps pinned and may send, even if a cache lookup would not
    /// return it. Either it has just been checked for corruption, or it was received but not added
    /// to the cache.
    held: ?Slice = null,

    /// Initialize the download of a sliced file: read its version from the cache, remove the
    /// client's own headers from the request for slices, and find the first missing slice.
    /// `upstream` is the origin's or peer's response that the miss already has open, if any.
    pub fn start(
        self: *Transfer,
        cache: *CacheUse,
        scratch: *Scratch,
        upstream: ?Upstream,
    ) Error!void {
        const manifest = self.file.manifest;
        const meta = try cache_entry.readMetadata(scratch, manifest);
        self.has_started = true;
        self.tags = try self.input.keepAll(meta.tags);
        const headers = try Headers.parse(scratch, manifest.headers());
        self.version = .of(headers, self.file.layout.total_bytes, self.file.loop.wall_s);
        // A peer would return a range of the uncompressed file.
        self.uses_owner = !headers.has("content-encoding");
        self.version.validator = try self.input.keep(self.version.validator);
        self.accepts_replacement = !self.version.is_strong and
            self.input.request.isImpersonal() and
            !self.input.request.message.headers.has("range");
        if (self.accepts_replacement) {
            // Invalidations must notice a fetch that may store the URL.
            cache.begin(self.file.loop);
        }
        self.input.request.message.headers = try request_headers.withStoredCoding(
            scratch,
            self.input.request.message.headers,
            &meta,
        );
        try self.input.keepRequest();
        // If the file's cache entry was created from the open response, its body has the first
        // slices.
        if (std.meta.eql(self.state.layout, self.file.layout)) {
            const span = self.state.content.?.span;
            try self.openStream(scratch, upstream.?, span);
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

    /// Release the cached objects that this download has pinned, and abort the slice that it is
    /// writing. No job of it may still be running in the thread pool.
    pub fn deinit(self: *Transfer) void {
        const slab = self.file.loop.slab;
        if (self.fill) |*fill| fill.end(.abort);
        if (self.head) |head| head.destroy();
        if (self.held) |held| slab.unpin(held.slice);
        slab.unpin(self.file.manifest);
    }

    /// Whether a waiting download of slices can continue: the slice lock that it waits for was
    /// released, or another request now waits for the slice that it has locked.
    pub fn isWoken(self: *const Transfer) bool {
        if (self.awaited) |lock| {
            if (!lock.isAwaited()) return true;
        }
        return self.fill == null and self.isFollowed();
    }

    /// Close the origin's response for missing slices if nothing has been read from it for too
    /// long, for example because the client has paused. That frees the origin connection.
    pub fn closeIfIdle(self: *Transfer) void {
        if (self.stream == null) return;
        if (self.file.loop.now_ms - self.used_ms >= self.idleLimitMs()) self.closeStream();
    }

    pub fn isDone(self: *const Transfer) bool {
        return self.stream == null and !self.isReading();
    }

    /// Whether this download holds the lock for fetching a slice, or waits for another request's
    /// lock.
    pub fn usesLock(self: *const Transfer) bool {
        return self.awaited != null or self.state.lock != null;
    }

    /// Return in how many milliseconds a download of slices that cannot proceed must run again.
    /// Returns null if it needs no new timer, because an event or its existing timer will wake it.
    pub fn findSleepMs(self: *const Transfer, has_timer: bool) ?u64 {
        const now_ms = self.file.loop.now_ms;
        if (self.isBurstUsed()) return 1;
        if (self.retry_at_ms > now_ms) return self.retry_at_ms - now_ms;
        if (self.stream != null or self.awaited != null) {
            return if (has_timer) null else poll_interval_ms;
        }
        // If another thread has added the slice between `send` and `receive`, no event follows.
        return if (self.head != null or self.isWritable()) 1 else null;
    }

    /// Return how many more milliseconds the client's response headers may wait for the origin to
    /// confirm that the cached file is unchanged. Returns null if they have been sent.
    pub fn findHeadWaitMs(self: *const Transfer) ?u64 {
        if (self.head == null) return null;
        return self.started_ms + head_wait_ms -| self.file.loop.now_ms;
    }

    /// Whether any client's response is reading the slice that this download is writing to the
    /// cache.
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
        const origin = self.stream.?.upstream.fetch.origin;
        return if (is_passed or origin.isScarce()) linger_ms else pause_ms_max;
    }

    // ------------------------------------------------------------ the client's side

    pub fn isReading(self: *const Transfer) bool {
        return self.parts.len > 0 and self.downstream.client() != null;
    }

    /// Whether more of the body may be queued for the client now. If not because its send queue is
    /// full, a WRITABLE event follows once that has drained.
    pub fn isWritable(self: *const Transfer) bool {
        if (self.head != null or !self.isReading() or self.isBurstUsed()) return false;
        const source = &self.downstream.client().?.source;
        return @min(source.unsent, source.since_writable) <= abi_types.write_low_bytes;
    }

    fn isBurstUsed(self: *const Transfer) bool {
        return self.burst.iteration_us == self.file.loop.now_us and
            self.burst.bytes >= burst_bytes_max;
    }

    /// Queue the response headers and the next cached slices for the client, until its send queue
    /// is full or a slice is missing.
    pub fn send(self: *Transfer) error{OutOfMemory}!Sending {
        var has_sent = self.sendHead();
        while (self.isWritable()) : (has_sent = true) {
            const part = &self.parts[0];
            if (part.framing.len > 0) {
                const command = try self.downstream.command(.write, part.framing);
                part.framing = "";
                self.queue(command, 0);
            } else switch (try self.sendSlice(part.span)) {
                .progressed => {},
                .blocked => break,
                .unverified => |slice| return .{ .unverified = slice },
            }
        }
        return if (has_sent) .progressed else .blocked;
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
        self.downstream.setPeerResult(.plain);
        self.downstream.execute(head);
        return true;
    }

    /// Queue the first bytes of the range `span` for the client, up to the end of the slice that
    /// contains them. Returns `blocked` if these bytes are not cached yet.
    fn sendSlice(self: *Transfer, span: Span) error{OutOfMemory}!Sending {
        const slab = self.file.loop.slab;
        const number = self.file.numberAt(span.offset);
        const is_own = self.fill != null and self.fill.?.number == number;
        const slice = (if (is_own) self.fill.?.object else self.find(number)) orelse
            return .blocked;
        if (slice.state() == .live) {
            if ((self.held == null or slice != self.held.?.slice) and
                !corruption_check.isServable(slab, slice, self.file.loop.stats.requests +% number))
            {
                if (slice.isDamaged()) return .blocked;
                return .{ .unverified = .{ .number = number, .slice = slice } };
            }
            slab.touch(slice, self.input.clientTag());
        }
        const offset = span.offset - self.file.spanOf(number).offset;
        // Of the slice that this transfer is writing, only the bytes written so far are queued, so
        // that the response survives if that write fails.
        const count = @min(
            span.length,
            (if (is_own) slice.filled() else slice.bodyLength()) -| offset,
        );
        if (count == 0) return .blocked;
        // The body source reads ahead from disk only within what is queued.
        const ahead_bytes = @min(
            span.length - count,
            self.downstream.client().?.source.read_ahead.window_bytes,
        );
        if (ahead_bytes > 0 and !is_own) {
            if (self.find(number + 1)) |next| {
                body_disk_reads.request(slab, next, 0, @min(ahead_bytes, next.filled()));
            }
        }
        const command = try self.downstream.command(.write, "");
        slab.pin(slice);
        command.object, command.handle, command.offset, command.length = .{
            slice,
            slab.handleOf(slice),
            offset,
            count,
        };
        self.queue(command, count);
        return .progressed;
    }

    /// Pass a write command with the next `count` bytes of the file to the client's connection, and
    /// advance the client's position and the read-ahead window by that much.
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
        self.downstream.execute(command);
    }

    // ------------------------------------------------------------ cached slices

    pub fn find(self: *const Transfer, number: u64) ?*Object {
        if (self.held) |held| {
            if (held.number == number and !held.slice.isDamaged()) return held.slice;
        }
        return self.file.find(number);
    }

    pub fn hold(self: *Transfer, number: u64, slice: *Object) void {
        self.file.loop.slab.pin(slice);
        if (self.held) |previous| self.file.loop.slab.unpin(previous.slice);
        self.held = .{ .number = number, .slice = slice };
    }

    // ------------------------------------------------------------ the origin's side

    /// Take one step toward fetching the next missing slice of the file, such as preparing a range
    /// request or storing bytes that have arrived. The result says what the caller must do next.
    pub fn receive(self: *Transfer, scratch: *Scratch) Error!Step {
        self.awaited = null;
        if (self.fill != null) {
            if (self.stream != null) return self.continueFill();
            // `endStream` has kept the fill, and has set the request for its remaining bytes.
            return if (self.file.loop.now_ms < self.retry_at_ms) .blocked else .needs_request;
        }
        if (self.stream) |*stream| {
            if (stream.isExhausted()) return .exhausted;
        }
        if (self.stream != null and try self.supplyFollowers(scratch)) return .progressed;
        if (gaps.findNext(self)) |gap| return self.fillGap(scratch, gap);
        if (self.stream == null) self.setLock(null);
        return .blocked;
    }

    /// Take one step toward getting a missing slice. If the open origin response will soon deliver
    /// it, read from that response: skip to the slice, and store it or pass it to the client.
    /// Otherwise, prepare a new range request.
    pub fn fillGap(self: *Transfer, scratch: *Scratch, gap: Gap) Error!Step {
        const slice = self.file.spanOf(gap.number);
        if (!gaps.isComing(self, gap) or slice.offset -| self.stream.?.at > skip_bytes_max) {
            return self.requestGap(gap);
        }

        const stream = &self.stream.?;
        const is_stored = self.canStore(gap.number);
        // The gap was chosen only to be stored, and another thread has removed the file since.
        if (!is_stored and self.head != null) return .progressed;
        if (!is_stored and !gaps.isStalledAt(self, gap.at)) return .blocked;
        const first = if (is_stored) slice.offset else gap.at;
        if (is_stored and stream.at == first) {
            try self.beginFill(scratch, gap.number);
            return .progressed;
        }
        // Discard the bytes before the gap, or pass those of the gap to the client.
        self.setLock(null);
        self.used_ms = self.file.loop.now_ms;
        const peek_end = if (stream.at < first) first else @min(gap.end, slice.end());
        const bytes = stream.peek(self.input, peek_end);
        if (bytes.len == 0) return if (stream.isExhausted()) .progressed else .blocked;
        if (stream.at == first) self.queue(try self.downstream.command(.write, bytes), bytes.len);
        self.consume(bytes.len);
        if (stream.at == slice.end()) self.broken_count = 0;
        return .progressed;
    }

    /// Begin to store the next slice of the open origin response because other requests wait for
    /// it, even if this download's own client does not need it yet. Such requests are called
    /// followers. Returns whether a slice was begun.
    fn supplyFollowers(self: *Transfer, scratch: *Scratch) error{OutOfMemory}!bool {
        if (self.isFollowed()) {
            self.recordFollower();
        } else if (!self.has_followers or self.state.lock != null) {
            return false;
        }
        // Followers cannot wake a transfer that has no lock, so it reads on until it gets one.
        const number = self.file.numberAt(self.stream.?.at);
        if (self.canStore(number)) try self.beginFill(scratch, number) else self.setLock(null);
        return self.fill != null;
    }

    /// Record that another request waits for the slices that this download fetches, and allow it to
    /// store more of them. That request would otherwise need its own origin request.
    fn recordFollower(self: *Transfer) void {
        self.has_followers = true;
        self.budget_bytes = @max(self.budget_bytes, read_ahead_bytes_max);
    }

    /// Whether another request could use a newly stored slice: this version of the file is still in
    /// the cache, or other requests are already following this download.
    fn isReachable(self: *const Transfer) bool {
        return self.has_followers or self.file.isCurrent();
    }

    fn mayStore(self: *const Transfer) bool {
        return self.budget_bytes > 0 and self.isReachable() and
            !cache_fill.isDiskBehind(self.input, self.body.length);
    }

    /// Whether the slice with this number can be cached from the open origin response. That
    /// response must still have all of its bytes, and this download must be allowed to store more.
    pub fn canStore(self: *const Transfer, number: u64) bool {
        const slice = self.file.spanOf(number);
        return self.stream.?.at <= slice.offset and
            slice.end() <= self.stream.?.end and
            self.mayStore();
    }

    fn isFollowed(self: *const Transfer) bool {
        return (self.state.lock orelse return false).isAwaited();
    }

    /// Release the slice lock that this download holds, and try to lock the slice `number`, so that
    /// other requests wait for it instead of fetching it. With null, or if another request has that
    /// lock, it holds none afterward.
    fn setLock(self: *Transfer, number: ?u64) void {
        self.state.setLock(if (number) |one| self.lockOf(one) else null);
        if (self.stream) |stream| {
            if (self.state.lock) |lock| lock.responseEnd().store(stream.end, .seq_cst);
        }
    }

    pub fn lockOf(self: *const Transfer, number: u64) SliceLock {
        return .of(self.file.loop.shared, self.file.layout.nonce, number);
    }

    /// Start waiting for another request that is about to fetch a missing slice. Returns false if
    /// there is no such request, or if the client has already waited too long, so that the caller
    /// must fetch the slice itself.
    fn awaitHolder(self: *Transfer, gap: Gap) bool {
        const lock = gaps.findLock(self, gap);
        const now_ms = self.file.loop.now_ms;
        if (std.meta.eql(self.state.lock, lock) or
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

    /// Prepare the range request for everything from a missing slice to the end of the client's
    /// range. If another request is about to fetch that slice, wait for it instead.
    fn requestGap(self: *Transfer, gap: Gap) Step {
        const loop = self.file.loop;
        if (loop.now_ms < self.retry_at_ms or self.awaitHolder(gap)) return .blocked;
        // The previous holder may just have begun the slice.
        if (self.find(gap.number) != null) return .progressed;
        const is_stored = self.mayStore();
        if (!is_stored and self.head == null and !gaps.isStalledAt(self, gap.at)) return .blocked;
        if (self.stream != null) self.closeStream();
        self.setLock(if (is_stored) gap.number else null);
        if (self.awaitHolder(gap)) return .blocked;
        if (self.find(gap.number) != null) return .progressed;

        const first = if (is_stored) self.file.spanOf(gap.number).offset else gap.at;
        const end = if (is_stored)
            self.file.spanOf(self.file.numberAt(gap.end - 1)).end()
        else
            gap.end;
        const span = Span{ .offset = first, .length = end - first };
        if (self.request) |*previous| previous.span = span else self.request = .{ .span = span };
        return .needs_request;
    }

    /// Whether the origin's response to a request for missing slices replaces the cached file, and
    /// goes to the client instead. That requires a 200, a file without a strong validator, and that
    /// nothing has been sent to the client yet.
    pub fn isReplacedBy(self: *const Transfer, status: u16) bool {
        return status == 200 and self.accepts_replacement and self.head != null;
    }

    /// Check whether the response to a request for missing slices has the requested range, from the
    /// same version of the file as the cached slices.
    pub fn check(self: *const Transfer, fetch: *const Fetch, headers: Headers) range_fetch.Check {
        const head = &fetch.reading.head;
        const request = &self.request.?;
        return request.check(self.file, self.version, head.status, headers, head.content_length);
    }

    /// Check the origin's response to a request for missing slices, and start reading it if it has
    /// the right range and version. Otherwise, the result says whether to retry or to fail.
    /// `retired` means that the file has been removed from the cache, because its version cannot be
    /// completed.
    pub fn onResponse(
        self: *Transfer,
        cache: *const CacheUse,
        fetch: *Fetch,
        attempts: *const origin_set.Attempts,
        scratch: *Scratch,
        headers: Headers,
    ) Error!union(enum) { opened, retry, failed, retired: range_fetch.Check } {
        const loop = self.file.loop;
        const request = &self.request.?;
        const result = self.check(fetch, headers);
        if (result == .accepted) {
            // One address has two versions, so no further range request can be relied on.
            if (request.conflicting >> attempts.index & 1 != 0) {
                slices.retire(self.input, cache, self.file, .unsupported);
            }
            try self.openStream(scratch, .{ .fetch = fetch, .peer_check = null }, result.accepted);
            return .opened;
        }
        if (request.mayRetry(attempts, result, self.head == null)) {
            const pause_ms = std.hash.int(loop.now_us ^ self.input.id) % retry_pause_ms_max;
            if (self.head == null) self.retry_at_ms = loop.now_ms + pause_ms;
            return .retry;
        }
        if (result == .failed) return .failed;
        slices.retire(self.input, cache, self.file, result);
        return .{ .retired = result };
    }

    /// Decide how to continue after a request for missing slices has failed. If the client needs
    /// those bytes now, it gets an error, or its response is aborted if that has begun. If they
    /// were only read ahead, the response continues from the cache, unless that has already failed
    /// before.
    pub fn onFailure(self: *Transfer) enum { send_error, abort, proceed } {
        const is_stalled = if (self.request) |request|
            gaps.isStalledAt(self, request.span.offset)
        else
            true;
        if (is_stalled and self.head != null) return .send_error;
        if (is_stalled or self.is_read_ahead_paused) return .abort;
        self.request = null;
        self.is_read_ahead_paused = true;
        self.closeStream();
        return .proceed;
    }

    /// Start reading missing slices from an origin's or a peer's response, whose body has the bytes
    /// `span` of the file.
    pub fn openStream(
        self: *Transfer,
        scratch: *Scratch,
        upstream: Upstream,
        span: Span,
    ) Error!void {
        self.body.deinit();
        self.body.length = span.length;
        try self.body.verifyDigest(self.input, upstream.fetch, scratch);
        self.stream = .{
            .upstream = upstream,
            .body = self.body,
            .at = span.offset,
            .end = span.end(),
        };
        self.request = null;
        self.is_read_ahead_paused = false;
        self.used_ms = self.file.loop.now_ms;
    }

    fn consume(self: *Transfer, count: usize) void {
        self.stream.?.consume(count);
        if (self.stream.?.isFromPeer()) self.peer_bytes += count;
    }

    /// Close the response from which missing slices were read, after it has ended or broken.
    /// Returns false if too many responses in a row have broken, so that the download must be
    /// aborted.
    pub fn endStream(self: *Transfer) bool {
        const stream = self.stream.?;
        const is_from_peer = stream.isFromPeer();
        if (self.body.state == .failed) {
            // The owner may only have closed a paused response, so it gets a second request. The
            // last one goes to the origin.
            const is_last = self.broken_count + 1 == broken_responses_max;
            if (is_from_peer and self.uses_owner and is_last) {
                self.uses_owner = false;
            } else {
                self.broken_count += 1;
            }
        }
        if (is_from_peer and self.fill != null and stream.at < stream.end) {
            // Aborting the fill would abort the other responses that are reading it.
            self.request = .{ .span = .{ .offset = stream.at, .length = stream.end - stream.at } };
            self.stream = null;
            self.body.deinit();
        } else {
            self.closeStream();
        }
        return self.broken_count < broken_responses_max;
    }

    fn closeStream(self: *Transfer) void {
        if (self.fill) |*fill| fill.end(.abort);
        self.fill = null;
        self.stream = null;
        self.setLock(null);
        self.body.deinit();
    }

    // ------------------------------------------------------------ storing slices

    fn beginFill(self: *Transfer, scratch: *Scratch, number: u64) error{OutOfMemory}!void {
        self.fill = try .init(
            self.downstream.account.allocator(),
            scratch,
            self.file,
            number,
            self.tags,
            self.input.snapshot.settings.fills_max,
        );
        self.budget_bytes -|= self.file.layout.slice_bytes;
        self.used_ms = self.file.loop.now_ms;
        if (self.fill == null) self.stopStoring();
    }

    pub fn stopStoring(self: *Transfer) void {
        if (self.fill) |*fill| fill.end(.abort);
        self.fill = null;
        self.budget_bytes = 0;
        self.setLock(null);
    }

    fn continueFill(self: *Transfer) Step {
        const fill = &self.fill.?;
        const stream = &self.stream.?;
        const slice = self.file.spanOf(fill.number);
        const result = self.write_result orelse written: {
            self.unwritten = stream.peek(self.input, slice.end());
            if (self.unwritten.len == 0 and fill.object != null) {
                return if (stream.isExhausted()) .exhausted else .blocked;
            }
            break :written fill.write(&self.unwritten, .none);
        };
        self.write_result = null;
        self.consume(slice.offset + fill.filled() - stream.at);
        result catch |err| {
            if (err == error.WouldWait) return .needs_job;
            self.stopStoring();
            return .progressed;
        };
        if (fill.slot == null) self.admitReaders() else fill.notifyReaders();
        if (stream.at < slice.end()) return .progressed;
        self.used_ms = self.file.loop.now_ms;
        self.broken_count = 0;
        const is_intact = stream.at < stream.end or
            self.body.isIntact(self.input, stream.upstream.fetch);
        if (!is_intact) _ = self.file.remove();
        const is_published = is_intact and self.isReachable();
        if (!is_published) self.hold(fill.number, fill.object.?);
        fill.end(if (is_published) .publish else .discard);
        self.fill = null;
        return .progressed;
    }

    /// Let other requests read the slice that is being written to the cache. The next slice is
    /// locked first. Otherwise, a fast reader could reach it, find no lock, and send its own origin
    /// request.
    fn admitReaders(self: *Transfer) void {
        const fill = &self.fill.?;
        const previous = self.state.lock;
        if (previous != null and previous.?.number == fill.number + 1) return fill.notifyReaders();
        self.state.lock = null;
        if (self.file.spanOf(fill.number).end() < self.stream.?.end) self.setLock(fill.number + 1);
        fill.notifyReaders();
        if (previous) |lock| {
            if (lock.release()) self.recordFollower();
        }
    }

    // ------------------------------------------------------------ the thread pool

    pub fn writeBlocking(self: *Transfer) void {
        self.write_result = self.fill.?.write(&self.unwritten, .waits);
    }

    /// Check the slice that `hold` has pinned against its checksum. A corrupt slice is removed from
    /// the cache, and is then fetched again like any missing one. This runs in the thread pool.
    pub fn verifyHeld(self: *Transfer) void {
        verification.run(self.file.loop.slab, self.held.?.slice);
    }
};
