//! Writes a response to the slab.
//!
//! A body that has arrived completely is stored before the client gets it. Any other body is
//! streamed: the fill runs at the origin's speed, and all clients, including the first, read the
//! growing object at their own speed. Writes that would wait for the disk run in the thread pool.
//!
//! A response that was purged during its fetch (slab/purge/purge_history.zig) or fails its
//! digest check is completed for its current readers, but not stored.

const std = @import("std");
const body_disk_reads = @import("../../slab/body_disk_reads.zig");
const object_registration = @import("../../slab/object_registration.zig");
const fill = @import("../../slab/fill.zig");
const purge = @import("../../slab/purge/purge.zig");
const purge_by_key = @import("../../slab/purge/purge_by_key.zig");
const upstream_fetch = @import("../../upstream/fetch.zig");
const client_response = @import("../client_response.zig");
const control_plane = @import("../control_plane.zig");
const delta_response = @import("delta_response.zig");
const long_lived = @import("../long_lived.zig");
const phases = @import("../phases.zig");
const report = @import("../report.zig");
const response_commands = @import("../../downstream/response_commands.zig");
const tracing = @import("../tracing.zig");
const Blocking = @import("../../slab/maintenance/reclaim.zig").Blocking;
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Command = @import("../../shared/python_command.zig").Command;
const Error = @import("../miss.zig").Error;
const Input = @import("../state/input.zig").Input;
const Job = @import("../../shared/thread_pool.zig").Job;
const Lines = @import("../../http/response_parser.zig").Lines;
const Miss = @import("../miss.zig").Miss;
const Object = @import("../../arena/object_layout.zig").Object;
const Objects = @import("cache_entry.zig").Objects;
const Precondition = @import("../../slab/purge/purge_history.zig").Precondition;
const Reason = @import("../../http/caching/types.zig").Reason;
const Slot = @import("../../shared/active_fills.zig").Slot;

/// Larger copies run in the thread pool, and larger bodies are not stored while the disk is behind.
const small_bytes_max = 256 << 10;
/// A write that takes this long shows that the disk cannot keep up with the origins.
const disk_behind_ms = 2000;
const watch_interval_ms = 1000;
/// A fill without readers may use an origin connection for this long.
const unread_s_max = 30;
/// The limit if it also gets less than `slow_bytes_per_s`, as an endless stream does.
const unread_slow_s_max = 2;
const slow_bytes_per_s = 65536;
/// How often a response is placed again because other fills have changed its Vary marker.
const attempts_max = 16;

const WriteError = fill.BeginError || fill.BufferError || error{Corrupt};

/// Start storing `objects`, with the body of `source` or else that of the fetch. Takes ownership of
/// `head`, which is sent once the object can be read.
///
/// A fill that cannot start consumes nothing and calls `objects.restart`, now or in a later step.
/// Then `cache.store_refusal` has the reason, or is null if the response must be placed under a
/// newer Vary marker.
pub fn begin(
    miss: *Miss,
    objects: *const Objects,
    source: ?*Object,
    head: *Command,
    reason: Reason,
) Error!void {
    const self = miss.input.arena.allocator().create(CacheFill) catch |err| {
        head.destroy();
        return err;
    };
    self.* = .{
        .miss = miss,
        .objects = objects.*,
        .source = source,
        .head = head,
        .reason = reason,
        .unwritten = miss.body.complete orelse "",
    };
    miss.enter(.{ .filling = self });
    if (objects.rejection) |rejection| return self.restart(rejection);
    if (self.isStreamed()) {
        const fill_count = miss.loop().shared.active_fills.count.load(.monotonic);
        if (fill_count >= miss.input.snapshot.settings.fills_max) {
            return self.restart(.too_many_fills);
        }
        const body_length = miss.body.length;
        if (isDiskBehind(&miss.input, body_length) or !self.charge(body_length orelse 0)) {
            return self.restart(.slab_full);
        }
    }
    const has_ttl = objects.response.expires > objects.response.born;
    if (source == null) miss.body.sample.begin(miss, if (has_ttl) .stored else .passed);
    try self.advance();
}

/// Whether storing a large body now would slow its readers down to the speed of the disk.
pub fn isDiskBehind(input: *const Input, body_length: ?u64) bool {
    const oldest = Miss.firstIn(&input.context.writing) orelse return false;
    return (body_length orelse 0) > small_bytes_max and
        input.loop().now_ms > oldest.queued_ms + disk_behind_ms;
}

