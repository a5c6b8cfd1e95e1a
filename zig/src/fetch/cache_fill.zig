//! Writes a response to the slab.
//!
//! A body that has arrived completely is stored before the client gets it. Any other body is streamed:
//! the fill runs at the origin's speed, and all clients, including the first, read the growing object
//! at their own speed. Writes that would wait for the disk run in the thread pool.
//!
//! A response must not be stored if it was purged while it was being fetched. Before a fill is
//! listed in shared/active_fills.zig, any purge hands the miss over to Python, which can tell whether
//! it matches. Afterwards, Python removes the fills that a purge matches from that list.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const bodies = @import("../slab/body_disk_reads.zig");
const catalog = @import("../slab/object_registration.zig");
const fill = @import("../slab/fill.zig");
const purge = @import("../slab/purge.zig");
const fetch_of = @import("../upstream/fetch.zig");
const client_response = @import("client_response.zig");
const phases = @import("phases.zig");
const report = @import("report.zig");
const Blocking = @import("../slab/maintenance/reclaim.zig").Blocking;
const Command = @import("../shared/python_command.zig").Command;
const Handover = @import("miss.zig").Handover;
const Job = @import("../shared/thread_pool.zig").Job;
const Miss = @import("miss.zig").Miss;
const Object = @import("../arena/object_layout.zig").Object;
const Objects = @import("cache_entry.zig").Objects;
const Slot = @import("../shared/active_fills.zig").Slot;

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

const WriteError = fill.BeginError || fill.BufferError || error{Corrupt};

/// Start storing `objects`, with the body of `source` or else that of the fetch. Takes ownership of
/// `head`, which is sent once the object can be read.
pub fn begin(miss: *Miss, objects: *const Objects, source: ?*Object, head: *Command, reason: []const u8) Handover!void {
    const self = miss.arena.allocator().create(CacheFill) catch |err| {
        head.destroy();
        return err;
    };
    self.* = .{ .miss = miss, .objects = objects.*, .source = source, .head = head, .reason = reason, .unwritten = miss.body.complete orelse "" };
    miss.fill = self;
    miss.stage = .filling;
    if (self.isStreamed()) {
        const loop = miss.loop();
        // Peers read only Python's fills.
        if ((loop.sites.sharingNodes() orelse return error.Unsupported).len > 0) return error.Unsupported;
        if (loop.shared.active_fills.count.load(.monotonic) >= miss.snapshot.settings.fills_max) return error.Unsupported;
        if (!self.charge(miss.body.length orelse 0)) return error.Unsupported;
    }
    try self.advance();
}

/// Whether storing a large body now would slow its readers down to the speed of the disk.
pub fn isDiskBehind(miss: *const Miss) bool {
    const oldest = Miss.firstIn(&miss.context.writing) orelse return false;
    return (miss.body.length orelse 0) > small_bytes_max and miss.loop().now_ms > oldest.queued_ms + disk_behind_ms;
}

/// Return the condition that no purge has arrived since the miss looked up the cache.
pub fn noPurgeSince(miss: *const Miss) catalog.Precondition {
    return .{ .word = &miss.loop().shared.cache_locks.purge_sequence, .expected = miss.purge_sequence };
}

