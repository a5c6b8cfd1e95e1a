//! Writes a response to the cache (the slab). One such write is called a *fill*.
//!
//! A body that has arrived completely is stored before the client gets it. Any other body is
//! streamed: the fill runs at the origin's speed, and all clients, including the first, read the
//! growing object at their own speed. Writes that would wait for the disk run in the thread pool.
//!
//! A response that was purged during its fetch (slab/purge/purge_history.zig) or fails its
//! digest check is completed for its current readers, but not stored.
//!
//! drivers/filling.zig calls the steps of a fill, and acts on their results.

const std = @import("std");
const admission = @import("../../slab/admission.zig");
const body_disk_reads = @import("../../slab/body_disk_reads.zig");
const content_type = @import("../../http/caching/content_type.zig");
const fill = @import("../../slab/fill.zig");
const miss_cost = @import("../../eviction/miss_cost.zig");
const object_registration = @import("../../slab/object_registration.zig");
const purge_by_key = @import("../../slab/purge/purge_by_key.zig");
const Blocking = @import("../../slab/maintenance/reclaim.zig").Blocking;
const BodyFilter = @import("../forwarding/body_filter.zig").BodyFilter;
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Command = @import("../../shared/python_command.zig").Command;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("../state/input.zig").Input;
const Lines = @import("../../http/response_parser.zig").Lines;
const Object = @import("../../arena/object_layout.zig").Object;
const Objects = @import("cache_entry.zig").Objects;
const Precondition = @import("../../slab/purge/purge_history.zig").Precondition;
const Reason = @import("../../http/caching/types.zig").Reason;
const Slot = @import("../../shared/active_fills.zig").Slot;

/// The size up to which a body counts as small when it is written to the cache. A larger one is
/// copied within the cache only in the thread pool, and is not stored while the disk cannot keep
/// up.
const small_bytes_max = 256 << 10;
/// If a cache write has been pending for this long, the disk cannot keep up with the origins. Large
/// responses are then passed through without being stored.
const disk_behind_ms = 2000;
const watch_interval_ms = 1000;
/// A response that is being written to the cache is aborted if no client has been reading it for
/// this long, so that it does not occupy an origin connection indefinitely.
const unread_s_max = 30;
/// A response that is being written to the cache is aborted after only this long if no client reads
/// it, and it also arrives at less than `slow_bytes_per_s`. It is then probably an endless stream.
const unread_slow_s_max = 2;
const slow_bytes_per_s = 65536;
/// How often storing a variant is retried because concurrent requests have changed the URL's list
/// of variants (its Vary marker) in the meantime.
const attempts_max = 16;

const WriteError = fill.BeginError || fill.BufferError || error{Corrupt};

/// A cache object whose body has been written completely. `is_stored` is false if only its current
/// readers get it, for example after a purge. The object is pinned, and the caller must unpin it.
pub const Finished = struct { object: *Object, is_stored: bool };

/// The result of starting to write a response to the cache (`CacheFill.open`).
pub const Opening = union(enum) {
    /// The write would wait for the disk. The caller must run `writeBlocking` in the thread pool,
    /// and then call `open` again.
    needs_job,
    /// The response cannot be written to the cache for this reason, and none of its body has been
    /// consumed. Null means that another request has changed the URL's list of variants, so that
    /// the caller must choose the key again and retry.
    refused: ?Reason,
    /// The whole body was already available, and has been written to the cache.
    finished: Finished,
    /// The cache object has been created. Clients can read it while `append` writes the rest of its
    /// body.
    readable: *Object,
};

/// The result of writing the next part of a body to the cache (`CacheFill.append`).
pub const Progress = enum {
    /// The write would wait for the disk. The caller must run `writeBlocking` in the thread pool,
    /// and then call `append` again.
    needs_job,
    /// No new body bytes have arrived from upstream, so nothing was written.
    idle,
    written,
    out_of_space,
    corrupt,
};

/// Whether a body is too large to be cached now, because earlier writes show that the disk cannot
/// keep up. Storing it would slow its readers down to the speed of the disk.
pub fn isDiskBehind(input: *const Input, body_length: ?u64) bool {
    const oldest_ms = input.context.oldest_write_ms orelse return false;
    return (body_length orelse 0) > small_bytes_max and
        input.loop().now_ms > oldest_ms + disk_behind_ms;
}