/// Whether the complete body of the fetch has the length and the digest that the origin stated.
pub fn isBodyIntact(miss: *const Miss) bool {
    if (miss.body.verifier) |verifier| {
        if (!verifier.matches()) {
            control_plane.notify(&miss.input, "digest-mismatch", @tagName(verifier.hash));
            return false;
        }
    }
    return !miss.fetch.?.reading.has_extra_bytes;
}

/// Return the condition for storing what the miss has fetched.
pub fn noPurgeSince(input: *const Input, cache: *const CacheUse) Precondition {
    return .{
        .history = &input.loop().shared.purge_history,
        .since = cache.purge_sequence,
        .rules_digest = input.snapshot.settings.rules_digest,
    };
}

/// Return the condition for refreshing or copying `cache.stale`. A copy would be too new for a
/// purge that was pending during the lookup.
pub fn noPurgeOfStale(input: *const Input, cache: *const CacheUse) Precondition {
    var condition = noPurgeSince(input, cache);
    condition.since = cache.enforced_purge_sequence;
    return condition;
}

pub const CacheFill = struct {
    miss: *Miss,
    objects: Objects,
    /// For a revalidation that has changed the headers: the object whose body is copied.
    source: ?*Object,
    /// The client's response head, until it is sent.
    head: ?*Command,
    reason: Reason,
    unwritten: []const u8,
    /// The response of a client that waits for the complete body, to get it as a delta.
    held_head: ?*Command = null,
    /// The client's network, if the client keeps the body as a dictionary.
    dictionary_network: ?u64 = null,

    // Unfinished objects, each with the writer's pin.
    marker: ?*Object = null,
    object: ?*Object = null,
    /// A copy of a finished body of unknown length, in slots of the right size.
    compacted: ?*Object = null,

    job: Job = .{ .run = runJob, .done = endJob },
    /// The result of the last job, until `advance` has used it.
    job_result: ?WriteError!void = null,
    slot: ?*Slot = null,
    handle: u64 = 0,
    /// Whether the first client gets only a part of the body.
    is_for_range: bool = false,
    /// Whether the complete body goes only to the first client.
    is_discarded: bool = false,
    charged_bytes: u64 = 0,
    watch: struct { next_ms: u64 = 0, filled: u64 = 0, unread_s: u32 = 0, slow_s: u32 = 0 } = .{},

    /// Abort whatever has not been published. No job may be running.
    pub fn deinit(self: *CacheFill) void {
        const loop = self.miss.loop();
        tracing.endStore(self.miss, !self.is_discarded);
        if (self.slot) |slot| loop.shared.active_fills.remove(slot, self.handle);
        for ([_]?*Object{ self.marker, self.object, self.compacted }) |unfinished| {
            if (unfinished) |object| fill.abort(loop.slab, object) catch {};
        }
        if (self.head) |head| head.destroy();
        if (self.held_head) |head| response_commands.discard(self.miss.input.context.worker, head);
        if (self.charged_bytes > 0) _ = self.charge(0);
        if (self.slot == null) return;
        loop.shared.notifyFill(self.handle);
        if (!self.miss.input.is_background) _ = loop.shared.background_count.fetchSub(1, .seq_cst);
    }

    /// Write what has arrived. Fails only before the response has started.
    pub fn advance(self: *CacheFill) Error!void {
        const miss = self.miss;
        if (self.head != null) {
            (self.write() orelse return) catch |err| {
                return self.restart(if (err == error.TooLarge) .too_large else .slab_full);
            };
            if (self.isStreamed() and !self.list()) return self.restart(.too_many_fills);
            const may_store = self.condition().holds(miss.loop().slab, self.object.?) and
                (self.isStreamed() or self.source != null or isBodyIntact(miss));
            if (may_store and !self.publishMarker()) {
                const may_retry = miss.cache.store_attempts < attempts_max;
                return self.restart(if (may_retry) null else .too_many_fills);
            }
            if (!self.isStreamed()) return self.publishComplete(may_store);
            self.openForReaders(may_store);
        }
        self.stream();
    }

    fn restart(self: *CacheFill, refusal: ?Reason) Error!void {
        const miss = self.miss;
        miss.enter(.buffering);
        miss.cache.store_refusal = refusal;
        miss.cache.store_attempts +|= 1;
        if (!miss.hasClient() and !miss.input.is_background) return miss.finish();
        var scratch = miss.input.context.scratch();
        return self.objects.restart(miss, &scratch);
    }

    pub fn hasReaders(self: *const CacheFill) bool {
        return self.slot != null and self.miss.loop().slab.pinsOf(self.object.?).count() > 1;
    }

    fn condition(self: *const CacheFill) Precondition {
        return if (self.source == null) noPurgeSince(
            &self.miss.input,
            &self.miss.cache,
        ) else noPurgeOfStale(&self.miss.input, &self.miss.cache);
    }

    fn isStreamed(self: *const CacheFill) bool {
        return self.source == null and self.miss.body.complete == null;
    }

    fn charge(self: *CacheFill, bytes: u64) bool {
        const loop = self.miss.loop();
        if (!loop.shared.active_fills.charge(loop.slab, self.charged_bytes, bytes)) return false;
        self.charged_bytes = bytes;
        return true;
    }

    // ------------------------------------------------------------ writing

    /// Do all pending slab work, or return null after passing it to the thread pool.
    fn write(self: *CacheFill) ?WriteError!void {
        if (self.job_result) |result| {
            self.job_result = null;
            return result;
        }
        const result = self.writeToSlab(.none);
        if (result != error.WouldWait) return result;
        self.miss.enqueue(&self.miss.input.context.writing);
        self.miss.loop().submit(&self.job);
        return null;
    }

    fn runJob(job: *Job) void {
        const self: *CacheFill = @alignCast(@fieldParentPtr("job", job));
        self.job_result = self.writeToSlab(.waits);
    }

    fn endJob(job: *Job) void {
        const self: *CacheFill = @alignCast(@fieldParentPtr("job", job));
        self.miss.dequeue();
        phases.advance(self.miss);
    }

    /// Allocate the objects and append the pending bytes. After an error it resumes where it
    /// stopped.
    fn writeToSlab(self: *CacheFill, blocking: Blocking) WriteError!void {
        const slab = self.miss.loop().slab;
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
        if (self.miss.body.state != .ended or self.miss.body.length != null) return;
        if (blocking == .none and object.filled() > small_bytes_max) return error.WouldWait;
        self.compacted = try fill.compact(slab, object, blocking);
    }

    // ------------------------------------------------------------ starting the response

    /// Make the variant reachable. Returns false if its Vary marker is out of date.
    fn publishMarker(self: *CacheFill) bool {
        const slab = self.miss.loop().slab;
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

    fn publishComplete(self: *CacheFill, may_store: bool) Error!void {
        const slab = self.miss.loop().slab;
        const object = self.object.?;
        const is_stored = may_store and fill.publishIf(slab, object, null, self.condition());
        if (is_stored) {
            purge_by_key.removeIfUnlisted(slab, object.key());
        } else {
            self.is_discarded = true;
            fill.completeUnindexed(slab, object) catch return self.restart(.incomplete);
        }
        self.object = null;
        self.respond(object);
        if (!is_stored) report.recordBrokenBody(self.miss, self.miss.input.primaryKey());
        slab.unpin(object);
        self.miss.finishUnlessSliced();
    }

    /// Add the fill to the table of active fills. Returns false if that is full.
    fn list(self: *CacheFill) bool {
        const loop = self.miss.loop();
        self.handle = loop.slab.handleOf(self.object.?);
        self.slot = loop.shared.active_fills.add(loop.slab, self.object.?) orelse return false;
        self.slot.?.purge_sequence.store(self.miss.cache.purge_sequence, .seq_cst);
        if (!self.miss.input.is_background) _ = loop.shared.background_count.fetchAdd(1, .seq_cst);
        return true;
    }

    fn openForReaders(self: *CacheFill, may_store: bool) void {
        const loop = self.miss.loop();
        const object = self.object.?;
        if (may_store and object.expires() > loop.wall_s) {
            self.slot.?.readable.store(self.handle, .release);
        }
        self.watch.next_ms = loop.now_ms + watch_interval_ms;
        self.is_for_range = self.head.?.response.status == 206;
        self.respond(object);
    }

    fn respond(self: *CacheFill, object: *Object) void {
        const head = self.head.?;
        self.head = null;
        client_response.sendStored(self.miss, head, object, self.reason);
    }

    // ------------------------------------------------------------ streaming

    fn stream(self: *CacheFill) void {
        const miss = self.miss;
        const body = &miss.body;
        const shared = miss.loop().shared;
        miss.fetch.?.window = if (shared.buffer_budget.isUnderPressure())
            upstream_fetch.window_bytes_first
        else
            upstream_fetch.window_bytes;
        while (true) {
            if (self.job_result == null) {
                body.read(miss);
                self.unwritten = body.output.items;
                if (self.unwritten.len == 0 and body.state == .open) {
                    if (self.becomesStream()) return self.continueWithoutCache();
                    return self.abortIfUnread();
                }
                if (body.length == null and !self.charge(self.charged_bytes + self.unwritten.len)) {
                    return self.continueWithoutCache();
                }
            }
            (self.write() orelse return) catch |err| {
                return if (err == error.Corrupt) self.abort() else self.continueWithoutCache();
            };
            body.clearOutput();
            delta_response.checkFill(miss, self.object.?);
            switch (body.state) {
                .open => shared.notifyFill(self.handle),
                .ended => return self.publishStreamed(),
                .failed => return self.abort(),
            }
        }
    }

    fn publishStreamed(self: *CacheFill) void {
        const slab = self.miss.loop().slab;
        const object = self.object.?;
        if (isBodyIntact(self.miss) and
            fill.publishIf(slab, object, self.compacted, self.condition()))
        {
            purge_by_key.removeIfUnlisted(slab, self.objects.response.key);
            delta_response.endFill(self.miss, self.compacted orelse object);
            slab.unpin(self.compacted orelse object);
            self.compacted = null;
        } else {
            // The current readers still get the whole body.
            fill.completeUnindexed(slab, object) catch return self.abort();
            delta_response.endFill(self.miss, null);
            report.recordBrokenBody(self.miss, purge.primaryOf(object.key()));
            slab.unpin(object);
        }
        self.object = null;
        self.miss.finish();
    }

    pub fn abort(self: *CacheFill) void {
        delta_response.endFill(self.miss, null);
        report.recordBrokenBody(self.miss, self.miss.input.primaryKey());
        self.miss.finish();
    }

    /// Make a silent response a live stream. A cacheable HTML page is none: its origin has stalled.
    fn becomesStream(self: *CacheFill) bool {
        if (!self.miss.fetch.?.is_silent) return false;
        if (Lines.find(self.object.?.headers(), "content-type")) |media_type| {
            if (std.ascii.startsWithIgnoreCase(media_type.value, "text/html")) return false;
        }
        return long_lived.admitIfSilent(self.miss);
    }

    /// Give up a fill that has run out of space or has become a live stream. The first client gets
    /// the rest directly from the origin, and the responses of other readers are aborted.
    fn continueWithoutCache(self: *CacheFill) void {
        const miss = self.miss;
        const loop = miss.loop();
        loop.shared.cache_locks.rememberUncacheable(miss.cache.key, loop.now_ms);
        delta_response.endFill(miss, null);
        const source = &(miss.client() orelse return self.abort()).source;
        if (self.is_for_range or source.kind != .object) return self.abort();
        report.recordBrokenBody(miss, purge.primaryOf(self.object.?.key()));
        source.continues_as_stream = true;
        const output = &miss.body.output;
        output.replaceRangeAssumeCapacity(0, output.items.len - self.unwritten.len, &.{});
        miss.fetch.?.openWindow();
        miss.fetch.?.wake();
        miss.cache.end(miss.loop());
        miss.enter(.passing);
    }

    /// Abort a fill that has had no reader for too long.
    fn abortIfUnread(self: *CacheFill) void {
        const miss = self.miss;
        const loop = miss.loop();
        const watch = &self.watch;
        if (loop.now_ms >= watch.next_ms) {
            // The client of a slow fill gets what has arrived, instead of a delta.
            delta_response.endFill(miss, null);
            const object = self.object.?;
            const is_unread = !self.hasReaders();
            // A revalidation has no reader, and is wanted all the same.
            const is_slow = miss.cache.stale == null and
                object.filled() - watch.filled < slow_bytes_per_s;
            watch.unread_s = if (is_unread) watch.unread_s + 1 else 0;
            watch.slow_s = if (is_unread and is_slow) watch.slow_s + 1 else 0;
            watch.filled = object.filled();
            watch.next_ms = loop.now_ms + watch_interval_ms;
            if (watch.unread_s >= unread_s_max or watch.slow_s >= unread_slow_s_max) {
                return self.abort();
            }
        }
        if (!miss.fetch.?.hasAlarm()) miss.fetch.?.setAlarm(watch.next_ms - loop.now_ms);
    }
};