pub const CacheFill = struct {
    miss: *Miss,
    objects: Objects,
    /// For a revalidation that has changed the headers: the object whose body is copied.
    source: ?*Object,
    /// The client's response head, until it is sent.
    head: ?*Command,
    reason: []const u8,
    unwritten: []const u8,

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
    charged_bytes: u64 = 0,
    watch: struct { next_ms: u64 = 0, filled: u64 = 0, unread_s: u32 = 0, slow_s: u32 = 0 } = .{},

    /// Abort whatever has not been published. No job may be running.
    pub fn deinit(self: *CacheFill) void {
        const loop = self.miss.loop();
        if (self.slot) |slot| loop.shared.active_fills.remove(slot, self.handle);
        for ([_]?*Object{ self.marker, self.object, self.compacted }) |unfinished| {
            if (unfinished) |object| fill.abort(loop.slab, object) catch {};
        }
        if (self.head) |head| head.destroy();
        if (self.charged_bytes > 0) _ = self.charge(0);
        if (self.slot == null) return;
        loop.shared.notifyFill(self.handle);
        if (!self.miss.is_background) _ = loop.shared.background_count.fetchSub(1, .seq_cst);
    }

    /// Write what has arrived. Fails only before the response has started.
    pub fn advance(self: *CacheFill) Handover!void {
        const miss = self.miss;
        if (miss.queue == &miss.context.writing) return;
        if (self.head != null) {
            (self.write() orelse return) catch return error.Unsupported;
            if (!self.isStreamed()) return self.publishComplete();
            try self.openForReaders();
        }
        self.stream();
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
        self.miss.enqueue(&self.miss.context.writing);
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

    /// Allocate the objects and append the pending bytes. After an error it resumes where it stopped.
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
            if (blocking == .none and (source.bodyLength() > small_bytes_max or !bodies.isInMemory(slab, source))) return error.WouldWait;
            return fill.copyBody(slab, source, object, blocking);
        }
        try fill.write(slab, object, &self.unwritten, blocking);
        if (self.miss.body.state != .ended or self.miss.body.length != null) return;
        if (blocking == .none and object.filled() > small_bytes_max) return error.WouldWait;
        self.compacted = try fill.compact(slab, object, blocking);
    }

    // ------------------------------------------------------------ starting the response

    fn publishComplete(self: *CacheFill) Handover!void {
        const slab = self.miss.loop().slab;
        const object = self.object.?;
        if (!fill.publishIf(slab, object, null, noPurgeSince(self.miss))) return error.Unsupported;
        self.object = null;
        self.respond(object);
        slab.unpin(object);
        self.miss.finish();
    }

    fn openForReaders(self: *CacheFill) Handover!void {
        const loop = self.miss.loop();
        const object = self.object.?;
        self.handle = loop.slab.handleOf(object);
        // Python advances the purge sequence and then reads the list, so one side sees the other.
        self.slot = loop.shared.active_fills.add(loop.slab, object) orelse return error.Unsupported;
        if (!self.miss.is_background) _ = loop.shared.background_count.fetchAdd(1, .seq_cst);
        if (!noPurgeSince(self.miss).holds()) return error.Unsupported;
        if (object.expires() > loop.wall_s) self.slot.?.readable.store(self.handle, .release);
        self.watch.next_ms = loop.now_ms + watch_interval_ms;
        self.respond(object);
    }

    /// Make the variant reachable, and start the response.
    fn respond(self: *CacheFill, object: *Object) void {
        const slab = self.miss.loop().slab;
        for (self.objects.obsolete_keys) |key| {
            if (!catalog.isDurablyAbsent(slab, slab.hashKey(key), key)) catalog.delete(slab, key) catch {};
        }
        if (self.marker) |marker| if (fill.publishIf(slab, marker, null, noPurgeSince(self.miss))) {
            slab.unpin(marker);
            self.marker = null;
        };
        const head = self.head.?;
        self.head = null;
        client_response.sendStored(self.miss, head, object, self.reason);
    }

    // ------------------------------------------------------------ streaming

    fn stream(self: *CacheFill) void {
        const miss = self.miss;
        const body = &miss.body;
        const shared = miss.loop().shared;
        miss.fetch.?.window = if (shared.buffer_budget.isUnderPressure()) fetch_of.window_bytes_first else fetch_of.window_bytes;
        while (true) {
            if (self.job_result == null) {
                body.read(miss);
                self.unwritten = body.output.items;
                if (self.unwritten.len == 0 and body.state == .open) return self.abortIfUnread();
                if (body.length == null and !self.charge(self.charged_bytes + self.unwritten.len)) return self.continueWithoutCache();
            }
            (self.write() orelse return) catch |err| return if (err == error.Corrupt) self.abort() else self.continueWithoutCache();
            body.clearOutput();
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
        const is_listed = catalog.Precondition{ .word = &self.slot.?.handle, .expected = self.handle };
        if (!self.miss.fetch.?.reading.has_extra_bytes and fill.publishIf(slab, object, self.compacted, is_listed)) {
            slab.unpin(self.compacted orelse object);
            self.compacted = null;
        } else {
            // The current readers still get the whole body.
            fill.completeUnindexed(slab, object) catch return self.abort();
            report.recordBrokenBody(self.miss, purge.primaryOf(object.key()));
            slab.unpin(object);
        }
        self.object = null;
        self.miss.finish();
    }

    fn abort(self: *CacheFill) void {
        report.recordBrokenBody(self.miss, purge.primaryOf(self.object.?.key()));
        self.miss.finish();
    }

    /// Give up a fill that has run out of space. The first client gets the rest directly from the
    /// origin, and the responses of other readers are aborted.
    fn continueWithoutCache(self: *CacheFill) void {
        const miss = self.miss;
        const loop = miss.loop();
        loop.shared.cache_locks.rememberUncacheable(miss.lock_key, loop.now_ms);
        if (!miss.hasClient() or miss.exchange.?.source.kind != .object) return self.abort();
        report.recordBrokenBody(miss, purge.primaryOf(self.object.?.key()));
        miss.exchange.?.source.continues_as_stream = true;
        const output = &miss.body.output;
        output.replaceRangeAssumeCapacity(0, output.items.len - self.unwritten.len, &.{});
        miss.stage = .passing;
        miss.fetch.?.openWindow();
        miss.fetch.?.wake();
        miss.endFill();
        miss.stopUsingCache();
    }

    /// Abort a fill that has had no reader for too long.
    fn abortIfUnread(self: *CacheFill) void {
        const miss = self.miss;
        const loop = miss.loop();
        const watch = &self.watch;
        if (loop.now_ms >= watch.next_ms) {
            const object = self.object.?;
            const is_unread = loop.slab.pinsOf(object).count() == 1;
            // A revalidation has no reader, and is wanted all the same.
            const is_slow = miss.stale == null and object.filled() - watch.filled < slow_bytes_per_s;
            watch.unread_s = if (is_unread) watch.unread_s + 1 else 0;
            watch.slow_s = if (is_unread and is_slow) watch.slow_s + 1 else 0;
            watch.filled = object.filled();
            watch.next_ms = loop.now_ms + watch_interval_ms;
            if (watch.unread_s >= unread_s_max or watch.slow_s >= unread_slow_s_max) return self.abort();
        }
        if (!miss.fetch.?.hasAlarm()) miss.fetch.?.setAlarm(watch.next_ms - loop.now_ms);
    }
};