/// Return the condition under which a fetched response may be added to the cache: no purge since
/// the request's cache lookup matches it. Otherwise, the response could predate that purge.
pub fn noPurgeSince(input: *const Input, cache: *const CacheUse) Precondition {
    return .{
        .history = &input.loop().shared.purge_history,
        .since = cache.purge_sequence,
        .rules_digest = input.snapshot.settings.rules_digest,
    };
}

/// Return the condition under which a revalidated response may be refreshed or copied in the cache:
/// no purge since the lookup matches it. This includes the purges that were still pending during
/// the lookup. They would have removed the old object, but would not match its new copy.
pub fn noPurgeOfStale(input: *const Input, cache: *const CacheUse) Precondition {
    var condition = noPurgeSince(input, cache);
    condition.since = cache.enforced_purge_sequence;
    return condition;
}

fn isHtml(header_lines: []const u8) bool {
    const media_type = Lines.find(header_lines, "content-type") orelse return false;
    return content_type.isHtml(media_type.value);
}

pub const CacheFill = struct {
    input: *const Input,
    cache: *const CacheUse,
    /// The upstream response that is being cached, and the filter that yields its body in the form
    /// in which it is stored, such as compressed. Both must outlive this cache write.
    fetch: *const Fetch,
    body: *BodyFilter,
    objects: Objects,
    /// If a 304 has changed the headers of a cached response, the old object. Its body is copied
    /// into a new object with the new headers. Null if the body comes from upstream.
    source: ?*Object,
    /// The command that sends the response headers to the client. It is held until the new cache
    /// object can be read, and is null afterward.
    head: ?*Command,
    reason: Reason,
    is_check: bool,
    unwritten: []const u8,

    // Unfinished objects, each with the writer's pin.
    marker: ?*Object = null,
    object: ?*Object = null,
    /// If the body's length was not known in advance: a copy of the finished object in memory of
    /// the right size, which is stored instead so that no space is wasted.
    compacted: ?*Object = null,

    /// The result of a cache write that has run in the thread pool, until `open` or `append` has
    /// picked it up.
    job_result: ?WriteError!void = null,
    job_started_us: u64 = 0,
    /// The total time for which this cache write has waited for the thread pool. It is subtracted
    /// from the measured fetch time, because the origin may have been waiting for this node.
    waited_us: u64 = 0,
    slot: ?*Slot = null,
    handle: u64 = 0,
    /// Whether the client that caused the fetch gets only a range of the body that is being cached.
    is_for_range: bool = false,
    /// Whether the complete response was not added to the cache after all, for example because of a
    /// purge, so that only the client that caused the fetch gets it.
    is_discarded: bool = false,
    charged_bytes: u64 = 0,
    watch: struct { next_ms: u64 = 0, filled: u64 = 0, unread_s: u32 = 0, slow_s: u32 = 0 } = .{},

    /// Release the resources of a cache write, and abort the objects that it has not added to the
    /// cache. No job of it may still be running in the thread pool.
    pub fn deinit(self: *CacheFill) void {
        const loop = self.input.loop();
        if (self.slot) |slot| loop.shared.active_fills.remove(slot, self.handle);
        for ([_]?*Object{ self.marker, self.object, self.compacted }) |unfinished| {
            if (unfinished) |object| fill.abort(loop.slab, object) catch {};
        }
        if (self.head) |head| head.destroy();
        if (self.charged_bytes > 0) _ = self.charge(0);
        if (self.slot == null) return;
        loop.shared.notifyFill(self.handle);
        if (!self.input.is_background) _ = loop.shared.background_count.fetchSub(1, .seq_cst);
    }

    /// Decide whether a response may be written to the cache, under the admission policy and the
    /// node's limits on concurrent writes, and reserve space for it. Returns null if so, and
    /// otherwise the reason. With `is_needed`, the admission policy cannot reject it, but the
    /// limits still apply.
    pub fn admit(self: *CacheFill, is_needed: bool) ?Reason {
        if (self.objects.rejection) |rejection| return rejection;
        self.objects.response.traits = self.describe();
        if (self.objects.marker) |*marker| marker.traits = self.objects.response.traits;
        if (!self.countRequest(is_needed)) return .not_admitted;
        if (!self.isStreamed()) return null;
        const fill_count = self.input.loop().shared.active_fills.count.load(.monotonic);
        if (fill_count >= self.input.snapshot.settings.fills_max) return .too_many_fills;
        const length = self.body.length;
        if (isDiskBehind(self.input, length) or !self.charge(length orelse 0)) return .slab_full;
        return null;
    }

    /// Return the properties from which the eviction policy estimates the value of the new object,
    /// such as how long it takes to fetch and whether it is a page. If the body is still arriving,
    /// the remaining time is estimated from its length.
    fn describe(self: *const CacheFill) miss_cost.Traits {
        const spec = &self.objects.response;
        const left_bytes = if (self.isStreamed()) self.body.length orelse 0 else 0;
        const fetch_us = self.fetch.last_byte_us + left_bytes / miss_cost.assumed_bytes_per_us;
        return .{
            .fetch_time = if (self.source) |source| source.traits.fetch_time else .of(fetch_us),
            .kind = .{
                .is_page = isHtml(spec.headers),
                .has_query = std.mem.indexOfScalar(u8, self.input.primaryKey(), '?') != null,
                .is_prefetched = self.input.is_background and !self.is_check,
                .is_checked = self.is_check,
            },
        };
    }

    /// Count a client's request for the eviction policy, and return whether the policy admits the
    /// response to the cache. A new version of a stored response is always admitted, and so is a
    /// peer's object, which has been rated already.
    fn countRequest(self: *const CacheFill, is_needed: bool) bool {
        const slab = self.input.loop().slab;
        if (self.is_check and self.cache.stale == null and !self.cache.hasWaiters()) {
            return admission.fitsUnusedSpace(slab, self.body.length);
        }
        if (self.input.is_background or self.cache.store_attempts > 0) return true;
        const stale = self.cache.stale orelse {
            return self.reason == .peer or
                admission.admits(slab, &self.objects.response, !is_needed);
        };
        slab.touch(stale, self.input.clientTag());
        return true;
    }

    /// Allocate the cache objects for the response. If its body is complete, write it and add it to
    /// the cache. Otherwise, let clients read the object while the rest arrives.
    pub fn open(self: *CacheFill) Opening {
        (self.write() orelse return .needs_job) catch |err| {
            return .{ .refused = if (err == error.TooLarge) .too_large else .slab_full };
        };
        if (self.isStreamed() and !self.list()) return .{ .refused = .too_many_fills };
        const may_store = self.condition().holds(self.input.loop().slab, self.object.?) and
            (self.isStreamed() or self.source != null or self.isIntact());
        if (may_store and !self.publishMarker()) {
            const may_retry = self.cache.store_attempts < attempts_max;
            return .{ .refused = if (may_retry) null else .too_many_fills };
        }
        if (!self.isStreamed()) return self.publishComplete(may_store);
        self.openForReaders(may_store);
        return .{ .readable = self.object.? };
    }

    /// Return the command that sends the response headers to the client, which this cache write has
    /// been holding. The caller takes ownership of it.
    pub fn takeHead(self: *CacheFill) *Command {
        defer self.head = null;
        return self.head.?;
    }

    pub fn hasReaders(self: *const CacheFill) bool {
        return self.slot != null and self.input.loop().slab.pinsOf(self.object.?).count() > 1;
    }

    fn condition(self: *const CacheFill) Precondition {
        if (self.source == null) return noPurgeSince(self.input, self.cache);
        return noPurgeOfStale(self.input, self.cache);
    }

    fn isIntact(self: *const CacheFill) bool {
        return self.body.isIntact(self.input, self.fetch);
    }

    fn isStreamed(self: *const CacheFill) bool {
        return self.source == null and self.body.complete == null;
    }

    fn charge(self: *CacheFill, bytes: u64) bool {
        const loop = self.input.loop();
        if (!loop.shared.active_fills.charge(loop.slab, self.charged_bytes, bytes)) return false;
        self.charged_bytes = bytes;
        return true;
    }

    // ------------------------------------------------------------ writing

    /// Write the pending data to the cache without blocking, or pick up the result if the thread
    /// pool has done so. Returns null if the write would wait for the disk, and must run in that
    /// pool.
    fn write(self: *CacheFill) ?WriteError!void {
        if (self.job_result) |result| {
            self.job_result = null;
            self.waited_us += self.input.loop().now_us -| self.job_started_us;
            return result;
        }
        const result = self.writeToSlab(.none);
        if (result != error.WouldWait) return result;
        self.job_started_us = self.input.loop().now_us;
        return null;
    }

    /// Do the cache write that could not be done without waiting for the disk, after `open` or
    /// `append` has returned `needs_job`. This runs in the thread pool.
    pub fn writeBlocking(self: *CacheFill) void {
        self.job_result = self.writeToSlab(.waits);
    }

    /// Allocate the cache objects if that has not been done, and append the pending body bytes.
    /// After an error such as `WouldWait`, another call resumes where this one has stopped.
    fn writeToSlab(self: *CacheFill, blocking: Blocking) WriteError!void {
        const slab = self.input.loop().slab;
        if (self.object == null) {
            if (self.objects.marker) |*spec| {
                self.marker = self.marker orelse try fill.begin(slab, spec, blocking);
                try fill.write(slab, self.marker.?, &self.objects.marker_body, blocking);
            }
            self.object = try fill.begin(slab, &self.objects.response, blocking);
        }
        const object = self.object.?;
        if (self.source) |source| {
            if (blocking == .none and
                (source.bodyLength() > small_bytes_max or
                    !body_disk_reads.isInMemory(slab, source)))
            {
                return error.WouldWait;
            }
            return fill.copyBody(slab, source, object, blocking);
        }
        try fill.write(slab, object, &self.unwritten, blocking);
        if (self.body.state != .ended or self.body.length != null) return;
        if (blocking == .none and object.filled() > small_bytes_max) return error.WouldWait;
        self.compacted = try fill.compact(slab, object, blocking);
    }

    // ------------------------------------------------------------ starting the response

    /// Store the URL's updated list of variants (its Vary marker), so that lookups can find the new
    /// variant, and delete the variants that it replaces. Returns false if another request or a
    /// purge has changed that list in the meantime.
    fn publishMarker(self: *CacheFill) bool {
        const slab = self.input.loop().slab;
        if (self.marker) |marker| {
            var is_current = self.condition();
            is_current.replaces = self.objects.marker_replaces;
            if (!fill.publishIf(slab, marker, null, is_current)) return false;
            slab.unpin(marker);
            self.marker = null;
        }
        for (self.objects.obsolete_keys) |key| {
            if (!object_registration.isDurablyAbsent(slab, slab.hashKey(key), key)) {
                object_registration.delete(slab, key) catch {};
            }
        }
        return true;
    }

    fn publishComplete(self: *CacheFill, may_store: bool) Opening {
        const slab = self.input.loop().slab;
        const object = self.object.?;
        const is_stored = may_store and fill.publishIf(slab, object, null, self.condition());
        if (is_stored) {
            purge_by_key.removeIfUnlisted(slab, object.key());
        } else {
            self.is_discarded = true;
            fill.completeUnindexed(slab, object) catch return .{ .refused = .incomplete };
        }
        self.object = null;
        return .{ .finished = .{ .object = object, .is_stored = is_stored } };
    }

    /// Add this cache write to the node's table of writes in progress, in which other requests find
    /// objects that are still arriving. Returns false if that table is full.
    fn list(self: *CacheFill) bool {
        const loop = self.input.loop();
        self.handle = loop.slab.handleOf(self.object.?);
        self.slot = loop.shared.active_fills.add(loop.slab, self.object.?) orelse return false;
        self.slot.?.purge_sequence.store(self.cache.purge_sequence, .seq_cst);
        if (!self.input.is_background) _ = loop.shared.background_count.fetchAdd(1, .seq_cst);
        return true;
    }

    fn openForReaders(self: *CacheFill, may_store: bool) void {
        const loop = self.input.loop();
        const object = self.object.?;
        if (may_store and object.expires() > loop.wall_s) {
            self.slot.?.readable.store(self.handle, .release);
        }
        self.watch.next_ms = loop.now_ms + watch_interval_ms;
        self.is_for_range = self.head.?.response.status == 206;
    }

    // ------------------------------------------------------------ streaming

    /// Whether the caller must read more of the response body before the next `append`. It must not
    /// if a write has just finished in the thread pool, because `append` has to process its result
    /// first.
    pub fn needsBytes(self: *const CacheFill) bool {
        return self.job_result == null;
    }

    /// Write the body bytes that have arrived since the last call to the cache object, and remove
    /// them from the body filter's output.
    pub fn append(self: *CacheFill) Progress {
        const body = self.body;
        if (self.needsBytes()) {
            self.unwritten = body.output.items;
            if (self.unwritten.len == 0 and body.state == .open) return .idle;
            if (body.length == null and !self.charge(self.charged_bytes + self.unwritten.len)) {
                return .out_of_space;
            }
        }
        (self.write() orelse return .needs_job) catch |err| {
            return if (err == error.Corrupt) .corrupt else .out_of_space;
        };
        body.clearOutput();
        return .written;
    }

    pub fn notifyReaders(self: *const CacheFill) void {
        self.input.loop().shared.notifyFill(self.handle);
    }

    /// Add a streamed response to the cache after its body has ended. If it was purged meanwhile or
    /// fails its digest check, it is only completed for its current readers. Returns null if the
    /// body is incomplete.
    pub fn publishStreamed(self: *CacheFill) ?Finished {
        const slab = self.input.loop().slab;
        var object = self.object.?;
        const fetch_us = @max(self.fetch.first_byte_us, self.fetch.last_byte_us -| self.waited_us);
        (self.compacted orelse object).traits.fetch_time = .of(fetch_us);
        const is_stored = self.isIntact() and
            fill.publishIf(slab, object, self.compacted, self.condition());
        if (is_stored) {
            purge_by_key.removeIfUnlisted(slab, self.objects.response.key);
            object = self.compacted orelse object;
            self.compacted = null;
        } else {
            // The current readers still get the whole body.
            fill.completeUnindexed(slab, object) catch return null;
        }
        self.object = null;
        return .{ .object = object, .is_stored = is_stored };
    }

    /// Remove the bytes that are already in the cache object from the buffered body. Call when
    /// caching is abandoned midway, so that the client does not get these bytes twice.
    pub fn dropWrittenOutput(self: *CacheFill) void {
        const output = &self.body.output;
        output.replaceRangeAssumeCapacity(0, output.items.len - self.unwritten.len, &.{});
    }

    /// Whether the origin has paused the body for so long that it may be a live stream. A cacheable
    /// HTML page never is one; a pause there means that its origin has stalled.
    pub fn mayBeLiveStream(self: *const CacheFill) bool {
        return self.fetch.is_silent and !self.objects.response.traits.kind.is_page;
    }

    /// Return the milliseconds until the next periodic check of whether any client is still reading
    /// the response that is being cached (`checkUnread`).
    pub fn findCheckWaitMs(self: *const CacheFill) u64 {
        return self.watch.next_ms -| self.input.loop().now_ms;
    }

    /// Return whether a response that is being written to the cache should be aborted, because no
    /// client has read it for too long. Call once a second: each call updates the counts of seconds
    /// without a reader and with slow progress.
    pub fn checkUnread(self: *CacheFill) bool {
        const watch, const object = .{ &self.watch, self.object.? };
        const is_unread = !self.hasReaders();
        // A revalidation is wanted even if it has no reader, so it never counts as too slow.
        const is_slow = self.cache.stale == null and
            object.filled() - watch.filled < slow_bytes_per_s;
        watch.unread_s = if (is_unread) watch.unread_s + 1 else 0;
        watch.slow_s = if (is_unread and is_slow) watch.slow_s + 1 else 0;
        watch.filled = object.filled();
        watch.next_ms = self.input.loop().now_ms + watch_interval_ms;
        return watch.unread_s >= unread_s_max or watch.slow_s >= unread_slow_s_max;
    }
};
